//! Field management: `metadata.managedFields`, and how updates and server-side apply change it.
//!
//! An update takes ownership of the fields that it changes. An apply states its manager's complete intent: a field that
//! it no longer lists is removed unless another manager owns it, and changing a field that another manager owns is a
//! conflict.

use super::set::{FieldSet, PathElement};
use super::typed::{compare, fields_of, merge, remove, with_containers};
use crate::kind::schema::SchemaNode;
use hanse_api::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of update managers. The oldest ones beyond it are merged (as in Kubernetes).
const MAX_UPDATERS: usize = 10;
/// Name of the manager into which old ones are merged.
const ANCIENT_CHANGES_MANAGER: &str = "ancient-changes";
/// Manager of the fields that an object had before tracking began.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Kind of write that a manager performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

/// Identity of a field manager.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Manager {
    pub(crate) operation: Operation,
    pub(crate) name: String,
    /// API group and version of its writes.
    pub(crate) version: String,
    /// `status`, or empty.
    pub(crate) subresource: String,
}

impl fmt::Display for Manager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.name)?;
        if !self.subresource.is_empty() {
            write!(f, " with subresource {:?}", self.subresource)?;
        }
        match self.operation {
            Operation::Apply => Ok(()),
            Operation::Update => write!(f, " using {}", self.version),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ManagerEntry {
    set: FieldSet,
    /// Time of the last change in its wire format, or empty if unknown.
    time: String,
}

/// The fields that each manager owns in one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ManagedFields(BTreeMap<Manager, ManagerEntry>);

/// A field that another manager owns with a different value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conflict {
    pub(crate) manager: Manager,
    pub(crate) path: String,
}

/// Context of a write.
#[derive(Clone, Debug)]
pub(crate) struct WriteContext<'a> {
    /// Schema of the object.
    pub(crate) node: &'a SchemaNode,
    /// Fields that the endpoint does not write.
    pub(crate) ignored: FieldSet,
    pub(crate) now: Timestamp,
}

/// Returns the fields that are never managed.
fn unmanaged() -> FieldSet {
    let meta = |name| ["metadata", name];
    let names = [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
        "managedFields",
    ];
    // `metadata` itself is unmanaged too, but its other fields can be managed.
    let mut set = FieldSet::from_paths(&[&["apiVersion"], &["kind"]]);
    for name in names {
        set = set.union(&FieldSet::from_paths(&[&meta(name)]));
    }
    set
}

/// Returns `set` without the fields that are never managed.
fn strip_unmanaged(set: &FieldSet) -> FieldSet {
    let mut managed = set.recursive_difference(&unmanaged());
    managed.members.remove(&PathElement::field("metadata"));
    managed
}

impl ManagedFields {
    /// Decodes `metadata.managedFields`. Returns `None` if it is malformed.
    pub(crate) fn decode(entries: &Value) -> Option<Self> {
        let mut managed = Self::default();
        for entry in entries.as_array()? {
            let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
            let operation = match entry["operation"].as_str()? {
                "Apply" => Operation::Apply,
                "Update" => Operation::Update,
                _ => return None,
            };
            let manager = Manager {
                operation,
                name: text("manager"),
                version: text("apiVersion"),
                subresource: text("subresource"),
            };
            let fields = ManagerEntry {
                set: FieldSet::decode(&entry["fieldsV1"])?,
                time: text("time"),
            };
            managed.0.insert(manager, fields);
        }
        Some(managed)
    }

