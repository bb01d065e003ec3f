//! Tests of proxied bodies, tunnel failures and retries.

use crate::fixture::{DEMO, Fixture, plain, soon};
use bytes::Bytes;
use hanse_api::kinds::{PROJECTS, TENANT_STORES};
use hanse_base::shutdown::Phase;
use hanse_gateway::Limits;
use hanse_tunnel::{TunnelError, refuse};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

pub fn lost() -> TunnelError {
    TunnelError::Lost {
        peer: "agent eu".into(),
        reason: "gone".into(),
    }
}

fn not_dialed() -> TunnelError {
    TunnelError::NotDialed {
        peer: "agent eu".into(),
        reason: "starting".into(),
    }
}

/// Makes the agent respond with a streaming body, and returns the sender that feeds it.
pub fn streaming_response(fixture: &Fixture) -> mpsc::Sender<Result<&'static str, TunnelError>> {
    let (sender, receiver) = mpsc::channel::<Result<&'static str, TunnelError>>(8);
    let receiver = parking_lot::Mutex::new(Some(receiver));
    fixture.agent.respond(move |_, _| {
        let mut receiver: mpsc::Receiver<Result<&'static str, TunnelError>> = receiver.lock().take().unwrap();
        let stream = futures::stream::poll_fn(move |cx| {
            receiver
                .poll_recv(cx)
                .map(|item| item.map(|item| item.map(|text| Frame::data(Bytes::from_static(text.as_bytes())))))
        });
        Response::new(BodyExt::boxed_unsync(StreamBody::new(stream)))
    });
    sender
}

#[tokio::test]
async fn chunks_are_streamed_and_a_clean_end_is_preserved() {
    let fixture = Fixture::start().await;
    let feed = streaming_response(&fixture);
    let admin = fixture.admin();
    let response = admin
        .open(admin.request(
            "GET",
            &format!("{DEMO}/api/v1/namespaces/a/pods/p/log?follow=true"),
            &[],
            "",
        ))
        .await;
    let mut body = response.into_body();
    for text in ["one", "two"] {
        feed.send(Ok(text)).await.unwrap();
        let frame = soon(body.frame()).await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), text);
    }
    drop(feed);
    assert!(soon(body.frame()).await.is_none());
}

#[tokio::test]
async fn upstream_failure_aborts_the_stream() {
    let fixture = Fixture::start().await;
    let feed = streaming_response(&fixture);
    let admin = fixture.admin();
    let response = admin
        .open(admin.request(
            "GET",
            &format!("{DEMO}/api/v1/namespaces/a/pods/p/log?follow=true"),
            &[],
            "",
        ))
        .await;
    feed.send(Ok("one")).await.unwrap();
    feed.send(Err(lost())).await.unwrap();
    // A clean end would look as if the container had exited.
    assert!(soon(response.into_body().collect()).await.is_err());
}

#[tokio::test]
async fn request_bodies_are_forwarded_unchanged() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let large = "x".repeat(4 << 20);
    let path = format!("{DEMO}/api/v1/namespaces/a/configmaps");
    let request = admin.request(
        "POST",
        &path,
        &[("content-type", "application/vnd.kubernetes.protobuf")],
        large.clone(),
    );
    assert_eq!(admin.send(request).await.code, 200);
    let seen = fixture.agent.last();
    assert_eq!((seen.body.len(), seen.head.method.as_str()), (large.len(), "POST"));
    assert_eq!(seen.head.headers["content-type"], "application/vnd.kubernetes.protobuf");
    let h2 = admin.send_h2(admin.request("PUT", &path, &[], "small")).await;
    assert_eq!((h2.code.as_u16(), h2.text.as_str()), (200, "ok"));
    assert_eq!(fixture.agent.last().body, "small");
}

#[tokio::test]
async fn undelivered_request_is_retried() {
    let fixture = Fixture::start().await;
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    fixture.agent.respond(move |_, _| {
        if counted.fetch_add(1, Ordering::SeqCst) < 2 {
            refuse(not_dialed())
        } else {
            plain(201, "made")
        }
    });
    let admin = fixture.admin();
    let create = || admin.send(admin.request("POST", &format!("{DEMO}/api/v1/namespaces/a/pods"), &[], "{}"));
    let response = create().await;
    assert_eq!((response.code.as_u16(), attempts.load(Ordering::SeqCst)), (201, 3));
    assert_eq!(fixture.agent.last().body, "{}");
    fixture.agent.respond(|_, _| refuse(not_dialed()));
    let response = create().await;
    response.fails(503);
    assert!(response.headers.contains_key("retry-after"));
}

