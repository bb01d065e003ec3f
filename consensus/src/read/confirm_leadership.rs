//! Confirms leadership for ReadIndex: after a read has arrived, a majority must show that it has seen no later term
//! (Raft dissertation, section 6.4). Concurrent requests from all members share a round.
//!
//! The leader asks the voters for their terms. openraft would use heartbeats, but has only one in flight per member, so
//! a read would first wait for the previous one. It still decides whenever the terms are inconclusive.

use crate::codec::pb;
use crate::group::Group;
use crate::read::client::ReadIndexClient;
use crate::read::rounds::run_rounds;
use crate::types::{NodeId, TypeConfig};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hanse_base::clock::timeout;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use openraft::{RaftState, ReadPolicy, ServerState};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Maximum number of queued requests. Further requests fail, and their members retry them.
const MAX_QUEUED_CONFIRMATIONS: usize = 4096;

/// Channel that delivers the read index, or `None` if leadership could not be confirmed.
pub(crate) type ConfirmationRequest = oneshot::Sender<Option<u64>>;

/// Returns true if `members` are a majority of the voters. In joint consensus they must be a majority of both sets.
pub(super) fn is_majority(voters: &[BTreeSet<NodeId>], members: &[NodeId]) -> bool {
    let enough = |voters: &BTreeSet<NodeId>| voters.iter().filter(|id| members.contains(id)).count() > voters.len() / 2;
    !voters.is_empty() && voters.iter().all(enough)
}

/// Returns the commit index if this server leads `term`, as far as it knows.
pub(super) fn unconfirmed_index(state: &RaftState<TypeConfig>, term: u64) -> Option<u64> {
    let is_leader = state.server_state == ServerState::Leader && state.vote_ref().leader_id.term == term;
    // A leader knows the commit index only after it has committed an entry of its own term.
    let committed = state.local_committed().filter(|id| id.leader_id.term == term)?;
    is_leader.then_some(committed.index)
}

/// Confirms that this server leads a group.
pub(crate) struct LeadershipConfirmer {
    group: Arc<Group>,
    client: ReadIndexClient,
    confirmations: mpsc::Sender<ConfirmationRequest>,
}

impl LeadershipConfirmer {
    /// Creates the confirmer, and the queue that the caller passes to [`Self::run_confirmations`].
    pub(crate) fn new(group: Arc<Group>) -> (Arc<Self>, mpsc::Receiver<ConfirmationRequest>) {
        let (confirmations, queue) = mpsc::channel(MAX_QUEUED_CONFIRMATIONS);
        let confirmer = Self {
            group,
            client: ReadIndexClient::default(),
            confirmations,
        };
        (Arc::new(confirmer), queue)
    }

    /// Returns the read index if a quorum confirms this server's leadership during the call.
    pub(crate) async fn read_index_as_leader(&self) -> Option<u64> {
        if self.group.is_single_voter() {
            return self.confirm_leadership().await;
        }

        let (sender, receiver) = oneshot::channel();
        self.confirmations.try_send(sender).ok()?;
        receiver.await.ok().flatten()
    }

    /// Returns the commit index once a majority has reported this leader's term.
    async fn confirm_by_terms(&self) -> Option<u64> {
        let group = self.group.as_ref();
        let read_state = |state: &RaftState<TypeConfig>| {
            let term = state.vote_ref().leader_id.term;
            let members = state.membership_state.effective();
            Some((term, unconfirmed_index(state, term)?, Arc::clone(members)))
        };
        let state = group.raft.with_raft_state(read_state).await.ok()?;
        let (term, index, members) = state?;
        if is_planted(Bug::StaleRead) {
            return Some(index);
        }

        let request = pb::ReadIndexRequest {
            group: group.id.0,
            term_only: true,
            ..pb::ReadIndexRequest::default()
        };
        let mut replies = FuturesUnordered::new();
        for id in members.voter_ids().filter(|id| *id != group.me) {
            let reply = self.client.request(group, id, &members.get_node(&id)?.member, request);
            replies.push(async move { (id, reply.await) });
        }

        let mut confirmed = vec![group.me];
        while !is_majority(members.get_joint_config(), &confirmed) {
            match replies.next().await? {
                (id, Some(reply)) if reply.term == term => confirmed.push(id),
                // The voter is in another term, so openraft has to decide.
                (_, Some(_)) => return None,
                // The voter did not respond, but the others may still be a majority.
                (_, None) => {}
            }
        }
        Some(index)
    }

    async fn confirm_leadership(&self) -> Option<u64> {
        if let Some(index) = self.confirm_by_terms().await {
            return Some(index);
        }

        match self.group.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Some(linearizer.read_log_id().index()),
            Err(error) => {
                tracing::debug!(group = %self.group.id, %error, "cannot confirm leadership for a read");
                None
            }
        }
    }

    /// Serves queued requests in rounds until `stop` is cancelled.
    pub(crate) async fn run_confirmations(
        self: Arc<Self>,
        queue: mpsc::Receiver<ConfirmationRequest>,
        stop: CancellationToken,
    ) -> Result<(), hanse_base::BoxError> {
        let rounds = run_rounds(self.group.clock(), queue, |_: usize| self.run_round());
        stop.run_until_cancelled(rounds).await;
        Ok(())
    }

    async fn run_round(&self) -> Option<u64> {
        let clock = self.group.clock();
        let limit = self.group.settings().request_timeout;
        timeout(clock.as_ref(), limit, self.confirm_leadership()).await.ok()?
    }
}
