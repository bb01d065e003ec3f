//! Linearizable reads on any member, using ReadIndex: get the commit index from the leader, wait until it is applied
//! locally, then read locally.
//!
//! All reads that arrived before a ReadIndex request was sent share its response. Later reads do not wait for it, but
//! share the next request ([`super::rounds`]).
//!
//! The leader must confirm its leadership with a majority after the read has arrived (Raft dissertation, section 6.4).
//! The requesting member counts toward that majority, because its request carries its term, like a heartbeat response.
//! With three voters the leader therefore responds immediately. It asks the other voters only for its own reads and
//! in larger clusters ([`super::confirm_leadership`]).

use crate::codec::pb;
use crate::group::Group;
use crate::log::watermark::LogWatermark;
use crate::read::client::ReadIndexClient;
use crate::read::confirm_leadership::{LeadershipConfirmer, is_majority, unconfirmed_index};
use crate::read::metrics::ReadMetrics;
use crate::read::rounds::run_rounds;
use crate::types::{Leadership, NodeId, TypeConfig};
use hanse_base::clock::timeout;
use hanse_state::StoreError;
use openraft::RaftState;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Maximum number of reads that wait for their round. Further reads are rejected.
const MAX_WAITING_READS: usize = 16_384;

/// Channel that delivers the index that must be applied before a read.
pub(crate) type ReadWaiter = oneshot::Sender<Result<u64, StoreError>>;

/// Returns the read index if this server leads `term` and forms a majority with `member`, whose request shows that it
/// had seen no later term when the reads arrived.
fn read_index_from_pair(state: &RaftState<TypeConfig>, me: NodeId, member: NodeId, term: u64) -> Option<u64> {
    let voters = state.membership_state.effective().get_joint_config();
    unconfirmed_index(state, term).filter(|_| is_majority(voters, &[me, member]))
}

/// The read path of one group on this member.
pub(crate) struct Reader {
    group: Arc<Group>,
    confirmer: Arc<LeadershipConfirmer>,
    reads: mpsc::Sender<ReadWaiter>,
    client: ReadIndexClient,
    /// Durable position of this server's log.
    watermark: Arc<LogWatermark>,
    pub(crate) metrics: ReadMetrics,
}

impl Reader {
    /// Creates the reader, and the queue that the caller passes to [`Self::run_reads`].
    pub(crate) fn new(
        group: Arc<Group>,
        confirmer: Arc<LeadershipConfirmer>,
        watermark: Arc<LogWatermark>,
    ) -> (Arc<Self>, mpsc::Receiver<ReadWaiter>) {
        let (reads, queue) = mpsc::channel(MAX_WAITING_READS);
        let reader = Self {
            group,
            confirmer,
            reads,
            client: ReadIndexClient::default(),
            watermark,
            metrics: ReadMetrics::default(),
        };
        (Arc::new(reader), queue)
    }

    /// Handles a ReadIndex request from another member.
    pub(crate) async fn handle_read_index(&self, request: pb::ReadIndexRequest) -> Option<u64> {
        let pb::ReadIndexRequest { member, term, .. } = request;
        if term > 0 {
            let me = self.group.me;
            let read_state = move |state: &RaftState<TypeConfig>| read_index_from_pair(state, me, member, term);
            if let Ok(Some(index)) = self.group.raft.with_raft_state(read_state).await {
                return Some(index);
            }
        }
        self.confirmer.read_index_as_leader().await
    }

    /// Returns the term to send in a ReadIndex request, or 0 if it would not complete a majority.
    async fn term_for_request(&self, leader: NodeId) -> u64 {
        if !is_majority(
            self.group.applied_membership.borrow().membership.get_joint_config(),
            &[self.group.me, leader],
        ) {
            return 0;
        }
        self.current_term().await
    }

    /// Returns this member's term, or 0 if Raft has stopped. The term is read from Raft itself, because a cached value
    /// could miss a vote that was just granted.
    pub(crate) async fn current_term(&self) -> u64 {
        let term = self.group.raft.with_raft_state(|state| state.vote_ref().leader_id.term);
        term.await.unwrap_or(0)
    }

