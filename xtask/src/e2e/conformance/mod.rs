//! Runs Kubernetes' conformance tests through the gateway. See `docs/conformance/README.md`.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use super::pod;
use crate::cargo;
use crate::record::Summary;
use crate::step::{self, Step};
use crate::tools::{conformance_images, kubernetes, local_node, programs};
use ginkgo::Report;
use results::Results;

mod ginkgo;
mod results;

const SCRIPT: &str = "deploy/conformance/tenant.sh";
const SHORT_SELECTION: &str = "deploy/conformance/short.txt";
const RECORD: &str = "docs/conformance/results.md";
/// Number of tests that run at once, unless they are marked `[Serial]`.
const PARALLEL_TESTS: usize = 4;
/// Number of tests that share a process. Starting one takes more CPU time than most tests do.
const BATCH_SIZE: usize = 10;
/// Time after which the unfinished tests of a batch fail.
const BATCH_TIMEOUT: &str = "30m";

/// Flags that only this suite accepts.
#[derive(clap::Args)]
#[group(id = "conformance")]
#[command(next_help_heading = "Options of the conformance suite")]
pub(super) struct Options {
    /// Run all tests instead of the ten-minute selection
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// Skip the tests that passed when they last ran on this machine
    #[arg(long)]
    resume: bool,
    /// Build the newest minor version of Kubernetes, and use it for the control plane
    #[arg(long)]
    newest: bool,
    /// Run the control plane as two pods of a local cluster, instead of as processes
    #[arg(long, conflicts_with_all = ["newest", "record"])]
    pod: bool,
    /// Start no further batch of tests after this time
    #[arg(long)]
    minutes: Option<u16>,
}

impl Options {
    /// Returns the flags that the user has given.
    pub(super) fn flags(&self) -> Vec<String> {
        let flags = [
            self.all.then(|| "--all".to_owned()),
            self.resume.then(|| "--resume".to_owned()),
            self.newest.then(|| "--newest".to_owned()),
            self.pod.then(|| "--pod".to_owned()),
            self.minutes.map(|minutes| format!("--minutes={minutes}")),
        ];
        flags.into_iter().flatten().collect()
    }
}

/// Runs the selected tests on a new tenant cluster. With `record`, copies this machine's results to the documentation.
pub(super) fn run(options: &Options, name: Option<&str>, record: bool, summary: &mut Summary) -> Result<()> {
    ensure!(
        !(record && options.newest),
        "only the results of the default version can be recorded"
    );

    let (dir, _lock) = pod::suite_dir("e2e-conformance")?;
    fs::create_dir_all(dir.join("tests")).context("create the directory for logs")?;

    let suite = programs::kubernetes_suite()?;
    let listing = step::stdout(Command::new(&suite).arg("--list-tests"))?;
    let tests = listing
        .lines()
        .filter_map(|line| line.split_once(": "))
        .map(|(_, test)| test);
    let tests = Vec::from_iter(tests.filter(|test| test.contains("[Conformance]")));

    let file = if options.newest {
        "results-newest.md"
    } else if options.pod {
        "results-pod.md"
    } else {
        "results.md"
    };
    let results = Results::read(dir.join(file), &tests)?;

    let short = fs::read_to_string(cargo::root().join(SHORT_SELECTION)).context("read the short selection")?;
    let default_selection = if options.all { "[Conformance]" } else { &short };
    let mut selected = select(&tests, name.unwrap_or(default_selection))?;
    if options.resume {
        selected.retain(|test| !results.has_passed(test));
        selected.sort_by_key(|test| results.has_failed(test));
    }

    let digest = step::sha256(&dir.join("bin/hanse"))?;
    let runner = Runner {
        build: digest.chars().take(8).collect(),
        dir,
        suite,
        results: Mutex::new(results),
    };
    if !selected.is_empty() && options.minutes != Some(0) {
        let outcome = runner
            .start(options)
            .and_then(|()| runner.run_all(&selected, options.minutes));
        outcome.and(step::stdout(&mut runner.script("stop")))?;
    } else {
        summary
            .not_run
            .push("all tests (the results are from earlier runs)".to_owned());
    }

    let results = runner.results.into_inner().unwrap_or_else(PoisonError::into_inner);
    if record {
        Results::read(cargo::root().join(RECORD), &tests)?.merge(&results)?;
    }
    eprintln!("{} Results and logs are in {}", results.summary(), runner.dir.display());

    for test in selected {
        if results.has_failed(test) {
            summary.failures.push(test.to_owned());
        } else if !results.has_passed(test) {
            summary.not_run.push(test.to_owned());
        }
    }
    let failed = summary.failures.len();
    ensure!(failed == 0, "{failed} of the selected tests failed");
    Ok(())
}

/// Returns the tests whose names contain a line of `selection`. Each line that is not a comment must match a test.
fn select<'a>(tests: &[&'a str], selection: &str) -> Result<Vec<&'a str>> {
    let parts = Vec::from_iter(
        selection
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#')),
    );
    for part in &parts {
        ensure!(
            tests.iter().any(|test| test.contains(part)),
            "no conformance test has {part:?} in its name"
        );
    }
    let is_selected = |test: &&str| parts.iter().any(|part| test.contains(part));
    Ok(tests.iter().copied().filter(is_selected).collect())
}

