//! Infrastructure shared by all Hanse processes: clock, tasks, work queues, shutdown, configuration, telemetry,
//! certificates and sealing.
//!
//! This crate has no product logic. It is the only one that reads the clock, generates random numbers or spawns tasks.
//! Other crates take those as arguments, so they can be tested deterministically.

pub mod backoff;
pub mod clock;
pub mod config;
pub mod cork;
pub mod lanes;
pub mod meter;
pub mod pki;
pub mod queue;
pub mod recent;
pub mod revocation;
pub mod rng;
pub mod seal;
pub mod shutdown;
pub mod supervisor;
pub mod telemetry;

/// A type-erased error, as returned by tasks.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;
