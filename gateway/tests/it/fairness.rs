//! Tests that one caller's flood of requests does not affect other callers.

use crate::client_addresses::relayed;
use crate::fixture::{API, Client, DEMO, Fixture, plain, soon};
use hanse_api::kinds::PROJECTS;
use hanse_base::clock::SystemClock;
use hanse_gateway::{Limits, Oidc};
use hanse_testkit::eventually;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flooding_caller_is_throttled_and_others_are_served() {
    let limits = Limits {
        requests: 16,
        ..Limits::default()
    };
    let fixture = Fixture::with(|deps| deps.limits = limits).await;
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    // Fill the caller's concurrency limit with requests that never complete.
    fixture.agent.stalls.store(true, Ordering::SeqCst);
    let path = format!("{DEMO}/version");
    let flood: Vec<_> = (0..4)
        .map(|_| {
            let admin = admin.clone();
            let path = path.clone();
            tokio::spawn(async move { admin.open(admin.request("GET", &path, &[], "")).await.status() })
        })
        .collect();
    eventually("the requests to arrive", async || fixture.agent.count() >= flood.len())
        .await
        .unwrap();
    let rejected = admin.get(&path).await;
    rejected.fails(429);
    assert_eq!(rejected.headers["retry-after"], "1");
    fixture.agent.stalls.store(false, Ordering::SeqCst);
    fixture.agent.respond(|_, _| plain(200, "ok"));
    assert_eq!(bob.get(&path).await.code, 200, "another caller must still be served");
    // The management API has a separate limit.
    admin.get(&format!("{API}/projects")).await.ok();
    flood.into_iter().for_each(|request| request.abort());
    admin.wait_for_code(&path, 200).await;
}

/// Sends the head of a login and withholds its body. Returns the connection once the server has reacted.
async fn withhold_login(client: &Client) -> impl Sized + use<> {
    let head = "POST /auth/session HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n\
                expect: 100-continue\r\ncontent-length: 100\r\n\r\n";
    let mut stream = client.tls(b"http/1.1").await;
    stream.write_all(head.as_bytes()).await.unwrap();
    soon(stream.read_u8()).await.unwrap();
    stream
}

#[tokio::test]
async fn withheld_logins_stop_neither_other_logins_nor_machines_nor_users() {
    let fixture = Fixture::with(|deps| {
        let ttl = Duration::from_secs(3600);
        let sealer = deps.sealer.clone();
        let oidc = Oidc::new(Vec::new(), sealer, "https://hanse.example", ttl, &SystemClock::shared());
        deps.oidc = Some(Arc::new(oidc.unwrap().with_passwords(true)));
        deps.limits.requests = 8;
    })
    .await;

    let mut held = Vec::new();
    for source in ["127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"] {
        let attacker = relayed(fixture.client(None), source, b"").await;
        for _ in 0..4 {
            held.push(withhold_login(&attacker).await);
        }
    }

    // The second address is one of the attacker's, as it is behind a load balancer that hides addresses.
    for source in ["127.0.0.6", "127.0.0.1"] {
        let anonymous = relayed(fixture.client(None), source, b"").await;
        anonymous.get("/auth/info").await.ok();
        // The server gets as far as checking the join token.
        anonymous.get("/node/hanse/amd64").await.fails(401);

        let user = relayed(fixture.bob(), source, b"").await;
        user.get(&format!("{API}/projects")).await.ok();
    }
}

#[tokio::test]
async fn client_that_reads_no_response_loses_its_connection() {
    let fixture = Fixture::with(|deps| {
        deps.limits.connections = 8;
        deps.limits.requests = 8;
        deps.limits.streams = 8;
    })
    .await;
    let admin = fixture.admin();
    let mut watch = admin.watch(&format!("{API}/projects?watch=true")).await;

    let attacker = fixture.client(None);
    let (mut sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(0)
        .handshake(TokioIo::new(attacker.tls(b"h2").await))
        .await
        .unwrap();
    tokio::spawn(connection);

    let mut unread = Vec::new();
    while let Ok(response) = sender
        .send_request(attacker.request("GET", "https://gateway/version", &[], ""))
        .await
    {
        unread.push(response);
        assert!(unread.len() < 100, "the server keeps every unread response");
    }

    fixture.put(&PROJECTS, "", "later", json!({})).await;
    while !watch.brief().await.contains("later") {}
}
