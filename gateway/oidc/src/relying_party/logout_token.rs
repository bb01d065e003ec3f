//! Parsing and validation of logout tokens (OpenID Connect Back-Channel Logout 1.0, sections 2.4 and 2.6).

use super::sessions::{LogoutTarget, session_name};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::Timestamp;
use hanse_auth::authn::id_token::identity_name;
use hanse_crypto::pki::sha256_hex;
use openidconnect::core::{CoreJsonWebKey, CoreJwsSigningAlgorithm};
use openidconnect::{JsonWebKey as _, JsonWebKeySet};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::time::Duration;

/// Accepted signature algorithms. Symmetric algorithms and `none` are excluded.
pub(crate) const ALGORITHMS: [CoreJwsSigningAlgorithm; 9] = [
    CoreJwsSigningAlgorithm::RsaSsaPkcs1V15Sha256,
    CoreJwsSigningAlgorithm::RsaSsaPkcs1V15Sha384,
    CoreJwsSigningAlgorithm::RsaSsaPkcs1V15Sha512,
    CoreJwsSigningAlgorithm::RsaSsaPssSha256,
    CoreJwsSigningAlgorithm::RsaSsaPssSha384,
    CoreJwsSigningAlgorithm::RsaSsaPssSha512,
    CoreJwsSigningAlgorithm::EcdsaP256Sha256,
    CoreJwsSigningAlgorithm::EcdsaP384Sha384,
    CoreJwsSigningAlgorithm::EdDsa,
];
/// Event that a logout token must contain.
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
/// Maximum length of a token.
const MAX_TOKEN_LEN: usize = 12 * 1024;
/// Maximum length of a token ID, session ID or subject.
const MAX_ID_LEN: usize = 1024;
/// Maximum age of a token. It allows for a provider's retries.
const MAX_AGE: Duration = Duration::from_secs(600);
/// Maximum time by which a provider's clock may be ahead.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// JOSE header of a signed token.
#[derive(Deserialize)]
struct JoseHeader {
    alg: CoreJwsSigningAlgorithm,
    #[serde(default)]
    kid: Option<String>,
    #[serde(default)]
    typ: Option<String>,
    #[serde(default)]
    cty: Option<Value>,
    #[serde(default)]
    crit: Option<Value>,
}

/// A parsed logout token whose signature has not been verified yet.
pub(crate) struct LogoutToken<'a> {
    header: JoseHeader,
    claims: Map<String, Value>,
    signed: &'a str,
    signature: Vec<u8>,
}

/// Validated claims of a logout token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogoutClaims {
    /// Sessions to end.
    pub(crate) target: LogoutTarget,
    /// Token ID, used to prevent replay.
    pub(crate) id: String,
    /// Time after which no token with this ID is accepted.
    pub(crate) expires: Timestamp,
}

