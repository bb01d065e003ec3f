//! The cache that the node controllers plan from, and that intents are derived from. Each server has one.
//!
//! Each kind has its own watch, so the cache may briefly show only a part of a commit. Nothing is decided from it until
//! it is [settled](NodesCache::is_settled). A plan has therefore seen all claims that were allocated up to
//! [`NodesCache::counted_at`].

mod delegation;
pub(crate) mod reports;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hanse_api::access::Project;
use hanse_api::access::quota::{Amounts, Holding, QuotaAccount, parse_compute_limits, raise};
use hanse_api::fleet::{Cluster, Region, TenantStore};
use hanse_api::kinds::{
    ALLOTMENTS, ALLOWANCE_REPORTS, CLUSTERS, GPU_RESERVATIONS, NODE_CLAIMS, NODE_CREDENTIALS, NODE_ENVIRONMENTS,
    NODE_OBSERVATIONS, NODE_POOL_SETS, NODE_PROFILES, NODE_PROVIDERS, NODE_TYPES, PRICE_LISTS, PROJECTS,
    QUOTA_ACCOUNTS, QUOTA_SWEEPS, REGIONAL_REGISTRIES, REGIONS, REGISTRY_HEARTBEATS, SPACE_INSTANCES, TENANT_STORES,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::nodes::catalog::split_type_name;
use hanse_api::nodes::claim::Allocation;
use hanse_api::nodes::gpu_reservation::{GpuReservationSpec, Machines};
use hanse_api::nodes::pool::PrivateNodes;
use hanse_api::nodes::pool_set::NodePoolSetStatus;
use hanse_api::nodes::profile::NodeProfileSpec;
use hanse_api::nodes::provider::SimulatedProvider;
use hanse_api::nodes::report::NodeObservation;
use hanse_api::nodes::{
    GpuReservation, Labels, NodeClaim, NodeCredential, NodeEnvironment, NodePoolSet, NodeProfile, NodeProvider,
    NodeType, drift,
};
use hanse_api::services::price_list::PriceList;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::virtual_cluster_instance::{find_definition, template_name};
use hanse_api::tenants::{Definition, VirtualClusterInstance};
use hanse_api::{Cause, Timestamp};
use hanse_autoscaler::{Occupancy, Usage};
use hanse_controller::{Cache, CachedObject, Delta, Handlers, Index, KindCache, ObjectRef, Plan, Scope};
use hanse_ledger::allowances::AllowanceCache;
use hanse_providers::TenantHost;
use parking_lot::Mutex;

/// Time after which a plan is tried again if the cache was not settled. Its controller then waits until it is.
const SETTLE_INTERVAL: Duration = Duration::from_millis(10);

/// A change to the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A tenant cluster, its host or its report.
    Tenant(ObjectRef),
    /// The pools or the claims of a tenant cluster.
    Pools(ObjectRef),
    /// A claim, its credential, or the result of its provider call.
    Claim(ObjectRef),
    /// An environment, or the result of its provider call.
    Environment(ObjectRef),
    /// A provider.
    Provider(String),
    /// The status of a node type of the provider with this name.
    TypeStatus(String),
    /// A machine was allocated or released, or an allowance or a project with a reservation has changed.
    Allocation {
        /// Namespace of its claim.
        namespace: String,
        /// True if that may change what other projects can claim or must release.
        is_shared: bool,
    },
    /// Something that any plan may depend on, such as a node type or a reservation.
    All,
}

/// What the node controllers need to know of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenant {
    pub(crate) uid: String,
    pub(crate) is_deleted: bool,
    pub(crate) is_asleep: bool,
    is_online: bool,
    pub(crate) private_nodes: Option<PrivateNodes>,
    /// False if pools may be missing from `private_nodes`, because the definition is invalid or missing.
    pub(crate) has_valid_pools: bool,
    /// What it determines of a new machine.
    pub(crate) settings: Labels,
    pub(crate) owner: hanse_api::access::Owner,
    /// Its own compute quota.
    pub(crate) pod_limits: Amounts,
}

