//! Stores the Raft log and vote in the server's engine. The shared log writer makes them durable.
//!
//! Appended entries are readable as soon as `append` returns, and its callback runs after the sync that covers them.
//! Appending, replication and applying therefore overlap. Votes use the same queue, because reordering votes and
//! entries could lose acknowledged data. All groups share the engine, and every key is prefixed with its group.

use crate::codec;
use crate::error::{CodecError, ConsensusError};
use crate::identity::group_has_data;
use crate::log::entry_cache::EntryCache;
use crate::log::size::LogSize;
use crate::log::watermark::{DurablePosition, LogWatermark};
use crate::types::{Entry, GroupId, LogId, TypeConfig, Vote, group_name};
use bytes::Bytes;
use futures::Stream;
use hanse_state::StoreError;
use hanse_state::engine::writer::WriteCallback;
use hanse_state::engine::{Cf, EngineError, LogWriter, SharedEngine, WriteBatch};
use hanse_state::keys::{meta_key, prefix_end};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use prost::Message;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum bytes of entries in one read, for replication or applying. A single larger entry is returned on its own.
pub const MAX_READ_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of entries in one read for applying.
const MAX_READ_ENTRIES: u64 = 1024;
/// Size of each group's cache of recent entries. It covers the lag of a follower or of the state machine at full load.
const ENTRY_CACHE_BYTES: usize = 4 * 1024 * 1024;

pub(crate) const VOTE_KEY: &[u8] = b"raft/vote";
pub(crate) const PURGED_KEY: &[u8] = b"raft/purged";

/// The log of one group. Clones serve as its readers.
#[derive(Clone)]
pub struct LogStore {
    inner: Arc<Inner>,
}

struct Inner {
    group: GroupId,
    engine: SharedEngine,
    writer: LogWriter,
    watermark: Arc<LogWatermark>,
    /// The lock is held briefly, never across an await.
    cache: Mutex<EntryCache>,
    /// The lock is held briefly, never across an await.
    size: Mutex<LogSize>,
    /// Size of the log in bytes, for metrics.
    bytes: Arc<AtomicU64>,
    /// Size of the cached entries in bytes, for metrics.
    cache_bytes: Arc<AtomicU64>,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore")
            .field("group", &self.inner.group)
            .finish_non_exhaustive()
    }
}

fn io_error<E: std::error::Error + Send + Sync + 'static>(error: E) -> io::Error {
    io::Error::other(error)
}

pub(crate) fn log_key(group: GroupId, index: u64) -> Bytes {
    [group.prefix().as_slice(), &index.to_be_bytes()].concat().into()
}

pub(crate) fn watermark_path(data_dir: &Path, group: GroupId) -> PathBuf {
    data_dir.join(format!("log-{}.mark", group_name(group)))
}

/// Returns the term of this server's vote in `group`, or `None` if it has no data of the group.
pub(crate) fn stored_term(engine: &SharedEngine, group: GroupId) -> Result<Option<u64>, ConsensusError> {
    if !group_has_data(engine, group)? {
        return Ok(None);
    }
    stored_vote_term(engine, group).map(Some)
}

/// Returns the term of this server's vote in `group`, or 0 if it has none. The vote outlasts an erased replica.
pub(crate) fn stored_vote_term(engine: &SharedEngine, group: GroupId) -> Result<u64, ConsensusError> {
    let record = engine.get(Cf::Meta, &meta_key(group, VOTE_KEY));
    let vote = record.map_err(StoreError::from)?.map(codec::decode_vote).transpose()?;
    Ok(vote.map_or(0, |vote| vote.leader_id.term))
}

/// Returns the stored size of an entry, including its key.
fn entry_bytes(value: usize) -> u64 {
    value as u64 + 12
}

impl LogStore {
    /// Opens the log of `group`. If `data_dir` is given, the watermark in it is used to detect lost entries.
    ///
    /// # Errors
    ///
    /// Returns an error if the log or the watermark cannot be read, or if entries or the vote have been lost.
    pub fn open(group: GroupId, writer: LogWriter, data_dir: Option<&Path>) -> Result<Self, ConsensusError> {
        let path = data_dir.map(|dir| watermark_path(dir, group));
        let map_error =
            ConsensusError::from_file_error("read the log watermark", path.as_deref().unwrap_or(Path::new("")));
        let watermark = LogWatermark::open(path).map_err(map_error)?;
        let watermark = Arc::new(watermark);

        let weak_watermark = Arc::downgrade(&watermark);
        writer.after_sync(Box::new(move || {
            if let Some(watermark) = weak_watermark.upgrade() {
                watermark.update_live_file();
            }
        }));

        let engine = Arc::clone(writer.engine());
        let store = Self {
            inner: Arc::new(Inner {
                group,
                engine,
                writer,
                watermark,
                cache: Mutex::new(EntryCache::new(ENTRY_CACHE_BYTES)),
                size: Mutex::default(),
                bytes: Arc::default(),
                cache_bytes: Arc::default(),
            }),
        };

        store.verify_against_watermark()?;
        store.measure_size()?;
        Ok(store)
    }

