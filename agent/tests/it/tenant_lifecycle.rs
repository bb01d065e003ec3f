//! Tests a tenant's full lifecycle with real binaries: kube-apiserver on the store socket, simulated nodes, and kubectl
//! through the proxy. The agent restarts, processes are killed, and the tenant is finally removed without leftovers.

mod distance;
mod egress;
mod node_pools;
mod roles;

use crate::support::{Etcd, EtcdUplink, start_fake_gateway, tenant_pki};
use hanse_agent::proxy::egress::EgressConfig;
use hanse_agent::tools::{KubeTools, ToolSearch};
use hanse_agent::{Agent, AgentConfig, Deps, PortRange, ServerEntry, SimulationConfig, process};
use hanse_api::access::{GROUP_AUTHENTICATED, GROUP_TENANT_ADMINS, Principal};
use hanse_api::fleet::intent::{Intent, TenantIntent, TenantPki, TenantReport, TenantState};
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_telemetry::logging::Format;
use hanse_testkit::{AddressBlock, TIMEOUT, eventually};
use hanse_tunnel::AgentEvents;
use hanse_tunnel::assertion::Signer;
use hanse_tunnel::testing::TestPki;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};

const TENANT: &str = "tenant-one";

pub(crate) struct Fixture {
    dir: tempfile::TempDir,
    system: TestPki,
    pki: TenantPki,
    tools: Vec<KubeTools>,
    etcd: Etcd,
    block: Option<AddressBlock>,
    started: Instant,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::with_block(Some(AddressBlock::lease().unwrap())).await
    }

    /// Without a block, tenants listen on 127.0.0.1, which is the only loopback address of a local node.
    pub(crate) async fn with_block(block: Option<AddressBlock>) -> Self {
        let mut dir = tempfile::tempdir().unwrap();
        // Keeps the logs for inspection.
        dir.disable_cleanup(std::env::var_os("HANSE_TEST_KEEP").is_some());
        let tools = ToolSearch::from_env(None).find_all(&[]).unwrap();
        let etcd = Etcd::start(&hanse_testkit::tool("etcd"), dir.path()).await;
        let system = TestPki::new(SystemClock::new().wall()).unwrap();
        Self {
            dir,
            system,
            pki: tenant_pki(),
            tools,
            etcd,
            block,
            started: Instant::now(),
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("agent")
    }

    fn run_dir(&self) -> PathBuf {
        self.data_dir().join("tenants").join(TENANT).join("run")
    }

    fn log_step(&self, what: &str) {
        eprintln!("{:6.1} s  {what}", self.started.elapsed().as_secs_f64());
    }

    /// Starts an agent with its own supervisor, as a separate process would have.
    pub(crate) async fn agent(&self) -> (Arc<Agent>, Supervisor) {
        self.agent_with(|_config| {}).await
    }

    pub(crate) async fn agent_with(&self, configure: impl FnOnce(&mut AgentConfig)) -> (Arc<Agent>, Supervisor) {
        let (agent, supervisor) = self.agent_without_uplink(configure).await;
        agent.attach(Arc::new(EtcdUplink::new(&self.etcd).await));
        (agent, supervisor)
    }

    async fn agent_without_uplink(&self, configure: impl FnOnce(&mut AgentConfig)) -> (Arc<Agent>, Supervisor) {
        let mut config = AgentConfig {
            cluster: "eu".into(),
            data_dir: self.data_dir(),
            region: "eu".into(),
            ca_file: "unused".into(),
            enrolment_token_file: None,
            kube_tools: None,
            additional_kube_tools: Vec::new(),
            listen_address: self
                .block
                .as_ref()
                .map_or(std::net::Ipv4Addr::LOCALHOST, |block| block.ip(1, 1))
                .into(),
            ports: PortRange::default(),
            egress: EgressConfig::default(),
            kubernetes: None,
            helm: None,
            pod: None,
            replicas: None,
            metrics: None,
            simulation: SimulationConfig { exec_on_host: true },
            isolation: hanse_agent::IsolationConfig::default(),
            log_format: Format::Text,
            tenant_certificate_lifetime_seconds: 86_400,
            url: None,
            servers: vec![ServerEntry {
                name: "eu-1".into(),
                region: "eu".into(),
                address: "127.0.0.1:1".into(),
            }],
        };
        configure(&mut config);
        let supervisor = Supervisor::default();
        let deps = Deps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
            version: "test".into(),
        };
        let ca = self.system.ca().unwrap();
        let agent = Agent::start_offline(&config, &deps, self.tools.clone(), &ca)
            .await
            .unwrap();
        (agent, supervisor)
    }

    pub(crate) fn tenant_intent(&self, simulated_nodes: u32) -> TenantIntent {
        TenantIntent {
            tenant: TENANT.into(),
            project: "default".into(),
            name: "demo".into(),
            epoch: 1,
            simulated_nodes,
            simulated_gpus: 4,
            pki: Some(self.pki.clone()),
            ..TenantIntent::default()
        }
    }

    fn intent(&self, revision: i64, nodes: Option<u32>) -> bytes::Bytes {
        let tenants = nodes.map(|nodes| self.tenant_intent(nodes));
        let intent = Intent {
            cluster: "eu".into(),
            epoch: 1,
            revision,
            tenants: tenants.into_iter().collect(),
            ..Intent::default()
        };
        serde_json::to_vec(&intent).unwrap().into()
    }

    /// Returns the PIDs by process name.
    pub(crate) fn pids(&self) -> BTreeMap<String, i32> {
        let records = process::load_all(&self.run_dir()).unwrap();
        records
            .into_iter()
            .filter_map(|record| Some((record.name, record.pid?)))
            .collect()
    }

    pub(crate) async fn start_gateway(&self, agent: &Arc<Agent>) -> std::net::SocketAddr {
        let signer = Signer::new(&self.system.server("eu-1").unwrap()).unwrap();
        let agent: Arc<dyn AgentEvents> = agent.clone();
        start_fake_gateway(Arc::downgrade(&agent), signer, TENANT, ann()).await
    }

    async fn kubectl(&self, agent: &Arc<Agent>) -> Kubectl {
        let gateway = self.start_gateway(agent).await;
        let cache = self.dir.path().join("kube-cache");
        Kubectl {
            program: self.tools[0].apiserver.with_file_name("kubectl"),
            server: format!("http://{gateway}"),
            cache,
        }
    }
}

