//! Tests of the phases of a restore, with stores in memory.

mod import;

use super::copy::{self, CopyCtx};
use super::{Restores, job};
use crate::testing::{context, files_without_storage};
use hanse_api::fleet::StoreLimits;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::restore::RestorePhase;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{ObjectRef, StepCtx};
use hanse_state::Access;
use hanse_state::objects::Op;
use hanse_telemetry::metrics::Registry;
use serde_json::json;

const STAGING: &str = "restore-1";

fn restores_without_storage(ctx: &StepCtx) -> Restores {
    Restores::new(files_without_storage(ctx), &Registry::new())
}

/// Stores the tenant cluster `shop` with a restore in `phase`, whose staging key space is [`STAGING`].
async fn begin_restore(ctx: &StepCtx, phase: &str) -> ObjectRef {
    let key = ObjectRef::new("p-default", "shop");
    let metadata = json!({ "namespace": "p-default", "name": "shop", "uid": "uid" });
    let restore =
        json!({ "id": "1", "phase": phase, "phaseStartedAt": ctx.clock.wall(), "kubernetesVersion": "1.36.0" });
    let tenant = json!({ "metadata": metadata, "status": { "restore": restore, "kubernetesVersion": "1.36.0" } });
    let staging = json!({ "id": STAGING, "committed": phase == "Replacing" });
    let store = json!({ "metadata": metadata, "spec": { "tenant": "uid", "group": 2, "staging": staging } });

    let ops = vec![
        Op::put(key.key(VIRTUAL_CLUSTER_INSTANCES), &tenant, None).unwrap(),
        Op::put(key.key(TENANT_STORES), &store, None).unwrap(),
    ];
    ctx.objects.commit(ops).await.unwrap();
    key
}

#[tokio::test]
async fn committed_restore_releases_the_tenant_if_its_group_has_lost_any_of_the_staged_data() {
    for state in ["absent", "incomplete", "dropped"] {
        let ctx = context();
        let key = begin_restore(&ctx, "Replacing").await;
        ctx.tenants.create("uid", 0, StoreLimits::default()).await.unwrap();
        if state != "absent" {
            ctx.tenants.create(STAGING, 7, StoreLimits::default()).await.unwrap();
        }
        if state == "dropped" {
            ctx.tenants.drop_space(STAGING).await.unwrap();
        }

        job::advance(&restores_without_storage(&ctx), &ctx, &key).await.unwrap();

        let tenants = ctx.objects.api::<VirtualClusterInstance>().within("p-default");
        let status = tenants.get("shop").await.unwrap().object.status;
        assert!(!status.is_held_by_restore(), "{state}");
        let restore = status.restore.unwrap();
        assert_eq!(restore.phase, RestorePhase::Failed, "{state}");
        assert!(restore.message.contains("restore a snapshot or a backup again"));
    }
}

#[tokio::test]
async fn snapshot_is_restored_into_a_tenant_cluster_whose_data_is_lost() {
    let ctx = context();
    let copy_ctx = CopyCtx::from(&ctx);
    let key = begin_restore(&ctx, "Saving").await;

    let target = Access::tenant("uid");
    ctx.tenants.create("uid", 0, StoreLimits::default()).await.unwrap();
    copy::close(&copy_ctx, &target).await.unwrap();

    ctx.tenants.create(STAGING, 7, StoreLimits::default()).await.unwrap();
    copy::put(&copy_ctx, &Access::tenant(STAGING), "key".into(), "saved".into())
        .await
        .unwrap();

    let restores = restores_without_storage(&ctx);
    job::advance(&restores, &ctx, &key).await.unwrap();
    job::advance(&restores, &ctx, &key).await.unwrap();

    assert_eq!(copy::get(&copy_ctx, &target, b"key").await, Ok(Some("saved".into())));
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
