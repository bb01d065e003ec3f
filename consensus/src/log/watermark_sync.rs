//! Schedules the fsync of the log watermark ([`crate::log::watermark`]). It runs in the background shortly after the
//! log is synced, so writes never wait for it.
//!
//! After a power loss, corruption of entries beyond the watermark is indistinguishable from a torn write. Closing that
//! window would make every write wait for a second sync (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018).

use crate::group::Group;
use crate::log::store::LogStore;
use hanse_base::BoxError;
use hanse_base::simulation::run_blocking;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between syncs of the live file while it changes. It is written in place, so this costs about as much as a
/// log sync.
const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Number of sync intervals between checkpoints, each of which creates a new file.
const TICKS_PER_CHECKPOINT: u64 = 50;
/// Number of sync intervals between checkpoints under heavy write load.
const BUSY_TICKS_PER_CHECKPOINT: u64 = 10;

/// Syncs the watermark periodically until `stop` is cancelled, and then once more.
pub(crate) async fn run_watermark_sync(
    group: Arc<Group>,
    log: LogStore,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let watermark = log.watermark();
    let mut failed = false;
    for tick in 1_u64.. {
        let stopped = stop
            .run_until_cancelled(group.clock().sleep(SYNC_INTERVAL))
            .await
            .is_none();

        let every = if watermark.is_checkpoint_due() {
            BUSY_TICKS_PER_CHECKPOINT
        } else {
            TICKS_PER_CHECKPOINT
        };
        let synced = if stopped || tick.is_multiple_of(every) {
            let log = log.clone();
            run_blocking(move || log.checkpoint()).await?
        } else if let Some(live_file) = watermark.take_unsynced_file() {
            run_blocking(move || live_file.sync_data()).await?
        } else {
            continue;
        };

        if !failed && let Err(error) = &synced {
            // The disk may be full. Everything else can continue.
            tracing::warn!(group = %group.id, %error, "cannot sync the log watermark");
        }
        failed = synced.is_err();

        if stopped {
            break;
        }
    }
    Ok(())
}
