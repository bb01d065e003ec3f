//! The agent's error types.

use hanse_api::name::NameError;
use hanse_api::tenants::kubernetes_version::{Version, VersionError};
use hanse_base::format::OtherFormat;
use hanse_crypto::pki::PkiError;
use hanse_net::download::DownloadError;
use hanse_tunnel::TunnelError;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Error returned by agent operations.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The UID of the pod's Kubernetes cluster could not be read.
    #[error("cannot identify the Kubernetes cluster: {0}; check that the pod can reach the Kubernetes API")]
    UnknownCluster(String),
    /// A file system operation failed.
    #[error("cannot {what} {path}; check its owner, its mode and the free space")]
    File {
        /// The operation that failed, as a verb.
        what: &'static str,
        /// Path of the file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// One of the agent's state files is corrupt.
    #[error("{path} is corrupt ({reason}); restore it, or remove it to start over: {consequence}")]
    Corrupt {
        /// Path of the file.
        path: PathBuf,
        /// Description of the corruption.
        reason: String,
        /// Consequence of removing the file.
        consequence: &'static str,
    },
    /// The agent's state has another format version.
    #[error(
        "the agent's state in {location} was written by {other}, and is unchanged; run that build, or remove the \
         agent and enrol it again"
    )]
    UnsupportedFormat {
        /// The data directory or the Secret.
        location: String,
        /// The version that was found.
        other: OtherFormat,
    },
    /// A binary that tenants need is missing.
    #[error(
        "{missing} not found in {searched}; set kube_tools in agent.toml, or HANSE_KUBE_TOOLS, to a directory that \
         contains the programs"
    )]
    ToolsNotFound {
        /// Names of the missing binaries.
        missing: String,
        /// The location that was searched.
        searched: String,
    },
    /// The host has no local programs, and the catalog is empty.
    #[error("its host offers no Kubernetes version; create a KubernetesVersion")]
    NoVersions,
    /// A program of a Kubernetes version cannot be downloaded.
    #[error(transparent)]
    Download(Box<DownloadError>),
    /// The downloaded programs have another version than their entry in the catalog.
    #[error("the downloaded kube-apiserver has version {0}; repair the mirror of the KubernetesVersion")]
    WrongDownload(Version),
    /// A tenant cannot run the Kubernetes version of its intent.
    #[error("cannot run Kubernetes {requested}: {reason}; request another version, or create a KubernetesVersion")]
    Version {
        /// The version in the intent.
        requested: String,
        /// Reason why it is rejected.
        reason: VersionError,
    },
    /// The agent has neither a certificate nor an enrolment token.
    #[error("this agent has no certificate at {cert} and enrolment_token_file is not set; create a token and set it")]
    NotEnrolled {
        /// Expected path of the certificate.
        cert: PathBuf,
    },
    /// The token was issued for another cluster.
    #[error(
        "the enrolment token is for cluster {actual:?}, but agent.toml specifies {configured:?}; use a token for \
         that cluster"
    )]
    ClusterMismatch {
        /// The token's cluster.
        actual: String,
        /// The configured cluster.
        configured: String,
    },
    /// Enrolment failed on every server that was tried.
    #[error("no server enrolled this agent")]
    Enrolment(#[source] TunnelError),
    /// The tunnel failed.
    #[error("the tunnel to the servers failed")]
    Tunnel(#[source] TunnelError),
    /// A key or certificate is unusable.
    #[error("cannot use keys of {owner}")]
    Keys {
        /// Owner of the key or certificate.
        owner: String,
        /// The underlying error.
        #[source]
        source: PkiError,
    },
    /// A TLS configuration cannot be built.
    #[error("cannot use TLS keys of {owner}: {reason}")]
    Tls {
        /// Owner of the keys.
        owner: String,
        /// Description of the failure.
        reason: String,
    },
    /// The intent contains no keys for a tenant.
    #[error("the servers cannot unseal the keys of tenant {tenant}; an administrator must check their keyring")]
    NoKeys {
        /// Tenant ID.
        tenant: String,
    },
    /// A tenant ID is not a valid directory name.
    #[error("{tenant:?} is not a valid tenant ID: {reason}")]
    InvalidTenantId {
        /// The invalid ID.
        tenant: String,
        /// Reason why it is invalid.
        reason: NameError,
    },
    /// All ports in the range are in use.
    #[error("no free port between {first} and {last}; widen `ports` in agent.toml")]
    PortsExhausted {
        /// First port of the range.
        first: u16,
        /// Last port of the range.
        last: u16,
    },
    /// All user IDs in the range are in use.
    #[error("no free user ID between {first} and {last}; widen `isolation.uids` in agent.toml")]
    UidsExhausted {
        /// First ID of the range.
        first: u32,
        /// Last ID of the range.
        last: u32,
    },
    /// A directory cannot hold, or lead to, the files that tenants read.
    #[error(
        "{path} {problem}; `isolation.directory` in agent.toml must be a path that every user can reach and only root \
         can change"
    )]
    UnsafeDirectory {
        /// Path of the directory.
        path: PathBuf,
        /// What is wrong with it, as a verb phrase.
        problem: &'static str,
    },
    /// The agent has no cgroup in which it can set limits.
    #[error("{0}; give the agent a cgroup of its own, with `Delegate=yes` under systemd")]
    NoCgroups(&'static str),
    /// The configuration requires isolation that the host does not provide.
    #[error("`isolation.required` is set in agent.toml, but tenants would lack {missing}")]
    IsolationRequired {
        /// The missing parts, each with its cause.
        missing: String,
    },
    /// Processes were killed and have not exited yet.
    #[error("the killed processes of {owner} have not exited yet")]
    ProcessesRemain {
        /// Their user or cgroup.
        owner: String,
    },
    /// A listener cannot be bound.
    #[error("cannot listen on {address}; free it or configure another")]
    Bind {
        /// The listen address.
        address: SocketAddr,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The metrics endpoint cannot start.
    #[error(transparent)]
    Metrics(#[from] hanse_telemetry::metrics_endpoint::EndpointError),
    /// An input cannot be parsed.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// The kind of input that was expected.
        what: &'static str,
        /// Description of the problem.
        reason: String,
    },
    /// A process cannot be managed.
    #[error("a process of tenant {tenant} failed")]
    Process {
        /// ID of the tenant that owns the process.
        tenant: String,
        /// The underlying error.
        #[source]
        source: ProcessError,
    },
    /// A request to the connected cluster's own API server failed.
    #[error("the API server of the connected cluster did not {what}")]
    HostApi {
        /// The operation that failed, as a verb phrase.
        what: String,
        /// The underlying error.
        #[source]
        source: Box<kube::Error>,
    },
    /// A request for the Secrets or the Lease of the agent's replicas failed.
    #[error("cannot use the agent's Secrets or Lease: {0}; check the cluster's API server, or install the chart again")]
    SharedState(hanse_k8s::ApiError),
    /// A call by the agent to a tenant's key space failed.
    #[error("cannot prepare the stored state of tenant {tenant}")]
    Store {
        /// Tenant ID.
        tenant: String,
        /// The underlying error.
        #[source]
        source: hanse_base::BoxError,
    },
    /// A request by the agent to a tenant's API server failed.
    #[error("the API server of tenant {tenant} did not {what}")]
    Kube {
        /// Tenant ID.
        tenant: String,
        /// The operation that failed, as a verb phrase.
        what: &'static str,
        /// The underlying error.
        #[source]
        source: Box<kube::Error>,
    },
}

impl AgentError {
    /// Returns true if the operation may succeed on retry, without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::File { .. } | Self::Kube { .. } | Self::Bind { .. } | Self::PortsExhausted { .. } => true,
            Self::HostApi { .. } | Self::Store { .. } => true,
            Self::UnknownCluster(_) | Self::SharedState(_) => true,
            Self::UidsExhausted { .. } | Self::ProcessesRemain { .. } => true,
            Self::UnsafeDirectory { .. } | Self::NoCgroups(_) | Self::IsolationRequired { .. } => false,
            Self::Process { source, .. } => source.retryable(),
            Self::Download(source) => source.retryable(),
            Self::Metrics(_) | Self::NoVersions | Self::WrongDownload(_) => false,
            Self::Enrolment(source) | Self::Tunnel(source) => source.retryable(),
            Self::Keys { source, .. } => source.retryable(),
            Self::Corrupt { .. }
            | Self::UnsupportedFormat { .. }
            | Self::ToolsNotFound { .. }
            | Self::Version { .. }
            | Self::NotEnrolled { .. }
            | Self::ClusterMismatch { .. }
            | Self::Tls { .. }
            | Self::NoKeys { .. }
            | Self::InvalidTenantId { .. }
            | Self::Malformed { .. } => false,
        }
    }

    pub(crate) fn host_api(what: String) -> impl FnOnce(kube::Error) -> Self {
        move |source| Self::HostApi {
            what,
            source: Box::new(source),
        }
    }

    pub(crate) fn keys(owner: &str) -> impl FnOnce(PkiError) -> Self {
        let owner = owner.to_owned();
        move |source| Self::Keys { owner, source }
    }
}

/// Error from managing a process.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The binary cannot be started.
    #[error("cannot start {program}; check that it exists and is executable")]
    Spawn {
        /// Path of the binary.
        program: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// An operation on a record or log file failed.
    #[error("cannot {what} {path}")]
    File {
        /// The operation that failed, as a verb.
        what: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: hanse_base::BoxError,
    },
    /// The process table cannot be read.
    #[error("cannot read the process table in /proc")]
    ProcessTable(#[source] io::Error),
    /// A signal cannot be sent.
    #[error("cannot signal process {pid} ({name})")]
    Signal {
        /// Process ID.
        pid: i32,
        /// Process name.
        name: String,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A process still exists after SIGKILL.
    #[error("process {pid} ({name}) did not exit after SIGKILL; it may be stuck in the kernel")]
    Unkillable {
        /// Process ID.
        pid: i32,
        /// Process name.
        name: String,
    },
}

impl ProcessError {
    /// Returns true if the operation may succeed on retry, without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Spawn { source, .. } => !matches!(
                source.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput
            ),
            Self::File { .. } | Self::ProcessTable(_) | Self::Unkillable { .. } => true,
            Self::Signal { .. } => false,
        }
    }
}
