//! Helpers for objects as JSON values, and the handling of server-owned fields.
//!
//! Objects are stored as received, so that fields of a later version or of vCluster Platform survive a round trip. Only
//! the rules of each kind use typed access.

use hanse_api::Timestamp;
use hanse_api::kinds::{Control, FINALIZER_PREFIX, KindName};
use hanse_api::ownership;
pub use hanse_api::schema::drop_nulls;
use hanse_api::status::Cause;
pub use hanse_api::validation::validate_metadata;
use serde_json::{Map, Value, json};

/// Returns `metadata`, or null.
pub fn meta(object: &Value) -> &Value {
    &object["metadata"]
}

/// Returns `spec`, or null.
pub fn spec(object: &Value) -> &Value {
    &object["spec"]
}

/// Returns `metadata.annotations`, or null.
pub fn annotations(object: &Value) -> &Value {
    &meta(object)["annotations"]
}

/// Sets `apiVersion` and `kind`.
pub(crate) fn set_type(object: &mut Value, kind: &KindName) {
    let fields = as_map(object);
    fields.insert("apiVersion".into(), kind.api_version().trim_start_matches('/').into());
    fields.insert("kind".into(), kind.kind.into());
}

/// Returns `metadata`, replacing it with an empty map if it is absent or has the wrong type.
pub fn meta_mut(object: &mut Value) -> &mut Map<String, Value> {
    member_mut(object, "metadata")
}

/// Returns the member `key`, replacing it with an empty map if it is absent or has the wrong type.
pub fn member_mut<'a>(value: &'a mut Value, key: &str) -> &'a mut Map<String, Value> {
    as_map(as_map(value).entry(key).or_insert_with(|| json!({})))
}

/// Returns `value` as a map, replacing it with an empty one if it has another type.
pub fn as_map(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    match value {
        Value::Object(map) => map,
        // The value was replaced with a map above.
        _ => unreachable!("the value is an object"),
    }
}

/// Returns a string field of `metadata`, or an empty string if it is absent.
pub fn meta_str<'a>(object: &'a Value, key: &str) -> &'a str {
    meta(object)[key].as_str().unwrap_or_default()
}

/// Returns `metadata.name`.
pub fn name(object: &Value) -> &str {
    meta_str(object, "name")
}

/// Returns true if the object is marked for deletion.
pub fn is_terminating(object: &Value) -> bool {
    meta(object)["deletionTimestamp"].is_string()
}

/// Returns `metadata.finalizers`.
pub fn finalizers(object: &Value) -> Vec<&str> {
    meta(object)["finalizers"]
        .as_array()
        .map(|f| f.iter().filter_map(Value::as_str).collect())
        .unwrap_or_default()
}

/// Adds a finalizer unless it is already present.
fn add_finalizer(object: &mut Value, finalizer: &str) {
    if !finalizers(object).contains(&finalizer) {
        let list = meta_mut(object).entry("finalizers").or_insert_with(|| json!([]));
        if !list.is_array() {
            *list = json!([]);
        }
        if let Some(list) = list.as_array_mut() {
            list.push(finalizer.into());
        }
    }
}

/// Initializes the metadata of a new object, and removes the fields that clients may not set.
pub fn init_metadata(object: &mut Value, uid: String, now: Timestamp) {
    let meta = meta_mut(object);
    for key in [
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
        "managedFields",
        "resourceVersion",
    ] {
        meta.remove(key);
    }
    meta.insert("uid".into(), uid.into());
    meta.insert("creationTimestamp".into(), now.to_string().into());
    meta.insert("generation".into(), 1.into());
}

/// Fields of `metadata` that only the server writes.
const SERVER_OWNED: [&str; 7] = [
    "name",
    "namespace",
    "uid",
    "creationTimestamp",
    "generation",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];

/// Returns the object to store for an update of the main resource: `new`, with the status and server-owned fields of
/// `old`.
pub(crate) fn merge_update(old: &Value, mut new: Value) -> Value {
    keep_server_owned(old, &mut new);
    keep_own_finalizers(old, &mut new);
    copy_field(old, &mut new, "status");
    if differs_in_spec(old, &new) {
        bump_generation(&mut new);
    }
    new
}

/// Returns the object to store for an update of `/status`: `old`, with the status of `new`.
pub(crate) fn merge_status(old: &Value, new: &Value) -> Value {
    let mut merged = old.clone();
    copy_field(new, &mut merged, "status");
    merged
}

/// Keeps Hanse's finalizers until the object is deleted. A manifest does not have them, so `kubectl replace` would
/// otherwise remove them, and a later deletion would bypass the controllers.
fn keep_own_finalizers(old: &Value, new: &mut Value) {
    for finalizer in finalizers(old) {
        if finalizer.starts_with(FINALIZER_PREFIX) && !is_terminating(old) {
            add_finalizer(new, finalizer);
        }
    }
}

/// Copies the field at `path`, which has dots between its parts, from `old` to `new`, unless `new` has it.
pub fn keep_field(old: &Value, new: &mut Value, path: &str) {
    let Some(value) = path.split('.').try_fold(old, |parent, name| parent.get(name)) else {
        return;
    };

    let mut field = new;
    for name in path.split('.') {
        field = as_map(field).entry(name).or_insert(Value::Null);
    }
    if field.is_null() {
        field.clone_from(value);
    }
}

fn copy_field(from: &Value, to: &mut Value, key: &str) {
    let map = as_map(to);
    match from.get(key) {
        Some(value) => {
            map.insert(key.into(), value.clone());
        }
        None => {
            map.remove(key);
        }
    }
}

