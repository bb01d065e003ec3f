//! Stops a server that has been removed from the cluster.

use crate::error::ConsensusError;
use crate::group::Group;
use crate::recovery::startup_check::is_fully_removed;
use crate::status::LocalStatus;
use crate::transport::status::{fetch_statuses, ping_all};
use crate::types::{Member, NodeId};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval at which a server without a leader checks whether it has been removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of such intervals between checks while there is a leader. Servers that return after a recovery from their
/// loss may have elected one among themselves.
const INTERVALS_WITH_LEADER: u64 = 5;

/// Fails once this server has been removed. A removed server receives no more entries, so it has to poll its peers.
pub(crate) async fn watch_removal(
    local_status: Arc<LocalStatus>,
    group: Arc<Group>,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let mut round = 0_u64;
    loop {
        round += 1;
        let infos = group.applied_membership.borrow().membership.clone();
        let members = infos.nodes().map(|(id, info)| (*id, info.member.clone())).collect();
        let is_due = !group.has_leader() || round.is_multiple_of(INTERVALS_WITH_LEADER);
        if is_due && has_left(&local_status, &group, &members).await {
            return Err(Box::new(ConsensusError::Removed { id: group.me }));
        }

        let clock = group.clock();
        if timeout(clock.as_ref(), REMOVAL_CHECK_INTERVAL, stop.cancelled())
            .await
            .is_ok()
        {
            return Ok(());
        }
    }
}

/// Returns true if this server was removed, and no group needs its vote any longer.
async fn has_left(local_status: &LocalStatus, group: &Group, members: &BTreeMap<NodeId, Member>) -> bool {
    let pings = ping_all(&group.peers, members).await;
    let is_reported = pings.iter().any(|reply| reply.removed.contains(&group.me));
    if !is_reported && !local_status.removed().contains(&group.me) {
        return false;
    }

    // Only the full status has the memberships.
    let mut replies = fetch_statuses(&group.peers, members).await;
    let groups = local_status.mirrored_groups(&replies);
    replies.push(local_status.reply_without_extra());
    is_fully_removed(group.me, groups, &replies)
}
