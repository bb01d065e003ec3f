//! The Kubernetes-style management API: a generic API server for the registered kinds.

pub(crate) mod agents;
mod apply;
pub(crate) mod backend;
pub(crate) mod burst;
mod create;
mod credentials;
pub(crate) mod delete;
pub(crate) mod discovery;
mod fields;
mod idle;
pub(crate) mod keys;
mod known;
mod list;
pub(crate) mod made;
mod members;
pub(crate) mod messages;
mod negotiation;
pub(crate) mod object;
mod openapi;
mod options;
pub(crate) mod owners;
mod patch;
mod people;
mod permissions;
mod profiles;
mod protobuf;
mod reach;
pub(crate) mod reviews;
pub(crate) mod schema;
mod sealed;
mod selector;
mod selves;
pub(crate) mod servers;
pub(crate) mod special;
mod stored;
mod table;
mod text;
mod told;
mod update;
mod watch;

use crate::authn::{Authenticator, Identity};
use crate::authz::AuthzContext;
use crate::body::{self, Body, Response};
use crate::kinds::{self, Caller, Kind};
use crate::proxy::path::{self, RequestInfo};
use crate::query::Query;
use crate::rights::EndReason;
use crate::router::Probe;
use crate::{answer, authz, ops};
use backend::Backend;
use fields::FieldValidation;
use futures::future::BoxFuture;
use hanse_api::access::{Principal, Target};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{Reason, Status};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Method, StatusCode, Uri};
use options::WriteOptions;
use serde_json::Value;
pub(crate) use special::issues_credentials;
use std::net::IpAddr;
use table::{IncludeObject, Renderer};

/// A request to the management API, after authentication.
pub(crate) struct ApiRequest<'a> {
    pub(crate) method: &'a Method,
    /// Raw path below `/kubernetes/management`.
    pub(crate) path: &'a str,
    pub(crate) query: &'a Query,
    pub(crate) headers: &'a HeaderMap,
    /// Raw URI. For HTTP/2 it includes the authority.
    pub(crate) uri: &'a Uri,
    pub(crate) body: Body,
    /// Maximum body size in bytes.
    pub(crate) body_limit: usize,
    /// The authenticated identity.
    pub(crate) identity: &'a Identity,
    /// Authenticator, for requests that review other credentials.
    pub(crate) authenticator: &'a Authenticator,
    /// IP address of the client.
    pub(crate) source: IpAddr,
    /// Effective principal. Differs from `identity` under impersonation.
    pub(crate) principal: &'a Principal,
    /// Builds the future that ends a long-running response early.
    pub(crate) terminator: WatchTerminator,
}

/// Builds a future that completes when a watch must end. The argument is true if the watch is filtered by permission.
pub(crate) type WatchTerminator = Box<dyn FnOnce(bool) -> BoxFuture<'static, EndReason> + Send>;

/// A request for objects of one kind.
#[derive(Clone, Copy)]
pub(crate) struct ResourceRequest<'a> {
    pub(crate) kind: &'static dyn Kind,
    pub(crate) info: &'a RequestInfo,
    pub(crate) query: &'a Query,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) principal: &'a Principal,
    pub(crate) dry_run: bool,
    pub(crate) validation: FieldValidation,
    /// True if a list is filtered to the objects that the caller may get.
    pub(crate) filtered: bool,
}

impl ResourceRequest<'_> {
    pub(crate) fn name(&self) -> &str {
        &self.info.name
    }

    /// Returns the namespace from the URL, or an empty string for a cluster-scoped kind.
    pub(crate) fn namespace(&self) -> &str {
        if self.kind.names().namespaced {
            &self.info.namespace
        } else {
            ""
        }
    }

    fn namespace_filter(&self) -> Option<&str> {
        Some(self.namespace()).filter(|n| !n.is_empty())
    }

    fn is_status(&self) -> bool {
        self.info.subresource == "status"
    }

    fn authz_context<'a>(&'a self, backend: &'a Backend) -> AuthzContext<'a> {
        AuthzContext {
            backend,
            principal: self.principal,
        }
    }

    fn caller(&self) -> Caller<'_> {
        Caller {
            principal: self.principal,
            extended: self.query.flag("extended"),
        }
    }

    fn renderer(&self) -> Result<Renderer, Box<Status>> {
        let form = negotiation::response_format(self.headers, false)?;
        Ok(Renderer {
            kind: self.kind,
            format: form,
            include: IncludeObject::read(self.query.first("includeObject")),
        })
    }
}

/// Parses the request's attributes, by the same rules as for proxied requests.
pub(crate) fn request_info(method: &Method, path: &str, query: &Query) -> Result<RequestInfo, Box<Status>> {
    path::parse(path, method, query).map_err(|error| Box::new(Status::new(Reason::BadRequest, error.0)))
}

