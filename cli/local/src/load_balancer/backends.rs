//! Backend pool: the gateways, their health, and the order in which a connection tries them.

use hanse_api::fleet::server_list::ServerEndpoint;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Result of a gateway's latest health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// The gateway responds and is ready.
    Ready,
    /// Not checked yet.
    Unknown,
    /// The gateway responds but is not ready. It is used only as a last resort.
    NotReady,
    /// The gateway does not respond. Its connections are closed.
    Dead,
}

/// Handle to one gateway. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Backend(Arc<BackendState>);

#[derive(Debug)]
pub(crate) struct BackendState {
    pub(crate) name: String,
    /// Host and port.
    pub(crate) address: String,
    health: watch::Sender<Health>,
    /// Cancelled when the gateway is removed from the pool.
    pub(crate) removed: CancellationToken,
}

impl std::ops::Deref for Backend {
    type Target = BackendState;

    fn deref(&self) -> &BackendState {
        &self.0
    }
}

impl Backend {
    fn new(endpoint: &ServerEndpoint) -> Self {
        Self(Arc::new(BackendState {
            name: endpoint.name.clone(),
            address: endpoint.gateway.clone(),
            health: watch::Sender::new(Health::Unknown),
            removed: CancellationToken::new(),
        }))
    }

    /// Returns the result of the latest health check.
    pub(crate) fn health(&self) -> Health {
        *self.health.borrow()
    }

    /// Records the health observed by a probe or a connection attempt.
    pub(crate) fn set_health(&self, health: Health) {
        let changed = self
            .health
            .send_if_modified(|old| std::mem::replace(old, health) != health);
        if changed {
            tracing::info!(backend = %self.name, address = %self.address, ?health, "health changed");
        }
    }

    /// Completes when the gateway is marked dead.
    pub(crate) async fn died(&self) {
        let mut changes = self.health.subscribe();
        if changes.wait_for(|health| *health == Health::Dead).await.is_err() {
            // Unreachable, because `self` owns the sender. Never completing is the safe fallback.
            std::future::pending::<()>().await;
        }
    }
}

/// Pool of gateways. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Backends {
    list: Arc<RwLock<Vec<Backend>>>,
    next_index: Arc<AtomicUsize>,
}

impl Backends {
    /// Creates a pool whose backends have not been checked yet.
    pub(crate) fn new(endpoints: &[ServerEndpoint]) -> Self {
        let backends = Self {
            list: Arc::default(),
            next_index: Arc::default(),
        };
        backends.replace(endpoints);
        backends
    }

    /// Replaces the set of backends and returns the newly added ones.
    ///
    /// Backends that remain keep their health. Removed backends keep their open connections for as long as they are
    /// alive.
    pub(crate) fn replace(&self, endpoints: &[ServerEndpoint]) -> Vec<Backend> {
        let mut list = self.list.write();
        list.retain(|backend| {
            let stays = endpoints.iter().any(|endpoint| endpoint.gateway == backend.address);
            if !stays {
                tracing::info!(backend = %backend.name, address = %backend.address, "backend removed");
                backend.removed.cancel();
            }
            stays
        });

        let mut new: Vec<Backend> = Vec::new();
        for endpoint in endpoints {
            let is_known = list
                .iter()
                .chain(&new)
                .any(|backend| backend.address == endpoint.gateway);
            if !is_known {
                new.push(Backend::new(endpoint));
            }
        }

        list.extend(new.iter().cloned());
        new
    }

    /// Returns all backends.
    pub(crate) fn all(&self) -> Vec<Backend> {
        self.list.read().clone()
    }

    /// Returns all backends in the order in which the next connection should try them: healthiest first, round-robin
    /// among equals.
    ///
    /// Dead backends come last but are included, because their health may be out of date.
    pub(crate) fn order(&self) -> Vec<Backend> {
        let next_index = self.next_index.fetch_add(1, Ordering::Relaxed);
        let mut order = self.all();
        let offset = next_index % order.len().max(1);
        order.rotate_left(offset);
        order.sort_by_key(Backend::health);
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Backends {
        Backends::new(&[endpoint(1), endpoint(2), endpoint(3)])
    }

    fn endpoint(n: u8) -> ServerEndpoint {
        ServerEndpoint {
            name: format!("b{n}"),
            gateway: format!("127.0.{n}.1:8443"),
            ..ServerEndpoint::default()
        }
    }

    fn names(order: &[Backend]) -> Vec<&str> {
        order.iter().map(|b| b.name.as_str()).collect()
    }

    #[test]
    fn equally_healthy_backends_rotate() {
        let backends = three();
        let firsts: Vec<String> = (0..6).map(|_| backends.order()[0].name.clone()).collect();
        assert_eq!(firsts, ["b1", "b2", "b3", "b1", "b2", "b3"]);
    }

    #[test]
    fn backends_are_ordered_by_health() {
        let backends = three();
        backends.all()[0].set_health(Health::Dead);
        backends.all()[1].set_health(Health::NotReady);
        backends.all()[2].set_health(Health::Ready);
        for _ in 0..4 {
            assert_eq!(names(&backends.order()), ["b3", "b2", "b1"]);
        }
    }

    #[tokio::test]
    async fn died_completes_for_current_and_later_waiters() {
        let backend = three().all().remove(0);
        let mut waiting = std::pin::pin!(backend.died());
        assert!(futures::poll!(&mut waiting).is_pending());
        backend.set_health(Health::NotReady);
        assert!(
            futures::poll!(&mut waiting).is_pending(),
            "an unready backend must not be reported as dead"
        );
        backend.set_health(Health::Dead);
        waiting.await;
        backend.died().await;
    }
    #[test]
    fn replace_keeps_health_and_cancels_removed_backends() {
        let backends = three();
        let first = backends.all();
        first[1].set_health(Health::Ready);
        let new = backends.replace(&[endpoint(2), endpoint(4), endpoint(4)]);
        assert_eq!(names(&new), ["b4"], "each address must be added only once");
        assert_eq!(names(&backends.order()), ["b2", "b4"]);
        assert!(first[0].removed.is_cancelled() && !first[1].removed.is_cancelled());
    }
}
