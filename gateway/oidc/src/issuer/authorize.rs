//! The authorization endpoint: validates a client's request, and redirects the user back to the client.

use super::clients::find_client;
use super::{OFFLINE_ACCESS_SCOPE, SCOPES, parse_parameters, user_facing_error};
use crate::error::{LoginError, sealing_failed};
use crate::handler::LoginHandler;
use crate::pages::{self, LoginPurpose};
use crate::pkce::is_challenge;
use crate::sealed::{AuthorizationCode, AuthorizationRequest};
use hanse_api::Timestamp;
use hanse_api::access::OidcClientSpec;
use hanse_apiserver::body::Response;
use hanse_apiserver::query::Query;
use hanse_auth::authn::keys::AuthenticatedUser;
use hanse_auth::sealed::{Sealed, seal};
use openidconnect::url::Url;
use std::time::Duration;

/// Maximum lengths of `state` and `nonce`, which the user's browser stores in a cookie.
const MAX_STATE_LEN: usize = 1024;
const MAX_NONCE_LEN: usize = 256;
/// Maximum length of a sealed authorization request, so that it fits in a cookie together with the login attempt.
const MAX_SEALED_REQUEST_LEN: usize = 2600;
/// Parameters that are supported or explicitly rejected. Each may occur only once.
const PARAMETERS: [&str; 15] = [
    "client_id",
    "redirect_uri",
    "response_type",
    "response_mode",
    "scope",
    "state",
    "nonce",
    "prompt",
    "max_age",
    "code_challenge",
    "code_challenge_method",
    "request",
    "request_uri",
    "registration",
    "claims",
];

/// Maximum time by which the provider's clock may be behind.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// Provider error codes that are forwarded to the client (RFC 6749, section 4.1.2.1; OpenID Connect Core, section
/// 3.1.2.6).
const FORWARDED_ERRORS: [&str; 6] = [
    "access_denied",
    "account_selection_required",
    "consent_required",
    "interaction_required",
    "login_required",
    "temporarily_unavailable",
];

/// Error code and description that the client receives instead of a code.
type AuthorizeError = (&'static str, &'static str);

/// Details of a user's authentication, as reported by the provider.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuthenticationDetails {
    /// Time at which the user last authenticated.
    pub(crate) auth_time: Option<Timestamp>,
    /// The user's email address, if the provider has verified it.
    pub(crate) verified_email: String,
}

/// Returns true if the user authenticated as recently as the client requires. Only the provider's `auth_time` counts as
/// evidence.
fn is_recent_login(request: &AuthorizationRequest, auth_time: Option<Timestamp>, now: Timestamp) -> bool {
    let at = |at: Timestamp| at.plus(MAX_CLOCK_SKEW);
    // The request was made one `TTL` before its expiry.
    let after_request = |time| at(time).plus(AuthorizationRequest::TTL) >= request.expires;
    let within_max_age = |age: u64| auth_time.is_some_and(|time| at(time).plus(Duration::from_secs(age)) >= now);
    (!request.force_login || auth_time.is_some_and(after_request)) && request.max_age.is_none_or(within_max_age)
}

