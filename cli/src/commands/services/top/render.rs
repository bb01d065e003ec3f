//! Formats the report of `hanse top`.

use crate::output::style::Painter;
use crate::output::table::{Table, sanitize};
use hanse_api::quantity::format_bytes;
use hanse_api::services::top::{Caller, Load, Resources, StoreLoad, TenantLoad, TopReport, Workload, Workloads};
use hanse_api::tenants::store_usage::ShareUsage;
use std::time::Duration;

/// Time after the start of the period within which a server may start without a warning. The servers of a new
/// installation do not start at the same instant.
const START_TOLERANCE: Duration = Duration::from_secs(30);

/// Returns a warning for each server that did not respond, and one for all servers that started late in the period.
pub(super) fn gaps(report: &TopReport) -> Vec<String> {
    let mut gaps = Vec::new();
    let mut late = Vec::new();
    for gateway in &report.gateways {
        let name = sanitize(gateway.name.clone());
        match gateway.counting_since {
            None => gaps.push(format!("server {name} did not respond, so its requests are missing")),
            Some(since) if since.since(report.start) > START_TOLERANCE => late.push(format!("{name} at {since}")),
            Some(_) => {}
        }
    }

    if !late.is_empty() {
        let servers = late.join(", ");
        gaps.push(format!(
            "earlier requests are missing for servers that started during the period: {servers}"
        ));
    }
    gaps
}

/// Returns the list of tenant clusters, with their sum and their callers.
pub(super) fn overview(report: &TopReport, paint: Painter) -> String {
    let headers = [
        "TENANT",
        "PHASE",
        "REQ/S",
        "ERRORS",
        "THROTTLED",
        "P50",
        "P99",
        "WRITES/S",
        "SIZE",
    ];
    let mut sections = vec![
        fields(&load_fields(report)),
        Table::of(&headers, &report.tenants, tenant_row).render(paint),
    ];

    let unlisted = report.tenant_count.saturating_sub(report.tenants.len());
    if unlisted > 0 {
        sections.push(format!("{unlisted} more are not listed; use --limit or --sort.\n"));
    }
    sections.extend(callers(&report.callers, paint));
    sections.join("\n")
}

