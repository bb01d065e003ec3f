//! Small text files that are stored next to the engine, for metadata that the engine cannot protect itself. They are
//! replaced atomically, and their last line is a checksum of the others.

use hanse_crypto::pki::sha256_hex;
use hanse_os::fs::{FileMode, write_atomic};
use std::fs;
use std::io;
use std::path::Path;

/// Prefix of the checksum line.
const CHECKSUM_PREFIX: &str = "sum ";

/// Returns the first half of the SHA-256 of `text`, in hexadecimal.
fn checksum(text: &str) -> String {
    let mut hex = sha256_hex(text.as_bytes());
    hex.truncate(32);
    hex
}

/// Atomically and durably replaces the file with `text`, which must consist of whole lines. Calls for the same path
/// must not overlap.
///
/// # Errors
///
/// Returns an error if writing, syncing or renaming fails.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let content = format!("{text}{CHECKSUM_PREFIX}{}\n", checksum(text));
    write_atomic(path, content.as_bytes(), FileMode::Umask)
}

/// Returns the file's contents without the checksum, or `None` if the file does not exist.
///
/// # Errors
///
/// Returns an error if the file is unreadable, truncated, or fails its checksum.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let damaged = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is truncated or its checksum does not match",
        )
    };
    let lines = text.strip_suffix('\n').ok_or_else(damaged)?;
    let last_line = lines.rfind('\n').map_or(0, |before| before + 1);
    let found = lines[last_line..].strip_prefix(CHECKSUM_PREFIX).ok_or_else(damaged)?;

    let contents = &text[..last_line];
    if found != checksum(contents) {
        return Err(damaged());
    }
    Ok(Some(contents.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bit_flips_and_truncation_never_yield_wrong_contents() {
        const TEXT: &str = "a mark 1\n4096\n";
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("small");
        assert_eq!(read(&path).unwrap(), None);
        write(&path, TEXT).unwrap();
        assert_eq!(read(&path).unwrap().unwrap(), TEXT);
        let good = fs::read(&path).unwrap();
        let check = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            assert!(read(&path).is_err(), "{:?}", String::from_utf8_lossy(bytes));
        };
        for bit in 0..good.len() * 8 {
            let mut flipped = good.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            check(&flipped);
        }
        for end in 0..good.len() {
            check(&good[..end]);
        }
    }
}
