//! Removes an object that is in the way of a manifest, because it is stuck in deletion or has other immutable fields.
//! It stays if its removal could destroy data.

use crate::error::Cause;
use hanse_api::Timestamp;
use hanse_k8s::{ApiClient, ApiError, Metadata, optional};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time that the finalizers of a deleted object get before the agent removes them.
const FINALIZER_GRACE: Duration = Duration::from_secs(20);
/// Finalizers that stay after that time. Removing them would delete the object's dependents, or leak a load balancer.
const KEPT_FINALIZERS: [&str; 2] = ["orphan", "service.kubernetes.io/load-balancer-cleanup"];
/// Fields with the entries of a ConfigMap or a Secret.
const ENTRY_FIELDS: [&str; 3] = ["binaryData", "data", "stringData"];

/// What the deletion of an object would lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Content {
    /// Nothing, and it decides who has access. Its finalizers are removed at once.
    Access,
    /// Nothing that its manifest cannot bring back.
    Reproducible,
    /// It may hold data or own some, and its finalizers may protect that.
    Data,
}

/// An object that has the name of a manifest.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Existing {
    metadata: Metadata,
    data: BTreeMap<String, IgnoredAny>,
    binary_data: BTreeMap<String, IgnoredAny>,
}

impl Existing {
    /// Returns true for a ConfigMap or a Secret with an entry that the manifest `body` lacks.
    fn has_own_entries(&self, body: &Value) -> bool {
        let is_defined = |key: &String| ENTRY_FIELDS.iter().any(|field| body[field].get(key).is_some());
        !self.data.keys().chain(self.binary_data.keys()).all(is_defined)
    }
}

/// Returns the object at `path`, if it is the reason why `body` was rejected with `error` and may be replaced.
pub(crate) async fn find(
    api: &ApiClient,
    path: &str,
    body: &Value,
    content: Content,
    error: ApiError,
) -> Result<Metadata, Cause> {
    if !is_invalid(&error) || !is_valid_as_new(api, path, body).await {
        return Err(error.into());
    }
    if content == Content::Data {
        return Err(Cause::HoldsData(error));
    }

    let existing: Existing = api.get(path).await?;
    if existing.has_own_entries(body) {
        return Err(Cause::HoldsData(error));
    }
    Ok(existing.metadata)
}

/// Returns true if validation has rejected a request. Admission policies use the same status, and are not overridden.
fn is_invalid(error: &ApiError) -> bool {
    matches!(error, ApiError::Rejected { code: 422, message, .. } if message.contains("\" is invalid"))
}

/// Returns true if only the existing object keeps `body` from being created. The API server looks for a conflict of
/// names after validation and admission, so an object is never deleted for a manifest that would be rejected anyway.
async fn is_valid_as_new(api: &ApiClient, path: &str, body: &Value) -> bool {
    let Some((collection, _name)) = path.rsplit_once('/') else {
        return false;
    };
    let created = api.create(&format!("{collection}?dryRun=All"), body).await;
    matches!(created, Err(ApiError::Rejected { code: 409, .. }))
}

/// Deletes an object and removes its finalizers, or fails if they must stay.
pub(crate) async fn remove(api: &ApiClient, path: &str, metadata: &Metadata, content: Content) -> Result<(), Cause> {
    if metadata.deletion_timestamp.is_none() {
        api.delete(path, &metadata.uid).await?;
        if metadata.finalizers.is_empty() {
            return Ok(());
        }
    }

    if !may_release(metadata, content, api.clock.wall()) {
        return Err(Cause::Terminating);
    }
    let patch = json!({ "metadata": { "uid": metadata.uid, "finalizers": null } });
    optional(api.merge(path, &patch).await)?;
    Ok(())
}

fn may_release(metadata: &Metadata, content: Content, now: Timestamp) -> bool {
    let deleted_at = metadata.deletion_timestamp;
    let is_stuck = deleted_at.is_some_and(|deleted_at| now >= deleted_at.plus(FINALIZER_GRACE));
    let is_kept = |finalizer: &String| KEPT_FINALIZERS.contains(&finalizer.as_str());
    match content {
        Content::Access => true,
        Content::Reproducible => is_stuck && !metadata.finalizers.iter().any(is_kept),
        Content::Data => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finalizers_are_removed_only_after_their_time_and_if_they_protect_nothing() {
        let deleted_at = Timestamp::from_millis(1_790_000_000_000);
        for (finalizer, content, seconds, expected) in [
            ("example.com/hold", Content::Reproducible, 20, true),
            ("example.com/hold", Content::Reproducible, 19, false),
            ("example.com/hold", Content::Data, 3600, false),
            ("orphan", Content::Access, 0, true),
            ("orphan", Content::Reproducible, 3600, false),
        ] {
            let metadata = json!({ "deletionTimestamp": deleted_at, "finalizers": [finalizer] });
            let metadata = serde_json::from_value(metadata).unwrap();
            let now = deleted_at.plus(Duration::from_secs(seconds));
            assert_eq!(
                may_release(&metadata, content, now),
                expected,
                "{metadata:?} after {seconds} s"
            );
        }
    }

    #[test]
    fn entries_that_the_manifest_lacks_are_data() {
        let body = json!({ "stringData": { "a": "1" } });
        for (object, expected) in [
            (json!({}), false),
            (json!({ "data": { "a": "Mg==" } }), false),
            (json!({ "data": { "a": "MQ==", "b": "Mg==" } }), true),
            (json!({ "binaryData": { "b": "Mg==" } }), true),
        ] {
            let existing: Existing = serde_json::from_value(object.clone()).unwrap();
            assert_eq!(existing.has_own_entries(&body), expected, "{object}");
        }
    }
}
