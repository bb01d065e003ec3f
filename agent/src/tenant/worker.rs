//! Reconciliation loop for one tenant: observe, plan, act, and wait for a change. Each tenant has its own task.

use super::health::{Health, Probe};
use super::network::{Network, POD_PORT};
use super::render::{RenderedTenant, TenantPorts, check_tenant, render};
use super::{Host, certificates, health, renewal, roles, secret_sync, simulated_nodes};
use crate::api_proxy::{self, ApiTarget};
use crate::error::AgentError;
use crate::files;
use crate::isolation::Sandbox;
use crate::paths::TenantDir;
use crate::plan::{Component, ComponentState, ObservedState, Step, plan};
use crate::process::{self, Process, ProcessError, ProcessRecord};
use crate::store_socket::StoreSocket;
use futures::future::OptionFuture;
use hanse_api::Timestamp;
use hanse_api::intent::{KeyPair, TenantIntent, TenantReport, TenantState};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::pki::sha256_hex;
use hanse_runtime::renewal::MAX_CHECK_INTERVAL;
use hanse_runtime::supervisor::{TaskKind, error_chain};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Time that a process has to exit after SIGTERM before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(15);
/// Bounds of the backoff before an exited process is restarted.
const RESTART_MIN: Duration = Duration::from_millis(250);
const RESTART_MAX: Duration = Duration::from_secs(30);
/// Uptime after which a process's restart backoff is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// Number of consecutive exits after which an API server that never became ready is reported as failed.
const MAX_STARTUP_FAILURES: u32 = 5;
/// Maximum time for which a starting tenant holds a startup permit.
const STARTUP_PERMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to acquire a startup permit.
const PERMIT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Bounds of the backoff after a failed step.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Interval between periodic checks of files and certificates.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// Maximum number of characters of a log line quoted in a report.
const MAX_QUOTED_CHARS: usize = 200;
/// Capacity of the channel for process exit events.
const EXIT_CHANNEL_CAPACITY: usize = 16;

struct ExitEvent {
    component: Component,
    mark: String,
    status: String,
}

struct RunningProcess {
    record: ProcessRecord,
    since: Duration,
}

struct ApiServerTasks {
    key: String,
    target: Arc<ApiTarget>,
    health: watch::Receiver<Health>,
    nodes: watch::Sender<simulated_nodes::DesiredNodes>,
    _stop: DropGuard,
}

/// Reconciler of one tenant.
pub struct Worker {
    host: Arc<Host>,
    tenant: String,
    dir: TenantDir,
    desired: watch::Receiver<Option<TenantIntent>>,
    exit_rx: mpsc::Receiver<ExitEvent>,
    exit_tx: mpsc::Sender<ExitEvent>,
    observed: ObservedState,
    running: BTreeMap<Component, RunningProcess>,
    backoffs: BTreeMap<Component, Backoff>,
    exit_messages: BTreeMap<Component, String>,
    /// Set up together with the files, before any process starts.
    sandbox: Option<Sandbox>,
    socket: Option<StoreSocket>,
    network: Option<Network>,
    api_tasks: Option<ApiServerTasks>,
    startup_permit: Option<(OwnedSemaphorePermit, Duration)>,
    /// Time of the next file check, which also renews the certificates.
    files_due: Timestamp,
    /// The agent's latest client certificate for the API server.
    admin: Option<KeyPair>,
    retry: Backoff,
    last_error: Option<(String, bool)>,
    was_ready: bool,
    /// True if the running API server has served requests before, or was started by an earlier agent.
    api_previously_serving: bool,
    restarts: u32,
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker")
            .field("tenant", &self.tenant)
            .field("observed", &self.observed)
            .finish_non_exhaustive()
    }
}

