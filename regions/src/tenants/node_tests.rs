//! End-to-end tests of node pools: real coordinators, a stand-in for a cloud, and a tenant cluster that runs one-GPU
//! pods.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use hanse_api::kinds::{
    GPU_RESERVATIONS, KindName, NODE_CLAIMS, NODE_CREDENTIALS, NODE_ENVIRONMENTS, NODE_LOGS, NODE_OBSERVATIONS,
    NODE_POOL_SETS, NODE_PROVIDERS, NODE_TYPES, PROJECTS, PROVIDER_RECORDS, VIRTUAL_CLUSTER_INSTANCES,
    VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::provider::{requested_test, shown_phase};
use hanse_api::nodes::{NodeClaim, NodeType};
use hanse_api::tenants::loss::Operation;
use hanse_base::clock::Clock;
use hanse_controller::ObjectRef;
use hanse_nodes::{CallError, Caller, Receipt};
use hanse_state::objects::{Op, Page};
use serde_json::{Value, json};

use crate::testing::simulation::Simulation;
use crate::testing::tenant_ref;

const TICK: Duration = Duration::from_millis(250);
/// Number of ticks after which a test counts as hung.
const MAX_TICKS: usize = 1200;
const VALUES: &str = "
privateNodes:
  enabled: true
  autoNodes:
  - provider: dc
    dynamic:
    - {name: gpu, limits: {nodes: 5}, disruption: {consolidateAfter: 1s}}
";

fn node_types() -> Value {
    let node_type = |name: &str, cost: u64| {
        json!({
            "name": name, "cost": cost, "properties": { "hanse.dev/gpu-model": "l4" },
            "resources": { "cpu": "8", "memory": "32Gi", "nvidia.com/gpu": "1" },
        })
    };
    json!([node_type("cheap", 1), node_type("dear", 2)])
}

fn in_cloud() -> Value {
    let module = json!({ "inline": "# Not run." });
    json!({ "terraform": {
        "nodeTypes": node_types(), "nodeTemplate": module, "nodeEnvironmentTemplate": { "infrastructure": module },
    } })
}

/// A tenant cluster with a pool of 0 to 5 nodes.
#[derive(Default)]
struct Tenant {
    /// Number of its pods.
    pods: usize,
    /// Times after which a new node is ready, and advertises its GPU.
    delays: (Duration, Duration),
    /// The time at which each node appeared.
    nodes: BTreeMap<String, Duration>,
    /// Number of the pods that run.
    running: usize,
}

impl Tenant {
    /// Applies `intent`, schedules the pods, and returns the report.
    fn report(&mut self, intent: &NodesIntent, sim: &Simulation) -> Value {
        let now = sim.clock.mono();
        let cloud = sim.cloud.0.lock();
        let mut nodes = Vec::new();
        self.running = 0;
        for node in &intent.nodes {
            if node.simulated.is_none() && !cloud.machines.contains_key(&node.claim_uid) {
                continue;
            }
            let age = now - *self.nodes.entry(node.name.clone()).or_insert(now);
            let is_ready = age >= self.delays.0;
            let has_gpu = age >= self.delays.1;
            let has_pod = has_gpu && !node.is_cordoned() && self.running < self.pods;
            self.running += usize::from(has_pod);
            let gpus = u8::from(has_gpu).to_string();
            let mut report = json!({
                "name": node.name, "ready": is_ready, "drained": node.is_cordoned(), "cordon": node.cordon,
                "allocatable": { "cpu": "8", "memory": "32Gi", "pods": "110", "nvidia.com/gpu": gpus },
                "podsChangedAt": crate::testing::START,
            });
            if has_pod {
                report["pods"] = json!({ "job": 1 });
                report["requested"] = json!({ "nvidia.com/gpu": "1", "pods": "1" });
            }
            nodes.push(report);
        }
        let shape = json!({ "requests": { "nvidia.com/gpu": "1", "pods": "1" } });
        let mut report = json!({ "shapes": { "job": shape }, "nodes": nodes });
        // Every report differs, which must cause no write.
        report["intentRevision"] = json!(now.as_millis() as u64);
        if self.pods > self.running {
            report["pending"] = json!({ "job": { "count": self.pods - self.running, "example": "default/job" } });
        }
        report
    }
}

