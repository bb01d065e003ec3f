//! Checks auditing, garbage collection and project isolation for every served kind.
//!
//! The expectations are stated here and never read from the kinds, so a wrongly declared property fails the test.

use crate::fixture::{API, Fixture};
use hanse_api::access::PROJECT_ADMIN;
use hanse_api::audit_event::AuditEvent;
use hanse_api::event::Notice;
use hanse_api::fleet::DrillPhase;
use hanse_api::kinds::{AUDIT_EVENTS, CONFIG_MAPS, DELETED_PROJECTS, DRILLS, KindName, PROJECTS, declared_as_served};
use hanse_api::meta::{Object, ObjectMeta};
use hanse_apiserver::kind::{Kind, api_version};
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_controller::Recorder;
use hanse_regions::audit::server_author;
use hanse_resources::kinds::SERVED_KINDS;
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::sync::Arc;

/// The exceptions to invariant 14.
const UNAUDITED: [&str; 2] = ["events", "leases"];
/// Events expire, and a server must leave its Raft groups.
const NOT_COLLECTED: [&str; 2] = ["events", "servers"];
/// What a deleted project keeps until it is purged.
const KEPT: [&str; 8] = [
    "configmaps",
    "deletedvirtualclusters",
    "projectsecrets",
    "secrets",
    "serviceaccounts",
    "sharedsecrets",
    "virtualclustersnapshots",
    "webhooks",
];
/// The kinds whose objects controllers create and remove, and that the members of a project can reach.
const OWNED: [&str; 5] = [
    "deletedprojects",
    "deletedvirtualclusters",
    "nodeclaims",
    "nodeenvironments",
    "nodepoolsets",
];
/// The kinds in a project that its members can update, and that no controller has to write.
const UNPACED: [&str; 7] = [
    "configmaps",
    "events",
    "leases",
    "projectsecrets",
    "secrets",
    "serviceaccounts",
    "sharedsecrets",
];
const HOLD: &str = "example.com/hold";
const SERVER: &str = "system:hanse:server:eu-1";

#[tokio::test]
async fn every_served_kind_is_audited_collected_and_isolated() {
    let fixture = Fixture::with(|deps| {
        // The example of a drill needs a quorum.
        deps.cluster_status = Arc::new(crate::fleet::drills::ThreeServers);
        deps.objects = deps.objects.with_author(server_author("eu-1", &deps.clock, &deps.rng));
    })
    .await;
    crate::nodes::put_provider(&fixture).await;
    crate::services::snapshots::put_tenant(&fixture, json!({})).await;
    let members = json!({ "members": [{ "kind": "User", "name": "bob", "clusterRole": PROJECT_ADMIN }] });
    fixture.put(&PROJECTS, "", "bobs", members).await;

    let mut collected = Vec::new();
    let mut contents = Vec::new();
    let mut paced = vec![format!("{API}/projects/default")];
    for &kind in &SERVED_KINDS.kinds {
        let names = kind.names();
        let is_deletable = kind.info().verbs.contains(&"delete");
        let key = create(&fixture, kind, is_deletable).await;
        check_isolation(&fixture, names, &key).await;
        if OWNED.contains(&names.plural) && kind.info().verbs.contains(&"patch") {
            let item = format!("{}/{}", path(names, &key.namespace), key.name);
            let held = json!({ "metadata": { "finalizers": [HOLD] } });
            let status = fixture.admin().merge(&item, &held).await.fails(422);
            assert!(
                status.to_string().contains("only the server adds finalizers"),
                "{status}"
            );
        }
        if names.namespaced && kind.info().verbs.contains(&"patch") && !UNPACED.contains(&names.plural) {
            paced.push(format!("{}/{}", path(names, &key.namespace), key.name));
        }
        if is_deletable && !NOT_COLLECTED.contains(&names.plural) {
            collected.push(key.clone());
        }
        if is_deletable && names.namespaced {
            fixture.put(&key.kind, "p-bobs", "content", json!({})).await;
            contents.push(ObjectKey::new(&key.kind, "p-bobs", "content"));
        }
    }

    check_paced(&fixture, &paced).await;

    // An example can depend on earlier ones.
    for key in collected.iter().rev() {
        orphan(&fixture, key).await;
        check_deleted(&fixture, key).await;
    }

    let admin = fixture.admin();
    let deleted = format!("{}/bobs", path(&DELETED_PROJECTS, ""));
    admin.delete(&format!("{API}/projects/bobs")).await.ok();
    admin.wait_for_code(&deleted, 200).await;
    for key in &contents {
        let is_kept = fixture.objects.get(key).await.unwrap().is_some();
        assert_eq!(is_kept, KEPT.contains(&key.kind.plural), "{key}");
    }
    admin.delete(&deleted).await.ok();
    for key in &contents {
        check_deleted(&fixture, key).await;
    }
}

