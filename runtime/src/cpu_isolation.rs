//! CPU isolation: moves the connections of CPU-heavy callers to lower-priority threads.
//!
//! Tokio runs tasks in the order in which they become ready. A caller with many ready tasks is therefore ahead of
//! everyone else most of the time, and request queueing cannot change that. The kernel can, because it preempts a
//! thread as soon as one with a higher priority is runnable. So while a caller uses a large share of the CPU, its
//! connections run on a separate runtime with a lower priority. That runtime also leaves one CPU free, because
//! preemption can take milliseconds.
//!
//! Two kinds of caller are never deprioritized: one that sends requests sequentially (it cannot saturate the CPUs), and
//! the only active caller.

use crate::clock::SharedClock;
use crate::cpu_shares::{STACK_BYTES, thread_cpu_time};
use parking_lot::Mutex;
use rustix::process::setpriority_process;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::collections::HashMap;
use std::fmt;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

/// Window over which CPU time is summed.
const WINDOW: Duration = Duration::from_millis(100);
/// A caller is heavy if it uses one in this many parts of the total CPU time in a window.
const HEAVY_SHARE_DIVISOR: u32 = 4;
/// A heavy caller stays heavy while it uses the threshold divided by this. Deprioritized callers may not get more CPU
/// time than that.
const HYSTERESIS_DIVISOR: u32 = 10;
/// Time for which a caller stays heavy after it last exceeded the threshold. A starved caller returns to normal
/// priority after this long.
const COOLDOWN: Duration = Duration::from_millis(500);
/// Time for which another caller counts as active after its last work.
const ACTIVE_CALLER_TTL: Duration = Duration::from_secs(10);
/// Number of connections and requests per CPU up to which a caller is never deprioritized.
const MAX_EXEMPT_PER_CPU: usize = 2;
/// `nice` value of the low-priority threads, which guarantees about a tenth of a CPU.
///
/// A lower priority or `SCHED_IDLE` could stall a thread for a second on a busy machine, while it holds locks that
/// other threads need.
const NICE: i32 = 10;
/// Tokio's `event_interval` for all runtimes of a server: the number of tasks between two polls for I/O. See
/// `docs/design/0020-flow-control.md`.
pub const EVENT_INTERVAL: u32 = 8;
/// Name of the low-priority threads.
const THREAD_NAME: &str = "low-priority";

/// CPU usage of one caller.
#[derive(Debug, Default)]
struct CpuUsage {
    /// Start of the current window.
    window_start: Duration,
    /// CPU time used in the current window.
    cpu_time: Duration,
    /// Time until which the caller counts as heavy.
    heavy_until: Duration,
}

impl CpuUsage {
    /// Adds `cpu_time` and returns true if the caller is heavy. `threshold` is the CPU time per window that makes it
    /// so.
    fn record(&mut self, now: Duration, cpu_time: Duration, threshold: Duration) -> bool {
        if now.saturating_sub(self.window_start) >= WINDOW {
            self.window_start = now;
            self.cpu_time = Duration::ZERO;
        }
        self.cpu_time += cpu_time;
        let threshold = if now < self.heavy_until {
            threshold / HYSTERESIS_DIVISOR
        } else {
            threshold
        };
        if self.cpu_time >= threshold {
            self.heavy_until = now + COOLDOWN;
        }
        now < self.heavy_until
    }
}

/// A caller with at least one open connection.
#[derive(Debug)]
struct Caller {
    name: String,
    /// Hash of the name, so that a caller who reconnects keeps the same ID.
    id: u64,
    usage: Mutex<CpuUsage>,
    is_deprioritized: AtomicBool,
    isolation: Weak<Inner>,
}

impl Drop for Caller {
    fn drop(&mut self) {
        if let Some(inner) = self.isolation.upgrade() {
            let mut callers = inner.callers.lock();
            // The same caller may have opened another connection in the meantime.
            if callers.get(&self.name).is_some_and(|caller| caller.strong_count() == 0) {
                callers.remove(&self.name);
            }
        }
    }
}

/// Tracks whether more than one caller is active.
#[derive(Debug, Default)]
struct Contention {
    /// [`Caller::id`] of the last active caller.
    last_caller: AtomicU64,
    /// Monotonic time in milliseconds until which several callers count as active.
    contended_until: AtomicU64,
}

