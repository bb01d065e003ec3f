//! Reconciliation loop for one tenant: observe, plan, act, and wait for a change. Each tenant has its own task.

mod checks;
mod report;
mod role;
mod upgrade;

use super::record::Record;
use super::{ProcessRuntime, Releases};
use crate::error::AgentError;
use crate::files;
use crate::isolation::Sandbox;
use crate::paths::TenantDir;
use crate::process::{self, Process, ProcessError, ProcessRecord, ProcessSpec};
use crate::runtimes::process::plan::{ComponentState, ObservedState, Step, plan};
use crate::runtimes::rollout::Permit;
use crate::store::socket::StoreSocket;
use crate::tenant::api_tasks::ApiTasks;
use crate::tenant::component::Component;
use crate::tenant::health::{Health, Origin};
use crate::tenant::network::Network;
use crate::tenant::render::RenderedTenant;
use crate::tenant::{Host, audit, certificates, renewal};
use futures::FutureExt as _;
use futures::future::OptionFuture;
use hanse_api::Timestamp;
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::{KeyPair, TenantIntent};
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_crypto::renewal::MAX_CHECK_INTERVAL;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use upgrade::{Rendered, SpareProcess, SpareRole};

/// Time that a process has to exit after SIGTERM before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(15);
/// That time if the host epoch has ended, or is about to. The next host, or a move back, waits for the stop.
const FENCED_STOP_GRACE: Duration = Duration::from_secs(1);
/// Bounds of the backoff before an exited process is restarted.
const RESTART_MIN: Duration = Duration::from_millis(250);
const RESTART_MAX: Duration = Duration::from_secs(30);
/// Uptime after which a process's restart backoff is reset.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// Maximum time for which a starting tenant holds a startup permit.
const STARTUP_PERMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to acquire a startup permit.
const PERMIT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Bounds of the backoff after a failed step.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Interval between periodic checks of files and certificates.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// Maximum time for which the audit events of an API server that has exited are still collected.
const AUDIT_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Capacity of the channel for process exit events.
const EXIT_CHANNEL_CAPACITY: usize = 16;

struct ExitEvent {
    mark: String,
    status: String,
}

struct RunningProcess {
    record: ProcessRecord,
    since: Duration,
}

/// The consecutive early exits of a component.
#[derive(Default)]
struct Crashes {
    count: u32,
    last_message: String,
}

/// The right to start an API server now.
struct StartupPermit {
    _permit: OwnedSemaphorePermit,
    /// Monotonic time at which it is released, even if the API server does not serve yet.
    until: Duration,
}

/// Reconciler of one tenant.
pub(super) struct Worker {
    host: Arc<Host>,
    /// The releases as of the last rendering. One plan must not see a version as both absent and installed.
    releases: Arc<Releases>,
    latest_releases: watch::Receiver<Arc<Releases>>,
    upgrade_permits: Arc<Semaphore>,
    tenant: String,
    dir: TenantDir,
    desired: watch::Receiver<Option<TenantIntent>>,
    /// The role of the last intent. It stays while the tenant is removed.
    role: HostRole,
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
    api_tasks: Option<ApiTasks>,
    record: Option<Record>,
    saved_record: Option<Record>,
    upgrade_permit: Permit,
    /// Digest of the spec of the API server of the active configuration.
    api_spec: Option<String>,
    spare: Option<SpareProcess>,
    /// Describes a component that an upgrade has replaced, and that has long been running without becoming healthy.
    unhealthy: Option<String>,
    /// The consecutive early exits of each component while the API server was serving.
    crashes: BTreeMap<Component, Crashes>,
    startup_permit: Option<StartupPermit>,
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

impl Worker {
    /// Creates the worker of `tenant`. A `desired` value of `None` means that the tenant should be removed.
    pub(super) fn new(runtime: &ProcessRuntime, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) -> Self {
        let host = runtime.host.clone();
        let releases = runtime.releases.borrow().clone();
        let (exit_tx, exit_rx) = mpsc::channel(EXIT_CHANNEL_CAPACITY);
        Self {
            releases,
            latest_releases: runtime.releases.subscribe(),
            upgrade_permits: runtime.upgrade_permits.clone(),
            dir: host.info.layout.tenant(tenant),
            tenant: tenant.to_owned(),
            host,
            desired,
            role: HostRole::default(),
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
            record: None,
            saved_record: None,
            upgrade_permit: Permit::None,
            api_spec: None,
            spare: None,
            unhealthy: None,
            crashes: BTreeMap::new(),
            startup_permit: None,
            files_due: Timestamp::default(),
            admin: None,
            retry: Backoff::new(RETRY_MIN, RETRY_MAX),
            last_error: None,
            was_ready: false,
            api_previously_serving: false,
            restarts: 0,
        }
    }

