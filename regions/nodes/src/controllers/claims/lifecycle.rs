//! The state machine of a claim: a pure function from a claim and its inputs to its next version.
//!
//! The caller commits a changed claim, and calls the provider only for one that is unchanged. The stored claim
//! therefore always shows a call before it starts.

mod health;

use std::time::Duration;

use hanse_api::condition::{clip, quote};
use hanse_api::event::Notice;
use hanse_api::nodes::claim::{
    Allocation, DRAINED, FINALIZER, HEALTHY, INITIALIZED, LAUNCHED, NodeClaimStatus, REGISTERED, Release, SCHEDULED,
    TERMINATING, WAITING_FOR_ENVIRONMENT,
};
use hanse_api::nodes::credential::{JOIN_FAILED, POST_JOIN_FAILED, SUSPENDED};
use hanse_api::nodes::profile::NodeProfileSpec;
use hanse_api::nodes::report::NodeReport;
use hanse_api::nodes::scheduling::Taint;
use hanse_api::nodes::{NodeClaim, NodeEnvironment, ResourceList, amount, devices, gpus};
use hanse_api::quantity::Quantity;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::{Condition, ConditionStatus, Conditions, Timestamp};
use hanse_autoscaler::Blocker;
use hanse_providers::ProviderError;

use crate::cache::Owner;
use crate::provider_calls::attempt::{Call, MAX_ATTEMPTS, Outcome, Verb, retry_delay};
use crate::release::{is_releasing, mark_deleted, release_machine};

/// Time in which the node of a launched machine must register. It is Karpenter's.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time for which a claim that holds capacity waits for its environment.
pub(super) const ENVIRONMENT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time in which a registered node must become initialized. Installing a GPU driver can take a large part of it.
pub(super) const INITIALIZATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Time after its registration in which a node is usually initialized. Its claim names a remedy only after that.
pub(super) const USUAL_STARTUP: Duration = Duration::from_secs(2 * 60);
/// Time after the deadline of a drain in which deleted pods may still stop.
pub(super) const DRAIN_GRACE: Duration = Duration::from_secs(30);
/// Minimum time between changes of what a tenant controls, such as the condition `Healthy`. It could otherwise cause
/// one write per claim with each report.
pub(super) const MIN_UPDATE_INTERVAL: Duration = Duration::from_secs(5);
/// Time after its deletion for which a pool's claim that failed is kept, even without a machine. The planner must see
/// it to pause the pool, which would otherwise replace it at once.
pub(super) const FAILURE_RETENTION: Duration = Duration::from_secs(30);
/// Maximum number of addresses in the status.
const MAX_ADDRESSES: usize = 16;
/// Reason of a release after which a claim gets another node type.
const NO_CAPACITY: &str = "NoCapacity";
/// The taint with which a kubelet registers if it has an external cloud provider.
const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// What the tenant cluster's report says about a claim's node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Node<'a> {
    /// There is no current report.
    Unknown,
    Absent,
    Present(&'a NodeReport),
}

/// The environment that a claim's machine would be in.
#[derive(Clone, Copy, Debug)]
pub(super) enum Environment<'a> {
    NotNeeded,
    Missing,
    Found(&'a NodeEnvironment),
}

/// Everything besides the claim that its next version depends on.
pub(super) struct Inputs<'a> {
    pub(super) now: Timestamp,
    pub(super) owner: Owner<'a>,
    pub(super) node: Node<'a>,
    pub(super) environment: Environment<'a>,
    pub(super) profile: Option<&'a NodeProfileSpec>,
    /// The taints that its node registers with.
    pub(super) startup_taints: Vec<Taint>,
    /// Time at which a drain stops waiting for disruption budgets.
    pub(super) drain_deadline: Option<Timestamp>,
    /// Time at which its join token expires, if that is unused.
    pub(super) token_expires: Option<Timestamp>,
    /// The latest call to its provider that has ended.
    pub(super) finished: Option<(Call, Outcome)>,
    /// Chooses its node type, given the region of its tenant cluster.
    pub(super) allocate: &'a dyn Fn(&str) -> Result<Allocation, Blocker>,
}

