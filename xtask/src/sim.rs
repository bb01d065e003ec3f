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
    /// Use the optimized build, which runs several times as many seeds, but has no debug assertions
    #[arg(long)]
    release: bool,
    #[command(flatten)]
    record: Record,
}

/// Runs the selected seeds, and fails if any of them does.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut arguments = options.arguments.clone();
    if options.record.is_requested() && arguments.seed.is_none() && arguments.history.is_none() {
        // Repeating the same seeds would add nothing to the record.
        arguments.seed = Some(chaos::new_seed());
        arguments.seeds.get_or_insert(arguments::DEFAULT_SEEDS);
    }
    let args = arguments.to_words();
    eprintln!("sim: cargo xtask sim {}", args.join(" "));

    let (profile, name) = if options.release {
        (Profile::Release, "release")
    } else {
        (Profile::Dev, "dev")
    };
    options.record.run("sim", &args, name, |summary| {
        packages::install_build_packages()?;
        let program = build::binary("hanse-sim", profile)?;
        let status = record::run_with_summary(Command::new(program).args(&args), summary)?;
        ensure!(status.success(), "the simulation failed ({status})");
        Ok(())
    })
}
