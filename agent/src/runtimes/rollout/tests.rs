//! Tables and properties of the rollout, and fixtures for the tests of the runtimes.

use super::failure::RETRY_MIN;
use super::*;
use futures::FutureExt;
use hanse_api::fleet::intent::{ApplyResult, TenantIntent, TenantState, UpgradeStage};
use proptest::prelude::*;
use std::sync::Arc;
use tokio::sync::Semaphore;

pub(crate) const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
const SETTLE_SECONDS: u64 = 5;

/// A configuration whose name is its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    pub(crate) name: &'static str,
    keys: u32,
}

impl Configuration for Named {
    fn digest(&self) -> &str {
        self.name
    }
}

fn unproven(name: &'static str) -> Rollout<Named> {
    Rollout::start(None, Ok::<_, ()>(Named { name, keys: 0 })).unwrap()
}

pub(in crate::runtimes) fn proven(name: &'static str) -> Rollout<Named> {
    let mut rollout = unproven(name);
    rollout.mark_proven();
    rollout
}

/// Returns a rollout from `old` to `new` that has not begun.
pub(in crate::runtimes) fn waiting() -> Rollout<Named> {
    Tenant::after(&[Ask("new")]).rollout
}

/// Returns a rollout from `old` to `new` that has begun.
pub(in crate::runtimes) fn trying() -> Rollout<Named> {
    Tenant::after(&[Ask("new"), Grant]).rollout
}

pub(in crate::runtimes) fn request(rollout: &Rollout<Named>, name: &'static str, keys: u32) -> Request<Named> {
    let active = rollout.active;
    let upgrade = match name {
        "invalid" => Upgrade::Invalid("no such version".into()),
        "absent" => Upgrade::Unavailable,
        _ if name == active.name => Upgrade::None,
        _ => Upgrade::To(Named { name, keys }),
    };
    Request {
        digest: name.to_owned(),
        active,
        upgrade,
        with_new_keys: (active.keys != keys).then_some(Named { keys, ..active }),
    }
}

fn status(state: TenantState) -> Status {
    Status {
        state,
        message: "no image".into(),
        stage: None,
        has_served: state == TenantState::Ready,
        is_first_start: state != TenantState::Ready,
        component_failure: None,
    }
}

