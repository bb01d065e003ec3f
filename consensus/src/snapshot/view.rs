//! Streams the applied state of a group to a member that needs log entries that have been purged.
//!
//! A snapshot is never held in memory as a whole. The sender reads a consistent view of the engine on a dedicated
//! thread, as fast as the connection accepts chunks. The receiver spools them to a file ([`crate::snapshot::spool`]).
//! An interrupted transfer resumes after the last complete chunk as long as the sender's view exists, even if the
//! receiver restarts.

use crate::codec::{self, AppliedState, pb};
use crate::error::{CodecError, ConsensusError};
use crate::snapshot::format::{SnapshotChecksum, chunk_checksum, family_number, ranges};
use crate::snapshot::metrics::SnapshotMetrics;
use crate::snapshot::spool::{Spool, SpooledSnapshot};
use crate::types::{GroupId, SnapshotMeta, Vote, group_name};
use bytes::Bytes;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{Stream, StreamExt as _};
use hanse_base::clock::SharedClock;
use hanse_base::rate_limiter::RateLimiter;
use hanse_base::simulation::spawn_thread;
use hanse_state::StoreError;
use hanse_state::engine::{Cf, Reader, SharedEngine};
use hanse_state::keys::meta_key;
use hanse_telemetry::metrics::{GaugeGuard, IntCounter};
use prost::Message;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// Target size of a chunk. A chunk is closed once its rows reach this size.
const CHUNK_BYTES: usize = 256 * 1024;
/// Number of chunks to read ahead of the connection.
const READ_AHEAD_CHUNKS: usize = 4;

/// The content of an outgoing or received snapshot.
#[derive(Debug)]
pub enum SnapshotData {
    /// A view of this member's state.
    SnapshotView(SnapshotView),
    /// A complete, verified file.
    Spooled(SpooledSnapshot),
}

/// A consistent view of a group's state, read in chunks. Reading can restart at any chunk that was read before, and
/// always yields the same chunks.
#[derive(Debug)]
pub struct SnapshotView {
    /// One request for each connection of the transfer. They follow one another.
    requests: UnboundedSender<ReadRequest>,
}

/// An item read from a view.
#[derive(Debug)]
enum SnapshotItem {
    Chunk(Bytes),
    /// Follows the last chunk.
    Tail(pb::SnapshotTail),
}

type Items = mpsc::Sender<Result<SnapshotItem, StoreError>>;

#[derive(Debug)]
struct ReadRequest {
    from: u64,
    items: Items,
}

impl SnapshotView {
    /// Takes a view of the current state, and returns it with its applied position.
    ///
    /// # Errors
    ///
    /// Returns an error if the reader thread cannot start or the applied state cannot be read.
    pub async fn take_view(
        engine: SharedEngine,
        group: GroupId,
        metrics: Arc<SnapshotMetrics>,
    ) -> Result<(AppliedState, Self), ConsensusError> {
        let (applied, receiver) = oneshot::channel();
        let (requests, queue) = unbounded();
        let name = format!("snapshot-{}", group_name(group));

        // Use a dedicated thread, because a view borrows the engine and a slow read must not block the async runtime.
        spawn_thread(&name, move || async move {
            let _in_flight = GaugeGuard::new(&metrics.sending);
            read_view(&engine, group, applied, queue, &metrics.sent_bytes).await;
        })
        .map_err(|source| ConsensusError::File {
            operation: "start the thread",
            path: name,
            source,
        })?;

        let applied = receiver.await.map_err(|_| StoreError::Stopped)??;
        Ok((applied, Self { requests }))
    }

    /// Writes the whole view to the local spool.
    ///
    /// # Errors
    ///
    /// Returns an error if the view cannot be read or the spool cannot be written.
    pub async fn collect(self, spool: &Spool) -> Result<SpooledSnapshot, ConsensusError> {
        let mut incoming = spool.receive(0)?;
        let mut items = self.read(0);
        while let Some(item) = items.recv().await {
            match item? {
                SnapshotItem::Chunk(chunk) => incoming.add(&chunk, chunk_checksum(&chunk))?,
                SnapshotItem::Tail(tail) => return incoming.finish(&tail),
            }
        }
        Err(StoreError::Stopped.into())
    }

