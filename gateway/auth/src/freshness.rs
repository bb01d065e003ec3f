//! Bounds the time for which a server trusts its replica without confirmation from a quorum.
//!
//! Authentication reads the local replica, so a server that is cut off does not learn about revocations. A background
//! task therefore makes linearizable reads. A successful one proves that the replica contains every write that was
//! acknowledged before the read started (Ongaro, "Consensus: Bridging Theory and Practice", section 6.4). The replica's
//! age is the monotonic time since then. It is unknown after a restart, so the replica starts as expired.

mod autonomy;

pub use autonomy::ConfirmationFile;

use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::{IntGauge, Registry, gauge, register};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

/// Default of the maximum age.
pub const DEFAULT_MAX_STALENESS: Duration = Duration::from_secs(30);
/// Pause between two reads.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Age from which a replica without confirmation counts as stale. An election takes less time.
const STALE_AFTER: Duration = Duration::from_secs(2);
/// Further time for which a slow read is awaited.
const SLOW_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a request waits for a read that is under way, after a start or a pause of the process.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);

/// Result of the reads so far.
#[derive(Clone, Copy, Debug, Default)]
struct Probes {
    /// Monotonic time at which the last successful read started.
    confirmed: Option<Duration>,
    /// True if a later read has failed or is overdue.
    is_failing: bool,
    /// Age of the replica when the tracker was created, if an earlier process has saved it.
    initial_age: Option<Duration>,
    /// Maximum age for regional tenant clusters, which the server's region sets.
    autonomy: Duration,
    /// Monotonic time at which an administrator has ended the autonomy. A later confirmation starts it again.
    autonomy_ended: Option<Duration>,
}

/// Tracker of the age of the local replica. Cheap to clone.
#[derive(Clone)]
pub struct Freshness {
    probes: Arc<watch::Sender<Probes>>,
    clock: SharedClock,
    max_age: Duration,
    /// Monotonic time at which the tracker was created.
    created: Duration,
    age_seconds: IntGauge,
    /// Keeps the last confirmation across restarts. The lock orders its writes.
    file: Arc<Mutex<Option<ConfirmationFile>>>,
}

impl Freshness {
    /// Creates a tracker. The replica counts as expired until [`Freshness::run`] confirms it.
    pub fn new(clock: SharedClock, max_age: Duration, metrics: &Registry) -> Self {
        let help = "Time since a quorum last confirmed that this server's replica of the management group is current.";
        Self {
            probes: Arc::new(watch::Sender::new(Probes::default())),
            created: clock.mono(),
            clock,
            max_age,
            age_seconds: register(metrics, gauge("hanse_gateway_replica_age_seconds", help)),
            file: Arc::default(),
        }
    }

    fn age(&self) -> Option<Duration> {
        let confirmed = self.probes.borrow().confirmed?;
        Some(self.clock.mono().saturating_sub(confirmed))
    }

    /// Returns the age of the replica if the server has lost contact with the quorum.
    pub fn stale_age(&self) -> Option<Duration> {
        let is_failing = self.probes.borrow().is_failing;
        self.known_age().filter(|age| is_failing && *age >= STALE_AFTER)
    }

    /// Returns true if the replica is too old to authenticate requests.
    pub fn is_expired(&self) -> bool {
        self.age().is_none_or(|age| age >= self.max_age)
    }

    /// Completes when the replica is too old to authenticate requests.
    pub async fn expired(&self) {
        while let Some(age) = self.age().filter(|age| *age < self.max_age) {
            self.clock.sleep(self.max_age.saturating_sub(age)).await;
        }
    }

