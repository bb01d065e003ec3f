//! Validates a rejoin request and computes the resulting membership.
//!
//! A quorum may depend on entries that the member acknowledged and then lost, so its vote must never count again. One
//! transition removes it and adds it under a new ID, as a learner without data. It is promoted once it has caught up
//! ([`crate::membership::validation::reconcile`]). To Raft, one server has died and another was added.

use crate::membership::validation::{ObservedState, count_reachable};
use crate::types::{ClusterMembership, MemberInfo, MembershipRejection, NodeId, quorum};

/// A member's request to rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RejoinCandidate<'a> {
    /// The member's old ID.
    pub old: NodeId,
    /// The server name in its certificate.
    pub name: &'a str,
    /// Its current address, if known. It must be recorded in the log, because no server's configuration has the new ID.
    pub address: Option<&'a str>,
}

/// Returns the ID under which the member `old` has rejoined.
pub fn successor(current: &ClusterMembership, old: NodeId) -> Option<NodeId> {
    let mut infos = current
        .members
        .iter()
        .filter(|(_, info)| old != 0 && info.replaces == old);
    infos.next().map(|(id, _)| *id)
}

/// Returns the membership in which a [`successor`] replaces the requesting member. The request is idempotent until the
/// member has started under its new ID, so a lost response can be retried.
///
/// # Errors
///
/// Returns an error if the requester is not that member, the ID is still in use or gone, or too few voters are
/// reachable.
pub fn replace(
    current: &ClusterMembership,
    observed: &ObservedState,
    request: RejoinCandidate<'_>,
) -> Result<ClusterMembership, MembershipRejection> {
    let id = request.old;
    let Some(info) = current.members.get(&id) else {
        return retry_replace(current, observed, request);
    };
    if info.member.name != request.name {
        return Err(MembershipRejection::WrongIdentity { id });
    }
    if observed.live.contains(&id) {
        return Err(MembershipRejection::StillRunning { id });
    }

    let mut desired = current.clone();
    desired.members.remove(&id);
    if desired.voters.remove(&id) {
        // The change also needs a quorum of the current voters, and the lost vote does not count toward it.
        let voters = desired.voters.len();
        let needed = quorum(current.voters.len());
        let present = count_reachable(observed, &desired.voters);
        if present < needed {
            return Err(MembershipRejection::TooFewReachable {
                voters,
                present,
                needed,
            });
        }
    }

    let highest = current.members.keys().chain(&observed.removed).max();
    let new_id = highest.map_or(1, |highest| highest.saturating_add(1));
    if current.members.contains_key(&new_id) || observed.removed.contains(&new_id) {
        return Err(MembershipRejection::IdUsed { id: new_id });
    }

    let mut info = MemberInfo {
        has_acknowledged: false,
        promoting: current.voters_and_promoting().contains(&id),
        replaces: id,
        ..info.clone()
    };
    if let Some(address) = request.address {
        address.clone_into(&mut info.member.address);
    }
    desired.members.insert(new_id, info);
    Ok(desired)
}

