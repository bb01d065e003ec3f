//! `cargo xtask advisories`: compares third-party code with the current security advisories. It needs the network.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::json;

use crate::dist::inventory::{self, Component};
use crate::stages::Stage;
use crate::tools::{kubernetes, node, programs};
use crate::{cargo, step, web};

/// The exit code with which govulncheck says that it has found advisories.
const GOVULNCHECK_FOUND: i32 = 3;

/// Returns one stage for each language.
pub(crate) fn stages() -> Vec<Stage<'static>> {
    vec![
        Stage::new("Rust crates", crates),
        Stage::new("npm packages", npm_packages),
        Stage::new("Go programs", go_programs),
    ]
}

fn crates() -> Result<()> {
    let mut deny = Command::new(programs::cargo_deny()?);
    deny.current_dir(cargo::root()).args(["check", "advisories"]);
    step::run_visibly("cargo-deny", &mut deny)
}

/// Checks the packages that the web UI may contain, without the tools that build and test it.
fn npm_packages() -> Result<()> {
    let mut audit = node::npm(&web::dir())?;
    audit.args(["audit", "--package-lock-only", "--omit=dev"]);
    step::run_visibly("npm audit", &mut audit)
}

/// Checks the Go programs in the image and in the Debian package.
fn go_programs() -> Result<()> {
    let govulncheck = programs::govulncheck()?;
    let kube_tools = kubernetes::ensure_default()?.context("HANSE_KUBE_TOOLS must name a directory")?;
    let file = cargo::target_dir()?.join("govulncheck-input.json");

    for program in [programs::helm()?, programs::tofu()?, kube_tools.join("bin/kwok")] {
        let input = govulncheck_input(&inventory::go_modules(&program)?)?;
        fs::write(&file, input).with_context(|| format!("write {}", file.display()))?;

        let name = program.display().to_string();
        run_govulncheck(&name, Command::new(&govulncheck).arg("-mode=binary").arg(&file))?;
    }
    Ok(())
}

/// Describes a program as `govulncheck -mode=extract` would, because govulncheck cannot read conda-forge's OpenTofu.
///
/// The format may change with the pinned version of govulncheck, which rejects a header that it does not know.
fn govulncheck_input(components: &[Component]) -> Result<String> {
    let mut go_version = None;
    let mut modules = Vec::new();
    for component in components.iter().filter(|component| component.kind == "golang") {
        if component.name == "stdlib" {
            go_version = Some(format!("go{}", component.version));
        } else {
            modules.push(json!({ "Path": component.name, "Version": component.version }));
        }
    }

    let go_version = go_version.context("the program does not name its version of Go")?;
    let header = json!({ "name": "govulncheck-extract", "version": "0.1.0" });
    let program = json!({ "modules": modules, "goVersion": go_version, "goos": "linux", "goarch": "amd64" });
    Ok(format!("{header}\n{program}\n"))
}

/// Prints the advisories of the program `name`, and fails only if the check cannot be made.
///
/// An advisory would block every release until the program's own project has made one, because govulncheck has no
/// list of exceptions.
fn run_govulncheck(name: &str, govulncheck: &mut Command) -> Result<()> {
    eprintln!("Checking {name}");
    let status = govulncheck.status().context("start govulncheck")?;

    match status.code() {
        Some(0) => {}
        Some(GOVULNCHECK_FOUND) => eprintln!("warning: {name} has advisories; review them as docs/RELEASING.md says"),
        _ => bail!("govulncheck could not check {name} ({status}); see the output above"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_program_may_have_advisories_but_must_be_checked() {
        let check = |script| run_govulncheck("helm", Command::new("sh").args(["-c", script]));

        assert!(check("exit 0").is_ok());
        assert!(check("exit 3").is_ok());
        assert!(check("exit 1").is_err());
    }

    #[test]
    fn govulncheck_gets_the_modules_and_the_version_of_go() {
        let component = |kind, name, version| Component::new(kind, name, version, None, Vec::new());
        let components = [
            component("golang", "stdlib", "1.26.3"),
            component("golang", "golang.org/x/net", "v0.52.0"),
            component("conda", "opentofu", "1.11.5"),
        ];

        let input = govulncheck_input(&components).unwrap();
        let program: serde_json::Value = serde_json::from_str(input.lines().nth(1).unwrap()).unwrap();
        assert_eq!(program["goVersion"], "go1.26.3");
        assert_eq!(
            program["modules"],
            json!([{ "Path": "golang.org/x/net", "Version": "v0.52.0" }])
        );
    }
}
