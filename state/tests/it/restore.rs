//! Tests of the steps that restore one key space while the store serves others.

use crate::support::{Fixture, put, range};
use hanse_base::clock::{SystemClock, timeout};
use hanse_state::backup::format::BackupEntry;
use hanse_state::backup::{BackupReader, Header, KeySpace, Scope, extract, take, verify};
use hanse_state::engine::{MemoryEngine, SharedEngine};
use hanse_state::pb::command::restore_space::Action;
use hanse_state::pb::command::{RestoreBegin, RestoreCopy, RestoreEnd, RestoreRows, RestoreSpace};
use hanse_state::pb::{self, request_op::Request};
use hanse_state::{Access, GroupId, LocalStore, Store, StoreError, WatchItem, WatchRequest};
use hanse_testkit::TIMEOUT;
use std::sync::Arc;

struct TestEnv {
    fixture: Fixture,
    engine: SharedEngine,
}

impl TestEnv {
    fn new() -> Self {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let fixture = Fixture::with_engine(Arc::clone(&engine));
        Self { fixture, engine }
    }

    fn store(&self) -> &Arc<LocalStore> {
        &self.fixture.store
    }

    /// Takes a backup of `scope`. If `extract_tenant` is set, extracts only that tenant's key space from it.
    fn backup(&self, scope: &Scope, extract_tenant: Option<&str>) -> Vec<u8> {
        let mut full = Vec::new();
        take(
            self.engine.snapshot().as_ref(),
            Header::default(),
            scope,
            &mut |chunk| {
                full.extend_from_slice(&chunk);
                Ok(())
            },
        )
        .unwrap();
        let Some(tenant) = extract_tenant else { return full };
        let mut extracted = Vec::new();
        extract(full.as_slice(), &KeySpace::Tenant(tenant.to_owned()), &mut |chunk| {
            extracted.extend_from_slice(&chunk);
            Ok(())
        })
        .unwrap();
        extracted
    }

    /// Restores the keys of `file` that have no lease. Returns the revision at which the key space opens.
    async fn restore(&self, file: &[u8], access: &Access) -> i64 {
        let mut reader = BackupReader::new(file).unwrap();
        let mut rows = RestoreRows::default();
        while let Some(entry) = reader.next_entry().unwrap() {
            if let BackupEntry::Rows(chunk) = entry {
                rows.keys.extend(chunk.keys.into_iter().filter(|kv| kv.lease == 0));
            }
        }

        let keys = rows.keys.len() as u64;
        self.store().restore(access, begin(1)).await.unwrap();
        self.store().restore(access, step(1, Action::Rows(rows))).await.unwrap();
        self.store().restore(access, end(1, keys)).await.unwrap()
    }

    async fn all(&self, access: &Access) -> pb::RangeResponse {
        self.fixture.store.range(access, everything()).await.unwrap()
    }
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    }
}

async fn put_leased(store: &Arc<impl Store>, access: &Access, key: &str, lease: i64) {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![7; 3000].into(),
        lease,
        ..Default::default()
    };
    let op = pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    };
    let txn = pb::TxnRequest {
        success: vec![op],
        ..Default::default()
    };
    store.txn(access, txn).await.unwrap();
}

async fn delete_all(store: &Arc<impl Store>, access: &Access) {
    let delete = pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let op = pb::RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    };
    let txn = pb::TxnRequest {
        success: vec![op],
        ..Default::default()
    };
    store.txn(access, txn).await.unwrap();
}

fn watch_all(start_revision: i64) -> WatchRequest {
    WatchRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision,
        ..Default::default()
    }
}

/// Returns the fields of each key that a restore preserves.
fn preserved_fields(all: &pb::RangeResponse) -> Vec<(bytes::Bytes, bytes::Bytes, i64, i64, i64)> {
    let fields = |kv: &pb::KeyValue| {
        (
            kv.key.clone(),
            kv.value.clone(),
            kv.version,
            kv.create_revision,
            kv.lease,
        )
    };
    all.kvs.iter().map(fields).collect()
}

