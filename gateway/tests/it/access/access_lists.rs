//! Tests of access lists on users, teams and projects, and of the subresources that report a user's permissions.

use crate::fixture::{API, Client, Fixture};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, CLUSTERS, PROJECTS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use serde_json::{Value, json};

async fn create_user(fixture: &Fixture, name: &str) -> Client {
    fixture.user(name, &[]).await;
    fixture.key(name, name).await;
    fixture.client(Some(access_key(name, &format!("{name}-secret"))))
}

fn access(verbs: &[&str], subresources: &[&str], users: &[&str]) -> Value {
    json!([{ "verbs": verbs, "subresources": subresources, "users": users }])
}

#[tokio::test]
async fn project_access_list_grants_verbs_but_not_membership() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    let shop = format!("{API}/projects/shop");
    let spec = json!({ "access": access(&["get", "patch"], &["allowedClusters"], &["bob"]) });
    let body = json!({ "metadata": { "name": "shop" }, "spec": spec });
    admin.post(&format!("{API}/projects"), &body).await.ok();
    bob.get(&shop).await.ok();
    let list = bob.get(&format!("{API}/projects")).await.ok();
    assert_eq!(list["items"].as_array().unwrap().len(), 1, "{list}");
    assert_eq!(eve.get(&format!("{API}/projects")).await.ok()["items"], json!([]));
    eve.get(&shop).await.fails(403);
    let named = |name: &str| json!({ "spec": { "displayName": name } });
    bob.merge(&shop, &named("Shop")).await.ok();
    bob.delete(&shop).await.fails(403);
    // The access list does not grant `update` on this field.
    let everywhere = json!({ "spec": { "allowedClusters": [{ "name": "*" }] } });
    bob.merge(&shop, &everywhere).await.fails(403);
    let more = json!({ "spec": { "access": access(&["*"], &["allowedClusters"], &["bob"]) } });
    bob.merge(&shop, &more).await.fails(403);
    admin.merge(&shop, &more).await.ok();
    eventually("bob to be allowed to change the field", async || {
        bob.merge(&shop, &everywhere).await.code == 200
    })
    .await
    .unwrap();
    bob.merge(&shop, &json!({ "spec": { "access": [] } })).await.fails(403);
    // Bob is still not a member.
    bob.get(&format!("{API}/namespaces/p-shop/virtualclusterinstances"))
        .await
        .fails(403);
    bob.delete(&shop).await.ok();
}

#[tokio::test]
async fn granting_access_to_a_user_or_team_requires_impersonate() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["admin"] })).await;
    let user = format!("{API}/users/eve");
    let team = format!("{API}/teams/ops");
    let named = json!({ "spec": { "displayName": "x" } });
    for path in [&user, &team] {
        bob.get(path).await.fails(403);
        let list = json!({ "spec": { "access": access(&["get", "patch"], &[], &["bob"]) } });
        admin.merge(path, &list).await.ok();
        bob.wait_for_code(path, 200).await;
        bob.merge(path, &named).await.ok();
        bob.delete(path).await.fails(403);
        // This access cannot be used to grant more access.
        let all = json!({ "spec": { "access": access(&["*"], &["*"], &["bob"]) } });
        bob.merge(path, &all).await.fails(403);
        bob.merge(path, &json!({ "spec": { "owner": { "user": "bob" } } }))
            .await
            .fails(403);
    }
    // A role that may write users does not allow granting impersonation of them.
    let rules = json!([{ "verbs": ["get", "create", "update", "patch"], "apiGroups": ["management.loft.sh"], "resources": ["users", "users/access"] }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "people", role).await;
    fixture
        .put(
            &USERS,
            "",
            "bob",
            json!({ "username": "bob", "clusterRoles": [{ "name": "people" }] }),
        )
        .await;
    bob.wait_for_code(&format!("{API}/users/admin"), 200).await;
    let grant = json!({ "spec": { "access": access(&["impersonate"], &[], &["bob"]) } });
    let rejected = bob.merge(&user, &grant).await.fails(403);
    assert!(
        rejected["message"].as_str().unwrap().contains("impersonate"),
        "{rejected}"
    );
    let created = json!({ "metadata": { "name": "new" }, "spec": { "owner": { "user": "bob" } } });
    bob.post(&format!("{API}/users"), &created).await.fails(403);
    // The owner of a user has every permission on it, including impersonation.
    admin
        .merge(&user, &json!({ "spec": { "owner": { "user": "bob" } } }))
        .await
        .ok();
    let profile = json!({ "displayName": "Eve" });
    eventually("bob to be allowed to change the profile", async || {
        bob.post(&format!("{user}/profile"), &profile).await.code == 201
    })
    .await
    .unwrap();
    eve.get(&user).await.ok();
}

