//! The Raft log: the entries and the vote of each group, stored in the server's engine.
//!
//! - [`store`] implements openraft's log storage.
//! - `entry_cache` keeps the most recent entries in memory.
//! - `size` tracks the size of the log, and `purge` decides how much of it to retain.
//! - [`watermark`] records how far the log has reached, so that lost entries are detected at startup.
//!   `watermark_sync` schedules its fsync.

mod entry_cache;
pub(crate) mod erase;
pub(crate) mod purge;
mod size;
pub mod store;
pub mod watermark;
pub(crate) mod watermark_sync;
