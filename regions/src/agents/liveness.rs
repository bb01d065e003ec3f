//! Failure detector for agents. It runs on every server, so a new coordinator already knows when each agent was last
//! heard.
//!
//! A session outlives a dead peer by up to the idle timeout of QUIC. The detector therefore samples the datagram count
//! of each agent's store connection, on which the agent sends a keep-alive every 400 ms, or every 2 s while it is idle.
//! The hub includes what the other servers hear, so an agent needs a connection to only one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_base::clock::SharedClock;
use hanse_controller::SharedCache;
use hanse_tunnel::AgentHub;
use tokio_util::sync::CancellationToken;

use crate::cache::{ManagementCache, Silence};

/// Interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of agents up to which each change of a session causes a sample at once. A sample visits all agents.
pub(super) const MAX_PROMPT_AGENTS: usize = 200;
/// Silence after which an agent counts as disconnected. That alone causes no write, and the longer waits that do are
/// counted from the start of the silence. It also applies to idle agents, so that none remains a target for placement
/// for longer than a busy one.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Time between two samples above which this server was paused or its clock has jumped. Such a gap is not silence.
const MAX_GAP: Duration = Duration::from_millis(2500);
/// Shortest silence that is remembered, because the agent may have restarted in it.
const MIN_SILENCE: Duration = Duration::from_millis(1500);

/// What was last seen of an agent that has a session.
#[derive(Debug)]
struct Heard {
    datagrams: Option<u64>,
    at: Timestamp,
    is_silent: bool,
}

/// What a sample changes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Verdict {
    /// The agents that have a session and are not silent, if that set has changed.
    connected: Option<BTreeSet<String>>,
    /// The agents that were just lost, with the time at which they were last heard.
    lost: Vec<(String, Timestamp)>,
    /// The agents that are heard again before they counted as lost.
    resumed: Vec<(String, Silence)>,
    /// True if there was a gap before this sample.
    follows_gap: bool,
}

#[derive(Debug, Default)]
struct Detector {
    agents: BTreeMap<String, Heard>,
    sampled_at: Option<Timestamp>,
}

impl Detector {
    /// Takes a sample of the agents' `sessions` and of the `activity` of their store connections.
    fn sample(&mut self, sessions: BTreeSet<String>, activity: &BTreeMap<String, u64>, now: Timestamp) -> Verdict {
        let previous = self.sampled_at.replace(now);
        let mut verdict = Verdict {
            follows_gap: previous.is_some_and(|at| now.since(at).max(at.since(now)) > MAX_GAP),
            ..Verdict::default()
        };

        let mut before = std::mem::take(&mut self.agents);
        let mut is_changed = false;
        for cluster in sessions {
            let datagrams = activity.get(&cluster).copied();
            let old = before.remove(&cluster);
            let was_connected = old.as_ref().is_some_and(|old| !old.is_silent);
            let heard_before = old.as_ref().map_or(now, |old| old.at);
            let quiet = old.filter(|old| datagrams.is_none() || datagrams == old.datagrams);
            let (at, is_silent) = match quiet {
                Some(old) if old.is_silent => (old.at, true),
                Some(old) if !verdict.follows_gap => (old.at, now.since(old.at) >= SILENT_AFTER),
                Some(_) | None => (now, false),
            };

            if was_connected && is_silent {
                verdict.lost.push((cluster.clone(), at));
            }
            if was_connected && !verdict.follows_gap && at.since(heard_before) >= MIN_SILENCE {
                let from = heard_before;
                verdict.resumed.push((cluster.clone(), Silence { from, until: at }));
            }
            let is_connected = !is_silent;
            is_changed |= was_connected != is_connected;
            self.agents.insert(
                cluster,
                Heard {
                    datagrams,
                    at,
                    is_silent,
                },
            );
        }

        // The agents that are left have closed their sessions.
        for (cluster, old) in before {
            if !old.is_silent {
                let last_heard = if verdict.follows_gap { now } else { old.at };
                verdict.lost.push((cluster, last_heard));
            }
        }

        if is_changed || !verdict.lost.is_empty() {
            let connected = self.agents.iter().filter(|(_, heard)| !heard.is_silent);
            verdict.connected = Some(connected.map(|(cluster, _)| cluster.clone()).collect());
        }
        verdict
    }
}

