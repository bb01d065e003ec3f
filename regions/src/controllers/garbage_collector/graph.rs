//! In-memory ownership index of the garbage collector.
//!
//! Tracks objects that have owner references, owners that wait for their dependents, and projects that wait for their
//! contents to be deleted. It performs no I/O.

use hanse_api::kinds::FINALIZER_CONTENTS;
use hanse_api::name::project_of_namespace;
use hanse_api::ownership::{DeletionState, OwnerReference};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Identifies an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ObjectId {
    /// Index of the object's kind in the list of collected kinds.
    pub(super) kind: usize,
    pub(super) namespace: String,
    pub(super) name: String,
}

/// The part of a stored object that the collector decodes.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct PartialObject {
    #[serde(default)]
    pub(super) metadata: PartialMeta,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct PartialMeta {
    pub(super) uid: String,
    deletion_timestamp: Option<String>,
    finalizers: Vec<String>,
    owner_references: Vec<OwnerReference>,
}

impl PartialMeta {
    /// Returns the object's deletion stage.
    pub(super) fn stage(&self) -> DeletionState {
        let finalizers = self.finalizers.iter().map(String::as_str);
        DeletionState::new(self.deletion_timestamp.is_some(), finalizers)
    }

    /// Returns true for a terminating project that waits for its contents to be deleted.
    fn is_terminating_project(&self) -> bool {
        self.deletion_timestamp.is_some() && self.finalizers.iter().any(|f| f == FINALIZER_CONTENTS)
    }
}

#[derive(Debug)]
struct Node {
    uid: String,
    stage: DeletionState,
    owners: Vec<OwnerReference>,
    revision: i64,
}

/// The index's view of an object that is to be reconciled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeInfo {
    pub(super) uid: String,
    pub(super) stage: DeletionState,
    /// Revision of the latest observed change.
    pub(super) revision: i64,
    pub(super) has_dependents: bool,
    pub(super) is_blocked: bool,
    pub(super) in_cycle: bool,
    /// Dependents whose owner references must be removed. Empty unless the object is orphaning them.
    pub(super) dependents: Vec<ObjectId>,
}

/// Ownership index. Its size is proportional to the number of objects that have owners.
#[derive(Debug, Default)]
pub(super) struct Graph {
    /// Index of the project kind in the list of collected kinds.
    projects: Option<usize>,
    nodes: BTreeMap<ObjectId, Node>,
    /// Dependents, keyed by the owner's UID.
    dependents: HashMap<String, BTreeSet<ObjectId>>,
    /// Owners that wait for their dependents, keyed by UID.
    waiting: HashMap<String, ObjectId>,
}

impl Graph {
    /// Creates an empty index. `projects` is the index of the project kind in the list of collected kinds.
    pub(super) fn new(projects: Option<usize>) -> Self {
        Self {
            projects,
            ..Self::default()
        }
    }

    /// Records a created or updated object, and returns the objects to reconcile.
    pub(super) fn put(&mut self, id: ObjectId, meta: PartialMeta, revision: i64) -> Vec<ObjectId> {
        let mut affected = match self.nodes.get(&id).map(|node| node.uid.clone()) {
            Some(uid) if uid != meta.uid => self.remove(&id, &uid),
            _ => Vec::new(),
        };
        let before = self.take(&id);
        let (stage, is_terminating_project) = (meta.stage(), meta.is_terminating_project());
        let PartialMeta {
            uid,
            owner_references: owners,
            ..
        } = meta;
        let became = |wanted: DeletionState| stage == wanted && before.as_ref().is_none_or(|b| b.stage != wanted);
        if became(DeletionState::WaitingForDependents) {
            affected.extend(self.dependents_of(&uid));
        }
        if let Some(before) = before.as_ref().filter(|b| b.owners != owners) {
            affected.extend(self.waiting_owners(&before.owners));
        }
        let is_tracked = is_terminating_project
            || !owners.is_empty()
            || matches!(
                stage,
                DeletionState::WaitingForDependents | DeletionState::OrphaningDependents
            );
        if !is_tracked {
            return affected;
        }
        if before.is_none_or(|b| b.owners != owners || b.stage != stage) {
            affected.push(id.clone());
        }
        for owner in &owners {
            let dependents = self.dependents.entry(owner.uid.clone()).or_default();
            dependents.insert(id.clone());
        }
        if stage == DeletionState::WaitingForDependents {
            self.waiting.insert(uid.clone(), id.clone());
        }
        let node = Node {
            uid,
            stage,
            owners,
            revision,
        };
        self.nodes.insert(id, node);
        affected
    }

