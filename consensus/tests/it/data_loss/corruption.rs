//! Corrupts, truncates or deletes each file of a stopped server. The server must either refuse to start with a clear
//! error, or still have every entry, its vote and the matching state.

use super::harness::{KEYS, Server, entry};
use hanse_consensus::types::Vote;
use hanse_state::engine::{RocksEngine, RocksOptions};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const ENTRIES: u64 = 400;
const TERM: u64 = 3;
/// Number of offsets to damage in each file.
const OFFSETS: usize = 7;

fn open(dir: &Path) -> Result<Server, String> {
    let options = RocksOptions {
        block_cache: 1 << 20,
        memtable: 64 << 10,
        ..RocksOptions::default()
    };
    let engine = RocksEngine::open(&dir.join("store"), &options).map_err(|error| error.to_string())?;
    Server::open(Arc::new(engine), &dir.join("raft")).map_err(|error| error.to_string())
}

/// Lists the server's data files.
fn files(dir: &Path) -> Vec<PathBuf> {
    let list = |subdir: &str| {
        fs::read_dir(dir.join(subdir))
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    // Skip RocksDB's `LOCK` file and its `LOG` diagnostics.
    let data = |path: &PathBuf| !path.file_name().unwrap().to_str().unwrap().starts_with("LO");
    let mut files: Vec<PathBuf> = list("store").chain(list("raft")).filter(data).collect();
    files.sort();
    files
}

/// Copies one subdirectory of a server to `to`.
fn copy(subdir: &str, from: &Path, to: &Path) {
    fs::create_dir(to.join(subdir)).unwrap();
    for file in files(from).iter().filter(|file| file.starts_with(from.join(subdir))) {
        fs::copy(file, to.join(file.strip_prefix(from).unwrap())).unwrap();
    }
}

/// Writes entries up to `last`, a multiple of ten. The returned server still has its files open.
async fn write(dir: &Path, last: u64) -> Server {
    for subdir in ["store", "raft"] {
        fs::create_dir(dir.join(subdir)).unwrap();
    }
    let mut server = open(dir).unwrap();
    server.log.save_vote(&Vote::new(TERM, 1)).await.unwrap();
    for first in (1..=last).step_by(10) {
        server
            .log
            .blocking_append((first..first + 10).map(|index| entry(TERM, index)))
            .await
            .unwrap();
        server.apply(first + 5).await.unwrap();
    }
    server
}

/// Starts a copy of the server in which `file` has `content`, and describes any data that is missing.
async fn missing_data(dir: &Path, file: &Path, content: Option<&[u8]>) -> Result<Option<String>, String> {
    let work = tempfile::tempdir().unwrap();
    for subdir in ["store", "raft"] {
        fs::create_dir(work.path().join(subdir)).unwrap();
    }
    for each in files(dir) {
        let target = work.path().join(each.strip_prefix(dir).unwrap());
        match content {
            _ if each != file => drop(fs::copy(&each, &target).unwrap()),
            Some(content) => fs::write(&target, content).unwrap(),
            None => {}
        }
    }
    let mut server = open(work.path())?;
    let vote = server.log.read_vote().await.map_err(|error| error.to_string())?;
    let vote = vote.map_or(0, |vote| vote.leader_id.term);
    if vote != TERM {
        return Ok(Some(format!("its vote is of term {vote}")));
    }
    let entries = server
        .log
        .try_get_log_entries(1..)
        .await
        .map_err(|error| error.to_string())?;
    if entries != (1..=ENTRIES).map(|index| entry(TERM, index)).collect::<Vec<_>>() {
        return Ok(Some(format!("it has {} entries, or others", entries.len())));
    }
    server.apply(ENTRIES).await.map_err(|error| error.to_string())?;
    let newest = |key| (1..=ENTRIES).rev().find(|index| index % KEYS == key).unwrap();
    let expected: Vec<String> = (0..KEYS).map(|key| format!("{} of term {TERM}", newest(key))).collect();
    let found = server.values();
    Ok((found != expected).then(|| format!("its keys hold {found:?}")))
}

/// Damages each file in several ways. Returns how many cases were detected, and how many of those by the watermark.
async fn damage(dir: &Path) -> (usize, usize) {
    let mut detected = 0;
    let mut by_watermark = 0;
    for file in files(dir) {
        let content = fs::read(&file).unwrap();
        let name = file.strip_prefix(dir).unwrap().display();
        let mut cases = vec![("gone".to_owned(), None)];
        for offset in (0..OFFSETS).map(|n| content.len().saturating_sub(1) * n / (OFFSETS - 1)) {
            if offset < content.len() {
                let mut flipped = content.clone();
                flipped[offset] ^= 1 << (offset % 8);
                cases.push((format!("a bit of byte {offset} flipped"), Some(flipped)));
                cases.push((format!("truncated at {offset}"), Some(content[..offset].to_vec())));
            }
        }
        for (case, content) in cases {
            match missing_data(dir, &file, content.as_deref()).await {
                Ok(None) => {}
                Ok(Some(missing_data)) => panic!("{name}, {case}: the server started, but {missing_data}"),
                Err(text) => {
                    detected += 1;
                    by_watermark += usize::from(text.contains("had written entry"));
                }
            }
        }
    }
    println!("{detected} damaged files were detected, {by_watermark} of them by the watermark");
    (detected, by_watermark)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_with_a_damaged_file_fails_to_start_or_has_all_data() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), ENTRIES).await.log.checkpoint().unwrap();
    let (detected, by_watermark) = damage(dir.path()).await;
    assert!(detected > 10 && by_watermark > 0, "{detected}, {by_watermark}");
}

