//! `cargo xtask web` and `cargo xtask screenshots`, and the other steps that run npm in `web/`.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo::{self, Profile};
use crate::step::Step;
use crate::tools::{self, node};

/// Files and directories of `web/` from which `dist` is built, besides the configuration of Vite and TypeScript.
const BUILD_INPUTS: &[&str] = &["src", "public", "index.html", "package.json", "package-lock.json"];

/// Options of `cargo xtask screenshots`.
#[derive(clap::Args)]
pub(crate) struct ScreenshotOptions {
    /// Write every page, in both themes and at two widths, to target/screenshots instead
    #[arg(long)]
    all: bool,
}

fn dir() -> PathBuf {
    cargo::root().join("web")
}

/// Builds `web/dist`, unless it is up to date. Rewriting it would make Cargo link the binary again.
pub(crate) fn build() -> Result<()> {
    let (web, target) = (dir(), cargo::target_dir()?);
    let stamp = target.join("web.stamp");
    let sources = digest(&web, &build_inputs(&web)?)?;
    // The output is part of the stamp, because it may have been deleted or built from other sources by hand.
    let state = || anyhow::Ok(format!("{sources} {}", digest(&web, &list_files(&web.join("dist"))?)?));
    if fs::read_to_string(&stamp).ok() == Some(state()?) {
        eprintln!("web UI: up to date");
        return Ok(());
    }
    let mut build = script(&web, "build")?;
    let step = Step::start("web UI", "building");
    step.run(&mut build)?;
    fs::create_dir_all(&target).with_context(|| format!("create {}", target.display()))?;
    fs::write(&stamp, state()?).with_context(|| format!("write {}", stamp.display()))?;
    step.finish("built into web/dist");
    Ok(())
}

/// Checks the types, lints and formatting of the UI.
pub(crate) fn check() -> Result<()> {
    let mut check = script(&dir(), "check")?;
    let step = Step::start("web checks", "");
    step.run(&mut check)?;
    step.finish("ok");
    Ok(())
}

/// Generates the UI's types from the OpenAPI documents in the directory `documents`.
pub(crate) fn generate_types(documents: &Path) -> Result<()> {
    let mut generate = script(&dir().join("codegen"), "generate")?;
    let step = Step::start("web API types", "");
    step.run(generate.arg(documents))?;
    step.finish("written to web/src/api/generated");
    Ok(())
}

/// Runs the unit tests, and then the journeys unless `unit_only` is set. `name` selects test files by their path.
pub(crate) fn test(name: Option<&str>, unit_only: bool, args: &[String]) -> Result<()> {
    let web = dir();
    let has_tests = |subdir: &str, infix: &str| {
        let files = list_files(&web.join(subdir))?;
        let mut paths = files.iter().filter_map(|file| file.strip_prefix(&web).ok()?.to_str());
        anyhow::Ok(paths.any(|path| path.contains(infix) && path.contains(name.unwrap_or_default())))
    };
    let (unit, journeys) = (has_tests("src", ".test.")?, !unit_only && has_tests("e2e", ".spec.")?);
    ensure!(unit || journeys, "no test file in web/ has this text in its path");
    if unit {
        run_visibly("web unit tests", script(&web, "test")?.args(name).args(args))?;
    }
    if journeys {
        run_visibly("web journeys", browser_script("e2e")?.args(name).args(args))?;
    }
    Ok(())
}

/// Takes screenshots of a temporary installation with demo data.
pub(crate) fn screenshots(options: &ScreenshotOptions) -> Result<()> {
    let mut command = browser_script("screenshots")?;
    let output = if options.all {
        let output = cargo::target_dir()?.join("screenshots");
        command.env("HANSE_SCREENSHOTS", &output);
        output
    } else {
        command.env_remove("HANSE_SCREENSHOTS");
        cargo::root().join("docs/images")
    };
    run_visibly("screenshots", &mut command)?;
    eprintln!("screenshots: written to {}", output.display());
    Ok(())
}

