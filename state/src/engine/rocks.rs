//! The RocksDB engine. No other module uses the `rocksdb` crate.
//!
//! All column families share one database and one write-ahead log (WAL), so a crash leaves a prefix of the writes. A
//! torn write at the end of the WAL was never acknowledged and is dropped. A flipped bit there prevents startup (see
//! `wal.rs`).

use super::{BatchOp, Cf, Cursor, Engine, EngineError, Reader, WriteBatch, manifest, wal};
use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{
    BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRawIteratorWithThreadMode, DBRecoveryMode, ErrorKind, LogLevel, Options, ReadOptions, SnapshotWithThreadMode,
    WriteOptions,
};
use std::path::Path;
use std::sync::Arc;

/// Tuning options. The defaults suit a server with a few gigabytes of memory.
#[derive(Clone, Copy, Debug)]
pub struct RocksOptions {
    /// Size of the block cache in bytes, shared by all column families.
    pub block_cache: usize,
    /// Total WAL size in bytes at which the memtables are flushed.
    pub max_wal: u64,
    /// Size in bytes at which a column family's memtable is flushed. A flush starts a new WAL file, so this is larger
    /// than `max_wal` to keep WAL files the same length. They are recycled, and a sync is only cheap while it
    /// overwrites existing bytes.
    pub memtable: usize,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            block_cache: 256 << 20,
            max_wal: 96 << 20,
            memtable: 256 << 20,
        }
    }
}

/// Read-ahead size in bytes for bulk scans.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// Number of bytes that flushes and compactions write between syncs.
const BACKGROUND_SYNC_BYTES: u64 = 256 << 10;

/// Delay in seconds before new bottommost files may be compacted. Without it, RocksDB rewrites them each time a
/// snapshot is released, to save a few bytes.
const BOTTOMMOST_COMPACTION_DELAY_SECS: u32 = 24 * 3600;

/// Per-operation overhead in a write batch: the type, the column family and the lengths.
const OP_OVERHEAD_BYTES: usize = 16;

/// An [`Engine`] backed by RocksDB.
pub struct RocksEngine {
    db: DB,
    block_cache: Cache,
    sync: WriteOptions,
    no_sync: WriteOptions,
    /// Serializes updates of the manifest marker, which share one temporary file.
    mark_lock: Mutex<()>,
}

impl std::fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksEngine").field("path", &self.db.path()).finish()
    }
}

fn database_options(options: &RocksOptions) -> Options {
    let mut db = Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    db.set_track_and_verify_wals_in_manifest(true);
    db.set_paranoid_checks(true);

    // Buffer unsynced writes in memory until the next sync. Their order is preserved, and they need no system call.
    db.set_manual_wal_flush(true);
    // Sync background writes incrementally. One large sync would delay WAL syncs.
    db.set_bytes_per_sync(BACKGROUND_SYNC_BYTES);
    // Recycle WAL files, so that a sync does not have to update the file size.
    db.set_recycle_log_file_num(4);
    db.set_max_total_wal_size(options.max_wal);

    db.set_max_background_jobs(2);
    db.set_max_open_files(512);
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(4 << 20);
    db.set_log_level(LogLevel::Warn);
    db.set_stats_dump_period_sec(0);
    db
}

fn family_options(cf: Cf, options: &RocksOptions, cache: &Cache) -> Result<Options, rocksdb::Error> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_block_size(16 << 10);
    table.set_format_version(6);

    // The `rocksdb` crate has no setter for this option.
    let delay_option = format!("bottommost_file_compaction_delay={BOTTOMMOST_COMPACTION_DELAY_SECS}");
    let mut family = Options::default().get_options_from_string(delay_option)?;
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_write_buffer_size(options.memtable);
    family.set_max_write_buffer_number(3);

    if cf == Cf::Key {
        // Point reads of one version are the store's most frequent read.
        table.set_bloom_filter(10.0, false);
    }
    // Compress even short-lived data, so that WAL syncs queue behind fewer bytes (docs/bench/noisy-neighbour.md).
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_block_based_table_factory(&table);
    Ok(family)
}

