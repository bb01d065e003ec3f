//! Tests of filtered lists for callers who may see only some objects of a kind. They are served from the subject index,
//! which must never omit an object.

use crate::fixture::{API, Client, Fixture};
use anyhow::ensure;
use hanse_api::kinds::{PROJECTS, TEAMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_base::rng::{Rng, SeededRng};
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const USER_NAMES: [&str; 3] = ["ann", "eve", "joe"];
const PROJECT_NAMES: [&str; 3] = ["a", "a-b", "c"];
/// Number of random changes.
const STEPS: usize = 40;

struct Random(SeededRng);

impl Random {
    fn one_of<T: Clone>(&self, all: &[T]) -> T {
        let at = (self.0.unit() * all.len() as f64) as usize;
        all[at.min(all.len() - 1)].clone()
    }

    fn names(&self, all: &[&str]) -> Vec<String> {
        let some = all.iter().filter(|_| self.0.unit() < 0.3);
        some.map(|name| (*name).to_owned()).collect()
    }

    fn people(&self) -> Vec<String> {
        self.names(&["ann", "eve", "joe", "*"])
    }
}

/// Lists a kind in pages of `limit`, and returns the names that the caller sees.
async fn listed(client: &Client, plural: &str, limit: usize) -> Vec<String> {
    let mut all = Vec::new();
    let mut next = String::new();
    loop {
        let list = client.get(&format!("{API}/{plural}?limit={limit}{next}")).await.ok();
        for item in list["items"].as_array().unwrap() {
            let meta = &item["metadata"];
            let text = |key: &str| meta[key].as_str().unwrap_or_default().to_owned();
            all.push(format!("{}/{}", text("namespace"), text("name")));
        }
        match list["metadata"]["continue"].as_str() {
            Some(token) => next = format!("&continue={token}"),
            None => return all,
        }
    }
}

/// Makes a random change that affects who may see what.
async fn change(fixture: &Fixture, random: &Random) {
    let space = random.one_of(&PROJECT_NAMES);
    let name = random.one_of(&["x", "y", "z"]);
    match random.one_of(&[0, 1, 2, 2, 2, 3, 4]) {
        0 => {
            let roles = ["admin", "user", "viewer"];
            let member = |name: String, kind: &str| {
                let role = random.one_of(&roles);
                json!({ "kind": kind, "name": name, "clusterRole": format!("loft-management-project-{role}") })
            };
            let people = random.people().into_iter().map(|name| member(name, "User"));
            let teams = random.names(&["ops"]).into_iter().map(|name| member(name, "Team"));
            let members: Vec<Value> = people.chain(teams).collect();
            let access = json!([{ "verbs": ["get"], "users": random.people(), "teams": random.names(&["ops"]) }]);
            let spec = json!({ "members": members, "access": access, "allowedClusters": [{ "name": "*" }] });
            fixture.put(&PROJECTS, "", space, spec).await;
        }
        1 => {
            let spec = json!({ "users": random.names(&USER_NAMES) });
            fixture.put(&TEAMS, "", "ops", spec).await;
        }
        2 => {
            let owner =
                json!({ "user": random.one_of(&["ann", "eve", "admin"]), "team": random.one_of(&["", "", "ops"]) });
            let rules = json!([{ "users": random.people(), "teams": random.names(&["ops"]), "clusterRole": "view" }]);
            let spec = json!({ "owner": owner, "extraAccessRules": rules });
            fixture
                .put(&VIRTUAL_CLUSTER_INSTANCES, &format!("p-{space}"), name, spec)
                .await;
        }
        3 => {
            let key = hanse_state::objects::ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, format!("p-{space}"), name);
            if fixture.objects.get(&key).await.unwrap().is_some() {
                fixture
                    .remove(&VIRTUAL_CLUSTER_INSTANCES, &format!("p-{space}"), name)
                    .await;
            }
        }
        _ => {
            let access = json!([{ "verbs": ["get"], "subresources": ["*"], "users": random.people() }]);
            let path = format!("{API}/namespaces/p-{space}/projectsecrets");
            let body =
                json!({ "metadata": { "name": name }, "spec": { "owner": { "user": "admin" }, "access": access } });
            fixture.admin().post(&path, &body).await;
        }
    }
}

async fn counter(fixture: &Fixture, name: &str) -> u64 {
    let text = fixture.admin().get("/metrics").await.text;
    let line = text
        .lines()
        .find(|line| line.starts_with(name))
        .expect("the metric is missing");
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_contains_exactly_the_objects_the_caller_may_get() {
    let fixture = Fixture::start().await;
    let seed = std::env::var("HANSE_SEED").map_or(7, |text| text.parse().unwrap());
    let random = Random(SeededRng::new(seed));
    let mut people = Vec::new();
    for name in USER_NAMES {
        fixture.user(name, &[]).await;
        fixture.key(name, name).await;
        people.push((name, fixture.client(Some(access_key(name, &format!("{name}-secret"))))));
    }
    for space in PROJECT_NAMES {
        fixture
            .put(&PROJECTS, "", space, json!({ "allowedClusters": [{ "name": "*" }] }))
            .await;
    }
    let all: Vec<(&str, &str)> = vec![
        ("projects", ""),
        ("virtualclusterinstances", "p-"),
        ("projectsecrets", "p-"),
    ];
    for step in 0..STEPS {
        change(&fixture, &random).await;
        let (name, client) = random.one_of(&people);
        let (plural, _) = random.one_of(&all);
        let limit = random.one_of(&[1, 2, 500]);
        let existing = listed(&fixture.admin(), plural, 500).await;
        // Team changes reach the authorizer through a watch, with a short delay.
        eventually(&format!("step {step} of HANSE_SEED={seed}"), async || {
            let mut readable = Vec::new();
            for full_name in &existing {
                let (space, object) = full_name.split_once('/').unwrap();
                let path = match space {
                    "" => format!("{API}/{plural}/{object}"),
                    space => format!("{API}/namespaces/{space}/{plural}/{object}"),
                };
                if client.get(&path).await.code == 200 {
                    readable.push(full_name.clone());
                }
            }
            let list = listed(&client, plural, limit).await;
            ensure!(
                list == readable,
                "{name} lists {plural} {list:?}, but can get {readable:?}"
            );
            Ok(())
        })
        .await
        .unwrap();
    }
    let names = counter(&fixture, "hanse_gateway_filtered_lists_total{source=\"index\"}").await;
    let reading = counter(&fixture, "hanse_gateway_filtered_lists_total{source=\"scan\"}").await;
    assert!(
        names > reading,
        "expected more lists by name ({names}) than full scans ({reading})"
    );
}
