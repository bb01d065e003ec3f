//! The agent's end of the Kubernetes API proxy.
//!
//! Each request carries a signed assertion of the caller's identity. The agent verifies it, applies its own policy and
//! builds a new header map. It then impersonates the caller towards the API server of the target tenant or of the
//! connected cluster. The agent dials only the API servers in its own table, regardless of the request's contents.
//!
//! A request with one of a tenant's own service account tokens is the exception. It is sent with that token, over a
//! connection without the agent's certificate, and nothing is impersonated on its behalf.

mod coalesce;
mod headers;
mod policy;
mod quota;
mod target;
mod token;
mod watches;

pub use headers::{ForwardError, IdentityHeaders, request_headers, response_headers, upgrade_protocol};
pub use policy::check as check_policy;
pub use target::{ApiEndpoint, ApiTarget, ClientIdentity, DeferredTarget, Replicas, TargetError, Targets, client_tls};
pub use token::Token;

use bytes::Bytes;
use hanse_api::access::Principal;
use hanse_api::services::top::{HOST_TIME_HEADER, micros};
use hanse_api::{ApiResult, Reason, Status};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_telemetry::traces::Span;
use hanse_tunnel::assertion::{Expected, VerifiedAssertion, Verifier};
use hanse_tunnel::{Body, RequestHead, Target, TunnelError, TunnelIo, UpgradeOutcome, empty_body, full_body, refuse};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RETRY_AFTER, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use target::InFlight;
use tokio_util::sync::CancellationToken;

/// Maximum body size of a response that rejects an upgrade.
const MAX_REJECTION_BYTES: usize = 1 << 20;
/// Timeout for reading that body.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// `Retry-After` value while a tenant is unavailable.
const RETRY_AFTER_SECONDS: u32 = 1;

/// The agent's end of the proxy.
pub struct ApiProxy {
    cluster: String,
    verifier: Arc<Verifier>,
    targets: Arc<Targets>,
    /// The connected cluster's own API server, if it has one.
    cluster_api: Option<Arc<DeferredTarget>>,
    clock: SharedClock,
}

impl fmt::Debug for ApiProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiProxy")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

/// A request whose caller is authenticated, and whose API server accepts requests.
struct Admitted {
    caller: Arc<VerifiedAssertion>,
    target: Arc<ApiTarget>,
    in_flight: InFlight,
    /// Cancelled when the tenant begins to leave this host. `None` for the connected cluster.
    leaving: Option<CancellationToken>,
}

/// The reason why a request is not forwarded.
enum Rejection {
    /// The caller receives this status.
    Status(Box<Status>),
    /// This host cannot serve the tenant now. The gateway may repeat the request, also on another host.
    Refused { peer: String, reason: &'static str },
}

impl From<Box<Status>> for Rejection {
    fn from(status: Box<Status>) -> Self {
        Self::Status(status)
    }
}

impl Rejection {
    fn into_response(self) -> Response<Body> {
        match self {
            Self::Status(status) => status_response(&status),
            Self::Refused { peer, reason } => refuse(TunnelError::NotDialed {
                peer,
                reason: reason.to_owned(),
            }),
        }
    }
}

impl ApiProxy {
    /// Creates the proxy of `cluster` for the API servers in `targets`.
    pub fn new(cluster: &str, verifier: Verifier, targets: Arc<Targets>, clock: SharedClock) -> Self {
        Self {
            cluster: cluster.to_owned(),
            verifier: Arc::new(verifier),
            targets,
            cluster_api: None,
            clock,
        }
    }

    /// Returns the verifier of identity assertions.
    pub(crate) fn verifier(&self) -> Arc<Verifier> {
        Arc::clone(&self.verifier)
    }

    /// Sets the target for requests to the connected cluster itself.
    pub fn with_cluster_api(mut self, cluster_api: Option<Arc<DeferredTarget>>) -> Self {
        self.cluster_api = cluster_api;
        self
    }

    /// Forwards a request that is not a protocol upgrade.
    pub async fn request(&self, mut head: RequestHead, body: Body) -> Response<Body> {
        let span = Span::server("agent", &mut head.headers).with("hanse.audit_id", &head.request_id);
        let started = self.clock.mono();
        let mut response = self.forward_request(head, body).await;

        // This replaces all values from the API server, behind which the tenant may run anything.
        let elapsed = micros(self.clock.mono().saturating_sub(started));
        response
            .headers_mut()
            .insert(HOST_TIME_HEADER, HeaderValue::from(elapsed));

        span.finish(response.status().as_u16());
        response
    }

