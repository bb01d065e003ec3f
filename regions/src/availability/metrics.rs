//! The gauges of availability. They come from the stored records, so they agree with the reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use hanse_api::Timestamp;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::availability::{
    AvailabilityRecord, AvailabilityState, IncidentLog, IncidentLogSpec, MonthlyAvailability,
};
use hanse_controller::SharedCache;
use hanse_telemetry::metrics::{self, MetricFamily};

use crate::cache::ManagementCache;

/// Number of tenant clusters that get series of their own.
const MAX_EXPORTED_TENANTS: usize = 500;

/// The state of one tenant cluster, and its totals of the current month.
struct Row<'a> {
    record: &'a AvailabilityRecord,
    state: AvailabilityState,
    month: MonthlyAvailability,
}

pub(super) fn families(cache: &SharedCache<ManagementCache>, now: Timestamp) -> Vec<MetricFamily> {
    // Advancing all records takes too long to hold the cache's lock.
    let (records, logs) = cache.read(|cache| {
        let records = cache.availability.iter().map(|(_, it)| Arc::clone(&it.object));
        let logs = cache.incident_logs.iter();
        let logs = logs.map(|(key, it)| (key.name.clone(), Arc::clone(&it.object)));
        (Vec::from_iter(records), BTreeMap::from_iter(logs))
    });
    let rows = Vec::from_iter(records.iter().map(|record| row(record, &logs, now)));

    let mut families = count_by_state(&rows);
    families.extend(by_tenant(rows));
    families
}

fn row<'a>(record: &'a AvailabilityRecord, logs: &BTreeMap<String, Arc<IncidentLog>>, now: Timestamp) -> Row<'a> {
    let missing = IncidentLogSpec::default();
    let log = logs.get(&record.spec.situation().log).map_or(&missing, |log| &log.spec);

    let mut current = record.spec.clone();
    let state = current.advance(log, now);
    Row {
        record,
        state,
        month: current.month(now),
    }
}

fn count_by_state(rows: &[Row<'_>]) -> Vec<MetricFamily> {
    use AvailabilityState::{Asleep, Down, Unobserved, Up};

    let gauge = metrics::gauge_vec(
        "hanse_tenants_by_availability",
        "Number of tenant clusters that have ever been ready, by their availability.",
        &["state"],
    );
    for state in [Up, Down, Asleep, Unobserved] {
        let count = rows.iter().filter(|row| row.state == state).count();
        gauge.with_label_values(&[state.as_str()]).set(count as i64);
    }
    metrics::collect(&[&gauge])
}

/// Returns the series of the tenant clusters that are down or unobserved, and then of those with the most downtime.
fn by_tenant(mut rows: Vec<Row<'_>>) -> Vec<MetricFamily> {
    use AvailabilityState::{Asleep, Down, Unobserved, Up};

    let up = metrics::gauge_vec(
        "hanse_tenant_up",
        "1 if a tenant cluster's API is available, and 0 in an outage. Absent while it is asleep or unobserved.",
        &["project", "tenant"],
    );
    let totals = metrics::gauge_vec(
        "hanse_tenant_availability_seconds",
        "Time that a tenant cluster has spent in each state in the current calendar month.",
        &["project", "tenant", "state"],
    );

    rows.sort_by_key(|row| {
        Reverse((
            row.state == Down,
            row.state == Unobserved,
            row.month.down_seconds as u64,
        ))
    });
    for Row { record, state, month } in rows.into_iter().take(MAX_EXPORTED_TENANTS) {
        let project = project_of_namespace(record.namespace()).unwrap_or_default();
        let tenant = record.name();
        if matches!(state, Up | Down) {
            up.with_label_values(&[project, tenant]).set(i64::from(state == Up));
        }

        for (state, seconds) in [
            (Up, month.up_seconds),
            (Down, month.down_seconds),
            (Asleep, month.asleep_seconds),
            (Unobserved, month.unobserved_seconds),
        ] {
            let total = totals.with_label_values(&[project, tenant, state.as_str()]);
            total.set(seconds.round() as i64);
        }
    }
    metrics::collect(&[&up, &totals])
}
