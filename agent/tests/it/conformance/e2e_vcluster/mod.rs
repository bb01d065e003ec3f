//! The conformance suite on the `helm` runtime, with real vClusters in the cluster of `cargo xtask e2e vcluster`.

mod faults;
mod killed_agent;
mod pod;
mod webhook;

use super::Harness;
use crate::tenant_lifecycle::{Fixture, kill};
use hanse_agent::config::{HelmConfig as Settings, PodConfig};
use hanse_agent::{Agent, AgentConfig};
use hanse_api::fleet::intent::{ControlPlaneConfig, HelmConfig, HelmIntent, TenantIntent};
use hanse_base::supervisor::Supervisor;
use hanse_testkit::Run as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// Name of the tenant's namespace and release, and of the test's other objects.
const NAME: &str = "conformance";
const CHART_VERSION: &str = "0.36.1";
/// Environment variable that is set once the test runs in the node's network namespace.
const ON_NODE: &str = "HANSE_TEST_ON_NODE";

fn kubernetes_dir() -> PathBuf {
    let home = std::env::var_os("HANSE_TEST_HOME").expect("run this test with `cargo xtask e2e vcluster`");
    Path::new(&home).join("kubernetes")
}

fn cluster_dir() -> PathBuf {
    kubernetes_dir().join("clusters/prod-us")
}

/// Runs `test` in the network namespace of the node, where the agent and the pods reach each other. To enter it, the
/// calling test is run again in a child process.
fn on_node(test: impl AsyncFnOnce(&Vcluster)) {
    if std::env::var_os(ON_NODE).is_some() {
        tracing_subscriber::fmt()
            .with_env_filter("hanse_agent::runtime=debug")
            .init();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(async { Box::pin(test(&Vcluster::new().await)).await });
    }
    let mut entries = std::fs::read_dir(cluster_dir()).unwrap().flatten();
    let pid = entries.find_map(|entry| std::fs::read_to_string(entry.path().join("pid")).ok());
    let status = Command::new("nsenter")
        .args(["--net", "--target", pid.expect("the cluster is not running").trim()])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", std::thread::current().name().unwrap()])
        .env(ON_NODE, "1")
        .env("HANSE_HELM", hanse_testkit::tool("helm"))
        .env("NO_PROXY", "*")
        .status();
    assert!(status.unwrap().success());
}

/// Runs a client of the host cluster in the tenant's namespace. `args` are separated by spaces.
fn host(program: &str, args: &str) -> String {
    let output = Command::new(hanse_testkit::tool(program))
        .env("KUBECONFIG", cluster_dir().join("kubeconfig"))
        .args(["--namespace", NAME])
        .args(args.split(' '))
        .run();
    assert!(output.is_ok() || std::thread::panicking(), "{output:?}");
    output.unwrap_or_default()
}

fn kubectl(args: &str) -> String {
    host("kubectl", args)
}

/// Returns the ID of the first container of each selected pod.
fn first_containers(selection: &str) -> BTreeMap<String, String> {
    // The suite calls this in a tight loop, and each kubectl takes CPU time from the cluster.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let columns = "custom-columns=:metadata.name,:status.containerStatuses[0].containerID";
    let pods = kubectl(&format!("get {selection} --no-headers -o {columns}"));
    let pods = pods.lines().filter_map(|line| line.split_once(' '));
    pods.map(|(name, id)| (name.to_owned(), id.trim().to_owned())).collect()
}

fn apply(namespace: &str, object: &Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, object.to_string()).unwrap();
    kubectl(&format!(
        "apply --validate=false --namespace {namespace} -f {}",
        file.path().display()
    ));
}

/// An agent outside of the cluster, whose tenant store is an etcd.
struct Vcluster {
    fixture: Fixture,
    charts: tempfile::TempDir,
}

impl Vcluster {
    /// Returns the path of a copy of the agent's configuration.
    fn config_file(&self) -> PathBuf {
        self.fixture.data_dir().with_extension("json")
    }

