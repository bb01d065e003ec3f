//! The worker's part in upgrades: rendering two configurations, and the API server in the spare slot.

use super::checks::Trial;
use super::{RunningProcess, STOP_GRACE, Worker};
use crate::error::AgentError;
use crate::files;
use crate::paths::Slot;
use crate::process::{self, Process, ProcessSpec};
use crate::proxy::api_proxy::ApiTarget;
use crate::runtimes::KubernetesVersions;
use crate::runtimes::config::{self, Config};
use crate::runtimes::process::observation::observe;
use crate::runtimes::process::plan::{ComponentState, Plan, Spare};
use crate::runtimes::process::record::Record;
use crate::runtimes::rollout::{Action, Activity, Previous, Rollout, Upgrade};
use crate::tenant::api_tasks::{ApiTasks, keys};
use crate::tenant::certificates;
use crate::tenant::component::Component;
use crate::tenant::health::Origin;
use crate::tenant::network::POD_PORT;
use crate::tenant::render::{Controllers, HostInfo, RenderedTenant, TenantPorts, render};
use hanse_api::fleet::intent::{TenantIntent, UpgradeStage};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_base::supervisor::error_chain;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Time that a new API server has to become ready.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time that the old API server has to finish its requests. kube-apiserver itself ends a request after that time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks of an upgrade's progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The files and processes of the active configuration, and of the one to try.
pub(super) struct Rendered {
    /// The intent, with the settings of the active configuration.
    pub(super) intent: TenantIntent,
    pub(super) active: RenderedTenant,
    upcoming: Option<(Config, RenderedTenant)>,
}

/// An API server that receives no new requests.
pub(super) struct SpareProcess {
    pub(super) process: RunningProcess,
    pub(super) role: SpareRole,
}

pub(super) enum SpareRole {
    /// It runs the candidate of the rollout.
    Candidate { tasks: Box<ApiTasks> },
    /// It was replaced, and finishes the requests to `target`. Without a target it has none, and is only stopped.
    Retired {
        target: Option<Arc<ApiTarget>>,
        deadline: Duration,
    },
}

impl Worker {
    /// Returns the slot of the API server that receives requests.
    pub(super) fn slot(&self) -> Slot {
        self.record.as_ref().map(|record| record.slot).unwrap_or_default()
    }

    pub(super) fn rollout(&self) -> Option<&Rollout<Config>> {
        self.record.as_ref().map(|record| &record.rollout)
    }

