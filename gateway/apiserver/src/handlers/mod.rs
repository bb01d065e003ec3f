//! Request handlers: [`serve`] authorizes a request and passes it to the module for its verb.

mod apply;
mod commands;
mod conformance;
mod create;
pub mod delete;
mod extension_fields;
mod field_validation;
pub mod list;
mod owner_references;
mod run_command;
mod unsupported_fields;
mod update;
mod virtual_resources;
mod watch;

use crate::authorization::{EndReason, Fallback, target};
use crate::body::{self, Body, Response};
use crate::encoding::table::{IncludeObject, Renderer};
use crate::errors::{method_not_allowed, not_found, unknown_path};
use crate::hooks::Caller;
use crate::kind::Kind;
use crate::options::{FieldValidation, ListOptions, WriteOptions};
use crate::query::Query;
use crate::request_info::RequestInfo;
use crate::server::ApiServer;
use crate::{discovery, negotiation, openapi, protobuf, response, selector};
use futures::future::BoxFuture;
use hanse_api::access::{Principal, Target};
use hanse_api::status::{ApiResult, Reason, Status};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Method, StatusCode};

/// An authenticated request.
pub struct ApiRequest<'a> {
    /// The HTTP method.
    pub method: &'a Method,
    /// The parsed path and verb.
    pub info: &'a RequestInfo,
    /// The parsed query.
    pub query: &'a Query,
    /// The request headers.
    pub headers: &'a HeaderMap,
    /// The unread body.
    pub body: Body,
    /// Maximum body size in bytes.
    pub body_limit: usize,
    /// Effective principal, after impersonation.
    pub principal: &'a Principal,
    /// Builds the future that ends a long-running response early.
    pub terminator: WatchTerminator,
}

/// Builds a future that completes when a watch must end. The argument is true if the watch is filtered by permission.
pub type WatchTerminator = Box<dyn FnOnce(bool) -> BoxFuture<'static, EndReason> + Send>;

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

    fn list_options(&self, watch: bool) -> ApiResult<ListOptions> {
        ListOptions::read(self.query, watch, selector::selectable_fields(self.kind))
    }

    fn caller(&self) -> Caller<'_> {
        Caller {
            principal: self.principal,
            extended: self.query.flag("extended"),
            live: self.query.non_empty("extended") == Some("live"),
        }
    }

    fn renderer(&self) -> ApiResult<Renderer> {
        let form = negotiation::response_format(self.headers, false)?;
        Ok(Renderer {
            kind: self.kind,
            format: form,
            include: IncludeObject::read(self.query.first("includeObject")),
        })
    }
}

/// Handles a request for objects of a registered kind, for discovery or for OpenAPI.
///
/// # Errors
///
/// Returns the status to send to the client if the request fails.
pub async fn serve(server: &ApiServer, request: ApiRequest<'_>) -> ApiResult<Response> {
    let info = request.info;
    if !info.is_resource {
        let path = Target::Path(&info.path);
        server
            .access
            .authorize(request.principal, &[info.verb.as_str()], &path)
            .await?;
        return serve_non_resource(server, &info.path, &request);
    }

    check_resource_path(&request)?;
    let kind = server
        .backend
        .served_kinds
        .find(&info.group, &info.version, &info.resource);
    let kind = kind.ok_or_else(unknown_path)?;

    // Handlers only produce JSON. For a client that needs protobuf, the response is transcoded afterwards.
    let translated = kind
        .info()
        .native
        .zip(protobuf::transcode::json_accept_headers(request.headers));
    let request = match &translated {
        Some((_, headers)) => ApiRequest { headers, ..request },
        None => request,
    };

    let response = serve_resource(server, kind, info, request).await?;
    match translated {
        Some((native, _)) => protobuf::transcode::transcode(response, native.message, info.verb == "watch").await,
        None => Ok(response),
    }
}

