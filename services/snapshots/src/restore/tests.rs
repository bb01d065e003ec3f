//! Tests of the phases of a restore, with stores in memory.

use super::{Restores, job};
use crate::files::{Files, Sources};
use async_trait::async_trait;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::restore::RestorePhase;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{Fence, ObjectRef, Scope, StepCtx};
use hanse_runtime::clock::testing::PauseFreeClock;
use hanse_runtime::http_client::{Guard, OutboundConfig};
use hanse_runtime::metrics::Registry;
use hanse_runtime::rng::SystemRng;
use hanse_runtime::seal::Sealer;
use hanse_runtime::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{Objects, Op};
use hanse_state::{GroupId, LocalKeySpaces, LocalStore, LocalStoreDeps, StoreError};
use hanse_storage::{ByteStream, StorageDeps, Storages};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

struct NoSources;

#[async_trait]
impl Sources for NoSources {
    async fn backup(&self, _tenant: &str) -> Result<ByteStream, StoreError> {
        Err(StoreError::NoLeader)
    }

    async fn project_secret(&self, _namespace: &str, _name: &str) -> ApiResult<Option<BTreeMap<String, String>>> {
        Ok(None)
    }
}

/// Returns the context of a fleet coordinator whose tenants are in the empty store group 2.
fn context() -> StepCtx {
    let deps = LocalStoreDeps {
        writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
        clock: PauseFreeClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    StepCtx {
        objects: Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps.clone()).unwrap()),
        tenants: LocalKeySpaces::shared(LocalStore::open(GroupId(2), deps.clone()).unwrap()),
        sealer: Sealer::from_key(&[1; 32]).unwrap(),
        fence: Fence {
            scope: Scope::Fleet,
            token: 0,
        },
        clock: deps.clock,
        rng: deps.rng,
    }
}

fn restores_without_storage(ctx: &StepCtx) -> Restores {
    let deps = StorageDeps {
        sealer: ctx.sealer.clone(),
        clock: Arc::clone(&ctx.clock),
        rng: Arc::clone(&ctx.rng),
        supervisor: Supervisor::default(),
    };
    let guard = Guard::new(OutboundConfig::default(), Arc::clone(&ctx.clock));
    let files = Files {
        region: "eu".to_owned(),
        storages: Storages::new(None, guard, deps),
        sources: Arc::new(NoSources),
    };
    Restores::new(files, &Registry::new())
}

#[tokio::test]
async fn committed_restore_releases_the_tenant_if_its_group_has_lost_the_staged_data() {
    let ctx = context();
    let key = ObjectRef::new("p-default", "shop");
    let metadata = json!({ "namespace": "p-default", "name": "shop", "uid": "uid" });
    let tenant = json!({ "metadata": metadata, "status": { "restore": { "id": "1", "phase": "Replacing" } } });
    let staging = json!({ "id": "restore-1", "committed": true });
    let store = json!({ "metadata": metadata, "spec": { "tenant": "uid", "group": 2, "staging": staging } });
    let ops = vec![
        Op::put(key.key(VIRTUAL_CLUSTER_INSTANCES), &tenant, None).unwrap(),
        Op::put(key.key(TENANT_STORES), &store, None).unwrap(),
    ];
    ctx.objects.commit(ops).await.unwrap();

    job::advance(&restores_without_storage(&ctx), &ctx, &key).await.unwrap();

    let tenants = ctx.objects.api::<VirtualClusterInstance>().within("p-default");
    let status = tenants.get("shop").await.unwrap().object.status;
    assert!(!status.is_held_by_restore());
    let restore = status.restore.unwrap();
    assert_eq!(restore.phase, RestorePhase::Failed);
    assert!(restore.message.contains("restore a snapshot or a backup again"));
}

#[tokio::test]
async fn waiting_restore_ends_at_its_deadline_without_storage_host_or_store_group() {
    for (phase, remedy) in [
        ("Verifying", "check its storage"),
        ("Stopping", "its agent is connected"),
        ("Saving", "--skip-safety-snapshot"),
    ] {
        let ctx = context();
        let key = ObjectRef::new("p-default", "shop");
        let metadata = json!({ "namespace": "p-default", "name": "shop", "uid": "uid" });
        let restore = json!({ "id": "1", "phase": phase, "phaseStartedAt": "1970-01-01T00:00:00Z" });
        let tenant = json!({ "metadata": metadata, "status": { "restore": restore } });
        let staging = json!({ "id": "restore-1" });
        let store = json!({ "metadata": metadata, "spec": { "tenant": "uid", "group": 3, "staging": staging } });
        let ops = vec![
            Op::put(key.key(VIRTUAL_CLUSTER_INSTANCES), &tenant, None).unwrap(),
            Op::put(key.key(TENANT_STORES), &store, None).unwrap(),
        ];
        ctx.objects.commit(ops).await.unwrap();

        job::advance(&restores_without_storage(&ctx), &ctx, &key).await.unwrap();

        let tenants = ctx.objects.api::<VirtualClusterInstance>().within("p-default");
        let status = tenants.get("shop").await.unwrap().object.status;
        assert!(!status.is_held_by_restore(), "{phase}");
        let message = status.restore.unwrap().message;
        assert!(
            message.contains(remedy) && message.ends_with("data is unchanged"),
            "{message}"
        );
    }
}
