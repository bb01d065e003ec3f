//! The paths of objects and lists, and the parts of them that all kinds have.

use hanse_api::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::marker::PhantomData;

/// Number of characters that are kept of a name, UID or resource version. Those that the agent looks for are shorter.
pub const MAX_IDENTIFIER_CHARS: usize = 512;
/// Characters that are escaped in a segment of a path or in a query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The metadata that the agent reads.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[expect(missing_docs, reason = "the fields are those of Kubernetes")]
pub struct Metadata {
    #[serde(deserialize_with = "identifier")]
    pub name: String,
    #[serde(deserialize_with = "identifier")]
    pub namespace: String,
    #[serde(deserialize_with = "identifier")]
    pub uid: String,
    #[serde(deserialize_with = "identifier")]
    pub resource_version: String,
    pub deletion_timestamp: Option<Timestamp>,
    pub labels: Labels,
    pub annotations: Annotations,
    pub owner_references: Vec<OwnerReference>,
    pub finalizers: Vec<String>,
}

/// The annotations that the agent reads.
#[derive(Debug, Default, Deserialize)]
pub struct Annotations {
    /// `true` lets the agent prune an object that may hold data.
    #[serde(rename = "hanse.dev/prune")]
    pub prune: Option<String>,
    /// The version of the manifest from which the agent has created an object that runs to completion.
    #[serde(rename = "hanse.dev/manifest-version")]
    pub manifest_version: Option<String>,
}

/// The owner of an object.
#[derive(Debug, Deserialize)]
pub struct OwnerReference {
    /// Its UID.
    pub uid: String,
}

fn identifier<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    String::deserialize(deserializer).map(|text| text.chars().take(MAX_IDENTIFIER_CHARS).collect())
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ListMetadata {
    pub(crate) resource_version: String,
    #[serde(rename = "continue")]
    pub(crate) next_page: String,
}

/// One response to a list request.
#[derive(Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
pub struct Page<T> {
    #[serde(default)]
    pub(crate) metadata: ListMetadata,
    /// The objects. They may be null, but a response without this field is not taken for an empty list.
    #[serde(deserialize_with = "Option::deserialize")]
    pub items: Option<Vec<T>>,
}

/// The labels that the agent reads.
#[derive(Debug, Default, Deserialize)]
pub struct Labels {
    /// Present on every object that the agent applies.
    #[serde(rename = "hanse.dev/applied")]
    pub applied: Option<IgnoredAny>,
}

/// An object of any kind.
#[derive(Deserialize)]
pub struct Object {
    /// Its metadata.
    pub metadata: Metadata,
}

/// The resource that serves a kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// Path of its group and version.
    pub(crate) prefix: String,
    pub(crate) plural: String,
    /// True if its objects are in namespaces.
    pub is_namespaced: bool,
}

impl Resource {
    /// Returns a resource of the core group.
    pub fn core(plural: &str, is_namespaced: bool) -> Self {
        Self {
            prefix: "/api/v1".to_owned(),
            plural: plural.to_owned(),
            is_namespaced,
        }
    }

    /// Returns the resource of a kind whose plural is known to be regular, which saves a discovery request.
    pub fn well_known(api_version: &str, kind: &str, is_namespaced: bool) -> Self {
        let root = if api_version.contains('/') { "apis" } else { "api" };
        let plural = match kind.to_lowercase() {
            name if name == "endpoints" => name,
            name if name.ends_with('s') => format!("{name}es"),
            name if name.ends_with("policy") => format!("{}ies", name.trim_end_matches('y')),
            name => format!("{name}s"),
        };
        Self {
            prefix: format!("/{root}/{api_version}"),
            plural,
            is_namespaced,
        }
    }

    /// Returns the path of its objects in one namespace, or in all.
    pub fn collection(&self, namespace: Option<&str>) -> String {
        let Self { prefix, plural, .. } = self;
        match namespace.map(|name| utf8_percent_encode(name, ESCAPED)) {
            Some(namespace) => format!("{prefix}/namespaces/{namespace}/{plural}"),
            None => format!("{prefix}/{plural}"),
        }
    }

    /// Returns the path of one object.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let collection = self.collection(self.is_namespaced.then_some(namespace));
        format!("{collection}/{}", utf8_percent_encode(name, ESCAPED))
    }
}

/// The objects to list or watch, which are decoded as `T`.
pub struct Selection<T> {
    pub(crate) path: String,
    pub(crate) is_metadata_only: bool,
    decoded: PhantomData<fn() -> T>,
}

impl<K: kube::Resource<DynamicType = ()>> Selection<K> {
    /// Selects the objects of a kind in one namespace, or in all.
    pub fn of(namespace: Option<&str>) -> Self {
        Self {
            is_metadata_only: K::metadata_api(),
            ..Self::at(K::url_path(&(), namespace))
        }
    }
}

impl Selection<Object> {
    /// Selects only the metadata of the objects at `path`.
    pub fn metadata(path: impl Into<String>) -> Self {
        Self {
            is_metadata_only: true,
            ..Self::at(path)
        }
    }
}

impl<T> Selection<T> {
    /// Selects the objects at `path`, which may have a query.
    pub fn at(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            is_metadata_only: false,
            decoded: PhantomData,
        }
    }

    /// Adds a label selector.
    pub fn labels(&self, selector: &str) -> Self {
        self.with("labelSelector", selector)
    }

    /// Selects only the objects with this name.
    pub fn named(&self, name: &str) -> Self {
        self.with("fieldSelector", format!("metadata.name={name}"))
    }

    /// Adds a parameter to the query.
    pub fn with(&self, name: &str, value: impl ToString) -> Self {
        let value = value.to_string();
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let path = format!(
            "{}{separator}{name}={}",
            self.path,
            utf8_percent_encode(&value, ESCAPED)
        );
        Self { path, ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_leave_its_segment() {
        let path = Resource::core("secrets", true).path("a/b", "c?d=e#f");
        assert_eq!(path, "/api/v1/namespaces/a%2Fb/secrets/c%3Fd%3De%23f");
    }
}
