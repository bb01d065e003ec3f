//! Header filtering for proxied requests and responses.
//!
//! Outgoing headers are built from an allowlist, never by editing the incoming set. A caller therefore cannot inject a
//! header that the gateway or the agent is supposed to set.

use super::upgrade::Protocol;
use hanse_api::fleet::server_list::GATEWAYS_HEADER;
use hanse_api::services::top::HOST_TIME_HEADER;
use hanse_audit::context::AUDIT_ID;
use hanse_tunnel::retain_headers;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use std::net::IpAddr;

/// Maximum length of the forwarded `User-Agent`. Longer values are truncated.
const MAX_USER_AGENT: usize = 256;
/// Name prefix of the WebSocket subprotocol in which browsers carry a bearer token.
const BEARER_SUBPROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Headers that an API server needs from a client.
const ALLOWED: [&str; 14] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "content-type",
    "content-encoding",
    "if-match",
    "if-none-match",
    "if-modified-since",
    "kubectl-command",
    "kubectl-session",
    "range",
    "traceparent",
    "tracestate",
    "cache-control",
];
const WEBSOCKET: [&str; 3] = ["sec-websocket-key", "sec-websocket-version", "sec-websocket-extensions"];
const SPDY: [&str; 1] = ["x-stream-protocol-version"];

/// Headers that are never forwarded to an application behind the API server. Applications receive all others.
const DENIED_FOR_APPS: [&str; 20] = [
    "authorization",
    "cookie",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "forwarded",
    "x-real-ip",
    "via",
    "audit-id",
    "te",
    "trailer",
    "transfer-encoding",
    "keep-alive",
    "connection",
    "upgrade",
    "expect",
    "http2-settings",
    "content-length",
    "host",
    "user-agent",
];
const DENIED_PREFIXES: [&str; 6] = [
    "impersonate-",
    "x-remote-",
    "proxy-",
    "x-forwarded-",
    "x-hanse-",
    "sec-websocket-",
];

/// Request properties that the gateway determines itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwardingContext<'a> {
    /// Newly generated ID of this request.
    pub(crate) audit_id: &'a str,
    /// IP address of the client.
    pub(crate) client: IpAddr,
    /// The requested protocol upgrade, if any.
    pub(crate) upgrade: Option<Protocol>,
    /// True if the target is an application behind the API server.
    pub(crate) app_proxy: bool,
}

/// Returns the headers to send upstream.
pub(crate) fn request_headers(incoming: &HeaderMap, context: &ForwardingContext<'_>) -> HeaderMap {
    let hop_by_hop = connection_options(incoming);
    let is_end_to_end = |name: &str| !hop_by_hop.iter().any(|n| n == name);
    let upgrade_headers: &[&str] = match context.upgrade {
        Some(Protocol::Websocket) => &WEBSOCKET,
        Some(Protocol::Spdy) => &SPDY,
        None => &[],
    };

    // Reserve capacity for the gateway's own headers.
    let mut out = HeaderMap::with_capacity(incoming.len() + 2);
    for (name, value) in incoming {
        let text = name.as_str();
        let allowed = ALLOWED.contains(&text)
            || upgrade_headers.contains(&text)
            || (context.app_proxy && is_allowed_for_apps(name));
        if allowed && is_end_to_end(text) {
            out.append(name.clone(), value.clone());
        }
    }

    if let Some(agent) = incoming.get(header::USER_AGENT)
        && is_end_to_end("user-agent")
    {
        let bytes = &agent.as_bytes()[..agent.len().min(MAX_USER_AGENT)];
        if let Ok(value) = HeaderValue::from_bytes(bytes) {
            out.insert(header::USER_AGENT, value);
        }
    }
    if context.upgrade == Some(Protocol::Websocket) && is_end_to_end("sec-websocket-protocol") {
        copy_subprotocols(incoming, &mut out);
    }

    add_gateway_headers(context, &mut out);
    out
}

/// Copies the caller's token and impersonation headers. Call it only for a token that the target itself has issued.
pub(crate) fn copy_credentials(incoming: &HeaderMap, out: &mut HeaderMap) {
    for (name, value) in incoming {
        if name == header::AUTHORIZATION || name.as_str().starts_with("impersonate-") {
            out.append(name.clone(), value.clone());
        }
    }
}

/// Adds the gateway's own headers. This runs last and uses `insert`, so it replaces any copied value.
fn add_gateway_headers(context: &ForwardingContext<'_>, out: &mut HeaderMap) {
    if let Ok(id) = HeaderValue::from_str(context.audit_id) {
        out.insert(AUDIT_ID, id);
    }
    if let Ok(client) = HeaderValue::from_str(&context.client.to_string()) {
        out.insert(FORWARDED_FOR, client);
    }
    if let Some(protocol) = context.upgrade {
        out.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        out.insert(header::UPGRADE, HeaderValue::from_static(protocol.token()));
    }
}

