//! What one tenant's writes cost another. A quiet tenant writes now and then, alone and beside others that write as fast as they are let, in turns, since the machine's speed
//! drifts. Before that the servers write for a while, so that their logs are in files that were written before, as on any day but the first.
//!
//! ```text
//! cargo run --release -p hanse-chaos-tests --example noisy_neighbour -- [--hanse target/release/hanse] [--writers 256] [--loud 1] [--bytes 0] [--spread]
//! ```
//!
//! With `--hanse` it is a whole system, else three servers in this process. `--window 1024 --share 1024 --budget 1000000` shows how it is without turns.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::cast_precision_loss,
    reason = "a program that measures"
)]

mod in_process;
mod installed;
mod tenant;

use bytes::Bytes;
use clap::Parser;
use hanse_chaos_tests::bench::pauses::Pauses;
use hanse_runtime::lanes::EVENT_INTERVAL;
use hanse_runtime::rng::SystemRng;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tenant::Tenant;
use tokio::time::sleep;

/// Between two writes of the quiet tenant.
const PAUSE: Duration = Duration::from_millis(10);
/// Before a loud writer that was refused tries again.
const BACK_OFF: Duration = Duration::from_millis(250);
/// After the loud tenant's writes, before the quiet one counts as alone. When they begin, it counts at once.
const WARM_UP: Duration = Duration::from_secs(2);
/// For the log writer of each server to have filled its first files.
const FIRST_FILES: Duration = Duration::from_secs(30);
/// Writers who fill them.
const FILLERS: usize = 256;

#[derive(Parser)]
struct Options {
    /// The hanse program: tenants are real, and write through agent and tunnel
    #[arg(long, conflicts_with_all = ["servers", "apart", "window", "share", "budget"])]
    hanse: Option<PathBuf>,
    /// Times that the quiet tenant writes alone, and then beside the loud ones
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds alone
    #[arg(long, default_value_t = 15)]
    alone: u64,
    /// Seconds beside them; in all rounds together, the engine should have to write its memory out
    #[arg(long, default_value_t = 40)]
    seconds: u64,
    /// Writers of each loud tenant
    #[arg(long, default_value_t = 256)]
    writers: usize,
    /// Loud tenants
    #[arg(long, default_value_t = 1)]
    loud: usize,
    /// Size of their values, which cannot be compressed; 0: like the quiet one's
    #[arg(long, default_value_t = 0)]
    bytes: usize,
    /// They write through the other servers, in turns; else through the leader, as the quiet one does
    #[arg(long)]
    spread: bool,
    /// Servers, all of them in this process
    #[arg(long, default_value_t = 3)]
    servers: u64,
    /// Milliseconds of a round trip between two servers
    #[arg(long, default_value_t = 0)]
    apart: u64,
    /// Writes of all tenants under way
    #[arg(long)]
    window: Option<usize>,
    /// Writes of the loud tenant under way
    #[arg(long)]
    share: Option<usize>,
    /// KiB per second that the loud ones have at least
    #[arg(long)]
    budget: Option<u64>,
}

impl Options {
    /// Which of so many servers the `n`th loud tenant writes through; 0 leads.
    fn place(&self, n: usize, servers: usize) -> usize {
        n.checked_rem(servers - 1)
            .filter(|_| self.spread)
            .map_or(0, |at| at + 1)
    }
}

/// Times of the quiet tenant's writes, sorted, without those in which the machine stood still.
async fn quiet(tenant: &Tenant, pauses: &Pauses, length: Duration) -> Vec<Duration> {
    let end = Instant::now() + length;
    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        let n = times.len() as u64;
        assert!(
            tenant.put(format!("k{}", n % 100), n, None).await,
            "the quiet one is refused"
        );
        times.push((begun, begun.elapsed()));
        sleep(PAUSE).await;
    }
    let mut times: Vec<_> = times
        .into_iter()
        .map(|(begun, took)| pauses.without(begun, took))
        .collect();
    times.sort();
    times
}

/// The time, in milliseconds, that so many of a hundred were faster than.
fn at(times: &[Duration], percent: usize) -> f64 {
    let index = (times.len() * percent / 100).min(times.len().saturating_sub(1));
    times.get(index).map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}

