//! Marks a real node and its pods as not ready when its kubelet stops renewing its lease.
//!
//! The controller manager would do so only after 25 minutes, because simulated nodes have no leases. It still taints
//! the node and evicts its pods, as it does for any node in that state. It takes pods out of their Services only if
//! it has detected the loss itself.

use super::current_nodes;
use crate::observed::node::Node;
use crate::observed::pod::Pod;
use crate::observed::table::Table;
use crate::session::{CONCURRENCY, Session, ignore_race};
use futures::{StreamExt as _, stream};
use hanse_k8s::{ApiError, Resource};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// Maximum number of leases that are read: five times the maximum number of nodes.
const MAX_LEASES: usize = 5000;
/// Maximum number of objects that one check changes.
const MAX_MARKS: usize = 2000;
/// Interval between checks. A kubelet renews its lease every 10 s.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// Number of consecutive checks without a renewal after which a node is lost.
const MAX_MISSES: u32 = 3;

/// The version of each node's lease, and the number of checks that have found it unchanged. No clocks are compared.
#[derive(Default)]
struct Renewals(BTreeMap<String, (Option<String>, u32)>);

impl Renewals {
    /// Records the lease versions of `nodes`, and returns the nodes that are lost.
    fn observe(&mut self, nodes: Vec<String>, mut versions: BTreeMap<String, String>) -> Vec<String> {
        let mut earlier = std::mem::take(&mut self.0);
        for name in nodes {
            let version = versions.remove(&name);
            let unchanged = earlier.remove(&name).filter(|(old, _)| *old == version);
            let misses = unchanged.map_or(0, |(_, misses)| misses.saturating_add(1));
            self.0.insert(name, (version, misses));
        }
        let lost = self.0.iter().filter(|(_, (_, misses))| *misses >= MAX_MISSES);
        lost.map(|(name, _)| name.clone()).collect()
    }
}

/// Checks the leases until the future is dropped.
pub(super) async fn run(session: &Session) {
    let mut renewals = Renewals::default();
    loop {
        session.clock.sleep(CHECK_INTERVAL).await;
        if let Err(error) = check(session, &mut renewals).await {
            tracing::warn!(tenant = session.tenant, %error, "failed to check the heartbeats of nodes");
            // The kubelets may have been unable to write, too.
            renewals = Renewals::default();
        }
    }
}

async fn check(session: &Session, renewals: &mut Renewals) -> Result<(), ApiError> {
    let nodes = current_nodes(session).unwrap_or_default();
    let names: Vec<String> = nodes.into_iter().map(|node| node.name).collect();

    let mut versions = BTreeMap::new();
    if !names.is_empty() {
        for metadata in session.api.list(LEASES, MAX_LEASES).await? {
            versions.insert(metadata.name, metadata.resource_version);
        }
    }

    let lost = BTreeSet::from_iter(renewals.observe(names, versions));
    let objects = still_ready(&lost, &session.nodes.borrow(), &session.pods.borrow());
    let marks = stream::iter(objects).map(|object| mark(session, object));
    let results: Vec<_> = marks.buffer_unordered(CONCURRENCY).collect().await;
    results.into_iter().collect()
}

/// A node or a pod whose condition `Ready` must change to `status`.
struct Stale {
    path: String,
    uid: String,
    status: &'static str,
}

/// Returns the `lost` nodes and their pods, as far as they are ready.
fn still_ready(lost: &BTreeSet<String>, nodes: &Table<Node>, pods: &Table<Pod>) -> Vec<Stale> {
    let nodes = nodes
        .entries()
        .iter()
        .filter(|(name, node)| node.is_ready && lost.contains(*name));
    let nodes = nodes.map(|(name, node)| Stale {
        path: Resource::core("nodes", false).path("", name),
        uid: node.uid.clone(),
        status: "Unknown",
    });
    let pods = pods
        .entries()
        .iter()
        .filter(|(_, pod)| pod.is_serving() && lost.contains(&pod.node));
    let pods = pods.filter_map(|(key, pod)| {
        let (namespace, name) = key.split_once('/')?;
        Some(Stale {
            path: Resource::core("pods", true).path(namespace, name),
            uid: pod.uid.clone(),
            status: "False",
        })
    });
    nodes.chain(pods).take(MAX_MARKS).collect()
}

async fn mark(session: &Session, object: Stale) -> Result<(), ApiError> {
    let condition = json!({
        "type": "Ready",
        "status": object.status,
        "reason": "NodeStatusUnknown",
        "message": "The kubelet has stopped renewing its lease.",
        "lastTransitionTime": session.clock.wall(),
    });
    let patch = json!({ "metadata": { "uid": object.uid }, "status": { "conditions": [condition] } });
    ignore_race(
        session
            .api
            .merge_lists(&format!("{}/status", object.path), &patch)
            .await,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_lost_while_its_lease_is_not_renewed() {
        let mut renewals = Renewals::default();
        let mut observe = |a: u32, b: u32| {
            let versions = [("a", a), ("b", b)].map(|(name, version)| (name.to_owned(), version.to_string()));
            let nodes = ["a", "b", "without-lease"].map(str::to_owned);
            renewals.observe(nodes.to_vec(), versions.into()).join(" ")
        };
        for version in 0..MAX_MISSES {
            assert_eq!(observe(version, 0), "");
        }
        assert_eq!(observe(10, 0), "b without-lease");
        assert_eq!(observe(11, 1), "without-lease");
    }
}
