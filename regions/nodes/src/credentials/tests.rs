//! Tests of node credentials on an in-memory store.

use super::*;
use futures::future::BoxFuture;
use hanse_api::kinds::{
    KUBERNETES_VERSIONS, NODE_CLAIMS, NODE_PROFILES, REGISTRY_HEARTBEATS, SERVERS, TENANT_STORES,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::nodes::credential::TOKEN_REUSED;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, csr_key_sha256, generate_csr, load_certs};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::ObjectKey;
use hanse_state::{GroupId, LocalStore, LocalStoreDeps, Registries};
use hanse_testkit::Run as _;
use hanse_tunnel::{Identity, NodeGrant};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::sync::Arc;

const NOW: Timestamp = Timestamp::from_millis(1_700_000_000_000);
const UID: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";

struct Fixture {
    objects: Objects,
    ca: Ca,
    issuer: Issuer,
    join: Join,
}

fn claim_key() -> ObjectKey {
    ObjectKey::new(&NODE_CLAIMS, "p-ml", "gpu-1")
}

fn claim_json(uid: &str) -> Value {
    json!({
        "metadata": { "namespace": "p-ml", "name": "gpu-1", "uid": uid },
        "spec": {
            "vClusterRef": "train",
            "profileRef": "gpu",
            "nodeLabels": { "team": "ml", "tier": "claim" },
            "taints": [{ "key": "gpu", "value": "claim" }],
            "startupTaints": [{ "key": "driver" }],
        },
        "status": { "tenantUID": "t1" },
    })
}

fn csr() -> String {
    generate_csr("ignored").unwrap().1
}

/// Creates or replaces an object.
async fn put(objects: &Objects, key: ObjectKey, value: &Value) {
    let value = value.to_string().into();
    let op = match objects.get(&key).await.unwrap() {
        Some(stored) => Op::Update {
            key,
            value,
            expected: stored.revision,
        },
        None => Op::Create { key, value },
    };
    objects.commit(vec![op]).await.unwrap();
}

impl Fixture {
    async fn new() -> Self {
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap());
        let server = json!({ "spec": { "tunnel": "eu.example.com:8445" } });
        put(&objects, ObjectKey::new(&SERVERS, "", "eu-1"), &server).await;
        put(&objects, claim_key(), &claim_json(UID)).await;
        let values = "privateNodes: {enabled: true, joinNode: {nodeRegistration: {taints: [{key: gpu}, {key: all}]}}}";
        let tenant = json!({
            "metadata": { "uid": "t1" },
            "spec": { "template": { "helmRelease": { "values": values } } },
            "status": { "kubernetesVersion": "v1.34.3" },
        });
        put(
            &objects,
            ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-ml", "train"),
            &tenant,
        )
        .await;
        let issuer = Issuer {
            sealer: Sealer::from_key(&[7; 32]).unwrap(),
            rng: SystemRng::shared(),
            ca_sha256: "a".repeat(64),
            ca_pem: String::new(),
            public_names: Arc::new(|_| false),
        };
        let claim = serde_json::from_value(claim_json(UID)).unwrap();
        let (join, ops) = issuer
            .issue(&objects, &claim, MANUAL_TOKEN_LIFETIME, NOW)
            .await
            .unwrap();
        objects.commit(ops).await.unwrap();
        let ca = Ca::generate("test", 30, NOW).unwrap();
        Self {
            objects,
            ca,
            issuer,
            join,
        }
    }

    async fn enrol(&self, csr: &str, now: Timestamp) -> Result<Enrolment, CredentialError> {
        enrol(&self.objects, &self.ca, &self.issuer.sealer, &self.join.token, csr, now).await
    }

    async fn grant(&self, csr: &str) -> Option<NodeGrant> {
        let key_sha256 = csr_key_sha256(csr).unwrap();
        let claim = authorize(&self.objects, UID, &key_sha256).await.unwrap()?;
        Some(NodeGrant {
            tenant: claim.status.tenant_uid,
            name: claim.metadata.name,
        })
    }

    async fn claim(&self) -> (NodeClaim, i64) {
        let stored = self.objects.get(&claim_key()).await.unwrap().unwrap();
        (serde_json::from_slice(&stored.value).unwrap(), stored.revision)
    }
}

