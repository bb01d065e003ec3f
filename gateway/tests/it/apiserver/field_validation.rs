//! Tests of field validation (unknown and duplicate fields), `deletecollection`, and dry runs.

use crate::fixture::{API, Client, Fixture, TestResponse};
use hanse_testkit::eventually;
use serde_json::{Value, json};

const JSON: (&str, &str) = ("content-type", "application/json");

async fn send(client: &Client, method: &str, path: &str, media: (&str, &str), body: &str) -> TestResponse {
    client
        .send(client.request(method, path, &[media], body.to_owned()))
        .await
}

fn warnings(response: &TestResponse) -> Vec<&str> {
    response
        .headers
        .get_all("warning")
        .iter()
        .map(|v| v.to_str().unwrap())
        .collect()
}

const BAD_FIELDS: &str =
    r#"{"metadata":{"name":"odd","nmae":"x"},"spec":{"displayName":"a","displayName":"b","descriptn":"x"}}"#;

#[tokio::test]
async fn unknown_fields_are_rejected_warned_about_or_ignored() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let create = |rule: &str| format!("{API}/projects?dryRun=All{rule}");
    let strict = send(&admin, "POST", &create("&fieldValidation=Strict"), JSON, BAD_FIELDS).await;
    assert_eq!(
        strict.fails(400)["message"],
        "Project in version \"v1\" cannot be handled as a Project: strict decoding error: duplicate field \
         \"spec.displayName\", unknown field \"metadata.nmae\", unknown field \"spec.descriptn\""
    );
    let want = [
        "299 - \"duplicate field \\\"spec.displayName\\\"\"",
        "299 - \"unknown field \\\"metadata.nmae\\\"\"",
        "299 - \"unknown field \\\"spec.descriptn\\\"\"",
    ];
    for rule in ["", "&fieldValidation=Warn"] {
        let warned = send(&admin, "POST", &create(rule), JSON, BAD_FIELDS).await;
        assert_eq!(warned.ok()["spec"]["displayName"], "b");
        assert_eq!(warnings(&warned), want);
    }
    let ignored = send(&admin, "POST", &create("&fieldValidation=Ignore"), JSON, BAD_FIELDS).await;
    assert_eq!(ignored.code, 201);
    assert!(warnings(&ignored).is_empty());
    send(&admin, "POST", &create("&fieldValidation=Maybe"), JSON, BAD_FIELDS)
        .await
        .fails(422);
    let put = format!("{API}/projects/default?fieldValidation=Strict");
    send(
        &admin,
        "PUT",
        &put,
        JSON,
        r#"{"metadata":{"name":"default"},"spec":{"x":1}}"#,
    )
    .await
    .fails(400);
}

/// An object may contain fields from a later version. A patch is validated only for the fields that it adds.
#[tokio::test]
async fn patch_is_validated_only_for_the_fields_it_adds() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let with_future_field = json!({ "metadata": { "name": "later" }, "spec": { "fromLater": true } });
    let created = admin.post(&format!("{API}/projects"), &with_future_field).await;
    assert_eq!(created.ok()["spec"]["fromLater"], true, "the field must be preserved");
    assert_eq!(warnings(&created).len(), 1);
    let path = format!("{API}/projects/later?fieldValidation=Strict");
    let fine = admin.merge(&path, &json!({ "spec": { "displayName": "x" } })).await;
    assert_eq!(fine.ok()["spec"]["fromLater"], true);
    let merge = ("content-type", "application/merge-patch+json");
    let status = send(
        &admin,
        "PATCH",
        &path,
        merge,
        r#"{"spec":{"y":1,"displayName":"a","displayName":"b"}}"#,
    )
    .await
    .fails(422);
    let message = status["message"].as_str().unwrap();
    assert!(
        message.ends_with("strict decoding error: duplicate field \"spec.displayName\", unknown field \"spec.y\""),
        "{message}"
    );
    let add = r#"[{"op":"add","path":"/spec/y","value":1}]"#;
    let path = format!("{API}/projects/later");
    let warned = send(
        &admin,
        "PATCH",
        &path,
        ("content-type", "application/json-patch+json"),
        add,
    )
    .await;
    assert_eq!(warnings(&warned), ["299 - \"unknown field \\\"spec.y\\\"\""]);
}

/// Setting a field that has no effect, such as an integration that does not exist, produces a warning.
#[tokio::test]
async fn ignored_fields_produce_a_warning() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let preset = json!({ "enabled": true });
    let limited = json!({ "metadata": { "name": "limited" }, "spec": { "requirePreset": preset, "requireTemplate": { "disabled": true } } });
    let strict = "?fieldValidation=Strict";
    let created = admin.post(&format!("{API}/projects{strict}"), &limited).await;
    assert_eq!(
        created.ok()["spec"]["requirePreset"],
        preset,
        "the field must be preserved"
    );
    assert_eq!(
        warnings(&created),
        ["299 - \"spec.requirePreset has no effect: there are no presets; use requireTemplate\""]
    );
    let path = format!("{API}/projects/limited{strict}");
    let renamed = admin.merge(&path, &json!({ "spec": { "displayName": "x" } })).await;
    assert!(
        warnings(&renamed).is_empty(),
        "the warning is not repeated: {:?}",
        warnings(&renamed)
    );
    let runners = json!({ "spec": { "allowedRunners": [{ "name": "ci" }] } });
    assert_eq!(warnings(&admin.merge(&path, &runners).await).len(), 1);

    let tenants = format!("{API}/namespaces/p-default/virtualclusterinstances{strict}&dryRun=All");
    let tenant = |spec: &Value| json!({ "metadata": { "name": "t" }, "spec": spec });
    let values = |text: &str| json!({ "template": { "helmRelease": { "values": text } } });
    for (spec, warned) in [
        (
            values("telemetry:\n  machineID: x\nsync: {toHost: {ingresses: {enabled: true}}}\n"),
            "spec.template.helmRelease.values[sync.toHost.ingresses] ",
        ),
        (
            json!({ "template": { "spaceTemplate": { "objects": "a" } } }),
            "spec.template.spaceTemplate.objects ",
        ),
        (json!({ "networkPeer": true }), "spec.networkPeer "),
        (json!({ "clusterRef": { "namespace": "mine" } }), ""),
        (
            json!({ "template": { "forwardToken": true, "pro": { "enabled": true } } }),
            "",
        ),
        (values("telemetry:\n  machineID: x\n"), ""),
    ] {
        let created = admin.post(&tenants, &tenant(&spec)).await;
        created.ok();
        let messages = warnings(&created);
        assert_eq!(messages.len(), usize::from(!warned.is_empty()), "{spec}: {messages:?}");
        assert!(
            messages.iter().all(|text| text.contains(warned)),
            "{spec}: {messages:?}"
        );
    }
}

