//! Snapshots: the transfer of a group's applied state to a member that needs log entries that have been purged.
//!
//! The state on disk serves as the snapshot, so taking one copies nothing. A transfer is streamed in chunks, and
//! resumes after a broken connection.
//!
//! - `format` defines the rows, chunks and checksums.
//! - [`view`] reads a consistent view of the state in chunks, and `sender` sends them.
//! - `receiver` receives the chunks. [`spool`] stores them in a file until the snapshot is verified and installed.
//! - [`metrics`] counts the transfers.

mod format;
pub mod metrics;
pub(crate) mod receiver;
pub(crate) mod sender;
pub mod spool;
pub mod view;
