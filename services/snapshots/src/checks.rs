//! The `snapshot_checks` controller: finds the snapshots whose files are lost or damaged, and those that are back.
//! A snapshot from before the retirement of an encryption key that has been deleted counts as damaged.
//!
//! **Flow.** The files of a tenant cluster's snapshots are checked every hour, before each further snapshot completes,
//! and when a restore cannot read one. The result is the phase `Completed` or `Unreadable`. For the changes after a
//! snapshot, it is their `readError`.
//!
//! **Caveats.** A routine check compares only the key and the size. A file is read to its end only if it is about to
//! replace another one, or if a restore has failed. An error of the whole storage changes no phase.

use crate::cache::{SnapshotCache, tenant_key};
use crate::error::SnapshotError;
use crate::files::Files;
use crate::records::latest_version;
use crate::retention::{as_copy, retention_of};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_api::services::history::ChangeArchive;
use hanse_api::services::retention::StoredCopy;
use hanse_api::services::snapshot::SnapshotPhase;
use hanse_api::services::snapshot_rules::has_file;
use hanse_base::clock::timeout;
use hanse_controller::{ObjectRef, Plan, Reconciler, SharedCache, StepCtx, StepError, StepOutcome};
use hanse_state::objects::retry_on_conflict;
use hanse_storage::StorageError;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum duration of the checks of one tenant cluster. A project's bucket may be slow on purpose.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Message of a snapshot that needs a deleted encryption key.
const KEY_DELETED: &str =
    "an administrator has deleted an encryption key from the time of this snapshot; use a later one";

/// How much of a file is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Depth {
    /// Its key and its size.
    Size,
    /// All of its content.
    Content,
}

/// Reconciler that checks the files of snapshots. Its keys are tenant keys.
pub(crate) struct Checks {
    pub(crate) files: Files,
    /// Region of the lease. Empty for the fleet.
    pub(crate) region: String,
}

#[async_trait]
impl Reconciler for Checks {
    type Cache = SnapshotCache;
    type Key = ObjectRef;
    type Step = Vec<Arc<Snapshot>>;

    const NAME: &'static str = "snapshot_checks";
    const RESYNC_INTERVAL: Duration = Duration::from_secs(3600);

    fn affected_keys(&self, _cache: &SnapshotCache, _tenant: &ObjectRef) -> Vec<ObjectRef> {
        Vec::new()
    }

    fn keys(&self, cache: &SnapshotCache) -> Vec<ObjectRef> {
        cache.tenant_keys()
    }

    fn plan(&self, cache: &SnapshotCache, key: &ObjectRef, _now: Timestamp) -> Plan<Self::Step> {
        let snapshots = stored_in(cache, key, &self.region);
        if snapshots.is_empty() {
            return Plan::converged();
        }
        Plan::one("files may have been lost", snapshots)
    }

    async fn step(&self, ctx: &StepCtx, snapshots: &Self::Step) -> Result<StepOutcome, StepError> {
        check(ctx, &self.files, snapshots, Depth::Size).await?;
        Ok(StepOutcome::Converged)
    }
}

/// Returns the snapshots of a tenant cluster whose files the lease of `region` handles, newest first.
fn stored_in(cache: &SnapshotCache, tenant: &ObjectRef, region: &str) -> Vec<Arc<Snapshot>> {
    let all = cache.snapshots_of(tenant).into_iter().rev();
    let own = all.filter(|cached| has_file(&cached.object) && cached.object.status.region == region);
    own.map(|cached| Arc::clone(&cached.object)).collect()
}

/// Checks the files of `snapshots` for at most [`CHECK_TIMEOUT`], and updates their phases.
pub(crate) async fn check(
    ctx: &StepCtx,
    files: &Files,
    snapshots: &[Arc<Snapshot>],
    depth: Depth,
) -> Result<(), StepError> {
    let deadline = ctx.clock.mono() + CHECK_TIMEOUT;
    for snapshot in snapshots {
        check_until(ctx, files, snapshot, depth, deadline).await?;
        Box::pin(check_changes_until(ctx, files, snapshot, depth, deadline)).await?;
    }
    Ok(())
}

/// Checks the files of the changes after `snapshot` for at most [`CHECK_TIMEOUT`], and updates their `readError`.
pub(crate) async fn check_changes(
    ctx: &StepCtx,
    files: &Files,
    snapshot: &Snapshot,
    depth: Depth,
) -> Result<(), StepError> {
    check_changes_until(ctx, files, snapshot, depth, ctx.clock.mono() + CHECK_TIMEOUT).await
}

