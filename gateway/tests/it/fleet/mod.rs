//! Tests of regions, servers, connected clusters and placement.

pub(crate) mod agents;
pub(crate) mod autonomy;
pub(crate) mod backup;
pub(crate) mod drills;
mod host_loss;
pub(crate) mod placement;
pub(crate) mod revocations;
pub(crate) mod server_watches;
mod standbys;
pub(crate) mod store_groups;
pub(crate) mod survival;
pub(crate) mod tcp_tunnel;