#[tokio::test]
async fn misspelled_field_of_a_definition_fails_strict_validation() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for (collection, field, typo, value) in [
        (
            "namespaces/p-default/virtualclusterinstances",
            "helmRelease",
            "helmRelese",
            json!({ "values": "{}" }),
        ),
        (
            "virtualclustertemplates",
            "helmRelease",
            "helmRelese",
            json!({ "values": "a: {{ .Values.loft.name }}" }),
        ),
        ("spacetemplates", "objects", "object", json!("")),
    ] {
        let path = format!("{API}/{collection}?fieldValidation=Strict&dryRun=All");
        let with = |field: &str| json!({ "metadata": { "name": "t" }, "spec": { "template": { field: value } } });
        admin.post(&path, &with(field)).await.ok();
        let status = admin.post(&path, &with(typo)).await.json();
        let expected = format!("unknown field \"spec.template.{typo}\"");
        assert!(status["message"].as_str().unwrap().contains(&expected), "{status}");
    }
}

fn names(list: &Value) -> Vec<&str> {
    list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|i| i["metadata"]["name"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn delete_collection_honours_selector_and_dry_run() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for (name, color) in [("a", "red"), ("b", "red"), ("c", "blue")] {
        let body = json!({ "metadata": { "name": name, "labels": { "color": color } } });
        admin.post(&format!("{API}/projects"), &body).await.ok();
    }
    let projects = format!("{API}/projects");
    let red = format!("{projects}?labelSelector=color%3Dred");
    assert_eq!(
        names(&admin.delete(&format!("{red}&dryRun=All")).await.ok()),
        ["a", "b"]
    );
    let dry = send(&admin, "DELETE", &red, JSON, r#"{"dryRun":["All"]}"#).await.ok();
    assert_eq!(names(&dry), ["a", "b"]);
    send(&admin, "DELETE", &red, JSON, r#"{"dryRun":["Some"]}"#)
        .await
        .fails(422);
    assert_eq!(
        names(&admin.get(&red).await.ok()),
        ["a", "b"],
        "the objects must be unchanged"
    );
    let gone = admin.delete(&red).await.ok();
    assert_eq!((&gone["kind"], names(&gone)), (&json!("ProjectList"), vec!["a", "b"]));
    assert_eq!(names(&admin.get(&projects).await.ok()), ["c", "default"]);
    fixture.bob().delete(&red).await.fails(403);
    // As with a single deletion, the contents of each project are deleted too.
    admin.delete(&projects).await.ok();
    eventually("all to be gone", async || {
        names(&admin.get(&projects).await.ok()).is_empty()
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn dry_run_never_writes() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let one = format!("{API}/projects/default?dryRun=All");
    let revision = fixture.objects.store().revision();
    let patched = admin
        .merge(&one, &json!({ "spec": { "displayName": "dry" } }))
        .await
        .ok();
    assert_eq!(patched["spec"]["displayName"], "dry");
    admin.put(&one, &patched).await.ok();
    let named = json!({ "metadata": { "name": "dry" } });
    admin.post(&format!("{API}/projects?dryRun=All"), &named).await.ok();
    let status = format!("{API}/projects/default/status?dryRun=All");
    admin
        .merge(&status, &json!({ "status": { "conditions": [] } }))
        .await
        .ok();
    assert_eq!(fixture.objects.store().revision(), revision);
    admin.get(&format!("{API}/projects/dry")).await.fails(404);
    let vci = format!("{API}/namespaces/p-default/virtualclusterinstances/demo");
    admin.delete(&format!("{vci}?dryRun=All")).await.ok();
    admin.get(&vci).await.ok();
}

#[tokio::test]
async fn self_subject_rules_review_lists_the_callers_rules() {
    let fixture = Fixture::start().await;
    let review = "/kubernetes/management/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let request = json!({ "spec": { "namespace": "p-default" } });
    let all = fixture.admin().post(review, &request).await.ok();
    assert_eq!(all["status"]["resourceRules"][0]["verbs"], json!(["*"]));
    let some = fixture.bob().post(review, &request).await.ok();
    // Access lists on individual objects may grant more.
    assert_eq!(some["status"]["incomplete"], true);
    assert_eq!(all["status"]["incomplete"], false);
    assert!(
        !some["status"]["resourceRules"]
            .to_string()
            .contains("[\"*\"],\"verbs\":[\"*\"]")
    );
}
