//! The checks of the controller manager and the scheduler in an upgrade: a trial before anything changes, and their
//! health after the switch.

use super::{RunningProcess, Worker};
use crate::error::AgentError;
use crate::process::{self, Process, ProcessRecord, ProcessSpec};
use crate::runtimes::config::Config;
use crate::runtimes::rollout::Rollout;
use crate::tenant::api_tasks::keys;
use crate::tenant::component::Component;
use crate::tenant::component_health::{self, Check};
use crate::tenant::health;
use crate::tenant::render::{RenderedTenant, TenantPorts};
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::supervisor::error_chain;
use std::net::SocketAddr;
use std::time::Duration;

/// Time that a program has to accept its arguments. It usually needs less than a second.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between probes during a trial.
const TRIAL_INTERVAL: Duration = Duration::from_millis(25);

/// Result of the trial of one program, or of all.
pub(super) enum Trial {
    Passed,
    /// The text has the program's own message.
    Failed(String),
    /// Its port or its sandbox must be set up again first.
    Postponed,
}

impl Worker {
    /// Starts the controller manager and the scheduler of `config` one after the other, each until it has accepted its
    /// arguments.
    ///
    /// They use the port, the record and the log of the free slot, so the next agent stops one that is left over. Their
    /// kubeconfigs name port 0, so they cannot act on the tenant.
    pub(super) async fn try_clients(&mut self, intent: &TenantIntent, config: &Config) -> Result<Trial, AgentError> {
        let slot = self.slot().other();
        let ports = self.ports_in(slot)?;
        let ports = TenantPorts {
            api: 0,
            controller_manager: ports.api,
            scheduler: ports.api,
            ..ports
        };
        let intent = &config.apply_to(intent);
        let rendered = self.render_with_ports(intent, config.version, slot, ports)?;
        self.write_spare_files(intent, &rendered)?;

        for (component, spec) in rendered.specs {
            if !component.is_configurable_client() {
                continue;
            }
            let spec = ProcessSpec {
                name: slot.api_server_name().to_owned(),
                connect_ports: Vec::new(),
                ..spec
            };
            let trial = self.try_client(intent, component, &spec).await?;
            if !matches!(trial, Trial::Passed) {
                return Ok(trial);
            }
        }
        Ok(Trial::Passed)
    }

    async fn try_client(
        &mut self,
        intent: &TenantIntent,
        component: Component,
        spec: &ProcessSpec,
    ) -> Result<Trial, AgentError> {
        let Some(mut process) = self.spawn_spare(spec)? else {
            return Ok(Trial::Postponed);
        };
        let trial = self.await_start(intent, component, &mut process).await;

        let records = vec![process.record().clone()];
        let stopped = process::stop_records(&self.dir.run(), records, Duration::ZERO, &*self.host.clock).await;
        stopped.map_err(self.process_error())?;
        trial
    }

    async fn await_start(
        &mut self,
        intent: &TenantIntent,
        component: Component,
        process: &mut Process,
    ) -> Result<Trial, AgentError> {
        let clock = self.host.clock.clone();
        let running = RunningProcess {
            record: process.record().clone(),
            since: clock.mono(),
        };
        let client = self.health_client(intent, &running.record)?;

        loop {
            let Err(problem) = Check::Started.run(component, &client, &*clock).await else {
                return Ok(Trial::Passed);
            };
            if clock.mono() > running.since + TRIAL_TIMEOUT {
                let seconds = TRIAL_TIMEOUT.as_secs();
                let message = format!("the new {} did not start in {seconds} s: {problem}", component.name());
                return Ok(Trial::Failed(message));
            }

            let exit = tokio::select! {
                exit = process.wait() => exit,
                () = clock.sleep(TRIAL_INTERVAL) => continue,
            };
            let status = exit.map_or_else(|error| error_chain(&error), |exit| exit.to_string());
            let message = self.exit_message(component, &running, &status);
            return Ok(Trial::Failed(format!("the new {message}")));
        }
    }

    /// Probes the components that an upgrade replaces, and ends it once all of them work.
    pub(super) async fn verify(&mut self, intent: &TenantIntent, active: &RenderedTenant) -> Result<(), AgentError> {
        if !self.rollout().is_some_and(Rollout::is_verifying) {
            return Ok(());
        }

        // kwok does not depend on the configuration, and the API server has already proved itself. A standby runs
        // nothing else.
        let is_checked = |component: &Component| component.is_configurable_client() && intent.role.runs_controllers();
        let components = active.desired.components.iter();
        for (component, spec) in components.filter(|(component, _)| is_checked(component)) {
            let running = self.running.get(component);
            let Some(running) = running.filter(|running| running.record.spec == *spec) else {
                return Ok(());
            };
            let client = self.health_client(intent, &running.record)?;
            if let Err(problem) = Check::Working.run(*component, &client, &*self.host.clock).await {
                let elapsed = self.host.clock.mono().saturating_sub(running.since);
                self.unhealthy = component_health::failure(*component, &problem, elapsed);
                return Ok(());
            }
        }

        self.unhealthy = None;
        if let Some(record) = &mut self.record {
            record.rollout.mark_verified();
        }
        Ok(())
    }

    fn health_client(&self, intent: &TenantIntent, record: &ProcessRecord) -> Result<kube::Client, AgentError> {
        let port = record.ports.first().copied().unwrap_or_default();
        let address = SocketAddr::new(self.host.info.address, port);
        health::client(&self.tenant, address, keys(intent)?, None)
    }
}
