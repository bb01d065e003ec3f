//! Configuration of a consensus node.

use crate::error::ConsensusError;
use crate::flow_control;
use crate::types::{Member, NodeId, PeerKeys};
use hanse_crypto::renewal::RenewingCertificate;
use hanse_crypto::revocation::RevocationList;
use openraft::SnapshotPolicy;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum entries retained for a lagging member, as a multiple of `keep_entries`. openraft itself purges only beyond
/// that.
pub(crate) const LAGGING_RETENTION_FACTOR: u64 = 4;

/// Maximum to which measured round trips extend a timeout.
pub(crate) const MAX_MEASURED_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum factor by which a follower randomly extends a measured election timeout.
pub(crate) const MAX_ELECTION_JITTER: f64 = 1.5;

/// A named point at which a test makes a server fail, like the failpoints of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailPoint {
    /// A snapshot has been installed, and its sender gets a connection error instead of the response.
    SnapshotResponse,
}

/// Timeouts and size limits. The defaults suit round-trip times of up to 300 ms between servers.
///
/// The election, heartbeat and status timeouts are minimums, which grow with the measured round trips. `election_max`
/// must still exceed two round trips, because a leader accepts writes only during its lease. When the leader is silent,
/// followers wait for `election_max` plus a random time between `election_min` and `election_max` before they campaign.
/// They do not wait if they detect that its process has died.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Lower bound of the randomized election timeout.
    pub election_min: Duration,
    /// Upper bound of the randomized election timeout. It is also the duration of the leader lease.
    pub election_max: Duration,
    /// Timeout for the response to a heartbeat.
    pub heartbeat_timeout: Duration,
    /// Time without a response after which a replication stream is reopened. That sends its requests again, so it must
    /// outlast the transfer of the largest request on a slow link. Pings detect a dead connection much sooner.
    pub append_timeout: Duration,
    /// Timeout for connecting to another server. The default covers one retransmission of the SYN.
    pub connect_timeout: Duration,
    /// Time without a response to a ping after which a connection is closed.
    pub keepalive_timeout: Duration,
    /// Timeout for a write or a linearizable read, including the wait for a leader. It must outlast an election, so
    /// [`Settings::with_election_timeouts`] derives it.
    pub request_timeout: Duration,
    /// Delay before a rejected write or read is retried. A leader change ends the delay early.
    pub retry_pause: Duration,
    /// Timeout for status requests to other servers.
    pub status_timeout: Duration,
    /// Time without progress after which a snapshot transfer is abandoned. Installation on the receiver counts as no
    /// progress.
    pub snapshot_timeout: Duration,
    /// Timeout for a snapshot progress request, after which the request is retried.
    pub snapshot_stall: Duration,
    /// Maximum snapshot bytes per second sent to one member, or 0 for no limit.
    pub snapshot_rate: u64,
    /// Interval between progress notifications to idle watches that request them.
    pub watch_progress_interval: Duration,
    /// Number of log entries between snapshots. Entries covered by a snapshot may be purged.
    pub snapshot_every: u64,
    /// Number of applied entries to retain, so that a briefly absent member can catch up without a snapshot.
    pub keep_entries: u64,
    /// Maximum size in bytes of the entries retained for that purpose.
    pub keep_bytes: u64,
    /// Maximum log size in bytes that a leader retains for a lagging member. The entry limit is four times
    /// `keep_entries`.
    pub max_retained_bytes: u64,
    /// Minimum number of entries to purge at once.
    pub purge_batch_size: u64,
    /// Maximum number of learners that are not being promoted. The default is etcd's, and the minimum.
    pub max_learners: usize,
    /// Limits for flow control between key spaces.
    pub flow_control: flow_control::Limits,
    /// Peer authentication mode. `hanse server` always uses [`Trust::Names`].
    pub trust: Trust,
    /// Certificates revoked by the CA. `hanse server` revokes keys with [`crate::Node::revoke`] instead.
    pub revoked: Option<RevocationList>,
    /// The keys of the members, for [`Trust::Names`]. If `None`, every server certificate from the CA is accepted.
    pub peer_keys: Option<PeerKeys>,
    /// The successors of [`TlsPem::cert`], for [`Trust::Names`]. If `None`, that certificate is never replaced.
    pub renewing: Option<RenewingCertificate>,
    /// The point at which this server fails, for tests. A build without `debug_assertions` ignores it.
    pub fail_point: Option<FailPoint>,
}