struct World {
    sim: Simulation,
    tenants: BTreeMap<&'static str, Tenant>,
    /// Total number of writes at which the server of eu dies, and is started again.
    dies_at: Option<u64>,
}

impl World {
    /// Creates the provider `dc`, and one tenant cluster per region, with the name of that region.
    async fn new(provider: Value, regions: &[&'static str]) -> Self {
        let mut world = Self {
            sim: Simulation::new().await,
            tenants: regions.iter().map(|region| (*region, Tenant::default())).collect(),
            dies_at: None,
        };
        for region in regions {
            world.sim.start(region).await;
            world.sim.cluster_online(region);
        }
        world.allow_node_types("default").await;
        let dc = ObjectRef::cluster_scoped("dc");
        world
            .edit(NODE_PROVIDERS, &dc, |object| object["spec"] = provider)
            .await;
        for region in regions {
            let edit = |object: &mut Value| {
                object["spec"] = json!({ "region": region, "template": { "helmRelease": { "values": VALUES } } });
            };
            world.edit(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref(region), edit).await;
        }
        world.sim.run_until_quiet().await;
        world.advance(2).await;
        world
    }

    /// Lets a project use all node types, and creates it if necessary.
    async fn allow_node_types(&self, project: &str) {
        let allow = |object: &mut Value| object["spec"]["allowedNodeTypes"] = json!([{ "name": "*" }]);
        self.edit(PROJECTS, &ObjectRef::cluster_scoped(project), allow).await;
    }

    /// Changes an object, or creates it.
    async fn edit(&self, kind: KindName, object_ref: &ObjectRef, change: impl FnOnce(&mut Value)) {
        let key = object_ref.key(kind);
        let name = &object_ref.name;
        let stored = self.sim.objects.get(&key).await.unwrap();
        let mut object = match &stored {
            Some(stored) => serde_json::from_slice(&stored.value).unwrap(),
            None => json!({ "metadata": { "name": name, "uid": format!("uid-{name}"), "generation": 1 } }),
        };
        change(&mut object);
        let value = object.to_string().into();
        let op = match stored.map(|stored| stored.revision) {
            Some(expected) => Op::Update { key, value, expected },
            None => Op::Create { key, value },
        };
        self.sim.objects.commit(vec![op]).await.unwrap();
    }

    fn tenant(&mut self, name: &str) -> &mut Tenant {
        self.tenants.get_mut(name).unwrap()
    }

    async fn caller(&self, name: &str) -> Option<Caller> {
        let host = self.sim.store(name).await?.spec;
        Some(Caller {
            namespace: tenant_ref(name).namespace,
            name: name.to_owned(),
            tenant: host.tenant,
            epoch: host.epochs.current(),
        })
    }

    async fn tick(&mut self) {
        self.sim.advance(TICK).await;
        if self.dies_at.take_if(|writes| self.sim.writes() >= *writes).is_some() {
            self.sim.kill("eu");
            self.sim.start("eu").await;
        }
        for name in Vec::from_iter(self.tenants.keys().copied()) {
            let calls = self.sim.nodes[&format!("{name}-1")].regions.nodes().calls();
            let Some(caller) = self.caller(name).await else {
                continue;
            };
            let Ok(mut lines) = calls.watch(caller.clone()) else {
                continue;
            };
            let Some(line) = lines.next().now_or_never().flatten() else {
                continue;
            };
            let intent: NodesIntent = serde_json::from_slice(&line).unwrap();
            let report = self.tenants.get_mut(name).unwrap().report(&intent, &self.sim);
            // If a report cannot be stored, the next one replaces it.
            let stored = calls.report(&caller, report.to_string().as_bytes(), true).await;
            assert!(stored.as_ref().err().is_none_or(CallError::retryable), "{stored:?}");
        }
    }

    /// Sends `server` a report of eu with `count` pods that fit no node, and waits until its pools show them.
    async fn report_pending(&self, server: &str, count: u32, can_resend: bool) -> Receipt {
        let shapes = json!({ "job": { "requests": { "cpu": "999" } } });
        let report = json!({ "shapes": shapes, "pending": { "job": { "count": count } } }).to_string();
        let calls = self.sim.nodes[server].regions.nodes().calls();
        let caller = self.caller("eu").await.unwrap();
        let receipt = calls.report(&caller, report.as_bytes(), can_resend).await.unwrap();
        self.sim.advance(Duration::from_secs(5)).await;
        assert_eq!(
            self.list(NODE_POOL_SETS).await[0]["status"]["waiting"][0]["count"],
            count
        );
        receipt
    }

    async fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.tick().await;
        }
    }

    async fn list(&self, kind: KindName) -> Vec<Value> {
        let list = self.sim.objects.list(&kind, None, Page::default()).await.unwrap();
        let values = list.items.iter().map(|stored| serde_json::from_slice(&stored.value));
        values.collect::<Result<_, _>>().unwrap()
    }

    async fn claims(&self) -> Vec<NodeClaim> {
        serde_json::from_value(self.list(NODE_CLAIMS).await.into()).unwrap()
    }

    async fn until(&mut self, what: &str, condition: impl Fn(&Self, &[NodeClaim]) -> bool) {
        for _ in 0..MAX_TICKS {
            let claims = self.claims().await;
            if condition(&*self, &claims) {
                return;
            }
            self.tick().await;
        }
        let claims = self.claims().await;
        let pools = self.list(NODE_POOL_SETS).await;
        panic!(
            "timed out waiting for: {what}; {claims:#?} {pools:#?} {:#?}",
            self.sim.status()
        );
    }

    async fn until_running(&mut self, pods: usize) {
        self.until("the pods run on available nodes", |world, claims| {
            let running: usize = world.tenants.values().map(|tenant| tenant.running).sum();
            running == pods && claims.len() == pods && claims.iter().all(|claim| claim.status.phase == "Available")
        })
        .await;
    }

    async fn until_released(&mut self) {
        self.until("all claims are gone", |_, claims| claims.is_empty()).await;
        assert_eq!(self.sim.cloud.0.lock().machines.len(), 0);
    }

    /// Deletes the tenant cluster of eu, and checks that nothing of it is left.
    async fn delete_tenant(&mut self) {
        self.sim.delete_vci("eu").await;
        let kinds = [
            NODE_CLAIMS,
            NODE_ENVIRONMENTS,
            NODE_CREDENTIALS,
            NODE_LOGS,
            NODE_POOL_SETS,
            NODE_OBSERVATIONS,
        ];
        let mut ticks = 0;
        for kind in kinds {
            while !self.list(kind).await.is_empty() {
                assert!(ticks < MAX_TICKS, "{:#?}", self.list(kind).await);
                ticks += 1;
                self.tick().await;
            }
        }
        let cloud = self.sim.cloud.0.lock();
        assert!(cloud.machines.is_empty() && cloud.environments.is_empty(), "{cloud:?}");
        assert!(cloud.violations.is_empty(), "{cloud:?}");
    }

    fn created(&self) -> Vec<String> {
        self.sim.cloud.0.lock().created.clone()
    }
}

