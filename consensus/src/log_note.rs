//! How far a log is, to its last sync: a few bytes that are written over after each one, and synced themselves a moment later.
//!
//! The system keeps them when the process ends, however it ends. After a loss of power they may be older than the log, never newer, as
//! they are written after the log's sync. Where they are damaged, the mark beside them holds ([`crate::high_water`]).

use crate::high_water::{Mark, sync_dir};
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// Index, term, and both again with every bit turned.
const LEN: usize = 32;

/// The open file.
#[derive(Debug)]
pub(crate) struct Note {
    file: Arc<File>,
    says: Mark,
    unsynced: bool,
    /// It could not be written once, and that was told.
    pub(crate) failed: bool,
}

fn encode(mark: Mark) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    let words = [mark.next, mark.term, !mark.next, !mark.term];
    for (place, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
        *place = word.to_be_bytes();
    }
    bytes
}

/// Nothing if they are not as they were written. That is no reason to stop: the note is there to find damage elsewhere.
fn decode(bytes: &[u8]) -> Option<Mark> {
    let &[next, term, _, _] = bytes.as_chunks().0 else {
        return None;
    };
    let mark = Mark {
        next: u64::from_be_bytes(next),
        term: u64::from_be_bytes(term),
    };
    (bytes == encode(mark)).then_some(mark)
}

impl Note {
    /// Opens the note at `path`, or makes one, and says what is in it.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, Mark)> {
        let is_new = !path.try_exists()?;
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        if is_new {
            sync_dir(path)?;
        }
        let mut found = Vec::new();
        (&mut file).take(LEN as u64 + 1).read_to_end(&mut found)?;
        let says = decode(&found).unwrap_or_default();
        let note = Self {
            file: Arc::new(file),
            says,
            // A killed process may have left it so.
            unsynced: true,
            failed: false,
        };
        Ok((note, says))
    }

    /// Nothing is written where nothing is new: other groups' syncs lead here too.
    pub(crate) fn write(&mut self, mark: Mark) -> io::Result<()> {
        if mark != self.says {
            self.file.write_all_at(&encode(mark), 0)?;
            self.says = mark;
            self.unsynced = true;
        }
        Ok(())
    }

    /// The file, if it was written since the last call.
    pub(crate) fn take_unsynced(&mut self) -> Option<Arc<File>> {
        std::mem::take(&mut self.unsynced).then(|| Arc::clone(&self.file))
    }

    /// Before less is true than was written.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_note_is_whole_or_says_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("note");
        let says = || Note::open(&path).unwrap().1;
        assert_eq!(says(), Mark::default());
        let mark = Mark { next: 70_000, term: 9 };
        Note::open(&path).unwrap().0.write(Mark { next: 5, term: 3 }).unwrap();
        Note::open(&path).unwrap().0.write(mark).unwrap();
        assert_eq!(says(), mark);
        for bit in 0..LEN * 8 {
            let mut bytes = encode(mark);
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, bytes).unwrap();
            assert_eq!(says(), Mark::default(), "bit {bit}");
        }
        for end in 0..LEN {
            fs::write(&path, &encode(mark)[..end]).unwrap();
            assert_eq!(says(), Mark::default(), "cut at {end}");
        }
    }
}
