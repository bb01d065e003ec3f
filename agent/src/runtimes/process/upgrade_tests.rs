//! Tests of the rollout together with the plans for processes.

use super::observation::observe;
use crate::runtimes::process::plan::{ComponentState, ObservedState, Plan, Spare, Step, plan};
use crate::runtimes::rollout::tests::{self as fixtures, Named, failed_config, proven, request, trying, waiting};
use crate::runtimes::rollout::{Action, Permit, Rollout};
use crate::tenant::component::Component::{ApiServer, Scheduler};
use crate::tenant::render::{Controllers, DesiredState};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::time::Duration;

const NOW: Duration = Duration::from_secs(100);
const LATER: Duration = Duration::from_secs(160);

fn desired(config: &str) -> DesiredState {
    DesiredState {
        epoch: 7,
        files: "f".into(),
        components: BTreeMap::from([(ApiServer, config.to_owned()), (Scheduler, config.to_owned())]),
        controllers: Controllers::Run,
    }
}

fn observed(api_server: &str, scheduler: &str, spare: Option<Spare>) -> ObservedState {
    let running = |spec: &str| ComponentState::Running(spec.to_owned());
    ObservedState {
        files: Some("f".into()),
        socket: Some(7),
        components: BTreeMap::from([(ApiServer, running(api_server)), (Scheduler, running(scheduler))]),
        serving: true,
        spare,
        ..ObservedState::default()
    }
}

/// Plans and advances as the worker does, on a host that always has a free permit.
fn decide(rollout: &mut Rollout<Named>, observed: &ObservedState, now: Duration) -> (Action, Vec<Step>) {
    let desired = desired(rollout.active().name);
    let candidate = rollout.candidate().map(|config| config.name);
    let plan = plan(Some(&desired), candidate, observed, now);

    let observation = observe(&desired, candidate, observed, &plan, now);
    let action = rollout.advance(&mut Permit::Granted(()), &observation, fixtures::NOW);
    (action, plan.steps)
}

fn candidate(spec: &str, ready: bool, failure: Option<&str>) -> Option<Spare> {
    Some(Spare::Candidate {
        spec: spec.to_owned(),
        ready,
        failure: failure.map(str::to_owned),
    })
}

#[test]
fn candidate_takes_over_only_when_it_is_ready() {
    let stop = || vec![Step::StopSpare];
    let roll_back = Action::RollBack("late".into());
    for (mut rollout, spare, action, steps) in [
        (waiting(), None, Action::Start, vec![]),
        (trying(), candidate("new", false, None), Action::Wait, vec![]),
        (trying(), candidate("new", true, None), Action::Switch, vec![]),
        (trying(), candidate("new", false, Some("late")), roll_back, vec![]),
        (trying(), candidate("other", true, None), Action::Wait, stop()),
        // Only the other programs of the next candidate differ, and they have not had their trial.
        (waiting(), candidate("new", true, None), Action::Wait, stop()),
        (proven("old"), candidate("new", true, None), Action::Wait, stop()),
    ] {
        let observed = observed("old", "old", spare);
        assert_eq!(decide(&mut rollout, &observed, NOW), (action, steps), "{observed:?}");
    }
}

#[test]
fn candidate_of_another_epoch_does_not_take_over() {
    let observed = ObservedState {
        epoch: Some(6),
        ..observed("old", "old", candidate("new", true, None))
    };
    let stop = vec![Step::Stop(vec![ApiServer, Scheduler])];
    assert_eq!(decide(&mut trying(), &observed, NOW), (Action::Wait, stop));
}

#[test]
fn candidate_waits_for_the_active_api_server_unless_that_is_stalled() {
    for (stalled, action) in [(false, Action::Wait), (true, Action::Start)] {
        let observed = ObservedState {
            serving: false,
            stalled,
            ..observed("old", "old", None)
        };
        assert_eq!(decide(&mut waiting(), &observed, NOW), (action, vec![]));
    }
}

#[test]
fn old_processes_stop_once_the_old_api_server_has_drained() {
    for (scheduler, idle, deadline, steps, wake_at) in [
        ("old", false, LATER, vec![], Some(LATER)),
        ("old", true, LATER, vec![Step::Stop(vec![Scheduler])], None),
        ("old", false, NOW, vec![Step::Stop(vec![Scheduler])], None),
        ("new", true, LATER, vec![Step::StopSpare], None),
    ] {
        let observed = observed("new", scheduler, Some(Spare::Draining { idle, deadline }));
        assert_eq!(
            plan(Some(&desired("new")), None, &observed, NOW),
            Plan { steps, wake_at }
        );
    }
}

#[test]
fn hold_keeps_the_old_controllers_with_their_api_server_and_starts_no_new_ones() {
    let held = DesiredState {
        controllers: Controllers::Hold,
        ..desired("new")
    };
    let steps = |observed: &ObservedState| plan(Some(&held), None, observed, LATER).steps;

    let drained = Spare::Draining {
        idle: true,
        deadline: NOW,
    };
    let mut now = observed("new", "old", Some(drained));
    assert_eq!(steps(&now), []);

    let without_api_server = observed("new", "old", None);
    assert_eq!(steps(&without_api_server), [Step::Stop(vec![Scheduler])]);

    now.components.remove(&Scheduler);
    assert_eq!(steps(&now), [Step::StopSpare]);
    now.spare = None;
    assert_eq!(steps(&now), []);
}

