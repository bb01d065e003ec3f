//! The membership of a cluster, the changes that can be requested, and the reasons to reject them.

use super::{Member, MemberInfo, Membership, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The members of a group and their voting rights.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMembership {
    /// All voters and learners.
    pub members: BTreeMap<NodeId, MemberInfo>,
    /// The voters. During joint consensus, the voters of the new configuration.
    pub voters: BTreeSet<NodeId>,
    /// True during joint consensus.
    pub joint: bool,
}

impl ClusterMembership {
    /// Converts from openraft's membership.
    pub fn from_raft(membership: &Membership) -> Self {
        let configs = membership.get_joint_config();
        Self {
            members: membership.nodes().map(|(id, info)| (*id, info.clone())).collect(),
            voters: configs.last().cloned().unwrap_or_default(),
            joint: configs.len() > 1,
        }
    }

    /// Returns the voters and the learners that are being promoted.
    pub fn voters_and_promoting(&self) -> BTreeSet<NodeId> {
        let promoting = self.members.iter().filter(|(_, info)| info.promoting);
        let promoting = promoting.map(|(id, _)| *id);
        self.voters.iter().copied().chain(promoting).collect()
    }

    /// Clears the flags that only the management group tracks. The result is the membership of the other groups.
    pub fn without_management_flags(mut self) -> Self {
        for info in self.members.values_mut() {
            info.has_acknowledged = false;
            info.promoting = false;
            info.demoting = false;
        }
        self
    }

    /// Compares memberships, ignoring the management flags and `replaces`, which no other group acts on.
    pub fn has_same_members(&self, other: &Self) -> bool {
        let bare = |membership: &Self| {
            let mut bare = membership.clone().without_management_flags();
            bare.members.values_mut().for_each(|info| info.replaces = 0);
            bare
        };
        bare(self) == bare(other)
    }

    pub(crate) fn address_taken(&self, except: NodeId, address: &str) -> bool {
        let mut others = self.members.iter().filter(|(id, _)| **id != except);
        others.any(|(_, info)| info.member.address == address)
    }
}

/// A requested membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a server under an ID that has never been used.
    Add {
        /// ID of the new member.
        id: NodeId,
        /// Name and address of the new member.
        member: Member,
        /// True if the member should remain a learner.
        learner: bool,
    },
    /// Promotes a learner to voter.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a member permanently.
    Remove(NodeId),
    /// Updates a member's address.
    Update {
        /// ID of the member.
        id: NodeId,
        /// The new address.
        address: String,
    },
}

/// Reason why a membership change is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRejection {
    /// There is no such member.
    #[error("no member has the id {id:x}")]
    NoSuchMember {
        /// The requested ID.
        id: NodeId,
    },
    /// The ID is in use or has been used before.
    #[error("the id {id:x} is or has been in use: a new server needs an id that was never used")]
    IdUsed {
        /// The requested ID.
        id: NodeId,
    },
    /// Another member has this address.
    #[error("another member has the address {address}")]
    AddressTaken {
        /// The requested address.
        address: String,
    },
    /// Only a learner can be promoted.
    #[error("member {id:x} is not a learner")]
    NotLearner {
        /// ID of the member.
        id: NodeId,
    },
    /// The learner has not caught up yet.
    #[error("member {id:x} does not have the data yet ({}): wait until it has caught up", describe_lag(*behind))]
    NotCaughtUp {
        /// ID of the learner.
        id: NodeId,
        /// Its lag in entries, or `None` if it is unreachable or has acknowledged none.
        behind: Option<u64>,
    },
    /// The maximum number of learners is reached.
    #[error("there are too many learners: promote or remove one first")]
    TooManyLearners,
    /// The member was removed, or has already rejoined under another ID.
    #[error("{id:x} is no longer a member: it was removed, or has already rejoined under another id")]
    Gone {
        /// The old ID.
        id: NodeId,
    },
    /// A server is still running under this ID.
    #[error(
        "a server with the id {id:x} is still running: stop it first, because two servers must not run under one name"
    )]
    StillRunning {
        /// The ID in use.
        id: NodeId,
    },
    /// The caller's certificate belongs to another member.
    #[error("the certificate does not belong to member {id:x}: a server can only rejoin as itself")]
    WrongIdentity {
        /// ID of the member that the request was for.
        id: NodeId,
    },
    /// A group with named members would have no quorum without the server.
    #[error(
        "store group {group} has no quorum without this server: if the server is lost for good, first run `hanse \
         store-group repair {group}`; otherwise change the voters with `hanse store-group update {group}`"
    )]
    NeededByGroup {
        /// ID of the server.
        id: NodeId,
        /// Name of the group.
        group: String,
    },
    /// Too many voters have never been started.
    #[error(
        "a quorum needs {needed} of the {voters} voters after the change, but only {present} were ever started: {} \
         too few",
        needed.saturating_sub(*present)
    )]
    TooFewStarted {
        /// Number of voters after the change.
        voters: usize,
        /// Number of these voters that have been started.
        present: usize,
        /// The quorum size.
        needed: usize,
    },
    /// Too many voters are unreachable.
    #[error(
        "a quorum needs {needed} of the {voters} voters after the change, but only {present} are reachable: {} too \
         few",
        needed.saturating_sub(*present)
    )]
    TooFewReachable {
        /// Number of voters after the change.
        voters: usize,
        /// Number of these voters that are reachable.
        present: usize,
        /// The quorum size.
        needed: usize,
    },
}

fn describe_lag(behind: Option<u64>) -> String {
    behind.map_or_else(
        || "it is unreachable".to_owned(),
        |n| format!("it is {n} entries behind"),
    )
}

/// Returns the quorum size for this number of voters.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
