//! Client for one identity provider: cached discovery metadata, authorization code exchange, and token verification.

use super::claims::{check_second_factor, map_claims};
use super::http::{HttpError, ProviderHttpClient};
use super::logout_token::{ALGORITHMS, LogoutClaims, LogoutToken, is_logout};
use super::sessions::session_name;
use super::settings::OidcIssuer;
use crate::error::ProviderConfigError;
use crate::sealed::{LoginAttempt, PostLoginAction};
use hanse_api::Timestamp;
use hanse_api::access::RefreshToken;
use hanse_auth::authn::id_token::{ExternalUser, ProviderError};
use hanse_base::clock::SharedClock;
use openidconnect::core::{
    CoreAuthDisplay, CoreAuthPrompt, CoreAuthenticationFlow, CoreErrorResponseType, CoreGenderClaim, CoreJsonWebKey,
    CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata, CoreRevocableToken,
    CoreRevocationErrorResponse, CoreTokenIntrospectionResponse, CoreTokenType,
};
use openidconnect::url::Url;
use openidconnect::{
    AccessToken, AdditionalClaims, AuthenticationContextClass, AuthorizationCode, ClaimsVerificationError, Client,
    ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, ExtraTokenFields, IdToken,
    IdTokenClaims, IdTokenFields, IdTokenVerifier, IssuerUrl, JsonWebKeySet, Nonce, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, SignatureVerificationError, StandardErrorResponse,
    StandardTokenResponse, UserInfoClaims,
};
use openidconnect::{OAuth2TokenResponse as _, TokenResponse as _};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::str::FromStr as _;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Age after which the cached metadata is refreshed.
const METADATA_TTL: Duration = Duration::from_secs(3600);
/// Maximum age of cached metadata while the provider is unreachable. Its keys may have been revoked since.
const METADATA_MAX_STALE: Duration = Duration::from_secs(24 * 3600);
/// Minimum interval between discovery requests, so that tokens with unknown key IDs cannot overload the provider.
const MIN_DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time by which a provider's clock may be ahead.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// Scope of a refresh token that outlasts the user's session at the provider (OpenID Connect Core, section 11).
const OFFLINE_ACCESS: &str = "offline_access";
/// Maximum length in bytes of a refresh token. A longer one is not stored.
const MAX_REFRESH_TOKEN_BYTES: usize = 16 * 1024;
/// Upper bound of the lifetime that a provider states for a refresh token, so that its expiry is a valid date.
const MAX_STATED_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// All claims other than the standard ones.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ExtraClaims(Map<String, Value>);

impl AdditionalClaims for ExtraClaims {}

/// The lifetime in seconds of a refresh token, under the names that Keycloak and Entra ID use. No standard has one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RefreshLifetime {
    refresh_expires_in: Value,
    refresh_token_expires_in: Value,
}

impl ExtraTokenFields for RefreshLifetime {}

impl RefreshLifetime {
    /// Returns the lifetime, if it is stated. Keycloak sends 0 for a token without one.
    fn get(&self) -> Option<Duration> {
        let seconds = self
            .refresh_expires_in
            .as_u64()
            .or(self.refresh_token_expires_in.as_u64());
        seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs)
    }
}

pub(super) type ProviderIdToken =
    IdToken<ExtraClaims, CoreGenderClaim, CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm>;
pub(super) type ProviderTokenResponse = StandardTokenResponse<
    IdTokenFields<
        ExtraClaims,
        RefreshLifetime,
        CoreGenderClaim,
        CoreJweContentEncryptionAlgorithm,
        CoreJwsSigningAlgorithm,
    >,
    CoreTokenType,
>;
pub(crate) type OidcClient = Client<
    ExtraClaims,
    CoreAuthDisplay,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJsonWebKey,
    CoreAuthPrompt,
    StandardErrorResponse<CoreErrorResponseType>,
    ProviderTokenResponse,
    CoreTokenIntrospectionResponse,
    CoreRevocableToken,
    CoreRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// Client for one identity provider.
pub(crate) struct Provider {
    pub(crate) settings: OidcIssuer,
    secret: Option<ClientSecret>,
    pub(crate) issuer: IssuerUrl,
    pub(crate) redirect: RedirectUrl,
    pub(crate) http: ProviderHttpClient,
    pub(crate) clock: SharedClock,
    cached: RwLock<Option<Arc<CachedMetadata>>>,
    /// Time of the last discovery attempt. The lock is held during discovery.
    last_discovery: tokio::sync::Mutex<Option<Duration>>,
}

