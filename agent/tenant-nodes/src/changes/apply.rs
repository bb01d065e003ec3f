//! Makes the tenant's nodes match the intent: creates simulated nodes, maintains labels, annotations and taints,
//! cordons nodes for a drain, and deletes the nodes of claims that are gone.

use crate::observed::node::{MANAGED_ANNOTATION, Managed, Node};
use crate::observed::shape::{HOSTNAME, is_extended, parse_amounts};
use crate::observed::table::Table;
use crate::observed::wire::NodeTaint;
use crate::session::{self, CONCURRENCY, Session, ignore_race, publish};
use futures::StreamExt;
use hanse_api::Timestamp;
use hanse_api::nodes::health::UNVALIDATED_TAINT;
use hanse_api::nodes::intent::{NodeIntent, NodesIntent, SimulatedNode};
use hanse_api::nodes::labels::SIMULATED as SIMULATED_LABEL;
use hanse_api::nodes::scheduling::Taint;
use hanse_api::nodes::{Labels, ResourceList, labels};
use hanse_api::quantity::Quantity;
use hanse_k8s::{ApiClient, ApiError, Resource};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;

/// Pause after a pass, and its increase per request, so that a controller that reverts the changes cannot keep the
/// agent busy.
const PASS_PAUSE: Duration = Duration::from_millis(50);
const PAUSE_PER_REQUEST: Duration = Duration::from_millis(10);

/// A request for one node.
#[derive(Debug, PartialEq)]
enum Change {
    Create(Value),
    Patch(Value),
    PatchStatus(Value),
    /// `is_off` is true if the machine is known to run no containers.
    Delete {
        uid: String,
        is_off: bool,
    },
}

/// A number that changes with the host and with the registry, and the revision of an intent. Nodes store it as a pair.
type Version = (u64, i64);

/// Applies each intent until the future is dropped. Nothing is changed before the first one. `deleted` gets the
/// names of the nodes whose deletion was requested and whose machines are off, unless it is full.
pub(crate) async fn run(session: &Session, deleted: mpsc::Sender<String>) {
    let mut intents = session.intent.subscribe();
    let mut nodes = session.nodes.subscribe();
    let mut backoff = session::backoff();

    loop {
        let now = session.clock.wall();
        let intent = intents.borrow_and_update().clone();
        let (planned, pause) = session.measure(|| {
            let nodes = nodes.borrow_and_update();
            let intent = intent.as_deref()?;
            nodes
                .is_synced
                .then(|| (intent.revision, changes(intent, session.epoch, &nodes, now)))
        });

        let mut wake_at = intent.as_deref().and_then(|intent| next_resources_at(intent, now));
        if let Some((revision, changes)) = planned {
            let requests = u32::try_from(changes.len()).unwrap_or(u32::MAX);
            let deletions = changes
                .iter()
                .filter(|(_, change)| matches!(change, Change::Delete { is_off: true, .. }));
            let powered_off = Vec::from_iter(deletions.map(|(name, _)| name.clone()));

            if let Some((node, error)) = send_all(&session.api, changes).await {
                tracing::warn!(tenant = session.tenant, node, %error, "failed to update a private node");
                let retry_at = session.clock.wall().plus(backoff.next(&*session.rng));
                wake_at = Some(wake_at.map_or(retry_at, |at| at.min(retry_at)));
            } else {
                backoff.reset();
                publish(&session.applied_revision, revision);
            }

            for name in powered_off {
                deleted.try_send(name).ok();
            }
            session
                .clock
                .sleep(pause + PASS_PAUSE + PAUSE_PER_REQUEST * requests)
                .await;
        }

        let wait = wake_at.unwrap_or_default().since(session.clock.wall());
        tokio::select! {
            _ = intents.changed() => {}
            _ = nodes.changed() => {}
            () = session.clock.sleep(wait), if wake_at.is_some() => {}
        }
    }
}

/// Sends all changes. Returns one of the failures with the name of its node.
async fn send_all(api: &ApiClient, changes: Vec<(String, Change)>) -> Option<(String, ApiError)> {
    let requests = futures::stream::iter(changes).map(|(name, change)| send(api.clone(), name, change));
    let failures: Vec<_> = requests.buffer_unordered(CONCURRENCY).collect().await;
    failures.into_iter().flatten().next()
}

