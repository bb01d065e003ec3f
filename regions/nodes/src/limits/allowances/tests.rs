//! Two registries that compete for one GPU. The tenant cluster `eu` is delegated, and `us` is not.

use super::*;
use crate::controllers::pools::Pools;
use crate::limits::allocation_guard::tests::{Fleet, provider};
use hanse_api::kinds::*;
use hanse_base::clock::testing::ManualClock;
use hanse_controller::{Cache, Delta, Scope};
use hanse_state::objects::Page;
use serde_json::{Value, json};

const NOW: Timestamp = Timestamp::from_millis(5000);
const WAITING: &str = "WaitingForAllowance";

impl Fleet {
    /// Adds a tenant cluster with a static pool. `path` is its namespace and name.
    pub(crate) async fn scale(&mut self, path: &str, model: &str, nodes: u32) {
        let selector = json!([{ "property": "hanse.dev/gpu-model", "value": model }]);
        let pools = json!([{ "name": "gpu", "quantity": nodes, "nodeTypeSelector": selector }]);
        let values = json!({ "enabled": true, "autoNodes": [{ "provider": "dc", "static": pools }] });
        let spec = json!({ "template": { "helmRelease": { "values": format!("privateNodes: {values}") } } });
        self.put(
            VIRTUAL_CLUSTER_INSTANCES,
            path,
            json!({ "metadata": { "uid": path }, "spec": spec }),
        )
        .await;
        let mut store = json!({ "tenant": path, "cluster": "host", "epoch": 1, "sealedPki": "", "group": 2 });
        if path.ends_with("eu") {
            store["delegation"] = json!({ "group": 2, "generation": 7 });
        }
        self.put(TENANT_STORES, path, json!({ "spec": store })).await;
    }

    pub(crate) async fn run<R: Reconciler<Cache = NodesCache>>(&mut self, reconciler: R) {
        for key in reconciler.keys(&self.cache) {
            for planned in reconciler.plan(&self.cache, &key, NOW).steps {
                let Ok(StepOutcome::Committed(commit)) = reconciler.step(&self.ctx, &planned.step).await else {
                    panic!("{planned:?}");
                };
                for key in commit.keys {
                    let object = ObjectRef::new(&key.namespace, &key.name);
                    self.cache.apply(&match self.ctx.objects.get(&key).await.unwrap() {
                        Some(stored) => Delta::put(key.kind, object, stored.value, stored.revision),
                        None => Delta::delete(key.kind, object, "{}", commit.revision),
                    });
                }
                self.cache.on_synced(commit.revision);
            }
        }
    }

    pub(crate) fn pools(&self) -> Pools {
        Pools::new(Scope::Fleet, Arc::new(ManualClock::new(NOW)))
    }

    async fn copy(&mut self, from: &Self, kind: KindName) {
        for stored in from.ctx.objects.list(&kind, None, Page::default()).await.unwrap().items {
            let object: Value = serde_json::from_slice(&stored.value).unwrap();
            self.put(kind, &format!("{}/{}", stored.namespace, stored.name), object)
                .await;
        }
    }

    /// Returns the number of a tenant cluster's claims, and why it has no more.
    pub(crate) fn state(&self, path: &str) -> (usize, &str) {
        let key = path
            .split_once('/')
            .map(|(namespace, name)| ObjectRef::new(namespace, name))
            .unwrap();
        let pools = &self.cache.pool_sets.object(&key).unwrap().status.pools;
        (self.cache.claims_naming(&key).len(), &pools[0].reason)
    }
}

async fn settle(management: &mut Fleet, region: &mut Fleet, is_connected: bool) {
    for _ in 0..8 {
        for side in [&mut *management, &mut *region] {
            side.run(side.pools()).await;
            side.run(Allowances).await;
        }
        if is_connected {
            region.copy(management, ALLOTMENTS).await;
            management.copy(region, ALLOWANCE_REPORTS).await;
            management.copy(region, NODE_CLAIMS).await;
        }
    }
}

/// Returns the management group and the region, before any allowance is allotted.
async fn registries(eu: &str, model: &str) -> [Fleet; 2] {
    let mut both = [Fleet::new().await, Fleet::new().await];
    let mut dc = provider(None);
    (both[1].cache.registry, dc["status"]) = (Some(2), json!({ "phase": "Available" }));
    for side in &mut both {
        side.put(NODE_PROVIDERS, "dc", dc.clone()).await;
        side.put(
            REGIONAL_REGISTRIES,
            "2",
            json!({ "spec": { "group": 2, "generation": 7 } }),
        )
        .await;
        side.scale(eu, model, 0).await;
    }
    both
}

const LIMITS: [[&str; 4]; 2] = [
    ["p-quota/eu", "p-quota/us", "l4", "GpuQuotaExceeded"],
    ["p-free/eu", "p-quota/us", "h100", "NoCapacity"],
];

#[tokio::test]
async fn cut_off_region_uses_what_it_was_allotted_in_advance() {
    for [eu, us, model, exhausted] in LIMITS {
        let [mut management, mut region] = registries(eu, model).await;
        settle(&mut management, &mut region, true).await;
        management.scale(us, model, 1).await;
        region.scale(eu, model, 1).await;
        settle(&mut management, &mut region, false).await;
        assert_eq!([region.state(eu), management.state(us)], [(1, ""), (0, WAITING)]);
        settle(&mut management, &mut region, true).await;
        assert_eq!([region.state(eu), management.state(us)], [(1, ""), (0, exhausted)]);
    }
}

