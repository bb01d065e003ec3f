//! `cargo xtask web`, and the other steps that run npm in `web/`.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::Step;
use crate::tools::node;
use crate::{cargo, progress};

/// Files and directories of `web/` from which `dist` is built, besides the configuration of Vite and TypeScript.
const BUILD_INPUTS: &[&str] = &["src", "public", "index.html", "package.json", "package-lock.json"];

/// Returns the directory of the web UI.
pub(crate) fn dir() -> PathBuf {
    cargo::root().join("web")
}

/// Builds `web/dist`, unless it is up to date. Rewriting it would make Cargo link the binary again.
pub(crate) fn build() -> Result<()> {
    let web = dir();
    let target = cargo::target_dir()?;
    let stamp = target.join("web.stamp");
    let sources = digest(&web, &build_inputs(&web)?)?;

    // The output is part of the stamp, because it may have been deleted or built from other sources by hand.
    let state = || anyhow::Ok(format!("{sources} {}", digest(&web, &list_files(&web.join("dist"))?)?));
    if fs::read_to_string(&stamp).ok() == Some(state()?) {
        progress::print("web UI: up to date");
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

/// Installs the packages of the npm project in `dir`, and returns a command that runs its script `name`.
pub(crate) fn script(dir: &Path, name: &str) -> Result<Command> {
    install_packages(dir)?;
    let mut command = node::npm(dir)?;
    command.args(["run", name, "--"]);
    Ok(command)
}

/// Runs `npm ci` if the lock file has changed since the last time.
pub(crate) fn install_packages(dir: &Path) -> Result<()> {
    let modules = dir.join("node_modules");
    let stamp = modules.join(".xtask-stamp");
    let lock = digest(dir, &[dir.join("package-lock.json")])?;
    // A link is the developer's own arrangement, and `npm ci` would empty its target.
    if modules.is_symlink() || fs::read_to_string(&stamp).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }

    let mut install = node::npm(dir)?;
    let step = Step::start("npm packages", "installing with npm ci");
    step.run(install.args(["ci", "--include=dev", "--no-audit", "--no-fund"]))?;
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
    // The presets of the provider form.
    inputs.extend(list_files(&web.join("../deploy/examples/nodes"))?);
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
pub(crate) fn list_files(path: &Path) -> Result<Vec<PathBuf>> {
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
            let before = sources();
            let path = web.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
            assert_eq!(sources() != before, rebuilds, "{file} {content}");
        }
        fs::remove_dir_all(&web).unwrap();
    }
}
