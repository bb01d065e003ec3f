//! Strategic merge patch, which clients send for built-in kinds: a merge patch that can change individual list items.
//! It uses the same list keys as server-side apply.

use super::MAX_DEPTH;
use crate::kind::schema::{ListType, SchemaNode};
use hanse_api::status::{ApiResult, bad_request};
use serde_json::{Map, Value};
use std::collections::{HashMap, HashSet};

/// Directive for a value: `replace`, `delete` or `merge`.
const DIRECTIVE: &str = "$patch";
/// Lists the only members that an object keeps.
const RETAIN_KEYS: &str = "$retainKeys";
/// Prefix of the key that lists values to remove from a list.
const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList/";
/// Prefix of the key that gives the order of a list's items.
const SET_ELEMENT_ORDER: &str = "$setElementOrder/";

/// Maximum number of items in a merged list or in its patch, because merging takes quadratic time.
const MAX_ITEMS: usize = 1000;

/// Applies `patch` to `target`.
pub(super) fn merge(target: &mut Value, patch: &Value, node: &SchemaNode, depth: usize) -> ApiResult<()> {
    if depth > MAX_DEPTH {
        return Err(bad_request(format!(
            "the patch is nested deeper than {MAX_DEPTH} levels"
        )));
    }

    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return Ok(());
    };

    if !target.is_object() || matches!(directive(patch)?, Some("replace" | "delete")) {
        *target = Value::Object(Map::new());
    }
    let Value::Object(map) = target else { return Ok(()) };
    if directive(patch)? == Some("delete") {
        return Ok(());
    }

    if let Some(Value::Array(retained)) = changes.get(RETAIN_KEYS) {
        let retained: HashSet<&str> = retained.iter().filter_map(Value::as_str).collect();
        map.retain(|name, _| retained.contains(name.as_str()));
    }

    for (name, change) in changes {
        if let Some(list) = name.strip_prefix(DELETE_FROM_PRIMITIVE_LIST) {
            let to_delete: HashSet<&Value> = change.as_array().into_iter().flatten().collect();
            if let Some(Value::Array(items)) = map.get_mut(list) {
                check_item_count(items.len())?;
                items.retain(|item| !to_delete.contains(item));
            }
        } else if change.is_null() {
            map.remove(name);
        } else if !name.starts_with('$') {
            let slot = map.entry(name.clone()).or_insert(Value::Null);
            match (change, child_schema(node, name)) {
                (Value::Array(items), SchemaNode::List(item_schema, order)) => {
                    merge_list(slot, items, item_schema, order, depth + 1)?
                }
                (change, node) => merge(slot, change, node, depth + 1)?,
            }
        }
    }

    for (name, order) in changes {
        if let Some(list) = name.strip_prefix(SET_ELEMENT_ORDER)
            && let Some(Value::Array(items)) = map.get_mut(list)
            && let Value::Array(order) = order
        {
            check_item_count(items.len().max(order.len()))?;
            reorder(items, order, merge_key(child_schema(node, list)));
        }
    }
    Ok(())
}

fn check_item_count(items: usize) -> ApiResult<()> {
    if items > MAX_ITEMS {
        return Err(bad_request(format!(
            "a list of more than {MAX_ITEMS} items can be replaced only as a whole"
        )));
    }
    Ok(())
}

fn directive(patch: &Value) -> ApiResult<Option<&str>> {
    match patch.get(DIRECTIVE) {
        None => Ok(None),
        Some(Value::String(text)) if matches!(text.as_str(), "replace" | "delete" | "merge") => Ok(Some(text)),
        Some(other) => Err(bad_request(format!("unknown patch type: {other}"))),
    }
}

fn child_schema<'a>(node: &'a SchemaNode, name: &str) -> &'a SchemaNode {
    match node {
        SchemaNode::Atomic(fields) => child_schema(fields, name),
        SchemaNode::Object(fields) => fields.get(name).unwrap_or(&SchemaNode::Any),
        SchemaNode::Map(values) => values,
        _ => &SchemaNode::Any,
    }
}

/// Returns the merge key of a list, if it has one.
fn merge_key(node: &SchemaNode) -> Option<&str> {
    match node {
        SchemaNode::List(_, ListType::Keys(keys)) => keys.first().map(String::as_str),
        _ => None,
    }
}

fn merge_list(
    target: &mut Value,
    changes: &[Value],
    node: &SchemaNode,
    order: &ListType,
    depth: usize,
) -> ApiResult<()> {
    if !target.is_array() {
        *target = Value::Array(Vec::new());
    }
    let Value::Array(items) = target else { return Ok(()) };

    if *order == ListType::Atomic {
        *items = changes.to_vec();
        return Ok(());
    }

    check_item_count(items.len().max(changes.len()))?;
    let key = match order {
        ListType::Keys(keys) => keys.first().map(String::as_str).unwrap_or_default(),
        ListType::Set | ListType::Atomic => {
            let new = changes
                .iter()
                .filter(|item| !items.contains(item))
                .cloned()
                .collect::<Vec<_>>();
            items.extend(new);
            return Ok(());
        }
    };

    for change in changes {
        let directive = directive(change)?;
        if directive == Some("replace") {
            items.clear();
            continue;
        }

        let id = change
            .get(key)
            .ok_or_else(|| bad_request(format!("map: {change} does not contain declared merge key: {key}")))?;
        let found = items.iter().position(|item| item.get(key) == Some(id));
        match (directive, found) {
            (Some("delete"), Some(at)) => {
                items.remove(at);
            }
            (Some("delete"), None) => {}
            (_, Some(at)) => merge(&mut items[at], change, node, depth)?,
            (_, None) => {
                let mut item = Value::Null;
                merge(&mut item, change, node, depth)?;
                items.push(item);
            }
        }
    }
    Ok(())
}

