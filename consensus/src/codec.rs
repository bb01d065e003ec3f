//! Conversions between Raft types and the protobuf records that are stored and sent.
//!
//! openraft does not guarantee that its serde format is stable, so that format is never used.

use crate::error::CodecError;
use crate::types::{
    Entry, LogId, Member, MemberInfo, Membership, MembershipChange, MembershipRejection, NodeId, Proposal, ProposalId,
    StoredMembership, TypeConfig, Vote,
};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::CommittedLeaderIdOf;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Messages and records generated from `proto/consensus.proto`.
#[expect(missing_docs, clippy::allow_attributes_without_reason, reason = "generated code")]
pub mod pb {
    tonic::include_proto!("hanse.consensus.v1");
}

/// Format version of every record that this binary stores.
pub const FORMAT: u32 = hanse_base::format::VERSION;

/// Rejects a record in an unknown format, such as one written by a newer version.
pub(crate) fn check_format(item: &'static str, format: u32) -> Result<(), CodecError> {
    if format == FORMAT {
        Ok(())
    } else {
        Err(CodecError::UnknownFormat { item, format })
    }
}

fn missing(item: &'static str) -> CodecError {
    CodecError::Missing { item }
}

/// Decodes a protobuf message. `item` names it in errors.
///
/// # Errors
///
/// Returns an error if `bytes` is not a valid message.
pub fn decode<M: Message + Default>(item: &'static str, bytes: Bytes) -> Result<M, CodecError> {
    M::decode(bytes).map_err(|source| CodecError::Malformed { item, source })
}

/// Converts a log ID to protobuf.
pub fn log_id_to_pb(id: &LogId) -> pb::LogId {
    pb::LogId {
        term: id.leader_id.term,
        index: id.index,
    }
}

/// Converts a log ID from protobuf.
pub fn log_id_from_pb(id: pb::LogId) -> LogId {
    LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(id.term), id.index)
}

/// Converts a vote to protobuf.
pub fn vote_to_pb(vote: &Vote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

/// Converts a vote from protobuf.
pub fn vote_from_pb(vote: pb::Vote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.node)
    } else {
        Vote::new(vote.term, vote.node)
    }
}

/// Converts a required vote field from protobuf.
///
/// # Errors
///
/// Returns an error if the field is absent.
pub fn required_vote(vote: Option<pb::Vote>) -> Result<Vote, CodecError> {
    vote.map(vote_from_pb).ok_or_else(|| missing("vote"))
}

/// Converts member information to protobuf.
pub fn member_info_to_pb(info: &MemberInfo) -> pb::Member {
    pb::Member {
        name: info.member.name.clone(),
        address: info.member.address.clone(),
        has_acknowledged: info.has_acknowledged,
        address_updated: info.address_updated,
        promoting: info.promoting,
        demoting: info.demoting,
        replaces: info.replaces,
    }
}

/// Converts member information from protobuf.
pub fn member_info_from_pb(record: pb::Member) -> MemberInfo {
    MemberInfo {
        member: Member {
            name: record.name,
            address: record.address,
        },
        has_acknowledged: record.has_acknowledged,
        address_updated: record.address_updated,
        promoting: record.promoting,
        demoting: record.demoting,
        replaces: record.replaces,
    }
}

/// Converts a membership to protobuf.
pub fn membership_to_pb(membership: &Membership) -> pb::Membership {
    let voters = |ids: &BTreeSet<u64>| pb::membership::Voters {
        ids: ids.iter().copied().collect(),
    };
    pb::Membership {
        configs: membership.get_joint_config().iter().map(voters).collect(),
        members: membership
            .nodes()
            .map(|(id, info)| (*id, member_info_to_pb(info)))
            .collect(),
    }
}

/// Converts a membership from protobuf.
///
/// # Errors
///
/// Returns an error if the membership is invalid.
pub fn membership_from_pb(record: pb::Membership) -> Result<Membership, CodecError> {
    let configs: Vec<BTreeSet<u64>> = record
        .configs
        .into_iter()
        .map(|c| c.ids.into_iter().collect())
        .collect();
    let members: BTreeMap<u64, MemberInfo> = record
        .members
        .into_iter()
        .map(|(id, m)| (id, member_info_from_pb(m)))
        .collect();
    if configs.is_empty() && members.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, members).map_err(|error| CodecError::Invalid {
        item: "membership",
        reason: error.to_string(),
    })
}

