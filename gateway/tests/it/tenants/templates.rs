//! Tests templates, and the admission of tenant clusters against them and against their project's allow-lists.

use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, TestResponse, soon};
use hanse_api::kinds::{PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_gateway::access_key;
use serde_json::{Value, json};

const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";
const DEV: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/dev";
const TEMPLATES: &str = "/kubernetes/management/apis/management.loft.sh/v1/virtualclustertemplates";
const NODES: &str = "simulatedNodes";

fn object(name: &str, spec: Value) -> Value {
    json!({ "metadata": { "name": name }, "spec": spec })
}

fn from_template(name: &str) -> Value {
    object("dev", json!({ "templateRef": { "name": name } }))
}

fn values(text: &str) -> Value {
    json!({ "helmRelease": { "values": text } })
}

/// Sets the allowed templates of a project that requires one. Bob is a user, and Ann an administrator.
async fn allow(fixture: &Fixture, templates: Value) {
    let member = |name: &str, role: &str| json!({ "kind": "User", "name": name, "clusterRole": format!("loft-management-project-{role}") });
    let spec = json!({
        "members": [member("bob", "user"), member("ann", "admin"), member("sam", "viewer")],
        "allowedClusters": [{ "name": CLUSTER }], "allowedTemplates": templates,
    });
    fixture.put(&PROJECTS, "", "default", spec).await;
}

async fn user(fixture: &Fixture, name: &str) -> Client {
    fixture.user(name, &[]).await;
    fixture.key(name, name).await;
    fixture.client(Some(access_key(name, &format!("{name}-secret"))))
}

/// Starts a gateway whose project allows the templates `small` and `versioned`, and not `secret`.
async fn start() -> Fixture {
    let fixture = Fixture::start().await;
    let mut small = values("sleep:\n  auto:\n    afterInactivity: {{ if .Values.ha }}3h{{ else }}1h{{ end }}\n");
    small["metadata"] = json!({ "labels": { "size": "any" } });
    small["instanceTemplate"] = json!({ "metadata": { "labels": { "size": "small" } }, "spec": { NODES: 1 } });
    let ha = json!({ "variable": "ha", "type": "boolean", "defaultValue": "true" });
    let version = |version: &str| json!({ "version": version, "template": values(&format!("# {version}\n")) });
    for (name, spec) in [
        ("small", json!({ "template": small, "parameters": [ha] })),
        (
            "versioned",
            json!({ "versions": [version("1.9.0"), version("1.10.0")] }),
        ),
        ("secret", json!({ "template": values("") })),
    ] {
        fixture.admin().post(TEMPLATES, &object(name, spec)).await.ok();
    }
    let names = json!([{ "name": "small" }, { "name": "versioned" }, { "name": "missing" }]);
    allow(&fixture, names).await;
    fixture
}

#[track_caller]
fn assert_rejected(response: &TestResponse, code: u16, field: &str) {
    let status = response.fails(code);
    let causes = status["details"]["causes"].as_array();
    let names_field = |cause: &Value| cause["field"].as_str().is_some_and(|path| path.starts_with(field));
    assert!(
        causes.is_some_and(|causes| causes.iter().any(names_field)),
        "{field}: {status}"
    );
}

fn rendered(tenant: &Value) -> &str {
    tenant["status"]["virtualCluster"]["helmRelease"]["values"]
        .as_str()
        .unwrap_or_default()
}

#[tokio::test]
async fn new_tenant_gets_the_rendered_definition_and_metadata() {
    let fixture = start().await;
    let bob = fixture.bob();
    let mut manifest = from_template("small");
    manifest["spec"]["parameters"] = "ha: \"false\"\n".into();
    let created = bob.post(VCIS, &manifest).await.ok();
    assert!(rendered(&created).contains("afterInactivity: 1h"), "{created}");
    assert_eq!(created["spec"][NODES], 1);
    assert_eq!(created["metadata"]["labels"]["size"], "small");
    assert_eq!(created["status"]["appliedTemplate"], Value::Null);
    let extended = bob.get(&format!("{DEV}?extended=true")).await.ok();
    assert_eq!(rendered(&extended), rendered(&created));
    assert_eq!(extended["status"]["canUse"], true);
    let invalid = json!({ "spec": { "parameters": "ha: nope\n" } });
    assert_rejected(&bob.merge(DEV, &invalid).await, 422, "spec.parameters[ha]");
}

#[tokio::test]
async fn invalid_tenants_are_rejected_with_their_field() {
    let fixture = start().await;
    let small = json!({ "name": "small" });
    let alias = VCIS.replace("management.loft.sh", "storage.loft.sh");
    for (spec, code, field) in [
        (
            json!({ "templateRef": { "name": "secret" } }),
            403,
            "spec.templateRef.name",
        ),
        (
            json!({ "templateRef": { "name": "absent" } }),
            403,
            "spec.templateRef.name",
        ),
        (
            json!({ "templateRef": { "name": "missing" } }),
            422,
            "spec.templateRef.name",
        ),
        (
            json!({ "templateRef": { "version": "1.0.0" } }),
            422,
            "spec.templateRef.name",
        ),
        (
            json!({ "templateRef": { "name": "versioned", "version": "2.x.x" } }),
            422,
            "spec.templateRef.version",
        ),
        (
            json!({ "templateRef": small, "parameters": "ha: nope" }),
            422,
            "spec.parameters[ha]",
        ),
        (
            json!({ "templateRef": small, "template": values("{}") }),
            422,
            "spec.template",
        ),
        (json!({ "parameters": "ha: true" }), 422, "spec.parameters"),
        (
            json!({ "templateRef": small, "clusterRef": { "cluster": "us" } }),
            403,
            "spec.clusterRef.cluster",
        ),
    ] {
        for path in [VCIS, alias.as_str()] {
            let response = fixture.admin().post(path, &object("dev", spec.clone())).await;
            assert_rejected(&response, code, field);
        }
    }
    fixture.bob().post(VCIS, &from_template("small")).await.ok();
    let place = |cluster: &str| json!({ "spec": { "clusterRef": { "cluster": cluster } } });
    assert_rejected(
        &fixture.bob().merge(DEV, &place("us")).await,
        403,
        "spec.clusterRef.cluster",
    );
    fixture.bob().merge(DEV, &place(CLUSTER)).await.ok();
}

#[tokio::test]
async fn unchanged_manifest_keeps_the_resolved_version() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    for (template, version) in [("versioned", json!("1.10.0")), ("small", Value::Null)] {
        let mut manifest = object(template, json!({ "templateRef": { "name": template } }));
        let created = bob.post(VCIS, &manifest).await.ok();
        assert_eq!(created["spec"]["templateRef"]["version"], version);
        let newer = json!({ "spec": { "versions": [{ "version": "2.0.0", "template": values("") }] } });
        admin.merge(&format!("{TEMPLATES}/versioned"), &newer).await.ok();
        for field in ["resourceVersion", "finalizers"] {
            manifest["metadata"][field] = created["metadata"][field].clone();
        }
        assert_eq!(bob.put(&format!("{VCIS}/{template}"), &manifest).await.ok(), created);
    }
}

