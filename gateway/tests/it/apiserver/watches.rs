//! Watches of the management API.

use crate::fixture::{Fixture, soon};
use hanse_base::shutdown::Phase;
use hanse_testkit::eventually;
use serde_json::json;

const PROJECTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects";

#[tokio::test]
async fn events_are_ordered_from_any_revision() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let start = admin.get(PROJECTS).await.ok()["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .to_owned();
    let mut live = admin
        .watch(&format!("{PROJECTS}?watch=1&resourceVersion={start}"))
        .await;
    admin.post(PROJECTS, &json!({ "metadata": { "name": "a" } })).await.ok();
    admin
        .merge(&format!("{PROJECTS}/a"), &json!({ "spec": { "displayName": "A" } }))
        .await
        .ok();
    let deleted = admin.delete(&format!("{PROJECTS}/a")).await;
    assert_eq!(deleted.code, 200);
    let mut late = admin
        .watch(&format!("{PROJECTS}?watch=1&resourceVersion={start}"))
        .await;
    for watch in [&mut live, &mut late] {
        let mut last = start.parse::<i64>().unwrap();
        for want in ["ADDED", "MODIFIED", "DELETED"] {
            let event = watch.next().await.unwrap();
            assert_eq!(event["type"], want);
            assert_eq!(event["object"]["kind"], "Project");
            let revision: i64 = event["object"]["metadata"]["resourceVersion"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
            assert!(revision > last, "{event}");
            last = revision;
        }
    }
}

#[tokio::test]
async fn objects_enter_and_leave_a_selection() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let mut watch = admin
        .watch(&format!("{PROJECTS}?watch=1&labelSelector=team%3Dred"))
        .await;
    admin.post(PROJECTS, &json!({ "metadata": { "name": "a" } })).await.ok();
    let label = async |team: serde_json::Value| {
        admin
            .merge(
                &format!("{PROJECTS}/a"),
                &json!({ "metadata": { "labels": { "team": team } } }),
            )
            .await
            .ok()
    };
    label("red".into()).await;
    assert_eq!(watch.brief().await, "ADDED a");
    admin
        .merge(&format!("{PROJECTS}/a"), &json!({ "spec": { "displayName": "A" } }))
        .await
        .ok();
    assert_eq!(watch.brief().await, "MODIFIED a");
    let left = label("blue".into()).await;
    let event = watch.next().await.unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["metadata"]["resourceVersion"]),
        (&json!("DELETED"), &left["metadata"]["resourceVersion"])
    );
    assert_eq!(
        event["object"]["metadata"]["labels"]["team"], "red",
        "the event has the object's previous labels"
    );
}

#[tokio::test]
async fn initial_events_end_with_their_bookmark() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let streamed = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = admin.watch(&format!("{PROJECTS}?{streamed}")).await;
    assert_eq!(watch.brief().await, "ADDED default");
    let mark = watch.next().await.unwrap();
    assert_eq!(mark["type"], "BOOKMARK");
    assert_eq!(
        mark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    admin.post(PROJECTS, &json!({ "metadata": { "name": "a" } })).await.ok();
    assert_eq!(watch.brief().await, "ADDED a");
    admin
        .get(&format!("{PROJECTS}?watch=1&sendInitialEvents=true"))
        .await
        .fails(422);
    // Column definitions are sent only with the first event.
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let response = admin
        .open(admin.request("GET", &format!("{PROJECTS}?watch=1&timeoutSeconds=1"), &accept, ""))
        .await;
    let text = soon(http_body_util::BodyExt::collect(response.into_body()))
        .await
        .unwrap()
        .to_bytes();
    let lines: Vec<serde_json::Value> = std::str::from_utf8(&text)
        .unwrap()
        .lines()
        .map(|l| serde_json::from_str(l).unwrap())
        .collect();
    assert!(!lines[0]["object"]["columnDefinitions"].as_array().unwrap().is_empty());
    assert!(lines[1]["object"]["columnDefinitions"].as_array().unwrap().is_empty());
}

#[tokio::test]
async fn watch_times_out_with_a_bookmark() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let mut watch = admin
        .watch(&format!("{PROJECTS}?watch=1&timeoutSeconds=1&allowWatchBookmarks=true"))
        .await;
    assert_eq!(watch.brief().await, "ADDED default");
    assert_eq!(watch.brief().await, "BOOKMARK ");
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn compacted_and_future_revisions_are_rejected() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for i in 0..3 {
        admin
            .post(PROJECTS, &json!({ "metadata": { "name": format!("n{i}") } }))
            .await
            .ok();
    }
    let now = fixture.objects.store().revision();
    fixture
        .objects
        .store()
        .compact(&hanse_state::Access::registry(), now)
        .await
        .unwrap();
    let mut old = admin.watch(&format!("{PROJECTS}?watch=1&resourceVersion=1")).await;
    let event = old.next().await.unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["code"], &event["object"]["reason"]),
        (&json!("ERROR"), &json!(410), &json!("Expired"))
    );
    assert_eq!(old.next().await, None);
    admin
        .get(&format!("{PROJECTS}?watch=1&resourceVersion=99999999"))
        .await
        .fails(504);
    admin
        .get(&format!("{PROJECTS}?watch=1&resourceVersion=x"))
        .await
        .fails(400);
}

