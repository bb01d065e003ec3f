//! Header filtering for proxied requests and their responses.
//!
//! The gateway forwards only an allow-list of headers. As a second line of defence, the agent drops those that must
//! never reach an API server from outside. It adds the headers that name the caller last, so that nothing in the
//! request can remove them.

use hanse_api::access::Principal;
use hanse_tunnel::retain_headers;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, SEC_WEBSOCKET_PROTOCOL, SET_COOKIE, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::net::IpAddr;

/// Hop-by-hop headers and headers that carry credentials or addresses. They are dropped.
const DROPPED: [&str; 16] = [
    "authorization",
    "connection",
    "cookie",
    "expect",
    "forwarded",
    "host",
    "http2-settings",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "via",
    "x-forwarded-for",
    "x-real-ip",
    "x-user",
];
/// Name prefixes of headers that are dropped.
const DROPPED_PREFIXES: [&str; 5] = ["impersonate-", "proxy-", "x-remote-", "x-forwarded-", "x-hanse-"];
/// Prefix of the WebSocket subprotocol in which browsers send a token. The token is only for the gateway.
const BEARER_PROTOCOL: &str = "base64url.bearer.";
/// Bytes to escape in the key of an extra attribute: `%`, and all that are not a `tchar` (RFC 9110 5.6.2).
const EXTRA_KEY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'!')
    .remove(b'#')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'*')
    .remove(b'+')
    .remove(b'-')
    .remove(b'.')
    .remove(b'^')
    .remove(b'_')
    .remove(b'`')
    .remove(b'|')
    .remove(b'~');
/// Maximum key length of an extra attribute.
const MAX_EXTRA_KEY_LEN: usize = 256;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Error that prevents a request from being forwarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// An attribute of the caller is not valid in a header.
    #[error("the caller's {attribute} cannot be forwarded: it contains characters that are invalid in a header")]
    Identity {
        /// Name of the attribute.
        attribute: &'static str,
    },
    /// A request for the API server to authenticate has no token, or several.
    #[error("the request needs exactly one service account token")]
    Token,
    /// `Content-Length` is not a number, or occurs more than once.
    #[error("the Content-Length of the request is malformed")]
    Length,
    /// The upgrade protocol is missing or is not one that Kubernetes uses.
    #[error("only upgrades to SPDY/3.1 and websocket are supported")]
    Protocol,
}

impl ForwardError {
    /// Returns true if the request may succeed on retry.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Identity { .. } | Self::Token | Self::Length | Self::Protocol => false,
        }
    }
}

/// The names of the headers that tell a server who the caller is.
#[derive(Debug)]
pub struct IdentityHeaders {
    user: &'static str,
    uid: Option<&'static str>,
    pub(super) group: &'static str,
    extra_prefix: &'static str,
}

impl IdentityHeaders {
    /// User impersonation, which the server authorizes for each request.
    pub const IMPERSONATION: Self = Self {
        user: "impersonate-user",
        uid: Some("impersonate-uid"),
        group: "impersonate-group",
        extra_prefix: "impersonate-extra-",
    };
    /// The headers of an authenticating proxy, which the server trusts because of that proxy's client certificate.
    pub const FRONT_PROXY: Self = Self {
        user: "x-remote-user",
        uid: None,
        group: "x-remote-group",
        extra_prefix: "x-remote-extra-",
    };
}

/// Builds the headers for the API server: the permitted headers in `from`, and `principal` in the headers `names`.
///
/// # Errors
///
/// Returns an error if `Content-Length` is malformed or an attribute of `principal` is not valid in a header.
pub fn request_headers(
    from: &HeaderMap,
    principal: &Principal,
    names: &IdentityHeaders,
) -> Result<HeaderMap, ForwardError> {
    let mut headers = permitted_headers(from, principal.groups.len() + 4)?;
    add_identity(&mut headers, principal, names)?;
    Ok(headers)
}

/// Builds the headers of a request that the API server authenticates itself: the permitted headers in `from`, and the
/// caller's own token and impersonation headers. They must be sent without the agent's credentials.
pub(super) fn token_request_headers(from: &HeaderMap) -> Result<HeaderMap, ForwardError> {
    let mut tokens = from.get_all(AUTHORIZATION).iter();
    let (Some(token), None) = (tokens.next(), tokens.next()) else {
        return Err(ForwardError::Token);
    };

    let mut headers = permitted_headers(from, 1)?;
    headers.insert(AUTHORIZATION, token.clone());
    for (name, value) in from {
        if name.as_str().starts_with("impersonate-") {
            headers.append(name.clone(), value.clone());
        }
    }
    Ok(headers)
}

