//! Adapts the store's state machine to openraft. Entries are applied in batches, without a sync, and answered once
//! readable.
//!
//! The applied position is written atomically with each batch. A second sync per commit is unnecessary: the entries are
//! durable on a quorum, and the write-ahead log recovers a prefix, so the state is never ahead of the log.

pub mod pending;

use crate::codec::{AppliedState, decode};
use crate::error::ConsensusError;
use crate::flow_control::FlowController;
use crate::snapshot::metrics::SnapshotMetrics;
use crate::snapshot::spool::{Spool, SpooledSnapshot};
use crate::snapshot::view::{SnapshotData, SnapshotView};
use crate::state_machine::pending::PendingWrites;
use crate::types::{ApplyResponse, GroupId, LogId, NodeId, ProposalId, SnapshotMeta, StoredMembership, TypeConfig};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use hanse_base::simulation::run_blocking;
use hanse_state::engine::{Cf, SharedEngine, WriteBatch};
use hanse_state::keys::meta_key;
use hanse_state::mvcc::{Machine, budget};
use hanse_state::pb::Command;
use hanse_state::{KeySpace, StoreError};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::sync::watch;

/// Maximum number of entries in one batch.
const MAX_BATCH: usize = 1024;
/// Number of bytes that the entries of a batch may read before it ends. Their responses are in memory at the same time.
const MAX_BATCH_READ_BYTES: u64 = 256 << 20;
/// Key of the record that marks that a snapshot exists, so older log entries may have been purged.
pub(crate) const SNAPSHOT_KEY: &[u8] = b"raft/snapshot";

type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

fn io_error<E: std::error::Error + Send + Sync + 'static>(error: E) -> io::Error {
    io::Error::other(error)
}

/// The state machine of one group.
pub struct StateMachine {
    group: GroupId,
    machine: Arc<Machine>,
    engine: SharedEngine,
    pending: Arc<PendingWrites>,
    spool: Spool,
    applied: AppliedState,
    applied_membership: watch::Sender<Arc<AppliedMembership>>,
    flow_control: Option<FlowController<KeySpace>>,
}

/// The current and former members, as applied on this server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedMembership {
    /// The last applied membership.
    pub membership: StoredMembership,
    /// IDs of removed members, which must never be reused.
    pub removed: BTreeSet<NodeId>,
}

/// The recipients of an entry's outcome, which they get once the entry's batch has been applied.
struct PendingReply {
    /// ID of the proposal, or `None` if the entry has no command and therefore no outcome.
    id: Option<ProposalId>,
    responder: Option<ApplyResponder<TypeConfig>>,
}

impl StateMachine {
    /// Opens the state machine at its stored position, after completing any interrupted snapshot installation.
    ///
    /// # Errors
    ///
    /// Returns an error if the stored state cannot be read or the installation fails.
    pub fn open(
        group: GroupId,
        machine: Arc<Machine>,
        engine: SharedEngine,
        pending: Arc<PendingWrites>,
        spool: Spool,
    ) -> Result<Self, ConsensusError> {
        let mut this = Self {
            group,
            machine,
            engine,
            pending,
            spool,
            applied: AppliedState::default(),
            applied_membership: watch::Sender::default(),
            flow_control: None,
        };

        if let Some(spooled) = this.spool.interrupted_install()? {
            tracing::warn!(%group, "repeating an interrupted snapshot installation");
            replace_state(&this.machine, &this.spool, spooled, &this.engine)?;
        }
        this.reload()?;
        Ok(this)
    }

    /// Reports other members' writes to `flow_control`. The log is the only place where tenants of different regions
    /// meet.
    pub(crate) fn with_flow_control(self, flow_control: FlowController<KeySpace>) -> Self {
        let flow_control = Some(flow_control);
        Self { flow_control, ..self }
    }

    fn reload(&mut self) -> Result<(), ConsensusError> {
        self.applied = AppliedState::decode(self.machine.marker()?)?;
        self.publish_membership();
        if let Some(last) = &self.applied.last {
            self.pending.record_applied(last.leader_id.term, last.index);
        }
        Ok(())
    }

    /// Subscribes to the applied membership.
    pub fn applied_membership(&self) -> watch::Receiver<Arc<AppliedMembership>> {
        self.applied_membership.subscribe()
    }

    fn publish_membership(&self) {
        let AppliedState {
            membership, removed, ..
        } = self.applied.clone();
        self.applied_membership
            .send_replace(Arc::new(AppliedMembership { membership, removed }));
    }

    /// Takes one batch from the start of `batch`, applies it and delivers the outcomes.
    fn apply_batch(
        &mut self,
        batch: &mut std::vec::IntoIter<EntryResponder<TypeConfig>>,
    ) -> Result<(), ConsensusError> {
        let mut commands: Vec<Command> = Vec::with_capacity(batch.len());
        let mut replies = Vec::with_capacity(batch.len());
        let mut applied = self.applied.clone();
        let mut membership_changed = false;
        let mut remote_writes = Vec::new();
        let mut read_bytes = 0;
        while read_bytes < MAX_BATCH_READ_BYTES
            && let Some((entry, responder)) = batch.next()
        {
            // openraft's storage suite applies entries with gaps, so only the order can be required here.
            debug_assert!(
                applied.last < Some(entry.log_id),
                "{} is applied after {:?}",
                entry.log_id,
                applied.last
            );
            applied.last = Some(entry.log_id);

            let id = match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(proposal) => {
                    let bytes = proposal.command.len();
                    let command = decode::<Command>("command", proposal.command)?;
                    if !command.tenant.is_empty() && !self.pending.is_own(proposal.id) {
                        remote_writes.push((KeySpace::Tenant(command.tenant.clone()), bytes));
                    }
                    read_bytes += budget::max_bytes_read(&command);
                    commands.push(command);
                    Some(proposal.id)
                }
                EntryPayload::Membership(membership) => {
                    applied.change_membership(StoredMembership::new(Some(entry.log_id), membership));
                    membership_changed = true;
                    None
                }
            };
            replies.push(PendingReply { id, responder });
        }

