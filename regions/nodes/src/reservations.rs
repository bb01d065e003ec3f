//! The `gpu_reservations` controller: reports the state of reservations, and releases the machines whose GPUs they
//! need when their windows start. The planner drains the nodes of tenant clusters before that.

use async_trait::async_trait;
use hanse_api::nodes::{GpuReservation, NodeClaim};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_autoscaler::{Ledger, Reclaim};
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};

use crate::cache::{Change, NodesCache};
use crate::release::{is_releasing, mark_deleted, release_machine};
use crate::writes::{self, Write};

/// Condition of a reservation: enough GPUs are free or held by its project.
const SATISFIED: &str = "Satisfied";
/// The only key. All reservations are planned from one ledger.
const KEY: &str = "all";

/// Reconciler of all reservations.
#[derive(Debug)]
pub struct Reservations;

#[async_trait]
impl Reconciler for Reservations {
    type Cache = NodesCache;
    type Key = &'static str;
    type Step = Vec<Write>;

    const NAME: &'static str = "gpu_reservations";

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<&'static str> {
        match change {
            Change::Allocation { is_shared: true, .. } | Change::All => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<&'static str> {
        Vec::from_iter(cache.reservations.iter().next().map(|_| KEY))
    }

    fn plan(&self, cache: &NodesCache, _key: &&'static str, now: Timestamp) -> Plan<Vec<Write>> {
        cache.plan_if_settled(now, || {
            let ledger = cache.ledger(now);
            let mut writes = Vec::from_iter(ledger.reclaims().iter().filter_map(|r| reclaim(cache, r, now)));
            for (_, cached) in cache.reservations.iter() {
                let next = with_status(&cached.object, &ledger, now);
                if next != *cached.object {
                    writes.push(Write::put(&next, Some(cached.revision)));
                }
            }
            let mut plan = Plan::converged().with_requeue(ledger.next_change());
            if !writes.is_empty() {
                plan = plan.then("a window or an allocation has changed", writes);
            }
            plan
        })
    }

    async fn step(&self, ctx: &StepCtx, writes: &Vec<Write>) -> Result<StepOutcome, StepError> {
        writes::commit_each(ctx, writes).await
    }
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
        mark_deleted(&mut claim, reclaim.release.clone(), now);
    } else if !is_releasing(&claim) {
        release_machine(&mut claim, reclaim.release.clone(), now);
    }
    (claim != *cached.object).then(|| Write::put(&claim, Some(cached.revision)))
}

fn with_status(before: &GpuReservation, ledger: &Ledger, now: Timestamp) -> GpuReservation {
    let mut reservation = before.clone();
    let (status, model) = (&mut reservation.status, &before.spec.model);
    status.phase = ledger.reservation_phase(before).to_owned();
    status.used = ledger.reservation_use(before);
    let shortage = ledger.shortage(model);
    let condition = match status.phase.as_str() {
        "Active" if shortage > 0 && status.used < before.spec.gpus => {
            let message = format!(
                "reservations need {shortage} more {model} GPUs than are free; if this lasts, check that the claims of \
                 other projects are being released, that no machines are quarantined, and that maxCapacity of the node \
                 types was not lowered"
            );
            Condition::no(SATISFIED, "GpusNotFree", message)
        }
        "Active" => Condition::yes(SATISFIED, SATISFIED, "its GPUs are held for the project"),
        phase => Condition::unknown(SATISFIED, phase, "the current time is outside its window"),
    };
    status.conditions.set(condition, before.metadata.generation, now);
    reservation
}
