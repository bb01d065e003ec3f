//! Reads the keys that a tenant had in a snapshot, or at a time after it.

use crate::change_file::{Fold, LastValues};
use crate::error::SnapshotError;
use crate::files::Files;
use crate::records::latest_version;
use futures::TryStreamExt as _;
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_api::services::history::ChangeArchive;
use hanse_api::services::history_rules::NotRestorable;
use hanse_base::clock::Clock;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::{block_on, is_planted, spawn_blocking};
use hanse_state::backup::format::BackupEntry;
use hanse_state::backup::{BackupError, BackupReader};
use hanse_state::objects::{Conflict as _, Objects};
use hanse_state::pb::KeyValue;
use hanse_storage::{ByteStream, StorageError};
use std::fmt::Display;
use std::io::{self, Read};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

/// Number of chunks of a file that are read ahead of the caller.
const READ_AHEAD_CHUNKS: usize = 8;
/// Maximum time to wait for the latest changes to be archived. It leaves time for another server to take over.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between checks whether they are.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of attempts to read files of changes that are merged meanwhile.
const MAX_READS: u32 = 4;

/// The keys of a tenant at one revision, in ascending order and as they were stored.
///
/// Pass each key through one [`SecretCipher`](hanse_controller::secret_cipher::SecretCipher) to decrypt the Secrets.
#[derive(Debug)]
pub struct Contents {
    /// The chunks of the file, and then `None` if all of it is intact.
    chunks: mpsc::Receiver<Result<Option<Vec<KeyValue>>, BackupError>>,
    /// The changes of the keys that have not been returned yet.
    changes: LastValues,
    is_file_read: bool,
}

impl Contents {
    /// Opens the keys in `snapshot`, or with `at` those that its tenant had at that time. The caller must be allowed to
    /// read them, and this server must be in the snapshot's region, if it has one.
    ///
    /// For a time whose changes are not archived yet, this asks for them, and waits for up to two minutes. Among
    /// Events, Nodes and the other keys that are not archived, those of the snapshot are returned.
    ///
    /// # Errors
    ///
    /// Returns an error if the time cannot be restored, a file of changes is missing or damaged, or the snapshot's file
    /// cannot be opened.
    pub async fn open(
        files: &Files,
        objects: &Objects,
        clock: &dyn Clock,
        snapshot: &Snapshot,
        at: Option<Timestamp>,
    ) -> Result<Self, SnapshotError> {
        let changes = match at.filter(|_| !is_planted(Bug::NoChanges)) {
            Some(at) => Box::pin(changes_until(files, objects, clock, snapshot, at)).await?,
            None => LastValues::new(),
        };
        let file = files.read(snapshot).await?;
        Ok(Self::merging(file, &snapshot.spec.tenant_uid, changes))
    }

    /// Returns the keys that the tenant with this UID has in an unencrypted backup.
    pub(crate) fn of_backup(file: ByteStream, tenant: &str) -> Self {
        Self::merging(file, tenant, LastValues::new())
    }

    fn merging(file: ByteStream, tenant: &str, changes: LastValues) -> Self {
        let file = BlockingReader(StreamReader::new(file.map_err(io::Error::other)));
        let tenant = tenant.to_owned();
        let (sender, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);

        // The work needs no handle, because it ends once the receiver is dropped.
        drop(spawn_blocking(move || {
            let send = |message| block_on(sender.send(message)).is_ok();
            let result = read_file(file, &tenant, &|keys| send(Ok(Some(keys))));
            send(result.map(|()| None));
        }));

        Self {
            chunks,
            changes,
            is_file_read: false,
        }
    }

    /// Returns the next keys, or `None` at the end. The list may be empty.
    ///
    /// All files are known to be intact only at the end, so the caller must change nothing before that.
    ///
    /// # Errors
    ///
    /// Returns an error if the snapshot's file is damaged or cannot be read.
    pub async fn next_keys(&mut self) -> Result<Option<Vec<KeyValue>>, SnapshotError> {
        if self.is_file_read {
            return Ok(None);
        }

        match self.chunks.recv().await {
            Some(Ok(Some(keys))) => Ok(Some(self.apply_changes(keys))),
            Some(Ok(None)) => {
                self.is_file_read = true;
                let after_last_key = std::mem::take(&mut self.changes);
                Ok(Some(after_last_key.into_values().flatten().collect()))
            }
            Some(Err(BackupError::Io(error))) => Err(SnapshotError::Unreadable(error.to_string())),
            Some(Err(error)) => Err(SnapshotError::Unreadable(error.to_string())),
            None => Err(StorageError::Interrupted("the server is stopping".to_owned()).into()),
        }
    }

    /// Returns `keys` with all changes up to the last of them.
    fn apply_changes(&mut self, keys: Vec<KeyValue>) -> Vec<KeyValue> {
        let mut merged = Vec::with_capacity(keys.len());
        for stored in keys {
            while let Some(created) = self.changes.first_entry().filter(|change| *change.key() < stored.key) {
                merged.extend(created.remove());
            }
            match self.changes.remove(&stored.key) {
                Some(changed) => merged.extend(changed),
                None => merged.push(stored),
            }
        }
        merged
    }
}

