//! Decides which chains of a tenant cluster are recorded, when it needs a new one, and which expire. No I/O.

use crate::cache::SnapshotCache;
use crate::schedules::DEFAULT_MIN_AGE;
use hanse_api::Timestamp;
use hanse_api::fleet::uptime::Expiry;
use hanse_api::services::Snapshot;
use hanse_api::services::history::{ChangeArchive, DEFAULT_HISTORY_HOURS, HistoryStatus, TimeInterval};
use hanse_api::services::history_rules::readable_changes;
use hanse_api::services::retention::MAX_CLOCK_SKEW;
use hanse_api::services::snapshot::{SnapshotPhase, SnapshotTrigger};
use hanse_api::services::snapshot_rules::{SnapshotSettings, blocker, written_version};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_base::backoff::Backoff;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::{CachedObject, ObjectRef, uptime};
use std::time::Duration;

/// Maximum number of chains of a tenant cluster, and of its snapshots that have started none.
pub(super) const MAX_CHAINS: usize = 8;
/// A chain is renewed once its changes are as large as its snapshot, within these two sizes. It ends at twice that
/// size, which bounds the memory of a restore.
const MIN_RENEWAL_BYTES: u64 = 32 << 20;
const MAX_RENEWAL_BYTES: u64 = 128 << 20;
/// Number of intervals at which a chain is renewed. It ends at twice as many.
const RENEWAL_INTERVALS: usize = 8;
/// Time between two snapshots of a history. Each that has not started a chain makes it eight times as long.
const RENEWAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(3600));
/// Number of doublings of that time for each such snapshot.
const DOUBLINGS_PER_FAILURE: u32 = 3;

/// A snapshot and the changes after it.
#[derive(Clone, Copy)]
pub(super) struct Chain<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) changes: &'a ChangeArchive,
}

impl<'a> Chain<'a> {
    fn readable(snapshot: &'a Snapshot) -> Option<Self> {
        let changes = readable_changes(snapshot)?;
        Some(Self { snapshot, changes })
    }

    /// Returns true if any time can be restored from it.
    fn has_begun(self) -> bool {
        !self.changes.intervals.is_empty()
    }

    /// Returns true if a restore is waiting for changes that are not archived yet.
    fn is_awaited(self) -> bool {
        self.changes.requested_until > self.changes.until()
    }

    /// Returns true if it has `factor` times the size at which it is renewed.
    fn has_outgrown(self, factor: u8) -> bool {
        let bytes = self.snapshot.status.bytes.clamp(MIN_RENEWAL_BYTES, MAX_RENEWAL_BYTES);
        self.changes.bytes() >= bytes * u64::from(factor)
            || self.changes.intervals.len() >= RENEWAL_INTERVALS * usize::from(factor)
    }
}

/// The history of an existing tenant cluster, as a cache has it.
pub(super) struct History<'a> {
    cache: &'a SnapshotCache,
    pub(super) tenant: &'a CachedObject<VirtualClusterInstance>,
    pub(super) settings: &'a SnapshotSettings,
    /// It is 0 if no changes are to be archived.
    hours: u32,
    /// Its finished snapshots that are not being deleted, oldest first.
    snapshots: Vec<&'a CachedObject<Snapshot>>,
    has_unfinished_snapshot: bool,
}

impl<'a> History<'a> {
    /// Returns the history of the tenant cluster with this tenant key.
    pub(super) fn of(cache: &'a SnapshotCache, key: &ObjectRef) -> Option<Self> {
        let (tenant, settings) = cache.tenant(key)?;

        let mut snapshots = cache.snapshots_of(key);
        snapshots.retain(|cached| cached.object.status.trigger == SnapshotTrigger::History);
        snapshots.retain(|cached| cached.object.metadata.deletion_timestamp.is_none());
        let count = snapshots.len();
        snapshots.retain(|cached| cached.object.status.phase.is_finished());

        Some(Self {
            cache,
            tenant,
            settings,
            hours: cache.history_hours(&tenant.object, settings),
            has_unfinished_snapshot: snapshots.len() < count,
            snapshots,
        })
    }

    /// Returns the time for which a chain is kept. One that was recorded before the history was switched off stays too.
    fn period(&self) -> Duration {
        let hours = match self.hours {
            0 => DEFAULT_HISTORY_HOURS,
            hours => hours,
        };
        Duration::from_secs(u64::from(hours) * 3600)
    }

    /// Returns true if a control plane may be writing.
    fn is_running(&self) -> bool {
        let tenant = &self.tenant.object;
        let is_sleeping = tenant.status.is_asleep() && tenant.status.phase == Phase::Sleeping;
        !is_sleeping && blocker(tenant).is_none()
    }

    /// Returns true if its region is cut off. It may then be awake, but nothing can be archived.
    fn is_cut_off(&self) -> bool {
        self.tenant.object.status.store.cut_off_since.is_some()
    }

