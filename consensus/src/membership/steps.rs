//! Plans the Raft membership changes that lead from the current membership to a desired one. This module does no I/O.

use crate::types::{ClusterMembership, MemberInfo, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// One step toward a desired membership. Each step is at most one Raft membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// Leaves joint consensus.
    LeaveJoint,
    /// Adds members as learners, or updates their information.
    SetMembers(BTreeMap<NodeId, MemberInfo>),
    /// Replaces a member with its successor in one transition.
    Replace {
        /// ID of the successor.
        id: NodeId,
        /// Information about the successor.
        info: MemberInfo,
        /// ID of the replaced member.
        old: NodeId,
        /// True if the replaced member is a voter.
        was_voter: bool,
    },
    /// Promotes learners to voters.
    AddVoters(BTreeSet<NodeId>),
    /// Transfers leadership, because the leader itself is being removed.
    TransferLeadership,
    /// Removes voters.
    RemoveVoters(BTreeSet<NodeId>),
    /// Removes learners.
    RemoveLearners(BTreeSet<NodeId>),
    /// Waits for a learner to catch up before its promotion.
    AwaitCatchUp(NodeId),
}

/// Returns the next step from `current` to `desired` on the leader `me`, or `None` if they are equal. Only members in
/// `ready` are promoted.
pub(crate) fn next_step(
    current: &ClusterMembership,
    desired: &ClusterMembership,
    me: NodeId,
    ready: &BTreeSet<NodeId>,
) -> Option<MembershipStep> {
    if current.joint {
        return Some(MembershipStep::LeaveJoint);
    }

    let changed = desired
        .members
        .iter()
        .filter(|(id, info)| current.members.get(id) != Some(info));
    let changed: BTreeMap<NodeId, MemberInfo> = changed.map(|(id, info)| (*id, info.clone())).collect();
    let successor = changed.iter().find(|(id, info)| {
        let old = &info.replaces;
        !current.members.contains_key(id)
            && current.members.contains_key(old)
            && !desired.members.contains_key(old)
            && *old != me
    });
    if let Some((id, info)) = successor {
        return Some(MembershipStep::Replace {
            id: *id,
            info: info.clone(),
            old: info.replaces,
            was_voter: current.voters.contains(&info.replaces),
        });
    }
    if !changed.is_empty() {
        return Some(MembershipStep::SetMembers(changed));
    }

    let new_voters: BTreeSet<NodeId> = desired.voters.difference(&current.voters).copied().collect();
    if let Some(id) = new_voters.iter().find(|id| !ready.contains(id)) {
        return Some(MembershipStep::AwaitCatchUp(*id));
    }
    if !new_voters.is_empty() {
        return Some(MembershipStep::AddVoters(new_voters));
    }

    let mut removed_voters: BTreeSet<NodeId> = current.voters.difference(&desired.voters).copied().collect();
    if removed_voters.contains(&me) && !desired.voters.is_empty() {
        return Some(MembershipStep::TransferLeadership);
    }
    removed_voters.remove(&me);
    if !removed_voters.is_empty() {
        return Some(MembershipStep::RemoveVoters(removed_voters));
    }

    let gone = current.members.keys().filter(|id| !desired.members.contains_key(id));
    let gone: BTreeSet<NodeId> = gone.copied().collect();
    if gone.is_empty() {
        return None;
    }
    Some(MembershipStep::RemoveLearners(gone))
}

/// Returns true if `group` has the `desired` members, so that the next change can start.
///
/// A member that is `leaving` need not have been promoted yet. If it has died, it never will be, and its removal leaves
/// the voters of `group` as they are.
pub(crate) fn has_converged(
    mut group: ClusterMembership,
    desired: &ClusterMembership,
    leaving: Option<NodeId>,
) -> bool {
    group.voters.extend(leaving.filter(|id| desired.voters.contains(id)));
    group.has_same_members(desired)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::validation::tests::{member, membership};

    #[test]
    fn unfinished_promotion_allows_only_the_removal_of_that_member() {
        let learner = membership(&[1, 2], &[3], &[]);
        let voter = membership(&[1, 2, 3], &[], &[]);
        for (leaving, expected) in [(None, false), (Some(2), false), (Some(3), true)] {
            assert_eq!(has_converged(learner.clone(), &voter, leaving), expected, "{leaving:?}");
            assert!(has_converged(voter.clone(), &voter, leaving));
            assert!(has_converged(learner.clone(), &learner, leaving));
        }
        let joint = ClusterMembership {
            joint: true,
            ..voter.clone()
        };
        assert!(!has_converged(joint, &voter, Some(3)));
    }

    #[test]
    fn any_membership_is_reached_in_a_few_steps() {
        let ready = BTreeSet::from([4]);
        let all: Vec<ClusterMembership> = vec![
            membership(&[1], &[], &[]),
            membership(&[1, 2], &[4], &[]),
            membership(&[1, 2, 4], &[], &[]),
            membership(&[2, 4], &[], &[]),
            membership(&[1, 4], &[], &[3]),
        ];
        for from in &all {
            for to in &all {
                let leader = from.voters.intersection(&to.voters).next();
                let Some(me) = leader else { continue };
                let ready: BTreeSet<NodeId> = ready.iter().chain(&to.voters).copied().collect();
                let mut current = from.clone();
                let mut steps = 0;
                while let Some(step) = next_step(&current, to, *me, &ready) {
                    steps += 1;
                    assert!(steps < 6, "{from:?} to {to:?}: {step:?}");
                    match step {
                        MembershipStep::SetMembers(members) => current.members.extend(members),
                        MembershipStep::AddVoters(ids) => current.voters.extend(ids),
                        MembershipStep::RemoveVoters(ids) => {
                            current.voters.retain(|id| !ids.contains(id));
                            current.members.retain(|id, _| !ids.contains(id));
                        }
                        MembershipStep::RemoveLearners(ids) => current.members.retain(|id, _| !ids.contains(id)),
                        other => panic!("{other:?}"),
                    }
                    assert!(current.voters.iter().all(|id| current.members.contains_key(id)));
                }
                // A demoted voter is removed and then added again as a learner.
                assert_eq!(&current, to);
            }
        }
    }

    #[test]
    fn steps_cover_leadership_transfer_catch_up_and_rejoin() {
        let current = membership(&[1, 2], &[], &[]);
        let without = membership(&[2], &[], &[]);
        let none = BTreeSet::new();
        assert_eq!(
            next_step(&current, &without, 1, &none),
            Some(MembershipStep::TransferLeadership)
        );
        assert_eq!(
            next_step(&current, &without, 2, &none),
            Some(MembershipStep::RemoveVoters(BTreeSet::from([1])))
        );
        let learner = membership(&[1], &[2], &[]);
        let voter = membership(&[1, 2], &[], &[]);
        assert_eq!(
            next_step(&learner, &voter, 1, &none),
            Some(MembershipStep::AwaitCatchUp(2))
        );
        // A rejoining member is replaced in one step, and its successor is not a voter.
        let mut successor = without;
        let info = MemberInfo {
            replaces: 1,
            ..MemberInfo::new(member(1))
        };
        successor.members.insert(9, info.clone());
        let id = 9;
        let old = 1;
        let was_voter = true;
        let step = next_step(&current, &successor, 2, &none);
        assert_eq!(
            step,
            Some(MembershipStep::Replace {
                id,
                info,
                old,
                was_voter
            })
        );
        let joint = ClusterMembership { joint: true, ..current };
        assert_eq!(
            next_step(&joint, &successor, 1, &none),
            Some(MembershipStep::LeaveJoint)
        );
    }
}
