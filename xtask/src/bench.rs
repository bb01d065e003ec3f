//! `cargo xtask bench`: builds and runs the benchmarks in `bench/`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::build::{self, Profile};
use crate::cargo;
use crate::record::{self, Record, Summary};
use crate::step;
use crate::tools::{self, kubernetes, programs};

/// Options of `cargo xtask bench`.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    record: Record,
    /// Benchmark to run
    benchmark: Benchmark,
    /// Arguments for the benchmark; `-- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

/// Benchmark. Except for `Micro`, each is a subcommand of `hanse-bench`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Benchmark {
    /// `hanse store` against etcd
    Store,
    /// The management API against kube-apiserver on etcd
    Api,
    /// Cost of a large fleet in distant regions, and its failover
    Fleet,
    /// Latency that the gateway and the tunnel add to a tenant request, against nginx
    Gateway,
    /// Speed and cost of the autoscaler's plans, and the time from a pending pod to its provider
    Nodes,
    /// Write latency of a quiet tenant while other tenants flood the store
    NoisyNeighbour,
    /// Latency of a quiet user while another user floods the gateway
    NoisyUser,
    /// Snapshot and restore of a tenant cluster, against etcdctl and etcdutl
    Snapshot,
    /// kube-apiserver on `hanse store` under sustained load, while members are killed
    Soak,
    /// Cost of many idle agents and their return after a restart, or the latency of the tunnel
    Tunnel,
    /// Latency of tenant clusters by distance, against kube-apiserver on etcd
    Wan,
    /// Microbenchmarks of the state machine and the Raft log
    Micro,
}

/// Builds what the benchmark needs and runs it.
pub(crate) fn run(options: &Options) -> Result<()> {
    ensure!(
        !options.args.iter().any(|arg| arg == "--record"),
        "put --record before the arguments of the benchmark"
    );
    let asks_for_help = options.args.iter().any(|arg| arg == "--help" || arg == "-h");
    ensure!(
        !(asks_for_help && options.record.is_requested()),
        "--help makes no run to record"
    );

    let name = options
        .benchmark
        .to_possible_value()
        .context("the benchmark has no name")?;
    let profile = match options.benchmark {
        Benchmark::Micro => "release".to_owned(),
        _ => record::build_under_test("release")?,
    };
    let name = format!("bench {}", name.get_name());
    options.record.run(&name, &options.args, &profile, |summary| {
        build_and_run(options, summary)
    })
}

fn build_and_run(options: &Options, summary: &mut Summary) -> Result<()> {
    tools::packages::install_build_packages()?;
    if options.benchmark == Benchmark::Micro {
        let mut criterion = build::command("bench", Profile::Release)?;
        criterion.args(["--package=hanse-bench", "--features=micro", "--bench=micro", "--"]);
        return step::run_visibly("the benchmark", criterion.args(&options.args));
    }

    let hanse = build::under_test(Profile::Release)?;
    let status = record::run_with_summary(prepare(&hanse, options.benchmark)?.args(&options.args), summary)?;
    ensure!(status.success(), "the benchmark failed ({status})");
    Ok(())
}

/// Runs `benchmark` against the binary `hanse`. Relative paths in `args` are relative to the checkout.
pub(crate) fn run_against(hanse: &Path, benchmark: Benchmark, args: &[String]) -> Result<()> {
    step::run_visibly("the benchmark", prepare(hanse, benchmark)?.args(args))
}

/// Installs and builds what `benchmark` needs, and returns the command that runs it against `hanse`.
fn prepare(hanse: &Path, benchmark: Benchmark) -> Result<Command> {
    kubernetes::ensure_default()?;
    programs::etcd()?;
    match benchmark {
        Benchmark::Store => drop(programs::etcd_benchmark()?),
        Benchmark::Snapshot => drop((programs::etcdctl()?, programs::etcdutl()?)),
        Benchmark::Soak => drop(programs::informer()?),
        _ => {}
    }

    let subcommand = benchmark.to_possible_value().context("the benchmark has no name")?;
    let mut command = Command::new(build::binary("hanse-bench", Profile::Release)?);
    command.current_dir(cargo::root()).env("HANSE_BIN", hanse);
    if benchmark == Benchmark::Tunnel {
        // Each connection has a receive buffer of 3 MB, of which it touches little. Once glibc has freed one, it would
        // take the next ones from its heap and clear them, so 5,000 agents that reconnect would need 30 GB.
        command.env("MALLOC_MMAP_THRESHOLD_", (2 << 20).to_string());
    }
    command.arg(subcommand.get_name());
    Ok(command)
}
