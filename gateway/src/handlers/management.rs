//! The mount point of the management API: flow control, timeout, audit and compression around [`hanse_resources`].

use super::ops::{self, Probe};
use crate::flow_control;
use crate::limits::{Account, QuotaHook};
use crate::middleware::{ApiError, Authenticated, request_body};
use crate::namespace_restore;
use crate::partition;
use crate::proxy::{self, Upstream};
use crate::revocations::Revocations;
use crate::route::Route;
use crate::state::GatewayState;
use axum::extract::State;
use futures::FutureExt;
use hanse_api::access::{Principal, Target};
use hanse_api::fleet::Server;
use hanse_api::fleet::server_list::{GATEWAYS_HEADER, MAX_SERVERS};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status, bad_request};
use hanse_apiserver::authorization::EndReason;
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::handlers::{ApiRequest, WatchTerminator};
use hanse_apiserver::negotiation::decode_for_audit;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::{self, RequestInfo};
use hanse_apiserver::response;
use hanse_audit::context::{AuditContext, is_sensitive};
use hanse_auth::authn::Identity;
use hanse_auth::authz::long_running::{Grant, OwnedTarget};
use hanse_base::clock::timeout;
use hanse_base::cpu_shares;
use hanse_resources::api;
use hanse_resources::context::Context;
use hanse_resources::custom_handlers::{is_write, issues_credentials};
use hanse_resources::request::ManagementRequest;
use http::{HeaderValue, Method, Request, StatusCode};
use std::sync::Arc;
use std::time::Duration;

/// Handles a request below `/kubernetes/management`.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: axum::extract::Request,
) -> Result<Response, ApiError> {
    let Route::Management { rest: path } = caller.route.clone() else {
        return Err(unknown_path().into());
    };
    let request = request.map(request_body);

    if let Some(info) = namespace_restore::target(request.method(), &path) {
        return Ok(Box::pin(namespace_restore::serve(state, caller, info, request)).await?);
    }

    let Some((project, name)) = logs_target(request.method(), &path) else {
        let wants_gateways = request.headers().contains_key(GATEWAYS_HEADER);
        let mut response = serve_api(Arc::clone(&state), caller, &path, request).await?;
        if wants_gateways && let Some(gateways) = Box::pin(gateway_urls(&state)).await {
            response.headers_mut().insert(GATEWAYS_HEADER, gateways);
        }
        return Ok(response);
    };

    // The agent does not decode the query either.
    let query = request.uri().query();
    let is_audit = query.is_some_and(|query| query.contains("container=audit"));
    let upstream = Upstream::Logs {
        project,
        name,
        is_audit,
    };
    Ok(proxy::forward(state, caller, upstream, &path, request).await?)
}

/// Returns the value of [`GATEWAYS_HEADER`]. The request has already succeeded, so a failure only leaves it out.
async fn gateway_urls(state: &GatewayState) -> Option<HeaderValue> {
    let api = state.deps.objects.api::<Server>().local();
    let servers = api.select(|server| !server.spec.gateway.is_empty()).await;
    let servers = servers
        .inspect_err(|error| tracing::debug!(%error, "cannot list the gateways"))
        .ok()?;

    let urls = servers
        .iter()
        .take(MAX_SERVERS)
        .map(|server| server.spec.gateway.as_str());
    HeaderValue::from_str(&Vec::from_iter(urls).join(" ")).ok()
}

