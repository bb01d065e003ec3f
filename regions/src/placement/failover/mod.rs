//! The `failover` controller: moves tenant clusters to another host after a failure, on request, and for a drain.
//! `failback` returns them to their requested region afterwards.
//!
//! **Flow.** `decision` says whether a tenant cluster moves, and where. A move has three writes. The first announces
//! the next epoch on the `TenantStore`, the second raises the key space's fence to it, and the third commits the new
//! host, the status and an event together.
//!
//! **Guarantees.** The fence is raised before any host learns of the new epoch, so two epochs never write one key
//! space. The fence is raised only to an announced epoch, and an announcement is always completed, if necessary by
//! giving the new epoch to the same host. A tenant is therefore never left behind its fence.
//! Only a user's confirmation or a policy lets a vCluster leave its volumes behind; see `guard`.
//!
//! **Assumptions.** Each agent keeps a session with every server.
//!
//! **Caveats.** A tenant cluster that is being deleted does not move. A policy is checked when a host is chosen, so a
//! change of policy alone moves nothing. A residency does, as a drain. See docs/design/failover.md.

mod decision;
mod failback;
mod guard;
mod health;
mod metrics;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::event::Notice;
use hanse_api::fleet::placement_status::MAX_HOST_CHANGES;
use hanse_api::fleet::{HostChange, HostChangeReason, HostFence, TenantStore};
use hanse_api::kinds::{CLUSTERS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::Condition;
use hanse_api::name::project_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::{Conditions, Timestamp};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_nodes::Inspector;
use hanse_state::objects::Op;

pub(crate) use self::decision::expected_by;
use self::decision::{Decision, Subject};
pub(crate) use self::health::suspect_hosts;
pub use self::metrics::FailoverMetrics;
use super::index::{Awaited, FAILBACK_BLOCKED, RELOCATED, refusal};
use super::reservations::{Reservation, Reservations, SharedReservations};
use super::status::set_host;
use crate::audit::with_change_reason;
use crate::cache::{Change, ManagementCache};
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
    /// The assignments in flight.
    pub reservations: SharedReservations,
}

/// A step of the `failover` controller. It writes a tenant cluster's status, and may first begin a new host epoch.
#[derive(Debug)]
pub struct Step {
    key: ObjectRef,
    /// The tenant cluster, with its new status.
    tenant: Box<VirtualClusterInstance>,
    /// Revision of the tenant cluster that the plan is based on.
    revision: i64,
    handover: Option<Handover>,
    event: Option<Notice>,
    /// Set if the step may be taken only while the tenant has nothing to lose.
    guard: Option<guard::Guard>,
}

/// The start of a host epoch. The new status names its host and number.
#[derive(Debug)]
struct Handover {
    store: CachedObject<TenantStore>,
    /// Revision of the new host and what is reserved on it. `None` if the host stays the same.
    change: Option<(i64, Arc<Reservation>)>,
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
                let hosted = cache.hosted_by(name).map(|(key, _)| key);
                hosted.chain(displaced).chain(&index.refused).collect()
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
        let wait_for = |awaited| cache.placement.delayed.lock().waiting.set(key, awaited);
        wait_for(None);
        let Some(subject) = Subject::find(cache, key) else {
            return Plan::converged();
        };

        let mut reserved = self.reservations.lock();
        let decision = match decision::decide(cache, &mut reserved, &subject, now) {
            // A tenant cluster that has no cause to move may still return to its requested region.
            Decision::Stay(None) => failback::decide(cache, &mut reserved, &subject, now),
            decision => decision,
        };

