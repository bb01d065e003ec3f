//! Turns the data of a stopped member into a cluster of one, after a majority was lost permanently.

use super::restore::initial_records;
use crate::codec::{self, AppliedState};
use crate::error::ConsensusError;
use crate::identity::{group_has_data, stored_groups, stored_specs};
use crate::log::erase::{erase_replica, remove_files};
use crate::log::store::log_key;
use crate::snapshot::spool::Spool;
use crate::types::{ClusterMembership, Entry, GroupId, Member, NodeId, StoredMembership, first_term, generation_of};
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_state::StoreError;
use hanse_state::engine::{Cf, SharedEngine};
use hanse_state::keys::{META_MARKER, meta_key};
use hanse_state::mvcc::Machine;
use openraft::EntryPayload;
use std::collections::BTreeMap;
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

/// Makes `member` the only voter of every group of which it has data, and erases all traces of the other groups. The
/// list of groups is forgotten too, so the server starts like one that was restored from a backup. Call
/// [`read_log_end`] first for each group with data. It is safe to repeat this after an interruption.
///
/// # Errors
///
/// Returns an error if the data cannot be read or written.
pub fn force_single_member(
    engine: &SharedEngine,
    data_dir: &Path,
    id: NodeId,
    member: &Member,
) -> Result<(), BoxError> {
    for spec in stored_specs(engine)? {
        // A replica has no data while it installs a snapshot.
        read_log_end(engine, data_dir, spec.id)?;
        if !group_has_data(engine, spec.id)? {
            erase_replica(engine, data_dir, spec.id, None)?;
        }
    }

    for group in stored_groups(engine)? {
        force_single_voter(engine, data_dir, group, id, member.clone())?;
    }
    Ok(())
}

/// Applies the rest of the log of `group`, and makes `member` its only voter. Call [`read_log_end`] first. It is safe
/// to repeat this after an interruption.
///
/// Entries that this member does not know to be committed are applied too, because the lost leader may have
/// acknowledged them on the strength of this copy.
pub(crate) fn force_single_voter(
    engine: &SharedEngine,
    data_dir: &Path,
    group: GroupId,
    id: NodeId,
    member: Member,
) -> Result<(), BoxError> {
    let machine = Machine::open(group, Arc::clone(engine))?;
    let end = visit_unapplied(engine, group, |entry, applied| {
        if let EntryPayload::Normal(proposal) = entry.payload {
            machine.apply(
                vec![codec::decode("command", proposal.command)?],
                Some(applied.encode()),
            )?;
        }
        Ok(())
    })?;

    remove_files(data_dir, group)?;
    let batch = initial_records(group, end.encode(), &BTreeMap::from([(id, member)]))?;
    Ok(engine.write(batch, true)?)
}

/// Moves a group into the terms of `generation`, after [`force_single_member`] or a restore. Members of different
/// generations reject each other's requests, so the former voters never learn of a term with which they could replace
/// this log.
///
/// # Errors
///
/// Returns an error if the data cannot be read or written.
pub fn begin_generation(
    engine: &SharedEngine,
    group: GroupId,
    generation: u16,
    voters: &BTreeMap<NodeId, Member>,
) -> Result<(), ConsensusError> {
    let mut end = visit_unapplied(engine, group, |_, _| Ok(()))?;
    let (term, index) = end.last.map_or((0, 0), |last| (last.leader_id.term, last.index));

    // The data may also be of a later generation, if the recovery has lost the record of a promotion.
    let term = if generation_of(term) == generation {
        term
    } else {
        first_term(generation)
    };
    end.last = Some(codec::log_id_from_pb(codec::pb::LogId { term, index }));

    let batch = initial_records(group, end.encode(), voters)?;
    Ok(engine.write(batch, true).map_err(StoreError::from)?)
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
    use crate::types::{LogId, MemberInfo, Membership, Proposal, ProposalId, TypeConfig};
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
        for _ in 0..2 {
            force_single_member(&engine, dir.path(), 2, &Member::default()).unwrap();
            assert_eq!((voters(), machine().revision()), ([2].into(), before + 1));
            assert_eq!(
                AppliedState::decode(machine().marker().unwrap()).unwrap().removed,
                [1, 3].into()
            );
        }
    }
}