#[tokio::test]
async fn stored_event_cannot_fail_a_commit_about_any_kind() {
    let fixture = Fixture::start().await;
    let clock = SystemClock::shared();
    let rng = SystemRng::shared();
    let recorder = Recorder::new(&fixture.objects, &clock, &rng);
    let notices = [Notice::normal("Reserved", "")];

    for kind in declared_as_served() {
        let about = ObjectMeta {
            name: kind.plural.to_owned(),
            namespace: kind.namespaced.then(|| "p-default".to_owned()),
            ..ObjectMeta::default()
        };
        let first = recorder.record(kind, &about, &notices).await.unwrap();
        let key = first[0].key().clone();
        fixture.objects.commit(first).await.unwrap();

        let events = fixture.objects.api_of::<Value>(&key.kind).within(&key.namespace);
        let tamper = async |text: &str| {
            let change = |event: &mut Value| {
                event["metadata"]["labels"] = json!({ "padding": text });
                event["metadata"]["finalizers"] = json!([HOLD]);
                Ok(())
            };
            events.update_with(&key.name, change).await.unwrap();
        };
        tamper("before the recorder reads it").await;
        let second = recorder.record(kind, &about, &notices).await.unwrap();
        tamper("before the commit").await;
        fixture.objects.commit(second).await.unwrap();

        let event = events.get(&key.name).await.unwrap().object;
        assert_eq!(event["count"], 2, "{event}");
        assert!(
            event["metadata"]["labels"].is_null() && event["metadata"]["finalizers"].is_null(),
            "{event}"
        );
    }
}

#[tokio::test]
async fn dependent_delays_only_what_its_project_owns() {
    let fixture = Fixture::start().await;
    let mut kinds = hanse_gateway::served_kinds();
    kinds.retain(|kind| kind.is_deletable && !NOT_COLLECTED.contains(&kind.stored_as.plural));

    let mut owners = Vec::new();
    for (index, served) in kinds.iter().enumerate() {
        let kind = served.stored_as;
        let name = format!("owner-{index}");
        let reference = json!({
            "apiVersion": api_version(&kind), "kind": kind.kind, "name": name, "uid": name, "blockOwnerDeletion": true,
        });
        let dependent = json!({ "metadata": { "uid": "d", "finalizers": [HOLD], "ownerReferences": [reference] } });
        let dependent_key = ObjectKey::new(&CONFIG_MAPS, "p-bobs", &name);

        let namespace = match kind.namespaced {
            true if OWNED.contains(&kind.plural) => "p-bobs",
            true => "p-default",
            false => "",
        };
        let owner = json!({ "metadata": {
            "uid": name, "finalizers": ["foregroundDeletion"], "deletionTimestamp": "2026-01-01T00:00:00Z",
        } });
        let owner_key = ObjectKey::new(&kind, namespace, &name);

        let ops = vec![
            Op::put(dependent_key, &dependent, None).unwrap(),
            Op::put(owner_key.clone(), &owner, None).unwrap(),
        ];
        fixture.objects.commit(ops).await.unwrap();
        owners.push(owner_key);
    }

    for key in &owners {
        let is_gone = async || fixture.objects.get(key).await.unwrap().is_none();
        eventually(&format!("the deletion of {key}"), is_gone).await.unwrap();
    }
}

fn path(names: &KindName, namespace: &str) -> String {
    let root = if names.group.is_empty() { "api" } else { "apis" };
    let base = format!("/kubernetes/management/{root}/{}", api_version(names));
    match namespace {
        "" => format!("{base}/{}", names.plural),
        _ => format!("{base}/namespaces/{namespace}/{}", names.plural),
    }
}

