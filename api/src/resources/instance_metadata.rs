//! The labels and annotations that a definition sets on its tenant cluster.
//!
//! They come from `instanceTemplate.metadata` and from `metadata`. vCluster Platform puts the latter on an object in
//! the host cluster, which does not exist here.

use crate::access::grantors::{ANNOTATION_GRANTORS, ANNOTATION_TAKE_OVER};
use crate::meta::ObjectMeta;
use serde_json::Value;
use std::collections::BTreeMap;

/// Annotation that the `vcluster` CLI always sends with the client's time zone. The definition's value replaces it.
const CLIENT_TIMEZONE: &str = "sleepmode.loft.sh/timezone";

/// A change of a tenant cluster's definition. Both sides are equal if it stays the same, and `old` is null at creation.
#[derive(Clone, Copy, Debug)]
pub struct DefinitionChange<'a> {
    /// The previous definition.
    pub old: &'a Value,
    /// The next definition.
    pub new: &'a Value,
    /// If true, keys are reset to the definition's values even if those have not changed.
    pub reset: bool,
}

/// Returns the `labels` or the `annotations` that a definition sets. `instanceTemplate` takes precedence.
pub fn entries(definition: &Value, part: &str) -> BTreeMap<String, String> {
    let sources = [&definition["metadata"], &definition["instanceTemplate"]["metadata"]];
    let maps = sources.into_iter().filter_map(|metadata| metadata[part].as_object());
    let entry = |(key, value): (&String, &Value)| Some((key.clone(), value.as_str()?.to_owned()));
    let is_allowed = |(key, _): &(String, String)| ![ANNOTATION_GRANTORS, ANNOTATION_TAKE_OVER].contains(&key.as_str());
    maps.flatten().filter_map(entry).filter(is_allowed).collect()
}

/// Updates the labels and annotations of a tenant cluster whose definition changes from `old` to `new`. A key keeps
/// an override for as long as the definition's value for it stays the same.
pub fn apply(meta: &mut ObjectMeta, old: &Value, new: &Value) {
    let before = meta.clone();
    merge(&before, meta, DefinitionChange { old, new, reset: false });
}

/// Like [`apply`], for a request that changes the metadata from `before` to `meta`. A key that the request removes
/// returns to the definition's value. Returns the paths of the keys to which the request gives another value.
pub fn merge(before: &ObjectMeta, meta: &mut ObjectMeta, change: DefinitionChange<'_>) -> Vec<String> {
    let mut overridden = merge_part("labels", &before.labels, &mut meta.labels, change);
    overridden.extend(merge_part(
        "annotations",
        &before.annotations,
        &mut meta.annotations,
        change,
    ));
    overridden
}

fn merge_part(
    part: &str,
    before: &BTreeMap<String, String>,
    map: &mut BTreeMap<String, String>,
    change: DefinitionChange<'_>,
) -> Vec<String> {
    let (old, new) = (entries(change.old, part), entries(change.new, part));
    map.retain(|key, value| new.contains_key(key) || old.get(key) != Some(&*value));
    let mut overridden = Vec::new();
    for (key, value) in new {
        let requested = map.get(&key);
        if requested == before.get(&key) {
            if change.reset || old.get(&key) != Some(&value) {
                map.insert(key, value);
            }
        } else if requested.is_none() || key == CLIENT_TIMEZONE {
            map.insert(key, value);
        } else if requested != Some(&value) {
            overridden.push(format!("metadata.{part}[{key}]"));
        }
    }
    overridden
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn definition(key: &str, value: &str) -> Value {
        match value {
            "" => Value::Null,
            _ => json!({ "instanceTemplate": { "metadata": { "annotations": { key: value } } } }),
        }
    }

    fn meta(key: &str, value: &str) -> ObjectMeta {
        ObjectMeta {
            annotations: entries(&definition(key, value), "annotations"),
            ..ObjectMeta::default()
        }
    }

    #[test]
    fn definition_owns_its_keys_and_overrides_are_reported() {
        // An empty value stands for an absent key.
        for (case, key, [old, new], [before, requested], reset, expected, is_override) in [
            ("create", "k", ["", "a"], ["", ""], false, "a", false),
            (
                "create with the same value",
                "k",
                ["", "a"],
                ["", "a"],
                false,
                "a",
                false,
            ),
            ("create with another value", "k", ["", "a"], ["", "x"], false, "x", true),
            (
                "client time zone",
                CLIENT_TIMEZONE,
                ["", "a"],
                ["", "x"],
                false,
                "a",
                false,
            ),
            ("override", "k", ["a", "a"], ["a", "x"], false, "x", true),
            ("removal", "k", ["a", "a"], ["x", ""], false, "a", false),
            ("earlier override", "k", ["a", "a"], ["x", "x"], false, "x", false),
            ("reset", "k", ["a", "a"], ["x", "x"], true, "a", false),
            ("new value", "k", ["a", "b"], ["x", "x"], false, "b", false),
            ("dropped key", "k", ["a", ""], ["a", "a"], false, "", false),
            (
                "dropped key with an override",
                "k",
                ["a", ""],
                ["x", "x"],
                false,
                "x",
                false,
            ),
        ] {
            let (old, new) = (&definition(key, old), &definition(key, new));
            let mut result = meta(key, requested);
            let overridden = merge(&meta(key, before), &mut result, DefinitionChange { old, new, reset });
            assert_eq!(result, meta(key, expected), "{case}");
            assert_eq!(overridden == ["metadata.annotations[k]"], is_override, "{case}");
        }
    }
}