    /// Waits until this member's state includes every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Returns an error if too many reads are waiting, there is no leader, the request times out, or Raft has stopped.
    pub(crate) async fn linearize(&self) -> Result<(), StoreError> {
        if self.try_single_voter_read().await {
            self.metrics.reads.inc();
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        self.reads.try_send(sender).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => StoreError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => StoreError::Stopped,
        })?;
        let index = receiver.await.map_err(|_| StoreError::Stopped)??;
        self.wait_applied(index).await
    }

    /// Fast path for a single voter. Returns true if this server is the only voter, is the leader, and has applied
    /// everything acknowledged before the call. It avoids even a message to the Raft task, which is slow on a busy CPU.
    ///
    /// Nothing commits without being durable on the only voter. Once everything that was durable at the time of the
    /// call is applied, and there is still no other voter, all acknowledged writes are visible. A change of voters
    /// needs a majority of the old voters for its first phase, so it would be among the applied entries.
    async fn try_single_voter_read(&self) -> bool {
        let term = Some(self.group.leadership.borrow())
            .filter(|current| current.is_local)
            .map(|current| current.term);
        let durable_end = self.watermark.position().next_index;
        // Once an entry of the current term is applied, so are all entries of earlier terms.
        let term_started = term.is_some_and(|term| self.group.pending.progress().borrow().term == term);
        term_started
            && self.group.is_single_voter()
            && self.wait_applied(durable_end.saturating_sub(1)).await.is_ok()
            && self.group.is_single_voter()
    }

    /// Confirms leadership with a quorum and waits until all committed entries are applied. Returns false on failure.
    pub(crate) async fn confirm_leader_and_catch_up(&self) -> bool {
        match self.confirmer.read_index_as_leader().await {
            Some(index) => self.wait_applied(index).await.is_ok(),
            None => false,
        }
    }

    /// Waits until the entry at `index` is applied on this member.
    async fn wait_applied(&self, index: u64) -> Result<(), StoreError> {
        let mut progress = self.group.pending.progress();
        if progress.borrow().next_index > index {
            return Ok(());
        }
        let applied = progress.wait_for(|current| current.next_index > index);
        match timeout(
            self.group.clock().as_ref(),
            self.group.settings().request_timeout,
            applied,
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(StoreError::Stopped),
            Err(_) => Err(StoreError::Timeout),
        }
    }

    /// Serves queued reads in batches until `stop` is cancelled.
    pub(crate) async fn run_reads(
        self: Arc<Self>,
        queue: mpsc::Receiver<ReadWaiter>,
        stop: CancellationToken,
    ) -> Result<(), hanse_base::BoxError> {
        let rounds = run_rounds(self.group.clock(), queue, |reads: usize| {
            self.metrics.read_index_requests.inc();
            self.metrics.reads.inc_by(reads as u64);
            self.fetch_read_index()
        });
        stop.run_until_cancelled(rounds).await;
        Ok(())
    }

    /// Requests the read index, retrying until a leader responds or the request times out.
    async fn fetch_read_index(&self) -> Result<u64, StoreError> {
        let deadline = self.group.clock().mono() + self.group.settings().request_timeout;
        let mut leadership = self.group.leadership.subscribe();
        loop {
            let leader = leadership.borrow_and_update().clone();
            let remaining = deadline.saturating_sub(self.group.clock().mono());
            let request = timeout(self.group.clock().as_ref(), remaining, self.request_read_index(&leader));
            let response = tokio::select! {
                biased;
                response = request => response,
                // The request is idempotent, and a replaced leader may never respond.
                Ok(()) = leadership.changed() => continue,
            };
            if let Ok(Some(index)) = response {
                return Ok(index);
            }
            if !self.group.wait_before_retry(&mut leadership, deadline).await {
                return Err(if leader.leader.is_some() {
                    StoreError::Timeout
                } else {
                    StoreError::NoLeader
                });
            }
        }
    }

    async fn request_read_index(&self, leadership: &Leadership) -> Option<u64> {
        if leadership.is_local {
            return self.confirmer.read_index_as_leader().await;
        }

        let leader = leadership.leader?;
        let member = leadership.member.as_ref()?;
        let request = pb::ReadIndexRequest {
            group: self.group.id.0,
            member: self.group.me,
            term: self.term_for_request(leader).await,
            term_only: false,
        };

        let reply = self.client.request(&self.group, leader, member, request).await?;
        reply.is_leader.then_some(reply.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn pair_must_be_a_majority_of_every_voter_set() {
        let sets = |sets: &[&[NodeId]]| -> Vec<BTreeSet<NodeId>> {
            let set = |ids: &&[NodeId]| ids.iter().copied().collect();
            sets.iter().map(set).collect()
        };
        let cases: [(&[&[NodeId]], bool); 9] = [
            (&[], false),
            (&[&[1, 2, 3]], true),
            (&[&[1, 2]], true),
            (&[&[1, 2, 3, 4]], false),
            (&[&[1, 2, 3, 4, 5]], false),
            (&[&[1, 3, 4]], false),
            (&[&[3]], false),
            (&[&[1, 2, 3], &[1, 2, 3, 4]], false),
            (&[&[1, 2, 3], &[1, 2, 4]], true),
        ];
        for (voters, expected) in cases {
            assert_eq!(is_majority(&sets(voters), &[1, 2]), expected, "{voters:?}");
        }
        assert!(!is_majority(&sets(&[&[1, 2, 3]]), &[1, 1]), "a member counts only once");
    }
}
