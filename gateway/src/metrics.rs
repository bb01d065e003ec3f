//! Metrics of the gateway.

use hanse_telemetry::metrics::{
    HistogramVec, IntCounter, IntCounterVec, IntGauge, Registry, counter, counter_vec, gauge, histogram_vec, register,
};
use std::time::Duration;

/// Upper bounds of the duration buckets, in seconds.
const BUCKETS: [f64; 12] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 15.0, 60.0];

/// Counters, gauges and histograms. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GatewayMetrics {
    requests: IntCounterVec,
    duration: HistogramVec,
    pub(crate) in_flight: IntGauge,
    pub(crate) streams: IntGauge,
    pub(crate) connections: IntGauge,
    pub(crate) host_name_handshakes: IntCounterVec,
    pub(crate) panics: IntCounter,
    pub(crate) untrusted_proxy_headers: IntCounter,
    pub(crate) rejected: IntCounter,
    pub(crate) stale_responses: IntCounter,
    pub(crate) writes_without_quorum: IntCounter,
    pub(crate) unconfirmed_revocations: IntCounter,
    pub(crate) sessions: IntCounterVec,
    pub(crate) app_operations: IntCounterVec,
    pub(crate) ignored_cookies: IntCounterVec,
}

impl GatewayMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let counter = |name, help| register(registry, counter(name, help));
        let counter_vec = |name, help, labels: &[&'static str]| register(registry, counter_vec(name, help, labels));
        let gauge = |name, help| register(registry, gauge(name, help));

        let duration = histogram_vec(
            "hanse_gateway_request_duration_seconds",
            "Time until the response headers are ready.",
            &["route"],
            BUCKETS.to_vec(),
        );
        Self {
            requests: counter_vec(
                "hanse_gateway_requests_total",
                "Number of requests handled.",
                &["route", "method", "code"],
            ),
            duration: register(registry, duration),
            app_operations: counter_vec(
                "hanse_app_operations_total",
                "Number of attempts to deploy or uninstall an app whose result this server has recorded.",
                &["action", "result"],
            ),
            in_flight: gauge(
                "hanse_gateway_requests_in_flight",
                "Number of requests whose response headers are not ready yet.",
            ),
            streams: gauge(
                "hanse_gateway_streams",
                "Number of open watches, log streams and upgraded connections.",
            ),
            connections: gauge("hanse_gateway_connections", "Number of open connections."),
            host_name_handshakes: counter_vec(
                "hanse_gateway_host_name_handshakes_total",
                "Number of TLS handshakes that were started for the host name of a tenant cluster.",
                &["result"],
            ),
            untrusted_proxy_headers: counter(
                "hanse_gateway_untrusted_proxy_headers_total",
                "Number of PROXY protocol headers that were ignored because their sender is not a trusted proxy.",
            ),
            sessions: counter_vec(
                "hanse_gateway_browser_sessions_started_total",
                "Number of browser sessions that were started.",
                &["method"],
            ),
            ignored_cookies: counter_vec(
                "hanse_gateway_session_cookies_ignored_total",
                "Number of requests whose session cookie was ignored because they did not come from the web UI.",
                &["reason"],
            ),
            stale_responses: counter(
                "hanse_gateway_stale_responses_total",
                "Number of responses that were marked as stale because the server had no quorum.",
            ),
            writes_without_quorum: counter(
                "hanse_gateway_writes_without_quorum_total",
                "Number of writes that were rejected without an attempt because the server had no quorum.",
            ),
            unconfirmed_revocations: counter(
                "hanse_gateway_unconfirmed_revocations_total",
                "Number of writes that may have reduced access, and that some server did not confirm in time.",
            ),
            panics: counter(
                "hanse_gateway_panics_total",
                "Number of requests whose handler panicked.",
            ),
            rejected: counter(
                "hanse_gateway_requests_rejected_total",
                "Number of requests that flow control rejected.",
            ),
        }
    }

    /// Records a response and its latency.
    pub(crate) fn record_response(&self, route: &'static str, method: &http::Method, code: u16, elapsed: Duration) {
        let status = http::StatusCode::from_u16(code);
        let code = status.as_ref().map_or("other", http::StatusCode::as_str);
        self.requests
            .with_label_values(&[route, method_label(method), code])
            .inc();
        self.duration.with_label_values(&[route]).observe(elapsed.as_secs_f64());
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
