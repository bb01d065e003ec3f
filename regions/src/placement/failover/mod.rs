//! The `failover` controller: moves tenant clusters to another host after a failure, on request, and for a drain.
//! `failback` returns them to their requested region afterwards.
//!
//! **Flow.** `decision` says whether a tenant cluster moves, and where. `second_host` adds a standby there, this module
//! promotes it once it is ready, and `second_host` fences the previous host once that has finished its requests. It
//! also keeps the standby that the spec or a policy asks for.
//!
//! A vCluster, and a tenant cluster that does not serve and has no ready standby, restart instead. That has three
//! writes. The first announces the next epoch on the `TenantStore`, the second raises the key space's fence to it, and
//! the third commits the new host, the status and an event together.
//!
//! **Guarantees.** A host gets the controllers only after every earlier host that had them is fenced. The fence
//! excludes only hosts that a commit has given up: one that is leaving, or all of them after an announcement. An
//! announcement is always completed, if necessary by giving the new epoch to the same host. A tenant is therefore never
//! left behind its fence.
//! Only a user's confirmation or a policy lets a vCluster leave its volumes behind; see `guard`.
//!
//! **Assumptions.** Each agent keeps a session with every server.
//!
//! **Caveats.** A tenant cluster that is being deleted does not move. A policy is checked when a host is chosen, so a
//! change of policy alone moves only a standby. A residency moves both hosts. See docs/design/failover.md.

