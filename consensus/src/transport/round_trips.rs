//! Round-trip times to the other servers, measured on the status requests that a server sends anyway.

use crate::types::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Number of measurements that are kept per peer. The disk monitor adds one every two seconds.
const WINDOW: usize = 5;

/// The recent round-trip times to each peer that responds. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RoundTrips {
    samples: Arc<Mutex<BTreeMap<NodeId, VecDeque<Duration>>>>,
}

impl RoundTrips {
    /// Returns the shortest recent time for each peer, which leaves out handshakes and scheduling delays. A peer whose
    /// last request failed is absent.
    pub fn current(&self) -> BTreeMap<NodeId, Duration> {
        let samples = self.samples.lock();
        let shortest = |(id, times): (&NodeId, &VecDeque<Duration>)| Some((*id, *times.iter().min()?));
        samples.iter().filter_map(shortest).collect()
    }

    /// Records the duration of a request to a peer, or `None` if it failed.
    pub(crate) fn record(&self, id: NodeId, time: Option<Duration>) {
        let mut samples = self.samples.lock();
        let Some(time) = time else {
            samples.remove(&id);
            return;
        };
        let times = samples.entry(id).or_default();
        times.push_front(time);
        times.truncate(WINDOW);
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
    fn shortest_recent_time_is_reported_until_a_request_fails() {
        let (round_trips, ms) = (RoundTrips::default(), Duration::from_millis);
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
