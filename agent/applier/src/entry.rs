//! One desired object, and the requests that bring it to its goal.

use crate::error::{ApplyError, Cause};
use crate::obstacles::{self, Content};
use hanse_api::tenants::config::objects::ObjectId;
use hanse_k8s::{ApiClient, ApiError, Metadata, Resource, optional};
use serde::Deserialize;
use serde_json::{Value, json};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The mutable fields with which roles and bindings grant access.
const ACCESS_FIELDS: [&str; 3] = ["aggregationRule", "rules", "subjects"];

/// The state in which an object is kept.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// It has the fields of the manifest, through server-side apply. The cluster's users may add others.
    Applied(Content),
    /// A role or a binding that grants exactly what the manifest does. If it already does, no webhook is called.
    Exact(Ownership),
    /// It exists, and has the labels and annotations of the manifest. It may contain the users' own objects.
    Labelled,
    /// It exists. The cluster's users may edit it.
    Exists,
    /// It does not exist.
    Absent(Ownership),
}

/// The existing objects that the agent may change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Ownership {
    /// Any object with the name.
    Name,
    /// Only one with this label. That spares an object which a user has put in its place.
    Label {
        /// Key of the label.
        key: &'static str,
        /// Its value.
        value: &'static str,
    },
    /// Only the one with this UID.
    Uid(String),
}

impl Ownership {
    fn covers(&self, object: &Value) -> bool {
        match self {
            Self::Name => true,
            Self::Label { key, value } => object["metadata"]["labels"][key] == *value,
            Self::Uid(uid) => object["metadata"]["uid"] == *uid,
        }
    }
}

/// A desired object. It has no `Debug`, because it may be a Secret.
pub struct Entry {
    /// Kind and name of the object.
    pub id: ObjectId,
    /// Its path in the API.
    pub path: String,
    /// The manifest.
    pub body: Value,
    /// The state in which it is kept.
    pub goal: Goal,
}

impl Entry {
    /// Returns the entry for one of the agent's own manifests, which names a namespace if its kind has one.
    pub fn new(body: Value, goal: Goal) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let namespace = body["metadata"]["namespace"].as_str();
        let id = ObjectId {
            api_version: text(&body["apiVersion"]),
            kind: text(&body["kind"]),
            namespace: namespace.unwrap_or("default").to_owned(),
            name: text(&body["metadata"]["name"]),
        };

        let resource = Resource::well_known(&id.api_version, &id.kind, namespace.is_some());
        let path = resource.path(&id.namespace, &id.name);
        Self { id, path, body, goal }
    }

    /// Returns the entry that deletes the object `id` with the UID `uid`.
    pub(crate) fn removal(resource: &Resource, id: ObjectId, uid: String) -> Self {
        Self {
            path: resource.path(&id.namespace, &id.name),
            id,
            body: Value::Null,
            goal: Goal::Absent(Ownership::Uid(uid)),
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.goal.hash(&mut hasher);
        self.body.hash(&mut hasher);
        hasher.finish()
    }

    /// Brings the object to its goal. Returns its resource version if that goal is [`Goal::Applied`].
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or an obstacle is still there.
    pub async fn enforce(&self, api: &ApiClient) -> Result<Option<String>, ApplyError> {
        let verb = match self.goal {
            Goal::Absent(_) => "remove",
            _ => "apply",
        };
        let reached = Box::pin(self.reach_goal(api)).await;
        reached.map_err(|cause| ApplyError::new(verb, &self.id, cause))
    }

    async fn reach_goal(&self, api: &ApiClient) -> Result<Option<String>, Cause> {
        match &self.goal {
            Goal::Applied(content) => return self.apply(api, *content).await.map(Some),
            Goal::Exact(ownership) => self.restore(api, ownership).await?,
            Goal::Labelled => {
                let patch = json!({ "metadata": self.body["metadata"] });
                if optional(api.merge(&self.path, &patch).await)?.is_none() {
                    self.create(api).await?;
                }
            }
            Goal::Exists => {
                if optional(api.get_metadata(&self.cached_path()).await)?.is_none() {
                    self.create(api).await?;
                }
            }
            Goal::Absent(ownership) => self.remove(api, ownership).await?,
        }
        Ok(None)
    }

    async fn apply(&self, api: &ApiClient, content: Content) -> Result<String, Cause> {
        let obstacle = match api.apply(&self.path, &self.body).await {
            Ok(metadata) if metadata.deletion_timestamp.is_none() => return Ok(metadata.resource_version),
            Ok(terminating) => terminating,
            Err(error) => obstacles::find(api, &self.path, &self.body, content, error).await?,
        };
        obstacles::remove(api, &self.path, &obstacle, content).await?;

        let metadata = api.apply(&self.path, &self.body).await?;
        match metadata.deletion_timestamp {
            None => Ok(metadata.resource_version),
            Some(_) => Err(Cause::Terminating),
        }
    }

    async fn restore(&self, api: &ApiClient, ownership: &Ownership) -> Result<(), Cause> {
        let Some(present) = optional(api.get::<Value>(&self.cached_path()).await)? else {
            return Ok(self.create(api).await?);
        };
        let metadata = metadata_of(&present)?;

        match repair(ownership, &self.body, &present) {
            None => {}
            Some(Repair::Update) => {
                let mut body = self.body.clone();
                body["metadata"]["resourceVersion"] = metadata.resource_version.into();
                api.replace(&self.path, &body).await?;
            }
            Some(Repair::Recreate) => {
                obstacles::remove(api, &self.path, &metadata, Content::Access).await?;
                self.create(api).await?;
            }
        }
        Ok(())
    }

    /// Creates the object, unless another writer has just done so.
    async fn create(&self, api: &ApiClient) -> Result<(), ApiError> {
        let (collection, _name) = self.path.rsplit_once('/').ok_or(ApiError::Malformed)?;
        match api.create(collection, &self.body).await {
            Err(ApiError::Rejected { code: 409, .. }) => Ok(()),
            created => created,
        }
    }

    async fn remove(&self, api: &ApiClient, ownership: &Ownership) -> Result<(), ApiError> {
        match ownership {
            Ownership::Name => api.delete_with(&self.path, &json!({})).await,
            Ownership::Uid(uid) => api.delete(&self.path, uid).await,
            Ownership::Label { .. } => match optional(api.get::<Value>(&self.path).await)? {
                Some(present) if ownership.covers(&present) => {
                    let metadata = metadata_of(&present)?;
                    api.delete(&self.path, &metadata.uid).await
                }
                _ => Ok(()),
            },
        }
    }

    /// Returns the path that reads the object from the API server's watch cache, which puts no load on the store.
    fn cached_path(&self) -> String {
        format!("{}?resourceVersion=0", self.path)
    }
}

