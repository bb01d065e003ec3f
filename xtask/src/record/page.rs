//! Renders the log of recorded runs as Markdown.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Entry;
use super::seeds::Seeds;
use crate::step;

/// Number of failures, missed targets or omissions that a row shows. The log has all.
const MAX_ITEMS: usize = 10;

const INTRODUCTION: &str = "\
# Verification

This page shows the recorded runs of the [slow suites](TESTING.md), the [chaos scenarios](guides/chaos.md), the
simulation and the [benchmarks](bench/README.md). With `--record`, `cargo xtask e2e`, `chaos`, `sim` and `bench` append
their result to [a log](verification.jsonl), and render this page from it. After a merge, `cargo xtask verification`
renders it again. Do not edit either file by hand. What is not listed has no recorded run.
A run that is interrupted, for example with Ctrl-C, is not recorded.

When you know why a run failed, add that to its row under [Failures](#failures) with
`cargo xtask verification --explain NUMBER \"CAUSE\"`. Name the commit that fixed it, if there is one.

These results do not count as passes:

- **Failed:** a test or a checker failed, or the command ended with an error, even one of its build.
- **Missed:** a benchmark missed a target. Its arguments select the workloads and their size.
- **Partial:** nothing failed, but a checker had no evidence, a fault had no effect, or a test or a measurement was
  left out.
- **Unrated:** nothing failed, but the run is older than the log, and its targets or omissions were not recorded. The
  pages of the benchmarks have their figures, many of which are misses.

The runs up to commit `44aac2cc` come from the history of this page, which then kept only the last run. A failure that
was overwritten before a commit is missing.

\"Modified\" means that the checkout differed from the commit in more than its documentation. Times include builds. The
build is a Cargo profile, or the directory of `HANSE_BIN` and the start of its SHA-256 checksum. `dist` holds the files
of a release. Such a binary can be older than the commit, which then identifies only the tests.
";

const BINARIES: &str = "
## Runs on each binary

These are the runs whose build has a checksum, with their passes. The binary that was used last is first.

| Build | Last used (UTC) | Passed every time | Other runs |
|---|---|---|---|
";

const SEEDS: &str = "
## Seeds of the simulation

Each seed counts once in a row, whatever its workload and length, and as failed if it has ever failed there. A run that
ended early adds no passes, so use `--keep-going`. The commit that was used last is first.

| Commit | Last used (UTC) | Seeds that passed | Seeds that failed |
|---|---|---|---|
";

const LAST_RUNS: &str = "
## Passes and last runs

Each set of arguments has its own row, apart from the seed. So do the chaos runs of a binary from `HANSE_BIN`.

| Run | Passes | Last result | Arguments | Date (UTC) | Commit | Build | Time |
|---|---|---|---|---|---|---|---|
";

const FAILURES: &str = "
## Failures

The newest is first. The result says what failed, and the cause says why. The number is the run's line in the log.

| Number | Run | Cause | Result | Arguments | Date (UTC) | Commit | Build | Time |
|---|---|---|---|---|---|---|---|---|
";

/// The class of a run's result. [`INTRODUCTION`] defines each.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rating {
    Passed,
    Failed,
    Missed,
    Partial,
    Unrated,
}

/// What the runs of one row have in common. An easier variant must not hide the result of a harder one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Variant<'a> {
    name: &'a str,
    arguments: Vec<&'a str>,
    /// True for a chaos run of a prebuilt binary, which may lack faults and evidence.
    is_prebuilt_chaos: bool,
}

impl<'a> Variant<'a> {
    fn of(entry: &'a Entry) -> Self {
        let arguments = entry.arguments.split_whitespace();
        Self {
            name: &entry.name,
            arguments: arguments.filter(|argument| !argument.starts_with("--seed=")).collect(),
            is_prebuilt_chaos: entry.name.starts_with("chaos ") && entry.build != "dev",
        }
    }
}

/// Returns the page for the entries of `log`.
pub(super) fn render(log: &[Entry]) -> String {
    // A merge can leave the log out of order.
    let mut entries = Vec::from_iter(log);
    entries.sort_by_key(|&entry| &entry.date);

    let mut page = INTRODUCTION.to_owned();
    page += &binaries(&entries);
    page += &seeds(&entries);
    page += &last_runs(&entries);
    page += &failures(log);
    page
}

fn by_variant<'a>(entries: &[&'a Entry]) -> BTreeMap<Variant<'a>, Vec<&'a Entry>> {
    let mut groups: BTreeMap<Variant<'_>, Vec<&Entry>> = BTreeMap::new();
    for &entry in entries {
        groups.entry(Variant::of(entry)).or_default().push(entry);
    }
    groups
}

/// Groups the `entries` that have the same `key`. The groups, and the entries of each, begin with the newest.
fn newest_first<'a>(entries: &[&'a Entry], key: fn(&Entry) -> &str) -> Vec<Vec<&'a Entry>> {
    let mut groups: Vec<Vec<&Entry>> = Vec::new();
    for &entry in entries.iter().rev() {
        match groups.iter_mut().find(|group| key(group[0]) == key(entry)) {
            Some(group) => group.push(entry),
            None => groups.push(vec![entry]),
        }
    }
    groups
}

