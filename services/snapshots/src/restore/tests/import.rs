//! Tests of restores from a backup file. There is neither a storage nor a host.

use super::restores_without_storage;
use crate::restore::copy::{self, CopyCtx};
use crate::restore::import::IDLE_TIMEOUT;
use crate::restore::{Importer, job, staging_id};
use crate::testing::context_on;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hanse_api::event::Event;
use hanse_api::fleet::{StoreLimits, TenantStore, TenantStoreSpec};
use hanse_api::kinds::{EVENTS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::restore::{RestorePhase, RestoreStatus};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::testing::ManualClock;
use hanse_controller::{ObjectRef, StepCtx};
use hanse_state::backup::{Header, Scope, take};
use hanse_state::engine::{MemoryEngine, SharedEngine};
use hanse_state::objects::{Conflict as _, ObjectError, Op};
use hanse_state::{Access, GroupId, StoreError};
use hanse_storage::ByteStream;
use serde_json::json;
use std::sync::Arc;
use tokio::task::yield_now;

const UID: &str = "uid";
/// The key that the tests change. A snapshot would not restore it.
const NODE: &str = "/registry/minions/gpu-1";

struct Fixture {
    engine: SharedEngine,
    ctx: StepCtx,
    copy: CopyCtx,
    key: ObjectRef,
}

impl Fixture {
    /// Creates a tenant cluster at epoch 1.
    async fn new() -> Self {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let ctx = context_on(Arc::clone(&engine));
        let key = ObjectRef::new("p-default", "shop");

        let metadata = json!({ "namespace": "p-default", "name": "shop", "uid": UID });
        let store = json!({ "metadata": metadata, "spec": { "tenant": UID, "group": 2, "epoch": 1 } });
        let ops = vec![
            Op::put(
                key.key(VIRTUAL_CLUSTER_INSTANCES),
                &json!({ "metadata": metadata, "spec": { "storeBytes": 16 << 20 } }),
                None,
            )
            .unwrap(),
            Op::put(key.key(TENANT_STORES), &store, None).unwrap(),
        ];
        ctx.objects.commit(ops).await.unwrap();
        ctx.tenants.create(UID, 1, StoreLimits::default()).await.unwrap();

        let copy = CopyCtx::from(&ctx);
        Self { engine, ctx, copy, key }
    }

    async fn put(&self, key: &str, value: impl Into<Bytes>) {
        let tenant = Access::tenant(UID);
        copy::put(&self.copy, &tenant, key.to_owned().into(), value.into())
            .await
            .unwrap();
    }

    async fn node(&self) -> Bytes {
        let value = copy::get(&self.copy, &Access::tenant(UID), NODE.as_bytes()).await;
        value.unwrap().unwrap()
    }

    /// Returns a backup of the whole store group.
    fn backup(&self) -> Vec<u8> {
        let mut file = Vec::new();
        let mut emit = |chunk: Bytes| {
            file.extend_from_slice(&chunk);
            Ok(())
        };
        let scope = Scope::Groups(vec![GroupId(2)]);
        take(self.engine.snapshot().as_ref(), Header::default(), &scope, &mut emit).unwrap();
        file
    }

    /// Returns a backup in which the node is `saved`, and then makes it `later`.
    async fn backup_and_change(&self) -> Vec<u8> {
        self.put(NODE, "saved").await;
        let file = self.backup();
        self.put(NODE, "later").await;
        file
    }

    async fn status(&self) -> RestoreStatus {
        let tenants = self.ctx.objects.api::<VirtualClusterInstance>().within("p-default");
        *tenants
            .get("shop")
            .await
            .unwrap()
            .object
            .status
            .restore
            .unwrap_or_default()
    }

    async fn store(&self) -> TenantStoreSpec {
        let stores = self.ctx.objects.api::<TenantStore>().within("p-default");
        stores.get("shop").await.unwrap().object.spec
    }

    /// Records the restore of the snapshot `monday`, which is in a lost region, in `phase`.
    async fn begin_snapshot_restore(&self, phase: RestorePhase) {
        let mut waiting = RestoreStatus {
            id: "waiting".to_owned(),
            snapshot: "monday".to_owned(),
            snapshot_region: "lost".to_owned(),
            ..RestoreStatus::default()
        };
        waiting.enter(phase, self.ctx.clock.wall());

        let request = |tenant: &mut VirtualClusterInstance| {
            tenant.status.restore = Some(Box::new(waiting.clone()));
            Ok(())
        };
        let tenants = self.ctx.objects.api().within("p-default");
        tenants.update_with("shop", request).await.unwrap();
    }

    /// Returns the message of the event about a failed restore.
    async fn failure_event(&self) -> String {
        let key = ObjectRef::new("p-default", "shop.restorefailed").key(EVENTS);
        let stored = self.ctx.objects.get_local(&key).await.unwrap().unwrap();
        serde_json::from_slice::<Event>(&stored.value).unwrap().message
    }

    async fn is_dropped(&self, restore: &RestoreStatus) -> bool {
        self.ctx
            .tenants
            .describe(&staging_id(restore))
            .await
            .unwrap()
            .is_dropped()
    }

    async fn wait_until_closed(&self, id: &str) {
        while !self.ctx.tenants.describe(id).await.unwrap().restoring {
            yield_now().await;
        }
    }

    /// Runs a new coordinator until `work` ends, and stops it wherever it is then.
    async fn with_coordinator<T>(&self, work: impl Future<Output = T>) -> T {
        let restores = restores_without_storage(&self.ctx);
        let coordinate = async {
            loop {
                if let Err(error) = job::advance(&restores, &self.ctx, &self.key).await {
                    assert!(error.is_conflict(), "{error:?}");
                }
                yield_now().await;
            }
        };
        tokio::select! {
            biased;
            result = Box::pin(work) => result,
            never = Box::pin(coordinate) => never,
        }
    }

    async fn import(&self, file: ByteStream) -> Result<String, ObjectError> {
        let importer = Importer {
            objects: self.ctx.objects.clone(),
            tenants: Arc::clone(&self.ctx.tenants),
            sealer: self.ctx.sealer.clone(),
            clock: Arc::clone(&self.ctx.clock),
            rng: Arc::clone(&self.ctx.rng),
        };
        importer
            .import(&self.key.key(VIRTUAL_CLUSTER_INSTANCES), UID, file)
            .await
    }

    async fn upload(&self, file: &[u8]) -> Result<String, ObjectError> {
        let file = stream::iter([Ok(Bytes::copy_from_slice(file))]).boxed();
        self.with_coordinator(self.import(file)).await
    }

    /// Starts an upload, and ends it without any cleanup, as the death of its server does.
    async fn interrupt_upload(&self) -> RestoreStatus {
        let (connection, closed) = tokio::sync::oneshot::channel::<()>();
        let file = stream::once(closed).map(|_| Ok(Bytes::new())).boxed();
        let begun = async {
            while self.store().await.staging.is_none() {
                yield_now().await;
            }
            self.wait_until_closed(&staging_id(&self.status().await)).await;
        };
        tokio::select! {
            result = self.import(file) => panic!("{result:?}"),
            () = self.with_coordinator(begun) => drop(connection),
        }
        self.status().await
    }

    /// Waits until the restore has ended, and checks that its staging key space is gone.
    async fn finish(&self) -> RestoreStatus {
        let ended = async {
            while self.status().await.is_active() || self.store().await.staging.is_some() {
                yield_now().await;
            }
        };
        self.with_coordinator(ended).await;

        let restore = self.status().await;
        assert!(self.is_dropped(&restore).await);
        restore
    }
}

#[tokio::test]
async fn next_coordinator_finishes_a_restore_whose_server_died_with_the_tenant_closed() {
    let fixture = Fixture::new().await;
    let file = fixture.backup_and_change().await;
    fixture.upload(&file).await.unwrap();

    fixture.with_coordinator(fixture.wait_until_closed(UID)).await;
    let interrupted = fixture.status().await;
    assert_eq!(interrupted.phase, RestorePhase::Replacing);
    assert!(!interrupted.stops_tenant());

    assert_eq!(fixture.finish().await.phase, RestorePhase::Completed);
    assert_eq!(fixture.node().await, "saved");

    let old_control_plane = Access::tenant(UID).with_epoch(1);
    let write = copy::put(&fixture.copy, &old_control_plane, NODE.into(), Bytes::new()).await;
    assert!(matches!(write, Err(StoreError::Fenced { .. })), "{write:?}");
}

#[tokio::test]
async fn data_of_many_steps_is_restored_completely() {
    let fixture = Fixture::new().await;
    let key = |number: u8| format!("/registry/configmaps/default/{number}");
    let value = |number: u8| Bytes::from(vec![number; 300 << 10]);
    for number in 0..40 {
        fixture.put(&key(number), value(number)).await;
    }
    let file = fixture.backup_and_change().await;
    fixture.put(&key(39), "changed").await;

    fixture.upload(&file).await.unwrap();
    assert_eq!(fixture.finish().await.phase, RestorePhase::Completed);

    let tenant = Access::tenant(UID);
    for number in 0..40 {
        let found = copy::get(&fixture.copy, &tenant, key(number).as_bytes()).await.unwrap();
        assert!(found == Some(value(number)), "{number}");
    }
}

#[tokio::test]
async fn write_after_the_copy_survives_the_death_of_the_coordinator() {
    let fixture = Fixture::new().await;
    let file = fixture.backup_and_change().await;
    fixture.upload(&file).await.unwrap();
    fixture.with_coordinator(fixture.wait_until_closed(UID)).await;

    // The copy ends, but the coordinator does not record that.
    let staging = Access::tenant(staging_id(&fixture.status().await));
    let tenant = Access::tenant(UID).with_epoch(fixture.store().await.epochs.current());
    let staged = fixture.ctx.tenants.describe(staging.space.tenant()).await.unwrap();
    copy::replace(&fixture.copy, &staging, &staged, &tenant, &Arc::default())
        .await
        .unwrap();
    fixture.put(NODE, "acknowledged").await;

    assert_eq!(fixture.finish().await.phase, RestorePhase::Completed);
    assert_eq!(fixture.node().await, "acknowledged");
}

#[tokio::test]
async fn lost_data_is_restored_from_the_backup_of_its_group() {
    let fixture = Fixture::new().await;
    fixture
        .ctx
        .tenants
        .create("other", 1, StoreLimits::default())
        .await
        .unwrap();
    copy::put(&fixture.copy, &Access::tenant("other"), "foreign".into(), Bytes::new())
        .await
        .unwrap();
    let file = fixture.backup_and_change().await;
    copy::close(&fixture.copy, &Access::tenant(UID)).await.unwrap();

    fixture.upload(&file).await.unwrap();
    fixture.finish().await;

    assert_eq!(fixture.node().await, "saved");
    assert_eq!(
        copy::get(&fixture.copy, &Access::tenant(UID), b"foreign").await,
        Ok(None)
    );
}

#[tokio::test]
async fn import_replaces_an_uncommitted_restore_and_reports_its_failure() {
    for phase in [RestorePhase::Verifying, RestorePhase::Stopping] {
        let fixture = Fixture::new().await;
        let file = fixture.backup_and_change().await;
        fixture.begin_snapshot_restore(phase).await;

        fixture.upload(&file).await.unwrap();
        assert!(fixture.finish().await.message.contains("not from a snapshot"));

        assert_eq!(fixture.node().await, "saved");
        assert!(fixture.failure_event().await.contains("monday was not restored"));
    }
}

#[tokio::test]
async fn failure_of_a_committed_restore_is_still_known_after_an_import() {
    let fixture = Fixture::new().await;
    let file = fixture.backup_and_change().await;

    // Its staging key space is lost.
    fixture.begin_snapshot_restore(RestorePhase::Replacing).await;
    let failed = async {
        while fixture.status().await.is_active() {
            yield_now().await;
        }
    };
    fixture.with_coordinator(failed).await;

    fixture.upload(&file).await.unwrap();
    fixture.finish().await;
    assert!(fixture.failure_event().await.contains("monday was not restored"));
}

#[tokio::test]
async fn invalid_backup_changes_nothing() {
    let fixture = Fixture::new().await;
    let file = fixture.backup_and_change().await;
    let mut flipped = file.clone();
    *flipped.last_mut().unwrap() ^= 1;

    let other = Fixture::new().await;
    copy::close(&other.copy, &Access::tenant(UID)).await.unwrap();
    let incomplete = other.backup();
    other.ctx.tenants.drop_space(UID).await.unwrap();
    let purged = other.backup();
    let empty = Fixture {
        engine: Arc::new(MemoryEngine::new()),
        ..other
    };

    for (file, problem) in [
        (&flipped[..], "damaged"),
        (&file[..file.len() - 1], "truncated"),
        (&b"something else"[..], "not a Hanse backup"),
        (&incomplete[..], "incomplete"),
        (&purged[..], "permanently deleted"),
        (&empty.backup()[..], "does not contain the key space"),
    ] {
        let error = fixture.upload(file).await.unwrap_err();
        assert!(error.to_string().contains(problem), "{problem}: {error}");

        assert_eq!(fixture.finish().await.phase, RestorePhase::Failed);
        assert_eq!(fixture.node().await, "later");
        assert_eq!(fixture.store().await.epochs.current(), 1);
    }
}

#[tokio::test]
async fn backup_from_a_busier_store_group_is_restored() {
    let busier = Fixture::new().await;
    for n in 0..100 {
        busier.put(&n.to_string(), "").await;
    }
    let file = busier.backup_and_change().await;

    let fixture = Fixture::new().await;
    fixture.upload(&file).await.unwrap();
    fixture.finish().await;

    assert_eq!(fixture.node().await, "saved");
}

#[tokio::test]
async fn backup_must_fit_the_limits_of_the_store() {
    let fixture = Fixture::new().await;
    for n in 0..32 {
        fixture.put(&n.to_string(), vec![0; 1 << 20]).await;
    }
    let file = fixture.backup_and_change().await;

    // The coordinator notices it during the upload, or right after it.
    if let Err(error) = fixture.upload(&file).await {
        assert!(error.to_string().contains("the limit is"), "{error}");
    }

    assert!(fixture.finish().await.message.contains("the limit is"));
    assert_eq!(fixture.node().await, "later");
}

#[tokio::test]
async fn interrupted_upload_can_be_repeated_at_once() {
    let fixture = Fixture::new().await;
    let file = fixture.backup_and_change().await;
    let interrupted = fixture.interrupt_upload().await;

    fixture.upload(&file).await.unwrap();
    fixture.finish().await;

    assert_eq!(fixture.node().await, "saved");
    assert!(fixture.is_dropped(&interrupted).await);
}

#[tokio::test]
async fn interrupted_upload_ends_by_itself() {
    let mut fixture = Fixture::new().await;
    fixture.put(NODE, "kept").await;
    fixture.interrupt_upload().await;

    let clock = Arc::new(ManualClock::new(fixture.ctx.clock.wall()));
    fixture.ctx.clock = Arc::clone(&clock) as _;
    let pass_time = async {
        while fixture.status().await.is_active() {
            clock.advance(IDLE_TIMEOUT / 120);
            // A commit of its own keeps the time from outrunning those of the coordinator.
            fixture.put("tick", "").await;
        }
    };
    fixture.with_coordinator(pass_time).await;

    assert!(fixture.finish().await.message.contains("interrupted"));
    assert_eq!(fixture.node().await, "kept");
}