impl RocksEngine {
    /// Opens the store in a directory, creating it if needed.
    ///
    /// # Errors
    ///
    /// Returns [`EngineError::Damaged`] if the files are corrupt, and another error if they are locked or inaccessible.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<Self, EngineError> {
        check_manifest(path)?;
        check_wal(path)?;

        let cache = Cache::new_lru_cache(options.block_cache);
        let family = |cf: Cf| {
            let options = family_options(cf, options, &cache)?;
            Ok(ColumnFamilyDescriptor::new(cf.name(), options))
        };
        let families: Result<Vec<_>, _> = Cf::ALL.into_iter().map(family).collect();
        let db = families.and_then(|families| DB::open_cf_descriptors(&database_options(options), path, families));
        let db = db.map_err(|error| open_error(path, &error))?;

        let mut sync = WriteOptions::default();
        sync.set_sync(true);
        let engine = Self {
            db,
            block_cache: cache,
            sync,
            no_sync: WriteOptions::default(),
            mark_lock: Mutex::default(),
        };

        engine.record_manifest_length()?;
        Ok(engine)
    }

    fn family(&self, cf: Cf) -> Result<Arc<BoundColumnFamily<'_>>, EngineError> {
        let missing = || EngineError::Read {
            family: cf.name(),
            detail: "the column family does not exist".to_owned(),
        };
        self.db.cf_handle(cf.name()).ok_or_else(missing)
    }

    /// Returns the sum of a RocksDB property over the column families.
    fn total_of(&self, property: &str) -> u64 {
        let family_value = |cf: Cf| -> Option<u64> {
            let family = self.family(cf).ok()?;
            self.db.property_int_value_cf(&family, property).ok().flatten()
        };
        Cf::ALL.into_iter().filter_map(family_value).sum()
    }

    fn cursor_with(
        &self,
        cf: Cf,
        from: &[u8],
        to: &[u8],
        snapshot: Option<&SnapshotWithThreadMode<'_, DB>>,
        mut read: ReadOptions,
    ) -> Result<RocksCursor<'_>, EngineError> {
        read.set_iterate_lower_bound(from);
        if !to.is_empty() {
            read.set_iterate_upper_bound(to);
        }
        if let Some(snapshot) = snapshot {
            read.set_snapshot(snapshot);
        }
        let raw = self.db.raw_iterator_cf_opt(&self.family(cf)?, read);
        Ok(RocksCursor {
            raw,
            cf,
            empty: !to.is_empty() && from >= to,
        })
    }

    fn get_with(&self, cf: Cf, key: &[u8], read: &ReadOptions) -> Result<Option<Bytes>, EngineError> {
        let found = self
            .db
            .get_pinned_cf_opt(&self.family(cf)?, key, read)
            .map_err(|error| read_error(cf, &error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }
}

/// Fails if the manifest is truncated.
fn check_manifest(path: &Path) -> Result<(), EngineError> {
    let detail = match manifest::detect_truncation(path) {
        Ok(None) => return Ok(()),
        Ok(Some(damage)) => damage,
        Err(error) => error.to_string(),
    };
    let path = path.display().to_string();
    Err(EngineError::Damaged { path, detail })
}

/// Fails if the WAL has damage that RocksDB would mistake for its end. This must run before opening, which deletes the
/// file.
fn check_wal(dir: &Path) -> Result<(), EngineError> {
    let path = dir.display().to_string();
    match wal::detect_bit_flip(dir) {
        Ok(None) => Ok(()),
        Ok(Some(detail)) => Err(EngineError::Damaged { path, detail }),
        Err(error) => {
            let detail = format!("cannot read its write-ahead log: {error}");
            Err(EngineError::Open { path, detail })
        }
    }
}

fn open_error(path: &Path, error: &rocksdb::Error) -> EngineError {
    let path = path.display().to_string();
    let detail = error.to_string();
    match error.kind() {
        ErrorKind::Corruption => EngineError::Damaged { path, detail },
        _ => EngineError::Open { path, detail },
    }
}

fn read_error(cf: Cf, error: &rocksdb::Error) -> EngineError {
    EngineError::Read {
        family: cf.name(),
        detail: error.to_string(),
    }
}

impl Drop for RocksEngine {
    fn drop(&mut self) {
        if let Err(error) = self.record_manifest_length() {
            // The previous marker remains valid.
            tracing::warn!(%error, "closing the store without updating the manifest marker");
        }
    }
}

struct RocksCursor<'a> {
    raw: DBRawIteratorWithThreadMode<'a, DB>,
    cf: Cf,
    empty: bool,
}

