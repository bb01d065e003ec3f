//! Tests of the chaos runner's binary, and of starts on a full disk. `cargo xtask e2e chaos` runs them, as root.

mod full_disk;

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::runner::REPORT_FILES;
use hanse_testkit::Run as _;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

fn chaos(out: &Path, args: &[&str]) -> Command {
    // A test runs from target/<profile>/deps.
    let runner = std::env::current_exe().unwrap().with_file_name("../hanse-chaos-tests");
    let mut command = Command::new(runner);
    command.args(args).arg("--out").arg(out);
    command
}

/// Returns the `/proc` directory of each process that is still running, with its parent's.
fn processes() -> Result<Vec<(PathBuf, PathBuf)>> {
    let entries = fs::read_dir("/proc")?.flatten();
    let processes = entries.filter_map(|entry| {
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let state = fields.next()?;
        let parent = fields.next()?;
        (state != "Z").then(|| (entry.path(), Path::new("/proc").join(parent)))
    });
    Ok(processes.collect())
}

/// Returns the identifier of a process's network namespace, such as `net:[4026531840]`.
fn namespace(process: &Path) -> Option<String> {
    Some(fs::read_link(process.join("ns/net")).ok()?.to_str()?.to_owned())
}

/// What a running lab consists of.
struct Footprint {
    processes: BTreeSet<PathBuf>,
    namespaces: BTreeSet<String>,
}

impl Footprint {
    /// Returns the descendants of the process `runner`, and their network namespaces other than this test's.
    fn of(runner: u32) -> Result<Self> {
        let all = processes()?;
        let mut processes = BTreeSet::from([PathBuf::from(format!("/proc/{runner}"))]);
        while let Some((child, _)) = all
            .iter()
            .find(|(child, parent)| processes.contains(parent) && !processes.contains(child))
        {
            processes.insert(child.clone());
        }
        let mut namespaces = BTreeSet::from_iter(processes.iter().filter_map(|process| namespace(process)));
        namespaces.remove(&namespace(Path::new("/proc/self")).context("read this test's namespace")?);
        Ok(Self { processes, namespaces })
    }

    /// Returns the processes and mounts that remain of it. A namespace exists only while one of those refers to it.
    fn leftovers(&self) -> Result<Vec<String>> {
        let is_inside = |process: &Path| namespace(process).is_some_and(|id| self.namespaces.contains(&id));
        let running = processes()?.into_iter().map(|(process, _)| process);
        let running = running.filter(|process| self.processes.contains(process) || is_inside(process));
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let mounts = mounts
            .lines()
            .filter(|line| self.namespaces.iter().any(|id| line.contains(id.as_str())));
        Ok(running
            .map(|process| process.display().to_string())
            .chain(mounts.map(str::to_owned))
            .collect())
    }
}

#[test]
fn short_run_passes_and_writes_its_reports() -> Result<()> {
    let out = tempfile::tempdir()?.keep();
    let printed = chaos(&out, &["region-loss", "--seed=7"])
        .stderr(Stdio::inherit())
        .run()?;
    ensure!(printed.contains("cargo xtask chaos region-loss --seed=7"), "{printed}");
    for name in REPORT_FILES {
        let text = fs::read_to_string(out.join(name)).with_context(|| format!("read {name}"))?;
        ensure!(
            !text.is_empty() && !text.contains("/tmp/"),
            "{name} is empty or contains a path"
        );
    }
    ensure!(
        fs::read_dir(&out)?.count() == REPORT_FILES.len(),
        "the logs of a passed run were kept"
    );
    let report: Value = serde_json::from_slice(&fs::read(out.join("report.json"))?)?;
    ensure!(report["verdict"] == "passed" && report["regionLosses"] == 1 && report["failovers"] != 0);
    for writes in ["management", "tenant", "controllers"] {
        let recovery = &report["events"][0]["recovery"][writes];
        ensure!(
            recovery["seconds"].is_number(),
            "{writes} writes did not recover: {recovery}"
        );
    }
    let availability = &report["availability"]["kill-region"];
    ensure!(availability["reads"]["sent"].as_u64() > Some(0), "{availability}");
    Ok(fs::remove_dir_all(out)?)
}

#[test]
fn interrupted_run_leaves_no_namespace_or_process() -> Result<()> {
    // Stopped processes are the hardest to clean up, because they do not act on SIGTERM.
    for (signal, moment) in [(Signal::TERM, "creating the tenant"), (Signal::INT, "pause the server")] {
        let out = tempfile::tempdir()?;
        let mut runner = chaos(out.path(), &["pause"]).stderr(Stdio::piped()).spawn()?;
        let lines = BufReader::new(runner.stderr.take().context("no pipe")?).lines();
        let mut lines = lines.map_while(Result::ok).inspect(|line| eprintln!("{line}"));
        let reached = lines.any(|line| line.contains(moment));
        let footprint = Footprint::of(runner.id());
        kill_process(Pid::from_child(&runner), signal)?;
        let status = runner.wait()?;
        ensure!(reached, "the run ended before `{moment}` ({status})");
        ensure!(status.code() == Some(2), "{status}");
        let footprint = footprint?;
        ensure!(
            footprint.namespaces.len() >= 3,
            "the regions have no namespaces of their own"
        );
        let leftovers = footprint.leftovers()?;
        ensure!(leftovers.is_empty(), "left behind: {leftovers:?}");
        ensure!(lines.any(|line| line.contains("interrupted by")));
        ensure!(!out.path().join("report.json").exists());
    }
    Ok(())
}

#[test]
fn run_without_its_tools_is_refused_before_anything_changes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let out = dir.path().join("out");
    let output = chaos(&out, &[]).env("PATH", dir.path()).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(2) && error.contains("apt-get install"),
        "{error}"
    );
    ensure!(!out.exists());
    Ok(())
}
