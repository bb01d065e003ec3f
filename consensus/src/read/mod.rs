//! The read path: makes reads linearizable on any member.
//!
//! - `read_index` gets the commit index from the leader, and waits until it is applied on this member.
//! - `confirm_leadership` runs the heartbeat rounds with which the leader proves that it still leads.
//! - `metrics` counts reads and ReadIndex requests.

pub(crate) mod confirm_leadership;
mod metrics;
pub(crate) mod read_index;
