//! Noisy neighbour benchmark: measures how one tenant's writes affect the latency of another.
//!
//! A quiet tenant writes at a low rate, first alone and then while noisy tenants write as fast as they are admitted.
//! The two phases alternate, because the machine's speed drifts. Beforehand, the servers write for a while so that
//! their logs use recycled files, as in steady state.
//!
//! ```text
//! cargo xtask bench noisy-neighbour [--writers 256] [--noisy 1] [--bytes 0] [--spread] [--in-process]
//! ```
//!
//! By default, it runs a complete installation. With `--in-process`, it runs three servers in this process, and
//! `--max-in-flight 1024 --concurrency-limit 1024 --min-kib-per-second 1000000` effectively disables flow control.

#![allow(clippy::unwrap_used, clippy::cast_precision_loss, reason = "a benchmark")]

mod in_process;
mod installation;
mod tenant;

use crate::measure::pauses::PauseDetector;
use crate::measure::targets::{MAX_NOISY_SLOWDOWN, Targets};
use bytes::Bytes;
use hanse_base::cpu_shares::EVENT_INTERVAL;
use hanse_base::rng::SystemRng;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tenant::Tenant;
use tokio::time::sleep;

/// Delay between two writes of the quiet tenant.
const QUIET_WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// Delay before a noisy writer retries a rejected write.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Unmeasured time after the noisy tenants stop. There is no such delay when they start.
const COOL_DOWN: Duration = Duration::from_secs(2);
/// Time for each server's log writer to fill its first files.
const LOG_PREFILL_TIME: Duration = Duration::from_secs(30);
/// Number of writers that fill those files.
const PREFILL_WRITERS: usize = 256;

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Run the servers in this process, instead of real tenants that write through the agent and the tunnel
    #[arg(long)]
    in_process: bool,
    /// Number of rounds; in each, the quiet tenant writes alone and then with the noisy ones
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds per round in which the quiet tenant writes alone
    #[arg(long, default_value_t = 15)]
    alone_seconds: u64,
    /// Seconds per round with noisy tenants; the total should be long enough for the engine to flush
    #[arg(long, default_value_t = 40)]
    seconds: u64,
    /// Writers per noisy tenant
    #[arg(long, default_value_t = 256)]
    writers: usize,
    /// Number of noisy tenants
    #[arg(long, default_value_t = 1)]
    noisy: usize,
    /// Size of their incompressible values; 0 means the same values as the quiet tenant
    #[arg(long, default_value_t = 0)]
    bytes: usize,
    /// Spread the noisy tenants over the followers; by default all tenants write through the leader
    #[arg(long)]
    spread: bool,
    /// Number of in-process servers
    #[arg(long, default_value_t = 3, requires = "in_process")]
    servers: u64,
    /// Round-trip time between servers, in milliseconds
    #[arg(long, default_value_t = 0, requires = "in_process")]
    rtt_ms: u64,
    /// Limit on writes in flight across all tenants
    #[arg(long, requires = "in_process")]
    max_in_flight: Option<usize>,
    /// Limit on writes in flight for a noisy tenant
    #[arg(long, requires = "in_process")]
    concurrency_limit: Option<usize>,
    /// Minimum rate of the throttled tenants, in KiB per second
    #[arg(long, requires = "in_process")]
    min_kib_per_second: Option<u64>,
}

impl Options {
    /// Returns the index of the server that the `n`th noisy tenant writes through. Server 0 is the leader.
    fn server_index(&self, n: usize, servers: usize) -> usize {
        n.checked_rem(servers - 1)
            .filter(|_| self.spread)
            .map_or(0, |index| index + 1)
    }
}

/// Runs the quiet tenant for `length` and returns its sorted write latencies, excluding host pauses.
async fn run_quiet_tenant(tenant: &Tenant, pauses: &PauseDetector, length: Duration) -> Vec<Duration> {
    let end = Instant::now() + length;
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let started = Instant::now();
        let n = latencies.len() as u64;
        assert!(
            tenant.put(format!("k{}", n % 100), n, None).await,
            "a write of the quiet tenant was rejected"
        );
        latencies.push((started, started.elapsed()));
        sleep(QUIET_WRITE_INTERVAL).await;
    }

    let mut latencies: Vec<_> = latencies
        .into_iter()
        .map(|(started, elapsed)| pauses.subtract_pauses(started, elapsed))
        .collect();
    latencies.sort();
    latencies
}

/// Returns a percentile of sorted latencies, in milliseconds.
fn percentile_ms(latencies: &[Duration], percent: usize) -> f64 {
    let index = (latencies.len() * percent / 100).min(latencies.len().saturating_sub(1));
    latencies
        .get(index)
        .map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}

/// Results of one or more rounds.
#[derive(Default)]
struct RoundStats {
    /// Sorted latencies of the quiet tenant.
    alone: Vec<Duration>,
    contended: Vec<Duration>,
    /// Writes per second of the noisy tenants, by round.
    rates: Vec<f64>,
    /// Number of their writes that were rejected.
    rejected: u64,
    /// Duration of host pauses while the noisy tenants ran.
    paused: Duration,
}

