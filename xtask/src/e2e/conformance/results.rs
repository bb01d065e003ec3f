//! The last result of each conformance test, kept as a Markdown page.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

const PASSED: &str = "Passed";
const FAILED: &str = "**Failed**";
const NOT_RUN: &str = "Not run yet";
const INTRODUCTION: &str = "\
`cargo xtask e2e conformance` writes this page. Do not edit it by hand. [Conformance](README.md) describes the setup and
the causes of failures. \"Binary\" is the beginning of the SHA-256 digest of the `hanse` that was tested.

| Test | Result | Date (UTC) | Binary | Time | Message |
|---|---|---|---|---|---|";

pub(super) struct Results {
    path: PathBuf,
    /// The name of each test, and the other cells of its row.
    rows: BTreeMap<String, String>,
}

impl Results {
    /// Reads the results of `tests` from a page, if it exists. Rows of other tests are dropped.
    pub(super) fn read(path: PathBuf, tests: &[&str]) -> Result<Self> {
        let page = match fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            page => page.with_context(|| format!("read {}", path.display()))?,
        };

        let stored = page
            .lines()
            .filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" | "));
        let stored = BTreeMap::from_iter(stored);

        let row = |test: &str| (test.to_owned(), stored.get(test).copied().unwrap_or(NOT_RUN).to_owned());
        let rows = tests.iter().copied().map(row).collect();
        Ok(Self { path, rows })
    }

    pub(super) fn has_passed(&self, test: &str) -> bool {
        self.rows.get(test).is_some_and(|row| row.starts_with(PASSED))
    }

    pub(super) fn has_failed(&self, test: &str) -> bool {
        self.rows.get(test).is_some_and(|row| row.starts_with(FAILED))
    }

    /// Replaces the result of a test, and writes the page. `details` are the date, the binary and the time.
    pub(super) fn set(&mut self, test: &str, details: [&str; 3], failure: Option<&str>) -> Result<()> {
        let details = details.join(" | ");
        let row = match failure.map(|message| message.replace('`', "'").replace('|', "\\|")) {
            None => format!("{PASSED} | {details}"),
            Some(message) => format!("{FAILED} | {details} | `{message}`"),
        };
        self.rows.insert(test.to_owned(), row);
        self.write()
    }

    /// Takes each result of `other`, unless this page has one of a later date, and writes the page.
    pub(super) fn merge(&mut self, other: &Self) -> Result<()> {
        for (test, theirs) in &other.rows {
            let ours = self.rows.entry(test.clone()).or_default();
            if theirs.split(" | ").nth(1) >= ours.split(" | ").nth(1) {
                ours.clone_from(theirs);
            }
        }
        self.write()
    }

    pub(super) fn summary(&self) -> String {
        let count = |result| self.rows.values().filter(|row| row.starts_with(result)).count();
        let [passed, failed, not_run] = [PASSED, FAILED, NOT_RUN].map(count);
        let total = self.rows.len();
        format!("Of {total} tests, {passed} passed, {failed} failed and {not_run} have not run yet.")
    }

    fn write(&self) -> Result<()> {
        let mut rows = Vec::from_iter(&self.rows);
        rows.sort_by_key(|(test, _)| !self.has_failed(test));
        let rows = Vec::from_iter(rows.iter().map(|(test, cells)| format!("| {test} | {cells} |\n"))).concat();
        let page = format!("# Conformance results\n\n{}\n\n{INTRODUCTION}\n{rows}", self.summary());
        let temporary = self.path.with_added_extension("part");
        let written = fs::write(&temporary, page).and_then(|()| fs::rename(&temporary, &self.path));
        written.with_context(|| format!("write {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_results_that_are_later_or_were_not_repeated() {
        let path = |name| std::env::temp_dir().join(format!("hanse-xtask-{name}-{}", std::process::id()));
        let read = |name| Results::read(path(name), &["a", "b", "c", "d"]).unwrap();
        for (test, date) in [("a", "1"), ("b", "3"), ("c", "1")] {
            read("recorded").set(test, [date, "x", "1 s"], None).unwrap();
        }
        for test in ["a", "b"] {
            read("local").set(test, ["2", "y", "1 s"], Some("x | y")).unwrap();
        }
        read("recorded").merge(&read("local")).unwrap();
        let merged = read("recorded");
        assert!(merged.has_failed("a") && merged.has_passed("b") && merged.has_passed("c"));
        assert!(merged.summary().ends_with("1 have not run yet."));
        for name in ["recorded", "local"] {
            fs::remove_file(path(name)).unwrap();
        }
    }
}
