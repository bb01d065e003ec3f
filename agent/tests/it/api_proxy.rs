//! Tests the API proxy against a fake API server that records the requests it receives.

use crate::support::keys::tenant_keys;
use bytes::Bytes;
use hanse_agent::proxy::api_proxy::{ApiProxy, ApiTarget, DeferredTarget, Replicas, Targets};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::fleet::intent::TenantPki;
use hanse_api::services::top::HOST_TIME_HEADER;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_testkit::{eventually, lease_port};
use hanse_tunnel::assertion::{Claims, Signer, Verifier};
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{Body, RequestHead, Target, TunnelError, UpgradeOutcome, empty_body, full_body, take_refusal};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const TENANT: &str = "t1";

#[derive(Default)]
struct Recorded {
    requests: Mutex<Vec<(Method, String, HeaderMap, Bytes)>>,
    connections: AtomicUsize,
    client: Mutex<String>,
    /// Number of connections that presented a client certificate.
    certified: AtomicUsize,
    is_stopping: AtomicBool,
    is_silent: AtomicBool,
    heartbeats: AtomicUsize,
}

/// Starts a fake API server that uses the tenant's certificates.
async fn api_server(pki: &TenantPki, ca: &Ca) -> (SocketAddr, Arc<Recorded>) {
    let now = SystemClock::new().wall();
    let spec = LeafSpec {
        common_name: "kube-apiserver".into(),
        dns: vec!["kubernetes".into()],
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(load_certs(&pki.ca.cert).unwrap().remove(0)).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()
        .unwrap();
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients)
        .with_single_cert(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap())
        .unwrap();
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let recorded = Arc::new(Recorded::default());
    let shared = recorded.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            let recorded = shared.clone();
            recorded.connections.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else {
                    return;
                };
                let alpn = stream
                    .get_ref()
                    .1
                    .alpn_protocol()
                    .map(|p| String::from_utf8_lossy(p).into_owned());
                *recorded.client.lock().unwrap() = alpn.unwrap_or_default();
                let has_certificate = stream.get_ref().1.peer_certificates().is_some();
                recorded.certified.fetch_add(has_certificate.into(), Ordering::SeqCst);
                let service = service_fn(move |request| serve(request, recorded.clone()));
                let http = hyper::server::conn::http1::Builder::new();
                let _ended = http
                    .serve_connection(TokioIo::new(stream), service)
                    .with_upgrades()
                    .await
                    .is_ok();
            });
        }
    });
    (address, recorded)
}

async fn serve(mut request: Request<Incoming>, recorded: Arc<Recorded>) -> Result<Response<Body>, Infallible> {
    let path = request.uri().to_string();
    if path == "/readyz/shutdown" {
        recorded.heartbeats.fetch_add(1, Ordering::SeqCst);
        if recorded.is_silent.load(Ordering::SeqCst) {
            return std::future::pending().await;
        }
        let status = if recorded.is_stopping.load(Ordering::SeqCst) {
            500
        } else {
            200
        };
        return Ok(Response::builder().status(status).body(empty_body()).unwrap());
    }
    if path == "/forged-time" {
        let forged = Response::builder().header(HOST_TIME_HEADER, "forged");
        return Ok(forged.header(HOST_TIME_HEADER, "0").body(empty_body()).unwrap());
    }
    if path == "/read" && recorded.is_silent.load(Ordering::SeqCst) {
        return std::future::pending().await;
    }
    if path.starts_with("/switch") {
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let mut io = TokioIo::new(upgrade.await.unwrap());
            let mut word = [0; 5];
            io.read_exact(&mut word).await.unwrap();
            io.write_all(&word).await.unwrap();
            io.shutdown().await.unwrap();
        });
        let protocol = if path == "/switch-other" { "h2c" } else { "SPDY/3.1" };
        record(&recorded, request).await;
        let response = Response::builder()
            .status(101)
            .header("Connection", "Upgrade")
            .header("Upgrade", protocol);
        return Ok(response
            .header("X-Stream-Protocol-Version", "v4.channel.k8s.io")
            .body(empty_body())
            .unwrap());
    }
    record(&recorded, request).await;
    let response = Response::builder();
    Ok(match path.as_str() {
        "/redirect" => response
            .status(302)
            .header("Location", "https://evil/")
            .body(empty_body())
            .unwrap(),
        _ if path.starts_with("/forever") => {
            let first = futures::stream::once(async { Ok(hyper::body::Frame::data(Bytes::from_static(b"event\n"))) });
            let stream = futures::StreamExt::chain(first, futures::stream::pending());
            response
                .body(BodyExt::boxed_unsync(http_body_util::StreamBody::new(stream)))
                .unwrap()
        }
        _ => response
            .header("Set-Cookie", "a")
            .header("Audit-Id", "1")
            .body(full_body("hello"))
            .unwrap(),
    })
}

