//! Tenant clusters under the `helm` runtime: the release in their intent, and the status of its upgrades.
//!
//! An agent uninstalls a release that its intent does not list, which deletes the tenant's volumes. A tenant that must
//! not run, because it sleeps, is being restored or has no acceptable configuration, is listed as sleeping. So is
//! a deleted one, until it is purged.

use hanse_api::Condition;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::intent::{
    Adoption, BackingStore, DeletionPolicy, HelmConfig, HelmIntent, Runtime, TenantIntent, TenantReport, UpgradeStage,
};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::adoption::is_released_by_deletion;
use hanse_api::tenants::config::helm;
use hanse_api::tenants::deletion::retention::has_run;
use hanse_api::tenants::helm_status::{HelmStatus, host_namespace, release_name};
use hanse_api::tenants::host_namespace::usual_name;
use hanse_api::tenants::virtual_cluster_instance::{custom_roles, template_name};
use hanse_controller::ObjectRef;

use super::conditions::{CONFIGURATION_APPLIED, SYNCED};
use super::upgrades::{APPLIED, PENDING, UPGRADING, desired_version, how_to_change};
use crate::cache::ManagementCache;

/// Returns true if the agent of `cluster` has the `helm` runtime.
pub(crate) fn is_helm_host(cache: &ManagementCache, cluster: &str) -> bool {
    let host = cache.clusters.get_by_name(cluster);
    host.is_some_and(|host| host.object.status.runtime == Some(Runtime::Helm))
}

/// Returns the release of the tenant with the UID `id`, if the intent of `cluster` lists it.
pub(crate) fn listed_release<'a>(cache: &'a ManagementCache, cluster: &str, id: &str) -> Option<&'a HelmIntent> {
    let tenants = &cache.intents.get_by_name(cluster)?.object.spec.tenants;
    tenants.iter().find(|tenant| tenant.tenant == id)?.helm.as_deref()
}

/// Returns the adoption of `tenant` for its agent. One that has not completed is undone, whatever its policy.
fn adoption(tenant: &VirtualClusterInstance) -> Option<Box<Adoption>> {
    let mut adoption = tenant.spec.adoption.clone()?;
    if tenant
        .status
        .helm
        .as_ref()
        .is_none_or(|release| release.applied.is_none())
    {
        adoption.deletion_policy = DeletionPolicy::Release;
    }
    Some(adoption)
}

/// Returns the sleeping entry that keeps the volumes of a release that `cluster` should no longer run.
///
/// A release is given up only if it has moved, was deleted before it ever ran, or was adopted and goes on running. A
/// missing object proves nothing, because the cache may show only half of a deletion or a restore. The `retention`
/// controller removes the entry.
pub(crate) fn kept_release(cache: &ManagementCache, cluster: &str, old: &TenantIntent) -> Option<TenantIntent> {
    let host = cache
        .host_of(&old.tenant)
        .map_or("", |store| store.object.spec.cluster.as_str());
    let tenant = cache.tenant_ref(&old.tenant).and_then(|key| cache.tenants.get(key));
    let is_unused = tenant.is_some_and(|tenant| {
        let meta = &tenant.object.metadata;
        let has_no_release = tenant.object.status.runtime == Some(Runtime::Pod);
        // The copy of a delegated tenant cluster may not show yet that it has run.
        let has_never_run = !has_run(&tenant.object) && tenant.object.status.store.delegation.is_none();
        let keeps_nothing = has_never_run || is_released_by_deletion(&tenant.object);
        meta.uid == old.tenant && (has_no_release || (meta.deletion_timestamp.is_some() && keeps_nothing))
    });
    let has_moved = !host.is_empty() && host != cluster;
    if is_unused || has_moved {
        return None;
    }

    let mut kept = old.clone();
    // Its record is missing, which is no reason to give up its volumes.
    if old.name.is_empty() && is_helm_host(cache, cluster) {
        return Some(kept);
    }

    let release = kept.helm.as_mut()?;
    release.sleeping = true;
    release.config = HelmConfig::default();
    release.previous = None;
    // It has no account any more. Its namespace keeps the limits that it had.
    release.has_quota = false;
    // The policy may have changed just before the deletion.
    if let Some(tenant) = tenant.filter(|tenant| tenant.object.metadata.uid == old.tenant) {
        release.adoption = adoption(&tenant.object);
    }
    Some(kept)
}

