//! Bills for known histories.

use super::{START, World, claim, condition, coordinator, quantity, tenant};
use crate::Visibility;
use crate::calendar::{DAY, HOUR, Resolution, timestamp};
use crate::storage::View;
use hanse_api::kinds::{
    NODE_CLAIMS, PRICE_LISTS, PROJECTS, REGION_LEASES, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES as TENANTS,
};
use hanse_api::services::cost::MeteredResource::{ControlPlane, Gpu, Node};
use hanse_controller::{Reconciler, Scope, StepError};
use hanse_state::Access;
use hanse_state::objects::Conflict;
use serde_json::{Value, json};

#[tokio::test]
async fn everything_that_happens_without_a_coordinator_is_billed_at_its_time() {
    let world = World::new().await;
    let mut dev = tenant("dev", START);
    let mut node = claim(START);
    world.set(TENANTS, "dev", &dev).await;
    world.set(NODE_CLAIMS, "node", &node).await;
    world.go_to(HOUR).await;
    dev["spec"]["owner"] = json!({ "team": "ml" });
    world.set(TENANTS, "dev", &dev).await;
    let prices = json!({ "controlPlaneHour": "1", "gpuHour": { "H100": "0.5" } });
    world
        .set(
            PRICE_LISTS,
            "default",
            &json!({ "metadata": { "name": "default" }, "spec": prices }),
        )
        .await;
    world.go_to(2 * HOUR).await;
    dev["status"]["sleep"] = json!({ "sleepingSince": timestamp(START + 2 * HOUR) });
    world.set(TENANTS, "dev", &dev).await;
    node["status"]["release"] = json!({ "reason": "TenantAsleep" });
    node["status"]["conditions"] = json!([
        condition("Launched", START),
        condition("InstanceTerminating", START + 2 * HOUR)
    ]);
    world.set(NODE_CLAIMS, "node", &node).await;
    world.set(NODE_CLAIMS, "node", &Value::Null).await;
    dev["status"]["sleep"] = json!({ "lastWake": { "time": timestamp(START + 4 * HOUR) } });
    world.set(TENANTS, "dev", &dev).await;
    dev["metadata"]["deletionTimestamp"] = json!(timestamp(START + 5 * HOUR));
    world.set(TENANTS, "dev", &dev).await;
    world.set(TENANTS, "dev", &Value::Null).await;

    let bill = world.bill(9 * HOUR).await;
    let rows = Vec::from_iter(
        bill.rows
            .iter()
            .map(|row| (row.account.owner.as_str(), row.usage.cost_micros)),
    );
    assert_eq!(rows, [("team:ml", 42_000_000), ("user:ann", 36_100_000)]);
    assert_eq!(
        [ControlPlane, Node, Gpu].map(|resource| quantity(&bill.total, resource)),
        [10_800, 7200, 57_600]
    );
    assert_eq!(
        (bill.total.sleep_seconds, bill.total.savings_micros),
        (7200, 82_000_000)
    );
    assert!(bill.warnings.is_empty());
}

#[tokio::test]
async fn standby_is_billed_as_a_second_control_plane_and_saved_by_sleep() {
    let world = World::new().await;
    let mut dev = tenant("dev", START);
    world.set(TENANTS, "dev", &dev).await;

    world.go_to(HOUR).await;
    dev["status"]["placement"] = json!({ "standby": { "cluster": "us" } });
    world.set(TENANTS, "dev", &dev).await;

    world.go_to(2 * HOUR).await;
    dev["status"]["placement"] = json!({});
    dev["status"]["sleep"] = json!({ "sleepingSince": timestamp(START + 2 * HOUR) });
    world.set(TENANTS, "dev", &dev).await;

    let total = world.bill(3 * HOUR).await.total;
    assert_eq!(quantity(&total, ControlPlane), 3 * 3600);
    assert_eq!((total.cost_micros, total.savings_micros), (300_000, 200_000));
}

