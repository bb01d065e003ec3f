//! The fixture of the tests that disturb servers: an installation of their own, with a tenant cluster under each of the
//! runtimes `helm` and `pod`.

use crate::e2e_groups::step;
use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::WriteLoad;
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, paced_tenant_writes};
use hanse_e2e::connected::{BUSYBOX, CHART_REPOSITORY};
use hanse_e2e::kube_cluster::KubeCluster;
use hanse_e2e::{Installation, wait_for_output};
use hanse_testkit::local_node_dir;
use serde_json::json;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

/// Each is named after its runtime.
pub(super) const TENANTS: [&str; 2] = ["helm", "pod"];
/// Number of acknowledged writes that show that a tenant cluster serves.
const ACKS: usize = 5;
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the directory with the images and charts of the suite.
pub(super) fn packages() -> Result<PathBuf> {
    let home = std::env::var_os("HANSE_TEST_HOME").context("run this through `cargo xtask e2e vcluster`")?;
    Ok(PathBuf::from(home).join("kubernetes"))
}

/// Starts an installation without tenant clusters. Its machines take none, so that `pod` never becomes `process`.
pub(super) fn start_installation(regions: &[&str]) -> Result<Installation> {
    let site = Installation::up_with_regions(regions)?;
    site.add_tools(&["helm"])?;
    symlink(packages()?, site.home().join("kubernetes"))?;

    for region in regions {
        site.management(&[
            "patch",
            "cluster",
            region,
            "--type=merge",
            "-p",
            "spec: {unusable: true}",
        ])?;
    }
    Ok(site)
}

/// Starts a Kubernetes cluster, and connects it. Both it and its context are named `kube-REGION`.
pub(super) fn add_cluster(site: &Installation, region: &str) -> Result<KubeCluster> {
    let name = format!("kube-{region}");
    let cluster = site.start_cluster(&name)?;

    let version = cluster.run("kubeadm version --output short")?;
    let version = version.trim().trim_start_matches('v');
    let images = local_node_dir().with_file_name("control-plane").join("images");
    for program in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        cluster.import_image(&images.join(format!("{program}-v{version}.tar")))?;
    }

    let values = json!({
        "image": { "repository": "localhost/hanse" },
        "pod": { "kubernetesVersions": [version] },
        "vcluster": { "kubernetesVersions": [version], "chart": { "repo": CHART_REPOSITORY } },
    });
    let values = site.write("agent.json", values)?;
    step(
        site,
        &format!("cluster add {name} --kube-context {name} --region {region} -f {values}"),
    )?;
    Ok(cluster)
}

/// Creates the [`TENANTS`] in eu, each with a Secret. The vCluster also runs the pod `web`.
pub(super) fn create_tenants(site: &Installation, flags: &str) -> Result<()> {
    let private_nodes = site.write("private-nodes.yaml", "privateNodes: {enabled: true}")?;
    step(site, &format!("create helm --region eu --no-wait {flags}"))?;
    step(site, &format!("create pod --region eu -f {private_nodes} {flags}"))?;
    wait_for_host(site, "kube-eu")?;

    for tenant in TENANTS {
        site.hanse(&["connect", tenant])?;
        site.kubectl(
            &context(tenant),
            "create secret generic login --from-literal=password=c4n4ry",
        )?;
    }

    site.apply(&context("helm"), deployment("web"))?;
    site.wait_for(&in_web("touch /dev/shm/first-container")).map(drop)
}

/// Returns the kubeconfig context that leads through the load balancer.
pub(super) fn context(tenant: &str) -> String {
    format!("hanse_{tenant}_default")
}

fn deployment(name: &str) -> serde_json::Value {
    let labels = json!({ "app": name });
    let container = json!({ "name": "main", "image": BUSYBOX, "command": ["sleep", "1d"] });
    let pod = json!({ "terminationGracePeriodSeconds": 1, "containers": [container] });
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": name },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        },
    })
}

fn in_web(command: &str) -> String {
    format!(
        "timeout 30 kubectl --context {} exec deployment/web -- {command}",
        context("helm")
    )
}

/// Waits until the vCluster's pod `web` responds from the container that it started with.
pub(super) fn wait_for_first_container(site: &Installation) -> Result<()> {
    site.wait_for(&in_web("ls /dev/shm/first-container")).map(drop)
}