/// Of one round or more.
#[derive(Default)]
struct Measured {
    /// The quiet tenant's times, sorted.
    alone: Vec<Duration>,
    beside: Vec<Duration>,
    /// The loud one's writes per second, by round.
    rates: Vec<f64>,
    /// Their writes that were refused.
    refused: u64,
    /// For how long the machine stood still beside the loud one.
    still: Duration,
}

impl Measured {
    fn add(&mut self, more: Self) {
        for (times, more) in [(&mut self.alone, more.alone), (&mut self.beside, more.beside)] {
            times.extend(more);
            times.sort();
        }
        self.rates.extend(more.rates);
        self.refused += more.refused;
        self.still += more.still;
    }

    fn show(&self, name: &str) {
        let [p50, p99] = [50, 99].map(|percent| {
            let (alone, beside) = (at(&self.alone, percent), at(&self.beside, percent));
            format!("p{percent} {beside:.2} ms, {:.2} times {alone:.2}", beside / alone)
        });
        let rate = self.rates.iter().sum::<f64>() / self.rates.len() as f64;
        let (count, refused, still) = (self.beside.len(), self.refused, self.still);
        let loud = format!("{rate:.1} loud ones/s, {refused} refused");
        println!("{name:8} {count:5} writes beside {loud}: {p50}; {p99}; without {still:.1?} of pauses");
    }
}

/// Tenants that write as fast as they are let.
struct Noise<'a> {
    tenants: &'a [Tenant],
    /// Of each.
    writers: usize,
    /// What they write instead of leases.
    value: Option<Bytes>,
}

impl Noise<'_> {
    /// Runs `meanwhile` beside their writes, and gives these per second, and how many were refused.
    async fn beside<T>(&self, meanwhile: impl Future<Output = T>) -> (T, f64, u64) {
        let (stop, written, refused) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
        let write = async |tenant: &Tenant, writer: usize| {
            while !stop.load(Ordering::Relaxed) {
                let n = written.load(Ordering::Relaxed);
                if tenant
                    .put(format!("k{writer}-{}", n % 1000), n, self.value.clone())
                    .await
                {
                    written.fetch_add(1, Ordering::Relaxed);
                } else {
                    refused.fetch_add(1, Ordering::Relaxed);
                    sleep(BACK_OFF).await;
                }
            }
        };
        let writers = (0..self.writers).flat_map(|writer| self.tenants.iter().map(move |tenant| (tenant, writer)));
        let writers = futures::future::join_all(writers.map(|(tenant, writer)| write(tenant, writer)));
        let measured = async {
            let begun = Instant::now();
            let done = meanwhile.await;
            stop.store(true, Ordering::Relaxed);
            let rate = written.load(Ordering::Relaxed) as f64 / begun.elapsed().as_secs_f64();
            (done, rate, refused.load(Ordering::Relaxed))
        };
        tokio::join!(writers, measured).1
    }
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().event_interval(EVENT_INTERVAL).build()?;
    let work = async |quiet, loud: Vec<Tenant>| measure(&options, &quiet, &loud).await;
    if let Some(hanse) = &options.hanse {
        return runtime.block_on(installed::with(hanse, &options, work));
    }
    runtime.block_on(in_process::with(&options, work));
    Ok(())
}

async fn measure(options: &Options, other: &Tenant, tenants: &[Tenant]) {
    let fill = Noise {
        tenants: tenants.get(..1).unwrap_or_default(),
        writers: FILLERS,
        value: None,
    };
    let ((), rate, _) = fill.beside(sleep(FIRST_FILES)).await;
    println!("before: {rate:.0} leases/s of one tenant");
    let mut large = vec![0; options.bytes];
    SystemRng::shared().fill(&mut large);
    let noise = Noise {
        tenants,
        writers: options.writers,
        value: Some(Bytes::from(large)).filter(|large| !large.is_empty()),
    };
    let (pauses, mut all) = (Pauses::watch(), Measured::default());
    let quiet = async |length| quiet(other, &pauses, length).await;
    for round in 1..=options.rounds {
        quiet(WARM_UP).await;
        let alone = quiet(Duration::from_secs(options.alone)).await;
        let begun = Instant::now();
        let (beside, rate, refused) = noise.beside(quiet(Duration::from_secs(options.seconds))).await;
        let this = Measured {
            alone,
            beside,
            rates: vec![rate],
            refused,
            still: pauses.lost(begun, Instant::now()),
        };
        this.show(&format!("round {round}"));
        all.add(this);
    }
    all.show("all");
}
