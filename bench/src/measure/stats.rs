//! Statistics of one benchmark run, and the comparison of all runs with the baseline system.

use super::targets::{Bound, Targets};
use anyhow::{Context as _, Result};
use hanse_e2e::usage::ResourceUsage;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Warm-up and measurement durations of a run.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// Unmeasured time in which connections are established and caches are filled.
    pub warm_up: Duration,
    /// Measured time.
    pub measured: Duration,
}

impl Window {
    /// Measures for `seconds`, after a warm-up of the same length but at most one second.
    pub fn from_seconds(seconds: f64) -> Self {
        Self {
            warm_up: Duration::from_secs_f64(seconds.min(1.0)),
            measured: Duration::from_secs_f64(seconds),
        }
    }
}

/// Statistics of one run of a workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunStats {
    /// Responses per second, or delivered events per second for a watch workload.
    pub per_second: f64,
    /// Median latency, in milliseconds.
    pub p50: f64,
    /// 99th percentile latency, in milliseconds.
    pub p99: f64,
    /// Maximum latency, in milliseconds.
    pub max: f64,
    /// Longest time in which no client got a response, in milliseconds. Zero if the workload does not measure it.
    #[serde(default)]
    pub silence: f64,
    /// Number of failed requests.
    pub errors: u64,
    /// Server CPU time per response, in microseconds.
    pub server_micros: f64,
    /// Peak resident memory of the servers, in MiB.
    #[serde(default)]
    pub memory_mib: u64,
}

impl RunStats {
    /// Computes the statistics of `latencies`, which were measured over `window`.
    pub fn from_latencies(mut latencies: Vec<Duration>, window: Duration, errors: u64, used: ResourceUsage) -> Self {
        latencies.sort_unstable();
        let millis = |quantile: f64| {
            let index = (latencies.len().saturating_sub(1) as f64 * quantile).round() as usize;
            latencies.get(index).map_or(f64::NAN, |t| t.as_secs_f64() * 1000.0)
        };
        let count = latencies.len() as f64;
        Self {
            per_second: count / window.as_secs_f64(),
            p50: millis(0.5),
            p99: millis(0.99),
            max: millis(1.0),
            silence: 0.0,
            errors,
            server_micros: used.cpu.as_secs_f64() * 1e6 / count.max(1.0),
            memory_mib: used.memory_mib,
        }
    }
}

/// Target ratios of Hanse to the baseline. `None` means that the value is only reported.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TargetRatios {
    /// Minimum throughput ratio.
    pub throughput: Option<f64>,
    /// Maximum ratio of 99th percentile latency.
    pub p99: Option<f64>,
    /// Maximum ratio of server CPU time per response.
    pub cpu: Option<f64>,
    /// Maximum ratio of server memory.
    pub memory: Option<f64>,
}

/// One row of a report: all runs of one workload on both systems.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Comparison {
    /// Title of the workload.
    pub title: String,
    /// Number of servers per system.
    pub nodes: usize,
    /// Hanse's targets.
    #[serde(skip)]
    pub aim: TargetRatios,
    /// Runs of the baseline system.
    pub peer: Vec<RunStats>,
    /// Runs of Hanse.
    pub hanse: Vec<RunStats>,
}

pub(crate) fn median_time(mut times: Vec<Duration>) -> Result<Duration> {
    times.sort();
    times.get(times.len() / 2).copied().context("nothing was timed")
}

fn median(runs: &[RunStats], metric: impl Fn(&RunStats) -> f64) -> f64 {
    let mut all: Vec<f64> = runs.iter().map(metric).collect();
    all.sort_by(f64::total_cmp);
    match all.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => all[n / 2],
        n => f64::midpoint(all[n / 2 - 1], all[n / 2]),
    }
}

fn memory(stats: &RunStats) -> f64 {
    stats.memory_mib as f64
}

impl Comparison {
    /// Returns the median of `metric` for Hanse, its median for the baseline, and their ratio.
    pub fn compare(&self, metric: impl Fn(&RunStats) -> f64 + Copy) -> (f64, f64, f64) {
        let hanse_median = median(&self.hanse, metric);
        let baseline_median = median(&self.peer, metric);
        (hanse_median, baseline_median, hanse_median / baseline_median)
    }

