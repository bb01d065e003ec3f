//! Tests that the management API creates, reads, updates and deletes objects as Kubernetes does.

use crate::fixture::{API, Fixture};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_state::objects::Objects;
use hanse_testkit::eventually;
use serde_json::{Value, json};

const PROJECTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects";
const VCIS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

#[tokio::test]
async fn object_lifecycle() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let created = admin.post(PROJECTS, &json!({ "metadata": { "name": "a", "uid": "forged", "creationTimestamp": null }, "spec": { "displayName": "A", "extra": { "kept": 1 } }, "status": { "forged": true } })).await;
    assert_eq!(created.code, 201);
    let created = created.json();
    assert_eq!(
        (&created["kind"], &created["apiVersion"]),
        (&json!("Project"), &json!("management.loft.sh/v1"))
    );
    assert_eq!(created["metadata"]["generation"], 1);
    assert_ne!(created["metadata"]["uid"], "forged");
    assert_eq!(created["spec"]["extra"]["kept"], 1, "unknown fields must be preserved");
    assert!(created.get("status").is_none());
    admin.post(PROJECTS, &named("a")).await.fails(409);
    let got = admin.get(&format!("{PROJECTS}/a")).await.ok();
    assert_eq!(got, created);
    let mut changed = got.clone();
    changed["spec"]["displayName"] = "B".into();
    let put = admin.put(&format!("{PROJECTS}/a"), &changed).await.ok();
    assert_eq!(put["metadata"]["generation"], 2);
    let conflict = admin.put(&format!("{PROJECTS}/a"), &changed).await.fails(409);
    assert_eq!(conflict["reason"], "Conflict");
    // An update without a `resourceVersion` could undo concurrent changes, so it is rejected. A no-op update writes
    // nothing.
    changed["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    let unbound = admin.put(&format!("{PROJECTS}/a"), &changed).await.fails(422);
    assert_eq!(unbound["details"]["causes"][0]["field"], "metadata.resourceVersion");
    let same = admin.put(&format!("{PROJECTS}/a"), &put).await.ok();
    assert_eq!(same["metadata"]["resourceVersion"], put["metadata"]["resourceVersion"]);
    let patched = admin
        .merge(
            &format!("{PROJECTS}/a"),
            &json!({ "metadata": { "labels": { "x": "1" } }, "spec": { "extra": null } }),
        )
        .await
        .ok();
    assert_eq!(patched["metadata"]["labels"]["x"], "1");
    assert!(patched["spec"].get("extra").is_none());
    let deleted = admin.delete(&format!("{PROJECTS}/a")).await.ok();
    assert_eq!(
        (&deleted["status"], &deleted["details"]["uid"]),
        (&json!("Success"), &created["metadata"]["uid"])
    );
    let gone = admin.get(&format!("{PROJECTS}/a")).await.fails(404);
    assert_eq!(gone["message"], "projects.management.loft.sh \"a\" not found");
}

#[tokio::test]
async fn status_is_written_through_its_endpoint_only() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{API}/clusters/eu");
    let status = admin
        .merge(
            &format!("{path}/status"),
            &json!({ "status": { "phase": "Initialized", "online": true }, "spec": { "displayName": "no" } }),
        )
        .await
        .ok();
    assert_eq!(status["status"]["phase"], "Initialized");
    assert!(status["spec"].get("displayName").is_none());
    let main = admin
        .merge(
            &path,
            &json!({ "status": { "phase": "Failed" }, "spec": { "displayName": "yes" } }),
        )
        .await
        .ok();
    assert_eq!(main["status"]["phase"], "Initialized");
    assert_eq!(main["spec"]["displayName"], "yes");
    admin
        .merge(&format!("{path}/status"), &json!({ "status": { "online": "maybe" } }))
        .await
        .fails(422);
}

