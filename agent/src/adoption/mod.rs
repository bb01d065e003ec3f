//! Adoption and release of namespaces that existed before their tenant cluster or space (docs/design/adoption.md).
//!
//! An adoption only reads until it labels the namespace, in one request. That is its commit point: from then on, the
//! `helm` runtime or the worker of the space treats the namespace as its own. A release removes the labels last.
//!
//! - `findings`: reads the namespace, and says what blocks its adoption.
//! - `bindings`: finds the rights that its service accounts have beyond it.
//! - `host_access`: finds the pods and volumes that reach a node, or the data of others.
//! - `vcluster`: reads the release and the credentials of the vCluster in it.
//! - `plan`: the dry run.
//! - `trial`: asks the cluster which pods it would reject.

mod bindings;
mod findings;
mod host_access;
mod plan;
#[cfg(test)]
mod tests;
mod trial;
mod vcluster;

pub(crate) use plan::Planner;
pub(crate) use vcluster::{Release, read_keys, read_release};

use crate::connected_cluster::host_namespace::{self, Owner};
use findings::Findings;
use hanse_api::fleet::intent::Adoption;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_k8s::{ApiClient, ApiError, Selection, optional};
use k8s_openapi::api::core::v1::Namespace;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The objects that the agent keeps in a namespace: the path of their group and version, their resource, and names.
const OWN_OBJECTS: [(&str, &str, &[&str]); 3] = [
    (
        "/apis/rbac.authorization.k8s.io/v1",
        "rolebindings",
        &[
            "hanse-installer",
            "hanse-space-admin",
            "hanse-space-edit",
            "hanse-space-view",
        ],
    ),
    (
        "/apis/networking.k8s.io/v1",
        "networkpolicies",
        &["hanse-space-isolation"],
    ),
    (
        "/api/v1",
        "resourcequotas",
        &["hanse-objects", "hanse-pods", "hanse-space-quota"],
    ),
];

/// The reason why a namespace is not adopted or examined. Nothing in it has changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdoptionError {
    /// Something must be changed first. The text has the remedy.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Api(#[from] ApiError),
}

/// A namespace that `owner` has adopted, or is about to.
pub(crate) struct Claim<'a> {
    pub(crate) api: &'a ApiClient,
    pub(crate) namespace: &'a str,
    /// Name of the release of its vCluster. Empty for a space.
    pub(crate) release: &'a str,
    pub(crate) owner: Owner<'a>,
    pub(crate) adoption: &'a Adoption,
}

/// A namespace that can be adopted, as it was when it was checked.
pub(crate) struct Checked {
    namespace: Namespace,
    /// The release of its vCluster, and the Kubernetes version that this runs.
    pub(crate) vcluster: Option<(Release, Version)>,
}

impl Claim<'_> {
    /// Returns `None` if the owner has the namespace already, and else what [`Self::commit`] needs. It only reads.
    ///
    /// # Errors
    ///
    /// Refuses a namespace that is not the one in the adoption, that has a blocker, or whose vCluster has changed.
    pub(crate) async fn check(&self) -> Result<Option<Checked>, AdoptionError> {
        let name = self.namespace;
        let namespace: Option<Namespace> = optional(self.api.get(&path(name)).await)?;
        let is_same = |found: &Namespace| found.metadata.uid.as_ref() == Some(&self.adoption.namespace_uid);
        let Some(namespace) = namespace.filter(is_same) else {
            let message = format!("the namespace {name} to adopt was deleted or replaced; delete this instance");
            return Err(AdoptionError::Refused(message));
        };
        if self.owner.owns(&namespace) {
            return Ok(None);
        }

        let findings = Box::pin(Findings::read(self.api, namespace)).await?;
        if let Some(blocker) = findings.blockers().into_iter().next() {
            return Err(AdoptionError::Refused(format!(
                "cannot adopt namespace {name}: {blocker}"
            )));
        }

        let vcluster = findings.vcluster.and_then(Result::ok);
        let is_expected = match &vcluster {
            None => self.release.is_empty(),
            Some((release, version)) => {
                release.name == self.release
                    && release.chart_version == self.adoption.chart_version
                    && Some(*version) == Version::parse(&self.adoption.kubernetes_version)
            }
        };
        if !is_expected {
            return Err(AdoptionError::Refused(format!(
                "the vCluster of namespace {name}, or its absence, does not match spec.adoption; delete this \
                 instance, and adopt the namespace again"
            )));
        }

        Ok(Some(Checked {
            namespace: findings.namespace,
            vcluster,
        }))
    }

    /// Makes the namespace the owner's, unless it has changed since it was `checked`.
    pub(crate) async fn commit(&self, checked: &Checked) -> Result<(), ApiError> {
        let patch = host_namespace::adoption_patch(&checked.namespace, self.owner);
        self.api.merge(&path(self.namespace), &patch).await?;
        tracing::info!(
            namespace = self.namespace,
            owner = self.owner.uid,
            "adopted a namespace"
        );
        Ok(())
    }
}

/// Returns the namespace `name` if it belongs to `owner`.
pub(crate) async fn owned(api: &ApiClient, name: &str, owner: Owner<'_>) -> Result<Option<Namespace>, ApiError> {
    let namespace: Option<Namespace> = optional(api.get(&path(name)).await)?;
    Ok(namespace.filter(|namespace| owner.owns(namespace)))
}

/// Removes what the agent has added to the namespace `name`, if that belongs to `owner`. The caller must have woken
/// its workloads, and must keep its limits from being repaired meanwhile.
pub(crate) async fn release(api: &ApiClient, name: &str, owner: Owner<'_>) -> Result<(), ApiError> {
    let Some(namespace) = owned(api, name, owner).await? else {
        return Ok(());
    };

    for (prefix, resource, names) in OWN_OBJECTS {
        for object in names {
            let object = format!("{prefix}/namespaces/{name}/{resource}/{object}");
            api.delete_with(&object, &json!({})).await?;
        }
    }
    // The worker for HTTP traffic tries this only once, and only if it runs when the owner is deleted.
    host_namespace::delete_wake_slices(api, name, owner.uid).await?;

    // This undoes the labels and annotations of a template. Pod Security stays until the last request.
    host_namespace::apply_metadata(api, &namespace, &BTreeMap::new(), &BTreeMap::new()).await?;

    api.merge(&path(name), &host_namespace::release_patch(&namespace))
        .await?;
    tracing::info!(namespace = name, owner = owner.uid, "released a namespace");
    Ok(())
}

fn path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}")
}

/// Returns the first `limit` objects of `selection` that `keep` accepts.
async fn list<T: DeserializeOwned>(
    api: &ApiClient,
    selection: Selection<T>,
    limit: usize,
    keep: impl Fn(&T) -> bool,
) -> Result<Vec<T>, ApiError> {
    let mut found = Vec::new();
    let visit = |object: T| {
        if keep(&object) {
            found.push(object);
        }
        if found.len() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    api.for_each(&selection, visit).await?;
    Ok(found)
}
