//! Model of the links between regions: which packets are lost, and when the others arrive.
//!
//! A link keeps its packets in order, as a path through the internet mostly does. A packet that draws a long delay
//! therefore holds back those behind it.

use super::{Fault, REGIONS};
use hanse_base::rng::Rng;
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of packets in flight in one direction, about 12 MB. Further packets are dropped, as by a router.
const MAX_QUEUED_PACKETS: usize = 8192;

/// The packets in flight in one direction, with their arrival times.
type Queue = VecDeque<(Duration, Vec<u8>)>;

/// State of one direction of a link at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Conditions {
    /// Probability that a packet is lost.
    loss: f64,
    delay: Duration,
    /// Upper bound of the random delay that is added to `delay`.
    jitter: Duration,
}

/// All links between regions. Times are relative to any fixed start.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The active faults, each with the time at which it began.
    faults: Vec<(Fault, Duration)>,
    /// The queues by source and destination region.
    queues: [[Queue; REGIONS.len()]; REGIONS.len()],
}

impl Links {
    /// Applies `fault` to the packets that are sent from `now` on.
    pub(super) fn add(&mut self, fault: &Fault, now: Duration) {
        self.faults.push((fault.clone(), now));
    }

    /// Ends one occurrence of `fault`.
    pub(super) fn remove(&mut self, fault: &Fault) {
        if let Some(position) = self.faults.iter().position(|(active, _)| active == fault) {
            self.faults.remove(position);
        }
    }

    fn conditions(&self, source: &str, destination: &str, now: Duration) -> Conditions {
        let mut conditions = Conditions::default();
        if source == destination {
            return conditions;
        }

        let touches = |region: &str| region == source || region == destination;
        for (fault, since) in &self.faults {
            let is_cut = match fault {
                Fault::Partition { region } | Fault::SilenceRegion { region } => touches(region),
                Fault::PartialPartition { a, b } => touches(a) && touches(b),
                Fault::OneWayPartition { from, to } => from == source && to == destination,
                Fault::FlappingPartition { region, period_ms } => {
                    let periods = now.saturating_sub(*since).as_millis() / u128::from(*period_ms).max(1);
                    touches(region) && periods.is_multiple_of(2)
                }
                Fault::PacketLoss { percent, jitter_ms } => {
                    conditions.loss += (1.0 - conditions.loss) * (f64::from(*percent) / 100.0).min(1.0);
                    conditions.jitter += Duration::from_millis(u64::from(*jitter_ms));
                    false
                }
                Fault::Delay { millis } => {
                    conditions.delay += Duration::from_millis(u64::from(*millis));
                    false
                }
                _ => false,
            };
            if is_cut {
                conditions.loss = 1.0;
            }
        }
        conditions
    }

    /// Sends `packet` from one region to another, given by their positions in [`REGIONS`]. It may be lost.
    pub(super) fn send(&mut self, (from, to): (usize, usize), packet: Vec<u8>, now: Duration, rng: &dyn Rng) {
        let Conditions { loss, delay, jitter } = self.conditions(REGIONS[from], REGIONS[to], now);
        let queue = &mut self.queues[from][to];
        if queue.len() >= MAX_QUEUED_PACKETS || (loss > 0.0 && rng.unit() < loss) {
            return;
        }
        let jitter = if jitter.is_zero() {
            jitter
        } else {
            jitter.mul_f64(rng.unit())
        };
        queue.push_back((now + delay + jitter, packet));
    }

    /// Returns the next packet that has arrived by `now`.
    pub(super) fn receive(&mut self, now: Duration) -> Option<Vec<u8>> {
        let mut queues = self.queues.as_flattened_mut().iter_mut();
        let queue = queues.find(|queue| queue.front().is_some_and(|(arrival, _)| *arrival <= now))?;
        queue.pop_front().map(|(_, packet)| packet)
    }