async fn send(api: ApiClient, name: String, change: Change) -> Option<(String, ApiError)> {
    let resource = Resource::core("nodes", false);
    let path = resource.path("", &name);
    let result = match change {
        Change::Create(node) => api.create(&resource.collection(None), &node).await,
        Change::Patch(patch) => api.merge(&path, &patch).await,
        Change::PatchStatus(patch) => api.merge(&format!("{path}/status"), &patch).await,
        Change::Delete { uid, is_off: false } => api.delete(&path, &uid).await,
        Change::Delete { uid, is_off: true } => {
            // No kubelet will report that the volumes are unmounted, so they would stay attached for six more minutes.
            let unused = json!({ "metadata": { "uid": uid }, "status": { "volumesInUse": null } });
            let cleared = api.merge(&format!("{path}/status"), &unused).await;
            api.delete(&path, &uid).await.and(cleared)
        }
    };
    ignore_race(result).err().map(|error| (name, error))
}

/// Returns the next time at which a simulated node starts to advertise its extended resources.
fn next_resources_at(intent: &NodesIntent, now: Timestamp) -> Option<Timestamp> {
    let times = intent
        .nodes
        .iter()
        .filter_map(|node| node.simulated.as_ref()?.extended_resources_at);
    times.filter(|at| *at > now).min()
}

/// Returns true if a provider stops the node's machine before its claim goes. A user's own machine has no node type.
fn has_provider(node: &Node) -> bool {
    let mut keys = node.managed.iter().flat_map(|managed| &managed.labels);
    keys.any(|key| [labels::NODE_TYPE, SIMULATED_LABEL].contains(&key.as_str()))
}

/// Returns at most one change per node.
fn changes(intent: &NodesIntent, epoch: u64, nodes: &Table<Node>, now: Timestamp) -> Vec<(String, Change)> {
    let epoch = epoch.wrapping_add(intent.delegation);
    let version = (epoch, intent.revision);
    let claims = BTreeMap::from_iter(intent.nodes.iter().map(|claim| (&claim.name, claim)));

    let mut changes = Vec::new();
    for (name, node) in nodes.entries() {
        if node.is_deleted {
            continue;
        }

        // After the agent has restarted, its first intent may come from a server that does not know the claim yet.
        // A kubelet can write this annotation, so it must not exempt the node of a listed claim.
        let is_newer = node.managed.as_ref().is_some_and(|managed| {
            let (listed_epoch, listed_revision) = managed.listed_at;
            listed_epoch == epoch && listed_revision > intent.revision
        });

        // Once a claim has registered, its intent has the label. No earlier node is left, so another value is forged.
        let claim = claims.get(name).filter(|claim| {
            node.belongs_to(&claim.claim_uid) || claim.labels.get(labels::CLAIM_UID) == Some(&claim.claim_uid)
        });
        let change = match claim {
            Some(claim) => patch(claim, node, version, now).or_else(|| status_patch(claim, node, now)),
            None if !is_newer && node.labels.contains_key(labels::CLAIM_UID) => {
                let is_off = has_provider(node) && !claims.contains_key(name);
                Some(Change::Delete {
                    uid: node.uid.clone(),
                    is_off,
                })
            }
            None => None,
        };
        if let Some(change) = change {
            changes.push((name.clone(), change));
        }
    }

    for claim in &intent.nodes {
        if let Some(simulated) = &claim.simulated
            && claim.drain.is_none()
            && !nodes.entries().contains_key(&claim.name)
        {
            changes.push((claim.name.clone(), creation(claim, simulated, version, now)));
        }
    }
    changes
}

/// The labels, annotations and taints that a node must have.
struct Desired {
    labels: Labels,
    annotations: Labels,
    taints: Vec<Taint>,
}

impl Desired {
    fn of(claim: &NodeIntent) -> Self {
        let mut labels = claim.labels.clone();
        labels.insert(labels::CLAIM_UID.to_owned(), claim.claim_uid.clone());
        if claim.simulated.is_some() {
            labels.insert(SIMULATED_LABEL.to_owned(), "true".to_owned());
            labels.insert(labels::SIMULATED_ROLE.to_owned(), String::new());
            labels.insert(HOSTNAME.to_owned(), claim.name.clone());
        }

        let mut taints = claim.taints.clone();
        if claim.is_cordoned() {
            taints.push(Taint {
                key: labels::DISRUPTED_TAINT.to_owned(),
                ..Taint::default()
            });
        }
        // The API server rejects two taints with the same key and effect.
        let mut seen = BTreeSet::new();
        taints.retain(|taint| seen.insert((taint.key.clone(), taint.effect as u8)));

        let mut annotations = claim.annotations.clone();
        annotations.remove(MANAGED_ANNOTATION);

        Self {
            labels,
            annotations,
            taints,
        }
    }

