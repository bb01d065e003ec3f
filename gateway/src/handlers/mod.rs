//! Handlers of the endpoints that the gateway serves itself.
//!
//! - `ops`: health probes, version and metrics.
//! - `management`: the mount point of the management API.
//! - `backup`, `restore`: store backups and tenant restores, for administrators.
//! - `ui`: the web UI.

pub(crate) mod backup;
pub(crate) mod management;
pub(crate) mod ops;
pub(crate) mod restore;
pub(crate) mod ui;