/// A reader for the work of [`spawn_blocking`].
struct BlockingReader<R>(R);

impl<R: AsyncRead + Unpin> Read for BlockingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        block_on(self.0.read(buffer))
    }
}

/// Sends the keys that `tenant` has in a backup, and verifies that to its end. It stops early if `send` returns false.
fn read_file(file: impl Read, tenant: &str, send: &dyn Fn(Vec<KeyValue>) -> bool) -> Result<(), BackupError> {
    let mut reader = BackupReader::new(file)?;
    let mut is_inside = false;
    let mut found = None;
    let mut others = Vec::new();

    while let Some(entry) = reader.next_entry()? {
        match entry {
            BackupEntry::Space(space, _) => is_inside = space.tenant() == tenant,
            BackupEntry::Rows(rows) if is_inside => {
                if !send(rows.keys) {
                    return Ok(());
                }
            }
            BackupEntry::SpaceEnd(summary) if is_inside => found = Some(summary),
            BackupEntry::SpaceEnd(summary) => others.push(summary.space.tenant().to_owned()),
            BackupEntry::Group(_) | BackupEntry::Rows(_) => {}
        }
    }

    match found {
        Some(summary) if summary.dropped => Err(BackupError::TenantDropped(tenant.to_owned())),
        Some(summary) if summary.closed => Err(BackupError::IncompleteSpace(tenant.to_owned())),
        Some(_) => Ok(()),
        None => Err(BackupError::TenantNotFound {
            expected: tenant.to_owned(),
            available: others.into_iter().filter(|id| !id.is_empty()).collect(),
        }),
    }
}

/// Returns what has changed between `snapshot` and the time `at`.
async fn changes_until(
    files: &Files,
    objects: &Objects,
    clock: &dyn Clock,
    snapshot: &Snapshot,
    at: Timestamp,
) -> Result<LastValues, SnapshotError> {
    let at = at.floor_to_second();
    let mut archive = wait_for_archive(objects, clock, snapshot, at).await?;
    for _ in 1..MAX_READS {
        let error = match fold(files, snapshot, &archive, at).await {
            Ok(values) => return Ok(values),
            Err(error) => error,
        };

        // A file is deleted as soon as a merged one has replaced it.
        let latest = wait_for_archive(objects, clock, snapshot, at).await?;
        if latest.files.starts_with(&archive.files) {
            return Err(error);
        }
        archive = latest;
    }
    fold(files, snapshot, &archive, at).await
}

/// Returns the changes after `snapshot`, once they reach the time `at`.
async fn wait_for_archive(
    objects: &Objects,
    clock: &dyn Clock,
    snapshot: &Snapshot,
    at: Timestamp,
) -> Result<ChangeArchive, SnapshotError> {
    let deadline = clock.mono() + ARCHIVE_TIMEOUT;
    loop {
        let mut latest = latest_version(objects, snapshot).await?.ok_or(SnapshotError::Deleted)?;
        let archive = latest.status.changes.as_deref_mut().ok_or(NotRestorable::NoHistory)?;
        if archive.covers(at) {
            return Ok(archive.clone());
        }

        let may_reach_it = archive.end_reason.is_empty() && archive.until() < Some(at);
        if !may_reach_it || clock.mono() >= deadline {
            return Err(refusal(archive, at).into());
        }

        if archive.requested_until < Some(at) {
            archive.requested_until = Some(at);
            match objects.commit(vec![latest.update()?]).await {
                Err(error) if !error.is_conflict() => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

fn refusal(archive: &ChangeArchive, wanted: Timestamp) -> NotRestorable {
    let intervals = archive.intervals.iter();
    match intervals.min_by_key(|interval| interval.distance(wanted)) {
        Some(interval) => NotRestorable::OtherTime {
            wanted,
            nearest: interval.nearest(wanted),
        },
        None => NotRestorable::NoHistory,
    }
}

/// Reads the files that have changes up to the time `at`. Each is read to its end, where its checksum is compared.
async fn fold(
    files: &Files,
    snapshot: &Snapshot,
    archive: &ChangeArchive,
    at: Timestamp,
) -> Result<LastValues, SnapshotError> {
    let storage = files.storage(snapshot).await?;

    let mut fold = Fold::new(at);
    for file in &archive.files {
        let mut content = storage.get(file).await.map_err(unreadable)?;
        while let Some(chunk) = content.try_next().await.map_err(unreadable)? {
            fold.push(&chunk).map_err(unreadable)?;
        }
        if fold.is_complete() {
            break;
        }
    }
    fold.finish().ok_or_else(|| unreadable("they are truncated"))
}

fn unreadable(cause: impl Display) -> SnapshotError {
    SnapshotError::Unreadable(format!("cannot read the archived changes: {cause}"))
}