async fn record(recorded: &Recorded, request: Request<Incoming>) {
    let (parts, body) = request.into_parts();
    let body = if parts.uri.path().starts_with("/switch") {
        Bytes::new()
    } else {
        body.collect().await.unwrap().to_bytes()
    };
    recorded
        .requests
        .lock()
        .unwrap()
        .push((parts.method, parts.uri.to_string(), parts.headers, body));
}

struct Fixture {
    proxy: ApiProxy,
    signer: Signer,
    recorded: Arc<Recorded>,
    targets: Arc<Targets>,
    now: Timestamp,
}

async fn setup() -> Fixture {
    let clock = SystemClock::shared();
    let now = clock.wall();
    let system = TestPki::new(now).unwrap();
    let (ca, pki) = tenant_keys(now);
    let (address, recorded) = api_server(&pki, &ca).await;
    let targets = Arc::new(Targets::default());
    let target = ApiTarget::new(TENANT, address, &pki, clock.clone(), Supervisor::default()).unwrap();
    targets.set(target).open();
    let proxy = ApiProxy::new(
        "eu",
        Verifier::new(&system.ca().unwrap()).unwrap(),
        targets.clone(),
        clock,
    );
    Fixture {
        proxy,
        signer: Signer::new(&system.server("eu-1").unwrap()).unwrap(),
        recorded,
        targets,
        now,
    }
}

fn ann() -> Principal {
    Principal {
        user: "ann".into(),
        uid: "7".into(),
        groups: vec!["system:authenticated".into(), "hanse:tenant-admins".into()],
        extra: BTreeMap::from([("Scopes".into(), vec!["a".into()])]),
        ..Principal::default()
    }
}

impl Fixture {
    fn head(&self, principal: Principal, target: Target, path: &str, headers: &[(&str, &str)]) -> RequestHead {
        let claims = Claims {
            principal,
            cluster: "eu".into(),
            target: target.clone(),
            request_id: "r1".into(),
            not_after: self.now.plus(Duration::from_secs(30)),
        };
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            );
        }
        RequestHead {
            request_id: "r1".into(),
            project: String::new(),
            target,
            assertion: self.signer.sign(&claims).unwrap(),
            method: Method::GET,
            path_and_query: path.parse().unwrap(),
            headers: map,
            upgrade: false,
        }
    }

    fn get(&self, path: &str) -> RequestHead {
        self.head(ann(), tenant(), path, &[])
    }

    fn connections(&self) -> usize {
        self.recorded.connections.load(Ordering::SeqCst)
    }

    fn requests(&self) -> usize {
        self.recorded.requests.lock().unwrap().len()
    }
}

fn tenant() -> Target {
    Target::Tenant { id: TENANT.into() }
}

/// Asserts that the gateway may repeat the request, which was refused for `cause`.
fn assert_refused(mut response: Response<Body>, cause: &str) {
    let refusal = take_refusal(&mut response);
    assert!(
        matches!(&refusal, Some(TunnelError::NotDialed { reason, .. }) if reason.contains(cause)),
        "{refusal:?}"
    );
}

