//! Reaches servers through [`super::Servers::url`], behind which any of them may respond.
//!
//! While a server has no connection, the URL is dialed with backoff. The TLS handshake shows which server responded,
//! and the TCP connection is offered to the task that maintains the connection to that server.

use super::link::Link;
use super::{Inner, ServerAddress};
use crate::error::TunnelError;
use crate::identity::Protocol;
use crate::quic::VerifiedPath;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum backoff while some server is connected. A load balancer may never lead to the others.
const CONNECTED_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The tasks that wait for a TCP connection, by server and protocol.
#[derive(Default)]
pub(super) struct Waiters(Mutex<HashMap<(String, Protocol), oneshot::Sender<VerifiedPath>>>);

impl Waiters {
    /// Waits until the load balancer has led to `server`.
    pub(super) async fn wait(&self, server: &str, protocol: Protocol) -> VerifiedPath {
        let (sender, offer) = oneshot::channel();
        self.0.lock().insert((server.to_owned(), protocol), sender);
        match offer.await {
            Ok(path) => path,
            Err(_replaced) => std::future::pending().await,
        }
    }

    fn any(&self, protocol: Protocol) -> bool {
        let mut waiters = self.0.lock();
        waiters.retain(|_, sender| !sender.is_closed());
        waiters.keys().any(|(_, waits_for)| *waits_for == protocol)
    }

    /// Passes `path` to a task that waits for its server, preferably to the one for `protocol`.
    pub(super) fn offer(&self, mut path: VerifiedPath, protocol: Protocol) {
        let mut waiters = self.0.lock();
        for protocol in [protocol, Protocol::Control, Protocol::Store] {
            if let Some(waiter) = waiters.remove(&(path.server.clone(), protocol)) {
                let Err(unused) = waiter.send(path) else { return };
                path = unused;
            }
        }
    }
}

/// Dials the URL whenever a server lacks a connection of `protocol`.
pub(super) async fn run(dialer: &Arc<Inner>, protocol: Protocol) -> Infallible {
    let clock = &*dialer.deps.clock;
    let settings = &dialer.settings;
    let (min, max) = settings.backoff;

    let mut backoff = Backoff::new(min, max);
    let mut due = Duration::ZERO;
    let mut last_counts = None;
    let mut changed = dialer.changed.subscribe();
    loop {
        let Some(address) = dialer.servers.read().balancer() else {
            // This fails only if the dialer has been dropped, which cannot happen while this loop runs.
            let _changed = changed.changed().await;
            continue;
        };

        clock.sleep(settings.watchdog_step).await;
        let now = clock.mono();
        let known = dialer.servers.read().all.len();
        let links = dialer.links_of(protocol).into_iter();
        let healthy = links.filter(|link| is_healthy(link, now)).count();
        if last_counts.replace((healthy, known)) != Some((healthy, known)) {
            backoff = Backoff::new(min, if healthy == 0 { max } else { CONNECTED_BACKOFF_MAX });
            due = now;
        }

        if now < due || (known > 0 && !dialer.waiters.any(protocol)) {
            continue;
        }

        let dialed = Box::pin(dial(dialer, &address, protocol)).await;
        if dialed.as_ref().is_err_and(|error| dialer.must_enrol_again(error)) {
            dialer.set_revoked(true);
        }
        match dialed {
            Ok(()) => {}
            Err(error) if backoff.attempts() == 0 => tracing::warn!(%error, "cannot connect to the URL; retrying"),
            Err(error) => tracing::debug!(%error, "cannot connect to the URL"),
        }
        due = clock.mono() + backoff.next(&*dialer.deps.rng);
    }
}

/// Returns true if `link` would get calls at the monotonic time `now`.
fn is_healthy(link: &Link, now: Duration) -> bool {
    !link.is_draining() && !link.is_suspect() && !link.stores[super::groups::ANY].is_avoided(now)
}

async fn dial(dialer: &Arc<Inner>, address: &str, protocol: Protocol) -> Result<(), TunnelError> {
    let connector = dialer.connector();
    let dialed = timeout(
        &*dialer.deps.clock,
        dialer.settings.dial_timeout,
        connector.tcp_path(address),
    )
    .await;
    let path = dialed.map_err(|_elapsed| TunnelError::connect(address, "no response"))??;

    let mut is_listed = false;
    dialer.update_servers(|servers| {
        is_listed = servers.all.iter().any(|server| server.name == path.server);
        // Until the first list arrives, the CA is all that an agent can check. Afterwards it is not enough, because a
        // removed server can issue itself a certificate for any new name.
        let is_new = !is_listed && servers.keys.is_empty() && servers.all.len() < super::MAX_SERVERS;
        if is_new {
            servers.all.push(ServerAddress {
                name: path.server.clone(),
                address: String::new(),
            });
            is_listed = true;
        }
        is_new
    });

    if !is_listed {
        return Err(TunnelError::Identity {
            reason: format!(
                "server {} at {address} is not in the list of servers; if every server was replaced, stop the agent \
                 and delete servers.json in its data_dir",
                path.server
            ),
        });
    }

    dialer.waiters.offer(path, protocol);
    Ok(())
}
