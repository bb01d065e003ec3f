//! The in-memory state of one key space: its index, leases, compact revision, fence and watchers.

mod closing;

use crate::error::StoreError;
use crate::key_space::SpaceUsage;
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::Shared;
use crate::mvcc::cost::change_cost;
use crate::mvcc::index::{Index, Version};
use crate::mvcc::pending_responses::PendingResponses;
use crate::mvcc::record::{Alarm, LeaseRecord, RestoreState, SpaceRecord};
use crate::mvcc::shares::{LiveUsage, Shares};
use crate::mvcc::watch::budget::WatchBudget;
use crate::mvcc::watch::dispatcher::WatchDispatcher;
use crate::pb::command::{Owner, SetFence};
use bytes::Bytes;
use hanse_base::fault_injection::{Bug, planted};
use hanse_meta::{HostFence, StoreLimits};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use tokio::sync::{Semaphore, watch};

/// Compact revision of a key space that has never been compacted. Same as in etcd.
pub(crate) const NOT_COMPACTED: i64 = -1;
/// Epoch of the fence of a dropped key space. It rejects every request.
pub(crate) const DROPPED_FENCE: u64 = u64::MAX;

/// Memory in bytes for the concurrent large reads of a key space. A read that needs more runs alone.
pub(crate) const LARGE_READ_BYTES: u32 = 256 << 20;

impl From<HostFence> for SetFence {
    fn from(fence: HostFence) -> Self {
        Self {
            epoch: fence.epoch,
            revoked_through: fence.revoked_through,
        }
    }
}

impl From<SetFence> for HostFence {
    fn from(command: SetFence) -> Self {
        Self {
            epoch: command.epoch,
            revoked_through: command.revoked_through,
        }
    }
}

/// A lease and the keys attached to it.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) record: LeaseRecord,
    pub(crate) keys: BTreeSet<Bytes>,
    /// Cost of deleting the keys: the sum of their [`change_cost`].
    pub(crate) cost: u64,
}

impl Lease {
    /// Creates a lease without keys.
    pub(crate) const fn new(record: LeaseRecord) -> Self {
        Self {
            record,
            keys: BTreeSet::new(),
            cost: 0,
        }
    }
}

/// Progress of removing compacted versions.
#[derive(Debug)]
pub(crate) struct PruneProgress {
    /// Compact revision up to which the index has been pruned.
    pub(crate) done: i64,
    /// Compact revision of the pass in progress, and its next key.
    pub(crate) running: Option<(i64, Bytes)>,
}

/// A key space.
#[derive(Debug)]
pub(crate) struct Space {
    pub(crate) group: GroupId,
    pub(crate) name: KeySpace,
    /// Prefix of the key space's engine keys.
    pub(crate) prefix: Vec<u8>,
    pub(crate) index: RwLock<Index>,
    pub(crate) leases: Mutex<BTreeMap<i64, Lease>>,
    pub(crate) dispatcher: WatchDispatcher,
    pub(crate) watch_budget: WatchBudget,
    pub(crate) pruning: Mutex<PruneProgress>,
    /// Compact revision that is visible to readers.
    compact_revision: AtomicI64,
    /// Compact revision including staged commands.
    staged_compact_revision: AtomicI64,
    fence: Mutex<HostFence>,
    pub(crate) alarms: Mutex<BTreeSet<Alarm>>,
    pub(crate) limits: Mutex<StoreLimits>,
    /// Bytes that a lowered limit has left above it, including staged commands.
    pub(crate) excess_bytes: Mutex<u64>,
    /// Ownership, including staged commands.
    pub(crate) owner: Mutex<Owner>,
    /// True while a migration keeps readers out.
    pub(crate) closed: AtomicBool,
    /// State of the latest restore, including staged commands.
    pub(crate) restore: Mutex<Option<RestoreState>>,
    /// Incremented whenever a restore closes or reopens the key space, like a seqlock. It is odd while the key space is
    /// closed. A migration that closes the key space adds two.
    pub(crate) restore_generation: AtomicU64,
    /// Cached size of the index, so that the quota check of a write does not wait for a long range read.
    bytes: AtomicU64,
    keys: AtomicUsize,
    live: Mutex<Shares<LiveUsage>>,
    /// Compact revision up to which the engine has been pruned. Physical compactions wait on it.
    pub(crate) pruned: watch::Sender<i64>,
    /// Large responses that clients have not finished reading.
    pub(crate) pending_responses: Arc<PendingResponses>,
    /// Limits concurrent large reads, each of which buffers all its values. One permit is one byte.
    pub(crate) large_read_permits: Arc<Semaphore>,
}

impl Space {
    pub(crate) fn new(group: GroupId, name: KeySpace, record: SpaceRecord) -> Self {
        let is_restoring = record.restore.is_some_and(|restore| !restore.is_done());

        Self {
            group,
            prefix: name.engine_prefix(group),
            watch_budget: WatchBudget::new(&name),
            name,
            index: RwLock::default(),
            leases: Mutex::default(),
            dispatcher: WatchDispatcher::default(),
            pruning: Mutex::new(PruneProgress {
                done: NOT_COMPACTED,
                running: None,
            }),
            compact_revision: AtomicI64::new(record.compact_revision),
            staged_compact_revision: AtomicI64::new(record.compact_revision),
            fence: Mutex::new(record.fence),
            alarms: Mutex::new(record.alarms),
            limits: Mutex::new(record.limits),
            excess_bytes: Mutex::new(record.excess_bytes),
            restore_generation: AtomicU64::new(if is_restoring { 1 } else { 0 }),
            restore: Mutex::new(record.restore),
            closed: AtomicBool::new(record.owner.is_closed()),
            owner: Mutex::new(record.owner),
            bytes: AtomicU64::new(0),
            keys: AtomicUsize::new(0),
            live: Mutex::default(),
            pruned: watch::Sender::new(NOT_COMPACTED),
            pending_responses: Arc::default(),
            large_read_permits: Arc::new(Semaphore::new(LARGE_READ_BYTES as usize)),
        }
    }

