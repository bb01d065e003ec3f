//! Tests that archive the changes of a real key space in a directory, and read them back.

use crate::checks::{self, Depth};
use crate::files::{Files, Sources, folder};
use crate::history::feed::Feed;
use crate::history::recording::Recording;
use crate::history::writer::{WriteError, Writer};
use crate::queue::FairQueue;
use crate::records::{current_revision, latest_version};
use crate::testing::files_in;
use crate::{Contents, SnapshotCache, SnapshotError, SnapshotMetrics};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use hanse_api::Timestamp;
use hanse_api::fleet::StoreLimits;
use hanse_api::kinds::{PROJECTS, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::Snapshot;
use hanse_api::services::history::ChangeArchive;
use hanse_api::services::snapshot::{SnapshotPhase, SnapshotTrigger};
use hanse_api::services::snapshot_rules::request;
use hanse_api::status::ApiResult;
use hanse_api::tenants::encryption::EncryptionKeys;
use hanse_api::tenants::{Definition, Phase, VirtualClusterInstance};
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::clock::{Clock, SharedClock};
use hanse_base::rng::{Rng as _, SeededRng, SystemRng};
use hanse_base::supervisor::Supervisor;
use hanse_controller::secret_cipher::{KEY_COPY_PREFIX, SecretCipher, key_copies};
use hanse_controller::{Cache as _, Delta, Fence, Manager, ObjectRef, Scope, SharedCache, StepCtx, StepError, key_of};
use hanse_crypto::seal::Sealer;
use hanse_state::backup::{self, Header};
use hanse_state::engine::{LogWriter, MemoryEngine, SharedEngine, WriterOptions};
use hanse_state::key_spaces::require_ownership;
use hanse_state::migration::{Migration, Progress};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use hanse_state::pb::request_op::Request;
use hanse_state::pb::{self, KeyValue};
use hanse_state::{Access, GroupId, LocalKeySpaces, LocalStore, LocalStoreDeps, Store, StoreError};
use hanse_storage::ByteStream;
use hanse_telemetry::metrics::Registry;
use hanse_testkit::eventually;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

const UID: &str = "uid";
const NAMESPACE: &str = "p-default";
const SOURCE: GroupId = GroupId(2);
const TARGET: GroupId = GroupId(3);
const POD: &str = "/registry/pods/default/web";
const SECRET: &str = "/registry/secrets/default/password";

fn second(number: i64) -> Timestamp {
    Timestamp::from_millis((1_700_000_000 + number) * 1000)
}

/// A clock with real timers, whose wall time stands still until the test sets it.
struct SetClock {
    wall_millis: AtomicI64,
    timers: SharedClock,
}

impl Clock for SetClock {
    fn wall(&self) -> Timestamp {
        Timestamp::from_millis(self.wall_millis.load(Ordering::SeqCst))
    }

    fn mono(&self) -> Duration {
        self.timers.mono()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.timers.sleep(duration)
    }
}

/// Takes backups of the group in which the tenant starts.
struct EngineSources(SharedEngine);

#[async_trait]
impl Sources for EngineSources {
    async fn backup(&self, _tenant: &str) -> Result<ByteStream, StoreError> {
        let mut chunks = Vec::new();
        let mut emit = |chunk: Bytes| {
            chunks.push(chunk);
            Ok(())
        };
        let scope = backup::Scope::Groups(vec![SOURCE]);
        backup::take(self.0.snapshot().as_ref(), Header::default(), &scope, &mut emit).unwrap();
        Ok(stream::iter(chunks).map(Ok).boxed())
    }

    async fn project_secret(&self, _namespace: &str, _name: &str) -> ApiResult<Option<BTreeMap<String, String>>> {
        Ok(None)
    }

    async fn needs_deleted_key(&self, _time: Timestamp) -> Result<bool, ObjectError> {
        Ok(false)
    }
}

/// A running tenant cluster with an empty key space, at second 0.
struct Fixture {
    ctx: StepCtx,
    clock: Arc<SetClock>,
    source: Arc<dyn Store>,
    files: Files,
    directory: tempfile::TempDir,
    supervisor: Supervisor,
}

impl Fixture {
    async fn new() -> Self {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::clone(&engine), WriterOptions::default()).unwrap(),
            clock: PauseFreeClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let source: Arc<dyn Store> = LocalStore::open(SOURCE, deps.clone()).unwrap();
        let target: Arc<dyn Store> = LocalStore::open(TARGET, deps.clone()).unwrap();
        require_ownership(source.as_ref()).await.unwrap();
        require_ownership(target.as_ref()).await.unwrap();

        let clock = Arc::new(SetClock {
            wall_millis: AtomicI64::new(second(0).as_millis()),
            timers: PauseFreeClock::shared(),
        });
        let ctx = StepCtx {
            objects: Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps.clone()).unwrap()),
            tenants: LocalKeySpaces::of_groups(vec![Arc::clone(&source), target]),
            sealer: Sealer::from_key(&[1; 32]).unwrap(),
            fence: Fence {
                scope: Scope::Fleet,
                token: 0,
            },
            clock: clock.clone(),
            rng: deps.rng,
        };
        ctx.tenants.create(UID, 1, StoreLimits::default()).await.unwrap();

        let tenant = json!({
            "metadata": { "namespace": NAMESPACE, "name": "shop", "uid": UID },
            "spec": { "template": Definition::with_values("snapshots: {auto: {historyHours: 1}}") },
            "status": { "phase": "Ready", "kubernetesVersion": "1.36.0" },
        });
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, NAMESPACE, "shop");
        let create = Op::put(key, &tenant, None).unwrap();
        ctx.objects.commit(vec![create]).await.unwrap();

        let directory = tempfile::tempdir().unwrap();
        let files = Files {
            sources: Arc::new(EngineSources(engine)),
            ..files_in(directory.path(), &ctx)
        };
        Self {
            ctx,
            clock,
            source,
            files,
            directory,
            supervisor: deps.supervisor,
        }
    }

    fn set_time(&self, time: Timestamp) {
        self.clock.wall_millis.store(time.as_millis(), Ordering::SeqCst);
    }

    async fn execute(&self, request: Request) {
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(request) }],
            ..Default::default()
        };
        self.ctx.tenants.txn(&Access::tenant(UID), txn).await.unwrap();
    }

    async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        self.execute(Request::RequestPut(put)).await;
    }

    async fn delete_prefix(&self, prefix: &str) {
        let delete = pb::DeleteRangeRequest {
            key: prefix.to_owned().into(),
            range_end: hanse_state::keys::prefix_end(prefix.as_bytes()).into(),
            ..Default::default()
        };
        self.execute(Request::RequestDeleteRange(delete)).await;
    }

    /// Changes one pod, or deletes several in one revision. Large values fill several chunks and files.
    async fn change_randomly(&self, rng: &SeededRng) {
        let key = format!("/registry/pods/default/{}", below(rng, 30));
        if below(rng, 6) == 0 {
            return self.delete_prefix(&key).await;
        }

        let mut value = vec![0; below(rng, 60_000) as usize];
        rng.fill(&mut value);
        self.put(key, value).await;
    }

    /// Encrypts the Secret with a new key, and deletes the copy of the previous one.
    async fn rotate_key(&self, number: i64) {
        let rng = self.ctx.rng.as_ref();
        let name = format!("hanse-{number}-key");
        let mut keys = EncryptionKeys::default();
        keys.add(&name, &Sealer::generate(rng));
        keys.activate(&name);
        for copy in key_copies(&self.ctx.sealer, rng, UID, &keys).unwrap() {
            self.put(copy.key, copy.value).await;
        }

        let plain = KeyValue {
            key: SECRET.into(),
            value: "c4n4ry".into(),
            ..KeyValue::default()
        };
        let encrypted = SecretCipher::new(&keys).unwrap().encrypt(rng, plain).unwrap();
        self.put(encrypted.key, encrypted.value).await;
        self.delete_prefix(&format!("{KEY_COPY_PREFIX}hanse-{}-key", number - 1))
            .await;
    }

    async fn migrate(&self) {
        let source = self.ctx.tenants.in_group(SOURCE);
        let target = self.ctx.tenants.in_group(TARGET);
        let migration = Migration::new(source.as_ref(), target.as_ref(), UID, 1);

        let mut progress = migration.step().await.unwrap();
        while matches!(progress, Progress::Copying { .. }) {
            progress = migration.step().await.unwrap();
        }
        assert_eq!(progress, Progress::Activated);
        migration.finish().await.unwrap();
    }

    async fn read_store(&self) -> Vec<KeyValue> {
        let all = pb::RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            ..Default::default()
        };
        self.ctx.tenants.range(&Access::tenant(UID), all).await.unwrap().kvs
    }

    async fn read_history(&self, snapshot: &Snapshot, at: Timestamp) -> Result<Vec<KeyValue>, SnapshotError> {
        let clock = self.ctx.clock.as_ref();
        let mut contents = Contents::open(&self.files, &self.ctx.objects, clock, snapshot, Some(at)).await?;

        let mut all = Vec::new();
        while let Some(keys) = contents.next_keys().await? {
            all.extend(keys);
        }
        Ok(all)
    }

    async fn revision(&self) -> i64 {
        current_revision(&self.ctx, &Access::tenant(UID)).await.unwrap()
    }

    /// Takes a snapshot whose changes begin after `revision`.
    async fn start_chain(&self, revision: i64) -> Snapshot {
        let tenants = self.ctx.objects.api::<VirtualClusterInstance>().within(NAMESPACE);
        let tenant = tenants.get("shop").await.unwrap();
        let mut snapshot = request(&tenant, None, SnapshotTrigger::History, second(0), self.ctx.rng.uuid());

        let storage = self.files.storage(&snapshot).await.unwrap();
        let content = self.files.sources.backup(UID).await.unwrap();
        let path = format!("{}/base.age", folder(&snapshot));
        snapshot.status.file = Some(storage.put(&path, content).await.unwrap());
        snapshot.status.phase = SnapshotPhase::Completed;
        snapshot.status.changes = Some(Box::new(ChangeArchive {
            revision,
            ..ChangeArchive::default()
        }));

        let create = Op::put(key_of(&snapshot), &snapshot, None).unwrap();
        self.ctx.objects.commit(vec![create]).await.unwrap();
        snapshot
    }

    async fn latest(&self, snapshot: &Snapshot) -> Snapshot {
        let latest = latest_version(&self.ctx.objects, snapshot).await;
        latest.unwrap().unwrap().object
    }

    async fn changes(&self, snapshot: &Snapshot) -> ChangeArchive {
        *self.latest(snapshot).await.status.changes.unwrap()
    }

    /// Continues the stored chain, as a new holder of the lease does.
    async fn resume(&self, snapshot: &Snapshot) -> Feed<'_> {
        let recording = Recording::resume(&self.changes(snapshot).await, self.clock.wall());
        let mut feed = Feed::new(&self.ctx, UID, recording);
        feed.catch_up().await.unwrap();
        feed
    }

    async fn write(&self, snapshot: &Snapshot, feed: &mut Feed<'_>) -> Result<(), WriteError> {
        let writer = Writer {
            ctx: self.ctx.clone(),
            files: self.files.clone(),
            cache: Arc::new(SharedCache::new(SnapshotCache::default())),
            metrics: SnapshotMetrics::register(&Registry::new()),
            uploads: FairQueue::default(),
        };
        feed.catch_up().await.unwrap();
        Box::pin(writer.write(snapshot, &feed.recording.take_batch())).await
    }

    /// Returns a chain from second 0, with its feed. The pod is created at second 1, and that is not written yet.
    async fn chain_with_pending_pod(&self) -> (Snapshot, Feed<'_>) {
        let snapshot = self.start_chain(self.revision().await).await;
        let mut feed = self.resume(&snapshot).await;
        self.write(&snapshot, &mut feed).await.unwrap();

        self.set_time(second(1));
        self.put(POD, vec![7; 1000]).await;
        feed.catch_up().await.unwrap();
        (snapshot, feed)
    }
}