    /// Returns the time at which the next packet arrives.
    pub(super) fn next_arrival(&self) -> Option<Duration> {
        let first_packets = self.queues.as_flattened().iter().filter_map(VecDeque::front);
        first_packets.map(|(arrival, _)| *arrival).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    const EU_TO_US: (usize, usize) = (0, 1);
    const LOSSY: Fault = Fault::PacketLoss {
        percent: 10,
        jitter_ms: 200,
    };

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn links(faults: &[Fault]) -> Links {
        let mut links = Links::default();
        for fault in faults {
            links.add(fault, Duration::ZERO);
        }
        links
    }

    /// Returns the directions in which a packet sent at `now` is lost.
    fn cut_directions(links: &mut Links, now: Duration) -> String {
        let mut cut = Vec::new();
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            links.send((from, to), Vec::new(), now, &SeededRng::new(1));
            if links.receive(now).is_none() {
                cut.push(format!("{}>{}", REGIONS[from], REGIONS[to]));
            }
        }
        cut.join(" ")
    }

    /// Sends `count` numbered packets at time zero, and returns the numbers that have arrived by `until`.
    fn transfer(links: &mut Links, count: usize, until: Duration, seed: u64) -> Vec<usize> {
        let rng = SeededRng::new(seed);
        for number in 0..count {
            links.send(EU_TO_US, number.to_be_bytes().to_vec(), Duration::ZERO, &rng);
        }
        let packets = std::iter::from_fn(|| links.receive(until));
        packets
            .map(|packet| usize::from_be_bytes(packet.try_into().unwrap()))
            .collect()
    }

    #[test]
    fn partitions_cut_only_their_directions() {
        let eu = || "eu".to_owned();
        let us = || "us".to_owned();
        let flapping = Fault::FlappingPartition {
            region: us(),
            period_ms: 1000,
        };
        for (fault, at, cut) in [
            (Fault::KillAll, 0, ""),
            (Fault::SilenceRegion { region: eu() }, 0, "eu>us eu>ap us>eu ap>eu"),
            (Fault::Partition { region: eu() }, 0, "eu>us eu>ap us>eu ap>eu"),
            (Fault::PartialPartition { a: us(), b: eu() }, 0, "eu>us us>eu"),
            (Fault::OneWayPartition { from: us(), to: eu() }, 0, "us>eu"),
            (flapping.clone(), 999, "eu>us us>eu us>ap ap>us"),
            (flapping.clone(), 1000, ""),
            (flapping, 2000, "eu>us us>eu us>ap ap>us"),
        ] {
            let mut links = links(std::slice::from_ref(&fault));
            assert_eq!(cut_directions(&mut links, ms(at)), cut, "{fault} at {at}");
        }
    }

    #[test]
    fn link_is_cut_until_every_overlapping_partition_has_ended() {
        let fault = Fault::PartialPartition {
            a: "eu".into(),
            b: "ap".into(),
        };
        let mut links = links(&[fault.clone(), fault.clone()]);
        links.remove(&fault);
        assert_eq!(cut_directions(&mut links, ms(0)), "eu>ap ap>eu");
        links.remove(&fault);
        assert_eq!(cut_directions(&mut links, ms(0)), "");
    }

    #[test]
    fn delays_add_up() {
        let mut links = links(&[Fault::Delay { millis: 40 }, Fault::Delay { millis: 110 }]);
        assert!(transfer(&mut links, 1, ms(149), 1).is_empty());
        assert_eq!(links.next_arrival(), Some(ms(150)));
        assert!(links.receive(ms(150)).is_some());
        assert_eq!(links.next_arrival(), None);
    }

    #[test]
    fn loss_follows_the_seed_and_jitter_is_bounded_and_keeps_the_order() {
        let run = |until, seed| transfer(&mut links(&[LOSSY]), 5000, ms(until), seed);
        let arrived = run(200, 1);
        assert!((4400..4600).contains(&arrived.len()), "{}", arrived.len());
        assert!(arrived.is_sorted());
        assert!(run(100, 1).len() < 100);
        assert_eq!(arrived, run(200, 1));
        assert_ne!(arrived, run(200, 2));
    }

    #[test]
    fn full_queue_drops_packets() {
        let arrived = transfer(&mut links(&[]), MAX_QUEUED_PACKETS + 10, ms(0), 1);
        assert_eq!(arrived.len(), MAX_QUEUED_PACKETS);
    }
}
