//! Stored objects that cannot be decoded (see [`hanse_api::stored`]).
//!
//! Lists, watches and deletions use a placeholder for such an object. It has only a name, a UID and an annotation, so
//! it breaks no client, has no owner and has no finalizers, but an administrator can find and delete it.

use crate::backend::Backend;
use crate::kind::{Kind, api_version};
use crate::object;
use hanse_api::Timestamp;
use hanse_api::kinds::{ANNOTATION_UNDECODABLE, KindName};
use hanse_api::status::ApiResult;
use hanse_base::cache::GenerationalCache;
use hanse_state::objects::StoredObject;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

/// Number of entries per generation of [`DecodableCache`]. It covers the longest list without pagination.
const CACHE_CAPACITY: usize = 50_000;

/// The fields that are recovered from an undecodable object. Other fields are skipped, at any depth.
#[derive(Default, Deserialize)]
struct Remains {
    metadata: RemainingMeta,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemainingMeta {
    uid: Option<String>,
    creation_timestamp: Option<Timestamp>,
}

/// Returns the placeholder for an object that is stored as `kind`.
pub(crate) fn placeholder(kind: &KindName, stored: &StoredObject, error: &dyn std::fmt::Display) -> Value {
    let StoredObject { namespace, name, .. } = stored;
    tracing::warn!(%error, kind = kind.kind, namespace, name, "cannot decode a stored object; repair or delete it");

    let Remains { metadata } = serde_json::from_slice(&stored.value).unwrap_or_default();
    let mut value = json!({
        "apiVersion": api_version(kind),
        "kind": kind.kind,
        "metadata": {
            "name": name,
            "namespace": kind.namespaced.then_some(namespace),
            "uid": metadata.uid,
            "creationTimestamp": metadata.creation_timestamp,
            "resourceVersion": stored.revision.to_string(),
            "annotations": { ANNOTATION_UNDECODABLE: "true" },
        },
    });
    object::drop_nulls(&mut value);
    value
}

/// Returns an object that is stored as `kind`, or its placeholder.
pub fn parse_or_placeholder(kind: &KindName, stored: &StoredObject) -> Value {
    Backend::decode(kind, stored).unwrap_or_else(|error| placeholder(kind, stored, &error))
}

/// Returns an object as clients see it. Fails if it cannot be decoded or unsealed.
pub(crate) fn try_present(backend: &Backend, kind: &dyn Kind, stored: &StoredObject) -> ApiResult<Value> {
    backend.present(kind, Backend::decode(kind.stored_as(), stored)?)
}

/// Returns an object or its placeholder, as clients see it.
pub(crate) fn present(backend: &Backend, kind: &dyn Kind, stored: &StoredObject) -> Value {
    try_present(backend, kind, stored)
        .unwrap_or_else(|error| (kind.info().present)(placeholder(kind.stored_as(), stored, &error)))
}

/// The object versions that are known to be decodable, so that lists can copy their bytes without decoding them again.
pub(crate) struct DecodableCache(Mutex<GenerationalCache<()>>);

impl Default for DecodableCache {
    fn default() -> Self {
        Self(Mutex::new(GenerationalCache::new(CACHE_CAPACITY)))
    }
}

impl DecodableCache {
    /// Returns `stored`, with its placeholder as the value if it cannot be decoded.
    pub(crate) fn screen(&self, kind: &KindName, stored: StoredObject) -> StoredObject {
        let namespace = &stored.namespace;
        let name = &stored.name;
        let revision = stored.revision;
        let key = format!("{revision}/{}/{}/{namespace}/{name}", kind.group, kind.plural).into_bytes();
        if self.0.lock().get(&key).is_some() {
            return stored;
        }

        match Backend::decode(kind, &stored) {
            Ok(_) => {
                self.0.lock().put(key, ());
                stored
            }
            Err(error) => {
                let value = placeholder(kind, &stored, &error).to_string().into();
                StoredObject { value, ..stored }
            }
        }
    }
}