#[tokio::test]
async fn simulated_pool_scales_from_zero_and_back_and_writes_nothing_in_between() {
    let mut world = World::new(json!({ "simulated": { "nodeTypes": node_types() } }), &["eu"]).await;
    world.tenant("eu").pods = 2;
    world.until_running(2).await;
    assert_eq!(world.list(PROVIDER_RECORDS).await.len(), 2);
    assert_eq!(world.list(NODE_LOGS).await.len(), 2);
    world.advance(10).await;
    let writes = world.sim.writes();
    // This includes a sweep.
    world.advance(70).await;
    assert_eq!(world.sim.writes(), writes);
    world.tenant("eu").pods = 0;
    world.until_released().await;
    assert_eq!(world.list(PROVIDER_RECORDS).await.len(), 0);
}

#[tokio::test]
async fn node_that_advertises_its_gpu_late_causes_no_second_machine() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.tenant("eu").delays = (Duration::from_secs(10), Duration::from_secs(90));
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    assert_eq!(world.created(), ["cheap"]);
}

#[tokio::test]
async fn death_of_the_coordinator_after_any_write_neither_duplicates_nor_leaks_a_machine() {
    for writes in 0.. {
        let mut world = World::new(in_cloud(), &["eu"]).await;
        world.dies_at = Some(world.sim.writes() + writes);
        world.sim.nodes["eu-1"].management.fail_after(writes);
        world.tenant("eu").pods = 1;
        world.until_running(1).await;
        world.tenant("eu").pods = 0;
        world.until_released().await;
        world.delete_tenant().await;
        assert_eq!(world.created(), ["cheap"], "after {writes} writes");
        if world.dies_at.is_some() {
            assert!(writes > 10, "the journey has only {writes} writes");
            return;
        }
    }
}