/// Converts a stored membership to protobuf.
pub fn stored_membership_to_pb(stored: &StoredMembership) -> pb::StoredMembership {
    pb::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_pb),
        membership: Some(membership_to_pb(stored.membership())),
    }
}

/// Converts a stored membership from protobuf. An absent record is an empty membership.
///
/// # Errors
///
/// Returns an error if the membership is invalid.
pub fn stored_membership_from_pb(record: Option<pb::StoredMembership>) -> Result<StoredMembership, CodecError> {
    let Some(record) = record else {
        return Ok(StoredMembership::default());
    };
    let membership = record
        .membership
        .map(membership_from_pb)
        .transpose()?
        .unwrap_or_default();
    Ok(StoredMembership::new(record.log_id.map(log_id_from_pb), membership))
}

/// Converts a proposal to protobuf. The command's bytes are shared, not copied.
pub fn proposal_to_pb(proposal: &Proposal) -> pb::Proposal {
    pb::Proposal {
        origin: proposal.id.origin,
        sequence: proposal.id.sequence,
        command: proposal.command.clone(),
    }
}

/// Converts a proposal from protobuf.
pub fn proposal_from_pb(record: pb::Proposal) -> Proposal {
    let id = ProposalId {
        origin: record.origin,
        sequence: record.sequence,
    };
    Proposal {
        id,
        command: record.command,
    }
}

/// Converts a log entry to protobuf.
pub fn entry_to_pb(entry: &Entry) -> pb::Entry {
    let payload = match &entry.payload {
        EntryPayload::Blank => pb::entry::Payload::Blank(pb::Blank {}),
        EntryPayload::Normal(proposal) => pb::entry::Payload::Proposal(proposal_to_pb(proposal)),
        EntryPayload::Membership(membership) => pb::entry::Payload::Membership(membership_to_pb(membership)),
    };
    let id = &entry.log_id;
    pb::Entry {
        format: FORMAT,
        term: id.leader_id.term,
        index: id.index,
        payload: Some(payload),
    }
}

/// Converts a log entry from protobuf.
///
/// # Errors
///
/// Returns an error if the format is unknown, or the payload is missing or invalid.
pub fn entry_from_pb(record: pb::Entry) -> Result<Entry, CodecError> {
    check_format("log entry", record.format)?;
    let payload = match record.payload.ok_or_else(|| missing("log entry payload"))? {
        pb::entry::Payload::Blank(pb::Blank {}) => EntryPayload::Blank,
        pb::entry::Payload::Proposal(proposal) => EntryPayload::Normal(proposal_from_pb(proposal)),
        pb::entry::Payload::Membership(membership) => EntryPayload::Membership(membership_from_pb(membership)?),
    };
    Ok(Entry {
        log_id: log_id_from_pb(pb::LogId {
            term: record.term,
            index: record.index,
        }),
        payload,
    })
}

/// Decodes a stored log entry.
///
/// # Errors
///
/// Returns an error if the entry is malformed or has an unknown format.
pub fn entry_from_bytes(bytes: Bytes) -> Result<Entry, CodecError> {
    entry_from_pb(decode("log entry", bytes)?)
}

/// Progress of a state machine, as stored with every applied batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry.
    pub last: Option<LogId>,
    /// The last applied membership.
    pub membership: StoredMembership,
    /// IDs of removed members, which must never be reused. Derived from the log alone.
    pub removed: BTreeSet<NodeId>,
}

impl AppliedState {
    /// Encodes the record for storage.
    pub fn encode(&self) -> Bytes {
        let record = pb::AppliedRecord {
            format: FORMAT,
            last: self.last.as_ref().map(log_id_to_pb),
            membership: Some(stored_membership_to_pb(&self.membership)),
            removed: self.removed.iter().copied().collect(),
        };
        record.encode_to_vec().into()
    }

    /// Decodes a stored record. A missing record means that nothing has been applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the record is malformed or has an unknown format.
    pub fn decode(bytes: Option<Bytes>) -> Result<Self, CodecError> {
        let Some(bytes) = bytes else { return Ok(Self::default()) };
        let record: pb::AppliedRecord = decode("applied record", bytes)?;
        check_format("applied record", record.format)?;
        Ok(Self {
            last: record.last.map(log_id_from_pb),
            membership: stored_membership_from_pb(record.membership)?,
            removed: record.removed.into_iter().collect(),
        })
    }

