//! The error of reading or writing a snapshot's file.

use hanse_api::access::limits::SNAPSHOT_STORAGE_BYTES;
use hanse_api::quantity::format_bytes;
use hanse_api::services::history_rules::NotRestorable;
use hanse_state::StoreError;
use hanse_state::objects::ObjectError;
use hanse_storage::StorageError;

/// Why a snapshot cannot be taken, read or deleted. Its text is complete, and safe to show to project users.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The tenant's key space cannot be read.
    #[error("cannot read the tenant cluster's data: {0}")]
    Store(StoreError),
    /// The record of the snapshot cannot be read or written.
    #[error("cannot access the snapshot: {0}")]
    Record(#[from] ObjectError),
    /// The snapshot no longer exists.
    #[error("the snapshot was deleted")]
    Deleted,
    /// A file cannot be read to its end, or its contents are invalid.
    #[error("{0}")]
    Unreadable(String),
    /// The history does not have the time that was asked for.
    #[error(transparent)]
    NotRestorable(#[from] NotRestorable),
    /// The secret of a project's bucket does not exist.
    #[error("the project has no ProjectSecret {0:?}; create it with the credentials of the bucket")]
    SecretMissing(String),
    /// The secret of a project's bucket cannot be read.
    #[error("cannot read the credentials of the bucket: {0}")]
    SecretUnreadable(String),
    /// An object that sets the project's limits cannot be decoded.
    #[error("the project's limits are unknown: {0}")]
    LimitsUnreadable(String),
    /// The project is bound to regions, and the snapshot is for its own bucket.
    #[error("{}", hanse_api::fleet::residency::OWN_BUCKET_PROBLEM)]
    OwnBucket,
    /// The project was bound to regions after a snapshot was taken elsewhere.
    #[error("the project's data may no longer be stored there; its history continues with a new snapshot")]
    OtherRegion,
    /// The snapshot has not completed.
    #[error("the snapshot has no file; use one that has completed")]
    NoFile,
    /// The tenant cluster no longer exists.
    #[error("the tenant cluster was deleted before the snapshot was taken")]
    TenantDeleted,
    /// Every attempt was interrupted.
    #[error("it was interrupted {0} times; check the servers with `hanse status`, and take a new snapshot")]
    Interrupted(u32),
    /// The transfer took more than this many minutes.
    #[error("the storage did not finish within {0} min; check the connection to it")]
    TooSlow(u64),
    /// The project's snapshots would have more than this many bytes.
    #[error(
        "the project's snapshots would exceed {}; delete some, use a bucket of the project, or ask an \
         administrator to raise {}", format_bytes(*max), SNAPSHOT_STORAGE_BYTES.field()
    )]
    QuotaExceeded {
        /// The limit.
        max: u64,
    },
}

impl SnapshotError {
    /// Returns true if a retry may succeed without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.retryable(),
            Self::Store(error) => error.retryable(),
            Self::Record(error) => error.retryable(),
            Self::SecretUnreadable(_) => true,
            Self::SecretMissing(_)
            | Self::Deleted
            | Self::Unreadable(_)
            | Self::NotRestorable(_)
            | Self::LimitsUnreadable(_)
            | Self::OwnBucket
            | Self::OtherRegion
            | Self::NoFile
            | Self::TenantDeleted
            | Self::Interrupted(_)
            | Self::TooSlow(_)
            | Self::QuotaExceeded { .. } => false,
        }
    }
}
