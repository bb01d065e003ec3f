//! Creates a tenant cluster from a `vcluster.yaml`, and then adds, changes and removes the objects of its definition.

use anyhow::{Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
const MANAGEMENT: &str = "hanse_management";
const TENANT: &str = "hanse_team_default";

const VALUES: &str = "
controlPlane:
  distro:
    k8s:
      apiServer:
        extraArgs: [--service-node-port-range=20000-20010, --feature-gates=HPAScaleToZero=true]
      controllerManager:
        extraArgs: [--concurrent-deployment-syncs=2, --feature-gates=HPAScaleToZero=true]
      scheduler:
        extraArgs: [--kube-api-qps=20]
networking: {serviceCIDR: 10.128.0.0/20}
sync: {toHost: {ingresses: {enabled: true}}}
policies:
  podSecurityStandard: baseline
  limitRange: {enabled: true, default: {memory: 64Mi}}
";
/// The namespace comes last, and nothing defines the kind `Gadget`.
const OBJECTS: &str = "
{apiVersion: a.example/v1, kind: Widget, metadata: {name: w, namespace: apps}}
---
{apiVersion: a.example/v1, kind: Gadget, metadata: {name: g}}
---
{apiVersion: v1, kind: Secret, metadata: {name: s, namespace: apps}, stringData: {key: canary-value}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {key: desired}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: apps}}
";

