//! Tests of tenant clusters under the `helm` runtime, across the plans of several controllers.

use hanse_api::Conditions;
use hanse_api::fleet::intent::{ApplyResult, HelmIntent, Runtime, TenantReport, TenantState};
use hanse_api::fleet::placement::{Rules, check_target};
use hanse_api::kinds::{
    INTENTS, OBSERVATIONS, PLACEMENT_POLICIES, PROJECTS, STORE_GROUPS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::tenants::sleep::SleepTransition;
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_controller::{ObjectRef, Reconciler, Scope};
use serde_json::json;

use super::conditions::CONFIGURATION_APPLIED;
use super::lifecycle;
use crate::agents::intents;
use crate::agents::observation::{Observation, ObservationSpec};
use crate::placement::scheduler;
use crate::testing::{Fixture, START, meta, object, tenant_ref, vci};

const DISTANT_GROUP: u32 = 5;

/// Returns a fixture in which the clusters `a` and `b` have the `helm` runtime.
pub(super) fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    for name in ["a", "b"] {
        fixture.cluster_with(name, "eu", |_, status| {
            status.online = true;
            status.runtime = Some(Runtime::Helm);
            status.default_chart_version = "0.36.1".into();
            status.kubernetes_versions = vec!["1.36.3".into()];
            status.default_kubernetes_version = "1.36.3".into();
        });
    }
    fixture
}

pub(super) fn set_values(tenant: &mut VirtualClusterInstance, values: &str) {
    let definition = json!({ "helmRelease": { "values": values } });
    tenant.spec.template = serde_json::from_value(definition).unwrap();
}

pub(super) fn demo(fixture: &Fixture) -> VirtualClusterInstance {
    fixture
        .cache
        .tenants
        .get(&tenant_ref("demo"))
        .unwrap()
        .object
        .as_ref()
        .clone()
}

/// Creates and places `demo`. Returns its host, or the reason why it has none.
pub(super) fn place(fixture: &mut Fixture, change: impl FnOnce(&mut VirtualClusterInstance)) -> Result<String, String> {
    let mut tenant = vci("demo");
    change(&mut tenant);
    fixture.tenant(&tenant);
    let mut plan = scheduler::Placement::default().plan(&fixture.cache, &tenant_ref("demo"), START);
    match plan.steps.remove(0).step {
        scheduler::Step::AssignHost { tenant, cluster, .. } => {
            fixture.tenant(&tenant).store("demo", &cluster.0);
            settle(fixture);
            Ok(cluster.0)
        }
        scheduler::Step::ReportUnschedulable { tenant, .. } => Err(tenant.status.message),
    }
}

/// Writes the intents and the status, twice, because each depends on the other.
pub(super) fn settle(fixture: &mut Fixture) {
    let scope = || Scope::Region("eu".into());
    let compiler = intents::IntentCompiler { scope: scope() };
    let lifecycle = lifecycle::TenantLifecycle {
        scope: scope(),
        metrics: Default::default(),
    };
    for cluster in ["a", "b", "a", "b"] {
        for planned in compiler.plan(&fixture.cache, &cluster.to_owned(), START).steps {
            if let intents::Step::Write { intent, .. } = planned.step {
                fixture.put(INTENTS, &ObjectRef::cluster_scoped(cluster), &intent);
            }
        }
        for planned in lifecycle.plan(&fixture.cache, &tenant_ref("demo"), START).steps {
            if let lifecycle::Step::UpdateStatus { tenant, .. } = planned.step {
                fixture.tenant(&tenant);
            }
        }
    }
}

pub(super) fn edit(fixture: &mut Fixture, change: impl FnOnce(&mut VirtualClusterInstance)) {
    let mut tenant = demo(fixture);
    change(&mut tenant);
    settle(fixture.tenant(&tenant));
}

fn release(fixture: &Fixture, cluster: &str) -> Option<Box<HelmIntent>> {
    let intent = fixture.cache.intents.get_by_name(cluster)?;
    intent.object.spec.tenants.first()?.helm.clone()
}

/// Stores a report of cluster `a`, with the digests of the configurations that serve and that have failed.
fn report(fixture: &mut Fixture, state: TenantState, serving: &str, failed: Option<String>) {
    let report = TenantReport {
        tenant: "uid-demo".into(),
        epoch: 1,
        state,
        kubernetes_version: "v1.36.3".into(),
        config_digest: serving.into(),
        failed_config: failed.map(|digest| ApplyResult {
            digest,
            error: "no such image".into(),
            ..ApplyResult::default()
        }),
        ..TenantReport::default()
    };
    let spec = ObservationSpec {
        intent_revision: i64::MAX,
        tenants: vec![report],
        ..ObservationSpec::default()
    };
    let observation: Observation = object(OBSERVATIONS, meta("a"), spec);
    fixture.put(OBSERVATIONS, &ObjectRef::cluster_scoped("a"), &observation);
    settle(fixture);
}