struct Kubectl {
    program: PathBuf,
    server: String,
    cache: PathBuf,
}

impl Kubectl {
    fn command(&self, args: &str) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(["--server", &self.server, "--kubeconfig", "/dev/null", "--cache-dir"])
            .arg(&self.cache);
        command.args(args.split(' ')).kill_on_drop(true);
        command
    }

    async fn run(&self, args: &str) -> Result<String, String> {
        let output = self.command(args).output().await.unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    /// Lists ConfigMaps until a request succeeds, and returns the status codes of the failed attempts.
    async fn statuses_until_ok(&self) -> Vec<String> {
        let address = self.server.trim_start_matches("http://");
        let mut statuses = BTreeSet::new();
        eventually("a request to succeed", async || {
            let path = "/api/v1/namespaces/default/configmaps";
            let response = fetch(address, path, |text| text.contains("\r\n\r\n")).await;
            let status = response.split(' ').nth(1).unwrap_or_default().to_owned();
            let ok = status == "200";
            if !ok {
                statuses.insert(status);
            }
            ok
        })
        .await
        .unwrap();
        statuses.into_iter().collect()
    }

    async fn ok(&self, args: &str) -> String {
        self.run(args)
            .await
            .unwrap_or_else(|error| panic!("kubectl {args}: {error}"))
    }
}

fn report(agent: &Agent) -> TenantReport {
    agent
        .status_cache()
        .all()
        .into_iter()
        .find(|report| report.tenant == TENANT)
        .unwrap_or_default()
}

async fn wait_ready(agent: &Agent, fixture: &Fixture) {
    let mut last = TenantReport::default();
    eventually("the tenant to be ready", async || {
        let now = report(agent);
        if now != last {
            fixture.log_step(&format!("{:?} {} {}", now.state, now.kubernetes_version, now.message));
            last = now;
        }
        last.state == TenantState::Ready && last.message.is_empty()
    })
    .await
    .unwrap();
}

