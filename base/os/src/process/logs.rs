//! Copy-and-truncate rotation of process logs.
//!
//! A process that outlives its parent cannot pipe its output through it. It appends to a log file directly, which is
//! copied and truncated when it has grown too large. Lines written between the copy and the truncation are lost.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Maximum size of a rotated file. A process can make its log arbitrarily large, so only the end is kept.
const MAX_ROTATED_BYTES: u64 = 32 << 20;

/// Makes `command` append its standard output and standard error to the log at `path`, which only its owner can read.
///
/// # Errors
///
/// Returns an error if the log cannot be opened.
pub fn append_output(command: &mut Command, path: &Path) -> io::Result<()> {
    // Append mode makes writes continue at the start of the file after it is truncated.
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    command.stdout(log.try_clone()?).stderr(log);
    Ok(())
}

/// Rotates the log at `path` if it is larger than `max` bytes, keeping `keep` old files. Returns true if it rotated the
/// log.
///
/// # Errors
///
/// Returns an error if a file cannot be inspected, renamed, copied or truncated.
pub fn rotate(path: &Path, max: u64, keep: u32) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.len() > max => {}
        Ok(_small) => return Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    }
    for n in (1..keep).rev() {
        match fs::rename(numbered(path, n), numbered(path, n + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _moved => {}
        }
    }
    if keep > 0 {
        let mut log = File::open(path)?;
        log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(MAX_ROTATED_BYTES)))?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        io::copy(&mut log.take(MAX_ROTATED_BYTES), &mut options.open(numbered(path, 1))?)?;
    }
    OpenOptions::new().write(true).open(path)?.set_len(0)?;
    Ok(true)
}

fn numbered(path: &Path, n: u32) -> PathBuf {
    path.with_added_extension(n.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_the_end_of_a_huge_sparse_log_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        File::create(&path).unwrap().set_len(2 * MAX_ROTATED_BYTES).unwrap();
        assert!(rotate(&path, 4, 2).unwrap());
        assert_eq!(fs::metadata(numbered(&path, 1)).unwrap().len(), MAX_ROTATED_BYTES);
    }

    #[test]
    fn writer_continues_in_the_truncated_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        assert!(!rotate(&path, 4, 2).unwrap());
        let mut writer = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        for n in 0..4 {
            writer.write_all(format!("line {n}\n").as_bytes()).unwrap();
            assert!(rotate(&path, 4, 2).unwrap());
        }
        writer.write_all(b"x").unwrap();
        assert!(!rotate(&path, 4, 2).unwrap());
        let text = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(
            (text("a.log"), text("a.log.1"), text("a.log.2")),
            ("x".into(), "line 3\n".into(), "line 2\n".into())
        );
        assert!(!dir.path().join("a.log.3").exists());
    }
}
