//! Tests of the proxy for a tenant cluster with two hosts. The tests play the part of the controllers.

use super::streams::{lost, streaming_response};
use super::upgrades::{EXEC, WEBSOCKET};
use crate::fixture::{DEMO, Fixture, plain, soon};
use bytes::Bytes;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use hanse_tunnel::{AgentEvents, Body, RequestHead, TunnelError, UpgradeOutcome, refuse};
use http_body_util::{BodyExt as _, StreamBody};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What the agent of `us` does with a request.
#[derive(Clone, Copy)]
enum Behaviour {
    /// It rejects the request after its body has been sent, as a leaving host does.
    Reject,
    /// It never responds.
    Stall,
    /// It responds with a body that never ends.
    Stream,
}

struct OtherAgent {
    behaviour: Behaviour,
    requests: AtomicUsize,
}

fn rejection() -> http::Response<Body> {
    refuse(TunnelError::NotDialed {
        peer: "agent us".into(),
        reason: "it is leaving".into(),
    })
}

#[async_trait::async_trait]
impl AgentEvents for OtherAgent {
    async fn request(&self, _server: &str, _head: RequestHead, body: Body) -> http::Response<Body> {
        body.collect().await.unwrap();
        self.requests.fetch_add(1, Ordering::SeqCst);
        match self.behaviour {
            Behaviour::Reject => rejection(),
            Behaviour::Stall => std::future::pending().await,
            Behaviour::Stream => {
                let frames = futures::stream::pending::<Result<http_body::Frame<Bytes>, TunnelError>>();
                http::Response::new(StreamBody::new(frames).boxed_unsync())
            }
        }
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        self.requests.fetch_add(1, Ordering::SeqCst);
        UpgradeOutcome::NotSwitched(rejection())
    }

    fn intent(&self, _server: &str, _intent: Bytes) {}
}

/// A gateway whose tenant cluster runs on `us`. The fixture's agent is that of its standby, `eu`, and accepts only
/// assertions that were signed for it.
struct Setup {
    fixture: Fixture,
    primary: Arc<OtherAgent>,
}

impl Setup {
    async fn start(behaviour: Behaviour, is_ready: bool) -> Self {
        let fixture = Fixture::start().await;
        let primary = Arc::new(OtherAgent {
            behaviour,
            requests: AtomicUsize::new(0),
        });
        fixture.hub.connect("us", primary.clone());

        let placement = json!({ "cluster": "us", "standby": { "cluster": "eu", "ready": is_ready } });
        place(&fixture, json!({ "placement": placement })).await;
        Self { fixture, primary }
    }

    async fn wait_for_requests(&self, count: usize) {
        let has_them = async || self.primary.requests.load(Ordering::SeqCst) >= count;
        eventually("requests at the primary", has_them).await.unwrap();
    }
}

/// Returns the operation that sets `fields` in one `part` of a stored object.
async fn set_fields(fixture: &Fixture, key: ObjectKey, part: &str, fields: &Value) -> Op {
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let mut object: Value = serde_json::from_slice(&stored.value).unwrap();
    for (name, value) in fields.as_object().unwrap() {
        object[part][name.as_str()] = value.clone();
    }
    let value = object.to_string().into();
    let expected = stored.revision;
    Op::Update { key, value, expected }
}

/// Commits a status together with the host that it names. It retries, because the gateway records activity.
async fn place(fixture: &Fixture, status: Value) {
    let spec = json!({ "cluster": status["placement"]["cluster"] });
    eventually("the hosts to be changed", async || {
        let store = ObjectKey::new(&TENANT_STORES, "p-default", "demo");
        let tenant = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo");
        let ops = vec![
            set_fields(fixture, store, "spec", &spec).await,
            set_fields(fixture, tenant, "status", &status).await,
        ];
        fixture.objects.commit(ops).await.is_ok()
    })
    .await
    .unwrap();
}

fn pods() -> String {
    format!("{DEMO}/api/v1/namespaces/a/pods")
}

