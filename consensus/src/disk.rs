//! Low disk space protection: rejects writes that add data before a disk is full. Reads and deletions continue.
//!
//! Every server monitors its own disk and those of its peers. Writes continue while a majority of the voters has space,
//! and a server that runs out of it then stops. A server that the majority needs keeps running, and writes are rejected
//! instead. The condition is not recorded in the log, so it clears by itself once space is freed.
//! Tenant writes are rejected first. Management writes are accepted down to half the threshold, because freeing space
//! depends on the control plane's leases.
//! Kubernetes updates many objects before it deletes them, so each tenant has a [`CleanupBudget`] for such updates,
//! down to three quarters of the threshold.
//! A group with named members depends only on the disks of its own voters.

use crate::codec::pb;
use crate::transport::peers::Peers;
use crate::transport::status::ping_all;
use crate::types::{GroupId, Member, NodeId, quorum};
use hanse_base::BoxError;
use hanse_telemetry::metrics::{MetricFamily, gauge_value};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};
use tokio_util::sync::CancellationToken;

/// Interval between free space checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Sentinel for free space that has not been measured yet.
const UNKNOWN: u64 = u64::MAX;
/// Bytes that each tenant may write through one server to clean up, until the disks have enough space again.
const CLEANUP_BYTES: u64 = 2 << 20;
/// Bytes that it may write in addition for each one that it has deleted. A pod is written about three times first.
const CLEANUP_BYTES_PER_DELETED: u64 = 4;

/// Which writes that add data the disks of a group have space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskSpace {
    /// All.
    Enough,
    /// Only those with which tenants clean up.
    ForCleanup,
    /// None.
    Exhausted,
}

impl DiskSpace {
    /// Returns the disk space of a group of tenants. `lacks` tells whether a majority lacks a number of free bytes.
    fn of_tenants(threshold: u64, limit: u64, lacks: impl Fn(u64) -> bool) -> Self {
        if !lacks(threshold) {
            Self::Enough
        } else if lacks(limit - limit / 4) {
            Self::Exhausted
        } else {
            Self::ForCleanup
        }
    }
}

/// What a tenant has written since the disks became nearly full. Every write takes space until it is compacted, however
/// little it adds to the live data.
#[derive(Debug)]
pub(crate) struct CleanupBudget {
    initial_live_bytes: u64,
    written_bytes: u64,
}

impl CleanupBudget {
    /// Creates the budget of a key space that now has `live_bytes`.
    pub(crate) const fn new(live_bytes: u64) -> Self {
        Self {
            initial_live_bytes: live_bytes,
            written_bytes: 0,
        }
    }

    /// Takes `bytes` from the budget of a key space that now has `live_bytes`. Returns false if they do not fit.
    pub(crate) const fn take(&mut self, bytes: u64, live_bytes: u64) -> bool {
        let deleted = self.initial_live_bytes.saturating_sub(live_bytes);
        let earned = deleted.saturating_mul(CLEANUP_BYTES_PER_DELETED);

        let written = self.written_bytes.saturating_add(bytes);
        if written > CLEANUP_BYTES.saturating_add(earned) {
            return false;
        }
        self.written_bytes = written;
        true
    }
}

/// The disk that stores a server's data.
pub trait Disk: Send + Sync + 'static {
    /// Returns the number of free bytes.
    ///
    /// # Errors
    ///
    /// Returns an error if the file system cannot be queried.
    fn free(&self) -> io::Result<u64>;
}

/// Free space of this server's disk and of its peers' disks.
pub(crate) struct DiskMonitor {
    /// The monitored disk, and the minimum free bytes that a majority must have.
    watched: OnceLock<(Box<dyn Disk>, u64)>,
    local_free: AtomicU64,
    /// Lowest free space within the majority that has the most.
    min_free: AtomicU64,
    /// Current threshold in bytes. It is raised while writes are rejected, to avoid flapping.
    threshold: AtomicU64,
    /// The disk space of each local group with named members.
    named_groups: Mutex<BTreeMap<GroupId, DiskSpace>>,
}

impl fmt::Debug for DiskMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskMonitor")
            .field("min_free", &self.min_free)
            .finish_non_exhaustive()
    }
}

impl Default for DiskMonitor {
    fn default() -> Self {
        Self {
            watched: OnceLock::new(),
            local_free: AtomicU64::new(UNKNOWN),
            min_free: AtomicU64::new(UNKNOWN),
            threshold: AtomicU64::new(0),
            named_groups: Mutex::default(),
        }
    }
}

