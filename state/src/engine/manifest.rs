//! Detects truncation of RocksDB's manifest by recording its minimum length in a separate marker file.
//!
//! RocksDB treats a truncated manifest as complete. It deletes the SST files that the manifest no longer lists and
//! serves the remaining data. A damaged record header can look like the end of the file, with the same result.

use super::marker_file;
use super::wal::{BLOCK_SIZE, unmask};
use crc32c::{crc32c, crc32c_append};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Name of the marker file in the store's directory.
const MARK_FILE: &str = "manifest.mark";
/// First line of the marker file.
const HEADER: &str = "hanse manifest mark 1";
/// Name of the RocksDB file that points to the active manifest.
const CURRENT_FILE: &str = "CURRENT";

/// Number and length of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ManifestMark {
    /// File number. Later manifests have higher numbers.
    number: u64,
    bytes: u64,
}

/// Returns the path and number of the active manifest, or `None` in an empty directory.
fn active_manifest(dir: &Path) -> io::Result<Option<(PathBuf, u64)>> {
    let name = match fs::read_to_string(dir.join(CURRENT_FILE)) {
        Ok(name) => name,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let number = name
        .trim_end()
        .strip_prefix("MANIFEST-")
        .and_then(|number| number.parse().ok());
    let damaged = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{CURRENT_FILE} does not name a manifest"),
        )
    };
    Ok(Some((dir.join(name.trim_end()), number.ok_or_else(damaged)?)))
}

fn read_mark(dir: &Path) -> io::Result<ManifestMark> {
    let Some(text) = marker_file::read(&dir.join(MARK_FILE))? else {
        return Ok(ManifestMark::default());
    };

    parse_mark(&text).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{MARK_FILE} is malformed")))
}

fn parse_mark(text: &str) -> Option<ManifestMark> {
    let mut lines = text.lines();
    if lines.next()? != HEADER {
        return None;
    }

    let number = lines.next()?.parse().ok()?;
    let bytes = lines.next()?.parse().ok()?;
    Some(ManifestMark { number, bytes })
}

/// Returns the number of bytes before the first invalid record. Records are those of the WAL, without a log number.
fn valid_length(mut file: impl Read) -> io::Result<u64> {
    let mut block = Vec::with_capacity(BLOCK_SIZE);
    let mut end = 0;
    loop {
        block.clear();
        end += file.by_ref().take(BLOCK_SIZE as u64).read_to_end(&mut block)? as u64;
        let mut rest = block.as_slice();
        while let Some((&[checksum @ .., l0, l1, kind], after)) = rest.split_first_chunk::<7>() {
            match after.split_at_checked(usize::from(u16::from_le_bytes([l0, l1]))) {
                Some((payload, next)) if unmask(checksum) == crc32c_append(crc32c(&[kind]), payload) => rest = next,
                _ => return Ok(end - rest.len() as u64),
            }
        }
        if block.len() < BLOCK_SIZE {
            return Ok(end);
        }
    }
}

/// Returns a description of the damage if the manifest is older or shorter than recorded. Call it before opening the
/// store in `dir`.
pub(super) fn detect_truncation(dir: &Path) -> io::Result<Option<String>> {
    let mark = read_mark(dir)?;
    let now = match active_manifest(dir)? {
        Some((path, number)) => ManifestMark {
            number,
            bytes: valid_length(File::open(path)?)?,
        },
        None => ManifestMark::default(),
    };
    Ok((now < mark).then(|| {
        format!(
            "its manifest is number {} with {} valid bytes, but was previously number {} with {} bytes",
            now.number, now.bytes, mark.number, mark.bytes
        )
    }))
}

/// Records the manifest's current number and length, if they have changed.
pub(super) fn update_mark(dir: &Path) -> io::Result<()> {
    let Some((path, number)) = active_manifest(dir)? else {
        return Ok(());
    };

    let bytes = fs::metadata(&path)?.len();
    let now = ManifestMark { number, bytes };
    if read_mark(dir).is_ok_and(|mark| mark == now) {
        return Ok(());
    }

    // Sync first. Otherwise a power failure could leave the manifest shorter than the recorded length.
    File::open(&path)?.sync_all()?;
    marker_file::write(&dir.join(MARK_FILE), &format!("{HEADER}\n{number}\n{bytes}\n"))
}
