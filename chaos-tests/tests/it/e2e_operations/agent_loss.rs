//! Kills an agent with `kill -9` and checks that its tenant processes keep running and are adopted. Then kills a whole
//! region with `hanse kill` and restarts it with `hanse start`. Failover is off, so the tenant waits for its host.

use anyhow::{Result, ensure};
use hanse_chaos_tests::{Installation, Process};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

type Processes = BTreeMap<String, Process>;

#[test]
fn tenants_outlive_their_agent_and_are_adopted() -> Result<()> {
    let installation = Installation::up(23)?;
    installation.disable_failover()?;
    let context = installation.create_tenant("work", "us")?;
    wait_for_running_pod(&installation, &context)?;
    let before = installation.tenant_processes("us")?;
    let apiservers = |all: &Processes| -> Processes {
        let matching = all.iter().filter(|(name, _)| name.ends_with("/kube-apiserver"));
        matching.map(|(name, process)| (name.clone(), *process)).collect()
    };
    ensure!(apiservers(&before).len() == 1, "{before:?}");
    let agent = installation.process("agent", "us")?;
    let killed_at = Instant::now();
    agent.kill()?;
    installation.hanse(&["start", "us"])?;
    installation.wait_until("kubectl after the agent's return", Duration::from_secs(60), || {
        installation
            .kubectl(
                &context,
                &[
                    "create",
                    "configmap",
                    &format!("after-{}", killed_at.elapsed().as_millis()),
                ],
            )
            .map(|_| ())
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
    installation.wait_until("all components of the tenant", Duration::from_secs(60), || {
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
    installation.finish()
}

/// Waits until a pod is running, which exercises the controllers, the scheduler and the simulated nodes.
fn wait_for_running_pod(installation: &Installation, context: &str) -> Result<()> {
    installation.kubectl(context, &["create", "deployment", "web", "--image=nginx"])?;
    installation.wait_until("a running pod", Duration::from_secs(60), || {
        let phases = installation.kubectl(context, &["get", "pods", "-o", "jsonpath={.items[*].status.phase}"])?;
        ensure!(phases == "Running", "{phases:?}");
        Ok(())
    })?;
    Ok(())
}

fn kill_and_restart_region(installation: &Installation, context: &str) -> Result<()> {
    installation.hanse(&["kill", "us"])?;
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
    let started = Instant::now();
    installation.hanse(&["start", "us"])?;
    installation.wait_until("kubectl after the region's return", Duration::from_secs(60), || {
        installation.kubectl(context, &["get", "configmaps"]).map(|_| ())
    })?;
    println!(
        "region killed and restarted: its tenant responds after {:.1?}",
        started.elapsed()
    );
    Ok(())
}
