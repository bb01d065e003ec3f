//! Cache of management objects: typed objects with their revisions, and indexes over them.
//!
//! Most reconcilers plan from this cache. The reflector fills it from lists at one revision and then
//! from one watch per kind. Each kind is therefore exact and in order, but different kinds may be a few events apart. A
//! plan that depends on consistency names the revisions that it is based on, and the store rejects it if any has
//! changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use hanse_api::Timestamp;
use hanse_api::kinds::{
    AGENT_KEYS, ANNOTATION_REGION, APP_INSTANCES, APPS, CLUSTER_ACCESSES, CLUSTER_ROLE_TEMPLATES, CLUSTERS,
    INTENT_RECORDS, INTENTS, KindName, PLACEMENT_POLICIES, PROJECTS, REGION_LEASES, REGIONS, REVOKED_KEYS, SERVERS,
    SPACE_INSTANCES, SPACE_TEMPLATES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES, VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_api::limits::{CLUSTER_TENANTS, LimitScope, LimitValues, StringMap};
use hanse_api::resources::virtual_cluster_instance::definition;
use hanse_api::resources::{
    AgentKey, Cluster, ClusterAccess, ClusterRoleTemplate, PlacementPolicy, Project, Region, RegionLease, RevokedKey,
    Server, TenantStore, VirtualClusterInstance,
};
use hanse_api::tenant_config::{SharedConfig, TenantConfig};
use hanse_controller::{Cache, CachedObject, KindCache, ObjectRef, RawObject, Scope};

use crate::app_cache::{AppCache, AppChange};
use crate::intent_records::IntentCache;
use crate::observation::{MAX_TENANTS, OBSERVATIONS, Observation};
use crate::space_cache::SpaceCache;
use crate::template_cache::TemplateCache;

/// All kinds that are cached.
const CACHED_KINDS: [KindName; 20] = [
    PROJECTS,
    CLUSTERS,
    VIRTUAL_CLUSTER_INSTANCES,
    VIRTUAL_CLUSTER_TEMPLATES,
    REGIONS,
    SERVERS,
    TENANT_STORES,
    INTENT_RECORDS,
    INTENTS,
    REGION_LEASES,
    OBSERVATIONS,
    AGENT_KEYS,
    CLUSTER_ROLE_TEMPLATES,
    CLUSTER_ACCESSES,
    REVOKED_KEYS,
    PLACEMENT_POLICIES,
    SPACE_INSTANCES,
    SPACE_TEMPLATES,
    APPS,
    APP_INSTANCES,
];

/// Session state of an agent on this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionState {
    /// True if the agent has a session and is not silent.
    pub connected: bool,
    /// Time at which the agent connected, or at which a lost agent was last heard, by this server's clock.
    pub since: Timestamp,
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
    /// A tenant's `TenantStore`, with the names of its previous and current host.
    Store(ObjectRef, Vec<String>),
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
    /// A region.
    Region(String),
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
    /// The observation of a cluster.
    Observation(String),
    /// The agent of a cluster connected to or disconnected from this server.
    SessionState(String),
}

/// One server's cache of management objects.
#[derive(Debug, Default)]
pub struct ManagementCache {
    /// Projects. Untyped metadata is dropped, so they must not be written back.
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
    /// Parsed definitions of the tenant clusters, so that no plan has to parse YAML.
    configs: BTreeMap<ObjectRef, SharedConfig>,
    by_tenant: BTreeMap<String, ObjectRef>,
    by_cluster: BTreeMap<String, BTreeSet<ObjectRef>>,
    /// The part of `by_cluster` that is not fast asleep. A host may have many thousands of sleeping tenants.
    active_by_cluster: BTreeMap<String, BTreeSet<ObjectRef>>,
    sessions: BTreeMap<String, SessionState>,
    started: Timestamp,
    /// Time before which this server's view of the agents was in doubt.
    observing_since: Timestamp,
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

