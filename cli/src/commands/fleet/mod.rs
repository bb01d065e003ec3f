//! Commands for the installation: its regions, servers, connected clusters, placement and backups.

pub(crate) mod agent;
#[cfg(feature = "server")]
pub(crate) mod agent_join;
#[cfg(feature = "server")]
pub(crate) mod agent_process;
mod autonomy;
#[cfg(feature = "server")]
pub(crate) mod backup;
#[cfg(feature = "server")]
pub(crate) mod backup_command;
#[cfg(feature = "server")]
mod backup_schedule;
pub(crate) mod cluster;
pub(crate) mod doctor;
#[cfg(feature = "server")]
pub(crate) mod down;
pub(crate) mod drain;
pub(crate) mod drill;
#[cfg(feature = "server")]
mod install;
pub(crate) mod keyring;
#[cfg(feature = "server")]
pub(crate) mod kit;
#[cfg(feature = "server")]
pub(crate) mod load_balancer;
pub(crate) mod placement_policy;
#[cfg(feature = "server")]
pub(crate) mod region;
mod replace;
#[cfg(feature = "server")]
pub(crate) mod restore;
pub(crate) mod server;
pub(crate) mod status;
pub(crate) mod storage;
#[cfg(feature = "server")]
pub(crate) mod store;
pub(crate) mod store_group;
mod store_repair;
pub(crate) mod support_bundle;
#[cfg(feature = "server")]
pub(crate) mod up;
mod write_off;
