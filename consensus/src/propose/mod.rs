//! The write path: sends a command from any member to the leader and returns its outcome.
//!
//! A command is never proposed again while an earlier proposal of it may still commit. Each proposal is valid for one
//! term. If it is lost because the leader died or the connection broke, the proposer watches its own state machine.
//! Either the entry is applied, or an entry of a later term is, after which the lost proposal can never commit and is
//! retried. If neither happens in time, the caller gets an error that says that the outcome is unknown.
//!
//! During an election, writes are sent to the candidate that this member voted for. The candidate buffers them until it
//! has won. That saves the round trip in which this member would learn the result and then forward them.
//!
//! - [`Proposer`] selects the target and retries. On the leader, it also proposes the writes of other members.
//! - [`forward`] sends writes to the leader in batches.
//!
//! The state machine delivers the outcomes ([`crate::state_machine::pending`]).

pub(crate) mod forward;

use crate::codec::{self, pb};
use crate::group::Group;
use crate::propose::forward::{EnqueueError, ForwardFailure, ForwardHandle, Forwarder};
use crate::state_machine::pending::{ProposalOutcome, Waiter};
use crate::types::{Leadership, Member, NodeId, Proposal, TypeConfig};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use hanse_base::clock::timeout;
use hanse_state::StoreError;
use hanse_state::pb::{Command, Outcome};
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::CommittedLeaderIdOf;
use pb::forward_failure::{Kind, OutcomeUnknown, Rejected};
use prost::Message;
use std::sync::Arc;

/// Maximum number of in-flight forwarded writes per member. At the limit, its stream is not read until some complete.
const MAX_FORWARDED_IN_FLIGHT: usize = 16_384;
/// Maximum number of failures in one response.
const MAX_FAILURES_PER_RESPONSE: usize = 512;

/// The server that a write is sent to, and the term for which it is valid.
#[derive(Debug, PartialEq, Eq)]
struct ProposalTarget {
    server: TargetServer,
    term: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum TargetServer {
    Local,
    Remote(NodeId, Arc<Member>),
    None,
}

impl ProposalTarget {
    /// Selects the leader. If there is none, selects the candidate, but only once: this clears `may_try_candidate`.
    fn select(current: &Leadership, may_try_candidate: &mut bool) -> Self {
        let server = match (current.leader, &current.member, &current.candidate) {
            _ if current.is_local => TargetServer::Local,
            (Some(id), Some(member), _) => TargetServer::Remote(id, Arc::clone(member)),
            (_, _, Some((id, member))) if std::mem::take(may_try_candidate) => {
                TargetServer::Remote(*id, Arc::clone(member))
            }
            _ => TargetServer::None,
        };
        Self {
            server,
            term: current.term,
        }
    }

    /// Returns true if another server has won the target's term. A term has at most one leader, so the target cannot
    /// propose in it.
    fn has_lost_election(&self, current: &Leadership) -> bool {
        let other = |leader| matches!(self.server, TargetServer::Remote(id, _) if id != leader);
        current.term == self.term && current.leader.is_some_and(other)
    }
}

/// Result of one attempt to propose a write.
#[derive(Debug)]
enum AttemptResult {
    /// The write was applied on this member.
    Applied(Outcome),
    /// The write was not proposed and never will be.
    Rejected(String),
    /// The write was not proposed, because the leader is transferring leadership.
    TransferringLeadership,
    /// The write may have been proposed.
    OutcomeUnknown(String),
    /// The write was not proposed, because too many writes are in flight.
    Overloaded,
    /// This server is stopping.
    Stopped,
}

/// The write path of one group on this member.
pub(crate) struct Proposer {
    group: Arc<Group>,
    forwarder: Forwarder,
}

impl Proposer {
    pub(crate) fn new(group: Arc<Group>, forwarder: Forwarder) -> Self {
        Self { group, forwarder }
    }

    /// Replicates a command through the log and returns its outcome.
    ///
    /// # Errors
    ///
    /// Returns `NoLeader` or `Overloaded` if the command was not proposed. After `Timeout`, `LeaderChanged` or
    /// `Stopped`, it may still be applied.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<Outcome, StoreError> {
        let clock = self.group.clock();
        let deadline = clock.mono() + self.group.settings().request_timeout;
        let remaining = || deadline.saturating_sub(clock.mono());

        let mut waiter = self.group.pending.register();
        let mut leadership = self.group.leadership.subscribe();
        let proposal = waiter.proposal(command);