    /// Starts reading at chunk `from`. An earlier read ends when its receiver is dropped.
    fn read(&self, from: u64) -> mpsc::Receiver<Result<SnapshotItem, StoreError>> {
        let (items, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
        // If the thread has exited, it has already reported the error, and the stream ends without a tail.
        self.requests.unbounded_send(ReadRequest { from, items }).ok();
        receiver
    }
}

async fn read_view(
    engine: &SharedEngine,
    group: GroupId,
    applied: oneshot::Sender<Result<AppliedState, ConsensusError>>,
    mut requests: UnboundedReceiver<ReadRequest>,
    sent: &IntCounter,
) {
    let view = engine.snapshot();
    let decoded = applied_state(view.as_ref(), group);
    let readable = decoded.is_ok();
    if applied.send(decoded).is_err() || !readable {
        return;
    }

    let mut reader = ViewReader {
        view: view.as_ref(),
        ranges: ranges(group),
        starts: vec![ChunkStart::default()],
        checksum: SnapshotChecksum::new(),
    };
    while let Some(ReadRequest { from, items }) = requests.next().await {
        if let Err(error) = reader.send(from, &items, sent).await {
            // The receiver may have been dropped.
            items.send(Err(error)).await.ok();
        }
    }
}

fn applied_state(view: &dyn Reader, group: GroupId) -> Result<AppliedState, ConsensusError> {
    let key = meta_key(group, hanse_state::keys::META_MARKER);
    let marker = view.get(Cf::Meta, &key).map_err(StoreError::from)?;
    Ok(AppliedState::decode(marker)?)
}

/// Position in a view at which a chunk starts.
#[derive(Clone, Debug, Default)]
struct ChunkStart {
    range: usize,
    /// First key of the chunk. Empty means the start of the range.
    key: Bytes,
}

/// Reads a view in chunks.
struct ViewReader<'a> {
    view: &'a dyn Reader,
    ranges: [(Cf, Bytes, Bytes); 4],
    /// Start positions of all chunks read so far, and of the next one.
    starts: Vec<ChunkStart>,
    /// Checksum over all chunks read so far, each counted once.
    checksum: SnapshotChecksum,
}

impl ViewReader<'_> {
    /// Sends the chunks from number `from` onward, and then the tail. Stops early if the receiver is dropped.
    async fn send(&mut self, from: u64, items: &Items, sent: &IntCounter) -> Result<(), StoreError> {
        let unknown = || StoreError::Corrupt(format!("chunk {from} of a snapshot was never read"));
        let mut number = usize::try_from(from).map_err(|_| unknown())?;
        let mut at = self.starts.get(number).cloned().ok_or_else(unknown)?;

        let view = self.view;
        let mut chunk = pb::SnapshotChunk::default();
        let mut bytes = 0;
        while let Some((cf, first, end)) = self.ranges.get(at.range).cloned() {
            let first = if at.key.is_empty() { first } else { at.key.clone() };
            let mut cursor = view.bulk_cursor(cf, &first, &end)?;
            while let Some((key, value)) = cursor.current() {
                if bytes >= CHUNK_BYTES {
                    // This row starts the next chunk.
                    at.key = Bytes::copy_from_slice(key);
                    sent.inc_by(bytes as u64);
                    if !self.send_chunk(number, &chunk, &at, items).await {
                        return Ok(());
                    }

                    number += 1;
                    chunk = pb::SnapshotChunk::default();
                    bytes = 0;
                }

                bytes += key.len() + value.len();
                chunk.rows.push(pb::SnapshotRow {
                    family: family_number(cf),
                    key: Bytes::copy_from_slice(key),
                    value: Bytes::copy_from_slice(value),
                });
                cursor.advance()?;
            }

            at = ChunkStart {
                range: at.range + 1,
                key: Bytes::new(),
            };
        }

        sent.inc_by(bytes as u64);
        if !chunk.rows.is_empty() && !self.send_chunk(number, &chunk, &at, items).await {
            return Ok(());
        }

        // The receiver may have been dropped.
        items.send(Ok(SnapshotItem::Tail(self.checksum.tail()))).await.ok();
        Ok(())
    }

    /// Sends the chunk with `number`. On its first read, adds it to the checksum and records where the `next` one
    /// starts. Returns false if the receiver was dropped.
    async fn send_chunk(&mut self, number: usize, chunk: &pb::SnapshotChunk, next: &ChunkStart, items: &Items) -> bool {
        let chunk = Bytes::from(chunk.encode_to_vec());
        let is_first_read = number + 1 == self.starts.len();
        if is_first_read {
            self.checksum.add(&chunk);
            self.starts.push(next.clone());
        }

        items.send(Ok(SnapshotItem::Chunk(chunk))).await.is_ok()
    }
}

