//! Tests that every write is checked against its schema, and that admission sees what later readers see.

use crate::fixture::{API, Client, Fixture, TestResponse};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, PROJECTS, TEAMS, USERS};
use serde_json::{Value, json};

const ROOT: &str = "/kubernetes/management";
pub const MERGE: &str = "application/merge-patch+json";
pub const JSON_PATCH: &str = "application/json-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";
/// The key that makes `serde_json` parse a string as more JSON.
pub const RESERVED_KEY: &str = "$serde_json::private::RawValue";

pub fn nested(depth: usize) -> Value {
    (0..depth).fold(json!(1), |inner, _| json!({ "a": inner }))
}

pub async fn patch(client: &Client, path: &str, media: &str, body: &Value) -> TestResponse {
    let request = client.request("PATCH", path, &[("content-type", media)], body.to_string());
    client.send(request).await
}

/// Lets bob read and write all objects, but not bind, escalate, impersonate or use subresources.
pub async fn make_bob_an_editor(fixture: &Fixture) {
    let plurals: Vec<&str> = hanse_gateway::served_kinds()
        .iter()
        .map(|kind| kind.names.plural)
        .collect();
    let verbs = ["create", "delete", "get", "list", "patch", "update"];
    let rules = json!([{ "verbs": verbs, "apiGroups": ["*"], "resources": plurals }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "editor", role).await;
    let bob = json!({ "username": "bob", "clusterRoles": [{ "name": "editor" }] });
    fixture.put(&USERS, "", "bob", bob).await;
    let users = format!("{API}/users");
    fixture.bob().wait_for_code(&users, 200).await;
}

#[track_caller]
fn assert_invalid(response: &TestResponse, field: &str) {
    let status = response.fails(422);
    assert_eq!(status["details"]["causes"][0]["field"], field, "{status}");
}

#[tokio::test]
async fn list_in_place_of_an_object_is_rejected_by_every_verb() {
    let fixture = Fixture::start().await;
    make_bob_an_editor(&fixture).await;
    fixture.put(&TEAMS, "", "t", json!({ "users": ["bob"] })).await;
    let bob = fixture.bob();
    let roles = json!([["loft-management-admin"]]);
    for group in ["management.loft.sh", "storage.loft.sh"] {
        let teams = format!("{ROOT}/apis/{group}/v1/teams");
        let mut team = bob.get(&format!("{teams}/t")).await.ok();
        team["spec"]["clusterRoles"] = roles.clone();
        let new = json!({
            "apiVersion": team["apiVersion"], "kind": "Team", "metadata": { "name": "u" }, "spec": team["spec"],
        });
        let operations = json!([{ "op": "add", "path": "/spec/clusterRoles", "value": roles }]);
        for query in ["?fieldManager=m", "?fieldManager=m&dryRun=All&fieldValidation=Ignore"] {
            let t = format!("{teams}/t{query}");
            let u = format!("{teams}/u{query}");
            for response in [
                bob.merge(&t, &json!({ "spec": { "clusterRoles": roles } })).await,
                bob.put(&t, &team).await,
                patch(&bob, &t, JSON_PATCH, &operations).await,
                patch(&bob, &t, APPLY, &team).await,
                patch(&bob, &u, APPLY, &new).await,
                bob.post(&format!("{teams}{query}"), &new).await,
            ] {
                assert_invalid(&response, "spec.clusterRoles[0]");
            }
        }
    }
    let rule = json!({ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] });
    let change = json!({ "spec": { "clusterRoleTemplate": [[rule]] } });
    let response = bob.merge(&format!("{API}/clusterroletemplates/editor"), &change).await;
    assert_invalid(&response, "spec.clusterRoleTemplate");
}

#[tokio::test]
async fn defaulting_and_the_status_subresource_do_not_hide_wrong_types() {
    let fixture = Fixture::start().await;
    let tenants = format!("{API}/namespaces/p-default/virtualclusterinstances");
    for (spec, field) in [
        (json!([]), "spec"),
        (json!({ "owner": ["bob"] }), "spec.owner"),
        (json!({ "clusterRef": "eu" }), "spec.clusterRef"),
    ] {
        let tenant = json!({ "metadata": { "name": "x" }, "spec": spec });
        assert_invalid(&fixture.admin().post(&tenants, &tenant).await, field);
    }
    let change = json!({ "status": { "conditions": [["Ready", "True"]] } });
    let response = fixture.admin().merge(&format!("{tenants}/demo/status"), &change).await;
    assert_invalid(&response, "status.conditions[0]");
}