#[tokio::test]
async fn user_who_is_limited_to_templates_cannot_escape_by_an_update() {
    let fixture = start().await;
    let bob = fixture.bob();
    let ann = user(&fixture, "ann").await;
    let nodes = format!("spec.{NODES}");
    let mut larger = from_template("small");
    larger["spec"][NODES] = json!(9);
    assert_rejected(&bob.post(VCIS, &larger).await, 403, &nodes);
    bob.post(VCIS, &from_template("small")).await.ok();
    let resize = |value: Value| json!({ "spec": { NODES: value } });
    let inline = json!({ "spec": { "templateRef": null, "template": values("# mine\n") } });
    for (patch, code, field) in [
        (json!({ "spec": { "templateRef": null } }), 403, "spec.templateRef"),
        (
            json!({ "spec": { "templateRef": { "name": "" } } }),
            403,
            "spec.templateRef",
        ),
        (
            json!({ "spec": { "templateRef": { "name": "secret" } } }),
            403,
            "spec.templateRef.name",
        ),
        (
            json!({ "spec": { "template": values("# mine\n") } }),
            422,
            "spec.template",
        ),
        (inline.clone(), 403, "spec.templateRef"),
        (resize(json!(9)), 403, nodes.as_str()),
        (
            json!({ "metadata": { "labels": { "size": "large" } } }),
            403,
            "metadata.labels[size]",
        ),
    ] {
        assert_rejected(&bob.merge(DEV, &patch).await, code, field);
    }
    let status = json!({ "status": { "virtualCluster": values("# mine\n") } });
    bob.merge(&format!("{DEV}/status"), &status).await.fails(403);
    assert!(rendered(&bob.merge(DEV, &status).await.ok()).contains("3h"));
    let removed = bob.merge(DEV, &resize(Value::Null)).await.ok();
    assert_eq!(removed["spec"][NODES], 1);

    // A project administrator is not limited, and what they set survives the owner's updates.
    ann.merge(DEV, &resize(json!(9))).await.ok();
    let renamed = bob.merge(DEV, &json!({ "spec": { "displayName": "x" } })).await.ok();
    assert_eq!(renamed["spec"][NODES], 9);
    assert_eq!(
        ann.merge(DEV, &inline).await.ok()["status"]["virtualCluster"],
        Value::Null
    );
    let edit = json!({ "spec": { "template": values("# other\n") } });
    assert_rejected(&bob.merge(DEV, &edit).await, 403, "spec.templateRef");
    // Go clients add empty objects when they write an object back.
    bob.merge(DEV, &json!({ "spec": { "template": { "pro": {}, "metadata": {} } } }))
        .await
        .ok();
    let back = json!({ "spec": { "templateRef": { "name": "versioned" }, "template": null } });
    assert!(rendered(&bob.merge(DEV, &back).await.ok()).contains("1.10.0"));
}