impl Worker {
    /// Creates the worker of `tenant`. A `desired` value of `None` means that the tenant should be removed.
    ///
    /// # Errors
    ///
    /// Returns an error if `tenant` is not a valid tenant ID.
    pub fn new(
        host: Arc<Host>,
        tenant: &str,
        desired: watch::Receiver<Option<TenantIntent>>,
    ) -> Result<Self, AgentError> {
        check_tenant(tenant)?;
        let (exit_tx, exit_rx) = mpsc::channel(EXIT_CHANNEL_CAPACITY);
        Ok(Self {
            dir: host.info.layout.tenant(tenant),
            tenant: tenant.to_owned(),
            host,
            desired,
            exit_rx,
            exit_tx,
            observed: ObservedState::default(),
            running: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            exit_messages: BTreeMap::new(),
            sandbox: None,
            socket: None,
            network: None,
            api_tasks: None,
            startup_permit: None,
            files_due: Timestamp::default(),
            admin: None,
            retry: Backoff::new(RETRY_MIN, RETRY_MAX),
            last_error: None,
            was_ready: false,
            api_previously_serving: false,
            restarts: 0,
        })
    }

    /// Runs until the tenant is removed or the agent shuts down. On shutdown, the processes are left running.
    pub async fn run(mut self) {
        let shutdown = self.host.supervisor.shutdown_token();
        let mut adopted = false;
        loop {
            let desired = self.desired.borrow_and_update().clone();
            // Start nothing until the processes that are already running have been adopted.
            if !adopted {
                let outcome = self.adopt();
                adopted = outcome.is_ok();
                if let Err(error) = outcome {
                    self.record_error(&error);
                }
            }
            let outcome = if adopted {
                self.reconcile(desired.as_ref()).await
            } else {
                Ok(self.next_retry())
            };
            let wake = outcome.unwrap_or_else(|error| {
                self.record_error(&error);
                self.next_retry()
            });
            if desired.is_none() && adopted && self.observed.removed && self.running.is_empty() {
                self.host.status_cache.remove(&self.tenant);
                return;
            }
            self.report(desired.as_ref());
            if !self.wait(wake, &shutdown).await {
                return;
            }
        }
    }

    /// Plans and executes steps until none are left. Returns the time of the next scheduled reconciliation.
    async fn reconcile(&mut self, desired: Option<&TenantIntent>) -> Result<Option<Duration>, AgentError> {
        loop {
            let rendered = desired.map(|intent| self.render(intent)).transpose()?;
            if let (Some(network), Some(intent), Some(rendered)) = (&self.network, desired, &rendered) {
                network.update(&self.host, intent, rendered);
            }
            self.observed.serving = self.health().serving;
            self.api_previously_serving |= self.observed.serving;
            self.release_startup_permit();
            let until_file_check = self.files_due.since(self.host.clock.wall());
            if until_file_check.is_zero() {
                // Force a file check, which renews certificates and repairs modified files.
                self.observed.files = None;
            }
            let plan = plan(
                rendered.as_ref().map(|r| &r.desired),
                &self.observed,
                self.host.clock.mono(),
            );
            if plan.steps.is_empty() {
                if let (Some(intent), Some(rendered)) = (desired, &rendered) {
                    self.ensure_api_tasks(intent, rendered)?;
                }
                self.last_error = None;
                self.retry.reset();
                let file_check = self.host.clock.mono() + until_file_check.min(MAX_CHECK_INTERVAL);
                return Ok(plan.wake_at.into_iter().chain(desired.map(|_| file_check)).min());
            }
            for step in plan.steps {
                tracing::debug!(tenant = self.tenant, ?step, "next step");
                self.execute(step, desired, rendered.as_ref()).await?;
            }
        }
    }

    fn record_error(&mut self, error: &AgentError) {
        let text = error_chain(error);
        if self.last_error.as_ref().is_none_or(|(previous, _)| *previous != text) {
            tracing::warn!(tenant = self.tenant, error = text, "failed to reconcile a tenant");
        }
        self.last_error = Some((text, error.retryable()));
    }

    fn next_retry(&mut self) -> Option<Duration> {
        Some(self.host.clock.mono() + self.retry.next(&*self.host.rng))
    }

    fn health(&self) -> Health {
        self.api_tasks
            .as_ref()
            .map(|api_tasks| api_tasks.health.borrow().clone())
            .unwrap_or_default()
    }