#[tokio::test]
async fn user_data_stays_the_same_and_no_token_is_stored_in_the_clear() {
    let fixture = Fixture::new().await;
    let objects = &fixture.objects;
    let issuer = &fixture.issuer;
    let added = json!({ "spec": { "tunnel": "us.example.com:8445" } });
    put(objects, ObjectKey::new(&SERVERS, "", "us-1"), &added).await;
    let enrolment = fixture.enrol(&csr(), NOW).await.unwrap();
    let (claim, _) = fixture.claim().await;
    let (again, ops) = issuer.issue(objects, &claim, Duration::ZERO, NOW).await.unwrap();
    assert!(ops.is_empty());
    assert_eq!(again.user_data(), fixture.join.user_data());

    let stored = objects.get(&key(UID)).await.unwrap().unwrap();
    let mut credential: NodeCredential = serde_json::from_slice(&stored.value).unwrap();
    let token = bootstrap_token(&issuer.sealer, &credential).unwrap();
    assert_eq!(token, enrolment.bootstrap.bootstrap_token);
    assert_eq!(Vec::from_iter(token.split('.').map(str::len)), [6, 16]);
    let visible = format!("{} {again:?}", String::from_utf8_lossy(&stored.value));
    assert!(!visible.contains(again.token.secret()) && !visible.contains(&token[7..]));
    credential.metadata.name = "another-claim".into();
    assert!(bootstrap_token(&issuer.sealer, &credential).is_err());
}

#[tokio::test]
async fn new_node_gets_the_patch_release_that_replaces_a_withdrawn_one() {
    let withdrawn = json!({ "withdrawal": { "reason": "CVE-1", "deadline": "2999-01-01T00:00:00Z" } });
    for (spec, expected) in [(json!({}), "1.34.3"), (withdrawn, "1.34.4")] {
        let fixture = Fixture::new().await;
        for (name, spec) in [("1.34.3", spec), ("1.34.4", json!({})), ("1.35.0", json!({}))] {
            let entry = json!({ "metadata": { "name": name }, "spec": spec });
            put(&fixture.objects, ObjectKey::new(&KUBERNETES_VERSIONS, "", name), &entry).await;
        }

        let node = fixture.enrol(&csr(), NOW).await.unwrap().bootstrap;
        assert_eq!(node.kubernetes_version, expected);
        assert!(node.artifacts["amd64"][0].url.contains(expected));
    }
}

#[tokio::test]
async fn enrolment_names_the_claim_and_merges_its_profile() {
    let fixture = Fixture::new().await;
    let taints = json!([{ "key": "gpu", "value": "profile" }]);
    let profile = json!({ "spec": { "nodeLabels": { "tier": "profile" }, "taints": taints } });
    put(&fixture.objects, ObjectKey::new(&NODE_PROFILES, "", "gpu"), &profile).await;
    let enrolment = fixture.enrol(&csr(), NOW).await.unwrap();
    let identity = Identity::from_cert(&load_certs(&enrolment.cert_pem).unwrap()[0]).unwrap();
    assert_eq!(identity, Identity::Node(UID.into()));
    let node = enrolment.bootstrap;
    assert_eq!(
        (enrolment.claim.status.tenant_uid.as_str(), node.name.as_str()),
        ("t1", "gpu-1")
    );
    assert_eq!(json!(node.labels), json!({ "team": "ml", "tier": "profile" }));
    assert_eq!(
        json!(node.taints),
        json!([{ "key": "gpu", "value": "profile" }, { "key": "driver" }, { "key": "all" }])
    );
}

#[tokio::test]
async fn second_machine_is_rejected_and_shown_on_the_claim_once() {
    let fixture = Fixture::new().await;
    let first = csr();
    let second = csr();
    let (a, b) = tokio::join!(fixture.enrol(&first, NOW), fixture.enrol(&second, NOW));
    let (winner, loser, error) = match (a, b) {
        (Ok(_), Err(error)) => (first, second, error),
        (Err(error), Ok(_)) => (second, first, error),
        _ => panic!("exactly one machine must join"),
    };
    assert!(matches!(error, CredentialError::Used(_)) && error.to_string().contains("hanse node token"));
    let (claim, revision) = fixture.claim().await;
    assert_eq!(claim.status.conditions[0].kind, TOKEN_REUSED);
    assert!(fixture.enrol(&csr(), NOW).await.is_err());
    assert_eq!(fixture.claim().await.1, revision);
    assert_eq!(fixture.grant(&loser).await, None);
    assert_eq!(fixture.grant(&winner).await.unwrap().tenant, "t1");
    // The winner may have lost the response.
    assert!(fixture.enrol(&winner, fixture.join.expires).await.is_ok());
}

