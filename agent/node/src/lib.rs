//! `hanse node`: joins a machine to a tenant cluster, and connects its kubelet through the tunnel.
//!
//! - [`join()`] exchanges a token for a certificate, and sets the machine up. [`start`] starts the services, and
//!   [`finish`] waits for the kubelet.
//! - `install`, `containerd`: the programs, the kernel's settings and the configuration of containerd.
//! - [`run()`] is the long-running process. It never sees the join token.
//! - `kubelet`, `systemd`: render the kubelet's files and the units. `supervise` runs the kubelet without systemd.
//! - `kubelet_keys`: gives the kubelet new certificates when the CA of its tenant cluster is replaced.
//! - `state`, `error`: the data directory and the error type.

mod containerd;
mod error;
mod install;
mod join;
mod kubelet;
mod kubelet_keys;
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
pub use start::{finish, start};
pub use state::DEFAULT_DATA_DIR;
pub use supervise::run_command;
pub use systemd::is_available as has_systemd;