mod decision;
mod failback;
mod guard;
mod health;
mod metrics;
mod second_host;
#[cfg(test)]
mod standby_tests;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::fleet::placement_status::MAX_HOST_CHANGES;
use hanse_api::fleet::{HostChange, HostChangeReason, HostFence, TenantStore, TenantStoreSpec};
use hanse_api::kinds::{CLUSTERS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::Condition;
use hanse_api::name::project_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::{Conditions, Timestamp};
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_nodes::Inspector;
use hanse_state::objects::Op;

pub(crate) use self::decision::expected_by;
use self::decision::{Decision, Method, Subject};
pub(crate) use self::health::suspect_hosts;
pub use self::metrics::FailoverMetrics;
use super::index::{Awaited, FAILBACK_BLOCKED, RELOCATED, refusal};
use super::reservations::{Reservation, Reservations, SharedReservations};
use super::standby;
use super::status::set_host;
use crate::audit::with_change_reason;
use crate::cache::{Change, ManagementCache};
use crate::metrics::LifecycleMetrics;
use crate::tenants::conditions::{self, DEPLOYED, ONLINE, READY, SCHEDULED};
use crate::tenants::key_rotation::read_revocations;

/// Reason of the `Relocated` condition if a requested move was rejected.
const MOVE_REJECTED: &str = "MoveRejected";
/// Time for which the condition reports a rejected move.
const REJECTION_RETENTION: Duration = Duration::from_secs(600);

/// Reconciler that moves tenant clusters between hosts.
#[derive(Debug)]
pub struct Failover {
    /// Name of this server, for audit events.
    pub server: String,
    /// Tells what an operation would lose.
    pub inspector: Inspector,
    /// Counts the changes of host.
    pub metrics: FailoverMetrics,
    /// Records the duration of a failover that a promotion completes.
    pub durations: LifecycleMetrics,
    /// The assignments in flight.
    pub reservations: SharedReservations,
}

/// A step of the `failover` controller. It writes a tenant cluster's status, and may change its hosts with it.
#[derive(Debug)]
pub struct Step {
    key: ObjectRef,
    /// The tenant cluster, with its new status.
    tenant: Box<VirtualClusterInstance>,
    /// The version of the tenant cluster that the plan is based on.
    before: CachedObject<VirtualClusterInstance>,
    hosts: Option<HostsChange>,
    /// The connected cluster that the step adds to the hosts.
    target: Option<Target>,
    event: Option<Notice>,
    /// Set if the step may be taken only while the tenant has nothing to lose.
    guard: Option<guard::Guard>,
    /// Set if the new host must answer a request first. It is the step to take if that host does not.
    if_unanswered: Option<Box<Self>>,
}

/// A write of the `TenantStore`. Each variant has the revision that the plan is based on.
#[derive(Debug)]
enum HostsChange {
    /// Fences all hosts of this record, and gives a new epoch to the host that the new status names.
    Restart(CachedObject<TenantStore>),
    /// Commits this record, which takes away no host.
    Write(CachedObject<TenantStore>),
    /// Fences the host that this record no longer lists, and then commits it.
    Release(CachedObject<TenantStore>),
}

/// A connected cluster that gets a control plane or a standby.
#[derive(Debug)]
struct Target {
    cluster: String,
    /// Revision of its `Cluster` that the plan is based on.
    revision: i64,
    reservation: Arc<Reservation>,
}

#[async_trait]
impl Reconciler for Failover {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "failover";
    const CONCURRENCY: usize = 128;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        let index = &cache.placement;
        let mut keys: Vec<&ObjectRef> = match change {
            Change::Tenant(key) | Change::Store(key, _) => vec![key],
            Change::Cluster(name) | Change::SessionState(name) => {
                cache.release_moves(name);
                let displaced = index.displaced.get(cache.region_of_cluster(name).unwrap_or_default());
                let hosted = cache.hosted_by(name).chain(cache.second_on(name)).map(|(key, _)| key);
                hosted.chain(displaced).chain(&index.refused).collect()
            }
            Change::Observation(name) => {
                let keys = cache.second_on(name).map(|(key, _)| key);
                keys.filter(|key| awaits_report(cache, key)).collect()
            }
            Change::RegionStatus(name) => index.displaced.get(name).iter().collect(),
            Change::Project(name) => cache.stores.refs_in(&project_namespace(name)).collect(),
            Change::Region(_) | Change::Policy(_) | Change::StoreGroups => return self.keys(cache),
            _ => Vec::new(),
        };
        keys.retain(|key| needs_attention(cache, key));
        let released = std::mem::take(&mut index.delayed.lock().released);
        keys.into_iter().cloned().chain(released).collect()
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let all = cache.stores.iter().map(|(key, _)| key);
        all.filter(|key| needs_attention(cache, key)).cloned().collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        cache.placement.delayed.lock().waiting.set(key, None);
        let Some(subject) = Subject::find(cache, key) else {
            return Plan::converged();
        };

        let mut reserved = self.reservations.lock();
        let decision = match decision::decide(cache, &mut reserved, &subject, now) {
            // A tenant cluster that has no cause to move may still return to its requested region.
            Decision::Stay(None) => failback::decide(cache, &mut reserved, &subject, now),
            decision => decision,
        };

        // The fence cannot be raised, and a standby could not start.
        let is_store_down = cache.groups.is_down(subject.spec().group_id());
        if is_store_down && (subject.is_fenced() || matches!(decision, Decision::Move { .. })) {
            return Plan::converged();
        }

        if let Decision::Move { to, reason } = &decision {
            match subject.method(cache, to, *reason, now) {
                Method::Promote => return plan_promotion(cache, &subject, to, *reason, now),
                Method::Restart => return plan_restart(cache, &mut reserved, &subject, to, *reason, now),
                Method::AwaitStandby => {}
            }
        }

        let own = plan_without_move(cache, &subject, &decision, now);
        if is_store_down || subject.is_fenced() {
            return own;
        }

        let second = match subject.spec().epochs.leaving() {
            Some(leaving) => second_host::plan_release(cache, &subject, leaving, now),
            // A request that is rejected must end first, or it would get its standby again.
            None if !own.steps.is_empty() => return own,
            None => second_host::plan_standby(cache, &mut reserved, &subject, &decision, now),
        };
        let requeue_at = own.requeue_at.into_iter().chain(second.requeue_at).min();
        let plan = if second.steps.is_empty() { own } else { second };
        plan.with_requeue(requeue_at)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let Some(step) = guard::choose(&self.inspector, ctx, step).await? else {
            return Ok(StepOutcome::Converged);
        };
        let step = probe_new_host(&self.inspector, step).await;

        let key = step.key.key(VIRTUAL_CLUSTER_INSTANCES);
        let tenant = &step.tenant;
        let event = step.event.as_slice();
        let mut ops = ctx.update_ops(key.clone(), tenant, step.before.revision, event).await?;
        let Some(hosts) = &step.hosts else {
            return ctx.commit(ops).await;
        };

        ops.push(change_hosts(ctx, step, hosts).await?);
        guard::confirm(&self.inspector, ctx, step).await?;
        let Some(event) = &step.event else {
            return ctx.commit(ops).await;
        };

        if let Some(target) = &step.target {
            ops.push(Op::Require {
                key: ObjectRef::cluster_scoped(&target.cluster).key(CLUSTERS),
                revision: target.revision,
            });
            target.reservation.keep();
        }

        let audited = with_change_reason(ctx, &self.server, "update", &key, &event.message);
        let outcome = audited.commit(ops).await?;

        let before = &step.before.object.status;
        if let Some(change) = tenant.status.placement.history.last()
            && before.placement.history.last() != Some(change)
        {
            self.metrics.count(change);
            self.durations.observe(before, &tenant.status, ctx.clock.wall());
        }
        Ok(outcome)
    }
}

