//! `hanse node`: joins a machine to a tenant cluster, and connects its kubelet through the tunnel.
//!
//! - [`join()`] exchanges a token for a certificate, and writes the kubelet's files. [`start`] starts the services.
//! - [`run()`] is the long-running process. It never sees the join token.
//! - `kubelet`, `systemd`: render the kubelet's files and the units. `supervise` runs the kubelet without systemd.
//! - `state`, `error`: the data directory and the error type.

mod error;
mod join;
mod kubelet;
mod run;
mod start;
mod state;
mod supervise;
mod systemd;
#[cfg(test)]
mod tests;

pub use error::NodeError;
pub use hanse_tunnel::TunnelDeps;
pub use join::{JoinOptions, join};
pub use run::{RunOptions, run};
pub use start::start;
pub use state::DEFAULT_DATA_DIR;
pub use systemd::is_available as has_systemd;
