//! Parses, edits and serializes a kubeconfig, without any I/O.
//!
//! The document is kept as an untyped value, so unknown fields survive an edit. Comments and formatting are lost, as
//! they are with kubectl.

use crate::output::document;
use hanse_local::error::{Error, Result};
use serde_json::{Value, json};

/// Maximum size of a kubeconfig, in bytes.
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// One of the three lists of named entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Section {
    /// API server endpoints.
    Clusters,
    /// Credentials.
    Users,
    /// Pairs of a cluster and a user.
    Contexts,
}

impl Section {
    /// All sections.
    pub(crate) const ALL: [Self; 3] = [Self::Clusters, Self::Users, Self::Contexts];

    /// Returns the top-level key of the list.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Clusters => "clusters",
            Self::Users => "users",
            Self::Contexts => "contexts",
        }
    }

    /// Returns the key of an entry's content, next to `name`.
    const fn content_key(self) -> &'static str {
        match self {
            Self::Clusters => "cluster",
            Self::Users => "user",
            Self::Contexts => "context",
        }
    }
}

/// A set of changes to a kubeconfig.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Changes {
    /// Section, name and content of the entries to add or replace.
    pub(crate) set: Vec<(Section, String, Value)>,
    /// Section and name of the entries to remove.
    pub(crate) remove: Vec<(Section, String)>,
    /// New current context. An empty string unsets it.
    pub(crate) current: Option<String>,
}

impl Changes {
    /// Returns true if there is nothing to change.
    pub(crate) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.remove.is_empty() && self.current.is_none()
    }
}

/// Parses a kubeconfig into an object. A file without a document is an empty configuration.
///
/// # Errors
///
/// Fails if the text is too large or is not a YAML mapping. The message never quotes the text, which may contain keys.
pub(crate) fn parse(text: &str) -> Result<Value> {
    if text.len() > MAX_BYTES {
        return Err(Error::failed(format!(
            "it is larger than {} MiB",
            MAX_BYTES / 1024 / 1024
        )));
    }
    let is_blank = |line: &str| line.is_empty() || line.starts_with('#');
    if text.lines().map(str::trim).all(is_blank) {
        return Ok(json!({}));
    }
    let value: Value = serde_saphyr::from_str(text).map_err(|e| match e.location() {
        Some(at) => Error::failed(format!(
            "it is not valid YAML (line {}, column {})",
            at.line(),
            at.column()
        )),
        None => Error::failed("it is not valid YAML"),
    })?;
    match value {
        Value::Null => Ok(json!({})),
        Value::Object(_) => Ok(value),
        _ => Err(Error::failed("the top level must be a mapping")),
    }
}

/// Returns the content of the first entry called `name`.
pub(crate) fn entry<'a>(config: &'a Value, section: Section, name: &str) -> Option<&'a Value> {
    let list = config.get(section.key())?.as_array()?;
    list.iter()
        .find(|e| name_of(e) == Some(name))?
        .get(section.content_key())
}

/// Returns the names of the entries in `section`.
pub(crate) fn names(config: &Value, section: Section) -> Vec<String> {
    let list = config.get(section.key()).and_then(Value::as_array);
    list.into_iter()
        .flatten()
        .filter_map(name_of)
        .map(str::to_owned)
        .collect()
}

/// Returns the current context, if one is set.
pub(crate) fn current(config: &Value) -> Option<&str> {
    config.get("current-context")?.as_str().filter(|c| !c.is_empty())
}

fn name_of(entry: &Value) -> Option<&str> {
    entry.get("name")?.as_str()
}

/// Applies `changes` to the kubeconfig `text` and returns the new text.
///
/// # Errors
///
/// Fails if [`parse`] fails, if a changed section is not a list, or if the new text would not parse to the edited
/// document.
pub(crate) fn apply(text: &str, changes: &Changes) -> Result<String> {
    let mut config = parse(text)?;
    for (key, default) in [("apiVersion", "v1"), ("kind", "Config")] {
        if config[key].is_null() {
            config[key] = default.into();
        }
    }

    for (section, name) in &changes.remove {
        list_mut(&mut config, *section)?.retain(|e| name_of(e) != Some(name));
    }
    for (section, name, content) in &changes.set {
        let list = list_mut(&mut config, *section)?;
        let first = list.iter().position(|e| name_of(e) == Some(name)).unwrap_or(list.len());
        // Remove duplicates too, because programs disagree on which one counts.
        list.retain(|e| name_of(e) != Some(name));
        list.insert(first, json!({ "name": name, section.content_key(): content }));
    }
    if let Some(current) = &changes.current {
        config["current-context"] = current.as_str().into();
    }

    let edited = document::yaml(&config)?;
    // The file may hold the only copy of other credentials, so make sure that nothing was altered.
    if parse(&edited).is_ok_and(|parsed| parsed == config) {
        Ok(edited)
    } else {
        Err(Error::failed("it contains a value that cannot be preserved"))
    }
}

