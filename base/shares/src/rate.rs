//! Token buckets, in the form of the generic cell rate algorithm (ITU-T I.371). This module does no I/O.
//!
//! Everything is measured in monotonic time. The *cost* of an operation is the time in which the rate pays for it, and
//! a *burst* is the debt that is tolerated.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of keys in [`Buckets`]. Beyond it, those with the least debt are forgotten.
const MAX_BUCKETS: usize = 10_000;

/// The state of one rate limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bucket {
    /// Time at which everything so far is paid for.
    paid_at: Duration,
}

impl Bucket {
    /// Returns the time until everything so far is paid for.
    pub const fn debt(&self, now: Duration) -> Duration {
        self.paid_at.saturating_sub(now)
    }

    /// Adds `cost` to the debt, whatever its size.
    pub fn charge(&mut self, cost: Duration, now: Duration) {
        self.paid_at = self.paid_at.max(now).saturating_add(cost);
    }

    /// Returns the time until `cost` fits into `burst`, which is zero if it fits now.
    pub const fn delay(&self, cost: Duration, burst: Duration, now: Duration) -> Duration {
        self.debt(now).saturating_add(cost).saturating_sub(burst)
    }
}

/// A [`Bucket`] for each key.
#[derive(Debug)]
pub struct Buckets<K>(BTreeMap<K, Bucket>);

impl<K> Default for Buckets<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Buckets<K> {
    /// Returns the debt of `key`.
    pub fn debt<Q: Ord + ?Sized>(&self, key: &Q, now: Duration) -> Duration
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map_or(Duration::ZERO, |bucket| bucket.debt(now))
    }

    /// Adds `cost` to the debt of `key`, whatever its size.
    pub fn charge(&mut self, key: K, cost: Duration, now: Duration) {
        if self.0.len() >= MAX_BUCKETS && !self.0.contains_key(&key) {
            self.forget_smallest();
        }
        self.0.entry(key).or_default().charge(cost, now);
    }

    /// Charges `cost` if it fits into `burst`.
    ///
    /// # Errors
    ///
    /// Returns the time until it fits, and charges nothing.
    pub fn take(&mut self, key: K, cost: Duration, burst: Duration, now: Duration) -> Result<(), Duration> {
        let bucket = self.0.get(&key).copied().unwrap_or_default();
        let delay = bucket.delay(cost, burst, now);
        if !delay.is_zero() {
            return Err(delay);
        }
        self.charge(key, cost, now);
        Ok(())
    }

    /// Undoes a charge of `cost`.
    pub fn refund<Q: Ord + ?Sized>(&mut self, key: &Q, cost: Duration)
    where
        K: Borrow<Q>,
    {
        if let Some(bucket) = self.0.get_mut(key) {
            bucket.paid_at = bucket.paid_at.saturating_sub(cost);
        }
    }

    /// Forgets the half of the keys that have the least debt.
    fn forget_smallest(&mut self) {
        let mut buckets = Vec::from_iter(std::mem::take(&mut self.0));
        buckets.sort_by_key(|(_, bucket)| bucket.paid_at);
        self.0.extend(buckets.into_iter().skip(MAX_BUCKETS / 2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn memory_is_bounded_and_the_largest_debts_are_kept() {
        let mut buckets = Buckets::default();
        buckets.charge(0, 5 * SECOND, SECOND);
        for key in 1..3 * MAX_BUCKETS {
            buckets.charge(key, SECOND, SECOND);
            assert!(buckets.0.len() <= MAX_BUCKETS);
        }
        assert_eq!(buckets.debt(&0, SECOND), 5 * SECOND);
    }

    proptest! {
        #[test]
        fn no_more_than_the_burst_and_the_rate_is_taken(pauses in prop::collection::vec(0..1500_u64, 0..200)) {
            let burst = 5 * SECOND;
            let mut buckets = Buckets::default();
            let mut now = Duration::ZERO;
            let mut taken = Duration::ZERO;
            for pause in pauses {
                now += Duration::from_millis(pause);
                if let Err(delay) = buckets.take((), SECOND, burst, now) {
                    now += delay;
                    prop_assert_eq!(buckets.take((), SECOND, burst, now), Ok(()));
                }
                taken += SECOND;
                prop_assert!(taken <= now + burst);
            }
        }
    }
}