/// Returns the releases of the deleted tenant clusters on `cluster` that are still delegated. Their region may have
/// moved them there before it learned of the deletion.
pub(crate) fn deleted_in_region(cache: &ManagementCache, cluster: &str) -> Vec<TenantIntent> {
    let delegated = cache
        .active_on(cluster)
        .filter(|(_, it)| it.object.spec.delegation.is_some());
    Vec::from_iter(delegated.filter_map(|(key, store)| {
        let tenant = cache.tenants.object(key)?;
        let is_deleted =
            tenant.metadata.uid == store.object.spec.tenant && tenant.metadata.deletion_timestamp.is_some();
        is_deleted.then(|| intent(cache, key, tenant, &store.object))?
    }))
}

/// Returns true if a tenant cluster other than the one with the UID `uid` has the host namespace `name`.
///
/// Namespaces are unique across all clusters, because a tenant keeps its own when it moves.
fn is_namespace_taken(cache: &ManagementCache, name: &str, uid: &str) -> bool {
    let users = cache.by_host_namespace.get(name).iter();
    let mut users = users.filter_map(|key| cache.tenants.object(key));
    // A deleted tenant cluster keeps its namespace too.
    let clusters = cache.clusters.objects();
    let intents = clusters.filter_map(|cluster| cache.intents.get_by_name(cluster.name()));
    let mut listed = intents.flat_map(|intent| &intent.object.spec.tenants);
    users.any(|other| other.metadata.uid != uid)
        || listed.any(|other| other.helm.as_ref().is_some_and(|h| h.namespace == name) && other.tenant != uid)
}

/// Returns the namespace that an administrator or the project's pattern has chosen for a release that has none yet.
fn chosen_namespace(tenant: &VirtualClusterInstance) -> Option<&str> {
    let project = hanse_api::name::project_of_namespace(tenant.namespace()).unwrap_or_default();
    let name = &tenant.spec.cluster_ref.namespace;
    let has_none = tenant
        .status
        .helm
        .as_ref()
        .is_none_or(|release| release.namespace.is_empty());
    // The agent decides who gets an existing namespace, and several clusters may have one of that name.
    let is_new = has_none && tenant.spec.adoption.is_none();
    (is_new && !name.is_empty() && *name != usual_name(project, tenant.name())).then_some(name.as_str())
}

/// Returns the reason why a new release cannot have the namespace that was chosen for it.
pub(crate) fn namespace_conflict(cache: &ManagementCache, tenant: &VirtualClusterInstance) -> Option<String> {
    let name = chosen_namespace(tenant).filter(|name| is_namespace_taken(cache, name, &tenant.metadata.uid))?;
    Some(format!(
        "the host namespace {name} belongs to another tenant cluster, or to a deleted one whose data is still kept; \
         purge that one, or create this one again with another name"
    ))
}