#[tokio::test]
async fn invalid_input_is_rejected_and_names_the_field() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let invalid_field = |response: Value| response["details"]["causes"][0]["field"].as_str().unwrap().to_owned();
    assert_eq!(
        invalid_field(admin.post(PROJECTS, &named("Not_A_Label")).await.fails(422)),
        "metadata.name"
    );
    assert_eq!(
        invalid_field(admin.post(PROJECTS, &json!({})).await.fails(422)),
        "metadata.name"
    );
    let nodes = json!({ "metadata": { "name": "x" }, "spec": { "simulatedNodes": "many" } });
    assert!(invalid_field(admin.post(VCIS, &nodes).await.fails(422)).contains("simulatedNodes"));
    assert_eq!(
        invalid_field(
            admin
                .post(
                    PROJECTS,
                    &json!({ "metadata": { "name": "x" }, "spec": { "members": 5 } })
                )
                .await
                .fails(422)
        ),
        "spec.members"
    );
    assert_eq!(
        invalid_field(
            admin
                .put(
                    &format!("{PROJECTS}/default"),
                    &json!({ "metadata": { "name": "default", "resourceVersion": "abc" } })
                )
                .await
                .fails(422)
        ),
        "metadata.resourceVersion"
    );
    admin
        .put(
            &format!("{PROJECTS}/default"),
            &json!({ "metadata": { "name": "default", "resourceVersion": "1" } }),
        )
        .await
        .fails(409);
    admin
        .put(&format!("{PROJECTS}/default"), &named("other"))
        .await
        .fails(400);
    admin
        .post(
            PROJECTS,
            &json!({ "metadata": { "name": "x", "resourceVersion": "5" } }),
        )
        .await
        .fails(400);
    admin
        .post(PROJECTS, &json!({ "kind": "Cluster", "metadata": { "name": "x" } }))
        .await
        .fails(422);
    admin
        .post(VCIS, &json!({ "metadata": { "name": "x", "namespace": "p-other" } }))
        .await
        .fails(400);
    let send = async |media: &str, body: String| {
        admin
            .send(admin.request("POST", PROJECTS, &[("content-type", media)], body))
            .await
    };
    send("application/json", "{".into()).await.fails(400);
    send("application/vnd.kubernetes.protobuf", "k8s".into())
        .await
        .fails(415);
    send("application/json", format!("{{\"a\":\"{}\"}}", "x".repeat(3 << 20)))
        .await
        .fails(413);
    send("application/yaml", "metadata:\n  name: from-yaml\n".into())
        .await
        .ok();
    let patch = async |media: &str, body: &str| {
        let path = format!("{PROJECTS}/default");
        admin
            .send(admin.request("PATCH", &path, &[("content-type", media)], body.to_owned()))
            .await
    };
    patch("application/merge-patch+json", "{").await.fails(400);
    patch("application/strategic-merge-patch+json", "{}").await.fails(415);
    patch("application/apply-patch+yaml", "{}").await.fails(422);
    patch(
        "application/json-patch+json",
        "[{\"op\":\"test\",\"path\":\"/spec/x\",\"value\":1}]",
    )
    .await
    .fails(422);
    patch(
        "application/json-patch+json",
        "[{\"op\":\"add\",\"path\":\"/spec/displayName\",\"value\":\"j\"}]",
    )
    .await
    .ok();
    admin.get(&format!("{PROJECTS}?resourceVersion=abc")).await.fails(400);
    admin.get(&format!("{PROJECTS}?labelSelector=a%20b")).await.fails(400);
    admin
        .get(&format!("{PROJECTS}?fieldSelector=spec.x%3D1"))
        .await
        .fails(400);
    let some = format!("{PROJECTS}?dryRun=Some");
    assert_eq!(
        invalid_field(admin.post(&some, &named("dry")).await.fails(422)),
        "dryRun"
    );
    admin
        .get("/kubernetes/management/apis/management.loft.sh/v2/projects")
        .await
        .fails(404);
    admin.get(&format!("{PROJECTS}/default/nonsense")).await.fails(404);
    admin.get(&format!("{PROJECTS}/default/status/deeper")).await.fails(404);
    admin.delete(&format!("{API}/virtualclusterinstances")).await.fails(404);
    admin.delete(&format!("{API}/users")).await.fails(405);
    admin
        .post("/kubernetes/management/api/v1/namespaces", &named("x"))
        .await
        .fails(405);
    // These paths are authorized by the rights in one project.
    let own = "/kubernetes/management/api/v1/namespaces/p-own/namespaces";
    for rest in [
        "",
        "?watch=true",
        "/p-default",
        "?fieldSelector=metadata.name%3Dp-default",
    ] {
        admin.get(&format!("{own}{rest}")).await.fails(404);
    }
    let tenants = "/kubernetes/management/apis/hanse.dev/v1/namespaces/p-default/tenantstores";
    admin.get(tenants).await.fails(404);
    admin.get(&format!("{API}/accesskeys")).await.fails(404);
}

