//! The fields that Hanse adds to the `spec` of a tenant cluster or a space (docs/design/management-api.md).

use crate::fleet::store_group::StoreClass;
use crate::json;
use crate::meta::ObjectMeta;
use crate::status::Cause;
use crate::suggest::did_you_mean;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Prefix of the annotations with which the `vcluster` CLI, which has no flags for the settings, passes them.
/// Admission moves them to `spec`, so they are never stored.
pub const ANNOTATION_PREFIX: &str = "spec.hanse.dev/";
/// Names of all settings.
pub const NAMES: [&str; 14] = [
    "chartVersion",
    "ignoreWatchersSeconds",
    "kubernetesVersion",
    "placementPolicy",
    "pruneApps",
    "region",
    "simulatedGpusPerNode",
    "simulatedNodes",
    "standby",
    "store",
    "storeBytes",
    "storeGroup",
    "storeKeys",
    "storeWritesPerSecond",
];

/// Settings by name, for code that treats all of them alike.
pub type SettingsMap = BTreeMap<String, Value>;

/// Settings of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Settings {
    /// Region to start in, and to return to after a failover. Only a placement policy keeps the tenant cluster there.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "non_empty")]
    pub region: Option<String>,
    /// Name of a PlacementPolicy. It can only narrow the regions that the project's policy allows.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "non_empty")]
    pub placement_policy: Option<String>,
    /// If true, a second API server runs in another region, and answers while the host is lost. If only one region is
    /// allowed, it runs on another host there. The default is that of the placement policy, or else false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<bool>,
    /// Class of the first store group. `Regional` keeps the objects in one region, where writes are faster. The default
    /// is `MultiRegion`, unless the project has a residency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreClass>,
    /// Name of the first store group. `status.store` has the current one.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "non_empty")]
    pub store_group: Option<String>,
    /// Kubernetes version, such as `1.34` or `1.34.3`. It must agree with a version in `vcluster.yaml`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "non_empty")]
    pub kubernetes_version: Option<String>,
    /// Exact version of the vCluster chart, under the `helm` runtime. It must agree with a version in the definition.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "non_empty")]
    pub chart_version: Option<String>,
    /// Number of simulated nodes, which run no containers, up to 1000. The project has a default and a ceiling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub simulated_nodes: Option<u32>,
    /// Number of GPUs (`nvidia.com/gpu`) of each simulated node, up to 64. The project has a default and a ceiling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub simulated_gpus_per_node: Option<u32>,
    /// Storage quota in bytes: at least 16777216, or 0 for none. Only an administrator can change it later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_bytes: Option<u64>,
    /// Limit on stored objects: at least 1000, or 0 for none. Only an administrator can change it later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_keys: Option<u64>,
    /// Limit on the write rate of each server: at least 20, or 0 for none. Only an administrator can change it later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_writes_per_second: Option<u32>,
    /// Seconds after a manual sleep for which clients that had a watch open cannot wake it. The default is 1800.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_watchers_seconds: Option<u32>,
    /// If true, the charts and apps that leave the definition are uninstalled. By default, their releases stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_apps: Option<bool>,
}

/// Decodes an optional string, and treats an empty one as absent.
pub(crate) fn non_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    Ok(text.filter(|text| !text.is_empty()))
}

/// A numeric setting. Its value is 0, or lies between `min` and `max`.
#[derive(Clone, Copy)]
pub(crate) struct Amount {
    pub(crate) name: &'static str,
    pub(crate) min: u64,
    pub(crate) max: u64,
    pub(crate) get: fn(&Settings) -> Option<u64>,
}

