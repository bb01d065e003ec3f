//! Checks that the client, which is `hanse` without its default features, stays portable to macOS and Windows.
//!
//! A build for those systems needs their C toolchains, so this reads the dependency graph and the sources instead.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::finding::Finding;
use super::source;
use crate::{cargo, step};

/// The workspace crates of the client, with their root modules.
const CRATES: [(&str, &str); 10] = [
    ("hanse", "cli/src/main.rs"),
    ("hanse-local", "cli/local/src/lib.rs"),
    ("hanse-base", "base/src/lib.rs"),
    ("hanse-crypto", "base/crypto/src/lib.rs"),
    ("hanse-net", "base/net/src/lib.rs"),
    ("hanse-os", "base/os/src/lib.rs"),
    ("hanse-telemetry", "base/telemetry/src/lib.rs"),
    ("hanse-template", "api/template/src/lib.rs"),
    ("hanse-api", "api/src/lib.rs"),
    ("hanse-meta", "api/meta/src/lib.rs"),
];
/// Libraries that the client for Windows must not contain.
const SERVER_LIBRARIES: [&str; 5] = ["rocksdb", "rustix", "landlock", "seccompiler", "close_fds"];
/// Parts of the standard library, tokio and libc that Windows or macOS lacks.
const UNIX_NAMES: [&str; 6] = ["::unix", "os::linux", "os::fd", "UnixStream", "UnixListener", "libc::"];
/// Attributes that keep an item out of the client for Windows.
const EXCLUSIONS: [&str; 3] = ["#[cfg(feature", "#[cfg(unix)]", "#[cfg(test)]"];

/// Checks the client's dependencies and modules. `files` has each Rust file after [`source::code_only`].
pub(super) fn check(root: &Path, files: &[(PathBuf, String)]) -> Result<Vec<Finding>> {
    let mut tree = cargo::command();
    tree.current_dir(root).arg("tree").args(cargo::CLIENT);
    tree.args(["--target=x86_64-pc-windows-msvc", "--edges=normal", "--prefix=none"]);
    let mut findings = check_dependencies(&step::stdout(tree.args(cargo::locked()))?);
    for (_, module) in CRATES {
        check_module(Path::new(module), files, &mut findings);
    }
    Ok(findings)
}

fn check_dependencies(tree: &str) -> Vec<Finding> {
    let is_forbidden = |name: &&str| {
        SERVER_LIBRARIES.contains(name) || name.starts_with("hanse") && !CRATES.iter().any(|(own, _)| own == name)
    };
    let names = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    Vec::from_iter(names.into_iter().filter(is_forbidden).map(|name| {
        let message = format!("the client must not depend on {name}: put it behind the feature `server`");
        Finding::new(Path::new("cli/Cargo.toml"), 1, "layers", message)
    }))
}

/// Checks the module in `file` if it exists, and those of its children that the client has.
fn check_module(file: &Path, files: &[(PathBuf, String)], findings: &mut Vec<Finding>) {
    let Some((_, code)) = files.iter().find(|(path, _)| path == file) else {
        return;
    };
    let dir = if ["main.rs", "lib.rs", "mod.rs"].iter().any(|name| file.ends_with(name)) {
        file.with_file_name("")
    } else {
        file.with_extension("")
    };
    let excluded = source::item_lines(code, &EXCLUSIONS);
    for (number, line) in (1..).zip(code.lines()) {
        if excluded.iter().any(|range| range.contains(&number)) {
            continue;
        }
        if let Some(name) = UNIX_NAMES.iter().find(|name| has_name(line, name)) {
            let message = format!("`{name}` is not portable: put it behind cfg(unix) or the feature `server`");
            findings.push(Finding::new(file, number, "layers", message));
        }
        if let Some(child) = line.split_once("mod ").and_then(|(_, rest)| rest.strip_suffix(';')) {
            check_module(&dir.join(child).with_extension("rs"), files, findings);
            check_module(&dir.join(child).join("mod.rs"), files, findings);
        }
    }
}

/// Returns true if `line` has `name`, other than as the start of a longer name such as `unix_seconds`.
fn has_name(line: &str, name: &str) -> bool {
    line.split(name).skip(1).any(|rest| !rest.starts_with('_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_crates_and_linux_libraries_are_reported_once() {
        assert!(check_dependencies("hanse v1\nhanse-api v1 (/api)\ntokio v1").is_empty());
        assert_eq!(check_dependencies("hanse-agent v1\nrustix v1\nrustix v1 (*)").len(), 2);
    }

    #[test]
    fn unix_calls_are_reported_only_where_the_client_compiles_them() {
        let files = [
            ("main.rs", "#[cfg(feature = \"server\")]\nmod daemon;\npub mod a;"),
            ("daemon.rs", "use std::os::unix;"),
            ("a/mod.rs", "mod b;\nuse time::unix_seconds;"),
            ("a/b.rs", "#[cfg(unix)]\nfn f() {\nos::unix::g();\n}\nuse os::unix;"),
        ];
        let files = files.map(|(path, text)| (PathBuf::from(path), source::code_only(text)));
        let mut findings = Vec::new();
        check_module(Path::new("main.rs"), &files, &mut findings);
        let places = Vec::from_iter(findings.iter().map(|found| (found.file.as_path(), found.line)));
        assert_eq!(places, [(Path::new("a/b.rs"), 5)]);
    }
}
