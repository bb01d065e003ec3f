//! Schema-aware operations on values: list their fields, compare, merge, and remove fields. Without a schema, maps are
//! granular and lists are atomic.

use super::set::{FieldSet, PathElement};
use crate::kind::schema::{ListType, SchemaNode};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

const ANY: &SchemaNode = &SchemaNode::Any;

/// Returns the schema of a map's field, and whether the schema declares that field.
fn field<'a>(node: &'a SchemaNode, key: &str) -> (&'a SchemaNode, bool) {
    match node {
        SchemaNode::Object(fields) => fields.get(key).map_or((ANY, false), |n| (n, true)),
        SchemaNode::Map(inner) => (inner, false),
        SchemaNode::Any | SchemaNode::Scalar | SchemaNode::List(..) | SchemaNode::Atomic(_) => (ANY, false),
    }
}

/// Returns the item schema and the items of an associative list with their path elements, or `None` for an atomic list.
fn items<'a, 'v>(node: &'a SchemaNode, list: &'v [Value]) -> Option<(&'a SchemaNode, Vec<(PathElement, &'v Value)>)> {
    let SchemaNode::List(inner, order) = node else {
        return None;
    };
    let element = |item: &Value| match order {
        ListType::Atomic => None,
        ListType::Set => Some(PathElement::Item(item.to_string())),
        ListType::Keys(keys) => {
            let part = |key: &String| item.get(key).map(|v| (key.clone(), v.clone()));
            let keys: Map<String, Value> = keys.iter().filter_map(part).collect();
            Some(PathElement::Keys(Value::Object(keys).to_string()))
        }
    };
    if *order == ListType::Atomic {
        return None;
    }
    let found = list.iter().filter_map(|item| Some((element(item)?, item))).collect();
    Some((inner, found))
}

/// Returns the path of the first duplicate item in an associative list.
pub(crate) fn duplicate_item(node: &SchemaNode, value: &Value) -> Option<String> {
    match value {
        Value::Object(map) => map
            .iter()
            .find_map(|(key, inner)| Some(format!(".{key}{}", duplicate_item(field(node, key).0, inner)?))),
        Value::Array(list) => {
            let (inner, found) = items(node, list)?;
            let mut seen = std::collections::BTreeSet::new();
            found.into_iter().find_map(|(element, item)| {
                let text = element.to_string();
                if seen.insert(element) {
                    duplicate_item(inner, item).map(|child| format!("{text}{child}"))
                } else {
                    Some(text)
                }
            })
        }
        _ => None,
    }
}

/// Returns the fields that `value` sets.
pub(crate) fn fields_of(node: &SchemaNode, value: &Value) -> FieldSet {
    let mut set = FieldSet::default();
    match value {
        _ if is_leaf(node, value) => {}
        Value::Object(map) => {
            for (key, inner) in map {
                let (child, declared) = field(node, key);
                let element = PathElement::field(key);
                let is_empty = inner.is_null() || inner.as_object().is_some_and(Map::is_empty);
                if is_empty || !declared || is_leaf(child, inner) {
                    set.members.insert(element.clone());
                }
                insert_child(&mut set, element, fields_of(child, inner));
            }
        }
        Value::Array(list) => {
            let (inner, all) = items(node, list).unwrap_or((ANY, Vec::new()));
            for (element, item) in all {
                set.members.insert(element.clone());
                insert_child(&mut set, element, fields_of(inner, item));
            }
        }
        _ => {}
    }
    set
}

fn insert_child(set: &mut FieldSet, element: PathElement, child: FieldSet) {
    if !child.is_empty() {
        set.children.insert(element, child);
    }
}

/// Returns true if a value is managed as a whole.
fn is_leaf(node: &SchemaNode, value: &Value) -> bool {
    match value {
        Value::Object(_) => matches!(node, SchemaNode::Atomic(_)),
        Value::Array(list) => items(node, list).is_none(),
        _ => true,
    }
}

/// Differences between two values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) added: FieldSet,
    pub(crate) modified: FieldSet,
    pub(crate) removed: FieldSet,
}

