//! Backup and restore, using a single file in an engine-independent format (docs/design/backups.md).
//!
//! A backup is taken from an engine snapshot while the store keeps serving. It contains the latest version of every key
//! with its revisions, and the leases, fences and markers. It omits the history, because clients of a restored store
//! must list again anyway.
//!
//! - [`take()`]: streams a backup from an engine snapshot.
//! - [`mod@format`]: the file format and its verification.
//! - [`encryption`]: encryption with a passphrase.
//! - [`restore_full`]: restores a full backup into an empty engine.
//! - [`copies`]: finds the newest copy of a key space, and makes it the only one.
//! - [`extract()`]: copies one key space into a separate backup.
//! - `records`: access to the records of a group without a state machine.

pub mod copies;
pub mod encryption;
pub mod extract;
pub mod format;
mod records;
pub mod restore_full;
pub mod take;

#[cfg(test)]
mod tests;

use crate::error::StoreError;
use crate::keys::GroupId;
use crate::mvcc::hash::Fnv;
use crate::mvcc::index::Version;
use crate::pb::KeyValue;
use encryption::MIN_PASSPHRASE_CHARS;
use hanse_base::format::OtherFormat;
use std::io;

pub use crate::keys::KeySpace;
pub use crate::pb::backup::Header;
pub use encryption::{EncryptingWriter, Passphrase, encrypt, is_encrypted, open};
pub use extract::extract;
pub use format::{BackupReader, verify};
pub use restore_full::{mark_restored, restore_engine};
pub use take::{Scope, take};

/// Summary of one key space in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceSummary {
    /// The key space.
    pub space: KeySpace,
    /// The group that had it.
    pub group: GroupId,
    /// True if the key space was permanently deleted, in which case it is empty.
    pub dropped: bool,
    /// True if the key space was closed until a restore completes, in which case its data is missing.
    pub closed: bool,
    /// Number of keys.
    pub keys: u64,
    /// Number of leases.
    pub leases: u64,
    /// Total size of keys and values in bytes.
    pub bytes: u64,
    /// Result of [`crate::mvcc::Machine::hash_at`] at the revision of the backup.
    pub hash: u64,
}

/// Summary of a backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Summary {
    /// The file header.
    pub header: Header,
    /// The groups in the backup, each with its revision.
    pub groups: Vec<(GroupId, i64)>,
    /// The key spaces in the backup, starting with the registry.
    pub spaces: Vec<SpaceSummary>,
}

impl Summary {
    /// Returns a hash of all key spaces. It is equal for two installations with the same contents.
    pub fn hash(&self) -> u64 {
        let mut sum = Fnv::new();
        for space in &self.spaces {
            sum.add(space.space.tenant().as_bytes());
            sum.add(&[0]);
            sum.add(&space.hash.to_be_bytes());
        }
        sum.value()
    }

    /// Returns the number of keys in all key spaces.
    pub fn keys(&self) -> u64 {
        self.spaces.iter().map(|space| space.keys).sum()
    }

    /// Returns the total size of all keys and values in bytes.
    pub fn bytes(&self) -> u64 {
        self.spaces.iter().map(|space| space.bytes).sum()
    }
}

