//! Namespaces that the agent creates in its connected cluster, for control planes and spaces.
//!
//! The request that creates or adopts a namespace also labels it with its owner. A namespace without those labels is
//! never changed or deleted.

use hanse_k8s::{ApiClient, ApiError, Resource};
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const LABEL_KIND: &str = "hanse.dev/owner-kind";
const LABEL_UID: &str = "hanse.dev/owner-uid";
pub(crate) const LABEL_CLUSTER: &str = "hanse.dev/owner-cluster";
/// Label of the EndpointSlices that lead HTTP requests to the agent. Its value is the UID of the namespace's owner.
pub(crate) const LABEL_SITE: &str = "hanse.dev/site";
const LABEL_POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";
/// Prefix of the annotations that the agent sets.
const OWN_PREFIX: &str = "hanse.dev/";
/// Annotation of an adopted namespace with its own UID, so that a copy of the namespace has no owner.
const ANNOTATION_ADOPTED: &str = "hanse.dev/adopted-uid";
/// Annotation of an adopted namespace with the Pod Security Standard that it enforced before. It is empty for none.
const ANNOTATION_EARLIER_POD_SECURITY: &str = "hanse.dev/pod-security-before-adoption";
/// Annotation of an adopted namespace with the values that a template has replaced, as [`Replaced`] in JSON.
const ANNOTATION_REPLACED: &str = "hanse.dev/metadata-before-template";
/// The Pod Security Standard that forbids host paths, host namespaces and privileged containers.
const BASELINE: &str = "baseline";
/// Maximum length of a label value.
const MAX_LABEL_BYTES: usize = 63;

/// The kind of object for which a namespace exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerKind {
    /// A vCluster.
    Tenant,
    /// A control plane of the `pod` runtime.
    ControlPlane,
    /// A space.
    Space,
}

impl OwnerKind {
    fn label(self) -> &'static str {
        match self {
            Self::Tenant => "tenant",
            Self::Space => "space",
            Self::ControlPlane => "control-plane",
        }
    }

    fn pod_security(self) -> &'static str {
        match self {
            Self::Tenant | Self::Space => BASELINE,
            Self::ControlPlane => "restricted",
        }
    }
}

/// The object for which a namespace exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner<'a> {
    /// Kind of the object.
    pub kind: OwnerKind,
    /// UID of the object. It must be a valid label value.
    pub uid: &'a str,
    /// Name of the connected cluster.
    pub cluster: &'a str,
}

impl Owner<'_> {
    fn labels(&self) -> [(&'static str, String); 3] {
        [
            (LABEL_KIND, self.kind.label().to_owned()),
            (LABEL_UID, self.uid.to_owned()),
            (LABEL_CLUSTER, cluster_label(self.cluster)),
        ]
    }

    /// Returns true if `namespace` was created for this owner, or adopted by it.
    pub fn owns(&self, namespace: &Namespace) -> bool {
        let adopted = namespace.annotations().get(ANNOTATION_ADOPTED);
        let is_copy = adopted.is_some_and(|uid| Some(uid) != namespace.metadata.uid.as_ref());

        let mut labels = self.labels().into_iter();
        !is_copy && labels.all(|(key, value)| namespace.labels().get(key) == Some(&value))
    }

    /// Returns the label selector of this owner's namespaces.
    pub fn selector(&self) -> String {
        format!("{},{LABEL_UID}={}", selector(self.kind, self.cluster), self.uid)
    }
}

pub(crate) fn cluster_label(cluster: &str) -> String {
    match cluster.len() {
        0..=MAX_LABEL_BYTES => cluster.to_owned(),
        _ => crate::paths::short_hash(cluster),
    }
}

/// Returns the label selector of all namespaces that the agent of `cluster` has created for owners of `kind`.
pub fn selector(kind: OwnerKind, cluster: &str) -> String {
    format!(
        "{LABEL_KIND}={},{LABEL_CLUSTER}={}",
        kind.label(),
        cluster_label(cluster)
    )
}

