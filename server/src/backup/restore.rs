//! Offline restore: creates the data of a lost installation's first server (`docs/design/backups.md`).
//!
//! **Flow.** The caller opens a [`Workspace`], loads a backup into it, and shows the [`RestorePlan`]. After the
//! confirmation, it applies the restore, writes the server's keys and configuration, and commits.
//!
//! **Guarantees.** Until the commit, a marker keeps a server from starting, and lets the next attempt discard the data.
//! Without the marker, no data is ever deleted. The storages are only read.
//!
//! - `source` finds the backup. `identity` chooses the name, the ID and the key of the server.
//! - `built_in` brings back the files of the built-in storage, and `copies` chooses an intact copy of each.

mod built_in;
mod copies;
mod identity;
mod source;

pub use copies::GroupBackups;
pub use identity::Identity;
pub use source::{ScheduledBackup, Sources};

use super::ownership::{self, RegionalData};
use super::storage::{read_settings, replace_settings};
use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::files::{self, DataDirLock, RESTORE_MARKER};
use crate::keys::keyring::{Keyring, key_name};
use crate::keys::rotation::{forget_delivery, is_ca_replaced};
use crate::keys::secrets::sealed_objects;
use crate::kit::Kit;
use crate::membership::{founding, majority_loss};
use built_in::Import;
use hanse_api::Timestamp;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::storage::StorageSettings;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::format::MARKER_FILE;
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::recovery::restore::initial_records;
use hanse_consensus::{GroupId, Member, NodeId};
use hanse_os::fs::sync_parent_dir;
use hanse_state::backup::restore_full::RestoredEngine;
use hanse_state::backup::{self, BackupError, Header, Passphrase, Summary};
use hanse_state::engine::{LogWriter, SharedEngine, WriterOptions};
use hanse_state::objects::{ObjectError, Objects};
use hanse_state::{LocalStore, LocalStoreDeps};
use identity::FormerServers;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Time that the temporary store gets for each phase of its shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

fn backup_error(path: &Path, source: BackupError) -> ServerError {
    ServerError::Backup {
        path: path.to_owned(),
        source,
    }
}

fn open<'a>(path: &Path, passphrase: Option<&Passphrase>) -> Result<Box<dyn Read + 'a>, ServerError> {
    let file = File::open(path).map_err(|error| backup_error(path, BackupError::Io(error)))?;
    backup::open(BufReader::new(file), passphrase).map_err(|error| backup_error(path, error))
}

/// Verifies the backup at `path` and returns a summary of its content.
///
/// # Errors
///
/// Returns an error if the file is unreadable, incomplete or corrupt.
pub fn verify(path: &Path, passphrase: Option<&Passphrase>) -> Result<Summary, ServerError> {
    backup::verify(open(path, passphrase)?).map_err(|error| backup_error(path, error))
}

/// Checks that none of the servers in `kit` responds. [`LoadedBackup::plan`] checks those that only the backup names.
///
/// # Errors
///
/// Returns an error if one does, or if the keys in the kit are invalid.
pub async fn check_installation_is_down(kit: &Kit, clock: &SharedClock) -> Result<(), ServerError> {
    check_are_down(kit, kit.addresses(), clock).await
}

async fn check_are_down(kit: &Kit, members: BTreeMap<NodeId, Member>, clock: &SharedClock) -> Result<(), ServerError> {
    let running = kit.running_servers(members, clock).await?;
    if running.is_empty() {
        return Ok(());
    }
    Err(ServerError::Restore(format!(
        "the installation still runs on {}, whose data is newer than any backup: run `hanse doctor` there, and `hanse \
         server recover` if it has lost its majority. To go back in time instead, stop all servers first",
        running.join(", ")
    )))
}

/// Returns true if a restore has begun in `data_dir`, and has not been committed.
pub fn is_interrupted(data_dir: &Path) -> bool {
    data_dir.join(RESTORE_MARKER).exists()
}

/// A locked data directory in which a restore has begun. Dropping it undoes a first attempt that was not applied.
#[derive(Debug)]
pub struct Workspace {
    data_dir: PathBuf,
    /// True if the caller may have written keys, which only the marker lets the next attempt replace.
    keeps_marker: bool,
    _lock: DataDirLock,
}

