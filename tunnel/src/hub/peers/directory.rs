//! Which other server holds which agent, and when each agent was last heard. It performs no I/O.
//!
//! All times are on this server's monotonic clock.

use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Silence of a server or of an agent after which no new request is relayed to it.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Time that the agents of a draining server get to connect to another. Their requests wait for that long.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// The connections of one agent with the announcing server.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Presence {
    /// Hash of the agent's public key.
    #[prost(string, tag = "1")]
    pub(super) key: String,
    /// False if it has only a store connection.
    #[prost(bool, tag = "2")]
    pub(super) has_control: bool,
    /// True if it has declared itself idle, and sends fewer keep-alives.
    #[prost(bool, tag = "3")]
    pub(super) is_idle: bool,
    /// Penalty of its most suitable replica for a request that any replica can serve.
    #[prost(uint32, tag = "4")]
    pub(super) penalty: u32,
    /// The same for a request that the leader should serve.
    #[prost(uint32, tag = "5")]
    pub(super) leader_penalty: u32,
}

/// The agents of one server, by cluster.
pub(super) type Agents = BTreeMap<String, Presence>;

/// The changes since the previous announcement on the same connection. While the agents stay
/// connected, it has only one bit for each.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Announcement {
    #[prost(btree_map = "string, message", tag = "1")]
    changed: BTreeMap<String, Presence>,
    #[prost(string, repeated, tag = "2")]
    removed: Vec<String>,
    /// True if the server accepts no more requests, because it is shutting down.
    #[prost(bool, tag = "3")]
    is_draining: bool,
    /// One bit for each of the server's agents, in the order of their names and from the lowest bit of each byte. It is
    /// set if the agent's store connection received data during the last interval.
    #[prost(bytes = "vec", tag = "4")]
    heard: Vec<u8>,
}

impl Announcement {
    /// Returns the announcement that turns `old` into `new`, of which the agents of the clusters in `heard` were heard.
    pub(super) fn between(old: &Agents, new: &Agents, heard: &BTreeSet<String>, is_draining: bool) -> Self {
        let mut bits = vec![0_u8; new.len().div_ceil(8)];
        for (index, cluster) in new.keys().enumerate() {
            if heard.contains(cluster) {
                bits[index / 8] |= 1 << (index % 8);
            }
        }

        let changed = new.iter().filter(|(cluster, agent)| old.get(*cluster) != Some(*agent));
        Self {
            changed: changed
                .map(|(cluster, agent)| (cluster.clone(), agent.clone()))
                .collect(),
            removed: old
                .keys()
                .filter(|cluster| !new.contains_key(*cluster))
                .cloned()
                .collect(),
            is_draining,
            heard: bits,
        }
    }
}

/// Returns the bits of `bytes`, each from its lowest.
fn unpack(bytes: &[u8]) -> impl Iterator<Item = bool> {
    bytes
        .iter()
        .flat_map(|&byte| (0..8_u8).map(move |bit| byte & (1 << bit) != 0))
}

#[derive(Default)]
struct Peer {
    agents: Agents,
    announced_at: Duration,
    is_draining: bool,
}

impl Peer {
    fn is_serving(&self, now: Duration) -> bool {
        !self.is_draining && now.saturating_sub(self.announced_at) < SILENT_AFTER
    }
}

/// What this server knows about the agents of the others.
#[derive(Default)]
pub(super) struct Directory {
    peers: BTreeMap<String, Peer>,
    /// Time at which any server last heard each agent.
    heard_at: BTreeMap<String, Duration>,
    /// The previous sample of this server's own store connections.
    received: BTreeMap<String, u64>,
    /// Deadline of each agent whose server has begun to drain.
    handovers: BTreeMap<String, Duration>,
}

impl Directory {
    /// Applies an announcement of `server`, and returns the number of agents that it now has.
    pub(super) fn apply(&mut self, server: &str, announcement: Announcement, now: Duration) -> usize {
        let peer = self.peers.entry(server.to_owned()).or_default();
        self.handovers.retain(|_, deadline| now < *deadline);
        if announcement.is_draining && !peer.is_draining {
            let clusters = peer.agents.keys();
            self.handovers
                .extend(clusters.map(|cluster| (cluster.clone(), now + HANDOVER_TIME)));
        }

        peer.announced_at = now;
        peer.is_draining = announcement.is_draining;
        for cluster in &announcement.removed {
            peer.agents.remove(cluster);
        }
        peer.agents.extend(announcement.changed);

        let agents = peer.agents.keys().zip(unpack(&announcement.heard));
        let heard = agents.filter(|(_, is_heard)| *is_heard);
        self.heard_at.extend(heard.map(|(cluster, _)| (cluster.clone(), now)));
        peer.agents.len()
    }