async fn check_changes_until(
    ctx: &StepCtx,
    files: &Files,
    snapshot: &Snapshot,
    depth: Depth,
    deadline: Duration,
) -> Result<(), StepError> {
    let Some(checked) = snapshot.status.changes.as_deref() else {
        return Ok(());
    };

    let left = deadline.saturating_sub(ctx.clock.mono());
    let read = Box::pin(read_changes(files, snapshot, checked, depth));
    let result = timeout(ctx.clock.as_ref(), left, read).await;
    let problem = match result.unwrap_or_else(|elapsed| Err(StorageError::from(elapsed).into())) {
        Ok(()) => String::new(),
        Err(SnapshotError::Storage(error)) if error.is_bad_file() => error.to_string(),
        Err(error) => {
            tracing::debug!(snapshot = snapshot.name(), %error, "cannot check the files of changes");
            return Ok(());
        }
    };

    if problem.is_empty() == checked.read_error.is_empty() {
        return Ok(());
    }
    retry_on_conflict(|| Box::pin(try_set_read_error(ctx, snapshot, checked, &problem))).await
}

async fn read_changes(
    files: &Files,
    snapshot: &Snapshot,
    changes: &ChangeArchive,
    depth: Depth,
) -> Result<(), SnapshotError> {
    let storage = files.storage(snapshot).await?;
    for file in &changes.files {
        match depth {
            Depth::Size if changes.read_error.is_empty() => storage.check_size(file).await?,
            Depth::Size | Depth::Content => storage.verify(file).await?,
        }
    }
    Ok(())
}

/// Records the result of a check, unless a merge has replaced some of the `checked` files since.
async fn try_set_read_error(
    ctx: &StepCtx,
    snapshot: &Snapshot,
    checked: &ChangeArchive,
    problem: &str,
) -> Result<(), StepError> {
    if let Some(mut latest) = latest_version(&ctx.objects, snapshot).await?
        && let Some(changes) = &mut latest.status.changes
        && changes.files.starts_with(&checked.files)
    {
        problem.clone_into(&mut changes.read_error);
        ctx.commit(vec![latest.update()?]).await?;
        tracing::warn!(
            namespace = snapshot.namespace(),
            snapshot = snapshot.name(),
            problem,
            "the state of the files of changes has changed"
        );
    }
    Ok(())
}

/// Checks the files of the snapshots before `new`, which is stored and about to complete. Retention then acts at once,
/// and must not count on a file that is lost. This takes at most [`CHECK_TIMEOUT`].
pub(crate) async fn check_earlier(
    ctx: &StepCtx,
    files: &Files,
    cache: &SharedCache<SnapshotCache>,
    new: &Snapshot,
) -> Result<(), StepError> {
    let deadline = ctx.clock.mono() + CHECK_TIMEOUT;
    let tenant = tenant_key(new);
    let schedule = cache.read(|cache| cache.schedule_of(&tenant));

    let mut series = Vec::new();
    for stored in cache.read(|cache| stored_in(cache, &tenant, &new.status.region)) {
        let mut snapshot = Snapshot::clone(&stored);
        snapshot.status.phase = check_until(ctx, files, &stored, Depth::Size, deadline).await?;
        Box::pin(check_changes_until(ctx, files, &stored, Depth::Size, deadline)).await?;

        let can_expire = retention_of(schedule.as_ref(), &snapshot).is_some();
        if can_expire && snapshot.status.trigger == new.status.trigger {
            series.push(snapshot);
        }
    }
    series.reverse();

    let Some(retention) = retention_of(schedule.as_ref(), new) else {
        return Ok(());
    };
    let newest = StoredCopy {
        is_complete: true,
        ..as_copy(new)
    };

    // Each round reads one more file. If that is damaged, others take its place.
    let mut checked = BTreeSet::from([series.len()]);
    loop {
        let copies = Vec::from_iter(series.iter().map(as_copy).chain([newest]));
        let replacements = retention.replacements(&copies, |_, _| true);
        let Some(&index) = replacements.difference(&checked).next() else {
            return Ok(());
        };
        checked.insert(index);
        series[index].status.phase = check_until(ctx, files, &series[index], Depth::Content, deadline).await?;
    }
}

