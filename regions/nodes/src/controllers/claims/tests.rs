//! Tests of the state machine of a claim.

mod health;

use std::time::Duration;

use hanse_api::meta::Condition;
use hanse_api::nodes::claim::{Allocation, DRAINED, FINALIZER, HEALTHY, INITIALIZED, LAUNCHED, REGISTERED, SCHEDULED};
use hanse_api::nodes::credential::SUSPENDED;
use hanse_api::nodes::profile::NodeProfileSpec;
use hanse_api::nodes::report::NodeReport;
use hanse_api::nodes::{NodeClaim, NodeEnvironment};
use hanse_api::{Conditions, Timestamp};
use hanse_autoscaler::Blocker;
use hanse_providers::{Machine, ProviderError};
use serde_json::{Value, json};

use super::lifecycle::{
    DRAIN_GRACE, Decision, ENVIRONMENT_TIMEOUT, Environment, FAILURE_RETENTION, INITIALIZATION_TIMEOUT, Inputs,
    JOIN_TIMEOUT, MIN_UPDATE_INTERVAL, Node, USUAL_STARTUP, decide,
};
use crate::cache::Owner;
use crate::provider_calls::attempt::{Call, MAX_ATTEMPTS, Outcome, Verb};

const AWAKE: Owner<'static> = Owner::Awake {
    uid: "tenant-uid",
    region: "eu",
};

/// A claim and its surroundings.
struct Case {
    claim: NodeClaim,
    now: Timestamp,
    owner: Owner<'static>,
    profile: Option<NodeProfileSpec>,
    is_reporting: bool,
    node: Option<NodeReport>,
    /// True if its provider has a module for environments.
    needs_environment: bool,
    environment: Option<NodeEnvironment>,
    deadline: Option<Timestamp>,
    token_expires: Option<Timestamp>,
    blocker: Option<Blocker>,
    finished: Option<(Call, Outcome)>,
    /// The reasons of all events so far.
    events: Vec<String>,
}

/// Returns a node that is ready and has its GPU, with other values for `fields`.
fn node(fields: Value) -> Option<NodeReport> {
    let mut node = json!({ "ready": true, "allocatable": { "nvidia.com/gpu": "1" } });
    node.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    Some(serde_json::from_value(node).unwrap())
}

impl Case {
    /// Returns a claim that a user has just created.
    fn new() -> Self {
        let claim = json!({
            "metadata": { "name": "a", "uid": "uid-a" },
            "spec": { "providerRef": "dc", "vClusterRef": "train", "startupTaints": [{ "key": "starting" }] },
        });
        Self {
            claim: serde_json::from_value(claim).unwrap(),
            now: Timestamp::from_millis(0),
            owner: AWAKE,
            profile: None,
            is_reporting: true,
            node: None,
            needs_environment: false,
            environment: None,
            deadline: None,
            token_expires: None,
            blocker: None,
            finished: None,
            events: Vec::new(),
        }
    }

    fn launched() -> Self {
        let mut case = Self::new();
        case.complete(Verb::Create, Ok(Machine::default()));
        case
    }

    fn available() -> Self {
        let mut case = Self::launched();
        case.node = node(json!({}));
        case.settle();
        assert_eq!(case.claim.status.phase, "Available");
        case
    }

    fn decide(&self) -> Decision {
        let allocate = |region: &str| match &self.blocker {
            Some(blocker) => Err(blocker.clone()),
            None => Ok(Allocation {
                node_type: "dc.gpu".into(),
                resources: [("nvidia.com/gpu".to_owned(), "1".to_owned())].into(),
                region: region.into(),
                ..Allocation::default()
            }),
        };
        let inputs = Inputs {
            now: self.now,
            owner: self.owner,
            node: match &self.node {
                _ if !self.is_reporting => Node::Unknown,
                Some(node) => Node::Present(node),
                None => Node::Absent,
            },
            environment: match &self.environment {
                Some(environment) => Environment::Found(environment),
                None if self.needs_environment => Environment::Missing,
                None => Environment::NotNeeded,
            },
            profile: self.profile.as_ref(),
            startup_taints: self.claim.spec.startup_taints.clone(),
            drain_deadline: self.deadline,
            token_expires: self.token_expires,
            finished: self.finished.clone(),
            allocate: &allocate,
        };
        decide(&self.claim, &inputs)
    }