/// Returns the UID of the owner of `namespace`, if an agent created it.
pub fn owner_uid(namespace: &Namespace) -> Option<&str> {
    namespace.labels().get(LABEL_UID).map(String::as_str)
}

/// Returns true if `namespace` enforces the `baseline` Pod Security Standard or a stricter one.
pub fn enforces_pod_security(namespace: &Namespace) -> bool {
    let level = namespace.labels().get(LABEL_POD_SECURITY).map(String::as_str);
    matches!(level, Some(BASELINE | "restricted"))
}

/// Adds the Pod Security Standard that `namespace` enforces to `labels`, unless they name one.
fn keep_pod_security(namespace: &Namespace, labels: &mut BTreeMap<String, String>) {
    let level = namespace
        .labels()
        .get(LABEL_POD_SECURITY)
        .map_or(BASELINE, String::as_str);
    labels
        .entry(LABEL_POD_SECURITY.to_owned())
        .or_insert_with(|| level.to_owned());
}

/// The values that an adopted namespace had for the keys that a template sets. `None` stands for a key that it lacked.
#[derive(Default, Serialize, Deserialize)]
struct Replaced {
    labels: BTreeMap<String, Option<String>>,
    annotations: BTreeMap<String, Option<String>>,
}

impl Replaced {
    /// Returns what `namespace` has recorded, and its present values for the further keys of a template.
    fn of(namespace: &Namespace, labels: &BTreeMap<String, String>, annotations: &BTreeMap<String, String>) -> Self {
        if !namespace.annotations().contains_key(ANNOTATION_ADOPTED) {
            return Self::default();
        }

        let recorded = namespace.annotations().get(ANNOTATION_REPLACED);
        let recorded = recorded.and_then(|text| serde_json::from_str::<Self>(text).ok());
        let mut replaced = recorded.unwrap_or_default();
        for (earlier, present, wanted) in [
            (&mut replaced.labels, namespace.labels(), labels),
            (&mut replaced.annotations, namespace.annotations(), annotations),
        ] {
            for key in wanted.keys() {
                earlier.entry(key.clone()).or_insert_with(|| present.get(key).cloned());
            }
        }
        replaced
    }

    /// Returns the value of [`ANNOTATION_REPLACED`], unless there is nothing to record.
    fn annotation(&self) -> Option<String> {
        let is_empty = self.labels.is_empty() && self.annotations.is_empty();
        (!is_empty).then(|| json!(self).to_string())
    }

    /// Returns the metadata that restores and forgets the keys that a template no longer sets, if there are any.
    fn restore(mut self, labels: &BTreeMap<String, String>, annotations: &BTreeMap<String, String>) -> Option<Value> {
        let mut restored = Self::default();
        for (earlier, dropped, wanted) in [
            (&mut self.labels, &mut restored.labels, labels),
            (&mut self.annotations, &mut restored.annotations, annotations),
        ] {
            dropped.clone_from(earlier);
            dropped.retain(|key, _| !wanted.contains_key(key));
            earlier.retain(|key, _| wanted.contains_key(key));
        }
        if restored.labels.is_empty() && restored.annotations.is_empty() {
            return None;
        }

        restored
            .annotations
            .insert(ANNOTATION_REPLACED.to_owned(), self.annotation());
        Some(json!(restored))
    }
}