    async fn forward_request(&self, head: RequestHead, body: Body) -> Response<Body> {
        let Admitted {
            caller,
            target,
            in_flight,
            leaving,
        } = match self.admit(&head) {
            Ok(admitted) => admitted,
            Err(rejection) => return rejection.into_response(),
        };
        let mut request = match build_request(&head, &caller.claims.principal, &target) {
            Ok(request) => request,
            Err(status) => return status_response(&status),
        };

        let bodiless = matches!(head.method, Method::GET | Method::HEAD) && !head.headers.contains_key(CONTENT_LENGTH);
        *request.body_mut() = if bodiless { empty_body() } else { body };

        match target.send(request).await {
            Ok(response) if quota::may_be_denial(&head.method, &response) => {
                let translated = quota::translate(self.buffer_rejection(response, &target).await).await;
                translated.unwrap_or_else(|status| status_response(&status))
            }
            Ok(response) if response.headers().contains_key(CONTENT_LENGTH) => {
                forward_response(response, &target, in_flight)
            }
            // A stream may never end, so neither an upgrade nor a move waits for it.
            Ok(response) if coalesce::is_streaming(&head.path_and_query) => {
                let response = forward_response(response, &target, InFlight::default());
                match leaving.filter(|_| watches::is_watch(&head.path_and_query)) {
                    Some(leaving) => response.map(|body| watches::until(leaving, body)),
                    None => response,
                }
            }
            Ok(response) => {
                let (parts, body) = forward_response(response, &target, in_flight).into_parts();
                Response::from_parts(parts, coalesce::coalesce(body, self.clock.clone()).await)
            }
            Err(error) => error_response(&head, &target, error),
        }
    }

    /// Forwards a protocol upgrade request.
    pub async fn upgrade(&self, mut head: RequestHead) -> UpgradeOutcome {
        let span = Span::server("agent", &mut head.headers).with("hanse.audit_id", &head.request_id);
        let outcome = self.forward_upgrade(head).await;
        span.finish(match &outcome {
            UpgradeOutcome::Switched { response, .. } => response.status().as_u16(),
            UpgradeOutcome::NotSwitched(response) => response.status().as_u16(),
        });
        outcome
    }

    async fn forward_upgrade(&self, head: RequestHead) -> UpgradeOutcome {
        let admitted = self.admit(&head).and_then(|admitted| {
            let Admitted {
                caller,
                target,
                in_flight,
                ..
            } = admitted;
            let protocol = upgrade_protocol(&head.headers).map_err(|error| bad_request(&error))?;
            let mut request = build_request(&head, &caller.claims.principal, &target)?;
            request
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            request
                .headers_mut()
                .insert(UPGRADE, HeaderValue::from_static(protocol));
            Ok((target, protocol, request, in_flight))
        });
        let (target, protocol, request, _in_flight) = match admitted {
            Ok(admitted) => admitted,
            Err(rejection) => return UpgradeOutcome::NotSwitched(rejection.into_response()),
        };
        match target.send_dedicated(request).await {
            Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                self.complete_upgrade(response, protocol, &target).await
            }
            Ok(response) => UpgradeOutcome::NotSwitched(self.buffer_rejection(response, &target).await),
            Err(error) => UpgradeOutcome::NotSwitched(error_response(&head, &target, error)),
        }
    }

    /// Verifies the request's assertion, applies the impersonation policy, and returns the caller's identity.
    pub(crate) fn authenticate(&self, head: &RequestHead) -> ApiResult<Arc<VerifiedAssertion>> {
        let forbidden = |reason: String| {
            let text = format!("the agent of cluster {:?} refused the request: {reason}", self.cluster);
            Box::new(Status::new(Reason::Forbidden, text))
        };

        let expected = Expected {
            cluster: &self.cluster,
            target: &head.target,
            request_id: &head.request_id,
        };
        let verified = self
            .verifier
            .verify(&head.assertion, expected, self.clock.wall())
            .map_err(|error| {
                tracing::warn!(request_id = head.request_id, %error, "rejected a request with an invalid assertion");
                forbidden(error.to_string())
            })?;

        check_policy(&verified.claims.principal).map_err(|status| {
            let reason = status.message;
            tracing::warn!(
                request_id = head.request_id,
                server = verified.server,
                reason,
                "rejected a request by policy"
            );
            forbidden(reason)
        })?;
        Ok(verified)
    }

