//! Regions, servers and connected clusters, and the placement of tenants on them.

pub(crate) mod backup_schedule;
pub(crate) mod cluster;
pub(crate) mod drill;
pub(crate) mod installation;
pub(crate) mod placement;
pub(crate) mod region;
pub(crate) mod replacement;
pub(crate) mod residency;
pub(crate) mod server;
pub(crate) mod store_group;
pub(crate) mod store_repair;
pub(crate) mod write_off;
