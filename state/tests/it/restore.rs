//! Tests of restoring one key space while the store serves others: the restored contents, isolation during the restore,
//! and validation before any data is deleted.

use crate::support::{Fixture, put, range};
use hanse_meta::StoreLimits;
use hanse_runtime::clock::{SystemClock, timeout};
use hanse_state::backup::{BackupError, Header, KeySpace, RestoredSpace, Scope, ValidatedBackup, extract, take};
use hanse_state::engine::{MemoryEngine, SharedEngine};
use hanse_state::pb::command::restore_space::Action;
use hanse_state::pb::command::{RestoreBegin, RestoreEnd, RestoreRows, RestoreSpace};
use hanse_state::pb::{self, request_op::Request};
use hanse_state::{Access, GroupId, LocalStore, Store, StoreError, WatchItem, WatchRequest};
use hanse_testkit::TIMEOUT;
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct TestEnv {
    fixture: Fixture,
    engine: SharedEngine,
    dir: tempfile::TempDir,
}

impl TestEnv {
    fn new() -> Self {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let fixture = Fixture::with_engine(Arc::clone(&engine));
        let dir = tempfile::tempdir().unwrap();
        Self { fixture, engine, dir }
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

    fn file(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    }

    async fn restore(&self, path: &Path, tenant: &str, id: u64) -> Result<RestoredSpace, BackupError> {
        let backup = ValidatedBackup::new(path.to_owned(), tenant)?;
        let clock = SystemClock::new();
        backup
            .restore(Arc::clone(self.store()) as _, &clock, id, &mut (), &|_| {})
            .await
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

fn only(tenant: &str) -> Scope {
    Scope::Space(GroupId::TENANTS, KeySpace::Tenant(tenant.to_owned()))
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
    let (store, a, b) = (env.store(), Access::tenant("a"), Access::tenant("b"));
    fill(&env, &a).await;
    let deadline = store.machine().next_deadline();
    put(store, &b, "k", "kept").await;
    let before = env.all(&a).await;
    let file = env.file(
        "a.backup",
        &env.backup(&Scope::Groups(vec![GroupId::TENANTS]), Some("a")),
    );
    delete_all(store, &a).await;
    put(store, &a, "later", "lost").await;
    store.lease_revoke(&a, 42).await.unwrap();
    store.lease_grant(&a, 43, 600).await.unwrap();
    let seen = store.revision();
    let mut watch = store.watch(&a, watch_all(0)).await.unwrap();
    let mut other = store.watch(&b, watch_all(0)).await.unwrap();
    let done = env.restore(&file, "a", 1).await.unwrap();

    let after = env.all(&a).await;
    assert_eq!(preserved_fields(&after), preserved_fields(&before));
    assert_eq!((done.keys, done.leases), (201, 1));
    assert!(
        after.kvs.iter().all(|kv| kv.mod_revision > seen),
        "revisions must not be reused"
    );
    let hash = store.machine().hash_at(&a, 0).unwrap();
    assert_eq!(hash.hash, done.hash);
    let compacted = WatchItem::Compacted {
        revision: done.revision,
    };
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
            compact_revision: done.revision
        })
    );
    // The backup's leases are restored with their keys, and existing leases are kept.
    assert_eq!(store.leases(&a).await.unwrap(), [42, 43]);
    let left = store.lease_time_to_live(&a, 42, true).await.unwrap();
    assert!(left.keys.len() > 60, "{left:?}");
    assert_eq!(store.machine().next_deadline(), deadline);
    assert!(store.lease_keep_alive(&a, 42).await.unwrap().ttl > 590);
    put_leased(store, &a, "new", 43).await;
    store.lease_revoke(&a, 42).await.unwrap();
    assert_eq!(env.all(&a).await.kvs.len(), 201 + 1 - left.keys.len());
    // The other tenant is not affected.
    put(store, &b, "k", "again").await;
    let item = timeout(&SystemClock::new(), TIMEOUT, other.next()).await.unwrap();
    assert!(
        matches!(&item, Some(WatchItem::Events { events, .. }) if events.len() == 1),
        "{item:?}"
    );
    env.fixture.stop().await;
}

fn step(id: u64, step: u64, action: Action) -> RestoreSpace {
    let action = Some(action);
    RestoreSpace { id, step, action }
}

fn begin(id: u64) -> RestoreSpace {
    step(id, 0, Action::Begin(RestoreBegin {}))
}

fn row(id: u64, number: u64, key: &str) -> RestoreSpace {
    let kv = pb::KeyValue {
        key: key.to_owned().into(),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        value: "v".into(),
        lease: 0,
    };
    let rows = RestoreRows {
        keys: vec![kv],
        leases: Vec::new(),
    };
    step(id, number, Action::Rows(rows))
}

