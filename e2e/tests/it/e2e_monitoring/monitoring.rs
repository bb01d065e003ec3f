//! Runs the query of every dashboard panel and alert in a real Prometheus that scrapes a running installation.

use crate::deploy::read;
use crate::services::metrics::{check_exposition, get};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Background, Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{repo_path, tool};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

/// Has one series for each server that runs the controllers of the fleet lease.
const FLEET_LEASE: &str = "hanse_controller_queue_depth{controller='failover'}";
const COMPARISONS: [&str; 6] = ["==", "!=", "<", "<=", ">", ">="];
/// Alerts whose series exist only with a KMS plugin, a standby, a patch release or a withdrawal. They have a test of
/// their own.
const ALERTS_OF_OPTIONAL_FEATURES: [&str; 4] = [
    "HanseKeyServiceFailing",
    "HanseStandbyNotReady",
    "HansePatchRolloutStopped",
    "HanseWithdrawnKubernetesInUse",
];

/// Starts a Prometheus with the shipped configuration, but other addresses and shorter intervals.
fn start_prometheus(installation: &Installation, address: &str) -> Result<Background> {
    let dir = installation.scratch_path("prometheus");
    fs::create_dir(&dir)?;
    let config = read("deploy/monitoring/prometheus.yaml").replace("127.0.", &format!("127.{}.", installation.block()));
    fs::write(dir.join("prometheus.yml"), config.replace("15s", "2s"))?;
    fs::write(dir.join("alerts.yaml"), read("deploy/monitoring/alerts.yaml"))?;
    let mut command = Command::new(tool("prometheus"));
    command.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--log.level=warn",
    ]);
    command.args(["--web.listen-address", address]).current_dir(dir);
    Ok(Background(command.spawn()?))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn api(address: &str, path: &str) -> Result<Value> {
    Ok(serde_json::from_str::<Value>(&get(address, &format!("/api/v1/{path}"), None)?)?["data"].take())
}

/// Returns the labels of a series of `query` whose value is a finite number.
fn labels_of(address: &str, query: &str) -> Result<Value> {
    let encoded = String::from_iter(query.bytes().map(|byte| format!("%{byte:02x}")));
    let data = api(address, &format!("query?query={encoded}"))?;
    let is_finite = |series: &&Value| text(&series["value"][1]).parse().is_ok_and(f64::is_finite);
    Ok(items(&data["result"]).iter().find(is_finite).context("no data")?["metric"].clone())
}

/// A query of a panel or an alert, with the legend or the summary that is made from its labels.
#[derive(Clone)]
struct Query {
    title: String,
    expression: String,
    template: String,
}

impl Query {
    fn has_data_here(&self) -> bool {
        // Simulated GPUs are not measured.
        !self.title.starts_with("Measured ") && !ALERTS_OF_OPTIONAL_FEATURES.contains(&self.title.as_str())
    }

    fn check(&self, address: &str) -> Result<()> {
        let labels = labels_of(address, &self.expression)?;
        for (name, _rest) in self.template.split("{{").filter_map(|part| part.split_once("}}")) {
            let name = name.trim().trim_start_matches("$labels.");
            ensure!(labels[name].is_string(), "no label {name} in {labels}");
        }
        Ok(())
    }
}

fn dashboard_queries() -> Result<Vec<Query>> {
    let mut queries = Vec::new();
    for file in fs::read_dir(repo_path("deploy/monitoring/dashboards"))? {
        let dashboard: Value = serde_json::from_slice(&fs::read(file?.path())?)?;
        for panel in items(&dashboard["panels"]) {
            queries.extend(items(&panel["targets"]).iter().map(|target| Query {
                title: text(&panel["title"]).to_owned(),
                expression: text(&target["expr"]).replace("$__rate_interval", "10m"),
                template: text(&target["legendFormat"]).to_owned(),
            }));
        }
    }
    Ok(queries)
}

/// Replaces the final comparison of `query`, which hides healthy series, with a sum, which still needs both operands.
fn without_final_comparison(query: &str) -> Result<String> {
    let mut words = Vec::from_iter(query.split(' '));
    let comparison = words.iter().rposition(|word| COMPARISONS.contains(word));
    let comparison = comparison.with_context(|| format!("no comparison in {query}"))?;

    words[comparison] = "+";
    Ok(words.join(" "))
}

