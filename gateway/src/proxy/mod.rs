//! Impersonating proxy to the API servers of tenant clusters and connected clusters.
//!
//! The gateway authorizes the request, puts the caller's identity in a signed assertion, and forwards the request to
//! the agent. Only the agent has credentials for the API server. Bodies are streamed in both directions. Only the
//! response to a create request is inspected, to find the object's name for the audit log.

mod audit;
mod availability;
mod delivery;
mod exchange;
mod headers;
mod impersonation;
mod issuing;
mod redirect;
mod retry;
pub(crate) mod service_account;
mod space;
mod stream;
mod switch;
pub(crate) mod unprefixed;
mod upgrade;
mod wake;

use crate::deps::GatewayDeps;
use crate::host_connection::HostConnection;
use crate::limits::Account;
use crate::middleware::{ApiError, Authenticated, FromCookie, request_body};
use crate::partition;
use crate::route::Route;
use crate::sleep::TrackedRequest;
use crate::state::{GatewayState, Seat};
use crate::top::Measurement;
use axum::extract::State;
use axum::response::IntoResponse as _;
use futures::FutureExt as _;
use hanse_api::access::Principal;
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::{CLUSTERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::status::{ApiResult, Reason, Status, bad_request};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::body::{Body, Response};
use hanse_apiserver::errors::unknown_path;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::{self, RequestInfo};
use hanse_audit::context::{AuditContext, is_sensitive};
use hanse_auth::authn::certificate::TenantCertificate;
use hanse_auth::authn::impersonation_headers::parse_headers;
use hanse_auth::authn::service_account::TenantToken;
use hanse_auth::authz::long_running::{Grant, OwnedTarget, ProxyAuthorization};
use hanse_auth::authz::record_original_user;
use hanse_auth::delegations::own_store;
use hanse_state::objects::{ObjectKey, StoredObject};
use hanse_telemetry::traces::Span;
use hanse_tunnel::{RequestHead, Target};
use http::header::{ACCEPT, ACCEPT_ENCODING, HeaderValue, WARNING};
use http::uri::PathAndQuery;
use http::{HeaderMap, Request, StatusCode, Version};
use std::sync::Arc;

/// Destination of a proxied request.
#[derive(Clone, Debug)]
pub(crate) enum Upstream {
    Tenant {
        project: String,
        name: String,
    },
    Space {
        project: String,
        name: String,
    },
    Cluster {
        name: String,
    },
    /// The logs of a tenant cluster's control plane. The agent serves them, not the API server.
    Logs {
        project: String,
        name: String,
        /// True for the audit log of its API server.
        is_audit: bool,
    },
}

/// What a request was admitted with.
#[derive(Clone)]
enum Credential {
    /// The authorization of a user or team.
    User(Box<Grant>),
    /// A service account token, which the API server authenticates itself.
    Token(TenantToken),
    /// A client certificate of the tenant cluster. It is revoked like a token, and its subject is impersonated.
    Certificate(TenantToken, Arc<TenantCertificate>),
}

impl Credential {
    const fn is_token(&self) -> bool {
        matches!(self, Self::Token(_))
    }

    /// Fails if the caller has lost access to the tenant cluster since the request was admitted.
    async fn require_unrevoked(&self, state: &GatewayState, project: &str, name: &str) -> ApiResult<()> {
        let authorizer = &state.context.authorizer;
        match self {
            Self::Token(token) | Self::Certificate(token, _) => {
                authorizer.authorize_tenant_token(project, name, token).await
            }
            Self::User(grant) => authorizer.require_unrevoked(grant).await,
        }
    }
}

/// A request that may be forwarded.
struct AdmittedRequest {
    audit: Arc<AuditContext>,
    /// The identity whose limits apply.
    account: Account,
    upstream: Upstream,
    /// Connected cluster whose agent receives the request, and the target at that agent.
    cluster: String,
    target: Target,
    /// The identity that is asserted to the agent.
    principal: Principal,
    info: RequestInfo,
    protocol: Option<upgrade::Protocol>,
    credential: Credential,
    seat: Seat,
    /// `None` unless the upstream is the API server of a tenant cluster.
    tracked: Option<TrackedRequest>,
}

/// An authorized request and its destination.
struct UpstreamRequest {
    /// Connected cluster whose agent receives the request.
    cluster: String,
    head: RequestHead,
    /// The identity in the assertion of `head`, which only the agent of `cluster` accepts.
    principal: Principal,
    info: RequestInfo,
    upstream: Upstream,
    /// Description of the upstream, for error messages.
    upstream_name: String,
    /// Path at which the gateway serves the upstream's root. `None` if the upstream may not redirect the caller.
    prefix: Option<String>,
    credential: Credential,
    /// The identity whose limit on streams applies.
    account: Account,
    /// Seat in the concurrency limit for short requests.
    permit: Option<Seat>,
    tracked: Option<TrackedRequest>,
    /// `None` unless the request has arrived at a host name.
    host_connection: Option<Arc<HostConnection>>,
    /// Number of times that the request was held after an attempt.
    holds: usize,
    /// `None` unless the request is addressed to a tenant cluster.
    measurement: Option<Arc<Measurement>>,
}

impl UpstreamRequest {
    /// Makes the agent of `cluster` the recipient, and signs an assertion for it.
    fn direct_to(&mut self, state: &GatewayState, cluster: String) -> ApiResult<()> {
        self.head.assertion = sign_assertion(&state.deps, self.principal.clone(), &cluster, &self.head.target)?;
        self.cluster = cluster;
        Ok(())
    }

    /// Directs a request that was held after an attempt to the tenant cluster's current host.
    async fn reroute(&mut self, state: &GatewayState) -> ApiResult<()> {
        let Upstream::Tenant { project, name } = &self.upstream else {
            return Ok(());
        };

        let is_regional = state.delegations().home(project, name).await.is_some();
        state.context.authenticator.check_freshness(is_regional).await?;
        self.credential.require_unrevoked(state, project, name).await?;

        let (cluster, found) = find_host(state, project, name).await?;
        if !matches!(&self.head.target, Target::Tenant { id } | Target::TenantWithToken { id } if *id == found) {
            let message = format!(
                "{} was replaced while the request waited; try again",
                self.upstream_name
            );
            return Err(Box::new(
                Status::new(Reason::ServiceUnavailable, message).retry_after(1),
            ));
        }

        self.direct_to(state, cluster)
    }
}

/// Returns true if the request is a protocol upgrade. Returns 400 if its upgrade headers are ambiguous.
pub(crate) fn wants_upgrade(headers: &HeaderMap, version: Version) -> ApiResult<bool> {
    Ok(upgrade::requested_protocol(headers, version)?.is_some())
}

/// Handles a request to a tenant cluster or a connected cluster.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    mut caller: Authenticated,
    request: axum::extract::Request,
) -> Result<axum::response::Response, ApiError> {
    let (upstream, path) = match std::mem::replace(&mut caller.route, Route::Unknown) {
        Route::Tenant { project, name, rest } => (Upstream::Tenant { project, name }, rest),
        Route::Space { project, name, rest } => (Upstream::Space { project, name }, rest),
        Route::Cluster { name, rest } => (Upstream::Cluster { name }, rest),
        _ => return Err(unknown_path().into()),
    };
    match forward(state, caller, upstream, &path, request.map(request_body)).await {
        Err(status) if path == "/api" && matches!(status.code, 403 | 503) => Ok(failure_with_warning(status)),
        result => Ok(result?.into_response()),
    }
}

