//! Files and child processes. Without the feature `server`, the crate has only portable modules, for the client.
//!
//! - [`fs`]: atomic file writes.
//! - [`process`], [`sandbox`]: child processes, and restrictions for those that handle customers' input.
//! - [`procfs`]: information about processes from `/proc`.
//! - [`systemd`]: the readiness and status of a service.

pub mod fs;
pub mod process;
#[cfg(feature = "server")]
pub mod procfs;
#[cfg(feature = "server")]
pub mod sandbox;
#[cfg(feature = "server")]
pub mod systemd;
