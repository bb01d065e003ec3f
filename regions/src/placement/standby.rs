//! What the hosts of a tenant cluster report about its standby, and the status that follows
//! (docs/design/failover.md#standbys).

use hanse_api::fleet::intent::{TenantReport, TenantState};
use hanse_api::fleet::placement_status::{NO_STANDBY_HOST, STANDBY_READY, STANDBY_STARTING, STANDBY_UNAVAILABLE};
use hanse_api::fleet::{HostRole, StandbyStatus, TenantStoreSpec};
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::ObjectRef;

use super::status::rules;
use crate::cache::ManagementCache;

/// Returns true if a tenant cluster must run nowhere, or is about to lose its data to a restore.
pub(crate) fn is_stopped(status: &VciStatus) -> bool {
    status.is_asleep() || status.is_held_by_restore()
}

/// Returns true if a tenant cluster that runs is to have a standby.
pub(crate) fn is_requested(cache: &ManagementCache, key: &ObjectRef, tenant: &VirtualClusterInstance) -> bool {
    let may_have = !is_stopped(&tenant.status) && !is_external(tenant);
    let project = cache.project_of(key).filter(|_| may_have);
    project.is_some_and(|project| rules(cache, project, tenant).is_ok_and(|rules| rules.standby))
}

/// Records the second host of `store` in the status of the tenant cluster `key`.
pub(crate) fn observe(
    cache: &ManagementCache,
    key: &ObjectRef,
    store: &TenantStoreSpec,
    now: Timestamp,
    tenant: &mut VirtualClusterInstance,
) {
    let leaving = store.epochs.leaving().map(|leaving| leaving.cluster.clone());
    tenant.status.placement.leaving_cluster = leaving.unwrap_or_default();
    let Some(standby) = store.epochs.standby() else {
        observe_absence(cache, key, now, tenant);
        return;
    };

    let status = &mut tenant.status;
    let cluster = &standby.cluster;
    let condition = condition(cache, store, status, cluster);
    let is_expected = is_online(cache, cluster) && !is_stopped(status);
    let is_failing = is_expected && (!condition.is_true() || is_outdated(cache, store, cluster));
    let before = status.placement.standby.as_ref().filter(|it| it.cluster == *cluster);
    let since = before.and_then(|it| it.failing_since).unwrap_or(now);

    // The loss of a region also causes an election, during which a probe of the standby may fail. It must stay a route.
    let report = cache.report_of(store, cluster);
    let has_failed_probe = is_expected && report.is_some_and(|report| report.state == TenantState::Unhealthy);
    let ready = condition.is_true() || (has_failed_probe && before.is_some_and(|it| it.ready));

    status.placement.standby = Some(StandbyStatus {
        cluster: cluster.clone(),
        region: cache.region_of_cluster(cluster).unwrap_or_default().to_owned(),
        ready,
        failing_since: is_failing.then_some(since),
    });
    status.conditions.set(condition, tenant.metadata.generation, now);
}

/// Records that a tenant cluster has no standby.
fn observe_absence(cache: &ManagementCache, key: &ObjectRef, now: Timestamp, tenant: &mut VirtualClusterInstance) {
    let is_requested = is_requested(cache, key, tenant);
    let status = &mut tenant.status;
    status.placement.standby = None;

    // Only the `failover` controller can tell that no host fits.
    let shown = status.conditions.find(STANDBY_READY);
    let has_no_host = shown.is_some_and(|shown| shown.reason == NO_STANDBY_HOST);
    if !is_requested {
        status.conditions.unset(STANDBY_READY);
    } else if !has_no_host {
        let message = "a standby is added once the control plane is ready, and is neither moving nor being upgraded";
        let condition = Condition::no(STANDBY_READY, STANDBY_STARTING, message);
        status.conditions.set(condition, tenant.metadata.generation, now);
    }
}

/// Returns the `StandbyReady` condition of the standby on `cluster`.
fn condition(cache: &ManagementCache, store: &TenantStoreSpec, status: &VciStatus, cluster: &str) -> Condition {
    let unavailable = |why: &str| {
        let message = format!("the standby on cluster {cluster} cannot serve: {why}");
        Condition::no(STANDBY_READY, STANDBY_UNAVAILABLE, message)
    };
    let starting = |what: &str| {
        let message = format!("the standby is starting on cluster {cluster}: {what}");
        Condition::no(STANDBY_READY, STANDBY_STARTING, message)
    };

    if is_stopped(status) {
        return unavailable("it is being stopped");
    }
    if !is_online(cache, cluster) {
        return unavailable("its agent is not connected");
    }
    let Some(report) = cache.report_of(store, cluster) else {
        return starting("waiting for its agent");
    };

    let detail = Some(report.message.as_str()).filter(|message| !message.is_empty());
    match report.state {
        TenantState::Starting => starting(detail.unwrap_or("waiting for its API server")),
        TenantState::Ready if assumes_one_writer(cache, store) => {
            starting(&format!("waiting for the agent of cluster {}", store.cluster))
        }
        TenantState::Ready => {
            let message = format!("the standby on cluster {cluster} is ready");
            Condition::yes(STANDBY_READY, "Ready", message)
        }
        TenantState::Unhealthy | TenantState::Failed | TenantState::Stopping | TenantState::Sleeping => {
            unavailable(detail.unwrap_or("its API server is not responding"))
        }
    }
}

fn is_online(cache: &ManagementCache, cluster: &str) -> bool {
    let host = cache.clusters.get_by_name(cluster);
    host.is_some_and(|host| host.object.status.online)
}

/// Returns true if the primary serves, and has not learned of the standby. An API server that it starts would read from
/// a nearby replica, and could miss writes through the standby.
fn assumes_one_writer(cache: &ManagementCache, store: &TenantStoreSpec) -> bool {
    let is_unaware = |report: &TenantReport| report.state == TenantState::Ready && report.role == HostRole::Sole;
    is_online(cache, &store.cluster) && cache.report_of(store, &store.cluster).is_some_and(is_unaware)
}

/// Returns true if the standby on `cluster` holds up an upgrade or a rotation, because it lacks their configuration or
/// their keys.
fn is_outdated(cache: &ManagementCache, store: &TenantStoreSpec, cluster: &str) -> bool {
    let Some(report) = cache.report_of(store, cluster) else {
        return false;
    };

    let intent = cache.intents.get_by_name(cluster);
    let mut listed = intent.into_iter().flat_map(|intent| &intent.object.spec.tenants);
    let desired = listed.find(|listed| listed.tenant == store.tenant);
    let lacks_config =
        !report.config_digest.is_empty() && desired.is_some_and(|it| it.config_digest() != report.config_digest);

    let awaits_keys = store.keys.rotation.is_some() && store.confirmed_keys != store.keys.version;
    lacks_config || (awaits_keys && !report.has_keys(&store.keys.version))
}
