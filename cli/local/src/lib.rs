//! The local installation that `hanse up` creates: its files and its processes.
//!
//! - [`layout`]: paths and addresses.
//! - [`installation`]: the installation on disk, and its lock.
//! - [`generate`]: keys and configuration files.
//! - [`preflight`], [`ports`]: checks of the machine before anything starts.
//! - [`service`]: starting, identifying and stopping one process.
//! - [`cleanup`]: stopping tenant processes and removing files.
//! - [`real_nodes`]: starting and stopping the nodes that run on this machine.
//! - [`allow_outbound`], [`exec_on_host`], [`required_isolation`]: what `hanse up` changes in the configuration files.
//! - [`load_balancer`]: the TCP load balancer in front of the gateways.
//! - [`config_reference`]: the generated tables of the configuration reference.
//! - [`error`], [`files`], [`url`]: errors with hints, and the helpers that return them. All commands use these.

#[cfg(feature = "server")]
pub mod allow_outbound;
#[cfg(feature = "server")]
pub mod cleanup;
#[cfg(feature = "server")]
pub mod config_reference;
pub mod error;
#[cfg(feature = "server")]
pub mod exec_on_host;
pub mod files;
#[cfg(feature = "server")]
pub mod generate;
#[cfg(feature = "server")]
pub mod installation;
#[cfg(feature = "server")]
pub mod layout;
#[cfg(feature = "server")]
pub mod load_balancer;
#[cfg(feature = "server")]
pub mod ports;
#[cfg(feature = "server")]
pub mod preflight;
#[cfg(feature = "server")]
pub mod real_nodes;
#[cfg(feature = "server")]
pub mod required_isolation;
#[cfg(feature = "server")]
pub mod service;
pub mod url;