/// Checks the file of `snapshot`, unless that takes beyond `deadline`. Returns the phase that it has afterwards.
async fn check_until(
    ctx: &StepCtx,
    files: &Files,
    snapshot: &Snapshot,
    depth: Depth,
    deadline: Duration,
) -> Result<SnapshotPhase, StepError> {
    // The key of the file is resealed and still opens it, unlike the values inside.
    if let Some(time) = snapshot.status.taken_at
        && files.sources.needs_deleted_key(time).await?
    {
        set_phase(ctx, snapshot, SnapshotPhase::Unreadable, KEY_DELETED).await?;
        return Ok(SnapshotPhase::Unreadable);
    }

    let left = deadline.saturating_sub(ctx.clock.mono());
    if left.is_zero() {
        return Ok(snapshot.status.phase);
    }

    let (phase, message) = match timeout(ctx.clock.as_ref(), left, Box::pin(read(files, snapshot, depth))).await {
        Ok(Ok(())) => (SnapshotPhase::Completed, String::new()),
        Ok(Err(SnapshotError::Storage(error))) if error.is_bad_file() => (SnapshotPhase::Unreadable, error.to_string()),
        Ok(Err(error)) => {
            tracing::debug!(snapshot = snapshot.name(), %error, "cannot check the file of a snapshot");
            return Ok(snapshot.status.phase);
        }
        Err(_elapsed) => {
            tracing::warn!(
                namespace = snapshot.namespace(),
                snapshot = snapshot.name(),
                "the storage is too slow to check all snapshots"
            );
            return Ok(snapshot.status.phase);
        }
    };
    set_phase(ctx, snapshot, phase, &message).await?;
    Ok(phase)
}

async fn read(files: &Files, snapshot: &Snapshot, depth: Depth) -> Result<(), SnapshotError> {
    let file = snapshot.status.file.as_ref().ok_or(SnapshotError::NoFile)?;
    let storage = files.storage(snapshot).await?;
    match (depth, snapshot.status.phase) {
        // A file of the right size may have been found damaged.
        (Depth::Content, _) | (_, SnapshotPhase::Unreadable) => Ok(storage.verify(file).await?),
        (Depth::Size, _) => Ok(storage.check_size(file).await?),
    }
}

/// Gives a snapshot that has a file the `phase`, unless it has it already.
pub(crate) async fn set_phase(
    ctx: &StepCtx,
    snapshot: &Snapshot,
    phase: SnapshotPhase,
    message: &str,
) -> Result<(), StepError> {
    if snapshot.status.phase == phase {
        return Ok(());
    }

    tracing::warn!(
        namespace = snapshot.namespace(),
        snapshot = snapshot.name(),
        ?phase,
        problem = message,
        "the state of a snapshot's file has changed"
    );
    retry_on_conflict(|| Box::pin(try_set_phase(ctx, snapshot, phase, message))).await
}

async fn try_set_phase(
    ctx: &StepCtx,
    snapshot: &Snapshot,
    phase: SnapshotPhase,
    message: &str,
) -> Result<(), StepError> {
    let snapshots = ctx.objects.api::<Snapshot>().within(snapshot.namespace());
    let latest = snapshots.get_opt(snapshot.name()).await?;
    let Some(mut latest) = latest.filter(|latest| latest.metadata.uid == snapshot.metadata.uid && has_file(latest))
    else {
        return Ok(());
    };

    latest.status.phase = phase;
    message.clone_into(&mut latest.status.message);
    ctx.commit(vec![latest.update()?]).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{KEY_RETIRED_AT, context, files_without_storage};

    #[tokio::test]
    async fn snapshot_that_needs_a_deleted_key_is_unreadable() {
        let ctx = context();
        let files = files_without_storage(&ctx);
        let deadline = ctx.clock.mono() + CHECK_TIMEOUT;

        for (time, expected) in [
            (KEY_RETIRED_AT, SnapshotPhase::Unreadable),
            (KEY_RETIRED_AT.plus(Duration::from_secs(1)), SnapshotPhase::Completed),
        ] {
            let mut snapshot = Snapshot::default();
            snapshot.metadata.name = "nightly".to_owned();
            snapshot.metadata.namespace = Some("p-default".to_owned());
            snapshot.status.phase = SnapshotPhase::Completed;
            snapshot.status.taken_at = Some(time);

            let phase = Box::pin(check_until(&ctx, &files, &snapshot, Depth::Size, deadline)).await;
            assert_eq!(phase.unwrap(), expected);
        }
    }
}