/// Returns the threshold with hysteresis: once free space falls below `limit`, it must recover to 25% above it.
fn threshold(limit: u64, previous: u64, min_free: u64) -> u64 {
    let raised = limit.saturating_add(limit / 4);
    if min_free < limit || previous > limit && min_free < raised {
        raised
    } else {
        limit
    }
}

/// Returns true if `peer` has every entry that was applied in `earlier`. A voter that lags cannot replace another one.
fn has_reached(peer: &pb::StatusReply, earlier: &pb::StatusReply) -> bool {
    earlier.groups.iter().all(|earlier| {
        let found = peer.groups.iter().find(|status| status.group == earlier.group);
        found.is_none_or(|status| status.last_index >= earlier.applied_index)
    })
}

impl DiskMonitor {
    /// Starts monitoring this server's disk. Only the first call sets the disk and the limit.
    pub(crate) fn watch(&self, disk: Box<dyn Disk>, limit: u64) {
        let (_, limit) = self.watched.get_or_init(|| (disk, limit));
        self.threshold.store(*limit, Ordering::Relaxed);
        self.refresh(&[], true, 1);
    }

    /// Returns the free bytes to report to peers, or 0 if unknown.
    pub(crate) fn reported_free(&self) -> u64 {
        match self.local_free.load(Ordering::Relaxed) {
            UNKNOWN => 0,
            free => free.max(1),
        }
    }

    /// Returns which writes may add data to `group`.
    pub(crate) fn space_of(&self, group: GroupId) -> DiskSpace {
        if let Some(space) = self.named_groups.lock().get(&group) {
            return *space;
        }
        let Some((_, limit)) = self.watched.get() else {
            return DiskSpace::Enough;
        };

        let threshold = self.threshold.load(Ordering::Relaxed);
        let min_free = self.min_free.load(Ordering::Relaxed);
        match group {
            GroupId::MANAGEMENT if min_free < threshold / 2 => DiskSpace::Exhausted,
            GroupId::MANAGEMENT => DiskSpace::Enough,
            _ => DiskSpace::of_tenants(threshold, *limit, |needed| min_free < needed),
        }
    }

    /// Returns true if ordinary writes that add data to `group` must be rejected.
    fn rejects_writes(&self, group: GroupId) -> bool {
        self.space_of(group) != DiskSpace::Enough
    }

    /// Measures this server's disk, and combines the result with the values that the other voters reported. Returns
    /// true if this server must stop.
    fn refresh(&self, others: &[u64], is_voter: bool, voters: usize) -> bool {
        let Some((disk, limit)) = self.watched.get() else {
            return false;
        };

        match disk.free() {
            Ok(free) => self.local_free.store(free, Ordering::Relaxed),
            Err(error) => tracing::warn!(%error, "cannot determine the free space of the data directory's disk"),
        }
        let local_free = self.local_free.load(Ordering::Relaxed);

        let mut free: Vec<u64> = others
            .iter()
            .map(|free| if *free == 0 { UNKNOWN } else { *free })
            .collect();
        if is_voter {
            free.push(local_free);
        }
        free.sort_unstable();
        // A majority of the voters has at least this much.
        let of_majority = free.iter().nth_back(voters / 2).copied();
        let min_free = of_majority.or(free.first().copied()).unwrap_or(local_free);

        let previous = self.threshold.load(Ordering::Relaxed);
        let current = threshold(*limit, previous, min_free);
        self.min_free.store(min_free, Ordering::Relaxed);
        self.threshold.store(current, Ordering::Relaxed);

        if current > previous {
            let free_mib = min_free >> 20;
            let local_free_mib = local_free >> 20;
            tracing::error!(
                free_mib,
                local_free_mib,
                "a server's disk is nearly full: rejecting writes that add data until space is freed"
            );
        } else if current < previous {
            tracing::info!(free_mib = min_free >> 20, "a majority has enough free disk space again");
        }

        // The gap between the two limits keeps all servers running if their disks fill at the same rate.
        local_free < limit / 2 && of_majority.is_some_and(|free| free >= current)
    }

    /// Decides for each of `groups` whether a majority of its voters has space. `replies` includes this server's.
    fn refresh_named(&self, groups: &[pb::GroupStatus], replies: &[pb::StatusReply]) {
        let Some((_, limit)) = self.watched.get() else { return };

        let mut spaces = self.named_groups.lock();
        let previous = std::mem::take(&mut *spaces);
        for status in groups {
            let Some(voters) = status.membership.as_ref().and_then(|all| all.configs.last()) else {
                continue;
            };

            let group = GroupId(status.group);
            let rejected = previous.get(&group).is_some_and(|space| *space != DiskSpace::Enough);
            let threshold = limit.saturating_add(if rejected { limit / 4 } else { 0 });
            let live = replies.iter().filter(|reply| voters.ids.contains(&reply.id));
            let lacks = |needed: u64| {
                let full = live.clone().filter(|reply| (1..needed).contains(&reply.free_bytes));
                let full = full.count();
                full > 0 && live.clone().count() - full < quorum(voters.ids.len())
            };

            let space = DiskSpace::of_tenants(threshold, *limit, lacks);
            let rejects = space != DiskSpace::Enough;
            if rejects != rejected {
                tracing::warn!(%group, rejects_writes = rejects, "the free disk space of a group crossed its limit");
            }
            spaces.insert(group, space);
        }
    }