/// Returns a failure whose message is repeated in a warning. kubectl discards the message of a failed discovery
/// request, so its user would not learn, for example, that the tenant cluster is asleep.
fn failure_with_warning(status: Box<Status>) -> axum::response::Response {
    let message = status.message.clone();
    with_warning(ApiError(status).into_response(), &message)
}

fn with_warning(mut response: axum::response::Response, message: &str) -> axum::response::Response {
    let text = message.replace('\\', "\\\\").replace('"', "\\\"");
    if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{text}\"")) {
        response.headers_mut().append(WARNING, value);
    }
    response
}

/// Authorizes a request and forwards it to `upstream`. `path` is the raw path below the root of its API server.
pub(crate) async fn forward(
    state: Arc<GatewayState>,
    caller: Authenticated,
    upstream: Upstream,
    path: &str,
    request: Request<Body>,
) -> ApiResult<Response> {
    let Authenticated {
        audit,
        identity,
        account,
        in_flight,
        ..
    } = caller;
    let mut seat = state
        .acquire_seat(&state.proxy_flow, &account.name, 1, in_flight)
        .await?;

    let protocol = upgrade::requested_protocol(request.headers(), request.version())?;
    let info = parse_request(path, &request)?;

    let authorizer = &state.context.authorizer;
    let mut authorized = authorizer
        .authorize_proxied(identity, &verbs(&info, &upstream), authz_target(&upstream))
        .await?;
    let (mut cluster, mut target) = locate(&state, &upstream, &info, &mut authorized.upstream_identity).await?;
    if let Target::Tenant { id } = &target {
        Measurement::note_authorized(request.extensions(), id, &info);
    }

    let identity = authorized.grant.identity();
    let headers = request.headers();
    let (tracked, hold) = wake::check(&state, &upstream, &cluster, identity, &info, headers).await?;
    if let Some(hold) = hold {
        let _span = Span::internal("wait for tenant", headers);
        seat = hold.wait(&state, &account, Some(seat)).boxed().await?;
        authorized = authorize_again(&state, &audit, headers, &info, &upstream)
            .boxed()
            .await?;
        (cluster, target) = locate(&state, &upstream, &info, &mut authorized.upstream_identity)
            .boxed()
            .await?;
        if let Some(tracked) = &tracked {
            tracked.note_activity(state.deps.clock.wall());
        }
    }

    let mut principal = authorized.upstream_identity;
    if let Some(mut requested) = authorized.needs_review {
        let reviewer = impersonation::Reviewer {
            tracked: tracked.as_ref(),
            cluster: &cluster,
            target: &target,
        };
        let review = impersonation::review(&state, &audit.id, &principal, &requested, reviewer);
        review.boxed().await?;
        record_original_user(&mut requested, &principal);
        principal = requested;
    }

    let admitted = AdmittedRequest {
        audit,
        account,
        upstream,
        cluster,
        target,
        principal,
        info,
        protocol,
        credential: Credential::User(Box::new(authorized.grant)),
        seat,
        tracked,
    };
    dispatch(state, admitted, request).await
}

