//! The ownership graph, which is the garbage collector's cache.
//!
//! Tracks objects that have owner references, owners that wait for their dependents, and projects that wait for their
//! contents to be deleted. Of all other objects it keeps only what a dependent needs to know. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use hanse_api::kinds::{DELETED_PROJECTS, FINALIZER_CONTENTS, KindName, PROJECTS};
use hanse_api::name::project_of_namespace;
use hanse_api::ownership::{DeletionState, OwnerReference, OwnerState, may_wait_for};
use hanse_controller::{Cache, Delta, Handlers};
use hanse_state::objects::ObjectKey;
use serde::Deserialize;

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
    /// Returns the object's deletion state.
    pub(super) fn state(&self) -> DeletionState {
        let finalizers = self.finalizers.iter().map(String::as_str);
        DeletionState::new(self.deletion_timestamp.is_some(), finalizers)
    }

    /// Returns what the object's dependents need to know about it.
    pub(super) fn identity(&self) -> Identity {
        Identity {
            uid: self.uid.clone(),
            state: self.state(),
        }
    }

    /// Returns true for a terminating project that waits for its contents to be deleted.
    fn is_terminating_project(&self) -> bool {
        self.deletion_timestamp.is_some() && self.finalizers.iter().any(|f| f == FINALIZER_CONTENTS)
    }

    /// Returns true if the object belongs in the graph.
    fn is_tracked(&self) -> bool {
        self.is_terminating_project() || !self.owner_references.is_empty() || needs_all_dependents(self.state())
    }
}

/// Returns true if an object in `state` can be reconciled only with the complete set of its dependents.
fn needs_all_dependents(state: DeletionState) -> bool {
    matches!(
        state,
        DeletionState::WaitingForDependents | DeletionState::OrphaningDependents
    )
}

/// Returns true if `reference` has the kind and name of `owner`. The API server authorizes a blocking reference by
/// those, so the UID alone must not block.
fn refers_to(reference: &OwnerReference, owner: &ObjectKey) -> bool {
    reference.group_version() == (owner.kind.group, owner.kind.version)
        && reference.kind == owner.kind.kind
        && reference.name == owner.name
}

/// Decodes the metadata that the graph needs. Objects that cannot be decoded are never collected.
fn decode_metadata(delta: &Delta) -> Option<PartialMeta> {
    match hanse_api::json::from_slice::<PartialObject>(&delta.value) {
        Ok(object) => Some(object.metadata),
        Err(error) => {
            tracing::warn!(%error, object = %delta.key, "cannot decode a stored object; it will not be collected");
            None
        }
    }
}

/// The UID and deletion state of an object that may be an owner.
#[derive(Debug)]
pub(super) struct Identity {
    uid: String,
    state: DeletionState,
}

impl Identity {
    /// Returns the state of the owner of `reference`, which has this object's kind and name.
    pub(super) fn owner_state(&self, reference: &OwnerReference) -> OwnerState {
        match self.state {
            _ if self.uid != reference.uid => OwnerState::Absent,
            DeletionState::WaitingForDependents => OwnerState::WaitingForDependents,
            DeletionState::Live | DeletionState::OrphaningDependents | DeletionState::Terminating => {
                OwnerState::Present
            }
        }
    }
}

/// An owner reference, with the state of the owner if the graph has an object of that name.
pub(super) type KnownOwner = (OwnerReference, Option<OwnerState>);

#[derive(Debug)]
struct Node {
    uid: String,
    state: DeletionState,
    awaits_contents: bool,
    owners: Vec<OwnerReference>,
    revision: i64,
    /// Revision since which `owners` has not changed.
    owners_revision: i64,
}

/// The graph's view of an object that is to be reconciled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeInfo {
    pub(super) uid: String,
    pub(super) state: DeletionState,
    /// True for a terminating project whose contents must be deleted.
    pub(super) awaits_contents: bool,
    /// False if the object needs all its dependents and the graph has not yet caught up with its latest change.
    pub(super) has_all_dependents: bool,
    pub(super) has_dependents: bool,
    pub(super) is_blocked: bool,
    pub(super) in_cycle: bool,
    /// Dependents whose owner references must be removed. Empty unless the object is orphaning them.
    pub(super) dependents: Vec<ObjectKey>,
}

