//! Writes: from any member to the leader, and back to the caller with their outcome.
//!
//! A command is never proposed again while an earlier proposal of it may still be committed. Each proposal is for one term
//! only. When it gets lost on the way (the leader died, the connection broke), the proposer waits for what its own apply
//! says: the outcome, if the entry was committed; or an entry of a later term, after which the lost proposal can never be
//! committed and is made again. If neither comes in time, the caller hears that the outcome is unknown.
//!
//! During an election, writes go to the candidate that this member voted for, beside the vote. It keeps them until it has won, which saves them
//! the round trip in which its victory would become known here and they would get there.

use crate::codec::{self, pb};
use crate::forward::{NotSent, Ticket, Verdict};
use crate::group::{Group, Leadership};
use crate::pending::{Fate, Waiter};
use crate::types::{Member, NodeId, Proposal, TypeConfig};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use hanse_runtime::clock::timeout;
use hanse_state::StoreError;
use hanse_state::pb::{Command, Outcome};
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::CommittedLeaderIdOf;
use pb::verdict::{Refused, Unknown, Verdict as Word};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Forwarded writes of one member that this one has under way; it reads no more of them until some are through.
const UNDER_WAY: usize = 16_384;
/// Verdicts in one answer.
const MAX_VERDICTS: usize = 512;

/// Whom a write is given to, and for which term.
#[derive(Debug, PartialEq, Eq)]
struct Addressee {
    server: Server,
    term: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Server {
    This,
    Other(NodeId, Arc<Member>),
    None,
}

impl Addressee {
    /// The leader; without one the candidate, which uses `hopeful` up.
    fn of(now: &Leadership, hopeful: &mut bool) -> Self {
        let server = match (now.leader, &now.member, &now.candidate) {
            _ if now.here => Server::This,
            (Some(id), Some(member), _) => Server::Other(id, Arc::clone(member)),
            (_, _, Some((id, member))) if std::mem::take(hopeful) => Server::Other(*id, Arc::clone(member)),
            _ => Server::None,
        };
        Self { server, term: now.term }
    }

    /// Whether another server has won its term. A term has one leader at most, so this one proposes nothing in it.
    fn is_beaten(&self, now: &Leadership) -> bool {
        let other = |leader| matches!(self.server, Server::Other(id, _) if id != leader);
        now.term == self.term && now.leader.is_some_and(other)
    }
}

/// What became of one try.
#[derive(Debug)]
enum Attempt {
    /// Applied here.
    Done(Outcome),
    /// Not proposed, and never will be.
    Refused(String),
    /// The same, by a leader that is handing over.
    Resigned,
    /// Perhaps proposed.
    Lost(String),
    /// Not proposed: too many writes are on their way.
    Overloaded,
    /// This server is stopping.
    Stopped,
}

impl Group {
    /// Puts a command through the log and answers its outcome.
    pub async fn propose(&self, command: Bytes) -> Result<Outcome, StoreError> {
        let clock = self.clock();
        let deadline = clock.mono() + self.settings().request_timeout;
        let left = || deadline.saturating_sub(clock.mono());
        let mut waiter = self.pending.register();
        let mut leadership = self.leadership.subscribe();
        let proposal = waiter.proposal(command);
        // One candidate at most: where elections go on and on, the caller is to hear that nothing was proposed.
        let mut hopeful = true;
        loop {
            let installs = self.pending.progress().borrow().installs;
            let to = Addressee::of(&leadership.borrow_and_update(), &mut hopeful);
            let attempt = timeout(clock.as_ref(), left(), self.attempt(&mut waiter, &to, &proposal)).await;
            match attempt.unwrap_or_else(|elapsed| Attempt::Lost(elapsed.to_string())) {
                Attempt::Done(outcome) => return Ok(outcome),
                Attempt::Stopped => return Err(StoreError::Stopped),
                Attempt::Overloaded => return Err(StoreError::Overloaded),
                Attempt::Resigned => {
                    // To ask there again would keep the write on that way while the next leader is ready for it.
                    let next = leadership.wait_for(|now| now.term > to.term);
                    if timeout(clock.as_ref(), left(), next).await.is_err() {
                        return Err(StoreError::NoLeader);
                    }
                }
                Attempt::Refused(reason) => {
                    tracing::debug!(group = %self.id, term = to.term, reason, "a write waits for a leader");
                    if !self.pause(&mut leadership, deadline).await {
                        return Err(StoreError::NoLeader);
                    }
                }
                Attempt::Lost(reason) => {
                    tracing::debug!(group = %self.id, term = to.term, reason, "a write got lost on its way");
                    let fate = async {
                        tokio::select! {
                            fate = waiter.fate(to.term, installs) => fate,
                            Ok(_) = leadership.wait_for(|now| to.is_beaten(now)) => Fate::Dead,
                        }
                    };
                    match timeout(clock.as_ref(), left(), fate).await {
                        Ok(Fate::Applied(outcome)) => return Ok(outcome),
                        Ok(Fate::Dead) => {}
                        Ok(Fate::Unknown) => return Err(StoreError::LeaderChanged),
                        Err(_) => return Err(StoreError::Timeout),
                    }
                }
            }
        }
    }

