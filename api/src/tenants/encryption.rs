//! Encryption of the Secrets in a tenant cluster by its own API server (docs/design/keys.md).

use crate::meta::is_default;
use crate::time::Timestamp;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt;

/// Start of the name of every key, which tells Hanse's keys from those in the values of a vCluster.
pub const KEY_NAME_PREFIX: &str = "hanse-";
/// Argument of kube-apiserver that names its `EncryptionConfiguration`.
pub const PROVIDER_CONFIG_FLAG: &str = "--encryption-provider-config";

/// The keys with which an API server encrypts and decrypts Secrets. Debug output has only their names.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EncryptionKeys {
    /// Number that increases with every change.
    pub generation: u64,
    /// Name of the key that encrypts. Without one, Secrets are written in clear text.
    pub active: Option<String>,
    /// The AES-256 keys that decrypt, in base64, by name.
    keys: BTreeMap<String, String>,
}

impl fmt::Debug for EncryptionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.keys.keys()).finish()
    }
}

impl EncryptionKeys {
    /// Returns true if there is no key.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Iterates over the names and the raw keys.
    pub fn iter(&self) -> impl Iterator<Item = (&str, [u8; 32])> {
        let keys = self.keys.iter();
        keys.filter_map(|(name, key)| Some((name.as_str(), STANDARD.decode(key).ok()?.try_into().ok()?)))
    }

    /// Adds a key that only decrypts.
    pub fn add(&mut self, name: &str, key: &[u8; 32]) {
        self.generation += 1;
        self.keys.insert(name.to_owned(), STANDARD.encode(key));
    }

    /// Makes the key `name` encrypt.
    pub fn activate(&mut self, name: &str) {
        self.generation += 1;
        self.active = Some(name.to_owned());
    }

    /// Removes the keys that do not encrypt, and returns their names.
    pub fn remove_inactive(&mut self) -> Vec<String> {
        let inactive = self.keys.keys().filter(|name| self.active.as_ref() != Some(*name));
        let inactive = Vec::from_iter(inactive.cloned());
        self.keys.retain(|name, _| !inactive.contains(name));
        if !inactive.is_empty() {
            self.generation += 1;
        }
        inactive
    }

    /// Returns true if API servers with these and with the `other` keys can each read what the other writes.
    pub fn is_compatible(&self, other: &Self) -> bool {
        let reads = |reader: &Self, writer: &Self| writer.active.iter().all(|name| reader.keys.contains_key(name));
        reads(self, other) && reads(other, self)
    }

    /// Returns the `EncryptionConfiguration` of kube-apiserver, or `None` if there is no key.
    pub fn configuration(&self) -> Option<String> {
        if self.is_empty() {
            return None;
        }

        let mut keys = Vec::from_iter(&self.keys);
        // The first key of the first provider encrypts.
        keys.sort_by_key(|(name, _)| self.active.as_ref() != Some(*name));
        let keys = Vec::from_iter(keys.iter().map(|(name, key)| json!({ "name": name, "secret": key })));
        let mut providers = [json!({ "aesgcm": { "keys": keys } }), json!({ "identity": {} })];
        if self.active.is_none() {
            providers.reverse();
        }

        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{ "resources": ["secrets"], "providers": providers }],
        });
        Some(config.to_string())
    }

    /// Returns the text by which an agent confirms these keys. The names keep apart the generations that a restored
    /// installation issues a second time.
    pub fn version(&self) -> String {
        let names = self.keys.keys().map(|name| name.trim_start_matches(KEY_NAME_PREFIX));
        format!("{}:{}", self.generation, Vec::from_iter(names).join(","))
    }
}

/// The newest key for the Secrets in a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EncryptionStatus {
    /// Name of the key. Until `status.keyRotation` has passed the phase `Rewriting`, Secrets may have the previous one.
    pub key: String,
    /// Time at which it was generated.
    pub key_created_at: Timestamp,
    /// Value of `status.requestedKeyRotation` at that time.
    #[serde(skip_serializing_if = "is_default")]
    pub request: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_steps_of_a_rotation_can_run_side_by_side() {
        let mut keys = EncryptionKeys::default();
        assert_eq!(keys.configuration(), None);
        for (name, first_before) in [("a", None), ("b", Some("a"))] {
            let writer = |keys: &EncryptionKeys| {
                let config: serde_json::Value = serde_json::from_str(&keys.configuration().unwrap()).unwrap();
                config["resources"][0]["providers"][0]["aesgcm"]["keys"][0]["name"].clone()
            };
            let before = keys.clone();
            keys.add(name, &[7; 32]);
            assert!(keys.is_compatible(&before) && writer(&keys).as_str() == first_before);
            let added = keys.clone();
            keys.activate(name);
            assert!(keys.is_compatible(&added) && !keys.is_compatible(&before) && writer(&keys) == name);
        }
        assert_eq!(keys.remove_inactive(), ["a"]);
        assert_eq!(format!("{keys:?}"), r#"{"b"}"#);
    }
}