    /// Encodes `metadata.managedFields`, in Kubernetes' order.
    pub(crate) fn encode(&self) -> Value {
        let mut entries: Vec<(&Manager, &ManagerEntry)> = self.0.iter().collect();
        entries.sort_by_key(|(m, f)| (m.operation, &f.time, &m.name, &m.version, &m.subresource));
        let entry = |(manager, fields): (&Manager, &ManagerEntry)| {
            let mut entry = json!({
                "manager": manager.name,
                "operation": format!("{:?}", manager.operation),
                "apiVersion": manager.version,
                "fieldsType": "FieldsV1",
                "fieldsV1": fields.set.encode(),
            });
            if !fields.time.is_empty() {
                entry["time"] = fields.time.as_str().into();
            }
            if !manager.subresource.is_empty() {
                entry["subresource"] = manager.subresource.as_str().into();
            }
            entry
        };
        Value::Array(entries.into_iter().map(entry).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if both have the same managers and fields, ignoring timestamps.
    pub(crate) fn same_fields(&self, other: &Self) -> bool {
        self.0.len() == other.0.len()
            && self
                .0
                .iter()
                .all(|(manager, fields)| other.0.get(manager).is_some_and(|f| f.set == fields.set))
    }

    fn remove_owned_fields(&mut self, manager: &Manager, removed: &FieldSet) {
        if let Some(fields) = self.0.get_mut(manager) {
            fields.set = fields.set.difference(removed);
        }
    }

    fn drop_empty(&mut self) {
        self.0.retain(|_, fields| !fields.set.is_empty());
    }

    /// Returns the managers other than `except` that own fields in `written`, with those fields.
    fn owners_of(&self, written: &FieldSet, except: Option<&Manager>) -> Vec<(Manager, FieldSet)> {
        let owned = |(manager, fields): (&Manager, &ManagerEntry)| {
            let set = fields.set.intersection(written);
            (Some(manager) != except && !set.is_empty()).then(|| (manager.clone(), set))
        };
        self.0.iter().filter_map(owned).collect()
    }

    fn release(&mut self, conflicts: &[(Manager, FieldSet)], removed: &FieldSet) {
        for (manager, set) in conflicts {
            self.remove_owned_fields(manager, set);
        }
        for fields in self.0.values_mut() {
            fields.set = fields.set.difference(removed);
        }
    }

    /// Records an update by `manager` from `live` to `new`. Neither may contain `managedFields`.
    pub(crate) fn record_update(
        mut self,
        context: &WriteContext<'_>,
        live: &Value,
        new: &Value,
        manager: &Manager,
    ) -> Self {
        let difference = compare(context.node, live, new);
        let written = difference.written().recursive_difference(&context.ignored);
        let conflicts = self.owners_of(&written, None);
        self.release(&conflicts, &difference.removed.recursive_difference(&context.ignored));

        let owned = strip_unmanaged(&written);
        if !owned.is_empty() {
            let fields = self.0.entry(manager.clone()).or_default();
            fields.set = std::mem::take(&mut fields.set).union(&owned);
            fields.time = context.now.to_string();
        }

        self.drop_empty();
        self.cap_updaters();
        self
    }

    /// Applies `config` to `live` as `manager`. Returns the new object, or `None` if it is unchanged, and the new
    /// managed fields. Neither input may contain `managedFields`.
    pub(crate) fn apply(
        mut self,
        context: &WriteContext<'_>,
        live: &Value,
        config: &Value,
        manager: &Manager,
        force: bool,
    ) -> Result<(Option<Value>, Self), Vec<Conflict>> {
        if self.is_empty() && live.get("metadata").is_some() {
            let before = Manager {
                operation: Operation::Update,
                name: BEFORE_FIRST_APPLY.into(),
                ..manager.clone()
            };
            self = self.record_update(context, &json!({}), live, &before);
        }

        let merged = merge(context.node, live, config);
        // Keep unmanaged fields such as the name in the set until after pruning, so that everything in `config`
        // survives.
        let set = fields_of(context.node, config).recursive_difference(&context.ignored);
        let time = self.0.get(manager).map(|last| last.time.clone()).unwrap_or_default();
        let last = self.0.insert(manager.clone(), ManagerEntry { set, time });

        let new = match &last {
            Some(last) => self.prune(context.node, &merged, &last.set),
            None => merged,
        };
        if let Some(entry) = self.0.get_mut(manager) {
            entry.set = strip_unmanaged(&entry.set);
        }

        let difference = compare(context.node, live, &new);
        let written = difference.written().recursive_difference(&context.ignored);
        let conflicts = self.owners_of(&written, Some(manager));
        if !force && !conflicts.is_empty() {
            let mut errors = Vec::new();
            for (owner, set) in conflicts {
                for path in set.paths() {
                    errors.push(Conflict {
                        manager: owner.clone(),
                        path,
                    });
                }
            }
            return Err(errors);
        }

        self.release(&conflicts, &difference.removed.recursive_difference(&context.ignored));
        self.drop_empty();

        if difference.is_empty() {
            return Ok((None, self));
        }
        if let Some(entry) = self.0.get_mut(manager) {
            entry.time = context.now.to_string();
        }
        Ok((Some(new), self))
    }

    /// Removes the fields that the manager applied last time and that no manager owns now.
    fn prune(&self, node: &SchemaNode, merged: &Value, last: &FieldSet) -> Value {
        let empty = || json!({});
        let all_fields = |value: &Value| with_containers(node, &fields_of(node, value));
        let last = with_containers(node, last);

        let owned = self
            .0
            .values()
            .fold(FieldSet::default(), |all, fields| all.union(&fields.set));
        let owned = with_containers(node, &owned);

        let all = all_fields(merged);
        let without_last = remove(node, merged, &last).unwrap_or_else(empty);
        let unowned = all.difference(&all_fields(&without_last).union(&owned));
        let without_unowned = remove(node, merged, &unowned).unwrap_or_else(empty);
        let removed = all.difference(&all_fields(&without_unowned)).intersection(&last);
        remove(node, merged, &removed).unwrap_or_else(empty)
    }

    /// Merges the oldest update managers to stay within `MAX_UPDATERS`.
    fn cap_updaters(&mut self) {
        let mut updaters: Vec<(String, Manager)> = self
            .0
            .iter()
            .filter(|(manager, _)| manager.operation == Operation::Update && manager.subresource.is_empty())
            .map(|(manager, entry)| (entry.time.clone(), manager.clone()))
            .collect();
        if updaters.len() <= MAX_UPDATERS {
            return;
        }

        updaters.sort();
        // One more than the excess, because the merged entry is an updater too.
        let surplus = updaters.len() - MAX_UPDATERS + 1;
        let mut ancient = ManagerEntry::default();
        for (_, manager) in updaters.iter().take(surplus) {
            if let Some(fields) = self.0.remove(manager) {
                ancient.set = ancient.set.union(&fields.set);
                ancient.time = fields.time;
            }
        }

        if let Some((_, last)) = updaters.get(surplus - 1) {
            let manager = Manager {
                name: ANCIENT_CHANGES_MANAGER.into(),
                ..last.clone()
            };
            self.0.insert(manager, ancient);
        }
    }
}

#[cfg(test)]
mod model;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::schema::{self, compile};
    use crate::testing;

    fn context(node: &SchemaNode, second: i64) -> WriteContext<'_> {
        WriteContext {
            node,
            ignored: FieldSet::default(),
            now: Timestamp::from_millis(second * 1000),
        }
    }