async fn text(response: Response<Body>) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

#[tokio::test]
async fn request_is_forwarded_with_only_the_asserted_identity() {
    let setup = setup().await;
    let malicious = [
        ("accept", "application/json"),
        ("content-type", "application/json"),
        ("content-length", "2"),
        ("authorization", "Bearer x"),
        ("impersonate-user", "root"),
        ("impersonate-group", "system:masters"),
        ("connection", "impersonate-user"),
        ("cookie", "c"),
        ("x-remote-user", "root"),
        ("host", "evil"),
    ];
    let mut head = setup.head(ann(), tenant(), "/api/v1/namespaces?x=%2F", &malicious);
    head.method = Method::POST;
    let response = setup.proxy.request(head, full_body("{}")).await;
    assert_eq!(response.status(), StatusCode::OK);
    assert!(response.headers().contains_key("audit-id") && !response.headers().contains_key("set-cookie"));
    assert_eq!(text(response).await, "hello");
    let requests = setup.recorded.requests.lock().unwrap();
    let (method, uri, headers, body) = &requests[0];
    assert_eq!(
        (method, uri.as_str(), &body[..]),
        (&Method::POST, "/api/v1/namespaces?x=%2F", &b"{}"[..])
    );
    let mut found: Vec<(&str, &str)> = headers.iter().map(|(n, v)| (n.as_str(), v.to_str().unwrap())).collect();
    found.retain(|(name, _)| *name != "host");
    found.sort_unstable();
    let mut expected = vec![
        ("accept", "application/json"),
        ("content-length", "2"),
        ("content-type", "application/json"),
        ("impersonate-extra-scopes", "a"),
        ("impersonate-group", "hanse:tenant-admins"),
        ("impersonate-group", "system:authenticated"),
        ("impersonate-group", "system:masters"),
        ("impersonate-uid", "7"),
        ("impersonate-user", "ann"),
    ];
    expected.sort_unstable();
    assert_eq!(found, expected);
    assert!(headers["host"].to_str().unwrap().starts_with("127.0.0.1:"));
    assert_eq!(*setup.recorded.client.lock().unwrap(), "http/1.1");
}

#[tokio::test]
async fn request_with_a_token_gets_neither_the_agents_certificate_nor_an_identity() {
    let setup = setup().await;
    text(setup.proxy.request(setup.get("/a"), empty_body()).await).await;
    let target = || Target::TenantWithToken { id: TENANT.into() };
    let head = setup.head(ann(), target(), "/a", &[("authorization", "Bearer own")]);
    assert_eq!(text(setup.proxy.request(head, empty_body()).await).await, "hello");
    let certified = setup.recorded.certified.load(Ordering::SeqCst);
    assert_eq!((setup.connections(), certified), (2, 1));
    let headers = setup.recorded.requests.lock().unwrap()[1].2.clone();
    assert_eq!(headers["authorization"], "Bearer own");
    assert!(headers.keys().all(|name| !name.as_str().starts_with("impersonate-")));
    let without_token = setup
        .proxy
        .request(setup.head(ann(), target(), "/a", &[]), empty_body());
    assert_eq!(without_token.await.status(), StatusCode::BAD_REQUEST);
    // An assertion for a token must not make the agent impersonate the token's account.
    let mut relabelled = setup.head(ann(), target(), "/a", &[]);
    relabelled.target = tenant();
    let response = setup.proxy.request(relabelled, empty_body()).await;
    assert_eq!((response.status(), setup.requests()), (StatusCode::FORBIDDEN, 2));
}

