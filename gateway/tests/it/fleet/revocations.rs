//! Tests of the warnings about regions that a revocation has not reached, and of the end of a region's autonomy.

use crate::apiserver::kubectl::Kubectl;
use crate::fixture::{API, Fixture, TestResponse};
use crate::fleet::agents::enrol;
use hanse_api::Timestamp;
use hanse_api::fleet::Server;
use hanse_api::kinds::{AUDIT_EVENTS, CLUSTER_ROLE_TEMPLATES, REGIONS, REVOKED_KEYS, SERVERS, TEAMS};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_fakes::{FaultyStore, LinkState};
use hanse_gateway::{ClusterStatus, GatewayDeps, MembershipError, access_key};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{Objects, Page};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps, StoreError};
use hanse_testkit::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const REGION_US: &str = "/kubernetes/management/apis/hanse.dev/v1/regions/us";
const DAY: u64 = 24 * 3600;

/// Servers that confirm everything, unless they are cut off.
#[derive(Default)]
struct Peers {
    /// The last revision of each server that is cut off.
    cut_off: Mutex<BTreeMap<&'static str, i64>>,
    /// The servers that were asked to end their autonomy.
    ended: Mutex<Vec<String>>,
}

impl Peers {
    fn cut_off(&self, fixture: &Fixture, server: &'static str) {
        self.cut_off.lock().insert(server, fixture.objects.store().revision());
    }
}

#[async_trait::async_trait]
impl ClusterStatus for Peers {
    async fn servers(&self) -> Vec<Server> {
        Vec::new()
    }

    fn is_awaiting_agents(&self) -> bool {
        false
    }

    async fn confirm_revision(&self, name: &str, revision: i64) -> bool {
        self.cut_off.lock().get(name).is_none_or(|last| *last >= revision)
    }

    async fn end_autonomy(&self, name: &str) -> bool {
        self.ended.lock().push(name.to_owned());
        !self.cut_off.lock().contains_key(name)
    }

    async fn remove(&self, _objects: &Objects, _name: &str, _id: u64) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }

    async fn update_peer_address(&self, _id: u64, _address: &str) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }
}

/// Starts the server eu-1, in an installation with three servers in eu and two in us.
async fn start(adapt: impl FnOnce(&mut GatewayDeps)) -> (Fixture, Arc<Peers>) {
    let peers = Arc::new(Peers::default());
    let fixture = Fixture::with(|deps| {
        deps.cluster_status = peers.clone();
        adapt(deps);
    })
    .await;

    for name in ["eu-1", "eu-2", "eu-3", "us-1", "us-2"] {
        fixture.put(&SERVERS, "", name, json!({ "region": &name[..2] })).await;
    }
    fixture.put(&REGIONS, "", "us", json!({})).await;
    (fixture, peers)
}

/// Returns the warning of a successful response about regions that lack the change.
#[track_caller]
fn unconfirmed(response: &TestResponse) -> Option<String> {
    response.ok();
    let headers = response.headers.get_all("warning").iter();
    let mut texts = headers.filter_map(|value| value.to_str().unwrap().strip_prefix("299 hanse-revocation \"region "));
    let first = texts.next().map(str::to_owned);
    assert_eq!(texts.next(), None);
    first
}

/// Asserts that the times in the warning of a request lie `seconds` after the request, or a little more.
async fn assert_bounds(request: impl Future<Output = TestResponse>, seconds: &[u64]) {
    let clock = SystemClock::new();
    let before = clock.wall();
    let warning = unconfirmed(&request.await).unwrap();
    let after = clock.wall();

    let words = warning.split([' ', ',', '"']);
    let times = Vec::from_iter(words.filter_map(|word| serde_json::from_value::<Timestamp>(word.into()).ok()));
    assert_eq!(times.len(), seconds.len(), "{warning}");
    for (time, seconds) in times.into_iter().zip(seconds) {
        let bound = Duration::from_secs(*seconds);
        let range = before.plus(bound)..=after.plus(bound + Duration::from_secs(65));
        assert!(range.contains(&time), "{seconds} s: {warning}");
    }
}