/// Authenticates and authorizes a request that was held, because the caller may have lost access meanwhile.
async fn authorize_again(
    state: &GatewayState,
    audit: &AuditContext,
    headers: &HeaderMap,
    info: &RequestInfo,
    upstream: &Upstream,
) -> ApiResult<ProxyAuthorization> {
    let is_regional = audit.group.get().is_some();
    let mut identity = state.context.authenticator.authenticate(headers, is_regional).await?;
    identity.impersonation = parse_headers(headers)?;
    let authorizer = &state.context.authorizer;
    let verbs = verbs(info, upstream);
    authorizer
        .authorize_proxied(identity, &verbs, authz_target(upstream))
        .await
}

/// Returns true if the request changes an object. Reviews, sessions and requests to applications need no store.
fn is_write(info: &RequestInfo) -> bool {
    let changes = matches!(
        info.verb.as_str(),
        "create" | "update" | "patch" | "delete" | "deletecollection"
    );
    changes && info.is_resource && !info.resource.ends_with("reviews") && !info.may_upgrade() && !info.is_app_proxy()
}

/// Returns the warning for a table of workloads that run no containers. Only people read tables, so the logs of
/// controllers stay free of it.
fn nodes_warning(admitted: &AdmittedRequest, headers: &HeaderMap) -> Option<HeaderValue> {
    const WORKLOADS: [&str; 5] = ["pods", "jobs", "deployments", "statefulsets", "daemonsets"];
    if !WORKLOADS.contains(&admitted.info.resource.as_str())
        || !headers.get(ACCEPT)?.to_str().ok()?.contains("as=Table")
    {
        return None;
    }
    let text = admitted.tracked.as_ref()?.tenant.state().nodes_warning?;
    HeaderValue::from_str(&format!("299 - \"{text}\"")).ok()
}

