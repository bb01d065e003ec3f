//! Deterministic simulation of the control plane. See `docs/TESTING.md`.
//!
//! - `fleet` runs whole servers under a history of operations and faults. `store` runs only their store.
//! - `cluster` has the machines and their faults.
//! - `world` has everything that outlives a process, and stands in for the operating system.
//! - `search` runs many seeds, and shortens the history of one that fails.

mod arguments;
mod cluster;
mod fleet;
mod search;
mod store;
mod world;

use anyhow::{Context as _, Result, ensure};
use arguments::Arguments;
use clap::Parser as _;
use fleet::History;
use hanse_base::fault_injection::{Bug, PLANTED_BUG_VARIABLE};
use rand::SeedableRng as _;
use std::path::Path;
use std::thread;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

/// Size of the stack of the thread that runs all machines.
const STACK_BYTES: usize = 64 << 20;
/// A file system in memory.
const MEMORY_DIRECTORY: &str = "/dev/shm";
/// Start of the name of a run's directory. The ID of its process follows.
const DIRECTORY_PREFIX: &str = "hanse-sim-";
/// The bugs that a simulation can plant.
const PLANTED_BUGS: [Bug; 20] = [
    Bug::AbortNeedsTarget,
    Bug::EarlyReclaim,
    Bug::EndlessOutage,
    Bug::LateAllotment,
    Bug::LaterChanges,
    Bug::NoChanges,
    Bug::NoNotice,
    Bug::NoSeal,
    Bug::OwnerChangeInRegion,
    Bug::SkippedKeyCopies,
    Bug::SleepAsOutage,
    Bug::StaleRead,
    Bug::UnarchivedTime,
    Bug::UncheckedSleep,
    Bug::UncommittedPlacement,
    Bug::UnfencedPromotion,
    Bug::UnfencedStandby,
    Bug::UnrecordedHostLoss,
    Bug::UnrecordedQuorumLoss,
    Bug::UnrotatedStandbyKeys,
];

// The allocator of the real server. That of libc takes a tenth of a run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    check_planted_bug()?;

    if let Some(path) = &arguments.history {
        let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let history: History = text.parse().with_context(|| format!("parse {}", path.display()))?;
        return run_here(history.seed, move || fleet::run(&history));
    }
    if let Some(tenants) = arguments.budgets {
        return run_here(arguments.seed.unwrap_or(1), move || fleet::check_budgets(tenants));
    }
    match arguments.seed.filter(|_| arguments.seeds.is_none()) {
        Some(seed) if arguments.store_only => run_here(seed, store::run),
        Some(seed) => run_here(seed, move || {
            let history = History::random(seed, arguments.steps, arguments.workload.as_deref())?;
            fleet::run(&history)
        }),
        None => search::run(&arguments),
    }
}

/// Fails if the environment names another bug, because the run would pass without it.
fn check_planted_bug() -> Result<()> {
    let name = std::env::var(PLANTED_BUG_VARIABLE).unwrap_or_default();
    let known = PLANTED_BUGS.map(Bug::name);
    ensure!(
        name.is_empty() || known.contains(&name.as_str()),
        "{PLANTED_BUG_VARIABLE} is {name:?}; use one of {}",
        known.join(", ")
    );
    Ok(())
}

/// Runs `scenario` in this process, which can run no other, because libraries keep random state in statics.
fn run_here(seed: u64, scenario: impl FnOnce() -> Result<String> + Send + 'static) -> Result<()> {
    // The servers sync a few real files, which is fastest in memory. Relative paths keep the name out of the trace.
    remove_abandoned_directories();
    let prefix = format!("{DIRECTORY_PREFIX}{}-", std::process::id());
    let dir = tempfile::TempDir::with_prefix_in(&prefix, MEMORY_DIRECTORY);
    let dir = dir.or_else(|_| tempfile::TempDir::with_prefix(&prefix))?;
    std::env::set_current_dir(dir.path())?;

    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "hanse=info,turmoil::sim=info".into());
    let time: fn(&mut Writer<'_>) -> std::fmt::Result = |out| write!(out, "{:7.3}", world::step_start().as_secs_f64());
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_timer(time);
    logs.with_ansi(false).init();

    // This seeds hash maps, tokio's `select!` and openraft's timeouts, but only on threads that have not used them yet.
    mad_turmoil::rand::set_rng(rand::rngs::StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    hanse_base::simulation::install(&world::OperatingSystem);

    let simulation = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        let outcome = scenario();
        // The destructors of the servers would run after the world's.
        std::mem::forget(world::world(std::mem::take));
        outcome
    })?;
    println!("{}", simulation.join().ok().context("the simulation panicked")??);
    Ok(())
}

/// Removes the directories of runs that a signal has ended, because those would use memory until the next reboot.
fn remove_abandoned_directories() {
    for entry in std::fs::read_dir(MEMORY_DIRECTORY).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let rest = name.to_str().and_then(|name| name.strip_prefix(DIRECTORY_PREFIX));
        let Some((process, _)) = rest.and_then(|rest| rest.split_once('-')) else {
            continue;
        };

        if !Path::new("/proc").join(process).exists() {
            // It may belong to another user, or another run may be removing it.
            std::fs::remove_dir_all(entry.path()).ok();
        }
    }
}