#[tokio::test]
async fn every_write_that_may_reduce_access_names_the_region_that_lacks_it() {
    let (fixture, peers) = start(|_| {}).await;
    let admin = fixture.admin();
    fixture.add_viewer("bob").await;
    fixture.key("spare", "admin").await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "reader", json!({})).await;

    let demo = "namespaces/p-default/virtualclusterinstances/demo";
    let rotation = format!("{demo}/rotatecredentials");
    let revocation = format!("{demo}/revokecredentials");
    let spec = |spec: Value| json!({ "spec": spec });
    let share = json!({ "access": [{ "verbs": ["get"], "users": ["bob"] }] });
    let team = json!({ "metadata": { "name": "new" }, "spec": {} });
    for (method, path, body, warns) in [
        ("POST", "teams", team, false),
        ("PATCH", "projects/default", spec(json!({ "description": "x" })), false),
        ("PATCH", demo, spec(json!({ "description": "x" })), false),
        ("DELETE", "users/bob?dryRun=All", json!({}), false),
        ("PATCH", demo, spec(share), true),
        ("PATCH", demo, spec(json!({ "access": null })), true),
        ("POST", rotation.as_str(), spec(json!({})), false),
        ("POST", rotation.as_str(), spec(json!({ "compromised": true })), true),
        ("POST", revocation.as_str(), spec(json!({})), true),
        ("PATCH", "teams/ops", spec(json!({ "users": null })), true),
        ("PATCH", "projects/default", spec(json!({ "members": [] })), true),
        ("DELETE", "clusterroletemplates/reader", json!({}), true),
        ("DELETE", "ownedaccesskeys/spare", json!({}), true),
        ("POST", "users/bob/signout", json!({}), true),
        ("PATCH", "users/bob", spec(json!({ "disabled": true })), true),
        ("DELETE", "users/bob", json!({}), true),
        ("DELETE", demo, json!({}), true),
    ] {
        // The server has every earlier write, and nothing marks its region as cut off.
        peers.cut_off(&fixture, "us-2");
        let url = format!("{API}/{path}");
        let response = match method {
            "POST" => admin.post(&url, &body).await,
            "PATCH" => admin.merge(&url, &body).await,
            _ => admin.delete(&url).await,
        };

        let warning = unconfirmed(&response);
        let region = warning.as_deref().and_then(|text| text.split(' ').next());
        assert_eq!(region, warns.then_some("us"), "{method} {path} {body}");
    }

    peers.cut_off.lock().clear();
    assert_eq!(unconfirmed(&admin.delete(&format!("{API}/teams/ops")).await), None);
}

#[tokio::test]
async fn repeated_revocation_names_the_region_until_it_has_arrived() {
    let (fixture, peers) = start(|_| {}).await;
    let admin = fixture.admin();
    fixture.key("spare", "admin").await;
    fixture
        .put(&REVOKED_KEYS, "", "old", json!({ "server": "old", "id": 9 }))
        .await;
    peers.cut_off(&fixture, "us-2");

    let bob = format!("{API}/users/bob");
    let lock = json!({ "spec": { "disabled": true } });
    let report = "/kubernetes/management/apis/hanse.dev/v1/servers/removed/compromise";
    for _ in 0..2 {
        assert!(unconfirmed(&admin.merge(&bob, &lock).await).is_some());
        assert!(unconfirmed(&admin.post(report, &json!({ "spec": {} })).await).is_some());
    }
    assert_eq!(
        unconfirmed(&admin.merge(&format!("{bob}?dryRun=All"), &lock).await),
        None
    );

    let key = format!("{API}/ownedaccesskeys/spare");
    admin.delete(&key).await.ok();
    let repeated = admin.delete(&key).await;
    repeated.fails(404);
    assert!(repeated.headers["warning"].to_str().unwrap().contains("region us"));

    // The region has received the lock, and lacks only a later write.
    peers.cut_off(&fixture, "us-2");
    fixture.key("later", "admin").await;
    assert_eq!(unconfirmed(&admin.merge(&bob, &lock).await), None);
}

