//! Backups of the installation, and their restore.

pub mod online;
pub mod restore;
pub(crate) mod restore_secrets;
pub mod restore_staging;
pub(crate) mod scheduled;
pub mod storage;
