//! The operations of a directory, a bucket or the built-in storage, on raw bytes and validated paths.

use crate::error::StorageError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use hanse_api::services::storage::is_valid_path;
use std::collections::BTreeMap;

/// Maximum number of files in a folder. Listing a larger folder fails.
pub(crate) const MAX_LISTED_FILES: usize = 10_000;
/// Maximum number of files below a folder, at any depth. Walking a larger folder fails.
pub(crate) const MAX_WALKED_FILES: usize = 1_000_000;
/// Size of the chunks in which files are read, encrypted and decrypted.
pub(crate) const CHUNK_BYTES: usize = 512 << 10;

/// The content of a file.
pub type Chunks<'a> = BoxStream<'a, Result<Bytes, StorageError>>;
/// The sizes of files, by path.
pub type FileSizes = BTreeMap<String, u64>;

/// A server that can have files of the built-in storage.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
}

#[async_trait]
pub(crate) trait Backend: Send + Sync {
    /// Writes a file durably. After an error, or if the future is dropped, no partial file has that path.
    async fn write(&self, path: &str, content: Chunks<'_>) -> Result<(), StorageError>;

    /// Returns the size and the content of a file. The content is never longer than the size. Of several copies, it is
    /// one with the checksum `sha256`.
    async fn read(&self, path: &str, sha256: Option<&str>) -> Result<(u64, Chunks<'static>), StorageError>;

    /// Returns the size of a file. It is the `expected` one if any copy has that.
    async fn size(&self, path: &str, expected: Option<u64>) -> Result<u64, StorageError>;

    /// Returns the responding servers that have a file, or none if the file is in an external storage.
    async fn holders(&self, path: &str) -> Result<Vec<Peer>, StorageError> {
        self.size(path, None).await?;
        Ok(Vec::new())
    }

    /// Deletes a file, if it exists.
    async fn delete(&self, path: &str) -> Result<(), StorageError>;

    /// Returns the names of the files directly in `folder`.
    async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError>;

    /// Returns the files below `folder`, at any depth.
    async fn walk(&self, folder: &str) -> Result<FileSizes, StorageError>;

    /// Returns the bytes that a series of backups may keep, whose files have the paths `series`. It is `None` if the
    /// series is empty, or if new files go to an external storage.
    async fn share(&self, _series: &[String]) -> Result<Option<u64>, StorageError> {
        Ok(None)
    }

    /// Returns the ID of a directory, after creating both if necessary. It is empty for any other storage.
    async fn directory_id(&self) -> Result<String, StorageError> {
        Ok(String::new())
    }
}

/// Returns `path` if it stays within a storage.
pub(crate) fn checked(path: &str) -> Result<&str, StorageError> {
    let invalid = || StorageError::Invalid(format!("{path:?} is not a valid file path"));
    is_valid_path(path).then_some(path).ok_or_else(invalid)
}

pub(crate) fn too_many_files(folder: &str, max: usize) -> StorageError {
    StorageError::Invalid(format!("{folder} has more than {max} files: use another location"))
}

/// Runs `work` on a thread that may block. It starts at once, and continues if the future is dropped.
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> impl Future<Output = Result<T, StorageError>> {
    let task = hanse_base::simulation::spawn_blocking(work);
    async move { task.await.map_err(StorageError::interrupted)? }
}
