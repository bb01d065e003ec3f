//! Differential fuzz test of every writable kind, against a real kube-apiserver that serves the kinds as custom
//! resources.
//!
//! Both servers receive the same generated requests. Responses and watch events must be equal except for UIDs, times
//! and revisions. Intentional differences are rules in [`super::differences`], documented under the same names in
//! `docs/reference/api-differences.md`. Any other difference fails the test.
//!
//! `HANSE_SEED` selects the sequences, and `HANSE_FUZZ_CASES` sets the number of requests per kind.

use super::apiserver_diff::{Oracle, PROJECT, ServedKind, comparable, definition, strip};
use super::differences::{Differences, normalize_response, strip_defaults};
use crate::fixture::{Client, Fixture, TestResponse};
use serde_json::{Value, json};

const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const PATCH: &str = "application/json-patch+json";
const APPLY: &str = "application/apply-patch+yaml";
const JSON: &str = "application/json";
/// Objects that the fixture seeds. They are created in kube-apiserver as well.
pub const SEEDED: [(&str, &str); 3] = [("projects", "default"), ("users", "admin"), ("users", "bob")];
const NAMES: [&str; 3] = ["a", "b", "c"];
/// Default number of requests per kind, overridden by `HANSE_FUZZ_CASES`.
const CASES: u64 = 60;
/// Default seed, overridden by `HANSE_SEED`.
const SEED: u64 = 1;

/// Returns each kind with complete specs, so that no defaulting is needed.
fn kinds() -> Vec<(ServedKind, Vec<Value>)> {
    let loft = |plural, kind, has_status| ServedKind {
        plural,
        kind,
        has_status,
        ..PROJECT
    };
    let inside = |plural, kind, has_status| ServedKind {
        namespaced: true,
        ..loft(plural, kind, has_status)
    };
    let rules = |verb: &str| json!({ "rules": [{ "apiGroups": ["x"], "resources": ["y"], "verbs": [verb] }] });
    let owner = json!({ "user": "admin" });
    let host = |name: &str| json!({ "virtualCluster": name });
    let region = ServedKind {
        group: "hanse.dev",
        ..loft("regions", "Region", true)
    };
    vec![
        (
            PROJECT,
            vec![
                json!({ "displayName": "A" }),
                json!({ "displayName": "B", "allowedClusters": [{ "name": "*" }], "description": "d" }),
            ],
        ),
        (
            loft("users", "User", false),
            vec![
                json!({ "username": "u", "displayName": "U" }),
                json!({ "username": "v", "email": "v@example.com", "groups": ["g"], "disabled": true }),
            ],
        ),
        (
            loft("teams", "Team", false),
            vec![
                json!({ "displayName": "T", "users": ["ann"] }),
                json!({ "groups": ["g", "h"] }),
            ],
        ),
        (
            loft("clusters", "Cluster", true),
            vec![
                json!({ "networkPeer": true }),
                json!({ "networkPeer": true, "displayName": "C" }),
            ],
        ),
        (
            loft("clusterroletemplates", "ClusterRoleTemplate", false),
            vec![
                json!({ "management": true, "clusterRoleTemplate": rules("get") }),
                json!({ "displayName": "R", "clusterRoleTemplate": rules("list") }),
            ],
        ),
        (
            inside("virtualclusterinstances", "VirtualClusterInstance", true),
            vec![
                json!({ "owner": owner, "clusterRef": host("x") }),
                json!({ "owner": owner, "clusterRef": host("x"), "displayName": "V", "description": "d" }),
            ],
        ),
        (
            inside("projectsecrets", "ProjectSecret", false),
            vec![
                json!({ "owner": owner, "data": { "a": "YQ==" } }),
                json!({ "owner": owner, "displayName": "S", "data": { "a": "Yg==", "b": "YQ==" } }),
            ],
        ),
        (
            region,
            vec![json!({ "displayName": "N" }), json!({ "displayName": "S" })],
        ),
    ]
}

/// Deterministic random number generator (Marsaglia's xorshift64).
struct XorShift(u64);

impl XorShift {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n
    }

    fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        let at = self.below(all.len() as u64);
        all[usize::try_from(at).unwrap()].clone()
    }
}

#[derive(Debug)]
pub struct Request {
    pub method: &'static str,
    pub rest: String,
    pub media: &'static str,
    pub body: String,
}