impl Workspace {
    /// Begins a restore in `data_dir`, and discards the data of an interrupted one.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory has other data, is in use, or cannot be written.
    pub fn open(data_dir: &Path) -> Result<Self, ServerError> {
        let lock = files::lock_data_dir(data_dir)?;
        let was_interrupted = is_interrupted(data_dir);
        if !was_interrupted && (founding::has_data(data_dir) || founding::has_permit(data_dir)) {
            let reason = "holds data: a backup is restored only into an empty directory, so move it away".to_owned();
            return Err(files::file_error("the data directory", data_dir, reason));
        }

        let workspace = Self {
            data_dir: data_dir.to_owned(),
            keeps_marker: was_interrupted,
            _lock: lock,
        };
        let marker = workspace.marker();
        let begun = fs::create_dir_all(&marker)
            .and_then(|()| sync_parent_dir(&marker))
            .and_then(|()| workspace.discard_data());
        begun.map_err(|error| workspace.write_error(&error))?;

        files::check_free_space(data_dir)?;
        Ok(workspace)
    }

    fn marker(&self) -> PathBuf {
        self.data_dir.join(RESTORE_MARKER)
    }

    fn write_error(&self, error: &io::Error) -> ServerError {
        let reason = format!("cannot be written: {error}");
        files::file_error("the data directory", &self.data_dir, reason)
    }

    fn discard_data(&self) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(files::store_dir(&self.data_dir)))?;
        unless_missing(fs::remove_dir_all(self.data_dir.join("raft")))?;
        unless_missing(fs::remove_file(self.data_dir.join(MARKER_FILE)))
    }

    /// Builds the store from a scheduled backup.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::load_file`], and those of the storage.
    pub async fn load_scheduled(&self, kit: &Kit, backup: &ScheduledBackup) -> Result<LoadedBackup, ServerError> {
        let path = self.marker().join("backup");
        let downloaded = backup.download(&path).await;
        downloaded.map_err(|error| ServerError::component("downloading the backup", error))?;

        let loaded = self.load_file(kit, &path, None)?;
        fs::remove_file(&path).map_err(|error| self.write_error(&error))?;
        Ok(loaded)
    }

    /// Builds the store from the backup file at `path`, and compares its hashes with the file's.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is not an intact backup of an installation, or needs keys that `kit` lacks.
    pub fn load_file(
        &self,
        kit: &Kit,
        path: &Path,
        passphrase: Option<&Passphrase>,
    ) -> Result<LoadedBackup, ServerError> {
        let input = open(path, passphrase)?;
        let engine = files::open_engine(&self.data_dir)?;
        let restored = backup::restore_engine(&engine, input).map_err(|error| backup_error(path, error))?;

        check_seal_keys(&kit.keyring, &restored.summary.header)?;
        Ok(LoadedBackup { engine, restored })
    }

    /// Makes the server with `config` the only member of the `loaded` installation, and closes the store. Returns a
    /// warning for each tenant cluster without data.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be copied, or the store cannot be changed.
    pub async fn apply(
        &mut self,
        kit: &Kit,
        loaded: LoadedBackup,
        plan: &RestorePlan,
        config: &ServerConfig,
        clock: &SharedClock,
        rng: &SharedRng,
    ) -> Result<BTreeSet<String>, ServerError> {
        self.keeps_marker = true;
        plan.import.copy_into(&self.data_dir)?;

        let outcome = Box::pin(loaded.recover(&kit.keyring, plan, config, clock, rng)).await;
        outcome.map_err(|error| ServerError::component("the restore", error))
    }

    /// Lets the server start. Call it once its keys and its configuration have been written.
    ///
    /// # Errors
    ///
    /// Returns an error if the marker cannot be removed.
    pub fn commit(self) -> Result<(), ServerError> {
        let marker = self.marker();
        let removed = fs::remove_dir_all(&marker).and_then(|()| sync_parent_dir(&marker));
        removed.map_err(|error| self.write_error(&error))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if self.keeps_marker {
            return;
        }
        if let Err(error) = self.discard_data().and_then(|()| fs::remove_dir_all(self.marker())) {
            tracing::warn!(%error, "cannot discard a restore; the next one does that");
        }
    }
}