fn head(group: GroupId, vote: &Vote, meta: &SnapshotMeta) -> pb::SnapshotHead {
    pb::SnapshotHead {
        format: codec::FORMAT,
        group: group.0,
        vote: Some(codec::vote_to_pb(vote)),
        last: meta.last_log_id.as_ref().map(codec::log_id_to_pb),
        membership: Some(codec::stored_membership_to_pb(&meta.last_membership)),
        transfer_id: 0,
        first_chunk: 0,
    }
}

/// Extracts the vote and the metadata from a snapshot's head frame.
///
/// # Errors
///
/// Returns an error if the format is unknown, the vote is missing or the membership is invalid.
pub fn read_head(head: pb::SnapshotHead) -> Result<(Vote, SnapshotMeta), CodecError> {
    if head.format != codec::FORMAT {
        return Err(CodecError::UnknownFormat {
            item: "snapshot",
            format: head.format,
        });
    }

    let meta = SnapshotMeta {
        last_log_id: head.last.map(codec::log_id_from_pb),
        last_membership: codec::stored_membership_from_pb(head.membership)?,
    };
    Ok((codec::required_vote(head.vote)?, meta))
}

/// An outgoing snapshot for one member. It may span several connections.
#[derive(Debug)]
pub struct SnapshotTransfer {
    group: GroupId,
    view: SnapshotView,
    head: pb::SnapshotHead,
}

/// The kind of frame to send next.
enum FrameState {
    Head(pb::SnapshotHead),
    Items,
    End,
}

/// Source of a transfer's frames.
struct FrameSource {
    items: mpsc::Receiver<Result<SnapshotItem, StoreError>>,
    pacer: Pacer,
    group: GroupId,
}

impl SnapshotTransfer {
    /// Creates a transfer with a random `id`. Returns `None` unless `data` is a view of this member's state.
    pub fn new(group: GroupId, id: u64, vote: &Vote, meta: &SnapshotMeta, data: SnapshotData) -> Option<Self> {
        let SnapshotData::SnapshotView(view) = data else {
            return None;
        };

        let head = pb::SnapshotHead {
            transfer_id: id,
            ..head(group, vote, meta)
        };
        Some(Self { group, view, head })
    }

    /// Returns the ID of the transfer.
    pub fn id(&self) -> u64 {
        self.head.transfer_id
    }

    /// Returns the frames from chunk `from` onward, limited by `pacer`. If reading fails, the stream ends without a
    /// tail, and the receiver does not install it.
    pub fn frames(&self, from: u64, pacer: Pacer) -> impl Stream<Item = pb::SnapshotFrame> + Send + 'static + use<> {
        let head = pb::SnapshotHead {
            first_chunk: from,
            ..self.head.clone()
        };
        let frames = FrameSource {
            items: self.view.read(from),
            pacer,
            group: self.group,
        };
        futures::stream::unfold((FrameState::Head(head), frames), |(step, frames)| frames.next(step))
    }
}

impl FrameSource {
    async fn next(mut self, step: FrameState) -> Option<(pb::SnapshotFrame, (FrameState, Self))> {
        use pb::snapshot_frame::Frame;
        let (frame, checksum, step) = match step {
            FrameState::Head(head) => (Frame::Head(head), 0, FrameState::Items),
            FrameState::Items => match self.items.recv().await {
                Some(Ok(SnapshotItem::Chunk(chunk))) => {
                    self.pacer.wait(chunk.len()).await;
                    let checksum = chunk_checksum(&chunk);
                    (Frame::Chunk(chunk), checksum, FrameState::Items)
                }
                Some(Ok(SnapshotItem::Tail(tail))) => (Frame::Tail(tail), 0, FrameState::End),
                Some(Err(error)) => {
                    tracing::error!(group = %group_name(self.group), %error, "cannot read the snapshot to its end");
                    return None;
                }
                None => return None,
            },
            FrameState::End => return None,
        };

        let frame = Some(frame);
        Some((pb::SnapshotFrame { frame, checksum }, (step, self)))
    }
}

/// Limits the byte rate of a transfer. Unused bandwidth is not saved for later bursts.
#[derive(Clone)]
pub struct Pacer {
    clock: SharedClock,
    limiter: RateLimiter,
    /// Notified for every chunk that is sent.
    progress: watch::Sender<()>,
}