#[tokio::test]
async fn drain_ends_watches_cleanly_and_closes_the_listener() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let mut watch = admin
        .watch(&format!("{PROJECTS}?watch=1&allowWatchBookmarks=true"))
        .await;
    assert_eq!(watch.brief().await, "ADDED default");
    let shutdown = fixture.supervisor.shutdown_token();
    shutdown.begin(Phase::Refuse);
    // The watch continues until the drain phase.
    fixture.put(&hanse_api::kinds::PROJECTS, "", "more", json!({})).await;
    assert_eq!(watch.brief().await, "ADDED more");
    shutdown.begin(Phase::Drain);
    assert_eq!(watch.brief().await, "BOOKMARK ");
    assert_eq!(watch.next().await, None);
    eventually("the listener to close", async || {
        tokio::net::TcpStream::connect(fixture.addr).await.is_err()
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn namespaces_follow_their_projects() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let mut watch = admin.watch("/kubernetes/management/api/v1/namespaces?watch=1").await;
    assert_eq!(watch.brief().await, "ADDED p-default");
    admin.post(PROJECTS, &json!({ "metadata": { "name": "a" } })).await.ok();
    assert_eq!(watch.brief().await, "ADDED p-a");
    admin.delete(&format!("{PROJECTS}/a")).await.ok();
    assert_eq!(watch.brief().await, "DELETED p-a");
}

#[tokio::test]
async fn one_change_reaches_many_watches_each_in_its_own_format() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let member = json!({ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-viewer" });
    let created = json!({ "metadata": { "name": "a", "labels": { "team": "red" } }, "spec": { "members": [member] } });
    let start = admin.post(PROJECTS, &created).await.ok()["metadata"]["resourceVersion"].clone();
    let path = format!("{PROJECTS}?watch=1&resourceVersion={}", start.as_str().unwrap());
    let (table, bare) = ["Table", "PartialObjectMetadata"]
        .map(|kind| format!("application/json;as={kind};v=v1;g=meta.k8s.io"))
        .into();
    let mut unfiltered = [
        admin.watch(&path).await,
        admin.watch(&path).await,
        fixture.bob().watch(&path).await,
    ];
    let mut red = admin.watch(&format!("{path}&labelSelector=team%3Dred")).await;
    let mut blue = admin.watch(&format!("{path}&labelSelector=team%3Dblue")).await;
    let mut rows = admin.watch_as(&path, &table).await;
    let mut bare = admin.watch_as(&path, &bare).await;
    // The result must not depend on whether a watcher receives both changes together or one by one.
    for (name, team) in [("Ann's", "red"), ("Bob's", "blue")] {
        let change = json!({ "metadata": { "labels": { "team": team } }, "spec": { "displayName": name } });
        let now = admin.merge(&format!("{PROJECTS}/a"), &change).await.ok();
        let modified = json!({ "type": "MODIFIED", "object": now });
        for watch in &mut unfiltered {
            assert_eq!(watch.next().await.unwrap(), modified);
        }
        let to_red = red.next().await.unwrap();
        let to_blue = async { blue.next().await.unwrap() };
        if team == "red" {
            assert_eq!(to_red, modified);
        } else {
            assert_eq!(
                (&to_red["type"], &to_red["object"]["spec"]["displayName"]),
                (&json!("DELETED"), &json!("Ann's"))
            );
            assert_eq!(
                to_red["object"]["metadata"]["resourceVersion"],
                now["metadata"]["resourceVersion"]
            );
            assert_eq!(to_blue.await, json!({ "type": "ADDED", "object": now }));
        }
        let row = rows.next().await.unwrap();
        assert_eq!(row["object"]["rows"][0]["cells"][1], name);
        assert_eq!(
            row["object"]["columnDefinitions"] == json!([]),
            team == "blue",
            "only the first event has column definitions"
        );
        let metadata = bare.next().await.unwrap();
        assert_eq!(metadata["object"]["metadata"], now["metadata"]);
        assert_eq!(metadata["object"].get("spec"), None);
    }
}
