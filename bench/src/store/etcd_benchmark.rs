//! Runs etcd's own `benchmark` tool, unmodified, as an independent load generator.

use super::requests::VALUE_BYTES;
use crate::measure::RunStats;
use anyhow::{Context as _, Result};
use hanse_e2e::store_cluster::StoreCluster;
use hanse_e2e::usage::{ResourceUsage, measure_usage};
use hanse_testkit::checked_stdout;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

/// Subcommand of the `benchmark` tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Puts of random keys.
    Put,
    /// Transactions of one put.
    TxnPut,
    /// Linearizable reads of one key.
    Range,
}

/// Maximum number of connections. Additional clients share them.
const MAX_CONNECTIONS: usize = 32;
/// Size of the key space.
const KEYS: u32 = 100_000;
/// Assumed requests per second. The tool takes a request count instead of a duration, and this converts between them.
const ASSUMED_RATE: f64 = 5_000.0;
/// Time after which the tool is considered hung.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

impl Operation {
    fn args(self) -> Vec<String> {
        let keys = format!("--key-space-size={KEYS}");
        let value = format!("--val-size={VALUE_BYTES}");
        let key_size = "--key-size=32".to_owned();
        match self {
            Self::Put => vec!["put".to_owned(), key_size, keys, value],
            Self::TxnPut => vec!["txn-put".to_owned(), key_size, keys, value],
            Self::Range => vec![
                "range".to_owned(),
                "/benchmark".to_owned(),
                "--consistency=l".to_owned(),
            ],
        }
    }
}

/// Runs `program` against all members, for roughly `duration`.
pub(super) async fn run(
    program: &Path,
    cluster: &StoreCluster,
    operation: Operation,
    clients: usize,
    duration: Duration,
) -> Result<RunStats> {
    let total = (ASSUMED_RATE * duration.as_secs_f64()) as u64;
    let mut command = Command::new(program);
    command.args(operation.args());
    command.arg(format!("--endpoints={}", cluster.urls().join(",")));
    command.arg(format!("--clients={clients}"));
    command.arg(format!("--conns={}", clients.min(MAX_CONNECTIONS)));
    command.arg(format!("--total={total}"));

    let (text, usage) = run_load_generator(command, cluster).await?;
    let mut stats = parse_summary(&text).with_context(|| format!("output of etcd's benchmark:\n{text}"))?;
    stats.server_micros = usage.cpu.as_secs_f64() * 1e6 / total.max(1) as f64;
    stats.memory_mib = usage.memory_mib;
    Ok(stats)
}

/// Runs a load generator. Returns its output and the members' resource usage meanwhile.
pub(super) async fn run_load_generator(
    mut command: Command,
    cluster: &StoreCluster,
) -> Result<(String, ResourceUsage)> {
    let name = command.as_std().get_program().display().to_string();
    let run = tokio::time::timeout(RUN_TIMEOUT, command.kill_on_drop(true).output());
    let (output, usage) = measure_usage(&cluster.pids(), run).await;
    let output = output
        .with_context(|| format!("{name} timed out"))?
        .with_context(|| format!("run {name}"))?;
    Ok((checked_stdout(&name, output)?, usage))
}

/// Parses the tool's summary.
fn parse_summary(text: &str) -> Result<RunStats> {
    let after = |prefix: &str| -> Result<f64> {
        let found = text.lines().find_map(|line| line.trim_start().strip_prefix(prefix));
        let found = found.with_context(|| format!("no line starts with {prefix:?}"))?;
        let number = found.split_whitespace().next().unwrap_or_default();
        number
            .parse()
            .with_context(|| format!("{prefix} is {number:?}, which is not a number"))
    };
    let errors = text.split_once("Error distribution:").map_or("", |(_, errors)| errors);
    let count = |line: &str| {
        let (count, _) = line.trim_start().strip_prefix('[')?.split_once(']')?;
        count.parse::<u64>().ok()
    };
    Ok(RunStats {
        per_second: after("Requests/sec:")?,
        p50: after("50% in")? * 1000.0,
        p99: after("99% in")? * 1000.0,
        max: after("Slowest:")? * 1000.0,
        errors: errors.lines().filter_map(count).sum(),
        ..RunStats::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUMMARY: &str = "
Summary:
  Total:\t3.2502 secs.
  Slowest:\t0.3461 secs.
  Fastest:\t0.0014 secs.
  Requests/sec:\t153.8354

Response time histogram:
  0.0014 [1]\t|
  0.0359 [269]\t|∎∎

Latency distribution:
  25% in 0.0103 secs.
  50% in 0.0333 secs.
  99% in 0.3075 secs.
";

    #[test]
    fn summary_is_parsed() {
        let parsed = parse_summary(SUMMARY).unwrap();
        let expected = RunStats {
            per_second: 153.8354,
            p50: 0.0333 * 1000.0,
            p99: 307.5,
            max: 346.1,
            ..RunStats::default()
        };
        assert_eq!(parsed, expected);
        let failed = format!("{SUMMARY}\nError distribution:\n  [3]\tetcdserver: too many requests\n  [2]\tother\n");
        assert_eq!(parse_summary(&failed).unwrap().errors, 5);
        let error = parse_summary("Summary:\n").unwrap_err().to_string();
        assert!(error.contains("Requests/sec"), "{error}");
        assert!(parse_summary(&SUMMARY.replace("153.8354", "many")).is_err());
    }
}
