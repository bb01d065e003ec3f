//! The preconditions that keep concurrent allocations within their limits (docs/design/0042-node-pools.md#allocation).
//!
//! Each scope that limits an allocation has a `NodeLedger`. Of two commits that advance it from the same revision, only
//! the first succeeds. The limits themselves are only required to be unchanged, so other allocations do not conflict.

use std::collections::BTreeSet;

use hanse_api::access::quota::node_amounts;
use hanse_api::kinds::{NODE_LEDGERS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::ledger::LEDGER_NAME;
use hanse_api::nodes::{NodeClaim, NodeLedger, NodeType};
use hanse_autoscaler::allocation;
use hanse_controller::{ObjectRef, key_of};
use hanse_state::objects::{ObjectError, Op};

use crate::cache::{NodesCache, tenant_of};
use crate::writes::Write;

/// Number of ledgers for tenant clusters, and for projects. Scopes share them by hash, so none is ever deleted.
const OWNER_LEDGERS: u32 = 1024;
/// Number of ledgers for capacities. All of them fit into one transaction, beside its claims.
const CAPACITY_LEDGERS: u32 = 48;

/// What a plan has relied on.
#[derive(Clone, Debug)]
pub(crate) struct LedgerGuard {
    /// The ledgers to advance, with their revisions.
    ledgers: Vec<(NodeLedger, Option<i64>)>,
    unchanged: Vec<Write>,
}

impl LedgerGuard {
    fn new(cache: &NodesCache, names: BTreeSet<String>, unchanged: Vec<Write>) -> Self {
        let load = |name: String| match cache.ledgers.get_by_name(&name) {
            Some(cached) => (NodeLedger::clone(&cached.object), Some(cached.revision)),
            None => (NodeLedger::new(&NODE_LEDGERS, "", name, Default::default()), None),
        };
        let ledgers = names.into_iter().map(load).collect();
        Self { ledgers, unchanged }
    }

    /// Returns the guard for a change of node types, or of the machines that a reservation holds. It fails all
    /// allocations that were planned before the change.
    pub(crate) fn for_fleet(cache: &NodesCache) -> Self {
        Self::new(cache, BTreeSet::from([LEDGER_NAME.to_owned()]), Vec::new())
    }

    /// Returns the guard for the new allocations of `claims`, which have one owner in `namespace`.
    pub(crate) fn for_claims(cache: &NodesCache, namespace: &str, claims: &[&NodeClaim]) -> Self {
        let mut names = BTreeSet::from_iter(claims.iter().flat_map(|claim| ledgers_of(cache, claim)));
        let project = ObjectRef::cluster_scoped(project_of_namespace(namespace).unwrap_or(namespace));
        let revision = cache.projects.get(&project).map_or(0, |cached| cached.revision);
        let mut unchanged = vec![Write::require(project.key(PROJECTS), revision)];

        if let Some(tenant) = claims.first().and_then(|claim| tenant_of(claim)) {
            unchanged.extend(cache.handover_guard(&tenant));
            // An update of the tenant cluster, such as a sleep, is checked for the machines that it would lose, and may
            // commit much later. It must then fail, so that it is checked again with these machines.
            unchanged.push(Write::touch(tenant.key(VIRTUAL_CLUSTER_INSTANCES)));
        }

        let fleet = ObjectRef::cluster_scoped(LEDGER_NAME);
        let revision = cache.ledgers.get(&fleet).map_or(0, |cached| cached.revision);
        unchanged.push(Write::require(fleet.key(NODE_LEDGERS), revision));
        Self::new(cache, names, unchanged)
    }

    /// Returns the operations that go with a grant or a return of the limits in `namespace`. Giving a part of a limit
    /// away conflicts with allocations in the same way as they do with each other.
    pub(crate) fn for_allowances(cache: &NodesCache, namespace: &str) -> Result<Vec<Op>, ObjectError> {
        let fleet = ObjectRef::cluster_scoped(LEDGER_NAME);
        let revision = cache.ledgers.get(&fleet).map_or(0, |cached| cached.revision);
        let mut ops = vec![Op::Require {
            key: fleet.key(NODE_LEDGERS),
            revision,
        }];
        let names = match project_of_namespace(namespace).and_then(|name| cache.projects.get_by_name(name)) {
            Some(project) => {
                ops.push(Op::Require {
                    key: key_of(&project.object),
                    revision: project.revision,
                });
                BTreeSet::from([ledger_name("project", &project.object.metadata.uid, OWNER_LEDGERS)])
            }
            None => cache
                .types
                .objects()
                .filter(|t| t.spec.max_capacity.is_some())
                .map(capacity_ledger)
                .collect(),
        };
        for (mut ledger, revision) in Self::new(cache, names, Vec::new()).ledgers {
            ledger.spec.sequence = ledger.spec.sequence.wrapping_add(1);
            ops.push(Op::put(key_of(&ledger), &ledger, revision)?);
        }
        Ok(ops)
    }

    /// Returns the writes that the next commit must include.
    pub(crate) fn advance(&mut self) -> Vec<Write> {
        let mut writes = self.unchanged.clone();
        for (ledger, revision) in &mut self.ledgers {
            ledger.spec.sequence = ledger.spec.sequence.wrapping_add(1);
            writes.push(Write::put(&*ledger, *revision));
        }
        writes
    }

    /// Records the revision at which the result of [`Self::advance`] was committed.
    pub(crate) fn committed(&mut self, revision: i64) {
        for (_, expected) in &mut self.ledgers {
            *expected = Some(revision);
        }
    }
}

/// Returns the names of the ledgers of the scopes that limit a claim's machine.
fn ledgers_of(cache: &NodesCache, claim: &NodeClaim) -> Vec<String> {
    let Some(machine) = &claim.status.allocation else {
        return Vec::new();
    };
    // Pools have sizes and limits. A standalone machine has none, but the deletion of its provider must notice it.
    let owner = match claim.status.tenant_uid.is_empty() {
        true => &claim.metadata.uid,
        false => &claim.status.tenant_uid,
    };
    let mut names = vec![ledger_name("tenant", owner, OWNER_LEDGERS)];
    if let Some(project) = cache.project(claim.namespace()) {
        let amounts = node_amounts(&claim.spec.provider_ref, &machine.gpu_model, machine.gpus);
        if project
            .spec
            .quotas
            .node_limits()
            .keys()
            .any(|key| amounts.contains_key(key))
        {
            names.push(ledger_name("project", &project.metadata.uid, OWNER_LEDGERS));
        }
    }
    names.extend(cache.capped_type(&machine.node_type).map(capacity_ledger));
    names
}

fn capacity_ledger(node_type: &NodeType) -> String {
    // A reservation can span all types of its GPU model.
    let model = allocation(node_type, "").gpu_model;
    let scope = if model.is_empty() { node_type.name() } else { &model };
    ledger_name("capacity", scope, CAPACITY_LEDGERS)
}

/// Returns the name of a scope's ledger, which is one of `count`. All servers must compute the same one.
fn ledger_name(class: &str, scope: &str, count: u32) -> String {
    let add = |hash: u32, byte: u8| hash.wrapping_mul(37).wrapping_add(u32::from(byte));
    format!("{class}-{}", scope.bytes().fold(0, add) % count)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::catalog::Catalog;
    use hanse_api::Timestamp;
    use hanse_api::kinds::{KindName, NODE_PROVIDERS, NODE_TYPES};
    use hanse_api::nodes::catalog::node_types;
    use hanse_controller::{Cache, Delta, Fence, Reconciler, Scope, StepCtx};
    use hanse_runtime::clock::SystemClock;
    use hanse_runtime::rng::SystemRng;
    use hanse_runtime::seal::Sealer;
    use hanse_runtime::supervisor::Supervisor;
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

    fn with_quota() -> Value {
        json!({ "spec": { "quotas": { "project": { "gpu.hanse.dev/l4": "1" } } } })
    }

    impl Fleet {
        pub(crate) async fn new() -> Self {
            let deps = LocalStoreDeps {
                writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
                clock: SystemClock::shared(),
                rng: SystemRng::shared(),
                supervisor: Supervisor::default(),
            };
            let (store, scope) = (LocalStore::open(GroupId::MANAGEMENT, deps).unwrap(), Scope::Fleet);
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
            fleet.put(PROJECTS, "free", json!({})).await;
            fleet.put(PROJECTS, "quota", with_quota()).await;
            for node_type in node_types(&serde_json::from_value(provider(None)).unwrap()) {
                fleet.put(NODE_TYPES, &node_type.metadata.name, json!(node_type)).await;
            }
            fleet
        }

        pub(crate) async fn put(&mut self, kind: KindName, name: &str, mut object: Value) {
            let (namespace, name) = name.split_once('/').unwrap_or(("", name));
            object["metadata"]["name"] = name.into();
            let (key, objects) = (ObjectRef::new(namespace, name), &self.ctx.objects);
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
            LedgerGuard::for_claims(&self.cache, namespace, &[&claim]).advance()
        }

        async fn commits(&self, writes: &[Write]) -> bool {
            let result = crate::writes::commit(&self.ctx, writes).await;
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
    async fn allocation_fails_if_a_limit_or_a_server_has_changed_since_its_plan() {
        for (kind, name, object, expected) in [
            (NODE_PROVIDERS, "dc", provider(None), true),
            (NODE_PROVIDERS, "dc", provider(Some(0)), false),
            (PROJECTS, "quota", json!({}), true),
            (PROJECTS, "free", with_quota(), false),
            (NODE_LEDGERS, LEDGER_NAME, json!({}), false),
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
        let allocation = LedgerGuard::for_claims(&fleet.cache, "p-free", &[&claim]).advance();
        assert!(fleet.commits(&allocation).await);

        let stored = fleet.ctx.objects.get(&key).await.unwrap().unwrap();
        assert_eq!(stored.value, checked.value);
        assert!(!fleet.commits(&[Write::require(key, checked.revision)]).await);
    }
}