/// Ownership graph. Its size is proportional to the number of objects, and independent of their sizes.
#[derive(Debug, Default)]
pub struct Graph {
    /// The collected kinds.
    kinds: Vec<KindName>,
    /// Revision up to which the events of all kinds are known to have been applied.
    synced_revision: i64,
    /// All objects that can be decoded.
    identities: BTreeMap<ObjectKey, Identity>,
    nodes: BTreeMap<ObjectKey, Node>,
    /// Dependents, keyed by the owner's UID.
    dependents: HashMap<String, BTreeSet<ObjectKey>>,
    /// Owners that wait for their dependents, keyed by UID.
    waiting: HashMap<String, ObjectKey>,
}

impl Cache for Graph {
    /// An object to reconcile.
    type Change = ObjectKey;

    const NEEDS_SYNC: bool = true;

    fn handlers(&self) -> Handlers<Self> {
        let handle = |graph: &mut Self, delta: &Delta| {
            let key = delta.key.key(delta.kind);
            match decode_metadata(delta) {
                meta if delta.is_deleted => graph.remove(&key, &meta.unwrap_or_default().uid),
                Some(meta) => graph.put(key, meta, delta.revision),
                None => {
                    graph.identities.remove(&key);
                    Vec::new()
                }
            }
        };
        let kinds = self.kinds.iter();
        kinds.fold(Handlers::default(), |handlers, kind| handlers.on(*kind, handle))
    }

    fn inherit(&mut self, old: &mut Self) {
        self.kinds.clone_from(&old.kinds);
    }

    fn on_synced(&mut self, revision: i64) {
        self.synced_revision = self.synced_revision.max(revision);
    }
}

impl Graph {
    /// Creates an empty graph of `kinds`.
    pub(super) fn new(kinds: Vec<KindName>) -> Self {
        Self {
            kinds,
            ..Self::default()
        }
    }

    /// Records a created or updated object, and returns the objects to reconcile.
    fn put(&mut self, key: ObjectKey, meta: PartialMeta, revision: i64) -> Vec<ObjectKey> {
        let mut affected = match self.nodes.get(&key).map(|node| node.uid.clone()) {
            Some(uid) if uid != meta.uid => self.remove(&key, &uid),
            _ => Vec::new(),
        };
        self.identities.insert(key.clone(), meta.identity());
        let before = self.take(&key);

        let state = meta.state();
        let is_tracked = meta.is_tracked();
        let awaits_contents = [PROJECTS, DELETED_PROJECTS].contains(&key.kind) && meta.is_terminating_project();
        let PartialMeta {
            uid,
            owner_references: owners,
            ..
        } = meta;

        let became = |wanted: DeletionState| state == wanted && before.as_ref().is_none_or(|b| b.state != wanted);
        if became(DeletionState::WaitingForDependents) {
            affected.extend(self.dependents_of(&uid));
        }
        if let Some(before) = before.as_ref().filter(|b| b.owners != owners) {
            affected.extend(self.waiting_owners(&before.owners));
        }
        if !is_tracked {
            return affected;
        }

        let with_same_owners = before.as_ref().filter(|b| b.owners == owners);
        let owners_revision = with_same_owners.map_or(revision, |b| b.owners_revision);
        if before.is_none_or(|b| b.owners != owners || b.state != state) {
            affected.push(key.clone());
        }

        for owner in &owners {
            let dependents = self.dependents.entry(owner.uid.clone()).or_default();
            dependents.insert(key.clone());
        }
        if state == DeletionState::WaitingForDependents {
            self.waiting.insert(uid.clone(), key.clone());
        }
        let node = Node {
            uid,
            state,
            awaits_contents,
            owners,
            revision,
            owners_revision,
        };
        self.nodes.insert(key, node);
        affected
    }

    /// Records a deleted object, and returns the objects to reconcile.
    fn remove(&mut self, key: &ObjectKey, uid: &str) -> Vec<ObjectKey> {
        self.identities.remove(key);
        let node = self.take(key);
        let mut affected: Vec<ObjectKey> = self.dependents_of(uid).collect();
        if let Some(node) = node {
            affected.extend(self.waiting_owners(&node.owners));
        }
        affected.extend(self.terminating_project_of(key));
        affected
    }

    /// Returns all tracked objects.
    pub(super) fn all(&self) -> impl Iterator<Item = &ObjectKey> {
        self.nodes.keys()
    }

