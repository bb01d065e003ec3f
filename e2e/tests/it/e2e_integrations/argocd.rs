//! Argo CD's application controller and repository server, as host processes whose objects are in a tenant cluster.

use super::service::Service;
use crate::deploy::read;
use crate::services::gitops::apply_example;
use crate::services::metrics;
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, guide, wait_for_output, wait_for_text};
use hanse_testkit::blocking::{eventually, eventually_within};
use hanse_testkit::{Run as _, TIMEOUT, lease_port, repo_path, tool};
use serde_json::{Value, json};
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::{Duration, Instant};

/// Interval at which Argo CD replaces its watches with lists. Its default is ten minutes.
const RELIST_INTERVAL: Duration = Duration::from_secs(75);
const GIT: &str = "git -C repository -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false";

/// Starts Argo CD in the cluster of the current context, and creates an empty Git repository.
fn start_argocd(installation: &Installation) -> Result<[Service; 3]> {
    installation.add_tools(&["argocd", "redis-server"])?;
    for kind in ["Application", "ApplicationSet", "AppProject"] {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.argoproj.io") },
            "spec": {
                "group": "argoproj.io", "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
                "versions": [{ "name": "v1alpha1", "served": true, "storage": true, "schema": schema }],
            },
        });
        installation.run(&format!("kubectl create -f - <<< '{definition}'"))?;
    }
    installation.write("argocd.yaml", include_str!("argocd.yaml"))?;
    installation.wait_for("kubectl apply -f argocd.yaml")?;
    installation.run("kubectl config view --minify --flatten > argocd.kubeconfig; git init repository")?;

    let [redis, repo, repo_metrics, controller_metrics] = [(); 4].map(|()| lease_port());
    let argocd = |name: &str, flags: String| {
        let line = format!(
            "KUBECONFIG=argocd.kubeconfig ARGOCD_FAKE_IN_CLUSTER=true ARGOCD_GPG_ENABLED=false \
             ARGOCD_CLUSTER_CACHE_WATCH_RESYNC_DURATION={RELIST_INTERVAL:?} ARGOCD_BINARY_NAME=argocd-{name} \
             argocd --redis 127.0.0.1:{redis} {flags}"
        );
        Service::start(installation, name, &line)
    };
    let cache = format!("redis-server --bind 127.0.0.1 --port {redis} --save ''");
    let cache = Service::start(installation, "redis", &cache)?;
    let flags = format!(
        "--disable-tls --address 127.0.0.1 --port {repo} --metrics-address 127.0.0.1 --metrics-port {repo_metrics}"
    );
    let repo_server = argocd("repo-server", flags)?;
    for port in [redis, repo] {
        eventually("a listener", || TcpStream::connect(("127.0.0.1", port)))?;
    }
    let flags =
        format!("-n argocd --repo-server 127.0.0.1:{repo} --repo-server-plaintext --metrics-port {controller_metrics}");
    Ok([argocd("application-controller", flags)?, repo_server, cache])
}

fn repository(installation: &Installation) -> String {
    format!("file://{}", installation.scratch_path("repository").display())
}

fn commit(installation: &Installation, change: &str) -> Result<()> {
    let script = format!("(cd repository; {change}); {GIT} add .; {GIT} commit -m change");
    installation.run(&script).map(drop)
}

/// Makes Argo CD read the repository and compare it with the cluster, and waits until it has.
fn refresh(installation: &Installation) -> Result<()> {
    installation.run("kubectl annotate applications --all -n argocd argocd.argoproj.io/refresh=normal")?;
    let pending = r"-o 'jsonpath={.items[0].metadata.annotations.argocd\.argoproj\.io/refresh}'";
    wait_for_output("", || {
        installation.run(&format!("kubectl get applications -n argocd {pending}"))
    })
}

/// Returns the status of the only Application.
fn status(installation: &Installation) -> Result<Value> {
    let status = installation.run("kubectl get applications -n argocd -o 'jsonpath={.items[0].status}'")?;
    Ok(serde_json::from_str(&status)?)
}

fn wait_for_health(installation: &Installation, health: &str) -> Result<Value> {
    eventually(&format!("a synced Application that is {health}"), || {
        let status = status(installation)?;
        let is_synced = status["sync"]["status"] == "Synced" && status["operationState"]["phase"] == "Succeeded";
        ensure!(is_synced && status["health"]["status"] == health, "{status:#}");
        Ok(status)
    })
}

#[test]
fn example_platform_syncs_at_the_first_try_and_stays_synced() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.run("hanse create argocd; hanse connect argocd; kubectl create namespace argocd")?;
    let argocd = start_argocd(&installation)?;
    symlink(repo_path("deploy"), installation.scratch_path("deploy"))?;
    commit(
        &installation,
        "mkdir -p deploy/examples; cp -r ../deploy/examples/platform deploy/examples",
    )?;
    for block in guide::section(&read("docs/guides/gitops.md"), "Apply a platform with Argo CD")? {
        installation.run(&format!("REPOSITORY={}\n{}", repository(&installation), block.script))?;
    }
    let first = wait_for_health(&installation, "Healthy")?["operationState"].take();
    ensure!(first["retryCount"].is_null(), "{first:#}");
    let phases = installation.management("get vci,appinstances -n p-shop -o jsonpath={.items[*].status.phase}")?;
    ensure!(phases == "Ready Ready Ready", "healthy too early: {phases}");

    installation.run("hanse sleep staging --project shop")?;
    refresh(&installation)?;
    let last = wait_for_health(&installation, "Healthy")?["operationState"].take();
    ensure!(last == first, "Argo CD synced again: {last:#}");
    drop(argocd);
    installation.finish()
}

