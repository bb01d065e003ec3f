//! Validates membership changes and computes the desired membership. This module does no I/O.
//!
//! [`validate_change`] follows etcd's rules where etcd has one. A member that is added as a voter starts as a learner
//! until it has caught up ([`MemberInfo::promoting`]), so adding it never costs the quorum. For validation it counts as
//! a voter from the start.

use crate::types::{ClusterMembership, Member, MemberInfo, MembershipChange, MembershipRejection, NodeId, quorum};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum lag, in entries, at which a learner may be promoted. It can catch up that much while the change replicates.
pub(crate) const MAX_PROMOTION_LAG: u64 = 1000;

/// The leader's observations of the members, used to validate a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedState {
    /// Reachable members, including the leader.
    pub live: BTreeSet<NodeId>,
    /// Each member's lag in entries, as the maximum over all groups. Absent if it has acknowledged none.
    pub behind: BTreeMap<NodeId, u64>,
    /// IDs of removed members.
    pub removed: BTreeSet<NodeId>,
    /// The leader's [`crate::Settings::max_learners`].
    pub max_learners: usize,
}

/// Validates `change` on the leader `me` and returns the resulting membership. If `is_retry` is set, an earlier attempt
/// may have taken effect, so a change that is already in place succeeds.
///
/// # Errors
///
/// Returns the rule that the change would violate.
pub(crate) fn validate_change(
    current: &ClusterMembership,
    observed: &ObservedState,
    me: NodeId,
    change: &MembershipChange,
    is_retry: bool,
) -> Result<ClusterMembership, MembershipRejection> {
    match change {
        MembershipChange::Add { id, member, learner } => add(current, observed, *id, member, *learner, is_retry),
        MembershipChange::Promote(id) => promote(current, observed, *id, is_retry),
        MembershipChange::Demote(id) => demote(current, observed, me, *id),
        MembershipChange::Remove(id) => remove(current, observed, me, *id, is_retry),
        MembershipChange::Update { id, address } => update(current, *id, address),
    }
}

fn count_started(current: &ClusterMembership, observed: &ObservedState, voters: &BTreeSet<NodeId>) -> usize {
    let has_data = |id: &NodeId| current.members.get(id).is_some_and(|info| info.has_acknowledged);
    voters
        .iter()
        .filter(|id| has_data(id) || observed.live.contains(id))
        .count()
}

pub(crate) fn count_reachable(observed: &ObservedState, voters: &BTreeSet<NodeId>) -> usize {
    voters.intersection(&observed.live).count()
}

fn add(
    current: &ClusterMembership,
    observed: &ObservedState,
    id: NodeId,
    member: &Member,
    learner: bool,
    is_retry: bool,
) -> Result<ClusterMembership, MembershipRejection> {
    if is_retry
        && current
            .members
            .get(&id)
            .is_some_and(|info| info.member.address == member.address)
    {
        return Ok(current.clone());
    }

    let voting = current.voters_and_promoting();
    // etcd's only learner is a future voter. Where there are many, one more does not change the quorum.
    let counts_as_voter = !learner || observed.max_learners <= 1;
    let voters = if counts_as_voter {
        voting.len() + 1
    } else {
        voting.len()
    };
    let needed = quorum(voters);

    // A single-member cluster may always add a second member.
    if voting.len() > 1 {
        let present = count_started(current, observed, &voting);
        if !learner && present < needed {
            return Err(MembershipRejection::TooFewStarted {
                voters,
                present,
                needed,
            });
        }

        let present = count_reachable(observed, &voting);
        if present < needed {
            return Err(MembershipRejection::TooFewReachable {
                voters,
                present,
                needed,
            });
        }
    }

    if current.members.contains_key(&id) || observed.removed.contains(&id) {
        return Err(MembershipRejection::IdUsed { id });
    }
    if current.address_taken(id, &member.address) {
        let address = member.address.clone();
        return Err(MembershipRejection::AddressTaken { address });
    }
    if learner && current.members.len() - voting.len() >= observed.max_learners.max(1) {
        return Err(MembershipRejection::TooManyLearners);
    }

    let mut desired = current.clone();
    let info = MemberInfo {
        promoting: !learner,
        ..MemberInfo::new(member.clone())
    };
    desired.members.insert(id, info);
    Ok(desired)
}

