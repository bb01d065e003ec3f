//! Objects for the tests of this crate.

use crate::observed::Observed;
use crate::observed::buffers::Buffer;
use crate::observed::devices;
use crate::observed::namespace::Namespace;
use crate::observed::node::{MANAGED_ANNOTATION, Node};
use crate::observed::pod::{BlockingBudget, DaemonSet, Pod, PriorityClass};
use crate::observed::requests::{Request, Template};
use crate::observed::table::{Summary, Table};
use crate::observed::volumes::{AttachLimits, Attachment, Claim, Class, Volume};
use crate::observed::wire::Object;
use crate::report::Reporter;
use hanse_api::Timestamp;
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::labels;
use hanse_api::nodes::report::NodesReport;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns a time in seconds. Pods are created at 0.
pub(crate) const fn at(seconds: i64) -> Timestamp {
    Timestamp::from_millis((1_790_000_000 + seconds) * 1000)
}

/// Applies a JSON merge patch.
pub(crate) fn with(mut object: Value, patch: Value) -> Value {
    let Value::Object(fields) = patch else {
        return patch;
    };
    if !object.is_object() {
        object = json!({});
    }
    for (key, value) in fields {
        let old = object.as_object_mut().unwrap().remove(&key).unwrap_or_default();
        if !value.is_null() {
            object[key] = with(old, value);
        }
    }
    object
}

pub(crate) fn pending(name: &str) -> Value {
    json!({
        "metadata": {
            "namespace": "ml", "name": name, "uid": format!("uid-{name}"), "creationTimestamp": at(0),
            "labels": { "app": "a" }, "ownerReferences": [{ "kind": "Job", "controller": true }],
        },
        "spec": { "containers": [{ "resources": { "requests": { "cpu": "1" } } }] },
        "status": {
            "phase": "Pending",
            "conditions": [{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" }],
        },
    })
}

pub(crate) fn running(name: &str, node: &str) -> Value {
    let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
    with(pending(name), json!({ "spec": { "nodeName": node }, "status": status }))
}

/// Returns the patch that makes a pod part of a DaemonSet.
pub(crate) fn daemon() -> Value {
    json!({ "metadata": { "ownerReferences": [{ "kind": "DaemonSet", "controller": true }] } })
}

/// Returns the patch that protects a pod or a node.
pub(crate) fn do_not_disrupt() -> Value {
    json!({ "metadata": { "annotations": { labels::DO_NOT_DISRUPT: "true" } } })
}

pub(crate) fn node(name: &str) -> Value {
    json!({
        "metadata": { "name": name, "uid": format!("uid-{name}"), "resourceVersion": "1" },
        "status": { "allocatable": { "cpu": "8" }, "conditions": [{ "type": "Ready", "status": "True" }] },
    })
}

/// Returns a node whose drain has started at 100.
pub(crate) fn cordoned(name: &str) -> Value {
    let annotations = json!({ MANAGED_ANNOTATION: json!({ "drainingSince": at(100) }).to_string() });
    with(
        node(name),
        json!({ "metadata": { "annotations": annotations }, "spec": { "unschedulable": true } }),
    )
}

pub(crate) fn summary<T: Summary>(object: Value) -> Option<T> {
    T::of(serde_json::from_value(object).unwrap())
}

pub(crate) fn table<T: Summary>(objects: impl IntoIterator<Item = Value>) -> Table<T> {
    let mut table = Table::new();
    for object in objects {
        let object: Object<T::Spec, T::Status> = serde_json::from_value(object).unwrap();
        table.set(object.metadata.key(), T::of(object));
    }
    table.is_synced = true;
    table
}

/// Returns an intent at revision 10.
pub(crate) fn intent(nodes: Value) -> NodesIntent {
    serde_json::from_value(json!({ "revision": 10, "nodes": nodes })).unwrap()
}

/// Everything that a report depends on.
pub(crate) struct Cluster {
    pub(crate) intent: NodesIntent,
    pub(crate) pods: Table<Pod>,
    pub(crate) nodes: Table<Node>,
    pub(crate) namespaces: Table<Namespace>,
    pub(crate) claims: Table<Claim>,
    pub(crate) classes: Table<Class>,
    pub(crate) devices: devices::Tables,
    pub(crate) attach_limits: Table<AttachLimits>,
    pub(crate) daemon_sets: Table<DaemonSet>,
    pub(crate) priorities: Table<PriorityClass>,
    pub(crate) budgets: Table<BlockingBudget>,
    pub(crate) volumes: Table<Volume>,
    pub(crate) attachments: Table<Attachment>,
    pub(crate) requests: Table<Request>,
    pub(crate) buffers: Table<Buffer>,
    pub(crate) templates: Table<Template>,
    pub(crate) reporter: Reporter,
}

impl Cluster {
    /// Returns a cluster with the claim `n`.
    pub(crate) fn new(node: Value, pods: Vec<Value>) -> Self {
        Self {
            intent: intent(json!([{ "name": "n", "labels": { "pool": "a" } }])),
            pods: table(pods),
            nodes: table([node]),
            namespaces: table([]),
            claims: table([]),
            classes: table([]),
            devices: devices::Tables::new(),
            attach_limits: table([]),
            daemon_sets: table([]),
            priorities: table([]),
            budgets: table([]),
            volumes: table([]),
            attachments: table([]),
            requests: table([]),
            buffers: table([]),
            templates: table([]),
            reporter: Reporter::default(),
        }
    }

    pub(crate) fn report(&mut self, now: i64) -> NodesReport {
        self.reporter.report(&Observed {
            intent: &self.intent,
            pods: &self.pods,
            nodes: &self.nodes,
            namespaces: &self.namespaces,
            claims: &self.claims,
            classes: &self.classes,
            devices: &self.devices,
            attach_limits: &self.attach_limits,
            daemon_sets: &self.daemon_sets,
            priorities: &self.priorities,
            budgets: &self.budgets,
            volumes: &self.volumes,
            attachments: &self.attachments,
            requests: &self.requests,
            buffers: &self.buffers,
            templates: &self.templates,
            refusals: &BTreeMap::new(),
            now: at(now),
        })
    }
}
