//! The groups that are created and removed online.

use super::{ClusterMembership, GROUPS, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Number of low bits of a term that count elections. The bits above them hold the group's generation.
const ELECTION_BITS: u32 = 48;

/// The servers that have a replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupMembers {
    /// The voters and learners of the management group.
    Mirror,
    /// The servers with these names. Names that are not in the management group are ignored.
    Named {
        /// The voters.
        voters: BTreeSet<String>,
        /// A server that receives the log, but does not vote.
        learner: Option<String>,
    },
}

/// The desired state of a group that is not built in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// ID of the group. It is at least 2, and is never reused.
    pub id: GroupId,
    /// Name in metrics and messages.
    pub name: String,
    /// The servers that have a replica.
    pub members: GroupMembers,
    /// The member that initializes the group. It is one of the first voters, and can change only to 0, for none.
    pub founder: NodeId,
    /// The latest generation ([`crate::Node::begin_generation`]), or 0 for a mirror. Replicas of earlier ones stop.
    pub generation: u16,
}

/// All that a server has been told about the groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DesiredGroups {
    pub(crate) specs: BTreeMap<GroupId, GroupSpec>,
    pub(crate) removed: BTreeSet<GroupId>,
}

impl DesiredGroups {
    /// Merges an update, which may be stale. It cannot undo a removal or a repair, or affect a built-in group.
    pub(crate) fn update(&mut self, specs: Vec<GroupSpec>, removed: BTreeSet<GroupId>) {
        for spec in specs {
            if self
                .specs
                .get(&spec.id)
                .is_none_or(|known| known.generation <= spec.generation)
            {
                self.specs.insert(spec.id, spec);
            }
        }
        self.removed
            .extend(removed.into_iter().filter(|id| !GROUPS.contains(id)));
        self.specs
            .retain(|id, _| !GROUPS.contains(id) && !self.removed.contains(id));
    }
}

impl GroupMembers {
    /// Returns true if the server `name` should have a replica.
    pub fn includes(&self, name: &str) -> bool {
        match self {
            Self::Mirror => true,
            Self::Named { voters, learner } => voters.contains(name) || learner.as_deref() == Some(name),
        }
    }

    /// Returns the group's desired membership, or `None` if `management` is changing or has none of its voters.
    pub(crate) fn resolve(&self, management: ClusterMembership) -> Option<ClusterMembership> {
        let mut desired = management.without_management_flags();
        if let Self::Named { voters, .. } = self {
            desired.members.retain(|_, info| self.includes(&info.member.name));
            let named = desired
                .members
                .iter()
                .filter(|(_, info)| voters.contains(&info.member.name));
            desired.voters = named.map(|(id, _)| *id).collect();
        }
        (!desired.joint && !desired.voters.is_empty()).then_some(desired)
    }
}

/// Returns the generation to which `term` belongs.
pub(crate) fn generation_of(term: u64) -> u16 {
    u16::try_from(term >> ELECTION_BITS).unwrap_or(u16::MAX)
}

/// Returns the lowest term of `generation`.
pub(crate) fn first_term(generation: u16) -> u64 {
    u64::from(generation) << ELECTION_BITS
}
