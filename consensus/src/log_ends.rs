//! What a new leader knows of its followers' logs from their votes.
//!
//! openraft finds the end of a follower's log by bisection over all of it: a dozen round trips for 50,000 entries, in which nothing
//! is committed. But a granted vote says where that log ends, on disk, so probes before that place are answered here, with "the
//! previous entry matches, none of these was taken". Only the last two or so travel.
//!
//! Such an answer commits nothing, as it names an entry of an earlier term (Raft paper 5.4.2). Nor does it confirm the leadership
//! for reads: openraft takes an answer to entries as a sign of life only if one of them was taken. **Look at that again with each
//! new version of it** (`InflightAppendQueue::drain_acked`).

use crate::types::{LogId, NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;

/// Of one group, by voter.
#[derive(Debug, Default)]
pub(crate) struct LogEnds(Mutex<BTreeMap<NodeId, Known>>);

#[derive(Debug)]
struct Known {
    /// Of the vote.
    term: u64,
    /// Indexes at which both logs are the same and that openraft was not told of. Told twice, it would ask for ever.
    untold: Range<u64>,
}

impl LogEnds {
    /// `voter` answered `asked` with `reply`.
    pub(crate) fn note(&self, voter: NodeId, asked: &VoteRequest<TypeConfig>, reply: &VoteResponse<TypeConfig>) {
        let (Some(ours), Some(theirs)) = (asked.last_log_id, reply.last_log_id) else {
            return;
        };
        // Of two logs that end in one term, the shorter is the beginning of the other (log matching, Raft paper 5.3).
        if reply.vote_granted && theirs.leader_id == ours.leader_id {
            let (term, untold) = (asked.vote.leader_id.term, 0..theirs.index.min(ours.index));
            self.0.lock().insert(voter, Known { term, untold });
        }
    }

    /// The entry before `probe`, if `follower` is known to have it.
    pub(crate) fn answer(&self, follower: NodeId, probe: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        // One without entries is a heartbeat.
        let previous = probe.prev_log_id.filter(|_| !probe.entries.is_empty())?;
        let mut all = self.0.lock();
        let known = all.get_mut(&follower)?;
        if known.term != probe.vote.leader_id.term || !known.untold.contains(&previous.index) {
            return None;
        }
        known.untold.start = previous.index + 1;
        Some(previous)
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
            entries: vec![Entry::new_blank(id(4, previous + 1))],
            leader_commit: None,
        }
    }

    #[test]
    fn probes_before_the_end_are_answered_once() {
        let ends = after_vote(id(4, 90), true);
        let answers = [50, 50, 95, 90, 89, 70].map(|previous| ends.answer(2, &probe(5, previous)));
        assert_eq!(answers, [Some(id(4, 50)), None, None, None, Some(id(4, 89)), None]);
    }

    #[test]
    fn what_the_vote_does_not_prove_is_asked() {
        let heartbeat = AppendEntriesRequest {
            entries: Vec::new(),
            ..probe(5, 50)
        };
        for (why, end, granted, follower, probe) in [
            ("not granted", id(4, 90), false, 2, probe(5, 50)),
            ("the logs may have parted", id(3, 90), true, 2, probe(5, 50)),
            ("another server", id(4, 90), true, 3, probe(5, 50)),
            ("another term", id(4, 90), true, 2, probe(7, 50)),
            ("a heartbeat", id(4, 90), true, 2, heartbeat),
        ] {
            assert_eq!(after_vote(end, granted).answer(follower, &probe), None, "{why}");
        }
    }
}
