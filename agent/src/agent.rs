//! Agent startup: wires the components together and spawns the background tasks.

use crate::adoption::Planner;
use crate::config::AgentConfig;
use crate::connected_cluster::backend_names::BackendNames;
use crate::error::AgentError;
use crate::executor::{AppliedIntent, Executor, IntentInbox};
use crate::external::ExternalTenants;
use crate::helm::{Helm, find_program};
use crate::identity::re_enrolment::ReEnrolment;
use crate::identity::server_list::KnownServers;
use crate::intent_store::IntentStore;
use crate::isolation::{self, Isolation};
use crate::metrics::{self, RequestMetrics, StoreCallMetrics, StoreServiceMetrics};
use crate::paths::Layout;
use crate::process::ports::PortAllocator;
use crate::process::{self, MAX_LOG_BYTES, MAX_ROTATED_LOGS, ProcessError};
use crate::proxy::api_proxy::{ApiProxy, Targets, status_response};
use crate::proxy::{cluster_api, egress, node_relay};
use crate::replica::election::Election;
use crate::replica::leadership::{DataPaths, Leadership};
use crate::replica::lifecycle::{self, Replica};
use crate::replica::records::{Records, StateFiles};
use crate::replica::self_upgrade::SelfUpgrade;
use crate::runtimes::TenantRuntime;
use crate::runtimes::combined::CombinedRuntime;
use crate::runtimes::disabled::DisabledRuntime;
use crate::runtimes::process::{ProcessRuntime, Releases};
use crate::runtimes::vcluster::HelmRuntime;
use crate::tenant::render::{CLUSTER_NETWORKS, HostInfo};
use crate::tenant::{Host, StatusCache};
use crate::tools::{KubeTools, ToolSearch};
use crate::{files, identity};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::fleet::intent::{AgentReport, Runtime};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_base::clock::{Clock, SharedClock};
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_os::process::rotate;
use hanse_os::systemd;
use hanse_telemetry::metrics::{Registry, export_process, register_callback};
use hanse_telemetry::metrics_endpoint;
use hanse_tunnel::assertion::Verifier;
use hanse_tunnel::hub::TunnelDeps;
use hanse_tunnel::{
    AgentEvents, Body, Credentials, DialError, DialHead, Dialer, DialerConfig, RequestHead, Settings, StoreHead,
    Target, TunnelError, TunnelIo, UpgradeOutcome, Uplink, Upstream, full_body, refuse,
};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Resource, getrlimit, setrlimit};
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Interval between reports when nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between two reports.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between log rotation checks.
const LOG_ROTATION_INTERVAL: Duration = Duration::from_secs(30);

/// The line that `systemctl status` shows while the agent is connected to a server. The installer waits for it.
pub const CONNECTED_STATUS: &str = "Connected";

/// Dependencies that the process injects into the agent.
#[derive(Clone)]
pub struct Deps {
    /// Time source.
    pub clock: SharedClock,
    /// Random number generator.
    pub rng: SharedRng,
    /// Supervisor of the agent's tasks.
    pub supervisor: Supervisor,
    /// Version of the binary, included in reports.
    pub version: String,
}

impl std::fmt::Debug for Deps {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Deps")
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

/// Uplink that is set after construction. It breaks a dependency cycle: the tunnel needs an event handler, and tenants
/// need the tunnel.
struct DeferredUplink {
    inner: OnceLock<Arc<dyn Uplink>>,
    calls: StoreCallMetrics,
}

#[async_trait]
impl Uplink for DeferredUplink {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        let result = match self.inner.get() {
            Some(uplink) => uplink.store_call(head, body).await,
            None => Err(TunnelError::NotConnected {
                peer: "any server".into(),
            }),
        };
        match &result {
            Ok(_) => self.calls.answered.inc(),
            Err(_) => self.calls.failed.inc(),
        }
        result
    }

    fn report(&self, report: Bytes) {
        if let Some(uplink) = self.inner.get() {
            uplink.report(report);
        }
    }

    fn report_to_registries(&self, by_group: BTreeMap<u32, Bytes>) {
        if let Some(uplink) = self.inner.get() {
            uplink.report_to_registries(by_group);
        }
    }

    async fn dial(&self, head: DialHead) -> Result<TunnelIo, DialError> {
        match self.inner.get() {
            Some(uplink) => uplink.dial(head).await,
            None => Err(DialError::Unavailable("no server is connected".to_owned())),
        }
    }
}