/// Returns `step`, or its alternative if the new host has to answer a request and does not.
async fn probe_new_host<'a>(inspector: &Inspector, step: &'a Step) -> &'a Step {
    let Some(alternative) = step.if_unanswered.as_deref() else {
        return step;
    };

    let host = step.tenant.status.placement.cluster.as_str();
    match Box::pin(inspector.probe(&step.tenant, host)).await {
        Ok(()) => step,
        Err(error) => {
            tracing::warn!(key = %step.key, host, %error, "a standby that is reported as ready does not answer");
            alternative
        }
    }
}

/// Raises the fence as far as `change` needs, and returns the operation that writes the `TenantStore`.
async fn change_hosts(ctx: &StepCtx, step: &Step, change: &HostsChange) -> Result<Op, StepError> {
    let store = match change {
        HostsChange::Restart(store) => return fence(ctx, step, store).await,
        HostsChange::Write(store) => store,
        HostsChange::Release(store) if is_planted(Bug::UnfencedPromotion) => store,
        HostsChange::Release(store) => {
            let spec = &store.object.spec;
            let fenced = ctx.tenants.set_fence(&spec.tenant, spec.epochs.fence()).await;
            fenced.map_err(StepError::TenantStore)?;
            store
        }
    };
    let key = step.key.key(TENANT_STORES);
    Ok(Op::put(key, store.object.as_ref(), Some(store.revision))?)
}

/// Announces the step's epoch and raises the fence to it. Returns the operation that gives the epoch to the new host.
async fn fence(ctx: &StepCtx, step: &Step, cached: &CachedObject<TenantStore>) -> Result<Op, StepError> {
    let key = step.key.key(TENANT_STORES);
    let mut store = TenantStore::clone(&cached.object);
    let mut expected = cached.revision;

    let is_resumed = store.spec.epochs.announced().is_some();
    let epoch = store.spec.epochs.announce();
    if !is_resumed && let StepOutcome::Committed(commit) = ctx.update(key.clone(), &store, expected).await? {
        expected = commit.revision;
    }

    let fenced = ctx.tenants.set_fence(&store.spec.tenant, HostFence::at(epoch)).await;
    fenced.map_err(StepError::TenantStore)?;

    let cluster = &step.tenant.status.placement.cluster;
    let revocations = read_revocations(ctx, cluster).await?;
    store.spec.epochs.complete_move();
    store.spec.assign_to(cluster, revocations);
    Ok(Op::put(key, &store, Some(expected))?)
}