/// Builds the binary, and returns a command for a script that starts an installation and opens it in a browser.
fn browser_script(name: &str) -> Result<Command> {
    tools::ensure_build_dependencies()?;
    tools::ensure_browser_test_tools()?;
    build()?;
    let binary = cargo::build_binary("hanse", Profile::Dev)?;
    let mut command = script(&dir(), name)?;
    command.env("HANSE_BIN", binary);
    // With these, the script would use another installation or another build of the UI than the one just built.
    command.env_remove("HANSE_URL").env_remove("HANSE_UI_DIST");
    Ok(command)
}

fn run_visibly(title: &str, command: &mut Command) -> Result<()> {
    eprintln!("{title}: running");
    let status = command.status().context("run npm")?;
    ensure!(status.success(), "the {title} failed ({status}); see the output above");
    Ok(())
}

/// Installs the packages of the npm project in `dir`, and returns a command that runs its script `name`.
fn script(dir: &Path, name: &str) -> Result<Command> {
    install_packages(dir)?;
    let mut command = node::npm(dir)?;
    command.args(["run", name, "--"]);
    Ok(command)
}

/// Runs `npm ci` if the lock file has changed since the last time.
fn install_packages(dir: &Path) -> Result<()> {
    let modules = dir.join("node_modules");
    let stamp = modules.join(".xtask-stamp");
    let lock = digest(dir, &[dir.join("package-lock.json")])?;
    // A link is the developer's own arrangement, and `npm ci` would empty its target.
    if modules.is_symlink() || fs::read_to_string(&stamp).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }
    let mut install = node::npm(dir)?;
    let step = Step::start("npm packages", "installing with npm ci");
    step.run(install.args(["ci", "--include=dev"]))?;
    fs::write(&stamp, lock).with_context(|| format!("write {}", stamp.display()))?;
    step.finish(&format!("installed in {}", modules.display()));
    Ok(())
}

/// Returns the files that affect the result of `npm run build`.
fn build_inputs(web: &Path) -> Result<Vec<PathBuf>> {
    let mut inputs = Vec::new();
    for entry in sorted_entries(web)? {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        if BUILD_INPUTS.contains(&name.as_ref()) || name.starts_with("tsconfig") || name.starts_with("vite") {
            inputs.extend(list_files(&entry)?);
        }
    }
    inputs.retain(|file| {
        !file
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .contains(".test.")
    });
    Ok(inputs)
}

/// Returns the files at or below `path` in a fixed order, or none if it does not exist.
fn list_files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(Vec::from_iter(path.is_file().then(|| path.to_owned())));
    }
    let mut files = Vec::new();
    for entry in sorted_entries(path)? {
        files.extend(list_files(&entry)?);
    }
    Ok(files)
}

fn sorted_entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).and_then(|entries| entries.map(|entry| entry.map(|e| e.path())).collect());
    let mut paths: Vec<PathBuf> = entries.with_context(|| format!("list {}", dir.display()))?;
    paths.sort();
    Ok(paths)
}

/// Returns a hash of the contents of `files` and of their paths below `root`.
fn digest(root: &Path, files: &[PathBuf]) -> Result<String> {
    let mut hasher = DefaultHasher::new();
    for file in files {
        let content = fs::read(file).with_context(|| format!("read {}", file.display()))?;
        (file.strip_prefix(root)?, content).hash(&mut hasher);
    }
    Ok(format!("{:016x}", hasher.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_inputs_cause_a_build() {
        let web = std::env::temp_dir().join(format!("hanse-xtask-web-{}", std::process::id()));
        fs::create_dir_all(&web).unwrap();
        let sources = || digest(&web, &build_inputs(&web).unwrap()).unwrap();
        for (file, content, rebuilds) in [
            ("src/pages/a.tsx", "1", true),
            ("src/pages/a.tsx", "1", false),
            ("src/pages/a.tsx", "2", true),
            ("src/pages/a.test.ts", "1", false),
            ("vite.config.ts", "1", true),
            ("package-lock.json", "1", true),
            ("e2e/a.spec.ts", "1", false),
            ("dist/index.html", "1", false),
            ("node_modules/a/index.js", "1", false),
        ] {
            let (before, path) = (sources(), web.join(file));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
            assert_eq!(sources() != before, rebuilds, "{file} {content}");
        }
        fs::remove_dir_all(&web).unwrap();
    }
}
