//! Reads the scheduled backups of a regional store group, and restores its tenant clusters from them after a repair.
//!
//! Each tenant cluster is imported as if an administrator had uploaded the file. The closed key spaces are the only
//! record of progress, so the next leader of the group continues where the previous one has stopped.

use super::closed;
use hanse_api::Timestamp;
use hanse_api::fleet::repair_choice::{MAX_OFFERED_BACKUPS, OfferedBackup};
use hanse_api::fleet::storage::BUILT_IN;
use hanse_api::fleet::{StoreGroup, TenantStore};
use hanse_api::services::restore::{RestorePhase, RestoreStatus};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::BoxError;
use hanse_consensus::{GroupId, Node};
use hanse_snapshots::Importer;
use hanse_state::objects::{ObjectError, Stored};
use hanse_storage::backups::{self, Backup, Catalog};
use hanse_storage::{Storage, StorageError, Storages};
use std::collections::{BTreeMap, BTreeSet};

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

    /// Returns true if new backups of `region` are written to the built-in storage.
    pub(crate) fn is_built_in(&self, region: &str) -> bool {
        let storage = self.storages.regional_storage(region);
        storage.is_ok_and(|storage| storage.url() == BUILT_IN)
    }

    /// Returns the newest readable backups of the group with this `id` and `name`, which is in `region`.
    pub(crate) async fn newest(&self, id: GroupId, name: &str, region: &str) -> Result<Vec<OfferedBackup>, BoxError> {
        let catalog = self.catalog(name, region).await?;
        let tenants = Box::pin(self.tenants_in(id)).await?;

        let all = catalog.backups();
        let readable = all.iter().rev().filter(|backup| is_readable(backup));
        let offered = readable.take(MAX_OFFERED_BACKUPS).map(|backup| {
            let sources = find_sources(&all, &backup.name, |name| catalog.tenants_of(name));
            offer(backup, catalog.revision_of(&backup.name), &sources, &tenants)
        });
        Ok(offered.collect())
    }

    /// Returns the `project/name` of each tenant cluster that a repair of the group `id` has to restore, by its ID.
    async fn tenants_in(&self, id: GroupId) -> Result<BTreeMap<String, String>, ObjectError> {
        let objects = &self.importer.objects;
        let is_here = |store: &TenantStore| store.spec.group_id() == id.0;
        let stores = objects.api::<TenantStore>().local().select(is_here).await?;
        let key_spaces = BTreeSet::from_iter(stores.into_iter().map(|store| store.object.spec.tenant));

        let mut names = BTreeMap::new();
        for tenant in closed::tenants(objects, &key_spaces).await? {
            names.insert(tenant.metadata.uid.clone(), closed::full_name(&tenant));
        }
        Ok(names)
    }

    /// Returns the IDs of the key spaces whose migration has begun. A move that is only requested waits for the repair.
    async fn migrating(&self) -> Result<BTreeSet<String>, ObjectError> {
        let objects = &self.importer.objects;
        let is_migrating = |store: &TenantStore| store.spec.migration.is_some();
        let stores = objects.api::<TenantStore>().local().select(is_migrating).await?;
        Ok(stores.into_iter().map(|store| store.object.spec.tenant).collect())
    }

    /// Reads the `backup` of `group` to its end. Returns its problem, if it has one.
    pub(crate) async fn verify(&self, group: &StoreGroup, backup: &str) -> Result<Option<String>, StorageError> {
        let mut catalog = self.catalog(group.name(), &group.spec.region).await?;
        Box::pin(catalog.verify(backup)).await?;

        let found = catalog.backups().into_iter().find(|found| found.name == backup);
        Ok(found.map_or(Some("it no longer exists".to_owned()), |found| found.problem))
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
    /// Those that may still be restored from a backup.
    pub(crate) pending: usize,
    /// Those of the pending ones that wait for the end of a migration.
    pub(crate) migrating: usize,
    /// Those that the backups lack, or that cannot be restored from them.
    pub(crate) missing: usize,
}

impl Remaining {
    /// Describes the pending tenant clusters, and what they wait for.
    pub(crate) fn describe_pending(&self) -> String {
        let left = format!("{} tenant cluster(s) left to restore", self.pending);
        if self.migrating == 0 {
            return left;
        }
        format!(
            "{left}; {} must first end a move, which needs its other store group. If `hanse store-group list` shows \
             that one as lost too, repair it or replace its region meanwhile",
            self.migrating
        )
    }
}

/// The backup from which a tenant is restored.
#[derive(Debug)]
struct Source {
    backup: String,
    /// Time at which that was taken.
    time: Timestamp,
    /// The number of imports so far.
    attempts: u32,
}

/// Returns true if `backup` can restore the tenants that it has, even if it lacks others.
fn is_readable(backup: &Backup) -> bool {
    backup.problem.is_none()
}

/// Returns the source of each tenant by its ID: the newest of `all` backups up to the `chosen` one that has it.
///
/// The search ends at a complete backup. A tenant that this lacks was in another group, so earlier copies are outdated.
fn find_sources<'a>(
    all: &[Backup],
    chosen: &str,
    tenants_of: impl Fn(&str) -> &'a [String],
) -> BTreeMap<String, Source> {
    let mut sources = BTreeMap::new();
    let candidates = all.iter().rev().skip_while(|backup| backup.name != chosen);
    for backup in candidates.filter(|backup| is_readable(backup)) {
        for id in tenants_of(&backup.name) {
            sources.entry(id.clone()).or_insert_with(|| Source {
                backup: backup.name.clone(),
                time: backup.time,
                attempts: 0,
            });
        }
        if backup.is_complete() {
            break;
        }
    }
    sources
}