async fn serve_api(
    state: Arc<GatewayState>,
    caller: Authenticated,
    path: &str,
    request: Request<Body>,
) -> ApiResult<Response> {
    let Authenticated {
        audit,
        identity,
        principal,
        account,
        in_flight,
        may_be_stale,
        ..
    } = caller;

    let (head, body) = request.into_parts();
    if proxy::wants_upgrade(&head.headers, head.version)? {
        return Err(bad_request("the management API does not support protocol upgrades"));
    }

    let query = Query::parse(head.uri.query().unwrap_or_default())?;
    let info = request_info::parse(path, &head.method, &query).map_err(|error| bad_request(error.0))?;
    let query = adapt_to_partition(&state, may_be_stale, &info, query, head.uri.query()).await?;

    let terminator = watch_terminator(&state, &info, &identity, &principal, &account)?;
    let cost = flow_control::cost(&info, query.first("limit"));
    let _seat = state
        .acquire_seat(&state.management_flow, &account.name, cost, in_flight)
        .await?;
    let _buffered = state.acquire_body_permit(&account, &body)?;
    let _list = state.limiter.list_permit(&account, &info.verb).await;
    state.limiter.check_unread_responses(&account)?;

    let quota = match head.method {
        Method::DELETE => QuotaHook::for_deletion(&state.limiter, &account),
        _ => QuotaHook::for_account(&state.limiter, &account),
    };
    let is_read = matches!(head.method, Method::GET | Method::HEAD) && !issues_credentials(&info);
    let revocations = (!is_read).then(|| Arc::new(Revocations::new(state.quota_hooks(quota))));
    let audited = revocations
        .clone()
        .map(|hook| state.context_with_hook(Arc::clone(&audit), hook));

    let is_sensitive = is_sensitive(&info);
    let head = Arc::new(head);
    let call = Box::new(Call {
        state: Arc::clone(&state),
        audit: Arc::clone(&audit),
        head: Arc::clone(&head),
        audited,
        revocations,
        info,
        query,
        identity,
        principal,
        terminator,
    });

    let work = call.receive_and_serve(&account, body);
    let limit = state.deps.limits.request;
    let result = timeout(state.deps.clock.as_ref(), limit, work).await;
    let response = result.map_err(|_| timed_out(limit))??;

    if is_sensitive {
        // The request is authorized, and no part of the response has been sent yet.
        state.audit_request_start(&audit).await?;
    }

    let buffered = http_body::Body::size_hint(response.body()).lower();
    let response = state.gzip.compress(&head.headers, response);
    Ok(state.limiter.track_response(&account, response, buffered))
}

/// Rejects a write if this server has no quorum. Returns the query with which any other request is served.
async fn adapt_to_partition(
    state: &GatewayState,
    may_be_stale: bool,
    info: &RequestInfo,
    query: Query,
    text: Option<&str>,
) -> ApiResult<Query> {
    if is_write(info) {
        partition::check_writable(state).await?;
    }
    let local = may_be_stale.then(|| read_from_replica(info, &query, text));
    Ok(local.flatten().unwrap_or(query))
}

/// Returns the query with `resourceVersion=0`, if the request is a linearizable read.
fn read_from_replica(info: &RequestInfo, query: &Query, text: Option<&str>) -> Option<Query> {
    let is_read = info.is_resource && matches!(info.verb.as_str(), "get" | "list" | "watch");
    let positions = ["resourceVersion", "resourceVersionMatch", "continue"];
    if !is_read || positions.iter().any(|name| query.non_empty(name).is_some()) {
        return None;
    }
    Query::parse(&format!("resourceVersion=0&{}", text.unwrap_or_default())).ok()
}

fn timed_out(limit: Duration) -> Box<Status> {
    let seconds = limit.as_secs();
    let message =
        format!("the request did not complete within {seconds} s; check whether it took effect before you retry");
    Box::new(Status::new(Reason::Timeout, message))
}

/// Serves the version and the health probes, which kubeconfigs reach under this prefix, and passes on everything else.
async fn dispatch(state: &GatewayState, context: &Context, request: ManagementRequest<'_>) -> ApiResult<Response> {
    let ApiRequest {
        method,
        info,
        query,
        principal,
        ..
    } = request.api;
    let probe = match info.path.trim_end_matches('/') {
        "/healthz" | "/livez" => Some(Probe::Live),
        "/readyz" => Some(Probe::Ready),
        "/version" => None,
        _ => return api::serve(context, request).await,
    };

    context
        .authorizer
        .authorize(principal, &[info.verb.as_str()], &Target::Path(&info.path))
        .await?;
    if !matches!(*method, Method::GET | Method::HEAD) {
        return Err(method_not_allowed());
    }

    Ok(match probe {
        // Only the top-level probes report draining.
        Some(probe) => ops::health(probe, state, false, query),
        None => response::json(StatusCode::OK, &ops::version_info()),
    })
}

/// Returns the project and name of the tenant cluster, if the request reads its control plane logs.
fn logs_target(method: &Method, path: &str) -> Option<(String, String)> {
    if method != Method::GET || !path.ends_with("/log") {
        return None;
    }
    let info = request_info::parse(path, method, &Query::default()).ok()?;
    let kind = VIRTUAL_CLUSTER_INSTANCES;
    let resource_path = [&info.group, &info.version, &info.resource, &info.subresource].map(String::as_str);
    let is_log = resource_path == [kind.group, kind.version, kind.plural, "log"] && !info.has_subpath;
    let project = project_of_namespace(&info.namespace).filter(|_| is_log)?;
    Some((project.to_owned(), info.name))
}

