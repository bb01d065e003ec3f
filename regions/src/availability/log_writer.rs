//! Extends the stored incident log of a registry. Its end shows readers that the records are still being kept.
//!
//! One server does so until it fails, and then one that has seen what happened since. The lease cannot choose that
//! server, because it returns at once to a holder that has restarted and seen nothing. Each commit requires the
//! revision that it extends.

use std::sync::Arc;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::kinds::INCIDENT_LOGS;
use hanse_api::tenants::availability::{IncidentLog, LOG_INTERVAL, Trouble};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_controller::reconciler::COMMIT_TIMEOUT;
use hanse_controller::{ObjectRef, SharedCache};
use hanse_state::StoreError;
use hanse_state::objects::{Conflict as _, ObjectError, Objects, Op};

use super::observer::{MANAGEMENT_LOG, Observer, log_name, regional_log_name};
use crate::cache::ManagementCache;

/// Interval at which a server checks whether it is its turn.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a change of the log after which another server continues it.
pub(super) const TAKEOVER_AFTER: Duration = Duration::from_millis(6500);
/// Time with a quorum for which a server that has missed something leaves the log to those that have not.
const WITNESS_WAIT: Duration = Duration::from_secs(4);

/// What a server knows about the stored log.
#[derive(Clone, Copy, Debug)]
struct Turn {
    /// True if this server wrote it last.
    is_own: bool,
    /// True if this server has been observing since its end.
    is_witness: bool,
    /// Time since this server saw it change.
    unchanged_for: Duration,
    /// Time for which this server has been able to write.
    writable_for: Duration,
}

impl Turn {
    fn is_due(self) -> bool {
        if self.is_own {
            self.unchanged_for >= LOG_INTERVAL
        } else if self.is_witness {
            self.unchanged_for >= TAKEOVER_AFTER
        } else {
            self.unchanged_for >= TAKEOVER_AFTER && self.writable_for >= WITNESS_WAIT
        }
    }
}

/// Writes the log whenever it is this server's turn, until the future is dropped.
pub(super) async fn run(
    objects: Objects,
    cache: Arc<SharedCache<ManagementCache>>,
    observer: Observer,
    clock: SharedClock,
) {
    let mut known = None;
    let mut written = None;
    let mut changed_at = clock.mono();
    let mut writable_since = clock.mono();
    loop {
        clock.sleep(CHECK_INTERVAL).await;
        let now = clock.mono();
        let is_writable = cache.is_live() && objects.store().has_leader();
        if !is_writable {
            writable_since = now;
        }

        let planned = cache.read(|cache| {
            let Some(name) = log_name(cache) else {
                return Ok(Vec::new());
            };
            let revision = cache.incident_logs.get_by_name(&name).map(|stored| stored.revision);
            if revision != known {
                known = revision;
                changed_at = now;
            }

            let turn = Turn {
                is_own: revision.is_some() && revision == written,
                is_witness: observer.is_witness(cache, &name),
                unchanged_for: now.saturating_sub(changed_at),
                writable_for: now.saturating_sub(writable_since),
            };
            if !is_writable || !turn.is_due() {
                return Ok(Vec::new());
            }
            plan(cache, &observer, &name)
        });

        match commit(&objects, &clock, planned).await {
            Ok(revision) => written = revision.or(written),
            // Another server was first.
            Err(error) if error.is_conflict() => {}
            Err(error) => tracing::warn!(error = error_chain(&error), "cannot write the incident log; will retry"),
        }
    }
}

/// Records the time from the end of the management group's log until `now` as unobserved, in a recovery or a restore.
/// It would otherwise count as an outage, although the lost servers may have served and extended the log.
///
/// # Errors
///
/// Returns an error if the log cannot be read or written.
pub async fn mark_unobserved(objects: &Objects, now: Timestamp) -> Result<(), ObjectError> {
    let Some(mut log) = objects.api::<IncidentLog>().get_readable(MANAGEMENT_LOG).await? else {
        return Ok(());
    };

    log.object.spec.observe(Some(Trouble::Unobserved), now);
    objects.commit(vec![log.update()?]).await.map(drop)
}

/// Commits the planned operations, if there are any, and returns the revision.
async fn commit(
    objects: &Objects,
    clock: &SharedClock,
    planned: Result<Vec<Op>, ObjectError>,
) -> Result<Option<i64>, ObjectError> {
    let ops = planned?;
    if ops.is_empty() {
        return Ok(None);
    }

    let result = timeout(clock.as_ref(), COMMIT_TIMEOUT, Box::pin(objects.commit(ops))).await;
    let revision = result.map_err(|_| StoreError::Timeout)??;
    Ok(Some(revision))
}

fn plan(cache: &ManagementCache, observer: &Observer, name: &str) -> Result<Vec<Op>, ObjectError> {
    let mut ops = Vec::from_iter(delete_unused(cache, name));

    // Without records, no reader needs the log.
    if cache.availability.objects().next().is_some() {
        let key = ObjectRef::cluster_scoped(name).key(INCIDENT_LOGS);
        let log = IncidentLog::new(&INCIDENT_LOGS, "", name, observer.current_log(cache, name));
        let revision = cache.incident_logs.get_by_name(name).map(|stored| stored.revision);
        ops.push(Op::put(key, &log, revision)?);
    }
    Ok(ops)
}

/// Returns the deletion of a log whose registry is void, once no record names it.
fn delete_unused(cache: &ManagementCache, own: &str) -> Option<Op> {
    let is_written = |name: &str| {
        let mut registries = cache.registries.objects();
        name == own || registries.any(|it| regional_log_name(it.spec.group, it.spec.generation) == name)
    };
    let is_named = |name: &str| {
        let mut records = cache.availability.objects();
        records.any(|record| record.spec.situation().log == name)
    };

    let mut logs = cache.incident_logs.iter();
    let (key, unused) = logs.find(|(key, _)| !is_written(&key.name) && !is_named(&key.name))?;
    Some(Op::Delete {
        key: key.key(INCIDENT_LOGS),
        expected: unused.revision,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_writer_goes_first_and_a_witness_before_a_restarted_server() {
        for (server, unchanged_for, writable_for, expected) in [
            ("own witness", 4, 60, false),
            ("own witness", 5, 60, true),
            ("witness", 6, 60, false),
            ("witness", 7, 0, true),
            ("restarted", 6, 6, false),
            ("restarted", 60, 3, false),
            ("restarted", 60, 4, true),
        ] {
            let turn = Turn {
                is_own: server.contains("own"),
                is_witness: server.contains("witness"),
                unchanged_for: Duration::from_secs(unchanged_for),
                writable_for: Duration::from_secs(writable_for),
            };
            assert_eq!(turn.is_due(), expected, "{turn:?}");
        }
    }
}
