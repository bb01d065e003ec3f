//! Tests of owner-reference garbage collection, compared with kube-controller-manager and with kubectl's `--cascade`.

use super::apiserver_diff::{Oracle, PROJECT, definition};
use super::kubectl::Kubectl;
use crate::fixture::{API, Client, Fixture};
use anyhow::ensure;
use hanse_api::kinds::{KindName, PROJECTS, TEAMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_base::rng::{Rng, SeededRng};
use hanse_gateway::access_key;
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const HOLD: &str = "example.com/hold";

/// The remaining objects by name: owners, finalizers, and whether the object is terminating.
type Remaining = BTreeMap<String, (BTreeSet<String>, Vec<String>, bool)>;

/// The test's projects on one of the two API servers.
struct Side {
    client: Client,
    path: String,
}

impl Side {
    fn ours(fixture: &Fixture) -> Self {
        Self {
            client: fixture.admin(),
            path: format!("{API}/projects"),
        }
    }

    async fn uid(&self, name: &str) -> Value {
        let found = self.client.get(&format!("{}/{name}", self.path)).await.ok();
        found["metadata"]["uid"].clone()
    }

    /// Builds owner references. The suffix `!` sets `blockOwnerDeletion`, and `?` uses a UID that does not exist.
    async fn references(&self, owners: &[&str]) -> Value {
        let mut references = Vec::new();
        for owner in owners {
            let name = owner.trim_end_matches(['!', '?']);
            let uid = if owner.ends_with('?') {
                format!("nobody-{name}").into()
            } else {
                self.uid(name).await
            };
            references.push(json!({
                "apiVersion": "management.loft.sh/v1", "kind": "Project", "name": name, "uid": uid,
                "blockOwnerDeletion": owner.ends_with('!'),
            }));
        }
        references.into()
    }

    async fn create(&self, name: &str, owners: &[&str], finalizers: &[&str]) {
        let body = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "Project",
            "metadata": {
                "name": name, "labels": { "t": "gc" }, "finalizers": finalizers,
                "ownerReferences": self.references(owners).await,
            },
            "spec": {},
        });
        self.client.post(&self.path, &body).await.ok();
    }

    async fn set_owners(&self, name: &str, owners: &[&str]) {
        let patch = json!({ "metadata": { "ownerReferences": self.references(owners).await } });
        self.client.merge(&format!("{}/{name}", self.path), &patch).await.ok();
    }

    async fn delete(&self, name: &str, policy: &str) {
        let path = format!("{}/{name}?propagationPolicy={policy}", self.path);
        self.client.delete(&path).await.ok();
    }

    async fn remaining(&self) -> Remaining {
        let list = self
            .client
            .get(&format!("{}?labelSelector=t%3Dgc", self.path))
            .await
            .ok();
        let mut rest = Remaining::new();
        for item in list["items"].as_array().unwrap() {
            let meta = &item["metadata"];
            let texts = |list: &Value, key: &str| {
                let items = list.as_array().map(Vec::as_slice).unwrap_or_default();
                let text = |v: &Value| if key.is_empty() { v.clone() } else { v[key].clone() };
                items
                    .iter()
                    .map(|v| text(v).as_str().unwrap().to_owned())
                    .collect::<Vec<_>>()
            };
            let owners = texts(&meta["ownerReferences"], "name").into_iter().collect();
            let state = (
                owners,
                texts(&meta["finalizers"], ""),
                meta["deletionTimestamp"].is_string(),
            );
            rest.insert(meta["name"].as_str().unwrap().to_owned(), state);
        }
        rest
    }

    /// Waits until exactly the objects in `want` remain.
    async fn wait_for(&self, want: &Remaining, what: &str) {
        eventually(what, async || {
            let rest = self.remaining().await;
            ensure!(rest == *want, "{rest:#?}\nwanted {want:#?}");
            Ok(())
        })
        .await
        .unwrap();
    }
}

