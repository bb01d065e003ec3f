//! Restores one key space into a running store, replacing its contents. See [`crate::mvcc::restore`] for how each
//! step is applied.
//!
//! Nothing is deleted until the whole file has been validated. The key space then stays closed until its hash matches
//! the file's contents. An interrupted restore leaves it closed, and the next restore starts from the beginning.

use super::format::{BackupEntry, BackupReader};
use super::{BackupError, SpaceSummary};
use crate::error::StoreError;
use crate::key_spaces::{KeySpaces, LocalKeySpaces};
use crate::mvcc::hash::Fnv;
use crate::mvcc::index::{Version, stored_bytes};
use crate::mvcc::limits::{capacity, event_limits};
use crate::pb::KeyValue;
use crate::pb::backup::Rows;
use crate::pb::command::restore_space::Action;
use crate::pb::command::{CopiedLease, RestoreBegin, RestoreEnd, RestoreRows, RestoreSpace};
use crate::store::{Access, Store};
use hanse_runtime::clock::Clock;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time to retry one step while the store has no leader or is overloaded.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A validated backup file that contains exactly one tenant's key space.
#[derive(Debug)]
pub struct ValidatedBackup {
    path: PathBuf,
    tenant: String,
    /// Revision of its newest key. A group to which the tenant has moved since has reached it too.
    revision: i64,
    space: SpaceSummary,
}

/// Result of restoring a key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredSpace {
    /// Number of restored keys.
    pub keys: u64,
    /// Number of restored leases.
    pub leases: u64,
    /// Total size of keys and values in bytes.
    pub bytes: u64,
    /// Hash of the key space in the backup.
    pub backup_hash: u64,
    /// Hash of the restored key space, as members compute it. It differs from `backup_hash` because the keys have new
    /// revisions.
    pub hash: u64,
    /// First revision at which the restored key space can be read.
    pub revision: i64,
}

/// Changes the rows of a backup while they are restored. `()` changes nothing.
///
/// The file is converted twice: as a check before anything is deleted, and again while the key space is closed.
#[async_trait::async_trait]
pub trait Conversion: Send {
    /// Prepares a pass over the file.
    ///
    /// # Errors
    ///
    /// An error ends the restore.
    async fn start(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    /// Returns the replacement of the next rows. The keys of a pass must stay in ascending order.
    ///
    /// # Errors
    ///
    /// An error ends the restore.
    fn convert(&mut self, rows: Vec<KeyValue>) -> Result<Vec<KeyValue>, BackupError> {
        Ok(rows)
    }

    /// Returns the rows that follow those of the file.
    fn finish(&mut self) -> Vec<KeyValue> {
        Vec::new()
    }
}

impl Conversion for () {}

fn open(path: &Path) -> Result<BufReader<File>, BackupError> {
    File::open(path).map(BufReader::new).map_err(BackupError::Io)
}

impl ValidatedBackup {
    /// Reads and validates an unencrypted backup file.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is damaged, or does not contain exactly the complete key space of `tenant`.
    pub fn new(path: PathBuf, tenant: &str) -> Result<Self, BackupError> {
        let mut reader = BackupReader::new(open(&path)?)?;
        let (mut group_revision, mut revision, mut spaces) = (0, 0, Vec::new());
        while let Some(entry) = reader.next_entry()? {
            match entry {
                BackupEntry::Group(group) => group_revision = group.revision,
                BackupEntry::Space(_, header) if header.restore_id != 0 => {
                    return Err(BackupError::IncompleteSpace(header.tenant));
                }
                BackupEntry::Space(..) => {}
                BackupEntry::Rows(rows) => {
                    validate_rows(&rows, group_revision)?;
                    revision = rows.keys.iter().map(|kv| kv.mod_revision).fold(revision, i64::max);
                }
                BackupEntry::SpaceEnd(space) => spaces.push(space),
            }
        }
        match <[SpaceSummary; 1]>::try_from(spaces) {
            Ok([space]) if space.space.tenant() == tenant && space.dropped => {
                Err(BackupError::TenantDropped(tenant.to_owned()))
            }
            Ok([space]) if space.space.tenant() == tenant => Ok(Self {
                path,
                tenant: tenant.to_owned(),
                revision,
                space,
            }),
            other => {
                let spaces = other.map_or_else(|spaces| spaces, Vec::from);
                let tenants = spaces.iter().map(|space| space.space.tenant().to_owned());
                Err(BackupError::TenantNotFound {
                    expected: tenant.to_owned(),
                    available: tenants.filter(|tenant| !tenant.is_empty()).collect(),
                })
            }
        }
    }

