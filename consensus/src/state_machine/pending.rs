//! Tracks the writes of this member that await their outcome.
//!
//! Each proposal has an ID that is unique to its proposer, and every member applies every entry. The proposer therefore
//! learns the outcome by applying the entry, whatever happens to the leader. Once it has applied an entry of a later
//! term, a proposal from an earlier term that has not appeared never will, and can safely be proposed again.

use crate::types::{Proposal, ProposalId};
use bytes::Bytes;
use hanse_base::rng::Rng;
use hanse_state::pb::Outcome;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{oneshot, watch};

/// Apply progress of this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApplyProgress {
    /// Index of the last applied entry, plus one.
    pub next_index: u64,
    /// Term of the last applied entry.
    pub term: u64,
    /// Number of snapshots installed since startup. Each one may contain entries that this member never applied itself.
    pub snapshots_installed: u64,
}

/// The pending writes of one group on one member.
#[derive(Debug)]
pub struct PendingWrites {
    origin: u64,
    sequence: AtomicU64,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Outcome>>>,
    progress: watch::Sender<ApplyProgress>,
}

/// Handle to a pending write. Dropping it stops waiting, but does not cancel the write.
#[derive(Debug)]
pub struct Waiter {
    pending: Arc<PendingWrites>,
    id: ProposalId,
    outcome: oneshot::Receiver<Outcome>,
}

impl PendingWrites {
    /// Creates an empty tracker with a random origin.
    pub fn new(rng: &dyn Rng) -> Arc<Self> {
        let mut origin = [0; 8];
        rng.fill(&mut origin);
        Arc::new(Self {
            origin: u64::from_le_bytes(origin),
            sequence: AtomicU64::new(0),
            waiting: Mutex::default(),
            progress: watch::Sender::new(ApplyProgress::default()),
        })
    }

    /// Assigns an ID to a new write and returns a handle to await it.
    pub fn register(self: &Arc<Self>) -> Waiter {
        let id = ProposalId {
            origin: self.origin,
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
        };
        let (sender, outcome) = oneshot::channel();
        self.waiting.lock().insert(id.sequence, sender);
        Waiter {
            pending: Arc::clone(self),
            id,
            outcome,
        }
    }

    /// Returns the number of pending writes.
    pub fn len(&self) -> usize {
        self.waiting.lock().len()
    }

    /// Returns true if no write is pending.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if this process created the proposal.
    pub(crate) const fn is_own(&self, id: ProposalId) -> bool {
        id.origin == self.origin
    }

    /// Delivers the outcome of an applied entry to its waiter. Returns the outcome if there is no local waiter.
    pub fn resolve(&self, id: ProposalId, outcome: Outcome) -> Option<Outcome> {
        if !self.is_own(id) {
            return Some(outcome);
        }
        match self.waiting.lock().remove(&id.sequence) {
            Some(waiter) => waiter.send(outcome).err(),
            None => Some(outcome),
        }
    }

    /// Records that entries up to `index` are applied and their waiters resolved.
    pub fn record_applied(&self, term: u64, index: u64) {
        self.progress.send_modify(|progress| {
            progress.next_index = index + 1;
            progress.term = term;
        });
    }

    /// Records that a snapshot has replaced the state.
    pub fn record_snapshot(&self, term: u64, index: u64) {
        self.progress.send_modify(|progress| {
            *progress = ApplyProgress {
                next_index: index + 1,
                term,
                snapshots_installed: progress.snapshots_installed + 1,
            };
        });
    }

    /// Subscribes to this member's apply progress.
    pub fn progress(&self) -> watch::Receiver<ApplyProgress> {
        self.progress.subscribe()
    }
}

/// Outcome of a proposal that was lost in transit.
#[derive(Debug)]
pub enum ProposalOutcome {
    /// The proposal was applied.
    Applied(Outcome),
    /// The proposal will never be applied, and may be retried.
    Discarded,
    /// This member cannot determine the outcome.
    Unknown,
}

impl Waiter {
    /// Builds the proposal for this write.
    pub fn proposal(&self, command: Bytes) -> Proposal {
        Proposal { id: self.id, command }
    }

    /// Waits until the write is applied on this member, and returns its outcome. Cancel safe.
    pub async fn outcome(&mut self) -> Option<Outcome> {
        (&mut self.outcome).await.ok()
    }

    /// Waits until the outcome of a proposal made in `term` is decided. `snapshots_installed` is the count from before
    /// the proposal.
    pub async fn final_outcome(&mut self, term: u64, snapshots_installed: u64) -> ProposalOutcome {
        let mut progress = self.pending.progress();
        let decided =
            progress.wait_for(|current| current.term > term || current.snapshots_installed > snapshots_installed);
        tokio::select! {
            biased;
            outcome = &mut self.outcome => outcome.map_or(ProposalOutcome::Unknown, ProposalOutcome::Applied),
            now = decided => match now.map(|current| *current) {
                // Waiters are resolved before progress is published, so an outcome that is missing now is not in the
                // log.
                Ok(now) => match self.outcome.try_recv() {
                    Ok(outcome) => ProposalOutcome::Applied(outcome),
                    Err(_) if now.snapshots_installed > snapshots_installed => ProposalOutcome::Unknown,
                    Err(_) => ProposalOutcome::Discarded,
                },
                Err(_) => ProposalOutcome::Unknown,
            },
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.pending.waiting.lock().remove(&self.id.sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    fn pending() -> Arc<PendingWrites> {
        PendingWrites::new(&SeededRng::new(1))
    }

    #[tokio::test]
    async fn outcome_is_delivered_only_on_the_proposer() {
        let local = pending();
        let remote = PendingWrites::new(&SeededRng::new(2));
        let mut waiter = local.register();
        assert!(
            remote.resolve(waiter.id, Outcome::default()).is_some(),
            "another member's write ID does not resolve a local waiter"
        );
        assert!(local.resolve(waiter.id, Outcome::default()).is_none());
        assert!(waiter.outcome().await.is_some());
        assert!(
            local.resolve(waiter.id, Outcome::default()).is_some(),
            "the waiter is already resolved"
        );
        drop(waiter);
        assert!(local.is_empty());
        drop(local.register());
        assert!(local.is_empty(), "a cancelled waiter must be removed");
    }

    #[tokio::test]
    async fn later_term_discards_a_missing_proposal() {
        let local = pending();
        let mut waiter = local.register();
        local.record_applied(3, 10);
        assert!(
            futures::FutureExt::now_or_never(waiter.final_outcome(3, 0)).is_none(),
            "the proposal may still commit in the same term"
        );
        local.record_applied(4, 11);
        assert!(matches!(waiter.final_outcome(3, 0).await, ProposalOutcome::Discarded));
    }

    #[tokio::test]
    async fn applied_outcome_takes_precedence_over_a_later_term() {
        let local = pending();
        let mut waiter = local.register();
        local.resolve(waiter.id, Outcome::default());
        local.record_applied(4, 11);
        assert!(matches!(waiter.final_outcome(3, 0).await, ProposalOutcome::Applied(_)));
    }

    #[tokio::test]
    async fn snapshot_makes_earlier_proposals_unknown() {
        let local = pending();
        let mut waiter = local.register();
        local.record_snapshot(9, 100);
        assert!(matches!(waiter.final_outcome(3, 0).await, ProposalOutcome::Unknown));
        let mut later = local.register();
        local.record_applied(10, 101);
        assert!(
            matches!(later.final_outcome(9, 1).await, ProposalOutcome::Discarded),
            "a proposal made after the snapshot is not in it"
        );
    }
}