fn request(method: &'static str, rest: impl Into<String>, media: &'static str, body: impl ToString) -> Request {
    Request {
        method,
        rest: rest.into(),
        media,
        body: body.to_string(),
    }
}

struct RequestGenerator<'a> {
    served: ServedKind,
    specs: &'a [Value],
    rng: XorShift,
    /// True if status requests may also try to change metadata, which both servers must ignore.
    ///
    /// kube-apiserver 1.34 ignores such a change, but still records it in `managedFields`. 1.36 does not.
    metadata_in_status: bool,
}

impl RequestGenerator<'_> {
    fn object(&mut self, name: &str) -> Value {
        let mut metadata = json!({ "name": name });
        if self.rng.below(2) == 0 {
            metadata["labels"] = json!({ "a": self.rng.one_of(&["1", "2"]) });
        }
        // A tenant cluster always has its controller's finalizer.
        if self.served.plural == "virtualclusterinstances" {
            metadata["finalizers"] = json!(["hanse.dev/tenant"]);
        } else if self.rng.below(4) == 0 {
            metadata["finalizers"] = json!(["example.com/hold"]);
        }
        let parts = self.parts();
        self.with_metadata(metadata, parts)
    }

    fn with_metadata(&self, metadata: Value, mut object: Value) -> Value {
        object["apiVersion"] = self.served.api_version().into();
        object["kind"] = self.served.kind.into();
        object["metadata"] = metadata;
        object
    }

    /// Returns the fields of an object other than its type and metadata.
    fn parts(&mut self) -> Value {
        let parts = self.rng.one_of(self.specs);
        if self.served.native {
            parts
        } else {
            json!({ "spec": parts })
        }
    }

    fn options(&mut self) -> String {
        let more = [
            "",
            "",
            "",
            "&dryRun=All",
            "&fieldValidation=Strict",
            "&fieldValidation=Mild",
            "&dryRun=Some",
        ];
        format!(
            "?fieldManager={}{}",
            self.rng.one_of(&["m", "n"]),
            self.rng.one_of(&more)
        )
    }

    fn next(&mut self) -> Request {
        let name = self.rng.one_of(&NAMES);
        let item = format!("/{name}");
        match self.rng.below(14) {
            0..=2 => {
                let options = self.options();
                request("POST", options, JSON, self.object(name))
            }
            3 => self.update(name),
            4 | 5 => self.merge(&item),
            6 => self.operations(&item),
            7 | 8 => self.apply(name),
            9 => self.delete(&item),
            10 => self.read(&item),
            11 if !self.served.native => self.status(name),
            _ => self.bad(name),
        }
    }

    fn update(&mut self, name: &str) -> Request {
        let mut object = self.object(name);
        let revision = self.rng.one_of(&["revision-of-", "revision-of-", "1", "0", ""]);
        let revision = revision.replace("-of-", &format!("-of-{name}"));
        if !revision.is_empty() {
            object["metadata"]["resourceVersion"] = revision.into();
        }
        if self.rng.below(8) == 0 {
            object["metadata"]["uid"] = "other".into();
        }
        let options = self.options();
        request("PUT", format!("/{name}{options}"), JSON, object)
    }

    /// Returns a field of the metadata that patches remove. Unlike Kubernetes, Hanse keeps its own finalizers.
    fn removable(&self) -> &'static str {
        match self.served.plural {
            "virtualclusterinstances" => "labels",
            _ => "finalizers",
        }
    }

    fn merge(&mut self, item: &str) -> Request {
        let patches = [
            json!({ "metadata": { "labels": { "a": "3" } } }),
            json!({ "metadata": { "labels": null, "annotations": { "x": "y" } } }),
            json!({ "metadata": { self.removable(): null } }),
            json!({ "metadata": { "name": "other" } }),
            json!({ "metadata": { "uid": "other" } }),
            json!({ "metadata": { "resourceVersion": "1" } }),
            self.parts(),
            json!({ "spec": { "displayName": "P" } }),
            json!({}),
        ];
        let options = self.options();
        let media = if self.served.native {
            self.rng.one_of(&[MERGE, STRATEGIC])
        } else {
            MERGE
        };
        request("PATCH", format!("{item}{options}"), media, self.rng.one_of(&patches))
    }

    fn operations(&mut self, item: &str) -> Request {
        let patches = [
            json!([{ "op": "add", "path": "/metadata/annotations", "value": { "k": "v" } }]),
            json!([{ "op": "replace", "path": "/spec/displayName", "value": "J" }]),
            json!([{ "op": "add", "path": "/spec/displayName", "value": "K" }]),
            json!([{ "op": "remove", "path": format!("/metadata/{}", self.removable()) }]),
            json!([{ "op": "test", "path": "/metadata/name", "value": "a" }]),
            json!([]),
        ];
        let options = self.options();
        request("PATCH", format!("{item}{options}"), PATCH, self.rng.one_of(&patches))
    }

    fn apply(&mut self, name: &str) -> Request {
        let object = self.object(name);
        let manager = self.rng.one_of(&["ann", "bob", "m"]);
        let force = self.rng.one_of(&["", "&force=true", "&force=false"]);
        request("PATCH", format!("/{name}?fieldManager={manager}{force}"), APPLY, object)
    }

    /// Generates a status request. For kinds without a status, the endpoint does not exist.
    fn status(&mut self, name: &str) -> Request {
        let ready = |status: &str| json!({ "type": "Ready", "status": status, "reason": "R", "message": "m" });
        let status = json!({ "conditions": [ready(self.rng.one_of(&["True", "False"]))] });
        let mut object = self.object(name);
        object["status"] = status.clone();
        let path = format!("/{name}/status?fieldManager={}", self.rng.one_of(&["s", "t"]));
        match self.rng.below(4) {
            0 if !self.metadata_in_status => {
                object["metadata"] = json!({ "name": name });
                request("PATCH", path, APPLY, object)
            }
            1 | 3 if !self.metadata_in_status => request("PATCH", path, MERGE, json!({ "status": status })),
            0 => request("PATCH", path, APPLY, object),
            1 => {
                object["metadata"]["resourceVersion"] = format!("revision-of-{name}").into();
                request("PUT", path, JSON, object)
            }
            2 => request("GET", path, JSON, ""),
            _ => request(
                "PATCH",
                path,
                MERGE,
                json!({ "status": status, "metadata": { "labels": { "a": "9" } } }),
            ),
        }
    }

    fn delete(&mut self, item: &str) -> Request {
        let options = [
            json!({}),
            json!({ "preconditions": { "uid": "nobody" } }),
            json!({ "preconditions": { "resourceVersion": "1" } }),
            json!({ "dryRun": ["All"] }),
            json!({ "dryRun": ["Some"] }),
            json!({ "propagationPolicy": "Background" }),
            json!({ "propagationPolicy": "Sometimes" }),
            json!({ "gracePeriodSeconds": 0 }),
        ];
        let mut body = self.rng.one_of(&options);
        body["apiVersion"] = "v1".into();
        body["kind"] = "DeleteOptions".into();
        let by_selector = format!("?labelSelector={}", self.rng.one_of(&["a%3D1", "a%20in%20(2,3)", "b"]));
        let target = self.rng.one_of(&[item, item, item, &by_selector]);
        // Users do not support `deletecollection`.
        let target = if self.served.plural == "users" { item } else { target };
        request("DELETE", target.to_owned(), JSON, body)
    }

    fn read(&mut self, item: &str) -> Request {
        let lists = [
            "?labelSelector=a%3D1",
            "?labelSelector=a%21%3D1",
            "?labelSelector=a%20in%20(1,2)",
            "?labelSelector=%21a",
            "?labelSelector=a%3D%3D%3D1",
            "?labelSelector=a%20in%20(",
            "?fieldSelector=metadata.name%3Da",
            "?fieldSelector=metadata.name%21%3Da",
            "?fieldSelector=spec.nothing%3Da",
            "?limit=x",
            "?resourceVersion=x",
            "?resourceVersionMatch=Exact",
        ];
        let list = self.rng.one_of(&lists).to_owned();
        request("GET", self.rng.one_of(&[item.to_owned(), list]), JSON, "")
    }

    fn bad(&mut self, name: &str) -> Request {
        let mut object = self.object(name);
        let corruptions = [
            ("/apiVersion", json!("x/v1")),
            ("/kind", json!("Other")),
            ("/metadata/name", json!("UPPER")),
            ("/metadata/labels", json!({ "a b": "c" })),
            ("/metadata/labels", json!({ "a": "-" })),
            ("/metadata/annotations", json!({ "a/b/c": "d" })),
            ("/metadata/resourceVersion", json!("5")),
            ("/metadata/finalizers", json!(["no slash!"])),
            ("/metadata/ownerReferences", json!([{ "kind": "X" }])),
        ];
        let (pointer, value) = self.rng.one_of(&corruptions);
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        object.pointer_mut(parent).unwrap()[field] = value;
        match self.rng.below(8) {
            0 => request("POST", "?fieldManager=m", JSON, "{"),
            4 => {
                let mut untyped = self.object(name);
                untyped.as_object_mut().unwrap().remove("kind");
                request("POST", "?fieldManager=m&dryRun=All", JSON, untyped)
            }
            5 => request("PATCH", format!("/{name}?force=true"), MERGE, "{}"),
            1 => request("PATCH", format!("/{name}"), "text/plain", "{}"),
            2 => request("PATCH", format!("/{name}"), APPLY, object),
            3 => request("PUT", format!("/{name}?fieldManager=m"), JSON, object),
            _ => request("POST", "?fieldManager=m", JSON, object),
        }
    }
}