/// Returns the alerts that Prometheus has loaded, changed so that they have data in a healthy installation.
fn alert_queries(address: &str) -> Result<Vec<Query>> {
    let mut queries = Vec::new();
    for rule in items(&api(address, "rules")?["groups"])
        .iter()
        .flat_map(|group| items(&group["rules"]))
    {
        ensure!(rule["health"] == "ok", "{rule}");
        queries.push(Query {
            title: text(&rule["name"]).to_owned(),
            expression: without_final_comparison(text(&rule["query"]))?,
            template: text(&rule["annotations"]["summary"]).to_owned(),
        });
    }
    ensure!(!queries.is_empty(), "no rule is loaded");
    Ok(queries)
}

fn wait_for_all(address: &str, mut queries: Vec<Query>) -> Result<()> {
    let count = queries.len();
    eventually("data for every query", || {
        let mut failures = Vec::new();
        queries.retain(|query| {
            let record = |error| failures.push(format!("{}: {error}: {}", query.title, query.expression));
            query.check(address).map_err(record).is_err()
        });
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    })?;
    println!("{count} queries have data");
    Ok(())
}

/// Starts three regions with the optional features that have alerts.
fn start_installation() -> Result<Installation> {
    let installation = Installation::up()?;
    installation.hanse("down")?;
    let log = installation.scratch_path("audit.log");
    let settings = format!("\n[[audit.sink]]\nname = 'disk'\nfile.path = {log:?}\n");
    for region in ["eu", "us", "ap"] {
        let file = installation.region_dir(region).join("server.toml");
        fs::write(&file, fs::read_to_string(&file)? + &settings)?;
    }
    installation.ensure_up()?;
    installation.hanse(&["backup", "schedule", "* * * * *"])?;
    Ok(installation)
}

#[test]
fn every_dashboard_and_alert_query_has_data_and_counts_once() -> Result<()> {
    let installation = start_installation()?;
    let address = &format!("{}:9090", installation.ip(0, 1));
    let prometheus = start_prometheus(&installation, address)?;
    let hanse = |line: &str| installation.hanse(line);
    let expect = |query: &str| eventually(query, || labels_of(address, query));
    let panels = dashboard_queries()?;
    let panel = |title: &str| &panels.iter().find(|query| query.title == title).unwrap().expression;
    expect("sum(up) == 6")?;

    hanse("create train --region us --template gpu")?;
    hanse("connect train")?;
    hanse("sleep train --yes")?;
    hanse("wake train")?;
    expect("sum(hanse_tenant_wake_duration_seconds_count) == 1")?;

    hanse("kill us")?;
    for alert in [
        "TargetDown",
        "PeerUnreachable",
        "QuorumAtRisk",
        "AgentOffline",
        "TenantsFailedOver",
    ] {
        expect(&format!("ALERTS{{alertname='Hanse{alert}'}}"))?;
    }
    expect("sum(hanse_tenant_failover_duration_seconds_count) == 1")?;
    hanse("start us")?;

    let job = installation.scratch_path("job.yaml");
    fs::write(&job, read("deploy/examples/gpu-job.yaml").replace("20s", "1h"))?;
    installation.kubectl("hanse_train_default", &["create", "-f", job.to_str().unwrap()])?;
    hanse("app create hello --tenant train")?;
    hanse("snapshot create train")?;
    expect("hanse_agent_helm_runs_total{result='success'} > 0")?;
    expect("sum(up) == 6")?;
    for title in [
        "Tenant clusters",
        "GPUs allocated",
        "GPUs requested by pods",
        "GPUs with unknown utilization",
        "Claims by node type",
    ] {
        expect(&format!("{} == 1", panel(title)))?;
    }
    installation.kubectl("hanse_train_default", "get pods")?;
    let mut queries = [panels.clone(), alert_queries(address)?].concat();
    for query in queries.extract_if(.., |query| !query.has_data_here()) {
        expect(&format!("absent({})", query.expression))?;
    }
    wait_for_all(address, queries)?;
    for target in items(&api(address, "targets")?["activeTargets"]) {
        check_exposition(&get(text(&target["labels"]["instance"]), "/metrics", None)?)?;
    }
    expect("absent(ALERTS{alertname=~'Hanse(TargetDown|PeerUnreachable|QuorumAtRisk|AgentOffline)'})")?;

    // A drained server keeps running, but must stop reporting what belongs to its leases.
    hanse("sleep train --yes")?;
    let holder = expect(&format!("hanse_build_info and on (instance) {FLEET_LEASE}"))?;
    hanse(&format!(
        "region drain {} --yes",
        text(&holder["name"]).trim_end_matches("-1")
    ))?;
    let former = format!("{{instance={}}}", holder["instance"]);
    expect(&format!("up{former} == 1 unless on (instance) {FLEET_LEASE}"))?;
    expect(&format!("hanse_snapshot_storage_bytes{former} == 0"))?;
    expect("count(hanse_snapshot_storage_bytes > 0) == 1")?;

    // A server without a quorum can still be scraped, but its view of the installation is ignored.
    hanse("kill us")?;
    hanse("kill ap")?;
    expect("ALERTS{alertname='HanseNoLeader'}")?;
    expect(&format!("hanse_tenants unless on () {}", panel("Tenant clusters")))?;
    drop(prometheus);
    installation.finish()
}

