//! Follows docs/guides/upgrade-hanse.md. SIGTERM and `hanse start` take the place of `systemctl restart`.

use super::content::{self, WORK};
use super::fixtures;
use crate::e2e_servers::upgrades::{Release, feature_levels, restart, wait_for_level};
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::{Informer, WriteLoad, writers};
use hanse_e2e::{Installation, MANAGEMENT, REGIONS};
use hanse_state::mvcc::feature_level::MAX_LEVEL;
use hanse_testkit::blocking::eventually;
use hanse_testkit::hanse_binary;
use std::fs;
use std::path::Path;
use std::time::Instant;

/// Number of writes that each client must complete after each step.
const ACKS: usize = 10;
/// The release that the upgrade leads to.
const NEW_RELEASE: Release = (env!("CARGO_PKG_VERSION"), MAX_LEVEL);

/// Runs a script in which `hanse` is the earlier build.
fn run_old(site: &Installation, script: &str) -> Result<String> {
    content::run(site, &format!("PATH=$PWD/old:$PATH; {script}"))
}

/// Both builds may report the same version, so this asks the kernel.
fn check_binary(site: &Installation, role: &str, region: &str, expected: &Path) -> Result<()> {
    let actual = fs::read_link(format!("/proc/{}/exe", site.process(role, region)?.pid))?;
    ensure!(actual == expected.canonicalize()?, "{role} {region} runs {actual:?}");
    Ok(())
}

/// Starts and fills an installation with the earlier build.
fn start_old() -> Result<Installation> {
    let site = Installation::new()?;
    fs::create_dir(site.scratch_path("old"))?;
    let old = std::env::var("HANSE_PREVIOUS_BIN").context("run this through `cargo xtask e2e upgrade`")?;
    fs::copy(&old, site.scratch_path("old/hanse")).with_context(|| format!("copy {old}"))?;

    let up = format!("hanse up --no-tenant --address-block {}", site.block());
    run_old(&site, &format!("{up}; hanse down"))?;
    for region in REGIONS {
        let path = site.region_dir(region).join("server.toml");
        let config = fs::read_to_string(&path)?.replace("[gateway]", "[gateway]\nshutdown_delay_seconds = 3");
        fs::write(path, config)?;
    }
    run_old(&site, &format!("{up}; fill"))?;

    ensure!(run_old(&site, "hanse server list")?.matches("Online").count() == REGIONS.len());
    run_old(&site, "hanse agent list; check_project; check_tenant work")?;
    Ok(site)
}

fn upgrade(site: &Installation, role: &str, region: &str) -> Result<()> {
    check_binary(site, role, region, &site.scratch_path("old/hanse"))?;
    // This waits for /readyz.
    restart(site, role, region, NEW_RELEASE)?;
    check_binary(site, role, region, &hanse_binary())
}

/// Takes a step, waits for further writes, and prints the longest gap between them.
async fn step(loads: &mut [WriteLoad], what: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    action().context(what.to_owned())?;
    println!("{what}: took {:.1?}", started.elapsed());
    for load in loads {
        load.wait_for_acks(ACKS).await?;
        load.print_outage(what, started);
    }
    Ok(())
}

async fn upgrade_servers(site: &Installation, loads: &mut [WriteLoad]) -> Result<()> {
    let levels = feature_levels(site)?;
    step(loads, "server eu", || upgrade(site, "server", "eu")).await?;
    step(loads, "server us", || upgrade(site, "server", "us")).await?;
    step(loads, "a new tenant on mixed servers", || {
        run_old(site, "fill_tenant mixed --region ap --simulated-nodes 0").map(drop)
    })
    .await?;
    ensure!(feature_levels(site)? == levels, "the level rose beside an old server");
    step(loads, "server ap", || upgrade(site, "server", "ap")).await?;
    step(loads, "feature level", || wait_for_level(site, NEW_RELEASE)).await?;
    println!("the feature levels were {levels}, and are {}", feature_levels(site)?);
    step(loads, "old agents and old CLI", || {
        run_old(site, "check_tenant mixed; hanse delete shop/mixed --purge --yes")?;
        run_old(site, "hanse status; check_project; hanse wake shop/sleeper")?;
        eventually("the sleeper's data", || run_old(site, "check_tenant sleeper"))?;
        run_old(site, "hanse sleep shop/sleeper --yes").map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn earlier_build_is_upgraded_under_load() -> Result<()> {
    let started = Instant::now();
    let site = start_old()?;
    println!("starting and filling: took {:.1?}", started.elapsed());
    let survivors = || {
        let mut api_servers = site.tenant_processes("us")?;
        api_servers.retain(|name, _| name.contains("apiserver"));
        ensure!(!api_servers.is_empty(), "no API server runs in us");
        Ok((api_servers, site.kubectl(WORK, "get nodes -o name")?))
    };
    let before = survivors()?;
    // All clients keep the contexts that the old CLI has written.
    let tenant = site.client(WORK).await?;
    let management = site.client(MANAGEMENT).await?;
    let config_maps = Informer::start(&site, WORK, "configmaps.v1.").await?;
    let projects = Informer::start(&site, MANAGEMENT, "projects.v1.management.loft.sh").await?;
    let mut loads = [
        writers::tenant_writes(&tenant, "load"),
        writers::management_writes(&management, "load"),
    ];
    step(&mut loads, "old servers", || Ok(())).await?;

    let started = Instant::now();
    upgrade_servers(&site, &mut loads).await?;
    // A tenant is unreachable while its agent restarts, so its clients are judged by what they have seen until now.
    let tenant_failures = loads[0].failures();
    let tenant_watch = config_maps.check_resumed(&loads[0].acknowledged(), 1).await;
    for region in REGIONS {
        step(&mut loads, &format!("agent {region}"), || {
            upgrade(&site, "agent", region)
        })
        .await?;
    }
    println!("whole upgrade: took {:.1?}", started.elapsed());
    for load in &loads {
        load.print_outage("whole upgrade", started);
    }
    let failures = [tenant_failures, loads[1].failures()].concat();
    let written = futures::future::try_join_all(loads.map(WriteLoad::stop)).await?;
    check_no_lost_writes("tenant", &written[0], &writers::config_map_names(&tenant).await?)?;
    check_no_lost_writes("management", &written[1], &writers::project_names(&management).await?)?;
    let management_watch = projects.check_resumed(&written[1], 1).await;
    drop((config_maps, projects));
    let after = survivors()?;

    // Lost data matters more than a disturbed client, so it is reported first.
    content::check(&site)?;
    ensure!(before == after, "{before:?} was replaced by {after:?}");
    ensure!(failures.is_empty(), "writes failed: {failures:#?}");
    tenant_watch.and(management_watch)?;
    site.finish()
}

#[test]
fn backups_of_earlier_builds_are_restored() -> Result<()> {
    let site = start_old()?;
    if std::env::var("HANSE_WRITE_FIXTURE").is_ok_and(|value| value == "1") {
        fixtures::save(&site)?;
    }

    let fresh = tempfile::tempdir()?;
    fixtures::pack(&site, fresh.path())?;
    site.finish()?;

    fixtures::restore(fresh.path())?;
    fixtures::restore_released()
}