    /// Commits decisions until one changes nothing, and returns that one.
    fn settle(&mut self) -> Decision {
        for _ in 0..4 {
            let decision = self.decide();
            if decision.claim == self.claim {
                return decision;
            }
            self.events
                .extend(decision.events.into_iter().map(|event| event.reason));
            self.claim = decision.claim;
        }
        panic!("the claim keeps changing: {:#?}", self.claim);
    }

    /// Ends the call that is due, and returns the first decision after that.
    fn complete(&mut self, verb: Verb, outcome: Outcome) -> Decision {
        let call = self.settle().call.expect("a call is due");
        assert_eq!(call.verb, verb);
        self.finished = Some((call, outcome));
        let decision = self.decide();
        self.settle();
        decision
    }

    fn wait(&mut self, duration: Duration) -> Decision {
        self.now = self.now.plus(duration);
        self.settle()
    }

    fn reason(&self, kind: &str) -> &str {
        self.claim
            .status
            .conditions
            .find(kind)
            .map_or("", |condition| &condition.reason)
    }
}

#[test]
fn failed_replacement_still_shows_what_it_was() {
    let mut case = Case::new();
    let status = &mut case.claim.status;
    (status.pool, status.replaces) = ("gpu".into(), "old".into());
    status.created_from.insert("image".into(), "v2".into());
    case.complete(Verb::Create, Err(ProviderError::Invalid("no image".into())));
    let status = case.complete(Verb::Delete, Ok(Machine::default())).claim.status;
    assert!(status.allocation.is_none() && status.replaces == "old" && !status.created_from.is_empty());
}

#[test]
fn claim_is_recorded_before_its_machine_and_removed_after_it() {
    let mut case = Case::new();
    case.settle();
    let status = &case.claim.status;
    assert_eq!(case.claim.metadata.finalizers, [FINALIZER]);
    assert_eq!((&*status.tenant_uid, &*status.coordinator), ("tenant-uid", "eu"));
    assert_eq!(status.allocation.as_ref().unwrap().region, "eu");

    let mut case = Case::available();
    case.claim.metadata.deletion_timestamp = Some(case.now);
    assert_eq!((case.settle().call, &*case.claim.status.phase), (None, "Draining"));
    case.node = node(json!({ "drained": true }));
    for _ in 0..3 * MAX_ATTEMPTS {
        case.complete(Verb::Delete, Err(ProviderError::Invalid("denied".into())));
        assert_eq!(case.claim.metadata.finalizers, [FINALIZER]);
        assert!(case.claim.status.allocation.is_some());
        case.now = case.settle().requeue_at.unwrap();
    }
    assert!(case.complete(Verb::Delete, Ok(Machine::default())).is_released);
    assert!(case.claim.metadata.finalizers.is_empty());
    let expected = [
        SCHEDULED,
        LAUNCHED,
        REGISTERED,
        INITIALIZED,
        "Deleted",
        "ReleaseFailed",
        "Released",
    ];
    assert_eq!(case.events, expected);
}

#[test]
fn claim_that_cannot_be_scheduled_says_why_and_calls_nothing() {
    let quota = Blocker {
        reason: "GpuQuotaExceeded",
        message: "raise the quota".into(),
    };
    for (owner, blocker, reason) in [
        (Owner::Unavailable, None, "TenantUnavailable"),
        (Owner::Asleep, None, "TenantAsleep"),
        (AWAKE, Some(quota), "GpuQuotaExceeded"),
    ] {
        let mut case = Case {
            owner,
            blocker,
            ..Case::new()
        };
        assert_eq!(case.settle().call, None);
        assert_eq!((case.reason(SCHEDULED), &*case.claim.status.phase), (reason, "Pending"));
        assert_eq!(case.claim.status.allocation, None);
    }
}

#[test]
fn machine_waits_for_an_environment_of_its_own_tenant() {
    for (phase, tenant, verb, kind, reason) in [
        ("Available", "tenant-uid", Some(Verb::Create), LAUNCHED, "Launching"),
        ("Available", "earlier-uid", None, SCHEDULED, "WaitingForEnvironment"),
        ("Pending", "tenant-uid", None, SCHEDULED, "WaitingForEnvironment"),
        ("Releasing", "tenant-uid", None, SCHEDULED, "WaitingForEnvironment"),
        ("Failed", "tenant-uid", None, LAUNCHED, "LaunchFailed"),
    ] {
        let environment = json!({ "metadata": { "uid": "e" }, "status": { "phase": phase, "tenantUID": tenant } });
        let mut case = Case::new();
        case.environment = Some(serde_json::from_value(environment).unwrap());
        assert_eq!(case.settle().call.map(|call| call.verb), verb, "{phase} {tenant}");

        let status = &case.claim.status;
        assert_eq!(status.allocation.is_some(), verb.is_some(), "{phase} {tenant}");
        assert_eq!(status.billed_since.is_some(), verb.is_some(), "{phase} {tenant}");
        assert_eq!(status.environment_uid == "e", verb.is_some());
        assert_eq!(case.reason(kind), reason);
    }
}

