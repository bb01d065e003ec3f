//! Kills an agent with `kill -9` and checks that its tenant processes keep running and are adopted. Then kills a whole
//! region with `hanse kill` and restarts it with `hanse start`. Failover is off, so the tenant waits for its host.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, Process, wait_for_output};
use hanse_testkit::blocking::eventually;
use std::collections::BTreeMap;
use std::time::Instant;

type Processes = BTreeMap<String, Process>;

#[test]
fn tenants_outlive_their_agent_and_are_adopted() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    let context = installation.create_tenant("work", "us")?;
    // A running pod exercises the controllers, the scheduler and the simulated nodes.
    installation.kubectl(&context, "create deployment web --image=nginx")?;
    wait_for_output("Running", || {
        installation.kubectl(&context, "get pods -o jsonpath={.items[*].status.phase}")
    })?;
    let before = installation.tenant_processes("us")?;
    let apiservers = |all: &Processes| -> Processes {
        let matching = all.iter().filter(|(name, _)| name.ends_with("/kube-apiserver"));
        matching.map(|(name, process)| (name.clone(), *process)).collect()
    };
    ensure!(apiservers(&before).len() == 1, "{before:?}");
    let agent = installation.process("agent", "us")?;
    let killed_at = Instant::now();
    agent.kill()?;
    installation.hanse("start us")?;
    eventually("kubectl after the agent's return", || {
        let name = format!("after-{}", killed_at.elapsed().as_millis());
        installation.kubectl(&context, &["create", "configmap", &name])
    })?;
    println!(
        "agent killed and restarted: its tenant responds after {:.1?}",
        killed_at.elapsed()
    );
    let after = installation.tenant_processes("us")?;
    ensure!(
        apiservers(&after) == apiservers(&before),
        "kube-apiserver was not adopted: {before:?} became {after:?}"
    );
    // The other components may exit while their API server is unavailable, as in any cluster. They are then restarted.
    eventually("all components of the tenant", || {
        let now = installation.tenant_processes("us")?;
        ensure!(now.keys().eq(before.keys()), "{before:?} became {now:?}");
        Ok(())
    })?;
    println!(
        "adopted: {} of {} processes",
        before.values().filter(|p| p.is_alive()).count(),
        before.len()
    );
    kill_and_restart_region(&installation, &context)?;
    check_recorded_outage(&installation)?;
    installation.finish()
}

fn kill_and_restart_region(installation: &Installation, context: &str) -> Result<()> {
    installation.hanse("kill us")?;
    ensure!(
        installation.tenant_processes("us")?.is_empty(),
        "processes survived `hanse kill`: {:?}",
        installation.tenant_processes("us")?
    );
    ensure!(installation.process("server", "us").is_err() && installation.process("agent", "us").is_err());
    ensure!(
        installation.status()?["servers"]
            .as_array()
            .is_some_and(|s| s.len() == 3),
        "the servers of the other regions must still respond"
    );

    // A host that returns within three seconds is never taken for lost.
    eventually("the start of the outage", || {
        let report = installation.json("tenant availability work")?;
        ensure!(report["state"] == "Down", "{report}");
        Ok(())
    })?;

    let started = Instant::now();
    installation.hanse("start us")?;
    eventually("kubectl after the region's return", || {
        installation.kubectl(context, "get configmaps")
    })?;
    println!(
        "region killed and restarted: its tenant responds after {:.1?}",
        started.elapsed()
    );
    Ok(())
}

/// Checks that a member sees the loss of the region as an outage that has ended.
fn check_recorded_outage(installation: &Installation) -> Result<()> {
    let member = installation.add_user("ann", "admin")?;
    eventually("the end of the outage", || {
        let report = member.json("tenant availability work")?;
        let outages = report["outages"].as_array().cloned().unwrap_or_default();
        let has_lost_host = outages
            .iter()
            .any(|it| it["cause"] == "HostLost" && it["cluster"] == "us");
        ensure!(report["state"] == "Up" && has_lost_host, "{report}");
        ensure!(report["months"][0]["percent"].as_f64() < Some(100.0), "{report}");
        Ok(())
    })?;

    let table = member.hanse("tenant availability work")?;
    println!("{table}");
    ensure!(table.contains("its host us was unreachable"), "{table}");
    Ok(())
}