/// Returns the details of the only tenant cluster of `report`.
pub(super) fn tenant(report: &TopReport, tenant: &TenantLoad, paint: Painter) -> String {
    let name = format!("{}/{} ({:?})", tenant.project, tenant.name, tenant.phase);
    let mut lines = vec![("Tenant", name)];
    lines.extend(load_fields(report));
    if let Some(size) = tenant.size {
        lines.push(("Size", format!("{size}{}", used_part(size))));
    }

    let mut sections = vec![fields(&lines)];
    sections.extend(callers(&report.callers, paint));
    sections.extend(report.resources.as_ref().map(|it| resources(it, paint)));
    sections.extend(report.workloads.as_ref().map(|it| workloads(it, paint)));
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn fields(lines: &[(&str, String)]) -> String {
    let mut text = String::new();
    for (label, value) in lines {
        let label = format!("{label}:");
        text.push_str(&format!("{label:<11}{}\n", sanitize(value.clone())));
    }
    text
}

fn load_fields(report: &TopReport) -> Vec<(&'static str, String)> {
    let Load {
        requests,
        requests_per_second,
        errors,
        throttled,
        latency,
        store,
    } = report.total;

    let seconds = report.end.since(report.start).as_secs();
    let summary = format!(
        "{} per second, {requests} in all, {errors} failed",
        rate(requests_per_second)
    );
    let mut lines = vec![
        ("Period", format!("the last {}m{:02}s", seconds / 60, seconds % 60)),
        ("Requests", summary),
    ];

    if let Some(latency) = latency {
        let percentiles = format!("p50 {}, p99 {}", millis(latency.p50_ms), millis(latency.p99_ms));
        lines.push(("Latency", percentiles));
    }
    if let Some(stages) = latency.and_then(|latency| latency.stages) {
        let split = format!(
            "gateway {} + tunnel {} + API server {} + store about {}",
            millis(stages.gateway_ms),
            millis(stages.tunnel_ms),
            millis(stages.api_server_ms),
            millis(stages.store_ms),
        );
        lines.push(("Mean", split));
    }

    lines.push(("Store", store_calls(store)));
    let writes = store.throttled_writes;
    lines.push((
        "Throttled",
        format!("{throttled} requests, {writes} writes to the store"),
    ));
    lines
}

fn store_calls(store: StoreLoad) -> String {
    let calls = |noun: &str, per_second: f64, mean_ms: Option<f64>| match mean_ms {
        Some(mean_ms) => format!("{} {noun} per second at {}", rate(per_second), millis(mean_ms)),
        None => format!("no {noun}"),
    };
    let reads = calls("reads", store.reads_per_second, store.read_ms);
    let writes = calls("writes", store.writes_per_second, store.write_ms);
    format!("{reads}, {writes}")
}

fn tenant_row(tenant: &TenantLoad) -> Vec<String> {
    let load = &tenant.load;
    let size = tenant
        .size
        .map(|size| format!("{}{}", format_bytes(size.bytes), used_part(size)));
    vec![
        format!("{}/{}", tenant.project, tenant.name),
        format!("{:?}", tenant.phase),
        rate(load.requests_per_second),
        load.errors.to_string(),
        (load.throttled + load.store.throttled_writes).to_string(),
        load.latency.map(|it| millis(it.p50_ms)).unwrap_or_default(),
        load.latency.map(|it| millis(it.p99_ms)).unwrap_or_default(),
        rate(load.store.writes_per_second),
        size.unwrap_or_default(),
    ]
}

/// Returns the percentage of the tighter limit in parentheses, or nothing if there is no limit.
fn used_part(size: ShareUsage) -> String {
    if size.max_bytes == 0 && size.max_keys == 0 {
        return String::new();
    }
    format!(" ({}%)", size.percent())
}

fn callers(callers: &[Caller], paint: Painter) -> Option<String> {
    if callers.is_empty() {
        return None;
    }

    let headers = ["CALLER", "TENANT", "REQ/S", "ERRORS", "THROTTLED", "MOSTLY", "CLIENT"];
    let row = |caller: &Caller| {
        vec![
            caller.user.clone(),
            format!("{}/{}", caller.project, caller.tenant),
            rate(caller.requests_per_second),
            caller.errors.to_string(),
            caller.throttled.to_string(),
            caller.request.clone(),
            caller.client.clone(),
        ]
    };
    Some(Table::of(&headers, callers, row).render(paint))
}

fn resources(resources: &Resources, paint: Painter) -> String {
    let mut text = String::new();
    if !resources.items.is_empty() {
        let table = Table::of(&["RESOURCE", "OBJECTS", "SIZE"], &resources.items, |item| {
            vec![
                item.resource.clone(),
                item.objects.to_string(),
                format_bytes(item.bytes),
            ]
        });
        text = table.render(paint);
    }
    with_note(text, resources.note.as_deref())
}

fn workloads(workloads: &Workloads, paint: Painter) -> String {
    let text = match &workloads.total {
        None => String::new(),
        Some(total) if total.pods == 0 => "No pods are running.\n".to_owned(),
        Some(total) => {
            let mut table = Table::new(&[
                "NAMESPACE",
                "WORKLOAD",
                "PODS",
                "CPU",
                "CPU REQUEST",
                "MEMORY",
                "MEMORY REQUEST",
            ]);
            for item in &workloads.items {
                let name = format!("{}/{}", item.kind.to_lowercase(), item.name);
                table.row(workload_row(name, item));
            }
            table.row(workload_row("total".to_owned(), total));
            table.render(paint)
        }
    };
    with_note(text, workloads.note.as_deref())
}

fn workload_row(name: String, workload: &Workload) -> Vec<String> {
    let pods = match workload.measured_pods {
        measured if measured == 0 || measured == workload.pods => workload.pods.to_string(),
        measured => format!("{} ({measured} measured)", workload.pods),
    };
    let cpu = |millis: u64| format!("{millis}m");
    vec![
        workload.namespace.clone(),
        name,
        pods,
        workload.cpu_millis.map(cpu).unwrap_or_default(),
        cpu(workload.requested_cpu_millis),
        workload.memory_bytes.map(format_bytes).unwrap_or_default(),
        format_bytes(workload.requested_memory_bytes),
    ]
}

fn with_note(text: String, note: Option<&str>) -> String {
    match note {
        Some(note) => format!("{text}{}\n", sanitize(note.to_owned())),
        None => text,
    }
}

/// Formats a number per second. One that is not zero never looks like it.
fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 0.1 {
        return "<0.1".to_owned();
    }
    format!("{per_second:.1}")
}

