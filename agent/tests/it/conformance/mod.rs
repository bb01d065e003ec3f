//! The conformance suite of `TenantRuntime`. It drives an agent only through intents, reports and proxied requests,
//! with real kube-apiservers. Each runtime implements [`Harness`] and has one test that calls [`run`].
//!
//! The rules are checked on one tenant in sequence, because each start of an API server takes seconds.

mod e2e_vcluster;
mod process;

use hanse_agent::Agent;
use hanse_api::fleet::intent::{Intent, PreviousConfig, TenantIntent, TenantReport, TenantState, UpgradeStage};
use hanse_base::supervisor::Supervisor;
use hanse_testkit::{eventually, eventually_within};
use hanse_tunnel::AgentEvents;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Timeout of one step, which may install a chart on a real cluster.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval at which slow requests start while an upgrade is waiting for the new API server.
const SLOW_REQUEST_INTERVAL: Duration = Duration::from_secs(4);
const OLD_VERSION: &str = "1.33";
const NEW_VERSION: &str = "1.34";

/// What the suite needs to know about a runtime. The agent must offer both versions, and the new one by default.
trait Harness {
    /// Number of [`Self::instances`] of a running tenant. If it is one, all components start and fail together.
    const INSTANCES: usize;

    /// Returns `intent` with its version and settings in the form in which the servers send them to this runtime.
    fn translate(&self, intent: TenantIntent) -> TenantIntent {
        intent
    }
    /// Returns the intent of a tenant without nodes.
    fn tenant(&self) -> TenantIntent;
    /// Starts an agent on the same host and store as its predecessors.
    async fn start_agent(&self) -> (Arc<Agent>, Supervisor);
    /// Returns the address at which `agent` proxies plain HTTP requests of an administrator to the tenant.
    async fn gateway(&self, agent: &Arc<Agent>) -> SocketAddr;
    /// Returns the running parts of the tenant, each with an identity that changes when it restarts.
    fn instances(&self) -> BTreeMap<String, String>;
    /// Kills the tenant's only API server.
    fn crash_api_server(&self);
    /// Returns everything that the tenant has left on the host.
    fn leftovers(&self) -> Vec<String>;
}

struct Suite<'a, H> {
    harness: &'a H,
    agent: Arc<Agent>,
    supervisor: Supervisor,
    client: Client,
    desired: TenantIntent,
    revision: i64,
    started: Instant,
}

async fn connect(harness: &impl Harness, agent: &Arc<Agent>) -> Client {
    let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();
    let mut config = kube::Config::new(format!("http://{}", harness.gateway(agent).await).parse().unwrap());
    config.default_retry = false;
    Client::try_from(config).unwrap()
}

async fn create_config_map(client: &Client, name: String) -> Result<(), kube::Error> {
    let config_map = ConfigMap {
        metadata: ObjectMeta {
            name: Some(name),
            ..ObjectMeta::default()
        },
        ..ConfigMap::default()
    };
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), "default");
    api.create(&PostParams::default(), &config_map).await.map(|_| ())
}

/// A write of which only the first byte of the body has been sent.
struct SlowRequest(TcpStream);

impl SlowRequest {
    const BODY: &str = r#"{"metadata":{"generateName":"slow-"}}"#;

    async fn start(gateway: SocketAddr) -> Self {
        let start = format!(
            "POST /api/v1/namespaces/default/configmaps HTTP/1.1\r\nHost: tenant\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{{",
            Self::BODY.len()
        );
        let mut stream = TcpStream::connect(gateway).await.unwrap();
        stream.write_all(start.as_bytes()).await.unwrap();
        Self(stream)
    }

    async fn complete(mut self) {
        self.0.write_all(&Self::BODY.as_bytes()[1..]).await.unwrap();
        let mut response = String::new();
        self.0.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    }
}

impl<'a, H: Harness> Suite<'a, H> {
    async fn start(harness: &'a H) -> Self {
        let (agent, supervisor) = harness.start_agent().await;
        Self {
            client: connect(harness, &agent).await,
            harness,
            agent,
            supervisor,
            desired: harness.tenant(),
            revision: 0,
            started: Instant::now(),
        }
    }

    /// Returns the digest of the desired configuration.
    fn digest(&self) -> String {
        self.harness.translate(self.desired.clone()).config_digest()
    }

    async fn remove(&mut self) {
        self.send(Vec::new());
        self.wait("the removal", |report| report.is_none()).await;
        assert_eq!(self.harness.leftovers(), [""; 0]);
    }

    fn send(&mut self, tenants: Vec<TenantIntent>) {
        self.revision += 1;
        let intent = Intent {
            cluster: "eu".into(),
            epoch: 1,
            revision: self.revision,
            tenants: tenants
                .into_iter()
                .map(|tenant| self.harness.translate(tenant))
                .collect(),
            ..Intent::default()
        };
        self.agent.intent("eu-1", serde_json::to_vec(&intent).unwrap().into());
    }