    fn managed(&self, listed_at: Version) -> Managed {
        Managed {
            listed_at,
            labels: self.labels.keys().cloned().collect(),
            annotations: self.annotations.keys().cloned().collect(),
            taints: self
                .taints
                .iter()
                .map(|taint| (taint.key.clone(), taint.effect))
                .collect(),
            ..Managed::default()
        }
    }
}

/// Adds `taint`, or updates the value of the one with the same key and effect.
fn set_taint(taints: &mut Vec<NodeTaint>, taint: &Taint) {
    match taints
        .iter_mut()
        .find(|old| old.key == taint.key && old.effect == taint.effect)
    {
        Some(old) => old.value.clone_from(&taint.value),
        None => taints.push(NodeTaint {
            key: taint.key.clone(),
            value: taint.value.clone(),
            effect: taint.effect,
            time_added: None,
        }),
    }
}

/// Returns the resources of `list` that a simulated node advertises at `now`.
fn advertised(list: &ResourceList, simulated: &SimulatedNode, now: Timestamp) -> ResourceList {
    let has_devices = simulated.extended_resources_at.is_none_or(|at| at <= now);
    let mut list = list.clone();
    list.retain(|name, _| has_devices || !is_extended(name));
    list
}

fn status(simulated: &SimulatedNode, now: Timestamp) -> Value {
    json!({
        "capacity": advertised(&simulated.capacity, simulated, now),
        "allocatable": advertised(&simulated.allocatable, simulated, now),
    })
}

fn creation(claim: &NodeIntent, simulated: &SimulatedNode, version: Version, now: Timestamp) -> Change {
    let mut desired = Desired::of(claim);
    let managed = json!(desired.managed(version)).to_string();
    desired.annotations.insert(MANAGED_ANNOTATION.to_owned(), managed);

    let mut taints = Vec::new();
    for taint in claim.startup_taints.iter().chain(&desired.taints) {
        set_taint(&mut taints, taint);
    }

    Change::Create(json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": claim.name, "labels": desired.labels, "annotations": desired.annotations },
        "spec": { "taints": taints },
        "status": status(simulated, now),
    }))
}

/// Returns the merge patch that sets `desired`, and removes the other keys of `managed`.
fn map_patch(desired: &Labels, managed: &[String]) -> Map<String, Value> {
    let removed = managed.iter().map(|key| (key.clone(), Value::Null));
    let mut patch = Map::from_iter(removed);
    patch.extend(desired.iter().map(|(key, value)| (key.clone(), json!(value))));
    patch
}

fn patch(claim: &NodeIntent, node: &Node, version: Version, now: Timestamp) -> Option<Change> {
    let desired = Desired::of(claim);
    let mut old = node.managed.clone().unwrap_or_else(|| Managed {
        listed_at: version,
        ..Managed::default()
    });

    // A kubelet can set this label, and kwok would then pretend to run the pods of a real machine.
    let is_disguised = node.labels.contains_key(SIMULATED_LABEL) && !desired.labels.contains_key(SIMULATED_LABEL);
    if is_disguised {
        old.labels.push(SIMULATED_LABEL.to_owned());
    }

    let is_draining = claim.is_cordoned();
    let is_cordoned = is_draining || claim.unschedulable;
    let new = Managed {
        // A node that the tenant's administrator has cordoned stays cordoned if the drain is cancelled.
        cordoned: is_cordoned && (old.cordoned || !node.unschedulable),
        // With a start in the future, the drain would never end.
        draining_since: is_draining.then_some(old.draining_since.map_or(now, |since| since.min(now))),
        ..desired.managed(old.listed_at)
    };
    let unschedulable = is_cordoned || (node.unschedulable && !old.cordoned);

    let mut taints = node.taints.clone();
    let removed = old.taints.iter().filter(|taint| !new.taints.contains(taint));
    let removed = BTreeSet::from_iter(removed.map(|(key, effect)| (key.as_str(), *effect as u8)));
    taints.retain(|taint| !removed.contains(&(taint.key.as_str(), taint.effect as u8)));
    // The kubelet registers with this taint even if its profile has lost the validation since.
    taints.retain(|taint| taint.key != UNVALIDATED_TAINT || claim.taints.iter().any(|own| own.key == taint.key));
    for taint in &desired.taints {
        set_taint(&mut taints, taint);
    }

    let has_labels = desired
        .labels
        .iter()
        .all(|(key, value)| node.labels.get(key) == Some(value));
    let has_annotations = desired
        .annotations
        .iter()
        .all(|(key, value)| node.annotations.has_pair(key, value));
    let is_current = node.managed.as_ref() == Some(&new)
        && !is_disguised
        && unschedulable == node.unschedulable
        && taints == node.taints
        && has_labels
        && has_annotations;

    let mut spec = json!({ "unschedulable": unschedulable, "taints": taints });
    // The kubelet cannot be told the ID, because it may start before its provider has responded.
    if !node.has_provider_id && !claim.provider_id.is_empty() {
        spec["providerID"] = json!(claim.provider_id);
    } else if is_current {
        return None;
    }

    let mut annotations = map_patch(&desired.annotations, &old.annotations);
    annotations.insert(MANAGED_ANNOTATION.to_owned(), json!(new).to_string().into());
    Some(Change::Patch(json!({
        "metadata": {
            // The patch replaces all taints, so it must fail if another client has changed them.
            "resourceVersion": node.resource_version,
            "labels": map_patch(&desired.labels, &old.labels),
            "annotations": annotations,
        },
        "spec": spec,
    })))
}

