//! Deletes a tenant cluster whose agent is dead, and checks that the host cleans up when the agent returns.

use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually;

#[test]
fn tenant_on_a_dead_host_is_deleted_by_force_and_removed_when_the_host_returns() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.create_tenant("work", "eu")?;
    installation.process("agent", "eu")?.kill()?;
    installation.hanse("delete work --no-wait --yes")?;
    eventually("a condition that names the way out", || {
        let tenant = installation.hanse("get work -o json")?;
        let remedy = "hanse delete work --project default --force";
        ensure!(tenant.contains("AgentOffline") && tenant.contains(remedy), "{tenant}");
        Ok(())
    })?;
    installation.hanse("delete work --force --yes")?;
    ensure!(installation.hanse("get work").is_err());
    ensure!(
        !installation.tenant_processes("eu")?.is_empty(),
        "the host still runs it"
    );
    installation.hanse("start eu")?;
    eventually("the host to remove the tenant", || {
        let sockets = installation.store_sockets();
        let processes = installation.tenant_processes("eu")?;
        ensure!(sockets.is_empty() && processes.is_empty(), "{processes:?}");
        let tenants = installation.region_dir("eu").join("agent/tenants");
        ensure!(std::fs::read_dir(tenants)?.next().is_none(), "its files remain");
        Ok(())
    })?;
    installation.finish()
}
