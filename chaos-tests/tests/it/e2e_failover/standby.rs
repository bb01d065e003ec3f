//! Takes a tenant cluster with a standby through a sleep, an upgrade, a rotation, a restore and its deletion.
//!
//! Failover is off, so the standby is never promoted, and it is the only one that can answer without the host's agent.

use anyhow::{Result, ensure};
use hanse_chaos_tests::writers::tenant_writes;
use hanse_e2e::{Installation, REGIONS, wait_for_text};
use hanse_testkit::blocking::eventually;

const SHOP: &str = "hanse_shop_default";

/// Runs `check` while the agent of the host is dead.
fn through_standby(installation: &Installation, check: impl FnOnce() -> Result<()>) -> Result<()> {
    let standby = installation.wait_for_standby("shop")?;
    let processes = installation.tenant_processes(&standby)?;
    ensure!(
        processes.keys().all(|name| name.contains("kube-apiserver")),
        "the standby runs controllers: {processes:?}"
    );

    installation.process("agent", "eu")?.kill()?;
    eventually("the standby's response", || {
        installation.kubectl(SHOP, "get secret kept")
    })?;
    check()?;

    installation.hanse("start eu")?;
    eventually("the return of the host", || {
        let status = installation.json("get shop")?["status"].take();
        ensure!(status["phase"] == "Ready" && status["online"] == true, "{status}");
        Ok(())
    })
}

fn wait_for_no_processes(installation: &Installation) -> Result<()> {
    eventually("the end of both control planes", || {
        for region in REGIONS {
            let left = installation.tenant_processes(region)?;
            ensure!(left.is_empty(), "{region} runs {left:?}");
        }
        Ok(())
    })
}

async fn check_upgrade(installation: &Installation) -> Result<()> {
    installation.wait_for_standby("shop")?;
    let client = installation.client(SHOP).await?;
    let mut writes = tenant_writes(&client, "w");
    writes.wait_for_acks(1).await?;

    installation.hanse("upgrade shop --kubernetes 1.34 --yes")?;
    writes.wait_for_acks(10).await?;
    ensure!(writes.failures().is_empty(), "writes failed: {:#?}", writes.failures());
    writes.stop().await?;

    through_standby(installation, || {
        wait_for_text("Server Version: v1.34", || installation.kubectl(SHOP, "version"))
    })
}

/// The standby must accept what the host has signed, and read what it has encrypted, with the new keys.
fn check_rotation(installation: &Installation) -> Result<()> {
    installation.kubectl(SHOP, "create serviceaccount robot")?;
    installation.kubectl(
        SHOP,
        "create rolebinding robot --clusterrole admin --serviceaccount default:robot",
    )?;
    installation.hanse("tenant rotate-credentials shop --compromised --yes --timeout 10m")?;

    let token = installation.kubectl(SHOP, "create token robot")?;
    through_standby(installation, || {
        let args = ["--token", token.trim(), "get", "secret", "kept"];
        installation.kubectl(SHOP, &args).map(drop)
    })
}

fn check_restore(installation: &Installation) -> Result<()> {
    installation.hanse("snapshot create shop")?;
    installation.kubectl(SHOP, "create secret generic later")?;
    let before = installation.tenant_processes(&installation.wait_for_standby("shop")?)?;
    installation.hanse("snapshot restore shop --yes --skip-safety-snapshot")?;

    // Its cache has the data from before the restore.
    eventually("the end of the previous standby", || {
        before.values().all(|process| !process.is_alive())
    })?;

    through_standby(installation, || {
        let names = installation.kubectl(SHOP, "get secrets -o=jsonpath={.items[*].metadata.name}")?;
        ensure!(names == "kept", "{names}");
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_takes_part_in_sleep_upgrade_rotation_restore_and_deletion() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    wait_for_text("1.33.", || installation.hanse("tenant versions"))?;
    installation.hanse("create shop --region eu --standby --kubernetes 1.33 --simulated-nodes 1")?;
    installation.hanse("connect shop")?;
    installation.kubectl(SHOP, "create secret generic kept --from-literal=key=value")?;
    installation.wait_for_standby("shop")?;

    installation.hanse("sleep shop --yes")?;
    wait_for_no_processes(&installation)?;
    installation.hanse("wake shop")?;

    check_upgrade(&installation).await?;
    check_rotation(&installation)?;
    check_restore(&installation)?;

    installation.hanse("delete shop --yes")?;
    wait_for_no_processes(&installation)?;
    installation.finish()
}
