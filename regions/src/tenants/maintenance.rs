//! Decides when a tenant cluster takes a patch release of Kubernetes (docs/design/control-planes.md#maintenance).
//!
//! The registry that reconciles the tenant cluster writes the result to `status.maintenance`, and never changes the
//! `spec`. The `patch_rollouts` controller only decides whose turn it is. A region that is cut off therefore keeps a
//! deadline that it knows.

use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::event::Notice;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::intent::TenantReport;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::maintenance::{MaintenanceChange, MaintenancePhase, MaintenanceStatus, MaintenanceWindow};
use hanse_api::tenants::maintenance_window::open_period;
use hanse_api::tenants::virtual_cluster_instance::version_in_use;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::{is_planted, shortened};
use hanse_controller::ObjectRef;

use super::upgrades::{offered_versions, requested_version};
use crate::cache::ManagementCache;

/// Minimum time between the announcement of an upgrade and its start, unless a deadline leaves less than twice that.
const NOTICE: Duration = Duration::from_secs(24 * 3600);

/// What the rollout of a patch release says about one tenant cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Waiting,
    InBatch,
    Failed,
}

/// A patch release that a tenant cluster lacks, and what the time of its upgrade depends on.
#[derive(Clone, Copy, Debug)]
struct PendingPatch<'a> {
    version: Version,
    window: Option<&'a MaintenanceWindow>,
    deadline: Option<Timestamp>,
    is_asleep: bool,
    turn: Turn,
    /// The reason why the host has rolled back a configuration, if it reports one.
    error: Option<&'a str>,
}

/// Returns the next `status.maintenance` of `tenant`, whose `status.kubernetesVersion` must be up to date.
pub(super) fn observe(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
    report: Option<&TenantReport>,
    now: Timestamp,
) -> Option<MaintenanceStatus> {
    let running = Version::parse(&tenant.status.kubernetes_version).filter(|_| !tenant.spec.external)?;
    let previous = tenant.status.maintenance.as_deref();
    let previous = previous.filter(|previous| Version::parse(&previous.version) > Some(running));
    if previous.is_none() && cache.catalog.patches_of(running).next().is_none() {
        return None;
    }

    let (offered, _default) = offered_versions(cache, key, tenant, store);
    if offered.is_empty() {
        // The host has not reported yet, which must not start the period of notice again.
        return previous.cloned();
    }

    let has_release = offered.contains(&running);
    let Some(patch) = cache.catalog.patches_of(running).find(|patch| offered.contains(patch)) else {
        // Its patch release may be withdrawn too, but is then the only one with which it can start.
        let started = previous.filter(|previous| previous.phase == MaintenancePhase::Started);
        return started.filter(|_| !has_release).cloned();
    };
    if Version::parse(&requested_version(cache, key, tenant, store).version) != Some(running) {
        return None;
    }

    let deadline = if cache.catalog.contains(running) {
        cache.catalog.withdrawal(running).map(|withdrawal| withdrawal.deadline)
    } else {
        // A deleted tenant cluster does not keep its release in the catalog. Any other lacks its release only through
        // a mistake on its host, which is no reason for an upgrade that cannot be rolled back.
        let is_undeleted = tenant.status.deletion.restores > 0 && version_in_use(tenant).is_some();
        let is_stranded = is_undeleted && !has_release && !tenant.status.online;

        // A deadline outlasts the entry of its release.
        let known = previous.and_then(|previous| previous.deadline);
        known.or(is_stranded.then_some(now))
    };

    let is_pinned = cache
        .config(key)
        .requested_version(tenant)
        .and_then(Version::parse)
        .is_some();
    if is_pinned && deadline.is_none() {
        return None;
    }

    let inherited = || cache.project_of(key)?.spec.maintenance_window.as_deref();
    let failed = report.and_then(|report| report.failed_config.as_ref());
    let pending = PendingPatch {
        version: patch,
        window: tenant.spec.maintenance_window.as_deref().or_else(inherited),
        deadline,
        is_asleep: tenant.status.is_asleep(),
        turn: turn(cache, patch, &tenant.metadata.uid),
        error: failed.map(|failed| failed.error.as_str()),
    };
    plan(previous, &pending, now)
}

fn turn(cache: &ManagementCache, patch: Version, uid: &str) -> Turn {
    let entry = cache.versions.get_by_name(&patch.to_string());
    match entry.and_then(|entry| entry.object.status.rollout.as_ref()) {
        Some(rollout) if rollout.is_updating(uid) => Turn::InBatch,
        Some(rollout) if rollout.has_failed(uid) => Turn::Failed,
        Some(_) | None => Turn::Waiting,
    }
}

