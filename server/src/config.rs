//! The server configuration file, `server.toml`. Unknown keys are errors, and all validation errors are reported
//! together.
//!
//! A setting is inherited by joining servers and must be the same on all, unless `shared_settings` lists it as an
//! exception.
//!
//! The doc comments of the fields are the text of `docs/reference/configuration.md`. `cargo xtask api-docs` updates it.

use hanse_base::config::{ConfigErrors, Validate};
use hanse_consensus::{Member, Settings};
use hanse_crypto::renewal::{DEFAULT_LIFETIME_SECONDS, LIFETIME_ERROR, LIFETIME_SECONDS};
use hanse_gateway::{AuditSettings, OidcIssuer, TrustedProxies};
use hanse_net::http_client::OutboundConfig;
use hanse_providers::IsolationConfig;
use hanse_telemetry::logging::Format;
use hanse_telemetry::metrics_endpoint::MetricsConfig;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Default of `raft.election_ms`. The installer, the chart, the benchmarks and the chaos runs all use it.
pub const DEFAULT_ELECTION_MS: u64 = 400;
/// Number of heartbeats per election timeout, unless `raft.heartbeat_ms` is chosen by hand.
pub(crate) const HEARTBEATS_PER_ELECTION: u64 = 4;

/// Contents of `server.toml`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerConfig {
    /// Server name. It must be a DNS label and unique among all servers.
    pub name: String,
    /// Raft member ID, at least 1. It must never have been used by another server.
    pub id: u64,
    /// Region of this server. It must be a DNS label.
    pub region: String,
    /// Directory for all of the server's data, including the Raft log, the store and the built-in storage.
    pub data_dir: PathBuf,
    /// Log output format.
    #[serde(default)]
    pub log_format: Format,
    /// Keys and certificates.
    pub tls: TlsConfig,
    /// Lifetimes of the certificates of servers and agents.
    #[serde(default)]
    pub certificates: CertificatesSection,
    /// HTTPS gateway.
    pub gateway: GatewaySection,
    /// Raft replication between servers.
    pub raft: RaftSection,
    /// QUIC endpoint for agents and joining servers.
    pub tunnel: TunnelSection,
    /// Endpoint for the [etcd access of administrators to tenant stores](docs/guides/etcd.md#access-a-tenants-store).
    /// Disabled if the section is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreSection>,
    /// Endpoint for [Prometheus](docs/guides/monitoring.md). Disabled if the section is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsConfig>,
    /// Initial members, including this server. The list must be the same on each of them. Later changes are recorded in
    /// the Raft log.
    #[serde(rename = "member", default)]
    pub members: Vec<MemberConfig>,
    /// The initial administrator, and other objects that a new installation starts with.
    #[serde(default)]
    pub bootstrap: BootstrapSection,
    /// Identity providers for user login, at most 32. The list must be the same on every server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oidc: Vec<OidcIssuer>,
    /// Retention and sinks of the audit log.
    #[serde(default)]
    pub audit: AuditSettings,
    /// [Retention](docs/reference/retention.md#histories) of old revisions.
    #[serde(default)]
    pub history: HistorySection,
    /// [Destinations](docs/guides/networking.md#allowed-destinations) that URLs from project members may reach, such as
    /// webhooks and the buckets of projects.
    #[serde(default, skip_serializing_if = "OutboundConfig::is_empty")]
    pub outbound: OutboundConfig,
    /// The [sandbox](docs/guides/node-providers.md#sandbox) of OpenTofu.
    #[serde(default, skip_serializing_if = "IsolationConfig::is_default")]
    pub isolation: IsolationConfig,
}

/// Time for which old revisions stay readable and watchable. The value of each group's leader applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HistorySection {
    /// Retention for management objects, in seconds.
    pub management_seconds: u64,
    /// Retention for tenant key spaces, in seconds. kube-apiserver keeps up to ten minutes by itself, so the default
    /// affects only tenants whose API server does not compact.
    pub tenant_seconds: u64,
}

impl Default for HistorySection {
    fn default() -> Self {
        Self {
            management_seconds: 300,
            tenant_seconds: 900,
        }
    }
}

