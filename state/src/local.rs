//! A single-process store without replication. Writes are durable before they are acknowledged.
//!
//! Writes are queued and staged in order as one batch. The log writer makes the batch durable with one sync, after
//! which it is published and acknowledged. The next batch is staged while the previous one is being written.

use crate::engine::{EngineError, LogWriter};
use crate::error::StoreError;
use crate::keys::{GroupId, KeySpace};
use crate::mvcc::feature_level::{self, supported_level};
use crate::mvcc::limits::limits_command;
use crate::mvcc::{self, Machine, Staged};
use crate::pb::CommandResult;
use crate::pb::command::{self, command::Op};
use crate::pb::{self, Command, Outcome};
use crate::store::{Access, Role, SpaceHash, Store, StoreStatus, WatchRequest};
use crate::watch::Watch;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::{Phase, Shutdown};
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_meta::{HostFence, StoreLimits};
use hanse_telemetry::metrics::{MetricFamily, gauge_value};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of queued writes. Further writes wait for capacity.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum number of writes in one batch.
const MAX_BATCH_SIZE: usize = 1024;
/// Maximum number of batches being written at the same time.
const MAX_BATCHES_IN_FLIGHT: usize = 3;
/// Interval between checks for expired leases and compacted versions.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of maintenance rounds between progress notifications to idle watchers.
const ROUNDS_PER_PROGRESS_NOTIFY: u32 = 10;
/// Maximum number of keys examined in one pruning step.
const PRUNE_BATCH_SIZE: usize = 2048;
/// Maximum number of leases that one command expires.
const MAX_EXPIRED_PER_COMMAND: u32 = 256;
/// Maximum number of random lease IDs to try when the store assigns one.
const MAX_LEASE_ID_ATTEMPTS: usize = 8;

struct Proposal {
    command: Command,
    responder: oneshot::Sender<Result<Outcome, StoreError>>,
}

/// Dependencies of a [`LocalStore`].
#[derive(Clone)]
pub struct LocalStoreDeps {
    /// Makes writes durable. Its engine stores the state.
    pub writer: LogWriter,
    /// Clock for command timestamps and timers.
    pub clock: SharedClock,
    /// Source of lease IDs.
    pub rng: SharedRng,
    /// Runs the store's background tasks.
    pub supervisor: Supervisor,
}

impl std::fmt::Debug for LocalStoreDeps {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalStoreDeps")
            .field("writer", &self.writer)
            .finish_non_exhaustive()
    }
}

/// A [`Store`] for one group that runs in a single process.
#[derive(Debug)]
pub struct LocalStore {
    machine: Arc<Machine>,
    queue: mpsc::Sender<Proposal>,
    deps: LocalStoreDeps,
}

impl LocalStore {
    /// Loads the group's state from the writer's engine and starts the background tasks.
    ///
    /// # Errors
    ///
    /// Returns an error if the state cannot be read, is corrupt, or was written by a newer version.
    pub fn open(group: GroupId, deps: LocalStoreDeps) -> Result<Arc<Self>, StoreError> {
        let machine = Arc::new(Machine::open(group, deps.writer.engine().clone())?);
        let (queue, proposals) = mpsc::channel(QUEUE_CAPACITY);
        let store = Arc::new(Self {
            machine: machine.clone(),
            queue,
            deps: deps.clone(),
        });

        let shutdown = deps.supervisor.shutdown_token();
        let committer = Committer {
            machine: machine.clone(),
            writer: deps.writer.clone(),
            in_flight: FuturesOrdered::new(),
        };
        let task = committer.run(proposals, shutdown.clone());
        deps.supervisor
            .spawn(TaskKind::Apply, format!("local store {group}"), async {
                Ok(task.await?)
            });

        let maintenance = MaintenanceTask {
            machine,
            queue: store.queue.downgrade(),
            clock: deps.clock.clone(),
        };
        let task = maintenance.run(shutdown);
        deps.supervisor.spawn(
            TaskKind::BestEffort,
            format!("maintenance of local store {group}"),
            async { Ok(task.await?) },
        );
        Ok(store)
    }

    async fn propose(&self, access: &Access, op: Op) -> Result<CommandResult, StoreError> {
        access.space.check()?;
        let at = self.deps.clock.wall().as_millis();
        propose(&self.queue, Machine::command(at, &access.space, access.epoch, op)).await
    }
}