impl Tenant {
    fn new(vci: &VirtualClusterInstance, config: &TenantConfig) -> Self {
        let pod_limits = parse_compute_limits(&config.resource_quota);
        let held = vci.status.held_definition.as_deref().map(TenantConfig::shared);
        let config: &TenantConfig = held.as_ref().map_or(config, |held| held);

        let hides_pools = |e: &Cause| e.field == "helmRelease.values" || e.field.contains("privateNodes");
        // A template without a definition renders an empty one, which is no request to remove the pools.
        let definition =
            find_definition(vci).filter(|found| template_name(vci).is_none() || *found != Definition::empty());
        let is_valid = definition.is_some() && !config.errors.iter().any(hides_pools);

        // The open-source vCluster cannot join nodes, so none may be claimed for it.
        let is_helm = vci.status.helm.is_some();
        let running = Version::parse(&vci.status.kubernetes_version);
        Self {
            uid: vci.metadata.uid.clone(),
            is_deleted: vci.metadata.deletion_timestamp.is_some(),
            is_asleep: vci.status.sleep.sleeping_since.is_some(),
            is_online: vci.status.online,
            owner: vci.spec.owner.clone().unwrap_or_default(),
            pod_limits,
            private_nodes: crate::withheld_addresses::subtract(vci, config).filter(|_| !is_helm),
            has_valid_pools: is_valid || is_helm,
            settings: config
                .private_nodes
                .as_ref()
                .map(|nodes| drift::of_tenant(running, &nodes.setup))
                .unwrap_or_default(),
        }
    }
}

/// The state of what a claim or an environment belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner<'a> {
    /// It belongs to its project alone.
    Project,
    /// Its tenant cluster does not exist yet, has no host, or has no private nodes.
    Unavailable,
    /// Its tenant cluster runs or is starting.
    Awake { uid: &'a str, region: &'a str },
    /// Its tenant cluster sleeps.
    Asleep,
    /// Its tenant cluster or its project is being deleted, or is gone.
    Gone,
}

impl<'a> Owner<'a> {
    /// Returns the region to which the tenant cluster has moved since `coordinator` took over an object that is bound
    /// to the tenant `bound_uid`.
    pub(crate) fn moved_to(self, bound_uid: &str, coordinator: &str) -> Option<&'a str> {
        match self {
            Self::Awake { uid, region } if uid == bound_uid && region != coordinator => Some(region),
            Self::Awake { .. } | Self::Project | Self::Unavailable | Self::Asleep | Self::Gone => None,
        }
    }
}

/// One server's cache of the objects that concern nodes.
#[derive(Debug, Default)]
pub struct NodesCache {
    /// The store group of a regional registry.
    pub(crate) registry: Option<u32>,
    /// The generation of each regional registry.
    generations: KindCache<u64>,
    pub(crate) allowances: AllowanceCache,
    /// Revision of the latest list or event.
    revision: i64,
    /// Revision up to which the events of all kinds have been applied.
    synced: i64,
    regions: KindCache<()>,
    /// The region that each connected cluster names.
    cluster_regions: KindCache<String>,
    pub(crate) projects: KindCache<Project>,
    tenants: KindCache<Tenant>,
    claims_by_tenant: Index<ObjectRef>,
    /// The sum of `claims`.
    pub(crate) usage: Arc<Usage>,
    /// The latest result of [`Self::occupancy`], until one of its inputs changes.
    latest_occupancy: Mutex<Option<Arc<Occupancy>>>,
    /// The claims and the tenant clusters that wait for a machine, by namespace.
    pub(crate) pending_claims: Index<String>,
    pub(crate) blocked_tenants: Index<String>,
    pub(crate) stores: KindCache<TenantStore>,
    pub(crate) providers: KindCache<NodeProvider>,
    pub(crate) types: KindCache<NodeType>,
    pub(crate) profiles: KindCache<NodeProfile>,
    pub(crate) claims: KindCache<NodeClaim>,
    pub(crate) credentials: KindCache<NodeCredential>,
    pub(crate) environments: KindCache<NodeEnvironment>,
    pub(crate) pool_sets: KindCache<NodePoolSet>,
    pub(crate) observations: KindCache<NodeObservation>,
    reports: reports::Reports,
    pub(crate) reservations: KindCache<GpuReservation>,
    pub(crate) prices: KindCache<PriceList>,
    /// What tenant clusters and spaces use of the compute quotas. It changes too often to cause plans.
    pub(crate) accounts: KindCache<Holding>,
    pub(crate) spaces: KindCache<Holding>,
}

