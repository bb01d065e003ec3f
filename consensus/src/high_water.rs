//! A mark beside the engine that says: the log reached at least to here, and this server had voted in this term.
//!
//! The engine's write-ahead log recovers a prefix after a crash. A torn tail was never acknowledged, but damage in the
//! middle would silently drop everything after it, and Raft would count entries as stored that are gone, or vote twice in one
//! term. A log that ends before the mark has lost entries, and the server refuses to start.
//!
//! Two files say it. One is synced: soon after many entries have come since the last time, every few seconds while some have, and at the
//! end of the server. Never by the log writer: a file that is made, synced and renamed takes longer than the log's own sync, and every write
//! would wait. The other has the entries of each sync and each vote at once, and is synced a moment later ([`crate::log_note`]). The higher one
//! counts.

use crate::log_note::Note;
use hanse_state::engine::small_file;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use hanse_state::engine::small_file::sync_dir;

/// Entries since the last mark after which the next one is due.
pub const STRIDE: u64 = 4096;

/// First line of the file.
const HEADER: &str = "hanse log mark 1";
/// What the third line begins with.
const TERM: &str = "term ";

/// What must be there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// One more than the last entry; 0: nothing is known.
    pub next: u64,
    /// Of the newest vote.
    pub term: u64,
}

/// The mark of one group.
#[derive(Debug)]
pub struct HighWater {
    path: Option<PathBuf>,
    /// Entries known to be on disk: last index + 1.
    next: AtomicU64,
    /// Term of the newest vote on disk.
    term: AtomicU64,
    /// What the file says. Held while it is written, which nobody who has no need to waits for.
    written: Mutex<Mark>,
    /// `next` in the file.
    reached: AtomicU64,
    /// What is known, at once. Held for a write without a sync.
    note: Mutex<Option<Note>>,
}

impl HighWater {
    /// Reads the mark at `path`; a missing file is a mark of zero. Without a path nothing is kept (tests).
    pub fn open(path: Option<PathBuf>) -> io::Result<Self> {
        let written = path.as_deref().map(read).transpose()?.unwrap_or_default();
        let note = path.as_deref().map(|path| Note::open(&path.with_extension("note")));
        let (note, noted) = note.transpose()?.unzip();
        let noted = noted.unwrap_or_default();
        Ok(Self {
            path,
            next: AtomicU64::new(written.next.max(noted.next)),
            term: AtomicU64::new(written.term.max(noted.term)),
            written: Mutex::new(written),
            reached: AtomicU64::new(written.next),
            note: Mutex::new(note),
        })
    }

    /// What must be there.
    pub fn mark(&self) -> Mark {
        Mark {
            next: self.next.load(Ordering::SeqCst),
            term: self.term.load(Ordering::SeqCst),
        }
    }

    /// Entry `last` is on disk. Written with the next note, and synced with the next mark.
    pub fn advance(&self, last: u64) {
        self.next.store(last + 1, Ordering::SeqCst);
    }

    /// Notes what is known to be on disk. Does not wait for the disk.
    pub fn note(&self) {
        // Read under the lock: who writes last has seen all that others knew.
        if let Some(note) = self.note.lock().as_mut()
            && let Err(error) = note.write(self.mark())
            && !std::mem::replace(&mut note.failed, true)
        {
            tracing::warn!(%error, "how far the log is cannot be noted at once, only every few seconds");
        }
    }

    /// The note, if it changed since the last call. The caller syncs it, outside of the lock that the log writer takes.
    pub(crate) fn take_unsynced_note(&self) -> Option<Arc<File>> {
        self.note.lock().as_mut()?.take_unsynced()
    }

    /// Whether so many entries came since the last mark that there should be another.
    pub fn is_due(&self) -> bool {
        let reached = self.reached.load(Ordering::SeqCst);
        self.next.load(Ordering::SeqCst) >= reached.saturating_add(STRIDE)
    }

    /// A vote in this term is on disk. Noted, and synced with the next mark.
    pub fn voted(&self, term: u64) {
        self.term.fetch_max(term, Ordering::SeqCst);
        self.note();
    }

    /// Writes what is known to be on disk, if the file does not say it yet.
    pub fn settle(&self) -> io::Result<()> {
        let mut written = self.written.lock();
        let now = Mark {
            next: self.next.load(Ordering::SeqCst).max(written.next),
            term: self.term.load(Ordering::SeqCst),
        };
        self.write(&mut written, now)
    }