/// Queues a command and waits for its result.
async fn propose(queue: &mpsc::Sender<Proposal>, command: Command) -> Result<CommandResult, StoreError> {
    let (response, receiver) = oneshot::channel();
    queue
        .send(Proposal {
            command,
            responder: response,
        })
        .await
        .map_err(|_| StoreError::Stopped)?;
    match await_outcome(queue, receiver).await?.result {
        Some(CommandResult::Error(error)) => Err(StoreError::from_command_error(error)),
        Some(response) => Ok(response),
        None => Err(unexpected_result()),
    }
}

/// Waits for the outcome of a proposal. A proposal that is sent just as the committer exits stays in the queue for as
/// long as any sender exists, so a closed queue also ends the wait. The committer sends every outcome it can before it
/// exits.
async fn await_outcome(
    queue: &mpsc::Sender<Proposal>,
    mut receiver: oneshot::Receiver<Result<Outcome, StoreError>>,
) -> Result<Outcome, StoreError> {
    tokio::select! {
        biased;
        response = &mut receiver => response.unwrap_or(Err(StoreError::Stopped)),
        () = queue.closed() => receiver.try_recv().unwrap_or(Err(StoreError::Stopped)),
    }
}

fn unexpected_result() -> StoreError {
    StoreError::Corrupt("a command returned a result of an unexpected type".to_owned())
}

type Responders = Vec<oneshot::Sender<Result<Outcome, StoreError>>>;

struct WrittenBatch {
    staged: Staged,
    responders: Responders,
    result: Result<(), EngineError>,
}

struct Committer<F: Future<Output = WrittenBatch> = futures::future::BoxFuture<'static, WrittenBatch>> {
    machine: Arc<Machine>,
    writer: LogWriter,
    in_flight: FuturesOrdered<F>,
}

impl Committer {
    async fn run(mut self, mut proposals: mpsc::Receiver<Proposal>, shutdown: Shutdown) -> Result<(), StoreError> {
        let flush = shutdown.phase(Phase::Flush);
        let mut batch = Vec::new();
        loop {
            tokio::select! {
                biased;
                Some(written) = self.in_flight.next() => self.publish(written)?,
                count = proposals.recv_many(&mut batch, MAX_BATCH_SIZE), if self.in_flight.len() < MAX_BATCHES_IN_FLIGHT => {
                    if count == 0 {
                        break;
                    }
                    self.stage(std::mem::take(&mut batch)).await?;
                }
                () = flush.cancelled() => break,
            }
        }
        while let Some(written) = self.in_flight.next().await {
            self.publish(written)?;
        }
        Ok(())
    }

    async fn stage(&mut self, proposals: Vec<Proposal>) -> Result<(), StoreError> {
        let (commands, responders): (Vec<_>, Responders) =
            proposals.into_iter().map(|p| (p.command, p.responder)).unzip();
        let mut staged = match self.machine.stage(commands, None) {
            Ok(staged) => staged,
            Err(error) => {
                fail_all(responders, &error);
                return Err(error);
            }
        };

        let (done, receiver) = oneshot::channel();
        let batch = std::mem::take(&mut staged.batch);
        let submitted = self.writer.submit(
            batch,
            Box::new(move |result| {
                // The receiver is gone only if the committer has exited.
                done.send(result).ok();
            }),
        );
        submitted.await;

        self.in_flight.push_back(Box::pin(async move {
            let stopped = || EngineError::Stopped("the log writer has stopped".to_owned());
            let result = receiver.await.unwrap_or_else(|_| Err(stopped()));
            WrittenBatch {
                staged,
                responders,
                result,
            }
        }));
        Ok(())
    }

    fn publish(&self, written: WrittenBatch) -> Result<(), StoreError> {
        if let Err(error) = written.result {
            let error = StoreError::from(error);
            self.machine.fail(error.clone());
            fail_all(written.responders, &error);
            return Err(error);
        }
        let outcomes = self.machine.publish(written.staged);
        for (responder, outcome) in written.responders.into_iter().zip(outcomes) {
            // The caller may have cancelled the request.
            responder.send(Ok(outcome)).ok();
        }
        Ok(())
    }
}

fn fail_all(senders: Responders, error: &StoreError) {
    for senders in senders {
        // The caller may have cancelled the request.
        senders.send(Err(error.clone())).ok();
    }
}

/// Background task that expires leases, prunes compacted versions and sends progress notifications to idle watchers.
struct MaintenanceTask {
    machine: Arc<Machine>,
    queue: mpsc::WeakSender<Proposal>,
    clock: SharedClock,
}