    /// Runs until the tenant is removed or the agent shuts down. On shutdown, the processes are left running.
    pub(super) async fn run(mut self) {
        let shutdown = self.host.supervisor.shutdown_token();
        let mut adopted = false;
        loop {
            let desired = self.desired.borrow_and_update().clone();
            if let Some(intent) = &desired {
                self.assume_role(intent.role);
            }

            // Start nothing until the processes that are already running have been adopted.
            if !adopted {
                match self.adopt() {
                    Ok(()) => adopted = true,
                    Err(error) => self.record_error(&error),
                }
            }

            let outcome = if !adopted {
                Ok(self.next_retry())
            } else if desired.is_some() && self.role == HostRole::Leaving {
                Box::pin(self.leave()).await
            } else {
                self.reconcile(desired.as_ref()).await
            };
            let wake = outcome.unwrap_or_else(|error| {
                self.record_error(&error);
                self.next_retry()
            });

            let is_gone = self.observed.removed && self.running.is_empty() && self.spare.is_none();
            if desired.is_none() && adopted && is_gone {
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
            self.observe();
            let rendered = desired.map(|intent| self.render(intent)).transpose()?;
            let wanted = rendered.as_ref().map(|rendered| (&rendered.intent, rendered));
            if let (Some(network), Some((intent, rendered))) = (&self.network, wanted) {
                network.update(&self.host, intent, &rendered.active);
            }

            self.observe_upgrade();
            let plan = plan(
                rendered.as_ref().map(|rendered| &rendered.active.desired),
                rendered.as_ref().and_then(|rendered| self.candidate_spec(rendered)),
                &self.observed,
                self.host.clock.mono(),
            );

            if let Some((intent, rendered)) = desired.zip(rendered.as_ref())
                && Box::pin(self.advance_rollout(intent, rendered, &plan)).await?
            {
                continue;
            }

            if plan.steps.is_empty() {
                if let Some((intent, rendered)) = wanted {
                    self.ensure_api_tasks(intent)?;
                    self.verify(intent, &rendered.active).await?;
                    self.save_record()?;
                }
                self.last_error = None;
                self.retry.reset();
                let next_check = desired.map(|_| self.next_check());
                return Ok([plan.wake_at, next_check].into_iter().flatten().min());
            }

            // The steps may take a while, and a request to a waking tenant waits for this report.
            if self.observed.socket.is_some() || desired.is_none() {
                self.report(desired);
            }
            for step in plan.steps {
                tracing::debug!(tenant = self.tenant, ?step, "next step");
                self.execute(step, wanted).await?;
            }
        }
    }

    /// Updates what the worker knows about the active API server and the files.
    fn observe(&mut self) {
        let health = self.health();
        self.observed.serving = health.serving;
        self.api_previously_serving |= health.serving;
        if health.ready
            && let Some(record) = &mut self.record
        {
            record.rollout.mark_proven();
        }

        self.release_startup_permit();
        if self.files_due <= self.host.clock.wall() {
            // Force a file check, which renews certificates and repairs modified files.
            self.observed.files = None;
        }
    }

    /// Returns the time of the next check of something that announces no change.
    fn next_check(&self) -> Duration {
        let now = self.host.clock.mono();
        let wall = self.host.clock.wall();
        let checks = [
            self.rollout().and_then(|rollout| rollout.retry_in(wall)),
            self.upgrade_stage().map(|_| upgrade::POLL_INTERVAL),
            self.failing_component().map(|_| STABLE_UPTIME),
        ];
        let file_check = self.files_due.since(wall).min(MAX_CHECK_INTERVAL);
        now + checks.into_iter().flatten().fold(file_check, Duration::min)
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

    fn log_path(&self, process_name: &str) -> PathBuf {
        self.dir.log().join(format!("{process_name}.log"))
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
        // No tenant has epoch 0, so a damaged record restarts the processes.
        let epoch = files::read_optional(&self.dir.epoch())?;
        self.observed.epoch = epoch.map(|text| String::from_utf8_lossy(&text).parse().unwrap_or(0));

        self.record = Record::load(&self.dir)?;
        self.saved_record.clone_from(&self.record);
        self.requeue_candidate();

        for record in process::load_alive(&self.dir.run()).map_err(&to_error)? {
            let name = record.name.clone();
            let Some(process) = process::adopt(record).map_err(&to_error)? else {
                continue;
            };
            tracing::info!(
                tenant = self.tenant,
                component = name,
                pid = process.record().pid,
                "adopted a process"
            );
            if name == self.slot().other().api_server_name() {
                self.adopt_spare(process);
            } else if name == self.slot().api_server_name() {
                self.api_previously_serving = true;
                self.track(Component::ApiServer, process);
            } else if let Some(component) = Component::from_name(&name) {
                self.track(component, process);
            }
        }

        // A component that is missing may keep failing.
        let is_running = |component| self.running.contains_key(&component);
        let is_complete = is_running(Component::ControllerManager) && is_running(Component::Scheduler);
        let is_interrupted = is_running(Component::ApiServer) && !is_complete;
        if is_interrupted && let Some(record) = &mut self.record {
            record.rollout.mark_unverified();
        }
        Ok(())
    }

    /// Records a process as the running instance of `component`.
    fn track(&mut self, component: Component, process: Process) {
        let running = self.watch_exit(process);
        let state = ComponentState::Running(running.record.spec.clone());
        self.observed.components.insert(component, state);
        self.running.insert(component, running);
    }

    /// Spawns a task that collects the audit events of a process, and waits for it to exit.
    fn watch_exit(&self, mut process: Process) -> RunningProcess {
        let record = process.record().clone();
        let mark = record.mark.clone();
        let exit_tx = self.exit_tx.clone();
        let shutdown = self
            .host
            .supervisor
            .shutdown_token()
            .phase(TaskKind::BestEffort.phase());
        let name = format!("{} of {}", record.name, self.tenant);
        let collect = self.collect_audit_events(&record.name);
        let clock = self.host.clock.clone();

        self.host.supervisor.spawn(TaskKind::BestEffort, name, async move {
            // A pipe reports no end if its writer exited before it was opened.
            tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                () = collect => {}
                () = process.wait().then(|_| clock.sleep(AUDIT_DRAIN_TIMEOUT)) => {}
            }
            let status = tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                exit = process.wait() => exit.map_or_else(|error| error_chain(&error), |exit| exit.to_string()),
            };
            // The worker exits early only when the tenant has been removed.
            let _gone = exit_tx.send(ExitEvent { mark, status }).await.is_err();
            Ok(())
        });

        RunningProcess {
            record,
            since: self.host.clock.mono(),
        }
    }

