//! Runs a schedule in a lab under load, checks the history, and writes the reports.

mod autonomy;
mod availability;
mod execution;
mod migration;
mod tenants;

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::checkers;
use crate::history::{History, Recorder};
use crate::lab::{self, Lab};
use crate::report::{Observations, Report};
use crate::schedule::{Action, Schedule};
use crate::workloads::{Selection, Workloads};
use execution::Execution;

/// Names of the files that a completed run writes.
pub const REPORT_FILES: [&str; 4] = ["report.json", "history.json", "report.html", "timeline.svg"];

/// Options of [`run`].
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// Name of the scenario in the reports.
    pub name: String,
    /// The faults.
    pub schedule: Schedule,
    /// Seed of the workloads and the network.
    pub seed: u64,
    /// Round-trip time between regions without a fault.
    pub rtt: Duration,
    /// Wait before a failover, in seconds, if it is not the default.
    pub failover_seconds: Option<u32>,
    /// The workloads.
    pub selection: Selection,
    /// Additional environment of every `hanse` process.
    pub env: Vec<(String, String)>,
    /// Directory for the reports, and for the logs unless the run passes. It is created if necessary.
    pub out: PathBuf,
    /// True if the logs of a run that passes are kept too.
    pub keep_logs: bool,
    /// The `hanse` binary.
    pub hanse: PathBuf,
    /// Command that repeats the run, for the reports.
    pub command: Option<String>,
}

impl RunOptions {
    /// Returns options with the seed 1, all workloads, and the `hanse` binary that Cargo built.
    ///
    /// # Panics
    ///
    /// Panics if that binary does not exist.
    pub fn new(name: impl Into<String>, schedule: Schedule, out: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            schedule,
            seed: 1,
            rtt: Duration::ZERO,
            failover_seconds: None,
            selection: Selection::default(),
            env: Vec::new(),
            out: out.into(),
            keep_logs: false,
            hanse: hanse_testkit::hanse_binary(),
            command: None,
        }
    }
}

/// Makes one chaos run and writes [`REPORT_FILES`]. Progress goes to standard error. A violation is not an error: see
/// [`Report::found_no_violation`].
///
/// This function handles SIGINT and SIGTERM, which from then on no longer end the process.
///
/// # Errors
///
/// Returns an error if root or a tool is missing, if the installation cannot be started or a fault cannot be injected
/// or healed, or if a signal interrupts the run. In each case, the lab's processes and namespaces are removed.
pub async fn run(options: RunOptions) -> Result<Report> {
    lab::preflight()?;
    let mut steps = options.schedule.rounds.iter().flat_map(|round| &round.steps);
    let moves_tenant =
        steps.any(|step| step.awaits_failover || matches!(step.action, Action::Move(_) | Action::Migrate(..)));
    ensure!(
        options.selection.tenant || !moves_tenant,
        "the schedule moves the tenant cluster; select the tenant workload"
    );

    let mut signals = Signals::listen()?;
    let dir = prepare_output(&options.out)?;
    let outcome = Box::pin(run_and_check(&options, &dir, &mut signals)).await;

    if !options.keep_logs && outcome.as_ref().is_ok_and(Report::found_no_violation) {
        fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    } else {
        progress(&format!("the logs are kept in {}", dir.display()));
    }
    outcome
}

/// Removes the reports of an earlier run from `out`, so that they cannot be taken for this run's. Returns a new
/// directory in it for the lab.
fn prepare_output(out: &Path) -> Result<PathBuf> {
    let remedy = || format!("prepare {}; choose another directory with --out", out.display());
    fs::create_dir_all(out).with_context(remedy)?;
    for name in REPORT_FILES {
        match fs::remove_file(out.join(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error).with_context(remedy),
            _ => {}
        }
    }
    let dir = tempfile::Builder::new().prefix("lab-").tempdir_in(out);
    Ok(dir.with_context(remedy)?.keep())
}

