//! The scopes of the ledger that limit an allocation (docs/design/node-pools.md#allocation).

use std::collections::BTreeSet;

use hanse_api::access::quota::node_amounts;
use hanse_api::kinds::{PLATFORM_NAMESPACE, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::{NodeClaim, NodeType};
use hanse_autoscaler::allocation;
use hanse_controller::ObjectRef;
use hanse_ledger::{Class, Scope, guard};
use hanse_state::objects::Op;

use crate::cache::{NodesCache, tenant_of};
use crate::transaction::Write;

/// Number of scopes that capacities share by hash. All of their guards fit into one transaction, beside its claims.
const CAPACITY_SCOPES: u32 = 24;

/// What the plan of an allocation has relied on.
#[derive(Clone, Debug)]
pub(crate) struct AllocationGuard {
    revision: i64,
    /// The scopes whose usage it raises.
    raised: BTreeSet<Scope>,
    /// The scopes that only determine its limits, so that allocations do not conflict in them.
    limiting: BTreeSet<Scope>,
    unchanged: Vec<Write>,
}

impl AllocationGuard {
    /// Returns the guard for the new allocations of `claims`, which have one owner in `namespace`.
    pub(crate) fn new(cache: &NodesCache, namespace: &str, claims: &[&NodeClaim]) -> Self {
        let mut unchanged = vec![Write::from(same_project(cache, namespace))];
        if let Some(tenant) = claims.first().and_then(|claim| tenant_of(claim)) {
            unchanged.extend(cache.handover_guard(&tenant));
            // An update of the tenant cluster, such as a sleep, is checked for the machines that it would lose, and may
            // commit much later. It must then fail, so that it is checked again with these machines.
            unchanged.push(Write::touch(tenant.key(VIRTUAL_CLUSTER_INSTANCES)));
        }

        let mut guard = Self {
            revision: cache.counted_at(),
            raised: BTreeSet::new(),
            limiting: BTreeSet::from([Scope::catalog()]),
            unchanged,
        };
        for claim in claims {
            guard.add_scopes(cache, claim);
        }
        guard
    }

    fn add_scopes(&mut self, cache: &NodesCache, claim: &NodeClaim) {
        let Some(machine) = &claim.status.allocation else {
            return;
        };

        if !claim.status.tenant_uid.is_empty() {
            self.raised
                .insert(Scope::hashed(Class::Pools, &claim.status.tenant_uid));
        }

        if let Some(project) = cache.project(claim.namespace()) {
            let limits = project.quotas().node_limits();
            let amounts = node_amounts(&claim.spec.provider_ref, &machine.gpu_model, machine.gpus);
            if limits.keys().any(|name| amounts.contains_key(name)) {
                self.raised.insert(Scope::new(Class::Nodes, claim.namespace()));
            }
        }

        if let Some(node_type) = cache.capped_type(&machine.node_type) {
            self.raised.insert(capacity_scope(node_type));
            self.limiting.insert(Scope::new(Class::Nodes, PLATFORM_NAMESPACE));
        }
    }

    /// Returns the writes that the next commit must include.
    pub(crate) fn writes(&self) -> Vec<Write> {
        let mut ops = guard(&self.raised, self.revision);
        ops.extend(self.limiting.iter().map(|scope| scope.unchanged_since(self.revision)));
        ops.push(Scope::allocations().advance());

        let mut writes = self.unchanged.clone();
        writes.extend(ops.into_iter().map(Write::from));
        writes
    }

    /// Records that [`Self::writes`] were committed at `revision`, which proves that the plan was still valid then.
    pub(crate) const fn committed(&mut self, revision: i64) {
        self.revision = revision;
    }
}

/// Returns the guard for a change of node types, or of the machines that a reservation holds. It fails all allocations
/// that were planned before the change.
pub(crate) fn catalog_guard(cache: &NodesCache) -> Vec<Write> {
    let ops = guard([&Scope::catalog()], cache.counted_at());
    ops.into_iter().map(Write::from).collect()
}

/// Returns what a count of the machines in `namespace` depends on, apart from its own scope.
pub(crate) fn count_preconditions(cache: &NodesCache, namespace: &str) -> Vec<Op> {
    let mut scopes = BTreeSet::from([Scope::catalog()]);
    let mut ops = Vec::new();
    if namespace == PLATFORM_NAMESPACE {
        let capped = cache.types.objects().filter(|t| t.spec.max_capacity.is_some());
        scopes.extend(capped.map(capacity_scope));
    } else {
        ops.push(same_project(cache, namespace));
    }

    ops.extend(scopes.iter().map(|scope| scope.unchanged_since(cache.counted_at())));
    ops
}

fn same_project(cache: &NodesCache, namespace: &str) -> Op {
    let project = ObjectRef::cluster_scoped(project_of_namespace(namespace).unwrap_or(namespace));
    Op::Require {
        key: project.key(PROJECTS),
        revision: cache.projects.get(&project).map_or(0, |cached| cached.revision),
    }
}

/// Returns the scope of a node type's capacity. All servers must compute the same one.
fn capacity_scope(node_type: &NodeType) -> Scope {
    // A reservation can span all types of its GPU model.
    let model = allocation(node_type, "").gpu_model;
    let name = if model.is_empty() { node_type.name() } else { &model };

    let add = |hash: u32, byte: u8| hash.wrapping_mul(37).wrapping_add(u32::from(byte));
    let index = name.bytes().fold(0, add) % CAPACITY_SCOPES;
    Scope::new(Class::Capacity, index.to_string())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::controllers::catalog::Catalog;
    use hanse_api::Timestamp;
    use hanse_api::kinds::{KindName, NODE_PROVIDERS, NODE_TYPES, QUOTA_GUARDS};
    use hanse_api::nodes::catalog::node_types;
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_base::supervisor::Supervisor;
    use hanse_controller::{Cache, Delta, Fence, Reconciler, Scope, StepCtx};
    use hanse_crypto::seal::Sealer;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::objects::{Conflict, Objects};
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
    use serde_json::{Value, json};
    use std::sync::Arc;

    /// A store, and a cache that sees only what [`Self::put`] writes.
    pub(crate) struct Fleet {
        pub(crate) ctx: StepCtx,
        pub(crate) cache: NodesCache,
    }

    pub(crate) fn provider(cloud_capacity: Option<u32>) -> Value {
        let types = [
            ("cloud", "l4", cloud_capacity),
            ("rack1", "l4", Some(1)),
            ("rack2", "l4", Some(1)),
            ("h100", "h100", Some(1)),
        ];
        let types = types.map(|(name, model, capacity)| {
            json!({
                "name": name, "maxCapacity": capacity,
                "properties": { "hanse.dev/gpu-model": model }, "resources": { "nvidia.com/gpu": "1" },
            })
        });
        json!({ "metadata": { "name": "dc" }, "spec": { "simulated": { "nodeTypes": types } } })
    }

    fn without_quota() -> Value {
        json!({ "spec": { "allowedNodeTypes": [{ "name": "*" }] } })
    }

    fn with_quota() -> Value {
        let mut project = without_quota();
        project["spec"]["quotas"] = json!({ "project": { "gpu.hanse.dev/l4": "1" } });
        project
    }

    impl Fleet {
        pub(crate) async fn new() -> Self {
            let deps = LocalStoreDeps {
                writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
                clock: SystemClock::shared(),
                rng: SystemRng::shared(),
                supervisor: Supervisor::default(),
            };
            let store = LocalStore::open(GroupId::MANAGEMENT, deps).unwrap();
            let scope = Scope::Fleet;
            let ctx = StepCtx {
                objects: Objects::new(store.clone()),
                tenants: hanse_state::LocalKeySpaces::shared(store),
                sealer: Sealer::from_key(&Sealer::generate(SystemRng::shared().as_ref())).unwrap(),
                fence: Fence { scope, token: 0 },
                clock: SystemClock::shared(),
                rng: SystemRng::shared(),
            };
            let cache = NodesCache::default();
            let mut fleet = Self { ctx, cache };
            fleet.put(PROJECTS, "free", without_quota()).await;
            fleet.put(PROJECTS, "quota", with_quota()).await;
            for node_type in node_types(&serde_json::from_value(provider(None)).unwrap()) {
                fleet.put(NODE_TYPES, &node_type.metadata.name, json!(node_type)).await;
            }
            fleet
        }

        pub(crate) async fn put(&mut self, kind: KindName, name: &str, mut object: Value) {
            let (namespace, name) = name.split_once('/').unwrap_or(("", name));
            object["metadata"]["name"] = name.into();
            let key = ObjectRef::new(namespace, name);
            let objects = &self.ctx.objects;
            let expected = objects.get(&key.key(kind)).await.unwrap().map(|old| old.revision);
            let put = Op::put(key.key(kind), &object, expected).unwrap();
            let revision = objects.commit(vec![put]).await.unwrap();
            self.cache.apply(&Delta::put(kind, key, object.to_string(), revision));
            self.cache.on_revision(revision);
            self.cache.on_synced(revision);
        }

        fn plan(&self, [namespace, tenant, node_type]: [&str; 3]) -> Vec<Write> {
            let mut claim = NodeClaim::default();
            (claim.metadata.namespace, claim.status.tenant_uid) = (Some(namespace.into()), tenant.into());
            claim.status.allocation = Some(allocation(&self.cache.types.get_by_name(node_type).unwrap().object, ""));
            AllocationGuard::new(&self.cache, namespace, &[&claim]).writes()
        }

        async fn commits(&self, writes: &[Write]) -> bool {
            let result = crate::transaction::commit(&self.ctx, writes).await;
            result
                .inspect_err(|error| assert!(error.is_conflict(), "{error:?}"))
                .is_ok()
        }
    }

    const UNLIMITED: [&str; 3] = ["p-free", "a", "dc.cloud"];

    #[tokio::test]
    async fn allocations_conflict_only_if_they_share_a_limit() {
        for (first, second, expected) in [
            (UNLIMITED, ["p-free", "b", "dc.cloud"], true),
            (UNLIMITED, ["p-free", "a", "dc.h100"], false),
            (["p-quota", "a", "dc.cloud"], ["p-quota", "b", "dc.cloud"], false),
            (["p-quota", "a", "dc.cloud"], ["p-quota", "b", "dc.h100"], true),
            (["p-free", "a", "dc.rack1"], ["p-quota", "b", "dc.rack2"], false),
            (["p-free", "a", "dc.rack1"], ["p-quota", "b", "dc.h100"], true),
        ] {
            let fleet = Fleet::new().await;
            assert!(fleet.commits(&fleet.plan(first)).await);
            assert_eq!(
                fleet.commits(&fleet.plan(second)).await,
                expected,
                "{first:?} {second:?}"
            );
        }
    }

    #[tokio::test]
    async fn allocation_fails_if_a_limit_has_changed_since_its_plan() {
        for (kind, name, object, expected) in [
            (NODE_PROVIDERS, "dc", provider(None), true),
            (NODE_PROVIDERS, "dc", provider(Some(0)), false),
            (PROJECTS, "quota", without_quota(), true),
            (PROJECTS, "free", with_quota(), false),
            (QUOTA_GUARDS, "fleet.catalog/guard", json!({}), false),
        ] {
            let mut fleet = Fleet::new().await;
            fleet.put(NODE_PROVIDERS, "dc", provider(None)).await;
            let planned = fleet.plan(UNLIMITED);
            fleet.put(kind, name, object).await;
            let catalog = Catalog.plan(&fleet.cache, &"dc".to_owned(), Timestamp::from_millis(1000));
            assert!(fleet.commits(&catalog.steps[0].step).await);
            assert_eq!(fleet.commits(&planned).await, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn allocation_fails_an_update_of_its_tenant_that_was_checked_before() {
        let mut fleet = Fleet::new().await;
        fleet.put(VIRTUAL_CLUSTER_INSTANCES, "p-free/dev", json!({})).await;
        let key = ObjectRef::new("p-free", "dev").key(VIRTUAL_CLUSTER_INSTANCES);
        let checked = fleet.ctx.objects.get(&key).await.unwrap().unwrap();

        let mut claim = NodeClaim::new(&hanse_api::kinds::NODE_CLAIMS, "p-free", "gpu", Default::default());
        claim.spec.v_cluster_ref = "dev".to_owned();
        let allocation = AllocationGuard::new(&fleet.cache, "p-free", &[&claim]).writes();
        assert!(fleet.commits(&allocation).await);

        let stored = fleet.ctx.objects.get(&key).await.unwrap().unwrap();
        assert_eq!(stored.value, checked.value);
        assert!(!fleet.commits(&[Write::require(key, checked.revision)]).await);
    }

    #[tokio::test]
    async fn largest_allocation_fits_into_one_transaction() {
        let mut fleet = Fleet::new().await;
        let mut quota = without_quota();
        quota["spec"]["quotas"] = json!({ "project": { "nodeclaims": "999" } });
        fleet.put(PROJECTS, "quota", quota).await;
        fleet.scale("p-quota/dev", "l4", 0).await;

        let mut claims = Vec::new();
        for index in 0..crate::transaction::MAX_WRITES {
            let name = format!("dc.type{index}");
            fleet
                .put(NODE_TYPES, &name, json!({ "spec": { "maxCapacity": 1 } }))
                .await;

            let mut claim = NodeClaim::new(&hanse_api::kinds::NODE_CLAIMS, "p-quota", &name, Default::default());
            claim.spec.v_cluster_ref = "dev".to_owned();
            claim.status.tenant_uid = "dev".to_owned();
            claim.status.allocation = Some(allocation(fleet.cache.capped_type(&name).unwrap(), ""));
            claims.push(claim);
        }

        let guard = AllocationGuard::new(&fleet.cache, "p-quota", &Vec::from_iter(&claims));
        assert_eq!(guard.raised.len(), CAPACITY_SCOPES as usize + 2);

        let mut writes = guard.writes();
        writes.extend(claims.iter().map(|claim| Write::put(claim, None)));
        assert!(fleet.commits(&writes).await);
    }
}
