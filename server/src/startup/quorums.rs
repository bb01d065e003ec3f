//! Tells the observer of availability what this server knows about the quorums.

use hanse_consensus::{GroupId, Node};
use hanse_gateway::Gateway;
use hanse_regions::{QuorumView, ReadQuorums};
use hanse_state::Store as _;
use std::sync::Arc;
use std::time::Duration;

/// Time without a leader below which a group counts as available. A transfer of the leadership only delays requests.
const MIN_LEADERLESS_TIME: Duration = Duration::from_secs(1);

/// Returns the reader for the management group's registry, or for a regional one.
pub(super) fn reader(node: &Node, gateway: &Gateway, is_regional: bool) -> ReadQuorums {
    let stores = node.stores();
    let freshness = gateway.freshness();
    Arc::new(move || {
        let rejects_credentials = if is_regional {
            !freshness.serves_region()
        } else {
            freshness.is_expired()
        };
        let mut view = QuorumView {
            rejects_credentials,
            ..QuorumView::default()
        };

        let replicas = stores.borrow().clone();
        for (id, store) in replicas.into_iter().filter(|(id, _)| *id != GroupId::MANAGEMENT) {
            let leaderless_for = (!store.has_leader()).then(|| store.staleness());
            let leaderless_for = leaderless_for.filter(|time| *time >= MIN_LEADERLESS_TIME);
            view.leaderless_for.insert(id.0, leaderless_for);
        }
        view
    })
}
