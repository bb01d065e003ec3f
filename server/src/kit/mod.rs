//! The recovery kit: everything but the backups that the restore of a lost installation needs
//! (`docs/design/backups.md#the-recovery-kit`).
//!
//! - `contents` has the [`Kit`], and its encrypted file.
//! - `export` collects it on a server's machine. Its keys come from that server's files, and never cross the network.
//! - `service` is the running server's part: it supplies the storages, and keeps the record of the latest export.

mod contents;
mod export;
mod service;

pub use contents::Kit;
pub use export::Exporter;
pub(crate) use service::KitService;