    /// Compares responses per second.
    pub fn throughput(&self) -> (f64, f64, f64) {
        self.compare(|f| f.per_second)
    }

    /// Compares memory, in MiB.
    pub fn memory(&self) -> (f64, f64, f64) {
        self.compare(memory)
    }

    /// Returns the total number of failed requests for Hanse and for the baseline.
    pub fn errors(&self) -> (u64, u64) {
        let sum = |runs: &[RunStats]| runs.iter().map(|f| f.errors).sum();
        (sum(&self.hanse), sum(&self.peer))
    }

    /// Describes each target and whether it was met.
    pub fn verdict(&self) -> String {
        let verdicts = self.bounded_ratios().map(|(name, ratio, bound)| {
            let result = if bound.is_met_by(ratio) { "met" } else { "missed" };
            format!("{name} {bound}: {result}")
        });
        Vec::from_iter(verdicts).join("; ")
    }

    /// Adds the targets of this workload to `targets`. `suffix` follows its title.
    pub(crate) fn check_targets(&self, suffix: &str, targets: &mut Targets) {
        for (name, ratio, bound) in self.bounded_ratios() {
            let name = format!("{}{suffix}, cluster of {} ({name} ratio)", self.title, self.nodes);
            targets.check(&name, Some(ratio), bound);
        }
    }

    /// Returns the name, the ratio to the baseline and the bound of each metric that has a target.
    fn bounded_ratios(&self) -> impl Iterator<Item = (&'static str, f64, Bound)> {
        let metrics = [
            ("rate", self.throughput(), self.aim.throughput.map(Bound::AtLeast)),
            ("p99", self.compare(|f| f.p99), self.aim.p99.map(Bound::AtMost)),
            (
                "CPU",
                self.compare(|f| f.server_micros),
                self.aim.cpu.map(Bound::AtMost),
            ),
            ("memory", self.memory(), self.aim.memory.map(Bound::AtMost)),
        ];
        metrics
            .into_iter()
            .filter_map(|(name, (_, _, ratio), bound)| Some((name, ratio, bound?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats_of(millis: &[u64], memory_mib: u64) -> RunStats {
        let latencies = millis.iter().map(|ms| Duration::from_millis(*ms)).collect();
        let used = ResourceUsage {
            cpu: Duration::from_millis(10),
            memory_mib,
        };
        RunStats::from_latencies(latencies, Duration::from_secs(2), 3, used)
    }

    #[test]
    fn stats_are_computed_from_latencies() {
        let latencies: Vec<u64> = (1..=100).rev().collect();
        let result = stats_of(&latencies, 7);
        assert_eq!(
            (result.per_second, result.p50, result.p99, result.max),
            (50.0, 51.0, 99.0, 100.0)
        );
        assert_eq!((result.errors, result.server_micros, result.memory_mib), (3, 100.0, 7));
        assert!(stats_of(&[], 0).p99.is_nan(), "nothing was measured");
    }

    #[test]
    fn comparison_uses_medians_and_reports_missed_targets() {
        let comparison = Comparison {
            aim: TargetRatios {
                throughput: Some(2.0),
                p99: Some(1.0),
                cpu: None,
                memory: Some(0.5),
            },
            peer: vec![stats_of(&[10, 10], 100), stats_of(&[10, 10, 10], 300)],
            hanse: vec![stats_of(&[1; 6], 100), stats_of(&[1; 5], 90), stats_of(&[2; 4], 120)],
            ..Comparison::default()
        };
        assert_eq!(comparison.throughput(), (2.5, 1.25, 2.0));
        assert_eq!(comparison.memory(), (100.0, 200.0, 0.5));
        assert_eq!(comparison.errors(), (9, 6));
        assert_eq!(comparison.verdict(), "rate ≥ 2: met; p99 ≤ 1: met; memory ≤ 0.5: met");
        let empty = Comparison {
            aim: comparison.aim,
            ..Comparison::default()
        };
        assert!(!empty.verdict().contains(": met"), "{}", empty.verdict());
    }
}