/// Writes enough keys for several backup chunks, some of them attached to a lease.
async fn fill(env: &TestEnv, access: &Access) {
    let store = env.store();
    store.lease_grant(access, 42, 600).await.unwrap();
    for n in 0..250 {
        put_leased(
            store,
            access,
            &format!("k{:03}", n % 200),
            if n % 3 == 0 { 42 } else { 0 },
        )
        .await;
    }
    put(store, access, "a", "first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_space_gets_new_revisions_and_its_watches_end() {
    let env = TestEnv::new();
    let store = env.store();
    let a = Access::tenant("a");
    let b = Access::tenant("b");
    fill(&env, &a).await;
    put(store, &b, "k", "kept").await;
    let mut before = env.all(&a).await;
    before.kvs.retain(|kv| kv.lease == 0);
    let file = env.backup(&Scope::Groups(vec![GroupId::TENANTS]), Some("a"));
    delete_all(store, &a).await;
    put(store, &a, "later", "lost").await;
    store.lease_revoke(&a, 42).await.unwrap();
    store.lease_grant(&a, 43, 600).await.unwrap();
    let deadline = store.machine().next_deadline();
    let seen = store.revision();
    let mut watch = store.watch(&a, watch_all(0)).await.unwrap();
    let mut other = store.watch(&b, watch_all(0)).await.unwrap();
    let opened = env.restore(&file, &a).await;

    let after = env.all(&a).await;
    assert_eq!(preserved_fields(&after), preserved_fields(&before));
    assert!(
        after.kvs.iter().all(|kv| kv.mod_revision > seen),
        "revisions must not be reused"
    );
    let compacted = WatchItem::Compacted { revision: opened };
    let item = timeout(&SystemClock::new(), TIMEOUT, watch.next()).await.unwrap();
    assert!(matches!(item, Some(WatchItem::Compacted { .. })), "{item:?}");
    // Even a client that had seen every event must list again.
    let mut late = store.watch(&a, watch_all(seen + 1)).await.unwrap();
    assert_eq!(
        timeout(&SystemClock::new(), TIMEOUT, late.next()).await.unwrap(),
        Some(compacted)
    );
    let mut old = everything();
    old.revision = seen;
    let result = store.range(&a, old).await;
    assert_eq!(
        result,
        Err(StoreError::Compacted {
            compact_revision: opened
        })
    );
    // Existing leases are kept, because kube-apiserver reuses their IDs.
    assert_eq!(store.leases(&a).await.unwrap(), [43]);
    assert_eq!(store.machine().next_deadline(), deadline);
    put_leased(store, &a, "new", 43).await;
    // The other tenant is not affected.
    put(store, &b, "k", "again").await;
    let item = timeout(&SystemClock::new(), TIMEOUT, other.next()).await.unwrap();
    assert!(
        matches!(&item, Some(WatchItem::Events { events, .. }) if events.len() == 1),
        "{item:?}"
    );
    env.fixture.stop().await;
}

fn step(id: u64, action: Action) -> RestoreSpace {
    let action = Some(action);
    RestoreSpace { id, action }
}

fn begin(id: u64) -> RestoreSpace {
    step(id, Action::Begin(RestoreBegin {}))
}

fn row(id: u64, key: &str) -> RestoreSpace {
    let kv = pb::KeyValue {
        key: key.to_owned().into(),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        value: "v".into(),
        lease: 0,
    };
    let rows = RestoreRows { keys: vec![kv] };
    step(id, Action::Rows(rows))
}

fn end(id: u64, keys: u64) -> RestoreSpace {
    step(id, Action::End(RestoreEnd { keys }))
}

/// Asserts that every tenant request fails with a retryable error.
async fn assert_closed(store: &Arc<impl Store>, access: &Access) {
    let restoring = StoreError::Restoring("t".to_owned());
    assert_eq!(store.range(access, range("a")).await, Err(restoring.clone()));
    let read = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Request::RequestRange(range("a"))),
        }],
        ..Default::default()
    };
    assert_eq!(store.txn(access, read).await, Err(restoring.clone()));
    let write = pb::TxnRequest {
        success: vec![crate::support::put_op("a", "b")],
        ..Default::default()
    };
    assert_eq!(store.txn(access, write).await, Err(restoring.clone()));
    assert_eq!(store.watch(access, watch_all(0)).await.err(), Some(restoring.clone()));
    assert_eq!(store.lease_grant(access, 9, 60).await, Err(restoring.clone()));
    assert_eq!(store.leases(access).await, Err(restoring.clone()));
    assert_eq!(store.compact(access, 2).await, Err(restoring.clone()));
    assert!(restoring.retryable());
    assert_eq!(restoring.status().code(), tonic::Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_stays_closed_during_restore_and_across_restart() {
    let env = TestEnv::new();
    let t = Access::tenant("t");
    put(env.store(), &t, "a", "old").await;
    env.store().restore(&Access::tenant("t"), begin(1)).await.unwrap();
    assert_closed(env.store(), &t).await;
    let first = env.store().restore(&Access::tenant("t"), row(1, "k1")).await.unwrap();
    assert_eq!(
        env.store().restore(&Access::tenant("t"), row(1, "k1")).await,
        Ok(first),
        "a repeated step returns the same result"
    );
    let assert_rejected = |result| assert!(matches!(result, Err(StoreError::RestoreRejected(_))), "{result:?}");
    assert_rejected(env.store().restore(&Access::tenant("t"), row(2, "k2")).await);
    assert_rejected(env.store().restore(&Access::tenant("t"), end(1, 7)).await);
    // A backup taken during the restore must be recognised as incomplete.
    let partial = env.backup(&Scope::Groups(vec![GroupId::TENANTS]), None);
    assert!(verify(partial.as_slice()).unwrap().spaces[0].closed);
    let TestEnv { fixture, engine } = env;
    fixture.stop().await;

    let fixture = Fixture::with_engine(Arc::clone(&engine));
    let env = TestEnv { fixture, engine };
    assert_closed(env.store(), &t).await;
    env.store().restore(&Access::tenant("t"), row(1, "k2")).await.unwrap();
    // A second restore supersedes the first, whose further steps are rejected.
    env.store().restore(&Access::tenant("t"), begin(2)).await.unwrap();
    assert_rejected(env.store().restore(&Access::tenant("t"), end(1, 2)).await);
    env.store().restore(&Access::tenant("t"), row(2, "only")).await.unwrap();
    assert_closed(env.store(), &t).await;
    let opened = env.store().restore(&Access::tenant("t"), end(2, 1)).await.unwrap();
    assert_eq!(env.store().restore(&Access::tenant("t"), end(2, 1)).await, Ok(opened));
    let all = env.all(&t).await;
    assert_eq!(all.kvs.iter().map(|kv| kv.key.clone()).collect::<Vec<_>>(), ["only"]);
    put(env.store(), &t, "only", "more").await;
    env.store().restore(&Access::tenant("t"), begin(3)).await.unwrap();
    env.store().drop_space("t").await.unwrap();
    let gone = env.store().range(&t, range("a")).await;
    assert!(matches!(gone, Err(StoreError::Fenced { .. })), "{gone:?}");
    env.fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_may_overtake_each_other_and_be_repeated_late() {
    let env = TestEnv::new();
    let store = env.store();
    let t = Access::tenant("t");
    for command in [
        begin(1),
        row(1, "c"),
        row(1, "a"),
        begin(1),
        row(1, "c"),
        row(1, "b"),
        end(1, 3),
    ] {
        store.restore(&t, command).await.unwrap();
    }
    put(store, &t, "a", "acknowledged").await;

    store.restore(&t, begin(1)).await.unwrap();
    let late = store.restore(&t, row(1, "d")).await;
    assert!(matches!(late, Err(StoreError::RestoreRejected(_))), "{late:?}");

    let values = Vec::from_iter(env.all(&t).await.kvs.into_iter().map(|kv| kv.value));
    assert_eq!(values, ["acknowledged", "v", "v"]);
    env.fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_open_key_space_of_a_tenant_is_copied() {
    let env = TestEnv::new();
    let store = env.store();
    put(store, &Access::tenant("dropped"), "a", "1").await;
    store.drop_space("dropped").await.unwrap();
    store.restore(&Access::tenant("closed"), begin(1)).await.unwrap();

    let t = Access::tenant("t");
    store.restore(&t, begin(1)).await.unwrap();
    for source in ["dropped", "closed", ""] {
        let copy = Action::Copy(RestoreCopy { source: source.into() });
        let result = store.restore(&t, step(1, copy)).await;
        assert!(
            matches!(result, Err(StoreError::RestoreRejected(_))),
            "{source}: {result:?}"
        );
    }
    env.fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_restore_cannot_close_the_key_space() {
    let env = TestEnv::new();
    let stale = Access::tenant("t").with_epoch(1);
    env.store().set_fence("t", hanse_meta::HostFence::at(2)).await.unwrap();
    let result = env.store().restore(&stale, begin(1)).await;
    assert!(matches!(result, Err(StoreError::Fenced { .. })), "{result:?}");
    put(env.store(), &Access::tenant("t"), "a", "open").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_group_with_higher_revisions_are_restored() {
    let env = TestEnv::new();
    let store = env.store();
    let t = Access::tenant("t");
    let kv = pb::KeyValue {
        key: "a".into(),
        create_revision: 1_000_000,
        mod_revision: 1_000_001,
        version: 2,
        value: "v".into(),
        lease: 0,
    };

    let rows = RestoreRows { keys: vec![kv] };
    for command in [begin(1), step(1, Action::Rows(rows)), end(1, 1)] {
        store.restore(&t, command).await.unwrap();
    }

    let restored = env.all(&t).await.kvs.remove(0);
    assert_eq!(restored.value, "v");
    assert_eq!(restored.create_revision, restored.mod_revision);
    env.fixture.stop().await;
}
