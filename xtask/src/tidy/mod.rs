//! Project rules that rustc and clippy cannot check. `docs/STYLE.md` gives the reasons.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

mod bindings;
mod client;
mod code;
mod cycles;
mod finding;
mod installations;
mod layers;
mod prose;
pub(crate) mod source;

pub(crate) use finding::Finding;

/// Directory of generated TypeScript, to which no rule applies.
const GENERATED_TYPES: &str = "web/src/api/generated";

/// Checks every file that git tracks or would track, and returns the violations sorted by location.
pub(crate) fn check(root: &Path) -> Result<Vec<Finding>> {
    let mut findings = layers::check(root)?;
    let mut rust_files = Vec::new();
    for file in list_files(root)?
        .into_iter()
        .filter(|file| !file.starts_with(GENERATED_TYPES))
    {
        // The file is binary, or deleted but not yet committed.
        let Ok(text) = fs::read_to_string(root.join(&file)) else {
            continue;
        };

        findings.extend(prose::check(&file, &text));
        if file.extension().is_some_and(|extension| extension == "rs") {
            let code = source::code_only(&text);
            findings.extend(code::check(&file, &code));
            findings.extend(bindings::check(&file, &code));
            findings.extend(code::check_paths(&file, &text));
            findings.extend(installations::check(&file, &code));
            rust_files.push((file, code));
        } else if source::is_typescript(&file) {
            findings.extend(code::check_length(&file, &text));
            findings.extend(bindings::check(&file, &text));
        }
    }

    findings.extend(client::check(root, &rust_files)?);
    findings.extend(cycles::check(&rust_files));
    findings.sort_by(|a, b| (&a.file, a.line).cmp(&(&b.file, b.line)));
    Ok(findings)
}

/// Returns the files that git tracks or would track, relative to `root`.
pub(crate) fn list_files(root: &Path) -> Result<Vec<PathBuf>> {
    let output = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()
        .context("run git ls-files")?;
    ensure!(
        output.status.success(),
        "git ls-files failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let names = String::from_utf8_lossy(&output.stdout);
    Ok(names.split_terminator('\0').map(PathBuf::from).collect())
}