    /// Authenticates the caller and resolves the target API server.
    fn admit(&self, head: &RequestHead) -> Result<Admitted, Rejection> {
        let caller = self.authenticate(head)?;
        match &head.target {
            Target::Cluster => match &self.cluster_api {
                Some(cluster_api) => Ok(Admitted {
                    caller,
                    target: cluster_api.get()?,
                    in_flight: InFlight::default(),
                    leaving: None,
                }),
                None => Err(no_cluster_api(&self.cluster).into()),
            },
            Target::Logs { .. } | Target::GpuSamples | Target::AdoptionPlan { .. } => {
                let text = "logs, samples and plans must be read with a plain GET request, without a protocol upgrade";
                Err(Box::new(Status::new(Reason::BadRequest, text)).into())
            }
            Target::Tenant { id } | Target::TenantWithToken { id } => {
                let admission = self.targets.admit(id).map_err(|reason| Rejection::Refused {
                    peer: tenant_display_name(id),
                    reason,
                })?;

                let mut target = admission.target;
                if matches!(head.target, Target::TenantWithToken { .. }) {
                    let anonymous = target.anonymous();
                    target = anonymous.ok_or_else(|| unavailable(target.display_name(), "it accepts no tokens"))?;
                }
                Ok(Admitted {
                    caller,
                    target,
                    in_flight: admission.in_flight,
                    leaving: Some(admission.leaving),
                })
            }
        }
    }

    async fn complete_upgrade(
        &self,
        mut response: Response<Incoming>,
        protocol: &str,
        target: &ApiTarget,
    ) -> UpgradeOutcome {
        let switched_to = response.headers().get(UPGRADE);
        if !switched_to.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(protocol.as_bytes())) {
            let text = format!(
                "the API server of {} switched to a protocol that was not requested",
                target.display_name()
            );
            return UpgradeOutcome::NotSwitched(status_response(&Status::new(Reason::BadGateway, text)));
        }

        let io = match hyper::upgrade::on(&mut response).await {
            Ok(io) => io,
            Err(error) => return UpgradeOutcome::NotSwitched(refuse(TunnelError::Body(error.into()))),
        };

        let mut headers = response_headers(response.headers().clone());
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        if let Some(protocol) = response.headers().get(UPGRADE) {
            headers.insert(UPGRADE, protocol.clone());
        }

        let mut head = Response::new(());
        *head.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        *head.headers_mut() = headers;
        UpgradeOutcome::Switched {
            response: head,
            io: TunnelIo::new(TokioIo::new(io)),
        }
    }

    /// Buffers an error response. For a rejected upgrade, this keeps the underlying connection from the caller.
    async fn buffer_rejection(&self, response: Response<Incoming>, target: &ApiTarget) -> Response<Body> {
        let (parts, body) = response.into_parts();
        let read = timeout(
            &*self.clock,
            REJECTION_TIMEOUT,
            Limited::new(body, MAX_REJECTION_BYTES).collect(),
        )
        .await;
        let (text, reason) = match read {
            Ok(Ok(body)) => (Some(body.to_bytes()), String::new()),
            Ok(Err(error)) => (None, error.to_string()),
            Err(elapsed) => (None, elapsed.to_string()),
        };
        match text {
            Some(text) => sanitize_response(Response::from_parts(parts, full_body(text)), target),
            None => status_response(&Status::new(
                Reason::BadGateway,
                format!(
                    "failed to read the response from the API server of {}: {reason}",
                    target.display_name()
                ),
            )),
        }
    }
}

fn build_request(head: &RequestHead, principal: &Principal, target: &ApiTarget) -> ApiResult<Request<Body>> {
    let path = head.path_and_query.as_str();
    if !path.starts_with('/') {
        let text = "the path of the request does not start with /";
        return Err(Box::new(Status::new(Reason::BadRequest, text)));
    }

    let mut request = Request::new(empty_body());
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = http::Uri::from(head.path_and_query.clone());
    let headers = match head.target {
        Target::TenantWithToken { .. } => headers::token_request_headers(&head.headers),
        Target::Cluster
        | Target::Tenant { .. }
        | Target::Logs { .. }
        | Target::GpuSamples
        | Target::AdoptionPlan { .. } => impersonating(target, &head.headers, principal),
    };
    *request.headers_mut() = headers.map_err(|error| bad_request(&error))?;
    address_to(target, request)
}

/// Builds the headers with which `target` sees a request as one of `principal`.
fn impersonating(target: &ApiTarget, from: &HeaderMap, principal: &Principal) -> Result<HeaderMap, ForwardError> {
    let names = target.identity_headers();
    let mut headers = request_headers(from, principal, names)?;
    let is_tenant = !target.tenant().is_empty();
    if is_tenant && let Some(group) = policy::implied_tenant_group(principal) {
        headers.append(names.group, HeaderValue::from_static(group));
    }
    Ok(headers)
}

