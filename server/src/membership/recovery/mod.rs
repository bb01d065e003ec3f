//! Automatic recovery from data loss, shared by `hanse server` and `hanse store` (`docs/design/servers.md`).
//!
//! A member with missing log entries or a damaged store obtains a new ID from its peers, records it in the data
//! directory, quarantines its old data, and starts empty. Progress is derived from the directory's content, so a crash
//! at any point is safe. Only one copy of damaged data is kept. If a member loses data again while that copy exists, it
//! stops, because its disk needs inspection.

pub(crate) mod server_config;

use crate::error::ServerError;
use crate::files;
use crate::signals;
use hanse_api::fleet::diagnostics::facts::MIN_FREE_SPACE;
use hanse_base::clock::SharedClock;
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::error_chain;
use hanse_consensus::identity::stored_id;
use hanse_consensus::{ConsensusError, JoinInfo, Member, NodeId, Rejoin};
use hanse_os::fs::{FileMode, sync_parent_dir, write_atomic};
use hanse_state::engine::EngineError;
use hanse_telemetry::metrics::{MetricFamily, counter_value, gauge_value};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Time for which a member keeps requesting a new ID.
const REJOIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);
/// Name of the file in the data directory that records the new ID.
const RECORD_FILE: &str = "rejoined.json";
/// Name of the subdirectory to which damaged data is moved.
const QUARANTINE_DIR: &str = "lost-data";
/// Format version of the record.
const FORMAT: u32 = 1;

/// Record of this member's latest rejoin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RejoinRecord {
    format: u32,
    /// The ID before the first rejoin. A server's configuration file still contains it.
    pub(crate) configured: NodeId,
    /// The ID before the latest rejoin.
    pub(crate) replaced: NodeId,
    /// The current ID.
    pub(crate) id: NodeId,
    /// Number of rejoins so far.
    times: u64,
    /// Members to contact until this member has data again.
    pub(crate) members: Vec<Contact>,
}

/// A member as the cluster listed it at the time of the rejoin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contact {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) raft: String,
}

/// Role-specific instructions for error messages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RecoveryHints {
    /// Name of the setting that disables automatic rejoin.
    pub(crate) setting: &'static str,
    /// Instructions for rejoining manually.
    pub(crate) manual_steps: &'static str,
    /// Instructions for a member that knows no other member.
    pub(crate) no_peers: &'static str,
}

/// The local member, as far as recovery needs to know it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalMember<'a> {
    /// Its data directory.
    pub(crate) data_dir: &'a Path,
    /// Its current ID.
    pub(crate) id: NodeId,
    /// True if the configuration allows automatic rejoin.
    pub(crate) allowed: bool,
    /// Number of other members that it knows.
    pub(crate) others: usize,
    /// Instructions for error messages.
    pub(crate) hints: &'static RecoveryHints,
}

/// Reason why a member cannot rejoin automatically. The messages are written for administrators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RejoinError {
    #[error("{} is false: set it, or {}", .0.setting, .0.manual_steps)]
    Disabled(&'static RecoveryHints),
    #[error("its data directory does not record its member id: {}", .0.manual_steps)]
    UnknownIdentity(&'static RecoveryHints),
    #[error(
        "it lost data before, and the old data is still in {}: check its disk, then move that directory away and \
         restart it",
        .0.display()
    )]
    RepeatedLoss(PathBuf),
    #[error("{}", .0.no_peers)]
    NoPeers(&'static RecoveryHints),
    #[error(
        "it keeps the old data and needs space for a snapshot and the new data: {needed} MiB must be free, and \
         {free} are; free up space and restart it"
    )]
    InsufficientSpace { free: u64, needed: u64 },
    #[error(
        "{} is on another file system than the data directory, so it cannot be quarantined: move it away, then {}",
        .0.display(), .1.manual_steps
    )]
    SeparateFileSystem(PathBuf, &'static RecoveryHints),
}

