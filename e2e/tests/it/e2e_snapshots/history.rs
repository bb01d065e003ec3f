//! Restores the times before and after a key rotation, a move to another store group and the loss of regions.

use super::restore::fleet_coordinator;
use crate::services::history::{mark_time, start_history};
use anyhow::{Context as _, Result, ensure};
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_e2e::{Installation, wait_for_output};
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::collections::BTreeSet;

const WORK: &str = "hanse_work_default";

/// What was read from the tenant cluster at one time.
struct State {
    name: String,
    time: Timestamp,
    secrets: String,
}

fn read_secrets(installation: &Installation) -> Result<String> {
    installation.kubectl(WORK, "get secrets -o=jsonpath={..name}{..uid}{..data}")
}

/// Changes one Secret and creates another, and returns the state once it is archived without a request.
fn change(installation: &Installation, name: &str) -> Result<State> {
    for secret in ["changing", name] {
        let manifest = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": { "name": secret }, "stringData": { "value": name },
        });
        eventually("a write", || installation.apply(WORK, &manifest))?;
    }
    let secrets = read_secrets(installation)?;
    let time = mark_time()?;

    eventually("the archived changes", || {
        let snapshots: Vec<Snapshot> = serde_json::from_value(installation.json("snapshot list work")?)?;
        let mut chains = snapshots.iter().filter_map(|snapshot| snapshot.status.changes.as_ref());
        ensure!(chains.any(|changes| changes.covers(time)), "{time}: {snapshots:?}");
        Ok(())
    })?;

    let name = name.to_owned();
    Ok(State { name, time, secrets })
}

#[test]
fn each_time_has_what_was_read_then_across_a_rotation_a_migration_and_failovers() -> Result<()> {
    let installation = Installation::up()?;
    let run = |line: &str| installation.hanse(line);
    installation.create_tenant("work", "eu")?;
    start_history(&installation, "work")?;
    let mut states = vec![change(&installation, "first")?];

    run("encryption rotate work")?;
    run("move work --store-group us --yes")?;
    ensure!(installation.store_group("work")?.0 == "us");
    states.push(change(&installation, "moved")?);

    // One of these regions archives the changes, and one is the host.
    let coordinator = fleet_coordinator(&installation).context("there is no coordinator")?;
    for region in BTreeSet::from([coordinator, "eu"]) {
        run(&format!("kill {region}"))?;
        eventually("a coordinator", || fleet_coordinator(&installation))?;
        states.push(change(&installation, &format!("without-{region}"))?);
        run(&format!("start {region}"))?;
    }

    for State { name, time, secrets } in states {
        run(&format!("snapshot restore work --at {time} --yes"))?;
        wait_for_output(&secrets, || read_secrets(&installation)).context(name)?;
    }
    installation.finish()
}