    /// Records a deleted object, and returns the objects to reconcile.
    pub(super) fn remove(&mut self, id: &ObjectId, uid: &str) -> Vec<ObjectId> {
        let node = self.take(id);
        let mut affected: Vec<ObjectId> = self.dependents_of(uid).collect();
        if let Some(node) = node {
            affected.extend(self.waiting_owners(&node.owners));
        }
        affected.extend(self.terminating_project_of(id));
        affected
    }

    /// Returns all tracked objects.
    pub(super) fn all(&self) -> impl Iterator<Item = &ObjectId> {
        self.nodes.keys()
    }

    /// Returns the index's view of an object, or `None` if it is not tracked.
    pub(super) fn node_info(&self, id: &ObjectId) -> Option<NodeInfo> {
        let node = self.nodes.get(id)?;
        let dependents = || self.dependents.get(&node.uid).into_iter().flatten();
        // A self-reference does not block deletion.
        let nodes = || dependents().filter(|d| *d != id).filter_map(|d| self.nodes.get(d));
        let blocks = |d: &Node| d.owners.iter().any(|o| o.uid == node.uid && o.blocks());
        Some(NodeInfo {
            uid: node.uid.clone(),
            stage: node.stage,
            revision: node.revision,
            has_dependents: dependents().next().is_some(),
            is_blocked: nodes().any(blocks),
            in_cycle: nodes().any(|d| d.stage == DeletionState::WaitingForDependents),
            dependents: match node.stage {
                DeletionState::OrphaningDependents => dependents().cloned().collect(),
                _ => Vec::new(),
            },
        })
    }

    /// Returns the project that contains the object, if that project is terminating.
    fn terminating_project_of(&self, id: &ObjectId) -> Option<ObjectId> {
        let project = ObjectId {
            kind: self.projects?,
            namespace: String::new(),
            name: project_of_namespace(&id.namespace)?.to_owned(),
        };
        let node = self.nodes.get(&project)?;
        (node.stage != DeletionState::Live).then_some(project)
    }

