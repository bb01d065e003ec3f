//! Pure reconciliation logic: computes the next steps from a tenant's desired and observed state.
//!
//! Each tenant is planned separately, because tenants share nothing but the host. Planning is level-triggered. It
//! depends only on the current state, so it does not matter whether the agent has just started, was disconnected, or
//! missed an intent.
//!
//! The desired state is that of the active configuration. The tenant's rollout decides which one that is, and when the
//! API server of a candidate starts beside it. A plan only stops a second API server that is no longer needed.

use crate::tenant::component::Component;
use crate::tenant::render::{Controllers, DesiredState};
use std::collections::BTreeMap;
use std::time::Duration;

/// State of one component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ComponentState {
    /// The process is running the spec with this digest.
    Running(String),
    /// The process has exited and must not be restarted before this monotonic time.
    Backoff(Duration),
}

/// State of a second API server, which receives no new requests. Deadlines are monotonic times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Spare {
    /// It runs a new configuration.
    Candidate {
        /// Digest of its process spec.
        spec: String,
        /// True if it is ready and can authorize users.
        ready: bool,
        /// The reason why it is not ready, once it has run out of time.
        failure: Option<String>,
    },
    /// It was replaced, and finishes its requests.
    Draining {
        /// True if no request is in flight.
        idle: bool,
        /// Time at which it is stopped regardless.
        deadline: Duration,
    },
}

/// Observed state of a tenant. A component that is not listed is not running.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObservedState {
    /// Digest of the files on disk.
    pub(super) files: Option<String>,
    /// Host epoch that the store socket sends, if the socket is open.
    pub(super) socket: Option<u64>,
    /// Host epoch at which the processes were started, if it was recorded.
    pub(super) epoch: Option<u64>,
    /// State of each component.
    pub(super) components: BTreeMap<Component, ComponentState>,
    /// True if the API server passes `/readyz`.
    pub(super) serving: bool,
    /// True if waiting for the API server to serve may be futile, because it has exited or has run for a long time.
    pub(super) stalled: bool,
    /// The second API server, if one is running.
    pub(super) spare: Option<Spare>,
    /// True if the tenant's directory has been removed.
    pub(super) removed: bool,
}

impl ObservedState {
    /// Returns true if the processes are known to have started at another host epoch than `epoch`.
    pub(super) fn is_from_other_epoch(&self, epoch: u64) -> bool {
        self.epoch.is_some_and(|started| started != epoch)
    }
}

/// A single reconciliation action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Write the required files.
    WriteFiles,
    /// Open the store socket and the tenant's other listeners, or update the host epoch.
    OpenSocket(u64),
    /// Start a process.
    Start(Component),
    /// Stop processes and wait for them to exit.
    Stop(Vec<Component>),
    /// Stop the spare API server and wait for it to exit.
    StopSpare,
    /// Close the store socket and the tenant's other listeners.
    CloseSocket,
    /// Remove the tenant's directory and release its ports.
    Remove,
}

/// The steps to run now, and the time of the next reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Steps to run in order. Plan again afterwards.
    pub(super) steps: Vec<Step>,
    /// Monotonic time at which the earliest backoff or deadline expires.
    pub(super) wake_at: Option<Duration>,
}

impl Plan {
    fn only(step: Step) -> Self {
        Self {
            steps: vec![step],
            wake_at: None,
        }
    }

    fn wake_by(&mut self, time: Duration) {
        self.wake_at = Some(self.wake_at.map_or(time, |wake_at| wake_at.min(time)));
    }
}

/// Computes the next steps for one tenant. `desired` is `None` if the tenant should not run on this host.
/// `candidate` is the digest of the API server's process spec in the configuration that is being tried, if any.
pub(super) fn plan(
    desired: Option<&DesiredState>,
    candidate: Option<&str>,
    observed: &ObservedState,
    now: Duration,
) -> Plan {
    let has_processes = running(observed).next().is_some() || observed.spare.is_some();
    match desired {
        // The data may have been restored. What processes remember of it must not reach the store with the new epoch.
        Some(desired) if has_processes && observed.is_from_other_epoch(desired.epoch) => plan_removal(observed),
        Some(desired) => plan_convergence(desired, candidate, observed, now),
        None => plan_removal(observed),
    }
}

