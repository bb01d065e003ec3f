//! Tests the agent's part of node pools with a real control plane and kwok. The test takes the place of the servers.

use super::{Cleanup, Fixture, Kubectl, wait_ready};
use crate::support::EtcdUplink;
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use hanse_api::fleet::intent::{Intent, TenantIntent};
use hanse_api::nodes::intent::WATCH_PATH;
use hanse_api::nodes::report::{NodesReport, REPORT_PATH};
use hanse_base::clock::{Clock, SystemClock};
use hanse_testkit::{TIMEOUT, eventually, repo_path};
use hanse_tunnel::{AgentEvents, Body, StoreHead, TunnelError, Uplink};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

/// Answers the calls for node pools, and passes all others on to etcd.
struct Server {
    etcd: EtcdUplink,
    /// The latest intent. Null ends the streams.
    intent: watch::Sender<Value>,
    reports: watch::Sender<Vec<NodesReport>>,
    drop_report: watch::Sender<()>,
}

#[async_trait]
impl Uplink for Server {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<Response<Body>, TunnelError> {
        if head.path == WATCH_PATH {
            let intents = WatchStream::new(self.intent.subscribe());
            let intents = intents.take_while(|intent| std::future::ready(!intent.is_null()));
            let frames = intents.map(|intent| Ok::<_, TunnelError>(Frame::data(Bytes::from(format!("{intent}\n")))));
            return Ok(Response::new(StreamBody::new(frames).boxed_unsync()));
        }
        if head.path == REPORT_PATH {
            let report = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap();
            assert!(head.headers.contains_key(StoreHead::SERVER_HEADER));
            let dropped = WatchStream::from_changes(self.drop_report.subscribe()).take(1);
            self.reports.send_modify(|reports| reports.push(report));
            let frames = dropped.map(|()| Ok::<_, TunnelError>(Frame::data(Bytes::new())));
            let body = StreamBody::new(frames).boxed_unsync();
            return Ok(Response::builder().status(202).body(body).unwrap());
        }
        self.etcd.store_call(head, body).await
    }

    fn report(&self, _report: Bytes) {}
}

impl Server {
    fn set_nodes(&self, revision: i64, nodes: Value) {
        self.intent
            .send_replace(json!({ "revision": revision, "nodes": nodes }));
    }

    /// Waits until the latest report meets `condition`, and returns it.
    async fn expect(&self, what: &str, condition: impl Fn(&NodesReport) -> bool) -> NodesReport {
        let mut reports = self.reports.subscribe();
        let found = reports.wait_for(|reports| reports.last().is_some_and(&condition));
        match tokio::time::timeout(TIMEOUT, found).await {
            Ok(reports) => reports.unwrap().last().unwrap().clone(),
            Err(_) => panic!("timed out waiting until {what}: {:?}", self.reports.borrow().last()),
        }
    }
}

/// Returns a simulated node with four GPUs.
fn claim(name: &str) -> Value {
    let resources = json!({ "cpu": "32", "memory": "128Gi", "pods": "110", "nvidia.com/gpu": "4" });
    json!({
        "name": name, "claimUid": format!("uid-{name}"), "labels": { "pool": "gpu" },
        "simulated": { "capacity": resources, "allocatable": resources },
    })
}

fn with_drain(mut claim: Value, drain: Value) -> Value {
    claim["drain"] = drain;
    claim
}

