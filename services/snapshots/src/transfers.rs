//! The `snapshot_files` controller: writes the file of each new snapshot, and deletes that of each deleted one.
//!
//! **Flow.** A step waits for its project's turn, counts the attempt in the status, streams the tenant's key space to
//! the storage, and records the file. The next coordinator starts an unfinished snapshot again. Deleting a snapshot
//! cancels its upload. `status.region` names the lease that is responsible, and a step hands a snapshot over if its
//! data belongs elsewhere.
//!
//! **Guarantees.** `Completed` is committed only after the whole file is stored, and the files of the earlier
//! snapshots have been checked. The tenant's object is never written, and its control plane is never contacted. No file
//! is deleted while a restore uses it.
//!
//! **Assumptions.** No restore starts from a snapshot that is being deleted.
//!
//! **Caveats.** A file that cannot be deleted within [`ABANDON_AFTER`] is left behind, without its key.

use crate::cache::SnapshotCache;
use crate::checks;
use crate::error::SnapshotError;
use crate::failure_budget::FailureBudget;
use crate::files::{Files, folder};
use crate::metrics::SnapshotMetrics;
use crate::queue::FairQueue;
use crate::records::{byte_limit, current_revision, require_no_tenant, reserve};
use async_trait::async_trait;
use futures::StreamExt as _;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::limits::UNLIMITED;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::services::Snapshot;
use hanse_api::services::history::ChangeArchive;
use hanse_api::services::snapshot::{FINALIZER_SNAPSHOT, SnapshotPhase, SnapshotStatus, SnapshotTrigger};
use hanse_api::services::snapshot_rules::{is_used_by, record_source};
use hanse_api::services::storage::StoredFile;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::timeout;
use hanse_controller::{
    COMMIT_TIMEOUT, CachedObject, Commit, ObjectRef, Plan, Reconciler, SharedCache, StepCtx, StepError, StepOutcome,
    key_of, update_or_remove,
};
use hanse_state::Access;
use hanse_state::objects::{ObjectError, ObjectKey, Op, Stored, retry_on_conflict};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// Maximum number of times that a snapshot is started.
const MAX_ATTEMPTS: u32 = 3;
/// Maximum duration of an upload, in minutes. It holds a slot and a view of the storage engine.
const UPLOAD_MINUTES: u64 = 15;
/// Maximum duration of one attempt to delete a file, in minutes.
const DELETE_MINUTES: u64 = 1;
/// Time after which a deleted snapshot is removed although its file remains, so that its project can be deleted.
pub const ABANDON_AFTER: Duration = Duration::from_secs(3600);
/// Interval between reports of an upload's progress, and between checks whether a restore has ended.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum length of a message in the status, in characters. A bucket's server chooses part of it.
const MAX_MESSAGE_CHARS: usize = 600;

/// Reconciler that writes and deletes the files of snapshots.
pub struct Transfers {
    files: Files,
    /// Region of the lease. Empty for the fleet.
    region: String,
    metrics: SnapshotMetrics,
    cache: Arc<SharedCache<SnapshotCache>>,
    uploads: FairQueue,
    deletions: FairQueue,
    failures: FailureBudget,
}

/// The result of an upload.
struct Uploaded {
    file: StoredFile,
    /// For a snapshot of the history, the start of its changes.
    changes: Option<Box<ChangeArchive>>,
}

/// A step of the `snapshot_files` controller.
#[derive(Debug)]
pub enum Step {
    /// Takes the snapshot.
    Take(ObjectRef, Arc<Snapshot>),
    /// Deletes the snapshot's file, and then its finalizer.
    Delete(CachedObject<Snapshot>),
}

fn is_wanted(snapshot: &Snapshot) -> bool {
    snapshot.metadata.deletion_timestamp.is_none() && !snapshot.status.phase.is_finished()
}

fn awaits_cleanup(snapshot: &Snapshot) -> bool {
    let meta = &snapshot.metadata;
    meta.deletion_timestamp.is_some() && meta.finalizers.iter().any(|name| name == FINALIZER_SNAPSHOT)
}

