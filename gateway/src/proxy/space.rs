//! Confines a request to the namespace of a space.
//!
//! The connected cluster's RBAC is the boundary: the forwarded identity is bound only in that namespace. The check of
//! the path also withholds whatever that cluster grants to all authenticated users.

use super::get_local_first;
use crate::state::GatewayState;
use hanse_api::access::{GROUP_TENANT_ROLE_PREFIX, Principal};
use hanse_api::kinds::SPACE_INSTANCES;
use hanse_api::name::project_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::{VirtualClusterInstance, space};
use hanse_apiserver::request_info::RequestInfo;
use hanse_state::objects::ObjectKey;

/// Resources without a namespace that only describe the caller.
const SELF_REVIEWS: [(&str, &str); 3] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
];
/// First segments of the paths of discovery and of probes.
const DISCOVERY: [&str; 7] = ["api", "apis", "openapi", "version", "healthz", "livez", "readyz"];

/// Checks an authorized request, and replaces `identity` with the one that the connected cluster may see. Returns the
/// name of that cluster.
pub(super) async fn confine(
    state: &GatewayState,
    project: &str,
    name: &str,
    info: &RequestInfo,
    identity: &mut Principal,
) -> ApiResult<String> {
    let key = ObjectKey::new(&SPACE_INSTANCES, project_namespace(project), name);
    let stored = get_local_first(&state.context.backend, &key).await?;
    let found = stored.and_then(|stored| hanse_api::json::from_slice::<VirtualClusterInstance>(&stored.value).ok());
    let found = found.ok_or_else(|| Box::new(Status::not_found(key.kind.group, key.kind.plural, name)))?;

    let host = &found.spec.cluster_ref;
    if !is_inside(info, &host.namespace) {
        let message = format!(
            "space {name:?} gives access only to the objects in namespace {:?}",
            host.namespace
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    if !space::has_condition(&found, space::INITIALIZED) {
        let message = format!("space {name:?} is not ready yet: {}", found.status.message);
        let status = Status::new(Reason::ServiceUnavailable, message).retry_after(1);
        return Err(Box::new(status));
    }

    let roles = identity
        .groups
        .iter()
        .filter_map(|group| group.strip_prefix(GROUP_TENANT_ROLE_PREFIX));
    *identity = space::identity(&found.metadata.uid, &identity.user, roles);
    Ok(host.cluster.clone())
}

fn is_inside(info: &RequestInfo, namespace: &str) -> bool {
    // The path of an application is forwarded verbatim, and a proxy in front of the API server might normalize it.
    let path = info.path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    if path.split('/').any(|segment| segment == "..") {
        return false;
    }
    if !info.is_resource {
        let root = info.path.split('/').nth(1).unwrap_or_default();
        return matches!(info.verb.as_str(), "get" | "head") && DISCOVERY.contains(&root);
    }
    if info.namespace.is_empty() {
        return SELF_REVIEWS.contains(&(info.group.as_str(), info.resource.as_str()));
    }
    info.namespace == namespace && (info.resource != "namespaces" || info.verb == "get")
}
