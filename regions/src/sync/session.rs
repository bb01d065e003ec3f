//! The loop of the sync: watches both registries, runs a job for each unit that changes, and writes the heartbeat.
//!
//! It is not a `Reconciler`, because it plans from two stores, and must start anew after a commit with unknown outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use hanse_api::fleet::RegistryHeartbeat;
use hanse_api::fleet::delegation::{CUT_OFF_AFTER, HEARTBEAT_INTERVAL, RegistryHeartbeatSpec};
use hanse_api::kinds::REGISTRY_HEARTBEATS;
use hanse_base::clock::{Clock, timeout};
use hanse_controller::FairQueue;
use hanse_controller::{Manager, Regional, SharedCache, StepCtx, key_of};
use hanse_nodes::Inspector;
use hanse_state::keys::{REGISTRY_PREFIX, object_key, prefix_end};
use hanse_state::objects::{Conflict, ObjectError, Op, Page};
use hanse_state::pb::event::EventType;
use hanse_state::watch::Watch;
use hanse_state::{Access, WatchItem, WatchRequest};
use hanse_telemetry::metrics::{self, IntCounter, Registry};
use tokio::sync::watch;

use super::copy::{self, Settled};
use super::delegation::Delegations;
use super::job;
use super::kinds::KINDS;
use super::link::{HasCalls, Link, PAGE_SIZE, SyncError};
use super::registries::{self, RegistryRecords};
use super::side::Side;
use super::view::{Unit, View};
use crate::cache::ManagementCache;

/// Number of tenant clusters that are copied at once.
const CONCURRENCY: usize = 64;
/// Delay between attempts to reach the management group. It does not grow, so that a healed region catches up at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Delay of a unit for each of its earlier consecutive failures.
const UNIT_BACKOFF: Duration = Duration::from_millis(10);
const MAX_UNIT_BACKOFF: Duration = Duration::from_secs(2);
/// Number of consecutive conflicts after which a unit no longer delays the heartbeat.
const MAX_CONFLICTS: u32 = 16;

/// The units with changes to copy. Each has the round of its oldest change, and each heartbeat begins a round.
#[derive(Default)]
struct Backlog {
    /// It is 0 until both registries are listed.
    round: u64,
    waiting: BTreeMap<Unit, u64>,
    running: BTreeMap<Unit, u64>,
    /// The units whose last run failed. A heartbeat may not have waited for them.
    failing: BTreeSet<Unit>,
}

impl Backlog {
    fn add(&mut self, units: &[Unit]) {
        self.round = self.round.max(1);
        for unit in units {
            self.waiting.entry(unit.clone()).or_insert(self.round);
        }
    }

    fn start(&mut self, unit: &Unit) {
        if let Some((unit, round)) = self.waiting.remove_entry(unit) {
            self.running.insert(unit, round);
        }
    }

    fn finish(&mut self, unit: &Unit, outcome: RunOutcome) {
        if let Some((unit, round)) = self.running.remove_entry(unit)
            && outcome == RunOutcome::Conflicted
        {
            self.waiting.insert(unit, round);
        }

        if outcome == RunOutcome::Succeeded {
            self.failing.remove(unit);
        } else {
            self.failing.insert(unit.clone());
        }
    }

    /// Returns the units that have changes from before the current round.
    fn overdue(&self) -> impl Iterator<Item = &Unit> {
        let units = self.waiting.iter().chain(&self.running);
        units.filter(|(_, round)| **round != self.round).map(|(unit, _)| unit)
    }

    fn is_caught_up(&self) -> bool {
        self.overdue().next().is_none()
    }

    fn is_caught_up_except_tenants(&self) -> bool {
        self.overdue().all(|unit| matches!(unit, Unit::Tenant(_)))
    }
}

/// How the run of a unit has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RunOutcome {
    Succeeded,
    /// Another writer came first. The heartbeat waits for the next attempt.
    Conflicted,
    /// The unit is retried as well, but the heartbeat does not wait for that.
    Failed,
}

/// The units that wait for a run. Tenant clusters wait for the shared objects, so they must not take all slots.
struct Queues {
    tenants: FairQueue<Unit>,
    others: FairQueue<Unit>,
}

impl Queues {
    fn new() -> Self {
        Self {
            tenants: FairQueue::new(CONCURRENCY),
            others: FairQueue::new(KINDS.len()),
        }
    }

    fn of(&mut self, unit: &Unit) -> &mut FairQueue<Unit> {
        match unit {
            Unit::Tenant(_) => &mut self.tenants,
            Unit::Shared | Unit::Kind(_) => &mut self.others,
        }
    }

    fn take(&mut self, now: Duration) -> Option<Unit> {
        self.others.take(now).or_else(|| self.tenants.take(now))
    }

    fn next_due(&self) -> Option<Duration> {
        self.others.next_due().into_iter().chain(self.tenants.next_due()).min()
    }
}