/// The agent's components, without the tunnel. It handles tunnel events and sends requests through an attached
/// [`Uplink`].
pub struct Agent {
    proxy: ApiProxy,
    inbox: Arc<IntentInbox>,
    host: Arc<Host>,
    runtime: Arc<dyn TenantRuntime>,
    external: ExternalTenants,
    uplink: Arc<DeferredUplink>,
    servers: Arc<KnownServers>,
    state: StateFiles,
    applied: AppliedIntent,
    metrics_registry: Registry,
    adoptions: Planner,
    requests: RequestMetrics,
    // Held for the lifetime of the agent.
    _lock: File,
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Agent")
            .field("host", &self.host)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl AgentEvents for Agent {
    async fn request(&self, _server: &str, head: RequestHead, body: Body) -> http::Response<Body> {
        let target = metrics::target_label(&head.target);
        let started = self.host.clock.mono();

        let response = if let Target::Logs { id } = &head.target {
            let read = match self.proxy.authenticate(&head) {
                Ok(_reader) => self.runtime.logs(id, &head).await,
                Err(status) => Err(status),
            };
            read.unwrap_or_else(|status| status_response(&status))
        } else if let Target::AdoptionPlan { namespace } = &head.target {
            let planned = match self.proxy.authenticate(&head) {
                Ok(_server) => self.adoptions.plan(&self.host, namespace).await,
                Err(status) => Err(status),
            };
            match planned {
                Ok(plan) => http::Response::new(full_body(serde_json::json!(plan).to_string())),
                Err(status) => status_response(&status),
            }
        } else if head.target == Target::GpuSamples {
            match self.proxy.authenticate(&head) {
                Ok(_) => http::Response::new(full_body(serde_json::json!(self.host.gpu_samples.all()).to_string())),
                Err(status) => status_response(&status),
            }
        } else {
            if let Target::Tenant { id } | Target::TenantWithToken { id } = &head.target {
                self.host.await_tenant(id).await;
            }
            self.proxy.request(head, body).await
        };

        let elapsed = self.host.clock.mono().saturating_sub(started);
        self.requests.record(target, response.status(), elapsed);
        response
    }

    async fn upgrade(&self, _server: &str, head: RequestHead) -> UpgradeOutcome {
        let target = metrics::target_label(&head.target);
        let started = self.host.clock.mono();

        if let Target::Tenant { id } | Target::TenantWithToken { id } = &head.target {
            self.host.await_tenant(id).await;
        }
        let outcome = self.proxy.upgrade(head).await;
        let status = match &outcome {
            UpgradeOutcome::Switched { response, .. } => response.status(),
            UpgradeOutcome::NotSwitched(response) => response.status(),
        };

        let elapsed = self.host.clock.mono().saturating_sub(started);
        self.requests.record(target, status, elapsed);
        outcome
    }

    fn intent(&self, server: &str, intent: Bytes) {
        self.inbox.put(server, intent);
    }

    fn members(&self, server: &str, members: Bytes) {
        self.servers.update(server, &members);
    }

    async fn dial(&self, head: DialHead) -> Result<Upstream, DialError> {
        self.host.await_tenant(&head.tenant).await;
        node_relay::dial_api_server(&self.host.targets, &head.tenant, &*self.host.clock).await
    }
}

/// The tunnel's reference to the agent. It is weak because the agent owns the tunnel, so dropping the agent drops both.
struct WeakEventHandler(Weak<Agent>);

impl WeakEventHandler {
    fn shutdown_error() -> TunnelError {
        TunnelError::Draining {
            peer: "the agent".into(),
        }
    }
}

#[async_trait]
impl AgentEvents for WeakEventHandler {
    async fn request(&self, server: &str, head: RequestHead, body: Body) -> http::Response<Body> {
        match self.0.upgrade() {
            Some(agent) => agent.request(server, head, body).await,
            None => refuse(Self::shutdown_error()),
        }
    }

    async fn upgrade(&self, server: &str, head: RequestHead) -> UpgradeOutcome {
        match self.0.upgrade() {
            Some(agent) => AgentEvents::upgrade(&*agent, server, head).await,
            None => UpgradeOutcome::NotSwitched(refuse(Self::shutdown_error())),
        }
    }

    fn intent(&self, server: &str, intent: Bytes) {
        if let Some(agent) = self.0.upgrade() {
            agent.intent(server, intent);
        }
    }

