//! The definition of CapacityBuffers, and what is kept of them.

use super::requests::{condition_column, conditions_schema};
use super::shape::Amounts;
use super::size::ENTRY_BYTES;
use super::table::Summary;
use super::wire::{self, Object, find_condition};
use hanse_api::nodes::ResourceList;
use hanse_api::quantity::quantities;
use hanse_api::{Condition, Conditions, Timestamp};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

const DEFINITION_NAME: &str = "capacitybuffers.autoscaling.x-k8s.io";
/// The strategy that keeps nodes running. Buffers with another one are left to other controllers.
pub(crate) const ACTIVE_CAPACITY: &str = "buffer.x-k8s.io/active-capacity";
/// Condition: the buffer is valid, and its PodTemplate exists.
pub(crate) const READY_FOR_PROVISIONING: &str = "ReadyForProvisioning";
/// Condition: ready nodes have all of the space, as in Karpenter.
pub(crate) const PROVISIONING: &str = "Provisioning";
/// Maximum number of a buffer's replicas.
pub(crate) const MAX_REPLICAS: u32 = 16_384;
const NO_SCALABLE_REF: &str = "scalableRef and percentage are not supported; use podTemplateRef with replicas";
const NO_SIZE: &str = "set podTemplateRef, and replicas or limits";

