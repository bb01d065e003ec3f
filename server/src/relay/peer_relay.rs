//! Keeps this server's hub connected to the hubs of all other members, so that it can reach their agents and nodes.
//!
//! The connections go to the Raft port, which accepts only the registered keys of members, and which drills block.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_consensus::Node;
use hanse_telemetry::metrics::{self, Registry};
use hanse_tunnel::{PeerRelay, TunnelDeps, TunnelIo};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the list of members is read.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for connecting to a member, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum and maximum backoff between attempts. The maximum is short, because a restarted member may be the only one
/// that an agent connects to.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Lifetime of a relay after which its end is logged as a new failure.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of connections from other members. Each needs two. Further ones wait in the listener's queue.
const MAX_INCOMING: usize = 256;

struct Links {
    node: Node,
    relay: PeerRelay,
    deps: TunnelDeps,
}

/// Relays until consensus shuts down, which is after the hub has drained.
pub(crate) fn start(node: &Node, relay: PeerRelay, deps: TunnelDeps, registry: &Registry) {
    let node = node.clone();
    let supervisor = deps.supervisor.clone();
    let links = Arc::new(Links { node, relay, deps });

    let exported = Arc::clone(&links);
    metrics::register_callback(registry, "relay", move || exported.relay.metric_families());

    let stop = supervisor.shutdown_token().phase(TaskKind::Consensus.phase());
    supervisor.spawn(TaskKind::Consensus, "relay", async move {
        stop.run_until_cancelled(futures::future::join(links.follow_members(), links.serve_members()))
            .await;
        Ok(())
    });
}

impl Links {
    fn other_members(&self) -> BTreeSet<String> {
        let others = self.node.members().into_iter().filter(|(id, _)| *id != self.node.id());
        others.map(|(_, member)| member.name).collect()
    }

    async fn follow_members(&self) {
        let mut followed = BTreeSet::new();
        let mut links = FuturesUnordered::new();
        loop {
            for server in self.other_members() {
                if followed.insert(server.clone()) {
                    links.push(self.follow_until_removed(server));
                }
            }
            tokio::select! {
                Some(removed) = links.next() => {
                    followed.remove(&removed);
                }
                () = self.deps.clock.sleep(MEMBERS_INTERVAL) => {}
            }
        }
    }

    /// Reconnects to `server` for as long as it is a member, and then returns its name.
    async fn follow_until_removed(&self, server: String) -> String {
        let clock = &self.deps.clock;
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        while self.other_members().contains(&server) {
            let began = clock.mono();
            let Err(error) = self.follow(&server).await;
            let error = error_chain(&*error);
            if clock.mono().saturating_sub(began) >= STABLE_AFTER {
                backoff.reset();
            }
            if backoff.attempts() == 0 {
                tracing::info!(server, error, "cannot relay through this server; retrying");
            } else {
                tracing::debug!(server, error, "cannot relay through this server");
            }
            clock.sleep(backoff.next(&*self.deps.rng)).await;
        }
        server
    }

    async fn follow(&self, server: &str) -> Result<Infallible, BoxError> {
        let both = futures::future::try_join(self.node.connect_relay(server), self.node.connect_relay(server));
        let (first, second) = timeout(&*self.deps.clock, CONNECT_TIMEOUT, both).await??;
        let connections = [TunnelIo::new(first), TunnelIo::new(second)];
        self.relay.follow(server, connections).await.map_err(Into::into)
    }

    async fn serve_members(&self) {
        let mut accepted = self.node.accept_relays();
        let streams = futures::stream::poll_fn(|cx| accepted.poll_recv(cx));
        let serving = streams.for_each_concurrent(MAX_INCOMING, |stream| async move {
            let server = stream.name().to_owned();
            let Err(error) = self.relay.serve(&server, TunnelIo::new(stream)).await;
            tracing::debug!(server, error = error_chain(&error), "a relay connection ended");
        });
        serving.await;
    }
}
