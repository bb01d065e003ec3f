//! Commands for the installation: its regions, servers, connected clusters, placement and backups.

pub(crate) mod agent;
pub(crate) mod agent_join;
pub(crate) mod backup;
pub(crate) mod backup_command;
pub(crate) mod cluster;
pub(crate) mod doctor;
pub(crate) mod down;
pub(crate) mod drain;
pub(crate) mod drill;
pub(crate) mod keyring;
pub(crate) mod load_balancer;
pub(crate) mod placement_policy;
pub(crate) mod region;
pub(crate) mod restore;
pub(crate) mod server;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod support_bundle;
pub(crate) mod up;
