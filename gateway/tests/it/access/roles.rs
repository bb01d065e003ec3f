//! Tests of authorization: teams, project and management roles, access lists on objects, and key scopes. Lists and
//! watches contain exactly what the caller may see, even while that changes.

use crate::fixture::{API, Client, DEMO, Fixture, soon};
use hanse_api::access::{GROUP_ADMINS, GROUP_TENANT_ADMINS};
use hanse_api::kinds::{PROJECTS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";
const REVIEW: &str = "/kubernetes/management/apis/authorization.k8s.io/v1/subjectaccessreviews";
const KEYS: &str = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys";

fn member(kind: &str, name: &str, role: &str) -> Value {
    json!({ "kind": kind, "name": name, "clusterRole": format!("loft-management-project-{role}") })
}

async fn set_members(fixture: &Fixture, members: &[Value]) {
    let spec =
        json!({ "members": members, "allowedClusters": [{ "name": "*" }], "requireTemplate": { "disabled": true } });
    fixture.put(&PROJECTS, "", "default", spec).await;
}

/// Creates a user with an access key, and returns a client for it.
async fn create_user(fixture: &Fixture, name: &str) -> Client {
    fixture.user(name, &[]).await;
    fixture.key(name, name).await;
    fixture.client(Some(access_key(name, &format!("{name}-secret"))))
}

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap();
    items.iter().map(|i| i["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn viewers_see_a_summary_of_each_tenant_cluster() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let path = format!("{API}/projects/default/tenants");
    let spec = json!({ "parameters": "password: c4n4ry", "owner": { "user": "admin" } });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "own", spec).await;
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-other", "far", json!({}))
        .await;
    set_members(&fixture, &[member("User", "bob", "user")]).await;
    bob.get(&path).await.fails(403);
    set_members(&fixture, &[member("User", "bob", "viewer")]).await;
    let list = bob.get(&path).await.ok();
    assert_eq!(names(&list), ["demo", "own"]);
    assert_eq!(list["items"][1]["spec"]["owner"]["user"], "admin");
    assert!(!list.to_string().contains("c4n4ry"), "{list}");
    bob.get(&format!("{VCIS}/own")).await.fails(404);
    bob.get(&format!("{API}/projects/other/tenants")).await.fails(403);
}

#[tokio::test]
async fn members_create_tenants_and_see_only_their_own() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    set_members(
        &fixture,
        &[member("User", "bob", "user"), member("User", "eve", "viewer")],
    )
    .await;
    assert_eq!(names(&bob.get(VCIS).await.ok()), Vec::<&str>::new());
    bob.get(&format!("{VCIS}/demo")).await.fails(404);
    bob.get(&format!("{VCIS}/none")).await.fails(404);
    bob.get(&format!("{DEMO}/version")).await.fails(403);
    let created = bob.post(VCIS, &named("own")).await.ok();
    assert_eq!(created["spec"]["owner"]["user"], "bob");
    assert_eq!(names(&bob.get(VCIS).await.ok()), ["own"]);
    let all = bob
        .get(&format!("{API}/virtualclusterinstances?extended=true"))
        .await
        .ok();
    assert_eq!(names(&all), ["own"]);
    assert_eq!(all["items"][0]["status"]["canUse"], true);
    assert_eq!(all["items"][0]["status"]["virtualCluster"], json!({}));
    bob.merge(&format!("{VCIS}/own"), &json!({ "spec": { "displayName": "x" } }))
        .await
        .ok();
    bob.merge(&format!("{VCIS}/demo"), &json!({ "spec": { "displayName": "x" } }))
        .await
        .fails(403);
    bob.delete(&format!("{VCIS}/demo")).await.fails(403);
    bob.delete(VCIS).await.fails(403);
    // A member cannot create a tenant cluster for another owner.
    let theirs = json!({ "metadata": { "name": "b" }, "spec": { "owner": { "user": "eve" } } });
    bob.post(VCIS, &theirs).await.fails(403);
    // A viewer sees only what is shared with them, and cannot create anything.
    eve.post(VCIS, &named("c")).await.fails(403);
    assert_eq!(names(&eve.get(VCIS).await.ok()), Vec::<&str>::new());
    let share = json!({ "spec": { "extraAccessRules": [{ "users": ["eve"], "clusterRole": "view" }] } });
    bob.merge(&format!("{VCIS}/own"), &share).await.ok();
    assert_eq!(names(&eve.get(VCIS).await.ok()), ["own"]);
    eve.merge(
        &format!("{VCIS}/own"),
        &json!({ "spec": { "owner": { "user": "eve" } } }),
    )
    .await
    .fails(403);
    bob.delete(&format!("{VCIS}/own")).await.ok();
}