#[tokio::test]
async fn pods_on_shared_nodes_are_billed_until_their_host_has_stopped_them() {
    for (kind, control_plane) in [(TENANTS, 300), (SPACE_INSTANCES, 0)] {
        let world = World::new().await;
        let mut dev = tenant("dev", START);
        dev["status"]["hostRequests"] = json!({ "gpus": "2" });
        world.set(kind, "dev", &dev).await;
        world.bill(100).await;
        dev["status"]["sleep"] = json!({ "sleepingSince": timestamp(START + 200) });
        world.go_to(200).await;
        world.set(kind, "dev", &dev).await;
        world.bill(300).await;
        dev["status"]["hostRequests"] = json!({});
        world.set(kind, "dev", &dev).await;
        let total = world.bill(HOUR).await.total;
        assert_eq!(
            [ControlPlane, Gpu].map(|resource| quantity(&total, resource)),
            [control_plane, 600]
        );
    }
}

#[tokio::test]
async fn machine_is_billed_from_the_providers_call_until_it_is_gone() {
    let world = World::new().await;
    let mut node = claim(START);
    world.set(TENANTS, "dev", &tenant("dev", START)).await;
    world.set(NODE_CLAIMS, "node", &node).await;
    world.go_to(60).await;
    world.set(TENANTS, "dev", &Value::Null).await;
    world.set(PROJECTS, "lab", &Value::Null).await;
    node["metadata"]["deletionTimestamp"] = json!(timestamp(START + 60));
    node["status"]["conditions"] = json!([condition("InstanceTerminating", START + 60)]);
    world.set(NODE_CLAIMS, "node", &node).await;
    world.go_to(HOUR).await;
    world.set(NODE_CLAIMS, "node", &Value::Null).await;
    let bill = world.bill(2 * HOUR).await;
    assert_eq!(
        (bill.rows.len(), bill.rows[0].account.project_uid.as_str()),
        (1, "first")
    );
    assert_eq!(
        [Node, Gpu].map(|resource| quantity(&bill.total, resource)),
        [3600, 28_800]
    );
}

#[tokio::test]
async fn briefest_usage_is_billed_and_hidden_from_a_later_project_of_the_same_name() {
    let world = World::new().await;
    world.set(TENANTS, "dev", &tenant("dev", START)).await;
    world.set(NODE_CLAIMS, "node", &claim(START)).await;
    for (kind, name) in [(NODE_CLAIMS, "node"), (TENANTS, "dev"), (PROJECTS, "lab")] {
        world.set(kind, name, &Value::Null).await;
    }
    world
        .set(PROJECTS, "lab", &json!({ "metadata": { "uid": "second" } }))
        .await;
    world.set(TENANTS, "new", &tenant("new", START)).await;
    assert_eq!(world.bill(60).await.rows.len(), 2);
    for (uid, expected) in [("first", [1, 1]), ("second", [60, 0])] {
        let bill = world
            .report(&Visibility::Projects([("lab".into(), uid.into())].into()))
            .await;
        assert_eq!(
            [ControlPlane, Node].map(|resource| quantity(&bill.total, resource)),
            expected
        );
    }
}