#[tokio::test]
async fn only_an_administrator_inside_a_tenant_cluster_joins_the_masters() {
    let mut setup = setup().await;
    let (ca, pki) = tenant_keys(setup.now);
    let (address, host_requests) = api_server(&pki, &ca).await;
    let host = ApiTarget::new("", address, &pki, SystemClock::shared(), Supervisor::default()).unwrap();
    let cluster_api = DeferredTarget::new("host", "");
    cluster_api.set(Arc::new(host));
    setup.proxy = setup.proxy.with_cluster_api(Some(Arc::new(cluster_api)));

    for (group, target, recorded, expected) in [
        ("hanse:tenant-admins", tenant(), &setup.recorded, true),
        ("hanse:tenant-role:admin", tenant(), &setup.recorded, false),
        ("hanse:tenant-admins", Target::Cluster, &host_requests, false),
    ] {
        let principal = Principal {
            groups: vec![group.into()],
            ..ann()
        };
        let head = setup.head(principal, target, "/a", &[]);
        assert_eq!(text(setup.proxy.request(head, empty_body()).await).await, "hello");

        let (_, _, headers, _) = recorded.requests.lock().unwrap().pop().unwrap();
        let mut groups = headers.get_all("impersonate-group").iter();
        assert_eq!(groups.any(|group| group == "system:masters"), expected, "{group}");
    }
}

#[tokio::test]
async fn invalid_or_reserved_identities_are_rejected() {
    let setup = setup().await;
    let with = |principal: Principal| setup.head(principal, tenant(), "/api", &[]);
    let group = |group: &str| Principal {
        groups: vec![group.into()],
        ..ann()
    };
    let mut unsigned = setup.get("/api");
    unsigned.assertion.clear();
    let mut forged = setup.get("/api");
    if let Some(byte) = forged.assertion.get_mut(20) {
        *byte ^= 1;
    }
    let mut replayed = setup.get("/api");
    replayed.request_id = "r2".into();
    let mut elsewhere = setup.get("/api");
    elsewhere.target = Target::Tenant { id: "t2".into() };
    let refused = [
        unsigned,
        forged,
        replayed,
        elsewhere,
        with(group("system:masters")),
        with(group("system:nodes")),
        with(group("system:kube-x")),
        with(Principal {
            user: "system:node:n".into(),
            ..ann()
        }),
        with(Principal {
            user: String::new(),
            ..ann()
        }),
    ];
    for (n, head) in refused.into_iter().enumerate() {
        let response = setup.proxy.request(head, empty_body()).await;
        assert_eq!(response.status(), StatusCode::FORBIDDEN, "case {n}");
        assert!(text(response).await.contains("\"kind\":\"Status\""), "case {n}");
    }
    assert_eq!(setup.requests(), 0);
    assert_eq!(setup.connections(), 0);
}

#[tokio::test]
async fn connections_are_reused_and_watches_do_not_block_requests() {
    let setup = setup().await;
    for _ in 0..5 {
        assert_eq!(
            text(setup.proxy.request(setup.get("/a"), empty_body()).await).await,
            "hello"
        );
    }
    assert_eq!(setup.connections(), 1);
    let mut watches = Vec::new();
    for _ in 0..120 {
        let mut watch = setup.proxy.request(setup.get("/forever"), empty_body()).await;
        let first = watch.body_mut().frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(first, "event\n");
        watches.push(watch);
    }
    assert_eq!(
        text(setup.proxy.request(setup.get("/a"), empty_body()).await).await,
        "hello"
    );
    assert_eq!(setup.connections(), 121);
    // A watch's connection is closed when its caller disconnects.
    let target = setup.targets.get(TENANT).unwrap();
    drop(watches);
    eventually("the watches to close", async || target.connections() <= 1)
        .await
        .unwrap();
}