    fn request(&mut self, change: impl FnOnce(&mut TenantIntent)) {
        change(&mut self.desired);
        self.send(vec![self.desired.clone()]);
    }

    async fn wait(&self, what: &str, condition: impl Fn(Option<&TenantReport>) -> bool) -> TenantReport {
        let mut last = None;
        let check = async || {
            let report = self.agent.status_cache().all().pop();
            if report != last {
                eprintln!("{:6.2} s  {what}: {report:?}", self.started.elapsed().as_secs_f64());
            }
            last = report;
            condition(last.as_ref())
        };
        eventually_within(what, STEP_TIMEOUT, check).await.unwrap();
        last.unwrap_or_default()
    }

    /// Waits until exactly one control plane runs, with the configuration `digest`.
    async fn wait_serving(&self, what: &str, digest: &str) -> TenantReport {
        let is_serving = |report: &TenantReport| {
            report.state == TenantState::Ready && report.config_digest == digest && report.upgrade.is_none()
        };
        self.wait(what, |report| {
            report.is_some_and(is_serving) && self.harness.instances().len() == H::INSTANCES
        })
        .await
    }

    async fn wait_failed(&self, what: &str) -> TenantReport {
        let digest = self.digest();
        let has_failed = |report: &TenantReport| report.failed_config.as_ref().is_some_and(|f| f.digest == digest);
        self.wait(what, |report| report.is_some_and(has_failed)).await
    }

    async fn wait_reported(&self, state: TenantState, cause: &str, remedy: &str) {
        let is_reported = |report: &TenantReport| report.state == state && report.message.contains(cause);
        let message = self.wait(cause, |report| report.is_some_and(is_reported)).await.message;
        assert!(message.contains(remedy) && message.len() <= 256, "{message}");
    }

    async fn restart_agent(self) -> Self {
        let Self {
            harness,
            agent,
            supervisor,
            desired,
            revision,
            started,
            ..
        } = self;
        supervisor.shut_down(Duration::from_secs(2)).await;
        drop(agent);
        let (agent, supervisor) = harness.start_agent().await;
        Self {
            client: connect(harness, &agent).await,
            harness,
            agent,
            supervisor,
            desired,
            revision,
            started,
        }
    }

