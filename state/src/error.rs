//! The store's error type, with its retry classification, its serialized form and its mapping to the etcd v3 API.
//!
//! etcd's clients recognise errors by gRPC code and exact message, so the messages of [`StoreError::status`] are a wire
//! format and must not change.

use crate::group::GroupId;
use crate::pb::command::CommandError;
use crate::request_limits::{MAX_LEASE_TTL, MAX_REQUEST_BYTES, MAX_TXN_OPS};
use tonic::{Code, Status};

/// The gRPC message of [`StoreError::NotOwner`].
pub const NOT_OWNER: &str = "hanse: this store group does not serve the key space; try again";

/// Error returned by store operations.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The requested revision is below the compact revision of the key space.
    #[error("revision has been compacted (the compact revision is {compact_revision}); list again")]
    Compacted {
        /// Oldest readable revision.
        compact_revision: i64,
    },
    /// The requested revision does not exist yet.
    #[error("revision is in the future (the current revision is {current})")]
    FutureRevision {
        /// Current revision.
        current: i64,
    },
    /// The caller's host epoch was superseded or revoked, or the key space was dropped.
    #[error(
        "host epoch {epoch} of tenant store {tenant:?} is fenced (the fence is at {fence}); this host must stop it"
    )]
    Fenced {
        /// Tenant ID.
        tenant: String,
        /// Host epoch of the caller.
        epoch: u64,
        /// Lowest allowed epoch, or `u64::MAX` if the key space was dropped.
        fence: u64,
    },
    /// The key space belongs to a different group than this store.
    #[error("key space belongs to group {requested}, but this store serves group {actual}; use that group's store")]
    WrongGroup {
        /// Group of the key space.
        requested: GroupId,
        /// Group of the store.
        actual: GroupId,
    },
    /// The tenant ID is not a valid key space name.
    #[error("invalid tenant ID {0:?}: it must be 1 to 253 bytes long")]
    InvalidTenant(String),
    /// No key was given.
    #[error("key is not provided")]
    EmptyKey,
    /// Both `ignore_value` and a value were given.
    #[error("value is provided although ignore_value is set")]
    ValueProvided,
    /// Both `ignore_lease` and a lease were given.
    #[error("lease is provided although ignore_lease is set")]
    LeaseProvided,
    /// `ignore_value` or `ignore_lease` was set for a key that does not exist.
    #[error("key not found: ignore_value and ignore_lease require an existing key")]
    KeyNotFound,
    /// The transaction has more than [`MAX_TXN_OPS`] operations.
    #[error("too many operations in one transaction, at most {} are allowed", MAX_TXN_OPS)]
    TooManyOps,
    /// One transaction changes a key twice.
    #[error("transaction modifies the same key more than once")]
    DuplicateKey,
    /// The request is larger than [`MAX_REQUEST_BYTES`].
    #[error("request is larger than {} bytes", MAX_REQUEST_BYTES)]
    TooLarge,
    /// Unknown sort order or target.
    #[error("sort order or target is unknown")]
    InvalidSort,
    /// The lease does not exist.
    #[error("lease not found")]
    LeaseNotFound,
    /// A lease with this ID already exists.
    #[error("a lease with this ID already exists")]
    LeaseExists,
    /// The lease TTL is too large.
    #[error("lease TTL exceeds {} s", MAX_LEASE_TTL)]
    LeaseTtlTooLarge,
    /// The group currently has no leader.
    #[error("the group has no leader; try again")]
    NoLeader,
    /// The leader changed while the request was in flight. The request may or may not have taken effect.
    #[error("the leader changed while the request was in flight; it may or may not have taken effect")]
    LeaderChanged,
    /// The request timed out. It may or may not have taken effect.
    #[error("the request timed out; it may or may not have taken effect")]
    Timeout,
    /// Too many requests are in flight. The request had no effect.
    #[error("too many requests in flight; try again later")]
    Overloaded,
    /// The key space has exceeded its quota.
    #[error("the key space has exceeded its quota; delete keys or compact")]
    NoSpace,
    /// The store is shutting down.
    #[error("the store is shutting down; try another server")]
    Stopped,
    /// The storage engine failed. This server accepts no writes until it is restarted.
    #[error("storage failed on this server: {0}; restart or replace the server")]
    Storage(String),
    /// Stored data is inconsistent.
    #[error("stored data is corrupt: {0}; this server must be replaced")]
    Corrupt(String),
    /// A CORRUPT alarm is active for a member.
    #[error("a CORRUPT alarm is active; writes are rejected until it is disarmed")]
    CorruptAlarm,
    /// Not all members of the group support this feature yet.
    #[error(
        "feature level {required} is required, but the store is at level {current}: upgrade all servers to a \
         version that supports it"
    )]
    LevelTooLow {
        /// Level that introduced the feature.
        required: u32,
        /// Current level of the group.
        current: u32,
    },
    /// The data was written by a newer version.
    #[error(
        "the store's data has feature level {found}, but this version supports only up to level {supported}: run a \
         newer version"
    )]
    UnsupportedLevel {
        /// Feature level of the data.
        found: u32,
        /// Highest level that this version supports.
        supported: u32,
    },
    /// The key space is being restored from a backup.
    #[error(
        "the key space of tenant {0:?} is being restored and is unavailable until the restore completes; if it was \
         interrupted, run it again"
    )]
    Restoring(String),
    /// A restore step was rejected.
    #[error("cannot continue restoring the key space: {0}; start the restore again")]
    RestoreRejected(String),
    /// The request would read or change too much data. It had no effect.
    #[error(
        "the request would read or change too much data at once; split it, set a limit on its ranges, or attach \
         fewer keys to one lease"
    )]
    OverBudget,
    /// A compute quota does not allow the write. It had no effect. The text is meant for the tenant's users.
    #[error("{0}")]
    QuotaDenied(String),
    /// The group does not serve the tenant's key space. The request had no effect.
    #[error("the key space of tenant {0:?} is moving or is not in this store group; try again")]
    NotOwner(String),
    /// A migration cannot continue.
    #[error("cannot move the key space: {0}")]
    MigrationRejected(String),
    /// A peer returned an error that this version does not recognise.
    #[error("error {code} from a newer server: {text}")]
    Unknown {
        /// Error code.
        code: u32,
        /// Error message.
        text: String,
    },
}

