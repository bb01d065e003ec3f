//! The steps that a request passes through after the router has matched its path, in order:
//!
//! 0. Turn the session cookie of a request from the web UI into a bearer credential ([`session_cookie`]).
//! 1. Assign an `Audit-Id`, ignoring any that the client sent. It correlates the logs of the gateway and the API
//!    servers ([`observe`]).
//! 2. Catch panics, so that a panic fails only its own request, with 500.
//! 3. Record metrics and a span for all later steps.
//! 4. Serve health probes, the version and the files of the web UI, which must work when nothing else does.
//! 5. Take a permit of the source address before doing any lookup, and end a request that loses a share
//!    ([`limit_in_flight`]).
//! 6. Serve the login endpoints, if login is enabled. They need no credentials ([`login`]).
//!    Likewise, forward requests with a tenant cluster's own credentials ([`crate::proxy::service_account`]).
//! 7. Authenticate. Every later response, including 404, requires credentials ([`authenticate`]).
//! 8. Apply impersonation, the limits of the caller's identity, and its project's share ([`crate::limits`]).
//! 9. In the handler: apply flow control between users (docs/design/fair-shares.md).
//! 10. In the handler: authorize and serve the request. Short requests have a timeout.

use crate::host_connection::HostConnection;
use crate::limits::{Account, Connection, QuotaHook};
use crate::partition;
use crate::route::{Resolver, Route};
use crate::state::{AnonymousPermit, GatewayState, InFlightPermit};
use crate::top::RequestMeter;
use axum::extract::{FromRequestParts, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use hanse_api::access::Principal;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::{body, response};
use hanse_audit::context::{AUDIT_ID, AuditContext, denial_reason};
use hanse_auth::authn::cookie::{CookieDecision, UI_HEADER, changes_cookie};
use hanse_auth::authn::impersonation_headers::parse_headers;
use hanse_auth::authn::{Authenticator, Identity};
use hanse_auth::throttle::Throttled;
use hanse_base::clock::timeout;
use hanse_oidc::config::Oidc;
use hanse_oidc::endpoints;
use hanse_oidc::handler::LoginHandler;
use hanse_oidc::route::LoginRoute;
use hanse_shares::{Eviction, Holder, OverShare, Share};
use hanse_telemetry::metrics::GaugeGuard;
use hanse_telemetry::traces::Span;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONNECTION, COOKIE, HeaderValue, LINK, UPGRADE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{Extensions, HeaderMap, Method, Version};
use http_body_util::BodyExt as _;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

/// Maximum size in bytes of the body of a request to a login endpoint.
const MAX_LOGIN_BODY_BYTES: usize = 16 << 10;

/// IP address of the client. The listener adds it to every request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientAddress(pub(crate) IpAddr);

/// Marks a request whose credential came from the session cookie.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromCookie;

/// A failed request. Its response is the `Status`, which [`observe`] also records in the audit log.
#[derive(Clone, Debug)]
pub(crate) struct ApiError(pub(crate) Box<Status>);

impl From<Box<Status>> for ApiError {
    fn from(status: Box<Status>) -> Self {
        Self(status)
    }
}

impl From<OverShare> for ApiError {
    fn from(over_share: OverShare) -> Self {
        Self(over_share.into())
    }
}

impl ApiError {
    /// Returns the response in the type that handlers use.
    pub(crate) fn into_plain_response(self) -> body::Response {
        let mut response = response::failure(&self.0);
        response.extensions_mut().insert(self);
        response
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        self.into_plain_response().into_response()
    }
}

/// What [`observe`] passes to the later steps.
#[derive(Clone)]
pub(crate) struct Observed {
    pub(crate) route: Route,
    pub(crate) audit: Arc<AuditContext>,
}

/// A request that has passed authentication and impersonation. Handlers take it as an extractor.
#[derive(Clone)]
pub(crate) struct Authenticated {
    pub(crate) route: Route,
    pub(crate) audit: Arc<AuditContext>,
    pub(crate) identity: Identity,
    /// The effective principal, after impersonation. A tenant cluster may still have to allow it.
    pub(crate) principal: Principal,
    /// The identity whose limits apply.
    pub(crate) account: Account,
    pub(crate) in_flight: InFlightPermit,
    /// True if the response will be marked as stale, so that a read may use the local replica.
    pub(crate) may_be_stale: bool,
}

impl<S: Sync> FromRequestParts<S> for Authenticated {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        take(&mut parts.extensions)
    }
}

