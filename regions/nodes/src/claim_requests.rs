//! Carries out requests for a node claim, as [`hanse_api::tenants::home`] does for a tenant cluster.

use hanse_api::Conditions;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::ClaimRequest;

use crate::release::mark_deleted;

/// Carries out `request`. If `claim` is the management group's copy, this also queues the request for its region.
pub(crate) fn submit(claim: &mut NodeClaim, is_copy: bool, request: ClaimRequest) {
    let before = claim.clone();
    carry_out(claim, &request);

    if is_copy && *claim != before {
        claim.status.requests.push(request);
    }
}

/// Changes `claim` as `request` asks.
pub fn carry_out(claim: &mut NodeClaim, request: &ClaimRequest) {
    match request {
        ClaimRequest::Release { release, time } => mark_deleted(claim, release.clone(), *time),
        ClaimRequest::Report { condition, time } => {
            // Each report gets its own time.
            let conditions = &mut claim.status.conditions;
            conditions.unset(&condition.kind);
            conditions.set(condition.clone(), claim.metadata.generation, *time);
        }
    }
}
