//! Maintenance windows and the rollouts of patch releases: what the users have asked for, and the checks of it.

use super::client::{Client, HANSE, LOFT, text};
use super::state::{AddedRelease, ControlPlane, Fleet, RELEASES, Window, fleet, wall};
use anyhow::{Result, ensure};
use hanse_api::Timestamp;
use hanse_base::simulation::shortened;
use serde_json::{Value, json};
use std::time::Duration;

/// The period of notice that users are promised, before it is [`shortened`].
const NOTICE: Duration = Duration::from_secs(24 * 3600);
/// The duration of every window, which is the shortest that is allowed.
const WINDOW_MINUTES: i64 = 60;
/// Minimum time between two windows of one holder. Each further window permits more upgrades, and so weakens the check.
const CHANGE_INTERVAL: Duration = Duration::from_secs(30);
/// Time by which an upgrade may be early or late without clock skew. Stored times have whole seconds.
const TOLERANCE: Duration = Duration::from_secs(2);
const MINUTE_MILLIS: i64 = 60_000;
const OPERATOR: Client = Client::operator(0);

/// Returns the path of the catalog.
pub(super) fn catalog() -> String {
    format!("{HANSE}/kubernetesversions")
}

/// Records and returns a daily window for `holder`. It opens `start` minutes after the next full minute.
pub(super) fn new_window(holder: &str, start: i64) -> Result<Value> {
    let now = wall();
    let minute = now.as_millis() / MINUTE_MILLIS + 1 + start;
    let schedule = format!("{} {} * * *", minute % 60, minute / 60 % 24);
    let opens_at = Timestamp::from_millis(minute * MINUTE_MILLIS);
    let closes_at = Timestamp::from_millis((minute + WINDOW_MINUTES) * MINUTE_MILLIS);

    fleet(|fleet| {
        let is_recent = |window: &Window| window.holder == holder && now.since(window.requested_at) < CHANGE_INTERVAL;
        let windows = &mut fleet.maintenance.windows;
        ensure!(!windows.iter().any(is_recent), "its window has just been set");

        let window = json!({ "schedule": schedule, "duration": format!("{WINDOW_MINUTES}m") });
        windows.push(Window {
            holder: holder.to_owned(),
            schedule,
            period: opens_at..closes_at,
            requested_at: now,
        });
        Ok(window)
    })
}

/// Adds the release `name` to the catalog, with a rollout that is paused for the time `pause`.
pub(super) async fn add_release(operator: Client, name: &str, pause: Duration) -> Result<()> {
    let entries = operator.list(&catalog()).await?;
    let is_listed = entries.iter().any(|entry| text(entry, "/metadata/name") == name);
    ensure!(!is_listed, "the catalog has {name}");

    let is_paused = !pause.is_zero();
    let release = AddedRelease {
        added_at: wall(),
        unpaused_at: None,
    };
    fleet(|fleet| {
        let releases = &mut fleet.maintenance.added_releases;
        releases.entry(name.to_owned()).or_insert(release);
    });
    if !is_paused {
        record_unpaused(name);
    }

    // With larger batches, the few tenant clusters of a run would all be in the second one.
    let rollout = json!({ "batchSize": 2, "paused": is_paused });
    let entry = json!({ "metadata": { "name": name }, "spec": { "rollout": rollout } });
    operator.post(&catalog(), &entry).await.ok()?;

    if is_paused {
        tokio::time::sleep(pause).await;
        unpause(operator, name).await?;
    }
    Ok(())
}

fn record_unpaused(name: &str) {
    fleet(|fleet| {
        if let Some(release) = fleet.maintenance.added_releases.get_mut(name) {
            release.unpaused_at.get_or_insert(wall());
        }
    });
}

async fn unpause(operator: Client, name: &str) -> Result<()> {
    record_unpaused(name);
    let path = format!("{}/{name}", catalog());
    let patch = json!({ "spec": { "rollout": { "paused": false } } });
    operator.patch(&path, &patch).await.ok().map(drop)
}