    /// Inserts or updates an object, and returns the change.
    pub fn put(&mut self, kind: KindName, raw: &RawObject) -> Option<Change> {
        let name = || raw.object_ref.name.clone();
        match kind.plural {
            // Drop `managedFields`: parsed, they are several times larger than the rest, and no controller writes
            // projects back.
            p if p == PROJECTS.plural => self
                .projects
                .put_with(kind, raw, |project| project.metadata.other = BTreeMap::new()),
            p if p == CLUSTERS.plural => self.clusters.put(kind, raw),
            p if p == VIRTUAL_CLUSTER_INSTANCES.plural => self.put_tenant(kind, raw),
            p if p == VIRTUAL_CLUSTER_TEMPLATES.plural => {
                let all = self.templates.put(kind, raw);
                return Some(Change::Template { name: name(), all });
            }
            p if p == SPACE_INSTANCES.plural => {
                let (key, cluster) = (raw.object_ref.clone(), self.spaces.put(raw));
                return Some(Change::Space { key, cluster });
            }
            p if p == SPACE_TEMPLATES.plural => {
                self.spaces.templates.put(kind, raw);
            }
            p if p == APPS.plural => self.apps.catalog.put(kind, raw),
            p if p == APP_INSTANCES.plural => {
                return Some(Change::App(self.apps.set_instance(&raw.object_ref, Some(raw))));
            }
            p if p == REGIONS.plural => self.regions.put(kind, raw),
            p if p == SERVERS.plural => self.servers.put(kind, raw),
            p if p == INTENTS.plural => self.intents.put(raw),
            p if p == INTENT_RECORDS.plural => {
                return self.intents.set_record(&raw.object_ref, Some(raw)).map(Change::Intent);
            }
            p if p == REGION_LEASES.plural => self.leases.put(kind, raw),
            p if p == OBSERVATIONS.plural => self.observations.put(kind, raw),
            p if p == AGENT_KEYS.plural => self.agent_keys.put(kind, raw),
            p if p == CLUSTER_ROLE_TEMPLATES.plural => self.roles.put(kind, raw),
            p if p == CLUSTER_ACCESSES.plural => self.accesses.put(kind, raw),
            p if p == REVOKED_KEYS.plural => self.revoked_keys.put(kind, raw),
            p if p == PLACEMENT_POLICIES.plural => self.policies.put(kind, raw),
            p if p == TENANT_STORES.plural => {
                let mut clusters = self.unindex(&raw.object_ref);
                self.stores.put(kind, raw);
                clusters.extend(self.index(&raw.object_ref));
                clusters.dedup();
                return Some(Change::Store(raw.object_ref.clone(), clusters));
            }
            _ => return None,
        }
        change(kind, &raw.object_ref, name())
    }

    fn put_tenant(&mut self, kind: KindName, raw: &RawObject) {
        let before = self.tenants.get(&raw.object_ref).map(|tenant| tenant.object.clone());
        self.tenants.put(kind, raw);
        let tenant = self.tenants.get(&raw.object_ref).map(|t| t.object.as_ref());
        self.templates.index(&raw.object_ref, tenant);
        self.index_activity(&raw.object_ref);
        match self.tenants.get(&raw.object_ref) {
            Some(tenant)
                if before
                    .as_ref()
                    .is_some_and(|old| definition(old) == definition(&tenant.object)) =>
            {
                None
            }
            Some(tenant) => self
                .configs
                .insert(raw.object_ref.clone(), TenantConfig::shared(definition(&tenant.object))),
            None => self.configs.remove(&raw.object_ref),
        };
    }

    /// Returns the parsed definition of a tenant cluster, or the defaults if the tenant cluster is not cached.
    pub fn config(&self, object_ref: &ObjectRef) -> &TenantConfig {
        static DEFAULT: LazyLock<TenantConfig> = LazyLock::new(TenantConfig::default);
        self.configs
            .get(object_ref)
            .map_or(&*DEFAULT, |config| LazyLock::force(config))
    }

    /// Removes an object, and returns the change.
    pub fn delete(&mut self, kind: KindName, object_ref: &ObjectRef) -> Option<Change> {
        match kind.plural {
            p if p == PROJECTS.plural => self.projects.delete(object_ref),
            p if p == CLUSTERS.plural => self.clusters.delete(object_ref),
            p if p == VIRTUAL_CLUSTER_INSTANCES.plural => {
                self.tenants.delete(object_ref);
                self.templates.index(object_ref, None);
                self.configs.remove(object_ref);
                self.index_activity(object_ref);
            }
            p if p == VIRTUAL_CLUSTER_TEMPLATES.plural => self.templates.delete(object_ref),
            p if p == SPACE_INSTANCES.plural => {
                let (key, cluster) = (object_ref.clone(), self.spaces.delete(object_ref));
                return Some(Change::Space { key, cluster });
            }
            p if p == SPACE_TEMPLATES.plural => self.spaces.templates.delete(object_ref),
            p if p == APPS.plural => self.apps.catalog.delete(object_ref),
            p if p == APP_INSTANCES.plural => return Some(Change::App(self.apps.set_instance(object_ref, None))),
            p if p == REGIONS.plural => self.regions.delete(object_ref),
            p if p == SERVERS.plural => self.servers.delete(object_ref),
            p if p == INTENTS.plural => self.intents.delete(object_ref),
            p if p == INTENT_RECORDS.plural => return self.intents.set_record(object_ref, None).map(Change::Intent),
            p if p == REGION_LEASES.plural => self.leases.delete(object_ref),
            p if p == OBSERVATIONS.plural => self.observations.delete(object_ref),
            p if p == AGENT_KEYS.plural => self.agent_keys.delete(object_ref),
            p if p == CLUSTER_ROLE_TEMPLATES.plural => self.roles.delete(object_ref),
            p if p == CLUSTER_ACCESSES.plural => self.accesses.delete(object_ref),
            p if p == REVOKED_KEYS.plural => self.revoked_keys.delete(object_ref),
            p if p == PLACEMENT_POLICIES.plural => self.policies.delete(object_ref),
            p if p == TENANT_STORES.plural => {
                let clusters = self.unindex(object_ref);
                self.stores.delete(object_ref);
                return Some(Change::Store(object_ref.clone(), clusters));
            }
            _ => return None,
        }
        change(kind, object_ref, object_ref.name.clone())
    }

