//! Confirms leadership with heartbeat rounds, for ReadIndex. Concurrent requests from all members share a round,
//! because each round costs a round trip to every member.
//!
//! A request is served by a round that started after it arrived (Raft dissertation, section 6.4). On a fast network the
//! next round starts when the previous one ends. On a slow network rounds overlap, so a request waits at most
//! [`ROUND_INTERVAL`] for its round to start.

use crate::group::Group;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hanse_runtime::clock::timeout;
use openraft::ReadPolicy;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Minimum interval between the starts of overlapping rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of rounds in flight. At this point peers are so slow or unreachable that more would not help.
const MAX_ROUNDS: usize = 256;
/// Maximum number of queued requests. Each member has one in flight, plus any that it abandoned and retried.
const MAX_QUEUED_CONFIRMATIONS: usize = 1024;

/// Channel that delivers the read index, or `None` if leadership could not be confirmed.
pub(crate) type ConfirmationRequest = oneshot::Sender<Option<u64>>;

/// Collects `first` and all other queued requests, yielding to other tasks as long as that produces more.
///
/// A round costs one heartbeat per member, however many reads share it. On an idle server this adds no delay.
pub(super) async fn collect_batch<T>(first: T, queue: &mut mpsc::Receiver<T>) -> Vec<T> {
    let mut waiting = vec![first];
    loop {
        let before = waiting.len();
        while waiting.len() < queue.max_capacity()
            && let Ok(next) = queue.try_recv()
        {
            waiting.push(next);
        }
        if waiting.len() == before || waiting.len() == queue.max_capacity() {
            return waiting;
        }
        tokio::task::yield_now().await;
    }
}

/// Confirms that this server leads a group.
pub(crate) struct LeadershipConfirmer {
    group: Arc<Group>,
    confirmations: mpsc::Sender<ConfirmationRequest>,
}

impl LeadershipConfirmer {
    /// Creates the confirmer, and the queue that the caller passes to [`Self::run_confirmations`].
    pub(crate) fn new(group: Arc<Group>) -> (Arc<Self>, mpsc::Receiver<ConfirmationRequest>) {
        let (confirmations, queue) = mpsc::channel(MAX_QUEUED_CONFIRMATIONS);
        (Arc::new(Self { group, confirmations }), queue)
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

    async fn confirm_leadership(&self) -> Option<u64> {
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
        mut queue: mpsc::Receiver<ConfirmationRequest>,
        stop: CancellationToken,
    ) -> Result<(), hanse_runtime::BoxError> {
        let mut in_flight = FuturesUnordered::new();
        let mut next = Duration::ZERO;
        loop {
            let now = self.group.clock().mono();
            let may_start = in_flight.is_empty() || (now >= next && in_flight.len() < MAX_ROUNDS);
            let first = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                Some(()) = in_flight.next() => continue,
                () = self.group.clock().sleep(next.saturating_sub(now)), if !may_start && now < next => continue,
                first = queue.recv(), if may_start => first,
            };
            let Some(first) = first else { return Ok(()) };
            let waiting = collect_batch(first, &mut queue).await;
            next = self.group.clock().mono() + ROUND_INTERVAL;
            in_flight.push(self.run_round(waiting));
        }
    }

    async fn run_round(&self, waiting: Vec<ConfirmationRequest>) {
        let response = timeout(
            self.group.clock().as_ref(),
            self.group.settings().request_timeout,
            self.confirm_leadership(),
        )
        .await;
        let index = response.ok().flatten();
        for request in waiting {
            // The requester may have stopped waiting.
            request.send(index).ok();
        }
    }
}
