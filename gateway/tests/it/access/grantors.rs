//! Tests that users join a project or own an object only with their consent, and that grants end with their grantor.

use crate::fixture::{API, Client, DEMO, Fixture, TestResponse};
use hanse_api::access::OWNERSHIP_OFFER;
use hanse_api::kinds::{PROJECTS, TEAMS, USERS};
use hanse_gateway::access_key;
use serde_json::{Value, json};

const INVITATIONS: &str = "/kubernetes/management/apis/hanse.dev/v1/projectinvitations";
const PROJECT: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects/default";
pub const TENANT: &str =
    "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/demo";

fn member(kind: &str, name: &str, role: &str) -> Value {
    json!({ "kind": kind, "name": name, "clusterRole": format!("loft-management-project-{role}") })
}

/// Replaces the members of the project `default` with these users and roles.
pub async fn set_members(fixture: &Fixture, users: &[(&str, &str)]) {
    let members: Value = users.iter().map(|(name, role)| member("User", name, role)).collect();
    fixture.admin().merge(PROJECT, &spec("members", members)).await.ok();
}

/// Takes over Bob's grants on the object at `path`.
pub async fn take_over(client: &Client, path: &str) -> TestResponse {
    let request = json!({ "spec": { "grantor": "bob" } });
    client.post(&format!("{path}/takeovergrants"), &request).await
}

fn spec(field: &str, value: Value) -> Value {
    json!({ "spec": { field: value } })
}

/// Returns Bob, who is the project's administrator, and Ann, who is no member.
pub async fn bob_and_ann(fixture: &Fixture) -> (Client, Client) {
    fixture.user("ann", &[]).await;
    fixture.key("ann", "ann").await;
    set_members(fixture, &[("bob", "admin")]).await;
    (fixture.bob(), fixture.client(Some(access_key("ann", "ann-secret"))))
}

#[tokio::test]
async fn outsiders_cannot_be_named_and_the_error_does_not_tell_whether_they_exist() {
    let fixture = Fixture::start().await;
    fixture.put(&TEAMS, "", "ann", json!({ "users": ["ann"] })).await;
    fixture
        .put(
            &TEAMS,
            "",
            "own",
            json!({ "users": ["bob"], "owner": { "user": "bob" } }),
        )
        .await;
    let (bob, _) = bob_and_ann(&fixture).await;
    let team = format!("{API}/teams/own");
    let own = member("User", "bob", "admin");
    let writes = |name: &str| {
        let rules = json!([{ "users": [name], "clusterRole": "view" }]);
        [
            (PROJECT, spec("members", json!([own, member("User", name, "viewer")]))),
            (PROJECT, spec("members", json!([own, member("Team", name, "viewer")]))),
            (TENANT, spec("extraAccessRules", rules.clone())),
            (TENANT, spec("template", json!({ "access": { "rules": rules } }))),
            (TENANT, spec("access", json!([{ "teams": [name], "verbs": ["get"] }]))),
            (TENANT, spec("owner", json!({ "user": name }))),
            (team.as_str(), spec("users", json!(["bob", name]))),
            (team.as_str(), spec("groups", json!([name]))),
            (team.as_str(), spec("owner", json!({ "user": name }))),
        ]
    };
    for ((path, existing), (_, missing)) in writes("ann").into_iter().zip(writes("zed")) {
        let expected = bob.merge(path, &existing).await.fails(403).to_string();
        assert_eq!(
            bob.merge(path, &missing)
                .await
                .fails(403)
                .to_string()
                .replace("zed", "ann"),
            expected
        );
    }
    for (path, patch) in writes("*") {
        assert!(bob.merge(path, &patch).await.code.is_client_error(), "{patch}");
    }
    // Ann becomes visible through her team.
    let writes = writes("ann");
    fixture.admin().merge(PROJECT, &writes[1].1).await.ok();
    for (path, patch) in [&writes[2], &writes[6], &writes[0]] {
        bob.merge(path, patch).await.ok();
    }
}

#[tokio::test]
async fn template_cannot_let_its_users_choose_whom_its_rules_name() {
    let fixture = Fixture::start().await;
    for (plural, list) in [("virtualclustertemplates", "users"), ("spacetemplates", "teams")] {
        for (name, code) in [("{{ .Values.loft.name }}", 422), ("ops", 201)] {
            let definition = json!({ "access": { "rules": [{ list: [name], "clusterRole": "view" }] } });
            let template = json!({ "metadata": { "name": "a" }, "spec": { "template": definition } });
            let response = fixture.admin().post(&format!("{API}/{plural}"), &template).await;
            assert_eq!(response.code, code, "{}", response.text);
        }
    }
}