fn binaries(entries: &[&Entry]) -> String {
    // A space separates the checksum from the directory. A profile has neither.
    let prebuilt = Vec::from_iter(entries.iter().copied().filter(|entry| entry.build.contains(' ')));

    let mut section = BINARIES.to_owned();
    for runs in newest_first(&prebuilt, |entry| &entry.build) {
        let mut passed = Vec::new();
        let mut others = Vec::new();
        for (variant, runs) in by_variant(&runs) {
            let command = format!("{} {}", variant.name, variant.arguments.join(" "));
            let item = format!("{} ({})", escape(command.trim_end()), passes(&runs));
            if runs.iter().all(|run| rating(run) == Rating::Passed) {
                passed.push(item);
            } else {
                others.push(item);
            }
        }

        let Entry { build, date, .. } = runs[0];
        section += &format!("| {build} | {date} | {} | {} |\n", passed.join(", "), others.join(", "));
    }
    section
}

fn seeds(entries: &[&Entry]) -> String {
    let simulations = Vec::from_iter(entries.iter().copied().filter(|entry| entry.name == "sim"));
    let counts = |runs: &[&Entry]| {
        let seeds = Seeds::of(runs);
        format!("{} | {}", seeds.passed.len(), seeds.failed.len())
    };

    let mut section = SEEDS.to_owned();
    for runs in newest_first(&simulations, |entry| &entry.commit) {
        section += &format!("| {} | {} | {} |\n", runs[0].commit, runs[0].date, counts(&runs));
    }
    section += &format!("| All commits | | {} |\n", counts(&simulations));
    section
}

fn last_runs(entries: &[&Entry]) -> String {
    let mut section = LAST_RUNS.to_owned();
    for runs in by_variant(entries).values() {
        if let Some(last) = runs.last() {
            section += &format!("| `{}` | {} | {} |\n", last.name, passes(runs), cells(last));
        }
    }
    section
}

fn failures(log: &[Entry]) -> String {
    let mut failed = Vec::from_iter((1_usize..).zip(log).filter(|(_, entry)| entry.failed));
    failed.sort_by_key(|&(_, entry)| &entry.date);

    let mut section = FAILURES.to_owned();
    for (number, entry) in failed.into_iter().rev() {
        let cause = entry.cause.as_deref().unwrap_or("**The cause is not known.**");
        let cause = cause.replace('|', "\\|");
        section += &format!("| {number} | `{}` | {cause} | {} |\n", entry.name, cells(entry));
    }
    section
}

fn is_benchmark(entry: &Entry) -> bool {
    entry.name.starts_with("bench ")
}

fn rating(entry: &Entry) -> Rating {
    match &entry.summary {
        _ if entry.failed => Rating::Failed,
        None => Rating::Unrated,
        Some(summary) if !summary.missed.is_empty() => Rating::Missed,
        Some(summary) if !summary.not_run.is_empty() => Rating::Partial,
        Some(_) => Rating::Passed,
    }
}

/// Returns the passes out of `runs` and the counts of the other results, such as `2 of 3; 1 failed`.
fn passes(runs: &[&Entry]) -> String {
    let count = |wanted: Rating| runs.iter().filter(|run| rating(run) == wanted).count();

    let mut text = format!("{} of {}", count(Rating::Passed), runs.len());
    for (other, label) in [
        (Rating::Failed, "failed"),
        (Rating::Missed, "missed"),
        (Rating::Partial, "partial"),
        (Rating::Unrated, "unrated"),
    ] {
        if count(other) > 0 {
            text += &format!("; {} {label}", count(other));
        }
    }
    text
}

/// Returns the cells that the tables of last runs and of failures share, from the result to the time.
fn cells(entry: &Entry) -> String {
    format!(
        "{} | {} | {} | {} | {} | {}",
        result(entry),
        escape(&entry.arguments),
        entry.date,
        entry.commit,
        entry.build,
        step::elapsed(Duration::from_secs(entry.seconds))
    )
}

fn result(entry: &Entry) -> String {
    let summary = entry.summary.clone().unwrap_or_default();
    let missed = summary.missed.len();
    let targets = summary.met.len() + missed;

    let mut text = match rating(entry) {
        Rating::Failed if summary.failures.is_empty() => "**Failed**; what failed was not recorded".to_owned(),
        Rating::Failed => format!("**Failed**: {}", list(&summary.failures)),
        Rating::Missed => format!("**Missed** {missed} of {targets} targets: {}", list(&summary.missed)),
        Rating::Partial => "**Partial**".to_owned(),
        Rating::Unrated if is_benchmark(entry) => "Completed; its targets were not recorded".to_owned(),
        Rating::Unrated => "No violation; what did not run was not recorded".to_owned(),
        Rating::Passed if targets > 0 => format!("Met {targets} of {targets} targets"),
        Rating::Passed if is_benchmark(entry) => "Completed; it has no target".to_owned(),
        Rating::Passed => "Passed".to_owned(),
    };
    if !summary.not_run.is_empty() {
        text += &format!(". Did not run: {}", list(&summary.not_run));
    }
    text
}

