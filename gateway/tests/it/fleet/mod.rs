//! Regions, servers and connected clusters, and the placement of tenants on them.

pub(crate) mod agents;
pub(crate) mod backup;
pub(crate) mod drills;
pub(crate) mod placement;
pub(crate) mod server_watches;
pub(crate) mod tcp_tunnel;
