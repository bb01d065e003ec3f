//! Spools an incoming snapshot to a file. Nothing is installed until the file is complete and verified.
//!
//! The file's suffix records its state:
//!
//! - `part-<id>`: being received. The transfer ID lets it resume after an interruption, even across a restart.
//! - `whole-<id>`: verified and durable, waiting to be installed.
//! - `install`: being installed. If a crash interrupts the installation, it is repeated at the next start.

use crate::codec::{self, pb};
use crate::error::{CodecError, ConsensusError};
use crate::snapshot::format::{SnapshotChecksum, chunk_checksum, family, ranges};
use crate::snapshot::metrics::SnapshotMetrics;
use crate::types::{GroupId, group_name};
use bytes::Bytes;
use hanse_meta::Timestamp;
use hanse_os::fs::sync_parent_dir;
use hanse_state::StoreError;
use hanse_state::engine::{SharedEngine, WriteBatch};
use hanse_telemetry::metrics::GaugeGuard;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a chunk. It fits a full chunk plus one row of the largest request.
const MAX_CHUNK_BYTES: usize = 4 * 1024 * 1024;
/// Size of the length prefix before each chunk in the file.
const LENGTH_BYTES: u64 = 4;
/// Length prefix that marks the end of the chunks. The overall checksum follows it.
const END_MARKER: [u8; LENGTH_BYTES as usize] = [0; LENGTH_BYTES as usize];

fn file_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ConsensusError {
    let path = path.display().to_string();
    move |source| ConsensusError::File {
        operation,
        path,
        source,
    }
}

fn invalid<T>(operation: &'static str, reason: String) -> Result<T, ConsensusError> {
    Err(CodecError::Invalid {
        item: operation,
        reason,
    }
    .into())
}

/// Directory storage for the received snapshots of one group.
#[derive(Clone, Debug)]
pub struct Spool {
    group: GroupId,
    dir: PathBuf,
    metrics: Arc<SnapshotMetrics>,
}

impl Spool {
    /// Creates a spool in `dir`, which must exist.
    pub fn new(dir: &Path, group: GroupId) -> Self {
        Self {
            group,
            dir: dir.to_owned(),
            metrics: Arc::default(),
        }
    }

    /// Returns the group's snapshot metrics.
    pub fn metrics(&self) -> &Arc<SnapshotMetrics> {
        &self.metrics
    }

    fn name(&self, suffix: &str) -> String {
        format!("snapshot-{}.{suffix}", group_name(self.group))
    }

    fn path(&self, suffix: &str) -> PathBuf {
        self.dir.join(self.name(suffix))
    }

    /// Returns the path of a partial file. It contains the transfer ID, so that different transfers are never mixed up.
    fn partial_path(&self, transfer: u64) -> PathBuf {
        self.path(&format!("part-{transfer:016x}"))
    }

    /// Lists the files whose suffix starts with `suffix`.
    fn files(&self, suffix: &str) -> Result<Vec<PathBuf>, ConsensusError> {
        let prefix = self.name(suffix);
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(file_error("list", &self.dir))? {
            let path = entry.map_err(file_error("list", &self.dir))?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            if name.is_some_and(|name| name.starts_with(&prefix)) {
                found.push(path);
            }
        }
        Ok(found)
    }

    /// Removes the files whose suffix starts with `suffix`.
    pub(crate) fn remove_files(&self, suffix: &str) -> Result<(), ConsensusError> {
        let remove = |path: &PathBuf| fs::remove_file(path).map_err(file_error("remove", path));
        self.files(suffix)?.iter().try_for_each(remove)
    }