/// Validates an authorization request whose redirect URI has already been checked.
fn validate_request(
    query: &Query,
    client: &str,
    uid: &str,
    redirect: &str,
    expires: Timestamp,
) -> Result<AuthorizationRequest, AuthorizeError> {
    let param = |name| query.non_empty(name);
    for (name, error) in [
        ("request", "request_not_supported"),
        ("request_uri", "request_uri_not_supported"),
        ("registration", "registration_not_supported"),
    ] {
        if param(name).is_some() {
            return Err((error, "send each parameter directly in the request"));
        }
    }

    if param("response_type") != Some("code") {
        return Err(("unsupported_response_type", "only the code flow is supported"));
    }
    if param("response_mode").is_some_and(|mode| mode != "query") {
        return Err(("invalid_request", "response_mode: only query is supported"));
    }

    let requested: Vec<&str> = param("scope").unwrap_or_default().split(' ').collect();
    if !requested.contains(&"openid") {
        return Err(("invalid_scope", "scope: must include openid"));
    }

    if param("code_challenge_method") != Some("S256") {
        return Err(("invalid_request", "code_challenge_method: PKCE with S256 is required"));
    }
    let challenge = param("code_challenge").unwrap_or_default();
    if !is_challenge(challenge) {
        return Err(("invalid_request", "code_challenge: must be a SHA-256 in base64url"));
    }

    let prompts: Vec<&str> = param("prompt").unwrap_or_default().split(' ').collect();
    if prompts.contains(&"none") {
        return Err((
            "login_required",
            "prompt=none is not supported: every login goes through the identity provider",
        ));
    }

    let max_age = match param("max_age").map(str::parse::<u32>) {
        None => None,
        Some(Ok(seconds)) => Some(u64::from(seconds)),
        Some(Err(_)) => return Err(("invalid_request", "max_age: must be a number of seconds")),
    };

    let state = param("state").unwrap_or_default();
    let nonce = param("nonce").unwrap_or_default();
    if !is_printable(state, MAX_STATE_LEN) || !is_printable(nonce, MAX_NONCE_LEN) {
        return Err((
            "invalid_request",
            "state, nonce: must be visible ASCII, of at most 1024 and 256 characters",
        ));
    }

    // Unknown scopes are ignored (OpenID Connect Core, section 3.1.2.1).
    let scopes = SCOPES.iter().filter(|scope| requested.contains(scope));
    Ok(AuthorizationRequest {
        client: client.to_owned(),
        client_uid: uid.to_owned(),
        redirect: redirect.to_owned(),
        scopes: scopes.map(|scope| (*scope).to_owned()).collect(),
        state: state.to_owned(),
        nonce: nonce.to_owned(),
        challenge: challenge.to_owned(),
        force_login: prompts.contains(&"login"),
        max_age,
        expires,
    })
}

/// Returns true if `text` has at most `max_len` characters, all of them printable ASCII.
fn is_printable(text: &str, max_len: usize) -> bool {
    text.len() <= max_len && text.bytes().all(|byte| (0x20..0x7f).contains(&byte))
}

/// Returns the requested redirect URI if it is registered for the client.
fn registered_redirect<'a>(spec: &OidcClientSpec, query: &'a Query) -> Option<&'a str> {
    let requested = query.non_empty("redirect_uri")?;
    spec.redirect_uris
        .iter()
        .any(|known| known == requested)
        .then_some(requested)
}

