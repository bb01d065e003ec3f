//! Whole servers in three regions, under a history of operations and faults.
//!
//! - `history` has the steps, `generator` chooses them for one of the `workloads`, and `operations` carries them out,
//!   after `setup`.
//! - `server` is the real server. `client`, `agent` and `control_plane` are the fakes around it, which reach it through
//!   `network`, `enrolment` and `store_calls`. `state` has what they have seen.
//! - `checks` must hold at all times, and `convergence` at the end. `coverage` tells what the runs did not reach.
//! - `maintenance` has the requests and the checks of patch releases, and `keyring` those of the seal key.
//!   `replacement` follows the plan for a lost region.
//! - `point_in_time` compares restored pods with their `timeline`, and `availability` checks the recorded outages.
//! - `adoption` has the checks of the namespaces that an agent adopts in a fake `kubernetes` cluster.
//! - `budgets` counts the work of common operations.

mod adoption;
mod agent;
mod availability;
mod budgets;
mod checks;
mod client;
mod control_plane;
mod convergence;
mod coverage;
mod enrolment;
mod generator;
mod history;
mod keyring;
mod kubernetes;
mod maintenance;
mod network;
mod operations;
mod point_in_time;
mod replacement;
mod server;
mod setup;
mod state;
mod store_calls;
mod timeline;
mod workloads;

pub(crate) use coverage::{REACHED_PREFIX, unreached_states};
pub(crate) use history::History;

use crate::cluster::Cluster;
use crate::world::{HOSTS, machine, pick, step_start};
use anyhow::{Result, bail};
use futures::FutureExt as _;
use history::{Entry, Wait};
use state::{Fleet, MachineChange, REGIONS, fleet};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

/// Maximum time for which a step waits for commits.
const MAX_COMMIT_WAIT: Duration = Duration::from_secs(3);
/// Interval at which the cloud and the releases of the control planes are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a history, and returns its summary.
pub(crate) fn run(history: &History) -> Result<String> {
    let latency = Duration::from_millis(pick(&[5, 25, 50]));
    fleet(|fleet| fleet.has_rare_heartbeats = rand::random_ratio(4, 5));
    fleet(|fleet| fleet.has_adoptions = history.steps.iter().any(|step| step.action.is_about_adoption()));

    let steps = history.steps.clone();
    drive(latency, async move {
        take_steps(steps).await;
        convergence::check().await?;

        let summary = fleet(|fleet| {
            let reached = fleet.reached.iter().map(|state| format!("{REACHED_PREFIX}{state}\n"));
            format!(
                "{}passed: {:.0?} with a round trip of {:?}, {} of {} requests accepted, {} tenant clusters, {} machines",
                String::from_iter(reached),
                step_start(),
                latency * 2,
                fleet.accepted_requests,
                fleet.accepted_requests + fleet.other_requests,
                fleet.tenants.len(),
                fleet.cloud.0.lock().created.len(),
            )
        });
        Ok(summary)
    })
}

/// Counts the work of common operations with `tenants` tenant clusters, and fails if it exceeds its budget.
pub(crate) fn check_budgets(tenants: usize) -> Result<String> {
    drive(budgets::LATENCY, budgets::check(tenants))
}

/// Starts an installation, and runs it until `scenario` ends or a check fails.
fn drive(latency: Duration, scenario: impl Future<Output = Result<String>> + 'static) -> Result<String> {
    server::install()?;
    let mut cluster = Cluster::new(REGIONS, latency, |host, supervisor| {
        server::run(host, supervisor).boxed_local()
    });
    cluster.heal(None);

    let (sender, mut outcome) = oneshot::channel();
    cluster.add_clients(async move {
        let run = async {
            agent::start_all()?;
            spawn_local(keep_checking());
            setup::prepare().await?;
            scenario.await
        };
        sender.send(run.await).ok();
    });

    let outcome = loop {
        if let Err(error) = step(&mut cluster) {
            break Err(error);
        }
        if let Ok(outcome) = outcome.try_recv() {
            break outcome;
        }
    };
    // The process ends now, and the servers are not meant to be dropped in any order.
    std::mem::forget((cluster, fleet(std::mem::take)));
    outcome
}

/// Runs all machines for one tick, and then injects the faults that the clients have asked for.
fn step(cluster: &mut Cluster) -> Result<()> {
    cluster.step()?;
    if let Some(violation) = fleet(|fleet| fleet.violation.take()) {
        bail!("{violation}, after {:.1?}", step_start());
    }
    for (host, name) in HOSTS.into_iter().enumerate() {
        if let Some(error) = machine(host, |machine| machine.process.exit.take()) {
            bail!("exit: {name}: {error}");
        }
    }

    for change in fleet(|fleet| std::mem::take(&mut fleet.machine_changes)) {
        match change {
            MachineChange::Inject { fault, host, peer } => cluster.inject(fault, host, peer)?,
            MachineChange::Heal => cluster.heal(fleet(|fleet| fleet.abandoned)),
        }
    }
    Ok(())
}

async fn keep_checking() {
    loop {
        sleep(CHECK_INTERVAL).await;
        fleet(|fleet| checks::machines(fleet, CHECK_INTERVAL));
        fleet(maintenance::check_upgrades);
        fleet(Fleet::extend_calm_period);
    }
}

/// Starts each step at its time. Returns when all have ended, and all faults are healed.
async fn take_steps(steps: Vec<Entry>) {
    fleet(|fleet| fleet.healed_at = Some(step_start()));
    let mut running = JoinSet::new();
    for entry in steps {
        wait(entry.wait).await;
        tracing::info!("step {entry}");
        fleet(|fleet| fleet.started_steps += 1);
        let action = (entry.action.run)(entry.resolve().await);
        running.spawn_local(async move {
            if let Err(error) = action.await {
                tracing::info!("{} did not complete: {error:#}", entry.action.name);
            }
        });
    }

    operations::heal_all();
    running.join_all().await;
    operations::heal_all();
}

async fn wait(wait: Wait) {
    match wait {
        Wait::Time(time) => sleep(time).await,
        Wait::Commits(count) => wait_for_commits(count).await,
    }
}

/// Waits for `count` commits, and records the server that has made the last one.
async fn wait_for_commits(count: u64) {
    let mut before = fleet(|fleet| fleet.commit_counts());
    let target = before.iter().sum::<u64>() + count;
    let deadline = step_start() + MAX_COMMIT_WAIT;
    while before.iter().sum::<u64>() < target && step_start() < deadline {
        sleep(Duration::from_millis(1)).await;

        let after = fleet(|fleet| fleet.commit_counts());
        if let Some(writer) = (0..REGIONS).find(|server| after[*server] > before[*server]) {
            fleet(|fleet| fleet.last_writer = writer);
        }
        before = after;
    }
}