fn unless_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Verifies that `keyring` has the keys that sealed the backup's secrets.
fn check_seal_keys(keyring: &Keyring, header: &Header) -> Result<(), ServerError> {
    let is_missing = |id: &[u8]| !id.is_empty() && !keyring.has_key(id);
    let needed = [&header.oldest_seal_key_id, &header.seal_key_id];
    let Some(missing) = needed.into_iter().find(|id| is_missing(id)) else {
        return Ok(());
    };

    Err(ServerError::Restore(format!(
        "the recovery kit lacks the encryption key {} of the backup: {}",
        key_name(missing),
        source::WRONG_KIT
    )))
}

/// What a restore would do.
#[derive(Debug)]
pub struct RestorePlan {
    /// Time at which the backup was taken.
    pub time: Timestamp,
    /// The server that is restored.
    pub identity: Identity,
    /// Names of the other servers in the backup, which are locked out.
    pub removed_servers: Vec<String>,
    /// The regional store groups.
    pub groups: Vec<RegionalGroup>,
    /// Regions whose files stay in the directories that were named, because they must not come to this machine.
    pub excluded_regions: BTreeSet<String>,
    /// True if the CA was rotated between the export of the kit and the backup, so that agents and nodes reject it.
    pub has_old_ca: bool,
    /// The storages with which the server runs.
    storage: StorageSettings,
    /// The servers that the backup has, and the kit lacks.
    unlisted: BTreeMap<NodeId, Member>,
    import: Import,
}

/// A regional store group, which has its own backups.
#[derive(Debug)]
pub struct RegionalGroup {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// URL of the external storage of that region, if it has one.
    pub storage: Option<String>,
    /// Its backups among the files of the built-in storage that this server gets.
    pub backups: GroupBackups,
}

/// The store of a backup, which has not been changed yet. It must be dropped before its [`Workspace`].
pub struct LoadedBackup {
    engine: SharedEngine,
    restored: RestoredEngine,
}

impl LoadedBackup {
    /// Plans the restore on a machine in `region`.
    ///
    /// # Errors
    ///
    /// Returns an error if the store or a directory in `sources` cannot be read, or if a server of the backup
    /// still responds.
    pub async fn plan(
        &self,
        kit: &Kit,
        sources: &Sources,
        region: &str,
        clock: &SharedClock,
        rng: &SharedRng,
    ) -> Result<RestorePlan, ServerError> {
        let failed = |error: BoxError| ServerError::component("reading the backup", error);
        let (objects, supervisor) = open_registry(&self.engine, &kit.keyring, clock, rng).map_err(failed)?;
        let plan = Box::pin(self.read_plan(&objects, kit, sources, region, clock.wall())).await;

        supervisor.shut_down(SHUTDOWN_TIMEOUT).await;
        let plan = plan.map_err(failed)?;

        Box::pin(check_are_down(kit, plan.unlisted.clone(), clock)).await?;
        Ok(plan)
    }

    async fn read_plan(
        &self,
        objects: &Objects,
        kit: &Kit,
        sources: &Sources,
        region: &str,
        now: Timestamp,
    ) -> Result<RestorePlan, BoxError> {
        let former = FormerServers::read(objects, kit).await?;
        let identity = former.successor(&kit.config.name, &kit.config.region, &kit.key_sha256()?, region);
        let files = sources.built_in_files().await?;
        let (import, excluded_regions) = Box::pin(Import::plan(objects, files, region, now)).await?;

        let time = Timestamp::from_millis(self.restored.summary.header.taken_at_millis);
        let settings = newer_settings(objects, time, &kit.storage, kit.time).await?;

        let mut groups = Vec::new();
        let is_regional = |group: &StoreGroup| group.spec.is_regional() && group.status.established;
        for group in objects.api().local().select(is_regional).await? {
            let storage = settings.external.get(&group.spec.region);
            groups.push(RegionalGroup {
                name: group.name().to_owned(),
                region: group.spec.region.clone(),
                storage: storage.map(|storage| storage.url.clone()),
                backups: import.backups_of(group.name()),
            });
        }

        let unlisted = former.unlisted(&kit.addresses());
        let names = BTreeSet::from_iter(former.members.into_values().map(|member| member.name));
        let removed_servers = names.into_iter().filter(|name| *name != identity.name).collect();
        let has_old_ca = is_ca_replaced(objects, &kit.keyring).await?;
        Ok(RestorePlan {
            time,
            identity,
            removed_servers,
            groups,
            excluded_regions,
            has_old_ca,
            storage: settings,
            unlisted,
            import,
        })
    }

