//! The storage engine interface: ordered keys in a few column families, and atomic batches that become durable in the
//! order in which they were written.
//!
//! One engine stores the Raft logs, votes and applied state of all Raft groups of a server. After a crash, the
//! engine recovers a prefix of all writes that includes every synced one, so the applied state is never ahead of the
//! log entries that produced it.

mod bit_flip;
pub mod conformance;
pub mod crash;
mod manifest;
pub mod marker_file;
pub mod memory;
pub mod rocks;
mod wal;
pub mod writer;

use crate::error::StoreError;
use bytes::Bytes;
use std::sync::Arc;

pub use memory::MemoryEngine;
pub use rocks::{RocksEngine, RocksOptions};
pub use writer::{LogWriter, WriterOptions};

/// A shared handle to an engine.
pub type SharedEngine = Arc<dyn Engine>;

/// A column family: a separately ordered and tuned set of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cf {
    /// Raft log entries.
    Log,
    /// MVCC events, ordered by revision.
    Rev,
    /// MVCC versions, ordered by key and then from newest to oldest.
    Key,
    /// Leases.
    Lease,
    /// Metadata such as votes, applied indexes and compact revisions.
    Meta,
}

impl Cf {
    /// All column families.
    pub const ALL: [Self; 5] = [Self::Log, Self::Rev, Self::Key, Self::Lease, Self::Meta];

    /// Returns the name used on disk.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Rev => "rev",
            Self::Key => "key",
            Self::Lease => "lease",
            Self::Meta => "meta",
        }
    }

    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Log => 0,
            Self::Rev => 1,
            Self::Key => 2,
            Self::Lease => 3,
            Self::Meta => 4,
        }
    }
}

/// Error from the storage engine. These errors are never retried: see the `writer` module.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The engine could not be opened.
    #[error("cannot open the store at {path}: {detail}")]
    Open {
        /// Data directory.
        path: String,
        /// The engine's error message.
        detail: String,
    },
    /// The engine's files exist but are corrupt.
    #[error(
        "the store at {path} is damaged: {detail}. Rejoin this member with an empty store to recover its data from \
         the other members, or restore a backup"
    )]
    Damaged {
        /// Data directory.
        path: String,
        /// The engine's error message.
        detail: String,
    },
    /// A read failed.
    #[error("cannot read from column family {family}: {detail}")]
    Read {
        /// Name of the column family.
        family: &'static str,
        /// The engine's error message.
        detail: String,
    },
    /// A write or a sync failed.
    #[error("cannot write: {0}")]
    Write(String),
    /// An earlier write failed, or the writer was stopped.
    #[error("writes are stopped: {0}")]
    Stopped(String),
}

impl From<EngineError> for StoreError {
    fn from(error: EngineError) -> Self {
        Self::Storage(error.to_string())
    }
}

impl EngineError {
    /// Always returns false, because the contents of the disk are unknown after a failed sync.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Open { .. } | Self::Damaged { .. } => false,
            Self::Read { .. } | Self::Write(_) | Self::Stopped(_) => false,
        }
    }
}

/// One change in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOp {
    /// Sets a key.
    Put(Cf, Bytes, Bytes),
    /// Deletes a key.
    Delete(Cf, Bytes),
    /// Deletes a range of keys. The start is inclusive and the end is exclusive.
    DeleteRange(Cf, Bytes, Bytes),
}

/// Changes that are applied atomically and in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    ops: Vec<BatchOp>,
    bytes: usize,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a key.
    pub fn put(&mut self, cf: Cf, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        self.bytes += key.len() + value.len();
        self.ops.push(BatchOp::Put(cf, key, value));
    }

    /// Deletes a key.
    pub fn delete(&mut self, cf: Cf, key: impl Into<Bytes>) {
        let key = key.into();
        self.bytes += key.len();
        self.ops.push(BatchOp::Delete(cf, key));
    }

    /// Deletes all keys in `[from, to)`. Use it sparingly and for large ranges, because each range tombstone slows
    /// nearby reads.
    pub fn delete_range(&mut self, cf: Cf, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        let from = from.into();
        let to = to.into();
        self.bytes += from.len() + to.len();
        self.ops.push(BatchOp::DeleteRange(cf, from, to));
    }

    /// Appends another batch.
    pub fn append(&mut self, mut other: Self) {
        self.ops.append(&mut other.ops);
        self.bytes += other.bytes;
    }

    /// Returns the changes in order.
    pub fn ops(&self) -> &[BatchOp] {
        &self.ops
    }

    /// Returns true if the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the total size of keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Forward iterator over a column family. Unless it comes from a snapshot, it may or may not see concurrent writes.
pub trait Cursor {
    /// Returns the current key and value, or `None` at the end.
    fn current(&self) -> Option<(&[u8], &[u8])>;
    /// Moves to the next key.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn advance(&mut self) -> Result<(), EngineError>;
    /// Moves to the first key that is greater than or equal to `key`.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn seek(&mut self, key: &[u8]) -> Result<(), EngineError>;
}

/// Read access to an engine or a snapshot.
pub trait Reader: Send + Sync {
    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError>;
    /// Returns a cursor at the first key in `[from, to)`. An empty `to` means no upper bound.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError>;
    /// Like [`Reader::cursor`], but for large one-time scans: it reads ahead and does not fill the block cache.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn bulk_cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.cursor(cf, from, to)
    }
    /// Returns the last key in `[from, to)` and its value.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn last(&self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, EngineError>;

    /// Returns the first `limit` keys in `[from, to)` and their values.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails.
    fn scan(&self, cf: Cf, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
        let mut cursor = self.cursor(cf, from, to)?;
        let mut out = Vec::new();
        while let Some((key, value)) = cursor.current() {
            if out.len() == limit {
                break;
            }
            out.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            cursor.advance()?;
        }
        Ok(out)
    }
}

/// A storage engine.
pub trait Engine: Reader + 'static {
    /// Applies a batch, which is readable on return. If `sync` is true, the batch and all earlier writes are also
    /// durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the write or the sync fails.
    fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), EngineError>;
    /// Makes all earlier writes durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the sync fails.
    fn sync(&self) -> Result<(), EngineError>;
    /// Records the length of RocksDB's `MANIFEST` file, so that truncation is detected at the next startup. Call it
    /// periodically. Engines without files do nothing.
    ///
    /// # Errors
    ///
    /// Returns an error if the record cannot be written.
    fn record_manifest_length(&self) -> Result<(), EngineError> {
        Ok(())
    }
    /// Returns a consistent point-in-time view. It prevents old data from being reclaimed, so drop it promptly.
    fn snapshot<'a>(&'a self) -> Box<dyn Reader + 'a>;
    /// Returns the size on disk in bytes.
    fn size(&self) -> u64;
    /// Returns the memory in bytes that holds recent writes and cached reads. It does not shrink when keys are deleted.
    fn cache_size(&self) -> u64 {
        0
    }
}
