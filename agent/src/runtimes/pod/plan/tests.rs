//! Tests of the rollout together with the pods of a Deployment.

use super::*;
use crate::runtimes::config::tests::{intent, versions};
use crate::runtimes::hosted::observed::{Instance, Pod};
use crate::runtimes::pod::manifests::Strategy;
use crate::runtimes::pod::state::Election;
use crate::runtimes::rollout::tests::{NOW, failed_config};
use hanse_api::fleet::HostRole;

#[derive(Clone, Copy, Debug)]
enum Event {
    Version(&'static str),
    /// The tenant asks for half of its memory.
    Shrink,
    Grant,
    /// A pod of the target becomes ready.
    Ready,
    /// A container of the newest pod restarts, and is ready again.
    Restart,
    /// The target has a fatal problem, or has run out of time.
    Fail,
    OldPodsEnd,
    Seconds(u64),
    NewAgent,
    Role(HostRole),
}
use Event::*;

struct Tenant {
    intent: TenantIntent,
    state: Option<State>,
    pods: Pods,
    permit: Permit<()>,
}

impl Tenant {
    fn handle(&mut self, event: Event) {
        let target = self.pods.target.fingerprint.clone();
        let pods = &mut self.pods.observed.pods;
        match event {
            Version(version) => self.intent.kubernetes_version = version.into(),
            Role(role) => self.intent.role = role,
            Shrink => self.intent.size.memory_limit /= 2,
            Grant if self.permit == Permit::Requested => self.permit = Permit::Granted(()),
            Grant | Fail => {}
            Ready => pods.push(Pod {
                instance: Instance {
                    fingerprint: target,
                    ..Instance::default()
                },
                ready_address: Some([10, 0, 0, 1].into()),
                ..Pod::default()
            }),
            Restart => pods.last_mut().unwrap().instance.restarts += 1,
            OldPodsEnd => pods.retain(|pod| pod.instance.fingerprint == target),
            Seconds(seconds) => self.pods.observed_at += Duration::from_secs(seconds),
            NewAgent => {
                self.permit = Permit::None;
                self.pods = Pods {
                    observed: self.pods.observed.clone(),
                    ..Pods::default()
                };
            }
        }
        self.reconcile(matches!(event, Fail).then(|| "feature is locked".to_owned()));
    }

    fn reconcile(&mut self, failure: Option<String>) {
        let input = Input {
            intent: &self.intent,
            versions: Some(versions()),
            access: String::new(),
            is_ready: !self.pods.observed.pods.is_empty(),
            is_verified: false,
            is_isolated: true,
            has_error: false,
            failure,
            now: NOW,
        };
        let Plan { state, .. } = plan(self.state.as_ref(), &mut self.pods, &mut self.permit, &input).unwrap();

        let config = state.rollout.candidate().unwrap_or(state.rollout.active());
        let memory = state.sized(&self.intent).size.memory_limit;
        self.pods
            .aim_at(&format!("{}-{memory}", revision(config)), Duration::MAX);
        self.state = serde_json::from_value(serde_json::json!(state)).unwrap();
    }

    /// Returns the active version, and what else is going on.
    fn summary(&self) -> String {
        let state = self.state.as_ref().unwrap();
        let strategy = self.pods.strategy(state, self.pods.observed_at);
        let resize = state.resize.as_ref();

        let election = state.election(state.rollout.active(), 1);
        let mut summary = state.rollout.active().version.to_string();
        for (applies, text) in [
            (strategy == Strategy::Replace, ", unproven"),
            (strategy == Strategy::Hold, ", held"),
            (self.permit == Permit::Requested, ", queued"),
            (self.pods.has_retired(state, self.pods.observed_at), ", draining"),
            (failed_config(&state.rollout).is_some(), ", rolled back"),
            (resize.is_some_and(|resize| resize.error.is_none()), ", resizing"),
            (resize.is_some_and(|resize| resize.error.is_some()), ", old size"),
            (election == Election::Fast, ", fast election"),
        ] {
            if applies {
                summary.push_str(text);
            }
        }
        summary
    }
}

/// Checks the summary of a new tenant with Kubernetes 1.33, after `setup` and the events of each case.
fn check(setup: &[Event], cases: &[(&[Event], &str)]) {
    for (events, expected) in cases {
        let mut tenant = Tenant {
            intent: intent("1.33"),
            state: None,
            pods: Pods::default(),
            permit: Permit::None,
        };
        tenant.intent.size.memory_limit = 1 << 30;
        tenant.reconcile(None);

        for event in setup.iter().chain(*events) {
            tenant.handle(*event);
        }
        assert_eq!(tenant.summary(), *expected, "{events:?}");
    }
}

#[test]
fn only_a_configuration_that_has_worked_is_preserved() {
    check(
        &[],
        &[
            (&[Fail, Version("1.34")], "1.34.3, unproven"),
            (&[Fail, Shrink], "1.33.4, unproven"),
            (&[Ready, Version("1.34")], "1.33.4, queued"),
            (&[Ready, Version(""), NewAgent], "1.33.4"),
        ],
    );
}

#[test]
fn old_pods_are_held_until_the_candidate_settles_or_fails() {
    check(
        &[Ready, Version("1.34"), Grant],
        &[
            (&[Seconds(5)], "1.33.4, held"),
            (&[Ready, Seconds(4)], "1.33.4, held"),
            (&[Ready, Seconds(4), Restart, Seconds(4)], "1.33.4, held"),
            (&[Ready, Seconds(4), NewAgent, Seconds(4)], "1.33.4, held"),
            (&[Ready, Seconds(5)], "1.34.3, draining"),
            (&[Ready, Fail, Seconds(5)], "1.34.3, draining"),
            (&[NewAgent, Ready, Seconds(5), OldPodsEnd], "1.34.3"),
            (&[Fail], "1.33.4, rolled back"),
            (&[Fail, NewAgent, Grant], "1.33.4, rolled back"),
            (&[Ready, Version("1.33"), Seconds(5)], "1.33.4"),
            (&[Shrink], "1.33.4, queued, resizing"),
            (&[Fail, Shrink], "1.33.4, queued, resizing"),
        ],
    );
}

#[test]
fn pods_of_a_standby_elect_quickly_until_an_upgrade_of_the_primary_replaces_them() {
    let promote = Role(HostRole::Sole);
    check(
        &[Role(HostRole::Standby), Ready],
        &[
            (&[promote, NewAgent], "1.33.4, fast election"),
            (
                &[Version("1.34"), Grant, promote, Ready, Seconds(5), OldPodsEnd],
                "1.34.3, fast election",
            ),
            (
                &[promote, Version("1.34"), Grant, Ready, Seconds(5), OldPodsEnd],
                "1.34.3",
            ),
            (
                &[promote, Version("1.34"), Grant, Fail],
                "1.33.4, rolled back, fast election",
            ),
        ],
    );
}

#[test]
fn new_size_needs_no_permit_and_is_rolled_back_if_it_fails() {
    check(
        &[Ready, Shrink],
        &[
            (&[Ready], "1.33.4, resizing"),
            (&[Ready, OldPodsEnd], "1.33.4"),
            (&[Fail], "1.33.4, old size"),
        ],
    );
}
