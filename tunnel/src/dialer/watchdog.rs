//! Failure detector for store connections and those of nodes: marks a silent connection as suspect, and later as dead.

use super::Inner;
use super::link::Link;
use crate::error_code::Code;
use crate::identity::Protocol;
use crate::quic::liveness;
use crate::settings::{Settings, suspect_after};
use crate::silence::Silence;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Health of a connection, judged by its silence so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Alive,
    Suspect,
    Dead,
}

impl Health {
    /// Returns the health of a connection that is suspect after a silence of `limit`.
    fn after(silent: Duration, limit: Duration) -> Self {
        if silent >= limit * 2 {
            Self::Dead
        } else if silent >= limit {
            Self::Suspect
        } else {
            Self::Alive
        }
    }
}

/// Returns true if `link` is a store connection of an idle agent.
pub(super) fn is_idle(dialer: &Inner, link: &Link) -> bool {
    link.protocol == Protocol::Store && dialer.state.borrow().is_idle
}

/// Returns the silence after which a connection of `protocol` is suspect. Every connection waits as long for the
/// response to a keep-alive as a store connection does.
pub(super) fn silence_limit(settings: &Settings, protocol: Protocol, rtt: Duration) -> Duration {
    let store = settings.store.keep_alive;
    let response_time = suspect_after(settings.suspect_after, store, rtt).saturating_sub(store);
    liveness(settings, protocol).keep_alive + response_time
}

/// Monitors a connection, and closes it once it is dead. It also triggers the keep-alives of an agent that is not idle.
pub(super) async fn watch(dialer: &Inner, link: &Link) {
    let settings = &dialer.settings;
    let step = settings.watchdog_step;
    let mut silence = Silence::default();
    loop {
        dialer.deps.clock.sleep(step).await;
        let is_idle = is_idle(dialer, link);
        let silent = silence.step(link.conn.received(), step, settings.idle_allowance(is_idle));

        // The last datagram may have arrived up to one step before it was counted.
        let is_due = silent + step >= settings.store.keep_alive;
        if is_due && !is_idle && link.protocol == Protocol::Store {
            link.keep_alive.notify_one();
        }

        let limit = silence_limit(settings, link.protocol, link.conn.rtt());
        let health = Health::after(silent, limit);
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

    const LIMIT: Duration = Duration::from_secs(1);

    #[test]
    fn silence_leads_to_suspect_then_dead() {
        for (millis, expected) in [
            (800, Health::Alive),
            (1000, Health::Suspect),
            (1800, Health::Suspect),
            (2000, Health::Dead),
        ] {
            assert_eq!(
                Health::after(Duration::from_millis(millis), LIMIT),
                expected,
                "{millis}"
            );
        }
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
