//! Chooses the snapshot from which a time is restored (docs/design/backups.md#restoring-to-a-point-in-time).

use super::history::{ChangeArchive, TimeInterval};
use super::snapshot::Snapshot;
use super::snapshot_rules::is_restorable;
use crate::tenants::VirtualClusterInstance;
use crate::time::Timestamp;

/// Why a time cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRestorable {
    /// No time can be restored.
    #[error("the tenant cluster has no history; `hanse snapshot list` shows why, and the snapshots to restore instead")]
    NoHistory,
    /// Only other times can.
    #[error("the history does not have {wanted}; the nearest time that can be restored is {nearest}")]
    OtherTime {
        /// The time that was asked for.
        wanted: Timestamp,
        /// The nearest one that can be restored.
        nearest: Timestamp,
    },
    /// The time can, but not from the snapshot that the request names.
    #[error("the snapshot does not have the time {0}; omit its name")]
    OtherSnapshot(Timestamp),
}

/// Returns the changes after a snapshot, unless any of its files is known to be unreadable.
pub fn readable_changes(snapshot: &Snapshot) -> Option<&ChangeArchive> {
    let changes = snapshot.status.changes.as_deref()?;
    (is_restorable(snapshot) && changes.read_error.is_empty()).then_some(changes)
}

/// Returns the one of a tenant cluster's `snapshots` from which the time `at` is restored.
///
/// `open_until` is the current time if the tenant cluster has `status.history.since`. The newest chain then reaches up
/// to it, although its latest changes are not archived yet.
///
/// # Errors
///
/// Returns the nearest time that can be restored, if `at` cannot.
pub fn choose<'a>(
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
    at: Timestamp,
    open_until: Option<Timestamp>,
) -> Result<&'a Snapshot, NotRestorable> {
    let mut snapshots = Vec::from_iter(snapshots);
    snapshots.sort_by_key(|snapshot| snapshot.status.sequence);

    let mut candidates: Vec<(TimeInterval, &Snapshot)> = Vec::new();
    for snapshot in snapshots {
        if let Some(changes) = readable_changes(snapshot) {
            candidates.extend(changes.intervals.iter().map(|interval| (*interval, snapshot)));
        }
    }
    if let Some(now) = open_until
        && let Some((newest, _)) = candidates.last_mut()
    {
        newest.until = newest.until.max(now);
    }

    // Of two chains that have the time, the newer one has fewer changes to read.
    let newest_first = candidates.into_iter().rev();
    match newest_first.min_by_key(|(interval, _)| interval.distance(at)) {
        Some((interval, snapshot)) if interval.contains(at) => Ok(snapshot),
        Some((interval, _)) => Err(NotRestorable::OtherTime {
            wanted: at,
            nearest: interval.nearest(at),
        }),
        None => Err(NotRestorable::NoHistory),
    }
}

/// Returns the one of the `snapshots` of `tenant` that serves a request for the time `at`. `named` is the snapshot that
/// the request names, or empty. The time is never later than `now`, so no request waits for changes of the future.
///
/// # Errors
///
/// Returns an error if `at` cannot be restored, or not from the named snapshot.
pub fn choose_for_request<'a>(
    tenant: &VirtualClusterInstance,
    snapshots: &[&'a Snapshot],
    named: &str,
    at: Timestamp,
    now: Timestamp,
) -> Result<&'a Snapshot, NotRestorable> {
    let since = tenant.status.history.as_ref().and_then(|history| history.since);
    let open_until = since.map(|_| now.floor_to_second());
    let chosen = choose(snapshots.iter().copied(), at, open_until)?;
    if named.is_empty() || chosen.name() == named {
        return Ok(chosen);
    }

    // A client may repeat the response to a dry run, and two snapshots can have the same time.
    let own = snapshots.iter().copied().filter(|snapshot| snapshot.name() == named);
    choose(own, at, None).map_err(|_| NotRestorable::OtherSnapshot(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::history::HistoryStatus;
    use crate::services::snapshot::SnapshotPhase;

    fn second(number: i64) -> Timestamp {
        Timestamp::from_millis(number * 1000)
    }

    fn chain(sequence: i64, intervals: &[(i64, i64)], read_error: &str) -> Snapshot {
        let intervals = intervals.iter().map(|&(from, until)| TimeInterval {
            from: second(from),
            until: second(until),
        });

        let mut snapshot = Snapshot::default();
        snapshot.metadata.name = format!("s{sequence}");
        snapshot.status.phase = SnapshotPhase::Completed;
        snapshot.status.sequence = sequence;
        snapshot.status.changes = Some(Box::new(ChangeArchive {
            intervals: intervals.collect(),
            read_error: read_error.to_owned(),
            ..ChangeArchive::default()
        }));
        snapshot
    }

    #[test]
    fn time_is_restored_from_the_newest_chain_that_has_it_or_refused_with_the_nearest() {
        let chains = [
            chain(3, &[(58, 70)], ""),
            chain(1, &[(0, 9)], "the file is missing"),
            chain(2, &[(10, 20), (40, 60)], ""),
        ];
        for (at, now, expected) in [
            (10, None, Ok(2)),
            (57, None, Ok(2)),
            (59, None, Ok(3)),
            (5, None, Err(10)),
            (25, Some(90), Err(20)),
            (35, None, Err(40)),
            (80, None, Err(70)),
            (80, Some(90), Ok(3)),
            (99, Some(90), Err(90)),
        ] {
            let chosen = choose(&chains, second(at), now.map(second));
            let expected = expected.map_err(|nearest| NotRestorable::OtherTime {
                wanted: second(at),
                nearest: second(nearest),
            });
            assert_eq!(chosen.map(|snapshot| snapshot.status.sequence), expected, "{at}");
        }

        let without_changes = [Snapshot::default()];
        let refusal = choose(&without_changes, second(1), Some(second(2))).err();
        assert_eq!(refusal, Some(NotRestorable::NoHistory));
    }

    #[test]
    fn named_snapshot_must_have_the_time_and_never_reaches_into_the_future() {
        let older = chain(1, &[(10, 60)], "");
        let newer = chain(2, &[(58, 70)], "");
        let mut tenant = VirtualClusterInstance::default();
        tenant.status.history = Some(Box::new(HistoryStatus {
            since: Some(second(10)),
            ..HistoryStatus::default()
        }));

        let future = NotRestorable::OtherTime {
            wanted: second(99),
            nearest: second(90),
        };
        for (named, at, expected) in [
            ("", 59, Ok(2)),
            ("s1", 59, Ok(1)),
            ("s2", 80, Ok(2)),
            ("s1", 80, Err(NotRestorable::OtherSnapshot(second(80)))),
            ("s2", 99, Err(future)),
        ] {
            let chosen = choose_for_request(&tenant, &[&older, &newer], named, second(at), second(90));
            assert_eq!(
                chosen.map(|snapshot| snapshot.status.sequence),
                expected,
                "{named} {at}"
            );
        }
    }
}
