//! Tests of the plans for upgrades.

use super::Component::{ApiServer, Scheduler};
use super::*;
use proptest::prelude::*;

const NOW: Duration = Duration::from_secs(100);
const LATER: Duration = Duration::from_secs(160);

fn desired(config: &str) -> DesiredState {
    DesiredState {
        epoch: 7,
        files: "f".into(),
        components: BTreeMap::from([(ApiServer, config.to_owned()), (Scheduler, config.to_owned())]),
    }
}

fn observed(api_server: &str, scheduler: &str, standby: Option<Standby>) -> ObservedState {
    let running = |spec: &str| ComponentState::Running(spec.to_owned());
    ObservedState {
        files: Some("f".into()),
        socket: Some(7),
        components: BTreeMap::from([(ApiServer, running(api_server)), (Scheduler, running(scheduler))]),
        serving: true,
        standby,
        ..ObservedState::default()
    }
}

#[test]
fn candidate_takes_over_only_when_it_is_ready() {
    let starting = |ready, deadline| {
        let spec = "new".to_owned();
        Some(Standby::Candidate { spec, ready, deadline })
    };
    for (candidate, standby, steps, wake_at) in [
        (Some("new"), None, vec![Step::StartCandidate], None),
        (Some("new"), starting(false, LATER), vec![], Some(LATER)),
        (Some("new"), starting(true, LATER), vec![Step::Promote], None),
        (Some("new"), starting(false, NOW), vec![Step::RollBack], None),
        (Some("newer"), starting(true, LATER), vec![Step::StopStandby], None),
        (None, starting(true, LATER), vec![Step::StopStandby], None),
    ] {
        let observed = observed("old", "old", standby);
        let actual = plan(Some(&desired("old")), candidate, &observed, NOW);
        assert_eq!(actual, Plan { steps, wake_at }, "{candidate:?} {observed:?}");
    }
}

#[test]
fn candidate_waits_for_the_active_api_server_unless_that_is_stalled() {
    for (stalled, candidate_backoff, steps, wake_at) in [
        (false, NOW, vec![], None),
        (true, NOW, vec![Step::StartCandidate], None),
        (true, LATER, vec![], Some(LATER)),
    ] {
        let observed = ObservedState {
            serving: false,
            stalled,
            candidate_backoff,
            ..observed("old", "old", None)
        };
        assert_eq!(
            plan(Some(&desired("old")), Some("new"), &observed, NOW),
            Plan { steps, wake_at }
        );
    }
}

#[test]
fn old_processes_stop_once_the_old_api_server_has_drained() {
    for (scheduler, idle, deadline, steps, wake_at) in [
        ("old", false, LATER, vec![], Some(LATER)),
        ("old", true, LATER, vec![Step::Stop(vec![Scheduler])], None),
        ("old", false, NOW, vec![Step::Stop(vec![Scheduler])], None),
        ("new", true, LATER, vec![Step::StopStandby], None),
    ] {
        let observed = observed("new", scheduler, Some(Standby::Draining { idle, deadline }));
        assert_eq!(
            plan(Some(&desired("new")), None, &observed, NOW),
            Plan { steps, wake_at }
        );
    }
}

/// A host on which every configuration except `bad` becomes ready.
#[derive(Debug)]
struct Model {
    requested: Option<&'static str>,
    active: String,
    failed: Option<&'static str>,
    observed: ObservedState,
    now: Duration,
}

impl Model {
    fn candidate(&self) -> Option<&'static str> {
        let requested = self.requested?;
        (requested != self.active && self.failed != self.requested).then_some(requested)
    }

    /// Executes one plan. Returns false if it is empty.
    fn reconcile(&mut self) -> bool {
        let desired = self.requested.map(|_| desired(&self.active));
        let steps = plan(desired.as_ref(), self.candidate(), &self.observed, self.now).steps;
        steps.iter().for_each(|step| self.execute(step));
        !steps.is_empty()
    }

    fn execute(&mut self, step: &Step) {
        let (candidate, deadline, observed) = (self.candidate(), self.now + LATER, &mut self.observed);
        match step {
            Step::WriteFiles => (observed.files, observed.removed) = (Some("f".into()), false),
            Step::OpenSocket(epoch) => observed.socket = Some(*epoch),
            Step::Start(component) => {
                let state = ComponentState::Running(self.active.clone());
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
            Step::StartCandidate => {
                assert!(observed.standby.is_none() && observed.files.is_some() && observed.socket.is_some());
                let (spec, ready) = (candidate.unwrap().to_owned(), false);
                observed.standby = Some(Standby::Candidate { spec, ready, deadline });
            }
            Step::Promote => {
                self.active = candidate.unwrap().to_owned();
                let state = ComponentState::Running(self.active.clone());
                let old = observed.components.insert(ApiServer, state);
                observed.standby = old.map(|_| Standby::Draining { idle: false, deadline });
            }
            Step::RollBack => self.failed = candidate,
            Step::StopStandby => observed.standby = None,
            Step::CloseSocket => observed.socket = None,
            Step::Remove => {
                assert!(
                    observed.components.is_empty() && observed.standby.is_none(),
                    "a process is orphaned"
                );
                (observed.files, observed.removed) = (None, true);
            }
        }
    }

    fn make_progress(&mut self) {
        self.observed.serving = self.observed.components.contains_key(&ApiServer);
        if let Some(Standby::Candidate { spec, ready, .. }) = &mut self.observed.standby {
            *ready = spec != "bad";
        }
    }

    fn restart_agent(&mut self) {
        let (observed, deadline) = (&mut self.observed, Duration::ZERO);
        (observed.files, observed.socket, observed.serving) = (None, None, false);
        observed.standby = observed
            .standby
            .take()
            .map(|_| Standby::Draining { idle: true, deadline });
    }
}

proptest! {
    #[test]
    fn any_sequence_of_requests_and_faults_converges(events in prop::collection::vec(0_usize..14, 0..60)) {
        let mut model = Model {
            requested: Some("a"),
            active: "a".into(),
            failed: None,
            observed: ObservedState::default(),
            now: NOW,
        };
        for event in events {
            match event {
                0..4 => model.requested = [Some("a"), Some("b"), Some("bad"), None][event],
                4 => model.restart_agent(),
                5 => model.observed.components.retain(|component, _| *component != ApiServer),
                6 => model.now += LATER,
                7 | 8 => model.make_progress(),
                _ => {
 model.reconcile();
 }
            }
            prop_assert_ne!(model.active.as_str(), "bad");
        }
        for _ in 0..12 {
            model.make_progress();
            model.now += LATER;
            model.reconcile();
        }
        prop_assert!(!model.reconcile() && model.observed.standby.is_none(), "{:?}", model);
        match model.requested {
            None => prop_assert!(model.observed.removed),
            Some(requested) => {
                prop_assert!(requested == model.active || model.failed == Some(requested));
                prop_assert_eq!(&model.observed.components, &observed(&model.active, &model.active, None).components);
            }
        }
    }
}