/// Forwards an admitted request. A new token is returned only if a cut-off can still end it.
async fn dispatch(state: Arc<GatewayState>, admitted: AdmittedRequest, request: Request<Body>) -> ApiResult<Response> {
    let token_request = issuing::TokenRequest::of(&admitted);
    if let Some(token_request) = &token_request {
        token_request.wait_for_cut_off(&state).boxed().await?;
    }

    let warning = nodes_warning(&admitted, request.headers());
    let mut response = send_audited(Arc::clone(&state), admitted, request).await?;

    if let Some(warning) = warning
        && response.status().is_success()
    {
        response.headers_mut().append(WARNING, warning);
    }
    if let Some(token_request) = token_request {
        token_request
            .check(&state, response.status(), response.headers())
            .boxed()
            .await?;
    }
    Ok(response)
}

/// Forwards an admitted request, and records it in the audit log.
async fn send_audited(
    state: Arc<GatewayState>,
    admitted: AdmittedRequest,
    request: Request<Body>,
) -> ApiResult<Response> {
    // The objects of a space are not in Hanse's store.
    let needs_quorum = admitted.target != Target::Cluster && admitted.audit.group.get().is_none();
    if needs_quorum && admitted.tracked.is_some() && is_write(&admitted.info) {
        partition::check_writable(&state).await?;
    }

    let recorder = state.proxy_recorder_for(&admitted.audit);
    if let Some(event) = recorder.begin(&admitted.account.name, &admitted.audit, &admitted.info)? {
        let info = admitted.info.clone();
        let exchange = send(Arc::clone(&state), admitted, request).boxed();
        return audit::record(&state, event, &info, exchange).boxed().await;
    }

    let has_token = admitted.credential.is_token() && !admitted.info.is_app_proxy();
    let token_holder = has_token.then(|| (admitted.account.name.clone(), Arc::clone(&admitted.audit)));
    let response = send(Arc::clone(&state), admitted, request).await?;
    if let Some((account, audit)) = token_holder
        && response.status() == StatusCode::UNAUTHORIZED
    {
        recorder.record_unauthorized(&account, &audit);
    }
    Ok(response)
}

async fn send(state: Arc<GatewayState>, admitted: AdmittedRequest, mut request: Request<Body>) -> ApiResult<Response> {
    let host_connection = request.extensions().get::<Arc<HostConnection>>().cloned();
    if let Some(connection) = &host_connection {
        connection.check_target(&admitted.target)?;
    }
    issuing::record_caller(&state, &admitted).await?;

    let audit = admitted.audit;
    let info = admitted.info;
    let protocol = admitted.protocol;
    if is_sensitive(&info) {
        state.audit_request_start(&audit).boxed().await?;
    }

    let forwarding = headers::ForwardingContext {
        audit_id: &audit.id,
        client: audit.source,
        upgrade: protocol,
        app_proxy: info.is_app_proxy(),
    };
    let mut headers = headers::request_headers(request.headers(), &forwarding);
    if matches!(admitted.target, Target::TenantWithToken { .. }) {
        headers::copy_credentials(request.headers(), &mut headers);
    }
    if audit::is_named_by_response(&info) {
        headers.remove(ACCEPT_ENCODING);
    }
    let span = Span::client("tunnel", &mut headers).with("hanse.cluster", &admitted.cluster);

    let project = match &admitted.upstream {
        Upstream::Tenant { project, .. } | Upstream::Space { project, .. } | Upstream::Logs { project, .. } => {
            project.as_str()
        }
        Upstream::Cluster { .. } => admitted.account.holder.project_name().unwrap_or_default(),
    };
    let head = RequestHead {
        request_id: audit.id.clone(),
        assertion: sign_assertion(
            &state.deps,
            admitted.principal.clone(),
            &admitted.cluster,
            &admitted.target,
        )?,
        target: admitted.target,
        project: project.to_owned(),
        method: request.method().clone(),
        path_and_query: path_and_query(&info, request.uri().query())?,
        headers,
        upgrade: protocol.is_some(),
    };

    // A browser would follow a redirect with its session, to a request that the web UI did not make.
    let may_redirect = request.extensions().get::<FromCookie>().is_none();
    let prefix = match host_connection {
        Some(_) => Some(String::new()),
        None => path_prefix(&admitted.upstream),
    };
    let outgoing = UpstreamRequest {
        cluster: admitted.cluster,
        head,
        principal: admitted.principal,
        upstream_name: describe(&admitted.upstream),
        prefix: prefix.filter(|_| may_redirect),
        upstream: admitted.upstream,
        info,
        credential: admitted.credential,
        permit: Some(admitted.seat),
        account: admitted.account,
        tracked: admitted.tracked,
        host_connection,
        holds: 0,
        measurement: Measurement::of(request.extensions()).cloned(),
    };

    let result = match protocol {
        Some(protocol) if outgoing.info.may_upgrade() => {
            let client = hyper::upgrade::on(&mut request);
            switch::serve(state, outgoing, protocol, client).boxed().await
        }
        Some(_) => Err(bad_request(format!(
            "protocol upgrades are not supported at {:?}",
            outgoing.info.path
        ))),
        None => exchange::serve(state, outgoing, request.into_body()).await,
    };

    let code = match &result {
        Ok(response) => response.status().as_u16(),
        Err(status) => status.code,
    };
    span.finish(code);
    result
}