    fn ports(&self) -> Result<TenantPorts, AgentError> {
        let get = |usage| self.host.ports.get(&self.tenant, usage);
        Ok(TenantPorts {
            api: get(Component::ApiServer.name())?,
            kubelet: get(Component::Kwok.name())?,
            pods: get(POD_PORT)?,
        })
    }

    fn render(&self, intent: &TenantIntent) -> Result<RenderedTenant, AgentError> {
        render(intent, &self.host.info, self.ports()?)
    }

    fn process_error(&self) -> impl Fn(ProcessError) -> AgentError + use<> {
        let tenant = self.tenant.clone();
        move |source| AgentError::Process {
            tenant: tenant.clone(),
            source,
        }
    }

    /// Adopts the processes that an earlier agent left running.
    fn adopt(&mut self) -> Result<(), AgentError> {
        let to_error = self.process_error();
        self.observed.removed = !self.dir.root().exists();
        for record in process::load_alive(&self.dir.run()).map_err(&to_error)? {
            let Some(component) = Component::from_name(&record.name) else {
                continue;
            };
            if let Some(process) = process::adopt(record).map_err(&to_error)? {
                tracing::info!(
                    tenant = self.tenant,
                    component = component.name(),
                    pid = process.record().pid,
                    "adopted a process"
                );
                self.api_previously_serving |= component == Component::ApiServer;
                self.track(component, process);
            }
        }
        Ok(())
    }