/// Gives `namespace` the labels and annotations of a template, and removes those that an earlier call has set. An
/// adopted namespace gets back the values that those had replaced.
///
/// # Errors
///
/// Returns an error if the request fails.
pub async fn apply_metadata(
    api: &ApiClient,
    namespace: &Namespace,
    labels: &BTreeMap<String, String>,
    annotations: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let replaced = Replaced::of(namespace, labels, annotations);
    let mut annotations = annotations.clone();
    if let Some(record) = replaced.annotation() {
        annotations.insert(ANNOTATION_REPLACED.to_owned(), record);
    }

    let mut labels = labels.clone();
    // If a template stopped setting this label, the apply would remove it.
    keep_pod_security(namespace, &mut labels);

    let name = namespace.name_any();
    let metadata = json!({ "name": name, "uid": namespace.metadata.uid, "labels": labels, "annotations": annotations });
    let body = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
    let path = Resource::core("namespaces", false).path("", &name);
    api.apply(&path, &body).await?;

    // As a part of the apply, these values would belong to the agent, and its next apply would remove them.
    if let Some(mut restored) = replaced.restore(&labels, &annotations) {
        restored["uid"] = json!(namespace.metadata.uid);
        Box::pin(api.merge(&path, &json!({ "metadata": restored }))).await?;
    }
    Ok(())
}

/// Deletes the EndpointSlices in `namespace` that lead the HTTP requests for the owner with this `uid` to the agent.
pub(crate) async fn delete_wake_slices(api: &ApiClient, namespace: &str, uid: &str) -> Result<(), ApiError> {
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
    let path = format!("{slices}?labelSelector={LABEL_SITE}%3D{uid}");
    api.delete_with(&path, &json!({})).await
}

/// Returns the labels that `namespace` gets when `owner` adopts it.
pub(crate) fn adopted_labels(namespace: &Namespace, owner: Owner<'_>) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::from(owner.labels().map(|(key, value)| (key.to_owned(), value)));
    if !enforces_pod_security(namespace) {
        labels.insert(LABEL_POD_SECURITY.to_owned(), owner.kind.pod_security().to_owned());
    }
    labels
}

/// Returns the merge patch with which `owner` adopts `namespace`. It fails if that has changed since it was read.
pub(crate) fn adoption_patch(namespace: &Namespace, owner: Owner<'_>) -> Value {
    let earlier = namespace.labels().get(LABEL_POD_SECURITY).map_or("", String::as_str);
    json!({"metadata": {
        "uid": namespace.metadata.uid,
        "resourceVersion": namespace.resource_version(),
        "labels": adopted_labels(namespace, owner),
        "annotations": {
            ANNOTATION_ADOPTED: namespace.metadata.uid,
            ANNOTATION_EARLIER_POD_SECURITY: earlier,
            ANNOTATION_REPLACED: null,
        },
    }})
}

/// Returns the merge patch that undoes [`adoption_patch`], and removes the annotations that the agent has added since.
pub(crate) fn release_patch(namespace: &Namespace) -> Value {
    let own = namespace.annotations().keys().filter(|key| key.starts_with(OWN_PREFIX));
    let annotations: Map<String, Value> = own.map(|key| (key.clone(), Value::Null)).collect();

    let earlier = namespace.annotations().get(ANNOTATION_EARLIER_POD_SECURITY);
    let earlier = earlier.filter(|level| !level.is_empty());
    let labels = json!({LABEL_KIND: null, LABEL_UID: null, LABEL_CLUSTER: null, LABEL_POD_SECURITY: earlier});
    json!({"metadata": {"uid": namespace.metadata.uid, "labels": labels, "annotations": annotations}})
}

/// Returns the reasons that Kubernetes gives why a terminating namespace still exists. The text may be empty.
pub fn deletion_blockers(namespace: &Namespace) -> String {
    let conditions = namespace
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let blockers = conditions.filter(|condition| condition.status == "True");
    Vec::from_iter(blockers.filter_map(|condition| condition.message.as_deref())).join("; ")
}