#[tokio::test]
async fn type_without_capacity_falls_back_to_the_next() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.sim.cloud.0.lock().exhausted.insert("cheap".into());
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    assert_eq!(world.created(), ["dear"]);
}

#[tokio::test]
async fn missing_capacity_for_a_members_properties_pauses_the_type_only_for_that_project() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    let values = VALUES.replace("provider: dc", "provider: dc\n    properties: {zone: sold-out}");
    let set_values = |vci: &mut Value| vci["spec"]["template"]["helmRelease"]["values"] = json!(values);
    world
        .edit(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("eu"), set_values)
        .await;
    world.advance(2).await;
    world.sim.cloud.0.lock().exhausted.insert("cheap".into());
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    assert_eq!(world.created(), ["dear"]);
    let key = ObjectRef::cluster_scoped("dc.cheap").key(NODE_TYPES);
    let stored = world.sim.objects.get(&key).await.unwrap().unwrap();
    let status = serde_json::from_slice::<NodeType>(&stored.value).unwrap().status;
    assert!(status.unavailable_for("default").is_some());
    assert_eq!(status.unavailable_for("other"), None);
}

#[tokio::test]
async fn failed_launch_is_cleaned_up_and_pauses_the_pool() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.sim.cloud.0.lock().is_broken = true;
    world.tenant("eu").pods = 1;
    world.advance(20).await;
    assert_eq!(world.created().len(), 1);
    assert_eq!(world.sim.cloud.0.lock().machines.len(), 0);
    world.sim.cloud.0.lock().is_broken = false;
    world.until_running(1).await;
}

#[tokio::test]
async fn gpu_quota_is_exact_across_regions() {
    let mut world = World::new(in_cloud(), &["eu", "us"]).await;
    let quota = |project: &mut Value| project["spec"]["quotas"] = json!({ "project": { "gpu.hanse.dev/l4": "3" } });
    world.edit(PROJECTS, &ObjectRef::cluster_scoped("default"), quota).await;
    world.tenants.values_mut().for_each(|tenant| tenant.pods = 3);
    world.until_running(3).await;
    world.advance(5).await;
    assert_eq!(world.created().len(), 3);
}

#[tokio::test]
async fn tenant_with_an_invalid_definition_cannot_keep_reserved_gpus() {
    let mut provider = in_cloud();
    provider["terraform"]["nodeTypes"][0]["maxCapacity"] = json!(1);
    let mut world = World::new(provider, &["eu"]).await;
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    let values = VALUES.replace("nodes: 5", "nodes: many");
    let invalidate = |vci: &mut Value| vci["spec"]["template"]["helmRelease"]["values"] = json!(values);
    world
        .edit(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("eu"), invalidate)
        .await;
    world.advance(2).await;
    assert_eq!(world.claims().await[0].metadata.deletion_timestamp, None);

    let start = world.sim.clock.wall().plus(Duration::from_secs(5));
    let end = start.plus(Duration::from_secs(3600));
    let spec = json!({ "project": "other", "model": "l4", "gpus": 1, "start": start, "end": end });
    world.allow_node_types("other").await;
    let launch = ObjectRef::cluster_scoped("launch");
    world
        .edit(GPU_RESERVATIONS, &launch, |object| object["spec"] = spec)
        .await;
    world.until_released().await;
}

