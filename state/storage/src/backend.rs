//! The operations of a directory or a bucket, on raw bytes and validated paths.

use crate::error::StorageError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

/// Maximum number of files in a folder. Listing a larger folder fails.
pub(crate) const MAX_LISTED_FILES: usize = 10_000;
/// Size of the chunks in which files are read, encrypted and decrypted.
pub(crate) const CHUNK_BYTES: usize = 512 << 10;

/// The content of a file.
pub(crate) type Chunks<'a> = BoxStream<'a, Result<Bytes, StorageError>>;

#[async_trait]
pub(crate) trait Backend: Send + Sync {
    /// Writes a file durably. After an error, or if the future is dropped, no partial file has that path.
    async fn write(&self, path: &str, content: Chunks<'_>) -> Result<(), StorageError>;

    /// Returns the size and the content of a file. The content is never longer than the size.
    async fn read(&self, path: &str) -> Result<(u64, Chunks<'static>), StorageError>;

    /// Returns the size of a file.
    async fn size(&self, path: &str) -> Result<u64, StorageError>;

    /// Deletes a file, if it exists.
    async fn delete(&self, path: &str) -> Result<(), StorageError>;

    /// Returns the names of the files directly in `folder`.
    async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError>;

    /// Returns the ID of a directory, after creating both if necessary. It is empty for a bucket.
    async fn directory_id(&self) -> Result<String, StorageError>;
}

pub(crate) fn too_many_files(folder: &str) -> StorageError {
    StorageError::Invalid(format!(
        "{folder} has more than {MAX_LISTED_FILES} files: use another location"
    ))
}

/// Runs `work` on a thread that may block. It starts at once, and continues if the future is dropped.
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> impl Future<Output = Result<T, StorageError>> {
    let task = hanse_base::simulation::spawn_blocking(work);
    async move { task.await.map_err(StorageError::interrupted)? }
}
