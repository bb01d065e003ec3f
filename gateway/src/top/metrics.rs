//! Metrics of the busiest tenant clusters, by name.

use super::tracker::LoadTracker;
use hanse_api::name::project_of_namespace;
use hanse_api::services::top::Counts;
use hanse_telemetry::metrics::{MetricFamily, collect, counter_vec, float_counter_vec};

/// Maximum number of tenant clusters that a server exports. Each has 12 series.
const MAX_EXPORTED_TENANTS: usize = 100;
/// Number of minutes by which they are chosen. It is long enough that most stay from one scrape to the next.
const RANKED_MINUTES: i64 = 15;

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Returns the metrics. `find_name` returns the namespace and name of the tenant cluster with a UID.
pub(crate) fn families(
    tracker: &LoadTracker,
    find_name: impl Fn(&str) -> Option<(String, String)>,
) -> Vec<MetricFamily> {
    let results = counter_vec(
        "hanse_tenant_requests_total",
        "Number of requests to a tenant cluster through this gateway.",
        &["project", "tenant", "result"],
    );
    let timed = counter_vec(
        "hanse_tenant_timed_requests_total",
        "Number of requests to a tenant cluster whose stages were measured.",
        &["project", "tenant"],
    );
    let stages = float_counter_vec(
        "hanse_tenant_request_stage_seconds_total",
        "Time that the measured requests spent in each stage.",
        &["project", "tenant", "stage"],
    );
    let calls = counter_vec(
        "hanse_tenant_store_calls_total",
        "Number of calls of a tenant cluster's API server to the store through this server, without watches.",
        &["project", "tenant", "kind"],
    );
    let call_seconds = float_counter_vec(
        "hanse_tenant_store_call_seconds_total",
        "Total duration of a tenant cluster's calls to the store.",
        &["project", "tenant", "kind"],
    );
    let throttled_writes = counter_vec(
        "hanse_tenant_store_throttled_writes_total",
        "Number of a tenant cluster's writes that a rate limit delayed, or that flow control rejected.",
        &["project", "tenant"],
    );

    for (uid, Counts { requests, store }) in tracker.busiest(RANKED_MINUTES, MAX_EXPORTED_TENANTS) {
        let Some((namespace, name)) = find_name(&uid) else {
            continue;
        };
        let project = project_of_namespace(&namespace).unwrap_or_default();
        let name = name.as_str();

        for (result, count) in [
            ("served", requests.all - requests.errors - requests.throttled),
            ("error", requests.errors),
            ("throttled", requests.throttled),
        ] {
            results.with_label_values(&[project, name, result]).inc_by(count);
        }

        timed.with_label_values(&[project, name]).inc_by(requests.timed);
        for (stage, micros) in [
            ("gateway", requests.gateway_micros),
            ("tunnel", requests.tunnel_micros),
            ("host", requests.host_micros),
        ] {
            stages
                .with_label_values(&[project, name, stage])
                .inc_by(seconds(micros));
        }

        for (kind, count, micros) in [
            ("read", store.reads, store.read_micros),
            ("write", store.writes, store.write_micros),
        ] {
            let labels = [project, name, kind];
            calls.with_label_values(&labels).inc_by(count);
            call_seconds.with_label_values(&labels).inc_by(seconds(micros));
        }
        throttled_writes
            .with_label_values(&[project, name])
            .inc_by(store.throttled_writes);
    }

    collect(&[&results, &timed, &stages, &calls, &call_seconds, &throttled_writes])
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::ManualClock;
    use hanse_telemetry::metrics::{Registry, encode};
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn only_the_busiest_tenants_are_exported() {
        let tracker = LoadTracker::new(Arc::new(ManualClock::default()), &Registry::new());
        for index in 0..1000 {
            tracker.record_store_read(&index.to_string(), Duration::ZERO);
        }
        tracker.record_store_write("999", Duration::from_millis(500));

        let text = encode(&families(&tracker, |uid| Some(("p-a".to_owned(), format!("t{uid}")))));
        let series = text.lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(series, 12 * MAX_EXPORTED_TENANTS);

        let expected = r#"hanse_tenant_store_call_seconds_total{kind="write",project="a",tenant="t999"} 0.5"#;
        assert!(text.contains(expected), "{text}");
    }
}
