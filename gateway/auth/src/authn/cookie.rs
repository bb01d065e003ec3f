//! The cookie of a browser session, and the decision whether a request may use it
//! (docs/design/access.md#browser-sessions).
//!
//! A browser attaches the cookie to requests that other pages cause, including pages that a tenant serves through the
//! proxy. It therefore counts only in requests that no page other than the web UI can make.

use super::parse_access_key;
use http::Uri;
use http::header::{AUTHORIZATION, COOKIE, HOST, HeaderMap, HeaderValue, ORIGIN, SET_COOKIE, UPGRADE};
use std::time::Duration;

/// Name of the cookie. With `__Host-`, browsers accept it only from this exact host (RFC 6265bis, section 4.1.3.2).
pub const SESSION_COOKIE: &str = "__Host-hanse-session";
/// Header that marks a request of the web UI. Another origin cannot send it, because the gateway fails every preflight.
pub const UI_HEADER: &str = "x-hanse-ui";
/// Header in which browsers report the origin of a request relative to its target.
const FETCH_SITE: &str = "sec-fetch-site";
/// Attributes of the cookie, apart from its lifetime.
const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";

/// The parts of a request that tell where it comes from.
#[derive(Clone, Copy)]
pub struct BrowserRequest<'a> {
    /// The request's headers.
    pub headers: &'a HeaderMap,
    /// The request's URI, which has the host in HTTP/2.
    pub uri: &'a Uri,
    /// The configured URL of the gateway. It differs from the request's host behind a proxy that rewrites it.
    pub external_url: Option<&'a str>,
}

/// What the session cookie means for a request. It does not implement `Debug`, because it contains the key.
#[derive(PartialEq, Eq)]
pub enum CookieDecision<'a> {
    /// There is no well-formed cookie, or an `Authorization` header takes precedence.
    Absent,
    /// The request is not from the web UI. The reason is a metrics label.
    Ignored(&'static str),
    /// The request is from the web UI, and presents this access key.
    Accepted(&'a str),
}

impl<'a> BrowserRequest<'a> {
    /// Decides whether the session cookie authenticates the request.
    pub fn decide(self) -> CookieDecision<'a> {
        let key = session_key(self.headers).filter(|_| !self.headers.contains_key(AUTHORIZATION));
        match (key, self.rejection()) {
            (None, _) => CookieDecision::Absent,
            (Some(_), Some(reason)) => CookieDecision::Ignored(reason),
            (Some(key), None) => CookieDecision::Accepted(key),
        }
    }

    /// Returns true if only the web UI, or a client other than a browser, can have made the request.
    pub fn is_from_ui(self) -> bool {
        self.rejection().is_none()
    }

    /// Returns true if the browser reports that a page of another origin caused the request. A sandboxed page, such as
    /// a proxied one, has the origin `null`.
    pub fn is_cross_origin(self) -> bool {
        let all = |name: &str| self.headers.get_all(name).into_iter();
        all(FETCH_SITE).any(|site| site != "same-origin")
            || all(ORIGIN.as_str()).any(|origin| !self.is_own_origin(origin))
    }

    fn rejection(self) -> Option<&'static str> {
        if self.is_cross_origin() {
            return Some("cross_origin");
        }
        let is_marked = self.headers.get(UI_HEADER).is_some_and(|value| value == "1");
        // A script cannot add headers to a WebSocket handshake, but the browser always states its origin.
        let upgrade = self.headers.get(UPGRADE);
        let is_websocket = upgrade.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let is_from_ui = is_marked || (is_websocket && self.headers.contains_key(ORIGIN));
        (!is_from_ui).then_some("no_ui_header")
    }

    fn is_own_origin(self, origin: &HeaderValue) -> bool {
        let Some(claimed) = origin.to_str().ok().and_then(|text| text.strip_prefix("https://")) else {
            return false;
        };
        let host_header = self.headers.get(HOST).and_then(|value| value.to_str().ok());
        let host = self.uri.authority().map(|authority| authority.as_str()).or(host_header);
        let external = self.external_url.and_then(|url| url.strip_prefix("https://"));
        let mut own = [host, external].into_iter().flatten();
        own.any(|own| own.strip_suffix(":443").unwrap_or(own).eq_ignore_ascii_case(claimed))
    }
}

/// Returns the access key in the session cookie, if there is exactly one. HTTP/2 may send a header for each cookie.
fn session_key(headers: &HeaderMap) -> Option<&str> {
    // Other applications on the same host may set cookies that are not ASCII.
    let values = headers.get_all(COOKIE).into_iter();
    let mut keys = values
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|pair| std::str::from_utf8(pair.trim_ascii()).ok()?.split_once('='))
        .filter_map(|(name, value)| (name == SESSION_COOKIE).then_some(value));
    let (Some(key), None) = (keys.next(), keys.next()) else {
        return None;
    };
    parse_access_key(key).map(|_| key)
}