#[tokio::test]
async fn tenant_requires_a_project_that_outlives_it() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let lost = admin
        .post(&VCIS.replace("p-default", "p-none"), &named("x"))
        .await
        .fails(404);
    assert_eq!(lost["message"], "projects.management.loft.sh \"none\" not found");
    admin
        .post(&VCIS.replace("p-default", "kube-system"), &named("x"))
        .await
        .fails(404);
    let created = admin.post(VCIS, &named("x")).await.ok();
    assert_eq!(created["metadata"]["finalizers"][0], "hanse.dev/tenant");
    assert_eq!(created["spec"]["owner"]["user"], "admin");
    // A finalizer keeps the tenant cluster until it is removed.
    let marked = admin.delete(&format!("{VCIS}/x")).await.ok();
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    admin.delete(&format!("{VCIS}/x")).await.ok();
    let more = json!({ "metadata": { "finalizers": ["hanse.dev/tenant", "other.dev/x"] } });
    admin.merge(&format!("{VCIS}/x"), &more).await.fails(422);
    admin
        .merge(&format!("{VCIS}/x"), &json!({ "metadata": { "finalizers": null } }))
        .await
        .ok();
    admin.get(&format!("{VCIS}/x")).await.fails(404);
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo").await;
    admin.delete(&format!("{PROJECTS}/default")).await.ok();
    admin.post(VCIS, &named("z")).await.fails(404);
}

/// However a tenant's creation interleaves with its project's deletion, no tenant is left without a project, and the
/// project is eventually deleted.
#[tokio::test]
async fn no_race_leaves_a_tenant_without_its_project() {
    let fixture = Fixture::start().await;
    for round in 0..15 {
        let admin = fixture.admin();
        let other = fixture.admin();
        let project = format!("race-{round}");
        admin.post(PROJECTS, &named(&project)).await.ok();
        let vcis = VCIS.replace("p-default", &format!("p-{project}"));
        let path = format!("{PROJECTS}/{project}");
        let tenant = named("t");
        let (deleted, created) = tokio::join!(admin.delete(&path), other.post(&vcis, &tenant));
        let waits = deleted.ok()["metadata"]["deletionTimestamp"].is_string();
        assert!([201, 403, 404].contains(&created.code.as_u16()), "{created:?}");
        assert_eq!(created.code == 201, waits, "{created:?} {deleted:?}");
        if waits {
            let free = json!({ "metadata": { "finalizers": null } });
            let tenant = format!("{vcis}/t");
            eventually("the deletion", async || {
                admin.get(&tenant).await.ok()["metadata"]["deletionTimestamp"].is_string()
            })
            .await
            .unwrap();
            admin.merge(&tenant, &free).await.ok();
        }
        admin.wait_for_code(&path, 404).await;
    }
}