fn below(rng: &SeededRng, limit: i64) -> i64 {
    (rng.unit() * limit as f64) as i64
}

#[tokio::test]
async fn every_time_has_what_was_read_then_across_restarts_rotations_and_a_migration() {
    for seed in 0..3 {
        Box::pin(check_random_history(seed)).await;
    }
}

async fn check_random_history(seed: u64) {
    const SECONDS: i64 = 24;
    let rng = SeededRng::new(seed);
    let fixture = Fixture::new().await;

    // The first changes are in the snapshot too, and others are made before the watch begins.
    fixture.rotate_key(0).await;
    let revision = fixture.revision().await;
    for _ in 0..20 {
        fixture.change_randomly(&rng).await;
    }
    let snapshot = fixture.start_chain(revision).await;
    fixture.change_randomly(&rng).await;

    let mut feed = fixture.resume(&snapshot).await;
    let migration_second = 1 + below(&rng, SECONDS - 1);
    let mut expected = BTreeMap::new();
    for number in 1..=SECONDS {
        fixture.set_time(second(number - 1).plus(Duration::from_millis(500)));
        for _ in 0..below(&rng, 4) {
            fixture.change_randomly(&rng).await;
        }
        if number == migration_second {
            Box::pin(fixture.migrate()).await;
            fixture.change_randomly(&rng).await;
        }
        if number % 8 == 0 {
            fixture.rotate_key(number / 8).await;
        }
        feed.catch_up().await.unwrap();
        expected.insert(second(number), fixture.read_store().await);

        fixture.set_time(second(number));
        if number == SECONDS || below(&rng, 2) == 0 {
            fixture.write(&snapshot, &mut feed).await.unwrap();
            if below(&rng, 3) == 0 {
                feed = fixture.resume(&snapshot).await;
            }
        }
    }

    for (time, read) in expected {
        let restored = fixture.read_history(&snapshot, time).await.unwrap();
        assert!(restored == read, "seed {seed}, at {time}");

        let mut cipher = SecretCipher::default();
        let decrypt = |stored| cipher.read(&fixture.ctx.sealer, UID, stored).unwrap();
        let secret = restored
            .into_iter()
            .filter_map(decrypt)
            .find(|plain| plain.key == SECRET);
        assert_eq!(secret.unwrap().value, "c4n4ry", "seed {seed}, at {time}");
    }

    let stored = std::fs::read_dir(fixture.directory.path().join(folder(&snapshot))).unwrap();
    let recorded = fixture.changes(&snapshot).await.files;
    assert_eq!(stored.count(), recorded.len() + 1, "seed {seed}: replaced files remain");
}