/// Uses the files as `kill -9` leaves them, without a final checkpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_detected_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = write(dir.path(), ENTRIES).await;
    // The live watermark is written after the acknowledgement. One more write ensures that it is done.
    running.log.save_vote(&Vote::new(TERM, 1)).await.unwrap();
    let killed = tempfile::tempdir().unwrap();
    for subdir in ["store", "raft"] {
        copy(subdir, dir.path(), killed.path());
    }
    drop(running);
    let (detected, by_watermark) = damage(killed.path()).await;
    assert!(detected > 10 && by_watermark > 0, "{detected}, {by_watermark}");
}

/// The last write is synced and acknowledged, but its watermark is not durable yet. Only the log itself can reveal the
/// damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flipped_bit_in_the_last_write_before_a_power_loss_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let disk = tempfile::tempdir().unwrap();
    write(dir.path(), ENTRIES - 10).await.log.checkpoint().unwrap();
    copy("raft", dir.path(), disk.path());
    let mut server = open(dir.path()).unwrap();
    let last = (ENTRIES - 9..=ENTRIES).map(|index| entry(TERM, index));
    server.log.blocking_append(last).await.unwrap();
    drop(server);
    copy("store", dir.path(), disk.path());
    let is_log = |file: &PathBuf| file.extension().is_some_and(|ending| ending == "log");
    let log = files(disk.path()).into_iter().rfind(is_log).unwrap();
    let content = fs::read(&log).unwrap();
    assert_eq!(missing_data(disk.path(), &log, Some(&content)).await, Ok(None));
    // A truncation is indistinguishable from an unacknowledged write. That the server starts proves that the watermark
    // does not help below.
    let cut = missing_data(disk.path(), &log, Some(&[])).await;
    assert!(matches!(cut, Ok(Some(_))), "{cut:?}");
    for offset in (0..content.len()).step_by(content.len() / 20) {
        let mut flipped = content.clone();
        flipped[offset] ^= 1 << (offset % 8);
        let start = missing_data(disk.path(), &log, Some(&flipped)).await;
        let named = start.as_ref().is_err_and(|text| text.contains("a bit is flipped"));
        assert!(named, "byte {offset}: {start:?}");
    }
}
