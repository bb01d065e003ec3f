//! Encrypted files in a directory, S3, GCS or Azure, for snapshots and backups
//! (`docs/design/backups.md#storage-and-retention`).
//!
//! - `storage`: [`Storage`] writes, reads and deletes files. `encryption` converts them to and from the age format.
//! - `storages`: [`Storages`] opens the installation's storage, and the buckets of project members.
//! - `backend`: the operations that `directory` and `bucket` implement.
//! - [`backups`]: the catalog of installation backups, which can be read without the store.

mod backend;
pub mod backups;
mod bucket;
mod directory;
mod encryption;
mod error;
mod storage;
mod storages;

pub use bucket::Credentials;
pub use error::StorageError;
pub use hanse_api::services::storage::StoredFile;
pub use storage::{ByteStream, Storage, StorageDeps};
pub use storages::Storages;