#[tokio::test]
async fn project_that_requires_templates_rejects_tenants_without_one() {
    let fixture = Fixture::start().await;
    let spec = json!({ "members": [member("User", "bob", "user"), member("Team", "x", "admin")], "allowedClusters": [{ "name": "*" }] });
    fixture.put(&PROJECTS, "", "default", spec).await;
    let rejected = fixture.bob().post(VCIS, &named("a")).await.fails(403);
    assert!(
        rejected["message"]
            .as_str()
            .unwrap()
            .contains("spec.requireTemplate.disabled"),
        "{rejected}"
    );
    fixture.admin().post(VCIS, &named("a")).await.ok();
}

/// Roles inside a tenant cluster are asserted as groups, which are bound to the roles there.
#[tokio::test]
async fn access_rules_determine_roles_inside_a_tenant() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    let ann = create_user(&fixture, "ann").await;
    fixture.add_viewer("bob").await;
    let spec = json!({
        "clusterRef": { "cluster": "eu" }, "owner": { "user": "bob" },
        "extraAccessRules": [
            { "users": ["eve"], "clusterRole": "view" }, { "users": ["ann"], "clusterRole": "loft-cluster-space-admin" },
        ],
    });
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec.clone())
        .await;
    let groups = async |client: &Client| {
        assert_eq!(client.get(&format!("{DEMO}/version")).await.code, 200);
        fixture.agent.last().verified.claims.principal.groups
    };
    assert!(groups(&bob).await.contains(&GROUP_TENANT_ADMINS.to_owned()));
    let seen = groups(&eve).await;
    assert!(seen.contains(&"hanse:tenant-role:view".to_owned()), "{seen:?}");
    assert!(!seen.contains(&GROUP_TENANT_ADMINS.to_owned()), "{seen:?}");
    assert!(groups(&ann).await.contains(&"hanse:tenant-role:admin".to_owned()));
    assert!(groups(&fixture.admin()).await.contains(&GROUP_TENANT_ADMINS.to_owned()));
    // A stream ends when the rule that authorized it is removed.
    let client = eve.clone();
    fixture.agent.respond(|_, _| {
        let endless = http_body_util::StreamBody::new(futures::stream::pending());
        http::Response::new(http_body_util::BodyExt::boxed_unsync(endless))
    });
    let open = client
        .open(client.request("GET", &format!("{DEMO}/api/v1/pods?watch=1"), &[], ""))
        .await;
    let mut without = spec;
    without["extraAccessRules"] = json!([]);
    fixture
        .put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", without)
        .await;
    let end = soon(http_body_util::BodyExt::frame(&mut open.into_body())).await;
    assert!(end.is_none_or(|f| f.is_err()), "the stream must end");
    eve.get(&format!("{DEMO}/version")).await.fails(403);
}

