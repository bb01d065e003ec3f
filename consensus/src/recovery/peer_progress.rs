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
        let Some(vote) = request.vote.filter(|_| request.durable_next_index > 0) else {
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
        if (recorded.term, recorded.next_index) < (vote.term, request.durable_next_index) {
            *recorded = DurablePosition {
                next_index: request.durable_next_index,
                term: vote.term,
            };
        }
    }

    /// Returns the positions of former leaders, and of the followers that have acknowledged `matched` in `term`.
    pub(crate) fn report(&self, term: u64, matched: &BTreeMap<NodeId, u64>) -> Vec<pb::DurablePosition> {
        let mut positions = Vec::new();
        for (id, leader) in self.0.lock().iter() {
            positions.push(pb::DurablePosition {
                member: *id,
                term: leader.term,
                next_index: leader.next_index,
            });
        }

        for (id, index) in matched {
            positions.push(pb::DurablePosition {
                member: *id,
                term,
                next_index: index + 1,
            });
        }
        positions
    }
}

/// Returns the durable positions of `me` in `group` that the peers remember.
pub(crate) fn reported_positions(me: NodeId, group: GroupId, replies: &[pb::StatusReply]) -> Vec<DurablePosition> {
    let groups = replies.iter().flat_map(|reply| &reply.groups);
    let reported = groups
        .filter(|status| status.group == group.0)
        .flat_map(|status| &status.peer_positions);
    let own = reported.filter(|record| record.member == me);
    let position = |record: &pb::DurablePosition| DurablePosition {
        next_index: record.next_index,
        term: record.term,
    };
    own.map(position).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(node: NodeId, term: u64, durable_next_index: u64) -> pb::AppendRequest {
        let vote = pb::Vote {
            term,
            node,
            committed: true,
        };
        pb::AppendRequest {
            vote: Some(vote),
            durable_next_index,
            ..pb::AppendRequest::default()
        }
    }

    fn reply(peer_positions: Vec<pb::DurablePosition>) -> pb::StatusReply {
        let status = pb::GroupStatus {
            group: GroupId::TENANTS.0,
            peer_positions,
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
        for (node, term, durable_next_index) in [(1, 3, 10), (1, 3, 9), (1, 2, 50), (1, 4, 0), (2, 5, 12)] {
            progress.record_append(&append(node, term, durable_next_index));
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
