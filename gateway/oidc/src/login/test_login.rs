//! Tests an identity provider's configuration before users depend on it: automatic checks, followed by a test login by
//! the administrator that creates no session.

use crate::config::Oidc;
use crate::error::{LoginError, sealing_failed};
use crate::handler::LoginHandler;
use crate::pages;
use crate::relying_party::logout_token::ALGORITHMS;
use crate::relying_party::provider::{CachedMetadata, Provider};
use crate::relying_party::provisioning::preview_user;
use crate::sealed::{LoginAttempt, PostLoginAction, TestLoginTicket};
use ::http::header::LOCATION;
use hanse_api::access::Principal;
use hanse_api::kinds::IDENTITY_PROVIDERS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::body::Response;
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authn::id_token::{ExternalUser, ProviderError};
use hanse_auth::authz::is_admin;
use hanse_auth::sealed::{Sealed as _, open, seal};
use hanse_base::supervisor::error_chain;
use openidconnect::core::{CoreErrorResponseType, CoreProviderMetadata};
use openidconnect::url::Url;
use openidconnect::{AuthorizationCode, PkceCodeVerifier, RequestTokenError, Scope};
use serde_json::{Value, json};

/// Returns true for a request to the `test` subresource of an identity provider.
pub fn is_provider_test(info: &RequestInfo) -> bool {
    let kind = &IDENTITY_PROVIDERS;
    (info.group.as_str(), info.version.as_str()) == (kind.group, kind.version)
        && (info.resource.as_str(), info.subresource.as_str()) == (kind.plural, "test")
        && !info.name.is_empty()
}

/// Result of one check.
#[derive(Debug)]
struct Check {
    subject: &'static str,
    result: &'static str,
    message: String,
}

fn passed(subject: &'static str, message: impl Into<String>) -> Check {
    Check {
        subject,
        result: "Passed",
        message: message.into(),
    }
}

fn warning(subject: &'static str, message: impl Into<String>) -> Check {
    Check {
        subject,
        result: "Warning",
        message: message.into(),
    }
}

fn failure(subject: &'static str, message: impl Into<String>) -> Check {
    Check {
        subject,
        result: "Failed",
        message: message.into(),
    }
}

