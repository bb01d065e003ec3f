//! Tests of store groups in the simulation. They play the part of the gateway, and of the servers that found groups.

use std::sync::Arc;
use std::time::Duration;

use hanse_api::fleet::store_group::IDS_NAME;
use hanse_api::fleet::{StoreGroupIds, StoreStatus, TenantStore};
use hanse_api::kinds::{EVENTS, PROJECTS, RETAINED_STORES, STORE_GROUPS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_controller::ObjectRef;
use hanse_state::key_spaces::require_ownership;
use hanse_state::migration::{Migration, Progress};
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::pb::command::{ChangeSpace, Ownership, Step, change_space::Action};
use hanse_state::pb::command::{RestoreBegin, RestoreEnd, RestoreSpace, restore_space};
use hanse_state::{Access, GroupId, KeySpaces};
use serde_json::{Value, json};

use crate::testing::simulation::Simulation;
use crate::testing::tenant_ref;
use hanse_fakes::LinkState;

/// IDs of the groups `eu`, `us` and `eu-local`.
const EU: u32 = 3;
const US: u32 = 4;
const LOCAL: u32 = 5;

fn group(name: &str) -> ObjectKey {
    ObjectRef::cluster_scoped(name).key(STORE_GROUPS)
}

/// Upgrades an installation that has the tenant cluster `shop` in `eu`, and adds the regional group `eu-local`.
async fn upgraded() -> Simulation {
    let mut sim = Simulation::new().await;
    sim.open_store_groups();
    for region in ["ap", "eu", "us"] {
        sim.start(region).await;
        sim.cluster_online(region);
    }
    sim.create_vci("shop", Some("eu")).await;
    sim.run_until_quiet().await;
    sim.put_job("shop", true).await;
    require_ownership(sim.tenant_store().as_ref()).await.unwrap();
    sim.run_until_quiet().await;
    let local = json!({ "metadata": { "name": "eu-local" }, "spec": { "region": "eu", "voters": ["eu-1"] } });
    let create = Op::put(group("eu-local"), &local, None).unwrap();
    sim.objects.commit(vec![create]).await.unwrap();
    sim.run_until_quiet().await;
    assert_stored(&sim, "shop", 1, "tenants").await;
    for name in ["ap", "eu", "us", "eu-local"] {
        sim.edit(group(name), |g| g["status"]["established"] = true.into())
            .await;
    }
    sim.run_until_quiet().await;
    assert_stored(&sim, "shop", EU, "eu").await;
    sim
}

/// Checks that the group with this ID and name is the only one that has a tenant cluster's key space.
async fn assert_stored(sim: &Simulation, tenant: &str, id: u32, name: &str) -> StoreStatus {
    let store = sim.store(tenant).await.unwrap().spec;
    let status = *sim.vci(tenant).await.unwrap().status.store;
    assert_eq!((store.group_id(), status.group.as_str()), (id, name), "{status:?}");
    assert!(store.migration.is_none() && status.migration.is_none(), "{status:?}");
    let all = sim.key_spaces(Arc::clone(sim.tenant_store()));
    for other in 1..=LOCAL {
        let state = all.in_group(GroupId(other)).describe(&store.tenant).await.unwrap();
        match state.ownership() {
            Ownership::Absent | Ownership::Moved => assert_ne!(other, id),
            ownership => assert_eq!(
                (other, ownership, state.fence),
                (id, Ownership::Active, store.epochs.current())
            ),
        }
    }
    status
}

async fn request(sim: &Simulation, field: &str, value: &str) {
    let set = |tenant: &mut Value| tenant["status"]["store"]["migration"][field] = value.into();
    sim.edit(tenant_ref("shop").key(VIRTUAL_CLUSTER_INSTANCES), set).await;
}

/// Sets the link of `eu-local`, and lets time pass.
async fn set_local(sim: &Simulation, link: LinkState, seconds: u64) {
    sim.groups[3].set(link);
    sim.advance(Duration::from_secs(seconds)).await;
}

#[tokio::test]
async fn data_stays_in_its_group_through_a_failover_and_after_a_request() {
    let mut sim = upgraded().await;
    request(&sim, "target", "tenants").await;
    set_local(&sim, LinkState::Partitioned, 10).await;
    sim.create_vci("web", Some("us")).await;
    sim.run_until_quiet().await;
    sim.cluster_offline("us");
    sim.advance(Duration::from_secs(30)).await;
    assert_eq!(sim.store("web").await.unwrap().spec.cluster, "ap");
    set_local(&sim, LinkState::Open, 1).await;
    assert_stored(&sim, "web", US, "us").await;
    assert_stored(&sim, "shop", 1, "tenants").await;
}

#[tokio::test]
async fn migration_can_be_aborted_and_is_finished_by_another_server() {
    let mut sim = upgraded().await;
    request(&sim, "target", "eu-local").await;
    set_local(&sim, LinkState::Partitioned, 2).await;
    request(&sim, "phase", "Aborting").await;
    set_local(&sim, LinkState::Open, 5).await;
    assert!(assert_stored(&sim, "shop", EU, "eu").await.failed_at.is_some());

    request(&sim, "target", "eu-local").await;
    set_local(&sim, LinkState::Partitioned, 2).await;
    sim.kill("eu");
    set_local(&sim, LinkState::Open, 60).await;
    assert_eq!(assert_stored(&sim, "shop", LOCAL, "eu-local").await.error, "");
    sim.cluster_offline("eu");
    sim.advance(Duration::from_secs(60)).await;
    assert_eq!(sim.store("shop").await.unwrap().spec.cluster, "eu");
}

#[tokio::test]
async fn large_event_of_a_user_does_not_keep_a_move_from_ending() {
    let sim = upgraded().await;
    let key = ObjectKey::new(&EVENTS, "p-default", "shop.storemoved");
    let labels = json!({ "padding": "x".repeat(1_400_000) });
    sim.edit(key, |event| event["metadata"]["labels"] = labels).await;

    let grow_and_request = |tenant: &mut Value| {
        tenant["metadata"]["annotations"]["padding"] = "x".repeat(200_000).into();
        tenant["status"]["store"]["migration"]["target"] = "eu-local".into();
    };
    sim.edit(tenant_ref("shop").key(VIRTUAL_CLUSTER_INSTANCES), grow_and_request)
        .await;
    sim.advance(Duration::from_secs(5)).await;
    sim.run_until_quiet().await;
    assert_stored(&sim, "shop", LOCAL, "eu-local").await;
}

/// Returns the key spaces of a group, which the test reaches even while the servers do not.
fn unlinked(sim: &Simulation, id: u32) -> Arc<dyn KeySpaces> {
    hanse_state::LocalKeySpaces::shared(sim.groups[id as usize - 2].inner())
}

/// Begins a move from the group `source` to `target`, which has this name, and which fails during the copy. Returns the
/// ID of the key space.
async fn lose_target_in_the_copy(sim: &Simulation, source: u32, target: u32, name: &str) -> String {
    sim.groups[target as usize - 2].set(LinkState::Partitioned);
    request(sim, "target", name).await;
    sim.advance(Duration::from_secs(15)).await;

    let store = sim.store("shop").await.unwrap().spec;
    let step = |action| ChangeSpace {
        number: store.migration.unwrap().number,
        action: Some(action),
    };
    let source = unlinked(sim, source);
    let pinned = source.change_space(&store.tenant, step(Action::Pin(Step {}))).await;
    let target = unlinked(sim, target);
    let prepared = target.change_space(&store.tenant, step(Action::Prepare(pinned.unwrap())));
    assert_eq!(prepared.await.unwrap().ownership(), Ownership::Importing);
    store.tenant
}

#[tokio::test]
async fn move_is_aborted_without_its_target_and_the_tenant_is_free_at_once() {
    let mut sim = upgraded().await;
    request(&sim, "target", "eu-local").await;
    sim.advance(Duration::from_secs(5)).await;
    sim.start_registry("eu", LOCAL);
    let is_autonomous = async || sim.vci("shop").await.unwrap().status.store.autonomous;
    sim.advance(Duration::from_secs(20)).await;
    assert!(is_autonomous().await);

    let tenant = lose_target_in_the_copy(&sim, LOCAL, US, "us").await;
    assert!(!is_autonomous().await);
    request(&sim, "phase", "Aborting").await;
    sim.advance(Duration::from_secs(20)).await;
    assert_eq!(sim.store("shop").await.unwrap().spec.migration, None);
    assert!(is_autonomous().await);

    request(&sim, "target", "eu").await;
    sim.advance(Duration::from_secs(20)).await;
    let leftover = unlinked(&sim, US).describe(&tenant).await.unwrap();
    assert_eq!(leftover.ownership(), Ownership::Importing);
    sim.groups[2].set(LinkState::Open);
    sim.advance(Duration::from_secs(20)).await;
    assert_stored(&sim, "shop", EU, "eu").await;
}

#[tokio::test]
async fn deletion_does_not_wait_for_the_target_and_its_copy_is_erased_later() {
    let sim = upgraded().await;
    let tenant = lose_target_in_the_copy(&sim, EU, LOCAL, "eu-local").await;
    sim.delete_vci("shop").await;
    sim.advance(Duration::from_secs(20)).await;
    assert!(sim.store("shop").await.is_none());

    set_local(&sim, LinkState::Open, 20).await;
    let leftover = unlinked(&sim, LOCAL).describe(&tenant).await.unwrap();
    assert_eq!(leftover.ownership(), Ownership::Moved);
}

/// Activates the target of a move to `eu-local`, which the servers cannot reach. Returns the ID of the key space.
async fn lose_target_after_the_activation(sim: &Simulation) -> String {
    let tenant = lose_target_in_the_copy(sim, EU, LOCAL, "eu-local").await;
    let number = sim.store("shop").await.unwrap().spec.migration.unwrap().number;
    let source = unlinked(sim, EU);
    let target = unlinked(sim, LOCAL);
    let migration = Migration::new(&*source, &*target, &tenant, number);
    while migration.step().await.unwrap() != Progress::Activated {}
    tenant
}

/// Changes the `TenantStore` as the write-off of the region of `eu-local` does.
async fn write_off(sim: &Simulation) {
    let stores = sim.objects.api::<TenantStore>().within("p-default");
    let mut store = stores.get("shop").await.unwrap();
    store.spec.abandon_migration(crate::testing::START);
    sim.objects.commit(vec![store.update().unwrap()]).await.unwrap();
    sim.advance(Duration::from_secs(5)).await;
}

async fn abandoned_copies(sim: &Simulation) -> usize {
    let ids = sim.objects.api::<StoreGroupIds>().get(IDS_NAME).await.unwrap();
    ids.spec.abandoned.len()
}

#[tokio::test]
async fn write_off_reopens_the_source_and_the_target_erases_its_active_copy_when_it_returns() {
    let sim = upgraded().await;
    for _ in 0..2 {
        let tenant = lose_target_after_the_activation(&sim).await;
        request(&sim, "phase", "Aborting").await;
        sim.advance(Duration::from_secs(20)).await;
        let sealed = unlinked(&sim, EU).describe(&tenant).await.unwrap();
        assert_eq!(sealed.ownership(), Ownership::Sealed);

        write_off(&sim).await;
        let store = sim.store("shop").await.unwrap().spec;
        assert_eq!(Vec::from_iter(store.group_ids()), [EU]);
        let source = unlinked(&sim, EU).describe(&tenant).await.unwrap();
        assert_eq!(source.ownership(), Ownership::Active);
        assert_eq!(source.live_keys, sealed.live_keys);
        assert!(source.fence > sealed.fence);
        let stale = unlinked(&sim, LOCAL).describe(&tenant).await.unwrap();
        assert!(source.migration() > stale.migration());

        set_local(&sim, LinkState::Open, 20).await;
        assert_stored(&sim, "shop", EU, "eu").await;
        assert_eq!(abandoned_copies(&sim).await, 0);
    }

    request(&sim, "target", "eu-local").await;
    sim.advance(Duration::from_secs(20)).await;
    assert_stored(&sim, "shop", LOCAL, "eu-local").await;
}

#[tokio::test]
async fn abandoned_copy_is_erased_after_its_tenant_is_gone() {
    let sim = upgraded().await;
    let tenant = lose_target_after_the_activation(&sim).await;
    write_off(&sim).await;
    sim.delete_vci("shop").await;
    sim.advance(Duration::from_secs(20)).await;
    assert!(sim.store("shop").await.is_none());

    set_local(&sim, LinkState::Open, 20).await;
    let copy = unlinked(&sim, LOCAL).describe(&tenant).await.unwrap();
    assert_eq!(copy.ownership(), Ownership::Moved);
}

#[tokio::test]
async fn write_off_keeps_the_only_copy_if_the_source_has_erased_its_own() {
    let sim = upgraded().await;
    let tenant = lose_target_after_the_activation(&sim).await;
    let number = sim.store("shop").await.unwrap().spec.migration.unwrap().number;
    let source = unlinked(&sim, EU);
    let target = unlinked(&sim, LOCAL);
    Migration::new(&*source, &*target, &tenant, number)
        .finish()
        .await
        .unwrap();

    write_off(&sim).await;
    set_local(&sim, LinkState::Open, 20).await;
    let store = sim.store("shop").await.unwrap().spec;
    assert_eq!((store.group_id(), store.migration), (LOCAL, None));
    assert_eq!(target.describe(&tenant).await.unwrap().ownership(), Ownership::Active);
}

/// Completes a move to `eu-local` whose source fails after the activation, and stays down. Returns the ID of the key
/// space.
async fn lose_source_after_the_activation(sim: &Simulation) -> String {
    let tenant = lose_target_after_the_activation(sim).await;
    let source = unlinked(sim, EU);

    // The copy of a migration that has not ended is kept.
    sim.advance(Duration::from_secs(20)).await;
    sim.groups[1].set(LinkState::Partitioned);
    set_local(sim, LinkState::Open, 20).await;
    let store = sim.store("shop").await.unwrap().spec;
    assert_eq!((store.group_id(), store.migration), (LOCAL, None));
    assert_eq!(source.describe(&tenant).await.unwrap().ownership(), Ownership::Sealed);
    tenant
}

#[tokio::test]
async fn move_ends_without_a_source_that_fails_after_the_activation() {
    let sim = upgraded().await;
    lose_source_after_the_activation(&sim).await;

    sim.groups[1].set(LinkState::Open);
    sim.advance(Duration::from_secs(20)).await;
    assert_stored(&sim, "shop", LOCAL, "eu-local").await;
}

#[tokio::test]
async fn sealed_copy_serves_again_if_a_repair_has_lost_the_data() {
    let mut sim = upgraded().await;
    let tenant = lose_source_after_the_activation(&sim).await;
    sim.start_registry("eu", LOCAL);
    sim.advance(Duration::from_secs(20)).await;
    assert!(sim.store("shop").await.unwrap().spec.delegation.is_some());

    // A repair from a replica that had not received the key space closes it with this ID.
    let lose = RestoreSpace {
        id: u64::MAX,
        action: Some(restore_space::Action::Begin(RestoreBegin {})),
    };
    unlinked(&sim, LOCAL)
        .restore(&Access::tenant(&tenant), lose)
        .await
        .unwrap();

    sim.groups[1].set(LinkState::Open);
    sim.advance(Duration::from_secs(60)).await;
    let status = assert_stored(&sim, "shop", EU, "eu").await;
    assert!(status.error.contains("as it was before the move"), "{status:?}");
    assert!(unlinked(&sim, EU).describe(&tenant).await.unwrap().live_keys > 0);
}

#[tokio::test]
async fn move_waits_for_the_repair_of_its_source_and_of_its_target() {
    for name in ["eu", "eu-local"] {
        let sim = upgraded().await;
        let begin = |repaired: &mut Value| repaired["status"]["repair"] = json!({ "phase": "Restoring" });
        sim.edit(group(name), begin).await;
        request(&sim, "target", "eu-local").await;
        sim.advance(Duration::from_secs(20)).await;
        let store = sim.store("shop").await.unwrap().spec;
        assert_eq!((store.group_id(), store.migration), (EU, None), "{name}");

        let complete = |repaired: &mut Value| repaired["status"]["repair"]["phase"] = "Completed".into();
        sim.edit(group(name), complete).await;
        sim.advance(Duration::from_secs(20)).await;
        assert_stored(&sim, "shop", LOCAL, "eu-local").await;
    }
}

#[tokio::test]
async fn sealed_copy_is_kept_during_a_restore_in_the_new_group() {
    let sim = upgraded().await;
    let tenant = lose_source_after_the_activation(&sim).await;

    let target = unlinked(&sim, LOCAL);
    let access = Access::tenant(&tenant);
    let restore = |action| RestoreSpace {
        id: 1,
        action: Some(action),
    };
    let begin = restore_space::Action::Begin(RestoreBegin {});
    target.restore(&access, restore(begin)).await.unwrap();

    sim.groups[1].set(LinkState::Open);
    sim.advance(Duration::from_secs(30)).await;
    let source = unlinked(&sim, EU).describe(&tenant).await.unwrap();
    assert_eq!(source.ownership(), Ownership::Sealed);

    let end = restore_space::Action::End(RestoreEnd { keys: 0 });
    target.restore(&access, restore(end)).await.unwrap();
    sim.advance(Duration::from_secs(20)).await;
    assert_stored(&sim, "shop", LOCAL, "eu-local").await;
}

#[tokio::test]
async fn deletion_waits_for_a_sealed_source_and_only_empty_groups_are_released() {
    let sim = stranded(false).await;
    sim.delete_vci("shop").await;
    set_local(&sim, LinkState::Partitioned, 70).await;
    assert!(sim.store("shop").await.is_some());
    delete_group(&sim, "eu").await;
    delete_group(&sim, "eu-local").await;
    set_local(&sim, LinkState::Partitioned, 70).await;
    let ids = sim.objects.api::<StoreGroupIds>().get(IDS_NAME).await.unwrap();
    assert_eq!([EU, LOCAL].map(|id| ids.spec.is_removed(id)), [false, true]);
    assert!(sim.store("shop").await.is_none());
}

async fn delete_group(sim: &Simulation, name: &str) {
    let delete = |group: &mut Value| group["metadata"]["deletionTimestamp"] = json!(crate::testing::START);
    sim.edit(group(name), delete).await;
}

/// Begins a move to `eu-local`, which is unreachable, and takes the source to its seal or its release.
async fn stranded(is_released: bool) -> Simulation {
    let sim = upgraded().await;
    request(&sim, "target", "eu-local").await;
    set_local(&sim, LinkState::Partitioned, 2).await;
    let store = sim.store("shop").await.unwrap().spec;
    let source = sim.key_spaces(Arc::clone(sim.tenant_store())).in_group(GroupId(EU));
    let release = is_released.then_some(Action::Release(Step {}));
    for action in [Some(Action::Pin(Step {})), Some(Action::Seal(Step {})), release]
        .into_iter()
        .flatten()
    {
        let number = store.migration.unwrap().number;
        let action = Some(action);
        source
            .change_space(&store.tenant, ChangeSpace { number, action })
            .await
            .unwrap();
    }
    sim
}

#[tokio::test]
async fn deleting_a_lost_target_reopens_the_sealed_source() {
    let sim = stranded(false).await;
    delete_group(&sim, "eu-local").await;
    set_local(&sim, LinkState::Partitioned, 30).await;
    sim.groups[3].set(LinkState::Open);
    assert_stored(&sim, "shop", EU, "eu").await;
    assert!(sim.store("shop").await.unwrap().spec.epochs.current() > 1);
}

#[tokio::test]
async fn migration_ends_if_its_target_has_missed_the_activation() {
    for (is_released, owner) in [(false, EU), (true, LOCAL)] {
        let sim = stranded(is_released).await;
        let switch = |store: &mut Value| store["spec"]["group"] = LOCAL.into();
        sim.edit(tenant_ref("shop").key(TENANT_STORES), switch).await;
        set_local(&sim, LinkState::Partitioned, 1).await;
        set_local(&sim, LinkState::Open, 10).await;
        let store = sim.store("shop").await.unwrap().spec;
        assert_eq!((store.group_id(), store.migration), (owner, None));
    }
}

#[tokio::test]
async fn residency_applies_to_existing_and_new_tenants() {
    let sim = upgraded().await;
    let bind = |project: &mut Value| project["spec"]["residency"] = json!({ "regions": ["eu", "us"] });
    sim.edit(ObjectRef::cluster_scoped("default").key(PROJECTS), bind).await;
    sim.run_until_quiet().await;
    sim.create_vci("bank", None).await;
    sim.create_vci("far", Some("us")).await;
    sim.run_until_quiet().await;
    for name in ["shop", "bank"] {
        assert_eq!(assert_stored(&sim, name, LOCAL, "eu-local").await.region, "eu");
    }
    assert_eq!(sim.vci("far").await.unwrap().status.reason, "NoStoreGroup");
}

#[tokio::test]
async fn region_sleeps_wakes_and_fails_over_without_the_management_group() {
    use hanse_api::kinds::CLUSTERS;
    use hanse_api::tenants::home::apply_commands;
    use hanse_api::tenants::sleep::{Client, annotations::FORCE};
    use hanse_api::tenants::{Phase, VirtualClusterInstance};
    use hanse_base::clock::Clock as _;

    let mut sim = upgraded().await;
    let into_eu = |host: &mut Value| host["spec"]["region"] = "eu".into();
    sim.edit(ObjectRef::cluster_scoped("ap").key(CLUSTERS), into_eu).await;
    request(&sim, "target", "eu-local").await;
    sim.advance(Duration::from_secs(20)).await;
    let running = |sim: &Simulation, host: &str| sim.agents[host].last_intent().unwrap().tenants;
    let before = running(&sim, "eu");
    let registry = sim.start_registry("eu", LOCAL);
    let hosts = sim.nodes["eu-1"].regions.hosts().clone();
    let id = &before[0].tenant;
    let tenants = registry.api::<VirtualClusterInstance>().within("p-default");
    let conditions = sim.vci("shop").await.unwrap().status.conditions;
    sim.until("the handover", |_| hosts.registry_of(id).is_some()).await;
    sim.advance(Duration::from_secs(5)).await;
    assert_eq!(running(&sim, "eu"), before);
    assert_eq!(tenants.get("shop").await.unwrap().status.conditions, conditions);

    sim.set_link("eu", LinkState::Partitioned);
    for (is_asleep, phase) in [(true, Phase::Sleeping), (false, Phase::Ready)] {
        let mut shop = tenants.get("shop").await.unwrap();
        let old = shop.metadata.annotations.clone();
        shop.metadata.annotations.insert(FORCE.into(), is_asleep.to_string());
        apply_commands(&old, &mut shop.object, Client::default(), sim.clock.wall());
        registry.commit(vec![shop.update().unwrap()]).await.unwrap();
        sim.advance(Duration::from_secs(10)).await;
        assert_eq!(tenants.get("shop").await.unwrap().status.phase, phase);
        assert_eq!(running(&sim, "eu").is_empty(), is_asleep);
    }
    sim.cluster_offline("eu");
    sim.advance(Duration::from_secs(40)).await;
    assert!(hosts.check("ap", id, running(&sim, "ap")[0].epoch).is_ok());
    assert_eq!(sim.store("shop").await.unwrap().spec.cluster, "eu");
    sim.cluster_online("eu");
    sim.advance(Duration::from_secs(5)).await;
    assert_eq!(running(&sim, "eu"), []);

    sim.set_link("eu", LinkState::Open);
    sim.advance(Duration::from_secs(10)).await;
    assert_eq!(sim.store("shop").await.unwrap().spec.cluster, "ap");
    sim.delete_vci("shop").await;
    sim.advance(Duration::from_secs(30)).await;
    assert!(sim.vci("shop").await.is_none() && running(&sim, "ap").is_empty());
}

#[tokio::test]
async fn region_adds_and_promotes_a_standby_on_its_second_host() {
    use hanse_api::fleet::HostRole;
    use hanse_api::kinds::CLUSTERS;

    let mut sim = upgraded().await;
    let into_eu = |host: &mut Value| host["spec"]["region"] = "eu".into();
    sim.edit(ObjectRef::cluster_scoped("ap").key(CLUSTERS), into_eu).await;
    let ask = |shop: &mut Value| shop["spec"]["standby"] = true.into();
    sim.edit(tenant_ref("shop").key(VIRTUAL_CLUSTER_INSTANCES), ask).await;
    sim.advance(Duration::from_secs(10)).await;
    let role = |sim: &Simulation, host: &str| Some(sim.agents[host].last_intent()?.tenants.pop()?.role);
    assert_eq!(role(&sim, "us"), Some(HostRole::Standby));

    request(&sim, "target", "eu-local").await;
    sim.advance(Duration::from_secs(20)).await;
    sim.start_registry("eu", LOCAL);
    sim.advance(Duration::from_secs(20)).await;
    assert!(sim.vci("shop").await.unwrap().status.store.autonomous);
    assert_eq!(role(&sim, "us"), None);
    assert_eq!(role(&sim, "ap"), Some(HostRole::Standby));

    sim.set_link("eu", LinkState::Partitioned);
    sim.cluster_offline("eu");
    sim.advance(Duration::from_secs(40)).await;
    assert_eq!(role(&sim, "ap"), Some(HostRole::Sole));
    sim.cluster_online("eu");
    sim.advance(Duration::from_secs(10)).await;
    assert_eq!(role(&sim, "eu"), Some(HostRole::Standby));

    sim.set_link("eu", LinkState::Open);
    sim.advance(Duration::from_secs(10)).await;
    let placement = sim.vci("shop").await.unwrap().status.placement;
    assert!(placement.cluster == "ap" && placement.history[0].promoted);
}

#[tokio::test]
async fn tenant_of_a_silent_region_is_unknown_until_the_region_says_what_happened() {
    use hanse_api::tenants::Phase;
    use hanse_api::tenants::availability::{AvailabilityState, OutageCause};
    use hanse_api::{ConditionStatus, Conditions as _};

    let mut sim = upgraded().await;
    sim.disable_failover().await;
    request(&sim, "target", "eu-local").await;
    sim.advance(Duration::from_secs(20)).await;
    sim.start_registry("eu", LOCAL);
    let id = sim.store("shop").await.unwrap().spec.tenant;
    let hosts = sim.nodes["eu-1"].regions.hosts().clone();
    sim.until("the handover", |_| hosts.registry_of(&id).is_some()).await;
    sim.advance(Duration::from_secs(10)).await;
    let earlier = sim.availability("shop").await.outages.len();

    sim.set_link("eu", LinkState::Partitioned);
    sim.advance(Duration::from_secs(40)).await;
    let status = sim.vci("shop").await.unwrap().status;
    assert_eq!((status.phase, status.online), (Phase::Unknown, false));
    assert_eq!(
        status.conditions.find("Ready").unwrap().status,
        ConditionStatus::Unknown
    );
    assert_eq!(sim.availability("shop").await.state, AvailabilityState::Unobserved);

    let agent = Arc::clone(&sim.agents["eu"]);
    sim.cluster_offline("eu");
    sim.advance(Duration::from_secs(5)).await;
    sim.agents.insert("eu".into(), agent);
    sim.cluster_online("eu");
    sim.set_link("eu", LinkState::Open);
    sim.advance(Duration::from_secs(20)).await;

    assert_eq!(sim.vci("shop").await.unwrap().status.phase, Phase::Ready);
    let report = sim.availability("shop").await;
    assert_eq!(
        (report.state, report.outages.len()),
        (AvailabilityState::Up, earlier + 1)
    );
    assert_eq!(report.outages[0].cause, OutageCause::HostLost);
    assert!(report.unobserved.is_empty(), "{report:#?}");
}

#[tokio::test]
async fn regional_tenant_takes_a_patch_in_its_batch_or_at_the_deadline_while_cut_off() {
    use hanse_api::kinds::KUBERNETES_VERSIONS;
    use hanse_api::tenants::VirtualClusterInstance;
    use hanse_base::clock::Clock as _;

    // It is due after 30 seconds, and overdue after 60.
    for (link, seconds) in [(LinkState::Open, 45), (LinkState::Partitioned, 65)] {
        let mut sim = upgraded().await;
        request(&sim, "target", "eu-local").await;
        sim.advance(Duration::from_secs(20)).await;
        let registry = sim.start_registry("eu", LOCAL);
        let id = sim.store("shop").await.unwrap().spec.tenant;
        let hosts = sim.nodes["eu-1"].regions.hosts().clone();
        sim.until("the handover", |_| hosts.registry_of(&id).is_some()).await;

        sim.agents["eu"].versions.lock().push("1.36.4".into());
        let deadline = sim.clock.wall().plus(Duration::from_secs(60));
        let withdrawn = json!({ "withdrawal": { "reason": "CVE-1", "deadline": deadline } });
        for (name, spec) in [("1.36.4", json!({})), ("1.36.3", withdrawn)] {
            let key = ObjectRef::cluster_scoped(name).key(KUBERNETES_VERSIONS);
            let entry = json!({ "metadata": { "name": name, "uid": name }, "spec": spec });
            let create = Op::put(key, &entry, None).unwrap();
            sim.objects.commit(vec![create]).await.unwrap();
        }
        sim.advance(Duration::from_secs(10)).await;

        let tenants = registry.api::<VirtualClusterInstance>().within("p-default");
        assert_eq!(tenants.get("shop").await.unwrap().status.kubernetes_version, "v1.36.3");

        sim.set_link("eu", link);
        sim.advance(Duration::from_secs(seconds)).await;
        assert_eq!(tenants.get("shop").await.unwrap().status.kubernetes_version, "v1.36.4");
    }
}

#[tokio::test]
async fn region_reports_a_full_store_until_its_limit_is_raised() {
    use hanse_api::Conditions as _;
    use hanse_api::tenants::store_usage::{STORE_FULL, STORE_PRESSURE};
    use hanse_state::{Access, Store as _, pb};

    let mut sim = upgraded().await;
    request(&sim, "target", "eu-local").await;
    sim.advance(Duration::from_secs(20)).await;
    sim.start_registry("eu", LOCAL);
    let id = sim.store("shop").await.unwrap().spec.tenant;
    let hosts = sim.nodes["eu-1"].regions.hosts().clone();
    sim.until("the handover", |_| hosts.registry_of(&id).is_some()).await;

    for number in 0..17 {
        let put = pb::PutRequest {
            key: format!("/registry/configmaps/default/{number}").into(),
            value: vec![0; 1 << 20].into(),
            ..Default::default()
        };
        let request = Some(pb::request_op::Request::RequestPut(put));
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request }],
            ..Default::default()
        };
        let group = &sim.groups[LOCAL as usize - 2];
        group.txn(&Access::tenant(&id), txn).await.unwrap();
    }
    sim.advance(Duration::from_secs(20)).await;
    let usage = sim.vci("shop").await.unwrap().status.store_usage.unwrap();
    assert_eq!(usage.objects.bytes >> 20, 17);

    for (limit, expected) in [(16 << 20, Some(STORE_FULL)), (32 << 20, None)] {
        let set_limit = |shop: &mut Value| {
            shop["spec"]["storeBytes"] = json!(limit);
        };
        sim.edit(tenant_ref("shop").key(VIRTUAL_CLUSTER_INSTANCES), set_limit)
            .await;
        sim.advance(Duration::from_secs(5)).await;

        let status = sim.vci("shop").await.unwrap().status;
        let pressure = status.conditions.met(STORE_PRESSURE);
        assert_eq!(pressure.map(|it| it.reason.as_str()), expected);
        assert_eq!(status.store_usage.unwrap().objects.max_bytes, limit);
    }
}

