//! Provider-initiated logout, sent directly (OpenID Connect Back-Channel Logout 1.0) or through the user's browser
//! (Front-Channel Logout 1.0).

use crate::handler::LoginHandler;
use crate::pages;
use crate::relying_party::logout_token::LogoutClaims;
use crate::relying_party::provider::Provider;
use crate::relying_party::provisioning::OneTimeToken;
use crate::relying_party::sessions::{LogoutTarget, end_sessions, is_active_session, session_name};
use ::http::StatusCode;
use ::http::header::{CACHE_CONTROL, HeaderValue};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{self, Response};
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authn::id_token::ProviderError;
use hanse_state::objects::ObjectError;
use serde_json::json;

/// Builds the response of Back-Channel Logout section 2.8: empty on success, and 400 with the reason on any failure.
fn logout_response(outcome: Result<(), String>) -> Response {
    let mut response = match outcome {
        Ok(()) => Response::new(body::empty()),
        Err(reason) => {
            let value = json!({ "error": "invalid_request", "error_description": reason });
            response::json(StatusCode::BAD_REQUEST, &value)
        }
    };
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().insert(CACHE_CONTROL, no_store);
    response
}

/// Returns the value of a parameter that occurs exactly once.
fn single_param<'a>(query: &'a Query, name: &str) -> Option<&'a str> {
    query.non_empty(name).filter(|_| query.all(name).count() == 1)
}

impl LoginHandler<'_> {
    /// Handles a back-channel logout request.
    pub(crate) async fn back_channel_logout(&self, provider: &Provider, form: &[u8]) -> Response {
        let form = std::str::from_utf8(form).ok().and_then(|form| Query::parse(form).ok());
        let token = form.as_ref().and_then(|form| single_param(form, "logout_token"));
        let Some(token) = token else {
            return logout_response(Err("the body must be a form with one logout_token".into()));
        };

        let claims = match provider.verify_logout_token(token).await {
            Ok(claims) => claims,
            Err(ProviderError::Refused(reason) | ProviderError::Unreachable(reason)) => {
                return logout_response(Err(reason));
            }
        };

        let id = &provider.settings.id;
        match self.log_out(id, &claims).await {
            Ok(()) => logout_response(Ok(())),
            Err(status) => {
                tracing::warn!(provider = id, error = status.message, "back-channel logout failed");
                logout_response(Err(status.message))
            }
        }
    }

    async fn log_out(&self, provider: &str, claims: &LogoutClaims) -> ApiResult<()> {
        let used = OneTimeToken {
            id: &claims.id,
            expires: claims.expires,
        };
        let existing = self.backend.objects.get(&used.key()).await?;
        if existing.is_some() {
            let reason = "the logout token was used already (jti)";
            return Err(Box::new(Status::new(Reason::BadRequest, reason)));
        }
        self.end_sessions(provider, &claims.target).await?;
        // Mark the token as used last, so that a provider that got no response can retry it.
        match self.backend.objects.commit(vec![used.consume_op(self.backend)?]).await {
            // A concurrent request with the same token has already done this.
            Ok(_) | Err(ObjectError::PreconditionFailed { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn end_sessions(&self, provider: &str, target: &LogoutTarget) -> ApiResult<()> {
        let revoked = end_sessions(self.backend, target).await?;
        tracing::info!(provider, revoked, "the identity provider ended sessions");
        Ok(())
    }

    /// Handles a front-channel logout, which the provider's page requests in a frame.
    ///
    /// The request is unsigned. It takes effect only for an active session, whose ID only the provider and its clients
    /// know. An unknown session gets the same response.
    pub(crate) async fn front_channel_logout(&self, provider: &Provider, query: &Query) -> ApiResult<Response> {
        let issuer = &provider.settings.issuer;
        let iss = single_param(query, "iss");
        let sid = single_param(query, "sid");
        let (Some(iss), Some(sid)) = (iss, sid) else {
            let reason =
                "a logout needs iss and sid: the provider has to send both (frontchannel_logout_session_required)";
            return Err(Box::new(Status::new(Reason::BadRequest, reason)));
        };
        if iss != issuer {
            let reason = "the logout request is from a different identity provider";
            return Err(Box::new(Status::new(Reason::BadRequest, reason)));
        }

        let session = session_name(issuer, sid);
        if is_active_session(self.backend, &session).await? {
            let target = LogoutTarget {
                session,
                ..LogoutTarget::default()
            };
            self.end_sessions(&provider.settings.id, &target).await?;
        }
        Ok(pages::logged_out_page(&provider.origin()))
    }
}
