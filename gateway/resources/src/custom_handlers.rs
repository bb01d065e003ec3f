//! Resources with custom handlers instead of stored objects: reviews, creation of keys and tokens, and subresources.

use crate::context::Context;
use crate::kinds::access_key::create::{self, KeyResource};
use crate::kinds::access_key::rotate;
use crate::kinds::cluster::agent_revocation;
use crate::kinds::confirmation::{DELETION_PLAN, deletion_plan};
use crate::kinds::cost;
use crate::kinds::credentials::{self, TenantRef};
use crate::kinds::deleted_project;
use crate::kinds::deleted_virtual_cluster::{is_restore, restore};
use crate::kinds::nodes::token::{self, NODE_TOKEN};
use crate::kinds::nodes::views;
use crate::kinds::placement::{drain, moves};
use crate::kinds::project::invitations;
use crate::kinds::project::subresources::{project_clusters, project_templates};
use crate::kinds::snapshot_restore;
use crate::kinds::special::ALL;
use crate::kinds::template_preview;
use crate::kinds::{access_review, force_deletion, installation, members, scoped_token, self_review, server, user};
use crate::request::{ManagementRequest, SpecialRequest};
use crate::request_schemas;
use hanse_api::access::Principal;
use hanse_api::kinds::{LOFT_GROUP, STORAGE_GROUP, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_apiserver::authorization::target;
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::handlers::ApiRequest;
use hanse_apiserver::negotiation::decode;
use hanse_apiserver::registry::SpecialResource;
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::{body, response};
use hanse_auth::authn::Identity;
use hanse_auth::authn::derive::Purpose;
use hanse_oidc::login::test_login::{is_provider_test, test_provider};
use http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};

fn find(info: &RequestInfo) -> Option<&'static SpecialResource> {
    ALL.iter()
        .find(|s| s.group == info.group && s.plural == info.resource && info.version == "v1")
}

