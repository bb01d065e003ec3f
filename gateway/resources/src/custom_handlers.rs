//! Resources with custom handlers instead of stored objects: reviews, creation of keys and tokens, and subresources.

use super::backend::{Backend, registry_error};
use super::credentials::{self, TenantRef};
use super::keys::{self, KeyResource};
use super::messages::{ACCESS_REVIEW, RULES_REVIEW};
use super::negotiation::{content_type, decode};
use super::{
    ApiRequest, agents, members, method_not_allowed, people, protobuf, reviews, selves, servers, target, told,
    unknown_path,
};
use crate::authn::{Authenticator, Identity};
use crate::oidc::{self, is_provider_test};
use crate::proxy::path::RequestInfo;
use crate::{answer, authz, body};
use hanse_api::access::Principal;
use hanse_api::kinds::{CLUSTERS, HANSE_GROUP, LOFT_GROUP, PROJECTS, STORAGE_GROUP, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::Project;
use hanse_api::status::{Reason, Status};
use hanse_state::objects::ObjectKey;
use http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use std::net::IpAddr;

/// Discovery information for a resource without stored objects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpecialResource {
    pub(crate) group: &'static str,
    pub(crate) plural: &'static str,
    pub(crate) singular: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) verbs: &'static [&'static str],
    /// One-sentence description.
    pub(crate) description: &'static str,
    /// Example `spec` in JSON for the API reference. Empty for read-only resources.
    pub(crate) example: &'static str,
}

