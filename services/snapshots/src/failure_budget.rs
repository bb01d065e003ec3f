//! Bounds the rate at which the snapshots of one tenant cluster fail, because each failure notifies webhooks.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of failures that do not delay the next snapshot.
const BURST: u32 = 5;
/// Interval between failures beyond those. It is also that of the fastest schedule.
const INTERVAL: Duration = Duration::from_secs(60);

/// The monotonic time at which the budget of each tenant cluster is full again, by UID. Full budgets are not stored.
#[derive(Debug, Default)]
pub(crate) struct FailureBudget(Mutex<BTreeMap<String, Duration>>);

impl FailureBudget {
    /// Records a failure.
    pub(crate) fn charge(&self, tenant: &str, now: Duration) {
        let mut budgets = self.0.lock();
        budgets.retain(|_, full_at| *full_at > now);
        *budgets.entry(tenant.to_owned()).or_insert(now) += INTERVAL;
    }

    /// Returns the time that the tenant cluster's next snapshot must wait.
    pub(crate) fn delay(&self, tenant: &str, now: Duration) -> Duration {
        let full_at = self.0.lock().get(tenant).copied().unwrap_or_default();
        full_at.saturating_sub(now + INTERVAL * BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_beyond_the_burst_delay_only_their_tenant() {
        let (budget, now) = (FailureBudget::default(), Duration::from_secs(7));
        for _ in 0..=BURST {
            assert!(budget.delay("a", now).is_zero());
            budget.charge("a", now);
        }
        assert_eq!(budget.delay("a", now), INTERVAL);
        assert!(budget.delay("b", now).is_zero() && budget.delay("a", now + INTERVAL).is_zero());
    }
}