impl RocksCursor<'_> {
    fn check(&self) -> Result<(), EngineError> {
        self.raw.status().map_err(|error| read_error(self.cf, &error))
    }
}

impl Cursor for RocksCursor<'_> {
    fn current(&self) -> Option<(&[u8], &[u8])> {
        if self.empty { None } else { self.raw.item() }
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        if !self.empty && self.raw.valid() {
            self.raw.next();
        }
        self.check()
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), EngineError> {
        if !self.empty {
            self.raw.seek(key);
        }
        self.check()
    }
}

/// Returns read options for a large one-time scan.
fn bulk_read_options() -> ReadOptions {
    let mut read = ReadOptions::default();
    read.fill_cache(false);
    read.set_readahead_size(READ_AHEAD_BYTES);
    read
}

fn start(mut cursor: RocksCursor<'_>) -> Result<Box<dyn Cursor + '_>, EngineError> {
    if !cursor.empty {
        cursor.raw.seek_to_first();
    }
    cursor.check()?;
    Ok(Box::new(cursor))
}

fn last(mut cursor: RocksCursor<'_>) -> Result<Option<(Bytes, Bytes)>, EngineError> {
    if cursor.empty {
        return Ok(None);
    }
    cursor.raw.seek_to_last();
    cursor.check()?;
    Ok(cursor
        .current()
        .map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
}

impl Reader for RocksEngine {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get_with(cf, key, &ReadOptions::default())
    }

    fn cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        start(self.cursor_with(cf, from, to, None, ReadOptions::default())?)
    }

    fn bulk_cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        start(self.cursor_with(cf, from, to, None, bulk_read_options())?)
    }

    fn last(&self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        last(self.cursor_with(cf, from, to, None, ReadOptions::default())?)
    }
}

struct RocksSnapshot<'a> {
    engine: &'a RocksEngine,
    snapshot: SnapshotWithThreadMode<'a, DB>,
}

