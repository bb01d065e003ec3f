//! Cache of management objects: typed objects with their revisions, and indexes over them.
//!
//! Most reconcilers plan from this cache. The reflector fills it from lists at one revision and then
//! from one watch per kind. Each kind is therefore exact and in order, but different kinds may be a few events apart. A
//! plan that depends on consistency names the revisions that it is based on, and the store rejects it if any has
//! changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use hanse_api::Timestamp;
use hanse_api::access::limits::{CLUSTER_TENANTS, LimitScope, LimitValues, StringMap};
use hanse_api::access::{ClusterAccess, ClusterRoleTemplate, Project};
use hanse_api::fleet::delegation::RegionalRegistry;
use hanse_api::fleet::intent::{TenantReport, TenantState};
use hanse_api::fleet::{
    AgentKey, Cluster, PlacementPolicy, Region, RegionLease, RevokedKey, Server, TenantStore, TenantStoreSpec,
};
use hanse_api::kinds::{
    AGENT_KEYS, APP_INSTANCES, APPS, AVAILABILITY_RECORDS, CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, CLUSTERS,
    INCIDENT_LOGS, INTENT_RECORDS, INTENTS, KUBERNETES_VERSIONS, NODE_CLAIMS, NODE_PROVIDERS, OBSERVATIONS,
    PLACEMENT_POLICIES, PROJECTS, REGION_LEASES, REGIONAL_REGISTRIES, REGIONS, REVOKED_KEYS, SERVERS, SPACE_INSTANCES,
    SPACE_TEMPLATES, STORE_GROUP_IDS, STORE_GROUPS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
    VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::availability::{AvailabilityRecord, IncidentLog};
use hanse_api::tenants::config::{SharedConfig, TenantConfig};
use hanse_api::tenants::host_name::TenantDomain;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::{Catalog, KubernetesVersion};
use hanse_api::tenants::virtual_cluster_instance::version_in_use;
use hanse_controller::{Cache, CachedObject, Delta, Handlers, Index, KindCache, ObjectRef, Scope};
use parking_lot::Mutex;

use crate::agents::intent_records::IntentCache;
use crate::agents::observation::{MAX_TENANTS, Observation};
use crate::app_cache::{AppCache, AppChange};
use crate::placement::index::{Awaited, PlacementIndex};
use crate::space_cache::SpaceCache;
use crate::store_groups::index::GroupCache;
use crate::tenants::node_kinds::NodeKinds;
use crate::tenants::template_cache::TemplateCache;

/// Session state of an agent on this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionState {
    /// True if the agent has a session and is not silent.
    pub connected: bool,
    /// Time at which the agent connected, or at which a lost agent was last heard, by this server's clock.
    pub since: Timestamp,
}

/// A period in which this server did not hear an agent, which has returned since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Silence {
    pub(crate) from: Timestamp,
    pub(crate) until: Timestamp,
}

/// A change to the cache. Reconcilers map it to the keys that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A project.
    Project(String),
    /// A connected cluster, or its agent's key.
    Cluster(String),
    /// A tenant cluster (`VirtualClusterInstance`).
    Tenant(ObjectRef),
    /// A tenant's `TenantStore`, with the names of its previous and current hosts.
    Store(ObjectRef, Vec<String>),
    /// A store group, or whether it is down.
    StoreGroups,
    /// A template.
    Template {
        /// Name of the template.
        name: String,
        /// True if the change concerns all of its tenant clusters, and not only its rollout's current batch.
        all: bool,
    },
    /// A space.
    Space {
        /// Namespace and name of the space.
        key: ObjectRef,
        /// Its host. Empty if it has none.
        cluster: String,
    },
    /// A template of spaces.
    SpaceTemplate(String),
    /// An app or one of its instances.
    App(AppChange),
    /// The existence or the spec of a region, or the generation of a regional registry.
    Region(String),
    /// Anything else of a region.
    RegionStatus(String),
    /// A server by its name, or the revoked key of a removed server by its hash.
    Server(String),
    /// The intent of a cluster.
    Intent(String),
    /// A coordinator's lease or its renewal.
    Lease(String),
    /// A `ClusterRoleTemplate` or a `ClusterAccess`.
    Role(String),
    /// A placement policy.
    Policy(String),
    /// The catalog of Kubernetes versions, or which of them are in use.
    Versions,
    /// The observation of a cluster.
    Observation(String),
    /// The agent of a cluster connected to or disconnected from this server.
    SessionState(String),
}

