use super::*;
use crate::keys::keyring::Keyring;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use hanse_api::Timestamp;
use hanse_api::fleet::keyring::KeyringStep;
use hanse_api::fleet::store_group::StoreClass;
use hanse_api::kinds::{KindName, OIDC_KEYS, PROJECT_SECRETS, SNAPSHOTS, STORE_GROUPS, USERS};
use hanse_base::clock::SystemClock;
use hanse_base::rng::{SeededRng, SystemRng};
use hanse_base::supervisor::Supervisor;
use hanse_crypto::seal::{key_id, sealed_with};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::sealed::SealedStore;
use hanse_state::{LocalKeySpaces, LocalStore, LocalStoreDeps, Store};
use serde_json::{Value, json};

const OLD: [u8; 32] = [1; 32];
const NEW: [u8; 32] = [2; 32];
const CONTEXT: &[u8] = b"context";

/// The management group and the built-in store group, with a sealer that starts with [`OLD`].
struct Fixture {
    resealer: Resealer,
    tenants: Arc<dyn KeySpaces>,
}

impl Fixture {
    fn new() -> Self {
        let open = |group| -> Arc<dyn Store> {
            let deps = LocalStoreDeps {
                writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
                clock: SystemClock::shared(),
                rng: SystemRng::shared(),
                supervisor: Supervisor::default(),
            };
            LocalStore::open(group, deps).unwrap()
        };
        let management = open(GroupId::MANAGEMENT);
        let tenants = LocalKeySpaces::of_groups(vec![open(GroupId::TENANTS), Arc::clone(&management)]);

        let sealer = Sealer::from_key(&OLD).unwrap();
        let sealed = SealedStore::new(management, &[SNAPSHOTS], sealer.clone(), SystemRng::shared());
        let resealer = Resealer {
            objects: Objects::new(Arc::new(sealed)),
            key_spaces: Arc::clone(&tenants),
            sealer,
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
        };
        Self { resealer, tenants }
    }

    fn seal(&self) -> Vec<u8> {
        self.resealer
            .sealer
            .seal(&*self.resealer.rng, b"secret", CONTEXT)
            .unwrap()
    }

    async fn put(&self, kind: KindName, name: &str, object: &Value) {
        let write = Op::Overwrite {
            key: key(kind, name),
            value: object.to_string().into(),
        };
        self.resealer.objects.commit(vec![write]).await.unwrap();
    }

    async fn get(&self, kind: KindName, name: &str, pointer: &str) -> String {
        let stored = self.resealer.objects.get(&key(kind, name)).await.unwrap().unwrap();
        let object: Value = serde_json::from_slice(&stored.value).unwrap();
        object.pointer(pointer).unwrap().as_str().unwrap().to_owned()
    }

    async fn put_key_copy(&self, tenant: &str) {
        let row = KeyValue {
            key: format!("{KEY_COPY_PREFIX}a").into(),
            value: self.seal().into(),
            ..KeyValue::default()
        };
        self.tenants
            .txn(&Access::tenant(tenant), replacement(row))
            .await
            .unwrap();
    }

    async fn key_of_copy(&self, tenant: &str) -> Option<KeyId> {
        let request = RangeRequest {
            key: format!("{KEY_COPY_PREFIX}a").into(),
            ..RangeRequest::default()
        };
        sealed_with(&self.tenants.range(&Access::tenant(tenant), request).await.unwrap().kvs[0].value)
    }
}

fn key(kind: KindName, name: &str) -> ObjectKey {
    ObjectKey::new(&kind, if kind.namespaced { "p-shop" } else { "" }, name)
}

#[tokio::test]
async fn clean_round_proves_that_the_old_key_is_not_needed() {
    let fixture = Fixture::new();
    let sealer = &fixture.resealer.sealer;
    let standard = BASE64.encode(&fixture.seal());
    let url_safe = BASE64URL_NOPAD.encode(&fixture.seal());

    let secrets = Vec::from_iter((0..=PAGE_SIZE).map(|index| format!("s{index}")));
    for name in &secrets {
        fixture.put(PROJECT_SECRETS, name, &json!({ "sealed": standard })).await;
    }
    fixture
        .put(OIDC_KEYS, "a", &json!({ "spec": { "sealed": url_safe } }))
        .await;
    let snapshot = json!({ "status": { "file": { "sealedKey": standard } } });
    fixture.put(SNAPSHOTS, "old", &snapshot).await;
    let files = [(); 2].map(|()| json!({ "sealedKey": BASE64.encode(&fixture.seal()) }));
    let chain = json!({ "status": { "changes": { "files": files } } });
    fixture.put(SNAPSHOTS, "chain", &chain).await;
    for (kind, tenant) in [(TENANT_STORES, "live"), (RETAINED_STORES, "deleted")] {
        let spec = json!({ "tenant": tenant, "sealedPki": standard, "keys": { "encryption": {} } });
        fixture.put(kind, tenant, &json!({ "spec": spec })).await;
        fixture.put_key_copy(tenant).await;
    }

    sealer.set_keys(&NEW, [&OLD]).unwrap();
    // Only the field in this object has the old key.
    fixture.put(SNAPSHOTS, "rewritten", &snapshot).await;

    let ids = [key_id(&OLD)];
    let resealing = Resealing::new(&fixture.resealer, &ids);
    assert!(!resealing.round().await.unwrap().is_clean());
    let revision = fixture.resealer.objects.store().revision();
    assert!(resealing.round().await.unwrap().is_clean());
    assert_eq!(fixture.resealer.objects.store().revision(), revision);
    assert_eq!(resealing.leftovers(), BTreeMap::new());

    sealer.set_keys(&NEW, []).unwrap();
    let mut fields = vec![
        (OIDC_KEYS, "a", "/spec/sealed", BASE64URL_NOPAD),
        (SNAPSHOTS, "chain", "/status/changes/files/0/sealedKey", BASE64),
        (SNAPSHOTS, "chain", "/status/changes/files/1/sealedKey", BASE64),
        (SNAPSHOTS, "old", "/status/file/sealedKey", BASE64),
        (SNAPSHOTS, "rewritten", "/status/file/sealedKey", BASE64),
        (TENANT_STORES, "live", "/spec/sealedPki", BASE64),
        (RETAINED_STORES, "deleted", "/spec/sealedPki", BASE64),
    ];
    fields.extend(
        secrets
            .iter()
            .map(|name| (PROJECT_SECRETS, name.as_str(), "/sealed", BASE64)),
    );
    for (kind, name, pointer, encoding) in fields {
        let sealed = encoding
            .decode(fixture.get(kind, name, pointer).await.as_bytes())
            .unwrap();
        assert_eq!(sealer.open(&sealed, CONTEXT).unwrap().as_slice(), b"secret", "{name}");
    }
    for tenant in ["live", "deleted"] {
        assert_eq!(fixture.key_of_copy(tenant).await, Some(key_id(&NEW)));
    }
}

