//! Continues a group from the data of one member, after a majority was lost permanently.
//!
//! The group begins a new *generation*, which is the top bits of its term. No election of an earlier generation reaches
//! those terms, and no log of an earlier generation gets a vote in them, so the lost members cannot replace its log.

use super::restore::records_after;
use crate::codec::{self, AppliedState};
use crate::error::ConsensusError;
use crate::identity::{keep_specs, stored_groups, stored_specs};
use crate::log::erase::remove_files;
use crate::log::store::{log_key, stored_vote_term};
use crate::snapshot::spool::Spool;
use crate::types::{
    ClusterMembership, Entry, GroupId, GroupMembers, MemberInfo, NodeId, StoredMembership, first_term, generation_of,
};
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_state::StoreError;
use hanse_state::engine::{Cf, SharedEngine};
use hanse_state::keys::{META_MARKER, meta_key};
use hanse_state::mvcc::Machine;
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// The end of a group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// Index of the last entry.
    pub index: u64,
    /// The latest membership. Empty if the group has no data.
    pub membership: ClusterMembership,
}

/// Reads the end of the log of `group`. Like a start of the server, this first completes an interrupted snapshot
/// installation from `data_dir` ([`crate::NodeConfig::data_dir`]).
///
/// # Errors
///
/// Returns an error if the data cannot be read, or the installation fails.
pub fn read_log_end(engine: &SharedEngine, data_dir: &Path, group: GroupId) -> Result<LogEnd, ConsensusError> {
    let spool = Spool::new(data_dir, group);
    if let Some(spooled) = spool.interrupted_install()? {
        spool.install(spooled, engine)?;
    }
    let end = visit_unapplied(engine, group, |_, _| Ok(()))?;
    Ok(LogEnd {
        index: end.last.map_or(0, |last| last.index),
        membership: ClusterMembership::from_raft(end.membership.membership()),
    })
}

/// The position of a server's copy of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCopy {
    /// Generation of its last entry.
    pub generation: u16,
    /// Term of its last entry.
    pub term: u64,
    /// Index of its last entry.
    pub index: u64,
    /// The voters in its latest membership. There are two sets during joint consensus.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
}

/// The beginning of a generation.
#[derive(Clone, Debug)]
pub struct NewGeneration {
    /// Number of the generation. It must be later than that of any member.
    pub number: u16,
    /// The highest index in the logs of the other `members`, if they keep their logs until they get a snapshot.
    pub highest_index: u64,
    /// The only voter.
    pub voter: NodeId,
    /// The voter and the learners.
    pub members: BTreeMap<NodeId, MemberInfo>,
}

/// Returns the position of this server's copy of `group`, whether or not its replica runs.
///
/// # Errors
///
/// Returns an error if the data cannot be read.
pub fn stored_copy(engine: &SharedEngine, group: GroupId) -> Result<Option<StoredCopy>, ConsensusError> {
    let end = visit_unapplied(engine, group, |_, _| Ok(()))?;
    Ok(end.last.map(|last| StoredCopy {
        generation: generation_of(last.leader_id.term),
        term: last.leader_id.term,
        index: last.index,
        voter_sets: Vec::from_iter(end.membership.membership().get_joint_config().iter().cloned()),
    }))
}

/// Returns the latest generation of `group` in which this server has taken part, even if it has erased its replica.
///
/// # Errors
///
/// Returns an error if the vote cannot be read.
pub fn stored_generation(engine: &SharedEngine, group: GroupId) -> Result<u16, ConsensusError> {
    Ok(generation_of(stored_vote_term(engine, group)?))
}

/// Returns the groups with the members of the management group of which this stopped server has data.
///
/// # Errors
///
/// Returns an error if the data cannot be read.
pub fn stored_mirrors(engine: &SharedEngine, data_dir: &Path) -> Result<BTreeSet<GroupId>, ConsensusError> {
    let mut named = BTreeSet::new();
    for spec in stored_specs(engine)? {
        if spec.members == GroupMembers::Mirror {
            // A replica has no data while it installs a snapshot.
            read_log_end(engine, data_dir, spec.id)?;
        } else {
            named.insert(spec.id);
        }
    }
    Ok(&stored_groups(engine)? - &named)
}

/// Applies the rest of the log of a stopped replica. Call [`read_log_end`] first. It is safe to repeat this.
///
/// Entries that this member does not know to be committed are applied too, because the lost leader may have
/// acknowledged them on the strength of this copy. The replica must therefore not start in the same generation again.
///
/// # Errors
///
/// Returns an error if the data cannot be read or written.
pub fn apply_log(engine: &SharedEngine, group: GroupId) -> Result<(), BoxError> {
    let machine = Machine::open(group, Arc::clone(engine))?;
    visit_unapplied(engine, group, |entry, applied| {
        if let EntryPayload::Normal(proposal) = entry.payload {
            machine.apply(
                vec![codec::decode("command", proposal.command)?],
                Some(applied.encode()),
            )?;
        }
        Ok(())
    })?;
    Ok(())
}

