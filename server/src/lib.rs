//! Assembles a server from the engine, consensus, tunnel, regions and gateway. It also implements what spans them:
//! joining, recovery from data loss, backups and leader placement.
//!
//! - [`config`] defines `server.toml`. [`node`] starts the components in order and shuts them down.
//! - [`events`] handles requests from the tunnel: observations, store calls and enrolment.
//! - `agents` sends the server list to agents, and keeps the authorized agent and server keys up to date.
//! - [`readiness`] decides when a started server may receive traffic. [`status`] reports the live status of all
//!   servers.
//! - [`backup`] takes online backups. [`restore`] creates a data directory from one. [`inbox`] stages uploads for an
//!   online restore.
//! - [`joining`] implements both sides of adding a server. `membership` keeps the Server objects in line with the Raft
//!   membership.
//! - `lost_data` lets a member that lost data rejoin under a new ID. `rejoin` applies that ID to a server's
//!   configuration.
//! - `leadership` moves Raft leaders to their preferred regions.
//! - [`operators`] gives administrators etcd access to tenant stores. `doors` runs etcd listeners as server tasks.
//! - [`store_role`] runs the store alone as an etcd replacement, configured by [`store_config`]. `store_members`
//!   implements its member API, and `socket_file` its Unix sockets.

mod agents;
pub mod backup;
pub mod config;
mod doors;
pub mod error;
pub mod events;
pub mod files;
pub mod inbox;
pub mod joining;
mod leadership;
mod lost_data;
mod membership;
pub mod node;
pub mod operators;
pub mod readiness;
mod rejoin;
pub mod restore;
mod signals;
mod socket_file;
pub mod status;
pub mod store_config;
mod store_members;
pub mod store_role;

pub use config::ServerConfig;
pub use error::ServerError;
pub use hanse_state::backup as backup_file;
pub use node::run;
