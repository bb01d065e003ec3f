//! The error of registry operations, and the API error that clients receive for it.

use super::StoredObject;
use crate::error::StoreError;
use hanse_meta::{Reason, Status, json};

/// Error returned by registry operations.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// A precondition of the commit failed, so nothing was changed.
    #[error("precondition of operation {index} failed: the object is {}", describe_found(.found))]
    PreconditionFailed {
        /// Index of the first operation whose precondition failed.
        index: usize,
        /// The current object, or `None` if it does not exist.
        found: Option<StoredObject>,
    },
    /// The namespace or name is invalid.
    #[error("invalid object key {0:?}: check the namespace and name")]
    InvalidKey(String),
    /// An update or delete did not specify the expected revision.
    #[error("update or delete of {0:?} requires an expected revision: read the object first")]
    MissingRevision(String),
    /// The request was rejected with this response, so nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Box<Status>),
    /// An object does not match its Rust type.
    #[error("the stored object {object} cannot be read; ask an administrator to replace or delete it")]
    Json {
        /// Kind, namespace and name of the object.
        object: String,
        /// The offending field.
        source: json::Error,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn describe_found(found: &Option<StoredObject>) -> String {
    match found {
        Some(stored) => format!("at revision {}", stored.revision),
        None => "absent".to_owned(),
    }
}

impl From<Status> for ObjectError {
    fn from(status: Status) -> Self {
        Self::Rejected(Box::new(status))
    }
}

impl ObjectError {
    /// Returns true if an object that the operation needs does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Rejected(status) if status.reason == Reason::NotFound)
    }

    /// Returns true if retrying the same request later may succeed.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.retryable(),
            Self::Rejected(status) => status.retryable(),
            Self::PreconditionFailed { .. } | Self::InvalidKey(_) | Self::MissingRevision(_) | Self::Json { .. } => {
                false
            }
        }
    }
}

impl From<ObjectError> for Box<Status> {
    fn from(error: ObjectError) -> Self {
        let status = match error {
            ObjectError::PreconditionFailed { .. } => {
                Status::new(Reason::Conflict, "the object has been modified; please try again")
            }
            ObjectError::InvalidKey(_) | ObjectError::MissingRevision(_) => {
                Status::new(Reason::BadRequest, error.to_string())
            }
            ObjectError::Rejected(status) => return status,
            ObjectError::Store(error) => store_error(&error),
            ObjectError::Json { ref source, .. } => {
                tracing::error!(%error, %source, "invalid object");
                Status::new(Reason::InternalError, error.to_string())
            }
        };
        Box::new(status)
    }
}

fn store_error(error: &StoreError) -> Status {
    match error {
        StoreError::Compacted { .. } => Status::expired(),
        StoreError::FutureRevision { current } => Status::too_large_version(current.saturating_add(1), *current),
        StoreError::TooLarge => Status::new(
            Reason::RequestEntityTooLarge,
            "Request entity too large: the object does not fit the store",
        ),
        StoreError::OverBudget => Status::new(Reason::RequestEntityTooLarge, error.to_string()),
        StoreError::Overloaded => {
            Status::new(Reason::TooManyRequests, "the store is overloaded; try again later").retry_after(1)
        }
        // The request was never proposed, so a retry is safe for every verb.
        StoreError::NoLeader => Status::new(
            Reason::ServiceUnavailable,
            "a store group that this request needs has no leader now (no quorum); try again",
        )
        .retry_after(1),
        StoreError::Restoring(_) | StoreError::LevelTooLow { .. } => {
            Status::new(Reason::ServiceUnavailable, error.to_string()).retry_after(5)
        }
        StoreError::LeaderChanged | StoreError::Timeout | StoreError::Stopped => {
            let message = format!(
                "the store did not confirm the request: {error}; check whether it took effect before you retry"
            );
            Status::new(Reason::Timeout, message)
        }
        other => {
            tracing::error!(error = %other, "store request failed");
            Status::new(Reason::InternalError, format!("the store failed: {other}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_without_a_leader_is_not_reported_as_the_whole_control_plane() {
        let status = store_error(&StoreError::NoLeader);
        assert!(status.message.starts_with("a store group"), "{status:?}");
    }
}