fn expected_remaining(items: &[(&str, &[&str], &[&str], bool)]) -> Remaining {
    let owned = |list: &[&str]| list.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>();
    let item = |(name, owners, finalizers, terminating): &(&str, &[&str], &[&str], bool)| {
        (
            (*name).to_owned(),
            (owned(owners).into_iter().collect(), owned(finalizers), *terminating),
        )
    };
    items.iter().map(item).collect()
}

/// Exercises every rule once, and returns the objects that should remain.
async fn cases(side: &Side) -> Remaining {
    // A chain deleted in the background, and one in the foreground.
    side.create("a", &[], &[]).await;
    side.create("b", &["a"], &[]).await;
    side.create("c", &["b!"], &[]).await;
    side.delete("a", "Background").await;
    side.create("f", &[], &[]).await;
    side.create("g", &["f!"], &[]).await;
    side.create("h", &["g!"], &[]).await;
    side.delete("f", "Foreground").await;
    // Orphans remain and lose their owner reference.
    side.create("d", &[], &[]).await;
    side.create("e", &["d!"], &[]).await;
    side.delete("d", "Orphan").await;
    // One of two owners is deleted, in the background and in the foreground.
    side.create("i", &[], &[]).await;
    side.create("j", &[], &[]).await;
    side.create("k", &["i", "j"], &[]).await;
    side.delete("i", "Background").await;
    side.create("u", &[], &[]).await;
    side.create("w", &["u!", "j"], &[]).await;
    side.delete("u", "Foreground").await;
    // Owners that never existed.
    side.create("l", &["nobody?"], &[]).await;
    side.create("m", &["j?"], &[]).await;
    // A cycle.
    side.create("n", &[], &[]).await;
    side.create("o", &["n!"], &[]).await;
    side.set_owners("n", &["o!"]).await;
    side.delete("n", "Foreground").await;
    // A dependent with a foreign finalizer, with and without `blockOwnerDeletion`.
    side.create("q", &[], &[]).await;
    side.create("r", &["q!"], &[HOLD]).await;
    side.delete("q", "Foreground").await;
    side.create("s", &[], &[]).await;
    side.create("t", &["s"], &[HOLD]).await;
    side.delete("s", "Foreground").await;
    expected_remaining(&[
        ("e", &[], &[], false),
        ("j", &[], &[], false),
        ("k", &["j"], &[], false),
        ("q", &[], &["foregroundDeletion"], true),
        ("r", &["q"], &[HOLD], true),
        ("t", &["s"], &[HOLD], true),
        ("w", &["j"], &[], false),
    ])
}

/// Reference model: updates `left` to what remains after one deletion.
fn model(left: &mut Remaining, name: &str, policy: &str) {
    left.remove(name);
    if policy == "Orphan" {
        left.values_mut().for_each(|(owners, ..)| {
            owners.remove(name);
        });
    }
    loop {
        let present: BTreeSet<String> = left.keys().cloned().collect();
        let before = left.len();
        left.retain(|_, (owners, _, terminating)| {
            *terminating || owners.is_empty() || owners.iter().any(|o| present.contains(o))
        });
        if left.len() == before {
            let live = left.values_mut().filter(|(.., terminating)| !terminating);
            live.for_each(|(owners, ..)| owners.retain(|o| present.contains(o)));
            return;
        }
    }
}