/// The next version of a claim, and what goes with it.
#[derive(Debug, Default)]
pub(super) struct Decision {
    pub(super) claim: NodeClaim,
    pub(super) events: Vec<Notice>,
    /// The call that should be running. Any other is cancelled.
    pub(super) call: Option<Call>,
    /// The machine that the claim has or would get, if it waits for an environment that does not exist.
    pub(super) environment_for: Option<Allocation>,
    /// The node type that its provider had no capacity for.
    pub(super) exhausted_type: Option<String>,
    /// True if nothing is left of its machine, so that its credential ends.
    pub(super) is_released: bool,
    pub(super) requeue_at: Option<Timestamp>,
}

/// Returns the next version of `claim`.
pub(super) fn decide(claim: &NodeClaim, inputs: &Inputs<'_>) -> Decision {
    let next = Decision {
        claim: claim.clone(),
        ..Decision::default()
    };
    let mut transition = Transition { inputs, next };
    transition.run();
    transition.next
}

/// Where the attempts of a call stand.
enum Attempt<'a> {
    /// The next one is not due yet.
    Waiting,
    Running,
    Ended(&'a Outcome),
}

struct Transition<'a> {
    inputs: &'a Inputs<'a>,
    next: Decision,
}

impl<'a> Transition<'a> {
    fn run(&mut self) {
        self.track_fault();
        let now = self.inputs.now;
        let claim = &mut self.next.claim;
        if self.inputs.owner == Owner::Gone && claim.metadata.deletion_timestamp.is_none() {
            let release = Release {
                reason: "TenantDeleted".to_owned(),
                message: "its tenant cluster or project was deleted".to_owned(),
                deadline: Some(now),
            };
            mark_deleted(claim, release, now);
        }
        if !is_releasing(claim) && self.schedule() && self.launch() {
            self.observe();
        }
        if is_releasing(&self.next.claim) && self.drain() && self.terminate() {
            self.finish();
        }

        // No other project can get allocated capacity, so no state holds it for free.
        let status = self.status();
        if status.allocation.is_some() {
            status.billed_since.get_or_insert(now);
        }
    }

    /// Binds the claim to its tenant cluster and allocates its machine. Returns true once it is scheduled.
    fn schedule(&mut self) -> bool {
        if self.is_true(SCHEDULED) {
            return true;
        }

        let tenant = self.next.claim.spec.v_cluster_ref.clone();
        let (uid, region) = match self.inputs.owner {
            Owner::Awake { uid, region } => (uid, region),
            Owner::Project => ("", ""),
            Owner::Asleep => {
                let message = format!("tenant cluster {tenant} is asleep; wake it with `hanse wake {tenant}`");
                return self.wait("Pending", SCHEDULED, "TenantAsleep", &message);
            }
            Owner::Unavailable | Owner::Gone => {
                let message = format!(
                    "tenant cluster {tenant} does not exist, has no host yet, or does not set privateNodes.enabled; \
                     check spec.vClusterRef"
                );
                return self.warn("Pending", SCHEDULED, "TenantUnavailable", &message);
            }
        };

        let mut message = "it is a machine of the user's own".to_owned();
        if self.has_provider() {
            // The capacity stays free for others until the machine can be requested.
            uid.clone_into(&mut self.status().tenant_uid);
            if let Environment::Found(environment) = self.inputs.environment
                && !self.check_environment(environment)
            {
                return false;
            }

            let allocation = match (self.inputs.allocate)(region) {
                Ok(allocation) => allocation,
                Err(blocker) => return self.warn("Pending", SCHEDULED, blocker.reason, &blocker.message),
            };
            // An environment is created only for a claim that could get a machine.
            if !self.enter_environment(Some(allocation.clone())) {
                return false;
            }
            message = format!("it has the node type {}", allocation.node_type);
            self.status().allocation = Some(allocation);
        }

        let claim = &mut self.next.claim;
        claim.status.tenant_uid = uid.to_owned();
        claim.status.coordinator = region.to_owned();
        if !claim.metadata.finalizers.iter().any(|name| name == FINALIZER) {
            claim.metadata.finalizers.push(FINALIZER.to_owned());
        }
        self.reach(SCHEDULED, &message)
    }