    /// Records a process as running and spawns a task that waits for it to exit.
    fn track(&mut self, component: Component, mut process: Process) {
        let record = process.record().clone();
        let mark = record.mark.clone();
        self.observed
            .components
            .insert(component, ComponentState::Running(record.spec.clone()));
        self.running.insert(
            component,
            RunningProcess {
                record,
                since: self.host.clock.mono(),
            },
        );
        let exit_tx = self.exit_tx.clone();
        let shutdown = self
            .host
            .supervisor
            .shutdown_token()
            .phase(TaskKind::BestEffort.phase());
        let name = format!("{} of {}", component.name(), self.tenant);
        self.host.supervisor.spawn(TaskKind::BestEffort, name, async move {
            let status = tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                exit = process.wait() => exit.map_or_else(|error| error_chain(&error), |exit| exit.to_string()),
            };
            // The worker exits early only when the tenant has been removed.
            let _gone = exit_tx
                .send(ExitEvent {
                    component,
                    mark,
                    status,
                })
                .await
                .is_err();
            Ok(())
        });
    }

    async fn execute(
        &mut self,
        step: Step,
        desired: Option<&TenantIntent>,
        rendered: Option<&RenderedTenant>,
    ) -> Result<(), AgentError> {
        match (step, desired, rendered) {
            (Step::WriteFiles, Some(intent), Some(rendered)) => self.write_files(intent, rendered).await,
            (Step::OpenSocket(epoch), _, _) => self.open_socket(epoch),
            (Step::Start(component), _, Some(rendered)) => self.start(component, rendered),
            (Step::Stop(components), _, _) => {
                self.report(desired);
                self.stop(&components).await
            }
            (Step::CloseSocket, _, _) => {
                self.socket = None;
                self.network = None;
                self.observed.socket = None;
                Ok(())
            }
            (Step::Remove, _, _) => self.remove(),
            // The plan contains these steps only for a tenant that has a desired state.
            (Step::WriteFiles | Step::Start(_), _, _) => Ok(()),
        }
    }

    async fn write_files(&mut self, intent: &TenantIntent, rendered: &RenderedTenant) -> Result<(), AgentError> {
        let (tenant, dir, files) = (self.tenant.clone(), self.dir.clone(), rendered.files.clone());
        let (pki, address) = (intent.pki.clone().unwrap_or_default(), self.host.info.address);
        let (host, now) = (self.host.clone(), self.host.clock.wall());
        let running = Vec::from_iter(self.running.values().map(|running| running.record.clone()));
        let service_ip = super::settings::kubernetes_service_ip(&intent.control_plane);
        // Even a failed attempt may leave something to remove.
        self.observed.removed = false;
        // This does many small synced writes, so keep it off the runtime's worker threads.
        let written = tokio::task::spawn_blocking(move || {
            let sandbox = host.isolation.prepare(&tenant, &running)?;
            for (path, content) in &files {
                files::write_if_changed(path, content.as_bytes())?;
            }
            certificates::ensure(&tenant, &dir, &pki, address, service_ip, now)?;
            renewal::renew(&tenant, &dir, &pki, host.certificate_lifetime, now).map(|renewed| (sandbox, renewed))
        });
        let (sandbox, renewed) = written.await.unwrap_or_else(|error| {
            Err(AgentError::Malformed {
                what: "files",
                reason: error.to_string(),
            })
        })?;
        self.sandbox = Some(sandbox);
        self.observed.files = Some(rendered.desired.files.clone());
        self.files_due = now.plus(renewed.next.min(FILE_CHECK_INTERVAL));
        self.admin = Some(renewed.admin);
        Ok(())
    }

    fn open_socket(&mut self, epoch: u64) -> Result<(), AgentError> {
        match &self.socket {
            Some(socket) => socket.set_epoch(epoch),
            None => {
                let path = self.host.info.layout.socket(&self.tenant);
                let uplink = self.host.uplink.clone();
                self.socket = Some(StoreSocket::open(
                    path,
                    &self.tenant,
                    epoch,
                    uplink,
                    &self.host.supervisor,
                )?);
            }
        }
        if self.network.is_none() {
            self.network = Some(Network::open(&self.host, &self.tenant)?);
        }
        self.observed.socket = Some(epoch);
        Ok(())
    }

    fn start(&mut self, component: Component, rendered: &RenderedTenant) -> Result<(), AgentError> {
        let Some(spec) = rendered.specs.get(&component) else {
            return Ok(());
        };
        if spec.ports.iter().any(|port| !self.host.ports.is_free(*port)) {
            let port = self.host.ports.replace(&self.tenant, component.name())?;
            tracing::warn!(
                tenant = self.tenant,
                component = component.name(),
                port,
                "the port is in use; allocated another one"
            );
            return Ok(());
        }
        if component == Component::ApiServer && !self.acquire_startup_permit() {
            let retry_at = self.host.clock.mono() + PERMIT_RETRY_INTERVAL;
            self.observed
                .components
                .insert(component, ComponentState::Backoff(retry_at));
            return Ok(());
        }
        let mark = self.host.rng.uuid();
        let Some(sandbox) = &self.sandbox else {
            self.observed.files = None;
            return Ok(());
        };
        let spawned = process::spawn(spec, sandbox.user(), mark, &self.dir.run(), &self.dir.log());
        let spawned = spawned.map_err(self.process_error());
        match spawned.and_then(|process| sandbox.admit(process.record()).map(|()| process)) {
            Ok(process) => {
                tracing::info!(
                    tenant = self.tenant,
                    component = component.name(),
                    pid = process.record().pid,
                    "started a process"
                );
                self.api_previously_serving &= component != Component::ApiServer;
                self.track(component, process);
                Ok(())
            }
            Err(error) => {
                self.back_off(component);
                // The cgroup or a directory may have been removed.
                self.observed.files = None;
                Err(error)
            }
        }
    }

    fn acquire_startup_permit(&mut self) -> bool {
        if self.startup_permit.is_none() {
            let permit = self.host.startup_permits.clone().try_acquire_owned().ok();
            self.startup_permit = permit.map(|permit| (permit, self.host.clock.mono() + STARTUP_PERMIT_TIMEOUT));
        }
        self.startup_permit.is_some()
    }

    fn release_startup_permit(&mut self) {
        let up = self.health().ready;
        if self
            .startup_permit
            .as_ref()
            .is_some_and(|(_, until)| up || self.host.clock.mono() > *until)
        {
            self.startup_permit = None;
        }
    }

    fn back_off(&mut self, component: Component) {
        let backoff = self
            .backoffs
            .entry(component)
            .or_insert(Backoff::new(RESTART_MIN, RESTART_MAX));
        let until = self.host.clock.mono() + backoff.next(&*self.host.rng);
        self.observed
            .components
            .insert(component, ComponentState::Backoff(until));
    }

    async fn stop(&mut self, components: &[Component]) -> Result<(), AgentError> {
        if components.contains(&Component::ApiServer) {
            self.host.targets.remove(&self.tenant);
            self.api_tasks = None;
            self.was_ready = false;
        }
        let records = components
            .iter()
            .filter_map(|component| self.running.get(component))
            .map(|running| running.record.clone());
        let records: Vec<ProcessRecord> = records.collect();
        let stopped = process::stop_records(&self.dir.run(), records, STOP_GRACE, &*self.host.clock).await;
        stopped.map_err(self.process_error())?;
        for component in components {
            tracing::info!(tenant = self.tenant, component = component.name(), "stopped a process");
            self.running.remove(component);
            self.observed.components.remove(component);
            self.backoffs.remove(component);
            self.exit_messages.remove(component);
        }
        Ok(())
    }

    fn remove(&mut self) -> Result<(), AgentError> {
        self.host.isolation.remove(&self.tenant)?;
        self.sandbox = None;
        self.host.ports.release(&self.tenant)?;
        self.observed.files = None;
        self.observed.removed = true;
        Ok(())
    }

    /// Registers the API server as a proxy target and starts its health probe, role reconciler and secret syncer.
    fn ensure_api_tasks(&mut self, intent: &TenantIntent, rendered: &RenderedTenant) -> Result<(), AgentError> {
        let Some(spec) = rendered
            .specs
            .get(&Component::ApiServer)
            .filter(|_| self.running.contains_key(&Component::ApiServer))
        else {
            return Ok(());
        };
        let Some(pki) = &intent.pki else { return Ok(()) };
        let desired_nodes = simulated_nodes::DesiredNodes {
            count: intent.simulated_nodes,
            gpus: intent.simulated_gpus,
        };
        let key = sha256_hex(format!("{} {} {}", spec.digest(), pki.admin.cert, pki.admin.key).as_bytes());
        // The renewed certificate is out of date if the intent has brought another key since.
        let admin = self.admin.as_ref().filter(|admin| admin.key == pki.admin.key);
        let admin = admin.unwrap_or(&pki.admin);
        if let Some(api_tasks) = self.api_tasks.as_ref().filter(|api_tasks| api_tasks.key == key) {
            api_tasks.target.renew(&pki.ca.cert, admin)?;
            api_tasks
                .nodes
                .send_if_modified(|nodes| std::mem::replace(nodes, desired_nodes.clone()) != desired_nodes);
            return Ok(());
        }
        let port = spec.ports.first().copied().unwrap_or_default();
        let address = SocketAddr::new(self.host.info.address, port);
        let host = &self.host;
        let target = host.targets.set(ApiTarget::new(
            &self.tenant,
            address,
            pki,
            host.clock.clone(),
            host.supervisor.clone(),
        )?);
        target.renew(&pki.ca.cert, admin)?;
        let (nodes, nodes_rx) = watch::channel(desired_nodes);
        let (health_tx, health) = watch::channel(Health::default());
        let probe = Probe {
            target: target.clone(),
            address,
            previously_serving: self.api_previously_serving,
            pki: pki.clone(),
            clock: host.clock.clone(),
            nodes: nodes_rx,
        };
        let role_reconciler = self.role_reconciler(health.clone());
        let secret_syncer = secret_sync::SecretSyncer {
            tenant: self.tenant.clone(),
            desired: self.desired.clone(),
            health: health.clone(),
            uplink: host.uplink.clone(),
            clock: host.clock.clone(),
            rng: host.rng.clone(),
        };
        let client = health::renewing_client(&target, address, pki, None)?;
        let stop = CancellationToken::new();
        self.spawn_scoped("probe", &stop, async move { probe.run(health_tx).await });
        self.spawn_scoped("roles", &stop, role_reconciler.run(client.clone()));
        let object_syncer = super::objects::ObjectSyncer::new(host, &self.tenant, &self.desired, &health);
        self.spawn_scoped("objects", &stop, object_syncer.run(client.clone()));
        self.spawn_scoped("secrets", &stop, secret_syncer.run(client));
        self.api_tasks = Some(ApiServerTasks {
            key,
            target,
            health,
            nodes,
            _stop: stop.drop_guard(),
        });
        Ok(())
    }

    /// Builds the reconciler for the roles that the tenant's access rules refer to.
    fn role_reconciler(&self, health: watch::Receiver<Health>) -> roles::RoleReconciler<Option<TenantIntent>> {
        roles::RoleReconciler {
            display_name: api_proxy::tenant_display_name(&self.tenant),
            markers: roles::TENANT_MARKERS,
            desired: self.desired.clone(),
            role_names: |intent| intent.as_ref().map(|intent| intent.roles.clone()),
            definitions: self.host.role_definitions.subscribe(),
            health,
            clock: self.host.clock.clone(),
            rng: self.host.rng.clone(),
        }
    }

    /// Spawns `work`. It is dropped when `stop` is cancelled or the agent shuts down.
    fn spawn_scoped(
        &self,
        what: &str,
        stop: &CancellationToken,
        work: impl Future<Output = Result<(), AgentError>> + Send + 'static,
    ) {
        let supervisor = &self.host.supervisor;
        let (stopped, shutdown) = (stop.clone(), supervisor.shutdown_token());
        supervisor.spawn(TaskKind::BestEffort, format!("{what} of {}", self.tenant), async move {
            tokio::select! {
                () = stopped.cancelled() => Ok(()),
                () = shutdown.cancelled() => Ok(()),
                result = work => Ok(result?),
            }
        });
    }

    /// Waits for the next reconciliation trigger. Returns false if the agent is shutting down.
    async fn wait(&mut self, wake: Option<Duration>, shutdown: &hanse_runtime::shutdown::Shutdown) -> bool {
        let now = self.host.clock.mono();
        // Wake up to release an expired startup permit, even if nothing else happens.
        let permit_expiry = self
            .startup_permit
            .as_ref()
            .map(|(_, until)| *until + PERMIT_RETRY_INTERVAL);
        let wake = [wake, permit_expiry]
            .into_iter()
            .flatten()
            .min()
            .map(|at| self.host.clock.sleep(at.saturating_sub(now)));
        let health = self.api_tasks.as_mut().map(|api_tasks| &mut api_tasks.health);
        let exit = tokio::select! {
            () = shutdown.cancelled() => return false,
            changed = self.desired.changed() => {
                // The executor lives as long as the agent.
                return changed.is_ok();
            }
            exit = self.exit_rx.recv() => exit,
            Some(Ok(())) = OptionFuture::from(health.map(watch::Receiver::changed)) => None,
            Some(()) = OptionFuture::from(wake) => None,
        };
        if let Some(exit) = exit {
            self.handle_exit(&exit).await;
        }
        true
    }

    async fn handle_exit(&mut self, exit: &ExitEvent) {
        // A process that was stopped deliberately has already been removed from `running`.
        let Some(running) = self
            .running
            .get(&exit.component)
            .filter(|running| running.record.mark == exit.mark)
        else {
            return;
        };
        let (record, uptime) = (
            running.record.clone(),
            self.host.clock.mono().saturating_sub(running.since),
        );
        self.running.remove(&exit.component);
        if exit.component == Component::ApiServer {
            // The next API server gets a new target, which opens once it can authorize requests.
            self.host.targets.remove(&self.tenant);
            self.api_tasks = None;
            self.startup_permit = None;
        }
        self.restarts += 1;
        if uptime > STABLE_UPTIME
            && let Some(backoff) = self.backoffs.get_mut(&exit.component)
        {
            backoff.reset();
        }
        let log = self.dir.log().join(format!("{}.log", exit.component.name()));
        let oom_kill = self.sandbox.as_mut().and_then(Sandbox::take_oom_kill);
        let last = oom_kill.unwrap_or_else(|| last_error_line(&log));
        let message = format!(
            "{} {} after {} s{last}",
            exit.component.name(),
            exit.status,
            uptime.as_secs()
        );
        tracing::warn!(
            tenant = self.tenant,
            component = exit.component.name(),
            message,
            "a process exited and will be restarted"
        );
        self.exit_messages.insert(exit.component, message);
        self.back_off(exit.component);
        // Kill any children that it left behind.
        let cleaned = process::stop(&record, Duration::ZERO, &*self.host.clock).await;
        if let Err(error) = cleaned.and_then(|()| record.remove(&self.dir.run())) {
            tracing::warn!(
                tenant = self.tenant,
                error = error_chain(&error),
                "failed to clean up after an exited process"
            );
        }
    }

    fn report(&mut self, desired: Option<&TenantIntent>) {
        let health = self.health();
        if health.ready {
            self.was_ready = true;
            self.exit_messages.retain(|component, _| {
                !matches!(
                    self.observed.components.get(component),
                    Some(ComponentState::Running(_))
                )
            });
        }
        let (state, message) = self.state(desired, &health);
        self.host.status_cache.set(TenantReport {
            tenant: self.tenant.clone(),
            epoch: self.observed.socket.unwrap_or_default(),
            state,
            message,
            kubernetes_version: health.version,
            restarts: self.restarts,
            isolation: self.sandbox.as_ref().map(|_| self.host.isolation.status()),
            ..TenantReport::default()
        });
    }

    fn state(&self, desired: Option<&TenantIntent>, health: &Health) -> (TenantState, String) {
        if desired.is_none() {
            return (TenantState::Stopping, "its processes are being stopped".into());
        }
        let exit_message = self.exit_messages.values().next().cloned().unwrap_or_default();
        if let Some((error, retryable)) = &self.last_error {
            let state = match (self.running.contains_key(&Component::ApiServer), retryable) {
                (true, _) if health.ready => TenantState::Ready,
                (true, _) => TenantState::Unhealthy,
                (false, true) => TenantState::Starting,
                (false, false) => TenantState::Failed,
            };
            return (state, error.clone());
        }
        if self.socket.as_ref().is_some_and(StoreSocket::fenced) {
            return (
                TenantState::Unhealthy,
                "another host has taken over this tenant; the store rejects requests from this host".into(),
            );
        }
        if health.ready {
            return (TenantState::Ready, exit_message);
        }
        let tries = self.backoffs.get(&Component::ApiServer).map_or(0, Backoff::attempts);
        if self.was_ready {
            let message = if exit_message.is_empty() {
                health.message.clone()
            } else {
                exit_message
            };
            return (TenantState::Unhealthy, message);
        }
        if tries >= MAX_STARTUP_FAILURES && !self.running.contains_key(&Component::ApiServer) {
            return (TenantState::Failed, exit_message);
        }
        let queued = self.startup_permit.is_none()
            && !self.running.contains_key(&Component::ApiServer)
            && exit_message.is_empty();
        let message = match (exit_message.is_empty(), queued, health.message.is_empty()) {
            (false, _, _) => exit_message,
            (true, true, _) => "waiting for other tenants on this host to start".into(),
            (true, false, true) => "its API server is being started".into(),
            (true, false, false) => health.message.clone(),
        };
        (TenantState::Starting, message)
    }
}

/// Returns the last line of a log, formatted as a message suffix, if it looks like an error.
fn last_error_line(path: &std::path::Path) -> String {
    use std::io::{Read, Seek, SeekFrom};
    let tail = || -> std::io::Result<String> {
        let mut file = std::fs::File::open(path)?;
        let from = file.metadata()?.len().saturating_sub(4096);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(4096).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let text = tail().unwrap_or_default();
    let fatal = |line: &&str| {
        // klog error lines start with `E` or `F`, followed by the date.
        let klog = line.starts_with(['E', 'F']) && line.as_bytes().get(1).is_some_and(u8::is_ascii_digit);
        klog || ["Error", "error", "panic", "fatal"]
            .iter()
            .any(|word| line.starts_with(word))
    };
    let line = text.lines().rev().find(|line| !line.trim().is_empty()).filter(fatal);
    line.map(|line| format!(": {}", line.chars().take(MAX_QUOTED_CHARS).collect::<String>()))
        .unwrap_or_default()
}
