//! Uses vote responses to tell a new leader where its followers' logs end.
//!
//! openraft finds the end of a follower's log by binary search over the whole log. For 50,000 entries that takes a
//! dozen round trips, during which nothing is committed, and openraft accepts no write until a majority has responded.
//! A granted vote already reports the end of the voter's durable log, so probes up to that index are answered locally,
//! as the follower would answer them. The first append that is actually sent carries new entries.
//!
//! A local response commits nothing, because it refers to an entry of an earlier term (Raft paper, section 5.4.2).
//! However, openraft treats it as proof that the follower is alive now, which it is not. **A leadership confirmation
//! that overlaps a local response must not serve a read** ([`ProgressHints::without_hints`]).

use crate::types::{LogId, NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// Followers' log positions, as reported in their votes for this server, for one group.
#[derive(Debug, Default)]
pub(crate) struct ProgressHints {
    voters: Mutex<BTreeMap<NodeId, VoterHint>>,
    /// Number of local responses so far. Each one is counted before openraft sees it.
    local_responses: AtomicU64,
}

#[derive(Debug)]
struct VoterHint {
    /// Term of the vote.
    term: u64,
    /// Indexes at which both logs match and that have not been reported to openraft. Each is reported once: a repeated
    /// probe means that openraft has reason to doubt it.
    unreported: Range<u64>,
    /// True once a request with entries has been sent to the follower.
    entries_sent: bool,
}

impl ProgressHints {
    /// Records the log position in the `reply` of `voter` to `request`.
    pub(crate) fn record_vote(
        &self,
        voter: NodeId,
        request: &VoteRequest<TypeConfig>,
        reply: &VoteResponse<TypeConfig>,
    ) {
        let (Some(ours), Some(theirs)) = (request.last_log_id, reply.last_log_id) else {
            return;
        };
        // If two logs end in the same term, the shorter is a prefix of the longer (log matching, Raft paper, section
        // 5.3).
        if reply.vote_granted && theirs.leader_id == ours.leader_id {
            let (term, unreported) = (request.vote.leader_id.term, 0..theirs.index.min(ours.index) + 1);
            self.voters.lock().insert(
                voter,
                VoterHint {
                    term,
                    unreported,
                    entries_sent: false,
                },
            );
        }
    }

    /// Returns the last entry of `probe` that `follower` is known to have, or `None` if the probe must be sent.
    pub(crate) fn respond_locally(&self, follower: NodeId, probe: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let mut voters = self.voters.lock();
        let hint = voters.get_mut(&follower)?;
        if hint.term != probe.vote.leader_id.term {
            return None;
        }
        let matched = if probe.entries.is_empty() {
            // After each commit openraft sends an empty request between two probes and waits for the response. It can
            // be skipped, because the first new entries carry the same commit index.
            let is_known = |id: &LogId| !hint.entries_sent && id.index < hint.unreported.end;
            probe.prev_log_id.filter(is_known)?
        } else {
            let mut ids = probe.entries.iter().map(|entry| entry.log_id);
            let matched = ids.rfind(|id| hint.unreported.contains(&id.index));
            hint.entries_sent |= matched.is_none();
            hint.unreported.start = matched?.index + 1;
            matched?
        };
        self.local_responses.fetch_add(1, Ordering::SeqCst);
        Some(matched)
    }

    /// Repeats `operation` until it completes without a concurrent local response. Repeats occur only just after an
    /// election.
    pub(crate) async fn without_hints<F: Future>(&self, operation: impl Fn() -> F) -> F::Output {
        loop {
            let before = self.local_responses.load(Ordering::SeqCst);
            let result = operation().await;
            if self.local_responses.load(Ordering::SeqCst) == before {
                return result;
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

    /// Returns the hints after server 2, whose log ends at `end`, voted in term 5. The candidate's log ends at entry
    /// 100 of term 4.
    fn after_vote(end: LogId, granted: bool) -> ProgressHints {
        let (hints, vote) = (ProgressHints::default(), Vote::new(5, 1));
        hints.record_vote(
            2,
            &VoteRequest::new(vote, Some(id(4, 100))),
            &VoteResponse::new(vote, Some(end), granted),
        );
        hints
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

    /// Otherwise a follower that died after voting would appear to respond to every commit, and no read would ever be
    /// confirmed.
    #[test]
    fn commits_are_answered_locally_only_until_entries_are_sent() {
        let hints = after_vote(id(4, 90), true);
        let responses =
            [probe(5, 50), commit(58), probe(5, 95), commit(58)].map(|request| hints.respond_locally(2, &request));
        assert_eq!(responses, [Some(id(4, 58)), Some(id(4, 58)), None, None]);
    }

    #[test]
    fn probes_up_to_the_log_end_are_answered_locally_once() {
        let hints = after_vote(id(4, 90), true);
        let responses = [50, 50, 95, 90, 85, 70].map(|previous| hints.respond_locally(2, &probe(5, previous)));
        assert_eq!(responses, [Some(id(4, 58)), None, None, None, Some(id(4, 90)), None]);
    }

    #[tokio::test]
    async fn confirmation_that_overlaps_a_local_response_is_repeated() {
        let hints = after_vote(id(4, 90), true);
        let requests = Mutex::new([probe(5, 50), commit(58), probe(5, 95), probe(5, 60)].into_iter());
        let operation = || async { hints.respond_locally(2, &requests.lock().next().unwrap()) };
        assert_eq!(hints.without_hints(operation).await, None);
        assert_eq!(requests.lock().len(), 1);
    }

    #[test]
    fn probes_not_covered_by_the_vote_are_sent() {
        for (case, end, granted, follower, probe) in [
            ("not granted", id(4, 90), false, 2, probe(5, 50)),
            ("the logs may have diverged", id(3, 90), true, 2, probe(5, 50)),
            ("another server", id(4, 90), true, 3, probe(5, 50)),
            ("another term", id(4, 90), true, 2, probe(7, 50)),
            ("a commit after its end", id(4, 90), true, 2, commit(91)),
        ] {
            assert_eq!(
                after_vote(end, granted).respond_locally(follower, &probe),
                None,
                "{case}"
            );
        }
    }
}
