//! The `change_archive` controller: runs a task for each chain that is recorded under its lease.
//!
//! **Flow.** A task watches the tenant's key space. It writes what it has received within a minute, when a restore is
//! waiting for it, and once more before it ends. After a failure, it starts again from the stored chain.
//!
//! **Guarantees.** Nothing is uploaded or committed while only keys change that no restore needs. A sleeping tenant
//! cluster has no task, unless a restore is waiting for it. Two tasks of one chain cannot both continue it.

use super::chains::History;
use super::feed::Feed;
use super::recording::Recording;
use super::writer::{WriteError, Writer};
use crate::cache::SnapshotCache;
use crate::error::SnapshotError;
use crate::files::Files;
use crate::metrics::SnapshotMetrics;
use crate::queue::FairQueue;
use crate::records::latest_version;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_controller::{ObjectRef, Plan, Reconciler, SharedCache, StepCtx, StepError, StepOutcome, Tenure};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Minimum time between two writes of a chain.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failure that may not happen again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay after a failure of the storage, whose client has already retried, and after one that a user must repair.
const LONG_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Time that the last write gets when the lease ends. It saves the next holder a gap, or a new snapshot.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The time that a restore is waiting for. Dropping the sender ends the task, after its last write.
type Requests = watch::Receiver<Option<Timestamp>>;
/// The tasks of one tenant cluster, by the UID of their snapshot.
type Tasks = BTreeMap<String, watch::Sender<Option<Timestamp>>>;

/// Reconciler of the tasks that archive changes. Its keys are tenant keys.
pub(crate) struct Archiver {
    tenure: Tenure,
    /// Region of the lease. Empty for the fleet.
    region: String,
    writer: Arc<Writer>,
    /// By tenant key. No entry is empty.
    tasks: Mutex<BTreeMap<ObjectRef, Tasks>>,
}

/// The step of the `change_archive` controller: makes the tasks of a tenant cluster those of these chains.
#[derive(Debug)]
pub(crate) struct Step {
    tenant: ObjectRef,
    recorded: Vec<Snapshot>,
}

impl Archiver {
    /// Creates the reconciler for one tenure. `cache` is the one that its controller plans from.
    pub(crate) fn new(
        tenure: &Tenure,
        files: Files,
        region: &str,
        metrics: SnapshotMetrics,
        cache: Arc<SharedCache<SnapshotCache>>,
    ) -> Self {
        let writer = Writer {
            ctx: tenure.ctx.clone(),
            files,
            cache,
            metrics,
            uploads: FairQueue::default(),
        };
        Self {
            tenure: tenure.clone(),
            region: region.to_owned(),
            writer: Arc::new(writer),
            tasks: Mutex::default(),
        }
    }

    fn start(&self, snapshot: &Snapshot) -> watch::Sender<Option<Timestamp>> {
        let (sender, requests) = watch::channel(None);
        let writer = Arc::clone(&self.writer);
        let snapshot = snapshot.clone();
        let cancel = self.tenure.cancel.clone();

        // The end of the lease stops the controller, which drops the sender.
        self.tenure.spawn(Self::NAME, async move {
            let handover = async {
                cancel.cancelled().await;
                writer.ctx.clock.sleep(HANDOVER_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                () = handover => {}
                () = Box::pin(run(&writer, &snapshot, requests)) => {}
            }
        });
        sender
    }
}

#[async_trait]
impl Reconciler for Archiver {
    type Cache = SnapshotCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "change_archive";
    const RESYNC_INTERVAL: Duration = Duration::from_secs(3600);

    fn affected_keys(&self, cache: &SnapshotCache, tenant: &ObjectRef) -> Vec<ObjectRef> {
        let is_affected = cache.has_changes_in(tenant, &self.region) || self.tasks.lock().contains_key(tenant);
        Vec::from_iter(is_affected.then(|| tenant.clone()))
    }

    fn keys(&self, cache: &SnapshotCache) -> Vec<ObjectRef> {
        let mut keys = cache.tenant_keys();
        keys.retain(|tenant| cache.has_changes_in(tenant, &self.region));
        keys.extend(self.tasks.lock().keys().cloned());
        keys
    }