/// Divides `tests` among processes. Neighbours go to different ones, because slow tests have similar names.
fn batches<'a>(tests: &[&'a str], threads: usize) -> Vec<Vec<&'a str>> {
    let count = tests
        .len()
        .div_ceil(BATCH_SIZE)
        .next_multiple_of(threads)
        .min(tests.len());
    let batch = |first| tests.iter().copied().skip(first).step_by(count).collect();
    (0..count).map(batch).collect()
}

struct Runner {
    dir: PathBuf,
    suite: PathBuf,
    /// Identifies the `hanse` binary in the results.
    build: String,
    results: Mutex<Results>,
}

impl Runner {
    fn script(&self, action: &str) -> Command {
        let mut script = Command::new(cargo::root().join(SCRIPT));
        script.arg(action).arg(&self.dir);
        script
    }

    fn start(&self, options: &Options) -> Result<()> {
        let node_tools = local_node::ensure_with_addons()?;
        let images = conformance_images::ensure()?;

        let mut script = self.script("start");
        if options.pod {
            pod::add_packages(&self.dir)?;
            script.env("RUNTIME", "pod");
        }
        if options.newest {
            script.env("HANSE_KUBE_TOOLS", kubernetes::ensure_newest()?);
            // The nodes keep the default version, and have no image with the tag of the API server.
            script.env("KUBE_PROXY_IMAGE", "localhost/kube-proxy:local");
        }

        let dir = self.dir.display();
        eprintln!("if you interrupt this suite, clean up with `{SCRIPT} stop {dir}`");
        let step = Step::start("tenant cluster", "starting with two nodes");
        step.run(script.arg(images).env("LOCAL_NODE_TOOLS", node_tools))?;
        step.finish("ready");
        Ok(())
    }

    fn run_all(&self, tests: &[&str], minutes: Option<u16>) -> Result<()> {
        let limit = minutes.map_or(Duration::MAX, |minutes| Duration::from_mins(minutes.into()));
        let started = Instant::now();
        for (is_serial, threads) in [(false, PARALLEL_TESTS), (true, 1)] {
            let tests = tests
                .iter()
                .copied()
                .filter(|test| test.contains("[Serial]") == is_serial);
            let queue = batches(&Vec::from_iter(tests), threads).into_iter();
            let queue = Mutex::new(queue.take_while(|_| started.elapsed() < limit));
            let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
            let work = || std::iter::from_fn(next).try_for_each(|batch| self.run_batch(&batch));
            std::thread::scope(|scope| {
                let mut workers = Vec::from_iter((0..threads).map(|_| scope.spawn(work))).into_iter();
                workers.try_for_each(|worker| worker.join().map_err(|_| anyhow!("a thread panicked"))?)
            })?;
        }
        Ok(())
    }

    /// Runs `tests` in one process and stores their results. An error means that a test has no result.
    fn run_batch(&self, tests: &[&str]) -> Result<()> {
        let mut hash = DefaultHasher::new();
        tests.hash(&mut hash);
        let path = self.dir.join(format!("tests/{:016x}.log", hash.finish()));
        let log = File::create(&path).with_context(|| format!("create {}", path.display()))?;

        let mut command = self.script("run");
        command.arg(&self.suite).stdout(log.try_clone()?).stderr(log);
        command.args(["--provider=skeleton", "--ginkgo.no-color", "--ginkgo.silence-skips"]);
        command.args(["--ginkgo.v", "--ginkgo.timeout", BATCH_TIMEOUT]);
        let report = path.with_extension("json");
        command.arg("--ginkgo.json-report").arg(&report);
        command.args(tests.iter().map(|test| format!(r"--ginkgo.focus=\Q{test}\E$")));
        command.status().context("start the test binary")?;

        let report = Report::take(&report).with_context(|| format!("see {}", path.display()))?;
        let date = step::stdout(Command::new("date").args(["-u", "+%F"]))?;

        let mut results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        for test in tests {
            let (time, failure) = report
                .outcome(test)
                .with_context(|| format!("{test}: see {}", path.display()))?;
            let time = step::elapsed(time);
            let failure = failure.map(|message| message.replace(&*self.dir.to_string_lossy(), "."));
            match &failure {
                None => println!("PASS [{time:>11}] {test}"),
                Some(message) => println!("FAIL [{time:>11}] {test}\n    {message}\n    {}", path.display()),
            }
            results.set(test, [date.trim(), &self.build, &time], failure.as_deref())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_selection_must_match() {
        let tests = ["DNS for pods", "DNS for services", "Jobs"];
        assert_eq!(select(&tests, "# Jobs\n\nDNS\npods").unwrap(), tests[..2]);
        assert!(select(&tests, "DNS\nrenamed").is_err());
    }

    #[test]
    fn batches_hold_each_test_once_and_are_never_empty() {
        assert!(batches(&[], 4).is_empty());
        assert_eq!(batches(&["a"], 4), [["a"]]);
        assert_eq!(batches(&["a", "b", "c"], 2), [vec!["a", "c"], vec!["b"]]);
    }
}
