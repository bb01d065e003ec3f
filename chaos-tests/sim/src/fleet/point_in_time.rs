//! Restores to a point in time, and their checks (docs/design/backups.md#restoring-to-a-point-in-time).

use super::client::{Client, instance, pods, text};
use super::state::{Fleet, RestorePoint, START, fleet, wall};
use crate::world::step_start;
use anyhow::{Context as _, Result, bail, ensure};
use hanse_api::services::history::{HistoryStatus, TimeInterval};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// The documented precision of a time.
const PRECISION: Duration = Duration::from_secs(5);
/// Time after a heal within which every replica has caught up. Until then, it may date changes too late.
const RECOVERY: Duration = Duration::from_secs(10);
/// Time by which the clocks of the clients and a server may differ without a fault.
const TICK_ERROR: Duration = Duration::from_millis(100);
/// Time after which a user stops waiting. It outlasts the server's wait for the latest changes.
const PATIENCE: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Parts of the messages with which a restore fails because of the history, and not because of a quota or a host.
const REFUSALS: [&str; 3] = [
    "the history does not have",
    "the tenant cluster has no history",
    "cannot read the archived changes",
];

/// How a restore has ended.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The tenant cluster has these pods afterwards.
    Restored(BTreeSet<String>),
    /// Its time is not in the history.
    Refused(String),
}

/// Returns the times that the status of `tenant` lists, oldest first.
pub(super) fn listed_times(tenant: &Value) -> Result<Vec<TimeInterval>> {
    let history: Option<HistoryStatus> = serde_json::from_value(tenant["status"]["history"].clone())?;
    let history = history.unwrap_or_default();

    let until = wall().floor_to_second();
    let open = history.since.map(|from| TimeInterval { from, until });
    Ok(history.intervals.into_iter().chain(open).collect())
}

/// Restores `point`, and checks the pods. An error means that the restore has shown nothing about the history.
pub(super) async fn restore(client: Client, point: &RestorePoint, skips_safety_snapshot: bool) -> Result<Outcome> {
    let requested_at = step_start();
    let earlier_restore = fleet(|fleet| fleet.tenant(&point.uid).permit_restore());

    let request = json!({ "at": point.time, "skipSafetySnapshot": skips_safety_snapshot });
    let path = format!("{}/restore", instance(point.tenant));
    let response = client.post_and_confirm(&path, request).await;
    let message = response.body.to_string();
    if response.is_rejection() && is_refusal(&message) {
        return Ok(Outcome::Refused(message));
    }

    let accepted = response.ok()?;
    let outcome = wait_for_outcome(client, point, text(&accepted, "/id")).await?;
    if let Outcome::Restored(found) = &outcome {
        fleet(|fleet| check_pods(fleet, point, found, requested_at, earlier_restore));
    }
    Ok(outcome)
}

fn is_refusal(message: &str) -> bool {
    REFUSALS.iter().any(|refusal| message.contains(refusal))
}

/// Waits until the restore `id` has ended, and the tenant cluster serves. Fails if another restore follows before.
async fn wait_for_outcome(client: Client, point: &RestorePoint, id: &str) -> Result<Outcome> {
    let deadline = step_start() + PATIENCE;
    let mut found = None;
    while step_start() < deadline {
        // A list of pods counts only if the next status shows that no other restore has begun.
        let listed = found.take();
        let Ok(tenant) = client.get(&instance(point.tenant)).await else {
            let is_gone = fleet(|fleet| fleet.tenant(&point.uid).may_be_deleted);
            ensure!(!is_gone, "it may be deleted");
            sleep(POLL_INTERVAL).await;
            continue;
        };
        ensure!(text(&tenant, "/metadata/uid") == point.uid, "it was replaced");
        ensure!(text(&tenant, "/status/restore/id") == id, "another restore has begun");

        let message = text(&tenant, "/status/restore/message");
        match (text(&tenant, "/status/restore/phase"), listed) {
            ("Failed", _) if is_refusal(message) => return Ok(Outcome::Refused(message.to_owned())),
            ("Failed", _) => bail!("the restore has failed: {message}"),
            ("Completed", Some(names)) => return Ok(Outcome::Restored(names)),
            ("Completed", None) => found = list_pods(client, point).await.ok(),
            _ => {}
        }
        if found.is_none() {
            sleep(POLL_INTERVAL).await;
        }
    }
    bail!("the restore takes too long")
}

async fn list_pods(client: Client, point: &RestorePoint) -> Result<BTreeSet<String>> {
    let path = pods(point.tenant.project.name, point.tenant.name);
    let mut list = Client::operator(client.server).get(&path).await?;
    Ok(serde_json::from_value(list["names"].take())?)
}

/// The pods `found` after a restore are those of one moment, which is not after its time, and before it by no more than
/// the precision, unless a fault has delayed the archive.
fn check_pods(
    fleet: &mut Fleet,
    point: &RestorePoint,
    found: &BTreeSet<String>,
    requested_at: Duration,
    earlier_restore: Option<Duration>,
) {
    let RestorePoint { uid, time, .. } = point;
    let clock_error = fleet.max_clock_skew + TICK_ERROR;
    let earliest = surely_archived(fleet, time.since(START).saturating_sub(clock_error));
    let latest = time.since(START) + clock_error;

    // The timeline does not know what a restore or the loss of a region has undone.
    let follows_restore = earlier_restore.is_some_and(|earlier| earlier <= latest);
    if follows_restore || fleet.may_have_lost_region(uid) || fleet.tenant(uid).may_be_deleted {
        return;
    }

    let times = earliest..=latest;
    if fleet.tenant(uid).timeline.explains(found, &times, requested_at) {
        tracing::info!("the {} restored pods are those of a time in {times:.1?}", found.len());
    } else {
        let details = format!("{uid} has the pods {found:?} for {time}, and had others throughout {times:.1?}");
        fleet.violate("wrong restore", details);
    }
}

/// Returns the time before which all acknowledged changes are dated no later than `time`.
fn surely_archived(fleet: &Fleet, time: Duration) -> Duration {
    let candidates = fleet.calm_periods.iter().filter_map(|(start, end)| {
        let acknowledged = time.min(*end).saturating_sub(PRECISION);
        (acknowledged >= *start + RECOVERY).then_some(acknowledged)
    });
    candidates.max().unwrap_or_default()
}

/// Fails if a time that was refused is still listed, and is refused again. A status may lag, but not for good.
pub(super) async fn retry_refused(point: &RestorePoint) -> Result<()> {
    if fleet(|fleet| fleet.tenant(&point.uid).may_be_deleted) {
        return Ok(());
    }

    let operator = Client::operator(0);
    let tenant = operator.get(&instance(point.tenant)).await?;
    let listed = listed_times(&tenant).context("decode its history")?;
    if !listed.iter().any(|interval| interval.contains(point.time)) {
        return Ok(());
    }

    match restore(operator, point, true).await {
        Ok(Outcome::Refused(message)) => bail!("{} lists {}, but: {message}", point.tenant, point.time),
        Ok(Outcome::Restored(_)) => {}
        Err(error) => tracing::info!("the history is not at fault: {error:#}"),
    }
    Ok(())
}
