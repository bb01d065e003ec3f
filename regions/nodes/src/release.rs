//! How a controller asks for the release of a claim's machine. The `node_claims` controller carries it out.

use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::Release;
use hanse_api::nodes::pool::{DEFAULT_DRAIN_TIMEOUT, PrivateNodes};

/// Returns true if the claim's machine is to be released, or already is.
pub(crate) const fn is_releasing(claim: &NodeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some() || claim.status.release.is_some()
}

/// Deletes a claim, as the API server would. If it is being deleted already, it keeps its reason, and its deadline can
/// only come forward.
pub(crate) fn mark_deleted(claim: &mut NodeClaim, release: Release, now: Timestamp) {
    if release.reason == "Unhealthy" && claim.status.fault.is_empty() {
        claim.status.fault.clone_from(&release.message);
    }

    let meta = &mut claim.metadata;
    if meta.deletion_timestamp.is_none() {
        meta.deletion_timestamp = Some(now);
        meta.deletion_grace_period_seconds = Some(0);
    }

    match &mut claim.status.release {
        Some(before) => before.deadline = before.deadline.into_iter().chain(release.deadline).min(),
        None => claim.status.release = Some(release),
    }
}

/// Releases the machine of a claim that has failed. A pool's claim is deleted, and its pool creates another. A user's
/// claim stays, to show what happened.
pub(crate) fn release_machine(claim: &mut NodeClaim, release: Release, now: Timestamp) {
    if claim.status.pool.is_empty() {
        claim.status.release = Some(release);
    } else {
        mark_deleted(claim, release, now);
    }
}

/// Returns the time at which the drain of a claim's node stops waiting for disruption budgets and annotations.
pub(crate) fn drain_deadline(claim: &NodeClaim, settings: Option<&PrivateNodes>) -> Option<Timestamp> {
    let pool = settings.and_then(|settings| settings.pools.iter().find(|pool| pool.name == claim.status.pool));
    let grace = pool.and_then(|pool| pool.disruption.termination_grace_period_seconds);

    // A controller that releases a pool's claim sets the deadline itself.
    let has_default = claim.status.pool.is_empty() || claim.status.release.is_none();
    let grace = grace.or(has_default.then_some(DEFAULT_DRAIN_TIMEOUT.as_secs()));

    let of_pool = claim.metadata.deletion_timestamp.zip(grace);
    let of_pool = of_pool.map(|(deleted, seconds)| deleted.plus(Duration::from_secs(seconds)));
    let of_release = claim.status.release.as_ref().and_then(|release| release.deadline);
    of_pool.into_iter().chain(of_release).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_outlast_its_deleted_claim() {
        let mut claim = NodeClaim::default();
        assert_eq!(drain_deadline(&claim, None), None);
        claim.metadata.deletion_timestamp = Some(Timestamp::from_millis(0));
        assert_eq!(drain_deadline(&claim, None), Some(Timestamp::from_millis(600_000)));
        claim.status.pool = "gpu".to_owned();
        assert_eq!(drain_deadline(&claim, None), Some(Timestamp::from_millis(600_000)));
        // The controller that has released the claim decides whether there is a deadline.
        claim.status.release = Some(Release::default());
        assert_eq!(drain_deadline(&claim, None), None);
    }
}