#[tokio::test]
async fn user_who_is_limited_to_templates_cannot_block_their_automatic_deletion() {
    let fixture = start().await;
    let spec = json!({ "template": values("deletion:\n  auto:\n    afterInactivity: 48h\n") });
    fixture.admin().post(TEMPLATES, &object("missing", spec)).await.ok();
    let bob = fixture.bob();
    let field = "metadata.annotations[loft.sh/non-deletable]";
    let protect = |value: &str| json!({ "metadata": { "annotations": { "loft.sh/non-deletable": value } } });
    bob.post(VCIS, &from_template("small")).await.ok();
    bob.merge(DEV, &protect("true")).await.ok();
    let switch = json!({ "spec": { "templateRef": { "name": "missing" } } });
    assert_rejected(&bob.merge(DEV, &switch).await, 403, field);
    bob.merge(DEV, &protect("false")).await.ok();
    bob.merge(DEV, &switch).await.ok();
    assert_rejected(&bob.merge(DEV, &protect("true")).await, 403, field);
    fixture.admin().merge(DEV, &protect("true")).await.ok();
    bob.merge(DEV, &json!({ "spec": { "displayName": "x" } })).await.ok();
}

#[tokio::test]
async fn unrelated_updates_work_without_the_template() {
    let fixture = start().await;
    let bob = fixture.bob();
    bob.post(VCIS, &from_template("small")).await.ok();
    for (user, code) in [("ann", 422), ("sam", 403)] {
        if code == 422 {
            fixture.admin().delete(&format!("{TEMPLATES}/small")).await.ok();
        } else {
            allow(&fixture, json!([])).await;
        }
        bob.merge(DEV, &json!({ "spec": { "displayName": user } })).await.ok();
        let mut sync = json!({ "spec": { "templateRef": { "syncOnce": true } } });
        for patch in [&sync, &json!({ "spec": { "parameters": "ha: false" } })] {
            assert_rejected(&bob.merge(DEV, patch).await, code, "spec.templateRef.name");
        }
        // This is what `vcluster platform share` sends.
        sync["spec"]["extraAccessRules"] = json!([{ "users": [user], "clusterRole": "view" }]);
        let shared = bob.merge(DEV, &sync).await.ok();
        assert_eq!(shared["spec"]["templateRef"], json!({ "name": "small" }));
        assert!(rendered(&shared).contains("3h"), "{shared}");
    }
}