    async fn recover(
        self,
        keyring: &Keyring,
        plan: &RestorePlan,
        config: &ServerConfig,
        clock: &SharedClock,
        rng: &SharedRng,
    ) -> Result<BTreeSet<String>, BoxError> {
        let Self { engine, restored } = self;
        let members = config.initial_members();
        for (group, marker) in restored.markers {
            engine.write(initial_records(group, marker, &members)?, true)?;
        }

        ownership::expire_keys(&engine)?;
        ownership::await_repairs(&engine)?;
        let mut warnings = BTreeSet::from_iter(ownership::settle(&engine, RegionalData::Lost)?);

        warnings.extend(majority_loss::recover_restored(config.clone(), Arc::clone(&engine), clock, rng).await?);

        // Only after the recovery does a write get an unused revision.
        let (objects, supervisor) = open_registry(&engine, keyring, clock, rng)?;
        let replaced = Box::pin(replace_settings(&objects, &plan.storage)).await;
        let forgotten = if plan.has_old_ca {
            Box::pin(forget_delivery(&objects)).await
        } else {
            Ok(())
        };
        supervisor.shut_down(SHUTDOWN_TIMEOUT).await;

        replaced?;
        forgotten?;
        Ok(warnings)
    }
}

/// Opens the registry in `engine`. The caller must shut the supervisor down.
fn open_registry(
    engine: &SharedEngine,
    keyring: &Keyring,
    clock: &SharedClock,
    rng: &SharedRng,
) -> Result<(Objects, Supervisor), BoxError> {
    let sealer = keyring.sealer()?;
    let deps = LocalStoreDeps {
        writer: LogWriter::start(Arc::clone(engine), WriterOptions::default())?,
        clock: Arc::clone(clock),
        rng: Arc::clone(rng),
        supervisor: Supervisor::default(),
    };

    let store = LocalStore::open(GroupId::MANAGEMENT, deps.clone())?;
    Ok((sealed_objects(store, &sealer, rng), deps.supervisor))
}

/// Returns the settings of the storages in the kit or in the `backup`, whichever is newer.
async fn newer_settings(
    backup: &Objects,
    taken_at: Timestamp,
    in_kit: &StorageSettings,
    exported_at: Timestamp,
) -> Result<StorageSettings, ObjectError> {
    if exported_at > taken_at {
        return Ok(in_kit.clone());
    }
    read_settings(backup).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::storage::ExternalStorage;
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_crypto::pki::Ca;
    use hanse_crypto::seal::KEY_LEN;
    use hanse_state::engine::MemoryEngine;

    fn settings(url: &str) -> StorageSettings {
        let storage = ExternalStorage {
            url: url.to_owned(),
            ..ExternalStorage::default()
        };
        StorageSettings {
            external: BTreeMap::from([("eu".to_owned(), storage)]),
            built_in_limit_bytes: None,
        }
    }

    #[tokio::test]
    async fn restored_store_has_the_newer_settings_of_the_storages() {
        let time = |offset: i64| Timestamp::from_millis(1_790_000_000_000 + offset);
        let keyring = Keyring::new(Ca::generate("test", 1, time(0)).unwrap().key_pair(), [7; KEY_LEN]);
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let opened = open_registry(&engine, &keyring, &SystemClock::shared(), &SystemRng::shared());
        let (objects, _supervisor) = opened.unwrap();
        replace_settings(&objects, &settings("/backup")).await.unwrap();

        let in_kit = settings("/kit");
        for (exported_at, expected) in [(-1, "/backup"), (1, "/kit")] {
            let planned = newer_settings(&objects, time(0), &in_kit, time(exported_at)).await;
            replace_settings(&objects, &planned.unwrap()).await.unwrap();
            assert_eq!(read_settings(&objects).await.unwrap(), settings(expected));
        }
    }
}