pub(in crate::runtimes) fn failed_config<C: Configuration>(rollout: &Rollout<C>) -> Option<ApplyResult> {
    status(TenantState::Ready)
        .into_report(Some(rollout), None)
        .failed_config
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Ask(&'static str),
    NewKeys,
    /// The host grants a permit, if one is requested.
    Grant,
    Active(ActiveState),
    Capacity(bool),
    /// The candidate becomes ready, or is ready again after a restart.
    Ready,
    /// The candidate keeps exiting.
    Crash,
    Seconds(u64),
    Verified,
    Requeue,
    NewAgent,
}
use Event::*;

const SETTLE: Event = Seconds(SETTLE_SECONDS);
const RETRY: Event = Seconds(RETRY_MIN.as_secs());

/// A worker that reconciles after each event. Its tenant begins with the configuration `old`.
#[derive(Clone, Debug)]
struct Tenant {
    rollout: Rollout<Named>,
    permit: Permit<()>,
    desired: Named,
    observed: Observation,
}

impl Tenant {
    fn after(events: &[Event]) -> Self {
        let rollout = proven("old");
        let mut tenant = Self {
            desired: rollout.active,
            rollout,
            permit: Permit::None,
            observed: Observation {
                active: ActiveState::Serving,
                has_capacity: true,
                ..Observation::default()
            },
        };
        tenant.handle_all(events);
        tenant
    }

    fn handle_all(&mut self, events: &[Event]) {
        for event in events {
            self.handle(*event);
            self.reconcile();
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Ask(name) => self.desired.name = name,
            NewKeys => self.desired.keys += 1,
            Grant if self.permit == Permit::Requested => self.permit = Permit::Granted(()),
            Grant => {}
            Active(state) => self.observed.active = state,
            Capacity(has_capacity) => self.observed.has_capacity = has_capacity,
            Ready => {
                self.observed.successor = Some(Successor {
                    ready_since: self.observed.at,
                    settle_time: Duration::from_secs(SETTLE_SECONDS),
                    has_controllers: false,
                });
            }
            Crash => self.observed.candidate_failure = Some("it exited".into()),
            Seconds(seconds) => self.observed.at += Duration::from_secs(seconds),
            Verified => self.rollout.mark_verified(),
            Requeue => self.rollout.requeue(&mut self.permit),
            NewAgent => {
                self.permit = Permit::None;
                self.observed.successor = None;
            }
        }
    }

    /// Follows and advances until there is nothing left to do.
    fn reconcile(&mut self) {
        let now = NOW.plus(self.observed.at);
        for _ in 0..3 {
            let request = request(&self.rollout, self.desired.name, self.desired.keys);
            self.rollout.follow(request, now);
            if self.rollout.candidate().is_none() {
                self.observed.successor = None;
                self.observed.candidate_failure = None;
            }

            if self.rollout.advance(&mut self.permit, &self.observed, now) == Action::Wait {
                return;
            }
        }
        panic!("the worker would never wait: {self:?}");
    }

    /// Describes the rollout. Each `+` after a name is one change of the keys.
    fn summary(&self) -> String {
        let name = |config: &Named| format!("{}{}", config.name, "+".repeat(config.keys as usize));
        let phase = match &self.rollout.phase {
            Phase::Unproven | Phase::Steady => None,
            Phase::Waiting(next) if self.permit == Permit::Requested => Some(format!("{} queues", name(&next.config))),
            Phase::Waiting(next) => Some(format!("{} waits", name(&next.config))),
            Phase::Trying(next) => Some(format!("{} runs", name(&next.config))),
        };

        let mut parts = vec![name(&self.rollout.active)];
        parts.extend(self.rollout.is_verifying.then(|| "unverified".to_owned()));
        parts.extend(phase);
        parts.extend(failed_config(&self.rollout).map(|failed| format!("{} failed", failed.digest)));
        parts.extend(self.rollout.failed_keys().map(|_| "keys failed".to_owned()));
        parts.join(", ")
    }
}

/// Checks the summary after `setup` and the events of each case.
fn check(setup: &[Event], cases: &[(&[Event], &str)]) {
    for (events, expected) in cases {
        let mut tenant = Tenant::after(setup);
        tenant.handle_all(events);
        assert_eq!(tenant.summary(), *expected, "{events:?}");
    }
}

#[test]
fn candidate_needs_a_started_tenant_capacity_and_a_permit() {
    check(
        &[Ask("new")],
        &[
            (&[], "old, new queues"),
            (&[Grant], "old, new runs"),
            (&[Active(ActiveState::Starting), Grant], "old, new waits"),
            (&[Active(ActiveState::Failing), Grant], "old, new runs"),
            (&[Capacity(false), Grant], "old, new waits"),
            (&[Ask("old"), Grant], "old"),
            (&[Ask("absent"), Grant], "old"),
            (&[Ask("invalid"), Grant], "old, invalid failed"),
        ],
    );
}

#[test]
fn candidate_takes_over_only_after_it_has_settled() {
    check(
        &[Ask("new"), Grant],
        &[
            (&[SETTLE], "old, new runs"),
            (&[Ready, Seconds(4)], "old, new runs"),
            (&[Ready, Seconds(4), Ready, Seconds(4)], "old, new runs"),
            (&[Ready, SETTLE], "new, unverified"),
            (&[Ready, SETTLE, Verified], "new"),
            (&[NewAgent, Ready, SETTLE], "new, unverified"),
            (&[Ready, Crash, SETTLE], "old, new failed"),
            (&[Ready, Ask("old"), SETTLE], "old"),
        ],
    );
}

#[test]
fn one_permit_starts_one_candidate() {
    check(
        &[Ask("new"), Grant],
        &[
            (&[Ask("new")], "old, new runs"),
            (&[Ask("newer")], "old, newer queues"),
            (&[NewKeys], "old, new+ queues"),
            (&[Requeue], "old, new queues"),
        ],
    );
}

#[test]
fn failed_configuration_is_retried_rarely_and_another_one_at_once() {
    check(
        &[Ask("new"), Grant, Crash],
        &[
            (&[NewAgent, Seconds(599)], "old, new failed"),
            (&[RETRY], "old, new queues, new failed"),
            (&[RETRY, Grant, Crash, RETRY], "old, new failed"),
            (&[RETRY, Grant, Crash, RETRY, RETRY], "old, new queues, new failed"),
            (&[RETRY, Grant, Ready, SETTLE], "new, unverified"),
            (&[Ask("newer")], "old, newer queues"),
            (&[Ask("old")], "old"),
        ],
    );
}

#[test]
fn keys_and_upgrades_do_not_hold_each_other_up() {
    check(
        &[NewKeys],
        &[
            (&[Grant, Ready, SETTLE, Verified], "old+"),
            (&[Ask("absent")], "old, old+ queues"),
            (
                &[Ask("invalid"), Grant, Ready, SETTLE],
                "old+, unverified, invalid failed",
            ),
            (&[Ask("new"), Grant, Crash], "old, old+ queues, new failed"),
            (&[Grant, Crash], "old, keys failed"),
            (&[Grant, Crash, RETRY], "old, old+ queues, keys failed"),
            (&[Grant, Crash, Ask("new"), Grant, Ready, SETTLE], "new+, unverified"),
        ],
    );
}

#[test]
fn check_of_the_controllers_outlasts_a_failed_repair() {
    check(
        &[Ask("new"), Grant, Ready, SETTLE],
        &[
            (&[Ask("repair"), Grant], "new, unverified, repair runs"),
            (&[Ask("repair"), Grant, Crash], "new, unverified, repair failed"),
        ],
    );
}

#[test]
fn upgrade_with_the_active_digest_is_not_taken_for_new_keys() {
    // New defaults of the host change a release, but not the digest of its intent.
    let mut rollout = proven("old");
    let new_defaults = || Request {
        upgrade: Upgrade::To(Named { name: "old", keys: 0 }),
        ..request(&proven("old"), "old", 0)
    };
    rollout.follow(new_defaults(), NOW);
    rollout.fail(&mut Permit::Used(()), "it exited".into(), NOW);
    rollout.follow(new_defaults(), NOW);

    assert_eq!(rollout.retry_in(NOW), Some(RETRY_MIN + RETRY_MARGIN));
    assert_eq!(failed_config(&rollout).unwrap().digest, "old");
    assert_eq!(rollout.failed_keys(), None);
}

#[test]
fn new_pod_of_the_active_configuration_promotes_nothing() {
    let observed = Observation {
        successor: Some(Successor::default()),
        ..Observation::default()
    };
    for before in [unproven("old"), proven("old"), waiting()] {
        let mut rollout = before.clone();
        assert_eq!(
            rollout.advance(&mut Permit::Granted(()), &observed, NOW),
            Action::Switch
        );
        assert_eq!(rollout, before);
    }
}

#[test]
fn upgrade_has_a_stage_until_its_controllers_work_or_fail() {
    use UpgradeStage::{Draining, Starting, Verifying, Waiting};

    let failing = Activity::default();
    let quiet = Activity {
        can_verify: true,
        ..failing
    };
    let settling = Activity {
        is_settling: true,
        ..quiet
    };
    let with = |previous| Activity { previous, ..quiet };
    let cases: &[(&[Event], Activity, Option<UpgradeStage>)] = &[
        (&[], with(Previous::Serving), Some(Verifying)),
        (&[], with(Previous::Draining), Some(Draining)),
        (&[], quiet, Some(Verifying)),
        (&[], failing, None),
        (&[Verified], quiet, None),
        (&[Verified, Ask("newer")], quiet, Some(Waiting)),
        (&[Ask("newer")], with(Previous::Draining), Some(Draining)),
        (&[Ask("newer"), Grant], quiet, Some(Starting)),
        (&[Ask("newer"), Grant], settling, Some(Verifying)),
        (&[NewKeys, Grant], quiet, Some(Verifying)),
        (&[NewKeys, Grant, Verified], quiet, Some(Starting)),
    ];

    for (events, activity, expected) in cases {
        let mut tenant = Tenant::after(&[Ask("new"), Grant, Ready, SETTLE]);
        tenant.handle_all(events);
        assert_eq!(tenant.rollout.stage(*activity), *expected, "{events:?} {activity:?}");
    }
}

#[test]
fn failure_is_reported_for_the_configuration_that_caused_it() {
    let intent = TenantIntent::default();
    let desired = intent.config_digest();
    let rolled_back = Tenant::after(&[Ask("new"), Grant, Crash]).rollout;
    let failed = || status(TenantState::Failed);
    let crashing = || Status {
        component_failure: Some("no scheduler".into()),
        ..status(TenantState::Ready)
    };

    for (rollout, status, serving, failure) in [
        (None, failed(), "", Some((desired.as_str(), "no image"))),
        (
            Some(unproven("old")),
            failed(),
            "",
            Some((desired.as_str(), "no image")),
        ),
        (Some(unproven("old")), status(TenantState::Starting), "", None),
        (Some(waiting()), failed(), "", None),
        (Some(trying()), status(TenantState::Ready), "old", None),
        (Some(proven("old")), crashing(), "old", Some(("old", "no scheduler"))),
        (Some(rolled_back), crashing(), "old", Some(("new", "it exited"))),
    ] {
        let report = status.into_report(rollout.as_ref(), Some(&intent));
        let actual = report.failed_config.as_ref();
        let actual = actual.map(|failed| (failed.digest.as_str(), failed.error.as_str()));
        assert_eq!(actual, failure, "{rollout:?}");
        assert_eq!(report.config_digest, serving, "{rollout:?}");
    }
}

#[test]
fn permit_that_was_not_used_goes_to_the_next_tenant() {
    let permits = Arc::new(Semaphore::new(1));
    let is_granted = |permit: &mut Permit| permit.granted(&permits).now_or_never().is_some();
    let mut first = Permit::Requested;
    let mut second = Permit::Requested;

    assert!(is_granted(&mut first));
    assert!(!is_granted(&mut second));

    assert!(!is_granted(&mut first));
    assert!(is_granted(&mut second));
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let progress = prop::sample::select(vec![Grant, Ready, SETTLE]);
    let request = prop::sample::select(vec!["old", "new", "newer", "invalid", "absent"]).prop_map(Ask);
    let active = prop::sample::select(vec![ActiveState::Starting, ActiveState::Serving, ActiveState::Failing]);
    let other = prop::sample::select(vec![NewKeys, Crash, Seconds(1), RETRY, Verified, Requeue, NewAgent]);
    let event = prop_oneof![
        9 => progress,
        2 => request,
        1 => active.prop_map(Active),
        1 => any::<bool>().prop_map(Capacity),
        4 => other,
    ];
    prop::collection::vec(event, 0..100)
}

proptest! {
    /// Checks invariant 22, and the limit on upgrades.
    #[test]
    fn configuration_runs_only_with_a_permit_and_serves_only_after_it_is_ready(events in events()) {
        let mut tenant = Tenant::after(&[]);
        for event in events {
            tenant.handle(event);
            let before = tenant.clone();
            tenant.reconcile();

            if tenant.rollout.active != before.rollout.active {
                let ready_for = before.observed.at - before.observed.successor.unwrap().ready_since;
                prop_assert!(ready_for.as_secs() >= SETTLE_SECONDS);
                prop_assert_eq!(Some(tenant.rollout.active()), before.rollout.candidate());
            }

            let candidate = tenant.rollout.candidate();
            if candidate.is_none() {
                prop_assert!(matches!(tenant.permit, Permit::None | Permit::Requested));
            } else if candidate != before.rollout.candidate() {
                prop_assert_eq!(before.permit, Permit::Granted(()));
            }
        }
    }

    #[test]
    fn working_configuration_is_reached_after_any_history(events in events()) {
        let mut tenant = Tenant::after(&events);
        tenant.handle_all(&[Ask("repair"), Active(ActiveState::Failing), Capacity(true), Grant, Ready, SETTLE, Verified]);

        let expected = Rollout::start(Some(tenant.desired), Err(())).unwrap();
        prop_assert_eq!(tenant.rollout, expected);
        prop_assert_eq!(tenant.permit, Permit::None);
    }
}