/// Returns the headers in `from` that may reach an API server, with capacity for `additional` more.
fn permitted_headers(from: &HeaderMap, additional: usize) -> Result<HeaderMap, ForwardError> {
    let options = connection_options(from);
    let mut headers = HeaderMap::with_capacity(from.len() + additional);
    for (name, value) in from {
        if !is_dropped(name) && !options.iter().any(|n| n == name.as_str()) && *name != SEC_WEBSOCKET_PROTOCOL {
            headers.append(name.clone(), value.clone());
        }
    }
    check_length(&headers)?;

    for value in from.get_all(SEC_WEBSOCKET_PROTOCOL) {
        if let Some(value) = without_bearer(value) {
            headers.append(SEC_WEBSOCKET_PROTOCOL, value);
        }
    }

    // The client address as reported by the gateway. The API server records it in its audit log.
    if let Some(address) = single_address(from) {
        headers.insert(FORWARDED_FOR, address);
    }
    Ok(headers)
}

fn connection_options(from: &HeaderMap) -> Vec<String> {
    let values = from.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .map(|token| token.trim().to_ascii_lowercase())
        .collect()
}

fn is_dropped(name: &HeaderName) -> bool {
    let name = name.as_str();
    // Some servers treat `X_Remote_User` as `X-Remote-User`.
    name.contains('_') || DROPPED.contains(&name) || DROPPED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn check_length(headers: &HeaderMap) -> Result<(), ForwardError> {
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter();
    match (lengths.next(), lengths.next()) {
        (None, _) => Ok(()),
        (Some(length), None) if length.to_str().is_ok_and(|text| text.parse::<u64>().is_ok()) => Ok(()),
        _ => Err(ForwardError::Length),
    }
}

fn without_bearer(value: &HeaderValue) -> Option<HeaderValue> {
    let text = value.to_str().ok()?;
    let protocols: Vec<&str> = text
        .split(',')
        .map(str::trim)
        .filter(|p| !p.starts_with(BEARER_PROTOCOL))
        .collect();
    let protocols = protocols.join(", ");
    if protocols.is_empty() {
        None
    } else {
        HeaderValue::from_str(&protocols).ok()
    }
}

fn single_address(from: &HeaderMap) -> Option<HeaderValue> {
    let mut values = from.get_all(FORWARDED_FOR).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return None;
    };
    let address: IpAddr = value.to_str().ok()?.parse().ok()?;
    HeaderValue::from_str(&address.to_string()).ok()
}

fn add_identity(headers: &mut HeaderMap, principal: &Principal, names: &IdentityHeaders) -> Result<(), ForwardError> {
    let value = |attribute: &'static str, text: &str| {
        HeaderValue::from_bytes(text.as_bytes()).map_err(|_bad| ForwardError::Identity { attribute })
    };

    headers.insert(names.user, value("user name", &principal.user)?);
    if let Some(name) = names.uid.filter(|_| !principal.uid.is_empty()) {
        headers.insert(name, value("uid", &principal.uid)?);
    }
    for group in &principal.groups {
        headers.append(names.group, value("group", group)?);
    }
    for (key, values) in &principal.extra {
        let name = extra_name(names.extra_prefix, key)?;
        for text in values {
            headers.append(name.clone(), value("extra attribute", text)?);
        }
    }
    Ok(())
}

/// Returns `prefix` followed by the lowercase key. Bytes that are invalid in a header name are percent-encoded.
fn extra_name(prefix: &str, key: &str) -> Result<HeaderName, ForwardError> {
    let bad = ForwardError::Identity {
        attribute: "extra attribute",
    };
    if key.is_empty() || key.len() > MAX_EXTRA_KEY_LEN {
        return Err(bad);
    }
    // `HeaderName` converts the hexadecimal digits to lowercase.
    let name = format!(
        "{prefix}{}",
        utf8_percent_encode(&key.to_lowercase(), EXTRA_KEY_ESCAPES)
    );
    HeaderName::from_bytes(name.as_bytes()).map_err(|_bad| bad)
}

