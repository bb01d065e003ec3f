//! The command line. xtask shares this file, so that it rejects a mistake before the build.

use clap::builder::RangedU64ValueParser;
use std::path::PathBuf;

/// Number of seeds of a search.
pub(crate) const DEFAULT_SEEDS: u64 = 20;

/// The names of the workloads.
const WORKLOAD_NAMES: [&str; 11] = [
    "mixed",
    "sleep",
    "placement",
    "migration",
    "allowances",
    "owners",
    "maintenance",
    "keyring",
    "standby",
    "adoption",
    "history",
];

#[derive(Clone, clap::Parser)]
pub(crate) struct Arguments {
    /// The first seed [default: 1, or a new one with --record]. Without --seeds, it runs alone and prints its trace,
    /// for which RUST_LOG selects the logs
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// The number of seeds [default: 20]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: Option<u64>,
    /// The number of operations and faults of each seed
    #[arg(long, default_value_t = 100)]
    pub(crate) steps: usize,
    /// Give every seed this mix of operations and faults
    #[arg(long, value_name = "NAME", value_parser = WORKLOAD_NAMES, conflicts_with_all = ["store_only", "budgets"])]
    pub(crate) workload: Option<String>,
    /// Run the history in this file, and print its trace
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "seeds", "steps", "workload"])]
    pub(crate) history: Option<PathBuf>,
    /// The most runs to spend on shortening the history of a failed seed
    #[arg(long, default_value_t = 100, value_name = "RUNS")]
    pub(crate) shrink: usize,
    /// Continue after a failed seed, and shorten no history
    #[arg(long, conflicts_with = "shrink")]
    pub(crate) keep_going: bool,
    /// Run the store without the controllers, with many more operations and with changes of its members
    #[arg(long, conflicts_with_all = ["history", "steps", "shrink"])]
    pub(crate) store_only: bool,
    /// Count the work of common operations with this many tenant clusters, and compare it with the budgets
    #[arg(long, value_name = "TENANTS", conflicts_with_all = ["seeds", "history", "store_only"])]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(10..=1000))]
    pub(crate) budgets: Option<usize>,
}

impl Arguments {
    /// Returns the arguments as words, without the defaults.
    pub(crate) fn to_words(&self) -> Vec<String> {
        let words = [
            self.seed.map(|seed| format!("--seed={seed}")),
            self.seeds.map(|seeds| format!("--seeds={seeds}")),
            (self.steps != 100).then(|| format!("--steps={}", self.steps)),
            self.workload.as_ref().map(|name| format!("--workload={name}")),
            self.history
                .as_ref()
                .map(|path| format!("--history={}", path.display())),
            (self.shrink != 100).then(|| format!("--shrink={}", self.shrink)),
            self.keep_going.then(|| "--keep-going".to_owned()),
            self.store_only.then(|| "--store-only".to_owned()),
            self.budgets.map(|tenants| format!("--budgets={tenants}")),
        ];
        words.into_iter().flatten().collect()
    }
}