/// One server's cache of management objects.
#[derive(Debug, Default)]
pub struct ManagementCache {
    /// ID and region of the store group, if this is the cache of its regional registry.
    pub registry: Option<(u32, String)>,
    /// The regional registries.
    pub registries: KindCache<RegionalRegistry>,
    /// Domain of the tenant clusters' host names, from this server's configuration.
    pub tenant_domain: Option<TenantDomain>,
    /// Projects.
    pub projects: KindCache<Project>,
    /// Connected clusters.
    pub clusters: KindCache<Cluster>,
    /// Tenant clusters.
    pub tenants: KindCache<VirtualClusterInstance>,
    /// Templates of tenant clusters.
    pub templates: TemplateCache,
    /// Spaces and their templates.
    pub spaces: SpaceCache,
    /// Apps and their instances.
    pub apps: AppCache,
    /// Regions.
    pub regions: KindCache<Region>,
    /// Servers.
    pub servers: KindCache<Server>,
    /// Host assignments and sealed keys of tenants.
    pub stores: KindCache<TenantStore>,
    /// Intents of clusters.
    pub intents: IntentCache,
    /// Leases and their renewals.
    pub leases: KindCache<RegionLease>,
    /// Agents' observations.
    pub observations: KindCache<Observation>,
    /// Registered agent key of each cluster.
    pub agent_keys: KindCache<AgentKey>,
    /// Roles defined by administrators.
    pub roles: KindCache<ClusterRoleTemplate>,
    /// Grants of access to connected clusters.
    pub accesses: KindCache<ClusterAccess>,
    /// Keys of removed servers.
    pub revoked_keys: KindCache<RevokedKey>,
    /// Placement policies.
    pub policies: KindCache<PlacementPolicy>,
    /// Availability records of tenant clusters.
    pub(crate) availability: KindCache<AvailabilityRecord>,
    /// Incident logs of this registry, and in the management group also those of the regions.
    pub(crate) incident_logs: KindCache<IncidentLog>,
    pub(crate) node_kinds: NodeKinds,
    /// The catalog of Kubernetes versions.
    pub versions: KindCache<KubernetesVersion>,
    /// The summary of `versions`.
    pub(crate) catalog: Catalog,
    /// The tenant clusters, by the patch release that is planned for them.
    pub(crate) by_patch: Index<String>,
    /// Parsed definitions of the tenant clusters, so that no plan has to parse YAML.
    configs: BTreeMap<ObjectRef, SharedConfig>,
    by_tenant: Index<String>,
    by_version: Index<Version>,
    by_cluster: Index<String>,
    /// The part of `by_cluster` that is not fast asleep. A host may have many thousands of sleeping tenants.
    active_by_cluster: Index<String>,
    /// The tenant clusters that have a standby or a leaving host, by that host.
    by_second_cluster: Index<String>,
    /// The vClusters, by their host namespace.
    pub(crate) by_host_namespace: Index<String>,
    pub(crate) placement: PlacementIndex,
    /// Results of [`Self::load_of`], by cluster.
    loads: Mutex<BTreeMap<String, usize>>,
    sessions: BTreeMap<String, SessionState>,
    /// The latest silence of each agent, even if it was too short to count as a disconnection.
    pub(crate) silences: BTreeMap<String, Silence>,
    started: Timestamp,
    /// Time before which this server's view of the agents was in doubt.
    observing_since: Timestamp,
    pub(crate) groups: GroupCache,
}

impl ManagementCache {
    /// Creates an empty cache for a server that started at `started`.
    pub fn new(started: Timestamp) -> Self {
        Self {
            started,
            observing_since: started,
            ..Self::default()
        }
    }

    fn apply_tenant(&mut self, delta: &Delta) -> Vec<Change> {
        self.tenants.apply(delta);
        let key = &delta.key;
        let tenant = self.tenants.object(&delta.key);
        self.templates.index(key, tenant);
        match tenant {
            Some(_) => self.configs.insert(key.clone(), delta.config()),
            None => self.configs.remove(key),
        };

        let before = self.catalog_in_use();
        self.by_version.set(key, tenant.and_then(version_in_use));
        let maintenance = tenant.and_then(|tenant| tenant.status.maintenance.as_ref());
        self.by_patch.set(key, maintenance.map(|it| it.version.clone()));
        let release = tenant.and_then(|tenant| tenant.status.helm.as_ref());
        self.by_host_namespace.set(key, release.map(|r| r.namespace.clone()));

        if let Some(store) = self.stores.object(key) {
            for host in store.spec.hosts() {
                self.loads.get_mut().remove(host.cluster);
            }
        }
        self.index_activity(key);

        let mut changes = vec![Change::Tenant(key.clone())];
        if before != self.catalog_in_use() {
            changes.push(Change::Versions);
        }
        changes
    }

