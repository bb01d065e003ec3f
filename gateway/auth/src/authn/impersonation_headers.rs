//! Parses a caller's `Impersonate-*` headers. They are read once here and never forwarded.

use hanse_api::access::Principal;
use hanse_api::status::{ApiResult, bad_request};
use http::HeaderMap;
use std::collections::BTreeMap;

const HEADER_PREFIX: &str = "impersonate-";

const EXTRA_HEADER_PREFIX: &str = "impersonate-extra-";

/// Maximum number of impersonation headers per request.
const MAX_HEADERS: usize = 256;

/// The identity that a caller asks to impersonate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImpersonationRequest(pub(crate) Principal);

impl ImpersonationRequest {
    /// Returns the identity as the headers state it.
    pub const fn requested(&self) -> &Principal {
        &self.0
    }
}

/// Parses the impersonation headers. Returns `None` if there are none.
///
/// # Errors
///
/// Returns 400 if the headers are malformed, too many or lack a user.
pub fn parse_headers(headers: &HeaderMap) -> ApiResult<Option<ImpersonationRequest>> {
    let mut requested = Principal::default();
    let mut has_headers = false;
    let mut user = None;
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();

    let impersonation = headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with(HEADER_PREFIX));
    for (count, (name, value)) in impersonation.enumerate() {
        has_headers = true;
        // HTTP/2 preserves surrounding spaces, but the API server would remove them after the value was authorized.
        let text = std::str::from_utf8(value.as_bytes().trim_ascii())
            .map_err(|_| bad_request(format!("header {name} is not UTF-8")))?
            .to_owned();
        if count >= MAX_HEADERS {
            return Err(bad_request(format!("more than {MAX_HEADERS} impersonation headers")));
        }

        match name.as_str() {
            "impersonate-user" => user = user.or(Some(text)),
            "impersonate-group" => requested.groups.push(text),
            "impersonate-uid" => requested.uid = text,
            other => match other.strip_prefix(EXTRA_HEADER_PREFIX) {
                Some(key) if !key.is_empty() => {
                    let key = hanse_apiserver::query::decode(key, false)?.to_ascii_lowercase();
                    extra.entry(key).or_default().push(text);
                }
                Some(_) | None => return Err(bad_request(format!("unknown impersonation header {name}"))),
            },
        }
    }
    if !has_headers {
        return Ok(None);
    }

    requested.user = user
        .filter(|u| !u.is_empty())
        .ok_or_else(|| bad_request("impersonation needs a user: Impersonate-User is missing"))?;
    if extra.keys().any(|k| k.ends_with("hanse.dev")) {
        return Err(bad_request("extra keys of hanse.dev are set by the gateway only"));
    }

    requested.extra = extra;
    Ok(Some(ImpersonationRequest(requested)))
}