/// Removes a value that an earlier step has added, so that the request does not keep its permits alive.
pub(crate) fn take<T: Send + Sync + 'static>(extensions: &mut Extensions) -> Result<T, ApiError> {
    extensions.remove().ok_or_else(|| {
        tracing::error!(missing = std::any::type_name::<T>(), "a middleware step did not run");
        internal_error()
    })
}

fn internal_error() -> ApiError {
    let message = "internal server error; see the server log for details";
    ApiError(Box::new(Status::new(Reason::InternalError, message)))
}

/// Step 0. No later step sees the cookie, so each treats a browser like any other client.
pub(crate) async fn session_cookie(State(state): State<Arc<GatewayState>>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let bearer = match state.browser_request(&head).decide() {
        CookieDecision::Absent => None,
        CookieDecision::Ignored(reason) => {
            state.metrics.ignored_cookies.with_label_values(&[reason]).inc();
            None
        }
        CookieDecision::Accepted(key) => HeaderValue::from_str(&format!("Bearer {key}")).ok(),
    };
    head.headers.remove(COOKIE);
    head.headers.remove(UI_HEADER);

    let Some(mut bearer) = bearer else {
        return next.run(Request::from_parts(head, body)).await;
    };

    bearer.set_sensitive(true);
    head.headers.insert(AUTHORIZATION, bearer);
    head.extensions.insert(FromCookie);

    let mut response = next.run(Request::from_parts(head, body)).await;
    let headers = response.headers_mut();
    // The browser's cache outlives the session, and would serve a later navigation.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // With these, a tenant could make the browser ask for a password or load other URLs.
    headers.remove(WWW_AUTHENTICATE);
    headers.remove(LINK);
    response
}

/// Steps 1 to 3. Also records denials and, if the policy asks for them, responses in the audit log.
pub(crate) async fn observe(
    State((state, resolver)): State<(Arc<GatewayState>, Resolver)>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let ClientAddress(client) = take(request.extensions_mut())?;
    let route = match request.extensions().get::<Arc<HostConnection>>() {
        Some(connection) => connection.route(request.uri().path()),
        None => resolver.route(request.uri().path()),
    };
    let label = route.label();
    let is_public = route.is_public();
    let version = request.version();
    let login_route = match &route {
        Route::Login(login_route) => Some(login_route.clone()),
        _ => None,
    };

    let id = state.deps.rng.uuid();
    let now = state.deps.clock.wall();
    let served_kinds = state.context.backend.served_kinds;
    let audit = Arc::new(AuditContext::new(
        id,
        &request,
        route.audit_destination(request.method()),
        served_kinds,
        client,
        now,
    ));
    request.extensions_mut().insert(Observed {
        route,
        audit: Arc::clone(&audit),
    });

    let started = state.deps.clock.mono();
    let _gauge_guard = GaugeGuard::new(&state.metrics.in_flight);
    let span = (!is_public).then(|| start_span(&mut request, label, &audit));
    let known_state = |project: &str, name: &str| state.sleep.known_state(project, name);
    let meter = RequestMeter::start(&state.load, &known_state, &audit, request.extensions_mut());

    let mut response = match AssertUnwindSafe(next.run(request)).catch_unwind().await {
        Ok(mut response) => {
            audit_failure(&state, &audit, login_route.as_ref(), &mut response);
            response
        }
        Err(panic) => {
            state.metrics.panics.inc();
            let text = panic.downcast_ref::<&str>().copied().unwrap_or("no message");
            tracing::error!(audit_id = audit.id, panic = text, "request handler panicked");
            internal_error().into_response()
        }
    };

    if !is_public {
        response = audit_response(&state, &audit, response).await;
    }
    if let Ok(value) = HeaderValue::from_str(&audit.id) {
        response.headers_mut().insert(AUDIT_ID, value);
    }
    // Tell HTTP/1 clients that the server is draining. HTTP/2 uses GOAWAY.
    if state.is_draining() && version < Version::HTTP_2 && response.status() != 101 {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }

    let elapsed = state.deps.clock.mono().saturating_sub(started);
    let method = &audit.method;
    let code = response.status().as_u16();
    state.metrics.record_response(label, method, code, elapsed);
    if let Some(meter) = meter {
        meter.finish(code);
    }
    if let Some(span) = span {
        span.finish(code);
    }
    tracing::debug!(audit_id = audit.id, route = label, %method, code, ?elapsed, "request handled");
    Ok(response)
}

