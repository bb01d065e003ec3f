//! The definition of ProvisioningRequests, and what is kept of them and of PodTemplates.

use super::pod::Pod;
use super::shape::Shape;
use super::size::ENTRY_BYTES;
use super::table::Summary;
use super::wire::{self, Object};
use hanse_api::nodes::Labels;
use hanse_api::nodes::report::RequestStage;
use hanse_api::{Condition, Conditions, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const DEFINITION_NAME: &str = "provisioningrequests.autoscaling.x-k8s.io";
pub(crate) const ACCEPTED: &str = "Accepted";
pub(crate) const PROVISIONED: &str = "Provisioned";
pub(crate) const FAILED: &str = "Failed";
pub(crate) const BOOKING_EXPIRED: &str = "BookingExpired";
pub(crate) const CAPACITY_REVOKED: &str = "CapacityRevoked";
/// Maximum numbers of a request's pod sets, and of the pods of one, as in cluster-autoscaler's proposal.
const MAX_POD_SETS: usize = 32;
const MAX_COUNT: u32 = 16_384;

/// Returns the CustomResourceDefinition.
pub(crate) fn definition() -> Value {
    let object =
        |required: &[&str], fields: Value| json!({ "type": "object", "required": required, "properties": fields });
    let name = json!({ "type": "string", "maxLength": 255 });
    let map = json!({ "type": "object", "maxProperties": 100, "additionalProperties": name });

    let set = json!({
        "podTemplateRef": object(&["name"], json!({ "name": name })),
        "count": { "type": "integer", "format": "int32", "minimum": 1, "maximum": i32::MAX },
    });
    let set = object(&["podTemplateRef", "count"], set);
    let spec = json!({
        "provisioningClassName": name,
        "parameters": map,
        "podSets": { "type": "array", "minItems": 1, "maxItems": MAX_POD_SETS, "items": set },
    });
    let mut spec = object(&["provisioningClassName", "podSets"], spec);
    spec["x-kubernetes-validations"] = json!([{ "rule": "self == oldSelf", "message": "is immutable" }]);

    let status = json!({ "conditions": conditions_schema(), "provisioningClassDetails": map });

    let columns = [
        condition_column(PROVISIONED, PROVISIONED, "status"),
        condition_column(FAILED, FAILED, "status"),
        condition_column("Reason", PROVISIONED, "reason"),
        json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" }),
    ];

    let schema = object(&["spec"], json!({ "spec": spec, "status": object(&[], status) }));
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": DEFINITION_NAME },
        "spec": {
            "group": "autoscaling.x-k8s.io", "scope": "Namespaced",
            "names": { "kind": "ProvisioningRequest", "plural": "provisioningrequests", "shortNames": ["provreq"] },
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": { "status": {} },
                "schema": { "openAPIV3Schema": schema }, "additionalPrinterColumns": columns,
            }],
        },
    })
}

/// Returns the schema of `status.conditions`.
pub(super) fn conditions_schema() -> Value {
    let text = json!({ "type": "string" });
    let fields = json!({
        "type": text, "status": text, "reason": text, "message": text,
        "lastTransitionTime": { "type": "string", "format": "date-time" }, "observedGeneration": { "type": "integer" },
    });
    json!({ "type": "array", "items": { "type": "object", "required": ["type", "status"], "properties": fields } })
}

