//! Restores a tenant cluster to a point in time, in place and into a clone.

use crate::tenants::status;
use anyhow::{Context as _, Result, ensure};
use hanse_api::Timestamp;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use std::fs;
use std::time::Duration;

const WORK: &str = "hanse_work_history";
/// Time by which the history may date a change too late.
const PRECISION: Duration = Duration::from_secs(5);

/// Starts the history of a tenant cluster at once, and returns its first time.
pub(crate) fn start_history(installation: &Installation, tenant: &str) -> Result<String> {
    let values = installation.write("history.yaml", "snapshots: {auto: {historyHours: 24}}")?;
    installation.hanse(&["update", tenant, "-f", &values])?;
    wait_for_history(installation, tenant)
}

/// Waits until the changes of a tenant cluster are being archived, and returns the time since which they are.
fn wait_for_history(installation: &Installation, tenant: &str) -> Result<String> {
    eventually("the history", || {
        let history = status(installation, tenant)?["history"].take();
        let since = history["since"].as_str().with_context(|| history.to_string());
        since.map(str::to_owned)
    })
}

/// Returns a time that has all changes before the call, and none after it.
pub(crate) fn mark_time() -> Result<Timestamp> {
    let clock = SystemClock::new();
    let time = clock.wall().plus(PRECISION).floor_to_second();
    eventually("the marked time", || clock.wall() > time)?;
    Ok(time)
}

#[test]
fn deleted_namespace_returns_from_an_intact_history_and_other_times_are_refused() -> Result<()> {
    let installation = Installation::shared("history")?;
    let run = |line: &str| installation.hanse(line);
    let inside = |line: &str| installation.kubectl(WORK, line);
    let secrets = |context: &str| installation.kubectl(context, "get secrets -A -o=jsonpath={..metadata.name}");
    crate::storage::use_directory(&installation)?;
    installation.create_tenant("work", "eu")?;
    ensure_fails(run("snapshot restore work --at 1s --yes"), "has no history")?;

    let since = start_history(&installation, "work")?;
    ensure!(run("get work")?.contains(&format!("since {since}")));
    ensure_fails(
        run("snapshot restore work --at 1h --yes"),
        &format!("the nearest time that can be restored is {since}"),
    )?;
    ensure_fails(run("snapshot restore work --yes"), "no completed")?;

    inside("create namespace prod")?;
    inside("-n prod create secret generic precious --from-literal=value=c4n4ry")?;
    let time = mark_time()?;
    inside("delete namespace prod")?;
    inside("create secret generic later")?;

    run(&format!("snapshot restore work --at {time} --into copy"))?;
    run("connect copy")?;
    ensure!(secrets("hanse_copy_history")? == "precious");
    run("delete copy --no-wait --yes")?;

    let restore = format!("snapshot restore work --at {time} --yes");
    run(&restore)?;
    let value = inside("-n prod get secret precious -o=jsonpath={.data.value}")?;
    ensure!(secrets(WORK)? == "precious" && value == "YzRuNHJ5", "{value}");

    // The restore has ended the first chain, so none of its files is replaced any more.
    eventually("the next chain", || {
        ensure!(wait_for_history(&installation, "work")? != since);
        Ok(())
    })?;
    let first_file = "get vcs --sort-by=.status.sequence -o=jsonpath={.items[0].status.changes.files[0].path}";
    let path = installation.management(first_file)?;
    fs::remove_file(installation.home().join("storage").join(path))?;
    inside("create secret generic kept")?;
    ensure_fails(run(&restore), "data is unchanged")?;
    inside("get secret kept")?;
    ensure_fails(run(&restore), "the nearest time")?;
    installation.finish()
}