#[tokio::test]
async fn clusters_and_regions_in_use_cannot_be_deleted() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let regions = "/kubernetes/management/apis/hanse.dev/v1/regions";
    admin.delete(&format!("{API}/clusters/eu")).await.fails(409);
    admin.post(regions, &named("north")).await.ok();
    let cluster = json!({ "metadata": { "name": "n1" }, "spec": { "region": "north" } });
    admin.post(&format!("{API}/clusters"), &cluster).await.ok();
    admin.delete(&format!("{regions}/north")).await.fails(409);
    admin.delete(&format!("{API}/clusters/n1")).await.ok();
    admin.delete(&format!("{regions}/north")).await.ok();
}

#[tokio::test]
async fn preconditions_and_dry_runs() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let path = format!("{PROJECTS}/default");
    let delete = async |query: &str, body: Value| {
        admin
            .send(admin.request(
                "DELETE",
                &format!("{path}{query}"),
                &[("content-type", "application/json")],
                body.to_string(),
            ))
            .await
    };
    delete("", json!({ "preconditions": { "uid": "other" } }))
        .await
        .fails(409);
    delete("", json!({ "preconditions": { "resourceVersion": "1" } }))
        .await
        .fails(409);
    fixture.remove(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo").await;
    delete("?dryRun=All", json!({})).await.ok();
    delete("", json!({ "dryRun": ["All"] })).await.ok();
    let dry = admin
        .post(&format!("{PROJECTS}?dryRun=All"), &named("ghost"))
        .await
        .ok();
    assert!(dry["metadata"]["uid"].is_string());
    admin.get(&format!("{PROJECTS}/ghost")).await.fails(404);
    let dry = admin
        .merge(
            &format!("{path}?dryRun=All"),
            &json!({ "spec": { "displayName": "ghost" } }),
        )
        .await
        .ok();
    assert_eq!(dry["spec"]["displayName"], "ghost");
    assert!(admin.get(&path).await.ok()["spec"].get("displayName").is_none());
    let generated = admin
        .post(PROJECTS, &json!({ "metadata": { "generateName": "gen-" } }))
        .await
        .ok();
    assert_eq!(generated["metadata"]["name"].as_str().unwrap().len(), 9);
    delete("", json!({ "propagationPolicy": "Background" })).await.ok();
}

