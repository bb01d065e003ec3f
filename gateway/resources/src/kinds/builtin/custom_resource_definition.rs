//! Read-only CustomResourceDefinitions for Hanse's own kinds. The kinds are built in, but GitOps controllers, Terraform
//! and client generators discover kinds and schemas through CRDs.

use crate::admission::TypedKind;
use crate::columns::{Column, cell, column};
use crate::kinds::SERVED_KINDS;
use async_trait::async_trait;
use hanse_api::kinds::KindName;
use hanse_api::status::ApiResult;
use hanse_apiserver::kind::{Kind, KindInfo, READ_VERBS, VirtualStorage, schema};
use hanse_state::objects::Objects;
use serde_json::{Value, json};

pub(crate) struct Definitions;

impl TypedKind for Definitions {
    type Object = Value;

    const INFO: KindInfo = KindInfo {
        description: "A kind of the management API with its schema, for tools that discover CRDs. It is computed, not \
            stored, because the kinds are built in.",
        short_names: &["crd", "crds"],
        verbs: READ_VERBS,
        virtual_storage: Some(&Self),
        ..KindInfo::new(&hanse_api::kinds::CUSTOM_RESOURCE_DEFINITIONS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Kind", "Name of the kind", |definition| {
            cell(definition.pointer("/spec/names/kind"))
        }),
        column("Scope", "Namespaced or Cluster", |definition| {
            cell(definition.pointer("/spec/scope"))
        }),
    ];
}

#[async_trait]
impl VirtualStorage for Definitions {
    async fn list(&self, _objects: &Objects, _namespace: &str) -> ApiResult<Vec<Value>> {
        Ok(all())
    }

    /// Derived from the binary's version, so it grows with each release and is the same on all servers of one version.
    fn revision(&self) -> Option<i64> {
        let parts = env!("CARGO_PKG_VERSION").split(['.', '-']).take(3);
        Some(parts.fold(0, |all, part| all * 1000 + part.parse::<i64>().unwrap_or(0)) + 1)
    }
}

fn all() -> Vec<Value> {
    // Built-in kinds have no CRD, as in Kubernetes.
    let custom_kinds = SERVED_KINDS
        .kinds
        .iter()
        .copied()
        .filter(|kind| !kind.names().group.is_empty() && !kind.names().group.ends_with(".k8s.io"));
    let mut all: Vec<Value> = custom_kinds.map(definition).collect();
    all.sort_by_key(|definition| definition["metadata"]["name"].to_string());
    all
}

fn definition(kind: &dyn Kind) -> Value {
    let KindName {
        group,
        version,
        kind: name,
        plural,
        namespaced,
        ..
    } = *kind.names();

    let mut schema = schema::for_kind(kind).json.clone();
    schema["properties"]["metadata"] = json!({ "type": "object" });
    let mut served = json!({
        "name": version, "served": true, "storage": true, "schema": { "openAPIV3Schema": schema },
    });
    if kind.info().has_status {
        served["subresources"] = json!({ "status": {} });
    }

    let singular = kind.info().singular();
    let mut names = json!({ "plural": plural, "singular": singular, "kind": name, "listKind": format!("{name}List") });
    if !kind.info().short_names.is_empty() {
        names["shortNames"] = json!(kind.info().short_names);
    }
    if !kind.info().categories.is_empty() {
        names["categories"] = json!(kind.info().categories);
    }

    let condition = |condition_type: &str, reason: &str, message: &str| {
        json!({
            "type": condition_type, "status": "True", "reason": reason, "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z",
        })
    };
    json!({
        "metadata": { "name": format!("{plural}.{group}"), "generation": 1 },
        "spec": {
            "group": group, "names": names, "scope": if namespaced { "Namespaced" } else { "Cluster" },
            "versions": [served], "conversion": { "strategy": "None" },
        },
        "status": {
            "acceptedNames": names, "storedVersions": [version],
            "conditions": [
                condition("NamesAccepted", "NoConflicts", "no conflicts found"),
                condition("Established", "InitialNamesAccepted", "the initial names have been accepted"),
            ],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_custom_kinds_have_definitions() {
        let names: Vec<String> = all().iter().map(|d| d["metadata"]["name"].to_string()).collect();
        assert!(
            names.contains(&"\"projects.management.loft.sh\"".to_owned()),
            "{names:?}"
        );
        assert!(names.contains(&"\"regions.hanse.dev\"".to_owned()), "{names:?}");
        assert!(names.iter().all(|name| !name.contains("k8s.io")), "{names:?}");
        assert!(Definitions.revision().unwrap() > 0);
    }
}