#[tokio::test]
async fn large_claims_cannot_keep_reserved_gpus() {
    let mut provider = in_cloud();
    provider["terraform"]["nodeTypes"][0]["maxCapacity"] = json!(8);
    let mut world = World::new(provider, &["eu"]).await;
    let keys = Vec::from_iter((0..8).map(|n| tenant_ref(&format!("m{n}"))));
    for key in &keys {
        let spec = json!({ "providerRef": "dc", "typeRef": "dc.cheap" });
        world.edit(NODE_CLAIMS, key, |claim| claim["spec"] = spec).await;
    }
    let are_available = |_: &World, claims: &[NodeClaim]| claims.iter().all(|c| c.status.phase == "Available");
    world.until("the machines run", are_available).await;
    for key in &keys {
        let padding = json!({ "padding": "x".repeat(220_000) });
        world
            .edit(NODE_CLAIMS, key, |claim| claim["metadata"]["annotations"] = padding)
            .await;
    }
    let start = world.sim.clock.wall();
    let end = start.plus(Duration::from_secs(3600));
    let spec = json!({ "project": "other", "model": "l4", "gpus": 8, "start": start, "end": end });
    world.allow_node_types("other").await;
    let launch = ObjectRef::cluster_scoped("launch");
    world
        .edit(GPU_RESERVATIONS, &launch, |object| object["spec"] = spec)
        .await;
    world.advance(5).await;
    assert_eq!(world.sim.cloud.0.lock().machines.len(), 0);
    assert_eq!(world.list(GPU_RESERVATIONS).await[0]["status"]["phase"], "Active");
}

#[tokio::test]
async fn sweep_releases_orphans_and_replaces_lost_machines() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    let lost = world.claims().await.remove(0).metadata.uid;
    world.sim.cloud.0.lock().machines = [("orphan".to_owned(), String::new())].into();
    let is_replaced = |_: &World, claims: &[NodeClaim]| claims.iter().all(|claim| claim.metadata.uid != lost);
    world.until("the lost machine's claim is gone", is_replaced).await;
    world.until_running(1).await;
    let machines = Vec::from_iter(world.sim.cloud.0.lock().machines.keys().cloned());
    assert_eq!(machines, [world.claims().await.remove(0).metadata.uid]);
}

#[tokio::test]
async fn machine_whose_claim_a_recovery_lost_stays_until_an_administrator_releases_it() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.sim.cloud.0.lock().machines = [("newer".to_owned(), String::new())].into();
    hanse_nodes::keep_unclaimed_machines(&world.sim.objects).await.unwrap();
    world.advance(5).await;
    assert_eq!(world.sim.cloud.0.lock().machines.len(), 1);
    let status = world.list(NODE_PROVIDERS).await[0]["status"].to_string();
    assert!(status.contains("UIDs newer"), "{status}");

    let release = |provider: &mut Value| provider["status"]["keepsUnclaimedMachines"] = json!(false);
    world
        .edit(NODE_PROVIDERS, &ObjectRef::cluster_scoped("dc"), release)
        .await;
    let is_released = |world: &World, _: &[NodeClaim]| world.sim.cloud.0.lock().machines.is_empty();
    world.until("the machine is released", is_released).await;

    // A recovery that has lost no claim needs no decision. Unlike a real one, it can conflict with the controllers.
    while let Err(error) = hanse_nodes::keep_unclaimed_machines(&world.sim.objects).await {
        assert!(format!("{error:?}").contains("PreconditionFailed"), "{error}");
    }
    world.advance(5).await;
    assert!(world.list(NODE_PROVIDERS).await[0]["status"]["keepsUnclaimedMachines"].is_null());
}