    /// Computes the size of the log by scanning it. Purging keeps the scan bounded.
    fn measure_size(&self) -> Result<(), ConsensusError> {
        let Inner {
            group, engine, size, ..
        } = self.inner.as_ref();

        let prefix = group.prefix();
        let mut cursor = engine
            .bulk_cursor(Cf::Log, &prefix, &prefix_end(&prefix))
            .map_err(StoreError::from)?;
        while let Some((key, value)) = cursor.current() {
            if let Some((_, index)) = key.split_last_chunk() {
                size.lock().append(u64::from_be_bytes(*index), entry_bytes(value.len()));
            }
            cursor.advance().map_err(StoreError::from)?;
        }

        self.update_size(|_| ());
        Ok(())
    }

    /// Returns a shared counter of the log's size in bytes.
    pub(crate) fn bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.inner.bytes)
    }

    /// Returns a shared counter of the cached entries' size in bytes.
    pub(crate) fn cache_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.inner.cache_bytes)
    }

    /// Returns the log's watermark.
    pub(crate) fn watermark(&self) -> Arc<LogWatermark> {
        Arc::clone(&self.inner.watermark)
    }

    fn update_cache(&self, change: impl FnOnce(&mut EntryCache)) {
        let mut cache = self.inner.cache.lock();
        change(&mut cache);
        self.inner.cache_bytes.store(cache.bytes() as u64, Ordering::Relaxed);
    }

    fn update_size(&self, change: impl FnOnce(&mut LogSize)) {
        let mut size = self.inner.size.lock();
        change(&mut size);
        self.inner.bytes.store(size.bytes(), Ordering::Relaxed);
    }

    /// Calls `f` with the log's size statistics.
    pub(crate) fn with_size<T>(&self, f: impl FnOnce(&LogSize) -> T) -> T {
        f(&self.inner.size.lock())
    }

    /// Verifies that the log and the vote have reached the watermark.
    fn verify_against_watermark(&self) -> Result<(), ConsensusError> {
        let last = self.last_entry()?.max(self.purged()?);
        self.check(last, self.vote_term()?, self.inner.watermark.position())
    }

    /// Verifies the log against a position that a peer remembers. `applied` counts as present, because it may come from
    /// a snapshot.
    pub(crate) fn verify_against_peer(
        &self,
        applied: Option<LogId>,
        reported: DurablePosition,
    ) -> Result<(), ConsensusError> {
        let last = self.last_entry()?.max(self.purged()?).max(applied);
        let term = self.vote_term()?;
        if reported.term < term {
            // The leader of a later term may have truncated the log since then.
            return Ok(());
        }
        self.check(last, term, reported)
    }

    fn check(&self, last: Option<LogId>, term: u64, expected: DurablePosition) -> Result<(), ConsensusError> {
        let group = self.inner.group;
        let next = last.map_or(0, |id| id.index + 1);
        if next < expected.next_index {
            return Err(ConsensusError::LogLost {
                group,
                expected: expected.next_index - 1,
                found: next.saturating_sub(1),
            });
        }
        if term < expected.term {
            return Err(ConsensusError::VoteLost {
                group,
                expected: expected.term,
                found: term,
            });
        }
        Ok(())
    }

    /// Checkpoints the watermark, so that the next start can detect lost entries. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns an error if the watermark or the engine cannot be written.
    pub fn checkpoint(&self) -> io::Result<()> {
        self.inner.watermark.checkpoint()?;
        self.inner.engine.record_manifest_length().map_err(io_error)
    }

    fn meta(&self, name: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.engine.get(Cf::Meta, &meta_key(self.inner.group, name))
    }

    fn purged(&self) -> Result<Option<LogId>, ConsensusError> {
        let bytes = self.meta(PURGED_KEY).map_err(StoreError::from)?;
        Ok(bytes.map(codec::decode_purged).transpose()?)
    }

    fn vote(&self) -> Result<Option<Vote>, ConsensusError> {
        let bytes = self.meta(VOTE_KEY).map_err(StoreError::from)?;
        Ok(bytes.map(codec::decode_vote).transpose()?)
    }

    fn vote_term(&self) -> Result<u64, ConsensusError> {
        Ok(self.vote()?.map_or(0, |vote| vote.leader_id.term))
    }

    fn last_entry(&self) -> Result<Option<LogId>, ConsensusError> {
        let prefix = self.inner.group.prefix();
        let last = self
            .inner
            .engine
            .last(Cf::Log, &prefix, &prefix_end(&prefix))
            .map_err(StoreError::from)?;
        Ok(last
            .map(|(_, value)| codec::entry_from_bytes(value))
            .transpose()?
            .map(|entry| entry.log_id))
    }

    /// Reads the entries in `[start, end)`, limited to [`MAX_READ_BYTES`] if `bounded`.
    fn read(&self, start: u64, end: u64, bounded: bool) -> Result<Vec<Entry>, ConsensusError> {
        let group = self.inner.group;
        if start >= end {
            return Ok(Vec::new());
        }

        let max_bytes = if bounded { MAX_READ_BYTES } else { usize::MAX };
        if let Some(entries) = self.inner.cache.lock().read(start, end, max_bytes) {
            return Ok(entries);
        }

        let from = log_key(group, start);
        let to = log_key(group, end);
        let mut cursor = self
            .inner
            .engine
            .cursor(Cf::Log, &from, &to)
            .map_err(StoreError::from)?;

        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some((_, value)) = cursor.current() {
            bytes += value.len();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(codec::entry_from_bytes(Bytes::copy_from_slice(value))?);
            cursor.advance().map_err(StoreError::from)?;
        }
        Ok(entries)
    }

    /// Returns the callback to run once a batch that ends at `last` is durable.
    fn on_flushed(&self, last: u64, callback: IOFlushed<TypeConfig>) -> WriteCallback {
        let watermark = Arc::clone(&self.inner.watermark);
        Box::new(move |result| {
            if result.is_ok() {
                watermark.advance(last);
            }
            callback.io_completed(result.map_err(io_error));
        })
    }
}