#[tokio::test]
async fn possibly_delivered_request_is_retried_only_if_safe() {
    let fixture = Fixture::start().await;
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    fixture.agent.respond(move |_, _| {
        counted.fetch_add(1, Ordering::SeqCst);
        refuse(lost())
    });
    let admin = fixture.admin();
    let response = admin
        .send(admin.request("DELETE", &format!("{DEMO}/api/v1/namespaces/a/pods/p"), &[], ""))
        .await;
    response.fails(504);
    assert!(
        !response.headers.contains_key("retry-after"),
        "Retry-After would make client-go retry the request"
    );
    assert_eq!(attempts.swap(0, Ordering::SeqCst), 1);
    let response = admin.get(&format!("{DEMO}/api/v1/namespaces/a/pods/p")).await;
    response.fails(504);
    assert_eq!(attempts.load(Ordering::SeqCst), 2, "a read must be retried once");
}

#[tokio::test]
async fn probe_does_not_wait_for_a_disconnected_agent() {
    let fixture = Fixture::start().await;
    fixture.hub.disconnect("eu");
    let response = fixture.admin().get(&format!("{DEMO}/version")).await;
    let status = response.fails(503);
    assert_eq!(response.headers["retry-after"], "1");
    let message = status["message"].as_str().unwrap();
    assert!(
        message.contains("tenant cluster \"demo\"") && message.contains("eu"),
        "{message}"
    );
    fixture
        .put(
            &TENANT_STORES,
            "p-default",
            "demo",
            json!({ "tenant": "t", "cluster": "", "epoch": 0, "sealedPki": "" }),
        )
        .await;
    let status = fixture.admin().get(&format!("{DEMO}/version")).await.fails(503);
    assert!(status["message"].as_str().unwrap().contains("no host yet"));
}

#[tokio::test]
async fn short_requests_time_out_and_streams_are_limited() {
    let limits = Limits {
        proxy_head: Duration::from_millis(50),
        requests: 2,
        streams: 1,
        ..Limits::default()
    };
    let fixture = Fixture::with(|deps| deps.limits = limits).await;
    let admin = fixture.admin();
    fixture.agent.stalls.store(true, Ordering::SeqCst);
    let late = admin.get(&format!("{DEMO}/version")).await;
    late.fails(504);
    assert!(!late.headers.contains_key("retry-after"));
    fixture.agent.stalls.store(false, Ordering::SeqCst);
    // One long-running request takes the only permit.
    let feed = streaming_response(&fixture);
    let logs = format!("{DEMO}/api/v1/namespaces/a/pods/p/log?follow=true");
    let first = admin.open(admin.request("GET", &logs, &[], "")).await;
    let rejected = admin.get(&logs).await;
    rejected.fails(429);
    assert_eq!(rejected.headers["retry-after"], "1");
    drop((first, feed));
    fixture.agent.respond(|_, _| plain(200, "free"));
    admin.wait_for_code(&logs, 200).await;
}

#[tokio::test]
async fn lost_access_aborts_streams_and_drain_ends_watches_cleanly() {
    let fixture = Fixture::start().await;
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let bob = fixture.bob();
    let feed = streaming_response(&fixture);
    let response = bob
        .open(bob.request("GET", &format!("{DEMO}/api/v1/pods?watch=1"), &[], ""))
        .await;
    feed.send(Ok("event\n")).await.unwrap();
    fixture.put(&PROJECTS, "", "default", json!({ "members": [] })).await;
    assert!(soon(response.into_body().collect()).await.is_err());
    let feed = streaming_response(&fixture);
    let admin = fixture.admin();
    let response = admin
        .open(admin.request("GET", &format!("{DEMO}/api/v1/pods?watch=1"), &[], ""))
        .await;
    feed.send(Ok("event\n")).await.unwrap();
    let mut body = response.into_body();
    assert!(soon(body.frame()).await.unwrap().is_ok());
    fixture.supervisor.shutdown_token().begin(Phase::Drain);
    assert!(soon(body.frame()).await.is_none(), "the body must end without an error");
}

/// Responses without a body are forwarded.
#[tokio::test]
async fn head_requests_and_empty_responses() {
    let fixture = Fixture::start().await;
    fixture.agent.respond(|_, _| plain(204, ""));
    let admin = fixture.admin();
    let response = admin
        .send(admin.request("HEAD", &format!("{DEMO}/api/v1/namespaces/a"), &[], ""))
        .await;
    assert_eq!((response.code.as_u16(), response.text.as_str()), (204, ""));
}
