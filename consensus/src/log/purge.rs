//! Log retention: decides how much of a group's log to purge.
//!
//! Every member retains some applied entries, so that a briefly absent member can catch up without a snapshot. A leader
//! retains more while a follower or learner lags, because a snapshot is much more expensive. That is bounded too, so
//! that a member that never returns cannot fill the other members' disks. Each member checks once per second.

use crate::config::{LAGGING_RETENTION_FACTOR, Settings};
use crate::error::ConsensusError;
use crate::group::Group;
use crate::log::size::LogSize;
use crate::log::store::LogStore;
use crate::types::{LogId, TypeConfig};
use hanse_base::BoxError;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between retention checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The log indexes that determine how much can be purged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogPosition {
    /// Index of the last applied entry.
    applied: u64,
    /// Index of the last purged entry, or 0.
    purged: u64,
    /// Matched index of the slowest follower, or `None` if this member replicates to no other.
    slowest: Option<u64>,
}

/// Returns the index up to which to purge, or `None` if there is too little to purge.
fn purge_index(settings: &Settings, log: &LogSize, position: LogPosition) -> Option<u64> {
    let LogPosition {
        applied,
        purged,
        slowest,
    } = position;

    let by_bytes = |keep: u64| log.purge_index_for(keep).unwrap_or(0);
    let normal = applied
        .saturating_sub(settings.keep_entries)
        .max(by_bytes(settings.keep_bytes));
    let for_slowest = slowest.map_or(normal, |slowest| normal.min(slowest));

    let hard_limit = applied
        .saturating_sub(settings.keep_entries.saturating_mul(LAGGING_RETENTION_FACTOR))
        .max(by_bytes(settings.max_retained_bytes));
    let purge_index = for_slowest.max(hard_limit).min(applied);

    // A few entries can be large, so a purge that enforces the size limit is never too small.
    let is_large_enough =
        purge_index >= purged.saturating_add(settings.purge_batch_size) || log.bytes() > settings.keep_bytes;
    (purge_index > purged && is_large_enough).then_some(purge_index)
}

async fn purge_if_needed(group: &Group, log: &LogStore) -> Result<(), ConsensusError> {
    let (position, snapshot) = {
        let metrics = group.raft.metrics();
        let observed = metrics.borrow_watched();
        let index_of = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
        let others = observed.replication.iter().flatten().filter(|(id, _)| **id != group.me);
        let position = LogPosition {
            applied: index_of(&observed.last_applied),
            purged: index_of(&observed.purged),
            slowest: others.map(|(_, matched)| index_of(matched)).min(),
        };
        (position, index_of(&observed.snapshot))
    };

    let Some(purge_index) = log.with_size(|size| purge_index(group.settings(), size, position)) else {
        return Ok(());
    };

    let map_error = |error: openraft::errors::Fatal<TypeConfig>| ConsensusError::Raft {
        group: group.id,
        operation: "purge the log",
        reason: error.to_string(),
    };
    // openraft purges only entries that a snapshot covers. Taking one is free, because the state on disk is the
    // snapshot.
    if snapshot < purge_index {
        return group.raft.trigger().snapshot().await.map_err(map_error);
    }

    tracing::debug!(group = %group.id, purge_index, "purging the log");
    group.raft.trigger().purge_log(purge_index).await.map_err(map_error)
}

/// Purges the log periodically until `stop` is cancelled.
pub(crate) async fn run_log_purge(group: Arc<Group>, log: LogStore, stop: CancellationToken) -> Result<(), BoxError> {
    while stop
        .run_until_cancelled(group.clock().sleep(CHECK_INTERVAL))
        .await
        .is_some()
    {
        if let Err(error) = purge_if_needed(&group, &log).await {
            // Raft has stopped. The task that monitors it reports the cause.
            tracing::debug!(group = %group.id, %error, "stopping log purges");
            return Ok(());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns a log of 100 entries of 1 MiB each.
    fn hundred_entries() -> LogSize {
        let mut log = LogSize::default();
        (1..=100).for_each(|index| log.append(index, MIB));
        log
    }

    fn settings(keep_entries: u64, keep_mib: u64, hold_mib: u64) -> Settings {
        Settings {
            keep_entries,
            keep_bytes: keep_mib * MIB,
            max_retained_bytes: hold_mib * MIB,
            purge_batch_size: 10,
            ..Settings::default()
        }
    }

    fn at(applied: u64, slowest: Option<u64>) -> LogPosition {
        LogPosition {
            applied,
            purged: 0,
            slowest,
        }
    }

    #[test]
    fn log_is_bounded_and_retained_longer_for_the_slowest_member() {
        let log = hundred_entries();
        let purge = |settings: Settings, position| purge_index(&settings, &log, position);
        assert_eq!(
            purge(settings(30, 1000, 2000), at(100, None)),
            Some(70),
            "purge by entry count"
        );
        assert_eq!(
            purge(settings(1000, 20, 2000), at(100, None)),
            Some(80),
            "purge by size"
        );
        assert_eq!(
            purge(settings(1000, 20, 2000), at(100, Some(95))),
            Some(80),
            "no member is lagging"
        );
        assert_eq!(
            purge(settings(1000, 20, 2000), at(100, Some(40))),
            Some(40),
            "retained for a lagging member"
        );
        assert_eq!(
            purge(settings(1000, 20, 50), at(100, Some(40))),
            Some(50),
            "retention is bounded in bytes"
        );
        assert_eq!(
            purge(settings(15, 1000, 2000), at(100, Some(0))),
            Some(40),
            "retention is bounded in entries"
        );
        assert_eq!(
            purge(settings(1000, 20, 2000), at(100, Some(0))),
            None,
            "nothing may be purged while a learner has no entries"
        );
        assert_eq!(
            purge(settings(1000, 20, 2000), at(60, None)),
            Some(60),
            "unapplied entries are never purged"
        );
        assert_eq!(
            purge(settings(1000, 1000, 2000), at(100, None)),
            None,
            "the log is within its limits"
        );
    }

    #[test]
    fn small_purges_are_skipped() {
        let log = hundred_entries();
        let position = LogPosition {
            purged: 65,
            ..at(100, None)
        };
        assert_eq!(purge_index(&settings(30, 1000, 2000), &log, position), None);
        let position = LogPosition {
            purged: 60,
            ..at(100, None)
        };
        assert_eq!(purge_index(&settings(30, 1000, 2000), &log, position), Some(70));
    }
}
