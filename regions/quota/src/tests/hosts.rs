//! Allotments for the host namespaces of vClusters and spaces.

use super::{NAMESPACE, World, pod, put_pod};
use crate::Hosted;
use crate::count::count;
use hanse_api::access::quota::host::HostUsage;
use hanse_api::kinds::SPACE_INSTANCES;
use hanse_api::quantity::Quantity;
use hanse_api::tenants::InstanceKind::{self, Space, Tenant};
use hanse_base::clock::testing::PauseFreeClock;
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::{Access, Store};
use serde_json::json;

const CPU: &str = "requests.cpu";

/// The agent of one namespace.
struct Agent(Hosted, HostUsage);

impl Agent {
    fn new(kind: InstanceKind, name: &str) -> Self {
        let namespace = NAMESPACE.to_owned();
        let uid = name.to_owned();
        let name = name.to_owned();
        Self(
            Hosted {
                kind,
                namespace,
                name,
                uid,
            },
            HostUsage::default(),
        )
    }

    /// Reports `used` CPUs under the previous allotment, and returns the next limit.
    async fn report(&mut self, world: &World, used: u64) -> String {
        self.1.used = [(CPU.to_owned(), Quantity::whole(used))].into();
        let (allotment, _) = self
            .0
            .allotment(&world.objects, world.tenants.as_ref(), &self.1)
            .await
            .unwrap();
        self.1.version = allotment.version;
        allotment.limits[CPU].to_string()
    }
}

async fn recount(world: &World) {
    for name in ["a", "b"] {
        let counted = count(&world.objects, world.tenants.as_ref(), NAMESPACE, name).await;
        world.objects.commit(counted.unwrap().ops).await.unwrap();
    }
}

/// Returns the tenants `a` and `b` of one owner, with a quota of four CPUs at `level`.
async fn world(level: &str) -> World {
    let world = World::new(&[("a", "ann"), ("b", "ann")]).await;
    world.set_quotas(json!({ level: { CPU: "4" } })).await;
    recount(&world).await;
    world
}

async fn admits(world: &World, tenant: &str, cpu: &str) -> bool {
    let server = world.server(&[CPU], PauseFreeClock::shared());
    server
        .txn(&Access::tenant(tenant), put_pod("p", pod(cpu), 0))
        .await
        .is_ok()
}

#[tokio::test]
async fn pod_counts_until_its_host_has_neither_the_pod_nor_quota_for_it() {
    for level in ["project", "user"] {
        let world = world(level).await;
        let mut agent = Agent::new(Tenant, "a");
        assert_eq!(agent.report(&world, 0).await, "0");
        let mut delayed = Agent(agent.0.clone(), agent.1.clone());
        assert!(admits(&world, "a", "3").await);
        assert_eq!(agent.report(&world, 0).await, "3");
        world.delete_pod("a", "p").await;
        recount(&world).await;
        assert_eq!(agent.report(&world, 0).await, "0");
        assert!(!admits(&world, "b", "2").await, "the host still has its old limit");
        agent.report(&world, 3).await;
        delayed.report(&world, 0).await;
        recount(&world).await;
        assert!(!admits(&world, "b", "2").await, "the pod still runs");
        agent.report(&world, 0).await;
        assert!(admits(&world, "b", "4").await);
    }
}

#[tokio::test]
async fn overhead_of_a_waiting_pod_is_allotted_only_within_the_quota() {
    let world = world("project").await;
    let mut agent = Agent::new(Tenant, "a");
    assert!(admits(&world, "a", "1").await && admits(&world, "b", "2500m").await);
    agent.1.pod_overhead = [("cpu".to_owned(), Quantity::ONE)].into();
    for (synced, expected) in [(0, "1500m"), (1, "1")] {
        agent.1.pods = Some(synced);
        assert_eq!(agent.report(&world, synced).await, expected);
    }
}

#[tokio::test]
async fn later_quota_counts_what_spaces_use_and_bounds_their_reservations() {
    let world = world("project").await;
    for (name, reserved) in [("plain", json!({})), ("greedy", json!({ CPU: "100" }))] {
        let space =
            json!({ "kind": "SpaceInstance", "metadata": { "uid": name }, "status": { "reservedQuota": reserved } });
        let op = Op::put(ObjectKey::new(&SPACE_INSTANCES, NAMESPACE, name), &space, None).unwrap();
        world.objects.commit(vec![op]).await.unwrap();
    }
    assert_eq!(Agent::new(Space, "plain").report(&world, 3).await, "0");
    assert_eq!(world.charged(CPU).await, Quantity::whole(103));
    assert_eq!(Agent::new(Space, "greedy").report(&world, 0).await, "1");
}
