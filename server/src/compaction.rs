//! Automatic compaction of the management group and of all tenant key spaces.
//!
//! Every server samples each group's revision, and the group's leader compacts to the sample that is as old as the
//! retention. Only key spaces that have old versions are compacted, so idle tenants cause no writes.

use crate::config::HistorySection;
use crate::standalone::RevisionHistory;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_consensus::{GroupId, Node};
use hanse_state::{Access, KeySpace, Role, Store, StoreError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Number of checks per retention period. History is kept for at most two checks longer than the retention.
const CHECKS_PER_RETENTION: u32 = 5;
/// Maximum interval between checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of compactions in flight, so that a throttled tenant does not hold up the others.
const MAX_CONCURRENT_COMPACTIONS: usize = 16;

/// Starts the compaction of the groups of which this server has a replica.
pub(crate) fn spawn(settings: HistorySection, node: &Node, clock: &SharedClock, supervisor: &Supervisor) {
    let kind = TaskKind::BestEffort;
    let node = node.clone();
    let clock = Arc::clone(clock);
    let stop = supervisor.shutdown_token().phase(kind.phase());
    supervisor.spawn(kind, "compaction", async move {
        stop.run_until_cancelled(run_all(settings, &node, &clock)).await;
        Ok(())
    });
}

/// Runs one loop per group, so that a group without quorum does not hold up the others.
async fn run_all(settings: HistorySection, node: &Node, clock: &SharedClock) {
    let mut stores = node.stores();
    let mut started = BTreeSet::new();
    let mut loops = FuturesUnordered::new();
    loop {
        let groups = Vec::from_iter(stores.borrow_and_update().keys().copied());
        for group in groups.into_iter().filter(|group| started.insert(*group)) {
            let seconds = match group {
                GroupId::MANAGEMENT => settings.management_seconds,
                _ => settings.tenant_seconds,
            };
            loops.push(run(node, group, Duration::from_secs(seconds), clock));
        }
        tokio::select! {
            Some(group) = loops.next() => { started.remove(&group); }
            Ok(()) = stores.changed() => {}
            else => return,
        }
    }
}

/// Compacts `group`, and returns it when this server no longer has a replica.
async fn run(node: &Node, group: GroupId, retention: Duration, clock: &SharedClock) -> GroupId {
    let mut history = RevisionHistory::default();
    while let Some(store) = node.store(group) {
        let store: &dyn Store = store.as_ref();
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
    group
}

async fn compact(store: &dyn Store, space: KeySpace, revision: i64) {
    let access = Access { space, epoch: None };
    match store.compact(&access, revision).await {
        // The key space was compacted, dropped or moved in the meantime.
        Ok(_) | Err(StoreError::Compacted { .. } | StoreError::Fenced { .. } | StoreError::NotOwner { .. }) => {}
        Err(error) => tracing::warn!(
            keyspace = access.space.tenant(),
            %error,
            "automatic compaction failed; will retry"
        ),
    }
}
