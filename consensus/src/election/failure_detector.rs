//! Leader failure detection: starts an election early when the leader's process has died.
//!
//! Raft waits for a timeout when the leader is silent, because silence proves nothing. A killed process is not silent,
//! though: its OS closes its connections and refuses new ones. Whenever a peer connection closes, this server probes
//! the leader's address. If nothing listens there, or the server there is not the leader, it releases the leader lease,
//! as in a leadership transfer (Raft dissertation, section 3.10), and campaigns.
//!
//! Followers campaign in a fixed order. They all notice at about the same time, and random delays would have to last
//! many round trips to avoid split votes (section 9.2). A follower that has just granted a pre-vote waits for that
//! election to end.
//!
//! Safety does not depend on this. A new leader needs votes, and gets none from servers that are still in contact with
//! the old one (pre-vote, section 9.6). The normal timeout still applies to a silent machine or network, and to a
//! leader that has not connected to this server since it started.

use crate::election::pre_vote::PreVoteTracker;
use crate::group::{Group, role_name};
use crate::transport::peers::TrafficClass;
use crate::transport::status::{StatusError, fetch_status};
use crate::types::{Leadership, Member, NodeId};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_base::rng::SharedRng;
use hanse_state::Role;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Number of probes before falling back to the election timeout. Retries are needed because followers notice at
/// slightly different times, and votes may split.
const MAX_PROBES: u32 = 8;
/// Delay after a probe that got no response.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Result of probing the leader's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeResult {
    /// Nothing listens at the address, or the server there is not the leader.
    NoLeader,
    /// The leader is alive.
    LeaderAlive,
    /// There was no response, which is inconclusive.
    NoResponse,
}

/// Probes the leader whenever a peer connection closes, until `stop` is cancelled.
pub(crate) async fn run_failure_detector(
    group: Arc<Group>,
    pre_votes: Arc<PreVoteTracker>,
    rng: SharedRng,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let mut disconnects = group.peers.disconnects();
    loop {
        let noticed = async {
            disconnects.changed().await?;
            replace_dead_leader(&group, &pre_votes, &rng).await
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            done = noticed => done?,
        }
    }
}

/// Starts an election if the known leader has died.
async fn replace_dead_leader(group: &Group, pre_votes: &PreVoteTracker, rng: &SharedRng) -> Result<(), BoxError> {
    let previous = group.leadership.borrow().clone();
    let (Some(leader), Some(member)) = (previous.leader, &previous.member) else {
        return Ok(());
    };
    if previous.is_local {
        return Ok(());
    }

    let members = Arc::clone(&group.raft.metrics().borrow_watched().membership_config);
    let extend = |unit, id| group.peers.round_trips().timeout(Some(id), unit);
    // This is at least six round trips, so the previous candidate's vote request arrives within a third of it.
    let unit = members
        .voter_ids()
        .filter(|id| *id != leader)
        .fold(group.settings().election_min, extend);
    let stagger = unit / 3;
    let round = unit / 2;
    let wait = stagger * candidates_ahead(members.voter_ids(), leader, group.me);

    for _ in 0..MAX_PROBES {
        let term = group.leadership.borrow().term;
        match probe_leader(group, leader, member).await {
            ProbeResult::NoLeader => {}
            ProbeResult::LeaderAlive => return Ok(()),
            // A dying process may still have its port open after its connections have closed.
            ProbeResult::NoResponse if wait_for_new_leader(group, &previous, PROBE_INTERVAL).await => return Ok(()),
            ProbeResult::NoResponse => continue,
        }

        release_leader_lease(group, leader).await?;
        // Even the first candidate waits briefly, so that the others can release their leases.
        let jitter = (unit / 32).mul_f64(1.0 + rng.unit());
        if wait_for_new_leader(group, &previous, wait + jitter).await {
            return Ok(());
        }

        // That candidate's vote request follows one round trip later. A pre-vote from this server that crossed it would
        // depose the winner.
        let pre_vote_wait = pre_votes.remaining(previous.term, group.clock().mono(), round);
        if !pre_vote_wait.is_zero() && wait_for_new_leader(group, &previous, pre_vote_wait).await {
            return Ok(());
        }

        // If the term has advanced, another server is already campaigning, and would be deposed before its first
        // heartbeat.
        if !group.is_replaying() && group.leadership.borrow().term == term {
            tracing::info!(group = %group.id, leader, "the leader's process has died; starting an election");
            group.raft.trigger().elect(true).await?;
        }
        if wait_for_new_leader(group, &previous, round).await {
            return Ok(());
        }
    }
    Ok(())
}

/// Returns how many `voters` campaign before `me`. The order is by ID, starting after the leader and wrapping around.
fn candidates_ahead(voters: impl Iterator<Item = NodeId>, leader: NodeId, me: NodeId) -> u32 {
    let between = 1..me.wrapping_sub(leader);
    voters
        .map(|id| u32::from(between.contains(&id.wrapping_sub(leader))))
        .sum()
}

async fn probe_leader(group: &Group, leader: NodeId, member: &Member) -> ProbeResult {
    let probe = || fetch_status(&group.peers, leader, member, TrafficClass::Probe);
    let result = match probe().await {
        // That may have been a stale connection. Only a new one is conclusive.
        Err(StatusError::ConnectionClosed) => probe().await,
        result => result,
    };
    let reply = match result {
        Ok(reply) => reply,
        Err(StatusError::ConnectionRefused | StatusError::ConnectionClosed) => return ProbeResult::NoLeader,
        Err(StatusError::NoResponse) => return ProbeResult::NoResponse,
    };
    let group_status = reply.groups.iter().find(|status| status.group == group.id.0);
    match group_status {
        Some(status) if status.role == role_name(Role::Leader) => ProbeResult::LeaderAlive,
        Some(_) => ProbeResult::NoLeader,
        None => ProbeResult::NoResponse,
    }
}

/// Releases the leader lease, if this server's vote is still for `leader`.
async fn release_leader_lease(group: &Group, leader: NodeId) -> Result<(), BoxError> {
    let vote = group.raft.metrics().borrow_watched().vote;
    if vote.committed && vote.leader_id.voted_for == leader {
        // Name the leader as its own successor, so that the request does not make any server campaign.
        let request = TransferLeaderRequest::new(vote, leader, None);
        group.raft.handle_transfer_leader(request).await?.ok();
    }
    Ok(())
}

/// Waits up to `limit` for a leader of a later term than `previous`. Returns true if there is one.
async fn wait_for_new_leader(group: &Group, previous: &Leadership, limit: Duration) -> bool {
    let mut leadership = group.leadership.subscribe();
    let newer = leadership.wait_for(|current| current.leader.is_some() && current.term > previous.term);
    matches!(timeout(group.clock().as_ref(), limit, newer).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_voter_has_a_distinct_position_in_the_campaign_order() {
        let voters = [0, 2, 7, 9, NodeId::MAX];
        let positions = |leader, order: [NodeId; 4]| order.map(|me| candidates_ahead(voters.into_iter(), leader, me));
        assert_eq!(positions(7, [9, NodeId::MAX, 0, 2]), [0, 1, 2, 3]);
        assert_eq!(positions(NodeId::MAX, [0, 2, 7, 9]), [0, 1, 2, 3]);
        assert_eq!(
            positions(1, [2, 7, 9, 0]),
            [0, 1, 2, 4],
            "wrong positions when the failed leader was about to leave"
        );
    }
}