/// Discards the log of a stopped replica, and starts `generation` from its state. Call [`apply_log`] first.
///
/// # Errors
///
/// Returns an error if the data cannot be read or written.
pub fn begin_generation(
    engine: &SharedEngine,
    data_dir: &Path,
    group: GroupId,
    generation: &NewGeneration,
) -> Result<(), BoxError> {
    let mut end = visit_unapplied(engine, group, |_, _| Ok(()))?;
    let term = first_term(generation.number);
    let index = end.last.map_or(0, |last| last.index).max(generation.highest_index);
    end.last = Some(codec::log_id_from_pb(codec::pb::LogId { term, index }));

    let voters = BTreeSet::from([generation.voter]);
    let mut batch = records_after(group, end, voters, generation.members.clone())?;
    if group == GroupId::MANAGEMENT {
        keep_specs(engine, &mut batch)?;
    }

    remove_files(data_dir, group)?;
    Ok(engine.write(batch, true)?)
}

/// Calls `visit` with each entry that has not been applied, and with the state after it. Returns the final state.
fn visit_unapplied(
    engine: &SharedEngine,
    group: GroupId,
    mut visit: impl FnMut(Entry, &AppliedState) -> Result<(), ConsensusError>,
) -> Result<AppliedState, ConsensusError> {
    let get = |family, key: &[u8]| -> Result<Option<Bytes>, StoreError> { Ok(engine.get(family, key)?) };
    let mut state = AppliedState::decode(get(Cf::Meta, &meta_key(group, META_MARKER))?)?;
    while let Some(raw) = get(Cf::Log, &log_key(group, state.last.map_or(0, |last| last.index + 1)))? {
        let entry = codec::entry_from_bytes(raw)?;
        if Some(entry.log_id) < state.last {
            // A snapshot from a later term has superseded the rest of the log.
            break;
        }
        state.last = Some(entry.log_id);
        if let EntryPayload::Membership(membership) = &entry.payload {
            state.change_membership(StoredMembership::new(state.last, membership.clone()));
        }
        visit(entry, &state)?;
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LogId, Membership, Proposal, ProposalId, TypeConfig};
    use hanse_state::KeySpace;
    use hanse_state::engine::{MemoryEngine, WriteBatch};
    use hanse_state::pb::{self, command::command::Op, request_op::Request};
    use openraft::type_config::alias::CommittedLeaderIdOf;
    use prost::Message as _;

    #[test]
    fn unapplied_entries_are_applied_once_and_the_other_members_are_removed() {
        let group = GroupId::MANAGEMENT;
        let dir = tempfile::tempdir().unwrap();
        let engine: SharedEngine = Arc::new(MemoryEngine::new());

        let put = Request::RequestPut(pb::PutRequest {
            key: "key".into(),
            ..Default::default()
        });
        let txn = Op::Txn(pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(put) }],
            ..Default::default()
        });
        let members = BTreeMap::from([1, 2, 3].map(|id| (id, MemberInfo::default())));
        let payloads = [
            EntryPayload::Membership(Membership::new(vec![[1, 2, 3].into()], members).unwrap()),
            EntryPayload::Normal(Proposal {
                id: ProposalId { origin: 1, sequence: 1 },
                command: Machine::command(0, &KeySpace::Registry, None, txn)
                    .encode_to_vec()
                    .into(),
            }),
        ];

        let mut batch = WriteBatch::new();
        for (index, payload) in (0..).zip(payloads) {
            let log_id = LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(1), index);
            let entry = codec::entry_to_pb(&Entry { log_id, payload });
            batch.put(Cf::Log, log_key(group, index), entry.encode_to_vec());
        }
        engine.write(batch, true).unwrap();

        let machine = || Machine::open(group, Arc::clone(&engine)).unwrap();
        let voters = || read_log_end(&engine, dir.path(), group).unwrap().membership.voters;
        let before = machine().revision();
        assert_eq!(voters(), [1, 2, 3].into());
        assert_eq!(machine().revision(), before);

        for number in 1..=2 {
            let generation = NewGeneration {
                number,
                highest_index: 0,
                voter: 2,
                members: BTreeMap::from([2, 3].map(|id| (id, MemberInfo::default()))),
            };
            apply_log(&engine, group).unwrap();
            begin_generation(&engine, dir.path(), group, &generation).unwrap();

            assert_eq!((voters(), machine().revision()), ([2].into(), before + 1));
            assert_eq!(stored_generation(&engine, group).unwrap(), number);
            assert_eq!(stored_copy(&engine, group).unwrap().unwrap().generation, number);
            assert_eq!(
                AppliedState::decode(machine().marker().unwrap()).unwrap().removed,
                [1].into()
            );
        }
    }
}
