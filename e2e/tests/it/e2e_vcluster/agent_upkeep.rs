//! The two pods of an agent renew their certificate, follow a rotation of the CA, and upgrade themselves, while they
//! carry the traffic of a vCluster and of a control plane in pods.

use super::both_runtimes::{
    TENANTS, Writers, add_cluster, control_plane_containers, create_tenants, finish, packages, start_installation,
    wait_for_first_container, wait_until_working,
};
use crate::e2e_groups::step;
use crate::e2e_servers::upgrades::terminate;
use anyhow::{Result, ensure};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_base::fault_injection::VERSION_VARIABLE;
use hanse_crypto::pki::{cert_expiry, load_certs};
use hanse_e2e::kube_cluster::KubeCluster;
use hanse_e2e::{Installation, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::fs;

const AGENT: &str = "kubectl --context kube-eu -n hanse-agent";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const OLD_VERSION: &str = "0.0.1";
/// Lifetime of the short certificates. Half of it must outlast the stalls of a busy machine.
const LIFETIME_SECONDS: i64 = 30;

/// Returns the certificate that the pods share, followed by the CAs that they trust.
fn stored_certificates(site: &Installation) -> Result<String> {
    site.run(&format!(
        r"{AGENT} get secret hanse-agent-state -o 'jsonpath={{.data.agent\.crt}}' | base64 -d"
    ))
}

/// Returns the expiry of that certificate, in seconds since the Unix epoch.
fn stored_expiry(site: &Installation) -> Result<i64> {
    let certificates = load_certs(&stored_certificates(site)?)?;
    Ok(cert_expiry(&certificates[0])?.as_millis() / 1000)
}

fn now_seconds() -> i64 {
    SystemClock::new().wall().as_millis() / 1000
}

fn agent_containers(site: &Installation) -> Result<String> {
    site.run(&format!("{AGENT} get pods -o jsonpath={{..containerID}}"))
}

/// Waits until each of the two pods reports that it is connected to the server.
fn wait_for_tunnels(cluster: &KubeCluster) -> Result<()> {
    let count = r#"
        for id in $(kubectl -n hanse-agent get pods -o 'jsonpath={.items[*].status.containerStatuses[0].containerID}')
        do
          pid=$(cat "/run/containerd/io.containerd.runtime.v2.task/k8s.io/${id#*//}/init.pid")
          nsenter --target "$pid" --net curl -fsS 127.0.0.1:8448/metrics
        done | grep -c '^hanse_agent_tunnel_up.* 1$'"#;
    wait_for_output("2\n", || cluster.run(count))
}

/// Restarts the server. A connection outlives its certificates, so only a new one shows that these are valid.
fn restart_server(site: &Installation) -> Result<()> {
    terminate(site, "server", "eu")?;
    step(site, "start eu").map(drop)
}

/// Runs the script `change`, which replaces both pods. No write may fail, and no control plane may restart.
async fn replace_pods(site: &Installation, cluster: &KubeCluster, name: &str, change: &str) -> Result<()> {
    let writers = Writers::start(site, "eu", name).await?;
    let containers = control_plane_containers(site)?;

    site.run(&format!(
        "old=$({AGENT} get pods -o name)
         {change}
         {AGENT} wait $old --for delete --timeout 5m
         {AGENT} rollout status deployment/hanse-agent"
    ))?;
    wait_for_tunnels(cluster)?;

    writers.finish_without_failures().await?;
    ensure!(
        control_plane_containers(site)? == containers,
        "a control plane has restarted"
    );
    Ok(())
}

async fn check_renewal(site: &Installation, cluster: &KubeCluster) -> Result<()> {
    let containers = agent_containers(site)?;
    let path = site.region_dir("eu").join("server.toml");
    let config = fs::read_to_string(&path)?;
    fs::write(
        &path,
        format!("{config}[certificates]\nlifetime_seconds = {LIFETIME_SECONDS}\n"),
    )?;
    restart_server(site)?;
    wait_for_tunnels(cluster)?;
    wait_until_working(site, "eu", "short-lived")?;

    let writers = Writers::start(site, "eu", "renewal").await?;
    let target = now_seconds() + 3 * LIFETIME_SECONDS;
    eventually("renewals", || {
        let expiry = stored_expiry(site)?;
        let is_short = expiry <= now_seconds() + LIFETIME_SECONDS;
        ensure!(is_short && expiry >= target, "the certificate lasts until {expiry}");
        Ok(())
    })?;
    writers.finish_without_failures().await?;

    fs::write(&path, config)?;
    restart_server(site)?;
    wait_for_tunnels(cluster)?;
    eventually("a certificate of the default lifetime", || {
        ensure!(stored_expiry(site)? > now_seconds() + LIFETIME_SECONDS);
        Ok(())
    })?;
    ensure!(agent_containers(site)? == containers, "an agent has restarted");
    wait_until_working(site, "eu", "renewed")
}

/// Follows "Rotate the CA" in docs/guides/certificates.md. No step is forced, so the agent must confirm each.
fn check_rotation(site: &Installation, cluster: &KubeCluster) -> Result<()> {
    let containers = agent_containers(site)?;
    let old_ca = site.hanse("server keyring trust")?;

    for action in ["add", "reissue", "retire"] {
        step(site, &format!("server keyring rotate-ca {action}"))?;
        // The load balancer must restart too, because its health checks use the CAs that it has read at its start.
        step(site, "down")?;
        site.ensure_up()?;
        eventually("the confirmations", || {
            let status = site.json("server keyring get")?;
            let is_current = status["servers"][0]["state"] == "Current";
            ensure!(is_current && status["pendingAgents"] == json!([]), "{status}");
            Ok(())
        })?;
        wait_for_tunnels(cluster)?;
    }

    let new_ca = site.hanse("server keyring trust")?;
    let stored = stored_certificates(site)?;
    ensure!(
        stored.contains(new_ca.trim()) && !stored.contains(old_ca.trim()),
        "{stored}"
    );
    ensure!(agent_containers(site)? == containers, "an agent has restarted");

    site.hanse("connect --management")?;
    for tenant in TENANTS {
        site.hanse(&["connect", tenant])?;
    }
    wait_until_working(site, "eu", "rotated")
}

/// Gives the agent the image tag and the version [`OLD_VERSION`]. Pods that start later have their real version.
async fn downgrade(site: &Installation, cluster: &KubeCluster) -> Result<()> {
    // Only a debug build can simulate a version. It has an image of its own if another build is under test.
    let debug_image = packages()?.join("debug.tar");
    if debug_image.exists() {
        cluster.import_image(&debug_image)?;
    }
    cluster.run(&format!(
        "ctr --namespace k8s.io images tag localhost/hanse:{VERSION} localhost/hanse:{OLD_VERSION}"
    ))?;
    cluster.import_image(&packages()?.join("images/hanse.tar"))?;

    let source = json!({ "configMapKeyRef": { "name": "simulated", "key": "version", "optional": true } });
    let container = json!({
        "name": "agent",
        "image": format!("localhost/hanse:{OLD_VERSION}"),
        "env": [{ "name": VERSION_VARIABLE, "valueFrom": source }],
    });
    let patch = json!({ "spec": { "template": { "spec": { "containers": [container] } } } });
    site.run(&format!(
        "{AGENT} create configmap simulated --from-literal version={OLD_VERSION}"
    ))?;
    let change = format!("{AGENT} patch deployment hanse-agent -p '{patch}'");
    replace_pods(site, cluster, "downgrade", &change).await?;
    site.run(&format!("{AGENT} delete configmap simulated")).map(drop)
}

async fn check_upgrade(site: &Installation, cluster: &KubeCluster) -> Result<()> {
    let reported = || site.management("get cluster kube-eu -o jsonpath={.status.agentVersion}");
    site.management("annotate cluster kube-eu loft.sh/cluster-ignore-agent=true")?;
    downgrade(site, cluster).await?;
    wait_for_output(OLD_VERSION, reported)?;

    let allow = "kubectl --context hanse_management annotate cluster kube-eu loft.sh/cluster-ignore-agent-";
    replace_pods(site, cluster, "upgrade", allow).await?;
    wait_for_text(VERSION, reported)?;
    site.wait_for("kubectl --context hanse_management wait cluster/kube-eu --for condition=AgentUpToDate")?;

    let images = site.run(&format!("{AGENT} get pods -o 'jsonpath={{..containers[*].image}}'"))?;
    ensure!(
        images == format!("localhost/hanse:{VERSION} localhost/hanse:{VERSION}"),
        "{images}"
    );
    wait_until_working(site, "eu", "upgraded")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_renew_their_certificate_follow_a_new_ca_and_upgrade_themselves() -> Result<()> {
    let site = start_installation(&["eu"])?;
    let clusters = vec![add_cluster(&site, "eu")?];

    let steps = async {
        create_tenants(&site, "")?;
        check_renewal(&site, &clusters[0]).await?;
        check_rotation(&site, &clusters[0])?;
        // The token of the chart pins the old CA, so the new pods also depend on what the old ones have stored.
        check_upgrade(&site, &clusters[0]).await?;
        wait_for_first_container(&site)
    };
    let outcome = Box::pin(steps).await;
    finish(site, clusters, outcome)
}
