//! Backups of the installation, and their restore.
//!
//! - [`online`] takes a backup. [`restore`] creates the first server of a lost installation from one.
//! - `forward` fetches a backup from another server. `ownership` gives each restored key space one owner.
//! - [`storage`] opens and maintains the storages for snapshots, to which `scheduled` also writes backups.
//!   `residency` tells both which data is bound to regions.
//! - `closed` finds the tenant clusters whose key spaces are closed until they are restored, and `missing_data`
//!   reports them. `refill` restores them from a scheduled backup, after the repair of their group.

mod closed;
mod forward;
pub(crate) mod missing_data;
pub mod online;
pub(crate) mod ownership;
pub(crate) mod refill;
mod residency;
pub mod restore;
pub(crate) mod scheduled;
pub mod storage;
