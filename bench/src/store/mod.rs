//! Benchmarks `hanse store` against etcd. Both get the same load, flags, file system and machine, in alternating order.
//!
//! ```text
//! cargo xtask bench store [--runs N] [--seconds S] [--kills N] [--keys N] [--degraded-only] [--etcd-load PROGRAM]
//! ```
//!
//! Both stores acknowledge a write once a majority has synced it to disk (fdatasync). Absolute results depend on the
//! machine, so compare the ratios.

mod client;
mod degraded;
mod etcd_benchmark;
mod etcd_load;
mod faults;
mod report;
mod requests;
mod slow_disk;
mod watch;
mod workloads;

use crate::measure::table::{machine, version};
use crate::measure::{Comparison, RunStats, Targets, Window};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_testkit::{hanse_binary, tool};
use report::Report;
use std::path::{Path, PathBuf};
use workloads::{WORKLOADS, Workload};

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Also run the workloads that have a target with this etcd-load binary [default: the one on PATH]
    #[arg(long)]
    etcd_load: Option<PathBuf>,
    /// Output directory for the table and the plot
    #[arg(long, default_value = "docs/bench")]
    out: PathBuf,
    /// Directory for temporary data; must be on a real disk
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// Number of runs; the store that goes first alternates
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Measured seconds per workload
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Run only the workloads with this number of members
    #[arg(long)]
    members: Option<usize>,
    /// Run only the workloads whose title contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Number of leader kills in a three-member cluster; 0 skips them
    #[arg(long, default_value_t = 20)]
    kills: usize,
    /// Skip the degraded cases: leadership transfers, a slow link or disk, and a stopped follower
    #[arg(long)]
    skip_degraded: bool,
    /// Run only the degraded cases, and write them to store-degraded.md to keep the full table
    #[arg(long, conflicts_with_all = ["skip_degraded", "members"])]
    degraded_only: bool,
    /// Number of keys for the memory and restart measurement; 0 skips it
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
#[tokio::main]
pub async fn run(mut options: Options) -> Result<Targets> {
    options.etcd_load = options.etcd_load.or_else(|| hanse_testkit::optional_tool("etcd-load"));
    ensure!(options.runs > 0, "--runs must be at least 1");
    // Fail now, not after half an hour of measurements.
    std::fs::create_dir_all(&options.out)
        .map_err(|error| anyhow::anyhow!("--out {}: {error}", options.out.display()))?;
    ensure!(
        options.seconds.is_finite() && options.seconds >= 0.5,
        "--seconds must be at least 0.5"
    );
    if let Some(program) = &options.etcd_load {
        ensure!(program.is_file(), "--etcd-load: {} does not exist", program.display());
    }

    let programs = StorePrograms {
        etcd: tool("etcd"),
        hanse: hanse_binary(),
        data: options.data.clone(),
    };
    let workloads: Vec<Workload> = WORKLOADS
        .iter()
        .filter(|w| !options.degraded_only && w.title.contains(&options.only))
        .filter(|w| options.members.is_none_or(|n| n == w.nodes))
        .copied()
        .collect();
    ensure!(
        options.degraded_only || !workloads.is_empty(),
        "no workload matches that title and number of members"
    );

    let mut report = Report {
        preface: preface(&options, &programs)?,
        lines: run_alternating(&workloads, None, &programs, &options).await?,
        ..Report::default()
    };

    if let Some(program) = &options.etcd_load {
        let with_target: Vec<Workload> = workloads.into_iter().filter(Workload::has_target).collect();
        report.by_etcd_load = run_alternating(&with_target, Some(program), &programs, &options).await?;
    }

    if !options.skip_degraded && options.members != Some(1) {
        let only = if options.degraded_only { &options.only } else { "" };
        report.degraded = degraded::run_all(&programs, Window::from_seconds(options.seconds), only).await?;
    }

    if options.kills > 0 && !options.degraded_only {
        for round_trip in faults::ROUND_TRIPS {
            println!(
                "kill -9 of the leader, {} times each, members {} ms apart",
                options.kills,
                round_trip.as_millis()
            );
            let stats = faults::FailoverStats::measure(&programs, options.kills, round_trip).await?;
            report.kills.push(stats);
        }
    }

    if options.keys > 0 && !options.degraded_only {
        println!("{} keys on one member", options.keys);
        let etcd = faults::measure_bulk(StoreKind::Etcd, &programs, options.keys).await?;
        let ours = faults::measure_bulk(StoreKind::Hanse, &programs, options.keys).await?;
        report.bulk = Some((etcd, ours));
    }

    print!("{}", report.markdown());
    report.write(&options.out)?;
    Ok(report.targets())
}

