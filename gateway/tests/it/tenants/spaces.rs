//! Tests of the admission of spaces, and of the proxy to their namespaces.

use crate::fixture::{API, CLUSTER, Client, Fixture, TestResponse, plain};
use futures::future::join_all;
use hanse_api::kinds::{PROJECTS, SPACE_TEMPLATES};
use hanse_gateway::access_key;
use serde_json::{Value, json};

const SPACES: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-lab/spaceinstances";
const PROXY: &str = "/kubernetes/project/lab/space/dev";
const QUOTA: &str = "apiVersion: v1\nkind: ResourceQuota\nmetadata: {name: a}\nspec:\n  hard:\n    pods: ";

/// Starts a gateway with the project `lab`, and returns a client of its owner. All other users are its members.
async fn start(quotas: Value) -> (Fixture, Client) {
    let fixture = Fixture::start().await;
    fixture.user("pat", &[]).await;
    fixture.key("pat", "pat").await;
    let project = json!({
        "members": [{ "kind": "User", "name": "*", "clusterRole": "loft-management-project-user" }],
        "owner": { "user": "pat" }, "quotas": quotas, "allowedClusters": [{ "name": CLUSTER }],
        "allowedTemplates": [{ "name": "*" }, { "kind": "SpaceTemplate", "name": "small", "isDefault": true }],
    });
    fixture.put(&PROJECTS, "", "lab", project).await;
    let objects = [QUOTA, "{{ .Values.pods }}"].concat();
    let template = json!({
        "parameters": [{ "variable": "pods", "type": "number", "defaultValue": "2", "max": 9 }],
        "template": { "objects": objects, "access": { "defaultClusterRole": "edit" } },
    });
    fixture.put(&SPACE_TEMPLATES, "", "small", template).await;
    fixture.agent.respond(|_, _| plain(200, "{}"));
    let pat = fixture.client(Some(access_key("pat", "pat-secret")));
    (fixture, pat)
}

async fn create(client: &Client, name: &str, spec: Value) -> TestResponse {
    client
        .post(SPACES, &json!({ "metadata": { "name": name }, "spec": spec }))
        .await
}

/// Creates the space `dev` and marks it as initialized. Returns its UID and its namespace.
async fn create_initialized(fixture: &Fixture, owner: &Client) -> (String, String) {
    let space = create(owner, "dev", json!({ "clusterRef": { "cluster": CLUSTER } }))
        .await
        .ok();
    assert_fails(&owner.get(&format!("{PROXY}/version")).await, 503, "not ready");
    let status = json!({ "status": { "conditions": [{ "type": "Initialized", "status": "True" }] } });
    let path = format!("{SPACES}/dev/status");
    owner.merge(&path, &status).await.fails(403);
    fixture.admin().merge(&path, &status).await.ok();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    (
        text(&space["metadata"]["uid"]),
        text(&space["spec"]["clusterRef"]["namespace"]),
    )
}

#[track_caller]
fn assert_fails(response: &TestResponse, code: u16, text: &str) {
    response.fails(code);
    assert!(response.text.contains(text), "{}", response.text);
}

