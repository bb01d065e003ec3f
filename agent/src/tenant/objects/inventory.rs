//! The list of the objects that the agent has applied, from which it prunes those that a definition no longer has.
//! It also records which objects that run to completion have been started.
//!
//! It is kept beside those objects, so that it outlives the agent's files, but where the tenant can neither delete it
//! nor block its changes.

use crate::store::key_space::KeySpace;
use hanse_api::tenants::config::objects::{
    DATA_KINDS, INVENTORY_KEY, LIMIT_RANGE_NAME, MAX_OBJECTS, ObjectId, may_own_claims,
};
use hanse_applier::Content;
use hanse_base::BoxError;
use hanse_k8s::{ApiClient, Resource};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of entries that wait to be pruned. Further ones are forgotten, and their objects remain.
const MAX_STALE: usize = 2 * MAX_OBJECTS;

/// The place in which an inventory is kept.
#[derive(Clone)]
pub(crate) enum Storage {
    /// The tenant's key space, with which it moves and is restored.
    KeySpace(KeySpace),
    /// An annotation of the host namespace, if the objects are stored in the connected cluster.
    Namespace {
        api: ApiClient,
        path: String,
        annotation: String,
    },
}

impl Storage {
    /// Returns the storage in the host `namespace` of the space or vCluster with the UID `owner`. `api` must have the
    /// agent's own identity.
    pub(crate) fn in_namespace(api: ApiClient, namespace: &str, owner: &str) -> Self {
        Self::Namespace {
            api,
            path: Resource::core("namespaces", false).path("", namespace),
            // The name of a namespace can pass to another owner.
            annotation: format!("hanse.dev/applied-objects-{owner}"),
        }
    }

    /// Returns the stored inventory, which is empty if there is none.
    pub(super) async fn read(&self) -> Result<Inventory, BoxError> {
        let encoded = match self {
            Self::KeySpace(keys) => keys.get(INVENTORY_KEY.into()).await?,
            Self::Namespace { api, path, annotation } => {
                let namespace: Value = api.get(path).await?;
                namespace["metadata"]["annotations"][annotation].as_str().map(Vec::from)
            }
        };

        match encoded {
            Some(encoded) => Ok(Inventory::decode(&encoded)?),
            None => Ok(Inventory::default()),
        }
    }

    pub(super) async fn write(&self, inventory: &Inventory) -> Result<(), BoxError> {
        let encoded = inventory.encode();
        match self {
            Self::KeySpace(keys) => keys.put(INVENTORY_KEY.into(), encoded.into()).await?,
            Self::Namespace { api, path, annotation } => {
                let patch = json!({ "metadata": { "annotations": { annotation: encoded } } });
                api.merge(path, &patch).await?;
            }
        }
        Ok(())
    }
}

/// The encoding of an [`Inventory`].
#[derive(Serialize, Deserialize)]
struct Stored {
    objects: Vec<ObjectId>,
    runs: Vec<(ObjectId, String)>,
}

/// Returns the ID of the LimitRange in `namespace`. The entry for `default` stands for all namespaces.
pub(super) fn limit_range_id(namespace: &str) -> ObjectId {
    core_id("LimitRange", namespace, LIMIT_RANGE_NAME)
}

fn core_id(kind: &str, namespace: &str, name: &str) -> ObjectId {
    ObjectId {
        api_version: "v1".to_owned(),
        kind: kind.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

/// The objects that may exist because the agent has applied them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Inventory {
    pub(super) ids: BTreeSet<ObjectId>,
    /// For the objects that run to completion, the version of the manifest that was last started.
    pub(super) runs: BTreeMap<ObjectId, String>,
}

impl Inventory {
    /// Decodes an inventory. It can come from a snapshot that a user has supplied, so it is validated and bounded.
    fn decode(encoded: &[u8]) -> serde_json::Result<Self> {
        let stored: Stored = serde_json::from_str(&String::from_utf8_lossy(encoded))?;
        let valid = stored.objects.into_iter().filter(|id| id.check().is_ok());
        let ids = BTreeSet::from_iter(valid.take(MAX_OBJECTS + MAX_STALE));

        let mut runs = BTreeMap::from_iter(stored.runs);
        runs.retain(|id, _| ids.contains(id));
        Ok(Self { ids, runs })
    }

    fn encode(&self) -> String {
        let stored = Stored {
            objects: Vec::from_iter(self.ids.clone()),
            runs: Vec::from_iter(self.runs.clone()),
        };
        json!(stored).to_string()
    }

    /// Removes the entries that are outside the namespace of a space.
    pub(super) fn confine(&mut self, namespace: &str) {
        self.ids.retain(|id| id.namespace == namespace);
    }

    /// Adds `wanted`, and returns the other entries in the order in which to prune them.
    pub(super) fn update(&mut self, wanted: &BTreeSet<ObjectId>) -> Vec<ObjectId> {
        let mut stale: Vec<ObjectId> = self.ids.difference(wanted).take(MAX_STALE).cloned().collect();
        self.ids = wanted.iter().chain(&stale).cloned().collect();
        self.runs.retain(|id, _| wanted.contains(id));
        stale.sort_by_key(|entry| std::cmp::Reverse(entry.rank()));
        stale
    }
}

/// How an object that is no longer in the definition is pruned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    /// The definition has the same object, under another API version or an irrelevant namespace.
    Keep,
    /// The object must stay, so only the fields that the agent has set are removed.
    Release,
    /// Deleting the object destroys data, so it stays until a user asks for that.
    OnRequest,
    /// Like [`Self::OnRequest`] if it owns a volume claim, which would be deleted with it.
    UnlessOwner,
    Delete,
}

