use std::time::Duration;

use hanse_api::apps::app_instance::AppResult;
use hanse_api::apps::protocol::record_result;
use hanse_api::kinds::{APPS, CLUSTERS, KindName};
use hanse_controller::{Cache, Delta};
use serde_json::{Value, json};

use super::progress::{MAX_ATTEMPTS, UNINSTALL_DEADLINE};
use super::*;

/// A cache to which the planned steps are applied directly.
#[derive(Default)]
struct World {
    cache: ManagementCache,
    now: Timestamp,
    warnings: Vec<String>,
    wakes: usize,
}

impl World {
    fn new() -> Self {
        let mut world = Self::default();
        world.put(
            CLUSTERS,
            &json!({ "metadata": { "name": "eu", "uid": "eu" }, "status": { "online": true } }),
        );
        world.tenant("p-a", "shop", |_| {});
        world.versions(&["1.0.0"]);
        world
    }

    fn put(&mut self, kind: KindName, object: &Value) {
        let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
        let object_ref = ObjectRef::new(field("namespace"), field("name"));
        self.cache.apply(&Delta::put(kind, object_ref, object.to_string(), 1));
    }

    fn tenant(&mut self, namespace: &str, name: &str, edit: impl FnOnce(&mut Value)) {
        let mut tenant = json!({
            "metadata": { "namespace": namespace, "name": name, "uid": name },
            "spec": { "owner": { "user": "ann" }, "clusterRef": { "cluster": "eu" } }, "status": { "phase": "Ready" },
        });
        edit(&mut tenant);
        self.put(VIRTUAL_CLUSTER_INSTANCES, &tenant);
        self.settle();
    }

    fn versions(&mut self, versions: &[&str]) {
        let versions: Vec<Value> = versions
            .iter()
            .map(|v| json!({ "version": v, "config": { "manifests": v } }))
            .collect();
        self.put(
            APPS,
            &json!({ "metadata": { "name": "web" }, "spec": { "versions": versions } }),
        );
        self.settle();
    }

    fn install(&mut self, namespace: &str, name: &str, tenant: &str) {
        let instance = json!({
            "metadata": { "namespace": namespace, "name": name, "finalizers": [FINALIZER_APP] },
            "spec": {
                "templateRef": { "name": "web", "version": "1.x.x" },
                "destination": { "virtualCluster": { "name": tenant } },
            },
        });
        self.put(APP_INSTANCES, &instance);
        self.advance(Duration::from_secs(1));
    }

    fn first(&self) -> Option<&AppInstance> {
        self.cache
            .apps
            .instances
            .iter()
            .next()
            .map(|(_, cached)| cached.object.as_ref())
    }

    fn phase(&self) -> Option<AppPhase> {
        self.first().map(|instance| instance.status.phase)
    }

    fn edit(&mut self, edit: impl FnOnce(&mut AppInstance, Timestamp)) {
        let mut instance = self.first().unwrap().clone();
        edit(&mut instance, self.now);
        self.put(APP_INSTANCES, &json!(instance));
        self.settle();
    }

    fn report(&mut self, result: AppResult) {
        assert_eq!(self.cache.apps.tasks("eu").len(), 1);
        self.edit(|instance, now| record_result(&mut instance.status, result, now));
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now.plus(time);
        self.settle();
    }

    fn settle(&mut self) {
        let apps = Apps { server: "eu".into() };
        for _ in 0..5 {
            let mut has_written = false;
            for key in apps.keys(&self.cache) {
                for planned in apps.plan(&self.cache, &key, self.now).steps {
                    let Step::Write { instance, warning, .. } = planned.step else {
                        self.wakes += 1;
                        continue;
                    };
                    has_written = true;
                    self.warnings.extend(warning.map(|event| event.message));
                    self.put(APP_INSTANCES, &json!(instance));
                    if instance.metadata.finalizers.is_empty() {
                        self.cache.apply(&Delta::delete(
                            APP_INSTANCES,
                            ObjectRef::new("p-a", &instance.metadata.name),
                            "{}",
                            1,
                        ));
                    }
                }
            }
            if !has_written {
                return;
            }
        }
        panic!("the plans do not converge");
    }
}

fn deployed() -> World {
    let mut world = World::new();
    world.install("p-a", "web", "shop");
    world.report(AppResult {
        revision: 1,
        ..AppResult::default()
    });
    assert_eq!(world.phase(), Some(AppPhase::Ready));
    world
}

fn sleep(tenant: &mut Value) {
    tenant["status"] = json!({ "phase": "Sleeping", "sleep": { "sleepingSince": "1970-01-01T00:00:01Z" } });
}