/// Inputs for deciding whether a member may rejoin automatically.
#[derive(Clone, Debug)]
struct RejoinPreconditions {
    /// True if the configuration allows it.
    allowed: bool,
    /// ID stored with the data.
    stored: Option<NodeId>,
    /// The member's current ID.
    id: NodeId,
    /// Quarantined data from an earlier loss, if any.
    quarantine: Option<PathBuf>,
    /// Number of other members that it knows.
    others: usize,
    /// Free disk space in bytes.
    free: u64,
    /// Size of the store in bytes.
    store: u64,
    /// A data subdirectory on another file system, which cannot be moved by renaming.
    on_other_file_system: Option<PathBuf>,
    /// Instructions for error messages.
    hints: &'static RecoveryHints,
}

/// Returns the reason that prevents an automatic rejoin, if any.
fn check_preconditions(inputs: &RejoinPreconditions) -> Option<RejoinError> {
    if !inputs.allowed {
        return Some(RejoinError::Disabled(inputs.hints));
    }
    if inputs.stored != Some(inputs.id) {
        return Some(RejoinError::UnknownIdentity(inputs.hints));
    }
    if let Some(quarantine) = &inputs.quarantine {
        return Some(RejoinError::RepeatedLoss(quarantine.clone()));
    }
    if inputs.others == 0 {
        return Some(RejoinError::NoPeers(inputs.hints));
    }
    if let Some(on_other_file_system) = &inputs.on_other_file_system {
        return Some(RejoinError::SeparateFileSystem(
            on_other_file_system.clone(),
            inputs.hints,
        ));
    }

    let needed = inputs.store.saturating_mul(2).saturating_add(MIN_FREE_SPACE);
    if inputs.free < needed {
        return Some(RejoinError::InsufficientSpace {
            free: inputs.free >> 20,
            needed: needed >> 20,
        });
    }
    None
}

/// Returns the total size of the files in `dir`. The store has no subdirectories.
fn dir_size(dir: &Path) -> io::Result<u64> {
    let mut sum = 0;
    if !dir.exists() {
        return Ok(0);
    }
    for entry in fs::read_dir(dir)? {
        sum += entry?.metadata()?.len();
    }
    Ok(sum)
}