fn custom_resource(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.a.example") },
        "spec": {
            "group": "a.example", "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    })
}

fn kubectl(installation: &Installation, context: &str, line: &str) -> Result<String> {
    installation.kubectl(context, &Vec::from_iter(line.split(' ')))
}

/// Waits until a kubectl command prints `expected`, or nothing if that is empty.
fn wait_for(installation: &Installation, context: &str, line: &str, expected: &str) -> Result<()> {
    let check = || {
        let output = kubectl(installation, context, line)?;
        ensure!(
            output.contains(expected) && output.trim().is_empty() == expected.is_empty(),
            "{output:?}"
        );
        Ok(())
    };
    installation.wait_until(line, TIMEOUT, check).map(|_| ())
}

fn wait_for_sync(installation: &Installation, expected: &str) -> Result<()> {
    let line = "get vci team -n p-default -o=jsonpath={.status.conditions[?(@.type=='ObjectsSynced')].message}";
    wait_for(installation, MANAGEMENT, line, expected)
}

fn patch_definition(installation: &Installation, definition: &Value) -> Result<String> {
    let patch = json!({ "spec": { "template": definition } }).to_string();
    installation.kubectl(
        MANAGEMENT,
        &["patch", "vci", "team", "-n=p-default", "--type=merge", "-p", &patch],
    )
}

fn ensure_rejected(result: Result<String>, reason: &str) -> Result<()> {
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    ensure!(error.is_some_and(|error| error.contains(reason)), "{result:?}");
    Ok(())
}

#[test]
fn settings_take_effect_and_objects_stay_in_sync() -> Result<()> {
    let installation = Installation::up_with_regions(156, &["eu"])?;
    let values = installation.scratch_path("vcluster.yaml");
    std::fs::write(&values, VALUES)?;
    let mut create = installation.hanse_command();
    let created = create
        .args(["create", "team", "--simulated-nodes=1", "-f"])
        .arg(&values)
        .output()?;
    let notes = String::from_utf8_lossy(&created.stderr);
    ensure!(
        created.status.success() && notes.contains("sync.toHost.ingresses.enabled"),
        "{notes}"
    );
    installation.hanse(&["connect", "team"])?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    check_settings(&installation)?;
    check_objects(&installation)?;
    check_pruning(&installation)?;
    installation.finish()
}

fn check_settings(installation: &Installation) -> Result<()> {
    let tenant = |line: &str| kubectl(installation, TENANT, line);
    let memory = tenant("run a --image=x -o=jsonpath={.spec.containers[0].resources.limits.memory}")?;
    ensure!(
        memory == "64Mi",
        "the LimitRange must exist when `hanse create` returns: {memory:?}"
    );
    wait_for(installation, TENANT, "get pod a -o=jsonpath={.status.phase}", "Running")?;
    ensure_rejected(tenant("run b --image=x --privileged"), "PodSecurity")?;
    ensure_rejected(
        tenant("create service nodeport n --tcp=80 --node-port=30000"),
        "20000-20010",
    )?;
    wait_for(
        installation,
        TENANT,
        "get service kubernetes -o=jsonpath={.spec.clusterIP}",
        "10.128.0.1",
    )?;
    tenant("create namespace later")?;
    wait_for(
        installation,
        TENANT,
        "get limitranges -n later -o=name",
        "hanse-limit-range",
    )?;
    let other_range = json!({ "helmRelease": { "values": VALUES.replace("10.128.", "10.129.") } });
    ensure_rejected(patch_definition(installation, &other_range), "immutable")
}

fn check_objects(installation: &Installation) -> Result<()> {
    let objects = format!("{OBJECTS}---\n{}", custom_resource("Widget"));
    patch_definition(installation, &json!({ "objects": objects }))?;
    wait_for_sync(installation, "kind Gadget of a.example/v1 is missing")?;
    wait_for(installation, TENANT, "get widgets -n apps -o=name", "/w")?;
    wait_for(installation, MANAGEMENT, "get events -n p-default", "ObjectsFailed")?;
    let definition = installation.scratch_path("gadgets.json");
    std::fs::write(&definition, custom_resource("Gadget").to_string())?;
    installation.kubectl(TENANT, &["create", "-f", &definition.to_string_lossy()])?;
    wait_for_sync(installation, "all objects of the definition are applied")?;
    kubectl(installation, TENANT, "get gadgets.a.example g")?;

    kubectl(
        installation,
        TENANT,
        r#"patch configmap c -p {"data":{"key":"edited"}}"#,
    )?;
    wait_for(
        installation,
        TENANT,
        "get configmap c -o=jsonpath={.data.key}",
        "desired",
    )?;
    kubectl(installation, TENANT, "delete secret s -n apps --wait=false")?;
    wait_for(installation, TENANT, "get secrets -n apps -o=name", "secret/s")?;
    let mut search = std::process::Command::new("grep");
    let found = search
        .args(["-rl", "canary-value"])
        .arg(installation.region_dir("eu").join("agent"))
        .output()?;
    ensure!(found.stdout.is_empty(), "{}", String::from_utf8_lossy(&found.stdout));
    Ok(())
}

/// Removes objects from the definition while no agent runs, so only the inventory in the tenant cluster has them.
fn check_pruning(installation: &Installation) -> Result<()> {
    kubectl(installation, TENANT, "create configmap own")?;
    installation.process("agent", "eu")?.kill()?;
    let objects = "{apiVersion: v1, kind: Secret, metadata: {name: s, namespace: apps}}";
    let values = VALUES.replace("limitRange: {enabled: true", "limitRange: {enabled: false");
    patch_definition(
        installation,
        &json!({ "objects": objects, "helmRelease": { "values": values } }),
    )?;
    installation.ensure_up()?;
    for line in [
        "get configmap c --ignore-not-found",
        "get crd widgets.a.example --ignore-not-found",
        "get gadgets.a.example -o=name",
        "get limitranges -A -o=name",
    ] {
        wait_for(installation, TENANT, line, "")?;
    }
    wait_for_sync(installation, "all objects of the definition are applied")?;
    wait_for(
        installation,
        TENANT,
        "get namespace apps -o=jsonpath={.status.phase}",
        "Active",
    )?;
    kubectl(installation, TENANT, "get configmap own")?;

    patch_definition(installation, &json!({ "objects": null }))?;
    wait_for(
        installation,
        TENANT,
        "get secrets,configmaps -A -l hanse.dev/applied -o=name",
        "",
    )?;
    wait_for_sync(installation, "")
}
