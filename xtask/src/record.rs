//! Writes `docs/VERIFICATION.md`: the last recorded run of each suite, chaos scenario and benchmark.

use std::fs;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::{build, cargo, step};

const FILE: &str = "docs/VERIFICATION.md";
const HEADER: &str = "\
# Verification

This page lists the last recorded run of each [slow suite](TESTING.md), [chaos scenario](guides/chaos.md) and
[benchmark](bench/README.md). `cargo xtask e2e`, `chaos` and `bench` write it when they are given `--record`. Do not
edit it by hand. What is not listed has no recorded run.

A benchmark has passed if it ran to its end, whether or not it met its targets. \"Modified\" means that the checkout
differed from the commit in more than its documentation. Times include builds.

The build is a Cargo profile, or the directory of `HANSE_BIN` and the start of its SHA-256 checksum. `dist` holds the
files of a release. Such a binary can be older than the commit, which then identifies only the tests.

| Run | Arguments | Date (UTC) | Commit | Build | Time | Result |
|---|---|---|---|---|---|---|
";

/// The flag that the commands share.
#[derive(clap::Args)]
pub(crate) struct Record {
    /// Write the date, commit, profile and result to docs/VERIFICATION.md
    #[arg(long)]
    record: bool,
}

/// A run that has begun.
pub(crate) struct Run {
    /// The cells of its row that are known from the start.
    cells: String,
    started: Instant,
}

impl Record {
    /// Returns whether the user has asked for a record.
    pub(crate) fn is_requested(&self) -> bool {
        self.record
    }

    /// Notes the date and the commit, if the user has asked for a record. `name` identifies the row.
    pub(crate) fn begin(&self, name: &str, args: &[String], profile: &str) -> Result<Option<Run>> {
        if !self.record {
            return Ok(None);
        }
        let git = |args: &[&str]| step::stdout(Command::new("git").args(args).current_dir(cargo::root()));
        let commit = git(&["rev-parse", "--short=8", "HEAD"])?;
        // Earlier runs have written their records and results to docs.
        let is_clean = git(&["status", "--porcelain", "--", ":!docs", ":!*.md"])?.is_empty();
        let commit = format!("{}{}", commit.trim(), if is_clean { "" } else { ", modified" });
        let date = step::stdout(Command::new("date").args(["-u", "+%F"]))?;
        let args = args.join(" ").replace('|', "\\|");
        Ok(Some(Run {
            cells: format!("| `{name}` | {args} | {} | {commit} | {profile} |", date.trim()),
            started: Instant::now(),
        }))
    }

    /// Calls `action`, records its result if the user has asked for that, and returns it.
    pub(crate) fn run(
        &self,
        name: &str,
        args: &[String],
        profile: &str,
        action: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let run = self.begin(name, args, profile)?;
        let outcome = action();
        run.map_or(Ok(()), |run| run.finish(outcome.is_ok()))?;
        outcome
    }
}

impl Run {
    /// Writes the row.
    pub(crate) fn finish(self, passed: bool) -> Result<()> {
        let result = if passed { "Passed" } else { "**Failed**" };
        let row = format!("{} {} | {result} |", self.cells, step::elapsed(self.started.elapsed()));
        let path = cargo::root().join(FILE);
        let page = match fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            page => page.with_context(|| format!("read {FILE}"))?,
        };
        fs::write(path, with_row(&page, &row)).with_context(|| format!("write {FILE}"))?;
        eprintln!("recorded in {FILE}");
        Ok(())
    }
}

/// Describes `HANSE_BIN` for a row, or returns `profile` if that is not set.
pub(crate) fn build_under_test(profile: &str) -> Result<String> {
    let Some(binary) = build::prebuilt()? else {
        return Ok(profile.to_owned());
    };
    let checksum = step::sha256(&binary)?;
    let dir = binary.parent().and_then(|dir| dir.file_name()).unwrap_or_default();
    Ok(format!("{} {checksum:.8}", dir.display()))
}

/// Returns `page` with `row` in place of earlier rows of the same name.
///
/// Runs of the same commit with other arguments stay, because one benchmark can be the source of several figures.
fn with_row(page: &str, row: &str) -> String {
    let stays = |line: &&str| {
        let [same_name, same_args, same_commit] =
            [0, 1, 3].map(|column| line.split(" | ").nth(column) == row.split(" | ").nth(column));
        line.starts_with("| `") && (!same_name || (same_commit && !same_args))
    };
    let mut rows = Vec::from_iter(page.lines().filter(stays).chain([row]));
    rows.sort_unstable();
    format!("{HEADER}{}\n", rows.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_replaces_earlier_ones_except_its_variants_on_the_same_commit() {
        let earlier = "| `bench a` |  | 2027-01-01 | c1 | Passed |";
        let cases = [
            ("| `bench b` |  | 2027-01-01 | c2 | Passed |", true),
            ("| `bench a` | --x | 2027-01-02 | c1 | Passed |", true),
            ("| `bench a` | --x | 2027-01-01 | c2 | Passed |", false),
            ("| `bench a` |  | 2027-01-02 | c1 | Failed |", false),
        ];
        for (row, stays) in cases {
            let kept = if stays { format!("{earlier}\n") } else { String::new() };
            assert_eq!(with_row(&with_row("", earlier), row), format!("{HEADER}{kept}{row}\n"));
        }
    }
}