    /// Returns a future that writes the audit log until the process `name` exits. It ends at once if there is none.
    fn collect_audit_events(&self, name: &str) -> impl Future<Output = ()> + use<> {
        let host = self.host.clone();
        let run = self.dir.run();
        let name = name.to_owned();
        let log = host.info.layout.audit_log(&self.tenant);
        async move {
            loop {
                let collected = match process::open_output(&run, &name) {
                    Ok(Some(output)) => audit::collect(output, &log, &host.lost_audit_events).await,
                    other => other.map(drop),
                };
                let Err(error) = collected else { return };
                tracing::warn!(path = %log.display(), %error, "failed to read audit events");
                host.clock.sleep(RETRY_MAX).await;
            }
        }
    }

    async fn execute(&mut self, step: Step, wanted: Option<(&TenantIntent, &Rendered)>) -> Result<(), AgentError> {
        match (step, wanted) {
            (Step::WriteFiles, Some((intent, rendered))) => self.write_files(intent, &rendered.active).await,
            (Step::OpenSocket(epoch), _) => self.open_socket(epoch),
            (Step::Start(component), Some((_, rendered))) => self.start(component, &rendered.active),
            (Step::Stop(components), _) => self.stop(&components).await,
            (Step::StopSpare, _) => self.stop_spare().await,
            (Step::CloseSocket, _) => {
                self.socket = None;
                self.network = None;
                self.observed.socket = None;
                Ok(())
            }
            (Step::Remove, _) => self.remove(),
            // The plan contains these steps only if there is a desired state.
            (Step::WriteFiles | Step::Start(_), None) => Ok(()),
        }
    }