/// Names the release of a tenant cluster that is being placed, if it has the `helm` runtime. The caller has ruled out a
/// [`namespace_conflict`].
pub(crate) fn assign(cache: &ManagementCache, tenant: &mut VirtualClusterInstance, backing_store: BackingStore) {
    if tenant.status.runtime != Some(Runtime::Helm) {
        return;
    }
    if tenant.spec.adoption.is_some() {
        return assign_adopted(tenant);
    }

    let chosen = chosen_namespace(tenant).map(str::to_owned);
    let meta = &tenant.metadata;
    let is_taken = |name: &str| is_namespace_taken(cache, name, &meta.uid);

    // A restored tenant cluster already has a release.
    let release = tenant.status.helm.get_or_insert_with(|| {
        Box::new(HelmStatus {
            release: release_name(&meta.name).to_owned(),
            backing_store,
            ..HelmStatus::default()
        })
    });
    if let Some(chosen) = chosen {
        release.namespace = chosen;
    } else if release.namespace.is_empty() || is_taken(&release.namespace) {
        release.namespace = host_namespace(meta, is_taken);
    }
    if tenant.spec.cluster_ref.namespace.is_empty() {
        tenant.spec.cluster_ref.namespace.clone_from(&release.namespace);
    }
}

/// Records the release that `tenant` adopts. Its versions count as running, so that no default replaces them.
fn assign_adopted(tenant: &mut VirtualClusterInstance) {
    let Some(adoption) = &tenant.spec.adoption else { return };
    let host = &mut tenant.spec.cluster_ref;

    // A restored tenant cluster already has its release.
    if let Some(release) = &tenant.status.helm {
        return host.namespace.clone_from(&release.namespace);
    }

    tenant.status.kubernetes_version = format!("v{}", adoption.kubernetes_version.trim_start_matches('v'));
    tenant.status.helm = Some(Box::new(HelmStatus {
        namespace: host.namespace.clone(),
        release: host.virtual_cluster.clone(),
        backing_store: BackingStore::Cluster,
        chart_version: adoption.chart_version.clone(),
        ..HelmStatus::default()
    }));
}

