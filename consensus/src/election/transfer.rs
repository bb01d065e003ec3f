//! Leadership transfer: the planned move of the leader to another voter (Raft dissertation, section 3.10).

use crate::group::Group;
use crate::types::NodeId;
use hanse_base::clock::timeout;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timeout for a leadership transfer.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Transfers leadership to the most up-to-date voter in `candidates`. Returns true if another server is now the
/// leader.
pub(crate) async fn transfer_leadership_to(group: &Group, candidates: &BTreeSet<NodeId>) -> bool {
    let Some(to) = most_up_to_date(&group.follower_progress(), candidates.iter().copied()) else {
        tracing::warn!(group = %group.id, "cannot transfer leadership: no other voter is available");
        return false;
    };

    if let Err(error) = group.raft.trigger().transfer_leader(to).await {
        tracing::warn!(group = %group.id, %error, "cannot transfer leadership");
        return false;
    }

    let mut leadership = group.leadership.subscribe();
    let transferred = leadership.wait_for(|current| !current.is_local && current.leader.is_some());
    let succeeded = timeout(group.clock().as_ref(), LEADERSHIP_TRANSFER_TIMEOUT, transferred)
        .await
        .is_ok();
    if !succeeded {
        tracing::warn!(group = %group.id, target = to, "leadership transfer timed out");
    }
    succeeded
}

/// Returns the live voter with the longest log.
fn most_up_to_date(matched: &BTreeMap<NodeId, Option<u64>>, alive: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    alive
        .filter_map(|id| matched.get(&id).map(|index| (*index, id)))
        .max()
        .map(|(_, id)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_goes_to_the_most_up_to_date_live_voter() {
        let matched = BTreeMap::from([(2, Some(9)), (3, Some(7)), (4, None)]);
        assert_eq!(most_up_to_date(&matched, [2, 3, 4].into_iter()), Some(2));
        assert_eq!(most_up_to_date(&matched, [3, 4].into_iter()), Some(3));
        assert_eq!(most_up_to_date(&matched, [4].into_iter()), Some(4));
        // Server 5 is reachable but is not a voter.
        assert_eq!(most_up_to_date(&matched, [5].into_iter()), None);
        assert_eq!(most_up_to_date(&matched, std::iter::empty()), None);
    }
}
