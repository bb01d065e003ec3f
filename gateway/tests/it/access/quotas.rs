//! Tests of project quotas on the number of tenant clusters.

use crate::fixture::{API, Client, Fixture, TestResponse};
use futures::future::join_all;
use hanse_api::kinds::{TEAMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_base::clock::SystemClock;
use hanse_gateway::access_key;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

const PROJECT: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects/lab";
const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-lab/virtualclusterinstances";
const COUNT: &str = "virtualclusterinstances";

/// Starts a gateway with the project `lab`, which `pat` owns. All users are members, and `bob` is in the team `red`.
async fn start(quotas: Value) -> (Fixture, Client) {
    let fixture = Fixture::start().await;
    for name in ["pat", "eve"] {
        fixture.user(name, &[]).await;
        fixture.key(name, name).await;
    }
    fixture.put(&TEAMS, "", "red", json!({ "users": ["bob"] })).await;
    let spec = json!({
        "members": [{ "kind": "User", "name": "*", "clusterRole": "loft-management-project-user" }],
        "owner": { "user": "pat" }, "requireTemplate": { "disabled": true }, "quotas": quotas,
    });
    let project = json!({ "metadata": { "name": "lab" }, "spec": spec });
    fixture.admin().post(&format!("{API}/projects"), &project).await.ok();
    let pat = fixture.client(Some(access_key("pat", "pat-secret")));
    (fixture, pat)
}

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

fn owner(owner: Value) -> Value {
    json!({ "spec": { "owner": owner } })
}

#[track_caller]
fn assert_fails(response: &TestResponse, code: u16, text: &str) {
    response.fails(code);
    assert!(response.text.contains(text), "{}", response.text);
}

#[tokio::test]
async fn concurrent_creates_fill_the_quota_exactly_for_every_caller() {
    let (fixture, pat) = start(json!({ "project": { COUNT: "3" } })).await;
    let clients = [fixture.admin(), fixture.bob(), pat];
    let admin = fixture.admin();
    let bodies: Vec<Value> = (0..12).map(|i| named(&format!("t{i}"))).collect();
    let responses = join_all((0..12).map(|i| clients[i % 3].post(VCIS, &bodies[i]))).await;
    let with_code = |code: u16| responses.iter().filter(|response| response.code == code).count();
    assert_eq!((with_code(201), with_code(403)), (3, 9), "{responses:?}");
    let dry_run = admin.post(&format!("{VCIS}?dryRun=All"), &named("more")).await;
    assert_fails(&dry_run, 403, "used: virtualclusterinstances=3");
    let alias = VCIS.replace("management.loft.sh", "storage.loft.sh");
    assert_fails(&admin.post(&alias, &named("more")).await, 403, "exceeded quota");

    let listed = fixture.bob().get(&format!("{API}/projects")).await.ok();
    let usage = &listed["items"][0]["status"]["quotas"]["project"];
    assert_eq!(
        *usage,
        json!({ "limit": { COUNT: "3" }, "used": { COUNT: "3" } }),
        "{listed}"
    );

    let lower = json!({ "spec": { "quotas": { "project": { COUNT: "1" } } } });
    admin.merge(PROJECT, &lower).await.ok();
    let name = responses.iter().find(|response| response.code == 201).unwrap().json()["metadata"]["name"].take();
    let name = name.as_str().unwrap();
    assert_fails(&admin.post(VCIS, &named(name)).await, 409, "already exists");
    let rename = json!({ "spec": { "displayName": "x" } });
    admin.merge(&format!("{VCIS}/{name}"), &rename).await.ok();
}

#[tokio::test]
async fn only_administrators_set_quotas_and_bad_limits_name_the_field() {
    let (fixture, pat) = start(json!({ "project": { COUNT: "1" } })).await;
    for quotas in [json!({ "project": { COUNT: "9" } }), Value::Null] {
        let patch = json!({ "spec": { "quotas": quotas } });
        assert_fails(&pat.merge(PROJECT, &patch).await, 403, "projects/quotas");
    }
    for (name, limit) in [("pods", "-1"), ("requests.cpu", "lots"), ("widgets", "1")] {
        let patch = json!({ "spec": { "quotas": { "user": { name: limit } } } });
        let response = fixture.admin().merge(PROJECT, &patch).await;
        assert_fails(&response, 422, &format!("spec.quotas.user[{name}]"));
    }
}

#[tokio::test]
async fn member_cannot_escape_the_per_user_quota_through_the_owner() {
    let (fixture, pat) = start(json!({ "user": { COUNT: "1" } })).await;
    let bob = fixture.bob();
    let path = format!("{VCIS}/a");
    bob.post(VCIS, &named("a")).await.ok();
    assert_fails(&bob.post(VCIS, &named("b")).await, 403, "exceeded quota: user bob");
    for other in [json!({ "user": "eve" }), json!({ "user": "" })] {
        let tenant = json!({ "metadata": { "name": "b" }, "spec": { "owner": other } });
        bob.post(VCIS, &tenant).await.fails(403);
        assert_fails(&bob.merge(&path, &owner(other)).await, 403, "per-user quotas");
    }
    let of_team = json!({ "metadata": { "name": "b" }, "spec": { "owner": { "team": "red" } } });
    bob.post(VCIS, &of_team).await.ok();
    for query in ["?dryRun=All", ""] {
        let to_team = owner(json!({ "user": null, "team": "red" }));
        let response = bob.merge(&format!("{path}{query}"), &to_team).await;
        assert_fails(&response, 403, "exceeded quota: team red");
    }
    let to_eve = owner(json!({ "user": "eve" }));
    assert_fails(&pat.merge(&path, &to_eve).await, 403, "makeowner");
    fixture.admin().merge(&path, &to_eve).await.ok();
    bob.post(VCIS, &named("c")).await.ok();
    let one = json!({ COUNT: "1" });
    let expected = json!({ "users": { "bob": one, "eve": one }, "teams": { "red": one } });
    assert_eq!(
        bob.get(PROJECT).await.ok()["status"]["quotas"]["user"]["used"],
        expected
    );
}

#[tokio::test]
async fn waking_and_changing_the_template_need_quota() {
    let active = format!("{COUNT}.active");
    let large = format!("{COUNT}.template=large");
    let (fixture, _) = start(json!({ "project": { active.clone(): "1", large.clone(): "1" } })).await;
    let write = async |name: &str, template: &str, is_asleep: bool| {
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-lab", name);
        let sleep = json!({ "sleepingSince": is_asleep.then_some("2026-01-01T00:00:00Z") });
        let tenant = json!({ "spec": { "templateRef": { "name": template } }, "status": { "sleep": sleep } });
        let value = tenant.to_string().into();
        let op = match fixture.objects.get(&key).await.unwrap().map(|old| old.revision) {
            Some(expected) => Op::Update { key, value, expected },
            None => Op::Create { key, value },
        };
        let result = hanse_quota::commit(&fixture.objects, &*SystemClock::shared(), vec![op]).await;
        result.map(drop).map_err(|error| error.to_string())
    };
    write("a", "large", false).await.unwrap();
    write("b", "small", true).await.unwrap();
    assert!(write("b", "small", false).await.unwrap_err().contains(&active));
    assert!(write("b", "large", true).await.unwrap_err().contains(&large));
    write("a", "small", true).await.unwrap();
    write("b", "large", false).await.unwrap();
}