    /// Creates the machine. Returns true once it exists.
    fn launch(&mut self) -> bool {
        if self.is_true(LAUNCHED) || !self.has_provider() {
            return true;
        }
        if !self.enter_environment(self.next.claim.status.allocation.clone()) {
            return false;
        }

        let provider = self.next.claim.spec.provider_ref.clone();
        let error = match self.attempt(Verb::Create) {
            Attempt::Running if self.status().attempts == 0 => {
                let message = format!("provider {provider} is creating the machine");
                return self.wait("Provisioning", LAUNCHED, "Launching", &message);
            }
            // The condition keeps showing the previous failure.
            Attempt::Waiting | Attempt::Running => return false,
            Attempt::Ended(Ok(machine)) => {
                let status = self.status();
                status.provider_id = clip(&machine.provider_id);
                status.addresses = machine.addresses.iter().take(MAX_ADDRESSES).map(|a| clip(a)).collect();
                self.reset_attempts();
                return self.reach(LAUNCHED, &format!("provider {provider} has created the machine"));
            }
            Attempt::Ended(Err(error)) => error,
        };

        let text = error.to_string();
        let text = quote(&text);
        let failures = self.count_failure();
        match error {
            ProviderError::NoCapacity(_) => {
                self.next.exhausted_type = self.status().allocation.as_ref().map(|held| held.node_type.clone());
                let message = format!("{text}; the next node type that fits is tried");
                self.fail(LAUNCHED, NO_CAPACITY, &message)
            }
            ProviderError::Failed(_) | ProviderError::Cancelled if failures < MAX_ATTEMPTS => {
                let message = format!("attempt {failures} of {MAX_ATTEMPTS} failed: {text}; see the claim's log");
                self.warn("Provisioning", LAUNCHED, "Retrying", &message)
            }
            ProviderError::Failed(_) | ProviderError::Cancelled | ProviderError::Invalid(_) => {
                let message = format!(
                    "provider {provider} cannot create the machine: {text}; check the properties, or ask an \
                     administrator to check the NodeProvider"
                );
                self.fail(LAUNCHED, "LaunchFailed", &message)
            }
        }
    }

    /// Returns true once the claim has an environment, or if it needs none. A missing one is created for `machine`.
    fn enter_environment(&mut self, machine: Option<Allocation>) -> bool {
        let environment = match self.inputs.environment {
            _ if !self.next.claim.status.environment_uid.is_empty() => return true,
            Environment::NotNeeded => return true,
            Environment::Missing => {
                self.next.environment_for = machine;
                return self.wait_for_environment("its node environment is being created");
            }
            Environment::Found(environment) => environment,
        };
        let is_ready = self.check_environment(environment);
        if is_ready {
            self.status().environment_uid.clone_from(&environment.metadata.uid);
        }
        is_ready
    }

    /// Returns true if the claim's machine can be created in `environment`. Otherwise the claim waits or fails.
    fn check_environment(&mut self, environment: &NodeEnvironment) -> bool {
        let meta = &environment.metadata;
        let status = &environment.status;
        let is_usable = meta.deletion_timestamp.is_none() && status.tenant_uid == self.status().tenant_uid;
        match status.phase.as_str() {
            "Available" if is_usable => true,
            "Failed" if is_usable => {
                let message = format!("node environment {} failed: {}", meta.name, status.message);
                self.fail(LAUNCHED, "LaunchFailed", &message)
            }
            _ => {
                let message = format!("it waits for node environment {}: {}", meta.name, status.message);
                self.wait_for_environment(&message)
            }
        }
    }

