//! Tests of the audit log through the API: events for changes, denials, logins and sessions, and tamper detection.

use crate::fixture::{API, CLUSTER, Client, DEMO, Fixture, plain};
use hanse_api::audit::{ANCHOR, ChainError, HEAD, Head, Verifier};
use hanse_api::audit_event::{ACTION, AuditEvent, AuditUser, CHANGES, ObjectReference};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, PROJECTS};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op, Page};
use hanse_testkit::eventually;
use http::StatusCode;
use serde_json::{Value, json};

const EVENTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/events";
const CHAINS: &str = "/kubernetes/management/apis/hanse.dev/v1/auditchains";

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

async fn events(client: &Client) -> Vec<Value> {
    let list = client.get(EVENTS).await.ok();
    list["items"].as_array().unwrap().clone()
}

/// Waits for the first event that matches `predicate`.
pub async fn wait_for_event(client: &Client, predicate: impl Fn(&Value) -> bool) -> Value {
    let find = async || events(client).await.into_iter().find(|one| predicate(&one["status"]));
    eventually("the event", find).await.unwrap()["status"].take()
}

async fn chain_head(client: &Client, name: &str) -> Option<Head> {
    let response = client.get(&format!("{CHAINS}/{name}")).await;
    (response.code == StatusCode::OK).then(|| serde_json::from_value(response.json()["spec"].clone()).unwrap())
}

async fn verify(client: &Client) -> Result<u64, ChainError> {
    let anchor = chain_head(client, ANCHOR).await.unwrap_or_else(|| Head::start(0));
    let mut verifier = Verifier::new(Some(anchor), sha256_hex);
    for object in events(client).await {
        verifier.verify_object(&object)?;
    }
    let head = chain_head(client, HEAD).await.unwrap_or_else(|| Head::start(0));
    verifier.finish(&head).map(|()| verifier.count())
}

#[tokio::test]
async fn each_change_is_audited_at_its_own_revision() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{API}/projects");
    let created = admin.post(&path, &named("a")).await;
    let id = created.headers["audit-id"].to_str().unwrap().to_owned();
    let created = created.ok();
    let changed = admin
        .merge(
            &format!("{path}/a?fieldManager=me"),
            &json!({ "spec": { "displayName": "A" } }),
        )
        .await
        .ok();
    admin.delete(&format!("{path}/a")).await.ok();
    // Rejected requests, no-op changes and dry runs record no event.
    admin.post(&path, &named("default")).await.fails(409);
    admin.merge(&format!("{path}/default"), &json!({})).await.ok();
    admin.post(&format!("{path}?dryRun=All"), &named("b")).await.ok();
    let all = events(&admin).await;
    let verbs: Vec<&str> = all.iter().map(|e| e["status"]["verb"].as_str().unwrap()).collect();
    assert_eq!(verbs, ["create", "patch", "delete"], "{all:#?}");
    assert_eq!(
        all[0]["metadata"]["resourceVersion"],
        created["metadata"]["resourceVersion"]
    );
    assert_eq!(
        all[1]["metadata"]["resourceVersion"],
        changed["metadata"]["resourceVersion"]
    );
    let first = &all[0]["status"];
    assert_eq!(
        (&first["kind"], &first["apiVersion"]),
        (&json!("Event"), &json!("audit.k8s.io/v1"))
    );
    assert_eq!(first["auditID"], id);
    assert_eq!(first["level"], "Metadata");
    assert_eq!(first["user"]["username"], "admin");
    assert_eq!(
        first["user"]["extra"]["authentication.kubernetes.io/credential-id"],
        json!(["accesskey=admin"])
    );
    assert_eq!(first["sourceIPs"], json!(["127.0.0.1"]));
    assert_eq!(first["responseStatus"]["code"], 201);
    assert_eq!(
        first["objectRef"],
        json!({ "apiGroup": "management.loft.sh", "apiVersion": "v1", "resource": "projects", "name": "a", "uid": created["metadata"]["uid"] })
    );
    assert!(
        all[1]["status"]["requestURI"]
            .as_str()
            .unwrap()
            .ends_with("/a?fieldManager=me")
    );
    assert_eq!(verify(&admin).await, Ok(3));
}