#[tokio::test]
async fn damaged_or_missing_file_is_an_error_and_is_recorded_until_it_is_back() {
    let fixture = Fixture::new().await;
    let (snapshot, mut feed) = Box::pin(fixture.chain_with_pending_pod()).await;
    fixture.write(&snapshot, &mut feed).await.unwrap();

    let file = fixture.changes(&snapshot).await.files.remove(0);
    let path = fixture.directory.path().join(file.path);
    let intact = std::fs::read(&path).unwrap();
    let mut modified = intact.clone();
    *modified.last_mut().unwrap() ^= 1;

    for (content, problem) in [(Some(modified), "damaged"), (None, "missing")] {
        match content {
            Some(content) => std::fs::write(&path, content).unwrap(),
            None => std::fs::remove_file(&path).unwrap(),
        }
        let error = fixture.read_history(&snapshot, second(1)).await.unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");

        let latest = [Arc::new(fixture.latest(&snapshot).await)];
        let check = checks::check(&fixture.ctx, &fixture.files, &latest, Depth::Content);
        Box::pin(check).await.unwrap();
        assert!(fixture.changes(&snapshot).await.read_error.contains(problem));

        std::fs::write(&path, &intact).unwrap();
        let latest = [Arc::new(fixture.latest(&snapshot).await)];
        let check = checks::check(&fixture.ctx, &fixture.files, &latest, Depth::Size);
        Box::pin(check).await.unwrap();
        assert_eq!(fixture.changes(&snapshot).await.read_error, "");
    }
}

