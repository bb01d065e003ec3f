//! `cargo xtask chaos`: builds and runs the fault scenarios in `chaos-tests/`.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::build::{self, Profile};
use crate::cargo;
use crate::record::{self, Record};
use crate::tools::{self, packages};

#[path = "../../chaos-tests/src/scenario.rs"]
#[allow(unreachable_pub, dead_code, reason = "the file is shared with hanse-chaos-tests")]
mod scenario;

use scenario::Scenario;
pub(crate) use scenario::{Arguments, new_seed};

/// Exit code of a run in which a checker found a violation.
const VIOLATION: u8 = 1;
/// Exit code of a run that could not be made.
const COULD_NOT_RUN: u8 = 2;

/// Lists the scenarios, or runs one, and returns the exit code.
pub(crate) fn run(arguments: &Arguments, record: &Record) -> ExitCode {
    if arguments.list {
        print!("{}", Scenario::list());
        return ExitCode::SUCCESS;
    }
    run_scenario(arguments, record).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(COULD_NOT_RUN)
    })
}

fn run_scenario(arguments: &Arguments, record: &Record) -> Result<ExitCode> {
    arguments.validate().map_err(anyhow::Error::msg)?;
    if arguments.scenario.needs_namespaces() {
        require_root()?;
    }
    if !record.is_requested() {
        // With exec, every signal reaches the runner, which cleans up before it exits.
        return Err(prepare(arguments)?.exec()).context("start the chaos runner");
    }

    // The runner would draw a seed too, but the record needs it even if the runner crashes.
    let mut arguments = arguments.clone();
    arguments.seed.get_or_insert_with(new_seed);

    let name = format!("chaos {}", arguments.scenario.name());
    let build = record::build_under_test("dev")?;
    let mut found_violation = false;
    let outcome = record.run(&name, &arguments.schedule_args()[1..], &build, |summary| {
        let status = record::run_with_summary(&mut prepare(&arguments)?, summary)?;
        found_violation = status.code() == Some(VIOLATION.into());
        ensure!(status.success(), "the chaos run failed ({status})");
        Ok(())
    });

    match outcome {
        Err(error) if found_violation => {
            eprintln!("error: {error:#}");
            Ok(ExitCode::from(VIOLATION))
        }
        other => other.map(|()| ExitCode::SUCCESS),
    }
}

/// Fails unless this process can create network namespaces, which requires root.
pub(crate) fn require_root() -> Result<()> {
    ensure!(
        packages::is_root()?,
        "this command creates network namespaces, which requires root; run the same command as root, for example with \
         `sudo --preserve-env env PATH=\"$PATH\"`"
    );
    Ok(())
}

/// Installs and builds what a run needs, and returns the command that makes it.
fn prepare(arguments: &Arguments) -> Result<Command> {
    let out = arguments.out.as_deref().map(std::path::absolute).transpose();
    let out = out.context("resolve --out")?;

    if arguments.scenario.needs_namespaces() {
        packages::install_chaos_packages()?;
    }
    tools::kubernetes::ensure_all()?;

    // Only the dev profile has the switches for clock skew and slow disks.
    let hanse = build::under_test(Profile::Dev)?;
    let mut runner = Command::new(build::binary("hanse-chaos-tests", Profile::Dev)?);
    runner.env("HANSE_BIN", hanse);
    runner.current_dir(cargo::root()).args(arguments.schedule_args());
    if arguments.keep_logs {
        runner.arg("--keep-logs");
    }
    if let Some(out) = out {
        runner.arg("--out").arg(out);
    }
    Ok(runner)
}