    /// Returns the versions of the catalog that any tenant cluster has, even a sleeping one.
    pub fn catalog_in_use(&self) -> Vec<Version> {
        let listed = self.versions.iter().filter_map(|(key, _)| Version::parse(&key.name));
        listed
            .filter(|version| !self.by_version.get(version).is_empty())
            .collect()
    }

    fn apply_version(&mut self, delta: &Delta) -> Vec<Change> {
        let before = self.versions.apply(delta);
        self.catalog = Catalog::new(self.versions.objects());

        let entries = [before.as_deref(), self.versions.object(&delta.key)];
        let [old, new] = entries.map(|entry| entry.map(|entry| (&entry.spec, entry.status.requested_resume)));
        if old != new {
            return vec![Change::Versions];
        }

        // The progress of a rollout concerns only the tenant clusters that join or leave its batch.
        let [old, new] = entries.map(|entry| {
            let rollout = entry.and_then(|entry| entry.status.rollout.as_ref());
            BTreeSet::from_iter(rollout.into_iter().flat_map(|it| &it.batch).map(|member| &member.uid))
        });
        let changed = old.symmetric_difference(&new).filter_map(|uid| self.tenant_ref(uid));
        changed.cloned().map(Change::Tenant).collect()
    }

    fn apply_provider(&mut self, delta: &Delta) -> Vec<Change> {
        if !self.node_kinds.apply_provider(delta) {
            return Vec::new();
        }
        let private = self
            .configs
            .keys()
            .filter(|key| self.config(key).private_nodes.is_some());
        private.cloned().map(Change::Tenant).collect()
    }

    fn apply_store(&mut self, delta: &Delta) -> [Change; 1] {
        self.stores.apply(delta);
        let key = &delta.key;
        let store = self.stores.object(&delta.key);
        self.groups.index(key, store);
        self.by_tenant.set(key, store.map(|store| store.spec.tenant.clone()));
        let mut clusters = self.by_cluster.set(key, store.map(|store| store.spec.cluster.clone()));

        let second = store.and_then(|store| store.spec.epochs.second());
        let second = second.map(|second| second.cluster.clone());
        for cluster in self.by_second_cluster.set(key, second.clone()) {
            if second.as_ref() != Some(&cluster) {
                self.release_moves(&cluster);
            }
            if !clusters.contains(&cluster) {
                clusters.push(cluster);
            }
        }

        self.index_activity(key);
        for cluster in &clusters {
            self.loads.get_mut().remove(cluster);
        }
        [Change::Store(key.clone(), clusters)]
    }

    fn index_activity(&mut self, key: &ObjectRef) {
        let freed = self
            .placement
            .update(key, self.tenants.object(key), self.stores.object(key));

        let is_fast_asleep = self
            .placed(key)
            .is_some_and(|(tenant, _)| tenant.object.status.sleep.is_stopped());
        let store = self.stores.object(key).filter(|_| !is_fast_asleep);
        let host = store.map(|store| &store.spec.cluster);
        let hosts = self.active_by_cluster.set(key, host.cloned());
        for cluster in hosts.iter().filter(|left| Some(*left) != host).chain(&freed) {
            self.release_moves(cluster);
        }
    }

    /// Releases the delayed moves that wait for a change on `cluster`.
    pub(crate) fn release_moves(&self, cluster: &str) {
        let mut delayed = self.placement.delayed.lock();
        delayed.release(&Awaited::Host(cluster.to_owned()));
        if self.session_state(cluster).connected && !self.is_draining(cluster) {
            let region = self.region_of_cluster(cluster).unwrap_or_default();
            delayed.release(&Awaited::Region(region.to_owned()));
            delayed.release(&Awaited::Any);
        }
    }

    /// Returns the parsed definition of a tenant cluster, or the defaults if the tenant cluster is not cached.
    pub fn config(&self, object_ref: &ObjectRef) -> &TenantConfig {
        static DEFAULT: LazyLock<TenantConfig> = LazyLock::new(TenantConfig::default);
        self.configs
            .get(object_ref)
            .map_or(&*DEFAULT, |config| LazyLock::force(config))
    }

