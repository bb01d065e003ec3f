//! Finds or installs a Node.js that can build the web UI.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::packages::{self, on_path};
use super::versions::{NodeVersions, Versions};
use super::{cache, conda};
use crate::progress;
use crate::step::Step;

/// Returns a command that runs npm in `dir`. Installs Node.js first if the one on `PATH` is missing or too old.
pub(crate) fn npm(dir: &Path) -> Result<Command> {
    let mut command = Command::new("npm");
    command.current_dir(dir).env("npm_config_update_notifier", "false");
    if !is_on_path() {
        // npm and the programs that it starts look for `node` on PATH.
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::iter::once(install()?.join("bin")).chain(std::env::split_paths(&path));
        command.env("PATH", std::env::join_paths(dirs).context("extend PATH")?);
    }
    Ok(command)
}

fn is_on_path() -> bool {
    let output = Command::new("node").arg("--version").output();
    on_path("npm").is_some() && output.is_ok_and(|output| is_supported(&String::from_utf8_lossy(&output.stdout)))
}

/// Returns true if Vite runs on the Node.js that prints `version`.
fn is_supported(version: &str) -> bool {
    let mut numbers = version.trim_start_matches('v').split('.').map(str::parse::<u32>);
    matches!(
        (numbers.next(), numbers.next()),
        (Some(Ok(20)), Some(Ok(19..))) | (Some(Ok(22)), Some(Ok(12..))) | (Some(Ok(23..)), _)
    )
}

/// Installs Node.js and npm from conda-forge, or else from the npm registry, and returns their directory.
pub(super) fn install() -> Result<PathBuf> {
    let versions = Versions::read()?.node;
    let parent = cache::root()?.join("tools");
    let key = format!("node-{}", versions.node);
    cache::ensure("Node.js", &parent, &key, &["bin/node", "bin/npm"], |step, out| {
        if conda::client().is_some() {
            match conda::install(step, out, &[format!("nodejs={}", versions.node)], &["node", "npm"]) {
                Ok(()) => return Ok(()),
                Err(error) => progress::print(&format!(
                    "Node.js: no package from conda-forge, using npm instead: {error:#}"
                )),
            }
        }
        install_with_npm(step, out, &versions)
    })
}

/// Downloads Node.js with the system's npm, however old. Debian's npm runs only on Debian's Node.js, so a matching one
/// is downloaded too.
fn install_with_npm(step: &Step, out: &Path, versions: &NodeVersions) -> Result<()> {
    packages::install_npm()?;

    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "x64" };
    let package = format!("node-linux-{architecture}");
    step.report(&format!("downloading {package} {} from npm", versions.node));
    let mut install = Command::new("npm");
    install.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix"]);
    install.arg(out).arg(format!("{package}@{}", versions.node));
    step.run(install.arg(format!("npm@{}", versions.npm)))?;

    let bin = out.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("create {}", bin.display()))?;
    let modules = Path::new("../node_modules");
    cache::relink(&bin.join("node"), &modules.join(package).join("bin/node"))?;
    cache::relink(&bin.join("npm"), &modules.join("npm/bin/npm-cli.js"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_that_run_vite_are_supported() {
        for (version, supported) in [
            ("v18.20.4\n", false),
            ("v20.18.3\n", false),
            ("v20.19.0\n", true),
            ("v21.7.3\n", false),
            ("v22.11.0\n", false),
            ("v22.12.0\n", true),
            ("v24.0.0\n", true),
            ("", false),
        ] {
            assert_eq!(is_supported(version), supported, "{version}");
        }
        assert!(is_supported(&Versions::read().unwrap().node.node));
    }
}