/// Returns the time from which the lease of `region` is responsible for a snapshot, if it ever is. The fleet takes over
/// a deletion that a region has not finished, because the region may be gone.
pub(crate) fn responsible_from(region: &str, snapshot: &Snapshot) -> Option<Timestamp> {
    let deleted = snapshot.metadata.deletion_timestamp.filter(|_| region.is_empty());
    if snapshot.status.region == region {
        Some(Timestamp::default())
    } else {
        deleted.map(|at| at.plus(ABANDON_AFTER))
    }
}

fn key_with_work(cached: &CachedObject<Snapshot>) -> Option<ObjectRef> {
    let key = (is_wanted(&cached.object) || awaits_cleanup(&cached.object)).then(|| key_of(&cached.object))?;
    Some(ObjectRef::new(key.namespace, key.name))
}

#[async_trait]
impl Reconciler for Transfers {
    type Cache = SnapshotCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "snapshot_files";
    /// Nearly all steps only wait for their turn. A low limit would let one project's backlog keep the others out.
    const CONCURRENCY: usize = 1 << 16;

    fn affected_keys(&self, cache: &SnapshotCache, tenant: &ObjectRef) -> Vec<ObjectRef> {
        cache
            .snapshots_of(tenant)
            .into_iter()
            .filter_map(key_with_work)
            .collect()
    }

    fn keys(&self, cache: &SnapshotCache) -> Vec<ObjectRef> {
        cache
            .snapshots
            .iter()
            .filter_map(|(_, cached)| key_with_work(cached))
            .collect()
    }

    fn plan(&self, cache: &SnapshotCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let from = (cache.snapshots.object(key)).and_then(|snapshot| responsible_from(&self.region, snapshot));
        if from.is_none_or(|from| now < from) {
            return Plan::converged().with_requeue(from);
        }
        match cache.snapshots.get(key) {
            Some(cached) if is_wanted(&cached.object) => {
                Plan::one("it was requested", Step::Take(key.clone(), Arc::clone(&cached.object)))
            }
            Some(cached) if awaits_cleanup(&cached.object) => {
                if cache.is_in_use(&cached.object) {
                    Plan::requeue(now.plus(POLL_INTERVAL))
                } else {
                    Plan::one("it was deleted", Step::Delete(cached.clone()))
                }
            }
            _ => Plan::converged(),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Take(key, snapshot) => {
                let is_deleted = |cache: &SnapshotCache| {
                    let current = cache.snapshots.get(key);
                    current.is_none_or(|cached| cached.object.metadata.deletion_timestamp.is_some())
                };
                tokio::select! {
                    outcome = self.take_in_turn(ctx, &key.namespace, snapshot) => outcome,
                    () = self.cache.wait_until(is_deleted) => Ok(StepOutcome::Done),
                }
            }
            Step::Delete(cached) => {
                let key = key_of(&cached.object);
                let _slot = self
                    .deletions
                    .acquire(&key.namespace, cached.object.status.bucket.is_some())
                    .await;
                Box::pin(self.delete(ctx, key, cached)).await
            }
        }
    }
}

impl Transfers {
    /// Creates the reconciler for one tenure. `cache` is the one that its controller plans from.
    pub fn new(files: Files, region: &str, metrics: SnapshotMetrics, cache: Arc<SharedCache<SnapshotCache>>) -> Self {
        Self {
            files,
            region: region.to_owned(),
            metrics,
            cache,
            uploads: FairQueue::default(),
            deletions: FairQueue::default(),
            failures: FailureBudget::default(),
        }
    }

    async fn take_in_turn(
        &self,
        ctx: &StepCtx,
        namespace: &str,
        snapshot: &Snapshot,
    ) -> Result<StepOutcome, StepError> {
        loop {
            let slot = self.uploads.acquire(namespace, snapshot.status.bucket.is_some()).await;
            let delay = self.failures.delay(&snapshot.spec.tenant_uid, ctx.clock.mono());
            if delay.is_zero() {
                return Box::pin(self.take_or_hand_over(ctx, namespace, snapshot)).await;
            }
            drop(slot);
            ctx.clock.sleep(delay).await;
        }
    }

