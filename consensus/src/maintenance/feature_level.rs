//! Raises a group's feature level once the binary of every member supports it.
//!
//! The leader queries all voters and learners. A member that does not respond is assumed to be old, because an
//! unsupported level would stop it. A server that joins later with an older binary stops when it reads the command or
//! snapshot that carries the level.

use crate::codec::pb;
use crate::group::Group;
use crate::propose::Proposer;
use crate::transport::status::fetch_all_statuses;
use crate::types::{Member, MemberInfo, NodeId};
use hanse_base::BoxError;
use hanse_state::KeySpace;
use hanse_state::mvcc::Machine;
use hanse_state::mvcc::feature_level::{self, supported_level};
use openraft::async_runtime::WatchReceiver;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between attempts to raise the level.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns true if a member supports `level`. One that has not responded may be old.
fn supports(reply: Option<&pb::StatusReply>, level: u32) -> bool {
    reply.is_some_and(|reply| reply.feature_level >= level)
}

fn resolved_members(group: &Group) -> BTreeMap<NodeId, Member> {
    let metrics = group.raft.metrics();
    let observed = metrics.borrow_watched();
    let located = |(id, info): (&NodeId, &MemberInfo)| (*id, group.peers.resolve(*id, &info.member));
    observed.membership_config.nodes().map(located).collect()
}

async fn raise_level(group: &Group, proposer: &Proposer) -> Result<(), BoxError> {
    let members = resolved_members(group);
    let replies = fetch_all_statuses(&group.peers, &members).await;
    if !replies
        .iter()
        .all(|(_, reply)| supports(reply.as_ref(), supported_level()))
    {
        return Ok(());
    }

    let command = Machine::command(0, &KeySpace::Registry, None, feature_level::raise());
    proposer.propose(command.encode_to_vec().into()).await?;
    tracing::info!(group = %group.id, level = supported_level(), "raised the feature level");
    Ok(())
}

/// Tries to raise the level whenever this server is the leader, until that succeeds or `stop` is cancelled.
///
/// # Errors
///
/// Never fails. The result type is that of a supervised task.
pub(crate) async fn run_level_upgrade(
    group: Arc<Group>,
    proposer: Arc<Proposer>,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let mut leadership = group.leadership.subscribe();
    while group.machine.level() < supported_level() {
        let attempt = async {
            let is_leader = leadership.wait_for(|current| current.is_local).await.is_ok();
            if is_leader {
                if let Err(error) = raise_level(&group, &proposer).await {
                    tracing::debug!(group = %group.id, %error, "cannot raise the feature level; will retry");
                }
                group.clock().sleep(RETRY_INTERVAL).await;
            }
            is_leader
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            keep_running = attempt => if !keep_running { return Ok(()) },
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_reports_a_level_supports_it() {
        for (reported, expected) in [(None, false), (Some(1), false), (Some(2), true), (Some(3), true)] {
            let reply = reported.map(|feature_level| pb::StatusReply {
                feature_level,
                ..pb::StatusReply::default()
            });
            assert_eq!(supports(reply.as_ref(), 2), expected, "{reported:?}");
        }
    }
}
