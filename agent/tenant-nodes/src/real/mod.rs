//! What real nodes need inside a tenant cluster (docs/design/node-pools.md#real-nodes).
//!
//! - `tokens`: the bootstrap token of each kubelet that has not registered.
//! - `request`, `approval`: the kubelets' certificate signing requests.
//! - `manifests`, `addons`, `addon_health`: the endpoint of the `kubernetes` Service, and the add-ons.
//! - `heartbeats`: detection of nodes that have stopped.
//! - `exporters`, `dcgm`: the utilization of GPUs.
//! - `directory`, `ranges`: where the nodes are, and which addresses they may have, for the egress proxy.

mod addon_health;
mod addons;
mod approval;
mod dcgm;
mod directory;
mod exporters;
mod heartbeats;
mod manifests;
mod ranges;
mod request;
mod tokens;

pub use self::directory::{NodeDirectory, RealNode, SharedNodes, UNSUPPORTED_HOST};
pub use self::exporters::SampleSources;
pub use self::ranges::{ClusterRanges, DEFAULT_POD_CIDR, DEFAULT_SERVICE_CIDR};

use crate::observed::node::Node;
use crate::observed::table::Table;
use crate::reflector;
use crate::session::Session;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::nodes::addons::AddonHealth;
use hanse_api::nodes::intent::{NodeIntent, NodesIntent};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Minimum pause after a pass over all nodes.
const PASS_PAUSE: Duration = Duration::from_millis(50);
/// Interval at which objects that the tenant has changed or deleted are restored.
const RESYNC_INTERVAL: Duration = Duration::from_secs(50);

/// The latest intent of a tenant cluster.
type Desired = watch::Receiver<Option<TenantIntent>>;

/// A function that stores the health of a tenant's add-ons in its report.
pub type ReportAddons = Box<dyn Fn(Option<AddonHealth>) + Send + Sync>;

/// What the tasks for real nodes need from their host, and where they leave their results.
pub struct RealNodeDeps {
    /// False on a host that cannot confine API servers, and therefore refuses real nodes.
    pub is_confined: bool,
    /// Gets the registered nodes.
    pub directory: Arc<NodeDirectory>,
    /// Gets the utilization of their GPUs.
    pub gpu_samples: Arc<SampleSources>,
    /// Gets the health of the add-ons.
    pub report_addons: ReportAddons,
}

/// Runs all tasks until the future is dropped.
pub(super) async fn run(session: &Session, deps: &RealNodeDeps, desired: &Desired) {
    let requests = watch::Sender::new(Table::new());
    tokio::join!(
        Box::pin(reflector::run(session, &requests)),
        Box::pin(approval::run(session, &requests, desired, deps.is_confined)),
        Box::pin(tokens::run(session)),
        Box::pin(addons::run(session, deps, desired)),
        Box::pin(heartbeats::run(session)),
        Box::pin(exporters::run(session, &deps.gpu_samples)),
        Box::pin(publish_nodes(session, &deps.directory)),
    );
}

fn cluster_ranges(desired: &Desired) -> Option<ClusterRanges> {
    let intent = desired.borrow();
    intent.as_ref().map(|intent| ClusterRanges::of(&intent.control_plane))
}

/// Returns the claims that have, or will have, a machine.
fn real_claims(intent: &NodesIntent) -> impl Iterator<Item = &NodeIntent> {
    intent.nodes.iter().filter(|claim| claim.simulated.is_none())
}

/// Returns the registered nodes of those claims, or `None` while that is not known.
fn current_nodes(session: &Session) -> Option<Vec<RealNode>> {
    let intent = session.intent.borrow().clone()?;
    let nodes = session.nodes.borrow();
    nodes.is_synced.then(|| real_nodes(&intent, &nodes))
}

fn real_nodes(intent: &NodesIntent, nodes: &Table<Node>) -> Vec<RealNode> {
    let registered = real_claims(intent).filter_map(|claim| {
        let node = nodes.entries().get(&claim.name)?;
        node.belongs_to(&claim.claim_uid).then(|| RealNode {
            name: claim.name.clone(),
            addresses: node.addresses.clone(),
            pods: node.pod_cidr,
            is_available: node.is_ready && claim.drain.is_none(),
        })
    });
    registered.collect()
}

/// Keeps the egress proxy's list of nodes current. While a watch is broken, the proxy keeps the last list.
pub(super) async fn publish_nodes(session: &Session, directory: &NodeDirectory) {
    let shared = directory.of(&session.tenant);
    let mut intents = session.intent.subscribe();
    let mut nodes = session.nodes.subscribe();
    loop {
        let (current, pause) = session.measure(|| current_nodes(session));
        if let Some(current) = current {
            *shared.lock() = current;
        }
        session.clock.sleep(pause + PASS_PAUSE).await;
        tokio::select! {
            _ = intents.changed() => {}
            _ = nodes.changed() => {}
        }
    }
}

/// Waits until `select` returns something other than `current` for the intent, or until `delay` has passed.
async fn wait_for_change<T: PartialEq + Sync>(
    session: &Session,
    select: fn(&Session) -> T,
    current: &T,
    delay: Duration,
) {
    let changed = async {
        let mut intents = session.intent.subscribe();
        while select(session) == *current && intents.changed().await.is_ok() {}
    };
    tokio::select! {
        () = changed => {}
        () = session.clock.sleep(delay) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::table;
    use serde_json::json;

    #[test]
    fn only_the_nodes_of_claims_with_a_machine_are_real() {
        let claims = json!({ "nodes": [
            { "name": "real", "claimUid": "1", "drain": {} },
            { "name": "simulated", "claimUid": "2", "simulated": {} },
            { "name": "replaced", "claimUid": "3" },
            { "name": "absent", "claimUid": "4" },
        ] });
        let nodes = [("real", "1"), ("simulated", "2"), ("replaced", "0"), ("forged", "5")].map(|(name, uid)| {
            json!({
                "metadata": { "name": name, "labels": { "hanse.dev/node-claim-uid": uid } },
                "spec": { "podCIDR": "10.244.3.0/24" },
                "status": {
                    "addresses": [{ "address": "192.0.2.1" }, { "address": name }],
                    "conditions": [{ "type": "Ready", "status": "True" }],
                },
            })
        });
        let expected = RealNode {
            name: "real".into(),
            addresses: vec![[192, 0, 2, 1].into()],
            pods: "10.244.3.0/24".parse().ok(),
            is_available: false,
        };
        let intent: NodesIntent = serde_json::from_value(claims).unwrap();
        assert_eq!(real_nodes(&intent, &table(nodes)), [expected]);
    }
}
