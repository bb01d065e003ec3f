use super::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

fn object<T: DeserializeOwned>(spec: &Value) -> T {
    let metadata = json!({ "name": "a", "creationTimestamp": "2026-01-01T00:00:00Z" });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap()
}

fn fields(errors: &[Cause]) -> String {
    Vec::from_iter(errors.iter().map(|error| error.field.as_str())).join(" ")
}

#[test]
fn provider_errors_name_the_field() {
    let small = json!({ "name": "m5.large", "resources": { "cpu": "2", "memory": "8Gi" } });
    let with = |key: &str, value: Value| {
        let mut declared = small.clone();
        declared[key] = value;
        json!({ "simulated": { "nodeTypes": [declared] } })
    };
    let git = |git: Value| json!({ "terraform": { "nodeTemplate": { "git": git } } });
    let cluster = json!({ "cluster": "eu", "namespace": "vms" });
    for (spec, expected) in [
        (with("cost", json!(1)), ""),
        (git(json!({ "repository": "ssh://git@example.com/m", "tag": "v1" })), ""),
        (json!({}), "spec"),
        (json!({ "simulated": {}, "metal3": {} }), "spec"),
        (
            json!({ "simulated": { "nodeTypes": [small, small] } }),
            "nodeTypes[1].name",
        ),
        (with("name", json!("x".repeat(62))), "nodeTypes[0].name"),
        (with("resources", json!({ "cpu": "2" })), "resources[memory]"),
        (
            with("overhead", json!({ "kubeReserved": { "cpu": "3" } })),
            "kubeReserved[cpu]",
        ),
        (
            with("properties", json!({ "hanse.dev/gpu-model": "H 100" })),
            "[hanse.dev/gpu-model]",
        ),
        (
            with("nodeTemplate", json!({ "inline": "x" })),
            "nodeTypes[0].nodeTemplate",
        ),
        (
            json!({ "terraform": { "nodeTypes": [small] } }),
            "nodeTypes[0].nodeTemplate",
        ),
        (
            git(json!({ "repository": "https://token@example.com/m" })),
            "git.repository",
        ),
        (
            git(json!({ "repository": "https://example.com/m", "branch": "--x" })),
            "git.branch",
        ),
        (
            git(json!({ "repository": "https://example.com/m", "subPath": "a/../.." })),
            "git.subPath",
        ),
        (
            json!({ "kubeVirt": { "clusterRef": cluster, "nodeTypes": [small] } }),
            "virtualMachineTemplate",
        ),
    ] {
        let errors = validate_provider(None, &object(&spec));
        assert_eq!(errors.len(), usize::from(!expected.is_empty()), "{spec}: {errors:?}");
        assert!(fields(&errors).ends_with(expected), "{spec}: {errors:?}");
    }
}

#[test]
fn kind_and_cluster_of_a_provider_are_immutable() {
    let metal3 = |namespace: &str| json!({ "metal3": { "clusterRef": { "cluster": "eu", "namespace": namespace } } });
    let errors = |new: Value| fields(&validate_provider(Some(&object(&metal3("a"))), &object(&new)));
    assert_eq!(errors(metal3("a")), "");
    assert_eq!(errors(metal3("b")), "spec.metal3.clusterRef");
    assert_eq!(errors(json!({ "simulated": {} })), "spec.simulated");
}

#[test]
fn claim_errors_name_the_field() {
    for (key, value, expected) in [
        ("nodeLabels", json!({ "team": "a" }), ""),
        (
            "nodeLabels",
            json!({ "hanse.dev/gpu-model": "t4" }),
            "spec.nodeLabels[hanse.dev/gpu-model]",
        ),
        (
            "properties",
            json!({ "vcluster.com/node-type": "x" }),
            "spec.properties[vcluster.com/node-type]",
        ),
        ("properties", json!({ "a": "b\nc" }), "spec.properties[a]"),
        (
            "desiredCapacity",
            json!({ "nvidia.com/gpu": "0.5" }),
            "spec.desiredCapacity[nvidia.com/gpu]",
        ),
        (
            "requirements",
            json!([{ "key": "a", "operator": "Gt", "values": ["x"] }]),
            "spec.requirements[0].values",
        ),
        ("taints", json!([{ "key": "a" }, { "key": "a" }]), "spec.taints[1].key"),
    ] {
        let spec = json!({ "providerRef": "p", "vClusterRef": "t", key: value });
        assert_eq!(fields(&validate_claim(None, &object(&spec))), expected, "{spec}");
    }
    let standalone = json!({ "providerRef": "p", "profileRef": "gpu" });
    assert_eq!(fields(&validate_claim(None, &object(&standalone))), "spec.profileRef");
}

#[test]
fn user_can_update_a_claim_with_the_name_of_a_pool_node_but_not_create_one() {
    let mut claim: NodeClaim = object(&json!({ "providerRef": "p" }));
    claim.metadata.name = "train-gpu--0a1b2c".to_owned();
    assert_eq!(fields(&validate_claim(None, &claim)), "metadata.name");
    assert_eq!(fields(&validate_claim(Some(&claim), &claim)), "");
}

#[test]
fn reservation_can_only_shrink() {
    let old = json!({
        "project": "a", "model": "h100", "gpus": 8, "start": "2026-02-01T00:00:00Z", "end": "2026-03-01T00:00:00Z",
    });
    for (key, value, expected) in [
        ("gpus", json!(4), ""),
        ("end", json!("2026-02-02T00:00:00Z"), ""),
        ("gpus", json!(9), "spec.gpus"),
        ("end", json!("2026-04-01T00:00:00Z"), "spec.end"),
        ("end", json!("2026-01-15T00:00:00Z"), "spec.end"),
        ("start", json!(null), "spec.start"),
        ("project", json!("b"), "spec.project"),
    ] {
        let mut new = old.clone();
        new[key] = value;
        assert_eq!(
            fields(&validate_reservation(Some(&object(&old)), &object(&new))),
            expected,
            "{new}"
        );
    }
}

#[test]
fn error_names_the_real_limit_of_a_node_type_name() {
    let errors = |length: usize| {
        let node_type = json!({ "name": "x".repeat(length), "resources": { "cpu": "1", "memory": "1Gi" } });
        let provider = json!({ "metadata": { "name": "aws" }, "spec": { "simulated": { "nodeTypes": [node_type] } } });
        validate_provider(None, &serde_json::from_value(provider).unwrap())
    };
    assert_eq!(fields(&errors(59)), "");
    assert!(errors(60)[0].message.contains("no more than 59 bytes"));
}
