//! Limits on the reports that a server stores for one tenant cluster, and for one project. All times are monotonic.

use std::time::Duration;

use hanse_controller::ObjectRef;
use hanse_shares::rate::Buckets;

/// Minimum time between two reports of one tenant cluster to one server.
const TENANT_REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Rate at which one tenant cluster may report to one server, in bytes per second.
const TENANT_BYTES_PER_SECOND: u64 = 256 << 10;
/// The same limits for all tenant clusters of a project together.
const PROJECT_REPORT_INTERVAL: Duration = Duration::from_millis(20);
const PROJECT_BYTES_PER_SECOND: u64 = 1 << 20;
/// Time by which a project may be ahead of its rate.
const PROJECT_BURST: Duration = Duration::from_secs(4);

/// The rates of reports.
#[derive(Default)]
pub(super) struct ReportRates {
    tenants: Buckets<ObjectRef>,
    /// By namespace.
    projects: Buckets<String>,
}

impl ReportRates {
    /// Charges a report of `bytes`, and returns the time for which it must wait. Returns `None`, and charges nothing,
    /// if the project has used up its rate. A queue for the whole project could outlast the timeout of every call.
    pub(super) fn admit(&mut self, tenant: &ObjectRef, bytes: usize, now: Duration) -> Option<Duration> {
        if self.projects.debt(&tenant.namespace, now) >= PROJECT_BURST {
            return None;
        }
        let wait = self.tenants.debt(tenant, now);

        let cost = |rate: u64| Duration::from_millis(bytes as u64 * 1000 / rate);
        let of_project = cost(PROJECT_BYTES_PER_SECOND).max(PROJECT_REPORT_INTERVAL);
        self.projects.charge(tenant.namespace.clone(), of_project, now);
        let of_tenant = cost(TENANT_BYTES_PER_SECOND).max(TENANT_REPORT_INTERVAL);
        self.tenants.charge(tenant.clone(), of_tenant, now);
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenants(count: usize) -> Vec<ObjectRef> {
        Vec::from_iter((0..count).map(|index| ObjectRef::new("p-hostile", index.to_string())))
    }

    #[test]
    fn tenant_waits_for_its_own_rate() {
        let mut rates = ReportRates::default();
        let tenant = ObjectRef::new("p-a", "t");
        let waits = [256 << 10, 0, 0].map(|bytes| rates.admit(&tenant, bytes, Duration::ZERO));
        assert_eq!(waits, [0, 1000, 1200].map(|ms| Some(Duration::from_millis(ms))));
    }

    #[test]
    fn more_tenants_get_a_project_no_more_reports() {
        let mut rates = ReportRates::default();
        let hostile = tenants(200);
        let mut stored = 0;
        for now in (0..60).map(Duration::from_secs) {
            let admitted = hostile.iter().filter_map(|tenant| rates.admit(tenant, 1 << 20, now));
            stored += admitted.count();
            let other = ObjectRef::new("p-other", "t");
            assert_eq!(rates.admit(&other, 1000, now), Some(Duration::ZERO));
        }
        assert_eq!(stored, 63);
    }
}
