//! The list of the objects that the agent has applied, from which it prunes those that a definition no longer has.
//! It also records which objects that run to completion have been started.
//!
//! It is a ConfigMap in the tenant cluster, so it outlives the agent's files and moves with the tenant. The tenant's
//! administrator can edit it, and so its entries are validated and bounded.

use super::runs::VERSION_DIGITS;
use crate::tenant::apply::Content;
use hanse_api::tenants::config::objects::{
    DATA_KINDS, INVENTORY_NAME, LIMIT_RANGE_NAME, MAX_OBJECTS, Manifest, ObjectId, may_own_claims,
};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Namespace of the ConfigMap in a tenant cluster.
const NAMESPACE: &str = "kube-system";
/// Maximum number of entries that wait to be pruned. Further ones are forgotten, and their objects remain.
const MAX_STALE: usize = 2 * MAX_OBJECTS;

/// The part of the ConfigMap that is read.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    data: StoredData,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredData {
    objects: String,
    runs: String,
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
    /// For a space, the namespace of the ConfigMap and of all entries.
    namespace: Option<String>,
}

impl Inventory {
    pub(super) fn new(namespace: Option<&str>) -> Self {
        Self {
            namespace: namespace.map(str::to_owned),
            ..Self::default()
        }
    }

    /// Returns the ID of the ConfigMap.
    pub(super) fn id(&self) -> ObjectId {
        core_id(
            "ConfigMap",
            self.namespace.as_deref().unwrap_or(NAMESPACE),
            INVENTORY_NAME,
        )
    }

    /// Adds the valid entries of the ConfigMap. A run that is already known is never older than the stored one.
    pub(super) fn merge(&mut self, stored: &Stored) {
        let ids: Vec<ObjectId> = serde_json::from_str(&stored.data.objects).unwrap_or_default();
        let own_id = self.id();
        let is_inside = |entry: &ObjectId| self.namespace.as_ref().is_none_or(|only| *only == entry.namespace);
        let valid = ids
            .into_iter()
            .filter(|entry| entry.check().is_ok() && *entry != own_id && is_inside(entry));
        self.ids.extend(valid.take(MAX_OBJECTS + MAX_STALE));

        let runs: Vec<(ObjectId, String)> = serde_json::from_str(&stored.data.runs).unwrap_or_default();
        for (id, version) in runs {
            if self.ids.contains(&id) && version.len() == VERSION_DIGITS {
                self.runs.entry(id).or_insert(version);
            }
        }
    }

    /// Adds `wanted`, and returns the other entries in the order in which to prune them.
    pub(super) fn update(&mut self, wanted: &BTreeSet<ObjectId>) -> Vec<ObjectId> {
        let mut stale: Vec<ObjectId> = self.ids.difference(wanted).take(MAX_STALE).cloned().collect();
        self.ids = wanted.iter().chain(&stale).cloned().collect();
        self.runs.retain(|id, _| wanted.contains(id));
        stale.sort_by_key(|entry| std::cmp::Reverse(entry.rank()));
        stale
    }

    /// Returns the ConfigMap.
    pub(super) fn manifest(&self) -> Manifest {
        let body = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": INVENTORY_NAME },
            "data": {
                "objects": json!(self.ids).to_string(),
                "runs": json!(Vec::from_iter(&self.runs)).to_string(),
            },
        });
        Manifest { id: self.id(), body }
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

    fn stored(ids: BTreeSet<ObjectId>, runs: BTreeMap<ObjectId, String>) -> Stored {
        let inventory = Inventory {
            ids,
            runs,
            namespace: None,
        };
        serde_json::from_value(inventory.manifest().body).unwrap()
    }

    #[test]
    fn run_is_remembered_while_its_object_is_in_the_definition() {
        let pod = core_id("Pod", "default", "once");
        let wanted = BTreeSet::from([pod.clone()]);
        let runs = BTreeMap::from([(pod, "0".repeat(VERSION_DIGITS))]);
        let mut inventory = Inventory::default();
        inventory.merge(&stored(wanted.clone(), runs.clone()));

        inventory.update(&wanted);
        assert_eq!(inventory.runs, runs);
        inventory.update(&BTreeSet::new());
        assert!(inventory.runs.is_empty());
    }

    #[test]
    fn inventory_of_a_space_ignores_other_namespaces() {
        let own = core_id("ResourceQuota", "own", "a");
        let ids = BTreeSet::from([own.clone(), core_id("ResourceQuota", "other", "a")]);
        let mut inventory = Inventory::new(Some("own"));
        inventory.merge(&stored(ids, BTreeMap::new()));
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
        ids.extend([
            Inventory::default().id(),
            core_id("Node", "a", ".."),
            core_id("Node", "../b", "c"),
        ]);
        let mut inventory = Inventory::default();
        inventory.merge(&stored(ids, BTreeMap::new()));
        let wanted = BTreeSet::from([limit_range_id("default")]);
        let stale = inventory.update(&wanted);
        assert_eq!((stale.len(), inventory.ids.len()), (MAX_STALE, MAX_STALE + 1));
        assert!(stale.iter().all(|entry| entry.kind == "Secret"), "{stale:?}");
    }
}
