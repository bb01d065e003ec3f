//! The state machine that changes the configuration of a control plane, under every runtime
//! (docs/design/control-planes.md#the-rollout).
//!
//! A worker passes the intent to [`Rollout::follow`], and what it observes to [`Rollout::advance`]. It stores the
//! rollout, and carries out the [`Action`]. The rollout does no I/O, and reads no clock.
//!
//! - `permit`: a tenant's place in the queue for upgrades on its host.
//! - `failure`: the retries of a failed configuration.
//! - `report`: what the servers learn about a rollout.

mod failure;
mod permit;
mod report;
#[cfg(test)]
pub(super) mod tests;

pub(super) use permit::Permit;
pub(super) use report::{Activity, Previous, Status};

use failure::Failure;
use hanse_api::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time added to the wait for a retry, so that a retry that is due but cannot begin causes no busy loop.
const RETRY_MARGIN: Duration = Duration::from_secs(1);

/// A configuration of a control plane, in the form that its runtime needs.
pub(super) trait Configuration: Clone + PartialEq {
    /// Returns the `config_digest` of the intent that asked for it.
    fn digest(&self) -> &str;
}

/// The configurations of one tenant on one host.
///
/// The intent has only the desired configuration. The rollout is stored on the host, so that the active one is
/// restarted as it was after a rollback, even by another agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rollout<C> {
    active: C,
    phase: Phase<C>,
    /// True from a switch until the controller manager and the scheduler work. It is not a phase, because the next
    /// candidate may be their repair, and its rollback must not end the check.
    is_verifying: bool,
    /// Failure of the desired version and settings.
    upgrade_failure: Option<Failure>,
    /// Failure of the active configuration with new keys.
    key_failure: Option<Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase<C> {
    /// The active configuration has never worked. There is nothing to preserve, so a new rollout replaces this one.
    Unproven,
    /// There is nothing to try.
    Steady,
    /// The candidate waits for the active configuration to start, for capacity, or for a permit.
    Waiting(Candidate<C>),
    /// The candidate runs, and receives no requests.
    Trying(Candidate<C>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Candidate<C> {
    config: C,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Purpose {
    Upgrade,
    KeyRotation,
}

/// What an intent asks for, compared with the active configuration.
pub(super) struct Request<C> {
    /// The `config_digest` of the intent.
    pub(super) digest: String,
    /// The active configuration, with the changes that apply without a candidate.
    pub(super) active: C,
    pub(super) upgrade: Upgrade<C>,
    /// The active configuration with the keys of the intent, if it has others.
    pub(super) with_new_keys: Option<C>,
}

/// The change of the version or the settings that an intent asks for.
pub(super) enum Upgrade<C> {
    None,
    To(C),
    /// Its programs are not on the host yet, which is not a failure.
    Unavailable,
    /// It is rejected for this reason.
    Invalid(String),
}

/// What a runtime observes of one tenant.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    /// Monotonic time of the observation.
    pub(super) at: Duration,
    pub(super) active: ActiveState,
    /// True if the runtime can start a candidate now.
    pub(super) has_capacity: bool,
    pub(super) successor: Option<Successor>,
    /// The reason why the candidate is not ready, if waiting is unlikely to help.
    pub(super) candidate_failure: Option<String>,
}

/// The state of the API server of the active configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ActiveState {
    #[default]
    Starting,
    Serving,
    /// It does not serve, and waiting is unlikely to help.
    Failing,
}

/// A ready API server that should take over. It runs the candidate if there is one, and else the active configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Successor {
    /// Monotonic time since which it has been ready without a restart.
    pub(super) ready_since: Duration,
    /// Time for which it must stay ready.
    pub(super) settle_time: Duration,
    /// True if its controllers already work, so that no check follows the switch.
    pub(super) has_controllers: bool,
}

/// What a runtime has to do after [`Rollout::advance`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Wait,
    /// Start the candidate.
    Start,
    /// Store the rollout, and only then send requests to the successor. Once a configuration has served a request, no
    /// later agent may go back to the old one.
    Switch,
    /// Stop the candidate, which has failed for this reason.
    RollBack(String),
}

impl<C: Configuration> Rollout<C> {
    /// Returns the rollout of a tenant that has not worked on this host since it arrived or woke. The tenant starts
    /// with the `previous` configuration if there is one, so that every change is tried as a candidate.
    ///
    /// # Errors
    ///
    /// Returns the error of `desired` if there is no previous configuration.
    pub(super) fn start<E>(previous: Option<C>, desired: Result<C, E>) -> Result<Self, E> {
        let phase = match previous {
            Some(_) => Phase::Steady,
            None => Phase::Unproven,
        };
        Ok(Self {
            active: previous.map_or(desired, Ok)?,
            phase,
            is_verifying: false,
            upgrade_failure: None,
            key_failure: None,
        })
    }

    /// Returns the configuration that may receive requests.
    pub(super) fn active(&self) -> &C {
        &self.active
    }

    /// Returns the configuration that should run beside the active one.
    pub(super) fn candidate(&self) -> Option<&C> {
        match &self.phase {
            Phase::Trying(candidate) => Some(&candidate.config),
            Phase::Unproven | Phase::Steady | Phase::Waiting(_) => None,
        }
    }

    /// Returns the configuration that is being tried, or waits for that.
    pub(super) fn upcoming(&self) -> Option<&C> {
        match &self.phase {
            Phase::Waiting(candidate) | Phase::Trying(candidate) => Some(&candidate.config),
            Phase::Unproven | Phase::Steady => None,
        }
    }

    /// Returns true if the active configuration has worked.
    pub(super) fn is_proven(&self) -> bool {
        self.phase != Phase::Unproven
    }