    fn members(&self, server: &str, members: Bytes) {
        if let Some(agent) = self.0.upgrade() {
            agent.members(server, members);
        }
    }

    async fn dial(&self, head: DialHead) -> Result<Upstream, DialError> {
        match self.0.upgrade() {
            Some(agent) => agent.dial(head).await,
            None => Err(Self::shutdown_error().into()),
        }
    }
}

impl Agent {
    /// Runs an agent until shutdown is requested. Tenant processes are left running.
    ///
    /// # Errors
    ///
    /// Returns an error if configured binaries are missing, the data directory is unusable or locked, enrolment
    /// fails, or the tunnel cannot be started.
    pub async fn run(config: AgentConfig, deps: Deps) -> Result<(), AgentError> {
        Self::run_until(config, deps, std::future::pending()).await
    }

    /// Is like [`Self::run`], but also returns after `stop` has completed and a replica has drained.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::run`].
    pub async fn run_until(config: AgentConfig, deps: Deps, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
        let mut stop = Box::pin(stop);
        let shutdown = deps.supervisor.shutdown_token();
        let (agent, dialer) = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            started = Box::pin(Self::start_online(&config, &deps)) => started?,
        };
        tokio::select! {
            () = shutdown.cancelled() => Ok(()),
            result = Box::pin(agent.serve(dialer, stop)) => result,
        }
    }

    async fn serve(&self, dialer: Dialer, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
        let Some(own) = self.state.shared.clone() else {
            stop.await;
            return Ok(());
        };
        let pod = lifecycle::pod_name()?;
        let leadership = self.host.leadership.clone();
        let replica = Replica {
            host: &self.host,
            runtime: &*self.runtime,
            state: &self.state,
            applied: &self.applied,
            dialer,
            election: Election { own, pod, leadership },
        };
        replica.run(stop).await
    }

    async fn start_online(config: &AgentConfig, deps: &Deps) -> Result<(Arc<Self>, Dialer), AgentError> {
        raise_open_file_limit();
        // Check everything local before using the network.
        let tools = if config.is_in_cluster() || config.helm.is_some() {
            Vec::new()
        } else {
            ToolSearch::from_env(config.kube_tools.clone()).find_all(&config.additional_kube_tools)?
        };

        files::private_dir(&config.data_dir)?;
        let state = lifecycle::open_state(config, &deps.clock).await?;
        let lock = lock(&config.data_dir)?;

        let settings = Settings::default();
        let servers = Arc::new(KnownServers::open(state.clone(), config).await?);
        let addresses = servers.current().enrolment_addresses();
        let credentials = identity::load_or_enrol(config, &state, &addresses, &settings, &deps.clock).await?;

        let agent = Self::start(config, deps, tools, &credentials.ca.signer, lock, servers, state).await?;
        agent.serve_metrics(config).await?;
        let dialer = agent.connect(config, deps, credentials, settings)?;
        Ok((agent, dialer))
    }

    /// Opens the endpoint for Prometheus, if it is configured.
    async fn serve_metrics(&self, config: &AgentConfig) -> Result<(), AgentError> {
        let Some(endpoint) = &config.metrics else { return Ok(()) };
        let host = Arc::clone(&self.host);
        export_process(&self.metrics_registry, &config.cluster, host.clock.wall());
        register_callback(&self.metrics_registry, "host", move || {
            [
                metrics::tenant_families(&host.status_cache.all(), host.leadership.is_leader()),
                host.helm.metric_families(),
            ]
            .concat()
        });
        Ok(metrics_endpoint::start(
            endpoint,
            &self.metrics_registry,
            &self.host.clock,
            &self.host.supervisor,
        )
        .await?)
    }