#[tokio::test]
async fn sleeping_or_deleted_tenant_releases_its_nodes_without_an_agent() {
    for sleeps in [true, false] {
        let mut world = World::new(in_cloud(), &["eu"]).await;
        world.tenant("eu").pods = 2;
        world.until_running(2).await;
        world.tenants.clear();
        if sleeps {
            let sleep = json!({ "sleepingSince": world.sim.clock.wall(), "sleepType": "forcedSleep" });
            let edit = |vci: &mut Value| vci["status"]["sleep"] = sleep;
            world.edit(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("eu"), edit).await;
            world.until_released().await;
        }
        world.delete_tenant().await;
    }
}

#[tokio::test]
async fn calls_of_an_earlier_host_and_oversized_reports_are_rejected() {
    let world = World::new(in_cloud(), &["eu"]).await;
    let calls = world.sim.nodes["eu-1"].regions.nodes().calls();
    let current = world.caller("eu").await.unwrap();
    let earlier = Caller {
        epoch: current.epoch - 1,
        ..current.clone()
    };
    assert!(matches!(calls.watch(earlier.clone()), Err(CallError::NotHost)));
    world.sim.advance(TICK).await;
    assert!(matches!(
        calls.report(&earlier, b"{}", true).await,
        Err(CallError::NotHost)
    ));
    world.sim.advance(TICK).await;
    let large = json!({ "nodes": vec![json!({}); 1001] }).to_string();
    assert!(matches!(
        calls.report(&current, large.as_bytes(), true).await,
        Err(CallError::TooLarge)
    ));
    // The tenant has used up its rate.
    assert!(calls.report(&current, b"{", true).now_or_never().is_none());
}

#[tokio::test]
async fn standby_follows_the_intent_but_reports_no_nodes() {
    let world = World::new(in_cloud(), &["eu", "us"]).await;
    let ask = |tenant: &mut Value| tenant["spec"]["standby"] = true.into();
    world.edit(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("eu"), ask).await;
    world.sim.run_until_quiet().await;

    let store = world.sim.store("eu").await.unwrap().spec;
    let standby = Caller {
        epoch: store.epochs.standby().unwrap().epoch,
        ..world.caller("eu").await.unwrap()
    };
    let calls = world.sim.nodes["eu-1"].regions.nodes().calls();
    assert!(calls.watch(standby.clone()).is_ok());
    assert!(matches!(
        calls.report(&standby, b"{}", true).await,
        Err(CallError::NotHost)
    ));
}

#[tokio::test]
async fn changing_report_is_not_written_and_yields_to_one_that_another_server_stores() {
    let world = World::new(in_cloud(), &["eu", "us"]).await;
    let key = tenant_ref("eu").key(NODE_OBSERVATIONS);
    let mut revisions = Vec::new();
    world.sim.advance(TICK).await;
    for count in [1, 2] {
        world.report_pending("eu-1", count, true).await;
        revisions.push(world.sim.objects.get(&key).await.unwrap().unwrap().revision);
    }
    assert_eq!(revisions[0], revisions[1]);
    // The agent does not reach the coordinator, or does not keep its call open.
    for (server, can_resend) in [("us-1", true), ("eu-1", false)] {
        let dropped = world.report_pending("eu-1", 3, true).await.dropped.unwrap();
        assert!(!dropped.is_cancelled());
        assert_eq!(world.list(NODE_OBSERVATIONS).await[0]["spec"].get("pending"), None);
        let receipt = world.report_pending(server, 4, can_resend).await;
        assert!(dropped.is_cancelled() && receipt.dropped.is_none());
        assert_eq!(receipt.coordinator, "eu-1");
    }
}

#[tokio::test]
async fn new_coordinator_without_the_report_neither_releases_nor_adds_a_node() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.tenant("eu").pods = 2;
    world.until_running(2).await;
    world.advance(10).await;
    let before = (world.list(NODE_POOL_SETS).await, world.claims().await);
    world.sim.kill("eu");
    world.sim.start("eu").await;
    world.sim.advance(Duration::from_secs(20)).await;
    assert_eq!(world.list(NODE_POOL_SETS).await, before.0);
    world.sim.advance(Duration::from_secs(40)).await;
    assert_eq!(world.claims().await, before.1);
    world.tenant("eu").pods = 0;
    world.until_released().await;
}

