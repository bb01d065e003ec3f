//! The worker's reports: the state of a tenant, and the reason why a replica is not ready.

use super::Worker;
use crate::proxy::egress::UNENFORCED_POLICY;
use crate::runtimes::config;
use crate::runtimes::hosted::error::{Error, with_remedy};
use crate::runtimes::hosted::observed::{OUT_OF_MEMORY, Problem};
use crate::runtimes::hosted::obstacle::Obstacle;
use crate::runtimes::rollout::{Activity, Previous, Rollout, Status};
use crate::store::service::StoreGrant;
use hanse_api::fleet::intent::{ApplyResult, ControlPlaneSize, TenantIntent, TenantReport, TenantState, UpgradeStage};

/// The setting of `vcluster.yaml` with the size of a replica.
const RESOURCES: &str = "controlPlane.statefulSet.resources";

impl Worker<'_> {
    fn resize_error(&self) -> Option<&str> {
        self.state.as_ref()?.resize.as_ref()?.error.as_deref()
    }

    /// Returns the size that counts against the host's capacity.
    fn held_size(&self) -> Option<ControlPlaneSize> {
        let state = self.state.as_ref()?;
        Some(state.resize.as_ref().map_or(state.size, |resize| resize.held))
    }

    /// Describes the new program that has not become healthy in time, if there is one.
    fn verification_failure(&self) -> Option<&str> {
        self.verification.as_ref()?.failure.as_deref()
    }

    fn upgrade_stage(&self) -> Option<UpgradeStage> {
        let state = self.state.as_ref()?;
        let is_held = self.desired.borrow().iter().any(|intent| self.is_held(intent));
        let previous = if self.pods.needs_retired || is_held {
            Previous::Serving
        } else if self.pods.has_retired(state, self.now) {
            Previous::Draining
        } else {
            Previous::Gone
        };
        state.rollout.stage(Activity {
            is_settling: self.pods.ready_candidate.is_some(),
            previous,
            can_verify: self.pods.was_ready && self.verification_failure().is_none(),
        })
    }

    /// Confirms the keys of `intent` once no pod with other keys is left, not even one that is terminating.
    fn confirm_keys(&self, intent: &TenantIntent) -> Option<ApplyResult> {
        let state = self.state.as_ref()?;
        let is_alone = self.pods.observed.pods.iter().all(|pod| state.is_active(pod));
        config::confirm_keys(&state.rollout, intent, is_alone && self.pods.was_ready)
    }

    /// Publishes the state of the tenant.
    pub(super) fn report(&self, desired: Option<&TenantIntent>) {
        // A tenant that was running before this agent started must not appear to be starting.
        if self.traffic.awaits_probe() && !self.host.status_cache.contains(self.tenant) {
            return;
        }

        // One failed probe must not make this agent ask for requests that the others could serve.
        let is_up = self.pods.observed.pods.iter().any(|pod| pod.ready_address.is_some());
        let is_unreached = self.traffic.awaits_probe() || (is_up && !self.traffic.health().ready);
        if self.error.is_none() && !is_unreached {
            self.host.data_paths.set_up(self.tenant);
        }

        let (state, message) = self.state(desired);
        let rollout = self.state.as_ref().map(|state| &state.rollout);
        let is_proven = rollout.is_some_and(Rollout::is_proven);
        let has_served = is_proven && self.pods.was_ready;

        // The controllers start only once their pod has the lease, which is after the switch.
        let crash = self.pods.are_crashing().then_some(message.as_str());
        let crash = crash
            .or(self.verification_failure())
            .filter(|_| state == TenantState::Ready);
        let crashing = crash.is_some();
        let status = Status {
            component_failure: crash.filter(|_| has_served).map(str::to_owned),
            state,
            message,
            stage: self.upgrade_stage(),
            has_served,
            is_first_start: !is_proven,
        };

        // A leaving tenant gets no new grant, so it may still have that of an earlier epoch.
        let epoch = self
            .grant
            .as_ref()
            .filter(|_| self.drain.is_none())
            .map(StoreGrant::epoch);
        let version = rollout.map(|rollout| format!("v{}", rollout.active().version));
        let restarts = self.pods.observed.pods.iter().map(|pod| pod.instance.restarts);
        let ready_replicas = match self.resize_error() {
            Some(_) => 0,
            None => self.pods.ready_replicas(self.state.as_ref()),
        };
        self.host.status_cache.set(TenantReport {
            tenant: self.tenant.to_owned(),
            epoch: epoch.or(desired.map(|intent| intent.epoch)).unwrap_or(0),
            role: self.role,
            drained: self.drain.as_ref().is_some_and(|drain| drain.is_complete),
            kubernetes_version: version.filter(|_| has_served).unwrap_or_default(),
            restarts: restarts.max().unwrap_or(0),
            size: self
                .held_size()
                .or(desired.map(|intent| intent.size))
                .unwrap_or_default(),
            ready_replicas: desired.map(|_| ready_replicas),
            crashing,
            keys: desired.and_then(|intent| self.confirm_keys(intent)),
            ..status.into_report(rollout, desired)
        });
    }

    fn state(&self, desired: Option<&TenantIntent>) -> (TenantState, String) {
        let error_or = |progress: &str| self.error.as_ref().map_or_else(|| progress.to_owned(), Error::message);
        let Obstacle { message, is_fatal } = self.obstacle();
        match desired {
            None => (TenantState::Stopping, error_or("its pods are being stopped")),
            _ if self.drain.is_some() && !self.traffic.health().ready => {
                (TenantState::Stopping, "it is leaving this host".into())
            }
            _ if self.stop_deadline.is_some() => (TenantState::Starting, error_or("its old pods are being stopped")),
            _ if self.grant.as_ref().is_some_and(StoreGrant::fenced) => (
                TenantState::Unhealthy,
                "another host has taken over this tenant; the store rejects requests from this host".into(),
            ),
            _ if self.traffic.is_cut_off(self.now) => (TenantState::Unhealthy, UNENFORCED_POLICY.into()),
            Some(intent) if self.traffic.health().ready => {
                let is_complete = self.pods.ready_replicas(self.state.as_ref()) >= intent.size.replicas;
                let progress = if is_complete { "" } else { &message };
                (TenantState::Ready, error_or(self.resize_error().unwrap_or(progress)))
            }
            _ if self.pods.was_ready => (TenantState::Unhealthy, message),
            _ if is_fatal && self.upgrade_stage().is_none() => (TenantState::Failed, message),
            _ => (TenantState::Starting, message),
        }
    }

    /// Returns the reason why a pod that should run is not ready.
    pub(super) fn obstacle(&self) -> Obstacle {
        if let Some(error) = &self.error {
            return Obstacle {
                message: error.message(),
                is_fatal: !error.retryable(),
            };
        }

        let probe = self.traffic.health().message;
        let is_overdue = self.pods.is_overdue(self.now);
        let progress = match self.pods.problem() {
            Some(Problem::Fatal(message)) => return Obstacle::fatal(message),
            Some(Problem::Unschedulable(problem)) => {
                let remedy = format!("add capacity to its host, or lower {RESOURCES}.requests");
                return Obstacle {
                    message: with_remedy(&problem, &remedy),
                    is_fatal: is_overdue,
                };
            }
            Some(Problem::Crashing { container, exit, .. }) if exit == OUT_OF_MEMORY => {
                return Obstacle::fatal(format!(
                    "{container} keeps running {exit}; raise {RESOURCES}.limits.memory"
                ));
            }
            Some(Problem::Crashing { pod, container, exit }) => {
                let cause = self.pods.last_exit.as_ref().filter(|(exited, _)| exited.uid == pod.uid);
                let cause = cause.map(|(_, cause)| format!(": {cause}")).unwrap_or_default();
                let problem = format!("{container} keeps exiting ({exit}){cause}");
                // The controller manager waits only ten seconds for its API server, which may need much longer.
                let is_fatal = is_overdue || (!cause.is_empty() && !cause.contains("failed to wait for apiserver"));
                let message = with_remedy(&problem, "check its settings and `hanse logs`");
                return Obstacle { message, is_fatal };
            }
            Some(Problem::Waiting(message)) => message,
            None if !probe.is_empty() => probe,
            None => "a control plane pod is starting".to_owned(),
        };

        match &self.namespace {
            Some(namespace) if is_overdue => {
                let name = &namespace.cluster.reader.namespace;
                let remedy = format!("check the events in namespace {name} of its host");
                Obstacle::fatal(with_remedy(&progress, &remedy))
            }
            _ => Obstacle::temporary(progress),
        }
    }
}
