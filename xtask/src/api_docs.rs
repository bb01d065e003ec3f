//! `cargo xtask api-docs`: generates the reference of the management API, and the API types of the web UI. Gateway
//! tests fail when either is out of date.

use std::process::Command;

use anyhow::Result;

use crate::step::Step;
use crate::{cargo, tools, web};

/// Writes `docs/api` and `web/src/api/generated` from the types that the server serves.
pub(crate) fn write() -> Result<()> {
    tools::ensure_build_dependencies()?;
    let step = Step::start("API reference", "building the generator");
    step.run(cargo::command().args(["build", "--workspace", "--example", "api_docs"]))?;
    let target = cargo::target_dir()?;
    let documents = target.join("openapi");
    let mut generator = Command::new(target.join("debug/examples/api_docs"));
    step.run(generator.arg(cargo::root().join("docs/api")).arg(&documents))?;
    step.finish("written to docs/api");
    web::generate_types(&documents)
}
