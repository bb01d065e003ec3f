//! Detection of data loss, and recovery from it.
//!
//! Raft assumes that a member never forgets an acknowledged entry or a vote. A member that did must not participate
//! under its old ID.
//!
//! - `startup_check` asks the peers whether this server may participate.
//! - `peer_progress` remembers the log positions of other members, to answer that question for them.
//! - `rejoin` requests a new ID for a server that has lost data.
//! - [`restore`] initializes Raft on data from a backup.
//! - [`survivor`] continues a group from one member's data, after a majority was lost.

pub(crate) mod peer_progress;
pub(crate) mod rejoin;
pub mod restore;
pub(crate) mod startup_check;
pub mod survivor;
