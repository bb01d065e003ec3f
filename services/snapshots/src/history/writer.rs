//! Adds a [`Batch`] to a chain: stores its changes in a file beside the snapshot, and records that in the snapshot's
//! status.
//!
//! The new file also gets the contents of the smaller files before it, and replaces them. Each file is thus at least
//! twice as large as the next, and a chain has at most about 14.
//!
//! The commit is fenced, and requires the revision from which the batch continues. A file that it does not record is
//! deleted after a later write, or with the snapshot.

use super::recording::Batch;
use crate::cache::{SnapshotCache, tenant_key};
use crate::checks::{self, Depth};
use crate::error::SnapshotError;
use crate::files::{Files, folder};
use crate::metrics::SnapshotMetrics;
use crate::queue::FairQueue;
use crate::records::{byte_limit, latest_version};
use crate::transfers::{message, within};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_api::services::Snapshot;
use hanse_api::services::history::ChangeArchive;
use hanse_api::services::storage::StoredFile;
use hanse_base::BoxError;
use hanse_controller::{SharedCache, StepCtx, StepError, uptime};
use hanse_state::objects::{ObjectError, Stored, retry_on_conflict};
use hanse_storage::{ByteStream, Storage};
use std::sync::Arc;

/// Size below which a file is always merged into the next one.
const SMALL_FILE_BYTES: u64 = 64 << 10;
/// Maximum duration of an upload, and of the deletions after it, in minutes.
const TRANSFER_MINUTES: u64 = 5;
/// Start of the name of a file. Its last revision and a random ID follow.
const FILE_PREFIX: &str = "changes-";