/// Error of an operation on a namespace. Each variant has the name of the namespace.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The namespace has another owner, or none.
    #[error(
        "namespace {0} already exists in the connected cluster and was not created for this instance; delete this \
         instance, which leaves the namespace alone, and adopt the namespace or use another name"
    )]
    Foreign(String),
    /// The namespace is being deleted.
    #[error("namespace {0} is being deleted; it will be created again afterwards")]
    Terminating(String),
    /// A request failed.
    #[error("a request for namespace {0} failed; check the connected cluster's API server and admission webhooks")]
    Api(String, #[source] Box<kube::Error>),
}

impl NamespaceError {
    /// Returns true if the operation may succeed on retry, without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Foreign(_) => false,
            Self::Terminating(_) | Self::Api(..) => true,
        }
    }
}

/// Creates the namespace `name` for `owner` unless it exists, and makes it enforce Pod Security.
///
/// # Errors
///
/// Returns an error if the namespace is being deleted, does not belong to `owner`, or a request fails.
pub async fn ensure(client: &Client, name: &str, owner: Owner<'_>) -> Result<Namespace, NamespaceError> {
    let api: Api<Namespace> = Api::all(client.clone());
    let failed = |error| NamespaceError::Api(name.to_owned(), Box::new(error));
    let Some(existing) = api.get_opt(name).await.map_err(failed)? else {
        let namespace = new_namespace(name, owner);
        return api.create(&PostParams::default(), &namespace).await.map_err(failed);
    };

    if existing.metadata.deletion_timestamp.is_some() {
        return Err(NamespaceError::Terminating(name.to_owned()));
    }
    if !owner.owns(&existing) {
        return Err(NamespaceError::Foreign(name.to_owned()));
    }
    if enforces_pod_security(&existing) {
        return Ok(existing);
    }

    let labels = json!({LABEL_POD_SECURITY: owner.kind.pod_security()});
    let metadata = json!({"resourceVersion": existing.resource_version(), "labels": labels});
    let patch = Patch::Merge(json!({"metadata": metadata}));
    api.patch(name, &PatchParams::default(), &patch).await.map_err(failed)
}

fn new_namespace(name: &str, owner: Owner<'_>) -> Namespace {
    let labels = owner
        .labels()
        .into_iter()
        .chain([(LABEL_POD_SECURITY, owner.kind.pod_security().to_owned())]);
    Namespace {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value)).collect()),
            ..ObjectMeta::default()
        },
        ..Namespace::default()
    }
}

/// Starts the deletion of the namespace `name` if it belongs to `owner`. Returns true once `owner` has none.
///
/// # Errors
///
/// Returns an error if a request fails.
pub async fn delete(client: &Client, name: &str, owner: Owner<'_>) -> Result<bool, NamespaceError> {
    let api: Api<Namespace> = Api::all(client.clone());
    let failed = |error| NamespaceError::Api(name.to_owned(), Box::new(error));
    let existing = api.get_opt(name).await.map_err(failed)?;
    let Some(existing) = existing.filter(|existing| owner.owns(existing)) else {
        return Ok(true);
    };

    if existing.metadata.deletion_timestamp.is_none() {
        // The namespace may have been replaced since it was read.
        let params = DeleteParams::default().preconditions(Preconditions {
            uid: existing.uid(),
            resource_version: None,
        });
        api.delete(name, &params).await.map_err(failed)?;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_belongs_only_to_the_owner_that_it_was_created_for() {
        let long_name = "c".repeat(200);
        let owner = Owner {
            kind: OwnerKind::Tenant,
            uid: "a",
            cluster: &long_name,
        };
        let namespace = new_namespace("shop", owner);
        assert!(owner.owns(&namespace) && enforces_pod_security(&namespace));
        assert!(namespace.labels().values().all(|value| value.len() <= MAX_LABEL_BYTES));
        assert!(!owner.owns(&Namespace::default()));
        let kind = OwnerKind::Space;
        for other in [
            Owner { uid: "b", ..owner },
            Owner { cluster: "us", ..owner },
            Owner { kind, ..owner },
        ] {
            assert!(!other.owns(&namespace), "{other:?}");
        }
    }
}