#[tokio::test]
async fn teams_have_permissions_and_keys() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let admin = fixture.admin();
    let team = json!({ "metadata": { "name": "ops" }, "spec": { "displayName": "Ops", "users": ["bob"] } });
    admin.post(&format!("{API}/teams"), &team).await.ok();
    set_members(&fixture, &[member("Team", "ops", "admin")]).await;
    bob.wait_for_code(VCIS, 200).await;
    let me = bob.post(&format!("{API}/selves"), &json!({})).await.ok();
    assert_eq!(me["status"]["user"]["teams"][0]["displayName"], "Ops");
    assert!(
        me["status"]["groups"]
            .as_array()
            .unwrap()
            .contains(&"loft:team:ops".into())
    );
    bob.get(&format!("{API}/teams/ops")).await.ok();
    bob.get(&format!("{API}/teams")).await.fails(403);
    let user = bob.get(&format!("{API}/users/bob")).await.ok();
    assert_eq!(user["status"]["teams"], json!(["ops"]));
    // A team's key authenticates as the team.
    let created = bob
        .post(
            &format!("{API}/ownedaccesskeys"),
            &json!({ "metadata": { "name": "robot" }, "spec": { "team": "ops" } }),
        )
        .await
        .ok();
    let robot = fixture.client(Some(created["spec"]["key"].as_str().unwrap().to_owned()));
    let me = robot.post(&format!("{API}/selves"), &json!({})).await.ok();
    assert_eq!(me["status"]["team"]["name"], "ops");
    assert!(me["status"].get("user").is_none(), "{me}");
    let vci = robot.post(VCIS, &named("theirs")).await.ok();
    assert_eq!(vci["spec"]["owner"], json!({ "team": "ops" }));
    let listed = bob.get(&format!("{API}/ownedaccesskeys")).await.ok();
    assert_eq!(names(&listed), ["bob", "robot"]);
    assert!(!listed.to_string().contains("ecretSha256"));
    // Leaving a team removes its permissions.
    admin
        .merge(&format!("{API}/teams/ops"), &json!({ "spec": { "users": [] } }))
        .await
        .ok();
    bob.wait_for_code(VCIS, 403).await;
    bob.get(&format!("{API}/ownedaccesskeys/robot")).await.fails(404);
    robot.get(VCIS).await.fails(401);
}

async fn create_role(fixture: &Fixture, name: &str, rules: Value, labels: Value) {
    let spec = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    let body = json!({ "metadata": { "name": name, "labels": labels }, "spec": spec });
    fixture
        .admin()
        .post(&format!("{API}/clusterroletemplates"), &body)
        .await
        .ok();
}

#[tokio::test]
async fn only_another_administrator_can_remove_the_rights_of_an_administrator() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let exported = json!({ "spec": { "groups": ["system:masters"] } });

    let status = admin.merge(&format!("{API}/users/admin"), &exported).await.fails(403);
    assert!(status.to_string().contains("another administrator"), "{status}");

    fixture.user("second", &[GROUP_ADMINS]).await;
    admin.merge(&format!("{API}/users/second"), &exported).await.ok();

    let bob = format!("{API}/users/bob");
    let with_role = json!({ "spec": { "clusterRoles": [{ "name": "loft-management-admin" }] } });
    let without_role = json!({ "spec": { "clusterRoles": null } });
    admin.merge(&bob, &with_role).await.ok();
    let status = fixture.bob().merge(&bob, &without_role).await.fails(403);
    assert!(status.to_string().contains("another administrator"), "{status}");
    admin.merge(&bob, &without_role).await.ok();
}