        // Try at most one candidate, so that during repeated elections the caller learns that nothing was proposed.
        let mut may_try_candidate = true;
        loop {
            let snapshots_installed = self.group.pending.progress().borrow().snapshots_installed;
            let target = ProposalTarget::select(&leadership.borrow_and_update(), &mut may_try_candidate);
            let attempt = timeout(
                clock.as_ref(),
                remaining(),
                self.attempt(&mut waiter, &target, &proposal),
            )
            .await;

            match attempt.unwrap_or_else(|elapsed| AttemptResult::OutcomeUnknown(elapsed.to_string())) {
                AttemptResult::Applied(outcome) => return Ok(outcome),
                AttemptResult::Stopped => return Err(StoreError::Stopped),
                AttemptResult::Overloaded => return Err(StoreError::Overloaded),
                AttemptResult::TransferringLeadership => {
                    // Wait for the next term. Retrying at the old leader would delay the write when the new leader is
                    // already available.
                    let next = leadership.wait_for(|current| current.term > target.term);
                    if timeout(clock.as_ref(), remaining(), next).await.is_err() {
                        return Err(StoreError::NoLeader);
                    }
                }
                AttemptResult::Rejected(reason) => {
                    let group = self.group.id;
                    let term = target.term;
                    tracing::debug!(%group, term, reason, "write rejected; waiting for a leader");
                    if !self.group.wait_before_retry(&mut leadership, deadline).await {
                        return Err(StoreError::NoLeader);
                    }
                }
                AttemptResult::OutcomeUnknown(reason) => {
                    let group = self.group.id;
                    let term = target.term;
                    tracing::debug!(%group, term, reason, "write was lost in transit; waiting for its outcome");

                    let final_outcome = async {
                        tokio::select! {
                            outcome = waiter.final_outcome(target.term, snapshots_installed) => outcome,
                            Ok(_) = leadership.wait_for(|current| target.has_lost_election(current)) => {
                                ProposalOutcome::Discarded
                            }
                        }
                    };
                    match timeout(clock.as_ref(), remaining(), final_outcome).await {
                        Ok(ProposalOutcome::Applied(outcome)) => return Ok(outcome),
                        Ok(ProposalOutcome::Discarded) => {}
                        Ok(ProposalOutcome::Unknown) => return Err(StoreError::LeaderChanged),
                        Err(_) => return Err(StoreError::Timeout),
                    }
                }
            }
        }
    }

    async fn attempt(&self, waiter: &mut Waiter, target: &ProposalTarget, proposal: &Proposal) -> AttemptResult {
        match &target.server {
            TargetServer::Local => self.attempt_locally(waiter, target.term, proposal).await,
            TargetServer::Remote(id, member) => match self.forwarder.send(*id, member, target.term, proposal) {
                Ok(handle) => self.await_forwarded(waiter, target, handle).await,
                Err(EnqueueError::QueueFull) => AttemptResult::Overloaded,
                Err(EnqueueError::Rejected(reason)) => AttemptResult::Rejected(reason),
            },
            TargetServer::None => AttemptResult::Rejected("no leader".to_owned()),
        }
    }

    async fn attempt_locally(&self, waiter: &mut Waiter, term: u64, proposal: &Proposal) -> AttemptResult {
        let raft = self.propose_as_leader(term, proposal.clone());
        tokio::select! {
            biased;
            outcome = waiter.outcome() => outcome.map_or(AttemptResult::Stopped, AttemptResult::Applied),
            result = raft => match result {
                ProposeResult::Applied => match waiter.outcome().await {
                    Some(outcome) => AttemptResult::Applied(outcome),
                    None => AttemptResult::Stopped,
                },
                ProposeResult::Rejected(reason) => AttemptResult::Rejected(reason),
                ProposeResult::TransferringLeadership => AttemptResult::TransferringLeadership,
                ProposeResult::OutcomeUnknown(reason) => AttemptResult::OutcomeUnknown(reason),
                ProposeResult::Stopped => AttemptResult::Stopped,
            },
        }
    }