fn is_allowed_for_apps(name: &HeaderName) -> bool {
    let name = name.as_str();
    !DENIED_FOR_APPS.contains(&name)
        && !DENIED_PREFIXES.iter().any(|p| name.starts_with(p))
        // Some servers treat `X_Auth` and `X-Auth` as the same header.
        && !name.contains('_')
}

/// Copies the offered WebSocket subprotocols, except the one that carries a bearer token.
fn copy_subprotocols(incoming: &HeaderMap, out: &mut HeaderMap) {
    let offered = incoming.get_all(header::SEC_WEBSOCKET_PROTOCOL);
    let retained: Vec<&str> = offered
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .map(str::trim)
        .filter(|p| !p.is_empty() && !p.starts_with(BEARER_SUBPROTOCOL))
        .collect();
    if let (false, Ok(value)) = (retained.is_empty(), HeaderValue::from_str(&retained.join(", "))) {
        out.insert(header::SEC_WEBSOCKET_PROTOCOL, value);
    }
}

/// Hop-by-hop response headers.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "proxy-authenticate",
    "http2-settings",
];
/// Response headers with which a tenant's server could affect the gateway's origin in a browser.
const ORIGIN_BOUND: [&str; 21] = [
    "refresh",
    "service-worker-allowed",
    "nel",
    "report-to",
    "reporting-endpoints",
    "set-cookie",
    "set-cookie2",
    "alt-svc",
    "strict-transport-security",
    "clear-site-data",
    "public-key-pins",
    "expect-ct",
    "accept-ch",
    "critical-ch",
    "origin-agent-cluster",
    "set-login",
    "use-as-dictionary",
    "speculation-rules",
    "timing-allow-origin",
    "sec-session-registration",
    "secure-session-registration",
];

/// Returns the header names listed in `Connection`, which are hop-by-hop (RFC 9110, section 7.6.1). Values are parsed
/// as bytes, so a non-ASCII name cannot hide the others.
fn connection_options(headers: &HeaderMap) -> Vec<String> {
    let values = headers.get_all(header::CONNECTION).iter();
    let names = values.flat_map(|v| v.as_bytes().split(|b| *b == b','));
    let text = |name: &[u8]| String::from_utf8_lossy(name.trim_ascii()).to_ascii_lowercase();
    names.map(text).collect()
}

/// Returns the upstream response headers that the caller may see. For an upgrade, the gateway adds its own afterwards.
pub(crate) fn response_headers(upstream: HeaderMap) -> HeaderMap {
    let hop_by_hop = connection_options(&upstream);
    retain_headers(upstream, |name| {
        let text = name.as_str();
        !HOP_BY_HOP.contains(&text)
            && !ORIGIN_BOUND.contains(&text)
            && !text.starts_with("access-control-")
            && text != GATEWAYS_HEADER
            && text != HOST_TIME_HEADER
            && !hop_by_hop.iter().any(|n| n == text)
    })
}

