//! Repeats the workloads with `etcd-load`, an independent load generator built on the `etcd-client` crate. The targets
//! were set with it.

use super::etcd_benchmark::run_load_generator;
use crate::measure::{RunStats, Window};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::store_cluster::StoreCluster;
use serde::Deserialize;
use std::path::Path;
use tokio::process::Command;

/// Runs `program` against all members. `args` are its subcommand and options.
pub(super) async fn run(
    program: &Path,
    cluster: &StoreCluster,
    args: impl Iterator<Item = &str>,
    window: Window,
) -> Result<RunStats> {
    let pids: Vec<String> = cluster.pids().iter().map(u32::to_string).collect();
    let mut command = Command::new(program);
    command.args(args);
    command.arg(format!("--endpoints={}", cluster.urls().join(",")));
    command.arg(format!("--pids={}", pids.join(",")));
    command.arg(format!("--secs={}", window.measured.as_secs_f64()));
    command.arg(format!("--warmup={}", window.warm_up.as_secs_f64()));

    let (text, usage) = run_load_generator(command, cluster).await?;
    let mut stats = parse_summary(&text).with_context(|| format!("output of etcd-load: {text}"))?;
    stats.memory_mib = usage.memory_mib;
    Ok(stats)
}

/// JSON output of `etcd-load`. The aliases and optional fields are for the watch workload.
#[derive(Deserialize)]
struct Summary {
    #[serde(alias = "delivery")]
    lat: Latencies,
    #[serde(alias = "put_errors")]
    errors: u64,
    cpu: Cpu,
    expected: Option<u64>,
    delivered: Option<u64>,
    #[serde(default)]
    out_of_order: u64,
}

#[derive(Deserialize)]
struct Latencies {
    per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

#[derive(Deserialize)]
struct Cpu {
    server_us_per_op: f64,
}

fn parse_summary(text: &str) -> Result<RunStats> {
    let summary: Summary = serde_json::from_str(text)?;
    ensure!(
        summary.delivered == summary.expected && summary.out_of_order == 0,
        "events were lost, repeated or out of order"
    );
    Ok(RunStats {
        per_second: summary.lat.per_s,
        p50: summary.lat.p50_ms,
        p99: summary.lat.p99_ms,
        max: summary.lat.max_ms,
        silence: 0.0,
        errors: summary.errors,
        server_micros: summary.cpu.server_us_per_op,
        memory_mib: 0,
    })
}
