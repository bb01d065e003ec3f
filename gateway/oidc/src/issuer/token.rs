//! The token endpoint, which redeems single-use authorization codes and refresh tokens, and the revocation endpoint.

use super::authorize::allows_refresh;
use super::claims::current_claims;
use super::clients::{authenticate_client, owned_by, require_client_unchanged};
use super::grants::{belongs_to_client, get_active_grant, revoke_grant};
use super::{OAuthError, no_store_json, parse_parameters};
use crate::error::{LoginError, sealing_failed};
use crate::handler::LoginHandler;
use crate::relying_party::provisioning::{OneTimeToken, commit_once, expiry_ordered_name, require_valid_user};
use crate::sealed::{AccessToken, AuthorizationCode, RefreshToken};
use ::http::{HeaderMap, StatusCode};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::access::{OidcClient, OidcGrant, OidcGrantSpec};
use hanse_api::kinds::OIDC_GRANTS;
use hanse_apiserver::backend::new_object;
use hanse_apiserver::body::Response;
use hanse_apiserver::query::Query;
use hanse_auth::authn::keys::AuthenticatedUser;
use hanse_auth::sealed::{Sealed, open, seal};
use hanse_state::objects::{ObjectKey, Op, retry_on_conflict};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Lifetime of an ID token. It cannot be revoked.
const ID_TOKEN_TTL: Duration = Duration::from_secs(3600);
/// Period after its first use in which a code or refresh token may be presented again, because a response was lost or
/// two requests raced.
///
/// The retry yields tokens for the same grant, but only if the first result has not been used. Any later reuse revokes
/// the grant.
const RETRY_GRACE_PERIOD: Duration = Duration::from_secs(20);
/// Supported parameters. Each may occur only once.
const PARAMETERS: [&str; 9] = [
    "grant_type",
    "client_id",
    "client_secret",
    "code",
    "redirect_uri",
    "code_verifier",
    "refresh_token",
    "scope",
    "token",
];

/// Returns true if a code was issued for this client (ID and UID) and redirect URI, and matches the PKCE verifier (RFC
/// 7636, section 4.6).
fn code_matches(code: &AuthorizationCode, client: &str, uid: &str, redirect: &str, verifier: &str) -> bool {
    let unreserved = |b: u8| b.is_ascii_alphanumeric() || b"-._~".contains(&b);
    let well_formed = (43..=128).contains(&verifier.len()) && verifier.bytes().all(unreserved);
    let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
    let verified = verify_slices_are_equal(challenge.as_bytes(), code.request.challenge.as_bytes()).is_ok();
    well_formed
        && verified
        && code.request.client == client
        && code.request.client_uid == uid
        && code.request.redirect == redirect
}

