//! Receives snapshots for one group. A transfer may span several consecutive connections, and is installed once.
//!
//! Received chunks survive a broken connection. An installation also continues without the connection. If the response
//! is lost, the sender learns the result from its next progress request.

use crate::codec::{self, pb};
use crate::error::ConsensusError;
use crate::snapshot::spool::{PartialTransfer, SnapshotWriter, Spool};
use crate::snapshot::view::{SnapshotData, read_head};
use crate::types::{GroupId, SnapshotMeta, TypeConfig, Vote};
use futures::{Stream, TryStreamExt};
use hanse_base::clock::SharedClock;
use hanse_base::simulation::run_blocking;
use hanse_base::supervisor::{Supervisor, TaskKind, error_chain};
use hanse_telemetry::metrics::GaugeGuard;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, Snapshot};
use pb::snapshot_frame::Frame;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tonic::Status;

/// Receiver for the snapshots of one group.
pub(crate) struct SnapshotReceiver {
    spool: Spool,
    supervisor: Supervisor,
    state: Arc<Mutex<ReceiverState>>,
}

/// The current or interrupted transfer, and the last one that was installed.
#[derive(Default)]
struct ReceiverState {
    partial: Option<PartialTransfer>,
    installed: Option<InstalledSnapshot>,
}

struct InstalledSnapshot {
    transfer: u64,
    reply: pb::SnapshotReply,
}

/// A fully received snapshot whose overall checksum has not been verified yet.
struct ReceivedSnapshot {
    transfer: u64,
    vote: Vote,
    meta: SnapshotMeta,
    incoming: SnapshotWriter,
    tail: pb::SnapshotTail,
}

/// Converts a receive error to a gRPC status. After a corrupt chunk the sender may resume from the last good one. After
/// a local storage error it may not.
fn receive_error(error: ConsensusError) -> Status {
    let text = error_chain(&error);
    tracing::warn!(error = text, "cannot use received snapshot data");
    match error {
        ConsensusError::Codec(_) => Status::data_loss(text),
        _ => Status::failed_precondition(text),
    }
}

fn raft_stopped<E: std::fmt::Display>(error: E) -> Status {
    Status::unavailable(format!("Raft is not running on this server: {error}"))
}

fn cannot_resume() -> Status {
    Status::aborted("the partial snapshot is no longer available; restart the transfer")
}

impl SnapshotReceiver {
    /// Creates a receiver that stores snapshots in `spool`.
    pub(crate) fn new(spool: Spool, supervisor: Supervisor) -> Self {
        Self {
            spool,
            supervisor,
            state: Arc::default(),
        }
    }

    /// Returns the spool that stores received snapshots.
    pub(crate) fn spool(&self) -> &Spool {
        &self.spool
    }

    /// Receives the frames that follow `head` on one connection, and installs the snapshot once it is complete.
    /// Calls `record_contact` before it waits for each frame.
    ///
    /// # Errors
    ///
    /// Returns an error if the stream ends early, the data is corrupt, the transfer cannot be resumed or stored, or
    /// Raft has stopped.
    pub(crate) async fn receive<SM, S>(
        &self,
        raft: &Raft<TypeConfig, SM>,
        record_contact: impl Fn(),
        head: pb::SnapshotHead,
        mut frames: S,
    ) -> Result<pb::SnapshotReply, Status>
    where
        SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>,
        S: Stream<Item = Result<pb::SnapshotFrame, Status>> + Unpin,
    {
        let (vote, meta) = read_head(head.clone())?;
        let mut state = Arc::clone(&self.state).lock_owned().await;
        let _in_flight = GaugeGuard::new(&self.spool.metrics().receiving);

        let group = GroupId(head.group);
        tracing::info!(%group, last_log_id = ?meta.last_log_id, first_chunk = head.first_chunk, "receiving snapshot");

        // The partial transfer stays in the shared state, because this future is dropped if the connection breaks.
        let incoming =
            PartialTransfer::start_or_resume(&self.spool, &head, &mut state.partial).map_err(receive_error)?;
        let incoming = incoming.ok_or_else(cannot_resume)?;

        let tail = loop {
            record_contact();
            let frame = frames.try_next().await?;
            let checksum = frame.as_ref().map_or(0, |frame| frame.checksum);
            match frame.and_then(|frame| frame.frame) {
                Some(Frame::Chunk(chunk)) => incoming.add(&chunk, checksum).map_err(receive_error)?,
                Some(Frame::Tail(tail)) => break tail,
                Some(Frame::Head(_)) | None => {
                    return Err(Status::data_loss(
                        "snapshot stream ended before its tail frame; resume the transfer",
                    ));
                }
            }
        };

        let received = ReceivedSnapshot {
            transfer: head.transfer_id,
            vote,
            meta,
            incoming: state.partial.take().ok_or_else(cannot_resume)?.into_incoming(),
            tail,
        };
        self.install_in_task(raft.clone(), state, received).await
    }

    /// Installs the snapshot in a separate task. The task keeps the lock, so progress requests wait for the result.
    async fn install_in_task<SM>(
        &self,
        raft: Raft<TypeConfig, SM>,
        mut state: OwnedMutexGuard<ReceiverState>,
        received: ReceivedSnapshot,
    ) -> Result<pb::SnapshotReply, Status>
    where
        SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>,
    {
        let (sender, receiver) = oneshot::channel();
        let transfer = received.transfer;
        let task = async move {
            let outcome = received.install(&raft).await;
            if let Ok(reply) = &outcome {
                state.installed = Some(InstalledSnapshot {
                    transfer,
                    reply: *reply,
                });
            }
            drop(state);
            // If the connection broke, the sender gets the result from its next progress request.
            sender.send(outcome).ok();
            Ok(())
        };

        self.supervisor.spawn(TaskKind::Request, "snapshot installation", task);
        receiver.await.map_err(raft_stopped)?
    }