/// Adds the header that stores the access key `key` in the browser for `lifetime`.
pub fn set_cookie(headers: &mut HeaderMap, key: &str, lifetime: Duration) {
    let cookie = format!("{SESSION_COOKIE}={key}; Max-Age={}; {ATTRIBUTES}", lifetime.as_secs());
    if let Ok(mut value) = HeaderValue::from_str(&cookie) {
        value.set_sensitive(true);
        headers.append(SET_COOKIE, value);
    }
}

/// Adds the header that removes the cookie from the browser.
pub fn clear_cookie(headers: &mut HeaderMap) {
    set_cookie(headers, "", Duration::ZERO);
}

/// Returns true if a response with these headers changes the cookie.
pub fn changes_cookie(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(SET_COOKIE).into_iter();
    values.any(|value| value.as_bytes().starts_with(SESSION_COOKIE.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Header = (&'static str, &'static str);

    const SESSION: Header = ("cookie", "__Host-hanse-session=hak1.a.b");
    const UI: Header = ("x-hanse-ui", "1");
    const OWN: Header = ("origin", "https://gateway:8443");
    const WEBSOCKET: Header = ("upgrade", "websocket");

    fn decide(uri: &'static str, pairs: &[Header]) -> String {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, HeaderValue::from_static("gateway:8443"));
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        let request = BrowserRequest {
            headers: &headers,
            uri: &Uri::from_static(uri),
            external_url: Some("https://hanse.example:443"),
        };
        match request.decide() {
            CookieDecision::Absent => "absent".to_owned(),
            CookieDecision::Ignored(reason) => reason.to_owned(),
            CookieDecision::Accepted(key) => key.to_owned(),
        }
    }

    #[test]
    fn cookie_counts_only_in_requests_of_the_ui() {
        let origin = |value: &'static str| ("origin", value);
        let site = |value: &'static str| ("sec-fetch-site", value);
        let cookie = |value: &'static str| ("cookie", value);
        let cases: &[(&[Header], &str)] = &[
            (&[SESSION, UI], "hak1.a.b"),
            (&[SESSION, UI, OWN, site("same-origin")], "hak1.a.b"),
            (&[SESSION, UI, origin("https://hanse.example")], "hak1.a.b"),
            (&[cookie("a=b"), SESSION, UI], "hak1.a.b"),
            (&[cookie("a=é; __Host-hanse-session=hak1.a.b; c=d"), UI], "hak1.a.b"),
            (&[SESSION, WEBSOCKET, OWN], "hak1.a.b"),
            (&[SESSION], "no_ui_header"),
            (&[SESSION, OWN, site("same-origin")], "no_ui_header"),
            (&[SESSION, ("x-hanse-ui", "0")], "no_ui_header"),
            (&[SESSION, WEBSOCKET], "no_ui_header"),
            (&[SESSION, ("upgrade", "SPDY/3.1"), OWN], "no_ui_header"),
            (&[SESSION, UI, origin("null")], "cross_origin"),
            (&[SESSION, UI, origin("http://gateway:8443")], "cross_origin"),
            (&[SESSION, UI, origin("https://gateway:8444")], "cross_origin"),
            (&[SESSION, UI, origin("https://gateway")], "cross_origin"),
            (&[SESSION, UI, origin("https://hanse.example.evil")], "cross_origin"),
            (&[SESSION, UI, OWN, origin("https://evil")], "cross_origin"),
            (&[SESSION, UI, site("same-site")], "cross_origin"),
            (&[SESSION, UI, site("cross-site")], "cross_origin"),
            (&[SESSION, UI, site("none")], "cross_origin"),
            (&[SESSION, WEBSOCKET, origin("null")], "cross_origin"),
            (&[SESSION, WEBSOCKET, origin("https://evil")], "cross_origin"),
            (&[UI], "absent"),
            (&[SESSION, UI, ("authorization", "Bearer x")], "absent"),
            (&[SESSION, SESSION, UI], "absent"),
            (&[cookie("x__Host-hanse-session=hak1.a.b"), UI], "absent"),
            (&[cookie("__Host-hanse-session=eyJa.b.c"), UI], "absent"),
        ];
        for (headers, want) in cases {
            assert_eq!(decide("/", headers), *want, "{headers:?}");
        }
        let other = origin("https://other:1");
        assert_eq!(decide("https://other:1/", &[SESSION, UI, other]), "hak1.a.b");
        assert_eq!(decide("https://other:1/", &[SESSION, UI, OWN]), "cross_origin");
    }
}
