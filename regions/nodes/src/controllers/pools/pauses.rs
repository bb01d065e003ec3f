//! Limits the time that a server spends planning for the tenant clusters of one project. All times are monotonic.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_controller::ObjectRef;

/// Duration from which a plan is followed by a pause.
const SLOW_PLAN: Duration = Duration::from_millis(20);
/// Length of that pause, as a multiple of the plan's duration.
const PAUSE_FACTOR: u32 = 4;

/// The ends of the pauses after slow plans. A plan blocks the cache and all other plans, and a tenant can make each of
/// its own take as many steps as the planner permits.
#[derive(Default)]
pub(super) struct PlanPauses(BTreeMap<ObjectRef, Duration>);

impl PlanPauses {
    /// Returns the rest of a tenant cluster's pause, if it has one.
    pub(super) fn remaining(&mut self, tenant: &ObjectRef, now: Duration) -> Option<Duration> {
        self.0.retain(|_, until| *until > now);
        self.0.get(tenant).map(|until| until.saturating_sub(now))
    }

    /// Records a plan. The pause grows with the number of the project's paused tenant clusters, so that more of them
    /// get it no more time.
    pub(super) fn record(&mut self, tenant: &ObjectRef, started: Duration, ended: Duration) {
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