/// Sorts the items that `order` names into that order. Other items keep their positions.
fn reorder(items: &mut [Value], order: &[Value], key: Option<&str>) {
    fn id<'a>(item: &'a Value, key: Option<&str>) -> Option<&'a Value> {
        key.map_or(Some(item), |key| item.get(key))
    }

    // In reverse, so that the first mention of an item counts.
    let entries = order.iter().enumerate().rev();
    let ranks: HashMap<&Value, usize> = entries.filter_map(|(at, entry)| Some((id(entry, key)?, at))).collect();
    let rank = |item: &Value| ranks.get(id(item, key)?).copied();

    let positions: Vec<usize> = (0..items.len()).filter(|at| rank(&items[*at]).is_some()).collect();
    let mut named: Vec<Value> = positions.iter().map(|at| items[*at].clone()).collect();
    named.sort_by_cached_key(|item| rank(item));
    for (at, item) in positions.into_iter().zip(named) {
        items[at] = item;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::schema;
    use crate::testing;
    use serde_json::json;

    fn patched(mut object: Value, patch: Value) -> Value {
        let kind = &testing::SERVICE_ACCOUNT;
        merge(&mut object, &patch, &schema::for_kind(kind).root, 0).unwrap();
        object
    }

    #[test]
    fn maps_merge_by_key_and_lists_by_list_type() {
        let object = || {
            json!({
                "metadata": { "labels": { "a": "1", "b": "2" }, "finalizers": ["x", "y"] },
                "secrets": [{ "name": "s" }, { "name": "t" }], "imagePullSecrets": [{ "name": "p" }],
            })
        };
        let patch = json!({
            "metadata": { "labels": { "a": null, "c": "3" }, "finalizers": ["z"], "$deleteFromPrimitiveList/finalizers": ["x"] },
            "secrets": [{ "name": "u" }, { "$patch": "delete", "name": "s" }], "imagePullSecrets": [{ "name": "q" }],
            "$setElementOrder/secrets": [{ "name": "u" }, { "name": "t" }],
        });
        let want = json!({
            "metadata": { "labels": { "b": "2", "c": "3" }, "finalizers": ["y", "z"] },
            "secrets": [{ "name": "u" }, { "name": "t" }], "imagePullSecrets": [{ "name": "q" }],
        });
        assert_eq!(patched(object(), patch), want);
        let whole = json!({ "metadata": { "labels": { "$patch": "replace", "z": "0" } }, "secrets": [{ "$patch": "replace" }] });
        let after = patched(object(), whole);
        assert_eq!(
            (&after["metadata"]["labels"], &after["secrets"]),
            (&json!({ "z": "0" }), &json!([]))
        );
        let retained = patched(object(), json!({ "$retainKeys": ["secrets"], "secrets": [] }));
        assert_eq!(retained.as_object().unwrap().len(), 1);
    }

    #[test]
    fn invalid_patches_are_rejected() {
        let kind = &testing::SERVICE_ACCOUNT;
        let many: Vec<String> = (0..=MAX_ITEMS).map(|n| n.to_string()).collect();
        for bad in [
            json!({ "$patch": "explode" }),
            json!({ "secrets": [{ "uid": "no name" }] }),
            json!({ "metadata": { "finalizers": many } }),
        ] {
            let root = &schema::for_kind(kind).root;
            assert!(merge(&mut json!({}), &bad, root, 0).is_err(), "{bad}");
        }
    }

    /// A quadratic implementation would need 10^11 comparisons, and exceed the timeout of the test.
    #[test]
    fn directives_with_many_values_take_linear_time() {
        let names = |prefix: &'static str| (0..400_000).map(move |i| format!("{prefix}{i}"));
        let data: Map<String, Value> = names("a").map(|name| (name, Value::Bool(true))).collect();
        let retained: Vec<String> = names("b").chain(["a7".to_owned()]).collect();
        let patch = json!({ "data": { "$retainKeys": retained } });
        assert_eq!(
            patched(json!({ "data": data }), patch),
            json!({ "data": { "a7": true } })
        );
    }

    #[test]
    fn deleting_from_a_long_list_is_rejected() {
        let mut object = json!({ "list": vec![0; MAX_ITEMS + 1] });
        let patch = json!({ "$deleteFromPrimitiveList/list": [1] });
        assert!(merge(&mut object, &patch, &SchemaNode::Any, 0).is_err());
    }
}
