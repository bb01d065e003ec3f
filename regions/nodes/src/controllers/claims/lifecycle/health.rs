//! The faults, the validation and the power of a claim's machine.
//!
//! Each step of a reboot is committed before its call to the provider, and each call can be repeated. Another
//! coordinator therefore continues a reboot, and never starts it again.

use std::time::Duration;

use hanse_api::Conditions;
use hanse_api::condition::{clip, quote};
use hanse_api::duration::age;
use hanse_api::event::Notice;
use hanse_api::nodes::claim::{DRAINED, HEALTHY, INITIALIZED, LAUNCHED, VALIDATED, VALIDATION_FAILED, validation_job};
use hanse_api::nodes::gpus;
use hanse_api::nodes::health::{NodeProblem, ValidationState};
use hanse_api::nodes::power::{ANNOTATION_REBOOT, DesiredPower, PowerState, PowerStatus};
use hanse_api::nodes::report::NodeReport;
use hanse_providers::ProviderError;

use super::{Attempt, DRAIN_GRACE, MIN_UPDATE_INTERVAL, Node, Transition, obstacle};
use crate::provider_calls::attempt::{MAX_ATTEMPTS, Verb};
use crate::release::is_releasing;

/// Time after a reboot in which a node must be ready and free of faults. A server can take half of it to boot.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// Time for the drain before a reboot, if an outage of the tenant cluster has interrupted it.
const RESUMED_DRAIN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Conditions that sound machines have too, while they start or cannot reach their control plane.
const TRANSIENT: [&str; 2] = ["Ready", "NetworkUnavailable"];
const REBOOTING: &str = "Rebooting";

/// Where a validation stands.
enum Verdict {
    Passed,
    Waiting(String),
    Failed(String),
}

