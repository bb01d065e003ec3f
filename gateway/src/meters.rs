//! Metrics of the gateway.

use hanse_runtime::telemetry::Metrics;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use std::time::Duration;

/// Upper bounds of the duration buckets, in seconds.
const BUCKETS: [f64; 12] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 15.0, 60.0];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    route: &'static str,
    method: &'static str,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RouteLabels {
    route: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ThrottleLabels {
    of: &'static str,
}

/// Counters, gauges and histograms. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GatewayMetrics {
    requests: Family<ResponseLabels, Counter>,
    duration: Family<RouteLabels, Histogram>,
    pub(crate) in_flight: Gauge,
    pub(crate) streams: Gauge,
    pub(crate) connections: Gauge,
    pub(crate) panics: Counter,
    pub(crate) rejected: Counter,
    logins_failed: Counter,
    logins_throttled: Family<ThrottleLabels, Counter>,
}

impl GatewayMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let this = Self {
            requests: Family::default(),
            duration: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            in_flight: Gauge::default(),
            streams: Gauge::default(),
            connections: Gauge::default(),
            panics: Counter::default(),
            rejected: Counter::default(),
            logins_failed: Counter::default(),
            logins_throttled: Family::default(),
        };
        metrics.register("gateway", |r| {
            r.register("requests", "Requests handled", this.requests.clone());
            r.register(
                "request_duration_seconds",
                "Time until the response headers are ready",
                this.duration.clone(),
            );
            r.register(
                "requests_in_flight",
                "Requests whose response headers are not ready yet",
                this.in_flight.clone(),
            );
            r.register(
                "streams",
                "Open watches, log streams and upgraded connections",
                this.streams.clone(),
            );
            r.register("connections", "Open connections", this.connections.clone());
            r.register("panics", "Requests whose handler panicked", this.panics.clone());
            r.register("refused", "Requests rejected because of a limit", this.rejected.clone());
            let failed = "Invalid credentials and rejected logins";
            r.register("logins_failed", failed, this.logins_failed.clone());
            let throttled = "Failed logins and login requests that were throttled, by the limit exceeded";
            r.register("logins_throttled", throttled, this.logins_throttled.clone());
        });
        this
    }

    /// Counts a failed login.
    pub(crate) fn login_failed(&self) {
        self.logins_failed.inc();
    }

    /// Counts a throttled login. `of` names the limit that was exceeded: `address`, `account` or `steps`.
    pub(crate) fn login_throttled(&self, of: &'static str) {
        self.logins_throttled.get_or_create(&ThrottleLabels { of }).inc();
    }

    /// Records a response and its latency.
    pub(crate) fn record_response(&self, route: &'static str, method: &http::Method, code: u16, elapsed: Duration) {
        self.requests
            .get_or_create(&ResponseLabels {
                route,
                method: method_label(method),
                code,
            })
            .inc();
        self.duration
            .get_or_create(&RouteLabels { route })
            .observe(elapsed.as_secs_f64());
    }
}

/// Maps a method to its label. Clients choose the method, so unknown ones share a label to bound cardinality.
fn method_label(method: &http::Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        _ => "other",
    }
}

/// Guard that increments a gauge, and decrements it on drop.
pub(crate) struct GaugeGuard(Gauge);

impl GaugeGuard {
    pub(crate) fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