#[tokio::test]
async fn paginated_list_is_consistent_at_one_revision() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for i in 0..7 {
        let labels = json!({ "parity": if i % 2 == 0 { "even" } else { "odd" } });
        admin
            .post(
                PROJECTS,
                &json!({ "metadata": { "name": format!("n{i}"), "labels": labels } }),
            )
            .await
            .ok();
    }
    let names = |list: &Value| -> Vec<String> {
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|i| i["metadata"]["name"].as_str().unwrap().to_owned())
            .collect()
    };
    let first = admin.get(&format!("{PROJECTS}?limit=3")).await.ok();
    assert_eq!(names(&first), ["default", "n0", "n1"]);
    assert_eq!(first["metadata"]["remainingItemCount"], 5);
    // Changes between two pages are not visible.
    admin.delete(&format!("{PROJECTS}/n3")).await.ok();
    let token = first["metadata"]["continue"].as_str().unwrap();
    let second = admin.get(&format!("{PROJECTS}?limit=3&continue={token}")).await.ok();
    assert_eq!(names(&second), ["n2", "n3", "n4"]);
    assert_eq!(
        second["metadata"]["resourceVersion"],
        first["metadata"]["resourceVersion"]
    );
    let token = second["metadata"]["continue"].as_str().unwrap();
    let third = admin.get(&format!("{PROJECTS}?limit=3&continue={token}")).await.ok();
    assert_eq!(names(&third), ["n5", "n6"]);
    assert!(third["metadata"].get("continue").is_none());
    assert_eq!(
        names(&admin.get(&format!("{PROJECTS}?labelSelector=parity%3Dodd")).await.ok()),
        ["n1", "n5"]
    );
    let one = admin
        .get(&format!("{PROJECTS}?limit=1&labelSelector=parity%3Dodd"))
        .await
        .ok();
    assert_eq!(names(&one), ["n1"]);
    let token = one["metadata"]["continue"].as_str().unwrap();
    assert_eq!(
        names(
            &admin
                .get(&format!(
                    "{PROJECTS}?limit=9&labelSelector=parity%3Dodd&continue={token}"
                ))
                .await
                .ok()
        ),
        ["n5"]
    );
    assert_eq!(
        names(
            &admin
                .get(&format!("{PROJECTS}?fieldSelector=metadata.name%3Dn2"))
                .await
                .ok()
        ),
        ["n2"]
    );
    let first_revision = first["metadata"]["resourceVersion"].as_str().unwrap();
    assert_eq!(
        names(
            &admin
                .get(&format!(
                    "{PROJECTS}?resourceVersion={first_revision}&resourceVersionMatch=Exact"
                ))
                .await
                .ok()
        )
        .len(),
        8
    );
    let future = admin
        .get(&format!("{PROJECTS}?resourceVersion=99999999"))
        .await
        .fails(504);
    assert_eq!(future["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
    let revision: i64 = third["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    fixture
        .objects
        .store()
        .compact(&hanse_state::Access::registry(), revision + 1)
        .await
        .unwrap();
    let token = first["metadata"]["continue"].as_str().unwrap();
    assert_eq!(
        admin
            .get(&format!("{PROJECTS}?limit=3&continue={token}"))
            .await
            .fails(410)["reason"],
        "Expired"
    );
}

#[tokio::test]
async fn content_negotiation_and_response_formats() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let accept = async |path: &str, form: &str| admin.send(admin.request("GET", path, &[("accept", form)], "")).await;
    let table = accept(
        PROJECTS,
        "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
    )
    .await
    .ok();
    assert_eq!(table["kind"], "Table");
    assert_eq!(table["rows"][0]["cells"][0], "default");
    let partial = accept(
        PROJECTS,
        "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
    )
    .await
    .ok();
    assert_eq!(partial["kind"], "PartialObjectMetadataList");
    accept(PROJECTS, "application/vnd.kubernetes.protobuf").await.fails(406);
    let discovery = accept(
        "/kubernetes/management/apis",
        "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
    )
    .await;
    assert!(
        discovery.headers["content-type"]
            .to_str()
            .unwrap()
            .contains("apidiscovery")
    );
    assert_eq!(discovery.ok()["kind"], "APIGroupDiscoveryList");
    assert_eq!(
        admin.get("/kubernetes/management/apis").await.ok()["kind"],
        "APIGroupList"
    );
    assert_eq!(admin.get("/kubernetes/management/version").await.ok()["minor"], "36");
    let namespace = admin
        .get("/kubernetes/management/api/v1/namespaces/p-default")
        .await
        .ok();
    assert_eq!(namespace["status"]["phase"], "Active");
    assert_eq!(
        admin
            .get("/kubernetes/management/api/v1/namespaces/default/events")
            .await
            .ok()["items"],
        json!([])
    );
    let extended = admin.get(&format!("{VCIS}/demo?extended=true")).await.ok();
    assert_eq!(extended["status"]["canUse"], true);
    let clusters = admin.get(&format!("{PROJECTS}/default/clusters")).await.ok();
    assert_eq!(clusters["clusters"][0]["metadata"]["name"], "eu");
    let h2 = admin.send_h2(admin.request("GET", PROJECTS, &[], "")).await.ok();
    assert_eq!(h2["kind"], "ProjectList");
}

#[tokio::test]
async fn enrolment_tokens_are_shown_once_and_stored_hashed() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let created = admin
        .post(&format!("{API}/clusters/eu/enrolmenttoken"), &json!({}))
        .await
        .ok();
    let token = created["status"]["token"].as_str().unwrap();
    let parts: Vec<&str> = token.split('.').collect();
    let [prefix, id, secret, pin] = parts[..] else {
        panic!("{token}")
    };
    assert_eq!((prefix, pin), ("het1", "c".repeat(64).as_str()));
    let key = hanse_state::objects::ObjectKey::new(&hanse_api::kinds::ENROLMENT_TOKENS, "", id);
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let stored: Value = serde_json::from_slice(&stored.value).unwrap();
    assert_eq!(stored["spec"]["cluster"], "eu");
    assert_eq!(
        stored["spec"]["secretSha256"],
        hanse_crypto::pki::sha256_hex(secret.as_bytes())
    );
    assert!(!stored.to_string().contains(secret));
    admin
        .post(&format!("{API}/clusters/none/enrolmenttoken"), &json!({}))
        .await
        .fails(404);
    admin
        .post(
            &format!("{API}/clusters/eu/enrolmenttoken"),
            &json!({ "spec": { "ttlSeconds": -1 } }),
        )
        .await
        .fails(422);
    fixture
        .bob()
        .post(&format!("{API}/clusters/eu/enrolmenttoken"), &json!({}))
        .await
        .fails(403);
}