/// Returns the CustomResourceDefinition.
pub(crate) fn definition() -> Value {
    let text = json!({ "type": "string" });
    let integer = json!({ "type": "integer", "format": "int32" });
    let name = json!({ "type": "string", "minLength": 1, "maxLength": wire::MAX_NAME_BYTES });
    let reference = json!({ "type": "object", "required": ["name"], "properties": { "name": name } });
    let quantity =
        json!({ "anyOf": [{ "type": "integer" }, { "type": "string" }], "x-kubernetes-int-or-string": true });

    // The unsupported fields are declared, because a client that does not ask for strict validation would lose them.
    let spec = json!({
        "type": "object",
        "properties": {
            "provisioningStrategy": { "type": "string", "enum": [ACTIVE_CAPACITY], "default": ACTIVE_CAPACITY },
            "podTemplateRef": reference,
            "replicas": { "type": "integer", "format": "int32", "minimum": 0, "maximum": MAX_REPLICAS },
            "limits": { "type": "object", "maxProperties": 32, "additionalProperties": quantity },
            "scalableRef": { "type": "object", "properties": { "apiGroup": text, "kind": text, "name": text } },
            "percentage": integer,
        },
        "x-kubernetes-validations": [
            { "rule": "!has(self.scalableRef) && !has(self.percentage)", "message": NO_SCALABLE_REF },
            { "rule": "has(self.podTemplateRef) && (has(self.replicas) || has(self.limits))", "message": NO_SIZE },
        ],
    });
    let status = json!({
        "type": "object",
        "properties": {
            "podTemplateRef": reference, "provisioningStrategy": text, "replicas": integer, "readyReplicas": integer,
            "conditions": conditions_schema(),
        },
    });

    let columns = [
        json!({ "name": "PodTemplate", "type": "string", "jsonPath": ".spec.podTemplateRef.name" }),
        json!({ "name": "Replicas", "type": "integer", "jsonPath": ".status.replicas" }),
        json!({ "name": "Ready", "type": "integer", "jsonPath": ".status.readyReplicas" }),
        condition_column("Reason", PROVISIONING, "reason"),
        json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" }),
    ];

    let schema = json!({ "type": "object", "required": ["spec"], "properties": { "spec": spec, "status": status } });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": DEFINITION_NAME },
        "spec": {
            "group": "autoscaling.x-k8s.io", "scope": "Namespaced",
            "names": { "kind": "CapacityBuffer", "plural": "capacitybuffers", "shortNames": ["cb"] },
            "versions": [{
                "name": "v1beta1", "served": true, "storage": true, "subresources": { "status": {} },
                "schema": { "openAPIV3Schema": schema }, "additionalPrinterColumns": columns,
            }],
        },
    })
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Spec {
    provisioning_strategy: String,
    pod_template_ref: Reference,
    replicas: Option<i64>,
    #[serde(deserialize_with = "quantities")]
    limits: ResourceList,
    scalable_ref: Option<IgnoredAny>,
    percentage: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Reference {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Status {
    replicas: i64,
    ready_replicas: Option<i64>,
    conditions: Vec<wire::Condition>,
}

/// What a valid buffer asks for.
#[derive(PartialEq)]
pub(crate) struct Demand {
    /// Its PodTemplate, as `namespace/name`.
    pub(crate) template: String,
    pub(crate) replicas: Option<u32>,
    /// The most that all of its placeholders together may request.
    pub(crate) limits: Amounts,
}

impl Demand {
    /// Returns the demand, or why it is invalid. The tenant's administrator can change the schema.
    fn of(namespace: &str, spec: &Spec) -> Result<Self, String> {
        if spec.scalable_ref.is_some() || spec.percentage.is_some() {
            return Err(NO_SCALABLE_REF.to_owned());
        }

        let name = &spec.pod_template_ref.name;
        let has_size = spec.replicas.is_some() || !spec.limits.is_empty();
        if name.is_empty() || name.len() > wire::MAX_NAME_BYTES || !has_size {
            return Err(NO_SIZE.to_owned());
        }

        let allowed = 0..=i64::from(MAX_REPLICAS);
        if spec.replicas.is_some_and(|count| !allowed.contains(&count)) {
            return Err(format!("replicas must be from 0 to {MAX_REPLICAS}"));
        }

        let mut limits = Amounts::new();
        for (resource, text) in &spec.limits {
            let Ok(limit) = text.parse() else {
                return Err(format!("limits[{resource:.100}] must be a quantity, such as 8 or 32Gi"));
            };
            limits.insert(resource.clone(), limit);
        }

        Ok(Self {
            template: format!("{namespace}/{name}"),
            replicas: spec.replicas.and_then(|count| u32::try_from(count).ok()),
            limits,
        })
    }
}

/// A CapacityBuffer.
#[derive(PartialEq)]
pub(crate) struct Buffer {
    pub(crate) resource_version: String,
    pub(crate) generation: i64,
    pub(crate) created_at: Timestamp,
    pub(crate) demand: Result<Demand, String>,
    /// What its status says. Another definition of the kind may not have `readyReplicas`.
    pub(crate) replicas: i64,
    pub(crate) ready_replicas: Option<i64>,
    pub(crate) conditions: Vec<Condition>,
}

impl Summary for Buffer {
    type Spec = Spec;
    type Status = Status;
    const PATH: &'static str = "/apis/autoscaling.x-k8s.io/v1beta1/capacitybuffers";
    const MAX_BYTES: usize = 1 << 20;

    fn of(
        Object {
            metadata, spec, status, ..
        }: Object<Spec, Status>,
    ) -> Option<Self> {
        let names = [&metadata.namespace, &metadata.name, &metadata.resource_version];
        let has_valid_names = names.iter().all(|name| name.len() <= wire::MAX_NAME_BYTES);
        let is_active = ["", ACTIVE_CAPACITY].contains(&spec.provisioning_strategy.as_str());
        if !has_valid_names || !is_active || metadata.deletion_timestamp.is_some() {
            return None;
        }

        let mut conditions = Vec::new();
        for kind in [READY_FOR_PROVISIONING, PROVISIONING] {
            if let Some(old) = find_condition(&status.conditions, kind) {
                let condition = Condition::new(kind, old.status == "True", &old.reason, &old.message);
                let since = old.last_transition_time.unwrap_or_default();
                conditions.set(condition, old.observed_generation, since);
            }
        }

        Some(Self {
            demand: Demand::of(&metadata.namespace, &spec),
            resource_version: metadata.resource_version,
            generation: metadata.generation,
            created_at: metadata.creation_timestamp.unwrap_or_default(),
            replicas: status.replicas,
            ready_replicas: status.ready_replicas,
            conditions,
        })
    }

    fn heap_bytes(&self) -> usize {
        let mut texts = vec![&self.resource_version];
        for condition in &self.conditions {
            texts.extend([&condition.reason, &condition.message]);
        }
        match &self.demand {
            Ok(demand) => texts.extend(demand.limits.keys().chain([&demand.template])),
            Err(problem) => texts.push(problem),
        }
        texts.iter().map(|text| ENTRY_BYTES + text.len()).sum()
    }
}
