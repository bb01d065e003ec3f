//! The facts about an installation. Support bundles contain all of them, so no field may hold a secret.

use crate::Timestamp;
use crate::fleet::backup_status::BackupStatus;
use crate::fleet::store_status::MigrationStatus;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Free space below which a server refuses to start, because it could not even write its first snapshot.
pub const MIN_FREE_SPACE: u64 = 256 << 20;

/// The installation as one server sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct InstallationFacts {
    /// Name of the server from whose host the others were contacted.
    pub observer: String,
    /// All members.
    pub servers: Vec<ServerFacts>,
    /// Region of each server. Only a gateway reports them.
    pub server_regions: BTreeMap<String, String>,
    /// Region of each regional store group, in the same way.
    pub group_regions: BTreeMap<String, String>,
    /// Voters of each regional store group. Only a gateway reports them.
    pub regional_groups: BTreeMap<String, Vec<String>>,
    /// Time of the last contact with each of them that is cut off.
    pub cut_off_groups: BTreeMap<String, Timestamp>,
    /// Region of each regional store group that has had no data since the installation was restored. These groups are
    /// in neither of the fields above.
    pub unrepaired_groups: BTreeMap<String, String>,
    /// Moves to another store group that have begun. Only a gateway reports them.
    pub moves: Vec<MoveFacts>,
    /// All connected clusters. Only a gateway reports them.
    pub agents: Vec<AgentFacts>,
    /// Tenant clusters whose store is full, as `PROJECT/NAME`. Only a gateway reports them.
    pub full_stores: Vec<String>,
    /// Tenant clusters whose store is nearly full, in the same way.
    pub nearly_full_stores: Vec<String>,
    /// Tenant clusters in which one of their own objects blocks pods or a repair, in the same way.
    pub blocked_tenants: Vec<String>,
    /// Tenant clusters whose standby has no host or does not respond, in the same way.
    pub tenants_lacking_standby: Vec<String>,
    /// Tenant clusters that a connected region has been asked to hand back, with the time of that request.
    pub recalled_tenants: BTreeMap<String, Timestamp>,
    /// The node providers that may not separate tenant clusters, with the cause. Only a gateway reports them.
    pub shared_networks: BTreeMap<String, String>,
    /// The store groups that wait for a restore, with its command.
    pub restore_commands: BTreeMap<String, String>,
    /// Scheduled backups, if they are configured. Only a gateway reports them.
    pub backups: Option<BackupStatus>,
    /// True if a gateway has found that backups are not scheduled. `backups` is also empty if that is unknown.
    pub lacks_backups: bool,
    /// Scheduled backups of the regional store groups, by name.
    pub group_backups: BTreeMap<String, BackupStatus>,
    /// The latest recovery kit. Only a gateway reports it.
    pub kit: Option<KitFacts>,
    /// What the checklist for production needs besides the other facts. Only a gateway reports it.
    pub checklist: Option<ChecklistFacts>,
    /// Errors that occurred while the facts were collected.
    pub problems: Vec<Problem>,
}

/// The latest recovery kit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KitFacts {
    /// Time of its export. Absent if none has been exported.
    pub exported_at: Option<Timestamp>,
    /// What has changed since.
    pub changes: Vec<String>,
}

/// The objects that the checklist for production asks about.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChecklistFacts {
    /// Regions with a connected host that takes tenant clusters.
    pub host_regions: BTreeSet<String>,
    /// Hosts with a tenant cluster that is not known to be isolated.
    pub unisolated_hosts: BTreeSet<String>,
    /// Projects without a quota.
    pub unlimited_projects: Vec<String>,
    /// Regions for which a drill has succeeded.
    pub drilled_regions: BTreeSet<String>,
}

/// An optional part of a server's configuration that production needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Feature {
    /// The endpoint for Prometheus.
    Metrics,
    /// An identity provider.
    SingleSignOn,
    /// A certificate that browsers trust.
    PublicCertificate,
    /// A sink for the audit log.
    AuditSink,
}

/// The topic of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    /// The configuration file and the data directory.
    Configuration,
    /// Voters and leaders.
    Quorum,
    /// Reachability of the gateway, Raft and tunnel ports.
    Ports,
    /// Certificates and keys.
    Certificates,
    /// Clock skew.
    Clock,
    /// Latency of the disk.
    Fsync,
    /// Free disk space.
    Disk,
    /// Round-trip times between servers.
    RoundTrip,
    /// Version skew.
    Versions,
    /// Moves of tenant clusters to another store group.
    Moves,
    /// Connections of agents.
    Agents,
    /// Space in the stores of tenant clusters.
    Stores,
    /// Damage inside tenant clusters.
    Tenants,
    /// Standbys of tenant clusters.
    Standbys,
    /// Separation of the machines of tenant clusters.
    Networks,
    /// Scheduled backups.
    Backups,
    /// The recovery kit.
    Kit,
    /// The checklist for production.
    Production,
}

