//! The worker's reports: the state of a tenant, and the reason why it is not ready.

use super::{Goal, Worker};
use crate::runtimes::hosted::error::{Error, with_remedy};
use crate::runtimes::hosted::observed::{NamespaceState, Problem};
use crate::runtimes::hosted::obstacle::Obstacle;
use crate::runtimes::rollout::{Activity, Previous, Status};
use crate::runtimes::vcluster::values::Rendered;
use crate::store::service::StoreGrant;
use crate::store::start_blockers;
use hanse_api::fleet::intent::{ApplyResult, TenantIntent, TenantReport, TenantState, UpgradeStage};

impl Worker<'_> {
    /// Publishes the state of the tenant.
    pub(super) fn report(&self, desired: Option<&TenantIntent>) {
        let (state, message) = self.state(desired);
        // The first report of a new agent must not say that a running tenant is starting.
        let awaits_probe = self.traffic.serving().is_some() && self.traffic.health().message.is_empty();
        if state == TenantState::Starting && awaits_probe && !self.host.status_cache.contains(self.tenant) {
            return;
        }

        let status = Status {
            state,
            message,
            stage: self.upgrade_stage().filter(|_| self.attempt.goal == Goal::Run),
            has_served: self.record.is_proven(),
            is_first_start: !self.record.is_proven(),
            // All programs run in one container, which ends when any of them exits.
            component_failure: None,
        };

        let restarts = self.observed.pods.iter().map(|pod| pod.instance.restarts);
        let crashing = state == TenantState::Unhealthy
            && matches!(
                self.observed.problem(&self.attempt.target),
                Some(Problem::Crashing { .. })
            );
        self.host.status_cache.set(TenantReport {
            tenant: self.tenant.to_owned(),
            epoch: desired.map_or(0, |intent| intent.epoch),
            kubernetes_version: self.traffic.health().version,
            restarts: restarts.max().unwrap_or(0),
            crashing,
            keys: self.attempt.keys.clone(),
            ..status.into_report(self.record.rollout.as_ref(), desired)
        });
    }

    /// Confirms the keys of `intent` once no pod with other keys is left, not even one that is terminating.
    pub(super) fn confirm_keys(&self, intent: &TenantIntent, target: &Rendered) -> Option<ApplyResult> {
        if target.has_own_encryption {
            return Some(ApplyResult {
                error: "its values set --encryption-provider-config, so Hanse's key is not used".to_owned(),
                ..ApplyResult::default()
            });
        }
        let is_alone = self
            .observed
            .pods
            .iter()
            .all(|pod| pod.instance.fingerprint == target.fingerprint);
        intent.confirm_keys().filter(|_| is_alone && self.attempt.has_succeeded)
    }

    fn upgrade_stage(&self) -> Option<UpgradeStage> {
        let previous = if self.is_draining() {
            Previous::Draining
        } else {
            Previous::Gone
        };
        let stage = self.record.rollout.as_ref()?.stage(Activity {
            is_settling: self.traffic.spare().is_some(),
            previous,
            can_verify: false,
        })?;

        match (stage, &self.observed.namespace) {
            // No upgrade can begin there, so none may hide the failure.
            (UpgradeStage::Waiting, NamespaceState::Foreign | NamespaceState::Terminating(_)) => None,
            _ => Some(stage),
        }
    }

    fn last_error(&self) -> Option<&Error> {
        self.error
            .as_ref()
            .or(self.attempt.error.as_ref())
            .map(|(error, _)| error)
    }

    fn state(&self, desired: Option<&TenantIntent>) -> (TenantState, String) {
        let error_or = |progress: &str| self.last_error().map_or_else(|| progress.to_owned(), Error::message);
        let goal = self.attempt.goal;
        let has_succeeded = self.attempt.has_succeeded;
        let is_stopping = desired.is_none_or(TenantIntent::is_sleeping);
        let in_progress = if is_stopping {
            TenantState::Stopping
        } else {
            TenantState::Starting
        };

        match (goal, &self.observed.namespace) {
            (Goal::Sleep, _) if has_succeeded && is_stopping => (TenantState::Sleeping, String::new()),
            (_, NamespaceState::Terminating(blockers)) if !blockers.is_empty() => {
                let problem = format!("namespace {} is being deleted: {blockers}", self.record.namespace);
                (
                    in_progress,
                    with_remedy(&problem, "if this lasts, check the remaining objects"),
                )
            }
            (Goal::Remove, _) if self.record.is_released() => (in_progress, error_or("it is being released")),
            (Goal::Remove, _) => (in_progress, error_or("its release and namespace are being deleted")),
            _ if is_stopping || goal == Goal::Sleep => (in_progress, error_or("its pods are being stopped")),
            _ if self.grant.as_ref().is_some_and(StoreGrant::fenced) => (
                TenantState::Unhealthy,
                "another host has taken over this tenant; the store rejects requests from this host".into(),
            ),
            _ if self.record.is_proven() && self.traffic.health().ready => (TenantState::Ready, error_or("")),
            _ => {
                let Obstacle { message, is_fatal } = self.obstacle();
                let state = if has_succeeded {
                    TenantState::Unhealthy
                } else if is_fatal && self.upgrade_stage().is_none() {
                    TenantState::Failed
                } else {
                    TenantState::Starting
                };
                (state, message)
            }
        }
    }

    /// Returns the reason why the target configuration is not ready.
    pub(super) fn obstacle(&self) -> Obstacle {
        if let Some(error) = self.last_error() {
            return Obstacle {
                message: error.message(),
                is_fatal: !error.retryable(),
            };
        }

        let probe = self.traffic.health().message;
        let progress = match self.observed.problem(&self.attempt.target) {
            Some(Problem::Fatal(message)) => return Obstacle::fatal(message),
            Some(Problem::Crashing { pod, exit, .. }) => {
                let cause = self.last_exit.as_ref().filter(|(exited, _)| exited.uid == pod.uid);
                let cause = cause.map(|(_, cause)| format!(": {cause}")).unwrap_or_default();
                let problem = format!("its control plane keeps exiting ({exit}){cause}");
                return Obstacle::fatal(self.failed_start(&problem, "check its values and `hanse logs`"));
            }
            Some(Problem::Waiting(message) | Problem::Unschedulable(message)) => message,
            None if self.attempt.awaits_controllers => "its controllers have not started".to_owned(),
            None if !probe.is_empty() => probe,
            None if self.record.applied.is_none() => "its chart is being installed".to_owned(),
            None => "its control plane pod is starting".to_owned(),
        };

        if self.attempt.has_succeeded || !self.is_overdue() {
            return Obstacle::temporary(progress);
        }
        let problem = format!("not ready after {} s: {progress}", self.runtime.ready_timeout.as_secs());
        let remedy = format!("check the events in namespace {}", self.record.namespace);
        Obstacle::fatal(self.failed_start(&problem, &remedy))
    }

    /// Describes a start that has failed, with the tenant's objects that may be the cause.
    fn failed_start(&self, problem: &str, remedy: &str) -> String {
        let blockers = [self.starts.blockers.clone(), self.unblockers.blockers()].concat();
        if blockers.is_empty() {
            return with_remedy(problem, remedy);
        }

        let advice = match self.grant {
            Some(_) => start_blockers::describe(&blockers),
            None => format!(
                "check {}; docs/guides/repair.md shows how to start without policies",
                blockers.join(" and ")
            ),
        };
        with_remedy(problem, &advice)
    }
}