#[test]
fn only_a_matching_version_is_deployed_and_it_does_not_wake_the_tenant() {
    let mut world = deployed();
    world.tenant("p-a", "shop", sleep);
    world.versions(&["1.0.0", "2.0.0"]);
    assert_eq!(world.phase(), Some(AppPhase::Ready));
    world.versions(&["1.0.0", "1.1.0"]);
    assert_eq!((world.phase(), world.wakes), (Some(AppPhase::Pending), 0));
    world.tenant("p-a", "shop", |_| {});
    assert_eq!(world.phase(), Some(AppPhase::Deploying));
    world.versions(&["2.0.0"]);
    assert_eq!(world.first().unwrap().status.reason, "UnresolvableVersion");
    assert_eq!(world.cache.apps.tasks("eu"), []);
}

#[test]
fn retries_are_bounded_until_the_inputs_change() {
    let mut world = World::new();
    world.install("p-a", "web", "shop");
    for _ in 0..MAX_ATTEMPTS {
        world.report(AppResult::failure("DeployFailed", "500"));
        assert_eq!(world.phase(), Some(AppPhase::Failed));
        world.advance(Duration::from_secs(7200));
    }
    assert!(world.first().unwrap().status.message.contains("hanse app update"));
    world.versions(&["1.0.1"]);
    assert_eq!(world.phase(), Some(AppPhase::Deploying));
}

#[test]
fn deletion_wakes_the_tenant_and_ends_even_if_it_stays_asleep() {
    for wakes_up in [true, false] {
        let mut world = deployed();
        world.tenant("p-a", "shop", sleep);
        world.edit(|instance, now| instance.metadata.deletion_timestamp = Some(now));
        assert_eq!((world.phase(), world.wakes), (Some(AppPhase::Deleting), 1));
        if wakes_up {
            world.tenant("p-a", "shop", |_| {});
            world.report(AppResult::default());
        }
        world.advance(UNINSTALL_DEADLINE);
        assert_eq!((world.phase(), world.warnings.is_empty()), (None, wakes_up));
    }
}

#[test]
fn instance_never_reaches_a_later_tenant_of_the_same_name() {
    let mut world = deployed();
    world.tenant("p-a", "shop", |tenant| tenant["metadata"]["uid"] = "other".into());
    assert_eq!(world.phase(), None);
}

#[test]
fn one_destination_or_project_cannot_take_all_tasks() {
    let mut world = World::new();
    for (namespace, name, tenant) in [
        ("p-a", "a", "x"),
        ("p-a", "b", "x"),
        ("p-a", "c", "y"),
        ("p-a", "d", "z"),
        ("p-b", "e", "x"),
        ("p-c", "f", "x"),
    ] {
        world.tenant(namespace, tenant, |_| {});
        world.install(namespace, name, tenant);
    }
    let names: Vec<String> = world.cache.apps.tasks("eu").into_iter().map(|task| task.name).collect();
    assert_eq!(names, ["a", "c", "e"]);
}

#[test]
fn instances_follow_the_definition_and_are_uninstalled_only_on_request() {
    let mut world = World::new();
    let with_chart = |version: &'static str| {
        move |tenant: &mut Value| {
            tenant["spec"]["template"]["charts"] = json!([{ "name": "db", "version": version, "repoURL": "oci://r" }]);
        }
    };
    for version in ["1.0.0", "1.0.1"] {
        world.tenant("p-a", "shop", with_chart(version));
        world.report(AppResult::default());
    }
    assert_eq!(world.first().unwrap().spec.owner().user, "ann");
    world.tenant("p-a", "shop", with_chart("--invalid"));
    world.tenant("p-a", "shop", sleep);
    assert_eq!(world.phase(), Some(AppPhase::Ready));
    world.tenant("p-a", "shop", |_| {});
    assert_eq!((world.phase(), world.warnings.len()), (Some(AppPhase::Ready), 1));
    world.tenant("p-a", "shop", with_chart("1.0.1"));
    assert!(!is_retained(world.first().unwrap()));
    world.tenant("p-a", "shop", |tenant| tenant["spec"]["owner"]["user"] = "bob".into());
    assert!(
        world
            .first()
            .is_some_and(|kept| is_retained(kept) && kept.spec.owner().user == "bob")
    );
    world.tenant("p-a", "shop", |tenant| tenant["spec"]["pruneApps"] = true.into());
    world.report(AppResult::default());
    assert_eq!(world.phase(), None);
}