/// Discovery metadata and the monotonic time at which it was fetched.
pub(crate) struct CachedMetadata {
    pub(crate) metadata: CoreProviderMetadata,
    pub(crate) fetched_at: Duration,
}

impl Provider {
    pub(crate) fn new(
        settings: OidcIssuer,
        secret: Option<String>,
        ca: Option<&str>,
        external_url: &str,
        clock: SharedClock,
    ) -> Result<Self, ProviderConfigError> {
        let invalid = |invalid: String| ProviderConfigError {
            id: settings.id.clone(),
            reason: invalid,
        };
        let callback = format!("{external_url}/auth/{}/callback", settings.id);
        Ok(Self {
            issuer: IssuerUrl::new(settings.issuer.clone()).map_err(|e| invalid(format!("issuer: {e}")))?,
            redirect: RedirectUrl::new(callback).map_err(|e| invalid(format!("external_url: {e}")))?,
            http: ProviderHttpClient::new(&settings.id, ca, Arc::clone(&clock))?,
            secret: secret.map(ClientSecret::new),
            clock,
            cached: RwLock::default(),
            last_discovery: tokio::sync::Mutex::default(),
            settings,
        })
    }

    /// Returns the scopes to request in addition to `openid`. Providers such as Keycloak reject a request with a scope
    /// that they do not know, so the optional ones must be listed in the metadata.
    pub(crate) fn scopes(&self, metadata: &CoreProviderMetadata) -> Vec<Scope> {
        if let Some(scopes) = &self.settings.scopes {
            return scopes.iter().cloned().map(Scope::new).collect();
        }
        let scope = |name: &str| Scope::new(name.to_owned());
        let is_listed = |scope: &Scope| metadata.scopes_supported().is_some_and(|listed| listed.contains(scope));
        let optional = ["groups", OFFLINE_ACCESS].map(scope).into_iter().filter(is_listed);
        ["profile", "email"].map(scope).into_iter().chain(optional).collect()
    }

    /// Returns the URL of the discovery document.
    pub(crate) fn discovery_url(&self) -> String {
        let issuer = self.settings.issuer.trim_end_matches('/');
        format!("{issuer}/.well-known/openid-configuration")
    }