/// Builds a random ownership forest and deletes objects from it, waiting for each deletion to settle.
async fn forests(side: &Side, seed: u64, what: &str) {
    let rng = SeededRng::new(seed);
    let below = |n: usize| {
        let mut byte = [0];
        rng.fill(&mut byte);
        usize::from(byte[0]) % n
    };
    let mut left = side.remaining().await;
    let names: Vec<String> = (0..12).map(|n| format!("x{seed}-{n}")).collect();
    for (at, name) in names.iter().enumerate() {
        let mut owners = BTreeSet::new();
        for _ in 0..below(3).min(at) {
            owners.insert(names[below(at)].clone());
        }
        let blocking: Vec<String> = owners
            .iter()
            .map(|o| if below(2) == 0 { format!("{o}!") } else { o.clone() })
            .collect();
        let blocking: Vec<&str> = blocking.iter().map(String::as_str).collect();
        side.create(name, &blocking, &[]).await;
        left.insert(name.clone(), (owners, Vec::new(), false));
    }
    for _ in 0..5 {
        let candidates: Vec<String> = left
            .keys()
            .filter(|n| n.starts_with(&format!("x{seed}-")))
            .cloned()
            .collect();
        let Some(name) = candidates.get(below(candidates.len().max(1))) else {
            return;
        };
        let policy = ["Background", "Foreground", "Orphan"][below(3)];
        side.delete(name, policy).await;
        model(&mut left, name, policy);
        side.wait_for(&left, &format!("{what}: forest {seed}, {policy} of {name}"))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_collection_matches_kubernetes() {
    let fixture = Fixture::start().await;
    let ours = Side::ours(&fixture);
    let want = cases(&ours).await;
    ours.wait_for(&want, "ours").await;
    for seed in 1..5 {
        forests(&ours, seed, "ours").await;
    }
    let mut oracle = Oracle::start(vec![definition(&ours.client, &PROJECT).await]).await;
    oracle.start_garbage_collector();
    let theirs = Side {
        client: oracle.client.clone(),
        path: "/apis/management.loft.sh/v1/projects".into(),
    };
    let want = cases(&theirs).await;
    theirs
        .wait_for(&want, &format!("kube-controller-manager: {}", oracle.manager_log()))
        .await;
    forests(&theirs, 1, "kube-controller-manager").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubectl_cascades() {
    let fixture = Fixture::start().await;
    let kubectl = Kubectl::new(&fixture, &access_key("admin", "admin-secret"));
    let ours = Side::ours(&fixture);
    for (policy, wanted) in [("foreground", "gone"), ("background", "goes"), ("orphan", "stays")] {
        let owner = format!("{policy}-owner");
        let dependent = format!("{policy}-dependent");
        ours.create(&owner, &[], &[]).await;
        ours.create(&dependent, &[&format!("{owner}!")], &[]).await;
        kubectl
            .ok(&["delete", "project", &owner, &format!("--cascade={policy}")])
            .await;
        let dependent = format!("project/{dependent}");
        match wanted {
            // kubectl waited for the owner, which waited for its dependent.
            "gone" => assert!(kubectl.fails(&["get", &dependent]).await.contains("NotFound")),
            "goes" => {
                kubectl.ok(&["wait", "--for=delete", &dependent, "--timeout=60s"]).await;
            }
            _ => {
                let owners = kubectl
                    .ok(&["get", &dependent, "-o", "jsonpath={.metadata.ownerReferences}"])
                    .await;
                assert_eq!(owners, "", "the owner reference is removed before the owner is deleted");
            }
        }
    }
}

/// Covers a secret owned only by a tenant cluster, secrets with a second owner, and a secret in another project.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespaced_owners_are_resolved_in_the_dependents_namespace() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    admin
        .post(&format!("{API}/projects"), &json!({ "metadata": { "name": "other" } }))
        .await
        .ok();
    let demo = admin
        .get(&format!("{API}/namespaces/p-default/virtualclusterinstances/demo"))
        .await
        .ok();
    let of_demo = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "VirtualClusterInstance", "name": "demo",
        "uid": demo["metadata"]["uid"],
    });
    let project = admin.get(&format!("{API}/projects/default")).await.ok();
    let of_project = json!({
        "apiVersion": "v1", "kind": "Namespace", "name": "p-default", "uid": project["metadata"]["uid"],
    });
    let unknown = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "d", "uid": "x" });
    let make = async |namespace: &str, name: &str, owners: Value| {
        let body = json!({
            "metadata": { "name": name, "ownerReferences": owners }, "spec": { "data": { "password": "czNjcjN0" } },
        });
        admin
            .post(&format!("{API}/namespaces/{namespace}/projectsecrets"), &body)
            .await
            .ok();
    };
    make("p-default", "goes", json!([of_demo])).await;
    make("p-default", "shared", json!([of_demo, of_project])).await;
    make("p-default", "foreign", json!([of_demo, unknown])).await;
    make("p-other", "elsewhere", json!([of_demo])).await;
    let path = format!("{API}/namespaces/p-default/virtualclusterinstances/demo");
    admin.delete(&path).await.ok();
    let left = async || {
        let list = admin.get(&format!("{API}/projectsecrets")).await.ok();
        let brief = |item: &Value| {
            let owners = item["metadata"]["ownerReferences"].as_array().map_or(0, Vec::len);
            format!(
                "{} {owners} {}",
                item["metadata"]["name"].as_str().unwrap(),
                item["spec"]["data"]["password"]
            )
        };
        list["items"].as_array().unwrap().iter().map(brief).collect::<Vec<_>>()
    };
    let want = [r#"foreign 2 "czNjcjN0""#, r#"shared 1 "czNjcjN0""#];
    eventually("the collection", async || left().await == want)
        .await
        .unwrap();
}