/// Decides how to prune `stale`.
pub(super) fn removal(stale: &ObjectId, is_namespaced: bool, wanted: &BTreeSet<ObjectId>) -> Removal {
    let is_same = |other: &ObjectId| {
        (other.group(), &other.kind, &other.name) == (stale.group(), &stale.kind, &stale.name)
            && (!is_namespaced || other.namespace == stale.namespace)
    };
    let is_needed = || {
        matches!(
            stale.name.as_str(),
            "default" | "kube-node-lease" | "kube-public" | "kube-system"
        ) || wanted.iter().any(|other| other.namespace == stale.name)
    };
    if wanted.iter().any(is_same) {
        Removal::Keep
    } else if stale.group().is_empty() && stale.kind == "Namespace" && is_needed() {
        Removal::Release
    } else if DATA_KINDS.contains(&(stale.group(), stale.kind.as_str())) {
        Removal::OnRequest
    } else if may_own_claims(stale.group(), &stale.kind) {
        Removal::UnlessOwner
    } else {
        Removal::Delete
    }
}

/// Decides whether the object `id` may be deleted so that it can be created again.
pub(super) fn content(id: &ObjectId) -> Content {
    let kind = (id.group(), id.kind.as_str());
    // A pod has running work, and may have ephemeral volumes.
    if DATA_KINDS.contains(&kind) || may_own_claims(id.group(), &id.kind) || kind == ("", "Pod") {
        Content::Data
    } else {
        Content::Reproducible
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_storing(ids: BTreeSet<ObjectId>, runs: BTreeMap<ObjectId, String>) -> Inventory {
        Inventory::decode(Inventory { ids, runs }.encode().as_bytes()).unwrap()
    }

    #[test]
    fn run_is_remembered_while_its_object_is_in_the_definition() {
        let pod = core_id("Pod", "default", "once");
        let wanted = BTreeSet::from([pod.clone()]);
        let runs = BTreeMap::from([(pod, "1".to_owned())]);
        let mut inventory = after_storing(wanted.clone(), runs.clone());

        inventory.update(&wanted);
        assert_eq!(inventory.runs, runs);
        inventory.update(&BTreeSet::new());
        assert!(inventory.runs.is_empty());
    }

    #[test]
    fn inventory_of_a_space_ignores_other_namespaces() {
        let own = core_id("ResourceQuota", "own", "a");
        let ids = BTreeSet::from([own.clone(), core_id("ResourceQuota", "other", "a")]);
        let mut inventory = after_storing(ids, BTreeMap::new());
        inventory.confine("own");
        assert_eq!(inventory.ids, BTreeSet::from([own]));
    }

    #[test]
    fn object_that_is_still_needed_or_holds_data_is_not_deleted() {
        let widget = |version: &str, namespace: &str| ObjectId {
            api_version: format!("a.example/{version}"),
            ..core_id("Widget", namespace, "w")
        };
        let wanted = BTreeSet::from([widget("v2", "team")]);
        for (stale, is_namespaced, expected) in [
            (widget("v1", "team"), true, Removal::Keep),
            (widget("v2", "default"), false, Removal::Keep),
            (widget("v2", "default"), true, Removal::UnlessOwner),
            (core_id("Widget", "team", "w"), true, Removal::Delete),
            (core_id("Namespace", "default", "team"), false, Removal::Release),
            (core_id("Namespace", "default", "kube-system"), false, Removal::Release),
            (core_id("Namespace", "default", "other"), false, Removal::OnRequest),
            (core_id("PersistentVolumeClaim", "team", "a"), true, Removal::OnRequest),
            (core_id("PersistentVolume", "default", "a"), false, Removal::OnRequest),
        ] {
            assert_eq!(removal(&stale, is_namespaced, &wanted), expected, "{stale:?}");
        }
    }

    #[test]
    fn edited_inventory_is_validated_and_bounded() {
        let mut ids = BTreeSet::from_iter((0..5000).map(|n| core_id("Secret", "a", &n.to_string())));
        ids.extend([core_id("Node", "a", ".."), core_id("Node", "../b", "c")]);
        let mut inventory = after_storing(ids, BTreeMap::new());
        let wanted = BTreeSet::from([limit_range_id("default")]);
        let stale = inventory.update(&wanted);
        assert_eq!((stale.len(), inventory.ids.len()), (MAX_STALE, MAX_STALE + 1));
        assert!(stale.iter().all(|entry| entry.kind == "Secret"), "{stale:?}");
    }
}
