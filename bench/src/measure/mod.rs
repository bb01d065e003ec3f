//! Shared code for benchmarks that compare Hanse with a baseline system.
//!
//! - [`figures`]: statistics of one run, and the comparison of all runs with the baseline.
//! - [`closed_loop`]: clients that each keep one request in flight.
//! - [`fan_out`]: many watchers of writes at a fixed rate.
//! - [`usage`]: CPU time and memory of the servers.
//! - [`pauses`]: detection of host pauses, which are excluded from the results.
//! - [`turn`]: scheduling priorities for load generators and servers that share CPUs.
//! - [`apart`]: CPU pinning, so that they do not share CPUs.
//! - [`table`]: tables, plots and the machine description.

pub mod apart;
pub mod closed_loop;
pub mod fan_out;
pub mod figures;
pub mod pauses;
pub mod table;
pub mod turn;
pub mod usage;

pub use closed_loop::{ClientOperation, closed_loop};
pub use figures::{Comparison, RunStats, TargetRatios, Window};
