//! Distinguishes a flipped bit near the end of RocksDB's write-ahead log (WAL) from a torn write.
//!
//! RocksDB treats the first record with a bad checksum as the end of the log, and drops it and everything after it. The
//! bytes after that record prove nothing, because WAL files are recycled. The checksum does: a CRC is linear, so the
//! mismatch shows whether a single flipped bit explains it.
//!
//! The bit is not corrected. A torn record of `n` bits looks like a single-bit error with probability `n` / 2^32, and
//! would then be served. A torn record that lacks only a byte or two at a sector boundary may also differ in exactly
//! one bit, in which case startup fails unnecessarily.
//!
//! The format is that of recyclable records in "Write Ahead Log File Format" in the RocksDB wiki. The tests use files
//! written by RocksDB itself.

use super::bit_flip::is_single_bit_error;
use crc32c::{crc32c, crc32c_append};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Block size. Records never cross a block boundary, and a remainder too short for a header is padded with zeros.
pub(super) const BLOCK_SIZE: usize = 32 << 10;
/// Size of a record header: checksum (4 bytes), payload length (2), type (1) and log number (4).
const HEADER_SIZE: usize = 11;
/// Offset in the header where the checksummed data starts. It extends to the end of the payload.
const CHECKSUM_START: usize = 6;
/// Constant that RocksDB adds to the rotated checksum before storing it.
const CHECKSUM_MASK_DELTA: u32 = 0xa282_ead8;
/// Files are checked newest first until this many valid bytes have been read. The loss of older writes is detected by
/// other checks.
const MAX_CHECKED_BYTES: usize = 32 << 20;

/// The offset at which a file's valid records end, and the reason.
#[derive(Debug, PartialEq, Eq)]
enum LogEnd {
    /// The end of the file, or data that may never have been completely written.
    Clean(usize),
    /// A record that is valid except for one flipped bit.
    BitFlip(usize),
}

/// Returns the location of a flipped bit in the WAL, if there is one. Call it before opening the store in `dir`.
pub(super) fn detect_bit_flip(dir: &Path) -> io::Result<Option<String>> {
    let mut valid_bytes = 0;
    for (number, path) in wal_files(dir)?.into_iter().rev() {
        match find_end(File::open(&path)?, number)? {
            LogEnd::Clean(bytes) if valid_bytes + bytes >= MAX_CHECKED_BYTES => break,
            LogEnd::Clean(bytes) => valid_bytes += bytes,
            LogEnd::BitFlip(at) => {
                let path = path.display();
                return Ok(Some(format!("a bit is flipped in the record at byte {at} of {path}")));
            }
        }
    }
    Ok(None)
}

/// Returns the WAL files with their numbers, oldest first.
fn wal_files(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".log")?.parse().ok();
    let mut logs = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if let Some(number) = number(&path) {
            logs.push((number, path));
        }
    }
    logs.sort();
    Ok(logs)
}

fn find_end(mut file: impl Read, log: u64) -> io::Result<LogEnd> {
    let mut block = Vec::with_capacity(BLOCK_SIZE);
    let mut at = 0;
    // RocksDB also stops at corrupt padding. Padding is written with the next record, so it counts only if that record
    // is valid.
    let mut flipped_padding = None;
    loop {
        block.clear();
        file.by_ref().take(BLOCK_SIZE as u64).read_to_end(&mut block)?;

        let mut rest = block.as_slice();
        while let Some((header, after)) = rest.split_first_chunk() {
            let length = match check_record(*header, after, log) {
                Some(RecordCheck { length, syndrome: 0 }) => length,
                _ if has_single_bit_error(*header, after, log) => return Ok(LogEnd::BitFlip(at)),
                _ => return Ok(LogEnd::Clean(at)),
            };
            if let Some(padding) = flipped_padding {
                return Ok(LogEnd::BitFlip(padding));
            }
            rest = &after[length..];
            at += HEADER_SIZE + length;
        }

        if block.len() < BLOCK_SIZE {
            return Ok(LogEnd::Clean(at));
        }
        let padding_bits: u32 = rest.iter().map(|byte| byte.count_ones()).sum();
        flipped_padding = (padding_bits == 1).then_some(at);
        at += rest.len();
    }
}

struct RecordCheck {
    /// Payload length in bytes.
    length: usize,
    /// XOR of the stored and the computed checksum.
    syndrome: u32,
}