#[tokio::test]
async fn object_that_could_not_be_read_back_is_rejected() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let key = format!("{API}/ownedaccesskeys/bob");
    let add = |path: &str, value: Value| json!([{ "op": "add", "path": "/spec/x", "value": {} }, { "op": "add", "path": path, "value": value }]);
    for operations in [
        add("/spec/x/y", nested(125)),
        add("/spec/x/y", nested(200)),
        add(&format!("/spec/x/{RESERVED_KEY}"), json!("not JSON")),
    ] {
        patch(&bob, &key, JSON_PATCH, &operations).await.fails(422);
    }
    let tenants = format!("{API}/namespaces/p-default/virtualclusterinstances");
    let tenant = |template: Value| json!({ "metadata": { "name": "x" }, "spec": { "template": template } });
    let admin = fixture.admin();
    assert_invalid(&admin.post(&tenants, &tenant(nested(124))).await, "spec.template.a.a");
    let response = admin.post(&tenants, &tenant(json!({ RESERVED_KEY: "{}" }))).await;
    assert_invalid(&response, "spec.template");
    // The object itself is within the limit, but its managed fields are not.
    let response = admin.post(&tenants, &tenant(nested(62))).await;
    assert_invalid(&response, "metadata.managedFields[0].fieldsV1");
    // It would fit the store, but leave no space for a status.
    let large = tenant(json!({ "a": "x".repeat(1_500_000) }));
    admin.post(&format!("{tenants}?dryRun=All"), &large).await.fails(413);
    admin.post(&tenants, &tenant(nested(40))).await.ok();
}

#[tokio::test]
async fn custom_handlers_reject_wrong_types_and_unknown_restrictions() {
    let fixture = Fixture::start().await;
    let rotate = format!("{API}/ownedaccesskeys/admin/rotate");
    let keys = format!("{API}/ownedaccesskeys");
    let review = format!("{ROOT}/apis/authorization.k8s.io/v1/subjectaccessreviews");
    let token = format!("{API}/clusters/eu/enrolmenttoken");
    let kubeconfig = format!("{API}/namespaces/p-default/virtualclusterinstances/demo/kubeconfig");
    let scope = |project: Value| json!({ "spec": { "scope": { "projects": [project] } } });
    for (path, body, field) in [
        (&rotate, json!({ "spec": { "gracePeriod": 0 } }), "spec.gracePeriod"),
        (&rotate, json!({ "gracePeriodSeconds": 0 }), "gracePeriodSeconds"),
        (&rotate, json!({ "spec": [0] }), "spec"),
        (&keys, json!({ "Spec": { "ttl": 5 } }), "Spec"),
        (&keys, json!({ "spec": { "disabled": "true" } }), "spec.disabled"),
        (&keys, scope(json!(["*"])), "spec.scope.projects[0]"),
        (
            &keys,
            scope(json!({ "project": "a", "readOnly": true })),
            "spec.scope.projects[0].readOnly",
        ),
        (&token, json!({ "spec": { "ttlSeconds": "5" } }), "spec.ttlSeconds"),
        (&kubeconfig, json!({ "spec": { "ttl": 5 } }), "spec.ttl"),
        (
            &review,
            json!({ "spec": { "user": "bob", "groups": "devs" } }),
            "spec.groups",
        ),
        (
            &format!("{API}/users/bob/profile"),
            json!({ "password": 5 }),
            "password",
        ),
    ] {
        assert_invalid(&fixture.admin().post(path, &body).await, field);
    }
}

/// The owner of a tenant cluster decides which project secrets it receives, and the team takes precedence there.
#[tokio::test]
async fn naming_oneself_as_owner_does_not_admit_a_foreign_team() {
    let fixture = Fixture::start().await;
    let members = json!([{ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-user" }]);
    let project = json!({ "members": members, "requireTemplate": { "disabled": true } });
    fixture.put(&PROJECTS, "", "default", project).await;
    fixture.put(&TEAMS, "", "ops", json!({})).await;
    let tenants = format!("{API}/namespaces/p-default/virtualclusterinstances");
    let tenant = |owner: Value| json!({ "metadata": { "name": "x" }, "spec": { "owner": owner } });
    let bob = fixture.bob();
    let both = tenant(json!({ "user": "bob", "team": "ops" }));
    bob.post(&tenants, &both).await.fails(403);
    bob.post(&tenants, &tenant(json!({ "user": "bob" }))).await.ok();
    bob.merge(&format!("{tenants}/x"), &both).await.fails(403);
}

#[tokio::test]
async fn escalation_check_is_bounded() {
    let fixture = Fixture::start().await;
    make_bob_an_editor(&fixture).await;
    let role = |repeats: usize| {
        let verbs = vec!["get"; repeats];
        let groups = vec!["*"; repeats];
        let resources = vec!["users"; repeats];
        let rules = json!([{ "verbs": verbs, "apiGroups": groups, "resources": resources }]);
        json!({ "metadata": { "name": "r" }, "spec": { "management": true, "clusterRoleTemplate": { "rules": rules } } })
    };
    let roles = format!("{API}/clusterroletemplates");
    fixture.bob().post(&roles, &role(30)).await.fails(403);
    fixture.bob().post(&roles, &role(3)).await.ok();
}

#[tokio::test]
async fn restore_request_cannot_choose_its_id() {
    let fixture = Fixture::start().await;
    let path = format!("{API}/namespaces/p-default/virtualclusterinstances/none/restore");
    fixture.admin().post(&path, &json!({})).await.fails(404);
    fixture.admin().post(&path, &json!({ "id": "a" })).await.fails(422);
}
