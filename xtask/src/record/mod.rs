//! `--record`: appends a run to `docs/verification.jsonl`, and renders `docs/VERIFICATION.md` from that log.
//! `cargo xtask verification` adds the cause of a failure afterwards.

mod page;
mod seeds;
#[path = "../../../chaos-tests/src/summary.rs"]
#[allow(unreachable_pub, dead_code, reason = "the file is shared with hanse-chaos-tests")]
mod summary;

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::{build, cargo, step};

pub(crate) use summary::Summary;

const LOG: &str = "docs/verification.jsonl";
const PAGE: &str = "docs/VERIFICATION.md";
/// Number of characters that the log keeps of one argument or one item of [`Summary::failures`].
const MAX_TEXT_CHARS: usize = 300;

/// The flag that the commands share.
#[derive(clap::Args)]
pub(crate) struct Record {
    /// Add this run to docs/VERIFICATION.md, whether it passes or fails
    #[arg(long)]
    record: bool,
}

/// The options of `cargo xtask verification`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Set or replace the cause of the failure that has this number on the page
    #[arg(long, value_name = "NUMBER", requires = "cause")]
    explain: Option<usize>,
    /// Why the run failed, and the commit that fixed it: a sentence or two of Markdown
    #[arg(requires = "explain")]
    cause: Option<String>,
}

/// One run, which is one line of the log.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    /// The command, such as `chaos pause`.
    name: String,
    arguments: String,
    /// The day on which the run began, in UTC.
    date: String,
    commit: String,
    build: String,
    seconds: u64,
    /// True if the command ended with an error. A missed target is not an error.
    failed: bool,
    /// `None` for a run that is older than the log, if its exit code does not tell the whole result.
    summary: Option<Summary>,
    /// Why the run failed, as Markdown. The summary only says what failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
}

impl Record {
    /// Returns whether the user has asked for a record.
    pub(crate) fn is_requested(&self) -> bool {
        self.record
    }

    /// Calls `action`, records the run if the user has asked for that, and returns its result. If `action` fails
    /// without naming a failure in the summary, its error is recorded instead.
    pub(crate) fn run(
        &self,
        name: &str,
        args: &[String],
        build: &str,
        action: impl FnOnce(&mut Summary) -> Result<()>,
    ) -> Result<()> {
        let mut summary = Summary::default();
        if !self.record {
            return action(&mut summary);
        }

        let commit = current_commit()?;
        let date = step::stdout(Command::new("date").args(["-u", "+%F"]))?;
        let started = Instant::now();
        let outcome = action(&mut summary);

        if let Err(error) = &outcome
            && summary.failures.is_empty()
        {
            summary.failures.push(format!("{error:#}"));
        }
        for failure in &mut summary.failures {
            *failure = publishable(failure);
        }

        let entry = Entry {
            name: name.to_owned(),
            arguments: Vec::from_iter(args.iter().map(|arg| publishable(arg))).join(" "),
            date: date.trim().to_owned(),
            commit,
            build: build.to_owned(),
            seconds: started.elapsed().as_secs(),
            failed: outcome.is_err(),
            summary: Some(summary),
            cause: None,
        };
        append(&cargo::root(), &entry)?;
        eprintln!("recorded in {LOG} and {PAGE}");
        outcome
    }
}

/// Renders the page, after setting the cause of a failure if `options` has one.
pub(crate) fn update_page(options: &Options) -> Result<()> {
    let root = cargo::root();
    if let (Some(number), Some(cause)) = (options.explain, &options.cause) {
        return explain(&root, number, cause);
    }

    let _log = lock_log(&root)?;
    write_page(&root)
}

/// Runs one of this workspace's programs, and stores the summary that it submits, if any, in `summary`.
pub(crate) fn run_with_summary(program: &mut Command, summary: &mut Summary) -> Result<ExitStatus> {
    let path = cargo::target_dir()?.join(format!("summary-{}.json", std::process::id()));
    // A program that crashes submits nothing, and must not inherit the file of an earlier one.
    fs::write(&path, "{}").with_context(|| format!("write {}", path.display()))?;

    let status = program.env(summary::FILE_VARIABLE, &path).status();

    let json = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    *summary = serde_json::from_slice(&json).context("parse the summary of the run")?;
    status.with_context(|| format!("start {}", program.get_program().display()))
}

/// Describes `HANSE_BIN` for a record, or returns `profile` if that is not set.
pub(crate) fn build_under_test(profile: &str) -> Result<String> {
    let Some(binary) = build::prebuilt()? else {
        return Ok(profile.to_owned());
    };
    let checksum = step::sha256(&binary)?;
    let dir = binary.parent().and_then(|dir| dir.file_name()).unwrap_or_default();
    Ok(format!("{} {checksum:.8}", dir.display()))
}

fn current_commit() -> Result<String> {
    let git = |args: &[&str]| step::stdout(Command::new("git").args(args).current_dir(cargo::root()));
    let commit = git(&["rev-parse", "--short=8", "HEAD"])?;

    // Earlier runs have written their records and results to docs.
    let is_clean = git(&["status", "--porcelain", "--", ":!docs", ":!*.md"])?.is_empty();
    Ok(format!("{}{}", commit.trim(), if is_clean { "" } else { ", modified" }))
}

