//! The members of the Raft groups: founding, joining, recovery and the placement of leaders.
//!
//! - [`founding`] lets the first server bootstrap the cluster exactly once. [`join`] adds the others, and
//!   [`join_preview`] checks them beforehand.
//! - `voters` chooses the servers that vote. `groups` starts and stops the replicas of store groups.
//! - `repair` begins a new generation of a regional store group that has lost its quorum.
//! - `objects` keeps the Server objects in line with the Raft membership.
//! - `shared_settings` defines the settings that all servers must share, and reports differences.
//! - `recovery` lets a member that lost data rejoin under a new ID. [`majority_loss`] makes one survivor the only
//!   voter. `fencing` records that a store group has gone back in time, for it and for `repair`.
//! - `leader_placement` moves Raft leaders to their preferred regions, and out of drained ones.

mod fencing;
pub mod founding;
pub(crate) mod groups;
pub mod join;
pub mod join_preview;
pub(crate) mod leader_placement;
pub mod majority_loss;
pub(crate) mod objects;
pub(crate) mod recovery;
pub(crate) mod repair;
pub(crate) mod shared_settings;
pub(crate) mod voters;