#[tokio::test]
async fn key_creation_is_audited_without_the_secret() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let created = admin
        .post(
            &format!("{API}/ownedaccesskeys"),
            &json!({ "spec": { "displayName": "d" } }),
        )
        .await
        .ok();
    let key = created["spec"]["key"].as_str().unwrap().to_owned();
    let token = admin
        .post(&format!("{API}/clusters/{CLUSTER}/enrolmenttoken"), &json!({}))
        .await
        .ok();
    let secret = |key: &str| key.split('.').nth(2).unwrap().to_owned();
    let secrets = [secret(&key), secret(token["status"]["token"].as_str().unwrap())];
    let all = events(&admin).await;
    let kinds: Vec<&str> = all
        .iter()
        .map(|e| e["status"]["objectRef"]["resource"].as_str().unwrap())
        .collect();
    assert_eq!(kinds, ["accesskeys", "enrolmenttokens"]);
    let text = json!(all).to_string();
    assert!(secrets.iter().all(|secret| !text.contains(secret)), "{text}");
}

#[tokio::test]
async fn denials_and_failed_authentications_are_audited_and_aggregated() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    bob.post(&format!("{API}/projects"), &named("mine")).await.fails(403);
    let denied = wait_for_event(&admin, |e| e["user"]["username"] == "bob").await;
    assert_eq!(denied["annotations"]["authorization.k8s.io/decision"], "forbid");
    assert_eq!(
        (&denied["verb"], &denied["responseStatus"]["code"]),
        (&json!("create"), &json!(403))
    );
    assert_eq!(denied["objectRef"]["resource"], "projects");
    let stranger = fixture.client(Some(hanse_gateway::access_key("admin", "guess-c4n4ry")));
    for n in 0..5 {
        stranger.get(&format!("{API}/projects/{n}")).await.fails(401);
    }
    fixture.client(None).get(&format!("{API}/projects")).await.fails(401);
    // All five are counted, however they were batched. The request without credentials is not counted.
    let times = |e: &Value| {
        e["annotations"]["hanse.dev/count"]
            .as_str()
            .map_or(1, |t| t.parse().unwrap())
    };
    let counted = async || {
        let all = events(&admin).await;
        let failed = all
            .iter()
            .map(|o| &o["status"])
            .filter(|e| e["responseStatus"]["code"] == 401);
        let sum: u32 = failed.map(times).sum();
        assert!(sum <= 5, "{all:#?}");
        (sum == 5).then_some(all)
    };
    let all = eventually("five failures", counted).await.unwrap();
    assert!(!json!(all).to_string().contains("c4n4ry"));
    assert!(verify(&admin).await.is_ok());
}

#[tokio::test]
async fn impersonation_records_both_users() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{API}/projects");
    let as_bob = [("content-type", "application/json"), ("impersonate-user", "bob")];
    admin
        .send(admin.request("POST", &path, &as_bob, named("x").to_string()))
        .await
        .fails(403);
    let denied = wait_for_event(&admin, |e| e["impersonatedUser"]["username"] == "bob").await;
    assert_eq!(denied["user"]["username"], "admin");
    let bob = fixture.bob();
    bob.send(bob.request("POST", &path, &[("impersonate-user", "admin")], "{}"))
        .await
        .fails(403);
    let attempt = wait_for_event(&admin, |e| e["user"]["username"] == "bob").await;
    assert!(
        attempt["annotations"]["authorization.k8s.io/reason"]
            .as_str()
            .unwrap()
            .contains("impersonate")
    );
}

