//! The cache that the node controllers plan from, and that intents are derived from. Each server has one.
//!
//! Each kind has its own watch, so the cache may briefly show only a part of a commit. Nothing is decided from it until
//! it is [settled](NodesCache::is_settled). A plan that has seen a revision of the ledger has therefore also seen all
//! claims that were allocated with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hanse_api::kinds::{
    ANNOTATION_REGION, CLUSTERS, GPU_RESERVATIONS, KindName, NODE_CLAIMS, NODE_CREDENTIALS, NODE_ENVIRONMENTS,
    NODE_LEDGERS, NODE_OBSERVATIONS, NODE_POOL_SETS, NODE_PROFILES, NODE_PROVIDERS, NODE_TYPES, PROJECTS, REGIONS,
    TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::meta::Object;
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::pool::PrivateNodes;
use hanse_api::nodes::report::{NodeObservation, NodesReport};
use hanse_api::resources::node_catalog::split_type_name;
use hanse_api::resources::node_profile::NodeProfileSpec;
use hanse_api::resources::node_provider::SimulatedProvider;
use hanse_api::resources::virtual_cluster_instance::find_definition;
use hanse_api::resources::{
    Cluster, GpuReservation, NodeClaim, NodeCredential, NodeEnvironment, NodeLedger, NodePoolSet, NodeProfile,
    NodeProvider, NodeType, Project, TenantStore, VirtualClusterInstance,
};
use hanse_api::tenant_config::TenantConfig;
use hanse_api::{Cause, Timestamp};
use hanse_autoscaler::Ledger;
use hanse_controller::{Cache, CachedObject, KindCache, ObjectRef, Plan, RawObject, Scope};
use hanse_runtime::pki::sha256_hex;
use serde::de::DeserializeOwned;

const CACHED_KINDS: [KindName; 15] = [
    PROJECTS,
    REGIONS,
    CLUSTERS,
    VIRTUAL_CLUSTER_INSTANCES,
    TENANT_STORES,
    NODE_PROVIDERS,
    NODE_TYPES,
    NODE_PROFILES,
    NODE_CLAIMS,
    NODE_CREDENTIALS,
    NODE_ENVIRONMENTS,
    NODE_POOL_SETS,
    NODE_OBSERVATIONS,
    NODE_LEDGERS,
    GPU_RESERVATIONS,
];

/// Time after which a plan is tried again if the cache was not settled.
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
    /// A machine was allocated or released.
    Allocation,
    /// Something that any plan may depend on, such as a quota, a node type or a reservation.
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
    /// False if pools may be missing from `private_nodes`, because the definition is invalid or not rendered yet.
    pub(crate) has_valid_pools: bool,
    /// Digest of the definition, which is parsed only when it changes.
    digest: String,
}

