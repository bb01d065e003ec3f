//! Admission of apps and their instances, and the jobs that agents receive.

use crate::access::grantors::set_members;
use crate::fixture::{API, CLUSTER, Fixture};
use crate::proxy::audit::event;
use hanse_api::apps::app_instance::AppResult;
use hanse_api::apps::protocol::AppCall;
use hanse_api::apps::script::MAX_LOG_BYTES;
use hanse_api::fleet::intent::AppTask;
use hanse_api::kinds::{APP_INSTANCES, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use serde_json::{Value, json};

fn path(rest: &str) -> String {
    format!("{API}/namespaces/p-default/appinstances{rest}")
}

/// Gives bob `role` in the project and `edit` in the tenant cluster, and adds the app `web`.
async fn set_up(fixture: &Fixture, role: &str) {
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": format!("loft-management-project-{role}") });
    fixture
        .put(
            &PROJECTS,
            "",
            "default",
            json!({ "members": [member], "allowedClusters": [{ "name": CLUSTER }] }),
        )
        .await;
    let shared = json!({ "extraAccessRules": [{ "users": ["bob"], "clusterRole": "edit" }] });
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", shared)
        .await;
    let version = json!({
        "version": "1.0.0", "config": { "manifests": "a" }, "parameters": [{ "variable": "size", "type": "number" }],
    });
    let app = json!({ "metadata": { "name": "web" }, "spec": { "versions": [version] } });
    fixture.bob().post(&format!("{API}/apps"), &app).await.fails(403);
    fixture.admin().post(&format!("{API}/apps"), &app).await.ok();
    fixture.bob().get(&format!("{API}/apps")).await.ok();
}

fn instance(name: &str, mut spec: Value) -> Value {
    if spec["template"].is_null() && spec["templateRef"].is_null() {
        spec["templateRef"] = json!({ "name": "web" });
    }
    if spec["destination"].is_null() {
        spec["destination"] = json!({ "virtualCluster": { "name": "demo" } });
    }
    json!({ "metadata": { "name": name }, "spec": spec })
}

fn chart(field: &str, value: impl Into<Value>) -> Value {
    let mut chart = json!({ "name": "web", "repoURL": "https://charts.example.com" });
    chart[field] = value.into();
    json!({ "template": { "config": { "chart": chart } } })
}

fn password_from(project: &str) -> Value {
    chart(
        "passwordRef",
        json!({ "projectSecretRef": { "project": project, "name": "registry" } }),
    )
}

#[tokio::test]
async fn invalid_and_escalating_instances_are_rejected() {
    let fixture = Fixture::start().await;
    set_up(&fixture, "user").await;
    let to = |destination: Value| json!({ "destination": destination });
    for (spec, code, expected) in [
        (chart("repoURL", "file:///var/lib/hanse"), 422, "chart.repoURL"),
        (chart("repoURL", "https://u:p@example.com"), 422, "chart.repoURL"),
        (chart("name", "../../agent"), 422, "chart.name"),
        (chart("version", "--debug"), 422, "chart.version"),
        (chart("password", "p"), 422, "passwordRef"),
        (
            json!({ "template": { "config": { "bash": { "script": "id" }, "manifests": "a" } } }),
            422,
            "exactly one of",
        ),
        (
            json!({ "template": { "config": { "bash": { "script": "id", "image": "{{ a }}" } } } }),
            422,
            "config.bash.image",
        ),
        (json!({ "releaseName": "--kubeconfig=x" }), 422, "spec.releaseName"),
        (json!({ "parameters": { "size": "big" } }), 422, "spec.parameters[size]"),
        (json!({ "parameters": { "hostPID": true } }), 422, "unknown parameter"),
        (
            json!({ "templateRef": { "name": "web", "version": "2.x.x" } }),
            422,
            "the app has 1.0.0",
        ),
        (
            to(json!({ "virtualCluster": { "name": "demo", "target": "host" } })),
            422,
            "target",
        ),
        (
            to(json!({ "space": { "name": "a", "namespace": "kube-system" } })),
            422,
            "space.namespace",
        ),
        (to(json!({ "cluster": { "name": CLUSTER } })), 403, "connected cluster"),
        (
            to(json!({ "virtualCluster": { "name": "other" } })),
            403,
            "tenant cluster",
        ),
        (json!({ "owner": { "user": "admin" } }), 403, "appinstances"),
        (password_from("other"), 403, "projectsecrets"),
    ] {
        let response = fixture.bob().post(&path(""), &instance("a", spec.clone())).await;
        assert!(
            response.code == code && response.text.contains(expected),
            "{spec}: {}",
            response.text
        );
    }
    let bob = fixture.bob();
    let mut forged = instance("a", json!({}));
    let status = json!({ "status": { "fromTemplate": true } });
    forged["status"] = status["status"].clone();
    assert!(bob.post(&path(""), &forged).await.ok()["status"]["fromTemplate"].is_null());
    assert!(bob.merge(&path("/a"), &status).await.ok()["status"]["fromTemplate"].is_null());
    bob.merge(&path("/a/status"), &status).await.fails(403);
    bob.merge(&path("/a"), &json!({ "spec": { "releaseName": "b" } }))
        .await
        .fails(422);
    fixture.admin().post(&path(""), &instance("b", json!({}))).await.ok();
    assert_eq!(bob.get(&path("")).await.ok()["items"].as_array().unwrap().len(), 1);

    fixture.admin().merge(&path("/a/status"), &status).await.ok();
    bob.merge(&path("/a"), &json!({ "spec": { "parameters": { "size": 1 } } }))
        .await
        .fails(403);
    bob.delete(&path("/a")).await.fails(403);
}

#[tokio::test]
async fn project_administrator_cannot_borrow_the_permissions_of_another_owner() {
    let fixture = Fixture::start().await;
    set_up(&fixture, "admin").await;
    let on_host = instance("a", json!({ "destination": { "cluster": { "name": CLUSTER } } }));
    fixture.admin().post(&path(""), &on_host).await.ok();
    let parent = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone" });
    for patch in [
        json!({ "spec": { "parameters": { "size": 1 } } }),
        json!({ "spec": { "owner": { "user": "bob" } } }),
        json!({ "metadata": { "ownerReferences": [parent] } }),
    ] {
        fixture.bob().merge(&path("/a"), &patch).await.fails(403);
    }
    fixture.bob().delete(&path("/a")).await.fails(403);
}

#[tokio::test]
async fn only_the_chosen_agent_gets_the_job_with_the_current_permissions_of_the_owner() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    set_up(&fixture, "user").await;
    let secret = json!({ "metadata": { "name": "registry" }, "spec": { "data": { "k": "YQ==" } } });
    let admin = fixture.admin();
    let secrets = format!("{API}/namespaces/p-default/projectsecrets");
    admin.post(&secrets, &secret).await.ok();
    fixture
        .bob()
        .post(&path(""), &instance("a", password_from("default")))
        .await
        .ok();
    let status = json!({ "status": { "destinationUID": "uid-demo", "operation": { "id": "1", "cluster": CLUSTER } } });
    admin.merge(&path("/a/status"), &status).await.ok();
    let call = async |cluster: &str, id: &str| {
        let task = AppTask {
            namespace: "p-default".into(),
            name: "a".into(),
            id: id.into(),
        };
        gateway.app_call(cluster, AppCall { task, result: None }).await.unwrap()
    };
    assert!(call("other", "1").await.is_none() && call(CLUSTER, "0").await.is_none());

    let job = call(CLUSTER, "1").await.unwrap();
    let roles = Vec::from_iter(job.identity.groups.iter().filter(|group| group.starts_with("hanse:")));
    assert_eq!(roles, ["hanse:tenant-role:edit"]);
    let content = job.content.unwrap();
    assert_eq!((content.chart.password.as_str(), content.trusted_source), ("a", false));
    let audited = event(&fixture, |event| event["verb"] == "deploy").await;
    assert_eq!(audited["impersonatedUser"]["username"], "bob");

    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", json!({}))
        .await;
    assert!(call(CLUSTER, "1").await.is_none());
    assert_eq!(
        admin.get(&path("/a")).await.ok()["status"]["result"]["reason"],
        "Forbidden"
    );
}

