//! Tests of the proxy while a tenant cluster's host is silent. The tests play the part of the controllers.

use super::placement::{assert_rejected, change_host, edit, start};
use crate::fixture::{Client, DEMO, Fixture, TestResponse, soon};
use crate::proxy::streams::{lost, streaming_response};
use bytes::Bytes;
use hanse_api::kinds::{ACCESS_KEYS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_gateway::{GatewayDeps, access_key};
use hanse_telemetry::metrics::{Registry, encode};
use hanse_testkit::eventually;
use hanse_tunnel::testing::LoopbackHub;
use hanse_tunnel::{AgentEvents, Body, RequestHead, UpgradeOutcome, refuse};
use http_body_util::BodyExt as _;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The agent of `us`, which dies when it receives a request.
struct DyingAgent(Arc<LoopbackHub>);

#[async_trait::async_trait]
impl AgentEvents for DyingAgent {
    async fn request(&self, _server: &str, _head: RequestHead, _body: Body) -> http::Response<Body> {
        self.0.silence("us");
        refuse(lost())
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(refuse(lost()))
    }

    fn intent(&self, _server: &str, _intent: Bytes) {}
}

/// A gateway whose tenant cluster runs on the [`DyingAgent`]. The fixture's agent is that of `eu`.
struct Setup {
    fixture: Fixture,
    metrics: Registry,
}

impl Setup {
    async fn start(adapt: impl FnOnce(&mut GatewayDeps)) -> Self {
        let metrics = Registry::new();
        let fixture = start(|deps| {
            deps.metrics = metrics.clone();
            adapt(deps);
        })
        .await;
        fixture
            .hub
            .connect("us", Arc::new(DyingAgent(Arc::clone(&fixture.hub))));

        let setup = Self { fixture, metrics };
        setup.move_to("us").await;
        setup
    }

    /// Changes the host, and reports the control plane as ready there.
    async fn move_to(&self, host: &str) {
        change_host(&self.fixture, host).await;
        edit(&self.fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
            tenant["status"]["placement"]["history"][0]["readyAt"] = json!(SystemClock::new().wall());
        })
        .await;
    }

    async fn wait_for_metric(&self, line: &str) {
        let is_exported = async || encode(&self.metrics.gather()).lines().any(|exported| exported == line);
        eventually(line, is_exported).await.unwrap();
    }
}

fn pods() -> String {
    format!("{DEMO}/api/v1/namespaces/a/pods")
}

fn spawn_read(client: Client) -> JoinHandle<TestResponse> {
    tokio::spawn(async move { client.get(&pods()).await })
}

#[tokio::test]
async fn write_waits_for_a_silent_host_and_is_sent_once_to_the_next() {
    let setup = Setup::start(|_| {}).await;
    let admin = setup.fixture.admin();
    setup.fixture.hub.silence("us");

    let write = tokio::spawn(async move { admin.post(&pods(), &json!({})).await });
    setup.wait_for_metric("hanse_gateway_held_requests 1").await;
    setup.move_to("eu").await;

    assert_eq!(soon(write).await.unwrap().code, 200);
    assert_eq!(setup.fixture.agent.count(), 1);
    assert_eq!(setup.fixture.agent.last().body, "{}");
}

#[tokio::test]
async fn held_request_continues_when_its_host_returns() {
    let setup = Setup::start(|_| {}).await;
    let fixture = &setup.fixture;
    setup.move_to("eu").await;
    fixture.hub.disconnect("eu");

    let read = spawn_read(fixture.admin());
    setup.wait_for_metric("hanse_gateway_held_requests 1").await;
    fixture.hub.connect("eu", fixture.agent.clone());

    assert_eq!(soon(read).await.unwrap().code, 200);
}

#[tokio::test]
async fn read_that_was_lost_with_its_host_is_repeated_on_the_next() {
    let setup = Setup::start(|_| {}).await;

    let read = spawn_read(setup.fixture.admin());
    setup.wait_for_metric("hanse_gateway_held_requests 1").await;
    setup.move_to("eu").await;

    // The agent of `eu` accepts only assertions that were signed for it.
    assert_eq!(soon(read).await.unwrap().code, 200);
    setup.wait_for_metric("hanse_gateway_repeated_requests_total 1").await;
}

#[tokio::test]
async fn write_that_was_lost_with_its_host_is_never_repeated() {
    let setup = Setup::start(|_| {}).await;

    // It has no body, so the gateway would be able to repeat it.
    let response = setup.fixture.admin().delete(&format!("{}/p", pods())).await;

    assert_rejected(&response, 504, "may have been applied");
    assert!(!response.headers.contains_key("retry-after"));
}

#[tokio::test]
async fn read_is_not_repeated_for_a_caller_who_has_lost_access() {
    let setup = Setup::start(|_| {}).await;
    let fixture = &setup.fixture;
    fixture.key("laptop", "admin").await;

    let read = spawn_read(fixture.client(Some(access_key("laptop", "laptop-secret"))));
    setup.wait_for_metric("hanse_gateway_held_requests 1").await;
    fixture.remove(&ACCESS_KEYS, "", "laptop").await;
    setup.move_to("eu").await;

    assert_rejected(&soon(read).await.unwrap(), 403, "lost access");
    assert_eq!(fixture.agent.count(), 0);
}

#[tokio::test]
async fn read_is_not_repeated_on_a_successor_with_the_same_name() {
    let setup = Setup::start(|_| {}).await;
    let fixture = &setup.fixture;

    let read = spawn_read(fixture.admin());
    setup.wait_for_metric("hanse_gateway_held_requests 1").await;
    edit(fixture, &TENANT_STORES, "demo", |store| {
        store["spec"]["tenant"] = "successor".into()
    })
    .await;
    setup.move_to("eu").await;

    soon(read).await.unwrap().fails(503);
    assert_eq!(fixture.agent.count(), 0);
}

#[tokio::test]
async fn wait_for_a_silent_host_is_bounded() {
    let setup = Setup::start(|deps| deps.limits.wake = Duration::from_millis(50)).await;

    let response = setup.fixture.admin().get(&pods()).await;

    assert_rejected(&response, 503, "host \"us\" does not respond");
    assert_eq!(response.headers["retry-after"], "1");
}

#[tokio::test]
async fn wait_ends_when_the_host_is_reported_as_offline() {
    let setup = Setup::start(|deps| deps.limits.wake = Duration::from_secs(3600)).await;

    let read = spawn_read(setup.fixture.admin());
    setup.wait_for_metric("hanse_gateway_held_requests 1").await;
    edit(&setup.fixture, &VIRTUAL_CLUSTER_INSTANCES, "demo", |tenant| {
        tenant["status"]["reason"] = "AgentOffline".into();
    })
    .await;

    assert_rejected(&soon(read).await.unwrap(), 503, "does not respond");
}

#[tokio::test]
async fn watch_ends_cleanly_when_its_tunnel_fails() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let feed = streaming_response(&fixture);
    let request = admin.request("GET", &format!("{}?watch=1", pods()), &[], "");
    let watch = admin.open(request).await;

    feed.send(Ok("event\n")).await.unwrap();
    feed.send(Err(lost())).await.unwrap();

    let received = soon(watch.into_body().collect()).await.expect("a clean end");
    assert_eq!(received.to_bytes(), "event\n");
}
