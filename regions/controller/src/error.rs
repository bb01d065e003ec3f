//! Error types of this crate, each with a check for whether a retry can succeed.

use hanse_runtime::BoxError;
use hanse_runtime::pki::PkiError;
use hanse_runtime::seal::SealError;
use hanse_state::StoreError;
use hanse_state::objects::ObjectError;

use crate::scope::Scope;

/// Error of a reconciler step or a lease operation.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// Another server took over the lease, so nothing more can be written with its fencing token.
    #[error("another server now holds the lease of {0}; this server stops coordinating it")]
    Fenced(Scope),
    /// An object that the plan depends on has changed.
    #[error("{0} changed after the plan was made; replanning")]
    Conflict(String),
    /// The management group timed out or could not commit.
    #[error("the management group did not commit the change; check that a majority of servers is running")]
    Management(#[source] ObjectError),
    /// The tenant store did not commit a fence or a removal.
    #[error("the tenant store did not commit the change; check that a majority of servers is running")]
    TenantStore(#[source] StoreError),
    /// The operation timed out. The change may have been applied.
    #[error("timed out while {0}; retrying")]
    Timeout(&'static str),
    /// A tenant's keys and certificates could not be generated.
    #[error("cannot generate the tenant's keys")]
    Pki(#[from] PkiError),
    /// A tenant's keys could not be sealed or unsealed.
    #[error("cannot seal or unseal the tenant's keys; check that all servers have the same seal key")]
    Seal(#[from] SealError),
    /// An object could not be encoded or decoded as JSON.
    #[error("cannot encode or decode {what} as JSON")]
    Json {
        /// Description of the object.
        what: String,
        /// The JSON error.
        source: serde_json::Error,
    },
}

impl StepError {
    /// Returns true if a retry may succeed without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Conflict(_) | Self::Timeout(_) => true,
            Self::Management(error) => error.retryable(),
            Self::TenantStore(error) => error.retryable(),
            Self::Fenced(_) | Self::Pki(_) | Self::Seal(_) | Self::Json { .. } => false,
        }
    }
}

/// Error of processing an agent's report.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// The report exceeds the size limit.
    #[error(
        "the report of cluster {cluster} has {length} bytes, more than the limit of {max}; check that its agent \
         has a compatible version",
        max = crate::reports::MAX_REPORT_BYTES
    )]
    TooLarge {
        /// Name of the cluster.
        cluster: String,
        /// Size of the report, in bytes.
        length: usize,
    },
    /// The report could not be decoded.
    #[error("cannot decode the report of cluster {cluster}; check that its agent has a compatible version")]
    Json {
        /// Name of the cluster.
        cluster: String,
        /// The JSON error.
        source: serde_json::Error,
    },
    /// The report could not be stored. The next report replaces it.
    #[error("cannot store the report")]
    Store(#[source] StepError),
}

impl ReportError {
    /// Returns true if the same report may be accepted later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.retryable(),
            Self::TooLarge { .. } | Self::Json { .. } => false,
        }
    }
}

/// Error of an agent enrolment. The message is shown to the agent's operator.
#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    /// The token is malformed or unknown, or its secret is wrong. These cases share one message to prevent probing.
    #[error("the enrolment token is not valid; create a new one for the cluster")]
    InvalidToken,
    /// The token has expired.
    #[error("the enrolment token of cluster {cluster:?} expired at {expires}; create a new one")]
    Expired {
        /// Cluster of the token.
        cluster: String,
        /// Expiry time of the token.
        expires: hanse_api::Timestamp,
    },
    /// The token was already used with another key.
    #[error(
        "the enrolment token of cluster {cluster:?} was used by another key; create a new one, and investigate who \
         used it"
    )]
    Used {
        /// Cluster of the token.
        cluster: String,
    },
    /// The cluster's agent was revoked after the token was created.
    #[error("the enrolment token was created before the agent of cluster {cluster:?} was revoked; create a new one")]
    TokenRevoked {
        /// Cluster of the token.
        cluster: String,
    },
    /// The key belongs to a revoked agent.
    #[error(
        "the agent of cluster {cluster:?} that had this key was revoked; remove agent.key from its data_dir so \
         that it generates a new key"
    )]
    KeyRevoked {
        /// Cluster of the revoked agent.
        cluster: String,
    },
    /// The CSR could not be parsed or signed.
    #[error("the certificate request is not valid")]
    InvalidCsr(#[source] PkiError),
    /// The management group is unavailable.
    #[error("the management group is unavailable; check that a majority of servers is running, and try again")]
    Management(#[source] ObjectError),
    /// A stored object could not be decoded.
    #[error("cannot decode the stored enrolment token")]
    Json(#[source] serde_json::Error),
}

impl EnrolError {
    /// Returns true if the same request may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Management(error) => error.retryable(),
            Self::InvalidToken
            | Self::Expired { .. }
            | Self::Used { .. }
            | Self::TokenRevoked { .. }
            | Self::KeyRevoked { .. }
            | Self::InvalidCsr(_)
            | Self::Json(_) => false,
        }
    }
}

