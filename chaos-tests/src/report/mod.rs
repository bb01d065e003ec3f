//! The report of a chaos run: its verdict, the checkers' results, recovery times and a timeline.

mod availability;
mod html;
mod markup;
mod recovery;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::checkers::CheckResult;
use crate::history::{CONTROLLERS, Sample};
use crate::summary::Summary;

pub use availability::{Availability, Requests};
pub use recovery::{Percentiles, Recovery, RecoverySummary};
pub use timeline::{Bucket, Series};

/// Number of violations of each checker that the text summary shows.
const MAX_PRINTED_VIOLATIONS: usize = 5;

/// Outcome of a completed run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No checker found a violation, each had evidence, and each kind of fault had an effect.
    Passed,
    /// No checker found a violation, but the run did not test what [`Report::not_run`] names.
    Partial,
    /// A checker found a violation.
    Failed,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Passed => "passed",
            Self::Partial => "partial",
            Self::Failed => "failed",
        })
    }
}

/// A kind of writes whose availability the report measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Writes {
    /// Writes to the management API.
    Management,
    /// Writes to the main tenant cluster.
    Tenant,
    /// Writes of that tenant cluster's controllers.
    Controllers,
}

impl Writes {
    fn title(self) -> &'static str {
        match self {
            Self::Management => "Management writes",
            Self::Tenant => "Tenant writes",
            Self::Controllers => "Tenant controllers",
        }
    }

    /// Returns the [`Sample::workload`] of these writes.
    pub fn workload(self) -> &'static str {
        match self {
            Self::Management => "management",
            Self::Tenant => "tenant",
            Self::Controllers => CONTROLLERS,
        }
    }
}

/// A fault, move or drain as it happened. Times are relative to the start of the history.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    /// Kind, such as `kill-region`.
    pub kind: String,
    /// Description, with the regions and parameters.
    pub description: String,
    /// Regions whose clients do not count towards recovery.
    pub regions: Vec<String>,
    /// True if it hit the region that hosted the main tenant cluster, or all regions.
    pub hits_host: bool,
    /// False if the binary lacks the fault, if other faults hid it throughout, or if the move or drain failed.
    pub had_effect: bool,
    /// Time at which the injection began.
    #[serde(rename = "startSeconds", serialize_with = "as_seconds")]
    pub start: Duration,
    /// Time at which the fault was in effect, or the move or drain was complete.
    #[serde(rename = "activeSeconds", serialize_with = "as_seconds")]
    pub active: Duration,
    /// Time at which it was healed.
    #[serde(rename = "endSeconds", serialize_with = "as_seconds")]
    pub end: Duration,
    /// Error of a move or drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Recovery of each kind of writes that ran. [`Report::new`] computes it.
    pub recovery: BTreeMap<Writes, Recovery>,
}

impl Event {
    /// Returns true if `sample` was in flight at any time between the start and the healing.
    fn overlaps(&self, sample: &Sample) -> bool {
        sample.end >= self.start && sample.start <= self.end
    }

    /// Returns true if `sample` was sent to a region that this fault had killed.
    fn has_killed_gateway_of(&self, sample: &Sample) -> bool {
        self.kind == "kill-region" && self.regions.contains(&sample.region) && self.overlaps(sample)
    }
}

fn as_seconds<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(time.as_secs_f64())
}

/// A time that a scenario measures. It does not affect the verdict.
#[derive(Clone, Debug, Serialize)]
pub struct Measurement {
    /// What was measured.
    pub name: String,
    /// Each sample.
    pub seconds: Vec<f64>,
}

/// What the runner observed, apart from the history.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// Faults, moves and drains, in the order of their start.
    pub events: Vec<Event>,
    /// Results of the checkers.
    pub checks: Vec<CheckResult>,
    /// Times that only this scenario measures.
    pub measurements: Vec<Measurement>,
    /// Number of failovers of any tenant cluster.
    pub failovers: usize,
    /// Time at which the clients were running. The time before it was spent on creating the tenant clusters.
    pub start: Duration,
    /// Time at which the last round ended.
    pub end: Duration,
}

/// Result of a chaos run. It is the content of `report.json`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Verdict. Recovery times do not affect it.
    pub verdict: Verdict,
    /// The checkers that had no evidence, and the kinds of faults that never had an effect.
    pub not_run: Vec<String>,
    /// Name of the scenario.
    pub scenario: String,
    /// Seed of the schedule and the workloads.
    pub seed: u64,
    /// Command that repeats the run. A test's own schedule has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// Time in the history at which the clients were running, in seconds.
    pub start_seconds: f64,
    /// Time from then until the end of the last round, in seconds.
    pub duration_seconds: f64,
    /// Number of requests of all workloads.
    pub requests: usize,
    /// Number of times that a whole region was killed.
    pub region_losses: usize,
    /// Number of failovers of any tenant cluster.
    pub failovers: usize,
    /// Results of the checkers.
    pub checks: Vec<CheckResult>,
    /// Times that only this scenario measures.
    pub measurements: Vec<Measurement>,
    /// Recovery times by kind of fault.
    pub recovery: Vec<RecoverySummary>,
    /// Failed and delayed requests to the main tenant cluster, by the kind of fault that hit its host.
    pub availability: BTreeMap<String, Availability>,
    /// Faults, moves and drains, in the order of their start.
    pub events: Vec<Event>,
    /// Errors and latency over time.
    pub timeline: Vec<Series>,
}

