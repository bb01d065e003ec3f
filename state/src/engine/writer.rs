//! Group commit: one thread merges queued writes into a batch, syncs once, and then completes the requests in order.
//!
//! Requests that arrive during a sync share the next one, so throughput grows with load while a single request waits
//! for only one sync. Log entries, votes and `LocalStore` commits all go through this writer, in one order.
//!
//! The writer is fail-stop. After a failed write or sync the contents of the disk are unknown, so nothing is retried
//! and all later requests fail until the process is restarted.

use super::{EngineError, SharedEngine, WriteBatch};
use crate::metrics::WriterMetrics;
use hanse_base::simulation::{simulator, spawn_thread};
use parking_lot::Mutex;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{mpsc, oneshot};

/// Callback that runs on the writer thread when a batch is durable or has failed. It must not block.
pub type WriteCallback = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

/// Hook that runs on the writer thread after each sync, once all its requests have completed. It must not block.
pub type AfterSyncHook = Box<dyn Fn() + Send>;

/// Limits of the writer.
#[derive(Clone, Copy, Debug)]
pub struct WriterOptions {
    /// Maximum number of queued requests. Further requests wait for capacity.
    pub queue: usize,
    /// Maximum number of requests that share one sync.
    pub max_requests: usize,
    /// Batch size in bytes at which no more requests are added to a sync.
    pub max_bytes: usize,
}

impl Default for WriterOptions {
    fn default() -> Self {
        Self {
            queue: 8192,
            max_requests: 4096,
            max_bytes: 16 << 20,
        }
    }
}

struct WriteRequest {
    batch: WriteBatch,
    done: WriteCallback,
}

/// Handle to the writer thread. Dropping the last clone blocks until the thread has drained its queue and exited.
#[derive(Clone)]
pub struct LogWriter {
    queue: mpsc::Sender<WriteRequest>,
    failure: Arc<Mutex<Option<EngineError>>>,
    engine: SharedEngine,
    metrics: Arc<WriterMetrics>,
    after_sync: Arc<Mutex<Vec<AfterSyncHook>>>,
    // Must be the last field: the queue has to be dropped before the thread is joined.
    thread: Arc<WriterThread>,
}

/// The writer thread, which is joined when the last handle is dropped. The thread owns the engine, and a process that
/// exits while another thread is closing RocksDB aborts in RocksDB's destructors.
struct WriterThread(Mutex<Option<JoinHandle<()>>>);

impl WriterThread {
    fn join(&self) {
        let thread = self.0.lock().take();
        // A callback may drop the last handle on the writer thread, which must not join itself.
        let other = thread.filter(|thread| thread.thread().id() != std::thread::current().id());
        if other.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the log writer's thread panicked");
        }
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        self.join();
    }
}

impl std::fmt::Debug for LogWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogWriter")
            .field("waiting", &(self.queue.max_capacity() - self.queue.capacity()))
            .finish()
    }
}

impl LogWriter {
    /// Starts the writer thread.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread cannot be spawned.
    pub fn start(engine: SharedEngine, options: WriterOptions) -> Result<Self, EngineError> {
        let (queue, requests) = mpsc::channel(options.queue);
        let failure = Arc::new(Mutex::new(None));
        let metrics = Arc::new(WriterMetrics::default());
        let after_sync = Arc::default();

        let worker = Worker {
            engine: engine.clone(),
            metrics: Arc::clone(&metrics),
            after_sync: Arc::clone(&after_sync),
            requests,
            options,
            failure: failure.clone(),
        };
        let thread = spawn_thread("log-writer", move || worker.run())
            .map_err(|error| EngineError::Stopped(format!("cannot start the log writer's thread: {error}")))?;

        Ok(Self {
            queue,
            failure,
            engine,
            metrics,
            after_sync,
            thread: Arc::new(WriterThread(Mutex::new(thread))),
        })
    }

    /// Returns the underlying engine.
    pub fn engine(&self) -> &SharedEngine {
        &self.engine
    }

    /// Returns the writer's metrics.
    pub fn metrics(&self) -> &Arc<WriterMetrics> {
        &self.metrics
    }