struct OneServer;

#[async_trait::async_trait]
impl hanse_gateway::ClusterStatus for OneServer {
    async fn servers(&self) -> Vec<hanse_api::fleet::Server> {
        let mut server = hanse_api::fleet::Server::default();
        server.metadata.name = "eu-1".into();
        server.status.online = true;
        server.status.groups.push(hanse_api::fleet::GroupProgress {
            role: "Leader".into(),
            term: 3,
            ..Default::default()
        });
        vec![server]
    }

    fn is_awaiting_agents(&self) -> bool {
        false
    }

    async fn remove(&self, _objects: &Objects, name: &str, id: u64) -> Result<(), hanse_gateway::MembershipError> {
        let rejection = format!("{name} has the id {id} and is the last");
        Err(hanse_gateway::MembershipError::Rejected(rejection))
    }

    async fn update_peer_address(&self, id: u64, address: &str) -> Result<(), hanse_gateway::MembershipError> {
        match (id, address) {
            (9, "new:1") => Ok(()),
            other => Err(hanse_gateway::MembershipError::Rejected(format!("{other:?} is taken"))),
        }
    }
}

#[tokio::test]
async fn servers_report_live_status() {
    let fixture = Fixture::with(|deps| deps.cluster_status = std::sync::Arc::new(OneServer)).await;
    for name in ["eu-1", "us-1"] {
        fixture
            .put(&hanse_api::kinds::SERVERS, "", name, json!({ "id": 1, "region": "eu" }))
            .await;
    }
    let path = "/kubernetes/management/apis/hanse.dev/v1/servers";
    let list = fixture.admin().get(path).await.ok();
    assert_eq!(list["items"][0]["status"]["groups"][0]["role"], "Leader");
    assert_eq!(
        list["items"][1]["status"]["online"], false,
        "a server that did not respond must be listed as offline"
    );
    fixture
        .admin()
        .merge(&format!("{path}/eu-1"), &json!({ "spec": { "region": "us" } }))
        .await
        .fails(405);
}

