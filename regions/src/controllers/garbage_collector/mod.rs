//! Owner-reference garbage collector.
//!
//! Deletes objects whose owners are gone, and completes foreground and orphaning deletions once the dependents have
//! been handled. The decision logic is in [`hanse_api::ownership`].
//!
//! The leader of the management group watches every deletable kind and maintains an ownership index ([`graph`]). Each
//! object that a change may affect is reconciled against the current contents of the store ([`act`]). A new leader
//! rebuilds the index from lists, so no state has to be transferred. The collector also empties terminating projects
//! ([`contents`]). Decisions that need the complete set of an object's dependents wait until the index has caught up
//! with the change that triggered them.

mod act;
mod contents;
mod graph;

use crate::apiserver::backend::{Backend, registry_error};
use crate::kinds::{KINDS, Kind};
use act::Job;
use futures::future::{BoxFuture, FutureExt, select_all};
use futures::stream::{FuturesUnordered, StreamExt};
use graph::{Graph, ObjectId, PartialObject};
use hanse_api::kinds::{EVENTS, PROJECTS};
use hanse_api::ownership::DeletionState;
use hanse_api::status::{Reason, Status};
use hanse_runtime::BoxError;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::work_queue::WorkQueue;
use hanse_state::Role;
use hanse_state::objects::{ObjectEvent, ObjectWatch, StoredObject};
use std::sync::LazyLock;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Maximum number of objects that are reconciled concurrently.
const WORKERS: usize = 8;
/// Interval between leadership checks.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying a decision that waits for the index to catch up.
const INDEX_LAG_DELAY: Duration = Duration::from_millis(20);
/// Interval between full resyncs, which detect deleted owners of kinds that are not watched.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
/// Initial and maximum backoff after a failure.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));
/// Number of consecutive failures for one object at which a warning is logged.
const WARN_AFTER_FAILURES: u32 = 5;

/// Kinds that are subject to garbage collection.
static COLLECTED_KINDS: LazyLock<Vec<&'static dyn Kind>> = LazyLock::new(|| {
    KINDS
        .iter()
        .copied()
        // Events expire on their own after a short time.
        .filter(|k| k.verbs().contains(&"delete") && !k.is_alias() && k.stored_as() != &EVENTS)
        .collect()
});

/// Runs the collector whenever this server is the leader, until `stop` is cancelled.
pub(crate) async fn run(backend: Backend, stop: CancellationToken) -> Result<(), BoxError> {
    let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
    loop {
        let session = async {
            if !is_leader(&backend) {
                return backend.clock.sleep(LEADER_CHECK_INTERVAL).await;
            }
            match Session::open(&backend).await {
                Ok(session) => {
                    backoff.reset();
                    if let Err(reason) = session.run().await {
                        tracing::debug!(reason, "rebuilding the garbage collector's index");
                    }
                }
                Err(error) => tracing::warn!(error = error.message, "failed to start the garbage collector"),
            }
            backend.clock.sleep(backoff.next(backend.rng.as_ref())).await;
        };
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = session => {}
        }
    }
}

fn is_leader(backend: &Backend) -> bool {
    backend.objects.store().status().role == Role::Leader
}

type ReconcileFuture = BoxFuture<'static, (ObjectId, Result<(), Box<Status>>)>;

/// State of the collector from one initial listing until leadership or a watch is lost.
struct Session<'a> {
    backend: &'a Backend,
    watches: Vec<ObjectWatch>,
    /// For each watch, the revision up to which all events have been received.
    synced_revisions: Vec<i64>,
    graph: Graph,
    queue: WorkQueue<ObjectId>,
    resync_at: Duration,
}

impl<'a> Session<'a> {
    /// Lists every collected kind and starts a watch from the revision of each list.
    async fn open(backend: &'a Backend) -> Result<Self, Box<Status>> {
        let mut session = Self {
            backend,
            watches: Vec::with_capacity(COLLECTED_KINDS.len()),
            synced_revisions: Vec::with_capacity(COLLECTED_KINDS.len()),
            graph: Graph::new(COLLECTED_KINDS.iter().position(|kind| kind.names() == &PROJECTS)),
            queue: WorkQueue::new(WORKERS),
            // The initial listing queues every relevant object, so no resync is due yet.
            resync_at: backend.clock.mono() + RESYNC_INTERVAL,
        };
        for (kind_index, kind) in COLLECTED_KINDS.iter().enumerate() {
            let revision = session.list_kind(kind_index, *kind).await?;
            let watch = backend.objects.watch(kind.stored_as(), None, revision).await;
            session.watches.push(watch.map_err(|e| registry_error(&e))?);
            session.synced_revisions.push(revision);
        }
        Ok(session)
    }

