//! Runs the functions of `content.sh`, and checks what an earlier build has stored.

use crate::e2e_groups::step;
use crate::e2e_recovery::restore_intents::{wait_for_restored_data, write};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, wait_for_output};
use hanse_testkit::blocking::eventually;
use hanse_testkit::repo_path;
use std::fs;

/// Context of the tenant cluster that keeps running.
pub const WORK: &str = "hanse_work_shop";

/// Runs a script that can call the functions of `content.sh`.
pub fn run(site: &Installation, script: &str) -> Result<String> {
    let functions = repo_path("e2e/tests/it/e2e_upgrade/content.sh");
    site.run(&format!("source {functions:?}; set -x; {script}"))
}

pub fn wait_for(site: &Installation, script: &str) -> Result<()> {
    eventually(script, || run(site, script)).map(drop)
}

/// Returns true if the time in a file of the directory `saved` is in the past.
fn has_passed(site: &Installation, file: &str) -> Result<bool> {
    let seconds_left = site.run(&format!("echo $(($(cat saved/{file}) - $(date +%s)))"))?;
    Ok(seconds_left.starts_with('-'))
}

/// Checks all content. This wakes, undeletes and restores tenant clusters, so it works only once.
pub fn check(site: &Installation) -> Result<()> {
    wait_for(site, "check_project; check_tenant work; check_node")?;
    let ann = site.as_user(&fs::read_to_string(site.scratch_path("saved/ann.key"))?)?;
    let secret = "-n p-shop get projectsecret mail -o jsonpath={.spec.data.key}";
    ensure!(ann.kubectl(MANAGEMENT, secret)? == "c2VjcmV0");
    ensure!(ann.kubectl(MANAGEMENT, "-n p-shop delete projectsecret mail").is_err());
    step(site, "audit verify")?;

    step(site, "wake shop/sleeper")?;
    wait_for(site, "hanse connect shop/sleeper; check_tenant sleeper")?;
    if has_passed(site, "history-until")? {
        println!("not checking the archived changes, because their retention has ended");
    } else {
        run(
            site,
            "hanse snapshot restore shop/sleeper --at $(cat saved/history-earlier) --yes",
        )?;
        wait_for(site, "check_earlier_time; check_tenant sleeper")?;
    }

    if has_passed(site, "undelete-until")? {
        println!("not checking the deleted tenant cluster, because its retention has ended");
    } else {
        step(site, "undelete gone -p shop")?;
        wait_for(site, "hanse connect shop/gone; check_tenant gone")?;
    }

    ensure!(site.store_group("shop/work")?.0 == "us");
    wait_for(site, "inside work get configmap lost")?;
    step(site, "snapshot restore shop/work first --yes")?;
    wait_for_restored_data(site, WORK)?;

    step(site, "store-group create us-local --region us")?;
    wait_for_output("true", || {
        Ok(site.json("store-group get us-local")?["status"]["established"].to_string())
    })?;
    step(site, "move shop/work --store-group us-local --yes")?;
    ensure!(site.store_group("shop/work")?.0 == "us-local");
    wait_for(site, "check_tenant work; check_node")?;
    write(site, WORK, "moved").map(drop)
}