    /// Returns the disk metrics.
    pub(crate) fn families(&self) -> Vec<MetricFamily> {
        let local_free = self.local_free.load(Ordering::Relaxed);
        if local_free == UNKNOWN {
            return Vec::new();
        }
        let named = self
            .named_groups
            .lock()
            .values()
            .any(|space| *space != DiskSpace::Enough);
        let rejects_writes = u64::from(named || self.rejects_writes(GroupId::TENANTS));
        vec![
            gauge_value(
                "hanse_store_disk_free_bytes",
                "Free bytes on the disk of this server's data directory.",
                local_free,
            ),
            gauge_value(
                "hanse_store_disk_rejecting_writes",
                "Whether tenant writes are rejected because no majority of the servers has enough disk space.",
                rejects_writes,
            ),
        ]
    }

    /// Polls free space until `stop` is cancelled or this server must stop. `members` also returns the voters.
    pub(crate) async fn run(
        &self,
        peers: &Peers,
        members: impl Fn() -> (BTreeMap<NodeId, Member>, BTreeSet<NodeId>),
        own_status: impl Fn() -> pb::StatusReply,
        is_mirror: impl Fn(GroupId) -> bool,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        loop {
            let mut earlier = own_status();
            let is_named = |status: &mut pb::GroupStatus| !is_mirror(GroupId(status.group));
            let named: Vec<_> = earlier.groups.extract_if(.., is_named).collect();
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                () = peers.clock().sleep(POLL_INTERVAL) => {}
            }

            let (members, voters) = members();
            let mut replies = ping_all(peers, &members).await;
            replies.push(own_status());
            self.refresh_named(&named, &replies);
            replies.pop();

            replies.retain(|reply| voters.contains(&reply.id) && has_reached(reply, &earlier));
            let others: Vec<u64> = replies.iter().map(|reply| reply.free_bytes).collect();
            if self.refresh(&others, voters.contains(&peers.me()), voters.len()) {
                let reason = "the disk of the data directory is nearly full, and the other servers continue without \
                              this one: free some space and start it again";
                return Err(reason.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    struct FakeDisk(Arc<AtomicU64>);

    impl Disk for FakeDisk {
        fn free(&self) -> io::Result<u64> {
            Ok(self.0.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn writes_are_rejected_below_the_threshold_until_space_is_freed() {
        let free = Arc::new(AtomicU64::new(1000));
        let monitor = DiskMonitor::default();
        assert!(
            !monitor.rejects_writes(GroupId::TENANTS),
            "free space has not been measured yet"
        );
        assert_eq!(monitor.reported_free(), 0);
        monitor.watch(Box::new(FakeDisk(Arc::clone(&free))), 400);
        let rejects_writes = |local_free: u64, others: &[u64]| {
            free.store(local_free, Ordering::Relaxed);
            assert!(!monitor.refresh(others, true, 3), "the server must keep running");
            (
                monitor.rejects_writes(GroupId::TENANTS),
                monitor.rejects_writes(GroupId::MANAGEMENT),
            )
        };
        assert_eq!(rejects_writes(400, &[0, 500]), (false, false), "0 means unknown");
        assert_eq!(rejects_writes(399, &[]), (true, false));
        assert_eq!(monitor.reported_free(), 399);
        assert_eq!(
            rejects_writes(450, &[]),
            (true, false),
            "still below the raised threshold"
        );
        assert_eq!(rejects_writes(500, &[]), (false, false));
        assert_eq!(rejects_writes(450, &[]), (false, false));
        assert_eq!(rejects_writes(900, &[100, 800]), (false, false), "a majority has space");
        assert_eq!(rejects_writes(200, &[800, 800]), (false, false));
        assert_eq!(rejects_writes(100, &[300, 800]), (true, false), "two are nearly full");
        assert_eq!(rejects_writes(100, &[800]), (true, true), "the third is down");
        assert_eq!(rejects_writes(0, &[]), (true, true));
        assert_eq!(monitor.reported_free(), 1);
        assert!(monitor.refresh(&[800, 800], true, 3), "the others do not need it");
    }
}
