//! Hanse as an OpenID provider for registered clients: authorization code flow with PKCE, refresh tokens, UserInfo and
//! revocation.
//!
//! Users authenticate as for any other login. Hanse keeps no browser session of its own.
//!
//! - [`authorize`]: the authorization endpoint.
//! - [`token`]: the token and revocation endpoints.
//! - [`clients`]: client authentication.
//! - [`grants`]: the stored grants, on which tokens depend.
//! - [`claims`]: the claims about a user.
//! - [`keys`]: signing keys.
//!
//! Codes, access tokens and refresh tokens are sealed, and ID tokens are signed. Anything that is single-use or
//! revocable is backed by a stored object.

mod authorize;
mod claims;
mod clients;
mod grants;
pub(crate) mod keys;
mod token;

pub(crate) use authorize::AuthenticationDetails;

use crate::error::LoginError;
use crate::handler::{LoginHandler, MAX_BODY_BYTES};
use ::http::header::{AUTHORIZATION, CACHE_CONTROL, HeaderValue, WWW_AUTHENTICATE};
use ::http::request::Parts;
use ::http::{Method, StatusCode};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authn::id_token::ProviderError;
use hanse_state::objects::{Conflict, ObjectError};
use serde_json::json;

/// Scopes that a client may request.
const SCOPES: [&str; 5] = ["openid", "profile", "email", "groups", "offline_access"];
/// Scope that requests a refresh token.
const OFFLINE_ACCESS_SCOPE: &str = "offline_access";

/// An endpoint of the OpenID provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssuerEndpoint {
    /// The discovery document.
    Discovery,
    /// The JWKS that verifies ID tokens.
    Keys,
    /// The authorization endpoint.
    Authorize,
    /// The token endpoint.
    Token,
    /// The UserInfo endpoint.
    UserInfo,
    /// The revocation endpoint.
    Revoke,
}

impl IssuerEndpoint {
    const fn allows_method(self, method: &Method) -> bool {
        match self {
            Self::Discovery | Self::Keys => matches!(*method, Method::GET),
            Self::Authorize | Self::UserInfo => matches!(*method, Method::GET | Method::POST),
            Self::Token | Self::Revoke => matches!(*method, Method::POST),
        }
    }

    /// Returns true if the endpoint writes to the store.
    pub const fn is_expensive(self) -> bool {
        matches!(self, Self::Token | Self::Revoke)
    }
}

/// Error from an OAuth endpoint.
#[derive(Debug)]
enum OAuthError {
    /// An error response as in RFC 6749, section 5.2: status code, error code and description.
    Protocol(StatusCode, &'static str, String),
    /// An API error, usually from the store.
    Status(Box<Status>),
    /// Another write came first.
    Conflict,
}

impl OAuthError {
    fn bad_request(error: &'static str, description: impl Into<String>) -> Self {
        Self::Protocol(StatusCode::BAD_REQUEST, error, description.into())
    }

    /// Returns the error for an invalid code or refresh token. It deliberately does not reveal which check failed.
    fn invalid_grant() -> Self {
        Self::bad_request(
            "invalid_grant",
            "the grant is unknown, expired or already used, or does not match the client, redirect URI or \
             verifier; log in again",
        )
    }

    fn into_response(self) -> ApiResult<Response> {
        let (code, error, description) = match self {
            Self::Protocol(code, error, description) => (code, error, description),
            Self::Status(status) => return Err(status),
            Self::Conflict => {
                let reason = "the request conflicted with concurrent changes; try again";
                return Err(Box::new(Status::new(Reason::ServiceUnavailable, reason).retry_after(1)));
            }
        };
        let mut response = no_store_json(code, &json!({ "error": error, "error_description": description }));
        if code == StatusCode::UNAUTHORIZED {
            let scheme = match error {
                "invalid_token" => "Bearer realm=\"hanse\", error=\"invalid_token\"",
                _ => "Basic realm=\"hanse\"",
            };
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
        }
        Ok(response)
    }
}

impl From<Box<Status>> for OAuthError {
    fn from(status: Box<Status>) -> Self {
        Self::Status(status)
    }
}

impl From<ObjectError> for OAuthError {
    fn from(error: ObjectError) -> Self {
        LoginError::from(error).into()
    }
}

impl Conflict for OAuthError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict)
    }
}

