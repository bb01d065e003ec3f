//! Tests automatic rejoin. A server that finds log entries missing after `kill -9`, or finds its store corrupt, rejoins
//! as a new member with the same command line. A client writes through another server meanwhile, without a failed
//! request. The old ID cannot be reused, and a second loss stops the server.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::WriteLoad;
use hanse_chaos_tests::joining_server::servers;
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{management_writes, project_names};
use hanse_e2e::{Background, Installation, MANAGEMENT, REGIONS};
use hanse_state::Access;
use hanse_state::engine::{RocksEngine, RocksOptions};
use hanse_state::keys::GroupId;
use hanse_state::mvcc::Machine;
use hanse_testkit::blocking::eventually;
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Number of acknowledgements between two steps.
const ACKS_PER_PHASE: usize = 20;

fn server_named(installation: &Installation, name: &str) -> Result<Value> {
    let mut all = servers(installation)?.into_iter();
    all.find(|server| server["metadata"]["name"] == name)
        .with_context(|| format!("no server {name}"))
}

/// Waits until the server is an online voter with this ID.
fn wait_for_voter(installation: &Installation, name: &str, id: u64) -> Result<()> {
    eventually(&format!("{name} votes as {id}"), || {
        let server = server_named(installation, name)?;
        let status = &server["status"];
        let is_voter = server["spec"]["id"] == id && status["role"] == "Voter" && status["online"] == true;
        ensure!(is_voter, "the server is not a voter: {server}");
        Ok(())
    })
}

/// Returns a region whose server leads no built-in group, and the region of the management group's leader.
fn pick_regions(installation: &Installation) -> Result<(&'static str, String)> {
    let leaders = [installation.leader(0)?, installation.leader(1)?];
    let idle = REGIONS
        .into_iter()
        .find(|region| leaders.iter().all(|leader| leader != region));
    Ok((
        idle.context("every server is the leader of some group")?,
        leaders[0].clone(),
    ))
}

/// Starts the server of a region, retrying until the killed process has released its ports.
fn start(installation: &Installation, region: &str) -> Result<()> {
    eventually("the start", || installation.hanse(&["start", region]))?;
    Ok(())
}

/// Raises the log watermark, so that the log appears to have lost acknowledged entries.
fn lose_entries(data: &Path) -> Result<()> {
    hanse_state::engine::marker_file::write(
        &data.join("raft/log-management.mark"),
        "hanse log mark 1\n1000000\nterm 0\n",
    )
    .context("damage the log")
}

/// Starts the server of a region directly, waits for it to exit by itself, and returns its log.
fn run_until_exit(installation: &Installation, region: &str) -> Result<String> {
    eventually("an end of its own", || {
        let log = run_once(installation, region)?;
        // The threads of a killed process may briefly keep its files and ports.
        let early = log.contains("is in use by another server") || log.contains("cannot listen on");
        ensure!(!early, "{log}");
        Ok(log)
    })
}

fn run_once(installation: &Installation, region: &str) -> Result<String> {
    let log = installation.scratch_path("ended.log");
    let file = File::create(&log)?;
    let config = installation.region_dir(region).join("server.toml");
    let mut command = installation.hanse_command();
    command.args(["server", "--config"]).arg(config);
    let mut server = Background(command.stdout(file.try_clone()?).stderr(file).spawn()?);
    let ended = eventually("the server to exit", || server.0.try_wait().unwrap());
    let text = fs::read_to_string(&log)?;
    ended.with_context(|| text.clone())?;
    Ok(text)
}

/// Checks that a second loss stops the server with an explanation and leaves its data untouched.
fn check_second_loss_stops(installation: &Installation, region: &str, data: &Path) -> Result<()> {
    installation.process("server", region)?.kill()?;
    let mark = data.join("raft/log-management.mark");
    let good = fs::read(&mark).ok();
    lose_entries(data)?;
    let log = run_until_exit(installation, region)?;
    ensure!(log.contains("move that directory away"), "{log}");
    match good {
        Some(bytes) => fs::write(&mark, bytes)?,
        None => fs::remove_file(&mark)?,
    }
    Ok(())
}

