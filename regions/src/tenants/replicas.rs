//! The size of control planes: how much of it a host has capacity for, and how many replicas are ready.

use std::collections::BTreeMap;

use hanse_api::access::limits::CLUSTER_TENANTS;
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::fleet::intent::{Runtime, TenantIntent, TenantReport};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::{Condition, Conditions};

use crate::cache::ManagementCache;

/// All requested replicas are ready. Present while the `pod` runtime runs the tenant. It does not affect readiness.
pub(crate) const REPLICAS_READY: &str = "ReplicasReady";

/// Returns the part of `desired` that fits `capacity`. No `running` tenant is stopped, but one keeps its size if there
/// is no capacity for it to grow. Tenants that are not running get capacity first. `used` raises the slots of a
/// tenant to those that it still occupies.
pub(crate) fn fit(
    desired: Vec<TenantIntent>,
    running: &BTreeMap<&str, &TenantIntent>,
    capacity: usize,
    used: impl Fn(&str, usize) -> usize,
) -> Vec<TenantIntent> {
    let current = |tenant: &TenantIntent| running.get(tenant.tenant.as_str()).map(|old| old.size);
    let held = |tenant: &TenantIntent| {
        current(tenant).map_or(0, |size| used(&tenant.tenant, size.slots().min(tenant.size.slots())))
    };
    let mut free = capacity.saturating_sub(desired.iter().map(held).sum());
    let (starting, staying): (Vec<_>, Vec<_>) = desired.into_iter().partition(|tenant| current(tenant).is_none());
    Vec::from_iter(starting.into_iter().chain(staying).filter_map(|mut tenant| {
        match free.checked_sub(tenant.size.slots().saturating_sub(held(&tenant))) {
            Some(rest) => free = rest,
            None => tenant.size = current(&tenant)?,
        }
        Some(tenant)
    }))
}

/// Records the replicas in the status of `tenant`, and returns its `ReplicasReady` condition or removes it.
pub(crate) fn observe(
    cache: &ManagementCache,
    config: &TenantConfig,
    tenant: &mut VirtualClusterInstance,
    store: &TenantStoreSpec,
    report: Option<&TenantReport>,
) -> Option<Condition> {
    let size = config.size_of(tenant);
    let status = &mut tenant.status;
    let is_running = status.runtime == Some(Runtime::Pod) && !status.is_asleep();
    let ready = report.and_then(|report| report.ready_replicas).unwrap_or(0);
    status.replicas = is_running.then_some(size.replicas);
    status.ready_replicas = is_running.then_some(ready);

    let cluster = &store.cluster;
    let report = report.filter(|_| is_running);
    let Some((report, intent)) = report.zip(cache.intents.get_by_name(cluster)) else {
        status.conditions.unset(REPLICAS_READY);
        return None;
    };

    let listed = &intent.object.spec.tenants;
    let slots = |own: &TenantIntent| cache.used_slots(cluster, &own.tenant, own.size.slots());
    let free = || {
        cache
            .capacity_of(cluster)
            .saturating_sub(listed.iter().map(slots).sum())
    };
    let lacks_capacity = |own: &TenantIntent| own.tenant == store.tenant && size.slots() > slots(own) + free();
    if report.size != size && listed.iter().any(lacks_capacity) {
        let message = format!(
            "the control plane keeps its size, because cluster {cluster} is full; use `hanse move`, or ask an \
             administrator to raise the cluster's {}",
            CLUSTER_TENANTS.field()
        );
        return Some(Condition::no(REPLICAS_READY, "ClusterFull", message));
    }

    let count = format!("{ready} of {} replicas are up to date and ready", size.replicas);
    Some(match report.message.as_str() {
        "" if report.size != size => Condition::no(REPLICAS_READY, "Resizing", "waiting for the agent"),
        cause if report.size != size => Condition::no(REPLICAS_READY, "Resizing", cause),
        _ if ready >= size.replicas => Condition::yes(REPLICAS_READY, "AllReady", count),
        "" => Condition::no(REPLICAS_READY, "ReplicasMissing", count),
        cause => Condition::no(REPLICAS_READY, "ReplicasMissing", format!("{count}: {cause}")),
    })
}
