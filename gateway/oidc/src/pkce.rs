//! Checks of PKCE parameters (RFC 7636).

/// Returns true if `text` is short and needs no escaping in a URL or in HTML.
pub(crate) fn is_url_safe(text: &str) -> bool {
    text.len() <= 128 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
}

/// Returns true if `text` is a SHA-256 hash in base64url.
pub(crate) fn is_challenge(text: &str) -> bool {
    text.len() == 43 && is_url_safe(text)
}
