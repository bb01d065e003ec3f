//! Tests on [`Installation::shared`], each in its own project. They run at the same time.

pub mod gitops;
pub mod node_pools;
pub mod quotas;
mod restore;
mod rollouts;
mod sleep;
mod templates;
mod undelete;
mod upgrades;

use anyhow::{Context as _, Result};
use hanse_e2e::Installation;
use hanse_e2e::processes::{Process, find_by_cmdline};
use serde_json::Value;

fn status(installation: &Installation, tenant: &str) -> Result<Value> {
    Ok(installation.json(&["get", tenant])?["status"].take())
}

fn uid(installation: &Installation, tenant: &str) -> Result<String> {
    let tenant = installation.json(&["get", tenant])?;
    Ok(tenant["metadata"]["uid"].as_str().context("no UID")?.to_owned())
}

/// Returns the processes of the tenant cluster with this UID, including any that its agent has lost track of.
fn control_plane(uid: &str) -> Vec<(Process, String)> {
    find_by_cmdline(&format!("agent/tenants/{uid}/"))
}