/// Performs all runs of `workloads`, using `etcd_load` as the load generator if it is given.
async fn run_alternating(
    workloads: &[Workload],
    etcd_load: Option<&Path>,
    programs: &StorePrograms,
    options: &Options,
) -> Result<Vec<Comparison>> {
    let mut lines: Vec<Comparison> = workloads.iter().map(empty_comparison).collect();
    let suffix = etcd_load.map_or("", |_| ", by etcd-load");
    for run in 0..options.runs {
        for nodes in [1, 3]
            .into_iter()
            .filter(|n| workloads.iter().any(|workload| workload.nodes == *n))
        {
            for store in run_order(run) {
                println!("run {}, {nodes} members, {}{suffix}", run + 1, store.name());
                let cluster = StoreCluster::start(store, programs, nodes).await?;
                run_workloads(&mut lines, workloads, cluster, etcd_load, options).await?;
            }
        }
    }
    Ok(lines)
}

/// Returns the order of the stores for a run. It alternates so that warm caches favour neither.
const fn run_order(run: usize) -> [StoreKind; 2] {
    if run.is_multiple_of(2) {
        [StoreKind::Etcd, StoreKind::Hanse]
    } else {
        [StoreKind::Hanse, StoreKind::Etcd]
    }
}

fn empty_comparison(workload: &Workload) -> Comparison {
    Comparison {
        title: workload.title.to_owned(),
        nodes: workload.nodes,
        aim: workload.aim,
        ..Comparison::default()
    }
}

/// Runs the workloads that match the size of the freshly started `cluster`.
async fn run_workloads(
    lines: &mut [Comparison],
    workloads: &[Workload],
    cluster: StoreCluster,
    etcd_load: Option<&Path>,
    options: &Options,
) -> Result<()> {
    let window = Window::from_seconds(options.seconds);
    let store = cluster.kind;
    let nodes = cluster.nodes();

    for (line, workload) in lines
        .iter_mut()
        .zip(workloads)
        .filter(|(_, workload)| workload.nodes == nodes)
    {
        let run = match etcd_load {
            Some(program) => workload.run_with_etcd_load(program, &cluster, window).await,
            None => workload.run(&cluster, &tool("etcd-benchmark"), window).await,
        };
        let stats: RunStats = run.with_context(|| format!("{}, {nodes} members, {}", workload.title, store.name()))?;

        println!(
            "  {:<26} {:>9.0}/s  p50 {:>7.2} ms  p99 {:>7.2} ms",
            workload.title, stats.per_second, stats.p50, stats.p99
        );
        match store {
            StoreKind::Etcd => line.peer.push(stats),
            StoreKind::Hanse => line.hanse.push(stats),
        }
    }

    // Stop gracefully, because an instrumented build writes its profile only on a clean exit.
    cluster.stop_all().await
}

fn preface(options: &Options, programs: &StorePrograms) -> Result<Vec<String>> {
    let runs = if options.degraded_only { 1 } else { options.runs };
    Ok(vec![
        format!(
            "- {} compared with {}, with the same flags.",
            version(&programs.hanse, &["version"])?,
            version(&programs.etcd, &["--version"])?
        ),
        format!("- {}; one disk for all members.", machine()),
        format!(
            "- {runs} runs of {} s per workload after a {} s warm-up, excluding host pauses; values of {} bytes.",
            options.seconds,
            Window::from_seconds(options.seconds).warm_up.as_secs_f64(),
            requests::VALUE_BYTES
        ),
    ])
}
