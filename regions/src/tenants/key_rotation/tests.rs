use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::tenant_ref;
use hanse_api::fleet::agent_key;
use hanse_api::kinds::{AGENT_KEYS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::encryption::EncryptionKeys;
use hanse_api::tenants::rotation::RotationPhase;
use hanse_base::rng::SystemRng;
use hanse_controller::secret_cipher::{KEY_COPY_PREFIX, SecretCipher};
use hanse_controller::tenant_pki;
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::sealed::replacement;
use hanse_state::{Access, pb};
use std::time::Duration;

const SECRETS: usize = 20;
const MINUTE: Duration = Duration::from_secs(60);

async fn keys(sim: &Simulation) -> EncryptionKeys {
    let store = sim.store("demo").await.unwrap().spec;
    tenant_pki::open(sim.sealer(), &store.tenant, &store.sealed_pki)
        .unwrap()
        .encryption
}

/// Leaves the tenant without keys, as if it had had an encryption configuration of its own until now.
async fn remove_keys(sim: &Simulation) {
    let mut store = sim.store("demo").await.unwrap().spec;
    let mut pki = tenant_pki::open(sim.sealer(), &store.tenant, &store.sealed_pki).unwrap();
    let copy = pb::DeleteRangeRequest {
        key: format!("{KEY_COPY_PREFIX}{}", pki.encryption.active.as_ref().unwrap()).into(),
        ..Default::default()
    };
    let request = Some(pb::request_op::Request::RequestDeleteRange(copy));
    let delete = pb::TxnRequest {
        success: vec![pb::RequestOp { request }],
        ..Default::default()
    };
    sim.tenant_store()
        .txn(&Access::tenant(&*store.tenant), delete)
        .await
        .unwrap();

    pki.encryption = EncryptionKeys::default();
    let rng = SystemRng::shared();
    store.sealed_pki = tenant_pki::seal(sim.sealer(), rng.as_ref(), &store.tenant, &pki).unwrap();
    store.keys.encryption = None;

    let replace = |object: &mut serde_json::Value| object["spec"] = serde_json::json!(store);
    sim.edit(tenant_ref("demo").key(TENANT_STORES), replace).await;
}

/// Checks that one key has encrypted all Secrets, and that the key space has its copy and no other. Returns its name.
async fn only_key(sim: &Simulation) -> String {
    let tenant = sim.vci("demo").await.unwrap();
    let uid = tenant.metadata.uid;
    let status = tenant.status.encryption.unwrap();
    assert_eq!((tenant.status.key_rotation, keys(sim).await.iter().count()), (None, 1));
    let all = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let rows = sim.tenant_store().range(&Access::tenant(&*uid), all).await.unwrap().kvs;
    assert_eq!(rows.len(), SECRETS + 1);
    let mut file = SecretCipher::default();
    for row in rows {
        let stored = String::from_utf8_lossy(&row.value).into_owned();
        if let Some(secret) = file.read(sim.sealer(), &uid, row).unwrap() {
            assert!(secret.value == "marker" && stored.contains(&status.key) && !stored.contains("marker"));
        }
    }
    status.key
}

#[tokio::test]
async fn clear_text_is_migrated_and_a_key_is_kept_until_a_current_host_confirms_its_successor() {
    let mut sim = Simulation::three_regions().await;
    let behave = |sim: &Simulation, cluster: &str, behaviour| *sim.agents[cluster].behaviour.lock() = behaviour;
    sim.run_until_quiet().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let access = Access::tenant(sim.store("demo").await.unwrap().spec.tenant);
    for n in 0..SECRETS {
        let row = pb::KeyValue {
            key: format!("/registry/secrets/default/s{n}").into(),
            value: "marker".into(),
            ..Default::default()
        };
        sim.tenant_store().txn(&access, replacement(row)).await.unwrap();
    }
    remove_keys(&sim).await;
    sim.run_until_quiet().await;
    let first = only_key(&sim).await;

    behave(&sim, "eu", AgentBehaviour::Slow);
    sim.run_until_quiet().await;
    let request = |tenant: &mut serde_json::Value| tenant["status"]["requestedKeyRotation"] = 1.into();
    sim.edit(tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES), request)
        .await;
    sim.run_until_quiet().await;
    let waiting = keys(&sim).await;
    assert_eq!((waiting.iter().count(), waiting.active.as_ref()), (2, Some(&first)));

    sim.cluster_offline("eu");
    sim.advance(MINUTE).await;
    sim.run_until_quiet().await;
    assert_ne!(sim.store("demo").await.unwrap().spec.cluster, "eu");
    assert_ne!(only_key(&sim).await, first);
}

