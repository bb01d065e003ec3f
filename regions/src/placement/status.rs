//! The inputs of [`hanse_api::fleet::placement`] from the cache, and the upkeep of a tenant cluster's
//! `status.placement`.

use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::fleet::intent::{Runtime, TenantReport, TenantState};
use hanse_api::fleet::placement::{self, Candidate, HostFacts, PlacementError, Rules};
use hanse_api::fleet::placement_status::STARTUP_QUEUE_MESSAGE;
use hanse_api::fleet::{Cluster, TenantStoreSpec};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::DownloadState;
use hanse_api::tenants::{Phase, VciStatus, VirtualClusterInstance};
use hanse_controller::ObjectRef;

use crate::cache::ManagementCache;

/// Reason of a condition if a selected policy does not exist or allows no region.
pub(crate) const INVALID_POLICY: &str = "InvalidPlacementPolicy";

/// Returns the placement rules of a tenant cluster, or the reason why it has none.
pub(crate) fn rules(
    cache: &ManagementCache,
    project: &Project,
    tenant: &VirtualClusterInstance,
) -> Result<Rules, PlacementError> {
    placement::rules(&project.spec, &tenant.spec.settings, |name| {
        cache
            .policies
            .get_by_name(name)
            .map(|policy| policy.object.spec.clone())
    })
    .map(|rules| rules.confined(project, tenant))
}

/// Describes every connected cluster as a host for a tenant cluster.
pub(crate) fn candidates(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    project: &Project,
    rules: &Rules,
) -> Vec<Candidate> {
    let config = cache.config(key);
    let is_simulated = cache.node_kinds.of(key, tenant, config).has_simulated();
    let requested = config.requested_version(tenant);
    let is_placed = !tenant.status.placement.cluster.is_empty();
    let version = if is_placed {
        placement::required_version(tenant, requested)
    } else {
        requested
    };

    let clusters = cache.clusters.iter().map(|(_, cluster)| cluster.object.as_ref());
    clusters
        .map(|cluster| {
            let name = &cluster.metadata.name;
            let runtime = placement::runtime_on(cluster, tenant, config);
            let slots = config.slots(tenant, runtime);
            let facts = HostFacts {
                draining: cache.is_draining(name),
                revoked: cache.is_revoked(name),
                version,
                running: Version::parse(&tenant.status.kubernetes_version).filter(|_| is_placed),
                runtime_problem: placement::runtime_problem(cluster, tenant, config, project, rules, is_simulated),
                lacks_nodes: placement::lacks_nodes(cluster, tenant, config),
                runtime,
                replicas: config.size.replicas,
                slots,
                // Sleeping tenants are spread by their number.
                tenants: if slots == 0 {
                    cache.tenants_on(name)
                } else {
                    load(cache, cluster)
                },
                capacity: cache.capacity_of(name),
            };
            Candidate::new(cluster, project, rules, facts)
        })
        .collect()
}

/// Returns the number of slots that `tenant` needs on `cluster`.
pub(super) fn slots(
    cache: &ManagementCache,
    cluster: &Cluster,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
) -> usize {
    let config = cache.config(key);
    let slots = config.slots(tenant, placement::runtime_on(cluster, tenant, config));
    cache.used_slots(cluster.name(), &tenant.metadata.uid, slots)
}

/// Returns the number of slots that the tenants of `cluster` need, including their standbys.
pub(super) fn load(cache: &ManagementCache, cluster: &Cluster) -> usize {
    let slots = |key: &ObjectRef| cache.tenants.object(key).map_or(1, |t| slots(cache, cluster, key, t));
    cache.load_of(cluster.name(), || {
        let hosted: usize = match cluster.status.runtime {
            Some(Runtime::Helm) => cache.hosted_by(cluster.name()).map(|(key, _)| slots(key)).sum(),
            _ => cache.active_on(cluster.name()).map(|(key, _)| slots(key)).sum(),
        };
        hosted
            + cache
                .second_on(cluster.name())
                .map(|(key, _)| slots(key))
                .sum::<usize>()
    })
}

/// Returns true if a tenant cluster sleeps and has nothing on its host. A vCluster keeps its namespace there.
pub(crate) const fn is_absent_from_host(status: &VciStatus) -> bool {
    status.sleep.is_stopped() && status.helm.is_none()
}

/// Records a tenant cluster's host in its status, and the runtime that it has there.
pub(crate) fn set_host(cache: &ManagementCache, status: &mut VciStatus, cluster: &str, epoch: u64) {
    if let Some(host) = cache.clusters.get_by_name(cluster)
        && host.object.status.runtime.is_some()
        && matches!(status.runtime, Some(Runtime::Process | Runtime::Pod))
    {
        status.runtime = Some(host.object.status.runtime_for(status.runtime, true));
    }

    let placement = &mut status.placement;
    cluster.clone_into(&mut placement.cluster);
    placement.epoch = epoch;
    if let Some(region) = cache.region_of_cluster(cluster) {
        region.clone_into(&mut placement.region);
    }
    if placement.region == placement.displaced_from {
        placement.displaced_from.clear();
    }
}

/// Returns true if a connected host is asked to run a control plane that is neither ready nor waiting to be started.
fn is_failing(cache: &ManagementCache, store: &TenantStoreSpec, report: Option<&TenantReport>) -> bool {
    let host = cache
        .clusters
        .get_by_name(&store.cluster)
        .map(|host| &host.object.status);
    let Some(host) = host.filter(|host| host.online && report.is_none_or(|r| r.state != TenantState::Ready)) else {
        return false;
    };

    let intents = cache.intents.get_by_name(&store.cluster).into_iter();
    let desired = intents
        .flat_map(|i| &i.object.spec.tenants)
        .find(|t| t.tenant == store.tenant);
    let Some(desired) = desired.filter(|desired| !desired.is_sleeping() && desired.external.is_none()) else {
        return false;
    };

    let first = desired
        .previous
        .as_ref()
        .map_or(&desired.kubernetes_version, |p| &p.kubernetes_version);
    let mut downloads = host.kubernetes_downloads.iter();
    let is_downloading = downloads.any(|d| d.state == DownloadState::Downloading && d.version == *first);
    let is_waiting = report
        .is_some_and(|r| r.state == TenantState::Starting && (is_downloading || r.message == STARTUP_QUEUE_MESSAGE));
    !is_waiting
}

/// Updates the host and its failure in `status`, and completes the latest change once the tenant is ready or asleep.
pub(crate) fn observe(
    cache: &ManagementCache,
    store: &TenantStoreSpec,
    report: Option<&TenantReport>,
    now: Timestamp,
    status: &mut VciStatus,
) {
    let since = status.placement.failing_since.unwrap_or(now);
    // A vCluster that has begun to crash would do so anywhere, and a move would delete its pods, which still serve.
    let stays = status.is_asleep() || (status.helm.is_some() && report.is_some_and(|report| report.crashing));
    status.placement.failing_since = (!stays && is_failing(cache, store, report)).then_some(since);

    set_host(cache, status, &store.cluster, store.epochs.current());
    cache.groups.observe(store, &mut status.store);

    let is_ready = status.phase == Phase::Ready;
    let is_asleep = status.is_asleep();
    let latest = status.placement.history.last_mut();
    if let Some(change) = latest.filter(|change| change.ready_at.is_none() && !change.asleep) {
        change.ready_at = is_ready.then_some(now);
        change.asleep = is_asleep;
    }
}
