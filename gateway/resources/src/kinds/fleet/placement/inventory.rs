//! The connected clusters and their load, from which the candidates for a tenant cluster are computed.

use crate::admission::find;
use hanse_api::access::limits::{CLUSTER_TENANTS, LimitScope, LimitValues, StringMap};
use hanse_api::access::{Project, ProjectSpec};
use hanse_api::fleet::placement::{self, Candidate, HostFacts, PlacementError, Rules, required_version};
use hanse_api::fleet::{AgentKey, Cluster, IntentObject, PlacementPolicy, Region};
use hanse_api::status::ApiResult;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_api::tenants::{NodeKind, Settings, VirtualClusterInstance};
use hanse_state::objects::{Objects, Stored};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the names of the regions that are drained.
pub(super) async fn drained_regions(objects: &Objects) -> ApiResult<Vec<String>> {
    let drained = objects.api::<Region>().select(|region| region.spec.drain).await?;
    Ok(drained.into_iter().map(|region| region.key.name).collect())
}

/// Returns the rules that a project and a tenant cluster select among `policies`, or the reason why there are none.
pub(super) fn rules(
    policies: &[Stored<PlacementPolicy>],
    project: &ProjectSpec,
    tenant: &Settings,
) -> Result<Rules, PlacementError> {
    placement::rules(project, tenant, |name| {
        let policy = policies.iter().find(|policy| policy.metadata.name == name);
        policy.map(|policy| policy.spec.clone())
    })
}

/// Number of tenant clusters on one connected cluster, and the slots that they need.
#[derive(Clone, Copy, Default)]
struct Load {
    all: usize,
    slots: usize,
}

/// Everything that decides whether a connected cluster can take a tenant cluster.
pub(super) struct Inventory {
    pub(super) clusters: Vec<Stored<Cluster>>,
    policies: Vec<Stored<PlacementPolicy>>,
    drained_regions: Vec<String>,
    revoked_clusters: BTreeSet<String>,
    loads: BTreeMap<String, Load>,
}

impl Inventory {
    /// Reads the inventory, without any load.
    pub(super) async fn read(objects: &Objects) -> ApiResult<Self> {
        let revoked = objects.api::<AgentKey>().select(|key| key.spec.is_revoked()).await?;
        let policies = objects.api().select(|_| true).await?;
        Ok(Self {
            clusters: objects.api().select(|_| true).await?,
            drained_regions: drained_regions(objects).await?,
            policies,
            revoked_clusters: revoked.into_iter().map(|key| key.key.name).collect(),
            loads: BTreeMap::new(),
        })
    }

    /// Reads the inventory with only the load of `cluster`, from its intent. Members can cause this at will, so its
    /// cost must not grow with the number of tenant clusters in the installation. Each counts as one slot here, and the
    /// controller rejects a move for which their sizes leave no capacity.
    pub(super) async fn read_for_target(objects: &Objects, cluster: &str) -> ApiResult<Self> {
        let mut inventory = Self::read(objects).await?;
        let intent = find(objects.api::<IntentObject>(), cluster).await?;
        let all = intent.map_or(0, |intent| intent.spec.tenant_ids().count());
        inventory.loads.insert(cluster.to_owned(), Load { all, slots: all });
        Ok(inventory)
    }

    /// Counts `tenant` against the capacity of `cluster`.
    pub(super) fn add(&mut self, cluster: &str, tenant: &VirtualClusterInstance) {
        let load = self.loads.entry(cluster.to_owned()).or_default();
        load.all += 1;
        if let Some(host) = self.clusters.iter().find(|host| host.metadata.name == cluster) {
            let config = TenantConfig::shared(definition(tenant));
            load.slots += config.slots(tenant, placement::runtime_on(host, tenant, &config));
        }
    }

    /// Describes every connected cluster as a host for `tenant`. Fails with the reason if its policies are unusable.
    pub(super) fn candidates(
        &self,
        project: &Project,
        tenant: &VirtualClusterInstance,
    ) -> Result<Vec<Candidate>, PlacementError> {
        let rules = rules(&self.policies, &project.spec, &tenant.spec.settings)?.confined(project, tenant);
        let config = TenantConfig::of(tenant);
        let version = required_version(tenant, config.requested_version(tenant));
        let is_simulated = tenant.status.nodes.is_some_and(NodeKind::has_simulated);

        let candidate = |cluster: &Stored<Cluster>| {
            let load = self.loads.get(&cluster.metadata.name).copied().unwrap_or_default();
            let runtime = placement::runtime_on(cluster, tenant, &config);
            let slots = config.slots(tenant, runtime);
            let facts = HostFacts {
                draining: self.drained_regions.contains(&cluster.spec.region),
                revoked: self.revoked_clusters.contains(&cluster.metadata.name),
                version,
                running: Version::parse(&tenant.status.kubernetes_version),
                runtime_problem: placement::runtime_problem(cluster, tenant, &config, project, &rules, is_simulated),
                lacks_nodes: placement::lacks_nodes(cluster, tenant, &config),
                runtime,
                replicas: config.size.replicas,
                slots,
                tenants: if slots == 0 { load.all } else { load.slots },
                capacity: capacity(cluster),
            };
            Candidate::new(cluster, project, &rules, facts)
        };
        Ok(self.clusters.iter().map(candidate).collect())
    }
}

/// Returns the maximum number of tenant clusters that may be awake on `cluster`.
fn capacity(cluster: &Cluster) -> usize {
    let limits = LimitValues::resolve(LimitScope::Cluster, &StringMap::new(), &cluster.spec.limits);
    usize::try_from(limits.get(&CLUSTER_TENANTS)).unwrap_or(usize::MAX)
}
