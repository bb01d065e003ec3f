//! An agent that uses the real tunnel and reports as often as `hanse agent` does, but starts no control plane. One
//! process can run thousands.

use crate::measure::requests::{API, create, post};
use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::{AgentReport, ApplyResult, Intent, TenantIntent, TenantReport, TenantState};
use hanse_api::nodes::intent::{NodesIntent, WATCH_PATH};
use hanse_api::nodes::report::{NodeReport, NodesReport, REPORT_PATH};
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::generate_key_pair;
use hanse_tunnel::{
    AgentEvents, Body, Credentials, Dialer, DialerConfig, EnrolmentToken, RequestHead, Servers, Settings, StoreHead,
    TunnelDeps, UpgradeOutcome, Uplink as _, empty_body, full_body,
};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::BodyExt as _;
use kube::Client;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// Port of a server's tunnel in a local installation.
pub(crate) const TUNNEL_PORT: u16 = 8445;
/// Number of agents that enrol at a time. A server rejects more than 16 from one address.
pub(crate) const ENROL_CONCURRENCY: usize = 8;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Number of failures of a tenant's calls for nodes after which one is printed. Some are normal in a failover.
const QUIET_FAILURES: u32 = 60;
/// The version that the agent claims to run.
const KUBERNETES_VERSION: &str = "1.36.3";

/// Raises this process's limit of open files. An agent has two sockets per server.
pub(crate) fn raise_file_limit() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("raise the limit of open files")
}

/// Creates the connected cluster `name` in `region`, and enrols its agent at the tunnel with `address`.
pub(crate) async fn enrol(client: &Client, address: &str, name: String, region: &str) -> Result<Credentials> {
    let cluster = json!({ "metadata": { "name": name }, "spec": { "region": region } });
    create(client, &format!("{API}/clusters"), cluster).await?;
    let issued = post(client, &format!("{API}/clusters/{name}/enrolmenttoken"), json!({})).await?;
    let token = EnrolmentToken::parse(issued["status"]["token"].as_str().context("no token was issued")?)?;
    let key = generate_key_pair()?.key;
    let clock = SystemClock::shared();
    let enrolled = hanse_tunnel::enrol(address, &token, &key, &Settings::default(), &clock).await?;
    Ok(Credentials::from_pem(&enrolled.cert_pem, &key, &enrolled.ca_pem)?)
}

/// An agent. Clones share its latest intent.
#[derive(Clone, Default)]
pub(crate) struct LightAgent {
    pub(crate) intent: watch::Sender<Intent>,
    /// Time for which it reports a new tenant as starting.
    pub(crate) start_time: Duration,
}

#[async_trait]
impl AgentEvents for LightAgent {
    async fn request(&self, _server: &str, _head: RequestHead, _body: Body) -> Response<Body> {
        Response::new(empty_body())
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(Response::new(empty_body()))
    }

    fn intent(&self, _server: &str, intent: Bytes) {
        let new: Intent = match serde_json::from_slice(&intent) {
            Ok(intent) => intent,
            Err(error) => return eprintln!("cannot decode an intent: {error}"),
        };
        self.intent.send_if_modified(|old| {
            let is_newer = new.regional.is_none() && (old.epoch, old.revision) < (new.epoch, new.revision);
            if is_newer {
                *old = new;
            }
            is_newer
        });
    }
}

impl LightAgent {
    /// Connects to `servers`, and reports for as long as the async runtime lives.
    pub(crate) fn start(self, servers: Servers, credentials: Credentials, settings: Settings) -> Result<Dialer> {
        let config = DialerConfig {
            servers,
            credentials,
            version: hanse_base::version().to_owned(),
            store: true,
            local: None,
            settings,
        };
        let deps = TunnelDeps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let dialer = Dialer::start(config, deps.clone(), Arc::new(self.clone()))?;
        tokio::spawn(self.send_reports(dialer.clone(), deps));
        Ok(dialer)
    }