/// Waits for the changes of earlier rounds. Returns false if those of a tenant cluster take longer than `limit`.
/// A tenant can slow down the inspection of its workloads, and that must not make its region count as cut off.
async fn catch_up(progress: &mut watch::Receiver<Backlog>, clock: &dyn Clock, limit: Duration) -> bool {
    progress.wait_for(Backlog::is_caught_up_except_tenants).await.ok();

    let tenants = async { progress.wait_for(Backlog::is_caught_up).await.is_ok() };
    timeout(clock, limit, tenants).await.is_ok()
}

/// Registers the sync in a regional registry, or the controllers that delegate in that of the management group.
pub(crate) fn register(
    manager: &mut Manager,
    cache: &Arc<SharedCache<ManagementCache>>,
    registry: &Registry,
    has_calls: HasCalls,
    inspector: Inspector,
) {
    let help = "Failed attempts to copy objects between a regional registry and the management group.";
    let errors = metrics::register(registry, metrics::counter("hanse_registry_sync_errors_total", help));

    let regional = manager.registry().cloned();
    let cache = Arc::clone(cache);
    if regional.is_none() {
        cache.export_gauges(registry, "cut_off", registries::gauges);
    }

    manager.on_fleet_lease(move |tenure| {
        let Some(regional) = regional.clone() else {
            let started = tenure.ctx.clock.wall();
            tenure.run(&cache, RegistryRecords { started });
            tenure.run(&cache, Delegations);
            return;
        };

        let ctx = tenure.ctx.clone();
        let cancel = tenure.cancel.clone();
        let has_calls = Arc::clone(&has_calls);
        let inspector = inspector.clone();
        let errors = errors.clone();
        tenure.spawn("sync", async move {
            let sync = Box::pin(run(&ctx, &regional, has_calls, &inspector, &errors));
            cancel.run_until_cancelled(sync).await;
        });
    });
}

