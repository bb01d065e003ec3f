//! The frozen declarations of everything that Hanse stores or sends (docs/TESTING.md#frozen-formats).
//!
//! They are read from the sources. That also covers private types, and fields that no sample would set.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::cargo;
use crate::tidy::{self, source};

mod protobuf;
mod rust;

const FROZEN_FILE: &str = "e2e/fixtures/formats.txt";
const HEADER: &str = "# What Hanse stores and sends. Read docs/TESTING.md#frozen-formats before you edit this file.\n";
const INDENT: &str = "    ";

/// Whether a member may be added to a frozen declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Addition {
    /// Earlier builds ignore it, and this build reads data without it.
    Compatible,
    Incompatible,
}

/// The fields, variants and attributes of one declaration, each as a line of text.
type Members = BTreeMap<String, Addition>;
/// Declarations by their file and name.
type Declarations = BTreeMap<String, Members>;

/// Adds the new declarations and members to the frozen ones, unless there is an incompatible change.
pub(crate) fn freeze() -> Result<()> {
    let root = cargo::root();
    let current = scan(&root)?;
    check(&root, &current)?;
    fs::write(root.join(FROZEN_FILE), render(&current)).with_context(|| format!("write {FROZEN_FILE}"))
}

fn check(root: &Path, current: &Declarations) -> Result<()> {
    let frozen = fs::read_to_string(root.join(FROZEN_FILE)).with_context(|| format!("read {FROZEN_FILE}"))?;
    let changes = incompatible_changes(&parse(&frozen), current);
    ensure!(
        changes.is_empty(),
        "the sources differ from {FROZEN_FILE}; see docs/TESTING.md#frozen-formats\n{}",
        changes.join("\n")
    );
    Ok(())
}

/// Returns the declarations in the product's sources.
fn scan(root: &Path) -> Result<Declarations> {
    let mut all = Declarations::new();
    for file in tidy::list_files(root)? {
        let scan_file = match file.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => rust::scan,
            Some("proto") => protobuf::scan,
            _ => continue,
        };

        // Git still lists a file whose deletion is not committed.
        let path = root.join(&file);
        if source::is_test_file(&file) || file.starts_with("xtask") || !path.exists() {
            continue;
        }

        let text = fs::read_to_string(&path).with_context(|| format!("read {}", file.display()))?;
        for (name, members) in scan_file(&file, &text) {
            all.insert(format!("{} {name}", file.display()), members);
        }
    }
    Ok(all)
}

fn incompatible_changes(frozen: &Declarations, current: &Declarations) -> Vec<String> {
    let mut changes = Vec::new();
    for (name, frozen_members) in frozen {
        let Some(members) = current.get(name) else {
            changes.push(format!("{name}: removed, renamed or moved"));
            continue;
        };

        for member in frozen_members.keys().filter(|member| !members.contains_key(*member)) {
            changes.push(format!("{name}: removed or changed `{member}`"));
        }
        for (member, addition) in members {
            if *addition == Addition::Incompatible && !frozen_members.contains_key(member) {
                changes.push(format!("{name}: added `{member}`, which is not optional"));
            }
        }
    }
    changes
}

fn render(declarations: &Declarations) -> String {
    let mut lines = vec![HEADER.to_owned()];
    for (name, members) in declarations {
        lines.push(name.clone());
        lines.extend(members.keys().map(|member| format!("{INDENT}{member}")));
    }
    lines.join("\n") + "\n"
}

fn parse(text: &str) -> Declarations {
    let mut declarations = Declarations::new();
    let mut name = "";
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let member = line.strip_prefix(INDENT);
        if member.is_none() {
            name = line;
        }

        let members = declarations.entry(name.to_owned()).or_default();
        members.extend(member.map(|member| (member.to_owned(), Addition::Compatible)));
    }
    declarations
}

/// Returns `text` on one line, with single spaces.
fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[cfg(test)]
mod tests;
