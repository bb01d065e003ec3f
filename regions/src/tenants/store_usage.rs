//! The `store_usage` controller: reports how much of its store each tenant cluster uses, and warns of the limits.
//!
//! The store has no watch for its usage, so the controller reads it at each resync. It writes the status only if the
//! condition changes or an amount has drifted, so a tenant cluster in a steady state causes no commits.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::quota::CountedResource;
use hanse_api::event::Notice;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::store_usage::{
    STORE_FULL, STORE_NEARLY_FULL, STORE_PRESSURE, ShareUsage, StoreUsage, TOO_MANY_EVENTS,
};
use hanse_api::tenants::{Phase, VciStatus, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp, fleet::StoreLimits};
use hanse_base::clock::timeout;
use hanse_controller::{ObjectRef, Plan, Reconciler, Scope, SharedCache, StepCtx, StepError, StepOutcome};
use hanse_state::mvcc::limits::event_limits;
use hanse_state::pb::command::{Ownership, SpaceState};
use hanse_state::{Access, keys, pb};
use hanse_telemetry::metrics::{self, MetricFamily, Registry};

use crate::cache::{Change, ManagementCache};

/// Percentage of a limit from which a store is nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Percentage of a limit from which a store is full. Writes fail before the last byte is used.
const FULL_PERCENT: u64 = 99;
/// Maximum number of tenant clusters whose size is exported by name.
const MAX_EXPORTED_SIZES: usize = 100;
/// Percentage points by which the usage must fall below a threshold to end its condition, so that it does not flap.
const HYSTERESIS_PERCENT: u64 = 3;
/// An amount is reported again when it has changed by this percentage, and by the following minimum.
const DRIFT_PERCENT: u64 = 5;
const MIN_DRIFT_BYTES: u64 = 256 << 10;
const MIN_DRIFT_KEYS: u64 = 100;
/// Timeout for reading the usage of one key space.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Reconciler for the store usage of one scope's tenant clusters.
#[derive(Debug)]
pub(crate) struct StoreUsages {
    pub(crate) scope: Scope,
}

/// Reads the usage of a tenant cluster, and reports it if necessary.
#[derive(Debug)]
pub(crate) struct Measure {
    key: ObjectRef,
    tenant: Arc<VirtualClusterInstance>,
    revision: i64,
    limits: StoreLimits,
}

#[async_trait]
impl Reconciler for StoreUsages {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Measure;

    const NAME: &'static str = "store_usage";
    const CONCURRENCY: usize = 32;
    const RESYNC_INTERVAL: Duration = Duration::from_secs(15);