    async fn take_or_hand_over(
        &self,
        ctx: &StepCtx,
        namespace: &str,
        snapshot: &Snapshot,
    ) -> Result<StepOutcome, StepError> {
        let name = project_of_namespace(namespace).unwrap_or_default();
        let residency = match ctx.objects.api::<Project>().get_opt(name).await {
            Err(error @ ObjectError::Json { .. }) => {
                let refusal = SnapshotError::LimitsUnreadable(error.to_string());
                return Box::pin(self.take(ctx, snapshot, Some(refusal))).await;
            }
            project => project?.map(|found| found.object.spec.residency).unwrap_or_default(),
        };

        let tenants = ctx.objects.api::<VirtualClusterInstance>().within(namespace).local();
        let tenant = tenants.get_opt(&snapshot.spec.tenant).await?;
        let store = tenant.map(|found| found.object.status.store).unwrap_or_default();
        let region = residency.snapshot_region(&store.region);
        if region == self.region {
            let is_refused = residency.is_bound() && snapshot.status.bucket.is_some();
            return Box::pin(self.take(ctx, snapshot, is_refused.then_some(SnapshotError::OwnBucket))).await;
        }

        tracing::info!(namespace, snapshot = snapshot.name(), region, "handing a snapshot over");
        update_status(ctx, snapshot, |status| region.clone_into(&mut status.region)).await
    }

    async fn take(
        &self,
        ctx: &StepCtx,
        snapshot: &Snapshot,
        refusal: Option<SnapshotError>,
    ) -> Result<StepOutcome, StepError> {
        let namespace = snapshot.namespace();
        let started = ctx.clock.mono();
        let attempt = AtomicU32::new(0);
        let uptime_seconds = hanse_controller::uptime::read(&ctx.objects).await?;
        let start = update_status(ctx, snapshot, |status| {
            status.attempts += 1;
            status.phase = SnapshotPhase::Running;
            status.bytes = 0;
            status.taken_at = Some(ctx.clock.wall());
            status.uptime_seconds = uptime_seconds;
            attempt.store(status.attempts, Ordering::Relaxed);
        });
        let StepOutcome::Committed(Commit { revision: sequence, .. }) = start.await? else {
            return Ok(StepOutcome::Done);
        };
        let attempt = attempt.into_inner();

        let tenants = ctx
            .objects
            .api_of::<Box<VirtualClusterInstance>>(&VIRTUAL_CLUSTER_INSTANCES);
        let tenant = tenants.within(namespace).get_opt(&snapshot.spec.tenant).await?;
        let tenant = tenant.filter(|tenant| tenant.metadata.uid == snapshot.spec.tenant_uid);

        let result = match refusal {
            _ if tenant.is_none() => Err(SnapshotError::TenantDeleted),
            Some(error) => Err(error),
            None if attempt > MAX_ATTEMPTS => Err(SnapshotError::Interrupted(MAX_ATTEMPTS)),
            None => match self.quota(ctx, namespace, snapshot).await {
                Ok((used, max)) => within(ctx, UPLOAD_MINUTES, Box::pin(self.upload(ctx, snapshot, used, max))).await,
                Err(StepError::Unreadable(error)) => Err(SnapshotError::LimitsUnreadable(error.to_string())),
                Err(error) => return Err(error),
            },
        };
        let result = match result {
            // The storage client has already retried its own failures.
            Err(SnapshotError::Store(error)) if error.retryable() && attempt < MAX_ATTEMPTS => {
                return Err(StepError::TenantStore(error));
            }
            result => result.map_err(|error| message(&error)),
        };

        if result.is_ok() {
            let mut new = snapshot.clone();
            new.status.region.clone_from(&self.region);
            new.status.taken_at = Some(ctx.clock.wall());
            new.status.uptime_seconds = uptime_seconds;
            Box::pin(checks::check_earlier(ctx, &self.files, &self.cache, &new)).await?;
        }

        let written = tenant.as_ref().map(Stored::written).transpose()?;
        let describe = |status: &mut SnapshotStatus| {
            status.finished_at = Some(ctx.clock.wall());
            status.sequence = sequence;
            if status.file.is_some()
                && let Some(tenant) = &tenant
                && let Some(written) = &written
            {
                record_source(status, tenant, written);
            }
        };
        let (outcome, result) = retry_on_conflict(|| Box::pin(self.finish(ctx, snapshot, &result, &describe))).await?;

        if let StepOutcome::Committed(commit) = &outcome {
            self.metrics.finished(snapshot.status.trigger, result.is_ok()).inc();
            let elapsed = ctx.clock.mono().saturating_sub(started);
            match &result {
                Ok(()) => self.metrics.duration.observe(elapsed.as_secs_f64()),
                Err(error) => {
                    self.failures.charge(&snapshot.spec.tenant_uid, ctx.clock.mono());
                    tracing::warn!(namespace, snapshot = snapshot.metadata.name, error, "snapshot failed");
                }
            }
            // The project's next snapshot reads the usage of the quota from the cache.
            let synced = self.cache.wait_for_writes(&commit.keys, commit.revision);
            let synced = timeout(ctx.clock.as_ref(), COMMIT_TIMEOUT, synced).await;
            synced.map_err(|_| StepError::Timeout("waiting for the cache"))?;
        }
        Ok(outcome)
    }

