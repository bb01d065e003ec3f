//! What a new leader knows of its followers' logs from their votes.
//!
//! openraft finds the end of a follower's log by bisection over all of it: a dozen round trips for 50,000 entries, in which nothing
//! is committed, and it takes no write before a majority has answered once. But a granted vote says where that log ends, on disk, so probes
//! up to that place are answered here, as the follower would. The first append that travels is one of new entries.
//!
//! Such an answer commits nothing, as it names an entry of an earlier term (Raft paper 5.4.2). But openraft takes it for a sign of life of
//! this moment, which it is not: **a confirmation of the leadership during which one was given must not serve a read** ([`LogEnds::unaided`]).

use crate::types::{LogId, NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// Of one group.
#[derive(Debug, Default)]
pub(crate) struct LogEnds {
    voters: Mutex<BTreeMap<NodeId, Known>>,
    /// Answers so far; each is counted before openraft has it.
    given: AtomicU64,
}

#[derive(Debug)]
struct Known {
    /// Of the vote.
    term: u64,
    /// Indexes at which both logs are the same and that openraft was not told of. If it asks again, it has reason to doubt them.
    untold: Range<u64>,
    /// Whether entries had to be sent since.
    travelled: bool,
}

impl LogEnds {
    /// `voter` answered `asked` with `reply`.
    pub(crate) fn note(&self, voter: NodeId, asked: &VoteRequest<TypeConfig>, reply: &VoteResponse<TypeConfig>) {
        let (Some(ours), Some(theirs)) = (asked.last_log_id, reply.last_log_id) else {
            return;
        };
        // Of two logs that end in one term, the shorter is the beginning of the other (log matching, Raft paper 5.3).
        if reply.vote_granted && theirs.leader_id == ours.leader_id {
            let (term, untold) = (asked.vote.leader_id.term, 0..theirs.index.min(ours.index) + 1);
            self.voters.lock().insert(
                voter,
                Known {
                    term,
                    untold,
                    travelled: false,
                },
            );
        }
    }

    /// The last entry of `probe` that `follower` is known to have.
    pub(crate) fn answer(&self, follower: NodeId, probe: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let mut voters = self.voters.lock();
        let known = voters.get_mut(&follower)?;
        if known.term != probe.vote.leader_id.term {
            return None;
        }
        let matched = if probe.entries.is_empty() {
            // With each commit openraft puts such a request between two probes, and waits for its answer. The first new entries say the same.
            let told = |id: &LogId| !known.travelled && id.index < known.untold.end;
            probe.prev_log_id.filter(told)?
        } else {
            let mut ids = probe.entries.iter().map(|entry| entry.log_id);
            let matched = ids.rfind(|id| known.untold.contains(&id.index));
            known.travelled |= matched.is_none();
            known.untold.start = matched?.index + 1;
            matched?
        };
        self.given.fetch_add(1, Ordering::SeqCst);
        Some(matched)
    }

    /// What `ask` finds in a time in which nothing was answered here. It is asked again until then, which is a moment after an election.
    pub(crate) async fn unaided<F: Future>(&self, ask: impl Fn() -> F) -> F::Output {
        loop {
            let before = self.given.load(Ordering::SeqCst);
            let found = ask().await;
            if self.given.load(Ordering::SeqCst) == before {
                return found;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{log_id_from_pb, pb};
    use crate::types::{Entry, Vote};
    use openraft::entry::RaftEntry as _;

    fn id(term: u64, index: u64) -> LogId {
        log_id_from_pb(pb::LogId { term, index })
    }

    /// After server 2, whose log ends at `end`, was asked in term 5 by one whose log ends at entry 100 of term 4.
    fn after_vote(end: LogId, granted: bool) -> LogEnds {
        let (ends, vote) = (LogEnds::default(), Vote::new(5, 1));
        ends.note(
            2,
            &VoteRequest::new(vote, Some(id(4, 100))),
            &VoteResponse::new(vote, Some(end), granted),
        );
        ends
    }

    fn probe(term: u64, previous: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(id(4, previous)),
            entries: (1..=8).map(|n| Entry::new_blank(id(4, previous + n))).collect(),
            leader_commit: None,
        }
    }

    fn commit(previous: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            entries: Vec::new(),
            ..probe(5, previous)
        }
    }

    /// Otherwise a follower that died after its vote would seem to answer with every commit, and no read would ever be confirmed.
    #[test]
    fn commits_are_kept_back_only_until_entries_have_to_be_sent() {
        let ends = after_vote(id(4, 90), true);
        let answers = [probe(5, 50), commit(58), probe(5, 95), commit(58)].map(|request| ends.answer(2, &request));
        assert_eq!(answers, [Some(id(4, 58)), Some(id(4, 58)), None, None]);
    }

    #[test]
    fn probes_up_to_the_end_are_answered_once() {
        let ends = after_vote(id(4, 90), true);
        let answers = [50, 50, 95, 90, 85, 70].map(|previous| ends.answer(2, &probe(5, previous)));
        assert_eq!(answers, [Some(id(4, 58)), None, None, None, Some(id(4, 90)), None]);
    }

    #[tokio::test]
    async fn what_was_confirmed_with_an_answer_from_here_is_asked_again() {
        let ends = after_vote(id(4, 90), true);
        let requests = Mutex::new([probe(5, 50), commit(58), probe(5, 95), probe(5, 60)].into_iter());
        let ask = || async { ends.answer(2, &requests.lock().next().unwrap()) };
        assert_eq!(ends.unaided(ask).await, None);
        assert_eq!(requests.lock().len(), 1);
    }

    #[test]
    fn what_the_vote_does_not_prove_is_asked() {
        for (why, end, granted, follower, probe) in [
            ("not granted", id(4, 90), false, 2, probe(5, 50)),
            ("the logs may have parted", id(3, 90), true, 2, probe(5, 50)),
            ("another server", id(4, 90), true, 3, probe(5, 50)),
            ("another term", id(4, 90), true, 2, probe(7, 50)),
            ("a commit after its end", id(4, 90), true, 2, commit(91)),
        ] {
            assert_eq!(after_vote(end, granted).answer(follower, &probe), None, "{why}");
        }
    }
}
