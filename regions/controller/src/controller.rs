//! The controller loop: runs a [`Reconciler`] with a work queue, one run per key at a time, bounded concurrency,
//! jittered backoff and periodic resync.
//!
//! There is one task per controller and scope. Runs are futures inside that task, so they end with it. At shutdown,
//! steps in flight are allowed to finish. After losing the lease there is no need to wait, because the store rejects
//! late writes.
//!
//! A panic fails only the key that caused it. Stopping the server would not help, because the next holder of the lease
//! reads the same object.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use hanse_api::Timestamp;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_base::work_queue::HOT_LOOP_THRESHOLD;
use hanse_state::objects::Conflict;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::cache::SharedCache;
use crate::erased::{AffectedKeys, ErasedChanges, ErasedReconciler, ErasedStep, erase};
use crate::error::{StepError, chain};
use crate::fair_queue::{FairQueue, QueueKey};
use crate::reconciler::{Plan, PlannedStep, Reconciler, StepCtx, StepOutcome};

/// Consecutive failures after which the failure is reported in a condition. The key is still retried, with the maximum
/// backoff.
pub const GIVE_UP_AFTER: u32 = 8;
/// Minimum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Maximum backoff after a failure.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Total backoff after which a key whose runs keep making changes is reported as not converging. A procedure with many
/// steps, such as a rotation of keys, is slowed down like a hot loop too, but ends long before.
const NOT_CONVERGING_AFTER: Duration = Duration::from_secs(60);
/// Time that a run waits for its own commit to appear in the cache.
///
/// A longer delay means that the watch is broken. Plans made from the stale cache then fail their preconditions and are
/// retried.
const CACHE_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that steps in flight get to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for a leader while draining.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Delay of a plan for each hundred objects that it visits. It keeps such plans below about 1 % of a core.
const SCAN_DELAY: Duration = Duration::from_millis(20);
/// Interval at which a busy controller counts the keys that are due.
const BACKLOG_COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of pending changes that are received after each run.
const CHANGES_PER_RUN: usize = 64;

/// Reason why a controller stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// It was cancelled.
    Cancelled,
    /// Another server has taken over the lease.
    Fenced,
}

/// Queue and progress counters of a controller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerStats {
    /// Number of keys that are due now.
    pub due: usize,
    /// Number of keys scheduled for later.
    pub waiting: usize,
    /// Number of keys being reconciled.
    pub running: usize,
    /// Number of keys whose last run failed.
    pub failing: usize,
    /// Total number of plans made.
    pub plans: u64,
    /// Total number of plans whose steps were executed.
    pub steps: u64,
    /// Total number of failed runs, without conflicts.
    pub errors: u64,
    /// Total number of warnings that a key is not converging.
    pub not_converging: u64,
    /// Message of the most recent failure.
    pub last_error: Option<String>,
}

/// Counters that a controller writes and other tasks read.
pub type SharedStats = Arc<Mutex<ControllerStats>>;

enum RunOutcome {
    Converged(Option<Timestamp>),
    Stepped,
    Failed(StepError),
    /// Background work outside the queue. It does not affect the key's schedule.
    Background,
}

type Run<K> = BoxFuture<'static, (K, RunOutcome)>;

/// The delays of a key since it last converged.
struct Delays {
    backoff: Backoff,
    /// Sum of those that followed runs with changes.
    after_changes: Duration,
}

impl Default for Delays {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            after_changes: Duration::ZERO,
        }
    }
}

/// Controller that runs one reconciler, whose keys are of type `K`.
pub struct Controller<K> {
    reconciler: Arc<dyn ErasedReconciler<K>>,
    name: &'static str,
    resync_interval: Duration,
    max_hot_loop_delay: Duration,
    ctx: StepCtx,
    stats: SharedStats,
    queue: FairQueue<K>,
    delays: BTreeMap<K, Delays>,
    resync_at: Duration,
    count_due_at: Duration,
}