    fn connect(
        self: &Arc<Self>,
        config: &AgentConfig,
        deps: &Deps,
        credentials: Credentials,
        settings: Settings,
    ) -> Result<Dialer, AgentError> {
        let dialer = DialerConfig {
            servers: self.servers.current(),
            credentials,
            version: deps.version.clone(),
            store: true,
            local: None,
            settings: settings.clone(),
        };
        let tunnel_deps = TunnelDeps {
            clock: deps.clock.clone(),
            rng: deps.rng.clone(),
            supervisor: deps.supervisor.clone(),
        };
        let events = Arc::new(WeakEventHandler(Arc::downgrade(self)));
        let dialer = match self.state.shared {
            Some(_) => Dialer::start_replica(dialer, &lifecycle::pod_name()?, tunnel_deps, events),
            None => Dialer::start(dialer, tunnel_deps, events),
        };
        let dialer = dialer.map_err(AgentError::Tunnel)?;

        let stop = || deps.supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
        let known_servers = Arc::clone(&self.servers);
        let dialer_handle = dialer.clone();
        let stopped = stop();
        deps.supervisor.spawn(TaskKind::BestEffort, "server list", async move {
            known_servers.follow(dialer_handle, stopped).await;
            Ok(())
        });

        let renewal = ReEnrolment {
            config: config.clone(),
            state: self.state.clone(),
            settings,
            clock: deps.clock.clone(),
            servers: Arc::clone(&self.servers),
            dialer: dialer.clone(),
        };
        let stopped = stop();
        let verifier = self.proxy.verifier();
        // Renewal and re-enrolment both replace the certificate file. In one task, they never write at the same time.
        deps.supervisor.spawn(TaskKind::BestEffort, "credentials", async move {
            tokio::select! {
                () = stopped.cancelled() => {}
                () = identity::follow_renewals(&renewal.config, &renewal.state, &renewal.dialer, &renewal.clock) => {}
                () = identity::follow_trusted_cas(&renewal.dialer, &verifier) => {}
                () = renewal.run() => {}
            }
            Ok(())
        });

        let status = stop().run_until_cancelled_owned(show_connection_status(dialer.clone()));
        deps.supervisor
            .spawn(TaskKind::BestEffort, "systemd status", async move {
                status.await;
                Ok(())
            });

        let pacing = stop().run_until_cancelled_owned(pace_keep_alives(self.applied.clone(), dialer.clone()));
        deps.supervisor.spawn(TaskKind::BestEffort, "keep-alives", async move {
            pacing.await;
            Ok(())
        });

        let servers = Arc::clone(&self.servers);
        let tunnel = dialer.clone();
        register_callback(&self.metrics_registry, "tunnel", move || {
            metrics::tunnel_families(&servers.current(), &tunnel.connections())
        });

        self.attach(Arc::new(dialer.clone()));
        Ok(dialer)
    }

    /// Starts everything except the tunnel. `tools` has the programs of each Kubernetes version, the default first.
    /// `ca` is the installation's CA certificate.
    ///
    /// # Errors
    ///
    /// Returns an error if the data directory is unusable or locked, `ca` is invalid, or the default programs do not
    /// run.
    pub async fn start_offline(
        config: &AgentConfig,
        deps: &Deps,
        tools: Vec<KubeTools>,
        ca: &CertificateDer<'_>,
    ) -> Result<Arc<Self>, AgentError> {
        files::private_dir(&config.data_dir)?;
        let lock = lock(&config.data_dir)?;
        let state = lifecycle::open_state(config, &deps.clock).await?;
        let servers = Arc::new(KnownServers::open(state.clone(), config).await?);
        Self::start(config, deps, tools, ca, lock, servers, state).await
    }

    async fn start(
        config: &AgentConfig,
        deps: &Deps,
        tools: Vec<KubeTools>,
        ca: &CertificateDer<'_>,
        lock: File,
        servers: Arc<KnownServers>,
        state: StateFiles,
    ) -> Result<Arc<Self>, AgentError> {
        let intent_store = IntentStore::open(Layout::new(&config.data_dir).intent_store(), &config.cluster)?;
        let metrics_registry = Registry::new();
        let uplink = Arc::new(DeferredUplink {
            inner: OnceLock::new(),
            calls: StoreCallMetrics::new(&metrics_registry),
        });

        let (host, releases) = open_host(config, deps, tools, uplink.clone(), &metrics_registry, &state).await?;

        let inbox = Arc::new(IntentInbox::default());
        let runtime = choose_runtime(config, host.clone(), releases)?;
        let external = ExternalTenants::start(&host, config.helm.is_some());
        let executor = Executor::new(
            host.clone(),
            runtime.clone(),
            external.clone(),
            intent_store,
            inbox.clone(),
            &state,
        );
        let applied = executor.applied();
        deps.supervisor.spawn(
            TaskKind::Controller,
            "executor",
            async move { Ok(executor.run().await?) },
        );

        let verifier = Verifier::new(ca).map_err(AgentError::Tunnel)?;
        let kubernetes = config.kubernetes.as_ref();
        let cluster_api = kubernetes.map(|kubernetes| cluster_api::start(kubernetes, &config.cluster, &host));
        let proxy = ApiProxy::new(&config.cluster, verifier, host.targets.clone(), deps.clock.clone())
            .with_cluster_api(cluster_api);
        let agent = Arc::new(Self {
            proxy,
            inbox,
            host,
            runtime,
            external,
            uplink,
            servers,
            state,
            applied,
            adoptions: Planner::new(&config.cluster),
            requests: RequestMetrics::new(&metrics_registry),
            metrics_registry,
            _lock: lock,
        });

        agent.spawn_reports(config.cluster.clone(), deps.version.clone());
        agent.spawn_rotation();
        crate::apps::start(&agent.host, agent.state.clone(), config.kubernetes.is_some());
        crate::spaces::start(&config.cluster, &agent.host);
        if let Some(access) = kubernetes {
            let applied = agent.applied.clone();
            crate::http_traffic::start(&config.cluster, access, &agent.host, applied, &agent.metrics_registry);
        }
        Ok(agent)
    }

