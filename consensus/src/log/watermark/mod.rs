//! The log watermark: a record, outside the engine, of the index that the log has reached and the term of the last
//! vote.
//!
//! After a crash the engine recovers a prefix of its write-ahead log. A torn tail was never acknowledged, but
//! corruption in the middle silently drops everything after it. Raft would then count lost entries as stored, or vote
//! twice in one term. If the log ends before the watermark, it has lost entries and the server refuses to start.
//!
//! The watermark is stored in two files, and the higher value counts:
//!
//! - The checkpoint file (`.mark`) is replaced atomically: soon after many new entries, every few seconds after a few,
//!   and at shutdown. The log writer never does this, because creating, syncing and renaming a file is slower than the
//!   log's own sync and would delay every write.
//! - The live file (`.note`) is overwritten after every log sync and vote, and synced shortly afterwards
//!   ([`crate::log::watermark::live_file`]).

mod live_file;

use crate::log::watermark::live_file::LiveFile;
use hanse_state::engine::marker_file;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of new entries after which a checkpoint is due.
pub const CHECKPOINT_ENTRIES: u64 = 4096;

/// First line of the checkpoint file.
const HEADER: &str = "hanse log mark 1";
/// Prefix of the third line.
const TERM_PREFIX: &str = "term ";

/// Log position and vote term that are known to be durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurablePosition {
    /// Index of the last entry plus one, or 0 if unknown.
    pub next_index: u64,
    /// Term of the latest vote.
    pub term: u64,
}

/// The log watermark of one group.
#[derive(Debug)]
pub struct LogWatermark {
    path: Option<PathBuf>,
    /// Index of the last durable entry, plus one.
    next_index: AtomicU64,
    /// Term of the latest durable vote.
    term: AtomicU64,
    /// Content of the checkpoint file. The lock is held while the file is written, so the write path must not take it.
    checkpointed: Mutex<DurablePosition>,
    /// Copy of the checkpoint's `next_index` that can be read without the lock.
    checkpointed_next_index: AtomicU64,
    /// The live file. The lock is held for a write, but normally not for a sync.
    live_file: Mutex<Option<LiveFile>>,
}

impl LogWatermark {
    /// Opens the watermark at `path`. A missing file means zero. Without a path nothing is stored, which is useful in
    /// tests.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be opened or the checkpoint file is corrupt.
    pub fn open(path: Option<PathBuf>) -> io::Result<Self> {
        let checkpointed = path.as_deref().map(read_checkpoint).transpose()?.unwrap_or_default();
        let live_file = path.as_deref().map(|path| LiveFile::open(&path.with_extension("note")));
        let (live_file, live) = live_file.transpose()?.unzip();
        let live = live.unwrap_or_default();
        Ok(Self {
            path,
            next_index: AtomicU64::new(checkpointed.next_index.max(live.next_index)),
            term: AtomicU64::new(checkpointed.term.max(live.term)),
            checkpointed: Mutex::new(checkpointed),
            checkpointed_next_index: AtomicU64::new(checkpointed.next_index),
            live_file: Mutex::new(live_file),
        })
    }

    /// Returns the current watermark.
    pub fn position(&self) -> DurablePosition {
        DurablePosition {
            next_index: self.next_index.load(Ordering::SeqCst),
            term: self.term.load(Ordering::SeqCst),
        }
    }

    /// Records in memory that entry `last` is durable. The files are updated later.
    pub fn advance(&self, last: u64) {
        self.next_index.store(last + 1, Ordering::SeqCst);
    }

    /// Writes the current watermark to the live file, without syncing it.
    pub fn update_live_file(&self) {
        // Read the watermark under the lock, so that the last writer stores the latest value.
        if let Some(live_file) = self.live_file.lock().as_mut()
            && let Err(error) = live_file.write(self.position())
            && !std::mem::replace(&mut live_file.failed, true)
        {
            tracing::warn!(%error, "cannot update the live log watermark; falling back to a checkpoint every few seconds");
        }
    }

    /// Returns the live file if it has changed since the last call. The caller syncs it without holding the log
    /// writer's lock.
    pub(crate) fn take_unsynced_file(&self) -> Option<Arc<File>> {
        self.live_file.lock().as_mut()?.take_unsynced()
    }

    /// Returns true if enough entries have been appended to warrant a new checkpoint.
    pub fn is_checkpoint_due(&self) -> bool {
        let checkpointed_next_index = self.checkpointed_next_index.load(Ordering::SeqCst);
        self.next_index.load(Ordering::SeqCst) >= checkpointed_next_index.saturating_add(CHECKPOINT_ENTRIES)
    }

    /// Records that a vote in `term` is durable, and updates the live file.
    pub fn record_vote(&self, term: u64) {
        self.term.fetch_max(term, Ordering::SeqCst);
        self.update_live_file();
    }

    /// Writes the current watermark to the checkpoint file, if it has changed.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written.
    pub fn checkpoint(&self) -> io::Result<()> {
        let mut checkpointed = self.checkpointed.lock();
        let position = DurablePosition {
            next_index: self.next_index.load(Ordering::SeqCst).max(checkpointed.next_index),
            term: self.term.load(Ordering::SeqCst),
        };
        self.write_checkpoint(&mut checkpointed, position)
    }