    /// Forgets the agents of `server`.
    pub(super) fn remove(&mut self, server: &str) {
        self.peers.remove(server);
    }

    /// Returns the servers that accept relayed requests.
    pub(super) fn servers(&self, now: Duration) -> impl Iterator<Item = &String> {
        self.peers
            .iter()
            .filter(move |(_, peer)| peer.is_serving(now))
            .map(|(name, _)| name)
    }

    /// Returns the servers to which a request for `cluster` can be relayed.
    pub(super) fn holders(&self, cluster: &str, now: Duration) -> Vec<(&String, &Presence)> {
        // The sessions of a dead agent linger. A request that is sent into one has an unknown outcome.
        if self
            .heard_at
            .get(cluster)
            .is_some_and(|at| now.saturating_sub(*at) >= SILENT_AFTER)
        {
            return Vec::new();
        }
        let serving = self.peers.iter().filter(|(_, peer)| peer.is_serving(now));
        let holders = serving.filter_map(|(name, peer)| Some((name, peer.agents.get(cluster)?)));
        holders.filter(|(_, agent)| agent.has_control).collect()
    }

    /// Returns each control connection that another server has announced, with its cluster.
    pub(super) fn sessions(&self) -> impl Iterator<Item = (&String, &Presence)> {
        self.peers
            .values()
            .flat_map(|peer| &peer.agents)
            .filter(|(_, agent)| agent.has_control)
    }

    /// Returns true if the agent of `cluster` has told another server that it is idle.
    pub(super) fn is_idle(&self, cluster: &str) -> bool {
        let mut announced = self.peers.values().filter_map(|peer| peer.agents.get(cluster));
        announced.any(|agent| agent.is_idle)
    }

    /// Returns true if the agent of `cluster` is expected at another server soon.
    pub(super) fn is_in_handover(&self, cluster: &str, now: Duration) -> bool {
        self.handovers.get(cluster).is_some_and(|deadline| now < *deadline)
    }

    /// Returns the time since any server last heard the agent of `cluster`, or `None` if none listens to it.
    /// `received` is the current number of datagrams on this server's store connections with it.
    pub(super) fn silence(&self, cluster: &str, received: Option<u64>, now: Duration) -> Option<Duration> {
        // A late sample must not look like silence.
        if received.is_some_and(|count| self.received.get(cluster) != Some(&count)) {
            return Some(Duration::ZERO);
        }
        self.heard_at.get(cluster).map(|at| now.saturating_sub(*at))
    }