/// Returns the upgrade protocol that `headers` request.
///
/// # Errors
///
/// Returns [`ForwardError::Protocol`] unless exactly one protocol is requested and it is SPDY/3.1 or WebSocket.
pub fn upgrade_protocol(headers: &HeaderMap) -> Result<&'static str, ForwardError> {
    let mut requested = headers.get_all(UPGRADE).iter();
    let (Some(requested), None) = (requested.next(), requested.next()) else {
        return Err(ForwardError::Protocol);
    };
    let supported = ["SPDY/3.1", "websocket"].into_iter();
    let mut supported = supported.filter(|name| requested.as_bytes().eq_ignore_ascii_case(name.as_bytes()));
    supported.next().ok_or(ForwardError::Protocol)
}

/// Returns `location` as a relative reference, or `None` if it leads to another server than the one at `host`. The
/// gateway decides which paths a redirect may lead to.
pub(super) fn relative_location(location: &HeaderValue, host: &HeaderValue) -> Option<HeaderValue> {
    let text = location.to_str().ok()?;
    let origin = format!("https://{}", host.to_str().ok()?);
    let path = text.strip_prefix(&origin).filter(|path| path.starts_with('/'));
    let relative = path.unwrap_or(text);
    let has_scheme = relative.split(['/', '?', '#']).next()?.contains(':');
    HeaderValue::from_str(relative)
        .ok()
        .filter(|_| !has_scheme && !relative.starts_with("//"))
}