    fn can_grow(&self, chain: Chain<'_>) -> bool {
        let tenant = &self.tenant.object;
        let status = &chain.snapshot.status;
        let store = &tenant.status.store;

        // A move whose target was lost has undone the writes there, and the store cannot tell.
        let may_have_lost_writes = store.failed_at.is_some() && store.failed_at >= status.taken_at;
        // A restore checks only the version of the snapshot.
        let has_same_version = status.kubernetes_version == written_version(tenant);

        self.hours > 0
            && chain.changes.end_reason.is_empty()
            && !chain.has_outgrown(2)
            && has_same_version
            && !may_have_lost_writes
            && store.restore_command.is_empty()
            && self.cache.residency_allows(chain.snapshot)
    }

    fn chains(&self) -> Vec<Chain<'a>> {
        let snapshots = self.snapshots.iter().copied();
        snapshots.filter_map(|cached| Chain::readable(&cached.object)).collect()
    }

    /// Returns the chain that has all times from its last interval until now.
    fn open(&self) -> Option<Chain<'a>> {
        let newest = self.chains().into_iter().rfind(|chain| chain.has_begun());
        newest.filter(|chain| self.can_grow(*chain))
    }

    /// Returns the chain that takes the place of the open one as soon as it has an interval.
    fn starting(&self) -> Option<Chain<'a>> {
        let newest = Chain::readable(&self.snapshots.last().copied()?.object);
        newest.filter(|chain| !chain.has_begun() && self.can_grow(*chain))
    }

    /// Returns the chains whose changes must be received now.
    pub(super) fn recorded(&self) -> Vec<Chain<'a>> {
        let open = self.open().filter(|chain| self.is_running() || chain.is_awaited());
        open.into_iter().chain(self.starting()).collect()
    }

    /// Returns true if the open `chain` is known to have the times after its last write.
    ///
    /// A running tenant cluster has a watch, which ends the chain if the data goes back in time. A sleeping one has
    /// none, but each restore, recovery and repair gives it a new host epoch.
    fn reaches_present(&self, chain: Chain<'_>) -> bool {
        self.is_running() || chain.changes.host_epoch == self.tenant.object.status.placement.epoch
    }

    /// Returns the time from which a new snapshot is needed, if nothing else changes until then.
    pub(super) fn renewal_time(&self, now: Timestamp) -> Option<Timestamp> {
        if self.hours == 0 || !self.is_running() || self.is_cut_off() {
            return None;
        }
        if self.has_unfinished_snapshot || self.starting().is_some() {
            return None;
        }

        let needed = match self.open() {
            Some(chain) if chain.has_outgrown(1) || self.is_misplaced(chain.snapshot) => now,
            Some(chain) if chain.changes.files.is_empty() => return None,
            // Until the chain ends, nothing that was deleted after its snapshot expires.
            Some(chain) => chain.snapshot.status.taken_at.unwrap_or_default().plus(self.period()),
            None if self.settings.history_hours.is_some() => now,
            None => {
                let created = self.tenant.object.metadata.creation_timestamp;
                created.unwrap_or_default().plus(DEFAULT_MIN_AGE)
            }
        };
        Some(needed.max(self.end_of_backoff(now)))
    }

    /// Returns true if a new snapshot would go to another storage than `snapshot`.
    fn is_misplaced(&self, snapshot: &Snapshot) -> bool {
        let residency = self.cache.residency(snapshot.namespace()).unwrap_or_default();
        let region = residency.snapshot_region(&self.tenant.object.status.store.region);
        snapshot.status.region != region || snapshot.status.bucket != self.settings.bucket
    }

    fn end_of_backoff(&self, now: Timestamp) -> Timestamp {
        let newest_first = self.snapshots.iter().rev();
        let failures = newest_first.take_while(|cached| last_time(&cached.object).is_none());
        let failures = u32::try_from(failures.count()).unwrap_or(u32::MAX);
        let delay = RENEWAL_BACKOFF.delay(failures.saturating_mul(DOUBLINGS_PER_FAILURE));

        let finished = self.snapshots.last().and_then(|last| last.object.status.finished_at);
        // A time that was recorded while a clock was ahead would suspend the history.
        let finished = finished.filter(|time| *time <= now.plus(MAX_CLOCK_SKEW));
        finished.unwrap_or_default().plus(delay)
    }

    /// Returns the snapshots that expire, each with the earliest time at which it may be deleted.
    pub(super) fn expiries(&self, now: Timestamp) -> Vec<(&'a CachedObject<Snapshot>, Timestamp)> {
        let recorded = self.recorded();
        let uptime_seconds = uptime::cached(&self.cache.uptime);
        let surplus = self.surplus(now);

        let mut expiries = Vec::new();
        for &cached in self.snapshots.iter().rev() {
            let snapshot = cached.object.as_ref();
            if recorded.iter().any(|chain| chain.snapshot.name() == snapshot.name()) {
                continue;
            }

            let time = if surplus.contains(&snapshot.name()) {
                now
            } else {
                self.expiry(snapshot).earliest(now, uptime_seconds)
            };
            expiries.push((cached, time));
        }
        expiries
    }

    /// Returns the names of the snapshots beyond [`MAX_CHAINS`], which are deleted early.
    ///
    /// Each restore starts a chain. By age alone, a few attempts to find the right time would delete the chain that has
    /// that time.
    fn surplus(&self, now: Timestamp) -> Vec<&'a str> {
        let growing = Vec::from_iter(self.open().into_iter().chain(self.starting()));
        let all = self.snapshots.iter().copied().map(|cached| cached.object.as_ref());
        let (chains, failed): (Vec<&'a Snapshot>, Vec<&'a Snapshot>) =
            all.partition(|snapshot| snapshot.status.changes.is_some());

        let mut surplus = Vec::new();
        for mut group in [chains, failed] {
            let count = group.len().saturating_sub(MAX_CHAINS);
            group.retain(|snapshot| growing.iter().all(|chain| chain.snapshot.name() != snapshot.name()));
            group.sort_by_key(|snapshot| coverage(snapshot, now));
            for snapshot in group.into_iter().take(count) {
                surplus.push(snapshot.name());
            }
        }
        surplus
    }

    fn expiry(&self, snapshot: &Snapshot) -> Expiry {
        let status = &snapshot.status;
        let time = last_time(snapshot).or(status.taken_at).unwrap_or_default();
        let last_write = status.changes.as_ref().map_or(0, |changes| changes.uptime_seconds);
        let uptime_seconds = last_write.max(status.uptime_seconds);
        Expiry {
            time: time.plus(self.period()),
            uptime_seconds: uptime_seconds.saturating_add(self.period().as_secs()),
        }
    }

    /// Returns `status.history` of the tenant cluster. Archiving more changes does not change it.
    pub(super) fn status(&self) -> Option<Box<HistoryStatus>> {
        let all = self
            .chains()
            .into_iter()
            .flat_map(|chain| chain.changes.intervals.iter().copied());
        let mut intervals = join(all.collect());

        let problem = self.problem().unwrap_or_default();
        let healthy = self
            .open()
            .filter(|chain| problem.is_empty() && self.reaches_present(*chain));
        let last_time = healthy.and_then(|chain| chain.changes.until());
        let current = last_time.and_then(|time| intervals.iter().position(|interval| interval.contains(time)));
        let mut since = current.map(|index| intervals.remove(index).from);
        if is_planted(Bug::UnarchivedTime) {
            since = since.map(|time| time.minus(Duration::from_secs(60)));
        }

        if since.is_none() && intervals.is_empty() && problem.is_empty() {
            return None;
        }
        Some(Box::new(HistoryStatus {
            hours: self.hours,
            since,
            intervals,
            problem,
        }))
    }

    fn problem(&self) -> Option<String> {
        if let Some(chain) = self.open().or_else(|| self.starting()) {
            if self.is_cut_off() {
                return Some("its region is cut off".to_owned());
            }
            return Some(chain.changes.write_error.clone());
        }
        if self.hours == 0 || !self.is_running() {
            return None;
        }

        let last = &self.snapshots.last()?.object;
        let cause = match last.status.changes.as_deref() {
            _ if last.status.phase != SnapshotPhase::Completed => &last.status.message,
            Some(changes) if !changes.read_error.is_empty() => &changes.read_error,
            Some(changes) if changes.intervals.is_empty() => &changes.end_reason,
            // The chain has ended normally, and the next one is about to start.
            Some(_) | None => return None,
        };
        (!cause.is_empty()).then(|| format!("snapshot {} is not usable, and will be replaced: {cause}", last.name()))
    }
}

