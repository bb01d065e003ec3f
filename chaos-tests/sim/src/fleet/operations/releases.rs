//! Patch releases and maintenance windows.

use super::Step;
use super::projects::patch_project;
use super::tenants::patch_tenant;
use crate::fleet::client::{instance, text};
use crate::fleet::maintenance::{self, catalog};
use crate::fleet::state::{RELEASES, fleet, wall};
use anyhow::{Context as _, Result};
use serde_json::json;
use std::time::Duration;

/// Returns the release that the tenant cluster runs, and the next one.
async fn release_and_successor(step: Step) -> Result<(&'static str, &'static str)> {
    let tenant = step.operator().get(&instance(step.tenant)).await?;
    let running = text(&tenant, "/status/kubernetesVersion").trim_start_matches('v');
    let releases = RELEASES.windows(2).find(|pair| pair[0] == running);
    let releases = releases.context("it runs no release that has a successor")?;
    Ok((releases[0], releases[1]))
}

/// Gives the tenant cluster or its project a maintenance window.
pub(super) async fn set_window(step: Step) -> Result<()> {
    // It is open, opens within a minute, closes within a minute, or stays closed.
    let start = step.choose(&[-30, -30, 0, -60, 120]);
    if step.flag() {
        let window = maintenance::new_window(step.tenant.project.name, start)?;
        return patch_project(step, json!({ "maintenanceWindow": window })).await;
    }

    let uid = step.uid().await?;
    let window = maintenance::new_window(&uid, start)?;
    let patch = json!({ "metadata": { "uid": uid }, "spec": { "maintenanceWindow": window } });
    patch_tenant(step, patch).await
}

/// Adds the tenant cluster's next patch release to the catalog. Some rollouts are paused until after the notice.
pub(super) async fn add_release(step: Step) -> Result<()> {
    let (_running, successor) = release_and_successor(step).await?;
    let pause = Duration::from_secs(step.choose(&[0, 0, 0, 30, 60]));
    maintenance::add_release(step.operator(), successor, pause).await
}

/// Withdraws the release that the tenant cluster runs, once the next patch release is in the catalog.
pub(super) async fn withdraw_release(step: Step) -> Result<()> {
    let (running, successor) = release_and_successor(step).await?;
    fleet(|fleet| fleet.maintenance.has_withdrawal = true);

    let catalog = catalog();
    for name in [running, successor] {
        let entry = json!({ "metadata": { "name": name }, "spec": {} });
        let response = step.operator().post(&catalog, &entry).await;
        if response.body["reason"] != "AlreadyExists" {
            response.ok()?;
        }
    }

    // Without a maintenance window, the batches begin halfway to the deadline.
    let deadline = wall().plus(Duration::from_secs(step.choose(&[0, 20, 60])));
    let patch = json!({ "spec": { "withdrawal": { "reason": "vulnerable", "deadline": deadline } } });
    let path = format!("{catalog}/{running}");
    step.operator().patch(&path, &patch).await.ok()?;

    fleet(|fleet| fleet.withdrawn.insert(running));
    Ok(())
}