/// Signs the assertion that identifies the caller to the agent. No request is forwarded without one.
fn sign_assertion(deps: &GatewayDeps, principal: Principal, cluster: &str, target: &Target) -> ApiResult<Vec<u8>> {
    let now = deps.clock.wall();
    let signed = deps.signer.sign_shared(principal, cluster, target, now);
    signed.map_err(|error| {
        tracing::error!(%error, "failed to sign an identity assertion");
        let message = "the caller's identity could not be signed";
        Box::new(Status::new(Reason::InternalError, message))
    })
}

fn parse_request(path: &str, request: &Request<Body>) -> ApiResult<RequestInfo> {
    let parse = |query: &Query| request_info::parse(path, request.method(), query).map_err(|e| bad_request(e.0));
    match Query::parse(request.uri().query().unwrap_or_default()) {
        Ok(query) => parse(&query),
        // An application behind the API server may use its own query syntax.
        Err(reason) => match parse(&Query::default()) {
            Ok(info) if info.is_app_proxy() => Ok(info),
            Ok(_) => Err(reason),
            Err(other) => Err(other),
        },
    }
}

fn path_and_query(info: &RequestInfo, query: Option<&str>) -> ApiResult<PathAndQuery> {
    let text = query.map_or_else(|| info.path.clone(), |query| format!("{}?{query}", info.path));
    text.parse()
        .map_err(|e| bad_request(format!("the path cannot be forwarded: {e}")))
}

/// Returns the verbs that the caller needs. An audit log shows what is inside the tenant cluster, so a role that may
/// only read management objects must not be enough.
fn verbs<'a>(info: &'a RequestInfo, upstream: &Upstream) -> Vec<&'a str> {
    let mut verbs = info.verbs();
    verbs.extend(matches!(upstream, Upstream::Logs { is_audit: true, .. }).then_some("audit"));
    verbs
}

fn authz_target(upstream: &Upstream) -> OwnedTarget {
    match upstream {
        Upstream::Tenant { project, name } => OwnedTarget::Tenant {
            project: project.clone(),
            name: name.clone(),
        },
        Upstream::Space { project, name } => OwnedTarget::Space {
            project: project.clone(),
            name: name.clone(),
        },
        Upstream::Cluster { name } => OwnedTarget::Cluster { name: name.clone() },
        Upstream::Logs { project, name, .. } => OwnedTarget::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group.to_owned(),
            resource: VIRTUAL_CLUSTER_INSTANCES.plural.to_owned(),
            subresource: "log".to_owned(),
            namespace: project_namespace(project),
            name: name.clone(),
        },
    }
}