impl Report {
    /// Computes the report of a run from what the runner and the clients observed.
    pub fn new(scenario: &str, seed: u64, observations: Observations, samples: &[Sample]) -> Self {
        let Observations {
            mut events,
            checks,
            measurements,
            failovers,
            start,
            end,
        } = observations;

        let mut timeline = Vec::new();
        for writes in [Writes::Management, Writes::Tenant, Writes::Controllers] {
            let mut samples = Vec::from_iter(samples.iter().filter(|sample| sample.workload == writes.workload()));
            if samples.is_empty() {
                continue;
            }
            for event in &mut events {
                let measured = recovery::measure(event, &samples, end);
                event.recovery.insert(writes, measured);
            }

            // The samples of controllers have neither a latency nor errors.
            if writes != Writes::Controllers {
                samples.retain(|sample| !events.iter().any(|event| event.has_killed_gateway_of(sample)));
                timeline.push(Series::new(writes, &samples, start, end));
            }
        }

        let not_run = not_run(&checks, &events);
        let verdict = if checks.iter().any(|check| !check.violations.is_empty()) {
            Verdict::Failed
        } else if not_run.is_empty() {
            Verdict::Passed
        } else {
            Verdict::Partial
        };

        Self {
            verdict,
            not_run,
            scenario: scenario.to_owned(),
            seed,
            command: None,
            start_seconds: start.as_secs_f64(),
            duration_seconds: end.saturating_sub(start).as_secs_f64(),
            requests: samples.len(),
            region_losses: events.iter().filter(|event| event.kind == "kill-region").count(),
            failovers,
            checks,
            measurements,
            recovery: recovery::summarize(&events),
            availability: availability::summarize(&events, samples),
            events,
            timeline,
        }
    }

    /// Returns true if no checker found a violation, even if the run was partial.
    pub fn found_no_violation(&self) -> bool {
        self.verdict != Verdict::Failed
    }

    /// Returns the summary for the record, with the first violation of each checker.
    pub fn summary(&self) -> Summary {
        let first_violation = |check: &CheckResult| Some(format!("{}: {}", check.name, check.violations.first()?));
        Summary {
            failures: self.checks.iter().filter_map(first_violation).collect(),
            not_run: self.not_run.clone(),
            ..Summary::default()
        }
    }

    /// Returns the report as a self-contained HTML page.
    pub fn html(&self) -> String {
        html::render(self)
    }

    /// Returns the timeline as an SVG document.
    pub fn svg(&self) -> String {
        timeline::render(self)
    }

    /// Returns the verdict in words, with what did not run.
    fn conclusion(&self) -> String {
        let result = match self.verdict {
            Verdict::Passed => "passed",
            Verdict::Partial => "found no violation, but ran only in part",
            Verdict::Failed => "failed",
        };

        let mut text = format!("Scenario {} {result}.", self.scenario);
        if !self.not_run.is_empty() {
            text += &format!(" Did not run: {}.", self.not_run.join(", "));
        }
        text
    }

    fn totals(&self) -> String {
        let gaps = self
            .timeline
            .iter()
            .map(|series| format!("{} {:.1} s", series.writes.workload(), series.longest_gap_seconds));
        let measured = self
            .measurements
            .iter()
            .map(|one| format!("\n{}: {:.2?} s.", one.name, one.seconds));
        format!(
            "Seed {}, {:.0} s. Requests: {}. Faults: {}, of which {} had no effect. Region losses: {}. Failovers: {}.\n\
             Longest time without an acknowledged write: {}.{}",
            self.seed,
            self.duration_seconds,
            self.requests,
            self.events.len(),
            self.events.iter().filter(|event| !event.had_effect).count(),
            self.region_losses,
            self.failovers,
            Vec::from_iter(gaps).join(", "),
            String::from_iter(measured),
        )
    }
}

/// Names the checkers that had no evidence, and the kinds of faults that never had an effect.
fn not_run(checks: &[CheckResult], events: &[Event]) -> Vec<String> {
    let mut names = Vec::new();
    for check in checks {
        if check.checked == 0 && check.violations.is_empty() {
            names.push(format!("checker {} (no evidence)", check.name));
        }
    }

    for kind in BTreeSet::from_iter(events.iter().map(|event| &event.kind)) {
        if !events.iter().any(|event| event.kind == *kind && event.had_effect) {
            names.push(format!("fault {kind} (no effect)"));
        }
    }
    names
}

