//! Draws faults, latency and errors on one time axis, as SVG.
//!
//! The image has no background, and its colours have a contrast of at least 3:1 on both white and near-black.

use std::time::Duration;

use serde::Serialize;

use super::markup::escape;
use super::recovery::Percentiles;
use super::{Event, Report, Writes};
use crate::history::Sample;

/// Largest number of intervals in a series.
const MAX_BUCKETS: u32 = 400;
/// Shortest interval.
const MIN_BUCKET: Duration = Duration::from_millis(500);

const WIDTH: f64 = 960.0;
const LEFT: f64 = 130.0;
const PLOT_WIDTH: f64 = 810.0;
const LANE_HEIGHT: f64 = 18.0;
const LATENCY_HEIGHT: f64 = 96.0;
const ERRORS_HEIGHT: f64 = 28.0;
/// Labels of the logarithmic latency axis, one for each power of ten.
const LATENCY_LABELS: [&str; 5] = ["1 ms", "10 ms", "100 ms", "1 s", "10 s"];

const GREY: &str = "#737d8a";
const BLUE: &str = "#3b82d6";
const AMBER: &str = "#bf7d12";
const RED: &str = "#e5484d";

/// Outcomes of one kind of writes over time, through all regions that were not killed at the time.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Series {
    /// Kind of the writes.
    pub writes: Writes,
    /// Longest time of the run without an acknowledged write, in seconds, whether or not a fault was active.
    pub longest_gap_seconds: f64,
    /// Length of each interval, in seconds.
    pub bucket_seconds: f64,
    /// Consecutive intervals from [`Report::start_seconds`].
    pub buckets: Vec<Bucket>,
}

/// Writes that ended in one interval.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Bucket {
    /// Number of acknowledged writes.
    pub acknowledged: usize,
    /// Number of writes that failed or timed out.
    pub failed: usize,
    /// Latency of the acknowledged writes.
    pub latency_seconds: Option<Percentiles>,
}

/// Returns the longest time between `start` and `end` without an acknowledged write.
fn longest_gap(samples: &[&Sample], start: Duration, end: Duration) -> Duration {
    let acknowledged = samples.iter().filter(|sample| sample.ok);
    let mut times = Vec::from_iter(acknowledged.map(|sample| sample.end.max(start).min(end)));
    times.extend([start, end]);
    times.sort();

    let gaps = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
    gaps.max().unwrap_or_default()
}

impl Series {
    /// Divides the time from `start` to `end` into intervals and counts `samples` in them.
    pub(super) fn new(writes: Writes, samples: &[&Sample], start: Duration, end: Duration) -> Self {
        let duration = end.saturating_sub(start);
        let width = (duration / MAX_BUCKETS + Duration::from_nanos(1)).max(MIN_BUCKET);
        let index = |time: Duration| (time.as_nanos() / width.as_nanos()) as usize;

        let mut buckets = vec![(Vec::new(), 0); index(duration) + 1];
        for sample in samples {
            let Some((latencies, failed)) = buckets.get_mut(index(sample.end.saturating_sub(start))) else {
                continue;
            };
            if sample.ok {
                latencies.push(sample.end.saturating_sub(sample.start).as_secs_f64());
            } else {
                *failed += 1;
            }
        }

        let buckets = buckets.into_iter().map(|(latencies, failed)| Bucket {
            acknowledged: latencies.len(),
            failed,
            latency_seconds: Percentiles::of(latencies),
        });
        Self {
            writes,
            longest_gap_seconds: longest_gap(samples, start, end).as_secs_f64(),
            bucket_seconds: width.as_secs_f64(),
            buckets: buckets.collect(),
        }
    }
}

/// An image that grows downwards.
struct Canvas {
    elements: Vec<String>,
    /// Upper edge of the next part.
    top: f64,
    /// Time at the left edge, in seconds.
    start: f64,
    /// Time from the left edge to the right, in seconds.
    seconds: f64,
}

/// Returns the timeline of `report` as an SVG document.
pub(super) fn render(report: &Report) -> String {
    let mut canvas = Canvas {
        elements: Vec::new(),
        top: 0.0,
        start: report.start_seconds,
        seconds: report.duration_seconds.max(1.0),
    };
    canvas.faults(&report.events, report.command.as_deref().unwrap_or_default());
    for series in &report.timeline {
        canvas.latency(series, &report.events);
        canvas.errors(series);
    }
    canvas.time_axis();
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {height}' width='{WIDTH}' height='{height}' \
         role='img' font-family='system-ui,sans-serif' font-size='12' fill='{GREY}'>\n\
         <title>Faults, latency and errors of the chaos scenario {name}</title>\n{body}\n</svg>\n",
        height = canvas.top,
        name = escape(&report.scenario),
        body = canvas.elements.join("\n"),
    )
}

impl Canvas {
    fn x(&self, seconds: f64) -> f64 {
        LEFT + PLOT_WIDTH * ((seconds - self.start) / self.seconds).clamp(0.0, 1.0)
    }

    fn text(&mut self, x: f64, y: f64, attributes: &str, text: &str) {
        let element = format!("<text x='{x:.1}' y='{y:.1}' {attributes}>{}</text>", escape(text));
        self.elements.push(element);
    }

    fn label(&mut self, y: f64, text: &str) {
        self.text(LEFT - 8.0, y + 4.0, "text-anchor='end'", text);
    }

