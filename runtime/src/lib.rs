//! Infrastructure shared by all Hanse processes: clock, tasks, work queues, shutdown, configuration, telemetry,
//! certificates and sealing.
//!
//! This crate has no product logic. It is the only one that reads the clock, generates random numbers or spawns tasks.
//! Other crates take those as arguments, so they can be tested deterministically. Without the feature `server`, the
//! crate has only portable modules, for the client.
//!
//! - [`clock`], [`rng`]: injectable time and randomness.
//! - [`supervisor`], [`shutdown`]: tasks and graceful shutdown.
//! - [`cpu_shares`]: threads and budgets for parsing and rendering customers' input.
//! - [`config`], [`telemetry`], [`metrics`], [`traces`]: configuration files, logging, Prometheus metrics and tracing.
//! - [`metrics_endpoint`]: the listener that Prometheus scrapes.
//! - [`pki`], [`renewal`], [`revocation`]: certificates, their renewal, and revocation lists.
//! - [`seal`]: encryption of secrets.
//! - [`process`], [`sandbox`]: child processes, and restrictions for those that handle customers' input.
//! - [`http_client`], [`proxy`]: the HTTPS client for the CLI and for external services, and `HTTPS_PROXY`.
//! - [`download`]: verified downloads of programs.
//! - [`address`]: classification of network addresses, and allow-lists.
//! - [`fs`], [`procfs`]: atomic file writes, and information about processes from `/proc`.
//! - [`mod@format`]: the version of all stored and wire formats.
//! - [`fault_injection`]: switches for the chaos tests, which release builds do not have.
//! - [`simulation`]: the threads and sockets that the deterministic simulation replaces.
//! - [`opaque`]: a shared pointer for types that would slow the compiler down.
//! - [`rate_limiter`]: a bandwidth limit for one stream.
//! - [`backoff`], [`cache`], [`work_queue`], [`cork`]: retries, a bounded cache, a work queue and write coalescing.

pub mod address;
pub mod backoff;
pub mod cache;
pub mod clock;
pub mod config;
pub mod cork;
#[cfg(feature = "server")]
pub mod cpu_shares;
#[cfg(feature = "server")]
pub mod download;
pub mod fault_injection;
pub mod format;
pub mod fs;
pub mod http_client;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
pub mod metrics_endpoint;
pub mod opaque;
pub mod pki;
pub mod process;
#[cfg(feature = "server")]
pub mod procfs;
pub mod proxy;
pub mod rate_limiter;
pub mod renewal;
#[cfg(feature = "server")]
pub mod revocation;
pub mod rng;
#[cfg(feature = "server")]
pub mod sandbox;
pub mod seal;
pub mod shutdown;
pub mod simulation;
pub mod supervisor;
pub mod telemetry;
#[cfg(feature = "server")]
pub mod traces;
pub mod work_queue;

/// A type-erased error, as returned by tasks.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// Returns the version of Hanse that this process reports to its peers.
pub fn version() -> &'static str {
    fault_injection::simulated_version().unwrap_or(env!("CARGO_PKG_VERSION"))
}