    /// Attaches the uplink to the servers. Only the first call has an effect.
    pub fn attach(&self, uplink: Arc<dyn Uplink>) {
        let attached = self.uplink.inner.set(uplink).is_ok();
        if !attached {
            tracing::warn!("the agent already has an uplink");
        }
    }

    /// Returns the current status of all tenants.
    pub fn status_cache(&self) -> &StatusCache {
        &self.host.status_cache
    }

    fn spawn_reports(&self, cluster: String, version: String) {
        let mut applied = self.applied.clone();
        let is_replica = self.state.shared.is_some();
        let host = self.host.clone();
        let uplink = self.uplink.clone();
        let external = self.external.clone();
        let runtime = self.runtime.clone();
        let chart_version = self.runtime.default_chart_version().map(str::to_owned);

        self.host.spawn_for_leader("reports", async move {
            if is_replica {
                lifecycle::wait_for_status(&host, &*runtime, &applied).await;
            }
            let mut changes = host.status_cache.changes();

            loop {
                let intent = applied.borrow_and_update().clone().unwrap_or_default();
                changes.mark_unchanged();

                let versions = runtime.versions();
                let available = versions.iter().flat_map(|all| &all.available);
                let mut report = AgentReport {
                    cluster: cluster.clone(),
                    version: version.clone(),
                    can_upgrade: host.self_upgrade.is_enabled(),
                    upgrade_error: host.self_upgrade.error(),
                    runtime: if chart_version.is_some() {
                        Runtime::Helm
                    } else {
                        Runtime::Process
                    },
                    pod: runtime.pod_offer(),
                    default_chart_version: chart_version.clone().unwrap_or_default(),
                    kubernetes_versions: available.map(Version::to_string).collect(),
                    default_kubernetes_version: versions
                        .as_ref()
                        .map(|all| all.default.to_string())
                        .unwrap_or_default(),
                    kubernetes_downloads: versions.map(|all| all.downloads).unwrap_or_default(),
                    intent_epoch: intent.epoch,
                    intent_revision: intent.revision,
                    intent_generation: 0,
                    observed_at: host.clock.wall(),
                    tenants: host.status_cache.all(),
                    spaces: host.status_cache.spaces(),
                    registrations: external.registrations(),
                };
                report.truncate_messages();
                uplink.report(Bytes::from(serde_json::to_vec(&report)?));

                // Each regional registry gets the same report, with the position of its own intent.
                let mut by_group = BTreeMap::new();
                for (group, &(generation, epoch, revision)) in &intent.merged {
                    report.intent_generation = generation;
                    report.intent_epoch = epoch;
                    report.intent_revision = revision;
                    by_group.insert(*group, Bytes::from(serde_json::to_vec(&report)?));
                }
                uplink.report_to_registries(by_group);

                host.clock.sleep(MIN_REPORT_INTERVAL).await;
                tokio::select! {
                    () = host.clock.sleep(REPORT_INTERVAL) => {}
                    changed = changes.changed() => changed?,
                    changed = applied.changed() => changed?,
                }
            }
        });
    }