#[tokio::test]
async fn privilege_escalation_is_rejected() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let admin = fixture.admin();
    let rules = json!([
        { "verbs": ["*"], "apiGroups": ["management.loft.sh"], "resources": ["users", "teams", "clusterroletemplates"] },
        { "verbs": ["*"], "apiGroups": ["storage.loft.sh"], "resources": ["accesskeys"] },
    ]);
    // Omit `bind`, `escalate` and `impersonate`, which `*` would include.
    let verbs = json!(["get", "list", "watch", "create", "update", "patch", "delete"]);
    let rules: Vec<Value> = rules
        .as_array()
        .unwrap()
        .iter()
        .map(|r| {
            let mut rule = r.clone();
            rule["verbs"] = verbs.clone();
            rule
        })
        .collect();
    create_role(&fixture, "people", json!(rules), json!({})).await;
    let bob_spec = json!({ "username": "bob", "clusterRoles": [{ "name": "people" }] });
    fixture.put(&USERS, "", "bob", bob_spec).await;
    bob.wait_for_code(&format!("{API}/users"), 200).await;
    let user = |name: &str, spec: Value| json!({ "metadata": { "name": name }, "spec": spec });
    bob.post(&format!("{API}/users"), &user("new", json!({ "email": "a@b" })))
        .await
        .ok();
    for spec in [
        json!({ "groups": [GROUP_ADMINS] }),
        json!({ "groups": ["devs"] }),
        json!({ "clusterRoles": [{ "name": "loft-management-admin" }] }),
        json!({ "clusterRoles": [{ "name": "people" }] }),
    ] {
        bob.post(&format!("{API}/users"), &user("mine", spec.clone()))
            .await
            .fails(403);
        let same = spec["clusterRoles"][0]["name"] == "people";
        let changed = bob.merge(&format!("{API}/users/bob"), &json!({ "spec": spec })).await;
        assert_eq!(changed.code, if same { 200 } else { 403 });
        let now = admin.get(&format!("{API}/users/bob")).await.ok();
        assert_eq!(now["spec"].get("groups"), None, "{now}");
        assert_eq!(now["spec"]["clusterRoles"], json!([{ "name": "people" }]));
    }
    admin
        .post(
            &format!("{API}/users"),
            &user("forged", json!({ "groups": ["loft:team:ops"] })),
        )
        .await
        .fails(422);
    // Adding a member to a team requires the team's permissions.
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["admin"] })).await;
    bob.merge(
        &format!("{API}/teams/ops"),
        &json!({ "spec": { "users": ["admin", "bob"] } }),
    )
    .await
    .fails(403);
    bob.merge(&format!("{API}/teams/ops"), &json!({ "spec": { "displayName": "x" } }))
        .await
        .ok();
    // A role cannot grant more than its creator has.
    let template = |rules: Value| json!({ "metadata": { "generateName": "r-" }, "spec": { "management": true, "clusterRoleTemplate": { "rules": rules } } });
    let path = format!("{API}/clusterroletemplates");
    let own = json!([{ "verbs": ["get"], "apiGroups": ["management.loft.sh"], "resources": ["users"] }]);
    bob.post(&path, &template(own)).await.ok();
    for more in [
        json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }]),
        json!([{ "verbs": ["get"], "apiGroups": ["management.loft.sh"], "resources": ["projects"] }]),
        json!([{ "verbs": ["bind"], "apiGroups": ["management.loft.sh"], "resources": ["users"] }]),
        json!([{ "verbs": ["get"], "nonResourceURLs": ["/metrics"] }]),
    ] {
        bob.post(&path, &template(more)).await.fails(403);
    }
    // Defining a role for tenant clusters requires `use` on all of them.
    let inside = json!({ "metadata": { "generateName": "t-" }, "spec": { "clusterRoleTemplate": { "rules": [
        { "verbs": ["get"], "apiGroups": ["management.loft.sh"], "resources": ["users"] },
    ] } } });
    bob.post(&path, &inside).await.fails(403);
    let everywhere =
        json!([{ "verbs": ["use"], "apiGroups": ["management.loft.sh"], "resources": ["virtualclusterinstances"] }]);
    create_role(&fixture, "everywhere", everywhere, json!({})).await;
    let both = json!({ "clusterRoles": [{ "name": "people" }, { "name": "everywhere" }] });
    admin
        .merge(&format!("{API}/users/bob"), &json!({ "spec": both }))
        .await
        .ok();
    eventually("bob to be allowed to define one", async || {
        bob.post(&path, &inside).await.code == 201
    })
    .await
    .unwrap();
    // Creating a key for another user is equivalent to impersonating that user.
    bob.post(KEYS, &json!({ "spec": { "user": "admin" } })).await.fails(403);
    let created = admin
        .post(
            KEYS,
            &json!({ "metadata": { "name": "new" }, "spec": { "user": "new" } }),
        )
        .await
        .ok();
    assert!(created["spec"]["key"].as_str().unwrap().starts_with("hak1.new."));
    let key = fixture.client(Some(created["spec"]["key"].as_str().unwrap().to_owned()));
    key.post(&format!("{API}/selves"), &json!({})).await.ok();
    let shown = bob.get(KEYS).await;
    assert!(!shown.text.contains("ecretSha256"), "{}", shown.text);
    bob.merge(
        &format!("{KEYS}/admin"),
        &json!({ "spec": { "secretSha256": "0".repeat(64) } }),
    )
    .await
    .fails(422);
    bob.merge(&format!("{KEYS}/new"), &json!({ "spec": { "disabled": true } }))
        .await
        .ok();
    key.post(&format!("{API}/selves"), &json!({})).await.fails(401);
    bob.merge(&format!("{KEYS}/new"), &json!({ "spec": { "disabled": false } }))
        .await
        .ok();
    key.post(&format!("{API}/selves"), &json!({})).await.ok();
}

