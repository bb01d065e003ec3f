//! The [`Store`] trait: the interface to a replicated, versioned, watchable key-value store.
//!
//! Requests and responses are etcd's ([`crate::pb`]). Their keys are relative to a key space: the store adds and strips
//! the prefix that isolates key spaces. `LocalStore` implements the trait for a single process, and `ReplicatedStore`
//! in the `consensus` crate implements it with Raft. Both pass [`crate::conformance`].

use crate::error::StoreError;
use crate::mvcc::Machine;
use crate::pb;
use async_trait::async_trait;
use hanse_meta::{HostFence, StoreLimits};
use hanse_telemetry::metrics::MetricFamily;
use std::sync::Arc;
use std::time::Duration;

pub use crate::key_space::{Access, SpaceHash, SpaceUsage};
pub use crate::keys::{GroupId, KeySpace};
pub use crate::watch::{Watch, WatchItem, WatchRequest};

/// Raft role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Orders writes and replicates them.
    Leader,
    /// Replicates the log and votes.
    #[default]
    Follower,
    /// Replicates the log but does not vote.
    Learner,
    /// Campaigns to become the leader.
    Candidate,
}

/// Status of one member of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Cluster ID. It is the same on all members and never changes.
    pub cluster_id: u64,
    /// ID of this member.
    pub member_id: u64,
    /// Raft role of this member.
    pub role: Role,
    /// Raft term.
    pub term: u64,
    /// ID of the leader, if there is one.
    pub leader: Option<u64>,
    /// Last index in this member's log.
    pub last_index: u64,
    /// Last index that this member has applied.
    pub applied_index: u64,
    /// Revision that this member has applied.
    pub revision: i64,
    /// Size on disk in bytes, for all groups of the server.
    pub db_size: u64,
}

/// The versioned key-value store of one Raft group.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Reads a range of keys. The read is linearizable unless `serializable` is set, in which case it uses this
    /// member's applied state.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is invalid or fenced, the revision is compacted or in the future, or the group
    /// is unavailable.
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError>;
    /// Executes a transaction atomically.
    ///
    /// # Errors
    ///
    /// Returns an error if the transaction is rejected or the group is unavailable. See
    /// [`StoreError::outcome_unknown`].
    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError>;
    /// Executes a transaction in the registry. If its compares succeed, the audit events are written atomically in the
    /// same revision. The events are canonical JSON, and the store appends them to the hash chain (see
    /// `hanse_meta::audit`).
    ///
    /// # Errors
    ///
    /// Fails like [`Store::txn`], and also if there are too many events or one is too large.
    async fn txn_audited(&self, req: pb::TxnRequest, events: Vec<String>) -> Result<pb::TxnResponse, StoreError>;
    /// Compacts the key space, making revisions below `revision` unreadable. Returns the current revision.
    ///
    /// # Errors
    ///
    /// Returns an error if `revision` is already compacted or in the future, or the write fails.
    async fn compact(&self, access: &Access, revision: i64) -> Result<i64, StoreError>;
    /// Creates a lease. If `id` is 0, the store assigns one.
    ///
    /// # Errors
    ///
    /// Returns an error if the ID is in use, the TTL is too large, the quota is exceeded, or the write fails.
    async fn lease_grant(
        &self,
        access: &Access,
        id: i64,
        ttl_seconds: i64,
    ) -> Result<pb::LeaseGrantResponse, StoreError>;
    /// Deletes a lease and its keys. Returns the current revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the lease does not exist or the write fails.
    async fn lease_revoke(&self, access: &Access, id: i64) -> Result<i64, StoreError>;
    /// Renews a lease. The TTL in the response is 0 if the lease does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or the group is unavailable.
    async fn lease_keep_alive(&self, access: &Access, id: i64) -> Result<pb::LeaseKeepAliveResponse, StoreError>;
    /// Returns the remaining TTL of a lease. It is -1 if the lease does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or the group is unavailable.
    async fn lease_time_to_live(
        &self,
        access: &Access,
        id: i64,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, StoreError>;
    /// Returns the IDs of the key space's leases in ascending order.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or the group is unavailable.
    async fn leases(&self, access: &Access) -> Result<Vec<i64>, StoreError>;
    /// Watches keys in this member's applied state.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is empty, or the key space is inaccessible or has too many watchers.
    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError>;
    /// Rejects further requests with a host epoch that `fence` does not admit. Neither part of the key space's fence
    /// ever decreases, so an older one has no effect.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space was dropped or the write fails.
    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError>;
    /// Sets the storage quota and write rate limit of a tenant's key space.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space was dropped, or the write fails.
    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError>;
    /// Executes one step of restoring a tenant's key space from a backup (see `mvcc::stage::restore`). Returns
    /// the group's revision after it.
    ///
    /// # Errors
    ///
    /// Returns an error if the step is invalid or fenced, its restore is not in progress, or the write fails.
    async fn restore(&self, access: &Access, step: pb::command::RestoreSpace) -> Result<i64, StoreError>;
    /// Permanently deletes a tenant's key space. The tenant ID is never reused.
    ///
    /// # Errors
    ///
    /// Returns an error if the tenant ID is invalid or the write fails.
    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError>;
    /// Creates a tenant's key space or executes one step of a [migration](crate::migration). Returns its new state.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is rejected, or the write fails.
    async fn change_space(
        &self,
        tenant: &str,
        change: pb::command::ChangeSpace,
    ) -> Result<pb::command::SpaceState, StoreError>;
    /// Waits until this member has applied every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Returns an error if the group is unavailable.
    async fn linearize(&self) -> Result<(), StoreError>;
    /// Raises or disarms a member's alarm in the key space. Disarming [`pb::AlarmType::None`] disarms all alarms of
    /// that member.
    ///
    /// # Errors
    ///
    /// Returns an error if there are too many alarms or the write fails.
    async fn set_alarm(&self, access: &Access, member: u64, kind: i32, raised: bool) -> Result<(), StoreError>;
    /// Returns this member's state machine, for read-only use.
    fn machine(&self) -> &Arc<Machine>;
    /// Computes a hash of the key space's contents, to check that members are consistent.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or is compacted during the computation.
    async fn hash(&self, access: &Access) -> Result<SpaceHash, StoreError>;
    /// Returns the revision that this member has applied.
    fn revision(&self) -> i64;
    /// Returns true if this member is in contact with a leader.
    fn has_leader(&self) -> bool;
    /// Returns the time since this member last heard from the leader or, on the leader, from a quorum. Serializable
    /// reads may miss writes made during that time.
    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns the status of this member.
    fn status(&self) -> StoreStatus;
    /// Returns this member's metrics.
    fn metric_families(&self) -> Vec<MetricFamily>;

    /// Returns the header for etcd API responses. It is called for every response, so implementations should override
    /// the default, which calls [`Store::status`] and may query the engine.
    fn header(&self) -> pb::ResponseHeader {
        let StoreStatus {
            cluster_id,
            member_id,
            revision,
            term,
            ..
        } = self.status();
        pb::ResponseHeader {
            cluster_id,
            member_id,
            revision,
            raft_term: term,
        }
    }
}