fn keep_server_owned(old: &Value, new: &mut Value) {
    copy_field(old, new, "apiVersion");
    copy_field(old, new, "kind");

    let old_meta = meta(old);
    let meta = meta_mut(new);
    meta.remove("resourceVersion");
    meta.remove("selfLink");
    meta.remove("managedFields");
    for key in SERVER_OWNED {
        match old_meta.get(key) {
            Some(value) => meta.insert(key.into(), value.clone()),
            None => meta.remove(key),
        };
    }

    // An empty map or list is equivalent to an absent one.
    meta.retain(|key, value| {
        let is_empty = match value {
            Value::Object(map) => map.is_empty(),
            Value::Array(list) => list.is_empty(),
            Value::Null => true,
            _ => false,
        };
        let is_collection = matches!(
            key.as_str(),
            "labels" | "annotations" | "finalizers" | "ownerReferences"
        );
        !(is_empty && is_collection)
    });
}

/// `generation` counts changes of everything but metadata and status.
fn differs_in_spec(old: &Value, new: &Value) -> bool {
    let rest = |object: &Value| {
        let mut map = object.as_object().cloned().unwrap_or_default();
        map.remove("metadata");
        map.remove("status");
        map
    };
    rest(old) != rest(new)
}

/// Increments `generation` if the object has one. Some built-in kinds do not.
pub fn bump_generation(object: &mut Value) {
    if let Some(generation) = meta(object)["generation"].as_i64() {
        meta_mut(object).insert("generation".into(), (generation + 1).into());
    }
}

/// Removes duplicate owner references. Returns Kubernetes' warning if there were any.
pub(crate) fn deduplicate_owners(object: &mut Value) -> Option<String> {
    let references = object.pointer_mut("/metadata/ownerReferences")?.as_array_mut()?;
    let duplicates = ownership::deduplicate(references);
    (!duplicates.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may reject \
             such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            duplicates.join(", ")
        )
    })
}

/// Returns an error if a client adds a finalizer to an object that controllers own. `old` is null for a create.
pub(crate) fn validate_owned_finalizers(kind: &KindName, old: &Value, new: &Value) -> Option<Cause> {
    let existing = finalizers(old);
    let is_added = finalizers(new).iter().any(|finalizer| !existing.contains(finalizer));
    (is_added && kind.traits.control == Control::Owned).then(|| {
        let message = format!(
            "Forbidden: only the server adds finalizers to a {}; omit them",
            kind.kind
        );
        Cause::forbidden("metadata.finalizers", message)
    })
}

/// Returns an error if a finalizer is added to a terminating object.
pub(crate) fn validate_finalizer_update(old: &Value, new: &Value) -> Vec<Cause> {
    let existing = finalizers(old);
    let added: Vec<&str> = finalizers(new).into_iter().filter(|f| !existing.contains(f)).collect();
    if is_terminating(old) && !added.is_empty() {
        return vec![Cause::forbidden(
            "metadata.finalizers",
            format!(
                "Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers {added:?}"
            ),
        )];
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored() -> Value {
        json!({
            "apiVersion": "g/v1", "kind": "K",
            "metadata": { "name": "a", "uid": "u", "generation": 2, "creationTimestamp": "t", "labels": { "x": "1" } },
            "spec": { "size": 1 }, "status": { "phase": "Ready" }
        })
    }

    #[test]
    fn update_cannot_change_server_owned_fields() {
        let new = json!({
            "apiVersion": "other/v9", "kind": "Other",
            "metadata": { "name": "b", "uid": "x", "generation": 99, "creationTimestamp": "z", "deletionTimestamp": "now",
                          "resourceVersion": "5", "managedFields": [], "labels": {} },
            "spec": { "size": 1 }, "status": { "phase": "Forged" }
        });
        let merged = merge_update(&stored(), new);
        let want = json!({
            "apiVersion": "g/v1", "kind": "K",
            "metadata": { "name": "a", "uid": "u", "generation": 2, "creationTimestamp": "t" },
            "spec": { "size": 1 }, "status": { "phase": "Ready" }
        });
        assert_eq!(merged, want);
    }

    #[test]
    fn generation_counts_changes_of_the_spec_only() {
        let mut labels = stored();
        meta_mut(&mut labels).insert("labels".into(), json!({ "x": "2" }));
        assert_eq!(merge_update(&stored(), labels)["metadata"]["generation"], 2);
        let mut spec = stored();
        spec["spec"]["size"] = 2.into();
        assert_eq!(merge_update(&stored(), spec)["metadata"]["generation"], 3);
        let status =
            json!({ "metadata": { "labels": { "y": "1" } }, "spec": { "size": 9 }, "status": { "phase": "Failed" } });
        let merged = merge_status(&stored(), &status);
        assert_eq!(merged["status"]["phase"], "Failed");
        assert_eq!(
            (&merged["spec"], &merged["metadata"]),
            (&stored()["spec"], &stored()["metadata"])
        );
    }

    #[test]
    fn terminating_object_rejects_new_finalizers() {
        let old = json!({ "metadata": { "deletionTimestamp": "t", "finalizers": ["a"] } });
        let more = json!({ "metadata": { "finalizers": ["a", "b"] } });
        assert_eq!(validate_finalizer_update(&old, &more).len(), 1);
        assert!(validate_finalizer_update(&old, &json!({})).is_empty());
        assert!(validate_finalizer_update(&stored(), &more).is_empty());
    }
}
