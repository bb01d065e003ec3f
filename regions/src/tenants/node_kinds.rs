//! Derives the kind of a tenant cluster's nodes from its definition, its node claims and their providers.

use hanse_api::fleet::intent::Runtime;
use hanse_api::nodes::drift::kubelet_of;
use hanse_api::nodes::{NodeClaim, NodeProvider};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::virtual_cluster_instance::fixed_simulated_nodes;
use hanse_api::tenants::{NodeKind, VirtualClusterInstance};
use hanse_controller::{Delta, Index, KindCache, ObjectRef};

/// The parts of node providers and node claims that tell simulated nodes from real ones, and that limit upgrades.
#[derive(Debug, Default)]
pub(crate) struct NodeKinds {
    /// True for a simulated provider.
    providers: KindCache<bool>,
    claims: KindCache<ClaimSummary>,
    claims_by_tenant: Index<ObjectRef>,
}

/// What the cache keeps of a node claim.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClaimSummary {
    /// Name of its tenant cluster, which is empty for a standalone machine.
    tenant: String,
    provider: String,
    kubelet: Option<Version>,
    is_in_transit: bool,
}

impl NodeKinds {
    /// Returns true if the change may affect tenant clusters.
    pub(crate) fn apply_provider(&mut self, delta: &Delta) -> bool {
        self.providers
            .summarize(delta, |provider: &NodeProvider| provider.spec.simulated.is_some())
    }

    /// Returns the tenant clusters that the change may affect.
    pub(crate) fn apply_claim(&mut self, delta: &Delta) -> Vec<ObjectRef> {
        let summary = |claim: &NodeClaim| ClaimSummary {
            tenant: claim.spec.v_cluster_ref.clone(),
            provider: claim.spec.provider_ref.clone(),
            kubelet: kubelet_of(claim),
            is_in_transit: hanse_nodes::is_in_transit(claim),
        };
        if !self.claims.summarize(delta, summary) {
            return Vec::new();
        }

        let claim = self.claims.object(&delta.key).filter(|claim| !claim.tenant.is_empty());
        let tenant = claim.map(|claim| ObjectRef::new(&delta.key.namespace, &claim.tenant));
        self.claims_by_tenant.set(&delta.key, tenant)
    }

    /// Returns the names of a tenant cluster's nodes with the versions of their kubelets.
    pub(crate) fn kubelets(&self, key: &ObjectRef) -> impl Iterator<Item = (&str, Version)> {
        let claims = self.claims_by_tenant.get(key).iter();
        claims.filter_map(|claim| Some((claim.name.as_str(), self.claims.object(claim)?.kubelet?)))
    }

    /// Returns true if a provider may be creating or deleting a machine of a tenant cluster.
    pub(crate) fn is_in_transit(&self, key: &ObjectRef) -> bool {
        let mut claims = self.claims_by_tenant.get(key).iter();
        claims.any(|claim| self.claims.object(claim).is_some_and(|claim| claim.is_in_transit))
    }

    /// Returns the kind of a placed tenant cluster. Pools count even while they are empty.
    pub(crate) fn of(&self, key: &ObjectRef, tenant: &VirtualClusterInstance, config: &TenantConfig) -> NodeKind {
        if tenant.status.runtime == Some(Runtime::Helm) || is_external(tenant) {
            return NodeKind::Shared;
        }

        let has_fixed = fixed_simulated_nodes(tenant, config.private_nodes.is_some()) > 0;
        let Some(private) = &config.private_nodes else {
            return if has_fixed { NodeKind::Simulated } else { NodeKind::None };
        };

        let claims = self.claims_by_tenant.get(key).iter();
        let of_claims = claims
            .filter_map(|claim| self.claims.object(claim))
            .map(|claim| &claim.provider);
        let mut providers = private.pools.iter().map(|pool| &pool.provider).chain(of_claims);
        let is_simulated = |name: &String| self.providers.get_by_name(name).is_some_and(|found| *found.object);

        if !has_fixed && !providers.clone().any(is_simulated) {
            NodeKind::Private
        } else if providers.all(is_simulated) {
            NodeKind::Simulated
        } else {
            NodeKind::PartlySimulated
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, tenant_ref, vci};
    use hanse_api::kinds::{NODE_CLAIMS, NODE_PROVIDERS};
    use serde_json::json;

    #[test]
    fn every_source_of_simulated_nodes_is_shown() {
        let private = "privateNodes: {enabled: true}";
        let pool = "privateNodes: {enabled: true, autoNodes: [{provider: lab, dynamic: [{name: a}]}]}";
        for (values, nodes, claim, expected) in [
            ("", None, None, NodeKind::Simulated),
            ("", Some(0), None, NodeKind::None),
            (private, None, None, NodeKind::Private),
            (private, None, Some("cloud"), NodeKind::Private),
            (private, None, Some("lab"), NodeKind::Simulated),
            (private, Some(1), Some(""), NodeKind::PartlySimulated),
            (pool, None, None, NodeKind::Simulated),
            (pool, None, Some("cloud"), NodeKind::PartlySimulated),
        ] {
            let mut fixture = Fixture::new();
            let mut tenant = vci("a");
            let lab = json!({ "metadata": { "name": "lab" }, "spec": { "simulated": {} } });
            fixture.put(NODE_PROVIDERS, &ObjectRef::cluster_scoped("lab"), &lab);
            if let Some(provider) = claim {
                let spec = json!({ "vClusterRef": "a", "providerRef": provider });
                fixture.put(
                    NODE_CLAIMS,
                    &tenant_ref("n"),
                    &json!({ "metadata": { "name": "n" }, "spec": spec }),
                );
            }
            tenant.spec.template = serde_json::from_value(json!({ "helmRelease": { "values": values } })).unwrap();
            tenant.spec.settings.simulated_nodes = nodes;
            let kind = fixture
                .cache
                .node_kinds
                .of(&tenant_ref("a"), &tenant, &TenantConfig::of(&tenant));
            assert_eq!(kind, expected, "{values} {nodes:?} {claim:?}");
        }
    }
}
