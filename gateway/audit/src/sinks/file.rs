//! File sink: writes one event per line, in the format of `hanse audit export`.
//!
//! A delivery is synced to disk before it is acknowledged. A full file is renamed with a timestamp (`audit.log` becomes
//! `audit-2026-11-21T17-43-50.123.log`), and rotated files are pruned by count and age. If another process moves the
//! file, it is recreated. A partial last line left by a crash is truncated, and its event is delivered again.

use super::Sink;
use crate::settings::FileSink;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use parking_lot::Mutex;
use serde_json::Value;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// File mode that gives access to the owner only.
const FILE_MODE: u32 = 0o600;
/// Upper bound on the length of a line: an event plus its export annotations.
const MAX_LINE_BYTES: u64 = 64 * 1024;
/// Maximum number of names to try for a rotated file, one per millisecond.
const MAX_NAME_ATTEMPTS: u64 = 1000;
const DAY: Duration = Duration::from_secs(86_400);

/// Configuration of a rotated audit file.
#[derive(Clone)]
pub(super) struct FileConfig {
    settings: FileSink,
    clock: SharedClock,
}

impl FileConfig {
    pub(super) fn new(settings: FileSink, clock: SharedClock) -> Self {
        Self { settings, clock }
    }
}

/// Sink that appends to a file.
pub(super) struct FileWriter {
    config: FileConfig,
    open: Arc<Mutex<Option<File>>>,
}

impl FileWriter {
    pub(super) fn new(config: FileConfig) -> Self {
        Self {
            config,
            open: Arc::default(),
        }
    }
}

#[async_trait]
impl Sink for FileWriter {
    async fn deliver(&mut self, events: &[Value]) -> Result<(), BoxError> {
        let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
        let open = Arc::clone(&self.open);
        let settings = self.config.settings.clone();
        let now = self.config.clock.wall();
        // The lock is held for the whole write, even if the caller stops waiting.
        let work = move || append(&mut open.lock(), &settings, &lines, now);

        let path = self.config.settings.path.display();
        match tokio::task::spawn_blocking(work).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(format!("{path}: {error}").into()),
            Err(error) => Err(format!("{path}: {error}").into()),
        }
    }
}

/// Appends complete lines, all or none. Rotates the file first if it would exceed its maximum size.
fn append(open: &mut Option<File>, settings: &FileSink, lines: &str, now: Timestamp) -> io::Result<()> {
    let path = settings.path.as_path();
    let mut file = match open.take().filter(|file| is_same_file(file, path)) {
        Some(file) => file,
        None => open_for_append(path)?,
    };

    let size = file.metadata()?.len();
    let additional = lines.len() as u64;
    let max_bytes = settings.max_mib.saturating_mul(1024 * 1024);
    if size > 0 && size.saturating_add(additional) > max_bytes {
        fs::rename(path, rotated_path(path, now)?)?;
        file = open_for_append(path)?;
        prune_rotated(settings, now)?;
    }

    let before = file.metadata()?.len();
    let written = file.write_all(lines.as_bytes()).and_then(|()| file.sync_data());
    if written.is_err() {
        // Remove the partial write, or the retry would duplicate it.
        file.set_len(before)?;
    } else {
        *open = Some(file);
    }
    written
}

/// Returns true if `file` is still the file at `path`.
fn is_same_file(file: &File, path: &Path) -> bool {
    let same = |(one, other): (fs::Metadata, fs::Metadata)| (one.dev(), one.ino()) == (other.dev(), other.ino());
    file.metadata().ok().zip(fs::metadata(path).ok()).is_some_and(same)
}

/// Opens a file for appending and truncates a partial last line.
fn open_for_append(path: &Path) -> io::Result<File> {
    let is_new = !path.exists();
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .read(true)
        .mode(FILE_MODE)
        .open(path)?;
    if is_new {
        sync_parent_dir(path)?;
    }

    let size = file.metadata()?.len();
    let tail = size.min(MAX_LINE_BYTES);
    file.seek(SeekFrom::Start(size - tail))?;
    let mut last = Vec::new();
    (&mut file).take(tail).read_to_end(&mut last)?;

    let complete_len = match last.iter().rposition(|byte| *byte == b'\n') {
        Some(at) => size - tail + at as u64 + 1,
        None if tail == size => 0,
        None => return Err(io::Error::other("the file does not contain audit events: move it away")),
    };
    if complete_len < size {
        file.set_len(complete_len)?;
    }
    Ok(file)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

/// Syncs the parent directory, which makes a rename or creation durable.
fn sync_parent_dir(path: &Path) -> io::Result<()> {
    File::open(parent_dir(path))?.sync_all()
}

/// Returns the prefix and suffix of the names of rotated files.
fn rotated_name_parts(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let suffix = path.extension().map(|suffix| format!(".{}", text(Some(suffix))));
    (format!("{}-", text(path.file_stem())), suffix.unwrap_or_default())
}

/// Formats a time for use in a file name. Names sort in time order.
fn stamp(at: Timestamp) -> String {
    let text = at.to_micro_time().replace(':', "-");
    text.trim_end_matches("000Z").to_owned()
}

/// Returns the path for the file that is rotated now. It sorts after all existing ones, even if the clock has not
/// advanced.
fn rotated_path(path: &Path, now: Timestamp) -> io::Result<PathBuf> {
    let existing = rotated_stamps(path)?;
    let (prefix, suffix) = rotated_name_parts(path);
    let candidates = || (0..MAX_NAME_ATTEMPTS).map(|millis| stamp(now.plus(Duration::from_millis(millis))));
    let is_latest = |candidate: &String| existing.iter().all(|other| other < candidate);
    let is_free = |candidate: &String| !existing.contains(candidate);

    // If the clock was set back, existing names may be in the future. Use any free name then.
    let next = candidates().find(is_latest).or_else(|| candidates().find(is_free));

    let next = next.ok_or_else(|| io::Error::other("no free name for the rotated file"))?;
    Ok(path.with_file_name(format!("{prefix}{next}{suffix}")))
}

/// Returns the timestamps of the existing rotated files.
fn rotated_stamps(path: &Path) -> io::Result<Vec<String>> {
    let (prefix, suffix) = rotated_name_parts(path);
    let mut stamps = Vec::new();
    for entry in fs::read_dir(parent_dir(path))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let stamp = name.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(&suffix));
        stamps.extend(stamp.filter(|stamp| is_stamp(stamp)).map(str::to_owned));
    }
    Ok(stamps)
}

