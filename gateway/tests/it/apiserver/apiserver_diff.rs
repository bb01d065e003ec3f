//! Differential tests against a real kube-apiserver that serves the same kind as a custom resource. Responses must be
//! equal except for UIDs, times and revisions.

use crate::fixture::{Client, Fixture, TestResponse};
use anyhow::ensure;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::LeafSpec;
use hanse_testkit::{eventually, lease_port, tool};
use hanse_tunnel::testing::TestPki;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Stdio;
use tokio::process::{Child, Command};

const PROJECTS: &str = "/apis/management.loft.sh/v1/projects";
const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";
const JSON: &str = "application/json";

const AUDIT_LOG: &str = "audit.log";

/// A kube-apiserver with its own etcd. Both are stopped when this is dropped.
pub struct Oracle {
    pub client: Client,
    children: Vec<Child>,
    home: tempfile::TempDir,
}

impl Oracle {
    /// Starts both processes and installs the custom resource definitions.
    pub async fn start(definitions: Vec<Value>) -> Self {
        Self::start_with_audit_policy(definitions, None).await
    }

    /// Like [`Self::start`], with an optional `audit.k8s.io/v1` Policy.
    pub async fn start_with_audit_policy(definitions: Vec<Value>, policy: Option<&Value>) -> Self {
        let etcd = tool("etcd");
        let server = tool("kube-apiserver");
        let home = tempfile::tempdir().unwrap();
        let now = SystemClock::shared().wall();
        let pki = TestPki::new(now).unwrap();
        let spec = LeafSpec {
            ips: vec!["127.0.0.1".parse().unwrap()],
            server: true,
            days: 1,
            ..Default::default()
        };
        let leaf = pki.authority().issue(&spec, now).unwrap();
        let file = |name: &str, text: &str| {
            let path = home.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let cert = file("tls.crt", &leaf.cert);
        let key = file("tls.key", &leaf.key);
        let tokens = file("tokens", "oracle,admin,admin,system:masters\n");
        let store = lease_port();
        let peer = lease_port();
        let port = lease_port();
        let store = format!("http://127.0.0.1:{store}");
        let peer = format!("http://127.0.0.1:{peer}");
        let run = |binary: &std::path::Path, log: &str, args: &[String]| {
            let log = std::fs::File::create(home.path().join(log)).unwrap();
            let mut command = Command::new(binary);
            command.args(args).stdin(Stdio::null()).stdout(log.try_clone().unwrap());
            command.stderr(log).kill_on_drop(true).spawn().unwrap()
        };
        let store_args = [
            format!("--data-dir={}", home.path().join("etcd").display()),
            format!("--listen-client-urls={store}"),
            format!("--advertise-client-urls={store}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=default={peer}"),
            "--unsafe-no-fsync".to_owned(),
        ];
        let mut server_args = vec![
            format!("--etcd-servers={store}"),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--secure-port={port}"),
            format!("--tls-cert-file={cert}"),
            format!("--tls-private-key-file={key}"),
            format!("--token-auth-file={tokens}"),
            "--authorization-mode=AlwaysAllow".to_owned(),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            format!("--service-account-key-file={cert}"),
            format!("--service-account-signing-key-file={key}"),
            "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
        ];
        if let Some(policy) = policy {
            server_args.push(format!(
                "--audit-policy-file={}",
                file("policy.json", &policy.to_string())
            ));
            server_args.push(format!("--audit-log-path={}", home.path().join(AUDIT_LOG).display()));
            server_args.push("--audit-log-mode=blocking".to_owned());
        }
        let children = vec![
            run(&etcd, "etcd.log", &store_args),
            run(&server, "apiserver.log", &server_args),
        ];
        let addr: SocketAddr = ([127, 0, 0, 1], port).into();
        let client = Client::new(addr, pki.authority().cert_pem().to_owned(), Some("oracle".into()));
        let oracle = Self { client, children, home };
        oracle.install_definitions(addr, &definitions).await;
        oracle
    }

    /// Starts kube-controller-manager with only the garbage collector enabled.
    pub fn start_garbage_collector(&mut self) {
        let manager = tool("kube-controller-manager");
        let file = |name: &str| self.home.path().join(name).display().to_string();
        let config = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: m\n\
             clusters: [{{name: m, cluster: {{server: 'https://{}', certificate-authority: '{}'}}}}]\n\
             users: [{{name: u, user: {{token: 'oracle'}}}}]\ncontexts: [{{name: m, context: {{cluster: m, user: u}}}}]\n",
            self.client.addr,
            file("ca.crt")
        );
        std::fs::write(file("ca.crt"), &self.client.ca_pem).unwrap();
        std::fs::write(file("kubeconfig"), config).unwrap();
        let log = std::fs::File::create(file("manager.log")).unwrap();
        let mut command = Command::new(manager);
        command.args([
            &format!("--kubeconfig={}", file("kubeconfig")),
            "--controllers=garbage-collector-controller",
            "--leader-elect=false",
            "--secure-port=0",
        ]);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.children.push(command.kill_on_drop(true).spawn().unwrap());
    }

