//! When what says how far a log is ([`crate::high_water`]) goes to the disk: soon after the log, and with no write waiting for it.
//!
//! After a loss of power, damage to entries that no mark covers looks like a write that was never finished. To cover all, every write
//! would have to wait for a second sync (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).

use crate::group::Group;
use crate::log_store::LogStore;
use hanse_runtime::BoxError;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

/// Between two syncs of the note, while it changes. It is written in place, so one costs what a sync of the log does.
const TICK: Duration = Duration::from_millis(100);
/// Ticks between two marks, which are new files.
const MARK_EVERY: u64 = 50;
/// The same while many entries come.
const BUSY_MARK_EVERY: u64 = 10;

/// Until `stop`, and once more then.
pub(crate) async fn keep_synced(group: Arc<Group>, log: LogStore, stop: CancellationToken) -> Result<(), BoxError> {
    let mut failed = false;
    for tick in 1_u64.. {
        let stopped = stop.run_until_cancelled(group.clock().sleep(TICK)).await.is_none();
        let every = if group.on_disk.is_due() {
            BUSY_MARK_EVERY
        } else {
            MARK_EVERY
        };
        let synced = if stopped || tick.is_multiple_of(every) {
            let log = log.clone();
            spawn_blocking(move || log.settle()).await?
        } else if let Some(note) = group.on_disk.take_unsynced_note() {
            spawn_blocking(move || note.sync_data()).await?
        } else {
            continue;
        };
        if let (Err(error), false) = (&synced, failed) {
            // On a full disk, perhaps: then everything but this goes on.
            tracing::warn!(group = %group.id, %error, "how far the log is could not be noted");
        }
        failed = synced.is_err();
        if stopped {
            break;
        }
    }
    Ok(())
}