impl LoginHandler<'_> {
    /// Handles an authorization request. It never redirects before the redirect URI has been validated.
    pub(super) async fn authorize(&self, text: &str) -> Result<Response, LoginError> {
        let query = parse_parameters(text, &PARAMETERS).map_err(user_facing_error)?;
        let id = query.non_empty("client_id").unwrap_or_default();
        let unknown = || {
            user_facing_error(format!(
                "{id:?} is not a registered client: an administrator must create it"
            ))
        };
        let client = find_client(self.backend, id).await?.ok_or_else(unknown)?;

        let redirect = registered_redirect(&client.spec, &query).ok_or_else(|| {
            user_facing_error(format!(
                "the redirect URI does not exactly match any of the redirectURIs of the client {id:?}"
            ))
        })?;

        let rng = self.backend.rng.as_ref();
        let now = self.backend.clock.wall();
        let state = query.non_empty("state").unwrap_or_default();
        let expires = now.plus(AuthorizationRequest::TTL);
        let request = match validate_request(&query, id, &client.metadata.uid, redirect, expires) {
            Ok(request) => request,
            Err((error, description)) => {
                let params = [("error", error), ("error_description", description)];
                return self.redirect_to_client(redirect, &params, state);
            }
        };

        let sealed = seal(&self.oidc.sealer, rng, &request).ok_or_else(sealing_failed)?;
        if sealed.len() > MAX_SEALED_REQUEST_LEN {
            let params = [
                ("error", "invalid_request"),
                ("error_description", "state: is too long"),
            ];
            return self.redirect_to_client(redirect, &params, "");
        }

        let suffix = format!("?client={sealed}");
        let has_passwords = self.has_passwords().await;
        if !has_passwords && let [only] = self.oidc.enabled_providers().as_slice() {
            let base = &self.oidc.external_url;
            let provider = &only.settings.id;
            return Ok(pages::redirect(&format!("{base}/auth/{provider}/login{suffix}")));
        }

        let name = if client.spec.name.is_empty() {
            id
        } else {
            client.spec.name.as_str()
        };
        Ok(self.render_login_methods(&suffix, LoginPurpose::Client(name), has_passwords))
    }

    /// Checks that the client and its redirect URI are still registered. They may have changed since the request.
    async fn check_client_unchanged(&self, request: &AuthorizationRequest) -> Result<(), LoginError> {
        let client = find_client(self.backend, &request.client).await?;
        let same = client.filter(|client| client.metadata.uid == request.client_uid);
        if same.is_some_and(|client| client.spec.redirect_uris.contains(&request.redirect)) {
            return Ok(());
        }
        let description = format!(
            "the client {:?} was deleted, or its redirect URI has changed",
            request.client
        );
        Err(user_facing_error(description))
    }

    /// Redirects to the client with an error, after the provider did not log the user in.
    pub(crate) async fn redirect_with_error(
        &self,
        request: &AuthorizationRequest,
        error: &str,
    ) -> Result<Response, LoginError> {
        self.check_client_unchanged(request).await?;
        let error = FORWARDED_ERRORS
            .iter()
            .find(|known| **known == error)
            .unwrap_or(&"access_denied");
        let params = [
            ("error", *error),
            ("error_description", "the identity provider did not log the user in"),
        ];
        self.redirect_to_client(&request.redirect, &params, &request.state)
    }

    /// Redirects a logged-in user to the client with an authorization code.
    pub(crate) async fn redirect_with_code(
        &self,
        request: AuthorizationRequest,
        logged_in: AuthenticatedUser,
        details: AuthenticationDetails,
    ) -> Result<Response, LoginError> {
        self.check_client_unchanged(&request).await?;

        let rng = self.backend.rng.as_ref();
        let now = self.backend.clock.wall();
        if !is_recent_login(&request, details.auth_time, now) {
            let description = "the identity provider did not confirm that the user logged in as recently as requested";
            let params = [("error", "login_required"), ("error_description", description)];
            return self.redirect_to_client(&request.redirect, &params, &request.state);
        }

        let redirect = request.redirect.clone();
        let state = request.state.clone();
        let code = AuthorizationCode {
            id: rng.uuid(),
            auth_time: details.auth_time,
            request,
            user: logged_in.user,
            uid: logged_in.uid,
            session: logged_in.session,
            verified_email: details.verified_email,
            removal_secret: self.removal_secret().await?,
            expires: now.plus(AuthorizationCode::TTL),
        };

        let sealed = seal(&self.oidc.sealer, rng, &code).ok_or_else(sealing_failed)?;
        self.redirect_to_client(&redirect, &[("code", &sealed)], &state)
    }

    /// Redirects to the client with `params`, and adds the issuer (RFC 9207).
    fn redirect_to_client(&self, redirect: &str, params: &[(&str, &str)], state: &str) -> Result<Response, LoginError> {
        let mut url = Url::parse(redirect).map_err(|_| sealing_failed())?;
        {
            let mut pairs = url.query_pairs_mut();
            pairs.extend_pairs(params);
            if !state.is_empty() {
                pairs.append_pair("state", state);
            }
            pairs.append_pair("iss", &self.issuer_url());
        }
        Ok(pages::redirect(url.as_str()))
    }
}

