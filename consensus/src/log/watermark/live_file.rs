//! The live file of the log watermark. It is overwritten after every log sync, and synced shortly afterwards.
//!
//! The page cache preserves it across any process exit. After a power loss it may lag behind the log, but it is never
//! ahead, because it is written after the log's sync. If it is corrupt, the checkpoint file applies
//! ([`crate::log::watermark`]).

use crate::log::watermark::DurablePosition;
use hanse_os::fs::sync_parent_dir;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// File size: the index and the term, followed by their bitwise complements.
const FILE_BYTES: usize = 32;

/// The open live file.
#[derive(Debug)]
pub(crate) struct LiveFile {
    file: Arc<File>,
    stored: DurablePosition,
    unsynced: bool,
    /// True once a write has failed and the failure was logged.
    pub(crate) failed: bool,
}

fn encode(position: DurablePosition) -> [u8; FILE_BYTES] {
    let mut bytes = [0; FILE_BYTES];
    let words = [position.next_index, position.term, !position.next_index, !position.term];
    for (slot, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
        *slot = word.to_be_bytes();
    }
    bytes
}

/// Returns `None` if the bytes are corrupt. That is not fatal, because this file only serves to detect corruption
/// elsewhere.
fn decode(bytes: &[u8]) -> Option<DurablePosition> {
    let &[next, term, _, _] = bytes.as_chunks().0 else {
        return None;
    };
    let position = DurablePosition {
        next_index: u64::from_be_bytes(next),
        term: u64::from_be_bytes(term),
    };
    (bytes == encode(position)).then_some(position)
}

impl LiveFile {
    /// Opens or creates the file at `path`, and returns it with its content.
    pub(crate) fn open(path: &Path) -> io::Result<(Self, DurablePosition)> {
        let is_new = !path.try_exists()?;
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        if is_new {
            sync_parent_dir(path)?;
        }

        let mut content = Vec::new();
        (&mut file).take(FILE_BYTES as u64 + 1).read_to_end(&mut content)?;
        let stored = decode(&content).unwrap_or_default();

        let live_file = Self {
            file: Arc::new(file),
            stored,
            // A killed process may have left it unsynced.
            unsynced: true,
            failed: false,
        };
        Ok((live_file, stored))
    }

    /// Writes `position` if it has changed. This is also called after the syncs of other groups.
    pub(crate) fn write(&mut self, position: DurablePosition) -> io::Result<()> {
        if position != self.stored {
            self.file.write_all_at(&encode(position), 0)?;
            self.stored = position;
            self.unsynced = true;
        }
        Ok(())
    }

    /// Returns the file if it has been written since the last call.
    pub(crate) fn take_unsynced(&mut self) -> Option<Arc<File>> {
        std::mem::take(&mut self.unsynced).then(|| Arc::clone(&self.file))
    }

    /// Syncs the file. Required before the log is truncated below the stored position.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn corrupt_or_truncated_file_reads_as_zero() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("note");
        let stored = || LiveFile::open(&path).unwrap().1;
        assert_eq!(stored(), DurablePosition::default());
        let position = DurablePosition {
            next_index: 70_000,
            term: 9,
        };
        LiveFile::open(&path)
            .unwrap()
            .0
            .write(DurablePosition { next_index: 5, term: 3 })
            .unwrap();
        LiveFile::open(&path).unwrap().0.write(position).unwrap();
        assert_eq!(stored(), position);
        for bit in 0..FILE_BYTES * 8 {
            let mut bytes = encode(position);
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, bytes).unwrap();
            assert_eq!(stored(), DurablePosition::default(), "bit {bit}");
        }
        for end in 0..FILE_BYTES {
            fs::write(&path, &encode(position)[..end]).unwrap();
            assert_eq!(stored(), DurablePosition::default(), "truncated at {end}");
        }
    }
}
