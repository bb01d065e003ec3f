//! Forwards requests that carry one of a tenant cluster's own credentials.
//!
//! The API server authenticates and authorizes a service account token, including any impersonation. Neither the
//! gateway nor the agent adds an identity or credentials. A client certificate cannot be forwarded, so the agent
//! impersonates its subject. Every other request goes on to the usual authentication. The 401 for a token that the
//! tenant has not signed depends only on the token, so it does not reveal whether the tenant exists.

use super::{AdmittedRequest, Credential, Upstream, dispatch, impersonation, parse_request, upgrade, wake};
use crate::host_connection::HostConnection;
use crate::limits::Connection;
use crate::middleware::{ApiError, Observed, admit_account, ended_credential, request_body, take};
use crate::route::Route;
use crate::state::{AnonymousPermit, GatewayState};
use crate::top::Measurement;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::FutureExt as _;
use hanse_api::access::Principal;
use hanse_api::status::ApiResult;
use hanse_apiserver::body;
use hanse_apiserver::errors::unknown_path;
use hanse_auth::authn::impersonation_headers::{ImpersonationRequest, parse_headers};
use hanse_auth::authn::service_account::{ServiceAccountCaller, claims_service_account, untrusted_token};
use hanse_auth::authz::{check_certificate_subject, record_original_user};
use hanse_tunnel::Target;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap};
use rustls_pki_types::CertificateDer;
use std::sync::Arc;

/// Middleware that serves a request itself if its credential is from the tenant cluster that it is addressed to.
/// It also notes the regional registry of that tenant cluster for the later steps.
pub(crate) async fn intercept(
    State(state): State<Arc<GatewayState>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let is_discovery = head.uri.path().ends_with("/api");

    let mut has_untrusted_token = false;
    let caller = match head.extensions.get::<Observed>().map(|seen| (&seen.route, &seen.audit)) {
        Some((Route::Tenant { project, name, .. }, audit)) => {
            if let Some(home) = state.delegations().home(project, name).await {
                audit.group.get_or_init(|| home.group);
            }
            if let Some(der) = client_certificate(&head.headers, &head.extensions) {
                audit.set_has_certificate();
                match verify_certificate(&state, der, project, name).boxed().await {
                    Ok(caller) => Some(caller),
                    Err(status) if status.code == 401 && is_discovery => {
                        let message = status.message.clone();
                        return Ok(super::with_warning(ended_credential(&state, audit, status), &message));
                    }
                    Err(status) if status.code == 401 => return Ok(ended_credential(&state, audit, status)),
                    Err(status) => return Err(status.into()),
                }
            } else {
                let caller = verify(&state, &head.headers, project, name).await;
                has_untrusted_token = caller.is_none() && claims_service_account(&head.headers);
                caller
            }
        }
        _ => None,
    };

    let request = Request::from_parts(head, body);
    let result = match caller {
        Some(caller) => serve(state, caller, request)
            .boxed()
            .await
            .map(IntoResponse::into_response),
        // An identity provider can be a Kubernetes cluster too, so the token may still be a user's.
        None if has_untrusted_token => explain_rejection(next.run(request).await),
        None => return Ok(next.run(request).await),
    };
    match result {
        Err(ApiError(status)) if is_discovery && status.code == 401 => Ok(super::failure_with_warning(status)),
        result => result,
    }
}

/// Replaces the bare 401 with which authentication rejects an unknown token.
fn explain_rejection(response: Response) -> Result<Response, ApiError> {
    let error = response.extensions().get::<ApiError>();
    if error.is_some_and(|ApiError(status)| status.code == 401 && status.message == "Unauthorized") {
        return Err(untrusted_token().into());
    }
    Ok(response)
}

/// Returns the caller and the current host, if the request has a token of the tenant cluster.
async fn verify(state: &GatewayState, headers: &HeaderMap, project: &str, name: &str) -> Option<ServiceAccountCaller> {
    // The tenant cluster may have moved or been deleted. Authentication responds with 503.
    if state.context.authenticator.is_expired_for(Some((project, name))).await {
        return None;
    }
    let mut caller = state.service_accounts.verify(headers, project, name).await?;
    if let Some(home) = state.delegations().home(project, name).await {
        caller.cluster = home.cluster;
    }
    Some(caller)
}

/// Returns the client certificate of a request's connection, unless the request has a token, which takes precedence.
fn client_certificate<'a>(headers: &HeaderMap, extensions: &'a Extensions) -> Option<&'a CertificateDer<'static>> {
    let certificate = extensions.get::<Arc<HostConnection>>()?.certificate.as_ref();
    certificate.filter(|_| !headers.contains_key(AUTHORIZATION))
}

