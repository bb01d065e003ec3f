//! Tests of `/top`: what is counted, who sees it, and that looking has no effect.

use crate::fixture::{API, Client, DEMO, Fixture, TENANT, plain};
use hanse_api::fleet::Server;
use hanse_api::kinds::{PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::top::{HOST_TIME_HEADER, Sample, SampleQuery, Samples, TopReport};
use hanse_gateway::{ClusterStatus, MembershipError};
use hanse_state::objects::Objects;
use hanse_state::{Access, StoreError, pb};
use hanse_testkit::eventually;
use http::HeaderValue;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;

const DETAILS: &str = "?project=default&tenant=demo&contents=true";

async fn top(client: &Client, query: &str) -> TopReport {
    serde_json::from_value(client.get(&format!("/top{query}")).await.ok()).unwrap()
}

fn names(report: &TopReport) -> Vec<&str> {
    report.tenants.iter().map(|tenant| tenant.name.as_str()).collect()
}

fn pods() -> String {
    format!("{DEMO}/api/v1/pods")
}

fn demo() -> String {
    format!("{API}/namespaces/p-default/virtualclusterinstances/demo")
}

/// Makes the agent list one pod, which nothing measures.
fn serve_one_pod(fixture: &Fixture) {
    const PODS: &str = r#"{"metadata": {}, "items": [{"metadata": {"namespace": "prod", "name": "web"},
        "spec": {"containers": [{"resources": {"requests": {"cpu": "250m"}}}]}}]}"#;
    const MISSING: &str = r#"{"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404}"#;
    fixture.agent.respond(|head, _| match head.path_and_query.path() {
        "/api/v1/pods" => plain(200, PODS),
        _ => plain(404, MISSING),
    });
}

/// Two other servers: one has counted 40 requests for each tenant cluster, and one does not respond.
#[derive(Default)]
struct Peers {
    asked_for: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl ClusterStatus for Peers {
    async fn servers(&self) -> Vec<Server> {
        Vec::new()
    }

    fn is_awaiting_agents(&self) -> bool {
        false
    }

    async fn load_samples(&self, query: &SampleQuery) -> Samples {
        *self.asked_for.lock() = Vec::from_iter(query.tenants.clone());

        let mut sample = Sample::default();
        for uid in &query.tenants {
            sample.tenants.entry(uid.clone()).or_default().requests.all = 40;
        }
        Samples::from([("ap-1".to_owned(), None), ("us-1".to_owned(), Some(sample))])
    }

    async fn remove(&self, _objects: &Objects, _name: &str, _id: u64) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }

    async fn update_peer_address(&self, _id: u64, _address: &str) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }
}

#[tokio::test]
async fn only_requests_of_callers_with_access_are_counted() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for code in [200, 200, 429, 500] {
        fixture.agent.respond(move |_, _| {
            let mut response = plain(code, "text");
            let claim = HeaderValue::from(u64::MAX);
            response.headers_mut().insert(HOST_TIME_HEADER, claim);
            response
        });
        let request = admin.request("GET", &pods(), &[("user-agent", "kubectl/v1.34")], "");
        let response = admin.send(request).await;
        assert_eq!(response.code, code);
        assert!(!response.headers.contains_key(HOST_TIME_HEADER));
    }
    fixture.bob().get(&pods()).await.fails(403);
    fixture.client(None).get(&pods()).await.fails(401);

    let report = top(&admin, "?minutes=60").await;
    let total = report.total;
    assert_eq!((total.requests, total.errors, total.throttled), (4, 1, 1));
    assert_eq!(report.series.iter().map(|point| point.load.requests).sum::<u64>(), 4);

    // The host's claim is cut to the round trip, which leaves nothing for the tunnel.
    let stages = total.latency.unwrap().stages.unwrap();
    assert_eq!(stages.tunnel_ms, 0.0);

    let [caller] = &report.callers[..] else {
        panic!("{report:?}");
    };
    assert_eq!(
        [&caller.tenant, &caller.user, &caller.request, &caller.client],
        ["demo", "admin", "list pods", "kubectl"]
    );
}