#[tokio::test]
async fn unsent_requests_are_retryable_and_lost_requests_are_not() {
    let setup = setup().await;
    let unused_address = (Ipv4Addr::LOCALHOST, lease_port()).into();
    let now = setup.now;
    let (ca, pki) = tenant_keys(now);
    let clock = SystemClock::shared();
    setup
        .targets
        .set(ApiTarget::new(TENANT, unused_address, &pki, clock.clone(), Supervisor::default()).unwrap())
        .open();
    let response = setup.proxy.request(setup.get("/a"), empty_body()).await;
    assert_refused(response, "does not accept connections");
    // An API server that reads the request and closes the connection.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let spec = LeafSpec {
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap())
        .unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(Arc::new(tls)).accept(stream).await.unwrap();
        let mut some = [0; 16];
        stream.read_exact(&mut some).await.unwrap();
    });
    setup
        .targets
        .set(ApiTarget::new(TENANT, address, &pki, clock, Supervisor::default()).unwrap())
        .open();
    let mut response = setup.proxy.request(setup.get("/a"), empty_body()).await;
    let refusal = take_refusal(&mut response);
    assert!(
        matches!(refusal, Some(TunnelError::UpstreamReset { .. })),
        "{refusal:?}"
    );
}

#[tokio::test]
async fn request_bursts_reuse_pooled_connections() {
    const BURST: usize = 32;
    let setup = setup().await;
    let get = async |_| text(setup.proxy.request(setup.get("/a"), empty_body()).await).await;
    for _ in 0..10 {
        assert_eq!(futures::future::join_all((0..BURST).map(get)).await, ["hello"; BURST]);
    }
    // A connection may return to the pool slightly after its response was read.
    assert!(setup.connections() <= 2 * BURST, "{} handshakes", setup.connections());
}

#[tokio::test]
async fn requests_do_not_reach_a_target_that_is_not_open() {
    let setup = setup().await;
    let (_, pki) = tenant_keys(setup.now);
    let clock = SystemClock::shared();
    let closed = ApiTarget::new(TENANT, ([127, 0, 0, 1], 1).into(), &pki, clock, Supervisor::default()).unwrap();
    setup.targets.set(closed);
    let response = setup.proxy.request(setup.get("/a"), empty_body()).await;
    let upgrade = setup.head(ann(), tenant(), "/switch", &SPDY);
    let UpgradeOutcome::NotSwitched(upgrade) = setup.proxy.upgrade(upgrade).await else {
        panic!("unexpected protocol switch")
    };
    for response in [response, upgrade] {
        assert_refused(response, "is being started");
    }
    assert_eq!(setup.connections(), 0);
}

#[tokio::test]
async fn leaving_tenant_ends_watches_and_waits_only_for_ordinary_requests() {
    let setup = setup().await;
    let request = setup.proxy.request(setup.get("/forever"), empty_body()).await;
    let log = setup
        .proxy
        .request(setup.get("/forever?follow=true"), empty_body())
        .await;
    let mut watch = setup
        .proxy
        .request(setup.get("/forever?watch=true"), empty_body())
        .await;
    watch.body_mut().frame().await.unwrap().unwrap();

    assert!(!setup.targets.drain(TENANT));
    assert_eq!(text(watch).await, "");
    assert_refused(setup.proxy.request(setup.get("/a"), empty_body()).await, "is leaving");
    assert_eq!(setup.requests(), 3);

    drop(request);
    assert!(setup.targets.drain(TENANT));
    assert!(log.into_body().frame().await.unwrap().is_ok());
}

#[tokio::test]
async fn api_server_cannot_state_the_time_on_the_host() {
    let setup = setup().await;
    let response = setup.proxy.request(setup.get("/forged-time"), empty_body()).await;
    assert_eq!(response.status(), StatusCode::OK);

    let values = Vec::from_iter(response.headers().get_all(HOST_TIME_HEADER));
    assert_eq!(values.len(), 1, "{values:?}");
    assert!(values[0].to_str().unwrap().parse::<u64>().is_ok(), "{values:?}");
}

#[tokio::test]
async fn redirects_and_missing_targets_return_errors() {
    let setup = setup().await;
    let response = setup.proxy.request(setup.get("/redirect"), empty_body()).await;
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY);
    let response = setup
        .proxy
        .request(setup.head(ann(), Target::Cluster, "/api", &[]), empty_body())
        .await;
    assert_eq!(response.status(), StatusCode::NOT_FOUND);
    assert!(text(response).await.contains("plain host"));
    let other = Target::Tenant { id: "t9".into() };
    let response = setup
        .proxy
        .request(setup.head(ann(), other, "/api", &[]), empty_body())
        .await;
    assert_refused(response, "is not running");
}

