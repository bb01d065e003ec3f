//! Locates the binary under test and the third-party binaries.

use anyhow::{Context as _, Result, anyhow, bail};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

/// Number of output lines included in the error of a failed command.
const ERROR_CONTEXT_LINES: usize = 30;

/// Returns the standard output of a successful command, or an error with the end of its output.
pub(crate) fn checked_stdout(what: &str, output: Output) -> Result<String> {
    if output.status.success() {
        return String::from_utf8(output.stdout).context("the output is not UTF-8");
    }
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let shown = lines[lines.len().saturating_sub(ERROR_CONTEXT_LINES)..].join("\n");
    bail!("`{what}` failed with {}:\n{shown}", output.status)
}

/// Returns the binary under test: `HANSE_BIN` if it is set, or else one that cargo builds in this test's target
/// directory.
///
/// # Errors
///
/// Returns an error if the build fails.
pub fn binary() -> Result<PathBuf> {
    static BUILT: OnceLock<std::result::Result<PathBuf, String>> = OnceLock::new();
    let built = BUILT.get_or_init(|| build().map_err(|e| format!("{e:#}")));
    built.clone().map_err(|e| anyhow!(e))
}

fn build() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("HANSE_BIN") {
        return Ok(path.into());
    }
    // target/<profile>/deps/<test>
    let test_exe = std::env::current_exe().context("find this test's program")?;
    let profile = test_exe
        .parent()
        .and_then(Path::parent)
        .context("find the target folder")?;
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .args(["build", "--package", "hanse"])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo
        .arg("--target-dir")
        .arg(profile.parent().context("find the target folder")?);
    if profile.ends_with("release") {
        cargo.arg("--release");
    }
    checked_stdout("cargo build --package hanse", cargo.output().context("run cargo")?)?;
    Ok(profile.join("hanse"))
}

/// Returns the path of a pinned tool. See docs/design/0002-build-and-tools.md for the search order.
///
/// # Errors
///
/// Returns an error if the tool is not found.
pub fn tool(name: &str) -> Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let cache = || {
        let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?;
        Some(cache.join("hanse/kube-tools/current"))
    };
    let tools_dir = match variable("HANSE_KUBE_TOOLS") {
        Some(word) if word == Path::new("PATH") => None,
        Some(tools_dir) => Some(tools_dir),
        None => cache(),
    };
    match tools_dir.map(|f| f.join("bin").join(name)).filter(|f| f.is_file()) {
        Some(program) => Ok(program),
        None => {
            let path = std::env::var_os("PATH").unwrap_or_default();
            let mut found = std::env::split_paths(&path).map(|dir| dir.join(name));
            found
                .find(|f| f.is_file())
                .with_context(|| format!("{name} not found; build it with `cargo xtask kube-tools`"))
        }
    }
}

/// Returns the path of a third-party client installed by `cargo xtask kube-tools --clients`, or else found on `PATH`.
///
/// # Errors
///
/// Returns an error if the client is not found.
pub fn client(name: &str) -> Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let dirs = [
        variable("HANSE_KUBE_CLIENTS").map(|d| d.join("bin")),
        cache.map(|c| c.join("hanse/kube-tools/clients/bin")),
    ];
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut found = dirs.into_iter().flatten().chain(std::env::split_paths(&path));
    found
        .find_map(|dir| Some(dir.join(name)).filter(|f| f.is_file()))
        .with_context(|| format!("{name} not found; build it with `cargo xtask kube-tools --clients`"))
}
