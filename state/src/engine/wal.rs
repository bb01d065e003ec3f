//! Tells a flipped bit near the end of RocksDB's write-ahead log from a write that was not finished.
//!
//! RocksDB takes the first record with a wrong checksum for the log's end and drops it with all that follows. What lies behind the end
//! says nothing, for log files are used again. The checksum does: a CRC is linear, so how it is wrong shows whether one bit explains it.
//!
//! The bit is not put right. A torn record of `n` bits looks the same in `n` of 2^32 cases, and would then be served. One that lacks just
//! a byte or two at a sector's edge may also differ in one bit from what lay there: the start is then refused without need.
//!
//! Format: "Write Ahead Log File Format" in RocksDB's wiki, the recyclable records. The tests read what RocksDB itself wrote.

use super::crc32c;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// No record crosses a multiple of this; zeros fill what is too short for a header.
const BLOCK: usize = 32 << 10;
/// Checksum (4 bytes), length of the payload (2), type (1), number of the log (4).
const HEADER: usize = 11;
/// The checksum covers the header from here on, and the payload.
const COVERED: usize = 6;
/// Checksums are stored rotated, and this is added.
const MASK: u32 = 0xa282_ead8;
/// Files are read, the newest first, until so many bytes were whole. Whatever is older than a moment is missed by those who wrote it.
const RECENT: usize = 32 << 20;

/// Where the whole records of a file end, and why.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// Nothing follows, or something that may never have been written.
    Open(usize),
    /// What follows is whole but for one bit.
    Flipped(usize),
}

/// Before the store in `dir` is opened: where its log has a flipped bit, if it has one.
pub(super) fn fault(dir: &Path) -> io::Result<Option<String>> {
    let mut whole = 0;
    for (number, path) in logs(dir)?.into_iter().rev() {
        match end(File::open(&path)?, number)? {
            End::Open(bytes) if whole + bytes >= RECENT => break,
            End::Open(bytes) => whole += bytes,
            End::Flipped(at) => {
                let path = path.display();
                return Ok(Some(format!("a bit is flipped in the record at byte {at} of {path}")));
            }
        }
    }
    Ok(None)
}

/// The log files with their numbers, the oldest first.
fn logs(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(".log")?.parse().ok();
    let mut logs = Vec::new();
    for entry in entries {
        let path = entry?.path();
        logs.extend(number(&path).map(|number| (number, path)));
    }
    logs.sort();
    Ok(logs)
}

fn end(mut file: impl Read, log: u64) -> io::Result<End> {
    let mut block = Vec::with_capacity(BLOCK);
    let mut at = 0;
    // RocksDB stops at that too. It is written with the next record, so only that one shows that it was written at all.
    let mut flipped_padding = None;
    loop {
        block.clear();
        file.by_ref().take(BLOCK as u64).read_to_end(&mut block)?;
        let mut rest = block.as_slice();
        while let Some((header, after)) = rest.split_first_chunk() {
            let length = match check(*header, after, log) {
                Some(Checked { length, syndrome: 0 }) => length,
                _ if lacks_one_bit(*header, after, log) => return Ok(End::Flipped(at)),
                _ => return Ok(End::Open(at)),
            };
            if let Some(padding) = flipped_padding {
                return Ok(End::Flipped(padding));
            }
            rest = &after[length..];
            at += HEADER + length;
        }
        if block.len() < BLOCK {
            return Ok(End::Open(at));
        }
        flipped_padding = (rest.iter().map(|byte| byte.count_ones()).sum::<u32>() == 1).then_some(at);
        at += rest.len();
    }
}

struct Checked {
    /// Bytes of the payload.
    length: usize,
    /// The bits in which the stored checksum differs from the right one.
    syndrome: u32,
}

/// Nothing if the header is of another log, or names more bytes than there are.
fn check(header: [u8; HEADER], after: &[u8], log: u64) -> Option<Checked> {
    let [c0, c1, c2, c3, l0, l1, _, number @ ..] = header;
    let length = usize::from(u16::from_le_bytes([l0, l1]));
    let payload = after.get(..length).filter(|_| log.to_le_bytes().starts_with(&number))?;
    let stored = u32::from_le_bytes([c0, c1, c2, c3]).wrapping_sub(MASK).rotate_left(15);
    let syndrome = stored ^ crc32c::extend(crc32c::extend(0, &header[COVERED..]), payload);
    Some(Checked { length, syndrome })
}

/// Whether a record would be whole with one of its bits turned.
fn lacks_one_bit(header: [u8; HEADER], after: &[u8], log: u64) -> bool {
    let in_header = |bit: usize| {
        let mut turned = header;
        turned[bit / 8] ^= 1 << (bit % 8);
        check(turned, after, log).is_some_and(|checked| checked.syndrome == 0)
    };
    let in_payload = |checked: Checked| crc32c::one_bit_explains(checked.syndrome, checked.length);
    (0..HEADER * 8).any(in_header) || check(header, after, log).is_some_and(in_payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Cf, Engine, RocksEngine, RocksOptions, WriteBatch};
    use hanse_runtime::rng::{Rng, SeededRng};

    const SECTOR: usize = 512;

    /// The log of one life of the store in `dir`, in which values of these sizes were written.
    fn written(dir: &Path, sizes: &[usize]) -> (u64, Vec<u8>) {
        let engine = RocksEngine::open(dir, &RocksOptions::default()).unwrap();
        let (number, path) = logs(dir).unwrap().pop().unwrap();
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
    fn any_bit_of_headers_payloads_and_padding_is_found() {
        let fresh = |sizes: &[usize]| written(tempfile::tempdir().unwrap().path(), sizes);
        let besides = fresh(&[20_000]).1.len() - 20_000;
        let padding = HEADER - 1;
        let (number, mut log) = fresh(&[BLOCK - besides - padding, 0, 40]);
        assert_eq!(log[BLOCK - padding..BLOCK], [0; HEADER - 1]);
        assert_eq!(end(&log[..], number).unwrap(), End::Open(log.len()));
        let bits = (0..(HEADER + 1) * 8).chain((BLOCK - padding - 1) * 8..log.len() * 8);
        // As in a file that is used again.
        log.extend([0x5a; 100]);
        for bit in bits {
            log[bit / 8] ^= 1 << (bit % 8);
            let found = end(&log[..], number).unwrap();
            assert!(
                matches!(found, End::Flipped(at) if at <= bit / 8),
                "bit {bit}: {found:?}"
            );
            log[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn writes_that_reached_the_disk_in_part_are_no_damage() {
        let dir = tempfile::tempdir().unwrap();
        let sizes = [100, 3000, 700, 40_000, 20, 900];
        let (_, older) = written(dir.path(), &[sizes, sizes].concat());
        let (number, log) = written(dir.path(), &sizes);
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
                    let found = end(&torn[..], number).unwrap();
                    assert!(
                        matches!(found, End::Open(at) if at <= from),
                        "{what} at {from}: {found:?}"
                    );
                }
            }
        }
    }
}
