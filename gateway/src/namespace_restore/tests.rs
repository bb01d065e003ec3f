//! Tests of the decisions. Field numbers are those of the `generated.proto` files of Kubernetes.

use super::manifest::{is_same, manifests, volume_name, without_volume};
use super::object::{Format, Metadata, Object, Owner, is_true, text};
use super::plan::{Binding, Circumstances, Plan, Step, Volume, binding, step};
use bytes::Bytes;
use hanse_api::services::namespace_restore::Outcome;
use hanse_api::tenants::config::objects::APPLIED_LABEL;
use hanse_api::tenants::protobuf::{METADATA, SPEC, STATUS, encode, encode_bool};
use hanse_api::tenants::secret_sync::LABEL_PROJECT_SECRET;
use hanse_state::pb::KeyValue;
use serde_json::{Value, json};

/// Returns a built-in object in the namespace `prod`, whose UID is `KIND/NAME`.
fn built_in(api_version: &str, kind: &str, name: &str, fields: &[(u32, &[u8])]) -> Object {
    Object {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        metadata: Metadata {
            name: name.to_owned(),
            namespace: "prod".to_owned(),
            uid: format!("{kind}/{name}"),
            ..Metadata::default()
        },
        format: Format::Protobuf,
        body: encode(fields).into(),
    }
}

fn core_object(kind: &str, name: &str) -> Object {
    built_in("v1", kind, name, &[])
}

fn custom(api_version: &str, kind: &str, mut document: Value) -> Object {
    document["apiVersion"] = json!(api_version);
    document["kind"] = json!(kind);
    document["metadata"] = json!({ "name": "a", "namespace": "prod", "uid": format!("{kind}/a") });
    Object::decode(&Bytes::from(document.to_string())).unwrap()
}

fn labelled(mut object: Object, label: &str) -> Object {
    object.metadata.labels.insert(label.to_owned(), "a".to_owned());
    object
}

fn owned(mut object: Object, uid: &str, controller: bool) -> Object {
    object.metadata.owner_references.push(Owner {
        uid: uid.to_owned(),
        controller,
        ..Owner::default()
    });
    object
}

fn recreated(mut object: Object) -> Object {
    object.metadata.uid = "new".to_owned();
    object
}

fn deleting(mut object: Object) -> Object {
    object.metadata.is_deleting = true;
    object
}

fn job(condition: &str, status: &str) -> Object {
    let condition = encode(&[(1, condition.as_bytes()), (2, status.as_bytes())]);
    let status = encode(&[(1, &condition)]);
    built_in("batch/v1", "Job", "a", &[(STATUS, &status)])
}

fn pod(phase: &str) -> Object {
    let spec = encode(&[(3, b"Never"), (10, b"node-1")]);
    let status = encode(&[(1, phase.as_bytes())]);
    built_in("v1", "Pod", "a", &[(SPEC, &spec), (STATUS, &status)])
}

/// Returns a Service with a selector. `node_port` is less than 128, so that it is one byte.
fn service(cluster_ip: &str, node_port: u8, port_name: &str) -> Object {
    let port = [encode(&[(1, port_name.as_bytes())]), vec![5 << 3, node_port]].concat();
    let selector = encode(&[(1, b"app"), (2, b"web")]);
    let ip = cluster_ip.as_bytes();
    let spec = encode(&[(1, &port), (2, &selector), (3, ip), (18, ip)]);
    built_in("v1", "Service", "web", &[(SPEC, &spec)])
}

fn stored(value: Bytes) -> KeyValue {
    KeyValue {
        key: "/registry/things/prod/a".into(),
        value,
        ..KeyValue::default()
    }
}

fn namespace_key() -> KeyValue {
    let mut namespace = core_object("Namespace", "prod");
    namespace.metadata.namespace.clear();
    stored(namespace.encode().unwrap())
}

fn plan_of(objects: &[Object]) -> Plan {
    let mut keys = vec![namespace_key()];
    keys.extend(objects.iter().map(|object| stored(object.encode().unwrap())));
    Plan::new("prod", keys).unwrap()
}

#[test]
fn metadata_survives_both_encodings() {
    for object in [
        core_object("ConfigMap", "a"),
        custom("a.example/v1", "Widget", json!({})),
    ] {
        let mut object = owned(labelled(object, "app"), "owner", true);
        object.metadata.resource_version = "7".to_owned();
        object.metadata.finalizers.push("a.example/cleanup".to_owned());
        object.metadata.annotations.insert("note".to_owned(), String::new());

        let decoded = Object::decode(&object.encode().unwrap()).unwrap();
        assert!(decoded.metadata == object.metadata, "{}", object.kind);
        assert_eq!(decoded.group_kind(), object.group_kind());
    }
}

