//! Runs many seeds, each in a process of its own, and shortens the history of the first that fails.

use crate::arguments::{Arguments, DEFAULT_SEEDS};
use crate::fleet::{History, REACHED_PREFIX, unreached_states};
use anyhow::{Context as _, Result, bail};
use hanse_chaos_tests::summary::Summary;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

/// The result of one process.
struct Outcome {
    has_passed: bool,
    /// The summary or the error.
    text: String,
    /// The phases and conditions that the run has seen.
    reached: BTreeSet<String>,
}

impl Outcome {
    fn of(words: &[String]) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?);
        child.args(words).env("RUST_LOG", "off").env("RUST_LIB_BACKTRACE", "0");
        let output = child.output()?;
        let output_text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

        let (reached, other): (Vec<&str>, Vec<&str>) =
            output_text.lines().partition(|line| line.starts_with(REACHED_PREFIX));
        Ok(Self {
            has_passed: output.status.success(),
            text: other.join("\n"),
            reached: reached
                .iter()
                .map(|line| line[REACHED_PREFIX.len()..].to_owned())
                .collect(),
        })
    }

    /// Returns the name of the check that has failed. An error begins with it.
    fn failed_check(&self) -> Option<&str> {
        let error = self.text.lines().find_map(|line| line.strip_prefix("Error: "))?;
        error.split(':').next()
    }
}

/// Runs the seeds of `arguments` on all cores, until one fails.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let outcomes = run_seeds(arguments)?;
    let failed = Vec::from_iter(outcomes.iter().filter(|(_, outcome)| !outcome.has_passed));
    let summary = Summary {
        failures: failed.iter().map(|(seed, _)| format!("seed {seed}")).collect(),
        ..Summary::default()
    };
    summary.submit()?;

    let Some(&(&seed, outcome)) = failed.first() else {
        if !arguments.store_only {
            let reached = outcomes.values().flat_map(|outcome| outcome.reached.iter().cloned());
            println!("{}", unreached_states(&reached.collect())?);
        }
        println!("{} seeds passed", outcomes.len());
        return Ok(());
    };

    if !arguments.store_only && !arguments.keep_going && arguments.shrink > 0 {
        let history = History::random(seed, arguments.steps, arguments.workload.as_deref())?;
        let history = shrink(history, outcome.failed_check(), arguments.shrink)?;
        println!("Save this history in a file, and run it with `cargo xtask sim --history FILE`:\n\n{history}");
    }

    bail!(
        "seed {seed} failed; see its trace with `cargo xtask sim {}`",
        one_seed(arguments, seed).join(" ")
    )
}

fn one_seed(arguments: &Arguments, seed: u64) -> Vec<String> {
    let single = Arguments {
        seed: Some(seed),
        seeds: None,
        keep_going: false,
        ..arguments.clone()
    };
    single.to_words()
}

fn run_seeds(arguments: &Arguments) -> Result<BTreeMap<u64, Outcome>> {
    let first = arguments.seed.unwrap_or(1);
    let count = arguments.seeds.unwrap_or(DEFAULT_SEEDS);
    let started = AtomicU64::new(0);
    let has_failed = AtomicBool::new(false);
    let work = || {
        let mut outcomes = Vec::new();
        loop {
            let offset = started.fetch_add(1, Ordering::Relaxed);
            if offset >= count || has_failed.load(Ordering::Relaxed) {
                break;
            }

            let seed = first.wrapping_add(offset);
            let outcome = Outcome::of(&one_seed(arguments, seed)).with_context(|| format!("start seed {seed}"))?;
            println!("seed {seed}: {}", outcome.text);
            if !outcome.has_passed && !arguments.keep_going {
                has_failed.store(true, Ordering::Relaxed);
            }
            outcomes.push((seed, outcome));
        }
        anyhow::Ok(outcomes)
    };

    let threads = thread::available_parallelism()?.get();
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(work)));
        let mut outcomes = BTreeMap::new();
        for worker in workers {
            outcomes.extend(worker.join().ok().context("a worker panicked")??);
        }
        Ok(outcomes)
    })
}

/// Removes ever smaller runs of steps, as long as `check` still fails. This is delta debugging (Zeller, 2002).
fn shrink(mut history: History, check: Option<&str>, max_runs: usize) -> Result<History> {
    let file = tempfile::NamedTempFile::new()?;
    let words = [format!("--history={}", file.path().display())];

    let mut length = history.steps.len().div_ceil(2);
    let mut end = history.steps.len();
    for run in 1..=max_runs {
        if end == 0 {
            length /= 2;
            end = history.steps.len();
        }
        if length == 0 || end == 0 {
            break;
        }

        // Later steps go first, because earlier ones create what they need.
        let start = end.saturating_sub(length);
        let mut shorter = history.clone();
        shorter.steps.drain(start..end);
        end = start;

        std::fs::write(file.path(), shorter.to_string())?;
        let outcome = Outcome::of(&words)?;
        if !outcome.has_passed && outcome.failed_check() == check {
            history = shorter;
            println!("run {run}: {} steps still fail", history.steps.len());
        }
    }
    Ok(history)
}