/// Writes control plane programs that report `version`, and otherwise exit with an error. Returns their directory.
fn write_broken_release(installation: &Installation, version: &str) -> Result<PathBuf> {
    let dir = installation.scratch_path("broken-release");
    fs::create_dir(&dir)?;

    let script = format!("#!/bin/sh\n[ \"$1\" = --version ] && echo Kubernetes v{version}\n");
    for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        fs::write(dir.join(name), &script)?;
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755))?;
    }
    Ok(dir)
}

/// Restarts the installation. Its agents then offer the broken release `patch`, and the server of `eu` uses the KMS
/// plugin that this returns.
fn restart_with_optional_features(installation: &Installation, patch: &str) -> Result<Background> {
    installation.hanse("down")?;

    let release = write_broken_release(installation, patch)?;
    for region in ["eu", "us"] {
        let file = installation.region_dir(region).join("agent.toml");
        let config = fs::read_to_string(&file)?;
        fs::write(&file, format!("additional_kube_tools = [{release:?}]\n{config}"))?;
    }

    let socket = installation.scratch_path("kms.sock");
    installation.write("current", "k1")?;
    let mut command = Command::new(tool("kms-plugin"));
    command.arg(&socket).arg(installation.dir());
    let plugin = Background(command.spawn()?);

    let file = installation.region_dir("eu").join("server.toml");
    let setting = format!("[tls]\nkms_socket = {socket:?}");
    fs::write(&file, fs::read_to_string(&file)?.replace("[tls]", &setting))?;

    installation.ensure_up()?;
    Ok(plugin)
}

#[test]
fn faults_of_optional_features_raise_their_alerts() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu", "us"])?;
    installation.hanse("create shop --region eu --standby")?;
    let shop = installation.json("get shop")?;
    let running = text(&shop["status"]["kubernetesVersion"]).trim_start_matches('v');
    let (minor, _patch) = running.rsplit_once('.').context("no Kubernetes version")?;
    let patch = format!("{minor}.99");

    let plugin = restart_with_optional_features(&installation, &patch)?;
    installation.wait_for_standby("shop")?;
    let address = &format!("{}:9090", installation.ip(0, 1));
    let prometheus = start_prometheus(&installation, address)?;
    let expect = |query: &str| eventually(query, || labels_of(address, query));

    expect("hanse_key_service_healthy == 1")?;
    expect("hanse_tenant_standbys{state='ready'} == 1")?;

    drop(plugin);

    // Halfway to the deadline, the rollout begins and fails.
    for version in [running, &patch] {
        let entry = format!("{{apiVersion: hanse.dev/v1, kind: KubernetesVersion, metadata: {{name: {version}}}}}");
        installation.apply(MANAGEMENT, format!("---\n{entry}"))?;
    }
    installation.hanse(&format!(
        "maintenance withdraw {running} --reason CVE-2027-1234 --within 1m"
    ))?;
    expect(&format!(
        "ALERTS{{alertname='HansePatchRolloutStopped', version='{patch}'}}"
    ))?;
    expect(&format!(
        "ALERTS{{alertname='HanseWithdrawnKubernetesInUse', version='{running}'}}"
    ))?;
    expect("ALERTS{alertname='HanseKeyServiceFailing', instance!=''}")?;

    installation.process("agent", "us")?.kill()?;
    expect("ALERTS{alertname='HanseStandbyNotReady'}")?;

    drop(prometheus);
    installation.finish()
}