#[tokio::test]
async fn rejected_request_does_not_use_up_the_token() {
    let fixture = Fixture::new().await;
    let wrong = EnrolmentToken::compose(UID, "guess", &fixture.issuer.ca_sha256).unwrap();
    let ca = &fixture.ca;
    let sealer = &fixture.issuer.sealer;
    let guessed = enrol(&fixture.objects, ca, sealer, &wrong, &csr(), NOW).await;
    assert!(matches!(guessed, Err(CredentialError::InvalidToken)));
    let garbage = fixture.enrol("garbage", NOW).await;
    assert!(matches!(garbage, Err(CredentialError::InvalidCsr(_))));
    let late = fixture.enrol(&csr(), fixture.join.expires).await;
    assert!(matches!(late, Err(CredentialError::Expired(_))));
    assert_eq!(authorize(&fixture.objects, UID, "").await.unwrap(), None);
    assert!(fixture.enrol(&csr(), NOW).await.is_ok());
    assert!(fixture.claim().await.0.status.conditions.is_empty());
}

#[tokio::test]
async fn key_outlasts_the_drain_but_not_its_claim() {
    let fixture = Fixture::new().await;
    let objects = &fixture.objects;
    let csr = csr();
    let mut draining = claim_json(UID);
    draining["metadata"]["deletionTimestamp"] = json!(NOW);
    put(objects, claim_key(), &draining).await;
    assert!(matches!(
        fixture.enrol(&csr, NOW).await,
        Err(CredentialError::InvalidToken)
    ));
    put(objects, claim_key(), &claim_json(UID)).await;
    assert!(fixture.enrol(&csr, NOW).await.is_ok());
    put(objects, claim_key(), &draining).await;
    assert!(fixture.grant(&csr).await.is_some());

    put(objects, claim_key(), &claim_json("same-name")).await;
    assert_eq!(fixture.grant(&csr).await, None);
    put(objects, claim_key(), &claim_json(UID)).await;
    objects.commit(delete_ops(objects, UID).await.unwrap()).await.unwrap();
    assert_eq!(fixture.grant(&csr).await, None);
    assert!(matches!(
        fixture.enrol(&csr, NOW).await,
        Err(CredentialError::InvalidToken)
    ));
}

#[tokio::test]
async fn reports_of_a_machine_are_bounded_and_end_once_it_has_joined() {
    let fixture = Fixture::new().await;
    let objects = &fixture.objects;
    let token = &fixture.join.token;
    let report = async |text: &str| {
        let claim = claim_of(objects, token, NOW).await.unwrap();
        record_failure(objects, claim, text, NOW).await
    };
    assert!(claim_of(objects, token, fixture.join.expires).await.is_err());
    report("no reason: \x1b[2J").await.unwrap();
    assert!(report("Other: too soon").await.unwrap_err().retryable());
    let shown = fixture.claim().await.0.status.conditions.remove(0);
    assert_eq!(
        [shown.reason, shown.message],
        ["SetupFailed", "the machine reports: no reason:  [2J"]
    );

    let mut joined = claim_json(UID);
    joined["status"]["conditions"] = json!([{ "type": "Registered", "status": "True" }]);
    put(objects, claim_key(), &joined).await;
    for (text, conditions) in [("UnsupportedOS: a", 1), ("PostJoinCommandFailed: a", 2)] {
        report(text).await.unwrap();
        assert_eq!(fixture.claim().await.0.status.conditions.len(), conditions);
    }
}

#[test]
fn script_passes_values_as_data_and_the_token_on_standard_input() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("hanse");
    std::fs::write(&path, "#!/bin/sh\nprintf '%s\\n' \"$@\" \"stdin: $(cat)\"\n").unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink("/bin/sh", dir.path().join("sh")).unwrap();
    let hostile = "a';$(id)`id`\"b:1";
    let join = Join {
        token: EnrolmentToken::compose(UID, "secret", &"a".repeat(64)).unwrap(),
        servers: vec![hostile.into(), "/*".into(), "[::1]:8445".into()],
        public_servers: Vec::new(),
        ca_pem: String::new(),
        expires: NOW,
    };
    let want = format!("\n--\n{hostile}\n/*\n[::1]:8445\nstdin: {}\n", join.token.text());
    for script in [join.user_data(), join.command()] {
        let mut shell = Command::new("/bin/sh");
        let output = shell.arg("-c").arg(script).env("PATH", dir.path()).run().unwrap();
        assert!(
            output.starts_with("node\njoin\n") && output.ends_with(&want),
            "{output}"
        );
    }
}

