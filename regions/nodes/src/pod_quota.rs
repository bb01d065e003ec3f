//! How much of the compute quotas is left for the pods that a tenant cluster has announced in ProvisioningRequests.

use hanse_api::access::quota::{Amounts, Holding, amount, available};
use hanse_api::nodes::pool_set::CAPACITY_BOOKED;
use hanse_autoscaler::{PodQuota, quota_usage};
use hanse_controller::ObjectRef;
use std::collections::BTreeSet;

use crate::cache::NodesCache;

/// Returns the quotas on the pods of a tenant cluster. The bookings of the project's other tenant clusters count as
/// used, although their pods do not exist yet.
pub(crate) fn of_tenant(cache: &NodesCache, key: &ObjectRef) -> Option<PodQuota> {
    if cache.report(key)?.pending.values().all(|pods| pods.request.is_none()) {
        return None;
    }
    let (tenant, namespace) = (cache.tenant(key)?, &key.namespace);
    let limits = cache.project(namespace)?.spec.quotas.compute_limits();
    let mut names = limits.names();
    names.extend(tenant.pod_limits.keys().cloned());
    let mut used = Vec::from_iter(cache.spaces.of_namespace(namespace).map(|s| Holding::clone(&s.object)));
    for other in cache.stores.refs_in(namespace) {
        used.extend(cache.accounts.object(other).cloned());
        used.extend(booked(cache, other, &names).filter(|_| other != key));
    }
    let own = cache.accounts.object(key).cloned().unwrap_or_default().amounts;
    let left = |used: &[Holding], own: &Amounts| {
        Amounts::from_iter(names.iter().map(|name| {
            let shared = available(&limits, used, &tenant.owner, name);
            let private = tenant.pod_limits.get(name).map(|limit| limit.minus(amount(own, name)));
            (name.clone(), private.map_or(shared, |private| private.min(shared)))
        }))
    };
    Some(PodQuota {
        limits: left(&[], &Amounts::new()),
        free: left(&used, &own),
    })
}

fn booked(cache: &NodesCache, key: &ObjectRef, names: &BTreeSet<String>) -> Option<Holding> {
    let (report, waiting) = (cache.stored_report(key)?, &cache.pool_sets.object(key)?.status.waiting);
    let pods = waiting.iter().filter(|pods| pods.reason == CAPACITY_BOOKED);
    let pods = pods.filter_map(|pods| Some((report.shapes.get(&pods.shape)?, pods.count)));
    Some(Holding {
        owner: cache.tenant(key)?.owner.clone(),
        amounts: Amounts::from_iter(names.iter().map(|name| (name.clone(), quota_usage(name, pods.clone())))),
    })
}
