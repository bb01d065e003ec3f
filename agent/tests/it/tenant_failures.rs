//! Tests how the agent handles process and host failures, with shell scripts in place of the Kubernetes binaries.

use hanse_agent::tools::KubeTools;
use hanse_agent::{
    Agent, AgentConfig, AgentError, Deps, IsolationConfig, PortRange, SimulationConfig, process, stop_all,
};
use hanse_api::fleet::intent::{AgentReport, Intent, TenantIntent, TenantPki, TenantReport, TenantState};
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_telemetry::logging::Format;
use hanse_testkit::{AddressBlock, eventually};
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{AgentEvents, Body, StoreHead, TunnelError, Uplink};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Start of a script that stands in for kube-apiserver.
pub(crate) const SCRIPT_START: &str = "#!/bin/sh\n[ \"$1\" = --version ] && exec echo Kubernetes v1.34.3\n";
pub(crate) const SLEEP_SCRIPT: &str = "exec sleep 600";

#[derive(Default)]
struct Reports(Mutex<Vec<AgentReport>>);

#[async_trait::async_trait]
impl Uplink for Reports {
    async fn store_call(&self, _head: StoreHead, _body: Body) -> Result<http::Response<Body>, TunnelError> {
        Err(TunnelError::NotConnected {
            peer: "any server".into(),
        })
    }

    fn report(&self, report: bytes::Bytes) {
        self.0.lock().unwrap().push(serde_json::from_slice(&report).unwrap());
    }
}

pub(crate) struct Fixture {
    pub(crate) dir: tempfile::TempDir,
    system: TestPki,
    pki: TenantPki,
    block: AddressBlock,
    pub(crate) isolation: IsolationConfig,
}

pub(crate) struct RunningAgent {
    pub(crate) agent: Arc<Agent>,
    supervisor: Supervisor,
    reports: Arc<Reports>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let now = SystemClock::new().wall();
        let ca = Ca::generate("tenant", 1, now).unwrap();
        let spec = LeafSpec {
            common_name: "admin".into(),
            client: true,
            days: 1,
            ..LeafSpec::default()
        };
        let any = ca.issue(&spec, now).unwrap();
        let pki = TenantPki {
            ca: ca.key_pair(),
            admin: ca.issue(&spec, now).unwrap(),
            controller_manager: any.clone(),
            scheduler: any.clone(),
            kubelet_client: any.clone(),
            service_account: any,
            ..TenantPki::default()
        };
        Self {
            dir: tempfile::tempdir().unwrap(),
            system: TestPki::new(now).unwrap(),
            pki,
            block: AddressBlock::lease().unwrap(),
            isolation: IsolationConfig::default(),
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("agent")
    }

    fn config(&self) -> AgentConfig {
        AgentConfig {
            cluster: "eu".into(),
            data_dir: self.data_dir(),
            region: String::new(),
            ca_file: "unused".into(),
            enrolment_token_file: None,
            kube_tools: None,
            additional_kube_tools: Vec::new(),
            listen_address: self.block.ip(1, 1).into(),
            ports: PortRange::default(),
            egress: hanse_agent::proxy::egress::EgressConfig::default(),
            kubernetes: None,
            helm: None,
            pod: None,
            replicas: None,
            metrics: None,
            simulation: SimulationConfig::default(),
            isolation: self.isolation.clone(),
            log_format: Format::Text,
            tenant_certificate_lifetime_seconds: 86_400,
            url: None,
            servers: Vec::new(),
        }
    }

    /// Starts an agent with `script` as kube-apiserver. The other components never start, because the script never
    /// becomes ready.
    pub(crate) async fn try_agent(&self, script: &str) -> Result<RunningAgent, AgentError> {
        let program = self.dir.path().join("kube-apiserver");
        std::fs::write(&program, format!("{SCRIPT_START}{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let tools = KubeTools {
            apiserver: program.clone(),
            controller_manager: program.clone(),
            scheduler: program,
            kwok: None,
        };
        let supervisor = Supervisor::default();
        let deps = Deps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
            version: "v9".into(),
        };
        let ca = self.system.ca().unwrap();
        let agent = Agent::start_offline(&self.config(), &deps, vec![tools], &ca).await?;
        let reports = Arc::new(Reports::default());
        agent.attach(reports.clone());
        Ok(RunningAgent {
            agent,
            supervisor,
            reports,
        })
    }

    pub(crate) async fn agent(&self, script: &str) -> RunningAgent {
        self.try_agent(script).await.unwrap()
    }