/// Why changes were not archived.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    /// The chain cannot be read or committed, or another writer has continued it.
    #[error(transparent)]
    Record(#[from] StepError),
    /// The changes cannot be read or stored. Users are told why.
    #[error(transparent)]
    Transfer(#[from] SnapshotError),
}

impl From<ObjectError> for WriteError {
    fn from(error: ObjectError) -> Self {
        Self::Record(error.into())
    }
}

/// A file that is stored, but not recorded yet.
struct Upload {
    file: StoredFile,
    /// Number of the chain's files that it does not replace.
    kept: usize,
}

/// Writes the batches of all chains under one lease.
pub(super) struct Writer {
    pub(super) ctx: StepCtx,
    pub(super) files: Files,
    pub(super) cache: Arc<SharedCache<SnapshotCache>>,
    pub(super) metrics: SnapshotMetrics,
    /// Separate from that of snapshots, whose uploads take much longer.
    pub(super) uploads: FairQueue,
}

impl Writer {
    /// Adds `batch` to the chain of `snapshot`, unless that is being deleted.
    pub(super) async fn write(&self, snapshot: &Snapshot, batch: &Batch) -> Result<(), WriteError> {
        if batch.changes.is_empty() {
            retry_on_conflict(|| Box::pin(self.record(snapshot, batch, None))).await?;
            return Ok(());
        }

        let is_bucket = snapshot.status.bucket.is_some();
        let _slot = self.uploads.acquire(snapshot.namespace(), is_bucket).await;
        // Without a quorum, this read fails before a file is stored that cannot be recorded.
        let Some(latest) = self.read(snapshot, batch).await? else {
            return Ok(());
        };
        Box::pin(self.admit(&latest, batch)).await?;

        let storage = self.files.storage(snapshot).await?;
        let uploaded = within(
            &self.ctx,
            TRANSFER_MINUTES,
            Box::pin(self.upload(&storage, &latest, batch)),
        )
        .await;
        if uploaded.is_err() {
            // If a file that it was to replace is the cause, the history needs a new chain.
            Box::pin(checks::check_changes(&self.ctx, &self.files, &latest, Depth::Content)).await?;
        }
        let upload = uploaded?;

        let recorded = retry_on_conflict(|| Box::pin(self.record(snapshot, batch, Some(&upload)))).await?;
        self.metrics.archived_bytes.inc_by(batch.changes.len() as u64);

        let cleanup = async {
            match &recorded {
                Some(files) => delete_unused(&storage, snapshot, batch.revision, files).await,
                // The folder of the snapshot may have been emptied already.
                None => storage.delete(&upload.file).await.map_err(SnapshotError::from),
            }
        };
        if let Err(error) = within(&self.ctx, TRANSFER_MINUTES, Box::pin(cleanup)).await {
            tracing::warn!(snapshot = snapshot.name(), %error, "replaced files of changes stay until the next write");
        }
        Ok(())
    }

    /// Shows users why changes are not archived, unless an earlier failure is shown already.
    pub(super) async fn report(&self, snapshot: &Snapshot, error: &SnapshotError) -> Result<(), StepError> {
        if let Some(mut latest) = latest_version(&self.ctx.objects, snapshot).await?
            && let Some(changes) = &mut latest.status.changes
            && changes.write_error.is_empty()
        {
            changes.write_error = message(error);
            self.ctx.commit(vec![latest.update()?]).await?;
        }
        Ok(())
    }

    /// Reads a snapshot that is not being deleted. Fails unless `batch` continues its chain.
    async fn read(&self, snapshot: &Snapshot, batch: &Batch) -> Result<Option<Box<Stored<Snapshot>>>, StepError> {
        let latest = latest_version(&self.ctx.objects, snapshot).await?;
        let Some(latest) = latest.filter(|latest| latest.metadata.deletion_timestamp.is_none()) else {
            return Ok(None);
        };

        let is_next = |changes: &ChangeArchive| changes.revision == batch.previous_revision;
        if !latest.status.changes.as_deref().is_some_and(is_next) {
            return Err(StepError::Conflict(format!("snapshot {}", snapshot.name())));
        }
        Ok(Some(latest))
    }

    /// Checks the project's residency and its limit on bytes.
    async fn admit(&self, snapshot: &Snapshot, batch: &Batch) -> Result<(), WriteError> {
        if !self.cache.read(|cache| cache.residency_allows(snapshot)) {
            return Err(SnapshotError::OtherRegion.into());
        }
        if snapshot.status.bucket.is_some() {
            return Ok(());
        }

        let max = match byte_limit(&self.ctx, snapshot).await {
            Err(StepError::Unreadable(error)) => return Err(SnapshotError::LimitsUnreadable(error.to_string()).into()),
            result => result?,
        };
        let used = self.cache.read(|cache| cache.stored_bytes(snapshot.namespace()));
        if used.saturating_add(batch.changes.len() as u64) > max {
            return Err(SnapshotError::QuotaExceeded { max }.into());
        }
        Ok(())
    }

    async fn upload(&self, storage: &Storage, snapshot: &Snapshot, batch: &Batch) -> Result<Upload, SnapshotError> {
        let changes = snapshot.status.changes.as_deref().ok_or(SnapshotError::NoFile)?;
        let kept = files_to_keep(&changes.files, batch.changes.len() as u64);
        let replaced = &changes.files[kept..];

        let id = self.ctx.rng.uuid();
        let path = format!("{}/{FILE_PREFIX}{}-{id}.age", folder(snapshot), batch.revision);
        let file = storage.put(&path, join(storage, replaced, &batch.changes)).await?;
        if !replaced.is_empty() {
            storage.verify(&file).await?;
        }
        Ok(Upload { file, kept })
    }

    /// Returns the host epoch of the tenant cluster of `snapshot`, or 0 if that is deleted.
    fn host_epoch(&self, snapshot: &Snapshot) -> u64 {
        self.cache.read(|cache| {
            let tenant = cache.tenant(&tenant_key(snapshot));
            tenant.map_or(0, |(tenant, _)| tenant.object.status.placement.epoch)
        })
    }

    /// Tries once to commit `batch`. Returns the files that the chain then has, or `None` if it is being deleted.
    async fn record(
        &self,
        snapshot: &Snapshot,
        batch: &Batch,
        upload: Option<&Upload>,
    ) -> Result<Option<Vec<StoredFile>>, StepError> {
        let uptime_seconds = uptime::read(&self.ctx.objects).await?;
        let Some(mut latest) = self.read(snapshot, batch).await? else {
            return Ok(None);
        };

        let changes = latest.status.changes.get_or_insert_default();
        let gaps = batch.intervals.len().saturating_sub(changes.intervals.len().max(1));
        if let Some(upload) = upload {
            changes.files.truncate(upload.kept);
            changes.files.push(upload.file.clone());
        }
        changes.revision = batch.revision;
        changes.intervals.clone_from(&batch.intervals);
        changes.changed_at = batch.changed_at;
        changes.uptime_seconds = uptime_seconds;
        changes.host_epoch = self.host_epoch(snapshot);
        changes.write_error.clear();
        if let Some(reason) = batch.end_reason {
            reason.clone_into(&mut changes.end_reason);
        }

        let files = changes.files.clone();
        self.ctx.commit(vec![latest.update()?]).await?;
        self.metrics.history_gaps.inc_by(gaps as u64);
        Ok(Some(files))
    }
}

/// Returns the number of `files` that stay when a file with `new_bytes` is added. It replaces the others.
fn files_to_keep(files: &[StoredFile], new_bytes: u64) -> usize {
    let mut merged_bytes = new_bytes;
    for (index, file) in files.iter().enumerate().rev() {
        if file.size_bytes >= SMALL_FILE_BYTES.max(2 * merged_bytes) {
            return index + 1;
        }
        merged_bytes += file.size_bytes;
    }
    0
}

/// Returns the contents of `files`, followed by `changes`.
fn join(storage: &Storage, files: &[StoredFile], changes: &Bytes) -> ByteStream {
    let storage = storage.clone();
    let contents = stream::iter(files.to_vec()).then(move |file| {
        let storage = storage.clone();
        async move { storage.get(&file).await }
    });

    let earlier = contents.map_err(BoxError::from).try_flatten();
    earlier.chain(stream::iter([Ok(changes.clone())])).boxed()
}

/// Deletes the files up to `revision` that are not `recorded`. No commit can record them any more.
async fn delete_unused(
    storage: &Storage,
    snapshot: &Snapshot,
    revision: i64,
    recorded: &[StoredFile],
) -> Result<(), SnapshotError> {
    let folder = folder(snapshot);
    for name in storage.list(&folder).await? {
        let path = format!("{folder}/{name}");
        let is_recorded = recorded.iter().any(|file| file.path == path);
        if !is_recorded && revision_of(&name).is_some_and(|last| last <= revision) {
            storage.delete_path(&path).await?;
        }
    }
    Ok(())
}

/// Returns the last revision in the file of changes with this name.
fn revision_of(name: &str) -> Option<i64> {
    let (revision, _id) = name.strip_prefix(FILE_PREFIX)?.split_once('-')?;
    revision.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn day_of_writes_leaves_few_files_and_rewrites_little() {
        const WRITES: u64 = 1440;
        for new_bytes in [4 << 10, 40 << 10, 170 << 10] {
            let mut files = Vec::new();
            let mut uploaded_bytes = 0;
            for _ in 0..WRITES {
                let kept = files_to_keep(&files, new_bytes);
                let replaced: u64 = files.drain(kept..).map(|file| file.size_bytes).sum();
                files.push(StoredFile {
                    size_bytes: replaced + new_bytes,
                    ..StoredFile::default()
                });

                uploaded_bytes += replaced + new_bytes;
                assert!(files.len() <= 14, "{new_bytes}");
            }
            assert!(uploaded_bytes <= 20 * WRITES * new_bytes, "{new_bytes}");
        }
    }
}
