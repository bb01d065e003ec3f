//! What the clients of one run share.

use super::endpoint::Endpoint;
use crate::history::{MAX_REQUESTS, Recorder};
use hanse_base::rng::{Rng as _, SeededRng};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The project of the tenant clusters and of the management writes.
pub(super) const PROJECT: &str = "default";
/// The region in which the tenant clusters are first placed.
pub(super) const FIRST_REGION: &str = "us";
/// The name of the main tenant cluster.
pub(super) const MAIN_TENANT: &str = "chaos";
/// The name of the tenant cluster that sleeps and wakes.
pub(super) const SLEEPER: &str = "sleeper";
/// Interval at which a condition is tested.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all clients share. Each list has one endpoint per region, or none if its tenant cluster is not used.
pub(super) struct Context {
    pub(super) management: Vec<Endpoint>,
    pub(super) tenant: Vec<Endpoint>,
    pub(super) sleeper: Vec<Endpoint>,
    /// True if the main tenant cluster asks for a standby.
    pub(super) has_standby: bool,
    pub(super) recorder: Recorder,
    pub(super) rng: SeededRng,
    pub(super) last_number: AtomicU64,
    pub(super) stop: watch::Sender<bool>,
}

impl Context {
    /// Returns a positive number that no other call returns.
    pub(super) fn unique_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a random one of `endpoints`, which must not be empty.
    pub(super) fn pick<'a>(&self, endpoints: &'a [Endpoint]) -> &'a Endpoint {
        let mut bytes = [0; 2];
        self.rng.fill(&mut bytes);
        &endpoints[usize::from(u16::from_le_bytes(bytes)) % endpoints.len()]
    }

    /// Waits for `duration`. Returns false, at once, if the clients must stop.
    pub(super) async fn pause(&self, duration: Duration) -> bool {
        let mut stop = self.stop.subscribe();
        let is_stopped = tokio::time::timeout(duration, stop.wait_for(|stop| *stop))
            .await
            .is_ok();
        !is_stopped && !self.is_full()
    }

    /// Returns true if the history has reached its limit.
    pub(super) fn is_full(&self) -> bool {
        self.recorder.with(|history| history.requests.len() >= MAX_REQUESTS)
    }
}