#[tokio::test]
async fn rollout_does_not_remove_a_pool_that_has_machines() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    let template = ObjectRef::cluster_scoped("gpu");
    let set = |values: &'static str| {
        move |object: &mut Value| object["spec"] = json!({ "template": { "helmRelease": { "values": values } } })
    };
    world.edit(VIRTUAL_CLUSTER_TEMPLATES, &template, set(VALUES)).await;
    let follow = |vci: &mut Value| vci["spec"]["templateRef"] = json!({ "name": "gpu", "version": "x.x.x" });
    world.edit(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("eu"), follow).await;
    world.advance(5).await;
    world.tenant("eu").pods = 1;
    world.until_running(1).await;

    world.edit(VIRTUAL_CLUSTER_TEMPLATES, &template, set("{}")).await;
    world.advance(20).await;
    let conditions = world.sim.vci("eu").await.unwrap().status.conditions;
    assert!(
        conditions.iter().any(|c| c.reason == "ConfirmationRequired"),
        "{conditions:#?}"
    );
    assert_eq!(world.claims().await[0].status.phase, "Available");
}

#[tokio::test]
async fn sleep_loses_a_machine_that_is_still_being_drained() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    world.tenants.clear();
    let name = world.claims().await.remove(0).metadata.name;
    let now = world.sim.clock.wall();
    let delete = |claim: &mut Value| claim["metadata"]["deletionTimestamp"] = json!(now);
    world.edit(NODE_CLAIMS, &tenant_ref(&name), delete).await;
    let is_draining = |_: &World, claims: &[NodeClaim]| claims.iter().any(|claim| claim.status.phase == "Draining");
    world.until("the drain has begun", is_draining).await;
    let inspector = hanse_nodes::Inspector {
        objects: world.sim.objects.clone(),
        tenants: hanse_state::LocalKeySpaces::shared(world.sim.nodes["eu-1"].tenants.clone()),
        clusters: None,
        clock: hanse_base::clock::SystemClock::shared(),
    };
    let tenant = world.sim.vci("eu").await.unwrap();
    let loss = inspector.loss(&tenant, Operation::Sleep).await.unwrap();
    assert!(loss.machines.contains(&name), "{loss}");
}

#[tokio::test]
async fn connection_test_outlasts_its_coordinator_and_decides_whether_the_provider_is_ready() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    let dc = ObjectRef::cluster_scoped("dc");
    for (request, is_broken, started, shown) in [(1, true, 1, "Degraded"), (2, false, 3, "Available")] {
        world.sim.cloud.0.lock().is_broken = is_broken;
        let ask = |object: &mut Value| object["status"]["requestedTest"] = json!(request);
        world.edit(NODE_PROVIDERS, &dc, ask).await;
        world
            .until("the test starts", |world, _| world.sim.cloud.0.lock().tests == started)
            .await;
        world.sim.kill("eu");
        world.sim.start("eu").await;
        world.advance(30).await;
        let provider = serde_json::from_value(world.list(NODE_PROVIDERS).await.remove(0)).unwrap();
        assert_eq!(requested_test(&provider).unwrap().failure().is_some(), is_broken);
        assert_eq!(shown_phase(&provider), shown);
        assert_eq!(world.sim.cloud.0.lock().tests, started + 1);
    }
}

#[tokio::test]
async fn first_key_that_another_server_requests_is_registered() {
    let mut world = World::new(in_cloud(), &["eu"]).await;
    world.tenant("eu").pods = 1;
    world.until_running(1).await;
    let credential = ObjectRef::cluster_scoped(world.claims().await.remove(0).metadata.uid);
    for key in ["first", "second"] {
        let request = |object: &mut Value| object["spec"]["requestedKeySha256"] = json!(key);
        world.edit(NODE_CREDENTIALS, &credential, request).await;
        world.advance(2).await;
        assert_eq!(world.list(NODE_CREDENTIALS).await[0]["spec"]["keySha256"], "first");
    }
}