/// Returns a fixture in which `demo` is ready on cluster `a`, and the digest of its configuration.
fn running() -> (Fixture, String) {
    let mut fixture = fixture();
    place(&mut fixture, |_| {}).unwrap();
    let release = release(&fixture, "a").unwrap();
    assert_eq!(release.namespace, "loft-default-v-demo");
    report(&mut fixture, TenantState::Ready, &release.config.digest(), None);
    assert_eq!(demo(&fixture).status.phase, Phase::Ready);
    (fixture, release.config.digest())
}

/// Returns the reason of the `ConfigurationApplied` condition, and the chart version that runs.
fn progress(fixture: &Fixture) -> String {
    let status = demo(fixture).status;
    let condition = status.conditions.find(CONFIGURATION_APPLIED);
    format!("{} {}", condition.unwrap().reason, status.helm.unwrap().chart_version)
}

pub(super) fn check_move(fixture: &Fixture, to: &str) -> Result<(), String> {
    let cache = &fixture.cache;
    let project = fixture.cache.projects.get_by_name("default").unwrap();
    let tenant = (&tenant_ref("demo"), &demo(fixture));
    let candidates =
        crate::placement::status::candidates(cache, tenant.0, tenant.1, &project.object, &Rules::default());
    check_target(to, &candidates).map(drop).map_err(|error| error.0)
}

#[test]
fn sleeping_release_stays_listed_until_it_is_reassigned() {
    let (mut fixture, digest) = running();
    edit(&mut fixture, |tenant| {
        tenant.status.sleep.sleeping_since = Some(START);
        tenant.status.sleep.transition = Some(SleepTransition::Stopping);
    });
    assert!(!demo(&fixture).status.sleep.is_stopped());
    report(&mut fixture, TenantState::Sleeping, &digest, None);
    assert!(demo(&fixture).status.sleep.is_stopped());
    assert!(release(&fixture, "a").unwrap().sleeping);
    settle(fixture.store("demo", "b"));
    assert!(release(&fixture, "a").is_none() && release(&fixture, "b").unwrap().sleeping);
    edit(&mut fixture, |tenant| tenant.metadata.deletion_timestamp = Some(START));
    assert!(release(&fixture, "b").unwrap().sleeping);
}

#[test]
fn deleted_release_is_kept_wherever_its_region_has_run_it() {
    let mut fixture = fixture();
    place(&mut fixture, |_| {}).unwrap();
    let key = tenant_ref("demo");
    let delegation = Some(hanse_api::fleet::Delegation::default());
    edit(&mut fixture, |tenant| {
        (tenant.status.store.delegation, tenant.metadata.deletion_timestamp) = (delegation, Some(START));
    });
    assert!(release(&fixture, "a").unwrap().sleeping, "it may have run");
    let mut store = fixture.cache.stores.object(&key).unwrap().clone();
    (store.spec.delegation, store.spec.cluster) = (delegation, "b".into());
    fixture.put(hanse_api::kinds::TENANT_STORES, &key, &store);
    settle(&mut fixture);
    assert!(release(&fixture, "a").is_none() && release(&fixture, "b").unwrap().sleeping);
    edit(fixture.store("demo", "b"), |tenant| {
        (tenant.status.store.delegation, tenant.status.kubernetes_version) = (None, "v1.36.3".into());
    });
    assert!(release(&fixture, "b").unwrap().sleeping);
}

#[test]
fn chart_version_changes_only_after_the_health_gate() {
    let (mut fixture, old) = running();
    edit(&mut fixture, |tenant| {
        tenant.spec.settings.chart_version = Some("0.36.2".into());
    });
    assert_eq!(progress(&fixture), "Upgrading 0.36.1");
    let new = release(&fixture, "a").unwrap().config.digest();
    report(&mut fixture, TenantState::Ready, &old, Some(new.clone()));
    assert_eq!(progress(&fixture), "RolledBack 0.36.1");
    assert_eq!(release(&fixture, "a").unwrap().previous.unwrap().digest(), old);
    report(&mut fixture, TenantState::Ready, &new, None);
    assert_eq!(progress(&fixture), "Applied 0.36.2");
    assert_eq!(release(&fixture, "a").unwrap().previous, None);
}

