//! Finds the storage of a snapshot, and reads and deletes its file.

use crate::error::SnapshotError;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_api::status::ApiResult;
use hanse_state::StoreError;
use hanse_state::objects::ObjectError;
use hanse_storage::paths::snapshot_folder;
use hanse_storage::{ByteStream, Storage, Storages};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What snapshots read through other parts of the server.
#[async_trait]
pub trait Sources: Send + Sync + 'static {
    /// Streams a backup of a tenant's key space, which has every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Returns an error without a quorum, and if the key space is dropped or being restored.
    async fn backup(&self, tenant: &str) -> Result<ByteStream, StoreError>;

    /// Returns the values of a ProjectSecret, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns a message if the secret cannot be read.
    async fn project_secret(&self, namespace: &str, name: &str) -> ApiResult<Option<BTreeMap<String, String>>>;

    /// Returns true if the store's contents at `time` may need an encryption key that has been deleted.
    ///
    /// # Errors
    ///
    /// Returns an error if the local replica cannot be read.
    async fn needs_deleted_key(&self, time: Timestamp) -> Result<bool, ObjectError>;
}

/// Access to the files of snapshots.
#[derive(Clone)]
pub struct Files {
    /// Region of this server.
    pub region: String,
    /// The installation's storage, and the clients for the buckets of projects.
    pub storages: Storages,
    /// Provides the data of tenants and the credentials of buckets.
    pub sources: Arc<dyn Sources>,
}

/// Returns the folder of a snapshot. Each attempt writes its own file there, so that a server that has lost its lease
/// cannot overwrite the file of its successor.
pub(crate) fn folder(snapshot: &Snapshot) -> String {
    snapshot_folder(snapshot.namespace(), &snapshot.metadata.uid)
}

impl Files {
    /// Returns the storage that holds the file of a snapshot.
    pub(crate) async fn storage(&self, snapshot: &Snapshot) -> Result<Storage, SnapshotError> {
        let Some(bucket) = &snapshot.status.bucket else {
            return Ok(match snapshot.status.region.as_str() {
                "" => self.storages.default_storage()?,
                region => self.storages.regional_storage(region)?,
            });
        };

        let namespace = snapshot.metadata.namespace.as_deref().unwrap_or_default();
        let secret = self.sources.project_secret(namespace, &bucket.secret_name).await;
        let secret = secret.map_err(|status| SnapshotError::SecretUnreadable(status.message))?;
        let secret = secret.ok_or_else(|| SnapshotError::SecretMissing(bucket.secret_name.clone()))?;
        Ok(self.storages.for_project(&bucket.url, &secret)?)
    }

    /// Streams the decrypted contents of a snapshot. If the file is damaged, the stream ends with an error.
    ///
    /// # Errors
    ///
    /// Returns an error if the snapshot has no file, or if the file cannot be opened.
    pub async fn read(&self, snapshot: &Snapshot) -> Result<ByteStream, SnapshotError> {
        let file = snapshot.status.file.as_ref().ok_or(SnapshotError::NoFile)?;
        Ok(self.storage(snapshot).await?.get(file).await?)
    }

    /// Deletes the file of a snapshot, its changes, and whatever its other attempts have left.
    pub(crate) async fn delete(&self, snapshot: &Snapshot) -> Result<(), SnapshotError> {
        let status = &snapshot.status;
        let storage = self.storage(snapshot).await?;
        if let Some(file) = &status.file {
            storage.delete(file).await?;
        }
        if status.changes.is_some() || status.attempts > u32::from(status.file.is_some()) {
            storage.delete_folder(&folder(snapshot), None).await?;
        }
        Ok(())
    }
}
