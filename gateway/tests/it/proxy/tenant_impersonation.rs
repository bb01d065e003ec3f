//! Tests of impersonation inside tenant clusters (`kubectl --as`) by their administrators.

use crate::fixture::{API, Client, DEMO, Fixture};
use hanse_api::kinds::{TEAMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_gateway::access_key;
use serde_json::json;

async fn create_user(fixture: &Fixture, name: &str) -> Client {
    fixture.user(name, &[]).await;
    fixture.key(name, name).await;
    fixture.client(Some(access_key(name, &format!("{name}-secret"))))
}

/// Lists pods with the given impersonation headers, and returns the status code.
async fn pods(client: &Client, headers: &[(&str, &str)]) -> u16 {
    let path = format!("{DEMO}/api/v1/pods");
    let response = client.send(client.request("GET", &path, headers, "")).await;
    response.code.as_u16()
}

#[tokio::test]
async fn tenant_admin_can_impersonate_only_inside_the_cluster() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let eve = create_user(&fixture, "eve").await;
    fixture.user("ann", &[]).await;
    fixture.put(&TEAMS, "", "ops", json!({ "users": ["eve", "ann"] })).await;
    fixture.add_viewer("bob").await;
    let spec = json!({
        "clusterRef": { "cluster": "eu" }, "owner": { "user": "bob" },
        "extraAccessRules": [{ "users": ["eve"], "clusterRole": "edit" }],
    });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    let seen = || {
        let principal = fixture.agent.last().verified.claims.principal;
        let original = principal.extra["original-user.hanse.dev"][0].clone();
        assert!(original.contains("bob"), "{original}");
        (principal.user, principal.groups)
    };
    let builder = "system:serviceaccount:default:builder";
    assert_eq!(pods(&bob, &[("impersonate-user", builder)]).await, 200);
    let accounts = [
        "system:serviceaccounts",
        "system:serviceaccounts:default",
        "system:authenticated",
    ];
    assert_eq!(seen(), (builder.to_owned(), accounts.map(str::to_owned).to_vec()));

    // A user with access to the cluster gets their role and teams. The teams of other users are not revealed.
    assert_eq!(pods(&bob, &[("impersonate-user", "eve")]).await, 200);
    let eve_groups = [
        "loft:team:ops",
        "system:authenticated",
        "loft:user:eve",
        "hanse:tenant-role:edit",
    ];
    assert_eq!(seen(), ("eve".to_owned(), eve_groups.map(str::to_owned).to_vec()));
    assert_eq!(pods(&bob, &[("impersonate-user", "ann")]).await, 200);
    assert_eq!(seen(), ("ann".to_owned(), vec!["system:authenticated".to_owned()]));

    let group = |name| [("impersonate-user", "x"), ("impersonate-group", name)];
    assert_eq!(pods(&bob, &group("devs")).await, 200);
    for reserved in ["system:masters", "hanse:tenant-admins"] {
        assert_eq!(pods(&bob, &group(reserved)).await, 403, "{reserved}");
    }
    // Eve is not an administrator of the cluster, and Bob cannot impersonate outside it.
    assert_eq!(pods(&eve, &[("impersonate-user", builder)]).await, 403);
    for path in [
        format!("{API}/projects"),
        "/kubernetes/cluster/eu/api/v1/pods".to_owned(),
    ] {
        let as_eve = bob.request("GET", &path, &[("impersonate-user", "eve")], "");
        bob.send(as_eve).await.fails(403);
    }
}
