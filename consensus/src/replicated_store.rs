//! Implementation of `state::Store` for one Raft group, usable on any member.
//!
//! Writes go through the leader's log. Reads are served from this member's applied state, after it has caught up with
//! the leader's read index. Serializable reads and watches skip that step.

use crate::disk::{CleanupBudget, DiskMonitor, DiskSpace};
use crate::flow_control::{Permit, WriteClass};
use crate::metrics::{self, GroupMetrics};
use crate::replica::Replica;
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_meta::{HostFence, StoreLimits};
use hanse_state::engine::LogWriter;
use hanse_state::mvcc::budget::max_bytes_copied;
use hanse_state::mvcc::limits::limits_command;
use hanse_state::mvcc::{Machine, check_audited, check_range, check_txn, is_read_only, is_serializable, may_grow};
use hanse_state::pb::CommandResult;
use hanse_state::pb::command::command::Op;
use hanse_state::pb::{self, Outcome, command};
use hanse_state::store::SpaceHash;
use hanse_state::watch::Watch;
use hanse_state::{Access, KeySpace, Store, StoreError, StoreStatus, WatchRequest};
use hanse_telemetry::metrics::MetricFamily;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::runtime::Handle;

/// The store of one group on this member.
pub struct ReplicatedStore {
    replica: Arc<Replica>,
    writer: LogWriter,
    rng: SharedRng,
    metrics: Arc<GroupMetrics>,
    disk_monitor: Arc<DiskMonitor>,
    /// The budgets of existing key spaces while the disks are nearly full.
    cleanup_budgets: Mutex<BTreeMap<KeySpace, CleanupBudget>>,
    supervisor: Supervisor,
}

impl fmt::Debug for ReplicatedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedStore")
            .field("group", &self.replica.group.id)
            .finish_non_exhaustive()
    }
}

/// Returns the error for an outcome that does not match its command. It means that members run incompatible binaries.
fn outcome_mismatch() -> StoreError {
    StoreError::Corrupt("the outcome of a command does not match its type".to_owned())
}

fn revision_of(response: &CommandResult) -> Result<i64, StoreError> {
    match response {
        CommandResult::Revision(revision) => Ok(*revision),
        _ => Err(outcome_mismatch()),
    }
}

/// Returns true if `op` is subject to flow control. Administrative commands are exempt: a fence or a new limit must not
/// queue behind the writes that it is meant to stop.
fn needs_permit(op: &Op) -> bool {
    match op {
        Op::Txn(_)
        | Op::AuditedTxn(_)
        | Op::Compact(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseKeepAlive(_)
        | Op::RestoreSpace(_)
        | Op::SetAlarm(_) => true,
        Op::ChangeSpace(_) => may_grow(op),
        Op::SetFence(_)
        | Op::DropSpace(_)
        | Op::SetLimits(_)
        | Op::SetLevel(_)
        | Op::ExpireLeases(_)
        | Op::ExtendLeases(_) => false,
    }
}

/// A proposed write. If dropped, it continues in the background and keeps its permit. Otherwise a client that cancels
/// immediately could have any number of writes in flight.
struct InFlightProposal {
    outcome: Option<BoxFuture<'static, Result<Outcome, StoreError>>>,
    supervisor: Supervisor,
}

impl Future for InFlightProposal {
    type Output = Result<Outcome, StoreError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(outcome) = &mut self.outcome else {
            return Poll::Ready(Err(StoreError::Stopped));
        };
        let outcome = ready!(outcome.as_mut().poll(cx));
        self.outcome = None;
        Poll::Ready(outcome)
    }
}

impl Drop for InFlightProposal {
    fn drop(&mut self) {
        // Without an async runtime, the process is exiting.
        if let Some(outcome) = self.outcome.take()
            && Handle::try_current().is_ok()
        {
            // Stop at shutdown. Permits no longer matter then, and the last server of a cluster would wait for a quorum
            // that is gone.
            let stop = self.supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
            let completion = async move {
                tokio::select! {
                    _unobserved = outcome => {}
                    () = stop.cancelled() => {}
                }
                Ok(())
            };
            self.supervisor
                .spawn(TaskKind::BestEffort, "abandoned write", completion);
        }
    }
}

impl ReplicatedStore {
    pub(crate) fn new(
        replica: Arc<Replica>,
        writer: LogWriter,
        rng: SharedRng,
        disk_monitor: Arc<DiskMonitor>,
        supervisor: Supervisor,
    ) -> Arc<Self> {
        let metrics = Arc::default();
        Arc::new(Self {
            replica,
            writer,
            rng,
            metrics,
            disk_monitor,
            cleanup_budgets: Mutex::default(),
            supervisor,
        })
    }

    pub(crate) fn metrics(&self) -> &Arc<GroupMetrics> {
        &self.metrics
    }

    /// Returns the metrics of this group, without those of components that all groups share.
    pub(crate) fn group_families(&self) -> Vec<MetricFamily> {
        let mut families = metrics::families(&self.replica, &self.metrics);
        families.extend(self.replica.group.flow_control.families());
        families
    }