/// Returns all objects of a kind.
pub(crate) fn all<T>(cache: &KindCache<T>) -> Vec<&T> {
    cache.objects().collect()
}

/// Returns the tenant cluster that a claim names, or `None` for a standalone machine.
pub(crate) fn tenant_of(claim: &NodeClaim) -> Option<ObjectRef> {
    let namespace = claim.metadata.namespace.as_ref()?;
    let name = &claim.spec.v_cluster_ref;
    (!name.is_empty()).then(|| ObjectRef::new(namespace, name))
}

/// Returns the objects of an index by namespace that a [`Change::Allocation`] may help.
pub(crate) fn waiting_for(index: &Index<String>, namespace: &str, is_shared: bool) -> Vec<ObjectRef> {
    if is_shared {
        index.starting_at(String::new()).cloned().collect()
    } else {
        index.get(namespace).to_vec()
    }
}

/// Returns true if a machine that another tenant cluster releases may help.
pub(crate) fn is_blocked(status: &NodePoolSetStatus) -> bool {
    status.waiting.iter().any(|pods| pods.is_blocked)
        || status.buffers.iter().any(|buffer| buffer.is_blocked)
        || status.pools.iter().any(|pool| !pool.reason.is_empty())
}

/// Returns what the occupancy reads of a claim, or `None` if it has no machine.
fn occupancy_entry(claim: &NodeClaim) -> Option<(&Allocation, &str, bool)> {
    let is_deleted = claim.metadata.deletion_timestamp.is_some();
    Some((
        claim.status.allocation.as_ref()?,
        claim.spec.provider_ref.as_str(),
        is_deleted,
    ))
}

/// Returns what the occupancy reads of a reservation.
fn terms_of(reservation: &GpuReservation) -> (GpuReservationSpec, Machines, Option<Timestamp>) {
    (
        reservation.spec.clone(),
        reservation.status.machines.clone(),
        reservation.metadata.deletion_timestamp,
    )
}

fn holding_of_space(space: &VirtualClusterInstance) -> Holding {
    let mut amounts = space.status.reserved_quota.clone();
    raise(&mut amounts, &space.status.host_quota.held);
    let owner = space.spec.owner.clone().unwrap_or_default();
    Holding { owner, amounts }
}

fn accepts_claims(provider: &NodeProvider) -> bool {
    provider.metadata.deletion_timestamp.is_none() && provider.status.phase == "Available"
}

impl NodesCache {
    fn apply_type(&mut self, delta: &Delta) -> [Change; 1] {
        *self.latest_occupancy.get_mut() = None;
        let provider = split_type_name(&delta.key.name).map_or("", |(provider, _)| provider);
        let relevant = |t: &NodeType| (t.spec.clone(), Vec::from_iter(t.status.pause_ends()));
        if self.types.apply_and_compare(delta, relevant) {
            [Change::All]
        } else {
            [Change::TypeStatus(provider.to_owned())]
        }
    }

    fn apply_claim(&mut self, delta: &Delta) -> Vec<Change> {
        let before = self.claims.apply(delta);
        let before = before.as_deref();
        let after = self.claims.object(&delta.key);

        let old = before.and_then(occupancy_entry);
        let new = after.and_then(occupancy_entry);
        let mut changes = vec![Change::Claim(delta.key.clone())];
        if old != new {
            // The occupancy shares the totals. It is dropped first, so that they are not copied.
            *self.latest_occupancy.get_mut() = None;
            let usage = Arc::make_mut(&mut self.usage);
            if let Some(claim) = before {
                usage.remove(claim);
            }
            if let Some(claim) = after {
                usage.add(claim);
            }

            // Only a reservation lets a new machine matter to projects that are not allocating.
            let reserved = new.filter(|_| self.reservations.iter().next().is_some());
            let mut machines = old.into_iter().chain(reserved);
            changes.push(Change::Allocation {
                namespace: delta.key.namespace.clone(),
                is_shared: machines.any(|(machine, ..)| self.capped_type(&machine.node_type).is_some()),
            });
        }

        let is_pending = after.is_some_and(|claim| claim.status.phase == "Pending");
        self.pending_claims
            .set(&delta.key, is_pending.then(|| delta.key.namespace.clone()));

        let tenant = after.and_then(tenant_of);
        let tenants = self.claims_by_tenant.set(&delta.key, tenant);
        changes.extend(tenants.into_iter().map(Change::Pools));
        changes
    }

