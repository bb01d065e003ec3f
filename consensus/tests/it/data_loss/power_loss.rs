//! Simulates a power loss at every write and sync of a workload with votes, appends, a truncation, a purge and a
//! snapshot.
//!
//! For every possible disk state, acknowledged data must be present, the log must have no gaps or stale entries, the
//! state must match the last applied entry, and the server must be able to continue.

use super::harness::{GROUP, KEYS, Server, entry};
use hanse_consensus::types::{Entry, LogId, TypeConfig, Vote};
use hanse_state::engine::crash::CrashEngine;
use hanse_state::engine::{MemoryEngine, SharedEngine};
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::CommittedLeaderIdOf;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

/// First index of the second term. Entries of the first term at this index and beyond are truncated.
const SECOND_TERM_START: u64 = 6;
/// Last index in the snapshot.
const SNAPSHOT_INDEX: u64 = 40;

/// Returns the entry that is finally committed at `index`.
fn committed_entry(index: u64) -> Entry {
    entry(if index < SECOND_TERM_START { 1 } else { 2 }, index)
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(term), index)
}

/// Returns the expected values after the entries up to `applied` have been applied.
fn expected_values(applied: u64) -> Vec<String> {
    let newest = |key: u64| (1..=applied).rev().find(|index| index % KEYS == key);
    let value = |index: u64| format!("{index} of term {}", if index < SECOND_TERM_START { 1 } else { 2 });
    (0..KEYS).filter_map(newest).map(value).collect()
}

/// State that the server has acknowledged, and that must therefore survive.
#[derive(Clone, Copy, Debug, Default)]
struct Acknowledged {
    /// Term of its vote.
    vote: u64,
    /// Index of its last acknowledged entry.
    last: u64,
    /// True once the deposed leader's entries have been truncated.
    truncated: bool,
}

async fn vote(server: &mut Server, acked: &mut Acknowledged, term: u64) -> io::Result<()> {
    server.log.save_vote(&Vote::new(term, 1)).await?;
    acked.vote = term;
    Ok(())
}

async fn append(server: &mut Server, acked: &mut Acknowledged, entries: Vec<Entry>) -> io::Result<()> {
    let last = entries.last().unwrap().index();
    server.log.blocking_append(entries).await.map_err(io::Error::other)?;
    acked.last = last;
    Ok(())
}

/// Returns a server that has all entries of the snapshot.
async fn donor() -> (TempDir, Server) {
    let dir = tempfile::tempdir().unwrap();
    let engine: SharedEngine = Arc::new(MemoryEngine::new());
    let mut donor = Server::open(engine, dir.path()).unwrap();
    append(
        &mut donor,
        &mut Acknowledged::default(),
        (1..=SNAPSHOT_INDEX).map(committed_entry).collect(),
    )
    .await
    .unwrap();
    donor.apply(SNAPSHOT_INDEX).await.unwrap();
    (dir, donor)
}

/// Runs the workload until the power fails.
async fn run_workload(server: &mut Server, acked: &mut Acknowledged, donor: &mut Server) -> io::Result<()> {
    vote(server, acked, 1).await?;
    append(server, acked, (1..4).map(committed_entry).collect()).await?;
    server.apply(2).await?;
    // The first leader appends entries that are never committed.
    append(
        server,
        acked,
        vec![committed_entry(4), committed_entry(5), entry(1, 6), entry(1, 7)],
    )
    .await?;
    server.apply(5).await?;
    vote(server, acked, 2).await?;
    acked.last = SECOND_TERM_START - 1;
    server
        .log
        .truncate_after(Some(log_id(1, SECOND_TERM_START - 1)))
        .await?;
    acked.truncated = true;
    append(server, acked, (SECOND_TERM_START..12).map(committed_entry).collect()).await?;
    server.apply(9).await?;
    server.state.get_snapshot_builder().await;
    server.log.purge(log_id(2, 8)).await?;
    server.apply(11).await?;
    append(server, acked, vec![committed_entry(12)]).await?;
    // The server was absent, and the others have purged the entries that it needs.
    let snapshot = donor.state.get_snapshot_builder().await.build_snapshot().await?;
    server.state.install_snapshot(&snapshot.meta, snapshot.snapshot).await?;
    acked.last = SNAPSHOT_INDEX;
    server.log.purge(log_id(2, SNAPSHOT_INDEX)).await?;
    append(
        server,
        acked,
        vec![committed_entry(SNAPSHOT_INDEX + 1), committed_entry(SNAPSHOT_INDEX + 2)],
    )
    .await?;
    server.apply(SNAPSHOT_INDEX + 2).await
}

fn copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.path().join(file.file_name())).unwrap();
    }
    to
}

/// Restarts on one possible disk state and checks the invariants.
async fn assert_recovers(engine: CrashEngine, dir: &Path, acked: Acknowledged, case: &str) {
    let dir = copy(dir);
    let mut server = Server::open(Arc::new(engine), dir.path()).unwrap_or_else(|error| panic!("{error}; {case}"));
    let vote = server
        .log
        .read_vote()
        .await
        .unwrap()
        .map_or(0, |vote| vote.leader_id.term);
    assert!(
        (acked.vote..=acked.vote + 1).contains(&vote),
        "recovered a vote with unexpected term {vote}; {case}"
    );
    let applied = server.applied().await;
    let state = server.log.get_log_state().await.unwrap();
    let purged = state.last_purged_log_id.map_or(0, |id| id.index);
    let last = state.last_log_id.map_or(0, |id| id.index);
    assert!(
        purged <= applied,
        "entries up to {purged} were purged, but only {applied} are applied; {case}"
    );
    assert!(
        last.max(applied) >= acked.last,
        "acknowledged entries were lost: the log ends at {last}; {case}"
    );
    // openraft itself discards a log that ends before the snapshot.
    assert!(
        applied <= last || applied >= SNAPSHOT_INDEX,
        "applied index {applied} is beyond the last log index {last}; {case}"
    );
    let entries = server.log.try_get_log_entries(purged + 1..=last).await.unwrap();
    let mut agree = true;
    for (index, found) in (purged + 1..).zip(&entries) {
        assert_eq!(found.index(), index, "a gap; {case}");
        // After one entry from the deposed leader, all later ones must be from it too.
        agree &= *found == committed_entry(index);
        assert!(
            agree || (!acked.truncated && *found == entry(1, index)),
            "{found:?}; {case}"
        );
    }
    assert_eq!(entries.len() as u64, last - purged, "{case}");
    assert_eq!(
        server.values(),
        expected_values(applied),
        "wrong values at applied index {applied}; {case}"
    );
    if agree && last > applied {
        server.apply(last).await.unwrap();
        assert_eq!(
            server.values(),
            expected_values(last),
            "after applying the remaining entries; {case}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_recovers_from_a_power_loss_at_any_write() {
    let (_donated, mut donor) = donor().await;
    assert_eq!(donor.machine.group(), GROUP);
    let mut disks = 0;
    for call in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let engine = Arc::new(CrashEngine::failing_at(call));
        let mut server = Server::open(engine.clone(), dir.path()).unwrap();
        let mut acked = Acknowledged::default();
        let result = run_workload(&mut server, &mut acked, &mut donor).await;
        drop(server);
        for surviving in engine.surviving_batches() {
            let case = format!("power failed at call {call} ({result:?}), {surviving} batches survived: {acked:?}");
            assert_recovers(engine.recover(surviving).unwrap(), dir.path(), acked, &case).await;
            disks += 1;
        }
        if result.is_ok() {
            break;
        }
    }
    println!("{disks} disks");
    assert!(disks > 40);
}
