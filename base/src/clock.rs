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

/// Clocks for tests.
pub mod testing {
    use super::{BoxFuture, Clock, Duration, FutureExt, SharedClock, SystemClock, Timestamp};
    use parking_lot::Mutex;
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

    /// A clock whose monotonic time leaves out the pauses in which the test did not run. Its wall time is unchanged.
    ///
    /// It is for tests with real sockets or threads, which cannot tell when to advance a [`ManualClock`]. The product's
    /// timers run at their normal speed, but a machine that stalls the test does not make them expire.
    #[derive(Clone)]
    pub struct PauseFreeClock {
        source: SharedClock,
        last: Arc<Mutex<Reading>>,
    }

    /// The monotonic times of a [`PauseFreeClock`] and its source at one moment.
    #[derive(Default)]
    struct Reading {
        source: Duration,
        own: Duration,
    }

    impl PauseFreeClock {
        /// Maximum time that counts between two readings. A sleeper that gets to run reads twice as often.
        pub(super) const MAX_STEP: Duration = Duration::from_millis(100);

        /// Creates a clock that follows the system clock.
        pub fn shared() -> SharedClock {
            Arc::new(Self::following(SystemClock::shared()))
        }

        pub(super) fn following(source: SharedClock) -> Self {
            Self {
                source,
                last: Arc::default(),
            }
        }
    }

    impl Clock for PauseFreeClock {
        fn wall(&self) -> Timestamp {
            self.source.wall()
        }

        fn mono(&self) -> Duration {
            let mut last = self.last.lock();
            let source = self.source.mono();
            let own = last.own + (source - last.source).min(Self::MAX_STEP);
            *last = Reading { source, own };
            own
        }

        fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
            let clock = self.clone();
            let deadline = self.mono().saturating_add(duration);
            async move {
                loop {
                    let left = deadline.saturating_sub(clock.mono());
                    clock.source.sleep(left.min(Self::MAX_STEP / 2)).await;
                    if clock.mono() >= deadline {
                        return;
                    }
                }
            }
            .boxed()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{ManualClock, PauseFreeClock};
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
    async fn pause_counts_as_one_step_of_a_pause_free_clock() {
        let source = ManualClock::default();
        let clock = PauseFreeClock::following(Arc::new(source.clone()));
        let mut sleep = clock.sleep(2 * PauseFreeClock::MAX_STEP);

        source.advance(Duration::from_secs(60));
        assert_eq!(clock.mono(), PauseFreeClock::MAX_STEP);
        assert_eq!(clock.wall(), source.wall());

        for _ in 0..2 {
            assert!(futures::poll!(&mut sleep).is_pending());
            source.advance(PauseFreeClock::MAX_STEP / 2);
        }
        assert!(futures::poll!(&mut sleep).is_ready());
    }

    #[tokio::test]
    async fn timeout_prefers_a_ready_future() {
        let clock = SystemClock::new();
        assert_eq!(timeout(&clock, Duration::ZERO, async { 1 }).await, Ok(1));
        let never = timeout(&clock, Duration::from_millis(1), futures::future::pending::<()>()).await;
        assert_eq!(never, Err(Elapsed(Duration::from_millis(1))));
    }
}
