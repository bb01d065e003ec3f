//! Watch fan-out benchmark. Writes arrive at a fixed rate, and latency is measured from sending a write until each
//! watcher receives it.

use super::stats::{RunStats, Window};
use anyhow::{Context as _, Result, bail};
use hanse_e2e::usage::measure_usage;
use hanse_testkit::eventually;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Timeout between two events of a watcher.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// One write as seen by one watcher: its send time relative to the start of the run, and its latency.
#[derive(Debug)]
struct Sample {
    sent_after: Duration,
    latency: Duration,
}

/// Recorder of the events that one watcher receives.
#[derive(Debug)]
pub struct WatchRecorder {
    origin: Instant,
    established: Arc<AtomicUsize>,
    expected: usize,
    samples: Vec<Sample>,
}

impl WatchRecorder {
    /// Records that the watch is established and will receive every later write.
    pub fn mark_established(&self) {
        self.established.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the event of the write that carries `stamp`.
    pub fn record(&mut self, stamp: u64) {
        let sent_after = Duration::from_nanos(stamp);
        let latency = self.origin.elapsed().saturating_sub(sent_after);
        self.samples.push(Sample { sent_after, latency });
    }

    /// Returns true once all writes have been received.
    pub fn is_done(&self) -> bool {
        self.samples.len() >= self.expected
    }

    /// Describes how many of the expected events have arrived, for error messages.
    pub fn progress(&self) -> String {
        format!("received {} of {} events", self.samples.len(), self.expected)
    }
}

/// Parameters of a fan-out workload.
#[derive(Clone, Copy, Debug)]
pub struct FanOut {
    /// Number of watchers.
    pub watchers: usize,
    /// Writes per second.
    pub rate: u32,
    /// Warm-up and measurement durations.
    pub window: Window,
}

impl FanOut {
    /// Runs the workload.
    ///
    /// `follow` runs one watcher until it is done. `put` performs one write, given its index and a timestamp that the
    /// written value must carry. Writes are open loop and do not wait for each other.
    ///
    /// # Errors
    ///
    /// Returns an error if a write or watcher fails, or the watches are not established in time.
    pub async fn run<F, P>(
        &self,
        servers: &[u32],
        follow: impl Fn(usize, WatchRecorder) -> F,
        put: impl Fn(usize, u64) -> P,
    ) -> Result<RunStats>
    where
        F: Future<Output = Result<WatchRecorder>> + Send + 'static,
        P: Future<Output = Result<()>> + Send + 'static,
    {
        let Self { watchers, rate, window } = *self;
        let origin = Instant::now();
        let established = Arc::new(AtomicUsize::new(0));
        let seconds = (window.warm_up + window.measured).as_secs_f64();
        let expected = ((seconds * f64::from(rate)) as usize).max(1);

        let mut tasks = JoinSet::new();
        for n in 0..watchers {
            let watcher = WatchRecorder {
                origin,
                established: Arc::clone(&established),
                expected,
                samples: Vec::with_capacity(expected),
            };
            tasks.spawn(follow(n, watcher));
        }

        let mut ended = None;
        eventually("all watches", async || {
            ended = tasks.try_join_next();
            ended.is_some() || established.load(Ordering::Relaxed) >= watchers
        })
        .await?;
        if let Some(ended) = ended {
            ended.context("a watcher failed")??;
            bail!("a watcher ended before the first write");
        }

        let from = origin.elapsed() + window.warm_up;
        let (latencies, used) = measure_usage(servers, async {
            write(origin, rate, expected, put).await?;
            let mut latencies = Vec::new();
            while let Some(watcher) = tasks.join_next().await {
                let samples = watcher.context("a watcher failed")??.samples;
                latencies.extend(samples.iter().filter(|s| s.sent_after >= from).map(|s| s.latency));
            }
            Ok::<_, anyhow::Error>(latencies)
        })
        .await;
        Ok(RunStats::from_latencies(latencies?, window.measured, 0, used))
    }
}

/// Sends `count` writes at `rate`, without waiting for one response before sending the next write.
async fn write<P>(origin: Instant, rate: u32, count: usize, put: impl Fn(usize, u64) -> P) -> Result<()>
where
    P: Future<Output = Result<()>> + Send + 'static,
{
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate.max(1));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Burst);

    let mut puts = JoinSet::new();
    for n in 0..count {
        ticks.tick().await;
        puts.spawn(put(n, u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX)));
        while let Some(done) = puts.try_join_next() {
            done.context("a write task panicked")?
                .context("a write failed, so events are missing")?;
        }
    }

    while let Some(done) = puts.join_next().await {
        done.context("a write task panicked")?
            .context("a write failed, so events are missing")?;
    }
    Ok(())
}