    fn apply_pool_set(&mut self, delta: &Delta) -> [Change; 1] {
        self.pool_sets.apply(delta);
        let status = self.pool_sets.object(&delta.key).map(|set| &set.status);
        let waits = status.is_some_and(|status| is_blocked(status) || !status.wanted.is_empty());
        self.blocked_tenants
            .set(&delta.key, waits.then(|| delta.key.namespace.clone()));
        [Change::Pools(delta.key.clone())]
    }

    fn apply_project(&mut self, delta: &Delta) -> Vec<Change> {
        let relevant = |project: &Project| (project.spec.clone(), project.metadata.deletion_timestamp);
        let namespace = project_namespace(&delta.key.name);
        let mut changes = Vec::new();
        if self.projects.apply_and_compare(delta, relevant) {
            changes.extend(self.tenants.refs_in(&namespace).cloned().map(Change::Tenant));
            changes.extend(self.claims.refs_in(&namespace).cloned().map(Change::Claim));
            changes.extend(self.environments.refs_in(&namespace).cloned().map(Change::Environment));
            if self.has_reservation(&namespace) {
                changes.push(Change::Allocation {
                    namespace,
                    is_shared: false,
                });
            }
        }
        changes
    }

    /// Returns true if the project that owns `namespace` has a reservation.
    pub(crate) fn has_reservation(&self, namespace: &str) -> bool {
        let project = project_of_namespace(namespace);
        let mut reservations = self.reservations.objects();
        reservations.any(|reservation| Some(reservation.spec.project.as_str()) == project)
    }

    fn apply_credential(&mut self, delta: &Delta) -> Vec<Change> {
        self.credentials.apply(delta);
        let Some(credential) = self.credentials.object(&delta.key) else {
            return Vec::new();
        };
        let claim = ObjectRef::new(&credential.spec.claim_namespace, &credential.spec.claim_name);
        let pools = self.claims.object(&claim).and_then(tenant_of).map(Change::Pools);
        [Change::Claim(claim)].into_iter().chain(pools).collect()
    }

    /// Returns true if the cache shows all kinds as they were at [`Self::revision`].
    pub(crate) const fn is_settled(&self) -> bool {
        self.synced >= self.revision
    }

    /// Returns the revision up to which the cache includes all commits.
    pub(crate) const fn counted_at(&self) -> i64 {
        self.synced
    }

    /// Returns the revision of the latest change.
    pub(crate) const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the result of `plan`, or a plan that tries again shortly if the cache is not settled.
    pub(crate) fn plan_if_settled<Step>(&self, now: Timestamp, plan: impl FnOnce() -> Plan<Step>) -> Plan<Step> {
        if self.is_settled() {
            plan()
        } else {
            Plan::requeue(now.plus(SETTLE_INTERVAL))
        }
    }

    /// Returns the scope that is responsible for `region`: its own if it exists, and otherwise the fleet.
    pub(crate) fn scope(&self, region: &str) -> Scope {
        if self.registry.is_none() && self.regions.exists(&ObjectRef::cluster_scoped(region)) {
            Scope::Region(region.to_owned())
        } else {
            Scope::Fleet
        }
    }

    /// Returns the project that owns `namespace`.
    pub(crate) fn project(&self, namespace: &str) -> Option<&Project> {
        let project = self.projects.get_by_name(project_of_namespace(namespace)?)?;
        Some(project.object.as_ref())
    }

    pub(crate) fn tenant(&self, key: &ObjectRef) -> Option<&Tenant> {
        self.tenants.object(key)
    }

    /// Returns true if the tenant cluster is being deleted or is gone. One that cannot be decoded still exists.
    pub(crate) fn is_tenant_gone(&self, key: &ObjectRef) -> bool {
        !self.tenants.exists(key) || self.tenant(key).is_some_and(|tenant| tenant.is_deleted)
    }