#[tokio::test]
async fn region_is_allotted_nothing_while_it_is_silent() {
    for [eu, _, model, _] in LIMITS {
        let [mut management, mut region] = registries(eu, model).await;
        region.scale(eu, model, 1).await;
        for (time, expected) in [(Timestamp::from_millis(-5000), (0, WAITING)), (NOW, (1, ""))] {
            let heartbeat = json!({ "spec": { "syncedAt": time } });
            management.put(REGISTRY_HEARTBEATS, "2", heartbeat).await;
            settle(&mut management, &mut region, true).await;
            assert_eq!(region.state(eu), expected);
        }
    }
}

#[tokio::test]
async fn region_is_allotted_a_share_only_after_it_responds_to_an_offer() {
    for [eu, us, model, _] in LIMITS {
        for (is_connected, expected) in [(false, (1, "")), (true, (0, WAITING))] {
            let [mut management, mut region] = registries(eu, model).await;
            let heartbeat = json!({ "spec": { "syncedAt": NOW } });
            management.put(REGISTRY_HEARTBEATS, "2", heartbeat).await;
            region.run(Allowances).await;
            management.copy(&region, ALLOWANCE_REPORTS).await;
            settle(&mut management, &mut region, is_connected).await;
            management.scale(us, model, 1).await;
            settle(&mut management, &mut region, false).await;
            assert_eq!(management.state(us), expected);
        }
    }
}

#[tokio::test]
async fn unused_allowance_follows_the_demand() {
    for [eu, us, model, exhausted] in LIMITS {
        let [mut management, mut region] = registries(eu, model).await;
        settle(&mut management, &mut region, true).await;
        management.scale(us, model, 1).await;
        settle(&mut management, &mut region, true).await;
        region.scale(eu, model, 1).await;
        for (is_connected, reason) in [(false, WAITING), (true, exhausted)] {
            settle(&mut management, &mut region, is_connected).await;
            assert_eq!([region.state(eu), management.state(us)], [(0, reason), (1, "")]);
        }
    }
}

#[tokio::test]
async fn allocation_fails_if_its_limit_was_allotted_away_since_its_plan() {
    for [eu, us, model, _] in LIMITS {
        let [mut management, mut region] = registries(eu, model).await;
        management.scale(us, model, 1).await;
        let pools = management.pools();
        let mut plan = pools.plan(&management.cache, &ObjectRef::new("p-quota", "us"), NOW);
        region.run(Allowances).await;
        management.copy(&region, ALLOWANCE_REPORTS).await;
        management.run(Allowances).await;
        let result = pools.step(&management.ctx, &plan.steps.pop().unwrap().step).await;
        assert!(matches!(result, Err(StepError::Conflict(_))), "{result:?}");
    }
}

#[tokio::test]
async fn registries_together_leave_the_reserved_gpus_free() {
    let [mut management, mut region] = registries("p-free/eu", "l4").await;
    let spec = json!({ "project": "quota", "model": "l4", "gpus": 1, "end": Timestamp::from_millis(9000) });
    let status = json!({ "machines": { "dc.rack1": 1 } });
    for (side, tenant) in [(&mut management, "p-free/us"), (&mut region, "p-free/eu")] {
        side.put(NODE_TYPES, "dc.cloud", json!({ "spec": {} })).await;
        side.put(GPU_RESERVATIONS, "r", json!({ "spec": spec, "status": status }))
            .await;
        side.scale(tenant, "l4", 1).await;
    }
    settle(&mut management, &mut region, true).await;
    assert_eq!((management.state("p-free/us").0, region.state("p-free/eu").0), (1, 0));
}

#[tokio::test]
async fn only_a_complete_registry_acts_on_a_delegated_tenant() {
    let eu = ObjectRef::new("p-free", "eu");
    for (kind, key) in [
        (REGIONAL_REGISTRIES, ObjectRef::cluster_scoped("2")),
        (PROJECTS, ObjectRef::cluster_scoped("free")),
        (VIRTUAL_CLUSTER_INSTANCES, eu.clone()),
        (TENANT_STORES, eu.clone()),
    ] {
        let [management, mut region] = registries("p-free/eu", "l4").await;
        assert!(region.cache.reconciles(&eu) && !management.cache.reconciles(&eu));
        region.cache.apply(&Delta::delete(kind, key, "{}", 99));
        assert!(!region.cache.reconciles(&eu), "{kind:?}");
    }
}

#[tokio::test]
async fn sweep_waits_for_new_heartbeats() {
    for (is_connected, is_complete) in [(true, true), (true, false), (false, true)] {
        let [mut management, _] = registries("p-free/eu", "l4").await;
        let clock = Arc::new(ManualClock::new(NOW));
        let ctx = StepCtx {
            clock: clock.clone(),
            ..management.ctx.clone()
        };
        let mut waiting = Box::pin(crate::controllers::sweep::wait_for_regions(&ctx));
        let mut time = NOW;
        let result = loop {
            if let std::task::Poll::Ready(result) = futures::poll!(&mut waiting) {
                break result.unwrap();
            }
            time = time.plus(Duration::from_secs(is_connected.into()));
            let heartbeat = json!({ "spec": { "syncedAt": time, "incomplete": !is_complete } });
            management.put(REGISTRY_HEARTBEATS, "2", heartbeat).await;
            clock.advance(Duration::from_millis(100));
        };
        assert_eq!(result, is_connected && is_complete);
    }
}
