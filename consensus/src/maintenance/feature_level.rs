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
use hanse_runtime::BoxError;
use hanse_state::KeySpace;
use hanse_state::mvcc::Machine;
use hanse_state::mvcc::feature_level::{self, FIRST_LEVEL, supported_level};
use openraft::async_runtime::WatchReceiver;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between attempts to raise the level.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the highest level that all members support. A member without a response counts as supporting only the first.
fn common_level<'a>(replies: impl IntoIterator<Item = Option<&'a pb::StatusReply>>) -> u32 {
    let supported =
        |reply: Option<&pb::StatusReply>| reply.map_or(FIRST_LEVEL, |reply| reply.feature_level.max(FIRST_LEVEL));
    replies
        .into_iter()
        .map(supported)
        .min()
        .unwrap_or(supported_level())
        .min(supported_level())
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
    if common_level(replies.iter().map(|(_, reply)| reply.as_ref())) < supported_level() {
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
    fn level_rises_only_when_all_members_support_it() {
        let at = |level| pb::StatusReply {
            feature_level: level,
            ..pb::StatusReply::default()
        };
        let (new, newer, old) = (at(supported_level()), at(supported_level() + 5), at(0));
        assert_eq!(
            common_level([]),
            supported_level(),
            "a member without peers must use the highest level"
        );
        assert_eq!(common_level([Some(&new), Some(&newer)]), supported_level());
        assert_eq!(common_level([Some(&new), Some(&old)]), FIRST_LEVEL);
        assert_eq!(
            common_level([Some(&new), None]),
            FIRST_LEVEL,
            "an unreachable member may be old"
        );
    }
}
