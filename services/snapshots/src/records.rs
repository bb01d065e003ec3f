//! Linearizable reads, for the steps that cannot rely on the cache.

use crate::cache::stored_bytes;
use bytes::Bytes;
use hanse_api::access::limits::SNAPSHOT_STORAGE_BYTES;
use hanse_api::kinds::SNAPSHOTS;
use hanse_api::services::Snapshot;
use hanse_api::services::snapshot::SnapshotTrigger;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::limits::project_limits;
use hanse_controller::{StepCtx, StepError};
use hanse_state::objects::{ObjectError, Objects, Op, Stored};
use hanse_state::{Access, StoreError, pb};

/// Histories leave this fraction of a project's limit to the other snapshots, without which no restore can be undone.
const RESERVE_DIVISOR: u64 = 4;

/// Reads a snapshot again. Returns `None` if it no longer exists.
pub(crate) async fn latest_version(
    objects: &Objects,
    snapshot: &Snapshot,
) -> Result<Option<Box<Stored<Snapshot>>>, ObjectError> {
    let snapshots = objects.api::<Snapshot>().within(snapshot.namespace());
    let latest = snapshots.get_opt(snapshot.name()).await?;
    let latest = latest.filter(|latest| latest.metadata.uid == snapshot.metadata.uid);
    Ok(latest.map(Box::new))
}

/// Returns a revision that has every acknowledged write of a key space. Fails if the key space is closed.
pub(crate) async fn current_revision(ctx: &StepCtx, access: &Access) -> Result<i64, StoreError> {
    let request = pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        ..Default::default()
    };
    let response = ctx.tenants.range(access, request).await?;
    Ok(response.header.unwrap_or_default().revision)
}

/// Returns the size that a project's snapshots may reach with the files of `snapshot`.
pub(crate) async fn byte_limit(ctx: &StepCtx, snapshot: &Snapshot) -> Result<u64, StepError> {
    let limits = project_limits(ctx, snapshot.namespace()).await?.limits;
    let max = limits.get(&SNAPSHOT_STORAGE_BYTES);
    if snapshot.status.trigger == SnapshotTrigger::History {
        return Ok(max - max / RESERVE_DIVISOR);
    }
    Ok(max)
}

/// Fails with a conflict if `matches` is true for a tenant cluster in `namespace`, and also if one is undecodable.
pub(crate) async fn require_no_tenant(
    ctx: &StepCtx,
    namespace: &str,
    matches: impl Fn(&VirtualClusterInstance) -> bool,
) -> Result<(), StepError> {
    let tenants = ctx.objects.api::<VirtualClusterInstance>().within(namespace);
    let mut found = Vec::new();
    let scan = tenants.scan(|tenant| tenant.map(|tenant| found.extend(matches(&tenant).then_some(tenant.key.name))));
    scan.await?;
    match found.first() {
        Some(name) => Err(StepError::Conflict(format!("tenant cluster {name}"))),
        None => Ok(()),
    }
}

/// Returns the precondition under which a project's snapshots may grow by `size`, or `None` if that exceeds `max`.
pub(crate) async fn reserve(
    objects: &Objects,
    namespace: &str,
    size: u64,
    max: u64,
) -> Result<Option<Op>, ObjectError> {
    let snapshots = objects.api::<Snapshot>().within(namespace);
    let mut total = size;
    let scan = snapshots.scan(|snapshot| {
        // As in the cache, one that is undecodable does not count.
        total += snapshot.map_or(0, |snapshot| stored_bytes(&snapshot.object));
        Ok(())
    });
    let revision = scan.await?;
    Ok((total <= max).then(|| Op::none_modified_since(&SNAPSHOTS, namespace, revision)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::{clock::SystemClock, rng::SystemRng, supervisor::Supervisor};
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::objects::ObjectKey;
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps, Store};
    use std::sync::Arc;

    #[tokio::test]
    async fn only_one_region_gets_the_rest_of_the_quota() {
        let supervisor = Supervisor::default();
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
        };
        let store: Arc<dyn Store> = LocalStore::open(GroupId::MANAGEMENT, deps).unwrap();
        let objects = Objects::new(store);
        let complete = |name: &str| {
            let snapshot = serde_json::json!({ "spec": { "tenant": name }, "status": { "file": { "sizeBytes": 4 } } });
            Op::put(ObjectKey::new(&SNAPSHOTS, "p-a", name), &snapshot, None).unwrap()
        };
        objects.commit(vec![complete("old")]).await.unwrap();
        let eu = reserve(&objects, "p-a", 4, 10).await.unwrap().unwrap();
        let us = reserve(&objects, "p-a", 4, 10).await.unwrap().unwrap();
        objects.commit(vec![complete("eu"), eu]).await.unwrap();
        objects.commit(vec![complete("us"), us]).await.unwrap_err();
        assert!(reserve(&objects, "p-a", 4, 10).await.unwrap().is_none());
    }
}
