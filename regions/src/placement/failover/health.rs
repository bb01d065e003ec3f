//! Decides when a host whose agent is connected counts as unable to run a tenant cluster, and which hosts remain.
//!
//! Members can make their own control plane fail. No tenant therefore moves because of the health of another.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::access::Owner;
use hanse_api::fleet::HostChange;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_api::{Conditions, Timestamp};
use hanse_controller::ObjectRef;

use crate::cache::ManagementCache;
use crate::tenants::conditions::READY;

/// Shortest wait for a control plane that has failed. Its host needs that long to restart it.
pub(super) const MIN_FAILURE_WAIT: Duration = Duration::from_secs(60);
/// Shortest wait for one that is starting, which may pull images, and for a vCluster, whose move restarts its pods.
pub(super) const MIN_START_WAIT: Duration = Duration::from_secs(300);
/// Number of hosts that a tenant cluster may leave because it fails there.
pub(super) const MAX_FAILED_HOSTS: usize = 3;
/// Time for which a failure still counts although the tenant cluster has been ready since.
const FAILURE_RETENTION: Duration = Duration::from_secs(3600);

/// Returns the time from which a failing tenant cluster may move. No wait begins before `trusted_since`.
pub(super) fn due_at(status: &VciStatus, policy_wait: Duration, trusted_since: Timestamp) -> Option<Timestamp> {
    let is_stopped = status.is_asleep() || status.restore.as_ref().is_some_and(|restore| restore.holds_tenant());
    // No host can start a tenant cluster whose data is missing.
    let has_data = status.store.restore_command.is_empty();
    let since = status.placement.failing_since.filter(|_| has_data && !is_stopped)?;
    let shortest = match status.conditions.unmet(READY)?.reason.as_str() {
        "Unhealthy" | "DeployFailed" if status.helm.is_none() => MIN_FAILURE_WAIT,
        _ => MIN_START_WAIT,
    };
    Some(since.max(trusted_since).plus(policy_wait.max(shortest)))
}

/// Returns the latest changes that have not led to a ready control plane, newest first.
fn unsuccessful(history: &[HostChange]) -> impl Iterator<Item = &HostChange> {
    history
        .iter()
        .rev()
        .take_while(|change| change.ready_at.is_none() && !change.asleep)
}

/// Returns the changes away from a host on which the tenant cluster has failed, recently or since it was last ready.
pub(super) fn failures(history: &[HostChange], now: Timestamp) -> Vec<&HostChange> {
    let is_recent = |change: &&HostChange| change.moved_at.is_some_and(|at| now.since(at) < FAILURE_RETENTION);
    let recent = history.iter().rev().take_while(is_recent).count();
    let counted = history.iter().rev().take(recent.max(unsuccessful(history).count()));
    counted.filter(|change| !change.failure.is_empty()).collect()
}

/// A failure of a control plane on one host.
struct HostFailure<'a> {
    at: Timestamp,
    owner: &'a Owner,
    /// The namespace of its project.
    namespace: &'a str,
}

/// Returns the hosts that the `new` tenant cluster should avoid, because others have recently failed there and none has
/// become ready since. The failures must be those of its own owner, or of two users and two projects. A team is no
/// second user, because one member can act for it.
pub(crate) fn suspect_hosts<'a>(
    cache: &'a ManagementCache,
    new: &VirtualClusterInstance,
    now: Timestamp,
) -> Vec<&'a str> {
    let mut failed = recent_failures(cache, now);
    failed.retain(|host, failures| {
        let last_ready = last_ready_on(cache, host);
        failures.retain(|failure| last_ready < Some(failure.at));
        if failures
            .iter()
            .any(|failure| new.spec.owner.as_ref() == Some(failure.owner))
        {
            return true;
        }

        failures.retain(|failure| !failure.owner.user.is_empty());
        let Some(first) = failures.first() else {
            return false;
        };
        let has_two_users = failures.iter().any(|failure| failure.owner != first.owner);
        has_two_users && failures.iter().any(|failure| failure.namespace != first.namespace)
    });
    failed.into_keys().collect()
}