fn ann() -> Principal {
    Principal {
        user: "ann".into(),
        groups: vec![GROUP_AUTHENTICATED.into(), GROUP_TENANT_ADMINS.into()],
        ..Principal::default()
    }
}

fn is_running(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_lifecycle_from_creation_to_removal() {
    let _second = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_env_filter("hanse_agent=info,hanse_tenant_nodes=info")
        .with_test_writer()
        .try_init()
        .is_ok();
    let fixture = Fixture::new().await;
    let (agent, supervisor) = fixture.agent().await;
    let guard = Cleanup(fixture.data_dir());
    agent.intent("eu-1", fixture.intent(1, Some(2)));
    let kubectl = fixture.kubectl(&agent).await;
    assert_eq!(
        kubectl.statuses_until_ok().await,
        ["503"],
        "users must get 503, not an authorization error, until the tenant is ready"
    );
    fixture.log_step("requests are answered");
    wait_ready(&agent, &fixture).await;

    log_memory(&fixture);
    exercise_tenant(&fixture, &kubectl).await;
    log_memory(&fixture);

    kill_and_await_restart(&fixture, "kube-scheduler").await;
    let is_counted = async || report(&agent).restarts == 1;
    eventually("the restart to be counted", is_counted).await.unwrap();

    // As JSON, this role is larger than any response that the agent accepts.
    let oversized = serde_json::json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "oversized", "labels": {"hanse.dev/tenant-role": "true"}},
        "rules": [{"verbs": ["<".repeat(800_000)], "nonResourceURLs": ["/"]}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, oversized.to_string()).unwrap();
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    kubectl
        .ok(&format!("create --raw {roles} -f {}", file.path().display()))
        .await;

    // Restart the agent. The tenant's processes keep running and are adopted.
    let before = fixture.pids();
    supervisor.shut_down(Duration::from_secs(2)).await;
    drop((agent, kubectl));
    assert!(
        before.values().all(|pid| is_running(*pid)),
        "tenant processes must outlive the agent"
    );
    fixture.log_step("the agent restarts");
    let (agent, supervisor) = fixture.agent().await;
    wait_ready(&agent, &fixture).await;
    assert_eq!(fixture.pids(), before, "the processes must be adopted, not restarted");
    let kubectl = fixture.kubectl(&agent).await;
    eventually("writes to go on", async || {
        kubectl.run("create configmap after-restart").await.is_ok()
    })
    .await
    .unwrap();
    eventually("the oversized role to be pruned", async || {
        kubectl
            .ok("get clusterrole oversized --ignore-not-found")
            .await
            .is_empty()
    })
    .await
    .unwrap();
    fixture.log_step("adopted by a new agent");

    // Kill an adopted process.
    kill_and_await_restart(&fixture, "kwok").await;

    // Kill the API server. Its replacement admits users only once it can authorize them.
    kill_and_await_restart(&fixture, "kube-apiserver").await;
    let refused = kubectl.statuses_until_ok().await;
    assert!(refused.iter().all(|status| status == "503"), "{refused:?}");
    wait_ready(&agent, &fixture).await;

    // Reducing the node count restarts nothing.
    let before = fixture.pids();
    agent.intent("eu-1", fixture.intent(2, Some(1)));
    eventually("one node to be left", async || {
        kubectl.ok("get nodes -o name").await == "node/sim-1\n"
    })
    .await
    .unwrap();
    assert_eq!(fixture.pids(), before);

    // These checks share the control plane, because starting one is expensive.
    supervisor.shut_down(Duration::from_secs(2)).await;
    drop((agent, kubectl));
    let (agent, supervisor) = Box::pin(egress::reaches_only_its_own_nodes_and_the_allow_list(&fixture)).await;

    // Removing the tenant leaves nothing behind.
    let before = fixture.pids();
    agent.intent("eu-1", fixture.intent(3, None));
    eventually("the tenant to be gone", async || agent.status_cache().all().is_empty())
        .await
        .unwrap();
    assert!(!fixture.run_dir().exists());
    assert!(before.values().all(|pid| !is_running(*pid)));
    fixture.log_step("stopped and removed");
    supervisor.shut_down(Duration::from_secs(2)).await;
    drop(guard);
}