/// A host on which every configuration except `bad` becomes ready.
#[derive(Debug)]
struct Model {
    requested: Option<&'static str>,
    rollout: Rollout<Named>,
    observed: ObservedState,
    now: Duration,
}

impl Model {
    /// Carries out one action or one plan. Returns false if there is nothing to do.
    fn reconcile(&mut self) -> bool {
        let (action, steps) = match self.requested {
            Some(name) => {
                self.rollout.follow(request(&self.rollout, name, 0), fixtures::NOW);
                decide(&mut self.rollout, &self.observed, self.now)
            }
            None => (Action::Wait, plan(None, None, &self.observed, self.now).steps),
        };

        let observed = &mut self.observed;
        match action {
            Action::Wait => {
                steps.iter().for_each(|step| self.execute(step));
                return !steps.is_empty();
            }
            Action::Start => {
                assert!(observed.spare.is_none() && observed.files.is_some() && observed.socket.is_some());
                observed.spare = candidate(self.rollout.candidate().unwrap().name, false, None);
            }
            Action::Switch => {
                let Some(Spare::Candidate { spec, ready: true, .. }) = observed.spare.take() else {
                    panic!("requests go to an API server that is not ready");
                };
                let old = observed.components.insert(ApiServer, ComponentState::Running(spec));
                let deadline = self.now + LATER;
                observed.spare = old.map(|_| Spare::Draining { idle: false, deadline });
            }
            Action::RollBack(_) => {}
        }
        true
    }

    fn pass_deadlines(&mut self) {
        self.now += LATER;
        if let Some(Spare::Candidate { failure, .. }) = &mut self.observed.spare {
            *failure = Some("late".into());
        }
    }

    fn execute(&mut self, step: &Step) {
        let observed = &mut self.observed;
        match step {
            Step::WriteFiles => {
                observed.files = Some("f".into());
                observed.removed = false;
            }
            Step::OpenSocket(epoch) => observed.socket = Some(*epoch),
            Step::Start(component) => {
                let state = ComponentState::Running(self.rollout.active().name.to_owned());
                assert_eq!(observed.components.insert(*component, state), None);
            }
            Step::Stop(components) => {
                assert!(
                    self.requested.is_none() || !components.contains(&ApiServer),
                    "requests would fail"
                );
                observed
                    .components
                    .retain(|component, _| !components.contains(component));
            }
            Step::StopSpare => {
                observed.spare = None;
                self.rollout.requeue(&mut Permit::Used(()));
            }
            Step::CloseSocket => observed.socket = None,
            Step::Remove => {
                assert!(
                    observed.components.is_empty() && observed.spare.is_none(),
                    "a process is orphaned"
                );
                observed.files = None;
                observed.removed = true;
            }
        }
    }

    fn make_progress(&mut self) {
        self.observed.serving = self.observed.components.contains_key(&ApiServer);
        if let Some(Spare::Candidate { spec, ready, .. }) = &mut self.observed.spare {
            *ready = spec != "bad";
        }
    }

    fn restart_agent(&mut self) {
        self.rollout.requeue(&mut Permit::Used(()));

        let observed = &mut self.observed;
        observed.files = None;
        observed.socket = None;
        observed.serving = false;

        if let Some(spare) = &mut observed.spare {
            *spare = Spare::Draining {
                idle: true,
                deadline: Duration::ZERO,
            };
        }
    }
}

proptest! {
    /// Checks invariants 21 and 22: a sleeping tenant runs nothing, and only a ready configuration serves.
    #[test]
    fn any_sequence_of_requests_and_faults_converges(events in prop::collection::vec(0_usize..14, 0..60)) {
        let mut model = Model {
            requested: Some("a"),
            rollout: proven("a"),
            observed: ObservedState::default(),
            now: NOW,
        };
        for event in events {
            match event {
                0..4 => model.requested = [Some("a"), Some("b"), Some("bad"), None][event],
                4 => model.restart_agent(),
                5 => model.observed.components.retain(|component, _| *component != ApiServer),
                6 => model.pass_deadlines(),
                7 | 8 => model.make_progress(),
                _ => {
                    model.reconcile();
                }
            }
            prop_assert_ne!(model.rollout.active().name, "bad");
        }
        for _ in 0..16 {
            model.make_progress();
            model.pass_deadlines();
            model.reconcile();
        }
        prop_assert!(!model.reconcile() && model.observed.spare.is_none(), "{:?}", model);
        match model.requested {
            None => prop_assert!(model.observed.removed && model.observed.components.is_empty()),
            Some(requested) => {
                let active = model.rollout.active().name;
                let has_failed = failed_config(&model.rollout).is_some_and(|failed| failed.digest == requested);
                prop_assert!(requested == active || has_failed);
                prop_assert_eq!(&model.observed.components, &observed(active, active, None).components);
            }
        }
    }
}
