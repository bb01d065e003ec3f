//! Stops a server that has been removed from the cluster.

use crate::codec::pb;
use crate::error::ConsensusError;
use crate::group::{Group, role_name};
use crate::recovery::startup_check::is_fully_removed;
use crate::status::LocalStatus;
use crate::transport::status::{fetch_statuses, ping_all};
use crate::types::{Member, NodeId};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_state::Role;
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
    stand_in_for_unknown_leaders(&mut replies, members);

    let groups = local_status.mirrored_groups(&replies);
    replies.push(local_status.reply_without_extra());
    is_fully_removed(group.me, groups, &replies)
}

/// Lets followers count as their leader if that is not among the known `members`, so that this server cannot ask it.
///
/// Such a leader joined after this server. A committed membership that lists it is thus not from before this server's
/// time, as that of a lagging follower could otherwise be.
fn stand_in_for_unknown_leaders(replies: &mut [pb::StatusReply], members: &BTreeMap<NodeId, Member>) {
    for status in replies.iter_mut().flat_map(|reply| &mut reply.groups) {
        let leader = status.leader;
        let is_unknown = status.has_leader && !members.contains_key(&leader);
        let is_listed = status.membership.iter().any(|all| all.members.contains_key(&leader));
        if is_unknown && is_listed && status.membership_committed_at.is_some() {
            role_name(Role::Leader).clone_into(&mut status.role);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::GroupId;

    #[test]
    fn follower_confirms_the_removal_for_a_leader_that_joined_later() {
        const ME: NodeId = 1;
        let member = |id: NodeId| Member {
            name: format!("s{id}"),
            address: String::new(),
        };
        let known = BTreeMap::from([ME, 2, 3].map(|id| (id, member(id))));

        let cases: [(&str, NodeId, &[NodeId], bool, bool); 5] = [
            ("an unknown leader", 4, &[2, 3, 4], true, true),
            ("a leader that can be asked", 3, &[2, 3, 4], true, false),
            ("still a member", 4, &[ME, 2, 3, 4], true, false),
            ("a lagging follower", 4, &[2, 3], true, false),
            ("an uncommitted removal", 4, &[2, 3, 4], false, false),
        ];
        for (case, leader, listed, is_committed, expected) in cases {
            let membership = pb::Membership {
                members: listed.iter().map(|id| (*id, pb::Member::default())).collect(),
                ..pb::Membership::default()
            };
            let status = pb::GroupStatus {
                group: GroupId::TENANTS.0,
                role: role_name(Role::Follower).to_owned(),
                leader,
                has_leader: true,
                membership: Some(membership),
                membership_committed_at: is_committed.then(Default::default),
                ..pb::GroupStatus::default()
            };
            let mut replies = [pb::StatusReply {
                groups: vec![status],
                removed: vec![ME],
                ..pb::StatusReply::default()
            }];

            stand_in_for_unknown_leaders(&mut replies, &known);
            assert_eq!(is_fully_removed(ME, [GroupId::TENANTS], &replies), expected, "{case}");
        }
    }
}
