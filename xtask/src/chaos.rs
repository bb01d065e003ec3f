//! `cargo xtask chaos`: builds and runs the fault scenarios in `chaos-tests/`.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::cargo::{self, Profile};
use crate::tools::{self, packages};
use crate::web;

#[path = "../../chaos-tests/src/scenario.rs"]
#[allow(unreachable_pub, dead_code, reason = "the file is shared with hanse-chaos-tests")]
mod scenario;

pub(crate) use scenario::Arguments;

/// Exit code of a run that could not be made. The code 1 means that a checker found a violation.
const COULD_NOT_RUN: u8 = 2;

/// Lists the scenarios, or replaces this process with the chaos runner. Returns the exit code if it does not.
pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    if arguments.list {
        print!("{}", scenario::Scenario::list());
        return ExitCode::SUCCESS;
    }
    // With exec, signals reach the runner, which cleans up before it exits.
    let error = match prepare(arguments) {
        Ok(mut runner) => anyhow::Error::new(runner.exec()).context("start the chaos runner"),
        Err(error) => error,
    };
    eprintln!("error: {error:#}");
    ExitCode::from(COULD_NOT_RUN)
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
    arguments.validate().map_err(anyhow::Error::msg)?;
    require_root()?;
    let out = arguments.out.as_deref().map(std::path::absolute).transpose();
    let out = out.context("resolve --out")?;
    packages::install_chaos_packages()?;
    tools::ensure_build_dependencies()?;
    tools::kubernetes::ensure_all()?;
    web::build()?;
    // Only the dev profile has the switches for clock skew and slow disks.
    cargo::build_binary("hanse", Profile::Dev)?;
    let mut runner = Command::new(cargo::build_binary("hanse-chaos-tests", Profile::Dev)?);
    runner.current_dir(cargo::root()).args(arguments.schedule_args());
    runner.args(arguments.keep_logs.then_some("--keep-logs"));
    if let Some(out) = out {
        runner.arg("--out").arg(out);
    }
    Ok(runner)
}
