//! Chooses between UDP and TCP: when a connection is opened, and for as long as it lives.

use super::Inner;
use super::link::Link;
use super::watchdog::{is_idle, silence_limit};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::identity::Protocol;
use crate::interface::Transport;
use crate::quic::{Conn, VerifiedPath};
use crate::silence::Silence;
use futures::{FutureExt as _, StreamExt as _};
use hanse_base::clock::timeout;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Delay between two TCP attempts while UDP has no response.
const TCP_RETRY: Duration = Duration::from_secs(1);
/// Maximum number of connections that are opened through a load balancer to find one particular server.
const BALANCED_ATTEMPTS: usize = 12;
/// Maximum number of TCP connections that one search opens at a time.
const CONCURRENT_ATTEMPTS: usize = 3;

/// Opens a connection to `server`. UDP starts first, and TCP is used if its TLS handshake still finishes earlier.
pub(super) async fn open(dialer: &Inner, server: &str, protocol: Protocol) -> Result<Conn, TunnelError> {
    let connector = dialer.connector();
    let clock = &*dialer.deps.clock;
    let settings = &dialer.settings;
    let (address, gateway) = dialer.servers.read().addresses_of(server);
    let has_tcp = gateway.is_some() || dialer.servers.read().url.is_some();

    let udp = async {
        let address = address.ok_or_else(|| TunnelError::connect(server, "its address is not known"))?;
        let connecting = connector.connect(server, &address, protocol);
        let connected = timeout(clock, settings.dial_timeout, connecting).await;
        connected.map_err(|_elapsed| TunnelError::connect(&address, "no response"))?
    };

    let mut tcp_error = if gateway.is_some() {
        "no response".to_owned()
    } else {
        "its gateway is not known".to_owned()
    };
    let outcome = {
        let mut tcp = pin!(async {
            let Some(gateway) = &gateway else {
                return std::future::pending().await;
            };
            clock.sleep(settings.tcp_delay).await;
            loop {
                match connector.tcp_path(gateway).await {
                    Ok(path) if path.server == server => return path,
                    Ok(path) => tcp_error = format!("{gateway} is server {}", path.server),
                    Err(error) => tcp_error = error.to_string(),
                }
                clock.sleep(TCP_RETRY).await;
            }
        });

        let began = clock.mono();
        tokio::select! {
            biased;
            connected = udp => match connected {
                // UDP can fail at once, for example if only the proxy can resolve names.
                Err(error @ TunnelError::Connect { .. }) if has_tcp && !error.is_overload() => {
                    let rest = settings.dial_timeout.saturating_sub(clock.mono().saturating_sub(began));
                    timeout(clock, rest, &mut tcp).await.map_err(|_elapsed| error)
                }
                connected => return connected,
            },
            path = &mut tcp => Ok(path),
        }
    };

    let path = outcome.map_err(|error| TunnelError::connect(server, format!("UDP: {error}; TCP: {tcp_error}")))?;
    open_over(dialer, path, protocol).await
}

/// Opens a connection over `path`.
pub(super) async fn open_over(dialer: &Inner, path: VerifiedPath, protocol: Protocol) -> Result<Conn, TunnelError> {
    let connector = dialer.connector();
    let limit = dialer.settings.dial_timeout;
    let connected = timeout(&*dialer.deps.clock, limit, connector.connect_over(path, protocol)).await;
    connected.map_err(TunnelError::deadline("a handshake over TCP"))?
}

/// Moves the connection of `link` to TCP when its path fails, and back to UDP when that works.
pub(super) async fn maintain(dialer: &Inner, link: &Link) -> Infallible {
    tokio::select! {
        never = replace_failed_paths(dialer, link) => never,
        never = return_to_udp(dialer, link) => never,
    }
}