#[tokio::test]
async fn interrupted_placement_keeps_its_group_under_another_lease_holder() {
    let mut sim = upgraded().await;
    sim.cluster_offline("ap");
    sim.advance(Duration::from_secs(30)).await;
    sim.groups[2].set(LinkState::Partitioned);
    sim.create_vci("web", None).await;
    sim.advance(Duration::from_secs(1)).await;
    assert_eq!(sim.vci("web").await.unwrap().status.store.group, "us");
    let (holder, _) = sim.lease(&hanse_controller::Scope::Fleet).await;
    sim.kill(holder.trim_end_matches("-1"));
    sim.cluster_offline("us");
    sim.advance(Duration::from_secs(60)).await;
    sim.groups[2].set(LinkState::Open);
    sim.advance(Duration::from_secs(60)).await;
    assert_stored(&sim, "web", US, "us").await;
}

#[tokio::test]
async fn group_that_is_down_delays_only_its_own_purges() {
    let sim = upgraded().await;
    let key = |name: &str| tenant_ref(name).key(RETAINED_STORES);
    set_local(&sim, LinkState::Partitioned, 10).await;
    for (name, id) in [("a", LOCAL), ("b", EU)] {
        let store = json!({ "metadata": { "name": name }, "spec": { "tenant": name, "group": id } });
        let create = Op::put(key(name), &store, None).unwrap();
        sim.objects.commit(vec![create]).await.unwrap();
    }
    for (link, purged) in [(LinkState::Partitioned, "b"), (LinkState::Open, "a")] {
        set_local(&sim, link, 40).await;
        assert!(sim.objects.get(&key(purged)).await.unwrap().is_none(), "{purged}");
    }
}