#[tokio::test]
async fn project_admins_can_change_members_but_not_limits() {
    let fixture = Fixture::start().await;
    set_members(
        &fixture,
        &[member("User", "bob", "admin"), member("User", "eve", "user")],
    )
    .await;
    let bob = fixture.bob();
    let project = format!("{API}/projects/default");
    let more = json!({ "spec": { "members": [member("User", "bob", "admin"), member("User", "eve", "viewer")] } });
    bob.merge(&project, &more).await.ok();
    for spec in [
        json!({ "allowedClusters": [{ "name": "secret" }] }),
        json!({ "quotas": { "project": {} } }),
        json!({ "owner": { "user": "bob" } }),
    ] {
        let rejected = bob.merge(&project, &json!({ "spec": spec })).await.fails(403);
        assert!(
            rejected["message"].as_str().unwrap().contains("projects/"),
            "{rejected}"
        );
    }
    bob.delete(&project).await.fails(403);
    let members = bob.get(&format!("{project}/members")).await.ok();
    let users: Vec<&str> = members["users"]
        .as_array()
        .unwrap()
        .iter()
        .map(|u| u["info"]["name"].as_str().unwrap())
        .collect();
    assert_eq!(users, ["bob", "eve"]);
}

#[tokio::test]
async fn custom_project_roles_apply_when_labelled() {
    let fixture = Fixture::start().await;
    let rules = json!([{ "verbs": ["get", "list", "watch", "use"], "apiGroups": ["management.loft.sh"], "resources": ["virtualclusterinstances"] }]);
    create_role(
        &fixture,
        "support",
        rules.clone(),
        json!({ "loft.sh/project-role": "true" }),
    )
    .await;
    create_role(&fixture, "unmarked", rules, json!({})).await;
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    let with = |user: &str, role: &str| json!({ "kind": "User", "name": user, "clusterRole": role });
    set_members(&fixture, &[with("bob", "support"), with("eve", "unmarked")]).await;
    bob.wait_for_code(VCIS, 200).await;
    assert_eq!(names(&bob.get(VCIS).await.ok()), ["demo"]);
    assert_eq!(bob.get(&format!("{DEMO}/version")).await.code, 200);
    bob.delete(&format!("{VCIS}/demo")).await.fails(403);
    eve.get(VCIS).await.fails(403);
}