async fn run_and_check(options: &RunOptions, dir: &Path, signals: &mut Signals) -> Result<Report> {
    progress("starting three regions");
    let lab_options = lab::Options {
        dir: dir.to_owned(),
        hanse: options.hanse.clone(),
        seed: options.seed,
        env: options.env.clone(),
    };
    let mut lab = signals.guard(Box::pin(Lab::start(lab_options))).await?;
    let paths = MachinePaths(vec![
        (lab.access().home().to_owned(), "HOME"),
        (dir.to_owned(), "LAB"),
        (options.hanse.clone(), "hanse"),
    ]);
    let observed = signals.guard(Box::pin(observe(options, &mut lab))).await;

    progress("removing the processes and namespaces");
    let stopped = lab.stop().await.context("stop the lab");
    if let (Err(_), Err(error)) = (&observed, &stopped) {
        progress(&format!("{error:#}"));
    }
    let (history, observations) = observed?;

    progress("checking the history");
    let options = options.clone();
    let checking = tokio::task::spawn_blocking(move || check_and_report(&options, &history, observations, &paths));
    let report = signals
        .guard(async { checking.await.context("run the checkers")? })
        .await?;

    match stopped {
        // A violation matters more than the cleanup.
        Err(error) if !report.found_no_violation() => progress(&format!("{error:#}")),
        other => other?,
    }
    Ok(report)
}

async fn observe(options: &RunOptions, lab: &mut Lab) -> Result<(History, Observations)> {
    if let Some(seconds) = options.failover_seconds {
        Workloads::set_failover_wait(&lab.access(), seconds).await?;
    }
    lab.add_round_trip(options.rtt);

    progress("creating the tenant clusters and starting the clients");
    let recorder = Recorder::new();
    let workloads = Workloads::start(lab.access(), recorder.clone(), &options.selection, options.seed);
    let mut workloads = workloads.await.context("start the workloads")?;

    let mut observations = Execution::new(lab, &workloads, recorder).run(&options.schedule).await?;
    workloads.stop_clients().await?;
    if let Some(clients) = &workloads.autonomy {
        observations.measurements = autonomy::measure_distance(lab, clients).await?;
        clients.expect(Box::pin(clients.finish()).await);
    }

    progress("waiting for convergence");
    let history = workloads.finish().await.context("read the final state")?;
    Ok((history, observations))
}

fn check_and_report(
    options: &RunOptions,
    history: &History,
    mut observations: Observations,
    paths: &MachinePaths,
) -> Result<Report> {
    let write = |name: &str, text: String| {
        let path = options.out.join(name);
        fs::write(&path, paths.remove_from(text)).with_context(|| format!("write {}", path.display()))
    };
    let [report_json, history_json, page, image] = REPORT_FILES;

    // The history comes first, so that it survives a checker that does not finish.
    write(history_json, serde_json::to_string(history)?)?;

    let mut checks = checkers::check_all(history);
    if options.selection.autonomy {
        checks.extend(autonomy::check(history, &observations.events));
        let catch_up = autonomy::measure_catch_up(&history.autonomy, &observations.events);
        observations.measurements.push(catch_up);
    }
    if let Some((check, errors)) = availability::check(history, &observations) {
        checks.push(check);
        observations.measurements.push(errors);
    }
    checks.append(&mut observations.checks);
    observations.checks = checks;

    let mut report = Report::new(&options.name, options.seed, observations, &history.samples());
    report.command.clone_from(&options.command);
    write(report_json, serde_json::to_string_pretty(&report)? + "\n")?;
    write(page, report.html())?;
    write(image, report.svg())?;
    Ok(report)
}

/// Paths that may appear in error messages, with the words that replace them in reports.
struct MachinePaths(Vec<(PathBuf, &'static str)>);

impl MachinePaths {
    fn remove_from(&self, text: String) -> String {
        let absolute = self.0.iter().filter(|(path, _)| path.is_absolute());
        absolute.fold(text, |text, (path, word)| text.replace(&*path.to_string_lossy(), word))
    }
}

/// The signals that interrupt a run.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Handles the signals from now on.
    ///
    /// # Errors
    ///
    /// Returns an error if a handler cannot be installed.
    pub fn listen() -> Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).context("handle SIGINT")?,
            terminate: signal(SignalKind::terminate()).context("handle SIGTERM")?,
        })
    }

    /// Runs `work`, or drops it when a signal arrives.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, or one that names the signal.
    pub async fn guard<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => Err(anyhow!("interrupted by SIGINT")),
            _ = self.terminate.recv() => Err(anyhow!("interrupted by SIGTERM")),
            result = work => result,
        }
    }
}

/// Prints a line of progress. Unlike `eprintln!`, it does not panic if the reader is gone, as after Ctrl-C in a
/// pipeline, because the cleanup must still happen.
pub(crate) fn progress(line: &str) {
    drop(writeln!(std::io::stderr(), "chaos: {line}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_contain_no_machine_paths() {
        let paths = MachinePaths(vec![("/tmp/a1/h".into(), "HOME"), ("hanse".into(), "unused")]);
        let text = "hanse: read /tmp/a1/h/regions/eu".to_owned();
        assert_eq!(paths.remove_from(text), "hanse: read HOME/regions/eu");
    }
}
