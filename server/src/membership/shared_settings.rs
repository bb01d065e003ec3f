//! The settings that must be the same on every server, because a client can choose the weakest one.
//!
//! Every setting is shared unless [`PER_SERVER`] lists it. A joining server inherits the shared ones. Servers report a
//! digest of each in their status, so that a later difference is detected.

use crate::config::ServerConfig;
use crate::error::ServerError;
use hanse_crypto::pki::sha256_hex;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The keys and sections that each server sets for itself.
const PER_SERVER: &[&str] = &[
    "name",
    "id",
    "region",
    "data_dir",
    "log_format",
    "tls",
    "gateway.listen",
    "raft.listen",
    "raft.initial_cluster_state",
    "raft.rejoin",
    "raft.snapshot_mib_per_second",
    "tunnel.listen",
    "store",
    "metrics",
    "member",
    "bootstrap",
];
/// Suffix of the keys that name a file with a secret or a CA certificate.
const FILE_SUFFIX: &str = "_file";

/// Digest of each shared setting, by its dotted key.
pub(crate) type SettingDigests = BTreeMap<String, String>;

/// Returns the shared settings of `config`, in the structure of the configuration file.
pub(crate) fn extract(config: &ServerConfig) -> Result<Value, ServerError> {
    let mut settings = serde_json::to_value(config).map_err(|error| ServerError::component("the settings", error))?;
    for path in PER_SERVER {
        let (section, key) = match path.split_once('.') {
            Some((section, key)) => (settings.get_mut(section), key),
            None => (Some(&mut settings), *path),
        };
        if let Some(section) = section.and_then(Value::as_object_mut) {
            section.remove(key);
        }
    }
    Ok(settings)
}

/// Builds a configuration from another server's `shared` settings and this server's `own`.
pub(crate) fn inherit(shared: &Value, own: Value) -> Result<ServerConfig, serde_json::Error> {
    let mut settings = shared.clone();
    merge(&mut settings, own);
    serde_json::from_value(settings)
}

fn merge(target: &mut Value, source: Value) {
    match (target, source) {
        (Value::Object(target), Value::Object(source)) => {
            for (key, value) in source {
                merge(target.entry(key).or_insert(Value::Null), value);
            }
        }
        (target, source) => *target = source,
    }
}

/// Calls `visit` on each value that names a file.
pub(crate) fn for_each_file(settings: &mut Value, visit: &mut dyn FnMut(&mut String)) {
    match settings {
        Value::Array(items) => items.iter_mut().for_each(|item| for_each_file(item, visit)),
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(path) if key.ends_with(FILE_SUFFIX) => visit(path),
                    other => for_each_file(other, visit),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns the files that the `shared` settings refer to. Their contents are never sent.
pub(crate) fn files(shared: &Value) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for_each_file(&mut shared.clone(), &mut |path| {
        paths.insert(PathBuf::from(path.as_str()));
    });
    paths
}

/// Returns the digests of the `shared` settings. A file counts with its content, so its path may differ.
pub(crate) fn digests(shared: &Value) -> SettingDigests {
    let mut settings = shared.clone();
    // A file that cannot be read stops the component that needs it.
    for_each_file(&mut settings, &mut |path| {
        *path = sha256_hex(std::fs::read(&*path).unwrap_or_default().trim_ascii())
    });
    let mut digests = SettingDigests::new();
    if let Value::Object(fields) = &settings {
        add_digests("", fields, &mut digests);
    }
    digests
}

fn add_digests(prefix: &str, fields: &Map<String, Value>, digests: &mut SettingDigests) {
    for (key, value) in fields {
        match value {
            Value::Object(section) => add_digests(&format!("{prefix}{key}."), section, digests),
            value => {
                digests.insert(format!("{prefix}{key}"), sha256_hex(value.to_string().as_bytes()));
            }
        }
    }
}

/// Returns the settings in which `own` differs from the majority of `all`, which includes it. If no value has a
/// majority, every server differs.
pub(crate) fn differing(own: &SettingDigests, all: &[SettingDigests]) -> Vec<String> {
    let keys: BTreeSet<&String> = all.iter().flat_map(BTreeMap::keys).collect();
    let agreeing = |key: &String| all.iter().filter(|other| other.get(key) == own.get(key)).count();
    keys.into_iter()
        .filter(|key| agreeing(key) * 2 <= all.len())
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn minority_differs_and_files_are_compared_by_content() {
        let dir = tempfile::tempdir().unwrap();
        let server = |passwords: bool, file: &str, content: &str| {
            let path = dir.path().join(file);
            std::fs::write(&path, content).unwrap();
            digests(&json!({ "gateway": { "password_logins": passwords }, "oidc": [{ "ca_file": path }] }))
        };
        let mut all = vec![
            server(false, "a", "ca"),
            server(false, "b", "ca"),
            server(true, "a", "other"),
        ];
        all[2].insert("audit.sink".into(), "only here".into());
        assert_eq!(differing(&all[0], &all), [""; 0]);
        let keys = ["audit.sink", "gateway.password_logins", "oidc"];
        assert_eq!(differing(&all[2], &all), keys);
        assert_eq!(differing(&all[1], &all[1..]), keys, "without a majority, both differ");
    }
}