/// Paths of keys and certificates. Key files must be readable only by their owner.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The installation's CA certificate, in PEM format.
    pub ca: PathBuf,
    /// The CA's private key, in PEM format. Servers use it to sign agent certificates.
    pub ca_key: PathBuf,
    /// This server's certificate, in PEM format. It must have the URI SAN `hanse://server/<name>`.
    pub cert: PathBuf,
    /// This server's private key, in PEM format.
    pub key: PathBuf,
    /// Key that encrypts (seals) secrets at rest: 32 random bytes, the same on every server.
    pub seal_key: PathBuf,
    /// [File](docs/guides/certificates.md#save-the-keyring) that the server writes when the CA or the seal key is
    /// rotated, and then reads instead of `ca`, `ca_key` and `seal_key`. The default is `key` with the extension
    /// `.keyring`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyring: Option<PathBuf>,
    /// Unix socket of a Kubernetes KMS v2 plugin, whose [key service](docs/guides/encryption-keys.md#use-a-key-service)
    /// encrypts the keyring. The server then deletes `ca_key` and `seal_key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kms_socket: Option<PathBuf>,
    /// [Public certificate chain](docs/guides/certificates.md#serve-a-public-certificate) in PEM that the gateway
    /// serves for the DNS names in it. It and its key are reloaded when they change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_cert: Option<PathBuf>,
    /// Private key of `public_cert`, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_key: Option<PathBuf>,
}

impl TlsConfig {
    /// Returns the path of the keyring file, which exists only after a rotation or with a key service.
    pub fn keyring_path(&self) -> PathBuf {
        self.keyring
            .clone()
            .unwrap_or_else(|| self.key.with_extension("keyring"))
    }
}

/// Lifetimes of the certificates of servers and agents.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CertificatesSection {
    /// [Lifetime](docs/guides/certificates.md#set-the-lifetimes) in seconds. A certificate is renewed when half of it
    /// has passed.
    pub lifetime_seconds: u64,
    /// Time in seconds after its expiry for which an agent's certificate is still renewed. After that, the agent needs
    /// a new enrolment token.
    pub agent_grace_seconds: u64,
}

impl Default for CertificatesSection {
    fn default() -> Self {
        Self {
            lifetime_seconds: DEFAULT_LIFETIME_SECONDS,
            agent_grace_seconds: DEFAULT_LIFETIME_SECONDS,
        }
    }
}

/// Settings of the HTTPS gateway.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GatewaySection {
    /// Address on which HTTPS is served.
    pub listen: SocketAddr,
    /// `https://` base URL that clients use, for example that of the load balancer.
    pub external_url: String,
    /// Domain in which tenant clusters may have [host names](docs/guides/host-names.md), with an optional port. All of
    /// its subdomains must resolve to the gateways.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub tenant_domain: Option<hanse_api::tenants::host_name::TenantDomain>,
    /// [Default values](docs/guides/connected-clusters.md#set-defaults-for-all-clusters) of the agent chart for newly
    /// connected clusters. Every user can read them.
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    pub agent_values: serde_json::Map<String, serde_json::Value>,
    /// The [builds of `hanse` that machines download](docs/guides/kubernetes-versions.md#serve-hanse-from-a-mirror)
    /// instead of the server's own, by architecture.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_binaries: BTreeMap<String, hanse_api::nodes::join::NodeBinary>,
    /// Lifetime in seconds of the access key that a login issues, from 60 to one year.
    #[serde(default = "default_session_ttl_seconds")]
    pub session_ttl_seconds: u64,
    /// Allows login by password. No user has a password until one is set explicitly.
    #[serde(default = "default_password_logins")]
    pub password_logins: bool,
    /// Users who may still log in with a password if `password_logins` is false. Each such
    /// [emergency login](docs/guides/single-sign-on.md#turn-off-passwords) is audited.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emergency_users: Vec<String>,
    /// Seconds between two [revalidations](docs/guides/single-sign-on.md#revalidation) of an identity at its provider,
    /// from 5 to 86400.
    #[serde(default = "default_revalidation_interval_seconds")]
    pub revalidation_interval_seconds: u64,
    /// Seconds after which a user loses the groups that an identity provider has not confirmed, from twice
    /// `revalidation_interval_seconds` to one year.
    #[serde(default = "default_max_group_age_seconds")]
    pub max_group_age_seconds: u64,
    /// [Maximum lifetime](docs/guides/access.md#how-long-a-key-lasts) in seconds of new and existing access keys, at
    /// least `session_ttl_seconds`. By default, there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_key_lifetime_seconds: Option<u64>,
    /// Maximum invalid credentials and failed logins per minute from one address, from 1 to 60000. Further attempts get
    /// status 429. Clients behind a load balancer share one limit, unless it is in `trusted_proxies`.
    #[serde(default = "default_failed_logins")]
    pub failed_logins_per_minute: u32,
    /// Maximum identity provider login requests per minute from one address, from 1 to 60000. Further requests get
    /// status 429.
    #[serde(default = "default_login_requests")]
    pub login_requests_per_minute: u32,
    /// Load balancers and reverse proxies that may state a client's address.
    #[serde(default, skip_serializing_if = "TrustedProxies::is_empty")]
    pub trusted_proxies: TrustedProxies,
    /// Seconds for which this server keeps serving from its replica after it has [lost contact with a
    /// quorum](docs/guides/partitions.md), from 5 to 86400. A revoked credential works here for that long at most.
    #[serde(default = "default_max_staleness_seconds")]
    pub max_staleness_seconds: u64,
    /// Seconds for which this server [keeps serving](docs/guides/upgrade-hanse.md#before-you-begin) after SIGTERM while
    /// `/readyz` fails, at most 300. It must exceed the time that the load balancer needs to notice.
    #[serde(default)]
    pub shutdown_delay_seconds: u64,
}