impl MaintenanceTask {
    async fn run(self, shutdown: Shutdown) -> Result<(), StoreError> {
        let drain = shutdown.phase(Phase::Drain);
        self.initialize().await?;
        for round in 1u32.. {
            tokio::select! {
                biased;
                () = drain.cancelled() => break,
                () = self.clock.sleep(MAINTENANCE_INTERVAL) => {}
            }
            if !self.expire_leases().await? {
                return Ok(());
            }
            self.prune().await?;
            if round.is_multiple_of(ROUNDS_PER_PROGRESS_NOTIFY) {
                self.machine.notify_progress();
            }
        }
        self.machine.close_watches();
        Ok(())
    }

    /// Gives leases a grace period, because clients could not send keep-alives while the store was down. Also raises
    /// the feature level, which is safe because there are no other members.
    async fn initialize(&self) -> Result<(), StoreError> {
        if self.machine.next_deadline().is_some() {
            self.propose(Op::ExtendLeases(command::ExtendLeases {})).await?;
        }
        if self.machine.level() < supported_level() {
            self.propose(feature_level::raise()).await?;
        }
        Ok(())
    }

    async fn propose(&self, op: Op) -> Result<Option<CommandResult>, StoreError> {
        let Some(queue) = self.queue.upgrade() else {
            return Ok(None);
        };
        let at = self.clock.wall().as_millis();
        Ok(Some(
            propose(&queue, Machine::command(at, &KeySpace::Registry, None, op)).await?,
        ))
    }

    /// Revokes expired leases. Returns false if the store has been dropped.
    async fn expire_leases(&self) -> Result<bool, StoreError> {
        while self
            .machine
            .next_deadline()
            .is_some_and(|deadline| deadline <= self.clock.wall().as_millis())
        {
            let op = Op::ExpireLeases(command::ExpireLeases {
                limit: MAX_EXPIRED_PER_COMMAND,
            });
            match self.propose(op).await? {
                Some(CommandResult::Expired(expired)) if expired.leases > 0 => {}
                Some(_) => return Ok(true),
                None => return Ok(false),
            }
        }
        Ok(self.queue.strong_count() > 0)
    }

    async fn prune(&self) -> Result<(), StoreError> {
        loop {
            let machine = self.machine.clone();
            let work = tokio::task::spawn_blocking(move || machine.prune(PRUNE_BATCH_SIZE));
            if !work.await.unwrap_or(Err(StoreError::Stopped))? {
                return Ok(());
            }
        }
    }
}