impl<K: QueueKey + Display + Send + Sync + 'static> Controller<K> {
    /// Creates a controller that plans from `cache`. All writes use the fence in `ctx`.
    pub fn new<R: Reconciler<Key = K>>(
        reconciler: R,
        cache: Arc<SharedCache<R::Cache>>,
        ctx: StepCtx,
        stats: SharedStats,
    ) -> Self {
        Self {
            reconciler: erase(reconciler, cache),
            name: R::NAME,
            resync_interval: R::RESYNC_INTERVAL,
            max_hot_loop_delay: R::MAX_HOT_LOOP_DELAY,
            ctx,
            stats,
            queue: FairQueue::new(R::CONCURRENCY),
            delays: BTreeMap::new(),
            resync_at: Duration::ZERO,
            count_due_at: Duration::ZERO,
        }
    }

    /// Runs until `cancel` is cancelled or the lease is lost.
    pub async fn run(mut self, cancel: CancellationToken) -> ExitReason {
        let reconciler = Arc::clone(&self.reconciler);
        let mut changes = Arc::clone(&reconciler).subscribe();
        let mut runs: FuturesUnordered<Run<K>> = FuturesUnordered::new();

        loop {
            let is_ready = reconciler.cache().is_ready();
            if is_ready {
                self.start_due(&mut runs);
            }
            self.publish();
            let wait = self.time_until_next_wake();
            tokio::select! {
                biased;
                () = cancel.cancelled() => {
                    self.drain(runs).await;
                    return ExitReason::Cancelled;
                }
                Some((key, outcome)) = runs.next(), if !runs.is_empty() => {
                    if self.finish(&key, outcome, &mut runs) == Some(ExitReason::Fenced) {
                        return ExitReason::Fenced;
                    }
                    // A plan without steps never waits, so a resync would keep this thread from Raft and requests.
                    tokio::task::coop::consume_budget().await;
                    self.receive_pending(changes.as_mut());
                }
                change = changes.recv() => self.receive(change),
                () = self.ctx.clock.sleep(wait), if is_ready => {}
                () = reconciler.cache().ready(), if !is_ready => {}
            }
        }
    }

    fn start_due(&mut self, runs: &mut FuturesUnordered<Run<K>>) {
        let now = self.ctx.clock.mono();
        if now >= self.resync_at {
            let reconciler = Arc::clone(&self.reconciler);
            self.wake(Box::new(move || reconciler.keys()));
            // Add jitter so that controllers on different servers do not resync at the same time.
            self.resync_at = now + self.resync_interval.mul_f64(0.8 + 0.4 * self.ctx.rng.unit());
        }
        while let Some(key) = self.queue.take(now) {
            let reconciler = Arc::clone(&self.reconciler);
            let ctx = self.ctx.clone();
            runs.push(Box::pin(async move {
                let hundreds = reconciler.scanned_objects(&key) / 100;
                if hundreds > 0 {
                    ctx.clock
                        .sleep(SCAN_DELAY * u32::try_from(hundreds).unwrap_or(u32::MAX))
                        .await;
                }
                let now = ctx.clock.wall();
                let plan = || reconciler.plan(&ctx, &key, now);
                let outcome = execute(reconciler.as_ref(), &ctx, &key, plan).await;
                (key, outcome)
            }));
        }
    }

    /// Receives the changes that have arrived. While one project has a backlog, some run has always just finished, so
    /// the keys of other projects would not even be queued.
    fn receive_pending(&mut self, changes: &mut dyn ErasedChanges<K>) {
        for _ in 0..CHANGES_PER_RUN {
            let Some(change) = changes.recv().now_or_never() else {
                return;
            };
            self.receive(change);
        }
    }

    fn receive(&mut self, change: Option<AffectedKeys<K>>) {
        match change {
            Some(affected_keys) => self.wake(affected_keys),
            None => self.resync_at = Duration::ZERO,
        }
    }

    fn wake(&mut self, select: AffectedKeys<K>) {
        let Ok(keys) = catch_unwind(AssertUnwindSafe(select)) else {
            tracing::error!(controller = self.name, "panicked while selecting the keys to reconcile");
            self.stats.lock().errors += 1;
            return;
        };
        let now = self.ctx.clock.mono();
        for key in keys {
            self.queue.wake(key, now);
        }
    }

    fn time_until_next_wake(&self) -> Duration {
        let now = self.ctx.clock.mono();
        let next = self
            .queue
            .next_due()
            .map_or(self.resync_at, |due| due.min(self.resync_at));
        next.saturating_sub(now)
    }

    fn finish(&mut self, key: &K, outcome: RunOutcome, runs: &mut FuturesUnordered<Run<K>>) -> Option<ExitReason> {
        let now = self.ctx.clock.mono();
        self.stats.lock().plans += 1;
        match outcome {
            RunOutcome::Converged(wake_at) => {
                self.delays.remove(key);
                let next = wake_at.map(|at| now + at.since(self.ctx.clock.wall()));
                self.queue.finish_unchanged(key, next, now);
            }
            RunOutcome::Stepped => {
                self.stats.lock().steps += 1;
                let next = now + self.delay_after_change(key);
                self.queue.finish_changed(key, next, now);
            }
            RunOutcome::Failed(StepError::Fenced(scope)) => {
                tracing::warn!(controller = self.name, %scope, "another server holds the lease; stopping the controller");
                return Some(ExitReason::Fenced);
            }
            RunOutcome::Failed(error) => self.fail(key, error, now, runs),
            RunOutcome::Background => {}
        }
        None
    }

    fn fail(&mut self, key: &K, error: StepError, now: Duration, runs: &mut FuturesUnordered<Run<K>>) {
        let delays = self.delays.entry(key.clone()).or_default();
        let next = now + delays.backoff.next(self.ctx.rng.as_ref());
        self.queue.finish_failed(key, next, now);
        let failures = self.queue.failures(key);

        let is_conflict = error.is_conflict();
        let is_permanent = !error.retryable();
        let text = chain(error);
        if is_conflict {
            tracing::debug!(controller = self.name, %key, failures, error = text, "plan conflicted with a concurrent change");
        } else {
            self.stats.lock().errors += 1;
            tracing::warn!(controller = self.name, %key, failures, error = text, "step failed");
        }
        self.stats.lock().last_error = Some(format!("{key}: {text}"));

        // A permanent failure may follow a conflict, and its first report may fail.
        if failures == GIVE_UP_AFTER || (is_permanent && failures == 1) {
            tracing::error!(controller = self.name, %key, error = text, "giving up; retrying with backoff");
            runs.push(self.give_up(key.clone(), text));
        }
    }

    /// Reports on the object that the controller gave up. This runs outside the queue, while the key waits for its next
    /// retry.
    fn give_up(&self, key: K, failure: String) -> Run<K> {
        let reconciler = Arc::clone(&self.reconciler);
        let ctx = self.ctx.clone();
        Box::pin(async move {
            let now = ctx.clock.wall();
            let plan = || reconciler.on_give_up(&ctx, &key, now, &failure);
            let outcome = match execute(reconciler.as_ref(), &ctx, &key, plan).await {
                RunOutcome::Failed(fenced @ StepError::Fenced(_)) => RunOutcome::Failed(fenced),
                RunOutcome::Failed(error) => {
                    tracing::warn!(controller = reconciler.name(), %key, %error, "cannot write the failure condition");
                    RunOutcome::Background
                }
                RunOutcome::Converged(_) | RunOutcome::Stepped | RunOutcome::Background => RunOutcome::Background,
            };
            (key, outcome)
        })
    }

    /// Returns the delay of a key whose run has just made changes, and warns if it seems to be in an endless loop.
    fn delay_after_change(&mut self, key: &K) -> Duration {
        if self.queue.consecutive_changes(key) + 1 < HOT_LOOP_THRESHOLD {
            return Duration::ZERO;
        }

        let delays = self.delays.entry(key.clone()).or_default();
        let delay = delays.backoff.next(self.ctx.rng.as_ref()).min(self.max_hot_loop_delay);
        delays.after_changes += delay;

        if delays.after_changes >= NOT_CONVERGING_AFTER {
            self.stats.lock().not_converging += 1;
            tracing::warn!(controller = self.name, %key, "reconciliation is not converging; backing off");
        }
        delay
    }

    fn publish(&mut self) {
        let now = self.ctx.clock.mono();
        let mut stats = self.stats.lock();
        // Counting a long backlog after every plan would take quadratic time. An idle controller has no backlog.
        if self.queue.running() == 0 || now >= self.count_due_at {
            stats.due = self.queue.due(now);
            if now >= self.resync_at {
                stats.due += 1;
            }
            self.count_due_at = now + BACKLOG_COUNT_INTERVAL;
        }

        stats.waiting = self.queue.waiting();
        stats.running = self.queue.running();
        stats.failing = self.queue.failing();
    }

    /// Waits for the steps in flight to finish.
    ///
    /// Stops waiting if the management group has no leader, because they then cannot commit. This happens on the last
    /// servers when a whole installation shuts down.
    async fn drain(&self, runs: FuturesUnordered<Run<K>>) {
        let clock = self.ctx.clock.as_ref();
        let leaderless = async {
            while self.ctx.objects.store().has_leader() {
                clock.sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        let drained = tokio::select! {
            biased;
            drained = timeout(clock, DRAIN_TIMEOUT, runs.collect::<Vec<_>>()) => drained.is_ok(),
            () = leaderless => false,
        };
        if !drained {
            tracing::warn!(controller = self.name, "abandoned steps that did not finish in time");
        }
    }
}

/// Makes a plan and executes it. A panic in either is a failure.
async fn execute<'a, K: Display>(
    reconciler: &dyn ErasedReconciler<K>,
    ctx: &StepCtx,
    key: &K,
    plan: impl FnOnce() -> Plan<ErasedStep<'a>>,
) -> RunOutcome {
    let run = async { execute_steps(reconciler, ctx, key, plan()).await };
    let outcome = AssertUnwindSafe(run).catch_unwind().await;
    outcome.unwrap_or(RunOutcome::Failed(StepError::Panicked))
}