impl GatewaySection {
    /// Validates the settings that limit who has access, and for how long.
    fn validate_access(&self, errors: &mut ConfigErrors) {
        errors.require(
            (60..=MAX_SESSION_TTL_SECONDS).contains(&self.session_ttl_seconds),
            "gateway.session_ttl_seconds",
            "must be from 60 to 31536000 (a year)",
        );
        errors.require(
            self.max_key_lifetime_seconds
                .is_none_or(|max| max >= self.session_ttl_seconds),
            "gateway.max_key_lifetime_seconds",
            "must be gateway.session_ttl_seconds or more",
        );

        let interval = self.revalidation_interval_seconds;
        errors.require(
            (5..=86_400).contains(&interval),
            "gateway.revalidation_interval_seconds",
            "must be from 5 to 86400 (a day)",
        );
        errors.require(
            (interval.saturating_mul(2)..=MAX_SESSION_TTL_SECONDS).contains(&self.max_group_age_seconds),
            "gateway.max_group_age_seconds",
            "must be from twice gateway.revalidation_interval_seconds to 31536000 (a year)",
        );

        for name in &self.emergency_users {
            if let Err(reason) = hanse_api::name::check_subdomain(name) {
                errors.add(
                    "gateway.emergency_users",
                    format!("{name:?} is not a user name: {reason}"),
                );
            }
        }
    }
}

const fn default_revalidation_interval_seconds() -> u64 {
    hanse_gateway::Revalidation::DEFAULT.interval.as_secs()
}

const fn default_max_group_age_seconds() -> u64 {
    hanse_gateway::Revalidation::DEFAULT.max_group_age.as_secs()
}

pub(crate) const fn default_max_staleness_seconds() -> u64 {
    hanse_gateway::DEFAULT_MAX_STALENESS.as_secs()
}

pub(crate) const fn default_failed_logins() -> u32 {
    30
}

pub(crate) const fn default_password_logins() -> bool {
    true
}

pub(crate) const fn default_login_requests() -> u32 {
    300
}

pub(crate) const fn default_session_ttl_seconds() -> u64 {
    86_400
}