    async fn list_kind(&mut self, kind_index: usize, kind: &dyn Kind) -> Result<i64, Box<Status>> {
        let (mut pages, mut revision) = (self.backend.objects.pager(kind.stored_as(), None), 0);
        while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
            revision = list.revision;
            for stored in &list.items {
                self.put(kind_index, stored);
            }
        }
        Ok(revision)
    }

    /// Runs until this server loses leadership, or until a watch ends or expires.
    async fn run(mut self) -> Result<(), &'static str> {
        let mut runs: FuturesUnordered<ReconcileFuture> = FuturesUnordered::new();
        while is_leader(self.backend) {
            self.start_due(&runs);
            let now = self.backend.clock.mono();
            let due = self
                .queue
                .next_due()
                .map_or(LEADER_CHECK_INTERVAL, |due| due.saturating_sub(now));
            let next_event = select_all(self.watches.iter_mut().map(|watch| watch.next().boxed()));
            let next_event = next_event.map(|(event, kind_index, _)| (event, kind_index));
            tokio::select! {
                (event, kind_index) = next_event => match event {
                    Some(Ok(event)) => self.handle_event(kind_index, event)?,
                    Some(Err(_)) | None => return Err("a watch ended"),
                },
                Some((id, outcome)) = runs.next(), if !runs.is_empty() => self.finish(&id, outcome),
                () = self.backend.clock.sleep(due.min(LEADER_CHECK_INTERVAL)) => {}
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, kind_index: usize, event: ObjectEvent) -> Result<(), &'static str> {
        let synced = match &event {
            // More events with the same revision may follow.
            ObjectEvent::Put { new, .. } => new.revision - 1,
            ObjectEvent::Deleted { revision, .. } => revision - 1,
            ObjectEvent::Progress { revision } => *revision,
            ObjectEvent::Expired { .. } => 0,
        };
        if let Some(before) = self.synced_revisions.get_mut(kind_index) {
            *before = synced.max(*before);
        }
        match event {
            ObjectEvent::Put { new, .. } => self.put(kind_index, &new),
            ObjectEvent::Deleted { old, .. } => {
                let Some(partial) = decode_metadata(&old) else {
                    return Ok(());
                };
                let affected = self.graph.remove(&object_id(kind_index, &old), &partial.metadata.uid);
                self.enqueue(affected);
            }
            ObjectEvent::Progress { .. } => {}
            ObjectEvent::Expired { .. } => return Err("a watch fell behind"),
        }
        Ok(())
    }

    fn put(&mut self, kind_index: usize, stored: &StoredObject) {
        if let Some(partial) = decode_metadata(stored) {
            let affected = self
                .graph
                .put(object_id(kind_index, stored), partial.metadata, stored.revision);
            self.enqueue(affected);
        }
    }

    fn enqueue(&mut self, ids: Vec<ObjectId>) {
        let now = self.backend.clock.mono();
        for id in ids {
            self.queue.wake(id, now);
        }
    }

    /// Returns true if the index reflects all changes up to `revision`.
    fn is_synced_to(&self, revision: i64) -> bool {
        let idle = |watch: &ObjectWatch| watch.progress().is_some_and(|to| to >= revision);
        let mut watches = self.watches.iter().zip(&self.synced_revisions);
        watches.all(|(watch, synced)| *synced >= revision || idle(watch))
    }

    fn start_due(&mut self, runs: &FuturesUnordered<ReconcileFuture>) {
        let now = self.backend.clock.mono();
        if now >= self.resync_at {
            self.resync_at = now + RESYNC_INTERVAL;
            let all = self.graph.all().cloned().collect();
            self.enqueue(all);
        }
        while let Some(id) = self.queue.take(now) {
            let (Some(kind), Some(info)) = (COLLECTED_KINDS.get(id.kind), self.graph.node_info(&id)) else {
                self.queue.finish_unchanged(&id, None, now);
                continue;
            };
            let needs_all_dependents = matches!(
                info.stage,
                DeletionState::WaitingForDependents | DeletionState::OrphaningDependents
            );
            if needs_all_dependents && !self.is_synced_to(info.revision) {
                self.queue.finish_unchanged(&id, Some(now + INDEX_LAG_DELAY), now);
                continue;
            }
            let job = Job {
                kind: *kind,
                id,
                info,
                kinds: &COLLECTED_KINDS,
            };
            let backend = self.backend.clone();
            runs.push(
                async move {
                    let outcome = act::reconcile(&backend, &job).await;
                    (job.id, outcome)
                }
                .boxed(),
            );
        }
    }

    fn finish(&mut self, id: &ObjectId, outcome: Result<(), Box<Status>>) {
        let now = self.backend.clock.mono();
        let Err(status) = outcome else {
            return self.queue.finish_unchanged(id, None, now);
        };
        let failures = self.queue.failures(id);
        let wait = RETRY_BACKOFF
            .0
            .saturating_mul(1 << failures.min(16))
            .min(RETRY_BACKOFF.1);
        self.queue.finish_failed(id, now + wait, now);
        let (namespace, name, error) = (&id.namespace, &id.name, &status.message);
        if failures == WARN_AFTER_FAILURES && status.reason != Reason::Conflict {
            tracing::warn!(namespace, name, error, "failed to garbage-collect an object; retrying");
        } else {
            tracing::debug!(namespace, name, error, "failed to garbage-collect an object");
        }
    }
}

fn object_id(kind: usize, stored: &StoredObject) -> ObjectId {
    ObjectId {
        kind,
        namespace: stored.namespace.clone(),
        name: stored.name.clone(),
    }
}

/// Decodes the metadata that the index needs. Objects that cannot be decoded are never collected.
fn decode_metadata(stored: &StoredObject) -> Option<PartialObject> {
    match serde_json::from_slice(&stored.value) {
        Ok(seen) => Some(seen),
        Err(error) => {
            tracing::warn!(%error, name = stored.name, "failed to decode a stored object; it will not be garbage-collected");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_stored_kind_is_watched_twice() {
        let stored: BTreeSet<String> = COLLECTED_KINDS.iter().map(|k| format!("{:?}", k.stored_as())).collect();
        assert_eq!(stored.len(), COLLECTED_KINDS.len());
        assert!(
            COLLECTED_KINDS
                .iter()
                .any(|k| k.names().plural == "virtualclusterinstances")
        );
        assert!(!COLLECTED_KINDS.iter().any(|k| k.names().plural == "namespaces"));
    }
}
