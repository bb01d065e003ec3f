//! Publishes the devices of simulated nodes, as a DRA driver would. The garbage collector deletes them with the node.

use crate::observed::devices::Slice;
use crate::observed::table::Summary;
use crate::session::{self, Session, ignore_race};
use hanse_api::Timestamp;
use hanse_api::nodes::devices::Devices;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Pause after a pass.
const PASS_PAUSE: Duration = Duration::from_millis(250);
/// Maximum number of slices that one pass creates.
const MAX_PER_PASS: usize = 32;

/// Creates missing slices until the future is dropped.
pub(crate) async fn run(session: &Session) {
    let mut backoff = session::backoff();
    loop {
        let mut intent = session.intent.subscribe();
        let mut nodes = session.nodes.subscribe();
        let mut slices = session.devices.slices.subscribe();

        let ((due, is_done), mut pause) = session.measure(|| missing(session, session.clock.wall()));
        for slice in due {
            if let Err(error) = ignore_race(session.api.create(Slice::PATH, &slice).await) {
                tracing::warn!(tenant = session.tenant, %error, "failed to publish the devices of a simulated node");
                pause += backoff.next(&*session.rng);
                break;
            }
            backoff.reset();
        }

        session.clock.sleep(pause + PASS_PAUSE).await;
        if is_done {
            tokio::select! {
                _ = intent.changed() => {}
                _ = nodes.changed() => {}
                _ = slices.changed() => {}
            }
        }
    }
}

/// Returns the slices to create now, and true if none is missing.
fn missing(session: &Session, now: Timestamp) -> (Vec<Value>, bool) {
    let intent = session.intent.borrow();
    let nodes = session.nodes.borrow();
    let slices = session.devices.slices.borrow();
    let Some(intent) = intent.as_deref() else {
        return (Vec::new(), true);
    };
    if !(slices.is_synced && slices.is_served && slices.is_complete) {
        return (Vec::new(), true);
    }

    let mut due = Vec::new();
    let mut is_done = true;
    for claim in &intent.nodes {
        let node = nodes
            .entries()
            .get(&claim.name)
            .filter(|node| node.belongs_to(&claim.claim_uid));
        let Some((simulated, node)) = claim.simulated.as_ref().zip(node) else {
            continue;
        };

        for (index, devices) in simulated.devices.iter().enumerate() {
            let name = format!("{}-{index}", claim.name);
            if !slices.entries().contains_key(&name) {
                is_done = false;
                let is_due = due.len() < MAX_PER_PASS && simulated.extended_resources_at.is_none_or(|at| at <= now);
                if is_due {
                    due.push(slice(&name, &claim.name, &node.uid, devices));
                }
            }
        }
    }
    (due, is_done)
}

/// Returns a ResourceSlice that is a whole pool.
pub(crate) fn slice(name: &str, node: &str, node_uid: &str, devices: &Devices) -> Value {
    let capacity = Map::from_iter(
        devices
            .capacity
            .iter()
            .map(|(key, value)| (key.clone(), json!({ "value": value }))),
    );
    let device = |n| json!({ "name": format!("device-{n}"), "attributes": devices.attributes, "capacity": capacity });
    let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid });
    json!({
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice",
        "metadata": { "name": name, "ownerReferences": [owner] },
        "spec": {
            "driver": devices.driver, "nodeName": node, "devices": Vec::from_iter((0..devices.count).map(device)),
            "pool": { "name": name, "generation": 1, "resourceSliceCount": 1 },
        },
    })
}
