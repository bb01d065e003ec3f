//! A real vCluster with its state in the store, while the pods of its agent are replaced.

use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_e2e::connected::{CLUSTER, NEXT_CHART_VERSION};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use std::time::{Duration, Instant};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Writes without retries for as long as `disruption` runs, and checks that no write fails.
fn write_during(admin: &Installation, disruption: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(admin.client(admin.run("kubectl config current-context")?.trim()))?;
    let api = Api::<ConfigMap>::namespaced(client, "default");
    std::thread::scope(|scope| {
        let disruption = scope.spawn(disruption);
        let started = Instant::now();
        let mut count = 0_u32;
        let mut failures = Vec::new();
        while !disruption.is_finished() {
            count += 1;
            let patch = Patch::Merge(json!({ "data": { "count": count.to_string() } }));
            if let Err(error) = runtime.block_on(api.patch("load", &PatchParams::default(), &patch)) {
                failures.push(format!("after {:?}: {error}", started.elapsed()));
            }
            std::thread::sleep(WRITE_INTERVAL);
        }
        eprintln!("{} of {count} writes failed", failures.len());
        disruption
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    })
}

#[test]
fn no_write_fails_and_an_upgrade_completes_when_the_leader_is_deleted() -> Result<()> {
    let admin = Installation::attach()?;
    let agent = format!("kubectl --context {CLUSTER} -n hanse-agent");
    let host = format!("kubectl --context {CLUSTER} -n loft-default-v-steady");
    let rollout = format!("{agent} rollout status deployment/hanse-agent");
    let delete_leader =
        format!("{agent} delete pod $({agent} get lease hanse-agent -o jsonpath={{.spec.holderIdentity}}); {rollout}");
    admin.defer("hanse delete steady -p default --purge --yes");
    admin.run(&format!(
        "hanse create steady -p default --cluster {CLUSTER}; hanse connect steady -p default
         kubectl create configmap load; {rollout}"
    ))?;

    let containers = format!("{host} get pods -l app=vcluster -o jsonpath={{..containerStatuses[0].containerID}}");
    let before = admin.run(&containers)?;
    write_during(&admin, || admin.run(&delete_leader).map(drop))?;
    // The controller that creates this account depends on watches of the store.
    admin.run("kubectl create namespace later")?;
    admin.wait_for("kubectl -n later get serviceaccount default")?;
    ensure!(admin.run(&containers)? == before, "the control plane was restarted");

    write_during(&admin, || {
        let upgrade = format!("hanse upgrade steady --chart-version {NEXT_CHART_VERSION}");
        // The agent holds the rollout just before it runs helm.
        admin.run(&format!(
            "old=$({host} get pods -l app=vcluster -o name); {upgrade} --no-wait
             {host} wait deployment/steady --for jsonpath={{.spec.minReadySeconds}} --timeout 2m
             {delete_leader}; {upgrade}; {host} wait $old --for delete --timeout 2m"
        ))?;
        Ok(())
    })
}