    /// Writes continuously until the returned future is awaited, which fails the test if any write has failed.
    fn write_continuously(&self) -> impl Future<Output = ()> + use<H> {
        let client = self.client.clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let series = self.started.elapsed().as_micros();
        let writer = tokio::spawn(async move {
            let mut count = 0;
            while !stopped.is_cancelled() {
                count += 1;
                create_config_map(&client, format!("load-{series}-{count}"))
                    .await
                    .unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        async move {
            stop.cancel();
            writer.await.expect("a request failed");
        }
    }

    async fn assert_version_and_data(&self, version: &str) {
        let actual = self.client.apiserver_version().await.unwrap().git_version;
        assert!(actual.starts_with(&format!("v{version}.")), "{actual}");
        let config_maps: Api<ConfigMap> = Api::namespaced(self.client.clone(), "default");
        config_maps.get("data").await.unwrap();
    }

    async fn starts_the_requested_version(&mut self) {
        self.request(|tenant| tenant.kubernetes_version = OLD_VERSION.into());
        self.wait_serving("the start", &self.digest()).await;
        create_config_map(&self.client, "data".into()).await.unwrap();
        self.assert_version_and_data(OLD_VERSION).await;
    }

    async fn equivalent_intent_and_new_agent_restart_nothing(mut self) -> Self {
        // A controller manager that is still starting exits if the store goes away with the agent. It creates this
        // object once all its controllers have started.
        let config_maps: Api<ConfigMap> = Api::namespaced(self.client.clone(), "default");
        let started = async || config_maps.get("kube-root-ca.crt").await;
        eventually("the controller manager", started).await.unwrap();
        let before = self.harness.instances();
        self.request(|_| {});
        // Without a requested version, the tenant keeps its own, although the default is newer.
        self.request(|tenant| tenant.kubernetes_version.clear());
        self.wait_serving("an equivalent intent", &self.digest()).await;
        let suite = self.restart_agent().await;
        suite.wait_serving("adoption", &suite.digest()).await;
        assert_eq!(suite.harness.instances(), before);
        suite.assert_version_and_data(OLD_VERSION).await;
        suite
    }

    async fn failed_configuration_never_serves(mut self) -> Self {
        let before = self.harness.instances();
        let working = self.digest();
        let writes = self.write_continuously();
        self.request(|tenant| {
            tenant.kubernetes_version = NEW_VERSION.into();
            tenant.control_plane.api_server_args = vec!["--no-such-flag=true".into()];
        });
        let error = self.wait_failed("the rollback").await.failed_config.unwrap().error;
        assert!(error.contains("no-such-flag"), "{error}");
        self.wait_serving("the old configuration", &working).await;
        writes.await;
        assert_eq!(self.harness.instances(), before);
        // Neither a new agent nor a crash brings the failed configuration into service.
        self.harness.crash_api_server();
        self.wait("the crash", |report| report.is_some_and(|report| report.restarts > 0))
            .await;
        let suite = self.restart_agent().await;
        let report = suite.wait_serving("the restart", &working).await;
        assert_eq!(report.failed_config.unwrap().error, error);
        suite.assert_version_and_data(OLD_VERSION).await;
        suite
    }

    async fn removal_during_an_upgrade_leaves_nothing(mut self) -> Self {
        self.request(|tenant| tenant.control_plane.api_server_args = vec!["--event-ttl=2h".into()]);
        let is_starting = |report: &TenantReport| report.upgrade == Some(UpgradeStage::Starting);
        self.wait("the upgrade", |report| report.is_some_and(is_starting)).await;
        let mut suite = self.restart_agent().await;
        suite.wait("its return", |report| report.is_some_and(is_starting)).await;
        suite.remove().await;
        suite
    }

    async fn returns_as_it_last_ran_and_upgrades_without_a_failed_request(&mut self) {
        self.request(|tenant| {
            tenant.previous = Some(PreviousConfig {
                kubernetes_version: OLD_VERSION.into(),
                ..PreviousConfig::default()
            });
        });
        let is_ready = |report: &TenantReport| report.state == TenantState::Ready;
        self.wait("the return", |report| report.is_some_and(is_ready)).await;
        self.assert_version_and_data(OLD_VERSION).await;
        let writes = self.write_continuously();
        if H::INSTANCES == 1 {
            // A pod may need longer to start than the minute after which the API server ends a request.
            let has_started = |report: &TenantReport| report.upgrade == Some(UpgradeStage::Verifying);
            self.wait("the new pod", |report| report.is_some_and(has_started)).await;
        }
        self.slow_request_spans_the_switch().await;
        let report = self.wait_serving("the upgrade", &self.digest()).await;
        writes.await;
        assert_eq!((report.epoch, report.failed_config), (self.desired.epoch, None));
        self.assert_version_and_data(NEW_VERSION).await;
    }

    /// Starts a request before the traffic switches, and completes it once the new API server has served another.
    ///
    /// kube-apiserver gives a write 34 seconds, and the new one may need longer to start on a busy machine. So the
    /// requests overlap, and each is completed when it has two successors.
    async fn slow_request_spans_the_switch(&self) {
        let gateway = self.harness.gateway(&self.agent).await;
        let is_draining = |report: &TenantReport| report.upgrade == Some(UpgradeStage::Draining);
        let mut switch = pin!(self.wait("the switch", |report| report.is_some_and(is_draining)));
        let mut requests = VecDeque::new();
        loop {
            requests.push_back(SlowRequest::start(gateway).await);
            if timeout(SLOW_REQUEST_INTERVAL, &mut switch).await.is_ok() {
                break;
            }
            if requests.len() > 2 {
                requests.pop_front().unwrap().complete().await;
            }
        }
        self.assert_version_and_data(NEW_VERSION).await;
        for request in requests {
            request.complete().await;
        }
    }

    async fn crashing_component_is_rolled_back(&mut self) {
        let writes = self.write_continuously();
        let working = self.digest();
        self.request(|tenant| tenant.control_plane.controller_manager_args = vec!["--no-such-flag=true".into()]);
        let error = self.wait_failed("the rollback").await.failed_config.unwrap().error;
        assert!(error.contains("no-such-flag"), "{error}");
        self.wait_serving("the old configuration", &working).await;
        writes.await;
    }

    async fn failed_trial_restarts_nothing(&mut self) {
        let before = self.harness.instances();
        self.request(|tenant| {
            tenant.control_plane.controller_manager_args.clear();
            tenant.control_plane.scheduler_args = vec!["--feature-gates=NoSuchGate=true".into()];
        });
        let error = self.wait_failed("the trial").await.failed_config.unwrap().error;
        assert!(
            error.contains("kube-scheduler") && error.contains("NoSuchGate"),
            "{error}"
        );
        assert_eq!(self.harness.instances(), before);
    }
}

/// Runs the suite.
async fn run<H: Harness>(harness: &H) {
    let mut suite = Suite::start(harness).await;
    suite.starts_the_requested_version().await;
    let suite = suite.equivalent_intent_and_new_agent_restart_nothing().await;
    let suite = suite.failed_configuration_never_serves().await;
    let mut suite = suite.removal_during_an_upgrade_leaves_nothing().await;
    suite
        .returns_as_it_last_ran_and_upgrades_without_a_failed_request()
        .await;
    suite.crashing_component_is_rolled_back().await;
    if H::INSTANCES > 1 {
        suite.failed_trial_restarts_nothing().await;
    }
    suite.remove().await;
    suite.supervisor.shut_down(Duration::from_secs(2)).await;
}