/// Returns true if a tenant cluster may have to move, has a refusal to withdraw, or has or needs a second host.
fn needs_attention(cache: &ManagementCache, key: &ObjectRef) -> bool {
    Subject::find(cache, key).is_some_and(|subject| {
        may_move(cache, &subject)
            || refusal(subject.status()).is_some()
            || subject.spec().epochs.second().is_some()
            || standby::is_requested(cache, key, &subject.tenant.object)
    })
}

fn may_move(cache: &ManagementCache, subject: &Subject<'_>) -> bool {
    let host = subject.host();
    let placement = &subject.status().placement;
    !cache.session_state(host).connected && !subject.ignores_lost_host(cache)
        || !placement.displaced_from.is_empty()
        || cache.is_draining(host)
        || subject.is_misplaced(cache)
        || subject.is_fenced()
        || placement.failing_since.is_some()
        || !placement.requested_cluster.is_empty()
}

/// Returns true if a report of its second host may let a tenant cluster take a step.
fn awaits_report(cache: &ManagementCache, key: &ObjectRef) -> bool {
    Subject::find(cache, key).is_some_and(|subject| {
        let standby = subject.status().placement.standby.as_ref();
        standby.is_none_or(|standby| standby.failing_since.is_some()) || may_move(cache, &subject)
    })
}

/// Returns a step that writes the tenant cluster as it is.
fn unchanged(subject: &Subject<'_>) -> Step {
    Step {
        key: subject.key.clone(),
        tenant: Box::new(subject.tenant.object.as_ref().clone()),
        before: subject.tenant.clone(),
        hosts: None,
        target: None,
        event: None,
        guard: None,
        if_unanswered: None,
    }
}

/// Returns a step that writes the `TenantStore` as `edit` leaves it, and shows the second host in the status.
fn with_hosts(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    now: Timestamp,
    change: fn(CachedObject<TenantStore>) -> HostsChange,
    edit: impl FnOnce(&mut TenantStoreSpec),
) -> Step {
    let mut store = subject.store.clone();
    edit(&mut Arc::make_mut(&mut store.object).spec);

    let mut step = unchanged(subject);
    standby::observe(cache, subject.key, &store.object.spec, now, &mut step.tenant);
    step.hosts = Some(change(store));
    step
}

/// Plans what `decision` needs apart from a change of host and a standby.
fn plan_without_move(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    decision: &Decision,
    now: Timestamp,
) -> Plan<Step> {
    let wait_for = |awaited| cache.placement.delayed.lock().waiting.set(subject.key, Some(awaited));
    match decision {
        // An earlier refusal would make this move look blocked while its standby starts.
        Decision::Move { .. } if refusal(subject.status()).is_some() => {
            let mut step = unchanged(subject);
            step.tenant.status.conditions.unset(RELOCATED);
            Plan::one("it can move now", step)
        }
        Decision::Move { .. } => Plan::requeue(decision::next_check(cache, subject, now)),
        Decision::Wait(awaited, until) => {
            wait_for(awaited.clone());
            Plan::requeue(*until)
        }
        _ if subject.is_fenced() => plan_reinstatement(cache, subject, now),
        Decision::Stay(check_at) => plan_stay(subject, *check_at, now),
        Decision::Blocked {
            reason,
            message,
            retry_at,
        } => {
            wait_for(match *reason {
                FAILBACK_BLOCKED => Awaited::Region(subject.status().placement.displaced_from.clone()),
                _ => Awaited::Any,
            });
            plan_refusal(subject, Condition::no(RELOCATED, reason, message), now).with_requeue(*retry_at)
        }
    }
}

