//! Read-only core namespaces, derived from projects. kubectl looks up a namespace before it creates an object in it.

use crate::admission::TypedKind;
use crate::columns::{Column, cell, column};
use hanse_api::kinds::{NAMESPACES, PROJECTS};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_apiserver::kind::{KindInfo, READ_VERBS};
use hanse_apiserver::object;
use hanse_state::objects::ObjectKey;
use serde_json::{Value, json};

pub(super) struct Namespaces;

impl TypedKind for Namespaces {
    type Object = Value;

    const INFO: KindInfo = KindInfo {
        description: "The namespace `p-NAME` of the project NAME, for Kubernetes clients. It is derived from the \
            project and not stored.",
        short_names: &["ns"],
        verbs: READ_VERBS,
        stored_as: &PROJECTS,
        key: Some(|name| Some(ObjectKey::new(&PROJECTS, "", project_of_namespace(name)?))),
        present,
        ..KindInfo::new(&NAMESPACES)
    };
    const COLUMNS: &[Column<Self::Object>] = &[column("Status", "Active or Terminating", |namespace| {
        cell(&namespace["status"]["phase"])
    })];
}

fn present(project: Value) -> Value {
    let name = project_namespace(object::name(&project));
    let phase = if object::is_terminating(&project) {
        "Terminating"
    } else {
        "Active"
    };

    let meta = &project["metadata"];
    let mut metadata = json!({
        "name": name,
        "uid": meta["uid"],
        "resourceVersion": meta["resourceVersion"],
        "creationTimestamp": meta["creationTimestamp"],
        "labels": { "kubernetes.io/metadata.name": name, "loft.sh/project": meta["name"] },
    });
    if let Some(deleted) = meta.get("deletionTimestamp") {
        metadata["deletionTimestamp"] = deleted.clone();
    }

    json!({ "metadata": metadata, "spec": {}, "status": { "phase": phase } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_are_derived_from_projects() {
        let project =
            json!({ "metadata": { "name": "x", "uid": "u", "resourceVersion": "7" }, "spec": { "secret": 1 } });
        let namespace = (Namespaces::INFO.present)(project);
        assert_eq!(namespace["metadata"]["name"], "p-x");
        assert_eq!(namespace["metadata"]["resourceVersion"], "7");
        assert_eq!(namespace["status"]["phase"], "Active");
        assert_eq!(namespace["spec"], json!({}));
        assert_eq!(Namespaces::INFO.key("", "p-x").unwrap().name, "x");
        assert!(Namespaces::INFO.key("", "kube-system").is_none());
    }
}
