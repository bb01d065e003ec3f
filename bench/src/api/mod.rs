//! Benchmark of the management API against kube-apiserver on etcd, which serves the same kind as a custom resource.
//!
//! Both systems get the same driver, request bodies, connections and clients, in alternating order. Both acknowledge a
//! write once a majority of the store has synced it to disk (fdatasync).
//!
//! The kind is `projects.management.loft.sh/v1`, with the schema that Hanse publishes. Users and tools write it,
//! creating or deleting one provisions nothing, and the differential tests compare its responses with kube-apiserver's
//! byte for byte.
//!
//! - [`workloads`]: the workloads.
//! - [`client`]: the driver.
//! - [`command`]: the command line.

pub mod client;
pub mod command;
mod projects;
mod report;
mod systems;
mod watch;
pub mod workloads;

pub use report::Report;
pub use systems::System;

use crate::measure::table::{machine, version};
use crate::measure::{Comparison, Window};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::usage::memory_mib;
use report::IdleMemory;
use serde_json::Value;
use std::fmt::Display;
use std::path::PathBuf;
use systems::Deployment;
use workloads::{Workload, preload, works};

/// Maximum number of watch events whose latencies a run may record.
const MAX_EVENTS: f64 = 2e7;

/// Benchmark parameters.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of runs. The system that goes first alternates between runs.
    pub runs: usize,
    /// Measured seconds per workload.
    pub seconds: f64,
    /// Number of concurrent clients for get, create, update and apply.
    pub clients: usize,
    /// Number of preloaded objects.
    pub objects: usize,
    /// Number of concurrent watches.
    pub watchers: usize,
    /// Writes per second in the watch workload.
    pub rate: u32,
    /// Number of servers per system: `hanse server` processes, or kube-apiservers and etcd members.
    pub nodes: usize,
    /// Runs only the workloads whose title contains this text.
    pub only: String,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            runs: 3,
            seconds: 5.0,
            clients: 64,
            objects: 10_000,
            watchers: 1000,
            rate: 20,
            nodes: 1,
            only: String::new(),
        }
    }
}

impl Plan {
    /// Validates the parameters.
    ///
    /// # Errors
    ///
    /// Returns an error that states the allowed range if a value is out of bounds.
    pub fn check(&self) -> Result<()> {
        fn within<T: PartialOrd + Display>(name: &str, value: T, min: T, max: T) -> Result<()> {
            let fits = value >= min && value <= max;
            ensure!(fits, "--{name} takes {min} to {max}, not {value}");
            Ok(())
        }

        within("runs", self.runs, 1, 20)?;
        within("seconds", self.seconds, 0.5, 600.0)?;
        within("clients", self.clients, 1, 1000)?;
        within("objects", self.objects, 1, 40_000)?;
        within("watchers", self.watchers, 1, 5000)?;
        within("rate", self.rate, 1, 1000)?;
        ensure!([1, 3].contains(&self.nodes), "--nodes takes 1 or 3, not {}", self.nodes);

        ensure!(
            self.clients <= self.objects,
            "--clients must not exceed --objects, because each client updates its own objects"
        );

        let events = self.watchers as f64 * f64::from(self.rate) * (self.seconds + 1.0);
        ensure!(
            events <= MAX_EVENTS,
            "--watchers times --rate times --seconds is {events:.0} events; at most {MAX_EVENTS:.0} are possible"
        );
        ensure!(!self.works().is_empty(), "no workload has {:?} in its title", self.only);
        Ok(())
    }

    fn works(&self) -> Vec<Workload> {
        let mut all = works(self);
        all.retain(|workload| workload.title.contains(&self.only));
        all
    }
}

/// Paths of the binaries and of the data directory.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The hanse binary.
    pub hanse: PathBuf,
    /// The kube-apiserver binary.
    pub kube_apiserver: PathBuf,
    /// The etcd binary.
    pub etcd: PathBuf,
    /// Directory for temporary data. It must be on a real disk.
    pub data: PathBuf,
}

/// Runs the benchmark.
///
/// # Errors
///
/// Returns an error if the plan is invalid, a server fails to start, or a workload fails.
pub async fn run(plan: &Plan, programs: &Programs) -> Result<Report> {
    plan.check()?;

    let workloads = plan.works();
    let line = |workload: &Workload| Comparison {
        title: workload.title.clone(),
        nodes: plan.nodes,
        aim: workload.aim,
        ..Comparison::default()
    };
    let mut report = Report {
        preface: preface(plan, programs)?,
        lines: workloads.iter().map(line).collect(),
        ..Report::default()
    };

    let schema = systems::schema(programs).await?;
    for run in 0..plan.runs {
        for system in run_order(run) {
            println!("run {}, {}", run + 1, system.name());
            bench_system(&mut report, &workloads, system, plan, programs, &schema).await?;
        }
    }
    Ok(report)
}