        let mut outcomes = self.machine.apply(commands, Some(applied.encode()))?.into_iter();
        self.applied = applied;
        if membership_changed {
            self.publish_membership();
        }

        if let Some(flow_control) = &self.flow_control {
            flow_control.record_remote_writes(&remote_writes);
        }

        for PendingReply { id, responder } in replies {
            // A local waiter receives the outcome directly. The outcome of a forwarded write goes through openraft's
            // responder.
            let outcome = match id {
                Some(id) => outcomes.next().and_then(|outcome| self.pending.resolve(id, outcome)),
                None => None,
            };
            if let Some(responder) = responder {
                responder.send(ApplyResponse(outcome));
            }
        }

        if let Some(LogId { leader_id, index }) = &self.applied.last {
            self.pending.record_applied(leader_id.term, *index);
        }
        Ok(())
    }

    fn has_snapshot(&self) -> Result<bool, ConsensusError> {
        let record = self
            .engine
            .get(Cf::Meta, &meta_key(self.group, SNAPSHOT_KEY))
            .map_err(StoreError::from)?;
        Ok(record.is_some())
    }

    fn record_snapshot(&self) -> Result<(), ConsensusError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Meta, meta_key(self.group, SNAPSHOT_KEY), Bytes::from_static(b"1"));
        // This is written before any purge that it permits. Writes are ordered, so no sync is needed.
        Ok(self.engine.write(batch, false).map_err(StoreError::from)?)
    }
}

/// Replaces the state machine's content with a snapshot.
fn replace_state(
    machine: &Machine,
    spool: &Spool,
    spooled: SpooledSnapshot,
    engine: &SharedEngine,
) -> Result<(), ConsensusError> {
    let mut spooled = Some(spooled);
    // The callback can only return an `EngineError`, so the original error is kept here.
    let mut failure = None;
    let result = machine.replace_state(&mut || {
        let Some(spooled) = spooled.take() else { return Ok(()) };
        spool.install(spooled, engine).map_err(|error| {
            let text = hanse_base::supervisor::error_chain(&error);
            failure = Some(error);
            hanse_state::engine::EngineError::Write(text)
        })
    });

    match failure {
        Some(failure) => Err(failure),
        None => Ok(result?),
    }
}

async fn current_snapshot(
    engine: &SharedEngine,
    group: GroupId,
    metrics: &Arc<SnapshotMetrics>,
) -> Result<RaftSnapshot, io::Error> {
    let (applied, view) = SnapshotView::take_view(Arc::clone(engine), group, Arc::clone(metrics))
        .await
        .map_err(io_error)?;
    let meta = SnapshotMeta {
        last_log_id: applied.last,
        last_membership: applied.membership,
    };
    Ok(Snapshot {
        meta,
        snapshot: SnapshotData::SnapshotView(view),
    })
}

/// Builds snapshots. The state on disk serves as the snapshot, so nothing has to be copied.
pub struct SnapshotBuilder {
    engine: SharedEngine,
    group: GroupId,
    metrics: Arc<SnapshotMetrics>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        current_snapshot(&self.engine, self.group, &self.metrics).await
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut batches = entries.ready_chunks(MAX_BATCH);
        while let Some(batch) = batches.next().await {
            let mut batch = batch.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter();
            while !batch.as_slice().is_empty() {
                self.apply_batch(&mut batch).map_err(io_error)?;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        if let Err(error) = self.record_snapshot() {
            // Without the record this member merely offers no snapshot. The engine failure stops it elsewhere.
            tracing::error!(group = %self.group, %error, "cannot record that a snapshot exists");
        }
        SnapshotBuilder {
            engine: Arc::clone(&self.engine),
            group: self.group,
            metrics: Arc::clone(self.spool.metrics()),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        let spooled = match snapshot {
            SnapshotData::Spooled(spooled) => spooled,
            SnapshotData::SnapshotView(view) => view.collect(&self.spool).await.map_err(io_error)?,
        };

        let machine = Arc::clone(&self.machine);
        let spool = self.spool.clone();
        let engine = Arc::clone(&self.engine);
        let work = move || replace_state(&machine, &spool, spooled, &engine);
        run_blocking(work).await.map_err(io_error)?.map_err(io_error)?;

        self.record_snapshot().map_err(io_error)?;
        self.reload().map_err(io_error)?;

        if self.applied.last != meta.last_log_id {
            let details = format!(
                "its content ends at {:?}, but its head frame says {:?}",
                self.applied.last, meta.last_log_id
            );
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("inconsistent snapshot: {details}"),
            ));
        }

        if let Some(last) = &self.applied.last {
            self.pending.record_snapshot(last.leader_id.term, last.index);
        }
        tracing::info!(group = %self.group, last_log_id = ?self.applied.last, "installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        if !self.has_snapshot().map_err(io_error)? {
            return Ok(None);
        }
        current_snapshot(&self.engine, self.group, self.spool.metrics())
            .await
            .map(Some)
    }
}
