//! Rotates the keys of a tenant cluster with two real nodes, and kills the agent and the server in each phase.

use super::machine::Machine;
use super::{CLAIMS, Journey, MANUAL_VALUES, READY, TENANT, workload};
use anyhow::{Result, ensure};
use hanse_e2e::MANAGEMENT;
use hanse_testkit::Run as _;
use serde_json::json;
use std::time::{Duration, Instant};

const PHASE: &str = "get vci real -n p-default -o=jsonpath={.status.keyRotation.phase}";
const PHASES: [&str; 5] = ["Distributing", "Activating", "Rewriting", "Renewing", "Retiring"];
/// It includes the waits for the verifiers of tokens and for pods, and the restarts.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(900);
/// What must stay the same: the nodes, and the pod's container.
const IDENTITIES: &str = "get nodes,pods -o=jsonpath={.items[*].metadata.uid}{..containerID}";

#[test]
fn rotation_with_two_real_nodes_survives_kills_in_each_phase() -> Result<()> {
    let machine = Machine::new()?;
    let journey = Journey::start()?;
    let site = &journey.0;
    journey.create_tenant(MANUAL_VALUES, "0")?;

    let ids = ["a", "b"].map(|suffix| format!("{}-{suffix}", std::process::id()));
    for id in &ids {
        machine.run("start", id, &site.hanse("node token real")?)?;
    }
    let nodes = journey.kubectl(MANAGEMENT, CLAIMS)?;
    for node in nodes.split(' ') {
        journey.wait_for(TENANT, &format!("get node {node} {READY}"), "True")?;
    }
    site.apply(TENANT, workload(&json!({})))?;
    // `exec` already works before the kubelet has reported the container's ID.
    journey.wait_for(TENANT, &format!("get pod web {READY}"), "True")?;
    let call_api = "exec web -- node-probe get https://10.96.0.1/api";
    journey.wait_for(TENANT, call_api, "200 OK")?;
    let before = journey.kubectl(TENANT, IDENTITIES)?;

    // The phase `Rewriting` takes as long as there are Secrets.
    site.run("for n in $(seq 200); do kubectl create secret generic s$n --from-literal=a=b; done")?;
    site.hanse("tenant rotate-credentials real --no-wait")?;
    kill_in_each_phase(&journey)?;

    journey.wait_for(TENANT, call_api, "200 OK")?;
    let after = journey.kubectl(TENANT, IDENTITIES)?;
    ensure!(
        after == before,
        "a node or the pod was replaced: {before} became {after}"
    );
    for node in nodes.split(' ') {
        // The API server and the kubelet verify each other's certificates, and the kubelet then calls the API server.
        let health = format!("get --raw /api/v1/nodes/{node}/proxy/healthz");
        journey.wait_for(TENANT, &health, "ok")?;
        journey.wait_for(TENANT, &format!("get node {node} {READY}"), "True")?;
    }

    for id in &ids {
        machine.run("stop", id, "")?;
    }
    machine.ensure_clean()?;
    journey.0.finish()
}

/// Kills and restarts the server and the agent whenever a new phase shows, until the rotation is complete.
fn kill_in_each_phase(journey: &Journey) -> Result<()> {
    let site = &journey.0;
    let started = Instant::now();
    let mut seen = Vec::new();

    loop {
        ensure!(started.elapsed() < ROTATION_TIMEOUT, "stuck after {seen:?}");
        let phase = hanse_testkit::blocking::eventually("the phase", || journey.kubectl(MANAGEMENT, PHASE))?;
        if phase.is_empty() && !seen.is_empty() {
            break;
        }
        if !phase.is_empty() && !seen.contains(&phase) {
            for role in ["server", "agent"] {
                site.process(role, "eu")?.kill()?;
            }
            site.up_command("--regions=eu").run()?;
            seen.push(phase);
        }
    }

    println!("killed in {seen:?}");
    // A poll can miss the shortest phase.
    let mut required = PHASES.into_iter().filter(|phase| *phase != "Rewriting");
    ensure!(required.all(|phase| seen.iter().any(|it| it == phase)), "{seen:?}");
    Ok(())
}
