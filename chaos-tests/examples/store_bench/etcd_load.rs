//! The works once more by `etcd-load`: a program on the `etcd-client` crate, with which the aims were set. It shares no code with this one.

use crate::foreign::output;
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::bench::{Figures, Window};
use hanse_chaos_tests::store_cluster::Cluster;
use serde::Deserialize;
use std::path::Path;
use tokio::process::Command;

/// Runs `program` on all members; `words` are its subcommand and the options of that.
pub async fn run(
    program: &Path,
    cluster: &Cluster,
    words: impl Iterator<Item = &str>,
    window: Window,
) -> Result<Figures> {
    let pids: Vec<String> = cluster.processes().iter().map(u32::to_string).collect();
    let mut command = Command::new(program);
    command.args(words);
    command.arg(format!("--endpoints={}", cluster.urls().join(",")));
    command.arg(format!("--pids={}", pids.join(",")));
    command.arg(format!("--secs={}", window.counted.as_secs_f64()));
    command.arg(format!("--warmup={}", window.warm_up.as_secs_f64()));
    let (text, used) = output(command, cluster).await?;
    let mut figures = read(&text).with_context(|| format!("etcd-load said: {text}"))?;
    figures.memory_mib = used.memory_mib;
    Ok(figures)
}

/// What it prints. The aliases and what may be missing are a watch's.
#[derive(Deserialize)]
struct Summary {
    #[serde(alias = "delivery")]
    lat: Times,
    #[serde(alias = "put_errors")]
    errors: u64,
    cpu: Cpu,
    expected: Option<u64>,
    delivered: Option<u64>,
    #[serde(default)]
    out_of_order: u64,
}

#[derive(Deserialize)]
struct Times {
    per_s: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

#[derive(Deserialize)]
struct Cpu {
    server_us_per_op: f64,
}

fn read(text: &str) -> Result<Figures> {
    let said: Summary = serde_json::from_str(text)?;
    ensure!(
        said.delivered == said.expected && said.out_of_order == 0,
        "events were lost, repeated or out of order"
    );
    Ok(Figures {
        per_second: said.lat.per_s,
        p50: said.lat.p50_ms,
        p99: said.lat.p99_ms,
        max: said.lat.max_ms,
        silence: 0.0,
        errors: said.errors,
        server_micros: said.cpu.server_us_per_op,
        memory_mib: 0,
    })
}