#[test]
fn forbidden_values_never_reach_an_intent() {
    let values = "rbac: {clusterRole: {enabled: true}}";
    let (mut ready, digest) = running();
    edit(&mut ready, |tenant| set_values(tenant, values));
    assert_eq!(progress(&ready), "NotAllowed 0.36.1");
    assert_eq!(release(&ready, "a").unwrap().config.digest(), digest);
    assert_eq!(
        place(&mut fixture(), |tenant| set_values(tenant, values)).unwrap(),
        "eu"
    );
    let mut new = fixture();
    let placed = place(&mut new, |tenant| {
        set_values(tenant, values);
        tenant.spec.cluster_ref.cluster = "a".into();
    });
    assert!(release(&new, &placed.unwrap()).unwrap().sleeping);
    assert_eq!(demo(&new).status.reason, "NotAllowed");
}

#[test]
fn tenant_moves_only_within_its_runtime() {
    let (helm, _) = running();
    check_move(&helm, "b").unwrap();
    assert!(check_move(&helm, "eu").unwrap_err().contains("runtime, helm"));
    let mut process = fixture();
    place(&mut process, |tenant| {
        set_values(tenant, "privateNodes: {enabled: true}")
    })
    .unwrap();
    assert!(check_move(&process, "a").unwrap_err().contains("runtime, process"));
}

#[test]
fn state_in_the_cluster_excludes_quotas_and_moves() {
    let mut fixture = fixture();
    let policy = json!({ "metadata": meta("local"), "spec": { "backingStore": "Cluster" } });
    fixture.put(PLACEMENT_POLICIES, &ObjectRef::cluster_scoped("local"), &policy);
    let spec = json!({ "allowedClusters": [{ "name": "a" }], "quotas": { "user": { "requests.cpu": "1" } } });
    let project = json!({ "metadata": meta("default"), "spec": spec });
    fixture.put(PROJECTS, &ObjectRef::cluster_scoped("default"), &project);
    let select = |tenant: &mut VirtualClusterInstance| {
        tenant.spec.settings.placement_policy = Some("local".into());
    };
    assert!(place(&mut fixture, select).unwrap_err().contains("compute quotas"));
    place(fixture.project("default", &["*"]), select).unwrap();
    assert!(
        check_move(&fixture, "b")
            .unwrap_err()
            .contains("state is stored in its host")
    );
}

#[test]
fn concurrent_placements_never_share_a_host_namespace() {
    let mut fixture = fixture();
    let placement = scheduler::Placement::default();
    let plans = [("x-v-y", "z"), ("x", "y-v-z")].map(|(project, name)| {
        let mut tenant = vci(name);
        tenant.spec.cluster_ref.cluster = "a".into();
        let key = ObjectRef::new(format!("p-{project}"), name);
        tenant.metadata.namespace = Some(key.namespace.clone());
        fixture
            .project(project, &["*"])
            .put(VIRTUAL_CLUSTER_INSTANCES, &key, &tenant);
        placement.plan(&fixture.cache, &key, START)
    });
    assert_eq!(plans.map(|plan| plan.steps.len()), [1, 0]);
}

#[test]
fn chosen_namespace_is_used_unless_another_tenant_has_it() {
    let mut fixture = fixture();
    let choose = |tenant: &mut VirtualClusterInstance| tenant.spec.cluster_ref.namespace = "team".into();
    let host = place(&mut fixture, choose).unwrap();
    assert_eq!(release(&fixture, &host).unwrap().namespace, "team");

    let mut other = vci("other");
    choose(&mut other);
    fixture.tenant(&other);
    let mut plan = scheduler::Placement::default().plan(&fixture.cache, &tenant_ref("other"), START);
    let scheduler::Step::ReportUnschedulable { tenant, .. } = plan.steps.remove(0).step else {
        panic!("it was placed");
    };
    assert!(tenant.status.message.contains("namespace team belongs to another"));
}

#[test]
fn adopted_tenant_keeps_its_release_and_its_versions_until_it_is_deleted() {
    for (policy, is_kept) in [("Release", false), ("Delete", true)] {
        let spec = json!({
            "clusterRef": { "cluster": "a", "namespace": "team-a", "virtualCluster": "shop" },
            "adoption": {
                "namespaceUID": "uid-1", "chartVersion": "0.30.1", "kubernetesVersion": "1.33.4",
                "deletionPolicy": policy,
            },
        });
        let mut fixture = fixture();
        place(&mut fixture, |tenant| {
            tenant.spec = serde_json::from_value(spec).unwrap()
        })
        .unwrap();

        let listed = release(&fixture, "a").unwrap();
        assert_eq!([listed.namespace.as_str(), listed.release.as_str()], ["team-a", "shop"]);
        assert!(listed.adoption.as_ref().unwrap().releases(), "it has not served yet");
        let values = json!({ "controlPlane": { "distro": { "k8s": { "image": { "tag": "v1.33.4" } } } } });
        assert_eq!(
            json!(listed.config),
            json!({ "chart": { "version": "0.30.1" }, "values": values })
        );
        assert!(check_move(&fixture, "b").unwrap_err().contains("cannot move"));
        let has_run = hanse_api::tenants::deletion::retention::has_run;
        assert!(!has_run(&demo(&fixture)), "it must not be retained yet");

        edit(&mut fixture, |tenant| {
            tenant.status.helm.as_mut().unwrap().applied = Some(listed.config.clone());
        });
        assert_eq!(release(&fixture, "a").unwrap().adoption, demo(&fixture).spec.adoption);

        edit(&mut fixture, |tenant| tenant.metadata.deletion_timestamp = Some(START));
        assert_eq!(
            release(&fixture, "a").map(|kept| kept.sleeping),
            is_kept.then_some(true)
        );
    }
}

