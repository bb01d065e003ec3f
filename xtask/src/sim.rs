//! `cargo xtask sim`: builds and runs the deterministic simulation in `chaos-tests/sim`.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::build::{self, Profile};
use crate::chaos;
use crate::record::{self, Record};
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
    // Repeating the same seeds would add nothing to the record.
    let seed = seed.or_else(|| options.record.is_requested().then(chaos::new_seed));
    let mode = if trace {
        "--trace".to_owned()
    } else {
        format!("--seeds={seeds}")
    };
    let mut args = Vec::from_iter(seed.map(|seed| format!("--seed={seed}")));
    args.push(mode);
    eprintln!("sim: cargo xtask sim {}", args.join(" "));

    options.record.run("sim", &args, "dev", |summary| {
        packages::install_build_packages()?;
        let program = build::binary("hanse-sim", Profile::Dev)?;
        let status = record::run_with_summary(Command::new(program).args(&args), summary)?;
        ensure!(status.success(), "the simulation failed ({status})");
        Ok(())
    })
}