impl Tenant {
    fn new(vci: &VirtualClusterInstance, before: Option<&Self>) -> Self {
        let digest = sha256_hex(serde_json::json!(find_definition(vci)).to_string().as_bytes());
        let (private_nodes, has_valid_pools) = match before.filter(|before| before.digest == digest) {
            // The open-source vCluster cannot join nodes, so none may be claimed for it.
            _ if vci.status.helm.is_some() => (None, true),
            Some(before) => (before.private_nodes.clone(), before.has_valid_pools),
            None => {
                let config = TenantConfig::of(vci);
                let hides_pools = |e: &Cause| e.field == "helmRelease.values" || e.field.contains("privateNodes");
                let is_valid = find_definition(vci).is_some() && !config.errors.iter().any(hides_pools);
                (config.private_nodes, is_valid)
            }
        };
        Self {
            uid: vci.metadata.uid.clone(),
            is_deleted: vci.metadata.deletion_timestamp.is_some(),
            is_asleep: vci.status.sleep.sleeping_since.is_some(),
            is_online: vci.status.online,
            private_nodes,
            has_valid_pools,
            digest,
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
    /// Revision of the latest list or event.
    revision: i64,
    /// Revision up to which the events of all kinds have been applied.
    synced: i64,
    regions: BTreeSet<String>,
    /// The region that each connected cluster names.
    cluster_regions: BTreeMap<String, String>,
    projects: KindCache<Project>,
    /// `None` for a tenant cluster that cannot be decoded.
    tenants: BTreeMap<ObjectRef, Option<Tenant>>,
    /// Names of the claims of each tenant cluster.
    claim_names: BTreeMap<ObjectRef, BTreeSet<String>>,
    /// Hosts of tenant clusters, without their keys.
    pub(crate) stores: KindCache<TenantStore>,
    pub(crate) providers: KindCache<NodeProvider>,
    pub(crate) types: KindCache<NodeType>,
    pub(crate) profiles: KindCache<NodeProfile>,
    pub(crate) claims: KindCache<NodeClaim>,
    pub(crate) credentials: KindCache<NodeCredential>,
    pub(crate) environments: KindCache<NodeEnvironment>,
    pub(crate) pool_sets: KindCache<NodePoolSet>,
    pub(crate) observations: KindCache<NodeObservation>,
    pub(crate) ledgers: KindCache<NodeLedger>,
    pub(crate) reservations: KindCache<GpuReservation>,
}

/// Returns all objects of a kind.
pub(crate) fn all<T>(cache: &KindCache<T>) -> Vec<&T> {
    cache.iter().map(|(_, cached)| cached.object.as_ref()).collect()
}

/// Returns the tenant cluster that a claim names, or `None` for a standalone machine.
pub(crate) fn tenant_of(claim: &NodeClaim) -> Option<ObjectRef> {
    let (namespace, name) = (claim.metadata.namespace.as_ref()?, &claim.spec.v_cluster_ref);
    (!name.is_empty()).then(|| ObjectRef::new(namespace, name))
}

fn accepts_claims(provider: &NodeProvider) -> bool {
    provider.metadata.deletion_timestamp.is_none() && provider.status.phase == "Available"
}

/// Puts an object, or deletes it if there is no `raw`. Returns true if that changed the part that `relevant` selects.
fn set<Spec, Stat, Part: PartialEq>(
    cache: &mut KindCache<Object<Spec, Stat>>,
    (kind, key, raw): (KindName, &ObjectRef, Option<&RawObject>),
    relevant: impl Fn(&Object<Spec, Stat>) -> Part,
) -> bool
where
    Object<Spec, Stat>: DeserializeOwned,
{
    let before = cache.get(key).map(|cached| relevant(&cached.object));
    match raw {
        Some(raw) => cache.put(kind, raw),
        None => cache.delete(key),
    }
    before != cache.get(key).map(|cached| relevant(&cached.object))
}

impl NodesCache {
    /// Records an object, or its deletion if there is no `raw`.
    fn apply(&mut self, kind: KindName, key: &ObjectRef, raw: Option<&RawObject>) -> Vec<Change> {
        let event = (kind, key, raw);
        let all_if = |is_changed: bool| Vec::from_iter(is_changed.then_some(Change::All));
        match kind {
            k if k == PROJECTS => all_if(set(&mut self.projects, event, |project| {
                (project.spec.clone(), project.metadata.deletion_timestamp)
            })),
            k if k == REGIONS && raw.is_some() => all_if(self.regions.insert(key.name.clone())),
            k if k == REGIONS => all_if(self.regions.remove(&key.name)),
            k if k == CLUSTERS => all_if(self.set_cluster(key, raw)),
            k if k == VIRTUAL_CLUSTER_INSTANCES => self.set_tenant(key, raw),
            k if k == TENANT_STORES => {
                match raw {
                    Some(raw) => (self.stores).put_with(kind, raw, |store| store.spec.sealed_pki = String::new()),
                    None => self.stores.delete(key),
                }
                vec![Change::Tenant(key.clone())]
            }
            k if k == NODE_PROVIDERS => {
                let mut changes = all_if(set(&mut self.providers, event, accepts_claims));
                changes.push(Change::Provider(key.name.clone()));
                changes
            }
            k if k == NODE_TYPES => {
                let provider = split_type_name(&key.name).map_or("", |(provider, _)| provider);
                let relevant = |t: &NodeType| (t.spec.clone(), Vec::from_iter(t.status.pause_ends()));
                match set(&mut self.types, event, relevant) {
                    true => vec![Change::All],
                    false => vec![Change::TypeStatus(provider.to_owned())],
                }
            }
            k if k == NODE_PROFILES => all_if(set(&mut self.profiles, event, |profile| profile.spec.clone())),
            k if k == NODE_CLAIMS => self.set_claim(key, raw),
            k if k == NODE_CREDENTIALS => {
                set(&mut self.credentials, event, |_| ());
                let spec = self.credentials.get(key).map(|credential| &credential.object.spec);
                let claim = spec.map(|spec| ObjectRef::new(&spec.claim_namespace, &spec.claim_name));
                claim.map(|claim| self.claim_changes(&claim)).unwrap_or_default()
            }
            k if k == NODE_ENVIRONMENTS => {
                set(&mut self.environments, event, |_| ());
                vec![Change::Environment(key.clone())]
            }
            k if k == NODE_POOL_SETS => {
                set(&mut self.pool_sets, event, |_| ());
                vec![Change::Pools(key.clone())]
            }
            k if k == NODE_OBSERVATIONS => {
                set(&mut self.observations, event, |_| ());
                vec![Change::Tenant(key.clone())]
            }
            k if k == GPU_RESERVATIONS => all_if(set(&mut self.reservations, event, |reservation| {
                (reservation.spec.clone(), reservation.metadata.deletion_timestamp)
            })),
            k if k == NODE_LEDGERS => {
                set(&mut self.ledgers, event, |_| ());
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    fn set_cluster(&mut self, key: &ObjectRef, raw: Option<&RawObject>) -> bool {
        // The management cache reports objects that cannot be decoded.
        let cluster = raw.and_then(|raw| hanse_api::json::from_slice::<Cluster>(&raw.value).ok());
        match cluster.and_then(|mut cluster| cluster.metadata.annotations.remove(ANNOTATION_REGION)) {
            Some(region) => self.cluster_regions.insert(key.name.clone(), region.clone()) != Some(region),
            None => self.cluster_regions.remove(&key.name).is_some(),
        }
    }

    fn set_tenant(&mut self, key: &ObjectRef, raw: Option<&RawObject>) -> Vec<Change> {
        let before = self.tenants.remove(key);
        if let Some(raw) = raw {
            let vci = hanse_api::json::from_slice::<VirtualClusterInstance>(&raw.value).ok();
            let tenant = vci.map(|vci| Tenant::new(&vci, before.as_ref().and_then(Option::as_ref)));
            self.tenants.insert(key.clone(), tenant);
        }
        Vec::from_iter((before.as_ref() != self.tenants.get(key)).then(|| Change::Tenant(key.clone())))
    }

    fn set_claim(&mut self, key: &ObjectRef, raw: Option<&RawObject>) -> Vec<Change> {
        let tenant = |cache: &Self| cache.claims.get(key).and_then(|claim| tenant_of(&claim.object));
        let mut changes = self.claim_changes(key);
        if let Some(tenant) = tenant(self)
            && let Some(names) = self.claim_names.get_mut(&tenant)
        {
            names.remove(&key.name);
            if names.is_empty() {
                self.claim_names.remove(&tenant);
            }
        }
        let held = |claim: &NodeClaim| claim.status.allocation.as_ref().map(|held| held.node_type.clone());
        if set(&mut self.claims, (NODE_CLAIMS, key, raw), held) {
            changes.push(Change::Allocation);
        }
        if let Some(tenant) = tenant(self) {
            let names = self.claim_names.entry(tenant.clone()).or_default();
            names.insert(key.name.clone());
            if !changes.contains(&Change::Pools(tenant.clone())) {
                changes.push(Change::Pools(tenant));
            }
        }
        changes
    }

    fn claim_changes(&self, key: &ObjectRef) -> Vec<Change> {
        let tenant = self.claims.get(key).and_then(|claim| tenant_of(&claim.object));
        let mut changes = vec![Change::Claim(key.clone())];
        changes.extend(tenant.map(Change::Pools));
        changes
    }

    /// Returns true if the cache shows all kinds as they were at [`Self::revision`].
    pub(crate) const fn is_settled(&self) -> bool {
        self.synced >= self.revision
    }

    /// Returns the revision of the latest change.
    pub(crate) const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the result of `plan`, or a plan that tries again shortly if the cache is not settled.
    pub(crate) fn plan_if_settled<Step>(&self, now: Timestamp, plan: impl FnOnce() -> Plan<Step>) -> Plan<Step> {
        match self.is_settled() {
            true => plan(),
            false => Plan::requeue(now.plus(SETTLE_INTERVAL)),
        }
    }

    /// Returns the scope that is responsible for `region`: its own if it exists, and otherwise the fleet.
    pub(crate) fn scope(&self, region: &str) -> Scope {
        match self.regions.contains(region) {
            true => Scope::Region(region.to_owned()),
            false => Scope::Fleet,
        }
    }

    /// Returns the project that owns `namespace`.
    pub(crate) fn project(&self, namespace: &str) -> Option<&Project> {
        let project = self.projects.get_by_name(project_of_namespace(namespace)?)?;
        Some(project.object.as_ref())
    }

    pub(crate) fn tenant(&self, key: &ObjectRef) -> Option<&Tenant> {
        self.tenants.get(key)?.as_ref()
    }

    /// Returns true if the tenant cluster is being deleted or is gone. One that cannot be decoded still exists.
    pub(crate) fn is_tenant_gone(&self, key: &ObjectRef) -> bool {
        !self.tenants.contains_key(key) || self.tenant(key).is_some_and(|tenant| tenant.is_deleted)
    }

    /// Returns the tenant clusters that have private nodes, or that have left something behind.
    pub(crate) fn tenants_with_nodes(&self) -> Vec<ObjectRef> {
        let has_nodes = |key: &&ObjectRef| self.tenant(key).is_some_and(|tenant| tenant.private_nodes.is_some());
        let mut keys = BTreeSet::from_iter(self.tenants.keys().filter(has_nodes).cloned());
        keys.extend(self.claim_names.keys().cloned());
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

    /// Returns the region of a tenant cluster's host, which may be empty, or `None` if it has no host.
    pub(crate) fn region_of(&self, key: &ObjectRef) -> Option<&str> {
        let region = self.cluster_regions.get(&self.host(key)?.object.spec.cluster);
        Some(region.map_or("", String::as_str))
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

    /// Returns a tenant cluster's report, unless it is offline or the report is from an earlier host epoch.
    pub(crate) fn report(&self, key: &ObjectRef) -> Option<&NodesReport> {
        let (tenant, host) = (self.tenant(key)?, &self.host(key)?.object.spec);
        let report = &self.observations.get(key)?.object.spec;
        let is_current = report.tenant == host.tenant && report.epoch == host.epoch;
        (is_current && tenant.is_online && !tenant.is_asleep).then_some(report)
    }

    /// Returns the claims that name a tenant cluster, including those of an earlier one with the same name.
    pub(crate) fn claims_naming(&self, tenant: &ObjectRef) -> Vec<ObjectRef> {
        let names = self.claim_names.get(tenant).into_iter().flatten();
        names.map(|name| ObjectRef::new(&tenant.namespace, name)).collect()
    }

    /// Returns the claims that are bound to a tenant cluster, sorted by name.
    pub(crate) fn claims_of(&self, key: &ObjectRef, tenant: &Tenant) -> Vec<&NodeClaim> {
        let keys = self.claims_naming(key);
        let claims = keys.iter().filter_map(|key| self.claims.get(key));
        let claims = claims.map(|cached| cached.object.as_ref());
        claims.filter(|claim| claim.status.tenant_uid == tenant.uid).collect()
    }

    /// Returns the environment for a claim's machine. Its controller deletes one of an earlier tenant cluster.
    pub(crate) fn environment_of(&self, claim: &NodeClaim) -> Option<&CachedObject<NodeEnvironment>> {
        let mut environments = self.environments.iter().map(|(_, cached)| cached);
        environments.find(|cached| {
            let NodeEnvironment { metadata, spec, .. } = cached.object.as_ref();
            metadata.namespace == claim.metadata.namespace
                && spec.provider_ref == claim.spec.provider_ref
                && spec.v_cluster_ref == claim.spec.v_cluster_ref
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
    pub(crate) fn ledger(&self, now: Timestamp) -> Ledger {
        Ledger::new(now, &all(&self.types), &all(&self.claims), &all(&self.reservations))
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

    fn kinds(&self) -> Vec<KindName> {
        CACHED_KINDS.to_vec()
    }

    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<Change> {
        *self = Self {
            revision: self.revision,
            ..Self::default()
        };
        for (kind, object) in objects {
            self.apply(*kind, &object.object_ref, Some(object));
        }
        vec![Change::All]
    }

    fn on_put(&mut self, kind: KindName, object: &RawObject) -> Vec<Change> {
        self.apply(kind, &object.object_ref, Some(object))
    }

    fn on_delete(&mut self, kind: KindName, object: &RawObject) -> Vec<Change> {
        self.apply(kind, &object.object_ref, None)
    }

    fn on_revision(&mut self, revision: i64) {
        self.revision = self.revision.max(revision);
    }

    fn awaits_sync(&self) -> bool {
        !self.is_settled()
    }

    fn on_synced(&mut self, revision: i64) {
        self.synced = revision;
    }
}
