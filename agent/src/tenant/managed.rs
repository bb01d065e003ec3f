//! Restores one object that the agent keeps in a cluster, however the cluster's administrator has changed it.

use hanse_runtime::supervisor::error_chain;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use kube::api::{DeleteParams, GetParams, Patch, PatchParams, PostParams};
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::fmt::Debug;

/// A failed attempt to restore objects.
#[derive(Debug, thiserror::Error)]
#[error("cannot repair {object}: {reason}")]
pub(super) struct RepairError {
    /// The kind and name, or a description of several objects.
    pub(super) object: String,
    pub(super) reason: String,
    /// True if the API server has refused the request, and would do so again.
    pub(super) is_refusal: bool,
}

impl RepairError {
    pub(super) fn new(object: impl Into<String>, error: &kube::Error) -> Self {
        let (reason, is_refusal) = match error {
            kube::Error::Api(status) => (status.message.clone(), matches!(status.code, 400 | 403 | 422)),
            other => (error_chain(other), false),
        };
        Self {
            object: object.into(),
            reason,
            is_refusal,
        }
    }

    fn of<K: ObjectKind>(name: &str, error: &kube::Error) -> Self {
        Self::new(format!("{} {name}", K::kind(&())), error)
    }
}

/// A built-in kind.
pub(super) trait ObjectKind: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned {}

impl<K: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned> ObjectKind for K {}

/// A kind whose content the agent restores.
pub(super) trait ManagedKind: ObjectKind {
    /// Returns true if the managed fields of both objects are equal.
    fn is_equivalent(&self, other: &Self) -> bool;
    /// Returns true if the immutable fields of both objects are equal.
    fn can_become(&self, other: &Self) -> bool;
}

impl ManagedKind for ClusterRole {
    fn is_equivalent(&self, other: &Self) -> bool {
        self.labels() == other.labels() && self.rules == other.rules && self.aggregation_rule == other.aggregation_rule
    }

    fn can_become(&self, _other: &Self) -> bool {
        true
    }
}

impl ManagedKind for ClusterRoleBinding {
    fn is_equivalent(&self, other: &Self) -> bool {
        self.role_ref == other.role_ref && self.subjects == other.subjects
    }

    fn can_become(&self, other: &Self) -> bool {
        self.role_ref == other.role_ref
    }
}

/// The existing objects that the agent may change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ownership {
    /// Any object with the desired name.
    ByName,
    /// Only one on which this label is `true`.
    ByLabel(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Update,
    /// Delete the object despite its finalizers, and create it again.
    Recreate,
}

/// Returns the change that turns `present` into `desired`.
fn change<K: ManagedKind>(ownership: Ownership, desired: &K, present: &K) -> Option<Change> {
    let is_owned = match ownership {
        Ownership::ByName => true,
        Ownership::ByLabel(label) => present.labels().get(label).is_some_and(|value| value == "true"),
    };
    if !is_owned {
        None
    } else if present.meta().deletion_timestamp.is_some() || !present.can_become(desired) {
        Some(Change::Recreate)
    } else if present.is_equivalent(desired) {
        None
    } else {
        Some(Change::Update)
    }
}

/// Makes the object equal to `desired`. If it already is, this writes nothing and calls no webhook.
pub(super) async fn ensure<K: ManagedKind>(api: &Api<K>, ownership: Ownership, desired: K) -> Result<(), RepairError> {
    let name = desired.name_any();
    let restored = Box::pin(restore(api, ownership, desired)).await;
    restored.map_err(|error| RepairError::of::<K>(&name, &error))
}

async fn restore<K: ManagedKind>(api: &Api<K>, ownership: Ownership, mut desired: K) -> Result<(), kube::Error> {
    let name = desired.name_any();
    let Some(present) = get_cached(api, &name).await? else {
        return create_if_absent(api, &desired).await;
    };

    match change(ownership, &desired, &present) {
        None => Ok(()),
        Some(Change::Update) => {
            desired.meta_mut().resource_version = present.resource_version();
            api.replace(&name, &PostParams::default(), &desired).await.map(drop)
        }
        Some(Change::Recreate) => {
            if !present.finalizers().is_empty() {
                let patch = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
                api.patch(&name, &PatchParams::default(), &patch).await?;
            }
            remove(api, &name).await?;
            create_if_absent(api, &desired).await
        }
    }
}

/// Creates `desired` if there is no object of its name. The cluster's administrator may edit it.
pub(super) async fn ensure_exists<K: ObjectKind>(api: &Api<K>, desired: K) -> Result<(), RepairError> {
    let name = desired.name_any();
    let created = match get_cached(api, &name).await {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Box::pin(create_if_absent(api, &desired)).await,
        Err(error) => Err(error),
    };
    created.map_err(|error| RepairError::of::<K>(&name, &error))
}

/// Reads an object from the API server's watch cache, which puts no load on the store.
async fn get_cached<K: ObjectKind>(api: &Api<K>, name: &str) -> Result<Option<K>, kube::Error> {
    match api.get_with(name, &GetParams::any()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        found => found.map(Some),
    }
}

/// Creates `object` unless it already exists.
pub(super) async fn create_if_absent<K: ObjectKind>(api: &Api<K>, object: &K) -> Result<(), kube::Error> {
    match api.create(&PostParams::default(), object).await {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        created => created.map(drop),
    }
}

/// Deletes the object `name` if it exists.
pub(super) async fn remove<K: ObjectKind>(api: &Api<K>, name: &str) -> Result<(), kube::Error> {
    match api.delete(name, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        deleted => deleted.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn binding(metadata: &Value, role: &str, group: &str) -> ClusterRoleBinding {
        let binding = json!({
            "metadata": metadata,
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
            "subjects": [{ "kind": "Group", "name": group }],
        });
        serde_json::from_value(binding).unwrap()
    }

    #[test]
    fn owned_object_is_updated_if_possible_and_recreated_otherwise() {
        let labelled = json!({ "labels": { "managed": "true" } });
        let unlabelled = json!({});
        let terminating = json!({ "deletionTimestamp": "2027-01-01T00:00:00Z", "finalizers": ["example.com/hold"] });
        let desired = binding(&labelled, "view", "viewers");
        let by_label = Ownership::ByLabel("managed");

        for (ownership, metadata, role, group, expected) in [
            (by_label, &labelled, "view", "viewers", None),
            (by_label, &labelled, "view", "others", Some(Change::Update)),
            (by_label, &labelled, "edit", "viewers", Some(Change::Recreate)),
            (by_label, &unlabelled, "edit", "others", None),
            (Ownership::ByName, &unlabelled, "view", "viewers", None),
            (Ownership::ByName, &unlabelled, "view", "others", Some(Change::Update)),
            (
                Ownership::ByName,
                &terminating,
                "view",
                "viewers",
                Some(Change::Recreate),
            ),
        ] {
            let present = binding(metadata, role, group);
            assert_eq!(change(ownership, &desired, &present), expected, "{present:?}");
        }
    }
}