    /// Records the result of an upload, and returns it. It is a failure if other regions have used up the quota since.
    async fn finish(
        &self,
        ctx: &StepCtx,
        snapshot: &Snapshot,
        uploaded: &Result<Uploaded, String>,
        describe: &(dyn Fn(&mut SnapshotStatus) + Sync),
    ) -> Result<(StepOutcome, Result<(), String>), StepError> {
        let mut result = uploaded.as_ref().map_err(String::clone);
        let mut guard = None;
        if let Ok(Uploaded { file, .. }) = uploaded
            && snapshot.status.bucket.is_none()
        {
            let (_, max) = self.quota(ctx, snapshot.namespace(), snapshot).await?;
            guard = reserve(&ctx.objects, snapshot.namespace(), file.size_bytes, max).await?;
            if guard.is_none() {
                result = Err(message(&SnapshotError::QuotaExceeded { max }));
            }
        }

        let change = |status: &mut SnapshotStatus| {
            match &result {
                Ok(Uploaded { file, changes }) => {
                    status.phase = SnapshotPhase::Completed;
                    status.file = Some(file.clone());
                    status.changes.clone_from(changes);
                    status.bytes = file.size_bytes;
                    status.message.clear();
                }
                Err(message) => {
                    status.phase = SnapshotPhase::Failed;
                    status.file = None;
                    status.bytes = 0;
                    status.message.clone_from(message);
                }
            }
            describe(status);
        };
        let outcome = try_update_status(ctx, snapshot, guard, &change).await?;

        if let Ok(Uploaded { file, .. }) = uploaded
            && result.is_err()
        {
            let discard = async {
                let storage = self.files.storage(snapshot).await?;
                storage.delete(file).await.map_err(SnapshotError::from)
            };
            if let Err(error) = within(ctx, DELETE_MINUTES, Box::pin(discard)).await {
                tracing::warn!(%error, "a file beyond the quota stays until its snapshot is deleted");
            }
        }
        Ok((outcome, result.map(drop)))
    }

    /// Returns the bytes that the project has in the snapshot's storage, and their limit.
    async fn quota(&self, ctx: &StepCtx, namespace: &str, snapshot: &Snapshot) -> Result<(u64, u64), StepError> {
        if snapshot.status.bucket.is_some() {
            return Ok((0, UNLIMITED));
        }
        let max = byte_limit(ctx, snapshot).await?;
        let used = self.cache.read(|cache| cache.stored_bytes(namespace));
        Ok((used, max))
    }