impl Default for Settings {
    fn default() -> Self {
        Self::with_election_timeouts(Duration::from_millis(350), Duration::from_millis(700))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a timeout that covers the longest wait of a follower for a silent leader, and then one election.
fn request_timeout(election_max: Duration) -> Duration {
    let measured_wait = MAX_MEASURED_TIMEOUT.mul_f64(MAX_ELECTION_JITTER);
    let longest_wait = measured_wait.max(election_max.saturating_mul(2));
    longest_wait.saturating_add(election_max)
}

impl Settings {
    /// Returns the default settings with these bounds of the election timeout, and a request timeout that fits them.
    pub fn with_election_timeouts(election_min: Duration, election_max: Duration) -> Self {
        Self {
            heartbeat: Duration::from_millis(150),
            election_min,
            election_max,
            heartbeat_timeout: Duration::from_millis(700),
            append_timeout: Duration::from_secs(60),
            connect_timeout: Duration::from_millis(1500),
            keepalive_timeout: Duration::from_secs(3),
            request_timeout: request_timeout(election_max),
            retry_pause: Duration::from_millis(25),
            status_timeout: Duration::from_millis(1500),
            snapshot_timeout: Duration::from_secs(600),
            snapshot_stall: Duration::from_secs(10),
            snapshot_rate: 0,
            watch_progress_interval: Duration::from_secs(5),
            snapshot_every: 50_000,
            keep_entries: 50_000,
            keep_bytes: 128 << 20,
            max_retained_bytes: 1 << 30,
            purge_batch_size: 10_000,
            max_learners: 1,
            flow_control: flow_control::Limits::default(),
            trust: Trust::Names,
            revoked: None,
            peer_keys: None,
            renewing: None,
            fail_point: None,
        }
    }

    /// Returns true if a test wants this server to fail at `point`.
    pub(crate) fn fails_at(&self, point: FailPoint) -> bool {
        cfg!(debug_assertions) && self.fail_point == Some(point)
    }

    /// Converts the settings to an openraft configuration.
    pub(crate) fn to_raft_config(&self, cluster_name: String) -> Result<openraft::Config, ConsensusError> {
        let config = openraft::Config {
            cluster_name,
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            // openraft passes three quarters of this value to the network layer as its timeout.
            install_snapshot_timeout: millis(self.snapshot_timeout).saturating_mul(4) / 3,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            // This is only an upper bound. `log::purge` removes more, because it knows which members are lagging.
            max_in_snapshot_log_to_keep: self.keep_entries.saturating_mul(LAGGING_RETENTION_FACTOR),
            purge_batch_size: self.purge_batch_size,
            // A follower replays the log however far behind it is, because a snapshot is much more expensive.
            replication_lag_threshold: u64::MAX / 2,
            enable_pre_vote: Some(true),
            // `election::timeouts` does this, with measured timeouts.
            quorum_loss_probe_interval: None,
            // Applied state is not synced, so a restarted leader could serve older state than it has acknowledged.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };

        config.validate().map_err(|error| ConsensusError::Config {
            field: "consensus",
            reason: error.to_string(),
        })
    }
}

/// A server's certificates and key, in PEM format.
#[derive(Clone)]
pub struct TlsPem {
    /// The CA that signs all servers.
    pub ca: String,
    /// This server's certificate chain.
    pub cert: String,
    /// This server's private key.
    pub key: String,
}

impl fmt::Debug for TlsPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsPem(..)")
    }
}

/// Peer authentication mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// Peers present a certificate that names `hanse://server/<name>`.
    #[default]
    Names,
    /// Peers present any certificate from the CA. A server's certificate must match the host of its address. This is
    /// etcd's rule.
    Hosts,
    /// No authentication or encryption, like etcd peers with `http` URLs. Any client that reaches the port has full
    /// control.
    Open,
}