#[test]
fn environment_is_created_for_the_machine_that_a_claim_would_get() {
    let mut case = Case::new();
    case.needs_environment = true;
    assert_eq!(case.settle().environment_for.unwrap().node_type, "dc.gpu");
    assert_eq!(case.claim.status.allocation, None);

    case.blocker = Some(Blocker {
        reason: "NoCapacity",
        message: String::new(),
    });
    assert_eq!(case.settle().environment_for, None);
}

#[test]
fn claim_of_a_pool_is_billed_while_it_waits_for_its_environment_and_gives_up() {
    let mut case = Case::new();
    case.environment = Some(NodeEnvironment::default());
    let status = &mut case.claim.status;
    status.pool = "gpu".into();
    status.allocation = Some(Allocation::default());
    status
        .conditions
        .set(Condition::yes(SCHEDULED, SCHEDULED, ""), 1, case.now);

    let waiting = case.settle();
    assert_eq!(case.claim.status.billed_since, Some(case.now));
    assert_eq!(waiting.requeue_at, Some(case.now.plus(ENVIRONMENT_TIMEOUT)));

    case.wait(ENVIRONMENT_TIMEOUT);
    case.complete(Verb::Delete, Ok(Machine::default()));
    assert_eq!(case.reason(LAUNCHED), "LaunchFailed");
    assert_eq!(case.claim.status.allocation, None);
}

#[test]
fn launch_is_retried_a_bounded_number_of_times_and_then_cleaned_up() {
    let mut case = Case::new();
    for attempt in 1..=MAX_ATTEMPTS {
        case.complete(Verb::Create, Err(ProviderError::Failed("exit status 1".into())));
        if attempt < MAX_ATTEMPTS {
            let waiting = case.settle();
            assert_eq!((waiting.call, case.reason(LAUNCHED)), (None, "Retrying"));
            case.now = waiting.requeue_at.unwrap();
        }
    }
    case.complete(Verb::Delete, Ok(Machine::default()));
    assert_eq!(case.wait(Duration::from_secs(86_400)).call, None);
    let NodeClaim { metadata, status, .. } = &case.claim;
    assert_eq!((&*status.phase, &status.allocation), ("Failed", &None));
    assert!(status.message.contains("exit status 1") && metadata.deletion_timestamp.is_none());
}

#[test]
fn failed_claim_of_a_pool_is_deleted_but_stays_for_the_planner() {
    let mut case = Case::new();
    case.claim.status.pool = "gpu".into();
    case.complete(Verb::Create, Err(ProviderError::Invalid("unknown image".into())));
    case.complete(Verb::Delete, Ok(Machine::default()));
    let NodeClaim { metadata, status, .. } = &case.claim;
    assert!(metadata.deletion_timestamp.is_some() && status.allocation.is_none());
    assert_eq!(status.release.as_ref().unwrap().reason, "LaunchFailed");
    assert_eq!(metadata.finalizers, [FINALIZER]);
    case.wait(FAILURE_RETENTION);
    assert!(case.claim.metadata.finalizers.is_empty());
}

#[test]
fn lack_of_capacity_pauses_the_type_and_frees_the_claim_for_another() {
    for pool in ["", "gpu"] {
        let mut case = Case::new();
        case.claim.status.pool = pool.into();
        let decision = case.complete(Verb::Create, Err(ProviderError::NoCapacity("sold out".into())));
        assert_eq!(decision.exhausted_type.as_deref(), Some("dc.gpu"));
        assert_eq!(case.claim.metadata.deletion_timestamp.is_some(), !pool.is_empty());
        let released = case.complete(Verb::Delete, Ok(Machine::default()));
        assert_eq!(released.claim.status.allocation, None);
        assert_eq!(
            case.settle().call.map(|call| call.verb),
            pool.is_empty().then_some(Verb::Create)
        );
    }
}

