//! `cargo xtask deflake`: repeats tests while every core is busy, to find those that depend on timing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, ensure};

use crate::{step, test};

/// Options of `cargo xtask deflake`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Number of runs
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Busy threads per core
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(..=16))]
    load: u8,
    #[command(flatten)]
    selection: test::Options,
}

/// Builds the selected tests, and repeats them under load until one fails.
pub(crate) fn run(options: &Options) -> Result<()> {
    ensure!(
        !options.selection.selects_everything(),
        "select the tests, such as `cargo xtask deflake -p hanse-consensus membership`"
    );
    let mut runners = test::commands(&options.selection)?;

    let threads = thread::available_parallelism().map_or(1, usize::from) * usize::from(options.load);
    let runs = usize::from(options.runs);
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| while !std::hint::black_box(done.load(Ordering::Relaxed)) {});
        }

        let outcome = (1..=runs).try_for_each(|run| {
            step::begin_stage(run, runs, &format!("Running the tests beside {threads} busy threads"));
            let outcome = runners.iter_mut().try_for_each(test::run_tests);
            outcome.with_context(|| format!("run {run} of {runs}"))
        });
        done.store(true, Ordering::Relaxed);
        outcome
    })?;

    eprintln!("deflake: all {runs} runs passed");
    Ok(())
}
