//! Request smuggling tests, written as raw bytes to a real gateway.
//!
//! A request with ambiguous framing is either rejected and its connection closed, or reaches the agent as a single
//! request with exactly the intended body.

use crate::fixture::{DEMO, Fixture, soon};
use hanse_gateway::access_key;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Maximum number of response bytes that these tests read.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Writes `bytes` to a new connection, and reads until it closes or `enough` responses have started.
async fn send_raw(fixture: &Fixture, bytes: &[u8], enough: usize) -> String {
    let mut stream = fixture.admin().tls(b"http/1.1").await;
    // The gateway may already have rejected the request and closed the connection.
    let written = stream.write_all(bytes).await.and(stream.flush().await);
    let mut text = Vec::new();
    let mut part = [0; 4096];
    let heads = |text: &[u8]| String::from_utf8_lossy(text).matches("HTTP/1.1 ").count();
    while heads(&text) < enough && text.len() < MAX_RESPONSE_BYTES {
        match soon(stream.read(&mut part)).await {
            Ok(0) | Err(_) => break,
            Ok(n) => text.extend_from_slice(&part[..n]),
        }
    }
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(written.is_ok() || !text.is_empty(), "{written:?}");
    text
}

/// Builds a POST by the administrator, with `lines` after the standard headers.
fn post(lines: &str, body: &str) -> String {
    let key = access_key("admin", "admin-secret");
    format!(
        "POST {DEMO}/api/v1/namespaces HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer {key}\r\n{lines}\r\n\r\n{body}"
    )
}

/// Requests with ambiguous framing are rejected. Neither they nor the bytes after them are forwarded.
#[tokio::test]
async fn ambiguous_framing_is_rejected() {
    let fixture = Fixture::start().await;
    let second = format!("GET {DEMO}/smuggled HTTP/1.1\r\nHost: gateway\r\n\r\n");
    for lines in [
        "Content-Length: 0\r\nContent-Length: 5",
        "Content-Length: 5, 0",
        "Content-Length: +5",
        "Content-Length: 0x5",
        "Content-Length: -1",
        "Content-Length: 99999999999999999999",
        "Content-Length : 5",
        "Transfer-Encoding : chunked",
        "Transfer-Encoding: xchunked",
        "Transfer-Encoding: chunked, identity",
        "Transfer-Encoding: identity",
        "Transfer-Encoding: \x0bchunked",
        "Transfer-Encoding:\r\n chunked",
        "X: y\r\n folded",
        "X: a\rTransfer-Encoding: chunked",
        "X\0: y",
        "X: a\0b",
        " X: y",
        ": y",
    ] {
        let response = send_raw(&fixture, post(lines, &second).as_bytes(), 2).await;
        assert!(response.starts_with("HTTP/1.1 400"), "{lines:?}: {response}");
        assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{lines:?}: {response}");
        assert_eq!(fixture.agent.count(), 0, "{lines:?}");
    }
}

/// `Content-Length` together with chunked encoding (RFC 9112, section 6.3) is either rejected, or ignored and not
/// forwarded.
#[tokio::test]
async fn content_length_is_ignored_for_chunked_bodies() {
    let fixture = Fixture::start().await;
    for lines in [
        "Content-Length: 6\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 6",
        "Content-Length: 0\r\nTransfer-Encoding: chunked",
    ] {
        let before = fixture.agent.count();
        let response = send_raw(&fixture, post(lines, "3\r\nabc\r\n0\r\n\r\n").as_bytes(), 1).await;
        if response.starts_with("HTTP/1.1 400") {
            assert_eq!(fixture.agent.count(), before, "{lines:?}");
            continue;
        }
        assert!(response.starts_with("HTTP/1.1 200"), "{lines:?}: {response}");
        let seen = fixture.agent.last();
        assert_eq!(fixture.agent.count(), before + 1);
        for name in ["content-length", "transfer-encoding"] {
            let header = seen.head.headers.get(name);
            assert!(header.is_none_or(|value| value == "3"), "{lines:?}: {name}: {header:?}");
        }
    }
}

