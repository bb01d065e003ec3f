//! `hanse.dev/v1` Server: one `hanse server` process.

use crate::meta::Object;
use hanse_meta::GroupProgress;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A server.
pub type Server = Object<ServerSpec, ServerStatus>;

/// Returns the command that joins a server to the installation at `url`.
pub fn join_command(url: &str, region: Option<&str>) -> String {
    let region = region.unwrap_or("REGION");
    format!("hanse server join {url} --region {region} --address HOST --install")
}

/// Identity and addresses of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerSpec {
    /// Raft node ID. It is never reused.
    pub id: u64,
    /// Region that the server runs in.
    pub region: String,
    /// HTTPS base URL of the server's gateway.
    pub gateway: String,
    /// `host:port` of the server's Raft service.
    pub raft: String,
    /// UDP `host:port` of the server's tunnel endpoint.
    pub tunnel: String,
    /// SHA-256 of the server's public key, in lower-case hex. Servers and agents accept no other key under this
    /// name. The key is revoked when the server is removed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key_sha256: String,
    /// Version of Hanse with which the server last started. Absent until its first start.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub version: Option<String>,
    /// The setting `gateway.max_staleness_seconds` with which the server last started.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub max_staleness_seconds: u64,
}

/// A server's role in the Raft membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MemberRole {
    /// A voting member.
    Voter,
    /// A learner that becomes a voter once it has caught up.
    Promoting,
    /// A member that replicates the log but does not vote.
    Learner,
    /// Not a member: the server was removed or has not joined yet.
    #[default]
    None,
}

impl MemberRole {
    /// Returns the name of the role for display.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "Voter",
            Self::Promoting => "Promoting",
            Self::Learner => "Learner",
            Self::None => "None",
        }
    }
}

/// Observed state of a server. It is computed on request and never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerStatus {
    /// True if the server responded to the status request.
    pub online: bool,
    /// The server's role in the Raft membership.
    pub role: MemberRole,
    /// `host:port` at which the other members reach the server's Raft service. It comes from the Raft membership and
    /// takes precedence over `spec.raft`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Version of the server binary.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// One entry per Raft group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupProgress>,
    /// Connected clusters whose agents have a session with the server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<String>,
    /// Settings that must be the same on every server, and in which this server differs from most of the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_settings: Vec<String>,
    /// Round-trip times from this server to each other server that responds to it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub round_trips: Vec<RoundTrip>,
    /// One entry per store group of which the server has a replica.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaStatus>,
    /// Space that its disk has left for the store, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
}

impl ServerStatus {
    /// Returns the server's replica of the store group with this ID.
    pub fn replica(&self, group: u32) -> Option<&ReplicaStatus> {
        self.replicas.iter().find(|replica| replica.group == group)
    }
}

/// A store group as one of its replicas sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaStatus {
    /// ID of the group.
    pub group: u32,
    /// Name of the group.
    pub name: String,
    /// Names of the servers that vote.
    pub voters: Vec<String>,
    /// Names of the other members.
    pub learners: Vec<String>,
    /// Number of tenant clusters.
    pub tenants: u64,
    /// Size of their data.
    pub bytes: u64,
    /// Time of the last write that the replica has applied, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_write: Option<crate::time::Timestamp>,
}

/// The round-trip time to another server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RoundTrip {
    /// Name of the other server.
    pub server: String,
    /// Duration of the fastest of the last five status requests to it, in microseconds.
    pub microseconds: u64,
}