impl Comparison {
    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.modified.is_empty() && self.removed.is_empty()
    }

    /// Returns the fields that were added or modified.
    pub(crate) fn written(&self) -> FieldSet {
        self.modified.clone().union(&self.added)
    }

    fn insert_child(&mut self, element: &PathElement, child: Self) {
        insert_child(&mut self.added, element.clone(), child.added);
        insert_child(&mut self.modified, element.clone(), child.modified);
        insert_child(&mut self.removed, element.clone(), child.removed);
    }
}

/// Compares `old` with `new`.
pub(crate) fn compare(node: &SchemaNode, old: &Value, new: &Value) -> Comparison {
    if old.is_object() || new.is_object() {
        compare_objects(node, old, new)
    } else {
        compare_lists(node, old, new)
    }
}

/// Compares two values field by field. One that is not an object has no fields.
fn compare_objects(node: &SchemaNode, old: &Value, new: &Value) -> Comparison {
    let empty = Map::new();
    let old_fields = old.as_object().unwrap_or(&empty);
    let new_fields = new.as_object().unwrap_or(&empty);

    let mut keys: Vec<&String> = old_fields.keys().chain(new_fields.keys()).collect();
    keys.sort();
    keys.dedup();

    let mut comparison = Comparison::default();
    for key in keys {
        let (child, _) = field(node, key);
        let element = PathElement::field(key);
        compare_element(
            child,
            &element,
            old_fields.get(key),
            new_fields.get(key),
            &mut comparison,
        );
    }
    comparison
}

/// Compares two values item by item. One that is not an associative list has no items.
fn compare_lists(node: &SchemaNode, old: &Value, new: &Value) -> Comparison {
    let old_items = items_by_element(node, old);
    let new_items = items_by_element(node, new);
    let added = new_items.keys().filter(|element| !old_items.contains_key(*element));
    let inner = match node {
        SchemaNode::List(inner, _) => inner,
        _ => ANY,
    };

    let mut comparison = Comparison::default();
    for element in old_items.keys().chain(added) {
        compare_element(
            inner,
            element,
            old_items.get(element),
            new_items.get(element),
            &mut comparison,
        );
    }
    comparison
}

fn items_by_element(node: &SchemaNode, value: &Value) -> BTreeMap<PathElement, Value> {
    let Some((_, all)) = value.as_array().and_then(|list| items(node, list)) else {
        return BTreeMap::new();
    };
    all.into_iter().map(|(element, item)| (element, item.clone())).collect()
}

/// Compares the values at one element of two containers.
fn compare_element(
    node: &SchemaNode,
    element: &PathElement,
    old: Option<&Value>,
    new: Option<&Value>,
    comparison: &mut Comparison,
) {
    let empty = |value: Option<&Value>| match value {
        None | Some(Value::Null) => true,
        Some(Value::Object(map)) => map.is_empty(),
        Some(Value::Array(list)) => list.is_empty() && items(node, list).is_some(),
        Some(_) => false,
    };
    let leaf = |value: Option<&Value>| value.is_some_and(|v| is_leaf(node, v));
    let is_atomic = leaf(old) || leaf(new) || (empty(old) && empty(new));

    match (old, new) {
        (Some(old), Some(new)) if is_atomic && old != new => {
            comparison.modified.members.insert(element.clone());
        }
        (None, Some(_)) => {
            comparison.added.members.insert(element.clone());
        }
        (Some(_), None) => {
            comparison.removed.members.insert(element.clone());
        }
        _ => {}
    }

    if !is_atomic {
        let child = compare(node, old.unwrap_or(&Value::Null), new.unwrap_or(&Value::Null));
        comparison.insert_child(element, child);
    }
}

/// Merges `overlay` into `live`. Its values win, and fields that it omits are kept.
pub(crate) fn merge(node: &SchemaNode, live: &Value, overlay: &Value) -> Value {
    match (live, overlay) {
        _ if matches!(node, SchemaNode::Atomic(_)) => overlay.clone(),
        (Value::Object(live), Value::Object(overlay)) => {
            let mut merged = live.clone();
            for (key, value) in overlay {
                let new = match live.get(key) {
                    Some(old) => merge(field(node, key).0, old, value),
                    None => value.clone(),
                };
                merged.insert(key.clone(), new);
            }
            Value::Object(merged)
        }
        (Value::Array(live), Value::Array(overlay)) => match (items(node, live), items(node, overlay)) {
            (Some((inner, old)), Some((_, new))) => Value::Array(merge_items(inner, &old, &new)),
            _ => Value::Array(overlay.clone()),
        },
        (_, overlay) => overlay.clone(),
    }
}