#[tokio::test]
async fn template_with_an_older_kubernetes_version_is_rejected() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let old = values("controlPlane:\n  distro:\n    k8s:\n      version: v1.33.4\n");
    admin
        .post(TEMPLATES, &object("missing", json!({ "template": old })))
        .await
        .ok();
    bob.post(VCIS, &from_template("small")).await.ok();
    let running = json!({ "status": { "kubernetesVersion": "v1.34.3", "appliedTemplate": { "name": "small" } } });
    admin.merge(&format!("{DEV}/status"), &running).await.ok();
    let switch = |name: &str| json!({ "spec": { "templateRef": { "name": name } } });
    assert_rejected(&bob.merge(DEV, &switch("missing")).await, 422, "spec.templateRef");
    let switched = bob.merge(DEV, &switch("versioned")).await.ok();
    assert!(
        rendered(&switched).contains("3h"),
        "only the controller replaces the definition"
    );
}

#[tokio::test]
async fn default_template_applies_only_to_callers_who_need_one() {
    let fixture = start().await;
    let plain = |name: &str| object(name, json!({}));
    assert_rejected(&fixture.bob().post(VCIS, &plain("a")).await, 403, "spec.templateRef");
    allow(
        &fixture,
        json!([{ "name": "*" }, { "name": "versioned", "isDefault": true }]),
    )
    .await;
    let created = fixture.bob().post(VCIS, &plain("a")).await.ok();
    assert_eq!(
        created["spec"]["templateRef"],
        json!({ "name": "versioned", "version": "1.10.0" })
    );
    let free = fixture.admin().post(VCIS, &plain("b")).await.ok();
    assert_eq!(free["spec"]["templateRef"], Value::Null);
    fixture.bob().post(VCIS, &from_template("secret")).await.ok();
}

#[tokio::test]
async fn roles_inside_a_tenant_come_from_its_template() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let eve = user(&fixture, "eve").await;
    let access = json!({ "defaultClusterRole": "edit", "rules": [{ "users": ["eve"], "clusterRole": "auditor" }] });
    let patch = json!({ "spec": { "template": { "access": access } } });
    admin.merge(&format!("{TEMPLATES}/small"), &patch).await.ok();
    eve.get(&format!("{TEMPLATES}/small")).await.fails(403);
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo").await;
    let spec = json!({ "templateRef": { "name": "small" }, "clusterRef": { "cluster": CLUSTER } });
    let created = bob.post(VCIS, &object("demo", spec)).await.ok();
    let store = json!({ "tenant": created["metadata"]["uid"], "cluster": CLUSTER, "epoch": 1 });
    fixture
        .put(&hanse_api::kinds::TENANT_STORES, "p-default", "demo", store)
        .await;
    for (client, role) in [(&bob, "edit"), (&eve, "auditor")] {
        assert_eq!(client.get(&format!("{DEMO}/version")).await.code, 200);
        let asserted = format!("{:?}", fixture.agent.last().verified);
        assert!(asserted.contains(&format!(":{role}\"")), "{role}: {asserted}");
        assert!(!asserted.contains("admin"), "{role}: {asserted}");
    }
    let listed = eve.get(&format!("{API}/virtualclusterinstances")).await.ok();
    assert_eq!(listed["items"][0]["metadata"]["name"], "demo", "{listed}");

    let demo = format!("{VCIS}/demo");
    let grant = |role: &str| json!({ "spec": { "extraAccessRules": [{ "users": ["bob"], "clusterRole": role }] } });
    assert_rejected(
        &bob.merge(&demo, &grant("cluster-admin")).await,
        403,
        "spec.extraAccessRules",
    );
    bob.merge(&demo, &grant("view")).await.ok();

    // Permission to update a tenant cluster does not include changing its roles through another template.
    let sam = user(&fixture, "sam").await;
    let shared = json!({ "spec": { "access": [{ "users": ["sam"], "verbs": ["get", "patch", "update"] }] } });
    bob.merge(&demo, &shared).await.ok();
    let switch = json!({ "spec": { "templateRef": { "name": "versioned" } } });
    sam.merge(&demo, &json!({ "spec": { "parameters": "ha: false" } }))
        .await
        .ok();
    sam.merge(&demo, &json!({ "spec": { "parameters": null } })).await.ok();
    sam.merge(&demo, &switch).await.fails(403);

    assert_stream_ends_with_the_rendered_rule(&fixture, &eve).await;
}

