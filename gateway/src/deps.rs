//! The gateway's dependencies. The `server` crate provides them; tests use fakes.

use crate::client_address::TrustedProxies;
use crate::keyring::KeyringService;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use hanse_api::Timestamp;
use hanse_api::fleet::storage::{StorageChange, StorageStatus};
use hanse_api::nodes::join::NodeBinary;
use hanse_api::services::Snapshot;
use hanse_api::status::ApiResult;
use hanse_api::tenants::host_name::TenantDomain;
use hanse_audit::policy::AuditPolicy;
use hanse_audit::settings::AuditRetention;
use hanse_audit::sinks::AuditSinks;
use hanse_auth::freshness::{ConfirmationFile, DEFAULT_MAX_STALENESS};
use hanse_auth::throttle::LoginLimits;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::Ca;
use hanse_crypto::seal::Sealer;
use hanse_net::http_client::Guard;
use hanse_oidc::config::Oidc;
use hanse_resources::cluster_status::ClusterStatus;
use hanse_resources::context::PublicNames;
use hanse_state::objects::{ObjectKey, Objects};
use hanse_state::pb::KeyValue;
use hanse_state::{Registries, StoreError};
use hanse_telemetry::metrics::Registry;
use hanse_tunnel::AgentHub;
use hanse_tunnel::assertion::Signer;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Scope of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupScope {
    /// The management group and all multi-region store groups.
    Everything,
    /// The regional store group with this ID.
    Group(u32),
    /// The key space of the tenant with this ID.
    Tenant(String),
}

/// The bytes of a backup. The backup is unusable if the stream fails or ends before the final frame.
pub type BackupStream = BoxStream<'static, Result<Bytes, BoxError>>;

/// Creates and restores backups.
#[async_trait]
pub trait Backups: Send + Sync + 'static {
    /// Starts a backup that contains every write acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Overloaded`] if this server is already running the maximum number of backups.
    async fn create_backup(&self, scope: BackupScope) -> Result<BackupStream, StoreError>;
    /// Starts a restore of the tenant cluster with this `key` and `uid` from `file`. Returns the ID of the restore once
    /// the store has the whole file, from when the restore needs neither the caller nor this server.
    ///
    /// # Errors
    ///
    /// Returns an error if the tenant cluster cannot be restored now, or the file is not an intact backup of it.
    async fn import(&self, key: &ObjectKey, uid: &str, file: BackupStream) -> ApiResult<String>;
}

/// Reads the past of tenant clusters.
#[async_trait]
pub trait SnapshotReader: Send + Sync + 'static {
    /// Returns the keys that `namespace` had in `snapshot`, or at the time `at` after it. Secrets are in clear text,
    /// but empty if the platform or the API server has issued their data.
    ///
    /// # Errors
    ///
    /// Returns an error if a file is damaged or cannot be read, if the files are in a region whose servers do not
    /// respond, and if the namespace is too large.
    async fn read_namespace(
        &self,
        snapshot: &Snapshot,
        at: Option<Timestamp>,
        namespace: &str,
    ) -> ApiResult<Vec<KeyValue>>;
}

/// Reports and changes where snapshots and backups are kept.
#[async_trait]
pub trait StorageService: Send + Sync + 'static {
    /// Returns the storages as this server knows them, without their credentials.
    ///
    /// # Errors
    ///
    /// Returns an error if the settings cannot be read.
    async fn status(&self) -> ApiResult<StorageStatus>;
    /// Tests `change` from the servers, and commits it through `objects`.
    ///
    /// # Errors
    ///
    /// Returns an error if a server cannot use the new storage, or if that lacks files of the current one. The
    /// deletion of a backup fails if it does not exist, or is the only complete and readable one.
    async fn change(&self, objects: &Objects, change: StorageChange) -> ApiResult<()>;
}

