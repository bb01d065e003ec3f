//! A bounded pool for blocking reads. Reads make progress even if their results are never polled.

use hanse_base::simulation::simulator;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Maximum number of concurrent reads.
const MAX_WORKERS: usize = 16;

type Job = Box<dyn FnOnce() + Send>;

/// Runs reads on tokio's blocking threads. A worker exits when the queue is empty.
#[derive(Default)]
pub(crate) struct ReadPool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    queue: VecDeque<Job>,
    workers: usize,
}

impl fmt::Debug for ReadPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadPool")
            .field("busy", &self.0.lock().workers)
            .finish()
    }
}

impl ReadPool {
    /// Queues `read` in FIFO order. It is skipped if the receiver has been dropped by the time it would start.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        let job = move || {
            if !sender.is_closed() {
                // The receiver may have been dropped during the read.
                sender.send(read()).ok();
            }
        };

        let mut jobs = self.0.lock();
        jobs.queue.push_back(Box::new(job));
        if jobs.workers < MAX_WORKERS {
            jobs.workers += 1;
            let pool = Arc::clone(self);
            match simulator() {
                Some(simulator) => simulator.spawn(Box::pin(async move { pool.work() })),
                None => drop(tokio::task::spawn_blocking(move || pool.work())),
            }
        }
        result
    }

    fn work(&self) {
        while let Some(job) = self.next_job() {
            if catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!("a read of past events panicked");
            }
        }
    }

    /// Returns the next job. If there is none, unregisters the calling worker, which must then exit.
    fn next_job(&self) -> Option<Job> {
        let mut jobs = self.0.lock();
        let job = jobs.queue.pop_front();
        if job.is_none() {
            jobs.workers -= 1;
        }
        job
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn all_reads_complete_within_the_concurrency_limit() {
        let pool = Arc::<ReadPool>::default();
        let active = Arc::<AtomicUsize>::default();
        let peak = Arc::<AtomicUsize>::default();
        let read = |number: usize| {
            let active = Arc::clone(&active);
            let peak = Arc::clone(&peak);
            pool.run(move || {
                peak.fetch_max(active.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                std::thread::yield_now();
                active.fetch_sub(1, Ordering::SeqCst);
                assert_ne!(number, 7, "deliberate panic");
                number
            })
        };
        let results: Vec<_> = (0..500).map(read).collect();
        for (number, result) in results.into_iter().enumerate() {
            // Drop some of the receivers.
            if number % 3 == 0 {
                drop(result);
            } else {
                assert_eq!(result.await.ok(), (number != 7).then_some(number));
            }
        }
        let peak = peak.load(Ordering::SeqCst);
        assert!((1..=MAX_WORKERS).contains(&peak), "unexpected peak concurrency {peak}");
        assert_eq!(pool.run(|| 1).await, Ok(1));
    }
}