    /// Returns the cached objects that are missing from a new list, because they were deleted while no watch was
    /// running.
    fn absent_from(&self, listed: &[(KindName, RawObject)]) -> Vec<(KindName, ObjectRef)> {
        let present: BTreeSet<(&str, &ObjectRef)> = listed.iter().map(|(k, raw)| (k.plural, &raw.object_ref)).collect();
        CACHED_KINDS
            .into_iter()
            .flat_map(|kind| {
                self.object_refs(kind)
                    .into_iter()
                    .map(move |object_ref| (kind, object_ref))
            })
            .filter(|(kind, object_ref)| !present.contains(&(kind.plural, object_ref)))
            .collect()
    }

    fn object_refs(&self, kind: KindName) -> Vec<ObjectRef> {
        match kind.plural {
            p if p == PROJECTS.plural => self.projects.object_refs(),
            p if p == CLUSTERS.plural => self.clusters.object_refs(),
            p if p == VIRTUAL_CLUSTER_INSTANCES.plural => self.tenants.object_refs(),
            p if p == VIRTUAL_CLUSTER_TEMPLATES.plural => self.templates.object_refs(),
            p if p == SPACE_INSTANCES.plural => self.spaces.instances.object_refs(),
            p if p == SPACE_TEMPLATES.plural => self.spaces.templates.object_refs(),
            p if p == APPS.plural => self.apps.catalog.object_refs(),
            p if p == APP_INSTANCES.plural => self.apps.instances.object_refs(),
            p if p == REGIONS.plural => self.regions.object_refs(),
            p if p == SERVERS.plural => self.servers.object_refs(),
            p if p == INTENTS.plural => self.intents.object_refs(),
            p if p == INTENT_RECORDS.plural => self.intents.record_refs(),
            p if p == REGION_LEASES.plural => self.leases.object_refs(),
            p if p == OBSERVATIONS.plural => self.observations.object_refs(),
            p if p == AGENT_KEYS.plural => self.agent_keys.object_refs(),
            p if p == CLUSTER_ROLE_TEMPLATES.plural => self.roles.object_refs(),
            p if p == CLUSTER_ACCESSES.plural => self.accesses.object_refs(),
            p if p == REVOKED_KEYS.plural => self.revoked_keys.object_refs(),
            p if p == PLACEMENT_POLICIES.plural => self.policies.object_refs(),
            p if p == TENANT_STORES.plural => self.stores.object_refs(),
            _ => Vec::new(),
        }
    }

    /// Returns true if the agent of `cluster` was revoked and no new one has enrolled.
    pub fn is_revoked(&self, cluster: &str) -> bool {
        self.agent_keys
            .get_by_name(cluster)
            .is_some_and(|key| key.object.spec.is_revoked())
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
                self.sessions.insert(
                    cluster.clone(),
                    SessionState {
                        connected: true,
                        since: now,
                    },
                );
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
        (self.observing_since, self.started) = (now, self.started.min(now));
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
        let (mut lost, mut expected) = (0, 0);
        for (key, cluster) in self.clusters.iter() {
            if !cluster.object.status.phase.is_empty() && !self.is_revoked(&key.name) {
                expected += 1;
                lost += usize::from(!self.session_state(&key.name).connected);
            }
        }
        (lost, expected)
    }

    /// Returns true if more than half of the agents look dead, so that this server is the likelier cause.
    pub fn most_agents_lost(&self) -> bool {
        let (lost, expected) = self.lost_agents();
        lost * 2 > expected
    }

