//! Regression tests for vulnerabilities of other proxies (table A9 of the notes on proxies), run against a real
//! gateway.

use crate::fixture::{API, CLUSTER, DEMO, Fixture, TENANT, plain};
use hanse_api::access::GROUP_TENANT_ADMINS;
use hanse_tunnel::{Target, empty_body, full_body};
use http::Response;

/// CVE-2021-31999, CVE-2022-23652, CVE-2025-48865: `Connection` names a header that the proxy adds, so that the header
/// is stripped in transit. The gateway rejects such requests, and does not carry the identity in a header at all.
#[tokio::test]
async fn connection_cannot_name_other_headers() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for value in [
        "Impersonate-User",
        "keep-alive, Impersonate-User",
        "close, x-remote-user",
        "Authorization",
        "Audit-Id",
    ] {
        for path in [format!("{DEMO}/version"), format!("{API}/projects")] {
            admin
                .send(admin.request("GET", &path, &[("connection", value)], ""))
                .await
                .fails(400);
        }
    }
    assert_eq!(fixture.agent.count(), 0);
    assert_eq!(
        admin
            .send(admin.request("GET", &format!("{DEMO}/version"), &[("connection", "keep-alive")], ""))
            .await
            .code,
        200
    );
}

/// CVE-2025-64484, CVE-2026-30851 and similar: a proxy forwards an identity header that it should set itself. The
/// gateway derives the identity from credentials only.
#[tokio::test]
async fn caller_headers_cannot_set_the_identity() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let hostile = [
        ("x-remote-user", "root"),
        ("x-remote-group", "system:masters"),
        ("x_remote_user", "root"),
        ("impersonate_user", "root"),
        ("x-forwarded-for", "1.2.3.4"),
        ("x-forwarded-user", "root"),
        ("forwarded", "for=1.2.3.4"),
        ("via", "1.1 x"),
        ("audit-id", "forged"),
        ("cookie", "session=1"),
        ("x-hanse-principal", "root"),
        ("proxy-authorization", "Basic x"),
        ("te", "trailers"),
    ];
    for path in ["/version", "/api/v1/namespaces/a/services/web/proxy/x"] {
        admin
            .send(admin.request("GET", &format!("{DEMO}{path}"), &hostile, ""))
            .await;
        let seen = fixture.agent.last();
        let names: Vec<&str> = seen.head.headers.keys().map(http::HeaderName::as_str).collect();
        assert_eq!(names, ["audit-id", "x-forwarded-for"], "{path}");
        assert_ne!(seen.head.headers["audit-id"], "forged");
        assert_eq!(seen.head.headers["x-forwarded-for"], "127.0.0.1");
        let claims = seen.verified.claims;
        assert_eq!(claims.principal.user, "admin");
        assert_eq!(
            (claims.cluster.as_str(), &claims.target),
            (CLUSTER, &Target::Tenant { id: TENANT.into() })
        );
        assert!(claims.principal.is_in(GROUP_TENANT_ADMINS));
        // GHSA-c7xh-gjv4-4jgv: no group that is privileged in another cluster.
        assert!(
            claims
                .principal
                .groups
                .iter()
                .all(|g| g == "system:authenticated" || !g.starts_with("system:")),
            "{claims:?}"
        );
        assert!(!format!("{:?}", seen.head.headers).contains("admin-secret"));
    }
}

/// CVE-2020-8559, CVE-2022-3172: an upstream redirects the caller, with its credentials, to another host.
#[tokio::test]
async fn upstream_redirects_are_rejected() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for code in [301, 302, 303, 307, 308] {
        fixture.agent.respond(move |_, _| {
            Response::builder()
                .status(code)
                .header("location", "https://evil.example/")
                .body(empty_body())
                .unwrap()
        });
        let response = admin.get(&format!("{DEMO}/version")).await;
        response.fails(502);
        assert!(!response.headers.contains_key("location"));
    }
    fixture.agent.respond(|_, _| plain(304, ""));
    assert_eq!(admin.get(&format!("{DEMO}/version")).await.code, 304);
}

/// CVE-2022-3162 and similar: the gateway and the API server interpret a path differently.
#[tokio::test]
async fn ambiguous_paths_are_rejected() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for path in [
        "/api/v1/namespaces/a%2fb/pods",
        "/api/v1/namespaces/a%2F..%2Fkube-system/secrets",
        "/api/v1/%2e%2e/x",
        "/api/v1/../../x",
        "/api/v1/./x",
        "/api/v1//pods",
        "//api/v1/pods",
        "/api/v1/a%5cb",
        "/api/v1/a%00",
        "/api/v1/a%25b",
        "/api/v1/a;b",
        "/api/v1/%c0%ae",
    ] {
        admin.get(&format!("{DEMO}{path}")).await.fails(400);
        admin.get(&format!("/kubernetes/management{path}")).await.fails(400);
    }
    assert_eq!(fixture.agent.count(), 0);
    // The forwarded path is re-encoded from the parsed segments.
    admin
        .get(&format!("{DEMO}/api/v1/namespaces/%61/pods/x%3Ay?watch=0&a=%20"))
        .await;
    assert_eq!(
        fixture.agent.last().head.path_and_query,
        "/api/v1/namespaces/a/pods/x:y?watch=0&a=%20"
    );
    admin
        .get(&format!(
            "{DEMO}/api/v1/namespaces/a/services/web/proxy/raw%2Fpath//..;x?%zz"
        ))
        .await;
    assert_eq!(
        fixture.agent.last().head.path_and_query,
        "/api/v1/namespaces/a/services/web/proxy/raw%2Fpath//..;x?%zz"
    );
}