/// Records a violation if a control plane has a patch release that it was not permitted to take. Without a withdrawal,
/// every tenant cluster begins with the first release, and no user asks for another.
pub(super) fn check_upgrades(fleet: &mut Fleet) {
    if !fleet.maintenance.has_withdrawal
        && let Some(details) = unpermitted_upgrade(fleet)
    {
        fleet.violate("unplanned upgrade", details);
    }
}

fn unpermitted_upgrade(fleet: &Fleet) -> Option<String> {
    let mut control_planes = fleet.agents.iter().flat_map(|agent| agent.control_planes.values());
    let found = control_planes.find(|running| running.release() != RELEASES[0] && !has_been_due(fleet, running))?;
    Some(format!(
        "{}/{} runs Kubernetes {}, but no window has been open since its notice ended and its rollout began",
        found.intent.project,
        found.intent.name,
        found.release()
    ))
}

/// Returns true if the upgrade to the release of `running` may have begun by now. The time at which it has reached the
/// host proves nothing, because a fault can delay an intent beyond the end of the window.
fn has_been_due(fleet: &Fleet, running: &ControlPlane) -> bool {
    let requests = &fleet.maintenance;
    let intent = &running.intent;
    let applies = |window: &&Window| window.holder == intent.tenant || window.holder == intent.project;
    let windows = Vec::from_iter(requests.windows.iter().filter(applies));
    let Some(first_window) = windows.first() else {
        return false;
    };
    let Some(release) = requests.added_releases.get(running.release()) else {
        return false;
    };
    let Some(unpaused_at) = release.unpaused_at else {
        return false;
    };

    let announced_at = release.added_at.max(first_window.requested_at);
    let mut earliest = announced_at.plus(shortened(NOTICE));
    // A tenant cluster that sleeps in its window gets its turn at any later time.
    if !requests.projects_with_sleep.contains(intent.project.as_str()) {
        earliest = earliest.max(unpaused_at);
    }

    // One server may announce the upgrade, and another begin it.
    let tolerance = TOLERANCE + fleet.max_clock_skew * 2;
    windows.iter().any(|window| {
        let from = earliest.max(window.requested_at).max(window.period.start);
        let until = wall().min(window.period.end);
        from <= until.plus(tolerance)
    })
}

/// Ends all pauses. Fails if one of `tenants` is awake in an open window, and lacks the newest release of the catalog.
pub(super) async fn finish_rollouts(tenants: &[Value]) -> Result<()> {
    let mut newest = String::new();
    for entry in OPERATOR.list(&catalog()).await? {
        let name = text(&entry, "/metadata/name");
        if entry["spec"]["rollout"]["paused"] == true {
            unpause(OPERATOR, name).await?;
        }
        // The `RELEASES` sort as text.
        newest = newest.max(name.to_owned());
    }

    for tenant in tenants {
        let schedule = schedule_of(tenant).await?;
        let uid = text(tenant, "/metadata/uid");
        let is_behind = fleet(|fleet| {
            let is_open = |window: &Window| window.schedule == schedule && window.period.contains(&wall());
            let mut control_planes = fleet.agents.iter().filter_map(|agent| agent.control_planes.get(uid));
            let is_old = control_planes.any(|running| running.release() < newest.as_str());
            is_old && fleet.maintenance.windows.iter().any(is_open)
        });
        ensure!(
            !is_behind,
            "{}/{} lacks Kubernetes {newest}, and has {}",
            text(tenant, "/metadata/namespace"),
            text(tenant, "/metadata/name"),
            tenant["status"]["maintenance"]
        );
    }
    Ok(())
}

/// Returns the schedule of the window of `tenant`, or else that of its project. It is empty if neither has one.
async fn schedule_of(tenant: &Value) -> Result<String> {
    const SCHEDULE: &str = "/spec/maintenanceWindow/schedule";
    if tenant.pointer(SCHEDULE).is_some() {
        return Ok(text(tenant, SCHEDULE).to_owned());
    }

    let name = text(tenant, "/metadata/namespace").trim_start_matches("p-");
    let project = OPERATOR.get(&format!("{LOFT}/projects/{name}")).await?;
    Ok(text(&project, SCHEDULE).to_owned())
}
