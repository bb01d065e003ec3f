//! Remembers how far the peers' logs were durable.
//!
//! Each server records its own position in a watermark ([`crate::log::watermark`]). A power loss can erase the last
//! seconds of that record, and a damaged disk can lose both the log and the watermark. Peers also know the position: a
//! leader tracks its followers' acknowledgements, and every append tells the followers the leader's position. A server
//! that starts with data therefore checks with its peers first ([`crate::recovery::startup_check`]).

use crate::codec::pb;
use crate::log::watermark::DurablePosition;
use crate::types::{GroupId, NodeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Maximum number of former leaders to remember. It exceeds any realistic cluster size.
const MAX_LEADERS: usize = 64;

/// Durable log positions of this member's current and former leaders in one group.
#[derive(Debug, Default)]
pub(crate) struct PeerProgress(Mutex<BTreeMap<NodeId, DurablePosition>>);

impl PeerProgress {
    /// Records the leader's position from an append request.
    pub(crate) fn record_append(&self, request: &pb::AppendRequest) {
        let Some(vote) = request.vote.filter(|_| request.stored > 0) else {
            return;
        };
        let mut leaders = self.0.lock();
        if leaders.len() >= MAX_LEADERS && !leaders.contains_key(&vote.node) {
            let oldest = leaders
                .iter()
                .min_by_key(|(_, position)| position.term)
                .map(|(id, _)| *id);
            oldest.map(|id| leaders.remove(&id));
        }
        let recorded = leaders.entry(vote.node).or_default();
        // Requests arrive on two connections, so they may be out of order.
        if (recorded.term, recorded.next_index) < (vote.term, request.stored) {
            *recorded = DurablePosition {
                next_index: request.stored,
                term: vote.term,
            };
        }
    }

    /// Returns the positions of former leaders, and of the followers that have acknowledged `matched` in `term`.
    pub(crate) fn report(&self, term: u64, matched: &BTreeMap<NodeId, u64>) -> Vec<pb::Stored> {
        let leaders = self.0.lock();
        let leaders = leaders.iter().map(|(id, position)| (*id, *position));
        let follower = |(id, index): (&NodeId, &u64)| {
            (
                *id,
                DurablePosition {
                    next_index: index + 1,
                    term,
                },
            )
        };
        let all = leaders.chain(matched.iter().map(follower));
        let stored = |(member, DurablePosition { next_index: next, term })| pb::Stored { member, term, next };
        all.map(stored).collect()
    }
}

/// Returns the durable positions of `me` in `group` that the peers remember.
pub(crate) fn reported_positions(me: NodeId, group: GroupId, replies: &[pb::StatusReply]) -> Vec<DurablePosition> {
    let groups = replies.iter().flat_map(|reply| &reply.groups);
    let stored = groups.filter(|status| status.group == group.0).flat_map(|s| &s.stored);
    let mine = stored.filter(|stored| stored.member == me);
    let position = |stored: &pb::Stored| DurablePosition {
        next_index: stored.next,
        term: stored.term,
    };
    mine.map(position).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(node: NodeId, term: u64, stored: u64) -> pb::AppendRequest {
        let vote = pb::Vote {
            term,
            node,
            committed: true,
        };
        pb::AppendRequest {
            vote: Some(vote),
            stored,
            ..pb::AppendRequest::default()
        }
    }

    fn reply(stored: Vec<pb::Stored>) -> pb::StatusReply {
        let status = pb::GroupStatus {
            group: GroupId::TENANTS.0,
            stored,
            ..pb::GroupStatus::default()
        };
        pb::StatusReply {
            groups: vec![status],
            ..pb::StatusReply::default()
        }
    }

    #[test]
    fn latest_leader_positions_and_follower_acknowledgements_are_reported() {
        let progress = PeerProgress::default();
        for (node, term, stored) in [(1, 3, 10), (1, 3, 9), (1, 2, 50), (1, 4, 0), (2, 5, 12)] {
            progress.record_append(&append(node, term, stored));
        }
        let replies = [reply(progress.report(6, &BTreeMap::from([(3, 7), (1, 20)])))];
        let recorded = |id| reported_positions(id, GroupId::TENANTS, &replies);
        assert_eq!(
            recorded(1),
            [
                DurablePosition {
                    next_index: 10,
                    term: 3
                },
                DurablePosition {
                    next_index: 21,
                    term: 6
                }
            ]
        );
        assert_eq!(
            recorded(2),
            [DurablePosition {
                next_index: 12,
                term: 5
            }]
        );
        assert_eq!(recorded(3), [DurablePosition { next_index: 8, term: 6 }]);
        assert_eq!(recorded(4), []);
        assert_eq!(super::reported_positions(1, GroupId::MANAGEMENT, &replies), []);
    }

    #[test]
    fn oldest_leaders_are_evicted_at_the_limit() {
        let progress = PeerProgress::default();
        let count = MAX_LEADERS as u64 + 5;
        (1..=count).for_each(|id| progress.record_append(&append(id, id, 1)));
        let reported = progress.report(0, &BTreeMap::new());
        assert_eq!((reported.len(), reported[0].member), (MAX_LEADERS, 6));
    }
}