#[tokio::test]
async fn admission_rejects_what_would_reach_beyond_the_project() {
    let (fixture, pat) = start(json!({})).await;
    let bob = fixture.bob();
    let role = |role: &str| json!({ "extraAccessRules": [{ "users": ["bob"], "clusterRole": role }] });
    let inline = |field: &str, value: Value| json!({ "template": { field: value } });
    let secret = |metadata: &str| {
        inline(
            "objects",
            format!("apiVersion: v1\nkind: Secret\nmetadata: {metadata}").into(),
        )
    };
    for (client, spec, code, text) in [
        (&bob, secret("{name: a}"), 403, "spaceinstances/restricted"),
        (&bob, json!({ "templateRef": { "name": "big" } }), 403, "does not allow"),
        (&bob, json!({ "parameters": "pods: 10" }), 422, "spec.parameters"),
        (&bob, role("admin"), 403, "exceeds the default role"),
        (&pat, role("system:node"), 422, "admin, edit and view"),
        (
            &pat,
            json!({ "clusterRef": { "cluster": "us" } }),
            403,
            "does not allow",
        ),
        (
            &pat,
            json!({ "clusterRef": { "namespace": "a" } }),
            403,
            "administrator",
        ),
        (&pat, secret("{name: a, namespace: default}"), 422, "another namespace"),
        (&pat, secret("{name: hanse-space-quota}"), 422, "reserved"),
        (
            &pat,
            inline("metadata", json!({ "labels": { "a": "b" } })),
            422,
            "SpaceTemplate",
        ),
        (
            &pat,
            inline("helmRelease", json!({ "values": "a: b" })),
            422,
            "helmRelease",
        ),
    ] {
        assert_fails(&create(client, "a", spec).await, code, text);
    }
    assert_eq!(
        create(&bob, "a", json!({})).await.ok()["spec"]["templateRef"]["name"],
        "small"
    );
    let path = format!("{SPACES}/a");
    let moved = json!({ "spec": { "clusterRef": { "namespace": "kube-system" } } });
    assert_fails(&bob.merge(&path, &moved).await, 422, "immutable");
    let free = json!({ "metadata": { "finalizers": [] } });
    assert_eq!(
        bob.merge(&path, &free).await.ok()["metadata"]["finalizers"],
        json!(["hanse.dev/space"])
    );
    bob.delete(&path).await.ok();
    bob.merge(&path, &free).await.fails(403);
}

#[tokio::test]
async fn only_administrators_decide_the_names_of_host_namespaces() {
    let (fixture, pat) = start(json!({})).await;
    let admin = fixture.admin();
    let project = format!("{API}/projects/lab");
    let with_pattern =
        |text: &str| json!({ "spec": { "namespacePattern": { "space": text, "virtualCluster": text } } });
    let by_name = with_pattern("{{ .Values.loft.name }}-ns");
    assert_fails(&pat.merge(&project, &by_name).await, 403, "namespacePattern");
    assert_fails(
        &admin.merge(&project, &with_pattern("{{")).await,
        422,
        "namespacePattern",
    );

    let tenants = format!("{API}/namespaces/p-lab/virtualclusterinstances");
    for collection in [SPACES, tenants.as_str()] {
        admin.merge(&project, &by_name).await.ok();
        let post = async |client: &Client, name: &str, namespace: &str| {
            let spec = json!({ "clusterRef": { "namespace": namespace } });
            client
                .post(collection, &json!({ "metadata": { "name": name }, "spec": spec }))
                .await
        };
        assert_eq!(
            post(&pat, "a", "").await.ok()["spec"]["clusterRef"]["namespace"],
            "a-ns"
        );
        post(&pat, "b", "b-ns").await.ok();
        assert_fails(&post(&pat, "kube", "").await, 422, "reserved");
        assert_fails(&post(&pat, "c", "mine").await, 403, "administrator");
        assert_fails(&post(&admin, "c", "kube-system").await, 422, "reserved");
        post(&admin, "c", "mine").await.ok();

        admin.merge(&project, &with_pattern("other")).await.ok();
        let renamed = json!({ "spec": { "displayName": "A" } });
        let updated = pat.merge(&format!("{collection}/a"), &renamed).await.ok();
        assert_eq!(updated["spec"]["clusterRef"]["namespace"], "a-ns");
    }
}

#[tokio::test]
async fn administrator_of_one_cluster_cannot_name_a_namespace_that_can_move() {
    let (fixture, pat) = start(json!({})).await;
    let admin = fixture.admin();
    let rule = json!({
        "apiGroups": ["management.loft.sh"], "resources": ["clusters"], "resourceNames": [CLUSTER], "verbs": ["update"],
    });
    let role = json!({
        "metadata": { "name": "host-admin" },
        "spec": { "management": true, "clusterRoleTemplate": { "rules": [rule] } },
    });
    admin.post(&format!("{API}/clusterroletemplates"), &role).await.ok();
    let assignment = json!({ "spec": { "clusterRoles": [{ "name": "host-admin" }] } });
    admin.merge(&format!("{API}/users/pat"), &assignment).await.ok();

    let spec = json!({ "clusterRef": { "cluster": CLUSTER, "namespace": "mine" } });
    let instance = json!({ "metadata": { "name": "a" }, "spec": spec });
    let tenants = format!("{API}/namespaces/p-lab/virtualclusterinstances");
    assert_fails(&pat.post(&tenants, &instance).await, 403, "all connected clusters");
    pat.post(SPACES, &instance).await.ok();
}