/// Handles a retry after the old ID was removed. It succeeds as long as the successor has never been started.
fn retry_replace(
    current: &ClusterMembership,
    observed: &ObservedState,
    request: RejoinCandidate<'_>,
) -> Result<ClusterMembership, MembershipRejection> {
    let gone = MembershipRejection::Gone { id: request.old };
    let found = successor(current, request.old).and_then(|id| Some((id, current.members.get(&id)?)));
    let Some((id, info)) = found else {
        return Err(gone);
    };

    if info.member.name != request.name {
        return Err(MembershipRejection::WrongIdentity { id: request.old });
    }
    if info.has_acknowledged || current.voters.contains(&id) {
        return Err(gone);
    }
    if observed.live.contains(&id) {
        return Err(MembershipRejection::StillRunning { id });
    }

    Ok(current.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Member;
    use std::collections::{BTreeMap, BTreeSet};

    fn member_info(id: NodeId) -> MemberInfo {
        MemberInfo {
            has_acknowledged: true,
            ..MemberInfo::new(Member {
                name: format!("s{id}"),
                address: format!("10.0.0.{id}:1"),
            })
        }
    }

    fn membership(voters: &[NodeId], learners: &[NodeId]) -> ClusterMembership {
        let infos: BTreeMap<_, _> = voters
            .iter()
            .chain(learners)
            .map(|id| (*id, member_info(*id)))
            .collect();
        ClusterMembership {
            members: infos,
            voters: voters.iter().copied().collect(),
            joint: false,
        }
    }

    fn observed_state(live: &[NodeId], removed: &[NodeId]) -> ObservedState {
        ObservedState {
            live: live.iter().copied().collect(),
            removed: removed.iter().copied().collect(),
            ..ObservedState::default()
        }
    }

    const S3: RejoinCandidate<'_> = RejoinCandidate {
        old: 3,
        name: "s3",
        address: None,
    };

    #[test]
    fn member_rejoins_as_a_learner_under_an_unused_id() {
        let current = membership(&[1, 2, 3], &[]);
        let desired = replace(&current, &observed_state(&[1, 2], &[4, 9]), S3).unwrap();
        assert_eq!(
            desired.voters,
            BTreeSet::from([1, 2]),
            "expected the old voter removed and its successor not yet a voter"
        );
        assert_eq!(desired.members.keys().copied().collect::<Vec<_>>(), [1, 2, 10]);
        let info = &desired.members[&10];
        assert_eq!((info.replaces, info.promoting, info.has_acknowledged), (3, true, false));
        assert_eq!(info.member, current.members[&3].member);
        assert_eq!(successor(&desired, 3), Some(10));
        assert_eq!(successor(&desired, 0), None, "0 means that a member replaces none");
        let moved = RejoinCandidate {
            address: Some("10.9.9.9:1"),
            ..S3
        };
        let desired = replace(&current, &observed_state(&[1, 2], &[]), moved).unwrap();
        assert_eq!(desired.members[&4].member.address, "10.9.9.9:1");
        let learner = replace(&membership(&[1], &[3]), &observed_state(&[1], &[]), S3).unwrap();
        assert!(
            !learner.members[&4].promoting,
            "a learner's replacement must not be promoted"
        );
    }

    #[test]
    fn rejoin_is_rejected_without_a_quorum() {
        // The voters other than 3, the reachable ones, and the quorum to report (0 if the request succeeds).
        let cases: [(&[NodeId], &[NodeId], usize); 7] = [
            (&[1, 2], &[1, 2], 0),
            // Two members lost entries at once. The other one counts as down.
            (&[1, 2], &[1], 2),
            (&[1], &[1], 2),
            (&[], &[], 1),
            (&[1, 2, 4, 5], &[1, 2, 4], 0),
            (&[1, 2, 4, 5], &[1, 2], 3),
            (&[1, 2, 4], &[1, 2], 3),
        ];
        for (others, live, needed) in cases {
            let voters: Vec<NodeId> = others.iter().copied().chain([3]).collect();
            let outcome = replace(&membership(&voters, &[]), &observed_state(live, &[]), S3);
            let rejected = MembershipRejection::TooFewReachable {
                voters: others.len(),
                present: live.len(),
                needed,
            };
            let expected = if needed == 0 { None } else { Some(rejected) };
            assert_eq!(outcome.err(), expected, "{others:?}, of which {live:?} respond");
        }
    }

    #[test]
    fn two_of_five_members_can_rejoin_in_turn() {
        let live = &[1, 2, 4];
        let first = replace(&membership(&[1, 2, 3, 4, 5], &[]), &observed_state(live, &[]), S3).unwrap();
        let fifth = RejoinCandidate {
            old: 5,
            name: "s5",
            ..S3
        };
        let second = replace(&first, &observed_state(live, &[3]), fifth).unwrap();
        assert_eq!(second.voters, BTreeSet::from([1, 2, 4]));
        assert_eq!((successor(&second, 3), successor(&second, 5)), (Some(6), Some(7)));
    }

    #[test]
    fn rejoin_requires_the_same_name_and_a_stopped_member() {
        let current = membership(&[1, 2, 3], &[]);
        let impostor = RejoinCandidate { name: "s2", ..S3 };
        assert_eq!(
            replace(&current, &observed_state(&[1, 2], &[]), impostor),
            Err(MembershipRejection::WrongIdentity { id: 3 })
        );
        assert_eq!(
            replace(&current, &observed_state(&[1, 2, 3], &[]), S3),
            Err(MembershipRejection::StillRunning { id: 3 })
        );
        let unknown = RejoinCandidate {
            old: 7,
            name: "s7",
            ..S3
        };
        assert_eq!(
            replace(&current, &observed_state(&[1, 2], &[7]), unknown),
            Err(MembershipRejection::Gone { id: 7 })
        );
    }

    #[test]
    fn rejoin_is_idempotent_until_the_new_member_has_started() {
        let done = replace(&membership(&[1, 2, 3], &[]), &observed_state(&[1, 2], &[]), S3).unwrap();
        let retry = |current: &ClusterMembership, live: &[NodeId]| replace(current, &observed_state(live, &[3]), S3);
        assert_eq!(retry(&done, &[1, 2]).as_ref(), Ok(&done));
        assert_eq!(
            retry(&done, &[1, 2, 4]),
            Err(MembershipRejection::StillRunning { id: 4 })
        );
        let impostor = RejoinCandidate { name: "s1", ..S3 };
        assert_eq!(
            replace(&done, &observed_state(&[1, 2], &[3]), impostor),
            Err(MembershipRejection::WrongIdentity { id: 3 })
        );
        let mut up = done.clone();
        up.members.get_mut(&4).unwrap().has_acknowledged = true;
        assert_eq!(
            retry(&up, &[1, 2]),
            Err(MembershipRejection::Gone { id: 3 }),
            "the old ID must stay removed"
        );
        let mut left = done;
        left.members.remove(&4);
        assert_eq!(retry(&left, &[1, 2]), Err(MembershipRejection::Gone { id: 3 }));
    }
}