    /// Returns the domain in which a tenant cluster has its host name, if it has one.
    pub fn domain_of(&self, object_ref: &ObjectRef) -> Option<&TenantDomain> {
        let has_name = self.config(object_ref).host_name.is_some() && !has_own_keys(self.tenants.object(object_ref)?);
        self.tenant_domain.as_ref().filter(|_| has_name)
    }

    /// Returns the slots that `tenant` uses on `cluster`: `slots`, or more while pods of a larger size remain.
    pub(crate) fn used_slots(&self, cluster: &str, tenant: &str, slots: usize) -> usize {
        let observation = self.observations.get_by_name(cluster);
        let report = observation.and_then(|found| found.object.spec.tenant(tenant));
        let sized = report.filter(|report| report.ready_replicas.is_some());
        sized.map_or(slots, |report| report.size.slots().min(MAX_TENANTS).max(slots))
    }

    /// Returns the slots that are used on `cluster`. It calls `count` only if the cluster, its observation or one of
    /// its tenants has changed.
    pub(crate) fn load_of(&self, cluster: &str, count: impl FnOnce() -> usize) -> usize {
        *self.loads.lock().entry(cluster.to_owned()).or_insert_with(count)
    }

    /// Returns true if `cluster` has the `pod` runtime, whose reports can free capacity.
    pub(crate) fn is_pod_host(&self, cluster: &str) -> bool {
        let host = self.clusters.get_by_name(cluster);
        host.is_some_and(|host| host.object.status.pod.is_some())
    }

    /// Returns true if the agent of `cluster` was revoked and no new one has enrolled.
    pub fn is_revoked(&self, cluster: &str) -> bool {
        self.agent_keys
            .get_by_name(cluster)
            .is_some_and(|key| key.object.spec.is_revoked())
    }

    /// Returns the number of agents of `cluster` that were revoked.
    pub fn revocations(&self, cluster: &str) -> u64 {
        let key = self.agent_keys.get_by_name(cluster);
        key.map_or(0, |key| key.object.spec.revocations)
    }

    /// Updates the set of agents that have a session, and returns the changes.
    pub fn set_sessions(&mut self, connected: &BTreeSet<String>, now: Timestamp) -> Vec<Change> {
        // After an outage, agents return one by one. The last must get the same time as after a failure of its own.
        if self.most_agents_lost() {
            self.observing_since = now;
        }

        let mut changes = Vec::new();
        for cluster in connected {
            if !self.sessions.get(cluster).is_some_and(|p| p.connected) {
                let session = SessionState {
                    connected: true,
                    since: now,
                };
                if let Some(lost) = self.sessions.insert(cluster.clone(), session) {
                    let from = lost.since;
                    self.silences.insert(cluster.clone(), Silence { from, until: now });
                }
                changes.push(Change::SessionState(cluster.clone()));
            }
        }

        for (cluster, session) in &mut self.sessions {
            if session.connected && !connected.contains(cluster) {
                *session = SessionState {
                    connected: false,
                    since: now,
                };
                changes.push(Change::SessionState(cluster.clone()));
            }
        }
        changes
    }

    /// Records when an agent that is not connected was last heard.
    pub fn set_last_heard(&mut self, cluster: &str, at: Timestamp) {
        if let Some(session) = self.sessions.get_mut(cluster).filter(|session| !session.connected) {
            session.since = at;
        }
    }

    /// Restarts the waits for lost agents, because this server was paused or its clock has jumped.
    pub fn restart_waits(&mut self, now: Timestamp) -> Vec<Change> {
        self.observing_since = now;
        self.started = self.started.min(now);
        let mut changes = Vec::new();
        for (cluster, session) in self.sessions.iter_mut().filter(|(_, session)| !session.connected) {
            session.since = session.since.min(now);
            changes.push(Change::SessionState(cluster.clone()));
        }
        changes
    }

    /// Returns the time since which this server has had no reason to doubt its own view of the agents.
    pub const fn observing_since(&self) -> Timestamp {
        self.observing_since
    }

    /// Returns true if the agent of `cluster` has had a session since this server started.
    pub fn has_heard(&self, cluster: &str) -> bool {
        self.sessions.contains_key(cluster)
    }