    /// Returns the graph's view of an object, or `None` if it is not tracked.
    pub(super) fn node_info(&self, key: &ObjectKey) -> Option<NodeInfo> {
        let node = self.nodes.get(key)?;
        let dependents = || self.dependents.get(&node.uid).into_iter().flatten();
        // A self-reference does not block deletion.
        let is_awaited = |d: &&ObjectKey| *d != key && may_wait_for(&key.kind, &key.namespace, &d.namespace);
        let nodes = || dependents().filter(is_awaited).filter_map(|d| self.nodes.get(d));
        let blocks = |d: &Node| {
            d.owners
                .iter()
                .any(|o| o.uid == node.uid && o.blocks() && refers_to(o, key))
        };

        Some(NodeInfo {
            uid: node.uid.clone(),
            state: node.state,
            awaits_contents: node.awaits_contents,
            has_all_dependents: !needs_all_dependents(node.state) || node.revision <= self.synced_revision,
            has_dependents: dependents().next().is_some(),
            is_blocked: nodes().any(blocks),
            in_cycle: nodes().any(|d| d.state == DeletionState::WaitingForDependents),
            dependents: match node.state {
                DeletionState::OrphaningDependents => dependents().cloned().collect(),
                _ => Vec::new(),
            },
        })
    }

    /// Returns the owners of a tracked object. `locate` returns the key that a reference names.
    ///
    /// Returns `None` if the graph has another UID for a name, and may only be lagging behind the reference.
    pub(super) fn owners(
        &self,
        key: &ObjectKey,
        locate: impl Fn(&OwnerReference) -> Option<ObjectKey>,
    ) -> Option<Vec<KnownOwner>> {
        let node = self.nodes.get(key)?;
        let mut owners = Vec::new();
        for reference in &node.owners {
            let identity = locate(reference).and_then(|owner| self.identities.get(&owner));
            let state = identity.map(|identity| identity.owner_state(reference));
            if state == Some(OwnerState::Absent) && node.owners_revision > self.synced_revision {
                return None;
            }
            owners.push((reference.clone(), state));
        }
        Some(owners)
    }

    /// Returns the project that contains the object, if that project is terminating.
    fn terminating_project_of(&self, key: &ObjectKey) -> Option<ObjectKey> {
        let name = project_of_namespace(&key.namespace)?;
        let keys = [DELETED_PROJECTS, PROJECTS].map(|kind| ObjectKey::new(&kind, "", name));
        keys.into_iter().find(|key| {
            self.nodes
                .get(key)
                .is_some_and(|node| node.state != DeletionState::Live)
        })
    }