/// CVE-2023-48312: an empty token authenticates. CVE-2026-39429: an endpoint bypasses authentication
/// (`access::decisions::every_route_needs_credentials` covers all routes).
#[tokio::test]
async fn empty_token_is_rejected() {
    let fixture = Fixture::start().await;
    for value in ["Bearer ", "Bearer", "Bearer  ", "", "Basic Og=="] {
        let anonymous = fixture.client(None);
        let request = anonymous.request("GET", &format!("{DEMO}/version"), &[("authorization", value)], "");
        anonymous.send(request).await.fails(401);
    }
    let admin = fixture.admin();
    let twice = admin.request(
        "GET",
        &format!("{DEMO}/version"),
        &[("authorization", "Bearer hak1.bob.bob-secret")],
        "",
    );
    admin.send(twice).await.fails(401);
    assert_eq!(fixture.agent.count(), 0);
}

/// CVE-2024-52280 (watch not authorized like list), CVE-2021-36776 (path checked, but not the object), CVE-2022-3294
/// (address chosen by the caller): the target is looked up and authorized by name.
#[tokio::test]
async fn targets_are_authorized_and_looked_up() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    for query in ["", "?watch=1", "?watch=true&resourceVersion=0"] {
        bob.get(&format!("{API}/clusters{query}")).await.fails(403);
        bob.get(&format!("{DEMO}/api/v1/pods{query}")).await.fails(403);
    }
    admin
        .get("/kubernetes/project/default/virtualcluster/none/version")
        .await
        .fails(404);
    admin.get("/kubernetes/cluster/none/version").await.fails(404);
    admin.get("/kubernetes/cluster/127.0.0.1:6443/version").await.fails(404);
    assert_eq!(fixture.agent.count(), 0);
    fixture.agent.respond(|_, _| plain(200, "cluster"));
    assert_eq!(admin.get("/kubernetes/cluster/eu/version").await.text, "cluster");
    assert_eq!(fixture.agent.last().verified.claims.target, Target::Cluster);
}

/// Response headers from a tenant's server cannot affect the gateway's origin.
#[tokio::test]
async fn origin_bound_response_headers_are_dropped() {
    let fixture = Fixture::start().await;
    fixture.agent.respond(|_, _| {
        Response::builder()
            .header("set-cookie", "session=evil")
            .header("access-control-allow-origin", "*")
            .header("alt-svc", "h3=\":1\"")
            .header("strict-transport-security", "max-age=0")
            .header("warning", "299 - \"old\"")
            .header("audit-id", "theirs")
            .header("content-type", "application/json")
            .body(full_body("{}"))
            .unwrap()
    });
    let response = fixture.admin().get(&format!("{DEMO}/version")).await;
    for name in [
        "set-cookie",
        "access-control-allow-origin",
        "alt-svc",
        "strict-transport-security",
    ] {
        assert!(!response.headers.contains_key(name), "{name}");
    }
    assert_eq!(response.headers["warning"], "299 - \"old\"");
    assert_eq!(
        response.headers["audit-id"],
        fixture.agent.last().head.request_id.as_str()
    );
}

/// A 401 from the API server is about the agent's credentials, and must not make callers discard theirs. A 401 from an
/// application behind the API server is forwarded.
#[tokio::test]
async fn upstream_401_becomes_502() {
    let fixture = Fixture::start().await;
    fixture.agent.respond(|_, _| plain(401, "Unauthorized"));
    fixture.admin().get(&format!("{DEMO}/version")).await.fails(502);
    let app = fixture
        .admin()
        .get(&format!("{DEMO}/api/v1/namespaces/a/services/web/proxy/"))
        .await;
    assert_eq!(app.code, 401);
}

/// Header floods are rejected, but large legitimate requests are not.
#[tokio::test]
async fn header_count_is_bounded() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let many = |n: usize| -> Vec<(String, String)> { (0..n).map(|i| (format!("x-h{i}"), "v".to_owned())).collect() };
    let send = async |n: usize| {
        let headers = many(n);
        let headers: Vec<(&str, &str)> = headers.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
        admin
            .send(admin.request("GET", &format!("{DEMO}/version"), &headers, ""))
            .await
    };
    assert_eq!(send(600).await.code, 200);
    assert_eq!(send(1200).await.code, 431);
}

/// HPACK repeats a header with one byte, so a few small frames could otherwise take megabytes.
#[tokio::test]
async fn header_count_is_bounded_over_http2() {
    let fixture = Fixture::start().await;
    let client = fixture.client(None);
    for (count, code) in [(600, 200), (2500, 431)] {
        let request = client.request("GET", "/livez", &vec![("a", "b"); count], "");
        assert_eq!(client.send_h2(request).await.code, code, "{count} headers");
    }
}
