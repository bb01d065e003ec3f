//! Backups of the installation, and their restore.
//!
//! - [`online`] takes a backup. [`restore`] creates a data directory from one.
//! - `forward` fetches a backup from another server. `ownership` gives each restored key space one owner.
//! - [`restore_staging`] stages uploads for an online restore, and `restore_secrets` encrypts their Secrets with the
//!   current key.
//! - [`storage`] opens the directory or bucket for snapshots, to which `scheduled` also writes backups.
//! - `closed` finds the tenant clusters whose key spaces are closed until they are restored, and `missing_data`
//!   reports them.

mod closed;
mod forward;
pub(crate) mod missing_data;
pub mod online;
pub(crate) mod ownership;
pub mod restore;
mod restore_epoch;
pub(crate) mod restore_secrets;
pub mod restore_staging;
pub(crate) mod scheduled;
pub mod storage;
