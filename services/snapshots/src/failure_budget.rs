//! Bounds the rate at which the snapshots of one tenant cluster fail, because each failure notifies webhooks.

use hanse_shares::rate::Buckets;
use parking_lot::Mutex;
use std::time::Duration;

/// Number of failures that do not delay the next snapshot.
const BURST: u32 = 5;
/// Interval between failures beyond those. It is also that of the fastest schedule.
const INTERVAL: Duration = Duration::from_secs(60);

/// The budget of each tenant cluster, by UID.
#[derive(Debug, Default)]
pub(crate) struct FailureBudget(Mutex<Buckets<String>>);

impl FailureBudget {
    /// Records a failure.
    pub(crate) fn charge(&self, tenant: &str, now: Duration) {
        self.0.lock().charge(tenant.to_owned(), INTERVAL, now);
    }

    /// Returns the time that the tenant cluster's next snapshot must wait.
    pub(crate) fn delay(&self, tenant: &str, now: Duration) -> Duration {
        self.0.lock().debt(tenant, now).saturating_sub(INTERVAL * BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_beyond_the_burst_delay_only_their_tenant() {
        let budget = FailureBudget::default();
        let now = Duration::from_secs(7);
        for _ in 0..=BURST {
            assert!(budget.delay("a", now).is_zero());
            budget.charge("a", now);
        }
        assert_eq!(budget.delay("a", now), INTERVAL);
        assert!(budget.delay("b", now).is_zero() && budget.delay("a", now + INTERVAL).is_zero());
    }
}
