//! Takes the built-in APIs of a tenant cluster back from APIServices that send their requests elsewhere.
//!
//! This needs a running API server. For one that starts, the module `store::start_blockers` does the same.

use crate::store::start_blockers::BUILT_IN_API_SERVICES;
use hanse_applier::ApplyError;
use hanse_k8s::{ApiClient, Metadata, Selection};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Path of all APIServices.
pub(super) const PATH: &str = "/apis/apiregistration.k8s.io/v1/apiservices";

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
pub(super) async fn repair(api: &ApiClient) -> Result<(), ApplyError> {
    let mut redirected = BTreeSet::new();
    let visit = |found: ApiService| {
        if found.spec.service.is_some() && BUILT_IN_API_SERVICES.contains(&found.metadata.name.as_str()) {
            redirected.insert(found.metadata.name);
        }
        ControlFlow::Continue(())
    };
    let listed = api.for_each(&Selection::at(PATH), visit).await;
    listed.map_err(|error| ApplyError::named("list", "the APIServices", error))?;

    let local = json!({ "spec": { "service": null, "caBundle": null, "insecureSkipTLSVerify": null } });
    for name in redirected {
        let patched = api.merge(&format!("{PATH}/{name}"), &local).await;
        patched.map_err(|error| ApplyError::named("repair", format!("APIService {name}"), error))?;
    }
    Ok(())
}
