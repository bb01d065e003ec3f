//! Snapshots and backups, and their restores.

use super::Step;
use crate::fleet::client::{Client, HANSE, collection, instance, text};
use crate::fleet::point_in_time::{self, Outcome};
use crate::fleet::state::{REGIONAL_GROUPS, RestorePoint, fleet, unique_name};
use crate::world::random_millis;
use anyhow::{Context as _, Result, bail, ensure};
use hanse_api::services::history::TimeInterval;
use serde_json::json;
use std::time::Duration;

/// Length from which a history is restored. Only the times before a tenant cluster's first restore are compared.
const MIN_HISTORY: Duration = Duration::from_secs(10);

pub(super) async fn snapshot(step: Step) -> Result<()> {
    let snapshot = json!({ "metadata": { "name": unique_name("snapshot") }, "spec": { "tenant": step.tenant.name } });
    let path = collection(HANSE, step.tenant, "virtualclustersnapshots");
    step.customer().post(&path, &snapshot).await.ok().map(drop)
}

pub(super) async fn restore(step: Step) -> Result<()> {
    let uid = step.uid().await?;
    let path = collection(HANSE, step.tenant, "virtualclustersnapshots");
    let mut snapshots = step.customer().list(&path).await?;
    snapshots.retain(|it| text(it, "/spec/tenantUID") == uid && text(it, "/status/phase") == "Completed");
    let snapshot = snapshots.pop().context("there is no snapshot")?;

    fleet(|fleet| fleet.tenant(&uid).permit_restore());
    let path = format!("{}/restore", instance(step.tenant));
    let request = json!({ "snapshot": snapshot["metadata"]["name"], "skipSafetySnapshot": step.flag() });
    step.customer().post_and_confirm(&path, request).await.ok().map(drop)
}

/// Restores a time that the status lists: either end of an interval, or a time between them.
pub(super) async fn restore_time(step: Step) -> Result<()> {
    let tenant = step.customer().get(&instance(step.tenant)).await?;
    let listed = point_in_time::listed_times(&tenant)?;
    let length = |interval: &TimeInterval| interval.until.since(interval.from);
    let total: Duration = listed.iter().map(length).sum();
    ensure!(total >= MIN_HISTORY, "its history is too short");

    let quarters: [u32; 5] = [0, 1, 2, 3, 4];
    let interval = listed[step.choice / quarters.len() % listed.len()];
    let offset = length(&interval) * step.choose(&quarters) / 4;
    let point = RestorePoint {
        tenant: step.tenant,
        uid: text(&tenant, "/metadata/uid").to_owned(),
        time: interval.from.plus(offset).floor_to_second(),
    };

    // Otherwise most restores would be replaced before they can be checked.
    let is_busy = fleet(|fleet| std::mem::replace(&mut fleet.tenant(&point.uid).awaits_restore, true));
    ensure!(!is_busy, "another restore is being checked");
    let outcome = point_in_time::restore(step.customer(), &point, step.flag()).await;
    fleet(|fleet| fleet.tenant(&point.uid).awaits_restore = false);

    if let Outcome::Refused(message) = outcome? {
        fleet(|fleet| fleet.refused_times.insert(point.uid.clone(), point));
        bail!("its time was refused: {message}");
    }
    Ok(())
}

/// Takes a backup of the tenant cluster, and restores it. One in five files is truncated, and must change nothing.
pub(super) async fn restore_backup(step: Step) -> Result<()> {
    let query = format!("project={}&name={}", step.tenant.project.name, step.tenant.name);
    let mut file = step.operator().download(&format!("/backup?{query}")).await?;
    tokio::time::sleep(random_millis(0..=1000)).await;

    let tenant = step.operator().get(&instance(step.tenant)).await?;
    if step.choose(&[false, false, false, false, true]) {
        file.truncate(file.len() / 2);
    } else {
        fleet(|fleet| fleet.tenant(text(&tenant, "/metadata/uid")).permit_restore());
    }

    // Like the command, it sends the data of a regional group to that region.
    let group = text(&tenant, "/status/store/group");
    let regional = REGIONAL_GROUPS.iter().find(|regional| regional.name == group);
    let operator = Client::operator(regional.map_or(step.server, |regional| regional.voter));
    operator.upload(&format!("/restore?{query}"), file).await.map(drop)
}