/// One of the two servers, and the path of a kind on it.
struct Side<'a> {
    client: &'a Client,
    path: String,
}

impl Side<'_> {
    async fn send(&self, request: &Request) -> TestResponse {
        let mut body = request.body.clone();
        for name in NAMES {
            let word = format!("revision-of-{name}");
            if body.contains(&word) {
                let existing = self.client.get(&format!("{}/{name}", self.path)).await.json();
                let revision = existing["metadata"]["resourceVersion"].as_str().unwrap_or("1");
                body = body.replace(&word, revision);
            }
        }
        let path = format!("{}{}", self.path, request.rest);
        let headers = [("content-type", request.media)];
        let request = self.client.request(request.method, &path, &headers, body);
        self.client.send(request).await
    }

    async fn revision(&self) -> String {
        let list = self.client.get(&self.path).await.ok();
        list["metadata"]["resourceVersion"].as_str().unwrap().to_owned()
    }

    /// Returns all watch events since `revision`, up to the first one for the object `last`.
    async fn since(&self, revision: &str, last: &str) -> Vec<Value> {
        let query = format!("?watch=1&resourceVersion={revision}&timeoutSeconds=120&allowWatchBookmarks=false");
        let mut lines = self.client.watch(&format!("{}{query}", self.path)).await;
        let mut events = Vec::new();
        while let Some(mut event) = lines.next().await {
            let is_last = event["object"]["metadata"]["name"] == last;
            strip(&mut event);
            strip_defaults(&mut event["object"]);
            events.push(event);
            if is_last {
                break;
            }
        }
        events
    }

    /// Lists the kind page by page, and returns each page's names and `remainingItemCount`.
    async fn pages(&self) -> Vec<Value> {
        let mut pages = Vec::new();
        let mut next = String::new();
        loop {
            let list = self.client.get(&format!("{}?limit=1{next}", self.path)).await.ok();
            let names: Vec<&Value> = list["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|i| &i["metadata"]["name"])
                .collect();
            pages.push(json!({ "names": names, "remaining": list["metadata"]["remainingItemCount"] }));
            match list["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) {
                Some(token) => next = format!("&continue={token}"),
                None => return pages,
            }
        }
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// Two servers that receive the same requests.
struct Pair<'a> {
    ours: Side<'a>,
    theirs: Side<'a>,
}

impl Pair<'_> {
    /// Sends a request to both servers. Returns a description of the difference, unless a rule allows it.
    async fn send(&self, request: &Request, differences: &mut Differences) -> Option<String> {
        let mut have = comparable(&self.ours.send(request).await);
        let mut want = comparable(&self.theirs.send(request).await);
        for side in [&mut have, &mut want] {
            normalize_response(side);
            strip_defaults(&mut side["body"]);
        }
        let Request {
            method,
            rest,
            media,
            body,
        } = request;
        (!differences.explain(request, &have, &want))
            .then(|| format!("{method} {rest} {media} {body}\nours: {have}\ntheirs: {want}"))
    }

    /// Sends `cases` requests, then compares the resulting lists and watch histories.
    async fn round(
        &self,
        generator: &mut RequestGenerator<'_>,
        cases: u64,
        last: &str,
        differences: &mut Differences,
    ) -> Vec<String> {
        let from = (self.ours.revision().await, self.theirs.revision().await);
        let plural = generator.served.plural;
        let mut unexplained = Vec::new();
        for step in 0..cases {
            let request = generator.next();
            let different = self.send(&request, differences).await;
            unexplained.extend(different.map(|what| format!("{plural} step {step}: {what}")));
        }
        let mut marker = generator.object(last);
        if generator.served.native {
            // The other specs may be invalid.
            marker = generator.with_metadata(marker["metadata"].take(), generator.specs[0].clone());
        }
        let marker = request("POST", "?fieldManager=m", JSON, marker);
        let different = self.send(&marker, differences).await;
        unexplained.extend(different.map(|what| format!("{plural} step last: {what}")));
        let have = self.ours.pages().await;
        let want = self.theirs.pages().await;
        if have != want {
            unexplained.push(format!("{plural} pages\nours: {have:?}\ntheirs: {want:?}"));
        }
        let have = self.ours.since(&from.0, last).await;
        let want = self.theirs.since(&from.1, last).await;
        if have != want {
            unexplained.push(format!("{plural} watch\nours: {have:?}\ntheirs: {want:?}"));
        }
        unexplained
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_matches_kubernetes() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    // Remove the seeded objects that kube-apiserver does not have.
    for (kind, namespace, name) in [
        (&hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo"),
        (&hanse_api::kinds::CLUSTERS, "", "eu"),
    ] {
        fixture.remove(kind, namespace, name).await;
    }
    let kinds = kinds();
    let mut definitions = Vec::new();
    for (served, _) in &kinds {
        definitions.push(definition(&admin, served).await);
    }
    let oracle = Oracle::start(definitions).await;
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "p-default" } });
    oracle.client.post("/api/v1/namespaces", &namespace).await.ok();
    for (plural, name) in SEEDED {
        let (served, _) = kinds.iter().find(|(served, _)| served.plural == plural).unwrap();
        let object =
            json!({ "apiVersion": format!("{}/v1", served.group), "kind": served.kind, "metadata": { "name": name } });
        let path = format!("/apis/{}/v1/{plural}", served.group);
        oracle.client.post(&path, &object).await.ok();
    }
    let mut differences = Differences::default();
    // A rule that never matches could hide a future bug.
    if compare(&admin, &oracle.client, kinds, &mut differences).await {
        assert_eq!(differences.unused(), [""; 0], "these rules matched no difference");
    }
}

