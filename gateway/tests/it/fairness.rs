//! Tests that one caller's flood of requests does not affect other callers.

use crate::fixture::{API, DEMO, Fixture, plain};
use hanse_api::kinds::PROJECTS;
use hanse_gateway::Limits;
use hanse_testkit::eventually;
use serde_json::json;
use std::sync::atomic::Ordering;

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
    eventually("the requests to arrive", async || fixture.agent.count() >= flood.len())
        .await
        .unwrap();
    let rejected = admin.get(&path).await;
    rejected.fails(429);
    assert_eq!(rejected.headers["retry-after"], "1");
    fixture.agent.stalls.store(false, Ordering::SeqCst);
    fixture.agent.respond(|_, _| plain(200, "ok"));
    assert_eq!(bob.get(&path).await.code, 200, "another caller must still be served");
    // The management API has a separate limit.
    admin.get(&format!("{API}/projects")).await.ok();
    flood.into_iter().for_each(|request| request.abort());
    admin.wait_for_code(&path, 200).await;
}