    /// Returns the number of agents that this server does not hear, and the number that it should hear. Clusters whose
    /// agent was revoked or has never connected are not counted.
    pub fn lost_agents(&self) -> (usize, usize) {
        let mut lost = 0;
        let mut expected = 0;
        for (key, cluster) in self.clusters.iter() {
            if !cluster.object.status.phase.is_empty() && !self.is_revoked(&key.name) && self.covers(&key.name) {
                expected += 1;
                if !self.session_state(&key.name).connected {
                    lost += 1;
                }
            }
        }
        (lost, expected)
    }

    /// Returns true if more than half of the agents look dead, so that this server is the likelier cause.
    pub fn most_agents_lost(&self) -> bool {
        let (lost, expected) = self.lost_agents();
        hanse_api::fleet::placement::is_failover_suspended(lost, expected, self.registry.is_some())
    }

    /// Returns the region of `cluster`, which may be empty, or `None` if the cluster is unknown.
    pub fn region_of_cluster(&self, cluster: &str) -> Option<&str> {
        Some(&self.clusters.get_by_name(cluster)?.object.spec.region)
    }

    /// Returns true if the region of `cluster` is drained.
    pub fn is_draining(&self, cluster: &str) -> bool {
        let region = self
            .region_of_cluster(cluster)
            .and_then(|name| self.regions.get_by_name(name));
        region.is_some_and(|region| region.object.spec.drain)
    }

    /// Returns the session state of the agent of `cluster`. An agent that never connected counts as disconnected since
    /// this server started.
    pub fn session_state(&self, cluster: &str) -> SessionState {
        self.sessions.get(cluster).copied().unwrap_or(SessionState {
            connected: false,
            since: self.started,
        })
    }

    /// Returns the generation of the registry of `group`.
    pub fn generation_of(&self, group: u32) -> Option<u64> {
        let registry = self.registries.objects().find(|it| it.spec.group == group)?;
        Some(registry.spec.generation)
    }

    /// Returns the generation of this regional registry, unless it is being filled or wiped.
    pub(crate) fn generation(&self) -> Option<u64> {
        self.generation_of(self.registry.as_ref()?.0)
    }

    /// Returns true if `tenant` is completely in this regional registry, in its current generation.
    pub(crate) fn holds(&self, tenant: &str) -> bool {
        let instance = self.tenant_ref(tenant).and_then(|key| self.tenants.object(key));
        let delegation = self.host_of(tenant).and_then(|store| store.object.spec.delegation);
        instance.is_some_and(|it| it.metadata.uid == tenant)
            && delegation.is_some_and(|it| Some(it.generation) == self.generation())
    }

    /// Returns true if this registry decides the host, sleep and status of a tenant cluster. A region never deletes.
    pub fn reconciles(&self, key: &ObjectRef) -> bool {
        let group = self.registry.as_ref().map(|(group, _)| *group);
        let tenant = self.tenants.object(key);
        let store = self.stores.object(key);
        tenant.is_none_or(|it| it.status.store.is_reconciled_by(group))
            && store.is_none_or(|it| it.spec.is_reconciled_by(group))
            && (group.is_none() || self.placed(key).is_some_and(|(_, it)| self.holds(&it.spec.tenant)))
    }

    /// Returns false if this is a regional registry, and `cluster` has never been in its region.
    fn covers(&self, cluster: &str) -> bool {
        self.registry.as_ref().is_none_or(|(_, region)| {
            self.region_of_cluster(cluster).is_none_or(|own| own == region)
                || self.intents.get_by_name(cluster).is_some()
        })
    }

    /// Returns the project of a tenant cluster.
    pub(crate) fn project_of(&self, key: &ObjectRef) -> Option<&Project> {
        let name = hanse_api::name::project_of_namespace(&key.namespace)?;
        Some(self.projects.get_by_name(name)?.object.as_ref())
    }

    /// Returns the scope responsible for `cluster`: its region if that exists, otherwise the fleet.
    pub fn scope_of_cluster(&self, cluster: &str) -> Scope {
        if self.registry.is_some() {
            // A regional registry has only the fleet lease.
            return if self.covers(cluster) {
                Scope::Fleet
            } else {
                Scope::Region(self.region_of_cluster(cluster).unwrap_or_default().to_owned())
            };
        }
        self.clusters
            .get_by_name(cluster)
            .map(|c| &c.object.spec.region)
            .filter(|region| self.regions.get_by_name(region).is_some())
            .map_or(Scope::Fleet, |region| Scope::Region(region.clone()))
    }

