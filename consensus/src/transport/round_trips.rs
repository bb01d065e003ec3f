//! Round-trip times to the other servers, measured on the status requests that a server sends anyway.

use crate::config::MAX_MEASURED_TIMEOUT;
use crate::types::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Number of measurements that are kept per peer. A server makes about 40 per minute.
const HISTORY: usize = 32;
/// Number of measurements that count as recent.
const WINDOW: usize = 5;
/// Number of longest measurements that timeouts ignore, so that a handshake or a single stall does not extend them.
const OUTLIERS: usize = 2;
/// Number of slow round trips per timeout. It leaves TCP time to retransmit a segment twice.
const ROUND_TRIPS_PER_TIMEOUT: u32 = 6;

#[derive(Debug, Default)]
struct Samples {
    /// Durations of the successful requests, latest first.
    times: VecDeque<Duration>,
    /// The longest of `times`, apart from outliers. On a lossy link, it includes a retransmission.
    slow: Duration,
    responds: bool,
}

/// The recent round-trip times to each peer. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RoundTrips {
    samples: Arc<Mutex<BTreeMap<NodeId, Samples>>>,
}

impl RoundTrips {
    /// Returns the shortest recent time for each peer, which leaves out handshakes and scheduling delays. A peer whose
    /// last request failed is absent.
    pub fn current(&self) -> BTreeMap<NodeId, Duration> {
        let samples = self.samples.lock();
        let shortest = |(id, peer): (&NodeId, &Samples)| Some((*id, *peer.times.iter().take(WINDOW).min()?));
        samples
            .iter()
            .filter(|(_, peer)| peer.responds)
            .filter_map(shortest)
            .collect()
    }

    /// Returns the time to wait for `peer`, or for any peer if it is `None`. The result is at least `minimum`.
    pub(crate) fn timeout(&self, peer: Option<NodeId>, minimum: Duration) -> Duration {
        let samples = self.samples.lock();
        let links = samples.iter().filter(|(id, _)| peer.is_none_or(|peer| peer == **id));
        let slow = links.map(|(_, link)| link.slow).max().unwrap_or_default();
        minimum.max(MAX_MEASURED_TIMEOUT.min(slow * ROUND_TRIPS_PER_TIMEOUT))
    }

    /// Records the duration of a request to a peer, or `None` if it failed.
    pub(crate) fn record(&self, id: NodeId, time: Option<Duration>) {
        let mut samples = self.samples.lock();
        let peer = samples.entry(id).or_default();
        peer.responds = time.is_some();
        let Some(time) = time else { return };
        peer.times.push_front(time);
        peer.times.truncate(HISTORY);
        let mut sorted = Vec::from(peer.times.clone());
        sorted.sort_unstable();
        peer.slow = sorted.into_iter().nth_back(OUTLIERS).unwrap_or_default();
    }

    /// Forgets the peers for which `is_member` is false.
    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.samples.lock().retain(|id, _| is_member(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_follows_repeated_slow_round_trips_of_its_link() {
        let round_trips = RoundTrips::default();
        let ms = Duration::from_millis;
        for (case, time, count, expected) in [
            ("near", Some(1), 9, 700),
            ("far", Some(300), 3, 1800),
            ("outliers", Some(900), 2, 1800),
            ("silent", None, HISTORY, 1800),
            ("lossy", Some(900), 1, 4000),
            ("healed", Some(1), HISTORY, 700),
        ] {
            (0..count).for_each(|_| round_trips.record(2, time.map(ms)));
            let timeouts = [Some(2), None, Some(3)].map(|peer| round_trips.timeout(peer, ms(700)));
            assert_eq!(timeouts, [expected, expected, 700].map(ms), "{case}");
        }
    }

    #[test]
    fn shortest_recent_time_is_reported_until_a_request_fails() {
        let round_trips = RoundTrips::default();
        let ms = Duration::from_millis;
        round_trips.record(2, Some(ms(10)));
        for _ in 1..WINDOW {
            round_trips.record(2, Some(ms(80)));
        }
        assert_eq!(round_trips.current(), BTreeMap::from([(2, ms(10))]));
        round_trips.record(2, Some(ms(90)));
        assert_eq!(round_trips.current(), BTreeMap::from([(2, ms(80))]));
        round_trips.record(2, None);
        assert_eq!(round_trips.current(), BTreeMap::new());
    }
}
