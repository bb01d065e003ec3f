//! The command line. xtask shares this file, so that it rejects a mistake before the build.

#[derive(clap::Parser)]
pub(crate) struct Arguments {
    /// The first seed [default: 1, or a new one with --record]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// The number of seeds
    #[arg(long, default_value_t = 20)]
    pub(crate) seeds: u64,
    /// Run only the first seed, and print its faults, operations and logs. RUST_LOG selects the logs
    #[arg(long, conflicts_with = "seeds")]
    pub(crate) trace: bool,
}