    fn affected_keys(&self, _cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        // New limits and restores also concern a sleeping tenant cluster, which a resync leaves out.
        let Change::Store(key, _) = change else {
            return Vec::new();
        };
        vec![key.clone()]
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        // A write would conflict with those that start a tenant cluster, and delay it.
        let is_steady = |status: &VciStatus| match status.phase {
            Phase::Ready => true,
            // A vCluster may have got a volume claim just before its sleep.
            Phase::Sleeping => status.helm.is_some(),
            Phase::Pending | Phase::Failed | Phase::Unknown => false,
        };
        let tenants = cache.tenants.iter();
        let steady = tenants.filter(|(_, tenant)| is_steady(&tenant.object.status));
        let own = steady.filter(|(key, _)| cache.scope_of_tenant(key) == self.scope);
        own.map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, _now: Timestamp) -> Plan<Measure> {
        let is_own = cache.scope_of_tenant(key) == self.scope && cache.reconciles(key);
        let Some((tenant, store)) = cache.placed(key).filter(|_| is_own) else {
            return Plan::converged();
        };

        let is_readable = store.spec.migration.is_none() && !cache.groups.is_down(store.spec.group_id());
        if !is_readable || tenant.object.status.has_state_in_cluster() {
            return Plan::converged();
        }

        let step = Measure {
            key: key.clone(),
            tenant: Arc::clone(&tenant.object),
            revision: tenant.revision,
            limits: store.spec.limits,
        };
        Plan::one("its store usage has changed", step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Measure) -> Result<StepOutcome, StepError> {
        let read = ctx.tenants.describe(&step.tenant.metadata.uid);
        let state = timeout(ctx.clock.as_ref(), READ_TIMEOUT, read)
            .await
            .map_err(|_| StepError::Timeout("reading the usage of the tenant store"))?
            .map_err(StepError::TenantStore)?;
        if state.restoring || state.ownership() != Ownership::Active {
            return Ok(StepOutcome::Converged);
        }

        let mut usage = usage_of(&state, step.limits);
        if step.tenant.status.helm.is_some() {
            let read = has_volume_claims(ctx, &step.tenant);
            let found = timeout(ctx.clock.as_ref(), READ_TIMEOUT, read).await;
            let found = found.map_err(|_| StepError::Timeout("reading the volume claims"))?;
            usage.has_volume_claims = Some(found?);
        }

        let Some(report) = report(&step.tenant.status, usage) else {
            return Ok(StepOutcome::Converged);
        };

        let mut tenant = step.tenant.as_ref().clone();
        tenant.status.store_usage = Some(Box::new(report.usage));
        let conditions = &mut tenant.status.conditions;
        match report.pressure {
            Some(pressure) => conditions.set(pressure, tenant.metadata.generation, ctx.clock.wall()),
            None => conditions.unset(STORE_PRESSURE),
        }

        let key = step.key.key(VIRTUAL_CLUSTER_INSTANCES);
        let ops = ctx
            .update_ops(key, &tenant, step.revision, report.notice.as_slice())
            .await?;
        ctx.commit(ops).await
    }
}

/// Returns true if the key space of `tenant` has a PersistentVolumeClaim.
pub(crate) async fn has_volume_claims(ctx: &StepCtx, tenant: &VirtualClusterInstance) -> Result<bool, StepError> {
    let prefix = CountedResource::CLAIMS.prefix;
    let request = pb::RangeRequest {
        key: prefix.into(),
        range_end: keys::prefix_end(prefix.as_bytes()).into(),
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    let access = Access::tenant(&tenant.metadata.uid);
    let response = ctx.tenants.range(&access, request).await;
    Ok(!response.map_err(StepError::TenantStore)?.kvs.is_empty())
}

fn usage_of(state: &SpaceState, limits: StoreLimits) -> StoreUsage {
    let event_limits = event_limits(limits);
    StoreUsage {
        objects: ShareUsage {
            bytes: state.live_bytes.saturating_sub(state.event_bytes),
            max_bytes: limits.bytes,
            keys: state.live_keys.saturating_sub(state.event_keys),
            max_keys: limits.keys,
        },
        events: ShareUsage {
            bytes: state.event_bytes,
            max_bytes: event_limits.bytes,
            keys: state.event_keys,
            max_keys: event_limits.keys,
        },
        has_volume_claims: None,
    }
}

/// A change of a tenant cluster's status.
#[derive(Debug)]
struct Report {
    usage: StoreUsage,
    pressure: Option<Condition>,
    notice: Option<Notice>,
}

/// Returns how to show `usage`, or `None` if `status` is close enough to it.
fn report(status: &VciStatus, usage: StoreUsage) -> Option<Report> {
    let shown_reason = status.conditions.met(STORE_PRESSURE).map(|shown| shown.reason.as_str());
    let pressure = pressure(&usage, shown_reason);
    let notice = match &pressure {
        Some(new) if shown_reason != Some(new.reason.as_str()) => Some(Notice::new(true, &new.reason, &new.message)),
        None if shown_reason.is_some() => Some(Notice::normal("StoreHasSpace", "the store has enough space again")),
        Some(_) | None => None,
    };

    let shown = status.store_usage.as_deref();
    let is_outdated = has_drifted(shown.map(|shown| shown.objects), usage.objects)
        || has_drifted(shown.map(|shown| shown.events), usage.events)
        || shown.and_then(|shown| shown.has_volume_claims) != usage.has_volume_claims;
    (is_outdated || notice.is_some()).then_some(Report {
        usage,
        pressure,
        notice,
    })
}

fn has_drifted(shown: Option<ShareUsage>, actual: ShareUsage) -> bool {
    let shown = shown.unwrap_or(ShareUsage {
        bytes: 0,
        keys: 0,
        ..actual
    });
    let differs = |shown: u64, actual: u64, min: u64| shown.abs_diff(actual) >= min.max(shown / 100 * DRIFT_PERCENT);

    differs(shown.bytes, actual.bytes, MIN_DRIFT_BYTES)
        || differs(shown.keys, actual.keys, MIN_DRIFT_KEYS)
        || shown.max_bytes != actual.max_bytes
        || shown.max_keys != actual.max_keys
}

/// Returns the `StorePressure` condition, given the reason of the current one.
fn pressure(usage: &StoreUsage, shown_reason: Option<&str>) -> Option<Condition> {
    let reaches = |share: &ShareUsage, percent: u64, reason: &str| {
        if shown_reason == Some(reason) {
            share.percent() >= percent - HYSTERESIS_PERCENT
        } else {
            share.percent() >= percent
        }
    };
    let StoreUsage { objects, events, .. } = usage;
    let raise = "ask an administrator to raise spec.storeBytes or spec.storeKeys";

    if reaches(objects, FULL_PERCENT, STORE_FULL) {
        let message = format!("the store is full ({objects}) and rejects new objects; delete objects, or {raise}");
        Some(Condition::yes(STORE_PRESSURE, STORE_FULL, message))
    } else if reaches(objects, NEARLY_FULL_PERCENT, STORE_NEARLY_FULL) {
        let message = format!("the store is nearly full ({objects}); delete objects, or {raise}");
        Some(Condition::yes(STORE_PRESSURE, STORE_NEARLY_FULL, message))
    } else if reaches(events, NEARLY_FULL_PERCENT, TOO_MANY_EVENTS) {
        let message = format!(
            "Events use most of their share of the store ({events}), beyond which only Events are rejected; delete \
             them, or shorten the API server's --event-ttl"
        );
        Some(Condition::yes(STORE_PRESSURE, TOO_MANY_EVENTS, message))
    } else {
        None
    }
}

/// Exports the number of tenant clusters with each reason of `StorePressure`, and the sizes of the fullest.
pub(crate) fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::clone(cache);
    metrics::register_callback(registry, "store_usage", move || cache.read(metric_families));
}

fn metric_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let gauge = metrics::gauge_vec(
        "hanse_tenant_store_pressure",
        "Number of tenant clusters with the condition StorePressure, by its reason.",
        &["reason"],
    );
    for reason in [STORE_FULL, STORE_NEARLY_FULL, TOO_MANY_EVENTS] {
        gauge.with_label_values(&[reason]).set(0);
    }