    /// Returns the events of the audit log.
    pub fn events(&self) -> Vec<Value> {
        let text = std::fs::read_to_string(self.home.path().join(AUDIT_LOG)).unwrap_or_default();
        // The last line may be incomplete.
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    /// Returns the log of kube-controller-manager.
    pub fn manager_log(&self) -> String {
        std::fs::read_to_string(self.home.path().join("manager.log")).unwrap_or_default()
    }

    /// Installs the definitions and waits until their kinds are served.
    async fn install_definitions(&self, addr: SocketAddr, definitions: &[Value]) {
        eventually("kube-apiserver", async || {
            let log = || std::fs::read_to_string(self.home.path().join("apiserver.log")).unwrap_or_default();
            ensure!(tokio::net::TcpStream::connect(addr).await.is_ok(), log());
            // kube-apiserver resets connections while it starts, which panics the task of that attempt.
            let client = self.client.clone();
            let code = tokio::spawn(async move { client.get("/readyz").await.code }).await?;
            ensure!(code == 200, log());
            Ok(())
        })
        .await
        .unwrap();
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        for definition in definitions {
            self.client.post(path, definition).await.ok();
        }
        for definition in definitions {
            let spec = &definition["spec"];
            let plural = &definition["spec"]["names"]["plural"];
            let group = spec["group"].as_str().unwrap();
            let plural = plural.as_str().unwrap();
            self.client
                .wait_for_code(&format!("/apis/{group}/v1/{plural}"), 200)
                .await;
        }
    }
}

/// A kind that both servers serve.
#[derive(Clone, Copy, Debug)]
pub struct ServedKind {
    pub group: &'static str,
    pub plural: &'static str,
    pub kind: &'static str,
    pub namespaced: bool,
    pub has_status: bool,
    /// True for a built-in Kubernetes kind, which has top-level fields other than `spec`.
    pub native: bool,
}

impl ServedKind {
    /// Returns the `apiVersion`.
    pub fn api_version(&self) -> String {
        match self.group {
            "" => "v1".to_owned(),
            group => format!("{group}/v1"),
        }
    }

    /// Returns the collection path. Namespaced kinds use the namespace of the project `default`.
    pub fn path(&self) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let space = if self.namespaced { "namespaces/p-default/" } else { "" };
        format!("/{root}/{}/{space}{}", self.api_version(), self.plural)
    }
}

pub const PROJECT: ServedKind = ServedKind {
    group: "management.loft.sh",
    plural: "projects",
    kind: "Project",
    namespaced: false,
    has_status: true,
    native: false,
};

/// Returns a custom resource definition for the kind, with the schema that the gateway publishes.
pub async fn definition(client: &Client, served: &ServedKind) -> Value {
    let ServedKind {
        group, plural, kind, ..
    } = *served;
    let mut version = json!({ "name": "v1", "served": true, "storage": true });
    version["schema"]["openAPIV3Schema"] = schema_of(client, served).await;
    if served.has_status {
        version["subresources"] = json!({ "status": {} });
    }
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": {
            "group": group, "scope": if served.namespaced { "Namespaced" } else { "Cluster" },
            "names": { "plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List") },
            "versions": [version],
        },
    })
}