    /// Records an applied membership, and adds members that left to the removed IDs.
    pub fn change_membership(&mut self, membership: StoredMembership) {
        let departed = self.membership.nodes().map(|(id, _)| *id);
        let departed = departed.filter(|id| membership.membership().get_node(id).is_none());
        self.removed.extend(departed.collect::<Vec<_>>());
        self.membership = membership;
    }
}

/// Encodes a vote for storage.
pub fn encode_vote(vote: &Vote) -> Bytes {
    pb::VoteRecord {
        format: FORMAT,
        vote: Some(vote_to_pb(vote)),
    }
    .encode_to_vec()
    .into()
}

/// Decodes a stored vote.
///
/// # Errors
///
/// Returns an error if the record is malformed or has an unknown format.
pub fn decode_vote(bytes: Bytes) -> Result<Vote, CodecError> {
    let record: pb::VoteRecord = decode("vote", bytes)?;
    check_format("vote", record.format)?;
    required_vote(record.vote)
}

/// Encodes the last purged log ID for storage.
pub fn encode_purged(id: &LogId) -> Bytes {
    pb::PurgedRecord {
        format: FORMAT,
        log_id: Some(log_id_to_pb(id)),
    }
    .encode_to_vec()
    .into()
}

/// Decodes the stored ID of the last purged entry.
///
/// # Errors
///
/// Returns an error if the record is malformed or has an unknown format.
pub fn decode_purged(bytes: Bytes) -> Result<LogId, CodecError> {
    let record: pb::PurgedRecord = decode("purged record", bytes)?;
    check_format("purged record", record.format)?;
    record
        .log_id
        .map(log_id_from_pb)
        .ok_or_else(|| missing("purged log id"))
}

