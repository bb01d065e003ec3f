//! The read path: makes reads linearizable on any member.
//!
//! - `read_index` gets the commit index from the leader, and waits until it is applied on this member.
//! - `confirm_leadership` proves that the leader still leads.
//! - `rounds` batches and overlaps the requests of both, and `client` sends them.
//! - `metrics` counts reads and ReadIndex requests.

mod client;
pub(crate) mod confirm_leadership;
mod metrics;
pub(crate) mod read_index;
pub(crate) mod rounds;
