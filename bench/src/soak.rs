//! Soak test of any duration: kube-apiserver under load on three `hanse store` members, which are killed and restarted.
//!
//! ```text
//! cargo xtask soak [--minutes N] [--between SECONDS] [--seed N] [--out FILE]
//! ```
//!
//! This command builds all binaries and runs the example with their paths.

#![allow(missing_docs, reason = "a program")]

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use hanse_chaos_tests::soak::{Plan, SoakPrograms, run};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Parser)]
#[command(about = "Runs kube-apiserver under load on hanse store while members are killed, and checks consistency")]
struct Options {
    /// Path of the hanse binary
    #[arg(long)]
    hanse: PathBuf,
    /// Path of the kube-apiserver binary
    #[arg(long)]
    kube_apiserver: PathBuf,
    /// Directory for temporary data; must be on a real disk
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// Duration of the load, in minutes
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Mean interval between kills, in seconds
    #[arg(long, default_value_t = 20.0)]
    between: f64,
    /// Seed for the fault schedule and the workload
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// File to which the results are written as JSON
    #[arg(long)]
    out: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let options = Options::parse();
    ensure!(
        (0.5..=240.0).contains(&options.minutes) && (5.0..=3600.0).contains(&options.between),
        "--minutes takes 0.5 to 240, --between 5 to 3600"
    );
    let plan = Plan {
        duration: Duration::from_secs_f64(options.minutes * 60.0),
        kill_interval: Duration::from_secs_f64(options.between),
        seed: options.seed,
    };
    let tools = SoakPrograms {
        hanse: options.hanse,
        api_server: options.kube_apiserver,
        data: options.data,
    };
    let report = run(&plan, &tools).await?;
    print!("\n{}", report.table());
    if let Some(path) = options.out {
        let text = format!("{:#}\n", report.json());
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}
