//! An external storage on top of the built-in one, whose files thus stay readable and expire as before.

use crate::backend::{Backend, Chunks, FileSizes, Peer};
use crate::error::StorageError;
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Writes to `external`, and reads, lists and deletes in both.
pub(crate) struct Layers {
    pub(crate) external: Arc<dyn Backend>,
    pub(crate) built_in: Arc<dyn Backend>,
}

/// Returns the outcome of `external`, or else that of `built_in`. If the external storage has failed, the file may be
/// there, so that is the error.
async fn either<T>(
    external: impl Future<Output = Result<T, StorageError>>,
    built_in: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let error = match external.await {
        Ok(found) => return Ok(found),
        Err(error) => error,
    };

    let outcome = built_in.await;
    if error == StorageError::NotFound {
        return outcome;
    }
    outcome.or(Err(error))
}

#[async_trait]
impl Backend for Layers {
    async fn write(&self, path: &str, content: Chunks<'_>) -> Result<(), StorageError> {
        self.external.write(path, content).await
    }

    async fn read(&self, path: &str, sha256: Option<&str>) -> Result<(u64, Chunks<'static>), StorageError> {
        either(self.external.read(path, sha256), self.built_in.read(path, sha256)).await
    }

    async fn size(&self, path: &str, expected: Option<u64>) -> Result<u64, StorageError> {
        either(self.external.size(path, expected), self.built_in.size(path, expected)).await
    }

    async fn holders(&self, path: &str) -> Result<Vec<Peer>, StorageError> {
        either(self.external.holders(path), self.built_in.holders(path)).await
    }

    async fn delete(&self, path: &str) -> Result<(), StorageError> {
        self.built_in.delete(path).await?;
        self.external.delete(path).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let mut names = BTreeSet::from_iter(self.external.list(folder).await?);
        names.extend(self.built_in.list(folder).await?);
        Ok(Vec::from_iter(names))
    }

    async fn walk(&self, folder: &str) -> Result<FileSizes, StorageError> {
        let mut files = self.built_in.walk(folder).await?;
        files.extend(self.external.walk(folder).await?);
        Ok(files)
    }
}
