//! Tests of the applier against a real API server.

use super::*;
use crate::rbac::binding;
use hanse_agent_testing::ApiServer;
use hanse_k8s::{ApiClient, optional};
use hanse_testkit::eventually;
use serde_json::{Value, json};

const OWNED: Ownership = Ownership::Label {
    key: "owner",
    value: "test",
};

fn manifest(kind: &str, name: &str) -> Value {
    let metadata = json!({ "name": name, "namespace": "default", "labels": { "owner": "test" } });
    json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata, "data": { "a": "MQ==" } })
}

/// Returns the object of `entry`, or null.
async fn read(api: &ApiClient, entry: &Entry) -> Value {
    optional(api.get(&entry.path).await).unwrap().unwrap_or_default()
}

#[tokio::test]
async fn damaged_objects_reach_their_goals() {
    let server = ApiServer::start().await;
    binding_is_restored_despite_finalizers(&server.api).await;
    immutable_object_is_replaced_unless_it_holds_data(&server.api).await;
    only_owned_objects_are_removed(&server.api).await;
}

async fn binding_is_restored_despite_finalizers(api: &ApiClient) {
    let entry = Entry::new(binding("test:viewers", "view"), Goal::Exact(Ownership::Name));
    let is_restored = async || {
        // The watch cache may lag, which causes a conflict or hides the damage.
        let outcome = entry.enforce(api).await;
        let found = read(api, &entry).await;
        outcome.is_ok()
            && found["roleRef"] == entry.body["roleRef"]
            && found["subjects"] == entry.body["subjects"]
            && found["metadata"]["finalizers"].is_null()
    };
    let hold = json!({ "metadata": { "finalizers": ["example.com/hold", "orphan"] } });

    api.apply(&entry.path, &binding("test:viewers", "edit")).await.unwrap();
    api.merge(&entry.path, &hold).await.unwrap();
    eventually("the role", &is_restored).await.unwrap();

    api.merge(&entry.path, &json!({ "subjects": null })).await.unwrap();
    eventually("the subjects", &is_restored).await.unwrap();

    api.merge(&entry.path, &hold).await.unwrap();
    api.delete_with(&entry.path, &json!({})).await.unwrap();
    eventually("the binding", &is_restored).await.unwrap();
}

async fn immutable_object_is_replaced_unless_it_holds_data(api: &ApiClient) {
    let entry = Entry::new(manifest("Secret", "frozen"), Goal::Applied(Content::Reproducible));
    let mut applier = Applier::new(api);
    applier.keep(&entry).await.unwrap();
    let applied = api.get_metadata(&entry.path).await.unwrap();
    assert!(!applier.observe(&entry.path, Some(&applied.resource_version)));

    let frozen = json!({ "immutable": true, "data": { "a": "Mg==" } });
    api.merge(&entry.path, &frozen).await.unwrap();
    applier.keep(&entry).await.unwrap();
    assert_eq!(read(api, &entry).await["data"], frozen["data"], "it is still settled");

    assert!(applier.observe(&entry.path, Some("later")));
    applier.keep(&entry).await.unwrap();
    assert_eq!(read(api, &entry).await["data"], entry.body["data"]);

    let extended = json!({ "immutable": true, "data": { "a": "Mg==", "own": "Mg==" } });
    api.merge(&entry.path, &extended).await.unwrap();
    applier.resync();
    let error = applier.keep(&entry).await.unwrap_err().to_string();
    assert!(error.ends_with("change its manifest: rejected (status 422)"), "{error}");
    assert_eq!(read(api, &entry).await["data"], extended["data"]);
}

async fn only_owned_objects_are_removed(api: &ApiClient) {
    let entry = |name: &str, goal| Entry::new(manifest("ConfigMap", name), goal);
    let entries = ["Invalid", "kept", "surplus", "foreign"].map(|name| entry(name, Goal::Exists));
    let [_, kept, surplus, foreign] = &entries;
    let error = Applier::new(api).keep_all(&entries).await.unwrap_err();
    assert_eq!(error.object, "ConfigMap Invalid");

    let unlabelled = json!({ "metadata": { "labels": null } });
    api.merge(&foreign.path, &unlabelled).await.unwrap();
    let scope = Scope {
        api_version: "v1",
        kind: "ConfigMap",
        namespace: Some("default"),
        selector: "owner",
    };
    let desired = [entry("kept", Goal::Exists), entry("foreign", Goal::Absent(OWNED))];
    Applier::new(api).keep_only(&scope, &desired).await.unwrap();
    assert!(read(api, kept).await.is_object());
    assert!(read(api, surplus).await.is_null());
    assert!(read(api, foreign).await.is_object());

    let adopted = [entry("foreign", Goal::Labelled), entry("foreign", Goal::Absent(OWNED))];
    Applier::new(api).keep_all(&adopted).await.unwrap();
    assert!(read(api, foreign).await.is_null());
}