impl Contention {
    /// Records activity of `caller`. Returns true if several callers were active recently.
    fn record_activity(&self, caller: u64, now: Duration) -> bool {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let before = self.last_caller.load(Ordering::Relaxed);
        if before != caller {
            self.last_caller.store(caller, Ordering::Relaxed);
            if before != 0 {
                self.contended_until
                    .store(millis(now + ACTIVE_CALLER_TTL), Ordering::Relaxed);
            }
        }
        millis(now) < self.contended_until.load(Ordering::Relaxed)
    }
}

struct Inner {
    clock: SharedClock,
    contention: Contention,
    callers: Mutex<HashMap<String, Weak<Caller>>>,
    /// CPU time per window that makes a caller heavy.
    threshold: Duration,
    /// Number of connections and requests up to which a caller is never deprioritized.
    max_exempt: usize,
    runtime_handle: Handle,
    /// Dropping this sender shuts down the low-priority runtime.
    _shutdown: oneshot::Sender<()>,
}

/// Returns a hash of a caller's name. It is never 0, which means no caller.
fn caller_id(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish() | 1
}

/// The low-priority runtime and the CPU accounting of all callers. Cheap to clone.
#[derive(Clone)]
pub struct CpuIsolation(Arc<Inner>);

impl fmt::Debug for CpuIsolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CpuIsolation").finish_non_exhaustive()
    }
}

impl CpuIsolation {
    /// Starts the low-priority runtime.
    ///
    /// # Errors
    ///
    /// Returns an error if the runtime or its threads cannot be created.
    pub fn start(clock: SharedClock) -> std::io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let total = WINDOW * u32::try_from(processors).unwrap_or(u32::MAX);
        Self::with_limits(clock, processors, total / HEAVY_SHARE_DIVISOR)
    }

    fn with_limits(clock: SharedClock, processors: usize, threshold: Duration) -> std::io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads((processors - 1).max(1))
            .thread_name(THREAD_NAME)
            .thread_stack_size(STACK_BYTES)
            .on_thread_start(lower_thread_priority)
            .event_interval(EVENT_INTERVAL)
            .enable_all()
            .build()?;
        let runtime_handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        // A runtime cannot be dropped from an async context, so a dedicated thread owns it.
        let owner = std::thread::Builder::new().name(THREAD_NAME.to_owned());
        owner.spawn(move || {
            runtime.block_on(ended).ok();
            runtime.shutdown_background();
        })?;
        let inner = Inner {
            clock,
            contention: Contention::default(),
            callers: Mutex::default(),
            max_exempt: MAX_EXEMPT_PER_CPU * processors,
            threshold,
            runtime_handle,
            _shutdown: end,
        };
        Ok(Self(Arc::new(inner)))
    }

    /// Registers a new connection, which has no caller yet.
    pub fn connection(&self) -> ConnectionAccount {
        ConnectionAccount {
            isolation: self.clone(),
            caller: Arc::default(),
        }
    }
}

/// Lowers the priority of the calling thread and removes one CPU from its affinity. On Linux, a PID of `None` means the
/// calling thread.
fn lower_thread_priority() {
    let nice = setpriority_process(None, NICE);
    if let Err(error) = nice.and_then(|()| sched_setaffinity(None, &without_last_cpu(&sched_getaffinity(None)?))) {
        tracing::warn!(%error, "failed to lower the priority of the threads for heavy callers");
    }
}

/// Returns the set without its last CPU, unless that is the only one.
fn without_last_cpu(processors: &CpuSet) -> CpuSet {
    let mut fewer = *processors;
    let last = (0..CpuSet::MAX_CPU).rev().find(|at| processors.is_set(*at));
    if let Some(last) = last.filter(|_| processors.count() > 1) {
        fewer.unset(last);
    }
    fewer
}

/// CPU accounting for one connection, which is attributed to the caller of its latest request. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ConnectionAccount {
    isolation: CpuIsolation,
    caller: Arc<Mutex<Option<Arc<Caller>>>>,
}

