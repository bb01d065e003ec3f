//! Injectable clock. Use `wall` for timestamps that are stored, and `mono` for durations, which are never stored.

use futures::future::{BoxFuture, FutureExt};
use hanse_meta::Timestamp;
use std::fmt;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A source of time. All code outside this crate takes one as an argument.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall-clock time.
    fn wall(&self) -> Timestamp;
    /// Returns the monotonic time since an arbitrary start.
    fn mono(&self) -> Duration;
    /// Completes after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// A shared [`Clock`].
pub type SharedClock = Arc<dyn Clock>;

/// The system clock.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    pub fn new() -> Self {
        Self { start: Instant::now() }
    }

    /// Creates a [`SharedClock`] backed by the system clock.
    pub fn shared() -> SharedClock {
        Arc::new(Self::new())
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn wall(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let millis = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
        Timestamp::from_millis(millis.saturating_add(crate::fault_injection::clock_skew_millis()))
    }

    fn mono(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        tokio::time::sleep(duration).boxed()
    }
}

/// Error that [`timeout`] returns when the time limit has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed(pub Duration);

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no response within {:?}", self.0)
    }
}

impl std::error::Error for Elapsed {}

/// Runs `future` for at most `limit`.
///
/// # Errors
///
/// Returns [`Elapsed`] if the future does not complete in time.
pub async fn timeout<F: Future>(clock: &dyn Clock, limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let mut future = std::pin::pin!(future);
    let mut deadline = clock.sleep(limit);

    // This is compiled once for each of several hundred callers, and `select!` expands to much more code.
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending if deadline.poll_unpin(context).is_ready() => Poll::Ready(Err(Elapsed(limit))),
        Poll::Pending => Poll::Pending,
    })
    .await
}

/// A manually advanced clock for tests.
pub mod testing {
    use super::{BoxFuture, Clock, Duration, FutureExt, Timestamp};
    use std::sync::Arc;
    use tokio::sync::watch;

    /// A clock that moves only when [`ManualClock::advance`] is called.
    #[derive(Clone, Debug)]
    pub struct ManualClock {
        now: Arc<watch::Sender<Duration>>,
        start: Timestamp,
    }

    impl ManualClock {
        /// Creates a clock whose wall time is `start`.
        pub fn new(start: Timestamp) -> Self {
            Self {
                now: Arc::new(watch::Sender::new(Duration::ZERO)),
                start,
            }
        }

        /// Advances the time and wakes the sleepers that are due.
        pub fn advance(&self, duration: Duration) {
            self.now.send_modify(|now| *now += duration);
        }
    }

    impl Default for ManualClock {
        fn default() -> Self {
            Self::new(Timestamp::from_millis(1_700_000_000_000))
        }
    }

    impl Clock for ManualClock {
        fn wall(&self) -> Timestamp {
            self.start.plus(self.mono())
        }

        fn mono(&self) -> Duration {
            *self.now.borrow()
        }

        fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
            let mut now = self.now.subscribe();
            let deadline = self.mono() + duration;
            async move {
                // The sender lives as long as the clock. If the clock is dropped, time cannot advance, so the sleep
                // ends.
                let _ended = now.wait_for(|now| *now >= deadline).await.is_err();
            }
            .boxed()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::ManualClock;
    use super::*;

    #[tokio::test]
    async fn manual_clock_wakes_sleepers_only_when_due() {
        let clock = ManualClock::default();
        let mut sleep = clock.sleep(Duration::from_secs(5));
        clock.advance(Duration::from_secs(4));
        assert!(futures::poll!(&mut sleep).is_pending());
        clock.advance(Duration::from_secs(1));
        sleep.await;
        assert_eq!(clock.wall().as_millis(), 1_700_000_005_000);
    }

    #[tokio::test]
    async fn timeout_prefers_a_ready_future() {
        let clock = SystemClock::new();
        assert_eq!(timeout(&clock, Duration::ZERO, async { 1 }).await, Ok(1));
        let never = timeout(&clock, Duration::from_millis(1), futures::future::pending::<()>()).await;
        assert_eq!(never, Err(Elapsed(Duration::from_millis(1))));
    }
}