const AUTHORIZATION: &str = "authorization.k8s.io";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// Describes a create-only resource, which takes a request and returns a result.
const fn create_only(
    group: &'static str,
    (plural, singular, kind): (&'static str, &'static str, &'static str),
    description: &'static str,
    example: &'static str,
) -> SpecialResource {
    SpecialResource {
        group,
        plural,
        singular,
        kind,
        verbs: &["create"],
        description,
        example,
    }
}

/// Describes a read-only resource with information about the installation.
const fn read_only(
    (plural, singular, kind): (&'static str, &'static str, &'static str),
    description: &'static str,
) -> SpecialResource {
    SpecialResource {
        group: LOFT_GROUP,
        plural,
        singular,
        kind,
        verbs: &["get", "list"],
        description,
        example: "",
    }
}

const SELF_REVIEW: (&str, &str, &str) = (
    "selfsubjectaccessreviews",
    "selfsubjectaccessreview",
    "SelfSubjectAccessReview",
);
const REVIEW: (&str, &str, &str) = ("subjectaccessreviews", "subjectaccessreview", "SubjectAccessReview");
const SELF_REVIEW_EXAMPLE: &str =
    r#"{ "resourceAttributes": { "group": "management.loft.sh", "resource": "projects", "verb": "list" } }"#;
const REVIEW_EXAMPLE: &str = r#"{ "user": "ann", "resourceAttributes": { "group": "management.loft.sh", "resource": "projects", "verb": "list" } }"#;

/// All resources without stored objects.
pub(crate) static ALL: &[SpecialResource] = &[
    create_only(
        LOFT_GROUP,
        ("selves", "self", "Self"),
        "Describes the caller and the caller's user or team, or the owner of the access key in `spec.accessKey`.",
        "{}",
    ),
    create_only(
        LOFT_GROUP,
        ("resetaccesskeys", "resetaccesskey", "ResetAccessKey"),
        "A one-time code with which a user sets a password at `/login/reset`. It is returned in `spec.key` and is \
         valid for `spec.ttl` seconds (one hour by default).",
        r#"{ "user": "ann" }"#,
    ),
    create_only(
        LOFT_GROUP,
        REVIEW,
        "Checks whether a user may perform an action in the management API.",
        REVIEW_EXAMPLE,
    ),
    create_only(
        LOFT_GROUP,
        SELF_REVIEW,
        "Checks whether the caller may perform an action in the management API.",
        SELF_REVIEW_EXAMPLE,
    ),
    read_only(
        ("configs", "config", "Config"),
        "The installation's configuration, without secrets. To change it, edit the servers' configuration files.",
    ),
    read_only(
        ("features", "feature", "Feature"),
        "The features of this version, under their vCluster Platform names. All of them are available to all users.",
    ),
    read_only(
        ("licenses", "license", "License"),
        "The licence and current usage. There is nothing to buy, and no usage is reported.",
    ),
    read_only(
        ("announcements", "announcement", "Announcement"),
        "Vendor announcements. Always empty, because Hanse does not fetch any.",
    ),
    create_only(
        HANSE_GROUP,
        ("scopedtokens", "scopedtoken", "ScopedToken"),
        "A token derived from the caller's access key, returned in `status.token`. It is limited to `spec.scope` \
         and to `spec.expirationSeconds` (at most one hour). It is not stored, and becomes invalid with the key.",
        r#"{ "scope": { "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] }, "expirationSeconds": 600 }"#,
    ),
    create_only(
        HANSE_GROUP,
        ("whocanreviews", "whocanreview", "WhoCanReview"),
        "Lists the users and teams that may perform an action, each with the rule that allows it.",
        SELF_REVIEW_EXAMPLE,
    ),
    create_only(
        AUTHORIZATION,
        SELF_REVIEW,
        "Checks whether the caller may perform an action (`kubectl auth can-i`).",
        SELF_REVIEW_EXAMPLE,
    ),
    create_only(
        AUTHORIZATION,
        REVIEW,
        "Checks whether a user may perform an action.",
        REVIEW_EXAMPLE,
    ),
    create_only(
        AUTHORIZATION,
        (
            "selfsubjectrulesreviews",
            "selfsubjectrulesreview",
            "SelfSubjectRulesReview",
        ),
        "Lists the actions that the caller may perform (`kubectl auth can-i --list`).",
        r#"{ "namespace": "p-default" }"#,
    ),
    create_only(
        AUTHENTICATION,
        ("selfsubjectreviews", "selfsubjectreview", "SelfSubjectReview"),
        "Describes the caller (`kubectl auth whoami`).",
        "{}",
    ),
];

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
            ("projects", "clusters" | "templates" | "members")
                | (
                    "clusters",
                    "agentrevocation" | "enrolmenttoken" | "accesskey" | "agentconfig" | "members"
                )
                | ("virtualclusterinstances", "accesskey" | "kubeconfig")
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
    is_subresource || creates_key || servers::handles(info) || is_provider_test(info) || find(info).is_some()
}

/// Returns true if the request issues credentials. It is then audited as a write, even if it is a `GET`.
pub(crate) fn issues_credentials(info: &RequestInfo) -> bool {
    info.group == LOFT_GROUP
        && matches!(
            (info.resource.as_str(), info.subresource.as_str()),
            ("clusters" | "virtualclusterinstances", "accesskey")
        )
}

/// Handles a request for which `is_special` is true.
pub(crate) async fn serve(
    backend: &Backend,
    info: &RequestInfo,
    request: ApiRequest<'_>,
) -> Result<body::Response, Box<Status>> {
    let is_tenant_request = info.resource == VIRTUAL_CLUSTER_INSTANCES.plural;
    if info.namespace.is_empty() == is_tenant_request || (find(info).is_some() && !info.subresource.is_empty()) {
        return Err(unknown_path());
    }
    if is_tenant_request {
        return tenant_credentials(backend, info, request).await;
    }
    authz::authorize(backend, request.principal, &[info.verb.as_str()], &target(info)).await?;
    let issues_on_head = request.method == Method::HEAD && issues_credentials(info);
    if issues_on_head || find(info).is_some_and(|s| !s.verbs.contains(&info.verb.as_str())) {
        return Err(method_not_allowed());
    }
    let body = body::read(request.headers, request.body, request.body_limit).await?;
    let special_request = SpecialRequest {
        info,
        body: &body,
        headers: request.headers,
        uri: request.uri,
        identity: request.identity,
        principal: request.principal,
        authenticator: request.authenticator,
        source: request.source,
    };
    let value = dispatch(backend, &special_request).await?;
    let code = if info.verb == "create" {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(answer::json(code, &value))
}

/// An authorized request whose body has been read.
pub(super) struct SpecialRequest<'a> {
    pub(super) info: &'a RequestInfo,
    body: &'a [u8],
    pub(super) headers: &'a HeaderMap,
    pub(super) uri: &'a Uri,
    pub(super) identity: &'a Identity,
    pub(super) principal: &'a Principal,
    pub(super) authenticator: &'a Authenticator,
    pub(super) source: IpAddr,
}

impl SpecialRequest<'_> {
    /// Decodes the request body.
    pub(super) fn json(&self) -> Result<Value, Box<Status>> {
        if self.body.is_empty() {
            return Ok(json!({}));
        }
        match (content_type(self.headers).as_str(), self.info.resource.as_str()) {
            (protobuf::MEDIA_TYPE, "selfsubjectrulesreviews") => protobuf::decode(&RULES_REVIEW, self.body),
            (protobuf::MEDIA_TYPE, _) if self.info.group.ends_with(".k8s.io") => {
                protobuf::decode(&ACCESS_REVIEW, self.body)
            }
            _ => decode(self.headers, self.body),
        }
    }
}

