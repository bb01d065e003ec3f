//! Helpers for the `prometheus` crate: constructors, buckets, values that are read at scrape time, and text encoding.
//!
//! There is no global metrics registry. A component that exists once per process takes a [`Registry`] and calls
//! [`register`]. A component that exists once per Raft group owns its metrics and returns them from a `metric_families`
//! method. Its owner tells the groups apart with [`with_label`], and exports them with [`register_callback`] or
//! [`encode`].
//!
//! Metric and label names are literals, so the constructors treat an invalid one as a bug and panic.

use hanse_meta::Timestamp;
use prometheus::core::{Collector, Desc};
use prometheus::proto::LabelPair;
use prometheus::{Counter, CounterVec, Gauge, HistogramOpts, Opts, TextEncoder};
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::time::Duration;

pub use prometheus::proto::MetricFamily;
pub use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};

/// Content type of the text that [`encode`] returns.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[expect(clippy::expect_used, reason = "names, labels and buckets are literals")]
#[track_caller]
fn valid<T>(definition: prometheus::Result<T>) -> T {
    definition.expect("invalid metric definition")
}

/// Returns etcd's buckets for disk latency: 1 ms to 8.192 s.
pub fn disk_buckets() -> Vec<f64> {
    valid(prometheus::exponential_buckets(0.001, 2.0, 14))
}

/// Returns etcd's buckets for request latency: 0.1 ms to 52.4288 s.
pub fn request_buckets() -> Vec<f64> {
    valid(prometheus::exponential_buckets(0.0001, 2.0, 20))
}

/// Creates a counter. Its name must end with `_total`.
pub fn counter(name: &'static str, help: &'static str) -> IntCounter {
    valid(IntCounter::new(name, help))
}

/// Creates a counter with labels. A series is exported once its label values have been used.
pub fn counter_vec(name: &'static str, help: &'static str, labels: &[&'static str]) -> IntCounterVec {
    valid(IntCounterVec::new(Opts::new(name, help), labels))
}

/// Like [`counter_vec`], for amounts that are not whole, such as seconds.
pub fn float_counter_vec(name: &'static str, help: &'static str, labels: &[&'static str]) -> CounterVec {
    valid(CounterVec::new(Opts::new(name, help), labels))
}

/// Creates a gauge.
pub fn gauge(name: &'static str, help: &'static str) -> IntGauge {
    valid(IntGauge::new(name, help))
}

/// Creates a gauge with labels.
pub fn gauge_vec(name: &'static str, help: &'static str, labels: &[&'static str]) -> IntGaugeVec {
    valid(IntGaugeVec::new(Opts::new(name, help), labels))
}

/// Creates a histogram.
pub fn histogram(name: &'static str, help: &'static str, buckets: Vec<f64>) -> Histogram {
    valid(Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)))
}

/// Creates a histogram with labels.
pub fn histogram_vec(
    name: &'static str,
    help: &'static str,
    labels: &[&'static str],
    buckets: Vec<f64>,
) -> HistogramVec {
    valid(HistogramVec::new(
        HistogramOpts::new(name, help).buckets(buckets),
        labels,
    ))
}

/// Guard that increments a gauge, and decrements it on drop.
#[derive(Debug)]
pub struct GaugeGuard(IntGauge);

impl GaugeGuard {
    /// Increments `gauge` until the guard is dropped.
    pub fn new(gauge: &IntGauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Adds `metric` to `registry` and returns it. A duplicate name is logged as an error and is not exported.
pub fn register<M: Collector + Clone + 'static>(registry: &Registry, metric: M) -> M {
    add_collector(registry, Box::new(metric.clone()));
    metric
}

/// Adds a callback that returns metric families on each scrape. `name` identifies the callback and is not exported.
pub fn register_callback(
    registry: &Registry,
    name: &'static str,
    callback: impl Fn() -> Vec<MetricFamily> + Send + Sync + 'static,
) {
    let desc = valid(Desc::new(name.to_owned(), name.to_owned(), Vec::new(), HashMap::new()));
    add_collector(registry, Box::new(CallbackCollector { desc, callback }));
}

fn add_collector(registry: &Registry, collector: Box<dyn Collector>) {
    let name = collector.desc().first().map(|desc| desc.fq_name.clone());
    if let Err(error) = registry.register(collector) {
        tracing::error!(metric = name, %error, "cannot register a metric");
    }
}

struct CallbackCollector<F> {
    desc: Desc,
    callback: F,
}

impl<F: Fn() -> Vec<MetricFamily> + Send + Sync> Collector for CallbackCollector<F> {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        (self.callback)()
    }
}

/// Returns the current values of `metrics`.
pub fn collect(metrics: &[&dyn Collector]) -> Vec<MetricFamily> {
    metrics.iter().flat_map(|metric| metric.collect()).collect()
}

/// Returns a gauge whose value was read at scrape time.
pub fn gauge_value(name: &'static str, help: &'static str, value: impl Into<i128>) -> MetricFamily {
    fraction_value(name, help, value, 1)
}

/// Returns a gauge of `value / divisor` whose value was read at scrape time.
pub fn fraction_value(name: &'static str, help: &'static str, value: impl Into<i128>, divisor: u32) -> MetricFamily {
    let gauge = valid(Gauge::new(name, help));
    gauge.set(value.into() as f64 / f64::from(divisor));
    gauge.collect().pop().unwrap_or_default()
}

/// Returns a gauge in seconds whose value was read at scrape time.
pub fn seconds_value(name: &'static str, help: &'static str, value: Duration) -> MetricFamily {
    let gauge = valid(Gauge::new(name, help));
    gauge.set(value.as_secs_f64());
    gauge.collect().pop().unwrap_or_default()
}

/// Returns a counter whose value was read at scrape time.
pub fn counter_value(name: &'static str, help: &'static str, value: u64) -> MetricFamily {
    let counter = valid(Counter::new(name, help));
    counter.inc_by(value as f64);
    counter.collect().pop().unwrap_or_default()
}

/// Adds a label to every series of `family`.
pub fn with_label(mut family: MetricFamily, name: &'static str, value: &str) -> MetricFamily {
    let mut label = LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value.to_owned());
    for series in family.mut_metric() {
        let mut labels = series.take_label();
        labels.push(label.clone());
        labels.sort_by(|a, b| a.name().cmp(b.name()));
        series.set_label(labels);
    }
    family
}

/// Exports the name, version, start time and resource use of this server or agent.
pub fn export_process(registry: &Registry, name: &str, started: Timestamp) {
    let info = gauge_value("hanse_build_info", "Name and version of this server or agent.", 1);
    let info = with_label(with_label(info, "name", name), "version", hanse_base::version());
    let help = "Unix time at which the process started.";
    let started = gauge_value("process_start_time_seconds", help, started.as_millis() / 1000);
    register_callback(registry, "process", move || {
        let cpu = valid(Counter::new("process_cpu_seconds_total", "User and system CPU time."));
        let used = clock_gettime(ClockId::ProcessCPUTime);
        cpu.inc_by(used.tv_sec as f64 + used.tv_nsec as f64 / 1e9);
        [vec![info.clone(), started.clone()], cpu.collect(), process_families()].concat()
    });
}

/// Returns the memory use and the number of open files of this process. It is empty on systems without `/proc`.
pub fn process_families() -> Vec<MetricFamily> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |field: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
        Some(kib << 10)
    };
    let open_files = std::fs::read_dir("/proc/self/fd").map(|files| files.count() as u64);
    [
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            bytes("VmRSS:"),
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory size in bytes.",
            bytes("VmSize:"),
        ),
        ("process_open_fds", "Number of open file descriptors.", open_files.ok()),
    ]
    .into_iter()
    .filter_map(|(name, help, value)| Some(gauge_value(name, help, value?)))
    .collect()
}

