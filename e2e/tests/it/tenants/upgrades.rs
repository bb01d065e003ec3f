//! Upgrades a tenant cluster from Kubernetes 1.33 to 1.34 as a project user, while a client keeps sending requests.

use super::uid;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::blocking::eventually;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, ObjectMeta, PostParams};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CONTEXT: &str = "hanse_old_upgrades";
/// A setting that is well-formed, and with which kube-apiserver exits.
const BROKEN: &str = "controlPlane: {distro: {k8s: {apiServer: {extraArgs: [--kubernetes-service-node-port=1]}}}}";
/// A template that works with Kubernetes 1.33. The next version locks its feature gate, and removes a part of its API.
const TEMPLATE: &str = "
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: upgrades}
spec:
  template:
    helmRelease:
      values: |
        controlPlane:
          distro:
            k8s:
              apiServer: {extraArgs: [--runtime-config=admissionregistration.k8s.io/v1beta1=true]}
              controllerManager: {extraArgs: [--feature-gates=JobPodReplacementPolicy=false]}
";
const REMOVED_API: &str = "validatingadmissionpolicies.v1beta1.admissionregistration.k8s.io";

/// Writes and lists until `stop` is set, without retries. Returns the number of rounds.
async fn send_requests(client: kube::Client, stop: Arc<AtomicBool>) -> Result<usize> {
    let config_maps: Api<ConfigMap> = Api::namespaced(client, "default");
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        rounds += 1;
        let config_map = ConfigMap {
            metadata: ObjectMeta {
                name: Some(format!("load-{rounds}")),
                labels: Some([("load".to_owned(), "true".to_owned())].into()),
                ..ObjectMeta::default()
            },
            ..ConfigMap::default()
        };
        config_maps.create(&PostParams::default(), &config_map).await?;
        let listed = config_maps.list(&ListParams::default().labels("load")).await?;
        ensure!(listed.items.len() == rounds, "{} of {rounds}", listed.items.len());
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    Ok(rounds)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn project_user_upgrades_and_rolls_back_without_a_failed_request() -> Result<()> {
    let installation = Installation::shared("upgrades")?;
    let ann = installation.add_user("ann", "user")?;
    let password = ann.write("password", "a long phrase for the upgrade test")?;
    installation.hanse(&["user", "password", "ann", "--password-file", &password])?;
    ann.run("hanse login $HANSE_URL --ca-file $HANSE_CA --user ann --password-file password")?;
    let succeeds = |line: &str, expected: &str| {
        let output = ann.run(&format!("hanse {line} -p upgrades 2>&1"))?;
        ensure!(output.contains(expected), "{line}: {output}");
        Ok(())
    };
    let fails = |line: &str, expected: &str| ensure_fails(ann.hanse(line), expected);
    eventually("the host's versions", || succeeds("tenant versions", "1.33."))?;
    ensure_fails(
        ann.run("hanse connect --management && kubectl delete kubernetesversion 1.20.0"),
        "Forbidden",
    )?;
    fails("create old --kubernetes 1.20", "available versions")?;
    installation.apply(MANAGEMENT, TEMPLATE)?;
    succeeds(
        "create old --template upgrades --kubernetes 1.33 --simulated-nodes 1",
        "ready",
    )?;
    succeeds("connect old", "")?;

    ann.kubectl(CONTEXT, &["get", REMOVED_API])?;
    fails("upgrade old --kubernetes 1.34", REMOVED_API)?;
    // The API server forgets the use when it stops, and the tenant must not be able to block its record.
    ann.kubectl(CONTEXT, "-n kube-system create quota none --hard=configmaps=0")?;
    ann.kubectl(CONTEXT, "-n kube-system wait quota none --for=jsonpath={.status.used}")?;
    ann.hanse("sleep old")?;
    fails("upgrade old --kubernetes 1.34", REMOVED_API)?;
    ann.hanse("wake old")?;

    let client = ann.client(CONTEXT).await?;
    let stop = Arc::new(AtomicBool::new(false));
    ensure!(client.apiserver_version().await?.minor == "33");
    let requests = tokio::spawn(send_requests(client.clone(), stop.clone()));

    fails("upgrade old --kubernetes 1.34 --yes", "feature is locked")?;
    ann.write("broken.yaml", BROKEN)?;
    fails("update old --values broken.yaml --yes", "was rolled back")?;
    ensure!(client.apiserver_version().await?.minor == "33");
    ann.write("corrected.yaml", "{}")?;
    succeeds(
        "upgrade old --kubernetes 1.34 --values corrected.yaml",
        "runs Kubernetes v1.34.",
    )?;
    stop.store(true, Ordering::Relaxed);
    println!("{} rounds of requests", requests.await?.context("a request failed")?);
    ensure!(client.apiserver_version().await?.minor == "34");
    fails("upgrade old --kubernetes 1.33", "cannot be downgraded")?;

    // The replaced controller manager, scheduler and kwok work with the new API server.
    ann.kubectl(CONTEXT, "create deployment web --image=nginx")?;
    ann.kubectl(CONTEXT, "rollout status deployment/web --timeout=3m")?;
    let mut processes = installation.tenant_processes("eu")?;
    let old = uid(&installation, "old")?;
    processes.retain(|name, _| name.starts_with(&old));
    ensure!(processes.len() == 4, "{processes:?}");
    succeeds("logs old --tail 1000", "v1.34.")?;
    let events = ["get", "events", "-o=jsonpath={range .items[*]}{.type}/{.reason} {end}"];
    let events = installation.management(&events)?;
    for expected in ["Warning/RolledBack", "Normal/Upgrading", "Normal/Upgraded"] {
        ensure!(events.contains(expected), "{events}");
    }
    // Leaving the phase Ready would have caused another warning.
    ensure!(
        !events.replace("Warning/RolledBack", "").contains("Warning"),
        "{events}"
    );
    installation.finish()
}