/// Creates the kind's example through the API. Without one, it stores an object if a later check needs it.
async fn create(fixture: &Fixture, kind: &dyn Kind, is_deletable: bool) -> ObjectKey {
    let names = kind.names();
    let example = (kind.info().example)();
    let default = if names.namespaced { "p-default" } else { "" };
    let namespace = example["metadata"]["namespace"].as_str().unwrap_or(default);
    if example.is_null() {
        if is_deletable || names.namespaced {
            fixture.put(kind.stored_as(), namespace, "stored", json!({})).await;
        }
        return ObjectKey::new(kind.stored_as(), namespace, "stored");
    }
    let created = fixture.admin().post(&path(names, namespace), &example).await.ok();
    let name = created["metadata"]["name"].as_str().unwrap();
    let key = ObjectKey::new(kind.stored_as(), namespace, name);
    check_audited(fixture, "admin", "create", &key).await;
    key
}

/// Checks that the administrator of another project cannot delete the object, nor see it if it is namespaced.
async fn check_isolation(fixture: &Fixture, names: &KindName, key: &ObjectKey) {
    let bob = fixture.bob();
    let collection = path(names, &key.namespace);
    let item = format!("{collection}/{}", key.name);
    let code = bob.delete(&item).await.code.as_u16();
    assert!(matches!(code, 403..=405), "{item}: {code}");
    if names.namespaced {
        bob.get(&path(names, "p-bobs")).await.ok();
        for path in [&collection, &item] {
            assert_eq!(bob.get(path).await.code, 403, "{path}");
        }
        let all = bob.get(&path(names, "")).await;
        let is_filtered = all.code == 200 && !all.text.contains(&key.namespace);
        assert!(all.code == 403 || is_filtered, "{key}: {}", all.text);
    }
}

/// Checks that an administrator of the project `default` cannot keep changing the objects at these paths.
async fn check_paced(fixture: &Fixture, items: &[String]) {
    let members = json!([{ "kind": "User", "name": "bob", "clusterRole": PROJECT_ADMIN }]);
    let promotion = json!({ "spec": { "members": members } });
    fixture
        .admin()
        .merge(&format!("{API}/projects/default"), &promotion)
        .await
        .ok();

    let bob = fixture.bob();
    let label = |n: u32| json!({ "metadata": { "labels": { "n": n.to_string() } } });
    for item in items {
        bob.wait_for_code(item, 200).await;
        let mut response = bob.merge(item, &label(0)).await;
        for n in 1..200 {
            if response.code != 200 {
                break;
            }
            response = bob.merge(item, &label(n)).await;
        }
        assert!(
            response.text.contains("changes per minute"),
            "{item}: {}",
            response.text
        );
        assert!(response.fails(429)["details"]["retryAfterSeconds"].is_number());
        fixture.admin().merge(item, &label(0)).await.ok();
    }
}

/// Gives the object an owner that no longer exists, and does the work of the controllers that would hold it back.
async fn orphan(fixture: &Fixture, key: &ObjectKey) {
    let owner = json!({ "apiVersion": "management.loft.sh/v1", "kind": "Team", "name": "gone", "uid": "gone" });
    let api = fixture.objects.api_of::<Value>(&key.kind).within(&key.namespace);
    let change = |object: &mut Value| {
        object["metadata"]["ownerReferences"] = json!([owner]);
        object["metadata"]["finalizers"] = json!([]);
        if key.kind == DRILLS {
            object["status"]["phase"] = json!(DrillPhase::Failed);
        }
        Ok(())
    };
    api.update_with(&key.name, change).await.unwrap();
}

async fn check_deleted(fixture: &Fixture, key: &ObjectKey) {
    let is_gone = async || fixture.objects.get(key).await.unwrap().is_none();
    eventually(&format!("the deletion of {key}"), is_gone).await.unwrap();
    check_audited(fixture, SERVER, "delete", key).await;
}

async fn check_audited(fixture: &Fixture, user: &str, verb: &str, key: &ObjectKey) {
    let matches = |Object { status: event, .. }: &Object<Value, AuditEvent>| {
        let object = event.object_ref.clone().unwrap_or_default();
        event.user.username == user
            && event.verb == verb
            && object.resource == key.kind.plural
            && object.name == key.name
    };
    let events = fixture.objects.api_of(&AUDIT_EVENTS).select(matches).await.unwrap();
    assert_eq!(events.is_empty(), UNAUDITED.contains(&key.kind.plural), "{verb} {key}");
}
