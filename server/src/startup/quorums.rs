//! Tells the observer of availability what this server knows about the quorums.

use hanse_consensus::{GroupId, Node};
use hanse_gateway::Gateway;
use hanse_regions::{QuorumView, ReadQuorums, ReplicaView};
use hanse_state::Store as _;
use std::sync::Arc;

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
            let replica = ReplicaView {
                has_leader: store.has_leader(),
                staleness: store.staleness(),
            };
            view.replicas.insert(id.0, replica);
        }
        view
    })
}