#[tokio::test]
async fn invitation_grants_and_reveals_nothing_until_the_invitee_accepts() {
    let fixture = Fixture::start().await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["ann"] })).await;
    let (bob, ann) = bob_and_ann(&fixture).await;
    let invited = [("User", "ann"), ("User", "zed"), ("Team", "ops")].map(|(kind, name)| member(kind, name, "user"));
    bob.merge(PROJECT, &spec("invitations", json!(invited))).await.ok();
    bob.merge(PROJECT, &spec("invitations", json!([member("User", "*", "user")])))
        .await
        .fails(422);
    assert!(!bob.get(&format!("{PROJECT}/members")).await.text.contains(r#""ann""#));
    ann.get(PROJECT).await.fails(403);
    let path = format!("{INVITATIONS}/default");
    let empty = json!({});
    bob.put(&path, &empty).await.fails(404);
    ann.delete(&format!("{path}.ops")).await.ok();
    let listed = ann.get(INVITATIONS).await.ok();
    assert_eq!(listed["items"][0]["spec"]["invitedBy"], "bob");
    assert!(listed["items"][1].is_null());

    set_members(&fixture, &[("bob", "user")]).await;
    ann.put(&path, &empty).await.fails(404);
    set_members(&fixture, &[("bob", "admin")]).await;
    ann.put(&format!("{path}?dryRun=All"), &empty).await.ok();
    ann.put(&path, &spec("member", member("User", "ann", "admin")))
        .await
        .ok();
    let project = ann.get(PROJECT).await.ok();
    assert_eq!(project["spec"]["members"][1], invited[0]);
    assert_eq!(project["spec"]["invitations"], json!([invited[1]]));
}

#[tokio::test]
async fn member_becomes_an_owner_only_by_their_own_write() {
    let fixture = Fixture::start().await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["ann"] })).await;
    let (bob, ann) = bob_and_ann(&fixture).await;
    let members = [member("User", "bob", "admin"), member("Team", "ops", "user")];
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": members }))
        .await;
    for owner in [
        json!({ "user": "ann" }),
        json!({ "team": "ops" }),
        json!({ "user": "bob", "team": "ops" }),
    ] {
        for plural in ["virtualclusterinstances", "spaceinstances", "projectsecrets"] {
            let object = json!({ "metadata": { "name": "a" }, "spec": { "owner": owner } });
            let response = bob.post(&format!("{API}/namespaces/p-default/{plural}"), &object).await;
            assert!(response.text.contains("makeowner"), "{}", response.text);
        }
        bob.merge(TENANT, &spec("owner", owner)).await.fails(403);
    }
    let take = spec("owner", json!({ "user": "ann" }));
    ann.merge(TENANT, &take).await.fails(403);
    let offer = json!({ "name": OWNERSHIP_OFFER, "users": ["ann"], "verbs": ["*"], "subresources": ["access"] });
    bob.merge(TENANT, &spec("access", json!([offer]))).await.ok();
    assert_eq!(ann.merge(TENANT, &take).await.ok()["spec"]["access"], json!([]));
}

#[tokio::test]
async fn grant_with_a_team_key_ends_with_the_member_who_created_the_key() {
    let fixture = Fixture::start().await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["bob"] })).await;
    let (bob, ann) = bob_and_ann(&fixture).await;
    let admin = fixture.admin();
    let members = json!([member("Team", "ops", "admin"), member("User", "ann", "viewer")]);
    admin.merge(PROJECT, &spec("members", members)).await.ok();
    let key = json!({ "metadata": { "name": "ops" }, "spec": { "team": "ops" } });
    let key = bob.post(&format!("{API}/ownedaccesskeys"), &key).await.ok();
    let team = fixture.client(key["spec"]["key"].as_str().map(str::to_owned));
    let share = spec("access", json!([{ "users": ["ann"], "verbs": ["get"] }]));
    team.merge(TENANT, &share).await.ok();
    let invitation = spec("invitations", json!([member("User", "bob", "admin")]));
    team.merge(PROJECT, &invitation).await.ok();
    ann.get(TENANT).await.ok();

    admin
        .merge(&format!("{API}/teams/ops"), &spec("users", json!([])))
        .await
        .ok();
    ann.get(TENANT).await.fails(404);
    bob.put(&format!("{INVITATIONS}/default"), &json!({})).await.fails(404);
}

#[tokio::test]
async fn share_ends_with_its_grantor_whose_record_cannot_be_forged() {
    let fixture = Fixture::start().await;
    let (bob, ann) = bob_and_ann(&fixture).await;
    let admin = fixture.admin();
    let both = [("bob", "admin"), ("ann", "viewer")];
    let api = format!("{DEMO}/api");
    set_members(&fixture, &both).await;
    bob.merge(
        TENANT,
        &spec("extraAccessRules", json!([{ "users": ["ann"], "clusterRole": "view" }])),
    )
    .await
    .ok();
    let erased = json!({ "status": { "grantors": [] } });
    bob.merge(TENANT, &erased).await.ok();
    fixture
        .admin()
        .merge(&format!("{TENANT}/status"), &erased)
        .await
        .fails(422);
    for (members, code) in [(&both[..1], 403), (&both[1..], 403), (&both[..], 200)] {
        set_members(&fixture, members).await;
        assert_eq!(ann.get(&api).await.code, code, "{members:?}");
    }
    fixture.remove(&USERS, "", "bob").await;
    admin
        .post(&format!("{API}/users"), &json!({ "metadata": { "name": "bob" } }))
        .await
        .ok();
    ann.get(&api).await.fails(403);

    // The end of a rule must not give Ann the stronger default role.
    admin
        .merge(TENANT, &spec("access", json!([{ "users": ["*"], "verbs": ["use"] }])))
        .await
        .ok();
    let roles = async || {
        assert_eq!(ann.get(&api).await.code, 200);
        let mut groups = fixture.agent.last().verified.claims.principal.groups;
        groups.retain(|group| group.starts_with("hanse:"));
        groups
    };
    assert!(roles().await.is_empty());
    take_over(&admin, TENANT).await.ok();
    assert_eq!(roles().await, ["hanse:tenant-role:view"]);
}
