//! The `usage` controller. It replays the store's history instead of planning from a cache, because it needs every
//! state of an object, and not only the latest.

use crate::calendar::{seconds, timestamp};
use crate::history;
use crate::journal::{self, Journal, MAX_BACKLOG, MAX_IDLE_BACKLOG};
use crate::sampler::Sampler;
use crate::writer::Writer;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_base::clock::timeout;
use hanse_controller::{Manager, NoCache, Plan, Reconciler, StepCtx, StepError, StepOutcome, spool};
use hanse_telemetry::metrics::{self, IntCounter, IntGauge, Registry};
use std::time::Duration;
use tokio::sync::Mutex;

/// Seconds by which the watermark lags the clock. A change is dated before it is committed, and by another server.
pub(crate) const WATERMARK_DELAY: i64 = 5;
/// Timeout for one pass. The next one continues after the last transaction.
const PASS_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between the passes of a region. It is short, because the management group's interval adds to it.
const REGIONAL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of unchanged meters that one pass records.
const MAX_OVERDUE: usize = 1000;

/// Metrics of metering.
#[derive(Clone, Debug)]
pub struct UsageMetrics {
    metered_until: IntGauge,
    gaps: IntCounter,
    sample_failures: IntCounter,
}

impl Default for UsageMetrics {
    fn default() -> Self {
        Self {
            metered_until: metrics::gauge(
                "hanse_usage_metered_until_seconds",
                "Unix time up to which this server has metered usage. The maximum over all servers is the watermark.",
            ),
            gaps: metrics::counter(
                "hanse_usage_history_gaps_total",
                "Number of times that changes were compacted before they were metered.",
            ),
            sample_failures: metrics::counter(
                "hanse_usage_sample_failures_total",
                "Number of times that the pods of a tenant cluster could not be read for metering.",
            ),
        }
    }
}

/// Registers the controller and its metrics.
pub fn register(manager: &mut Manager, registry: &Registry) {
    let cache = manager.cache(NoCache);
    let all = UsageMetrics::default();
    metrics::register(registry, all.metered_until.clone());
    metrics::register(registry, all.gaps.clone());
    metrics::register(registry, all.sample_failures.clone());
    spool::register(manager, Journal, registry);
    let group = manager.registry().map(|regional| regional.group);
    manager.on_fleet_lease(move |tenure| tenure.run(&cache, UsageController::new(all.clone(), group)));
}

/// Reconciler that records usage. It runs under the fleet lease.
#[derive(Debug)]
pub struct UsageController {
    metrics: UsageMetrics,
    group: Option<u32>,
    /// The writer is absent before the first pass, and after one that did not complete.
    state: Mutex<(Option<Writer>, Sampler)>,
}

impl UsageController {
    /// Creates a controller that continues from the stored cursor. `group` is that of a regional registry.
    pub fn new(metrics: UsageMetrics, group: Option<u32>) -> Self {
        Self {
            metrics,
            group,
            state: Mutex::default(),
        }
    }

    async fn pass(
        &self,
        ctx: &StepCtx,
        writer: Option<Writer>,
        sampler: &mut Sampler,
        backlog: i64,
    ) -> Result<Writer, StepError> {
        let (mut writer, has_history) = match writer {
            Some(writer) => (writer, true),
            None => {
                let mut writer = Writer::load(&ctx.objects).await?;
                writer.metering.group = self.group;
                let resumed = history::resume(&mut writer.metering, &ctx.objects).await;
                (writer, resumed?)
            }
        };

        // The target revision includes every change before the new watermark, and none after the new `now`.
        let until = seconds(ctx.clock.wall()) - WATERMARK_DELAY;
        let target = ctx.objects.revision().await?;
        let cursor = &mut writer.metering.cursor;
        cursor.now = cursor.now.max(seconds(ctx.clock.wall()));
        if cursor.until == 0 {
            cursor.until = until;
        }

        let is_replayed = has_history && history::replay(&mut writer, ctx, target).await?;
        if !is_replayed {
            if writer.metering.cursor.revision > 0 {
                let since = timestamp(writer.metering.cursor.until);
                tracing::warn!(%since, "changes were compacted before they were metered; usage is estimated");
                self.metrics.gaps.inc();
            }
            history::relist(&mut writer, ctx).await?;
        }
        writer.metering.cursor.until = writer.metering.cursor.until.max(until);

        let samples = sampler
            .sample(ctx, &writer.metering, &self.metrics.sample_failures)
            .await;
        writer.apply(ctx, samples).await?;
        let overdue = writer.metering.overdue().take(MAX_OVERDUE).collect();
        writer.apply(ctx, overdue).await?;

        match self.group {
            Some(_) if backlog >= MAX_IDLE_BACKLOG => {}
            Some(group) => journal::add_progress(&mut writer, &ctx.objects, group).await?,
            None => journal::consume(&mut writer, ctx).await?,
        }

        writer.commit(ctx).await?;
        self.metrics.metered_until.set(writer.metering.cursor.until);
        writer.roll_up(ctx).await?;
        Ok(writer)
    }
}

#[async_trait]
impl Reconciler for UsageController {
    type Cache = NoCache;
    type Key = &'static str;
    type Step = ();

    const NAME: &'static str = "usage";
    const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

    fn affected_keys(&self, _cache: &NoCache, _change: &()) -> Vec<&'static str> {
        Vec::new()
    }

    fn keys(&self, _cache: &NoCache) -> Vec<&'static str> {
        vec!["meters"]
    }

    fn plan(&self, _cache: &NoCache, _key: &&'static str, now: Timestamp) -> Plan<()> {
        Plan::one("time has passed", ()).with_requeue(self.group.map(|_| now.plus(REGIONAL_INTERVAL)))
    }

    async fn step(&self, ctx: &StepCtx, _step: &()) -> Result<StepOutcome, StepError> {
        let backlog = match self.group {
            Some(_) => journal::backlog(&ctx.objects).await?,
            None => 0,
        };
        if backlog >= MAX_BACKLOG {
            return Err(StepError::Timeout("waiting for the management group to accept usage"));
        }

        let mut state = self.state.lock().await;
        let (writer, sampler) = &mut *state;
        let pass = Box::pin(self.pass(ctx, writer.take(), sampler, backlog));
        let outcome = timeout(ctx.clock.as_ref(), PASS_TIMEOUT, pass).await;
        *writer = Some(outcome.map_err(|_| StepError::Timeout("metering usage"))??);
        Ok(StepOutcome::Converged)
    }
}