    /// Shows that the environment is not ready. A pool's claim has its capacity from the start, and gives that up after
    /// [`ENVIRONMENT_TIMEOUT`]. Returns false.
    fn wait_for_environment(&mut self, message: &str) -> bool {
        if !self.is_true(SCHEDULED) {
            return self.wait("Pending", SCHEDULED, WAITING_FOR_ENVIRONMENT, message);
        }
        if self.has_lasted(SCHEDULED, ENVIRONMENT_TIMEOUT) {
            let message = format!(
                "its node environment was not ready within {} minutes; `kubectl get nodeenvironments -o wide` \
                 shows why",
                ENVIRONMENT_TIMEOUT.as_secs() / 60
            );
            return self.fail(LAUNCHED, "LaunchFailed", &message);
        }
        self.wait("Provisioning", LAUNCHED, WAITING_FOR_ENVIRONMENT, message)
    }

    /// Follows the node of a machine that exists.
    fn observe(&mut self) {
        if self.next.claim.spec.v_cluster_ref.is_empty() {
            return self.follow_power();
        }
        if matches!(self.inputs.node, Node::Unknown) {
            self.pause_checks();
        }
        if !self.reboot() {
            return;
        }
        if let Some(suspension) = self.next.claim.status.conditions.met(SUSPENDED).cloned()
            && self.is_true(INITIALIZED)
        {
            self.warn("Available", HEALTHY, SUSPENDED, &suspension.message);
        } else if self.register() && self.initialize() {
            self.check_health();
        }
        if let Node::Present(node) = self.inputs.node {
            self.record_requests(node);
            self.record_kubelet(node);
        }
    }

    /// Returns true once the node has appeared.
    fn register(&mut self) -> bool {
        if self.is_true(REGISTERED) {
            return true;
        }

        let failure = self.next.claim.status.conditions.met(JOIN_FAILED);
        let failure = failure.filter(|failure| failure.reason != POST_JOIN_FAILED).cloned();
        match self.inputs.node {
            Node::Present(_) => {
                if failure.is_some() {
                    self.status().conditions.unset(JOIN_FAILED);
                }
                self.reach(REGISTERED, "the node has joined its tenant cluster")
            }
            _ if !self.has_provider() => self.wait_for_join_command(failure),
            _ if failure.is_some() => self.fail(REGISTERED, "NotJoined", &failure.unwrap_or_default().message),
            // The timeout starts again with the next report, because no node can join in the meantime.
            Node::Unknown => {
                let message = "its tenant cluster is not reporting its nodes; check that it is ready";
                self.set(REGISTERED, ConditionStatus::Unknown, "TenantOffline", message);
                self.show("Joining", message);
                false
            }
            Node::Absent => {
                self.wait("Joining", REGISTERED, "WaitingForNode", "it waits for the node to join");
                if self.has_lasted(REGISTERED, JOIN_TIMEOUT) {
                    let message = format!(
                        "the node did not join within {} minutes; check that the machine runs its user data, has curl, \
                         and can reach the servers' gateway port",
                        JOIN_TIMEOUT.as_secs() / 60
                    );
                    self.fail(REGISTERED, "NotJoined", &message);
                }
                false
            }
        }
    }

    /// Shows what a claim without a provider waits for, or fails it once its token has expired. Returns false.
    fn wait_for_join_command(&mut self, failure: Option<Condition>) -> bool {
        if self.inputs.token_expires.is_some_and(|time| self.is_due(time)) {
            let message = "its join token expired unused; delete the claim, and run `hanse node token` again";
            return self.fail(REGISTERED, "NotJoined", message);
        }
        if let Some(failure) = failure {
            let message = format!("{}; then run the join command again", failure.message);
            return self.warn("Joining", REGISTERED, &failure.reason, &message);
        }

        let message = match self.inputs.token_expires {
            Some(_) => "it waits for a machine to run the join command that `hanse node token` printed",
            None => "its join token has been used, and it waits for the machine's kubelet to register",
        };
        self.wait("Joining", REGISTERED, "WaitingForNode", message)
    }