/// Returns the project and name of the tenant cluster, if the request reads its control plane logs.
pub(crate) fn logs_target(method: &Method, path: &str) -> Option<(String, String)> {
    if method != Method::GET || !path.ends_with("/log") {
        return None;
    }
    let info = request_info(method, path, &Query::default()).ok()?;
    let kind = VIRTUAL_CLUSTER_INSTANCES;
    let resource_path = [&info.group, &info.version, &info.resource, &info.subresource].map(String::as_str);
    let is_log = resource_path == [kind.group, kind.version, kind.plural, "log"] && !info.has_subpath;
    let project = project_of_namespace(&info.namespace).filter(|_| is_log)?;
    Some((project.to_owned(), info.name))
}

/// Handles a management API request.
pub(crate) async fn serve(backend: &Backend, request: ApiRequest<'_>) -> Result<Response, Box<Status>> {
    let info = request_info(request.method, request.path, request.query)?;
    if !info.is_resource {
        authz::authorize(
            backend,
            request.principal,
            &[info.verb.as_str()],
            &Target::Path(&info.path),
        )
        .await?;
        return serve_non_resource(backend, &info.path, &request);
    }
    if info.has_subpath || (info.verb == "watch" && !request.query.flag("watch")) {
        return Err(unknown_path());
    }
    if special::is_special(&info) {
        let options = WriteOptions::read(request.query, &info.verb, false)?;
        if options.dry_run {
            return special::serve(&backend.dry_run(), &info, request).await;
        }
        return special::serve(backend, &info, request).await;
    }
    let kind = kinds::find(&info.group, &info.version, &info.resource).ok_or_else(unknown_path)?;
    let translated = kind
        .native()
        .zip(protobuf::answer::json_accept_headers(request.headers));
    let request = match &translated {
        Some((_, headers)) => ApiRequest { headers, ..request },
        None => request,
    };
    let response = serve_resource(backend, kind, &info, request).await?;
    match translated {
        Some((native, _)) => protobuf::answer::transcode(response, native.message, info.verb == "watch").await,
        None => Ok(response),
    }
}

async fn serve_resource(
    backend: &Backend,
    kind: &'static dyn Kind,
    info: &RequestInfo,
    request: ApiRequest<'_>,
) -> Result<Response, Box<Status>> {
    let names = kind.names();
    let is_namespace = names.group.is_empty() && names.plural == "namespaces";
    let unexpected_namespace = !names.namespaced && !info.namespace.is_empty() && !is_namespace;
    let is_single = !matches!(info.verb.as_str(), "list" | "watch" | "deletecollection" | "create");
    let needs_namespace = is_single || matches!(info.verb.as_str(), "create" | "deletecollection");
    let namespace_missing = names.namespaced && info.namespace.is_empty() && needs_namespace;
    if unexpected_namespace || namespace_missing {
        return Err(unknown_path());
    }
    let authorized = authz::authorize(backend, request.principal, &[info.verb.as_str()], &target(info)).await;
    let filtered = match authorized {
        Ok(()) => false,
        // A caller who may not list everything may still get a filtered list.
        Err(status) if status.reason == Reason::Forbidden => {
            match fallback(backend, request.principal, kind, info).await {
                Fallback::Filtered => true,
                Fallback::NotFound => return Err(not_found(kind, &info.name)),
                Fallback::Forbidden => return Err(status),
            }
        }
        Err(status) => return Err(status),
    };
    let status = info.subresource == "status" && kind.has_status();
    if !info.subresource.is_empty() && !status {
        let hint = kind.unsupported_subresource_hint(&info.subresource);
        return Err(hint.map_or_else(unknown_path, |message| {
            Box::new(Status::new(Reason::MethodNotAllowed, message))
        }));
    }
    if !kind.verbs().contains(&info.verb.as_str())
        || (status && !matches!(info.verb.as_str(), "get" | "update" | "patch"))
    {
        return Err(method_not_allowed());
    }
    if let Some(text) = request.query.non_empty("fieldSelector") {
        selector::check_fields(kind, text).map_err(|reason| Box::new(Status::new(Reason::BadRequest, reason)))?;
    }
    let is_apply = negotiation::content_type(request.headers) == apply::MEDIA_TYPE;
    let options = WriteOptions::read(request.query, &info.verb, is_apply)?;
    let call = ResourceRequest {
        kind,
        info,
        query: request.query,
        headers: request.headers,
        principal: request.principal,
        dry_run: options.dry_run,
        validation: options.validation,
        filtered,
    };
    if let Some(storage) = kind.virtual_storage() {
        return made::serve(backend, &call, storage, request.terminator).await;
    }
    let read = body::read(request.headers, request.body, request.body_limit);
    match info.verb.as_str() {
        "get" => list::get(backend, &call).await,
        "list" => list::list(backend, &call).await,
        "watch" => watch::watch(backend, &call, request.terminator).await,
        "create" if info.name.is_empty() => create::create(backend, &call, &read.await?).await,
        "update" => update::update(backend, &call, &read.await?).await,
        "patch" => update::patch(backend, &call, &read.await?).await,
        "delete" => delete::delete(backend, &call, &read.await?).await,
        "deletecollection" => delete::delete_collection(backend, &call, &read.await?).await,
        _ => Err(method_not_allowed()),
    }
}

