//! Conformance cases for key spaces: isolation, fencing, dropping, restore, alarms and quotas.

use super::helpers::{Tenant, delete_op, put_op, range, txn, watch_from, with_timeout};
use crate::error::StoreError;
use crate::mvcc::RESTORE_COPY_BYTES;
use crate::pb;
use crate::pb::command::restore_space::Action;
use crate::pb::command::{RestoreBegin, RestoreCopy, RestoreEnd, RestoreRows, RestoreSpace};
use crate::store::{Access, WatchItem};
use hanse_meta::{HostFence, StoreLimits};

pub(super) async fn spaces_are_isolated(a: &Tenant, b: &Tenant) {
    let mut events = b.watch(watch_from("\0", 0)).await;
    let first = a.put("same", "of a").await;
    let second = b.put("same", "of b").await;
    assert!(second > first, "spaces of a group share its revisions");
    assert_eq!(a.get("same").await.unwrap().value, "of a");
    assert_eq!(b.get("same").await.unwrap().value, "of b");
    assert_eq!(a.range(range("\0", "\0")).await.count, 1);
    assert_eq!(events.take(1).await, ["same=of b"]);

    // Each key space has its own compact revision, leases and `compact_rev_key`.
    a.put("same", "2").await;
    let compact_revision = a.put("compact_rev_key", "1").await;
    a.compact(compact_revision).await.unwrap();
    let past = pb::RangeRequest {
        revision: second,
        ..range("same", "")
    };
    assert!(matches!(
        a.try_range(past.clone()).await,
        Err(StoreError::Compacted { .. })
    ));
    assert_eq!(b.range(past).await.kvs[0].value, "of b");
    assert_eq!(b.get("compact_rev_key").await, None);

    a.store.lease_grant(&a.access, 5, 600).await.unwrap();
    b.store.lease_grant(&b.access, 5, 600).await.unwrap();
    a.store.lease_revoke(&a.access, 5).await.unwrap();
    assert_eq!(b.store.leases(&b.access).await.unwrap(), [5]);

    let registry = a.store.range(&Access::registry(), range("a", "")).await;
    assert!(matches!(registry, Err(StoreError::WrongGroup { .. })));
    let nameless = a.store.range(&Access::tenant(""), range("a", "")).await;
    assert!(matches!(nameless, Err(StoreError::InvalidTenant(_))));
}

pub(super) async fn fence(t: &Tenant) {
    let id = t.access.space.tenant().to_owned();
    let write = |epoch: u64| {
        let access = t.access.clone().with_epoch(epoch);
        async move {
            t.store
                .txn(&access, txn(vec![], vec![put_op("a", &epoch.to_string())], vec![]))
                .await
        }
    };

    assert!(write(1).await.is_ok());
    with_timeout("fence", t.store.set_fence(&id, HostFence::at(3)))
        .await
        .unwrap();
    assert_eq!(
        write(2).await,
        Err(StoreError::Fenced {
            tenant: id.clone(),
            epoch: 2,
            fence: 3
        })
    );
    assert!(write(3).await.is_ok());

    with_timeout("fence", t.store.set_fence(&id, HostFence::at(2)))
        .await
        .unwrap();
    assert!(write(2).await.is_err(), "a fence only grows");

    let stale = t.access.clone().with_epoch(2);
    assert!(matches!(
        t.store.range(&stale, range("a", "")).await,
        Err(StoreError::Fenced { .. })
    ));
    assert!(matches!(
        t.store.compact(&stale, 1).await,
        Err(StoreError::Fenced { .. })
    ));
    assert!(matches!(
        t.store.lease_grant(&stale, 0, 60).await,
        Err(StoreError::Fenced { .. })
    ));
    assert_eq!(
        t.get("a").await.unwrap().value,
        "3",
        "the control plane itself has no epoch"
    );

    // The standby of epoch 4 is fenced alone, and a later one may write beside the host of epoch 3.
    assert!(write(4).await.is_ok());
    let without_standby = HostFence {
        epoch: 3,
        revoked_through: 4,
    };
    for fence in [without_standby, HostFence::at(3)] {
        with_timeout("fence", t.store.set_fence(&id, fence)).await.unwrap();
        assert!(matches!(write(4).await, Err(StoreError::Fenced { .. })), "{fence:?}");
        assert!(write(3).await.is_ok() && write(5).await.is_ok(), "{fence:?}");
    }
}

