//! Membership changes: adding, promoting, updating, removing and replacing the members of all groups.
//!
//! The rules do no I/O:
//!
//! - `validation` checks a requested change and computes the desired membership.
//! - [`replace`] does the same for a member that rejoins under a new ID.
//!
//! `manager` executes the changes on the group leaders.

pub(crate) mod manager;
pub mod replace;
pub(crate) mod validation;
