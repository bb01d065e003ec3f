//! Parses bearer credentials from a request.
//!
//! Missing, empty and multiple credentials all yield `None`. There is no value for an anonymous caller, so one cannot
//! be accepted by accident.

use hanse_api::access::access_key::ACCESS_KEY_PREFIX;
use http::header::{AUTHORIZATION, HeaderMap};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Prefix of every enrolment token.
pub const ENROLMENT_TOKEN_PREFIX: &str = "het1";
/// Prefix of every scoped token.
pub const SCOPED_TOKEN_PREFIX: &str = "hst1";
/// Maximum length of a key's secret.
const MAX_SECRET_LEN: usize = 128;
/// Maximum length of an ID token.
const MAX_ID_TOKEN_LEN: usize = 16 * 1024;

/// An access key as the caller presented it. `Debug` shows only the public ID.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresentedKey {
    /// Public ID, which is the name of the AccessKey object.
    pub(crate) id: String,
    /// The secret.
    pub(crate) secret: String,
}

impl fmt::Debug for PresentedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PresentedKey")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Returns the access key in the `Authorization` header, if there is exactly one header and the key is well-formed.
pub(crate) fn presented_key(headers: &HeaderMap) -> Option<PresentedKey> {
    bearer_token(headers).and_then(parse_access_key)
}

/// Returns the ID token in the `Authorization` header, if it looks like a JWT: three parts, the first of which is a
/// JSON object.
pub(crate) fn id_token(headers: &HeaderMap) -> Option<&str> {
    let part = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    let parts = |token: &str| token.split('.').count() == 3 && token.split('.').all(part);
    bearer_token(headers).filter(|token| token.len() <= MAX_ID_TOKEN_LEN && token.starts_with("eyJ") && parts(token))
}

/// Returns the sealed part of a scoped token in the `Authorization` header.
pub(crate) fn scoped_token(headers: &HeaderMap) -> Option<&str> {
    let (prefix, sealed) = bearer_token(headers)?.split_once('.')?;
    (prefix == SCOPED_TOKEN_PREFIX && !sealed.is_empty()).then_some(sealed)
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return None;
    };
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Parses an access key.
pub(crate) fn parse_access_key(token: &str) -> Option<PresentedKey> {
    let mut parts = token.split('.');
    let (Some(ACCESS_KEY_PREFIX), Some(id), Some(secret), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return None;
    };
    let is_well_formed = |part: &str| {
        !part.is_empty()
            && part.len() <= MAX_SECRET_LEN
            && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let id_is_name = hanse_api::name::check_label(id).is_ok();
    (id_is_name && is_well_formed(secret)).then(|| PresentedKey {
        id: id.to_owned(),
        secret: secret.to_owned(),
    })
}

/// Formats an enrolment token as it is shown, once, to its creator. The token pins the control plane's CA.
pub fn enrolment_token(id: &str, secret: &str, ca_sha256: &str) -> String {
    format!("{ENROLMENT_TOKEN_PREFIX}.{id}.{secret}.{ca_sha256}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::access::access_key::access_key;

    fn parse_headers(values: &[&str]) -> Option<PresentedKey> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(AUTHORIZATION, value.parse().unwrap());
        }
        presented_key(&headers)
    }

    #[test]
    fn access_key_is_parsed() {
        let key = access_key("abc-1", "s3cret_-");
        for scheme in ["Bearer", "bearer", "BEARER"] {
            let parsed = parse_headers(&[&format!("{scheme} {key}")]).unwrap();
            assert_eq!((parsed.id.as_str(), parsed.secret.as_str()), ("abc-1", "s3cret_-"));
            assert!(!format!("{parsed:?}").contains("s3cret"));
        }
    }

    #[test]
    fn malformed_credentials_are_ignored() {
        let long = format!("Bearer hak1.a.{}", "x".repeat(200));
        for bad in [
            &[][..],
            &[""],
            &["Bearer"],
            &["Bearer "],
            &["Bearer    "],
            &["Basic hak1.a.b"],
            &["hak1.a.b"],
            &["Bearer a.b"],
            &["Bearer hak1..b"],
            &["Bearer hak1.a."],
            &["Bearer hak1.a.b.c"],
            &["Bearer hak2.a.b"],
            &["Bearer hak1.../x.b"],
            &["Bearer hak1.a.b,c"],
            &["Bearer hak1.a.b", "Bearer hak1.a.b"],
            &["Bearer hak1.A.b"],
            &[long.as_str()],
        ] {
            assert_eq!(parse_headers(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn id_tokens_and_access_keys_are_distinguished() {
        let classify = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.append(AUTHORIZATION, value.parse().unwrap());
            (presented_key(&headers).is_some(), id_token(&headers).is_some())
        };
        assert_eq!(
            classify("Bearer eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln"),
            (false, true)
        );
        assert_eq!(classify("Bearer hak1.a.b"), (true, false));
        for bad in [
            "eyJhbGciOiJub25lIn0.eyJzdWIiOiIxIn0.",
            "eyJ.eyJ",
            "eyJ.eyJ.a.b",
            "eyJ.e+J.a",
            "xeyJ.a.b",
        ] {
            assert_eq!(classify(&format!("Bearer {bad}")), (false, false), "{bad}");
        }
        let long = format!("Bearer eyJ.{}.a", "a".repeat(MAX_ID_TOKEN_LEN));
        assert_eq!(classify(&long), (false, false));
    }
}