/// A new leader collects garbage that was created while no collector was running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_collects_existing_garbage() {
    let fixture = Fixture::with_objects(async |objects| {
        let object = |kind: &KindName, namespace: &str, owner: Value| {
            let metadata = json!({
                "name": "left", "namespace": namespace, "uid": format!("uid-{namespace}"), "ownerReferences": [owner],
            });
            let value = json!({ "metadata": metadata, "spec": {} }).to_string().into();
            let key = ObjectKey::new(kind, namespace, "left");
            Op::Create { key, value }
        };
        let owner = |kind: &str, name: &str, uid: &str| {
            json!({ "apiVersion": "management.loft.sh/v1", "kind": kind, "name": name, "uid": uid })
        };
        let ops = vec![
            object(&TEAMS, "", owner("Project", "gone", "nobody")),
            object(&VIRTUAL_CLUSTER_INSTANCES, "p-b", owner("ProjectSecret", "left", "nobody")),
            object(&PROJECTS, "", owner("Project", "left", "uid-")),
        ];
        objects.commit(ops).await.unwrap();
    })
    .await;
    for (kind, namespace) in [(&TEAMS, ""), (&VIRTUAL_CLUSTER_INSTANCES, "p-b")] {
        let key = ObjectKey::new(kind, namespace, "left");
        let collected = async || fixture.objects.get(&key).await.unwrap().is_none();
        eventually(&format!("{key} to be collected"), collected).await.unwrap();
    }
    let set_owners = ObjectKey::new(&PROJECTS, "", "left");
    assert!(
        fixture.objects.get(&set_owners).await.unwrap().is_some(),
        "an object that owns itself must not be collected"
    );
}

/// A user who may update but not delete an object cannot have it garbage-collected, nor block the deletion of another
/// object.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_owner_references_requires_permission() {
    let fixture = Fixture::start().await;
    let bob = fixture.bob();
    let access = json!([{ "verbs": ["get", "update", "patch"], "subresources": [], "users": ["bob"] }]);
    let spec = json!({ "clusterRef": { "cluster": "eu" }, "access": access });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    fixture
        .put(
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-default",
            "owner",
            json!({ "owner": { "user": "admin" } }),
        )
        .await;
    let path = format!("{API}/namespaces/p-default/virtualclusterinstances/demo");
    let reference = |block: bool| {
        let owner = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "VirtualClusterInstance", "name": "owner", "uid": "uid-owner",
            "blockOwnerDeletion": block,
        });
        json!({ "metadata": { "ownerReferences": [owner] } })
    };
    let label = json!({ "metadata": { "labels": { "a": "b" } } });
    bob.merge(&path, &label).await.ok();
    let rejected = bob.merge(&path, &reference(false)).await.fails(403);
    assert!(
        rejected["message"].as_str().unwrap().contains("cannot delete"),
        "{rejected}"
    );
    let access = json!([{ "verbs": ["*"], "subresources": [], "users": ["bob"] }]);
    let spec = json!({ "clusterRef": { "cluster": "eu" }, "access": access });
    fixture.put(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo", spec).await;
    bob.merge(&path, &reference(false)).await.ok();
    let rejected = bob.merge(&path, &reference(true)).await.fails(403);
    assert!(
        rejected["message"]
            .as_str()
            .unwrap()
            .contains("virtualclusterinstances/finalizers"),
        "{rejected}"
    );
}
