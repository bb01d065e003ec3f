//! An hour of GPU jobs, writes, backups and random faults on real nodes. Nothing is lost or billed twice, and memory,
//! disk use and open files level off.
//!
//! Each round has one fault, during which a pool must provide a machine for a job. The round ends with the tenant
//! cluster back in [`HOME`] and that machine released, so that the samples of all rounds are comparable.

mod faults;
mod levels;
mod metering;
mod workloads;

use crate::nodes::items;
use anyhow::{Context as _, Result, ensure};
use faults::Plan;
use hanse_api::Timestamp;
use hanse_api::fleet::backup_status::BackupStatus;
use hanse_api::services::snapshot::{SnapshotPhase, SnapshotStatus, SnapshotTrigger};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_base::rng::SeededRng;
use hanse_chaos_tests::linearizability::Generator;
use hanse_e2e::{Installation, wait_for_output};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{local_node_dir, repo_path, require_root, tool};
use levels::Samples;
use metering::{Bill, pool_machines};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use workloads::Workloads;

const DEFAULT_SECONDS: u64 = 3600;
/// The region whose server and agent are never restarted, so that they can show a leak.
const HOME: &str = "eu";
const TENANT: &str = "hanse_train_default";
/// Number of backups, and of scheduled snapshots, that `steps.sh` retains.
const RETAINED_COPIES: usize = 3;

fn setting(name: &str) -> Result<Option<u64>> {
    let value = std::env::var(name).ok().map(|text| text.parse());
    value.transpose().with_context(|| format!("read {name}"))
}

fn now() -> Timestamp {
    SystemClock::new().wall()
}

/// Runs a script that can call the functions of `steps.sh`.
fn step(site: &Installation, script: &str) -> Result<String> {
    let steps = repo_path("e2e/tests/it/e2e_endurance/steps.sh");
    site.run(&format!(". '{}'\n{script}", steps.display()))
}

/// Moves the tenant cluster and the leaders to `region`, and waits for a standby.
fn move_to(site: &Installation, region: &str) -> Result<()> {
    eventually("the leader preference", || {
        site.hanse(&["server", "leader-preference", region])
    })?;
    eventually("the move", || site.hanse(&["move", "train", "--to", region]))?;
    site.wait_for_standby("train").map(drop)
}

/// Checks that a scheduled backup has succeeded after `since`, and that older ones were deleted.
fn check_backups(site: &Installation, since: Timestamp) -> Result<()> {
    let status: BackupStatus = serde_json::from_value(site.json("backup list")?)?;
    let is_recent = status.latest.as_ref().is_some_and(|latest| latest.time > since);
    ensure!(is_recent && status.failure().is_none(), "{status:?}");
    ensure!(status.backups.len() <= RETAINED_COPIES, "{status:?}");
    Ok(())
}

/// Checks the same for the scheduled snapshots.
fn check_snapshots(site: &Installation, since: Timestamp) -> Result<()> {
    let list: serde_json::Value = serde_json::from_str(&site.management("get vcs -o json")?)?;
    let mut times = Vec::new();
    for snapshot in items(&list["items"]) {
        let status: SnapshotStatus = serde_json::from_value(snapshot["status"].clone())?;
        if status.trigger == SnapshotTrigger::Schedule && status.phase == SnapshotPhase::Completed {
            times.extend(status.taken_at);
        }
    }

    let is_recent = times.iter().any(|time| *time > since);
    ensure!(is_recent && times.len() <= RETAINED_COPIES, "{list}");
    Ok(())
}

fn run_round(site: &Installation, workloads: &mut Workloads, plan: &Plan) -> Result<()> {
    move_to(site, plan.host)?;

    let job = workloads.submit_pool_job()?;
    if plan.waits_for_machine {
        eventually("the machine", || {
            pool_machines(&site.home()).is_ok_and(|machines| !machines.is_empty())
        })?;
    }

    let injected_at = now();
    let damage = plan.inject(site)?;
    let served = workloads.wait_for_job(&job).and_then(|()| workloads.wait_for_writes());
    damage.heal(site)?;
    served.context("serve during the fault")?;

    move_to(site, HOME)?;
    workloads.wait_for_earlier_jobs()?;
    wait_for_output("nodeclaim.management.loft.sh/own", || {
        Ok(site.management("get nodeclaims -o name")?.trim().to_owned())
    })?;
    let machines = pool_machines(&site.home())?;
    ensure!(machines.is_empty(), "{machines:?} outlived their claims");

    eventually("a backup", || check_backups(site, injected_at))?;
    eventually("a snapshot", || check_snapshots(site, injected_at))
}

fn endure(site: &Installation, seed: u64, duration: Duration) -> Result<()> {
    let runtime = Runtime::new()?;
    let mut bill = Bill::join_own_node(site, &runtime)?;
    let mut workloads = Workloads::start(site, &runtime, duration)?;
    let mut samples = Samples::start(site)?;

    let started = Instant::now();
    let random = Generator(SeededRng::new(seed));
    for (round, plan) in faults::plans(&random).enumerate() {
        if round >= levels::MIN_SAMPLES && started.elapsed() >= duration {
            break;
        }

        println!("round {round} after {:.0?}: {plan:?}", started.elapsed());
        run_round(site, &mut workloads, &plan).with_context(|| format!("round {round}"))?;
        bill.check_round()
            .with_context(|| format!("the bill of round {round}"))?;
        samples.take(started.elapsed())?;
    }

    samples.print();
    workloads.finish()?;
    bill.remove_own_node()?;
    samples.check()
}

#[test]
fn jobs_writes_and_bills_survive_random_faults_and_resources_level_off() -> Result<()> {
    require_root();
    let duration = Duration::from_secs(setting("HANSE_ENDURANCE_SECONDS")?.unwrap_or(DEFAULT_SECONDS));
    let seed = setting("HANSE_SEED")?.unwrap_or_else(|| now().as_millis().unsigned_abs());
    println!("HANSE_SEED={seed}");

    let site = Installation::new()?;
    site.add_tools(&["tofu"])?;
    let tools = local_node_dir();
    step(
        &site,
        &format!("start_installation '{}' {}", tools.display(), site.block()),
    )?;
    step(&site, &format!("create_tenant '{}'", tool("fake-gpu").display()))?;

    if let Err(error) = endure(&site, seed, duration) {
        eprintln!("{}", step(&site, "print_state")?);
        return Err(error.context(format!("HANSE_SEED={seed}")));
    }
    site.finish()
}