/// Returns the list of `section`, creating it if it is absent or null.
fn list_mut(config: &mut Value, section: Section) -> Result<&mut Vec<Value>> {
    let list = &mut config[section.key()];
    if list.is_null() {
        *list = json!([]);
    }
    list.as_array_mut()
        .ok_or_else(|| Error::failed(format!("{} must be a list", section.key())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const EXISTING: &str = "\
# my clusters
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: LS0tLS1CRUdJTg==
    server: https://127.0.0.1:35000   # kind
  name: kind-a
- name: 'other'
  cluster: {server: \"https://x\", proxy-url: \"\"}
  unknown: [1, 2.50, ~, 'yes']

contexts:
  - context:
      cluster: kind-a
      user: kind-a
    name: kind-a
current-context: kind-a
kind: Config
preferences: {colors: true}
users:
- name: kind-a
  user:
    client-key-data: |
      - not an item
      name: x
";

    fn set_user(content: Value) -> Changes {
        Changes {
            set: vec![(Section::Users, "u".into(), content)],
            ..Default::default()
        }
    }

    /// Adds an entry to each section of `text`, and checks that removing them restores the original document.
    fn assert_round_trip(text: &str) {
        let content = json!({ "server": "https://a:1", "token": "0123" });
        let changes = Changes {
            set: Section::ALL.map(|s| (s, "hanse_x".into(), content.clone())).to_vec(),
            remove: vec![],
            current: Some("hanse_x".into()),
        };
        let after = apply(text, &changes).unwrap();
        assert!(after.contains("current-context: hanse_x\n"), "{after}");
        for section in Section::ALL {
            assert_eq!(entry(&parse(&after).unwrap(), section, "hanse_x"), Some(&content));
        }
        assert_eq!(apply(&after, &changes).unwrap(), after, "the edit must be idempotent");
        let undo = Changes {
            set: vec![],
            remove: Section::ALL.map(|s| (s, "hanse_x".into())).to_vec(),
            current: Some("kind-a".into()),
        };
        assert_eq!(parse(&apply(&after, &undo).unwrap()).unwrap(), parse(text).unwrap());
    }

    #[test]
    fn other_entries_and_unknown_fields_are_kept() {
        assert_round_trip(EXISTING);
    }

    #[test]
    fn empty_files_and_lists_are_filled_in() {
        for text in [
            "",
            "\n",
            "# nothing yet\n",
            "apiVersion: v1\nkind: Config\nusers: []\n",
            "users: null\n",
            "users:\n",
            "users: ~",
        ] {
            let after = parse(&apply(text, &set_user(json!({"token": "t"}))).unwrap()).unwrap();
            assert_eq!(
                entry(&after, Section::Users, "u"),
                Some(&json!({"token": "t"})),
                "{text:?}"
            );
            assert_eq!(after["kind"], "Config");
        }
    }

    #[test]
    fn json_and_anchors_keep_their_meaning() {
        let json_file = r#"{"apiVersion":"v1","kind":"Config","users":[{"name":"a","user":{"token":"1e3"}}]}"#;
        let anchored = "x: &it {server: https://a}\nclusters: [{name: a, cluster: *it}]\n";
        for text in [json_file, anchored] {
            let before = parse(text).unwrap();
            let after = parse(&apply(text, &set_user(json!({"token": "t"}))).unwrap()).unwrap();
            for section in Section::ALL {
                for name in names(&before, section) {
                    assert_eq!(entry(&before, section, &name), entry(&after, section, &name));
                }
            }
            assert!(entry(&after, Section::Users, "u").is_some());
        }
    }

    #[test]
    fn invalid_file_is_rejected_without_quoting_it() {
        for text in [
            "users: [",
            "- a\n- b\n",
            "just text",
            "a: b\n---\nc: d\n",
            "users: {a: b}\n",
            "token: \"secret-unclosed\n",
        ] {
            let error = apply(text, &set_user(json!({}))).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
        assert!(parse("users:\n- name: [\n").unwrap_err().to_string().contains("line"));
    }

    #[test]
    fn duplicate_entries_are_merged() {
        let text = "users:\n- name: u\n  user: {token: a}\n- name: v\n- name: u\n  user: {token: b}\n";
        let after = parse(&apply(text, &set_user(json!({"token": "c"}))).unwrap()).unwrap();
        assert_eq!(names(&after, Section::Users), ["u", "v"]);
        assert_eq!(entry(&after, Section::Users, "u"), Some(&json!({"token": "c"})));
    }

    proptest! {
        #[test]
        fn arbitrary_entries_are_kept(
            entries in proptest::collection::vec(("[a-z][a-z0-9-]{0,8}", "[ -~\n]{0,10}"), 0..4),
        ) {
            let mut config = json!({ "apiVersion": "v1", "kind": "Config", "current-context": "kind-a" });
            for section in Section::ALL {
                let item = |(name, text): &(String, String)| json!({ "name": name, section.content_key(): [text] });
                config[section.key()] = entries.iter().map(item).collect();
            }
            assert_round_trip(&config.to_string());
        }
    }
}
