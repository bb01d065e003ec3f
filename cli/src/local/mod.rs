//! The local installation: its files, its processes, and how they start and stop.
//!
//! `layout` defines paths and addresses, `generate` creates keys and configuration files, `process` identifies
//! processes safely, and `service` starts and stops one process. `up`, `down` and `region` implement the commands.

pub(crate) mod checks;
pub(crate) mod down;
pub(crate) mod generate;
pub(crate) mod installation;
pub(crate) mod layout;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod region;
pub(crate) mod service;
pub(crate) mod tenants;
pub(crate) mod tools;
pub(crate) mod up;