/// Describes a repair from `backup`, which has these `sources`. `tenants` has the names of all that need one, by ID.
fn offer(
    backup: &Backup,
    revision: i64,
    sources: &BTreeMap<String, Source>,
    tenants: &BTreeMap<String, String>,
) -> OfferedBackup {
    let mut offered = OfferedBackup {
        name: backup.name.clone(),
        time: backup.time,
        revision,
        ..OfferedBackup::default()
    };

    for (id, name) in tenants {
        match sources.get(id) {
            Some(source) if source.backup == backup.name => {}
            Some(source) => {
                let earliest = offered.earliest_time.unwrap_or(source.time);
                offered.earliest_time = Some(earliest.min(source.time));
                offered.from_earlier.push(name.clone());
            }
            None => offered.without_data.push(name.clone()),
        }
    }
    offered
}

/// One leader's attempts to restore a group.
#[derive(Debug, Default)]
pub(crate) struct Refill {
    /// The generation of the group to which `sources` belong.
    generation: u32,
    /// By the ID of the tenant.
    sources: BTreeMap<String, Source>,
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
                missing: waiting.len(),
                ..Remaining::default()
            });
        }

        if self.generation != group.status.generation {
            let catalog = backups.catalog(group.name(), &group.spec.region).await?;
            let damaged = group.status.repair.as_ref().map(|repair| &repair.damaged_backups);
            let mut all = catalog.backups();
            all.retain(|found| !damaged.is_some_and(|names| names.contains(&found.name)));

            self.sources = find_sources(&all, backup, |name| catalog.tenants_of(name));
            self.generation = group.status.generation;
        }

        let migrating = Box::pin(backups.migrating()).await?;
        let mut remaining = Remaining::default();
        let mut batch = Vec::new();
        for tenant in &waiting {
            // A migration either finds the data in its target, or is aborted.
            let is_migrating = migrating.contains(&tenant.metadata.uid);
            let is_busy = is_migrating || tenant.status.restore.as_deref().is_some_and(brings_data);
            match self.sources.get(&tenant.metadata.uid) {
                Some(_) if is_busy => {
                    remaining.pending += 1;
                    remaining.migrating += usize::from(is_migrating);
                }
                Some(source) if source.attempts < MAX_ATTEMPTS => {
                    remaining.pending += 1;
                    batch.push((tenant, source.backup.clone()));
                }
                Some(_) | None => remaining.missing += 1,
            }
        }
        batch.truncate(CONCURRENT_IMPORTS);

        let mut imports = Vec::new();
        for (tenant, source) in &batch {
            imports.push(backups.import(group, source, tenant));
        }
        let outcomes = futures::future::join_all(imports).await;

        // An outage of the storage or the store uses up no attempt.
        let mut failure = None;
        for ((tenant, _), outcome) in batch.iter().zip(outcomes) {
            if let Err(error) = outcome {
                failure = Some(error);
            } else if let Some(source) = self.sources.get_mut(&tenant.metadata.uid) {
                source.attempts += 1;
            }
        }
        failure.map_or(Ok(remaining), Err)
    }
}

/// Returns true if `restore` is running, and needs neither a host nor a snapshot, which may be lost with the region.
fn brings_data(restore: &RestoreStatus) -> bool {
    restore.is_active() && (restore.from_backup || restore.phase == RestorePhase::Replacing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_for_a_move_names_its_remedy() {
        for migrating in [0, 1] {
            let remaining = Remaining {
                pending: 2,
                migrating,
                missing: 0,
            };
            let message = remaining.describe_pending();
            assert_eq!(message.contains("replace its region"), migrating > 0, "{message}");
        }
    }

    #[test]
    fn uncommitted_restore_of_a_snapshot_is_not_waited_for() {
        for (phase, from_backup, expected) in [
            (RestorePhase::Verifying, false, false),
            (RestorePhase::Stopping, false, false),
            (RestorePhase::Saving, false, false),
            (RestorePhase::Replacing, false, true),
            (RestorePhase::Verifying, true, true),
            (RestorePhase::Failed, true, false),
        ] {
            let restore = RestoreStatus {
                from_backup,
                phase,
                ..RestoreStatus::default()
            };
            assert_eq!(brings_data(&restore), expected, "{restore:?}");
        }
    }

    #[test]
    fn each_tenant_comes_from_the_newest_backup_that_has_it() {
        let mut all = Vec::new();
        let mut tenants = BTreeMap::new();
        for (name, ids, missing, problem) in [
            ("oldest", "bank moved shop", None, None),
            ("complete", "bank shop", None, None),
            ("unreadable", "bank shop", None, Some("damaged")),
            ("chosen", "shop", Some("bank"), None),
            ("later", "shop", Some("bank"), None),
        ] {
            all.push(Backup {
                name: name.to_owned(),
                time: Timestamp::default(),
                size_bytes: 1,
                problem: problem.map(str::to_owned),
                missing: Vec::from_iter(missing.map(str::to_owned)),
                unbound_only: false,
            });
            tenants.insert(name.to_owned(), Vec::from_iter(ids.split(' ').map(str::to_owned)));
        }

        let sources = find_sources(&all, "chosen", |name| tenants[name].as_slice());
        let found = Vec::from_iter(sources.iter().map(|(id, source)| (id.as_str(), source.backup.as_str())));
        assert_eq!(found, [("bank", "complete"), ("shop", "chosen")]);

        let names = ["bank", "moved", "shop"].map(|id| (id.to_owned(), format!("a/{id}")));
        let offered = offer(&all[3], 7, &sources, &BTreeMap::from(names));
        assert_eq!(offered.from_earlier.to_string(), "a/bank");
        assert_eq!(offered.earliest_time, Some(all[1].time));
        assert_eq!(offered.without_data.to_string(), "a/moved");
    }
}
