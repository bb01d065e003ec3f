//! Exponential backoff with jitter, so that clients do not retry in lockstep.

use crate::rng::Rng;
use std::time::Duration;

/// Exponential backoff with jitter.
///
/// The bound for retry `n` is `min * 2^n`, capped at `max`. The delay is uniformly distributed between a tenth of the
/// bound and the bound, so a retry loop cannot spin.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    attempts: u32,
}

impl Backoff {
    /// Creates a backoff. If `min` exceeds `max`, `max` applies.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, attempts: 0 }
    }

    /// Returns the delay without jitter for the retry `attempt`, which counts from 0.
    pub fn delay(&self, attempt: u32) -> Duration {
        self.min.saturating_mul(1 << attempt.min(20)).min(self.max)
    }

    /// Returns the next delay.
    pub fn next(&mut self, rng: &dyn Rng) -> Duration {
        let bound = self.delay(self.attempts);
        self.attempts = self.attempts.saturating_add(1);
        bound.mul_f64(0.1 + 0.9 * rng.unit())
    }

    /// Resets the backoff after a success.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }

    /// Returns the number of delays since the last reset.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::SeededRng;

    #[test]
    fn delay_grows_to_the_cap_and_resets() {
        let rng = SeededRng::new(1);
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        for n in 0..40u32 {
            let bound = Duration::from_millis(100 << n.min(10)).min(Duration::from_secs(5));
            assert_eq!(backoff.delay(n), bound);
            let wait = backoff.next(&rng);
            assert!(
                wait <= bound && wait >= bound / 11,
                "attempt {n}: delay {wait:?} is out of range for bound {bound:?}"
            );
        }
        backoff.reset();
        assert!(backoff.next(&rng) <= Duration::from_millis(100));
    }
}