fn path_prefix(upstream: &Upstream) -> Option<String> {
    match upstream {
        Upstream::Tenant { project, name } => Some(format!("/kubernetes/project/{project}/virtualcluster/{name}")),
        Upstream::Space { project, name } => Some(format!("/kubernetes/project/{project}/space/{name}")),
        Upstream::Cluster { name } => Some(format!("/kubernetes/cluster/{name}")),
        Upstream::Logs { .. } => None,
    }
}

fn describe(upstream: &Upstream) -> String {
    match upstream {
        Upstream::Tenant { project, name } => format!("tenant cluster {name:?} of project {project:?}"),
        Upstream::Space { project, name } => format!("space {name:?} of project {project:?}"),
        Upstream::Cluster { name } => format!("connected cluster {name:?}"),
        Upstream::Logs { project, name, .. } => format!("the host of tenant cluster {name:?} of project {project:?}"),
    }
}

/// Returns the connected cluster whose agent reaches the upstream, and the target at that agent.
///
/// For a space, it also confines the request and `identity` to the namespace.
async fn locate(
    state: &GatewayState,
    upstream: &Upstream,
    info: &RequestInfo,
    identity: &mut Principal,
) -> ApiResult<(String, Target)> {
    match upstream {
        Upstream::Space { project, name } => {
            let cluster = space::confine(state, project, name, info, identity).boxed().await?;
            Ok((cluster, Target::Cluster))
        }
        Upstream::Cluster { name } => {
            let key = ObjectKey::new(&CLUSTERS, "", name);
            if get_local_first(&state.context.backend, &key).await?.is_none() {
                return Err(Box::new(Status::not_found(CLUSTERS.group, CLUSTERS.plural, name)));
            }
            Ok((name.clone(), Target::Cluster))
        }
        Upstream::Tenant { project, name } => {
            let (cluster, id) = find_host(state, project, name).await?;
            Ok((cluster, Target::Tenant { id }))
        }
        Upstream::Logs { project, name, .. } => {
            let (cluster, id) = find_host(state, project, name).await?;
            Ok((cluster, Target::Logs { id }))
        }
    }
}

/// Returns the connected cluster that hosts a tenant cluster, and the tenant's ID.
async fn find_host(state: &GatewayState, project: &str, name: &str) -> ApiResult<(String, String)> {
    if let Some(home) = state.delegations().home(project, name).await {
        return Ok((home.cluster, home.tenant));
    }

    let cache_key = format!("{project}/{name}").into_bytes();
    let backend = &state.context.backend;
    let hosts = &state.hosts;
    let version = state.context.authorizer.rbac().version();
    if let Some(host) = hosts.get(&cache_key, version) {
        return Ok(host);
    }

    let namespace = project_namespace(project);
    if let Some(host) = host_in(own_store(&backend.objects, &namespace, name).await?) {
        hosts.put(cache_key, version, host.clone());
        return Ok(host);
    }
    find_host_linearizable(backend, &namespace, name).boxed().await
}

fn host_in(store: Option<TenantStore>) -> Option<(String, String)> {
    let spec = store?.spec;
    (!spec.cluster.is_empty()).then_some((spec.cluster, spec.tenant))
}

/// Handles a tenant cluster that has no host in the local replica.
///
/// A linearizable read distinguishes three cases: the cluster does not exist (404), it is not placed yet (503), or the
/// local replica is behind (the host is returned).
async fn find_host_linearizable(backend: &Backend, namespace: &str, name: &str) -> ApiResult<(String, String)> {
    let kind = VIRTUAL_CLUSTER_INSTANCES;
    let key = ObjectKey::new(&kind, namespace, name);
    if backend.objects.get(&key).await?.is_none() {
        return Err(Box::new(Status::not_found(kind.group, kind.plural, name)));
    }
    // That read has made the replica catch up.
    host_in(own_store(&backend.objects, namespace, name).await?).ok_or_else(|| {
        let message = format!("tenant cluster {name:?} has no host yet; try again");
        Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
    })
}

async fn get_local_first(backend: &Backend, key: &ObjectKey) -> ApiResult<Option<StoredObject>> {
    match backend.objects.get_local(key).await? {
        Some(stored) => Ok(Some(stored)),
        None => backend.objects.get(key).await.map_err(Box::<Status>::from),
    }
}