    /// Returns true once the node can run the pods that it was created for.
    fn initialize(&mut self) -> bool {
        if self.is_true(INITIALIZED) {
            return true;
        }

        let obstacle = match self.inputs.node {
            Node::Unknown => return false,
            Node::Absent => Some(("NodeMissing", "the node was deleted from its tenant cluster".to_owned())),
            Node::Present(node) => {
                let is_late = self.has_lasted(REGISTERED, USUAL_STARTUP);
                obstacle(&self.next.claim, node, &self.inputs.startup_taints, is_late)
            }
        };
        let Some((reason, message)) = obstacle else {
            return self.validate_new_node()
                && self.reach(INITIALIZED, "the node is ready, and advertises all of its resources");
        };

        self.wait_for_tenant("Joining", INITIALIZED, reason, &message);
        let is_protected = matches!(self.inputs.node, Node::Present(node) if !node.blocked.is_empty());
        if self.has_provider() && !is_protected && self.has_lasted(REGISTERED, INITIALIZATION_TIMEOUT) {
            let minutes = INITIALIZATION_TIMEOUT.as_secs() / 60;
            let message = format!("the node was not initialized within {minutes} minutes: {message}");
            self.fail(INITIALIZED, "NotJoined", &message);
        }
        false
    }

    fn check_health(&mut self) {
        let fault = match self.inputs.node {
            Node::Unknown => return,
            Node::Absent => Some(("NodeMissing", "the node was deleted from its tenant cluster".to_owned())),
            Node::Present(node) => match node.problems.first() {
                Some(problem) => Some(("NodeProblem", format!("{}: {}", problem.condition, problem.message))),
                None => (!node.ready).then(|| ("NodeNotReady", "the node is not ready".to_owned())),
            },
        };

        let before = self.next.claim.status.conditions.find(HEALTHY);
        let (was_healthy, since) = before.map(|old| (old.is_true(), old.last_transition_time)).unzip();
        let is_current = was_healthy == Some(fault.is_none()) && before.is_some_and(|old| old.reason != SUSPENDED);
        if is_current || since.is_some_and(|t| !self.is_due(t.plus(MIN_UPDATE_INTERVAL))) {
            return;
        }

        match fault {
            Some((reason, text)) => {
                let remedy = if self.status().pool.is_empty() {
                    "repair the machine, or delete the claim"
                } else {
                    "its pool repairs it if this lasts, unless it is protected"
                };
                self.warn("Available", HEALTHY, reason, &format!("{}; {remedy}", quote(&text)));
            }
            None => {
                self.set(HEALTHY, true, HEALTHY, "the node reports no fault");
                self.show("Available", "");
            }
        }
    }

    /// Records the GPUs that pods request, up to those that the machine has.
    fn record_requests(&mut self, node: &NodeReport) {
        let status = &self.next.claim.status;
        let Some(held) = &status.allocation else { return };

        let asked = gpus::total(&node.requested).as_millis();
        let offered = gpus::total(&held.resources).as_millis();
        let physical = gpus::physical(&held.properties, &held.resources);
        let used = asked
            .min(offered)
            .saturating_mul(physical.into())
            .div_ceil(offered.max(1));
        let name = gpus::status_resource(&held.resources).filter(|_| used > 0);
        let requested = ResourceList::from_iter(name.map(|name| (name.to_owned(), used.to_string())));

        let is_changed = requested != status.requested;
        let since = status.requested_at;
        if is_changed && since.is_none_or(|since| self.is_due(since.plus(MIN_UPDATE_INTERVAL))) {
            let status = &mut self.next.claim.status;
            status.requested = requested;
            status.requested_at = Some(self.inputs.now);
        }
    }

    /// Records the version of the kubelet, which limits upgrades even while the tenant cluster sleeps.
    fn record_kubelet(&mut self, node: &NodeReport) {
        let Some(version) = Version::parse(&node.kubelet_version).map(|version| version.to_string()) else {
            return;
        };
        let status = &self.next.claim.status;
        let is_changed = version != status.kubelet_version;
        let since = status.requested_at;
        if is_changed && since.is_none_or(|since| self.is_due(since.plus(MIN_UPDATE_INTERVAL))) {
            let status = &mut self.next.claim.status;
            status.kubelet_version = version;
            status.requested_at = Some(self.inputs.now);
        }
    }