async fn dispatch(backend: &Backend, request: &SpecialRequest<'_>) -> Result<Value, Box<Status>> {
    let SpecialRequest { info, principal, .. } = *request;
    match (info.resource.as_str(), info.subresource.as_str(), info.verb.as_str()) {
        ("selves", _, _) => selves::serve(backend, request).await,
        ("users" | "teams", _, _) => people::serve(backend, request).await,
        (
            "selfsubjectreviews"
            | "selfsubjectaccessreviews"
            | "selfsubjectrulesreviews"
            | "subjectaccessreviews"
            | "whocanreviews",
            _,
            _,
        ) => reviews::serve(backend, request).await,
        ("scopedtokens", _, _) => keys::scoped::create(backend, request.identity, &request.json()?),
        ("configs" | "features" | "licenses" | "announcements", _, _) => told::serve(backend, request).await,
        ("accesskeys" | "ownedaccesskeys", "rotate", "create") => {
            let key_ref = (KeyResource::from_plural(&info.resource), info.name.as_str());
            keys::rotate::rotate(backend, principal, key_ref, &request.json()?).await
        }
        ("accesskeys" | "ownedaccesskeys" | "resetaccesskeys", "", "create") if info.name.is_empty() => {
            keys::create_key(
                backend,
                principal,
                KeyResource::from_plural(&info.resource),
                &request.json()?,
            )
            .await
        }
        ("projects" | "clusters", _, "get") => get_subresource(backend, info, (request.headers, request.uri)).await,
        ("clusters", "agentrevocation", "create") => agents::revoke(backend, &info.name).await,
        ("clusters", "enrolmenttoken", "create") => {
            keys::create_enrolment_token(backend, &info.name, &request.json()?).await
        }
        _ if servers::handles(info) || is_provider_test(info) => {
            admin_action(backend, principal, info, &request.json()?).await
        }
        _ => Err(method_not_allowed()),
    }
}

/// Handles administrative actions on Hanse's own kinds.
async fn admin_action(
    backend: &Backend,
    principal: &Principal,
    info: &RequestInfo,
    request: &Value,
) -> Result<Value, Box<Status>> {
    match info.verb.as_str() {
        "create" if is_provider_test(info) => oidc::test_provider(backend, principal, &info.name).await,
        _ if is_provider_test(info) => Err(method_not_allowed()),
        _ => servers::serve(backend, principal, info, request).await,
    }
}

/// Handles `GET` on a subresource of a project or connected cluster.
async fn get_subresource(
    backend: &Backend,
    info: &RequestInfo,
    origin: (&HeaderMap, &Uri),
) -> Result<Value, Box<Status>> {
    let name = info.name.as_str();
    let address = || credentials::request_base_url(origin.0, origin.1);
    match (info.resource.as_str(), info.subresource.as_str()) {
        ("projects", "clusters") => project_clusters(backend, name).await,
        ("projects", "members") => members::of_project(backend, name).await,
        ("projects", "templates") => Ok(json!({
            "kind": "ProjectTemplates", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name },
            "virtualClusterTemplates": [], "spaceTemplates": [],
        })),
        ("clusters", "members") => members::of_cluster(backend, name).await,
        ("clusters", "accesskey") => credentials::cluster_key(backend, name, &address()?).await,
        ("clusters", "agentconfig") => credentials::agent_config(backend, name, &address()?).await,
        _ => Err(method_not_allowed()),
    }
}

/// Issues credentials for a tenant cluster. A kubeconfig requires `use` on it; an access key also requires `get` on the
/// subresource.
async fn tenant_credentials(
    backend: &Backend,
    info: &RequestInfo,
    request: ApiRequest<'_>,
) -> Result<body::Response, Box<Status>> {
    let tenant = TenantRef::new(&info.namespace, &info.name)?;
    let is_key = info.subresource == "accesskey";
    if is_key {
        authz::authorize(backend, request.principal, &["get"], &target(info)).await?;
    }
    tenant.authorize(backend, request.principal).await?;
    match (is_key, request.method) {
        (true, &Method::GET) => {
            let created = credentials::instance_key(backend, request.principal, tenant).await?;
            Ok(answer::json(StatusCode::OK, &created))
        }
        (false, &Method::POST) => {
            let body = body::read(request.headers, request.body, request.body_limit).await?;
            let body_json = if body.is_empty() {
                json!({})
            } else {
                decode(request.headers, &body)?
            };
            let address = credentials::request_base_url(request.headers, request.uri)?;
            let created = credentials::kubeconfig(backend, request.principal, tenant, &address, &body_json).await?;
            Ok(answer::json(StatusCode::CREATED, &created))
        }
        _ => Err(method_not_allowed()),
    }
}

/// Reads a cluster-scoped object as `T`. Fails with 404 if it does not exist.
pub(super) async fn get_typed<T: serde::de::DeserializeOwned>(
    backend: &Backend,
    kind: &hanse_api::kinds::KindName,
    name: &str,
) -> Result<T, Box<Status>> {
    let stored = backend
        .objects
        .get(&ObjectKey::new(kind, "", name))
        .await
        .map_err(|e| registry_error(&e))?;
    let stored = stored.ok_or_else(|| Box::new(Status::not_found(kind.group, kind.plural, name)))?;
    serde_json::from_value(Backend::parse(&stored)?).map_err(|e| {
        Box::new(Status::new(
            Reason::InternalError,
            format!("the stored {} {name:?} cannot be read: {e}", kind.kind),
        ))
    })
}

async fn project_clusters(backend: &Backend, name: &str) -> Result<Value, Box<Status>> {
    let project: Project = get_typed(backend, &PROJECTS, name).await?;
    let mut clusters = Vec::new();
    let mut pages = backend.objects.pager(&CLUSTERS, None);
    while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
        for stored in list.items.iter().filter(|c| project.spec.allows_cluster(&c.name)) {
            clusters.push(Backend::parse(stored)?);
        }
    }
    Ok(json!({
        "kind": "ProjectClusters", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name }, "clusters": clusters,
    }))
}
