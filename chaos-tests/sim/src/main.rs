//! Deterministic simulation of the replicated store and the controllers' leases. See `docs/TESTING.md`.
//!
//! - `scenario` injects the faults of one seed, heals them, and checks the history.
//! - `server` is the process of one server, and `workloads` are the clients in it. `migration` moves their data.
//! - `allowances` divides a limit between two registries.
//! - `world` has everything that outlives a process, and stands in for the operating system.

mod allowances;
mod arguments;
mod migration;
mod scenario;
mod server;
mod workloads;
mod world;

use anyhow::{Context as _, Result, ensure};
use arguments::Arguments;
use clap::Parser as _;
use hanse_chaos_tests::summary::Summary;
use rand::SeedableRng as _;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

fn main() -> Result<()> {
    let Arguments { seed, seeds, trace } = Arguments::parse();
    let seed = seed.unwrap_or(1);
    ensure!(cfg!(debug_assertions), "the simulation needs the dev profile");
    if trace {
        run_here(seed)
    } else {
        run_in_children(seed, seeds)
    }
}

/// Runs each seed in a new process, because libraries keep random state in statics.
fn run_in_children(first: u64, seeds: u64) -> Result<()> {
    let started = AtomicU64::new(0);
    let program = std::env::current_exe()?;
    let work = || {
        let mut failures = Vec::new();
        let offsets = std::iter::repeat_with(|| started.fetch_add(1, Ordering::Relaxed));
        for offset in offsets.take_while(|offset| *offset < seeds) {
            let seed = first.wrapping_add(offset);
            let mut child = Command::new(&program);
            child
                .args(["--trace", &format!("--seed={seed}")])
                .env("RUST_LOG", "off");
            let passed = match child.output() {
                Ok(output) => {
                    let text = [output.stdout, output.stderr].concat();
                    println!("seed {seed}: {}", String::from_utf8_lossy(&text).trim());
                    output.status.success()
                }
                Err(error) => {
                    println!("seed {seed}: cannot start: {error}");
                    false
                }
            };
            if !passed {
                failures.push(format!("seed {seed}"));
            }
        }
        failures
    };

    let threads = thread::available_parallelism()?.get();
    let mut summary = Summary::default();
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(work)));
        for worker in workers {
            summary
                .failures
                .extend(worker.join().ok().context("a worker panicked")?);
        }
        anyhow::Ok(())
    })?;
    summary.submit()?;

    let failed = summary.failures.len();
    ensure!(
        failed == 0,
        "{failed} of {seeds} seeds failed; repeat one with `cargo xtask sim --seed SEED --trace`"
    );
    println!("{seeds} seeds passed");
    Ok(())
}

fn run_here(seed: u64) -> Result<()> {
    // The servers sync a few real files, which is fastest in memory. Relative paths keep the name out of the trace.
    let prefix = format!("hanse-sim-{}-", std::process::id());
    let dir = tempfile::TempDir::with_prefix_in(&prefix, "/dev/shm");
    let dir = dir.or_else(|_| tempfile::TempDir::with_prefix(&prefix))?;
    std::env::set_current_dir(dir.path())?;
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "hanse=info,turmoil::sim=info".into());
    let time: fn(&mut Writer<'_>) -> std::fmt::Result = |out| write!(out, "{:7.3}", world::step_start().as_secs_f64());
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_timer(time);
    logs.with_ansi(false).init();
    // This seeds hash maps, tokio's `select!` and openraft's timeouts, but only on threads that have not used them yet.
    mad_turmoil::rand::set_rng(rand::rngs::StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    let simulation = thread::Builder::new().stack_size(16 << 20).spawn(scenario::run)?;
    println!("{}", simulation.join().ok().context("the simulation panicked")??);
    Ok(())
}
