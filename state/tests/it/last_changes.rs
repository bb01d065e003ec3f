//! Tests of the revision since which kinds are unchanged.

use crate::support::Fixture;
use hanse_meta::kinds::{AUDIT_CHAINS, KindName};
use hanse_state::engine::MemoryEngine;
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{GroupId, Store as _};
use serde_json::json;
use std::sync::Arc;

const KEYS: KindName = KindName {
    plural: "keys",
    ..AUDIT_CHAINS
};
/// Its name begins with that of [`KEYS`].
const KEYS_USED: KindName = KindName {
    plural: "keysused",
    ..AUDIT_CHAINS
};

async fn create(objects: &Objects, kind: &KindName, name: &str) -> i64 {
    let op = Op::put(ObjectKey::new(kind, "", name), &json!({}), None).unwrap();
    objects.commit(vec![op]).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kind_changes_with_its_own_objects_and_with_a_snapshot() {
    let fixture = Fixture::for_group(GroupId::MANAGEMENT, Arc::new(MemoryEngine::new()));
    let objects = Objects::new(fixture.store.clone());
    let machine = Arc::clone(fixture.store.machine());

    let created = create(&objects, &KEYS, "a").await;
    let other = create(&objects, &KEYS_USED, "a").await;
    assert_eq!(machine.unchanged_since(&[KEYS]), created);
    assert_eq!(machine.unchanged_since(&[KEYS, KEYS_USED]), other);

    let delete = Op::Delete {
        key: ObjectKey::new(&KEYS, "", "a"),
        expected: created,
    };
    let deleted = objects.commit(vec![delete]).await.unwrap();
    let latest = create(&objects, &KEYS_USED, "b").await;
    assert_eq!(machine.unchanged_since(&[KEYS]), deleted);

    machine.replace_state(&mut || Ok(())).unwrap();
    assert_eq!(machine.unchanged_since(&[KEYS]), latest);

    drop((objects, machine));
    fixture.stop().await;
}
