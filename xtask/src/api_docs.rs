//! `cargo xtask api-docs`: generates the reference of the management API. A gateway test fails when it is out of date.

use std::process::Command;

use anyhow::Result;

use crate::step::Step;
use crate::{cargo, tools};

/// Writes `docs/api` from the types that the server serves.
pub(crate) fn write() -> Result<()> {
    tools::ensure_build_dependencies()?;
    let step = Step::start("API reference", "building the generator");
    step.run(cargo::command().args(["build", "--workspace", "--example", "api_docs"]))?;
    let generator = cargo::target_dir()?.join("debug/examples/api_docs");
    step.run(Command::new(generator).arg(cargo::root().join("docs/api")))?;
    step.finish("written to docs/api");
    Ok(())
}
