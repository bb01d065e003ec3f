//! Chooses the server through which an agent or a node opens a relayed connection.

use super::Inner;
use super::link::Link;
use crate::error::DialError;
use crate::identity::Protocol;
use crate::interface::TunnelIo;
use crate::relay;
use crate::wire::DialHead;
use std::sync::Arc;

impl Inner {
    /// Implements [`crate::Uplink::dial`]. A server that falls silent is left for another without waiting for it.
    pub(super) async fn dial(&self, head: &DialHead) -> Result<TunnelIo, DialError> {
        // The store connection is not used, because a stream that is not read could block every tenant's calls.
        let mut links = self.links_of(self.main_protocol());
        links.sort_by_cached_key(|link| (link.is_draining(), !self.prefers(link), link.conn.rtt()));

        let mut outcome = Err(DialError::Unavailable("no server is connected".to_owned()));
        for link in &links {
            outcome = tokio::select! {
                biased;
                () = self.wait_until_avoided(link, &links) => continue,
                dialed = relay::dial(&link.conn, head, relay::CALLER_TIMEOUT, &*self.deps.clock) => dialed,
            };
            if !outcome.as_ref().is_err_and(DialError::retryable) {
                break;
            }
        }
        outcome
    }

    /// Completes once the server of `link` is silent while that of one of the `candidates` is heard.
    async fn wait_until_avoided(&self, link: &Link, candidates: &[Arc<Link>]) {
        let mut changed = self.changed.subscribe();
        while self.hears(&link.server) || !candidates.iter().any(|other| self.hears(&other.server)) {
            // This fails only if the dialer has been dropped, which cannot happen while this loop runs.
            let _changed = changed.changed().await;
        }
    }

    /// Returns true if `server` responds to keep-alives. Those of a control connection are too rare to tell.
    fn hears(&self, server: &str) -> bool {
        let links = self.links.read();
        let mut watched = links.iter().filter(|link| link.protocol != Protocol::Control);
        watched.any(|link| link.server == server && !link.is_suspect())
    }
}
