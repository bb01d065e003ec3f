//! The handler chain. Every request passes through these steps in order:
//!
//! 1. Assign an `Audit-Id`, ignoring any that the client sent. It correlates the logs of the gateway and the API
//!    servers.
//! 2. Catch panics, so that a panic fails only its own request, with 500.
//! 3. Record metrics for all later steps.
//! 4. Serve health probes and the version, which must work when nothing else does.
//! 5. Take an in-flight permit before doing any lookup for an unauthenticated client.
//! 6. Serve the login endpoints, if login is enabled. They need no credentials.
//! 7. Authenticate. Every later response, including 404, requires credentials.
//! 8. Apply impersonation.
//! 9. Apply flow control between users (docs/design/0020-flow-control.md).
//! 10. Call the route's handler, which does its own authorization. Short requests have a timeout.

use crate::apiserver::backend::Backend;
use crate::apiserver::{self, ApiRequest, WatchTerminator};
use crate::audit::{self, AuditContext};
use crate::authn::{Authenticator, Identity, impersonate};
use crate::body::{self, Body, Response};
use crate::oidc::{self, LoginRoute, Oidc};
use crate::proxy::path::RequestInfo;
use crate::proxy::{self, ProxyContext, Upstream};
use crate::query::Query;
use crate::rights::{EndReason, Grant, OwnedTarget};
use crate::router::{Probe, Route, route};
use crate::throttle::Throttled;
use crate::{GatewayDeps, Inner, answer, authz, backup, ops, restore, seats};
use futures::FutureExt;
use hanse_api::access::{Principal, Target};
use hanse_api::status::{Reason, Status};
use hanse_runtime::clock::timeout;
use hanse_runtime::cpu_isolation::ConnectionAccount;
use hanse_runtime::metrics::GaugeGuard;
use http::header::{CONNECTION, HeaderValue};
use http::{HeaderMap, Method, Request, Version};
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Handles one request. Errors become responses.
pub(crate) async fn handle(inner: Arc<Inner>, request: Request<Body>, client: IpAddr) -> Response {
    let id = inner.deps.rng.uuid();
    let version = request.version();
    let audit_context = Arc::new(AuditContext::new(id, &request, client, inner.deps.clock.wall()));
    let route = route(request.uri().path());
    let label = route.label();
    let (started, _gauge_guard) = (inner.deps.clock.mono(), GaugeGuard::new(&inner.metrics.in_flight));
    let is_public = route.is_public();
    let login = match &route {
        Route::Login(login_route) => Some(login_route.clone()),
        _ => None,
    };
    let work = std::pin::pin!(dispatch(Arc::clone(&inner), request, route, Arc::clone(&audit_context)));
    let outcome = AssertUnwindSafe(work).catch_unwind().await;
    let response = match outcome {
        Ok(Ok(response)) => {
            // A rejected login or logout is an `Ok` response: an HTML page, or a reply to the identity provider.
            let code = response.status().as_u16();
            if let Some(login_route) = login.filter(|login_route| login_route.is_rejection(code)) {
                audit_denial(
                    &inner,
                    &audit_context,
                    code,
                    &format!("the {} was refused", login_route.verb()),
                );
            }
            response
        }
        Ok(Err(status)) => {
            if let Some((code, reason)) = audit::denial_reason(&status) {
                audit_denial(&inner, &audit_context, code, reason);
            } else if !inner.deps.audit_policy.is_empty() {
                audit_context.set_error_status(&status);
            }
            answer::failure(&status)
        }
        Err(panic) => {
            inner.metrics.panics.inc();
            let text = panic.downcast_ref::<&str>().copied().unwrap_or("no message");
            tracing::error!(audit_id = audit_context.id, panic = text, "request handler panicked");
            answer::failure(&Status::new(
                Reason::InternalError,
                "internal server error; see the server log for details",
            ))
        }
    };
    let mut response = if is_public {
        response
    } else {
        audit_response(&inner, &audit_context, response).await
    };
    if let Ok(value) = HeaderValue::from_str(&audit_context.id) {
        response.headers_mut().insert(proxy::AUDIT_ID, value);
    }
    // Tell HTTP/1 clients that the server is draining. HTTP/2 uses GOAWAY.
    if inner.is_draining() && version < Version::HTTP_2 && response.status() != 101 {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    let elapsed = inner.deps.clock.mono().saturating_sub(started);
    let (method, code) = (&audit_context.method, response.status().as_u16());
    inner.metrics.record_response(label, method, code, elapsed);
    tracing::debug!(audit_id = audit_context.id, route = label, %method, code, ?elapsed, "request handled");
    response
}

fn audit_denial(inner: &Inner, audit_context: &AuditContext, code: u16, reason: &str) {
    if let Some(denial) = audit_context.denial_event(&inner.deps.audit_policy, code, reason, inner.deps.clock.wall()) {
        inner.recorder.record_denial(denial);
    }
}

/// Returns the error for invalid credentials, or 429 after too many failures. Throttled attempts get no audit event;
/// the next event includes their count.
fn failed_login(inner: &Inner, headers: &HeaderMap, audit_context: &AuditContext, status: Box<Status>) -> Box<Status> {
    let account = Authenticator::throttle_key(headers).filter(|_| status.code == 401);
    match account.map(|account| count_failure(inner, audit_context, account.as_deref())) {
        Some(Err(exceeded)) => exceeded,
        Some(Ok(())) | None => status,
    }
}

fn count_failure(inner: &Inner, audit_context: &AuditContext, account: Option<&str>) -> Result<(), Box<Status>> {
    inner.metrics.login_failed();
    let now = inner.deps.clock.mono();
    let result = inner.throttle.lock().record_failure(audit_context.source, account, now);
    result
        .map(|times| audit_context.set_failed_logins(times))
        .map_err(|exceeded| throttled_error(inner, exceeded))
}

fn throttled_error(inner: &Inner, exceeded: Throttled) -> Box<Status> {
    inner.metrics.login_throttled(exceeded.limit);
    let message = match exceeded.limit {
        "requests" => "too many login requests from this address; try again later",
        _ => "too many failed logins; check the credentials and try again later",
    };
    exceeded.into_status(message)
}

/// Records the response in the audit log if the policy requires it. Denials are already recorded.
async fn audit_response(inner: &Inner, audit_context: &AuditContext, response: Response) -> Response {
    let (policy, code) = (&inner.deps.audit_policy, response.status().as_u16());
    if policy.is_empty() || matches!(code, 401 | 403) {
        return response;
    }
    let Some(event) = audit_context.response_event(policy, code, inner.deps.clock.wall()) else {
        return response;
    };
    if !matches!(audit_context.method, Method::GET | Method::HEAD) {
        // The change has already happened, so an audit failure must not make it look failed.
        inner.recorder.record_or_log(event).await;
        return response;
    }
    match inner.recorder.record(event).await {
        Ok(()) => response,
        Err(status) => answer::failure(&status),
    }
}

async fn dispatch(
    inner: Arc<Inner>,
    request: Request<Body>,
    route: Route,
    audit_context: Arc<AuditContext>,
) -> Result<Response, Box<Status>> {
    if route.is_public() {
        return serve_public(&inner, &request, &route);
    }
    let permit = Arc::clone(&inner.requests)
        .try_acquire_owned()
        .map_err(|_| inner.too_many_requests())?;
    let oidc = inner.deps.oidc.clone().filter(|oidc| oidc.is_enabled());
    let route = match (route, oidc) {
        // Boxed, so that the state of the rare login does not enlarge every request's future.
        (Route::Login(login_route), Some(oidc)) => {
            let result = serve_login(
                Arc::clone(&inner),
                oidc,
                request,
                login_route.clone(),
                Arc::clone(&audit_context),
            )
            .boxed()
            .await;
            return count_rejected_login(&inner, &audit_context, &login_route, result);
        }
        (route, _) => route,
    };
    let mut identity = match inner.authenticator.authenticate(request.headers()).await {
        Ok(identity) => identity,
        Err(status) => return Err(failed_login(&inner, request.headers(), &audit_context, status)),
    };
    if let Some(connection) = request.extensions().get::<ConnectionAccount>() {
        connection.set_caller(&identity.principal.user);
    }
    let principal = effective_principal(&inner, &mut identity, request.headers(), &route).await;
    let principal = principal.inspect_err(|_| audit_context.set_user(&identity, &identity.principal))?;
    audit_context.set_user(&identity, &principal);
    // Large handlers are boxed, so that their state is not copied with every proxied request.
    let (upstream, rest) = match route {
        Route::Health(_) | Route::Version => return serve_public(&inner, &request, &route),
        Route::Metrics => return serve_metrics(&inner, request.method(), &principal).await,
        Route::Backup => {
            return backup::serve(inner, &request.into_parts().0, identity, principal, &audit_context)
                .boxed()
                .await;
        }
        Route::Restore => {
            return restore::serve(inner, request, identity, principal, audit_context)
                .boxed()
                .await;
        }
        Route::Management { rest } => match apiserver::logs_target(request.method(), &rest) {
            Some((project, name)) => (Upstream::Logs { project, name }, rest),
            None => {
                return serve_management(inner, request, &rest, identity, principal, (audit_context, permit))
                    .boxed()
                    .await;
            }
        },
        Route::Unknown | Route::Login(_) => return Err(apiserver::unknown_path()),
        Route::Tenant { project, name, rest } => (Upstream::Tenant { project, name }, rest),
        Route::Cluster { name, rest } => (Upstream::Cluster { name }, rest),
    };
    let permit = inner
        .acquire_seat(&inner.proxied, &identity.principal.user, 1, permit)
        .await?;
    let proxied = ProxyContext {
        inner,
        audit: audit_context,
        identity,
        principal,
        upstream,
        permit,
        path: &rest,
    };
    proxy::serve(proxied, request).await
}

/// Returns the effective principal, after impersonation.
async fn effective_principal(
    inner: &Inner,
    caller: &mut Identity,
    headers: &HeaderMap,
    route: &Route,
) -> Result<Principal, Box<Status>> {
    caller.impersonation = impersonate::parse_headers(headers)?;
    match &caller.impersonation {
        None => Ok(caller.principal.clone()),
        // Boxed, so that the state of the rare impersonation does not enlarge every request's future.
        impersonation => {
            let target = match route {
                Route::Tenant { project, name, .. } => Some(Target::Tenant { project, name }),
                Route::Cluster { name, .. } => Some(Target::Cluster { name }),
                _ => None,
            };
            let deps = (&inner.authenticator, &inner.backend);
            let effective =
                impersonate::effective_principal(deps, &caller.principal, impersonation.as_ref(), target.as_ref());
            effective.boxed().await
        }
    }
}

fn serve_public(inner: &Inner, request: &Request<Body>, route: &Route) -> Result<Response, Box<Status>> {
    if !matches!(request.method().as_str(), "GET" | "HEAD") {
        return Err(apiserver::method_not_allowed());
    }
    let query = Query::parse(request.uri().query().unwrap_or_default()).unwrap_or_default();
    Ok(match route {
        Route::Version => answer::json(http::StatusCode::OK, &ops::version()),
        Route::Health(probe) => ops::health(*probe, &inner.backend, inner.is_draining(), &query),
        _ => ops::health(Probe::Live, &inner.backend, inner.is_draining(), &query),
    })
}

/// Returns a backend that audits the writes of this request.
fn audited_backend(inner: &Inner, audit_context: Arc<AuditContext>) -> Backend {
    let GatewayDeps {
        clock, audit_policy, ..
    } = &inner.deps;
    let writer = audit::AuditWriter::new(audit_context, clock.clone(), audit_policy.clone());
    inner.backend.with_author(writer)
}

/// Handles an unauthenticated login request. It counts against the in-flight limit like any other request.
async fn serve_login(
    inner: Arc<Inner>,
    oidc: Arc<Oidc>,
    request: Request<Body>,
    login_route: LoginRoute,
    audit_context: Arc<AuditContext>,
) -> Result<Response, Box<Status>> {
    if login_route.is_expensive() {
        let now = inner.deps.clock.mono();
        let result = inner.throttle.lock().record_request(audit_context.source, now);
        if let Err(exceeded) = result {
            return oidc::render_rejection(&login_route, request.headers(), throttled_error(&inner, exceeded));
        }
    }
    let limit = inner.deps.limits.request;
    let source = audit_context.source;
    let backend = audited_backend(&inner, audit_context);
    let result = timeout(
        inner.deps.clock.as_ref(),
        limit,
        oidc::serve(&backend, &oidc, request, (login_route, source)),
    );
    result.await.unwrap_or_else(|_| {
        let message = format!("the login did not complete within {} s; start again", limit.as_secs());
        Err(Box::new(Status::new(Reason::Timeout, message)))
    })
}

/// Counts a rejected login. Returns the result unchanged, or 429 after too many failures.
fn count_rejected_login(
    inner: &Inner,
    audit_context: &AuditContext,
    login_route: &LoginRoute,
    result: Result<Response, Box<Status>>,
) -> Result<Response, Box<Status>> {
    let code = result
        .as_ref()
        .map_or_else(|status| status.code, |page| page.status().as_u16());
    if login_route.is_rejection(code) {
        count_failure(inner, audit_context, None)?;
    }
    result
}

async fn serve_metrics(inner: &Inner, method: &Method, principal: &Principal) -> Result<Response, Box<Status>> {
    authz::authorize(&inner.backend, principal, &["get"], &Target::Path("/metrics")).await?;
    if method != Method::GET {
        return Err(apiserver::method_not_allowed());
    }
    Ok(ops::metrics(&inner.deps.metrics))
}

async fn serve_management(
    inner: Arc<Inner>,
    request: Request<Body>,
    path: &str,
    identity: Identity,
    principal: Principal,
    (audit_context, permit): (Arc<AuditContext>, OwnedSemaphorePermit),
) -> Result<Response, Box<Status>> {
    let (head, body) = request.into_parts();
    if proxy::wants_upgrade(&head.headers, head.version)? {
        return Err(Box::new(Status::new(
            Reason::BadRequest,
            "the management API does not support protocol upgrades",
        )));
    }
    let query =
        Query::parse(head.uri.query().unwrap_or_default()).map_err(|e| Box::new(Status::new(Reason::BadRequest, e)))?;
    let info = apiserver::request_info(&head.method, path, &query)?;
    let end = watch_terminator(&inner, &info, &identity, &principal)?;
    let cost = seats::cost(&info, query.first("limit"));
    let _seat = inner
        .acquire_seat(&inner.seats, &identity.principal.user, cost, permit)
        .await?;
    let audited;
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    let backend = if is_read && !apiserver::issues_credentials(&info) {
        &inner.backend
    } else {
        audited = audited_backend(&inner, Arc::clone(&audit_context));
        &audited
    };
    let work = async {
        let body = capture_body(&inner, &audit_context, &head.headers, body).await?;
        let request = ApiRequest {
            method: &head.method,
            path,
            query: &query,
            headers: &head.headers,
            uri: &head.uri,
            body,
            body_limit: inner.deps.limits.body,
            identity: &identity,
            authenticator: &inner.authenticator,
            source: audit_context.source,
            principal: &principal,
            terminator: end,
        };
        apiserver::serve(backend, request).await
    };
    let limit = inner.deps.limits.request;
    let result = timeout(inner.deps.clock.as_ref(), limit, work).await;
    let response = result.unwrap_or_else(|_| {
        let message = format!(
            "the request did not complete within {} s; check whether it took effect before you retry",
            limit.as_secs()
        );
        Err(Box::new(Status::new(Reason::Timeout, message)))
    })?;
    if audit::is_sensitive(&info) {
        // The request is authorized, and no part of the response has been sent yet.
        inner.audit_request_start(&audit_context).await?;
    }
    Ok(inner.gzip.compress(&head.headers, response))
}

/// Returns the request body, and captures it for the audit event if the policy requires that.
async fn capture_body(
    inner: &Inner,
    audit_context: &AuditContext,
    headers: &HeaderMap,
    body: Body,
) -> Result<Body, Box<Status>> {
    let Some(max_bytes) = audit_context.body_limit(&inner.deps.audit_policy) else {
        return Ok(body);
    };
    let bytes = body::read(headers, body, inner.deps.limits.body).await?;
    if !bytes.is_empty() {
        audit_context.set_request_body(apiserver::decode_for_audit(headers, &bytes, max_bytes), max_bytes);
    }
    Ok(body::full(bytes))
}

/// Returns a builder for the future that ends a watch early. The future holds the watch's stream permit.
fn watch_terminator(
    inner: &Arc<Inner>,
    info: &RequestInfo,
    identity: &Identity,
    principal: &Principal,
) -> Result<WatchTerminator, Box<Status>> {
    if !info.is_resource || info.verb != "watch" {
        return Ok(Box::new(|_partial| futures::future::pending().boxed()));
    }
    let target = OwnedTarget::Resource {
        group: info.group.clone(),
        resource: info.resource.clone(),
        subresource: String::new(),
        namespace: info.namespace.clone(),
        name: info.name.clone(),
    };
    let grant = Grant {
        identity: identity.clone(),
        principal: principal.clone(),
        verbs: vec![info.verb.clone()],
        target,
        filtered: false,
        forwarded_groups: Vec::new(),
    };
    let (permit, inner) = (inner.acquire_stream_permit()?, Arc::clone(inner));
    let end = move |partial: bool| {
        let grant = Grant {
            filtered: partial,
            ..grant
        };
        let end = async move {
            let _permit = permit;
            tokio::select! {
                ending = grant.revoked(Arc::clone(&inner)) => ending,
                () = inner.drain() => EndReason::Terminated,
            }
        };
        end.boxed()
    };
    Ok(Box::new(end))
}