#[tokio::test]
async fn space_that_claims_to_be_external_cannot_choose_its_namespace() {
    let (_fixture, pat) = start(json!({})).await;
    let spec = json!({ "external": true, "clusterRef": { "cluster": CLUSTER, "namespace": "cert-manager" } });
    assert_fails(&create(&pat, "a", spec).await, 403, "administrator");
}

#[tokio::test]
async fn space_rejects_the_fields_of_a_control_plane() {
    let (_fixture, pat) = start(json!({})).await;
    for field in ["external", "networkPeer", "standalone"] {
        assert_fails(&create(&pat, "a", json!({ field: true })).await, 422, field);
    }
}

#[tokio::test]
async fn concurrent_spaces_reserve_no_more_than_the_quotas() {
    let (fixture, pat) = start(json!({ "project": { "pods": "7", "spaceinstances": "4" } })).await;
    let bob = fixture.bob();
    let responses = join_all(["a", "b", "c", "d", "e"].map(|name| create(&bob, name, json!({})))).await;
    let with_code = |code: u16| responses.iter().filter(|response| response.code == code).count();
    assert_eq!((with_code(201), with_code(403)), (3, 2), "{responses:?}");

    let pods = |count: u32| json!({ "template": { "objects": format!("{QUOTA}{count}") } });
    assert_fails(&create(&pat, "f", json!({})).await, 403, "needs its own limits");
    create(&pat, "f", pods(1)).await.ok();
    assert_fails(&create(&pat, "g", pods(0)).await, 403, "used: spaceinstances=4");
    let path = format!("{SPACES}/f");
    pat.merge(&path, &json!({ "spec": pods(0) })).await.ok();
    assert_fails(
        &pat.merge(&path, &json!({ "spec": pods(2) })).await,
        403,
        "used: pods=7",
    );
    let project = pat.get(&format!("{API}/projects/lab")).await.ok();
    assert_eq!(
        project["status"]["quotas"]["project"]["used"],
        json!({ "pods": "7", "spaceinstances": "4" })
    );
}

#[tokio::test]
async fn proxy_forwards_only_requests_for_the_namespace() {
    let (fixture, _) = start(json!({})).await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let (uid, namespace) = create_initialized(&fixture, &bob).await;
    for (method, path, code) in [
        ("GET", "/apis/apps/v1", 200),
        ("GET", "/api/v1/namespaces/OWN", 200),
        ("POST", "/api/v1/namespaces/OWN/pods", 200),
        ("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", 200),
        ("GET", "/metrics", 403),
        ("GET", "/api/v1/secrets", 403),
        ("GET", "/api/v1/nodes/a/proxy/pods", 403),
        ("GET", "/api/v1/namespaces", 403),
        ("GET", "/api/v1/namespaces/OWN2/pods", 403),
        ("GET", "/api/v1/watch/namespaces/default/pods", 403),
        ("PATCH", "/api/v1/namespaces/OWN", 403),
        ("PUT", "/api/v1/namespaces/OWN/finalize", 403),
        ("GET", "/api/v1/namespaces/OWN/pods/a/proxy/%2E%2e%2F../x", 403),
        ("GET", "/api/v1/namespaces/OWN/../default/pods", 400),
        ("GET", "/api/v1/namespaces/OWN%2F..%2Fdefault/pods", 400),
    ] {
        let path = format!("{PROXY}{}", path.replace("OWN", &namespace));
        let response = admin.send(admin.request(method, &path, &[], "")).await;
        assert_eq!(response.code, code, "{method} {path}: {}", response.text);
    }
    for (client, user, role) in [(&admin, "admin", "admin"), (&bob, "bob", "edit")] {
        client.get(&format!("{PROXY}/api")).await.ok();
        let principal = fixture.agent.last().verified.claims.principal;
        assert_eq!(principal.user, format!("hanse:space-user:{user}"));
        assert_eq!(
            principal.groups,
            [&format!("hanse:space:{uid}:{role}"), "system:authenticated"]
        );
    }
}