#[tokio::test]
async fn exec_and_secret_reads_are_audited_before_forwarding() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    fixture.agent.respond(|_, _| plain(200, "{}"));
    let secrets = format!("{DEMO}/api/v1/namespaces/a/secrets/s");
    assert_eq!(admin.get(&secrets).await.code, 200);
    let exec = format!("{DEMO}/api/v1/namespaces/a/pods/p/exec?command=psql&command=-pc4n4ry&tty=true");
    admin.post(&exec, &json!({})).await;
    for unaudited in ["configmaps/c", "pods/p/log", "pods"] {
        assert_eq!(
            admin.get(&format!("{DEMO}/api/v1/namespaces/a/{unaudited}")).await.code,
            200
        );
    }
    // No need to wait: the events were stored before the responses were sent.
    let mut all = events(&admin).await;
    all.retain(|object| object["status"]["stage"] != "ResponseStarted");
    assert_eq!(all.len(), 2, "{all:#?}");
    let read = &all[0]["status"];
    let session = &all[1]["status"];
    assert_eq!(read["objectRef"]["resource"], "secrets");
    assert_eq!(read["stage"], "RequestReceived");
    assert_eq!(read["annotations"]["hanse.dev/target"], "tenant/default/demo");
    assert_eq!(session["objectRef"]["subresource"], "exec");
    assert!(
        session["requestURI"]
            .as_str()
            .unwrap()
            .ends_with("?command=...&command=...&tty=true"),
        "{session}"
    );
}

#[tokio::test]
async fn audit_log_is_admin_only_and_read_only() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    admin.post(&format!("{API}/projects"), &named("a")).await.ok();
    bob.get(EVENTS).await.fails(403);
    bob.get(&format!("{CHAINS}/{HEAD}")).await.fails(403);
    let first = events(&admin).await.remove(0);
    let path = format!("{EVENTS}/{}", first["metadata"]["name"].as_str().unwrap());
    admin.delete(&path).await.fails(405);
    admin.delete(EVENTS).await.fails(405);
    admin.put(&path, &first).await.fails(405);
    admin.post(EVENTS, &first).await.fails(405);
    let page = admin.get(&format!("{EVENTS}?limit=1")).await.ok();
    assert_eq!(page["items"][0]["metadata"]["name"], first["metadata"]["name"]);
    let table = admin
        .send(admin.request(
            "GET",
            EVENTS,
            &[("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")],
            "",
        ))
        .await
        .ok();
    let cells = table["rows"][0]["cells"].to_string();
    assert!(
        cells.contains("admin") && cells.contains("projects") && cells.contains("201"),
        "{cells}"
    );
}

#[tokio::test]
async fn audit_log_can_be_watched() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let list = admin.get(EVENTS).await.ok();
    let from = list["metadata"]["resourceVersion"].as_str().unwrap();
    let mut lines = admin.watch(&format!("{EVENTS}?watch=1&resourceVersion={from}")).await;
    admin.post(&format!("{API}/projects"), &named("a")).await.ok();
    let event = lines.next().await.unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["status"]["objectRef"]["name"]),
        (&json!("ADDED"), &json!("a"))
    );
}

#[tokio::test]
async fn tampering_with_the_store_is_detected() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for name in ["a", "b", "c"] {
        admin.post(&format!("{API}/projects"), &named(name)).await.ok();
    }
    assert_eq!(verify(&admin).await, Ok(3));
    let key = ObjectKey::new(&AUDIT_EVENTS, "", hanse_api::audit::name(2));
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let value = String::from_utf8_lossy(&stored.value)
        .replace("\"admin\"", "\"somebody\"")
        .into();
    let expected = stored.revision;
    fixture
        .objects
        .commit(vec![Op::Update {
            key: key.clone(),
            value,
            expected,
        }])
        .await
        .unwrap();
    assert_eq!(verify(&admin).await, Err(ChainError::Changed(2)));
    let expected = fixture.objects.get(&key).await.unwrap().unwrap().revision;
    fixture
        .objects
        .commit(vec![Op::Delete { key, expected }])
        .await
        .unwrap();
    assert_eq!(verify(&admin).await, Err(ChainError::Missing { from: 2, to: 2 }));
    let head = ObjectKey::new(&AUDIT_CHAINS, "", HEAD);
    assert!(fixture.objects.get(&head).await.unwrap().is_some());
}