impl<'a> LogoutToken<'a> {
    /// Parses a token in compact serialization.
    pub(crate) fn parse(token: &'a str) -> Result<Self, &'static str> {
        let malformed = "it is not a signed JWT";
        if token.len() > MAX_TOKEN_LEN {
            return Err("it is too long");
        }

        let (signed, signature) = token.rsplit_once('.').ok_or(malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(malformed)?;
        let bytes = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| malformed);
        let header: JoseHeader =
            hanse_api::json::from_slice(&bytes(header)?).map_err(|_| "its header has no known algorithm")?;

        // Tokens of other types must not be accepted. Older providers send no type, or just `JWT`.
        let typ = header.typ.as_deref().unwrap_or("jwt").to_ascii_lowercase();
        if !matches!(typ.trim_start_matches("application/"), "logout+jwt" | "jwt") {
            return Err("it has the wrong type (typ)");
        }
        if header.crit.is_some() || header.cty.is_some() {
            return Err("its header has an unsupported parameter (crit or cty)");
        }
        if !ALGORITHMS.contains(&header.alg) {
            return Err("its algorithm is not accepted");
        }

        Ok(Self {
            claims: hanse_api::json::from_slice(&bytes(claims)?).map_err(|_| malformed)?,
            signature: bytes(signature)?,
            header,
            signed,
        })
    }

    /// Returns true if one of `keys` signed the token.
    pub(crate) fn is_signed_by(&self, keys: &JsonWebKeySet<CoreJsonWebKey>) -> bool {
        let named = |key: &&CoreJsonWebKey| match &self.header.kid {
            Some(kid) => key.key_id().is_some_and(|id| id.as_str() == kid),
            None => true,
        };
        let signed =
            |key: &CoreJsonWebKey| key.verify_signature(&self.header.alg, self.signed.as_bytes(), &self.signature);
        keys.keys().iter().filter(named).any(|key| signed(key).is_ok())
    }

    /// Validates the issuer, audience, age and event of the token, and returns its claims.
    pub(crate) fn validate(&self, issuer: &str, audience: &str, now: Timestamp) -> Result<LogoutClaims, &'static str> {
        let claim = |name: &str| self.claims.get(name);
        let text = |name: &str| match claim(name) {
            None => Ok(None),
            Some(Value::String(text)) if !text.is_empty() && text.len() <= MAX_ID_LEN => Ok(Some(text.as_str())),
            Some(_) => Err("one of its sub, sid and jti claims is not a valid ID"),
        };

        if claim("iss").and_then(Value::as_str) != Some(issuer) {
            return Err("it has the wrong issuer (iss)");
        }

        let audience_matches = match claim("aud") {
            Some(Value::Array(all)) => all.len() == 1 && all[0] == audience,
            Some(one) => one == audience,
            None => false,
        };
        if !audience_matches {
            return Err("it is not for this installation (aud)");
        }

        if !claim("events").is_some_and(|events| events.get(LOGOUT_EVENT).is_some_and(Value::is_object)) {
            return Err("it has no logout event (events)");
        }
        if claim("nonce").is_some() {
            return Err("it has a nonce, so it may be an ID token");
        }

        let issued = numeric_date(claim("iat")).ok_or("it has no issue time (iat)")?;
        let expires = match claim("exp") {
            // Early versions of the specification did not require `exp`.
            None => issued.plus(MAX_AGE),
            some => numeric_date(some).ok_or("its expiry (exp) is not a valid time")?,
        };
        if issued > now.plus(MAX_CLOCK_SKEW) || issued.plus(MAX_AGE) <= now || expires <= now {
            return Err("it has expired or was issued in the future (iat, exp): check the clocks");
        }

        let id = text("jti")?.ok_or("it has no ID (jti)")?;
        let subject = text("sub")?;
        let session = text("sid")?;
        if subject.is_none() && session.is_none() {
            return Err("it names neither a user nor a session (sub, sid)");
        }

        let id = sha256_hex(format!("{issuer}\0{id}").as_bytes());
        Ok(LogoutClaims {
            target: LogoutTarget {
                identity: subject.map(|sub| identity_name(issuer, sub)).unwrap_or_default(),
                session: session.map(|sid| session_name(issuer, sid)).unwrap_or_default(),
            },
            id: format!("logout-{}", &id[..40]),
            // Every copy of the token yields the same expiry, and therefore the same replay record.
            expires: issued.plus(MAX_AGE),
        })
    }
}

/// Parses a JWT NumericDate (seconds since the Unix epoch).
fn numeric_date(claim: Option<&Value>) -> Option<Timestamp> {
    let seconds = claim?.as_f64().filter(|seconds| (0.0..1e12).contains(seconds))?;
    #[expect(clippy::cast_possible_truncation, reason = "checked to be small")]
    let millis = (seconds * 1000.0) as i64;
    Some(Timestamp::from_millis(millis))
}

