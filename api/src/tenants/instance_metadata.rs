//! The labels, annotations and settings that a definition sets on its tenant cluster.
//!
//! They come from `instanceTemplate` and from `metadata`. vCluster Platform puts the latter on an object in the host
//! cluster, which does not exist here.

use super::VirtualClusterInstance;
use super::definition::{Definition, Metadata};
use super::settings::{self, SettingsMap};
use crate::json::MAX_PATH_KEY_CHARS;
use crate::name::{label_value_errors, qualified_name_errors};
use crate::status::Cause;
use serde_json::Value;
use std::collections::BTreeMap;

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
    let mut all = definition.metadata.clone();
    let preferred = definition.instance_template.metadata.clone();
    all.labels.extend(preferred.labels);
    all.annotations.extend(preferred.annotations);
    all
}

/// Validates the labels, annotations and settings that a rendered definition sets.
pub fn validate(definition: &Definition) -> Vec<Cause> {
    let defined = of(definition);
    let mut errors = validate_settings(definition);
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

/// Returns an error for each setting of a definition that does not exist. The definition need not be rendered.
pub fn validate_setting_names(definition: &Definition) -> Vec<Cause> {
    setting_errors(definition, |name, _| settings::check_name(name).err())
}

/// Validates the settings of a rendered definition. The fields of the errors are relative to it.
pub fn validate_settings(definition: &Definition) -> Vec<Cause> {
    setting_errors(definition, |name, value| settings::read(name, value).err())
}

fn setting_errors(definition: &Definition, problem: fn(&str, &Value) -> Option<String>) -> Vec<Cause> {
    let errors = definition.instance_template.spec.iter().filter_map(|(name, value)| {
        let message = problem(name, value)?;
        Some(Cause::invalid(
            format!("instanceTemplate.spec.{name:.MAX_PATH_KEY_CHARS$}"),
            message,
        ))
    });
    errors.take(settings::NAMES.len()).collect()
}

/// Returns the settings of a rendered definition, without those that [`validate_settings`] rejects.
fn settings_of(definition: &Definition) -> SettingsMap {
    let typed = |name: &str| {
        let written = definition.instance_template.spec.get(name)?;
        Some((name.to_owned(), settings::read(name, written).ok()?))
    };
    let mut defined: SettingsMap = settings::NAMES.into_iter().filter_map(typed).collect();

    // An own setting would override a part of the policy that the definition has chosen.
    if defined.contains_key("placementPolicy") {
        defined.entry("standby".to_owned()).or_insert(Value::Null);
    }
    defined
}

/// Returns true if a definition sets no label, annotation or setting.
pub fn sets_nothing(definition: &Definition) -> bool {
    of(definition) == Metadata::default() && definition.instance_template.spec.is_empty()
}

/// Updates the labels, annotations and settings of a tenant cluster whose definition changes from `old` to `new`. A
/// key keeps an override for as long as the definition's value for it stays the same.
pub fn apply(instance: &mut VirtualClusterInstance, old: &Definition, new: &Definition) {
    let before = instance.clone();
    merge(&before, instance, DefinitionChange { old, new, reset: false });
}

/// Like [`apply`], for a request that changes `before` to `instance`. A key that the request removes returns to the
/// definition's value. Returns the paths of the keys to which the request gives another value.
pub fn merge(
    before: &VirtualClusterInstance,
    instance: &mut VirtualClusterInstance,
    change: DefinitionChange<'_>,
) -> Vec<String> {
    let meta = &mut instance.metadata;
    let labels = change.merge(|defined| of(defined).labels, &before.metadata.labels, &mut meta.labels);
    let annotations = change.merge(
        |defined| of(defined).annotations,
        &before.metadata.annotations,
        &mut meta.annotations,
    );

    let stored = before.spec.settings.to_map();
    let settings = instance
        .spec
        .settings
        .edit_by_name(|requested| change.merge(settings_of, &stored, requested));

    let mut overridden = Vec::new();
    overridden.extend(labels.iter().map(|key| format!("metadata.labels[{key}]")));
    overridden.extend(annotations.iter().map(|key| format!("metadata.annotations[{key}]")));
    overridden.extend(settings.iter().map(|name| format!("spec.{name}")));
    overridden
}

impl DefinitionChange<'_> {
    /// Merges one `part` of the definitions into `map`, and returns the keys that the request overrides.
    fn merge<V: PartialEq>(
        self,
        part: fn(&Definition) -> BTreeMap<String, V>,
        before: &BTreeMap<String, V>,
        map: &mut BTreeMap<String, V>,
    ) -> Vec<String> {
        let old = part(self.old);
        let new = part(self.new);
        map.retain(|key, value| new.contains_key(key) || old.get(key) != Some(&*value));

        let mut overridden = Vec::new();
        for (key, value) in new {
            let requested = map.get(&key);
            if requested == before.get(&key) {
                if self.reset || old.get(&key) != Some(&value) {
                    map.insert(key, value);
                }
            } else if requested.is_none() || key == CLIENT_TIMEZONE {
                map.insert(key, value);
            } else if requested != Some(&value) {
                overridden.push(key);
            }
        }
        overridden
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(key: &str, value: &str) -> Definition {
        let mut definition = Definition::default();
        if !value.is_empty() {
            definition.instance_template.metadata.annotations = [(key.into(), value.into())].into();
            if key != CLIENT_TIMEZONE {
                definition.instance_template.spec = [("region".into(), value.into())].into();
            }
        }
        definition
    }

    fn instance(key: &str, value: &str) -> VirtualClusterInstance {
        let mut instance = VirtualClusterInstance::default();
        instance.metadata.annotations = of(&definition(key, value)).annotations;
        if !value.is_empty() && key != CLIENT_TIMEZONE {
            instance.spec.settings.region = Some(value.into());
        }
        instance
    }

    #[test]
    fn empty_setting_is_enforced_and_text_becomes_a_number() {
        let mut defined = Definition::default();
        defined.instance_template.spec = [("region".into(), "".into()), ("simulatedNodes".into(), "2".into())].into();
        let change = DefinitionChange {
            old: Definition::empty(),
            new: &defined,
            reset: false,
        };

        let mut requested = instance("k", "eu");
        assert_eq!(merge(&instance("k", ""), &mut requested, change), ["spec.region"]);
        assert_eq!(requested.spec.settings.simulated_nodes, Some(2));
    }

    #[test]
    fn definition_that_chooses_the_policy_also_owns_the_standby() {
        for (key, expected) in [("placementPolicy", vec!["spec.standby"]), ("region", vec![])] {
            let mut defined = Definition::default();
            defined.instance_template.spec = [(key.into(), "eu".into())].into();
            let change = DefinitionChange {
                old: Definition::empty(),
                new: &defined,
                reset: false,
            };

            let mut requested = VirtualClusterInstance::default();
            requested.spec.settings.standby = Some(true);
            let overridden = merge(&VirtualClusterInstance::default(), &mut requested, change);
            assert_eq!(overridden, expected, "{key}");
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
            let old = &definition(key, old);
            let new = &definition(key, new);
            let mut result = instance(key, requested);
            let overridden = merge(
                &instance(key, before),
                &mut result,
                DefinitionChange { old, new, reset },
            );
            assert_eq!(result, instance(key, expected), "{case}");
            assert_eq!(
                overridden == ["metadata.annotations[k]", "spec.region"],
                is_override,
                "{case}"
            );
        }
    }
}