#[tokio::test]
async fn coordinators_that_die_after_each_transaction_bill_exactly_once() {
    let world = World::new().await;
    for name in (0..200).map(|i| format!("t{i}")) {
        world.set(TENANTS, &name, &tenant(&name, START)).await;
    }
    world.go_to(HOUR).await;
    let prices = json!({ "metadata": { "name": "default" }, "spec": { "controlPlaneHour": "1" } });
    world.set(PRICE_LISTS, "default", &prices).await;
    // The second round includes a rollup.
    for hours in [2, 120] {
        world.go_to(hours * HOUR).await;
        for _ in 0..20 {
            let store = world.ctx.objects.store();
            let coordinator = coordinator();
            let before = store.revision();
            let committed = async {
                while store.revision() == before {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                biased;
                () = committed => {}
                result = coordinator.step(&world.ctx, &()) => assert!(result.err().is_none_or(|e| e.is_conflict())),
            }
        }
        let total = world.bill(hours * HOUR).await.total;
        assert_eq!(total.cost_micros, 200 * (hours.unsigned_abs() * 1_000_000 - 900_000));
    }
}

#[tokio::test]
async fn coordinator_with_an_old_cursor_or_lease_writes_nothing() {
    let world = World::new().await;
    let old = coordinator();
    old.step(&world.ctx, &()).await.unwrap();
    world.set(TENANTS, "dev", &tenant("dev", START)).await;
    world.set(TENANTS, "dev", &Value::Null).await;
    let bill = world.bill(60).await;
    assert!(matches!(old.step(&world.ctx, &()).await, Err(StepError::Conflict(_))));
    world.set(REGION_LEASES, Scope::Fleet.lease_name(), &json!({})).await;
    assert!(matches!(old.step(&world.ctx, &()).await, Err(StepError::Fenced(_))));
    assert_eq!(world.report(&Visibility::All).await, bill);
}

#[tokio::test]
async fn compacted_history_is_estimated_from_timestamps_and_reported() {
    let world = World::new().await;
    let mut dev = tenant("dev", START);
    world.set(TENANTS, "dev", &dev).await;
    world.set(TENANTS, "gone", &tenant("gone", START)).await;
    world.bill(100).await;
    dev["status"]["sleep"] = json!({ "sleepingSince": timestamp(START + 400) });
    world.set(TENANTS, "dev", &dev).await;
    world.set(TENANTS, "gone", &Value::Null).await;
    let store = world.ctx.objects.store();
    store.compact(&Access::registry(), store.revision()).await.unwrap();
    let bill = world.bill(1000).await;
    assert_eq!(
        (quantity(&bill.total, ControlPlane), bill.total.sleep_seconds),
        (500, 600)
    );
    assert!(bill.warnings[0].contains("from 2026-01-01T00:01:40Z"), "{bill:?}");
}

#[tokio::test]
async fn records_are_rolled_up_without_loss_and_then_expire() {
    let world = World::new().await;
    let partitions = async || {
        View::latest(&world.ctx.objects)
            .await
            .unwrap()
            .partitions()
            .await
            .unwrap()
    };
    world.set(TENANTS, "dev", &tenant("dev", START)).await;
    world.go_to(DAY).await;
    world.set(TENANTS, "dev", &Value::Null).await;
    for (days, resolution) in [(3, Resolution::Hour), (4, Resolution::Day), (126, Resolution::Month)] {
        assert_eq!(world.bill(days * DAY).await.total.cost_micros, 2_400_000);
        assert_eq!(partitions().await, [resolution.partition(START)]);
    }
    world.go_to(1100 * DAY).await;
    world.meter().await;
    assert!(partitions().await.is_empty());
}

#[tokio::test]
async fn padded_owner_does_not_enlarge_records() {
    let world = World::new().await;
    let mut dev = tenant("dev", START);
    dev["spec"]["owner"] = json!({ "user": "a".repeat(100_000), "padding": "b".repeat(100_000) });
    world.set(TENANTS, "dev", &dev).await;
    assert_eq!(
        world.bill(60).await.rows[0].account.owner,
        format!("user:{}", "a".repeat(253))
    );
}

#[tokio::test]
async fn currencies_are_never_added_together() {
    let world = World::new().await;
    world.set(TENANTS, "dev", &tenant("dev", START)).await;
    world.go_to(HOUR).await;
    let prices = json!({ "metadata": { "name": "default" }, "spec": { "currency": "EUR" } });
    world.set(PRICE_LISTS, "default", &prices).await;
    let bill = world.bill(3 * HOUR).await;
    assert_eq!((bill.currency.as_str(), bill.total.cost_micros), ("EUR", 200_000));
    assert!(bill.warnings[0].contains("USD"));
}
