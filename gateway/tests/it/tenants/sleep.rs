//! Tests of sleep in the management API and in the proxy. The tests play the part of the lifecycle controller.

use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, TestResponse, plain, soon};
use crate::proxy::streams::streaming_response;
use bytes::Bytes;
use hanse_api::kinds::{ACCESS_KEYS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::http_traffic::{HttpCall, Source};
use hanse_crypto::pki::{LeafSpec, load_certs, load_key};
use hanse_gateway::{Gateway, GatewayDeps, access_key, tls_config};
use hanse_state::objects::{ObjectKey, Op};
use hanse_telemetry::metrics::{self, Registry};
use hanse_testkit::eventually;
use hanse_tunnel::testing::TestPki;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const FORCE: &str = "sleepmode.loft.sh/force";
const FORCE_DURATION: &str = "sleepmode.loft.sh/force-duration";
const PODS: &str = "/api/v1/pods";

/// Two servers that share a store and an agent.
struct Servers {
    fixture: Fixture,
    /// The administrator's client for each server.
    clients: [Client; 2],
    metrics_registries: [Registry; 2],
    /// The second server.
    gateway: Gateway,
}

fn tenants() -> String {
    format!("{API}/namespaces/p-default/virtualclusterinstances")
}

fn demo() -> String {
    format!("{}/demo", tenants())
}

async fn get(client: &Client, path: &str, user_agent: &str) -> TestResponse {
    let path = format!("{DEMO}{path}");
    let request = client.request("GET", &path, &[("user-agent", user_agent)], "");
    client.send(request).await
}

fn spawn_request(client: &Client) -> JoinHandle<TestResponse> {
    let client = client.clone();
    tokio::spawn(async move { get(&client, PODS, "kubectl").await })
}

/// Sends `count` requests over one connection. Each task returns its status code.
async fn spawn_multiplexed(client: &Client, count: usize) -> Vec<JoinHandle<u16>> {
    let stream = TokioIo::new(client.tls(b"h2").await);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let mut tasks = Vec::new();
    for _ in 0..count {
        let url = format!("https://gateway{DEMO}{PODS}");
        let mut request = client.request("GET", &url, &[("user-agent", "kubectl")], "");
        request.headers_mut().remove("host");
        let mut sender: http2::SendRequest<Full<Bytes>> = http2::SendRequest::clone(&sender);
        tasks.push(tokio::spawn(async move {
            sender.send_request(request).await.unwrap().status().as_u16()
        }));
    }
    tasks
}

#[track_caller]
fn assert_rejected(response: &TestResponse, code: u16, text: &str) {
    response.fails(code);
    assert!(response.text.contains(text), "{}", response.text);
}

impl Servers {
    async fn start(adapt: impl FnOnce(&mut GatewayDeps)) -> Self {
        let mut copy = None;
        let fixture = Fixture::with(|deps| {
            adapt(deps);
            copy = Some(deps.clone());
        })
        .await;
        let mut deps: GatewayDeps = copy.unwrap();
        let metrics_registries = [deps.metrics.clone(), Registry::new()];
        deps.metrics = metrics_registries[1].clone();
        let pki = TestPki::new(deps.clock.wall()).unwrap();
        let now = deps.clock.wall();
        let spec = LeafSpec {
            ips: vec!["127.0.0.1".parse().unwrap()],
            server: true,
            days: 1,
            ..Default::default()
        };
        let leaf = pki.authority().issue(&spec, now).unwrap();
        let tls = tls_config(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let first = fixture.admin();
        let second = Client::new(addr, pki.authority().cert_pem().to_owned(), first.token.clone());
        let gateway = Gateway::new(deps);
        let serving = gateway.clone();
        tokio::spawn(async move { serving.serve(listener, tls).await.unwrap() });
        Self {
            fixture,
            clients: [first, second],
            metrics_registries,
            gateway,
        }
    }

    /// Returns the sum of a metric without labels over both servers.
    fn metric(&self, name: &str) -> usize {
        let text = self.metrics_registries.iter().map(|r| metrics::encode(&r.gather()));
        let text: String = text.collect();
        let values = text.lines().filter_map(|line| line.strip_prefix(name));
        values.filter_map(|value| value.trim().parse::<usize>().ok()).sum()
    }

    async fn wait_held(&self, count: usize) {
        let is_held = async || self.metric("hanse_gateway_held_requests") == count;
        eventually("the requests to be held", is_held).await.unwrap();
    }

    async fn status(&self) -> Value {
        self.clients[0].get(&demo()).await.ok()["status"].take()
    }

    async fn annotate(&self, annotations: Value) -> TestResponse {
        let patch = json!({ "metadata": { "annotations": annotations } });
        self.clients[0].merge(&demo(), &patch).await
    }

    /// Puts the tenant cluster to sleep, and waits until both servers know it.
    async fn sleep(&self, annotations: Value) {
        self.annotate(annotations).await.ok();
        for client in &self.clients {
            let is_asleep = async || get(client, "/readyz", "probe").await.code == 503;
            eventually("the server to know of the sleep", is_asleep).await.unwrap();
        }
    }

    /// Completes a wake, as the lifecycle controller does when the host reports the tenant as ready.
    async fn set_ready(&self) {
        let complete = |status: &mut Value| {
            status["phase"] = "Ready".into();
            status["sleep"].as_object_mut().unwrap().remove("transition");
        };
        self.edit_status(complete).await;
    }

    async fn edit_status(&self, edit: fn(&mut Value)) {
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo");
        eventually("the status to be written", async || {
            let stored = self.fixture.objects.get(&key).await.unwrap().unwrap();
            let mut object: Value = serde_json::from_slice(&stored.value).unwrap();
            edit(&mut object["status"]);
            let op = Op::Update {
                key: key.clone(),
                value: object.to_string().into(),
                expected: stored.revision,
            };
            self.fixture.objects.commit(vec![op]).await.is_ok()
        })
        .await
        .unwrap();
    }
}

#[tokio::test]
async fn annotations_sleep_and_wake_in_the_same_write() {
    let servers = Servers::start(|_| {}).await;
    let admin = &servers.clients[0];
    let metadata = json!({ "name": "new", "annotations": { FORCE: "true", "sleepmode.loft.sh/sleep-after": "60" } });
    let created = admin.post(&tenants(), &json!({ "metadata": metadata })).await.ok();
    assert_eq!(created["status"]["phase"], "Sleeping", "{created}");
    let path = format!("{}/new", tenants());
    let extended = admin.get(&format!("{path}?extended=true")).await.ok();
    let config = &extended["status"]["sleepModeConfig"];
    assert_eq!(config["spec"], json!({ "forceSleep": true, "sleepAfter": 60 }));
    let since = &extended["metadata"]["annotations"]["sleepmode.loft.sh/sleeping-since"];
    assert_eq!(*since, config["status"]["sleepingSince"].to_string());
    let unchanged = admin.put(&path, &extended).await.ok();
    assert_eq!(unchanged["status"]["sleep"], created["status"]["sleep"]);

    let wake = json!({ "metadata": { "annotations": { FORCE: null } } });
    let woken = admin.merge(&path, &wake).await.ok();
    let status = &woken["status"];
    let annotations = &woken["metadata"]["annotations"];
    assert!(status["phase"] == "Pending" && status["reason"] == "Waking", "{status}");
    assert_eq!(status["sleep"]["lastWake"]["user"], "admin");
    assert!(annotations.get("sleepmode.loft.sh/sleeping-since").is_none());

    for (key, value) in [("sleep-schedule", "0 0 30 2 *"), ("timezone", "Mars/Olympus")] {
        let key = format!("sleepmode.loft.sh/{key}");
        let status = servers.annotate(json!({ &key: value })).await.fails(422);
        let field = &status["details"]["causes"][0]["field"];
        assert_eq!(*field, format!("metadata.annotations[{key}]"));
    }
    let values = "sleep: { auto: { afterInactivity: 1h } }";
    let spec = json!({ "template": { "helmRelease": { "values": values } } });
    admin.merge(&demo(), &json!({ "spec": spec })).await.ok();
    let weakened = servers.annotate(json!({ "sleepmode.loft.sh/sleep-after": "0" })).await;
    assert_rejected(&weakened, 422, "vcluster.yaml decides");
}

#[tokio::test]
async fn thousand_requests_on_two_servers_wake_it_once_and_are_all_served() {
    // A user may have 40 requests in flight, so the held ones cannot be occupying seats.
    let servers = Servers::start(|deps| deps.limits.requests = 160).await;
    servers.sleep(json!({ FORCE: "true" })).await;
    let before = servers.fixture.agent.count();
    let mut requests = Vec::new();
    for client in servers.clients.iter().cycle().take(40) {
        requests.extend(spawn_multiplexed(client, 25).await);
        servers.wait_held(requests.len()).await;
    }
    eventually("it to be woken", async || servers.status().await["reason"] == "Waking")
        .await
        .unwrap();
    assert_eq!(servers.fixture.agent.count(), before);
    servers.set_ready().await;
    for request in requests {
        assert_eq!(request.await.unwrap(), 200);
    }
    assert_eq!(servers.metric("hanse_gateway_wakes_total"), 1);
    let wake = &servers.status().await["sleep"]["lastWake"];
    assert!(wake["user"] == "admin" && wake["userAgent"] == "kubectl", "{wake}");
    let events = servers.clients[0].get(&format!("{API}/events")).await.ok();
    let events = events["items"].as_array().unwrap().iter();
    assert_eq!(events.filter(|event| event["status"]["verb"] == "wake").count(), 1);
}

#[tokio::test]
async fn passive_and_unauthorized_requests_do_not_wake_it() {
    let servers = Servers::start(|_| {}).await;
    let fixture = &servers.fixture;
    let admin = &servers.clients[0];
    let labels = json!({ "sleepmode.loft.sh/ignore-activity": "true" });
    let key = json!({ "metadata": { "name": "argo", "labels": labels }, "spec": {} });
    let key = admin.post(&format!("{API}/ownedaccesskeys"), &key).await.ok();
    let marked = fixture.client(key["spec"]["key"].as_str().map(str::to_owned));
    let child = json!({ "spec": {} });
    let child = marked.post(&format!("{API}/ownedaccesskeys"), &child).await.ok();
    let scope = json!({ "virtualClusters": [{ "project": "default", "virtualCluster": "demo" }] });
    let tokens = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";
    let token = marked.post(tokens, &json!({ "spec": { "scope": scope } })).await.ok();
    servers.sleep(json!({ FORCE: "true" })).await;

    for secret in [&key["spec"]["key"], &child["spec"]["key"], &token["status"]["token"]] {
        let client = fixture.client(secret.as_str().map(str::to_owned));
        assert_rejected(&get(&client, PODS, "argo").await, 503, "never wake it");
    }
    for path in ["/healthz", "/livez", "/version", "/api/v1/pods?watch=true"] {
        assert_rejected(&get(admin, path, "kubectl").await, 503, "never wake it");
    }
    let live_view = admin.request("GET", &format!("{DEMO}{PODS}"), &[("x-hanse-no-activity", "true")], "");
    assert_rejected(&admin.send(live_view).await, 503, "never wake it");
    assert_rejected(&admin.get(&format!("{}/log", demo())).await, 409, "no logs");
    get(&fixture.bob(), PODS, "kubectl").await.fails(403);
    get(&fixture.client(None), PODS, "kubectl").await.fails(401);

    servers.annotate(json!({ FORCE_DURATION: "0" })).await.ok();
    assert_rejected(&get(admin, PODS, "kubectl").await, 503, "requests do not wake it");
    let discovery = get(admin, "/api", "kubectl").await;
    assert!(discovery.headers["warning"].to_str().unwrap().contains("is asleep"));
    let status = servers.status().await;
    assert!(
        status["phase"] == "Sleeping" && status["sleep"]["lastWake"].is_null(),
        "{status}"
    );
}

#[tokio::test]
async fn only_the_lists_and_watches_of_argo_cd_are_told_to_retry_later() {
    const ARGOCD: &str = "argocd-application-controller/v0.0.0 (linux/amd64)";
    let servers = Servers::start(|_| {}).await;
    let admin = &servers.clients[0];
    let watch = "/api/v1/pods?watch=true";
    servers.sleep(json!({ FORCE: "true", FORCE_DURATION: "0" })).await;
    let retry_after = async |path, user_agent| {
        let mut response = get(admin, path, user_agent).await;
        assert_rejected(&response, 503, "is asleep");
        response.headers.remove("retry-after")
    };
    assert_eq!(retry_after(watch, ARGOCD).await.unwrap(), "180");
    let backdate = |status: &mut Value| status["sleep"]["sleepingSince"] = "2020-01-01T00:00:00Z".into();
    servers.edit_status(backdate).await;
    let list = eventually("the list to be delayed", async || retry_after(PODS, ARGOCD).await);
    assert_eq!(list.await.unwrap(), "180");
    for (path, user_agent) in [
        ("/version", ARGOCD),
        ("/api/v1/nodes/a", ARGOCD),
        (PODS, "kubectl"),
        (watch, "kubectl"),
    ] {
        assert_eq!(retry_after(path, user_agent).await, None, "{path} of {user_agent}");
    }
}

#[tokio::test]
async fn held_request_is_authorized_again() {
    let servers = Servers::start(|_| {}).await;
    let fixture = &servers.fixture;
    fixture.key("laptop", "admin").await;
    servers.sleep(json!({ FORCE: "true" })).await;
    let before = fixture.agent.count();
    let held = spawn_request(&fixture.client(Some(access_key("laptop", "laptop-secret"))));
    eventually("it to be woken", async || servers.status().await["reason"] == "Waking")
        .await
        .unwrap();
    fixture.remove(&ACCESS_KEYS, "", "laptop").await;
    servers.set_ready().await;
    held.await.unwrap().fails(401);
    assert_eq!(fixture.agent.count(), before);
}

#[tokio::test]
async fn wait_is_bounded() {
    let servers = Servers::start(|deps| deps.limits.wake = Duration::from_millis(200)).await;
    servers.sleep(json!({ FORCE: "true" })).await;
    let response = get(&servers.clients[0], PODS, "kubectl").await;
    assert_rejected(&response, 503, "is waking");
    assert_eq!(response.headers["retry-after"], "1");
}

#[tokio::test]
async fn request_is_told_that_the_tenant_cluster_waits_for_a_restore() {
    let servers = Servers::start(|_| {}).await;
    let lose_data = |status: &mut Value| {
        status["online"] = false.into();
        status["store"]["restoreCommand"] = "hanse backup restore FILE".into();
    };
    servers.edit_status(lose_data).await;

    let client = &servers.clients[0];
    let is_rejected = async || get(client, PODS, "kubectl").await.code == 503;
    eventually("the server to know of the loss", is_rejected).await.unwrap();
    let response = get(client, PODS, "kubectl").await;
    assert_rejected(&response, 503, "waits for a restore by an administrator");
}

#[tokio::test]
async fn held_requests_count_against_the_streams_of_their_user() {
    let servers = Servers::start(|_| {}).await;
    let fixture = &servers.fixture;
    let admin = &servers.clients[0];
    fixture.add_viewer("bob").await;
    let spec = json!({ "owner": { "user": "bob" }, "clusterRef": { "cluster": CLUSTER } });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    let limit = json!({ "spec": { "limits": { "streams": "1" } } });
    admin.merge(&format!("{API}/users/bob"), &limit).await.ok();
    servers.sleep(json!({ FORCE: "true" })).await;
    let _held = spawn_request(&fixture.bob());
    servers.wait_held(1).await;
    get(&fixture.bob(), PODS, "kubectl").await.fails(429);
}

#[tokio::test]
async fn client_with_an_open_watch_cannot_undo_a_manual_sleep() {
    let servers = Servers::start(|_| {}).await;
    let [first, second] = &servers.clients;
    let watch = format!("{PODS}?watch=true");
    // A watch that has ended does not count.
    assert_eq!(get(first, &watch, "kubectl").await.code, 200);
    let _feed = streaming_response(&servers.fixture);
    let request = first.request("GET", &format!("{DEMO}{watch}"), &[("user-agent", "k9s")], "");
    let open = first.open(request).await;
    servers.fixture.agent.respond(|_, _| plain(200, "ok"));
    servers.sleep(json!({ FORCE: "true" })).await;
    soon(open.into_body().collect()).await.unwrap();
    for client in [first, second] {
        assert_rejected(&get(client, PODS, "k9s").await, 503, "had a watch open");
    }
    assert_eq!(servers.status().await["sleep"]["watchers"].as_array().unwrap().len(), 1);

    let elapsed = json!({ "spec": { "ignoreWatchersSeconds": 0 } });
    first.merge(&demo(), &elapsed).await.ok();
    let client = second.clone();
    let held = tokio::spawn(async move { get(&client, PODS, "k9s").await });
    eventually("it to be woken", async || servers.status().await["reason"] == "Waking")
        .await
        .unwrap();
    servers.set_ready().await;
    assert_eq!(held.await.unwrap().code, 200);
    assert_eq!(servers.status().await["sleep"]["lastWake"]["userAgent"], "k9s");
}

#[tokio::test]
async fn many_requests_are_recorded_in_few_writes_without_audit_events() {
    let servers = Servers::start(|_| {}).await;
    let admin = &servers.clients[0];
    assert_eq!(get(admin, PODS, "kubectl").await.code, 200);
    let recorded = async || servers.metric("hanse_gateway_activity_writes_total") == 1;
    eventually("the request to be recorded", recorded).await.unwrap();
    let info = json!({ "subject": "admin", "verb": "list", "resource": "pods" });
    assert_eq!(servers.status().await["sleep"]["lastActivityInfo"], info);
    for _ in 0..50 {
        assert_eq!(get(admin, "/api/v1/nodes", "kubectl").await.code, 200);
    }
    assert_eq!(servers.status().await["sleep"]["lastActivityInfo"], info);
    let events = admin.get(&format!("{API}/events")).await;
    assert!(!events.text.contains("virtualclusterinstances"), "{}", events.text);
}

#[tokio::test]
async fn http_request_wakes_it_only_when_a_request_to_its_api_would() {
    let servers = Servers::start(|_| {}).await;
    let object = servers.clients[0].get(&demo()).await.ok();
    let uid = object["metadata"]["uid"].as_str().unwrap();
    let visit = async |uid: &str, source: Source| {
        let user_agents = ["firefox".to_owned()].into();
        let call = HttpCall { source, user_agents };
        let gateway = &servers.gateway;
        let is_awake = gateway.http_requests(InstanceKind::Tenant, "default", "demo", uid, &call);
        is_awake.await.unwrap()
    };

    assert!(visit(uid, Source::Metrics).await);
    let is_recorded = async || servers.status().await["sleep"]["lastActivityInfo"] == json!({ "http": true });
    eventually("the activity to be recorded", is_recorded).await.unwrap();

    servers.sleep(json!({ FORCE: "true", FORCE_DURATION: "0" })).await;
    assert!(!visit(uid, Source::Received).await, "the sleep has a fixed duration");

    let set_quota = async |active: &str| {
        let quotas = json!({ "project": { "virtualclusterinstances.active": active } });
        let spec = json!({ "allowedClusters": [{ "name": "*" }], "quotas": quotas });
        servers.fixture.put(&PROJECTS, "", "default", spec).await;
    };
    set_quota("0").await;
    servers.annotate(json!({ FORCE_DURATION: null })).await.ok();
    let is_over_quota = async || {
        assert!(!visit(uid, Source::Received).await);
        servers.metric("hanse_gateway_sleep_rejections_total{reason=\"quota\"}") > 0
    };
    eventually("the quota to reject the wake", is_over_quota).await.unwrap();

    set_quota("10").await;
    assert!(!visit("another", Source::Received).await);
    assert!(!visit(uid, Source::Metrics).await);
    assert!(visit(uid, Source::Received).await);
    let wake = servers.status().await["sleep"]["lastWake"].take();
    assert!(wake["cause"] == "Http" && wake["userAgent"] == "firefox", "{wake}");
}

#[tokio::test]
async fn request_cannot_wake_it_beyond_the_quota() {
    let servers = Servers::start(|_| {}).await;
    servers.sleep(json!({ FORCE: "true" })).await;
    let quotas = json!({ "project": { "virtualclusterinstances.active": "0" } });
    let spec = json!({ "allowedClusters": [{ "name": "*" }], "quotas": quotas });
    servers.fixture.put(&PROJECTS, "", "default", spec).await;
    assert_rejected(&get(&servers.clients[0], PODS, "kubectl").await, 403, ".active");
    assert_rejected(&servers.annotate(json!({ FORCE: null })).await, 403, ".active");
    assert_eq!(servers.status().await["phase"], "Sleeping");
}
