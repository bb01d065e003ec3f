//! The rate at which one identity may cause audit events. Recent events are never removed, so this is what bounds the
//! size of the log.
//!
//! An event is paid for when it is built, because only then is it certain to exist. Concurrent requests can therefore
//! overdraw a budget, and the debt delays later requests.

use parking_lot::Mutex;
use std::time::Duration;

/// Number of minutes of its rate that an identity may spend at once.
const BURST_MINUTES: u128 = 5;
/// Cost of one event. In this unit, a rate of one event per minute repays 1 per nanosecond.
const EVENT_COST: u128 = 60_000_000_000;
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

/// A leaky bucket of events. The time is an argument.
#[derive(Debug, Default)]
pub struct EventBudget(Mutex<Bucket>);

#[derive(Debug, Default)]
struct Bucket {
    level: u128,
    per_minute: u128,
    updated: Duration,
}

impl Bucket {
    fn drain(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.updated).as_nanos();
        self.level = self.level.saturating_sub(elapsed.saturating_mul(self.per_minute));
        self.updated = self.updated.max(now);
    }
}

impl EventBudget {
    /// Pays for one event.
    pub fn spend(&self) {
        self.0.lock().level += EVENT_COST;
    }

    /// Pays for `bytes` of written objects.
    pub(crate) fn spend_bytes(&self, bytes: usize) {
        self.0.lock().level += EVENT_COST * bytes as u128 / BYTES_PER_EVENT as u128;
    }

    /// Returns the seconds until another event fits at a rate of `per_minute`, or `None` if it fits now.
    pub fn delay(&self, per_minute: u64, priority: Priority, now: Duration) -> Option<u32> {
        let mut bucket = self.0.lock();
        bucket.drain(now);
        bucket.per_minute = per_minute.max(1).into();
        let bursts = match priority {
            Priority::Normal => 1,
            Priority::High => 2,
        };
        let capacity = bucket.per_minute * BURST_MINUTES * bursts * EVENT_COST;
        let excess = (bucket.level + EVENT_COST).saturating_sub(capacity);
        let seconds = excess.div_ceil(bucket.per_minute * 1_000_000_000);
        (excess > 0).then(|| u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    /// Returns true if nothing is left to repay, so that forgetting the budget changes nothing.
    pub fn is_unused(&self, now: Duration) -> bool {
        let mut bucket = self.0.lock();
        bucket.drain(now);
        bucket.level == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_allows_a_burst_and_then_the_rate_and_remembers_debt() {
        let (budget, at) = (EventBudget::default(), Duration::from_secs);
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