/// Error from writing, reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The disk or the connection failed.
    #[error("cannot read or write the backup")]
    Io(#[source] io::Error),
    /// The file is not a backup.
    #[error("the file is not a Hanse backup; use a file written by `hanse backup create`")]
    NotABackup,
    /// The file has another format version.
    #[error("the backup or snapshot was written by {0}: restore it with that build")]
    UnsupportedFormat(OtherFormat),
    /// The file ends before its last frame.
    #[error("the backup is truncated: it ends before its last frame; copy it again or use another one")]
    Truncated,
    /// The contents are malformed or do not match their checksums.
    #[error("the backup is damaged: {0}; copy it again or use another one")]
    Damaged(String),
    /// The file is encrypted, and no passphrase was given.
    #[error("the backup is encrypted: provide its passphrase")]
    NeedsPassphrase,
    /// The passphrase does not match the one used for encryption.
    #[error("the passphrase is not the one that the backup was made with")]
    WrongPassphrase,
    /// The passphrase is too short to be secure.
    #[error("the passphrase is too short: it needs {MIN_PASSPHRASE_CHARS} characters or more")]
    ShortPassphrase,
    /// A full backup is required, but this one contains only the named part.
    #[error("the backup contains only {0}; restoring an installation requires a full backup")]
    NotFullBackup(String),
    /// The backup does not contain the requested key space.
    #[error("the backup does not contain the key space of tenant {expected}; it contains {}", format_tenants(.available))]
    TenantNotFound {
        /// The requested tenant.
        expected: String,
        /// The tenants whose key spaces the backup contains.
        available: Vec<String>,
    },
    /// The key space was permanently deleted before the backup was taken.
    #[error("the key space of tenant {0} was permanently deleted before this backup was taken; use an older backup")]
    TenantDropped(String),
    /// The key space was being restored when the backup was taken.
    #[error(
        "the backup of tenant {0} is incomplete because it was taken while the key space was being restored; use \
         another backup"
    )]
    IncompleteSpace(String),
    /// The restored data does not match the backup.
    #[error("the restored data differs from the backup in {space}: its hash is {found:016x}, expected {expected:016x}")]
    HashMismatch {
        /// Description of the key space.
        space: String,
        /// Hash of the restored data.
        found: u64,
        /// Hash in the backup.
        expected: u64,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl BackupError {
    /// Returns true if retrying the same call later may succeed.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.retryable(),
            Self::Io(_)
            | Self::NotABackup
            | Self::UnsupportedFormat(_)
            | Self::Truncated
            | Self::Damaged(_)
            | Self::NeedsPassphrase
            | Self::WrongPassphrase
            | Self::ShortPassphrase
            | Self::NotFullBackup(_)
            | Self::TenantNotFound { .. }
            | Self::TenantDropped(_)
            | Self::IncompleteSpace(_)
            | Self::HashMismatch { .. } => false,
        }
    }

    /// Converts a read error. An unexpected end of file means that the backup is truncated.
    fn from_read_error(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            io::ErrorKind::InvalidData => Self::Damaged(error.to_string()),
            _ => Self::Io(error),
        }
    }
}

impl From<crate::engine::EngineError> for BackupError {
    fn from(error: crate::engine::EngineError) -> Self {
        Self::Store(error.into())
    }
}

/// Maximum number of tenants listed in an error message.
const MAX_LISTED_TENANTS: usize = 8;

/// Formats a list of tenants for an error message.
fn format_tenants(tenants: &[String]) -> String {
    let shown: Vec<&str> = tenants.iter().take(MAX_LISTED_TENANTS).map(String::as_str).collect();
    match tenants.len() {
        0 => "no tenant key spaces".to_owned(),
        all if all > MAX_LISTED_TENANTS => {
            format!("tenants {} and {} more", shown.join(", "), all - MAX_LISTED_TENANTS)
        }
        _ => format!("tenants {}", shown.join(", ")),
    }
}

/// Accumulates the counts and the hash of a key space's rows.
struct SpaceTotals {
    keys: u64,
    leases: u64,
    bytes: u64,
    hasher: Fnv,
}

impl SpaceTotals {
    const fn new() -> Self {
        Self {
            keys: 0,
            leases: 0,
            bytes: 0,
            hasher: Fnv::new(),
        }
    }

    fn add_key(&mut self, kv: &KeyValue) {
        self.keys += 1;
        self.bytes += (kv.key.len() + kv.value.len()) as u64;
        self.hasher.add_version(&kv.key, &version_of(kv), &kv.value);
    }

    fn to_space_end(&self) -> crate::pb::backup::SpaceEnd {
        crate::pb::backup::SpaceEnd {
            keys: self.keys,
            leases: self.leases,
            bytes: self.bytes,
            hash: self.hasher.value(),
        }
    }
}

fn version_of(kv: &KeyValue) -> Version {
    Version {
        modified: kv.mod_revision,
        created: kv.create_revision,
        version: kv.version,
        lease: kv.lease,
        size: u32::try_from(kv.value.len()).unwrap_or(u32::MAX),
    }
}
