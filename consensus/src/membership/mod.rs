//! Membership changes: adding, promoting, updating, removing and replacing the members of all groups.
//!
//! The rules do no I/O:
//!
//! - `validation` checks a requested change and computes the desired membership.
//! - [`replace`] does the same for a member that rejoins under a new ID.
//! - `steps` breaks the way to the desired membership into single Raft membership changes.
//!
//! The other parts run on a live cluster:
//!
//! - `manager` executes the changes on the group leaders. `cluster_view` combines the members' statuses for it.
//! - `removal` stops a server once it has been removed.

mod cluster_view;
pub(crate) mod manager;
pub(crate) mod removal;
pub mod replace;
mod steps;
mod validation;
