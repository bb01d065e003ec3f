//! Tests of tenant clusters under the `pod` runtime, on a cluster that also has `helm`.

use hanse_api::Conditions;
use hanse_api::access::limits::CLUSTER_TENANTS;
use hanse_api::fleet::intent::{PodOffer, Runtime, TenantIntent, TenantState};
use hanse_api::kinds::{CLUSTERS, NODE_PROVIDERS, OBSERVATIONS};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_controller::ObjectRef;
use serde_json::json;

use super::helm_tests::{self, check_move, demo, edit, place, set_values, settle};
use super::replicas::REPLICAS_READY;
use crate::testing::{Fixture, START, meta, vci};

/// Returns a fixture in which cluster `a` has `process`, and `b` has `helm` and `pod` with three slots.
fn fixture() -> Fixture {
    let mut fixture = helm_tests::fixture();
    let mut cluster = fixture.cache.clusters.get_by_name("b").unwrap().object.as_ref().clone();
    fixture.cluster_with("a", "eu", |_, status| {
        status.clone_from(&cluster.status);
        status.runtime = Some(Runtime::Process);
    });
    cluster.status.pod = Some(PodOffer {
        kubernetes_versions: vec!["1.36.3".into(), "1.35.1".into()],
        default_kubernetes_version: "1.35.1".into(),
    });
    cluster.spec.limits.insert(CLUSTER_TENANTS.name.into(), "3".into());
    fixture.put(CLUSTERS, &ObjectRef::cluster_scoped("b"), &cluster);
    fixture
}

fn replicas(count: u32) -> impl Fn(&mut VirtualClusterInstance) {
    let plane = json!({ "statefulSet": { "highAvailability": { "replicas": count } } });
    let values = json!({ "privateNodes": { "enabled": true }, "controlPlane": plane });
    move |tenant| set_values(tenant, &values.to_string())
}

fn listed(fixture: &Fixture) -> &[TenantIntent] {
    &fixture.cache.intents.get_by_name("b").unwrap().object.spec.tenants
}

fn message(fixture: &Fixture, kind: &str) -> String {
    let found = demo(fixture).status.conditions.find(kind).cloned();
    found.map(|condition| condition.message).unwrap_or_default()
}

#[test]
fn replicas_prefer_pod_and_the_runtime_follows_the_host() {
    let mut fixture = fixture();
    assert_eq!(place(&mut fixture, replicas(2)).unwrap(), "b");
    let intent = &listed(&fixture)[0];
    assert_eq!(
        (intent.size.replicas, &*intent.kubernetes_version, &intent.helm),
        (2, "1.35.1", &None)
    );
    for (host, runtime, count) in [("a", Runtime::Process, None), ("b", Runtime::Pod, Some(2))] {
        check_move(&fixture, host).unwrap();
        settle(fixture.store("demo", host));
        let status = demo(&fixture).status;
        assert_eq!((status.runtime, status.replicas), (Some(runtime), count));
        assert_eq!(
            message(&fixture, "SpecSupported").contains("runs one replica"),
            host == "a"
        );
    }
}

#[test]
fn placement_counts_the_size_of_awake_control_planes() {
    for (count, sleeping_since, host) in [(2, None, "a"), (3, Some(START), "b"), (4, Some(START), "a")] {
        let mut fixture = fixture();
        let mut other = vci("other");
        replicas(2)(&mut other);
        other.status.sleep.sleeping_since = sleeping_since;
        fixture.tenant(&other).store("other", "b");
        assert_eq!(place(&mut fixture, replicas(count)).unwrap(), host);
    }
}

#[test]
fn control_plane_grows_and_wakes_only_within_the_capacity() {
    let mut fixture = fixture();
    place(&mut fixture, replicas(2)).unwrap();
    fixture.observed("b", i64::MAX, &[("demo", TenantState::Ready)]);
    let mut observation = (*fixture.cache.observations.get_by_name("b").unwrap().object).clone();
    observation.spec.tenants[0].ready_replicas = Some(2);
    observation.spec.tenants[0].message = "no memory".into();
    for (count, granted, text) in [
        (3, 3, "2 of 3 replicas are up to date and ready: no memory"),
        (2, 2, "2 of 2"),
        (4, 2, "is full"),
    ] {
        observation.spec.tenants[0].size.replicas = granted;
        fixture.put(OBSERVATIONS, &ObjectRef::cluster_scoped("b"), &observation);
        edit(&mut fixture, replicas(count));
        assert_eq!(listed(&fixture)[0].size.replicas, granted);
        assert!(message(&fixture, REPLICAS_READY).contains(text), "{count}");
        assert_eq!(demo(&fixture).status.phase, Phase::Ready);
    }
    assert_eq!(message(&fixture, "Isolated"), "");
    edit(&mut fixture, |tenant| tenant.status.sleep.sleeping_since = Some(START));
    assert!(listed(&fixture).is_empty());
    edit(&mut fixture, |tenant| tenant.status.sleep.sleeping_since = None);
    assert_eq!(demo(&fixture).status.reason, "ClusterFull");
}

#[test]
fn shrinking_control_plane_keeps_its_capacity_until_the_agent_reports_the_new_size() {
    for (reported, host, running) in [(3, "a", 1), (1, "b", 2)] {
        let mut fixture = fixture();
        let mut shrunk = vci("shrunk");
        replicas(1)(&mut shrunk);
        shrunk.status.placement.cluster = "b".into();
        fixture.tenant(&shrunk).store("shrunk", "b").intent("b", &["shrunk"]);
        let report = json!({ "tenant": "uid-shrunk", "readyReplicas": 0, "size": { "replicas": reported } });
        let observation = json!({ "metadata": meta("b"), "spec": { "tenants": [report] } });
        fixture.put(OBSERVATIONS, &ObjectRef::cluster_scoped("b"), &observation);
        assert_eq!(place(&mut fixture, replicas(2)).unwrap(), host);
        settle(fixture.store("demo", "b"));
        assert_eq!(listed(&fixture).len(), running);
        let status = demo(&fixture).status;
        assert_eq!(status.reason == "ClusterFull", running == 1, "{status:?}");
    }
}

#[test]
fn simulated_nodes_need_the_process_runtime() {
    let mut fixture = fixture();
    let provider = json!({ "metadata": meta("fake"), "spec": { "simulated": {} } });
    fixture.put(NODE_PROVIDERS, &ObjectRef::cluster_scoped("fake"), &provider);
    let values = "privateNodes: {enabled: true, autoNodes: [{provider: fake, static: [{name: a, quantity: 1}]}]}";
    let refusal = place(fixture.project("default", &["b"]), |tenant| set_values(tenant, values));
    assert!(refusal.unwrap_err().contains("cannot simulate"));
    place(&mut fixture, replicas(1)).unwrap();
    edit(&mut fixture, |tenant| set_values(tenant, values));
    assert!(message(&fixture, "SpecSupported").contains("cannot simulate"));
}