    fn plan(&self, cache: &SnapshotCache, key: &ObjectRef, _now: Timestamp) -> Plan<Step> {
        let chains = History::of(cache, key).map(|history| history.recorded());
        let snapshots = chains.into_iter().flatten().map(|chain| chain.snapshot);
        let own = snapshots.filter(|snapshot| snapshot.status.region == self.region);
        let step = Step {
            tenant: key.clone(),
            recorded: own.cloned().collect(),
        };
        Plan::one("the chains that are recorded may have changed", step)
    }

    async fn step(&self, _ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let mut all = self.tasks.lock();
        let mut before = all.remove(&step.tenant).unwrap_or_default();

        let mut tasks = Tasks::new();
        for snapshot in &step.recorded {
            let uid = &snapshot.metadata.uid;
            let task = before.remove(uid).unwrap_or_else(|| self.start(snapshot));
            let changes = snapshot.status.changes.as_ref();
            task.send_replace(changes.and_then(|changes| changes.requested_until));
            tasks.insert(uid.clone(), task);
        }

        if !tasks.is_empty() {
            all.insert(step.tenant.clone(), tasks);
        }
        Ok(StepOutcome::Converged)
    }
}

/// Archives the changes after `snapshot`, until the chain ends or is no longer recorded.
async fn run(writer: &Writer, snapshot: &Snapshot, mut requests: Requests) {
    let namespace = snapshot.namespace();
    let name = snapshot.name();
    while let Err(error) = Box::pin(archive(writer, snapshot, &mut requests)).await {
        // The last write of a tenant cluster that was deleted or is being restored cannot succeed.
        if requests.has_changed().is_err() {
            tracing::debug!(namespace, snapshot = name, %error, "cannot archive the last changes");
            return;
        }

        tracing::warn!(namespace, snapshot = name, %error, "cannot archive changes");
        writer.metrics.history_failures.inc();
        if let WriteError::Transfer(cause) = &error
            && let Err(error) = Box::pin(writer.report(snapshot, cause)).await
        {
            tracing::warn!(namespace, snapshot = name, %error, "cannot report why changes are not archived");
        }

        let delay = match error {
            WriteError::Record(_) | WriteError::Transfer(SnapshotError::Store(_)) => RETRY_DELAY,
            WriteError::Transfer(_) => LONG_RETRY_DELAY,
        };
        writer.ctx.clock.sleep(delay).await;
    }
}

/// Continues the stored chain of `snapshot`, until it ends, is no longer recorded, or a write fails.
async fn archive(writer: &Writer, snapshot: &Snapshot, requests: &mut Requests) -> Result<(), WriteError> {
    let ctx = &writer.ctx;
    let latest = latest_version(&ctx.objects, snapshot).await?;
    let stored = latest.and_then(|latest| latest.object.status.changes);
    let Some(stored) = stored.filter(|stored| stored.end_reason.is_empty()) else {
        return Ok(());
    };

    let recording = Recording::resume(&stored, ctx.clock.wall());
    let mut feed = Feed::new(ctx, &snapshot.spec.tenant_uid, recording);
    loop {
        wait_until_due(ctx, &mut feed, requests).await;
        let is_last = requests.has_changed().is_err();
        let caught_up = Box::pin(feed.catch_up()).await;

        // What was received before the store failed is the most valuable part of the history.
        let batch = feed.recording.take_batch();
        if caught_up.is_ok() || !batch.changes.is_empty() {
            feed.receive_during(Box::pin(writer.write(snapshot, &batch))).await?;
        }
        caught_up.map_err(SnapshotError::Store)?;

        if is_last || batch.end_reason.is_some() {
            return Ok(());
        }
        feed.receive_during(ctx.clock.sleep(WRITE_INTERVAL)).await;
    }
}

/// Receives changes until a write is due, or the chain is no longer recorded.
async fn wait_until_due(ctx: &StepCtx, feed: &mut Feed<'_>, requests: &mut Requests) {
    loop {
        let now = ctx.clock.wall();
        feed.recording.check_clock(now);

        let requested = *requests.borrow_and_update();
        let due = feed.recording.next_write(requested);
        if due.is_some_and(|time| time <= now) {
            return;
        }

        let timer = async {
            match due {
                Some(time) => ctx.clock.sleep(time.since(now)).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = requests.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = feed.receive() => {}
            () = timer => {}
        }
    }
}
