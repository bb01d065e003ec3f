//! The chaos runner, which `cargo xtask chaos` builds and starts. See `docs/guides/chaos.md`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow};
use clap::Parser;
use hanse_chaos_tests::runner::{self, RunOptions};
use hanse_chaos_tests::scenario::{Arguments, Scenario, new_seed};
use hanse_chaos_tests::schedule::Schedule;
use hanse_chaos_tests::summary::Summary;
use hanse_chaos_tests::workloads::Selection;
use hanse_chaos_tests::{disasters, lab};

/// Exit code of a run in which a checker found a violation.
const VIOLATION: u8 = 1;
/// Exit code of a run that could not be made. clap uses the same code for an invalid argument.
const COULD_NOT_RUN: u8 = 2;

/// Injects faults into three regions under load, checks the history, and writes a report
#[derive(Parser)]
#[command(after_help = "Exit code: 0 if the run found no violation, 1 if it found one, 2 if it could not be made.")]
struct Cli {
    #[command(flatten)]
    arguments: Arguments,
}

/// The result of a run that could be made.
struct Outcome {
    summary: Summary,
    found_violation: bool,
}

fn main() -> ExitCode {
    let arguments = Cli::parse().arguments;
    if arguments.list {
        print!("{}", Scenario::list());
        return ExitCode::SUCCESS;
    }
    // hanse-testkit panics, with the remedy, if a program is missing.
    let outcome = std::panic::catch_unwind(|| run(arguments));
    let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("the run could not be made; see the message above")));

    let summary = outcome
        .as_ref()
        .map_or_else(Summary::of_error, |outcome| outcome.summary.clone());
    match summary.submit().and(outcome) {
        Ok(outcome) if outcome.found_violation => ExitCode::from(VIOLATION),
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(COULD_NOT_RUN)
        }
    }
}

fn run(mut arguments: Arguments) -> Result<Outcome> {
    arguments.validate().map_err(anyhow::Error::msg)?;
    if arguments.scenario.needs_namespaces() {
        lab::preflight()?;
    }

    let seed = *arguments.seed.get_or_insert_with(new_seed);
    let command = format!("cargo xtask chaos {}", arguments.schedule_args().join(" "));
    eprintln!("chaos: {command}");

    let outcome = match arguments.scenario {
        Scenario::Disasters => run_disasters(&arguments, seed),
        _ => run_schedule(arguments, seed, &command),
    };
    println!("Repeat this run with: {command}");
    outcome
}

fn run_disasters(arguments: &Arguments, seed: u64) -> Result<Outcome> {
    let violation = disasters::run(disasters::Options {
        seed,
        rounds: arguments.rounds.unwrap_or(1),
        keep_logs: arguments.keep_logs,
    })?;

    match &violation {
        Some(violation) => println!("\nFailed: {violation}"),
        None => println!("\nPassed: every procedure kept its promise"),
    }
    Ok(Outcome {
        found_violation: violation.is_some(),
        summary: Summary {
            failures: Vec::from_iter(violation),
            ..Summary::default()
        },
    })
}

fn run_schedule(arguments: Arguments, seed: u64, command: &str) -> Result<Outcome> {
    let name = arguments.scenario.name();
    let schedule = Schedule::of(
        arguments.scenario,
        seed,
        arguments.rounds.unwrap_or(1),
        arguments.duration(),
    );

    let out = arguments
        .out
        .unwrap_or_else(|| PathBuf::from(format!("target/chaos/{name}-{seed}")));
    let out = std::path::absolute(out).context("resolve --out")?;
    let options = RunOptions {
        seed,
        rtt: arguments.rtt.unwrap_or_default(),
        failover_seconds: arguments.failover_seconds,
        selection: match arguments.scenario {
            Scenario::Autonomy => Selection::regional(),
            _ => Selection {
                standby: arguments.standby,
                ..Selection::all()
            },
        },
        keep_logs: arguments.keep_logs,
        command: Some(command.to_owned()),
        ..RunOptions::new(name, schedule, &out)
    };

    let runtime = tokio::runtime::Runtime::new().context("start the async runtime")?;
    let outcome = runtime.block_on(runner::run(options));
    // After an interruption, a checker may still be running.
    runtime.shutdown_background();

    let report = outcome?;
    println!("\n{report}\nReport: {}", out.join("report.html").display());
    Ok(Outcome {
        summary: report.summary(),
        found_violation: !report.found_no_violation(),
    })
}