#[tokio::test]
async fn scope_restricts_a_key_and_its_watches() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    admin.post(&format!("{API}/projects"), &named("other")).await.ok();
    let other = format!("{API}/namespaces/p-other/virtualclusterinstances");
    admin.post(&other, &named("web")).await.ok();
    let scope = json!({ "projects": [{ "project": "other" }] });
    let created = admin
        .post(
            &format!("{API}/ownedaccesskeys"),
            &json!({ "spec": { "scope": scope } }),
        )
        .await
        .ok();
    assert_eq!(created["spec"]["scope"], scope);
    let scoped = fixture.client(Some(created["spec"]["key"].as_str().unwrap().to_owned()));
    let me = scoped.post(&format!("{API}/selves"), &json!({})).await.ok();
    assert_eq!(me["status"]["accessKeyScope"], scope);
    assert_eq!(
        names(&scoped.get(&format!("{API}/virtualclusterinstances")).await.ok()),
        ["web"]
    );
    assert_eq!(names(&scoped.get(&format!("{API}/projects")).await.ok()), ["other"]);
    scoped.get(VCIS).await.fails(403);
    scoped.get(&format!("{DEMO}/version")).await.fails(403);
    scoped.get(&format!("{API}/clusters")).await.fails(403);
    scoped.get("/diagnostics").await.fails(403);
    scoped.get("/metrics").await.fails(403);
    // A scoped key cannot create an unscoped one, nor escape its scope by impersonation.
    scoped
        .post(&format!("{API}/ownedaccesskeys"), &json!({}))
        .await
        .fails(403);
    scoped
        .post(KEYS, &json!({ "spec": { "user": "admin" } }))
        .await
        .fails(403);
    let as_bob = [("impersonate-user", "bob"), ("impersonate-group", "x")];
    scoped.send(scoped.request("GET", VCIS, &as_bob, "")).await.fails(403);
    let mut watch = scoped.watch(&format!("{API}/virtualclusterinstances?watch=1")).await;
    assert_eq!(watch.brief().await, "ADDED web");
    admin.post(VCIS, &named("hidden")).await.ok();
    admin.post(&other, &named("seen")).await.ok();
    assert_eq!(watch.brief().await, "ADDED seen");
}

#[tokio::test]
async fn member_watch_is_filtered_and_expires_when_membership_changes() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let admin = fixture.admin();
    set_members(&fixture, &[member("User", "bob", "user")]).await;
    for path in [
        format!("{API}/virtualclusterinstances?watch=1"),
        format!("{VCIS}?watch=1"),
    ] {
        let mut watch = bob.watch(&path).await;
        admin.post(VCIS, &named("theirs")).await.ok();
        bob.post(VCIS, &named("mine")).await.ok();
        assert_eq!(watch.brief().await, "ADDED mine");
        // Losing ownership produces DELETED, and gaining it produces ADDED.
        let to = |user: &str| json!({ "spec": { "owner": { "user": user } } });
        admin.merge(&format!("{VCIS}/mine"), &to("eve")).await.ok();
        assert_eq!(watch.brief().await, "DELETED mine");
        admin.merge(&format!("{VCIS}/theirs"), &to("bob")).await.ok();
        assert_eq!(watch.brief().await, "ADDED theirs");
        // A change to another user's membership does not affect the watch.
        set_members(
            &fixture,
            &[member("User", "bob", "user"), member("User", "ann", "admin")],
        )
        .await;
        bob.merge(&format!("{VCIS}/theirs"), &json!({ "spec": { "displayName": "x" } }))
            .await
            .ok();
        assert_eq!(watch.brief().await, "MODIFIED theirs");
        // A change to the caller's own membership may reveal objects that were never sent, so the watch ends with 410
        // to force a relist.
        set_members(&fixture, &[member("User", "bob", "admin")]).await;
        let end = watch.next().await.unwrap();
        assert_eq!(
            (&end["type"], &end["object"]["code"]),
            (&json!("ERROR"), &json!(410)),
            "{end}"
        );
        assert_eq!(watch.next().await, None);
        assert_eq!(bob.get(VCIS).await.ok()["items"].as_array().unwrap().len(), 3);
        set_members(&fixture, &[member("User", "bob", "user")]).await;
        for name in ["mine", "theirs"] {
            fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-default", name).await;
        }
    }
}

/// A watch that resumes from a revision notices role changes since that revision.
#[tokio::test]
async fn membership_change_between_list_and_watch_is_detected() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    set_members(&fixture, &[member("User", "bob", "user")]).await;
    let list = bob.get(&format!("{API}/virtualclusterinstances")).await.ok();
    let at = list["metadata"]["resourceVersion"].as_str().unwrap();
    set_members(&fixture, &[member("User", "bob", "admin")]).await;
    set_members(&fixture, &[member("User", "bob", "user")]).await;
    let mut watch = bob
        .watch(&format!("{API}/virtualclusterinstances?watch=1&resourceVersion={at}"))
        .await;
    assert_eq!(watch.next().await.unwrap()["object"]["code"], 410);
}

