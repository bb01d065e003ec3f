//! Property tests: identity headers and hop-by-hop headers are never forwarded.

use super::*;
use crate::fuzzing::cases;
use proptest::prelude::*;

const NAMES: &[&str] = &[
    "Impersonate-User",
    "Impersonate-Group",
    "Impersonate-Uid",
    "Impersonate-Extra-Scopes",
    "X-Remote-User",
    "X-Remote-Group",
    "X-Remote-Extra-a",
    "X-Remote-Uid",
    "Authorization",
    "Cookie",
    "Connection",
    "Keep-Alive",
    "Proxy-Connection",
    "Proxy-Authorization",
    "TE",
    "Trailer",
    "Transfer-Encoding",
    "Upgrade",
    "HTTP2-Settings",
    "Content-Length",
    "Host",
    "Expect",
    "Forwarded",
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Client-Cert",
    "X-Real-IP",
    "Via",
    "Audit-Id",
    "X-Hanse-Principal",
    "X_Remote_User",
    "Impersonate_User",
    "Sec-WebSocket-Key",
    "Sec-WebSocket-Protocol",
    "Sec-WebSocket-Extensions",
    "X-Stream-Protocol-Version",
    "Accept",
    "Content-Type",
    "User-Agent",
    "X-Custom",
    "X-Secret",
    "Range",
    "Set-Cookie",
    "Alt-Svc",
    "Access-Control-Allow-Origin",
    "Warning",
];
/// Headers that are hop-by-hop even if `Connection` does not list them.
const HOP_BY_HOP: [&str; 8] = [
    "keep-alive",
    "proxy-connection",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "http2-settings",
    "proxy-authenticate",
];
const WORDS: &[&str] = &[
    "close",
    "Upgrade",
    "keep-alive",
    "X-Secret",
    "x-custom",
    "ACCEPT",
    "User-Agent",
    "Warning",
];

fn with_random_case(name: &str, case_bits: u64) -> String {
    let set_case = |(at, c): (usize, char)| {
        if case_bits >> (at % 64) & 1 == 1 {
            c.to_ascii_uppercase()
        } else {
            c.to_ascii_lowercase()
        }
    };
    name.chars().enumerate().map(set_case).collect()
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    let words = prop::collection::vec(prop::sample::select(WORDS), 1..4);
    prop_oneof![
        "[ -~]{0,12}".prop_map(String::into_bytes),
        words.clone().prop_map(|w| w.join(", ").into_bytes()),
        // With a non-ASCII byte.
        words.prop_map(|w| [w.join(",").as_bytes(), b", \xff"].concat()),
        Just(b"v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.c2VjcmV0".to_vec()),
    ]
}

fn any_headers() -> impl Strategy<Value = HeaderMap> {
    let known = (prop::sample::select(NAMES), any::<u64>()).prop_map(|(n, case_bits)| with_random_case(n, case_bits));
    let name = prop_oneof![4 => known, 1 => "[!#$%&'*+.^_`|~0-9A-Za-z-]{1,20}"];
    prop::collection::vec((name, value()), 0..24).prop_map(|pairs| {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_bytes(&value).unwrap(),
            );
        }
        map
    })
}

/// Independent parser for the names in `Connection`.
fn connection_names(headers: &HeaderMap) -> Vec<String> {
    let mut names = vec![String::new()];
    for value in headers.get_all("connection") {
        for byte in value.as_bytes() {
            match byte {
                b',' => names.push(String::new()),
                b' ' | b'\t' => {}
                other => names.last_mut().unwrap().push(char::from(other.to_ascii_lowercase())),
            }
        }
        names.push(String::new());
    }
    names
}

fn context(upgrade: Option<Protocol>, app_proxy: bool) -> ForwardingContext<'static> {
    ForwardingContext {
        audit_id: "ours",
        client: "10.0.0.9".parse().unwrap(),
        upgrade,
        app_proxy,
    }
}

proptest! {
    #![proptest_config(cases(400))]

    #[test]
    fn identity_headers_are_never_forwarded(
        incoming in any_headers(),
        upgrade in prop::sample::select(&[None, Some(Protocol::Websocket), Some(Protocol::Spdy)][..]),
        app in any::<bool>(),
    ) {
        let out = request_headers(&incoming, &context(upgrade, app));
        let named = connection_names(&incoming);
        for (name, value) in &out {
            let text = name.as_str();
            let set_by_gateway = ["audit-id", "x-forwarded-for", "connection", "upgrade"].contains(&text);
            prop_assert!(set_by_gateway || !named.iter().any(|n| n == text), "{text} belongs to the connection");
            prop_assert!(!HOP_BY_HOP.contains(&text), "{text}");
            for prefix in ["impersonate", "x-remote", "x-hanse-", "proxy-"] {
                prop_assert!(!text.replace('_', "-").starts_with(prefix), "{text}");
            }
            for bad in ["authorization", "cookie", "host", "content-length", "forwarded", "via", "x-real-ip", "expect"] {
                prop_assert_ne!(text, bad);
            }
            prop_assert!(!text.contains('_'), "{text}");
            prop_assert!(!value.as_bytes().windows(6).any(|w| w == b"bearer") || text != "sec-websocket-protocol");
        }
        let values = |name: &str| out.get_all(name).iter().map(|v| v.to_str().unwrap().to_owned()).collect::<Vec<_>>();
        prop_assert_eq!(values("audit-id"), ["ours"]);
        prop_assert_eq!(values("x-forwarded-for"), ["10.0.0.9"]);
        let (connection, token) = upgrade.map_or((vec![], vec![]), |p| (vec!["Upgrade"], vec![p.token()]));
        prop_assert_eq!(values("connection"), connection);
        prop_assert_eq!(values("upgrade"), token);
    }

    #[test]
    fn hop_by_hop_response_headers_are_dropped(upstream in any_headers()) {
        let out = response_headers(upstream.clone());
        let named = connection_names(&upstream);
        for (name, _) in &out {
            let text = name.as_str();
            prop_assert!(!named.iter().any(|n| n == text), "{text} belongs to the connection");
            for bad in ["connection", "upgrade", "set-cookie", "alt-svc"] {
                prop_assert_ne!(text, bad);
            }
            prop_assert!(!text.starts_with("access-control-"), "{text}");
            prop_assert!(text == "proxy-authorization" || !HOP_BY_HOP.contains(&text), "{text}");
        }
        // All other headers are preserved, with their repetitions and order.
        for name in ["x-real-ip", "content-type", "x-secret"].iter().filter(|n| !named.iter().any(|c| c == *n)) {
            prop_assert!(out.get_all(*name).iter().eq(upstream.get_all(*name).iter()));
        }
    }
}
