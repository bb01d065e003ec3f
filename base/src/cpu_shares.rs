//! Runs work on customers' input, such as parsing and rendering, off the async workers and with a share per customer.
//!
//! Each parser bounds the cost of one input. This module bounds their sum:
//!
//! - The work is a future. Each poll runs on a blocking thread, so it may compute for long, and holds no thread while
//!   it waits.
//! - A customer gets at most half of the CPUs, and waiting customers take turns.
//! - Long polls are charged to the customer's budget. While that is spent, the customer's new work is rejected.
//!
//! The state belongs to the process, as its CPUs do. See `docs/design/fair-shares.md`.

use crate::simulation::simulator;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};
use tracing::Instrument;

/// Stack size of the threads of servers and agents, in bytes. The fuzz suite runs the parsers in a quarter of it.
pub const STACK_BYTES: usize = 8 << 20;
/// Tokio's `event_interval` for a server: the number of tasks between two polls for I/O. See
/// `docs/design/fair-shares.md`.
pub const EVENT_INTERVAL: u32 = 8;
/// CPU time of one poll that is not charged. Ordinary input needs less.
const FREE_TIME: Duration = Duration::from_millis(20);
/// CPU time that a customer may use at once. Unoptimized code needs more for the same input.
const BURST: Duration = Duration::from_secs(if cfg!(debug_assertions) { 10 } else { 2 });
/// A budget refills by one second of CPU time in this many seconds.
const REFILL_DIVISOR: u32 = 10;
/// Maximum number of one customer's futures that have started. It bounds how far the budget can be overdrawn.
const MAX_STARTED: usize = 32;
/// Maximum number of threads of one customer. It bounds the memory of concurrent parsers.
const MAX_THREADS_PER_CUSTOMER: usize = 4;
/// Number of customers that can use all their threads before any other has to wait for a turn.
const CONCURRENT_CUSTOMERS: usize = 4;

static SHARES: LazyLock<Shares> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Shares::new((processors / 2).clamp(1, MAX_THREADS_PER_CUSTOMER))
});

/// Each poll holds a reference to this until its caller has the result.
static POLLS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The customer's budget is spent. The work has not started.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "too much processing time was recently used for large or complex definitions; retry in {retry_after} s, or \
     simplify them"
)]
pub struct OverBudget {
    /// Number of seconds after which the budget has refilled enough.
    pub retry_after: u32,
}

/// Runs `work` within the share of `customer`. It must not call this function itself. A panic reaches the caller.
///
/// # Errors
///
/// Returns an error if the customer's budget is spent.
pub async fn run<F>(customer: &str, work: F) -> Result<F::Output, OverBudget>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    SHARES.run(customer, work).await
}

/// Runs `work` without a budget, on threads that no customer occupies. It is for administrators, and for input that was
/// charged when it was admitted.
pub async fn run_unmetered<F>(work: F) -> F::Output
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    drive(&[&SHARES.unmetered], None, work).await
}

/// Computes `value` with [`run_unmetered`] unless that has been done, and returns it.
pub async fn force<T, F>(value: Arc<LazyLock<T, F>>) -> Arc<LazyLock<T, F>>
where
    T: Send + Sync + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    if LazyLock::get(&value).is_some() {
        return value;
    }
    let work = async move {
        LazyLock::force(&value);
        value
    };
    run_unmetered(work).await
}

/// Returns true while any work computes or waits for a thread. A simulated clock must not advance meanwhile.
pub fn is_busy() -> bool {
    Arc::strong_count(&POLLS) > 1
}

struct Shares {
    threads_per_customer: usize,
    threads: Arc<Semaphore>,
    unmetered: Arc<Semaphore>,
    /// The customers that have work, or whose budget is not full.
    customers: Mutex<HashMap<String, Arc<Customer>>>,
}

struct Customer {
    started: Semaphore,
    threads: Arc<Semaphore>,
    /// Time at which the budget is full again.
    full_at: Mutex<Instant>,
}

impl Customer {
    fn charge(&self, cpu_time: Duration) {
        let mut full_at = self.full_at.lock();
        *full_at = Instant::now().max(*full_at) + cpu_time.saturating_sub(FREE_TIME) * REFILL_DIVISOR;
    }

    fn check_budget(&self) -> Result<(), OverBudget> {
        let affordable = Instant::now() + BURST * REFILL_DIVISOR;
        let Some(wait) = self.full_at.lock().checked_duration_since(affordable) else {
            return Ok(());
        };
        let retry_after = u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX);
        Err(OverBudget { retry_after })
    }
}