const SPDY: [(&str, &str); 2] = [
    ("upgrade", "SPDY/3.1"),
    ("x-stream-protocol-version", "v4.channel.k8s.io"),
];

#[tokio::test]
async fn upgrade_streams_both_ways_on_a_dedicated_connection() {
    let setup = setup().await;
    let head = setup.head(ann(), tenant(), "/switch", &SPDY);
    let UpgradeOutcome::Switched { response, mut io } = setup.proxy.upgrade(head).await else {
        panic!("the connection was not upgraded")
    };
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    for (name, value) in [
        ("upgrade", "SPDY/3.1"),
        ("connection", "Upgrade"),
        ("x-stream-protocol-version", "v4.channel.k8s.io"),
    ] {
        assert_eq!(response.headers()[name], value);
    }
    io.write_all(b"hello").await.unwrap();
    let mut echo = Vec::new();
    io.read_to_end(&mut echo).await.unwrap();
    assert_eq!(echo, b"hello");
    let headers = setup.recorded.requests.lock().unwrap()[0].2.clone();
    assert_eq!(
        (&headers["connection"], &headers["impersonate-user"]),
        (&HeaderValue::from_static("Upgrade"), &HeaderValue::from_static("ann"))
    );
    // The upgraded connection is not reused for the next request.
    assert_eq!(
        text(setup.proxy.request(setup.get("/a"), empty_body()).await).await,
        "hello"
    );
    assert_eq!(setup.connections(), 2);
}

#[tokio::test]
async fn connection_is_spliced_only_after_a_valid_101() {
    let setup = setup().await;
    let upgrade_status = async |head: RequestHead| match setup.proxy.upgrade(head).await {
        UpgradeOutcome::NotSwitched(response) => response.status(),
        UpgradeOutcome::Switched { .. } => panic!("unexpected protocol switch"),
    };
    assert_eq!(
        upgrade_status(setup.head(ann(), tenant(), "/plain", &SPDY)).await,
        StatusCode::OK
    );
    assert_eq!(
        upgrade_status(setup.head(ann(), tenant(), "/switch-other", &SPDY)).await,
        StatusCode::BAD_GATEWAY
    );
    assert_eq!(
        upgrade_status(setup.head(ann(), tenant(), "/redirect", &SPDY)).await,
        StatusCode::BAD_GATEWAY
    );
    let before = setup.connections();
    assert_eq!(
        upgrade_status(setup.head(ann(), tenant(), "/switch", &[("upgrade", "h2c")])).await,
        StatusCode::BAD_REQUEST
    );
    assert_eq!(
        upgrade_status(setup.head(ann(), tenant(), "/switch", &[])).await,
        StatusCode::BAD_REQUEST
    );
    let masters = Principal {
        groups: vec!["system:masters".into()],
        ..ann()
    };
    assert_eq!(
        upgrade_status(setup.head(masters, tenant(), "/switch", &SPDY)).await,
        StatusCode::FORBIDDEN
    );
    assert_eq!(setup.connections(), before);
}

/// Registers a replica that refuses connections, and starts two more. Returns all three, and the servers of those two.
async fn replicas(setup: &Fixture, all: &Arc<Replicas>) -> ([Arc<ApiTarget>; 3], [Arc<Recorded>; 2]) {
    let (ca, pki) = tenant_keys(setup.now);
    let a = api_server(&pki, &ca).await;
    let b = api_server(&pki, &ca).await;
    let targets = [(Ipv4Addr::LOCALHOST, lease_port()).into(), a.0, b.0]
        .map(|at| ApiTarget::replica(TENANT, at, &pki, SystemClock::shared(), Supervisor::default(), all).unwrap());
    setup.targets.switch(targets[0].clone());
    (targets, [a.1, b.1])
}