/// Settings of Raft replication.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RaftSection {
    /// Address on which the server listens for other servers.
    pub listen: SocketAddr,
    /// Heartbeat interval in milliseconds. It must be at least 10, and at most a third of `election_ms`.
    #[serde(default = "default_heartbeat_ms")]
    pub heartbeat_ms: u64,
    /// Minimum election timeout in milliseconds. It must exceed the longest round trip between servers.
    ///
    /// The maximum is twice this value. After a leader stops responding, followers wait for the maximum plus a random
    /// election timeout, 1.2 to 1.6 s in total by default.
    #[serde(default = "default_election_ms")]
    pub election_ms: u64,
    /// Maximum snapshot bandwidth to one server in MiB per second, to protect other traffic between regions. 0 means no
    /// limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(!skip_serializing_if)]
    pub snapshot_mib_per_second: u32,
    /// Minimum combined write bandwidth of [throttled tenants](docs/reference/limits.md#tune-throttling), in KiB per
    /// second. They get more while the disks do not stall. 0 selects the default of 512. Higher values [slow other
    /// tenants down](docs/bench/noisy-neighbour.md).
    #[serde(default, skip_serializing_if = "is_zero")]
    #[schemars(!skip_serializing_if)]
    pub throttled_tenants_min_kib_per_second: u32,
    /// Whether this server may form a new cluster, which `existing` prevents. `hanse server init` and `join` set it to
    /// `existing`.
    #[serde(default)]
    pub initial_cluster_state: InitialClusterState,
    /// Lets this server [rejoin automatically](docs/guides/servers.md#recover-from-data-loss-on-one-server) under a new
    /// ID if it has lost log entries. Otherwise it stops, and an administrator must add it again.
    // `Clone::clone` returns the value itself, so the key is omitted when it is true.
    #[serde(default = "default_rejoin", skip_serializing_if = "Clone::clone")]
    #[schemars(!skip_serializing_if)]
    pub rejoin: bool,
}

impl RaftSection {
    /// Returns the default consensus settings with the timing of this section.
    pub(crate) fn timing(&self) -> Settings {
        let election_min = Duration::from_millis(self.election_ms);
        Settings {
            heartbeat: Duration::from_millis(self.heartbeat_ms),
            ..Settings::with_election_timeouts(election_min, election_min.saturating_mul(2))
        }
    }
}

/// State of the cluster when a server first starts, like etcd's `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum InitialClusterState {
    /// The configured members bootstrap a new cluster.
    #[default]
    New,
    /// The server joins an existing cluster and never bootstraps one.
    Existing,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

pub(crate) const fn default_rejoin() -> bool {
    true
}

const fn default_heartbeat_ms() -> u64 {
    DEFAULT_ELECTION_MS / HEARTBEATS_PER_ELECTION
}

const fn default_election_ms() -> u64 {
    DEFAULT_ELECTION_MS
}

/// Settings of the QUIC endpoint for agents.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TunnelSection {
    /// UDP address to listen on.
    pub listen: SocketAddr,
}

/// Settings of the administrators' etcd endpoint. `hanse server etcd-cert` issues client certificates for it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoreSection {
    /// Address to listen on.
    pub listen: SocketAddr,
}

/// One server of the installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberConfig {
    /// Raft member ID.
    pub id: u64,
    /// Server name.
    pub name: String,
    /// Region of the server.
    pub region: String,
    /// HTTPS base URL of its gateway.
    pub gateway: String,
    /// `host:port` of its Raft service.
    pub raft: String,
    /// `host:port` (UDP) of its tunnel endpoint.
    pub tunnel: String,
    /// [SHA-256 of its public key](docs/guides/certificates.md#replace-a-servers-key), in lower-case hex. It overrides
    /// the key in the store, unless it has been revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_sha256: Option<String>,
}

/// The initial administrator's access key, and the local connected cluster. Only hashes of secrets are stored here.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapSection {
    /// Public ID of the administrator's access key. `hanse server init` and `hanse server admin-key` write it, together
    /// with `admin_key_sha256`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_key_id: Option<String>,
    /// SHA-256 of the key's secret, in lower-case hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_key_sha256: Option<String>,
    /// Fills the [catalog of Kubernetes versions](docs/guides/kubernetes-versions.md#maintain-the-catalog) with the
    /// supported ones, once per installation. `hanse server init` sets it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub kubernetes_versions: bool,
    /// Connected cluster to create in this server's region. The [chart](docs/guides/install-kubernetes.md) writes this
    /// section.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<BootstrapCluster>,
}

/// A connected cluster that the server creates if it is missing, with an enrolment token for its agent.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BootstrapCluster {
    /// Name of the cluster.
    pub name: String,
    /// Public ID of the enrolment token for the cluster's agent.
    pub token_id: String,
    /// SHA-256 of the token's secret, in lower-case hex.
    pub token_sha256: String,
    /// Expiry time of the token.
    pub token_expires: hanse_api::Timestamp,
}

