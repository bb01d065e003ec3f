//! The limit on the candidates that run on one host at a time.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A tenant's permit to run one candidate. Dropping the token `T` returns it to the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Permit<T = OwnedSemaphorePermit> {
    #[default]
    None,
    /// The candidate lacks nothing else.
    Requested,
    Granted(T),
    /// A candidate was started with it. It starts no other one.
    Used(T),
}

impl<T> Permit<T> {
    /// Returns true if the tenant is in the queue.
    pub(crate) fn is_requested(&self) -> bool {
        matches!(self, Self::Requested)
    }

    /// Returns the permit to the host, or leaves the queue.
    pub(crate) fn release(&mut self) {
        *self = Self::None;
    }

    /// Uses a granted permit and returns true, or else requests one.
    pub(super) fn use_or_request(&mut self) -> bool {
        let Self::Granted(token) = std::mem::replace(self, Self::Requested) else {
            return false;
        };
        *self = Self::Used(token);
        true
    }
}

impl Permit {
    /// Waits until the host's `permits` grant the request, and for ever if there is none. It is cancel safe.
    pub(crate) async fn granted(&mut self, permits: &Arc<Semaphore>) {
        match self {
            Self::Requested => {
                if let Ok(token) = permits.clone().acquire_owned().await {
                    *self = Self::Granted(token);
                    return;
                }
            }
            // The worker has failed before it could use the permit, and must not hold up other tenants.
            Self::Granted(_) => self.release(),
            Self::None | Self::Used(_) => {}
        }
        std::future::pending().await
    }
}