fn prune_rotated(settings: &FileSink, now: Timestamp) -> io::Result<()> {
    let path = settings.path.as_path();
    let (prefix, suffix) = rotated_name_parts(path);
    let age = (settings.max_days > 0).then(|| DAY * settings.max_days);
    for stamp in stamps_to_delete(rotated_stamps(path)?, settings.max_files, age, now) {
        fs::remove_file(path.with_file_name(format!("{prefix}{stamp}{suffix}")))?;
    }
    sync_parent_dir(path)
}

fn is_stamp(text: &str) -> bool {
    let pattern = "0000-00-00T00-00-00.000";
    let fits = |(byte, pattern): (u8, u8)| {
        if pattern == b'0' {
            byte.is_ascii_digit()
        } else {
            byte == pattern
        }
    };
    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(fits)
}

/// Returns the timestamps of the rotated files to delete.
fn stamps_to_delete(mut stamps: Vec<String>, keep: usize, age: Option<Duration>, now: Timestamp) -> Vec<String> {
    stamps.sort();
    let days = age.map(|age| i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
    let oldest = days.map(|age| stamp(Timestamp::from_millis(now.as_millis().saturating_sub(age))));
    let too_many = stamps.len().saturating_sub(keep);
    let old = |stamp: &String| oldest.as_ref().is_some_and(|oldest| stamp < oldest);
    let to_delete = |(n, stamp): (usize, String)| (n < too_many || old(&stamp)).then_some(stamp);
    stamps.into_iter().enumerate().filter_map(to_delete).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    const DAY_MILLIS: i64 = 86_400_000;

    fn at(days: i64) -> Timestamp {
        Timestamp::from_millis(1_700_000_000_000 + days * DAY_MILLIS)
    }

    fn settings(dir: &tempfile::TempDir) -> FileSink {
        FileSink {
            path: dir.path().join("audit.log"),
            max_mib: 1,
            max_files: 3,
            max_days: 30,
        }
    }

    fn names(dir: &tempfile::TempDir) -> Vec<String> {
        let entries = fs::read_dir(dir.path()).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn rotated_files_are_pruned_by_count_and_age() {
        let stamps: Vec<String> = (0..6).map(|day| stamp(at(day))).collect();
        let to_delete =
            |keep, days: Option<u32>| stamps_to_delete(stamps.clone(), keep, days.map(|d| DAY * d), at(6)).len();
        assert_eq!(to_delete(10, None), 0);
        assert_eq!(to_delete(4, None), 2);
        assert_eq!(to_delete(10, Some(3)), 3);
        assert_eq!(to_delete(4, Some(3)), 3);
        assert_eq!(stamps_to_delete(stamps.clone(), 5, None, at(6)), [stamps[0].clone()]);
        assert!(is_stamp(&stamps[0]) && !is_stamp("2026-11-21"), "{stamps:?}");
    }

    #[test]
    fn full_file_is_rotated_and_oldest_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir);
        let mut open = None;
        let half = format!("{}\n", "x".repeat(600 * 1024));
        fs::write(dir.path().join("audit-notes.log"), "not ours").unwrap();
        for _ in 0..6 {
            append(&mut open, &settings, &half, at(0)).unwrap();
        }
        let names = names(&dir);
        assert_eq!(names.len(), 5, "{names:?}");
        assert!(names.contains(&"audit.log".to_owned()) && names.contains(&"audit-notes.log".to_owned()));
        // Files rotated at the same time get distinct names, and the oldest were deleted.
        assert_eq!(
            names[0],
            format!("audit-{}.log", stamp(at(0).plus(Duration::from_millis(2))))
        );
        let mode = fs::metadata(&settings.path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, FILE_MODE);
        append(&mut open, &settings, &half, at(40)).unwrap();
        assert_eq!(
            self::names(&dir).len(),
            3,
            "only the newest file is within the maximum age: {:?}",
            self::names(&dir)
        );
    }

    #[test]
    fn partial_line_is_truncated_and_moved_file_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(&dir);
        fs::write(&settings.path, "one\ntw").unwrap();
        let mut open = None;
        append(&mut open, &settings, "two\n", at(0)).unwrap();
        assert_eq!(fs::read_to_string(&settings.path).unwrap(), "one\ntwo\n");
        fs::rename(&settings.path, dir.path().join("moved")).unwrap();
        append(&mut open, &settings, "three\n", at(0)).unwrap();
        assert_eq!(fs::read_to_string(&settings.path).unwrap(), "three\n");
        fs::write(&settings.path, "x").unwrap();
        append(&mut None, &settings, "four\n", at(0)).unwrap();
        assert_eq!(fs::read_to_string(&settings.path).unwrap(), "four\n");
    }

    #[test]
    fn missing_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = settings(&dir);
        settings.path = dir.path().join("none/audit.log");
        assert!(append(&mut None, &settings, "one\n", at(0)).is_err());
    }
}