    fn manager(operation: Operation, name: &str) -> Manager {
        Manager {
            operation,
            name: name.into(),
            version: "g/v1".into(),
            subresource: String::new(),
        }
    }

    fn project() -> &'static SchemaNode {
        &schema::for_kind(&testing::PROJECT).root
    }

    fn object(spec: Value, labels: Value) -> Value {
        json!({ "metadata": { "name": "a", "labels": labels }, "spec": spec })
    }

    #[test]
    fn two_managers_share_an_object() {
        let node = project();
        let ann = manager(Operation::Apply, "ann");
        let bob = manager(Operation::Apply, "bob");
        let first = object(json!({ "displayName": "A" }), json!({ "x": "1" }));
        let (live, managed) = ManagedFields::default()
            .apply(&context(node, 1), &json!({}), &first, &ann, false)
            .unwrap();
        let live = live.unwrap();
        // Applying the same value shares ownership. A different value is a conflict.
        let same = object(json!({ "displayName": "A" }), json!({ "y": "2" }));
        let (live, managed) = managed.apply(&context(node, 2), &live, &same, &bob, false).unwrap();
        let live = live.unwrap();
        let other = object(json!({ "displayName": "B" }), json!({ "y": "2" }));
        let conflicts = managed
            .clone()
            .apply(&context(node, 3), &live, &other, &bob, false)
            .unwrap_err();
        assert_eq!(conflicts.len(), 1);
        assert_eq!(
            (conflicts[0].manager.name.as_str(), conflicts[0].path.as_str()),
            ("ann", ".spec.displayName")
        );
        let (forced, managed) = managed.apply(&context(node, 4), &live, &other, &bob, true).unwrap();
        let forced = forced.unwrap();
        assert_eq!(forced["spec"]["displayName"], "B");
        // Ann no longer owns the display name, so omitting it keeps it. Her label is removed.
        let less = object(json!({}), json!({}));
        let (left, managed) = managed.apply(&context(node, 5), &forced, &less, &ann, false).unwrap();
        let left = left.unwrap();
        assert_eq!(left["spec"]["displayName"], "B");
        assert_eq!(left["metadata"]["labels"], json!({ "y": "2" }));
        // An apply that changes nothing returns `None`.
        let (again, _) = managed.apply(&context(node, 6), &left, &other, &bob, false).unwrap();
        assert_eq!(again, None);
    }

    /// Pruning the last label must not prune the rest of `metadata`.
    #[test]
    fn pruning_the_last_label_keeps_the_name() {
        let node = project();
        let ann = manager(Operation::Apply, "ann");
        let spec = json!({ "displayName": "A" });
        let labelled = object(spec.clone(), json!({ "x": "1" }));
        let (live, managed) = ManagedFields::default()
            .apply(&context(node, 1), &json!({}), &labelled, &ann, false)
            .unwrap();
        let mut live = live.unwrap();
        live["metadata"]["uid"] = "u".into();
        let bare = json!({ "metadata": { "name": "a" }, "spec": spec });
        let (left, managed) = managed.apply(&context(node, 2), &live, &bare, &ann, true).unwrap();
        assert_eq!(left.unwrap()["metadata"]["name"], "a");
        let entries = managed.encode();
        assert_eq!(entries[0]["fieldsV1"], json!({ "f:spec": { "f:displayName": {} } }));
    }

    #[test]
    fn updates_take_ownership_of_changed_fields() {
        let node = project();
        let ann = manager(Operation::Apply, "ann");
        let cli = manager(Operation::Update, "cli");
        let first = object(json!({ "displayName": "A" }), json!({}));
        let (live, managed) = ManagedFields::default()
            .apply(&context(node, 1), &json!({}), &first, &ann, false)
            .unwrap();
        let live = live.unwrap();
        let changed = object(json!({ "displayName": "B" }), json!({}));
        let managed = managed.record_update(&context(node, 2), &live, &changed, &cli);
        let entries = managed.encode();
        assert_eq!(entries[1]["fieldsV1"], json!({ "f:spec": { "f:displayName": {} } }));
        assert_eq!(entries[1]["time"], "1970-01-01T00:00:02Z");
        let conflicts = managed
            .apply(&context(node, 3), &changed, &first, &ann, false)
            .unwrap_err();
        assert_eq!(conflicts[0].manager.to_string(), "\"cli\" using g/v1");
    }

    #[test]
    fn preexisting_fields_belong_to_before_first_apply() {
        let live = object(json!({ "displayName": "A" }), json!({}));
        let ann = manager(Operation::Apply, "ann");
        let other = object(json!({ "displayName": "B" }), json!({}));
        let conflicts = ManagedFields::default()
            .apply(&context(project(), 1), &live, &other, &ann, false)
            .unwrap_err();
        assert_eq!(conflicts[0].manager.name, BEFORE_FIRST_APPLY);
    }

    #[test]
    fn oldest_updaters_are_merged() {
        let node = compile(&json!({ "type": "object", "additionalProperties": { "type": "string" } }));
        let mut managed = ManagedFields::default();
        for i in 0..15 {
            let new = json!({ format!("k{i}"): "v" });
            managed = managed.record_update(
                &context(&node, i),
                &json!({}),
                &new,
                &manager(Operation::Update, &format!("m{i}")),
            );
        }
        let entries = managed.encode();
        assert_eq!(entries.as_array().unwrap().len(), MAX_UPDATERS);
        assert_eq!(entries[0]["manager"], ANCIENT_CHANGES_MANAGER);
        assert!(entries[0]["fieldsV1"].get("f:k0").is_some());
        assert_eq!(ManagedFields::decode(&entries), Some(managed));
    }
}