/// Starts the gateway's span. It omits the query, which contains the arguments of `kubectl exec`.
fn start_span(request: &mut Request, route: &str, audit: &AuditContext) -> Span {
    Span::entry(format_args!("gateway {route}"), request.headers_mut())
        .with("http.request.method", request.method())
        .with("url.path", request.uri().path())
        .with("client.address", audit.source)
        .with("hanse.audit_id", &audit.id)
}

/// Step 5.
pub(crate) async fn limit_in_flight(
    State(state): State<Arc<GatewayState>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let observed = request.extensions().get::<Observed>().ok_or_else(internal_error)?;
    let eviction = Eviction::default();
    let source = observed.audit.source;
    let permit = AnonymousPermit {
        share: Arc::new(state.shares.admit_anonymous(source, request.headers(), &eviction)),
        eviction: eviction.clone(),
    };
    request.extensions_mut().insert(permit);

    let is_read = request.method().is_safe() && !request.headers().contains_key(UPGRADE);
    let response = eviction.run(next.run(request)).await;
    response.map_err(|over_share| ApiError(evicted(over_share, is_read)))
}

/// Returns the error for a request that has lost a share. Clients repeat a request that gets 429, so a write that may
/// have begun gets the same error as after a timeout.
fn evicted(over_share: OverShare, is_read: bool) -> Box<Status> {
    if is_read || over_share.holder.is_anonymous() {
        return over_share.into();
    }
    let OverShare { limit, holder } = over_share;
    let message = format!(
        "the request was interrupted, because this server has reached its limit {limit:?} and {holder} has more than \
         its share; check whether it took effect before you retry"
    );
    Box::new(Status::new(Reason::Timeout, message))
}

/// A request to a login endpoint whose body has arrived.
pub(crate) struct Login {
    pub(crate) head: Parts,
    pub(crate) body: body::Body,
    /// The login slot.
    pub(crate) share: Share,
    pub(crate) eviction: Eviction,
}

/// Reads the body of a login, and only then takes a login slot, because anyone can withhold a body.
pub(crate) async fn admit_login(state: &GatewayState, source: IpAddr, request: Request) -> Result<Login, ApiError> {
    let (mut head, body) = request.map(request_body).into_parts();
    let permit: AnonymousPermit = take(&mut head.extensions)?;
    let reading = body::read(&head.headers, body, MAX_LOGIN_BODY_BYTES);
    let bytes = state.with_timeout(reading).await?;

    let eviction = permit.release()?;
    Ok(Login {
        head,
        body: body::full(bytes),
        share: state.shares.logins.acquire(&Holder::source(source), 1, &eviction)?,
        eviction,
    })
}

/// Step 6. The request goes on to authentication if login is disabled or the path names no valid provider.
pub(crate) async fn login(
    State(state): State<Arc<GatewayState>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let observed = request.extensions().get::<Observed>().cloned();
    // The sign-in page asks for the login methods even if there are none.
    let is_info = observed
        .as_ref()
        .is_some_and(|observed| observed.route == Route::Login(LoginRoute::Info));
    let oidc = state.deps.oidc.as_deref().filter(|oidc| is_info || oidc.is_enabled());

    let (Some(oidc), Some(Observed { route, audit })) = (oidc, observed) else {
        return Ok(next.run(request).await);
    };
    let Route::Login(login_route) = route else {
        return Ok(next.run(request).await);
    };

    let login = admit_login(&state, audit.source, request).await?;
    let _share = login.share;
    let request = Request::from_parts(login.head, login.body);
    let result = serve_login(&state, oidc, request, login_route.clone(), Arc::clone(&audit)).await;
    let response = count_rejected_login(&state, &audit, &login_route, result)?;

    if changes_cookie(response.headers()) {
        state.metrics.sessions.with_label_values(&["oidc"]).inc();
    }
    Ok(response.into_response())
}