    /// Returns the region in the annotation of `cluster`, which may be empty, or `None` if the cluster is unknown.
    pub fn region_of_cluster(&self, cluster: &str) -> Option<&str> {
        let annotations = &self.clusters.get_by_name(cluster)?.object.metadata.annotations;
        Some(annotations.get(ANNOTATION_REGION).map_or("", String::as_str))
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

    /// Returns the scope responsible for `cluster`: the region in its annotation if that exists, otherwise the fleet.
    pub fn scope_of_cluster(&self, cluster: &str) -> Scope {
        self.clusters
            .get_by_name(cluster)
            .and_then(|c| c.object.metadata.annotations.get(ANNOTATION_REGION))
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
            .into_iter()
            .flatten()
            .filter_map(|object_ref| self.stores.get(object_ref).map(|store| (object_ref, store)))
    }

    /// Iterates over the tenants that `cluster` hosts, except those that are asleep and have stopped.
    pub fn active_on(&self, cluster: &str) -> impl Iterator<Item = (&ObjectRef, &CachedObject<TenantStore>)> {
        let active = self.active_by_cluster.get(cluster).into_iter().flatten();
        active.filter_map(|object_ref| self.stores.get(object_ref).map(|store| (object_ref, store)))
    }

    /// Returns the maximum number of tenants that `cluster` may run at once.
    pub fn capacity_of(&self, cluster: &str) -> usize {
        self.clusters.get_by_name(cluster).map_or(0, |cluster| {
            let annotations = &cluster.object.metadata.annotations;
            let limits = LimitValues::resolve(LimitScope::Cluster, &StringMap::new(), annotations);
            usize::try_from(limits.get(&CLUSTER_TENANTS)).map_or(MAX_TENANTS, |capacity| capacity.min(MAX_TENANTS))
        })
    }

    /// Returns the number of tenants that `cluster` hosts.
    pub fn tenants_on(&self, cluster: &str) -> usize {
        self.by_cluster.get(cluster).map_or(0, BTreeSet::len)
    }

    /// Returns the `TenantStore` of the tenant with the key space `tenant`.
    pub fn host_of(&self, tenant: &str) -> Option<&CachedObject<TenantStore>> {
        self.by_tenant
            .get(tenant)
            .and_then(|object_ref| self.stores.get(object_ref))
    }

    /// Returns the namespace and name of the placed tenant cluster with the UID `tenant`.
    pub fn tenant_ref(&self, tenant: &str) -> Option<&ObjectRef> {
        self.by_tenant.get(tenant)
    }

    /// Returns a tenant cluster and its `TenantStore`, if it has a host and is not being deleted.
    pub fn placed(&self, object_ref: &ObjectRef) -> Option<(&CachedObject<VirtualClusterInstance>, &TenantStore)> {
        let (tenant, store) = (
            self.tenants.get(object_ref)?,
            self.stores.get(object_ref)?.object.as_ref(),
        );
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

    fn index(&mut self, object_ref: &ObjectRef) -> Option<String> {
        let spec = self.stores.get(object_ref).map(|s| s.object.spec.clone())?;
        self.by_tenant.insert(spec.tenant, object_ref.clone());
        self.by_cluster
            .entry(spec.cluster.clone())
            .or_default()
            .insert(object_ref.clone());
        self.index_activity(object_ref);
        Some(spec.cluster)
    }

    fn index_activity(&mut self, object_ref: &ObjectRef) {
        let Some(store) = self.stores.get(object_ref) else {
            return;
        };
        let is_fast_asleep = self.tenants.get(object_ref).is_some_and(|tenant| {
            let (meta, status) = (&tenant.object.metadata, &tenant.object.status);
            meta.uid == store.object.spec.tenant && meta.deletion_timestamp.is_none() && status.sleep.is_stopped()
        });
        let active = self.active_by_cluster.entry(store.object.spec.cluster.clone());
        if is_fast_asleep {
            active.or_default().remove(object_ref);
        } else {
            active.or_default().insert(object_ref.clone());
        }
    }

    fn unindex(&mut self, object_ref: &ObjectRef) -> Vec<String> {
        let Some(spec) = self.stores.get(object_ref).map(|s| s.object.spec.clone()) else {
            return Vec::new();
        };
        self.by_tenant.remove(&spec.tenant);
        if let Some(hosted) = self.by_cluster.get_mut(&spec.cluster) {
            hosted.remove(object_ref);
            if hosted.is_empty() {
                self.by_cluster.remove(&spec.cluster);
                self.active_by_cluster.remove(&spec.cluster);
            }
        }
        if let Some(active) = self.active_by_cluster.get_mut(&spec.cluster) {
            active.remove(object_ref);
        }
        vec![spec.cluster]
    }
}

impl Cache for ManagementCache {
    type Change = Change;

    fn kinds(&self) -> Vec<KindName> {
        CACHED_KINDS.to_vec()
    }

    /// Replaces all cached objects. Session state is preserved.
    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<Change> {
        let mut changes = Vec::new();
        for (kind, object_ref) in self.absent_from(objects) {
            changes.extend(self.delete(kind, &object_ref));
        }
        for (kind, raw) in objects {
            changes.extend(self.put(*kind, raw));
        }
        changes
    }

    fn on_put(&mut self, kind: KindName, object: &RawObject) -> Vec<Change> {
        self.put(kind, object).into_iter().collect()
    }

    fn on_delete(&mut self, kind: KindName, object: &RawObject) -> Vec<Change> {
        self.delete(kind, &object.object_ref).into_iter().collect()
    }
}

fn change(kind: KindName, object_ref: &ObjectRef, name: String) -> Option<Change> {
    Some(match kind.plural {
        p if p == PROJECTS.plural => Change::Project(name),
        p if p == CLUSTERS.plural || p == AGENT_KEYS.plural => Change::Cluster(name),
        p if p == VIRTUAL_CLUSTER_INSTANCES.plural => Change::Tenant(object_ref.clone()),
        p if p == VIRTUAL_CLUSTER_TEMPLATES.plural => Change::Template { name, all: true },
        p if p == SPACE_TEMPLATES.plural => Change::SpaceTemplate(name),
        p if p == APPS.plural => Change::App(AppChange::Catalog(name)),
        p if p == REGIONS.plural => Change::Region(name),
        p if p == SERVERS.plural || p == REVOKED_KEYS.plural => Change::Server(name),
        p if p == INTENTS.plural => Change::Intent(name),
        p if p == REGION_LEASES.plural => Change::Lease(name),
        p if p == CLUSTER_ROLE_TEMPLATES.plural || p == CLUSTER_ACCESSES.plural => Change::Role(name),
        p if p == OBSERVATIONS.plural => Change::Observation(name),
        p if p == PLACEMENT_POLICIES.plural => Change::Policy(name),
        _ => return None,
    })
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
        let change = fixture.cache.delete(TENANT_STORES, &tenant_ref("a"));
        assert_eq!(change, Some(Change::Store(tenant_ref("a"), vec!["us".into()])));
        assert!(fixture.cache.host_of("uid-a").is_none());
        assert_eq!(fixture.cache.scope_of_tenant(&tenant_ref("a")), Scope::Fleet);
    }

    #[test]
    fn managed_fields_are_dropped_for_projects_only() {
        let mut cache = ManagementCache::new(START);
        let raw = |object_ref| RawObject {
            object_ref,
            value: r#"{"metadata":{"uid":"u","managedFields":[{"manager":"kubectl"}]},"spec":{}}"#.into(),
            revision: 2,
        };
        cache.put(PROJECTS, &raw(ObjectRef::cluster_scoped("a")));
        cache.put(VIRTUAL_CLUSTER_INSTANCES, &raw(tenant_ref("a")));
        let project = &cache.projects.get_by_name("a").unwrap().object.metadata;
        assert_eq!((project.uid.as_str(), project.other.len()), ("u", 0));
        let tenant = &cache.tenants.get(&tenant_ref("a")).unwrap().object.metadata;
        assert!(tenant.other.contains_key("managedFields"));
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
        let value = serde_json::to_vec(&store).unwrap().into();
        let change = fixture.cache.put(
            TENANT_STORES,
            &RawObject {
                object_ref: tenant_ref("a"),
                value,
                revision: 900,
            },
        );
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
        let broken = RawObject {
            object_ref: tenant_ref("a"),
            value: "{".into(),
            revision: 900,
        };
        fixture.cache.put(VIRTUAL_CLUSTER_INSTANCES, &broken);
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
    fn relist_finds_objects_deleted_without_a_watch() {
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("a")).tenant(&vci("b"));
        let remaining = RawObject {
            object_ref: tenant_ref("b"),
            value: bytes::Bytes::new(),
            revision: 1,
        };
        let absent = fixture.cache.absent_from(&[(VIRTUAL_CLUSTER_INSTANCES, remaining)]);
        assert!(absent.contains(&(VIRTUAL_CLUSTER_INSTANCES, tenant_ref("a"))));
        assert!(!absent.contains(&(VIRTUAL_CLUSTER_INSTANCES, tenant_ref("b"))));
        assert!(absent.contains(&(PROJECTS, ObjectRef::cluster_scoped("default"))));
    }
}