    /// Returns the progress of a transfer. Waits for a running installation to finish.
    ///
    /// # Errors
    ///
    /// Returns an error if the partial file cannot be read.
    pub(crate) async fn progress(&self, transfer: u64) -> Result<pb::SnapshotProgressReply, Status> {
        // A call that is still reading from a dead connection releases the lock once it notices the failure.
        let mut state = Arc::clone(&self.state).lock_owned().await;
        let installed = state
            .installed
            .as_ref()
            .filter(|installed| installed.is_transfer(transfer));
        if let Some(InstalledSnapshot { reply, .. }) = installed {
            let installed = Some(*reply);
            return Ok(pb::SnapshotProgressReply { chunks: 0, installed });
        }

        let progress = |chunks| pb::SnapshotProgressReply {
            chunks,
            installed: None,
        };
        if let Some(partial) = state.partial.as_ref() {
            return Ok(progress(partial.chunks_received(transfer)));
        }

        // This server may have restarted. The file is scanned even if the caller cancels, so that a retry finds the
        // result.
        let spool = self.spool.clone();
        let search = move || {
            state.partial = PartialTransfer::recover(&spool, transfer)?;
            let partial = state.partial.as_ref();
            Ok(partial.map_or(0, |partial| partial.chunks_received(transfer)))
        };
        let found = run_blocking(search).await.map_err(raft_stopped)?;
        Ok(progress(found.map_err(receive_error)?))
    }

    /// Deletes an interrupted transfer that has been idle for `idle_timeout`. Otherwise it would occupy disk space
    /// until the next transfer.
    pub(crate) async fn drop_abandoned(&self, clock: &SharedClock, idle_timeout: Duration) {
        // The lock is held while a snapshot is being received or installed.
        let Ok(mut state) = Arc::clone(&self.state).try_lock_owned() else {
            return;
        };

        let spool = self.spool.clone();
        let now = clock.wall();
        let sweep = move || {
            let abandoned = spool.is_abandoned(now, idle_timeout)?;
            if abandoned {
                // Drop the writer first, so that it does not flush its buffer after the deletion.
                state.partial = None;
                spool.remove_partial()?;
            }
            Ok::<_, ConsensusError>(abandoned)
        };

        match run_blocking(sweep).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => {
                tracing::info!("deleted an abandoned partial snapshot")
            }
            Ok(Err(error)) => tracing::warn!(
                error = error_chain(&error),
                "cannot delete an abandoned partial snapshot"
            ),
            Err(error) => tracing::warn!(%error, "cannot check for abandoned partial snapshots"),
        }
    }
}

impl InstalledSnapshot {
    /// Returns true if this is the given transfer. ID 0 never matches.
    fn is_transfer(&self, transfer: u64) -> bool {
        transfer != 0 && self.transfer == transfer
    }
}

impl ReceivedSnapshot {
    async fn install<SM>(self, raft: &Raft<TypeConfig, SM>) -> Result<pb::SnapshotReply, Status>
    where
        SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>,
    {
        let Self {
            vote,
            meta,
            incoming,
            tail,
            ..
        } = self;
        let finish = move || incoming.finish(&tail);
        let spooled = run_blocking(finish).await.map_err(raft_stopped)?;

        let snapshot = Snapshot {
            meta,
            snapshot: SnapshotData::Spooled(spooled.map_err(receive_error)?),
        };
        let reply = raft.install_full_snapshot(vote, snapshot).await.map_err(raft_stopped)?;
        Ok(pb::SnapshotReply {
            vote: Some(codec::vote_to_pb(&reply.vote)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::format::chunk_checksum;

    use hanse_base::clock::testing::ManualClock;
    use hanse_base::clock::{Clock as _, SystemClock};

    const LIMIT: Duration = Duration::from_secs(600);

    #[tokio::test]
    async fn abandoned_transfer_is_deleted_after_the_timeout_even_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let restarted = || SnapshotReceiver::new(Spool::new(dir.path(), GroupId(5)), Supervisor::default());
        let files = || std::fs::read_dir(dir.path()).unwrap().count();
        for resumed in [false, true] {
            let manual = ManualClock::new(SystemClock::new().wall());
            let clock: SharedClock = Arc::new(manual.clone());
            let before = restarted();
            let mut incoming = before.spool().receive(7).unwrap();
            incoming.add(b"chunk", chunk_checksum(b"chunk")).unwrap();
            drop(incoming);
            let receiver = restarted();
            if resumed {
                assert_eq!(receiver.progress(7).await.unwrap().chunks, 1);
            }
            // The file was written shortly after the clock was set.
            manual.advance(LIMIT - Duration::from_secs(60));
            receiver.drop_abandoned(&clock, LIMIT).await;
            assert_eq!(files(), 1, "the sender may still resume");
            let busy = Arc::clone(&receiver.state).lock_owned().await;
            manual.advance(Duration::from_secs(120));
            receiver.drop_abandoned(&clock, LIMIT).await;
            assert_eq!(files(), 1, "a transfer is in progress");
            drop(busy);
            receiver.drop_abandoned(&clock, LIMIT).await;
            assert_eq!(files(), 0);
            assert_eq!(receiver.progress(7).await.unwrap().chunks, 0, "the transfer restarts");
        }
    }
}