#[test]
fn health_checks_follow_the_phase_and_the_conditions() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let header = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: argocd-cm}\n";
    let settings = header.to_owned() + &read("deploy/examples/argocd/health-checks.yaml");
    fs::write(dir.path().join("settings.yaml"), settings)?;
    let tenant = |phase, generation| json!({ "phase": phase, "observedGeneration": generation });
    let project = |reason, generation| {
        let condition = json!({ "status": "False", "reason": reason, "observedGeneration": generation, "message": "" });
        json!({ "conditions": [condition] })
    };
    for (kind, status, expected) in [
        ("VirtualClusterInstance", json!({}), "Progressing"),
        ("VirtualClusterInstance", tenant("Ready", 1), "Progressing"),
        ("VirtualClusterInstance", tenant("Ready", 2), "Healthy"),
        ("VirtualClusterInstance", tenant("Sleeping", 2), "Healthy"),
        ("AppInstance", tenant("Failed", 2), "Degraded"),
        ("NodeProvider", json!({ "phase": "Available" }), "Healthy"),
        ("Project", json!({}), "Healthy"),
        ("Project", project("DestinationNotFound", 2), "Healthy"),
        ("Project", project("Forbidden", 1), "Healthy"),
        ("Project", project("Forbidden", 2), "Degraded"),
    ] {
        let object = json!({
            "apiVersion": "management.loft.sh/v1", "kind": kind, "metadata": { "generation": 2 }, "status": status,
        });
        fs::write(dir.path().join("object.json"), object.to_string())?;
        let line = "admin settings resource-overrides health object.json --argocd-cm-path settings.yaml";
        let mut command = Command::new(tool("argocd"));
        let output = command.current_dir(&dir).args(line.split(' ')).run()?;
        ensure!(output.contains(&format!("STATUS: {expected}")), "{object}: {output}");
    }
    Ok(())
}

/// Returns the number of requests that sleeping tenant clusters have received.
fn rejected_requests(installation: &Installation) -> Result<u64> {
    let text = metrics::get(&format!("{}:8447", installation.ip(1, 1)), "/metrics", None)?;
    let series = text
        .lines()
        .filter(|line| line.starts_with("hanse_gateway_sleep_rejections_total"));
    Ok(series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum())
}

#[test]
fn sleeping_tenant_gets_less_than_one_request_per_second_and_is_synced_after_a_wake() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    apply_example(&installation)?;
    installation.run("hanse connect tools --project shop")?;
    let argocd = start_argocd(&installation)?;
    let release = |version: &str| {
        let create = "kubectl create configmap release --dry-run=client -o yaml";
        commit(
            &installation,
            &format!("{create} --from-literal=version={version} > release.yaml"),
        )
    };
    release("1")?;
    let retry = json!({ "limit": -1, "refresh": true, "backoff": { "duration": "30s", "maxDuration": "30s" } });
    let application = json!({
        "apiVersion": "argoproj.io/v1alpha1", "kind": "Application",
        "metadata": { "name": "shop", "namespace": "argocd" },
        "spec": {
            "project": "default", "source": { "repoURL": repository(&installation), "path": "." },
            "destination": { "name": "shop.staging", "namespace": "default" },
            "syncPolicy": { "automated": { "selfHeal": true }, "retry": retry },
        },
    });
    installation.apply("hanse_tools_shop", application)?;
    wait_for_health(&installation, "Healthy")?;

    let started = Instant::now();
    installation.run("hanse sleep staging --project shop")?;
    // Argo CD sends one watch and one list of each kind. Without a delay, the average would never fall.
    eventually_within("less than one request per second", 2 * TIMEOUT, || {
        let count = rejected_requests(&installation)?;
        let elapsed = started.elapsed();
        let report = format!("{count} requests in {elapsed:.0?}");
        ensure!(elapsed > RELIST_INTERVAL && count < elapsed.as_secs(), report);
        println!("{report}");
        Ok(())
    })?;

    release("2")?;
    refresh(&installation)?;
    wait_for_text("Retrying", || Ok(status(&installation)?["operationState"].to_string()))?;
    let phase = installation.management("get vci/staging -n p-shop -o jsonpath={.status.phase}")?;
    ensure!(phase == "Sleeping", "{phase}");

    installation.run("hanse wake staging --project shop; hanse connect staging --project shop --no-switch")?;
    let woken = Instant::now();
    let annotations = "kubectl get secret hanse.shop.staging -n argocd -o jsonpath={.metadata.annotations}";
    wait_for_text("argocd.argoproj.io/refresh", || installation.run(annotations))?;
    wait_for_health(&installation, "Healthy")?;
    println!("synced {:.0?} after the wake", woken.elapsed());
    let version = installation.kubectl(
        "hanse_staging_shop",
        "get configmap release -o jsonpath={.data.version}",
    )?;
    ensure!(version == "2", "{version}");
    drop(argocd);
    installation.finish()
}
