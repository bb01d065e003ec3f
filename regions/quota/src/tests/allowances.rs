//! Quotas that are divided between the management group, with the tenant `m`, and a region, with the tenant `r`.

use super::compute::{with_controller_in, write};
use super::{NAMESPACE, World, pod};
use crate::holders::instance_ledger;
use hanse_api::access::quota::amount;
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::{
    ALLOTMENTS, ALLOWANCE_REPORTS, KindName, PROJECTS, QUOTA_ACCOUNTS, REGIONAL_REGISTRIES, TENANT_STORES,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::quantity::Quantity;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_ledger::allowances::{Allowances, fence_allotments};
use hanse_ledger::{Class, Needs, Scope};
use hanse_state::GroupId;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const AWAKE: &str = "virtualclusterinstances.active";

async fn copy(from: &Objects, to: &Objects, kind: KindName, name: &str) {
    let key = ObjectKey::new(&kind, if kind.namespaced { NAMESPACE } else { "" }, name);
    let old = to.get(&key).await.unwrap().map(|old| (old.value, old.revision));
    let op = match (old, from.get(&key).await.unwrap().map(|new| new.value)) {
        (None, Some(value)) => Op::Create { key, value },
        (Some((old, expected)), Some(value)) if old != value => Op::Update { key, value, expected },
        _ => return,
    };
    to.commit(vec![op]).await.unwrap();
}

/// Runs `test` while the registries are connected. Otherwise they are not.
async fn connected<T>(world: &World, region: &Objects, test: impl Future<Output = T>) -> T {
    let mut test = Box::pin(test);
    let clock = PauseFreeClock::shared();
    loop {
        copy(region, &world.objects, QUOTA_ACCOUNTS, "r").await;
        copy(region, &world.objects, VIRTUAL_CLUSTER_INSTANCES, "r").await;
        for name in ["compute.2.1", "instances.2.1"] {
            copy(region, &world.objects, ALLOWANCE_REPORTS, name).await;
            copy(&world.objects, region, ALLOTMENTS, name).await;
        }
        tokio::select! {
            result = &mut test => return result,
            () = clock.sleep(Duration::from_millis(10)) => {}
        }
    }
}

async fn set_awake(objects: &Objects, name: &str, is_awake: bool) -> Result<i64, String> {
    let sleep = json!({ "sleepingSince": (!is_awake).then_some("2027-01-01T00:00:00Z") });
    let store = json!({ "delegation": (name == "r").then(|| json!({ "group": 2 })) });
    let instance = json!({ "spec": { "owner": { "user": "ann" } }, "status": { "sleep": sleep, "store": store } });
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, NAMESPACE, name);
    let revision = objects.get(&key).await.unwrap().map(|old| old.revision);
    let ops = vec![Op::put(key, &instance, revision).unwrap()];
    let clock = PauseFreeClock::shared();
    crate::commit(objects, clock.as_ref(), ops)
        .await
        .map_err(|error| error.to_string())
}

async fn start(quotas: Value) -> (World, Objects) {
    let world = World::new(&[("m", "ann"), ("r", "ann")]).await;
    let region = Objects::new(Arc::clone(&world.groups[1]));
    hanse_state::key_spaces::require_ownership(world.groups[0].as_ref())
        .await
        .unwrap();
    for (name, group) in [("m", 1), ("r", 2)] {
        world
            .tenants
            .in_group(GroupId(group))
            .create(name, 0, Default::default())
            .await
            .unwrap();
        set_awake(&world.objects, name, false).await.unwrap();
    }
    let registry = json!({ "group": 2, "region": "eu", "generation": 1 });
    world.put(&REGIONAL_REGISTRIES, "2", registry).await;
    let store = json!({ "tenant": "r", "group": 2, "delegation": { "group": 2 } });
    world.put(&TENANT_STORES, "r", store).await;
    world.set_quotas(quotas).await;
    for (kind, name) in [
        (REGIONAL_REGISTRIES, "2"),
        (PROJECTS, "lab"),
        (VIRTUAL_CLUSTER_INSTANCES, "r"),
        (TENANT_STORES, "r"),
    ] {
        copy(&world.objects, &region, kind, name).await;
    }
    (world, region)
}