/// Identity of a node, and the addresses of its peers.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Member ID. It must never be reused, not even by this server after data loss.
    pub id: NodeId,
    /// Server name, as in its certificate (`hanse://server/<name>`).
    pub name: String,
    /// `host:port` to listen on.
    pub listen: String,
    /// Directory for log watermarks and received snapshots. The engine's data may be in a subdirectory.
    pub data_dir: PathBuf,
    /// Certificates and key.
    pub tls: TlsPem,
    /// Initial members, including this server. The list must be the same on every server.
    ///
    /// Later changes are recorded in the log. An address given here overrides the initial one in the log, so that
    /// servers can be relocated.
    pub members: BTreeMap<NodeId, Member>,
    /// Peer address overrides (`host:port`) that only this server uses. Usually empty.
    pub addresses: BTreeMap<NodeId, String>,
    /// Timeouts and size limits.
    pub settings: Settings,
    /// Version of the binary, reported in status responses.
    pub version: String,
}

impl NodeConfig {
    /// Creates a minimal configuration for a server that is not a member yet and only queries others. It lists no
    /// members, because their IDs may have changed by rejoining.
    pub(crate) fn for_non_member(name: &str, tls: &TlsPem, settings: &Settings) -> Self {
        Self {
            id: 0,
            name: name.to_owned(),
            listen: String::new(),
            data_dir: PathBuf::new(),
            tls: tls.clone(),
            members: BTreeMap::new(),
            addresses: BTreeMap::new(),
            settings: settings.clone(),
            version: String::new(),
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    ///
    /// Returns [`ConsensusError::Config`] with the name of the first invalid field.
    pub fn validate(&self) -> Result<(), ConsensusError> {
        let invalid = |field, reason: String| Err(ConsensusError::Config { field, reason });

        let Some(me) = self.members.get(&self.id) else {
            return invalid(
                "members",
                format!("server {} is not in the member list: add it with its address", self.id),
            );
        };
        if me.name != self.name {
            return invalid(
                "name",
                format!(
                    "server {} is named {:?} in the member list: use the same name in both places",
                    self.id, me.name
                ),
            );
        }

        for (id, member) in &self.members {
            if member.name.is_empty() || member.address.rsplit_once(':').is_none() {
                return invalid(
                    "members",
                    format!("member {id} needs a name and an address of the form host:port"),
                );
            }
        }

        for (id, address) in &self.addresses {
            if address.rsplit_once(':').is_none() {
                return invalid(
                    "addresses",
                    format!("{address:?} of member {id} is not of the form host:port"),
                );
            }
        }

        self.settings.to_raft_config(String::new()).map(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> NodeConfig {
        let member = Member {
            name: "eu".into(),
            address: "127.0.1.1:8444".into(),
        };
        NodeConfig {
            id: 1,
            name: "eu".into(),
            listen: "127.0.1.1:8444".into(),
            data_dir: PathBuf::new(),
            tls: TlsPem {
                ca: String::new(),
                cert: String::new(),
                key: String::new(),
            },
            members: BTreeMap::from([(1, member)]),
            addresses: BTreeMap::new(),
            settings: Settings::default(),
            version: String::new(),
        }
    }

    #[test]
    fn request_outlasts_the_slowest_election() {
        let ms = Duration::from_millis;
        for (election_max, expected) in [(400, 6400), (800, 6800), (2000, 8000), (4000, 12_000)] {
            let settings = Settings::with_election_timeouts(ms(election_max / 2), ms(election_max));
            assert_eq!(settings.request_timeout, ms(expected), "{election_max}");
        }
    }

    #[test]
    fn validation_errors_name_the_problem() {
        assert!(config().validate().is_ok());
        let assert_rejected = |change: fn(&mut NodeConfig), expected: &str| {
            let mut config = config();
            change(&mut config);
            let error = config.validate().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        assert_rejected(|c| c.id = 2, "not in the member list");
        assert_rejected(|c| c.name = "us".into(), "use the same name");
        assert_rejected(
            |c| c.members.get_mut(&1).unwrap().address = "nowhere".into(),
            "host:port",
        );
        assert_rejected(
            |c| c.settings.election_min = Duration::from_millis(50),
            "field consensus",
        );
    }
}
