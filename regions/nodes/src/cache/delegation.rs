//! Which tenant clusters the node controllers of this registry act on.

use hanse_api::access::Owner;
use hanse_api::access::quota::allowance::parse_name;
use hanse_api::fleet::delegation::{Delegation, RegionalRegistry, is_reconciled_by};
use hanse_api::kinds::PLATFORM_NAMESPACE;
use hanse_api::nodes::NodeClaim;
use hanse_controller::{Delta, ObjectRef, key_of};
use hanse_ledger::allowances::{Allowances, consumer_id};
use hanse_ledger::{Class, Scope};

use super::{Change, NodesCache};
use crate::transaction::Write;

impl NodesCache {
    /// Returns an empty cache of the registry of a store group, or of the management group for `None`.
    pub(crate) fn of_registry(registry: Option<u32>) -> Self {
        Self {
            registry,
            ..Self::default()
        }
    }

    pub(super) fn apply_registry(&mut self, delta: &Delta) -> Option<Change> {
        self.allowances.apply(delta);
        let generation = |registry: &RegionalRegistry| registry.spec.generation;
        self.generations.summarize(delta, generation).then_some(Change::All)
    }

    pub(super) fn apply_allowance(&mut self, delta: &Delta) -> Option<Change> {
        self.allowances.apply(delta);
        parse_name(&delta.key.name).filter(|(source, ..)| *source == Class::Nodes.name())?;
        Some(Change::Allocation {
            namespace: delta.key.namespace.clone(),
            is_shared: delta.key.namespace == PLATFORM_NAMESPACE,
        })
    }

    pub(crate) fn allowances_in(&self, namespace: &str) -> Allowances {
        self.allowances.get(self.registry, &Scope::new(Class::Nodes, namespace))
    }

    /// Returns the ID under which a region reports the compute usage of `tenant`.
    pub(crate) fn account_id(&self, tenant: &ObjectRef, owner: &Owner) -> String {
        consumer_id(&tenant.name, self.delegation(tenant), owner, "")
    }

    pub(crate) fn delegation(&self, tenant: &ObjectRef) -> Option<Delegation> {
        self.stores.object(tenant)?.spec.delegation
    }

    /// Returns true if this registry acts on the machines of `tenant`, whose name is empty for standalone ones. In a
    /// region, a missing tenant cluster or project is being copied or erased, and was not deleted.
    pub(crate) fn reconciles(&self, tenant: &ObjectRef) -> bool {
        let is_complete = |delegation: Delegation| {
            let generation = self
                .generations
                .object(&ObjectRef::cluster_scoped(delegation.group.to_string()));
            generation == Some(&delegation.generation)
                && self.tenants.exists(tenant)
                && self.project(&tenant.namespace).is_some()
        };
        let delegation = self.delegation(tenant);
        is_reconciled_by(delegation, self.registry) && delegation.is_none_or(is_complete)
    }

    pub(crate) fn reconciles_claim(&self, claim: &NodeClaim) -> bool {
        self.reconciles(&ObjectRef::new(claim.namespace(), &claim.spec.v_cluster_ref))
    }

    /// Returns the precondition that `tenant` has not passed to another registry, unless it cannot.
    pub(crate) fn handover_guard(&self, tenant: &ObjectRef) -> Option<Write> {
        let store = self
            .stores
            .get(tenant)
            .filter(|store| store.object.spec.group.is_some())?;
        Some(Write::require(key_of(&store.object), store.revision))
    }
}
