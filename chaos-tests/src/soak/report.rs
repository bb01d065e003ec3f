//! Results of a soak run.

use super::VerbLatency;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Results of a run that passed all checks.
#[derive(Clone, Debug)]
pub struct Report {
    /// Seed of the plan.
    pub seed: u64,
    /// Duration of the load, in seconds.
    pub seconds: f64,
    /// Latencies by verb.
    pub latencies: Vec<VerbLatency>,
    /// Number of failed requests by cause. Their outcomes were resolved and included in the checks.
    pub errors: BTreeMap<String, usize>,
    /// Number of members that were killed and restarted.
    pub kills: usize,
    /// Longest time without an acknowledged write, in seconds.
    pub longest_write_gap: f64,
    /// Number of objects created.
    pub objects: usize,
    /// Number of those objects that had a TTL.
    pub events: usize,
    /// Total number of events and bookmarks that the reflectors received.
    pub watch_events: usize,
    /// Number of watch reconnects.
    pub reconnects: usize,
    /// Number of relists after a 410 Gone.
    pub relists: usize,
    /// Content hash, which is equal on all members.
    pub hash: u32,
}

impl Report {
    fn per_second(&self) -> f64 {
        let count: usize = self.latencies.iter().map(|line| line.count).sum();
        #[expect(clippy::cast_precision_loss, reason = "a count of requests")]
        let count = count as f64;
        count / self.seconds.max(f64::EPSILON)
    }

    /// Renders the results as a Markdown table and a summary.
    pub fn table(&self) -> String {
        let mut text = String::from("| request | acknowledged | p50 ms | p99 ms | max ms |\n|---|--:|--:|--:|--:|\n");
        for line in &self.latencies {
            let VerbLatency {
                verb,
                count,
                p50,
                p99,
                max,
            } = line;
            // Writing to a String cannot fail.
            writeln!(text, "| {verb} | {count} | {p50:.1} | {p99:.1} | {max:.0} |").ok();
        }

        let errors: Vec<String> = self
            .errors
            .iter()
            .map(|(reason, count)| format!("{count} {reason}"))
            .collect();
        let errors = if errors.is_empty() {
            "none".to_owned()
        } else {
            errors.join(", ")
        };

        write!(
            text,
            "\n{:.0} s, {:.0} requests/s, {} kills, at most {:.1} s without an acknowledged write; errors: \
             {errors}.\n{} objects, {} of them expired; watches delivered {} events across {} reconnects and {} \
             relists; content hash {:08x} on all members; seed {}.\n",
            self.seconds,
            self.per_second(),
            self.kills,
            self.longest_write_gap,
            self.objects,
            self.events,
            self.watch_events,
            self.reconnects,
            self.relists,
            self.hash,
            self.seed
        )
        .ok();
        text
    }

    /// Renders the results as JSON.
    pub fn json(&self) -> Value {
        let line = |line: &VerbLatency| json!({ "verb": line.verb, "count": line.count, "p50Ms": line.p50, "p99Ms": line.p99, "maxMs": line.max });
        json!({
            "seed": self.seed,
            "seconds": self.seconds,
            "requestsPerSecond": self.per_second(),
            "requests": self.latencies.iter().map(line).collect::<Vec<_>>(),
            "errors": self.errors,
            "kills": self.kills,
            "longestWithoutWriteSeconds": self.longest_write_gap,
            "objects": self.objects,
            "expired": self.events,
            "watchEvents": self.watch_events,
            "watchBreaks": self.reconnects,
            "relists": self.relists,
            "hash": format!("{:08x}", self.hash),
        })
    }
}