/// Returns true if this module handles the request.
pub(crate) fn is_special(info: &RequestInfo) -> bool {
    let is_subresource = info.group == LOFT_GROUP && info.version == "v1" && !info.name.is_empty();
    let is_subresource = is_subresource
        && matches!(
            (info.resource.as_str(), info.subresource.as_str()),
            ("projects", "clusters" | "templates" | "members" | "nodetypes")
                | (
                    "clusters",
                    "agentrevocation" | "enrolmenttoken" | "accesskey" | "agentconfig" | "members"
                )
                | (
                    "virtualclusterinstances",
                    "accesskey" | "deletionplan" | "forcedeletion" | "kubeconfig" | "move" | "nodetoken"
                )
                | ("users", "profile" | "signout")
                | (
                    "users" | "teams",
                    "permissions" | "object-permissions" | "clusters" | "accesskeys"
                )
        );
    // Keys are created here, but read through the generic handlers.
    let creates_key = info.verb == "create"
        && matches!(info.subresource.as_str(), "" | "rotate")
        && matches!(
            (info.group.as_str(), info.resource.as_str()),
            (STORAGE_GROUP, "accesskeys") | (LOFT_GROUP, "ownedaccesskeys")
        );
    is_subresource
        || creates_key
        || is_restore(info)
        || deleted_project::is_restore(info)
        || snapshot_restore::handles(info)
        || views::is_log(info)
        || drain::is_drain_plan(info)
        || server::subresources::handles(info)
        || is_provider_test(info)
        || find(info).is_some()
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
    if snapshot_restore::handles(info) && !info.namespace.is_empty() {
        return Box::pin(snapshot_restore::serve(context, request)).await;
    }
    let is_tenant_request = info.resource == VIRTUAL_CLUSTER_INSTANCES.plural;
    let is_namespaced = is_tenant_request || is_restore(info) || views::is_log(info);
    if info.namespace.is_empty() == is_namespaced || (find(info).is_some() && !info.subresource.is_empty()) {
        return Err(unknown_path());
    }
    if is_tenant_request && info.subresource == force_deletion::SUBRESOURCE {
        if request.method != Method::POST {
            return Err(method_not_allowed());
        }
        let created = force_deletion::create(context, request.principal, &info.namespace, &info.name).await?;
        return Ok(response::json(StatusCode::CREATED, &created));
    }
    if is_tenant_request && info.subresource == DELETION_PLAN.name {
        let plan = Box::pin(deletion_plan(context, request.principal, info)).await?;
        return Ok(response::json(StatusCode::OK, &plan));
    }
    if is_tenant_request && info.subresource == moves::MOVE.name {
        return Box::pin(moves::serve(context, request)).await;
    }
    if is_tenant_request && info.subresource != NODE_TOKEN.name {
        return tenant_credentials(context, request, identity, uri).await;
    }
    context
        .authorizer
        .authorize(request.principal, &[info.verb.as_str()], &target(info))
        .await?;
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

async fn dispatch(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let SpecialRequest { info, principal, .. } = *request;
    match (info.resource.as_str(), info.subresource.as_str(), info.verb.as_str()) {
        ("deletedprojects", "restore", "create") => Box::pin(deleted_project::restore(context, request)).await,
        _ if is_restore(info) => restore(context, request).await,
        ("virtualclusterinstances", "nodetoken", _) => Box::pin(token::create(context, request)).await,
        _ if drain::is_drain_plan(info) => Box::pin(drain::plan(context, principal, info)).await,
        ("costreports", _, _) => Box::pin(cost::report(context, request)).await,
        ("gpucapacities", _, _) => views::gpu_capacities(context, principal, info).await,
        ("projectinvitations", _, _) => Box::pin(invitations::serve(context, request)).await,
        ("selves", _, _) => self_review::serve(context, request).await,
        ("users" | "teams", _, _) => user::subresources::serve(context, request).await,
        (
            "selfsubjectreviews"
            | "selfsubjectaccessreviews"
            | "selfsubjectrulesreviews"
            | "subjectaccessreviews"
            | "whocanreviews",
            _,
            _,
        ) => access_review::serve(context, request).await,
        ("rendervirtualclustertemplates", _, _) => template_preview::create(&request.json()?),
        ("scopedtokens", _, _) => scoped_token::create(context, request.identity, &request.json()?).await,
        ("configs" | "features" | "licenses" | "announcements", _, _) => installation::serve(context, request).await,
        ("accesskeys" | "ownedaccesskeys", "rotate", "create") => {
            let key_ref = (KeyResource::from_plural(&info.resource), info.name.as_str());
            rotate::rotate(context, request.identity, key_ref, &request.json()?).await
        }
        ("accesskeys" | "ownedaccesskeys" | "resetaccesskeys", "", "create") if info.name.is_empty() => {
            create::create_key(
                context,
                (request.identity, Purpose::Standalone),
                KeyResource::from_plural(&info.resource),
                &request.json()?,
            )
            .await
        }
        ("projects" | "clusters", _, "get") => {
            get_subresource(context, principal, info, (request.headers, request.uri)).await
        }
        ("clusters", "agentrevocation", "create") => agent_revocation::revoke(&context.backend, &info.name).await,
        ("clusters", "enrolmenttoken", "create") => {
            create::create_enrolment_token(context, &info.name, &request.json()?).await
        }
        _ if server::subresources::handles(info) || is_provider_test(info) => admin_action(context, request).await,
        _ => Err(method_not_allowed()),
    }
}

/// Handles administrative actions on Hanse's own kinds.
async fn admin_action(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let SpecialRequest { info, principal, .. } = *request;
    let body = request.json()?;
    match info.verb.as_str() {
        "create" if is_provider_test(info) => {
            test_provider(&context.backend, context.oidc.as_deref(), principal, &info.name).await
        }
        _ if is_provider_test(info) => Err(method_not_allowed()),
        _ => server::subresources::serve(context, (principal, request.identity), info, &body).await,
    }
}

/// Handles `GET` on a subresource of a project or connected cluster.
async fn get_subresource(
    context: &Context,
    principal: &Principal,
    info: &RequestInfo,
    origin: (&HeaderMap, &Uri),
) -> ApiResult<Value> {
    let name = info.name.as_str();
    let address = || credentials::request_base_url(origin.0, origin.1);
    match (info.resource.as_str(), info.subresource.as_str()) {
        ("projects", "clusters") => project_clusters(&context.backend, name).await,
        ("projects", "members") => members::of_project(context, name).await,
        ("projects", "nodetypes") => views::project_node_types(context, principal, name).await,
        ("projects", "templates") => project_templates(&context.backend, name).await,
        ("clusters", "members") => members::of_cluster(context, name).await,
        ("clusters", "accesskey") => credentials::cluster_key(context, name, &address()?).await,
        ("clusters", "agentconfig") => credentials::agent_config(context, name, &address()?).await,
        _ => Err(method_not_allowed()),
    }
}

/// Issues credentials for a tenant cluster. A kubeconfig requires `use` on it; an access key also requires `get` on the
/// subresource.
async fn tenant_credentials(
    context: &Context,
    request: ApiRequest<'_>,
    identity: &Identity,
    uri: &Uri,
) -> ApiResult<body::Response> {
    let info = request.info;
    let tenant = TenantRef::new(&info.namespace, &info.name)?;
    let is_key = info.subresource == "accesskey";
    if is_key {
        context
            .authorizer
            .authorize(request.principal, &["get"], &target(info))
            .await?;
    }
    tenant.authorize(context, request.principal).await?;
    match (is_key, request.method) {
        (true, &Method::GET) => {
            let created = credentials::instance_key(context, identity, tenant).await?;
            Ok(response::json(StatusCode::OK, &created))
        }
        (false, &Method::POST) => {
            let body = body::read(request.headers, request.body, request.body_limit).await?;
            let body_json = if body.is_empty() {
                json!({})
            } else {
                decode(request.headers, &body)?
            };
            request_schemas::check(info, &body_json)?;
            let address = credentials::request_base_url(request.headers, uri)?;
            let created = credentials::kubeconfig(context, identity, tenant, &address, &body_json).await?;
            Ok(response::json(StatusCode::CREATED, &created))
        }
        _ => Err(method_not_allowed()),
    }
}
