//! What one of several replicas of an agent tells the servers about itself, and learns about the others.

use super::{Dialer, Inner};
use crate::hub::DRAIN_NOTICE;
use hanse_base::clock::timeout;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Dialer {
    /// Asks the servers for a share of the requests. Until then, they use this replica only as a last resort.
    pub fn set_serving(&self) {
        self.inner.state.send_modify(|state| state.is_serving = true);
    }

    /// Declares this replica the leader. Servers accept its reports while `term` is positive, and no connected replica
    /// has a higher one.
    pub fn set_term(&self, term: u64) {
        self.inner.state.send_modify(|state| state.term = term);
        self.inner.notify_changed();
    }

    /// Returns the highest term that any server has mentioned, or 0.
    pub fn highest_term(&self) -> u64 {
        self.inner.highest_term.load(Ordering::Relaxed)
    }

    /// Waits until this replica has a term and a server knows a higher one.
    pub async fn deposed(&self) {
        let is_deposed = || (1..self.highest_term()).contains(&self.inner.state.borrow().term);
        self.inner.wait_until(is_deposed).await;
    }

    /// Asks the servers to use other replicas, and waits for up to `grace` for the requests in flight. Requests that
    /// still arrive are served, and store calls keep working.
    pub async fn drain(&self, grace: Duration) {
        let inner = &self.inner;
        let clock = &*self.inner.deps.clock;
        inner.state.send_modify(|state| state.is_draining = true);
        inner.exchanges.close();

        let is_acknowledged = || {
            let links = inner.links.read();
            links
                .iter()
                .all(|link| !link.acknowledges_state || link.knows_of_drain.load(Ordering::Relaxed))
        };

        let drained = async {
            inner.wait_until(is_acknowledged).await;
            // An acknowledgement can overtake requests, above all those that another server relays.
            clock.sleep(DRAIN_NOTICE).await;
            inner.exchanges.wait().await;
            // The end of the last response may not have been delivered yet.
            clock.sleep(DRAIN_NOTICE).await;
        };
        if timeout(clock, grace, drained).await.is_err() {
            tracing::info!(
                remaining = inner.exchanges.len(),
                "the grace period for open requests has ended"
            );
        }
    }
}

impl Inner {
    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut changed = self.changed.subscribe();
        // The dialer owns the sender, so the channel stays open.
        while !condition() && changed.changed().await.is_ok() {}
    }
}
