//! Keeps failovers and drains from deleting the volumes of a vCluster, which its previous host removes.
//!
//! The volume claims are read from the tenant's key space when the step runs. Unlike a report of the agent, that is
//! exact even if the host is unreachable or the tenant sleeps.

use hanse_api::Timestamp;
use hanse_api::placement::HAS_VOLUMES;
use hanse_controller::{Plan, StepCtx, StepError};
use hanse_state::{Access, keys, pb};

use super::decision::{BLOCKED_INTERVAL, Subject};
use super::{RELOCATED, Step, plan_refusal, plan_reinstatement};
use crate::cache::ManagementCache;
use crate::conditions::ObservedCondition;

/// Prefix of the keys under which kube-apiserver stores volume claims.
const CLAIMS: &str = "/registry/persistentvolumeclaims/";

/// The precondition of a move that the tenant has no volume claims.
#[derive(Debug)]
pub(super) struct Guard {
    /// Step to take instead if it has some. `None` if its status already says so.
    otherwise: Option<Box<Step>>,
}

/// Plans the move in `step` for the case that the tenant has no volume claims, and a refusal otherwise.
pub(super) fn plan_guarded(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    mut step: Step,
    now: Timestamp,
) -> Plan<Step> {
    let message = format!(
        "it stays on cluster {}, because it has volume claims and volumes do not move; to give up their data, run \
         `hanse move --discard-volumes`, or select a placement policy with discardVolumes",
        subject.host()
    );
    let mut otherwise = match subject.is_fenced() {
        true => plan_reinstatement(cache, subject),
        false => plan_refusal(subject, ObservedCondition::no(RELOCATED, HAS_VOLUMES, message), now),
    };
    let otherwise = otherwise.steps.pop().map(|planned| Box::new(planned.step));
    step.guard = Some(Guard { otherwise });
    let description = format!(
        "move to cluster {}, unless it has volume claims",
        step.tenant.status.placement.cluster
    );
    Plan::one(description, step).with_requeue(Some(now.plus(BLOCKED_INTERVAL)))
}

/// Returns the step to take for the planned one, if any.
pub(super) async fn choose<'a>(ctx: &StepCtx, step: &'a Step) -> Result<Option<&'a Step>, StepError> {
    match &step.guard {
        Some(guard) if has_claims(ctx, step).await? => Ok(guard.otherwise.as_deref()),
        _ => Ok(Some(step)),
    }
}

/// Fails if the tenant created a claim just before its fence was raised. The next plan then reinstates its host.
pub(super) async fn confirm(ctx: &StepCtx, step: &Step) -> Result<(), StepError> {
    if step.guard.is_some() && has_claims(ctx, step).await? {
        return Err(StepError::Conflict(format!("the volume claims of {}", step.key)));
    }
    Ok(())
}

async fn has_claims(ctx: &StepCtx, step: &Step) -> Result<bool, StepError> {
    let request = pb::RangeRequest {
        key: CLAIMS.into(),
        range_end: keys::prefix_end(CLAIMS.as_bytes()).into(),
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    let access = Access::tenant(&step.tenant.metadata.uid);
    let response = ctx.tenants.range(&access, request).await;
    Ok(!response.map_err(StepError::TenantStore)?.kvs.is_empty())
}