/// Tests the named provider, which may come from the configuration file or from an object. It is restricted to
/// administrators, because control of a provider allows logging in as any user.
///
/// # Errors
///
/// Returns 403 unless the caller is an administrator, or 404 if there is no such provider.
pub async fn test_provider(
    backend: &Backend,
    oidc: Option<&Oidc>,
    principal: &Principal,
    name: &str,
) -> ApiResult<Value> {
    if !is_admin(principal) {
        let message = format!(
            "only administrators can test identity providers, and user {:?} is not one",
            principal.user
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    let kind = &IDENTITY_PROVIDERS;
    let missing = || Box::new(Status::not_found(kind.group, kind.plural, name));
    let oidc = oidc.ok_or_else(missing)?;
    let provider = oidc.providers.get_uncached(backend, name).await?.ok_or_else(missing)?;

    let now = backend.clock.wall();
    let ticket = TestLoginTicket {
        provider: name.to_owned(),
        expires: now.plus(TestLoginTicket::TTL),
    };
    let sealed = seal(&oidc.sealer, backend.rng.as_ref(), &ticket).ok_or_else(sealing_failed)?;

    let mut checks = provider.run_checks(backend).await;
    let settings = &provider.settings;
    let requires_second_factor = !settings.required_acr.is_empty() || !settings.required_amr.is_empty();
    if requires_second_factor && oidc.passwords {
        let message = "a login by password needs no second factor: set gateway.password_logins = false";
        checks.push(warning("second factor", message));
    }

    let succeeded = checks.iter().all(|check| check.result != "Failed");
    let to_json = |check: &Check| json!({ "check": check.subject, "result": check.result, "message": check.message });
    let base_url = format!("{}/auth/{name}", oidc.external_url);
    Ok(json!({
        "kind": "IdentityProviderTest",
        "apiVersion": kind.api_version(),
        "metadata": { "name": name },
        "status": {
            "succeeded": succeeded,
            "checks": checks.iter().map(to_json).collect::<Vec<_>>(),
            "loginURL": format!("{base_url}/login?test={sealed}"),
            "redirectURI": format!("{base_url}/callback"),
            "backchannelLogoutURI": format!("{base_url}/backchannel-logout"),
            "frontchannelLogoutURI": format!("{base_url}/frontchannel-logout"),
        },
    }))
}

impl Provider {
    /// Runs all checks that need no user.
    async fn run_checks(&self, backend: &Backend) -> Vec<Check> {
        let mut checks = Vec::new();
        let document = match self.check_discovery(&mut checks).await {
            Ok(document) => document,
            Err(error) => {
                checks.push(error);
                return checks;
            }
        };

        let metadata = CoreProviderMetadata::discover_async(self.issuer.clone(), &self.http).await;
        let metadata = match metadata {
            Ok(metadata) => metadata,
            Err(error) => {
                let reason = format!("the provider's metadata or keys are unusable: {}", error_chain(&error));
                checks.push(failure("metadata", reason));
                return checks;
            }
        };
        let cached = CachedMetadata {
            metadata,
            fetched_at: self.clock.mono(),
        };

        checks.push(check_signatures(&cached.metadata));
        let (redirect_check, redirect) = self.check_redirect_uri(backend).await;
        checks.extend(self.check_scopes(&cached.metadata, redirect.as_ref()));
        checks.push(self.check_client(&cached).await);
        checks.push(redirect_check);
        checks.push(match &document["backchannel_logout_supported"] {
            Value::Bool(true) => passed(
                "logout",
                "the provider supports back-channel logout; register backchannelLogoutURI there to use it",
            ),
            _ => warning(
                "logout",
                "the provider does not advertise back-channel logout: sessions stay valid until they expire",
            ),
        });
        checks
    }

    /// Fetches the raw discovery document and checks its issuer.
    async fn check_discovery(&self, checks: &mut Vec<Check>) -> Result<Value, Check> {
        let issuer = &self.settings.issuer;
        let url = self.discovery_url();
        let response = self.http.get(&url).await;
        let response =
            response.map_err(|reason| failure("connection", format!("the provider cannot be reached: {reason}")))?;
        if response.status() != 200 {
            let reason = format!("{url} responded with {}: check the issuer URL", response.status());
            return Err(failure("connection", reason));
        }
        checks.push(passed("connection", format!("{url} is reachable")));

        let document: Result<Value, _> = serde_json::from_slice(response.body());
        let document = document.map_err(|error| failure("issuer", format!("{url} did not return JSON: {error}")))?;
        match document["issuer"].as_str() {
            Some(reported) if reported == issuer => {
                checks.push(passed("issuer", "the reported issuer matches the configured one"))
            }
            Some(reported) => {
                let reason = format!(
                    "the provider reports the issuer {reported:?}, but {issuer:?} is configured: they must match \
                     exactly"
                );
                return Err(failure("issuer", reason));
            }
            None => return Err(failure("issuer", format!("{url} has no issuer field"))),
        }
        Ok(document)
    }

    /// Checks the scopes against the metadata, and against the `redirect` that the provider responded to them with.
    fn check_scopes(&self, metadata: &CoreProviderMetadata, redirect: Option<&Url>) -> Option<Check> {
        let subject = "scopes";
        let requested = self.scopes(metadata);
        let names = |scopes: Vec<&Scope>| Vec::from_iter(scopes.iter().map(|scope| scope.as_str())).join(", ");
        let supported = metadata.scopes_supported();
        let is_unlisted = |scope: &&Scope| supported.is_some_and(|supported| !supported.contains(scope));
        let unlisted = names(requested.iter().filter(is_unlisted).collect());
        let requested = names(requested.iter().collect());

        let mut parameters = redirect.into_iter().flat_map(Url::query_pairs);
        if parameters.any(|(name, value)| name == "error" && value == "invalid_scope") {
            let suspects = if unlisted.is_empty() { requested } else { unlisted };
            let reason = format!(
                "the provider rejects every login with invalid_scope: allow {suspects} for this client at the \
                 provider, or change the setting `scopes`"
            );
            return Some(failure(subject, reason));
        }

        if !unlisted.is_empty() {
            let reason = format!("the provider does not list {unlisted}: groups or names may be missing");
            return Some(warning(subject, reason));
        }

        // If the provider lists no scopes, there is nothing to report.
        let message = format!("the provider supports the requested scopes: {requested}");
        supported.map(|_| passed(subject, message))
    }

    /// Checks the client credentials by exchanging an invalid code. The kind of error shows whether they were accepted.
    async fn check_client(&self, cached: &CachedMetadata) -> Check {
        let subject = "client";
        let client = self.client(cached);
        let Ok(request) = client.exchange_code(AuthorizationCode::new("hanse-test".into())) else {
            return failure(subject, "the provider has no token endpoint");
        };

        let request = request.set_pkce_verifier(PkceCodeVerifier::new("t".repeat(43)));
        match request.request_async(&self.http).await {
            Ok(_) => failure(
                subject,
                "the provider accepted a code that it never issued, so its logins cannot be trusted",
            ),
            Err(RequestTokenError::ServerResponse(rejection)) => match rejection.error() {
                CoreErrorResponseType::InvalidClient | CoreErrorResponseType::UnauthorizedClient => {
                    let reason =
                        "the provider rejected the client ID and secret: compare both with the client's registration";
                    failure(subject, reason)
                }
                CoreErrorResponseType::InvalidGrant => passed(subject, "the provider accepts the client ID and secret"),
                other => warning(
                    subject,
                    format!("cannot determine whether the provider accepts the client secret: {other}"),
                ),
            },
            Err(error) => warning(
                subject,
                format!(
                    "the token endpoint returned an unexpected response: {}",
                    error_chain(&error)
                ),
            ),
        }
    }

    /// Checks that the redirect URI is registered. With `prompt=none`, the provider must redirect without showing a
    /// page, and does so only to a registered URI. Also returns that redirect.
    async fn check_redirect_uri(&self, backend: &Backend) -> (Check, Option<Url>) {
        let subject = "redirect URI";
        let rng = backend.rng.as_ref();
        let attempt = LoginAttempt {
            id: rng.uuid(),
            provider: self.settings.id.clone(),
            state: rng.token(),
            nonce: rng.token(),
            verifier: rng.token(),
            action: PostLoginAction::ShowConfirmation,
            start_revision: 0,
            expires: backend.clock.wall(),
        };

        let callback = self.redirect.as_str();
        let authorization_url = match self.authorization_url(&attempt).await {
            Ok(authorization_url) => authorization_url,
            Err(ProviderError::Refused(reason) | ProviderError::Unreachable(reason)) => {
                return (warning(subject, reason), None);
            }
        };

        let silent_url = format!("{authorization_url}&prompt=none");
        let response = match self.http.get(&silent_url).await {
            Ok(response) => response,
            Err(reason) => {
                let reason = format!("the provider's login page cannot be reached from this server: {reason}");
                return (failure(subject, reason), None);
            }
        };

        let to = response.headers().get(LOCATION).and_then(|to| to.to_str().ok());
        let check = match to {
            Some(to) if to.starts_with(callback) => passed(subject, format!("the provider redirects to {callback}")),
            _ if response.status().is_client_error() => {
                let reason =
                    format!("the provider does not redirect back: register exactly {callback} as a redirect URI");
                failure(subject, reason)
            }
            _ => warning(
                subject,
                format!("only a test login can show whether {callback} is registered"),
            ),
        };
        (check, to.and_then(|to| Url::parse(to).ok()))
    }
}

fn check_signatures(metadata: &CoreProviderMetadata) -> Check {
    let subject = "signatures";
    let supported = metadata.id_token_signing_alg_values_supported();
    if metadata.jwks().keys().is_empty() {
        failure(subject, "the provider publishes no keys")
    } else if supported.iter().any(|algorithm| ALGORITHMS.contains(algorithm)) {
        passed(subject, "the provider uses a supported signature algorithm")
    } else {
        failure(
            subject,
            "the provider uses none of the supported signature algorithms: RS256, RS384, RS512, PS256, PS384, \
             PS512, ES256, ES384, EdDSA",
        )
    }
}

impl LoginHandler<'_> {
    /// Validates a test login ticket and returns the post-login action for it.
    pub(crate) fn start_test_login(&self, provider: &Provider, ticket: &str) -> Result<PostLoginAction, LoginError> {
        let ticket: Option<TestLoginTicket> = open(&self.oidc.sealer, self.backend.clock.wall(), ticket);
        let is_valid = ticket.is_some_and(|ticket| ticket.provider == provider.settings.id);
        let expired = || LoginError::Refused(ProviderError::Refused("this test has expired; start a new one".into()));
        is_valid.then_some(PostLoginAction::TestLogin).ok_or_else(expired)
    }

    /// Renders what the outcome of a real login would have been.
    pub(crate) async fn finish_test_login(
        &self,
        provider: &Provider,
        external_user: &ExternalUser,
        has_refresh_token: bool,
    ) -> Result<Response, LoginError> {
        let preview = preview_user(self.backend, &provider.settings, external_user).await;
        let result = match preview {
            Ok(user) => pages::TestResult::User(user),
            Err(LoginError::Refused(ProviderError::Refused(reason))) => pages::TestResult::Rejected(reason),
            Err(error) => return Err(error),
        };

        let or_default = |text: &str, other: &str| {
            if text.is_empty() {
                other.to_owned()
            } else {
                text.to_owned()
            }
        };
        let sessions = if external_user.session.is_empty() {
            "not reported: a logout at the provider ends all of the user's sessions"
        } else {
            "reported: a logout at the provider ends only the matching session"
        };

        let revalidation = if has_refresh_token {
            "possible: the user is suspended when the provider refuses the account"
        } else {
            "impossible without the scope offline_access: the user's keys outlast the account, and groups expire"
        };

        let details = [
            ("Subject", external_user.subject.clone()),
            ("Name", or_default(&external_user.display_name, "not reported")),
            ("Verified email", or_default(&external_user.email, "none")),
            ("Imported groups", or_default(&external_user.groups.join(", "), "none")),
            ("Sessions", sessions.to_owned()),
            ("Revalidation", revalidation.to_owned()),
        ];
        Ok(pages::test_result_page(provider.settings.title(), &result, &details))
    }
}