    /// Records that the active configuration has been ready.
    pub(super) fn mark_proven(&mut self) {
        if !self.is_proven() {
            self.phase = Phase::Steady;
        }
    }

    /// Returns true if the runtime should check the controller manager and the scheduler.
    pub(super) fn is_verifying(&self) -> bool {
        self.is_verifying
    }

    /// Records that the controller manager and the scheduler work.
    pub(super) fn mark_verified(&mut self) {
        self.is_verifying = false;
    }

    /// Records that the controller manager and the scheduler need another check.
    pub(super) fn mark_unverified(&mut self) {
        self.is_verifying = true;
    }

    /// Chooses the candidate for `request`. One that replaces another has to queue again: each has its own deadline, so
    /// a tenant could otherwise keep a permit for ever.
    pub(super) fn follow(&mut self, request: Request<C>, now: Timestamp) {
        if !self.is_proven() {
            return;
        }
        self.active = request.active;

        let upgrade = self.due_upgrade(&request.digest, request.upgrade, now);
        let rotation = self.due_rotation(request.with_new_keys, now);

        // An upgrade brings the new keys with it. One that was rolled back does not hold them up.
        self.phase = match (upgrade.or(rotation), &self.phase) {
            (Some(wanted), Phase::Trying(running)) if wanted == *running => Phase::Trying(wanted),
            (Some(wanted), _) => Phase::Waiting(wanted),
            (None, _) => Phase::Steady,
        };
    }

    fn due_upgrade(&mut self, digest: &str, upgrade: Upgrade<C>, now: Timestamp) -> Option<Candidate<C>> {
        let is_applied = matches!(upgrade, Upgrade::None);
        self.upgrade_failure
            .take_if(|failure| is_applied || failure.digest != digest);

        let earlier = self.upgrade_failure.as_ref();
        if earlier.is_some_and(|failure| now < failure.retry_at) {
            return None;
        }

        match upgrade {
            Upgrade::None | Upgrade::Unavailable => None,
            Upgrade::To(config) => Some(Candidate {
                config,
                purpose: Purpose::Upgrade,
            }),
            Upgrade::Invalid(error) => {
                self.upgrade_failure = Some(Failure::after(earlier, digest, error, now));
                None
            }
        }
    }

    fn due_rotation(&mut self, with_new_keys: Option<C>, now: Timestamp) -> Option<Candidate<C>> {
        let Some(config) = with_new_keys else {
            self.key_failure = None;
            return None;
        };

        let is_due = self.key_failure.as_ref().is_none_or(|failure| now >= failure.retry_at);
        is_due.then_some(Candidate {
            config,
            purpose: Purpose::KeyRotation,
        })
    }

    /// Takes the transition that `observed` calls for, and requests, uses or releases the tenant's `permit`.
    pub(super) fn advance<T>(&mut self, permit: &mut Permit<T>, observed: &Observation, now: Timestamp) -> Action {
        let has_settled = |successor: &Successor| observed.at >= successor.ready_since + successor.settle_time;
        if let Some(successor) = observed.successor.filter(has_settled) {
            self.promote(successor);
            permit.release();
            return Action::Switch;
        }

        // A tenant that wakes serves requests first. If it cannot, the candidate may be the remedy.
        let may_start = observed.has_capacity && observed.active != ActiveState::Starting;
        match &self.phase {
            Phase::Waiting(candidate) if may_start => {
                if !permit.use_or_request() {
                    return Action::Wait;
                }
                self.phase = Phase::Trying(candidate.clone());
                Action::Start
            }
            Phase::Trying(_) => {
                let Some(error) = &observed.candidate_failure else {
                    return Action::Wait;
                };
                self.fail(permit, error.clone(), now);
                Action::RollBack(error.clone())
            }
            Phase::Unproven | Phase::Steady | Phase::Waiting(_) => {
                permit.release();
                Action::Wait
            }
        }
    }

    fn promote(&mut self, successor: Successor) {
        let Phase::Trying(candidate) = &self.phase else { return };

        if candidate.purpose == Purpose::Upgrade {
            self.upgrade_failure = None;
        }
        self.key_failure = None;

        self.active = candidate.config.clone();
        self.is_verifying = !successor.has_controllers;
        self.phase = Phase::Steady;
    }

    /// Gives up the upcoming configuration until its retry is due.
    pub(super) fn fail<T>(&mut self, permit: &mut Permit<T>, error: String, now: Timestamp) {
        let (Phase::Waiting(candidate) | Phase::Trying(candidate)) = &self.phase else {
            return;
        };

        let failure = match candidate.purpose {
            Purpose::Upgrade => &mut self.upgrade_failure,
            Purpose::KeyRotation => &mut self.key_failure,
        };
        *failure = Some(Failure::after(failure.as_ref(), candidate.config.digest(), error, now));

        self.phase = Phase::Steady;
        permit.release();
    }

    /// Sends the candidate back to the queue, because it was interrupted through no fault of its own.
    pub(super) fn requeue<T>(&mut self, permit: &mut Permit<T>) {
        if let Phase::Trying(candidate) = &self.phase {
            self.phase = Phase::Waiting(candidate.clone());
        }
        permit.release();
    }

    /// Lets failed configurations be tried at once, because their cause may be gone.
    pub(super) fn forget_failures(&mut self) {
        self.upgrade_failure = None;
        self.key_failure = None;
    }

    /// Returns the time from `now` after which [`Self::follow`] tries a failed configuration again.
    pub(super) fn retry_in(&self, now: Timestamp) -> Option<Duration> {
        if self.phase != Phase::Steady {
            return None;
        }
        let failures = self.upgrade_failure.iter().chain(&self.key_failure);
        failures.map(|failure| failure.retry_at.since(now) + RETRY_MARGIN).min()
    }
}
