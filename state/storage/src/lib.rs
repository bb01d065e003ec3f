//! Encrypted files on the servers, or in a directory, S3, GCS or Azure, for snapshots and backups
//! (`docs/design/backups.md#storage-and-retention`).
//!
//! - `storage`: [`Storage`] writes, reads and deletes files. `encryption` converts them to and from the age format.
//! - `storages`: [`Storages`] opens the storages of the installation and its regions, and the buckets of projects.
//! - `backend`: the operations that `directory`, `bucket` and [`built_in`] implement. `layers` combines two of them.
//! - [`paths`]: where snapshots and backups are within a storage.
//! - [`backups`]: the catalog of installation backups, which can be read without the store.

mod backend;
pub mod backups;
mod bucket;
pub mod built_in;
mod directory;
mod encryption;
mod error;
mod layers;
pub mod paths;
mod storage;
mod storages;

pub use backend::{Chunks, FileSizes, Peer};
pub use bucket::Credentials;
pub use error::StorageError;
pub use hanse_api::services::storage::StoredFile;
pub use storage::{ByteStream, Storage, StorageDeps};
pub use storages::Storages;
