//! Decides the next step of a tenant's keys, as a function of values.

use hanse_api::Timestamp;
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::fleet::intent::TenantReport;
use hanse_api::tenants::VciStatus;
use hanse_api::tenants::rotation::{CredentialRequests, Credentials, KeyHolder, KeyState, Revocations, RotationPhase};
use std::time::Duration;

/// Average time between two rotations on one host that nothing makes urgent, in milliseconds.
const TURN_MILLIS: u64 = 10_000;
/// Maximum number of such turns, so that every tenant has one within an hour.
const MAX_TURNS: usize = 360;
/// Time before its expiry at which a CA is replaced, in milliseconds: a year.
const RENEW_BEFORE_MILLIS: i64 = 365 * 86_400_000;
/// Grace period of a rotation that no user has requested, in seconds. Clients outside need time to follow.
const AUTOMATIC_GRACE_SECONDS: u64 = 30 * 86_400;
/// Time for which the public issuer lets verifiers cache its keys.
const PUBLICATION_DELAY: Duration = Duration::from_secs(300);
/// Time after a compromise at which the wait for nodes and pods ends.
const RENEWAL_DEADLINE: Duration = Duration::from_secs(900);
/// The part of that time in which they can move to credentials that are compromised too.
const INTERIM_DEADLINE: Duration = Duration::from_secs(300);

/// What one registry knows about a tenant.
pub(super) struct Subject<'a> {
    pub(super) store: &'a TenantStoreSpec,
    pub(super) status: &'a VciStatus,
    /// The report of its host, at the current host epoch.
    pub(super) report: Option<&'a TenantReport>,
    /// The report of its standby or its leaving host, at the epoch of that one.
    pub(super) second_report: Option<&'a TenantReport>,
    /// Present in the management group, which alone writes the keys.
    pub(super) revocations: Option<Revocations>,
    /// True in the registry that runs the tenant, which records the confirmations.
    pub(super) is_home: bool,
    /// True if its host has reported at some time, and its store group is not down.
    pub(super) is_available: bool,
    /// True if it can get its first encryption key.
    pub(super) can_encrypt: bool,
    pub(super) tenants_on_host: usize,
}

