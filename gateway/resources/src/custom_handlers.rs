//! Resources with custom handlers instead of stored objects: reviews, creation of keys and tokens, and subresources.

use crate::admission::AuthzContext;
use crate::context::Context;
use crate::kinds::access::access_key::{create, rotate};
use crate::kinds::access::credentials::{self, TenantRef};
use crate::kinds::access::project::invitations;
use crate::kinds::access::project::subresources::{project_clusters, project_templates, project_tenants};
use crate::kinds::access::{access_review, deleted_project, members, scoped_token, self_review, user};
use crate::kinds::confirmation::deletion_plan;
use crate::kinds::fleet::cluster::agent_revocation;
use crate::kinds::fleet::placement::{drain, moves};
use crate::kinds::fleet::{installation, replacement, server, store_repair, write_off};
use crate::kinds::nodes::{token, views};
use crate::kinds::services::{cost, snapshot_restore};
use crate::kinds::special::ALL;
use crate::kinds::tenants::deleted_virtual_cluster::{is_restore, restore};
use crate::kinds::tenants::{adoption, availability, force_deletion, import_space, template_preview, unblock};
use crate::request::{ManagementRequest, SpecialRequest};
use crate::request_schemas::Empty;
use hanse_api::access::Principal;
use hanse_api::kinds::{CLUSTERS, LOFT_GROUP, PROJECTS, SNAPSHOTS, STORAGE_GROUP, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_apiserver::authorization::target;
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::served_kinds::SpecialResource;
use hanse_apiserver::{body, response};
use hanse_oidc::login::test_login::{is_provider_test, test_provider};
use http::{Method, StatusCode};
use serde_json::Value;
use std::pin::Pin;

fn find(info: &RequestInfo) -> Option<&'static SpecialResource> {
    ALL.iter()
        .find(|s| s.group == info.group && s.plural == info.resource && info.version == "v1")
}

/// Returns true if this module handles the request.
pub(crate) fn is_special(info: &RequestInfo) -> bool {
    is_loft_subresource(info)
        || creates_key(info)
        || is_restore(info)
        || deleted_project::is_restore(info)
        || snapshot_restore::handles(info)
        || views::is_log(info)
        || drain::is_drain_plan(info)
        || replacement::handles(info)
        || write_off::handles(info)
        || store_repair::handles(info)
        || server::subresources::handles(info)
        || is_provider_test(info)
        || find(info).is_some()
}

/// Returns true for the custom subresources of projects, connected clusters, tenant clusters, users and teams.
fn is_loft_subresource(info: &RequestInfo) -> bool {
    if info.group != LOFT_GROUP || info.version != "v1" || info.name.is_empty() {
        return false;
    }

    let subresources: &[&str] = match info.resource.as_str() {
        "projects" => &[
            "clusters",
            "templates",
            "importspace",
            "members",
            "nodetypes",
            "tenants",
        ],
        "clusters" => &[
            "adoptionplan",
            "agentrevocation",
            "enrolmenttoken",
            "accesskey",
            "agentconfig",
            "members",
        ],
        "virtualclusterinstances" => &[
            "accesskey",
            "availability",
            "deletionplan",
            "forcedeletion",
            "kubeconfig",
            "move",
            "nodetoken",
            "unblock",
        ],
        "users" => &[
            "profile",
            "signout",
            "permissions",
            "object-permissions",
            "clusters",
            "accesskeys",
        ],
        "teams" => &["permissions", "object-permissions", "clusters", "accesskeys"],
        _ => &[],
    };
    subresources.contains(&info.subresource.as_str())
}

/// Returns true if the request creates or rotates an access key. Keys are read through the generic handlers.
fn creates_key(info: &RequestInfo) -> bool {
    info.verb == "create"
        && matches!(info.subresource.as_str(), "" | "rotate")
        && matches!(
            (info.group.as_str(), info.resource.as_str()),
            (STORAGE_GROUP, "accesskeys") | (LOFT_GROUP, "ownedaccesskeys")
        )
}

/// Returns true if the request issues credentials. It is then audited as a write, even if it is a `GET`.
pub fn issues_credentials(info: &RequestInfo) -> bool {
    info.group == LOFT_GROUP
        && matches!(
            (info.resource.as_str(), info.subresource.as_str()),
            ("clusters" | "virtualclusterinstances", "accesskey")
        )
}