/// Returns the verb or action and the object's name of each event that a search finds, and its `continue`.
async fn search(client: &Client, query: &str) -> (Vec<String>, Value) {
    let mut list = client.get(&format!("{EVENTS}?{query}")).await.ok();
    let brief = |item: &Value| {
        let event: AuditEvent = serde_json::from_value(item["status"].clone()).unwrap();
        let verb = event.annotations.get(ACTION).unwrap_or(&event.verb);
        format!("{verb} {}", event.object_ref.clone().unwrap_or_default().name)
    };
    let found = list["items"].as_array().unwrap().iter().map(brief).collect();
    (found, list["metadata"]["continue"].take())
}

#[tokio::test]
async fn updates_name_the_action_and_the_changed_fields() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let last_changes = async || events(&admin).await.pop().unwrap()["status"]["annotations"][CHANGES].take();
    let quota = json!({ "spec": { "quotas": { "project": { "virtualclusterinstances": "5" } } } });
    admin.merge(&format!("{API}/projects/default"), &quota).await.ok();
    assert_eq!(
        last_changes().await,
        r#"[{"new":"5","path":"spec.quotas.project.virtualclusterinstances"}]"#
    );

    let secrets = format!("{API}/namespaces/p-default/projectsecrets");
    let secret = json!({ "metadata": { "name": "s" }, "spec": { "data": { "c4n4ry": "YQ==" } } });
    admin.post(&secrets, &secret).await.ok();
    for (change, expected) in [
        (json!({ "displayName": "c4n4ry" }), r#"[{"path":"spec.displayName"}]"#),
        (json!({ "data": { "c4n4ry": "Yg==" } }), r#"[{"path":"spec.data"}]"#),
    ] {
        admin
            .merge(&format!("{secrets}/s"), &json!({ "spec": change }))
            .await
            .ok();
        assert_eq!(last_changes().await, expected);
    }

    let tenant = format!("{API}/namespaces/p-default/virtualclusterinstances/demo");
    let sleep = json!({ "metadata": { "annotations": { "sleepmode.loft.sh/force": "true" } } });
    admin.merge(&tenant, &sleep).await.ok();
    assert_eq!(search(&admin, "verb=sleep").await.0, ["sleep demo"]);
    assert!(verify(&admin).await.is_ok());
}

#[tokio::test]
async fn search_filters_and_pages_from_the_end() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let event = |n: usize| {
        let user = if n.is_multiple_of(200) { "ann" } else { "bob" };
        let name = n.to_string();
        let user = AuditUser::named(user);
        let object = ObjectReference::new(&PROJECTS, "", &name);
        AuditEvent::new(name, user, "get", object, hanse_api::Timestamp::default()).to_string()
    };
    for batch in Vec::from_iter((1..=620).map(event)).chunks(62) {
        fixture.objects.record_audit_events(batch.to_vec()).await.unwrap();
    }
    for (query, expected, next) in [
        ("last=2", ["get 619", "get 620"].as_slice(), json!("618")),
        ("user=ann&last=2", &["get 400", "get 600"], json!("399")),
        ("user=ann&last=2&continue=399", &["get 200"], Value::Null),
        ("user=ann&after=400", &["get 600"], Value::Null),
        ("project=7&since=1970-01-01T00:00:00Z", &["get 7"], Value::Null),
        ("project=7&until=2999-01-01T00:00:00Z", &["get 7"], Value::Null),
        ("since=2999-01-01T00:00:00Z", &[], Value::Null),
        ("until=1969-01-01T00:00:00Z", &[], Value::Null),
    ] {
        let (found, position) = search(&admin, query).await;
        assert_eq!(found, expected, "{query}");
        assert_eq!(position, next, "{query}");
    }
    for query in [
        "last=0",
        "last=501",
        "since=1h",
        "result=x",
        "user=a&watch=1",
        "user=a&limit=1",
    ] {
        admin.get(&format!("{EVENTS}?{query}")).await.fails(400);
    }
}