/// Encodes `families` in the Prometheus text format. Families without series are omitted.
pub fn encode(families: &[MetricFamily]) -> String {
    let mut text = String::new();
    for family in families.iter().filter(|family| !family.get_metric().is_empty()) {
        if let Err(error) = TextEncoder::new().encode_utf8(std::slice::from_ref(family), &mut text) {
            tracing::error!(metric = family.name(), %error, "cannot encode a metric");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn families() -> Vec<MetricFamily> {
        let duration = histogram("duration_seconds", "Durations.", vec![0.5, 1.0]);
        for seconds in [0.5, 0.75, 2.0] {
            duration.observe(seconds);
        }
        let unused = counter_vec("unused_total", "Has no series.", &["op"]);
        let mut families = vec![
            with_label(
                gauge_value("size_bytes", "Sizes.", 1_u64 << 40),
                "keyspace",
                "a\"b\\c\n",
            ),
            counter_value("puts_total", "Puts.", 3),
        ];
        families.extend(collect(&[&unused, &duration]));
        families
    }

    #[test]
    fn families_are_encoded_in_the_text_format() {
        let expected = r#"# HELP size_bytes Sizes.
# TYPE size_bytes gauge
size_bytes{keyspace="a\"b\\c\n"} 1099511627776
# HELP puts_total Puts.
# TYPE puts_total counter
puts_total 3
# HELP duration_seconds Durations.
# TYPE duration_seconds histogram
duration_seconds_bucket{le="0.5"} 1
duration_seconds_bucket{le="1"} 2
duration_seconds_bucket{le="+Inf"} 3
duration_seconds_sum 3.25
duration_seconds_count 3
"#;
        assert_eq!(encode(&families()), expected);
    }

    #[test]
    fn process_families_report_memory() {
        let families = process_families();
        assert_eq!(families.len(), 3);
        assert_eq!(families[0].name(), "process_resident_memory_bytes");
        let bytes = families[0].get_metric()[0].get_gauge().get_value();
        assert!((1e6..1e12).contains(&bytes), "{bytes}");
    }

    #[test]
    fn registry_merges_the_families_of_a_callback_by_name() {
        let registry = Registry::new();
        register_callback(&registry, "groups", || {
            let of_group = |group| families().into_iter().map(move |one| with_label(one, "group", group));
            of_group("one").chain(of_group("two")).collect()
        });
        let text = encode(&registry.gather());
        for line in [
            "puts_total{group=\"one\"} 3\n",
            "size_bytes{group=\"two\",keyspace=",
            "duration_seconds_bucket{group=\"two\",le=\"1\"} 2\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
        assert_eq!(text.matches("# TYPE").count(), 3, "both groups share each family");
    }

    #[test]
    fn first_registration_of_a_name_is_exported() {
        let registry = Registry::new();
        register(&registry, counter("requests_total", "Requests.")).inc();
        register(&registry, counter("requests_total", "Requests.")).inc_by(5);
        assert!(encode(&registry.gather()).ends_with("\nrequests_total 1\n"));
    }

    #[test]
    fn gauge_guard_counts_until_it_is_dropped() {
        let in_flight = gauge("in_flight", "Operations in flight.");
        let first = GaugeGuard::new(&in_flight);
        let second = GaugeGuard::new(&in_flight);
        assert_eq!(in_flight.get(), 2);
        drop(first);
        assert_eq!(in_flight.get(), 1);
        drop(second);
        assert_eq!(in_flight.get(), 0);
    }
}
