use super::*;
use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::tenant_ref;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::encryption::EncryptionKeys;
use hanse_base::rng::SystemRng;
use hanse_controller::secret_cipher::{KEY_COPY_PREFIX, SecretCipher};
use hanse_controller::tenant_pki;
use hanse_state::sealed::replacement;
use hanse_state::{Access, pb};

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
    store.encryption = None;

    let replace = |object: &mut serde_json::Value| object["spec"] = serde_json::json!(store);
    sim.edit(tenant_ref("demo").key(TENANT_STORES), replace).await;
}

/// Checks that one key has encrypted all Secrets, and that the key space has its copy and no other. Returns its name.
async fn only_key(sim: &Simulation) -> String {
    let tenant = sim.vci("demo").await.unwrap();
    let uid = tenant.metadata.uid;
    let status = tenant.status.encryption.unwrap();
    assert_eq!(
        (status.phase, keys(sim).await.iter().count()),
        (EncryptionPhase::Encrypted, 1)
    );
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
    let expires = store.spec.ca_expires.unwrap();
    assert!((3649..=3650).contains(&(expires.since(crate::testing::START).as_secs() / 86_400)));
    let mut fixture = crate::testing::Fixture::new();
    fixture.tenant(&sim.vci("demo").await.unwrap());
    fixture.put(TENANT_STORES, &tenant_ref("demo"), &store);
    let text = hanse_telemetry::metrics::encode(&crate::metrics::fleet_families(&fixture.cache));
    let seconds = expires.as_millis() / 1000;
    let line = format!(r#"hanse_tenant_ca_expiry_timestamp_seconds{{project="default",tenant="demo"}} {seconds}"#);
    assert!(text.contains(&line), "{text}");
}

#[test]
fn every_tenant_of_a_full_host_has_a_turn_and_few_share_one() {
    let now = crate::testing::START;
    let mut starting = 0;
    for tenant in (0..2000).map(|n| format!("uid-{n}")) {
        let wait = time_until_turn(&tenant, 2000, now).unwrap_or_default();
        assert!(wait < 60 * MINUTE && time_until_turn(&tenant, 2000, now.plus(wait)).is_none());
        starting += usize::from(wait.is_zero());
    }
    assert!(starting < 50, "{starting}");
}