/// Returns the last time that was archived after a snapshot.
fn last_time(snapshot: &Snapshot) -> Option<Timestamp> {
    snapshot.status.changes.as_ref()?.until()
}

/// Returns the part of the time since its start that the chain of `snapshot` can restore, in millionths. Of chains with
/// the same length, the oldest has the least.
fn coverage(snapshot: &Snapshot, now: Timestamp) -> u128 {
    let Some(changes) = snapshot.status.changes.as_deref() else {
        return 0;
    };

    let lengths = changes
        .intervals
        .iter()
        .map(|interval| interval.until.since(interval.from));
    let covered: Duration = lengths.sum();
    let age = now.since(snapshot.status.taken_at.unwrap_or_default());
    covered.as_millis() * 1_000_000 / age.as_millis().max(1)
}

/// Sorts intervals, and joins those that have no second between them.
fn join(mut intervals: Vec<TimeInterval>) -> Vec<TimeInterval> {
    intervals.sort_by_key(|interval| interval.from);

    let mut joined: Vec<TimeInterval> = Vec::new();
    for interval in intervals {
        match joined.last_mut() {
            Some(last) if interval.from <= last.until.plus(Duration::from_secs(1)) => {
                last.until = last.until.max(interval.until);
            }
            Some(_) | None => joined.push(interval),
        }
    }
    joined
}
