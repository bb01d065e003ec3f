//! The bound on what a space or a vCluster can store in its host's etcd.

use super::{helm_tenants, spaces};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::connected::{CLUSTER, NEXT_CHART_VERSION, PROJECT_MIB};
use hanse_e2e::{Installation, ensure_fails};
use serde_json::{Value, json};

/// A kind that the role `admin` may write, as it may those of most operators.
const WIDGETS: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.storage.test}
spec:
  group: storage.test
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: widgets, labels: {rbac.authorization.k8s.io/aggregate-to-admin: "true"}}
rules: [{apiGroups: [storage.test], resources: [widgets], verbs: [create]}]
"#;
const CREATE: &str = "kubectl create --validate=false -f object.json";

fn object(api_version: &str, kind: &str, name: &str) -> Value {
    json!({ "apiVersion": api_version, "kind": kind, "metadata": { "name": name } })
}

fn list(count: usize, item: impl Fn(&str) -> Value) -> Value {
    let items = Vec::from_iter((0..count).map(|number| item(&format!("filler-{number}"))));
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}

fn event(namespace: &str, name: &str) -> Value {
    let mut event = object("v1", "Event", name);
    event["involvedObject"] = json!({ "namespace": namespace });
    event
}

fn create(user: &Installation, object: &Value) -> Result<String> {
    user.write("object.json", object)?;
    user.run(CREATE)
}

fn check_sizes(admin: &Installation, member: &Installation, host: &str) -> Result<()> {
    member.run(
        "head -c 1048576 /dev/urandom > data
         kubectl create secret generic large --from-file data
         kubectl create configmap large --from-file data",
    )?;

    let padding = "a".repeat(16 << 10);
    let managed = |fields: Value| {
        json!([{
            "manager": "a", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields,
        }])
    };
    let nested = (0..40).fold(json!({}), |inner, _| json!({ "f:a": inner }));
    let long_field = format!("f:{padding}");
    for (field, value, expected) in [
        ("annotations", json!({ "a": padding }), "at most 16 KiB"),
        ("annotations", json!({ "a": "<".repeat(3000) }), "at most 16 KiB"),
        ("finalizers", json!(vec!["a.test/b"; 2000]), "at most 16 KiB"),
        ("managedFields", managed(json!({ long_field: {} })), "at most 16 KiB"),
        ("managedFields", managed(nested), "too complex"),
    ] {
        let mut account = object("v1", "ServiceAccount", "large");
        account["metadata"][field] = value;
        ensure_fails(create(member, &account), expected).context(field)?;
    }

    member.run("kubectl create deployment idle --image a --replicas 0; kubectl scale deployment idle --replicas 0")?;
    let scale = "kubectl patch deployment idle --subresource scale --type merge -p '{}' --field-manager another";
    ensure_fails(member.run(scale), "field manager")?;
    let status = json!({ "status": { "conditions": [{ "type": "a", "message": padding.repeat(6) }] } });
    admin.write("status.json", status)?;
    let patch = format!("{host} patch deployment idle --subresource status --patch-file status.json");
    ensure_fails(admin.run(&patch), "at most 64 KiB")?;

    // An object that a controller has grown beyond the limit cannot grow further, but can be deleted.
    let mut held = object("v1", "ServiceAccount", "held");
    held["metadata"]["finalizers"] = json!(["a.test/b"]);
    create(member, &held)?;
    admin.run(&format!("{host} annotate serviceaccount held a={padding}"))?;
    ensure_fails(member.run("kubectl label serviceaccount held a=b"), "at most 16 KiB")?;
    member.run(
        "kubectl delete serviceaccount held --wait=false
         kubectl patch serviceaccount held --type json -p '[{op: remove, path: /metadata/finalizers}]'",
    )?;
    ensure_fails(member.run("kubectl get serviceaccount held"), "NotFound").map(drop)
}

/// Checks that each kind that the member may create has a count, or is rejected.
fn check_kinds(admin: &Installation, member: &Installation, host: &str) -> Result<()> {
    let quota = admin.run(&format!("{host} get resourcequota hanse-space-quota -o json"))?;
    let quota: Value = serde_json::from_str(&quota)?;
    for resource in [
        "replicasets.apps",
        "controllerrevisions.apps",
        "jobs.batch",
        "leases.coordination.k8s.io",
    ] {
        let count = &quota["status"]["hard"][format!("count/{resource}")];
        ensure!(count.is_string(), "{resource} are not counted");
    }

    admin.defer(&format!(
        "{host} delete --ignore-not-found clusterrole/widgets crd/widgets.storage.test"
    ));
    admin.apply(CLUSTER, WIDGETS)?;
    member.write("object.json", object("storage.test/v1", "Widget", "a"))?;
    member.wait_for(&format!(
        "({CREATE} 2>&1 || true) | grep 'widgets.storage.test are not allowed'"
    ))?;

    let filler = list(101, |name| object("coordination.k8s.io/v1", "Lease", name));
    member.write("object.json", filler)?;
    member.wait_for(&format!("({CREATE} 2>&1 || true) | grep 'at most 100 leases'"))?;
    member.run("kubectl delete lease filler-0").map(drop)
}