#[test]
fn node_is_initialized_only_when_it_can_run_its_pods() {
    for (fields, reason) in [
        (json!({ "ready": false }), "NodeNotReady"),
        (json!({ "taints": [{ "key": "starting" }] }), "StartupTaintsExist"),
        (
            json!({ "allocatable": { "nvidia.com/gpu": "0" } }),
            "ResourceNotRegistered",
        ),
        (json!({ "taints": [{ "key": "other" }] }), INITIALIZED),
    ] {
        let mut case = Case::launched();
        case.node = node(fields);
        case.settle();
        assert_eq!(case.reason(INITIALIZED), reason);
        case.wait(INITIALIZATION_TIMEOUT);
        assert_eq!(case.claim.status.release.is_some(), reason != INITIALIZED, "{reason}");
    }
}

#[test]
fn node_waits_for_all_of_its_devices_if_they_can_be_published() {
    const NICS: &str = "devices/dra.net/device";
    for (has_api, count, reason) in [
        (true, "1", "DevicesNotPublished"),
        (true, "2", INITIALIZED),
        (false, "0", INITIALIZED),
    ] {
        let mut case = Case::launched();
        let held = json!({ "resources": { NICS: "2" }, "devices": [{ "driver": "dra.net", "count": 2 }] });
        case.claim.status.allocation = serde_json::from_value(held).unwrap();
        case.node = node(json!({ "hasDeviceApi": has_api, "allocatable": { NICS: count } }));
        case.settle();
        assert_eq!(case.reason(INITIALIZED), reason);
    }
}

#[test]
fn remedy_is_named_only_for_a_node_that_is_late() {
    let mut case = Case::launched();
    case.node = node(json!({ "ready": false }));
    assert_eq!(case.settle().requeue_at, Some(case.now.plus(USUAL_STARTUP)));
    assert_eq!(case.claim.status.message, "it waits for the node to become ready");
    case.wait(USUAL_STARTUP);
    assert!(case.claim.status.message.contains("; check its kubelet"));
}

#[test]
fn join_timeout_runs_only_while_the_tenant_reports() {
    let mut case = Case::launched();
    case.is_reporting = false;
    assert_eq!(case.wait(JOIN_TIMEOUT * 2).call, None);
    case.is_reporting = true;
    assert_eq!(case.settle().requeue_at, Some(case.now.plus(JOIN_TIMEOUT)));
    assert_eq!(case.wait(JOIN_TIMEOUT).call.unwrap().verb, Verb::Delete);
    assert_eq!(case.reason(REGISTERED), "NotJoined");
}

#[test]
fn reported_failure_releases_only_a_machine_that_is_paid_for_and_cannot_join() {
    let report = |case: &mut Case, reason: &str| {
        let failure = Condition::yes("JoinFailed", reason, "it failed");
        case.claim.status.conditions.push(failure);
        case.settle().call.map(|call| call.verb)
    };
    assert_eq!(report(&mut Case::launched(), "UnsupportedOS"), Some(Verb::Delete));
    assert_eq!(report(&mut Case::launched(), "PostJoinCommandFailed"), None);
    assert_eq!(report(&mut Case::available(), "UnsupportedOS"), None);

    let mut own = Case::new();
    own.claim.spec.provider_ref.clear();
    report(&mut own, "UnsupportedOS");
    assert_eq!(own.claim.status.message, "it failed; then run the join command again");
    own.node = node(json!({}));
    own.settle();
    assert!(
        own.claim
            .status
            .conditions
            .iter()
            .all(|shown| shown.kind != "JoinFailed")
    );
}

#[test]
fn missing_cloud_controller_is_named_before_the_node_is_ready() {
    let mut case = Case::launched();
    case.node =
        node(json!({ "ready": false, "taints": [{ "key": "node.cloudprovider.kubernetes.io/uninitialized" }] }));
    case.settle();
    assert_eq!(case.reason("Initialized"), "CloudProviderPending");
}

#[test]
fn own_machine_is_asked_for_the_join_command_only_until_it_has_used_its_token() {
    let mut case = Case::new();
    case.claim.spec.provider_ref.clear();
    case.token_expires = Some(case.now.plus(JOIN_TIMEOUT * 4));
    case.settle();
    assert!(case.claim.status.message.contains("run the join command"));
    case.token_expires = None;
    case.wait(JOIN_TIMEOUT);
    assert!(case.claim.status.message.contains("token has been used"));
}

