//! Soak test of any duration: kube-apiserver under load on three `hanse store` members, which are killed and restarted.
//!
//! ```text
//! cargo xtask bench soak [--minutes N] [--kill-interval SECONDS] [--seed N] [--out FILE]
//! ```

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::soak::{self, Plan, SoakPrograms};
use hanse_testkit::{hanse_binary, tool};
use std::path::PathBuf;
use std::time::Duration;

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Directory for temporary data; must be on a real disk
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// Duration of the load, in minutes
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Mean interval between kills, in seconds
    #[arg(long, default_value_t = 20.0)]
    kill_interval: f64,
    /// Seed for the fault schedule and the workload
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// File to which the results are written as JSON
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Runs the soak test and prints the results.
///
/// # Errors
///
/// Returns an error if the setup fails or an invariant is violated.
#[tokio::main]
pub async fn run(options: Options) -> Result<()> {
    ensure!(
        (0.5..=240.0).contains(&options.minutes) && (5.0..=3600.0).contains(&options.kill_interval),
        "--minutes takes 0.5 to 240, --kill-interval 5 to 3600"
    );

    let plan = Plan {
        duration: Duration::from_secs_f64(options.minutes * 60.0),
        kill_interval: Duration::from_secs_f64(options.kill_interval),
        seed: options.seed,
    };
    let tools = SoakPrograms {
        hanse: hanse_binary(),
        api_server: tool("kube-apiserver"),
        data: options.data,
    };
    let report = soak::run(&plan, &tools).await?;

    print!("\n{}", report.table());
    if let Some(path) = options.out {
        let text = format!("{:#}\n", report.json());
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}
