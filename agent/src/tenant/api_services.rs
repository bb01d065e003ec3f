//! Takes the built-in APIs of a tenant cluster back from APIServices that send their requests elsewhere.
//!
//! The API server reads its own roles and namespaces through those APIs, so it could not start again.

use super::managed::RepairError;
use hanse_k8s::{ApiClient, ApiError, Metadata, Selection};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Path of all APIServices.
pub(super) const PATH: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
/// The APIServices of the stable APIs that kube-apiserver serves itself.
const BUILT_IN: [&str; 20] = [
    "v1.",
    "v1.admissionregistration.k8s.io",
    "v1.apiextensions.k8s.io",
    "v1.apps",
    "v1.authentication.k8s.io",
    "v1.authorization.k8s.io",
    "v1.autoscaling",
    "v1.batch",
    "v1.certificates.k8s.io",
    "v1.coordination.k8s.io",
    "v1.discovery.k8s.io",
    "v1.events.k8s.io",
    "v1.flowcontrol.apiserver.k8s.io",
    "v1.networking.k8s.io",
    "v1.node.k8s.io",
    "v1.policy",
    "v1.rbac.authorization.k8s.io",
    "v1.resource.k8s.io",
    "v1.scheduling.k8s.io",
    "v1.storage.k8s.io",
];

#[derive(Deserialize)]
struct ApiService {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Deserialize)]
struct Spec {
    service: Option<IgnoredAny>,
}

/// Makes the API server serve all built-in APIs itself.
pub(super) async fn repair(api: &ApiClient) -> Result<(), RepairError> {
    let mut redirected = BTreeSet::new();
    let visit = |found: ApiService| {
        if found.spec.service.is_some() && BUILT_IN.contains(&found.metadata.name.as_str()) {
            redirected.insert(found.metadata.name);
        }
        ControlFlow::Continue(())
    };
    let listed = api.for_each(&Selection::at(PATH), visit).await;
    listed.map_err(|error| failure("the APIServices".to_owned(), &error))?;

    let local = json!({ "spec": { "service": null, "caBundle": null, "insecureSkipTLSVerify": null } });
    for name in redirected {
        let patched = api.merge(&format!("{PATH}/{name}"), &local).await;
        patched.map_err(|error| failure(format!("APIService {name}"), &error))?;
    }
    Ok(())
}

fn failure(object: String, error: &ApiError) -> RepairError {
    RepairError {
        object,
        reason: error.to_string(),
        is_refusal: matches!(
            error,
            ApiError::Rejected {
                code: 400 | 403 | 422,
                ..
            }
        ),
    }
}