async fn wait_for_output(kubectl: &Kubectl, args: &str, expected: &str) {
    eventually(&format!("`{args}` to print {expected:?}"), async || {
        kubectl.run(args).await.is_ok_and(|output| output.trim() == expected)
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_follow_the_intent_from_pending_pod_to_release() {
    let fixture = Fixture::new().await;
    let (agent, supervisor) = fixture.agent_without_uplink(|_config| {}).await;
    let _guard = Cleanup(fixture.data_dir());
    let server = Arc::new(Server {
        etcd: EtcdUplink::new(&fixture.etcd).await,
        intent: watch::Sender::new(json!({ "revision": 1 })),
        drop_report: watch::Sender::new(()),
        reports: watch::Sender::new(Vec::new()),
    });
    agent.attach(server.clone());
    let set_tenant = |revision: i64, fixed_nodes: Option<u32>| {
        let tenant = fixed_nodes.map(|count| TenantIntent {
            private_nodes: true,
            simulated_gpus: 0,
            ..fixture.tenant_intent(count)
        });
        let intent = Intent {
            cluster: "eu".into(),
            epoch: 1,
            revision,
            tenants: tenant.into_iter().collect(),
            ..Intent::default()
        };
        agent.intent("eu-1", serde_json::to_vec(&intent).unwrap().into());
    };
    set_tenant(1, Some(0));
    wait_ready(&agent, &fixture).await;
    let kubectl = fixture.kubectl(&agent).await;

    run_job(&server, &kubectl).await;
    fixture.log_step("the job has completed");

    // The fixed simulated nodes are reconciled without touching the claim's node, and are not reported.
    let uid = kubectl.ok("get node a -o jsonpath={.metadata.uid}").await;
    set_tenant(2, Some(1));
    wait_for_output(&kubectl, "get nodes -o jsonpath={.items[*].metadata.name}", "a sim-1").await;
    wait_ready(&agent, &fixture).await;
    assert_eq!(kubectl.ok("get node a -o jsonpath={.metadata.uid}").await, uid);

    drain_gang(&server, &kubectl).await;
    fixture.log_step("the nodes are drained");

    // The finalizer keeps the pod, so that its condition shows that it did not wait for the garbage collector.
    let left = json!({ "metadata": { "finalizers": ["example.com/keep"] }, "spec": { "nodeName": "a" } });
    let protected = "--annotations=karpenter.sh/do-not-disrupt=true";
    kubectl
        .ok(&format!("run left --image=none {protected} --overrides={left}"))
        .await;
    wait_for_output(&kubectl, "get pod left -o jsonpath={.status.phase}", "Running").await;
    server.set_nodes(9, json!([]));
    let reason = r#"get pod left -o jsonpath={.status.conditions[?(@.type=="DisruptionTarget")].reason}"#;
    wait_for_output(&kubectl, reason, "NodeReleased").await;
    wait_for_output(&kubectl, "get nodes -o jsonpath={.items[*].metadata.name}", "sim-1").await;
    let is_final = |report: &NodesReport| report.intent_revision == 9 && report.nodes.is_empty();
    server.expect("the nodes are gone", is_final).await;
    repeat_report_after_reconnect(&server).await;

    set_tenant(3, None);
    eventually("the tenant to be removed", async || {
        agent.status_cache().all().is_empty()
    })
    .await
    .unwrap();
    supervisor.shut_down(Duration::from_secs(2)).await;
}

/// Runs the example job, from its pending pod until its node is empty again.
async fn run_job(server: &Server, kubectl: &Kubectl) {
    let example = repo_path("deploy/examples/gpu-job.yaml");
    kubectl.ok(&format!("create -f {}", example.display())).await;
    let report = server
        .expect("the pod is pending", |report| !report.pending.is_empty())
        .await;
    let (id, pending) = report.pending.first_key_value().unwrap();
    assert!(pending.count == 1 && pending.example.starts_with("default/gpu-job-"));
    assert_eq!(
        json!(report.shapes[id].requests),
        json!({ "cpu": "2", "memory": "8Gi", "nvidia.com/gpu": "1", "pods": "1" })
    );

    let notice = json!({ "shape": id, "isWarning": true, "reason": "NoCapacity", "message": "wait" });
    server
        .intent
        .send_replace(json!({ "revision": 2, "notices": [notice] }));
    let events = "get events --field-selector reason=NoCapacity -o jsonpath={.items[*].message}";
    wait_for_output(kubectl, events, "wait").await;

    // The node is ready long before it advertises its GPUs.
    let mut late = claim("a");
    let now = SystemClock::new().wall();
    late["simulated"]["extendedResourcesAt"] = json!(now.plus(Duration::from_secs(3600)));
    server.set_nodes(3, json!([late]));
    let report = server
        .expect("the node is ready", |report| report.nodes.iter().any(|node| node.ready))
        .await;
    assert!(!report.nodes[0].allocatable.contains_key("nvidia.com/gpu") && report.pending.contains_key(id));

    server.set_nodes(4, json!([claim("a")]));
    let report = server
        .expect("the pod is bound", |report| report.pending.is_empty())
        .await;
    assert_eq!(
        (
            report.nodes[0].pods[id],
            report.nodes[0].requested["nvidia.com/gpu"].as_str()
        ),
        (1, "1")
    );
    wait_for_output(kubectl, "get pods -o jsonpath={.items[*].status.phase}", "Running").await;
    wait_for_output(kubectl, "get job gpu-job -o jsonpath={.status.succeeded}", "1").await;
    server
        .expect("the node is empty", |report| report.nodes[0].pods.is_empty())
        .await;
}

/// Binds the example gang to two nodes. One is drained once its pod may be evicted, and the other at its deadline.
async fn drain_gang(server: &Server, kubectl: &Kubectl) {
    let example = repo_path("deploy/examples/gpu-gang.yaml");
    kubectl.ok(&format!("create -f {}", example.display())).await;
    let is_partial = |report: &NodesReport| !report.pending.is_empty() && !report.nodes[0].pods.is_empty();
    let report = server.expect("one member is bound", is_partial).await;
    assert_eq!(report.nodes.len(), 1, "only the nodes of claims are reported");
    assert!(report.pending.keys().eq(report.nodes[0].pods.keys()));
    let shape = report.shapes.values().next().unwrap();
    assert_eq!((shape.gang.as_ref().unwrap().size, shape.rules.len()), (2, 2));

    // Without the job, an eviction does not end the other member, and no pod completes.
    server.set_nodes(5, json!([claim("a"), claim("b")]));
    server
        .expect("both members are bound", |report| report.pending.is_empty())
        .await;
    kubectl
        .ok("annotate pods -l app=gpu-gang --overwrite hanse.dev/simulated-duration=1h")
        .await;
    kubectl.ok("delete job gpu-gang --cascade=orphan").await;
    let phases = "get pods -l app=gpu-gang -o jsonpath={.items[*].status.phase}";
    wait_for_output(kubectl, phases, "Running Running").await;
    kubectl
        .ok("create pdb workers --selector app=gpu-gang --min-available 2")
        .await;

    // Only a drain with a deadline evicts pods that have no controller.
    let draining = with_drain(claim("a"), json!({ "deadline": "2090-01-01T00:00:00Z" }));
    server.set_nodes(6, json!([draining, with_drain(claim("b"), json!({}))]));
    let are_blocked_by = |cause: &'static str| {
        move |report: &NodesReport| {
            let mut nodes = report.nodes.iter();
            nodes.all(|node| node.unschedulable && !node.drained && node.blocked.contains(cause))
        }
    };
    server
        .expect("the annotation blocks", are_blocked_by("do-not-disrupt"))
        .await;
    kubectl
        .ok("annotate pods -l app=gpu-gang karpenter.sh/do-not-disrupt-")
        .await;
    server
        .expect("the budget blocks", are_blocked_by("default/workers"))
        .await;

    let overdue = with_drain(claim("b"), json!({ "deadline": SystemClock::new().wall() }));
    server.set_nodes(7, json!([draining, overdue]));
    let report = server
        .expect("the overdue node is drained", |report| report.nodes[1].drained)
        .await;
    assert!(!report.nodes[0].drained && report.nodes[0].pods.len() == 1);

    kubectl.ok("delete pdb workers").await;
    server
        .expect("the eviction is retried", |report| report.nodes[0].drained)
        .await;
}

/// Checks that a report is repeated after the server drops it and after a reconnect, and that none was repeated before.
async fn repeat_report_after_reconnect(server: &Server) {
    let before = server.reports.borrow().clone();
    assert!(
        before.windows(2).all(|pair| pair[0] != pair[1]),
        "an unchanged state was reported again"
    );
    server.drop_report.send_replace(());
    let is_repeated = async || server.reports.borrow().len() > before.len();
    eventually("the dropped report", is_repeated).await.unwrap();
    let before = server.reports.borrow().clone();
    let intent = server.intent.send_replace(Value::Null);
    server.intent.closed().await;
    server.intent.send_replace(intent);
    eventually("the report to be repeated", async || {
        server.reports.borrow().len() > before.len()
    })
    .await
    .unwrap();
    assert_eq!(server.reports.borrow().last(), before.last());
}