/// Limits and timeouts. The defaults suit production; tests lower some of them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of open connections.
    pub connections: usize,
    /// Maximum number of short requests in flight. Beyond it, the largest holder gets 429.
    pub requests: usize,
    /// Maximum number of long-running requests (watch, logs, exec) in flight.
    pub streams: usize,
    /// Maximum size in bytes of a request body in the management API.
    pub body: usize,
    /// Timeout for the TLS handshake.
    pub handshake: Duration,
    /// Timeout for reading an HTTP/1.1 request head.
    pub head: Duration,
    /// Timeout for a short request to the management API.
    pub request: Duration,
    /// Timeout for the response headers of a short proxied request. Slightly above the API server's own 60 s.
    pub proxy_head: Duration,
    /// Time for which a request waits for a tenant cluster to wake, for its silent host, or for it to start on a new
    /// one. Below the 32 s after which kubectl gives up.
    pub wake: Duration,
    /// Time without a quorum that an election can explain. A server sets it to the timeout of its store's requests.
    pub election: Duration,
    /// Grace period for long-running requests after draining begins.
    pub drain: Duration,
    /// Time for which the server keeps authenticating requests without contact with a quorum.
    pub staleness: Duration,
    /// Retention of the audit log.
    pub audit: AuditRetention,
    /// Rate limits for logins.
    pub logins: LoginLimits,
    /// Age at which access keys are rejected, whatever their own expiry.
    pub key_lifetime: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            requests: 1_000,
            streams: 20_000,
            body: 3 * 1024 * 1024,
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(32),
            request: Duration::from_secs(60),
            proxy_head: Duration::from_secs(65),
            wake: Duration::from_secs(30),
            election: Duration::from_secs(7),
            drain: Duration::from_secs(2),
            staleness: DEFAULT_MAX_STALENESS,
            audit: AuditRetention::default(),
            logins: LoginLimits::default(),
            key_lifetime: None,
        }
    }
}

/// The files of the web UI, as pairs of a relative path and its content. `NAME.gz` is the gzip encoding of `NAME`.
pub type WebFiles = &'static [(&'static str, &'static [u8])];

/// Dependencies and settings of a gateway.
#[derive(Clone)]
pub struct GatewayDeps {
    /// Name of this server.
    pub server: String,
    /// Region of this server.
    pub region: String,
    /// The registry of the management group.
    pub objects: Objects,
    /// The regional registries that this server runs.
    pub registries: Registries,
    /// Keeps the age of the replica across restarts.
    pub confirmation_file: Option<ConfirmationFile>,
    /// Key spaces of the tenants, in which the usage of a tenant cluster is counted before it is undeleted.
    pub tenants: Arc<dyn hanse_state::KeySpaces>,
    /// Connections to the agents.
    pub hub: Arc<dyn AgentHub>,
    /// Signs the user assertions that are sent to agents.
    pub signer: Arc<Signer>,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Seals secrets before they enter the Raft log. All servers share the installation's seal key.
    pub sealer: Sealer,
    /// Live status of servers.
    pub cluster_status: Arc<dyn ClusterStatus>,
    /// Creates and restores backups.
    pub backups: Arc<dyn Backups>,
    /// Metrics registry.
    pub metrics: Registry,
    /// Runs connections and background tasks.
    pub supervisor: Supervisor,
    /// SHA-256 (hex) of the installation's CA certificate. Enrolment tokens pin it.
    pub ca_sha256: String,
    /// The installation's CA, which signs the certificates of host names. Its `cert_pem` has all trusted CAs.
    pub ca: Arc<Ca>,
    /// The host names for which the listener serves a public certificate.
    pub public_names: PublicNames,
    /// Decides which destinations URLs from project members may reach.
    pub outbound: Guard,
    /// Default values for the agent chart.
    pub agent_values: serde_json::Map<String, serde_json::Value>,
    /// The builds of `hanse` that machines download instead of this one, by architecture.
    pub node_binaries: BTreeMap<String, NodeBinary>,
    /// Rotation of keys. Without it, `/keyring` is not served.
    pub keyring: Option<Arc<dyn KeyringService>>,
    /// The storages. Without it, `/storage` is not served.
    pub storage: Option<Arc<dyn StorageService>>,
    /// Peers that may state a client's address.
    pub trusted_proxies: TrustedProxies,
    /// Domain of the host names of tenant clusters, if the installation has one.
    pub tenant_domain: Option<TenantDomain>,
    /// Identity providers for login, if any.
    pub oidc: Option<Arc<Oidc>>,
    /// Policy that selects requests to audit, in addition to those that are always audited.
    pub audit_policy: AuditPolicy,
    /// External destinations of the audit log.
    pub audit_sinks: AuditSinks,
    /// The files of the web UI.
    pub web_files: WebFiles,
    /// Limits and timeouts.
    pub limits: Limits,
}

impl fmt::Debug for GatewayDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GatewayDeps")
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}
