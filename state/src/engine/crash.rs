//! A test engine that simulates a power failure at a chosen write or sync, and enumerates the possible disk states
//! afterwards.
//!
//! It models the guarantee of RocksDB's write-ahead log: everything up to the last sync survives, followed by some
//! prefix of the later batches.

use super::{BatchOp, Cf, Cursor, Engine, EngineError, MemoryEngine, Reader, WriteBatch};
use bytes::Bytes;
use parking_lot::Mutex;
use std::ops::RangeInclusive;

#[derive(Debug, Default)]
struct Journal {
    batches: Vec<WriteBatch>,
    /// Number of batches that are guaranteed to survive.
    durable: usize,
    /// Number of writes and syncs so far.
    calls: usize,
}

/// An in-memory engine that can simulate a power failure.
#[derive(Debug, Default)]
pub struct CrashEngine {
    inner: MemoryEngine,
    journal: Mutex<Journal>,
    /// Index of the first write or sync that fails, if any. All later calls fail too.
    fail_at: Option<usize>,
}

impl CrashEngine {
    /// Creates an engine that never fails.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an engine that loses power during the write or sync with the zero-based index `call`.
    pub fn failing_at(call: usize) -> Self {
        Self {
            fail_at: Some(call),
            ..Self::default()
        }
    }

    /// Returns the number of writes and syncs so far.
    pub fn calls(&self) -> usize {
        self.journal.lock().calls
    }

    /// Returns the bytes of all values that were ever written to the Raft logs.
    pub fn log_bytes(&self) -> u64 {
        let journal = self.journal.lock();
        let sizes = journal.batches.iter().flat_map(|batch| &batch.ops).map(|op| match op {
            BatchOp::Put(Cf::Log, _, value) => value.len() as u64,
            BatchOp::Put(..) | BatchOp::Delete(..) | BatchOp::DeleteRange(..) => 0,
        });
        sizes.sum()
    }

    /// Returns the possible numbers of batches on disk if the power failed now.
    pub fn surviving_batches(&self) -> RangeInclusive<usize> {
        let journal = self.journal.lock();
        journal.durable..=journal.batches.len()
    }

    /// Returns a working engine with the state after a restart in which the first `survived` batches were recovered.
    ///
    /// # Errors
    ///
    /// Returns an error if replaying a batch fails.
    pub fn recover(&self, survived: usize) -> Result<Self, EngineError> {
        let next = Self::new();
        for batch in self.journal.lock().batches.iter().take(survived) {
            next.write(batch.clone(), true)?;
        }
        next.journal.lock().calls = 0;
        Ok(next)
    }

    /// Counts a call. Fails every call from the power failure on.
    fn count_call(&self, journal: &mut Journal) -> Result<(), EngineError> {
        let call = journal.calls;
        journal.calls += 1;
        match self.fail_at {
            Some(last) if call >= last => Err(EngineError::Write("the power failed".to_owned())),
            _ => Ok(()),
        }
    }
}

impl Reader for CrashEngine {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.get(cf, key)
    }

    fn cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.inner.cursor(cf, from, to)
    }

    fn last(&self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        self.inner.last(cf, from, to)
    }
}

impl Engine for CrashEngine {
    fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), EngineError> {
        let mut journal = self.journal.lock();
        let called = self.count_call(&mut journal);
        // The write in progress during the power failure may have reached the disk without being acknowledged.
        if called.is_ok() || self.fail_at.is_some_and(|last| journal.calls == last + 1) {
            journal.batches.push(batch.clone());
        }
        called?;

        self.inner.write(batch, sync)?;
        if sync {
            journal.durable = journal.batches.len();
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        let mut journal = self.journal.lock();
        self.count_call(&mut journal)?;
        journal.durable = journal.batches.len();
        Ok(())
    }

    fn snapshot<'a>(&'a self) -> Box<dyn Reader + 'a> {
        self.inner.snapshot()
    }

    fn size(&self) -> u64 {
        self.inner.size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(key: &'static str) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Log, key, "x");
        batch
    }

    #[test]
    fn crash_keeps_synced_writes_and_a_prefix_of_unsynced_ones() {
        let engine = CrashEngine::failing_at(4);
        engine.write(batch("a"), false).unwrap();
        assert_eq!(engine.surviving_batches(), 0..=1);
        engine.sync().unwrap();
        engine.write(batch("b"), true).unwrap();
        engine.write(batch("c"), false).unwrap();
        assert!(engine.write(batch("d"), true).is_err());
        assert!(engine.sync().is_err() && engine.write(batch("e"), true).is_err());
        assert_eq!(engine.surviving_batches(), 2..=4);
        for (survived, expected) in [(2, 2), (3, 3), (4, 4)] {
            let next = engine.recover(survived).unwrap();
            assert_eq!(next.scan(Cf::Log, b"", b"", usize::MAX).unwrap().len(), expected);
            assert_eq!(next.calls(), 0);
        }
    }
}