impl ServerConfig {
    /// Returns this server's entry in the member list.
    pub fn own_member(&self) -> Option<&MemberConfig> {
        self.members.iter().find(|m| m.id == self.id)
    }

    /// Returns the initial members in the form that the consensus layer uses.
    pub(crate) fn initial_members(&self) -> BTreeMap<u64, Member> {
        let member = |m: &MemberConfig| Member {
            name: m.name.clone(),
            address: m.raft.clone(),
        };
        self.members.iter().map(|m| (m.id, member(m))).collect()
    }
}

impl Validate for ServerConfig {
    fn validate(&self, errors: &mut ConfigErrors) {
        for (key, name) in [("name", &self.name), ("region", &self.region)] {
            if let Err(reason) = hanse_api::name::check_label(name) {
                errors.add(key, format!("{name:?}: {reason}"));
            }
        }

        let is_pair = self.tls.public_cert.is_some() == self.tls.public_key.is_some();
        errors.require(is_pair, "tls.public_key", "must be set together with tls.public_cert");
        let is_absolute = self.tls.kms_socket.as_deref().is_none_or(Path::is_absolute);
        errors.require(
            is_absolute,
            "tls.kms_socket",
            "must be an absolute path, without unix://",
        );
        self.isolation.validate(&self.private_paths(), errors);

        errors.require(self.id > 0, "id", "must be 1 or more");
        errors.require(self.raft.heartbeat_ms >= 10, "raft.heartbeat_ms", "must be 10 or more");
        let valid_election_timeout = self.raft.election_ms >= self.raft.heartbeat_ms.saturating_mul(3);
        errors.require(
            valid_election_timeout,
            "raft.election_ms",
            "must be three times raft.heartbeat_ms or more",
        );

        let https = self.gateway.external_url.starts_with("https://");
        errors.require(https, "gateway.external_url", "must begin with https://");
        for (architecture, binary) in &self.gateway.node_binaries {
            let rule = "must be named amd64 or arm64, and have an HTTP(S) url and a sha256 in lower-case hex";
            errors.require(binary.is_valid(architecture), "gateway.node_binaries", rule);
        }

        self.gateway.validate_access(errors);
        let valid_delay = self.gateway.shutdown_delay_seconds <= 300;
        errors.require(valid_delay, "gateway.shutdown_delay_seconds", "must be at most 300");
        let valid_staleness = (5..=86_400).contains(&self.gateway.max_staleness_seconds);
        errors.require(
            valid_staleness,
            "gateway.max_staleness_seconds",
            "must be from 5 to 86400 (a day)",
        );

        for (key, rate) in [
            ("failed_logins_per_minute", self.gateway.failed_logins_per_minute),
            ("login_requests_per_minute", self.gateway.login_requests_per_minute),
        ] {
            let in_range = (1..=60_000).contains(&rate);
            errors.require(in_range, &format!("gateway.{key}"), "must be from 1 to 60000");
        }

        let in_range = LIFETIME_SECONDS.contains(&self.certificates.lifetime_seconds);
        errors.require(in_range, "certificates.lifetime_seconds", LIFETIME_ERROR);
        for (key, seconds) in [
            ("history.management_seconds", self.history.management_seconds),
            ("history.tenant_seconds", self.history.tenant_seconds),
        ] {
            errors.require((5..=86_400).contains(&seconds), key, "must be from 5 to 86400 (a day)");
        }

        if let Some(metrics) = &self.metrics {
            metrics.validate(errors);
        }
        self.validate_members(errors);
        self.validate_bootstrap(errors);
        self.validate_oidc(errors);
        for (key, message) in self.audit.validate() {
            errors.add(format!("audit.{key}"), message);
        }
    }
}