async fn replace_failed_paths(dialer: &Inner, link: &Link) -> Infallible {
    let conn = &link.conn;
    let clock = &*dialer.deps.clock;
    let settings = &dialer.settings;
    let keep_alive = crate::quic::liveness(settings, link.protocol).keep_alive;

    let mut silence = Silence::default();
    let mut has_searched = false;
    loop {
        // This is read before the pause, so that the last datagrams of an ended path are processed first.
        let has_ended = conn.path_has_ended();
        clock.sleep(settings.watchdog_step).await;
        let received = conn.received();
        let allowance = settings.idle_allowance(is_idle(dialer, link));
        let mut silent = silence.step(received, settings.watchdog_step, allowance);
        if silent.is_zero() {
            has_searched = false;
        }

        if link.check_path.swap(false, Ordering::Relaxed) {
            conn.ping();
            silent = silence.raise_to(keep_alive);
        }

        let limit = silence_limit(settings, link.protocol, conn.rtt());
        // One search per silence, because a dead server makes all of its agents search at once.
        if !has_ended && (silent < limit || has_searched) {
            continue;
        }

        has_searched = true;
        if link.protocol == Protocol::Store {
            // The control connection has rare keep-alives, and would notice much later.
            let controls = dialer.links_of(Protocol::Control);
            for control in controls.iter().filter(|control| control.server == link.server) {
                control.check_path.store(true, Ordering::Relaxed);
            }
        }

        let found = timeout(clock, settings.dial_timeout, find_tcp_path(dialer, link).boxed()).await;
        match found.unwrap_or_else(|elapsed| Err(TunnelError::connect(&link.server, elapsed))) {
            Ok(path) if conn.path_has_ended() || conn.received() == received => migrate(dialer, link, path),
            Ok(_not_needed) => {}
            Err(error) => {
                tracing::debug!(server = link.server, %error, "cannot move a connection to TCP");
                if conn.path_has_ended() {
                    link.suspect.store(true, Ordering::Relaxed);
                    conn.close(Code::Unresponsive, "the TCP connection ended");
                }
            }
        }
    }
}

/// Opens a TCP connection to the server of `link`, at its own gateway or through the load balancer.
async fn find_tcp_path(dialer: &Inner, link: &Link) -> Result<VerifiedPath, TunnelError> {
    let connector = &dialer.connector();
    let (_, gateway) = dialer.servers.read().addresses_of(&link.server);
    let balancer = dialer.servers.read().balancer();
    let addresses = std::iter::once(gateway).chain(std::iter::repeat_n(balancer, BALANCED_ATTEMPTS));
    let addresses: Vec<String> = addresses.flatten().collect();

    // When UDP is blocked, all connections search at once, and each finds servers that the others need.
    let search = futures::stream::iter(addresses).for_each_concurrent(CONCURRENT_ATTEMPTS, |address| async move {
        match connector.tcp_path(&address).await {
            Ok(path) => dialer.waiters.offer(path, link.protocol),
            Err(error) => tracing::debug!(server = link.server, %error, "cannot open a TCP connection"),
        }
    });

    let mut offered = pin!(dialer.waiters.wait(&link.server, link.protocol));
    let found = tokio::select! {
        biased;
        path = &mut offered => Some(path),
        () = search => tokio::task::unconstrained(offered).now_or_never(),
    };
    let found = found.filter(|path| path.key == link.key);
    found.ok_or_else(|| TunnelError::connect(&link.server, "no known address leads to it"))
}

async fn return_to_udp(dialer: &Inner, link: &Link) -> Infallible {
    let clock = &*dialer.deps.clock;
    let (min, max) = dialer.settings.udp_probe;
    let mut interval = min;
    loop {
        clock.sleep(interval.mul_f64(0.5 + dialer.deps.rng.unit() / 2.0)).await;
        if link.conn.transport() == Transport::Quic {
            interval = min.max(interval / 2);
            continue;
        }

        // The interval also grows after a success, in case a firewall lets only handshakes pass.
        interval = max.min(interval * 2);
        let (address, _) = dialer.servers.read().addresses_of(&link.server);
        let Some(address) = address else {
            continue;
        };

        let connector = dialer.connector();
        let probing = connector.udp_path(&address).boxed();
        match timeout(clock, dialer.settings.dial_timeout, probing).await {
            Ok(Ok(path)) if path.key == link.key => migrate(dialer, link, path),
            outcome => tracing::trace!(server = link.server, ?outcome, "UDP still does not reach the server"),
        }
    }
}

fn migrate(dialer: &Inner, link: &Link, path: VerifiedPath) {
    link.conn.migrate(path);
    let protocol = link.protocol.name();
    let transport = link.conn.transport().name();
    tracing::info!(server = link.server, protocol, transport, "changed the transport");
    dialer.notify_changed();
}
