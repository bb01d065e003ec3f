//! The `intents` controller: compiles the desired state of each connected cluster.
//!
//! **Flow.** A cluster's intent lists every tenant whose `TenantStore` names that cluster as one of its hosts, and that
//! is not being deleted. It contains no secrets: [`super::intent_sender`] adds the keys when sending it. A cluster
//! without tenants has an empty intent, because its agent must learn that it should run nothing. [`intent_records`]
//! stores it.
//!
//! Each tenant lists the roles that its access rules name, and the cluster lists those that `ClusterAccess` objects
//! grant on it. The rules of these roles come from the `ClusterRoleTemplate` objects of the same names, except for
//! management roles. A role whose `spec.clusters` names the cluster is defined too.
//!
//! **Guarantees.** An intent is written when its content or a tenant's key changes, and once by each new holder of the
//! lease.
//!
//! Its epoch is the highest fencing token that has written it, so it never decreases, even if the cluster moves to a
//! region with an older lease. After a restore, the first token exceeds all earlier ones. The restored intent therefore
//! replaces whatever the agent has received since the backup, while intents from before the restore remain stale. The
//! first epoch is at least the revision of the `Cluster`, so it also exceeds those of a deleted cluster with the same
//! name.
//!
//! **Assumptions.** A `TenantStore` exists only for a tenant cluster that has the `hanse.dev/tenant` finalizer.
//!
//! **Caveats.** While this version cannot decode some tenant cluster or `TenantStore`, tenants that may be affected
//! stay in the intent, so that they are not stopped. A role that cannot be decoded keeps its previous definition.