    /// Lowers the watermark before the log is truncated at `end` (exclusive). No appends may be in flight.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be written.
    pub fn lower(&self, end: u64) -> io::Result<()> {
        let mut checkpointed = self.checkpointed.lock();
        if self.next_index.fetch_min(end, Ordering::SeqCst) > end
            && let Some(live_file) = self.live_file.lock().as_mut()
        {
            live_file.write(self.position())?;
            live_file.sync()?;
        }
        let position = DurablePosition {
            next_index: checkpointed.next_index.min(end),
            ..*checkpointed
        };
        self.write_checkpoint(&mut checkpointed, position)
    }

    fn write_checkpoint(&self, checkpointed: &mut DurablePosition, position: DurablePosition) -> io::Result<()> {
        let DurablePosition { next_index, term } = position;
        if *checkpointed == position {
            return Ok(());
        }

        if let Some(path) = &self.path {
            marker_file::write(path, &format!("{HEADER}\n{next_index}\n{TERM_PREFIX}{term}\n"))?;
        }
        *checkpointed = position;
        self.checkpointed_next_index.store(next_index, Ordering::SeqCst);
        Ok(())
    }
}

fn read_checkpoint(path: &Path) -> io::Result<DurablePosition> {
    let Some(text) = marker_file::read(path)? else {
        return Ok(DurablePosition::default());
    };

    parse_checkpoint(&text)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "invalid or damaged log watermark"))
}

fn parse_checkpoint(text: &str) -> Option<DurablePosition> {
    let mut lines = text.lines();
    if lines.next()? != HEADER {
        return None;
    }

    let next_index = lines.next()?.parse().ok()?;
    let term = lines.next()?.strip_prefix(TERM_PREFIX)?.parse().ok()?;
    Some(DurablePosition { next_index, term })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn watermark_persists_and_is_lowered_before_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("group-0.mark");
        // Reads only the checkpoint file, which survives a power loss.
        let synced = || read_checkpoint(&path).unwrap();
        let next_index = || synced().next_index;
        let watermark = LogWatermark::open(Some(path.clone())).unwrap();
        assert_eq!(watermark.position(), DurablePosition::default());
        let advance = |last: u64| {
            watermark.advance(last);
            if watermark.is_checkpoint_due() {
                watermark.checkpoint().unwrap();
            }
        };
        advance(CHECKPOINT_ENTRIES - 2);
        assert_eq!(next_index(), 0, "no checkpoint is due yet");
        watermark.advance(CHECKPOINT_ENTRIES - 1);
        assert_eq!(next_index(), 0, "the log writer does not sync it");
        advance(CHECKPOINT_ENTRIES - 1);
        assert_eq!(next_index(), CHECKPOINT_ENTRIES);
        watermark.lower(CHECKPOINT_ENTRIES + 5).unwrap();
        assert_eq!(
            next_index(),
            CHECKPOINT_ENTRIES,
            "a truncation above the watermark does not lower it"
        );
        watermark.lower(7).unwrap();
        assert_eq!(next_index(), 7);
        advance(7 + CHECKPOINT_ENTRIES);
        assert_eq!(next_index(), 8 + CHECKPOINT_ENTRIES);
        advance(20 + CHECKPOINT_ENTRIES);
        watermark.record_vote(9);
        watermark.record_vote(8);
        assert_eq!(next_index(), 8 + CHECKPOINT_ENTRIES, "no checkpoint is due yet");
        watermark.checkpoint().unwrap();
        let expected = DurablePosition {
            next_index: 21 + CHECKPOINT_ENTRIES,
            term: 9,
        };
        assert_eq!(synced(), expected);
        watermark.lower(5).unwrap();
        watermark.checkpoint().unwrap();
        assert_eq!(
            synced(),
            DurablePosition { next_index: 5, term: 9 },
            "truncated entries are not expected again"
        );
    }

    #[test]
    fn live_file_survives_a_process_exit_without_sync() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("group-0.mark");
        let open = || LogWatermark::open(Some(path.clone())).unwrap();
        let watermark = open();
        watermark.record_vote(3);
        watermark.advance(20);
        watermark.update_live_file();
        assert_eq!(
            open().position(),
            DurablePosition {
                next_index: 21,
                term: 3
            }
        );
        watermark.lower(11).unwrap();
        assert_eq!(
            open().position(),
            DurablePosition {
                next_index: 11,
                term: 3
            }
        );
        open().checkpoint().unwrap();
        fs::remove_file(path.with_extension("note")).unwrap();
        assert_eq!(
            open().position(),
            DurablePosition {
                next_index: 11,
                term: 3
            },
            "the checkpoint file alone applies"
        );
    }

    #[test]
    fn live_file_is_synced_only_after_changes() {
        let dir = tempfile::tempdir().unwrap();
        let watermark = LogWatermark::open(Some(dir.path().join("group-0.mark"))).unwrap();
        let synced_after = |last| {
            watermark.advance(last);
            watermark.update_live_file();
            watermark.take_unsynced_file().is_some()
        };
        assert_eq!([1, 1, 2, 2].map(synced_after), [true, false, true, false]);
        watermark.record_vote(2);
        assert!(synced_after(2));
    }

    #[test]
    fn corrupt_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("group-0.mark");
        let open = || LogWatermark::open(Some(path.clone()));
        fs::write(&path, "garbage\n").unwrap();
        assert_eq!(open().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