    /// Returns true if a partial file has not been written for `after`. This uses its modification time, so it works
    /// across restarts.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory or a file's metadata cannot be read.
    pub fn is_abandoned(&self, now: Timestamp, after: Duration) -> Result<bool, ConsensusError> {
        for path in self.files("part")? {
            let meta = fs::metadata(&path).map_err(file_error("stat", &path))?;
            let last = Timestamp::from_millis(meta.mtime() * 1000 + meta.mtime_nsec() / 1_000_000);
            if last.plus(after) <= now {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes all partial files.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be removed.
    pub fn remove_partial(&self) -> Result<(), ConsensusError> {
        self.remove_files("part")?;
        self.metrics.spooled_bytes.set(0);
        Ok(())
    }

    /// Starts receiving a transfer, and deletes any earlier partial file.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be removed or created.
    pub fn receive(&self, transfer: u64) -> Result<SnapshotWriter, ConsensusError> {
        self.remove_files("part")?;
        let path = self.partial_path(transfer);
        let file = File::create(&path).map_err(file_error("create", &path))?;
        Ok(self.incoming(path, file))
    }

    fn incoming(&self, path: PathBuf, file: File) -> SnapshotWriter {
        SnapshotWriter {
            file: BufWriter::new(file),
            path,
            checksum: SnapshotChecksum::new(),
            bytes: 0,
            broken: false,
            metrics: Arc::clone(&self.metrics),
        }
    }

    /// Returns the snapshot whose installation was interrupted, if any. Call it only at startup: it also deletes
    /// complete snapshots that were not being installed, because their metadata is gone.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be listed or removed.
    pub fn interrupted_install(&self) -> Result<Option<SpooledSnapshot>, ConsensusError> {
        self.remove_files("whole")?;
        let path = self.path("install");
        let found = path.exists();
        Ok(found.then_some(SpooledSnapshot { path, keep: true }))
    }

    /// Marks a received snapshot as being installed.
    fn mark_installing(&self, mut spooled: SpooledSnapshot) -> Result<SpooledSnapshot, ConsensusError> {
        let path = self.path("install");
        if spooled.path != path {
            fs::rename(&spooled.path, &path).map_err(file_error("rename", &spooled.path))?;
            spooled.keep = true;
            sync_parent_dir(&path).map_err(file_error("sync", &path))?;
        }
        Ok(SpooledSnapshot { path, keep: true })
    }

    /// Replaces the group's rows in the engine with those of `spooled`. There must be no concurrent readers.
    /// Idempotent.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable or corrupt, or the engine cannot be written.
    pub fn install(&self, spooled: SpooledSnapshot, engine: &SharedEngine) -> Result<(), ConsensusError> {
        let _in_flight = GaugeGuard::new(&self.metrics.installing);
        let spooled = self.mark_installing(spooled)?;

        let mut batch = WriteBatch::new();
        for (cf, from, to) in ranges(self.group) {
            batch.delete_range(cf, from, to);
        }
        engine.write(batch, false).map_err(StoreError::from)?;

        spooled.for_each(|chunk| {
            self.metrics.installed_bytes.inc_by(chunk.len() as u64);
            let mut batch = WriteBatch::new();
            for row in codec::decode::<pb::SnapshotChunk>("snapshot chunk", chunk)?.rows {
                batch.put(family(row.family)?, row.key, row.value);
            }
            engine.write(batch, false).map_err(StoreError::from)?;
            Ok(())
        })?;

        engine.sync().map_err(StoreError::from)?;
        self.metrics.installed.inc();
        fs::remove_file(&spooled.path).map_err(file_error("remove", &spooled.path))?;
        sync_parent_dir(&spooled.path).map_err(file_error("sync", &spooled.path))
    }
}

/// A snapshot that is being received.
pub struct SnapshotWriter {
    file: BufWriter<File>,
    path: PathBuf,
    checksum: SnapshotChecksum,
    bytes: u64,
    /// True if a write failed, so the file may end in a partial chunk.
    broken: bool,
    metrics: Arc<SnapshotMetrics>,
}

/// A transfer that is in progress or was interrupted.
pub struct PartialTransfer {
    transfer: u64,
    incoming: SnapshotWriter,
}

impl PartialTransfer {
    /// Starts the transfer of `head` in `slot`, or resumes the one there. Returns `None` if it cannot resume at the
    /// requested chunk.
    ///
    /// # Errors
    ///
    /// Returns an error if the partial file cannot be created.
    pub fn start_or_resume<'a>(
        spool: &Spool,
        head: &pb::SnapshotHead,
        slot: &'a mut Option<Self>,
    ) -> Result<Option<&'a mut SnapshotWriter>, ConsensusError> {
        let transfer = head.transfer_id;
        if head.first_chunk == 0 {
            // Drop the old writer first. It could otherwise flush into the new file, which may have the same name.
            drop(slot.take());
            let incoming = spool.receive(transfer)?;
            return Ok(Some(&mut slot.insert(Self { transfer, incoming }).incoming));
        }
        let resumable = slot
            .as_mut()
            .filter(|partial| partial.chunks_received(transfer) == head.first_chunk);
        Ok(resumable.map(|partial| &mut partial.incoming))
    }

    /// Recovers a transfer from its partial file after a restart, keeping the complete chunks. The overall checksum
    /// verifies them at the end.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be opened or truncated.
    pub fn recover(spool: &Spool, transfer: u64) -> Result<Option<Self>, ConsensusError> {
        let path = spool.partial_path(transfer);
        if transfer == 0 || !path.exists() {
            return Ok(None);
        }

        let opened = OpenOptions::new().read(true).write(true).open(&path);
        let file = opened.map_err(file_error("open", &path))?;
        let copy = file.try_clone().map_err(file_error("open", &path))?;
        let mut incoming = spool.incoming(path, file);

        let mut reader = BufReader::new(copy);
        let mut length = 0;
        // Stop at the first unreadable chunk. It will be sent again.
        while let Ok(Some(chunk)) = next_chunk(&mut reader, &incoming.path) {
            length += LENGTH_BYTES + chunk.len() as u64;
            incoming.record_chunk(&chunk);
        }

        let file = incoming.file.get_mut();
        let cut = file.set_len(length).and_then(|()| file.seek(SeekFrom::Start(length)));
        cut.map_err(file_error("truncate", &incoming.path))?;
        Ok(Some(Self { transfer, incoming }))
    }

    /// Returns the number of complete chunks received for `transfer`.
    pub fn chunks_received(&self, transfer: u64) -> u64 {
        let usable = transfer != 0 && self.transfer == transfer && !self.incoming.broken;
        if usable { self.incoming.checksum.chunks } else { 0 }
    }

    /// Returns the writer, once all chunks have been received.
    pub fn into_incoming(self) -> SnapshotWriter {
        self.incoming
    }
}

impl SnapshotWriter {
    /// Verifies and appends a chunk.
    ///
    /// # Errors
    ///
    /// Returns an error if the chunk is invalid, which leaves the file unchanged, or if it cannot be written.
    pub fn add(&mut self, chunk: &[u8], checksum: u64) -> Result<(), ConsensusError> {
        if chunk.is_empty() || chunk.len() > MAX_CHUNK_BYTES {
            return invalid("snapshot", format!("a chunk of {} bytes", chunk.len()));
        }
        if checksum != chunk_checksum(chunk) {
            return invalid(
                "snapshot",
                format!("chunk {} does not match its checksum", self.checksum.chunks),
            );
        }

        let length = u32::try_from(chunk.len()).unwrap_or(u32::MAX).to_be_bytes();
        let written = self.file.write_all(&length).and_then(|()| self.file.write_all(chunk));
        self.broken |= written.is_err();
        written.map_err(file_error("write", &self.path))?;

        self.record_chunk(chunk);
        self.metrics.received_bytes.inc_by(chunk.len() as u64);
        Ok(())
    }