/// Returns the start of the first line of `text`, without the absolute paths and URLs of this machine.
fn publishable(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let words = line.split(' ').map(|word| match word.split_once('/') {
        Some((prefix, _)) if !prefix.ends_with(char::is_alphanumeric) => format!("{prefix}PATH"),
        _ => word.to_owned(),
    });
    Vec::from_iter(words).join(" ").chars().take(MAX_TEXT_CHARS).collect()
}

/// Opens the log of the checkout at `root` for appending, and locks it until the file is dropped.
fn lock_log(root: &Path) -> Result<File> {
    let log = File::options().create(true).append(true).open(root.join(LOG));
    let log = log.with_context(|| format!("open {LOG}"))?;

    // Without the lock, one of two runs that end together could write a page that lacks the other.
    log.lock().with_context(|| format!("lock {LOG}"))?;
    Ok(log)
}

/// Appends `entry` to the log of the checkout at `root`, and updates the page.
fn append(root: &Path, entry: &Entry) -> Result<()> {
    let mut log = lock_log(root)?;
    let line = serde_json::to_string(entry)? + "\n";
    log.write_all(line.as_bytes()).with_context(|| format!("write {LOG}"))?;
    write_page(root)
}

/// Sets the cause of the failure in line `number` of the log of the checkout at `root`, and updates the page.
fn explain(root: &Path, number: usize, cause: &str) -> Result<()> {
    let cause = Vec::from_iter(cause.split_whitespace()).join(" ");
    ensure!(!cause.is_empty(), "the cause is empty");

    let _log = lock_log(root)?;
    let mut entries = read_log(root)?;
    let entry = number.checked_sub(1).and_then(|index| entries.get_mut(index));
    let failure = entry
        .filter(|entry| entry.failed)
        .with_context(|| format!("no failure has the number {number}; see the table of failures in {PAGE}"))?;
    eprintln!("setting the cause of `{}` on {}", failure.name, failure.commit);
    failure.cause = Some(cause);

    let mut text = String::new();
    for entry in &entries {
        text += &serde_json::to_string(entry)?;
        text.push('\n');
    }

    // The file is not replaced, because a run that waits for the lock would then append to the old one.
    fs::write(root.join(LOG), text).with_context(|| format!("write {LOG}"))?;
    write_page(root)
}

/// Renders the page of the checkout at `root` from its log, which the caller has locked.
fn write_page(root: &Path) -> Result<()> {
    fs::write(root.join(PAGE), page::render(&read_log(root)?)).with_context(|| format!("write {PAGE}"))
}

fn read_log(root: &Path) -> Result<Vec<Entry>> {
    let text = fs::read_to_string(root.join(LOG)).with_context(|| format!("read {LOG}"))?;
    let entries: Result<_, _> = serde_json::Deserializer::from_str(&text).into_iter().collect();
    entries.with_context(|| format!("parse {LOG}"))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn empty_checkout(test: &str) -> PathBuf {
        let root = std::env::temp_dir().join(format!("hanse-record-{test}-{}", std::process::id()));
        fs::create_dir_all(root.join("docs")).unwrap();
        root
    }

    fn entry(failed: bool) -> Entry {
        Entry {
            failed,
            summary: Some(Summary::default()),
            ..Entry::default()
        }
    }

    #[test]
    fn committed_page_is_rendered_from_the_log() {
        let root = cargo::root();
        let is_current = fs::read_to_string(root.join(PAGE)).unwrap() == page::render(&read_log(&root).unwrap());
        assert!(is_current, "{PAGE} is out of date; run `cargo xtask verification`");
    }

    #[test]
    fn concurrent_runs_and_causes_are_all_kept() {
        let root = empty_checkout("concurrent");
        for _ in 0..16 {
            append(&root, &entry(true)).unwrap();
        }

        std::thread::scope(|scope| {
            for number in 1..=16 {
                let root = &root;
                scope.spawn(move || append(root, &entry(false)).unwrap());
                scope.spawn(move || explain(root, number, "A race.").unwrap());
            }
        });

        let page = fs::read_to_string(root.join(PAGE)).unwrap();
        fs::remove_dir_all(root).unwrap();
        assert!(page.contains("| 16 of 32; 16 failed |"), "{page}");
        assert_eq!(page.matches("| A race. |").count(), 16, "{page}");
    }

    #[test]
    fn cause_is_set_only_on_the_failure_with_its_number() {
        let root = empty_checkout("explain");
        for failed in [true, false, true] {
            append(&root, &entry(failed)).unwrap();
        }

        explain(&root, 1, "A first guess, which is longer.").unwrap();
        explain(&root, 1, "A full\n  disk.").unwrap();
        for (number, cause) in [(0, "No line."), (2, "A pass."), (3, " "), (4, "No line.")] {
            assert!(explain(&root, number, cause).is_err(), "{number}");
        }

        let entries = read_log(&root).unwrap();
        fs::remove_dir_all(root).unwrap();
        let causes = Vec::from_iter(entries.iter().map(|entry| entry.cause.as_deref()));
        assert_eq!(causes, [Some("A full disk."), None, None]);
    }

    #[test]
    fn recorded_text_names_nothing_of_this_machine() {
        for (text, expected) in [
            ("read /tmp/a failed\nsecond line", "read PATH failed"),
            ("--out=/tmp/a", "--out=PATH"),
            ("get https://mirror.example/a", "get https:PATH"),
            ("e2e/login.spec.ts", "e2e/login.spec.ts"),
        ] {
            assert_eq!(publishable(text), expected);
        }
    }
}
