//! What every Hanse process is built on: time, randomness, tasks and configuration.
//!
//! This crate has no product logic. Product crates do not read the clock, generate random numbers or spawn tasks
//! themselves. They take those from here as arguments, so they can be tested deterministically. Without the feature
//! `server`, the crate has only portable modules, for the client.
//!
//! - [`clock`], [`rng`]: injectable time and randomness.
//! - [`supervisor`], [`shutdown`]: tasks and graceful shutdown.
//! - [`cpu_shares`]: threads and budgets for parsing and rendering customers' input.
//! - [`config`]: configuration files.
//! - [`mod@format`]: the version of all stored and wire formats.
//! - [`fault_injection`]: switches for the chaos tests, which release builds do not have.
//! - [`simulation`]: the threads and sockets that the deterministic simulation replaces.
//! - [`opaque`]: a shared pointer for types that would slow the compiler down.
//! - [`rate_limiter`]: a bandwidth limit for one stream.
//! - [`backoff`], [`cache`], [`work_queue`]: retries, a bounded cache and a work queue.

pub mod backoff;
pub mod cache;
pub mod clock;
pub mod config;
#[cfg(feature = "server")]
pub mod cpu_shares;
pub mod fault_injection;
pub mod format;
pub mod opaque;
pub mod rate_limiter;
pub mod rng;
pub mod shutdown;
pub mod simulation;
pub mod supervisor;
pub mod work_queue;

/// A type-erased error, as returned by tasks.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// Returns the version of Hanse that this process reports to its peers.
pub fn version() -> &'static str {
    fault_injection::simulated_version().unwrap_or(env!("CARGO_PKG_VERSION"))
}
