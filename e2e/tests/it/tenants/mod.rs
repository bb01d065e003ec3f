//! Tests of the life of tenant clusters.

mod config;
mod host_names;
pub(crate) mod isolation;
mod issuer;
pub(crate) mod rollouts;
pub(crate) mod sleep;
pub(crate) mod templates;
pub(crate) mod undelete;
pub(crate) mod upgrades;

use anyhow::{Context as _, Result};
use hanse_e2e::Installation;
use hanse_e2e::processes::{Process, find_by_cmdline};
use serde_json::Value;

pub fn status(installation: &Installation, tenant: &str) -> Result<Value> {
    Ok(installation.json(&["get", tenant])?["status"].take())
}

pub fn uid(installation: &Installation, tenant: &str) -> Result<String> {
    let tenant = installation.json(&["get", tenant])?;
    Ok(tenant["metadata"]["uid"].as_str().context("no UID")?.to_owned())
}

/// Returns the processes of the tenant cluster with this UID, including any that its agent has lost track of.
pub fn control_plane(uid: &str) -> Vec<(Process, String)> {
    find_by_cmdline(&format!("agent/tenants/{uid}/"))
}
