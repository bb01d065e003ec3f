//! Scoped tokens, which carry a subset of the caller's permissions. They are created on request and never stored.

use super::access_key::binding::scope_uids;
use crate::context::Context;
use crate::request::{SpecialRequest, invalid};
use crate::request_schemas::strict;
use hanse_api::access::Scope;
use hanse_api::kinds::SCOPED_TOKENS;
use hanse_api::requests::{ScopedTokenSpec, ScopedTokenStatus};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::validation::access_key::scope_error;
use hanse_auth::authn::{SCOPED_TOKEN_PREFIX, ScopedToken};
use hanse_auth::sealed::{MAX_SEALED_LEN, Sealed as _, seal};
use serde_json::{Value, json};
use std::time::Duration;

/// Minimum TTL in seconds.
const MIN_TTL: u64 = 60;

fn field_error(field: &str, message: String) -> Box<Status> {
    invalid(SCOPED_TOKENS.kind, "", field, message)
}

/// Parses the requested scope and TTL.
fn parse_spec(spec: &Value) -> ApiResult<(Scope, Duration)> {
    if let Some(reason) = scope_error(&spec["scope"]) {
        return Err(field_error("spec.scope", reason));
    }

    let spec: Option<ScopedTokenSpec> =
        hanse_api::json::decode(spec).map_err(|error| field_error(&format!("spec.{}", error.path), error.message))?;
    let ScopedTokenSpec {
        scope,
        expiration_seconds,
    } = spec.unwrap_or_default();
    if scope.is_everything() {
        let message = "Required value: a token must have a scope; use an access key for unrestricted access";
        return Err(field_error("spec.scope", message.into()));
    }

    let Some(requested) = expiration_seconds else {
        return Ok((scope, ScopedToken::TTL));
    };
    let max_ttl = if scope.proxy_only {
        ScopedToken::MAX_PROXY_ONLY_TTL
    } else {
        ScopedToken::TTL
    };
    let max = max_ttl.as_secs();
    match u64::try_from(requested) {
        Ok(seconds) if (MIN_TTL..=max).contains(&seconds) => Ok((scope, Duration::from_secs(seconds))),
        _ => {
            let message = format!("Invalid value: {requested}: must be from {MIN_TTL} to {max} seconds");
            Err(field_error("spec.expirationSeconds", message))
        }
    }
}

/// Creates a token for a caller who authenticated with an access key. It expires with that key at the latest.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let backend = &context.backend;
    let caller = request.identity;
    let body = request.document(&strict::<ScopedTokenSpec>())?;

    let forbidden = |message: &str| Box::new(Status::new(Reason::Forbidden, message));
    if caller.impersonation.is_some() {
        return Err(forbidden("tokens cannot be created while impersonating"));
    }

    let (scope, ttl) = parse_spec(&body["spec"])?;
    let not_allowed =
        || forbidden("a token needs an unscoped access key, or spec.scope.proxyOnly and a key with that scope");
    if !caller.principal.scope.may_derive(&scope) {
        return Err(not_allowed());
    }

    let uids = scope_uids(context, &caller.principal, SCOPED_TOKENS.kind, &scope).await?;
    let now = backend.clock.wall();
    let token = ScopedToken::derive(caller, scope.clone(), uids, now.plus(ttl)).ok_or_else(not_allowed)?;
    let expires = token.expires();
    let ttl = token.expires().since(now);

    let sealed = seal(&backend.sealer, backend.rng.as_ref(), &token).ok_or_else(|| {
        tracing::error!("a token could not be sealed");
        Box::new(Status::new(Reason::InternalError, "the token could not be sealed"))
    })?;
    if sealed.len() > MAX_SEALED_LEN {
        let message = "Too many: the scope does not fit in a token; name fewer objects, or use an access key";
        return Err(field_error("spec.scope", message.into()));
    }

    let status = ScopedTokenStatus {
        token: format!("{SCOPED_TOKEN_PREFIX}.{sealed}"),
        expiration_timestamp: expires,
    };
    let spec = ScopedTokenSpec {
        scope,
        expiration_seconds: ttl.as_secs().try_into().ok(),
    };
    Ok(request.response(SCOPED_TOKENS.kind, json!({ "spec": spec, "status": status })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_needs_a_scope_and_lasts_at_most_an_hour() {
        let scope = json!({ "clusters": [{ "cluster": "eu" }] });
        let ttl = |spec: Value| parse_spec(&spec).map(|(_, ttl)| ttl.as_secs()).map_err(|e| e.message);
        assert_eq!(ttl(json!({ "scope": scope })), Ok(3600));
        assert_eq!(ttl(json!({ "scope": scope, "expirationSeconds": 60 })), Ok(60));
        for (bad, field) in [
            (json!({}), "spec.scope"),
            (json!({ "scope": {} }), "spec.scope"),
            (json!({ "scope": { "rules": [{}] } }), "spec.scope"),
            (
                json!({ "scope": scope, "expirationSeconds": 59 }),
                "spec.expirationSeconds",
            ),
            (
                json!({ "scope": scope, "expirationSeconds": 3601 }),
                "spec.expirationSeconds",
            ),
            (
                json!({ "scope": scope, "expirationSeconds": "1h" }),
                "spec.expirationSeconds",
            ),
        ] {
            let message = ttl(bad.clone()).unwrap_err();
            assert!(message.contains(field), "{bad}: {message}");
        }
    }
}
