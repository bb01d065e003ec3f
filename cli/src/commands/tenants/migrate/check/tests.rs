//! Tests of what the check reports.

use super::super::documents::Manifests;
use super::*;
use Impact::{Harmless, Lost, Rejected};
use hanse_api::tenants::kubernetes_version::Version;
use serde_json::json;
use std::path::Path;

fn check_in(installation: &Installation, documents: &[Value]) -> Vec<Checked> {
    let mut found = Manifests::default();
    for document in documents {
        found.add(Path::new("all.yaml"), &document.to_string());
    }
    check(&found.documents, installation)
}

fn check_all(documents: &[Value]) -> Vec<Checked> {
    check_in(&Installation::new(None, Vec::new()), documents)
}

fn object(kind: &str, spec: &Value) -> Value {
    let metadata = json!({ "name": "web", "namespace": "p-web", "creationTimestamp": null });
    json!({ "apiVersion": "management.loft.sh/v1", "kind": kind, "metadata": metadata, "spec": spec })
}

fn with(mut object: Value, patch: &Value) -> Value {
    hanse_api::json::merge(&mut object, patch);
    object
}

fn with_values(kind: &str, values: &str) -> Value {
    object(kind, &json!({ "template": { "helmRelease": { "values": values } } }))
}

fn instance_of_template() -> Value {
    object("VirtualClusterInstance", &json!({ "templateRef": { "name": "web" } }))
}

fn first(checked: &Checked) -> Option<(Impact, &str)> {
    let finding = checked.report.findings.first()?;
    Some((finding.impact, finding.field.as_str()))
}

#[test]
fn each_object_gets_its_most_serious_finding() {
    let storage = json!({ "apiVersion": "storage.loft.sh/v1" });
    let user = object("User", &json!({}));
    let client = json!({ "clientSecret": "x".repeat(40), "redirectURIs": ["https://example.com/login"] });
    let key = |spec: Value| with(object("AccessKey", &spec), &storage);
    for (document, expected) in [
        (with(user.clone(), &storage), None),
        (
            with(user, &json!({ "metadata": { "labels": { "a": "-" } } })),
            Some((Rejected, "metadata.labels")),
        ),
        (
            object("Project", &json!({ "allowedRunners": [{ "name": "a" }] })),
            Some((Harmless, "spec.allowedRunners")),
        ),
        (
            object("Team", &json!({ "user": ["ann"] })),
            Some((Rejected, "spec.user")),
        ),
        (object("OSImage", &json!({})), Some((Rejected, "kind"))),
        (object("OIDCClient", &client), None),
        (key(json!({ "user": "ann" })), None),
        (key(json!({ "key": "secret" })), Some((Rejected, "spec.key"))),
        (
            with(object("ProjectSecret", &json!({})), &storage),
            Some((Rejected, "apiVersion")),
        ),
        (
            with(
                object("ProjectSecret", &json!({})),
                &json!({ "metadata": { "namespace": "loft-p-web" } }),
            ),
            Some((Rejected, "metadata.namespace")),
        ),
        (
            object("VirtualClusterInstance", &json!({ "parameters": "a: b" })),
            Some((Rejected, "spec.parameters")),
        ),
        (
            json!({ "controlPlane": { "statefulset": { "replicas": 3 } } }),
            Some((Rejected, "controlPlane.statefulset")),
        ),
    ] {
        let checked = check_all(std::slice::from_ref(&document));
        assert_eq!(first(&checked[0]), expected, "{document}");
    }
}

#[test]
fn definition_gets_the_runtime_that_placement_would_choose() {
    for kind in ["VirtualClusterInstance", "VirtualClusterTemplate"] {
        for (values, runtime) in [
            ("sync: {toHost: {ingresses: {enabled: true}}}", Runtime::Helm),
            ("privateNodes: {enabled: true}", Runtime::Pod),
        ] {
            let checked = check_all(&[with_values(kind, values)]);
            assert_eq!(first(&checked[0]), None, "{kind}: {values}");
            assert_eq!(checked[0].report.runtimes, [runtime], "{kind}: {values}");
        }
    }
}

#[test]
fn tenant_cluster_that_would_stay_pending_does_not_work() {
    let machines = Installation::new(Some(Runtime::Process), Vec::new());
    let checked = check_in(
        &machines,
        &[json!({ "sleep": { "auto": { "afterInactivity": "1h" } } })],
    );
    assert_eq!(first(&checked[0]), Some((Rejected, "placement")));
}

#[test]
fn instance_loses_what_its_template_loses() {
    let template = with_values("VirtualClusterTemplate", "networking: {resolveDNS: [{hostname: a}]}");
    let checked = check_all(&[instance_of_template(), template.clone()]);
    let field = "spec.templateRef[web].helmRelease.values[networking.resolveDNS]";
    assert_eq!(first(&checked[0]), Some((Lost, field)));

    let unknown = with(instance_of_template(), &json!({ "spec": { "parameters": "idle: 2h" } }));
    assert_eq!(
        first(&check_all(&[unknown, template])[0]),
        Some((Rejected, "spec.parameters[idle]"))
    );

    let alone = check_all(&[instance_of_template()]);
    assert_eq!(alone[0].report.steps, ["check it again together with its template web"]);
}

#[test]
fn values_that_affect_the_host_need_a_template_and_a_cluster_role() {
    let checked = check_all(&[json!({ "sync": { "fromHost": { "nodes": { "enabled": true } } } })]);
    assert_eq!(checked[0].impact, None);
    let [template, role] = &checked[0].report.steps[..] else {
        panic!("{checked:?}")
    };
    assert!(template.contains("VirtualClusterTemplate") && role.contains("hanse:vcluster-installers"));
}