/// Kills a process and checks that only that process is restarted.
async fn kill_and_await_restart(fixture: &Fixture, name: &str) {
    let before = fixture.pids();
    kill(before[name]);
    let restarted = async || fixture.pids().get(name).is_some_and(|pid| *pid != before[name]);
    eventually("a killed process to be back", restarted).await.unwrap();
    let others = |pids: BTreeMap<String, i32>| pids.into_iter().filter(|(n, _)| n != name).collect::<Vec<_>>();
    assert_eq!(others(fixture.pids()), others(before));
    fixture.log_step(&format!("{name} was killed and is back"));
}

async fn exercise_tenant(fixture: &Fixture, kubectl: &Kubectl) {
    kubectl.ok("create deployment web --image=nginx --replicas=3").await;
    let rollout = format!("rollout status deployment/web --timeout={}s", TIMEOUT.as_secs());
    kubectl.ok(&rollout).await;
    fixture.log_step("3 pods run");
    let pods = kubectl.ok("get pods -o wide").await;
    assert_eq!(pods.matches("Running").count(), 3, "{pods}");
    let gpus = kubectl
        .ok("get node sim-1 -o jsonpath={.status.allocatable.nvidia\\.com/gpu}")
        .await;
    assert_eq!(gpus, "4");
    assert!(kubectl.ok("logs deploy/web").await.contains("simulated"));
    fixture.log_step("logs");
    assert_eq!(
        kubectl
            .ok("exec deploy/web -- echo hello from $HANSE_SIMULATED_POD")
            .await,
        "hello from $HANSE_SIMULATED_POD\n"
    );
    fixture.log_step("exec");
    let mut forward = kubectl
        .command("port-forward deploy/web :80")
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    // Keep stdout open, because kubectl exits if it cannot write.
    let mut output = BufReader::new(forward.stdout.take().unwrap()).lines();
    let line = output.next_line().await.unwrap().unwrap();
    let address = line
        .split_whitespace()
        .find(|word| word.starts_with("127.0.0.1:"))
        .unwrap()
        .to_owned();
    // kwok does not forward the end of the stream.
    let response = fetch(&address, "/", |text| text.contains("simulated")).await;
    assert!(response.contains("simulated"), "{response}");
    forward.kill().await.unwrap();
    fixture.log_step("port-forward");
    let mut watch = kubectl
        .command("get configmaps --watch-only -o name")
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    // The watch may start after the first ConfigMap is created.
    let create = async {
        for n in 0.. {
            kubectl.ok(&format!("create configmap seen-{n}")).await;
        }
    };
    let seen = tokio::select! {
        () = create => None,
        seen = tokio::time::timeout(TIMEOUT, lines.next_line()) => Some(seen),
    };
    assert!(seen.unwrap().unwrap().unwrap().unwrap().starts_with("configmap/"));
    watch.kill().await.unwrap();
    fixture.log_step("watch");
}

async fn fetch(address: &str, path: &str, is_complete: impl Fn(&str) -> bool) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut text = String::new();
    while !is_complete(&text) {
        let mut part = [0; 1024];
        let n = stream.read(&mut part).await.unwrap();
        assert!(n > 0, "the stream ended after {text:?}");
        text.push_str(&String::from_utf8_lossy(&part[..n]));
    }
    text
}

fn log_memory(fixture: &Fixture) {
    for (name, pid) in fixture.pids() {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let rss = status
            .lines()
            .find(|line| line.starts_with("VmRSS"))
            .unwrap_or_default();
        fixture.log_step(&format!("{name}: {rss}"));
    }
}

pub(crate) fn kill(pid: i32) {
    let pid = rustix::process::Pid::from_raw(pid).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}

/// Guard that kills the tenant's processes, even if the test fails.
pub(crate) struct Cleanup(pub(crate) PathBuf);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let dir: &Path = &self.0;
        let clock = SystemClock::new();
        let stop = hanse_agent::stop_all(dir, Duration::ZERO, &clock as &dyn Clock);
        let stopped = futures::executor::block_on(stop);
        if !std::thread::panicking() {
            assert_eq!(stopped.unwrap_or(usize::MAX), 0, "processes were left behind");
        }
    }
}