/// A request that has passed flow control.
struct Call {
    state: Arc<GatewayState>,
    audit: Arc<AuditContext>,
    head: Arc<http::request::Parts>,
    /// The context of a request whose commits are audited.
    audited: Option<Context>,
    /// The commit hook of that context.
    revocations: Option<Arc<Revocations>>,
    info: RequestInfo,
    query: Query,
    identity: Identity,
    principal: Principal,
    terminator: WatchTerminator,
}

impl Call {
    /// Reads the body and serves the request. Anything but a plain read may parse, patch or render what a customer has
    /// written, so all of it runs off the async workers, within the share of `account`.
    async fn receive_and_serve(self: Box<Self>, account: &Account, body: Body) -> ApiResult<Response> {
        let bytes = if http_body::Body::is_end_stream(&body) {
            None
        } else {
            Some(body::read(&self.head.headers, body, self.state.deps.limits.body).await?)
        };

        let is_plain_read = self.audited.is_none() && bytes.is_none();
        let work = self.serve(bytes).boxed();
        if is_plain_read {
            return work.await;
        }
        if !account.is_limited() {
            return cpu_shares::run_unmetered(work).await;
        }
        // The prefix keeps accounts apart from the namespaces of projects, which controllers charge.
        let served = cpu_shares::run(&format!("account/{}", account.name), work).await;
        served.map_err(|error| {
            Box::new(Status::new(Reason::TooManyRequests, error.to_string()).retry_after(error.retry_after))
        })?
    }

    /// Captures the body for the audit event if the policy requires that, and dispatches the request.
    ///
    /// A request with a body is authorized for the caller's current principal: a client could otherwise hold back a
    /// write that restores its access until that access has been revoked.
    async fn serve(mut self: Box<Self>, bytes: Option<bytes::Bytes>) -> ApiResult<Response> {
        let state = &self.state;
        let head = &self.head;
        if let Some(bytes) = &bytes {
            if let Some(max_bytes) = self.audit.body_limit(&state.deps.audit_policy)
                && !bytes.is_empty()
            {
                self.audit
                    .set_request_body(decode_for_audit(&head.headers, bytes, max_bytes), max_bytes);
            }
            self.principal = Box::pin(state.context.authorizer.current_principal(&self.identity)).await?;
        }

        let api = ApiRequest {
            method: &head.method,
            info: &self.info,
            query: &self.query,
            headers: &head.headers,
            body: body::full(bytes.unwrap_or_default()),
            body_limit: state.deps.limits.body,
            principal: &self.principal,
            terminator: self.terminator,
        };
        let request = ManagementRequest {
            api,
            uri: &head.uri,
            identity: &self.identity,
            source: self.audit.source,
        };
        let result = dispatch(state, self.audited.as_ref().unwrap_or(&state.context), request).await;
        let Some(revocations) = &self.revocations else {
            return result;
        };

        let mut response = match result {
            // This may be a repeated deletion, whose response needs the warnings too.
            Err(status) if status.reason == Reason::NotFound && self.info.verb == "delete" => {
                ApiError(status).into_plain_response()
            }
            result => result?,
        };
        let headers = response.headers_mut();
        Box::pin(revocations.add_warnings(state, &self.principal, headers)).await;
        Box::pin(revocations.add_earlier_warnings(state, &self.info, &self.query, headers)).await;
        Ok(response)
    }
}

/// Returns a builder for the future that ends a watch early. The future holds the watch's stream permit.
fn watch_terminator(
    state: &Arc<GatewayState>,
    info: &RequestInfo,
    identity: &Identity,
    principal: &Principal,
    account: &Account,
) -> ApiResult<WatchTerminator> {
    if !info.is_resource || info.verb != "watch" {
        return Ok(Box::new(|_filtered| futures::future::pending().boxed()));
    }

    let target = OwnedTarget::Resource {
        group: info.group.clone(),
        resource: info.resource.clone(),
        subresource: String::new(),
        namespace: info.namespace.clone(),
        name: info.name.clone(),
    };
    let grant = Grant::new(identity.clone(), principal.clone(), &info.verb, target);

    let permit = state.acquire_stream_permit(account)?;
    let state = Arc::clone(state);
    let eviction = account.eviction.clone();
    let end = move |filtered: bool| {
        let end = async move {
            let _permit = permit;
            tokio::select! {
                ending = state.context.authorizer.revoked(grant.filtered(filtered)) => ending,
                () = state.drain() => EndReason::Terminated,
                _over_share = eviction.wait() => EndReason::Terminated,
            }
        };
        end.boxed()
    };
    Ok(Box::new(end))
}