async fn until_usable(region: &Objects, class: Class, key: &str, expected: u64) {
    let has_it = async || {
        let allowances = Allowances::load(region, &Scope::new(class, NAMESPACE)).await.unwrap();
        allowances.own().map(|own| amount(&own.usable(), key)) == Some(Quantity::whole(expected))
    };
    eventually("the allowance", has_it).await.unwrap();
}

async fn until_nothing_is_wanted(region: &Objects) {
    let scope = Scope::new(Class::Compute, NAMESPACE);
    let has_expired = async || {
        let allowances = Allowances::load(region, &scope).await.unwrap();
        allowances.own().is_some_and(|own| own.report.wanted.is_empty())
    };
    eventually("the request to expire", has_expired).await.unwrap();
}

#[tokio::test]
async fn each_side_has_a_share_in_a_partition_and_the_whole_quota_otherwise() {
    let (world, region) = &start(json!({ "project": { "cpu": "20" }, "user": { "cpu": "8" } })).await;
    let global = world.server(&["cpu"], PauseFreeClock::shared());
    let local = global
        .with_store(Arc::clone(&world.groups[1]))
        .with_registry(region.clone());
    let test = Box::pin(async {
        connected(world, region, until_usable(region, Class::Compute, "user ann cpu", 4)).await;
        write(&local, ("r", "1"), pod("3"), 0).await.unwrap();
        let (here, there) = tokio::join!(
            write(&local, ("r", "2"), pod("2"), 0),
            write(&global, ("m", "1"), pod("5"), 0)
        );
        for error in [here.unwrap_err(), there.unwrap_err()] {
            assert!(error.contains("set aside for other regions"), "{error}");
        }

        // The region's request outlives its write by some seconds, and would be served first, as the smaller one.
        until_nothing_is_wanted(region).await;
        connected(world, region, async {
            write(&global, ("m", "1"), pod("5"), 0).await.unwrap();
            let error = write(&local, ("r", "2"), pod("1"), 0).await.unwrap_err();
            assert!(error.contains("user ann, requested: cpu=1, used: cpu=8"), "{error}");
            world.delete_pod("m", "1").await;
            let fits = async || write(&local, ("r", "2"), pod("5"), 0).await.is_ok();
            eventually("the whole quota", fits).await.unwrap();
        })
        .await;
    });
    with_controller_in(world, &world.objects, with_controller_in(world, region, test)).await;
}

#[tokio::test]
async fn region_wakes_a_tenant_on_its_own_and_keeps_its_allowance_until_it_is_written_off() {
    let (world, region) = &start(json!({ "project": { AWAKE: "1" } })).await;
    let test = Box::pin(async {
        connected(world, region, until_usable(region, Class::Instances, AWAKE, 1)).await;
        set_awake(region, "r", true).await.unwrap();
        let error = set_awake(&world.objects, "m", true).await.unwrap_err();
        assert!(error.contains("set aside for other regions"), "{error}");
        let status = crate::project_status(&world.objects, "lab", &Default::default()).await;
        let expected = json!([{ "region": "eu", "scope": "project", "resource": AWAKE, "amount": "1", "used": "0" }]);
        assert_eq!(json!(status.unwrap().allowances), expected);
        world
            .put(&REGIONAL_REGISTRIES, "2", json!({ "group": 2, "generation": 2 }))
            .await;
        set_awake(&world.objects, "m", true).await.unwrap();
    });
    with_controller_in(world, &world.objects, with_controller_in(world, region, test)).await;
}

/// Returns the write that applies a merge patch to the tenant cluster `r`.
async fn patched(objects: &Objects, patch: &Value) -> Vec<Op> {
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, NAMESPACE, "r");
    let old = objects.get(&key).await.unwrap().unwrap();
    let mut object: Value = serde_json::from_slice(&old.value).unwrap();
    hanse_api::json::merge(&mut object, patch);
    vec![Op::put(key, &object, Some(old.revision)).unwrap()]
}

async fn change_spec(objects: &Objects, spec: &Value) -> Result<i64, ObjectError> {
    let ops = patched(objects, &json!({ "spec": spec })).await;
    let clock = PauseFreeClock::shared();
    crate::commit(objects, clock.as_ref(), ops).await
}