    /// Checks the backup against the store's revision and the tenant's quota.
    fn check_compatible(&self, store: &dyn Store) -> Result<(), BackupError> {
        let (backup, current) = (self.revision, store.revision());
        if backup > current {
            let store = current;
            return Err(BackupError::RevisionAhead { backup, store });
        }
        let limits = store.machine().limits(&Access::tenant(&*self.tenant))?;
        let (keys, bytes) = (self.space.keys, self.space.bytes);
        let bytes = bytes.saturating_add(keys.saturating_mul(stored_bytes(0, 0)));
        let exceeds = |limit: u64, required: u64| limit != 0 && required > limit;
        // The backup of a full key space must fit, and it includes the Events.
        let objects = capacity(limits);
        let events = event_limits(limits);
        let max_keys = objects.keys.saturating_add(events.keys);
        let max_bytes = objects.bytes.saturating_add(events.bytes);
        if exceeds(max_keys, keys) || exceeds(max_bytes, bytes) {
            return Err(BackupError::QuotaExceeded { keys, bytes });
        }
        Ok(())
    }

    /// Replaces the tenant's key space with the contents of the file. `id` must be random. `on_progress` is called with
    /// the number of bytes restored so far.
    ///
    /// # Errors
    ///
    /// Returns an error if the backup is ahead of the store or exceeds the quota, a step fails, or the restored data
    /// does not match. After the first step, an error leaves the key space closed.
    pub async fn restore(
        &self,
        store: Arc<dyn Store>,
        clock: &dyn Clock,
        id: u64,
        conversion: &mut dyn Conversion,
        on_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<RestoredSpace, BackupError> {
        self.check_compatible(store.as_ref())?;
        conversion.start().await?;
        let mut rows = FileRows::open(&self.path)?;
        while let Some(chunk) = rows.next().await? {
            conversion.convert(chunk.keys)?;
        }
        let spaces = LocalKeySpaces::shared(Arc::clone(&store));
        let mut steps = StepRunner::new(spaces.as_ref(), clock, Access::tenant(&*self.tenant), id);
        steps.execute(Action::Begin(RestoreBegin {})).await?;
        // Leases come last in the file but must exist before their keys, so they have their own pass.
        let mut rows = FileRows::open(&self.path)?;
        while let Some(chunk) = rows.next().await? {
            if !chunk.leases.is_empty() {
                steps.execute(lease_step(chunk)).await?;
            }
        }
        let (mut hasher, mut bytes, mut keys, mut has_more) = (Fnv::new(), 0, 0, true);
        conversion.start().await?;
        let mut rows = FileRows::open(&self.path)?;
        while has_more {
            let chunk = rows.next().await?;
            has_more = chunk.is_some();
            let converted = match chunk {
                Some(chunk) => conversion.convert(chunk.keys)?,
                None => conversion.finish(),
            };
            if converted.is_empty() {
                continue;
            }
            keys += converted.len() as u64;
            let (keys, leases) = (converted.clone(), Vec::new());
            let revision = steps.execute(Action::Rows(RestoreRows { keys, leases })).await?;
            for kv in &converted {
                bytes += (kv.key.len() + kv.value.len()) as u64;
                let modified = revision;
                hasher.add_version(
                    &kv.key,
                    &Version {
                        modified,
                        ..super::version_of(kv)
                    },
                    &kv.value,
                );
            }
            on_progress(bytes);
        }
        self.verify_hash(store.as_ref(), hasher.value()).await?;
        let revision = steps.execute(Action::End(RestoreEnd { keys })).await?;
        Ok(RestoredSpace {
            keys,
            leases: self.space.leases,
            bytes,
            backup_hash: self.space.hash,
            hash: hasher.value(),
            revision,
        })
    }

    /// Verifies the hash of the restored data while the key space is still closed.
    async fn verify_hash(&self, store: &dyn Store, expected: u64) -> Result<(), BackupError> {
        let (machine, access) = (store.machine().clone(), Access::tenant(&*self.tenant));
        let read = hanse_runtime::simulation::spawn_blocking(move || machine.hash_while_closed(&access));
        let found = read.await.unwrap_or(Err(StoreError::Stopped))?.hash;
        if found == expected {
            return Ok(());
        }
        Err(BackupError::HashMismatch {
            space: format!("the key space of tenant {}", self.tenant),
            found,
            expected,
        })
    }
}

/// Rejects invalid rows, so that a bad file is detected before anything is deleted.
fn validate_rows(rows: &Rows, revision: i64) -> Result<(), BackupError> {
    let invalid = rows.keys.iter().any(|kv| {
        kv.key.is_empty() || kv.mod_revision > revision || !(1..=kv.mod_revision).contains(&kv.create_revision)
    });
    let invalid = invalid || rows.leases.iter().any(|lease| lease.id == 0 || lease.ttl_seconds <= 0);
    match invalid {
        true => Err(BackupError::Damaged("a key or lease has invalid metadata".to_owned())),
        false => Ok(()),
    }
}

fn lease_step(chunk: Rows) -> Action {
    let copy = |lease: crate::pb::backup::Lease| CopiedLease {
        id: lease.id,
        ttl_seconds: lease.ttl_seconds,
        deadline_millis: lease.deadline_millis,
    };
    Action::Rows(RestoreRows {
        keys: Vec::new(),
        leases: chunk.leases.into_iter().map(copy).collect(),
    })
}

/// Proposes the steps of a restore in sequence.
pub struct StepRunner<'a> {
    store: &'a dyn KeySpaces,
    clock: &'a dyn Clock,
    access: Access,
    id: u64,
    next_step: u64,
}

impl std::fmt::Debug for StepRunner<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StepRunner").finish_non_exhaustive()
    }
}