    /// Takes a sample of the datagrams `received` on this server's store connections. Returns a number for each agent
    /// that changes when any server hears it, but not when one of its connections ends.
    pub(super) fn activity(&mut self, received: BTreeMap<String, u64>, now: Duration) -> BTreeMap<String, u64> {
        let heard = received
            .iter()
            .filter(|(cluster, count)| self.received.get(*cluster) != Some(*count));
        self.heard_at.extend(heard.map(|(cluster, _)| (cluster.clone(), now)));
        self.heard_at.retain(|cluster, _| {
            received.contains_key(cluster) || self.peers.values().any(|peer| peer.agents.contains_key(cluster))
        });
        self.received = received;

        let micros = |at: &Duration| u64::try_from(at.as_micros()).unwrap_or(u64::MAX);
        self.heard_at
            .iter()
            .map(|(cluster, at)| (cluster.clone(), micros(at)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn eu(has_control: bool) -> Agents {
        let key = "key".to_owned();
        let agent = Presence {
            key,
            has_control,
            ..Presence::default()
        };
        [("eu".to_owned(), agent)].into()
    }

    fn heard(is_heard: bool) -> BTreeSet<String> {
        BTreeSet::from_iter(is_heard.then(|| "eu".to_owned()))
    }

    fn first(agents: &Agents, is_heard: bool) -> Announcement {
        Announcement::between(&Agents::new(), agents, &heard(is_heard), false)
    }

    fn holders(directory: &Directory, now: Duration) -> Vec<&str> {
        directory
            .holders("eu", now)
            .into_iter()
            .map(|(name, _)| name.as_str())
            .collect()
    }

    #[test]
    fn agents_stay_alive_with_small_announcements() {
        let mut directory = Directory::default();
        let agents = eu(true);
        directory.apply("s2", first(&agents, true), SECOND);
        let before = directory.activity(BTreeMap::new(), SECOND);
        let idle = Announcement::between(&agents, &agents, &heard(true), false);
        assert_eq!(idle.encoded_len(), 3);
        directory.apply("s2", idle, 9 * SECOND);
        assert_ne!(directory.activity(BTreeMap::new(), 9 * SECOND), before);
        assert_eq!(holders(&directory, 9 * SECOND), ["s2"]);
        directory.apply(
            "s2",
            Announcement::between(&agents, &Agents::new(), &heard(true), false),
            9 * SECOND,
        );
        assert!(directory.activity(BTreeMap::new(), 9 * SECOND).is_empty());
    }

    #[test]
    fn each_bit_belongs_to_its_agent() {
        let agents = Agents::from_iter((0..20).map(|n| (format!("c{n}"), Presence::default())));
        let heard = BTreeSet::from(["c0", "c15", "c16", "c9"].map(str::to_owned));
        let mut directory = Directory::default();
        directory.apply(
            "s2",
            Announcement::between(&Agents::new(), &agents, &heard, false),
            SECOND,
        );

        let activity = directory.activity(BTreeMap::new(), SECOND);
        assert_eq!(BTreeSet::from_iter(activity.into_keys()), heard);
    }

    #[test]
    fn silence_lasts_until_any_server_hears_the_agent() {
        let mut directory = Directory::default();
        assert_eq!(directory.silence("eu", None, SECOND), None);
        assert_eq!(directory.silence("eu", Some(7), SECOND), Some(Duration::ZERO));

        directory.activity([("eu".to_owned(), 7)].into(), SECOND);
        assert_eq!(directory.silence("eu", Some(7), 4 * SECOND), Some(3 * SECOND));
        assert_eq!(directory.silence("eu", Some(8), 4 * SECOND), Some(Duration::ZERO));

        directory.apply("s2", first(&eu(true), true), 3 * SECOND);
        assert_eq!(directory.silence("eu", Some(7), 4 * SECOND), Some(SECOND));
        assert_eq!(directory.silence("eu", None, 4 * SECOND), Some(SECOND));
    }

    #[test]
    fn end_of_a_connection_is_not_activity() {
        let mut directory = Directory::default();
        directory.apply("s2", first(&eu(true), false), SECOND);
        directory.apply("s3", first(&eu(true), true), SECOND);
        let before = directory.activity([("eu".to_owned(), 7)].into(), 2 * SECOND);
        directory.remove("s3");
        directory.apply("s2", Announcement::default(), 8 * SECOND);
        assert_eq!(directory.activity(BTreeMap::new(), 8 * SECOND), before);
        assert!(holders(&directory, 8 * SECOND).is_empty());
    }

    #[test]
    fn requests_need_a_control_connection_on_a_server_that_still_announces() {
        let mut directory = Directory::default();
        directory.apply("s2", first(&eu(true), false), SECOND);
        directory.apply("s3", first(&eu(false), true), 2 * SECOND);
        assert_eq!(holders(&directory, 2 * SECOND), ["s2"]);
        assert!(holders(&directory, SECOND + SILENT_AFTER).is_empty());
    }

    #[test]
    fn agents_of_a_draining_server_are_awaited_for_a_bounded_time() {
        let mut directory = Directory::default();
        let agents = eu(true);
        directory.apply("s2", first(&agents, true), SECOND);
        assert!(!directory.is_in_handover("eu", SECOND));
        for now in [SECOND, 2 * SECOND] {
            directory.apply("s2", Announcement::between(&agents, &agents, &heard(true), true), now);
            assert!(holders(&directory, now).is_empty());
        }
        directory.remove("s2");
        assert!(directory.is_in_handover("eu", 3 * SECOND));
        assert!(!directory.is_in_handover("eu", SECOND + HANDOVER_TIME));
    }
}
