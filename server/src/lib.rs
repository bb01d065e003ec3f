//! Assembles a server from the engine, consensus, tunnel, regions and gateway. It also implements what spans them:
//! joining, recovery from data loss, backups and leader placement.
//!
//! - [`config`] defines `server.toml`. `startup` starts the components in order and shuts them down.
//! - [`tunnel_handlers`] handles requests from agents and new servers: observations, store calls and enrolment.
//!   `agent_budget` limits what one agent's calls may hold.
//! - `node_calls` serves the calls in which agents report and follow the nodes of their tenant clusters.
//! - `node_relay` enrols real nodes, and relays between them and the agents that host their tenant clusters.
//! - `peer_relay` connects this server to the others, to reach the agents and nodes that only they hold.
//! - `outbound` lists the addresses that URLs from project members must not reach.
//! - `metrics` exports the state of Raft and of the tunnel, and opens the endpoint for Prometheus.
//! - `compaction` removes old revisions of both groups.
//! - `agent_sync` sends the server list to agents, and keeps the authorized agent and server keys up to date.
//! - `changes` wakes a task when the objects that it reads change. `gateway_settings` configures the gateway.
//! - `member_keys` decides which keys the Raft port accepts. `certificates` exports when certificates expire.
//! - `secrets` loads certificates and keys. [`keyring`] holds those that all servers share, and `key_rotation` changes
//!   them. [`public_certificate`] reloads the certificate that browsers see.
//! - `shared_settings` defines the settings that all servers must share, and reports differences.
//! - [`readiness`] decides when a started server may receive traffic. [`status`] reports the live status of all
//!   servers.
//! - [`backup`] takes online backups. [`restore`] creates a data directory from one. [`restore_staging`] stages uploads
//!   for an online restore, and `restore_secrets` encrypts their Secrets with the current key.
//! - [`storage`] opens the directory or bucket for snapshots, to which `scheduled_backups` also writes.
//! - `snapshots` connects the controllers of tenant snapshots to the store and the storage.
//! - [`founding`] lets the first server bootstrap the cluster exactly once. `systemd` reports that a server is ready.
//! - [`join`] implements both sides of adding a server. `membership` keeps the Server objects in line with the Raft
//!   membership.
//! - `recovery` lets a member that lost data rejoin under a new ID.
//! - [`majority_loss`] makes one survivor the only member. [`diagnostics`] collects the facts for `hanse doctor`.
//! - `leader_placement` moves Raft leaders to their preferred regions, and out of drained ones.
//! - `drill` isolates a region for a drill, and measures what the other regions serve meanwhile.
//! - `api_server` connects the garbage collector and the node providers to the gateway.
//! - `argocd` connects the Argo CD controller to the gateway and the tunnel.
//! - [`admin_etcd`] gives administrators etcd access to tenant stores. `etcd_listener` runs etcd listeners as tasks.
//! - [`standalone`] is `hanse store`: the store alone, as a replacement for etcd.
//! - [`error`], [`files`] and `signals` hold the error type, access to keys and the data directory, and signal
//!   handling.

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
pub mod membership;
mod metrics;
mod outbound;
pub mod readiness;
pub mod relay;
mod signals;
mod snapshots;
pub mod standalone;
mod startup;
pub mod status;
mod systemd;

pub use config::ServerConfig;
pub use error::ServerError;
pub use hanse_state::backup as backup_file;
pub use startup::run;

/// Version of the binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