    fn record_chunk(&mut self, chunk: &[u8]) {
        self.checksum.add(chunk);
        self.bytes += chunk.len() as u64;
        self.metrics.spooled_bytes.set(self.bytes as i64);
    }

    /// Verifies the overall checksum and makes the file durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written, or if the checksum does not match. In that case the file is
    /// deleted.
    pub fn finish(self, tail: &pb::SnapshotTail) -> Result<SpooledSnapshot, ConsensusError> {
        if self.checksum.tail() != *tail {
            fs::remove_file(&self.path).map_err(file_error("remove", &self.path))?;
            return invalid("snapshot", "the checksum does not match the content".to_owned());
        }

        let Self { mut file, path, .. } = self;
        let end = file.write_all(&END_MARKER).and_then(|()| file.write_all(&tail.sha256));
        end.map_err(file_error("write", &path))?;
        let file = file
            .into_inner()
            .map_err(|error| file_error("write", &path)(error.into_error()))?;
        file.sync_all().map_err(file_error("sync", &path))?;

        // Rename the file, so that a new transfer does not delete it before it is installed.
        let name = path.to_string_lossy().replace(".part-", ".whole-");
        fs::rename(&path, &name).map_err(file_error("rename", &path))?;
        Ok(SpooledSnapshot {
            path: name.into(),
            keep: false,
        })
    }
}

/// A complete snapshot in a file.
#[derive(Debug)]
pub struct SpooledSnapshot {
    path: PathBuf,
    /// True once installation has begun. Otherwise the file is deleted on drop.
    keep: bool,
}

impl Drop for SpooledSnapshot {
    fn drop(&mut self) {
        if !self.keep
            && let Err(error) = fs::remove_file(&self.path)
        {
            let path = self.path.display();
            tracing::warn!(%path, %error, "cannot remove an unused snapshot file");
        }
    }
}

impl SpooledSnapshot {
    /// Calls `each` for every chunk. The checksum is verified at the end, so an error may mean that earlier chunks were
    /// corrupt.
    fn for_each(&self, mut each: impl FnMut(Bytes) -> Result<(), ConsensusError>) -> Result<(), ConsensusError> {
        let file = File::open(&self.path).map_err(file_error("open", &self.path))?;
        let mut file = BufReader::new(file);

        let mut checksum = SnapshotChecksum::new();
        while let Some(chunk) = next_chunk(&mut file, &self.path)? {
            checksum.add(&chunk);
            each(chunk.into())?;
        }

        let mut end = Vec::new();
        file.read_to_end(&mut end).map_err(file_error("read", &self.path))?;
        if end != checksum.tail().sha256 {
            return Err(damaged(&self.path, "it is truncated or its checksum does not match"));
        }
        Ok(())
    }
}

fn damaged(path: &Path, reason: &str) -> ConsensusError {
    ConsensusError::Damaged {
        path: path.display().to_string(),
        reason: reason.to_owned(),
    }
}

/// Returns the next chunk of a file, or `None` after the last one.
fn next_chunk(file: &mut impl Read, path: &Path) -> Result<Option<Vec<u8>>, ConsensusError> {
    let mut length = [0; LENGTH_BYTES as usize];
    match file.read_exact(&mut length) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(file_error("read", path)(error)),
    }
    if length == END_MARKER {
        return Ok(None);
    }

    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > MAX_CHUNK_BYTES {
        return Err(damaged(path, &format!("a chunk of {length} bytes")));
    }