#[tokio::test]
async fn token_for_a_space_is_valid_nowhere_else() {
    let (fixture, pat) = start(json!({})).await;
    create_initialized(&fixture, &pat).await;
    let scope = json!({ "spaces": [{ "project": "lab", "space": "dev" }], "proxyOnly": true });
    let tokens = "/kubernetes/management/apis/hanse.dev/v1/scopedtokens";
    let issued = fixture
        .admin()
        .post(tokens, &json!({ "spec": { "scope": scope } }))
        .await
        .ok();
    let client = fixture.client(issued["status"]["token"].as_str().map(str::to_owned));
    client.get(&format!("{PROXY}/api")).await.ok();
    for path in [
        SPACES,
        "/kubernetes/cluster/eu/api",
        "/kubernetes/project/lab/space/other/api",
        "/kubernetes/project/lab/virtualcluster/dev/api",
    ] {
        client.get(path).await.fails(403);
    }
}

#[tokio::test]
async fn member_reaches_a_space_only_when_it_is_shared() {
    let (fixture, pat) = start(json!({})).await;
    let bob = fixture.bob();
    let path = format!("{PROXY}/api");
    create_initialized(&fixture, &pat).await;
    bob.get(&path).await.fails(403);
    assert_eq!(bob.get(SPACES).await.ok()["items"], json!([]));
    let share = json!({ "spec": { "extraAccessRules": [{ "users": ["bob"], "clusterRole": "view" }] } });
    pat.merge(&format!("{SPACES}/dev"), &share).await.ok();
    bob.get(&path).await.ok();
    assert!(fixture.agent.last().verified.claims.principal.groups[0].ends_with(":view"));
    let status = &bob.get(&format!("{SPACES}?extended=true")).await.ok()["items"][0]["status"];
    assert_eq!([&status["canUse"], &status["canUpdate"]], [true, false]);
    pat.send(pat.request("GET", &path, &[("impersonate-user", "admin")], ""))
        .await
        .fails(403);
}

#[tokio::test]
async fn sleep_that_loses_a_pod_needs_a_confirmation_each_time() {
    let (fixture, pat) = start(json!({})).await;
    create_initialized(&fixture, &pat).await;
    let force = async |value: &str, code: &str| {
        let annotations = json!({ "sleepmode.loft.sh/force": value, "hanse.dev/confirm-loss": code });
        pat.merge(
            &format!("{SPACES}/dev"),
            &json!({ "metadata": { "annotations": annotations } }),
        )
        .await
    };
    assert_fails(&force("true", "").await, 400, "cannot be listed");
    let pods = r#"{"items": [
        {"metadata": {"namespace": "n", "name": "bare"}},
        {"metadata": {"name": "done"}, "status": {"phase": "Succeeded"}},
        {"metadata": {"name": "web", "ownerReferences": [{"kind": "ReplicaSet"}]}, "spec": {"restartPolicy": "Always"}}
    ]}"#;
    fixture
        .agent
        .respond(move |head, _| match head.path_and_query.path().ends_with("/pods") {
            true => plain(200, pods),
            false => plain(200, r#"{"items": []}"#),
        });
    let causes = force("true", "true").await.fails(400)["details"]["causes"].take();
    assert_eq!(causes[0]["message"], "1 pod: n/bare");
    let code = causes[1]["message"].as_str().unwrap();
    assert!(!force("true", code).await.ok().to_string().contains(code));
    force("false", code).await.ok();
    assert_fails(&force("true", code).await, 400, "n/bare");
}

#[tokio::test]
async fn inactivity_limit_is_validated_and_needs_the_permission_to_delete() {
    let (fixture, pat) = start(json!({})).await;
    let bob = fixture.bob();
    let access = json!([{ "users": ["bob"], "verbs": ["get", "update", "patch"] }]);
    create(&pat, "dev", json!({ "access": access })).await.ok();

    let path = format!("{SPACES}/dev");
    let limit = |seconds: &str| json!({ "metadata": { "annotations": { "sleepmode.loft.sh/delete-after": seconds } } });
    assert_fails(&pat.merge(&path, &limit("2d")).await, 422, "number of seconds");
    assert_fails(&bob.merge(&path, &limit("3600")).await, 403, "deleted for inactivity");
    pat.merge(&path, &limit("3600")).await.ok();
    bob.merge(&path, &limit("7200")).await.ok();
}