#[tokio::test]
async fn project_watch_shows_only_the_callers_projects() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let admin = fixture.admin();
    let mut watch = bob.watch(&format!("{API}/projects?watch=1")).await;
    admin.post(&format!("{API}/projects"), &named("other")).await.ok();
    set_members(&fixture, &[member("User", "bob", "viewer")]).await;
    assert_eq!(watch.brief().await, "ADDED default");
    set_members(&fixture, &[member("User", "bob", "admin")]).await;
    assert_eq!(watch.brief().await, "MODIFIED default");
    set_members(&fixture, &[]).await;
    assert_eq!(watch.brief().await, "DELETED default");
    // Joining a team may grant access to other projects.
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    assert_eq!(watch.next().await.unwrap()["object"]["code"], 410);
}

#[tokio::test]
async fn subject_access_review_requires_permission_and_includes_teams() {
    let fixture = Fixture::start().await;
    set_members(&fixture, &[member("Team", "ops", "admin")]).await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let attributes = json!({
        "verb": "delete", "group": "management.loft.sh", "resource": "virtualclusterinstances", "namespace": "p-default",
        "name": "demo",
    });
    let review = |user: &str| json!({ "spec": { "user": user, "resourceAttributes": attributes } });
    fixture.bob().post(REVIEW, &review("admin")).await.fails(403);
    let admin = fixture.admin();
    eventually("bob to be allowed to", async || {
        admin.post(REVIEW, &review("bob")).await.ok()["status"]["allowed"] == true
    })
    .await
    .unwrap();
    let response = admin.post(REVIEW, &review("bob")).await.ok();
    let reason = response["status"]["reason"].as_str().unwrap();
    assert!(
        reason.contains("loft-management-project-admin in project default"),
        "{reason}"
    );
    assert_eq!(
        admin.post(REVIEW, &review("nobody")).await.ok()["status"]["allowed"],
        false
    );
    admin.post(REVIEW, &json!({ "spec": {} })).await.fails(400);
}

#[tokio::test]
async fn creating_a_role_in_a_connected_cluster_needs_bind_on_that_cluster() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let roles = format!("{API}/clusterroletemplates");
    let group = ["management.loft.sh"];
    let rules = json!([
        { "apiGroups": group, "resources": ["clusterroletemplates"], "verbs": ["create", "escalate"] },
        { "apiGroups": group, "resources": ["clusters"], "resourceNames": ["eu"], "verbs": ["bind"] },
    ]);
    let author = json!({
        "metadata": { "name": "author" },
        "spec": { "management": true, "clusterRoleTemplate": { "rules": rules } },
    });
    admin.post(&roles, &author).await.ok();
    let assignment = json!({ "spec": { "clusterRoles": [{ "name": "author" }] } });
    admin.merge(&format!("{API}/users/bob"), &assignment).await.ok();

    let bob = fixture.bob();
    let role = |cluster: &str| json!({ "metadata": { "name": "reader" }, "spec": { "clusters": [cluster] } });
    admin.post(&roles, &role("eu*")).await.fails(422);
    bob.post(&roles, &role("us")).await.fails(403);
    bob.post(&roles, &role("*")).await.fails(403);
    bob.post(&roles, &role("eu")).await.ok();

    // The rules of a role also reach the clusters of the roles that aggregate it.
    for (cluster, is_allowed) in [("us", false), ("eu", true)] {
        let labels = json!({ "to": cluster });
        let aggregation = json!({ "aggregationRule": { "clusterRoleSelectors": [{ "matchLabels": labels }] } });
        let sum = json!({
            "metadata": { "name": format!("sum-{cluster}") },
            "spec": { "clusters": [cluster], "clusterRoleTemplate": aggregation },
        });
        admin.post(&roles, &sum).await.ok();

        let part = json!({ "metadata": { "name": "part", "labels": labels }, "spec": {} });
        let response = bob.post(&roles, &part).await;
        if is_allowed {
            response.ok();
        } else {
            response.fails(403);
        }
    }
}
