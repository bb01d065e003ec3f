//! The error type. Project members see its messages, so they contain no credentials or response bodies.

use hanse_base::clock::Elapsed;
use hanse_base::format::OtherFormat;
use std::io;

/// Error from a storage operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// This server does not know which storage to use.
    #[error("the server cannot read the settings of the storage: ask an administrator to read its log")]
    NotConfigured,
    /// The URL, the credentials or a path is malformed, or the bucket does not exist.
    #[error("invalid storage settings: {0}")]
    Invalid(String),
    /// The credentials are wrong or lack a permission.
    #[error("the storage denied access ({0}): check the credentials, and that they may read, write, list and delete")]
    Denied(String),
    /// The storage has no space left.
    #[error("the storage is full ({0}): free some space or raise its quota")]
    Full(String),
    /// A server's part of the built-in storage has reached a limit.
    #[error(
        "the built-in storage is full ({0}): delete snapshots, or ask an administrator to run `hanse storage limit` or \
         `hanse storage set`"
    )]
    BuiltInFull(String),
    /// The storage did not respond.
    #[error("cannot reach the storage: {0}")]
    Unreachable(String),
    /// The storage reported another error.
    #[error("the storage failed ({0}): check its health, free space and quota")]
    Failed(String),
    /// The file does not exist.
    #[error("the file is missing from the storage: it was deleted, or the storage settings have changed")]
    NotFound,
    /// This server has another directory at the storage's path than the one that was set.
    #[error(
        "the server does not have the storage directory that was set: ask an administrator to mount the same file \
         system on every server"
    )]
    OtherDirectory,
    /// The file differs from the one that was written.
    #[error("the stored file is damaged: {0}; use another snapshot or backup")]
    Damaged(String),
    /// The file has another format version.
    #[error("the file was written by {0}: restore it with that build")]
    UnsupportedFormat(OtherFormat),
    /// None of the installation's keys opens the file's key.
    #[error(
        "cannot decrypt the file's key: it needs a newer keyring or a deleted encryption key, belongs to another \
         installation, or was modified"
    )]
    WrongKey,
    /// The data could not be produced or processed on this server.
    #[error("the transfer was interrupted: {0}")]
    Interrupted(String),
}

impl StorageError {
    /// Returns true if a retry may succeed without a user's intervention.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::Failed(_) | Self::Interrupted(_) => true,
            Self::NotConfigured
            | Self::Invalid(_)
            | Self::Denied(_)
            | Self::Full(_)
            | Self::BuiltInFull(_)
            | Self::NotFound
            | Self::OtherDirectory
            | Self::Damaged(_)
            | Self::UnsupportedFormat(_)
            | Self::WrongKey => false,
        }
    }

    /// Returns true if the error concerns one file, so that others may still be readable.
    pub const fn is_bad_file(&self) -> bool {
        matches!(
            self,
            Self::NotFound | Self::Damaged(_) | Self::UnsupportedFormat(_) | Self::WrongKey
        )
    }

    /// Returns the reason for a condition.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::NotConfigured => "StorageNotConfigured",
            Self::Invalid(_) => "InvalidStorage",
            Self::Denied(_) => "AccessDenied",
            Self::Full(_) | Self::BuiltInFull(_) => "StorageFull",
            Self::Unreachable(_) => "StorageUnreachable",
            Self::Failed(_) => "StorageFailed",
            Self::NotFound => "FileNotFound",
            Self::OtherDirectory => "DirectoryNotShared",
            Self::Damaged(_) => "FileDamaged",
            Self::UnsupportedFormat(_) => "UnsupportedFormat",
            Self::WrongKey => "WrongKey",
            Self::Interrupted(_) => "Interrupted",
        }
    }

    pub(crate) fn interrupted(reason: impl ToString) -> Self {
        Self::Interrupted(reason.to_string())
    }
}

impl From<Elapsed> for StorageError {
    fn from(elapsed: Elapsed) -> Self {
        Self::Unreachable(elapsed.to_string())
    }
}

impl From<io::Error> for StorageError {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind as Kind;
        error.downcast().unwrap_or_else(|error| match error.kind() {
            Kind::NotFound => Self::NotFound,
            Kind::StorageFull | Kind::QuotaExceeded | Kind::FileTooLarge => Self::Full(error.to_string()),
            Kind::PermissionDenied | Kind::ReadOnlyFilesystem | Kind::NotADirectory | Kind::AlreadyExists => {
                Self::Invalid(format!("the server cannot use the storage directory: {error}"))
            }
            _ => Self::Failed(error.to_string()),
        })
    }
}
