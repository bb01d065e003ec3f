//! Limits on what the tenant clusters of one project cost a server: the reports that it stores, and the time that it
//! spends planning. All times are monotonic.

use std::collections::BTreeMap;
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
/// Duration from which a plan is followed by a pause.
const SLOW_PLAN: Duration = Duration::from_millis(20);
/// Length of that pause, as a multiple of the plan's duration.
const PAUSE_FACTOR: u32 = 4;

/// The rates of reports.
#[derive(Default)]
pub(crate) struct ReportRates {
    tenants: Buckets<ObjectRef>,
    /// By namespace.
    projects: Buckets<String>,
}

impl ReportRates {
    /// Charges a report of `bytes`, and returns the time for which it must wait. Returns `None`, and charges nothing,
    /// if the project has used up its rate. A queue for the whole project could outlast the timeout of every call.
    pub(crate) fn admit(&mut self, tenant: &ObjectRef, bytes: usize, now: Duration) -> Option<Duration> {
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

/// The ends of the pauses after slow plans. A plan blocks the cache and all other plans, and a tenant can make each of
/// its own take as many steps as the planner permits.
#[derive(Default)]
pub(crate) struct PlanPauses(BTreeMap<ObjectRef, Duration>);

impl PlanPauses {
    /// Returns the rest of a tenant cluster's pause, if it has one.
    pub(crate) fn remaining(&mut self, tenant: &ObjectRef, now: Duration) -> Option<Duration> {
        self.0.retain(|_, until| *until > now);
        self.0.get(tenant).map(|until| until.saturating_sub(now))
    }

    /// Records a plan. The pause grows with the number of the project's paused tenant clusters, so that more of them
    /// get it no more time.
    pub(crate) fn record(&mut self, tenant: &ObjectRef, started: Duration, ended: Duration) {
        let duration = ended.saturating_sub(started);
        if duration >= SLOW_PLAN {
            let siblings = self.0.keys().filter(|other| other.namespace == tenant.namespace);
            let sharers = u32::try_from(siblings.count() + 1).unwrap_or(u32::MAX);
            let pause = duration.saturating_mul(PAUSE_FACTOR.saturating_mul(sharers));
            self.0.insert(tenant.clone(), ended.saturating_add(pause));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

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

    #[test]
    fn slow_plans_of_one_project_leave_most_time_to_others() {
        for count in [1, 50] {
            let mut pauses = PlanPauses::default();
            let hostile = tenants(count);
            let mut now = Duration::ZERO;
            let mut plans = vec![0_u32; count];
            while now < 3000 * SECOND {
                for (tenant, plans) in hostile.iter().zip(&mut plans) {
                    if pauses.remaining(tenant, now).is_none() {
                        pauses.record(tenant, now, now + SECOND);
                        now += SECOND;
                        *plans += 1;
                    }
                }
                now += SECOND;
            }
            assert!(plans.iter().sum::<u32>() < 1000, "{plans:?}");
            assert!(plans.iter().all(|plans| *plans > 5), "{plans:?}");
            assert_eq!(pauses.remaining(&ObjectRef::new("p-other", "t"), now), None);
        }
    }

    #[test]
    fn quick_plan_causes_no_pause() {
        let mut pauses = PlanPauses::default();
        let tenant = ObjectRef::new("p-a", "t");
        pauses.record(&tenant, Duration::ZERO, SLOW_PLAN / 2);
        assert_eq!(pauses.remaining(&tenant, SLOW_PLAN / 2), None);
    }
}
