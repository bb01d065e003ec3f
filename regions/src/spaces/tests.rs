//! Tests of the plans of the `spaces` controller.

use hanse_api::fleet::intent::{ApplyResult, SpaceIntent, SpaceReport, SpaceState};
use hanse_api::kinds::{OBSERVATIONS, PROJECTS};
use hanse_api::tenants::sleep::annotations::SLEEP_AFTER;
use hanse_api::tenants::space::{INITIALIZED, has_condition};
use serde_json::{Value, json};

use super::*;
use crate::testing::{Fixture, START, tenant_ref};

/// A cache with one space. Only the cluster `us` can host it.
struct Scenario {
    fixture: Fixture,
    space: VirtualClusterInstance,
}

impl Scenario {
    fn new(spec: Value) -> Self {
        let metadata = json!({ "name": "dev", "namespace": "p-default", "uid": "u1", "finalizers": [FINALIZER_SPACE] });
        let space = json!({ "kind": "SpaceInstance", "metadata": metadata, "spec": spec });
        let mut scenario = Self {
            fixture: Fixture::new(),
            space: serde_json::from_value(space).unwrap(),
        };
        scenario.put(OBSERVATIONS, "us", json!({ "spaces": [] }));
        scenario
    }

    fn put(&mut self, kind: hanse_api::kinds::KindName, name: &str, spec: Value) {
        self.fixture
            .put(kind, &ObjectRef::cluster_scoped(name), &json!({ "spec": spec }));
    }

    /// Plans until the status is stable. Returns the work that remains.
    fn settle(&mut self) -> Work {
        for _ in 0..5 {
            self.fixture.put(SPACE_INSTANCES, &tenant_ref("dev"), &self.space);
            let before = self.space.clone();
            match plan_work(&self.fixture.cache, &mut self.space, START).0 {
                Work::Render(template, cluster) => {
                    apply_template(&mut self.space, &template, cluster.as_deref(), START)
                }
                work if self.space == before => return work,
                _ => {}
            }
        }
        panic!("the status keeps changing");
    }

    fn intent(&mut self) -> SpaceIntent {
        self.settle();
        self.fixture
            .cache
            .spaces
            .intents(&self.fixture.cache.projects, "us")
            .remove(0)
    }

    /// Reports on the current intent, and returns the resulting phase.
    fn report(&mut self, state: SpaceState, objects_error: &str) -> Phase {
        let intent = self.intent();
        let report = SpaceReport {
            digest: intent.digest(),
            space: intent.space,
            state,
            message: String::new(),
            http: None,
            objects: Some(ApplyResult {
                digest: intent.objects_digest,
                error: objects_error.to_owned(),
                ..ApplyResult::default()
            }),
        };
        self.put(OBSERVATIONS, "us", json!({ "spaces": [report] }));
        self.settle();
        self.space.status.phase
    }
}

#[test]
fn space_is_placed_only_on_an_allowed_cluster_with_a_kubernetes_api() {
    for (requested, allowed, expected) in [
        ("", "*", "placed on cluster us"),
        ("eu", "*", "eu cannot create namespaces"),
        ("", "eu", "eu cannot create namespaces"),
        ("ap", "*", "cluster ap does not exist"),
    ] {
        let mut scenario = Scenario::new(json!({ "clusterRef": { "cluster": requested } }));
        scenario.fixture.project("default", &[allowed]);
        scenario.settle();
        let scheduled = &scenario.space.status.conditions[0];
        assert!(scheduled.message.contains(expected), "{scheduled:?}");
    }
}

#[test]
fn space_opens_once_its_objects_are_applied_and_stays_open() {
    let mut scenario = Scenario::new(json!({ "template": { "objects": "a" } }));
    assert_eq!(scenario.report(SpaceState::Foreign, ""), Phase::Failed);
    assert_eq!(scenario.report(SpaceState::Synced, "denied"), Phase::Pending);
    assert!(!has_condition(&scenario.space, INITIALIZED));
    assert_eq!(scenario.report(SpaceState::Synced, ""), Phase::Ready);
    assert_eq!(scenario.report(SpaceState::Synced, "denied"), Phase::Ready);
}

#[test]
fn intent_limits_what_the_project_limits_to_the_reservation() {
    let mut scenario = Scenario::new(json!({ "templateRef": { "name": "small", "version": "x.x.x" } }));
    let quotas = json!({ "project": { "pods": "10", "services": "5" } });
    scenario.put(
        PROJECTS,
        "default",
        json!({ "allowedClusters": [{ "name": "*" }], "quotas": quotas }),
    );
    assert_eq!(scenario.report(SpaceState::Synced, ""), Phase::Pending);
    assert_eq!(scenario.space.status.reason, "TemplateNotResolved");
    for (declared, reserved) in [(2, "2"), (4, "4"), (1, "4")] {
        let quota = json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "a" },
            "spec": { "hard": { "pods": declared, "secrets": 3 } },
        });
        scenario.put(
            SPACE_TEMPLATES,
            "small",
            json!({ "template": { "objects": quota.to_string() } }),
        );
        assert_eq!(
            json!(scenario.intent().quota),
            json!({ "pods": reserved, "services": "0" })
        );
    }
}

#[test]
fn idle_space_is_sleeping_once_its_agent_confirms_it() {
    let mut scenario = Scenario::new(json!({}));
    assert_eq!(scenario.report(SpaceState::Synced, ""), Phase::Ready);
    let cache = &scenario.fixture.cache;
    let space = &mut scenario.space;
    space.metadata.annotations.insert(SLEEP_AFTER.into(), "60".into());
    let due = plan_work(cache, space, START).1.unwrap();
    assert!(matches!(plan_work(cache, space, due).0, Work::RunTimers));
    sleep::run_timers(space, &sleep_settings(space), true, due);
    assert!(scenario.intent().sleeping);
    assert_eq!(scenario.space.status.reason, "FallingAsleep");
    assert_eq!(scenario.report(SpaceState::Synced, ""), Phase::Sleeping);
}

#[test]
fn finalizer_stays_until_the_agent_reports_on_the_deletion() {
    let mut scenario = Scenario::new(json!({}));
    scenario.report(SpaceState::Synced, "");
    scenario.space.metadata.deletion_timestamp = Some(START);
    assert!(matches!(scenario.settle(), Work::None));
    scenario.put(OBSERVATIONS, "us", json!({ "spaces": [] }));
    assert!(matches!(scenario.settle(), Work::None));
    scenario.report(SpaceState::Synced, "");
    assert!(matches!(scenario.settle(), Work::Release));
}