    fn dependents_of(&self, uid: &str) -> impl Iterator<Item = ObjectKey> + use<'_> {
        self.dependents.get(uid).into_iter().flatten().cloned()
    }

    fn waiting_owners<'a>(&'a self, owners: &'a [OwnerReference]) -> impl Iterator<Item = ObjectKey> + use<'a> {
        owners.iter().filter_map(|o| self.waiting.get(&o.uid)).cloned()
    }

    fn take(&mut self, key: &ObjectKey) -> Option<Node> {
        let node = self.nodes.remove(key)?;
        for owner in &node.owners {
            if let Some(dependents) = self.dependents.get_mut(&owner.uid) {
                dependents.remove(key);
                if dependents.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
        if self.waiting.get(&node.uid) == Some(key) {
            self.waiting.remove(&node.uid);
        }
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::PROJECT_SECRETS;
    use serde_json::json;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(&PROJECTS, "", name)
    }

    /// Returns metadata whose UID is `name`. An owner with the suffix `!` has `blockOwnerDeletion` set.
    fn meta(name: &str, owners: &[&str], finalizers: &[&str]) -> PartialMeta {
        let reference = |owner: &&str| {
            let (owner, blocks) = owner.strip_suffix('!').map_or((*owner, false), |o| (o, true));
            json!({
                "apiVersion": PROJECTS.api_version(), "kind": PROJECTS.kind, "name": owner, "uid": owner,
                "blockOwnerDeletion": blocks,
            })
        };
        let owners: Vec<_> = owners.iter().map(reference).collect();
        let mut meta = json!({ "uid": name, "ownerReferences": owners, "finalizers": finalizers });
        if !finalizers.is_empty() {
            meta["deletionTimestamp"] = "now".into();
        }
        serde_json::from_value(meta).unwrap()
    }

    fn names(keys: Vec<ObjectKey>) -> Vec<String> {
        let names: BTreeSet<String> = keys.into_iter().map(|i| i.name).collect();
        names.into_iter().collect()
    }

    #[test]
    fn deleting_untracked_owner_queues_its_dependents() {
        let mut graph = Graph::default();
        assert_eq!(names(graph.put(key("owner"), meta("owner", &[], &[]), 1)), [""; 0]);
        assert!(graph.node_info(&key("owner")).is_none());
        assert_eq!(names(graph.put(key("a"), meta("a", &["owner"], &[]), 2)), ["a"]);
        // The same metadata again, as after a status update.
        assert_eq!(names(graph.put(key("a"), meta("a", &["owner"], &[]), 3)), [""; 0]);
        assert_eq!(names(graph.remove(&key("owner"), "owner")), ["a"]);
        assert_eq!(names(graph.remove(&key("a"), "a")), [""; 0]);
        assert!(graph.nodes.is_empty() && graph.dependents.is_empty() && graph.waiting.is_empty());
    }

    #[test]
    fn waiting_owner_is_queued_when_dependent_is_deleted_or_unblocks() {
        let mut graph = Graph::default();
        graph.put(key("a"), meta("a", &["owner!"], &[]), 1);
        graph.put(key("b"), meta("b", &["owner!"], &[]), 2);
        graph.put(key("c"), meta("c", &["owner"], &[]), 3);
        let waits = meta("owner", &[], &["foregroundDeletion"]);
        assert_eq!(names(graph.put(key("owner"), waits, 4)), ["a", "b", "c", "owner"]);
        assert!(graph.node_info(&key("owner")).unwrap().is_blocked);
        assert_eq!(names(graph.remove(&key("a"), "a")), ["owner"]);
        assert!(graph.node_info(&key("owner")).unwrap().is_blocked);
        assert_eq!(
            names(graph.put(key("b"), meta("b", &["owner"], &[]), 5)),
            ["b", "owner"]
        );
        let info = graph.node_info(&key("owner")).unwrap();
        assert!(!info.is_blocked && info.has_dependents && !info.has_all_dependents);
    }

    #[test]
    fn reference_with_only_the_uid_of_an_owner_does_not_block_it() {
        let forgeries: [fn(&mut OwnerReference); 3] = [
            |reference| reference.api_version = "example.com/v1".to_owned(),
            |reference| reference.kind = "Unknown".to_owned(),
            |reference| reference.name = "own".to_owned(),
        ];
        for forge in forgeries {
            let mut dependent = meta("a", &["owner!"], &[]);
            forge(&mut dependent.owner_references[0]);

            let mut graph = Graph::default();
            graph.put(key("a"), dependent, 1);
            graph.put(key("owner"), meta("owner", &[], &["foregroundDeletion"]), 2);
            assert!(!graph.node_info(&key("owner")).unwrap().is_blocked);
        }
    }

    #[test]
    fn dependents_to_orphan_are_listed_and_cycles_are_detected() {
        let mut graph = Graph::default();
        graph.put(key("a"), meta("a", &["b!"], &["foregroundDeletion"]), 1);
        graph.put(key("b"), meta("b", &["a!"], &[]), 2);
        assert!(graph.node_info(&key("b")).unwrap().in_cycle);
        assert!(!graph.node_info(&key("a")).unwrap().in_cycle);
        graph.put(key("b"), meta("b", &["a!"], &["orphan"]), 3);
        assert_eq!(names(graph.node_info(&key("b")).unwrap().dependents), ["a"]);
    }

    #[test]
    fn terminating_project_is_queued_when_its_contents_are_deleted() {
        let mut graph = Graph::default();
        let inside = |name: &str| ObjectKey::new(&PROJECT_SECRETS, "p-shop", name);
        for name in ["a", "b"] {
            assert_eq!(names(graph.put(inside(name), meta(name, &[], &[]), 1)), [""; 0]);
        }
        assert_eq!(
            names(graph.remove(&inside("a"), "a")),
            [""; 0],
            "the project is not terminating"
        );
        let terminating = meta("shop", &[], &[FINALIZER_CONTENTS]);
        assert_eq!(names(graph.put(key("shop"), terminating, 2)), ["shop"]);
        assert_eq!(names(graph.remove(&inside("b"), "b")), ["shop"]);
        graph.remove(&key("shop"), "shop");
        assert!(graph.nodes.is_empty());
    }

    #[test]
    fn recreated_owner_does_not_inherit_dependents() {
        let mut graph = Graph::default();
        graph.put(key("owner"), meta("old", &["x"], &[]), 1);
        graph.put(key("a"), meta("a", &["old"], &[]), 2);
        assert_eq!(
            names(graph.put(key("owner"), meta("new", &["x"], &[]), 3)),
            ["a", "owner"]
        );
        assert!(!graph.node_info(&key("owner")).unwrap().has_dependents);
    }
}