    async fn new() -> Self {
        let address = kubectl("get nodes -o jsonpath={.items[0].status.addresses[0].address}");
        let ports = json!([{"port": hanse_agent::store::service::PORT}]);
        let metadata = json!({"name": NAME, "labels": {"kubernetes.io/service-name": NAME}});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": ports}});
        let endpoints = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
            "addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": [address]}],
        });
        apply("default", &service);
        apply("default", &endpoints);
        let charts = tempfile::tempdir().unwrap();
        let file = format!("vcluster-{CHART_VERSION}.tgz");
        std::fs::copy(kubernetes_dir().join("charts").join(&file), charts.path().join(&file)).unwrap();
        Self {
            fixture: Fixture::with_block(None).await,
            charts,
        }
    }
}

impl Drop for Vcluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", kubectl("get pods,events"));
            eprintln!("{}", kubectl("logs --tail 30 --selector app=vcluster"));
        }
        let kinds = "validatingwebhookconfiguration,service,endpointslice,namespace";
        kubectl(&format!(
            "delete --ignore-not-found --timeout 2m --namespace default {kinds} {NAME}"
        ));
    }
}

fn with_settings(mut config: HelmConfig, version: &str, settings: &ControlPlaneConfig) -> HelmConfig {
    let control_plane = config.values.entry("controlPlane").or_insert(Value::Null);
    control_plane["coredns"]["enabled"] = false.into();
    control_plane["distro"]["k8s"] = json!({
        "version": version,
        "apiServer": {"extraArgs": settings.api_server_args},
        "controllerManager": {"extraArgs": settings.controller_manager_args},
    });
    config
}

impl Harness for Vcluster {
    const INSTANCES: usize = 1;

    fn translate(&self, mut intent: TenantIntent) -> TenantIntent {
        let helm = intent.helm.as_mut().unwrap();
        let base = helm.config.clone();
        helm.config = with_settings(base.clone(), &intent.kubernetes_version, &intent.control_plane);
        let previous = intent.previous.take();
        helm.previous = previous.map(|old| with_settings(base, &old.kubernetes_version, &old.control_plane));
        intent
    }

    fn tenant(&self) -> TenantIntent {
        let mut helm = HelmIntent {
            namespace: NAME.into(),
            release: NAME.into(),
            ..HelmIntent::default()
        };
        helm.config.chart.version = CHART_VERSION.into();
        TenantIntent {
            helm: Some(Box::new(helm)),
            ..self.fixture.tenant_intent(0)
        }
    }

    async fn start_agent(&self) -> (Arc<Agent>, Supervisor) {
        let access = json!({"kubeconfig": cluster_dir().join("kubeconfig"), "store_service": NAME});
        let configure = |config: &mut AgentConfig| {
            config.isolation.separate_users = false;
            config.kubernetes = serde_json::from_value(access).unwrap();
            config.helm = Some(Settings {
                chart_repository: self.charts.path().display().to_string(),
                kubernetes_versions: vec!["1.34.3".into(), "1.33.4".into()],
                ..Settings::default()
            });
            config.pod = Some(PodConfig {
                // The last version has no images.
                kubernetes_versions: ["1.34.3", "1.33.4", "1.35.0"].map(String::from).into(),
                ..PodConfig::default()
            });
            std::fs::write(self.config_file(), json!(config).to_string()).unwrap();
        };
        self.fixture.agent_with(configure).await
    }

    async fn gateway(&self, agent: &Arc<Agent>) -> SocketAddr {
        self.fixture.start_gateway(agent).await
    }

    fn instances(&self) -> BTreeMap<String, String> {
        first_containers("pods --selector app=vcluster")
    }

    fn crash_api_server(&self) {
        let pod = format!("POD_NAME={}", self.instances().pop_first().unwrap().0);
        let found = std::fs::read_dir("/proc").unwrap().flatten().find(|process| {
            let read = |name: &str| std::fs::read_to_string(process.path().join(name)).unwrap_or_default();
            read("cmdline").contains("/binaries/kube-apiserver") && read("environ").contains(&pod)
        });
        kill(found.unwrap().file_name().to_str().unwrap().parse().unwrap());
    }

    fn leftovers(&self) -> Vec<String> {
        let mut found = hanse_agent::files::list_names(&self.fixture.data_dir().join("releases")).unwrap();
        let objects = kubectl("get namespaces,clusterroles,clusterrolebindings -o name");
        found.extend(objects.lines().filter(|line| line.contains(NAME)).map(str::to_owned));
        found
    }
}

#[test]
fn helm_runtime_conforms() {
    on_node(async |harness| Box::pin(super::run(harness)).await);
}