/// Returns the status that follows `previous`, or `None` if there is neither a window nor a deadline.
fn plan(previous: Option<&MaintenanceStatus>, pending: &PendingPatch<'_>, now: Timestamp) -> Option<MaintenanceStatus> {
    let version = pending.version.to_string();
    let announced = previous.filter(|previous| previous.version == version && previous.deadline == pending.deadline);
    let announced_at = announced.map_or(now, |announced| announced.announced_at);

    // An upgrade that has begun in its window goes on after the window has closed.
    let has_turn = pending.turn == Turn::InBatch
        && !pending.is_asleep
        && announced.is_some_and(|it| it.is_due(now) || it.phase == MaintenancePhase::Started);
    let is_overdue = pending.deadline.is_some_and(|deadline| deadline <= now);
    let is_decided = has_turn || is_overdue || pending.turn == Turn::Failed;

    let (planned_at, window_ends_at) = match announced.filter(|it| it.window.as_ref() == pending.window) {
        // A tenant cluster that sleeps through all of its windows would otherwise never be upgraded.
        Some(it) if pending.is_asleep && it.planned_at <= now => (it.planned_at, None),
        Some(it) if is_decided || it.window_ends_at.is_none_or(|end| now < end) => (it.planned_at, it.window_ends_at),
        Some(_) | None => next_period(pending, announced_at, now)?,
    };

    let phase = if has_turn || is_overdue {
        MaintenancePhase::Started
    } else if pending.turn == Turn::Failed {
        MaintenancePhase::Failed
    } else if now < planned_at {
        MaintenancePhase::Scheduled
    } else if pending.is_asleep {
        MaintenancePhase::WaitingForWake
    } else {
        MaintenancePhase::Due
    };

    let mut status = MaintenanceStatus {
        version,
        phase,
        message: String::new(),
        announced_at,
        planned_at,
        window_ends_at,
        deadline: pending.deadline,
        window: pending.window.cloned(),
    };
    // The host forgets the cause of a failure once it is no longer asked for the patch release.
    let failed = announced.filter(|it| it.phase == MaintenancePhase::Failed && phase == it.phase);
    status.message = failed.map_or_else(|| describe(&status, pending), |failed| failed.message.clone());
    Some(status)
}

/// Returns the start and the end of the next period in which the upgrade may begin. If no window opens before the
/// deadline, that period begins halfway to the deadline, so that there is time for batches, and has no end.
fn next_period(
    pending: &PendingPatch<'_>,
    announced_at: Timestamp,
    now: Timestamp,
) -> Option<(Timestamp, Option<Timestamp>)> {
    let halfway = pending
        .deadline
        .map(|deadline| announced_at.plus(deadline.since(announced_at) / 2));
    let after_notice = if is_planted(Bug::NoNotice) {
        announced_at
    } else {
        announced_at.plus(shortened(NOTICE))
    };
    let earliest = halfway
        .map_or(after_notice, |halfway| halfway.min(after_notice))
        .max(now);

    let period = pending.window.and_then(|window| open_period(window, earliest));
    match period.filter(|period| pending.deadline.is_none_or(|deadline| period.start < deadline)) {
        Some(period) => Some((period.start.max(earliest), Some(period.end))),
        None => Some((halfway?.max(now), None)),
    }
}

fn describe(status: &MaintenanceStatus, pending: &PendingPatch<'_>) -> String {
    let version = &status.version;
    let start = status.planned_at;
    let progress = match (status.phase, status.window_ends_at) {
        (MaintenancePhase::Scheduled, Some(end)) => format!("is planned between {start} and {end}"),
        (MaintenancePhase::Scheduled, None) => format!("is planned from {start}"),
        (MaintenancePhase::WaitingForWake, _) => "follows the next wake".to_owned(),
        (MaintenancePhase::Due, _) => "waits for its turn, which needs a healthy control plane".to_owned(),
        (MaintenancePhase::Started, _) if pending.is_asleep => "begins with the next wake".to_owned(),
        (MaintenancePhase::Started, _) => "has begun".to_owned(),
        (MaintenancePhase::Failed, _) => format!(
            "has failed: {}; correct the cause, and try again with `hanse upgrade --kubernetes {version}`",
            pending.error.unwrap_or("it did not complete in time")
        ),
    };

    match status.deadline.filter(|_| status.phase != MaintenancePhase::Started) {
        Some(deadline) => format!("the upgrade to Kubernetes {version} {progress}; its deadline is {deadline}"),
        None => format!("the upgrade to Kubernetes {version} {progress}"),
    }
}

/// Returns the next time at which the maintenance in `status` changes by itself.
pub(super) fn next_change(status: &VciStatus, now: Timestamp) -> Option<Timestamp> {
    let maintenance = status.maintenance.as_ref()?;
    let times = [
        Some(maintenance.planned_at),
        maintenance.window_ends_at,
        maintenance.deadline,
    ];
    times.into_iter().flatten().filter(|time| *time > now).min()
}

/// Returns the event for a new plan or a failure.
pub(super) fn event(before: &VciStatus, now: &VciStatus) -> Option<Notice> {
    let maintenance = now.maintenance.as_ref()?;
    Some(match maintenance.change_from(before.maintenance.as_deref())? {
        MaintenanceChange::Scheduled => Notice::normal("MaintenanceScheduled", &maintenance.message),
        MaintenanceChange::Failed => Notice::warning("MaintenanceFailed", &maintenance.message),
    })
}

#[cfg(test)]
mod tests;