    async fn write_files(&mut self, intent: &TenantIntent, rendered: &RenderedTenant) -> Result<(), AgentError> {
        let tenant = self.tenant.clone();
        let dir = self.dir.clone();
        let files = rendered.files.clone();
        let pki = intent.pki.clone().unwrap_or_default();
        let address = self.host.info.address;
        let host = self.host.clone();
        let now = self.host.clock.wall();
        let running = Vec::from_iter(self.running.values().map(|running| running.record.clone()));
        let intent = intent.clone();
        let conf = self.dir.clone().with_slot(self.slot()).conf();

        // Even a failed attempt may leave something to remove.
        self.observed.removed = false;
        // This does many small synced writes, so keep it off the worker threads of the async runtime.
        let written = tokio::task::spawn_blocking(move || {
            let sandbox = host.isolation.prepare(&tenant, &running)?;
            files::private_dir(&conf)?;
            files::private_dir(&host.info.layout.audit_logs())?;
            for (path, content) in &files {
                files::write_if_changed(path, content.as_bytes())?;
            }
            certificates::ensure(&intent, &dir, &pki, address, now)?;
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
        files::write_if_changed(&self.dir.epoch(), epoch.to_string().as_bytes())?;
        if self.observed.is_from_other_epoch(epoch) {
            self.forget_exits();
        }
        self.observed.epoch = Some(epoch);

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
        if !self.ensure_free_port(spec)? {
            return Ok(());
        }
        if component == Component::ApiServer && !self.acquire_startup_permit() {
            let retry_at = self.host.clock.mono() + PERMIT_RETRY_INTERVAL;
            self.observed
                .components
                .insert(component, ComponentState::Backoff(retry_at));
            return Ok(());
        }

        if let (Component::ApiServer, None, Some(socket)) = (component, &self.spare, &self.socket)
            && self.role == HostRole::Sole
        {
            socket.begin_startup(&self.host.targets, &self.host.clock);
        }
        match self.spawn(spec) {
            Ok(None) => Ok(()),
            Ok(Some(process)) => {
                if component == Component::ApiServer {
                    self.api_previously_serving = false;
                }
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

    /// Returns true if the port of `spec` is free. Otherwise allocates another one, for the next plan.
    fn ensure_free_port(&self, spec: &ProcessSpec) -> Result<bool, AgentError> {
        if spec.ports.iter().all(|port| self.host.ports.is_free(*port)) {
            return Ok(true);
        }
        let port = self.host.ports.replace(&self.tenant, &spec.name)?;
        tracing::warn!(
            tenant = self.tenant,
            component = spec.name,
            port,
            "the port is in use; allocated another one"
        );
        Ok(false)
    }

    /// Starts a process in the tenant's sandbox. Returns `None` if the sandbox must be set up first.
    fn spawn(&mut self, spec: &ProcessSpec) -> Result<Option<Process>, AgentError> {
        let Some(sandbox) = &self.sandbox else {
            self.observed.files = None;
            return Ok(None);
        };

        let mark = self.host.rng.uuid();
        let spawned = process::spawn(
            spec,
            sandbox.user(),
            sandbox.go_max_procs(),
            mark,
            &self.dir.run(),
            &self.dir.log(),
        );
        let process = spawned.map_err(self.process_error())?;
        sandbox.admit(process.record())?;

        tracing::info!(
            tenant = self.tenant,
            component = spec.name,
            pid = process.record().pid,
            "started a process"
        );
        Ok(Some(process))
    }

    /// Forgets the exits of processes, which say nothing about another configuration.
    fn forget_exits(&mut self) {
        self.backoffs.clear();
        self.exit_messages.clear();
        self.crashes.clear();
        self.unhealthy = None;
        self.last_error = None;
        let components = &mut self.observed.components;
        components.retain(|_, state| matches!(state, ComponentState::Running(_)));
    }

    fn acquire_startup_permit(&mut self) -> bool {
        if self.startup_permit.is_none() {
            let permit = self.host.startup_permits.clone().try_acquire_owned().ok();
            self.startup_permit = permit.map(|permit| StartupPermit {
                _permit: permit,
                until: self.host.clock.mono() + STARTUP_PERMIT_TIMEOUT,
            });
        }
        self.startup_permit.is_some()
    }

    fn release_startup_permit(&mut self) {
        let is_up = self.health().ready;
        if let Some(permit) = &self.startup_permit
            && (is_up || self.host.clock.mono() > permit.until)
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
        let epoch = self.desired.borrow().as_ref().map(|intent| intent.epoch);
        let is_fenced = epoch.is_some_and(|epoch| self.observed.is_from_other_epoch(epoch))
            || self.socket.as_ref().is_some_and(StoreSocket::fenced)
            || self.role == HostRole::Leaving;

        if components.contains(&Component::ApiServer) {
            self.host.targets.remove(&self.tenant);
            if let Some(tasks) = self.api_tasks.take()
                && !is_fenced
                && self.role.runs_controllers()
            {
                tasks.prepare_stop(&self.host).await;
            }
            self.was_ready = false;
        }

        let records = components
            .iter()
            .filter_map(|component| self.running.get(component))
            .map(|running| running.record.clone());
        let records: Vec<ProcessRecord> = records.collect();
        let grace = if is_fenced { FENCED_STOP_GRACE } else { STOP_GRACE };
        let stopped = process::stop_records(&self.dir.run(), records, grace, &*self.host.clock).await;
        stopped.map_err(self.process_error())?;

        for component in components {
            tracing::info!(tenant = self.tenant, component = component.name(), "stopped a process");
            self.running.remove(component);
            self.observed.components.remove(component);
            self.backoffs.remove(component);
            self.exit_messages.remove(component);
            self.crashes.remove(component);
        }
        Ok(())
    }

    fn remove(&mut self) -> Result<(), AgentError> {
        self.record = None;
        self.saved_record = None;
        self.host.isolation.remove(&self.tenant)?;
        self.sandbox = None;
        self.host.ports.release(&self.tenant)?;
        self.observed.files = None;
        self.observed.removed = true;
        Ok(())
    }

    /// Registers the active API server as the proxy target and starts its tasks, or updates them.
    fn ensure_api_tasks(&mut self, intent: &TenantIntent) -> Result<(), AgentError> {
        if let Some(SpareRole::Candidate { tasks, .. }) = self.spare.as_ref().map(|spare| &spare.role) {
            tasks.update(intent, self.admin.as_ref())?;
        }

        let Some(running) = self.running.get(&Component::ApiServer) else {
            return Ok(());
        };
        let port = running.record.ports.first().copied().unwrap_or_default();
        let address = SocketAddr::new(self.host.info.address, port);
        if let Some(tasks) = self.api_tasks.as_ref().filter(|tasks| tasks.is_for(intent, address)) {
            return tasks.update(intent, self.admin.as_ref());
        }

        let origin = if self.api_previously_serving {
            Origin::Adopted
        } else {
            Origin::Started
        };
        let tasks = ApiTasks::start(&self.host, intent, self.admin.as_ref(), address, origin)?;
        if let Some(replaced) = tasks.serve(&self.host, &self.desired) {
            replaced.close();
        }
        self.api_tasks = Some(tasks);
        Ok(())
    }

    /// Waits for the next reconciliation trigger. Returns false if the agent is shutting down.
    async fn wait(&mut self, wake: Option<Duration>, shutdown: &hanse_base::shutdown::Shutdown) -> bool {
        let now = self.host.clock.mono();

        // Wake up to release an expired startup permit, even if nothing else happens.
        let permit_expiry = self
            .startup_permit
            .as_ref()
            .map(|permit| permit.until + PERMIT_RETRY_INTERVAL);
        let wake = [wake, permit_expiry]
            .into_iter()
            .flatten()
            .min()
            .map(|at| self.host.clock.sleep(at.saturating_sub(now)));

        let awaits_release = self.awaits_release();
        let health = self.api_tasks.as_mut().map(|api_tasks| &mut api_tasks.health);
        let exit = tokio::select! {
            () = shutdown.cancelled() => return false,
            changed = self.desired.changed() => {
                // The executor lives as long as the agent.
                return changed.is_ok();
            }
            exit = self.exit_rx.recv() => exit,
            () = self.upgrade_permit.granted(&self.upgrade_permits) => None,
            Ok(()) = self.latest_releases.changed(), if awaits_release => None,
            Some(Ok(())) = OptionFuture::from(health.map(watch::Receiver::changed)) => None,
            Some(()) = OptionFuture::from(wake) => None,
        };

        if let Some(exit) = exit {
            self.handle_exit(&exit).await;
        }
        true
    }

    async fn handle_exit(&mut self, exit: &ExitEvent) {
        if let Some(spare) = self.spare.take_if(|spare| spare.process.record.mark == exit.mark) {
            return self.handle_spare_exit(spare, &exit.status).await;
        }

        // A process that was stopped deliberately has already been removed from `running`.
        let exited = self
            .running
            .iter()
            .find(|(_, running)| running.record.mark == exit.mark);
        let exited = exited.map(|(component, _)| *component);
        let Some((component, process)) = exited.and_then(|component| self.running.remove_entry(&component)) else {
            return;
        };

        if component == Component::ApiServer {
            // The next API server gets a new target, which opens once it can authorize requests.
            self.host.targets.remove(&self.tenant);
            self.api_tasks = None;
            self.startup_permit = None;
        }

        self.restarts += 1;
        if self.host.clock.mono() > process.since + STABLE_UPTIME {
            self.backoffs.remove(&component);
            self.crashes.remove(&component);
        }

        let message = self.exit_message(component, &process, &exit.status);
        tracing::warn!(
            tenant = self.tenant,
            component = component.name(),
            error = message,
            "a process exited and will be restarted"
        );
        if component.is_configurable_client() && self.health().serving {
            let crashes = self.crashes.entry(component).or_default();
            crashes.count += 1;
            crashes.last_message.clone_from(&message);
        }

        self.exit_messages.insert(component, message);
        self.back_off(component);
        self.clean_up(&process.record).await;
    }

    /// Kills any children that an exited process left behind, and removes its record.
    async fn clean_up(&mut self, record: &ProcessRecord) {
        let cleaned = process::stop(record, Duration::ZERO, &*self.host.clock).await;
        if let Err(error) = cleaned.and_then(|()| record.remove(&self.dir.run())) {
            tracing::warn!(
                tenant = self.tenant,
                error = error_chain(&error),
                "failed to clean up after an exited process"
            );
        }
    }
}