/// Returns true if the claims belong to a logout token, which must never be accepted as an ID token, whatever its
/// `typ`.
pub(crate) fn is_logout(claims: &Map<String, Value>) -> bool {
    claims
        .get("events")
        .is_some_and(|events| events.get(LOGOUT_EVENT).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const NOW: i64 = 1_800_000_000;

    fn token(header: &Value, claims: &Value) -> String {
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        format!("{}.{}.c2ln", part(header), part(claims))
    }

    fn validate_with(overrides: &Value) -> Result<LogoutClaims, &'static str> {
        let mut claims = json!({
            "iss": "https://a", "aud": "hanse", "iat": NOW, "exp": NOW + 120, "jti": "1", "sub": "ann", "sid": "s",
            "events": { LOGOUT_EVENT: {} },
        });
        for (key, value) in overrides.as_object().unwrap() {
            if value.is_null() {
                claims.as_object_mut().unwrap().remove(key);
            } else {
                claims[key] = value.clone();
            }
        }
        let token = token(&json!({ "alg": "RS256", "typ": "logout+jwt" }), &claims);
        let parsed = LogoutToken::parse(&token)?;
        parsed.validate("https://a", "hanse", Timestamp::from_millis(NOW * 1000))
    }

    #[test]
    fn valid_token_yields_identity_and_session() {
        let both = validate_with(&json!({})).unwrap();
        assert_eq!(both.target.identity, identity_name("https://a", "ann"));
        assert_eq!(both.target.session, session_name("https://a", "s"));
        assert_eq!(validate_with(&json!({ "sid": null })).unwrap().target.session, "");
        assert_eq!(validate_with(&json!({ "sub": null })).unwrap().target.identity, "");
        assert!(validate_with(&json!({ "exp": null })).is_ok() && validate_with(&json!({ "aud": ["hanse"] })).is_ok());
        assert_eq!(
            validate_with(&json!({ "exp": NOW + 60 })).unwrap(),
            both,
            "a replay has the same ID and expiry"
        );
        assert_ne!(validate_with(&json!({ "jti": "2" })).unwrap().id, both.id);
    }

    #[test]
    fn every_claim_is_validated() {
        for bad in [
            json!({ "iss": "https://b" }),
            json!({ "iss": null }),
            json!({ "aud": "other" }),
            json!({ "aud": ["hanse", "other"] }),
            json!({ "aud": [] }),
            json!({ "aud": null }),
            json!({ "events": null }),
            json!({ "events": {} }),
            json!({ "events": LOGOUT_EVENT }),
            json!({ "events": { LOGOUT_EVENT: true } }),
            json!({ "nonce": "" }),
            json!({ "iat": null }),
            json!({ "iat": "now" }),
            json!({ "iat": NOW + 61 }),
            json!({ "iat": NOW - 600 }),
            json!({ "exp": NOW }),
            json!({ "exp": "never" }),
            json!({ "jti": null }),
            json!({ "jti": "" }),
            json!({ "jti": 1 }),
            json!({ "sub": null, "sid": null }),
            json!({ "sub": "" }),
            json!({ "sid": 7 }),
            json!({ "sid": "s".repeat(MAX_ID_LEN + 1) }),
        ] {
            assert!(validate_with(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn tokens_of_other_types_are_rejected() {
        let parsed = |header: Value| LogoutToken::parse(&token(&header, &json!({}))).is_ok();
        for typ in ["logout+jwt", "JWT", "application/logout+jwt"] {
            assert!(parsed(json!({ "alg": "ES256", "typ": typ })), "{typ}");
        }
        assert!(parsed(json!({ "alg": "ES256" })));
        for bad in [
            json!({ "alg": "ES256", "typ": "at+jwt" }),
            json!({ "alg": "ES256", "typ": "" }),
            json!({ "alg": "ES256", "crit": ["x"] }),
            json!({ "alg": "ES256", "cty": "JWT" }),
            json!({ "alg": "HS256" }),
            json!({ "alg": "none" }),
            json!({}),
        ] {
            assert!(!parsed(bad.clone()), "{bad}");
        }
        for bad in ["", "a.b", "a.b.c", &"a".repeat(MAX_TOKEN_LEN + 1)] {
            assert!(LogoutToken::parse(bad).is_err(), "{bad:.20}");
        }
    }
}