/// Steps 7 and 8.
pub(crate) async fn authenticate(
    State(state): State<Arc<GatewayState>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let Observed { route, audit } = take(request.extensions_mut())?;
    let permit: AnonymousPermit = take(request.extensions_mut())?;

    let is_regional = partition::admit_regional(&state, &route, &audit);
    let is_current = is_regional && matches!(route, Route::Tenant { .. });
    let authenticator = &state.context.authenticator;
    let identity = authenticator.authenticate(request.headers(), is_regional).await;
    let mut identity = match identity {
        Ok(identity) => identity,
        Err(status) if status.code == 401 && request.extensions().get::<FromCookie>().is_some() => {
            return Ok(ended_credential(&state, &audit, status));
        }
        Err(status) => return Err(failed_login(&state, request.headers(), &audit, status).into()),
    };

    let principal = impersonate(&state, &mut identity, request.headers(), &route).await;
    let audited_as = principal.as_ref().unwrap_or(&identity.principal);
    audit.set_user(&identity.principal, &identity.key, audited_as);

    let eviction = permit.eviction.clone();
    let account = state.limiter.account(&identity, audited_as, route.project(), eviction);
    let account = account.await?;
    permit.release()?;

    if let Some(connection) = request.extensions().get::<Arc<Connection>>() {
        connection.charge_to(&account.holder);
    }
    let in_flight = admit_account(&state, &account, &audit)?;
    let principal = principal?;

    let freshness = authenticator.freshness();
    let started = state.deps.clock.mono();
    let stale_age = freshness.stale_age();
    request.extensions_mut().insert(Authenticated {
        route,
        audit,
        identity,
        principal,
        account,
        in_flight,
        may_be_stale: stale_age.is_some(),
    });
    let mut response = next.run(request).await;

    // A request that may have read the replica is marked even if the quorum has returned meanwhile.
    let elapsed = state.deps.clock.mono().saturating_sub(started);
    let age = stale_age.map(|age| age.saturating_add(elapsed));
    if let Some(age) = age.or_else(|| freshness.stale_age())
        && !is_current
    {
        state.metrics.stale_responses.inc();
        partition::mark_stale(response.headers_mut(), age);
    }
    Ok(response)
}

/// Fails with 429 if the account causes audit events too fast, or has its share of a full server.
pub(crate) fn admit_account(
    state: &GatewayState,
    account: &Account,
    audit_context: &AuditContext,
) -> ApiResult<InFlightPermit> {
    let admitted = state
        .limiter
        .admit_audited(account, audit_context, &state.deps.audit_policy);
    admitted.inspect_err(|status| audit_denial(state, audit_context, status.code, &status.message))?;
    state.acquire_in_flight_permit(account)
}

/// Adds the impersonation that the headers ask for to `caller`, and returns the effective principal.
async fn impersonate(
    state: &GatewayState,
    caller: &mut Identity,
    headers: &HeaderMap,
    route: &Route,
) -> ApiResult<Principal> {
    caller.impersonation = parse_headers(headers)?;
    let target = route.cluster_target();
    state
        .context
        .authorizer
        .requested_principal(caller, target.as_ref())
        .await
}

/// Converts the router's request body into the type that the handlers use.
pub(crate) fn request_body(body: axum::body::Body) -> body::Body {
    body.map_err(axum::Error::into_inner).boxed_unsync()
}

/// Records a denial in the audit log, or keeps the status of another failure for the response event.
fn audit_failure(
    state: &GatewayState,
    audit_context: &AuditContext,
    login_route: Option<&LoginRoute>,
    response: &mut Response,
) {
    let code = response.status().as_u16();
    if let Some(ApiError(status)) = response.extensions_mut().remove() {
        if let Some((code, reason)) = denial_reason(&status) {
            audit_denial(state, audit_context, code, reason);
        } else if !state.deps.audit_policy.is_empty() {
            audit_context.set_error_status(&status);
        }
    } else if let Some(login_route) = login_route.filter(|login_route| login_route.is_rejection(code)) {
        // A rejected login or logout is an ordinary response: an HTML page, or a reply to the identity provider.
        let reason = format!("the {} was refused", login_route.verb());
        audit_denial(state, audit_context, code, &reason);
    }
}

fn audit_denial(state: &GatewayState, audit_context: &AuditContext, code: u16, reason: &str) {
    state.limiter.charge_if_anonymous(audit_context);
    if let Some(denial) = audit_context.denial_event(&state.deps.audit_policy, code, reason, state.deps.clock.wall()) {
        state.recorder_for(audit_context).record_denial(denial);
    }
}

/// Returns the error for invalid credentials, or 429 after too many failures. Throttled attempts get no audit event;
/// the next event includes their count.
fn failed_login(
    state: &GatewayState,
    headers: &HeaderMap,
    audit_context: &AuditContext,
    status: Box<Status>,
) -> Box<Status> {
    let account = Authenticator::throttle_key(headers).filter(|_| status.code == 401);
    match account.map(|account| count_failure(state, audit_context, account.as_deref())) {
        Some(Err(exceeded)) => exceeded,
        Some(Ok(())) | None => status,
    }
}