    fn dependents_of(&self, uid: &str) -> impl Iterator<Item = ObjectId> + use<'_> {
        self.dependents.get(uid).into_iter().flatten().cloned()
    }

    fn waiting_owners<'a>(&'a self, owners: &'a [OwnerReference]) -> impl Iterator<Item = ObjectId> + use<'a> {
        owners.iter().filter_map(|o| self.waiting.get(&o.uid)).cloned()
    }

    fn take(&mut self, id: &ObjectId) -> Option<Node> {
        let node = self.nodes.remove(id)?;
        for owner in &node.owners {
            if let Some(dependents) = self.dependents.get_mut(&owner.uid) {
                dependents.remove(id);
                if dependents.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
        if self.waiting.get(&node.uid) == Some(id) {
            self.waiting.remove(&node.uid);
        }
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn id(name: &str) -> ObjectId {
        ObjectId {
            kind: 0,
            namespace: String::new(),
            name: name.to_owned(),
        }
    }

    /// Returns metadata whose UID is `name`. An owner with the suffix `!` has `blockOwnerDeletion` set.
    fn meta(name: &str, owners: &[&str], finalizers: &[&str]) -> PartialMeta {
        let reference = |owner: &&str| {
            let (owner, blocks) = owner.strip_suffix('!').map_or((*owner, false), |o| (o, true));
            json!({ "apiVersion": "v1", "kind": "K", "name": owner, "uid": owner, "blockOwnerDeletion": blocks })
        };
        let owners: Vec<_> = owners.iter().map(reference).collect();
        let mut meta = json!({ "uid": name, "ownerReferences": owners, "finalizers": finalizers });
        if !finalizers.is_empty() {
            meta["deletionTimestamp"] = "now".into();
        }
        serde_json::from_value(meta).unwrap()
    }

    fn names(ids: Vec<ObjectId>) -> Vec<String> {
        let names: BTreeSet<String> = ids.into_iter().map(|i| i.name).collect();
        names.into_iter().collect()
    }

    #[test]
    fn deleting_untracked_owner_queues_its_dependents() {
        let mut graph = Graph::default();
        assert_eq!(names(graph.put(id("owner"), meta("owner", &[], &[]), 1)), [""; 0]);
        assert!(graph.node_info(&id("owner")).is_none());
        assert_eq!(names(graph.put(id("a"), meta("a", &["owner"], &[]), 2)), ["a"]);
        // The same metadata again, as after a status update.
        assert_eq!(names(graph.put(id("a"), meta("a", &["owner"], &[]), 3)), [""; 0]);
        assert_eq!(names(graph.remove(&id("owner"), "owner")), ["a"]);
        assert_eq!(names(graph.remove(&id("a"), "a")), [""; 0]);
        assert!(graph.nodes.is_empty() && graph.dependents.is_empty() && graph.waiting.is_empty());
    }

    #[test]
    fn waiting_owner_is_queued_when_dependent_is_deleted_or_unblocks() {
        let mut graph = Graph::default();
        graph.put(id("a"), meta("a", &["owner!"], &[]), 1);
        graph.put(id("b"), meta("b", &["owner!"], &[]), 2);
        graph.put(id("c"), meta("c", &["owner"], &[]), 3);
        let waits = meta("owner", &[], &["foregroundDeletion"]);
        assert_eq!(names(graph.put(id("owner"), waits, 4)), ["a", "b", "c", "owner"]);
        assert!(graph.node_info(&id("owner")).unwrap().is_blocked);
        assert_eq!(names(graph.remove(&id("a"), "a")), ["owner"]);
        assert!(graph.node_info(&id("owner")).unwrap().is_blocked);
        assert_eq!(names(graph.put(id("b"), meta("b", &["owner"], &[]), 5)), ["b", "owner"]);
        let info = graph.node_info(&id("owner")).unwrap();
        assert!(!info.is_blocked && info.has_dependents && info.revision == 4);
    }

    #[test]
    fn dependents_to_orphan_are_listed_and_cycles_are_detected() {
        let mut graph = Graph::default();
        graph.put(id("a"), meta("a", &["b!"], &["foregroundDeletion"]), 1);
        graph.put(id("b"), meta("b", &["a!"], &[]), 2);
        assert!(graph.node_info(&id("b")).unwrap().in_cycle);
        assert!(!graph.node_info(&id("a")).unwrap().in_cycle);
        graph.put(id("b"), meta("b", &["a!"], &["orphan"]), 3);
        assert_eq!(names(graph.node_info(&id("b")).unwrap().dependents), ["a"]);
    }

    #[test]
    fn terminating_project_is_queued_when_its_contents_are_deleted() {
        let mut graph = Graph::new(Some(0));
        let inside = |name: &str| ObjectId {
            kind: 1,
            namespace: "p-shop".to_owned(),
            name: name.to_owned(),
        };
        for name in ["a", "b"] {
            assert_eq!(names(graph.put(inside(name), meta(name, &[], &[]), 1)), [""; 0]);
        }
        assert_eq!(
            names(graph.remove(&inside("a"), "a")),
            [""; 0],
            "the project is not terminating"
        );
        let terminating = meta("shop", &[], &[FINALIZER_CONTENTS]);
        assert_eq!(names(graph.put(id("shop"), terminating, 2)), ["shop"]);
        assert_eq!(names(graph.remove(&inside("b"), "b")), ["shop"]);
        graph.remove(&id("shop"), "shop");
        assert!(graph.nodes.is_empty());
    }

    #[test]
    fn recreated_owner_does_not_inherit_dependents() {
        let mut graph = Graph::default();
        graph.put(id("owner"), meta("old", &["x"], &[]), 1);
        graph.put(id("a"), meta("a", &["old"], &[]), 2);
        assert_eq!(
            names(graph.put(id("owner"), meta("new", &["x"], &[]), 3)),
            ["a", "owner"]
        );
        assert!(!graph.node_info(&id("owner")).unwrap().has_dependents);
    }
}