/// Returns the entry of the history for a change to the cluster `to`, which has `epoch`.
fn host_change(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    to: &str,
    epoch: u64,
    reason: HostChangeReason,
    now: Timestamp,
) -> HostChange {
    let status = subject.status();
    let from = subject.host();

    // A failover that precedes a requested move does not wait until the failure is due.
    let failure = if reason == HostChangeReason::Failover && cache.session_state(from).connected {
        status.conditions.unmet(READY).map(|ready| ready.message.as_str())
    } else {
        subject.failure(cache, now)
    };
    let failing_since = failure.and(status.placement.failing_since);

    // The time that a tenant cluster has slept on a lost host is not downtime.
    let woken_at = status.sleep.last_wake.as_ref().map(|wake| wake.time);
    let missed_since = cache.session_state(from).since.max(woken_at.unwrap_or_default());
    HostChange {
        reason,
        from: from.to_owned(),
        from_region: cache
            .region_of_cluster(from)
            .unwrap_or(&status.placement.region)
            .to_owned(),
        to: to.to_owned(),
        to_region: cache.region_of_cluster(to).unwrap_or_default().to_owned(),
        epoch,
        lost_at: (reason == HostChangeReason::Failover).then(|| failing_since.unwrap_or(missed_since)),
        moved_at: Some(now),
        ready_at: None,
        asleep: status.is_asleep(),
        failure: failure.unwrap_or_default().to_owned(),
        promoted: false,
        failback: subject.is_failback(reason),
    }
}

/// Records `change` in the status and the event of `step`. Returns the message of the event.
fn record_move(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    step: &mut Step,
    change: HostChange,
    now: Timestamp,
) -> String {
    let VirtualClusterInstance { metadata, status, .. } = step.tenant.as_mut();
    let to = &change.to;
    let event = move_event(&change, subject.is_misplaced(cache));

    let mut observed = vec![
        Condition::yes(SCHEDULED, "ClusterChosen", format!("placed on cluster {to}")),
        Condition::yes(RELOCATED, &event.reason, &event.message),
    ];
    if !change.promoted {
        status.online = false;
        if !status.is_asleep() {
            let message = format!("the control plane is moving to cluster {to}");
            observed.extend([DEPLOYED, READY, ONLINE].map(|kind| Condition::no(kind, "Relocating", &message)));
        }
    }
    status.conditions.unset(RELOCATED);
    conditions::update_status(status, metadata, now, observed, false);

    status.placement.displaced_from = failback::displaced_from(cache, subject, &change);
    status.placement.failing_since = None;
    if status.placement.requested_cluster == *to {
        status.placement.end_request();
    }
    set_host(cache, status, to, change.epoch);
    record(&mut status.placement.history, change);

    let message = event.message.clone();
    step.event = Some(event);
    message
}

/// Plans to make the standby on `to` the host. The previous host then leaves.
fn plan_promotion(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    to: &str,
    reason: HostChangeReason,
    now: Timestamp,
) -> Plan<Step> {
    let Some(standby) = subject.spec().epochs.standby() else {
        return Plan::converged();
    };

    let change = HostChange {
        ready_at: Some(now),
        promoted: true,
        ..host_change(cache, subject, to, standby.epoch, reason, now)
    };
    let mut step = with_hosts(cache, subject, now, HostsChange::Write, |store| {
        store.promote_standby(now);
    });
    let description = record_move(cache, subject, &mut step, change, now);

    // The standby's report may be older than a failure. A host that serves is given up only for a fresh answer.
    if reason != HostChangeReason::Failover && subject.is_serving(cache) {
        let problem = format!("the standby on cluster {to} did not answer a request");
        let (_message, failure) = second_host::failure(cache, subject, standby, &problem, now);
        step.if_unanswered = Some(Box::new(failure));
    }
    Plan::one(description, step)
}

/// Plans to fence the hosts of a tenant cluster, and to start it on `to`.
fn plan_restart(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    to: &str,
    reason: HostChangeReason,
    now: Timestamp,
) -> Plan<Step> {
    let Some(target) = cache.clusters.get_by_name(to) else {
        return Plan::converged();
    };

    let change = host_change(cache, subject, to, subject.next_epoch(), reason, now);
    let mut step = restart(cache, subject, now);
    let description = record_move(cache, subject, &mut step, change, now);
    step.target = Some(Target {
        cluster: to.to_owned(),
        revision: target.revision,
        reservation: reserved.reserve(cache, subject.key, &step.tenant, to, now),
    });

    if subject.status().helm.is_some() {
        return guard::plan_guarded(cache, subject, step, reason, now);
    }
    Plan::one(description, step)
}