impl Transition<'_> {
    /// Returns the first fault of a node, apart from the conditions in `except`.
    fn fault_of(&self, node: &NodeReport, except: &[&str]) -> Option<String> {
        let rules = self.inputs.profile.map_or(&[][..], |profile| &profile.repair_rules);
        let counts = |p: &&NodeProblem| !except.contains(&p.condition.as_str()) && p.repair(rules).is_some();
        let problem = node.problems.iter().find(counts)?;
        Some(clip(&format!("{}: {}", problem.condition, problem.message)))
    }

    /// Records a fault as soon as it is reported, because the machine may be released before its repair is due.
    pub(super) fn track_fault(&mut self) {
        let Node::Present(node) = self.inputs.node else { return };
        // A tenant can create the Node object before there is a machine to quarantine.
        if !self.is_true(LAUNCHED) || self.is_true(DRAINED) || self.status().allocation.is_none() {
            return;
        }
        let fault = self.fault_of(node, &TRANSIENT);
        if self.status().fault.is_empty() {
            self.status().fault = fault.unwrap_or_default();
        } else if fault.is_none()
            && !is_releasing(&self.next.claim)
            && self.status().power.state == PowerState::On
            && self.is_true(HEALTHY)
            && self.has_lasted(HEALTHY, MIN_UPDATE_INTERVAL)
        {
            self.status().fault.clear();
        }
    }

    /// Returns true once a new node has passed its validation, or if it needs none.
    pub(super) fn validate_new_node(&mut self) -> bool {
        let Node::Present(node) = self.inputs.node else {
            return false;
        };
        match self.validate(node) {
            Verdict::Passed => return true,
            Verdict::Waiting(message) => self.wait_for_tenant("Joining", INITIALIZED, "Validating", &message),
            Verdict::Failed(message) if self.has_provider() && node.blocked.is_empty() => {
                self.set(VALIDATED, false, VALIDATION_FAILED, &message);
                self.fail(INITIALIZED, VALIDATION_FAILED, &message);
            }
            Verdict::Failed(message) => {
                let job = validation_job(&self.next.claim);
                let message = format!("{message}; to try again, delete the Job kube-system/{job}");
                self.wait_for_tenant("Joining", INITIALIZED, VALIDATION_FAILED, &message);
            }
        }
        false
    }

    /// Follows the validation Job, which the agent runs while the condition `Validated` is false.
    fn validate(&mut self, node: &NodeReport) -> Verdict {
        let Some(validation) = self.inputs.profile.and_then(|profile| profile.validation.as_ref()) else {
            self.status().conditions.unset(VALIDATED);
            return Verdict::Passed;
        };

        let job = validation_job(&self.next.claim);
        let limit = validation.time_limit();
        let report = node
            .validation
            .clone()
            .filter(|report| report.job == job)
            .unwrap_or_default();
        let waiting = format!("it waits for the validation Job kube-system/{job}");
        self.set(VALIDATED, false, "Validating", &waiting);

        // A node can still appear ready while its machine boots.
        let boot = self.status().power.deadline;
        let is_late = self.has_lasted(VALIDATED, limit) && boot.is_none_or(|time| self.is_due(time));

        let expected = self
            .status()
            .allocation
            .as_ref()
            .map(|held| gpus::total(&held.allocatable));
        let lacks_gpus = validation.request_gpus && Some(gpus::total(&node.allocatable)) < expected;

        let text = quote(&report.message);
        let limit = age(limit);
        let (is_fault, outcome) = match report.state {
            ValidationState::Passed => {
                self.reach(VALIDATED, "the validation Job has succeeded");
                return Verdict::Passed;
            }
            ValidationState::Failed => (true, format!("failed: {text}")),
            _ if !is_late && text.is_empty() => return Verdict::Waiting(waiting),
            _ if !is_late => return Verdict::Waiting(format!("{waiting}, which cannot be created: {text}")),
            ValidationState::Running => (true, format!("did not end within {limit}")),
            ValidationState::Pending if !text.is_empty() => (false, format!("cannot be created: {text}")),
            ValidationState::Pending if lacks_gpus => (true, "found fewer GPUs than the node type has".to_owned()),
            ValidationState::Pending => (
                false,
                format!("did not start within {limit}; check its image and requests"),
            ),
        };

        let message = clip(&format!("the validation Job {outcome}"));
        if is_fault && self.status().fault.is_empty() {
            self.status().fault.clone_from(&message);
        }
        Verdict::Failed(message)
    }

    /// Restarts the time limits that cannot be met while the tenant cluster does not report.
    pub(super) fn pause_checks(&mut self) {
        if !self.is_true(VALIDATED) {
            self.status().conditions.unset(VALIDATED);
        }
        self.status().power.deadline = None;
    }

    /// Takes a standalone machine to its desired power.
    pub(super) fn follow_power(&mut self) {
        let claim = &mut self.next.claim;
        let power = &mut claim.status.power;
        let generation = claim.metadata.generation;
        let wants_reboot = claim.metadata.annotations.remove(ANNOTATION_REBOOT).is_some();
        let is_off = claim.spec.power.state == DesiredPower::Off;
        let is_refused = !power.failure.is_empty() && power.observed_generation == generation;

        let begin = |state| PowerStatus {
            state,
            observed_generation: generation,
            ..PowerStatus::default()
        };
        match power.state {
            PowerState::On if wants_reboot || (is_off && !is_refused) => *power = begin(PowerState::PoweringOff),
            PowerState::On if !is_refused => power.failure.clear(),
            PowerState::Off if !is_off => *power = begin(PowerState::PoweringOn),
            _ => {}
        }

        self.switch(PowerState::On);
        let PowerStatus { state, failure, .. } = self.status().power.clone();
        match state {
            PowerState::On => self.show("Available", &failure),
            state => self.show(&format!("{state:?}"), &failure),
        }
    }

    /// Makes the provider call of the current step, if it has one. `running` is the step of a machine that runs again.
    fn switch(&mut self, running: PowerState) {
        let (on, done) = match self.status().power.state {
            PowerState::PoweringOff => (false, PowerState::Off),
            PowerState::PoweringOn => (true, running),
            _ => return,
        };
        let (word, reason) = if on { ("on", "PoweredOn") } else { ("off", "PoweredOff") };
        let Attempt::Ended(outcome) = self.attempt(Verb::Power(on)) else {
            return;
        };

        let (state, failure) = match outcome {
            Ok(_) => {
                self.record(Notice::normal(reason, format!("the machine is powered {word}")));
                (done, String::new())
            }
            Err(error) => {
                let failure = clip(&format!("the machine cannot be powered {word}: {error}"));
                self.record(Notice::warning("PowerFailed", &failure));
                // The machine may be off, so the call is repeated until it succeeds or the machine is released.
                if on || !matches!(error, ProviderError::Invalid(_)) {
                    if self.count_failure() >= MAX_ATTEMPTS {
                        self.status().power.failure = failure;
                    }
                    return;
                }
                (running, failure)
            }
        };

        self.reset_attempts();
        let power = &mut self.status().power;
        power.state = state;
        power.failure = failure;
    }

    /// Continues the reboot that the node's pool has started. Returns true if there is none, or once it has helped.
    pub(super) fn reboot(&mut self) -> bool {
        match (self.status().power.state, self.inputs.node) {
            (PowerState::On, _) => return true,
            (PowerState::Draining, Node::Unknown) => {}
            (PowerState::Draining, node) => {
                let is_drained = matches!(node, Node::Present(node) if node.drained);
                let limit = self.inputs.now.plus(RESUMED_DRAIN_TIMEOUT);
                let deadline = *self.status().power.deadline.get_or_insert(limit);
                if is_drained || self.is_due(deadline.plus(DRAIN_GRACE)) {
                    let status = self.status();
                    status.power.state = PowerState::PoweringOff;
                    status.power.deadline = None;
                    status.conditions.unset(VALIDATED);
                }
            }
            (PowerState::Off, _) => self.status().power.state = PowerState::PoweringOn,
            (PowerState::PoweringOff | PowerState::PoweringOn, _) => self.switch(PowerState::Checking),
            (PowerState::Checking, _) => {
                if self.has_recovered() {
                    let status = self.status();
                    status.power = PowerStatus::default();
                    status.fault.clear();
                    status.conditions.unset(HEALTHY);
                    self.record(Notice::normal("Repaired", "the node is healthy again"));
                    return true;
                }
            }
        }

        let status = self.status();
        let step = match status.power.state {
            _ if !status.power.failure.is_empty() => status.power.failure.as_str(),
            PowerState::Draining => "the node is being drained for a reboot",
            PowerState::Checking => "the machine was rebooted, and its node is being checked",
            _ => "the machine is being rebooted",
        };
        let message = format!("{step}; its fault was {}", status.fault);
        self.warn(REBOOTING, HEALTHY, REBOOTING, &message)
    }

    /// Returns true once a rebooted node is healthy and validated. After a failure, its pool replaces it.
    fn has_recovered(&mut self) -> bool {
        let node = match self.inputs.node {
            Node::Unknown => return false,
            Node::Absent => None,
            Node::Present(node) => Some(node),
        };

        let limit = self.inputs.now.plus(RECOVERY_TIMEOUT);
        let deadline = *self.status().power.deadline.get_or_insert(limit);
        let is_sound = |node: &&NodeReport| {
            self.fault_of(node, &[]).is_none() && obstacle(&self.next.claim, node, &[], false).is_none()
        };
        let failure = match node.filter(is_sound).map(|node| self.validate(node)) {
            Some(Verdict::Passed) => return true,
            Some(Verdict::Failed(message)) => message,
            None if self.is_due(deadline) => format!("it did not recover within {} of a reboot", age(RECOVERY_TIMEOUT)),
            None | Some(Verdict::Waiting(_)) => return false,
        };

        if self.status().power.failure.is_empty() {
            self.status().power.failure = failure;
        }
        false
    }
}
