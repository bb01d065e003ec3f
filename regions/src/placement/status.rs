//! The inputs of [`hanse_api::fleet::placement`] from the cache, and the upkeep of a tenant cluster's
//! `status.placement`.

use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::fleet::placement::{self, Candidate, HostFacts, PlacementError, Rules};
use hanse_api::tenants::kubernetes_version::Version;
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
    placement::rules(&project.metadata, &tenant.metadata, |name| {
        cache
            .policies
            .get_by_name(name)
            .map(|policy| policy.object.spec.clone())
    })
}

/// Describes every connected cluster as a host for a tenant cluster.
pub(crate) fn candidates(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    project: &Project,
    rules: &Rules,
) -> Vec<Candidate> {
    let requested = cache.config(key).requested_version(&tenant.metadata);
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
            let (tenants, capacity) = load(cache, name, tenant);
            let facts = HostFacts {
                draining: cache.is_draining(name),
                revoked: cache.is_revoked(name),
                version,
                running: Version::parse(&tenant.status.kubernetes_version).filter(|_| is_placed),
                runtime_problem: placement::runtime_problem(cluster, tenant, cache.config(key), project, rules),
                lacks_nodes: placement::lacks_nodes(cluster, tenant, cache.config(key)),
                tenants,
                capacity,
            };
            Candidate::new(cluster, project, rules, facts)
        })
        .collect()
}

/// Returns the load and the capacity of `cluster` for another tenant. A sleeping tenant needs no capacity, unless it
/// has a release.
fn load(cache: &ManagementCache, cluster: &str, tenant: &VirtualClusterInstance) -> (usize, usize) {
    if crate::tenants::helm::is_helm_host(cache, cluster) {
        return (cache.tenants_on(cluster), cache.capacity_of(cluster));
    }
    if tenant.status.is_asleep() {
        return (cache.tenants_on(cluster), usize::MAX);
    }
    let is_asleep = |key: &ObjectRef| cache.tenants.get(key).is_some_and(|t| t.object.status.is_asleep());
    let awake = cache.active_on(cluster).filter(|(key, _)| !is_asleep(key));
    (awake.count(), cache.capacity_of(cluster))
}

/// Records a tenant cluster's host in its status.
pub(crate) fn set_host(cache: &ManagementCache, status: &mut VciStatus, cluster: &str, epoch: u64) {
    let placement = &mut status.placement;
    cluster.clone_into(&mut placement.cluster);
    placement.epoch = epoch;
    if let Some(region) = cache.region_of_cluster(cluster) {
        region.clone_into(&mut placement.region);
    }
}

/// Updates the host in `status`, and completes the latest change of host once the tenant is ready or asleep.
pub(crate) fn observe(cache: &ManagementCache, store: &TenantStoreSpec, now: Timestamp, status: &mut VciStatus) {
    set_host(cache, status, &store.cluster, store.epoch);
    let (is_ready, is_asleep) = (status.phase == Phase::Ready, status.is_asleep());
    let latest = status.placement.history.last_mut();
    if let Some(change) = latest.filter(|change| change.ready_at.is_none() && !change.asleep) {
        change.ready_at = is_ready.then_some(now);
        change.asleep = is_asleep;
    }
}
