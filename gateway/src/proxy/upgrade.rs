//! Validates protocol upgrade requests and responses.
//!
//! Detection is broad: any upgrade-related header counts. Acceptance is narrow: exactly one of two protocols, over
//! HTTP/1.1, with exact tokens. Everything in between is rejected, because two HTTP parsers might disagree about it.

use hanse_api::status::{ApiResult, Reason, Status};
use http::header::{CONNECTION, HeaderMap, UPGRADE};
use http::{StatusCode, Version};

/// A protocol that the gateway can proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// RFC 6455.
    Websocket,
    /// SPDY/3.1, which older versions of kubectl use.
    Spdy,
}

impl Protocol {
    /// The token of the `Upgrade` header.
    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Websocket => "websocket",
            Self::Spdy => "SPDY/3.1",
        }
    }

    fn from_token(token: &str) -> Option<Self> {
        [Self::Websocket, Self::Spdy]
            .into_iter()
            .find(|p| p.token().eq_ignore_ascii_case(token))
    }
}

/// Tokens allowed in a `Connection` header. Any other is treated as an attempt to strip a header from the outgoing
/// request.
const CONNECTION_TOKENS: [&str; 5] = ["close", "keep-alive", "upgrade", "te", "http2-settings"];

/// Returns the protocol that a request wants to upgrade to, if any. Fails with 400 if the request is malformed.
pub(crate) fn requested_protocol(headers: &HeaderMap, version: Version) -> ApiResult<Option<Protocol>> {
    parse_upgrade(headers, version).map_err(|reason| Status::new(Reason::BadRequest, reason).into())
}

fn parse_upgrade(headers: &HeaderMap, version: Version) -> Result<Option<Protocol>, String> {
    let connection = tokens(headers, &CONNECTION)?;
    if let Some(unexpected) = connection.iter().find(|t| !CONNECTION_TOKENS.contains(&t.as_str())) {
        return Err(format!(
            "the Connection header names {unexpected:?}; only {} are accepted",
            CONNECTION_TOKENS.join(", ")
        ));
    }
    let has_upgrade_token = connection.iter().any(|t| t == "upgrade");
    let protocols = tokens(headers, &UPGRADE)?;
    match (has_upgrade_token, protocols.as_slice()) {
        (false, []) => Ok(None),
        (true, [token]) if version == Version::HTTP_11 => Protocol::from_token(token)
            .map(Some)
            .ok_or_else(|| format!("upgrade to {token:?} is not supported; use websocket or SPDY/3.1")),
        (true, [_]) => Err("Upgrade request required over HTTP/1.1".to_owned()),
        (true, []) => Err("the Connection header requests an upgrade, but there is no Upgrade header".to_owned()),
        (false, _) => Err("an Upgrade header without Connection: Upgrade".to_owned()),
        (true, _) => Err("more than one protocol in the Upgrade header".to_owned()),
    }
}

/// Returns true if `status` and `headers` grant an upgrade to exactly `protocol`.
pub(crate) fn is_granted(status: StatusCode, headers: &HeaderMap, protocol: Protocol) -> bool {
    let has_token =
        |name, token: &str| tokens(headers, name).is_ok_and(|t| t.iter().any(|x| x.eq_ignore_ascii_case(token)));
    let protocols = tokens(headers, &UPGRADE).unwrap_or_default();
    status == StatusCode::SWITCHING_PROTOCOLS
        && has_token(&CONNECTION, "upgrade")
        && matches!(protocols.as_slice(), [token] if Protocol::from_token(token) == Some(protocol))
}

fn tokens(headers: &HeaderMap, name: &http::HeaderName) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    for value in headers.get_all(name) {
        let text = value.to_str().map_err(|_| format!("the {name} header is not ASCII"))?;
        all.extend(
            text.split(',')
                .map(|t| t.trim().to_ascii_lowercase())
                .filter(|t| !t.is_empty()),
        );
    }
    Ok(all)
}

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

    #[test]
    fn only_well_formed_upgrade_requests_are_accepted() {
        let parse = |pairs: &[(&'static str, &'static str)]| requested_protocol(&headers(pairs), Version::HTTP_11);
        assert_eq!(parse(&[]), Ok(None));
        assert_eq!(parse(&[("connection", "keep-alive")]), Ok(None));
        assert_eq!(
            parse(&[("connection", "Upgrade"), ("upgrade", "websocket")]),
            Ok(Some(Protocol::Websocket))
        );
        assert_eq!(
            parse(&[("connection", "keep-alive, Upgrade"), ("upgrade", "WebSocket")]),
            Ok(Some(Protocol::Websocket))
        );
        assert_eq!(
            parse(&[("connection", "upgrade"), ("upgrade", "SPDY/3.1")]),
            Ok(Some(Protocol::Spdy))
        );
        for bad in [
            &[("connection", "Upgrade, HTTP2-Settings"), ("upgrade", "h2c")][..],
            &[("connection", "Upgrade"), ("upgrade", "websocket, h2c")],
            &[
                ("connection", "Upgrade"),
                ("upgrade", "websocket"),
                ("upgrade", "SPDY/3.1"),
            ],
            &[("connection", "Upgrade")],
            &[("upgrade", "websocket")],
            &[("connection", "xupgradex"), ("upgrade", "websocket")],
            &[("connection", "close, Impersonate-User")],
            &[("connection", "Authorization")],
        ] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        let h2 = requested_protocol(
            &headers(&[("connection", "Upgrade"), ("upgrade", "websocket")]),
            Version::HTTP_2,
        );
        assert!(h2.unwrap_err().message.contains("HTTP/1.1"));
    }

    #[test]
    fn only_an_exact_101_grants_the_upgrade() {
        let good = headers(&[("connection", "Upgrade"), ("upgrade", "websocket")]);
        assert!(is_granted(StatusCode::SWITCHING_PROTOCOLS, &good, Protocol::Websocket));
        assert!(!is_granted(StatusCode::SWITCHING_PROTOCOLS, &good, Protocol::Spdy));
        assert!(!is_granted(StatusCode::OK, &good, Protocol::Websocket));
        assert!(!is_granted(
            StatusCode::SWITCHING_PROTOCOLS,
            &headers(&[("upgrade", "websocket")]),
            Protocol::Websocket
        ));
        assert!(!is_granted(
            StatusCode::SWITCHING_PROTOCOLS,
            &HeaderMap::new(),
            Protocol::Websocket
        ));
    }
}