fn promote(
    current: &ClusterMembership,
    observed: &ObservedState,
    id: NodeId,
    is_retry: bool,
) -> Result<ClusterMembership, MembershipRejection> {
    if !current.members.contains_key(&id) {
        return Err(MembershipRejection::NoSuchMember { id });
    }
    if is_retry && current.voters.contains(&id) {
        return Ok(current.clone());
    }

    let voting = current.voters_and_promoting();
    if !voting.contains(&id) && !caught_up(observed, id) {
        let behind = observed
            .behind
            .get(&id)
            .copied()
            .filter(|_| observed.live.contains(&id));
        return Err(MembershipRejection::NotCaughtUp { id, behind });
    }

    let voters = voting.len() + 1;
    let present = count_started(current, observed, &voting) + 1;
    let needed = quorum(voters);
    if present < needed {
        return Err(MembershipRejection::TooFewStarted {
            voters,
            present,
            needed,
        });
    }
    if voting.contains(&id) {
        return Err(MembershipRejection::NotLearner { id });
    }

    let mut desired = current.clone();
    desired.voters.insert(id);
    Ok(desired)
}

fn remove(
    current: &ClusterMembership,
    observed: &ObservedState,
    me: NodeId,
    id: NodeId,
    is_retry: bool,
) -> Result<ClusterMembership, MembershipRejection> {
    if is_retry && observed.removed.contains(&id) {
        return Ok(current.clone());
    }

    let mut desired = current.clone();
    desired.members.remove(&id);
    desired.voters.remove(&id);
    let before = current.voters_and_promoting();
    let after = desired.voters_and_promoting();
    let is_learner = current.members.contains_key(&id) && !before.contains(&id);
    if is_learner {
        return Ok(desired);
    }

    let voters = after.len();
    let needed = quorum(after.len());
    let present = count_started(current, observed, &after);
    if present < needed {
        return Err(MembershipRejection::TooFewStarted {
            voters,
            present,
            needed,
        });
    }

    if !current.members.contains_key(&id) {
        return Err(MembershipRejection::NoSuchMember { id });
    }

    // Removing a member that is down is safe. The exception is when the reachable voters are not a quorum, because the
    // member may then only appear to be down.
    let present = count_reachable(observed, &after);
    let must_check_quorum = id == me
        || observed.live.contains(&id)
        || count_reachable(observed, &current.voters) < quorum(current.voters.len());
    if must_check_quorum && present < needed {
        return Err(MembershipRejection::TooFewReachable {
            voters,
            present,
            needed,
        });
    }

    Ok(desired)
}

/// The remaining voters must meet the same conditions as after a removal.
fn demote(
    current: &ClusterMembership,
    observed: &ObservedState,
    me: NodeId,
    id: NodeId,
) -> Result<ClusterMembership, MembershipRejection> {
    let mut info = current
        .members
        .get(&id)
        .ok_or(MembershipRejection::NoSuchMember { id })?
        .clone();
    (info.promoting, info.demoting) = (false, current.voters.contains(&id));
    let mut desired = remove(current, observed, me, id, false)?;
    desired.members.insert(id, info);
    Ok(desired)
}

fn update(current: &ClusterMembership, id: NodeId, address: &str) -> Result<ClusterMembership, MembershipRejection> {
    let mut desired = current.clone();
    let Some(info) = desired.members.get_mut(&id) else {
        return Err(MembershipRejection::NoSuchMember { id });
    };
    if current.address_taken(id, address) {
        let address = address.to_owned();
        return Err(MembershipRejection::AddressTaken { address });
    }
    if info.member.address != address {
        address.clone_into(&mut info.member.address);
        info.address_updated = true;
    }
    Ok(desired)
}

fn caught_up(observed: &ObservedState, id: NodeId) -> bool {
    observed.live.contains(&id)
        && observed
            .behind
            .get(&id)
            .is_some_and(|behind| *behind <= MAX_PROMOTION_LAG)
}

