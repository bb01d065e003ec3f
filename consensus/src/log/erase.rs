//! Erases a replica.
//!
//! A server that leaves a group may be added again under the same ID, but Raft assumes that a member forgets nothing.
//! The server therefore keeps a vote, and the ID of an entry that was committed after it had left. It does not vote
//! for a log that lacks this entry, including its own.

use crate::codec;
use crate::error::ConsensusError;
use crate::log::store::{VOTE_KEY, watermark_path};
use crate::snapshot::spool::Spool;
use crate::types::{GroupId, LogId, NodeId, Vote};
use hanse_base::BoxError;
use hanse_os::fs::sync_parent_dir;
use hanse_state::StoreError;
use hanse_state::engine::{Cf, SharedEngine, WriteBatch};
use hanse_state::keys::{meta_key, prefix_end};
use std::path::Path;

const ERASED_KEY: &[u8] = b"raft/erased";

/// The state of a group that continues without this server's data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departure {
    pub(crate) leader: NodeId,
    pub(crate) term: u64,
    /// The entry of the leader's committed membership.
    pub(crate) membership: LogId,
}

/// Deletes the log, state, watermark and snapshots of a stopped replica. `departure` is `None` if the group itself was
/// removed.
pub(crate) fn erase_replica(
    engine: &SharedEngine,
    data_dir: &Path,
    group: GroupId,
    departure: Option<Departure>,
) -> Result<(), BoxError> {
    // The files go first. After a crash, a watermark without its log would look like data loss.
    remove_files(data_dir, group)?;
    let mut batch = WriteBatch::new();
    for family in Cf::ALL {
        batch.delete_range(family, group.prefix().to_vec(), prefix_end(&group.prefix()));
    }
    if let Some(departure) = departure {
        let vote = codec::encode_vote(&Vote::new(departure.term, departure.leader));
        batch.put(Cf::Meta, meta_key(group, VOTE_KEY), vote);
        let entry = codec::encode_purged(&departure.membership);
        batch.put(Cf::Meta, meta_key(group, ERASED_KEY), entry);
    }
    Ok(engine.write(batch, true)?)
}

/// Deletes the watermark and the snapshots of a stopped replica.
pub(crate) fn remove_files(data_dir: &Path, group: GroupId) -> Result<(), BoxError> {
    Spool::new(data_dir, group).remove_files("")?;
    let watermark = watermark_path(data_dir, group);
    for path in [&watermark, &watermark.with_extension("note")] {
        if path.try_exists()? {
            std::fs::remove_file(path)?;
        }
    }
    Ok(sync_parent_dir(&watermark)?)
}

/// Returns [`Departure::membership`] from the last time that this server left `group`.
pub(crate) fn erased_at(engine: &SharedEngine, group: GroupId) -> Result<Option<LogId>, ConsensusError> {
    let record = engine.get(Cf::Meta, &meta_key(group, ERASED_KEY));
    Ok(record
        .map_err(StoreError::from)?
        .map(codec::decode_purged)
        .transpose()?)
}