fn list(items: &[String]) -> String {
    let mut shown = Vec::from_iter(items.iter().take(MAX_ITEMS).map(|item| escape(item)));
    if items.len() > MAX_ITEMS {
        shown.push(format!("and {} more", items.len() - MAX_ITEMS));
    }
    shown.join("; ")
}

/// Escapes the characters that would end a cell, or begin code, a link or a tag.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\|`[<".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn entry(name: &str, arguments: &str, summary: Value) -> Entry {
        Entry {
            name: name.to_owned(),
            arguments: arguments.to_owned(),
            failed: summary.get("failures").is_some(),
            summary: serde_json::from_value(summary).unwrap(),
            ..Entry::default()
        }
    }

    #[test]
    fn failure_stays_after_a_later_pass() {
        let page = render(&[
            entry("chaos pause", "--seed=7", json!({"failures": ["a|b"]})),
            entry("chaos pause", "--seed=8", json!({})),
        ]);

        assert!(page.contains("| 1 of 2; 1 failed | Passed | --seed=8 |"), "{page}");
        assert!(page.contains("| **Failed**: a\\|b | --seed=7 |"), "{page}");
    }

    #[test]
    fn failure_shows_its_line_and_its_cause_or_that_none_is_known() {
        let page = render(&[
            Entry {
                date: "2027-01-02".to_owned(),
                cause: Some("`a|b` raced.".to_owned()),
                ..entry("e2e a", "", json!({"failures": ["x"]}))
            },
            entry("e2e b", "", json!({})),
            entry("e2e c", "", json!({"failures": ["y"]})),
        ]);

        for row in [
            "| 1 | `e2e a` | `a\\|b` raced. | **Failed**: x |",
            "| 3 | `e2e c` | **The cause is not known.** | **Failed**: y |",
        ] {
            assert!(page.contains(row), "{row}\n{page}");
        }
    }

    #[test]
    fn each_binary_lists_only_its_own_runs() {
        let on = |build: &str, entry: Entry| Entry {
            build: build.to_owned(),
            ..entry
        };
        let page = render(&[
            on("dist 2", entry("e2e a", "--all", json!({}))),
            on("dist 1", entry("e2e a", "", json!({"failures": ["x"]}))),
            on("dist 1", entry("e2e a", "", json!({}))),
            on("dist 2", entry("chaos b", "--seed=1", json!({}))),
            on("dist 2", entry("chaos b", "--seed=2", json!({}))),
            on("dev", entry("e2e c", "", json!({}))),
        ]);

        let rows = "\
            | dist 2 |  | chaos b (2 of 2), e2e a --all (1 of 1) |  |\n\
            | dist 1 |  |  | e2e a (1 of 2; 1 failed) |\n";
        assert!(page.contains(&format!("{BINARIES}{rows}{SEEDS}")), "{page}");
    }

    #[test]
    fn repeated_seeds_count_once_per_commit() {
        let on = |commit: &str, entry: Entry| Entry {
            commit: commit.to_owned(),
            ..entry
        };
        let page = render(&[
            on("a", entry("sim", "--seed=1 --seeds=10", json!({}))),
            on("a", entry("sim", "--seed=6 --seeds=10", json!({}))),
            on("a", entry("sim", "--seed=2 --seeds=1", json!({"failures": ["seed 2"]}))),
            on("b", entry("sim", "--seed=15 --seeds=3", json!({}))),
            on("b", entry("chaos random", "--seed=99", json!({}))),
        ]);

        let rows = "| b |  | 3 | 0 |\n| a |  | 14 | 1 |\n| All commits | | 16 | 1 |\n";
        assert!(page.contains(rows), "{page}");
    }

    #[test]
    fn misses_omissions_and_unknown_results_are_not_passes() {
        let page = render(&[
            entry("bench a", "", json!({"met": ["rate"], "missed": ["p99"]})),
            entry("bench a", "--small", json!({"met": ["rate", "p99"]})),
            entry("bench b", "", Value::Null),
            entry("chaos c", "", json!({"notRun": ["checker fencing"]})),
            entry("chaos c", "--duration=1s", json!({})),
            Entry {
                build: "dev".to_owned(),
                ..entry("chaos c", "", json!({}))
            },
        ]);

        for row in [
            "| `bench a` | 0 of 1; 1 missed | **Missed** 1 of 2 targets: p99 |",
            "| `bench a` | 1 of 1 | Met 2 of 2 targets | --small |",
            "| `bench b` | 0 of 1; 1 unrated | Completed; its targets were not recorded |",
            "| `chaos c` | 0 of 1; 1 partial | **Partial**. Did not run: checker fencing |",
        ] {
            assert!(page.contains(row), "{row}\n{page}");
        }
    }
}