#[tokio::test]
async fn deleting_or_moving_a_server_is_a_membership_change() {
    let fixture = Fixture::with(|deps| deps.cluster_status = std::sync::Arc::new(OneServer)).await;
    let spec = json!({ "id": 9, "region": "eu" });
    fixture.put(&hanse_api::kinds::SERVERS, "", "eu-1", spec).await;
    let path = "/kubernetes/management/apis/hanse.dev/v1/servers/eu-1";
    fixture.bob().delete(path).await.fails(403);
    let rejected = fixture.admin().delete(path).await;
    let text = rejected.fails(409).to_string();
    assert!(text.contains("eu-1 has the id 9 and is the last"), "{text}");
    fixture.admin().get(path).await.ok();
    let move_path = format!("{path}/move");
    let to = |address: &str| json!({ "spec": { "raft": address } });
    fixture.admin().post(&move_path, &to("new:1")).await.ok();
    fixture.admin().post(&move_path, &to("old:1")).await.fails(409);
    fixture.admin().post(&move_path, &to("new")).await.fails(422);
    fixture.bob().post(&move_path, &to("new:1")).await.fails(403);
    // Membership changes are audited before they start, because they may shut down the server that handles them.
    let all = fixture.admin().get(&format!("{API}/events")).await.ok();
    let is_request_received = |event: &&Value| {
        event["status"]["stage"] == "RequestReceived" && event["status"]["user"]["username"] == "admin"
    };
    let summary = |event: &Value| {
        format!(
            "{} {}",
            event["status"]["verb"], event["status"]["objectRef"]["subresource"]
        )
    };
    let seen: Vec<String> = all["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(is_request_received)
        .map(summary)
        .collect();
    assert_eq!(seen, [r#""delete" null"#, r#""create" "move""#, r#""create" "move""#]);
}

#[tokio::test]
async fn client_that_asks_learns_all_gateways() {
    let fixture = Fixture::start().await;
    for name in ["eu-1", "eu-2"] {
        let spec = json!({ "region": "eu", "gateway": format!("https://{name}:8443") });
        fixture.put(&hanse_api::kinds::SERVERS, "", name, spec).await;
    }

    let bob = fixture.bob();
    let asking = bob.request("GET", PROJECTS, &[("hanse-gateways", "1")], "");
    let response = bob.send(asking).await;
    assert_eq!(
        response.headers["hanse-gateways"],
        "https://eu-1:8443 https://eu-2:8443"
    );
    assert!(!bob.get(PROJECTS).await.headers.contains_key("hanse-gateways"));
}

#[tokio::test]
async fn join_tokens_are_for_administrators_shown_once_and_stored_hashed() {
    let fixture = Fixture::start().await;
    let path = "/kubernetes/management/apis/hanse.dev/v1/regions/mars/jointoken";
    let admin = fixture.admin();
    let body = json!({ "spec": { "ttlSeconds": 60 } });
    let response = admin.post(path, &body).await.ok();
    let token = response["status"]["token"].as_str().unwrap().to_owned();
    let [form, id, secret, pin] = token.split('.').collect::<Vec<_>>()[..] else {
        panic!("{token}")
    };
    assert_eq!((form, pin.len()), ("het1", 64));
    let key = hanse_state::objects::ObjectKey::new(&hanse_api::kinds::JOIN_TOKENS, "", id);
    let stored = fixture.objects.get(&key).await.unwrap().unwrap();
    let text = String::from_utf8_lossy(&stored.value);
    assert!(text.contains("\"region\":\"mars\"") && !text.contains(secret), "{text}");
    for spec in [
        json!({ "ttlSeconds": 10_000_000 }),
        json!({ "uses": 0 }),
        json!({ "uses": 9 }),
    ] {
        admin.post(path, &json!({ "spec": spec })).await.fails(422);
    }
    let any_region = path.replace("mars", "-");
    admin.post(&any_region, &json!({ "spec": { "uses": 2 } })).await.ok();
    fixture.bob().post(&any_region, &body).await.fails(403);
    admin.get(path).await.fails(405);
    fixture.bob().post(path, &body).await.fails(403);
    // The token yields the installation's keys, so a limited key of an administrator is not enough.
    for spec in [
        json!({ "ttl": 600 }),
        json!({ "scope": { "projects": [{ "project": "default" }] } }),
    ] {
        let key = admin
            .post(&format!("{API}/ownedaccesskeys"), &json!({ "spec": spec }))
            .await
            .ok();
        let limited = fixture.client(key["spec"]["key"].as_str().map(str::to_owned));
        limited.post(path, &body).await.fails(403);
    }
    let listed = "/kubernetes/management/apis/hanse.dev/v1/jointokens";
    admin.get(listed).await.fails(404);
}