pub(super) async fn dropped(t: &Tenant) {
    t.put("a", "1").await;
    t.store.lease_grant(&t.access, 8, 600).await.unwrap();
    let mut events = t.watch(watch_from("\0", 0)).await;

    with_timeout("drop", t.store.drop_space(t.access.space.tenant()))
        .await
        .unwrap();
    assert!(matches!(events.item().await, Some(WatchItem::Compacted { .. })));

    let after = t.try_txn(txn(vec![], vec![put_op("a", "2")], vec![])).await;
    assert!(
        matches!(after, Err(StoreError::Fenced { fence: u64::MAX, .. })),
        "{after:?}"
    );
    assert!(matches!(
        t.try_range(range("a", "")).await,
        Err(StoreError::Fenced { .. })
    ));

    let host = t.access.clone().with_epoch(u64::MAX - 1);
    let late = t.store.txn(&host, txn(vec![], vec![put_op("a", "3")], vec![])).await;
    assert!(matches!(late, Err(StoreError::Fenced { .. })));

    with_timeout("drop", t.store.drop_space(t.access.space.tenant()))
        .await
        .expect("dropping a key space is idempotent");
}

/// Executes one restore step.
async fn restore(t: &Tenant, action: Action) -> Result<i64, StoreError> {
    let command = RestoreSpace {
        id: 7,
        action: Some(action),
    };
    with_timeout("a step of a restore", t.store.restore(&t.access, command)).await
}

pub(super) async fn restored(t: &Tenant, other: &Tenant) {
    t.put("old", "1").await;
    let seen = t.put("kept", "1").await;
    let mut events = t.watch(watch_from("\0", 0)).await;

    restore(t, Action::Begin(RestoreBegin {})).await.unwrap();
    let closed = Some(StoreError::Restoring(t.access.space.tenant().to_owned()));
    assert_eq!(t.try_range(range("kept", "")).await.err(), closed);
    assert_eq!(
        t.try_txn(txn(vec![], vec![put_op("a", "2")], vec![])).await.err(),
        closed
    );
    assert_eq!(t.store.watch(&t.access, watch_from("\0", 0)).await.err(), closed);
    other.put("meanwhile", "1").await;

    let kv = pb::KeyValue {
        key: "kept".into(),
        create_revision: seen,
        mod_revision: seen,
        version: 3,
        value: "back".into(),
        lease: 0,
    };
    let rows = RestoreRows { keys: vec![kv] };
    let revision = restore(t, Action::Rows(rows)).await.unwrap();
    let opened = restore(t, Action::End(RestoreEnd { keys: 1 })).await.unwrap();
    assert!(opened > revision && revision > seen, "{opened} > {revision} > {seen}");

    let all = t.range(range("\0", "\0")).await;
    assert_eq!(all.kvs.len(), 1);
    let back = &all.kvs[0];
    assert_eq!((back.value.as_ref(), back.version), (b"back".as_slice(), 3));
    assert_eq!((back.mod_revision, back.create_revision), (revision, seen));

    assert!(matches!(events.item().await, Some(WatchItem::Compacted { .. })));
    let mut late = t.watch(watch_from("\0", seen + 1)).await;
    assert_eq!(late.item().await, Some(WatchItem::Compacted { revision: opened }));

    let next = t.put("kept", "next").await;
    assert!(next > opened);
    assert_eq!(other.get("meanwhile").await.unwrap().value, "1");
}

pub(super) async fn restored_from_another_space(t: &Tenant, source: &Tenant) {
    // The first step ends with the eighth of these values.
    let large = "v".repeat(usize::try_from(RESTORE_COPY_BYTES / 8).unwrap());
    for number in 0..9 {
        source.put(&format!("key-{number}"), &large).await;
    }
    source.put("key-8", "changed").await;
    source.put("deleted", "1").await;
    let delete = txn(vec![], vec![delete_op("deleted", "")], vec![]);
    source.try_txn(delete).await.unwrap();
    let seen = t.put("old", "1").await;

    let copy_from = |from: &Tenant| {
        let source = from.access.space.tenant().to_owned();
        Action::Copy(RestoreCopy { source })
    };
    let end = || Action::End(RestoreEnd { keys: 9 });
    let assert_rejected = |result: Result<i64, StoreError>| {
        assert!(matches!(result, Err(StoreError::RestoreRejected(_))), "{result:?}");
    };

    assert_rejected(restore(t, copy_from(source)).await);
    restore(t, Action::Begin(RestoreBegin {})).await.unwrap();
    assert_rejected(restore(t, copy_from(t)).await);
    restore(t, copy_from(source)).await.unwrap();
    assert_rejected(restore(t, end()).await);

    // One of these finds nothing left to copy.
    let steps = [restore(t, copy_from(source)), restore(t, copy_from(source))];
    futures::future::try_join_all(steps).await.unwrap();
    restore(t, end()).await.unwrap();
    assert_rejected(restore(t, copy_from(source)).await);

    let originals = source.range(range("\0", "\0")).await.kvs;
    let copies = t.range(range("\0", "\0")).await.kvs;
    assert_eq!(copies.len(), originals.len());
    for (copy, mut original) in copies.into_iter().zip(originals) {
        assert!(copy.mod_revision > seen, "revisions must not be reused");
        original.mod_revision = copy.mod_revision;
        assert!(copy == original, "{:?} differs", copy.key);
    }
}