#[tokio::test]
async fn script_becomes_a_job_of_its_owner_and_its_log_is_bounded() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    set_up(&fixture, "user").await;
    let script = json!({ "template": { "config": { "bash": { "script": "id" } } } });
    fixture.bob().post(&path(""), &instance("a", script)).await.ok();
    let status = json!({ "status": { "destinationUID": "uid-demo", "operation": { "id": "1", "cluster": CLUSTER } } });
    fixture.admin().merge(&path("/a/status"), &status).await.ok();
    let call = async |result: Option<AppResult>| {
        let task = AppTask {
            namespace: "p-default".into(),
            name: "a".into(),
            id: "1".into(),
        };
        gateway.app_call(CLUSTER, AppCall { task, result }).await.unwrap()
    };

    let job = call(None).await.unwrap();
    assert_eq!(job.identity.user, "bob");
    let content = job.content.unwrap();
    assert!(content.manifests.contains(r#""kind": "Job""#), "{}", content.manifests);
    assert_eq!(content.script.unwrap().role, "cluster-admin");

    let mut failure = AppResult::failure("ScriptFailed", "status 1");
    failure.log = "x".repeat(2 * MAX_LOG_BYTES);
    assert!(call(Some(failure)).await.is_none());
    let stored = fixture.bob().get(&path("/a")).await.ok();
    assert_eq!(stored["status"]["result"]["log"], "x".repeat(MAX_LOG_BYTES));
}

#[tokio::test]
async fn credentials_end_when_the_author_of_a_deployed_app_leaves() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    set_up(&fixture, "admin").await;
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", json!({}))
        .await;
    fixture.bob().post(&path(""), &instance("a", json!({}))).await.ok();
    let erased = json!({ "metadata": { "annotations": null } });
    fixture.bob().merge(&path("/a"), &erased).await.ok();
    let status = json!({ "status": { "destinationUID": "uid-demo", "operation": { "id": "1", "cluster": CLUSTER } } });
    fixture.admin().merge(&path("/a/status"), &status).await.ok();
    let task = AppTask {
        namespace: "p-default".into(),
        name: "a".into(),
        id: "1".into(),
    };
    let job = gateway.app_call(CLUSTER, AppCall { task, result: None }).await;
    assert!(job.unwrap().is_some());
    fixture.remove(&APP_INSTANCES, "p-default", "a").await;
    set_members(&fixture, &[]).await;
    let is_cut_off = async || {
        gateway
            .authorizer()
            .cut_off_time("default", "demo")
            .await
            .unwrap()
            .is_some()
    };
    hanse_testkit::eventually("the cut-off", is_cut_off).await.unwrap();
}

