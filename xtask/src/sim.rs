//! `cargo xtask sim`: builds and runs the deterministic simulation in `chaos-tests/sim`.

use std::process::Command;

use anyhow::Result;

use crate::build::{self, Profile};
use crate::record::Record;
use crate::step;
use crate::tools::packages;

#[path = "../../chaos-tests/sim/src/arguments.rs"]
mod arguments;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    arguments: arguments::Arguments,
    #[command(flatten)]
    record: Record,
}

/// Runs the selected seeds, and fails if any of them does.
pub(crate) fn run(options: &Options) -> Result<()> {
    let arguments::Arguments { seed, seeds, trace } = options.arguments;
    let mode = if trace {
        "--trace".to_owned()
    } else {
        format!("--seeds={seeds}")
    };
    let args = [format!("--seed={seed}"), mode];
    options.record.run("sim", &args, "dev", || {
        packages::install_build_packages()?;
        let program = build::binary("hanse-sim", Profile::Dev)?;
        step::run_visibly("the simulation", Command::new(program).args(&args))
    })
}