    async fn send_reports(self, dialer: Dialer, deps: TunnelDeps) {
        // Real agents do not report in step.
        sleep(REPORT_INTERVAL.mul_f64(deps.rng.unit())).await;

        let mut intents = self.intent.subscribe();
        // For each tenant and host epoch, the time at which it is ready and the task for its nodes.
        let mut running = BTreeMap::<(String, u64), (Instant, JoinSet<()>)>::new();
        loop {
            let intent = intents.borrow_and_update().clone();
            dialer.set_idle(intent.is_idle());
            let now = Instant::now();

            let mut previous = std::mem::take(&mut running);
            let mut tenants = Vec::new();
            let mut next = now + REPORT_INTERVAL;
            for tenant in &intent.tenants {
                let key = (tenant.tenant.clone(), tenant.epoch);
                let (ready_at, mut task) = previous.remove(&key).unwrap_or((now + self.start_time, JoinSet::new()));
                if ready_at > now {
                    next = next.min(ready_at);
                } else if !tenant.role.runs_controllers() {
                    task = JoinSet::new();
                } else if tenant.private_nodes && task.is_empty() {
                    task.spawn(run_nodes(dialer.clone(), key.clone()));
                }
                tenants.push(tenant_report(tenant, ready_at <= now));
                running.insert(key, (ready_at, task));
            }
            drop(previous);

            let report = AgentReport {
                version: hanse_base::version().to_owned(),
                kubernetes_versions: vec![KUBERNETES_VERSION.to_owned()],
                default_kubernetes_version: KUBERNETES_VERSION.to_owned(),
                intent_epoch: intent.epoch,
                intent_revision: intent.revision,
                observed_at: deps.clock.wall(),
                tenants,
                ..AgentReport::default()
            };
            dialer.report(json!(report).to_string().into());

            sleep(MIN_REPORT_INTERVAL).await;
            tokio::select! {
                () = sleep_until(next) => {}
                _ = intents.changed() => {}
            }
        }
    }
}

fn tenant_report(tenant: &TenantIntent, is_ready: bool) -> TenantReport {
    let starting = TenantReport {
        tenant: tenant.tenant.clone(),
        epoch: tenant.epoch,
        role: tenant.role,
        drained: tenant.role == HostRole::Leaving,
        ..TenantReport::default()
    };
    if !is_ready {
        return starting;
    }
    TenantReport {
        state: TenantState::Ready,
        kubernetes_version: format!("v{KUBERNETES_VERSION}"),
        config_digest: tenant.config_digest(),
        keys: tenant.confirm_keys(),
        renewal: tenant.renewal(None),
        objects: (!tenant.objects_digest.is_empty()).then(|| ApplyResult {
            digest: tenant.objects_digest.clone(),
            ..ApplyResult::default()
        }),
        ..starting
    }
}

async fn run_nodes(dialer: Dialer, (tenant, epoch): (String, u64)) {
    for failures in 1..u32::MAX {
        let Err(error) = report_nodes(&dialer, &tenant, epoch).await;
        if failures == QUIET_FAILURES {
            eprintln!("cannot report the nodes of {tenant}: {error:#}");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reports each simulated node that a server asks for as ready.
async fn report_nodes(dialer: &Dialer, tenant: &str, epoch: u64) -> Result<Infallible> {
    let call = |path: &'static str, server: HeaderValue, body: Vec<u8>| async move {
        let mut head = StoreHead {
            tenant: tenant.to_owned(),
            epoch,
            path: path.to_owned(),
            headers: http::HeaderMap::new(),
            needs_leader: false,
        };
        head.headers.insert(StoreHead::SERVER_HEADER, server);
        let response = dialer.store_call(head, full_body(body)).await?;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        Ok(response)
    };

    let mut server = HeaderValue::from_static("");
    let mut kept = empty_body();
    let mut is_kept = false;

    let response = call(WATCH_PATH, server.clone(), Vec::new()).await?;
    let chunks = response.into_body().into_data_stream();
    let chunks = futures::TryStreamExt::map_err(chunks, std::io::Error::other);
    let mut lines = chunks.into_async_read().lines();

    loop {
        let line = tokio::select! {
            line = lines.try_next() => line?.context("the watch has ended")?,
            _ = kept.frame(), if is_kept => anyhow::bail!("the server has dropped the report"),
        };
        if line.trim().is_empty() {
            continue;
        }

        let intent: NodesIntent = serde_json::from_str(&line)?;
        let nodes = intent.nodes.into_iter().filter_map(|node| {
            Some(NodeReport {
                name: node.name,
                ready: true,
                taints: node.taints,
                allocatable: node.simulated?.allocatable,
                ..NodeReport::default()
            })
        });
        let report = NodesReport {
            intent_revision: intent.revision,
            nodes: nodes.collect(),
            ..NodesReport::default()
        };

        let response = call(REPORT_PATH, server.clone(), serde_json::to_vec(&report)?).await?;
        let (mut head, body) = response.into_parts();
        server = head.headers.remove(StoreHead::SERVER_HEADER).unwrap_or(server);
        kept = body;
        is_kept = head.status == StatusCode::ACCEPTED;
    }
}