/// Sends generated requests for each kind to both servers, and fails on any difference that no rule allows. Returns
/// true if the default seed and number of cases were used.
pub async fn compare(
    ours: &Client,
    theirs: &Client,
    kinds: Vec<(ServedKind, Vec<Value>)>,
    differences: &mut Differences,
) -> bool {
    let seed = env_number("HANSE_SEED", SEED);
    let cases = env_number("HANSE_FUZZ_CASES", CASES);
    let version = theirs.get("/version").await.ok();
    let minor_version: u32 = version["minor"].as_str().unwrap().parse().unwrap();
    let mut unexplained = Vec::new();
    for (at, (served, specs)) in (1_u64..).zip(kinds) {
        let path = served.path();
        let pair = Pair {
            ours: Side {
                client: ours,
                path: format!("/kubernetes/management{path}"),
            },
            theirs: Side { client: theirs, path },
        };
        let mut generator = RequestGenerator {
            served,
            specs: &specs,
            rng: XorShift((seed << 8 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1),
            metadata_in_status: minor_version >= 36,
        };
        // Work in rounds, so that a watch from the start of a round has not been compacted away.
        let mut left = cases;
        while left > 0 {
            let batch = left.min(CASES);
            left -= batch;
            unexplained.extend(
                pair.round(&mut generator, batch, &format!("last-{at}-{left}"), differences)
                    .await,
            );
        }
    }
    assert!(
        unexplained.is_empty(),
        "HANSE_SEED={seed}: {} responses differ, and no rule allows it\n{}",
        unexplained.len(),
        unexplained.join("\n\n")
    );
    (seed, cases) == (SEED, CASES)
}