fn status_patch(claim: &NodeIntent, node: &Node, now: Timestamp) -> Option<Change> {
    let simulated = claim.simulated.as_ref()?;
    let desired = parse_amounts(&advertised(&simulated.allocatable, simulated, now));
    let current = |name: &String| node.allocatable.get(name).copied().unwrap_or(Quantity::ZERO);
    // The API server rounds up to thousandths.
    let differs = desired
        .iter()
        .any(|(name, amount)| current(name).as_millis() != amount.as_millis());
    differs.then(|| Change::PatchStatus(json!({ "status": status(simulated, now) })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, intent, node, table, with};

    /// Applies the changes for `claim` to `object`, and checks that no further change is needed.
    fn converge(claim: &Value, object: Option<Value>, now: Timestamp) -> Value {
        let intent = intent(json!([claim]));
        let object = match changes(&intent, 1, &table(object.clone()), now).pop().unwrap().1 {
            Change::Create(created) => created,
            Change::Patch(patch) | Change::PatchStatus(patch) => with(object.unwrap(), patch),
            Change::Delete { .. } => panic!("the node must not be deleted"),
        };
        assert_eq!(changes(&intent, 1, &table([object.clone()]), now), []);
        object
    }

    #[test]
    fn simulated_node_advertises_its_gpus_late() {
        let resources = json!({ "cpu": "8", "nvidia.com/gpu": "2" });
        let claim = json!({
            "name": "n", "claimUid": "c", "startupTaints": [{ "key": "starting" }],
            "simulated": { "capacity": resources, "allocatable": resources, "extendedResourcesAt": at(90) },
        });
        let created = converge(&claim, None, at(0));
        assert_eq!(created["status"]["allocatable"], json!({ "cpu": "8" }));
        assert_eq!(created["metadata"]["labels"][SIMULATED_LABEL], "true");
        assert_eq!(
            created["spec"]["taints"],
            json!([{ "key": "starting", "effect": "NoSchedule" }])
        );
        assert_eq!(next_resources_at(&intent(json!([claim])), at(0)), Some(at(90)));
        assert_eq!(next_resources_at(&intent(json!([claim])), at(90)), None);

        let started = with(created, json!({ "spec": { "taints": [] } }));
        let later = converge(&claim, Some(started), at(90));
        assert_eq!(later["status"]["allocatable"], resources);
        assert_eq!(later["spec"]["taints"], json!([]), "a startup taint must not return");
    }

    #[test]
    fn only_keys_that_the_agent_has_set_are_removed() {
        let foreign = json!({ "key": "theirs", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z" });
        let own = json!({ "theirs": "1" });
        let object = json!({ "metadata": { "labels": own, "annotations": own }, "spec": { "taints": [foreign] } });
        let claim = |key: &str| {
            let pairs = json!({ key: "1" });
            json!({ "name": "n", "claimUid": "c", "labels": pairs, "annotations": pairs, "taints": [{ "key": key }] })
        };
        let first = converge(&claim("a"), Some(with(node("n"), object)), at(0));
        let second = converge(&claim("b"), Some(first), at(0));
        assert_eq!(
            second["metadata"]["labels"],
            json!({ "theirs": "1", "b": "1", labels::CLAIM_UID: "c" })
        );
        let annotations = second["metadata"]["annotations"].clone();
        assert_eq!(
            with(annotations, json!({ MANAGED_ANNOTATION: null })),
            json!({ "theirs": "1", "b": "1" })
        );
        assert_eq!(
            second["spec"]["taints"],
            json!([foreign, { "key": "b", "effect": "NoSchedule" }])
        );
        for field in ["labels", "annotations"] {
            let edited = with(second.clone(), json!({ "metadata": { field: { "b": "2" } } }));
            assert_eq!(converge(&claim("b"), Some(edited), at(0)), second);
        }
    }

    #[test]
    fn provider_id_is_set_only_if_the_node_has_none() {
        let claim = json!({ "name": "n", "claimUid": "c", "providerId": "aws:///a" });
        for (before, want) in [("", "aws:///a"), ("own://b", "own://b")] {
            let object = with(node("n"), json!({ "spec": { "providerID": before } }));
            assert_eq!(converge(&claim, Some(object), at(0))["spec"]["providerID"], want);
        }
    }

    #[test]
    fn cancelled_drain_restores_the_previous_cordon() {
        let claim = json!({ "name": "n", "claimUid": "c" });
        for was_cordoned in [false, true] {
            let object = with(node("n"), json!({ "spec": { "unschedulable": was_cordoned } }));
            let draining = converge(&with(claim.clone(), json!({ "drain": {} })), Some(object), at(0));
            assert_eq!(draining["spec"]["unschedulable"], true);
            assert_eq!(draining["spec"]["taints"][0]["key"], labels::DISRUPTED_TAINT);
            let restored = converge(&claim, Some(draining), at(1));
            assert_eq!(restored["spec"], json!({ "unschedulable": was_cordoned, "taints": [] }));
        }
    }

    #[test]
    fn kubelet_cannot_avoid_its_drain_by_forging_the_annotation() {
        let forged = json!({ "listedAt": [1, i64::MAX], "drainingSince": at(1_000_000) }).to_string();
        let annotations = json!({ MANAGED_ANNOTATION: forged });
        let object = with(node("n"), json!({ "metadata": { "annotations": annotations } }));
        let claim = json!({ "name": "n", "claimUid": "c", "drain": {} });
        let nodes: Table<Node> = table([converge(&claim, Some(object), at(5))]);
        assert_eq!(nodes.entries()["n"].draining_since(), Some(at(5)));
    }

    #[test]
    fn forged_labels_of_a_registered_node_are_corrected() {
        let claim = json!({ "name": "n", "claimUid": "c", "labels": { labels::CLAIM_UID: "c" } });
        let claimed = converge(&claim, Some(node("n")), at(0));
        for key in [labels::CLAIM_UID, SIMULATED_LABEL] {
            let forgery = json!({ "metadata": { "labels": { key: "true" } } });
            assert_eq!(converge(&claim, Some(with(claimed.clone(), forgery)), at(0)), claimed);
        }
    }

    fn deletion(is_off: bool) -> (String, Change) {
        let uid = "uid-n".to_owned();
        ("n".to_owned(), Change::Delete { uid, is_off })
    }

    #[test]
    fn only_a_machine_that_its_provider_has_released_is_off() {
        for (key, claims, is_off) in [
            (labels::NODE_TYPE, json!([]), true),
            (labels::NODE_TYPE, json!([{ "name": "n", "claimUid": "other" }]), false),
            ("own", json!([]), false),
        ] {
            let claim = json!({ "name": "n", "claimUid": "c", "labels": { key: "a" } });
            let nodes: Table<Node> = table([converge(&claim, Some(node("n")), at(0))]);
            assert_eq!(changes(&intent(claims), 1, &nodes, at(0)), [deletion(is_off)], "{key}");
        }
    }

    #[test]
    fn node_is_deleted_only_if_its_claim_is_gone() {
        let claimed = converge(&json!({ "name": "n", "claimUid": "c" }), Some(node("n")), at(0));
        let replaced = json!([{ "name": "n", "claimUid": "other" }]);
        for (case, object, claims, (epoch, revision), expected) in [
            ("claim is gone", &claimed, json!([]), (1, 11), true),
            ("claim is replaced", &claimed, replaced, (1, 11), true),
            ("server lags", &claimed, json!([]), (1, 9), false),
            ("restored from a backup", &claimed, json!([]), (2, 9), true),
            ("node never had a claim", &node("n"), json!([]), (1, 11), false),
        ] {
            let intent = NodesIntent {
                revision,
                ..intent(claims)
            };
            let deletion = expected.then(|| deletion(false));
            let changes = changes(&intent, epoch, &table([object.clone()]), at(0));
            assert_eq!(changes, Vec::from_iter(deletion), "{case}");
        }
        let regional = NodesIntent {
            revision: 9,
            delegation: 1000,
            ..intent(json!([]))
        };
        assert_eq!(changes(&regional, 1, &table([claimed]), at(0)), [deletion(false)]);
    }
}
