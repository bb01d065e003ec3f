//! Tests of how the gateway serves the files of the web UI.

use crate::fixture::{Client, Fixture, TestResponse};
use hanse_gateway::WebFiles;

const FILES: WebFiles = &[
    ("index.html", b"the page"),
    ("favicon.svg", b"the icon"),
    ("assets/app-1a2b.js", b"the script"),
    ("assets/app-1a2b.js.gz", b"the compressed script"),
];
const SCRIPT: &str = "/ui/assets/app-1a2b.js";

/// Starts a gateway, and returns it with a client that has no credentials.
async fn start() -> (Fixture, Client) {
    let fixture = Fixture::with(|deps| deps.web_files = FILES).await;
    let anonymous = fixture.client(None);
    (fixture, anonymous)
}

async fn get_with(client: &Client, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    client.send(client.request("GET", path, headers, "")).await
}

#[tokio::test]
async fn files_and_pages_are_served_without_credentials() {
    let (fixture, client) = start().await;
    let html = "text/html; charset=utf-8";
    let immutable = "public, max-age=31536000, immutable";
    for (path, text, media_type, cache_control) in [
        ("/ui/", "the page", html, "no-cache"),
        ("/ui/tenants/default/v1.2?tab=logs", "the page", html, "no-cache"),
        ("/ui/../metrics", "the page", html, "no-cache"),
        ("/ui/%ff", "the page", html, "no-cache"),
        ("/ui/favicon.svg", "the icon", "image/svg+xml", "no-cache"),
        (SCRIPT, "the script", "text/javascript; charset=utf-8", immutable),
    ] {
        let response = client.get(path).await;
        assert_eq!(response.code, 200, "{path}");
        assert_eq!(response.text, text, "{path}");
        assert_eq!(response.headers["content-type"], media_type, "{path}");
        assert_eq!(response.headers["cache-control"], cache_control, "{path}");
    }
    let metrics = fixture.admin().get("/metrics").await.text;
    assert!(metrics.contains("route=\"ui\"} 6"), "{metrics}");

    let head = client.send(client.request("HEAD", "/ui/", &[], "")).await;
    assert_eq!((head.code.as_u16(), head.text.as_str()), (200, ""));
    client.send(client.request("POST", "/ui/", &[], "")).await.fails(405);
}

#[tokio::test]
async fn root_redirects_to_the_ui() {
    let (_fixture, client) = start().await;
    for path in ["/", "/ui"] {
        let response = client.get(path).await;
        assert_eq!(response.code, 307, "{path}");
        assert_eq!(response.headers["location"], "/ui/", "{path}");
    }
}

/// During an upgrade, another server may have the file.
#[tokio::test]
async fn missing_asset_is_not_found_and_not_cached() {
    let (_fixture, client) = start().await;
    for name in [
        "app-0000.js",
        "",
        "app-1a2b.js.gz",
        "../index.html",
        "..%2f..%2fversion",
    ] {
        let response = client.get(&format!("/ui/assets/{name}")).await;
        response.fails(404);
        assert_eq!(response.headers["cache-control"], "no-cache, private", "{name}");
    }
}

#[tokio::test]
async fn each_encoding_is_revalidated_by_its_own_etag() {
    let (_fixture, client) = start().await;
    let gzip = ("accept-encoding", "gzip, br");
    let plain = client.get(SCRIPT).await;
    let compressed = get_with(&client, SCRIPT, &[gzip]).await;
    assert!(!plain.headers.contains_key("content-encoding"));
    assert_eq!(compressed.text, "the compressed script");
    assert_eq!(compressed.headers["content-encoding"], "gzip");
    assert_eq!(compressed.headers["vary"], "Accept-Encoding");
    let without_gzip_file = get_with(&client, "/ui/", &[gzip]).await;
    assert!(!without_gzip_file.headers.contains_key("content-encoding"));

    let etag = compressed.headers["etag"].to_str().unwrap();
    let in_list = format!("\"other\", W/{etag}");
    for (cached, code) in [
        (etag, 304),
        (in_list.as_str(), 304),
        (plain.headers["etag"].to_str().unwrap(), 200),
    ] {
        let response = get_with(&client, SCRIPT, &[gzip, ("if-none-match", cached)]).await;
        assert_eq!(response.code, code, "{cached}");
        assert_eq!(response.bytes.is_empty(), code == 304, "{cached}");
        assert_eq!(response.headers["etag"], etag);
    }
}

#[tokio::test]
async fn pages_may_run_only_the_scripts_of_the_ui() {
    let (_fixture, client) = start().await;
    let request = || client.request("GET", "/ui/projects", &[], "");
    for response in [client.send(request()).await, client.send_h2(request()).await] {
        let policy = response.headers["content-security-policy"].to_str().unwrap();
        for directive in [
            "default-src 'none'",
            "script-src https://gateway/ui/assets/",
            "connect-src 'self'",
            "frame-ancestors 'none'",
            "base-uri 'none'",
            "form-action 'self'",
        ] {
            assert!(policy.split("; ").any(|d| d == directive), "{directive} in {policy}");
        }
        assert_eq!(response.headers["x-content-type-options"], "nosniff");
        assert_eq!(response.headers["cross-origin-opener-policy"], "same-origin");
        assert_eq!(response.headers["cross-origin-resource-policy"], "same-origin");
        assert_eq!(response.headers["referrer-policy"], "same-origin");
    }
}