#[tokio::test]
async fn standby_serves_while_the_host_is_silent_even_if_that_is_reported_as_offline() {
    let setup = Setup::start(Behaviour::Stall, true).await;
    let fixture = &setup.fixture;
    let placement = json!({ "cluster": "us", "standby": { "cluster": "eu", "ready": true } });
    place(fixture, json!({ "placement": placement, "reason": "AgentOffline" })).await;
    fixture.hub.silence("us");

    assert_eq!(fixture.admin().post(&pods(), &json!({})).await.code, 200);
    assert_eq!(fixture.admin().get(&format!("{DEMO}/readyz")).await.code, 200);
    assert_eq!(setup.primary.requests.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn rejected_write_is_sent_to_the_standby_with_its_body() {
    let setup = Setup::start(Behaviour::Reject, true).await;
    let fixture = &setup.fixture;

    assert_eq!(fixture.admin().post(&pods(), &json!({ "a": 1 })).await.code, 200);

    assert_eq!(setup.primary.requests.load(Ordering::SeqCst), 1);
    assert_eq!(fixture.agent.count(), 1);
    assert_eq!(fixture.agent.last().body, r#"{"a":1}"#);
}

#[tokio::test]
async fn rejected_upgrade_is_sent_to_the_standby() {
    let setup = Setup::start(Behaviour::Reject, true).await;
    let fixture = &setup.fixture;
    let respond = |_: &RequestHead| UpgradeOutcome::NotSwitched(plain(404, "no such pod"));
    fixture.agent.on_upgrade(respond);

    let admin = fixture.admin();
    let response = admin
        .send(admin.request("GET", &format!("{DEMO}{EXEC}"), &WEBSOCKET, ""))
        .await;

    assert_eq!(response.text, "no such pod");
    assert_eq!(setup.primary.requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn rejected_write_waits_until_the_gateway_learns_of_the_promotion() {
    let setup = Setup::start(Behaviour::Reject, false).await;
    let fixture = &setup.fixture;
    let admin = fixture.admin();

    let write = tokio::spawn(async move { admin.post(&pods(), &json!({})).await });
    // A tenant cluster with one host gets three attempts.
    setup.wait_for_requests(4).await;
    assert_eq!(fixture.agent.count(), 0);
    place(
        fixture,
        json!({ "placement": { "cluster": "eu", "leavingCluster": "us" } }),
    )
    .await;

    assert_eq!(soon(write).await.unwrap().code, 200);
    assert_eq!(fixture.agent.count(), 1);
}

#[tokio::test]
async fn only_a_read_is_repeated_on_the_standby_when_the_host_is_lost() {
    let setup = Setup::start(Behaviour::Stall, true).await;
    let fixture = &setup.fixture;
    let admin = fixture.admin();
    let path = pods();
    let body = json!({});

    let lose_host = async {
        setup.wait_for_requests(2).await;
        fixture.hub.silence("us");
    };
    let (read, write, ()) = tokio::join!(admin.get(&path), admin.post(&path, &body), lose_host);

    assert_eq!(read.code, 200);
    write.fails(504);
    assert!(!write.headers.contains_key("retry-after"));
    assert_eq!(fixture.agent.count(), 1);
}

#[tokio::test]
async fn write_that_the_standby_may_have_received_is_not_repeated() {
    let setup = Setup::start(Behaviour::Reject, true).await;
    let fixture = &setup.fixture;
    fixture.agent.respond(|_, _| refuse(lost()));

    fixture.admin().post(&pods(), &json!({})).await.fails(504);

    assert_eq!(setup.primary.requests.load(Ordering::SeqCst), 1);
    assert_eq!(fixture.agent.count(), 1);
}

#[tokio::test]
async fn watch_on_a_lost_host_ends_cleanly_without_a_promotion() {
    let setup = Setup::start(Behaviour::Stream, true).await;
    let admin = setup.fixture.admin();
    let request = admin.request("GET", &format!("{}?watch=1", pods()), &[], "");
    let watch = admin.open(request).await;

    setup.fixture.hub.silence("us");

    soon(watch.into_body().collect()).await.expect("a clean end");
}

#[tokio::test]
async fn stream_on_a_leaving_host_lasts_until_that_host_is_released() {
    let setup = Setup::start(Behaviour::Reject, true).await;
    let fixture = &setup.fixture;
    let admin = fixture.admin();
    let feed = streaming_response(fixture);
    let request = admin.request("GET", &format!("{}/p/log?follow=true", pods()), &[], "");
    let mut log = admin.open(request).await.into_body();

    // The gateway has applied the change once a rejected request no longer reaches the former standby.
    place(
        fixture,
        json!({ "placement": { "cluster": "us", "leavingCluster": "eu" } }),
    )
    .await;
    fixture.agent.respond(|_, _| plain(200, "ok"));
    let is_applied = async || admin.get(&format!("{DEMO}/readyz")).await.code == 503;
    eventually("the dismissal", is_applied).await.unwrap();
    feed.send(Ok("line")).await.unwrap();
    assert_eq!(soon(log.frame()).await.unwrap().unwrap().into_data().unwrap(), "line");

    place(fixture, json!({ "placement": { "cluster": "us" } })).await;
    assert!(soon(log.collect()).await.is_err());
}