/// Checks that a stream ends when the controller stores a definition without the rule that allowed it.
async fn assert_stream_ends_with_the_rendered_rule(fixture: &Fixture, client: &Client) {
    fixture.agent.respond(|_, _| {
        let endless = http_body_util::StreamBody::new(futures::stream::pending());
        http::Response::new(http_body_util::BodyExt::boxed_unsync(endless))
    });
    let request = client.request("GET", &format!("{DEMO}/api/v1/pods?watch=1"), &[], "");
    let open = client.open(request).await;
    assert_eq!(open.status(), 200);
    let revoked = json!({ "status": { "virtualCluster": { "access": { "rules": null } } } });
    fixture
        .admin()
        .merge(&format!("{VCIS}/demo/status"), &revoked)
        .await
        .ok();
    let end = soon(http_body_util::BodyExt::frame(&mut open.into_body())).await;
    assert!(end.is_none_or(|frame| frame.is_err()), "the stream must end");
    client.get(&format!("{DEMO}/version")).await.fails(403);
}

#[tokio::test]
async fn members_see_allowed_templates_only_through_their_project() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let eve = user(&fixture, "eve").await;
    let secret = json!({ "spec": {
        "access": [{ "users": ["eve"], "verbs": ["get", "patch"] }],
        "template": { "helmRelease": { "chart": { "password": "hunter2" } } },
    } });
    let small = format!("{TEMPLATES}/small");
    admin.merge(&small, &secret).await.ok();
    allow(
        &fixture,
        json!([{ "name": "small", "isDefault": true }, { "kind": "SpaceTemplate", "name": "*" }]),
    )
    .await;
    let subresource = format!("{API}/projects/default/templates");
    let response = bob.get(&subresource).await;
    assert!(
        !response.text.contains("hunter2") && !response.text.contains("\"eve\""),
        "{}",
        response.text
    );
    let listed = response.ok();
    assert_eq!(listed["defaultVirtualClusterTemplate"], "small");
    assert_eq!(listed["virtualClusterTemplates"].as_array().unwrap().len(), 1);
    assert_eq!(
        listed["virtualClusterTemplates"][0]["spec"]["parameters"][0]["variable"],
        "ha"
    );
    bob.get(TEMPLATES).await.fails(403);
    bob.get(&small).await.fails(403);
    bob.post(TEMPLATES, &object("mine", json!({ "template": values("") })))
        .await
        .fails(403);
    eve.get(&subresource).await.fails(403);

    // The access list allows editing, but neither granting access, raising limits nor writing the status.
    eve.merge(&small, &json!({ "spec": { "description": "x" } })).await.ok();
    eve.merge(&small, &json!({ "spec": { "owner": { "user": "eve" } } }))
        .await
        .fails(403);
    let unlimited = json!({ "spec": { "template": { "instanceTemplate": { "spec": { "storeBytes": 0 } } } } });
    eve.merge(&small, &unlimited).await.fails(403);
    admin
        .merge(&small, &json!({ "spec": { "owner": { "user": "eve" } } }))
        .await
        .ok();
    let status = json!({ "status": { "conditions": [] } });
    eve.merge(&format!("{small}/status"), &status).await.fails(403);
    admin.merge(&format!("{small}/status"), &status).await.ok();
}

