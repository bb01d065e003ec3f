//! `cargo xtask api-docs`: generates the references of the management API and of the configuration files, and the API
//! types of the web UI. Tests of `hanse-gateway` and `hanse-local` fail when one is out of date.

use std::process::Command;

use anyhow::Result;

use crate::step::Step;
use crate::{cargo, tools, web};

/// Writes `docs/api`, `web/src/api/generated` and the tables of `docs/reference/configuration.md` from the types.
pub(crate) fn write() -> Result<()> {
    tools::ensure_build_dependencies()?;
    let step = Step::start("API reference", "building the generators");
    let examples = ["--example", "api_docs", "--example", "config_docs"];
    step.run(cargo::command().args(["build", "--workspace"]).args(examples))?;

    let target = cargo::target_dir()?;
    let documents = target.join("openapi");
    let mut generator = Command::new(target.join("debug/examples/api_docs"));
    step.run(generator.arg(cargo::root().join("docs/api")).arg(&documents))?;

    let mut generator = Command::new(target.join("debug/examples/config_docs"));
    step.run(generator.arg(cargo::root().join("docs/reference/configuration.md")))?;
    step.finish("written to docs/api and docs/reference/configuration.md");

    web::generate_types(&documents)
}
