//! Asks the store groups whether they work, and records the results in the cache.

use std::collections::BTreeSet;
use std::time::Duration;

use hanse_api::fleet::store_group::BUILT_IN_ID;
use hanse_base::clock::{SharedClock, timeout};
use hanse_controller::SharedCache;
use hanse_state::pb::command::Ownership;
use hanse_state::{GroupId, KeySpaces};

use crate::cache::{Change, ManagementCache};

/// Interval and timeout of a probe. `/readyz` of kube-apiserver has the same timeout.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a server asks the built-in group. It delays the default groups of a new installation.
const OWNERSHIP_INTERVAL: Duration = Duration::from_millis(200);
/// A key space that no tenant has, so that no tenant's limits apply.
const KEY_SPACE: &str = "failover-probe";

/// Waits until the built-in group requires ownership, and records that. Other groups exist only afterwards.
pub(crate) async fn await_ownership(
    cache: &SharedCache<ManagementCache>,
    tenants: &dyn KeySpaces,
    clock: &SharedClock,
) {
    let built_in = tenants.in_group(GroupId::TENANTS);
    while cache.read(|cache| cache.groups.allocated().is_none()) {
        clock.sleep(OWNERSHIP_INTERVAL).await;
        // Until the built-in group requires ownership, every key space is active in it.
        if built_in
            .describe(KEY_SPACE)
            .await
            .is_ok_and(|state| state.ownership() == Ownership::Absent)
        {
            break;
        }
    }
    cache.update(|cache| {
        cache.groups.probes.requires_ownership = true;
        vec![Change::StoreGroups]
    });
}

/// Records when a group is down or slow, which no other host would remedy. It never returns.
pub(crate) async fn probe_groups(cache: &SharedCache<ManagementCache>, tenants: &dyn KeySpaces, clock: &SharedClock) {
    loop {
        clock.sleep(PROBE_INTERVAL).await;
        let probes = cache
            .read(probed_groups)
            .into_iter()
            .map(|id| probe(cache, tenants, clock, id));
        futures::future::join_all(probes).await;
    }
}

fn probed_groups(cache: &ManagementCache) -> BTreeSet<u32> {
    let mut failed = cache
        .placement
        .failed
        .iter()
        .filter_map(|key| cache.tenants.object(key));
    if !cache.groups.has_several() && !failed.any(|tenant| tenant.status.placement.failing_since.is_some()) {
        return BTreeSet::new();
    }
    let established = cache.groups.all.objects().filter(|group| group.status.established);
    let ids = established.map(|group| group.status.id).chain([BUILT_IN_ID]);
    ids.collect()
}

async fn probe(cache: &SharedCache<ManagementCache>, tenants: &dyn KeySpaces, clock: &SharedClock, id: u32) {
    let group = tenants.in_group(GroupId(id));
    let result = timeout(clock.as_ref(), PROBE_INTERVAL, group.describe(KEY_SPACE)).await;

    let (last_failed_at, earlier_failures) =
        cache.read(|cache| cache.groups.probes.failures.get(&id).copied().unwrap_or_default());
    let (failed_at, failures) = match result {
        Ok(Ok(_)) if earlier_failures == 0 => return,
        Ok(Ok(_)) => (last_failed_at, 0),
        _ => (clock.wall(), earlier_failures.saturating_add(1)),
    };
    match failures {
        0 => tracing::info!(group = id, "a store group responds again"),
        1 => tracing::info!(
            group = id,
            ?result,
            "a store group is down or slow, so its tenants keep their hosts"
        ),
        _ => {}
    }

    cache.update(|cache| {
        let was_down = cache.groups.is_down(id);
        cache.groups.probes.failures.insert(id, (failed_at, failures));
        if was_down == cache.groups.is_down(id) {
            Vec::new()
        } else {
            vec![Change::StoreGroups]
        }
    });
}