impl<'a> StepRunner<'a> {
    /// Creates the runner of one restore, whose `id` must be random.
    pub fn new(store: &'a dyn KeySpaces, clock: &'a dyn Clock, access: Access, id: u64) -> Self {
        Self {
            store,
            clock,
            access,
            id,
            next_step: 0,
        }
    }

    /// Executes the next step, retrying until its outcome is known. This is safe because steps are idempotent.
    ///
    /// # Errors
    ///
    /// Returns an error if the store rejects the step, or stays unavailable for a minute.
    pub async fn execute(&mut self, action: Action) -> Result<i64, StoreError> {
        let step = RestoreSpace {
            id: self.id,
            step: self.next_step,
            action: Some(action),
        };
        let deadline = self.clock.mono() + RETRY_TIMEOUT;
        loop {
            match self.store.restore(&self.access, step.clone()).await {
                Ok(revision) => {
                    self.next_step += 1;
                    return Ok(revision);
                }
                Err(error) if error.retryable() && self.clock.mono() < deadline => {
                    let tenant = self.access.space.tenant();
                    tracing::debug!(tenant, step = step.step, %error, "retrying restore step");
                    self.clock.sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Reads the rows of a validated file on the blocking thread pool.
struct FileRows {
    reader: Option<BackupReader<BufReader<File>>>,
}

impl FileRows {
    fn open(path: &Path) -> Result<Self, BackupError> {
        let reader = Some(BackupReader::new(open(path)?)?);
        Ok(Self { reader })
    }

    async fn next(&mut self) -> Result<Option<Rows>, BackupError> {
        let Some(mut reader) = self.reader.take() else {
            return Ok(None);
        };
        let read = hanse_runtime::simulation::spawn_blocking(move || {
            let rows = loop {
                match reader.next_entry()? {
                    Some(BackupEntry::Rows(rows)) => break Some(rows),
                    Some(BackupEntry::Group(_) | BackupEntry::Space(..) | BackupEntry::SpaceEnd(_)) => {}
                    None => break None,
                }
            };
            Ok::<_, BackupError>((reader, rows))
        });
        let (reader, rows) = read.await.unwrap_or(Err(StoreError::Stopped.into()))?;
        self.reader = Some(reader);
        Ok(rows)
    }
}
