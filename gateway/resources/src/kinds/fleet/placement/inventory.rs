//! The connected clusters and their load, from which the candidates for a tenant cluster are computed.

use crate::admission::find;
use hanse_api::access::limits::{CLUSTER_TENANTS, LimitScope, LimitValues, StringMap};
use hanse_api::access::{Project, ProjectSpec};
use hanse_api::fleet::placement::{self, Candidate, HostFacts, PlacementError, Rules, required_version};
use hanse_api::fleet::survival::{Failover, Host};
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
#[derive(Clone)]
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
        objects.revision().await?;
        Self::read_local(objects).await
    }

    /// Like [`Self::read`], but from the local replica, which needs no quorum and may be stale.
    pub(super) async fn read_local(objects: &Objects) -> ApiResult<Self> {
        let keys = objects.api::<AgentKey>().local();
        let revoked = keys.select(|key| key.spec.is_revoked()).await?;
        let regions = objects.api::<Region>().local();
        let drained = regions.select(|region| region.spec.drain).await?;
        let policies = objects.api().local().select(|_| true).await?;
        Ok(Self {
            clusters: objects.api().local().select(|_| true).await?,
            drained_regions: drained.into_iter().map(|region| region.key.name).collect(),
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

    /// Sets the slots that are used on each connected cluster.
    pub(super) fn set_slots(&mut self, used: BTreeMap<String, usize>) {
        for (cluster, slots) in used {
            self.loads.insert(cluster, Load { all: slots, slots });
        }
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

    /// Returns the inventory as it is once `changed` has replaced the policy with its name.
    pub(super) fn with_policy(&self, changed: &PlacementPolicy) -> Self {
        let mut inventory = self.clone();
        if let Some(policy) = inventory.policies.iter_mut().find(|it| it.name() == changed.name()) {
            policy.object.spec.clone_from(&changed.spec);
        }
        inventory
    }

    /// Returns the inventory as it is once `region` is drained.
    pub(super) fn with_drain(&self, region: &str) -> Self {
        let mut inventory = self.clone();
        inventory.drained_regions.push(region.to_owned());
        inventory
    }

    /// Returns the connected clusters whose agent the failover controller expects to hear. `loads` has their slots.
    pub(super) fn hosts(&self, loads: &BTreeMap<String, usize>) -> Vec<Host> {
        let has_agent = |cluster: &&Stored<Cluster>| {
            !cluster.status.phase.is_empty() && !self.revoked_clusters.contains(cluster.name())
        };
        let host = |cluster: &Stored<Cluster>| Host {
            name: cluster.name().to_owned(),
            region: cluster.spec.region.clone(),
            is_up: cluster.status.online,
            load: loads.get(cluster.name()).copied().unwrap_or_default(),
            capacity: capacity(cluster),
        };
        self.clusters.iter().filter(has_agent).map(host).collect()
    }

    /// Returns where `tenant` may fail over to.
    pub(super) fn failover(&self, project: Option<&Project>, tenant: &VirtualClusterInstance) -> Failover {
        let Some(project) = project else {
            return Failover::Invalid;
        };
        match self.rules_of(project, tenant) {
            Ok(rules) => Failover::new(&rules, self.candidates_under(&rules, project, tenant)),
            Err(_) => Failover::Invalid,
        }
    }

    /// Returns the confined rules of `tenant`, or the reason why its policies are unusable.
    pub(super) fn rules_of(&self, project: &Project, tenant: &VirtualClusterInstance) -> Result<Rules, PlacementError> {
        Ok(rules(&self.policies, &project.spec, &tenant.spec.settings)?.confined(project, tenant))
    }

    /// Describes every connected cluster as a host for `tenant`. Fails with the reason if its policies are unusable.
    pub(super) fn candidates(
        &self,
        project: &Project,
        tenant: &VirtualClusterInstance,
    ) -> Result<Vec<Candidate>, PlacementError> {
        Ok(self.candidates_under(&self.rules_of(project, tenant)?, project, tenant))
    }

    /// Describes every connected cluster as a host for `tenant` if it had `rules`.
    pub(super) fn candidates_under(
        &self,
        rules: &Rules,
        project: &Project,
        tenant: &VirtualClusterInstance,
    ) -> Vec<Candidate> {
        let config = TenantConfig::of(tenant);
        let version = required_version(tenant, config.requested_version(tenant));
        let is_simulated = tenant.status.nodes.is_some_and(NodeKind::has_simulated);
        let standby = tenant.status.placement.standby.as_ref();

        let candidate = |cluster: &Stored<Cluster>| {
            let load = self.loads.get(&cluster.metadata.name).copied().unwrap_or_default();
            let runtime = placement::runtime_on(cluster, tenant, &config);
            let slots = config.slots(tenant, runtime);

            let mut used = if slots == 0 { load.all } else { load.slots };
            if standby.is_some_and(|standby| standby.cluster == cluster.metadata.name) {
                // Its standby already has the slots that it needs there.
                used = used.saturating_sub(slots);
            }

            let facts = HostFacts {
                draining: self.drained_regions.contains(&cluster.spec.region),
                revoked: self.revoked_clusters.contains(&cluster.metadata.name),
                version,
                running: Version::parse(&tenant.status.kubernetes_version),
                runtime_problem: placement::runtime_problem(cluster, tenant, &config, project, rules, is_simulated),
                lacks_nodes: placement::lacks_nodes(cluster, tenant, &config),
                runtime,
                replicas: config.size.replicas,
                slots,
                tenants: used,
                capacity: capacity(cluster),
            };
            Candidate::new(cluster, project, rules, facts)
        };
        self.clusters.iter().map(candidate).collect()
    }
}

/// Returns the maximum number of tenant clusters that may be awake on `cluster`.
fn capacity(cluster: &Cluster) -> usize {
    let limits = LimitValues::resolve(LimitScope::Cluster, &StringMap::new(), &cluster.spec.limits);
    usize::try_from(limits.get(&CLUSTER_TENANTS)).unwrap_or(usize::MAX)
}