use async_trait::async_trait;
use hanse_api::access::ClusterRoleTemplate;
use hanse_api::fleet::intent::{RegionalScope, Runtime, TenantIntent, TenantRole};
use hanse_api::fleet::internal::{IntentSpec, ListedHost};
use hanse_api::fleet::placement::runtime_on;
use hanse_api::fleet::{IntentObject, TenantStore};
use hanse_api::kinds::INTENTS;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::fixed_simulated_nodes;
use hanse_api::{Conditions, Timestamp};
use hanse_controller::{ObjectRef, Plan, Reconciler, Scope, StepCtx, StepError, StepOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::observation::MAX_TENANTS;
use super::{intent_limits, intent_records};
use crate::cache::{Change, ManagementCache};
use crate::tenants::conditions::CONFIGURATION_APPLIED;
use crate::tenants::template_conditions::awaits_template;
use crate::tenants::upgrades::{self, withdrawal_blocker};
use crate::tenants::{helm, replicas};

/// Maximum number of stopped tenants that a regional intent names. The management group's intent decides for the rest.
const MAX_ABSENT: usize = 2 * MAX_TENANTS;

/// Reconciler that compiles the intents of one scope's clusters.
#[derive(Debug)]
pub struct IntentCompiler {
    /// Scope whose clusters are reconciled.
    pub scope: Scope,
}

/// A step of the `intents` controller.
#[derive(Debug)]
pub enum Step {
    /// Stores an intent. The step raises its epoch to the fencing token of the lease, if that is higher.
    Write {
        /// Name of the cluster.
        cluster: String,
        /// The intent.
        intent: Box<IntentObject>,
        /// Revision of the intent being replaced, or 0 if there is none.
        revision: i64,
        /// Records of that intent that the cache lacks.
        missing: BTreeSet<String>,
    },
    /// Deletes the intent of a removed cluster.
    Remove {
        /// Name of the cluster.
        cluster: String,
        /// Revision of the intent.
        revision: i64,
    },
}

#[async_trait]
impl Reconciler for IntentCompiler {
    type Cache = ManagementCache;
    type Key = String;
    type Step = Step;

    const NAME: &'static str = "intents";
    const CONCURRENCY: usize = 32;
    // While tenants keep arriving on a host, every run writes its intent.
    const MAX_HOT_LOOP_DELAY: Duration = Duration::from_millis(500);

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<String> {
        let clusters = match change {
            Change::Cluster(cluster) | Change::Intent(cluster) => vec![cluster.clone()],
            Change::Observation(cluster) => {
                let mut clusters = upgrading_with(cache, cluster);
                if cache.is_pod_host(cluster) || cache.registry.is_some() {
                    clusters.insert(cluster.clone());
                }
                Vec::from_iter(clusters)
            }
            Change::App(change) => change.clusters(),
            Change::Space { cluster, .. } if cluster.is_empty() => Vec::new(),
            Change::Space { cluster, .. } => vec![cluster.clone()],
            // The quotas of spaces and vClusters depend on those of their project.
            Change::Project(project) => {
                let stores = cache.stores.of_namespace(&project_namespace(project));
                let hosts = stores.map(|store| store.object.spec.cluster.clone());
                Vec::from_iter(BTreeSet::from_iter(hosts.chain(cache.spaces.hosts_of_project(project))))
            }
            Change::Store(_, clusters) => clusters.clone(),
            Change::Tenant(object_ref) => {
                let store = cache.stores.object(object_ref).into_iter();
                let hosts = store.flat_map(|store| store.spec.hosts());
                hosts.map(|host| host.cluster.to_owned()).collect()
            }
            Change::Region(_) | Change::Role(_) | Change::Versions => return self.keys(cache),
            Change::Lease(lease) if lease == self.scope.lease_name() => return self.keys(cache),
            Change::SpaceTemplate(_)
            | Change::Server(_)
            | Change::Lease(_)
            | Change::Policy(_)
            | Change::StoreGroups
            | Change::Template { .. }
            | Change::RegionStatus(_)
            | Change::SessionState(_) => Vec::new(),
        };

        clusters
            .into_iter()
            .filter(|cluster| cache.scope_of_cluster(cluster) == self.scope)
            .collect()
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<String> {
        let mut names: Vec<String> = cache
            .clusters
            .iter()
            .map(|(a, _)| a.name.clone())
            .chain(cache.intents.object_refs().into_iter().map(|a| a.name))
            .collect();
        names.sort();
        names.dedup();
        names.retain(|cluster| cache.scope_of_cluster(cluster) == self.scope);
        names
    }

    fn plan(&self, cache: &ManagementCache, key: &String, now: Timestamp) -> Plan<Step> {
        if cache.scope_of_cluster(key) != self.scope || cache.intents.is_unreadable(&ObjectRef::cluster_scoped(key)) {
            return Plan::converged();
        }

        let assembly = cache.intents.assemble(key);
        let stored = assembly.as_ref().map(|assembly| &assembly.intent);
        // An agent keeps the last regional intent, so that is emptied instead.
        if cache.clusters.get_by_name(key).is_none() && (cache.registry.is_none() || stored.is_none()) {
            let is_in_use = cache.tenants_on(key) > 0
                || cache.second_on(key).next().is_some()
                || cache.clusters.is_unreadable(&ObjectRef::cluster_scoped(key));
            let Some(old) = stored.filter(|_| !is_in_use) else {
                return Plan::converged();
            };
            let step = Step::Remove {
                cluster: key.clone(),
                revision: old.revision,
            };
            return Plan::one("its cluster was deleted", step);
        }

        let missing = assembly.as_ref().map(|a| a.missing.clone()).unwrap_or_default();
        let mut intent = stored.map_or_else(|| first_intent(cache, key, now), |old| old.object.as_ref().clone());
        let spec = match (&cache.registry, cache.generation()) {
            (None, _) => compile(cache, key, &intent.spec),
            (Some((group, _)), Some(generation)) => compile_regional(cache, key, &intent.spec, *group, generation),
            (Some(_), None) => return Plan::converged(),
        };

        let lease = cache.leases.get_by_name(self.scope.lease_name());
        let has_current_epoch = stored.is_some() && lease.is_none_or(|lease| lease.revision <= spec.epoch);
        let is_unchanged = missing.is_empty() && intent.spec == spec;
        // Neither its record nor its object describes such a tenant, and an intent without it would remove it.
        let has_unknown_tenant = spec.tenants.iter().any(|tenant| tenant.name.is_empty());
        if (has_current_epoch && is_unchanged) || has_unknown_tenant {
            return Plan::converged();
        }

        let reason = format!(
            "{} tenants instead of {}",
            spec.tenants.len(),
            intent.spec.tenants.len()
        );
        intent.spec = spec;
        if stored.is_some() {
            intent.metadata.generation += 1;
        }
        let step = Step::Write {
            cluster: key.clone(),
            intent: Box::new(intent),
            revision: stored.map_or(0, |old| old.revision),
            missing,
        };
        Plan::one(reason, step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Write {
                cluster,
                intent,
                revision,
                missing,
            } => {
                let mut intent = intent.as_ref().clone();
                intent.spec.epoch = intent.spec.epoch.max(ctx.fence.token);
                if *revision == 0 {
                    intent.metadata.uid = ctx.rng.uuid();
                }
                intent_records::write(ctx, cluster, intent, *revision, missing).await
            }
            Step::Remove { cluster, revision } => intent_records::remove(ctx, cluster, *revision).await,
        }
    }
}

/// Returns the other hosts of the tenants that are being upgraded on `cluster`. Their intents follow its reports.
fn upgrading_with(cache: &ManagementCache, cluster: &str) -> BTreeSet<String> {
    let mut others = BTreeSet::new();
    for (key, store) in cache.active_on(cluster).chain(cache.second_on(cluster)) {
        let store = &store.object.spec;
        if store.epochs.second().is_some()
            && let Some(tenant) = cache.tenants.object(key)
            && tenant.status.conditions.unmet(CONFIGURATION_APPLIED).is_some()
        {
            let hosts = store.hosts().filter(|host| host.cluster != cluster);
            others.extend(hosts.map(|host| host.cluster.to_owned()));
        }
    }
    others
}

/// Returns the tenants that `cluster` should run, sorted by ID. `before` is the previous intent's list.
fn desired_tenants(cache: &ManagementCache, cluster: &str, before: &[TenantIntent]) -> Vec<TenantIntent> {
    let mut running: BTreeMap<&str, &TenantIntent> = before.iter().map(|old| (old.tenant.as_str(), old)).collect();
    let mut tenants = tenants_to_run(cache, cluster, before, &running);
    tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
    let kept = kept_releases(cache, cluster, before, &tenants);

    // A tenant that another registry has started is running too.
    let observation = cache.observations.get_by_name(cluster);
    let is_adopted = |it: &&TenantIntent| {
        !running.contains_key(it.tenant.as_str())
            && cache
                .host_of(&it.tenant)
                .is_some_and(|store| store.object.spec.delegation.is_some())
            && observation.is_some_and(|found| found.object.spec.tenant(&it.tenant).is_some())
    };
    let adopted = Vec::from_iter(tenants.iter().filter(is_adopted).cloned());
    running.extend(adopted.iter().map(|it| (it.tenant.as_str(), it)));

    // The releases of deleted tenants need no capacity, but the agent reports them.
    let capacity = cache.capacity_of(cluster).min(MAX_TENANTS.saturating_sub(kept.len()));
    // Waking or resizing a tenant does not involve placement, so the capacity is also enforced here.
    let used = |tenant: &str, slots| cache.used_slots(cluster, tenant, slots);
    let mut tenants = replicas::fit(tenants, &running, capacity, used);

    tenants.extend(kept);
    tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
    tenants
}

/// Returns the tenants that belong on `cluster`, whatever its capacity. `before` is the previous intent's list.
fn tenants_to_run(
    cache: &ManagementCache,
    cluster: &str,
    before: &[TenantIntent],
    before_by_id: &BTreeMap<&str, &TenantIntent>,
) -> Vec<TenantIntent> {
    // A sleeping release stays in the intent.
    let has_releases = helm::is_helm_host(cache, cluster) || before.iter().any(|old| old.helm.is_some());
    let hosted: Vec<_> = if has_releases {
        cache.hosted_by(cluster).collect()
    } else {
        cache.active_on(cluster).collect()
    };

    let mut tenants = Vec::<TenantIntent>::new();
    for (object_ref, store) in hosted.into_iter().chain(cache.second_on(cluster)) {
        let Some(tenant) = cache.tenants.get(object_ref) else {
            continue;
        };
        // The cache may show the `TenantStore` before the status that names the release.
        let is_stale = has_releases && tenant.object.status.placement.cluster.is_empty();
        if is_stale || !should_run(cache, object_ref, &tenant.object, &store.object) {
            continue;
        }

        let desired = match store.object.spec.host(cluster) {
            Some(host) if cluster != store.object.spec.cluster => {
                second_intent(cache, object_ref, &tenant.object, &store.object, host)
            }
            Some(_) | None => tenant_intent(cache, object_ref, &tenant.object, &store.object),
        };
        let current = before_by_id.get(store.object.spec.tenant.as_str()).copied();
        tenants.extend(intent_limits::fit(desired, current));
    }

    // The agent would remove a tenant that is left out only because its objects cannot be decoded.
    if cache.tenants.has_unreadable() || cache.stores.has_unreadable() {
        let unknown = before.iter().filter(|old| !is_tenant_known(cache, old)).cloned();
        let carried_over: Vec<TenantIntent> = unknown
            .filter(|old| !tenants.iter().any(|t| t.tenant == old.tenant))
            .collect();
        tenants.extend(carried_over);
    }
    tenants
}

/// Returns the releases that `cluster` keeps although their tenants are not among those that are `staying`.
fn kept_releases(
    cache: &ManagementCache,
    cluster: &str,
    before: &[TenantIntent],
    staying: &[TenantIntent],
) -> Vec<TenantIntent> {
    let staying: BTreeSet<&String> = staying.iter().map(|tenant| &tenant.tenant).collect();
    let deleted = helm::deleted_in_region(cache, cluster);
    // Their previous entries may have an earlier host epoch.
    let others = before
        .iter()
        .filter(|old| deleted.iter().all(|new| new.tenant != old.tenant));

    let leaving = others.chain(&deleted).filter(|old| !staying.contains(&old.tenant));
    leaving
        .filter_map(|old| helm::kept_release(cache, cluster, old))
        .collect()
}

/// Returns the roles that `ClusterAccess` objects grant on `cluster` itself. While one of them cannot be decoded, no
/// role is removed.
fn cluster_roles(cache: &ManagementCache, cluster: &str, before: &BTreeSet<String>) -> BTreeSet<String> {
    let all = cache.accesses.iter().map(|(_, item)| item.object.as_ref());
    let applicable =
        all.filter(|access| access.metadata.deletion_timestamp.is_none() && access.spec.applies_to(cluster));
    let mut roles: BTreeSet<String> = applicable.flat_map(|access| access.spec.roles()).collect();
    if cache.accesses.has_unreadable() {
        roles.extend(before.iter().cloned());
    }
    roles
}

/// Returns the roles whose `spec.clusters` names `cluster`. One that cannot be decoded stays as it was `before`.
fn synced_roles(cache: &ManagementCache, cluster: &str, before: &BTreeMap<String, TenantRole>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for role in cache.roles.objects().filter(|role| role.spec.is_synced_to(cluster)) {
        names.insert(role.metadata.name.clone());
    }
    for (name, role) in before {
        if role.is_synced && cache.roles.is_unreadable(&ObjectRef::cluster_scoped(name)) {
            names.insert(name.clone());
        }
    }
    names
}

/// Returns the definitions of the roles that the tenants and the cluster refer to, and of the `synced` ones. `before`
/// has the previous definitions.
///
/// Management roles are excluded, because they apply only to the management API.
fn role_definitions(
    cache: &ManagementCache,
    tenants: &[TenantIntent],
    own: &BTreeSet<String>,
    synced: &BTreeSet<String>,
    before: &BTreeMap<String, TenantRole>,
) -> BTreeMap<String, TenantRole> {
    let of_tenants = tenants.iter().flat_map(|tenant| &tenant.roles);
    let referenced: BTreeSet<&String> = of_tenants.chain(own).chain(synced).collect();
    if referenced.is_empty() {
        return BTreeMap::new();
    }

    let all = cache.roles.iter().map(|(_, item)| item.object.as_ref());
    let all: Vec<&ClusterRoleTemplate> = all
        .filter(|role| !role.spec.management && role.metadata.deletion_timestamp.is_none())
        .collect();
    let defined = |name: &String| {
        if cache.roles.is_unreadable(&ObjectRef::cluster_scoped(name)) {
            return before.get(name).cloned();
        }
        let role = all.iter().find(|role| role.metadata.name == *name)?;
        Some(TenantRole {
            labels: role.spec.cluster_role_template.metadata.labels.clone(),
            rules: role.spec.effective_rules(&all),
            is_synced: synced.contains(name),
        })
    };

    let found = referenced.into_iter().map(|name| (name.clone(), defined(name)));
    found.filter_map(|(name, role)| Some((name, role?))).collect()
}

/// Returns true if the cache has the current state of the tenant in `old`.
fn is_tenant_known(cache: &ManagementCache, old: &TenantIntent) -> bool {
    cache.host_of(&old.tenant).is_some_and(|store| {
        let meta = &store.object.metadata;
        let object_ref = ObjectRef::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone());
        !cache.tenants.is_unreadable(&object_ref)
    })
}

pub(super) fn should_run(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> bool {
    let is_stopped = tenant.status.is_asleep() || tenant.status.is_stopped_by_restore();
    (!is_stopped || tenant.status.helm.is_some())
        && tenant.metadata.deletion_timestamp.is_none()
        && tenant.metadata.uid == store.spec.tenant
        && !awaits_template(tenant)
        && withdrawal_blocker(cache, key, tenant, store).is_none()
}

/// Builds the intent of one tenant for its current host. An invalid annotation is treated as absent, and a condition of
/// the tenant cluster reports it.
pub(crate) fn tenant_intent(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> TenantIntent {
    if let Some(intent) = crate::tenants::external::intent(object_ref, tenant, store) {
        return intent;
    }
    if let Some(intent) = helm::intent(cache, object_ref, tenant, store) {
        return intent;
    }

    let mut intent = control_plane_intent(cache, object_ref, tenant, store, store.spec.current_host());
    intent.holds_controllers = upgrades::has_older_standby(cache, &store.spec, &intent);
    intent
}

/// Builds the intent of one tenant for its standby or its leaving `host`.
fn second_intent(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
    host: ListedHost<'_>,
) -> TenantIntent {
    let intent = control_plane_intent(cache, object_ref, tenant, store, host);
    upgrades::behind_primary(cache, &store.spec, intent)
}

/// Builds the intent of a tenant that has the `process` or the `pod` runtime on `host`.
fn control_plane_intent(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
    host: ListedHost<'_>,
) -> TenantIntent {
    let config = cache.config(object_ref);
    let mut intent = TenantIntent {
        private_nodes: config.private_nodes.is_some() || tenant.status.held_definition.is_some(),
        tenant: store.spec.tenant.clone(),
        project: project_of_namespace(&object_ref.namespace)
            .unwrap_or_default()
            .to_owned(),
        name: object_ref.name.clone(),
        epoch: host.epoch,
        role: host.role,
        issuer: store.spec.issuer.clone(),
        key_generation: store.spec.keys.generation,
        simulated_nodes: fixed_simulated_nodes(tenant, config.private_nodes.is_some()),
        simulated_gpus: tenant.spec.settings.simulated_gpus_per_node.unwrap_or(0),
        roles: hanse_api::tenants::virtual_cluster_instance::custom_roles(tenant),
        control_plane: config.control_plane_of(tenant),
        objects_digest: config.objects_digest.clone(),
        ..TenantIntent::default()
    };

    let cluster = cache.clusters.get_by_name(host.cluster);
    if cluster.is_some_and(|cluster| runtime_on(&cluster.object, tenant, config) == Runtime::Pod) {
        intent.size = config.size_of(tenant);
        intent.simulated_nodes = 0;
    }
    upgrades::with_version(cache, object_ref, tenant, store, intent)
}

/// Returns the desired state of `cluster`, with the epoch of its previous intent.
fn compile(cache: &ManagementCache, cluster: &str, before: &IntentSpec) -> IntentSpec {
    let tenants = desired_tenants(cache, cluster, &before.tenants);
    let cluster_roles = cluster_roles(cache, cluster, &before.cluster_roles);
    let synced_roles = synced_roles(cache, cluster, &before.roles);
    let stored = cache.clusters.get_by_name(cluster);
    let upgrade = stored.and_then(|stored| stored.object.status.agent_upgrade.as_ref());
    IntentSpec {
        epoch: before.epoch,
        apps: cache.apps.tasks(cluster),
        spaces: cache.spaces.intents(&cache.projects, cluster),
        roles: role_definitions(cache, &tenants, &cluster_roles, &synced_roles, &before.roles),
        tenants,
        cluster_roles,
        agent_version: upgrade.map(|upgrade| upgrade.version.clone()).unwrap_or_default(),
        catalog: crate::tenants::versions::catalog(cache),
        records: Default::default(),
        registries: cache
            .registries
            .objects()
            .map(|it| (it.spec.group, it.spec.generation))
            .collect(),
        regional: None,
    }
}

/// Returns the desired state of the tenants on `cluster` that are delegated to this regional registry.
fn compile_regional(
    cache: &ManagementCache,
    cluster: &str,
    before: &IntentSpec,
    group: u32,
    generation: u64,
) -> IntentSpec {
    let previous = before.regional.as_ref().filter(|it| it.generation == generation);
    let listed = previous.map_or(&[][..], |_| &before.tenants[..]);
    let mut tenants = desired_tenants(cache, cluster, listed);

    // The management group's intent decides for a tenant that is taken back, and until the host's offer is known here.
    let host = cache.clusters.get_by_name(cluster);
    let is_known = host.is_some_and(|host| host.object.status.has_report());
    let is_in_doubt = cache.tenants.has_unreadable() || cache.stores.has_unreadable();
    tenants.retain(|it| is_known && (is_in_doubt || cache.holds(&it.tenant)));

    let is_stopping = |it: &VirtualClusterInstance| it.status.is_asleep() || it.status.is_stopped_by_restore();
    let stopping = cache
        .active_on(cluster)
        .chain(cache.second_on(cluster))
        .filter(|(key, _)| cache.tenants.object(key).is_some_and(is_stopping));
    let earlier = Vec::from_iter(previous.into_iter().flat_map(|it| &it.absent).map(|(id, _)| id));
    let latest = listed
        .iter()
        .map(|it| &it.tenant)
        .chain(stopping.map(|(_, store)| &store.object.spec.tenant));

    let mut named = BTreeSet::from_iter(tenants.iter().map(|it| &it.tenant));
    let absent = latest
        .filter(|id| tenants.binary_search_by(|it| it.tenant.cmp(id)).is_err() && !earlier.contains(id))
        .chain(earlier.iter().copied())
        .filter(|id| is_known && cache.holds(id) && named.insert(*id))
        .filter_map(|id| Some((id.clone(), cache.host_of(id)?.object.spec.epochs.highest())));
    let absent = absent.take(MAX_ABSENT).collect();

    IntentSpec {
        epoch: before.epoch,
        roles: role_definitions(cache, &tenants, &BTreeSet::new(), &BTreeSet::new(), &before.roles),
        regional: Some(RegionalScope {
            group,
            generation,
            absent,
        }),
        tenants,
        ..IntentSpec::default()
    }
}

fn first_intent(cache: &ManagementCache, cluster: &str, now: Timestamp) -> IntentObject {
    let mut intent = new_intent(cluster, IntentSpec::default(), now);
    // The agent may still have an intent of an earlier cluster with this name, from a newer lease.
    intent.spec.epoch = cache.clusters.get_by_name(cluster).map_or(0, |it| it.revision);
    intent
}

fn new_intent(cluster: &str, spec: IntentSpec, now: Timestamp) -> IntentObject {
    IntentObject::new(&INTENTS, "", cluster, spec).created(String::new(), now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, VIRTUAL_CLUSTER_INSTANCES};

    fn intents(region: &str) -> IntentCompiler {
        IntentCompiler {
            scope: Scope::Region(region.into()),
        }
    }

    fn written(fixture: &Fixture, cluster: &str) -> Option<(Vec<String>, i64)> {
        match &intents("eu").plan(&fixture.cache, &cluster.to_owned(), START).steps[..] {
            [] => None,
            [planned] => match &planned.step {
                Step::Write { intent, revision, .. } => {
                    Some((intent.spec.tenants.iter().map(|t| t.name.clone()).collect(), *revision))
                }
                other @ Step::Remove { .. } => panic!("{other:?}"),
            },
            more => panic!("{more:?}"),
        }
    }

    #[test]
    fn intent_lists_the_clusters_tenants_and_converges() {
        let mut fixture = Fixture::new();
        assert_eq!(
            written(&fixture, "eu"),
            Some((vec![], 0)),
            "an intent is written even if it has no tenants"
        );
        assert_eq!(written(&fixture, "us"), None, "no intent is written for another region");
        fixture
            .tenant(&vci("b"))
            .store("b", "eu")
            .tenant(&vci("a"))
            .store("a", "eu")
            .tenant(&vci("c"))
            .store("c", "us");
        assert_eq!(written(&fixture, "eu"), Some((vec!["a".into(), "b".into()], 0)));
        let revision = fixture.intent("eu", &["a", "b"]);
        assert_eq!(written(&fixture, "eu"), None);
        let mut bigger = vci("a");
        bigger.spec.settings.simulated_nodes = Some(9);
        fixture.tenant(&bigger);
        assert_eq!(written(&fixture, "eu"), Some((vec!["a".into(), "b".into()], revision)));
        let mut deleting = vci("b");
        deleting.metadata.deletion_timestamp = Some(START);
        fixture.tenant(&deleting);
        assert_eq!(written(&fixture, "eu"), Some((vec!["a".into()], revision)));
    }

    #[test]
    fn woken_tenant_waits_for_capacity_and_displaces_no_running_one() {
        let mut fixture = Fixture::new();
        let name = ObjectRef::cluster_scoped("eu");
        let mut cluster = fixture.cache.clusters.get(&name).unwrap().object.as_ref().clone();
        cluster.spec.limits.insert("tenants".into(), "1".into());
        fixture.put(hanse_api::kinds::CLUSTERS, &name, &cluster);
        let asleep = |name| {
            let mut tenant = vci(name);
            tenant.status.sleep.sleeping_since = Some(START);
            tenant
        };
        fixture.tenant(&asleep("a")).store("a", "eu");
        fixture.tenant(&vci("b")).store("b", "eu");
        let revision = fixture.intent("eu", &["b"]);
        assert_eq!(fixture.cache.active_on("eu").count(), 1);
        fixture.tenant(&vci("a"));
        assert_eq!(fixture.cache.active_on("eu").count(), 2);
        assert_eq!(written(&fixture, "eu"), None);
        fixture.tenant(&asleep("b"));
        assert_eq!(written(&fixture, "eu"), Some((vec!["a".into()], revision)));
    }

    #[test]
    fn new_lease_holder_writes_an_unchanged_intent_again() {
        let mut fixture = Fixture::new();
        let revision = fixture.intent("eu", &[]);
        assert_eq!(written(&fixture, "eu"), None);
        let lease = serde_json::json!({ "metadata": { "name": "eu" }, "spec": { "holder": "eu-1" } });
        let name = ObjectRef::cluster_scoped("eu");
        let epoch = fixture.put(hanse_api::kinds::REGION_LEASES, &name, &lease);
        assert_eq!(written(&fixture, "eu"), Some((vec![], revision)));
        let spec = IntentSpec {
            epoch,
            ..IntentSpec::default()
        };
        fixture.put(INTENTS, &name, &new_intent("eu", spec, START));
        assert_eq!(written(&fixture, "eu"), None);
    }

    #[test]
    fn recreated_cluster_starts_above_the_epoch_of_its_predecessor() {
        let mut fixture = Fixture::new();
        let lease = serde_json::json!({ "metadata": { "name": "us" }, "spec": { "holder": "us-1" } });
        let old_epoch = fixture.put(
            hanse_api::kinds::REGION_LEASES,
            &ObjectRef::cluster_scoped("us"),
            &lease,
        );
        fixture.cluster("moved", "eu", true);
        let plan = intents("eu").plan(&fixture.cache, &"moved".to_owned(), START);
        let Step::Write { intent, .. } = &plan.steps[0].step else {
            panic!("{:?}", plan.steps);
        };
        assert!(intent.spec.epoch > old_epoch);
    }

    fn template(fixture: &mut Fixture, name: &str, spec: serde_json::Value) {
        let role = serde_json::json!({ "metadata": { "name": name, "labels": { "to": "sum" } }, "spec": spec });
        fixture.put(CLUSTER_ROLE_TEMPLATES, &ObjectRef::cluster_scoped(name), &role);
    }

    fn planned(fixture: &Fixture) -> Option<IntentSpec> {
        let plan = intents("eu").plan(&fixture.cache, &"eu".to_owned(), START);
        plan.steps.into_iter().next().map(|planned| match planned.step {
            Step::Write { intent, .. } => intent.spec,
            other @ Step::Remove { .. } => panic!("{other:?}"),
        })
    }

    #[test]
    fn tenants_get_the_roles_that_their_rules_name() {
        let mut fixture = Fixture::new();
        let mut shared = vci("a");
        let rules = serde_json::json!([
            { "users": ["ann"], "clusterRole": "deployer" },
            { "users": ["bob"], "clusterRole": "own" },
            { "users": ["cat"], "clusterRole": "auditor" },
            { "users": ["dan"], "clusterRole": "sum" },
        ]);
        shared.spec.extra_access_rules = serde_json::from_value(rules).unwrap();
        fixture
            .tenant(&shared)
            .store("a", "eu")
            .tenant(&vci("b"))
            .store("b", "eu");
        let role_with =
            |verb: &str| serde_json::json!({ "rules": [{ "verbs": [verb] }], "metadata": { "labels": { "x": "y" } } });
        template(
            &mut fixture,
            "deployer",
            serde_json::json!({ "clusterRoleTemplate": role_with("create") }),
        );
        template(
            &mut fixture,
            "unnamed",
            serde_json::json!({ "clusterRoleTemplate": role_with("list") }),
        );
        let management = serde_json::json!({ "management": true, "clusterRoleTemplate": role_with("escalate") });
        template(&mut fixture, "auditor", management);
        let sum =
            serde_json::json!({ "aggregationRule": { "clusterRoleSelectors": [{ "matchLabels": { "to": "sum" } }] } });
        template(&mut fixture, "sum", serde_json::json!({ "clusterRoleTemplate": sum }));
        let spec = planned(&fixture).unwrap();
        assert!(spec.tenants[0].roles.iter().eq(["auditor", "deployer", "own", "sum"]));
        assert!(spec.tenants[1].roles.is_empty());
        assert!(
            spec.roles.keys().eq(["deployer", "sum"]),
            "roles that the tenant defines itself are not sent"
        );
        assert_eq!(spec.roles["deployer"].labels["x"], "y");
        let verbs: Vec<_> = spec.roles["sum"]
            .rules
            .iter()
            .map(|rule| rule.verbs[0].as_str())
            .collect();
        assert_eq!(verbs, ["create", "list"], "rules of management roles must not be sent");
        // The intent is written once, and again when a role changes. An undecodable role keeps its definition.
        let intent = new_intent("eu", spec.clone(), START);
        fixture.put(INTENTS, &ObjectRef::cluster_scoped("eu"), &intent);
        assert_eq!(planned(&fixture), None);
        assert_eq!(
            fixture.corrupt(CLUSTER_ROLE_TEMPLATES, &ObjectRef::cluster_scoped("deployer")),
            Some(Change::Role("deployer".into()))
        );
        assert_eq!(planned(&fixture).unwrap().roles["deployer"], spec.roles["deployer"]);
        template(
            &mut fixture,
            "deployer",
            serde_json::json!({ "clusterRoleTemplate": role_with("get") }),
        );
        assert_eq!(planned(&fixture).unwrap().roles["deployer"].rules[0].verbs, ["get"]);
    }

    #[test]
    fn cluster_gets_the_roles_that_name_it_without_a_binding() {
        let mut fixture = Fixture::new();
        for (name, spec) in [
            ("everywhere", serde_json::json!({ "clusters": ["*"] })),
            ("here", serde_json::json!({ "clusters": ["us", "eu"] })),
            ("elsewhere", serde_json::json!({ "clusters": ["us"] })),
            (
                "management",
                serde_json::json!({ "clusters": ["*"], "management": true }),
            ),
        ] {
            template(&mut fixture, name, spec);
        }

        let spec = compile(&fixture.cache, "eu", &IntentSpec::default());
        assert!(spec.roles.keys().eq(["everywhere", "here"]));
        assert!(spec.roles.values().all(|role| role.is_synced));
        assert!(spec.cluster_roles.is_empty());

        fixture.corrupt(CLUSTER_ROLE_TEMPLATES, &ObjectRef::cluster_scoped("here"));
        template(&mut fixture, "everywhere", serde_json::json!({}));
        assert!(compile(&fixture.cache, "eu", &spec).roles.keys().eq(["here"]));
    }

    #[test]
    fn undecodable_tenant_stays_in_the_intent() {
        let mut fixture = Fixture::new();
        fixture
            .tenant(&vci("a"))
            .store("a", "eu")
            .tenant(&vci("b"))
            .store("b", "eu");
        fixture.intent("eu", &["a", "b"]);
        fixture.corrupt(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("b"));
        assert_eq!(written(&fixture, "eu"), None);
        fixture.tenant(&vci("b"));
        assert_eq!(written(&fixture, "eu"), None);
    }

    #[test]
    fn recreated_object_is_a_different_tenant() {
        let mut fixture = Fixture::new();
        let mut other = vci("a");
        other.metadata.uid = "uid-other".into();
        fixture.tenant(&other).store("a", "eu");
        assert_eq!(written(&fixture, "eu"), Some((vec![], 0)));
    }

    #[test]
    fn intent_of_removed_cluster_is_deleted_after_its_tenants() {
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("a")).store("a", "eu");
        fixture.intent("eu", &["a"]);
        fixture.delete(hanse_api::kinds::CLUSTERS, &ObjectRef::cluster_scoped("eu"));
        let fleet = IntentCompiler { scope: Scope::Fleet };
        assert_eq!(fleet.keys(&fixture.cache), ["eu"]);
        assert!(fleet.plan(&fixture.cache, &"eu".into(), START).steps.is_empty());
        fixture.delete(hanse_api::kinds::TENANT_STORES, &tenant_ref("a"));
        let steps = fleet.plan(&fixture.cache, &"eu".into(), START).steps;
        assert!(matches!(
            steps[..],
            [hanse_controller::PlannedStep {
                step: Step::Remove { .. },
                ..
            }]
        ));
    }

    #[test]
    fn replaced_key_causes_one_new_intent() {
        let mut fixture = Fixture::new();
        let key = "eu".to_owned();
        let compiler = IntentCompiler {
            scope: Scope::Region(key.clone()),
        };
        fixture.tenant(&vci("a")).store("a", "eu").intent("eu", &["a"]);
        let mut store = fixture
            .cache
            .stores
            .get(&tenant_ref("a"))
            .unwrap()
            .object
            .as_ref()
            .clone();
        store.spec.keys.generation = 1;
        fixture.put(hanse_api::kinds::TENANT_STORES, &tenant_ref("a"), &store);
        let Step::Write { intent, .. } = compiler.plan(&fixture.cache, &key, START).steps.remove(0).step else {
            panic!("expected a write");
        };
        assert_eq!(intent.spec.tenants[0].key_generation, 1);
        fixture.put(INTENTS, &ObjectRef::cluster_scoped("eu"), &intent);
        assert!(compiler.plan(&fixture.cache, &key, START).steps.is_empty());
    }
}