#[tokio::test]
async fn making_another_user_the_owner_requires_makeowner() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    for name in ["ann", "eve"] {
        fixture.user(name, &[]).await;
    }
    let member = |name: &str, role: &str| json!({ "kind": "User", "name": name, "clusterRole": role });
    let members = [
        member("bob", "loft-management-project-admin"),
        member("ann", "loft-management-project-viewer"),
    ];
    let spec =
        json!({ "members": members, "requireTemplate": { "disabled": true }, "allowedClusters": [{ "name": "*" }] });
    fixture.put(&PROJECTS, "", "default", spec).await;
    let tenants = format!("{API}/namespaces/p-default/virtualclusterinstances");
    let to = |owner: &str| json!({ "spec": { "owner": { "user": owner } } });
    let mut created = to("ann");
    created["metadata"] = json!({ "name": "hers" });
    bob.post(&tenants, &created).await.fails(403);
    admin.post(&tenants, &created).await.ok();
    let tenant = format!("{tenants}/hers");
    let rejected = bob.merge(&tenant, &to("eve")).await.fails(403);
    assert!(
        rejected["message"].as_str().unwrap().contains("makeowner"),
        "{rejected}"
    );
    bob.merge(&tenant, &to("nobody")).await.fails(403);
    bob.merge(&tenant, &to("bob")).await.ok();
    // `makeowner` is granted by the target user's access list, or by a management role.
    let grant = json!({ "spec": { "access": access(&["makeowner"], &[], &["bob"]) } });
    admin.merge(&format!("{API}/users/eve"), &grant).await.ok();
    eventually("bob to be allowed to make eve the owner", async || {
        bob.merge(&tenant, &to("eve")).await.code == 200
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn permissions_subresource_lists_grants_and_their_source() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let rules = json!([{ "verbs": ["list"], "apiGroups": ["hanse.dev"], "resources": ["regions"] }]);
    let role = json!({ "management": true, "clusterRoleTemplate": { "rules": rules } });
    fixture.put(&CLUSTER_ROLE_TEMPLATES, "", "watcher", role).await;
    let team = json!({ "displayName": "Ops", "users": ["bob"], "clusterRoles": [{ "name": "watcher" }] });
    fixture.put(&TEAMS, "", "ops", team).await;
    let member = json!({ "kind": "Team", "name": "ops", "clusterRole": "loft-management-project-user" });
    fixture
        .put(
            &PROJECTS,
            "",
            "shop",
            json!({ "displayName": "Shop", "members": [member] }),
        )
        .await;
    fixture
        .put(
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-shop",
            "own",
            json!({ "owner": { "user": "bob" } }),
        )
        .await;
    fixture
        .put(
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-shop",
            "other",
            json!({ "owner": { "user": "admin" } }),
        )
        .await;
    let path = format!("{API}/users/bob/permissions");
    eventually("bob to have the role", async || {
        bob.get(&path).await.json()["managementRoles"][0]["name"] == "watcher"
    })
    .await
    .unwrap();
    let permissions = bob.get(&path).await.ok();
    let by_team = json!({ "kind": "Team", "name": "ops", "owner": false });
    assert_eq!(permissions["kind"], "UserPermissions");
    assert_eq!(
        permissions["teamMemberships"],
        json!([{ "name": "ops", "displayName": "Ops" }])
    );
    assert_eq!(
        permissions["managementRoles"],
        json!([{ "name": "watcher", "assignedVia": by_team }])
    );
    assert_eq!(permissions["clusterRoles"][0]["rules"], rules);
    let project = json!({
        "name": "shop", "displayName": "Shop", "assignedVia": by_team,
        "role": { "name": "loft-management-project-user", "isAdmin": false },
    });
    assert_eq!(permissions["projectMemberships"], json!([project]));
    assert_eq!(permissions["namespaceRoles"][0]["namespace"], "p-shop");
    let tenant = json!({
        "name": "own", "namespace": "p-shop", "role": "cluster-admin",
        "assignedVia": { "kind": "User", "name": "bob", "owner": true },
    });
    assert_eq!(permissions["virtualClusterRoles"], json!([tenant]));
    let eve = create_user(&fixture, "eve").await;
    eve.get(&path).await.fails(403);
    fixture.admin().get(&path).await.ok();
    fixture
        .admin()
        .get(&format!("{API}/users/none/permissions"))
        .await
        .fails(404);
    assert_team_permissions(&fixture, &rules).await;
}

/// Checks that the team's permissions are reported to its members as well.
async fn assert_team_permissions(fixture: &Fixture, rules: &Value) {
    let bob = fixture.bob();
    let eve = fixture.client(Some(access_key("eve", "eve-secret")));
    let path = format!("{API}/teams/ops/permissions");
    let permissions = bob.get(&path).await.ok();
    let by_team = json!({ "kind": "Team", "name": "ops", "owner": false });
    assert_eq!(permissions["kind"], "TeamPermissions");
    assert_eq!(permissions["members"], json!([{ "name": "bob", "displayName": "" }]));
    assert_eq!(
        permissions["managementRoles"],
        json!([{ "name": "watcher", "assignedVia": by_team }])
    );
    assert_eq!(permissions["clusterRoles"][0]["rules"], *rules);
    assert_eq!(permissions["projectMemberships"][0]["name"], "shop");
    assert_eq!(permissions["projectMemberships"][0]["assignedVia"], by_team);
    eve.get(&path).await.fails(403);
    fixture
        .admin()
        .get(&format!("{API}/teams/none/permissions"))
        .await
        .fails(404);
}

#[tokio::test]
async fn accessible_clusters_and_objects_are_listed_for_users_and_teams() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let access = json!([{ "verbs": ["get"], "teams": ["ops"] }]);
    for (kind, namespace, name, spec) in [
        (&CLUSTERS, "", "lab", json!({ "owner": { "user": "bob" } })),
        (&CLUSTERS, "", "other", json!({ "owner": { "user": "eve" } })),
        (
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-shop",
            "shared",
            json!({ "access": access }),
        ),
        (
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-shop",
            "hers",
            json!({ "owner": { "user": "eve" } }),
        ),
    ] {
        fixture.put(kind, namespace, name, spec).await;
    }
    let clusters = format!("{API}/users/bob/clusters");
    eventually("bob to have access to a cluster", async || {
        bob.get(&clusters).await.json()["clusters"][0].is_object()
    })
    .await
    .unwrap();
    let permissions = bob.get(&clusters).await.ok();
    assert_eq!(permissions["kind"], "UserClusters");
    assert_eq!(permissions["clusters"].as_array().unwrap().len(), 1, "{permissions}");
    assert_eq!(permissions["clusters"][0]["accounts"], json!(["bob"]));
    assert_eq!(permissions["clusters"][0]["cluster"]["metadata"]["name"], "lab");
    assert_eq!(
        permissions["clusters"][0]["cluster"]["apiVersion"],
        "storage.loft.sh/v1"
    );
    let names = |permissions: &Value| -> Vec<(String, Value)> {
        let all = permissions["objectPermissions"].as_array().unwrap().iter();
        all.map(|one| (one["name"].as_str().unwrap().to_owned(), one["verbs"].clone()))
            .collect()
    };
    let owned = ("lab".to_owned(), json!(["*"]));
    let by_team = ("shared".to_owned(), json!(["get"]));
    let permissions = bob.get(&format!("{API}/users/bob/object-permissions")).await.ok();
    assert_eq!(names(&permissions), [owned, by_team.clone()]);
    let permissions = bob.get(&format!("{API}/teams/ops/object-permissions")).await.ok();
    assert_eq!(
        (names(&permissions), &permissions["kind"]),
        (vec![by_team], &json!("TeamObjectPermissions"))
    );
    assert_eq!(
        bob.get(&format!("{API}/teams/ops/clusters")).await.ok()["clusters"],
        json!([])
    );
    for path in [
        "users/bob/clusters",
        "users/bob/object-permissions",
        "teams/ops/clusters",
    ] {
        eve.get(&format!("{API}/{path}")).await.fails(403);
    }
    fixture
        .admin()
        .get(&format!("{API}/users/none/clusters"))
        .await
        .fails(404);
}