#[test]
fn entry_is_deployed_only_after_its_dependency() {
    let mut world = World::new();
    world.tenant("p-a", "shop", |tenant| {
        tenant["spec"]["template"] = json!({
            "charts": [{ "name": "oci://r/db" }], "apps": [{ "name": "web", "dependsOn": ["db"] }],
        });
    });
    let [db, web] = [0, 1].map(|n| world.cache.apps.instances.iter().nth(n).unwrap().0.clone());
    let reason = |world: &World| world.cache.apps.instances.object(&web).unwrap().status.reason.clone();
    world.report(AppResult::failure("DeployFailed", "500"));
    assert_eq!(reason(&world), "DependencyNotReady");
    world.advance(Duration::from_secs(60));
    world.report(AppResult::default());
    assert_eq!(reason(&world), "Deploying");

    let change = Change::App(AppChange::Instance {
        key: db,
        destination: destination_key(world.first().unwrap()),
        clusters: Vec::new(),
    });
    let affected = Apps { server: "eu".into() }.affected_keys(&world.cache, &change);
    assert!(affected.contains(&Key::Instance(web)));
}

#[test]
fn dependency_that_cannot_be_met_stops_only_the_next_deployment() {
    for (name, reason) in [("web", "DependencyCycle"), ("zoo", "DependencyNotFound")] {
        let mut world = deployed();
        world.install("p-a", "zoo", "elsewhere");
        world.edit(|instance, _| instance.spec.depends_on = vec![name.to_owned()]);
        assert_eq!(world.phase(), Some(AppPhase::Ready));
        world.versions(&["1.0.1"]);
        assert_eq!(world.first().unwrap().status.reason, reason);
        assert_eq!(world.cache.apps.tasks("eu"), []);
    }
}

#[test]
fn chart_in_vcluster_yaml_becomes_an_instance() {
    let mut world = World::new();
    let values = "experimental: {deploy: {vcluster: {helm: [{chart: {name: db, repo: 'oci://r'}}]}}}";
    world.tenant("p-a", "shop", |tenant| {
        tenant["spec"]["template"] = json!({ "helmRelease": { "values": values } });
    });
    assert!(world.first().is_some_and(|instance| instance.status.from_template));
}

#[test]
fn chart_of_a_definition_is_deployed_again_after_a_restore_but_not_for_a_new_owner() {
    let mut world = World::new();
    for (owner, restore, is_deployed) in [
        ("ann", "Failed", true),
        ("bob", "Failed", false),
        ("bob", "Completed", true),
    ] {
        world.advance(Duration::from_secs(60));
        let restore = json!({ "phase": restore, "finishedAt": world.now });
        world.tenant("p-a", "shop", |tenant| {
            tenant["spec"]["template"]["charts"] = json!([{ "name": "oci://r/db" }]);
            tenant["spec"]["owner"]["user"] = owner.into();
            tenant["status"]["restore"] = restore;
        });
        if is_deployed {
            world.report(AppResult::default());
        }
        assert_eq!(world.phase(), Some(AppPhase::Ready));
    }
}

#[test]
fn new_owner_deploys_an_app_of_a_definition_only_if_it_names_the_owner_or_has_failed() {
    for (field, result, expected) in [
        (".project", AppResult::default(), AppPhase::Ready),
        (".user", AppResult::default(), AppPhase::Deploying),
        (" | toJson", AppResult::default(), AppPhase::Deploying),
        (".project", AppResult::failure("Forbidden", "403"), AppPhase::Deploying),
    ] {
        let mut world = World::new();
        let spec = json!({ "config": { "manifests": format!("a: {{{{ .Values.loft{field} }}}}") } });
        world.put(APPS, &json!({ "metadata": { "name": "web" }, "spec": spec }));
        let owned_by = |owner: &'static str| {
            move |tenant: &mut Value| {
                tenant["spec"]["template"]["apps"] = json!([{ "name": "web" }]);
                tenant["spec"]["owner"]["user"] = owner.into();
            }
        };
        world.tenant("p-a", "shop", owned_by("ann"));
        world.report(result);
        world.tenant("p-a", "shop", owned_by("bob"));
        assert_eq!(world.phase(), Some(expected), "{field}");
    }
}

#[test]
fn app_of_a_space_template_is_installed_on_the_host_of_a_vcluster_from_a_template() {
    let definition = json!({ "spaceTemplate": { "apps": [{ "name": "web" }] } });
    let release = json!({ "namespace": "on-host", "release": "shop" });
    let mut world = World::new();

    world.tenant("p-a", "shop", |tenant| {
        tenant["spec"]["template"] = definition.clone();
        tenant["status"]["helm"] = release.clone();
    });
    assert_eq!(world.phase(), None);

    world.tenant("p-a", "shop", |tenant| {
        tenant["spec"]["templateRef"] = json!({ "name": "small" });
        tenant["status"]["appliedTemplate"] = json!({ "name": "small" });
        tenant["status"]["virtualCluster"] = definition.clone();
        tenant["status"]["helm"] = release.clone();
    });
    let instance = world.first().unwrap();
    assert!(instance.spec.destination.is_host_namespace());
    assert_eq!(instance.status.release_namespace, "on-host");
}
