//! Metrics of the agent's requests, tenants, store Service and tunnel. No label names a tenant or a user.

use hanse_api::fleet::intent::{TenantReport, TenantState};
use hanse_telemetry::metrics::{
    self, HistogramVec, IntCounter, IntCounterVec, IntGauge, MetricFamily, Registry, gauge_value, register, with_label,
};
use hanse_tunnel::{ConnectionInfo, Servers, Target};
use http::StatusCode;
use std::time::Duration;

/// Metrics of the requests that servers forward to the agent.
pub(crate) struct RequestMetrics {
    requests: IntCounterVec,
    duration: HistogramVec,
}

impl RequestMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let requests = metrics::counter_vec(
            "hanse_agent_requests_total",
            "Number of requests from servers.",
            &["target", "code"],
        );
        let duration = metrics::histogram_vec(
            "hanse_agent_request_duration_seconds",
            "Time until the response headers are ready.",
            &["target"],
            metrics::request_buckets(),
        );
        Self {
            requests: register(registry, requests),
            duration: register(registry, duration),
        }
    }

    pub(crate) fn record(&self, target: &'static str, status: StatusCode, elapsed: Duration) {
        // A tenant chooses the status codes of its API server.
        let code = status.canonical_reason().map_or("other", |_| status.as_str());
        self.requests.with_label_values(&[target, code]).inc();
        self.duration
            .with_label_values(&[target])
            .observe(elapsed.as_secs_f64());
    }
}

/// Registers the counter of failures to maintain the limits of a namespace.
pub(crate) fn limit_failures(registry: &Registry) -> IntCounter {
    let help = "Failed attempts to maintain the limits of a vCluster or a space, or to meter its pods.";
    register(registry, metrics::counter("hanse_agent_limit_failures_total", help))
}

/// Registers the counter of pauses of a namespace's writes.
pub(crate) fn write_pauses(registry: &Registry) -> IntCounter {
    let help = "Pauses of the writes of a vCluster or a space whose project is over a storage limit.";
    register(registry, metrics::counter("hanse_agent_write_pauses_total", help))
}

/// Registers the counter of lost audit events.
pub(crate) fn lost_audit_events(registry: &Registry) -> IntCounter {
    let help = "Audit events of tenants' API servers that could not be written to disk.";
    register(registry, metrics::counter("hanse_agent_lost_audit_events_total", help))
}

/// Returns the value of the label `target`.
pub(crate) const fn target_label(target: &Target) -> &'static str {
    match target {
        Target::Cluster => "cluster",
        Target::Logs { .. } => "logs",
        Target::GpuSamples => "gpus",
        Target::AdoptionPlan { .. } => "adoption",
        Target::Tenant { .. } | Target::TenantWithToken { .. } => "tenant",
    }
}

/// Counters of the calls that the agent sends to servers, nearly all of which are for the store.
pub(crate) struct StoreCallMetrics {
    pub(crate) answered: IntCounter,
    pub(crate) failed: IntCounter,
}

impl StoreCallMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let help = "Number of calls through the tunnel, by whether a server responded.";
        let calls = register(
            registry,
            metrics::counter_vec("hanse_agent_store_calls_total", help, &["result"]),
        );
        Self {
            answered: calls.with_label_values(&["success"]),
            failed: calls.with_label_values(&["failure"]),
        }
    }
}

/// Metrics of the store Service. They are exported from the agent's start, although the Service starts on demand.
#[derive(Clone, Debug)]
pub struct StoreServiceMetrics {
    pub(crate) connections: IntGauge,
    pub(crate) over_limit: IntCounter,
    pub(crate) unauthenticated: IntCounter,
}

impl StoreServiceMetrics {
    /// Creates the metrics in `registry`.
    pub fn new(registry: &Registry) -> Self {
        let connections = metrics::gauge(
            "hanse_agent_store_service_connections",
            "Number of open connections from vClusters to the store Service.",
        );
        let rejections = metrics::counter_vec(
            "hanse_agent_store_service_rejections_total",
            "Number of connections that the store Service rejected.",
            &["reason"],
        );
        let rejections = register(registry, rejections);
        Self {
            connections: register(registry, connections),
            over_limit: rejections.with_label_values(&["limit"]),
            unauthenticated: rejections.with_label_values(&["unauthenticated"]),
        }
    }
}

/// Metrics of the HTTP traffic of vClusters and spaces.
pub(crate) struct HttpTrafficMetrics {
    pub(crate) requests: IntCounterVec,
    pub(crate) scrape_failures: IntCounter,
}

impl HttpTrafficMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let requests = metrics::counter_vec(
            "hanse_agent_sleeping_site_requests_total",
            "Number of HTTP requests that the agent has answered for a sleeping or starting vCluster or space.",
            &["answer"],
        );
        let scrape_failures = metrics::counter(
            "hanse_agent_ingress_scrape_failures_total",
            "Number of times that the metrics of an ingress controller could not be read.",
        );
        Self {
            requests: register(registry, requests),
            scrape_failures: register(registry, scrape_failures),
        }
    }
}

/// Returns the gauges of the control planes on this host, whichever runtime runs them. Only the leader counts
/// them, so that sums over replicas are right.
pub(crate) fn tenant_families(reports: &[TenantReport], is_leader: bool) -> Vec<MetricFamily> {
    use TenantState::{Failed, Ready, Sleeping, Starting, Stopping, Unhealthy};
    let reports = if is_leader { reports } else { &[] };
    let count =
        |matches: &dyn Fn(&TenantReport) -> bool| reports.iter().filter(|report| matches(report)).count() as u64;

    let mut families = vec![
        gauge_value("hanse_agent_leader", "1 if this replica of the agent leads.", is_leader),
        gauge_value(
            "hanse_agent_tenant_restarts",
            "Sum of the restarts of the control planes that are now on this host.",
            reports.iter().map(|report| u64::from(report.restarts)).sum::<u64>(),
        ),
        gauge_value(
            "hanse_agent_tenants_upgrading",
            "Number of control planes that are changing their version or configuration.",
            count(&|report| report.upgrade.is_some()),
        ),
        gauge_value(
            "hanse_agent_failed_configurations",
            "Number of control planes whose desired configuration did not become ready.",
            count(&|report| report.failed_config.is_some()),
        ),
    ];

    for state in [Starting, Ready, Unhealthy, Stopping, Sleeping, Failed] {
        let help = "Number of control planes on this host, by state.";
        let gauge = gauge_value("hanse_agent_tenants", help, count(&|report| report.state == state));
        families.push(with_label(gauge, "state", &format!("{state:?}")));
    }
    families
}

/// Returns the gauges of the connections to `servers`.
pub(crate) fn tunnel_families(servers: &Servers, connections: &[ConnectionInfo]) -> Vec<MetricFamily> {
    let mut families = Vec::new();
    for server in &servers.all {
        let healthy = connections
            .iter()
            .filter(|link| link.server == server.name && !link.suspect);
        let time = healthy.map(|link| link.rtt).min();
        let up = gauge_value(
            "hanse_agent_tunnel_up",
            "1 if the agent is connected to a server.",
            time.is_some(),
        );
        let help = "Smoothed round-trip time to a server.";
        let round_trip = time.map(|time| metrics::seconds_value("hanse_agent_tunnel_round_trip_seconds", help, time));
        families.extend(
            round_trip
                .into_iter()
                .chain([up])
                .map(|family| with_label(family, "server", &server.name)),
        );
    }
    families
}
