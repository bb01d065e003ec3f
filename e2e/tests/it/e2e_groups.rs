//! Store groups: tenant data that stays in its region, online moves, backups, repairs, and recoveries.

use crate::access::quotas::{create, pod, wait_for_usage};
use crate::e2e_recovery::restore_intents::{lose_and_restore, wait_for_restored_data, write};
use crate::storage::snapshots::LEAP_DAY;
use anyhow::{Context as _, Result, ensure};
use hanse_base::fault_injection::DISK_DELAY_VARIABLE;
use hanse_chaos_tests::Informer;
use hanse_chaos_tests::joining_server::{JoiningServer, wait_for_voters};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, tenant_writes};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

const BANK: &str = "hanse_bank_default";
const SHOP: &str = "hanse_shop_default";
/// Texts of which one suffices as a match. They are random, so LZ4 stores them as they are, except by rare chance.
type Marker = [&'static str; 3];
const REGIONAL: Marker = ["q7ZxK2vWj9Rb", "Hm4TzY8cLw3N", "f6PdX1sVg5Ju"];
const GLOBAL: Marker = ["B3nQy7EkU0ra", "t9GiM5oCx2Sh", "W8lAe4DpZ6vF"];
/// Number of acknowledged writes before and after a move.
const ACKS: usize = 20;

/// Runs `hanse`, and prints the command and its output.
pub fn step(site: &Installation, line: &str) -> Result<String> {
    println!("$ hanse {line}");
    site.hanse(line).inspect(|output| println!("{output}"))
}

fn refused(site: &Installation, line: &str, reason: &str) -> Result<()> {
    ensure_fails(step(site, line), reason).map(|message| println!("{message}"))
}

pub fn wait_for_group(site: &Installation, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    println!("waiting for eu-local to have {what}");
    eventually(what, || {
        let group = site.json("store-group get eu-local")?;
        ensure!(holds(&group["status"]), "{group}");
        Ok(())
    })
}

fn wait_for_autonomy(site: &Installation) -> Result<()> {
    eventually("the autonomy of bank", || {
        let store = site.json("get bank")?["status"]["store"].take();
        ensure!(store["autonomous"] == true, "{store}");
        Ok(())
    })
}

/// Waits until `group` can be repaired from `source`, and repairs it.
pub fn repair(site: &Installation, group: &str, source: &str) -> Result<()> {
    wait_for_text(source, || step(site, &format!("store-group repair {group} --dry-run")))?;
    step(site, &format!("store-group repair {group} --yes")).map(drop)
}

pub fn create_bank(site: &Installation) -> Result<()> {
    step(site, "create bank --region eu --store regional --simulated-nodes 0")?;
    step(site, "connect bank")?;
    ensure!(site.store_group("bank")?.0 == "eu-local");
    mark(site, BANK, REGIONAL)
}

/// Writes `marker` through the gateway of us.
fn mark(site: &Installation, context: &str, marker: Marker) -> Result<()> {
    let line = format!("create configmap marker --from-literal=text={}", marker.concat());
    site.kubectl(&format!("{context}_us"), &line).map(drop)
}

/// Returns the files under `path` that contain `marker`, one a line.
fn search(site: &Installation, marker: Marker, path: &str) -> Result<String> {
    // grep also fails if a server deletes a file meanwhile.
    site.run(&format!(
        "test -e {path}; grep -rlaF -e {} {path} || true",
        marker.join(" -e ")
    ))
}

pub fn join_eu(site: &Installation, name: &'static str, subnet: u8) -> Result<JoiningServer> {
    let mut server = JoiningServer::new(site, name, subnet, name);
    println!("joining {name}, whose log is in {}", server.dir.display());
    let token = server.token(site, "eu")?;
    eventually("the join", || server.join(site, &token))?;
    server.start(site)?;
    site.wait_for(&format!("hanse server list | grep '{name} .*Learner *Online'"))?;
    Ok(server)
}

/// Moves shop to eu-local and back, while a client that never retries writes and an informer watches.
async fn check_moves(site: &Installation) -> Result<()> {
    let informer = Informer::start(site, SHOP, "configmaps.v1.").await?;
    let client = site.client(SHOP).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(ACKS).await?;
    for group in ["eu-local", "eu"] {
        let started = std::time::Instant::now();
        step(site, &format!("move shop --store-group {group} --yes"))?;
        ensure!(site.store_group("shop")?.0 == group);
        writes.wait_for_acks(ACKS).await?;
        writes.print_outage("store moved", started);
    }
    ensure!(writes.failures().is_empty(), "writes failed: {:?}", writes.failures());
    let written = writes.stop().await?;
    check_no_lost_writes("shop", &written, &config_map_names(&client).await?)?;
    informer.check_resumed(&written, 0).await
}

fn check_snapshot(site: &Installation) -> Result<()> {
    write(site, BANK, "backed-up")?;
    step(site, "snapshot create bank first")?;
    write(site, BANK, "lost")?;
    step(site, "snapshot restore bank first --yes")?;
    wait_for_restored_data(site, BANK)?;

    let path = site.management("get vcs first -o=jsonpath={.status.file.path}")?;
    let has_copy = |region: &str| site.region_dir(region).join("server/storage").join(&path).exists();
    ensure!(has_copy("us") || has_copy("ap"), "no copy is outside the region");
    Ok(())
}

/// Previews the restore of a namespace through the servers of all regions, from a snapshot that stays in eu.
fn check_namespace_restore(site: &Installation) -> Result<()> {
    step(site, "snapshot create bank bound")?;
    ensure!(site.management("get vcs bound -o=jsonpath={.status.region}")? == "eu");

    let path = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/bank";
    for gateway in site.gateways() {
        let preview = |namespace: &str| {
            let request = json!({ "namespace": namespace, "snapshot": "bound" });
            let file = site.write("request.json", request.to_string())?;
            let url = format!("{path}/namespacerestore?dryRun=All");
            site.management(&format!("--server=https://{gateway} create --raw {url} -f {file}"))
        };
        wait_for_text("marker", || preview("default"))?;
        ensure_fails(preview("absent"), "did not exist")?;
    }
    Ok(())
}

fn check_quota_spans_groups(site: &Installation) -> Result<()> {
    step(site, "quota set requests.cpu=2")?;
    eventually("a pod", || create(site, BANK, &pod("web", "1500m")))?;
    wait_for_usage(site, "requests.cpu", "1500m")?;
    for context in [BANK, SHOP] {
        ensure_fails(create(site, context, &pod("large", "1")), "exceeded quota")?;
    }
    Ok(())
}

fn check_quorum_loss(site: &Installation, servers: &mut [JoiningServer; 2]) -> Result<()> {
    servers[0].stop()?;
    eventually("a write with two voters", || {
        site.kubectl(BANK, "label configmap marker voters=2 --overwrite")
    })?;
    refused(site, "server remove eu-3 --no-wait --yes", "eu-local")?;
    servers[1].stop()?;
    wait_for_group(site, "no quorum", |status| status["ready"] == false)?;
    ensure!(
        site.kubectl(BANK, "create configmap refused --request-timeout=5s")
            .is_err()
    );
    write(site, SHOP, "unaffected")?;
    step(site, "user create unaffected")?;
    step(site, "store-group list")?;
    for server in servers {
        fs::rename(server.dir.join("log"), server.dir.join("log.1"))?;
        server.start(site)?;
    }
    eventually("a write with three voters", || {
        site.kubectl(BANK, "label configmap marker voters=3 --overwrite")
    })
    .map(drop)
}

fn check_data_is_only_in_eu(site: &Installation) -> Result<()> {
    println!("searching for the markers");
    for (marker, dirs) in [
        (REGIONAL, &["h/regions/eu", "eu-2", "eu-3"][..]),
        (GLOBAL, &["h/regions/us", "h/regions/ap"][..]),
    ] {
        for dir in dirs {
            wait_for_text(dir, || search(site, marker, dir))?;
        }
    }
    let files = search(site, REGIONAL, "h")?;
    ensure!(files.lines().all(|file| file.starts_with("h/regions/eu/")), "{files}");
    Ok(())
}

/// Binds the project to eu, which must move shop there without a request.
fn check_residency(site: &Installation) -> Result<()> {
    refused(site, "project update default --residency ap", "store-group create")?;
    step(site, "project update default --residency eu --yes")?;
    wait_for_output("eu-local", || Ok(site.store_group("shop")?.0))?;
    refused(site, "move bank --store-group us", "residency")?;
    refused(site, "store-group update eu-local --learner us-1", "residency")?;
    check_namespace_restore(site)?;
    step(site, "project update default --residency=")?;
    refused(site, "move bank --store-group mars", "is available;")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regional_data_stays_in_its_region_and_a_move_loses_no_event() -> Result<()> {
    let site = Installation::up()?;
    let mut servers = [join_eu(&site, "eu-2", 4)?, join_eu(&site, "eu-3", 5)?];
    site.create_tenant("shop", "eu")?;
    ensure!(site.store_group("shop")?.0 == "eu");
    mark(&site, SHOP, GLOBAL)?;
    refused(&site, "create bank --region eu --store regional", "store-group create")?;
    step(&site, "store-group create eu-local --region eu")?;
    wait_for_group(&site, "three voters", |status| status["redundant"] == true)?;
    create_bank(&site)?;
    ensure!(step(&site, "store-group list")?.contains("eu-local"));
    check_data_is_only_in_eu(&site)?;
    check_moves(&site).await?;
    check_snapshot(&site)?;
    check_quota_spans_groups(&site)?;
    check_quorum_loss(&site, &mut servers)?;
    refused(&site, "store-group delete eu-local --yes", "hanse move")?;
    refused(&site, "move shop --store-group mars", "mars")?;
    check_residency(&site)?;
    check_data_is_only_in_eu(&site)?;
    drop(servers);
    site.finish()
}

#[test]
fn regional_group_is_restored_from_its_own_backup() -> Result<()> {
    let site = Installation::up()?;
    step(&site, "store-group create eu-local --region eu")?;
    ensure!(step(&site, "store-group list")?.contains("not redundant"));
    create_bank(&site)?;
    write(&site, BANK, "backed-up")?;
    step(&site, "backup create all.backup --no-encrypt")?;
    step(&site, "backup create eu.backup --no-encrypt --store-group eu-local")?;
    ensure!(search(&site, REGIONAL, ".")?.contains("eu.backup") && search(&site, REGIONAL, "all.backup")?.is_empty());
    let seen = write(&site, BANK, "lost")?;
    println!("restoring the installation");
    lose_and_restore(&site, "eu", "all.backup")?;
    let restore = "backup restore eu.backup --store-group eu-local --yes";
    eventually("the remedy", || {
        refused(&site, restore, "hanse store-group repair eu-local")
    })?;
    repair(&site, "eu-local", "no data")?;
    let early = site.kubectl(BANK, "create namespace early --request-timeout=5s");
    ensure!(early.is_err(), "bank serves from an empty store");
    step(&site, restore)?;
    wait_for_restored_data(&site, BANK)?;
    ensure!(eventually("a write", || write(&site, BANK, "new"))? > seen);
    ensure!(search(&site, REGIONAL, "h/regions/us")?.is_empty());

    step(&site, "move bank --store-group eu --yes")?;
    step(&site, "store-group delete eu-local --yes")?;
    eventually("the removal", || {
        site.hanse("store-group list")
            .is_ok_and(|list| !list.contains("eu-local"))
    })?;
    write(&site, BANK, "moved")?;
    site.finish()
}

fn wait_for_learner(site: &Installation, revision: i64) -> Result<()> {
    wait_for_group(site, "a current learner", |status| {
        let mut members = status["members"].as_array().into_iter().flatten();
        members.any(|member| member["role"] == "Learner" && member["revision"].as_i64() >= Some(revision))
    })
}

#[test]
fn time_in_which_the_only_voter_was_stopped_is_an_outage() -> Result<()> {
    let site = Installation::up()?;
    step(&site, "store-group create eu-local --region eu")?;
    create_bank(&site)?;
    wait_for_autonomy(&site)?;

    // A record stays up for 15 seconds without a log, and the region needs one that it can continue.
    eventually("20 seconds of uptime", || {
        let report = site.json("tenant availability bank")?;
        ensure!(report["months"][0]["upSeconds"].as_f64() > Some(20.0), "{report}");
        Ok(())
    })?;

    step(&site, "kill eu")?;
    site.wait_for("hanse tenant availability bank | grep '^bank is unobserved'")?;
    step(&site, "start eu")?;
    site.wait_for("hanse tenant availability bank | grep '^bank is up'")?;

    let report = site.json("tenant availability bank")?;
    ensure!(report["months"][0]["downSeconds"].as_f64() >= Some(15.0), "{report}");
    site.finish()
}

#[test]
fn group_moves_to_its_learner_when_its_region_is_lost() -> Result<()> {
    let site = Installation::up()?;
    step(&site, "store-group create eu-local --region eu --learner us-1")?;
    create_bank(&site)?;
    let revision = write(&site, BANK, "backed-up")?;
    wait_for_learner(&site, revision)?;
    refused(&site, "store-group repair eu-local --yes", "it has a quorum")?;
    step(&site, "kill us")?;
    let seen = eventually("a write without the learner", || write(&site, BANK, "lost"))?;
    step(&site, "kill eu")?;
    step(&site, "start us")?;
    eventually("the warning", || refused(&site, "store-group repair eu-local", "--yes"))?;
    repair(&site, "eu-local", "the replica on us-1")?;
    wait_for_restored_data(&site, BANK)?;
    ensure!(eventually("a write", || write(&site, BANK, "repaired"))? > seen);

    // The former voter is a quorum of its own replica, which must not serve again.
    step(&site, "start eu")?;
    wait_for_text("repaired", || site.kubectl(&format!("{BANK}_eu"), "get configmaps"))?;
    wait_for_group(&site, "only its new voter", |status| {
        status["leader"] == "us-1" && status["members"][1].is_null()
    })?;

    // The former voter has erased its replica, and is the source in turn.
    refused(&site, "store-group repair eu-local --abort", "it has ended")?;
    step(&site, "store-group update eu-local --learner eu-1")?;
    let revision = write(&site, BANK, "repaired-again")?;
    wait_for_learner(&site, revision)?;
    step(&site, "kill us")?;
    repair(&site, "eu-local", "the replica on eu-1")?;
    wait_for_text("repaired-again", || {
        site.kubectl(&format!("{BANK}_eu"), "get configmaps")
    })?;
    site.finish()
}

/// Causes a `loss` in eu-local and repairs that from `source`, while a client of shop writes and never retries. The
/// loss returns the latest revision of bank.
async fn check_repair(site: &Installation, source: &str, loss: impl FnOnce() -> Result<i64>) -> Result<()> {
    site.create_tenant("shop", "us")?;
    // The load balancer could choose the gateway of a server that the loss kills.
    let client = site.client(&format!("{SHOP}_us")).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(ACKS).await?;

    let seen = loss()?;
    repair(site, "eu-local", source)?;
    wait_for_group(site, "a leader in its region", |status| status["leader"] == "eu-1")?;
    wait_for_restored_data(site, BANK)?;
    ensure!(eventually("a write", || write(site, BANK, "repaired"))? > seen);

    writes.wait_for_acks(ACKS).await?;
    ensure!(writes.failures().is_empty(), "writes failed: {:?}", writes.failures());
    let written = writes.stop().await?;
    check_no_lost_writes("shop", &written, &config_map_names(&client).await?)
}

/// Waits until the server with `data_dir` has a replica of bank's group. Returns a file that is erased with it.
fn wait_for_replica(site: &Installation, data_dir: &Path) -> Result<PathBuf> {
    let (_, id) = site.store_group("bank")?;
    let watermark = data_dir.join(format!("raft/log-group-{id}.note"));
    eventually("the replica", || watermark.exists())?;
    Ok(watermark)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_repaired_from_one_of_three_voters_and_fences_the_others() -> Result<()> {
    let site = Installation::up()?;
    let mut servers = [join_eu(&site, "eu-2", 4)?, join_eu(&site, "eu-3", 5)?];
    step(&site, "store-group create eu-local --region eu")?;
    create_bank(&site)?;
    let mut watermarks = Vec::new();
    for server in &servers {
        watermarks.push(wait_for_replica(&site, &server.dir.join("data"))?);
    }

    let loss = || {
        servers[0].stop()?;
        // This needs eu-1, which therefore has it.
        let revision = eventually("a write with two voters", || write(&site, BANK, "backed-up"))?;
        servers[1].stop()?;
        Ok(revision)
    };
    Box::pin(check_repair(&site, "the replica on eu-1", loss)).await?;

    // Together, the former voters are a quorum of the generation that has ended.
    for server in &mut servers {
        server.start(&site)?;
    }
    eventually("the erasures", || watermarks.iter().all(|file| !file.exists()))?;
    step(&site, "store-group update eu-local --voters eu-2,eu-3 --yes")?;
    wait_for_text("repaired", || site.kubectl(BANK, "get configmaps"))?;
    eventually("a write", || write(&site, BANK, "returned"))?;

    drop(servers);
    site.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_repaired_from_its_learner_and_stays_in_its_region() -> Result<()> {
    let site = Installation::up()?;
    let server = join_eu(&site, "eu-2", 4)?;
    step(
        &site,
        "store-group create eu-local --region eu --voters eu-2 --learner us-1",
    )?;
    create_bank(&site)?;

    let loss = || {
        let revision = write(&site, BANK, "backed-up")?;
        wait_for_learner(&site, revision)?;
        drop(server);
        refused(
            &site,
            "server remove eu-2 --no-wait --yes",
            "hanse store-group repair eu-local",
        )?;
        Ok(revision)
    };
    Box::pin(check_repair(&site, "the replica on us-1", loss)).await?;

    wait_for_learner(&site, write(&site, BANK, "replicated")?)?;
    step(&site, "server remove eu-2 --yes")?;
    site.finish()
}

/// Creates bank in eu-local while backups are off, so that the first one follows all writes.
fn create_unscheduled_bank(site: &Installation) -> Result<()> {
    step(site, "backup schedule --off")?;
    step(site, "store-group create eu-local --region eu")?;
    create_bank(site)?;
    write(site, BANK, "backed-up").map(drop)
}

/// Sets a schedule that takes only one backup during the test, and waits for that of eu-local.
fn take_first_backup(site: &Installation) -> Result<()> {
    site.hanse(&["backup", "schedule", LEAP_DAY])?;
    wait_for_text("Completed", || site.hanse("backup list --store-group eu-local"))
}

/// Creates and backs up bank. Returns the server with its only replica, which the installation does not depend on.
fn back_up_bank_on_one_server(site: &Installation) -> Result<JoiningServer> {
    create_unscheduled_bank(site)?;
    take_first_backup(site)?;

    let server = join_eu(site, "eu-2", 4)?;
    let watermark = wait_for_replica(site, &site.region_dir("eu").join("server"))?;
    step(site, "store-group update eu-local --voters eu-2 --yes")?;
    eventually("the erasure", || !watermark.exists())?;
    Ok(server)
}

#[test]
fn pending_move_waits_until_a_repair_has_restored_the_data() -> Result<()> {
    let site = Installation::up()?;
    let server = back_up_bank_on_one_server(&site)?;
    wait_for_autonomy(&site)?;

    // Only a running group accepts the request. The move usually has not begun when the server stops, because the
    // region must first hand bank back. One that has begun is aborted, and must not lose the data either.
    step(&site, "move bank --store-group us --no-wait --yes")?;
    drop(server);
    wait_for_group(&site, "no contact", |status| status["cutOffSince"].is_string())?;

    let phase = site.json("get bank")?["status"]["store"]["migration"]["phase"].take();
    println!("the move is {phase}");

    repair(&site, "eu-local", "the backup")?;
    eventually("the end of the move", || {
        let store = site.json("get bank")?["status"]["store"].take();
        ensure!(store["migration"].is_null(), "{store}");
        ensure!(store["group"] == "us" || phase != "Pending", "{store}");
        Ok(())
    })?;
    wait_for_restored_data(&site, BANK)?;
    site.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_without_a_replica_is_repaired_from_its_scheduled_backup() -> Result<()> {
    let site = Installation::up()?;
    let server = back_up_bank_on_one_server(&site)?;

    let loss = || {
        let revision = eventually("a write", || write(&site, BANK, "lost"))?;
        drop(server);
        Ok(revision)
    };
    Box::pin(check_repair(&site, "the backup", loss)).await?;
    site.finish()
}

/// Loses eu, replaces what needs no server there, and joins eu-2 at the address of the lost one.
fn lose_eu_and_join(site: &Installation) -> Result<JoiningServer> {
    wait_for_autonomy(site)?;
    step(site, "kill eu")?;
    wait_for_group(site, "no contact", |status| status["cutOffSince"].is_string())?;
    site.wait_for("hanse list | grep '^bank .*Unknown'")?;
    site.wait_for("hanse tenant availability bank | grep '^bank is unobserved'")?;
    site.wait_for("(hanse doctor || true) | grep 'agents .*hanse region replace eu'")?;
    let output = step(site, "region replace eu --yes")?;
    ensure!(
        output.contains("server join") && output.contains("eu-local waits"),
        "{output}"
    );
    wait_for_voters(site, &["ap-1", "us-1"])?;

    let mut server = JoiningServer::new(site, "eu-2", 1, "eu-2");
    let token = server.token(site, "eu")?;
    server.join_through(site, &site.url(), &token)?;
    server.start(site)?;
    wait_for_voters(site, &["ap-1", "eu-2", "us-1"])?;
    Ok(server)
}

#[test]
fn lost_region_is_replaced_around_the_join_of_a_server_with_the_same_address() -> Result<()> {
    let site = Installation::up()?;
    create_unscheduled_bank(&site)?;
    take_first_backup(&site)?;
    site.wait_for("(hanse doctor || true) | grep 'backups .*store group eu-local .*Passed'")?;
    ensure!(step(&site, "region replace eu")?.contains("nothing to do"));

    let server = lose_eu_and_join(&site)?;
    step(&site, "region replace eu --yes")?;
    wait_for_group(&site, "the data of its backup", |status| {
        let repair = &status["repair"];
        status["leader"] == "eu-2" && repair["plan"]["backup"].is_string() && repair["message"].is_null()
    })?;
    ensure!(step(&site, "region replace eu")?.contains("nothing to do"));

    drop(server);
    site.finish()
}

/// Decrypts every backup of eu-local that is outside eu, and checks that they have the neighbour and not bank.
fn check_backups_outside_eu(site: &Installation) -> Result<()> {
    site.run("mkdir outside")?;
    for region in ["us", "ap"] {
        let source = format!("--store-group eu-local --config h/regions/{region}/server.toml");
        let folder = format!("h/regions/{region}/server/storage/store-groups/eu-local");
        let files = site.run(&format!("if [ -d {folder} ]; then ls {folder}; fi"))?;
        for name in files.lines().filter_map(|file| file.strip_suffix(".age")) {
            let download = format!("backup download outside/{region}-{name} --name {name} --no-encrypt {source}");
            step(site, &download)?;
        }
    }

    ensure!(
        !search(site, GLOBAL, "outside")?.is_empty(),
        "no copy has the neighbour"
    );
    let files = search(site, REGIONAL, "outside")?;
    ensure!(files.is_empty(), "bank has left its region: {files}");
    Ok(())
}

#[test]
fn neighbour_of_a_bound_project_survives_the_loss_of_their_region() -> Result<()> {
    let site = Installation::up()?;
    create_unscheduled_bank(&site)?;
    step(&site, "project update default --residency eu")?;
    step(&site, "project create open --require-template=false")?;
    step(
        &site,
        "create web --project open --region eu --store regional --simulated-nodes 0",
    )?;
    step(&site, "connect open/web")?;
    mark(&site, "hanse_web_open", GLOBAL)?;

    take_first_backup(&site)?;
    let status = site.json("backup list --store-group eu-local")?;
    ensure!(status["conditions"][0]["reason"] == "Completed", "{status}");
    ensure!(status["backups"].as_array().map(Vec::len) == Some(2), "{status}");
    check_backups_outside_eu(&site)?;

    let server = lose_eu_and_join(&site)?;
    wait_for_text("`hanse snapshot restore --skip-safety-snapshot`: default/bank", || {
        site.run("hanse region replace eu --dry-run 2>&1")
    })?;
    step(&site, "region replace eu --yes")?;
    wait_for_group(&site, "the data of all but bank", |status| {
        let message = status["repair"]["message"].as_str().unwrap_or_default();
        status["leader"] == "eu-2" && message.starts_with("1 tenant cluster(s) have no data")
    })?;

    // The region has no host yet, so only a backup shows the data.
    step(
        &site,
        "backup create web.backup --tenant web --project open --no-encrypt",
    )?;
    ensure!(!search(&site, GLOBAL, "web.backup")?.is_empty());
    for dir in ["h/regions/us", "h/regions/ap", "eu-2"] {
        let files = search(&site, REGIONAL, dir)?;
        ensure!(files.is_empty(), "{files}");
    }

    drop(server);
    site.finish()
}

#[test]
fn recovery_leaves_a_group_on_another_survivor_intact() -> Result<()> {
    let site = Installation::up()?;
    let mut server = join_eu(&site, "eu-2", 4)?;
    step(&site, "store-group create eu-local --region eu --voters eu-2")?;
    create_bank(&site)?;
    let seen = write(&site, BANK, "kept")?;

    // A leader is never behind eu-2, which would be the server to recover.
    step(&site, "server leader-preference us --group management")?;
    wait_for_text("us", || site.leader(0))?;
    for region in ["eu", "ap", "us"] {
        site.process("server", region)?.kill()?;
    }

    let output = site.run("hanse server recover --yes --config h/regions/us/server.toml 2>&1")?;
    ensure!(output.contains("keeps eu-2") && !output.contains("repair"), "{output}");
    ensure!(output.contains("tenant clusters are revoked"), "{output}");
    step(&site, "start us")?;
    site.wait_for("hanse server list | grep 'eu-2 .*Online'")?;

    ensure!(eventually("a write", || write(&site, BANK, "recovered"))? > seen);
    wait_for_text("kept", || site.kubectl(BANK, "get configmaps"))?;
    wait_for_group(&site, "its first generation", |status| {
        status["leader"] == "eu-2" && status["generation"].is_null() && status["cutOffSince"].is_null()
    })?;
    ensure!(server.exit_log().is_err(), "eu-2 has stopped");

    drop(server);
    site.finish()
}

/// Joins and starts the server us-1, with a new directory.
fn join_us(site: &Installation, dir: &str) -> Result<JoiningServer> {
    let mut server = JoiningServer::new(site, "us-1", 4, dir);
    let token = server.token(site, "us")?;
    eventually("the join", || server.join(site, &token))?;
    server.start(site)?;
    wait_for_voters(site, &["eu-1", "us-1"])?;
    Ok(server)
}

#[test]
fn regional_group_is_restored_after_each_of_two_recoveries() -> Result<()> {
    let site = Installation::up_with_regions(&["eu", "us"])?;
    // A scheduled backup would have a copy in eu, and become the source of the repair.
    step(&site, "backup schedule --off")?;
    step(&site, "store-group create us-local --region us")?;
    step(&site, "create bank --region us --store regional --simulated-nodes 0")?;
    step(&site, "connect bank")?;
    write(&site, BANK, "backed-up")?;
    step(&site, "backup create us.backup --no-encrypt --store-group us-local")?;
    site.process("server", "us")?.kill()?;

    let config = site.region_dir("eu").join("server.toml").display().to_string();
    for round in 0..2 {
        site.process("server", "eu")?.kill()?;
        step(&site, &format!("server recover --yes --config {config}"))?;
        step(&site, "start eu")?;
        wait_for_voters(&site, &["eu-1"])?;

        let no_server = "region us has no running server";
        eventually("the refusal", || {
            refused(&site, "store-group repair us-local --yes", no_server)
        })?;
        let _server = join_us(&site, &format!("us-{round}"))?;
        repair(&site, "us-local", "no data")?;

        step(&site, "backup restore us.backup --store-group us-local --yes")?;
        wait_for_restored_data(&site, BANK)?;
        eventually("a write", || write(&site, BANK, "lost"))?;
    }
    site.finish()
}

/// Begins a move of bank to us-local, and kills the only server of that group when it has a part of the data.
fn lose_target_in_the_copy(site: &Installation) -> Result<()> {
    step(site, "kill us")?;
    let delay_millis = site.scratch_path("disk-delay");
    fs::write(&delay_millis, "0")?;
    // Only a debug build can slow its disk down.
    let mut start = site.command(std::env::var("HANSE_DEBUG_BIN").context("read HANSE_DEBUG_BIN")?);
    start.env(DISK_DELAY_VARIABLE, &delay_millis);
    start.args(["start", "us"]).run()?;
    site.wait_for("hanse store-group list | grep 'us-local .*Ready'")?;
    fs::write(&delay_millis, "500")?;

    eventually("a partial copy", || {
        // The coordinator drops the request until it has noticed that the group is back.
        step(site, "move bank --store-group us-local --no-wait --yes")?;
        let store = site.json("get bank")?["status"]["store"].take();
        ensure!(store["migration"]["copiedBytes"].as_u64() > Some(0), "{store}");
        Ok(())
    })?;
    site.process("server", "us")?.kill()
}

#[test]
fn move_is_aborted_while_its_target_is_down() -> Result<()> {
    let site = Installation::up()?;
    step(&site, "store-group create eu-local --region eu")?;
    step(&site, "store-group create us-local --region us")?;
    create_bank(&site)?;
    wait_for_autonomy(&site)?;

    // Each fills about one page of the copy, whose progress is first reported after eight pages.
    site.write("page", "x".repeat(1_000_000))?;
    for page in 0..32 {
        site.kubectl(BANK, &format!("create configmap page-{page} --from-file=page"))?;
    }

    lose_target_in_the_copy(&site)?;
    site.wait_for("(hanse doctor || true) | grep 'hanse move bank --project default --abort'")?;
    step(&site, "move bank --abort")?;
    wait_for_autonomy(&site)?;
    write(&site, BANK, "aborted")?;

    lose_target_in_the_copy(&site)?;
    eventually("the warning", || {
        refused(&site, "region write-off us", "the move of default/bank")
    })?;
    step(&site, "region write-off us --yes")?;
    site.wait_for("hanse get bank | grep 'the new store group was lost'")?;
    wait_for_autonomy(&site)?;
    eventually("a write", || write(&site, BANK, "written-off"))?;

    step(&site, "move bank --store-group eu --yes")?;
    step(&site, "start us")?;
    eventually("the move", || step(&site, "move bank --store-group us-local --yes"))?;
    wait_for_text("written-off", || site.kubectl(BANK, "get configmaps"))?;
    site.finish()
}
