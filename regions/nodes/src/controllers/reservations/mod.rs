//! The `gpu_reservations` controller: keeps the machines of reservations assigned, reports their state, and releases
//! the machines that they need when their windows start. The planner drains the nodes of tenant clusters before that.

#[cfg(test)]
mod tests;

use async_trait::async_trait;
use hanse_api::nodes::claim::ClaimRequest;
use hanse_api::nodes::{GpuReservation, NodeClaim};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_autoscaler::{Assignment, Inventory, Occupancy, Overbooked, Reclaim, Supply, assign};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};

use crate::cache::{Change, NodesCache, all};
use crate::limits::allocation_guard::catalog_guard;
use crate::release::{is_releasing, release_machine};
use crate::transaction::{self, Write};

/// Condition of a reservation: its project has all of its machines, or could claim them now.
const SATISFIED: &str = "Satisfied";
/// The only key. All reservations are planned from one occupancy.
const KEY: &str = "all";

/// Reconciler of all reservations.
#[derive(Debug)]
pub struct Reservations;

/// A step of [`Reservations`].
#[derive(Clone, Debug)]
pub enum Step {
    /// Changes the machines of reservations, in one commit.
    Assign(Vec<Write>),
    /// Releases claims and updates statuses, each in its own commit.
    Enforce(Vec<Write>),
}

#[async_trait]
impl Reconciler for Reservations {
    type Cache = NodesCache;
    type Key = &'static str;
    type Step = Step;

    const NAME: &'static str = "gpu_reservations";

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<&'static str> {
        match change {
            Change::Allocation { namespace, .. } if cache.has_reservation(namespace) => vec![KEY],
            Change::Allocation { is_shared: true, .. } | Change::Provider(_) | Change::All => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<&'static str> {
        Vec::from_iter(cache.reservations.iter().next().map(|_| KEY))
    }

    fn plan(&self, cache: &NodesCache, _key: &&'static str, now: Timestamp) -> Plan<Step> {
        cache.plan_if_settled(now, || plan(cache, now))
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Assign(writes) => transaction::commit(ctx, writes).await,
            Step::Enforce(writes) => transaction::commit_each(ctx, writes).await,
        }
    }
}

fn plan(cache: &NodesCache, now: Timestamp) -> Plan<Step> {
    let inventory = Inventory {
        now,
        supply: &Supply::new(cache.providers.objects()),
        projects: &all(&cache.projects),
        usage: &cache.usage,
        reservations: &all(&cache.reservations),
    };
    let occupancy = cache.occupancy(now);
    let plan = Plan::converged().with_requeue(occupancy.next_change());

    // The oldest come first, because they keep their machines if there are no longer enough.
    let mut reservations = Vec::from_iter(cache.reservations.iter().map(|(_, cached)| cached));
    reservations.sort_by_key(|cached| cached.object.metadata.creation_timestamp);

    let mut writes = Vec::from_iter(occupancy.reclaims().iter().filter_map(|r| reclaim(cache, r, now)));
    for cached in reservations {
        let assignment = assign(&cached.object, &inventory);
        // Everything else derives from the assignments, so it waits for the next plan.
        if assignment.machines != cached.object.status.machines {
            let step = Step::Assign(assignment_writes(cache, cached, assignment));
            return plan.then("other machines suit a reservation better", step);
        }

        let next = with_status(cache, &cached.object, assignment.problem, &occupancy, now);
        if next != *cached.object {
            writes.push(Write::put(&next, Some(cached.revision)));
        }
    }

    if writes.is_empty() {
        return plan;
    }
    plan.then("a window or an allocation has changed", Step::Enforce(writes))
}

/// Returns the commit that stores an assignment. It fails the admissions and allocations that have missed it.
fn assignment_writes(cache: &NodesCache, cached: &CachedObject<GpuReservation>, assignment: Assignment) -> Vec<Write> {
    let moved = assignment.moved.into_iter();
    let moved = moved.filter_map(|(name, machines)| Some((cache.reservations.get_by_name(&name)?, machines)));

    let mut writes = catalog_guard(cache);
    for (cached, machines) in moved.chain([(cached, assignment.machines)]) {
        let mut reservation = GpuReservation::clone(&cached.object);
        reservation.status.machines = machines;
        writes.push(Write::put(&reservation, Some(cached.revision)));
    }
    writes
}

/// Returns the write that releases a machine at its deadline. A standalone one has no pods to drain, so it runs until
/// then. A node is still there if its tenant cluster is not being planned, for example with an invalid definition.
fn reclaim(cache: &NodesCache, reclaim: &Reclaim, now: Timestamp) -> Option<Write> {
    let cached = cache.claims.get(&ObjectRef::new(&reclaim.namespace, &reclaim.name))?;
    // A region's planner does not know the claims elsewhere, so it has to be told to drain the node.
    if cache.reconciles_claim(&cached.object) && reclaim.release.deadline.is_some_and(|deadline| deadline > now) {
        return None;
    }
    let mut claim = NodeClaim::clone(&cached.object);
    if !claim.spec.v_cluster_ref.is_empty() {
        let request = ClaimRequest::Release {
            release: reclaim.release.clone(),
            time: now,
        };
        crate::claim_requests::submit(&mut claim, !cache.reconciles_claim(&cached.object), request);
    } else if !is_releasing(&claim) {
        release_machine(&mut claim, reclaim.release.clone(), now);
    }
    (claim != *cached.object).then(|| Write::put(&claim, Some(cached.revision)))
}

fn with_status(
    cache: &NodesCache,
    before: &GpuReservation,
    problem: Option<Overbooked>,
    occupancy: &Occupancy,
    now: Timestamp,
) -> GpuReservation {
    let phase = occupancy.reservation_phase(before);
    let condition = match problem {
        Some(problem) => Condition::no(SATISFIED, "TooFewMachines", problem.0),
        None if phase == "Active" => condition_of_active(cache, before, occupancy),
        None => Condition::unknown(SATISFIED, phase, "the current time is outside its window"),
    };

    let mut reservation = before.clone();
    let status = &mut reservation.status;
    phase.clone_into(&mut status.phase);
    status.used = occupancy.reservation_use(before);
    status.conditions.set(condition, before.metadata.generation, now);
    reservation
}

fn condition_of_active(cache: &NodesCache, reservation: &GpuReservation, occupancy: &Occupancy) -> Condition {
    let Some(project) = cache.projects.get_by_name(&reservation.spec.project) else {
        let message = "its project is gone or cannot be decoded; repair the project, or delete the reservation";
        return Condition::unknown(SATISFIED, "ProjectUnreadable", message);
    };
    match occupancy.check_reservation(reservation, &project.object, &cache.launchable_types()) {
        Ok(()) => Condition::yes(SATISFIED, SATISFIED, "its machines are held for the project"),
        Err(blocker) => Condition::no(SATISFIED, blocker.reason, blocker.message),
    }
}
