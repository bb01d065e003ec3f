//! The `guard_sweep` controller: deletes the guards of scopes that are idle or gone.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::QUOTA_GUARDS;
use hanse_controller::{NoCache, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};

use crate::scope::record_sweep;

/// Number of revisions after which an unused guard is deleted. Any number is safe. This one makes deletions rare,
/// because each costs the reservations that are in progress a retry.
const IDLE_REVISIONS: i64 = 10_000;
/// Maximum number of deletions per transaction.
const BATCH_SIZE: usize = 100;
/// Pause between two transactions. It is far longer than a reservation, whose retry therefore succeeds.
const PAUSE: Duration = Duration::from_secs(2);

/// Reconciler that deletes idle guards. Each registry needs one.
#[derive(Debug)]
pub struct GuardSweep;

#[async_trait]
impl Reconciler for GuardSweep {
    type Cache = NoCache;
    type Key = &'static str;
    type Step = ();

    const NAME: &'static str = "guard_sweep";
    const CONCURRENCY: usize = 1;
    const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
    const MAX_HOT_LOOP_DELAY: Duration = PAUSE;

    fn affected_keys(&self, _cache: &NoCache, _change: &()) -> Vec<&'static str> {
        Vec::new()
    }

    fn keys(&self, _cache: &NoCache) -> Vec<&'static str> {
        vec![QUOTA_GUARDS.plural]
    }

    fn plan(&self, _cache: &NoCache, _key: &&'static str, _now: Timestamp) -> Plan<()> {
        Plan::one("guards may be idle", ())
    }

    async fn step(&self, ctx: &StepCtx, _step: &()) -> Result<StepOutcome, StepError> {
        let idle_since = ctx.objects.store().revision() - IDLE_REVISIONS;
        let ops = delete_idle(&ctx.objects, idle_since).await?;
        if ops.is_empty() {
            return Ok(StepOutcome::Converged);
        }

        let is_full = ops.len() > BATCH_SIZE;
        ctx.commit(ops).await?;
        if !is_full {
            return Ok(StepOutcome::Converged);
        }

        ctx.clock.sleep(PAUSE).await;
        Ok(StepOutcome::Done)
    }
}

/// Returns the transaction that deletes one batch of the guards that were not written after the revision `idle_since`.
/// It is empty if there are none.
pub(crate) async fn delete_idle(objects: &Objects, idle_since: i64) -> Result<Vec<Op>, ObjectError> {
    let mut ops = Vec::new();
    let mut pages = objects.pager(&QUOTA_GUARDS, None).local();
    while ops.len() < BATCH_SIZE
        && let Some(guards) = pages.next().await?
    {
        let idle = guards.items.into_iter().filter(|guard| guard.revision <= idle_since);
        ops.extend(idle.map(|guard| Op::Delete {
            key: ObjectKey::new(&QUOTA_GUARDS, guard.namespace, guard.name),
            expected: guard.revision,
        }));
    }
    ops.truncate(BATCH_SIZE);

    if !ops.is_empty() {
        ops.push(record_sweep());
    }
    Ok(ops)
}