#[test]
fn what_controllers_recreate_and_finished_work_is_left_out() {
    let workflow = |phase: &str| custom("argoproj.io/v1", "Workflow", json!({ "status": { "phase": phase } }));
    let widget = custom("a.example/v1", "Widget", json!({ "status": { "phase": "Failed" } }));
    for (object, reason) in [
        (core_object("ConfigMap", "a"), ""),
        (owned(core_object("ConfigMap", "a"), "other", false), ""),
        (owned(pod("Running"), "other", true), "controller"),
        (pod("Running"), ""),
        (pod("Succeeded"), "finished"),
        (job("Complete", "True"), "finished"),
        (job("FailureTarget", "True"), "finished"),
        (job("Complete", "False"), ""),
        (job("Suspended", "True"), ""),
        (workflow("Succeeded"), "finished"),
        (workflow("Running"), ""),
        (widget, ""),
        (core_object("Endpoints", "web"), "controller"),
        (core_object("Endpoints", "external"), ""),
        (built_in("coordination.k8s.io/v1", "Lease", "a", &[]), "holder"),
        (labelled(core_object("ConfigMap", "a"), APPLIED_LABEL), "Hanse"),
        (labelled(core_object("Secret", "a"), "hanse.dev/app-digest"), "Hanse"),
        (labelled(core_object("ConfigMap", "a"), "hanse.dev/other"), ""),
    ] {
        let uid = object.metadata.uid.clone();
        let plan = plan_of(&[object, service("10.0.0.1", 0, "http")]);
        let mut items = plan.waves.iter().flatten();
        let item = items.find(|item| item.object.metadata.uid == uid).unwrap();

        let found = item.left_out.unwrap_or_default();
        assert!(found.contains(reason), "{uid}: {found:?}");
        assert_eq!(found.is_empty(), reason.is_empty(), "{uid}: {found:?}");
    }
}

#[test]
fn object_that_was_being_deleted_is_left_out() {
    let metadata = json!({ "name": "a", "namespace": "prod", "deletionTimestamp": "2027-01-01T00:00:00Z" });
    let widget = json!({ "apiVersion": "a.example/v1", "kind": "Widget", "metadata": metadata });
    let plan = Plan::new("prod", vec![namespace_key(), stored(widget.to_string().into())]).unwrap();
    assert_eq!(plan.waves[0][0].left_out, Some("it was being deleted"));
}

#[test]
fn objects_follow_what_they_need() {
    let plan = plan_of(&[
        owned(core_object("ConfigMap", "second"), "Secret/first", false),
        owned(core_object("Secret", "first"), "Deployment/web", false),
        core_object("ResourceQuota", "a"),
        built_in("apps/v1", "Deployment", "web", &[]),
        core_object("Service", "web"),
        owned(core_object("ConfigMap", "plain"), "cluster-scoped", false),
        core_object("ServiceAccount", "web"),
    ]);

    let order = Vec::from_iter(plan.waves.iter().map(|wave| wave[0].object.metadata.uid.as_str()));
    let expected = [
        "ServiceAccount/web",
        "ConfigMap/plain",
        "Service/web",
        "Deployment/web",
        "ResourceQuota/a",
        "Secret/first",
        "ConfigMap/second",
    ];
    assert_eq!(order, expected);
}

#[test]
fn claim_of_a_stateful_set_is_restored_before_it() {
    let claim_of = |kind: &str| {
        let spec = encode(&[(3, b"pv-1")]);
        let claim = built_in("v1", "PersistentVolumeClaim", "data", &[(SPEC, &spec)]);
        let mut claim = owned(claim, &format!("{kind}/db"), true);
        claim.metadata.owner_references[0].kind = kind.to_owned();
        claim
    };

    let plan = plan_of(&[built_in("apps/v1", "StatefulSet", "db", &[]), claim_of("StatefulSet")]);
    let first = &plan.waves[0][0];
    assert_eq!(first.object.kind, "PersistentVolumeClaim");
    assert!(first.left_out.is_none() && first.object.metadata.owner_references.is_empty());

    // A pod does not start with an ephemeral volume whose claim it does not own.
    let plan = plan_of(&[claim_of("Pod")]);
    assert!(plan.waves[0][0].left_out.unwrap().contains("not with its old volume"));
}

