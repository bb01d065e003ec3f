//! `cargo xtask test`: runs the tests with cargo-nextest, which `.config/nextest.toml` configures, and the tests of
//! the web UI.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use crate::build::{self, Profile};
use crate::cargo;
use crate::stages::{self, Stage};
use crate::step::{self, Step};
use crate::web_runner::Set;
use crate::{doctests, jobs, tools};

/// Crate through which tests find external programs. A package that does not depend on it needs none.
const TESTKIT: &str = "hanse-testkit";
/// Packages whose tests run the `hanse` binary, although Cargo does not know that they depend on it.
const RUN_HANSE: [&str; 3] = ["hanse-e2e", "hanse-chaos-tests", "hanse-bench"];
/// Names that select the tests of the web UI, which are not written in Rust.
const WEB: [&str; 2] = ["web", "hanse-web"];

/// Selection of tests. An empty selection runs all tests of the default tier.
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
        if self.package.is_empty() {
            args.push("--workspace".to_owned());
        } else {
            args.push(cargo::UNIFY_FEATURES.to_owned());
        }

        // By default, Cargo also builds the examples, which no test runs and which clippy checks.
        args.push(if self.lib { "--lib" } else { "--tests" }.to_owned());

        args.extend(self.name.clone());
        if !self.harness_args.is_empty() {
            args.push("--".to_owned());
            args.extend(self.harness_args.iter().cloned());
        }
        args
    }

    /// Returns true if the selection is empty.
    pub(crate) fn selects_everything(&self) -> bool {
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
    if !options.selects_everything() {
        return commands(options)?.iter_mut().try_for_each(run_tests);
    }

    stages::run(vec![
        Stage::new("Rust tests", || run_tests(&mut rust_command(options)?)),
        Stage::new("Documentation tests", doctests::run),
        Stage::new("Web unit tests", || run_tests(&mut Set::Unit.command()?)),
        Stage::new("Browser journeys", || run_tests(&mut Set::Journeys.command()?)),
    ])
}

/// Builds and installs what the selected tests need, and returns the commands that run them.
pub(crate) fn commands(options: &Options) -> Result<Vec<Command>> {
    if !options.selects_any(&WEB) {
        return Ok(vec![rust_command(options)?]);
    }

    ensure!(options.package.len() == 1, "select `web` without other packages");

    let mut sets = vec![Set::Unit];
    if !options.lib {
        sets.push(Set::Journeys);
    }

    let mut commands = Vec::new();
    for set in sets {
        if set.has_file(options.name.as_deref().unwrap_or_default())? {
            let mut command = set.command()?;
            command.args(&options.name).args(&options.harness_args);
            commands.push(command);
        }
    }
    ensure!(!commands.is_empty(), "no test file in web/ has this text in its path");
    Ok(commands)
}

/// Runs a test runner, and fails if any test fails.
pub(crate) fn run_tests(runner: &mut Command) -> Result<()> {
    step::run_visibly("the tests", runner)
}

fn rust_command(options: &Options) -> Result<Command> {
    let needs_tools = options.needs_tools(&cargo::metadata()?)?;
    let args = options.nextest_args();
    let selection = Vec::from_iter(args.iter().take_while(|arg| *arg != "--").cloned());

    if needs_tools {
        jobs::join(|| build_tests(options, &selection), tools::ensure_test_tools)?;
    } else {
        build_tests(options, &selection)?;
    }

    let mut run = nextest("run")?;
    if let Some((modules, reason)) = skipped_modules()? {
        let filter = format!("test(/(^|::)({modules})::/)");
        let mut list = nextest("list")?;
        list.args(["--message-format=oneline", "--filterset", &filter]);
        for test in step::stdout(list.args(selection))?.lines() {
            eprintln!("        SKIP [{reason}] {test}");
        }
        run.arg(format!("--filterset=not {filter}"));
    }
    run.args(args);
    Ok(run)
}

/// Builds the tests that the nextest arguments `selection` name, and the `hanse` binary if they run it.
fn build_tests(options: &Options, selection: &[String]) -> Result<()> {
    if options.selects_any(&RUN_HANSE) && !options.lib {
        build::hanse(Profile::Dev)?;
    } else if options.package.is_empty() || options.selects_any(&["hanse"]) {
        build::prepare(Profile::Dev)?;
    } else {
        tools::ensure_build_dependencies()?;
    }

    let mut build = nextest("run")?;
    let step = Step::start("tests", "building");
    step.run(build.arg("--no-run").args(selection))?;
    step.finish("built");
    Ok(())
}

/// Returns a pattern of the test modules that cannot run here, and the reason.
fn skipped_modules() -> Result<Option<(&'static str, &'static str)>> {
    if !tools::packages::is_root()? {
        return Ok(Some(("as_root|with_memory_cgroup", "needs root")));
    }
    let cgroup = std::fs::File::options().write(true).open("/sys/fs/cgroup/memory/tasks");
    Ok(cgroup.is_err().then_some(("with_memory_cgroup", "needs cgroup v1")))
}

/// Returns the command `cargo nextest SUBCOMMAND`.
pub(crate) fn nextest(subcommand: &str) -> Result<Command> {
    let mut nextest = Command::new(tools::programs::cargo_nextest()?);
    nextest.current_dir(cargo::root()).env("RUST_BACKTRACE", "1");
    for (name, _removed) in cargo::command().get_envs() {
        nextest.env_remove(name);
    }
    nextest.args(["nextest", subcommand]).args(cargo::locked());
    Ok(nextest)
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