impl StoreError {
    /// Returns true if retrying the same request later may succeed. To find out whether a write may have taken effect,
    /// use [`StoreError::outcome_unknown`].
    pub fn retryable(&self) -> bool {
        match self {
            Self::NoLeader | Self::LeaderChanged | Self::Timeout | Self::Overloaded | Self::Stopped => true,
            Self::FutureRevision { .. } | Self::LevelTooLow { .. } | Self::Restoring(_) | Self::NotOwner(_) => true,
            Self::Compacted { .. }
            | Self::Fenced { .. }
            | Self::WrongGroup { .. }
            | Self::InvalidTenant(_)
            | Self::EmptyKey
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::KeyNotFound
            | Self::TooManyOps
            | Self::DuplicateKey
            | Self::TooLarge
            | Self::InvalidSort
            | Self::LeaseNotFound
            | Self::LeaseExists
            | Self::LeaseTtlTooLarge
            | Self::NoSpace
            | Self::Storage(_)
            | Self::Corrupt(_)
            | Self::CorruptAlarm
            | Self::UnsupportedLevel { .. }
            | Self::RestoreRejected(_)
            | Self::MigrationRejected(_)
            | Self::OverBudget
            | Self::QuotaDenied(_)
            | Self::Unknown { .. } => false,
        }
    }

    /// Returns true if a write that failed with this error may still have taken effect.
    pub fn outcome_unknown(&self) -> bool {
        matches!(
            self,
            Self::LeaderChanged | Self::Timeout | Self::Stopped | Self::Storage(_) | Self::Unknown { .. }
        )
    }

