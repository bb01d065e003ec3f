//! Keeps the settings that a user has added to Hanse's kubeconfig entries, such as a namespace or a proxy, when the
//! entries are written again. `kubectl config set-context` and its siblings behave in the same way.

use super::edit::{self, Changes, Section};
use serde_json::Value;

/// Name prefix of the extensions that Hanse writes.
const OWN_EXTENSION_PREFIX: &str = "hanse.dev/";

/// Returns the fields that Hanse replaces as a group. A leftover would conflict with the new value: client-go rejects
/// a CA together with `insecure-skip-tls-verify`, and prefers a token to an exec plugin.
const fn managed_fields(section: Section) -> &'static [&'static str] {
    match section {
        Section::Clusters => &[
            "server",
            "certificate-authority",
            "certificate-authority-data",
            "insecure-skip-tls-verify",
        ],
        Section::Users => &["token", "tokenFile", "exec", "auth-provider", "username", "password"],
        Section::Contexts => &["cluster", "user"],
    }
}

/// Adds the user's own fields and extensions from the entries in `config` to the entries that replace them.
pub(crate) fn keep_user_settings(config: &Value, mut changes: Changes) -> Changes {
    for (section, name, content) in &mut changes.set {
        let old = edit::entry(config, *section, name).and_then(Value::as_object);
        let (Some(old), Some(new)) = (old, content.as_object_mut()) else {
            continue;
        };
        for (field, value) in old {
            if field != "extensions" && !managed_fields(*section).contains(&field.as_str()) {
                new.entry(field).or_insert_with(|| value.clone());
            }
        }
        let mut extensions = list(new.get("extensions")).to_vec();
        let names: Vec<Value> = extensions.iter().map(|extension| extension["name"].clone()).collect();
        let is_foreign = |extension: &&Value| {
            let name = &extension["name"];
            !names.contains(name) && !name.as_str().unwrap_or_default().starts_with(OWN_EXTENSION_PREFIX)
        };
        extensions.extend(list(old.get("extensions")).iter().filter(is_foreign).cloned());
        if !extensions.is_empty() {
            new.insert("extensions".to_owned(), extensions.into());
        }
    }
    changes
}

fn list(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn managed_fields_are_replaced_and_others_are_kept() {
        let own = json!({ "name": "hanse.dev/old" });
        let foreign = json!({ "name": "lens" });
        let config = json!({
            "clusters": [{ "name": "a", "cluster": { "insecure-skip-tls-verify": true, "proxy-url": "http://p" } }],
            "users": [{ "name": "a", "user": { "token": "old", "as": "ci" } }],
            "contexts": [{ "name": "a", "context": { "namespace": "shop", "extensions": [own, foreign] } }],
        });
        for (section, new, expected) in [
            (
                Section::Clusters,
                json!({ "server": "s" }),
                json!({ "server": "s", "proxy-url": "http://p" }),
            ),
            (Section::Users, json!({ "exec": {} }), json!({ "exec": {}, "as": "ci" })),
            (
                Section::Contexts,
                json!({ "user": "u" }),
                json!({ "user": "u", "namespace": "shop", "extensions": [foreign] }),
            ),
        ] {
            let changes = Changes {
                set: vec![(section, "a".into(), new)],
                ..Changes::default()
            };
            assert_eq!(keep_user_settings(&config, changes).set[0].2, expected);
        }
    }
}