    fn heading(&mut self, title: &str, legend: &str) {
        self.text(LEFT, self.top + 22.0, "font-size='14' font-weight='600'", title);
        self.text(LEFT + PLOT_WIDTH, self.top + 22.0, "text-anchor='end'", legend);
        self.top += 32.0;
    }

    fn rule(&mut self, y: f64) {
        let element = format!("<path d='M{LEFT} {y:.1}h{PLOT_WIDTH}' stroke='{GREY}' stroke-opacity='.3'/>");
        self.elements.push(element);
    }

    /// Draws the time span of `event` as a rectangle at the current position.
    fn span(&mut self, event: &Event, height: f64, opacity: f64) {
        let start = event.start.as_secs_f64();
        let end = event.end.as_secs_f64();
        self.elements.push(format!(
            "<rect x='{:.1}' y='{}' width='{:.1}' height='{height}' fill='{AMBER}' opacity='{opacity}'>\
             <title>{}, from {start:.1} s to {end:.1} s</title></rect>",
            self.x(start),
            self.top,
            (self.x(end) - self.x(start)).max(1.5),
            escape(&event.description),
        ));
    }

    /// Draws one lane for each kind of fault, below the `command` of the run.
    fn faults(&mut self, events: &[Event], command: &str) {
        self.heading("Faults", command);
        let kinds = std::collections::BTreeSet::from_iter(events.iter().map(|event| event.kind.as_str()));
        for kind in kinds {
            self.label(self.top + 6.0, kind);
            self.rule(self.top + 6.0);
            for event in events.iter().filter(|event| event.kind == kind) {
                self.span(event, 12.0, 1.0);
            }
            self.top += LANE_HEIGHT;
        }
    }

    /// Draws a bar from the median to the maximum latency of each interval. An interval without an acknowledged write
    /// stays empty.
    fn latency(&mut self, series: &Series, events: &[Event]) {
        let legend = "latency: median (dark) to maximum (light); empty where no write succeeded";
        self.heading(series.writes.title(), legend);
        for event in events {
            self.span(event, LATENCY_HEIGHT, 0.1);
        }

        let bottom = self.top + LATENCY_HEIGHT;
        let y = |seconds: f64| bottom - LATENCY_HEIGHT * ((seconds * 1000.0).max(1.0).log10() / 4.0).min(1.0);
        for (power, label) in (-3..).zip(LATENCY_LABELS) {
            self.rule(y(10_f64.powi(power)));
            self.label(y(10_f64.powi(power)), label);
        }

        let mut medians = String::new();
        let mut ranges = String::new();
        for (x, width, bucket) in self.columns(series) {
            if let Some(latency) = bucket.latency_seconds {
                let median = y(latency.p50);
                let max = y(latency.max);
                medians += &format!("M{x:.1} {median:.1}h{width:.1}");
                ranges += &format!("M{x:.1} {median:.1}h{width:.1}V{max:.1}H{x:.1}z");
            }
        }

        self.elements.push(format!(
            "<path d='{ranges}' fill='{BLUE}' opacity='.3'/><path d='{medians}' stroke='{BLUE}' stroke-width='2.5'/>"
        ));
        self.top = bottom + 10.0;
    }

    /// Draws the share of the writes in each interval that failed.
    fn errors(&mut self, series: &Series) {
        let bottom = self.top + ERRORS_HEIGHT;
        self.label(bottom - ERRORS_HEIGHT / 2.0, "errors, 0 to 100 %");
        self.rule(bottom);

        let mut bars = String::new();
        for (x, width, bucket) in self.columns(series) {
            if bucket.failed == 0 {
                continue;
            }
            let share = bucket.failed as f64 / (bucket.failed + bucket.acknowledged) as f64;
            let height = (share * ERRORS_HEIGHT).max(1.5);
            bars += &format!("M{x:.1} {bottom:.1}h{width:.1}v-{height:.1}H{x:.1}z");
        }

        self.elements.push(format!("<path d='{bars}' fill='{RED}'/>"));
        self.top = bottom;
    }

    /// Returns each interval of `series` with its left edge and width.
    fn columns<'a>(&self, series: &'a Series) -> Vec<(f64, f64, &'a Bucket)> {
        let edge = |index: u32| self.x(self.start + f64::from(index) * series.bucket_seconds);
        let columns = (0..).zip(&series.buckets);
        Vec::from_iter(columns.map(|(index, bucket)| (edge(index), edge(index + 1) - edge(index), bucket)))
    }

    fn time_axis(&mut self) {
        let seconds = self.seconds as usize;
        let mut steps = [5, 10, 30, 60, 120, 300, 600, 1800].into_iter();
        let step = steps.find(|step| seconds / step <= 12).unwrap_or(3600);

        // A label at the very left would touch the name of the axis.
        let first = (self.start + self.seconds / 50.0) as usize;
        let last = (self.start + self.seconds) as usize;

        self.label(self.top + 14.0, "time (min:s)");
        for tick in (0..=last).step_by(step).filter(|tick| *tick > first) {
            let label = format!("{}:{:02}", tick / 60, tick % 60);
            self.text(self.x(tick as f64), self.top + 18.0, "text-anchor='middle'", &label);
        }
        self.top += 28.0;
    }
}