/// Treatment of a request that the caller is not authorized to make for the whole collection.
enum Fallback {
    /// Return only the objects that the caller may get.
    Filtered,
    /// Return 404, so that a project member cannot learn whether another member's object has this name.
    NotFound,
    /// Return 403.
    Forbidden,
}

async fn fallback(backend: &Backend, principal: &Principal, kind: &dyn Kind, info: &RequestInfo) -> Fallback {
    if !info.subresource.is_empty() || kind.project("p-x", "x").is_none() {
        return Fallback::Forbidden;
    }
    let is_collection = info.name.is_empty() && matches!(info.verb.as_str(), "list" | "watch");
    if info.namespace.is_empty() {
        return if is_collection {
            Fallback::Filtered
        } else {
            Fallback::Forbidden
        };
    }
    let roles = authz::roles_in(backend, principal, &info.namespace).await;
    match (is_collection, info.verb.as_str()) {
        _ if !roles.project.is_member() => Fallback::Forbidden,
        (true, _) => Fallback::Filtered,
        (false, "get") => Fallback::NotFound,
        (false, _) => Fallback::Forbidden,
    }
}

/// Returns the authorization target of a request.
pub(crate) fn target(info: &RequestInfo) -> Target<'_> {
    Target::Resource {
        group: &info.group,
        resource: &info.resource,
        subresource: Some(info.subresource.as_str()).filter(|s| !s.is_empty()),
        namespace: Some(info.namespace.as_str()).filter(|s| !s.is_empty()),
        name: Some(info.name.as_str()).filter(|s| !s.is_empty()),
    }
}

fn serve_non_resource(backend: &Backend, path: &str, request: &ApiRequest<'_>) -> Result<Response, Box<Status>> {
    if !matches!(request.method.as_str(), "GET" | "HEAD") {
        return Err(method_not_allowed());
    }
    let json = |value: &Value| Ok(answer::json(StatusCode::OK, value));
    match path.trim_end_matches('/') {
        "/version" => return json(&ops::version()),
        "/healthz" | "/livez" => return Ok(health(backend, Probe::Live, request.query)),
        "/readyz" => return Ok(health(backend, Probe::Ready, request.query)),
        "/openapi/v3" => return Ok(openapi::document_response(openapi::index())),
        "/openapi/v2" => return openapi::serve_v2(request.headers),
        trimmed => {
            if let Some(document) = trimmed.strip_prefix("/openapi/v3/").and_then(openapi::document) {
                return Ok(openapi::document_response(document));
            }
        }
    }
    let form = negotiation::response_format(request.headers, true)?;
    let document = discovery::document(path, form).ok_or_else(unknown_path)?;
    let mut response = answer::json(StatusCode::OK, &document);
    if document["kind"] == "APIGroupDiscoveryList" {
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(discovery::AGGREGATED_MEDIA_TYPE));
    }
    Ok(response)
}

/// Serves the health probes under the management API's prefix, which kubeconfigs use. Only the top-level probes report
/// draining.
fn health(backend: &Backend, probe: Probe, query: &Query) -> Response {
    ops::health(probe, backend, false, query)
}

/// Decodes a request body for the audit log, or returns the reason why it cannot be recorded.
pub(crate) fn decode_for_audit(headers: &HeaderMap, body: &[u8], max_bytes: usize) -> Result<Value, String> {
    let media = negotiation::content_type(headers);
    if body.len() > max_bytes {
        return Err(format!("more than {max_bytes} bytes"));
    }
    if media.contains("json") {
        return serde_json::from_slice(body).map_err(|_| "invalid JSON".to_owned());
    }
    if media.contains("yaml") {
        return negotiation::decode_as("invalid YAML", body).map_err(|_| "it is no YAML".to_owned());
    }
    Err("neither JSON nor YAML".to_owned())
}

/// Removes null members recursively. Kubernetes treats them as absent, and Go clients send many.
pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, v| !v.is_null());
            map.values_mut().for_each(drop_nulls);
        }
        Value::Array(list) => list.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// Returns the 404 error for an unknown path.
pub(crate) fn unknown_path() -> Box<Status> {
    Box::new(Status::new(
        Reason::NotFound,
        "the server could not find the requested resource",
    ))
}

/// Returns the 405 error for an unsupported method.
pub(crate) fn method_not_allowed() -> Box<Status> {
    Box::new(Status::new(
        Reason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    ))
}

/// Returns the 404 error for a missing object.
pub(crate) fn not_found(kind: &dyn Kind, name: &str) -> Box<Status> {
    Box::new(Status::not_found(kind.names().group, kind.names().plural, name))
}

/// Returns the 409 error for a concurrently modified object.
pub(crate) fn conflict(kind: &dyn Kind, name: &str) -> Box<Status> {
    Box::new(Status::conflict(kind.names().group, kind.names().plural, name))
}