async fn execute_steps<K: Display>(
    reconciler: &dyn ErasedReconciler<K>,
    ctx: &StepCtx,
    key: &K,
    plan: Plan<ErasedStep<'_>>,
) -> RunOutcome {
    let controller = reconciler.name();
    let mut outcome = RunOutcome::Converged(plan.requeue_at);
    for PlannedStep { reason, step } in plan.steps {
        let commit = match step.0.await {
            Ok(StepOutcome::Converged) => continue,
            Ok(StepOutcome::Done) => None,
            Ok(StepOutcome::Committed(commit)) => Some(commit),
            Err(error) => return RunOutcome::Failed(error),
        };
        tracing::info!(controller, scope = %ctx.fence.scope, %key, reason, "step");
        outcome = RunOutcome::Stepped;

        if let Some(commit) = commit {
            let synced = reconciler.cache().synced(&commit);
            if timeout(ctx.clock.as_ref(), CACHE_SYNC_TIMEOUT, synced).await.is_err() {
                tracing::warn!(controller, %key, revision = commit.revision, "the cache is lagging behind a commit");
            }
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::{Cache, Handlers};
    use crate::object_ref::ObjectRef;
    use crate::reconciler::Fence;
    use crate::scope::Scope;
    use async_trait::async_trait;
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::clock::{Clock, SystemClock};
    use hanse_base::rng::SeededRng;
    use hanse_base::supervisor::Supervisor;
    use hanse_crypto::seal::Sealer;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::objects::Objects;
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps};

    /// More than the steps of two rotations of a sleeping tenant cluster's credentials.
    const LONG_STEPS: usize = 30;

    /// Test cache without contents. Its changes are the affected keys.
    #[derive(Default)]
    struct Keys;

    impl Cache for Keys {
        type Change = String;

        fn handlers(&self) -> Handlers<Self> {
            Handlers::default()
        }
    }

    #[derive(Default)]
    struct Log {
        steps: Vec<(Duration, String)>,
        in_flight: usize,
        max_in_flight: usize,
        done: std::collections::BTreeSet<String>,
        gave_up: Vec<String>,
    }

    /// Returns the key that is written as `name` or `namespace/name`.
    fn parse(key: &str) -> ObjectRef {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        ObjectRef::new(namespace, name)
    }

    /// Test reconciler. Keys that start with `bad` always fail, `check` always has a step that finds
    /// nothing to do, `busy` never converges, `long` converges after [`LONG_STEPS`] steps, and the others after one.
    struct Scripted {
        keys: Vec<String>,
        log: Arc<Mutex<Log>>,
    }

    #[async_trait]
    impl Reconciler for Scripted {
        type Cache = Keys;
        type Key = ObjectRef;
        type Step = String;
        const NAME: &'static str = "scripted";
        const CONCURRENCY: usize = 3;
        const MAX_HOT_LOOP_DELAY: Duration = Duration::from_millis(200);

        fn affected_keys(&self, _cache: &Keys, change: &String) -> Vec<ObjectRef> {
            assert_ne!(change, "panic in change");
            vec![parse(change)]
        }

        fn keys(&self, _cache: &Keys) -> Vec<ObjectRef> {
            self.keys.iter().map(|key| parse(key)).collect()
        }

        fn scanned_objects(&self, _cache: &Keys, key: &ObjectRef) -> usize {
            usize::from(key.name == "scan") * 5000
        }

        fn plan(&self, _cache: &Keys, key: &ObjectRef, _now: Timestamp) -> Plan<String> {
            let key = key.to_string();
            assert_ne!(key, "panic in plan");
            let done = self.log.lock().done.contains(&key);
            if done {
                Plan::converged()
            } else {
                Plan::one("to do", key)
            }
        }

        async fn step(&self, ctx: &StepCtx, step: &String) -> Result<StepOutcome, StepError> {
            {
                let mut log = self.log.lock();
                log.steps.push((ctx.clock.mono(), step.clone()));
                log.in_flight += 1;
                log.max_in_flight = log.max_in_flight.max(log.in_flight);
            }
            ctx.clock.sleep(Duration::from_millis(10)).await;
            let mut log = self.log.lock();
            log.in_flight -= 1;
            match step.as_str() {
                "panic in step" => panic!("{step}"),
                "check" => return Ok(StepOutcome::Converged),
                "busy" => return Ok(StepOutcome::Done),
                "long" if log.steps.len() < LONG_STEPS => return Ok(StepOutcome::Done),
                "fenced" => return Err(StepError::Fenced(ctx.fence.scope.clone())),
                bad if bad.starts_with("bad") => return Err(StepError::Timeout("trying")),
                _ => {}
            }
            log.done.insert(step.clone());
            Ok(StepOutcome::Done)
        }

        fn on_give_up(&self, _cache: &Keys, key: &ObjectRef, _now: Timestamp, _failure: &str) -> Plan<String> {
            self.log.lock().gave_up.push(key.to_string());
            Plan::converged()
        }
    }

    struct Harness {
        clock: ManualClock,
        log: Arc<Mutex<Log>>,
        cache: Arc<SharedCache<Keys>>,
        stats: SharedStats,
        cancel: CancellationToken,
    }

    fn start(keys: &[&str]) -> (Harness, impl Future<Output = ExitReason> + use<>) {
        let clock = ManualClock::new(Timestamp::from_millis(1_700_000_000_000));
        let log = Arc::new(Mutex::new(Log::default()));
        let rng = Arc::new(SeededRng::new(9));
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: rng.clone(),
            supervisor: Supervisor::default(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap());
        let ctx = StepCtx {
            tenants: hanse_state::LocalKeySpaces::shared(Arc::clone(objects.store())),
            objects,
            sealer: Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap(),
            fence: Fence {
                scope: Scope::Fleet,
                token: 1,
            },
            clock: Arc::new(clock.clone()),
            rng,
        };

        let cache = Arc::new(SharedCache::new(Keys));
        cache.set_live(true);

        let stats = SharedStats::default();
        let keys = keys.iter().map(|k| (*k).to_owned()).collect();
        let reconciler = Scripted {
            keys,
            log: Arc::clone(&log),
        };
        let controller = Controller::new(reconciler, Arc::clone(&cache), ctx, Arc::clone(&stats));

        let cancel = CancellationToken::new();
        let run = controller.run(cancel.clone());
        let harness = Harness {
            clock,
            log,
            cache,
            stats,
            cancel,
        };
        (harness, run)
    }

    impl Harness {
        /// Runs the controller to completion while advancing the clock in small steps.
        async fn drive(&self, run: impl Future<Output = ExitReason>) -> ExitReason {
            tokio::pin!(run);
            loop {
                tokio::select! {
                    biased;
                    exit = &mut run => return exit,
                    () = tokio::task::yield_now() => self.clock.advance(Duration::from_millis(5)),
                }
            }
        }

        /// Waits until `condition` is true.
        async fn until(&self, condition: impl Fn(&Log) -> bool) {
            for _ in 0..200_000 {
                if condition(&self.log.lock()) {
                    return;
                }
                tokio::task::yield_now().await;
            }
            panic!("timed out waiting for the condition; {:?}", self.stats.lock());
        }
    }

    #[tokio::test]
    async fn resync_of_many_converged_keys_lets_other_tasks_run() {
        let keys = Vec::from_iter((0..1000).map(|n| format!("key-{n}")));
        let (harness, run) = start(&Vec::from_iter(keys.iter().map(String::as_str)));
        harness.log.lock().done.extend(keys.iter().cloned());
        assert_eq!(run.now_or_never(), None);
        assert!((1..1000).contains(&harness.stats.lock().plans));
    }

    #[tokio::test]
    async fn slow_keys_of_one_project_do_not_delay_another() {
        let keys = Vec::from_iter((0..100).map(|n| format!("p-a/{n}")));
        let (harness, run) = start(&Vec::from_iter(keys.iter().map(String::as_str)));
        tokio::pin!(run);
        assert_eq!(run.as_mut().now_or_never(), None);

        // The clock stands still, so no step ends.
        harness.cache.update(|_| vec!["p-b/x".into()]);
        tokio::select! {
            exit = run => panic!("{exit:?}"),
            () = harness.until(|log| log.steps.iter().any(|(_, step)| step == "p-b/x")) => {}
        }
    }

    #[tokio::test]
    async fn many_quick_keys_of_one_project_do_not_delay_another() {
        let keys = Vec::from_iter((0..5000).map(|n| format!("p-a/{n}")));
        let (harness, run) = start(&Vec::from_iter(keys.iter().map(String::as_str)));
        harness.log.lock().done.extend(keys.iter().cloned());
        tokio::pin!(run);
        assert_eq!(run.as_mut().now_or_never(), None);

        harness.cache.update(|_| vec!["p-b/x".into()]);
        tokio::select! {
            exit = run => panic!("{exit:?}"),
            () = harness.until(|log| !log.steps.is_empty()) => {}
        }
        assert!(harness.stats.lock().plans < 1000);
    }

    #[tokio::test]
    async fn plan_that_visits_the_fleet_waits_without_delaying_others() {
        let (harness, run) = start(&["scan", "small"]);
        let watch = async {
            harness.until(|log| log.done.len() == 2).await;
            harness.cancel.cancel();
        };
        tokio::join!(harness.drive(run), watch);
        let steps = &harness.log.lock().steps;
        assert!(steps[1].1 == "scan" && steps[1].0 >= steps[0].0 + Duration::from_millis(900));
    }

    #[tokio::test]
    async fn every_key_runs_once_with_bounded_concurrency() {
        let (harness, run) = start(&["a", "b", "c", "d", "e", "f", "g"]);
        let watch = async {
            harness.until(|log| log.done.len() == 7).await;
            harness.cancel.cancel();
        };
        let (exit, ()) = tokio::join!(harness.drive(run), watch);
        assert_eq!(exit, ExitReason::Cancelled);
        let log = harness.log.lock();
        assert_eq!((log.steps.len(), log.max_in_flight), (7, 3));
    }

    #[tokio::test]
    async fn step_that_converges_is_not_repeated_before_the_resync() {
        let (harness, run) = start(&["check"]);
        let watch = async {
            let minute = Duration::from_secs(60);
            harness.until(|_| harness.clock.mono() > minute).await;
            harness.cancel.cancel();
        };
        let (_, ()) = tokio::join!(harness.drive(run), watch);
        assert_eq!(harness.log.lock().steps.len(), 1);
    }

    #[tokio::test]
    async fn failing_key_backs_off_is_reported_once_and_keeps_retrying() {
        let (harness, run) = start(&["bad"]);
        let watch = async {
            harness.until(|log| log.steps.len() >= 12).await;
            harness.cancel.cancel();
        };
        let (_, ()) = tokio::join!(harness.drive(run), watch);
        let log = harness.log.lock();
        assert_eq!(log.gave_up, ["bad"]);
        let first = log.steps[1].0 - log.steps[0].0;
        let last = log.steps[11].0 - log.steps[10].0;
        assert!(
            first < Duration::from_millis(300) && last > Duration::from_secs(2),
            "{first:?} {last:?}"
        );
        assert!(
            harness
                .stats
                .lock()
                .last_error
                .as_ref()
                .unwrap()
                .contains("bad: timed out")
        );
    }

    #[tokio::test]
    async fn key_that_keeps_changing_waits_no_longer_than_its_reconciler_allows() {
        let (harness, run) = start(&["busy"]);
        let watch = async {
            harness.until(|log| log.steps.len() >= 20).await;
            harness.cancel.cancel();
        };
        let (_, ()) = tokio::join!(harness.drive(run), watch);
        assert!((1..5).contains(&harness.clock.mono().as_secs()));
    }

    #[tokio::test]
    async fn procedure_with_many_steps_is_not_reported_as_not_converging() {
        let (harness, run) = start(&["long"]);
        let watch = async {
            harness.until(|log| log.done.contains("long")).await;
            harness.cancel.cancel();
        };
        tokio::join!(harness.drive(run), watch);

        assert_eq!(harness.log.lock().steps.len(), LONG_STEPS);
        assert_eq!(harness.stats.lock().not_converging, 0);
    }

    #[tokio::test]
    async fn key_that_never_stops_changing_is_reported_as_not_converging() {
        let (harness, run) = start(&["busy"]);
        let watch = async {
            harness.until(|_| harness.stats.lock().not_converging > 0).await;
            harness.cancel.cancel();
        };
        tokio::join!(harness.drive(run), watch);

        assert!(harness.clock.mono() > NOT_CONVERGING_AFTER / 2);
    }

    #[tokio::test]
    async fn panic_fails_only_its_key() {
        let (harness, run) = start(&["panic in plan", "panic in step"]);
        let watch = async {
            harness.until(|log| log.gave_up.len() == 2).await;
            harness.cache.update(|_| vec!["panic in change".into(), "a".into()]);
            harness.until(|log| log.done.contains("a")).await;
            harness.cancel.cancel();
        };
        let (exit, ()) = tokio::join!(harness.drive(run), watch);
        assert_eq!(exit, ExitReason::Cancelled);
    }

    #[tokio::test]
    async fn changes_wake_their_key_and_lost_lease_stops_the_controller() {
        let (harness, run) = start(&[]);
        let watch = async {
            // Publish the change only after the controller has subscribed.
            harness
                .until(|_| harness.stats.lock().waiting == 0 && harness.cache.is_in_use())
                .await;
            harness.cache.update(|_| vec!["a".into()]);
            harness.until(|log| log.done.contains("a")).await;
            harness.cache.update(|_| vec!["fenced".into()]);
        };
        let (exit, ()) = tokio::join!(harness.drive(run), watch);
        assert_eq!(exit, ExitReason::Fenced);
    }
}