fn end(id: u64, number: u64, keys: u64) -> RestoreSpace {
    step(id, number, Action::End(RestoreEnd { keys }))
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
    let first = env
        .store()
        .restore(&Access::tenant("t"), row(1, 1, "k1"))
        .await
        .unwrap();
    assert_eq!(
        env.store().restore(&Access::tenant("t"), row(1, 1, "k1")).await,
        Ok(first),
        "a repeated step returns the same result"
    );
    let assert_rejected = |result| assert!(matches!(result, Err(StoreError::RestoreRejected(_))), "{result:?}");
    assert_rejected(env.store().restore(&Access::tenant("t"), row(1, 3, "k2")).await);
    assert_rejected(env.store().restore(&Access::tenant("t"), row(2, 2, "k2")).await);
    assert_rejected(env.store().restore(&Access::tenant("t"), row(1, 2, "k1")).await);
    assert_rejected(env.store().restore(&Access::tenant("t"), end(1, 2, 7)).await);
    // A backup taken during the restore must be recognised as incomplete.
    let partial = env.file("partial", &env.backup(&Scope::Groups(vec![GroupId::TENANTS]), None));
    assert!(matches!(
        ValidatedBackup::new(partial, "t"),
        Err(BackupError::IncompleteSpace(_))
    ));
    let TestEnv { fixture, engine, dir } = env;
    fixture.stop().await;

    let fixture = Fixture::with_engine(Arc::clone(&engine));
    let env = TestEnv { fixture, engine, dir };
    assert_closed(env.store(), &t).await;
    env.store()
        .restore(&Access::tenant("t"), row(1, 2, "k2"))
        .await
        .unwrap();
    // A second restore supersedes the first, whose further steps are rejected.
    env.store().restore(&Access::tenant("t"), begin(2)).await.unwrap();
    assert_rejected(env.store().restore(&Access::tenant("t"), end(1, 3, 2)).await);
    env.store()
        .restore(&Access::tenant("t"), row(2, 1, "only"))
        .await
        .unwrap();
    assert_closed(env.store(), &t).await;
    let opened = env.store().restore(&Access::tenant("t"), end(2, 2, 1)).await.unwrap();
    assert_eq!(
        env.store().restore(&Access::tenant("t"), end(2, 2, 1)).await,
        Ok(opened)
    );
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
async fn invalid_backup_is_rejected_before_data_is_deleted() {
    let env = TestEnv::new();
    let (store, a) = (env.store(), Access::tenant("a"));
    fill(&env, &a).await;
    put(store, &Access::tenant("b"), "k", "v").await;
    store.drop_space("gone").await.unwrap();
    let file = env.backup(&only("a"), None);
    let before = env.all(&a).await;
    let assert_rejected = async |bytes: &[u8], tenant: &str, expected: &str| {
        let path = env.file("refused", bytes);
        let error = env.restore(&path, tenant, 1).await.unwrap_err();
        let message = error.to_string();
        assert!(message.contains(expected), "{expected:?} is not in {message:?}");
        assert_eq!(env.all(&a).await.kvs, before.kvs);
    };
    let mut flipped = file.clone();
    flipped[file.len() / 2] ^= 1;
    assert_rejected(&flipped, "a", "damaged").await;
    assert_rejected(&file[..file.len() - 1], "a", "truncated").await;
    assert_rejected(b"something else", "a", "not a Hanse backup").await;
    assert_rejected(
        &file,
        "x",
        "does not contain the key space of tenant x; it contains tenants a",
    )
    .await;
    let full = env.backup(&Scope::Groups(vec![GroupId::TENANTS]), None);
    assert_rejected(&full, "a", "tenants a, b, gone").await;
    assert_rejected(&env.backup(&only("gone"), None), "gone", "permanently deleted").await;
    let limits = StoreLimits {
        bytes: 1000,
        ..StoreLimits::default()
    };
    store.set_limits("a", limits).await.unwrap();
    assert_rejected(&file, "a", "more than the tenant's limits").await;
    store.set_limits("a", StoreLimits::default()).await.unwrap();
    let other = TestEnv::new();
    let path = other.file("a.backup", &file);
    let error = other.restore(&path, "a", 1).await.unwrap_err();
    assert!(matches!(error, BackupError::RevisionAhead { store: 1, .. }), "{error}");
    for env in [env, other] {
        env.fixture.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_restore_cannot_close_the_key_space() {
    let env = TestEnv::new();
    let stale = Access::tenant("t").with_epoch(1);
    env.store().set_fence("t", 2).await.unwrap();
    let result = env.store().restore(&stale, begin(1)).await;
    assert!(matches!(result, Err(StoreError::Fenced { .. })), "{result:?}");
    put(env.store(), &Access::tenant("t"), "a", "open").await;
}