/// Waits until both tenant clusters are ready on `cluster`, each under its runtime.
pub(super) fn wait_for_host(site: &Installation, cluster: &str) -> Result<()> {
    let path = "jsonpath={.status.placement.cluster} {.status.runtime} {.status.phase}";
    for tenant in TENANTS {
        wait_for_output(&format!("{cluster} {tenant} Ready"), || {
            site.management(&["get", "vci", tenant, "-o", path])
        })
        .with_context(|| format!("{:?}", site.hanse(&["get", tenant])))?;
    }
    Ok(())
}

/// Waits until both tenant clusters, through the gateway of `region`, have their Secret and act on the new Deployment
/// `name`.
pub(super) fn wait_until_working(site: &Installation, region: &str, name: &str) -> Result<()> {
    site.write("deployment.json", deployment(name))?;
    let kubectl = |tenant| format!("timeout 30 kubectl --context {}_{region}", context(tenant));

    for tenant in TENANTS {
        let kubectl = kubectl(tenant);
        site.wait_for(&format!(
            "{kubectl} get secret login -o jsonpath={{.data.password}} | base64 -d | grep -x c4n4ry
             {kubectl} apply -f deployment.json"
        ))?;
    }

    site.wait_for(&format!("{} exec deployment/{name} -- true", kubectl("helm")))?;
    // This one has no node. The controller manager creates the pod, and the scheduler gives that reason.
    site.wait_for(&format!(
        "{} get pods -l app={name} -o jsonpath={{..reason}} | grep Unschedulable",
        kubectl("pod")
    ))?;
    println!("both tenant clusters work: {name}");
    Ok(())
}

/// Returns the containers of the control planes in kube-eu. The text changes if one of them restarts.
pub(super) fn control_plane_containers(site: &Installation) -> Result<String> {
    let mut containers = String::new();
    for selector in ["app=vcluster", "app.kubernetes.io/name=hanse-control-plane"] {
        let line = format!("get pods -A -l {selector} -o jsonpath={{..containerStatuses[*].containerID}}");
        let found = site.kubectl("kube-eu", &line)?;
        ensure!(!found.is_empty(), "no pod has the label {selector}");
        containers.push_str(&found);
    }
    Ok(containers)
}

/// A client of each tenant cluster that keeps creating ConfigMaps.
pub(super) struct Writers(Vec<Writer>);

struct Writer {
    tenant: &'static str,
    client: kube::Client,
    load: WriteLoad,
}

impl Writers {
    /// Starts to write through the gateway of `region`. The names of the ConfigMaps begin with `prefix`.
    pub(super) async fn start(site: &Installation, region: &str, prefix: &str) -> Result<Self> {
        let mut writers = Vec::new();
        for tenant in TENANTS {
            let client = site.client(&format!("{}_{region}", context(tenant))).await?;
            let mut load = paced_tenant_writes(&client, prefix, WRITE_INTERVAL);
            load.wait_for_acks(ACKS).await?;
            writers.push(Writer { tenant, client, load });
        }
        Ok(Self(writers))
    }

    /// Waits for some more writes, stops, and checks that every acknowledged write is there. Returns the failures.
    pub(super) async fn finish(self) -> Result<Vec<String>> {
        let mut failures = Vec::new();
        for mut writer in self.0 {
            let tenant = writer.tenant;
            writer.load.wait_for_acks(ACKS).await.context(tenant)?;
            failures.extend(writer.load.failures().iter().map(|error| format!("{tenant}: {error}")));

            let written = writer.load.stop().await?;
            check_no_lost_writes(tenant, &written, &config_map_names(&writer.client).await?)?;
        }
        Ok(failures)
    }

    /// Like [`Self::finish`], and checks that no write has failed.
    pub(super) async fn finish_without_failures(self) -> Result<()> {
        let failures = self.finish().await?;
        ensure!(failures.is_empty(), "writes have failed: {failures:#?}");
        Ok(())
    }
}

/// Ends a test with its `outcome`. After a failure, it prints the state of the clusters, which are not kept.
pub(super) fn finish(site: Installation, clusters: Vec<KubeCluster>, outcome: Result<()>) -> Result<()> {
    if outcome.is_err() {
        for cluster in &clusters {
            let state = cluster.run(
                "kubectl get pods --all-namespaces
                 shopt -s nullglob
                 tail -n 40 /var/log/pods/{hanse,loft}*/*/*.log | cut -c 1-400",
            );
            eprintln!("{}", state.unwrap_or_else(|error| format!("{error:#}")));
        }
    }
    drop(clusters);
    outcome?;

    fs::remove_file(site.home().join("kubernetes"))?;
    site.finish()
}
