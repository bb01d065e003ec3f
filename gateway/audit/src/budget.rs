//! The rate at which one identity may cause audit events. Recent events are never removed, so this is what bounds the
//! size of the log.
//!
//! An event is paid for when it is built, because only then is it certain to exist. Concurrent requests can therefore
//! overdraw a budget, and the debt delays later requests.

use hanse_shares::rate::Bucket;
use parking_lot::Mutex;
use std::time::Duration;

/// An identity may spend the events of this long at once.
const BURST: Duration = Duration::from_secs(300);
/// Bytes of written objects that cost as much as one event. Every version of an object is kept until it is compacted.
pub(crate) const BYTES_PER_EVENT: usize = 64 << 10;

/// How a request may draw on a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The request runs only within the burst.
    Normal,
    /// The request may use a second burst. Deletions and lease renewals then work while other writes are throttled.
    High,
}

/// A token bucket of events. The time is an argument.
#[derive(Debug, Default)]
pub struct EventBudget(Mutex<State>);

/// The bucket, and what [`EventBudget::delay`] was last called with.
#[derive(Debug, Default)]
struct State {
    bucket: Bucket,
    /// Time in which the rate pays for one event.
    cost: Duration,
    now: Duration,
}

impl State {
    /// Converts the debt to another rate, so that raising a limit helps at once.
    fn set_cost(&mut self, cost: Duration) {
        if cost != self.cost && !self.cost.is_zero() {
            let events = self.bucket.debt(self.now).div_duration_f64(self.cost);
            self.bucket = Bucket::default();
            self.bucket.charge(cost.mul_f64(events), self.now);
        }
        self.cost = cost;
    }
}

impl EventBudget {
    /// Pays for one event.
    pub fn spend(&self) {
        self.spend_bytes(BYTES_PER_EVENT);
    }

    /// Pays for `bytes` of written objects.
    pub(crate) fn spend_bytes(&self, bytes: usize) {
        let State { bucket, cost, now } = &mut *self.0.lock();
        bucket.charge(cost.mul_f64(bytes as f64 / BYTES_PER_EVENT as f64), *now);
    }

    /// Returns the seconds until another event fits at a rate of `per_minute`, or `None` if it fits now.
    pub fn delay(&self, per_minute: u64, priority: Priority, now: Duration) -> Option<u32> {
        let cost = Duration::from_secs(60) / u32::try_from(per_minute.max(1)).unwrap_or(u32::MAX);
        let burst = match priority {
            Priority::Normal => BURST,
            Priority::High => BURST * 2,
        };

        let mut state = self.0.lock();
        state.now = now;
        state.set_cost(cost);
        let delay = state.bucket.delay(cost, burst, now);
        let seconds = delay.as_nanos().div_ceil(Duration::from_secs(1).as_nanos());
        (seconds > 0).then(|| u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    /// Returns true if nothing is left to repay, so that forgetting the budget changes nothing.
    pub fn is_unused(&self, now: Duration) -> bool {
        self.0.lock().bucket.debt(now).is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_allows_a_burst_and_then_the_rate_and_remembers_debt() {
        let budget = EventBudget::default();
        let at = Duration::from_secs;
        for _ in 0..30 {
            assert_eq!(budget.delay(6, Priority::Normal, at(0)), None);
            budget.spend();
        }
        assert_eq!(budget.delay(6, Priority::Normal, at(0)), Some(10));
        assert_eq!(budget.delay(6, Priority::High, at(0)), None);
        assert_eq!(budget.delay(6, Priority::Normal, at(10)), None);
        (0..31).for_each(|_| budget.spend());
        assert_eq!(budget.delay(6, Priority::Normal, at(10)), Some(310));
        assert_eq!(budget.delay(6, Priority::High, at(10)), Some(10));
        assert!(!budget.is_unused(at(609)) && budget.is_unused(at(610)));
    }
}