/// Records in `cache` which agents this server hears, until `cancel` is cancelled.
pub(crate) async fn track_sessions(
    cache: &SharedCache<ManagementCache>,
    hub: &dyn AgentHub,
    clock: &SharedClock,
    cancel: CancellationToken,
) {
    let mut changes = hub.changes();
    let mut detector = Detector::default();
    loop {
        changes.mark_unchanged();
        let sessions = hub.reachable();
        let now = clock.wall();
        let verdict = detector.sample(sessions, &hub.activity(), now);

        if verdict.follows_gap {
            cache.update(|cache| cache.restart_waits(now));
        }
        if let Some(connected) = &verdict.connected {
            cache.update(|cache| {
                let changes = cache.set_sessions(connected, now);
                for (cluster, at) in &verdict.lost {
                    cache.set_last_heard(cluster, *at);
                }
                changes
            });
        }

        remember_silences(cache, verdict.resumed);

        tokio::select! {
            () = cancel.cancelled() => return,
            () = clock.sleep(SAMPLE_INTERVAL) => {}
            changed = changes.changed(), if detector.agents.len() <= MAX_PROMPT_AGENTS => if changed.is_err() {
                return;
            }
        }
    }
}

/// Records the short silences of the agents that run control planes. No other can explain an outage.
fn remember_silences(cache: &SharedCache<ManagementCache>, mut resumed: Vec<(String, Silence)>) {
    resumed.retain(|(cluster, _)| cache.read(|cache| cache.active_on(cluster).next().is_some()));
    if !resumed.is_empty() {
        cache.update(|cache| {
            cache.silences.extend(resumed);
            Vec::new()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes one sample per character, a second apart: a digit is a datagram count, `-` a session without a store
    /// connection, `x` no session, and `_` a skipped sample. Returns `+` for each connect, and for each loss the second
    /// at which the agent was last heard.
    fn verdicts(samples: &str) -> String {
        let mut detector = Detector::default();
        let mut seen = String::new();
        for (second, sample) in (0..).zip(samples.chars()).filter(|(_, sample)| *sample != '_') {
            let sessions = BTreeSet::from_iter((sample != 'x').then(|| "eu".to_owned()));
            let activity = BTreeMap::from_iter(sample.to_digit(10).map(|n| ("eu".to_owned(), u64::from(n))));
            let verdict = detector.sample(sessions, &activity, Timestamp::from_millis(second * 1000));
            match (verdict.connected, verdict.lost.first()) {
                (None, _) => {}
                (Some(_), None) => seen.push('+'),
                (Some(_), Some((_, at))) => seen.push_str(&(at.as_millis() / 1000).to_string()),
            }
        }
        seen
    }

    #[test]
    fn silence_that_ends_before_the_loss_is_reported() {
        let second = |number: i64| Timestamp::from_millis(number * 1000);
        let mut detector = Detector::default();
        let mut resumed = Vec::new();
        for (number, datagrams) in (0..).zip([7, 8, 8, 8, 1, 2]) {
            let sessions = BTreeSet::from(["eu".to_owned()]);
            let activity = BTreeMap::from([("eu".to_owned(), datagrams)]);
            resumed.extend(detector.sample(sessions, &activity, second(number)).resumed);
        }

        let silence = Silence {
            from: second(1),
            until: second(4),
        };
        assert_eq!(resumed, [("eu".to_owned(), silence)]);
    }

    #[test]
    fn loss_is_dated_to_the_last_datagram() {
        for (case, samples, expected) in [
            ("healthy", "123456", "+"),
            ("bursts of packet loss", "111222333", "+"),
            ("idle", "1122334455", "+"),
            ("store connection is replaced", "78--12", "+"),
            ("partition", "1233333", "+2"),
            ("store connection times out first", "1233--xx", "+2"),
            ("session is closed", "1233x", "+2"),
            ("partition heals", "1222223", "+1+"),
            ("observer is paused", "12_____223", "+"),
            ("a pause does not revive an agent", "12222_____22", "+1"),
        ] {
            assert_eq!(verdicts(samples), expected, "{case}");
        }
    }
}
