//! Benchmarks the management API against kube-apiserver on etcd. Both get the same load on the same machine, in
//! alternating order.
//!
//! ```text
//! cargo xtask bench api [--runs N] [--seconds S] [--clients N] [--objects N] [--watchers N] [--rate N] [--nodes N]
//! ```
//!
//! This command builds all binaries and runs the example with their paths. Absolute results depend on the machine, so
//! compare the ratios.

use anyhow::Result;
use clap::Parser;
use hanse_chaos_tests::api_bench::{Plan, Programs, run};
use hanse_testkit::tool;
use std::path::PathBuf;

#[derive(Parser)]
#[command(about = "Benchmarks hanse server against kube-apiserver and writes a table and a plot")]
struct Options {
    /// Path of the hanse binary
    #[arg(long)]
    hanse: PathBuf,
    /// Path of the kube-apiserver binary
    #[arg(long)]
    kube_apiserver: PathBuf,
    /// Path of the etcd binary; defaults to the one next to kube-apiserver
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Output directory for the table and the plot
    #[arg(long)]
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

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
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
    let sibling = options.kube_apiserver.with_file_name("etcd");
    let etcd = match options.etcd {
        Some(etcd) => etcd,
        None if sibling.is_file() => sibling,
        None => tool("etcd"),
    };
    let programs = Programs {
        hanse: options.hanse,
        etcd,
        kube_apiserver: options.kube_apiserver,
        data: options.data,
    };
    let report = run(&plan, &programs).await?;
    print!("\n{}", report.markdown());
    report.write(&options.out)
}
