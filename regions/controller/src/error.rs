//! The error of reconciler steps and lease operations.

use hanse_api::status::{Reason, Status};
use hanse_base::BoxError;
use hanse_crypto::pki::PkiError;
use hanse_crypto::seal::SealError;
use hanse_state::StoreError;
use hanse_state::objects::{Conflict, ObjectError};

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
    /// The API server did not admit the change.
    #[error("the API server rejected the change")]
    Rejected(#[source] Box<Status>),
    /// The operation timed out. The change may have been applied.
    #[error("timed out while {0}; retrying")]
    Timeout(&'static str),
    /// The reconciler panicked. The panic's message is only in the log, because it may quote any data.
    #[error("internal error in Hanse; ask an administrator to look for \"panicked\" in the server's log")]
    Panicked,
    /// The project has used up its time for rendering.
    #[error(transparent)]
    OverBudget(#[from] hanse_base::cpu_shares::OverBudget),
    /// A tenant's keys and certificates could not be generated.
    #[error("cannot generate the tenant's keys")]
    Pki(#[from] PkiError),
    /// A tenant's keys could not be sealed or unsealed.
    #[error("cannot seal or unseal the tenant's keys; check that all servers have the same seal key")]
    Seal(#[from] SealError),
    /// A tenant's key space has a value that its API server cannot have written.
    #[error("{0}; restore a snapshot, or ask an administrator to delete it with etcdctl")]
    TenantData(String),
    /// A stored object does not match its type.
    #[error(transparent)]
    Unreadable(ObjectError),
    /// An object could not be encoded or decoded as JSON.
    #[error("cannot encode or decode {what} as JSON")]
    Json {
        /// Description of the object.
        what: String,
        /// The JSON error.
        source: serde_json::Error,
    },
}

impl From<ObjectError> for StepError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Json { .. } => Self::Unreadable(error),
            ObjectError::PreconditionFailed { .. } => Self::Conflict("an object".to_owned()),
            _ => Self::Management(error),
        }
    }
}

impl Conflict for StepError {
    fn is_conflict(&self) -> bool {
        match self {
            Self::Rejected(status) => status.reason == Reason::Conflict,
            other => matches!(other, Self::Conflict(_)),
        }
    }
}

impl StepError {
    /// Returns true if a retry may succeed without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Conflict(_) | Self::Rejected(_) | Self::Timeout(_) | Self::OverBudget(_) => true,
            Self::Management(error) => error.retryable(),
            Self::TenantStore(error) => error.retryable(),
            Self::Fenced(_)
            | Self::Panicked
            | Self::Pki(_)
            | Self::Seal(_)
            | Self::TenantData(_)
            | Self::Unreadable(_)
            | Self::Json { .. } => false,
        }
    }
}

/// Formats `error` and its sources as one message, for conditions and logs.
pub(crate) fn chain(error: StepError) -> String {
    let error: BoxError = Box::new(error);
    hanse_base::supervisor::error_chain(error.as_ref())
}
