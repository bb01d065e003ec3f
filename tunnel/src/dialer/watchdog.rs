//! Failure detector for store connections and those of nodes: marks a silent connection as suspect, and later as dead.

use super::Inner;
use super::link::Link;
use crate::error_code::Code;
use crate::identity::Protocol;
use crate::quic::liveness;
use crate::settings::{Settings, suspect_after};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Health of a connection, judged by its silence so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Alive,
    Suspect,
    Dead,
}

/// Counts consecutive steps in which nothing was received.
#[derive(Debug, Default)]
struct SilenceCounter {
    received: u64,
    steps: u32,
}

impl SilenceCounter {
    /// Advances by one step. `received` is the connection's datagram count, and `limit` the silence after which it is
    /// suspect.
    fn step(&mut self, received: u64, step: Duration, limit: Duration) -> Health {
        if received != self.received {
            self.received = received;
            self.steps = 0;
            return Health::Alive;
        }
        self.steps = self.steps.saturating_add(1);
        let silent = step * self.steps;
        if silent >= limit * 2 {
            Health::Dead
        } else if silent >= limit {
            Health::Suspect
        } else {
            Health::Alive
        }
    }
}

/// Returns the silence after which a connection of `protocol` is suspect. Every connection waits as long for the
/// response to a keep-alive as a store connection does.
pub(super) fn silence_limit(settings: &Settings, protocol: Protocol, rtt: Duration) -> Duration {
    let store = settings.store.keep_alive;
    let response_time = suspect_after(settings.suspect_after, store, rtt).saturating_sub(store);
    liveness(settings, protocol).keep_alive + response_time
}

/// Monitors a connection, and closes it once it is dead.
pub(super) async fn watch(dialer: &Inner, link: &Link) {
    let settings = &dialer.settings;
    let mut silence = SilenceCounter::default();
    loop {
        dialer.deps.clock.sleep(settings.watchdog_step).await;
        let limit = silence_limit(settings, link.protocol, link.conn.rtt());
        let health = silence.step(link.conn.received(), settings.watchdog_step, limit);
        let suspect = health != Health::Alive;
        if link.suspect.swap(suspect, Ordering::Relaxed) != suspect {
            dialer.notify_changed();
        }
        if health == Health::Dead {
            link.conn.close(Code::Unresponsive, "liveness check failed");
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(200);
    const LIMIT: Duration = Duration::from_secs(1);

    #[test]
    fn silence_leads_to_suspect_then_dead_and_traffic_resets_it() {
        let mut silence = SilenceCounter::default();
        assert_eq!(silence.step(1, STEP, LIMIT), Health::Alive);
        let seen: Vec<Health> = (0..10).map(|_| silence.step(1, STEP, LIMIT)).collect();
        assert!(seen[..4].iter().all(|health| *health == Health::Alive));
        assert!(seen[4..9].iter().all(|health| *health == Health::Suspect));
        assert_eq!(seen[9], Health::Dead);
        assert_eq!(silence.step(2, STEP, LIMIT), Health::Alive);
        assert_eq!(silence.step(2, STEP, LIMIT), Health::Alive);
    }

    #[test]
    fn node_is_as_patient_with_a_keep_alive_as_a_store_connection() {
        let settings = Settings::default();
        for (protocol, rtt_millis, expected_millis) in [
            (Protocol::Store, 100, 1000),
            (Protocol::Node, 0, 1600),
            (Protocol::Node, 100, 1600),
            (Protocol::Node, 400, 2200),
        ] {
            let limit = silence_limit(&settings, protocol, Duration::from_millis(rtt_millis));
            assert_eq!(
                limit,
                Duration::from_millis(expected_millis),
                "{protocol:?} {rtt_millis}"
            );
        }
    }

    #[test]
    fn high_latency_links_get_a_longer_timeout() {
        let keep_alive = Duration::from_millis(400);
        assert_eq!(suspect_after(LIMIT, keep_alive, Duration::from_millis(80)), LIMIT);
        assert_eq!(
            suspect_after(LIMIT, keep_alive, Duration::from_millis(400)),
            Duration::from_millis(1600)
        );
    }
}