    /// Returns the tenant clusters that have private nodes, or that have left something behind.
    pub(crate) fn tenants_with_nodes(&self) -> Vec<ObjectRef> {
        let has_nodes = |key: &&ObjectRef| self.tenant(key).is_some_and(|tenant| tenant.private_nodes.is_some());
        let mut keys = BTreeSet::from_iter(self.tenants.iter().map(|(key, _)| key).filter(has_nodes).cloned());
        keys.extend(self.claims_by_tenant.values().cloned());
        keys.extend(self.pool_sets.object_refs());
        keys.extend(self.observations.object_refs());
        keys.into_iter().collect()
    }

    /// Returns the `TenantStore` of a tenant cluster that has a host.
    pub(crate) fn host(&self, key: &ObjectRef) -> Option<&CachedObject<TenantStore>> {
        let store = self.stores.get(key)?;
        let spec = &store.object.spec;
        (spec.tenant == self.tenant(key)?.uid && !spec.cluster.is_empty()).then_some(store)
    }

    /// Returns the host of an environment's tenant cluster, if that is running.
    pub(crate) fn running_tenant(&self, environment: &NodeEnvironment) -> Option<TenantHost> {
        let key = ObjectRef::new(environment.namespace(), &environment.spec.v_cluster_ref);
        let tenant = self.tenant(&key)?;
        let host = self.host(&key)?;
        let is_running = tenant.is_online && !tenant.is_asleep && !tenant.is_deleted;
        (is_running && tenant.uid == environment.status.tenant_uid).then(|| TenantHost {
            uid: tenant.uid.clone(),
            cluster: host.object.spec.cluster.clone(),
        })
    }

    /// Returns the region of a tenant cluster's host, which may be empty, or `None` if it has no host.
    pub(crate) fn region_of(&self, key: &ObjectRef) -> Option<&str> {
        let region = self.cluster_regions.get_by_name(&self.host(key)?.object.spec.cluster);
        Some(region.map_or("", |region| region.object.as_str()))
    }

