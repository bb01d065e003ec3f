//! Regional tenant clusters during drills that cut their region off. `cargo xtask chaos autonomy` has other partitions.

use crate::deploy::read;
use crate::e2e_groups::{create_bank, join_eu, step, wait_for_group};
use crate::nodes::{apply, gpu_pod, items};
use crate::services::cost::{quantity, wait_for_report};
use anyhow::{Context as _, Result, ensure};
use hanse_api::fleet::region::RegionReport;
use hanse_api::services::cost::MeteredResource::Gpu;
use hanse_e2e::processes::{find_by_cmdline, tenant_processes};
use hanse_e2e::{Args as _, Background, Installation, ensure_fails, guide, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use hanse_testkit::repo_path;
use serde_json::Value;
use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

const TRAIN: &str = "hanse_train_default_eu";
const BANK: &str = "hanse_bank_default";

/// Returns the commands under a heading of the guide.
fn scripts<const N: usize>(heading: &str) -> Result<[String; N]> {
    let blocks = guide::section(&read("docs/guides/partitions.md"), heading)?;
    let scripts = Vec::from_iter(blocks.into_iter().map(|block| block.script));
    scripts.try_into().ok().context("the guide has other blocks")
}

fn run(site: &Installation, script: &str) -> Result<()> {
    println!("{script}");
    site.run(script).map(|output| println!("{output}"))
}

/// Starts `hanse`, and appends its output to the file `log` in the working directory.
fn spawn(site: &Installation, line: &str, log: &str) -> Result<Background> {
    println!("$ hanse {line} &");
    let log = File::options().create(true).append(true).open(site.scratch_path(log))?;
    let mut command = site.hanse_command();
    command.args(line.words()).stdout(log.try_clone()?).stderr(log);
    Ok(Background(command.spawn()?))
}

pub fn start_drill(site: &Installation, time: &str) -> Result<Background> {
    spawn(
        site,
        &format!("drill region-loss --region eu --for {time}"),
        "drill.log",
    )
}

pub fn finish_drill(site: &Installation, mut drill: Background) -> Result<()> {
    ensure!(drill.0.wait()?.success(), "{}", site.run("cat drill.log")?);
    eventually("the contact", || {
        let group = site.json("store-group get eu-local")?;
        ensure!(group["status"]["cutOffSince"].is_null(), "{group}");
        Ok(())
    })
}

/// Fails unless both the gateway at `address` and the other regions show that eu is cut off.
pub fn check_cut_off(site: &Installation, address: &str) -> Result<RegionReport> {
    let report = site.management(&format!("--server=https://{address} get --raw /region"))?;
    let report: RegionReport = serde_json::from_str(&report)?;
    ensure!(report.cut_off_since.is_some(), "eu is connected: {report:?}");
    let group = site.json("store-group get eu-local")?;
    ensure!(group["status"]["cutOffSince"].is_string(), "{group}");
    Ok(report)
}

/// Kills the process whose command line has `path`.
fn kill(path: &Path) -> Result<()> {
    let found = find_by_cmdline(&path.display().to_string());
    ensure!(found.len() == 1, "{found:?}");
    found[0].0.kill()
}

/// Starts the server in `dir`. `hanse start` would wait for the quorum.
fn start_server(site: &Installation, dir: &Path) -> Result<Background> {
    spawn(
        site,
        &format!("server --config {}/server.toml", dir.display()),
        "restarted.log",
    )
}

fn node_port(site: &Installation, name: &str) -> Result<String> {
    site.kubectl(TRAIN, &format!("create service nodeport {name} --tcp=80"))
}

/// Makes changes on the other side, which have no effect in eu yet.
fn change_elsewhere(site: &Installation, ann: &Installation) -> Result<()> {
    let removal = site.run("hanse member remove --user ann 2>&1")?;
    let is_reported = removal.contains("region eu has not confirmed") && removal.contains("end-autonomy eu");
    ensure!(is_reported && !removal.contains("region us"), "{removal}");

    step(site, "quota set pods=1")?;
    step(site, "delete old --yes --no-wait")?;
    ann.kubectl(TRAIN, "create serviceaccount written-by-ann")?;
    node_port(site, "first")?;
    ensure_fails(node_port(site, "second"), "set aside for other regions")?;
    let gateway = format!("--server=https://{}/kubernetes/management", site.gateways()[0]);
    ensure_fails(site.management(&[&gateway, "create", "configmap", "refused"]), "quorum").map(drop)
}

fn check_changes_took_effect(site: &Installation, ann: &Installation) -> Result<()> {
    eventually("the removal of ann", || {
        ann.kubectl(TRAIN, "get pods").is_err() && site.kubectl(TRAIN, "get pods").is_ok()
    })?;
    wait_for_output("train", || {
        site.management("get vci -o jsonpath={.items[*].metadata.name}")
    })?;
    eventually("the rest of the quota", || node_port(site, "second"))?;
    ensure_fails(site.apply(TRAIN, gpu_pod("more", 1)), "exceeded quota")?;
    wait_for_output("1\n", || {
        site.run("hanse audit list --user ann --resource serviceaccounts | grep -cw 201")
    })
}

#[test]
fn example_runs_in_a_region_that_is_cut_off_and_everything_catches_up() -> Result<()> {
    let site = Installation::new()?;
    site.start("--exec-on-host")?;
    std::os::unix::fs::symlink(repo_path("deploy"), site.scratch_path("deploy"))?;
    let [enable] = scripts("Enable it")?;
    let [prepare, drill, job, afterwards] = scripts("Try it")?;
    run(&site, &enable)?;
    step(&site, "quota set pods=10 services.nodeports=2")?;
    run(&site, &prepare)?;
    step(&site, "create old --region eu --store regional --simulated-nodes 0")?;
    step(&site, "sleep old")?;
    let ann = site.add_user("ann", "admin")?;
    ann.hanse("connect train")?;
    site.wait_for("hanse quota | grep '^eu .*gpu.hanse.dev/l4'")?;

    let [eu, ..] = site.gateways();
    let drill = spawn(&site, drill.trim().trim_start_matches("hanse "), "drill.log")?;
    eventually("the partition", || check_cut_off(&site, &eu))?;
    let started = Instant::now();
    run(&site, &job)?;
    let job_time = started.elapsed();
    change_elsewhere(&site, &ann)?;

    site.process("server", "eu")?.kill()?;
    let server = start_server(&site, &site.region_dir("eu"))?;
    let requested = Instant::now();
    apply(&site, TRAIN, &gpu_pod("held", 1))?;
    wait_for_text("hello", || site.kubectl(TRAIN, "exec held -- echo hello"))?;
    let running = Instant::now();
    check_cut_off(&site, &eu)?;
    finish_drill(&site, drill)?;

    check_changes_took_effect(&site, &ann)?;
    let claims = || anyhow::Ok(items(&site.json("node list train")?["claims"]).len().to_string());
    wait_for_output("1", claims)?;
    site.kubectl(TRAIN, "exec held -- true")?;
    // The job runs for 20 s, and each of the two nodes stays empty for 15 s.
    let least = running.elapsed().as_secs() + 45;
    site.kubectl(TRAIN, "delete pod held")?;
    wait_for_output("0", claims)?;
    let most = (job_time + requested.elapsed()).as_secs() + 5;
    let released: i64 = site.run("date +%s000")?.trim().parse()?;
    let report = wait_for_report(&site, |report| report.metered_until.as_millis() > released)?;
    let is_exact = (least..=most).contains(&quantity(&report.total, Gpu));
    ensure!(is_exact && report.warnings.is_empty(), "{least} to {most}: {report:?}");
    run(&site, &afterwards)?;
    drop(server);
    site.finish()
}

/// Returns the newest fencing token with which a server has acquired the lease of a regional registry.
fn fencing_token(dir: &Path) -> Option<i64> {
    let log = fs::read_to_string(dir.join("log/server.log")).or_else(|_| fs::read_to_string(dir.join("log")));
    let log = log.expect("the server has a log");
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let regional = lines.filter(|line| !line["registry"].is_null());
    regional.filter_map(|line| line["fencing_token"].as_i64()).max()
}

/// Ends the autonomy through the first of `gateways`, and checks that none of them serves the tenant cluster.
fn check_end_of_autonomy(site: &Installation, gateways: &[&String]) -> Result<()> {
    let request = "create --raw /region/end-autonomy?region=eu -f /dev/null";
    let result = site.management(&format!("--server=https://{} {request}", gateways[0]))?;
    ensure!(!result.contains("eu-"), "a server has not confirmed the end: {result}");

    for gateway in gateways {
        let url = format!("https://{gateway}/kubernetes/project/default/virtualcluster/bank");
        let read = format!("--server={url} get --raw /version");
        eventually("the end of the autonomy", || {
            ensure_fails(site.kubectl(BANK, &read), "cannot verify credentials")
        })?;
    }
    Ok(())
}

/// Starts a migration in the seconds between the start of a drill and the isolation.
fn check_interrupted_migration(site: &Installation) -> Result<()> {
    let drill = start_drill(site, "20s")?;
    wait_for_text("Running", || site.hanse("drill list"))?;
    eventually("the request", || {
        step(site, "move bank --store-group eu --no-wait --yes")
    })?;
    finish_drill(site, drill)?;
    wait_for_output("eu", || Ok(site.store_group("bank")?.0))?;
    wait_for_text("after=failover", || {
        site.kubectl(BANK, "get configmap marker --show-labels")
    })
}

#[test]
fn tenant_survives_its_coordinator_and_its_host_in_a_region_that_is_cut_off() -> Result<()> {
    let site = Installation::up()?;
    let joined = [join_eu(&site, "eu-2", 4)?, join_eu(&site, "eu-3", 5)?];
    let [enable] = scripts("Enable it")?;
    run(&site, &enable)?;
    wait_for_group(&site, "three voters", |status| status["redundant"] == true)?;
    create_bank(&site)?;
    let token = site.write("lab.token", site.hanse("agent token create --cluster lab --region eu")?)?;
    let join = format!(
        "agent join {} --token-file {token} --region eu --dir lab --start",
        site.url()
    );
    let agent = spawn(&site, &join, "lab.log")?;
    eventually("the move", || step(&site, "move bank --to lab"))?;
    site.wait_for("hanse get bank -o json | grep autonomous")?;

    let [eu, ..] = site.gateways();
    let drill = start_drill(&site, "150s")?;
    eventually("the partition", || check_cut_off(&site, &eu))?;
    let mut voters = vec![(site.region_dir("eu"), eu)];
    voters.extend(
        joined
            .iter()
            .map(|server| (server.dir.clone(), format!("{}:8443", server.host))),
    );
    voters.sort_by_cached_key(|(dir, _)| fencing_token(dir));
    let survivor = &voters[0].1;
    let coordinator = &voters[2].0;
    ensure!(fencing_token(coordinator).is_some(), "no voter has the lease");
    kill(&coordinator.join("server.toml"))?;
    drop(agent);
    let url = format!("https://{survivor}/kubernetes/project/default/virtualcluster/bank");
    let write = format!("--server={url} label configmap marker after=failover --overwrite");
    eventually("a write on the other host", || site.kubectl(BANK, &write))?;
    let report = check_cut_off(&site, survivor)?;
    ensure!(
        matches!(&report.tenants[..], [bank] if bank.cluster == "eu"),
        "{report:?}"
    );

    let restarted = (start_server(&site, coordinator)?, spawn(&site, &join, "lab.log")?);
    eventually("the end of the former control plane", || {
        tenant_processes(&site.scratch_path("lab")).is_ok_and(|processes| processes.is_empty())
    })?;
    eventually("the restart", || check_cut_off(&site, &voters[2].1))?;
    check_end_of_autonomy(&site, &Vec::from_iter(voters.iter().map(|(_, gateway)| gateway)))?;
    finish_drill(&site, drill)?;
    wait_for_output("eu", || {
        site.management("get vci bank -o jsonpath={.status.placement.cluster}")
    })?;
    check_interrupted_migration(&site)?;
    step(&site, "audit verify")?;
    drop((restarted, joined));
    site.finish()
}
