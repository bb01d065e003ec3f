//! A bit flips in a file of a closed server, its end is missing, or it is gone: the server refuses to start and says what to do, or it has
//! every entry, its vote, and the state that follows from them.

use crate::server::{KEYS, Server, entry};
use hanse_consensus::types::Vote;
use hanse_state::engine::{RocksEngine, RocksOptions};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const ENTRIES: u64 = 400;
const TERM: u64 = 3;
/// Places in each file.
const PLACES: usize = 7;

fn open(dir: &Path) -> Result<Server, String> {
    let options = RocksOptions {
        block_cache: 1 << 20,
        memtable: 64 << 10,
        ..RocksOptions::default()
    };
    let engine = RocksEngine::open(&dir.join("store"), &options).map_err(|error| error.to_string())?;
    Server::open(Arc::new(engine), &dir.join("raft")).map_err(|error| error.to_string())
}

/// Everything that a server has written, down to its own small files.
fn files(dir: &Path) -> Vec<PathBuf> {
    let list = |folder: &str| {
        fs::read_dir(dir.join(folder))
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    // The first is locked by who uses the store, the others are for people.
    let data = |path: &PathBuf| !path.file_name().unwrap().to_str().unwrap().starts_with("LO");
    let mut files: Vec<PathBuf> = list("store").chain(list("raft")).filter(data).collect();
    files.sort();
    files
}

/// Puts one folder of a server into `to`, as it is now.
fn copy(folder: &str, from: &Path, to: &Path) {
    fs::create_dir(to.join(folder)).unwrap();
    for file in files(from).iter().filter(|file| file.starts_with(from.join(folder))) {
        fs::copy(file, to.join(file.strip_prefix(from).unwrap())).unwrap();
    }
}

/// A server's life up to the entry `last`, a multiple of ten; what is given back still has its files open.
async fn write(dir: &Path, last: u64) -> Server {
    for folder in ["store", "raft"] {
        fs::create_dir(dir.join(folder)).unwrap();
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

/// What is missing at the next start, if `file` has other content.
async fn missing(dir: &Path, file: &Path, content: Option<&[u8]>) -> Result<Option<String>, String> {
    let work = tempfile::tempdir().unwrap();
    for folder in ["store", "raft"] {
        fs::create_dir(work.path().join(folder)).unwrap();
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
    let wanted: Vec<String> = (0..KEYS).map(|key| format!("{} of term {TERM}", newest(key))).collect();
    let found = server.values();
    Ok((found != wanted).then(|| format!("its keys hold {found:?}")))
}

/// Damages each file in many ways, and tells how many were found, and how many of them by the mark beside the store.
async fn damage(dir: &Path) -> (usize, usize) {
    let (mut refused, mut by_the_mark) = (0, 0);
    for file in files(dir) {
        let content = fs::read(&file).unwrap();
        let name = file.strip_prefix(dir).unwrap().display();
        let mut cases = vec![("gone".to_owned(), None)];
        for place in (0..PLACES).map(|n| content.len().saturating_sub(1) * n / (PLACES - 1)) {
            if place < content.len() {
                let mut flipped = content.clone();
                flipped[place] ^= 1 << (place % 8);
                cases.push((format!("a bit of byte {place} flipped"), Some(flipped)));
                cases.push((format!("cut at {place}"), Some(content[..place].to_vec())));
            }
        }
        for (what, content) in cases {
            match missing(dir, &file, content.as_deref()).await {
                Ok(None) => {}
                Ok(Some(missing)) => panic!("{name}, {what}: the server starts, and {missing}"),
                Err(text) => {
                    refused += 1;
                    by_the_mark += usize::from(text.contains("had written entry"));
                }
            }
        }
    }
    println!("{refused} damages were found, {by_the_mark} of them by the mark beside the store");
    (refused, by_the_mark)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_a_damaged_file_refuses_to_start_or_lacks_nothing() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), ENTRIES).await.log.settle().unwrap();
    let (refused, by_the_mark) = damage(dir.path()).await;
    assert!(refused > 10 && by_the_mark > 0, "{refused}, {by_the_mark}");
}

/// Its files are those that `kill -9` leaves: nothing was said at the end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_found_also_where_a_server_was_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = write(dir.path(), ENTRIES).await;
    // What the last sync covered is noted when it was acknowledged; one more write finds that done.
    running.log.save_vote(&Vote::new(TERM, 1)).await.unwrap();
    let killed = tempfile::tempdir().unwrap();
    for folder in ["store", "raft"] {
        copy(folder, dir.path(), killed.path());
    }
    drop(running);
    let (refused, by_the_mark) = damage(killed.path()).await;
    assert!(refused > 10 && by_the_mark > 0, "{refused}, {by_the_mark}");
}

/// The last write is synced and acknowledged, the note of it is not on the disk yet: only the log itself can tell of the damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_the_last_write_before_a_loss_of_power_is_found() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    write(dir.path(), ENTRIES - 10).await.log.settle().unwrap();
    copy("raft", dir.path(), disk.path());
    let mut server = open(dir.path()).unwrap();
    let last = (ENTRIES - 9..=ENTRIES).map(|index| entry(TERM, index));
    server.log.blocking_append(last).await.unwrap();
    drop(server);
    copy("store", dir.path(), disk.path());
    let is_log = |file: &PathBuf| file.extension().is_some_and(|ending| ending == "log");
    let log = files(disk.path()).into_iter().rfind(is_log).unwrap();
    let content = fs::read(&log).unwrap();
    assert_eq!(missing(disk.path(), &log, Some(&content)).await, Ok(None));
    // Nobody can tell this from a write that was never acknowledged. That the server starts shows that no mark helps below.
    let cut = missing(disk.path(), &log, Some(&[])).await;
    assert!(matches!(cut, Ok(Some(_))), "{cut:?}");
    for place in (0..content.len()).step_by(content.len() / 20) {
        let mut flipped = content.clone();
        flipped[place] ^= 1 << (place % 8);
        let start = missing(disk.path(), &log, Some(&flipped)).await;
        let named = start.as_ref().is_err_and(|text| text.contains("a bit is flipped"));
        assert!(named, "byte {place}: {start:?}");
    }
}
