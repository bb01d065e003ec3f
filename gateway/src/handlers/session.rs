//! `/auth/session` and `/auth/session/link`: start and end browser sessions, and create one-time sign-in links
//! (docs/design/access.md#browser-sessions).

use crate::limits::{Account, QuotaHook};
use crate::middleware::{
    ApiError, Authenticated, Observed, admit_account, admit_login, count_login_request, count_rejected_login,
    serve_login, take,
};
use crate::partition;
use crate::state::GatewayState;
use axum::extract::{Request, State};
use futures::FutureExt as _;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::response;
use hanse_audit::context::AuditContext;
use hanse_auth::authn::Identity;
use hanse_auth::authn::browser::{session_from_key, sign_in_link};
use hanse_auth::authn::cookie::{CookieDecision, clear_cookie, set_cookie};
use hanse_oidc::config::Oidc;
use hanse_oidc::route::LoginRoute;
use hanse_shares::Eviction;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Maximum body size of a sign-in request.
const MAX_BODY_BYTES: usize = 16 * 1024;
/// Lifetime of a session at a gateway without a login configuration.
const DEFAULT_SESSION_TTL: Duration = Duration::from_secs(24 * 3600);
/// Error message for a link that cannot be used.
const INVALID_LINK: &str =
    "the sign-in link is invalid, was already used or has expired; get a new one with `hanse ui`";

/// Body of a sign-in request, apart from the password. It deliberately does not implement `Debug`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignIn {
    username: Option<String>,
    access_key: Option<String>,
    code: Option<String>,
}

/// A request to `/auth/session`.
struct SessionRequest {
    state: Arc<GatewayState>,
    audit: Arc<AuditContext>,
    head: Parts,
    eviction: Eviction,
}

fn forbidden(message: &str) -> Box<Status> {
    Box::new(Status::new(Reason::Forbidden, message))
}

/// Replaces a 401, which has no reason, with a 403 that a sign-in form can show.
fn explain(status: Box<Status>, message: &str) -> Box<Status> {
    match status.reason {
        Reason::Unauthorized => forbidden(message),
        _ => status,
    }
}

fn no_store(mut response: Response) -> Response {
    let value = HeaderValue::from_static("no-store");
    response.headers_mut().insert(CACHE_CONTROL, value);
    response
}

/// Handles `/auth/session`. It has the limits of a login endpoint, but is served even if login is disabled.
pub(crate) async fn serve(State(state): State<Arc<GatewayState>>, mut request: Request) -> Result<Response, ApiError> {
    let Observed { audit, .. } = take(request.extensions_mut())?;
    let login = admit_login(&state, audit.source, request).await?;
    let _share = login.share;

    let method = login.head.method.clone();
    let request = SessionRequest {
        state: Arc::clone(&state),
        audit: Arc::clone(&audit),
        head: login.head,
        eviction: login.eviction,
    };
    let work = match method {
        Method::POST => request.sign_in(login.body).boxed(),
        Method::DELETE => request.sign_out().boxed(),
        _ => return Err(method_not_allowed().into()),
    };
    let result = state.with_timeout(work).await;
    let response = count_rejected_login(&state, &audit, &LoginRoute::PasswordSession, result)?;
    Ok(no_store(response))
}

impl SessionRequest {
    async fn sign_in(self, body: Body) -> ApiResult<Response> {
        let bad_request = || {
            let message = "the body must be JSON with either username and password, or accessKey, or code";
            Box::new(Status::new(Reason::BadRequest, message))
        };

        // Prevents login CSRF, in which another site signs the user in to the attacker's account. A form cannot send
        // JSON, which protects browsers that report no origin.
        if self.state.browser_request(&self.head).is_cross_origin() {
            return Err(forbidden(
                "this request comes from another site; open the sign-in page directly",
            ));
        }
        let media_type = self.head.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
        if !media_type.is_some_and(|media_type| media_type.starts_with(b"application/json")) {
            return Err(bad_request());
        }

        let bytes = body::read(&self.head.headers, body, MAX_BODY_BYTES).await?;
        // The parser's error message could quote a secret.
        let sent: SignIn = hanse_api::json::from_slice(&bytes).map_err(|_| bad_request())?;

        let state = Arc::clone(&self.state);
        partition::check_login(&state)?;
        let (method, response) = match (sent.username, sent.access_key, sent.code) {
            (Some(_), None, None) => ("password", self.with_password(body::full(bytes)).await?),
            (None, Some(key), None) => ("access_key", self.with_access_key(key.trim()).await?),
            (None, None, Some(code)) => ("link", self.with_link(code.trim()).await?),
            _ => return Err(bad_request()),
        };
        state.metrics.sessions.with_label_values(&[method]).inc();
        Ok(response)
    }

    async fn with_password(self, body: Body) -> ApiResult<Response> {
        let Some(oidc) = self.state.deps.oidc.as_deref() else {
            let message = "password login is disabled; use another login method";
            return Err(Box::new(Status::new(Reason::NotFound, message)));
        };
        let request = http::Request::from_parts(self.head, body);
        serve_login(&self.state, oidc, request, LoginRoute::PasswordSession, self.audit).await
    }