async fn serve_resource(
    server: &ApiServer,
    kind: &'static dyn Kind,
    info: &RequestInfo,
    request: ApiRequest<'_>,
) -> ApiResult<Response> {
    check_scope(kind, info)?;
    if run_command::handles(kind, info) {
        return Box::pin(run_command::serve(server, kind, request)).await;
    }

    let authorized = server
        .access
        .authorize(request.principal, &[info.verb.as_str()], &target(info))
        .await;
    let filtered = match authorized {
        Ok(()) => false,
        // A caller who may not list everything may still get a filtered list.
        Err(status) if status.reason == Reason::Forbidden => {
            match server.access.fallback(request.principal, kind, info).await {
                Fallback::Filtered => true,
                Fallback::NotFound => return Err(not_found(kind, &info.name)),
                Fallback::Forbidden => return Err(status),
            }
        }
        Err(status) => return Err(status),
    };

    let is_status = info.subresource == "status" && kind.info().has_status;
    if !info.subresource.is_empty() && !is_status {
        return Err(unknown_subresource(kind, &info.subresource));
    }

    let verb = info.verb.as_str();
    if !kind.info().verbs.contains(&verb) || (is_status && !matches!(verb, "get" | "update" | "patch")) {
        return Err(method_not_allowed());
    }

    if let Some(text) = request.query.non_empty("fieldSelector") {
        selector::check_fields(kind, text)?;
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

    if let Some(storage) = kind.info().virtual_storage {
        return virtual_resources::serve(&server.backend, &call, storage, request.terminator).await;
    }

    let read = body::read(request.headers, request.body, request.body_limit);
    match verb {
        "get" => list::get(server, &call).await,
        "list" => list::list(server, &call).await,
        "watch" => watch::watch(server, &call, request.terminator).await,
        "create" if info.name.is_empty() => create::create(server, &call, &read.await?).await,
        "update" => update::update(server, &call, &read.await?).await,
        "patch" => update::patch(server, &call, &read.await?).await,
        "delete" => delete::delete(server, &call, &read.await?).await,
        "deletecollection" => delete::delete_collection(server, &call, &read.await?).await,
        _ => Err(method_not_allowed()),
    }
}

/// Returns the error for a subresource that is not served: 405 if the kind explains why, and otherwise 404.
fn unknown_subresource(kind: &dyn Kind, subresource: &str) -> Box<Status> {
    match kind.info().unsupported_subresource {
        Some((name, message)) if name == subresource => Box::new(Status::new(Reason::MethodNotAllowed, message)),
        _ => unknown_path(),
    }
}

fn serve_non_resource(server: &ApiServer, path: &str, request: &ApiRequest<'_>) -> ApiResult<Response> {
    if !matches!(request.method.as_str(), "GET" | "HEAD") {
        return Err(method_not_allowed());
    }

    let documents = &server.caches.openapi;
    match path.trim_end_matches('/') {
        "/openapi/v3" => return Ok(openapi::document_response(documents.index())),
        "/openapi/v2" => return documents.serve_v2(request.headers),
        trimmed => {
            if let Some(key) = trimmed.strip_prefix("/openapi/v3/")
                && let Some(document) = documents.document(key)
            {
                return Ok(openapi::document_response(document));
            }
        }
    }

    let form = negotiation::response_format(request.headers, true)?;
    let document = discovery::document(server.backend.served_kinds, path, form).ok_or_else(unknown_path)?;
    let mut response = response::json(StatusCode::OK, &document);
    if document["kind"] == "APIGroupDiscoveryList" {
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(discovery::AGGREGATED_MEDIA_TYPE));
    }
    Ok(response)
}

/// Rejects the forms of a resource path that only proxied API servers support.
///
/// # Errors
///
/// Returns 404 for a path below a subresource, and for the deprecated `/watch/` prefix.
pub fn check_resource_path(request: &ApiRequest<'_>) -> ApiResult<()> {
    let info = request.info;
    if info.has_subpath || (info.verb == "watch" && !request.query.flag("watch")) {
        return Err(unknown_path());
    }
    Ok(())
}

/// Fails with 404 if the path has a namespace that the kind does not allow, or lacks one that the verb needs.
fn check_scope(kind: &dyn Kind, info: &RequestInfo) -> ApiResult<()> {
    let names = kind.names();
    // A request for a namespace is authorized within that namespace, so it must not reach any other.
    let is_namespace = names.group.is_empty() && names.plural == "namespaces" && info.name == info.namespace;
    let unexpected_namespace = !names.namespaced && !info.namespace.is_empty() && !is_namespace;
    let needs_namespace = !matches!(info.verb.as_str(), "list" | "watch");
    let namespace_missing = names.namespaced && info.namespace.is_empty() && needs_namespace;

    if unexpected_namespace || namespace_missing {
        return Err(unknown_path());
    }
    Ok(())
}