/// Returns the requested configuration, or the reason and the message why it is not used.
pub(crate) fn requested(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> Result<HelmConfig, (&'static str, String)> {
    // Admission may have rendered the template without knowing the runtime, and so without checking its parameters.
    if template_name(tenant).is_some() && tenant.status.applied_template.is_none() {
        return Err((PENDING, "the template has not been applied yet".to_owned()));
    }

    let host = cache.clusters.get_by_name(&store.spec.cluster);
    let default = host.map_or("", |host| host.object.status.default_chart_version.as_str());
    let mut config = helm::resolve(tenant, cache.config(key), default).map_err(|errors| {
        let first = errors
            .first()
            .map(|error| format!("{}: {}", error.field, error.message));
        ("NotAllowed", first.unwrap_or_default())
    })?;

    let kubernetes = desired_version(cache, key, tenant, store);
    if let Some(error) = kubernetes.error {
        return Err(("InvalidVersion", format!("{error}; request another Kubernetes version")));
    }
    helm::set_kubernetes_version(&mut config, &kubernetes.version);
    Ok(config)
}

/// Returns the intent of a tenant cluster that has a release. A rejected request leaves the release as it is.
pub(crate) fn intent(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> Option<TenantIntent> {
    let status = tenant.status.helm.as_ref()?;
    let config = if tenant.status.is_asleep() || tenant.status.is_stopped_by_restore() {
        None
    } else {
        requested(cache, key, tenant, store)
            .ok()
            .or_else(|| status.applied.clone())
    };

    let is_replaced = |applied: &HelmConfig| config.as_ref().is_some_and(|config| config != applied);
    let project_name = hanse_api::name::project_of_namespace(&key.namespace);
    let project = project_name.and_then(|name| cache.projects.get_by_name(name));
    let has_own_quota = !cache.config(key).resource_quota.is_empty() && !tenant.status.has_state_in_cluster();
    let content = cache.config(key).host_content_of(tenant);
    let release = HelmIntent {
        has_quota: has_own_quota
            || project.is_none_or(|project| !project.object.spec.quotas.compute_limits().is_empty()),
        namespace: status.namespace.clone(),
        adoption: adoption(tenant),
        release: status.release.clone(),
        backing_store: status.backing_store,
        sleeping: config.is_none(),
        host_metadata: content.map(|content| content.metadata.clone()).unwrap_or_default(),
        host_objects_digest: content
            .map(|content| content.objects_digest.clone())
            .unwrap_or_default(),
        previous: status.applied.clone().filter(is_replaced),
        config: config.unwrap_or_default(),
    };

    Some(TenantIntent {
        tenant: store.spec.tenant.clone(),
        project: project_name.unwrap_or_default().to_owned(),
        name: key.name.clone(),
        epoch: store.spec.epochs.current(),
        key_generation: store.spec.keys.generation,
        roles: custom_roles(tenant),
        objects_digest: cache.config(key).objects_digest.clone(),
        helm: Some(Box::new(release)),
        ..TenantIntent::default()
    })
}

/// Returns the `VirtualClusterSynced` condition of a release that cannot be installed for the first time.
pub(crate) fn install_blocker(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> Option<Condition> {
    if tenant.status.helm.as_ref()?.applied.is_some() {
        return None;
    }
    requested(cache, key, tenant, store)
        .err()
        .map(|(reason, message)| Condition::no(SYNCED, reason, message))
}

/// Records the chart and the values that are in effect in the status of `tenant`. Returns the `ConfigurationApplied`
/// condition, or nothing while a new tenant cluster starts.
pub(crate) fn observe(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &mut VirtualClusterInstance,
    store: &TenantStore,
    report: Option<&TenantReport>,
) -> Option<Condition> {
    let desired = requested(cache, key, tenant, store);
    let kubernetes = desired_version(cache, key, tenant, store).version;
    super::upgrades::set_target_version(&mut tenant.status, kubernetes);

    let how = how_to_change(tenant);
    let status = tenant.status.helm.as_mut()?;
    status.target_chart_version.clear();
    if let Ok(desired) = &desired {
        if report.is_some_and(|report| report.config_digest == desired.digest()) {
            status.chart_version.clone_from(&desired.chart.version);
            status.applied = Some(desired.clone());
        } else if status.chart_version != desired.chart.version {
            status.target_chart_version.clone_from(&desired.chart.version);
        }
    }

    match desired {
        Err((reason, message)) => Some(Condition::no(CONFIGURATION_APPLIED, reason, message)),
        Ok(desired) => condition(status, &desired, report, how),
    }
}

fn condition(status: &HelmStatus, desired: &HelmConfig, report: Option<&TenantReport>, how: &str) -> Option<Condition> {
    let no = |reason, message: String| Some(Condition::no(CONFIGURATION_APPLIED, reason, message));
    let running = &status.chart_version;
    let target = &desired.chart.version;
    let is_applied = status.applied.as_ref().map(|applied| applied == desired);
    let failed = report.and_then(|report| report.failed_config.as_ref());
    let error = failed
        .filter(|failed| failed.digest == desired.digest())
        .map(|failed| &failed.error);

    match (is_applied, error, report.and_then(|report| report.upgrade)) {
        (Some(false), Some(error), Some(_)) => no(UPGRADING, format!("rolling back to chart {running}: {error}")),
        (Some(false), Some(error), None) => no(
            "RolledBack",
            format!(
                "{error}; chart {running} keeps the previous values; correct the chart version or the values {how}"
            ),
        ),
        (_, Some(error), _) => no("StartFailed", format!("the control plane does not start: {error}")),
        (None, ..) => None,
        (Some(true), _, None) => {
            let message = format!("chart {running} with the requested values");
            Some(Condition::yes(CONFIGURATION_APPLIED, APPLIED, message))
        }
        _ if report.is_none() => no(PENDING, "the release is upgraded when it next starts".to_owned()),
        (.., Some(UpgradeStage::Verifying)) => no(
            UPGRADING,
            format!("waiting for the control plane of chart {target} to become healthy"),
        ),
        _ => no(UPGRADING, format!("upgrading the release to chart {target}")),
    }
}