    async fn upload(&self, ctx: &StepCtx, snapshot: &Snapshot, used: u64, max: u64) -> Result<Uploaded, SnapshotError> {
        let storage = self.files.storage(snapshot).await?;
        let changes = start_changes(ctx, snapshot).await?;
        let backup = self.files.sources.backup(&snapshot.spec.tenant_uid).await;

        let written = Arc::new(AtomicU64::new(0));
        let available = max.saturating_sub(used);
        let counter = Arc::clone(&written);
        let content = backup.map_err(SnapshotError::Store)?.map(move |chunk| {
            let size = chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
            if counter.fetch_add(size, Ordering::Relaxed) + size > available {
                return Err(SnapshotError::QuotaExceeded { max }.into());
            }
            chunk
        });

        let path = format!("{}/{}.age", folder(snapshot), ctx.rng.uuid());
        let content = content.boxed();
        let stored = tokio::select! {
            stored = storage.put(&path, content) => stored,
            never = report_progress(ctx, snapshot, &written) => match never {},
        };
        if written.load(Ordering::Relaxed) > available {
            return Err(SnapshotError::QuotaExceeded { max });
        }

        let file = stored?;
        // A manual snapshot replaces neither another one nor the tenant's data.
        if snapshot.status.trigger != SnapshotTrigger::Manual {
            storage.verify(&file).await?;
        }
        Ok(Uploaded { file, changes })
    }

    async fn delete(
        &self,
        ctx: &StepCtx,
        key: ObjectKey,
        cached: &CachedObject<Snapshot>,
    ) -> Result<StepOutcome, StepError> {
        let mut snapshot = cached.object.as_ref().clone();
        let expected = cached.revision;
        require_no_tenant(ctx, &key.namespace, |tenant| is_used_by(tenant, &key.name)).await?;

        if let Err(error) = within(ctx, DELETE_MINUTES, Box::pin(self.files.delete(&snapshot))).await {
            let waited = ctx
                .clock
                .wall()
                .since(snapshot.metadata.deletion_timestamp.unwrap_or_default());
            let has_file = snapshot.status.file.is_some();
            let text = message(&error);
            if has_file && waited < ABANDON_AFTER && !matches!(error, SnapshotError::SecretMissing(_)) {
                // Writing a message that differs each time would bypass the backoff.
                if !snapshot.status.deletion_error.is_empty() {
                    return Err(StepError::Timeout("deleting the file of a snapshot"));
                }
                snapshot.status.deletion_error = format!("cannot delete its file: {text}");
                return ctx.update(key, &snapshot, expected).await;
            }

            let namespace = &key.namespace;
            let folder = folder(&snapshot);
            tracing::warn!(
                namespace,
                folder,
                has_file,
                error = text,
                "cannot delete the folder of a snapshot"
            );
            if has_file {
                self.metrics.abandoned.inc();
            }
        }

        snapshot.status.file = None;
        snapshot.metadata.finalizers.retain(|name| name != FINALIZER_SNAPSHOT);
        ctx.commit(vec![update_or_remove(key, &snapshot, expected)?]).await
    }
}

/// Returns the empty changes of a snapshot that starts a chain, before its data is read. The first changes may then be
/// in the snapshot too, which does not affect the result of applying them.
async fn start_changes(ctx: &StepCtx, snapshot: &Snapshot) -> Result<Option<Box<ChangeArchive>>, SnapshotError> {
    if snapshot.status.trigger != SnapshotTrigger::History {
        return Ok(None);
    }

    let access = Access::tenant(snapshot.spec.tenant_uid.as_str());
    let revision = current_revision(ctx, &access).await.map_err(SnapshotError::Store)?;
    Ok(Some(Box::new(ChangeArchive {
        revision,
        ..ChangeArchive::default()
    })))
}

