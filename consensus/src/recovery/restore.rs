//! Initializes Raft on data that was restored from a backup.
//!
//! The restored state is marked as applied, and its log as purged, at a position beyond any that the lost cluster can
//! have reached. An old server that returns with its data is therefore behind: it receives the restored state as a
//! snapshot and cannot win an election. All servers restored from the same backup start at the same position, so a
//! majority of them elects a leader immediately.
//!
//! A recovery and a repair start a group in the same way. Only its state machine is kept. Everything else that the
//! server has recorded about the group describes a history that has ended, and would constrain the new one.

use crate::codec::{self, AppliedState};
use crate::error::ConsensusError;
use crate::log::store::{PURGED_KEY, VOTE_KEY};
use crate::state_machine::SNAPSHOT_KEY;
use crate::types::{GroupId, LogId, Member, MemberInfo, Membership, NodeId, StoredMembership, TypeConfig, Vote};
use bytes::Bytes;
use hanse_state::engine::{Cf, WriteBatch};
use hanse_state::keys::{META_MARKER, meta_key, prefix_end};
use openraft::type_config::alias::CommittedLeaderIdOf;
use std::collections::{BTreeMap, BTreeSet};

/// Offset added to the term and the index. It exceeds what a cluster can reach between two backups.
const POSITION_OFFSET: u64 = 1_000_000_000;
/// Name prefix of all records that this crate keeps about a group.
const RAFT_RECORDS: &[u8] = b"raft/";

/// Returns the batch that replaces the log and all Raft records of `group` with those that start it with `members`.
/// `marker` is the applied state of its data. The caller writes the batch to the engine that holds the data.
///
/// # Errors
///
/// Returns an error if `marker` cannot be decoded or `members` is not a valid membership.
pub fn initial_records(
    group: GroupId,
    marker: Bytes,
    members: &BTreeMap<NodeId, Member>,
) -> Result<WriteBatch, ConsensusError> {
    let marker = Some(marker).filter(|marker| !marker.is_empty());
    let infos = members.iter().map(|(id, m)| (*id, MemberInfo::new(m.clone())));
    let voters = members.keys().copied().collect();
    records_after(group, AppliedState::decode(marker)?, voters, infos.collect())
}

/// Like [`initial_records`], for the state `before`. The `members` that are not `voters` are learners.
pub(super) fn records_after(
    group: GroupId,
    before: AppliedState,
    voters: BTreeSet<NodeId>,
    members: BTreeMap<NodeId, MemberInfo>,
) -> Result<WriteBatch, ConsensusError> {
    let (term, index) = before.last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    let term = term.saturating_add(POSITION_OFFSET);
    let index = index.saturating_add(POSITION_OFFSET);
    let last = LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(term), index);

    let ids = BTreeSet::from_iter(members.keys().copied());
    let membership = Membership::new(vec![voters], members).map_err(|error| ConsensusError::Raft {
        group,
        operation: "initialize the restored membership",
        reason: error.to_string(),
    })?;

    let mut applied = before;
    applied.change_membership(StoredMembership::new(Some(last), membership));
    applied.last = Some(last);
    // Members of the restored cluster count as new. The startup check determines whether they have data.
    applied.removed.retain(|id| !ids.contains(id));

    let mut batch = WriteBatch::new();
    let records = meta_key(group, RAFT_RECORDS);
    batch.delete_range(Cf::Meta, records.clone(), prefix_end(&records));
    batch.delete_range(Cf::Log, group.prefix().to_vec(), prefix_end(&group.prefix()));

    batch.put(Cf::Meta, meta_key(group, META_MARKER), applied.encode());
    batch.put(Cf::Meta, meta_key(group, PURGED_KEY), codec::encode_purged(&last));
    // This is a vote for no member, because no server has ID 0.
    batch.put(
        Cf::Meta,
        meta_key(group, VOTE_KEY),
        codec::encode_vote(&Vote::new(term, 0)),
    );
    // Empty members will need a snapshot.
    batch.put(Cf::Meta, meta_key(group, SNAPSHOT_KEY), Bytes::from_static(b"1"));
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_state::engine::{Engine as _, MemoryEngine, Reader as _};

    fn members(ids: &[NodeId]) -> BTreeMap<NodeId, Member> {
        let member = |id: &NodeId| Member {
            name: format!("s-{id}"),
            address: format!("h:{id}"),
        };
        ids.iter().map(|id| (*id, member(id))).collect()
    }

    #[test]
    fn restored_group_starts_beyond_every_old_position_with_the_new_members() {
        let group = GroupId::TENANTS;
        let mut old = AppliedState {
            last: Some(LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(7), 90)),
            removed: [2, 9].into(),
            ..AppliedState::default()
        };
        let voters = BTreeSet::from([1, 5]);
        let infos = members(&[1, 5])
            .into_iter()
            .map(|(id, m)| (id, MemberInfo::new(m)))
            .collect::<BTreeMap<_, _>>();
        old.change_membership(StoredMembership::new(
            None,
            Membership::new(vec![voters], infos).unwrap(),
        ));
        let engine = MemoryEngine::new();
        let mut earlier = WriteBatch::new();
        for name in ["raft/any", "m/any"] {
            earlier.put(Cf::Meta, meta_key(group, name.as_bytes()), "record");
        }
        engine.write(earlier, true).unwrap();

        let batch = initial_records(group, old.encode(), &members(&[1, 2])).unwrap();
        engine.write(batch, true).unwrap();

        let get = |name: &[u8]| engine.get(Cf::Meta, &meta_key(group, name)).unwrap();
        assert!(get(b"raft/any").is_none() && get(b"m/any").is_some());
        let applied = AppliedState::decode(get(META_MARKER)).unwrap();
        let last = applied.last.unwrap();
        assert!(last.index > POSITION_OFFSET && last.leader_id.term > POSITION_OFFSET);
        assert_eq!(codec::decode_purged(get(PURGED_KEY).unwrap()).unwrap(), last);
        assert_eq!(applied.membership.membership().voter_ids().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(
            applied.removed,
            [5, 9].into(),
            "removed IDs stay removed, except those of the new members"
        );
    }

    #[test]
    fn group_without_writes_can_be_restored() {
        assert!(initial_records(GroupId::MANAGEMENT, Bytes::new(), &members(&[3])).is_ok());
        assert!(initial_records(GroupId::MANAGEMENT, Bytes::from_static(b"x"), &members(&[3])).is_err());
    }
}