    /// Returns the digest of the spec of the API server that is being tried.
    pub(super) fn candidate_spec<'r>(&self, rendered: &'r Rendered) -> Option<&'r str> {
        let is_trying = self.rollout()?.candidate().is_some();
        let (_, candidate) = rendered.upcoming.as_ref().filter(|_| is_trying)?;
        let spec = candidate.desired.components.get(&Component::ApiServer)?;
        Some(spec)
    }

    /// Passes `intent` to the rollout, and renders the configurations that it calls for.
    pub(super) fn render(&mut self, intent: &TenantIntent) -> Result<Rendered, AgentError> {
        self.releases = self.latest_releases.borrow_and_update().clone();
        // Missing keys must not be taken for a change of the keys.
        keys(intent)?;

        let releases = self.releases.clone();
        let now = self.host.clock.wall();
        let versions = self.versions()?;
        let Record { slot, mut rollout } = match self.record.take() {
            Some(record) if record.rollout.is_proven() => record,
            unproven => {
                let rollout = config::start(intent, &versions)?;
                if unproven.is_some_and(|unproven| unproven.rollout.active() != rollout.active()) {
                    self.forget_exits();
                }
                Record {
                    slot: Slot::default(),
                    rollout,
                }
            }
        };

        // New settings or keys for an absent version must not be tried with the programs of another one.
        let is_absent = |config: &Config| releases.get(config.version).is_none();
        let mut request = rollout.active().request(intent, &versions);
        if matches!(&request.upgrade, Upgrade::To(config) if is_absent(config)) {
            request.upgrade = Upgrade::Unavailable;
        }
        request.with_new_keys.take_if(|config| is_absent(config));
        rollout.follow(request, now);

        let mut upcoming = None;
        if let Some(config) = rollout.upcoming().cloned() {
            match self.render_in(&config.apply_to(intent), config.version, slot.other()) {
                Ok(rendered) => upcoming = Some((config, rendered)),
                Err(error) => rollout.fail(&mut self.upgrade_permit, error_chain(&error), now),
            }
        }

        let is_held = config::is_held(&rollout, intent);
        let intent = rollout.active().apply_to(intent);
        let active = self.render_in(&intent, rollout.active().version, slot);
        let is_installed = !is_absent(rollout.active());
        self.record = Some(Record { slot, rollout });

        let specs = active.as_ref().ok().map(|active| &active.desired.components);
        self.api_spec = specs.and_then(|specs| specs.get(&Component::ApiServer)).cloned();

        let mut active = active?;
        if is_held && active.desired.controllers == Controllers::Run {
            active.desired.controllers = Controllers::Hold;
        }
        if !is_installed {
            // The programs are absent, so nothing can be started. What is still running must keep serving.
            let running = self.running.iter();
            let running = running.map(|(component, running)| (*component, running.record.spec.clone()));
            active.desired.components = running.collect();
        }
        Ok(Rendered {
            intent,
            active,
            upcoming,
        })
    }

    /// Returns the offered versions. Without any, a tenant keeps the one that it has.
    fn versions(&self) -> Result<KubernetesVersions, AgentError> {
        let kept = self.rollout().map(|rollout| rollout.active().kept_versions());
        self.releases.versions().or(kept).ok_or(AgentError::NoVersions)
    }

    /// Returns true if a change of the host's releases may let the tenant start, or be upgraded.
    pub(super) fn awaits_release(&self) -> bool {
        let desired = self.desired.borrow().as_ref().map(TenantIntent::config_digest);
        let active = self.rollout().map(|rollout| &rollout.active().digest);
        self.missing_version().is_some() || desired.as_ref() != active
    }

    fn render_in(&self, intent: &TenantIntent, version: Version, slot: Slot) -> Result<RenderedTenant, AgentError> {
        self.render_with_ports(intent, version, slot, self.ports_in(slot)?)
    }

    /// Returns the ports of a control plane whose API server is in `slot`.
    pub(super) fn ports_in(&self, slot: Slot) -> Result<TenantPorts, AgentError> {
        let port = |usage| self.host.ports.get(&self.tenant, usage);
        Ok(TenantPorts {
            api: port(slot.api_server_name())?,
            kubelet: port(Component::Kwok.name())?,
            pods: port(POD_PORT)?,
            controller_manager: port(Component::ControllerManager.name())?,
            scheduler: port(Component::Scheduler.name())?,
        })
    }

    pub(super) fn render_with_ports(
        &self,
        intent: &TenantIntent,
        version: Version,
        slot: Slot,
        ports: TenantPorts,
    ) -> Result<RenderedTenant, AgentError> {
        let info = self.releases.get(version).unwrap_or(&self.host.info);
        let info = HostInfo {
            layout: info.layout.clone().with_slot(slot),
            ..info.clone()
        };

        // The requested version may be empty, or the target of an upgrade.
        let mut intent = intent.clone();
        intent.kubernetes_version = version.to_string();

        let mut rendered = render(&intent, &info, ports)?;
        if let Some(spec) = rendered.specs.get_mut(&Component::ApiServer) {
            slot.api_server_name().clone_into(&mut spec.name);
        }
        Ok(rendered)
    }

    /// Stores the record if it has changed. A configuration that never worked is not worth keeping.
    pub(super) fn save_record(&mut self) -> Result<(), AgentError> {
        let has_files = self.sandbox.is_some();
        if let Some(record) = &self.record
            && record.rollout.is_proven()
            && has_files
            && self.saved_record != self.record
        {
            record.save(&self.dir)?;
            self.saved_record.clone_from(&self.record);
        }
        Ok(())
    }

    /// Updates what the planner knows about the upgrade.
    pub(super) fn observe_upgrade(&mut self) {
        let now = self.host.clock.mono();
        self.observed.spare = self.spare.as_ref().map(|spare| match &spare.role {
            SpareRole::Candidate { tasks } => Spare::Candidate {
                spec: spare.process.record.spec.clone(),
                ready: tasks.can_take_over(),
                failure: (now >= spare.process.since + CANDIDATE_TIMEOUT).then(|| {
                    let seconds = CANDIDATE_TIMEOUT.as_secs();
                    let reason = tasks.health.borrow().message.clone();
                    format!("the new configuration was not ready after {seconds} s: {reason}")
                }),
            },
            SpareRole::Retired { target, deadline } => Spare::Draining {
                idle: target.as_ref().is_none_or(|target| target.is_idle()),
                deadline: *deadline,
            },
        });
        let api_server = self.running.get(&Component::ApiServer);
        self.observed.stalled = self.exit_messages.contains_key(&Component::ApiServer)
            || self.missing_version().is_some()
            || api_server.is_some_and(|running| now > running.since + CANDIDATE_TIMEOUT);
    }

    /// Returns the stage of the upgrade, if there is one.
    pub(super) fn upgrade_stage(&self) -> Option<UpgradeStage> {
        let rollout = self.rollout()?;
        let is_held = self
            .desired
            .borrow()
            .iter()
            .any(|intent| config::is_held(rollout, intent));
        let previous = match self.spare.as_ref().map(|spare| &spare.role) {
            _ if is_held => Previous::Serving,
            Some(SpareRole::Retired { target: Some(_), .. }) => Previous::Draining,
            _ => Previous::Gone,
        };
        rollout.stage(Activity {
            is_settling: false,
            previous,
            can_verify: self.failing_component().is_none(),
        })
    }

    /// Carries out the next action of the rollout. Returns true if there was one, which makes `plan` obsolete.
    pub(super) async fn advance_rollout(
        &mut self,
        desired: &TenantIntent,
        rendered: &Rendered,
        plan: &Plan,
    ) -> Result<bool, AgentError> {
        let Some(mut record) = self.record.clone() else {
            return Ok(false);
        };

        let clock = &self.host.clock;
        let candidate = self.candidate_spec(rendered);
        let observation = observe(&rendered.active.desired, candidate, &self.observed, plan, clock.mono());

        match record
            .rollout
            .advance(&mut self.upgrade_permit, &observation, clock.wall())
        {
            Action::Wait => return Ok(false),
            Action::Start => {
                // The trial may take a while, and a request to a waking tenant waits for this report.
                self.report(Some(desired));
                self.record = Some(record);
                if let Some((config, candidate)) = &rendered.upcoming {
                    self.start_candidate(&rendered.intent, config, candidate).await;
                }
            }
            Action::Switch => {
                record.slot = record.slot.other();
                record.save(&self.dir)?;
                self.switch(record.rollout.active().version);
                self.saved_record = Some(record.clone());
                self.record = Some(record);
            }
            Action::RollBack(error) => {
                tracing::warn!(tenant = self.tenant, error, "rolled back a new configuration");
                self.record = Some(record);
            }
        }
        Ok(true)
    }

    /// Tells the rollout that its candidate has no process, although it has not failed.
    pub(super) fn requeue_candidate(&mut self) {
        if let Some(record) = &mut self.record {
            record.rollout.requeue(&mut self.upgrade_permit);
        }
    }

    /// Takes over the spare API server of an earlier agent, only to stop it. If it was a candidate, it has lost its
    /// store while it started, and a new one has better chances.
    pub(super) fn adopt_spare(&mut self, process: Process) {
        self.spare = Some(SpareProcess {
            process: self.watch_exit(process),
            role: SpareRole::Retired {
                target: None,
                deadline: Duration::ZERO,
            },
        });
    }

    /// Tries the other programs of the candidate configuration, and then starts its API server. A failure counts
    /// against that configuration.
    async fn start_candidate(&mut self, intent: &TenantIntent, config: &Config, rendered: &RenderedTenant) {
        // New keys change no program, and one that is already broken must not hold up their rotation. A standby
        // runs no other program.
        let active = self.rollout().map(|rollout| &rollout.active().digest);
        if active != Some(&config.digest) && intent.role.runs_controllers() {
            match self.try_clients(intent, config).await {
                Ok(Trial::Passed) => {}
                Ok(Trial::Postponed) => return self.requeue_candidate(),
                Ok(Trial::Failed(message)) => return self.record_failure(message),
                Err(error) => return self.record_failure(error_chain(&error)),
            }
        }

        match self.spawn_candidate(&config.apply_to(intent), rendered) {
            Ok(None) => self.requeue_candidate(),
            Ok(Some((process, tasks))) => {
                self.spare = Some(SpareProcess {
                    process: self.watch_exit(process),
                    role: SpareRole::Candidate { tasks: Box::new(tasks) },
                });
            }
            Err(error) => self.record_failure(error_chain(&error)),
        }
    }

    fn spawn_candidate(
        &mut self,
        intent: &TenantIntent,
        rendered: &RenderedTenant,
    ) -> Result<Option<(Process, ApiTasks)>, AgentError> {
        let Some(spec) = rendered.specs.get(&Component::ApiServer) else {
            return Ok(None);
        };
        self.write_spare_files(intent, rendered)?;
        let address = SocketAddr::new(self.host.info.address, spec.ports.first().copied().unwrap_or_default());
        let tasks = ApiTasks::start(&self.host, intent, self.admin.as_ref(), address, Origin::Candidate)?;
        Ok(self.spawn_spare(spec)?.map(|process| (process, tasks)))
    }

    /// Writes the files of `intent`, which was rendered for the free slot.
    pub(super) fn write_spare_files(&self, intent: &TenantIntent, rendered: &RenderedTenant) -> Result<(), AgentError> {
        files::private_dir(&self.dir.clone().with_slot(self.slot().other()).conf())?;
        for (path, content) in &rendered.files {
            files::write_if_changed(path, content.as_bytes())?;
        }

        // With the same CA, it shares the certificates of the active configuration, which must stay as they are.
        let pki = keys(intent)?;
        if self.rollout().is_some_and(|rollout| rollout.active().keys.ca == pki.ca) {
            return Ok(());
        }
        let now = self.host.clock.wall();
        certificates::ensure(intent, &self.dir, pki, self.host.info.address, now)
    }

    /// Starts a process in the free slot. Returns `None` if its port or the sandbox must be set up first.
    pub(super) fn spawn_spare(&mut self, spec: &ProcessSpec) -> Result<Option<Process>, AgentError> {
        if !self.ensure_free_port(spec)? {
            return Ok(None);
        }
        // The last line of the log explains a failure, so it must be from this process.
        files::remove_file(&self.log_path(&spec.name))?;

        let process = self.spawn(spec)?;
        if let Some(process) = &process {
            // It shares the tenant's memory limit with the API server that has users, which must survive.
            process::set_expendable(process.record(), true);
        }
        Ok(process)
    }

    /// Sends new requests to the candidate, and lets the old API server finish those that it has.
    fn switch(&mut self, version: Version) {
        let Some(SpareProcess {
            process,
            role: SpareRole::Candidate { tasks },
        }) = self.spare.take()
        else {
            return;
        };

        tracing::info!(tenant = self.tenant, %version, "switched to a new API server");
        process::set_expendable(&process.record, false);
        let target = tasks.serve(&self.host, &self.desired);
        self.api_tasks = Some(*tasks);
        self.forget_exits();

        let state = ComponentState::Running(process.record.spec.clone());
        self.observed.components.insert(Component::ApiServer, state);
        let deadline = self.host.clock.mono() + DRAIN_TIMEOUT;
        let old = self.running.insert(Component::ApiServer, process);
        self.spare = old.map(|process| SpareProcess {
            process,
            role: SpareRole::Retired { target, deadline },
        });
    }

    /// Tells the rollout that its candidate has failed, unless it has already dropped that candidate.
    fn record_failure(&mut self, error: String) {
        if let Some(Record { rollout, .. }) = &mut self.record
            && rollout.candidate().is_some()
        {
            tracing::warn!(tenant = self.tenant, error, "rolled back a new configuration");
            rollout.fail(&mut self.upgrade_permit, error, self.host.clock.wall());
        }
    }

    /// Stops the spare API server.
    pub(super) async fn stop_spare(&mut self) -> Result<(), AgentError> {
        let Some(spare) = &self.spare else { return Ok(()) };

        // Only an API server that has had users needs time to shut down.
        let mut grace = Duration::ZERO;
        if let SpareRole::Retired {
            target: Some(target), ..
        } = &spare.role
        {
            target.close();
            grace = STOP_GRACE;
        }

        let records = vec![spare.process.record.clone()];
        let stopped = process::stop_records(&self.dir.run(), records, grace, &*self.host.clock).await;
        stopped.map_err(self.process_error())?;

        tracing::info!(tenant = self.tenant, "stopped the spare API server");
        self.spare = None;
        self.requeue_candidate();
        Ok(())
    }

    /// Handles the exit of the spare API server with `status`.
    pub(super) async fn handle_spare_exit(&mut self, SpareProcess { process, role }: SpareProcess, status: &str) {
        let message = self.exit_message(Component::ApiServer, &process, status);
        match role {
            SpareRole::Candidate { .. } => self.record_failure(format!("the new {message}")),
            SpareRole::Retired { target, .. } => target.iter().for_each(|target| target.close()),
        }
        self.clean_up(&process.record).await;
    }
}