#[tokio::test]
async fn invalid_templates_and_allow_lists_are_rejected_with_their_field() {
    let fixture = start().await;
    let admin = fixture.admin();
    let alias = TEMPLATES.replace("management.loft.sh", "storage.loft.sh");
    let numeric = json!({ "instanceTemplate": { "metadata": { "annotations": { NODES: 1 } } } });
    for (spec, field) in [
        (json!({ "template": values("{{ if }}") }), "spec.template"),
        (json!({ "template": numeric }), "spec.template.instanceTemplate"),
        (
            json!({ "versions": [{ "version": "one", "template": values("") }] }),
            "spec.versions[0].version",
        ),
    ] {
        for path in [TEMPLATES, alias.as_str()] {
            assert_rejected(&admin.post(path, &object("bad", spec.clone())).await, 422, field);
        }
    }
    let project = format!("{API}/projects/default");
    let default = |name: &str| json!({ "name": name, "isDefault": true });
    for (list, field) in [
        (json!([{ "kind": "App", "name": "a" }]), "[0].kind"),
        (json!([{ "group": "apps", "name": "a" }]), "[0].group"),
        (json!([{ "name": "small-*" }]), "[0].name"),
        (json!([default("*")]), "[0].isDefault"),
        (json!([default("a"), default("b")]), "[1].isDefault"),
    ] {
        let response = admin
            .merge(&project, &json!({ "spec": { "allowedTemplates": list } }))
            .await;
        assert_rejected(&response, 422, &format!("spec.allowedTemplates{field}"));
    }
}

#[tokio::test]
async fn project_administrator_cannot_widen_the_allow_lists() {
    let fixture = start().await;
    let ann = user(&fixture, "ann").await;
    let project = format!("{API}/projects/default");
    ann.merge(&project, &json!({ "spec": { "displayName": "x" } }))
        .await
        .ok();
    for spec in [
        json!({ "allowedTemplates": [{ "name": "*" }] }),
        json!({ "allowedClusters": [{ "name": "*" }] }),
        json!({ "requireTemplate": { "disabled": true } }),
    ] {
        ann.merge(&project, &json!({ "spec": spec })).await.fails(403);
    }
    assert_rejected(
        &ann.post(VCIS, &from_template("secret")).await,
        403,
        "spec.templateRef.name",
    );
}

#[tokio::test]
async fn template_is_rendered_and_validated_when_it_is_saved() {
    let fixture = start().await;
    let admin = fixture.admin();
    let with = |text: &str| object("new", json!({ "template": values(text) }));
    let invalid = admin
        .post(TEMPLATES, &with("deletion: {auto: {afterInactivity: 1w}}"))
        .await;
    assert_rejected(
        &invalid,
        422,
        "spec.template.helmRelease.values[deletion.auto.afterInactivity]",
    );
    let saved = admin
        .post(
            TEMPLATES,
            &with("deletion: {auto: {afterInactivity: 7d}}\nslep: {auto: {}}"),
        )
        .await;
    assert!(
        saved.headers["warning"]
            .to_str()
            .unwrap()
            .contains("did you mean sleep?")
    );
    saved.ok();
}

