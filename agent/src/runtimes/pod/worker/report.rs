//! The worker's reports: the state of a tenant, and the reason why a replica is not ready.

use super::{Cluster, Session, Worker};
use crate::plan::Component;
use crate::proxy::egress::UNENFORCED_POLICY;
use crate::runtimes::hosted::error::{Error, with_remedy};
use crate::runtimes::hosted::observed::{OUT_OF_MEMORY, Pod, Problem};
use crate::store::service::StoreGrant;
use hanse_api::fleet::intent::{ApplyResult, ControlPlaneSize, TenantIntent, TenantReport, TenantState, UpgradeStage};

/// The setting of `vcluster.yaml` with the size of a replica.
const RESOURCES: &str = "controlPlane.statefulSet.resources";

impl Session<'_> {
    /// Returns the number of ready pods of the desired size. During an upgrade, it counts those that may serve.
    pub(super) fn ready_replicas(&self) -> u32 {
        let counts = |pod: &&Pod| match &self.state {
            Some(state) if state.candidate.is_some() => state.is_active(pod),
            _ => pod.instance.fingerprint == self.target.0,
        };
        let pods = self.observed.pods.iter().filter(counts);
        pods.map(|pod| u32::from(pod.ready_address.is_some())).sum()
    }

    fn resize_error(&self) -> Option<&str> {
        self.state.as_ref()?.resize.as_ref()?.error.as_deref()
    }

    /// Returns the size that counts against the host's capacity.
    fn held_size(&self) -> Option<ControlPlaneSize> {
        let state = self.state.as_ref()?;
        Some(state.resize.as_ref().map_or(state.size, |resize| resize.held))
    }

    /// Returns true from the switch to a new configuration until its controller manager and its scheduler work.
    pub(super) fn is_verifying(&self) -> bool {
        self.was_ready && self.state.as_ref().is_some_and(|state| state.configs.is_verifying)
    }

    /// Describes the new program that has not become healthy in time, if there is one.
    fn verification_failure(&self) -> Option<&str> {
        self.verification.as_ref()?.failure.as_deref()
    }

    /// Returns true if the upgrade waits for a pod of the previous configuration to end.
    pub(super) fn has_retired_pod(&self, is_overdue: bool) -> bool {
        let Some(state) = &self.state else { return false };
        // A pod on a lost node never ends, and must not keep the upgrade open.
        let is_left = |pod: &Pod| state.is_retired(pod) && !(pod.is_terminating && is_overdue);
        self.observed.pods.iter().any(is_left)
    }

    fn upgrade_stage(&self, is_overdue: bool) -> Option<UpgradeStage> {
        match &self.state.as_ref()?.candidate {
            _ if self.settling.is_some() || self.needs_retired => Some(UpgradeStage::Verifying),
            Some(_) => Some(UpgradeStage::Starting),
            None if self.is_pending => Some(UpgradeStage::Waiting),
            None if self.has_retired_pod(is_overdue) => Some(UpgradeStage::Draining),
            None if self.is_verifying() && self.verification_failure().is_none() => Some(UpgradeStage::Verifying),
            None => None,
        }
    }

    /// Confirms the keys of `intent` once no pod with other keys is left, not even one that is terminating.
    fn encryption(&self, intent: &TenantIntent) -> Option<ApplyResult> {
        let state = self.state.as_ref()?;
        let is_alone = self.observed.pods.iter().all(|pod| state.is_active(pod));
        state.configs.encryption(intent, is_alone && self.was_ready)
    }

    /// Returns true if no replica has a controller manager and a scheduler that keep running.
    fn is_crashing(&self) -> bool {
        let crashes = |pod: &Pod| match &pod.problem {
            Some(Problem::Crashing { container, .. }) => container != Component::ApiServer.name(),
            _ => false,
        };
        !self.observed.pods.is_empty() && self.observed.pods.iter().all(crashes)
    }
}