    /// Returns the authorization URL to redirect the browser to.
    pub(crate) async fn authorization_url(&self, attempt: &LoginAttempt) -> Result<Url, ProviderError> {
        let discovered = self.metadata().await?;
        let client = self.client(&discovered);

        let verifier = PkceCodeVerifier::new(attempt.verifier.clone());
        let state = attempt.state.clone();
        let nonce = attempt.nonce.clone();
        let mut request = client
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                || CsrfToken::new(state),
                || Nonce::new(nonce),
            )
            .add_scopes(self.scopes(&discovered.metadata))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&verifier));

        for value in &self.settings.required_acr {
            request = request.add_auth_context_value(AuthenticationContextClass::new(value.clone()));
        }
        if let PostLoginAction::Client(authorization) = &attempt.action {
            if authorization.force_login {
                request = request.add_prompt(CoreAuthPrompt::Login);
            }
            // With `max_age`, the provider must include `auth_time` in the ID token.
            let age = authorization.max_age.or(authorization.force_login.then_some(0));
            if let Some(age) = age {
                request = request.set_max_age(Duration::from_secs(age));
            }
        }
        let (url, _state, _nonce) = request.url();
        Ok(url)
    }

    /// Exchanges an authorization code and returns the verified user, with the refresh token that revalidates it.
    pub(crate) async fn exchange_code(
        &self,
        attempt: &LoginAttempt,
        code: &str,
    ) -> Result<(ExternalUser, Option<RefreshToken>), ProviderError> {
        let discovered = self.metadata().await?;
        let client = self.client(&discovered);
        let request = client
            .exchange_code(AuthorizationCode::new(code.to_owned()))
            .map_err(|_| self.rejection("has no token endpoint"))?
            .set_pkce_verifier(PkceCodeVerifier::new(attempt.verifier.clone()));
        let response = request
            .request_async(&self.http)
            .await
            .map_err(|e| self.exchange_error(e))?;

        let token = response.id_token().ok_or_else(|| self.rejection("sent no ID token"))?;
        let signed = self
            .verify_id_token(token, &self.settings.client_id, Some(&attempt.nonce))
            .await?;

        let mut claims = flatten_claims(&signed)?;
        if let Some(party) = claims.get("azp").and_then(Value::as_str)
            && party != self.settings.client_id
        {
            return Err(self.rejection(&format!(
                "issued a token for {party:?} (azp), not for this installation"
            )));
        }

        self.add_user_info(&client, response.access_token(), &mut claims)
            .await?;
        let user = self.external_user(&signed, &claims)?;
        Ok((user, self.offline_token(&discovered.metadata, &response)?))
    }

    /// Returns the refresh token of a login that requests offline access, and rejects such a login if it has none. Any
    /// other token ends with the user's session at the provider, which would look like the removal of the account.
    fn offline_token(
        &self,
        metadata: &CoreProviderMetadata,
        response: &ProviderTokenResponse,
    ) -> Result<Option<RefreshToken>, ProviderError> {
        let has_offline_access = |scopes: &Vec<Scope>| scopes.iter().any(|scope| scope.as_str() == OFFLINE_ACCESS);
        if !has_offline_access(&self.scopes(metadata)) {
            return Ok(None);
        }

        // Entra ID omits the scope from its response although it has granted it, and states no lifetime.
        let is_granted = response.scopes().is_none_or(has_offline_access);
        let token = self.refresh_token(response);
        let token = token.filter(|token| is_granted || token.expires.is_none());

        // The request passes through the browser, so a user can remove the scope to avoid the revalidation.
        if token.is_none() {
            return Err(self.rejection(
                "did not grant offline_access, which this installation requires: log in again and allow it. If that \
                 fails, an administrator must allow refresh tokens there, or list the other scopes in the setting \
                 `scopes`",
            ));
        }
        Ok(token)
    }

    /// Returns the refresh token in a response.
    pub(super) fn refresh_token(&self, response: &ProviderTokenResponse) -> Option<RefreshToken> {
        let secret = response.refresh_token()?.secret();
        let lifetime = response.extra_fields().extra_fields().get();
        (1..=MAX_REFRESH_TOKEN_BYTES)
            .contains(&secret.len())
            .then(|| RefreshToken {
                secret: secret.clone(),
                expires: lifetime.map(|lifetime| self.clock.wall().plus(lifetime.min(MAX_STATED_LIFETIME))),
            })
    }

    /// Maps claims to a user. The second factor, the session ID and times are taken only from the signed token.
    fn external_user(
        &self,
        signed: &IdTokenClaims<ExtraClaims, CoreGenderClaim>,
        claims: &Map<String, Value>,
    ) -> Result<ExternalUser, ProviderError> {
        check_second_factor(&self.settings, &flatten_claims(signed)?)?;

        let sid = signed.additional_claims().0.get("sid").and_then(Value::as_str);
        let sid = sid.filter(|sid| !sid.is_empty());
        Ok(ExternalUser {
            session: sid
                .map(|sid| session_name(&self.settings.issuer, sid))
                .unwrap_or_default(),
            issued: Timestamp::from_millis(signed.issue_time().timestamp_millis()),
            auth_time: signed
                .auth_time()
                .map(|at| Timestamp::from_millis(at.timestamp_millis())),
            ..map_claims(&self.settings, claims)?
        })
    }

    /// Verifies a logout token from this provider and returns its claims.
    pub(crate) async fn verify_logout_token(&self, token: &str) -> Result<LogoutClaims, ProviderError> {
        let invalid = |reason: &str| {
            tracing::warn!(provider = self.settings.id, reason, "invalid logout token");
            ProviderError::Refused(format!("the logout token is invalid: {reason}"))
        };
        let token = LogoutToken::parse(token).map_err(invalid)?;

        let now = self.clock.wall();
        // Check the claims before the signature, so that irrelevant tokens cause no key refresh.
        let claims = token.validate(&self.settings.issuer, &self.settings.client_id, now);
        let claims = claims.map_err(invalid)?;

        let discovered = self.metadata().await?;
        if token.is_signed_by(discovered.metadata.jwks()) {
            return Ok(claims);
        }

        // The provider may have rotated its keys.
        let refreshed = self.refresh_metadata(discovered.fetched_at).await?;
        if token.is_signed_by(refreshed.metadata.jwks()) {
            return Ok(claims);
        }
        Err(invalid("it is not signed by any of the provider's keys"))
    }

    /// Returns the origin of the provider's pages.
    pub(crate) fn origin(&self) -> String {
        self.issuer.url().origin().ascii_serialization()
    }

    /// Merges in the claims from the UserInfo endpoint, which is where many providers report groups. ID token claims
    /// take precedence.
    pub(super) async fn add_user_info(
        &self,
        client: &OidcClient,
        token: &AccessToken,
        claims: &mut Map<String, Value>,
    ) -> Result<(), ProviderError> {
        let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
        let subject = openidconnect::SubjectIdentifier::new(subject.to_owned());
        let Ok(request) = client.user_info(token.clone(), Some(subject)) else {
            return Ok(());
        };

        let info: UserInfoClaims<ExtraClaims, CoreGenderClaim> =
            request.request_async(&self.http).await.map_err(|e| {
                self.rejection(&format!(
                    "returned no user info: {}",
                    hanse_base::supervisor::error_chain(&e)
                ))
            })?;

        if let Ok(Value::Object(info)) = serde_json::to_value(&info) {
            for (name, value) in info {
                claims.entry(name).or_insert(value);
            }
        }
        Ok(())
    }

    /// Verifies an ID token presented as API credentials. Returns its user and expiry time.
    pub(crate) async fn verify_bearer(&self, token: &str) -> Result<(ExternalUser, Timestamp), ProviderError> {
        let token = ProviderIdToken::from_str(token).map_err(|_| ProviderError::Refused("not an ID token".into()))?;
        let mut last_error = ProviderError::Refused("no audience is configured".into());
        for audience in &self.settings.api_audiences {
            match self.verify_id_token(&token, audience, None).await {
                Ok(claims) => {
                    let expires = Timestamp::from_millis(claims.expiration().timestamp_millis());
                    return Ok((self.external_user(&claims, &flatten_claims(&claims)?)?, expires));
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Verifies the signature, issuer, audience and times of an ID token, and its nonce if one is expected.
    pub(super) async fn verify_id_token(
        &self,
        token: &ProviderIdToken,
        audience: &str,
        nonce: Option<&str>,
    ) -> Result<IdTokenClaims<ExtraClaims, CoreGenderClaim>, ProviderError> {
        let discovered = self.metadata().await?;
        let check =
            |discovered: &CachedMetadata| self.verify_with_keys(token, discovered.metadata.jwks(), audience, nonce);
        match check(&discovered) {
            Ok(claims) => Ok(claims),
            // The provider may have rotated its keys since they were cached. Refresh them and retry once.
            Err(ClaimsVerificationError::SignatureVerification(
                SignatureVerificationError::NoMatchingKey | SignatureVerificationError::CryptoError(_),
            )) => {
                let refreshed = self.refresh_metadata(discovered.fetched_at).await?;
                check(&refreshed).map_err(|e| self.invalid_token_error(&e))
            }
            Err(error) => Err(self.invalid_token_error(&error)),
        }
    }

    fn verify_with_keys(
        &self,
        token: &ProviderIdToken,
        keys: &JsonWebKeySet<CoreJsonWebKey>,
        audience: &str,
        nonce: Option<&str>,
    ) -> Result<IdTokenClaims<ExtraClaims, CoreGenderClaim>, ClaimsVerificationError> {
        let now = self.clock.wall();
        let latest = now.plus(MAX_CLOCK_SKEW).as_millis();
        let time = UNIX_EPOCH + Duration::from_millis(now.as_millis().unsigned_abs());
        let client = ClientId::new(audience.to_owned());
        let verifier = IdTokenVerifier::new_public_client(client, self.issuer.clone(), keys.clone())
            .set_allowed_algs(ALGORITHMS)
            .set_time_fn(move || time.into())
            .set_issue_time_verifier_fn(move |at| {
                if at.timestamp_millis() > latest {
                    Err("it was issued in the future".into())
                } else {
                    Ok(())
                }
            });

        let claims = match nonce {
            Some(nonce) => token.claims(&verifier, &Nonce::new(nonce.to_owned())),
            None => token.claims(&verifier, |_: Option<&Nonce>| Ok(())),
        }?;
        if is_logout(&claims.additional_claims().0) {
            return Err(ClaimsVerificationError::Unsupported("it is a logout token".into()));
        }

        let not_before = claims.additional_claims().0.get("nbf").and_then(Value::as_f64);
        #[expect(clippy::cast_precision_loss, reason = "milliseconds of this age fit an f64")]
        let early = not_before.is_some_and(|not_before| not_before * 1000.0 > latest as f64);
        if early {
            return Err(ClaimsVerificationError::Expired("it is not valid yet (nbf)".into()));
        }
        Ok(claims.clone())
    }

    pub(crate) fn client(&self, discovered: &CachedMetadata) -> OidcClient {
        let client = ClientId::new(self.settings.client_id.clone());
        OidcClient::from_provider_metadata(discovered.metadata.clone(), client, self.secret.clone())
            .set_redirect_uri(self.redirect.clone())
    }

    /// Returns the provider's metadata, refreshing it if it is older than [`METADATA_TTL`].
    pub(super) async fn metadata(&self) -> Result<Arc<CachedMetadata>, ProviderError> {
        let cached = self.cached.read().clone();
        let age = |cached: &CachedMetadata| self.clock.mono().saturating_sub(cached.fetched_at);
        match cached {
            Some(cached) if age(&cached) < METADATA_TTL => Ok(cached),
            Some(cached) => match self.refresh_metadata(cached.fetched_at).await {
                Err(ProviderError::Unreachable(reason)) if age(&cached) < METADATA_MAX_STALE => {
                    tracing::warn!(
                        provider = self.settings.id,
                        reason,
                        "failed to refresh the provider's keys; using the cached ones"
                    );
                    Ok(cached)
                }
                other => other,
            },
            None => self.refresh_metadata(Duration::ZERO).await,
        }
    }

    /// Fetches the provider's metadata, unless the cached copy was fetched after `newer_than`.
    async fn refresh_metadata(&self, newer_than: Duration) -> Result<Arc<CachedMetadata>, ProviderError> {
        let mut last_attempt = self.last_discovery.lock().await;
        let cached = self.cached.read().clone();
        if let Some(cached) = cached
            && cached.fetched_at > newer_than
        {
            return Ok(cached);
        }

        let now = self.clock.mono();
        if last_attempt.is_some_and(|last_attempt| now.saturating_sub(last_attempt) < MIN_DISCOVERY_INTERVAL) {
            let cached = self.cached.read().clone();
            return cached
                .filter(|cached| now.saturating_sub(cached.fetched_at) < METADATA_MAX_STALE)
                .ok_or_else(|| self.unreachable_error());
        }

        *last_attempt = Some(now);
        let metadata = CoreProviderMetadata::discover_async(self.issuer.clone(), &self.http)
            .await
            .map_err(|e| {
                let reason = hanse_base::supervisor::error_chain(&e);
                tracing::warn!(
                    provider = self.settings.id,
                    reason,
                    "identity provider discovery failed"
                );
                self.unreachable_error()
            })?;

        let cached = Arc::new(CachedMetadata {
            metadata,
            fetched_at: now,
        });
        *self.cached.write() = Some(Arc::clone(&cached));
        Ok(cached)
    }

    fn unreachable_error(&self) -> ProviderError {
        ProviderError::Unreachable(format!(
            "the identity provider {} is unreachable; try again or use another login method. Existing sessions are \
             not affected",
            self.settings.title()
        ))
    }

    fn rejection(&self, what: &str) -> ProviderError {
        ProviderError::Refused(format!("the identity provider {} {what}", self.settings.title()))
    }

    fn exchange_error(
        &self,
        error: RequestTokenError<HttpError, StandardErrorResponse<CoreErrorResponseType>>,
    ) -> ProviderError {
        match error {
            // Keycloak responds like this if the user lacks the role for offline tokens.
            RequestTokenError::ServerResponse(response) if response.error().as_ref() == "not_allowed" => self
                .rejection(
                    "does not allow you the scope offline_access: an administrator must allow it there, or list the \
                 other scopes in the setting `scopes`",
                ),
            RequestTokenError::ServerResponse(response) => {
                tracing::warn!(provider = self.settings.id, code = %response.error(), "the identity provider rejected an authorization code");
                self.rejection(
                    "rejected the authorization code, which is short-lived and valid only once: log in again",
                )
            }
            RequestTokenError::Request(error) => {
                tracing::warn!(provider = self.settings.id, %error, "failed to exchange an authorization code");
                self.unreachable_error()
            }
            // Do not include the response in the error, because it may contain tokens.
            RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
                self.rejection("returned a malformed response")
            }
        }
    }

    fn invalid_token_error(&self, error: &ClaimsVerificationError) -> ProviderError {
        let reason = hanse_base::supervisor::error_chain(error);
        tracing::warn!(provider = self.settings.id, reason, "invalid ID token");
        self.rejection(&format!("sent an invalid ID token: {reason}"))
    }
}

/// Flattens all claims into one JSON map.
pub(super) fn flatten_claims(
    claims: &IdTokenClaims<ExtraClaims, CoreGenderClaim>,
) -> Result<Map<String, Value>, ProviderError> {
    match serde_json::to_value(claims) {
        Ok(Value::Object(claims)) => Ok(claims),
        Ok(_) | Err(_) => Err(ProviderError::Refused("the claims cannot be read".into())),
    }
}