pub(crate) async fn within<T>(
    ctx: &StepCtx,
    minutes: u64,
    transfer: impl Future<Output = Result<T, SnapshotError>>,
) -> Result<T, SnapshotError> {
    let result = timeout(ctx.clock.as_ref(), Duration::from_secs(60 * minutes), transfer).await;
    result.unwrap_or(Err(SnapshotError::TooSlow(minutes)))
}

pub(crate) fn message(error: &SnapshotError) -> String {
    let text = error.to_string().replace(char::is_control, " ");
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}

async fn report_progress(ctx: &StepCtx, snapshot: &Snapshot, written: &AtomicU64) -> std::convert::Infallible {
    let mut reported = 0;
    loop {
        ctx.clock.sleep(POLL_INTERVAL).await;
        let bytes = written.load(Ordering::Relaxed);
        if bytes != reported {
            match update_status(ctx, snapshot, |status| status.bytes = bytes).await {
                Ok(_) => reported = bytes,
                Err(error) => tracing::warn!(%error, "cannot report the progress of a snapshot"),
            }
        }
    }
}

/// Changes the latest status of a snapshot. Commits nothing if the snapshot has finished, was deleted or was handed
/// over.
async fn update_status(
    ctx: &StepCtx,
    snapshot: &Snapshot,
    change: impl Fn(&mut SnapshotStatus) + Sync,
) -> Result<StepOutcome, StepError> {
    retry_on_conflict(|| try_update_status(ctx, snapshot, None, &change)).await
}

/// Makes one attempt of [`update_status`], under the precondition `guard`.
async fn try_update_status(
    ctx: &StepCtx,
    snapshot: &Snapshot,
    guard: Option<Op>,
    change: &(dyn Fn(&mut SnapshotStatus) + Sync),
) -> Result<StepOutcome, StepError> {
    let snapshots = ctx.objects.api::<Snapshot>().within(snapshot.namespace());
    let is_same = |s: &Snapshot| s.metadata.uid == snapshot.metadata.uid && s.status.region == snapshot.status.region;
    let mut ops = match snapshots.get_opt(snapshot.name()).await? {
        Some(mut latest) if is_same(&latest) && is_wanted(&latest) => {
            change(&mut latest.status);
            vec![latest.update()?]
        }
        _ => return Ok(StepOutcome::Done),
    };
    ops.extend(guard);
    ctx.commit(ops).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{context, files_without_storage};
    use hanse_api::kinds::SNAPSHOTS;
    use hanse_telemetry::metrics::Registry;

    #[tokio::test]
    async fn snapshot_whose_file_cannot_be_deleted_stays_and_says_why() {
        let ctx = context();
        let snapshot = serde_json::json!({
            "metadata": {
                "namespace": "p-a", "name": "old",
                "deletionTimestamp": ctx.clock.wall(), "finalizers": [FINALIZER_SNAPSHOT],
            },
            "status": { "phase": "Completed", "file": { "sizeBytes": 4 } },
        });
        let create = Op::put(ObjectKey::new(&SNAPSHOTS, "p-a", "old"), &snapshot, None).unwrap();
        ctx.objects.commit(vec![create]).await.unwrap();

        let metrics = SnapshotMetrics::register(&Registry::new());
        let cache = Arc::new(SharedCache::new(SnapshotCache::default()));
        let transfers = Transfers::new(files_without_storage(&ctx), "", metrics, cache);
        let snapshots = ctx.objects.api::<Snapshot>().within("p-a");
        let delete = async || {
            let stored = snapshots.get("old").await.unwrap();
            let cached = CachedObject {
                revision: stored.revision,
                object: Arc::new(stored.object),
            };
            transfers.step(&ctx, &Step::Delete(cached)).await
        };

        delete().await.unwrap();
        let reported = snapshots.get("old").await.unwrap();
        assert!(reported.status.deletion_error.starts_with("cannot delete its file: "));
        assert!(awaits_cleanup(&reported));

        // Later attempts back off, and write nothing.
        delete().await.unwrap_err();
        assert_eq!(snapshots.get("old").await.unwrap().revision, reported.revision);
    }
}
