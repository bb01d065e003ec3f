//! Transport settings. The product uses the defaults. Tests and unusual networks override them.

use hanse_net::proxy::Proxy;
use serde::Deserialize;
use std::time::Duration;

/// Number of round trips of silence that are normal: a keep-alive, its acknowledgement, and one lost packet.
const ROUND_TRIPS: u32 = 3;

/// Returns the silence after which a connection is suspect: the configured value, or more on a high-latency link. The
/// connection is dead after twice that time.
pub fn suspect_after(configured: Duration, keep_alive: Duration, rtt: Duration) -> Duration {
    configured.max(keep_alive + rtt * ROUND_TRIPS)
}

/// Congestion control algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Congestion {
    /// Based on measured bandwidth. Maintains throughput on high-latency links with occasional packet loss.
    #[default]
    Bbr,
    /// Based on loss, like most TCP. Fairer to other traffic on low-bandwidth links.
    Cubic,
}

/// Keep-alive and idle timeout of one kind of connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Liveness {
    /// Idle time after which the agent sends a keep-alive. The server never does, because one side is enough.
    pub keep_alive: Duration,
    /// Idle time after which either end considers the connection dead.
    pub idle: Duration,
}

/// Settings of the hub and the dialer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Congestion control for the data that this end sends.
    pub congestion: Congestion,
    /// Liveness of connections that carry users' requests. They survive short network outages, so that users' shells do
    /// too.
    pub control: Liveness,
    /// Liveness of connections that carry store calls. A dead server must be detected quickly, so that calls fail over.
    pub store: Liveness,
    /// The keep-alive interval of a store connection while its agent is [idle](crate::Dialer::set_idle). It must leave
    /// time for retransmissions within the three seconds after which servers count any agent as disconnected.
    pub idle_keep_alive: Duration,
    /// Silence after which a store connection is suspect, measured in steps of [`Settings::watchdog_step`].
    ///
    /// New store calls avoid a suspect connection, and reads in flight are repeated on another. After twice this time
    /// the connection is closed, which fails all calls on it. High-latency links get more time: see
    /// [`suspect_after`].
    pub suspect_after: Duration,
    /// Interval between checks for silence. If this process is itself paused, the whole pause counts as at most one
    /// step.
    pub watchdog_step: Duration,
    /// Time after which a read without a response is also sent to a second server.
    pub hedge_after: Duration,
    /// Maximum time that a store call or request waits for a connection or a free stream.
    pub connect_timeout: Duration,
    /// Interval at which the server probes the agent's liveness while a request waits for its response.
    pub probe_after: Duration,
    /// Time within which the peer must acknowledge a probe, or the connection is closed.
    pub liveness_timeout: Duration,
    /// Timeout for handshakes, greetings and request heads.
    pub handshake_timeout: Duration,
    /// Timeout for one connection attempt. QUIC doubles the delay before each retransmission (RFC 9002, section 6.2),
    /// so a long attempt would be slow to notice that a server is back.
    pub dial_timeout: Duration,
    /// Time for which a connection attempt uses only UDP, before it tries TCP as well.
    pub tcp_delay: Duration,
    /// Minimum and maximum interval at which a connection over TCP checks whether UDP works.
    pub udp_probe: (Duration, Duration),
    /// HTTP proxy for TCP connections. The default comes from the environment.
    pub proxy: Proxy,
    /// Minimum and maximum backoff between connection attempts.
    pub backoff: (Duration, Duration),
    /// Connection lifetime after which the backoff is reset.
    pub stable_after: Duration,
    /// Time that a draining server allows for exchanges in flight to finish.
    pub drain_grace: Duration,
    /// Initial number of streams that an agent lets a server open. It doubles while nearly all are in use, up to
    /// `streams_max`.
    pub request_streams: u32,
    /// Initial number of store calls that a server lets an agent open. One kube-apiserver keeps about 60 watches open.
    /// Each allowed call takes memory, and each doubling of the number costs a round trip.
    pub store_streams: u32,
    /// Maximum number of store calls per connection. It suffices for the highest capacity of an agent, 2,000 tenants.
    pub store_streams_max: u32,
    /// Maximum number of streams of any other connection. It exceeds the sum of the requests, streams and relayed
    /// connections that a server divides among projects, so that no project can take them all.
    pub streams_max: u32,
    /// Maximum number of store calls and reports in flight on a server. Further ones are rejected without being read.
    pub exchanges_max: usize,
    /// Maximum number of agents connected to a server.
    pub sessions_max: usize,
    /// Number of handshakes in progress above which new clients must first validate their address (QUIC Retry).
    pub retry_above: usize,
    /// Maximum number of handshakes in progress. Networks share them fairly.
    pub handshakes_max: usize,
    /// Maximum number of enrolments in progress. Networks share them fairly.
    pub enrolments_max: usize,
}

impl Settings {
    /// Returns the silence of a store connection that does not count towards [`Self::suspect_after`]. It is zero unless
    /// the agent is idle.
    pub fn idle_allowance(&self, is_idle: bool) -> Duration {
        if is_idle {
            self.idle_keep_alive.saturating_sub(self.store.keep_alive)
        } else {
            Duration::ZERO
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            congestion: Congestion::Bbr,
            control: Liveness {
                keep_alive: Duration::from_secs(15),
                idle: Duration::from_secs(45),
            },
            store: Liveness {
                keep_alive: Duration::from_millis(400),
                idle: Duration::from_secs(5),
            },
            idle_keep_alive: Duration::from_secs(2),
            suspect_after: Duration::from_millis(1000),
            watchdog_step: Duration::from_millis(200),
            hedge_after: Duration::from_millis(1500),
            connect_timeout: Duration::from_secs(3),
            probe_after: Duration::from_secs(1),
            liveness_timeout: Duration::from_secs(3),
            handshake_timeout: Duration::from_secs(10),
            dial_timeout: Duration::from_secs(5),
            tcp_delay: Duration::from_millis(300),
            udp_probe: (Duration::from_secs(2), Duration::from_secs(60)),
            proxy: Proxy::from_env(),
            backoff: (Duration::from_millis(200), Duration::from_secs(3)),
            stable_after: Duration::from_secs(30),
            drain_grace: Duration::from_secs(2),
            request_streams: 256,
            store_streams: 128,
            store_streams_max: 150_000,
            streams_max: 32_768,
            exchanges_max: 200_000,
            sessions_max: 16_384,
            retry_above: 50,
            handshakes_max: 400,
            enrolments_max: 32,
        }
    }
}
