//! Benchmarks the tunnel: the cost of many idle agents (`agents`), or the latency of one exchange (`latency`).
//!
//! ```text
//! cargo xtask bench tunnel [--agents N] [--idle-seconds S]
//! cargo xtask bench tunnel latency [--exchanges N] [--parallel N] [--bytes N]
//! ```

mod agents;
mod latency;

use crate::measure::Targets;

/// Options of the benchmark.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Options {
    #[command(flatten)]
    agents: agents::AgentOptions,
    #[command(subcommand)]
    other: Option<Other>,
}

#[derive(clap::Subcommand)]
enum Other {
    /// Measure the round-trip latency of one agent instead
    Latency(latency::Options),
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
pub fn run(options: Options) -> anyhow::Result<Targets> {
    match options.other {
        Some(Other::Latency(options)) => latency::run(options).map(|()| Targets::default()),
        None => tokio::runtime::Runtime::new()?.block_on(agents::measure(&options.agents)),
    }
}
