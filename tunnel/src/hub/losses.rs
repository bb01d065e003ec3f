//! Tells the users of an agent when it has stayed silent.
//!
//! One task samples for all of them, because an agent can carry thousands of watches and relayed connections.

use hanse_base::clock::Clock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Interval between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive samples in which an agent must be silent to count as lost. A pause of this process therefore
/// does not make it look lost.
const SILENT_SAMPLES: u32 = 4;

#[derive(Default)]
struct Watched {
    silent_samples: u32,
    is_lost: watch::Sender<bool>,
}

/// The agents whose loss is awaited, by cluster. An entry is removed when its last receiver is gone.
#[derive(Default)]
pub(super) struct Losses {
    watched: Mutex<BTreeMap<String, Watched>>,
    subscribed: Notify,
}

impl Losses {
    /// Returns a receiver that is true while the agent of `cluster` is lost.
    pub(super) fn subscribe(&self, cluster: &str) -> watch::Receiver<bool> {
        let receiver = self
            .watched
            .lock()
            .entry(cluster.to_owned())
            .or_default()
            .is_lost
            .subscribe();
        self.subscribed.notify_one();
        receiver
    }

    /// Takes samples while there are receivers. It never returns.
    pub(super) async fn run(&self, clock: &dyn Clock, is_silent: impl Fn(&str) -> bool) {
        loop {
            self.subscribed.notified().await;
            while self.sample(&is_silent) > 0 {
                clock.sleep(SAMPLE_INTERVAL).await;
            }
        }
    }

    /// Takes one sample, and returns the number of agents that are still watched.
    fn sample(&self, is_silent: impl Fn(&str) -> bool) -> usize {
        let mut watched = self.watched.lock();
        watched.retain(|_, agent| agent.is_lost.receiver_count() > 0);

        for (cluster, agent) in watched.iter_mut() {
            agent.silent_samples = if is_silent(cluster) {
                agent.silent_samples.saturating_add(1)
            } else {
                0
            };
            let is_lost = agent.silent_samples >= SILENT_SAMPLES;
            agent
                .is_lost
                .send_if_modified(|old| std::mem::replace(old, is_lost) != is_lost);
        }
        watched.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_is_lost_only_while_its_silence_lasts() {
        // A dot is a sample in which the agent is silent.
        for (samples, expected) in [("...", false), ("....", true), ("...x...", false), ("....x", false)] {
            let losses = Losses::default();
            let eu = losses.subscribe("eu");
            let us = losses.subscribe("us");
            for sample in samples.chars() {
                losses.sample(|cluster| cluster == "eu" && sample == '.');
            }
            assert_eq!(*eu.borrow(), expected, "{samples}");
            assert!(!us.has_changed().unwrap(), "{samples}");
        }
    }

    #[test]
    fn agent_without_receivers_is_forgotten() {
        let losses = Losses::default();
        let receiver = losses.subscribe("eu");
        assert_eq!(losses.sample(|_| true), 1);
        drop(receiver);
        assert_eq!(losses.sample(|_| true), 0);
    }
}