async fn schema_of(client: &Client, served: &ServedKind) -> Value {
    let path = format!("/kubernetes/management/openapi/v3/apis/{}/v1", served.group);
    let document = client.get(&path).await.ok();
    let group: Vec<&str> = served.group.split('.').rev().collect();
    let name = format!("{}.v1.{}", group.join("."), served.kind);
    let mut schema = document["components"]["schemas"][name].clone();
    schema["properties"]["metadata"] = json!({ "type": "object" });
    schema
        .as_object_mut()
        .unwrap()
        .remove("x-kubernetes-group-version-kind");
    schema
}

/// Returns the parts of a response in which both servers must agree.
pub fn comparable(response: &TestResponse) -> Value {
    let mut body = response.json();
    strip(&mut body);
    let mut warnings: Vec<&str> = response
        .headers
        .get_all("warning")
        .iter()
        .filter_map(|v| v.to_str().ok())
        .collect();
    warnings.sort_unstable();
    json!({ "code": response.code.as_u16(), "body": body, "warnings": warnings })
}

pub fn strip(value: &mut Value) {
    match value {
        Value::Object(map) => {
            // These values differ between the servers, but both must set them. Missing or empty values are left as they
            // are.
            for key in [
                "uid",
                "resourceVersion",
                "creationTimestamp",
                "time",
                "deletionTimestamp",
            ] {
                if let Some(value) = map
                    .get_mut(key)
                    .filter(|value| value.as_str().is_some_and(|text| !text.is_empty()))
                {
                    *value = "some".into();
                }
            }
            // Lists of custom resources have an empty `continue`. Other lists omit it.
            map.retain(|key, value| key != "continue" || value != "");
            // Managed-field keys that contain an object's UID.
            if map.keys().any(|key| key.starts_with(r#"k:{"uid""#)) {
                let keys = std::mem::take(map).into_iter();
                map.extend(keys.map(|(key, value)| match key.split_once("-") {
                    Some((before, _)) if key.starts_with(r#"k:{"uid""#) => {
                        let end = before.rfind('"').map_or(0, |at| at + 1);
                        (format!("{}...", &key[..end]), value)
                    }
                    _ => (key, value),
                }));
            }
            map.values_mut().for_each(strip);
            // Entries are sorted by timestamps in seconds, which differ between the servers.
            if let Some(entries) = map.get_mut("managedFields").and_then(Value::as_array_mut) {
                entries.sort_by_key(|e| format!("{} {} {}", e["operation"], e["manager"], e["subresource"]));
            }
        }
        Value::Array(list) => list.iter_mut().for_each(strip),
        // An object that is quoted in a message has its own UID and revision.
        Value::String(text) => {
            if let (Some(from), Some(to)) = (text.find("\"{"), text.rfind("}\"")) {
                text.replace_range(from..to, "");
            }
        }
        _ => {}
    }
}

struct Pair {
    ours: Client,
    oracle: Oracle,
}

/// Replaces each `uid-of-NAME` in `text` with the UID of that project on `client`'s server.
async fn with_uids(client: &Client, prefix: &str, text: String) -> String {
    let mut replaced = String::new();
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once("uid-of-") {
        let end = after.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(after.len());
        let found = client.get(&format!("{prefix}{PROJECTS}/{}", &after[..end])).await.ok();
        replaced.push_str(before);
        replaced.push_str(found["metadata"]["uid"].as_str().unwrap());
        rest = &after[end..];
    }
    replaced + rest
}

impl Pair {
    async fn new(fixture: &Fixture) -> Self {
        let ours = fixture.admin();
        let oracle = Oracle::start(vec![definition(&ours, &PROJECT).await]).await;
        Self { ours, oracle }
    }

    /// Sends a request to both servers, asserts that the responses are equal, and returns the status code.
    async fn same(&self, method: &str, rest: &str, media: &str, body: &Value) -> u16 {
        let headers = [("content-type", media)];
        let text = if body.is_string() {
            body.as_str().unwrap().to_owned()
        } else {
            body.to_string()
        };
        let path = format!("{PROJECTS}{rest}");
        let ours = format!("/kubernetes/management{path}");
        let payload = with_uids(&self.ours, "/kubernetes/management", text.clone()).await;
        let ours = self
            .ours
            .send(self.ours.request(method, &ours, &headers, payload))
            .await;
        let theirs = &self.oracle.client;
        let payload = with_uids(theirs, "", text).await;
        let theirs = theirs.send(theirs.request(method, &path, &headers, payload)).await;
        let have = comparable(&ours);
        let want = comparable(&theirs);
        assert_eq!(have, want, "{method} {rest} {body}\nours: {have:#}\ntheirs: {want:#}");
        ours.code.as_u16()
    }

    async fn apply(&self, name: &str, options: &str, metadata: Value, spec: Value) -> u16 {
        let mut metadata = metadata;
        metadata["name"] = name.into();
        let body =
            json!({ "apiVersion": "management.loft.sh/v1", "kind": "Project", "metadata": metadata, "spec": spec });
        self.same("PATCH", &format!("/{name}?{options}"), APPLY, &body).await
    }
}

fn project(name: &str, spec: Value) -> Value {
    json!({ "apiVersion": "management.loft.sh/v1", "kind": "Project", "metadata": { "name": name }, "spec": spec })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_side_apply_matches_kubernetes() {
    let fixture = Fixture::start().await;
    let pair = Pair::new(&fixture).await;
    let clusters = json!([{ "name": "*" }]);
    let red = project("red", json!({ "displayName": "Red", "allowedClusters": clusters }));
    assert_eq!(pair.same("POST", "?fieldManager=maker", JSON, &red).await, 201);
    let labels = json!({ "labels": { "a": "1", "b": "2" } });
    // Conflicts with the creator on two fields, then on one, then force.
    let spec = json!({ "displayName": "Ann", "allowedClusters": [{ "name": "eu" }] });
    assert_eq!(
        pair.apply("red", "fieldManager=ann", labels.clone(), spec.clone())
            .await,
        409
    );
    let one = json!({ "displayName": "Ann" });
    assert_eq!(
        pair.apply("red", "fieldManager=ann", labels.clone(), one.clone()).await,
        409
    );
    assert_eq!(
        pair.apply("red", "fieldManager=ann&force=true", labels.clone(), one.clone())
            .await,
        200
    );
    assert_eq!(
        pair.apply("red", "fieldManager=ann", labels.clone(), one.clone()).await,
        200
    );
    // A second manager shares a field, and then the first one drops it.
    let shared = json!({ "labels": { "b": "2", "c": "3" } });
    assert_eq!(
        pair.apply("red", "fieldManager=bob", shared, json!({ "owner": { "user": "bob" } }))
            .await,
        200
    );
    assert_eq!(pair.apply("red", "fieldManager=ann", json!({}), one.clone()).await, 200);
    // An update takes ownership of the fields that it changes, and releases none.
    let patch = json!({ "metadata": { "annotations": { "n": "1" } }, "spec": { "displayName": "Ed" } });
    assert_eq!(pair.same("PATCH", "/red?fieldManager=ed", MERGE, &patch).await, 200);
    assert_eq!(pair.same("PATCH", "/red?fieldManager=ed", MERGE, &patch).await, 200);
    assert_eq!(pair.apply("red", "fieldManager=ann", json!({}), one.clone()).await, 409);
    assert_eq!(pair.apply("red", "fieldManager=bob", json!({}), json!({})).await, 200);
    // Creation through apply, and invalid options.
    assert_eq!(
        pair.apply("blue", "fieldManager=ann&dryRun=All", labels.clone(), one.clone())
            .await,
        201
    );
    assert_eq!(pair.apply("blue", "fieldManager=ann", labels, one.clone()).await, 201);
    assert_eq!(pair.apply("blue", "", json!({}), one.clone()).await, 422);
    assert_eq!(pair.same("PATCH", "/blue?force=true", MERGE, &patch).await, 422);
    // Associative lists, through the status subresource.
    let ready = |status: &str, kind: &str| json!({ "type": kind, "status": status, "reason": "R", "message": "m" });
    let status = |conditions: Value| {
        let mut body = project("red", json!({ "displayName": "ignored" }));
        body["status"] = json!({ "conditions": conditions });
        body
    };
    let path = "/red/status?fieldManager=ctl";
    assert_eq!(
        pair.same("PATCH", path, APPLY, &status(json!([ready("True", "Ready")])))
            .await,
        200
    );
    let other = "/red/status?fieldManager=other";
    let two = json!([ready("False", "Ready"), ready("True", "Synced")]);
    assert_eq!(pair.same("PATCH", other, APPLY, &status(two)).await, 409);
    let synced = json!([ready("True", "Synced")]);
    assert_eq!(pair.same("PATCH", other, APPLY, &status(synced)).await, 200);
    assert_eq!(pair.same("PATCH", path, APPLY, &status(json!([]))).await, 200);
    // Resetting the managed fields, and the first apply after that.
    let reset = json!({ "metadata": { "managedFields": [{}] } });
    assert_eq!(pair.same("PATCH", "/red", MERGE, &reset).await, 200);
    assert_eq!(pair.apply("red", "fieldManager=ann", json!({}), one).await, 409);
    assert_eq!(pair.same("GET", "/red", JSON, &json!("")).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn field_validation_matches_kubernetes() {
    let fixture = Fixture::start().await;
    let pair = Pair::new(&fixture).await;
    let odd = json!(
        r#"{"apiVersion":"management.loft.sh/v1","kind":"Project","metadata":{"name":"odd","nmae":"x"},
            "spec":{"displayName":"a","displayName":"b","descriptn":"x","allowedClusters":[{"name":"a","nme":"b"}]}}"#
    );
    let strict = "?fieldManager=m&fieldValidation=Strict";
    assert_eq!(pair.same("POST", strict, JSON, &odd).await, 400);
    let plain = project("plain", json!({ "displayName": "x" }));
    assert_eq!(pair.same("POST", strict, JSON, &plain).await, 201);
    let patch = json!({ "spec": { "unheardOf": 1 } });
    let rejected = pair.same("PATCH", &format!("/plain{strict}"), MERGE, &patch).await;
    assert_eq!(rejected, 422);
    let gone = "?labelSelector=none%3Dsuch";
    assert_eq!(pair.same("DELETE", gone, JSON, &json!("")).await, 200);
}

/// Returns a project with the given owner references. Use kinds that neither server garbage-collects.
fn owned(references: Value) -> Value {
    let mut body = project("owned", json!({}));
    body["metadata"]["ownerReferences"] = references;
    body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_reference_validation_matches_kubernetes() {
    let fixture = Fixture::start().await;
    let pair = Pair::new(&fixture).await;
    let good = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "d", "uid": "d-uid" });
    let with = |key: &str, value: &str| {
        let mut bad = good.clone();
        bad[key] = value.into();
        owned(json!([bad]))
    };
    for (key, value) in [
        ("apiVersion", ""),
        ("apiVersion", "a/b/c"),
        ("kind", ""),
        ("name", ""),
        ("uid", ""),
    ] {
        let code = pair.same("POST", "?fieldManager=m", JSON, &with(key, value)).await;
        assert_eq!(code, 422, "{key} {value}");
    }
    let event = json!([{ "apiVersion": "v1", "kind": "Event", "name": "e", "uid": "e-uid" }]);
    assert_eq!(pair.same("POST", "?fieldManager=m", JSON, &owned(event)).await, 422);
    let controls =
        |name: &str| json!({ "apiVersion": "apps/v1", "kind": "X", "name": name, "uid": name, "controller": true });
    let two = json!([controls("a"), controls("b")]);
    assert_eq!(pair.same("POST", "?fieldManager=m", JSON, &owned(two)).await, 422);
    // A duplicate reference is stored once, with a warning.
    let twice = owned(json!([good, good]));
    assert_eq!(pair.same("POST", "?fieldManager=m", JSON, &twice).await, 201);
    let other = json!({ "metadata": { "ownerReferences": [controls("a"), good] } });
    assert_eq!(pair.same("PATCH", "/owned?fieldManager=n", MERGE, &other).await, 200);
    let none = json!({ "metadata": { "ownerReferences": [] } });
    assert_eq!(pair.same("PATCH", "/owned?fieldManager=n", MERGE, &none).await, 200);
    let both = json!({ "metadata": { "finalizers": ["orphan", "foregroundDeletion"] } });
    assert_eq!(pair.same("PATCH", "/owned?fieldManager=n", MERGE, &both).await, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propagation_policies_become_finalizers_as_in_kubernetes() {
    let fixture = Fixture::start().await;
    let pair = Pair::new(&fixture).await;
    let delete = |policy: Value| {
        let mut options = json!({ "kind": "DeleteOptions", "apiVersion": "v1" });
        for (key, value) in policy.as_object().unwrap() {
            options[key] = value.clone();
        }
        options
    };
    let mut owner = project("owner", json!({}));
    owner["metadata"]["finalizers"] = json!(["example.com/hold"]);
    assert_eq!(pair.same("POST", "?fieldManager=m", JSON, &owner).await, 201);
    for bad in [
        json!({ "propagationPolicy": "Sideways" }),
        json!({ "propagationPolicy": "Orphan", "orphanDependents": true }),
    ] {
        assert_eq!(pair.same("DELETE", "/owner", JSON, &delete(bad)).await, 422);
    }
    let dry = delete(json!({ "propagationPolicy": "Orphan", "dryRun": ["All"] }));
    assert_eq!(pair.same("DELETE", "/owner", JSON, &dry).await, 200);
    // A dependent with a finalizer keeps its owner waiting, whether or not a collector runs.
    let mut held = project("held", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    held["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "management.loft.sh/v1", "kind": "Project", "name": "owner", "uid": "uid-of-owner",
        "blockOwnerDeletion": true,
    }]);
    assert_eq!(pair.same("POST", "?fieldManager=m", JSON, &held).await, 201);
    let foreground = delete(json!({ "propagationPolicy": "Foreground" }));
    assert_eq!(pair.same("DELETE", "/owner", JSON, &foreground).await, 200);
    assert_eq!(pair.same("DELETE", "/owner", JSON, &foreground).await, 200);
    assert_eq!(pair.same("DELETE", "/owner", JSON, &delete(json!({}))).await, 200);
    // Change the policy while the owner is waiting.
    let background = delete(json!({ "propagationPolicy": "Background" }));
    assert_eq!(pair.same("DELETE", "/owner", JSON, &background).await, 200);
    for (name, query) in [
        ("a", "propagationPolicy=Orphan"),
        ("b", "orphanDependents=true"),
        ("c", "orphanDependents=false"),
    ] {
        assert_eq!(
            pair.same("POST", "?fieldManager=m", JSON, &project(name, json!({})))
                .await,
            201
        );
        assert_eq!(
            pair.same("DELETE", &format!("/{name}?{query}"), JSON, &json!("")).await,
            200
        );
    }
}

#[test]
fn missing_or_empty_metadata_is_a_difference() {
    let normal = |mut object: Value| {
        strip(&mut object);
        object
    };
    let one =
        json!({ "metadata": { "uid": "a", "creationTimestamp": "2026-01-01T00:00:00Z", "resourceVersion": "1" } });
    let other =
        json!({ "metadata": { "uid": "b", "creationTimestamp": "2026-01-02T00:00:00Z", "resourceVersion": "9" } });
    assert_eq!(normal(one.clone()), normal(other));
    for field in ["uid", "creationTimestamp", "resourceVersion"] {
        let mut lacking = one.clone();
        let mut empty = one.clone();
        lacking["metadata"].as_object_mut().unwrap().remove(field);
        empty["metadata"][field] = "".into();
        assert_ne!(normal(lacking), normal(one.clone()), "{field}");
        assert_ne!(normal(empty), normal(one.clone()), "{field}");
    }
}