    /// Waits for the result of a forwarded write.
    async fn await_forwarded(
        &self,
        waiter: &mut Waiter,
        target: &ProposalTarget,
        mut handle: ForwardHandle,
    ) -> AttemptResult {
        // A dead leader sends no response. A live one responds before entries of the next term are applied here.
        let term_ended = async {
            let mut leadership = self.group.leadership.subscribe();
            let decided =
                leadership.wait_for(|current| current.term > target.term || target.has_lost_election(current));
            // Subscribe to progress only now, because it wakes this task for every entry.
            if decided.await.is_ok_and(|current| current.term > target.term) {
                self.group
                    .pending
                    .progress()
                    .wait_for(|current| current.term > target.term)
                    .await
                    .ok();
            }
        };

        tokio::select! {
            biased;
            outcome = waiter.outcome() => outcome.map_or(AttemptResult::Stopped, AttemptResult::Applied),
            failure = handle.failure() => match failure {
                ForwardFailure::Rejected(reason) => AttemptResult::Rejected(reason),
                ForwardFailure::TransferringLeadership => AttemptResult::TransferringLeadership,
                ForwardFailure::OutcomeUnknown(reason) => AttemptResult::OutcomeUnknown(reason),
            },
            () = term_ended => AttemptResult::OutcomeUnknown("the leader has changed".to_owned()),
        }
    }

    /// Proposes on this server if it leads `term` or is about to. The leader sets the timestamp, because members'
    /// clocks differ.
    async fn propose_as_leader(&self, term: u64, proposal: Proposal) -> ProposeResult {
        let stamped = || Proposal {
            id: proposal.id,
            command: with_timestamp(&proposal.command, self.group.clock().wall().as_millis()),
        };
        let mut result = self.propose_once(term, stamped()).await;
        if result.is_err() && self.wait_for_term_start(term).await {
            result = self.propose_once(term, stamped()).await;
        }
        result.unwrap_or_else(|NotLeader(reason)| ProposeResult::Rejected(format!("{reason:?}")))
    }

    /// Waits until the election of `term` is decided and, if this server won, until Raft accepts writes. Buffering
    /// early writes is faster than rejecting them. Returns false if the term is not new or the wait times out.
    async fn wait_for_term_start(&self, term: u64) -> bool {
        let mut progress = self.group.pending.progress();
        if progress.borrow().term >= term {
            return false;
        }

        let is_decided = |observed: &RaftMetrics<TypeConfig>| {
            let followed = observed.vote.leader_id.voted_for != self.group.me || observed.last_quorum_acked.is_some();
            observed.current_term > term || (observed.current_term == term && observed.vote.committed && followed)
        };
        let mut metrics = self.group.raft.metrics();
        let decided = async {
            while !is_decided(&metrics.borrow_and_update()) {
                if metrics.changed().await.is_err() {
                    break;
                }
            }
        };

        let started = async {
            tokio::select! {
                () = decided => {}
                _ = progress.wait_for(|current| current.term >= term) => {}
            }
        };
        timeout(self.group.clock().as_ref(), self.group.settings().election_min, started)
            .await
            .is_ok()
    }

    async fn propose_once(&self, term: u64, proposal: Proposal) -> Result<ProposeResult, NotLeader> {
        type Responder = ProgressResponder<TypeConfig, ClientWriteResult<TypeConfig>>;
        let (responder, result) = Responder::complete_only();
        let write = self
            .group
            .raft
            .write(proposal)
            .with_leader(CommittedLeaderIdOf::<TypeConfig>::new(term))
            .responder(responder);
        if write.await.is_err() {
            return Ok(ProposeResult::Stopped);
        }
        Ok(match result.await {
            Err(_) => ProposeResult::Stopped,
            Ok(Ok(_)) => ProposeResult::Applied,
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => match forward.reason {
                ForwardReason::LeadershipTransfer => ProposeResult::TransferringLeadership,
                reason @ (ForwardReason::NotLeader | ForwardReason::LeaseExpired) => return Err(NotLeader(reason)),
            },
            Ok(Err(error @ ClientWriteError::LogEntryDiscarded(_))) => ProposeResult::OutcomeUnknown(error.to_string()),
            Ok(Err(error)) => ProposeResult::Rejected(error.to_string()),
        })
    }