    fn spawn_rotation(&self) {
        let host = self.host.clone();
        self.host
            .supervisor
            .spawn(TaskKind::BestEffort, "log rotation", async move {
                let shutdown = host.supervisor.shutdown_token();
                loop {
                    tokio::select! {
                        () = shutdown.cancelled() => return Ok(()),
                        () = host.clock.sleep(LOG_ROTATION_INTERVAL) => {}
                    }
                    let layout = host.info.layout.clone();
                    let now = host.clock.wall();
                    tokio::task::spawn_blocking(move || rotate_all(&layout, now)).await??;
                }
            });
    }
}

/// Tells `dialer` whether the applied intent leaves this host idle.
async fn pace_keep_alives(mut applied: AppliedIntent, dialer: Dialer) {
    loop {
        let is_idle = applied
            .borrow_and_update()
            .as_ref()
            .is_some_and(|intent| intent.is_idle());
        dialer.set_idle(is_idle);
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Prepares the data directory, and returns the state that tenants share and the installed Kubernetes versions.
async fn open_host(
    config: &AgentConfig,
    deps: &Deps,
    tools: Vec<KubeTools>,
    uplink: Arc<dyn Uplink>,
    metrics_registry: &Registry,
    state: &StateFiles,
) -> Result<(Arc<Host>, Option<Releases>), AgentError> {
    let isolation = Isolation::open(config, &*deps.clock).await?;
    let layout = isolation.layout().clone();
    for dir in [layout.sockets(), layout.tenants()] {
        files::private_dir(&dir)?;
    }

    let ports = PortAllocator::open(layout.ports(), config.listen_address, config.ports)?;
    let (info, releases) = load_releases(config, &isolation, tools, &*deps.clock).await?;

    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let leadership = if state.shared.is_some() {
        Leadership::follower()
    } else {
        Leadership::sole()
    };
    let host = Arc::new(Host {
        info,
        leadership,
        data_paths: DataPaths::default(),
        releases: Records {
            dir: layout.releases(),
            shared: state.shared.clone(),
        },
        ports,
        egress: Arc::new(egress::Policy {
            allow: config.egress.allow.clone(),
            tenant_ports: config.ports.first..=config.ports.last,
            cluster_networks: CLUSTER_NETWORKS.to_vec(),
        }),
        helm: Arc::new(Helm::new(
            find_program(),
            config.data_dir.join("helm-runs"),
            isolation.jobs().clone(),
            deps.clock.clone(),
            deps.rng.clone(),
        )),
        isolation,
        real_nodes: Arc::default(),
        gpu_samples: Arc::default(),
        uplink,
        targets: Arc::new(Targets::default()),
        store_metrics: StoreServiceMetrics::new(metrics_registry),
        lost_audit_events: crate::metrics::lost_audit_events(metrics_registry),
        status_cache: StatusCache::default(),
        certificate_lifetime: Duration::from_secs(config.tenant_certificate_lifetime_seconds),
        role_definitions: watch::Sender::default(),
        cluster_roles: watch::Sender::default(),
        app_tasks: watch::Sender::default(),
        spaces: watch::Sender::default(),
        cluster_access: tokio::sync::SetOnce::new(),
        limits: config
            .kubernetes
            .clone()
            .map(|access| access.limits)
            .unwrap_or_default(),
        applied_policy: tokio::sync::Mutex::default(),
        backend_names: BackendNames::default(),
        storage_meter: tokio::sync::OnceCell::new(),
        write_pauses: crate::metrics::write_pauses(metrics_registry),
        limit_failures: crate::metrics::limit_failures(metrics_registry),
        self_upgrade: SelfUpgrade::from_env(&deps.version)?,
        clock: deps.clock.clone(),
        rng: deps.rng.clone(),
        supervisor: deps.supervisor.clone(),
        startup_permits: Arc::new(Semaphore::new(cpus)),
    });
    Ok((host, releases))
}

fn choose_runtime(
    config: &AgentConfig,
    host: Arc<Host>,
    releases: Option<Releases>,
) -> Result<Arc<dyn TenantRuntime>, AgentError> {
    Ok(match (&config.helm, releases) {
        (Some(settings), _) => {
            let helm = HelmRuntime::new(host, config, settings)?;
            Arc::new(CombinedRuntime::new(helm, config.pod.as_ref()))
        }
        (None, Some(releases)) => Arc::new(ProcessRuntime::new(host, releases)),
        (None, None) => Arc::new(DisabledRuntime(host)),
    })
}

/// Makes the programs of each Kubernetes version available to tenants, and finds out their versions. Returns the host
/// with the local default programs, and no releases if tenants do not run as its processes.
async fn load_releases(
    config: &AgentConfig,
    isolation: &Isolation,
    tools: Vec<KubeTools>,
    clock: &dyn Clock,
) -> Result<(HostInfo, Option<Releases>), AgentError> {
    let status = isolation.status();
    let host = HostInfo {
        layout: isolation.layout().clone(),
        portworx: true,
        tools: KubeTools::default(),
        address: config.listen_address,
        exec_on_host: config.simulation.exec_on_host,
        root: rustix::process::geteuid().is_root() && !status.own_user,
        read_only: status.read_only,
        restricts_ports: status.read_only && hanse_os::sandbox::can_restrict_ports(),
    };

    if config.is_in_cluster() || config.helm.is_some() {
        // Under `pod`, a NetworkPolicy does this, and the egress proxy checks it for each tenant.
        let host = HostInfo {
            restricts_ports: true,
            ..host
        };
        return Ok((host, None));
    }

    let releases = Releases::load(&host, tools, isolation, clock).await?;
    Ok((releases.local_default().cloned().unwrap_or(host), Some(releases)))
}

fn rotate_all(layout: &Layout, now: hanse_api::Timestamp) -> Result<(), AgentError> {
    if let Err(error) = crate::tenant::audit::prune(layout, now) {
        tracing::warn!(%error, "failed to remove old audit logs");
    }
    for tenant in files::list_names(&layout.tenants())? {
        let dir = layout.tenant(&tenant).log();
        for name in files::list_names(&dir)?.iter().filter(|name| name.ends_with(".log")) {
            let path = dir.join(name);
            if let Err(source) = rotate(&path, MAX_LOG_BYTES, MAX_ROTATED_LOGS) {
                // Keep going, so that the other logs stay bounded.
                tracing::warn!(path = %path.display(), error = %source, "failed to rotate a log");
            }
        }
    }
    Ok(())
}

/// Locks the data directory against use by a second agent.
fn lock(data_dir: &Path) -> Result<File, AgentError> {
    let path = data_dir.join("agent.lock");
    let file_error = |source| AgentError::File {
        what: "lock",
        path: path.clone(),
        source,
    };
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(file_error)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(file_error(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another agent is using this data directory; stop it first",
        ))),
        Err(error) => Err(file_error(error.into())),
    }
}