/// Returns the order of the systems for a run. It alternates so that machine warm-up favours neither.
const fn run_order(run: usize) -> [System; 2] {
    if run.is_multiple_of(2) {
        [System::Kubernetes, System::Hanse]
    } else {
        [System::Hanse, System::Kubernetes]
    }
}

/// Runs all workloads against freshly started servers of one system.
async fn bench_system(
    report: &mut Report,
    workloads: &[Workload],
    system: System,
    plan: &Plan,
    programs: &Programs,
    schema: &Value,
) -> Result<()> {
    let window = Window::from_seconds(plan.seconds);
    let deployment = Deployment::start(system, programs, plan.nodes, schema).await?;

    let processes = deployment.pids();
    let empty = memory_mib(&processes);
    preload(&deployment, plan).await?;
    let idle = IdleMemory {
        empty,
        filled: memory_mib(&processes),
    };
    println!("  {idle:?} MiB with {} objects", plan.objects);
    match system {
        System::Kubernetes => report.peer_rest.push(idle),
        System::Hanse => report.hanse_rest.push(idle),
    }

    for (line, workload) in report.lines.iter_mut().zip(workloads) {
        let stats = workload.run(&deployment, plan, window).await;
        let stats = stats.with_context(|| format!("{}, {}", workload.title, system.name()))?;
        println!(
            "  {:<34} {:>9.1}/s  p50 {:>8.2} ms  p99 {:>8.2} ms  {:>6} MiB",
            workload.title, stats.per_second, stats.p50, stats.p99, stats.memory_mib
        );
        match system {
            System::Kubernetes => line.peer.push(stats),
            System::Hanse => line.hanse.push(stats),
        }
    }

    deployment.stop().await
}

fn preface(plan: &Plan, programs: &Programs) -> Result<Vec<String>> {
    let servers = if plan.nodes == 1 {
        "one server of each".to_owned()
    } else {
        format!("{} servers of each", plan.nodes)
    };

    Ok(vec![
        format!(
            "- {}, compared with {} on {}; {servers}.",
            version(&programs.hanse, &["version"])?,
            version(&programs.kube_apiserver, &["--version"])?,
            version(&programs.etcd, &["--version"])?,
        ),
        format!("- {}; one disk for all.", machine()),
        format!(
            "- {} runs of {} s per workload after a {} s warm-up, excluding host pauses; {} preloaded objects.",
            plan.runs,
            plan.seconds,
            Window::from_seconds(plan.seconds).warm_up.as_secs_f64(),
            plan.objects
        ),
        "- The kind is `projects.management.loft.sh/v1`, which Kubernetes serves as a custom resource with the \
         schema that Hanse publishes. Both get the same driver, bodies, connections (HTTP/2 over TLS) and clients, \
         with the token of a user who has full access."
            .to_owned(),
        "- Both acknowledge a write once it is on disk. Hanse also authorizes by role, writes an audit event for \
         each change and collects garbage in the same process; kube-apiserver runs with `AlwaysAllow`, without \
         auditing and without a controller manager."
            .to_owned(),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_plans_are_rejected_with_the_allowed_range() {
        Plan::default().check().unwrap();
        let assert_rejected = |change: fn(&mut Plan), expected: &str| {
            let mut plan = Plan::default();
            change(&mut plan);
            let message = plan.check().unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        };
        assert_rejected(|plan| plan.runs = 0, "--runs takes 1 to 20, not 0");
        assert_rejected(|plan| plan.seconds = f64::NAN, "--seconds takes 0.5 to 600");
        assert_rejected(|plan| plan.clients = 1001, "--clients takes 1 to 1000");
        assert_rejected(|plan| plan.objects = 60, "must not exceed --objects");
        assert_rejected(|plan| plan.objects = 50_000, "--objects takes 1 to 40000");
        assert_rejected(|plan| plan.watchers = 0, "--watchers takes 1 to 5000");
        assert_rejected(|plan| plan.rate = 0, "--rate takes 1 to 1000");
        assert_rejected(|plan| plan.nodes = 2, "--nodes takes 1 or 3, not 2");
        assert_rejected(
            |plan| (plan.rate, plan.seconds) = (1000, 60.0),
            "61000000 events; at most",
        );
        assert_rejected(|plan| plan.only = "delete".into(), "no workload has");
    }
}