    for tenant in cache.tenants.objects() {
        if let Some(pressure) = tenant.status.conditions.met(STORE_PRESSURE) {
            gauge.with_label_values(&[pressure.reason.as_str()]).inc();
        }
    }

    let mut families = metrics::collect(&[&gauge]);
    families.extend(size_families(cache));
    families
}

fn size_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let mut sizes = Vec::new();
    for tenant in cache.tenants.objects() {
        if let Some(usage) = &tenant.status.store_usage {
            let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
            sizes.push(([project, tenant.name()], usage.objects));
        }
    }
    sizes.sort_by_key(|(_, size)| Reverse((size.percent(), size.bytes)));

    let used = metrics::gauge_vec(
        "hanse_tenant_store_bytes",
        "Size of a tenant cluster's objects apart from Events.",
        &["project", "tenant"],
    );
    let limit = metrics::gauge_vec(
        "hanse_tenant_store_limit_bytes",
        "Limit on the size of a tenant cluster's objects.",
        &["project", "tenant"],
    );
    for (labels, size) in sizes.into_iter().take(MAX_EXPORTED_SIZES) {
        used.with_label_values(&labels).set(size.bytes.cast_signed());
        if size.max_bytes > 0 {
            limit.with_label_values(&labels).set(size.max_bytes.cast_signed());
        }
    }
    metrics::collect(&[&used, &limit])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::START;

    const MIB: u64 = 1 << 20;

    /// Returns the usage of a store whose two shares are limited to 100 MiB each.
    fn usage(object_mib: u64, event_mib: u64) -> StoreUsage {
        let share = |mib| ShareUsage {
            bytes: mib * MIB,
            max_bytes: 100 * MIB,
            ..ShareUsage::default()
        };
        StoreUsage {
            objects: share(object_mib),
            events: share(event_mib),
            has_volume_claims: None,
        }
    }

    #[test]
    fn status_is_written_only_for_a_drift_or_a_threshold() {
        let mut status = VciStatus::default();
        // The last column has the reason of the event, or `None` if nothing is written.
        for (object_mib, event_mib, expected) in [
            (0, 0, None),
            (50, 0, Some("")),
            (52, 0, None),
            (79, 0, Some("")),
            (80, 0, Some(STORE_NEARLY_FULL)),
            (78, 0, None),
            (90, 0, Some("")),
            (99, 0, Some(STORE_FULL)),
            (97, 0, None),
            (95, 90, Some(STORE_NEARLY_FULL)),
            (10, 90, Some(TOO_MANY_EVENTS)),
            (10, 10, Some("StoreHasSpace")),
            (10, 10, None),
        ] {
            let report = report(&status, usage(object_mib, event_mib));
            let event = report
                .as_ref()
                .map(|it| it.notice.as_ref().map_or("", |notice| notice.reason.as_str()));
            assert_eq!(event, expected, "{object_mib} and {event_mib} MiB");

            if let Some(report) = report {
                status.store_usage = Some(Box::new(report.usage));
                status.conditions.clear();
                if let Some(pressure) = report.pressure {
                    status.conditions.set(pressure, 1, START);
                }
            }
        }
    }

    #[test]
    fn first_and_last_volume_claim_are_reported_at_once() {
        let mut status = VciStatus::default();
        for (has_claims, is_written) in [
            (false, true),
            (false, false),
            (true, true),
            (true, false),
            (false, true),
        ] {
            let measured = StoreUsage {
                has_volume_claims: Some(has_claims),
                ..usage(0, 0)
            };
            assert_eq!(report(&status, measured).is_some(), is_written, "{has_claims}");
            status.store_usage = Some(Box::new(measured));
        }
    }

    #[test]
    fn key_limit_counts_too_and_no_limit_means_no_pressure() {
        let mut usage = StoreUsage::default();
        usage.objects.bytes = 100 * MIB;
        usage.objects.keys = 1000;
        assert_eq!(pressure(&usage, None), None);

        usage.objects.max_keys = 1000;
        let message = pressure(&usage, None).unwrap().message;
        assert!(message.contains("full (100 MiB, 1000 of 1000 keys)"), "{message}");
    }
}