impl RoundStats {
    fn add(&mut self, more: Self) {
        for (latencies, more) in [(&mut self.alone, more.alone), (&mut self.contended, more.contended)] {
            latencies.extend(more);
            latencies.sort();
        }
        self.rates.extend(more.rates);
        self.rejected += more.rejected;
        self.paused += more.paused;
    }

    fn show(&self, name: &str) {
        let describe = |percent| {
            let alone = percentile_ms(&self.alone, percent);
            let contended = percentile_ms(&self.contended, percent);
            format!(
                "p{percent} {contended:.2} ms, {:.2} times {alone:.2}",
                contended / alone
            )
        };
        let p50 = describe(50);
        let p99 = describe(99);

        let rate = self.rates.iter().sum::<f64>() / self.rates.len() as f64;
        let count = self.contended.len();
        let rejected = self.rejected;
        let paused = self.paused;
        let noisy = format!("{rate:.1} noisy writes/s, {rejected} rejected");
        println!("{name:8} {count:5} writes alongside {noisy}: {p50}; {p99}; excluding {paused:.1?} of pauses");
    }
}

/// What the noisy tenants achieved.
struct NoiseStats {
    writes_per_second: f64,
    rejected: u64,
}

/// Tenants that write as fast as they are admitted.
struct NoisyTenants<'a> {
    tenants: &'a [Tenant],
    /// Number of writers per tenant.
    writers: usize,
    /// Value to write instead of a Lease.
    value: Option<Bytes>,
}

impl NoisyTenants<'_> {
    /// Runs `future` while the tenants write, and returns its output with their statistics.
    async fn run_during<T>(&self, future: impl Future<Output = T>) -> (T, NoiseStats) {
        let stop = AtomicBool::new(false);
        let written = AtomicU64::new(0);
        let rejected = AtomicU64::new(0);

        let write = async |tenant: &Tenant, writer: usize| {
            while !stop.load(Ordering::Relaxed) {
                let n = written.load(Ordering::Relaxed);
                let key = format!("k{writer}-{}", n % 1000);
                if tenant.put(key, n, self.value.clone()).await {
                    written.fetch_add(1, Ordering::Relaxed);
                } else {
                    rejected.fetch_add(1, Ordering::Relaxed);
                    sleep(RETRY_DELAY).await;
                }
            }
        };

        let writers = (0..self.writers).flat_map(|writer| self.tenants.iter().map(move |tenant| (tenant, writer)));
        let writers = futures::future::join_all(writers.map(|(tenant, writer)| write(tenant, writer)));

        let measured = async {
            let started = Instant::now();
            let done = future.await;
            stop.store(true, Ordering::Relaxed);
            let stats = NoiseStats {
                writes_per_second: written.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64(),
                rejected: rejected.load(Ordering::Relaxed),
            };
            (done, stats)
        };

        let (_, outcome) = tokio::join!(writers, measured);
        outcome
    }
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
pub fn run(options: &Options) -> anyhow::Result<Targets> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().event_interval(EVENT_INTERVAL).build()?;

    let mut targets = Targets::default();
    let work = async |quiet, noisy: Vec<Tenant>| measure(options, &quiet, &noisy, &mut targets).await;
    if options.in_process {
        runtime.block_on(in_process::run(options, work));
    } else {
        runtime.block_on(installation::run(options, work))?;
    }
    Ok(targets)
}

async fn measure(options: &Options, quiet_tenant: &Tenant, tenants: &[Tenant], targets: &mut Targets) {
    let fill = NoisyTenants {
        tenants: tenants.get(..1).unwrap_or_default(),
        writers: PREFILL_WRITERS,
        value: None,
    };
    let ((), filled) = fill.run_during(sleep(LOG_PREFILL_TIME)).await;
    println!("before: {:.0} leases/s of one tenant", filled.writes_per_second);

    let mut large = vec![0; options.bytes];
    SystemRng::shared().fill(&mut large);
    let noise = NoisyTenants {
        tenants,
        writers: options.writers,
        value: Some(Bytes::from(large)).filter(|large| !large.is_empty()),
    };

    let pauses = PauseDetector::start();
    let mut all = RoundStats::default();
    let quiet = async |length| run_quiet_tenant(quiet_tenant, &pauses, length).await;
    for round in 1..=options.rounds {
        quiet(COOL_DOWN).await;
        let alone = quiet(Duration::from_secs(options.alone_seconds)).await;

        let started = Instant::now();
        let (contended, noisy) = noise.run_during(quiet(Duration::from_secs(options.seconds))).await;
        let stats = RoundStats {
            alone,
            contended,
            rates: vec![noisy.writes_per_second],
            rejected: noisy.rejected,
            paused: pauses.lost_time(started, Instant::now()),
        };
        stats.show(&format!("round {round}"));
        all.add(stats);
    }
    all.show("all");

    let slowdown = percentile_ms(&all.contended, 99) / percentile_ms(&all.alone, 99);
    targets.at_most("p99 under load (ratio to p99 alone)", slowdown, MAX_NOISY_SLOWDOWN);
}
