//! Fast path for objects that are served as stored: copies their bytes into the response and inserts only the
//! `resourceVersion`. Decoding and re-encoding an object costs twenty times as much.

use crate::backend::Backend;
use crate::kind::{Kind, api_version};
use crate::object;
use hanse_api::status::ApiResult;
use hanse_state::objects::StoredObject;
use memchr::memmem;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write as _;

/// Maximum number of bytes that the `resourceVersion` adds to an object.
const RESOURCE_VERSION_BYTES: usize = 48;

/// An object in a list or watch response.
#[derive(Debug)]
pub enum Item {
    /// The raw stored object.
    Stored(StoredObject),
    /// A decoded or computed object.
    Decoded(Value),
}

impl Item {
    /// Returns the decoded object with its `resourceVersion`.
    ///
    /// # Errors
    ///
    /// Returns 500 if the stored bytes are not JSON.
    pub fn value(self) -> ApiResult<Value> {
        match self {
            Self::Stored(stored) => Backend::parse(&stored),
            Self::Decoded(value) => Ok(value),
        }
    }

    /// Returns the same object with another `resourceVersion`.
    #[must_use]
    pub(crate) fn with_revision(self, revision: i64) -> Self {
        match self {
            Self::Stored(stored) => Self::Stored(StoredObject { revision, ..stored }),
            Self::Decoded(mut value) => {
                object::meta_mut(&mut value).insert("resourceVersion".into(), revision.to_string().into());
                Self::Decoded(value)
            }
        }
    }

    /// Returns the object's namespace and name.
    pub(crate) fn namespaced_name(&self) -> (&str, &str) {
        match self {
            Self::Stored(stored) => (&stored.namespace, &stored.name),
            Self::Decoded(value) => (object::meta_str(value, "namespace"), object::name(value)),
        }
    }

    /// Returns the approximate encoded size in bytes, or 0 if it is unknown.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Stored(stored) => stored.value.len() + RESOURCE_VERSION_BYTES,
            Self::Decoded(_) => 0,
        }
    }
}

/// Common prefix of all stored objects of a kind, up to the first field of `metadata`.
#[derive(Debug)]
pub(crate) struct ObjectPrefix(String);

impl ObjectPrefix {
    pub(crate) fn for_kind(kind: &dyn Kind) -> Self {
        let names = kind.names();
        let version = api_version(names);
        let kind = names.kind;
        Self(format!(r#"{{"apiVersion":"{version}","kind":"{kind}","metadata":{{"#))
    }

    /// Appends the stored object with its `resourceVersion`. Returns false and appends nothing if the object is not in
    /// this server's canonical form and must be decoded.
    pub(crate) fn append(&self, stored: &StoredObject, out: &mut Vec<u8>) -> bool {
        let Some(rest) = stored.value.strip_prefix(self.0.as_bytes()) else {
            return false;
        };
        // Empty metadata would leave a trailing comma, and an existing `resourceVersion` would be duplicated.
        if rest.first() != Some(&b'"') || memmem::find(rest, br#""resourceVersion":"#).is_some() {
            return false;
        }
        out.extend_from_slice(self.0.as_bytes());
        // Writing to a `Vec` cannot fail.
        write!(out, r#""resourceVersion":"{}","#, stored.revision).is_ok_and(|()| {
            out.extend_from_slice(rest);
            true
        })
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Labelled {
    metadata: Metadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    labels: Option<BTreeMap<String, String>>,
}

/// Decodes only the labels of a stored object.
pub(crate) fn labels(stored: &StoredObject) -> ApiResult<BTreeMap<String, String>> {
    match serde_json::from_slice::<Labelled>(&stored.value) {
        Ok(object) => Ok(object.metadata.labels.unwrap_or_default()),
        Err(error) => Err(Backend::decode_error(stored, &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use proptest::prelude::*;
    use serde_json::json;

    fn stored(value: &str) -> StoredObject {
        StoredObject {
            namespace: String::new(),
            name: "a".into(),
            value: value.to_owned().into(),
            revision: 12_345,
            created: 1,
        }
    }

    fn project() -> &'static dyn Kind {
        &testing::PROJECT
    }

    fn copied(value: &str) -> Option<Value> {
        let mut out = b"before".to_vec();
        let done = ObjectPrefix::for_kind(project()).append(&stored(value), &mut out);
        assert_eq!(done, out.len() > 6, "output must be appended completely or not at all");
        done.then(|| serde_json::from_slice(&out[6..]).unwrap())
    }

    /// Generates arbitrary JSON, including strings that look like a `resourceVersion` field.
    fn arbitrary_json() -> impl Strategy<Value = Value> {
        let word = prop_oneof![
            Just("resourceVersion".to_owned()),
            Just(r#""resourceVersion":"1""#.to_owned()),
            Just(r#"{"metadata":{"resourceVersion":"#.to_owned()),
            "\\PC{0,6}",
        ];
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<i32>().prop_map(Value::from),
            word.clone().prop_map(Value::from)
        ];
        leaf.prop_recursive(3, 24, 4, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(word.clone(), inner, 0..4).prop_map(|map| json!(map)),
            ]
        })
    }

    proptest! {
        #[test]
        fn copied_object_equals_the_decoded_object(
            mut metadata in prop::collection::btree_map("[a-z]{1,4}|resourceVersion", arbitrary_json(), 0..4),
            spec in arbitrary_json(),
        ) {
            metadata.insert("name".into(), "a".into());
            let object = json!({
                "apiVersion": "management.loft.sh/v1", "kind": "Project", "metadata": metadata, "spec": spec,
            });
            let text = object.to_string();
            if let Some(copied) = copied(&text) {
                prop_assert_eq!(copied, Backend::parse(&stored(&text)).unwrap());
            }
        }
    }

    #[test]
    fn only_canonical_objects_are_copied() {
        let canonical = r#"{"apiVersion":"management.loft.sh/v1","kind":"Project","metadata":{"name":"a"},"spec":{}}"#;
        let result = copied(canonical).unwrap();
        assert_eq!(result["metadata"], json!({ "name": "a", "resourceVersion": "12345" }));
        for other in [
            canonical.replace(r#"{"name":"a"}"#, "{}"),
            canonical.replace("Project", "Other"),
            canonical.replace(r#""name":"a""#, r#""name":"a","resourceVersion":"1""#),
            format!(" {canonical}"),
            "{}".to_owned(),
            String::new(),
        ] {
            assert_eq!(copied(&other), None, "{other}");
        }
    }

    #[test]
    fn labels_are_decoded_without_the_rest() {
        let label_count = |value: &str| labels(&stored(value)).map(|labels| labels.len()).map_err(|s| s.code);
        assert_eq!(
            label_count(r#"{"metadata":{"name":"a","labels":{"b":"c"}},"spec":{"x":[1]}}"#),
            Ok(1)
        );
        assert_eq!(label_count(r#"{"metadata":{"labels":null}}"#), Ok(0));
        assert_eq!(label_count("{}"), Ok(0));
        assert_eq!(label_count("{"), Err(500));
    }
}