/// Returns a step that begins a new epoch, which has no second host.
fn restart(cache: &ManagementCache, subject: &Subject<'_>, now: Timestamp) -> Step {
    let mut restarted = subject.spec().clone();
    restarted.epochs.complete_move();

    let mut step = unchanged(subject);
    standby::observe(cache, subject.key, &restarted, now, &mut step.tenant);
    step.hosts = Some(HostsChange::Restart(subject.store.clone()));
    step
}

/// Appends `change` to `history`, and drops the oldest entry that does not define the requested region.
fn record(history: &mut Vec<HostChange>, change: HostChange) {
    history.push(change);
    while history.len() > MAX_HOST_CHANGES {
        let keeps_first = history.iter().rposition(failback::sets_region) == Some(0);
        history.remove(usize::from(keeps_first));
    }
}

fn move_event(change: &HostChange, is_misplaced: bool) -> Notice {
    let HostChange { from, to, failure, .. } = change;
    let failed = format!("because the control plane did not run on {from}: {failure}");
    let (reason, why) = match change.reason {
        HostChangeReason::Failover if !failure.is_empty() => ("FailedOver", failed.as_str()),
        HostChangeReason::Failover => ("FailedOver", "because the agent was unreachable"),
        HostChangeReason::Move if change.failback => ("FailedBack", "because its region is available again"),
        HostChangeReason::Move => ("Moved", "on request"),
        HostChangeReason::Drain if is_misplaced => ("Moved", "because its data is bound to that region"),
        HostChangeReason::Drain => ("Drained", "because the region is drained"),
    };
    Notice::new(
        change.reason == HostChangeReason::Failover,
        reason,
        format!("moved from cluster {from} to cluster {to}, {why}"),
    )
}

/// Plans to give an announced epoch to the current host, because the move was interrupted and is no longer possible.
fn plan_reinstatement(cache: &ManagementCache, subject: &Subject<'_>, now: Timestamp) -> Plan<Step> {
    let mut step = restart(cache, subject, now);
    set_host(cache, &mut step.tenant.status, subject.host(), subject.next_epoch());
    Plan::one("a move was abandoned: its host gets the new epoch", step)
}

/// Plans to remove a request for the current host, and a refusal that no longer applies.
fn plan_stay(subject: &Subject<'_>, check_at: Option<Timestamp>, now: Timestamp) -> Plan<Step> {
    let before = &subject.tenant.object.status;
    let rejection = refusal(before).filter(|refusal| refusal.reason == MOVE_REJECTED);
    let kept_until = rejection.map(|rejection| rejection.last_transition_time.plus(REJECTION_RETENTION));
    let kept_until = kept_until.filter(|until| now < *until);
    if before.placement.requested_cluster.is_empty() && (refusal(before).is_none() || kept_until.is_some()) {
        return Plan::converged().with_requeue(check_at.into_iter().chain(kept_until).min());
    }

    let mut step = unchanged(subject);
    let status = &mut step.tenant.status;
    status.placement.end_request();
    status.conditions.retain(|c| c.kind != RELOCATED || c.is_true());
    Plan::one("it no longer has to move", step)
}

/// Plans to report why the tenant cluster cannot move. That also ends a request.
fn plan_refusal(subject: &Subject<'_>, condition: Condition, now: Timestamp) -> Plan<Step> {
    let before = &subject.tenant.object;
    let mut step = unchanged(subject);
    let is_rejection = condition.reason == MOVE_REJECTED;
    if is_rejection || refusal(&before.status).is_none_or(|old| old.reason != condition.reason) {
        step.tenant.status.conditions.unset(RELOCATED);
        step.event = Some(Notice::warning(&condition.reason, &condition.message));
    }

    let status = &mut step.tenant.status;
    let description = condition.message.clone();
    status.placement.end_request();
    status.conditions.set(condition, before.metadata.generation, now);
    if *status == before.status {
        return Plan::converged();
    }
    Plan::one(description, step)
}