#[test]
fn access_point_needs_another_way_to_connect() {
    for kind in ["VirtualClusterInstance", "VirtualClusterTemplate"] {
        for is_enabled in [true, false] {
            let definition = json!({ "accessPoint": { "ingress": { "enabled": is_enabled } } });
            let checked = check_all(&[object(kind, &json!({ "template": definition }))]);

            let steps = checked[0].report.steps.concat();
            assert_eq!(steps.contains("vcluster platform connect"), is_enabled, "{checked:?}");
        }
    }
}

#[test]
fn ingresses_need_a_way_through_the_network_policy() {
    let admitted = json!({ "workload": { "ingress": [{ "from": [{ "namespaceSelector": {} }] }] } });
    for (policy, needs_step) in [
        (json!({}), true),
        (json!({ "enabled": false }), false),
        (admitted, false),
    ] {
        let sync = json!({ "toHost": { "ingresses": { "enabled": true } } });
        let checked = check_all(&[json!({ "sync": sync, "policies": { "networkPolicy": policy } })]);

        let steps = checked[0].report.steps.concat();
        assert_eq!(
            steps.contains("admit its ingress controller"),
            needs_step,
            "{checked:?}"
        );
    }
}

#[test]
fn version_that_is_not_offered_gets_the_command_that_adds_it() {
    let values = |version: &str, has_private_nodes: bool| {
        let control_plane = json!({ "distro": { "k8s": { "version": version } } });
        json!({ "controlPlane": control_plane, "privateNodes": { "enabled": has_private_nodes } })
    };
    let offered = Vec::from_iter(Version::parse("1.36.0"));
    let documents = [
        values("v1.36.4", false),
        values("v1.33", false),
        values("v1.34.2", false),
        values("v1.32.1", true),
    ];

    let checked = check_in(&Installation::new(None, offered), &documents);
    let steps = Vec::from_iter(checked.iter().map(|own| own.report.steps.concat()));
    assert_eq!(steps[0], "");
    assert!(
        steps[1].ends_with("'vcluster.kubernetesVersions={1.36.0,1.33.0,1.34.2}'"),
        "{steps:?}"
    );
    assert!(
        steps[3].contains(r#"{"name":"1.32.1"}"#) && steps[3].contains("kubectl"),
        "{steps:?}"
    );
}

#[test]
fn project_without_node_types_is_reported_if_there_is_a_provider() {
    for (spec, other_kind, expected) in [
        (json!({}), "NodeProvider", Some(Lost)),
        (json!({}), "User", None),
        (json!({ "allowedNodeTypes": [] }), "NodeProvider", None),
        (json!({ "allowedNodeTypes": [{ "name": "*" }] }), "NodeProvider", None),
    ] {
        let checked = check_all(&[object("Project", &spec), object(other_kind, &json!({}))]);
        assert_eq!(checked[0].impact, expected, "{spec}");
    }
}

#[test]
fn instance_that_names_its_namespace_may_have_to_adopt_it() {
    for (kind, namespace, needs_step) in [
        ("SpaceInstance", "team-a", true),
        ("SpaceInstance", "", false),
        ("VirtualClusterInstance", "team-a", true),
        ("VirtualClusterInstance", "", false),
    ] {
        let spec = json!({ "clusterRef": { "cluster": "eu", "namespace": namespace } });
        let checked = check_all(&[object(kind, &spec)]);

        let steps = checked[0].report.steps.concat();
        assert_eq!(steps.contains("adopt it"), needs_step, "{checked:?}");
    }
}

#[test]
fn instance_gets_the_namespace_that_it_names() {
    for kind in ["VirtualClusterInstance", "SpaceInstance"] {
        for (namespace, expected) in [
            ("team-a", None),
            ("kube-system", Some((Rejected, "spec.clusterRef.namespace"))),
        ] {
            let spec = json!({ "clusterRef": { "namespace": namespace } });
            let checked = check_all(&[object(kind, &spec)]);

            assert_eq!(first(&checked[0]), expected, "{kind}: {namespace}");
        }
    }
}

#[test]
fn name_may_be_generated() {
    for (prefix, expected) in [
        ("web-", None),
        ("Web-", Some((Rejected, "metadata.name"))),
        ("", Some((Rejected, "metadata.name"))),
    ] {
        let mut instance = object("VirtualClusterInstance", &json!({}));
        instance["metadata"] = json!({ "generateName": prefix, "namespace": "p-web" });
        let checked = check_all(&[instance]);

        assert_eq!(first(&checked[0]), expected, "{prefix}");
    }
}

#[test]
fn inline_chart_that_no_template_could_install_is_reported() {
    for (version, is_too_old) in [("0.30.2", true), ("0.32.1", false)] {
        let values = "logging: {encoding: json}";
        let definition = json!({ "helmRelease": { "chart": { "version": version }, "values": values } });
        let checked = check_all(&[object("VirtualClusterInstance", &json!({ "template": definition }))]);

        let mut rejections = checked[0].report.rejections();
        let is_reported = rejections.any(|finding| finding.message.contains("cannot be installed"));
        assert_eq!(is_reported, is_too_old, "{checked:?}");
    }
}

#[test]
fn instance_that_would_start_without_nodes_loses_them() {
    let old_chart = json!({ "helmRelease": { "chart": { "version": "0.32.1" } } });
    for (spec, expected) in [
        (json!({}), None),
        (json!({ "simulatedNodes": 2 }), None),
        (json!({ "template": old_chart }), Some((Lost, "placement"))),
    ] {
        let checked = check_all(&[object("VirtualClusterInstance", &spec)]);

        assert_eq!(first(&checked[0]), expected, "{spec}");
    }
}
