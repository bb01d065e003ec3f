//! Migrates an installation to another machine. The original server is removed through its own gateway, and the new
//! server continues alone.

use anyhow::{Result, ensure};
use hanse_chaos_tests::joining_server::{JoiningServer, join_under_load, servers, wait_for_voters};
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{management_writes, project_names};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use serde_json::Value;

/// Number of writes that the new server must acknowledge alone.
const ACKS: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn original_server_is_removed_through_its_own_gateway() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let mut load = management_writes(&installation.client(MANAGEMENT).await?, "m");
    let mut us = JoiningServer::new(&installation, "us-1", 2, "us");
    join_under_load(&installation, &mut load, (&mut us, "us"), &["eu-1", "us-1"]).await?;
    let written = load.stop().await?;
    let original = installation.process("server", "eu")?;
    installation.hanse("server remove eu-1 --yes")?;
    let credentials = "--ca-file $HANSE_CA --access-key-file $HANSE_HOME/pki/admin.key";
    installation.wait_for(&format!("hanse login https://{}:8443 {credentials}", us.host))?;
    // The original server can no longer delete its own entry, so the new one does.
    eventually("one server", || {
        let all = servers(&installation)?;
        let names: Vec<&Value> = all.iter().map(|server| &server["metadata"]["name"]).collect();
        ensure!(names == ["us-1"], "unexpected servers: {names:?}");
        Ok(())
    })?;
    wait_for_voters(&installation, &["us-1"])?;
    eventually("the original server to exit", || !original.is_alive())?;
    installation.hanse("connect --management")?;
    let mut load = management_writes(&installation.client(MANAGEMENT).await?, "n");
    load.wait_for_acks(ACKS).await?;
    let failures = load.failures();
    ensure!(failures.is_empty(), "{} requests failed: {failures:?}", failures.len());
    let written = [written, load.stop().await?].concat();
    let seen = project_names(&installation.client(MANAGEMENT).await?).await?;
    check_no_lost_writes("writes, before and after", &written, &seen)?;
    us.stop()?;
    installation.finish()
}