/// Returns true if the request changes stored objects. A review or a preview does not, although it is a `POST`.
pub fn is_write(info: &RequestInfo) -> bool {
    let is_read = matches!(info.verb.as_str(), "get" | "list" | "watch");
    let is_computed =
        find(info).is_some_and(|special| !matches!(special.plural, "resetaccesskeys" | "projectinvitations"));
    info.is_resource && (issues_credentials(info) || !(is_read || is_computed))
}

/// Handles a request for which `is_special` is true.
pub(crate) async fn serve(context: &Context, request: ManagementRequest<'_>) -> ApiResult<body::Response> {
    let ManagementRequest {
        api: request,
        uri,
        identity,
        source,
    } = request;

    let info = request.info;
    let is_tenant_request = info.resource == VIRTUAL_CLUSTER_INSTANCES.plural;
    let is_namespaced = is_tenant_request || is_restore(info) || views::is_log(info) || snapshot_restore::handles(info);
    let has_namespace = !info.namespace.is_empty();
    if has_namespace != is_namespaced || (find(info).is_some() && !info.subresource.is_empty()) {
        return Err(unknown_path());
    }

    authorize(context, request.principal, info).await?;

    if views::is_log(info) {
        return views::log(&context.backend, info).await;
    }

    let issues_on_head = request.method == Method::HEAD && issues_credentials(info);
    if issues_on_head || find(info).is_some_and(|s| !s.verbs.contains(&info.verb.as_str())) {
        return Err(method_not_allowed());
    }

    let body = body::read(request.headers, request.body, request.body_limit).await?;
    let special_request = SpecialRequest {
        info,
        body: &body,
        headers: request.headers,
        uri,
        identity,
        principal: request.principal,
        source,
    };

    let value = dispatch(context, &special_request).await?;
    let code = if info.verb == "create" {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(response::json(code, &value))
}

/// Authorizes a request before its body is read. Most subresources of a tenant cluster need a permission on the tenant
/// cluster itself.
async fn authorize(context: &Context, principal: &Principal, info: &RequestInfo) -> ApiResult<()> {
    let authz = AuthzContext::new(context, principal);
    let tenants = &VIRTUAL_CLUSTER_INSTANCES;
    let authorizer = &context.authorizer;
    let namespace = info.namespace.as_str();

    let (verb, kind) = match (info.resource.as_str(), info.subresource.as_str()) {
        ("virtualclusterinstances", "move" | "restore" | "unblock") => ("update", tenants),
        ("virtualclusterinstances", "availability") => ("get", tenants),
        ("virtualclusterinstances", "deletionplan") => ("delete", tenants),
        ("virtualclusterinstances", subresource @ force_deletion::SUBRESOURCE) => {
            if info.verb != "create" {
                return Err(method_not_allowed());
            }
            // Without a name, neither ownership nor the access list grants the permission. The owner controls both.
            authz
                .require("create", tenants, Some(subresource), namespace, None)
                .await?;
            ("delete", tenants)
        }
        ("virtualclusterinstances", subresource @ ("accesskey" | "kubeconfig")) => {
            let tenant = TenantRef::new(namespace, &info.name)?;
            if subresource == "accesskey" {
                authorizer.authorize(principal, &["get"], &target(info)).await?;
            }
            return tenant.authorize(context, principal).await;
        }
        ("clusters", "adoptionplan") => ("update", &CLUSTERS),
        ("projects", "importspace") => ("get", &PROJECTS),
        ("virtualclustersnapshots", "restore") => ("get", &SNAPSHOTS),
        _ => return authorizer.authorize(principal, &[&info.verb], &target(info)).await,
    };

    authz.require(verb, kind, None, namespace, Some(&info.name)).await
}

/// Calls the handler of an authorized request.
async fn dispatch(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let SpecialRequest { info, principal, .. } = *request;
    let route = [&info.resource, &info.subresource, &info.verb].map(String::as_str);
    let response: Pin<Box<dyn Future<Output = ApiResult<Value>> + Send + '_>> = match route {
        ["virtualclusterinstances", "accesskey", "get"] => Box::pin(credentials::instance_key(context, request)),
        ["virtualclusterinstances", "availability", "get"] => Box::pin(availability::get(context, request)),
        ["virtualclusterinstances", "deletionplan", "get"] => Box::pin(deletion_plan(context, request)),
        ["virtualclusterinstances", "forcedeletion", "create"] => Box::pin(force_deletion::create(context, request)),
        ["virtualclusterinstances", "kubeconfig", "create"] => Box::pin(credentials::kubeconfig(context, request)),
        ["virtualclusterinstances", "move", "create"] => Box::pin(moves::serve(context, request)),
        ["virtualclusterinstances", "nodetoken", "create"] => Box::pin(token::create(context, request)),
        ["virtualclusterinstances", "unblock", "create"] => Box::pin(unblock::create(context, request)),
        [_, _, "create"] if snapshot_restore::handles(info) => Box::pin(snapshot_restore::serve(context, request)),
        ["deletedprojects", "restore", "create"] => Box::pin(deleted_project::restore(context, request)),
        ["deletedvirtualclusters", "restore", "create"] => Box::pin(restore(context, request)),
        ["projects", "clusters", "get"] => Box::pin(project_clusters(context, request)),
        ["projects", "importspace", "create"] => Box::pin(import_space::create(context, request)),
        ["projects", "members", "get"] => Box::pin(members::of_project(context, request)),
        ["projects", "nodetypes", "get"] => Box::pin(views::project_node_types(context, request)),
        ["projects", "templates", "get"] => Box::pin(project_templates(context, request)),
        ["projects", "tenants", "get"] => Box::pin(project_tenants(context, request)),
        ["projectinvitations", ..] => Box::pin(invitations::serve(context, request)),
        ["clusters", "accesskey", "get"] => Box::pin(credentials::cluster_key(context, request)),
        ["clusters", "adoptionplan", "get"] => Box::pin(adoption::get_plan(context, request)),
        ["clusters", "agentconfig", "get"] => Box::pin(credentials::agent_config(context, request)),
        ["clusters", "agentrevocation", "create"] => Box::pin(agent_revocation::revoke(context, request)),
        ["clusters", "enrolmenttoken", "create"] => Box::pin(credentials::enrolment_token(context, request)),
        ["clusters", "members", "get"] => Box::pin(members::of_cluster(context, request)),
        ["regions", "drainplan", "get"] => Box::pin(drain::plan(context, request)),
        ["regions", "replaceplan", "get"] => Box::pin(replacement::get_plan(context, request)),
        ["regions", "writeoff", "create"] => Box::pin(write_off::create(context, request)),
        ["storegroups", "repair", "create"] => Box::pin(store_repair::create(context, request)),
        ["storegroups", "repairplan", "get"] => Box::pin(store_repair::get_plan(context, request)),
        ["costreports", ..] => Box::pin(cost::report(context, request)),
        ["gpucapacities", ..] => Box::pin(views::gpu_capacities(context, request)),
        ["selves", ..] => Box::pin(self_review::serve(context, request)),
        ["users" | "teams", ..] => Box::pin(user::subresources::serve(context, request)),
        [review, ..] if review.ends_with("reviews") => Box::pin(access_review::serve(context, request)),
        ["rendervirtualclustertemplates", ..] => return template_preview::create(request),
        ["scopedtokens", ..] => Box::pin(scoped_token::create(context, request)),
        ["configs" | "features" | "licenses" | "announcements", ..] => Box::pin(installation::serve(context, request)),
        ["accesskeys" | "ownedaccesskeys", "rotate", "create"] => Box::pin(rotate::rotate(context, request)),
        ["accesskeys" | "ownedaccesskeys" | "resetaccesskeys", "", "create"] if info.name.is_empty() => {
            Box::pin(create::serve(context, request))
        }
        [_, _, "create"] if server::subresources::handles(info) => {
            Box::pin(server::subresources::serve(context, request))
        }
        [_, _, "create"] if is_provider_test(info) => {
            request.lenient_spec::<Empty>()?;
            let oidc = context.oidc.as_deref();
            Box::pin(test_provider(&context.backend, oidc, principal, &info.name))
        }
        _ => return Err(method_not_allowed()),
    };
    response.await
}
