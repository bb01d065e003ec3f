//! The local installation that `hanse up` creates: its files and its processes.
//!
//! - [`layout`]: paths and addresses.
//! - [`installation`]: the installation on disk, and its lock.
//! - [`generate`]: keys and configuration files.
//! - [`preflight`], [`ports`], [`tools`]: checks of the machine before anything starts.
//! - [`service`], [`process`]: starting, identifying and stopping one process.
//! - [`cleanup`]: stopping tenant processes and removing files.

pub(crate) mod cleanup;
pub(crate) mod generate;
pub(crate) mod installation;
pub(crate) mod layout;
pub(crate) mod ports;
pub(crate) mod preflight;
pub(crate) mod process;
pub(crate) mod service;
pub(crate) mod tools;