/// Runs one session after another. Each opens a new link, and builds a new view.
async fn run(ctx: &StepCtx, regional: &Regional, has_calls: HasCalls, inspector: &Inspector, errors: &IntCounter) {
    let group = regional.group;
    let mut last_error = String::new();

    loop {
        let session = async {
            let link = Link::open(ctx, regional, Arc::clone(&has_calls), inspector).await?;
            tracing::info!(
                group,
                generation = link.record.spec.generation,
                is_new = link.is_new(),
                "the sync starts"
            );
            last_error.clear();

            let backlog = watch::Sender::new(Backlog::default());
            tokio::select! {
                result = follow(&link, &backlog, errors) => result,
                result = announce(&link, &backlog) => result,
            }
        };

        let result: Result<(), SyncError> = Box::pin(session).await;
        if let Err(error) = result {
            errors.inc();

            let message = error.to_string();
            if message != last_error {
                tracing::info!(group, %error, "the sync with the management group is interrupted; retrying");
                last_error = message;
            }
            ctx.clock.sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Records that a new registry is filled, or else writes heartbeats. A complete one follows all earlier changes.
async fn announce(link: &Link<'_>, backlog: &watch::Sender<Backlog>) -> Result<(), SyncError> {
    let record = &link.record;
    let clock = &link.ctx.clock;

    let mut progress = backlog.subscribe();
    // The sender outlives these waits, so they cannot fail.
    progress.wait_for(|backlog| backlog.round > 0).await.ok();

    let heartbeats = link.stores.management.api::<RegistryHeartbeat>().local();
    // The first round copies what has changed during a partition.
    let mut limit = CUT_OFF_AFTER;
    loop {
        let synced_at = clock.wall();
        backlog.send_modify(|backlog| backlog.round += 1);

        if link.is_new() {
            progress.wait_for(Backlog::is_caught_up).await.ok();
            link.commit(Side::Region, vec![Op::put(key_of(record), record, None)?])
                .await?;
            return Ok(());
        }

        let is_complete = catch_up(&mut progress, &**clock, limit).await;
        limit = HEARTBEAT_INTERVAL;

        let spec = RegistryHeartbeatSpec {
            region: record.spec.region.clone(),
            synced_at,
            incomplete: !is_complete || !backlog.borrow().failing.is_empty(),
        };
        let heartbeat = RegistryHeartbeat::new(&REGISTRY_HEARTBEATS, "", record.name(), spec);
        let replacement = heartbeats.replacement(record.name(), &heartbeat).await?;
        link.write(Side::Management, vec![replacement]).await?;

        clock.sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Adds one registry to `view` and its units to `units`, and returns the watch that continues from there.
async fn load(link: &Link<'_>, side: Side, view: &mut View, units: &mut BTreeSet<Unit>) -> Result<Watch, ObjectError> {
    let objects = &link.stores[side];
    let revision = link.bounded(objects.revision()).await?;

    for kind in KINDS {
        let kind = kind.name;
        let mut next = Some(Page {
            limit: PAGE_SIZE,
            revision,
            local: true,
            after: None,
        });
        while let Some(page) = next {
            let list = link.bounded(objects.list(&kind, None, page.clone())).await?;
            next = list.next_page(page);
            for item in list.items {
                let key = object_key(&kind, &item.namespace, &item.name);
                units.extend(view.apply(side, key.as_bytes(), Some(&item.value[..]), item.revision));
            }
        }
    }
    link.applied.send_modify(|applied| applied[side] = revision);

    let request = WatchRequest {
        key: REGISTRY_PREFIX.into(),
        range_end: prefix_end(REGISTRY_PREFIX.as_bytes()).into(),
        start_revision: revision + 1,
        progress_notify: true,
        ..WatchRequest::default()
    };
    Ok(objects.store().watch(&Access::registry(), request).await?)
}

/// Applies an item of a watch, and returns the units that it affects.
fn observe(link: &Link<'_>, view: &mut View, side: Side, item: Option<WatchItem>) -> Result<Vec<Unit>, SyncError> {
    let (revision, events) = match item {
        Some(WatchItem::Events { revision, events }) => (revision, events),
        Some(WatchItem::Progress { revision }) => (revision, Vec::new()),
        _ => return Err(SyncError::Restart("a watch has ended")),
    };

    let mut units = Vec::new();
    for event in events {
        let is_put = event.r#type == i32::from(EventType::Put);
        let row = event.kv.unwrap_or_default();
        units.extend(view.apply(side, &row.key, is_put.then_some(&row.value[..]), revision));
    }

    link.applied
        .send_modify(|applied| applied[side] = revision.max(applied[side]));
    Ok(units)
}

/// Keeps the view current, and runs a job for each unit that changes. It returns only if the link must end.
async fn follow(link: &Link<'_>, backlog: &watch::Sender<Backlog>, errors: &IntCounter) -> Result<(), SyncError> {
    let spec = &link.record.spec;
    let mut view = View::new(spec.group, spec.generation);
    let mut listed = BTreeSet::from([Unit::Shared]);
    let mut region = load(link, Side::Region, &mut view, &mut listed).await?;
    let mut management = load(link, Side::Management, &mut view, &mut listed).await?;

    let clock = &link.ctx.clock;
    let mut changed = Vec::from_iter(listed);
    let mut queues = Queues::new();
    let mut runs = FuturesUnordered::new();
    let mut settled_by_unit = BTreeMap::<Unit, Settled>::new();
    loop {
        let now = clock.mono();
        backlog.send_modify(|backlog| backlog.add(&changed));
        for unit in std::mem::take(&mut changed) {
            queues.of(&unit).wake(unit, now);
        }

        while let Some(unit) = queues.take(now) {
            let job = job::plan(&view, &unit, *link.applied.borrow(), link.is_new());
            let mut settled = settled_by_unit.remove(&unit).unwrap_or_default();
            backlog.send_modify(|backlog| backlog.start(&unit));
            runs.push(async move {
                let result = match job {
                    Some(job) => Box::pin(copy::run(link, &job, &mut settled)).await,
                    None => Ok(()),
                };
                (unit, settled, result)
            });
        }

        let due = queues.next_due();
        tokio::select! {
            item = region.next() => changed = observe(link, &mut view, Side::Region, item)?,
            Some((unit, settled, result)) = runs.next() => {
                let outcome = finish_run(queues.of(&unit), &unit, result, clock.mono(), errors)?;
                backlog.send_modify(|backlog| backlog.finish(&unit, outcome));
                if !settled.is_empty() {
                    settled_by_unit.insert(unit, settled);
                }
            }
            item = management.next() => changed = observe(link, &mut view, Side::Management, item)?,
            () = clock.sleep(due.unwrap_or(now).saturating_sub(now)), if due.is_some() => {}
        }
        tokio::task::coop::consume_budget().await;
    }
}

/// Ends the run of a unit in its queue, and schedules a retry if it has failed. Returns the error if it ends the link.
fn finish_run(
    queue: &mut FairQueue<Unit>,
    unit: &Unit,
    result: Result<(), SyncError>,
    now: Duration,
    errors: &IntCounter,
) -> Result<RunOutcome, SyncError> {
    let Err(error) = result else {
        queue.finish_unchanged(unit, None, now);
        return Ok(RunOutcome::Succeeded);
    };
    if error.ends_link() {
        return Err(error);
    }

    let failures = queue.failures(unit);
    let delay = (UNIT_BACKOFF * failures).min(MAX_UNIT_BACKOFF);
    queue.finish_failed(unit, now + delay, now);

    let is_conflict = matches!(&error, SyncError::Objects(error) if error.is_conflict());
    if is_conflict && failures < MAX_CONFLICTS {
        return Ok(RunOutcome::Conflicted);
    }

    errors.inc();
    if failures.is_power_of_two() {
        tracing::warn!(?unit, %error, failures, "cannot sync; retrying");
    }
    Ok(RunOutcome::Failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use hanse_controller::ObjectRef;

    #[tokio::test]
    async fn heartbeat_does_not_wait_for_a_slow_tenant() {
        let mut backlog = Backlog::default();
        let clock = SystemClock::shared();
        backlog.add(&[Unit::Tenant(ObjectRef::new("p-default", "a"))]);
        backlog.round += 1;
        let (_sender, mut progress) = watch::channel(backlog);
        assert!(!catch_up(&mut progress, &*clock, Duration::from_millis(1)).await);
    }
}