    pub(crate) fn intent(&self, revision: i64, tenants: &[&str]) -> bytes::Bytes {
        let tenant = |name: &&str| TenantIntent {
            tenant: (*name).into(),
            epoch: 1,
            pki: Some(self.pki.clone()),
            ..TenantIntent::default()
        };
        let tenants = tenants.iter().map(tenant).collect();
        let intent = Intent {
            cluster: "eu".into(),
            epoch: 1,
            revision,
            tenants,
            ..Intent::default()
        };
        serde_json::to_vec(&intent).unwrap().into()
    }

    fn records(&self, tenant: &str) -> Vec<process::ProcessRecord> {
        process::load_all(&self.data_dir().join("tenants").join(tenant).join("run")).unwrap()
    }

    pub(crate) fn pid(&self, tenant: &str) -> Option<i32> {
        self.records(tenant)
            .into_iter()
            .find(|record| record.is_alive().unwrap())?
            .pid
    }

    /// Waits for a PID other than `before`. The PID is read only once, because a record changes while its process
    /// starts.
    pub(crate) async fn wait_for_pid(&self, tenant: &str, before: Option<i32>) -> i32 {
        let started = async || self.pid(tenant).filter(|pid| Some(*pid) != before);
        eventually("a new process", started).await.unwrap()
    }

    fn allocated_ports(&self) -> BTreeMap<String, u16> {
        serde_json::from_slice(&std::fs::read(self.data_dir().join("ports.json")).unwrap()).unwrap()
    }

    pub(crate) async fn shut_down(self) {
        stop_all(&self.data_dir(), Duration::ZERO, &SystemClock::new())
            .await
            .unwrap();
    }
}

impl RunningAgent {
    pub(crate) fn report_for(&self, tenant: &str) -> TenantReport {
        self.agent
            .status_cache()
            .all()
            .into_iter()
            .find(|report| report.tenant == tenant)
            .unwrap_or_default()
    }

    pub(crate) async fn shut_down(self) {
        self.supervisor.shut_down(Duration::from_secs(2)).await;
    }
}

#[tokio::test]
async fn killed_process_is_restarted_after_a_backoff() {
    let fixture = Fixture::new();
    let running = fixture.agent(SLEEP_SCRIPT).await;
    running.agent.intent("eu-1", fixture.intent(1, &["a"]));
    let mut last = fixture.wait_for_pid("a", None).await;
    assert_eq!(running.report_for("a").state, TenantState::Starting);
    for n in 1..=3 {
        let pid = rustix::process::Pid::from_raw(last).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
        eventually("it to be counted", async || running.report_for("a").restarts == n)
            .await
            .unwrap();
        last = fixture.wait_for_pid("a", Some(last)).await;
    }
    assert!(
        running.report_for("a").message.contains("killed by signal 9"),
        "{:?}",
        running.report_for("a")
    );
    running.shut_down().await;
    fixture.shut_down().await;
}

#[tokio::test]
async fn crash_looping_api_server_fails_with_its_last_log_line() {
    let fixture = Fixture::new();
    let running = fixture.agent("echo 'Error: bad flag'; exit 3").await;
    running.agent.intent("eu-1", fixture.intent(1, &["a"]));
    eventually("it to count as failed", async || {
        running.report_for("a").state == TenantState::Failed
    })
    .await
    .unwrap();
    let message = running.report_for("a").message;
    assert!(
        message.contains("kube-apiserver exited with code 3") && message.contains("Error: bad flag"),
        "{message}"
    );
    // A failed tenant can still be removed.
    running.agent.intent("eu-1", fixture.intent(2, &[]));
    eventually("it to be gone", async || running.agent.status_cache().all().is_empty())
        .await
        .unwrap();
    assert!(!fixture.data_dir().join("tenants/a").exists());
    running.shut_down().await;
    fixture.shut_down().await;
}

#[tokio::test]
async fn port_taken_by_another_process_is_replaced() {
    let fixture = Fixture::new();
    let running = fixture.agent(SLEEP_SCRIPT).await;
    running.agent.intent("eu-1", fixture.intent(1, &["a"]));
    eventually("it to run", async || fixture.pid("a").is_some())
        .await
        .unwrap();
    running.shut_down().await;
    stop_all(&fixture.data_dir(), Duration::ZERO, &SystemClock::new())
        .await
        .unwrap();
    let before = fixture.allocated_ports()["a/kube-apiserver"];
    let taken = std::net::TcpListener::bind((fixture.block.ip(1, 1), before)).unwrap();
    let running = fixture.agent(SLEEP_SCRIPT).await;
    eventually("it to run", async || fixture.pid("a").is_some())
        .await
        .unwrap();
    let after = fixture.allocated_ports()["a/kube-apiserver"];
    assert_ne!(before, after);
    assert_eq!(fixture.records("a")[0].ports, [after]);
    drop(taken);
    running.shut_down().await;
    fixture.shut_down().await;
}

