//! The history of each tenant cluster: snapshots, each with the changes after it
//! (docs/design/backups.md#restoring-to-a-point-in-time). [`crate::Contents`] reads it.
//!
//! - `chains`: decides which chains a tenant cluster needs, which are recorded, and which expire.
//! - `planner`: the `snapshot_history` controller, which requests and deletes the snapshots, and writes the status.
//! - `archiver`: the `change_archive` controller, which runs a task for each chain that is recorded.
//! - `feed`, `recording`: receive the changes of a chain, and give them their times.
//! - `writer`: stores them.

mod archiver;
mod chains;
mod feed;
mod planner;
mod recording;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use archiver::Archiver;
pub(crate) use planner::HistoryPlanner;