/// Stops the processes of all tenants under `data_dir` and returns how many were running. Use it only while no agent is
/// running. It also removes what the tenants have outside `data_dir`: cgroups, shared files and user IDs.
///
/// With a zero `grace`, they are killed immediately. Only processes that provably match a record, or that have a
/// tenant's user or cgroup, are signalled.
///
/// # Errors
///
/// Returns an error if the records cannot be read or a process cannot be stopped.
pub async fn stop_all(data_dir: &Path, grace: Duration, clock: &dyn Clock) -> Result<usize, AgentError> {
    let layout = Layout::new(data_dir);
    let layout = &layout;
    let all = files::list_names(&layout.tenants())?
        .into_iter()
        .map(|tenant| async move {
            let run = layout.tenant(&tenant).run();
            let stopped = stop_recorded(&run, grace, clock).await;
            stopped.map_err(|source| AgentError::Process { tenant, source })
        });

    // Try every tenant, even if another one fails.
    let outcomes = futures::future::join_all(all).await;
    let stopped = outcomes.into_iter().sum::<Result<usize, AgentError>>()?;
    isolation::release_all(data_dir, clock).await?;
    Ok(stopped)
}

/// Tells systemd whenever the agent gets its first connection to a server, or loses its last one.
async fn show_connection_status(dialer: Dialer) {
    let mut changes = dialer.changes();
    let mut was_connected = false;
    loop {
        let is_connected = !dialer.connections().is_empty();
        if is_connected != was_connected {
            systemd::notify_status(if is_connected {
                CONNECTED_STATUS
            } else {
                "No server is connected"
            });
            was_connected = is_connected;
        }

        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Stops the processes whose records are in `run`, and returns how many were running.
async fn stop_recorded(run: &Path, grace: Duration, clock: &dyn Clock) -> Result<usize, ProcessError> {
    let records = process::load_all(run)?;
    let mut alive = 0;
    for record in &records {
        if record.is_alive()? {
            alive += 1;
        }
    }

    process::stop_records(run, records, grace, clock).await?;
    Ok(alive)
}

/// Raises the soft limit on open files to the hard limit. One tenant's connections could use up the usual 1024.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}