/// Merges two associative lists. Items follow the order of `new`, and those only in `old` keep their relative
/// positions.
fn merge_items(node: &SchemaNode, old: &[(PathElement, &Value)], new: &[(PathElement, &Value)]) -> Vec<Value> {
    let in_old: BTreeMap<&PathElement, &Value> = old.iter().map(|(e, v)| (e, *v)).collect();
    let in_new: BTreeMap<&PathElement, &Value> = new.iter().map(|(e, v)| (e, *v)).collect();
    let mut shared = new.iter().map(|(e, _)| e).filter(|e| in_old.contains_key(e)).peekable();
    let mut left = old.iter().peekable();
    let mut right = new.iter().peekable();
    let mut merged = Vec::new();

    loop {
        if let Some((element, value)) = left.peek() {
            if !in_new.contains_key(element) {
                merged.push((*value).clone());
                left.next();
                continue;
            }
            // This item appears elsewhere in the new order and is emitted there.
            if right.peek().is_some_and(|(e, _)| e != element) && shared.peek().is_some_and(|s| *s != element) {
                left.next();
                continue;
            }
        }

        let Some((element, value)) = right.next() else { break };
        match in_old.get(element) {
            Some(old_value) => merged.push(merge(node, old_value, value)),
            None => merged.push((*value).clone()),
        }

        if left.peek().is_some_and(|(e, _)| e == element) {
            left.next();
        }
        if shared.peek() == Some(&element) {
            shared.next();
        }
    }
    merged
}

/// Returns `value` without the fields in `to_remove`, or `None` if a container becomes empty.
pub(crate) fn remove(node: &SchemaNode, value: &Value, to_remove: &FieldSet) -> Option<Value> {
    match value {
        Value::Object(map) => {
            let mut remaining = Map::new();
            for (key, inner) in map {
                let element = PathElement::field(key);
                if to_remove.members.contains(&element) {
                    continue;
                }
                let (schema, _) = field(node, key);
                let left = match to_remove.children.get(&element) {
                    Some(child) => remove(schema, inner, child),
                    None => Some(inner.clone()),
                };
                if let Some(left) = left {
                    remaining.insert(key.clone(), left);
                }
            }
            (!remaining.is_empty()).then_some(Value::Object(remaining))
        }
        Value::Array(list) => {
            let Some((inner, all)) = items(node, list) else {
                return Some(value.clone());
            };
            let remaining: Vec<Value> = all
                .into_iter()
                .filter(|(element, _)| !to_remove.members.contains(element))
                .filter_map(|(element, item)| match to_remove.children.get(&element) {
                    Some(child) => remove(inner, item, child),
                    None => Some(item.clone()),
                })
                .collect();
            (!remaining.is_empty()).then_some(Value::Array(remaining))
        }
        _ => Some(value.clone()),
    }
}

