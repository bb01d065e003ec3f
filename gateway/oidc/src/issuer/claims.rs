//! Claims about a user, for ID tokens and the UserInfo endpoint.

use super::clients::client_exists;
use super::grants::get_active_grant;
use super::{OAuthError, credentials_of, no_store_json};
use crate::handler::LoginHandler;
use crate::sealed::AccessToken;
use ::http::StatusCode;
use ::http::header::HeaderValue;
use hanse_api::access::{GROUP_TEAM_PREFIX, OidcGrantSpec, User};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::body::Response;
use hanse_auth::rbac_cache::RbacCache;
use hanse_auth::sealed::open;
use serde_json::{Map, Value, json};

/// All claims that an ID token or UserInfo response may contain.
pub(super) const SUPPORTED_CLAIMS: [&str; 13] = [
    "iss",
    "sub",
    "aud",
    "exp",
    "iat",
    "nonce",
    "at_hash",
    "auth_time",
    "preferred_username",
    "name",
    "email",
    "email_verified",
    "groups",
];

/// Returns the claims that the grant's scopes allow. The subject is the user's UID, so a later user with the same name
/// is distinct.
fn claims_for(user: &User, teams: &[&str], grant: &OidcGrantSpec) -> Map<String, Value> {
    let has_scope = |scope: &str| grant.scopes.iter().any(|s| s == scope);
    let name = &user.metadata.name;
    let spec = &user.spec;

    let mut claims = Map::new();
    claims.insert("sub".into(), user.metadata.uid.as_str().into());

    if has_scope("profile") {
        let display_name = if spec.display_name.is_empty() {
            name
        } else {
            &spec.display_name
        };
        claims.insert("preferred_username".into(), name.as_str().into());
        claims.insert("name".into(), display_name.as_str().into());
    }

    if has_scope("email") && !spec.email.is_empty() {
        claims.insert("email".into(), spec.email.as_str().into());
        // An address that did not come from the provider has an unknown verification status.
        if spec.email == grant.verified_email {
            claims.insert("email_verified".into(), true.into());
        }
    }

    if has_scope("groups") {
        let own = spec
            .own_groups()
            .into_iter()
            .filter(|group| !group.starts_with("system:"));
        let teams = teams.iter().map(|team| format!("{GROUP_TEAM_PREFIX}{team}"));
        let mut groups: Vec<String> = own.chain(teams).collect();
        groups.sort();
        groups.dedup();
        claims.insert("groups".into(), groups.into());
    }

    claims
}

/// Returns the current claims of a grant's user, or `None` if the user was deleted or disabled.
pub(super) async fn current_claims(
    backend: &Backend,
    rbac: &RbacCache,
    grant: &OidcGrantSpec,
) -> ApiResult<Option<Map<String, Value>>> {
    let name = grant.user.as_str();
    let uid = grant.user_uid.as_str();
    let user = backend.objects.api::<User>().get_readable(name).await?;
    let Some(user) = user.filter(|user| user.metadata.uid == uid && user.is_enabled()) else {
        return Ok(None);
    };

    let rbac = rbac.snapshot().await?;
    let groups = user.spec.own_groups();
    let teams = rbac.teams_of(name, &groups);
    Ok(Some(claims_for(&user, &teams, grant)))
}

impl LoginHandler<'_> {
    /// Handles a UserInfo request (OpenID Connect Core, section 5.3).
    pub(super) async fn user_info(&self, header: Option<&HeaderValue>) -> Result<Response, OAuthError> {
        let invalid_token = || {
            let reason = "the access token is unknown, expired or revoked";
            OAuthError::Protocol(StatusCode::UNAUTHORIZED, "invalid_token", reason.into())
        };

        let token = header
            .and_then(|header| credentials_of(header, "bearer"))
            .ok_or_else(invalid_token)?;

        let now = self.backend.clock.wall();
        let access_token: AccessToken = open(&self.oidc.sealer, now, token).ok_or_else(invalid_token)?;
        let grant = get_active_grant(self.backend, &access_token.grant)
            .await?
            .ok_or_else(invalid_token)?;

        // The tokens of a deleted client are invalid.
        if !client_exists(self.backend, &grant.spec).await? {
            return Err(invalid_token());
        }

        let claims = current_claims(self.backend, self.rbac, &grant.spec)
            .await?
            .ok_or_else(invalid_token)?;
        Ok(no_store_json(StatusCode::OK, &json!(claims)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_follow_scopes_and_omit_reserved_groups() {
        let mut user = User::default();
        user.metadata.name = "ann".into();
        user.metadata.uid = "u1".into();
        user.spec.email = "ann@corp.example".into();
        user.spec.groups = vec!["ops".into(), "system:hanse:admins".into(), "loft:team:fake".into()];
        user.spec.sso_groups = vec!["corp:devs".into(), "ops".into()];
        let claims_with = |scopes: &[&str]| {
            let grant = OidcGrantSpec {
                scopes: scopes.iter().map(|s| (*s).to_owned()).collect(),
                verified_email: "ann@corp.example".into(),
                ..OidcGrantSpec::default()
            };
            Value::from(claims_for(&user, &["builders"], &grant))
        };
        assert_eq!(claims_with(&["openid"]), json!({ "sub": "u1" }));
        assert_eq!(
            claims_with(&["openid", "profile", "email", "groups"]),
            json!({
                "sub": "u1", "preferred_username": "ann", "name": "ann", "email": "ann@corp.example", "email_verified": true,
                "groups": ["corp:devs", "loft:team:builders", "ops"],
            })
        );
    }
}