    /// Returns the state of the owner of a claim or an environment. `uid` is empty until it is bound to a tenant.
    pub(crate) fn owner(&self, namespace: &str, tenant_name: &str, uid: &str) -> Owner<'_> {
        let project = ObjectRef::cluster_scoped(project_of_namespace(namespace).unwrap_or_default());
        let has_project = self.project(namespace).map_or_else(
            || self.projects.is_unreadable(&project),
            |project| project.metadata.deletion_timestamp.is_none(),
        );
        let key = ObjectRef::new(namespace, tenant_name);
        match self.tenant(&key) {
            _ if !has_project => Owner::Gone,
            _ if tenant_name.is_empty() => Owner::Project,
            None if !uid.is_empty() && self.is_tenant_gone(&key) => Owner::Gone,
            None => Owner::Unavailable,
            Some(tenant) if tenant.is_deleted || (!uid.is_empty() && uid != tenant.uid) => Owner::Gone,
            Some(tenant) if tenant.is_asleep => Owner::Asleep,
            Some(tenant) => match self.region_of(&key).filter(|_| tenant.private_nodes.is_some()) {
                Some(region) => Owner::Awake {
                    uid: &tenant.uid,
                    region,
                },
                None => Owner::Unavailable,
            },
        }
    }

    /// Returns the claims that name a tenant cluster, including those of an earlier one with the same name.
    pub(crate) fn claims_naming(&self, tenant: &ObjectRef) -> Vec<ObjectRef> {
        self.claims_by_tenant.get(tenant).to_vec()
    }

    /// Returns the claims that are bound to a tenant cluster, sorted by name.
    pub(crate) fn claims_of(&self, key: &ObjectRef, tenant: &Tenant) -> Vec<&NodeClaim> {
        let keys = self.claims_by_tenant.get(key).iter();
        let claims = keys.filter_map(|key| self.claims.object(key));
        claims.filter(|claim| claim.status.tenant_uid == tenant.uid).collect()
    }

    /// Returns true if a tenant cluster's pool status, or a claim that may be one of its own, cannot be decoded.
    pub(crate) fn has_unreadable_nodes(&self, key: &ObjectRef) -> bool {
        self.pool_sets.is_unreadable(key) || self.claims.unreadable_in(&key.namespace).next().is_some()
    }

    /// Returns the environment for a claim's machine. Its controller deletes one of an earlier tenant cluster.
    pub(crate) fn environment_of(&self, claim: &NodeClaim) -> Option<&CachedObject<NodeEnvironment>> {
        self.environments.of_namespace(claim.namespace()).find(|cached| {
            let spec = &cached.object.spec;
            spec.provider_ref == claim.spec.provider_ref && spec.v_cluster_ref == claim.spec.v_cluster_ref
        })
    }

    /// Returns the settings of a claim's provider, if its node is simulated.
    pub(crate) fn simulation_of(&self, claim: &NodeClaim) -> Option<&SimulatedProvider> {
        let provider = self.providers.get_by_name(&claim.spec.provider_ref)?;
        provider.object.spec.simulated.as_ref()
    }

    /// Returns the profile of a claim's node.
    pub(crate) fn profile_of(&self, claim: &NodeClaim) -> Option<&NodeProfileSpec> {
        Some(&self.profiles.get_by_name(&claim.spec.profile_ref)?.object.spec)
    }

    /// Returns the allocations of all claims.
    pub(crate) fn occupancy(&self, now: Timestamp) -> Arc<Occupancy> {
        let mut latest = self.latest_occupancy.lock();
        if let Some(occupancy) = latest.as_ref().filter(|occupancy| occupancy.is_current(now)) {
            return Arc::clone(occupancy);
        }

        let claims = || all(&self.claims);
        let reservations = all(&self.reservations);
        let of_types =
            |types: &[&NodeType]| Occupancy::with_usage(now, types, Arc::clone(&self.usage), claims, &reservations);
        let mut occupancy = of_types(&all(&self.types));
        // A tenant can forge faults, so quarantine must not cost other projects their machines.
        if !occupancy.reclaims().is_empty() {
            let types = Vec::from_iter(self.types.objects().map(|one| self.without_quarantine(one)));
            occupancy.take_reclaims(of_types(&Vec::from_iter(&types)));
        }

        let occupancy = Arc::new(occupancy);
        *latest = Some(Arc::clone(&occupancy));
        occupancy
    }

    /// Returns the node type called `name`, if it has a `maxCapacity`.
    pub(crate) fn capped_type(&self, name: &str) -> Option<&NodeType> {
        let node_type = self.types.get_by_name(name)?.object.as_ref();
        node_type.spec.max_capacity.is_some().then_some(node_type)
    }

    /// Returns a node type with the capacity that its provider declares.
    fn without_quarantine(&self, node_type: &NodeType) -> NodeType {
        let declared = split_type_name(&node_type.metadata.name).and_then(|(provider, name)| {
            let types = self.providers.get_by_name(provider)?.object.spec.node_types();
            types.iter().find(|declared| declared.name == name)?.max_capacity
        });
        let mut whole = node_type.clone();
        whole.spec.max_capacity = declared.or(node_type.spec.max_capacity);
        whole
    }

    /// Returns the node types of the providers that accept new claims.
    pub(crate) fn launchable_types(&self) -> Vec<&NodeType> {
        let mut types = all(&self.types);
        types.retain(|node_type| {
            let provider = self.providers.get_by_name(&node_type.spec.provider_ref);
            provider.is_some_and(|provider| accepts_claims(&provider.object))
        });
        types
    }
}

impl Cache for NodesCache {
    type Change = Change;

