//! Reads the scheduled backups of a regional store group, and restores its tenant clusters from them after a repair.
//!
//! Each tenant cluster is imported as if an administrator had uploaded the file. The closed key spaces are the only
//! record of progress, so the next leader of the group continues where the previous one has stopped.

use super::closed;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::repair_choice::{MAX_OFFERED_BACKUPS, OfferedBackup};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::BoxError;
use hanse_consensus::{GroupId, Node};
use hanse_snapshots::Importer;
use hanse_state::objects::{ObjectError, Stored};
use hanse_storage::backups::{self, Catalog};
use hanse_storage::{Storage, StorageError, Storages};
use std::collections::BTreeMap;

/// Number of tenant clusters that are imported at once. Each import reads the whole file.
const CONCURRENT_IMPORTS: usize = 4;
/// Number of imports of one tenant cluster after which a leader gives up.
const MAX_ATTEMPTS: u32 = 3;

/// This server's access to the backups of regional store groups.
pub(crate) struct GroupBackups {
    pub(crate) storages: Storages,
    pub(crate) importer: Importer,
    pub(crate) node: Node,
}

impl GroupBackups {
    fn storage(&self, name: &str, region: &str) -> Result<Storage, StorageError> {
        Ok(self.storages.regional_storage(region)?.for_store_group(name))
    }

    async fn catalog(&self, name: &str, region: &str) -> Result<Catalog, StorageError> {
        let storage = self.storage(name, region)?;
        Box::pin(Catalog::read(&storage)).await
    }

    /// Returns the newest complete backups of the group `name`, which is in `region`.
    pub(crate) async fn newest(&self, name: &str, region: &str) -> Result<Vec<OfferedBackup>, StorageError> {
        let catalog = self.catalog(name, region).await?;
        let complete = catalog.backups().into_iter().rev().filter(backups::Backup::is_complete);
        let offered = complete.map(|backup| OfferedBackup {
            revision: catalog.revision_of(&backup.name),
            name: backup.name,
            time: backup.time,
        });
        Ok(offered.take(MAX_OFFERED_BACKUPS).collect())
    }

    /// Reads the `backup` of `group` to its end. Returns its problem, if it has one.
    pub(crate) async fn verify(&self, group: &StoreGroup, backup: &str) -> Result<Option<String>, StorageError> {
        let mut catalog = self.catalog(group.name(), &group.spec.region).await?;
        Box::pin(catalog.verify(backup)).await?;

        let found = catalog.backups().into_iter().find(|found| found.name == backup);
        Ok(found.map_or(Some("it no longer exists".to_owned()), |found| found.defect()))
    }

    /// Starts the restore of `tenant` from `backup`. A rejection is not an error, because it is left to the attempts.
    async fn import(
        &self,
        group: &StoreGroup,
        backup: &str,
        tenant: &Stored<VirtualClusterInstance>,
    ) -> Result<(), BoxError> {
        let storage = self.storage(group.name(), &group.spec.region)?;
        let file = Box::pin(backups::get(&storage, backup)).await?;

        // The data may have arrived since the tenant cluster was read, and a second copy would undo later writes.
        let uid = &tenant.metadata.uid;
        if !closed::key_spaces(&self.node, &[GroupId(group.status.id)]).contains(uid) {
            return Ok(());
        }

        match Box::pin(self.importer.import(&tenant.key, uid, file)).await {
            Ok(_) => Ok(()),
            Err(ObjectError::Rejected(status)) => {
                tracing::warn!(tenant = %tenant.key, backup, error = status.message, "cannot import a tenant cluster");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The numbers of tenant clusters whose key spaces are closed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Remaining {
    /// Those that may still be restored from the backup.
    pub(crate) pending: usize,
    /// Those that it lacks, or that cannot be restored from it.
    pub(crate) missing: usize,
}

/// One leader's attempts to restore a group.
#[derive(Debug, Default)]
pub(crate) struct Refill {
    /// The generation of the group to which `attempts` belong.
    generation: u32,
    /// The number of imports of each tenant in the backup, by its ID.
    attempts: BTreeMap<String, u32>,
}

impl Refill {
    /// Imports some of the tenant clusters that have no data. `backup` is empty if there is none.
    pub(crate) async fn step(
        &mut self,
        backups: &GroupBackups,
        group: &StoreGroup,
        backup: &str,
    ) -> Result<Remaining, BoxError> {
        let key_spaces = closed::key_spaces(&backups.node, &[GroupId(group.status.id)]);
        let waiting = closed::tenants(&backups.importer.objects, &key_spaces).await?;
        if waiting.is_empty() || backup.is_empty() {
            return Ok(Remaining {
                pending: 0,
                missing: waiting.len(),
            });
        }

        if self.generation != group.status.generation {
            let catalog = backups.catalog(group.name(), &group.spec.region).await?;
            self.attempts = catalog.tenants_of(backup).iter().map(|id| (id.clone(), 0)).collect();
            self.generation = group.status.generation;
        }

        let mut remaining = Remaining::default();
        let mut batch = Vec::new();
        for tenant in &waiting {
            let attempts = self.attempts.get(&tenant.metadata.uid);
            match attempts.map(|attempts| *attempts < MAX_ATTEMPTS) {
                Some(_) if is_busy(tenant) => remaining.pending += 1,
                Some(true) => {
                    remaining.pending += 1;
                    batch.push(tenant);
                }
                Some(false) | None => remaining.missing += 1,
            }
        }
        batch.truncate(CONCURRENT_IMPORTS);

        let mut imports = Vec::new();
        for tenant in &batch {
            imports.push(backups.import(group, backup, tenant));
        }
        let outcomes = futures::future::join_all(imports).await;

        // An outage of the storage or the store uses up no attempt.
        let mut failure = None;
        for (tenant, outcome) in batch.iter().zip(outcomes) {
            match outcome {
                Ok(()) => *self.attempts.entry(tenant.metadata.uid.clone()).or_default() += 1,
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(remaining), Err)
    }
}

/// Returns true while a restore or a migration is running, either of which may bring the data.
fn is_busy(tenant: &VirtualClusterInstance) -> bool {
    let status = &tenant.status;
    status.store.migration.is_some() || status.restore.as_ref().is_some_and(|restore| restore.is_active())
}