    /// Waits for the agent to evict the node's pods. Returns true once the machine may be released.
    fn drain(&mut self) -> bool {
        if self.is_true(DRAINED) || !self.is_true(SCHEDULED) {
            return true;
        }
        if self.next.claim.status.conditions.find(DRAINED).is_none() {
            self.announce_release();
        }

        let waiting = match self.inputs.node {
            _ if matches!(self.inputs.owner, Owner::Project | Owner::Asleep | Owner::Gone) => None,
            Node::Present(node) if !node.drained && node.blocked.is_empty() => {
                Some(("Evicting", "the pods of the node are being evicted".to_owned()))
            }
            Node::Present(node) if !node.drained => {
                let remedy = "remove that obstacle, or wait for the deadline of the drain";
                let message = format!("the node cannot be drained: {}; {remedy}", quote(&node.blocked));
                Some(("Blocked", message))
            }
            Node::Unknown if self.is_true(REGISTERED) => {
                let message = "the node cannot be drained while its tenant cluster is offline; restore the tenant \
                               cluster, or put it to sleep to release all of its nodes";
                Some(("TenantOffline", message.to_owned()))
            }
            Node::Present(_) | Node::Absent | Node::Unknown => None,
        };

        let Some((reason, message)) = waiting else {
            self.set(DRAINED, true, DRAINED, "no pod is left to evict");
            return true;
        };
        if (self.inputs.drain_deadline).is_some_and(|deadline| self.is_due(deadline.plus(DRAIN_GRACE))) {
            let message = "the deadline of the drain has passed";
            self.set(DRAINED, true, "DeadlineExceeded", message);
            return true;
        }

        self.wait_for_tenant("Draining", DRAINED, reason, &message);
        false
    }

    fn announce_release(&mut self) {
        let (reason, message) = match &self.next.claim.status.release {
            Some(release) => (release.reason.clone(), release.message.clone()),
            None => ("Deleted".to_owned(), "the claim was deleted".to_owned()),
        };
        // A failure has its own event.
        if self.status().phase != "Failed" {
            let is_warning = matches!(
                reason.as_str(),
                "Unhealthy" | "Interrupted" | "GangTimeout" | "Reserved"
            );
            self.record(Notice::new(
                is_warning,
                &reason,
                format!("the machine is released: {message}"),
            ));
        }
    }

    /// Has the provider release the machine. Returns true once it is gone.
    fn terminate(&mut self) -> bool {
        if self.status().allocation.is_none() {
            return true;
        }

        let provider = self.next.claim.spec.provider_ref.clone();
        if !self.is_true(TERMINATING) {
            let message = format!("provider {provider} is releasing the machine");
            self.set(TERMINATING, true, "Releasing", &message);
            self.show("Releasing", &message);
            self.reset_attempts();
        }

        match self.attempt(Verb::Delete) {
            Attempt::Waiting | Attempt::Running => false,
            Attempt::Ended(Ok(_)) => {
                self.record(Notice::normal(
                    "Released",
                    format!("provider {provider} has released the machine"),
                ));
                true
            }
            Attempt::Ended(Err(error)) => {
                self.count_failure();
                let message = format!(
                    "provider {provider} cannot release the machine: {}; it is retried, and is billed and \
                     counts towards quotas until then; ask an administrator to check the NodeProvider",
                    quote(&error.to_string())
                );
                if self.set(TERMINATING, true, "ReleaseFailed", &message) {
                    self.record(Notice::warning("ReleaseFailed", &message));
                }
                self.show("Releasing", &message);
                false
            }
        }
    }

    /// Ends a claim whose machine is gone: it is removed, scheduled again, or kept to show why it failed.
    fn finish(&mut self) {
        self.next.is_released = true;
        let is_retained = self.is_retained();
        let claim = &mut self.next.claim;
        let is_deleted = claim.metadata.deletion_timestamp.is_some();

        let before = std::mem::take(&mut claim.status);
        claim.status.grantors = before.grantors;
        claim.status.tenant_uid = before.tenant_uid;
        claim.status.coordinator = before.coordinator;
        let release = before.release.clone().unwrap_or_default();

        if !is_deleted && release.reason == NO_CAPACITY {
            self.wait("Pending", SCHEDULED, NO_CAPACITY, &release.message);
            return;
        }

        claim.status.pool = before.pool;
        claim.status.release = before.release;
        claim.status.replaces = before.replaces;
        claim.status.created_from = before.created_from;
        claim.status.conditions = before.conditions;
        let is_over = |kind: &str| [HEALTHY, DRAINED, TERMINATING].contains(&kind);
        claim.status.conditions.retain(|condition| !is_over(&condition.kind));

        let is_removed = is_deleted && !is_retained;
        if is_removed {
            claim.metadata.finalizers.retain(|name| name != FINALIZER);
        }

        self.set(SCHEDULED, false, "Released", "the claim has no machine");
        if is_removed {
            self.show("Releasing", "the machine is released, and other finalizers remain");
        } else {
            self.show("Failed", &release.message);
        }
    }