/// Removes hop-by-hop, cookie and CORS headers from a response.
pub fn response_headers(headers: HeaderMap) -> HeaderMap {
    let options = connection_options(&headers);
    let hop = [CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE, SET_COOKIE, HOST];
    retain_headers(headers, |name| {
        let text = name.as_str();
        let hop = hop.contains(name) || text == "keep-alive" || text.starts_with("proxy-");
        !hop && !text.starts_with("access-control-") && !options.iter().any(|n| n == text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn map(entries: &[(&str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in entries {
            map.append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            );
        }
        map
    }

    fn ann() -> Principal {
        Principal {
            user: "ann".into(),
            uid: "u1".into(),
            groups: vec!["a".into(), "b".into()],
            extra: BTreeMap::from([("Example.com/Scope%".into(), vec!["x".into(), "y".into()])]),
            ..Principal::default()
        }
    }

    fn build_headers(entries: &[(&str, &str)]) -> Vec<(String, String)> {
        let headers = request_headers(&map(entries), &ann(), &IdentityHeaders::IMPERSONATION).unwrap();
        headers
            .iter()
            .map(|(n, v)| (n.to_string(), v.to_str().unwrap().to_owned()))
            .collect()
    }

    fn identity() -> Vec<(String, String)> {
        let pairs = [
            ("impersonate-user", "ann"),
            ("impersonate-uid", "u1"),
            ("impersonate-group", "a"),
            ("impersonate-group", "b"),
            ("impersonate-extra-example.com%2fscope%25", "x"),
            ("impersonate-extra-example.com%2fscope%25", "y"),
        ];
        pairs.map(|(n, v)| (n.to_owned(), v.to_owned())).to_vec()
    }

    #[test]
    fn identity_comes_from_the_assertion_only() {
        let malicious = [
            ("Impersonate-User", "root"),
            ("Impersonate-Group", "system:masters"),
            ("Impersonate-Uid", "0"),
            ("Impersonate-Extra-Scopes", "all"),
            ("impersonate_user", "root"),
            ("X-Remote-User", "root"),
            ("X_Remote_User", "root"),
            ("Authorization", "Bearer stolen"),
            ("Proxy-Authorization", "x"),
            ("Cookie", "x"),
            ("Connection", "Impersonate-User, Impersonate-Group"),
            ("Upgrade", "h2c"),
            ("Te", "trailers"),
            ("Transfer-Encoding", "chunked"),
            ("Forwarded", "for=1.2.3.4"),
            ("X-Forwarded-For", "1.2.3.4, 5.6.7.8"),
            ("X-Forwarded-Host", "evil"),
            ("Host", "evil"),
        ];
        assert_eq!(build_headers(&malicious), identity());
    }

    #[test]
    fn connection_header_drops_listed_headers_but_not_the_identity() {
        let mut expected = vec![("accept".to_owned(), "application/json".to_owned())];
        expected.extend(identity());
        let sent = [
            ("Connection", "Impersonate-User, X-Secret"),
            ("X-Secret", "1"),
            ("Accept", "application/json"),
        ];
        assert_eq!(build_headers(&sent), expected);
    }

    #[test]
    fn headers_that_clients_need_are_forwarded() {
        let allowed = [
            ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io"),
            ("content-type", "application/vnd.kubernetes.protobuf"),
            ("content-length", "5"),
            ("audit-id", "r1"),
            ("x-stream-protocol-version", "v5.channel.k8s.io"),
            ("x-stream-protocol-version", "v4.channel.k8s.io"),
            ("sec-websocket-key", "k"),
        ];
        let found = build_headers(&allowed);
        for (name, value) in allowed {
            assert!(found.contains(&(name.to_owned(), value.to_owned())), "{name}");
        }
        let protocols = "base64url.bearer.authorization.k8s.io.c2VjcmV0, v5.channel.k8s.io,v4.channel.k8s.io";
        let found = build_headers(&[("sec-websocket-protocol", protocols), ("x-forwarded-for", "10.0.0.1")]);
        assert!(found.contains(&(
            "sec-websocket-protocol".into(),
            "v5.channel.k8s.io, v4.channel.k8s.io".into()
        )));
        assert!(found.contains(&("x-forwarded-for".into(), "10.0.0.1".into())));
    }

    #[test]
    fn invalid_identity_and_content_length_are_rejected() {
        let malicious = Principal {
            user: "ann\r\nImpersonate-Group: system:masters".into(),
            ..Principal::default()
        };
        assert_eq!(
            request_headers(&HeaderMap::new(), &malicious, &IdentityHeaders::IMPERSONATION),
            Err(ForwardError::Identity { attribute: "user name" })
        );
        let utf8 = Principal {
            user: "Änne".into(),
            ..Principal::default()
        };
        assert!(request_headers(&HeaderMap::new(), &utf8, &IdentityHeaders::IMPERSONATION).is_ok());
        for lengths in [
            &[("content-length", "x")][..],
            &[("content-length", "1"), ("content-length", "2")],
        ] {
            assert_eq!(
                request_headers(&map(lengths), &ann(), &IdentityHeaders::IMPERSONATION),
                Err(ForwardError::Length)
            );
        }
    }

    #[test]
    fn only_kubernetes_upgrade_protocols_are_accepted() {
        for (value, expected) in [
            ("spdy/3.1", Ok("SPDY/3.1")),
            ("WebSocket", Ok("websocket")),
            ("h2c", Err(())),
        ] {
            assert_eq!(upgrade_protocol(&map(&[("upgrade", value)])).map_err(|_| ()), expected);
        }
        assert!(upgrade_protocol(&HeaderMap::new()).is_err());
        assert!(upgrade_protocol(&map(&[("upgrade", "websocket"), ("upgrade", "spdy/3.1")])).is_err());
        assert!(upgrade_protocol(&map(&[("upgrade", "websocket, h2c")])).is_err());
    }

    #[test]
    fn hop_by_hop_response_headers_are_removed() {
        let from = map(&[
            ("content-type", "application/json"),
            ("set-cookie", "a"),
            ("connection", "close, x-odd"),
            ("x-odd", "1"),
            ("access-control-allow-origin", "*"),
            ("warning", "299 - old"),
            ("audit-id", "r1"),
        ]);
        let mut names: Vec<String> = response_headers(from).keys().map(ToString::to_string).collect();
        // The order of headers with different names is not significant (RFC 9110, 5.3).
        names.sort();
        assert_eq!(names, ["audit-id", "content-type", "warning"]);
    }

    #[test]
    fn only_locations_on_the_api_server_are_kept() {
        let host = HeaderValue::from_static("127.0.0.1:6443");
        for (location, expected) in [
            ("/a:80/", Some("/a:80/")),
            ("../b?c=d:e", Some("../b?c=d:e")),
            ("https://127.0.0.1:6443/a", Some("/a")),
            ("https://127.0.0.1:6443//evil", None),
            ("https://127.0.0.1:6443@evil/", None),
            ("https://127.0.0.1:64430/a", None),
            ("//evil/", None),
        ] {
            let found = relative_location(&HeaderValue::from_static(location), &host);
            assert_eq!(found, expected.map(HeaderValue::from_static), "{location}");
        }
    }
}