/// Returns true if the scopes allow a refresh token.
pub(super) fn allows_refresh(scopes: &[String]) -> bool {
    scopes.iter().any(|scope| scope == OFFLINE_ACCESS_SCOPE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_QUERY: &str = "response_type=code&scope=openid%20groups%20other&state=s&nonce=n&code_challenge_method=S256\
                        &code_challenge=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

    fn parse_query(text: &str) -> Result<AuthorizationRequest, AuthorizeError> {
        validate_request(
            &Query::parse(text).unwrap(),
            "c",
            "u",
            "https://a/cb",
            Timestamp::from_millis(1),
        )
    }

    #[test]
    fn only_the_code_flow_with_pkce_is_accepted() {
        let good = parse_query(VALID_QUERY).unwrap();
        assert_eq!(
            (good.state.as_str(), good.nonce.as_str(), good.force_login),
            ("s", "n", false)
        );
        assert_eq!(good.scopes, ["openid", "groups"]);
        for suffix in ["&prompt=login", "&prompt=consent%20login"] {
            assert!(
                parse_query(&format!("{VALID_QUERY}{suffix}")).unwrap().force_login,
                "{suffix}"
            );
        }
        assert_eq!(
            parse_query(&format!("{VALID_QUERY}&max_age=60")).unwrap().max_age,
            Some(60)
        );
        let long = format!("state={}", "s".repeat(MAX_STATE_LEN + 1));
        for (from, to, error) in [
            ("response_type=code", "response_type=token", "unsupported_response_type"),
            (
                "response_type=code",
                "response_type=code%20id_token",
                "unsupported_response_type",
            ),
            ("response_type=code&", "", "unsupported_response_type"),
            ("scope=openid%20groups", "scope=groups", "invalid_scope"),
            ("=S256", "=plain", "invalid_request"),
            ("&code_challenge_method=S256", "", "invalid_request"),
            ("code_challenge=A", "code_challenge=", "invalid_request"),
            ("code_challenge=A", "x=", "invalid_request"),
            ("state=s", &long, "invalid_request"),
            ("state=s", "state=%0d%0a", "invalid_request"),
            ("state=s", "response_mode=fragment", "invalid_request"),
            ("state=s", "prompt=none", "login_required"),
            ("state=s", "max_age=-1", "invalid_request"),
            ("state=s", "request=x", "request_not_supported"),
            ("state=s", "request_uri=x", "request_uri_not_supported"),
        ] {
            assert_eq!(
                parse_query(&VALID_QUERY.replacen(from, to, 1)).unwrap_err().0,
                error,
                "{from} {to}"
            );
        }
    }

    #[test]
    fn login_recency_is_judged_by_provider_auth_time() {
        let asked_at = 1_000_000;
        let request = |suffix: &str| AuthorizationRequest {
            expires: Timestamp::from_millis(asked_at * 1000).plus(AuthorizationRequest::TTL),
            ..parse_query(&format!("{VALID_QUERY}{suffix}")).unwrap()
        };
        let now = Timestamp::from_millis((asked_at + 200) * 1000);
        let fresh = |suffix: &str, at: Option<i64>| {
            let at = at.map(|at| Timestamp::from_millis((asked_at + at) * 1000));
            is_recent_login(&request(suffix), at, now)
        };
        assert!(fresh("", None) && fresh("", Some(-90_000)));
        assert!(fresh("&prompt=login", Some(10)) && fresh("&prompt=login", Some(-60)));
        assert!(!fresh("&prompt=login", Some(-61)), "the provider did not prompt again");
        assert!(fresh("&max_age=100", Some(100)) && fresh("&max_age=100", Some(40)));
        assert!(!fresh("&max_age=100", Some(39)));
        assert!(
            !fresh("&prompt=login&max_age=3600", Some(-61)),
            "prompt=login must apply even with max_age"
        );
        assert!(
            !fresh("&prompt=login", None) && !fresh("&max_age=3600", None),
            "auth_time is missing"
        );
    }

    #[test]
    fn redirect_uris_are_compared_exactly() {
        let spec = OidcClientSpec {
            redirect_uris: vec!["https://a/cb".into(), "http://127.0.0.1:8000/".into()],
            ..OidcClientSpec::default()
        };
        let good =
            |uri: &str| registered_redirect(&spec, &Query::parse(&format!("redirect_uri={uri}")).unwrap()).is_some();
        assert!(good("https://a/cb") && good("https%3A%2F%2Fa%2Fcb") && good("http://127.0.0.1:8000/"));
        for bad in [
            "",
            "https://a/cb/",
            "https://a/cb?x",
            "https://A/cb",
            "https://a/cb%23",
            "https://a.evil/cb",
            "https://a:443/cb",
            "http://127.0.0.1:8001/",
            "http://127.0.0.1:8000",
            "https://a/x/../cb",
        ] {
            assert!(!good(bad), "{bad}");
        }
    }
}