fn is_sha256(hash: &str) -> bool {
    hash.len() == 64 && hash.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

/// Maximum lifetime of a login's access key, in seconds.
const MAX_SESSION_TTL_SECONDS: u64 = 365 * 86_400;
/// Maximum number of identity providers.
const MAX_OIDC_ISSUERS: usize = 32;

impl ServerConfig {
    /// Returns the data directory and the key files.
    pub(crate) fn private_paths(&self) -> Vec<&Path> {
        let tls = &self.tls;
        let paths = [&self.data_dir, &tls.ca_key, &tls.key, &tls.seal_key].into_iter();
        paths
            .chain(&tls.keyring)
            .chain(&tls.public_key)
            .map(PathBuf::as_path)
            .collect()
    }

    fn validate_members(&self, errors: &mut ConfigErrors) {
        match self.own_member() {
            None => errors.add("member", format!("no entry has this server's id {}", self.id)),
            Some(own) => {
                let matches_config = own.name == self.name && own.region == self.region;
                errors.require(
                    matches_config,
                    "member",
                    "the entry with this server's id has another name or region",
                );
            }
        }

        let mut keys = self.members.iter().filter_map(|m| m.key_sha256.as_deref());
        errors.require(
            keys.all(is_sha256),
            "member.key_sha256",
            "must be 64 lower-case hex digits",
        );

        let ids: BTreeSet<_> = self.members.iter().map(|m| m.id).collect();
        errors.require(
            ids.len() == self.members.len(),
            "member",
            "two entries have the same id",
        );
        let names: BTreeSet<_> = self.members.iter().map(|m| &m.name).collect();
        errors.require(
            names.len() == self.members.len(),
            "member",
            "two entries have the same name",
        );
    }

    fn validate_oidc(&self, errors: &mut ConfigErrors) {
        errors.require(
            self.oidc.len() <= MAX_OIDC_ISSUERS,
            "oidc",
            "at most 32 entries are allowed",
        );

        for issuer in &self.oidc {
            for (key, message) in issuer.validate() {
                errors.add(format!("oidc {:?}: {key}", issuer.id), message);
            }
        }

        let ids: BTreeSet<_> = self.oidc.iter().map(|o| &o.id).collect();
        errors.require(ids.len() == self.oidc.len(), "oidc", "two entries have the same id");
        // An ID token identifies only its issuer, so two entries with the same issuer would make the user ambiguous.
        let issuers: BTreeSet<_> = self.oidc.iter().map(|o| &o.issuer).collect();
        errors.require(
            issuers.len() == self.oidc.len(),
            "oidc",
            "two entries have the same issuer",
        );
    }

    fn validate_bootstrap(&self, errors: &mut ConfigErrors) {
        if let Some(cluster) = &self.bootstrap.cluster {
            for (key, value) in [("name", &cluster.name), ("token_id", &cluster.token_id)] {
                if let Err(reason) = hanse_api::name::check_label(value) {
                    errors.add(format!("bootstrap.cluster.{key}"), reason.to_string());
                }
            }
            let key = "bootstrap.cluster.token_sha256";
            errors.require(
                is_sha256(&cluster.token_sha256),
                key,
                "must be 64 lower-case hex digits",
            );
        }

        let id = &self.bootstrap.admin_key_id;
        let hash = &self.bootstrap.admin_key_sha256;
        let both_or_neither = id.is_some() == hash.is_some();
        errors.require(
            both_or_neither,
            "bootstrap",
            "admin_key_id and admin_key_sha256 must be set together",
        );
        if let Some(hash) = hash {
            errors.require(
                is_sha256(hash),
                "bootstrap.admin_key_sha256",
                "must be 64 lower-case hex digits",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::config::parse_text;

    const VALID: &str = r#"
        name = "eu-1"
        id = 1
        region = "eu"
        data_dir = "data"
        [tls]
        ca = "a"
        ca_key = "b"
        cert = "c"
        key = "d"
        seal_key = "e"
        [gateway]
        listen = "127.0.1.1:8443"
        external_url = "https://127.0.0.1:8443"
        [raft]
        listen = "127.0.1.1:8444"
        [tunnel]
        listen = "127.0.1.1:8445"
        [[member]]
        id = 1
        name = "eu-1"
        region = "eu"
        gateway = "https://127.0.1.1:8443"
        raft = "127.0.1.1:8444"
        tunnel = "127.0.1.1:8445"
    "#;

    fn parse(text: &str) -> Result<ServerConfig, ConfigErrors> {
        parse_text(text, Path::new("server.toml"))
    }

    #[test]
    fn valid_config_round_trips() {
        let config = parse(VALID).unwrap();
        assert_eq!(config.raft.election_ms, 400);
        let reparsed = parse(&toml::to_string(&config).unwrap()).unwrap();
        assert_eq!(format!("{config:?}"), format!("{reparsed:?}"));
    }

    #[test]
    fn request_timeout_follows_the_election_timeout() {
        let mut config = parse(VALID).unwrap();
        assert_eq!(config.raft.timing().request_timeout, Duration::from_millis(6800));

        config.raft.election_ms = 2000;
        assert_eq!(config.raft.timing().request_timeout, Duration::from_secs(12));
    }

    #[test]
    fn identity_providers_are_validated_and_must_be_unique() {
        let issuer = |id: &str, url: &str| format!("[[oidc]]\nid = {id:?}\nissuer = {url:?}\nclient_id = \"hanse\"\n");
        let two = issuer("corp", "https://id.example.com") + &issuer("other", "https://other.example.com");
        let config = parse(&format!("{VALID}{two}")).unwrap();
        assert_eq!((config.oidc.len(), config.gateway.session_ttl_seconds), (2, 86_400));
        let reparsed = parse(&toml::to_string(&config).unwrap()).unwrap();
        assert_eq!(reparsed.oidc, config.oidc);
        let same = issuer("corp", "https://id.example.com") + &issuer("corp", "https://id.example.com");
        let bad = format!("{VALID}{same}{}", issuer("device", "http://id.example.com"));
        let errors = parse(&bad).unwrap_err().to_string();
        for part in [
            "the same id",
            "the same issuer",
            "oidc \"device\": id",
            "oidc \"device\": issuer",
        ] {
            assert!(errors.contains(part), "{part}: {errors}");
        }
    }

    #[test]
    fn limits_on_access_are_validated() {
        for (key, valid, invalid) in [
            ("max_key_lifetime_seconds", "86400", "86399"),
            ("revalidation_interval_seconds", "5", "4"),
            ("max_group_age_seconds", "7200", "7199"),
            ("emergency_users", "[\"root\"]", "[\"root@example.com\"]"),
        ] {
            let with = |value| parse(&VALID.replace("[gateway]", &format!("[gateway]\n{key} = {value}")));
            with(valid).unwrap();
            let errors = with(invalid).unwrap_err().to_string();
            assert!(errors.contains(&format!("gateway.{key}: ")), "{errors}");
        }
    }

    #[test]
    fn audit_settings_are_validated() {
        let sinks = r#"
        [audit]
        keep_days = 7
        [[audit.sink]]
        name = "disk"
        file = { path = "/var/log/hanse/audit.log" }
        [[audit.sink]]
        name = "siem"
        webhook = { url = "https://siem.example.com/audit", token_file = "/etc/hanse/siem.token" }
        "#;
        let config = parse(&format!("{VALID}{sinks}")).unwrap();
        assert_eq!((config.audit.keep_days, config.audit.sinks.len()), (7, 2));
        let reparsed = parse(&toml::to_string(&config).unwrap()).unwrap();
        assert_eq!(reparsed.audit, config.audit);
        let bad = sinks.replace("https://siem", "http://siem").replace("= 7", "= 0");
        let errors = parse(&format!("{VALID}{bad}")).unwrap_err().to_string();
        for part in [
            "audit.keep_days: must be",
            "audit.sink \"siem\": webhook.url: must start with",
        ] {
            assert!(errors.contains(part), "{part}: {errors}");
        }
    }

    #[test]
    fn all_errors_are_reported() {
        let bad = VALID
            .replace("name = \"eu-1\"\n        id = 1", "name = \"EU\"\n        id = 7")
            .replace("https://127.0.0.1", "127.0.0.1");
        let errors = parse(&bad).unwrap_err().to_string();
        for part in [
            "name: \"EU\"",
            "gateway.external_url",
            "no entry has this server's id 7",
        ] {
            assert!(errors.contains(part), "{errors}");
        }
        let unknown = parse(&VALID.replace("[raft]", "[raft]\nelection = 1"))
            .unwrap_err()
            .to_string();
        assert!(unknown.contains("election") && unknown.contains("line"), "{unknown}");
    }
}
