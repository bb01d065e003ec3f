//! Automatic compaction of the management group and of all tenant key spaces.
//!
//! Every server samples each group's revision, and the group's leader compacts to the sample that is as old as the
//! retention. Only key spaces that have old versions are compacted, so idle tenants cause no writes.

use crate::config::HistorySection;
use crate::standalone::RevisionHistory;
use futures::StreamExt;
use hanse_consensus::Node;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_state::{Access, KeySpace, Role, Store, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// Number of checks per retention period. History is kept for at most two checks longer than the retention.
const CHECKS_PER_RETENTION: u32 = 5;
/// Maximum interval between checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of compactions in flight, so that a throttled tenant does not hold up the others.
const MAX_CONCURRENT_COMPACTIONS: usize = 16;

/// Starts the compaction tasks of both groups.
pub(crate) fn spawn(settings: HistorySection, node: &Node, clock: &SharedClock, supervisor: &Supervisor) {
    let groups: [(Arc<dyn Store>, u64); 2] = [
        (node.management(), settings.management_seconds),
        (node.tenants(), settings.tenant_seconds),
    ];
    for (store, seconds) in groups {
        let (kind, clock) = (TaskKind::BestEffort, Arc::clone(clock));
        let stop = supervisor.shutdown_token().phase(kind.phase());
        let name = format!("compaction of group {}", store.machine().group());
        supervisor.spawn(kind, name, async move {
            stop.run_until_cancelled(run(store.as_ref(), Duration::from_secs(seconds), &clock))
                .await;
            Ok(())
        });
    }
}

async fn run(store: &dyn Store, retention: Duration, clock: &SharedClock) {
    let mut history = RevisionHistory::default();
    loop {
        history.record(clock.mono(), store.revision());
        if let Some(revision) = history.revision_before(retention, clock.mono())
            && store.status().role == Role::Leader
        {
            futures::stream::iter(store.machine().spaces_with_history(revision))
                .for_each_concurrent(MAX_CONCURRENT_COMPACTIONS, |space| compact(store, space, revision))
                .await;
        }
        clock
            .sleep(MAX_CHECK_INTERVAL.min(retention / CHECKS_PER_RETENTION))
            .await;
    }
}

async fn compact(store: &dyn Store, space: KeySpace, revision: i64) {
    let access = Access { space, epoch: None };
    match store.compact(&access, revision).await {
        // The key space was compacted or dropped in the meantime.
        Ok(_) | Err(StoreError::Compacted { .. } | StoreError::Fenced { .. }) => {}
        Err(error) => tracing::warn!(
            keyspace = access.space.tenant(),
            %error,
            "automatic compaction failed; will retry"
        ),
    }
}