impl ConnectionAccount {
    /// Attributes the connection to the caller `name`.
    pub fn set_caller(&self, name: &str) {
        let mut current = self.caller.lock();
        if current.as_ref().is_some_and(|caller| caller.name == name) {
            return;
        }
        let mut callers = self.isolation.0.callers.lock();
        let caller = callers.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let caller = Arc::new(Caller {
                name: name.to_owned(),
                id: caller_id(name),
                usage: Mutex::default(),
                is_deprioritized: AtomicBool::new(false),
                isolation: Arc::downgrade(&self.isolation.0),
            });
            callers.insert(name.to_owned(), Arc::downgrade(&caller));
            caller
        });
        drop(callers);
        let before = current.replace(caller);
        drop(current);
        // Dropping a caller's last reference locks the caller map, so it must happen after the locks are released.
        drop(before);
    }

    fn is_deprioritized(&self) -> bool {
        let caller = self.caller.lock();
        caller
            .as_ref()
            .is_some_and(|caller| caller.is_deprioritized.load(Ordering::Relaxed))
    }

    fn charge(&self, cpu_time: Duration) {
        let caller = self.caller.lock();
        let Some(caller) = caller.as_ref() else { return };
        let Inner {
            clock,
            contention,
            threshold,
            max_exempt,
            ..
        } = self.isolation.0.as_ref();
        let now = clock.mono();
        let is_heavy = caller.usage.lock().record(now, cpu_time, *threshold);
        let is_contended = contention.record_activity(caller.id, now);
        // Each of the caller's connections and spawned requests holds one reference.
        let is_deprioritized = is_heavy && is_contended && Arc::strong_count(caller) > *max_exempt;
        caller.is_deprioritized.store(is_deprioritized, Ordering::Relaxed);
    }

    /// Spawns part of the connection's work on the current runtime, and charges its CPU time to the caller.
    pub fn spawn<F>(&self, work: F)
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        let (caller, work) = (self.caller.lock().clone(), self.metered(work));
        tokio::spawn(async move {
            work.await;
            drop(caller);
        });
    }

    /// Runs the connection's future, and moves it between the normal and the low-priority runtime as its caller's usage
    /// changes.
    pub async fn run<F>(self, work: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        let mut work = self.metered(work);
        loop {
            if let Some(done) = poll_until(&mut work, || self.is_deprioritized()).await {
                return done;
            }
            let connection = self.clone();
            let task = self.isolation.0.runtime_handle.spawn(async move {
                let done = poll_until(&mut work, || !connection.is_deprioritized()).await;
                (work, done)
            });
            match AbortOnDropHandle::new(task).await {
                Ok((_, Some(done))) => return done,
                Ok((returned, None)) => work = returned,
                Err(error) => match error.try_into_panic() {
                    Ok(panic) => resume_unwind(panic),
                    // The runtime is shutting down.
                    Err(_) => return std::future::pending().await,
                },
            }
        }
    }

    fn metered<F: Future>(&self, work: F) -> Metered<F> {
        Metered {
            connection: self.clone(),
            work: Box::pin(work),
        }
    }
}

/// Polls `work` until it completes, or returns `None` as soon as `should_stop` is true.
async fn poll_until<F: Future + Unpin>(work: &mut F, should_stop: impl Fn() -> bool) -> Option<F::Output> {
    poll_fn(|context| {
        if should_stop() {
            return Poll::Ready(None);
        }
        Pin::new(&mut *work).poll(context).map(Some)
    })
    .await
}

/// A future whose CPU time is charged to a connection's caller.
struct Metered<F> {
    connection: ConnectionAccount,
    work: Pin<Box<F>>,
}

