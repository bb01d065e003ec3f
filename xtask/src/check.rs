//! `cargo xtask check`: static checks, fastest first.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::build::{self, Profile};
use crate::stages::Stage;
use crate::step::Step;
use crate::{cargo, tidy, tools, web};

/// Returns rustfmt, the project rules, the web UI's checks, cargo-deny and clippy.
pub(crate) fn stages() -> Vec<Stage<'static>> {
    vec![
        Stage::new("Formatting", format),
        Stage::new("Project rules", tidy),
        Stage::new("Web types and lints", web::check),
        Stage::new("Dependencies", deny),
        Stage::new("Clippy", || clippy(&["--workspace", "--all-targets"])),
        Stage::new("Clippy on the client", || {
            clippy(&[&cargo::CLIENT[..], &[cargo::UNIFY_FEATURES]].concat())
        }),
    ]
}

fn format() -> Result<()> {
    let step = Step::start("format", "");
    step.run(cargo::command().args(["fmt", "--all", "--check"]))
        .context("the code is not formatted; run `cargo fmt --all`")?;
    step.finish("ok");
    Ok(())
}

/// Checks the project rules and prints every violation.
pub(crate) fn tidy() -> Result<()> {
    let step = Step::start("tidy", "");
    let findings = tidy::check(&cargo::root())?;
    if findings.is_empty() {
        step.finish("ok");
        return Ok(());
    }

    drop(step);
    for finding in &findings {
        eprintln!("{finding}");
    }
    bail!("tidy found {} problems, listed above", findings.len())
}

fn clippy(selection: &[&str]) -> Result<()> {
    // First, or clippy would check the binary again once a later command has built the UI.
    build::prepare(Profile::Dev)?;

    let step = Step::start("clippy", "");
    let mut clippy = cargo::command();
    clippy.args(["clippy", "--keep-going"]).args(selection);
    step.run(clippy.args(cargo::locked()).args(["--", "-D", "warnings"]))?;
    step.finish("ok");
    Ok(())
}

/// Checks bans, licences and sources against `deny.toml`.
///
/// Advisories are not checked: they need the network, and a new one would fail a change that did not cause it.
fn deny() -> Result<()> {
    let mut deny = Command::new(tools::programs::cargo_deny()?);
    let step = Step::start("dependencies", "");
    // cargo-deny also reads the crates of other platforms, which a build does not download.
    step.run(cargo::command().arg("fetch").args(cargo::locked()))?;
    deny.current_dir(cargo::root());
    deny.args(["--offline", "--all-features", "check", "--hide-inclusion-graph"]);
    step.run(deny.args(["bans", "licenses", "sources"]))?;
    step.finish("ok");
    Ok(())
}