#[tokio::test]
async fn template_may_set_sleep_twice_and_depend_on_a_host_that_is_not_chosen_yet() {
    let fixture = start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let mut definition = values("sleep: {auto: {afterInactivity: 1h}}");
    definition["metadata"] = json!({
        "labels": { "site": "at-{{ .Values.loft.clusterAnnotations.site }}" },
        "annotations": { "sleepmode.loft.sh/sleep-after": "600" },
    });
    admin
        .post(TEMPLATES, &object("missing", json!({ "template": definition })))
        .await
        .ok();
    assert_rejected(&bob.post(VCIS, &from_template("missing")).await, 422, "metadata.labels");
    let site = json!({ "metadata": { "annotations": { "site": "oslo" } } });
    admin.merge(&format!("{API}/clusters/{CLUSTER}"), &site).await.ok();
    let created = bob.post(VCIS, &from_template("missing")).await.ok();
    assert_eq!(created["metadata"]["labels"]["site"], "at-oslo");
}

#[tokio::test]
async fn invalid_size_is_rejected_with_the_limit_that_applies_to_the_caller() {
    let fixture = start().await;
    let mut manifest = from_template("versioned");
    manifest["spec"][NODES] = json!(2000);
    for (client, limit) in [(fixture.bob(), "beyond 50"), (fixture.admin(), "at most 1000")] {
        let response = client.post(VCIS, &manifest).await;
        assert!(response.text.contains(limit), "{}", response.text);
    }
}

#[tokio::test]
async fn parameter_that_changes_what_is_installed_needs_the_permission_to_grant_access() {
    let fixture = start().await;
    allow(&fixture, json!([{ "name": "*" }])).await;
    let bob = fixture.bob();
    let sam = user(&fixture, "sam").await;
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: '{{ .Values.lead }}'}}";
    let deploy = format!("experimental:\n  deploy:\n    vcluster:\n      manifests: |\n        {secret}\n");
    let chart = json!({ "name": "a", "repoURL": "https://example.com", "values": "lead: {{ .Values.lead }}" });
    let parameters = json!([{ "variable": "lead", "defaultValue": "bob" }, { "variable": "note" }]);
    let set = |text: &str| json!({ "spec": { "parameters": text } });
    for (name, template) in [
        ("objects", json!({ "objects": secret })),
        ("charts", json!({ "charts": [chart] })),
        ("deploy", values(&deploy)),
    ] {
        let spec = json!({ "template": template, "parameters": parameters });
        fixture.admin().post(TEMPLATES, &object(name, spec)).await.ok();
        let access = json!([{ "users": ["sam"], "verbs": ["get", "patch", "update"] }]);
        let spec = json!({ "templateRef": { "name": name }, "access": access });
        bob.post(VCIS, &object(name, spec)).await.ok();
        let path = format!("{VCIS}/{name}");
        sam.merge(&path, &set("note: a")).await.ok();
        sam.merge(&path, &set("lead: sam")).await.fails(403);
        bob.merge(&path, &set("lead: sam")).await.ok();
    }
}

#[tokio::test]
async fn override_does_not_hide_a_parameter_above_the_ceiling() {
    let fixture = start().await;
    let template = json!({ "instanceTemplate": { "spec": { NODES: "{{ .Values.nodes }}" } } });
    let nodes = json!({ "variable": "nodes", "type": "number", "defaultValue": "1" });
    let sized = object("sized", json!({ "template": template, "parameters": [nodes] }));
    fixture.admin().post(TEMPLATES, &sized).await.ok();
    allow(&fixture, json!([{ "name": "sized" }])).await;

    let ann = user(&fixture, "ann").await;
    ann.post(VCIS, &from_template("sized")).await.ok();

    let patch = |parameters: &str| json!({ "spec": { "parameters": parameters, NODES: 2 } });
    let response = ann.merge(DEV, &patch("nodes: 1000")).await;
    response.fails(403);
    assert!(response.text.contains("beyond 50"), "{}", response.text);
    ann.merge(DEV, &patch("nodes: 3")).await.ok();
}
