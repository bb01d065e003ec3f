//! Restores the same backup twice while the agents keep running. Each time, the restored state must win over what the
//! agents have stored, and clients must not see revisions go backwards.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, REGIONS};
use hanse_testkit::blocking::eventually_within;
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

/// Timeout for tenants to start or stop on a slow machine.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(240);

/// Exports the kit of the server in `region`, kills all servers that still run, and erases that one.
pub(crate) fn lose_servers(installation: &Installation, region: &str) -> Result<()> {
    installation.export_kit(&format!("--config h/regions/{region}/server.toml"))?;
    for server in REGIONS
        .iter()
        .filter_map(|name| installation.process("server", name).ok())
    {
        server.kill()?;
    }
    installation.erase_server(region)
}

/// Loses all servers, and restores the file `backup` on that of `region`, which stays the only one.
pub(crate) fn lose_and_restore(installation: &Installation, region: &str, backup: &str) -> Result<()> {
    lose_servers(installation, region)?;

    let flags = format!("--backup-file {backup} --dir h/regions/{region}");
    installation.hanse(&Installation::restore_line(&flags))?;
    installation.hanse(&["start", region]).map(drop)
}

/// Returns the IDs of the tenants that have a process or a directory on the host.
fn hosted(installation: &Installation) -> Result<BTreeSet<String>> {
    let mut tenants = BTreeSet::new();
    for entry in fs::read_dir(installation.region_dir("us").join("agent/tenants"))? {
        tenants.insert(entry?.file_name().to_string_lossy().into_owned());
    }
    let processes = installation.tenant_processes("us")?;
    tenants.extend(
        processes
            .keys()
            .filter_map(|name| Some(name.split_once('/')?.0.to_owned())),
    );
    Ok(tenants)
}

/// Creates a ConfigMap and returns its revision.
pub(crate) fn write(installation: &Installation, context: &str, name: &str) -> Result<i64> {
    let output = "--output=jsonpath={.metadata.resourceVersion}";
    let revision = installation.kubectl(context, &["create", "configmap", name, output])?;
    revision.trim().parse().context("read the revision")
}

/// Waits until the API server's cache has the ConfigMap from the backup, and no later one.
pub(crate) fn wait_for_restored_data(installation: &Installation, context: &str) -> Result<()> {
    let path = "/api/v1/namespaces/default/configmaps?resourceVersion=0";
    eventually_within("the restored data", RESTORE_TIMEOUT, || {
        let list = installation.kubectl(context, &["get", "--raw", path])?;
        ensure!(list.contains("backed-up") && !list.contains("lost"), "{list}");
        Ok(())
    })
}

#[test]
fn restored_state_wins_over_the_agents_intent_after_each_restore() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    let kept = installation.create_tenant("kept", "us")?;
    let a = installation.create_tenant("a", "us")?;
    write(&installation, &kept, "backed-up")?;
    write(&installation, &a, "backed-up")?;
    let expected = hosted(&installation)?;
    let backup = installation.scratch_path("all.backup").display().to_string();
    installation.hanse(&["backup", "create", "--no-encrypt", &backup])?;
    for round in 0..2 {
        installation.hanse("delete a --yes")?;
        installation.hanse("create b --region us --simulated-nodes 0")?;
        let seen = write(&installation, &kept, "lost")?;
        ensure!(hosted(&installation)? != expected);
        lose_and_restore(&installation, "us", &backup)?;
        eventually_within("a to start and b to be removed", RESTORE_TIMEOUT, || {
            let found = hosted(&installation)?;
            ensure!(found == expected, "round {round}: {found:?} instead of {expected:?}");
            installation.hanse("connect a")
        })?;
        wait_for_restored_data(&installation, &a)?;
        wait_for_restored_data(&installation, &kept)?;
        let revision = eventually_within("a write", RESTORE_TIMEOUT, || write(&installation, &kept, "new"))?;
        ensure!(revision > seen, "round {round}: revision {revision} follows {seen}");
    }
    installation.finish()
}