    pub(crate) fn default_record() -> SpaceRecord {
        SpaceRecord {
            compact_revision: NOT_COMPACTED,
            fence: HostFence::default(),
            alarms: BTreeSet::new(),
            limits: StoreLimits::default(),
            excess_bytes: 0,
            restore: None,
            owner: Owner::default(),
        }
    }

    /// Modifies the index and updates the cached sizes. All index changes must use this method.
    pub(crate) fn update_index<T>(&self, change: impl FnOnce(&mut Index) -> T) -> T {
        let mut index = self.index.write();
        let out = change(&mut index);
        self.bytes.store(index.bytes(), Ordering::Relaxed);
        self.keys.store(index.len(), Ordering::Relaxed);
        *self.live.lock() = index.live();
        out
    }

    pub(crate) fn usage(&self) -> SpaceUsage {
        let live = *self.live.lock();
        let all = live.total();
        SpaceUsage {
            bytes: self.bytes.load(Ordering::Relaxed),
            keys: self.keys.load(Ordering::Relaxed),
            compact_revision: self.compact_revision(),
            live_bytes: all.bytes,
            live_keys: all.keys,
            event_bytes: live.events.bytes,
            event_keys: live.events.keys,
            limits: *self.limits.lock(),
        }
    }

    /// Returns the number and size of live keys, including staged changes.
    pub(crate) fn live(&self) -> LiveUsage {
        self.live.lock().total()
    }

    pub(crate) fn compact_revision(&self) -> i64 {
        self.compact_revision.load(Ordering::Acquire)
    }

    pub(crate) fn publish_compact_revision(&self, compact_revision: i64) {
        self.compact_revision.store(compact_revision, Ordering::Release);
    }

    pub(crate) fn staged_compact_revision(&self) -> i64 {
        self.staged_compact_revision.load(Ordering::Relaxed)
    }

    pub(crate) fn stage_compact_revision(&self, compact_revision: i64) {
        self.staged_compact_revision.store(compact_revision, Ordering::Relaxed);
    }

    pub(crate) fn fence(&self) -> HostFence {
        *self.fence.lock()
    }

    pub(crate) fn raise_fence(&self, to: HostFence) {
        let mut fence = self.fence.lock();
        *fence = fence.raised_to(to);
    }

    pub(crate) fn record(&self) -> SpaceRecord {
        SpaceRecord {
            compact_revision: self.staged_compact_revision(),
            fence: self.fence(),
            alarms: self.alarms.lock().clone(),
            limits: *self.limits.lock(),
            excess_bytes: *self.excess_bytes.lock(),
            restore: *self.restore.lock(),
            owner: self.owner.lock().clone(),
        }
    }

    /// Rejects a caller whose host epoch the fence does not admit, and all callers if the key space was dropped.
    pub(crate) fn check_epoch(&self, epoch: Option<u64>) -> Result<(), StoreError> {
        let fence = self.fence();
        if fence.epoch == DROPPED_FENCE || epoch.is_some_and(|epoch| !fence.admits(epoch) && !planted(Bug::NoFence)) {
            let tenant = self.name.tenant().to_owned();
            return Err(StoreError::Fenced {
                tenant,
                epoch: epoch.unwrap_or_default(),
                fence: fence.epoch,
            });
        }
        Ok(())
    }

    pub(crate) fn version_key(&self, key: &[u8], revision: i64) -> Vec<u8> {
        keys::version_key(&self.prefix, key, revision)
    }

    /// Moves a key from the lease of its previous version to the lease of its new version.
    pub(crate) fn update_lease_attachment(&self, key: &[u8], before: Option<&Version>, now: &Version) {
        let (old_lease, old_size) = before.map_or((0, 0), |version| (version.lease, version.size));
        if old_lease == 0 && now.lease == 0 {
            return;
        }

        let mut leases = self.leases.lock();
        if let Some(lease) = leases.get_mut(&old_lease) {
            lease.keys.remove(key);
            lease.cost = lease.cost.saturating_sub(change_cost(key, old_size.into()));
        }
        if let Some(lease) = leases.get_mut(&now.lease) {
            // Copy the key, so that it does not keep the request's buffer alive.
            lease.keys.insert(Bytes::copy_from_slice(key));
            lease.cost += change_cost(key, now.size.into());
        }
    }

    /// Takes the contents of a reloaded key space. Existing watchers are kept.
    pub(crate) fn replace_contents(&self, shared: &Shared, loaded: &Self) {
        self.stage_owner(shared, &loaded.record().owner);

        let content = loaded.update_index(std::mem::take);
        self.update_index(|index| *index = content);
        *self.leases.lock() = std::mem::take(&mut *loaded.leases.lock());

        *self.pruning.lock() = PruneProgress {
            done: NOT_COMPACTED,
            running: None,
        };
        self.stage_compact_revision(loaded.staged_compact_revision());
        self.publish_compact_revision(loaded.compact_revision());

        *self.fence.lock() = loaded.fence();
        *self.alarms.lock() = std::mem::take(&mut *loaded.alarms.lock());
        *self.limits.lock() = *loaded.limits.lock();
        *self.excess_bytes.lock() = *loaded.excess_bytes.lock();
        self.copy_restore_state(loaded);

        self.pruned.send_replace(NOT_COMPACTED);
    }
}