        let is_store_down = cache.groups.is_down(subject.store.object.spec.group_id());
        match decision {
            // The fence cannot be raised.
            Decision::Move { .. } if is_store_down => Plan::converged(),
            _ if is_store_down && subject.is_fenced() => Plan::converged(),
            Decision::Move { to, reason } => plan_move(cache, &mut reserved, &subject, &to, reason, now),
            Decision::Wait(awaited, until) => {
                wait_for(Some(awaited));
                Plan::requeue(until)
            }
            _ if subject.is_fenced() => plan_reinstatement(cache, &subject),
            Decision::Stay(check_at) => plan_stay(&subject, check_at, now),
            Decision::Blocked {
                reason,
                message,
                retry_at,
            } => {
                wait_for(Some(match reason {
                    FAILBACK_BLOCKED => Awaited::Region(subject.status().placement.displaced_from.clone()),
                    _ => Awaited::Any,
                }));
                plan_refusal(&subject, Condition::no(RELOCATED, reason, message), now).with_requeue(retry_at)
            }
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let Some(step) = guard::choose(&self.inspector, ctx, step).await? else {
            return Ok(StepOutcome::Converged);
        };

        let key = step.key.key(VIRTUAL_CLUSTER_INSTANCES);
        let tenant = &step.tenant;
        let event = step.event.as_slice();
        let mut ops = ctx.update_ops(key.clone(), tenant, step.revision, event).await?;
        let Some(handover) = &step.handover else {
            return ctx.commit(ops).await;
        };

        ops.push(fence(ctx, step, &handover.store).await?);
        guard::confirm(&self.inspector, ctx, step).await?;
        let (Some((revision, reservation)), Some(event)) = (&handover.change, &step.event) else {
            return ctx.commit(ops).await;
        };

        ops.push(Op::Require {
            key: ObjectRef::cluster_scoped(&step.tenant.status.placement.cluster).key(CLUSTERS),
            revision: *revision,
        });
        reservation.keep();

        let audited = with_change_reason(ctx, &self.server, "update", &key, &event.message);
        let outcome = audited.commit(ops).await?;
        if let Some(change) = tenant.status.placement.history.last() {
            self.metrics.count(change);
        }
        Ok(outcome)
    }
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

/// Returns true if a tenant cluster may have to move, or has a refusal to withdraw.
fn needs_attention(cache: &ManagementCache, key: &ObjectRef) -> bool {
    Subject::find(cache, key).is_some_and(|subject| {
        let host = subject.host();
        let status = &subject.tenant.object.status;
        !cache.session_state(host).connected && !subject.ignores_lost_host(cache)
            || !status.placement.displaced_from.is_empty()
            || cache.is_draining(host)
            || subject.is_misplaced(cache)
            || subject.is_fenced()
            || status.placement.failing_since.is_some()
            || !status.placement.requested_cluster.is_empty()
            || refusal(status).is_some()
    })
}

/// Returns a step that writes the tenant cluster as it is.
fn unchanged(subject: &Subject<'_>) -> Step {
    Step {
        key: subject.key.clone(),
        tenant: Box::new(subject.tenant.object.as_ref().clone()),
        revision: subject.tenant.revision,
        handover: None,
        event: None,
        guard: None,
    }
}

fn plan_move(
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

    let mut step = unchanged(subject);
    let VirtualClusterInstance { metadata, status, .. } = step.tenant.as_mut();
    let from = subject.host();
    let epoch = subject.next_epoch();
    let is_failover = reason == HostChangeReason::Failover;
    let failure = subject.failure(cache, now);
    let failing_since = failure.and(status.placement.failing_since.take());
    let is_return = health::undoable(&status.placement.history).is_some_and(|undone| undone.from == to);

    // The time that a tenant cluster has slept on a lost host is not downtime.
    let woken_at = status.sleep.last_wake.as_ref().map(|wake| wake.time);
    let missed_since = cache.session_state(from).since.max(woken_at.unwrap_or_default());
    let change = HostChange {
        reason,
        from: from.to_owned(),
        from_region: cache
            .region_of_cluster(from)
            .unwrap_or(&status.placement.region)
            .to_owned(),
        to: to.to_owned(),
        to_region: cache.region_of_cluster(to).unwrap_or_default().to_owned(),
        epoch,
        lost_at: is_failover.then(|| failing_since.unwrap_or(missed_since)),
        moved_at: Some(now),
        ready_at: None,
        asleep: status.is_asleep(),
        failure: failure.unwrap_or_default().to_owned(),
        rollback: is_failover && failure.is_some() && is_return,
        failback: subject.is_failback(reason),
    };

    status.placement.displaced_from = failback::displaced_from(cache, subject, &change);
    let event = move_event(&change, subject.is_misplaced(cache));
    record(&mut status.placement.history, change);
    status.placement.end_request();
    set_host(cache, status, to, epoch);

    let mut observed = vec![
        Condition::yes(SCHEDULED, "ClusterChosen", format!("placed on cluster {to}")),
        Condition::yes(RELOCATED, &event.reason, &event.message),
    ];
    if !status.is_asleep() {
        let message = format!("the control plane is moving to cluster {to}");
        observed.extend([DEPLOYED, READY, ONLINE].map(|kind| Condition::no(kind, "Relocating", &message)));
    }
    status.online = false;
    status.conditions.unset(RELOCATED);
    conditions::update_status(status, metadata, now, observed, false);

    step.handover = Some(Handover {
        store: subject.store.clone(),
        change: Some((target.revision, reserved.reserve(cache, subject.key, &step.tenant, now))),
    });
    let description = event.message.clone();
    step.event = Some(event);
    if subject.status().helm.is_some() {
        return guard::plan_guarded(cache, subject, step, reason, now);
    }
    Plan::one(description, step)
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
        HostChangeReason::Failover if change.rollback => ("MoveUndone", failed.as_str()),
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
fn plan_reinstatement(cache: &ManagementCache, subject: &Subject<'_>) -> Plan<Step> {
    let mut step = unchanged(subject);
    set_host(cache, &mut step.tenant.status, subject.host(), subject.next_epoch());
    step.handover = Some(Handover {
        store: subject.store.clone(),
        change: None,
    });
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