impl Worker<'_> {
    /// Publishes the state of the tenant.
    pub(super) fn report(&self, desired: Option<&TenantIntent>) {
        // A tenant that was running before this agent started must not appear to be starting.
        if self.traffic.awaits_probe() && !self.host.status_cache.contains(self.tenant) {
            return;
        }

        // One failed probe must not make this agent ask for requests that the others could serve.
        let is_up = self.session.observed.pods.iter().any(|pod| pod.ready_address.is_some());
        let is_unreached = self.traffic.awaits_probe() || (is_up && !self.traffic.health().ready);
        if self.error.is_none() && !is_unreached {
            self.host.data_paths.set_up(self.tenant);
        }

        let session = &self.session;
        let (state, message) = self.state(desired);
        let proven = session
            .state
            .as_ref()
            .map(|state| &state.configs)
            .filter(|configs| configs.proven);

        let rolled_back = proven.and_then(|configs| configs.failure.clone());
        let start_failure = desired.filter(|_| state == TenantState::Failed && proven.is_none());
        let failure = rolled_back.map(|failure| (failure.digest, failure.error));
        let failure = failure.or_else(|| start_failure.map(|intent| (intent.config_digest(), message.clone())));

        let serving = proven.filter(|_| session.was_ready);
        // The controllers start only once their pod has the lease, which is after the switch.
        let crash = session.is_crashing().then_some(message.as_str());
        let crash = crash
            .or(session.verification_failure())
            .filter(|_| state == TenantState::Ready);
        let crashing = crash.is_some();
        let crash = serving
            .zip(crash)
            .map(|(configs, error)| (configs.active.digest.clone(), error.to_owned()));
        let failure = failure.or(crash);

        let epoch = session.grant.as_ref().map(StoreGrant::epoch);
        let restarts = session.observed.pods.iter().map(|pod| pod.instance.restarts);
        self.host.status_cache.set(TenantReport {
            tenant: self.tenant.to_owned(),
            epoch: epoch.or(desired.map(|intent| intent.epoch)).unwrap_or(0),
            state,
            message,
            kubernetes_version: serving
                .map(|configs| format!("v{}", configs.active.version))
                .unwrap_or_default(),
            restarts: restarts.max().unwrap_or(0),
            size: session
                .held_size()
                .or(desired.map(|intent| intent.size))
                .unwrap_or_default(),
            ready_replicas: desired.map(|_| session.resize_error().map_or_else(|| session.ready_replicas(), |_| 0)),
            config_digest: serving.map(|configs| configs.active.digest.clone()).unwrap_or_default(),
            upgrade: desired.and_then(|_| session.upgrade_stage(self.is_overdue())),
            failed_config: failure.map(|(digest, error)| ApplyResult {
                digest,
                error,
                ..ApplyResult::default()
            }),
            crashing,
            encryption: desired.and_then(|intent| session.encryption(intent)),
            ..TenantReport::default()
        });
    }

    fn state(&self, desired: Option<&TenantIntent>) -> (TenantState, String) {
        let session = &self.session;
        let error_or = |progress: &str| self.error.as_ref().map_or_else(|| progress.to_owned(), Error::message);
        let (message, is_fatal) = self.obstacle();
        match desired {
            None => (TenantState::Stopping, error_or("its pods are being stopped")),
            _ if session.stop_deadline.is_some() => (TenantState::Starting, error_or("its old pods are being stopped")),
            _ if session.grant.as_ref().is_some_and(StoreGrant::fenced) => (
                TenantState::Unhealthy,
                "another host has taken over this tenant; the store rejects requests from this host".into(),
            ),
            _ if self.traffic.is_cut_off(self.now) => (TenantState::Unhealthy, UNENFORCED_POLICY.into()),
            Some(intent) if self.traffic.health().ready => {
                let is_complete = session.ready_replicas() >= intent.size.replicas;
                let progress = if is_complete { "" } else { &message };
                (TenantState::Ready, error_or(session.resize_error().unwrap_or(progress)))
            }
            _ if session.was_ready => (TenantState::Unhealthy, message),
            _ if is_fatal && session.upgrade_stage(self.is_overdue()).is_none() => (TenantState::Failed, message),
            _ => (TenantState::Starting, message),
        }
    }

    pub(super) fn is_overdue(&self) -> bool {
        !self.session.target.0.is_empty() && self.now >= self.ready_deadline()
    }

    /// Returns the reason why a pod that should run is not ready, and true if waiting is unlikely to help.
    pub(super) fn obstacle(&self) -> (String, bool) {
        if let Some(error) = &self.error {
            return (error.message(), !error.retryable());
        }
        let (session, probe) = (&self.session, self.traffic.health().message);
        let is_overdue = self.is_overdue();
        let progress = match session.observed.problem(&session.target.0) {
            Some(Problem::Fatal(message)) => return (message, true),
            Some(Problem::Unschedulable(problem)) => {
                let remedy = format!("add capacity to its host, or lower {RESOURCES}.requests");
                return (with_remedy(&problem, &remedy), is_overdue);
            }
            Some(Problem::Crashing { container, exit, .. }) if exit == OUT_OF_MEMORY => {
                return (
                    format!("{container} keeps running {exit}; raise {RESOURCES}.limits.memory"),
                    true,
                );
            }
            Some(Problem::Crashing { pod, container, exit }) => {
                let cause = session.last_exit.as_ref().filter(|(exited, _)| exited.uid == pod.uid);
                let cause = cause.map(|(_, cause)| format!(": {cause}")).unwrap_or_default();
                let problem = format!("{container} keeps exiting ({exit}){cause}");
                // The controller manager waits only ten seconds for its API server, which may need much longer.
                let is_fatal = is_overdue || !cause.is_empty() && !cause.contains("failed to wait for apiserver");
                return (with_remedy(&problem, "check its settings and `hanse logs`"), is_fatal);
            }
            Some(Problem::Waiting(message)) => message,
            None if !probe.is_empty() => probe,
            None => "a control plane pod is starting".to_owned(),
        };
        match session.cluster.as_ref().filter(|_| is_overdue) {
            Some(Cluster(reader)) => {
                let remedy = format!("check the events in namespace {} of its host", reader.namespace);
                (with_remedy(&progress, &remedy), true)
            }
            None => (progress, false),
        }
    }
}