/// Returns the current and the recent failures of the tenant clusters that have an owner, by host.
fn recent_failures(cache: &ManagementCache, now: Timestamp) -> BTreeMap<&str, Vec<HostFailure<'_>>> {
    let mut failed = BTreeMap::<&str, Vec<HostFailure<'_>>>::new();
    for (key, tenant) in failed_tenants(cache) {
        let Some(owner) = &tenant.spec.owner else { continue };
        let namespace = key.namespace.as_str();
        let status = &tenant.status;

        for change in failures(&status.placement.history, now) {
            if let Some(at) = change.lost_at.or(change.moved_at)
                && now.since(at) < FAILURE_RETENTION
            {
                let on_host = failed.entry(change.from.as_str()).or_default();
                on_host.push(HostFailure { at, owner, namespace });
            }
        }

        let store = cache.stores.object(key);
        let store_failed_at = store.map(|store| cache.groups.failed_at(store.spec.group_id()));
        let is_due = due_at(status, Duration::ZERO, store_failed_at.unwrap_or_default()).is_some_and(|at| at <= now);
        if is_due && let Some(at) = status.placement.failing_since {
            let on_host = failed.entry(status.placement.cluster.as_str()).or_default();
            on_host.push(HostFailure { at, owner, namespace });
        }
    }
    failed
}

/// Returns the latest time at which one of the control planes that are ready on `host` became so.
fn last_ready_on(cache: &ManagementCache, host: &str) -> Option<Timestamp> {
    let hosted = cache.active_on(host).filter_map(|(key, _)| cache.tenants.object(key));
    let ready = hosted.filter_map(|tenant| tenant.status.conditions.find(READY).filter(|ready| ready.is_true()));
    ready.map(|ready| ready.last_transition_time).max()
}

fn failed_tenants(cache: &ManagementCache) -> impl Iterator<Item = (&ObjectRef, &VirtualClusterInstance)> {
    let keys = cache.placement.failed.iter();
    keys.filter_map(|key| Some((key, cache.tenants.object(key)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::START;
    use serde_json::json;

    #[test]
    fn wait_depends_on_the_state_and_is_at_least_that_of_the_policy() {
        for (reason, mut status, policy, expected) in [
            ("Unhealthy", json!({}), 10, Some(60)),
            ("DeployFailed", json!({}), 90, Some(90)),
            ("Starting", json!({}), 10, Some(300)),
            ("NotDeployed", json!({}), 10, Some(300)),
            ("Unhealthy", json!({"helm": {}}), 10, Some(300)),
            ("Unhealthy", json!({"sleep": {"sleepingSince": START}}), 10, None),
            ("Unhealthy", json!({"restore": {"phase": "Stopping"}}), 10, None),
        ] {
            status["placement"] = json!({ "failingSince": START });
            status["conditions"] = json!([{"type": READY, "status": "False", "reason": reason}]);
            let decoded = serde_json::from_value(status.clone()).unwrap();
            let due = due_at(&decoded, Duration::from_secs(policy), START);
            assert_eq!(due.map(|at| at.since(START).as_secs()), expected, "{status}");
        }
    }

    #[test]
    fn history_tells_which_failures_count() {
        let now = START.plus(FAILURE_RETENTION);
        for (changes, failed) in [
            ("failed ready, failed ready", 2),
            ("old failed, old failed", 2),
            ("old failed, old failed ready, failed", 1),
            ("old failed asleep, moved", 0),
            ("moved, failed", 1),
            ("moved ready", 0),
        ] {
            let history = Vec::from_iter(changes.split(',').map(|words| HostChange {
                moved_at: Some(if words.contains("old") { START } else { now }),
                ready_at: words.contains("ready").then_some(now),
                asleep: words.contains("asleep"),
                failure: words.matches("failed").collect(),
                ..HostChange::default()
            }));
            assert_eq!(failures(&history, now).len(), failed, "{changes}");
        }
    }
}
