//! The state of the whole cluster, as the leader assembles it before it decides on a membership change.

use crate::codec::pb;
use crate::group::role_name;
use crate::membership::validation::ObservedState;
use crate::types::{GroupId, NodeId};
use hanse_state::Role;
use std::collections::{BTreeMap, BTreeSet};

/// The state of the cluster, assembled from status responses.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    pub(crate) observed: ObservedState,
    /// The name that each member reports.
    pub(crate) names: BTreeMap<NodeId, String>,
    /// The groups that follow the membership of the management group.
    pub(crate) mirrored: BTreeSet<GroupId>,
    /// Status of each group, as reported by its leader.
    pub(crate) groups: BTreeMap<GroupId, pb::GroupStatus>,
}

/// Combines status responses. A member's lag is its maximum over all groups, as measured by each group's leader.
pub(crate) fn build_view(replies: &[pb::StatusReply]) -> ClusterView {
    let mut view = ClusterView::default();
    for reply in replies {
        view.observed.live.insert(reply.id);
        view.observed.removed.extend(&reply.removed);
        view.names.insert(reply.id, reply.name.clone());
    }

    let statuses = replies
        .iter()
        .flat_map(|reply| reply.groups.iter().map(|status| (reply.id, status)));
    let groups: BTreeSet<GroupId> = statuses.clone().map(|(_, status)| GroupId(status.group)).collect();
    let mut behind: BTreeMap<NodeId, Option<u64>> = view.observed.live.iter().map(|id| (*id, Some(0))).collect();

    for group in groups {
        let leaders = statuses.clone().filter(|(_, status)| GroupId(status.group) == group);
        let leaders = leaders.filter(|(_, status)| status.role == role_name(Role::Leader));
        let leader = leaders.max_by_key(|(_, status)| status.term);

        for (id, worst) in &mut behind {
            let lag = leader.and_then(|(leader_id, status)| lag_behind(leader_id, status, *id));
            // A lag that is unknown in one group is unknown overall.
            *worst = worst.zip(lag).map(|(worst, lag)| worst.max(lag));
        }

        if let Some((_, status)) = leader {
            view.groups.insert(group, status.clone());
        }
    }

    view.observed.behind = behind.into_iter().filter_map(|(id, n)| Some((id, n?))).collect();
    view
}

/// Returns the number of entries by which `member` lags behind `leader`, or `None` if its `status` does not say.
fn lag_behind(leader: NodeId, status: &pb::GroupStatus, member: NodeId) -> Option<u64> {
    if member == leader {
        return Some(0);
    }

    let matched = status.matched.get(&member)?;
    Some(status.last_index.saturating_sub(*matched))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Group, role, term, last index, and the followers' matched indexes.
    type GroupFixture<'a> = (u32, Role, u64, u64, &'a [(NodeId, u64)]);

    fn reply(id: NodeId, groups: &[GroupFixture<'_>]) -> pb::StatusReply {
        let status = |(group, role, term, last_index, matched): &GroupFixture<'_>| pb::GroupStatus {
            group: *group,
            role: role_name(*role).to_owned(),
            term: *term,
            last_index: *last_index,
            matched: matched.iter().copied().collect(),
            ..pb::GroupStatus::default()
        };
        pb::StatusReply {
            id,
            name: format!("s{id}"),
            groups: groups.iter().map(status).collect(),
            ..pb::StatusReply::default()
        }
    }

    #[test]
    fn member_lag_is_the_maximum_over_all_groups() {
        let replies = [
            // Leads the management group, and is a stale leader of the other group.
            reply(
                1,
                &[
                    (0, Role::Leader, 5, 100, &[(2, 90), (3, 99)]),
                    (1, Role::Leader, 2, 9, &[(2, 9), (3, 9)]),
                ],
            ),
            reply(
                2,
                &[
                    (0, Role::Follower, 5, 90, &[]),
                    (1, Role::Leader, 3, 500, &[(1, 499), (3, 450)]),
                ],
            ),
            reply(3, &[]),
            // Has acknowledged nothing yet.
            reply(4, &[(0, Role::Learner, 0, 0, &[])]),
        ];
        let view = build_view(&replies);
        assert_eq!(view.observed.live, BTreeSet::from([1, 2, 3, 4]));
        assert_eq!(view.observed.behind, BTreeMap::from([(1, 1), (2, 10), (3, 50)]));
        assert_eq!(view.groups[&GroupId(1)].term, 3);
        assert_eq!(view.names[&4], "s4");
    }
}
