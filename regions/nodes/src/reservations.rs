//! The `gpu_reservations` controller: reports the state of reservations, and releases the standalone machines whose
//! GPUs they need. The planner does that for the nodes of tenant clusters.

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::{GPU_RESERVATIONS, NODE_CLAIMS};
use hanse_api::resources::{GpuReservation, NodeClaim};
use hanse_autoscaler::{Ledger, Reclaim};
use hanse_controller::{ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};

use crate::cache::{Change, NodesCache};
use crate::conditions;
use crate::release::{is_releasing, release_machine};
use crate::writes::{self, MAX_WRITES, Write};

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
            Change::Allocation | Change::All => self.keys(cache),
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
                    writes.push(Write::put(GPU_RESERVATIONS, &next, Some(cached.revision)));
                }
            }
            let mut plan = Plan::converged().with_requeue(ledger.next_change());
            for batch in writes.chunks(MAX_WRITES) {
                plan = plan.then("a window or an allocation has changed", batch.to_vec());
            }
            plan
        })
    }

    async fn step(&self, ctx: &StepCtx, writes: &Vec<Write>) -> Result<StepOutcome, StepError> {
        writes::commit(ctx, writes).await
    }
}

/// Returns the write that releases a standalone machine. It has no pods to drain, so it runs until the deadline.
fn reclaim(cache: &NodesCache, reclaim: &Reclaim, now: Timestamp) -> Option<Write> {
    let cached = cache.claims.get(&ObjectRef::new(&reclaim.namespace, &reclaim.name))?;
    let is_due = reclaim.release.deadline.is_none_or(|deadline| deadline <= now);
    if !is_due || !cached.object.spec.v_cluster_ref.is_empty() || is_releasing(&cached.object) {
        return None;
    }
    let mut claim = NodeClaim::clone(&cached.object);
    release_machine(&mut claim, reclaim.release.clone(), now);
    Some(Write::put(NODE_CLAIMS, &claim, Some(cached.revision)))
}

fn with_status(before: &GpuReservation, ledger: &Ledger, now: Timestamp) -> GpuReservation {
    let mut reservation = before.clone();
    let (status, model) = (&mut reservation.status, &before.spec.model);
    status.phase = ledger.reservation_phase(before).to_owned();
    status.used = ledger.reservation_use(before);
    let shortage = ledger.shortage(model);
    let (is_satisfied, reason, message) = match status.phase.as_str() {
        "Active" if shortage > 0 && status.used < before.spec.gpus => {
            let message = format!(
                "reservations need {shortage} more {model} GPUs than are free; if this lasts, check that the claims of \
                 other projects are being released, and that maxCapacity of the node types was not lowered"
            );
            (Some(false), "GpusNotFree", message)
        }
        "Active" => (Some(true), SATISFIED, "its GPUs are held for the project".to_owned()),
        phase => (None, phase, "the current time is outside its window".to_owned()),
    };
    let at = (before.metadata.generation, now);
    conditions::set(&mut status.conditions, at, (SATISFIED, is_satisfied), reason, &message);
    reservation
}