#[tokio::test]
async fn project_administrator_reads_only_the_events_of_that_project() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let projects = format!("{API}/projects");
    let with_bob = |name: &str, role: &str| {
        let member = json!({ "kind": "User", "name": "bob", "clusterRole": format!("loft-management-project-{role}") });
        json!({ "metadata": { "name": name }, "spec": { "members": [member] } })
    };
    admin.post(&projects, &named("shop")).await.ok();
    fixture.remove(&PROJECTS, "", "shop").await;
    admin.post(&projects, &with_bob("shop", "admin")).await.ok();
    admin.post(&projects, &with_bob("other", "user")).await.ok();
    // A request to the earlier project, whose event is stored late.
    let user = AuditUser::named("eve");
    let object = ObjectReference::new(&PROJECTS, "", "shop");
    let late = AuditEvent::new("late".into(), user, "get", object, hanse_api::Timestamp::default());
    fixture
        .objects
        .record_audit_events(vec![late.to_string()])
        .await
        .unwrap();
    for (project, name) in [("shop", "own"), ("other", "foreign")] {
        let path = format!("{API}/namespaces/p-{project}/projectsecrets?fieldManager=c4n4ry");
        admin.post(&path, &named(name)).await.ok();
    }

    assert_eq!(search(&bob, "project=shop").await.0, ["create shop", "create own"]);
    let all = ["create shop", "create shop", "get shop", "create own"];
    assert_eq!(search(&admin, "project=shop").await.0, all);
    let seen = bob.get(&format!("{EVENTS}?project=shop")).await.ok();
    assert_eq!(seen["items"][1]["status"]["user"], json!({ "username": "admin" }));
    let text = seen.to_string();
    assert!(
        ["c4n4ry", "127.0.0.1", "hash"]
            .iter()
            .all(|detail| !text.contains(detail)),
        "{text}"
    );
    assert_eq!(search(&bob, "project=shop&project=other").await.0.len(), 2);
    for query in [
        "last=5",
        "project=",
        "project=other",
        "project=none",
        "project=*",
        "project=other&project=shop",
    ] {
        bob.get(&format!("{EVENTS}?{query}")).await.fails(403);
    }
}

#[tokio::test]
async fn search_finds_the_events_between_the_gaps_that_retention_leaves() {
    let fixture = Fixture::start().await;
    let objects = &fixture.objects;
    for (verb, batches) in [("kept", 6), ("flood", 24), ("kept", 1), ("flood", 12), ("kept", 1)] {
        for _ in 0..batches {
            let events = vec![json!({ "verb": verb }).to_string(); 50];
            objects.record_audit_events(events).await.unwrap();
        }
    }

    let all = objects.list(&AUDIT_EVENTS, None, Page::default()).await.unwrap().items;
    let flood = Vec::from_iter(all.iter().filter(|stored| stored.value.ends_with(br#""flood"}}"#)));
    assert_eq!(flood.len(), 1800);
    for batch in flood.chunks(100) {
        let deletions = batch.iter().map(|stored| Op::Delete {
            key: ObjectKey::new(&AUDIT_EVENTS, "", &stored.name),
            expected: stored.revision,
        });
        objects.commit(deletions.collect()).await.unwrap();
    }

    let search = format!("{EVENTS}?verb=kept&last=500&since=2001-01-01T00:00:00Z");
    let found = fixture.admin().get(&search).await.ok();
    assert_eq!(found["items"].as_array().unwrap().len(), 400);
}