/// Returns the membership with the leader's automatic updates. It marks the members in `acked` as having data, fills in
/// missing names, and promotes one learner that has caught up.
pub(crate) fn reconcile(
    current: &ClusterMembership,
    observed: &ObservedState,
    acked: &BTreeSet<NodeId>,
    names: &BTreeMap<NodeId, String>,
) -> ClusterMembership {
    let mut desired = current.clone();
    for (id, info) in &mut desired.members {
        info.has_acknowledged |= acked.contains(id);
        info.demoting = false;
        if let Some(name) = names.get(id).filter(|_| info.member.name.is_empty()) {
            info.member.name.clone_from(name);
        }
    }
    let due = current.members.iter().find(|(id, info)| {
        let live = count_reachable(observed, &current.voters) + 1;
        info.promoting
            && !current.voters.contains(id)
            && caught_up(observed, **id)
            && live >= quorum(current.voters.len() + 1)
    });
    desired.voters.extend(due.map(|(id, _)| *id));
    desired
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::membership) fn member(id: NodeId) -> Member {
        Member {
            name: format!("s{id}"),
            address: format!("10.0.0.{id}:1"),
        }
    }

    fn member_info(id: NodeId) -> MemberInfo {
        MemberInfo {
            has_acknowledged: true,
            ..MemberInfo::new(member(id))
        }
    }

    /// Builds a membership of started voters and learners, plus promoting members that were never started.
    pub(in crate::membership) fn membership(
        voters: &[NodeId],
        learners: &[NodeId],
        promoting: &[NodeId],
    ) -> ClusterMembership {
        let mut members: BTreeMap<_, _> = voters
            .iter()
            .chain(learners)
            .map(|id| (*id, member_info(*id)))
            .collect();
        let new = |id: &NodeId| {
            let info = MemberInfo {
                promoting: true,
                ..MemberInfo::new(member(*id))
            };
            (*id, info)
        };
        members.extend(promoting.iter().map(new));
        ClusterMembership {
            members,
            voters: voters.iter().copied().collect(),
            joint: false,
        }
    }

    /// Builds a membership of one voter and two started members that await promotion.
    fn started_but_not_promoted() -> ClusterMembership {
        let mut current = membership(&[1], &[], &[2, 3]);
        current
            .members
            .values_mut()
            .for_each(|info| info.has_acknowledged = true);
        current
    }

    fn observed_state(live: &[NodeId], behind: &[(NodeId, u64)]) -> ObservedState {
        ObservedState {
            live: live.iter().copied().collect(),
            behind: behind.iter().copied().collect(),
            removed: BTreeSet::from([66]),
            max_learners: 1,
        }
    }

    fn try_change(
        current: &ClusterMembership,
        observed: &ObservedState,
        change: MembershipChange,
    ) -> Result<ClusterMembership, String> {
        validate_change(current, observed, 1, &change, false).map_err(|rejection| rejection.to_string())
    }

    fn add_change(id: NodeId, learner: bool) -> MembershipChange {
        MembershipChange::Add {
            id,
            member: member(id),
            learner,
        }
    }

    #[test]
    fn additions_that_keep_the_quorum_are_allowed() {
        let cases = [
            (
                "the second",
                membership(&[1], &[], &[]),
                observed_state(&[1], &[]),
                (2, false),
            ),
            (
                "a first learner",
                membership(&[1], &[], &[]),
                observed_state(&[1], &[]),
                (2, true),
            ),
            (
                "the third",
                membership(&[1, 2], &[], &[]),
                observed_state(&[1, 2], &[]),
                (3, false),
            ),
        ];
        for (case, current, observed, (id, learner)) in cases {
            let desired = try_change(&current, &observed, add_change(id, learner)).unwrap();
            assert_eq!(
                desired.voters, current.voters,
                "{case}: a new member does not vote before it has caught up"
            );
            assert_eq!(desired.members[&id].promoting, !learner, "{case}");
        }
    }

    #[test]
    fn additions_that_would_lose_the_quorum_are_rejected() {
        let alone = membership(&[1], &[], &[]);
        let three = membership(&[1, 2, 3], &[], &[]);
        let one_is_new = membership(&[1], &[], &[2]);
        let unstarted = "a quorum needs 2 of the 3 voters after the change, but only 1 were ever started: 1 too few";
        let silent = "a quorum needs 3 of the 4 voters after the change, but only 2 are reachable: 1 too few";
        let cases = [
            (
                "one more",
                &one_is_new,
                observed_state(&[1], &[]),
                add_change(3, false),
                unstarted,
            ),
            (
                "a learner",
                &one_is_new,
                observed_state(&[1], &[]),
                add_change(3, true),
                "only 1 are reachable: 1 too few",
            ),
            (
                "with one down",
                &three,
                observed_state(&[1, 2], &[]),
                add_change(4, false),
                silent,
            ),
            (
                "a learner with one down",
                &three,
                observed_state(&[1, 2], &[]),
                add_change(4, true),
                "1 too few",
            ),
            (
                "an id in use",
                &membership(&[1, 2], &[], &[]),
                observed_state(&[1, 2], &[]),
                add_change(2, false),
                "never used",
            ),
            (
                "a removed id",
                &alone,
                observed_state(&[1], &[]),
                add_change(66, false),
                "never used",
            ),
            (
                "a second learner",
                &membership(&[1], &[2], &[]),
                observed_state(&[1, 2], &[]),
                add_change(3, true),
                "too many learners",
            ),
        ];
        for (case, current, observed, change, rejection) in cases {
            let text = try_change(current, &observed, change).unwrap_err();
            assert!(text.contains(rejection), "{case}: {text}");
        }
        let taken = MembershipChange::Add {
            id: 2,
            member: member(1),
            learner: true,
        };
        let text = try_change(&alone, &observed_state(&[1], &[]), taken).unwrap_err();
        assert_eq!(text, "another member has the address 10.0.0.1:1");
    }

    #[test]
    fn removals_must_keep_the_quorum() {
        let cases: [(&str, ClusterMembership, &[NodeId], NodeId, &str); 12] = [
            ("one of three", membership(&[1, 2, 3], &[], &[]), &[1, 2, 3], 3, ""),
            (
                "the leader of three",
                membership(&[1, 2, 3], &[], &[]),
                &[1, 2, 3],
                1,
                "",
            ),
            (
                "the dead one of three",
                membership(&[1, 2, 3], &[], &[]),
                &[1, 2],
                3,
                "",
            ),
            (
                "a live member while another is down",
                membership(&[1, 2, 3], &[], &[]),
                &[1, 2],
                2,
                "a quorum needs 2 of the 2 voters after the change, but only 1 are reachable: 1 too few",
            ),
            (
                "the leader while another member is down",
                membership(&[1, 2, 3], &[], &[]),
                &[1, 2],
                1,
                "only 1 are reachable",
            ),
            (
                "an unresponsive member while another is down",
                membership(&[1, 2, 3], &[], &[]),
                &[1],
                2,
                "a quorum needs 2 of the 2 voters after the change, but only 1 are reachable: 1 too few",
            ),
            (
                "one of two that died before they voted",
                started_but_not_promoted(),
                &[1],
                2,
                "",
            ),
            ("one of two", membership(&[1, 2], &[], &[]), &[1, 2], 2, ""),
            (
                "the last",
                membership(&[1], &[], &[]),
                &[1],
                1,
                "a quorum needs 1 of the 0 voters after the change",
            ),
            ("a learner", membership(&[1], &[2], &[]), &[1], 2, ""),
            ("one that never came up", membership(&[1], &[], &[2]), &[1], 2, ""),
            (
                "an unknown member",
                membership(&[1, 2], &[], &[]),
                &[1, 2],
                9,
                "no member has the id 9",
            ),
        ];
        for (case, current, live, id, rejection) in cases {
            assert_removal(case, &current, live, id, rejection);
        }
    }

    /// Checks that removing `id` fails with `rejection`, or succeeds if that is empty.
    fn assert_removal(case: &str, current: &ClusterMembership, live: &[NodeId], id: NodeId, rejection: &str) {
        match try_change(current, &observed_state(live, &[]), MembershipChange::Remove(id)) {
            Ok(desired) => {
                assert_eq!(rejection, "", "{case} was allowed");
                assert!(
                    !desired.members.contains_key(&id) && !desired.voters.contains(&id),
                    "{case}"
                );
            }
            Err(text) => assert!(!rejection.is_empty() && text.contains(rejection), "{case}: {text}"),
        }
    }

    #[test]
    fn only_caught_up_learners_are_promoted() {
        let current = membership(&[1], &[2], &[3]);
        let try_promote = |live: &[NodeId], behind: &[(NodeId, u64)], id| {
            try_change(&current, &observed_state(live, behind), MembershipChange::Promote(id))
                .map(|desired| desired.voters.contains(&id))
        };
        let assert_rejected = |result: Result<bool, String>, expected: &str| {
            let text = result.unwrap_err();
            assert!(text.contains(expected), "{text}");
        };
        assert_eq!(try_promote(&[1, 2, 3], &[(2, MAX_PROMOTION_LAG)], 2), Ok(true));
        assert_rejected(
            try_promote(&[1, 2, 3], &[(2, MAX_PROMOTION_LAG + 1)], 2),
            "1001 entries behind",
        );
        assert_rejected(try_promote(&[1, 2, 3], &[], 2), "is unreachable");
        assert_rejected(try_promote(&[1, 3], &[(2, 0)], 2), "is unreachable");
        assert_rejected(try_promote(&[1, 2], &[(2, 0)], 9), "no member");
        assert_rejected(try_promote(&[1, 2, 3], &[(2, 0)], 1), "not a learner");
        assert_rejected(try_promote(&[1, 2, 3], &[(3, 0)], 3), "not a learner");
    }

    #[test]
    fn retried_change_succeeds_if_already_in_place() {
        let current = membership(&[1, 2], &[], &[3]);
        let observed = observed_state(&[1, 2], &[]);
        for change in [
            add_change(3, false),
            MembershipChange::Promote(2),
            MembershipChange::Remove(66),
        ] {
            assert_eq!(
                validate_change(&current, &observed, 1, &change, true).as_ref(),
                Ok(&current),
                "{change:?}"
            );
            assert!(
                validate_change(&current, &observed, 1, &change, false).is_err(),
                "{change:?}"
            );
        }
    }

    #[test]
    fn address_update_is_validated_and_flagged() {
        let current = membership(&[1, 2], &[], &[]);
        let change = |id, address: &str| MembershipChange::Update {
            id,
            address: address.to_owned(),
        };
        let moved = try_change(&current, &observed_state(&[1], &[]), change(2, "10.9.9.9:1")).unwrap();
        assert!(moved.members[&2].address_updated && moved.members[&2].has_acknowledged);
        assert_eq!(moved.members[&2].member.address, "10.9.9.9:1");
        assert_eq!(
            try_change(&current, &observed_state(&[1], &[]), change(2, "10.0.0.2:1")),
            Ok(current.clone())
        );
        assert!(
            try_change(&current, &observed_state(&[1], &[]), change(2, "10.0.0.1:1"))
                .unwrap_err()
                .contains("another member")
        );
        assert!(
            try_change(&current, &observed_state(&[1], &[]), change(9, "10.9.9.9:1"))
                .unwrap_err()
                .contains("no member")
        );
    }

    #[test]
    fn reconcile_records_data_and_names_and_promotes_caught_up_members() {
        let current = membership(&[1], &[], &[2]);
        let acked = BTreeSet::from([1, 2]);
        let none = BTreeMap::new();
        let desired = reconcile(&current, &observed_state(&[1, 2], &[(2, 5000)]), &acked, &none);
        assert!(desired.members[&2].has_acknowledged && !desired.voters.contains(&2));
        let desired = reconcile(&current, &observed_state(&[1, 2], &[(2, 5)]), &acked, &none);
        assert!(desired.voters.contains(&2));
        let down = reconcile(&current, &observed_state(&[1], &[(2, 5)]), &acked, &none);
        assert!(
            !down.voters.contains(&2),
            "promoting an unreachable member would lose the quorum"
        );
        let beside_a_dead_one = reconcile(
            &membership(&[1, 3, 4, 5], &[], &[2]),
            &observed_state(&[1, 2], &[(2, 5)]),
            &acked,
            &none,
        );
        assert!(!beside_a_dead_one.voters.contains(&2));
        let mut unnamed = current.clone();
        unnamed.members.get_mut(&2).unwrap().member.name.clear();
        let names = BTreeMap::from([(1, "other".to_owned()), (2, "two".to_owned())]);
        let named = reconcile(&unnamed, &observed_state(&[1], &[]), &BTreeSet::new(), &names);
        assert_eq!(
            (
                named.members[&1].member.name.as_str(),
                named.members[&2].member.name.as_str()
            ),
            ("s1", "two")
        );
        let learner = reconcile(
            &membership(&[1], &[2], &[]),
            &observed_state(&[1, 2], &[(2, 0)]),
            &acked,
            &none,
        );
        assert!(!learner.voters.contains(&2), "a learner waits to be promoted");
    }
}