#[tokio::test]
async fn access_keys_of_users_and_teams_are_listed_without_secrets() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let created = json!({ "metadata": { "name": "ops-ci" }, "spec": { "team": "ops" } });
    let keys = "/kubernetes/management/apis/storage.loft.sh/v1/accesskeys";
    admin.post(keys, &created).await.ok();
    for (path, kind, name) in [
        ("users/bob", "UserAccessKeys", "bob"),
        ("teams/ops", "TeamAccessKeys", "ops-ci"),
    ] {
        let path = format!("{API}/{path}/accesskeys");
        bob.wait_for_code(&path, 200).await;
        let permissions = bob.get(&path).await.ok();
        assert_eq!(permissions["kind"], kind);
        let shown = permissions["accessKeys"].as_array().unwrap();
        assert_eq!(shown.len(), 1, "{permissions}");
        assert_eq!(shown[0]["metadata"]["name"], name);
        assert_eq!(shown[0]["kind"], "OwnedAccessKey");
        assert!(
            !permissions.to_string().to_lowercase().contains("sha256"),
            "{permissions}"
        );
        assert!(shown[0]["spec"].get("key").is_none(), "{permissions}");
        eve.get(&path).await.fails(403);
        admin.get(&path).await.ok();
    }
    admin.get(&format!("{API}/teams/none/accesskeys")).await.fails(404);
}