/// Converts an append request to protobuf. `durable_next_index` follows the leader's last durable entry.
pub fn append_to_pb(
    group: u32,
    request: &AppendEntriesRequest<TypeConfig>,
    durable_next_index: u64,
) -> pb::AppendRequest {
    pb::AppendRequest {
        group,
        vote: Some(vote_to_pb(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_pb),
        entries: request.entries.iter().map(entry_to_pb).collect(),
        committed: request.leader_commit.as_ref().map(log_id_to_pb),
        durable_next_index,
    }
}

/// Converts an append request from protobuf.
///
/// # Errors
///
/// Returns an error if the vote is missing or an entry is invalid.
pub fn append_from_pb(message: pb::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
    Ok(AppendEntriesRequest {
        vote: required_vote(message.vote)?,
        prev_log_id: message.previous.map(log_id_from_pb),
        entries: message
            .entries
            .into_iter()
            .map(entry_from_pb)
            .collect::<Result<_, _>>()?,
        leader_commit: message.committed.map(log_id_from_pb),
    })
}

/// Converts a vote request to protobuf.
pub fn vote_request_to_pb(group: u32, request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
    pb::VoteRequest {
        group,
        vote: Some(vote_to_pb(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_pb),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Converts a vote request from protobuf.
///
/// The message does not name the leader that authorized a transfer. It is the leader of the preceding term, so the
/// transfer overrides the receiver's leader lease only if `own_vote` is for that term.
///
/// # Errors
///
/// Returns an error if the vote is missing.
pub fn vote_request_from_pb(
    message: pb::VoteRequest,
    own_vote: Option<Vote>,
) -> Result<VoteRequest<TypeConfig>, CodecError> {
    let vote = required_vote(message.vote)?;
    let previous_leader = own_vote.filter(|own| own.leader_id.term + 1 == vote.leader_id.term);
    Ok(VoteRequest {
        vote,
        last_log_id: message.last.map(log_id_from_pb),
        leadership_transfer_from: previous_leader.filter(|_| message.leadership_transfer),
    })
}

/// Converts a vote response to protobuf.
pub fn vote_reply_to_pb(reply: &VoteResponse<TypeConfig>) -> pb::VoteReply {
    pb::VoteReply {
        vote: Some(vote_to_pb(&reply.vote)),
        granted: reply.vote_granted,
        last: reply.last_log_id.as_ref().map(log_id_to_pb),
    }
}

/// Converts a vote response from protobuf.
///
/// # Errors
///
/// Returns an error if the vote is missing.
pub fn vote_reply_from_pb(message: pb::VoteReply) -> Result<VoteResponse<TypeConfig>, CodecError> {
    let last = message.last.map(log_id_from_pb);
    Ok(VoteResponse::new(required_vote(message.vote)?, last, message.granted))
}

/// Converts a leadership transfer request to protobuf.
pub fn transfer_to_pb(group: u32, request: &TransferLeaderRequest<TypeConfig>) -> pb::TransferRequest {
    pb::TransferRequest {
        group,
        from: Some(vote_to_pb(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id_to_pb),
    }
}

/// Converts a leadership transfer request from protobuf.
///
/// # Errors
///
/// Returns an error if the leader's vote is missing.
pub fn transfer_from_pb(message: pb::TransferRequest) -> Result<TransferLeaderRequest<TypeConfig>, CodecError> {
    let last = message.last.map(log_id_from_pb);
    Ok(TransferLeaderRequest::new(
        required_vote(message.from)?,
        message.to,
        last,
    ))
}

/// Converts a membership change to protobuf.
pub fn change_to_pb(change: &MembershipChange, is_retry: bool) -> pb::ChangeRequest {
    use pb::change_request::{Add, Change as C, Update};
    let change = match change.clone() {
        MembershipChange::Add { id, member, learner } => C::Add(Add {
            id,
            member: Some(member_info_to_pb(&MemberInfo::new(member))),
            learner,
        }),
        MembershipChange::Promote(id) => C::Promote(id),
        MembershipChange::Demote(id) => C::Demote(id),
        MembershipChange::Remove(id) => C::Remove(id),
        MembershipChange::Update { id, address } => C::Update(Update { id, address }),
    };
    pb::ChangeRequest {
        change: Some(change),
        is_retry,
    }
}

/// Converts a membership change from protobuf. Also returns whether the request is a retry.
///
/// # Errors
///
/// Returns an error if the change or the new member is missing.
pub fn change_from_pb(message: pb::ChangeRequest) -> Result<(MembershipChange, bool), CodecError> {
    use pb::change_request::{Add, Change as C, Update};
    let change = match message.change.ok_or_else(|| missing("membership change"))? {
        C::Add(Add { id, member, learner }) => MembershipChange::Add {
            id,
            member: member_info_from_pb(member.ok_or_else(|| missing("new member"))?).member,
            learner,
        },
        C::Promote(id) => MembershipChange::Promote(id),
        C::Demote(id) => MembershipChange::Demote(id),
        C::Remove(id) => MembershipChange::Remove(id),
        C::Update(Update { id, address }) => MembershipChange::Update { id, address },
    };
    Ok((change, message.is_retry))
}

fn to_u64(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}

/// Converts a rejection to protobuf.
pub fn rejection_to_pb(rejection: &MembershipRejection) -> pb::change_reply::Rejected {
    use pb::change_reply::{Rejected, rejected::Reason};
    let with_id = |reason: Reason, id: NodeId| Rejected {
        reason: reason.into(),
        id,
        ..Rejected::default()
    };
    let with_counts = |reason: Reason, voters: usize, present: usize, needed: usize| Rejected {
        voters: to_u64(voters),
        present: to_u64(present),
        needed: to_u64(needed),
        ..with_id(reason, 0)
    };

    match rejection {
        MembershipRejection::NoSuchMember { id } => with_id(Reason::NoSuchMember, *id),
        MembershipRejection::IdUsed { id } => with_id(Reason::IdUsed, *id),
        MembershipRejection::NotLearner { id } => with_id(Reason::NotLearner, *id),
        MembershipRejection::TooManyLearners => with_id(Reason::TooManyLearners, 0),
        MembershipRejection::Gone { id } => with_id(Reason::Gone, *id),
        MembershipRejection::StillRunning { id } => with_id(Reason::StillRunning, *id),
        MembershipRejection::WrongIdentity { id } => with_id(Reason::WrongIdentity, *id),
        MembershipRejection::NeededByGroup { id, group } => Rejected {
            group: group.clone(),
            ..with_id(Reason::NeededByGroup, *id)
        },
        MembershipRejection::AddressTaken { address } => Rejected {
            address: address.clone(),
            ..with_id(Reason::AddressTaken, 0)
        },
        MembershipRejection::NotCaughtUp { id, behind } => Rejected {
            behind: *behind,
            ..with_id(Reason::NotCaughtUp, *id)
        },
        MembershipRejection::TooFewStarted {
            voters,
            present,
            needed,
        } => with_counts(Reason::TooFewStarted, *voters, *present, *needed),
        MembershipRejection::TooFewReachable {
            voters,
            present,
            needed,
        } => with_counts(Reason::TooFewReachable, *voters, *present, *needed),
    }
}

/// Converts a rejection from protobuf. An unknown reason from a newer version becomes `TooFewReachable`, which is
/// retryable.
pub fn rejection_from_pb(message: pb::change_reply::Rejected) -> MembershipRejection {
    use pb::change_reply::rejected::Reason;
    let count = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
    let id = message.id;
    let reason = message.reason();
    let voters = count(message.voters);
    let present = count(message.present);
    let needed = count(message.needed);

    match reason {
        Reason::NoSuchMember => MembershipRejection::NoSuchMember { id },
        Reason::IdUsed => MembershipRejection::IdUsed { id },
        Reason::NotLearner => MembershipRejection::NotLearner { id },
        Reason::TooManyLearners => MembershipRejection::TooManyLearners,
        Reason::Gone => MembershipRejection::Gone { id },
        Reason::StillRunning => MembershipRejection::StillRunning { id },
        Reason::WrongIdentity => MembershipRejection::WrongIdentity { id },
        Reason::NeededByGroup => MembershipRejection::NeededByGroup {
            id,
            group: message.group,
        },
        Reason::AddressTaken => MembershipRejection::AddressTaken {
            address: message.address,
        },
        Reason::NotCaughtUp => MembershipRejection::NotCaughtUp {
            id,
            behind: message.behind,
        },
        Reason::TooFewStarted => MembershipRejection::TooFewStarted {
            voters,
            present,
            needed,
        },
        Reason::TooFewReachable | Reason::Unknown => MembershipRejection::TooFewReachable {
            voters,
            present,
            needed,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn log_id(term: u64, index: u64) -> LogId {
        log_id_from_pb(pb::LogId { term, index })
    }

    fn membership(configs: &[&[u64]]) -> Membership {
        let configs: Vec<BTreeSet<u64>> = configs.iter().map(|c| c.iter().copied().collect()).collect();
        let info = |id: &u64| MemberInfo {
            member: Member {
                name: format!("n{id}"),
                address: format!("127.0.0.{id}:1"),
            },
            has_acknowledged: *id == 2,
            address_updated: *id == 3,
            promoting: *id == 4,
            demoting: *id == 1,
            replaces: if *id == 5 { 2 } else { 0 },
        };
        let infos: BTreeMap<u64, MemberInfo> = configs.iter().flatten().map(|id| (*id, info(id))).collect();
        Membership::new(configs, infos).unwrap()
    }

    #[test]
    fn entries_of_every_kind_round_trip() {
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal {
                id: ProposalId {
                    origin: u64::MAX,
                    sequence: 9,
                },
                command: Bytes::from_static(b"command"),
            }),
            EntryPayload::Membership(membership(&[&[1, 2, 3], &[2, 3, 4]])),
            EntryPayload::Membership(Membership::default()),
        ];
        for payload in payloads {
            let entry = Entry {
                log_id: log_id(3, 7),
                payload,
            };
            let decoded = entry_from_bytes(entry_to_pb(&entry).encode_to_vec().into()).unwrap();
            assert_eq!(decoded.log_id, entry.log_id);
            assert_eq!(decoded.payload, entry.payload);
        }
    }

    #[test]
    fn newer_and_malformed_records_are_rejected() {
        let mut record = entry_to_pb(&Entry {
            log_id: log_id(1, 1),
            payload: EntryPayload::Blank,
        });
        record.format = FORMAT + 1;
        let error = entry_from_bytes(record.encode_to_vec().into()).unwrap_err();
        assert!(error.to_string().contains(&format!("format {}", FORMAT + 1)), "{error}");
        assert!(decode_vote(Bytes::from_static(b"\x08\x07")).is_err());
        assert!(matches!(
            entry_from_bytes(Bytes::from_static(b"\xff\xff")),
            Err(CodecError::Malformed { .. })
        ));
    }

    #[test]
    fn stored_records_round_trip() {
        for vote in [Vote::new(4, 2), Vote::new_committed(9, 3)] {
            assert_eq!(decode_vote(encode_vote(&vote)).unwrap(), vote);
        }
        assert_eq!(decode_purged(encode_purged(&log_id(2, 8))).unwrap(), log_id(2, 8));
        assert_eq!(AppliedState::decode(None).unwrap(), AppliedState::default());
        let applied = AppliedState {
            last: Some(log_id(5, 50)),
            membership: StoredMembership::new(Some(log_id(1, 2)), membership(&[&[1, 2]])),
            removed: BTreeSet::from([7, u64::MAX]),
        };
        assert_eq!(AppliedState::decode(Some(applied.encode())).unwrap(), applied);
    }

    #[test]
    fn changes_and_rejections_round_trip() {
        let member = Member {
            name: "n".into(),
            address: "h:1".into(),
        };
        let changes = [
            MembershipChange::Add {
                id: u64::MAX,
                member,
                learner: true,
            },
            MembershipChange::Promote(1),
            MembershipChange::Remove(2),
            MembershipChange::Update {
                id: 3,
                address: "h:2".into(),
            },
        ];
        for change in changes {
            assert_eq!(change_from_pb(change_to_pb(&change, true)).unwrap(), (change, true));
        }
        assert!(change_from_pb(pb::ChangeRequest::default()).is_err());
        let voters = 5;
        let present = 2;
        let needed = 3;
        let rejections = [
            MembershipRejection::NoSuchMember { id: 1 },
            MembershipRejection::IdUsed { id: 2 },
            MembershipRejection::AddressTaken { address: "h:1".into() },
            MembershipRejection::NotLearner { id: 3 },
            MembershipRejection::NotCaughtUp { id: 4, behind: Some(0) },
            MembershipRejection::NotCaughtUp { id: 4, behind: None },
            MembershipRejection::TooManyLearners,
            MembershipRejection::TooFewStarted {
                voters,
                present,
                needed,
            },
            MembershipRejection::TooFewReachable {
                voters,
                present,
                needed,
            },
        ];
        for rejection in rejections {
            assert_eq!(rejection_from_pb(rejection_to_pb(&rejection)), rejection);
        }
    }

    #[test]
    fn departed_members_are_recorded_as_removed() {
        let mut applied = AppliedState::default();
        let mut apply = |index, configs: &[&[u64]]| {
            applied.change_membership(StoredMembership::new(Some(log_id(1, index)), membership(configs)));
            applied.removed.iter().copied().collect::<Vec<_>>()
        };
        assert!(apply(1, &[&[1, 2, 3]]).is_empty());
        assert!(
            apply(2, &[&[1, 2, 3], &[1, 2]]).is_empty(),
            "a member must not be removed during joint consensus"
        );
        assert_eq!(apply(3, &[&[1, 2]]), [3]);
        assert_eq!(apply(4, &[&[1]]), [2, 3]);
        assert_eq!(apply(5, &[&[1, 4]]), [2, 3]);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let bytes = Bytes::from(bytes);
            let _entry = entry_from_bytes(bytes.clone()).is_ok();
            let _applied = AppliedState::decode(Some(bytes)).is_ok();
        }

        #[test]
        fn vote_messages_round_trip(term in 1u64..9, index in 0u64..9, node in any::<u64>(), committed in any::<bool>()) {
            let vote = if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) };
            let previous = Vote::new_committed(term - 1, 7);
            let leadership_transfer_from = committed.then_some(previous);
            let request = VoteRequest { vote, last_log_id: Some(log_id(term, index)), leadership_transfer_from };
            let received = |own_vote| vote_request_from_pb(vote_request_to_pb(1, &request), Some(own_vote)).unwrap();
            prop_assert_eq!(&received(previous), &request);
            prop_assert_eq!(received(Vote::new_committed(term, 7)).leadership_transfer_from, None);
            let reply = VoteResponse::<TypeConfig>::new(vote, None, committed);
            prop_assert_eq!(&vote_reply_from_pb(vote_reply_to_pb(&reply)).unwrap(), &reply);
        }
    }
}