impl Pacer {
    /// Creates a pacer that notifies `progress` for every chunk. A rate of 0 means no limit.
    pub fn new(clock: SharedClock, bytes_per_second: u64, progress: watch::Sender<()>) -> Self {
        let limiter = RateLimiter::without_bursts(bytes_per_second, clock.mono());
        Self {
            clock,
            limiter,
            progress,
        }
    }

    async fn wait(&mut self, bytes: usize) {
        self.progress.send_replace(());
        let pause = self.limiter.pause(self.clock.mono(), bytes);
        if !pause.is_zero() {
            self.clock.sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::spool::{PartialTransfer, SnapshotWriter, Spool};
    use hanse_base::clock::SystemClock;
    use hanse_state::engine::{MemoryEngine, WriteBatch};
    use hanse_state::keys::prefix_end;
    use pb::snapshot_frame::Frame;
    use std::time::Duration;

    fn filled_engine(group: GroupId) -> SharedEngine {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let mut batch = WriteBatch::new();
        for other in [group, GroupId(group.0 + 1)] {
            for n in 0..500u32 {
                let key = [other.prefix().as_slice(), &n.to_be_bytes()].concat();
                batch.put(Cf::Key, key.clone(), vec![7; 3000]);
                batch.put(Cf::Rev, key.clone(), vec![8; 10]);
                batch.put(Cf::Log, key, vec![9; 10]);
            }
            batch.put(Cf::Meta, meta_key(other, b"m/state"), "state");
            batch.put(Cf::Meta, meta_key(other, b"raft/vote"), "vote");
        }
        engine.write(batch, false).unwrap();
        engine
    }

    fn rows(engine: &SharedEngine, cf: Cf, group: GroupId) -> Vec<(Bytes, Bytes)> {
        let prefix = group.prefix();
        engine.scan(cf, &prefix, &prefix_end(&prefix), usize::MAX).unwrap()
    }

    async fn transfer(engine: &SharedEngine, group: GroupId) -> SnapshotTransfer {
        let (applied, view) = SnapshotView::take_view(Arc::clone(engine), group, Arc::default())
            .await
            .unwrap();
        let meta = SnapshotMeta {
            last_log_id: applied.last,
            last_membership: applied.membership,
        };
        let vote = Vote::new_committed(1, 1);
        SnapshotTransfer::new(group, 77, &vote, &meta, SnapshotData::SnapshotView(view)).unwrap()
    }

    async fn frames(transfer: &SnapshotTransfer, from: u64) -> Vec<pb::SnapshotFrame> {
        let pacer = Pacer::new(SystemClock::shared(), 0, watch::Sender::new(()));
        transfer.frames(from, pacer).collect().await
    }

    fn head_of(frame: &pb::SnapshotFrame) -> pb::SnapshotHead {
        match &frame.frame {
            Some(Frame::Head(head)) => head.clone(),
            other => panic!("expected a head frame, got {other:?}"),
        }
    }

    /// Adds the chunks in `frames`, and returns the tail if there is one.
    fn add_frames(incoming: &mut SnapshotWriter, frames: &[pb::SnapshotFrame]) -> Option<pb::SnapshotTail> {
        for frame in frames {
            match frame.frame.as_ref().unwrap() {
                Frame::Head(head) => assert!(read_head(head.clone()).is_ok()),
                Frame::Chunk(chunk) => incoming.add(chunk, frame.checksum).unwrap(),
                Frame::Tail(tail) => return Some(tail.clone()),
            }
        }
        None
    }

    #[tokio::test]
    async fn snapshot_replaces_only_its_own_group() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let from = filled_engine(group);
        let frames = frames(&transfer(&from, group).await, 0).await;
        assert!(frames.len() > 5, "expected several chunks");
        let spool = Spool::new(dir.path(), group);
        let mut incoming = spool.receive(77).unwrap();
        let done = add_frames(&mut incoming, &frames);
        let spooled = incoming.finish(&done.unwrap()).unwrap();
        let received = spool.metrics().received_bytes.get();
        assert!(received > 1_500_000, "{received}");
        assert_installs(&spool, spooled, &from, group);
        assert_eq!(spool.metrics().installed_bytes.get(), received);
        assert!(spool.interrupted_install().unwrap().is_none());
    }

    /// Installs over a different state. Asserts that the group's rows equal those of `from`, and that other groups are
    /// unchanged.
    fn assert_installs(spool: &Spool, spooled: SpooledSnapshot, from: &SharedEngine, group: GroupId) {
        let to = filled_engine(group);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Key, [group.prefix().as_slice(), b"stale"].concat(), "x");
        to.write(batch, false).unwrap();
        spool.install(spooled, &to).unwrap();
        for cf in Cf::ALL {
            assert_eq!(rows(&to, cf, group), rows(from, cf, group), "{cf:?}");
            assert_eq!(rows(&to, cf, GroupId(6)).len(), rows(from, cf, GroupId(6)).len());
        }
    }