    /// Returns the scope responsible for a tenant: that of its host, or the fleet if it has no host.
    pub fn scope_of_tenant(&self, object_ref: &ObjectRef) -> Scope {
        self.stores
            .get(object_ref)
            .map_or(Scope::Fleet, |store| self.scope_of_cluster(&store.object.spec.cluster))
    }

    /// Iterates over the tenants that `cluster` hosts.
    pub fn hosted_by(&self, cluster: &str) -> impl Iterator<Item = (&ObjectRef, &CachedObject<TenantStore>)> {
        self.by_cluster
            .get(cluster)
            .iter()
            .filter_map(|object_ref| self.stores.get(object_ref).map(|store| (object_ref, store)))
    }

    /// Iterates over the tenants that `cluster` hosts, except those that are asleep and have stopped.
    pub fn active_on(&self, cluster: &str) -> impl Iterator<Item = (&ObjectRef, &CachedObject<TenantStore>)> {
        let active = self.active_by_cluster.get(cluster).iter();
        active.filter_map(|object_ref| self.stores.get(object_ref).map(|store| (object_ref, store)))
    }

    /// Iterates over the tenants for which `cluster` is the standby or the leaving host.
    pub fn second_on(&self, cluster: &str) -> impl Iterator<Item = (&ObjectRef, &CachedObject<TenantStore>)> {
        let keys = self.by_second_cluster.get(cluster).iter();
        keys.filter_map(|object_ref| self.stores.get(object_ref).map(|store| (object_ref, store)))
    }

    /// Returns the report of `cluster` about a tenant, if `store` lists that host with the epoch of the report.
    pub(crate) fn report_of(&self, store: &TenantStoreSpec, cluster: &str) -> Option<&TenantReport> {
        let host = store.host(cluster)?;
        let observation = self.observations.get_by_name(cluster)?;
        let report = observation.object.spec.tenant(&store.tenant)?;
        (report.epoch == host.epoch).then_some(report)
    }

    /// Returns the maximum number of tenants that `cluster` may run at once for this registry. A regional one leaves
    /// out the other tenants that the agent reports. The management group has copies of all.
    pub fn capacity_of(&self, cluster: &str) -> usize {
        let observation = self
            .registry
            .as_ref()
            .and_then(|_| self.observations.get_by_name(cluster));
        let reports = observation.into_iter().flat_map(|it| &it.object.spec.tenants);
        let others = reports.filter(|it| it.state != TenantState::Sleeping && self.tenant_ref(&it.tenant).is_none());
        let total = self.clusters.get_by_name(cluster).map_or(0, |cluster| {
            let limits = LimitValues::resolve(LimitScope::Cluster, &StringMap::new(), &cluster.object.spec.limits);
            usize::try_from(limits.get(&CLUSTER_TENANTS)).map_or(MAX_TENANTS, |capacity| capacity.min(MAX_TENANTS))
        });
        others.fold(total, |free, other| free.saturating_sub(other.size.slots()))
    }

    /// Returns the number of tenants that `cluster` hosts.
    pub fn tenants_on(&self, cluster: &str) -> usize {
        self.by_cluster.get(cluster).len()
    }

    /// Returns the `TenantStore` of the tenant with the key space `tenant`.
    pub fn host_of(&self, tenant: &str) -> Option<&CachedObject<TenantStore>> {
        self.stores.get(self.tenant_ref(tenant)?)
    }

    /// Returns the namespace and name of the placed tenant cluster with the UID `tenant`.
    pub fn tenant_ref(&self, tenant: &str) -> Option<&ObjectRef> {
        self.by_tenant.get(tenant).first()
    }

    /// Returns a tenant cluster and its `TenantStore`, if it has a host and is not being deleted.
    pub fn placed(&self, object_ref: &ObjectRef) -> Option<(&CachedObject<VirtualClusterInstance>, &TenantStore)> {
        let tenant = self.tenants.get(object_ref)?;
        let store = self.stores.get(object_ref)?.object.as_ref();
        let meta = &tenant.object.metadata;
        (meta.uid == store.spec.tenant && meta.deletion_timestamp.is_none()).then_some((tenant, store))
    }

    /// Iterates over the names of the servers in `region`.
    pub fn servers_of<'a>(&'a self, region: &'a str) -> impl Iterator<Item = &'a str> {
        self.servers
            .iter()
            .filter(move |(_, s)| s.object.spec.region == region)
            .map(|(a, _)| a.name.as_str())
    }

