//! Runs the examples in doc comments, which nextest does not.
//!
//! rustdoc expands a whole crate to look for examples, so it runs only on the crates whose sources may have one.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::build::{self, Profile};
use crate::step::Step;
use crate::{cargo, web};

/// Languages of the code blocks that are known not to be Rust.
const OTHER_LANGUAGES: [&str; 6] = ["text", "console", "sh", "json", "toml", "yaml"];

/// Runs the documentation tests of the workspace.
pub(crate) fn run() -> Result<()> {
    let step = Step::start("documentation tests", "");

    let metadata = cargo::metadata()?;
    let mut selection = Vec::new();
    for package in metadata["packages"]
        .as_array()
        .context("cargo metadata lists no packages")?
    {
        if package_may_have_example(package)? {
            selection.extend(["--package", package["name"].as_str().context("a package has no name")?]);
        }
    }

    if selection.is_empty() {
        step.finish("no crate has examples");
        return Ok(());
    }

    step.run(build::command("test", Profile::Dev)?.arg("--doc").args(selection))?;
    step.finish("ok");
    Ok(())
}

fn package_may_have_example(package: &Value) -> Result<bool> {
    let targets = package["targets"].as_array().context("a package has no targets")?;
    let Some(library) = targets.iter().find(|target| target["doctest"] == true) else {
        return Ok(false);
    };

    let crate_root = library["src_path"].as_str().context("a library has no path")?;
    for file in web::list_files(&Path::new(crate_root).with_file_name(""))? {
        if file.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
            if may_have_example(&source) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns true if the doc comments in `source` have a Rust code block, or are in a form that this does not read.
fn may_have_example(source: &str) -> bool {
    let mut in_other_block = false;
    let mut in_paragraph = false;

    for line in source.lines().map(str::trim) {
        if line.starts_with("/**") || line.starts_with("/*!") || line.contains("doc = include_str!") {
            return true;
        }
        let Some(text) = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")) else {
            in_other_block = false;
            in_paragraph = false;
            continue;
        };

        let fence = ["```", "~~~"].iter().find_map(|fence| text.trim().strip_prefix(fence));
        let is_indented_block = !in_paragraph && text.starts_with("    ");
        match fence {
            Some(_) if in_other_block => in_other_block = false,
            Some(language) if OTHER_LANGUAGES.contains(&language) => in_other_block = true,
            Some(_) => return true,
            None if is_indented_block && !in_other_block => return true,
            None => {}
        }
        in_paragraph = !text.is_empty();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rust_blocks_in_doc_comments_are_examples() {
        for (source, expected) in [
            ("/// ```\n/// a();\n/// ```", true),
            ("    //! ```no_run\n    //! a();\n    //! ```", true),
            ("/// ```text\n/// a\n/// ```\n/// ~~~rust\n/// a();\n/// ~~~", true),
            ("/// Example:\n///\n///     a();", true),
            ("#![doc = include_str!(\"../README.md\")]", true),
            ("/// ```text\n///\n///     a\n/// ```", false),
            ("/// - An item\n///     that continues.", false),
            ("// ```\nfn a() {}", false),
        ] {
            assert_eq!(may_have_example(source), expected, "{source}");
        }
    }
}
