//! Periodic background work of a group.
//!
//! - [`run_maintenance`] runs on every member. It prunes compacted versions, sends progress notifications to idle
//!   watches and deletes abandoned partial snapshots.
//! - [`notify_leader_loss`] tells the watches that require a leader when there is none.
//! - [`leases`] revokes expired leases, and [`feature_level`] raises the feature level. Both act only on the leader.

pub(crate) mod feature_level;
pub(crate) mod leases;

use crate::group::Group;
use hanse_base::BoxError;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between maintenance ticks, each of which prunes compacted versions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of ticks between checks for abandoned partial snapshots. The first tick also checks.
const TICKS_PER_SWEEP: u64 = 60;
/// Number of keys examined in one pruning step.
const KEYS_PER_STEP: usize = 512;
/// Delay between pruning steps, so that pruning does not starve other work.
const STEP_PAUSE: Duration = Duration::from_millis(2);
/// Interval at which a member checks for a leader on behalf of all its watches.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks without a leader after which the watches are told, as in etcd.
const MAX_LEADERLESS_CHECKS: u32 = 3;

/// Runs this member's periodic maintenance until `stop` is cancelled.
///
/// # Errors
///
/// Returns an error if pruning fails.
pub(crate) async fn run_maintenance(group: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
    let mut tick = 0;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = group.clock().sleep(MAINTENANCE_INTERVAL) => {}
        }
        if tick % TICKS_PER_SWEEP == 0 {
            let idle_timeout = group.settings().snapshot_timeout;
            group
                .snapshot_receiver
                .drop_abandoned(group.clock(), idle_timeout)
                .await;
        }
        tick += 1;
        while group.machine.prune(KEYS_PER_STEP)? && !stop.is_cancelled() {
            group.clock().sleep(STEP_PAUSE).await;
        }
    }
}

/// Sends progress notifications to idle watches until `stop` is cancelled.
pub(crate) async fn notify_watch_progress(group: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = group.clock().sleep(group.settings().watch_progress_interval) => group.machine.notify_progress(),
        }
    }
}

/// Tells the watches whenever this member has had no leader for several checks, until `stop` is cancelled.
pub(crate) async fn notify_leader_loss(group: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
    let mut leaderless_checks = 0_u32;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = group.clock().sleep(LEADER_CHECK_INTERVAL) => {}
        }

        leaderless_checks = if group.has_leader() {
            0
        } else {
            leaderless_checks.saturating_add(1)
        };
        if leaderless_checks >= MAX_LEADERLESS_CHECKS {
            group.machine.notify_leader_loss();
        }
    }
}