#[test]
fn cycle_of_owners_loses_no_object() {
    let plan = plan_of(&[
        owned(core_object("ConfigMap", "a"), "ConfigMap/b", false),
        owned(core_object("ConfigMap", "b"), "ConfigMap/a", false),
    ]);
    assert_eq!(plan.waves.iter().flatten().count(), 2);
}

#[test]
fn plan_has_only_readable_objects_of_its_namespace() {
    let mut foreign = core_object("Secret", "a");
    foreign.metadata.namespace = "test".to_owned();
    for (value, is_unreadable) in [
        (foreign.encode().unwrap(), false),
        (Bytes::from("k8s:enc:kms:v2:own:x"), true),
        (custom("v1", "Secret", json!({})).encode().unwrap(), true),
    ] {
        let plan = Plan::new("prod", vec![namespace_key(), stored(value)]).unwrap();
        assert!(plan.waves.is_empty());
        assert_eq!(plan.has_unreadable, is_unreadable);
    }
    assert!(Plan::new("test", vec![namespace_key()]).is_none());
}

#[test]
fn existing_object_is_replaced_only_on_request() {
    let config = |data: &str| built_in("v1", "ConfigMap", "a", &[(3, data.as_bytes())]);
    let synced = |data: &str| {
        let secret = built_in("v1", "Secret", "a", &[(2, data.as_bytes())]);
        labelled(secret, LABEL_PROJECT_SECRET)
    };
    let claim = || core_object("PersistentVolumeClaim", "a");

    let unchanged = [Step::Keep(Outcome::Unchanged); 2];
    let differs = [Step::Keep(Outcome::Differs), Step::Replace(Outcome::Overwrite)];
    for (index, (past, current, expected)) in [
        (config("a"), None, [Step::Create; 2]),
        (config("a"), Some(config("a")), unchanged),
        (config("a"), Some(config("b")), differs),
        (config("a"), Some(labelled(config("a"), "app")), differs),
        (config("a"), Some(deleting(config("a"))), [Step::AwaitDeletion; 2]),
        (synced(""), Some(synced("filled")), unchanged),
        (core_object("Secret", "a"), Some(synced("filled")), unchanged),
        (claim(), Some(labelled(claim(), "app")), unchanged),
        (job("Suspended", "True"), Some(job("Complete", "True")), unchanged),
    ]
    .into_iter()
    .enumerate()
    {
        let steps = [false, true].map(|overwrite| {
            let circumstances = Circumstances {
                overwrite,
                ..Circumstances::default()
            };
            step(&past, current.as_ref(), circumstances)
        });
        assert_eq!(steps, expected, "case {index}");
    }
}

#[test]
fn blank_default_account_of_a_new_namespace_counts_as_missing() {
    let account =
        |name: &str, pull_secret: &str| built_in("v1", "ServiceAccount", name, &[(3, pull_secret.as_bytes())]);
    let differs = Step::Keep(Outcome::Differs);
    for (current, is_new_namespace, expected) in [
        (
            core_object("ServiceAccount", "default"),
            true,
            Step::Replace(Outcome::Create),
        ),
        (core_object("ServiceAccount", "default"), false, differs),
        (account("default", "new"), true, differs),
        (core_object("ServiceAccount", "web"), true, differs),
    ] {
        let circumstances = Circumstances {
            is_new_namespace,
            ..Circumstances::default()
        };
        let past = account(&current.metadata.name, "old");
        assert_eq!(step(&past, Some(&current), circumstances), expected);
    }
}

#[test]
fn what_the_cluster_assigns_is_no_difference() {
    let mut revised = built_in("apps/v1", "Deployment", "web", &[(STATUS, b"new")]);
    let annotations = &mut revised.metadata.annotations;
    annotations.insert("deployment.kubernetes.io/revision".to_owned(), "2".to_owned());
    let widget = |size: u32, status: &str| custom("a.example/v1", "Widget", json!({ "size": size, "status": status }));

    for (index, (past, current, expected)) in [
        (built_in("apps/v1", "Deployment", "web", &[]), revised, true),
        (
            service("10.0.0.1", 1, "http"),
            recreated(service("10.0.0.2", 2, "http")),
            true,
        ),
        (service("10.0.0.1", 1, "http"), service("10.0.0.1", 2, "http"), false),
        (service("10.0.0.1", 1, "http"), service("10.0.0.1", 1, "grpc"), false),
        (
            service("None", 0, "http"),
            recreated(service("10.0.0.1", 0, "http")),
            false,
        ),
        (widget(1, "old"), widget(1, "new"), true),
        (widget(1, "old"), widget(2, "old"), false),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(is_same(&past, &current, true), expected, "case {index}");
    }
}

