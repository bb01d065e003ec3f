//! Connects the controllers of snapshots to this server's store, storage and secrets.

use crate::backup::online::LiveBackups;
use crate::backup::storage::ServerStorage;
use crate::keys::keyring::SharedKeyring;
use crate::keys::resealing::Record;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::PROJECT_SECRETS;
use hanse_api::status::ApiResult;
use hanse_gateway::{BackupScope, Gateway};
use hanse_snapshots::{Files, MAX_CONCURRENT_SNAPSHOTS, Sources};
use hanse_state::StoreError;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::ByteStream;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Returns the controllers' access to the files of snapshots.
pub(crate) fn files(
    backups: &Arc<LiveBackups>,
    storage: &ServerStorage,
    gateway: &Gateway,
    objects: &Objects,
    keyring: &SharedKeyring,
    region: &str,
) -> Files {
    let sources = LocalSources {
        backups: Arc::clone(backups),
        // The thread of a cancelled snapshot may still be running when the next one starts.
        permits: Arc::new(Semaphore::new(2 * MAX_CONCURRENT_SNAPSHOTS)),
        gateway: gateway.clone(),
        objects: objects.clone(),
        keyring: keyring.clone(),
    };
    Files {
        region: region.to_owned(),
        storages: storage.storages.clone(),
        sources: Arc::new(sources),
    }
}

struct LocalSources {
    backups: Arc<LiveBackups>,
    /// Separate from the permits of backups, so that projects cannot keep administrators from taking one.
    permits: Arc<Semaphore>,
    gateway: Gateway,
    objects: Objects,
    keyring: SharedKeyring,
}

#[async_trait]
impl Sources for LocalSources {
    async fn backup(&self, tenant: &str) -> Result<ByteStream, StoreError> {
        self.backups
            .stream(BackupScope::Tenant(tenant.to_owned()), &self.permits)
            .await
    }

    async fn project_secret(&self, namespace: &str, name: &str) -> ApiResult<Option<BTreeMap<String, String>>> {
        self.gateway.read_secret(&PROJECT_SECRETS, namespace, name, false).await
    }

    async fn needs_deleted_key(&self, time: Timestamp) -> Result<bool, ObjectError> {
        let record = Record::read_local(&self.objects).await?;
        Ok(record.needs_deleted_key(&self.keyring.current(), time))
    }
}