/// Returns the 401 for an invalid session cookie or client certificate. An open page or a controller causes many at
/// once when its credential ends, so they never become a 429 and do not count against the next login. Only their audit
/// events are throttled.
pub(crate) fn ended_credential(state: &GatewayState, audit_context: &AuditContext, status: Box<Status>) -> Response {
    let source = audit_context.source;
    let now = state.deps.clock.mono();
    let counted = state.cookie_throttle.lock().record_failure(source, None, now);
    match counted {
        Ok(times) => {
            audit_context.set_failed_logins(times);
            ApiError(status).into_response()
        }
        Err(_) => response::failure(&status).into_response(),
    }
}

/// Counts a login request that causes work before authentication. Fails with 429 if its address sends too many.
pub(crate) fn count_login_request(state: &GatewayState, audit_context: &AuditContext) -> ApiResult<()> {
    let now = state.deps.clock.mono();
    let result = state.throttle.lock().record_request(audit_context.source, now);
    result.map_err(|exceeded| throttled_error(state, exceeded))
}

fn count_failure(state: &GatewayState, audit_context: &AuditContext, account: Option<&str>) -> ApiResult<()> {
    state.login_metrics.login_failed();
    let now = state.deps.clock.mono();
    let result = state.throttle.lock().record_failure(audit_context.source, account, now);
    result
        .map(|times| audit_context.set_failed_logins(times))
        .map_err(|exceeded| throttled_error(state, exceeded))
}

fn throttled_error(state: &GatewayState, exceeded: Throttled) -> Box<Status> {
    state.login_metrics.login_throttled(exceeded.limit);
    let message = match exceeded.limit {
        "requests" => "too many login requests from this address; try again later",
        _ => "too many failed logins; check the credentials and try again later",
    };
    exceeded.into_status(message)
}

/// Records the response in the audit log if the policy requires it. Denials are already recorded.
async fn audit_response(state: &GatewayState, audit_context: &AuditContext, response: Response) -> Response {
    let policy = &state.deps.audit_policy;
    let code = response.status().as_u16();
    if policy.is_empty() || matches!(code, 401 | 403) {
        return response;
    }

    state.limiter.charge_if_anonymous(audit_context);
    let Some(event) = audit_context.response_event(policy, code, state.deps.clock.wall()) else {
        return response;
    };

    if !matches!(audit_context.method, Method::GET | Method::HEAD) {
        // The change has already happened, so an audit failure must not make it look failed.
        state.recorder_for(audit_context).record_or_log(event).await;
        return response;
    }
    match state.recorder_for(audit_context).record(event).await {
        Ok(()) => response,
        Err(status) => ApiError(status).into_response(),
    }
}

/// Handles an unauthenticated login request.
pub(crate) async fn serve_login(
    state: &GatewayState,
    oidc: &Oidc,
    request: Request<body::Body>,
    login_route: LoginRoute,
    audit_context: Arc<AuditContext>,
) -> ApiResult<body::Response> {
    if login_route.is_expensive()
        && let Err(status) = count_login_request(state, &audit_context)
    {
        return endpoints::render_rejection(&login_route, request.headers(), status);
    }
    let stores_key = login_route.verb() == "login" && !matches!(login_route, LoginRoute::Issuer(_));
    if stores_key
        && login_route.is_expensive()
        && let Err(status) = partition::check_login(state)
    {
        return endpoints::render_rejection(&login_route, request.headers(), status);
    }

    let limit = state.deps.limits.request;
    let source = audit_context.source;
    let quota = QuotaHook::for_login(&state.limiter);
    let backend = state.audited_context(audit_context, Some(quota)).backend;
    let handler = LoginHandler {
        oidc,
        backend: &backend,
        passwords: &state.context.passwords,
        authenticator: &state.context.authenticator,
        rbac: state.context.authorizer.rbac(),
        source,
    };

    let result = timeout(
        state.deps.clock.as_ref(),
        limit,
        endpoints::serve(handler, login_route, request),
    );
    result.await.unwrap_or_else(|_| {
        let message = format!("the login did not complete within {} s; start again", limit.as_secs());
        Err(Box::new(Status::new(Reason::Timeout, message)))
    })
}

/// Counts a rejected login. Returns the result unchanged, or 429 after too many failures.
pub(crate) fn count_rejected_login(
    state: &GatewayState,
    audit_context: &AuditContext,
    login_route: &LoginRoute,
    result: ApiResult<body::Response>,
) -> ApiResult<body::Response> {
    let code = result
        .as_ref()
        .map_or_else(|status| status.code, |page| page.status().as_u16());
    if login_route.is_rejection(code) {
        count_failure(state, audit_context, None)?;
    }
    result
}