#[tokio::test]
async fn chart_gets_nothing_outside_its_project_even_if_an_administrator_owns_it() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    set_up(&fixture, "admin").await;
    fixture.put(&PROJECTS, "", "victim", json!({})).await;
    let admin = fixture.admin();
    let mut spec = instance("a", password_from("victim"))["spec"].take();
    let secret = json!({ "metadata": { "name": "registry" }, "spec": { "data": { "k": "YQ==" } } });
    admin
        .post(&format!("{API}/namespaces/p-victim/projectsecrets"), &secret)
        .await
        .ok();
    let template = json!({ "charts": [spec["template"]["config"]["chart"]] });
    for client in [&admin, &fixture.bob()] {
        for plural in ["virtualclusterinstances", "spaceinstances"] {
            let object = json!({ "metadata": { "name": "a" }, "spec": { "template": template } });
            client
                .post(&format!("{API}/namespaces/p-default/{plural}"), &object)
                .await
                .fails(403);
        }
    }
    let elsewhere = json!({ "destination": { "cluster": { "name": "other" } } });
    admin.post(&path(""), &instance("a", elsewhere)).await.fails(403);

    // An earlier version or a changed template can still store such a reference.
    spec["owner"] = json!({ "user": "admin" });
    fixture.put(&APP_INSTANCES, "p-default", "a", spec).await;
    let operation = json!({ "id": "1", "cluster": CLUSTER });
    let status = json!({ "status": { "fromTemplate": true, "destinationUID": "uid-demo", "operation": operation } });
    admin.merge(&path("/a/status"), &status).await.ok();
    let task = AppTask {
        namespace: "p-default".into(),
        name: "a".into(),
        id: "1".into(),
    };
    assert!(
        gateway
            .app_call(CLUSTER, AppCall { task, result: None })
            .await
            .unwrap()
            .is_none()
    );
    assert_eq!(
        admin.get(&path("/a")).await.ok()["status"]["result"]["reason"],
        "Forbidden"
    );
}