impl Shares {
    fn new(threads_per_customer: usize) -> Self {
        let threads = || Arc::new(Semaphore::new(threads_per_customer * CONCURRENT_CUSTOMERS));
        Self {
            threads_per_customer,
            threads: threads(),
            unmetered: threads(),
            customers: Mutex::default(),
        }
    }

    fn customer(&self, name: &str) -> Arc<Customer> {
        let mut customers = self.customers.lock();
        let now = Instant::now();
        if let Some(customer) = customers.get(name) {
            return Arc::clone(customer);
        }

        customers.retain(|_, customer| Arc::strong_count(customer) > 1 || *customer.full_at.lock() > now);
        let customer = Arc::new(Customer {
            started: Semaphore::new(MAX_STARTED),
            threads: Arc::new(Semaphore::new(self.threads_per_customer)),
            full_at: Mutex::new(now),
        });
        customers.insert(name.to_owned(), Arc::clone(&customer));
        customer
    }

    async fn run<F>(&self, name: &str, work: F) -> Result<F::Output, OverBudget>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let customer = self.customer(name);
        customer.check_budget()?;
        let _started = customer.started.acquire().await;
        // The polls that are ahead of this work may spend the budget.
        drop(customer.threads.acquire().await);
        customer.check_budget()?;
        Ok(drive(&[&customer.threads, &self.threads], Some(&customer), work).await)
    }
}

/// Returns the CPU time that the calling thread has used.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Polls `work` on blocking threads, each time with a permit of all `limits`, which are never closed.
async fn drive<F>(limits: &[&Arc<Semaphore>], payer: Option<&Arc<Customer>>, work: F) -> F::Output
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    if simulator().is_some() {
        return work.await;
    }

    let mut work = Box::pin(work.in_current_span());
    let wakeup = Arc::new(Wakeup(Notify::new()));
    loop {
        let polling = Arc::clone(&POLLS);
        let mut permits = Vec::new();
        for limit in limits {
            permits.push(Arc::clone(limit).acquire_owned().await);
        }

        let waker = Waker::from(Arc::clone(&wakeup));
        let payer = payer.cloned();
        // The thread owns the permits and the charge, so that a caller cannot avoid them by hanging up.
        let turn = tokio::task::spawn_blocking(move || {
            let _permits = permits;
            let before = thread_cpu_time();
            let poll = work.as_mut().poll(&mut Context::from_waker(&waker));
            if let Some(payer) = payer {
                payer.charge(thread_cpu_time().saturating_sub(before));
            }
            (work, poll)
        });

        work = match turn.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok((_, Poll::Ready(output))) => return output,
            Ok((work, Poll::Pending)) => work,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The async runtime is shutting down.
            Err(Err(_)) => return std::future::pending().await,
        };
        drop(polling);
        wakeup.0.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn busy_customer_blocks_neither_the_async_runtime_nor_other_customers() {
        let shares = Shares::new(1);
        let running = Arc::new(AtomicUsize::new(0));
        let (release, released) = std::sync::mpsc::channel::<()>();
        let released = Arc::new(Mutex::new(released));
        let busy = (0..20).map(|_| {
            let running = Arc::clone(&running);
            let released = Arc::clone(&released);
            shares.run("busy", async move {
                running.fetch_add(1, Ordering::SeqCst);
                released.lock().recv().unwrap_err();
            })
        });
        let other = async {
            while running.load(Ordering::SeqCst) == 0 {
                tokio::task::yield_now().await;
            }
            shares.run("other", tokio::task::yield_now()).await.unwrap();
            assert_eq!(running.load(Ordering::SeqCst), 1);
            drop(release);
        };
        let (results, ()) = tokio::join!(futures::future::join_all(busy), other);
        assert!(results.iter().all(Result::is_ok));
    }

    #[tokio::test]
    async fn long_polls_spend_only_their_own_customers_budget() {
        let shares = Shares::new(1);
        let start = Instant::now();
        let spin = async {
            let end = thread_cpu_time() + 3 * FREE_TIME;
            while thread_cpu_time() < end {}
        };
        shares.run("busy", spin).await.unwrap();
        assert!(*shares.customer("busy").full_at.lock() >= start + 2 * FREE_TIME * REFILL_DIVISOR);
        shares.customer("busy").charge(100 * BURST);
        shares.run("other", async {}).await.unwrap();
        shares.run("busy", async {}).await.unwrap_err();
    }
}