    /// Returns how many writes of each key space flow control has delayed or rejected here since the last call.
    pub fn take_throttled_writes(&self) -> Vec<(KeySpace, u64)> {
        self.replica.group.flow_control.take_throttled()
    }

    fn check_space(&self, space: &KeySpace) -> Result<(), StoreError> {
        if self.replica.tasks.retired.is_cancelled() {
            return Err(StoreError::NotOwner(space.tenant().to_owned()));
        }
        space.check_group(self.replica.group.id)
    }

    /// Rejects a command for which the disks have no space.
    fn check_disks(&self, space: &KeySpace, epoch: Option<u64>, op: &Op) -> Result<(), StoreError> {
        let txn = match (self.disk_monitor.space_of(self.replica.group.id), op) {
            (DiskSpace::Enough, _) => {
                self.cleanup_budgets.lock().clear();
                return Ok(());
            }
            _ if !may_grow(op) => return Ok(()),
            (DiskSpace::ForCleanup, Op::Txn(txn)) => txn,
            (DiskSpace::ForCleanup | DiskSpace::Exhausted, _) => return Err(StoreError::NoSpace),
        };

        let access = Access {
            space: space.clone(),
            epoch,
        };
        if !self.machine().is_cleanup(&access, txn)? {
            return Err(StoreError::NoSpace);
        }

        let live_bytes = self.machine().usage(&access)?.live_bytes;
        let mut budgets = self.cleanup_budgets.lock();
        let budget = budgets.entry(access.space).or_insert(CleanupBudget::new(live_bytes));
        if budget.take(txn.encoded_len() as u64, live_bytes) {
            Ok(())
        } else {
            Err(StoreError::NoSpace)
        }
    }

    /// Replicates a command through the log and returns its result.
    async fn write(&self, space: &KeySpace, epoch: Option<u64>, op: Op) -> Result<CommandResult, StoreError> {
        self.check_space(space)?;
        self.machine().check_level(&op)?;
        self.check_disks(space, epoch, &op)?;

        let flow_controlled = needs_permit(&op);
        let class = match op {
            Op::RestoreSpace(_) | Op::ChangeSpace(_) => WriteClass::Admin,
            _ => WriteClass::Tenant {
                per_second: self.write_rate_limit(space),
            },
        };
        // Every member executes the reads of a transaction and the copies of a restore, so they count too.
        let read_weight = match &op {
            Op::Txn(txn) => {
                let space = space.clone();
                self.machine().read_weight(&Access { space, epoch }, txn)
            }
            Op::RestoreSpace(step) => usize::try_from(max_bytes_copied(step)).unwrap_or(usize::MAX),
            _ => 0,
        };

        // The timestamp is left at 0, because the leader sets it.
        let command = Machine::command(0, space, epoch, op).encode_to_vec();
        let permit = if flow_controlled {
            let flow_control = &self.replica.group.flow_control;
            Some(
                flow_control
                    .acquire(space, command.len().max(read_weight), class)
                    .await?,
            )
        } else {
            None
        };

        let timer = self.metrics.commit.start_timer();
        let outcome = self.propose(command.into(), permit).await;
        timer.observe_duration();

        let Outcome { result: response } = outcome.inspect_err(|_| self.metrics.failed.inc())?;
        match response {
            Some(CommandResult::Error(rejection)) => Err(StoreError::from_command_error(rejection)),
            Some(response) => Ok(response),
            None => Err(outcome_mismatch()),
        }
    }

    /// Returns the key space's limit in writes per second, or 0 if it has none.
    fn write_rate_limit(&self, space: &KeySpace) -> u32 {
        let access = Access {
            space: space.clone(),
            epoch: None,
        };
        // If the key space is gone, the state machine rejects the write.
        self.machine()
            .limits(&access)
            .map_or(0, |limits| limits.writes_per_second)
    }

    fn propose(&self, command: Bytes, permit: Option<Permit<KeySpace>>) -> InFlightProposal {
        let proposer = Arc::clone(&self.replica.proposer);
        let outcome = async move {
            let _permit = permit;
            proposer.propose(command).await
        };
        InFlightProposal {
            outcome: Some(outcome.boxed()),
            supervisor: self.supervisor.clone(),
        }
    }

    async fn write_as(&self, access: &Access, op: Op) -> Result<CommandResult, StoreError> {
        self.write(&access.space, access.epoch, op).await
    }

    /// Returns a random lease ID. It is positive, because etcd clients treat 0 as no lease.
    fn new_lease_id(&self) -> i64 {
        let mut bytes = [0; 8];
        self.rng.fill(&mut bytes);
        (i64::from_le_bytes(bytes) & i64::MAX).max(1)
    }
}