impl Check {
    /// Returns the name that users see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Configuration => "configuration",
            Self::Quorum => "quorum",
            Self::Ports => "ports",
            Self::Certificates => "certificates",
            Self::Clock => "clock",
            Self::Fsync => "fsync",
            Self::Disk => "disk",
            Self::RoundTrip => "round-trip",
            Self::Versions => "versions",
            Self::Moves => "moves",
            Self::Agents => "agents",
            Self::Stores => "stores",
            Self::Tenants => "tenants",
            Self::Standbys => "standbys",
            Self::Networks => "networks",
            Self::Backups => "backups",
            Self::Kit => "kit",
            Self::Production => "production",
        }
    }
}

/// An operation that failed on the observer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Problem {
    /// The check that it belongs to.
    pub check: Check,
    /// What failed.
    pub message: String,
    /// What to do about it.
    pub remedy: String,
}

impl Problem {
    /// Describes `error` with its causes.
    pub fn new(check: Check, error: &(dyn std::error::Error + 'static), remedy: &str) -> Self {
        let chain = std::iter::successors(Some(error), |error| error.source());
        Self {
            check,
            message: Vec::from_iter(chain.map(ToString::to_string)).join(": "),
            remedy: remedy.to_owned(),
        }
    }
}

/// One member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerFacts {
    /// Server name.
    pub name: String,
    /// False for a learner.
    pub voter: bool,
    /// Its Raft port.
    pub raft: Port,
    /// Its gateway, if it reported the address.
    pub gateway: Option<Port>,
    /// Its tunnel endpoint, if it reported the address.
    pub tunnel: Option<Port>,
    /// Version of its binary. Empty if it did not respond.
    pub version: String,
    /// Its state in each Raft group for which it has data, by group name.
    pub groups: BTreeMap<String, GroupFacts>,
    /// Milliseconds by which its clock is certainly ahead of the observer's. Negative if it is behind.
    pub clock_offset_ms: Option<i64>,
    /// Round-trip time in milliseconds to each server that responds to it.
    pub round_trips_ms: BTreeMap<String, u64>,
    /// Shared settings in which it differs from most servers.
    pub differing_settings: Vec<String>,
    /// What it reports about itself.
    pub health: Option<Health>,
}

/// The result of contacting a port.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// `host:port`.
    pub address: String,
    /// Why there was no response.
    pub error: Option<String>,
}

/// A server's state in one Raft group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupFacts {
    /// True if it considers itself the leader.
    pub leader: bool,
    /// Its current term.
    pub term: u64,
    /// Index of the last entry in its log.
    pub last_index: u64,
    /// Index of the last entry that it has applied.
    pub applied_index: u64,
}

/// What a server reports about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Health {
    /// `host:port` of its gateway.
    pub gateway: String,
    /// `host:port` of its tunnel endpoint.
    pub tunnel: String,
    /// Its `raft.election_ms`.
    pub election_ms: u64,
    /// Its `certificates.lifetime_seconds`.
    pub certificate_lifetime_seconds: u64,
    /// Selected other settings, by dotted key.
    pub settings: BTreeMap<String, Value>,
    /// The optional parts that its configuration has.
    pub features: BTreeSet<Feature>,
    /// Kernel release, architecture and number of CPUs.
    pub system: String,
    /// Milliseconds within which 99 % of its recent syncs completed.
    pub fsync_p99_ms: Option<f64>,
    /// The file system of its data directory.
    pub disk: Option<DiskSpace>,
    /// For each role (`ca`, `server`, `public`, `agent`), the certificate that expires first.
    pub certificates: BTreeMap<String, Certificate>,
    /// Whether its key service passed the latest check. Absent if it has none.
    pub key_service_healthy: Option<bool>,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskSpace {
    /// Available bytes.
    pub free_bytes: u64,
    /// All bytes.
    pub total_bytes: u64,
}

/// The expiry of a certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Certificate {
    /// Name of its holder.
    pub name: String,
    /// Time at which it expires.
    pub expires: Timestamp,
}

/// The move of a tenant cluster to another store group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveFacts {
    /// Name of the project.
    pub project: String,
    /// Name of the tenant cluster.
    pub name: String,
    /// Name of the store group that has its data.
    pub group: String,
    /// Progress of the move.
    pub status: MigrationStatus,
}

/// The agent of one connected cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentFacts {
    /// Name of the cluster.
    pub cluster: String,
    /// Its region, or empty.
    pub region: String,
    /// True if the agent is connected.
    pub online: bool,
    /// True if it was revoked, and has not been replaced.
    pub revoked: bool,
    /// The version that it last reported.
    pub version: String,
}