impl From<LoginError> for OAuthError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Status(status) => Self::Status(status),
            LoginError::Conflict => Self::Conflict,
            LoginError::Refused(ProviderError::Refused(description) | ProviderError::Unreachable(description)) => {
                Self::bad_request("invalid_grant", description)
            }
        }
    }
}

/// Builds a JSON response that must not be cached.
fn no_store_json(code: StatusCode, value: &serde_json::Value) -> Response {
    let mut response = response::json(code, value);
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("pragma", HeaderValue::from_static("no-cache"));
    response
}

/// Parses request parameters, and rejects repetitions of the known ones (RFC 6749, sections 3.1 and 3.2).
fn parse_parameters(text: &str, known: &[&str]) -> Result<Query, String> {
    let query = Query::parse(text).map_err(|status| status.message)?;
    let repeated = known.iter().find(|name| query.all(name).count() > 1);
    repeated.map_or(Ok(query), |name| Err(format!("{name} is given more than once")))
}

/// Returns the credentials in an `Authorization` header, if it has this scheme.
fn credentials_of<'a>(header: &'a HeaderValue, scheme: &str) -> Option<&'a str> {
    let (actual, credentials) = header.to_str().ok()?.split_once(' ')?;
    actual.eq_ignore_ascii_case(scheme).then(|| credentials.trim())
}

impl LoginHandler<'_> {
    /// Returns the issuer URL used in tokens.
    fn issuer_url(&self) -> String {
        format!("{}/oidc", self.oidc.external_url)
    }

    /// Handles a request to an OpenID provider endpoint.
    pub(crate) async fn handle_issuer_request(
        &self,
        endpoint: IssuerEndpoint,
        head: &Parts,
        body: Body,
    ) -> Result<Response, LoginError> {
        if !endpoint.allows_method(&head.method) {
            return Err(LoginError::Status(method_not_allowed()));
        }

        let body = body::read(&head.headers, body, MAX_BODY_BYTES).await?;
        let form = String::from_utf8_lossy(&body);

        let result = match endpoint {
            IssuerEndpoint::Authorize => {
                let params = match head.method {
                    Method::POST => &form,
                    _ => head.uri.query().unwrap_or_default(),
                };
                return self.authorize(params).await;
            }
            IssuerEndpoint::Discovery => return Ok(response::json(StatusCode::OK, &self.discovery())),
            IssuerEndpoint::Keys => return Ok(response::json(StatusCode::OK, &self.jwks().await?)),
            IssuerEndpoint::Token => self.token_endpoint(&head.headers, &form).await,
            IssuerEndpoint::Revoke => self.revoke(&head.headers, &form).await,
            IssuerEndpoint::UserInfo => self.user_info(head.headers.get(AUTHORIZATION)).await,
        };
        result.or_else(OAuthError::into_response).map_err(LoginError::Status)
    }

    /// Returns the discovery document (OpenID Connect Discovery 1.0, section 3).
    fn discovery(&self) -> serde_json::Value {
        let issuer = self.issuer_url();
        json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}/token"),
            "userinfo_endpoint": format!("{issuer}/userinfo"),
            "revocation_endpoint": format!("{issuer}/revoke"),
            "jwks_uri": format!("{issuer}/jwks"),
            "response_types_supported": ["code"],
            "response_modes_supported": ["query"],
            "grant_types_supported": ["authorization_code", "refresh_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["RS256"],
            "scopes_supported": SCOPES,
            "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post", "none"],
            "code_challenge_methods_supported": ["S256"],
            "claims_supported": claims::SUPPORTED_CLAIMS,
            "authorization_response_iss_parameter_supported": true,
            "request_parameter_supported": false,
            "request_uri_parameter_supported": false,
        })
    }
}

/// Returns an error that is shown to the user, for requests that cannot be redirected back to the client.
fn user_facing_error(description: impl Into<String>) -> LoginError {
    LoginError::Status(Box::new(Status::new(Reason::BadRequest, description)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_parameters_are_rejected() {
        let known = ["client_id", "state"];
        assert!(parse_parameters("client_id=a&state=b&other=1&other=2", &known).is_ok());
        assert!(parse_parameters("client_id=a&state=b&client_id=a", &known).is_err());
        assert!(parse_parameters("state=%zz", &known).is_err());
    }
}