#[tokio::test]
async fn expiry_of_a_ca_is_exported() {
    let sim = Simulation::three_regions().await;
    sim.create_vci("demo", None).await;
    sim.run_until_quiet().await;
    let store = sim.store("demo").await.unwrap();
    let expires = store.spec.keys.newest.status.ca_expires_at;
    assert!((3649..=3650).contains(&(expires.since(crate::testing::START).as_secs() / 86_400)));
    let mut fixture = crate::testing::Fixture::new();
    fixture.tenant(&sim.vci("demo").await.unwrap());
    fixture.put(TENANT_STORES, &tenant_ref("demo"), &store);
    let text = hanse_telemetry::metrics::encode(&crate::metrics::fleet_families(&fixture.cache));
    let seconds = expires.as_millis() / 1000;
    let line = format!(r#"hanse_tenant_ca_expiry_timestamp_seconds{{project="default",tenant="demo"}} {seconds}"#);
    assert!(text.contains(&line), "{text}");
}

/// Revokes the agent of `cluster`, as the management API does.
async fn revoke(sim: &Simulation, cluster: &str) {
    let now = crate::testing::START;
    let enrolled = agent_key(None, 0, cluster, Some("stolen".into()), now);
    let mut revoked = agent_key(Some(enrolled), 1, cluster, None, now);
    revoked.spec.report_compromise();
    let key = ObjectKey::new(&AGENT_KEYS, "", cluster);
    sim.objects
        .commit(vec![Op::put(key, &revoked, None).unwrap()])
        .await
        .unwrap();
}

#[tokio::test]
async fn revoking_a_former_host_replaces_all_keys_and_another_host_none() {
    let mut sim = Simulation::three_regions().await;
    sim.run_until_quiet().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let first = sim.agents["eu"].last_intent().unwrap().tenants[0].pki.clone().unwrap();

    sim.cluster_offline("eu");
    sim.advance(MINUTE).await;
    sim.run_until_quiet().await;
    let host = sim.store("demo").await.unwrap().spec.cluster;
    let delivered = |sim: &Simulation| {
        sim.agents[host.as_str()].last_intent().unwrap().tenants[0]
            .pki
            .clone()
            .unwrap()
    };

    revoke(&sim, if host == "us" { "ap" } else { "us" }).await;
    sim.run_until_quiet().await;
    assert_eq!(delivered(&sim), first);

    revoke(&sim, "eu").await;
    sim.run_until_quiet().await;
    let pki = delivered(&sim);
    assert!(pki.serial == 1 && pki.standby.is_none() && pki.ca != first.ca);
    assert!(pki.encryption.active != first.encryption.active && pki.encryption.iter().count() == 1);
    let status = sim.vci("demo").await.unwrap().status;
    assert!(status.key_rotation.is_none() && status.credentials.unwrap().compromise.is_empty());
}

#[tokio::test]
async fn revoking_a_standby_replaces_it_and_the_keys_once() {
    let sim = Simulation::three_regions().await;
    sim.set_project_policy(serde_json::json!({ "standby": true })).await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;

    // The second standby has the keys that replace those of the first.
    for (cluster, serial) in [("ap", 1), ("us", 2)] {
        let store = sim.store("demo").await.unwrap().spec;
        assert_eq!(store.epochs.standby().unwrap().cluster, cluster);

        revoke(&sim, cluster).await;
        sim.advance(MINUTE).await;
        let store = sim.store("demo").await.unwrap().spec;
        assert_eq!(store.keys.newest.serial, serial);
        assert!(store.keys.rotation.is_none() && store.host(cluster).is_none());
        assert_eq!(store.epochs.current(), 1);
    }
}

#[tokio::test]
async fn compromise_during_a_rotation_replaces_its_new_keys_too() {
    let sim = Simulation::three_regions().await;
    let request = async |requests: serde_json::Value| {
        let edit = |tenant: &mut serde_json::Value| tenant["status"]["requestedCredentials"] = requests;
        sim.edit(tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES), edit).await;
        sim.run_until_quiet().await;
    };
    sim.run_until_quiet().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;

    request(serde_json::json!({ "number": 1, "gracePeriodSeconds": 86_400 })).await;
    // The new signing key is only published at first.
    sim.advance(6 * MINUTE).await;
    sim.run_until_quiet().await;
    let keys = sim.store("demo").await.unwrap().spec.keys;
    assert_eq!((keys.phase(), keys.compromise()), (Some(RotationPhase::Renewing), None));

    request(serde_json::json!({ "number": 2, "compromised": 2 })).await;
    let keys = sim.store("demo").await.unwrap().spec.keys;
    assert_eq!((keys.newest.serial, keys.phase(), keys.compromise()), (2, None, None));
}

#[tokio::test]
async fn keys_that_are_compromised_before_they_sign_never_do() {
    let sim = Simulation::three_regions().await;
    let request = async |requests: serde_json::Value| {
        let edit = |tenant: &mut serde_json::Value| tenant["status"]["requestedCredentials"] = requests;
        sim.edit(tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES), edit).await;
        sim.run_until_quiet().await;
        sim.store("demo").await.unwrap().spec
    };
    sim.run_until_quiet().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;

    request(serde_json::json!({ "number": 1, "gracePeriodSeconds": 60 })).await;
    let joined = request(serde_json::json!({ "number": 2 })).await.keys;
    assert_eq!(joined.phase(), Some(RotationPhase::Distributing));
    assert_eq!(
        (joined.newest.status.request, joined.newest.grace_period_seconds),
        (2, 60)
    );

    let store = request(serde_json::json!({ "number": 3, "compromised": 3 })).await;
    let pki = tenant_pki::open(sim.sealer(), &store.tenant, &store.sealed_pki).unwrap();
    assert_eq!((pki.serial, pki.cross_certificates.len()), (3, 1));
    assert_eq!((store.keys.phase(), store.keys.compromised_since), (None, None));
}

#[tokio::test]
async fn compromise_shows_while_a_tenant_cluster_has_no_host() {
    let mut sim = Simulation::three_regions().await;
    sim.run_until_quiet().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    for cluster in ["eu", "us", "ap"] {
        sim.cluster_offline(cluster);
    }
    sim.advance(MINUTE).await;
    sim.run_until_quiet().await;

    // This is how an undeletion leaves the store.
    let unassign = |store: &mut serde_json::Value| store["spec"]["cluster"] = "".into();
    sim.edit(tenant_ref("demo").key(TENANT_STORES), unassign).await;
    revoke(&sim, "eu").await;
    sim.run_until_quiet().await;

    let credentials = sim.vci("demo").await.unwrap().status.credentials.unwrap();
    assert!(credentials.compromise.contains("agent of eu"), "{credentials:?}");
}
