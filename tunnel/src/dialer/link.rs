//! The state of one connection from the agent to one server.

use super::ConnectionInfo;
use super::groups::SLOTS;
use crate::identity::Protocol;
use crate::quic::Conn;
use hanse_api::Timestamp;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// A connection that has completed the hello exchange.
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) server: String,
    /// Hash of the server's public key.
    pub(super) key: String,
    pub(super) protocol: Protocol,
    pub(super) conn: Conn,
    pub(super) suspect: AtomicBool,
    /// Requests an early check of whether the current path still works.
    pub(super) check_path: AtomicBool,
    pub(super) draining: AtomicBool,
    pub(super) reconnect_delay_millis: AtomicU32,
    /// Health of the server's stores, by slot.
    pub(super) stores: [StoreHealth; SLOTS],
    pub(super) connected_at: Timestamp,
    pub(super) version: String,
    /// True if the server acknowledges the state of this replica.
    pub(super) acknowledges_state: bool,
    /// True once the server has acknowledged that this replica is draining.
    pub(super) knows_of_drain: AtomicBool,
    pub(super) probe: Notify,
    /// Triggers a keep-alive.
    pub(super) keep_alive: Notify,
}

impl Link {
    pub(super) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            server: self.server.clone(),
            protocol: self.protocol,
            transport: self.conn.transport(),
            connected_at: self.connected_at,
            rtt: self.conn.rtt(),
            draining: self.is_draining(),
            suspect: self.is_suspect(),
            version: self.version.clone(),
        }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }
}

/// What recent calls say about one store group on one server.
#[derive(Default)]
pub(super) struct StoreHealth {
    // These deadlines are on the monotonic clock.
    avoid_until_millis: AtomicU64,
    doubt_until_millis: AtomicU64,
    // Monotonic time since which the server has known of no leader, or 0 if it is serving.
    leaderless_since_millis: AtomicU64,
}

impl StoreHealth {
    /// Deprioritizes this link until the monotonic time `mono`.
    pub(super) fn avoid_until(&self, mono: Duration) {
        self.avoid_until_millis.store(millis(mono), Ordering::Relaxed);
    }

    pub(super) fn is_avoided(&self, mono: Duration) -> bool {
        millis(mono) < self.avoid_until_millis.load(Ordering::Relaxed)
    }

    /// Marks the link as needing a probe until `mono`. Its server may have just died, and by then the watchdog would
    /// have noticed.
    pub(super) fn require_probe_until(&self, mono: Duration) {
        self.doubt_until_millis.store(millis(mono), Ordering::Relaxed);
    }

    pub(super) fn needs_probe(&self, mono: Duration) -> bool {
        millis(mono) < self.doubt_until_millis.load(Ordering::Relaxed)
    }

    /// Records that the server knows of no store leader.
    pub(super) fn mark_leaderless(&self, mono: Duration) {
        let now = millis(mono).max(1);
        // Keep the earliest time.
        let _already_set = self
            .leaderless_since_millis
            .compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed)
            .is_err();
    }

    /// Records that the server's store is serving. This ends any avoidance that was due to a missing leader.
    pub(super) fn mark_serving(&self) {
        if self.leaderless_since_millis.swap(0, Ordering::Relaxed) != 0 {
            self.avoid_until(Duration::ZERO);
        }
    }

    /// Returns the monotonic time since which the server has known of no leader, or zero unless the link is avoided for
    /// that reason.
    pub(super) fn leaderless_since(&self, mono: Duration) -> Duration {
        let since = self.leaderless_since_millis.load(Ordering::Relaxed);
        Duration::from_millis(if self.is_avoided(mono) { since } else { 0 })
    }
}

fn millis(mono: Duration) -> u64 {
    u64::try_from(mono.as_millis()).unwrap_or(u64::MAX)
}