/// Returns the holder of a client certificate of the tenant cluster, and the current host.
async fn verify_certificate(
    state: &GatewayState,
    der: &CertificateDer<'_>,
    project: &str,
    name: &str,
) -> ApiResult<ServiceAccountCaller> {
    let home = state.delegations().home(project, name).await;
    state.context.authenticator.check_freshness(home.is_some()).await?;

    let mut caller = state.service_accounts.verify_certificate(der, project, name).await?;
    if let Some(home) = home {
        caller.cluster = home.cluster;
    }
    Ok(caller)
}

async fn serve(
    state: Arc<GatewayState>,
    mut caller: ServiceAccountCaller,
    request: Request,
) -> Result<body::Response, ApiError> {
    let mut request = request.map(request_body);
    let Observed { route, audit } = take(request.extensions_mut())?;
    let permit: AnonymousPermit = take(request.extensions_mut())?;
    let Route::Tenant { project, name, rest } = route else {
        return Err(unknown_path().into());
    };

    let account = state
        .limiter
        .service_accounts(&project, permit.eviction.clone())
        .await?;
    permit.release()?;
    if let Some(connection) = request.extensions().get::<Arc<Connection>>() {
        connection.charge_to(&account.holder);
    }

    let asked = parse_headers(request.headers())?;
    let requested = asked.as_ref().map(ImpersonationRequest::requested);
    audit.set_user(&caller.principal, "", requested.unwrap_or(&caller.principal));

    let in_flight = admit_account(&state, &account, &audit)?;
    let mut seat = state
        .acquire_seat(&state.proxy_flow, &account.name, 1, in_flight)
        .await?;

    let authorizer = &state.context.authorizer;
    authorizer
        .authorize_tenant_token(&project, &name, &caller.token)
        .await?;
    match &caller.certificate {
        Some(certificate) => check_certificate_subject(&certificate.subject, requested)?,
        None => authorizer.check_token_age(&project, &name, &caller.token).await?,
    }
    let info = parse_request(&rest, &request)?;
    Measurement::note_authorized(request.extensions(), &caller.tenant, &info);

    let headers = request.headers();
    let host = &caller.cluster;
    let (tracked, hold) = match &caller.certificate {
        Some(certificate) => {
            let principal = Principal {
                groups: certificate.subject.groups.clone(),
                ..caller.principal.clone()
            };
            let check = wake::check_certificate(&state, &project, &name, host, &principal, &info, headers);
            check.boxed().await?
        }
        None => wake::check_token(&state, &project, &name, host, &caller.principal, &info, headers).await?,
    };
    if let Some(hold) = hold {
        seat = hold.wait(&state, &account, Some(seat)).boxed().await?;
        let der = client_certificate(headers, request.extensions());
        caller = verify_again(&state, headers, der, &project, &name).boxed().await?;
    }

    let (target, principal, credential) = match caller.certificate {
        Some(certificate) => {
            let target = Target::Tenant { id: caller.tenant };
            let subject = &certificate.subject;
            let principal = match requested {
                Some(requested) => {
                    let reviewer = impersonation::Reviewer {
                        tracked: Some(&tracked),
                        cluster: &caller.cluster,
                        target: &target,
                    };
                    let review = impersonation::review(&state, &audit.id, subject, requested, reviewer);
                    review.boxed().await?;
                    let mut principal = requested.clone();
                    record_original_user(&mut principal, subject);
                    principal
                }
                None => subject.clone(),
            };
            (target, principal, Credential::Certificate(caller.token, certificate))
        }
        None => {
            let target = Target::TenantWithToken { id: caller.tenant };
            (target, caller.principal, Credential::Token(caller.token))
        }
    };

    let admitted = AdmittedRequest {
        protocol: upgrade::requested_protocol(request.headers(), request.version())?,
        info,
        audit,
        account,
        upstream: Upstream::Tenant { project, name },
        cluster: caller.cluster,
        target,
        principal,
        credential,
        seat,
        tracked: Some(tracked.clone()),
    };

    let response = dispatch(Arc::clone(&state), admitted, request).await?;
    if !matches!(response.status().as_u16(), 401 | 403 | 429 | 500..) {
        tracked.note_activity(state.deps.clock.wall());
    }
    Ok(response)
}

/// Verifies the credential of a request that was held, and finds the current host.
async fn verify_again(
    state: &GatewayState,
    headers: &HeaderMap,
    certificate: Option<&CertificateDer<'static>>,
    project: &str,
    name: &str,
) -> ApiResult<ServiceAccountCaller> {
    let is_regional = state.delegations().home(project, name).await.is_some();
    state.context.authenticator.check_freshness(is_regional).await?;

    let caller = match certificate {
        Some(der) => Some(verify_certificate(state, der, project, name).await?),
        None => verify(state, headers, project, name).await,
    };
    let caller = caller.ok_or_else(untrusted_token)?;
    state
        .context
        .authorizer
        .authorize_tenant_token(project, name, &caller.token)
        .await?;
    Ok(caller)
}
