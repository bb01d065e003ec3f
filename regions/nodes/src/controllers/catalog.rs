//! The `node_catalog` controller: keeps each provider's node types and phase current.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::kinds::NODE_TYPES;
use hanse_api::nodes::catalog::node_types;
use hanse_api::nodes::node_type::{ALL_CLAIMED, NodeTypeCapacity};
use hanse_api::nodes::provider::{ProviderTest, requested_test};
use hanse_api::nodes::{NodeProvider, NodeType, separation};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_autoscaler::Occupancy;
use hanse_controller::{Plan, Reconciler, StepCtx, StepError, StepOutcome};

use crate::cache::{Change, NodesCache, all};
use crate::limits::allocation_guard::catalog_guard;
use crate::transaction::{self, MAX_WRITES, Write};

/// Condition of a provider: no check shows that it may not work. Only its phase decides whether it accepts claims.
const READY: &str = "Ready";
/// Condition of a provider: the latest sweep has read its inventory, and no machine waits for a decision.
pub(crate) const INVENTORY_READ: &str = "InventoryRead";
/// Reason of that condition if the provider cannot work with its configuration.
pub(crate) const INVALID_CONFIGURATION: &str = "InvalidConfiguration";
/// Condition of a node type: another machine can be claimed.
const HAS_CAPACITY: &str = "HasCapacity";

/// Reconciler of providers and their node types. Its keys are the names of the providers.
#[derive(Debug)]
pub struct Catalog;

#[async_trait]
impl Reconciler for Catalog {
    type Cache = NodesCache;
    type Key = String;
    type Step = Vec<Write>;

