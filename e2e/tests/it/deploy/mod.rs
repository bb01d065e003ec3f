//! The files in `deploy/`. These tests need no installation.

mod alerts;
mod charts;
mod files;

use hanse_testkit::repo_path;
use std::fs;

/// Returns the content of a file of the repository.
pub fn read(path: &str) -> String {
    fs::read_to_string(repo_path(path)).unwrap()
}

/// Returns the rest of each line that starts with `prefix`.
pub fn after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix(prefix))
        .collect()
}