/// Forwards a request of one of the agent's own child processes as `principal`, whatever identity it asks for.
pub(crate) async fn forward_as(
    target: &Arc<ApiTarget>,
    principal: &Principal,
    request: Request<Body>,
) -> ApiResult<Response<Body>> {
    check_policy(principal)?;

    let (head, body) = request.into_parts();
    let mut request = Request::new(body);
    *request.method_mut() = head.method;
    *request.uri_mut() = head
        .uri
        .path_and_query()
        .cloned()
        .map(http::Uri::from)
        .unwrap_or_default();
    *request.headers_mut() = impersonating(target, &head.headers, principal).map_err(|error| bad_request(&error))?;

    let request = address_to(target, request)?;
    let response = target.send(request).await.map_err(|error| {
        let text = format!("{} cannot be reached: {error}", target.display_name());
        Box::new(Status::new(Reason::BadGateway, text))
    })?;
    Ok(forward_response(response, target, InFlight::default()))
}

pub(crate) fn incoming_body(body: Incoming) -> Body {
    body.map_err(|error| TunnelError::Body(error.into())).boxed_unsync()
}

/// Adds the host of `target`, and the agent's token for it.
fn address_to(target: &ApiTarget, mut request: Request<Body>) -> ApiResult<Request<Body>> {
    request.headers_mut().insert(http::header::HOST, target.host().clone());
    let authorization = target
        .authorization()
        .map_err(|error| unavailable(target.display_name(), &error_chain(&error)))?;
    if let Some(authorization) = authorization {
        request.headers_mut().insert(http::header::AUTHORIZATION, authorization);
    }
    Ok(request)
}

fn bad_request(error: &ForwardError) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, error.to_string()))
}

fn no_cluster_api(cluster: &str) -> Box<Status> {
    let text = format!(
        "cluster {cluster:?} is a plain host: it runs tenant clusters, but has no Kubernetes API of its own; \
         connect to one of its tenant clusters, or set a kubeconfig in the [kubernetes] section of its agent.toml"
    );
    Box::new(Status::new(Reason::NotFound, text))
}

/// Returns the display name of a tenant cluster.
pub(crate) fn tenant_display_name(id: &str) -> String {
    format!("tenant cluster {id:?}")
}

pub(crate) fn unavailable(target_name: &str, reason: &str) -> Box<Status> {
    let status = Status::new(
        Reason::ServiceUnavailable,
        format!("{target_name} cannot be reached: {reason}"),
    )
    .retry_after(RETRY_AFTER_SECONDS);
    Box::new(status)
}

fn error_response(head: &RequestHead, target: &ApiTarget, error: TargetError) -> Response<Body> {
    tracing::debug!(api_server = target.display_name(), request_id = head.request_id, %error, "a request failed");

    // The limit on connections is the tenant's own, so its callers must learn of it.
    let is_down = error.certainly_not_sent() && !matches!(error, TargetError::Busy);
    if is_down && !target.tenant().is_empty() {
        return refuse(TunnelError::NotDialed {
            peer: target.display_name().to_owned(),
            reason: error.to_string(),
        });
    }
    if error.certainly_not_sent() {
        // Nothing was sent, so the client can safely retry any request.
        return status_response(&unavailable(target.display_name(), &error.to_string()));
    }
    // The correct response depends on the method, so let the gateway choose it.
    refuse(TunnelError::UpstreamReset {
        peer: format!("API server of {}", target.display_name()),
    })
}

fn forward_response(response: Response<Incoming>, target: &Arc<ApiTarget>, in_flight: InFlight) -> Response<Body> {
    let (parts, body) = response.into_parts();
    let from = Arc::clone(target);
    let body = body
        .map_err(move |error| {
            // The body owns this closure, so the request is in flight until the body is dropped.
            let _owned = &in_flight;
            TunnelError::Lost {
                peer: format!("API server of {}", from.display_name()),
                reason: error.to_string(),
            }
        })
        .boxed_unsync();
    sanitize_response(Response::from_parts(parts, body), target)
}

fn sanitize_response(mut response: Response<Body>, target: &ApiTarget) -> Response<Body> {
    if let Some(location) = response.headers_mut().remove(LOCATION) {
        if let Some(relative) = headers::relative_location(&location, target.host()) {
            response.headers_mut().insert(LOCATION, relative);
        } else if response.status().is_redirection() {
            let text = format!(
                "the API server of {} responded with a redirect to another host, which is not followed",
                target.display_name()
            );
            return status_response(&Status::new(Reason::BadGateway, text));
        }
    }

    let (parts, body) = response.into_parts();
    let mut sanitized = Response::new(body);
    *sanitized.status_mut() = parts.status;
    *sanitized.headers_mut() = response_headers(parts.headers);
    sanitized
}

/// Builds a response from a Kubernetes `Status`.
pub(crate) fn status_response(status: &Status) -> Response<Body> {
    let text = serde_json::to_vec(status).unwrap_or_else(|_never| b"{}".to_vec());
    let mut response = Response::new(full_body(Bytes::from(text)));
    *response.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);

    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(seconds) = status.details.as_ref().and_then(|details| details.retry_after_seconds) {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}
