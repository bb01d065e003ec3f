//! Quota enforcement. A write that would exceed the quota is rejected and raises the NOSPACE alarm. All members then
//! reject writes that add data until an administrator frees space and disarms the alarm.
//!
//! etcd measures its database file, which shrinks only through defragmentation. This store counts the bytes of keys and
//! history, so compaction alone frees space.
//!
//! A key space with its own limits needs no administrator. The state machine enforces the limits on live data, and this
//! module compacts the history when it grows too large. That cannot be left to the tenant, because kube-apiserver
//! compacts only every five minutes.

use super::{Service, to_status};
use hanse_base::fault_injection::{Bug, planted};
use hanse_state::error::StoreError;
use hanse_state::mvcc::limits::MAX_HISTORY_FACTOR;
use hanse_state::pb::AlarmType;
use hanse_state::store::{Access, SpaceUsage};
use tonic::Status;

/// Number of bytes that a lease counts against the quota. Same as in etcd.
pub(super) const LEASE_BYTES: u64 = 64;

impl Service {
    /// Rejects a write of `growth` bytes if it would exceed the quota.
    pub(super) async fn check_quota(&self, access: &Access, growth: u64) -> Result<(), Status> {
        // Reading the usage fails for a sealed key space, which would hide the planted bug.
        if growth == 0 || planted(Bug::NoSeal) {
            return Ok(());
        }

        let machine = self.store.machine();
        let usage = machine.usage(access).map_err(to_status)?;
        if usage.limits.bytes > 0 {
            self.limit_history(access, &usage, growth).await?;
        }

        let Some(quota) = self.settings.quota else {
            return Ok(());
        };
        if usage.bytes.saturating_add(growth) <= quota {
            return Ok(());
        }

        let member = self.store.header().member_id;
        let kind = AlarmType::Nospace.into();
        let raised = machine.alarms(access).map_err(to_status)?;
        let is_raised = raised
            .iter()
            .any(|alarm| alarm.member_id == member && alarm.alarm == kind);
        if !is_raised {
            tracing::warn!(
                used_bytes = usage.bytes,
                quota,
                "quota exceeded; raising the NOSPACE alarm"
            );
            if let Err(error) = self.store.set_alarm(access, member, kind, true).await {
                // The write is still rejected, and the next one tries to raise the alarm again.
                tracing::warn!(%error, "cannot raise the NOSPACE alarm");
            }
        }
        Err(to_status(StoreError::NoSpace))
    }

    /// Compacts the key space when its history reaches half of the limit. Rejects growth beyond the limit until pruning
    /// has caught up.
    async fn limit_history(&self, access: &Access, usage: &SpaceUsage, growth: u64) -> Result<(), Status> {
        let history = usage.bytes.saturating_sub(usage.live_bytes);
        let max_history = usage.limits.bytes.saturating_mul(MAX_HISTORY_FACTOR);
        if history > max_history / 2 {
            self.compact_history(access).await;
        }
        if history.saturating_add(growth) > max_history {
            return Err(to_status(StoreError::NoSpace));
        }
        Ok(())
    }

    /// Compacts to the current revision, unless the previous compaction is still being applied or pruned.
    async fn compact_history(&self, access: &Access) {
        let Ok(_guard) = self.compaction_lock.try_lock() else {
            return;
        };
        let machine = self.store.machine();
        if !machine.is_pruned(access).unwrap_or(false) {
            return;
        }
        let revision = machine.revision();
        match self.store.compact(access, revision).await {
            Ok(_) => tracing::info!(
                keyspace = access.space.tenant(),
                revision,
                "compacted the key space to limit its history"
            ),
            // The next write retries.
            Err(error) => tracing::debug!(keyspace = access.space.tenant(), %error, "automatic compaction failed"),
        }
    }
}