    /// Waits for a change of leadership, or a little while. False: the deadline has come.
    pub(crate) async fn pause(&self, leadership: &mut watch::Receiver<Leadership>, deadline: Duration) -> bool {
        let clock = self.clock();
        let left = deadline.saturating_sub(clock.mono());
        if left.is_zero() {
            return false;
        }
        // Elapsed or changed: either way the next try looks anew.
        let pause = left.min(self.settings().retry_pause);
        let _changed = timeout(clock.as_ref(), pause, leadership.changed()).await.is_ok();
        true
    }

    async fn attempt(&self, waiter: &mut Waiter, to: &Addressee, proposal: &Proposal) -> Attempt {
        match &to.server {
            Server::This => self.propose_to_myself(waiter, to.term, proposal).await,
            Server::Other(id, member) => match self.forwarder.send((*id, member), to.term, proposal) {
                Ok(ticket) => self.follow(waiter, to, ticket).await,
                Err(NotSent::Full) => Attempt::Overloaded,
                Err(NotSent::Refused(reason)) => Attempt::Refused(reason),
            },
            Server::None => Attempt::Refused("no leader".to_owned()),
        }
    }

    async fn propose_to_myself(&self, waiter: &mut Waiter, term: u64, proposal: &Proposal) -> Attempt {
        let raft = self.propose_here(term, proposal.clone());
        tokio::select! {
            biased;
            outcome = waiter.outcome() => outcome.map_or(Attempt::Stopped, Attempt::Done),
            result = raft => match result {
                Here::Applied => match waiter.outcome().await {
                    Some(outcome) => Attempt::Done(outcome),
                    None => Attempt::Stopped,
                },
                Here::Refused(reason) => Attempt::Refused(reason),
                Here::Resigned => Attempt::Resigned,
                Here::Unknown(reason) => Attempt::Lost(reason),
                Here::Stopped => Attempt::Stopped,
            },
        }
    }

    /// Waits for what becomes of a forwarded write.
    async fn follow(&self, waiter: &mut Waiter, to: &Addressee, mut ticket: Ticket) -> Attempt {
        // A leader that fell silent says nothing. One that lives does, and sooner than the log of the next term.
        let over = async {
            let mut leadership = self.leadership.subscribe();
            let decided = leadership.wait_for(|now| now.term > to.term || to.is_beaten(now));
            // Only now: whoever follows the progress wakes with every entry.
            if decided.await.is_ok_and(|now| now.term > to.term) {
                self.pending.progress().wait_for(|now| now.term > to.term).await.ok();
            }
        };
        tokio::select! {
            biased;
            outcome = waiter.outcome() => outcome.map_or(Attempt::Stopped, Attempt::Done),
            verdict = ticket.verdict() => match verdict {
                Verdict::Refused(reason) => Attempt::Refused(reason),
                Verdict::Resigned => Attempt::Resigned,
                Verdict::Lost(reason) => Attempt::Lost(reason),
            },
            () = over => Attempt::Lost("another server leads".to_owned()),
        }
    }

    /// Proposes at this server, if it leads `term` or is about to. The leader stamps the time: members' clocks differ.
    pub(crate) async fn propose_here(&self, term: u64, proposal: Proposal) -> Here {
        let stamped = || Proposal {
            id: proposal.id,
            command: stamped(&proposal.command, self.clock().wall().as_millis()),
        };
        let mut tried = self.propose_once(term, stamped()).await;
        if tried.is_err() && self.has_begun(term).await {
            tried = self.propose_once(term, stamped()).await;
        }
        tried.unwrap_or_else(|OutOfOffice(reason)| Here::Refused(format!("{reason:?}")))
    }

    /// Waits until the election of `term` is decided and, if this server won, Raft takes writes: those that come a moment before are better kept
    /// here than sent back. False: the term is not new, so nothing is to be waited for, or that does not come.
    async fn has_begun(&self, term: u64) -> bool {
        let mut progress = self.pending.progress();
        if progress.borrow().term >= term {
            return false;
        }
        let is_decided = |seen: &RaftMetrics<TypeConfig>| {
            let followed = seen.vote.leader_id.voted_for != self.me || seen.last_quorum_acked.is_some();
            seen.current_term > term || (seen.current_term == term && seen.vote.committed && followed)
        };
        let mut metrics = self.raft.metrics();
        let decided = async { while !is_decided(&metrics.borrow_and_update()) && metrics.changed().await.is_ok() {} };
        let begun = async {
            tokio::select! {
                () = decided => {}
                _ = progress.wait_for(|now| now.term >= term) => {}
            }
        };
        timeout(self.clock().as_ref(), self.settings().election_min, begun)
            .await
            .is_ok()
    }

