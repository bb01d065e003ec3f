//! Command line of `cargo xtask bench api`.

use super::{Plan, Programs};
use crate::measure::Targets;
use anyhow::Result;
use hanse_testkit::{hanse_binary, tool};
use std::path::PathBuf;

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Output directory for the table and the plot
    #[arg(long, default_value = "docs/bench")]
    out: PathBuf,
    /// Directory for temporary data; must be on a real disk
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// Number of runs; the system that goes first alternates
    #[arg(long, default_value_t = Plan::default().runs)]
    runs: usize,
    /// Measured seconds per workload
    #[arg(long, default_value_t = Plan::default().seconds)]
    seconds: f64,
    /// Concurrent clients for get, create, update and apply
    #[arg(long, default_value_t = Plan::default().clients)]
    clients: usize,
    /// Number of preloaded objects
    #[arg(long, default_value_t = Plan::default().objects)]
    objects: usize,
    /// Number of concurrent watches
    #[arg(long, default_value_t = Plan::default().watchers)]
    watchers: usize,
    /// Writes per second in the watch workload
    #[arg(long, default_value_t = Plan::default().rate)]
    rate: u32,
    /// Servers per system: 1 or 3
    #[arg(long, default_value_t = Plan::default().nodes)]
    nodes: usize,
    /// Run only the workloads whose title contains this text
    #[arg(long, default_value = "")]
    only: String,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
#[tokio::main]
pub async fn run(options: Options) -> Result<Targets> {
    let plan = Plan {
        runs: options.runs,
        seconds: options.seconds,
        clients: options.clients,
        objects: options.objects,
        watchers: options.watchers,
        rate: options.rate,
        nodes: options.nodes,
        only: options.only,
    };
    plan.check()?;

    let programs = Programs {
        hanse: hanse_binary(),
        etcd: tool("etcd"),
        kube_apiserver: tool("kube-apiserver"),
        data: options.data,
    };
    let report = super::run(&plan, &programs).await?;
    print!("\n{}", report.markdown());
    report.write(&options.out)?;

    let mut targets = Targets::default();
    for line in &report.lines {
        line.check_targets("", &mut targets);
    }
    Ok(targets)
}
