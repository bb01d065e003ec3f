//! Compute quotas with concurrent servers and the controller.

use super::{NAMESPACE, World, pod, put_pod};
use crate::count::{FENCE_KEY, count, read};
use crate::{InstanceQuotas, QuotaStore};
use bytes::Bytes;
use futures::future::join_all;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::quantity::Quantity;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Fence, Manager, Scope, StepCtx};
use hanse_crypto::seal::Sealer;
use hanse_state::migration::{Migration, Progress};
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{Access, GroupId, Store};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::eventually;
use serde_json::json;
use std::sync::Arc;

const CPU: &str = "requests.cpu";

/// Runs `test` while the controller runs.
async fn with_controller(world: &World, test: impl Future<Output = ()>) {
    with_controller_in(world, &world.objects, test).await;
}

pub(super) async fn with_controller_in(world: &World, registry: &Objects, test: impl Future<Output = ()>) {
    let clock = PauseFreeClock::shared();
    let rng = SystemRng::shared();
    let ctx = StepCtx {
        objects: registry.clone(),
        tenants: Arc::clone(&world.tenants),
        sealer: Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap(),
        // The lease does not exist.
        fence: Fence {
            scope: Scope::Fleet,
            token: 0,
        },
        clock,
        rng,
    };
    let mut manager = Manager::default();
    let supervisor = Supervisor::default();
    crate::register(&mut manager);
    let tenure = manager.start_with_lease(ctx, &supervisor);
    test.await;
    assert!(!tenure.lost.is_cancelled());
    tenure.cancel.cancel();
    tenure.running.subscribe().wait_for(|n| *n == 0).await.unwrap();
}

async fn until_charged(world: &World, name: &str, expected: u64) {
    let charged = async || world.charged(name).await == Quantity::whole(expected);
    eventually(&format!("{name} to be {expected}"), charged).await.unwrap();
}

/// Writes a pod, and returns its revision or the reason for the rejection.
pub(super) async fn write(
    server: &QuotaStore,
    (tenant, name): (&str, &str),
    value: Bytes,
    at: i64,
) -> Result<i64, String> {
    let response = server.txn(&Access::tenant(tenant), put_pod(name, value, at)).await;
    let response = response.map_err(|error| error.to_string())?;
    let revision = response.header.unwrap().revision;
    response
        .succeeded
        .then_some(revision)
        .ok_or_else(|| "conflict".to_owned())
}

async fn count_now(world: &World, tenant: &str) {
    let count = count(&world.objects, world.tenants.as_ref(), NAMESPACE, tenant).await;
    world.objects.commit(count.unwrap().ops).await.unwrap();
}

#[tokio::test]
async fn concurrent_pods_fill_the_quota_exactly_and_deletions_free_it() {
    let world = World::new(&[("a", "ann"), ("b", "ann"), ("c", "bob")]).await;
    let servers = [(); 3].map(|()| world.server(&["pods"], PauseFreeClock::shared()));
    write(&servers[0], ("c", "old"), pod("1"), 0).await.unwrap();
    world.set_quotas(json!({ "project": { "pods": "10" } })).await;
    with_controller(&world, async {
        until_charged(&world, "pods", 1).await;
        let names: Vec<String> = (0..60).map(|i| i.to_string()).collect();
        let writes = (0..60).map(|i| write(&servers[i % 3], (["a", "b"][i % 2], names[i].as_str()), pod("1"), 0));
        let results = join_all(writes).await;
        let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
        assert_eq!(errors.len(), 51, "{errors:?}");
        assert!(errors.iter().all(|error| error.contains("used: pods=10")), "{errors:?}");
        world.delete_pod("c", "old").await;
        until_charged(&world, "pods", 9).await;
        write(&servers[1], ("c", "new"), pod("1"), 0).await.unwrap();
        for tenant in ["a", "b"] {
            let key = ObjectKey::new(&TENANT_STORES, NAMESPACE, tenant);
            let expected = world.objects.get(&key).await.unwrap().unwrap().revision;
            world.objects.commit(vec![Op::Delete { key, expected }]).await.unwrap();
        }
        until_charged(&world, "pods", 1).await;
    })
    .await;
}

#[tokio::test]
async fn unused_reservation_expires_and_cannot_be_used_afterwards() {
    let world = World::new(&[("a", "ann")]).await;
    world.set_quotas(json!({ "project": { "pods": "1" } })).await;
    let server = world.server(&["pods"], PauseFreeClock::shared());
    let access = Access::tenant("a");
    let subject = crate::Subject {
        namespace: NAMESPACE.to_owned(),
        name: "a".to_owned(),
        limited: ["pods".to_owned()].into(),
    };
    let delayed = put_pod("delayed", pod("1"), 0);
    let put = crate::store::Write::find(&delayed).remove(0);
    let guards = server.decide(&access, &subject, &put, true).await.unwrap();
    assert!(write(&server, ("a", "next"), pod("1"), 0).await.is_err());
    with_controller(&world, until_charged(&world, "pods", 0)).await;
    write(&server, ("a", "next"), pod("1"), 0).await.unwrap();
    assert!(server.guarded(&access, guards, &delayed).await.unwrap().is_none());
}

