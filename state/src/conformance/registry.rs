//! Conformance cases for audited transactions, which only the registry supports.

use super::helpers::{bytes, mod_revision_is, put_op, range, txn, watch_from, with_timeout};
use crate::error::StoreError;
use crate::keys::{audit_chain_key, kind_prefix, prefix_end};
use crate::mvcc::{MAX_EVENT_BYTES, MAX_EVENTS};
use crate::pb;
use crate::store::{Access, Store, WatchItem};
use futures::future::join_all;
use hanse_meta::audit::{HEAD, Head};
use hanse_meta::kinds::AUDIT_EVENTS;
use std::sync::Arc;

fn event(id: &str) -> String {
    format!(r#"{{"auditID":"{id}"}}"#)
}

/// Creates a key that must not exist yet, with the given audit events.
async fn create(store: &Arc<dyn Store>, key: &str, events: &[&str]) -> Result<pb::TxnResponse, StoreError> {
    let req = txn(vec![mod_revision_is(key, 0)], vec![put_op(key, "{}")], vec![]);
    let events = events.iter().copied().map(event).collect();
    with_timeout("an audited write", store.txn_audited(req, events)).await
}

async fn list(store: &Arc<dyn Store>, from: &str) -> Vec<pb::KeyValue> {
    let end = String::from_utf8(prefix_end(from.as_bytes())).unwrap();
    let found = with_timeout("a list", store.range(&Access::registry(), range(from, &end))).await;
    found.unwrap().kvs
}

async fn audit_log(store: &Arc<dyn Store>) -> Vec<pb::KeyValue> {
    list(store, &kind_prefix(&AUDIT_EVENTS)).await
}

/// Returns the revisions of the audit events with this ID.
async fn event_revisions(store: &Arc<dyn Store>, id: &str) -> Vec<i64> {
    let all = audit_log(store).await;
    let expected = event(id);
    let has_id = |kv: &&pb::KeyValue| String::from_utf8_lossy(&kv.value).contains(&expected[1..expected.len() - 1]);
    all.iter().filter(has_id).map(|kv| kv.mod_revision).collect()
}

/// Returns the sequence number of the chain head and the revision at which it was written.
async fn head(store: &Arc<dyn Store>) -> Option<(u64, i64)> {
    let stored = list(store, &audit_chain_key(HEAD)).await;
    let kv = stored.first()?;
    Some((Head::from_object(&kv.value).unwrap().sequence, kv.mod_revision))
}

pub(super) async fn change_and_events_are_atomic(store: &Arc<dyn Store>, prefix: &str) {
    let key = format!("{prefix}-a");
    let one = format!("{prefix}-1");
    let two = format!("{prefix}-2");

    let before = head(store).await.map_or(0, |(sequence, _)| sequence);
    let mut watch = store.watch(&Access::registry(), watch_from("\0", 0)).await.unwrap();

    let done = create(store, &key, &[&one, &two]).await.unwrap();
    let revision = done.header.unwrap().revision;
    assert!(done.succeeded);
    assert_eq!(
        event_revisions(store, &one).await,
        [revision],
        "the event has the revision of its change"
    );
    assert_eq!(event_revisions(store, &two).await, [revision]);
    assert_eq!(head(store).await, Some((before + 2, revision)));

    // A watch receives the change, the audit events and the chain head in one item.
    match with_timeout("the change", watch.next()).await {
        Some(WatchItem::Events { revision: at, events }) => assert_eq!((at, events.len()), (revision, 4)),
        other => panic!("{other:?}"),
    }

    // If the compares fail, no audit events are written, even if the failure branch writes.
    let again = create(store, &key, &[&format!("{prefix}-3")]).await.unwrap();
    assert!(!again.succeeded);

    let otherwise = txn(
        vec![mod_revision_is(&key, 0)],
        vec![],
        vec![put_op(&format!("{prefix}-else"), "{}")],
    );
    let events = vec![event(&format!("{prefix}-4"))];
    let other = with_timeout("a write", store.txn_audited(otherwise, events))
        .await
        .unwrap();
    assert!(!other.succeeded && other.header.unwrap().revision > revision);
    assert!(event_revisions(store, &format!("{prefix}-3")).await.is_empty());
    assert!(event_revisions(store, &format!("{prefix}-4")).await.is_empty());
    assert_eq!(head(store).await, Some((before + 2, revision)));

    oversized_events_are_rejected(store, prefix).await;
}

async fn oversized_events_are_rejected(store: &Arc<dyn Store>, prefix: &str) {
    let key = format!("{prefix}-refused");
    let many = vec!["x"; MAX_EVENTS + 1];
    assert_eq!(create(store, &key, &many).await.err(), Some(StoreError::TooManyOps));
    let large = "x".repeat(MAX_EVENT_BYTES);
    assert_eq!(create(store, &key, &[&large]).await.err(), Some(StoreError::TooLarge));
    assert_eq!(list(store, &key).await, [], "a rejected transaction writes nothing");
    let max_events = vec!["most"; MAX_EVENTS];
    assert!(create(store, &key, &max_events).await.unwrap().succeeded);
}

pub(super) async fn writers_share_one_chain(store: &Arc<dyn Store>, prefix: &str) {
    const WRITERS: usize = 8;
    const WRITES_PER_WRITER: usize = 5;

    let before = head(store).await.map_or(0, |(sequence, _)| sequence);
    let writer = async |writer: usize| {
        for n in 0..WRITES_PER_WRITER {
            let key = format!("{prefix}-w{writer}-{n}");
            assert!(create(store, &key, &[&key]).await.unwrap().succeeded);
        }
    };
    join_all((0..WRITERS).map(writer)).await;

    let last = before + u64::try_from(WRITERS * WRITES_PER_WRITER).unwrap();
    assert_eq!(head(store).await.map(|(sequence, _)| sequence), Some(last));

    // Revisions ascend in name order, and no event overwrote another.
    let all = audit_log(store).await;
    assert_eq!(u64::try_from(all.len()).unwrap(), last);
    assert!(all.is_sorted_by_key(|kv| kv.mod_revision));
    let first = bytes(&kind_prefix(&AUDIT_EVENTS));
    assert!(all.iter().all(|kv| kv.version == 1 && kv.key.starts_with(&first)));
}