impl Reader for RocksSnapshot<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let mut read = ReadOptions::default();
        read.set_snapshot(&self.snapshot);
        self.engine.get_with(cf, key, &read)
    }

    fn cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        let read = ReadOptions::default();
        start(self.engine.cursor_with(cf, from, to, Some(&self.snapshot), read)?)
    }

    fn bulk_cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        let read = bulk_read_options();
        start(self.engine.cursor_with(cf, from, to, Some(&self.snapshot), read)?)
    }

    fn last(&self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        let read = ReadOptions::default();
        last(self.engine.cursor_with(cf, from, to, Some(&self.snapshot), read)?)
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), EngineError> {
        let families = [
            self.family(Cf::Log)?,
            self.family(Cf::Rev)?,
            self.family(Cf::Key)?,
            self.family(Cf::Lease)?,
            self.family(Cf::Meta)?,
        ];

        let mut out = rocksdb::WriteBatch::with_capacity_bytes(batch.bytes() + batch.ops().len() * OP_OVERHEAD_BYTES);
        for op in batch.ops() {
            match op {
                BatchOp::Put(cf, key, value) => out.put_cf(&families[cf.index()], key, value),
                BatchOp::Delete(cf, key) => out.delete_cf(&families[cf.index()], key),
                BatchOp::DeleteRange(cf, from, to) => {
                    if from < to {
                        out.delete_range_cf(&families[cf.index()], from, to);
                    }
                }
            }
        }

        if sync {
            hanse_base::fault_injection::delay_disk_sync();
        }
        let options = if sync { &self.sync } else { &self.no_sync };
        self.db
            .write_opt(out, options)
            .map_err(|error| EngineError::Write(error.to_string()))
    }

    fn sync(&self) -> Result<(), EngineError> {
        hanse_base::fault_injection::delay_disk_sync();
        self.db
            .flush_wal(true)
            .map_err(|error| EngineError::Write(error.to_string()))
    }

    fn record_manifest_length(&self) -> Result<(), EngineError> {
        let _guard = self.mark_lock.lock();
        let result = manifest::update_mark(self.db.path());
        result.map_err(|error| EngineError::Write(format!("manifest marker: {error}")))
    }

    fn snapshot<'a>(&'a self) -> Box<dyn Reader + 'a> {
        Box::new(RocksSnapshot {
            engine: self,
            snapshot: self.db.snapshot(),
        })
    }

    fn size(&self) -> u64 {
        self.total_of("rocksdb.total-sst-files-size") + self.total_of("rocksdb.size-all-mem-tables")
    }

    fn cache_size(&self) -> u64 {
        self.total_of("rocksdb.size-all-mem-tables") + self.block_cache.get_usage() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// Both Raft groups of a server update the marker. If it were incomplete when the process is killed, the store
    /// would be reported as damaged.
    #[test]
    fn concurrent_manifest_marks_leave_a_valid_marker() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        for _ in 0..20 {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Rev, "a", "1");
            engine.write(batch, false).unwrap();
            engine.db.flush_cf(&engine.family(Cf::Rev).unwrap()).unwrap();
            std::thread::scope(|threads| {
                for _ in 0..4 {
                    threads.spawn(|| {
                        engine.record_manifest_length().unwrap();
                        assert_eq!(manifest::detect_truncation(dir.path()).unwrap(), None);
                    });
                }
            });
        }
    }

    #[test]
    fn cache_size_counts_unflushed_writes_and_cached_reads() {
        const VALUE_BYTES: usize = 4 << 20;
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        let keys = (0..64).map(|n| format!("key-{n}"));
        let mut batch = WriteBatch::new();
        for key in keys.clone() {
            batch.put(Cf::Rev, key, vec![0_u8; VALUE_BYTES / 64]);
        }
        engine.write(batch, false).unwrap();
        assert!(engine.cache_size() >= VALUE_BYTES as u64);
        drop(engine);

        // Opening flushes the WAL.
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        assert!(engine.cache_size() < VALUE_BYTES as u64);
        for key in keys {
            engine.get(Cf::Rev, key.as_bytes()).unwrap().unwrap();
        }
        assert!(engine.cache_size() >= VALUE_BYTES as u64);
    }

    #[test]
    fn releasing_a_snapshot_does_not_trigger_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        let put = |key: &'static str| {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Rev, key, "1");
            engine.write(batch, true).unwrap();
        };
        let files = || {
            let files = engine.db.live_files().unwrap().into_iter();
            files.map(|file| file.name).collect::<Vec<String>>()
        };
        put("a");
        engine.db.flush_cf(&engine.family(Cf::Rev).unwrap()).unwrap();
        let before = files();
        put("b");
        drop(engine.snapshot());
        engine
            .db
            .wait_for_compact(&rocksdb::WaitForCompactOptions::default())
            .unwrap();
        assert_eq!((before.len(), files()), (1, before));
    }

    #[test]
    fn corrupt_store_is_reported_as_damaged_and_locked_store_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let open = || RocksEngine::open(dir.path(), &RocksOptions::default());
        let engine = open().unwrap();
        assert!(
            matches!(open(), Err(EngineError::Open { .. })),
            "opening a locked store must fail"
        );
        let mut batch = WriteBatch::new();
        batch.put(Cf::Meta, "a", "1");
        engine.write(batch, true).unwrap();
        drop(engine);
        let entries = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let is_manifest = |path: &std::path::PathBuf| path.to_string_lossy().contains("MANIFEST");
        let manifest = entries.into_iter().find(is_manifest).unwrap();
        let good = fs::read(&manifest).unwrap();
        let mut bytes = good.clone();
        bytes[20] ^= 1;
        fs::write(&manifest, bytes).unwrap();
        let error = open().err().unwrap();
        assert!(matches!(error, EngineError::Damaged { .. }), "{error}");
        assert!(!error.retryable());
        fs::write(&manifest, good).unwrap();
        let engine = open().unwrap();
        assert_eq!(engine.get(Cf::Meta, b"a").unwrap().unwrap(), "1");
    }
}
