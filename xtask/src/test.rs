//! `cargo xtask test`: runs the tests with cargo-nextest, which `.config/nextest.toml` configures, and the tests of
//! the web UI.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cargo::{self, Profile};
use crate::step::Step;
use crate::{check, tools, web};

/// Crate through which tests find external programs. A package that does not depend on it needs none.
const TESTKIT: &str = "hanse-testkit";
/// Packages whose tests run the `hanse` binary, although Cargo does not know that they depend on it.
const RUN_HANSE: [&str; 2] = ["hanse-chaos-tests", "hanse-bench"];
/// Names that select the tests of the web UI, which are not written in Rust.
const WEB: [&str; 2] = ["web", "hanse-web"];

/// Selection of tests. An empty selection runs the static checks and all tests.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Build and run only the tests of this package. `web` selects the unit tests and journeys of the web UI
    #[arg(short, long, value_name = "NAME")]
    package: Vec<String>,
    /// Build and run only unit tests
    #[arg(long)]
    lib: bool,
    /// Run only tests whose names contain this text
    name: Option<String>,
    /// Arguments for the test harness, such as --nocapture
    #[arg(last = true)]
    harness_args: Vec<String>,
}

impl Options {
    /// Returns the selection as arguments of `cargo nextest run`.
    pub(crate) fn nextest_args(&self) -> Vec<String> {
        let mut args = Vec::from_iter(self.package.iter().map(|name| format!("--package={name}")));
        args.push(
            if args.is_empty() {
                "--workspace"
            } else {
                cargo::UNIFY_FEATURES
            }
            .to_owned(),
        );
        args.extend(self.lib.then(|| "--lib".to_owned()));
        args.extend(self.name.clone());
        if !self.harness_args.is_empty() {
            args.push("--".to_owned());
            args.extend(self.harness_args.iter().cloned());
        }
        args
    }

    fn selects_everything(&self) -> bool {
        self.package.is_empty() && !self.lib && self.name.is_none()
    }

    fn selects_any(&self, packages: &[&str]) -> bool {
        self.package.iter().any(|name| packages.contains(&name.as_str()))
    }

    /// Returns true if the selected tests run external programs. Fails if a selected package does not exist.
    fn needs_tools(&self, metadata: &Value) -> Result<bool> {
        let members = metadata["packages"].as_array().map(Vec::as_slice).unwrap_or_default();
        let mut uses_testkit = self.package.is_empty();
        for name in &self.package {
            let Some(member) = members.iter().find(|member| member["name"] == **name) else {
                let names = Vec::from_iter(members.iter().filter_map(|member| member["name"].as_str()));
                bail!("there is no package `{name}`; choose from {}", names.join(", "));
            };
            let mut dependencies = member["dependencies"].as_array().into_iter().flatten();
            uses_testkit |= dependencies.any(|dependency| dependency["name"] == TESTKIT);
        }
        Ok(uses_testkit && !self.lib)
    }
}

/// Runs the selected tests, and builds and installs only what they need.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.selects_any(&WEB) {
        ensure!(options.package.len() == 1, "select `web` without other packages");
        return web::test(options.name.as_deref(), options.lib, &options.harness_args);
    }
    let needs_tools = options.needs_tools(&cargo::metadata()?)?;
    if options.selects_everything() {
        check::run()?;
    } else {
        tools::ensure_build_dependencies()?;
        if options.package.is_empty() || options.selects_any(&["hanse"]) || options.selects_any(&RUN_HANSE) {
            web::build()?;
        }
    }
    if needs_tools {
        tools::ensure_test_tools()?;
        if options.selects_any(&RUN_HANSE) {
            cargo::build_binary("hanse", Profile::Dev)?;
        }
    }
    nextest(&options.nextest_args(), &[])?;
    if options.selects_everything() {
        // nextest does not run documentation tests.
        let step = Step::start("documentation tests", "");
        step.run(
            cargo::command()
                .args(["test", "--doc", "--workspace"])
                .args(cargo::locked()),
        )?;
        step.finish("ok");
        web::test(None, false, &[])?;
    }
    Ok(())
}

/// Runs `cargo nextest run` with `args`, and fails if any test fails.
pub(crate) fn nextest(args: &[String], env: &[(&str, &Path)]) -> Result<()> {
    let mut nextest = Command::new(tools::programs::cargo_nextest()?);
    nextest.current_dir(cargo::root()).env("RUST_BACKTRACE", "1");
    for (name, _removed) in cargo::command().get_envs() {
        nextest.env_remove(name);
    }
    nextest.envs(env.iter().copied());
    nextest.args(["nextest", "run"]).args(cargo::locked()).args(args);
    eprintln!("tests: cargo nextest run {}", args.join(" "));
    let status = nextest.status().context("run cargo-nextest")?;
    ensure!(status.success(), "the tests failed ({status}); see the output above");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_are_installed_only_for_tests_that_run_them() {
        let metadata = serde_json::json!({"packages": [
            {"name": "pure", "dependencies": [{"name": "serde"}]},
            {"name": "real", "dependencies": [{"name": TESTKIT}]},
        ]});
        let needs_tools = |packages: &[&str], lib| {
            let options = Options {
                package: packages.iter().map(|&name| name.to_owned()).collect(),
                lib,
                name: None,
                harness_args: Vec::new(),
            };
            options.needs_tools(&metadata)
        };
        assert!(needs_tools(&[], false).unwrap());
        assert!(needs_tools(&["pure", "real"], false).unwrap());
        assert!(!needs_tools(&["pure"], false).unwrap());
        assert!(!needs_tools(&["real"], true).unwrap());
        let error = needs_tools(&["typo"], false).unwrap_err().to_string();
        assert!(error.contains("choose from pure, real"), "{error}");
    }
}
