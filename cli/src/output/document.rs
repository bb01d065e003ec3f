//! Serializes results as JSON or YAML documents.

use super::table::sanitize;
use hanse_api::name::project_of_namespace;
use hanse_local::error::{Error, Result};
use serde::Serialize;
use serde_json::{Value, json};

/// Serializes `value` as indented JSON with a final newline.
pub(crate) fn json<T: Serialize>(value: &T) -> Result<String> {
    let text = serde_json::to_string_pretty(value).map_err(|e| Error::failed(format!("cannot write JSON: {e}")))?;
    Ok(format!("{text}\n"))
}

/// Returns one line with the name of an object, or of each in a list. It is `PROJECT/NAME` for an object in a project.
pub(crate) fn names<T: Serialize>(value: &T) -> Result<String> {
    let line = |object: &Value| {
        let metadata = object.get("metadata").unwrap_or(object);
        let name = sanitize(metadata["name"].as_str()?.to_owned());
        Some(match metadata["namespace"].as_str().and_then(project_of_namespace) {
            Some(project) => format!("{project}/{name}\n"),
            None => format!("{name}\n"),
        })
    };
    let lines = match json!(value) {
        Value::Array(objects) => objects.iter().map(line).collect(),
        object => line(&object),
    };
    lines.ok_or_else(|| Error::usage("this result has no names").with_hint("use -o json or -o yaml"))
}

/// Serializes `value` as block-style YAML.
///
/// Strings such as `no` and `0123` are quoted, because YAML 1.1 readers such as kubectl would give them another type.
pub(crate) fn yaml<T: Serialize>(value: &T) -> Result<String> {
    // Keep each string on one line, so that long keys and certificates can be searched for and copied.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(value, options).map_err(|e| Error::failed(format!("cannot write YAML: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    #[test]
    fn yaml_matches_kubectl_style() {
        let value = json!({
            "apiVersion": "v1",
            "clusters": [{"cluster": {"server": "https://127.0.0.1:8443"}, "name": "a"}],
            "empty": [],
            "number": "0123",
            "yes": "no",
        });
        let expected = "apiVersion: v1\nclusters:\n- cluster:\n    server: https://127.0.0.1:8443\n  name: a\nempty: []\n\
                        number: \"0123\"\n\"yes\": \"no\"\n";
        assert_eq!(yaml(&value).unwrap(), expected);
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            ".{0,12}".prop_map(Value::from),
            "[ -~\n\t]{0,12}".prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                proptest::collection::btree_map("[ -~]{0,6}", inner, 0..4)
                    .prop_map(|m| Value::Object(m.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn yaml_round_trips(value in any_value()) {
            let text = yaml(&value).unwrap();
            let back: Value = serde_saphyr::from_str(&text).map_err(|e| TestCaseError::fail(format!("{e}\n{text}")))?;
            prop_assert_eq!(back, value, "{}", text);
        }
    }
}