/// Formats the summary for a terminal.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<28}{:>10}{:>12}", "CHECKER", "CHECKED", "VIOLATIONS")?;
        for check in &self.checks {
            writeln!(
                f,
                "{:<28}{:>10}{:>12}",
                check.name,
                check.checked,
                check.violations.len()
            )?;
            for violation in check.violations.iter().take(MAX_PRINTED_VIOLATIONS) {
                writeln!(f, "    {violation}")?;
            }
        }

        writeln!(
            f,
            "\n{:<28}{:<12}{:>6}{:>9}{:>9}{:>9}",
            "RECOVERY FROM", "WRITES", "COUNT", "P50", "P90", "MAX"
        )?;
        for row in &self.recovery {
            let kind = format!("{}{}", row.kind, if row.hits_host { " (host)" } else { "" });
            write!(f, "{kind:<28}{:<12}{:>6}", row.writes.workload(), row.faults)?;
            if let Some(Percentiles { p50, p90, max, .. }) = row.seconds {
                write!(f, "{p50:>7.1} s{p90:>7.1} s{max:>7.1} s")?;
            }
            if row.unrecovered > 0 {
                write!(f, "  ({} never recovered)", row.unrecovered)?;
            }
            writeln!(f)?;
        }

        writeln!(
            f,
            "\n{:<28}{:>12}{:>14}{:>16}{:>16}",
            "TENANT REQUESTS DURING", "LONGEST GAP", "LONGEST WAIT", "FAILED READS", "FAILED WRITES"
        )?;
        for (kind, availability) in &self.availability {
            let [gap, wait, reads, writes] = availability.cells();
            writeln!(f, "{kind:<28}{gap:>12}{wait:>14}{reads:>16}{writes:>16}")?;
        }

        write!(f, "\n{}\n{}", self.totals(), self.conclusion())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn sample(region: &str, start: u64, end: u64, ok: bool) -> Sample {
        Sample {
            workload: "tenant".to_owned(),
            target: "main".to_owned(),
            region: region.to_owned(),
            start: Duration::from_secs(start),
            end: Duration::from_secs(end),
            ok,
        }
    }

    pub(super) fn event(region: &str) -> Event {
        Event {
            kind: "kill-region".to_owned(),
            description: format!("kill region {region}"),
            regions: vec![region.to_owned()],
            had_effect: true,
            start: Duration::from_secs(10),
            active: Duration::from_secs(11),
            end: Duration::from_secs(20),
            ..Event::default()
        }
    }

    fn report(violations: &[&str]) -> Report {
        let observations = Observations {
            events: vec![event("eu")],
            checks: vec![CheckResult {
                name: "durability".to_owned(),
                checked: 2,
                violations: violations.iter().map(ToString::to_string).collect(),
            }],
            measurements: Vec::new(),
            failovers: 1,
            start: Duration::from_secs(5),
            end: Duration::from_secs(600),
        };
        let samples = [
            sample("eu", 11, 12, false),
            sample("us", 11, 12, false),
            sample("us", 499, 500, true),
        ];
        Report::new("test", 1, observations, &samples)
    }

    #[test]
    fn violation_fails_a_run_and_slow_recovery_does_not() {
        let slow = report(&[]);
        assert_eq!(slow.verdict, Verdict::Passed);
        assert_eq!(slow.region_losses, 1);
        assert_eq!(slow.recovery[0].seconds.map(|times| times.max), Some(490.0));
        assert_eq!(serde_json::to_value(report(&["lost"])).unwrap()["verdict"], "failed");
        assert_eq!(report(&["lost"]).summary().failures, ["durability: lost"]);
    }

    #[test]
    fn verdict_names_checkers_without_evidence_and_faults_without_effect() {
        let ineffective = |kind: &str| Event {
            kind: kind.to_owned(),
            had_effect: false,
            ..event("eu")
        };
        let observations = Observations {
            events: vec![event("eu"), ineffective("kill-region"), ineffective("slow-disk")],
            checks: vec![
                CheckResult::new("watches", 5, Vec::new()),
                CheckResult::new("fencing", 0, Vec::new()),
            ],
            end: Duration::from_secs(60),
            ..Observations::default()
        };

        let report = Report::new("test", 1, observations, &[sample("us", 11, 12, true)]);

        let expected = ["checker fencing (no evidence)", "fault slow-disk (no effect)"];
        assert_eq!(report.verdict, Verdict::Partial);
        assert_eq!(report.summary().not_run, expected);
        for text in [
            report.to_string(),
            report.html(),
            serde_json::to_string(&report).unwrap(),
        ] {
            assert!(expected.iter().all(|name| text.contains(name)), "{text}");
        }
        assert!(!report.to_string().contains("passed"));
    }

    #[test]
    fn timeline_is_bounded_and_counts_every_write_to_a_living_region() {
        let report = report(&[]);
        let buckets = &report.timeline[0].buckets;
        assert!(buckets.len() <= 400);
        assert_eq!(report.timeline[0].longest_gap_seconds, 495.0);
        assert_eq!(buckets.iter().map(|bucket| bucket.failed).sum::<usize>(), 1);
        assert_eq!(buckets.iter().map(|bucket| bucket.acknowledged).sum::<usize>(), 1);
    }

    #[test]
    fn page_escapes_violations_and_loads_nothing() {
        let page = report(&["<script>"]).html();
        assert!(page.contains("&lt;script&gt;") && page.contains("kill region eu"));
        for absent in ["<script", "src=", "href=", "NaN"] {
            assert!(!page.contains(absent), "{absent}");
        }
    }
}