    const NEEDS_SYNC: bool = true;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .store(TENANT_STORES, |c| &mut c.stores, Change::Tenant)
            .store(NODE_OBSERVATIONS, |c| &mut c.observations, Change::Tenant)
            .store(NODE_ENVIRONMENTS, |c| &mut c.environments, Change::Environment)
            .on(NODE_POOL_SETS, Self::apply_pool_set)
            .on(NODE_TYPES, Self::apply_type)
            .on(NODE_CLAIMS, Self::apply_claim)
            .on(NODE_CREDENTIALS, Self::apply_credential)
            .on(REGIONAL_REGISTRIES, Self::apply_registry)
            .on(ALLOTMENTS, Self::apply_allowance)
            .on(ALLOWANCE_REPORTS, Self::apply_allowance)
            .on(REGISTRY_HEARTBEATS, |c, delta| {
                c.allowances.apply(delta);
                None
            })
            .on(PRICE_LISTS, |c, delta| {
                c.prices.apply(delta);
                None
            })
            .on(QUOTA_ACCOUNTS, |c, delta| {
                c.accounts.summarize(delta, |one: &QuotaAccount| one.spec.holding());
                None
            })
            .on(SPACE_INSTANCES, |c, delta| {
                c.spaces.summarize(delta, holding_of_space);
                None
            })
            // A sweep fails all earlier counts. Every other commit that fails them writes one of the other kinds.
            .on(QUOTA_SWEEPS, |_, _| None)
            .on(NODE_PROVIDERS, |c, delta| {
                *c.latest_occupancy.get_mut() = None;
                let all = c
                    .providers
                    .apply_and_compare(delta, accepts_claims)
                    .then_some(Change::All);
                all.into_iter().chain([Change::Provider(delta.key.name.clone())])
            })
            .on(NODE_PROFILES, |c, delta| {
                let relevant = |profile: &NodeProfile| profile.spec.clone();
                c.profiles.apply_and_compare(delta, relevant).then_some(Change::All)
            })
            .on(GPU_RESERVATIONS, |c, delta| {
                *c.latest_occupancy.get_mut() = None;
                c.reservations.apply_and_compare(delta, terms_of).then_some(Change::All)
            })
            .on(PROJECTS, Self::apply_project)
            .on(REGIONS, |c, delta| {
                c.regions.summarize(delta, |_: &Region| ()).then_some(Change::All)
            })
            .on(CLUSTERS, |c, delta| {
                let region = |cluster: &Cluster| cluster.spec.region.clone();
                c.cluster_regions.summarize(delta, region).then_some(Change::All)
            })
            .on(VIRTUAL_CLUSTER_INSTANCES, |c, delta| {
                let is_changed = c.tenants.summarize(delta, |vci| Tenant::new(vci, &delta.config()));
                is_changed.then(|| Change::Tenant(delta.key.clone()))
            })
    }

    fn inherit(&mut self, old: &mut Self) {
        self.registry = old.registry;
        self.reports = std::mem::take(&mut old.reports);
    }

    fn can_plan(&self) -> bool {
        self.is_settled()
    }

    fn on_revision(&mut self, revision: i64) {
        self.revision = self.revision.max(revision);
    }

    fn on_synced(&mut self, revision: i64) {
        self.synced = self.synced.max(revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unreadable_claim_affects_only_its_project() {
        let mut cache = NodesCache::default();
        cache.apply(&Delta::put(NODE_CLAIMS, ObjectRef::new("p-a", "node"), "sealed", 1));
        assert!(cache.has_unreadable_nodes(&ObjectRef::new("p-a", "shop")));
        assert!(!cache.has_unreadable_nodes(&ObjectRef::new("p-b", "shop")));
    }

    #[test]
    fn running_totals_equal_a_recount_after_any_sequence_of_changes() {
        let holding = |provider: &str, node_type: &str, gpus| {
            let mut claim = NodeClaim::default();
            claim.spec.provider_ref = provider.into();
            let machine = claim.status.allocation.insert(Allocation::default());
            (machine.node_type, machine.gpu_model, machine.gpus) = (node_type.into(), "l4".into(), gpus);
            json!(claim)
        };
        let pending = json!({});
        let unreadable = json!({ "spec": 1 });
        let states = [
            holding("x", "gpu", 8),
            holding("y", "gpu", 8),
            holding("x", "cpu", 0),
            pending,
            unreadable,
        ];

        let mut deltas = Vec::new();
        for (namespace, name) in [("p-a", "1"), ("p-a", "2"), ("p-b", "1")] {
            let key = ObjectRef::new(namespace, name);
            for mut state in states.clone() {
                state["metadata"] = json!({ "namespace": namespace, "name": name });
                deltas.push(Delta::put(NODE_CLAIMS, key.clone(), state.to_string(), 1));
            }
            deltas.push(Delta::delete(NODE_CLAIMS, key, "{}", 1));
        }

        let mut cache = NodesCache::default();
        let n = deltas.len();
        for index in (0..n.pow(3)).flat_map(|triple| [triple % n, triple / n % n, triple / n / n]) {
            cache.apply_claim(&deltas[index]);

            let mut recount = Usage::default();
            cache.claims.objects().for_each(|claim| recount.add(claim));
            assert_eq!(*cache.usage, recount);

            let machines = cache.claims.objects().filter_map(occupancy_entry);
            let expected = machines.filter(|(machine, ..)| machine.node_type == "gpu").count();
            assert_eq!(cache.occupancy(Timestamp::default()).claimed("gpu") as usize, expected);
        }
    }

    #[test]
    fn only_the_release_of_a_capped_machine_concerns_other_projects() {
        for capacity in [None, Some(1)] {
            let mut cache = NodesCache::default();
            let key = ObjectRef::new("p-a", "node");
            let node_type = json!({ "spec": { "maxCapacity": capacity } }).to_string();
            cache.apply(&Delta::put(NODE_TYPES, ObjectRef::cluster_scoped("t"), node_type, 1));
            let claim = json!({ "status": { "allocation": { "nodeType": "t" } } }).to_string();
            for (delta, is_shared) in [
                (Delta::put(NODE_CLAIMS, key.clone(), claim, 2), false),
                (Delta::delete(NODE_CLAIMS, key, "{}", 3), capacity.is_some()),
            ] {
                let namespace = "p-a".to_owned();
                assert_eq!(cache.apply(&delta)[1], Change::Allocation { namespace, is_shared });
            }
        }
    }

    #[test]
    fn reservation_takes_no_machine_to_make_up_for_quarantined_ones() {
        let mut cache = NodesCache::default();
        let now = Timestamp::from_millis(1000);

        let gpu = json!({
            "name": "gpu", "maxCapacity": 2,
            "properties": { "hanse.dev/gpu-model": "l4" }, "resources": { "nvidia.com/gpu": "1" },
        });
        let provider = json!({
            "metadata": { "name": "dc" }, "spec": { "simulated": { "nodeTypes": [gpu] } },
            "status": { "quarantined": [{ "nodeType": "dc.gpu" }] },
        });

        let types = hanse_api::nodes::catalog::node_types(&serde_json::from_value(provider.clone()).unwrap());
        let claim = json!({
            "metadata": { "namespace": "p-a", "name": "node" },
            "status": { "allocation": hanse_autoscaler::allocation(&types[0], "") },
        });

        for (gpus, reclaims) in [(1, 0), (2, 1)] {
            let end = Timestamp::from_millis(9000);
            let spec = json!({ "project": "b", "model": "l4", "gpus": gpus, "start": now, "end": end });
            let status = json!({ "machines": { "dc.gpu": gpus } });

            for (kind, namespace, name, object) in [
                (NODE_PROVIDERS, "", "dc", provider.clone()),
                (NODE_TYPES, "", "dc.gpu", json!(types[0])),
                (NODE_CLAIMS, "p-a", "node", claim.clone()),
                (
                    GPU_RESERVATIONS,
                    "",
                    "r",
                    json!({ "metadata": { "name": "r" }, "spec": spec, "status": status }),
                ),
            ] {
                cache.apply(&Delta::put(
                    kind,
                    ObjectRef::new(namespace, name),
                    object.to_string(),
                    gpus,
                ));
            }

            let occupancy = cache.occupancy(now);
            assert_eq!(occupancy.reclaims().len(), reclaims);

            let reservation = all(&cache.reservations)[0];
            let mut project = Project::default();
            project.spec.allow_node_types("dc.*");
            let result = occupancy.check_reservation(reservation, &project, &all(&cache.types));
            assert_eq!(result.unwrap_err().reason, "GpusNotFree");
        }
    }

    #[test]
    fn missing_definition_is_not_taken_for_one_without_pools() {
        let templated = json!({ "templateRef": { "name": "gpu" } });
        for (spec, status, expected) in [
            (json!({}), json!({}), false),
            (json!({ "template": {} }), json!({}), true),
            (templated.clone(), json!({}), false),
            (templated.clone(), json!({ "virtualCluster": {} }), false),
            (
                templated,
                json!({ "virtualCluster": { "helmRelease": { "values": "{}" } } }),
                true,
            ),
        ] {
            let vci: VirtualClusterInstance =
                serde_json::from_value(json!({ "spec": spec, "status": status })).unwrap();
            let tenant = Tenant::new(&vci, &TenantConfig::of(&vci));
            assert_eq!(tenant.has_valid_pools, expected, "{spec} {status}");
        }
    }
}