#[tokio::test]
async fn new_owner_or_template_is_checked_against_growth_that_the_region_has_not_reported() {
    let of_template = format!("{AWAKE}.template=big");
    for (quotas, spec) in [
        (json!({ "user": { AWAKE: "0" } }), json!({ "owner": { "user": "bob" } })),
        (
            json!({ "project": { of_template: "0" } }),
            json!({ "templateRef": { "name": "big" } }),
        ),
    ] {
        let (world, _) = &start(quotas).await;
        let objects = &world.objects;
        let returns_awake = async {
            let stores = objects.api::<TenantStore>().within(NAMESPACE);
            let is_recalled = async || stores.get("r").await.unwrap().spec.undelegated_until.is_some();
            eventually("the recall", is_recalled).await.unwrap();
            objects
                .commit(patched(objects, &json!({ "status": null })).await)
                .await
                .unwrap();
            world.put(&TENANT_STORES, "r", json!({ "tenant": "r" })).await;
        };
        let (first, ()) = tokio::join!(Box::pin(change_spec(objects, &spec)), returns_awake);
        first.unwrap_err();
        let error = change_spec(objects, &spec).await.unwrap_err().to_string();
        assert!(error.contains("exceeded quota"), "{error}");
    }
}

#[tokio::test]
async fn owner_in_a_region_that_is_cut_off_can_be_removed_but_not_replaced() {
    let (world, _) = &start(json!({ "user": { AWAKE: "1" } })).await;
    let objects = &world.objects;
    let bob = json!({ "owner": { "user": "bob" } });
    let cut_off = json!({ "status": { "store": { "cutOffSince": "2027-01-01T00:00:00Z" } } });
    objects.commit(patched(objects, &cut_off).await).await.unwrap();
    let error = change_spec(objects, &bob).await.unwrap_err().to_string();
    assert!(error.contains("its region is cut off"), "{error}");
    change_spec(objects, &json!({ "owner": null })).await.unwrap();
}

#[tokio::test]
async fn place_of_a_template_is_not_freed_while_the_region_can_keep_its_pools() {
    let (world, _) = &start(json!({ "project": { AWAKE: "1", "virtualclusterinstances.template=big": "1" } })).await;
    let cut_off = json!({
        "spec": { "templateRef": { "name": "big" } },
        "status": { "store": { "cutOffSince": "2027-01-01T00:00:00Z" } },
    });
    let objects = &world.objects;
    objects.commit(patched(objects, &cut_off).await).await.unwrap();
    for template in [json!({ "name": "small" }), json!(null)] {
        let error = change_spec(objects, &json!({ "templateRef": template }))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("its region is cut off"), "{error}");
    }
}

#[tokio::test]
async fn allotment_from_before_a_take_back_does_not_commit_after_it() {
    let (world, region) = &start(json!({ "project": { AWAKE: "1" } })).await;
    let objects = &world.objects;
    let quotas = crate::project_quotas(objects, NAMESPACE).await.unwrap();
    let plan = async |side: &Objects| {
        let revision = side.revision().await.unwrap();
        let ledger = instance_ledger(side, NAMESPACE, revision, &quotas).await.unwrap();
        ledger.rebalance(&Needs::default(), Default::default()).unwrap()
    };
    region.commit(plan(region).await).await.unwrap();
    copy(region, objects, ALLOWANCE_REPORTS, "instances.2.1").await;
    let delayed = plan(objects).await;
    objects.commit(vec![fence_allotments()]).await.unwrap();
    let error = objects.commit(delayed).await.unwrap_err();
    assert!(matches!(error, ObjectError::PreconditionFailed { .. }), "{error}");
    objects.commit(plan(objects).await).await.unwrap();
}

#[tokio::test]
async fn new_owner_leaves_the_copy_of_a_regional_account_unchanged() {
    let (world, _) = &start(json!({ "project": { "cpu": "1" } })).await;
    let account = json!({ "tenant": "r", "owner": { "user": "ann" } });
    world.put(&QUOTA_ACCOUNTS, "r", account).await;
    let key = ObjectKey::new(&QUOTA_ACCOUNTS, NAMESPACE, "r");
    let before = world.objects.get(&key).await.unwrap();

    let bob = json!({ "owner": { "user": "bob" } });
    change_spec(&world.objects, &bob).await.unwrap();

    assert_eq!(world.objects.get(&key).await.unwrap(), before);
}