#[test]
fn space_stores_a_bounded_number_of_bytes() -> Result<()> {
    let (admin, member) = spaces::start("space-bytes")?;
    let namespace = member.run("kubectl config view --minify -o jsonpath={..namespace}")?;
    let namespace = namespace.trim();
    let host = format!("kubectl --context {CLUSTER} -n {namespace}");
    check_sizes(&admin, &member, &host)?;
    check_kinds(&admin, &member, &host)?;

    // Older versions of the role admin cannot write Events.
    admin.run(&format!(
        "{host} create rolebinding all --clusterrole cluster-admin --user hanse:space-user:space-bytes"
    ))?;
    member.write("object.json", event(namespace, "own"))?;
    member.wait_for(&format!("({CREATE} 2>&1 || true) | grep 'no quota counts Events'"))?;
    admin.write("events.json", list(2000, |name| event(namespace, name)))?;
    admin.write("event.json", event(namespace, "another"))?;
    admin.run(&format!("{host} create --validate=false -f events.json || true"))?;
    admin.wait_for(&format!(
        "({host} create --dry-run=server -f event.json 2>&1 || true) | grep 'too many Events'"
    ))?;

    // A sleep needs one more ResourceQuota.
    admin.write("quotas.json", list(20, |name| object("v1", "ResourceQuota", name)))?;
    admin.wait_for(&format!(
        "({host} create -f quotas.json 2>&1 || true) | grep 'at most 20 resourcequotas'"
    ))?;
    member
        .run("hanse space sleep dev -p space-bytes --until-woken --yes")
        .map(drop)
}

#[test]
fn space_that_keeps_rewriting_an_object_is_paused_alone() -> Result<()> {
    let (_admin, member) = spaces::start("space-churn")?;
    member.hanse("space create calm -p space-churn -t space-churn --set color=red")?;
    member.run("head -c 1000000 /dev/urandom > data; kubectl create configmap large --from-file data")?;

    // Each revision is 1.3 MB as JSON, so about 100 use up the burst.
    let rewrite = "for round in $(seq 300); do kubectl annotate --overwrite configmap large round=$round; done";
    ensure_fails(member.run(rewrite), "written too much too quickly")?;
    member.run("hanse space connect calm -p space-churn; kubectl create configmap calm")?;

    member.hanse("space connect dev -p space-churn")?;
    member.run("kubectl delete configmap large")?;
    member.wait_for("kubectl create configmap again").map(drop)
}

#[test]
fn spaces_of_one_project_share_its_limit() -> Result<()> {
    let (_admin, member) = spaces::start("space-sum")?;
    let (_admin, other) = spaces::start("space-apart")?;
    member.hanse("space create second -p space-sum -t space-sum --set color=red")?;

    // Each ConfigMap is 1 MiB as JSON, so the first space takes half of the limit.
    let fill = |count: u32| {
        member.run(&format!(
            "head -c 786000 /dev/urandom > data
             for number in $(seq {count}); do kubectl create configmap large-$number --from-file data; done"
        ))
    };
    fill(PROJECT_MIB / 2)?;
    member.hanse("space connect second -p space-sum")?;
    ensure_fails(fill(PROJECT_MIB - 2), "this project stores too much")?;
    other.run("kubectl create configmap unaffected")?;

    member.run("hanse space sleep second -p space-sum --yes; hanse space wake second -p space-sum")?;
    member.run("hanse space connect dev -p space-sum; kubectl delete configmap $(seq -f large-%g 20)")?;
    member.wait_for("kubectl create configmap again").map(drop)
}

#[test]
fn vcluster_at_its_limit_upgrades_and_wakes() -> Result<()> {
    let admin = Installation::attach()?;
    let user = helm_tenants::member(&admin, "filler")?;
    let host = format!("kubectl --context {CLUSTER} -n loft-filler-v-app");
    user.run(&format!(
        "hanse create app -p filler --cluster {CLUSTER}; hanse connect app -p filler"
    ))?;

    let mut claim = object("v1", "PersistentVolumeClaim", "large");
    claim["metadata"]["annotations"] = json!({ "a": "a".repeat(16 << 10) });
    claim["spec"] = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    create(&user, &claim)?;
    user.wait_for("kubectl events --for pvc/large | grep 'at most 16 KiB'")?;

    let secret = |name: &str| {
        let mut secret = object("v1", "Secret", name);
        secret["metadata"]["annotations"] = json!({ "vcluster.loft.sh/force-sync": "true" });
        secret
    };
    create(&user, &list(180, secret))?;
    user.wait_for("kubectl events | grep 'at most 150 secrets'")?;

    // Helm stores each revision in a new Secret.
    user.run(&format!(
        "hanse upgrade app -p filler --chart-version {NEXT_CHART_VERSION}"
    ))?;
    admin.run(&format!("{host} get secret sh.helm.release.v1.app.v2"))?;
    user.run("hanse sleep app -p filler --yes; hanse wake app -p filler; kubectl delete secret filler-0")
        .map(drop)
}