/// Converts a range to a half-open pair of indexes.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        self.read(start, end, false).map_err(io_error)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, true).map_err(io_error)
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = bounds(&range);
        let store = self.clone();
        let chunks = futures::stream::unfold(Some(start), move |start| {
            let store = store.clone();
            async move {
                let start = start.filter(|start| *start < end)?;
                let chunk = store.read(start, end.min(start.saturating_add(MAX_READ_ENTRIES)), true);
                match chunk {
                    Ok(entries) => {
                        let next = entries.last()?.index() + 1;
                        Some((entries.into_iter().map(Ok).collect::<Vec<_>>(), Some(next)))
                    }
                    Err(error) => Some((vec![Err(io_error(error))], None)),
                }
            }
        });
        Box::pin(futures::StreamExt::flat_map(chunks, futures::stream::iter))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.vote().map_err(io_error)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let purged = self.purged().map_err(io_error)?;
        let last = self.last_entry().map_err(io_error)?;
        Ok(LogState {
            last_purged_log_id: purged,
            last_log_id: last.max(purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Meta, meta_key(self.inner.group, VOTE_KEY), codec::encode_vote(vote));
        self.inner.writer.write(batch).await.map_err(io_error)?;
        self.inner.watermark.record_vote(vote.leader_id.term);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let first = first.index();
        let last = last.index();
        debug_assert!(
            entries
                .is_sorted_by(|a, b| a.index() + 1 == b.index() && a.log_id.leader_id.term <= b.log_id.leader_id.term),
            "the entries {first} to {last} have a gap, or their terms decrease"
        );

        let mut batch = WriteBatch::new();
        let mut sizes = Vec::with_capacity(entries.len());
        for entry in &entries {
            let value = codec::entry_to_pb(entry).encode_to_vec();
            sizes.push((entry.index(), entry_bytes(value.len())));
            batch.put(Cf::Log, log_key(self.inner.group, entry.index()), value);
        }

        let done = self.on_flushed(last, callback);
        // Update the cache first, because tasks woken by the callback read immediately.
        self.update_cache(|cache| cache.append(entries));
        self.update_size(|size| {
            for (index, bytes) in sizes {
                size.append(index, bytes);
            }
        });

        let appended = self.inner.writer.append(batch, done).await;
        if appended.is_err() {
            self.update_cache(|cache| cache.truncate(first));
            self.update_size(|size| size.truncate(first));
        }
        appended.map_err(io_error)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let Inner {
            group,
            engine,
            writer,
            watermark,
            ..
        } = self.inner.as_ref();

        let keep = last_log_id.map_or(0, |id| id.index + 1);
        // Callbacks of earlier appends raise the watermark, so they must finish before it is lowered.
        writer.write(WriteBatch::new()).await.map_err(io_error)?;
        watermark.lower(keep)?;
        self.update_cache(|cache| cache.truncate(keep));
        self.update_size(|size| size.truncate(keep));

        let prefix = group.prefix();
        let last = engine.last(Cf::Log, &prefix, &prefix_end(&prefix)).map_err(io_error)?;
        let last = last
            .map(|(_, value)| codec::entry_from_bytes(value))
            .transpose()
            .map_err(io_error)?;

        // Truncations are small, and point deletes avoid a range tombstone near the end of the log.
        let mut batch = WriteBatch::new();
        for index in keep..last.map_or(keep, |entry| entry.index() + 1) {
            batch.delete(Cf::Log, log_key(*group, index));
        }
        writer.write(batch).await.map_err(io_error)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let group = self.inner.group;
        self.update_cache(|cache| cache.purge(log_id.index + 1));
        self.update_size(|size| size.purge(log_id.index + 1));
        let mut batch = WriteBatch::new();
        batch.put(Cf::Meta, meta_key(group, PURGED_KEY), codec::encode_purged(&log_id));
        batch.delete_range(Cf::Log, log_key(group, 0), log_key(group, log_id.index + 1));
        // No sync is needed: a purge lost in a crash is repeated. Write ordering keeps it after the applied state.
        self.inner.engine.write(batch, false).map_err(io_error)
    }
}

impl From<CodecError> for io::Error {
    fn from(error: CodecError) -> Self {
        io_error(error)
    }
}
