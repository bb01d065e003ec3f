//! Metrics of failovers, moves and drains.

use std::sync::Arc;

use hanse_api::fleet::{HostChange, HostChangeReason};
use hanse_controller::SharedCache;
use hanse_telemetry::metrics::{self, IntCounterVec, MetricFamily, Registry};

use crate::cache::ManagementCache;
use crate::placement::index::{FAILBACK_BLOCKED, refusal, starting_since};

/// Metrics of the `failover` controller. Clones share their values.
#[derive(Clone, Debug)]
pub struct FailoverMetrics {
    host_changes: IntCounterVec,
}

impl Default for FailoverMetrics {
    fn default() -> Self {
        let host_changes = metrics::counter_vec(
            "hanse_tenant_host_changes_total",
            "Number of tenant clusters that this server has moved to another host, by cause.",
            &["reason"],
        );
        // A series that starts at 0 lets `increase` see the first failover.
        for reason in ["failover", "move", "drain", "failback"] {
            host_changes.with_label_values(&[reason]).reset();
        }
        Self { host_changes }
    }
}

impl FailoverMetrics {
    /// Exports the counter, and the gauges that are read from `cache`.
    pub fn register(&self, registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
        metrics::register(registry, self.host_changes.clone());
        let cache = Arc::clone(cache);
        metrics::register_callback(registry, "failover", move || cache.read(gauges));
    }

    pub(super) fn count(&self, change: &HostChange) {
        self.host_changes.with_label_values(&[label(change)]).inc();
    }
}

const fn label(change: &HostChange) -> &'static str {
    match change.reason {
        _ if change.failback => "failback",
        HostChangeReason::Failover => "failover",
        HostChangeReason::Move => "move",
        HostChangeReason::Drain => "drain",
    }
}

fn gauges(cache: &ManagementCache) -> Vec<MetricFamily> {
    let mut starting = 0_u32;
    let mut blocked = 0_u32;
    let mut displaced = 0_u32;
    for (_, tenant) in cache.tenants.iter() {
        let status = &tenant.object.status;
        if starting_since(status).is_some() {
            starting += 1;
        }
        if refusal(status).is_some_and(|refusal| refusal.reason != FAILBACK_BLOCKED) {
            blocked += 1;
        }
        if !status.placement.displaced_from.is_empty() {
            displaced += 1;
        }
    }

    let (lost_agents, _) = cache.lost_agents();
    vec![
        metrics::gauge_value(
            "hanse_tenant_moves_in_progress",
            "Number of tenant clusters that have a new host and are not ready there yet.",
            starting,
        ),
        metrics::gauge_value(
            "hanse_tenant_moves_blocked",
            "Number of tenant clusters whose Relocated condition is False, apart from failbacks.",
            blocked,
        ),
        metrics::gauge_value(
            "hanse_tenants_displaced",
            "Number of tenant clusters that had to leave their requested region and have not returned.",
            displaced,
        ),
        metrics::gauge_value(
            "hanse_agents_lost",
            "Number of agents that this server does not hear.",
            u32::try_from(lost_agents).unwrap_or(u32::MAX),
        ),
        metrics::gauge_value(
            "hanse_failover_suspended",
            "1 if this server does not hear more than half of the agents, and so would move nothing.",
            u32::from(cache.most_agents_lost()),
        ),
    ]
}