    #[tokio::test]
    async fn transfer_resumes_only_after_the_last_complete_chunk() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let from = filled_engine(group);
        let transfer = transfer(&from, group).await;
        let spool = Spool::new(dir.path(), group);
        let first = frames(&transfer, 0).await;
        let mut partial = None;
        let started = PartialTransfer::start_or_resume(&spool, &head_of(&first[0]), &mut partial).unwrap();
        let incoming = started.unwrap();
        add_frames(incoming, &first[..3]);
        // A flipped byte is detected immediately, and earlier chunks are preserved.
        let Some(Frame::Chunk(chunk)) = &first[3].frame else {
            panic!("expected a chunk frame")
        };
        let mut flipped = chunk.to_vec();
        flipped[1000] ^= 1;
        let error = incoming.add(&flipped, first[3].checksum).unwrap_err();
        assert!(
            hanse_base::supervisor::error_chain(&error).contains("chunk 2"),
            "{error:?}"
        );
        let has = |partial: &Option<PartialTransfer>, number| partial.as_ref().unwrap().chunks_received(number);
        assert_eq!((has(&partial, 77), has(&partial, 78), has(&partial, 0)), (2, 0, 0));
        // Later writes do not affect the view.
        let mut batch = WriteBatch::new();
        batch.put(Cf::Key, [group.prefix().as_slice(), b"later"].concat(), "x");
        let expected = filled_engine(group);
        from.write(batch, false).unwrap();
        let rest = frames(&transfer, 2).await;
        assert_eq!(
            rest[1..],
            first[3..],
            "a resumed transfer must send the same chunks and tail"
        );
        // A wrong transfer ID or offset cannot resume, and leaves the partial transfer intact.
        for (transfer, from) in [(78, 2), (77, 1), (77, 3)] {
            let other = pb::SnapshotHead {
                transfer_id: transfer,
                first_chunk: from,
                ..head_of(&rest[0])
            };
            assert!(
                PartialTransfer::start_or_resume(&spool, &other, &mut partial)
                    .unwrap()
                    .is_none()
            );
        }
        let incoming = PartialTransfer::start_or_resume(&spool, &head_of(&rest[0]), &mut partial)
            .unwrap()
            .unwrap();
        let tail = add_frames(incoming, &rest).unwrap();
        let spooled = partial.take().unwrap().into_incoming().finish(&tail).unwrap();
        assert_installs(&spool, spooled, &expected, group);
        let gone = PartialTransfer::start_or_resume(&spool, &head_of(&rest[0]), &mut partial).unwrap();
        assert!(gone.is_none(), "a transfer cannot resume after chunks that are missing");
    }

    #[tokio::test]
    async fn damaged_or_truncated_snapshot_is_rejected() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let all = frames(&transfer(&filled_engine(group), group).await, 0).await;
        let spool = Spool::new(dir.path(), group);
        let mut incoming = spool.receive(77).unwrap();
        add_frames(&mut incoming, &all[..all.len() - 2]);
        let Some(Frame::Tail(tail)) = &all[all.len() - 1].frame else {
            panic!("expected a tail frame")
        };
        assert!(
            incoming
                .finish(tail)
                .unwrap_err()
                .to_string()
                .contains("cannot be read")
        );
        assert!(spool.receive(77).unwrap().add(&[], 0).is_err());
    }

    #[tokio::test]
    async fn transfer_respects_the_rate_limit() {
        let group = GroupId(5);
        let transfer = transfer(&filled_engine(group), group).await;
        let clock = SystemClock::shared();
        let started = clock.mono();
        let sent: Vec<_> = transfer
            .frames(0, Pacer::new(Arc::clone(&clock), 4 << 20, watch::Sender::new(())))
            .collect()
            .await;
        // 1.5 MB at 4 MiB/s.
        let took = clock.mono() - started;
        assert!(sent.len() > 5 && took >= Duration::from_millis(350), "{took:?}");
    }
}
