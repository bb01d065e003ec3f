//! Types that all modules share: groups, members, entry payloads and the openraft type configuration.

mod groups;
mod member_keys;
mod membership;

use bytes::Bytes;
use hanse_state::pb::Outcome;
use std::fmt;
use std::sync::Arc;

pub(crate) use groups::{DesiredGroups, first_term, generation_of};
pub use groups::{GroupMembers, GroupSpec};
pub use hanse_state::keys::GroupId;
pub use member_keys::{MemberKeys, PeerKeys};
pub(crate) use membership::quorum;
pub use membership::{ClusterMembership, MembershipChange, MembershipRejection};

/// The built-in groups, which every server runs. A [`GroupSpec`] describes each further group.
pub const GROUPS: [GroupId; 2] = [GroupId::MANAGEMENT, GroupId::TENANTS];

/// Returns the name of a group in logs, thread names and file names.
pub fn group_name(group: GroupId) -> String {
    match group {
        GroupId::MANAGEMENT => "management".to_owned(),
        GroupId::TENANTS => "tenants".to_owned(),
        GroupId(other) => format!("group-{other}"),
    }
}

/// Member ID. IDs are never reused: a server that loses its data rejoins under a new one.
pub type NodeId = u64;

/// Name and address of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Server name. Its certificate must contain `hanse://server/<name>`.
    pub name: String,
    /// `host:port` of its Raft port.
    pub address: String,
}

/// A member as recorded in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// Name and address. If the server was added without a name, the name is empty until it first responds.
    pub member: Member,
    /// True once the member has acknowledged entries. It must not restart under this ID without its data.
    pub has_acknowledged: bool,
    /// True if the address was updated by a membership change. It then overrides the servers' configurations.
    pub address_updated: bool,
    /// True if this learner is promoted as soon as it has caught up. Meaningless for a voter.
    pub promoting: bool,
    /// True while this voter is demoted. A leader that completes the change must not take it for a removal.
    pub demoting: bool,
    /// ID of the member that lost log entries and rejoined as this one, or 0.
    pub replaces: NodeId,
}

impl MemberInfo {
    /// Creates the record of a newly added member.
    pub fn new(member: Member) -> Self {
        Self {
            member,
            ..Self::default()
        }
    }
}

/// This server's view of a group's leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Name and address of the leader.
    pub member: Option<Arc<Member>>,
    /// Another server that this one has voted for, and that is not yet known to have won.
    pub candidate: Option<(NodeId, Arc<Member>)>,
    /// The leader's term, or the latest term seen.
    pub term: u64,
    /// True if this server is the leader.
    pub is_local: bool,
}

/// Identifies a proposal within a group, so that the proposer recognizes it when it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProposalId {
    /// Random ID of the proposing process.
    pub origin: u64,
    /// Sequence number within that process.
    pub sequence: u64,
}

/// A command in the log. It stays encoded, and is decoded only when it is applied.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal {
    /// ID by which the proposer matches the outcome.
    pub id: ProposalId,
    /// An encoded `state::pb::Command`.
    pub command: Bytes,
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the command, because its values may contain secrets.
        write!(
            f,
            "Proposal({:x}/{}, {} bytes)",
            self.id.origin,
            self.id.sequence,
            self.command.len()
        )
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Result of applying an entry. `None` if the entry has no command or its outcome went to a local waiter.
#[derive(Clone, Default)]
pub struct ApplyResponse(pub Option<Outcome>);

impl fmt::Debug for ApplyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "ApplyResponse(..)"
        } else {
            "ApplyResponse(none)"
        })
    }
}

openraft::declare_raft_types!(
    /// The openraft type configuration, with at most one leader per term.
    pub TypeConfig:
        D = Proposal,
        R = ApplyResponse,
        NodeId = NodeId,
        Node = MemberInfo,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

/// A Raft log ID.
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// A Raft vote.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// A Raft log entry.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// A membership and the entry that set it.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// An openraft membership.
pub type Membership = openraft::Membership<NodeId, MemberInfo>;
/// Metadata of a snapshot.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