    /// Returns true while a deleted claim is kept for [`FAILURE_RETENTION`].
    fn is_retained(&mut self) -> bool {
        let NodeClaim { metadata, status, .. } = &self.next.claim;
        let has_failed = !status.pool.is_empty() && status.release.as_ref().is_some_and(Release::is_failed_start);
        let deleted = metadata.deletion_timestamp.filter(|_| has_failed);
        deleted.is_some_and(|time| !self.is_due(time.plus(FAILURE_RETENTION)))
    }

    /// Forgets the failures of earlier calls to the provider.
    fn reset_attempts(&mut self) {
        let status = self.status();
        status.attempts = 0;
        status.retry_at = None;
    }

    /// Returns the state of the current attempt, and requests its call if that is due.
    fn attempt(&mut self, verb: Verb) -> Attempt<'a> {
        let call = Call {
            uid: self.next.claim.metadata.uid.clone(),
            verb,
            attempt: self.next.claim.status.attempts,
        };

        let inputs = self.inputs;
        if let Some((_, outcome)) = inputs.finished.as_ref().filter(|(finished, _)| *finished == call) {
            return Attempt::Ended(outcome);
        }
        if (self.next.claim.status.retry_at).is_some_and(|time| !self.is_due(time)) {
            return Attempt::Waiting;
        }

        self.next.call = Some(call);
        Attempt::Running
    }

    /// Schedules the next attempt, and returns the number of failures so far.
    fn count_failure(&mut self) -> u32 {
        let status = &mut self.next.claim.status;
        status.attempts = status.attempts.saturating_add(1);
        status.retry_at = Some(self.inputs.now.plus(retry_delay(status.attempts)));
        status.attempts
    }

    /// Returns true if `time` has come. Otherwise the claim is looked at again then.
    fn is_due(&mut self, time: Timestamp) -> bool {
        if time > self.inputs.now {
            self.next.requeue_at = Some(self.next.requeue_at.map_or(time, |other| other.min(time)));
        }
        time <= self.inputs.now
    }

    /// Returns true if a condition has had its status for `duration`.
    fn has_lasted(&mut self, kind: &str, duration: Duration) -> bool {
        let since = self
            .next
            .claim
            .status
            .conditions
            .find(kind)
            .map(|c| c.last_transition_time);
        since.is_some_and(|since| self.is_due(since.plus(duration)))
    }

    const fn status(&mut self) -> &mut NodeClaimStatus {
        &mut self.next.claim.status
    }

    fn has_provider(&self) -> bool {
        !self.next.claim.spec.provider_ref.is_empty()
    }

    fn is_true(&self, kind: &str) -> bool {
        self.next.claim.status.conditions.is_true(kind)
    }

    /// Sets a condition, and returns true if its status or reason has changed.
    fn set(&mut self, kind: &str, status: impl Into<ConditionStatus>, reason: &str, message: &str) -> bool {
        let claim = &mut self.next.claim;
        let condition = Condition::new(kind, status, reason, message);
        let is_new = claim.status.conditions.is_changed_by(&condition);
        claim
            .status
            .conditions
            .set(condition, claim.metadata.generation, self.inputs.now);
        is_new
    }

    fn show(&mut self, phase: &str, message: &str) {
        let status = self.status();
        status.phase = phase.to_owned();
        status.message = clip(message);
    }

    fn record(&mut self, event: Notice) {
        self.next.events.push(event);
    }

    /// Completes a stage, with an event. Returns true.
    fn reach(&mut self, kind: &str, message: &str) -> bool {
        self.set(kind, true, kind, message);
        self.record(Notice::normal(kind, message));
        true
    }

    /// Shows what a stage waits for. Returns false.
    fn wait(&mut self, phase: &str, kind: &str, reason: &str, message: &str) -> bool {
        self.set(kind, false, reason, message);
        self.show(phase, message);
        false
    }

    /// Shows an obstacle that the tenant controls. It replaces the previous one after [`MIN_UPDATE_INTERVAL`].
    fn wait_for_tenant(&mut self, phase: &str, kind: &str, reason: &str, message: &str) {
        let shown = self.next.claim.status.conditions.find(kind);
        let is_replaced = match shown.map(|shown| shown.message == clip(message)) {
            Some(is_same) => !is_same && self.has_lasted(kind, MIN_UPDATE_INTERVAL),
            None => true,
        };
        if is_replaced {
            self.status().conditions.unset(kind);
            self.wait(phase, kind, reason, message);
        }
    }

    /// Shows what holds a stage up, with a warning if that is new. Returns false.
    fn warn(&mut self, phase: &str, kind: &str, reason: &str, message: &str) -> bool {
        if self.set(kind, false, reason, message) {
            self.record(Notice::warning(reason, message));
        }
        self.show(phase, message);
        false
    }

    /// Gives a stage up, and releases whatever exists of the machine. Returns false.
    fn fail(&mut self, kind: &str, reason: &str, message: &str) -> bool {
        let release = Release {
            reason: reason.to_owned(),
            message: clip(message),
            deadline: Some(self.inputs.now),
        };
        release_machine(&mut self.next.claim, release, self.inputs.now);
        self.warn("Failed", kind, reason, message)
    }
}

