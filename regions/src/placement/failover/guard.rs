//! Keeps a change of host from losing the volumes and the running work of a vCluster, which its previous host removes.
//!
//! The volume claims are read from the tenant's key space when the step runs. Unlike a report of the agent, that is
//! exact even if the host is unreachable or the tenant sleeps.

use std::time::Duration;

use hanse_api::fleet::HostChangeReason;
use hanse_api::fleet::placement::HAS_VOLUMES;
use hanse_api::tenants::loss::{Operation, WORK_IN_PROGRESS};
use hanse_api::{Condition, Timestamp};
use hanse_controller::{Plan, StepCtx, StepError};
use hanse_nodes::Inspector;

use super::decision::{RETRY, Subject};
use super::{MOVE_REJECTED, RELOCATED, Step, plan_refusal, plan_reinstatement};
use crate::cache::ManagementCache;
use crate::placement::index::{FAILBACK_BLOCKED, starting_since};
use crate::tenants::store_usage::has_volume_claims;

/// Interval between checks of volume claims and work. They are in the tenant's key space, which no cache watches.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(5);

/// The preconditions of a move. Each one that applies has the step to take if it fails.
#[derive(Debug)]
pub(super) struct Guard {
    /// Fingerprint of the loss that a user has confirmed. If it covers the loss, the other fields do not apply.
    confirmed_loss: String,
    volumes: Option<Refusal>,
    work: Option<Refusal>,
}

/// The step that reports why a tenant stays. `None` if its status already says so.
#[derive(Debug)]
struct Refusal(Option<Box<Step>>);

/// Plans the move in `step` for the case that it loses nothing, and a refusal otherwise.
pub(super) fn plan_guarded(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    mut step: Step,
    cause: HostChangeReason,
    now: Timestamp,
) -> Plan<Step> {
    let is_move = cause == HostChangeReason::Move;
    let is_failback = subject.is_failback(cause);
    let refusal = |reason, why: &str| {
        let reason = match cause {
            _ if is_failback => FAILBACK_BLOCKED,
            HostChangeReason::Move => MOVE_REJECTED,
            HostChangeReason::Failover | HostChangeReason::Drain => reason,
        };
        let message = format!("it stays on cluster {}, because {why}", subject.host());
        let mut plan = if subject.is_fenced() {
            plan_reinstatement(cache, subject, now)
        } else {
            plan_refusal(subject, Condition::no(RELOCATED, reason, message), now)
        };
        Refusal(plan.steps.pop().map(|planned| Box::new(planned.step)))
    };

    let mut volumes = "it has volume claims and volumes do not move; to give up their data, run `hanse move` and \
                       confirm"
        .to_owned();
    // The policy covers failovers and drains, but not a control plane that follows its store or the residency.
    let may_discard = cause == HostChangeReason::Failover || !(is_move || subject.is_misplaced(cache));
    if may_discard {
        volumes.push_str(", or select a placement policy with discardVolumes");
    }

    let work = "it has unfinished Jobs or pods; wait for them to end, or run `hanse move` and confirm";
    // The pods on a lost host never report their end. Those on a connected one outlive their control plane.
    let may_run = subject.failure(cache, now).is_some() && starting_since(&subject.tenant.object.status).is_none();
    step.guard = Some(Guard {
        confirmed_loss: subject.confirmed_loss(cause).to_owned(),
        volumes: (!may_discard || !subject.discards_volumes(cache)).then(|| refusal(HAS_VOLUMES, &volumes)),
        work: (cause != HostChangeReason::Failover || may_run).then(|| refusal(WORK_IN_PROGRESS, work)),
    });

    let description = format!(
        "move to cluster {}, unless that loses something",
        step.tenant.status.placement.cluster
    );
    let interval = if is_failback { RETRY } else { BLOCKED_INTERVAL };
    Plan::one(description, step).with_requeue(Some(now.plus(interval)))
}

/// Returns the step to take for the planned one, if any.
pub(super) async fn choose<'a>(
    inspector: &Inspector,
    ctx: &StepCtx,
    step: &'a Step,
) -> Result<Option<&'a Step>, StepError> {
    let Some(guard) = &step.guard else {
        return Ok(Some(step));
    };
    if is_confirmed(inspector, guard, step).await? {
        return Ok(Some(step));
    }

    if let Some(refusal) = &guard.volumes
        && has_volume_claims(ctx, &step.tenant).await?
    {
        return Ok(refusal.0.as_deref());
    }
    if let Some(refusal) = &guard.work {
        let mut loss = inspector.loss(&step.tenant, Operation::Move).await?;
        loss.volumes.clear();
        if !loss.is_empty() {
            return Ok(refusal.0.as_deref());
        }
    }
    Ok(Some(step))
}

/// Fails if the tenant created a claim just before its fence was raised. The next plan then reinstates its host.
pub(super) async fn confirm(inspector: &Inspector, ctx: &StepCtx, step: &Step) -> Result<(), StepError> {
    let Some(guard) = step.guard.as_ref().filter(|guard| guard.volumes.is_some()) else {
        return Ok(());
    };

    if has_volume_claims(ctx, &step.tenant).await? && !is_confirmed(inspector, guard, step).await? {
        return Err(StepError::Conflict(format!("the volume claims of {}", step.key)));
    }
    Ok(())
}

/// Returns true if a user has confirmed what the move loses now. The request may have waited for hours.
async fn is_confirmed(inspector: &Inspector, guard: &Guard, step: &Step) -> Result<bool, StepError> {
    if guard.confirmed_loss.is_empty() {
        return Ok(false);
    }

    let loss = inspector.loss(&step.tenant, Operation::Move).await?;
    Ok(loss.is_covered_by(&guard.confirmed_loss))
}
