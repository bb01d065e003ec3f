//! The labels and annotations that a definition sets on its tenant cluster.
//!
//! They come from `instanceTemplate.metadata` and from `metadata`. vCluster Platform puts the latter on an object in
//! the host cluster, which does not exist here.

use super::definition::{Definition, Metadata};
use crate::access::grantors::{ANNOTATION_GRANTORS, ANNOTATION_TAKE_OVER};
use crate::meta::ObjectMeta;
use crate::name::{label_value_errors, qualified_name_errors};
use crate::status::Cause;

/// Annotation that the `vcluster` CLI always sends with the client's time zone. The definition's value replaces it.
const CLIENT_TIMEZONE: &str = "sleepmode.loft.sh/timezone";

/// A change of a tenant cluster's definition. Both sides are equal if it stays the same, and `old` is empty at first.
#[derive(Clone, Copy, Debug)]
pub struct DefinitionChange<'a> {
    /// The previous definition.
    pub old: &'a Definition,
    /// The next definition.
    pub new: &'a Definition,
    /// If true, keys are reset to the definition's values even if those have not changed.
    pub reset: bool,
}

/// Returns the labels and annotations that a definition sets. `instanceTemplate` takes precedence.
pub fn of(definition: &Definition) -> Metadata {
    let (mut all, preferred) = (
        definition.metadata.clone(),
        definition.instance_template.metadata.clone(),
    );
    for (map, preferred) in [
        (&mut all.labels, preferred.labels),
        (&mut all.annotations, preferred.annotations),
    ] {
        map.extend(preferred);
        map.retain(|key, _| ![ANNOTATION_GRANTORS, ANNOTATION_TAKE_OVER].contains(&key.as_str()));
    }
    all
}

/// Validates the syntax of the labels and annotations that a definition sets.
pub fn validate(definition: &Definition) -> Vec<Cause> {
    let (defined, mut errors) = (of(definition), Vec::new());
    for (key, value) in &defined.labels {
        let reasons = qualified_name_errors(key).into_iter().chain(label_value_errors(value));
        errors.extend(reasons.map(|reason| Cause::invalid(format!("metadata.labels[{key}]"), reason)));
    }
    for key in defined.annotations.keys() {
        let reasons = qualified_name_errors(&key.to_lowercase()).into_iter();
        errors.extend(reasons.map(|reason| Cause::invalid(format!("metadata.annotations[{key}]"), reason)));
    }
    errors
}

/// Updates the labels and annotations of a tenant cluster whose definition changes from `old` to `new`. A key keeps
/// an override for as long as the definition's value for it stays the same.
pub fn apply(meta: &mut ObjectMeta, old: &Definition, new: &Definition) {
    let before = meta.clone();
    merge(&before, meta, DefinitionChange { old, new, reset: false });
}

/// Like [`apply`], for a request that changes the metadata from `before` to `meta`. A key that the request removes
/// returns to the definition's value. Returns the paths of the keys to which the request gives another value.
pub fn merge(before: &ObjectMeta, meta: &mut ObjectMeta, change: DefinitionChange<'_>) -> Vec<String> {
    let (old, new) = (of(change.old), of(change.new));
    let mut overridden = Vec::new();
    for (part, before, map, old, new) in [
        ("labels", &before.labels, &mut meta.labels, old.labels, new.labels),
        (
            "annotations",
            &before.annotations,
            &mut meta.annotations,
            old.annotations,
            new.annotations,
        ),
    ] {
        map.retain(|key, value| new.contains_key(key) || old.get(key) != Some(&*value));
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
    }
    overridden
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(key: &str, value: &str) -> Definition {
        let mut definition = Definition::default();
        if !value.is_empty() {
            definition.instance_template.metadata.annotations = [(key.into(), value.into())].into();
        }
        definition
    }

    fn meta(key: &str, value: &str) -> ObjectMeta {
        ObjectMeta {
            annotations: of(&definition(key, value)).annotations,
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
