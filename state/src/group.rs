//! IDs of Raft groups.

use std::fmt;

/// ID of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u32);

impl GroupId {
    /// Group 0, which stores management objects.
    pub const MANAGEMENT: Self = Self(0);
    /// Group 1, the built-in group for the key spaces of tenant clusters.
    pub const TENANTS: Self = Self(1);

    /// Returns the prefix of all engine keys of the group.
    pub const fn prefix(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