/// Returns the reason and message for what keeps a registered node from being initialized.
fn obstacle(
    claim: &NodeClaim,
    node: &NodeReport,
    startup_taints: &[Taint],
    is_late: bool,
) -> Option<(&'static str, String)> {
    let message = |awaited: &str, suspect: &str| {
        if is_late {
            format!("it still waits for {awaited}; check {suspect}")
        } else {
            format!("it waits for {awaited}")
        }
    };

    // Such a node has no address yet, which may also keep it from becoming ready.
    if node.taints.iter().any(|taint| taint.key == UNINITIALIZED_TAINT) {
        let awaited = "a cloud controller manager to initialize the node";
        return Some((
            "CloudProviderPending",
            message(awaited, "that one runs in the tenant cluster"),
        ));
    }
    if !node.ready {
        return Some((
            "NodeNotReady",
            message("the node to become ready", "its kubelet and its network plugin"),
        ));
    }

    let is_set = |taint: &&Taint| {
        node.taints
            .iter()
            .any(|t| t.key == taint.key && t.effect == taint.effect)
    };
    if let Some(Taint { key, .. }) = startup_taints.iter().find(is_set) {
        let awaited = format!("the removal of the startup taint {key}");
        return Some(("StartupTaintsExist", message(&awaited, "what should remove it")));
    }

    let held = claim.status.allocation.as_ref()?;
    for declared in held.devices.iter().filter(|_| node.has_device_api) {
        let count = declared.count;
        let published = amount(&node.allocatable, &declared.resource());
        if published < Quantity::whole(count.into()) {
            let awaited = format!(
                "the DRA driver {} to publish its devices ({published}/{count})",
                declared.driver
            );
            return Some(("DevicesNotPublished", message(&awaited, "that it runs on the node")));
        }
    }

    let resources = &held.resources;
    let is_missing = |name: &&String| {
        let is_expected =
            name.contains('/') && !name.starts_with(devices::PREFIX) && amount(resources, name) > Quantity::ZERO;
        is_expected && amount(&node.allocatable, name) == Quantity::ZERO
    };
    let name = resources.keys().find(is_missing)?;
    let awaited = format!("the node to advertise {name}");
    Some(("ResourceNotRegistered", message(&awaited, "its device plugin")))
}