    async fn propose_once(&self, term: u64, proposal: Proposal) -> Result<Here, OutOfOffice> {
        type Responder = ProgressResponder<TypeConfig, ClientWriteResult<TypeConfig>>;
        let (responder, result) = Responder::complete_only();
        let write = self
            .raft
            .write(proposal)
            .with_leader(CommittedLeaderIdOf::<TypeConfig>::new(term))
            .responder(responder);
        if write.await.is_err() {
            return Ok(Here::Stopped);
        }
        Ok(match result.await {
            Err(_) => Here::Stopped,
            Ok(Ok(_)) => Here::Applied,
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => match forward.reason {
                ForwardReason::LeadershipTransfer => Here::Resigned,
                reason @ (ForwardReason::NotLeader | ForwardReason::LeaseExpired) => return Err(OutOfOffice(reason)),
            },
            Ok(Err(error @ ClientWriteError::LogEntryDiscarded(_))) => Here::Unknown(error.to_string()),
            Ok(Err(error)) => Here::Refused(error.to_string()),
        })
    }

    /// Proposes what other members forward; answers what must be said about it.
    pub(crate) fn take_forwarded(
        self: Arc<Self>,
        requests: impl Stream<Item = pb::ForwardRequest> + Send + 'static,
    ) -> impl Stream<Item = pb::ForwardReply> + Send + 'static {
        requests
            .flat_map(|request| futures::stream::iter(request.writes))
            .map(move |write| {
                let group = Arc::clone(&self);
                async move { group.take_one(write).await }
            })
            .buffer_unordered(UNDER_WAY)
            .filter_map(futures::future::ready)
            .ready_chunks(MAX_VERDICTS)
            .map(|verdicts| pb::ForwardReply { verdicts })
    }

    async fn take_one(&self, write: pb::Forwarded) -> Option<pb::Verdict> {
        let pb::Forwarded { term, proposal } = write;
        // Nobody waits for a write without a name.
        let proposal = codec::proposal_from_pb(proposal?);
        let sequence = proposal.id.sequence;
        let verdict = match self.propose_here(term, proposal).await {
            Here::Applied => return None,
            Here::Refused(reason) => Word::Refused(Refused {
                reason,
                resigned: false,
            }),
            Here::Resigned => Word::Refused(Refused {
                reason: "the leader is handing over".to_owned(),
                resigned: true,
            }),
            Here::Unknown(reason) => Word::Unknown(Unknown { reason }),
            Here::Stopped => Word::Unknown(Unknown {
                reason: "the leader is stopping".to_owned(),
            }),
        };
        let verdict = Some(verdict);
        Some(pb::Verdict {
            sequence,
            verdict,
            term,
        })
    }
}

/// What a proposal at this server came to.
#[derive(Debug)]
pub(crate) enum Here {
    /// Applied.
    Applied,
    /// Not proposed.
    Refused(String),
    /// Not proposed: this server is handing over.
    Resigned,
    /// Proposed, fate unknown.
    Unknown(String),
    /// Raft stopped.
    Stopped,
}

/// This server does not lead that term, or no majority follows it: not yet, or not any more. Nothing was proposed.
struct OutOfOffice(ForwardReason);

/// An encoded command with another time. Of a field that occurs twice, protobuf takes the last, so the stamp is appended
/// and nothing is decoded.
fn stamped(command: &Bytes, at_millis: i64) -> Bytes {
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
    use hanse_state::machine::Machine;
    use hanse_state::pb::command::{Compact, command::Op};

    fn in_term(term: u64, leader: Option<NodeId>, candidate: Option<NodeId>) -> Leadership {
        Leadership {
            leader,
            member: leader.map(|_| Arc::default()),
            candidate: candidate.map(|id| (id, Arc::default())),
            term,
            here: false,
        }
    }

    #[test]
    fn a_write_tries_one_candidate_and_every_leader() {
        let mut hopeful = true;
        let views = [
            (None, None),
            (Some(1), None),
            (None, Some(2)),
            (None, Some(3)),
            (Some(3), None),
        ];
        let asked =
            views.map(
                |(leader, candidate)| match Addressee::of(&in_term(5, leader, candidate), &mut hopeful).server {
                    Server::Other(id, _) => Some(id),
                    Server::This | Server::None => None,
                },
            );
        assert_eq!(asked, [None, Some(1), Some(2), None, Some(3)]);
    }

    /// Whoever is taken for beaten and is not has its write made twice.
    #[test]
    fn a_candidate_is_beaten_only_by_another_leader_of_its_own_term() {
        let to = Addressee::of(&in_term(5, None, Some(2)), &mut true);
        let views = [(5, None), (5, Some(2)), (5, Some(3)), (6, Some(3)), (4, Some(3))];
        let beaten = views.map(|(term, leader)| to.is_beaten(&in_term(term, leader, None)));
        assert_eq!(beaten, [false, false, true, false, false]);
    }

    #[test]
    fn the_leader_stamps_the_time_and_changes_nothing_else() {
        let op = Op::Compact(Compact { revision: 7 });
        for at in [0, 1, 1_790_000_000_000] {
            let command = Machine::command(5, &KeySpace::Tenant("t".into()), Some(3), op.clone());
            let stamped = Command::decode(stamped(&command.encode_to_vec().into(), at)).unwrap();
            let wanted = if at == 0 {
                command
            } else {
                Command {
                    at_millis: at,
                    ..command
                }
            };
            assert_eq!(stamped, wanted);
        }
    }
}
