//! Tests of the log writer: ordering, group commit, and behaviour after a failed write.

use crate::support::{Fixture, put, put_op, range};
use hanse_state::engine::{
    Cf, Cursor, Engine, EngineError, LogWriter, MemoryEngine, Reader, SharedEngine, WriteBatch, WriterOptions,
};
use hanse_state::{Access, Store, StoreError, pb};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// An engine whose writes can be made to fail or block.
#[derive(Default)]
struct FaultyEngine {
    inner: MemoryEngine,
    fail_writes: AtomicBool,
    write_lock: Mutex<()>,
}

impl Reader for FaultyEngine {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<bytes::Bytes>, EngineError> {
        self.inner.get(cf, key)
    }

    fn cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.inner.cursor(cf, from, to)
    }

    fn last(&self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Option<(bytes::Bytes, bytes::Bytes)>, EngineError> {
        self.inner.last(cf, from, to)
    }
}

impl Engine for FaultyEngine {
    fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), EngineError> {
        let _guard = self.write_lock.lock().unwrap();
        if self.fail_writes.load(Ordering::SeqCst) {
            return Err(EngineError::Write("the disk is gone".to_owned()));
        }
        self.inner.write(batch, sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.write(WriteBatch::new(), true)
    }

    fn snapshot<'a>(&'a self) -> Box<dyn Reader + 'a> {
        self.inner.snapshot()
    }

    fn size(&self) -> u64 {
        self.inner.size()
    }
}

fn batch(key: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Log, key.to_be_bytes().to_vec(), "entry");
    batch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_share_syncs_and_complete_in_order() {
    const REQUESTS: usize = 500;
    let engine = Arc::new(FaultyEngine::default());
    let writer = LogWriter::start(engine.clone(), WriterOptions::default()).unwrap();
    let (sender, mut receiver) = mpsc::channel(REQUESTS);
    // While the first write is blocked, the others queue up.
    let guard = engine.write_lock.lock().unwrap();
    let submit = async {
        for key in 0..REQUESTS {
            let sender = sender.clone();
            let done = Box::new(move |result: Result<(), EngineError>| sender.try_send((key, result)).unwrap());
            writer.submit(batch(key), done).await;
        }
    };
    futures::FutureExt::now_or_never(tokio::task::unconstrained(submit)).expect("the queue should have capacity");
    drop(guard);
    for key in 0..REQUESTS {
        assert_eq!(receiver.recv().await, Some((key, Ok(()))));
    }
    let syncs = engine.inner.syncs();
    assert!(syncs <= 3, "{syncs} syncs for {REQUESTS} requests");
    assert_eq!(engine.scan(Cf::Log, b"", b"", usize::MAX).unwrap().len(), REQUESTS);

    // Appended entries are readable immediately and are reported as durable later.
    let (done, durable) = tokio::sync::oneshot::channel();
    let append = writer.append(batch(REQUESTS), Box::new(move |result| done.send(result).unwrap()));
    append.await.unwrap();
    assert!(engine.get(Cf::Log, &REQUESTS.to_be_bytes()).unwrap().is_some());
    assert_eq!(durable.await.unwrap(), Ok(()));
    tokio::task::spawn_blocking(move || writer.close()).await.unwrap();
}

/// The thread must be joined, because a process aborts if it exits while that thread is still closing RocksDB.
#[test]
fn dropping_last_handle_joins_thread_and_releases_engine() {
    for round in 0..20_usize {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        let writer = LogWriter::start(Arc::clone(&engine), WriterOptions::default()).unwrap();
        let second_handle = writer.clone();
        let completed = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&completed);
        writer.submit_blocking(
            batch(round),
            Box::new(move |result| {
                result.unwrap();
                counter.fetch_add(1, Ordering::SeqCst);
            }),
        );
        drop(second_handle);
        drop(writer);
        assert_eq!(
            completed.load(Ordering::SeqCst),
            1,
            "queued batches are written before the thread exits"
        );
        assert_eq!(
            Arc::strong_count(&engine),
            1,
            "round {round}: the writer thread still holds the engine"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_written_after_a_failed_write() {
    let engine = Arc::new(FaultyEngine::default());
    let writer = LogWriter::start(engine.clone(), WriterOptions::default()).unwrap();
    writer.write(batch(1)).await.unwrap();
    engine.fail_writes.store(true, Ordering::SeqCst);
    assert_eq!(
        writer.write(batch(2)).await,
        Err(EngineError::Write("the disk is gone".to_owned()))
    );
    // Writes stay rejected even if the disk recovers.
    engine.fail_writes.store(false, Ordering::SeqCst);
    assert!(matches!(writer.write(batch(3)).await, Err(EngineError::Stopped(_))));
    assert!(matches!(
        writer
            .append(
                batch(4),
                Box::new(|_| panic!("the callback of a rejected append must not run"))
            )
            .await,
        Err(EngineError::Stopped(_))
    ));
    assert_eq!(engine.scan(Cf::Log, b"", b"", usize::MAX).unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_failure_stops_acknowledgements_and_shuts_down() {
    let engine = Arc::new(FaultyEngine::default());
    let shared: SharedEngine = engine.clone();
    let fixture = Fixture::with_engine(shared);
    let access = Access::tenant("t");
    let revision = put(&fixture.store, &access, "a", "1").await;
    engine.fail_writes.store(true, Ordering::SeqCst);
    let write = |value: &str| pb::TxnRequest {
        success: vec![put_op("a", value)],
        ..Default::default()
    };
    let failed = fixture.store.txn(&access, write("2")).await;
    assert!(matches!(failed, Err(StoreError::Storage(_))), "{failed:?}");
    assert!(failed.unwrap_err().outcome_unknown());
    fixture.supervisor.shutdown_token().cancelled().await;
    assert!(fixture.supervisor.failure().unwrap().contains("the disk is gone"));
    engine.fail_writes.store(false, Ordering::SeqCst);
    assert!(fixture.store.txn(&access, write("3")).await.is_err());
    // A write that was staged but never became durable is not visible.
    assert_eq!(fixture.store.revision(), revision);
    let found = fixture.store.range(&access, range("a")).await.unwrap();
    assert_eq!(found.kvs[0].value, "1");
}