#[tokio::test]
async fn time_covers_every_setting_that_the_server_may_still_apply() {
    let (fixture, peers) = start(|_| {}).await;
    let admin = fixture.admin();
    let revoke = async || {
        fixture.key("spare", "admin").await;
        admin.delete(&format!("{API}/ownedaccesskeys/spare")).await
    };
    let set_autonomy = async |seconds: u64| {
        let patch = json!({ "spec": { "autonomySeconds": seconds } });
        admin.merge(REGION_US, &patch).await
    };

    peers.cut_off(&fixture, "us-2");
    assert_bounds(revoke(), &[30]).await;

    let slow = json!({ "region": "us", "maxStalenessSeconds": 600 });
    fixture.put(&SERVERS, "", "us-2", slow).await;
    assert_bounds(revoke(), &[600]).await;

    assert_eq!(unconfirmed(&set_autonomy(DAY).await), None);
    assert_bounds(revoke(), &[600, DAY]).await;

    // The server has missed these reductions too. They last a minute longer, which is more than this test takes.
    assert_bounds(set_autonomy(3600), &[600, DAY]).await;
    assert_bounds(set_autonomy(0), &[600, DAY]).await;
    assert_bounds(revoke(), &[600, DAY]).await;
}

#[tokio::test]
async fn revocation_of_an_agent_promises_no_time_for_its_connection() {
    let (fixture, peers) = start(|_| {}).await;
    enrol(&fixture, "eu", "abc").await;
    peers.cut_off(&fixture, "us-1");

    let path = format!("{API}/clusters/eu/agentrevocation");
    let response = fixture.admin().post(&path, &json!({})).await;
    assert!(unconfirmed(&response).is_some());

    let warnings = format!("{:?}", response.headers);
    assert!(warnings.contains("until the partition ends"), "{warnings}");
}

#[tokio::test]
async fn kubectl_shows_a_member_the_region_but_not_its_servers() {
    let (fixture, peers) = start(|_| {}).await;
    fixture.key("spare", "bob").await;
    peers.cut_off(&fixture, "us-1");

    let kubectl = Kubectl::new(&fixture, &access_key("bob", "bob-secret"));
    let output = kubectl.ok(&["delete", "ownedaccesskey", "spare", "--wait=false"]).await;
    assert!(output.contains("Warning: region us has not confirmed"), "{output}");
    assert!(!output.contains("us-1"), "{output}");
}

#[tokio::test]
async fn administrator_ends_the_autonomy_on_every_server_of_a_region_that_is_cut_off() {
    let registries = hanse_state::Registries::default();
    let mut link = None;
    let (fixture, peers) = start(|deps| {
        let store = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: deps.clock.clone(),
            rng: deps.rng.clone(),
            supervisor: deps.supervisor.clone(),
        };
        registries.insert(2, Objects::new(LocalStore::open(GroupId(2), store).unwrap()));
        deps.registries = registries.clone();
        deps.limits.staleness = Duration::ZERO;

        let faulty = FaultyStore::new(Arc::clone(deps.objects.store()), Arc::default());
        deps.objects = Objects::new(faulty.clone());
        link = Some(faulty);
    })
    .await;
    let link = link.unwrap();
    let admin = fixture.admin();
    let path = "/region/end-autonomy?region=eu";
    fixture.put(&REGIONS, "", "eu", json!({ "autonomySeconds": DAY })).await;
    admin.wait_for_code("/region", 200).await;
    admin.post(path, &json!({})).await.fails(409);

    link.set(LinkState::LocalOnly);
    peers.cut_off(&fixture, "eu-3");
    let is_cut_off = async || admin.get("/region").await.ok()["cutOffSince"].is_string();
    eventually("the partition", is_cut_off).await.unwrap();

    fixture.bob().post(path, &json!({})).await.fails(403);
    admin.post(&path.replace("=eu", "=us"), &json!({})).await.fails(409);
    assert_eq!(admin.post(path, &json!({})).await.ok()["unconfirmed"], json!(["eu-3"]));
    assert_eq!(*peers.ended.lock(), ["eu-2", "eu-3"]);
    fixture.bob().get("/region").await.fails(503);

    let registry = registries.get(2).unwrap();
    let events = registry.list(&AUDIT_EVENTS, None, Page::default()).await.unwrap();
    let mut texts = events.items.iter().map(|event| String::from_utf8_lossy(&event.value));
    assert!(texts.any(|text| text.contains("end-autonomy") && text.contains("RequestReceived")));

    link.set(LinkState::Open);
    fixture.bob().wait_for_code("/region", 200).await;
}