/// Returns a printer column that shows `field` of the condition `kind`.
pub(super) fn condition_column(name: &str, kind: &str, field: &str) -> Value {
    let path = format!(".status.conditions[?(@.type==\"{kind}\")].{field}");
    json!({ "name": name, "type": "string", "jsonPath": path })
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Spec {
    provisioning_class_name: String,
    pod_sets: Vec<PodSet>,
    parameters: Labels,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSet {
    pod_template_ref: Reference,
    count: i64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Reference {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    conditions: Vec<wire::Condition>,
}

/// A ProvisioningRequest. Those of other classes are left to other controllers.
#[derive(PartialEq)]
pub(crate) struct Request {
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) created_at: Timestamp,
    /// `Consuming` once it has failed or its booking has ended.
    pub(crate) stage: RequestStage,
    /// Each PodTemplate as `namespace/name`, and its number of pods. Empty if there is a `problem`.
    pub(crate) sets: Vec<(String, u32)>,
    /// Time at which it fails unless it is provisioned.
    pub(crate) deadline: Option<Timestamp>,
    /// True if it fails when a check finds no capacity.
    pub(crate) is_tried_once: bool,
    pub(crate) has_unknown_parameters: bool,
    /// Why it is invalid. The tenant's administrator can change the schema.
    pub(crate) problem: Option<String>,
    pub(crate) conditions: Vec<Condition>,
}

impl Summary for Request {
    type Spec = Spec;
    type Status = Status;
    const PATH: &'static str = "/apis/autoscaling.x-k8s.io/v1/provisioningrequests";
    const MAX_BYTES: usize = 4 << 20;

    fn of(
        Object {
            metadata,
            mut spec,
            status,
            ..
        }: Object<Spec, Status>,
    ) -> Option<Self> {
        let names = [&metadata.namespace, &metadata.name, &metadata.resource_version];
        if names.iter().any(|name| name.len() > wire::MAX_NAME_BYTES) {
            return None;
        }

        let mut conditions = Vec::new();
        for kind in [ACCEPTED, PROVISIONED, FAILED, BOOKING_EXPIRED, CAPACITY_REVOKED] {
            if let Some(old) = status.conditions.iter().find(|old| old.kind == kind) {
                let condition = Condition::new(kind, old.status == "True", &old.reason, &old.message);
                conditions.set(condition, 1, old.last_transition_time.unwrap_or_default());
            }
        }

        if metadata.deletion_timestamp.is_some() {
            return None;
        }
        let first_stage = match spec.provisioning_class_name.as_str() {
            "check-capacity.autoscaling.x-k8s.io" => RequestStage::Check,
            "best-effort-atomic-scale-up.autoscaling.x-k8s.io" => RequestStage::ScaleUp,
            _ => return None,
        };
        let has_ended = [FAILED, BOOKING_EXPIRED, CAPACITY_REVOKED]
            .iter()
            .any(|kind| conditions.is_true(kind));
        let stage = if has_ended {
            RequestStage::Consuming
        } else if conditions.is_true(PROVISIONED) {
            RequestStage::Booked
        } else {
            first_stage
        };

        let mut sets = Vec::new();
        for set in spec.pod_sets.iter().take(MAX_POD_SETS) {
            if let Ok(count) = u32::try_from(set.count)
                && (1..=MAX_COUNT).contains(&count)
            {
                sets.push((format!("{}/{}", metadata.namespace, set.pod_template_ref.name), count));
            }
        }

        let valid_until = spec.parameters.remove("ValidUntilSeconds");
        let seconds = valid_until.as_ref().and_then(|text| text.parse::<u32>().ok());
        let problem = if sets.is_empty() || sets.len() < spec.pod_sets.len() {
            Some(format!(
                "spec.podSets must have 1 to {MAX_POD_SETS} entries, each with a count from 1 to {MAX_COUNT}"
            ))
        } else if valid_until.is_some() && seconds.is_none() {
            Some("the parameter ValidUntilSeconds must be a whole number".to_owned())
        } else {
            None
        };

        let created_at = metadata.creation_timestamp.unwrap_or_default();
        Some(Self {
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            created_at,
            stage,
            sets: if problem.is_none() { sets } else { Vec::new() },
            deadline: seconds.map(|seconds| created_at.plus(Duration::from_secs(seconds.into()))),
            is_tried_once: spec.parameters.remove("noRetry").is_some_and(|value| value == "true"),
            has_unknown_parameters: !spec.parameters.is_empty(),
            problem,
            conditions,
        })
    }

    fn heap_bytes(&self) -> usize {
        let texts = self
            .conditions
            .iter()
            .flat_map(|condition| [&condition.reason, &condition.message]);
        let texts = texts
            .chain(self.sets.iter().map(|(key, _)| key))
            .chain(&self.problem)
            .chain([&self.uid]);
        texts.map(|text| ENTRY_BYTES + text.len()).sum()
    }

    fn is_optional(&self) -> bool {
        self.stage == RequestStage::Consuming
    }
}

/// A PodTemplate, as an unschedulable pod.
#[derive(PartialEq)]
pub(crate) struct Template(pub(crate) Pod);

impl Summary for Template {
    type Spec = Object<wire::PodSpec, wire::PodStatus>;
    type Status = serde::de::IgnoredAny;
    const PATH: &'static str = "/api/v1/podtemplates";
    const MAX_BYTES: usize = 8 << 20;

    fn of(object: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let mut pod = object.spec;
        pod.metadata = wire::Metadata {
            labels: pod.metadata.labels,
            annotations: pod.metadata.annotations,
            deletion_timestamp: None,
            ..object.metadata
        };
        // The claim of an ephemeral volume is created for each pod.
        pod.spec.volumes.retain(|volume| volume.ephemeral.is_none());
        pod.spec.node_name.clear();
        pod.status.conditions.push(wire::Condition {
            kind: "PodScheduled".to_owned(),
            reason: "Unschedulable".to_owned(),
            ..wire::Condition::default()
        });
        Pod::of(pod).map(Self)
    }

    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    fn shape_mut(&mut self) -> Option<&mut Arc<Shape>> {
        self.0.shape_mut()
    }
}