pub(crate) const SIMULATED_NODES: Amount = Amount {
    name: "simulatedNodes",
    min: 0,
    max: 1000,
    get: |settings| settings.simulated_nodes.map(u64::from),
};
pub(crate) const SIMULATED_GPUS: Amount = Amount {
    name: "simulatedGpusPerNode",
    min: 0,
    max: 64,
    get: |settings| settings.simulated_gpus_per_node.map(u64::from),
};
// A control plane cannot start with less than the minimum of a store limit.
pub(crate) const STORE_BYTES: Amount = Amount {
    name: "storeBytes",
    min: 16 << 20,
    max: 1 << 40,
    get: |settings| settings.store_bytes,
};
pub(crate) const STORE_KEYS: Amount = Amount {
    name: "storeKeys",
    min: 1000,
    max: 100_000_000,
    get: |settings| settings.store_keys,
};
pub(crate) const STORE_WRITES: Amount = Amount {
    name: "storeWritesPerSecond",
    min: 20,
    max: 1_000_000,
    get: |settings| settings.store_writes_per_second.map(u64::from),
};
const IGNORE_WATCHERS: Amount = Amount {
    name: "ignoreWatchersSeconds",
    min: 0,
    max: 10 * 365 * 86_400,
    get: |settings| settings.ignore_watchers_seconds.map(u64::from),
};
const AMOUNTS: [Amount; 6] = [
    SIMULATED_NODES,
    SIMULATED_GPUS,
    STORE_BYTES,
    STORE_KEYS,
    STORE_WRITES,
    IGNORE_WATCHERS,
];

impl Amount {
    /// Checks the range. The error names only the violated bound, because a project's ceiling is usually below `max`.
    fn check(&self, number: u64) -> Result<u64, String> {
        if number > self.max {
            return Err(format!("Invalid value: {number}: must be at most {}", self.max));
        }
        if number != 0 && number < self.min {
            return Err(format!("Invalid value: {number}: must be at least {}", self.min));
        }
        Ok(number)
    }

    /// Reads a number, or its text.
    pub(crate) fn read(&self, value: &Value) -> Result<u64, String> {
        match value.as_u64().or_else(|| value.as_str()?.parse().ok()) {
            Some(number) => self.check(number),
            None => Err(format!(
                "Invalid value: must be a whole number of at least {}",
                self.min
            )),
        }
    }
}

impl Settings {
    /// Returns an error for each number that is out of its range.
    pub fn validate(&self) -> Vec<Cause> {
        let error = |amount: &Amount| {
            let message = amount.check((amount.get)(self)?).err()?;
            Some(Cause::invalid(format!("spec.{}", amount.name), message))
        };
        AMOUNTS.iter().filter_map(error).collect()
    }

    /// Returns the settings that are set.
    pub(crate) fn to_map(&self) -> SettingsMap {
        match json!(self) {
            Value::Object(fields) => fields.into_iter().collect(),
            _ => SettingsMap::new(),
        }
    }

    /// Changes the settings by name. `edit` may insert only valid values, such as the results of [`read`].
    pub(crate) fn edit_by_name<T>(&mut self, edit: impl FnOnce(&mut SettingsMap) -> T) -> T {
        let mut map = self.to_map();
        let result = edit(&mut map);

        let edited = json::decode(&json!(map));
        debug_assert!(edited.is_ok(), "{edited:?}");
        if let Ok(edited) = edited {
            *self = edited;
        }
        result
    }

    /// Moves the annotations with [`ANNOTATION_PREFIX`] into the settings. An invalid one stays, so that
    /// [`crate::annotations::validate`] rejects it.
    pub fn take_annotations(&mut self, meta: &mut ObjectMeta) {
        meta.annotations.retain(|key, text| {
            let Some(name) = key.strip_prefix(ANNOTATION_PREFIX) else {
                return true;
            };
            let Ok(value) = read(name, &json!(text)) else {
                return true;
            };
            self.edit_by_name(|map| map.insert(name.to_owned(), value));
            false
        });
    }
}

/// Checks that `name` is a setting.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if NAMES.contains(&name) {
        return Ok(());
    }
    let remedy = did_you_mean(name, &NAMES).unwrap_or_else(|| format!("choose from: {}", NAMES.join(", ")));
    Err(format!("unknown setting; {remedy}"))
}

