//! Each checker of the chaos runs catches a bug that is planted in the real processes. These tests need root.

use anyhow::{Context as _, Result, ensure};
use hanse_base::fault_injection::{Bug, PLANTED_BUG_VARIABLE};
use hanse_chaos_tests::lab::Fault;
use hanse_chaos_tests::runner::{self, RunOptions};
use hanse_chaos_tests::schedule::{Action, HOST, MIGRATION_STEPS, Round, SECOND, Schedule, Step, THIRD, Victim};
use hanse_chaos_tests::workloads::Selection;
use hanse_testkit::tool;
use std::process::Stdio;

/// Script that keeps writing with the etcdctl in `$0` to the store socket of each API server of this test's agents.
const WRITE_THROUGH_EVERY_HOST: &str = r#"
    while sleep 1 && kill -0 $PPID; do
        for socket in $(pgrep -a -P "$(pgrep -d, -P $PPID)" | sed -n 's/.*--etcd-servers=\([^ ]*\).*/\1/p'); do
            "$0" --endpoints="$socket" put /fencing-probe x
        done
    done"#;

const NOTHING: Selection = Selection {
    management: false,
    tenant: false,
    quota: false,
    sleep: false,
    nodes: false,
    autonomy: false,
    standby: false,
};
const MANAGEMENT: Selection = Selection {
    management: true,
    ..NOTHING
};
const TENANT: Selection = Selection {
    tenant: true,
    ..NOTHING
};

/// Runs one round of `steps` with `bug` planted, and requires that `checker` reports a violation with `text`.
async fn catches(checker: &str, text: &str, bug: Bug, selection: Selection, steps: Vec<Step>) -> Result<()> {
    let out = tempfile::tempdir()?;
    let rounds = vec![Round::new(steps)];
    let mut options = RunOptions::new(bug.name(), Schedule::new(rounds), out.path().to_owned());
    options.selection = selection;
    options.env = vec![(PLANTED_BUG_VARIABLE.to_owned(), bug.name().to_owned())];
    let report = Box::pin(runner::run(options)).await?;
    let result = report.checks.iter().find(|result| result.name == checker);
    let mut violations = result.context("there is no such checker")?.violations.iter();
    let violation = violations.find(|violation| violation.contains(text));
    let violation = violation.with_context(|| format!("{checker} missed {bug:?}: {:#?}", report.checks))?;
    println!("{checker}: {violation}");
    ensure!(!report.found_no_violation(), "the run passed despite a violation");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_from_a_lagging_replica_is_caught() -> Result<()> {
    // With this delay, the followers apply a write long after the leader has acknowledged it.
    let steps = vec![Step::fault(0, 25, Fault::Delay { millis: 100 })];
    catches("linearizability", "not linearizable", Bug::StaleRead, MANAGEMENT, steps).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_create_that_is_not_stored_is_caught() -> Result<()> {
    catches(
        "lost-writes",
        "does not exist",
        Bug::LostWrite,
        MANAGEMENT,
        vec![Step::pause(8)],
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_watch_event_is_caught() -> Result<()> {
    catches(
        "watches",
        "skipped the change",
        Bug::SkippedWatchEvent,
        MANAGEMENT,
        vec![Step::pause(8)],
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_of_the_previous_host_is_caught() -> Result<()> {
    let region = HOST.to_owned();
    // No client reaches the previous API server, and an idle one writes nothing.
    let mut writer = tokio::process::Command::new("sh");
    writer.args(["-c", WRITE_THROUGH_EVERY_HOST]).arg(tool("etcdctl"));
    let _writer = writer
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let steps = vec![Step::until_failover(Fault::PauseAgent { region }), Step::pause(25)];
    catches("fencing", "after it was fenced", Bug::NoFence, TENANT, steps).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_to_the_sealed_source_of_a_migration_is_caught() -> Result<()> {
    // Without its coordinator, the source stays sealed for seconds after the target has taken over.
    let migrate = Action::Migrate(Victim::Coordinator, MIGRATION_STEPS[2]);
    let steps = vec![
        Step::fault(0, 2, Fault::Delay { millis: 100 }),
        Step::new(1, 0, migrate),
    ];
    catches("lost-writes", "acknowledged", Bug::NoSeal, TENANT, steps).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_that_is_checked_outside_the_transaction_is_caught() -> Result<()> {
    let selection = Selection { quota: true, ..NOTHING };
    // Slow disks delay commits but not reads, so every region counts the usage before the first write is committed.
    let slow_disk = |role: &str| Fault::SlowDisk {
        region: role.to_owned(),
        millis: 200,
    };
    let steps = Vec::from([HOST, SECOND, THIRD].map(|role| Step::fault(0, 20, slow_disk(role))));
    catches("quotas", "the quota is", Bug::QuotaRace, selection, steps).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_that_is_not_released_is_caught() -> Result<()> {
    let selection = Selection { nodes: true, ..NOTHING };
    catches(
        "machines",
        "is leaked",
        Bug::LeakedMachine,
        selection,
        vec![Step::pause(1)],
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_event_with_a_wrong_predecessor_is_caught() -> Result<()> {
    let steps = vec![Step::pause(5)];
    catches(
        "audit-chain",
        "chain is broken",
        Bug::BrokenAuditChain,
        MANAGEMENT,
        steps,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_that_stays_offline_after_healing_is_caught() -> Result<()> {
    let region = SECOND.to_owned();
    // An agent counts as offline 10 seconds after its session has timed out.
    let steps = vec![Step::fault(0, 30, Fault::KillAgent { region })];
    catches(
        "convergence",
        "every agent is online",
        Bug::NoConvergence,
        NOTHING,
        steps,
    )
    .await
}