/// Adds the headers that keep a browser from running a proxied response as active content of the gateway's origin.
pub(crate) fn sandbox(mut headers: HeaderMap) -> HeaderMap {
    // A browser enforces every policy, so one from the upstream can only restrict the response further.
    headers.append(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, value.parse().unwrap());
        }
        map
    }

    fn context(upgrade: Option<Protocol>, app_proxy: bool) -> ForwardingContext<'static> {
        ForwardingContext {
            audit_id: "id-1",
            client: "10.0.0.9".parse().unwrap(),
            upgrade,
            app_proxy,
        }
    }

    fn hostile_headers() -> HeaderMap {
        headers(&[
            ("authorization", "Bearer x"),
            ("cookie", "a=b"),
            ("impersonate-user", "root"),
            ("impersonate-uid", "1"),
            ("impersonate-extra-scopes", "x"),
            ("x-remote-user", "root"),
            ("x-remote-group", "system:masters"),
            ("x-forwarded-for", "1.2.3.4"),
            ("forwarded", "for=1.2.3.4"),
            ("via", "x"),
            ("x-real-ip", "1.2.3.4"),
            ("proxy-authorization", "x"),
            ("audit-id", "forged"),
            ("te", "trailers"),
            ("trailer", "x"),
            ("transfer-encoding", "chunked"),
            ("content-length", "5"),
            ("keep-alive", "5"),
            ("expect", "100-continue"),
            ("http2-settings", "x"),
            ("x_remote_user", "root"),
            ("impersonate_user", "root"),
            ("x-hanse-principal", "root"),
            ("host", "evil"),
        ])
    }

    #[test]
    fn hostile_headers_are_not_forwarded() {
        for app in [false, true] {
            let out = request_headers(&hostile_headers(), &context(None, app));
            let names: Vec<&str> = out.keys().map(HeaderName::as_str).collect();
            assert_eq!(names, ["audit-id", "x-forwarded-for"], "app: {app}");
            assert_eq!(out["audit-id"], "id-1");
            assert_eq!(out["x-forwarded-for"], "10.0.0.9");
        }
    }

    #[test]
    fn allowlisted_headers_are_forwarded() {
        let incoming = headers(&[
            ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io"),
            ("content-type", "application/merge-patch+json"),
            ("accept-encoding", "gzip"),
            ("kubectl-command", "kubectl get"),
            ("x-custom", "1"),
        ]);
        let out = request_headers(&incoming, &context(None, false));
        assert_eq!(out["accept"], incoming["accept"]);
        assert_eq!(out["content-type"], incoming["content-type"]);
        assert_eq!(out["accept-encoding"], "gzip");
        assert!(!out.contains_key("x-custom"));
        assert_eq!(request_headers(&incoming, &context(None, true))["x-custom"], "1");
        assert_eq!(
            request_headers(&incoming, &context(None, true))
                .get_all("accept")
                .iter()
                .count(),
            1
        );
    }

    #[test]
    fn headers_named_in_connection_are_dropped() {
        let mut incoming = headers(&[
            ("connection", "close, X-Secret"),
            ("x-secret", "1"),
            ("x-custom", "1"),
            ("range", "bytes=0-1"),
        ]);
        incoming.append("connection", HeaderValue::from_bytes(b"range,\xff").unwrap());
        let out = request_headers(&incoming, &context(None, true));
        assert!(out.contains_key("x-custom") && !out.contains_key("x-secret") && !out.contains_key("range"));
        let out = response_headers(incoming);
        assert!(out.contains_key("x-custom") && !out.contains_key("x-secret") && !out.contains_key("range"));
    }

    #[test]
    fn long_user_agent_is_truncated() {
        let mut incoming = HeaderMap::new();
        incoming.insert("user-agent", HeaderValue::from_str(&"a".repeat(1000)).unwrap());
        assert_eq!(
            request_headers(&incoming, &context(None, true))["user-agent"].len(),
            MAX_USER_AGENT
        );
    }

    #[test]
    fn upgrade_headers_are_forwarded_only_for_upgrades() {
        let incoming = headers(&[
            ("connection", "Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-key", "k"),
            ("sec-websocket-version", "13"),
            (
                "sec-websocket-protocol",
                "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.c2VjcmV0",
            ),
            ("x-stream-protocol-version", "v4.channel.k8s.io"),
        ]);
        let plain = request_headers(&incoming, &context(None, true));
        for name in ["connection", "upgrade", "sec-websocket-key", "sec-websocket-protocol"] {
            assert!(!plain.contains_key(name), "{name}");
        }
        let out = request_headers(&incoming, &context(Some(Protocol::Websocket), false));
        assert_eq!(out["upgrade"], "websocket");
        assert_eq!(out["connection"], "Upgrade");
        assert_eq!(out["sec-websocket-key"], "k");
        assert_eq!(out["sec-websocket-protocol"], "v5.channel.k8s.io");
        assert!(!out.contains_key("x-stream-protocol-version"));
        let out = request_headers(&incoming, &context(Some(Protocol::Spdy), false));
        assert_eq!(out["upgrade"], "SPDY/3.1");
        assert_eq!(out["x-stream-protocol-version"], "v4.channel.k8s.io");
        assert!(!out.contains_key("sec-websocket-key"));
    }

    #[test]
    fn responses_lose_hop_by_hop_and_origin_bound_headers() {
        let upstream = headers(&[
            ("content-type", "application/json"),
            ("audit-id", "x"),
            ("warning", "299 - \"old\""),
            ("retry-after", "1"),
            ("x-kubernetes-pf-flowschema-uid", "u"),
            ("set-cookie", "a=b"),
            ("access-control-allow-origin", "*"),
            ("alt-svc", "h3=\":1\""),
            ("transfer-encoding", "chunked"),
            ("connection", "close, x-secret"),
            ("x-secret", "1"),
        ]);
        let out = response_headers(upstream);
        let mut names: Vec<&str> = out.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(
            names,
            [
                "audit-id",
                "content-type",
                "retry-after",
                "warning",
                "x-kubernetes-pf-flowschema-uid"
            ]
        );
    }
}
