//! Tests of typed access to objects.

use crate::support::Fixture;
use futures::StreamExt as _;
use hanse_meta::kinds::AUDIT_CHAINS as KIND;
use hanse_state::Access;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, WatchEvent};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Counter {
    count: u32,
}

async fn create(objects: &Objects, name: &str, object: Value) -> i64 {
    let op = Op::put(ObjectKey::new(&KIND, "", name), &object, None).unwrap();
    objects.commit(vec![op]).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_updates_all_apply_and_keep_unknown_fields() {
    let fixture = Fixture::memory();
    let objects = Objects::in_key_space(fixture.store.clone(), Access::tenant("a"));
    create(&objects, "c", json!({ "count": 0, "future": false })).await;
    let api = objects.api_of::<Counter>(&KIND);
    let add = |amount: u32| {
        api.update_with("c", move |counter| {
            counter.count += amount;
            Ok(())
        })
    };
    futures::future::try_join_all([1; 16].map(add)).await.unwrap();
    let stored = objects.api_of::<Value>(&KIND).get("c").await.unwrap();
    assert_eq!(stored.object, json!({ "count": 16, "future": false }));
    add(0).await.unwrap();
    assert_eq!(api.get("c").await.unwrap().revision, stored.revision);

    let other = Objects::in_key_space(fixture.store.clone(), Access::tenant("b"));
    assert!(
        other
            .api_of::<Counter>(&KIND)
            .get("c")
            .await
            .unwrap_err()
            .is_not_found()
    );
    drop((objects, other));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecodable_object_is_an_error_unless_the_caller_skips_it() {
    let fixture = Fixture::memory();
    let objects = Objects::in_key_space(fixture.store.clone(), Access::tenant("a"));
    let api = objects.api_of::<Counter>(&KIND);
    let start = create(&objects, "good", json!({ "count": 1 })).await;
    // `serde_json` alone would accept a list for a struct.
    create(&objects, "bad", json!([1])).await;
    assert!(matches!(api.get_opt("bad").await, Err(ObjectError::Json { .. })));
    assert!(matches!(api.list().await, Err(ObjectError::Json { .. })));
    let readable = api.select(|_| true).await.unwrap();
    assert_eq!(readable.len(), 1);

    objects.commit(vec![readable[0].delete()]).await.unwrap();
    create(&objects, "new", json!({ "count": 2 })).await;
    let events: Vec<_> = api.watch(start).await.unwrap().take(3).collect().await;
    assert!(matches!(&events[0], Err(ObjectError::Json { .. })));
    assert!(matches!(&events[1], Ok(WatchEvent::Deleted(key)) if key.name == "good"));
    assert!(matches!(&events[2], Ok(WatchEvent::Put(new)) if new.object.count == 2));
    drop(objects);
    fixture.stop().await;
}
