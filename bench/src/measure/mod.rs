//! Shared code for benchmarks that compare Hanse with a baseline system.
//!
//! - [`stats`]: statistics of one run, and the comparison of all runs with the baseline.
//! - [`closed_loop()`]: clients that each keep one request in flight.
//! - [`fan_out`]: many watchers of writes at a fixed rate.
//! - [`pauses`]: detection of host pauses, which are excluded from the results.
//! - [`priority`]: scheduling priorities for load generators and servers that share CPUs.
//! - [`cpu_affinity`]: CPU pinning, so that they do not share CPUs.
//! - [`table`]: tables, plots and the machine description.
//! - [`targets`]: whether the measurements meet their targets.
//! - `curves`: results that depend on one variable.
//! - `requests`: creates objects and waits for them.

pub mod closed_loop;
pub mod cpu_affinity;
pub(crate) mod curves;
pub mod fan_out;
pub mod pauses;
pub mod priority;
pub(crate) mod requests;
pub mod stats;
pub mod table;
pub mod targets;

pub use closed_loop::{ClientOperation, closed_loop};
pub use stats::{Comparison, RunStats, TargetRatios, Window};
pub use targets::Targets;
