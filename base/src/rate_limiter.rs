//! Rate limiter for one byte stream, such as a snapshot transfer or a backup download.
//!
//! It paces a sender, which may catch up on a short delay. To admit or reject operations, use the token buckets of
//! `hanse-shares`.

use std::time::Duration;

/// Maximum delay that a stream may catch up on. Timers fire late and chunks are small, so some slack is needed to reach
/// the rate.
const MAX_CATCH_UP: Duration = Duration::from_millis(100);
/// Minimum pause. Shorter pauses would cost more than they are worth.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Limits a stream to a number of bytes per second, by telling the caller how long to pause after each chunk.
#[derive(Clone, Copy, Debug)]
pub struct RateLimiter {
    /// The limit, or 0 for none.
    bytes_per_second: u64,
    max_catch_up: Duration,
    min_pause: Duration,
    /// Time at which the bytes transferred so far are within the rate.
    next_allowed: Duration,
}

impl RateLimiter {
    /// Creates a limiter for small chunks that starts at `now`. It allows short bursts. A rate of 0 means no limit.
    pub const fn new(bytes_per_second: u64, now: Duration) -> Self {
        Self {
            max_catch_up: MAX_CATCH_UP,
            min_pause: MIN_PAUSE,
            ..Self::without_bursts(bytes_per_second, now)
        }
    }

    /// Same as [`Self::new`], but unused bandwidth is never saved for later.
    pub const fn without_bursts(bytes_per_second: u64, now: Duration) -> Self {
        Self {
            bytes_per_second,
            max_catch_up: Duration::ZERO,
            min_pause: Duration::ZERO,
            next_allowed: now,
        }
    }

    /// Returns the time to wait after transferring `bytes` at `now`.
    pub fn pause(&mut self, now: Duration, bytes: usize) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_second);
        let start = self.next_allowed.max(now.saturating_sub(self.max_catch_up));
        self.next_allowed = start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        let ahead = self.next_allowed.saturating_sub(now);
        if ahead < self.min_pause { Duration::ZERO } else { ahead }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_tolerates_small_chunks_and_late_timers() {
        let second = Duration::from_secs(1);
        // 40 MiB in chunks of one TLS record, with a timer that fires two milliseconds late.
        let mut limiter = RateLimiter::new(20 << 20, second);
        let mut now = second;
        for _ in 0..2560 {
            let pause = limiter.pause(now, 16 << 10);
            if pause > Duration::ZERO {
                now += pause + Duration::from_millis(2);
            }
        }
        let took = now - second;
        assert!(
            took > 2 * second - MAX_CATCH_UP && took < 2 * second + MAX_CATCH_UP,
            "{took:?}"
        );
        // After a slow period, almost no burst is allowed.
        now += 10 * second;
        let pause = limiter.pause(now, 20 << 20);
        assert_eq!(pause, second - MAX_CATCH_UP);
    }
}
