//! Periodic tasks. The leader revokes expired leases through the log. Every member prunes compacted versions and sends
//! progress notifications to idle watches.
//!
//! Members' clocks are never compared. The state machine's time comes from the leaders' timestamps and never runs
//! backwards. A new leader first extends every lease by its full TTL, because clients could not renew leases while
//! there was no leader.

pub(crate) mod feature_level;

use crate::group::Group;
use bytes::Bytes;
use hanse_runtime::BoxError;
use hanse_state::machine::Machine;
use hanse_state::pb::command::command::Op;
use hanse_state::pb::command::{ExpireLeases, ExtendLeases};
use hanse_state::{KeySpace, StoreError};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between checks for expired leases. A lease may outlive its TTL by this much.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of leases revoked by one command.
const MAX_LEASES_PER_COMMAND: u32 = 256;
/// Delay after a failed proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between maintenance ticks, each of which prunes compacted versions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of ticks between progress notifications to watches.
const TICKS_PER_PROGRESS: u64 = 5;
/// Number of ticks between checks for abandoned partial snapshots. The first tick also checks.
const TICKS_PER_SWEEP: u64 = 60;
/// Number of keys examined in one pruning step.
const KEYS_PER_STEP: usize = 512;
/// Delay between pruning steps, so that pruning does not starve other work.
const STEP_PAUSE: Duration = Duration::from_millis(2);

impl Group {
    /// Encodes a command for the whole group. The leader sets its timestamp.
    fn timer_command(op: Op) -> Bytes {
        Machine::command(0, &KeySpace::Registry, None, op)
            .encode_to_vec()
            .into()
    }

    async fn expire_leases_as_leader(&self) -> Result<(), StoreError> {
        self.propose(Self::timer_command(Op::ExtendLeases(ExtendLeases {})))
            .await?;
        while self.leadership.borrow().is_local {
            self.clock().sleep(LEASE_CHECK_INTERVAL).await;
            let now = self.clock().wall().as_millis();
            let due = self.machine.next_deadline().is_some_and(|deadline| deadline <= now);
            if due && self.leadership.borrow().is_local {
                self.propose(Self::timer_command(Op::ExpireLeases(ExpireLeases {
                    limit: MAX_LEASES_PER_COMMAND,
                })))
                .await?;
            }
        }
        Ok(())
    }
}

/// Revokes expired leases whenever this server is the leader, until `stop` is cancelled.
///
/// # Errors
///
/// Never fails. The result type is that of a supervised task.
pub async fn expire_leases(group: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
    let mut leadership = group.leadership.subscribe();
    loop {
        let attempt = async {
            if leadership.wait_for(|now| now.is_local).await.is_err() {
                return false;
            }
            if let Err(error) = group.expire_leases_as_leader().await {
                tracing::warn!(group = %group.id, %error, "lease expiry failed; restarting the lease timers");
                group.clock().sleep(RETRY_INTERVAL).await;
            }
            true
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            keep_running = attempt => if !keep_running { return Ok(()) },
        }
    }
}

/// Runs this member's periodic maintenance until `stop` is cancelled.
///
/// # Errors
///
/// Returns an error if pruning fails.
pub async fn run_maintenance(group: Arc<Group>, stop: CancellationToken) -> Result<(), BoxError> {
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
        if tick % TICKS_PER_PROGRESS == 0 {
            group.machine.notify_progress();
        }
        while group.machine.prune(KEYS_PER_STEP)? && !stop.is_cancelled() {
            group.clock().sleep(STEP_PAUSE).await;
        }
    }
}