    /// Returns the region of `server`.
    pub fn region_of_server(&self, server: &str) -> Option<&str> {
        self.servers.get_by_name(server).map(|s| s.object.spec.region.as_str())
    }
}

impl Cache for ManagementCache {
    type Change = Change;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .store(PROJECTS, |c| &mut c.projects, |key| Change::Project(key.name))
            .on(CLUSTERS, |c, delta| {
                c.clusters.apply(delta);
                c.loads.get_mut().remove(&delta.key.name);
                [Change::Cluster(delta.key.name.clone())]
            })
            .store(AGENT_KEYS, |c| &mut c.agent_keys, |key| Change::Cluster(key.name))
            .on(REGIONS, |c, delta| {
                if c.regions.apply_and_compare(delta, |region| region.spec.clone()) {
                    [Change::Region(delta.key.name.clone())]
                } else {
                    [Change::RegionStatus(delta.key.name.clone())]
                }
            })
            .on(REGIONAL_REGISTRIES, |c, delta| {
                let is_new = c
                    .registries
                    .apply_and_compare(delta, |it| (it.spec.generation, it.spec.holder == 0));
                let changes = [Change::Region(delta.key.name.clone()), Change::StoreGroups];
                changes.into_iter().filter(move |_| is_new)
            })
            .store(SERVERS, |c| &mut c.servers, |key| Change::Server(key.name))
            .store(REVOKED_KEYS, |c| &mut c.revoked_keys, |key| Change::Server(key.name))
            .store(REGION_LEASES, |c| &mut c.leases, |key| Change::Lease(key.name))
            .on(OBSERVATIONS, |c, delta| {
                c.observations.apply(delta);
                c.loads.get_mut().remove(&delta.key.name);
                [Change::Observation(delta.key.name.clone())]
            })
            .store(CLUSTER_ROLE_TEMPLATES, |c| &mut c.roles, |key| Change::Role(key.name))
            .store(CLUSTER_ACCESSES, |c| &mut c.accesses, |key| Change::Role(key.name))
            // Their only writer waits for its own commits, so nothing needs to be notified.
            .on(AVAILABILITY_RECORDS, |c, delta| {
                c.availability.apply(delta);
                None::<Change>
            })
            .on(INCIDENT_LOGS, |c, delta| {
                c.incident_logs.apply(delta);
                None::<Change>
            })
            .on(KUBERNETES_VERSIONS, Self::apply_version)
            .store(PLACEMENT_POLICIES, |c| &mut c.policies, |key| Change::Policy(key.name))
            .store(
                APPS,
                |c| &mut c.apps.catalog,
                |key| Change::App(AppChange::Catalog(key.name)),
            )
            .on(APP_INSTANCES, |c, delta| [Change::App(c.apps.apply(delta))])
            .on(VIRTUAL_CLUSTER_INSTANCES, Self::apply_tenant)
            .on(NODE_PROVIDERS, Self::apply_provider)
            .on(NODE_CLAIMS, |c, delta| {
                c.node_kinds.apply_claim(delta).into_iter().map(Change::Tenant)
            })
            .on(TENANT_STORES, Self::apply_store)
            .store(STORE_GROUPS, |c| &mut c.groups.all, |_| Change::StoreGroups)
            .store(STORE_GROUP_IDS, |c| &mut c.groups.ids, |_| Change::StoreGroups)
            .on(VIRTUAL_CLUSTER_TEMPLATES, |c, delta| {
                let name = delta.key.name.clone();
                let all = c.templates.apply(delta);
                [Change::Template { name, all }]
            })
            .on(SPACE_INSTANCES, |c, delta| {
                let key = delta.key.clone();
                let cluster = c.spaces.apply(delta);
                [Change::Space { key, cluster }]
            })
            .on(SPACE_TEMPLATES, |c, delta| {
                c.spaces.templates.apply(delta);
                [Change::SpaceTemplate(delta.key.name.clone())]
            })
            // Records are listed before their indexes, so that each intent is checked only once.
            .on(INTENT_RECORDS, |c, delta| {
                c.intents.apply_record(delta).map(Change::Intent)
            })
            .on(INTENTS, |c, delta| [Change::Intent(c.intents.apply_index(delta))])
    }

    fn inherit(&mut self, old: &mut Self) {
        self.started = old.started;
        self.observing_since = old.observing_since;
        self.groups.probes = std::mem::take(&mut old.groups.probes);
        self.sessions = std::mem::take(&mut old.sessions);
        self.silences = std::mem::take(&mut old.silences);
        self.tenant_domain = old.tenant_domain.take();
        self.registry = old.registry.take();
        self.intents.inherit(&old.intents);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};

    #[test]
    fn indexes_follow_the_host_of_a_tenant() {
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("a")).store("a", "eu");
        assert_eq!(
            fixture.cache.scope_of_tenant(&tenant_ref("a")),
            Scope::Region("eu".into())
        );
        assert_eq!((fixture.cache.tenants_on("eu"), fixture.cache.tenants_on("us")), (1, 0));
        fixture.store("a", "us");
        assert_eq!((fixture.cache.tenants_on("eu"), fixture.cache.tenants_on("us")), (0, 1));
        assert_eq!(fixture.cache.host_of("uid-a").unwrap().object.spec.cluster, "us");
        let change = fixture.delete(TENANT_STORES, &tenant_ref("a"));
        assert_eq!(change, Some(Change::Store(tenant_ref("a"), vec!["us".into()])));
        assert!(fixture.cache.host_of("uid-a").is_none());
        assert_eq!(fixture.cache.scope_of_tenant(&tenant_ref("a")), Scope::Fleet);
    }

    #[test]
    fn moved_tenant_affects_both_clusters() {
        let mut fixture = Fixture::new();
        fixture.store("a", "eu");
        let mut store = fixture
            .cache
            .stores
            .get(&tenant_ref("a"))
            .unwrap()
            .object
            .as_ref()
            .clone();
        store.spec.cluster = "us".into();
        let value = serde_json::to_vec(&store).unwrap();
        let change = fixture
            .cache
            .apply(&Delta::put(TENANT_STORES, tenant_ref("a"), value, 900))
            .pop();
        assert_eq!(
            change,
            Some(Change::Store(tenant_ref("a"), vec!["eu".into(), "us".into()]))
        );
    }

    #[test]
    fn cluster_in_unknown_region_belongs_to_the_fleet() {
        let mut fixture = Fixture::new();
        fixture.cluster("x", "nowhere", true);
        assert_eq!(fixture.cache.scope_of_cluster("x"), Scope::Fleet);
        assert_eq!(fixture.cache.scope_of_cluster("absent"), Scope::Fleet);
        fixture.region("nowhere");
        assert_eq!(fixture.cache.scope_of_cluster("x"), Scope::Region("nowhere".into()));
    }

    #[test]
    fn undecodable_object_is_marked_unreadable() {
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("a"));
        fixture.corrupt(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("a"));
        assert!(
            fixture.cache.tenants.get(&tenant_ref("a")).is_none()
                && fixture.cache.tenants.is_unreadable(&tenant_ref("a"))
        );
        fixture.tenant(&vci("a"));
        assert!(!fixture.cache.tenants.is_unreadable(&tenant_ref("a")));
    }

    #[test]
    fn session_changes_are_reported_once() {
        let mut cache = ManagementCache::new(START);
        let later = Timestamp::from_millis(START.as_millis() + 1000);
        let connected = BTreeSet::from(["eu".to_owned()]);
        assert_eq!(
            cache.set_sessions(&connected, later),
            [Change::SessionState("eu".into())]
        );
        assert_eq!(cache.set_sessions(&connected, later), []);
        assert_eq!(
            cache.session_state("eu"),
            SessionState {
                connected: true,
                since: later
            }
        );
        assert_eq!(
            cache.session_state("us"),
            SessionState {
                connected: false,
                since: START
            }
        );
        assert_eq!(
            cache.set_sessions(&BTreeSet::new(), later),
            [Change::SessionState("eu".into())]
        );
        assert_eq!(cache.set_sessions(&BTreeSet::new(), later), []);
    }

    #[test]
    fn sessions_and_complete_intents_survive_a_relist() {
        let mut old = Fixture::new();
        let mut new = ManagementCache::default();
        old.intent("eu", &[]);
        old.intent("us", &[]);
        old.cache.set_sessions(&BTreeSet::from(["eu".to_owned()]), START);
        new.apply(&Delta::put(INTENTS, ObjectRef::cluster_scoped("eu"), "{", 900));
        new.inherit(&mut old.cache);
        assert!(new.session_state("eu").connected && new.observing_since() == START);
        assert!(new.intents.get_by_name("eu").is_some() && new.intents.get_by_name("us").is_none());
    }
}