#[tokio::test]
async fn lowered_quota_blocks_only_growth_even_on_a_server_that_has_not_seen_it() {
    let world = World::new(&[("a", "ann")]).await;
    let stale = world.server(&[], PauseFreeClock::shared());
    let before = world.objects.store().revision();
    let created = write(&stale, ("a", "x"), pod("4"), 0).await.unwrap();
    assert_eq!(world.objects.store().revision(), before, "no quota, no reservation");
    world.set_quotas(json!({ "project": { CPU: "1" } })).await;
    count_now(&world, "a").await;
    let before = world.objects.store().revision();
    let grown = write(&stale, ("a", "x"), pod("5"), created).await.unwrap_err();
    assert!(
        grown.starts_with("pods \"x\" is forbidden: exceeded quota: project"),
        "{grown}"
    );
    assert_eq!(write(&stale, ("a", "x"), pod("5"), 0).await.unwrap_err(), "conflict");
    write(&stale, ("a", "x"), pod("3"), created).await.unwrap();
    let garbage = write(&stale, ("a", "y"), Bytes::from_static(b"{}"), 0).await;
    assert!(garbage.unwrap_err().contains("cannot be decoded"));
    assert_eq!(world.objects.store().revision(), before);
    world.set_quotas(json!({})).await;
    write(&stale, ("a", "y"), pod("9"), 0).await.unwrap();
    let fence = read(
        world.tenants.as_ref(),
        &Access::tenant("a"),
        Bytes::from_static(FENCE_KEY),
        false,
    )
    .await;
    assert_eq!(fence.unwrap().mod_revision, 0, "the obsolete fence is removed");
}

#[tokio::test]
async fn nothing_grows_while_another_tenant_cannot_be_counted() {
    let world = World::new(&[("a", "ann"), ("b", "bob")]).await;
    let server = world.server(&["pods"], PauseFreeClock::shared());
    let damaged = put_pod("damaged", Bytes::from_static(b"?"), 0);
    world.tenants.txn(&Access::tenant("b"), damaged).await.unwrap();
    world.set_quotas(json!({ "project": { "pods": "10" } })).await;
    let error = write(&server, ("a", "x"), pod("1"), 0).await.unwrap_err();
    assert!(error.contains("status unknown for quota: tenant cluster b"), "{error}");
    world.delete_pod("b", "damaged").await;
    write(&server, ("a", "x"), pod("1"), 0).await.unwrap();
}

#[tokio::test]
async fn usage_follows_a_new_owner_and_a_restored_tenant_only_if_it_fits() {
    let world = World::new(&[("a", "ann"), ("b", "bob")]).await;
    for tenant in ["a", "b", "deleted"] {
        world
            .tenants
            .txn(&Access::tenant(tenant), put_pod("x", pod("2"), 0))
            .await
            .unwrap();
    }
    world.set_quotas(json!({ "user": { CPU: "3" } })).await;
    count_now(&world, "a").await;
    count_now(&world, "b").await;
    let hook = InstanceQuotas::new(Arc::clone(&world.tenants), PauseFreeClock::shared(), &Registry::new());
    let objects = world.objects.with_hook(Arc::new(hook));
    let own = |name: &str, user: &str, revision: Option<i64>| {
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, NAMESPACE, name);
        Op::put(key, &json!({ "spec": { "owner": { "user": user } } }), revision).unwrap()
    };
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, NAMESPACE, "b");
    let revision = world.objects.get(&key).await.unwrap().map(|stored| stored.revision);
    let error = objects.commit(vec![own("b", "ann", revision)]).await.unwrap_err();
    assert!(error.to_string().contains("exceeded quota: user ann"), "{error}");
    objects.commit(vec![own("b", "cy", revision)]).await.unwrap();
    let key = ObjectKey::new(&TENANT_STORES, NAMESPACE, "again");
    let store = Op::put(key, &json!({ "spec": { "tenant": "deleted" } }), None).unwrap();
    let error = objects
        .commit(vec![own("again", "cy", None), store.clone()])
        .await
        .unwrap_err();
    assert!(error.to_string().contains("exceeded quota: user cy"), "{error}");
    objects.commit(vec![own("again", "bob", None), store]).await.unwrap();
    assert_eq!(world.charged(CPU).await, Quantity::whole(6));
}

#[tokio::test]
async fn quota_stays_exact_across_a_migration() {
    let world = World::new(&[("a", "ann"), ("b", "ann")]).await;
    let before = world.server(&["pods"], PauseFreeClock::shared());
    let after = before.with_store(Arc::clone(&world.groups[1]));
    world.set_quotas(json!({ "project": { "pods": "3" } })).await;
    with_controller(&world, async {
        for tenant in ["a", "b"] {
            write(&before, (tenant, "1"), pod("1"), 0).await.unwrap();
        }
        hanse_state::key_spaces::require_ownership(world.groups[0].as_ref())
            .await
            .unwrap();
        let [source, target] = [1, 2].map(|id| world.tenants.in_group(GroupId(id)));
        let migration = Migration::new(source.as_ref(), target.as_ref(), "a", 1);
        let is_done = async || matches!(migration.step().await.unwrap(), Progress::Activated);
        eventually("the migration", is_done).await.unwrap();
        migration.finish().await.unwrap();
        write(&after, ("a", "2"), pod("1"), 0).await.unwrap();
        let denied = write(&before, ("b", "2"), pod("1"), 0).await.unwrap_err();
        assert!(denied.contains("exceeded"), "{denied}");
        world.delete_pod("a", "1").await;
        until_charged(&world, "pods", 2).await;
    })
    .await;
}