/// Sends six writes, which must succeed. Returns how many of them each server has received.
async fn spread(setup: &Fixture, servers: &[Arc<Recorded>; 2], target: Target) -> [usize; 2] {
    for _ in 0..6 {
        let mut head = setup.head(ann(), target.clone(), "/a", &[("authorization", "Bearer own")]);
        head.method = Method::POST;
        assert_eq!(text(setup.proxy.request(head, full_body("{}")).await).await, "hello");
    }
    servers.each_ref().map(|server| {
        let requests = std::mem::take(&mut *server.requests.lock().unwrap());
        requests.iter().filter(|request| request.3 == "{}").count()
    })
}

#[tokio::test]
async fn requests_are_spread_over_ready_replicas_and_retried_if_unsent() {
    let setup = setup().await;
    let ([dead, a, b], servers) = replicas(&setup, &Arc::default()).await;
    a.open();
    let with_token = Target::TenantWithToken { id: TENANT.into() };
    assert_eq!(spread(&setup, &servers, with_token).await, [6, 0]);
    assert_eq!(servers[0].certified.load(Ordering::SeqCst), 0);
    b.open();
    assert_eq!(spread(&setup, &servers, tenant()).await, [3, 3]);
    a.set_readiness(true, false);
    dead.open();
    assert_eq!(spread(&setup, &servers, tenant()).await, [0, 6]);
    b.close();
    assert_eq!(spread(&setup, &servers, tenant()).await, [6, 0]);
    let upgrade = setup.proxy.upgrade(setup.head(ann(), tenant(), "/switch", &SPDY)).await;
    assert!(matches!(upgrade, UpgradeOutcome::Switched { .. }));
}

#[tokio::test]
async fn wait_for_a_tenant_ends_when_a_replica_opens_or_at_the_limit() {
    let setup = setup().await;
    let clock = SystemClock::shared();
    let ([_, a, _], _) = replicas(&setup, &Arc::default()).await;
    let wait = |millis| {
        setup
            .targets
            .wait_open(TENANT, &*clock, move || std::time::Duration::from_millis(millis))
    };
    let mut patient = std::pin::pin!(wait(3_600_000));
    tokio::select! {
        () = &mut patient => panic!("no replica is open"),
        () = wait(50) => a.open(),
    }
    patient.await;
}

#[tokio::test]
async fn heartbeats_eject_any_replica_but_the_last() {
    let setup = setup().await;
    let all = Arc::default();
    let ([dead, a, b], servers) = replicas(&setup, &all).await;
    for target in [&dead, &a, &b] {
        target.open();
        tokio::spawn(all.clone().monitor(target.clone()));
    }
    eventually("a closed gate", async || !dead.has_passed_gate())
        .await
        .unwrap();
    for (is_stopping, expected) in [(true, [0, 6]), (false, [3, 3])] {
        servers[0].is_stopping.store(is_stopping, Ordering::SeqCst);
        let has_moved = async || spread(&setup, &servers, tenant()).await == expected;
        eventually("requests to move", has_moved).await.unwrap();
    }
    servers[0].is_silent.store(true, Ordering::SeqCst);
    for _each_replica in 0..2 {
        assert_eq!(
            text(setup.proxy.request(setup.get("/read"), empty_body()).await).await,
            "hello"
        );
    }
    assert!(!a.is_closed(), "a read waited until its connection was aborted");
    eventually("aborted connections", async || a.is_closed()).await.unwrap();
    servers[1].is_silent.store(true, Ordering::SeqCst);
    servers[1].heartbeats.store(0, Ordering::SeqCst);
    let is_monitored = async || servers[1].heartbeats.load(Ordering::SeqCst) > 4;
    eventually("further heartbeats", is_monitored).await.unwrap();
    assert_eq!(spread(&setup, &servers, tenant()).await, [0, 6]);
}