#[tokio::test]
async fn member_sees_only_own_tenants_summed_over_the_servers() {
    let peers = Arc::new(Peers::default());
    let fixture = Fixture::with(|deps| deps.cluster_status = peers.clone()).await;
    fixture.put(&PROJECTS, "", "other", json!({})).await;
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-other", "secret", json!({}))
        .await;

    let admin = fixture.admin();
    assert_eq!(admin.get(&pods()).await.code, 200);
    assert_eq!(names(&top(&admin, "?minutes=60").await), ["demo", "secret"]);
    assert_eq!(names(&top(&admin, "?project=other").await), ["secret"]);
    admin.get("/top?project=other&tenant=missing").await.fails(404);
    admin.get("/top?minutes=61").await.fails(400);
    fixture.client(None).get("/top").await.fails(401);

    let bob = fixture.bob();
    let report = top(&bob, "?minutes=60").await;
    assert_eq!((report.tenant_count, report.total.requests), (0, 0));
    assert!(report.callers.is_empty() && report.series.iter().all(|point| point.load.requests == 0));
    for name in ["demo", "missing"] {
        bob.get(&format!("/top?project=default&tenant={name}")).await.fails(403);
    }

    fixture.add_viewer("bob").await;
    let reader = json!({ "spec": { "access": [{ "verbs": ["get"], "users": ["bob"] }] } });
    admin.merge(&demo(), &reader).await.ok();
    bob.wait_for_code(&format!("/top{DETAILS}"), 200).await;
    let report = top(&bob, "?minutes=60").await;
    assert_eq!((names(&report), report.total.requests), (vec!["demo"], 41));
    assert_eq!(*peers.asked_for.lock(), [TENANT]);

    let silent = report.gateways.iter().filter(|it| it.counting_since.is_none());
    assert_eq!(Vec::from_iter(silent.map(|it| it.name.as_str())), ["ap-1"]);
    assert_eq!(report.gateways.len(), 3);

    // A reader may not connect, so the server reads nothing from inside for them.
    let workloads = top(&bob, DETAILS).await.workloads.unwrap();
    assert!(workloads.note.unwrap().contains("you may not connect"));
    assert_eq!(fixture.agent.count(), 1);
}

#[tokio::test]
async fn looking_is_neither_load_nor_activity_and_wakes_nothing() {
    let mut tenants = None;
    let fixture = Fixture::with(|deps| tenants = Some(Arc::clone(&deps.tenants))).await;
    let tenants = tenants.unwrap();
    for (key, size) in [
        ("configmaps/prod/a", 10),
        ("secrets/prod/a", 900),
        ("secrets/prod/b", 900),
    ] {
        let put = pb::PutRequest {
            key: format!("/registry/{key}").into(),
            value: vec![0_u8; size].into(),
            ..Default::default()
        };
        let request = Some(pb::request_op::Request::RequestPut(put));
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request }],
            ..Default::default()
        };
        tenants.txn(&Access::tenant(TENANT), txn).await.unwrap();
    }
    serve_one_pod(&fixture);

    let admin = fixture.admin();
    let workloads = top(&admin, DETAILS).await.workloads.unwrap();
    let web = &workloads.items[0];
    assert_eq!(
        (web.name.as_str(), web.requested_cpu_millis, web.cpu_millis),
        ("web", 250, None)
    );
    assert!(workloads.note.unwrap().contains("it has no metrics API"));
    assert_eq!(fixture.agent.last().verified.claims.principal.user, "admin");
    assert_eq!(top(&admin, "?minutes=60").await.total.requests, 0);

    let sleep = json!({ "metadata": { "annotations": { "sleepmode.loft.sh/force": "true" } } });
    let asleep = admin.merge(&demo(), &sleep).await.ok();
    assert_eq!(asleep["status"]["sleep"]["lastActivityInfo"], Value::Null);

    let sent = fixture.agent.count();
    let report = top(&admin, DETAILS).await;
    assert!(report.workloads.unwrap().note.unwrap().contains("it is asleep"));
    assert_eq!(fixture.agent.count(), sent);
    assert_eq!(
        admin.get(&demo()).await.ok()["status"]["sleep"],
        asleep["status"]["sleep"]
    );

    let resources = report.resources.unwrap().items;
    let sizes = Vec::from_iter(resources.iter().map(|it| (it.resource.as_str(), it.objects)));
    assert_eq!(sizes, [("secrets", 2), ("configmaps", 1)]);

    // A probe is rejected without a wake, and sleep is not an error.
    let is_rejected = async || admin.get(&format!("{DEMO}/readyz")).await.code == 503;
    eventually("the probe to be rejected", is_rejected).await.unwrap();
    assert_eq!(top(&admin, "?minutes=60").await.total.errors, 0);
}