fn millis(millis: f64) -> String {
    if millis >= 1000.0 {
        format!("{:.1}s", millis / 1000.0)
    } else if millis >= 10.0 {
        format!("{millis:.0}ms")
    } else {
        format!("{millis:.1}ms")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const PLAIN: Painter = Painter::new(false);

    fn report() -> TopReport {
        let stages = json!({ "gatewayMs": 0.2, "tunnelMs": 1.0, "apiServerMs": 75.4, "storeMs": 2.0 });
        let load = json!({
            "requests": 3, "requestsPerSecond": 0.03,
            "latency": { "p50Ms": 4.1, "p99Ms": 1800.0, "stages": stages },
        });
        let web = json!({ "namespace": "prod", "kind": "Job", "name": "a", "pods": 2, "requestedCpuMillis": 500 });
        let report = json!({
            "start": "2027-01-01T10:00:00Z", "end": "2027-01-01T10:01:30Z",
            "gateways": [
                { "name": "ap-1" },
                { "name": "eu-1", "countingSince": "2027-01-01T09:00:00Z" },
                { "name": "eu-2", "countingSince": "2027-01-01T10:00:30Z" },
                { "name": "us-1", "countingSince": "2027-01-01T10:01:00Z" },
                { "name": "us-2", "countingSince": "2027-01-01T10:00:31Z" },
            ],
            "total": load, "tenantCount": 3,
            "tenants": [{ "project": "a", "name": "shop", "load": load, "size": { "bytes": 1024, "maxBytes": 4096 } }],
            "callers": [{ "user": "ann", "request": "list pods", "client": "\u{1b}[2J" }],
            "workloads": { "total": web, "items": [web], "note": "Nothing measures them." },
        });
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn silent_and_restarted_servers_are_named() {
        let expected = [
            "server ap-1 did not respond, so its requests are missing",
            "earlier requests are missing for servers that started during the period: us-1 at 2027-01-01T10:01:00Z, \
             us-2 at 2027-01-01T10:00:31Z",
        ];
        assert_eq!(gaps(&report()), expected);
    }

    #[test]
    fn servers_that_started_together_cause_no_warning() {
        let report = json!({
            "start": "2027-01-01T10:00:00Z", "end": "2027-01-01T10:00:12Z",
            "gateways": [
                { "name": "eu-1", "countingSince": "2027-01-01T10:00:00Z" },
                { "name": "us-1", "countingSince": "2027-01-01T10:00:02Z" },
            ],
        });
        let report: TopReport = serde_json::from_value(report).unwrap();
        assert_eq!(gaps(&report), Vec::<String>::new());
    }

    #[test]
    fn figures_are_shown_and_callers_cannot_control_the_terminal() {
        let report = report();
        let details = tenant(&report, &report.tenants[0], PLAIN);
        let list = overview(&report, PLAIN);

        for (text, expected) in [
            (&details, "Period: the last 1m30s Requests: <0.1 per second, 3 in all"),
            (
                &details,
                "gateway 0.2ms + tunnel 1.0ms + API server 75ms + store about 2.0ms",
            ),
            (&details, "Size: 1 KiB of 4 KiB, 0 keys (25%)"),
            (&details, "prod job/a 2 - 500m - 0 bytes"),
            (&details, "Nothing measures them."),
            (&list, "a/shop Pending <0.1 0 0 4.1ms 1.8s 0.0 1 KiB (25%)"),
            (&list, "2 more are not listed"),
        ] {
            let words = Vec::from_iter(text.split_whitespace()).join(" ");
            assert!(words.contains(expected), "{expected}:\n{text}");
            assert!(!text.contains('\u{1b}'), "{text}");
        }
    }
}