#[test]
fn own_machine_fails_when_its_token_expires_unused() {
    let mut case = Case::new();
    case.claim.spec.provider_ref.clear();
    case.token_expires = Some(case.now.plus(JOIN_TIMEOUT * 4));
    case.settle();
    case.wait(JOIN_TIMEOUT * 3);
    assert_eq!(case.claim.status.phase, "Joining");
    let decision = case.wait(JOIN_TIMEOUT);
    assert!(decision.is_released && decision.call.is_none());
    assert_eq!(case.claim.status.phase, "Failed");
}

#[test]
fn reports_change_a_claim_at_a_bounded_rate() {
    let mut case = Case::available();
    case.node = node(json!({ "ready": false, "requested": { "nvidia.com/gpu": "99" } }));
    case.settle();
    assert_eq!(case.reason(HEALTHY), HEALTHY);
    assert_eq!(case.claim.status.requested["nvidia.com/gpu"], "1");
    case.node = node(json!({ "ready": false }));
    assert_eq!(case.decide().claim, case.claim);
    case.wait(MIN_UPDATE_INTERVAL);
    assert_eq!(case.reason(HEALTHY), "NodeNotReady");
    assert!(case.claim.status.requested.is_empty());
}

#[test]
fn suspension_is_shown_only_while_it_lasts() {
    let mut case = Case::available();
    case.node = node(json!({ "ready": false }));
    let suspension = Condition::yes(SUSPENDED, "GrantorLostAccess", "kim has left");
    case.claim.status.conditions.set(suspension, 1, case.now);
    case.settle();
    assert_eq!(case.claim.status.message, "kim has left");
    case.claim.status.conditions.unset(SUSPENDED);
    case.wait(MIN_UPDATE_INTERVAL);
    assert_eq!(case.reason(HEALTHY), "NodeNotReady");
}

#[test]
fn drain_is_awaited_only_if_an_agent_may_perform_it() {
    let blocked = json!({ "blocked": "PodDisruptionBudget web" });
    for (owner, is_reporting, node, reason) in [
        (AWAKE, true, node(json!({})), "Evicting"),
        (AWAKE, true, node(blocked), "Blocked"),
        (AWAKE, false, None, "TenantOffline"),
        (AWAKE, true, node(json!({ "drained": true })), DRAINED),
        (AWAKE, true, None, DRAINED),
        (Owner::Asleep, false, None, DRAINED),
        (Owner::Gone, true, node(json!({})), DRAINED),
    ] {
        let mut case = Case {
            owner,
            is_reporting,
            node,
            ..Case::available()
        };
        case.claim.metadata.deletion_timestamp = Some(case.now);
        assert_eq!(case.settle().call.is_some(), reason == DRAINED, "{owner:?} {reason}");
        assert_eq!(case.reason(DRAINED), reason);
        case.deadline = Some(case.now);
        assert_eq!(case.wait(DRAIN_GRACE).call.unwrap().verb, Verb::Delete);
    }
}

#[test]
fn deletion_of_the_tenant_replaces_a_launch_with_a_release() {
    let mut case = Case::new();
    assert_eq!(case.settle().call.unwrap().verb, Verb::Create);
    case.owner = Owner::Gone;
    assert_eq!(case.settle().call.unwrap().verb, Verb::Delete);
    assert_eq!(case.claim.status.release.unwrap().reason, "TenantDeleted");
}

#[test]
fn claim_that_is_deleted_during_its_launch_is_billed_until_its_release() {
    let mut case = Case::new();
    case.settle();
    case.node = node(json!({ "blocked": "do-not-disrupt" }));
    case.claim.metadata.deletion_timestamp = Some(case.now);
    case.deadline = Some(case.now);
    case.wait(DRAIN_GRACE);
    assert_eq!(case.claim.status.billed_since, case.deadline);
    case.complete(Verb::Delete, Ok(Machine::default()));
    assert_eq!(case.claim.status.billed_since, None);
}

#[test]
fn node_that_never_initializes_stays_for_protected_work() {
    let mut case = Case::launched();
    case.node = node(json!({ "allocatable": {}, "blocked": "do-not-disrupt" }));
    case.settle();
    assert_eq!(case.wait(INITIALIZATION_TIMEOUT).claim.status.release, None);
}