pub(super) async fn hashes(a: &Tenant, b: &Tenant) {
    let empty = with_timeout("hash", a.store.hash(&a.access)).await.unwrap();
    a.put("k", "v").await;
    let one = with_timeout("hash", a.store.hash(&a.access)).await.unwrap();
    assert_ne!(empty.hash, one.hash);
    assert_eq!(
        with_timeout("hash", a.store.hash(&a.access)).await.unwrap().hash,
        one.hash
    );

    // Writes to another key space do not change the hash.
    b.put("k", "v").await;
    assert_eq!(
        with_timeout("hash", a.store.hash(&a.access)).await.unwrap().hash,
        one.hash
    );

    a.put("k", "w").await;
    assert_ne!(
        with_timeout("hash", a.store.hash(&a.access)).await.unwrap().hash,
        one.hash
    );
}

pub(super) async fn alarms(a: &Tenant, b: &Tenant) {
    use pb::AlarmType::{None as All, Nospace};
    let set = async |member, kind: pb::AlarmType, raised| {
        let change = a.store.set_alarm(&a.access, member, kind.into(), raised);
        with_timeout("alarm", change).await.unwrap();
    };

    a.put("k", "v").await;
    set(1, Nospace, true).await;
    set(2, Nospace, true).await;
    let put = async || a.try_txn(txn(vec![], vec![put_op("k", "v2")], vec![])).await;
    assert_eq!(put().await, Err(StoreError::NoSpace));

    // Other key spaces of the group are not affected.
    b.put("k", "v").await;
    assert_eq!(b.store.machine().alarms(&b.access), Ok(vec![]));

    set(1, Nospace, false).await;
    assert_eq!(put().await, Err(StoreError::NoSpace));
    set(2, All, false).await;
    a.put("k", "v3").await;
    assert_eq!(a.store.machine().alarms(&a.access), Ok(vec![]));
}

pub(super) async fn limits(a: &Tenant, b: &Tenant) {
    let set = async |bytes, keys| {
        let limits = StoreLimits {
            bytes,
            keys,
            writes_per_second: 0,
        };
        with_timeout("limits", a.store.set_limits(a.access.space.tenant(), limits))
            .await
            .unwrap();
    };
    let put = async |key: &str, value: &str| {
        a.try_txn(txn(vec![], vec![put_op(key, value)], vec![]))
            .await
            .map(|_| ())
    };

    set(0, 2).await;
    assert_eq!(put("a", "1").await, Ok(()));
    assert_eq!(put("b", "1").await, Ok(()));
    assert_eq!(put("c", "1").await, Err(StoreError::NoSpace));
    b.put("c", "of another space").await;

    // Existing keys can be updated, and a delete frees quota immediately, without a compaction or an alarm.
    assert_eq!(put("a", "a longer one").await, Ok(()));
    assert_eq!(a.store.machine().alarms(&a.access), Ok(vec![]));
    a.try_txn(txn(vec![], vec![delete_op("a", "")], vec![])).await.unwrap();
    assert_eq!(put("c", "1").await, Ok(()));

    for id in [1, 2] {
        a.store.lease_grant(&a.access, id, 600).await.unwrap();
    }
    let third = a.store.lease_grant(&a.access, 3, 600).await;
    assert_eq!(third, Err(StoreError::NoSpace));

    // Above the byte quota, only existing keys may grow, and only into the reserve.
    let used = a.store.machine().usage(&a.access).unwrap().live_bytes;
    set(used, 0).await;
    assert_eq!(put("c", &"x".repeat(100)).await, Err(StoreError::NoSpace));
    assert_eq!(put("c", "12345678901").await, Ok(()));
    assert_eq!(put("d", "").await, Err(StoreError::NoSpace));

    set(1, 0).await;
    assert_eq!(put("c", "12345678900").await, Ok(()), "no larger than before");
    assert_eq!(put("c", "123456789001").await, Err(StoreError::NoSpace));
    let usage = a.store.machine().usage(&a.access).unwrap();
    assert_eq!(
        (usage.live_keys, usage.live_bytes, usage.limits.bytes),
        (2, used + 10, 1)
    );

    set(0, 0).await;
    assert_eq!(put("d", &"x".repeat(100_000)).await, Ok(()));
}