#[async_trait]
impl Store for LocalStore {
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        // Every write is published before it is acknowledged, so reading the published state is linearizable.
        self.machine.range(access, req).await
    }

    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        mvcc::check_txn(&req)?;
        if mvcc::is_read_only(&req) {
            return self.machine.read_txn(access, &req);
        }
        match self.propose(access, Op::Txn(req)).await? {
            CommandResult::Txn(response) => Ok(response),
            _ => Err(unexpected_result()),
        }
    }

    async fn txn_audited(&self, req: pb::TxnRequest, events: Vec<String>) -> Result<pb::TxnResponse, StoreError> {
        let audited = mvcc::check_audited(req, events)?;
        match self.propose(&Access::registry(), Op::AuditedTxn(audited)).await? {
            CommandResult::Txn(response) => Ok(response),
            _ => Err(unexpected_result()),
        }
    }

    async fn compact(&self, access: &Access, revision: i64) -> Result<i64, StoreError> {
        match self.propose(access, Op::Compact(command::Compact { revision })).await? {
            CommandResult::Revision(revision) => Ok(revision),
            _ => Err(unexpected_result()),
        }
    }

    async fn lease_grant(
        &self,
        access: &Access,
        id: i64,
        ttl_seconds: i64,
    ) -> Result<pb::LeaseGrantResponse, StoreError> {
        for _ in 0..MAX_LEASE_ID_ATTEMPTS {
            let chosen = if id == 0 { random_lease_id(&self.deps.rng) } else { id };
            let op = Op::LeaseGrant(command::LeaseGrant {
                id: chosen,
                ttl_seconds,
            });
            match self.propose(access, op).await {
                Ok(CommandResult::LeaseGrant(response)) => return Ok(response),
                Ok(_) => return Err(unexpected_result()),
                Err(StoreError::LeaseExists) if id == 0 => {}
                Err(error) => return Err(error),
            }
        }
        Err(StoreError::LeaseExists)
    }

    async fn lease_revoke(&self, access: &Access, id: i64) -> Result<i64, StoreError> {
        match self
            .propose(access, Op::LeaseRevoke(command::LeaseRevoke { id }))
            .await?
        {
            CommandResult::Revision(revision) => Ok(revision),
            _ => Err(unexpected_result()),
        }
    }

    async fn lease_keep_alive(&self, access: &Access, id: i64) -> Result<pb::LeaseKeepAliveResponse, StoreError> {
        match self
            .propose(access, Op::LeaseKeepAlive(command::LeaseKeepAlive { id }))
            .await?
        {
            CommandResult::LeaseKeepAlive(response) => Ok(response),
            _ => Err(unexpected_result()),
        }
    }

    async fn lease_time_to_live(
        &self,
        access: &Access,
        id: i64,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, StoreError> {
        self.machine
            .lease_time_to_live(access, id, keys, self.deps.clock.wall().as_millis())
    }

    async fn leases(&self, access: &Access) -> Result<Vec<i64>, StoreError> {
        self.machine.leases(access)
    }

    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        self.machine.watch(access, req)
    }

    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError> {
        self.propose(&Access::tenant(tenant), Op::SetFence(fence.into()))
            .await
            .map(|_| ())
    }

    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError> {
        let op = Op::SetLimits(limits_command(limits));
        self.propose(&Access::tenant(tenant), op).await.map(|_| ())
    }

    async fn restore(&self, access: &Access, step: command::RestoreSpace) -> Result<i64, StoreError> {
        let op = Op::RestoreSpace(step);
        match self.propose(access, op).await? {
            CommandResult::Revision(revision) => Ok(revision),
            _ => Err(unexpected_result()),
        }
    }

    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError> {
        self.propose(&Access::tenant(tenant), Op::DropSpace(command::DropSpace {}))
            .await
            .map(|_| ())
    }

    async fn change_space(
        &self,
        tenant: &str,
        change: command::ChangeSpace,
    ) -> Result<command::SpaceState, StoreError> {
        let op = Op::ChangeSpace(Box::new(change));
        match self.propose(&Access::tenant(tenant), op).await? {
            CommandResult::Space(state) => Ok(*state),
            _ => Err(unexpected_result()),
        }
    }

    async fn linearize(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn set_alarm(&self, access: &Access, member: u64, kind: i32, raised: bool) -> Result<(), StoreError> {
        let change = command::SetAlarm { member, kind, raised };
        self.propose(access, Op::SetAlarm(change)).await.map(|_| ())
    }

    fn machine(&self) -> &Arc<Machine> {
        &self.machine
    }

    async fn hash(&self, access: &Access) -> Result<SpaceHash, StoreError> {
        self.machine.read_whole_space(access, Machine::hash).await
    }

    fn revision(&self) -> i64 {
        self.machine.revision()
    }

    fn has_leader(&self) -> bool {
        true
    }

    fn header(&self) -> pb::ResponseHeader {
        let group = u64::from(self.machine.group().0) + 1;
        pb::ResponseHeader {
            cluster_id: group,
            member_id: 1,
            revision: self.revision(),
            raft_term: 1,
        }
    }

    fn metric_families(&self) -> Vec<MetricFamily> {
        let mut families = self.machine.metric_families();
        families.extend(self.deps.writer.metrics().metric_families());
        // Without replication, every proposal is committed immediately.
        let help = "Number of committed proposals. This store has no Raft log, so it equals the revision.";
        let revision = self.machine.revision().unsigned_abs();
        families.push(gauge_value("etcd_server_proposals_committed_total", help, revision));
        families
    }

    fn status(&self) -> StoreStatus {
        let pb::ResponseHeader {
            cluster_id,
            member_id,
            revision,
            raft_term,
        } = self.header();
        let applied = revision.cast_unsigned();
        StoreStatus {
            cluster_id,
            member_id,
            role: Role::Leader,
            term: raft_term,
            leader: Some(member_id),
            last_index: applied,
            applied_index: applied,
            revision,
            db_size: self.deps.writer.engine().size(),
        }
    }
}

/// Returns a random lease ID. Like etcd's, it is positive.
pub fn random_lease_id(rng: &SharedRng) -> i64 {
    let mut bytes = [0; 8];
    rng.fill(&mut bytes);
    (i64::from_be_bytes(bytes) & i64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn proposal_sent_while_committer_exits_fails_with_stopped() {
        let (queue, proposals) = mpsc::channel(1);
        let (responder, receiver) = oneshot::channel();
        let permit = queue.reserve().await.unwrap();
        drop(proposals);
        permit.send(Proposal {
            command: Command::default(),
            responder,
        });
        assert!(matches!(
            await_outcome(&queue, receiver).await,
            Err(StoreError::Stopped)
        ));
    }
}