#[tokio::test]
async fn restarted_agent_adopts_processes_and_resumes_from_the_stored_intent() {
    let fixture = Fixture::new();
    let running = fixture.agent(SLEEP_SCRIPT).await;
    running.agent.intent("eu-1", fixture.intent(5, &["a", "b"]));
    eventually("both to run", async || {
        fixture.pid("a").is_some() && fixture.pid("b").is_some()
    })
    .await
    .unwrap();
    // A second agent on the same directory would start everything twice.
    let second = fixture.try_agent(SLEEP_SCRIPT).await.err().unwrap();
    assert!(
        hanse_base::supervisor::error_chain(&second).contains("another agent is using"),
        "{second}"
    );
    let pids = (fixture.pid("a"), fixture.pid("b"));
    running.shut_down().await;
    let running = fixture.agent(SLEEP_SCRIPT).await;
    eventually("both to be reported", async || {
        running.agent.status_cache().all().len() == 2
    })
    .await
    .unwrap();
    assert_eq!((fixture.pid("a"), fixture.pid("b")), pids);
    // A stale intent is ignored, regardless of its sender, and the newest one is applied.
    running.agent.intent("eu-1", fixture.intent(4, &[]));
    running.agent.intent("us-1", fixture.intent(6, &["a"]));
    eventually("b to be gone", async || !fixture.data_dir().join("tenants/b").exists())
        .await
        .unwrap();
    assert_eq!(fixture.pid("a"), pids.0);
    eventually("the report to say which intent", async || {
        let reports = running.reports.0.lock().unwrap();
        let last = reports.last();
        last.is_some_and(|report| report.intent_revision == 6 && report.tenants.len() == 1 && report.version == "v9")
    })
    .await
    .unwrap();
    running.shut_down().await;
    fixture.shut_down().await;
}

#[tokio::test]
async fn invalid_tenants_are_reported_and_do_not_affect_others() {
    let fixture = Fixture::new();
    let running = fixture.agent(SLEEP_SCRIPT).await;
    let mut intent: Intent =
        serde_json::from_slice(&fixture.intent(1, &["a", "../b", "nokeys", "sim", "old"])).unwrap();
    intent.tenants[2].pki = None;
    intent.tenants[3].simulated_nodes = 1;
    intent.tenants[4].kubernetes_version = "1.30".into();
    running
        .agent
        .intent("eu-1", serde_json::to_vec(&intent).unwrap().into());
    eventually("a to run", async || fixture.pid("a").is_some())
        .await
        .unwrap();
    for (tenant, expected) in [
        ("../b", "not a valid tenant ID"),
        ("nokeys", "cannot unseal the keys"),
        ("sim", "kwok"),
        ("old", "available versions: 1.34.3"),
    ] {
        eventually(expected, async || {
            running.report_for(tenant).state == TenantState::Failed
        })
        .await
        .unwrap();
        assert!(
            running.report_for(tenant).message.contains(expected),
            "{:?}",
            running.report_for(tenant)
        );
    }
    running.agent.intent("eu-1", fixture.intent(2, &["a"]));
    eventually("only a to be reported", async || {
        running.agent.status_cache().all().len() == 1
    })
    .await
    .unwrap();
    running.shut_down().await;
    fixture.shut_down().await;
}

#[tokio::test]
async fn keys_are_private_on_disk() {
    let mut fixture = Fixture::new();
    fixture.isolation.separate_users = false;
    let running = fixture.agent(SLEEP_SCRIPT).await;
    running.agent.intent("eu-1", fixture.intent(1, &["a"]));
    eventually("it to run", async || fixture.pid("a").is_some())
        .await
        .unwrap();
    let mut pending = vec![fixture.data_dir()];
    let mut files = 0;
    while let Some(path) = pending.pop() {
        let metadata = std::fs::symlink_metadata(&path).unwrap();
        let mode = metadata.permissions().mode() & 0o777;
        if metadata.is_dir() {
            assert_eq!(mode, 0o700, "{}", path.display());
            pending.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.file_name().is_some_and(|name| name != "agent.lock") {
            assert_eq!(mode, 0o600, "{}", path.display());
            files += 1;
        }
    }
    assert!(files > 20);
    running.shut_down().await;
    fixture.shut_down().await;
}