    /// The log is about to be cut so that it ends before `end`. Nothing may be on its way to the disk.
    pub fn lower(&self, end: u64) -> io::Result<()> {
        let mut written = self.written.lock();
        if self.next.fetch_min(end, Ordering::SeqCst) > end
            && let Some(note) = self.note.lock().as_mut()
        {
            note.write(self.mark())?;
            note.sync()?;
        }
        let now = Mark {
            next: written.next.min(end),
            ..*written
        };
        self.write(&mut written, now)
    }

    fn write(&self, written: &mut Mark, now: Mark) -> io::Result<()> {
        let Mark { next, term } = now;
        if *written == now {
            return Ok(());
        }
        if let Some(path) = &self.path {
            small_file::write(path, &format!("{HEADER}\n{next}\n{TERM}{term}\n"))?;
        }
        *written = now;
        self.reached.store(next, Ordering::SeqCst);
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<Mark> {
    let Some(text) = small_file::read(path)? else {
        return Ok(Mark::default());
    };
    let mut lines = text.lines();
    let next = (lines.next() == Some(HEADER))
        .then(|| lines.next().and_then(|line| line.parse().ok()))
        .flatten();
    let next = next.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not a log mark, or a damaged one"))?;
    // Earlier versions wrote none.
    let term = lines.next().and_then(|line| line.strip_prefix(TERM)?.parse().ok());
    Ok(Mark {
        next,
        term: term.unwrap_or(0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_mark_survives_and_goes_down_before_a_cut() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("group-0.mark");
        // What is there whatever the system still had in memory.
        let synced = || read(&path).unwrap();
        let next = || synced().next;
        let mark = HighWater::open(Some(path.clone())).unwrap();
        assert_eq!(mark.mark(), Mark::default());
        let advance = |last: u64| {
            mark.advance(last);
            if mark.is_due() {
                mark.settle().unwrap();
            }
        };
        advance(STRIDE - 2);
        assert_eq!(next(), 0, "a stride is not full");
        mark.advance(STRIDE - 1);
        assert_eq!(next(), 0, "the log writer does not sync it");
        advance(STRIDE - 1);
        assert_eq!(next(), STRIDE);
        mark.lower(STRIDE + 5).unwrap();
        assert_eq!(next(), STRIDE, "a cut above the mark leaves it");
        mark.lower(7).unwrap();
        assert_eq!(next(), 7);
        advance(7 + STRIDE);
        assert_eq!(next(), 8 + STRIDE);
        advance(20 + STRIDE);
        mark.voted(9);
        mark.voted(8);
        assert_eq!(next(), 8 + STRIDE, "a stride is not full");
        mark.settle().unwrap();
        let settled = Mark {
            next: 21 + STRIDE,
            term: 9,
        };
        assert_eq!(synced(), settled);
        mark.lower(5).unwrap();
        mark.settle().unwrap();
        assert_eq!(
            synced(),
            Mark { next: 5, term: 9 },
            "what was cut is not called for again"
        );
    }

    #[test]
    fn what_a_process_knew_at_its_end_is_there_without_a_sync() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("group-0.mark");
        let open = || HighWater::open(Some(path.clone())).unwrap();
        let mark = open();
        mark.voted(3);
        mark.advance(20);
        mark.note();
        assert_eq!(open().mark(), Mark { next: 21, term: 3 });
        mark.lower(11).unwrap();
        assert_eq!(open().mark(), Mark { next: 11, term: 3 });
        open().settle().unwrap();
        fs::remove_file(path.with_extension("note")).unwrap();
        assert_eq!(open().mark(), Mark { next: 11, term: 3 }, "by the synced one alone");
    }

    #[test]
    fn the_note_is_synced_once_for_what_is_new_and_not_while_the_log_rests() {
        let dir = tempfile::tempdir().unwrap();
        let mark = HighWater::open(Some(dir.path().join("group-0.mark"))).unwrap();
        let synced_after = |last| {
            mark.advance(last);
            mark.note();
            mark.take_unsynced_note().is_some()
        };
        assert_eq!([1, 1, 2, 2].map(synced_after), [true, false, true, false]);
        mark.voted(2);
        assert!(synced_after(2));
    }

    #[test]
    fn marks_of_earlier_versions_are_read_and_damaged_ones_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("group-0.mark");
        fs::write(&path, "hanse log mark 1\n77\n").unwrap();
        let open = || HighWater::open(Some(path.clone()));
        assert_eq!(open().unwrap().mark(), Mark { next: 77, term: 0 });
        fs::write(&path, "garbage\n").unwrap();
        assert_eq!(open().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
