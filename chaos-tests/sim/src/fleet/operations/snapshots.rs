//! Snapshots and backups, and their restores.

use super::Step;
use crate::fleet::client::{Client, HANSE, collection, instance, text};
use crate::fleet::state::{REGIONAL_GROUPS, fleet, unique_name};
use crate::world::random_millis;
use anyhow::{Context as _, Result};
use serde_json::json;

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

    fleet(|fleet| fleet.tenant(&uid).may_lose_data = true);
    let path = format!("{}/restore", instance(step.tenant));
    let mut request = json!({ "snapshot": snapshot["metadata"]["name"], "skipSafetySnapshot": step.flag() });
    let mut response = step.customer().post(&path, &request).await;
    if let Some(code) = response.confirmation_code() {
        request["confirmLoss"] = json!(code);
        response = step.customer().post(&path, &request).await;
    }
    response.ok().map(drop)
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
        fleet(|fleet| fleet.tenant(text(&tenant, "/metadata/uid")).may_lose_data = true);
    }

    // Like the command, it sends the data of a regional group to that region.
    let group = text(&tenant, "/status/store/group");
    let regional = REGIONAL_GROUPS.iter().find(|regional| regional.name == group);
    let operator = Client::operator(regional.map_or(step.server, |regional| regional.voter));
    operator.upload(&format!("/restore?{query}"), file).await.map(drop)
}