/// Makes `tenant` adopt the vCluster in the namespace `team` of cluster `a`.
fn adopt_team(tenant: &mut VirtualClusterInstance) {
    let spec = json!({
        "clusterRef": { "cluster": "a", "namespace": "team", "virtualCluster": "shop" },
        "adoption": { "namespaceUID": "uid-1", "chartVersion": "0.30.1", "kubernetesVersion": "1.33.4" },
    });
    tenant.spec = serde_json::from_value(spec).unwrap();
}

#[test]
fn adoption_is_placed_although_another_cluster_has_a_namespace_of_that_name() {
    let mut fixture = fixture();
    place(&mut fixture, |tenant| {
        tenant.spec.cluster_ref.cluster = "b".into();
        tenant.spec.cluster_ref.namespace = "team".into();
    })
    .unwrap();

    let mut other = vci("other");
    adopt_team(&mut other);
    fixture.tenant(&other);
    let mut plan = scheduler::Placement::default().plan(&fixture.cache, &tenant_ref("other"), START);
    let scheduler::Step::AssignHost { tenant, .. } = plan.steps.remove(0).step else {
        panic!("it was not placed");
    };
    assert_eq!(tenant.status.helm.as_ref().unwrap().namespace, "team");
}

/// Adds the regional store group `local` in `us`, as if a repair had moved it away from the clusters `a` and `b`.
fn add_distant_group(fixture: &mut Fixture) {
    let group = json!({
        "metadata": { "name": "local" },
        "spec": { "class": "Regional", "region": "us", "voters": ["us-1"] },
        "status": { "id": DISTANT_GROUP, "established": true },
    });
    fixture.put(STORE_GROUPS, &ObjectRef::cluster_scoped("local"), &group);
}

#[test]
fn adoption_does_not_wait_for_a_host_in_the_region_of_its_store_group() {
    let mut fixture = fixture();
    add_distant_group(&mut fixture);

    let movable = place(&mut fixture, |tenant| {
        tenant.spec.cluster_ref.cluster = "a".into();
        tenant.status.store.group = "local".into();
    });
    assert!(movable.unwrap_err().contains("stored only in region us"));

    let adopted = place(&mut fixture, |tenant| {
        adopt_team(tenant);
        tenant.status.store.group = "local".into();
    });
    assert_eq!(adopted.as_deref(), Ok("a"));
}

#[test]
fn undeleted_vcluster_returns_to_its_volumes_although_its_store_group_has_left() {
    let mut fixture = fixture();
    place(&mut fixture, |tenant| tenant.spec.cluster_ref.cluster = "a".into()).unwrap();
    add_distant_group(&mut fixture);

    let mut store = fixture.cache.stores.object(&tenant_ref("demo")).unwrap().clone();
    store.spec.cluster.clear();
    store.spec.group = Some(DISTANT_GROUP);
    fixture.put(TENANT_STORES, &tenant_ref("demo"), &store);

    let release = demo(&fixture).status.helm;
    let undeleted = place(&mut fixture, |tenant| {
        tenant.status.deletion.restores = 1;
        tenant.status.deletion.previous_cluster = "a".into();
        tenant.status.helm = release;
    });
    assert_eq!(undeleted.as_deref(), Ok("a"));
}

#[test]
fn space_template_is_not_applied_to_an_adopted_namespace() {
    for is_adopted in [false, true] {
        let mut fixture = fixture();
        place(&mut fixture, |tenant| {
            adopt_team(tenant);
            tenant.spec.adoption.take_if(|_| !is_adopted);
        })
        .unwrap();

        let mut tenant = json!(demo(&fixture));
        tenant["spec"]["templateRef"] = json!({ "name": "small" });
        tenant["status"]["appliedTemplate"] = json!({ "name": "small" });
        tenant["status"]["virtualCluster"] = json!({ "spaceTemplate": { "metadata": { "labels": { "team": "a" } } } });
        let tenant: VirtualClusterInstance = serde_json::from_value(tenant).unwrap();
        settle(fixture.tenant(&tenant));

        let listed = release(&fixture, "a").unwrap();
        assert_eq!(listed.host_metadata.labels.is_empty(), is_adopted);
    }
}