impl<F: Future> Future for Metered<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let before = thread_cpu_time();
        let done = self.work.as_mut().poll(context);
        self.connection.charge(thread_cpu_time().saturating_sub(before));
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;

    #[test]
    fn caller_is_heavy_above_threshold_until_usage_drops() {
        let (mut usage, threshold) = (CpuUsage::default(), Duration::from_millis(50));
        let mut took = |now, work| {
            usage.record(
                Duration::from_secs(9) + Duration::from_millis(now),
                Duration::from_millis(work),
                threshold,
            )
        };
        for (now, work, heavy, reason) in [
            (0, 49, false, "below the threshold"),
            (100, 49, false, "a new window"),
            (150, 1, true, "the threshold is reached in one window"),
            (600, 5, true, "a tenth of the threshold keeps it heavy"),
            (1050, 4, true, "it stays heavy during the cooldown"),
            (1150, 4, false, "the cooldown has ended"),
            (1160, 45, false, "the full threshold applies again"),
            (1170, 1, true, "again"),
        ] {
            assert_eq!(took(now, work), heavy, "{reason}");
        }
    }

    /// Uses a threshold of a tenth of one CPU, because tests may get no more on a busy machine.
    fn test_isolation() -> CpuIsolation {
        CpuIsolation::with_limits(SystemClock::shared(), 2, WINDOW / 10).unwrap()
    }

    fn on_low_priority_thread() -> bool {
        std::thread::current().name() == Some(THREAD_NAME)
    }

    /// Returns the connection of a second, recently active caller.
    async fn other_caller(isolation: &CpuIsolation) -> ConnectionAccount {
        let connection = isolation.connection();
        connection.set_caller("other");
        connection.clone().run(async {}).await;
        connection
    }

    /// Sleeps until the condition is true.
    async fn idle_until(until: impl Fn() -> bool) {
        while !until() {
            tokio::time::sleep(WINDOW).await;
        }
    }

    /// Opens enough additional connections for the heavy caller to be eligible for deprioritization.
    fn extra_connections(isolation: &CpuIsolation) -> Vec<ConnectionAccount> {
        let extra = std::iter::repeat_with(|| isolation.connection()).take(isolation.0.max_exempt);
        extra.inspect(|connection| connection.set_caller("heavy")).collect()
    }

    /// Keeps a CPU busy until the condition is true.
    async fn spin_until(until: impl Fn() -> bool) {
        while !until() {
            let started = thread_cpu_time();
            while thread_cpu_time().saturating_sub(started) < Duration::from_millis(1) {}
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn busy_connection_moves_to_low_priority_threads_and_back() {
        let isolation = test_isolation();
        let (current, other) = (isolation.connection(), other_caller(&isolation).await);
        current.set_caller("heavy");
        let extra = extra_connections(&isolation);
        let done = current.clone().run(async {
            assert!(!on_low_priority_thread());
            spin_until(on_low_priority_thread).await;
            let nice = rustix::process::getpriority_process(None).unwrap();
            idle_until(|| !on_low_priority_thread()).await;
            nice
        });
        assert_eq!(done.await, NICE);
        assert!(!other.is_deprioritized());
        other.set_caller("heavy");
        drop((current, extra));
        assert_eq!(
            isolation.0.callers.lock().len(),
            1,
            "a caller without connections is removed"
        );
        drop(other);
        assert!(isolation.0.callers.lock().is_empty());
    }

    #[tokio::test]
    async fn sequential_and_sole_callers_are_not_deprioritized() {
        for is_alone in [false, true] {
            let isolation = test_isolation();
            let (connection, _extra) = if is_alone {
                (isolation.connection(), extra_connections(&isolation))
            } else {
                (isolation.connection(), vec![other_caller(&isolation).await])
            };
            connection.set_caller("heavy");
            let work = connection.run(async {
                let started = thread_cpu_time();
                spin_until(|| on_low_priority_thread() || thread_cpu_time().saturating_sub(started) > WINDOW * 4).await;
                on_low_priority_thread()
            });
            assert!(!work.await, "alone: {is_alone}");
        }
    }

    #[test]
    fn contention_lasts_for_the_active_caller_ttl() {
        let (contention, second) = (Contention::default(), Duration::from_secs(1));
        for (at, caller, contended) in [
            (100, 7, false),
            (101, 7, false),
            (102, 8, true),
            (111, 8, true),
            (112, 8, false),
            (113, 7, true),
        ] {
            assert_eq!(
                contention.record_activity(caller, second * at),
                contended,
                "{caller} after {at} s"
            );
        }
    }

    #[tokio::test]
    async fn reconnecting_caller_does_not_count_as_contention() {
        let isolation = test_isolation();
        for _ in 0..3 {
            let connection = isolation.connection();
            connection.set_caller("heavy");
            connection.clone().run(async {}).await;
            drop(connection);
            assert!(isolation.0.callers.lock().is_empty());
        }
        assert_eq!(isolation.0.contention.contended_until.load(Ordering::Relaxed), 0);
        other_caller(&isolation).await;
        assert_ne!(isolation.0.contention.contended_until.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_cpu_is_left_free_if_there_are_several() {
        let set = |which: &[usize]| {
            let mut set = CpuSet::new();
            which.iter().for_each(|at| set.set(*at));
            set
        };
        assert_eq!(without_last_cpu(&set(&[2, 3, 70])), set(&[2, 3]));
        assert_eq!(without_last_cpu(&set(&[5])), set(&[5]));
    }

    #[tokio::test]
    async fn panic_on_low_priority_thread_is_propagated() {
        let isolation = test_isolation();
        let (connection, _extra, _other) = (
            isolation.connection(),
            extra_connections(&isolation),
            other_caller(&isolation).await,
        );
        connection.set_caller("heavy");
        let work = connection.run(async {
            spin_until(on_low_priority_thread).await;
            panic!("panic on the low-priority thread");
        });
        let error = tokio::spawn(work).await.unwrap_err().into_panic();
        assert_eq!(error.downcast_ref::<&str>(), Some(&"panic on the low-priority thread"));
    }
}
