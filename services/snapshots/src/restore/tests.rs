//! Tests of the phases of a restore, with stores in memory.

mod import;

use super::{Restores, job};
use crate::testing::{context, files_without_storage};
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::restore::RestorePhase;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{ObjectRef, StepCtx};
use hanse_state::objects::Op;
use hanse_telemetry::metrics::Registry;
use serde_json::json;

fn restores_without_storage(ctx: &StepCtx) -> Restores {
    Restores::new(files_without_storage(ctx), &Registry::new())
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