#[tokio::test]
async fn files_of_changes_are_checked_before_another_snapshot_completes() {
    let fixture = Fixture::new().await;
    let (snapshot, mut feed) = Box::pin(fixture.chain_with_pending_pod()).await;
    fixture.write(&snapshot, &mut feed).await.unwrap();
    let file = fixture.changes(&snapshot).await.files.remove(0);
    std::fs::remove_file(fixture.directory.path().join(file.path)).unwrap();

    let key = ObjectRef::new(NAMESPACE, snapshot.name());
    let stored = json!(fixture.latest(&snapshot).await).to_string();
    let mut cache = SnapshotCache::default();
    cache.apply(&Delta::put(SNAPSHOTS, key, stored, 1));
    let cache = SharedCache::new(cache);

    let check = checks::check_earlier(&fixture.ctx, &fixture.files, &cache, &snapshot);
    Box::pin(check).await.unwrap();
    assert!(fixture.changes(&snapshot).await.read_error.contains("missing"));
}

#[tokio::test]
async fn deposed_writer_changes_nothing_and_its_unwritten_times_are_refused() {
    let fixture = Fixture::new().await;
    let (snapshot, mut deposed) = Box::pin(fixture.chain_with_pending_pod()).await;

    fixture.set_time(second(30));
    let mut successor = fixture.resume(&snapshot).await;
    fixture.write(&snapshot, &mut successor).await.unwrap();
    let late = fixture.write(&snapshot, &mut deposed).await;
    assert!(matches!(late, Err(WriteError::Record(StepError::Conflict(_)))));

    let refusal = fixture.read_history(&snapshot, second(20)).await.unwrap_err();
    assert!(refusal.to_string().ends_with(&second(30).to_string()), "{refusal}");
    assert!(fixture.read_history(&snapshot, second(0)).await.unwrap().is_empty());
    assert_eq!(fixture.read_history(&snapshot, second(30)).await.unwrap().len(), 1);
}