    const NAME: &'static str = "node_catalog";
    const MAX_HOT_LOOP_DELAY: Duration = Duration::from_secs(5);

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<String> {
        match change {
            Change::Provider(name) | Change::TypeStatus(name) => vec![name.clone()],
            Change::Allocation { .. } | Change::All => self.keys(cache),
            Change::Tenant(_) | Change::Pools(_) | Change::Claim(_) | Change::Environment(_) => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<String> {
        let of_types = all(&cache.types).into_iter().map(|t| t.spec.provider_ref.clone());
        let mut names = Vec::from_iter(cache.providers.iter().map(|(key, _)| key.name.clone()).chain(of_types));
        names.sort();
        names.dedup();
        names
    }

    fn plan(&self, cache: &NodesCache, name: &String, now: Timestamp) -> Plan<Vec<Write>> {
        cache.plan_if_settled(now, || {
            let cached = cache.providers.get_by_name(name);
            let provider = cached.map(|cached| cached.object.as_ref());
            let offered = provider.filter(|provider| provider.metadata.deletion_timestamp.is_none());
            let wanted = offered.map(node_types).unwrap_or_default();

            let own_types = Vec::from_iter(cache.types.objects().filter(|t| t.spec.provider_ref == *name));
            let is_kept = |old: &&NodeType| wanted.iter().any(|t| t.name() == old.name() && t.spec == old.spec);
            let changes_types = !own_types.iter().all(is_kept);

            let mut writes = type_writes(cache, name, wanted, now);
            if let Some(cached) = cached {
                // This comes after the types, so that an available provider has all of them.
                let next = with_status(&cached.object, now);
                if next != *cached.object {
                    writes.push(Write::put(&next, Some(cached.revision)));
                }
            }
            if changes_types {
                // The guard is valid for one commit. The next plan has the rest.
                let guard = catalog_guard(cache);
                writes.truncate(MAX_WRITES - guard.len());
                writes.extend(guard);
            }

            let pauses = own_types.iter().flat_map(|t| t.status.pause_ends());
            let mut plan = Plan::converged().with_requeue(pauses.filter(|until| *until > now).min());
            for batch in writes.chunks(MAX_WRITES) {
                plan = plan.then("the provider or its claims have changed", batch.to_vec());
            }
            plan
        })
    }

    async fn step(&self, ctx: &StepCtx, writes: &Vec<Write>) -> Result<StepOutcome, StepError> {
        transaction::commit(ctx, writes).await
    }
}

/// Returns the writes that make `wanted` the node types of `provider`.
fn type_writes(cache: &NodesCache, provider: &str, wanted: Vec<NodeType>, now: Timestamp) -> Vec<Write> {
    let mut writes = Vec::new();
    for (key, cached) in cache.types.iter() {
        if cached.object.spec.provider_ref == provider && wanted.iter().all(|t| t.metadata.name != key.name) {
            writes.push(Write::delete(key.key(NODE_TYPES), cached.revision));
        }
    }
    let occupancy = cache.occupancy(now);
    for mut node_type in wanted {
        let cached = cache.types.get_by_name(&node_type.metadata.name);
        node_type.metadata.generation = 1;
        if let Some(before) = cached.map(|cached| cached.object.as_ref()) {
            let spec = node_type.spec;
            node_type = before.clone();
            if spec != before.spec {
                node_type.metadata.generation += 1;
            }
            node_type.spec = spec;
        }
        update_status(&mut node_type, &occupancy, now);
        if cached.is_none_or(|cached| *cached.object != node_type) {
            writes.push(Write::put(&node_type, cached.map(|c| c.revision)));
        }
    }
    writes
}

fn update_status(node_type: &mut NodeType, occupancy: &Occupancy, now: Timestamp) {
    let NodeType {
        metadata, spec, status, ..
    } = node_type;

    let total = spec.max_capacity;
    let claimed = occupancy.claimed(&metadata.name);
    status.capacity = NodeTypeCapacity { total, claimed };
    status.unavailable_until = status.unavailable_until.filter(|until| *until > now);
    status.unavailable_for_projects.retain(|_, until| *until > now);

    let (reason, message) = match status.unavailable_until {
        Some(_) => (
            "ProviderExhausted",
            "its provider had no capacity; it is tried again at status.unavailableUntil",
        ),
        None if total.is_some_and(|total| claimed >= total) => (
            ALL_CLAIMED,
            "all of its machines are claimed or quarantined; raise maxCapacity in the NodeProvider if there are more",
        ),
        None => (HAS_CAPACITY, ""),
    };
    let condition = Condition::new(HAS_CAPACITY, reason == HAS_CAPACITY, reason, message);
    status.conditions.set(condition, metadata.generation, now);
}

/// Returns a provider with its phase, and the conditions `Ready` and `TenantsSeparated`.
fn with_status(before: &NodeProvider, now: Timestamp) -> NodeProvider {
    let generation = before.metadata.generation;
    let test = requested_test(before).filter(|test| test.observed_generation == generation);
    let (reason, message) = if let Some(unmet) = before.status.conditions.unmet(INVENTORY_READ) {
        (unmet.reason.as_str(), unmet.message.clone())
    } else if let Some(failed) = test.and_then(ProviderTest::failure) {
        let message = format!(
            "its connection test failed at {:?}; correct the cause, and test it again",
            failed.check
        );
        ("TestFailed", message)
    } else {
        (READY, String::new())
    };

    let mut provider = before.clone();
    let status = &mut provider.status;
    let phase = if reason == INVALID_CONFIGURATION {
        "Failed"
    } else {
        "Available"
    };

    status.phase = phase.to_owned();
    let condition = Condition::new(READY, reason == READY, reason, message);
    status.conditions.set(condition, generation, now);

    let separated = separation::condition(&before.spec);
    status.conditions.set(separated, generation, now);
    provider
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::nodes::provider::{Metal3Provider, TENANTS_SEPARATED, shown_phase};

    #[test]
    fn only_an_available_provider_is_ready() {
        let mut provider = NodeProvider::default();
        let now = Timestamp::default();
        for (reason, shown) in [
            ("ListFailed", "Degraded"),
            (INVALID_CONFIGURATION, "Failed"),
            (INVENTORY_READ, "Available"),
        ] {
            let inventory = Condition::new(INVENTORY_READ, reason == INVENTORY_READ, reason, "");
            provider.status.conditions.set(inventory, 0, now);
            provider = with_status(&provider, now);
            assert_eq!(shown_phase(&provider), shown);
            assert_eq!(provider.status.conditions.is_true(READY), shown == "Available");
        }
    }

    #[test]
    fn provider_with_a_shared_network_says_so_and_is_available() {
        let mut provider = NodeProvider::default();
        provider.spec.metal3 = Some(Metal3Provider::default());

        let provider = with_status(&provider, Timestamp::default());
        assert!(provider.status.conditions.find(TENANTS_SEPARATED).unwrap().is_false());
        assert_eq!(shown_phase(&provider), "Available");
    }
}
