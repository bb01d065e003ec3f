//! The projects that the workloads read and write: their path, names and contents.

use super::client::{ApiRequest, JSON};
use anyhow::{Context as _, Result};
use http::Method;
use serde::Deserialize;
use serde_json::json;

/// Path at which Hanse and kube-apiserver serve projects.
pub(super) const PROJECTS: &str = "/apis/management.loft.sh/v1/projects";

/// Returns the name of a preloaded object. Number 0 is Hanse's built-in default project, so that both systems have the
/// same count.
pub(super) fn name(number: usize) -> String {
    match number {
        0 => "default".to_owned(),
        _ => format!("bench-{number:06}"),
    }
}

/// Builds a realistic project.
pub(super) fn project(name: &str, display: &str, revision: Option<&str>) -> String {
    let mut metadata = json!({
        "name": name,
        "labels": { "example.com/stage": "production", "example.com/owner": "payments" },
        "annotations": { "example.com/contact": "payments@example.com, on call at any time" },
    });
    if let Some(revision) = revision {
        metadata["resourceVersion"] = revision.into();
    }

    let member = |kind: &str, subject: &str, role: &str| {
        let role = format!("loft-management-project-{role}");
        json!({ "kind": kind, "name": subject, "clusterRole": role })
    };
    let members = [
        member("Team", "payments", "admin"),
        member("User", "ann", "user"),
        member("User", "bob", "viewer"),
    ];

    json!({
        "apiVersion": "management.loft.sh/v1", "kind": "Project", "metadata": metadata,
        "spec": { "displayName": display, "members": members, "allowedClusters": [{ "name": "eu" }, { "name": "us" }] },
    })
    .to_string()
}

/// Builds the request that creates a project.
pub(super) fn create(name: &str) -> ApiRequest {
    ApiRequest {
        method: Method::POST,
        path: format!("{PROJECTS}?fieldManager=bench"),
        content_type: JSON,
        body: project(name, name, None),
    }
}

#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    resource_version: String,
}

/// Returns the resource version of the project or the list in `body`.
pub(super) fn revision(body: &[u8]) -> Result<String> {
    let object: Object = serde_json::from_slice(body).context("decode the response")?;
    Ok(object.metadata.resource_version)
}