#[tokio::test]
async fn compaction_ends_the_chain() {
    let fixture = Fixture::new().await;
    let (snapshot, feed) = Box::pin(fixture.chain_with_pending_pod()).await;
    drop(feed);
    fixture.put(POD, "later").await;
    let revision = fixture.revision().await;
    fixture.source.compact(&Access::tenant(UID), revision).await.unwrap();

    fixture.set_time(second(600));
    let mut feed = fixture.resume(&snapshot).await;
    fixture.write(&snapshot, &mut feed).await.unwrap();

    let changes = fixture.changes(&snapshot).await;
    assert!(!changes.end_reason.is_empty() && changes.until() == Some(second(0)));
}

#[tokio::test]
async fn changes_leave_a_quarter_of_the_limit_to_other_snapshots() {
    let fixture = Fixture::new().await;
    let (snapshot, mut feed) = Box::pin(fixture.chain_with_pending_pod()).await;
    let project = json!({ "spec": { "limits": { "snapshot-storage-bytes": "1200" } } });
    let create = Op::put(ObjectKey::new(&PROJECTS, "", "default"), &project, None).unwrap();
    fixture.ctx.objects.commit(vec![create]).await.unwrap();

    let refusal = fixture.write(&snapshot, &mut feed).await;
    assert!(matches!(
        refusal,
        Err(WriteError::Transfer(SnapshotError::QuotaExceeded { max: 900 }))
    ));
}

#[tokio::test]
async fn controllers_start_a_chain_archive_a_requested_time_and_stop_watching_a_sleeper() {
    let fixture = Fixture::new().await;
    let mut manager = Manager::default();
    crate::register(&mut manager, fixture.files.clone(), &Registry::new());
    let tenure = manager.start_with_lease(fixture.ctx.clone(), &fixture.supervisor);

    let tenants = fixture.ctx.objects.api::<VirtualClusterInstance>().within(NAMESPACE);
    let since = async || tenants.get("shop").await.unwrap().object.status.history?.since;
    assert_eq!(eventually("the history", since).await.unwrap(), second(0));
    let snapshots = fixture.ctx.objects.api::<Snapshot>().within(NAMESPACE);
    let snapshot = snapshots.select(|_| true).await.unwrap().remove(0).object;

    // The time stands still, so only the request can cause the write.
    fixture.set_time(second(1));
    fixture.put(POD, "created").await;
    assert_eq!(fixture.read_history(&snapshot, second(1)).await.unwrap().len(), 1);
    assert!(fixture.read_history(&snapshot, second(0)).await.unwrap().is_empty());

    let watchers = || fixture.source.machine().watchers(&Access::tenant(UID)).unwrap();
    assert_eq!(watchers(), 1);
    let sleep = |tenant: &mut VirtualClusterInstance| {
        tenant.status.phase = Phase::Sleeping;
        tenant.status.sleep.sleeping_since = Some(second(1));
        Ok(())
    };
    tenants.update_with("shop", sleep).await.unwrap();
    eventually("the end of the watch", async || watchers() == 0)
        .await
        .unwrap();
    tenure.cancel.cancel();
}
