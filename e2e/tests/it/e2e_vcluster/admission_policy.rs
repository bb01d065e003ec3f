//! The admission policy of the agent chart, on a real API server.

use anyhow::Result;
use hanse_e2e::connected::{BUSYBOX, CLUSTER};
use hanse_e2e::{Installation, ensure_fails};
use serde_json::{Value, json};

const NAMESPACE: &str = "admission-policy";

fn object(kind: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": "a" }, "spec": spec })
}

fn pod(mut spec: Value) -> Value {
    spec["containers"] = json!([{ "name": "a", "image": BUSYBOX }]);
    object("Pod", &spec)
}

fn repelling_pod(mut term: Value) -> Value {
    term["topologyKey"] = json!("kubernetes.io/os");
    term["labelSelector"] = json!({});
    pod(json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } }))
}

/// Returns an object with `labels`, as the vCluster `shop` would copy it to the host.
fn synced(kind: &str, mut labels: Value) -> Value {
    labels["vcluster.loft.sh/managed-by"] = json!("shop");
    let mut object = match kind {
        "Pod" => pod(json!({})),
        _ => json!({ "apiVersion": "v1", "kind": kind }),
    };
    object["metadata"] = json!({ "name": "a", "labels": labels });
    object
}

#[test]
fn managed_namespace_rejects_objects_that_harm_others() -> Result<()> {
    let fixture = Installation::attach()?;
    let kubectl = format!("kubectl --context {CLUSTER} -n {NAMESPACE}");
    fixture.defer(&format!("{kubectl} delete namespace {NAMESPACE} --wait=false"));
    fixture.run(&format!("{kubectl} create namespace {NAMESPACE}"))?;
    let create = |object: &Value| format!("{kubectl} create --dry-run=server -f - <<< '{object}'");
    let service = object(
        "Service",
        &json!({ "externalIPs": ["192.0.2.1"], "ports": [{ "port": 443 }] }),
    );
    // Other namespaces are not affected.
    fixture.run(&create(&service))?;
    fixture.run(&format!(
        "{kubectl} label namespace {NAMESPACE} hanse.dev/owner-kind=space"
    ))?;
    fixture.wait_for(&format!("! {}", create(&service)))?;

    for allowed in [
        repelling_pod(json!({ "namespaces": [NAMESPACE] })),
        synced("Pod", json!({ "app": "web" })),
        synced("Secret", json!({ "owner": "helm", "name": "web" })),
    ] {
        fixture.wait_for(&create(&allowed))?;
    }
    let nfs = json!({ "name": "a", "nfs": { "server": "127.0.0.1", "path": "/" } });
    for (rejected, expected) in [
        (service, "can capture"),
        (
            pod(json!({ "priorityClassName": "system-node-critical" })),
            "system class",
        ),
        (repelling_pod(json!({ "namespaceSelector": {} })), "other namespaces"),
        (repelling_pod(json!({ "namespaces": ["default"] })), "other namespaces"),
        (pod(json!({ "volumes": [nfs] })), "use a PersistentVolumeClaim"),
        (
            synced("ConfigMap", json!({ "vcluster.loft.sh/snapshot-request": "" })),
            "cannot request",
        ),
        (synced("Pod", json!({ "app": "vcluster-snapshot" })), "is reserved"),
        (
            synced("Secret", json!({ "owner": "helm", "name": "shop" })),
            "add a revision",
        ),
    ] {
        ensure_fails(fixture.run(&create(&rejected)), expected)?;
    }
    Ok(())
}