#[derive(Debug)]
pub(super) enum Decision {
    Idle,
    WaitUntil(Timestamp),
    Act(&'static str, Action),
}

#[derive(Debug)]
pub(super) enum Action {
    /// Records which credentials are compromised, so that users and regions learn of it.
    MarkCompromised(Revocations),
    /// Adds keys that are only trusted.
    Start(NewKeys),
    /// Answers requests with the credentials that do not sign yet. The longer grace period applies.
    Join(CredentialRequests),
    /// Records that the agents of all hosts have confirmed the keys.
    Confirm,
    /// Confirms the keys of a tenant cluster that is asleep.
    ConfirmAsleep,
    /// Records that nothing in the tenant cluster needs the previous credentials.
    ConfirmRenewal,
    /// Enters the next phase.
    Advance,
    /// Rewrites one batch of Secrets. After the last one, deletes the previous encryption key.
    Rewrite,
    /// Records why the other actions keep failing.
    Report(String),
}

/// The keys that a rotation replaces.
#[derive(Debug)]
pub(super) struct NewKeys {
    /// The request that a new encryption key answers.
    pub(super) encryption: Option<u64>,
    /// The record of a new CA and signing key, without what only their generation tells.
    pub(super) credentials: Option<Box<Credentials>>,
}

/// Returns what to do next with the keys of `subject`.
pub(super) fn decide(subject: &Subject<'_>, now: Timestamp) -> Decision {
    let store = subject.store;
    if store.staging.is_some() {
        return Decision::Idle;
    }

    if let Some(revocations) = &subject.revocations {
        let mut unmarked = store.keys.credentials().filter(|it| it.status.compromise.is_empty());
        if unmarked.any(|it| it.compromise(&store.arrivals, revocations).is_some()) {
            return Decision::Act("its keys are compromised", Action::MarkCompromised(revocations.clone()));
        }
    }
    if !subject.is_available {
        return Decision::Idle;
    }

    if let Some(confirmation) = confirmation(subject) {
        return confirmation;
    }
    let Some(revocations) = &subject.revocations else {
        return Decision::Idle;
    };

    let can_join = awaits_signing(&store.keys) && store.keys.newest.status.compromise.is_empty();
    if can_join && has_new_request(subject) {
        let requests = subject.status.requested_credentials;
        return Decision::Act("its new keys answer a request", Action::Join(requests));
    }

    match store.keys.phase() {
        None => start(subject, revocations, now),
        Some(_) if can_restart(&store.keys) => start(subject, revocations, now),
        Some(RotationPhase::Rewriting) => Decision::Act("Secrets remain to be rewritten", Action::Rewrite),
        Some(RotationPhase::Renewing) => retirement(subject, now),
        Some(_) if is_confirmed(store) => match end_of_publication(store, subject.status) {
            Some(end) if now < end => Decision::WaitUntil(end),
            _ => Decision::Act("its keys are confirmed", Action::Advance),
        },
        Some(_) => Decision::Idle,
    }
}

/// Returns true if the newest credentials are compromised, and clean ones need not wait for the end of the rotation.
/// Only two are trusted at once, so the other place must be free, or be taken by credentials that have never signed.
fn can_restart(keys: &KeyState) -> bool {
    let has_place = match keys.phase() {
        Some(RotationPhase::Distributing) => keys.previous.is_none() || awaits_signing(keys),
        Some(RotationPhase::Retiring) => true,
        _ => false,
    };
    has_place && !keys.newest.status.compromise.is_empty()
}

/// Returns true if there are new credentials, and the control plane is not known to sign with them yet.
pub(super) const fn awaits_signing(keys: &KeyState) -> bool {
    keys.previous.is_some() && keys.newest.signs_since.is_none()
}

/// Returns the time until which a new signing key must only be published, because verifiers outside may lack it.
pub(super) fn end_of_publication(store: &TenantStoreSpec, status: &VciStatus) -> Option<Timestamp> {
    let keys = &store.keys;
    let is_public = !store.issuer.is_empty() && status.service_account_issuer == store.issuer;
    let must_wait = awaits_signing(keys) && is_public && keys.compromise().is_none();

    let end = keys.newest.status.created_at.plus(PUBLICATION_DELAY);
    (must_wait && keys.phase() == Some(RotationPhase::Distributing)).then_some(end)
}

/// Returns true if every API server that can write has the current keys.
pub(super) fn is_confirmed(store: &TenantStoreSpec) -> bool {
    store.confirmed_keys == store.keys.version
}

/// Returns true if nothing in the tenant cluster needs the previous credentials.
pub(super) fn is_renewed(store: &TenantStoreSpec) -> bool {
    store.renewed_serial == store.keys.newest.serial
}

/// Returns the confirmation that the current phase waits for, if this registry can give it.
fn confirmation(subject: &Subject<'_>) -> Option<Decision> {
    let store = subject.store;
    let rotation = store.keys.rotation.as_ref().filter(|_| subject.is_home)?;
    let is_asleep = subject.status.sleep.is_stopped();

    match rotation.phase {
        RotationPhase::Rewriting => None,
        RotationPhase::Renewing => {
            let renewal = subject.report.and_then(|report| report.renewal.as_ref());
            let is_reported = renewal.is_some_and(|it| it.is_complete && it.serial == store.keys.newest.serial);
            // The agent renews the certificates and tokens of a sleeping tenant when that wakes.
            let is_due = !is_renewed(store) && (is_reported || is_asleep);
            is_due.then_some(Decision::Act("nothing needs its previous keys", Action::ConfirmRenewal))
        }
        _ if is_confirmed(store) => None,
        phase => {
            let has_keys = |report: Option<&TenantReport>| report.is_some_and(|it| it.has_keys(&store.keys.version));
            if has_keys(subject.report) && (store.epochs.second().is_none() || has_keys(subject.second_report)) {
                return Some(Decision::Act("its API servers have the keys", Action::Confirm));
            }

            // Only its agent can tell whether a vCluster has an encryption configuration of its own.
            let is_first = rotation.adds_first_key && phase == RotationPhase::Distributing;
            let needs_agent = is_first && subject.status.helm.is_some();
            (is_asleep && !needs_agent).then_some(Decision::Act("it has no API server", Action::ConfirmAsleep))
        }
    }
}

/// Returns the end of the time for which the previous credentials were asked to stay valid.
pub(super) fn end_of_grace(newest: &Credentials) -> Timestamp {
    let since = newest.signs_since.unwrap_or_default();
    since.plus(Duration::from_secs(newest.grace_period_seconds))
}

/// Returns the time at which the previous credentials end even if they are needed, if there is a compromise.
pub(super) fn renewal_deadline(keys: &KeyState) -> Option<Timestamp> {
    let since = keys.compromised_since.or(keys.newest.signs_since).unwrap_or_default();
    let is_clean = keys.newest.status.compromise.is_empty();
    let limit = if is_clean { RENEWAL_DEADLINE } else { INTERIM_DEADLINE };
    keys.compromise().map(|_| since.plus(limit))
}

/// Decides when the previous credentials end. Only a compromise ends them while a node or a pod still needs them.
fn retirement(subject: &Subject<'_>, now: Timestamp) -> Decision {
    let keys = &subject.store.keys;
    let is_renewed = is_renewed(subject.store);

    let due = if let Some(deadline) = renewal_deadline(keys) {
        Some(if is_renewed { now } else { deadline })
    } else if subject.status.requested_credentials.ends_grace_period > keys.newest.status.request {
        is_renewed.then_some(now)
    } else {
        is_renewed.then(|| end_of_grace(&keys.newest))
    };
    if due.is_some_and(|due| due <= now) {
        return Decision::Act("its previous keys are due", Action::Advance);
    }

    // A grace period can be long, and must not hold up a request for an encryption key.
    match requested_encryption_key(subject) {
        Some(request) => start_with(subject, request, None),
        None => due.map_or(Decision::Idle, Decision::WaitUntil),
    }
}

fn has_new_request(subject: &Subject<'_>) -> bool {
    subject.status.requested_credentials.number > subject.store.keys.newest.status.request
}

/// Returns the number of the request for an encryption key that has not been answered.
fn requested_encryption_key(subject: &Subject<'_>) -> Option<u64> {
    let handled = subject.store.keys.encryption.as_ref()?.request;
    Some(subject.status.requested_key_rotation).filter(|request| *request > handled)
}

/// Decides whether a rotation begins, while there is none or it can be restarted.
fn start(subject: &Subject<'_>, revocations: &Revocations, now: Timestamp) -> Decision {
    let store = subject.store;
    let keys = &store.keys;
    let requests = subject.status.requested_credentials;
    let handled = keys.encryption.as_ref().map_or(0, |key| key.request);
    let key_request = subject.status.requested_key_rotation.max(handled);

    let holder = |cluster: &str| KeyHolder {
        cluster: cluster.to_owned(),
        revocations: revocations.of_agent(cluster).total,
        epoch: store.epochs.highest(),
    };
    let replace_all = |grace_period_seconds| {
        let mut credentials = Credentials {
            first_holder: holder(&store.cluster),
            second_holder: store.epochs.second().map(|second| holder(&second.cluster)),
            removed_servers: revocations.servers.total,
            grace_period_seconds,
            ..Credentials::default()
        };
        credentials.status.request = requests.number.max(keys.newest.status.request);
        start_with(subject, key_request, Some(Box::new(credentials)))
    };

    if keys.compromise().is_some() {
        return replace_all(0);
    }
    if has_new_request(subject) {
        return replace_all(requests.grace_period_seconds);
    }
    if key_request > handled && (keys.encryption.is_some() || subject.can_encrypt) {
        return start_with(subject, key_request, None);
    }

    let expiry = keys.newest.status.ca_expires_at.as_millis();
    let renew_at = Timestamp::from_millis(expiry.saturating_sub(RENEW_BEFORE_MILLIS));
    let is_due = now >= renew_at || keys.newest.has_former_holder(&store.arrivals, revocations);
    let lacks_key = keys.encryption.is_none() && subject.can_encrypt;
    if !is_due && !lacks_key {
        return Decision::WaitUntil(renew_at);
    }

    match time_until_turn(&store.tenant, subject.tenants_on_host, now) {
        Some(wait) => Decision::WaitUntil(now.plus(wait)),
        None if is_due => replace_all(AUTOMATIC_GRACE_SECONDS),
        None => start_with(subject, key_request, None),
    }
}

fn start_with(subject: &Subject<'_>, key_request: u64, credentials: Option<Box<Credentials>>) -> Decision {
    let encrypts = subject.store.keys.encryption.is_some() || subject.can_encrypt;
    let keys = NewKeys {
        encryption: encrypts.then_some(key_request),
        credentials,
    };
    Decision::Act("it needs new keys", Action::Start(keys))
}

/// Returns the time until the turn of `tenant` on a host with `count` tenants, or `None` during it. A rotation replaces
/// the control plane, and a host lacks the capacity to replace all of them at once.
fn time_until_turn(tenant: &str, count: usize, now: Timestamp) -> Option<Duration> {
    let turns = count.clamp(1, MAX_TURNS) as u64;
    let hash = tenant
        .bytes()
        .fold(0_u64, |hash, byte| hash.wrapping_mul(257).wrapping_add(byte.into()));
    let since = (now.as_millis().unsigned_abs() + hash % turns * TURN_MILLIS) % (turns * TURN_MILLIS);
    (since >= TURN_MILLIS).then(|| Duration::from_millis(turns * TURN_MILLIS - since))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::START;
    use hanse_api::fleet::intent::{ApplyResult, Renewal};
    use hanse_api::tenants::encryption::EncryptionStatus;
    use hanse_api::tenants::rotation::{RevocationCount, Rotation};

    const DAY: Duration = Duration::from_secs(86_400);

    /// Decides for a tenant in `phase`, whose other properties are the words of `facts`.
    fn decide_for(phase: Option<RotationPhase>, facts: &str) -> String {
        let has = |fact: &str| facts.split(' ').any(|word| word == fact);
        let number = |fact: &str| u64::from(has(fact));

        let mut store = TenantStoreSpec::default();
        store.keys.version = "v".into();
        store.keys.encryption = (!has("clear")).then(EncryptionStatus::default);
        store.keys.rotation = phase.map(|phase| Rotation {
            phase,
            ..Rotation::default()
        });
        store.confirmed_keys = if has("confirmed") { "v" } else { "" }.into();
        store.renewed_serial = number("renewed");
        store.issuer = "public".into();
        if has("standby") {
            store.add_standby("us", 0, START);
        }
        store.keys.previous = has("public").then(Credentials::default);

        let newest = &mut store.keys.newest;
        newest.serial = 1;
        newest.status.created_at = START;
        newest.signs_since = (phase != Some(RotationPhase::Distributing)).then_some(START);
        newest.grace_period_seconds = number("grace") * DAY.as_secs();
        newest.status.ca_expires_at = START.plus(DAY * if has("expiring") { 364 } else { 400 });
        newest.status.compromise = if has("compromised") { "stolen" } else { "" }.into();

        let mut status = VciStatus {
            requested_key_rotation: number("key-request"),
            service_account_issuer: store.issuer.clone(),
            ..VciStatus::default()
        };
        status.requested_credentials.number = number("request");
        status.requested_credentials.ends_grace_period = number("ends-grace");

        let report = TenantReport {
            keys: Some(ApplyResult {
                digest: if has("has-keys") { "v" } else { "older" }.into(),
                ..ApplyResult::default()
            }),
            renewal: Some(Renewal {
                serial: number("has-renewed"),
                is_complete: true,
                ..Renewal::default()
            }),
            ..TenantReport::default()
        };
        let revocations = Revocations {
            servers: RevocationCount {
                total: number("removal"),
                compromised: number("theft"),
            },
            ..Revocations::default()
        };
        let subject = Subject {
            store: &store,
            status: &status,
            report: Some(&report),
            second_report: has("standby-has-keys").then_some(&report),
            revocations: (!has("in-region")).then_some(revocations),
            is_home: !has("delegated"),
            is_available: !has("down"),
            can_encrypt: !has("in-cluster"),
            tenants_on_host: 1,
        };

        let now = if has("late") { START.plus(DAY) } else { START };
        match decide(&subject, now) {
            Decision::Idle => "idle".to_owned(),
            Decision::WaitUntil(time) => format!("wait {} h", time.since(now).as_secs().div_ceil(3600)),
            Decision::Act(_, Action::MarkCompromised(_)) => "mark".to_owned(),
            Decision::Act(_, Action::Join(_)) => "join".to_owned(),
            Decision::Act(_, Action::Start(keys)) => {
                let grace = keys.credentials.map(|it| it.grace_period_seconds / DAY.as_secs());
                format!("start {:?} {grace:?}", keys.encryption)
            }
            Decision::Act(_, action) => format!("{action:?}"),
        }
    }

    #[test]
    fn each_phase_ends_only_for_its_own_reason() {
        use RotationPhase::{Activating, Distributing, Renewing, Retiring, Rewriting};

        for (phase, facts, expected) in [
            (None, "", "wait 840 h"),
            (None, "request", "start Some(0) Some(0)"),
            (None, "request clear in-cluster", "start None Some(0)"),
            (None, "request in-region", "idle"),
            (None, "key-request", "start Some(1) None"),
            (Some(Activating), "has-keys standby", "idle"),
            (Some(Activating), "has-keys standby standby-has-keys", "Confirm"),
            (None, "key-request clear in-cluster", "wait 840 h"),
            (None, "clear", "start Some(0) None"),
            (None, "expiring", "start Some(0) Some(30)"),
            (None, "removal", "start Some(0) Some(30)"),
            (None, "removal theft down", "mark"),
            (None, "removal theft compromised", "start Some(0) Some(0)"),
            (None, "compromised down", "idle"),
            (Some(Distributing), "", "idle"),
            (Some(Distributing), "has-keys", "Confirm"),
            (Some(Distributing), "has-keys in-region", "Confirm"),
            (Some(Distributing), "has-keys delegated", "idle"),
            (Some(Distributing), "confirmed delegated", "Advance"),
            (Some(Distributing), "confirmed in-region", "idle"),
            (Some(Distributing), "confirmed public", "wait 1 h"),
            (Some(Distributing), "confirmed public late", "Advance"),
            (Some(Distributing), "confirmed public late request", "join"),
            (
                Some(Distributing),
                "confirmed public compromised",
                "start Some(0) Some(0)",
            ),
            (Some(Distributing), "compromised", "start Some(0) Some(0)"),
            (Some(Activating), "removal theft", "mark"),
            (Some(Activating), "compromised request", "idle"),
            (Some(Rewriting), "", "Rewrite"),
            (Some(Renewing), "late", "idle"),
            (Some(Renewing), "request", "idle"),
            (Some(Renewing), "has-renewed", "ConfirmRenewal"),
            (Some(Renewing), "renewed", "Advance"),
            (Some(Renewing), "renewed grace", "wait 24 h"),
            (Some(Renewing), "renewed grace removal", "wait 24 h"),
            (Some(Renewing), "renewed grace late", "Advance"),
            (Some(Renewing), "renewed grace request", "wait 24 h"),
            (Some(Renewing), "renewed grace request ends-grace", "Advance"),
            (Some(Renewing), "renewed grace compromised", "Advance"),
            (Some(Renewing), "renewed grace key-request", "start Some(1) None"),
            (Some(Renewing), "compromised", "wait 1 h"),
            (Some(Renewing), "compromised late", "Advance"),
            (Some(Retiring), "request", "idle"),
            (Some(Retiring), "compromised", "start Some(0) Some(0)"),
            (Some(Retiring), "confirmed", "Advance"),
        ] {
            assert_eq!(decide_for(phase, facts), expected, "{phase:?} {facts}");
        }
    }

    #[test]
    fn both_renewals_after_a_compromise_share_one_deadline() {
        let mut keys = KeyState {
            previous: Some(Credentials::default()),
            compromised_since: Some(START),
            ..KeyState::default()
        };
        keys.mark_compromised(|_| Some("stolen".into()));
        assert_eq!(renewal_deadline(&keys), Some(START.plus(INTERIM_DEADLINE)));

        keys.newest = Credentials {
            signs_since: Some(START.plus(2 * INTERIM_DEADLINE)),
            ..Credentials::default()
        };
        assert_eq!(renewal_deadline(&keys), Some(START.plus(RENEWAL_DEADLINE)));
    }

    #[test]
    fn every_tenant_of_a_full_host_has_a_turn_and_few_share_one() {
        let mut starting = 0;
        for tenant in (0..2000).map(|n| format!("uid-{n}")) {
            let wait = time_until_turn(&tenant, 2000, START).unwrap_or_default();
            assert!(wait.as_secs() < 3600 && time_until_turn(&tenant, 2000, START.plus(wait)).is_none());
            starting += usize::from(wait.is_zero());
        }
        assert!(starting < 50, "{starting}");
    }
}