/// Error of a server's join request. The message is shown to the server's operator.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token is malformed, unknown or not a join token, or its secret is wrong. These cases share one message to
    /// prevent probing.
    #[error("the token is not valid, or not for a server; create a new one with `hanse server token create`")]
    InvalidToken,
    /// The token has expired.
    #[error(
        "the token for a server of region {region:?} expired at {expires}; create a new one with `hanse server \
         token create`"
    )]
    Expired {
        /// Region of the token.
        region: String,
        /// Expiry time of the token.
        expires: hanse_api::Timestamp,
    },
    /// The token was already used with another key.
    #[error(
        "the token for a server of region {region:?} was used by another key; create a new one, and investigate \
         who used it"
    )]
    Used {
        /// Region of the token.
        region: String,
    },
    /// The token was already used for a server with another name.
    #[error("the token was used for the server {name:?}; continue with that name, or create a new token")]
    NameMismatch {
        /// Name of that server.
        name: String,
    },
    /// The server that joined with this token has been removed.
    #[error(
        "the server {name:?} that joined with this token was permanently removed; create a new token, and join \
         with an empty directory"
    )]
    Removed {
        /// Name of that server.
        name: String,
    },
    /// The key belongs to a removed server.
    #[error("the key in this directory belongs to a server that was permanently removed; join with an empty directory")]
    KeyRevoked,
    /// Another server already has the name.
    #[error("a server named {name:?} already exists; choose another name, or remove that server first")]
    NameTaken {
        /// The requested name.
        name: String,
    },
    /// Every attempt conflicted with a concurrent change.
    #[error("other servers joined or left at the same time; try again")]
    Contended,
    /// The CSR could not be parsed or signed.
    #[error("the certificate request is not valid")]
    InvalidCsr(#[source] PkiError),
    /// The management group is unavailable.
    #[error("the management group is unavailable; check that a majority of servers is running, and try again")]
    Management(#[source] ObjectError),
    /// A stored object could not be decoded.
    #[error("cannot decode a stored token or server")]
    Json(#[source] serde_json::Error),
}

impl JoinError {
    /// Returns true if the same request may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Management(error) => error.retryable(),
            Self::Contended => true,
            Self::InvalidToken | Self::Expired { .. } | Self::Used { .. } | Self::NameMismatch { .. } => false,
            Self::Removed { .. } | Self::KeyRevoked | Self::NameTaken { .. } => false,
            Self::InvalidCsr(_) | Self::Json(_) => false,
        }
    }
}

/// Error of creating a server's initial objects.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The management group is unavailable.
    #[error("cannot store {what}; check that a majority of servers is running")]
    Management {
        /// Description of the object.
        what: String,
        /// The store error.
        source: ObjectError,
    },
    /// Every attempt conflicted with a concurrent change.
    #[error("{what} kept changing while it was being stored; try again")]
    Contended {
        /// Description of the object.
        what: String,
    },
    /// A stored object could not be decoded.
    #[error("{what} is stored in a format that this version cannot read")]
    Json {
        /// Description of the object.
        what: String,
        /// The JSON error.
        source: serde_json::Error,
    },
}

impl BootstrapError {
    /// Returns true if a retry may succeed.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Management { source, .. } => source.retryable(),
            Self::Contended { .. } => true,
            Self::Json { .. } => false,
        }
    }
}

/// Formats `error` and its sources as one message, for conditions and logs.
pub(crate) fn chain(error: StepError) -> String {
    let error: BoxError = Box::new(error);
    hanse_runtime::supervisor::error_chain(error.as_ref())
}
