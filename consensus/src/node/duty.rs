//! Decides whether a server runs its replica of a group, at startup and whenever the desired groups change.

use crate::types::{GroupSpec, generation_of};

/// What a server has to do with its replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// It has no data, and needs none.
    Absent,
    /// It is a member.
    Member,
    /// It keeps running until the group has removed it.
    Leaving,
    /// Its data is from an earlier generation, and must not be served.
    Superseded,
}

impl Duty {
    /// Returns the duty of the server `name`, whose data has the given `term`.
    pub(super) fn of(spec: &GroupSpec, name: &str, term: Option<u64>) -> Self {
        match term {
            Some(term) if generation_of(term) < spec.generation => Self::Superseded,
            _ if spec.members.includes(name) => Self::Member,
            Some(_) => Self::Leaving,
            None => Self::Absent,
        }
    }

    pub(super) fn runs(self) -> bool {
        matches!(self, Self::Member | Self::Leaving)
    }
}
