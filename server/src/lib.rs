//! Assembles a server from the engine, consensus, tunnel, regions and gateway. It also implements what spans them:
//! joining, recovery from data loss, backups and leader placement.
//!
//! - [`config`] defines `server.toml`. `startup` starts the components in order and shuts them down.
//!   [`simulated`] starts them for the deterministic simulation.
//! - [`membership`] founds, joins and recovers the Raft groups, and places their leaders.
//! - [`keys`] loads and rotates certificates and keys.
//! - [`relay`] serves the calls of agents and nodes, and relays them between servers.
//! - `stores` takes each call for a tenant's data to the store group that has it.
//! - `regional` runs the registries of regional store groups.
//! - `revocations` asks other servers whether a revocation has reached them, or to end their region's autonomy.
//! - [`backup`] takes and restores backups. `compaction` removes old revisions of every group.
//! - [`kit`] exports the keys and settings that a restore needs.
//! - [`readiness`] decides when a started server may receive traffic.
//! - [`status`], [`diagnostics`] and `metrics` report to `hanse status`, `hanse doctor` and Prometheus.
//! - `top` fetches the load on tenant clusters from the other servers.
//! - `ping` tells other servers when they need this one's full status.
//! - `drill` isolates a region for a drill, and measures what the other regions serve meanwhile.
//! - `api_server`, `argocd`, `secret_sources` and `snapshots` connect controllers to the gateway, the tunnel and the
//!   storage.
//! - `gateway_settings` configures the gateway. `outbound` lists the addresses that members' URLs must not reach.
//! - `changes` wakes a task when the objects that it reads change.
//! - [`admin_etcd`] gives administrators etcd access to tenant stores. `etcd_listener` runs etcd listeners as tasks.
//! - [`standalone`] is `hanse store`: the store alone, as a replacement for etcd.
//! - [`error`], [`files`] and `signals` hold the error type, file access and signal handling.

pub mod admin_etcd;
mod api_server;
mod argocd;
pub mod backup;
mod changes;
mod compaction;
pub mod config;
pub mod diagnostics;
mod drill;
pub mod error;
mod etcd_listener;
pub mod files;
mod gateway_settings;
pub mod keys;
pub mod kit;
pub mod membership;
mod metrics;
mod namespace_reads;
mod outbound;
mod ping;
pub mod readiness;
mod regional;
pub mod relay;
mod revocations;
mod secret_sources;
mod signals;
mod snapshots;
pub mod standalone;
mod startup;
pub mod status;
mod stores;
mod top;

pub use config::ServerConfig;
pub use error::ServerError;
pub use hanse_state::backup as backup_file;
pub use startup::{WrapStore, run, simulated};

/// Version of the binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
