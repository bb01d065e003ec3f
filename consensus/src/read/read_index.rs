//! Linearizable reads on any member, using ReadIndex: get the commit index from the leader, wait until it is applied
//! locally, then read locally.
//!
//! Each member has one ReadIndex request in flight per group. All reads that arrived before it was sent share its
//! response. Later reads share the next one.
//!
//! The leader must confirm its leadership with a majority after the read has arrived (Raft dissertation, section 6.4).
//! The requesting member counts toward that majority, because its request carries its term, like a heartbeat response.
//! With three voters the leader therefore responds immediately. It needs a heartbeat round only for its own reads and
//! in larger clusters ([`super::confirm_leadership`]).

use crate::codec::pb;
use crate::group::Group;
use crate::log::watermark::LogWatermark;
use crate::read::confirm_leadership::{LeadershipConfirmer, collect_batch};
use crate::read::metrics::ReadMetrics;
use crate::transport::peers::TrafficClass;
use crate::transport::streams::ReusableStream;
use crate::types::{Leadership, Member, NodeId, TypeConfig};
use hanse_runtime::clock::timeout;
use hanse_state::StoreError;
use openraft::{RaftState, ServerState};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Maximum number of reads that wait for a read index. Further reads are rejected.
const MAX_WAITING_READS: usize = 16_384;

/// Channel that delivers the index that must be applied before a read.
pub(crate) type ReadWaiter = oneshot::Sender<Result<u64, StoreError>>;

/// The stream of ReadIndex requests to one leader.
struct LeaderStream {
    leader: NodeId,
    member: Arc<Member>,
    requests: ReusableStream<pb::ReadIndexRequest, tonic::Streaming<pb::ReadIndexReply>>,
}

/// Returns true if the two members are a majority of the voters. In joint consensus they must be a majority of both
/// sets.
fn is_majority(voters: &[BTreeSet<NodeId>], pair: [NodeId; 2]) -> bool {
    let enough = |voters: &BTreeSet<NodeId>| pair.iter().filter(|id| voters.contains(id)).count() > voters.len() / 2;
    pair[0] != pair[1] && !voters.is_empty() && voters.iter().all(enough)
}

/// Returns the read index if this server leads `term` and forms a majority with `member`, whose request shows that it
/// had seen no later term when the reads arrived.
fn read_index_from_pair(state: &RaftState<TypeConfig>, me: NodeId, member: NodeId, term: u64) -> Option<u64> {
    let is_leader = state.server_state == ServerState::Leader && state.vote_ref().leader_id.term == term;
    let voters = state.membership_state.effective().get_joint_config();
    // A leader knows the commit index only after it has committed an entry of its own term.
    let committed = state.local_committed().filter(|id| id.leader_id.term == term)?;
    (is_leader && is_majority(voters, [me, member])).then_some(committed.index)
}

/// The read path of one group on this member.
pub(crate) struct Reader {
    group: Arc<Group>,
    confirmer: Arc<LeadershipConfirmer>,
    reads: mpsc::Sender<ReadWaiter>,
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

    /// Returns the term to send in a ReadIndex request, or 0 if it would not complete a majority. The term is read from
    /// Raft itself, because a cached value could miss a vote that was just granted.
    async fn term_for_request(&self, leader: NodeId) -> u64 {
        if !is_majority(
            self.group.applied_membership.borrow().membership.get_joint_config(),
            [self.group.me, leader],
        ) {
            return 0;
        }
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
        mut queue: mpsc::Receiver<ReadWaiter>,
        stop: CancellationToken,
    ) -> Result<(), hanse_runtime::BoxError> {
        let mut stream = None;
        loop {
            let first = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                first = queue.recv() => first,
            };
            let Some(first) = first else { return Ok(()) };
            let waiting = collect_batch(first, &mut queue).await;
            self.metrics.read_index_requests.inc();
            self.metrics.reads.inc_by(waiting.len() as u64);
            let response = tokio::select! {
                biased;
                response = self.fetch_read_index(&mut stream) => response,
                () = stop.cancelled() => Err(StoreError::Stopped),
            };
            for waiter in waiting {
                // The reader may have stopped waiting.
                waiter.send(response.clone()).ok();
            }
        }
    }

    /// Requests the read index, retrying until a leader responds or the request times out.
    async fn fetch_read_index(&self, stream: &mut Option<LeaderStream>) -> Result<u64, StoreError> {
        let deadline = self.group.clock().mono() + self.group.settings().request_timeout;
        let mut leadership = self.group.leadership.subscribe();
        loop {
            let leader = leadership.borrow_and_update().clone();
            let remaining = deadline.saturating_sub(self.group.clock().mono());
            // The request is idempotent, so an unresponsive leader is given no longer than an election takes.
            let limit = remaining.min(self.group.settings().election_max * 2);
            if let Ok(Some(index)) = timeout(
                self.group.clock().as_ref(),
                limit,
                self.request_read_index(&leader, stream),
            )
            .await
            {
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

    async fn request_read_index(&self, leadership: &Leadership, stream: &mut Option<LeaderStream>) -> Option<u64> {
        if leadership.is_local {
            return self.confirmer.read_index_as_leader().await;
        }
        let (leader, member) = (leadership.leader?, leadership.member.as_ref()?);
        if !stream
            .as_ref()
            .is_some_and(|stream| stream.leader == leader && stream.member == *member)
        {
            *stream = None;
        }
        let stream = stream.get_or_insert_with(|| LeaderStream {
            leader,
            member: member.clone(),
            requests: ReusableStream::default(),
        });
        let request = pb::ReadIndexRequest {
            group: self.group.id.0,
            member: self.group.me,
            term: self.term_for_request(leader).await,
        };
        let mut client = self.group.peers.client(leader, member, TrafficClass::Control).ok()?;
        let open = |requests| async move { client.read_indexes(requests).await };
        let reply = stream.requests.send_request(request, open).await.ok()?;
        reply.is_leader.then_some(reply.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(is_majority(&sets(voters), [1, 2]), expected, "{voters:?}");
        }
        assert!(!is_majority(&sets(&[&[1, 2, 3]]), [1, 1]), "a member counts only once");
    }
}