fn metadata_of(object: &Value) -> Result<Metadata, ApiError> {
    Metadata::deserialize(&object["metadata"]).map_err(|_invalid| ApiError::Malformed)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repair {
    Update,
    /// Delete the object despite its finalizers, and create it again.
    Recreate,
}

/// Returns the repair that turns the role or binding `present` into `desired`.
fn repair(ownership: &Ownership, desired: &Value, present: &Value) -> Option<Repair> {
    if !ownership.covers(present) {
        return None;
    }

    let is_terminating = !present["metadata"]["deletionTimestamp"].is_null();
    if is_terminating || present["roleRef"] != desired["roleRef"] {
        return Some(Repair::Recreate);
    }

    let grants_the_same = ACCESS_FIELDS.iter().all(|field| present[field] == desired[field]);
    if grants_the_same && has_labels_of(desired, present) {
        None
    } else {
        Some(Repair::Update)
    }
}

fn has_labels_of(desired: &Value, present: &Value) -> bool {
    let wanted = &desired["metadata"]["labels"];
    let actual = &present["metadata"]["labels"];
    // A further label could aggregate the role into another one.
    if desired["kind"] == "ClusterRole" {
        return wanted == actual;
    }
    wanted
        .as_object()
        .into_iter()
        .flatten()
        .all(|(key, value)| actual[key] == *value)
}

#[cfg(test)]
mod tests {
    use super::Repair::{Recreate, Update};
    use super::*;

    #[test]
    fn owned_object_is_updated_if_possible_and_recreated_otherwise() {
        let by_name = Ownership::Name;
        let by_label = Ownership::Label { key: "a", value: "1" };
        let more_labels = json!({ "labels": { "a": "1", "b": "2" } });
        let terminating = json!({ "deletionTimestamp": "2027-01-01T00:00:00Z" });

        for (kind, ownership, field, value, expected) in [
            ("RoleBinding", &by_label, "roleRef", json!("view"), None),
            ("RoleBinding", &by_label, "roleRef", json!("edit"), Some(Recreate)),
            ("RoleBinding", &by_label, "subjects", json!(["others"]), Some(Update)),
            ("RoleBinding", &by_label, "metadata", more_labels.clone(), None),
            ("RoleBinding", &by_label, "metadata", terminating.clone(), None),
            ("RoleBinding", &by_name, "metadata", terminating, Some(Recreate)),
            ("RoleBinding", &by_name, "metadata", json!({}), Some(Update)),
            ("ClusterRole", &by_label, "metadata", more_labels, Some(Update)),
            ("ClusterRole", &by_label, "rules", json!(["more"]), Some(Update)),
            ("ClusterRole", &by_label, "aggregationRule", json!({}), Some(Update)),
        ] {
            let desired = json!({ "kind": kind, "metadata": { "labels": { "a": "1" } }, "roleRef": "view" });
            let mut present = desired.clone();
            present[field] = value;
            assert_eq!(repair(ownership, &desired, &present), expected, "{present}");
        }
    }
}