#[tokio::test]
async fn value_in_an_unknown_field_is_reported_and_not_resealed() {
    let fixture = Fixture::new();
    let token = BASE64URL_NOPAD.encode(&fixture.seal());
    fixture.put(USERS, "ann", &json!({ "sealed": token })).await;
    fixture.resealer.sealer.set_keys(&NEW, [&OLD]).unwrap();
    let in_sealed_object = json!({ "spec": { "description": format!("token: {token}") } });
    fixture.put(SNAPSHOTS, "a", &in_sealed_object).await;

    let ids = [key_id(&OLD)];
    let resealing = Resealing::new(&fixture.resealer, &ids);
    assert!(resealing.round().await.unwrap().is_clean());
    assert_eq!(fixture.get(USERS, "ann", "/sealed").await, token);

    let rows = BTreeSet::from([key(USERS, "ann").storage_key(), key(SNAPSHOTS, "a").storage_key()]);
    assert_eq!(resealing.leftovers(), BTreeMap::from([(key_name(&ids[0]), rows)]));
}

#[tokio::test]
async fn unreachable_registry_and_running_restore_keep_a_round_from_being_clean() {
    let fixture = Fixture::new();
    let group = json!({ "spec": { "class": StoreClass::Regional }, "status": { "id": 2, "established": true } });
    fixture.put(STORE_GROUPS, "eu-local", &group).await;
    let spec = json!({ "tenant": "t", "keys": { "encryption": {} }, "staging": { "id": "s" } });
    fixture.put(TENANT_STORES, "dev", &json!({ "spec": spec })).await;

    let ids = [key_id(&NEW)];
    let round = Resealing::new(&fixture.resealer, &ids).round().await.unwrap();
    let places = round.waiting_for.iter().map(|reason| reason.split_once(':').unwrap().0);
    assert_eq!(
        Vec::from_iter(places),
        ["store group eu-local", "tenant cluster shop/dev"]
    );
    assert!(!round.is_clean());
}

#[test]
fn file_counts_for_the_oldest_key_that_was_not_retired_at_its_time() {
    let rng = SeededRng::new(1);
    let at = Timestamp::from_millis;
    let mut keyring = Keyring::new(Default::default(), OLD);
    let mut record = Record::default();
    let mut names = Vec::new();
    for time in [10, 20, 30] {
        let previous = keyring.active_key_id();
        let added = keyring.after(KeyringStep::RotateEncryptionKey, &rng, at(0)).unwrap();
        keyring = added.with_next_key_active().unwrap();
        assert_eq!(record.oldest_key_in_use(&keyring), previous);
        record.retired.insert(key_name(&previous), at(time));
        names.push(key_name(&previous));
    }
    assert_eq!(record.oldest_key_in_use(&keyring), keyring.active_key_id());
    for (time, index) in [(10, Some(0)), (11, Some(1)), (30, Some(2)), (31, None)] {
        assert_eq!(
            record.oldest_key_at(&keyring, at(time)),
            index.map(|index: usize| names[index].as_str())
        );
    }

    // A file that needs a deleted key is lost, and does not hold up the deletion of the next.
    for _ in 0..2 {
        keyring = keyring.after(KeyringStep::DeleteEncryptionKey, &rng, at(0)).unwrap();
    }
    record.forget_deleted_keys(&keyring);
    assert_eq!(record.retired.len(), 2);
    assert_eq!(record.oldest_key_at(&keyring, at(5)), Some(names[1].as_str()));
    for (time, expected) in [(5, true), (20, true), (21, false), (31, false)] {
        assert_eq!(record.needs_deleted_key(&keyring, at(time)), expected, "{time}");
    }
}
