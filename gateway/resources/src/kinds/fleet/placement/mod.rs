//! Where tenant clusters run. The decisions are those of [`hanse_api::fleet::placement`], which the controllers make
//! too.
//!
//! - `policy`: the PlacementPolicy kind, and the admission of the field that selects one.
//! - `moves`: the `move` subresource of a tenant cluster.
//! - `standby`: the admission of a tenant cluster that asks for a standby.
//! - `stores`: the store group that a tenant cluster requests or moves to.
//! - `drain`: the admission of a region's drain, and its `drainplan` subresource.
//! - `survival`: what tenant clusters survive, and the confirmation of changes that lower it.
//! - `inventory`: the connected clusters and their load.

pub(crate) mod drain;
mod inventory;
pub(crate) mod moves;
pub(crate) mod policy;
pub(crate) mod standby;
pub(crate) mod stores;
pub(crate) mod survival;

use serde_json::Value;

/// Returns the current host of a tenant cluster in JSON form, like
/// [`hanse_api::tenants::virtual_cluster_instance::host`].
pub(crate) fn host_of(tenant: &Value) -> &str {
    let current = tenant["status"]["placement"]["cluster"].as_str();
    let first = tenant["spec"]["clusterRef"]["cluster"].as_str();
    current.filter(|name| !name.is_empty()).or(first).unwrap_or_default()
}

/// Returns the standby or the leaving host of a tenant cluster in JSON form, like [`hanse_api::fleet::Routes::second`].
pub(crate) fn second_host_of(tenant: &Value) -> Option<&str> {
    let placement = &tenant["status"]["placement"];
    let standby = placement["standby"]["cluster"].as_str();
    standby.or(placement["leavingCluster"].as_str())
}