    /// Proposes writes that another member forwards, and streams back the failures.
    pub(crate) fn handle_forwarded(
        self: Arc<Self>,
        requests: impl Stream<Item = pb::ForwardRequest> + Send + 'static,
    ) -> impl Stream<Item = pb::ForwardReply> + Send + 'static {
        requests
            .flat_map(|request| futures::stream::iter(request.writes))
            .map(move |write| {
                let proposer = Arc::clone(&self);
                async move { proposer.handle_forwarded_write(write).await }
            })
            .buffer_unordered(MAX_FORWARDED_IN_FLIGHT)
            .filter_map(futures::future::ready)
            .ready_chunks(MAX_FAILURES_PER_RESPONSE)
            .map(|failures| pb::ForwardReply { failures })
    }

    async fn handle_forwarded_write(&self, write: pb::ForwardedWrite) -> Option<pb::ForwardFailure> {
        let pb::ForwardedWrite { term, proposal } = write;
        // A write without a proposal has no ID, so no caller can be waiting for it.
        let proposal = codec::proposal_from_pb(proposal?);
        let sequence = proposal.id.sequence;
        let kind = match self.propose_as_leader(term, proposal).await {
            ProposeResult::Applied => return None,
            ProposeResult::Rejected(reason) => Kind::Rejected(Rejected {
                reason,
                transferring_leadership: false,
            }),
            ProposeResult::TransferringLeadership => Kind::Rejected(Rejected {
                reason: "the leader is transferring leadership".to_owned(),
                transferring_leadership: true,
            }),
            ProposeResult::OutcomeUnknown(reason) => Kind::OutcomeUnknown(OutcomeUnknown { reason }),
            ProposeResult::Stopped => Kind::OutcomeUnknown(OutcomeUnknown {
                reason: "the leader is stopping".to_owned(),
            }),
        };

        Some(pb::ForwardFailure {
            sequence,
            kind: Some(kind),
            term,
        })
    }
}

/// Result of proposing a write on this server.
#[derive(Debug)]
enum ProposeResult {
    /// The write was applied.
    Applied,
    /// The write was not proposed.
    Rejected(String),
    /// The write was not proposed, because this server is transferring leadership.
    TransferringLeadership,
    /// The write was proposed, but its outcome is unknown.
    OutcomeUnknown(String),
    /// Raft has stopped.
    Stopped,
}

/// This server does not lead the term, or currently has no quorum. Nothing was proposed.
struct NotLeader(ForwardReason);

/// Sets the timestamp of an encoded command without decoding it. The field is appended, because protobuf uses the last
/// occurrence.
fn with_timestamp(command: &Bytes, at_millis: i64) -> Bytes {
    let stamp = Command {
        at_millis,
        ..Command::default()
    }
    .encode_to_vec();
    [command.as_ref(), &stamp].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_state::KeySpace;
    use hanse_state::mvcc::Machine;
    use hanse_state::pb::command::{Compact, command::Op};

    fn in_term(term: u64, leader: Option<NodeId>, candidate: Option<NodeId>) -> Leadership {
        Leadership {
            leader,
            member: leader.map(|_| Arc::default()),
            candidate: candidate.map(|id| (id, Arc::default())),
            term,
            is_local: false,
        }
    }

    #[test]
    fn write_tries_one_candidate_and_every_leader() {
        let mut may_try_candidate = true;
        let views = [
            (None, None),
            (Some(1), None),
            (None, Some(2)),
            (None, Some(3)),
            (Some(3), None),
        ];
        let targets = views.map(|(leader, candidate)| {
            match ProposalTarget::select(&in_term(5, leader, candidate), &mut may_try_candidate).server {
                TargetServer::Remote(id, _) => Some(id),
                TargetServer::Local | TargetServer::None => None,
            }
        });
        assert_eq!(targets, [None, Some(1), Some(2), None, Some(3)]);
    }

    /// If the target were wrongly considered to have lost, the write would be applied twice.
    #[test]
    fn candidate_has_lost_only_if_another_server_leads_its_term() {
        let target = ProposalTarget::select(&in_term(5, None, Some(2)), &mut true);
        let views = [(5, None), (5, Some(2)), (5, Some(3)), (6, Some(3)), (4, Some(3))];
        let beaten = views.map(|(term, leader)| target.has_lost_election(&in_term(term, leader, None)));
        assert_eq!(beaten, [false, false, true, false, false]);
    }

    #[test]
    fn timestamp_is_set_without_changing_other_fields() {
        let op = Op::Compact(Compact { revision: 7 });
        for at in [0, 1, 1_790_000_000_000] {
            let command = Machine::command(5, &KeySpace::Tenant("t".into()), Some(3), op.clone());
            let stamped = Command::decode(with_timestamp(&command.encode_to_vec().into(), at)).unwrap();
            let expected = if at == 0 {
                command
            } else {
                Command {
                    at_millis: at,
                    ..command
                }
            };
            assert_eq!(stamped, expected);
        }
    }
}