    async fn with_access_key(self, key: &str) -> ApiResult<Response> {
        count_login_request(&self.state, &self.audit)?;
        let state = Arc::clone(&self.state);
        let ttl = self.session_ttl();

        state.context.authenticator.freshness().check().await?;
        let identity = state.context.authenticator.authenticate_key_text(key).await;
        let identity = identity.map_err(|status| explain(status, "the access key is invalid, expired or revoked"))?;

        let account = self.admit(&identity).await?;
        let session = session_from_key(&state.context.backend, &identity, ttl)?;
        commit(&state, &self.audit, &account, session.ops).await?;
        Ok(signed_in(&identity.principal.user, &session.secret, session.lifetime))
    }

    async fn with_link(self, code: &str) -> ApiResult<Response> {
        count_login_request(&self.state, &self.audit)?;
        let state = Arc::clone(&self.state);
        let ttl = self.session_ttl();

        let link = state.context.authenticator.authenticate_link(code).await;
        let link = link.map_err(|status| explain(status, INVALID_LINK))?;

        let account = self.admit(&link.identity).await?;
        let user = link.identity.principal.user.clone();
        let session = link.into_session(&state.context.backend, ttl)?;
        match commit(&state, &self.audit, &account, session.ops).await {
            Ok(()) => Ok(signed_in(&user, &session.secret, session.lifetime)),
            Err(ObjectError::PreconditionFailed { .. }) => Err(forbidden(INVALID_LINK)),
            Err(error) => Err(error.into()),
        }
    }

    fn session_ttl(&self) -> Duration {
        let oidc = self.state.deps.oidc.as_deref();
        oidc.map_or(DEFAULT_SESSION_TTL, Oidc::session_ttl)
    }

    /// Attributes the request to `identity`, and applies its limits. The limits of logins do not apply, so that a
    /// stolen key can neither end its user's other sessions nor keep the user from logging in.
    async fn admit(&self, identity: &Identity) -> ApiResult<Account> {
        let state = &self.state;
        let principal = &identity.principal;
        self.audit.set_user(principal, &identity.key, principal);
        let account = state
            .limiter
            .account(identity, principal, None, self.eviction.clone())
            .await?;
        admit_account(state, &account, &self.audit)?;
        Ok(account)
    }

    /// Revokes the session, if it is still valid, and removes the cookie.
    async fn sign_out(self) -> ApiResult<Response> {
        let request = self.state.browser_request(&self.head);
        if !request.is_from_ui() {
            return Err(forbidden("only the web UI can end its session"));
        }

        if let CookieDecision::Accepted(key) = request.decide() {
            count_login_request(&self.state, &self.audit)?;
            match self.state.context.authenticator.authenticate_key_text(key).await {
                Ok(identity) if identity.is_browser_session() => self.revoke(&identity).await?,
                Err(status) if status.reason != Reason::Unauthorized => return Err(status),
                Ok(_) | Err(_) => {}
            }
        }

        let mut response = response::json(StatusCode::OK, &json!({}));
        clear_cookie(response.headers_mut());
        Ok(response)
    }

    async fn revoke(&self, session: &Identity) -> ApiResult<()> {
        self.audit
            .set_user(&session.principal, &session.key, &session.principal);
        let objects = self
            .state
            .audited_context(Arc::clone(&self.audit), None)
            .backend
            .objects;
        let key = ObjectKey::new(&ACCESS_KEYS, "", &session.key);
        if let Some(stored) = objects.get(&key).await? {
            let expected = stored.revision;
            objects.commit(vec![Op::Delete { key, expected }]).await?;
        }
        Ok(())
    }
}

/// Commits `ops` as part of the request, within the quotas of `account`.
async fn commit(
    state: &GatewayState,
    audit: &Arc<AuditContext>,
    account: &Account,
    ops: Vec<Op>,
) -> Result<(), ObjectError> {
    let quota = QuotaHook::for_account(&state.limiter, account);
    let objects = state.audited_context(Arc::clone(audit), quota).backend.objects;
    objects.commit(ops).await.map(|_revision| ())
}

fn signed_in(user: &str, key: &str, lifetime: Duration) -> Response {
    let mut response = response::json(StatusCode::OK, &json!({ "user": user }));
    set_cookie(response.headers_mut(), key, lifetime);
    response
}

/// Handles `/auth/session/link`.
pub(crate) async fn link(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    method: Method,
) -> Result<Response, ApiError> {
    if method != Method::POST {
        return Err(method_not_allowed().into());
    }

    let link = sign_in_link(&state.context.backend, &caller.identity)?;
    let ops = link.ops;
    let store = async {
        let committed = commit(&state, &caller.audit, &caller.account, ops).await;
        committed.map_err(Box::<Status>::from)
    };
    state.with_timeout(store.boxed()).await?;

    let value = json!({ "code": link.secret, "expiresInSeconds": link.lifetime.as_secs() });
    Ok(no_store(response::json(StatusCode::OK, &value)))
}