/// Returns `set` plus every declared field that contains one of its paths.
pub(crate) fn with_containers(node: &SchemaNode, set: &FieldSet) -> FieldSet {
    let mut out = FieldSet {
        members: set.members.clone(),
        children: BTreeMap::new(),
    };
    for (element, child) in &set.children {
        let inner = match (element, node) {
            (PathElement::Field(name), _) => {
                let (inner, declared) = field(node, name);
                if declared {
                    out.members.insert(element.clone());
                }
                inner
            }
            (_, SchemaNode::List(inner, _)) => inner,
            _ => ANY,
        };
        out.children.insert(element.clone(), with_containers(inner, child));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::schema::compile;
    use serde_json::json;

    fn node() -> SchemaNode {
        compile(&json!({ "type": "object", "properties": {
            "text": { "type": "string" },
            "labels": { "type": "object", "additionalProperties": { "type": "string" } },
            "whole": { "type": "array", "items": { "type": "string" }, "x-kubernetes-list-type": "atomic" },
            "names": { "type": "array", "items": { "type": "string" }, "x-kubernetes-list-type": "set" },
            "open": { "x-kubernetes-preserve-unknown-fields": true },
            "parts": { "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"],
                       "items": { "type": "object", "properties": {
                           "type": { "type": "string" }, "status": { "type": "string" } } } },
        } }))
    }

    fn sample() -> Value {
        json!({ "text": "a", "labels": { "x": "1" }, "whole": ["p"], "names": ["n"], "open": { "deep": [1] },
                "parts": [{ "type": "A", "status": "1" }] })
    }

    #[test]
    fn fields_of_follows_the_schema() {
        assert_eq!(
            fields_of(&node(), &sample()).encode(),
            json!({
                "f:text": {}, "f:labels": { "f:x": {} }, "f:whole": {}, "f:names": { "v:\"n\"": {} },
                "f:open": { "f:deep": {} },
                "f:parts": { "k:{\"type\":\"A\"}": { ".": {}, "f:type": {}, "f:status": {} } },
            })
        );
        let empty = json!({ "labels": {}, "names": [] });
        assert_eq!(fields_of(&node(), &empty).encode(), json!({ "f:labels": {} }));
    }

    #[test]
    fn compare_reports_added_modified_and_removed_fields() {
        let found = compare(&node(), &json!({ "text": "a" }), &sample());
        assert!(found.modified.is_empty() && found.removed.is_empty());
        assert_eq!(found.added.encode()["f:labels"], json!({ ".": {}, "f:x": {} }));
        let mut new = sample();
        new["parts"] = json!([{ "type": "A", "status": "2" }, { "type": "B" }]);
        new["whole"] = json!(["p", "q"]);
        let found = compare(&node(), &sample(), &new);
        assert_eq!(found.modified.paths(), [".whole", ".parts[type=\"A\"].status"]);
        assert_eq!(found.added.paths(), [".parts[type=\"B\"]", ".parts[type=\"B\"].type"]);
        assert!(compare(&node(), &sample(), &sample()).is_empty());
        assert_eq!(
            compare(&node(), &sample(), &json!({ "text": "a" })).removed.encode()["f:names"],
            json!({ ".": {}, "v:\"n\"": {} })
        );
    }

    #[test]
    fn merge_keeps_omitted_fields() {
        let overlay = json!({ "labels": { "y": "2" }, "whole": ["z"], "names": ["m"],
                           "parts": [{ "type": "B" }, { "type": "A", "status": "9" }] });
        let merged = merge(&node(), &sample(), &overlay);
        assert_eq!(merged["labels"], json!({ "x": "1", "y": "2" }));
        assert_eq!((&merged["whole"], &merged["text"]), (&json!(["z"]), &json!("a")));
        assert_eq!(merged["names"], json!(["n", "m"]));
        assert_eq!(
            merged["parts"],
            json!([{ "type": "B" }, { "type": "A", "status": "9" }])
        );
    }

    /// Owner references behave like this.
    #[test]
    fn atomic_objects_are_managed_as_a_whole() {
        let node = compile(
            &json!({ "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"],
            "items": { "type": "object", "x-kubernetes-map-type": "atomic", "properties": {
                "id": { "type": "string" }, "size": { "type": "string" } } } }),
        );
        let old = json!([{ "id": "a", "size": "1", "more": "x" }]);
        let new = json!([{ "id": "a", "size": "2" }]);
        assert_eq!(fields_of(&node, &old).encode(), json!({ "k:{\"id\":\"a\"}": {} }));
        assert_eq!(merge(&node, &old, &new), new);
        let found = compare(&node, &old, &new);
        assert_eq!(found.modified.encode(), json!({ "k:{\"id\":\"a\"}": {} }));
        assert!(found.added.is_empty() && found.removed.is_empty());
    }

    #[test]
    fn remove_drops_fields_and_empty_containers() {
        let to_remove =
            FieldSet::decode(&json!({ "f:labels": { "f:x": {} }, "f:names": { "v:\"n\"": {} }, "f:text": {} }))
                .unwrap();
        let left = remove(&node(), &sample(), &to_remove).unwrap();
        assert_eq!(
            left.as_object().unwrap().keys().collect::<Vec<_>>(),
            ["open", "parts", "whole"]
        );
        assert!(
            with_containers(&node(), &to_remove)
                .members
                .contains(&PathElement::field("labels"))
        );
    }

    #[test]
    fn duplicate_items_are_found() {
        assert_eq!(duplicate_item(&node(), &sample()), None);
        let duplicated = json!({ "parts": [{ "type": "A" }, { "type": "A" }] });
        assert_eq!(duplicate_item(&node(), &duplicated).unwrap(), ".parts[type=\"A\"]");
    }
}