#[test]
fn service_gives_up_its_addresses_one_by_one() {
    let addresses = |cluster_ip: &str| {
        let mut found = Vec::new();
        for manifest in manifests(&service(cluster_ip, 9, "http")).unwrap() {
            let spec = manifest.object.message().unwrap().child(SPEC).unwrap();
            assert_eq!(text(&spec, 3), text(&spec, 18));
            found.push((spec.get(3).is_some(), spec.child(1).unwrap().get(5).is_some()));
        }
        found
    };

    let expected = [(true, true), (false, true), (true, false), (false, false)];
    assert_eq!(addresses("10.0.0.1"), expected);
    assert!(addresses("None").iter().all(|(has_ip, _)| *has_ip));
}

#[test]
fn unfinished_job_is_suspended_and_loses_a_generated_selector() {
    let labelled_pod = labelled(
        labelled(core_object("Pod", ""), "app"),
        "batch.kubernetes.io/controller-uid",
    );
    let template = encode(&[(METADATA, &labelled_pod.metadata.encode())]);
    for is_manual in [false, true] {
        let selection = encode(&[(4, b"selector"), (6, &template)]);
        let spec = [selection, encode_bool(5, is_manual), encode_bool(10, false)].concat();
        let restored = manifests(&built_in("batch/v1", "Job", "a", &[(SPEC, &spec)])).unwrap();

        let spec = restored[0].object.message().unwrap().child(SPEC).unwrap();
        assert!(is_true(&spec, 10));
        assert_eq!(spec.get(4).is_some(), is_manual);

        let metadata = spec.child(6).unwrap().child(METADATA).unwrap();
        let labels = Metadata::decode(&metadata).unwrap().labels;
        assert!(labels.contains_key("app"));
        assert_eq!(labels.contains_key("batch.kubernetes.io/controller-uid"), is_manual);
    }
}

#[test]
fn pod_and_claim_lose_their_identity_and_their_bindings() {
    let restored = manifests(&pod("Running")).unwrap();
    let spec = restored[0].object.message().unwrap().child(SPEC).unwrap();
    assert_eq!([text(&spec, 3), text(&spec, 10)], ["Never", ""]);
    assert!(restored[0].note.contains("runs again"));

    let spec = encode(&[(3, b"pv-1")]);
    let mut claim = built_in("v1", "PersistentVolumeClaim", "data", &[(SPEC, &spec)]);
    claim
        .metadata
        .finalizers
        .push("kubernetes.io/pvc-protection".to_owned());
    for name in ["pv.kubernetes.io/bind-completed", "own"] {
        claim.metadata.annotations.insert(name.to_owned(), "yes".to_owned());
    }

    let claim = manifests(&claim).unwrap().remove(0).object;
    assert!(claim.metadata.uid.is_empty() && claim.metadata.finalizers.is_empty());
    assert_eq!(Vec::from_iter(claim.metadata.annotations.keys()), ["own"]);
    assert_eq!(volume_name(&claim).as_deref(), Some("pv-1"));
    assert_eq!(volume_name(&without_volume(&claim).unwrap()), None);
}

#[test]
fn claim_gets_its_old_volume_only_if_that_waits_for_it() {
    let claim = core_object("PersistentVolumeClaim", "data").metadata;
    let holder = |namespace: &str, uid: Option<&str>| json!({ "namespace": namespace, "name": "data", "uid": uid });
    for (claim_ref, policy, deleted_at, expected) in [
        (holder("prod", Some("old")), "Retain", None, Binding::Released),
        (holder("prod", Some("old")), "Retain", Some("now"), Binding::New),
        (holder("prod", Some("old")), "Delete", None, Binding::New),
        (holder("test", Some("other")), "Retain", None, Binding::New),
        (holder("test", None), "Retain", None, Binding::New),
        (holder("prod", None), "Retain", None, Binding::Old),
        (Value::Null, "Delete", None, Binding::Old),
    ] {
        let volume = json!({
            "metadata": { "deletionTimestamp": deleted_at },
            "spec": { "claimRef": claim_ref, "persistentVolumeReclaimPolicy": policy },
        });
        let volume: Volume = serde_json::from_value(volume).unwrap();
        assert_eq!(binding(&claim, &volume), expected, "{volume:?}");
    }
}