#[tokio::test]
async fn content_length_is_normalized_and_forwarded() {
    let fixture = Fixture::start().await;
    let response = send_raw(&fixture, post("Content-Length: 003", "abc").as_bytes(), 1).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert_eq!(fixture.agent.last().head.headers["content-length"], "3");
}

/// Malformed chunks abort the request. It is never applied with a partial body, and the following bytes are not parsed
/// as a new request.
#[tokio::test]
async fn malformed_chunks_close_the_connection() {
    let fixture = Fixture::start().await;
    let second = format!("GET {DEMO}/smuggled HTTP/1.1\r\nHost: gateway\r\n\r\n");
    for body in [
        "zz\r\nabc\r\n",
        "-1\r\n\r\n",
        "fffffffffffffffff\r\nabc\r\n",
        "3\r\nabcd\r\n0\r\n\r\n",
        "3 3\r\nabc\r\n",
    ] {
        let bytes = post("Transfer-Encoding: chunked", &format!("{body}{second}"));
        let response = send_raw(&fixture, bytes.as_bytes(), 2).await;
        assert!(response.matches("HTTP/1.1 ").count() <= 1, "{body:?}: {response}");
        if fixture.agent.count() > 0 {
            assert!(
                !fixture.agent.last().head.path_and_query.as_str().contains("smuggled"),
                "{body:?}"
            );
        }
    }
}

/// Covers malformed request lines, and targets that name another host.
#[tokio::test]
async fn malformed_request_lines_are_rejected() {
    let fixture = Fixture::start().await;
    let key = access_key("admin", "admin-secret");
    for first in [
        "CONNECT 127.0.0.1:22 HTTP/1.1",
        &format!("GET {DEMO}/version HTTP/2.0"),
        &format!("GET {DEMO}/version HTTP/0.9"),
        &format!("GET  {DEMO}/version HTTP/1.1"),
        &format!("GET {DEMO}/ver sion HTTP/1.1"),
        &format!("GE\tT {DEMO}/version HTTP/1.1"),
        "PRI * HTTP/2.0",
        "OPTIONS * HTTP/1.1",
    ] {
        let bytes = format!("{first}\r\nHost: gateway\r\nAuthorization: Bearer {key}\r\n\r\n");
        let response = send_raw(&fixture, bytes.as_bytes(), 1).await;
        let rejected =
            response.is_empty() || response.starts_with("HTTP/1.1 4") || response.starts_with("HTTP/1.1 505");
        assert!(rejected, "{first}: {response}");
        assert_eq!(fixture.agent.count(), 0, "{first}");
    }
    // A host in the request target is ignored. Only the path determines the destination.
    let bytes = format!(
        "GET https://evil.example{DEMO}/version HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer {key}\r\n\r\n"
    );
    let response = send_raw(&fixture, bytes.as_bytes(), 1).await;
    assert!(
        response.starts_with("HTTP/1.1 200") || response.starts_with("HTTP/1.1 400"),
        "{response}"
    );
    if fixture.agent.count() == 1 {
        assert_eq!(fixture.agent.last().head.path_and_query, "/version");
    }
}

/// HTTP/2 is available only through ALPN. An `h2c` upgrade is not granted, and a bare connection preface is rejected.
#[tokio::test]
async fn http2_requires_alpn() {
    let fixture = Fixture::start().await;
    let key = access_key("admin", "admin-secret");
    for path in [DEMO, "/kubernetes/management/version", "/healthz"] {
        let bytes = format!(
            "GET {path} HTTP/1.1\r\nHost: gateway\r\nAuthorization: Bearer {key}\r\nConnection: Upgrade, HTTP2-Settings\r\n\
             Upgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQ\r\n\r\n"
        );
        let response = send_raw(&fixture, bytes.as_bytes(), 1).await;
        assert!(
            !response.is_empty() && !response.starts_with("HTTP/1.1 101"),
            "{path}: {response}"
        );
    }
    let response = send_raw(&fixture, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0", 1).await;
    assert!(
        response.is_empty() || response.starts_with("HTTP/1.1 4") || response.starts_with("HTTP/1.1 505"),
        "{response}"
    );
    assert_eq!(fixture.agent.count(), 0);
}