    /// Registers `hook` to run after every sync.
    pub fn after_sync(&self, hook: AfterSyncHook) {
        self.after_sync.lock().push(hook);
    }

    /// Queues a batch, waiting while the queue is full. `done` is called, in submission order, when the batch is
    /// durable or has failed. An empty batch acts as a barrier that makes all earlier engine writes durable.
    pub async fn submit(&self, batch: WriteBatch, done: WriteCallback) {
        match self.queue.reserve().await {
            Ok(permit) => permit.send(WriteRequest { batch, done }),
            Err(_) => done(Err(self.stop_reason())),
        }
    }

    /// Blocking version of [`LogWriter::submit`].
    pub fn submit_blocking(&self, batch: WriteBatch, done: WriteCallback) {
        if let Err(mpsc::error::SendError(request)) = self.queue.blocking_send(WriteRequest { batch, done }) {
            (request.done)(Err(self.stop_reason()));
        }
    }

    /// Queues a batch and waits until it is durable.
    ///
    /// # Errors
    ///
    /// Returns an error if this or an earlier write failed, or the writer has stopped.
    pub async fn write(&self, batch: WriteBatch) -> Result<(), EngineError> {
        let (done, receiver) = oneshot::channel();
        let done: WriteCallback = Box::new(move |result| {
            // The caller may have cancelled the request.
            done.send(result).ok();
        });
        self.submit(batch, done).await;
        receiver.await.unwrap_or_else(|_| Err(self.stop_reason()))
    }

    /// Makes the batch readable immediately and calls `done` when it is durable, as a Raft log requires. The caller is
    /// responsible for ordering concurrent appends.
    ///
    /// # Errors
    ///
    /// Returns an error, without calling `done`, if this or an earlier write failed.
    pub async fn append(&self, batch: WriteBatch, done: WriteCallback) -> Result<(), EngineError> {
        self.check()?;
        self.engine.write(batch, false)?;
        self.submit(WriteBatch::new(), done).await;
        Ok(())
    }

    /// Checks that the writer still accepts writes.
    ///
    /// # Errors
    ///
    /// Returns an error if an earlier write failed.
    pub fn check(&self) -> Result<(), EngineError> {
        match &*self.failure.lock() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Blocks until all other clones are dropped, all queued writes are durable, and the thread has exited.
    pub fn close(self) {
        let Self { queue, thread, .. } = self;
        drop(queue);
        thread.join();
    }

    fn stop_reason(&self) -> EngineError {
        let failure = self.failure.lock().clone();
        failure.unwrap_or_else(|| EngineError::Stopped("the log writer has stopped".to_owned()))
    }
}

struct Worker {
    engine: SharedEngine,
    metrics: Arc<WriterMetrics>,
    after_sync: Arc<Mutex<Vec<AfterSyncHook>>>,
    requests: mpsc::Receiver<WriteRequest>,
    options: WriterOptions,
    failure: Arc<Mutex<Option<EngineError>>>,
}

impl Worker {
    async fn run(mut self) {
        while let Some(first) = self.requests.recv().await {
            let mut batch = first.batch;
            let mut callbacks = vec![first.done];
            while callbacks.len() < self.options.max_requests && batch.bytes() < self.options.max_bytes {
                match self.requests.try_recv() {
                    Ok(next) => {
                        batch.append(next.batch);
                        callbacks.push(next.done);
                    }
                    Err(_) => break,
                }
            }
            self.metrics.requests.inc_by(callbacks.len() as u64);
            if let Some(simulator) = simulator() {
                simulator.wait_for_disk().await;
            }
            let result = self.write(batch);
            for done in callbacks {
                done(result.clone());
            }
            self.after_sync.lock().iter().for_each(|hook| hook());
        }
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineError> {
        if let Some(error) = &*self.failure.lock() {
            return Err(error.clone());
        }
        let result = self.metrics.sync.observe_closure_duration(|| {
            if batch.is_empty() {
                self.engine.sync()
            } else {
                self.engine.write(batch, true)
            }
        });
        if let Err(error) = &result {
            tracing::error!(%error, "storage failed; all writes are rejected until this process is restarted");
            *self.failure.lock() = Some(EngineError::Stopped(error.to_string()));
        }
        result
    }
}
