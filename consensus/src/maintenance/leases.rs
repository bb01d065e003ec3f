//! Lease expiry: the leader revokes expired leases through the log.
//!
//! Members' clocks are never compared. The state machine's time comes from the leaders' timestamps and never runs
//! backwards. Deadlines are replicated state, so a new leader keeps them. It first gives expiring leases a grace
//! period, because clients could not renew them while there was no leader.

use crate::group::Group;
use crate::propose::Proposer;
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_state::mvcc::Machine;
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

/// Maximum number of commands after one check.
const MAX_COMMANDS_PER_CHECK: usize = 64;

/// Delay after a failed proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Encodes a command for the whole group. The leader sets its timestamp.
fn timer_command(op: Op) -> Bytes {
    Machine::command(0, &KeySpace::Registry, None, op)
        .encode_to_vec()
        .into()
}

async fn expire_leases_as_leader(group: &Group, proposer: &Proposer) -> Result<(), StoreError> {
    proposer
        .propose(timer_command(Op::ExtendLeases(ExtendLeases {})))
        .await?;
    while group.leadership.borrow().is_local {
        group.clock().sleep(LEASE_CHECK_INTERVAL).await;
        let now = group.clock().wall().as_millis();
        // One command revokes a limited amount. Continue at once, so that one tenant cannot delay the others' leases.
        let due = || group.machine.next_deadline().is_some_and(|deadline| deadline <= now);
        for _ in 0..MAX_COMMANDS_PER_CHECK {
            if !due() || !group.leadership.borrow().is_local {
                break;
            }
            proposer
                .propose(timer_command(Op::ExpireLeases(ExpireLeases {
                    limit: MAX_LEASES_PER_COMMAND,
                })))
                .await?;
        }
    }
    Ok(())
}

/// Revokes expired leases whenever this server is the leader, until `stop` is cancelled.
///
/// # Errors
///
/// Never fails. The result type is that of a supervised task.
pub(crate) async fn expire_leases(
    group: Arc<Group>,
    proposer: Arc<Proposer>,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let mut leadership = group.leadership.subscribe();
    loop {
        let attempt = async {
            if leadership.wait_for(|current| current.is_local).await.is_err() {
                return false;
            }
            if let Err(error) = expire_leases_as_leader(&group, &proposer).await {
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