    /// Checks that the replica may authenticate a request.
    ///
    /// # Errors
    ///
    /// Returns 503 if the replica has expired.
    pub async fn check(&self) -> ApiResult<()> {
        if !self.is_expired() {
            return Ok(());
        }

        let mut probes = self.probes.subscribe();
        let is_failing = probes.borrow().is_failing;
        if !is_failing && self.is_expired() {
            let _timed_out = timeout(self.clock.as_ref(), CONFIRMATION_WAIT, probes.changed())
                .await
                .is_err();
        }
        if !self.is_expired() {
            return Ok(());
        }

        let period = match self.known_age() {
            Some(age) => format!("for {} s", age.as_secs()),
            None => "since it started".to_owned(),
        };
        let message = format!(
            "this server has had no contact with a quorum {period} and cannot verify credentials; try again, or use \
             another server"
        );
        let status = Status::new(Reason::ServiceUnavailable, message).retry_after(1);
        Err(Box::new(status))
    }

    /// Confirms the replica periodically until `stop` is cancelled.
    ///
    /// # Errors
    ///
    /// Never fails. The result is for the supervisor.
    pub async fn run(self, objects: Objects, stop: CancellationToken) -> Result<(), BoxError> {
        let probe_forever = async {
            loop {
                self.probe(async { objects.revision().await.is_ok() }).await;
                self.clock.sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = probe_forever => {}
        }
        Ok(())
    }

    /// Awaits one linearizable read, which yields true if it succeeded, and records the result.
    async fn probe(&self, read: impl Future<Output = bool>) {
        let clock = self.clock.as_ref();
        let started = self.clock.mono();
        let mut read = std::pin::pin!(read);
        let mut result = timeout(clock, STALE_AFTER, &mut read).await;
        if result.is_err() {
            self.probes.send_modify(|probes| probes.is_failing = true);
            result = timeout(clock, SLOW_PROBE_TIMEOUT, read).await;
        }

        self.probes.send_modify(|probes| {
            probes.is_failing = result != Ok(true);
            if !probes.is_failing {
                probes.confirmed = Some(started);
            }
        });

        // A replica that was never confirmed is at least as old as the process.
        let age = self.known_age().unwrap_or(clock.mono().saturating_sub(self.created));
        self.age_seconds.set(i64::try_from(age.as_secs()).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use hanse_base::clock::testing::ManualClock;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn replica_that_was_never_confirmed_is_not_exported_as_current() {
        let clock = ManualClock::new(hanse_api::Timestamp::from_millis(0));
        let freshness = Freshness::new(Arc::new(clock.clone()), DEFAULT_MAX_STALENESS, &Registry::new());
        clock.advance(20 * SECOND);
        freshness.probe(async { false }).await;
        assert_eq!(freshness.age_seconds.get(), 20);
    }

    fn tracker() -> (Freshness, ManualClock) {
        let clock = ManualClock::default();
        let freshness = Freshness::new(Arc::new(clock.clone()), 30 * SECOND, &Registry::new());
        (freshness, clock)
    }

    #[tokio::test]
    async fn replica_is_stale_then_expires_and_heals() {
        let (freshness, clock) = tracker();
        freshness.probe(async { true }).await;
        let mut expired = freshness.expired().boxed();
        clock.advance(29 * SECOND);
        assert_eq!(freshness.stale_age(), None, "no read has failed yet");
        freshness.probe(async { false }).await;
        assert_eq!(freshness.stale_age(), Some(29 * SECOND));
        assert!(freshness.check().await.is_ok() && (&mut expired).now_or_never().is_none());
        clock.advance(SECOND);
        assert_eq!(freshness.check().await.unwrap_err().code, 503);
        assert!(expired.now_or_never().is_some());
        freshness.probe(async { true }).await;
        assert!(freshness.check().await.is_ok() && freshness.stale_age().is_none());
    }

    #[tokio::test]
    async fn replica_is_not_trusted_after_a_start_without_a_quorum() {
        let (freshness, _clock) = tracker();
        assert!(freshness.is_expired());
        freshness.probe(async { false }).await;
        assert_eq!(freshness.check().await.unwrap_err().code, 503);
    }

    #[tokio::test]
    async fn age_counts_from_the_start_of_the_read() {
        let (freshness, clock) = tracker();
        let delayed_response = async {
            clock.advance(30 * SECOND);
            true
        };
        freshness.probe(delayed_response).await;
        assert!(freshness.is_expired());
    }
}