/// Converts the value that a template or a command line gives the setting `name` to the type of its field. Unless the
/// setting is a number, an empty text becomes null, which unsets it.
pub(crate) fn read(name: &str, value: &Value) -> Result<Value, String> {
    check_name(name)?;
    if let Some(amount) = AMOUNTS.iter().find(|amount| amount.name == name) {
        return amount.read(value).map(Value::from);
    }
    if value == "" {
        return Ok(Value::Null);
    }

    let value = match value.as_str().map(str::parse::<bool>) {
        Some(Ok(flag)) if matches!(name, "pruneApps" | "standby") => Value::Bool(flag),
        _ => value.clone(),
    };
    match json::decode::<Settings>(&json!({ name: value })) {
        Ok(_) => Ok(value),
        Err(error) => Err(format!("Invalid value: {}", error.message)),
    }
}

/// Returns the schema of the settings in a definition, where each value may be a text with template actions.
pub(super) fn template_schema(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = Settings::json_schema(generator);
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, property) in properties.into_iter().flatten() {
        *property = json!({ "type": "string", "description": property["description"] });
        if AMOUNTS.iter().any(|amount| amount.name == name) {
            property["format"] = json!("int-or-string");
        }
    }
    schema
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::json_schema;
    use crate::tenants::VciSpec;

    #[test]
    fn every_setting_is_listed_and_documented() {
        let own = json_schema::<Settings>();
        assert_eq!(own["properties"].as_object().unwrap().len(), NAMES.len());

        let spec = json_schema::<VciSpec>();
        let defined = &spec["properties"]["template"]["properties"]["instanceTemplate"]["properties"]["spec"];
        for name in NAMES {
            let is_amount = AMOUNTS.iter().any(|amount| amount.name == name);
            assert_eq!(spec["properties"][name]["type"] == "integer", is_amount, "{name}");
            assert!(defined["properties"][name]["description"].is_string(), "{name}");
        }
        assert_eq!(spec["properties"]["store"]["enum"], json!(["Regional", "MultiRegion"]));
    }

    #[test]
    fn settings_are_fields_of_the_spec() {
        let spec: VciSpec = json::decode(&json!({ "region": "eu", "storeGroup": "", "later": 1 })).unwrap();
        assert!(spec.other.keys().eq(["later"]));
        assert_eq!(json!(spec), json!({ "region": "eu", "later": 1 }));
    }

    #[test]
    fn numbers_are_bounded() {
        for amount in AMOUNTS {
            for number in [0, 1, amount.min, amount.max, amount.max + 1] {
                let settings: Settings = json::decode(&json!({ amount.name: number })).unwrap();
                let is_valid = number == 0 || (amount.min..=amount.max).contains(&number);
                assert_eq!(settings.validate().is_empty(), is_valid, "{settings:?}");
            }
        }
    }

    #[test]
    fn only_valid_annotations_become_settings() {
        for (name, text, expected) in [
            (
                "simulatedNodes",
                "3",
                Some(json!({ "region": "us", "simulatedNodes": 3 })),
            ),
            (
                "store",
                "Regional",
                Some(json!({ "region": "us", "store": "Regional" })),
            ),
            ("pruneApps", "true", Some(json!({ "region": "us", "pruneApps": true }))),
            ("standby", "false", Some(json!({ "region": "us", "standby": false }))),
            ("region", "7", Some(json!({ "region": "7" }))),
            ("region", "", Some(json!({}))),
            ("simulatedNodes", "", None),
            ("simulatedNodes", "-1", None),
            ("simulatedNodes", "1001", None),
            ("storeBytes", "64Mi", None),
            ("store", "local", None),
            ("pruneApps", "yes", None),
            ("owner", "ann", None),
        ] {
            let before = json!({ "region": "us" });
            let mut settings: Settings = json::decode(&before).unwrap();
            let mut meta = ObjectMeta::default();
            meta.annotations
                .insert(format!("{ANNOTATION_PREFIX}{name}"), text.into());

            settings.take_annotations(&mut meta);
            assert_eq!(meta.annotations.is_empty(), expected.is_some(), "{name}={text}");
            assert_eq!(json!(settings), expected.unwrap_or(before), "{name}={text}");
        }
    }
}