#[tokio::test]
async fn only_the_region_decides_about_the_node_of_a_delegated_tenant() {
    let management = Fixture::new().await;
    let region = Fixture::new().await;
    let registries = Registries::default();
    let store = json!({ "spec": { "tenant": "t1", "delegation": { "group": 2 } } });
    for objects in [&management.objects, &region.objects] {
        put(objects, ObjectKey::new(&TENANT_STORES, "p-ml", "train"), &store).await;
    }
    let home = async || Home::find(&management.objects, &registries, UID).await.unwrap();
    assert!(home().await.current().unwrap_err().retryable());
    registries.insert(2, region.objects.clone());
    claim_of(home().await.current().unwrap(), &region.join.token, NOW)
        .await
        .unwrap();
    let deletion = delete_ops(&region.objects, UID).await.unwrap();
    region.objects.commit(deletion).await.unwrap();
    assert!(
        home().await.objects.get(&key(UID)).await.unwrap().is_none(),
        "the copy is stale"
    );
}

#[tokio::test]
async fn key_that_is_requested_through_a_copy_counts_once_the_region_registers_it() {
    let fixture = Fixture::new().await;
    let first = csr();
    let second = csr();
    let objects = &fixture.objects;
    let token = &fixture.join.token;
    for csr in [&first, &second] {
        assert!(request_key(objects, token, csr, NOW).await.unwrap_err().retryable());
        assert_eq!(fixture.grant(csr).await, None);
    }
    let mut credential = objects.api::<NodeCredential>().get(UID).await.unwrap().object;
    let tenant = std::mem::take(&mut credential.spec.tenant_uid);
    put(
        objects,
        key(UID),
        &json!(with_requested_key(&credential, &tenant).unwrap()),
    )
    .await;
    request_key(objects, token, &first, NOW).await.unwrap();
    assert!(matches!(
        fixture.enrol(&second, NOW).await,
        Err(CredentialError::Used(_))
    ));
    assert!(fixture.enrol(&first, NOW).await.is_ok() && fixture.grant(&first).await.is_some());
    credential.spec.key_sha256 = "from a voter".into();
    assert!(with_requested_key(&credential, &tenant).is_none());
}

/// A clock that advances by sleeping. With a registry, each sleep also stores a new heartbeat there.
struct Heartbeats(Mutex<Duration>, Option<Objects>);

async fn store_heartbeat(objects: &Objects, time: Timestamp) {
    let heartbeat = json!({ "spec": { "syncedAt": time } });
    put(objects, ObjectKey::new(&REGISTRY_HEARTBEATS, "", "2"), &heartbeat).await;
}

impl Clock for Heartbeats {
    fn wall(&self) -> Timestamp {
        NOW.plus(self.mono())
    }

    fn mono(&self) -> Duration {
        *self.0.lock()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        *self.0.lock() += duration;
        let objects = self.1.clone();
        let now = self.wall();
        Box::pin(async move {
            if let Some(objects) = objects {
                store_heartbeat(&objects, now).await;
            }
        })
    }
}

#[tokio::test]
async fn unknown_node_is_rejected_for_good_only_after_new_heartbeats() {
    let objects = &Fixture::new().await.objects;
    let registries = &Registries::default();
    store_heartbeat(objects, NOW).await;
    for is_connected in [false, true] {
        let clock = Heartbeats(Mutex::default(), is_connected.then(|| objects.clone()));
        let home = Home::confirm(objects, registries, "new", &clock).await.unwrap();
        assert_eq!([home.is_current, home.reachable().is_ok()], [is_connected; 2]);
    }
}

#[tokio::test]
async fn machine_of_a_regional_tenant_tries_its_region_first() {
    let fixture = Fixture::new().await;
    let objects = &fixture.objects;
    let server = json!({ "spec": { "region": "us", "tunnel": "us:8445" } });
    put(objects, ObjectKey::new(&SERVERS, "", "us-1"), &server).await;
    let tenant = json!({ "spec": {}, "status": { "store": { "region": "us" } } });
    put(
        objects,
        ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-ml", "train"),
        &tenant,
    )
    .await;
    let addresses = enrolment_addresses(objects, &fixture.claim().await.0).await.unwrap();
    assert_eq!(addresses, ["us:8445", "eu.example.com:8445"]);
}
