//! A controller in a pod keeps its leader lease while the region of its tenant cluster goes silent.
//!
//! The controller is the real kube-scheduler with a lease of its own. It uses client-go's leader election with the
//! default timings, and exits if it cannot renew the lease for 10 seconds.

use super::machine::Machine;
use super::{CLAIMS, Journey, READY, TENANT, workload};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use hanse_testkit::tool;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

/// The tenant cluster, through a region that survives.
const THROUGH_EU: &str = "hanse_real_default_eu";
/// No Pod Security Standard applies, because the controller's program is a file of the node.
const VALUES: &str = "
privateNodes: {enabled: true}
deploy: {kubeProxy: {image: 'localhost/kube-proxy:local'}}
";
/// What changes if the controller loses its lease.
const LEADERSHIP: &str = "get lease/controller pod/controller \
                          -o=jsonpath={..holderIdentity},{..acquireTime},{..leaseTransitions},{..restartCount}";
/// Number of renewals that outlast the lease's duration. There is one every 2 seconds, and it lasts for 15.
const RENEWALS: usize = 10;

fn controller() -> Value {
    let command = [
        "/kube-scheduler",
        "--leader-elect-resource-namespace=default",
        "--leader-elect-resource-name=controller",
        "--secure-port=0",
    ];
    let mut mounts = vec![json!({ "name": "program", "mountPath": "/kube-scheduler", "readOnly": true })];
    let mut volumes = vec![json!({ "name": "program", "hostPath": { "path": tool("kube-scheduler") } })];

    // The program is linked dynamically, and the image has no C library.
    for name in ["lib", "lib64"] {
        let path = Path::new("/").join(name);
        if path.exists() {
            mounts.push(json!({ "name": name, "mountPath": path, "readOnly": true }));
            volumes.push(json!({ "name": name, "hostPath": { "path": path } }));
        }
    }

    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "controller" },
        "spec": {
            "containers": [{
                "name": "controller", "image": "localhost/busybox:local", "command": command,
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    })
}

/// Waits until the controller has renewed its lease `count` more times.
fn wait_for_renewals(site: &Installation, count: usize) -> Result<()> {
    let mut times = BTreeSet::new();
    eventually("renewals of the lease", || {
        times.insert(site.kubectl(THROUGH_EU, "get lease controller -o=jsonpath={.spec.renewTime}")?);
        ensure!(times.len() > count, "{times:?}");
        Ok(())
    })
}

/// Checks that the controller still works, and has held its lease since `before`.
fn check_leadership(site: &Installation, before: &str) -> Result<()> {
    wait_for_renewals(site, RENEWALS)?;
    let after = site.kubectl(THROUGH_EU, LEADERSHIP)?;
    ensure!(
        after == before,
        "the controller lost its lease: {before} became {after}"
    );
    Ok(())
}

/// Stops every process of `us`, without closing a connection.
fn silence_region(site: &Installation) -> Result<()> {
    // A stopped process does not act on the SIGTERM of `hanse down`.
    site.defer("hanse kill us");

    let mut processes = vec![site.process("server", "us")?, site.process("agent", "us")?];
    processes.extend(site.tenant_processes("us")?.into_values());
    processes.iter().try_for_each(|process| process.pause())
}

/// Checks the three ways in which an API server calls a node.
fn check_calls_to_node(journey: &Journey) -> Result<()> {
    let logs = journey.wait_for(THROUGH_EU, "logs web", "caBundle ")?;
    journey.wait_for(THROUGH_EU, "exec web -- hostname", "web")?;

    let service = json!({ "namespace": "default", "name": "web", "path": "/deny" });
    let bundle = logs.split_whitespace().nth(1);
    journey.check_webhook(&json!({ "service": service, "caBundle": bundle }), "denied by a pod")
}

#[test]
fn controller_keeps_its_lease_while_the_region_is_lost() -> Result<()> {
    let machine = Machine::new()?;
    let journey = Journey::start_with("--regions=eu,us,ap")?;
    let site = &journey.0;
    // The standby is not promoted until the test has seen it serve as a standby.
    site.disable_failover()?;
    site.write("real.yaml", VALUES)?;
    site.hanse("create real --region us --standby --simulated-nodes 0 -f real.yaml")?;
    site.hanse("connect real")?;

    let id = std::process::id().to_string();
    machine.run("start", &id, &site.hanse("node token real")?)?;
    let node = journey.kubectl(MANAGEMENT, CLAIMS)?;
    journey.wait_for(TENANT, &format!("get node {node} {READY}"), "True")?;
    site.apply(TENANT, workload(&json!({})))?;
    journey.wait_for(TENANT, "exec web -- node-probe get https://10.96.0.1/api", "200 OK")?;

    let binding = "create clusterrolebinding controller --clusterrole cluster-admin --serviceaccount default:default";
    site.kubectl(TENANT, binding)?;
    site.apply(TENANT, controller())?;
    journey.wait_for(TENANT, &format!("get pod controller {READY}"), "True")?;
    wait_for_renewals(site, 1)?;
    let standby = site.wait_for_standby("real")?;
    let before = site.kubectl(THROUGH_EU, LEADERSHIP)?;

    silence_region(site)?;
    check_leadership(site, &before)?;
    check_calls_to_node(&journey)?;
    let placement = site.json("get real")?["status"]["placement"].take();
    ensure!(placement["cluster"] == "us", "{placement}");

    site.allow_promotion("real", &standby)?;
    check_leadership(site, &before)?;
    check_calls_to_node(&journey)?;

    machine.run("stop", &id, "")?;
    machine.ensure_clean()?;
    journey.0.finish()
}
