//! Servers that join, leave, restart and relay, and the tasks of their administrators.

mod admin_tasks;
mod clock_jump;
mod fault_switches;
mod histories;
mod original_server;
mod removed_server;
mod server_discovery;
mod server_readiness;
mod server_rejoin;
mod server_relay;
mod shared_settings;
pub(crate) mod upgrades;