/// Checks that the server cannot start from its old data, with or without the watermark.
fn check_old_id_rejected(installation: &Installation, region: &str, data: &Path) -> Result<()> {
    let lost_data = data.join("lost-data");
    let new = data.join("new");
    fs::create_dir(&new)?;
    for part in ["store", "raft", "rejoined.json"] {
        fs::rename(data.join(part), new.join(part))?;
    }
    for part in ["store", "raft"] {
        fs::rename(lost_data.join(part), data.join(part))?;
    }
    fs::remove_dir(&lost_data)?;
    let log = run_until_exit(installation, region)?;
    ensure!(log.contains("has already rejoined under another id"), "{log}");
    fs::rename(data.join("raft/log-management.mark"), new.join("mark"))?;
    let log = run_until_exit(installation, region)?;
    ensure!(log.contains("was removed from the cluster permanently"), "{log}");
    for part in ["store", "raft"] {
        fs::remove_dir_all(data.join(part))?;
    }
    for part in ["store", "raft", "rejoined.json"] {
        fs::rename(new.join(part), data.join(part))?;
    }
    Ok(())
}

/// Checks that a store that cannot be opened is treated as lost.
async fn check_rejoin_after_corruption(
    installation: &Installation,
    load: &mut WriteLoad,
    (region, name): (&str, &str),
    data: &Path,
) -> Result<()> {
    installation.process("server", region)?.kill()?;
    // After a kill, an older manifest may also exist.
    let current = fs::read_to_string(data.join("store/CURRENT"))?;
    let manifest = data.join("store").join(current.trim());
    let mut bytes = fs::read(&manifest)?;
    *bytes.get_mut(20).context("the manifest is too short")? ^= 1;
    fs::write(manifest, bytes)?;
    start(installation, region)?;
    wait_for_voter(installation, name, 5)?;
    ensure!(
        data.join("lost-data/store").is_dir(),
        "the damaged store was not moved to lost-data"
    );
    load.wait_for_acks(ACKS_PER_PHASE).await
}

/// Checks that the management store has the same hash on all servers, at the newest revision that they all have.
fn check_hashes_equal(installation: &Installation) -> Result<()> {
    let mut machines = Vec::new();
    for region in REGIONS {
        let store = installation.region_dir(region).join("server/store");
        let engine = RocksEngine::open(&store, &RocksOptions::default())?;
        machines.push(Machine::open(GroupId::MANAGEMENT, Arc::new(engine))?);
    }
    let newest = machines
        .iter()
        .map(Machine::revision)
        .min()
        .context("no server is available")?;
    let hashes: Result<Vec<u64>, _> = machines
        .iter()
        .map(|machine| machine.hash_at(&Access::registry(), newest).map(|sum| sum.hash))
        .collect();
    let hashes = hashes?;
    ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "at {newest}: {hashes:?}");
    println!("at revision {newest} all have the hash {:x}", hashes[0]);
    Ok(())
}

async fn check_rejoin_after_log_loss(
    installation: &Installation,
    load: &mut WriteLoad,
    (region, name): (&str, &str),
    data: &Path,
) -> Result<()> {
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    installation.process("server", region)?.kill()?;
    lose_entries(data)?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    start(installation, region)?;
    wait_for_voter(installation, name, 4)?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    ensure!(fs::read_to_string(data.join("lost-data/raft/server-id"))?.starts_with("hanse server id"));
    ensure!(
        data.join("lost-data/store").is_dir(),
        "the damaged store was not moved to lost-data"
    );
    // The new ID survives a restart with the same command line.
    installation.process("server", region)?.kill()?;
    start(installation, region)?;
    wait_for_voter(installation, name, 4)?;
    load.wait_for_acks(ACKS_PER_PHASE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn server_that_lost_entries_rejoins_without_a_failed_request() -> Result<()> {
    let installation = Installation::up()?;
    let (region, leader) = pick_regions(&installation)?;
    let name: String = format!("{region}-1");
    let data: PathBuf = installation.region_dir(region).join("server");
    let mut load = management_writes(&installation.client(&format!("{MANAGEMENT}_{leader}")).await?, "m");
    check_rejoin_after_log_loss(&installation, &mut load, (region, &name), &data).await?;
    check_second_loss_stops(&installation, region, &data)?;
    check_old_id_rejected(&installation, region, &data)?;
    start(&installation, region)?;
    wait_for_voter(&installation, &name, 4)?;
    load.wait_for_acks(ACKS_PER_PHASE).await?;
    check_rejoin_after_corruption(&installation, &mut load, (region, &name), &data).await?;
    let failures = load.failures();
    ensure!(failures.is_empty(), "{} requests failed: {failures:?}", failures.len());
    let written = load.stop().await?;
    let client = installation.client(&format!("{MANAGEMENT}_{region}")).await?;
    check_no_lost_writes(
        "writes, through the server that came back",
        &written,
        &project_names(&client).await?,
    )?;
    installation.hanse("down")?;
    check_hashes_equal(&installation)?;
    installation.finish()
}