impl LoginHandler<'_> {
    /// Handles a request to the token endpoint.
    pub(super) async fn token_endpoint(&self, headers: &HeaderMap, form: &str) -> Result<Response, OAuthError> {
        let form = parse_parameters(form, &PARAMETERS)
            .map_err(|description| OAuthError::bad_request("invalid_request", description))?;
        let client = authenticate_client(self.backend, headers, &form).await?;
        match form.non_empty("grant_type") {
            Some("authorization_code") => self.redeem_code(&client, &form).await,
            Some("refresh_token") => self.redeem_refresh_token(&client, &form).await,
            Some(_) => Err(OAuthError::bad_request(
                "unsupported_grant_type",
                "only authorization_code and refresh_token are supported",
            )),
            None => Err(OAuthError::bad_request("invalid_request", "grant_type is missing")),
        }
    }

    /// Returns the grant created from a code, if the same client retries within the grace period and has not refreshed
    /// the grant.
    async fn grant_for_retry(&self, name: &str, client: &OidcClient) -> Result<Option<OidcGrantSpec>, OAuthError> {
        let now = self.backend.clock.wall();
        let found = get_active_grant(self.backend, name).await?;
        let within_grace = |grant: &OidcGrant| {
            let created = grant.metadata.creation_timestamp;
            grant.spec.refresh_count == 0 && created.is_some_and(|at| now.since(at) <= RETRY_GRACE_PERIOD)
        };
        let found = found.filter(|grant| within_grace(grant) && belongs_to_client(&grant.spec, client));
        Ok(found.map(|grant| grant.object.spec))
    }

    /// Builds the grant for a code, and returns it with its name.
    fn grant_for_code(&self, code: &AuthorizationCode, client: &OidcClient) -> (String, OidcGrant) {
        let ttl = if allows_refresh(&code.request.scopes) {
            self.oidc.session_ttl
        } else {
            AccessToken::TTL
        };

        // The name depends only on the code, so that a replay finds the grant that the code created.
        let expires = code.expires.plus(ttl);
        let name = expiry_ordered_name(expires, &code.id);
        let spec = OidcGrantSpec {
            user: code.user.clone(),
            user_uid: code.uid.clone(),
            client: client.metadata.name.clone(),
            client_uid: client.metadata.uid.clone(),
            scopes: code.request.scopes.clone(),
            auth_time: code.auth_time,
            session: code.session.clone(),
            verified_email: code.verified_email.clone(),
            refresh_count: 0,
            last_refresh: None,
            expires,
        };

        let mut grant = new_object(self.backend, &name, spec);
        grant.metadata = owned_by(client, grant.metadata);
        (name, grant)
    }

    async fn redeem_code(&self, client: &OidcClient, form: &Query) -> Result<Response, OAuthError> {
        let param = |name| form.non_empty(name).unwrap_or_default();
        let redirect = param("redirect_uri");
        let verifier = param("code_verifier");
        let code: Option<AuthorizationCode> = open(&self.oidc.sealer, self.backend.clock.wall(), param("code"));
        let code = code.filter(|code| code_matches(code, client.name(), &client.metadata.uid, redirect, verifier));
        let code = code.ok_or_else(OAuthError::invalid_grant)?;
        self.check_removal_secret(&code.removal_secret).await?;

        let (name, grant) = self.grant_for_code(&code, client);
        let logged_in = AuthenticatedUser {
            user: code.user.clone(),
            uid: code.uid.clone(),
            session: code.session.clone(),
        };
        let one_time = OneTimeToken {
            id: &code.id,
            expires: code.expires,
        };

        retry_on_conflict(|| async {
            let create_grant = Op::put(ObjectKey::new(&OIDC_GRANTS, "", &name), &grant, None)?;
            let mut ops = require_valid_user(self.backend, &logged_in).await?;
            ops.extend([require_client_unchanged(self.backend, client).await?, create_grant]);

            match commit_once(self.backend, ops, &one_time).await {
                Ok(()) => self.issue_tokens(&name, &grant.spec, Some(&code.request.nonce)).await,
                Err(LoginError::Refused(_)) => {
                    if let Some(grant) = self.grant_for_retry(&name, client).await? {
                        return self.issue_tokens(&name, &grant, Some(&code.request.nonce)).await;
                    }

                    // The code has leaked, so revoke everything that was issued for it (RFC 6749, section 4.1.2).
                    tracing::warn!(
                        client = client.metadata.name,
                        user = code.user,
                        "an authorization code was reused; revoking its grant"
                    );
                    revoke_grant(self.backend, &name).await?;
                    Err(OAuthError::invalid_grant())
                }
                Err(error) => Err(error.into()),
            }
        })
        .await
    }

    /// Redeems a refresh token and rotates it. The old token stays valid only for [`RETRY_GRACE_PERIOD`].
    ///
    /// Later reuse means that the token or its successor was stolen. The legitimate holder cannot be identified, so the
    /// whole grant is revoked (RFC 9700, section 4.14.2).
    async fn redeem_refresh_token(&self, client: &OidcClient, form: &Query) -> Result<Response, OAuthError> {
        let token = form.non_empty("refresh_token").unwrap_or_default();
        let refresh: Option<RefreshToken> = open(&self.oidc.sealer, self.backend.clock.wall(), token);
        let refresh = refresh.ok_or_else(OAuthError::invalid_grant)?;

        retry_on_conflict(|| async {
            let found = get_active_grant(self.backend, &refresh.grant).await?;
            let mut grant = found
                .filter(|grant| belongs_to_client(&grant.spec, client))
                .ok_or_else(OAuthError::invalid_grant)?;
            let logged_in = AuthenticatedUser {
                user: grant.spec.user.clone(),
                uid: grant.spec.user_uid.clone(),
                session: grant.spec.session.clone(),
            };

            let now = self.backend.clock.wall();
            let is_within_grace = grant
                .spec
                .last_refresh
                .is_some_and(|at| now.since(at) <= RETRY_GRACE_PERIOD);
            let is_previous_token = grant.spec.refresh_count == refresh.refresh_count + 1;
            if is_within_grace && is_previous_token {
                require_valid_user(self.backend, &logged_in).await?;
                require_client_unchanged(self.backend, client).await?;
                return self.issue_tokens(&refresh.grant, &grant.spec, None).await;
            }

            if grant.spec.refresh_count != refresh.refresh_count {
                let client = &grant.spec.client;
                let user = &grant.spec.user;
                tracing::warn!(client, user, "a refresh token was reused; revoking its grant");
                revoke_grant(self.backend, &refresh.grant).await?;
                return Err(OAuthError::invalid_grant());
            }

            grant.spec.refresh_count += 1;
            grant.spec.last_refresh = Some(now);
            let mut ops = require_valid_user(self.backend, &logged_in).await?;
            ops.extend([require_client_unchanged(self.backend, client).await?, grant.update()?]);
            self.backend.objects.commit(ops).await?;
            self.issue_tokens(&refresh.grant, &grant.spec, None).await
        })
        .await
    }

    /// Issues the tokens for a grant.
    async fn issue_tokens(
        &self,
        name: &str,
        grant: &OidcGrantSpec,
        nonce: Option<&str>,
    ) -> Result<Response, OAuthError> {
        let rng = self.backend.rng.as_ref();
        let sealer = &self.oidc.sealer;
        let now = self.backend.clock.wall();
        let user_claims = current_claims(self.backend, self.rbac, grant)
            .await?
            .ok_or_else(OAuthError::invalid_grant)?;

        let access_token = AccessToken {
            grant: name.to_owned(),
            expires: now.plus(AccessToken::TTL).min(grant.expires),
        };
        let access = seal(sealer, rng, &access_token).ok_or_else(sealing_failed)?;

        let mut claims = Map::new();
        claims.insert("iss".into(), self.issuer_url().into());
        claims.insert("aud".into(), grant.client.as_str().into());
        claims.insert("iat".into(), (now.as_millis() / 1000).into());
        claims.insert("exp".into(), (now.plus(ID_TOKEN_TTL).as_millis() / 1000).into());
        let hash = digest(&SHA256, access.as_bytes());
        claims.insert("at_hash".into(), URL_SAFE_NO_PAD.encode(&hash.as_ref()[..16]).into());
        if let Some(nonce) = nonce.filter(|nonce| !nonce.is_empty()) {
            claims.insert("nonce".into(), nonce.into());
        }
        if let Some(at) = grant.auth_time {
            claims.insert("auth_time".into(), (at.as_millis() / 1000).into());
        }
        claims.extend(user_claims);

        let mut value = json!({
            "access_token": access,
            "token_type": "Bearer",
            "expires_in": access_token.expires.since(now).as_secs(),
            "id_token": self.sign_id_token(&claims).await?,
            "scope": grant.scopes.join(" "),
        });

        if allows_refresh(&grant.scopes) {
            let refresh = RefreshToken {
                grant: name.to_owned(),
                refresh_count: grant.refresh_count,
                expires: grant.expires,
            };
            let token = seal(sealer, rng, &refresh).ok_or_else(sealing_failed)?;
            value["refresh_token"] = Value::from(token);
        }
        Ok(no_store_json(StatusCode::OK, &value))
    }

    /// Revokes the grant of a token (RFC 7009). An invalid token, or another client's, gets the same response.
    pub(super) async fn revoke(&self, headers: &HeaderMap, form: &str) -> Result<Response, OAuthError> {
        let form = parse_parameters(form, &PARAMETERS)
            .map_err(|description| OAuthError::bad_request("invalid_request", description))?;
        let client = authenticate_client(self.backend, headers, &form).await?;

        let now = self.backend.clock.wall();
        let token = form.non_empty("token").unwrap_or_default();
        let grant_name = match open::<RefreshToken>(&self.oidc.sealer, now, token) {
            Some(refresh_token) => Some(refresh_token.grant),
            None => open::<AccessToken>(&self.oidc.sealer, now, token).map(|access_token| access_token.grant),
        };

        if let Some(name) = grant_name {
            let found = get_active_grant(self.backend, &name).await?;
            if found.is_some_and(|grant| belongs_to_client(&grant.spec, &client)) {
                revoke_grant(self.backend, &name).await?;
            }
        }

        Ok(no_store_json(StatusCode::OK, &json!({})))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sealed::AuthorizationRequest;
    use hanse_api::Timestamp;

    /// RFC 7636, appendix B.
    const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";

    #[test]
    fn code_is_bound_to_client_redirect_uri_and_verifier() {
        let code = |challenge: &str| AuthorizationCode {
            id: "1".into(),
            request: AuthorizationRequest {
                client: "c".into(),
                client_uid: "u".into(),
                redirect: "https://a/cb".into(),
                scopes: Vec::new(),
                state: String::new(),
                nonce: String::new(),
                challenge: challenge.into(),
                force_login: false,
                max_age: None,
                expires: Timestamp::from_millis(1),
            },
            user: "ann".into(),
            uid: "u".into(),
            session: String::new(),
            verified_email: String::new(),
            auth_time: None,
            removal_secret: String::new(),
            expires: Timestamp::from_millis(1),
        };
        assert!(code_matches(&code(CHALLENGE), "c", "u", "https://a/cb", VERIFIER));
        assert!(!code_matches(&code(CHALLENGE), "c", "v", "https://a/cb", VERIFIER));
        let long = "a".repeat(129);
        for (client, redirect, verifier) in [
            ("d", "https://a/cb", VERIFIER),
            ("c", "https://a/cb/", VERIFIER),
            ("c", "", VERIFIER),
            ("c", "https://a/cb", ""),
            ("c", "https://a/cb", CHALLENGE),
            ("c", "https://a/cb", &VERIFIER[..42]),
            ("c", "https://a/cb", &long),
        ] {
            assert!(
                !code_matches(&code(CHALLENGE), client, "u", redirect, verifier),
                "{client} {redirect} {verifier}"
            );
        }
        assert!(
            !code_matches(&code(VERIFIER), "c", "u", "https://a/cb", VERIFIER),
            "the plain PKCE method must be rejected"
        );
        let weak = URL_SAFE_NO_PAD.encode(digest(&SHA256, b"short"));
        assert!(!code_matches(&code(&weak), "c", "u", "https://a/cb", "short"));
    }
}