/// Checks a record. Returns `None` if the header belongs to another log or its length exceeds the available bytes.
fn check_record(header: [u8; HEADER_SIZE], after: &[u8], log: u64) -> Option<RecordCheck> {
    let [c0, c1, c2, c3, l0, l1, _, number @ ..] = header;
    let length = usize::from(u16::from_le_bytes([l0, l1]));
    let payload = after.get(..length).filter(|_| log.to_le_bytes().starts_with(&number))?;
    let syndrome = unmask([c0, c1, c2, c3]) ^ crc32c_append(crc32c(&header[CHECKSUM_START..]), payload);
    Some(RecordCheck { length, syndrome })
}

/// Decodes the checksum of a record header.
pub(super) fn unmask(stored: [u8; 4]) -> u32 {
    u32::from_le_bytes(stored)
        .wrapping_sub(CHECKSUM_MASK_DELTA)
        .rotate_left(15)
}

/// Returns true if flipping one bit would make the record valid.
fn has_single_bit_error(header: [u8; HEADER_SIZE], after: &[u8], log: u64) -> bool {
    let in_header = |bit: usize| {
        let mut flipped = header;
        flipped[bit / 8] ^= 1 << (bit % 8);
        check_record(flipped, after, log).is_some_and(|checked| checked.syndrome == 0)
    };
    let in_payload = |checked: RecordCheck| is_single_bit_error(checked.syndrome, checked.length);
    (0..HEADER_SIZE * 8).any(in_header) || check_record(header, after, log).is_some_and(in_payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Cf, Engine, RocksEngine, RocksOptions, WriteBatch};
    use hanse_base::rng::{Rng, SeededRng};

    const SECTOR: usize = 512;

    /// Opens the store in `dir`, writes values of the given sizes, and returns the WAL's number and contents.
    fn write_wal(dir: &Path, sizes: &[usize]) -> (u64, Vec<u8>) {
        let engine = RocksEngine::open(dir, &RocksOptions::default()).unwrap();
        let (number, path) = wal_files(dir).unwrap().pop().unwrap();
        let rng = SeededRng::new(number);
        for size in sizes {
            let mut value = vec![0; *size];
            rng.fill(&mut value);
            let mut batch = WriteBatch::new();
            batch.put(Cf::Log, "a", value);
            engine.write(batch, true).unwrap();
        }
        (number, fs::read(path).unwrap())
    }

    #[test]
    fn bit_flip_in_header_payload_or_padding_is_detected() {
        let fresh = |sizes: &[usize]| write_wal(tempfile::tempdir().unwrap().path(), sizes);
        let overhead = fresh(&[20_000]).1.len() - 20_000;
        let padding = HEADER_SIZE - 1;
        let (number, mut log) = fresh(&[BLOCK_SIZE - overhead - padding, 0, 40]);
        assert_eq!(log[BLOCK_SIZE - padding..BLOCK_SIZE], [0; HEADER_SIZE - 1]);
        assert_eq!(find_end(&log[..], number).unwrap(), LogEnd::Clean(log.len()));
        let bits = (0..(HEADER_SIZE + 1) * 8).chain((BLOCK_SIZE - padding - 1) * 8..log.len() * 8);
        // Simulate stale data in a recycled file.
        log.extend([0x5a; 100]);
        for bit in bits {
            log[bit / 8] ^= 1 << (bit % 8);
            let found = find_end(&log[..], number).unwrap();
            assert!(
                matches!(found, LogEnd::BitFlip(at) if at <= bit / 8),
                "bit {bit}: {found:?}"
            );
            log[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn torn_writes_are_not_reported_as_damage() {
        let dir = tempfile::tempdir().unwrap();
        let sizes = [100, 3000, 700, 40_000, 20, 900];
        let (_, older) = write_wal(dir.path(), &[sizes, sizes].concat());
        let (number, log) = write_wal(dir.path(), &sizes);
        for before in [vec![0; older.len()], older] {
            for from in (0..log.len()).step_by(SECTOR) {
                let to = (from + SECTOR).min(log.len());
                let cases = [
                    ("cut", log[..from].to_vec()),
                    ("not written on", [&log[..from], &before[from..]].concat()),
                    (
                        "a sector left out",
                        [&log[..from], &before[from..to], &log[to..]].concat(),
                    ),
                ];
                for (what, torn) in cases {
                    let found = find_end(&torn[..], number).unwrap();
                    assert!(
                        matches!(found, LogEnd::Clean(at) if at <= from),
                        "{what} at {from}: {found:?}"
                    );
                }
            }
        }
    }
}