    /// Converts the error to a gRPC status, with etcd's code and message where etcd has an equivalent.
    pub fn status(&self) -> Status {
        let (code, text) = match self {
            Self::Compacted { .. } => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            Self::FutureRevision { .. } => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            Self::EmptyKey => (Code::InvalidArgument, "etcdserver: key is not provided"),
            Self::ValueProvided => (Code::InvalidArgument, "etcdserver: value is provided"),
            Self::LeaseProvided => (Code::InvalidArgument, "etcdserver: lease is provided"),
            Self::KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
            Self::TooManyOps => (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
            Self::DuplicateKey => (Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
            Self::TooLarge => (Code::InvalidArgument, "etcdserver: request is too large"),
            Self::InvalidSort => (Code::InvalidArgument, "etcdserver: invalid sort option"),
            Self::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
            Self::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
            Self::LeaseTtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
            Self::NoLeader => (Code::Unavailable, "etcdserver: no leader"),
            Self::LeaderChanged => (Code::Unavailable, "etcdserver: leader changed"),
            Self::Timeout => (Code::Unavailable, "etcdserver: request timed out"),
            Self::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
            Self::Overloaded => (Code::ResourceExhausted, "etcdserver: too many requests"),
            Self::NoSpace => (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            Self::Corrupt(_) | Self::CorruptAlarm => (Code::DataLoss, "etcdserver: corrupt cluster"),
            Self::NotOwner(_) => (Code::Unavailable, NOT_OWNER),
            Self::Restoring(_) => return Status::unavailable(format!("hanse: {self}")),
            Self::Fenced { .. } => return Status::permission_denied(format!("hanse: {self}")),
            Self::LevelTooLow { .. }
            | Self::UnsupportedLevel { .. }
            | Self::RestoreRejected(_)
            | Self::MigrationRejected(_) => {
                return Status::failed_precondition(format!("hanse: {self}"));
            }
            // etcd's client does not retry this code. The agent's API proxy recognizes the prefix.
            Self::QuotaDenied(_) => return Status::failed_precondition(format!("hanse quota: {self}")),
            Self::InvalidTenant(_) | Self::OverBudget => return Status::invalid_argument(format!("hanse: {self}")),
            Self::WrongGroup { .. } | Self::Storage(_) | Self::Unknown { .. } => {
                return Status::internal(format!("hanse: {self}"));
            }
        };
        Status::new(code, text)
    }

    /// Serializes the error, so that a leader can return it to a follower.
    pub fn to_command_error(&self) -> CommandError {
        let plain = |code| CommandError {
            code,
            ..CommandError::default()
        };
        let pair = |code, first: u32, second: u32| CommandError {
            code,
            first: i64::from(first),
            second: i64::from(second),
            ..CommandError::default()
        };
        let text = |code, text: &str| CommandError {
            code,
            text: text.to_owned(),
            ..CommandError::default()
        };

        match self {
            Self::Compacted { compact_revision } => CommandError {
                code: 1,
                first: *compact_revision,
                ..CommandError::default()
            },
            Self::FutureRevision { current } => CommandError {
                code: 2,
                first: *current,
                ..CommandError::default()
            },
            Self::Fenced { tenant, epoch, fence } => CommandError {
                code: 3,
                first: epoch.cast_signed(),
                second: fence.cast_signed(),
                text: tenant.clone(),
            },
            Self::WrongGroup { requested, actual } => pair(4, requested.0, actual.0),
            Self::InvalidTenant(tenant) => text(5, tenant),
            Self::EmptyKey => plain(6),
            Self::ValueProvided => plain(7),
            Self::LeaseProvided => plain(8),
            Self::KeyNotFound => plain(9),
            Self::TooManyOps => plain(10),
            Self::DuplicateKey => plain(11),
            Self::TooLarge => plain(12),
            Self::InvalidSort => plain(13),
            Self::LeaseNotFound => plain(14),
            Self::LeaseExists => plain(15),
            Self::LeaseTtlTooLarge => plain(16),
            Self::NoLeader => plain(17),
            Self::LeaderChanged => plain(18),
            Self::Timeout => plain(19),
            Self::Overloaded => plain(20),
            Self::NoSpace => plain(21),
            Self::Stopped => plain(22),
            Self::Storage(detail) => text(23, detail),
            Self::Corrupt(detail) => text(24, detail),
            Self::CorruptAlarm => plain(25),
            Self::LevelTooLow { required, current } => pair(26, *required, *current),
            Self::UnsupportedLevel { found, supported } => pair(27, *found, *supported),
            Self::Restoring(tenant) => text(28, tenant),
            Self::RestoreRejected(reason) => text(29, reason),
            Self::OverBudget => plain(30),
            Self::QuotaDenied(reason) => text(32, reason),
            Self::NotOwner(tenant) => text(33, tenant),
            Self::MigrationRejected(reason) => text(34, reason),
            Self::Unknown { code, text: detail } => text(*code, detail),
        }
    }

    /// Deserializes the result of [`StoreError::to_command_error`]. Codes from newer versions become
    /// [`StoreError::Unknown`].
    pub fn from_command_error(encoded: CommandError) -> Self {
        let CommandError {
            code,
            first,
            second,
            text,
        } = encoded;
        let level = |n: i64| u32::try_from(n).unwrap_or(u32::MAX);
        let group = |n: i64| GroupId(u32::try_from(n).unwrap_or(u32::MAX));

        match code {
            1 => Self::Compacted {
                compact_revision: first,
            },
            2 => Self::FutureRevision { current: first },
            3 => Self::Fenced {
                tenant: text,
                epoch: first.cast_unsigned(),
                fence: second.cast_unsigned(),
            },
            4 => Self::WrongGroup {
                requested: group(first),
                actual: group(second),
            },
            5 => Self::InvalidTenant(text),
            6 => Self::EmptyKey,
            7 => Self::ValueProvided,
            8 => Self::LeaseProvided,
            9 => Self::KeyNotFound,
            10 => Self::TooManyOps,
            11 => Self::DuplicateKey,
            12 => Self::TooLarge,
            13 => Self::InvalidSort,
            14 => Self::LeaseNotFound,
            15 => Self::LeaseExists,
            16 => Self::LeaseTtlTooLarge,
            17 => Self::NoLeader,
            18 => Self::LeaderChanged,
            19 => Self::Timeout,
            20 => Self::Overloaded,
            21 => Self::NoSpace,
            22 => Self::Stopped,
            23 => Self::Storage(text),
            24 => Self::Corrupt(text),
            25 => Self::CorruptAlarm,
            26 => Self::LevelTooLow {
                required: level(first),
                current: level(second),
            },
            27 => Self::UnsupportedLevel {
                found: level(first),
                supported: level(second),
            },
            28 => Self::Restoring(text),
            29 => Self::RestoreRejected(text),
            30 => Self::OverBudget,
            32 => Self::QuotaDenied(text),
            33 => Self::NotOwner(text),
            34 => Self::MigrationRejected(text),
            _ => Self::Unknown { code, text },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_errors() -> Vec<StoreError> {
        use StoreError as E;
        vec![
            E::Compacted { compact_revision: 7 },
            E::FutureRevision { current: 9 },
            E::Fenced {
                tenant: "t".into(),
                epoch: 3,
                fence: u64::MAX,
            },
            E::WrongGroup {
                requested: GroupId(1),
                actual: GroupId(0),
            },
            E::InvalidTenant(String::new()),
            E::EmptyKey,
            E::ValueProvided,
            E::LeaseProvided,
            E::KeyNotFound,
            E::TooManyOps,
            E::DuplicateKey,
            E::TooLarge,
            E::InvalidSort,
            E::LeaseNotFound,
            E::LeaseExists,
            E::LeaseTtlTooLarge,
            E::NoLeader,
            E::LeaderChanged,
            E::Timeout,
            E::Overloaded,
            E::NoSpace,
            E::Stopped,
            E::Storage("disk".into()),
            E::Corrupt("index".into()),
            E::CorruptAlarm,
            E::LevelTooLow {
                required: 3,
                current: 2,
            },
            E::UnsupportedLevel { found: 9, supported: 2 },
            E::Restoring("t".into()),
            E::RestoreRejected("step".into()),
            E::OverBudget,
            E::NotOwner("t".into()),
            E::MigrationRejected("hash".into()),
            E::QuotaDenied("exceeded quota".into()),
            E::Unknown {
                code: 99,
                text: "new".into(),
            },
        ]
    }

    #[test]
    fn every_error_round_trips_through_command_error() {
        let mut codes = std::collections::BTreeSet::new();
        for error in all_errors() {
            let encoded = error.to_command_error();
            assert!(codes.insert(encoded.code), "the code of {error:?} is not unique");
            assert_eq!(StoreError::from_command_error(encoded), error);
        }
    }

    #[test]
    fn status_messages_match_etcd() {
        let cases = [
            (
                StoreError::Compacted { compact_revision: 1 },
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (
                StoreError::FutureRevision { current: 1 },
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (StoreError::NoLeader, "etcdserver: no leader"),
            (
                StoreError::DuplicateKey,
                "etcdserver: duplicate key given in txn request",
            ),
            (StoreError::LeaseNotFound, "etcdserver: requested lease not found"),
            (StoreError::NoSpace, "etcdserver: mvcc: database space exceeded"),
            (StoreError::CorruptAlarm, "etcdserver: corrupt cluster"),
        ];
        for (error, text) in cases {
            assert_eq!(error.status().message(), text);
        }
    }
}