fn running(observed: &ObservedState) -> impl Iterator<Item = (Component, &str)> {
    observed.components.iter().filter_map(|(component, state)| match state {
        ComponentState::Running(spec) => Some((*component, spec.as_str())),
        ComponentState::Backoff(_) => None,
    })
}

fn is_outdated(desired: &DesiredState, component: Component, spec: &str) -> bool {
    desired.components.get(&component).is_none_or(|desired| desired != spec)
}

fn plan_removal(observed: &ObservedState) -> Plan {
    let stop: Vec<Component> = running(observed).map(|(component, _)| component).collect();
    let steps = if !stop.is_empty() {
        vec![Step::Stop(stop)]
    } else if observed.spare.is_some() {
        vec![Step::StopSpare]
    } else if observed.socket.is_some() {
        // Close the socket only now, because a stopping process still finishes its writes.
        vec![Step::CloseSocket]
    } else if !observed.removed {
        vec![Step::Remove]
    } else {
        Vec::new()
    };
    Plan { steps, wake_at: None }
}

fn plan_convergence(desired: &DesiredState, candidate: Option<&str>, observed: &ObservedState, now: Duration) -> Plan {
    let drain_deadline = match observed.spare {
        Some(Spare::Draining { idle: false, deadline }) if now < deadline => Some(deadline),
        _ => None,
    };

    // The old clients keep working while the old API server drains. They stop before it, like any clients. They can
    // reach no other API server, so a hold keeps that one too.
    let has_old_clients = running(observed)
        .any(|(component, spec)| component != Component::ApiServer && is_outdated(desired, component, spec));
    let has_previous = matches!(observed.spare, Some(Spare::Draining { .. }));
    let is_held = desired.controllers == Controllers::Hold && has_old_clients && has_previous;
    let is_draining = drain_deadline.is_some() || is_held;

    // Stop outdated processes before their files change.
    let unwanted = running(observed).filter(|(component, spec)| match component {
        Component::ApiServer => is_outdated(desired, *component, spec),
        _ if desired.controllers == Controllers::Stop => true,
        _ => !is_draining && is_outdated(desired, *component, spec),
    });
    let unwanted: Vec<Component> = unwanted.map(|(component, _)| component).collect();
    if !unwanted.is_empty() {
        return Plan::only(Step::Stop(unwanted));
    }

    let is_spare_obsolete = match &observed.spare {
        Some(Spare::Candidate { spec, .. }) => candidate != Some(spec.as_str()),
        Some(Spare::Draining { .. }) => !is_draining,
        None => false,
    };
    if is_spare_obsolete {
        return Plan::only(Step::StopSpare);
    }

    let mut plan = Plan {
        steps: Vec::new(),
        wake_at: drain_deadline,
    };
    if observed.files.as_ref() != Some(&desired.files) {
        plan.steps.push(Step::WriteFiles);
    }
    if observed.socket != Some(desired.epoch) {
        plan.steps.push(Step::OpenSocket(desired.epoch));
    }

    let api_server_running = matches!(
        observed.components.get(&Component::ApiServer),
        Some(ComponentState::Running(_))
    );
    for component in desired.components.keys().copied() {
        if component != Component::ApiServer && desired.controllers != Controllers::Run {
            continue;
        }
        let due = match observed.components.get(&component) {
            Some(ComponentState::Running(_)) => continue,
            Some(ComponentState::Backoff(until)) => *until,
            None => Duration::ZERO,
        };
        if due > now {
            plan.wake_by(due);
        } else if component == Component::ApiServer || (api_server_running && observed.serving) {
            // Clients start only once the API server is ready. Otherwise they would compete with it for CPU and give up
            // after ten seconds.
            plan.steps.push(Step::Start(component));
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn desired(components: &[Component]) -> DesiredState {
        let components = components
            .iter()
            .map(|component| (*component, "v1".to_owned()))
            .collect();
        DesiredState {
            epoch: 7,
            files: "f1".into(),
            components,
            controllers: Controllers::Run,
        }
    }

    fn observed(components: &[(Component, ComponentState)]) -> ObservedState {
        ObservedState {
            files: Some("f1".into()),
            socket: Some(7),
            components: components.iter().cloned().collect(),
            serving: true,
            ..ObservedState::default()
        }
    }

    fn running_state(spec: &str) -> ComponentState {
        ComponentState::Running(spec.into())
    }

    struct Case {
        name: &'static str,
        desired: DesiredState,
        observed: ObservedState,
        steps: Vec<Step>,
        wake_at: Option<Duration>,
    }

    fn case(
        name: &'static str,
        desired: DesiredState,
        observed: ObservedState,
        steps: Vec<Step>,
        wake_at: Option<Duration>,
    ) -> Case {
        Case {
            name,
            desired,
            observed,
            steps,
            wake_at,
        }
    }

    fn check(cases: Vec<Case>) {
        for Case {
            name,
            desired,
            observed,
            steps,
            wake_at,
        } in cases
        {
            assert_eq!(
                plan(Some(&desired), None, &observed, NOW),
                Plan { steps, wake_at },
                "{name}"
            );
        }
    }

    use Component::{ApiServer, ControllerManager, Kwok, Scheduler};

    #[test]
    fn plan_starts_components_in_order() {
        let core_components = [ApiServer, ControllerManager, Scheduler];
        let later = NOW + Duration::from_secs(3);
        let soon = NOW + Duration::from_secs(1);
        let backoff = |until| ComponentState::Backoff(until);
        check(vec![
            case(
                "a new tenant",
                desired(&core_components),
                ObservedState::default(),
                vec![Step::WriteFiles, Step::OpenSocket(7), Step::Start(ApiServer)],
                None,
            ),
            case(
                "the API server is not ready yet",
                desired(&core_components),
                ObservedState {
                    serving: false,
                    ..observed(&[(ApiServer, running_state("v1"))])
                },
                vec![],
                None,
            ),
            case(
                "the API server is ready",
                desired(&core_components),
                observed(&[(ApiServer, running_state("v1"))]),
                vec![Step::Start(ControllerManager), Step::Start(Scheduler)],
                None,
            ),
            case(
                "everything is running",
                desired(&[ApiServer]),
                observed(&[(ApiServer, running_state("v1"))]),
                vec![],
                None,
            ),
            case(
                "exited processes back off, and the earliest expiry is the wake time",
                desired(&core_components),
                observed(&[
                    (ApiServer, running_state("v1")),
                    (ControllerManager, backoff(later)),
                    (Scheduler, backoff(soon)),
                ]),
                vec![],
                Some(soon),
            ),
            case(
                "the backoff has expired",
                desired(&core_components),
                observed(&[
                    (ApiServer, backoff(NOW)),
                    (ControllerManager, running_state("v1")),
                    (Scheduler, running_state("v1")),
                ]),
                vec![Step::Start(ApiServer)],
                None,
            ),
        ]);
    }

    #[test]
    fn plan_applies_changes_to_a_running_tenant() {
        check(vec![
            case(
                "nodes are no longer wanted",
                desired(&[ApiServer]),
                observed(&[(ApiServer, running_state("v1")), (Kwok, running_state("v1"))]),
                vec![Step::Stop(vec![Kwok])],
                None,
            ),
            case(
                "new keys: stop first, then files, then start",
                desired(&[ApiServer]),
                ObservedState {
                    files: None,
                    ..observed(&[(ApiServer, running_state("v0"))])
                },
                vec![Step::Stop(vec![ApiServer])],
                None,
            ),
            case(
                "processes without a recorded epoch keep running",
                desired(&[ApiServer]),
                ObservedState {
                    socket: None,
                    ..observed(&[(ApiServer, running_state("v1"))])
                },
                vec![Step::OpenSocket(7)],
                None,
            ),
        ]);
    }

    #[test]
    fn role_starts_and_stops_only_the_controllers() {
        for (controllers, present, steps) in [
            (Controllers::Stop, vec![], vec![Step::Start(ApiServer)]),
            (Controllers::Stop, vec![ApiServer], vec![]),
            (Controllers::Stop, vec![ApiServer, Kwok], vec![Step::Stop(vec![Kwok])]),
            (
                Controllers::Run,
                vec![ApiServer],
                vec![Step::Start(Scheduler), Step::Start(Kwok)],
            ),
            (Controllers::Hold, vec![ApiServer, Kwok], vec![]),
        ] {
            let wanted = DesiredState {
                controllers,
                ..desired(&[ApiServer, Scheduler, Kwok])
            };
            let states = Vec::from_iter(present.iter().map(|component| (*component, running_state("v1"))));
            let actual = plan(Some(&wanted), None, &observed(&states), NOW);
            assert_eq!(actual, Plan { steps, wake_at: None }, "{controllers:?} {present:?}");
        }
    }

    #[test]
    fn all_processes_stop_before_the_socket_gets_another_epoch() {
        let step = |now: &ObservedState| plan(Some(&desired(&[ApiServer, Scheduler])), None, now, NOW).steps;
        for (epoch, socket) in [(6, Some(6)), (8, Some(8)), (6, None)] {
            let mut now = ObservedState {
                epoch: Some(epoch),
                socket,
                spare: Some(Spare::Draining {
                    idle: false,
                    deadline: Duration::MAX,
                }),
                ..observed(&[(ApiServer, running_state("v1")), (Scheduler, running_state("v1"))])
            };
            assert_eq!(step(&now), [Step::Stop(vec![ApiServer, Scheduler])]);
            now.components.clear();
            assert_eq!(step(&now), [Step::StopSpare]);
            now.spare = None;
            assert_eq!(step(&now), [Step::OpenSocket(7), Step::Start(ApiServer)]);
        }
    }

    #[test]
    fn plan_removes_an_unassigned_tenant() {
        let mut now = observed(&[
            (Component::ApiServer, running_state("v1")),
            (Component::Kwok, running_state("v1")),
            (Component::Scheduler, ComponentState::Backoff(NOW)),
        ]);
        let step = |observed: &ObservedState| plan(None, None, observed, NOW).steps;
        assert_eq!(step(&now), [Step::Stop(vec![Component::ApiServer, Component::Kwok])]);
        now.components.clear();
        assert_eq!(step(&now), [Step::CloseSocket]);
        now.socket = None;
        assert_eq!(step(&now), [Step::Remove]);
        now.removed = true;
        assert_eq!(step(&now), []);
    }

    #[test]
    fn executing_plans_converges() {
        let desired_state = desired(&Component::ALL);
        let mut now = ObservedState {
            serving: true,
            ..ObservedState::default()
        };
        for (desired, rounds) in [(Some(&desired_state), 3), (None, 4)] {
            for _ in 0..rounds {
                for step in plan(desired, None, &now, NOW).steps {
                    apply(&mut now, step, &desired_state);
                }
            }
            assert_eq!(plan(desired, None, &now, NOW), Plan::default());
        }
        assert!(now.removed && now.components.is_empty());
    }

    fn apply(now: &mut ObservedState, step: Step, desired_state: &DesiredState) {
        match step {
            Step::WriteFiles => now.files = Some(desired_state.files.clone()),
            Step::OpenSocket(epoch) => now.socket = Some(epoch),
            Step::Start(component) => {
                now.components.insert(component, running_state("v1"));
            }
            Step::Stop(components) => components.iter().for_each(|component| {
                now.components.remove(component);
            }),
            Step::CloseSocket => now.socket = None,
            Step::Remove => now.removed = true,
            Step::StopSpare => now.spare = None,
        }
    }

    #[test]
    fn component_names_round_trip() {
        for component in Component::ALL {
            assert_eq!(Component::from_name(component.name()), Some(component));
        }
        assert_eq!(Component::from_name("etcd"), None);
    }
}