/// Returns a data subdirectory that is on a different file system, if any.
fn on_other_file_system(data_dir: &Path) -> io::Result<Option<PathBuf>> {
    let own = fs::metadata(data_dir)?.dev();
    for part in [files::store_dir(data_dir), raft_dir(data_dir)] {
        match fs::metadata(&part) {
            Ok(found) if found.dev() != own => return Ok(Some(part)),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Returns true if the data still belongs to the replaced ID, because a crash interrupted the quarantine.
fn needs_quarantine(record: &RejoinRecord, stored: Option<NodeId>) -> bool {
    stored == Some(record.replaced)
}

/// Builds the record for the member `id` after it has received a new ID.
fn next_record(id: NodeId, before: Option<&RejoinRecord>, joined: &JoinInfo) -> RejoinRecord {
    let before = before.filter(|record| record.id == id);
    let contact = |(id, member): (&NodeId, &Member)| Contact {
        id: *id,
        name: member.name.clone(),
        raft: member.address.clone(),
    };
    RejoinRecord {
        format: FORMAT,
        configured: before.map_or(id, |record| record.configured),
        replaced: id,
        id: joined.id,
        times: before.map_or(0, |record| record.times) + 1,
        members: joined.members.iter().map(contact).collect(),
    }
}

fn data_dir_error(path: &Path, problem: &str) -> impl FnOnce(io::Error) -> ServerError {
    let text = format!("{problem}: ");
    let path = path.to_owned();
    move |error| ServerError::File {
        description: "the data directory",
        path,
        reason: format!("{text}{error}"),
    }
}

fn raft_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("raft")
}

/// Reads the rejoin record, if there is one.
pub(crate) fn read_record(data_dir: &Path) -> Result<Option<RejoinRecord>, ServerError> {
    let path = data_dir.join(RECORD_FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(data_dir_error(&path, "cannot be read")(error)),
    };
    let record: RejoinRecord = serde_json::from_slice(&bytes)
        .map_err(|error| data_dir_error(&path, "does not contain a valid member id")(io::Error::other(error)))?;
    if record.format != FORMAT {
        let newer = io::Error::other(format!(
            "it has format {}: run the version that wrote it",
            record.format
        ));
        return Err(data_dir_error(&path, "cannot be read")(newer));
    }
    Ok(Some(record))
}

fn write_record(data_dir: &Path, record: &RejoinRecord) -> Result<(), ServerError> {
    let path = data_dir.join(RECORD_FILE);
    let written = || -> io::Result<()> {
        let bytes = serde_json::to_vec_pretty(record).map_err(io::Error::other)?;
        write_atomic(&path, &bytes, FileMode::Umask)
    };
    written().map_err(data_dir_error(&path, "cannot be written"))
}

/// Moves all data to the quarantine directory. The directory with the ID file is moved last, so that an interrupted
/// move can be detected.
fn quarantine_data(data_dir: &Path) -> Result<(), ServerError> {
    let quarantine = data_dir.join(QUARANTINE_DIR);
    let moved = || -> io::Result<()> {
        fs::create_dir_all(&quarantine)?;
        for from in [files::store_dir(data_dir), raft_dir(data_dir)] {
            let to = from.file_name().map(|name| quarantine.join(name)).unwrap_or_default();
            if !from.exists() {
                continue;
            }
            if to.exists() {
                let text = format!("{} already exists: move it away", to.display());
                return Err(io::Error::other(text));
            }
            fs::rename(&from, &to)?;
            sync_parent_dir(&to)?;
            sync_parent_dir(&from)?;
        }
        Ok(())
    };
    moved().map_err(data_dir_error(&quarantine, "cannot move the damaged data there"))
}

fn read_stored_id(data_dir: &Path) -> Result<Option<NodeId>, ServerError> {
    stored_id(&raft_dir(data_dir)).map_err(|error| ServerError::component("consensus", error))
}

/// Completes an interrupted quarantine for the member `id`, and logs a warning while quarantined data exists.
pub(crate) fn finish_quarantine(data_dir: &Path, record: &RejoinRecord, id: NodeId) -> Result<(), ServerError> {
    let quarantine_dir = data_dir.join(QUARANTINE_DIR);
    if id == record.id && !quarantine_dir.join("raft").exists() && needs_quarantine(record, read_stored_id(data_dir)?) {
        quarantine_data(data_dir)?;
    }
    if quarantine_dir.exists() {
        tracing::warn!(
            id,
            old_id = record.replaced,
            quarantine_dir = %quarantine_dir.display(),
            "this member lost data and rejoined under a new id; the old data is kept: check its disk, then move \
             the data away"
        );
    }
    Ok(())
}

/// Returns true if the member failed to start because of missing entries or a damaged store.
pub(crate) fn is_data_loss(error: &ServerError) -> bool {
    let ServerError::Component { source, .. } = error else {
        return false;
    };
    source.downcast_ref().is_some_and(ConsensusError::is_data_loss)
        || matches!(source.downcast_ref(), Some(EngineError::Damaged { .. }))
}

/// Inspects the data directory and returns the reason that prevents an automatic rejoin, if any.
fn find_rejoin_blocker(local: &LocalMember<'_>) -> Result<Option<RejoinError>, ServerError> {
    let dir = local.data_dir;
    let store = files::store_dir(local.data_dir);
    let inputs = RejoinPreconditions {
        allowed: local.allowed,
        stored: read_stored_id(dir)?,
        id: local.id,
        quarantine: Some(dir.join(QUARANTINE_DIR)).filter(|path| path.exists()),
        others: local.others,
        free: files::free_space(dir)?,
        store: dir_size(&store).map_err(data_dir_error(&store, "cannot be examined"))?,
        on_other_file_system: on_other_file_system(dir).map_err(data_dir_error(dir, "cannot be examined"))?,
        hints: local.hints,
    };
    Ok(check_preconditions(&inputs))
}

/// Records the new ID and quarantines the old data.
fn commit_rejoin(local: &LocalMember<'_>, joined: &JoinInfo) -> Result<RejoinRecord, ServerError> {
    let dir = local.data_dir;
    let record = next_record(local.id, read_record(dir)?.as_ref(), joined);
    write_record(dir, &record)?;
    quarantine_data(dir)?;

    tracing::warn!(
        old_id = record.replaced,
        id = record.id,
        quarantine_dir = %dir.join(QUARANTINE_DIR).display(),
        "this member lost data and is rejoining under a new id; the old data is kept"
    );
    Ok(record)
}

/// Recovers from data loss: obtains a new ID and quarantines the old data. Returns the new record, or `None` if the
/// server is shutting down.
pub(crate) async fn recover(
    local: &LocalMember<'_>,
    rejoin: &Rejoin,
    clock: &SharedClock,
    stop: &Shutdown,
    loss: ServerError,
) -> Result<Option<RejoinRecord>, ServerError> {
    tracing::error!(error = error_chain(&loss), id = local.id, "data is missing or damaged");
    let cannot_rejoin = |reason: String, loss: ServerError| ServerError::DataLost {
        reason,
        source: Box::new(loss),
    };
    if let Some(reason) = find_rejoin_blocker(local)? {
        return Err(cannot_rejoin(reason.to_string(), loss));
    }
    tokio::select! {
        ended = signals::wait_for_shutdown(stop) => ended.map(|()| None),
        joined = rejoin.run(clock, REJOIN_TIMEOUT) => match joined {
            Ok(joined) => commit_rejoin(local, &joined).map(Some),
            Err(error) => Err(cannot_rejoin(error_chain(&error), loss)),
        },
    }
}

/// Returns metrics for the number of rejoins and the presence of quarantined data.
pub(crate) fn metric_families(data_dir: &Path) -> Vec<MetricFamily> {
    let times = read_record(data_dir).ok().flatten().map_or(0, |record| record.times);
    let quarantine_dir = data_dir.join(QUARANTINE_DIR).exists();
    vec![
        counter_value(
            "hanse_server_rejoins_total",
            "Number of times that this member lost data and rejoined under a new ID.",
            times,
        ),
        gauge_value(
            "hanse_server_data_quarantined",
            "1 while damaged data from before a rejoin is kept in the data directory.",
            u64::from(quarantine_dir),
        ),
    ]
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const HINTS: RecoveryHints = RecoveryHints {
        setting: "the switch",
        manual_steps: "begin anew",
        no_peers: "there is no other member",
    };

    /// Returns a join result in which member 3 has the new `id`, next to member 2 and an unconfigured member.
    pub(crate) fn joined(id: NodeId) -> JoinInfo {
        let member = |n: NodeId, name: &str| {
            let address = format!("h{n}:1");
            let name = name.to_owned();
            Member { name, address }
        };
        let members = BTreeMap::from([(2, member(2, "s-2")), (5, member(5, "s-5")), (id, member(3, "s-3"))]);
        JoinInfo { id, members }
    }

    pub(crate) fn with_data(dir: &Path, id: NodeId) {
        for dir_name in ["store", "raft"] {
            fs::create_dir_all(dir.join(dir_name)).unwrap();
        }
        hanse_state::engine::marker_file::write(&dir.join("raft/server-id"), &format!("hanse server id 1\n{id:x}\n"))
            .unwrap();
        fs::write(dir.join("store/data"), format!("of {id}")).unwrap();
    }

    fn local_member(dir: &Path, id: NodeId) -> LocalMember<'_> {
        LocalMember {
            data_dir: dir,
            id,
            allowed: true,
            others: 1,
            hints: &HINTS,
        }
    }

    /// Simulates a permitted rejoin that is granted `new_id`.
    pub(crate) fn simulate_rejoin(dir: &Path, id: NodeId, new_id: NodeId) -> RejoinRecord {
        assert_eq!(find_rejoin_blocker(&local_member(dir, id)).unwrap(), None);
        commit_rejoin(&local_member(dir, id), &joined(new_id)).unwrap()
    }

    #[test]
    fn rejoin_requires_every_precondition() {
        type Change = fn(&mut RejoinPreconditions);
        let good = RejoinPreconditions {
            allowed: true,
            stored: Some(3),
            id: 3,
            quarantine: None,
            others: 1,
            free: 456 << 20,
            store: 100 << 20,
            on_other_file_system: None,
            hints: &HINTS,
        };
        let off = "the switch is false: set it, or begin anew";
        let no_space = "456 MiB must be free, and 455 are";
        let cases: [(&str, Change, Option<RejoinError>, &str); 8] = [
            ("as it should be", |_| {}, None, ""),
            ("off", |f| f.allowed = false, Some(RejoinError::Disabled(&HINTS)), off),
            (
                "wiped",
                |f| f.stored = None,
                Some(RejoinError::UnknownIdentity(&HINTS)),
                "begin anew",
            ),
            (
                "another's",
                |f| f.stored = Some(4),
                Some(RejoinError::UnknownIdentity(&HINTS)),
                "begin anew",
            ),
            (
                "it lost entries before",
                |f| f.quarantine = Some("x/lost-data".into()),
                Some(RejoinError::RepeatedLoss("x/lost-data".into())),
                "x/lost-data",
            ),
            (
                "the only one",
                |f| f.others = 0,
                Some(RejoinError::NoPeers(&HINTS)),
                "no other member",
            ),
            (
                "not enough space for two more copies",
                |f| f.free = 455 << 20,
                Some(RejoinError::InsufficientSpace { free: 455, needed: 456 }),
                no_space,
            ),
            (
                "a store on a disk of its own",
                |f| f.on_other_file_system = Some("x/store".into()),
                Some(RejoinError::SeparateFileSystem("x/store".into(), &HINTS)),
                "x/store is on another file system",
            ),
        ];
        for (case, change, expected, fragment) in cases {
            let mut inputs = good.clone();
            change(&mut inputs);
            let found = check_preconditions(&inputs);
            assert_eq!(found, expected, "{case}");
            let text = found.map(|reason| reason.to_string()).unwrap_or_default();
            assert!(text.contains(fragment), "{case}: {text}");
        }
    }

    #[test]
    fn old_data_is_kept_and_blocks_a_second_rejoin_until_removed() {
        let dir = tempfile::tempdir().unwrap();
        with_data(dir.path(), 3);
        let first = simulate_rejoin(dir.path(), 3, 7);
        assert_eq!((first.configured, first.replaced, first.id, first.times), (3, 3, 7, 1));
        assert!(!dir.path().join("store").exists() && !dir.path().join("raft").exists());
        let quarantine_dir = dir.path().join(QUARANTINE_DIR);
        assert_eq!(fs::read_to_string(quarantine_dir.join("store/data")).unwrap(), "of 3");
        with_data(dir.path(), 7);
        let again = find_rejoin_blocker(&local_member(dir.path(), 7)).unwrap();
        assert_eq!(again, Some(RejoinError::RepeatedLoss(quarantine_dir.clone())));
        fs::rename(&quarantine_dir, dir.path().join("elsewhere")).unwrap();
        let second = simulate_rejoin(dir.path(), 7, 9);
        assert_eq!(
            (second.configured, second.replaced, second.id, second.times),
            (3, 7, 9, 2)
        );
        assert_eq!(read_record(dir.path()).unwrap(), Some(second));
    }

    #[test]
    fn interrupted_quarantine_is_completed_at_startup() {
        let dir = tempfile::tempdir().unwrap();
        let record = next_record(3, None, &joined(7));
        for moved in [&[][..], &["store"], &["store", "raft"]] {
            for dir_name in ["store", "raft", QUARANTINE_DIR] {
                fs::remove_dir_all(dir.path().join(dir_name)).ok();
            }
            with_data(dir.path(), 3);
            write_record(dir.path(), &record).unwrap();
            fs::create_dir_all(dir.path().join(QUARANTINE_DIR)).unwrap();
            for dir_name in moved {
                fs::rename(
                    dir.path().join(dir_name),
                    dir.path().join(QUARANTINE_DIR).join(dir_name),
                )
                .unwrap();
            }
            finish_quarantine(dir.path(), &record, 7).unwrap();
            assert!(
                !dir.path().join("store").exists() && !dir.path().join("raft").exists(),
                "{moved:?}"
            );
            assert!(dir.path().join(QUARANTINE_DIR).join("store/data").exists(), "{moved:?}");
        }
        // Data under the new ID is not moved.
        with_data(dir.path(), 7);
        finish_quarantine(dir.path(), &record, 7).unwrap();
        assert!(dir.path().join("store/data").exists());
        fs::write(dir.path().join(RECORD_FILE), "{}").unwrap();
        assert!(read_record(dir.path()).is_err(), "a corrupt record is an error");
    }
}
