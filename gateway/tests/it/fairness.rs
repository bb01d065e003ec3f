//! Tests that one caller's flood of requests does not affect other callers.

use crate::fixture::{API, DEMO, Fixture, plain, soon};
use hanse_api::kinds::PROJECTS;
use hanse_gateway::Limits;
use serde_json::json;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flooding_caller_is_throttled_and_others_are_served() {
    let limits = Limits {
        requests: 16,
        ..Limits::default()
    };
    let fixture = Fixture::with(|deps| deps.limits = limits).await;
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-admin" });
    fixture
        .put(&PROJECTS, "", "default", json!({ "members": [member] }))
        .await;
    let (admin, bob) = (fixture.admin(), fixture.bob());
    // Fill the caller's concurrency limit with requests that never complete.
    fixture.agent.stalls.store(true, Ordering::SeqCst);
    let path = format!("{DEMO}/version");
    let flood: Vec<_> = (0..4)
        .map(|_| {
            let (admin, path) = (admin.clone(), path.clone());
            tokio::spawn(async move { admin.open(admin.request("GET", &path, &[], "")).await.status() })
        })
        .collect();
    soon(async {
        while fixture.agent.count() < flood.len() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let rejected = admin.get(&path).await;
    rejected.fails(429);
    assert_eq!(rejected.headers["retry-after"], "1");
    fixture.agent.stalls.store(false, Ordering::SeqCst);
    fixture.agent.respond(|_, _| plain(200, "ok"));
    assert_eq!(bob.get(&path).await.code, 200, "another caller must still be served");
    // The management API has a separate limit.
    admin.get(&format!("{API}/projects")).await.ok();
    flood.into_iter().for_each(|request| request.abort());
    soon(async {
        while admin.get(&path).await.code != 200 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
