//! Sends a snapshot to one member, and resumes the transfer after a broken connection.

use crate::codec::pb;
use crate::snapshot::metrics::SnapshotMetrics;
use crate::snapshot::view::{Pacer, SnapshotTransfer};
use crate::transport::peers::{Peers, RECONNECT_BACKOFF, RaftClient};
use crate::types::{GroupId, NodeId};
use hanse_base::clock::{SharedClock, timeout};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Code, Status};

/// Number of consecutive attempts without progress after which a transfer is abandoned.
const MAX_ATTEMPTS_WITHOUT_PROGRESS: u32 = 5;

/// State shared by all outgoing snapshot transfers of a group.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotContext {
    /// ID of the next transfer.
    next: Arc<AtomicU64>,
    metrics: Arc<SnapshotMetrics>,
}

impl SnapshotContext {
    /// Creates the context. `first` must be random, so that transfer IDs differ between servers and across restarts.
    pub(crate) fn new(first: u64, metrics: Arc<SnapshotMetrics>) -> Self {
        let next = Arc::new(AtomicU64::new(first));
        Self { next, metrics }
    }

    pub(crate) fn next_transfer_id(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed).max(1)
    }
}

/// Returns once there has been no progress for `limit`. A slow transfer never times out.
pub(crate) async fn wait_for_stall(clock: SharedClock, limit: Duration, mut progress: watch::Receiver<()>) {
    while let Ok(Ok(())) = timeout(clock.as_ref(), limit, progress.changed()).await {}
}

/// Sends one snapshot to one member, resuming after broken connections.
pub(crate) struct SnapshotSender {
    pub(crate) client: RaftClient,
    /// The group and the receiving member.
    pub(crate) target: (GroupId, NodeId),
    pub(crate) peers: Peers,
    pub(crate) context: SnapshotContext,
    pub(crate) transfer: SnapshotTransfer,
    pub(crate) pacer: Pacer,
    /// Changes whenever a chunk is sent.
    pub(crate) progress: watch::Receiver<()>,
}

impl SnapshotSender {
    pub(crate) async fn send(mut self) -> Result<tonic::Response<pb::SnapshotReply>, Status> {
        let mut from = 0;
        let mut failed_attempts = 0;
        loop {
            let frames = self.transfer.frames(from, self.pacer.clone());
            let error = match self.client.snapshot(frames).await {
                Err(status) if is_resumable(&status) => status,
                result => return result,
            };
            if !self.progress.has_changed().unwrap_or(false) {
                // Nothing has been sent yet. Fail, so that a fresher view is taken once the peer is reachable.
                return Err(error);
            }

            let pb::SnapshotProgressReply {
                chunks: received_chunks,
                installed,
            } = self.fetch_progress().await?;
            if let Some(reply) = installed {
                // The snapshot was installed, and only the response was lost.
                self.context.metrics.resumed.inc();
                return Ok(tonic::Response::new(reply));
            }

            failed_attempts = if received_chunks > from { 0 } else { failed_attempts + 1 };
            if failed_attempts >= MAX_ATTEMPTS_WITHOUT_PROGRESS {
                return Err(error);
            }

            let (group, target) = self.target;
            tracing::info!(%group, target, received_chunks, %error, "snapshot transfer was interrupted; resuming");
            if received_chunks > 0 {
                self.context.metrics.resumed.inc();
            }
            from = received_chunks;
        }
    }

    /// Requests the receiver's progress, retrying until it responds. The caller enforces the deadline.
    async fn fetch_progress(&mut self) -> Result<pb::SnapshotProgressReply, Status> {
        let clock = Arc::clone(self.peers.clock());
        let mut attempt = 0;
        loop {
            let request = pb::SnapshotProgressRequest {
                group: self.target.0.0,
                transfer_id: self.transfer.id(),
            };
            let limit = self.peers.settings().snapshot_stall;
            match timeout(clock.as_ref(), limit, self.client.snapshot_progress(request)).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) if !is_resumable(&status) => return Err(status),
                Ok(Err(_)) | Err(_) => clock.sleep(RECONNECT_BACKOFF.delay(attempt)).await,
            }
            attempt += 1;
        }
    }
}

/// Returns true if the error concerns the connection rather than the snapshot.
fn is_resumable(status: &Status) -> bool {
    !matches!(
        status.code(),
        Code::InvalidArgument | Code::NotFound | Code::PermissionDenied | Code::FailedPrecondition
    )
}