    let mut chunk = vec![0; length];
    match file.read_exact(&mut chunk) {
        Ok(()) => Ok(Some(chunk)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(damaged(path, "a part of a chunk is missing"))
        }
        Err(error) => Err(file_error("read", path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_state::engine::{Cf, MemoryEngine};

    const CHUNKS: [&[u8]; 3] = [b"first", b"second", b"third"];

    fn files(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    fn tail() -> pb::SnapshotTail {
        let mut checksum = SnapshotChecksum::new();
        CHUNKS.iter().for_each(|chunk| checksum.add(chunk));
        checksum.tail()
    }

    /// Simulates a crash after two chunks, and returns the path of the partial file.
    fn interrupted_transfer(spool: &Spool, transfer: u64) -> PathBuf {
        let mut incoming = spool.receive(transfer).unwrap();
        for chunk in &CHUNKS[..2] {
            incoming.add(chunk, chunk_checksum(chunk)).unwrap();
        }
        incoming.path.clone()
    }

    #[test]
    fn transfer_resumes_from_the_last_complete_chunk_after_a_restart() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::new(dir.path(), group);
        let path = interrupted_transfer(&spool, 7);
        // The third chunk was partly written.
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(&[0, 0, 0, 5, b't', b'h']).unwrap();
        let spool = Spool::new(dir.path(), group);
        assert!(spool.interrupted_install().unwrap().is_none());
        for other in [0, 8] {
            assert!(PartialTransfer::recover(&spool, other).unwrap().is_none(), "{other}");
        }
        let partial = PartialTransfer::recover(&spool, 7).unwrap().unwrap();
        assert_eq!((partial.chunks_received(7), partial.chunks_received(8)), (2, 0));
        let mut incoming = partial.into_incoming();
        incoming.add(CHUNKS[2], chunk_checksum(CHUNKS[2])).unwrap();
        assert_eq!(
            spool.metrics().received_bytes.get(),
            5,
            "only the third chunk was received again"
        );
        assert_eq!(spool.metrics().spooled_bytes.get(), 16);
        let spooled = incoming.finish(&tail()).unwrap();
        let mut read = Vec::new();
        let each = |chunk: Bytes| {
            read.push(chunk);
            Ok(())
        };
        spooled.for_each(each).unwrap();
        assert_eq!(read, CHUNKS);
    }

    #[test]
    fn corrupt_partial_file_is_deleted_on_finish() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::new(dir.path(), group);
        let path = interrupted_transfer(&spool, 7);
        let mut bytes = fs::read(&path).unwrap();
        bytes[6] ^= 1;
        fs::write(&path, bytes).unwrap();
        let mut incoming = PartialTransfer::recover(&spool, 7).unwrap().unwrap().into_incoming();
        incoming.add(CHUNKS[2], chunk_checksum(CHUNKS[2])).unwrap();
        assert!(incoming.finish(&tail()).is_err());
        assert!(
            PartialTransfer::recover(&spool, 7).unwrap().is_none(),
            "the transfer restarts"
        );
        // An invalid length prefix ends the usable part.
        let path = interrupted_transfer(&spool, 7);
        let mut bytes = fs::read(&path).unwrap();
        bytes[9] = 0xff;
        fs::write(&path, bytes).unwrap();
        assert_eq!(
            PartialTransfer::recover(&spool, 7).unwrap().unwrap().chunks_received(7),
            1
        );
    }

    #[test]
    fn obsolete_files_are_removed() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::new(dir.path(), group);
        interrupted_transfer(&Spool::new(dir.path(), GroupId(6)), 7);
        let other = files(dir.path());
        interrupted_transfer(&spool, 7);
        interrupted_transfer(&spool, 8);
        assert_eq!(
            files(dir.path()).len(),
            2,
            "only the latest transfer of this group is retained: {:?}",
            files(dir.path())
        );
        let mut whole = spool.receive(9).unwrap();
        CHUNKS
            .iter()
            .for_each(|chunk| whole.add(chunk, chunk_checksum(chunk)).unwrap());
        let whole = whole.finish(&tail()).unwrap();
        interrupted_transfer(&spool, 10);
        assert!(
            whole.path.exists(),
            "a new transfer does not delete a snapshot that awaits installation"
        );
        drop(whole);
        spool.remove_files("part").unwrap();
        assert_eq!(files(dir.path()), other);
        fs::write(spool.path("whole-0000000000000001"), "x").unwrap();
        assert!(spool.interrupted_install().unwrap().is_none());
        assert_eq!(
            files(dir.path()),
            other,
            "a complete but uninstalled snapshot is deleted at startup"
        );
    }

    /// The file may be corrupted between a crash and the next start.
    #[test]
    fn corrupt_file_fails_to_install() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::new(dir.path(), group);
        let mut incoming = spool.receive(1).unwrap();
        for number in 0..3_u8 {
            let row = pb::SnapshotRow {
                family: 2,
                key: [group.prefix().as_slice(), &[number]].concat().into(),
                value: vec![number; 20].into(),
            };
            let chunk = pb::SnapshotChunk { rows: vec![row] };
            let chunk = prost::Message::encode_to_vec(&chunk);
            incoming.add(&chunk, chunk_checksum(&chunk)).unwrap();
        }
        let tail = incoming.checksum.tail();
        spool.mark_installing(incoming.finish(&tail).unwrap()).unwrap();
        let path = spool.path("install");
        let whole = fs::read(&path).unwrap();
        let install = |content: &[u8]| {
            fs::write(&path, content).unwrap();
            let engine: SharedEngine = Arc::new(MemoryEngine::new());
            spool.install(spool.interrupted_install().unwrap().unwrap(), &engine)
        };
        for offset in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[offset] ^= 1 << (offset % 8);
            assert!(install(&flipped).is_err(), "byte {offset}");
            assert!(install(&whole[..offset]).is_err(), "truncated at {offset}");
        }
        let error = install(&whole[..whole.len() - 1]).unwrap_err();
        assert!(
            error.is_data_loss() && error.to_string().contains("wipe its data"),
            "{error}"
        );
        install(&whole).unwrap();
    }

    #[test]
    fn interrupted_installation_is_found_at_startup() {
        let group = GroupId(5);
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::new(dir.path(), group);
        let incoming = spool.receive(1).unwrap();
        let spooled = incoming.finish(&SnapshotChecksum::new().tail()).unwrap();
        spool.mark_installing(spooled).unwrap();
        let found = spool.interrupted_install().unwrap().unwrap();
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let key = [group.prefix().as_slice(), b"a"].concat();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Key, key.clone(), "x");
        engine.write(batch, false).unwrap();
        spool.install(found, &engine).unwrap();
        assert!(engine.get(Cf::Key, &key).unwrap().is_none());
        assert!(spool.interrupted_install().unwrap().is_none());
    }
}