#[async_trait]
impl Store for ReplicatedStore {
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        self.check_space(&access.space)?;
        check_range(&req)?;
        if !req.serializable {
            self.replica.reader.linearize().await?;
        }
        self.machine().range(access, req).await
    }

    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        self.check_space(&access.space)?;
        check_txn(&req)?;
        if is_read_only(&req) {
            if !is_serializable(&req) {
                self.replica.reader.linearize().await?;
            }
            return self.machine().read_txn(access, &req);
        }
        match self.write_as(access, Op::Txn(req)).await? {
            CommandResult::Txn(response) => Ok(response),
            _ => Err(outcome_mismatch()),
        }
    }

    async fn txn_audited(&self, req: pb::TxnRequest, events: Vec<String>) -> Result<pb::TxnResponse, StoreError> {
        let audited = check_audited(req, events)?;
        match self.write_as(&Access::registry(), Op::AuditedTxn(audited)).await? {
            CommandResult::Txn(response) => Ok(response),
            _ => Err(outcome_mismatch()),
        }
    }

    async fn compact(&self, access: &Access, revision: i64) -> Result<i64, StoreError> {
        revision_of(
            &self
                .write_as(access, Op::Compact(command::Compact { revision }))
                .await?,
        )
    }

    async fn lease_grant(
        &self,
        access: &Access,
        id: i64,
        ttl_seconds: i64,
    ) -> Result<pb::LeaseGrantResponse, StoreError> {
        let id = if id == 0 { self.new_lease_id() } else { id };
        match self
            .write_as(access, Op::LeaseGrant(command::LeaseGrant { id, ttl_seconds }))
            .await?
        {
            CommandResult::LeaseGrant(response) => Ok(response),
            _ => Err(outcome_mismatch()),
        }
    }

    async fn lease_revoke(&self, access: &Access, id: i64) -> Result<i64, StoreError> {
        revision_of(
            &self
                .write_as(access, Op::LeaseRevoke(command::LeaseRevoke { id }))
                .await?,
        )
    }

    async fn lease_keep_alive(&self, access: &Access, id: i64) -> Result<pb::LeaseKeepAliveResponse, StoreError> {
        match self
            .write_as(access, Op::LeaseKeepAlive(command::LeaseKeepAlive { id }))
            .await?
        {
            CommandResult::LeaseKeepAlive(response) => Ok(response),
            _ => Err(outcome_mismatch()),
        }
    }

    async fn lease_time_to_live(
        &self,
        access: &Access,
        id: i64,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, StoreError> {
        self.check_space(&access.space)?;
        self.replica.reader.linearize().await?;
        let now = self.replica.group.clock().wall().as_millis();
        self.machine().lease_time_to_live(access, id, keys, now)
    }

    async fn leases(&self, access: &Access) -> Result<Vec<i64>, StoreError> {
        self.check_space(&access.space)?;
        self.replica.reader.linearize().await?;
        self.machine().leases(access)
    }

    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        self.check_space(&access.space)?;
        self.machine().watch(access, req)
    }

    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError> {
        let space = KeySpace::Tenant(tenant.to_owned());
        self.write(&space, None, Op::SetFence(fence.into())).await.map(|_| ())
    }

    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError> {
        let space = KeySpace::Tenant(tenant.to_owned());
        let op = Op::SetLimits(limits_command(limits));
        self.write(&space, None, op).await.map(|_| ())
    }

    async fn restore(&self, access: &Access, step: command::RestoreSpace) -> Result<i64, StoreError> {
        let op = Op::RestoreSpace(step);
        revision_of(&self.write(&access.space, access.epoch, op).await?)
    }

    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError> {
        let space = KeySpace::Tenant(tenant.to_owned());
        self.write(&space, None, Op::DropSpace(command::DropSpace {}))
            .await
            .map(|_| ())
    }

    async fn change_space(
        &self,
        tenant: &str,
        change: command::ChangeSpace,
    ) -> Result<command::SpaceState, StoreError> {
        let op = Op::ChangeSpace(Box::new(change));
        match self.write_as(&Access::tenant(tenant), op).await? {
            CommandResult::Space(state) => Ok(*state),
            _ => Err(outcome_mismatch()),
        }
    }

    async fn linearize(&self) -> Result<(), StoreError> {
        self.replica.reader.linearize().await?;
        Ok(())
    }

    async fn set_alarm(&self, access: &Access, member: u64, kind: i32, raised: bool) -> Result<(), StoreError> {
        let command = command::SetAlarm { member, kind, raised };
        self.write_as(access, Op::SetAlarm(command)).await.map(|_| ())
    }

    fn machine(&self) -> &Arc<Machine> {
        &self.replica.group.machine
    }

    async fn hash(&self, access: &Access) -> Result<SpaceHash, StoreError> {
        self.check_space(&access.space)?;
        self.machine().read_whole_space(access, Machine::hash).await
    }

    fn revision(&self) -> i64 {
        self.machine().revision()
    }

    fn has_leader(&self) -> bool {
        self.replica.group.has_leader()
    }

    fn staleness(&self) -> Duration {
        self.replica.group.time_since_contact()
    }

    fn header(&self) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.replica.group.cluster_id(),
            member_id: self.replica.group.me,
            revision: self.revision(),
            raft_term: self.replica.group.leadership.borrow().term,
        }
    }

    fn status(&self) -> StoreStatus {
        self.replica.group.status(self.writer.engine().size())
    }

    fn metric_families(&self) -> Vec<MetricFamily> {
        let mut families = self.group_families();
        families.extend(self.writer.metrics().metric_families());
        families
    }
}
