//! Finds the fields that the `process` runtime cannot honour.

use super::MAX_FINDINGS;
use super::reader::{Reader, printable};
use crate::name::project_of_namespace;
use crate::tenants::{Definition, VirtualClusterInstance};
use serde_json::Value;

/// Fields of a definition that are implemented.
const IMPLEMENTED: [&str; 7] = [
    "access",
    "helmRelease.values",
    "instanceTemplate",
    "metadata",
    "objects",
    "apps",
    "charts",
];
/// Fields of a definition, each with the value that describes what Hanse does anyway.
const DEFINITION_FACTS: [(&str, &str); 3] = [
    ("forwardTokenMode", "Off"),
    ("helmRelease.chart.name", "vcluster"),
    ("helmRelease.chart.repo", "https://charts.loft.sh"),
];
/// Settings, each with the value that describes what Hanse does anyway. Any other value is unsupported, even `false`.
const VALUES_FACTS: [(&str, &str); 5] = [
    ("controlPlane.distro.k8s.apiServer.enabled", "true"),
    ("controlPlane.distro.k8s.controllerManager.enabled", "true"),
    ("controlPlane.distro.k8s.image.registry", "ghcr.io"),
    ("controlPlane.distro.k8s.image.repository", "loft-sh/kubernetes"),
    ("controlPlane.distro.k8s.scheduler.enabled", "true"),
];
/// Settings that ask for nothing. vCluster uses the `k8s` distribution even if it is not enabled, and the `vcluster`
/// CLI adds identifiers for telemetry, which Hanse never sends.
pub(super) const WITHOUT_REQUEST: [&str; 5] = [
    "controlPlane.distro.k8s.enabled",
    "telemetry.instanceCreator",
    "telemetry.machineID",
    "telemetry.platformInstanceID",
    "telemetry.platformUserID",
];
/// Setting that separates the pods of tenants. Those of the `process` runtime share no network, so it is always met.
pub(super) const NETWORK_POLICY: &str = "policies.networkPolicy.enabled";

/// Returns the unsupported fields of `spec`, outside the definition.
pub(super) fn in_spec(vci: &VirtualClusterInstance) -> Vec<String> {
    // These flags ask for another runtime.
    let flags = [
        ("spec.external", vci.spec.external),
        ("spec.networkPeer", vci.spec.network_peer),
        ("spec.standalone", vci.spec.standalone),
    ];
    let set = flags.into_iter().filter(|(_, is_set)| *is_set);
    let mut paths: Vec<String> = set.map(|(path, _)| path.to_owned()).collect();
    // Placement fills in this name for the clients that display it. Only the `helm` runtime creates the namespace.
    let project = vci.metadata.namespace.as_deref().and_then(project_of_namespace);
    let generated = format!("loft-{}-v-{}", project.unwrap_or_default(), vci.metadata.name);
    let namespace = &vci.spec.cluster_ref.namespace;
    let actual = vci.status.helm.as_ref().map_or(&generated, |helm| &helm.namespace);
    if !namespace.is_empty() && namespace != actual {
        paths.push("spec.clusterRef.namespace".to_owned());
    }
    paths
}

/// Returns the unsupported fields of a definition, outside `vcluster.yaml`.
pub(super) fn in_definition(definition: &Definition) -> Vec<String> {
    let is_honoured = |path: &str, value: &Value| {
        IMPLEMENTED.contains(&path)
            || value
                .as_str()
                .is_some_and(|text| DEFINITION_FACTS.contains(&(path, text)))
    };
    let mut paths = Vec::new();
    collect_leaves(&definition.to_value(), "", &is_honoured, &mut paths);
    paths
}

/// Returns the unsupported settings, once all sections have read theirs.
pub(super) fn in_values(values: &mut Reader) -> Vec<String> {
    values.take(NETWORK_POLICY);
    values.take(super::network::CLUSTER_DOMAIN);
    for path in WITHOUT_REQUEST {
        values.take(path);
    }
    for (path, fact) in VALUES_FACTS {
        let is_fact = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned) == fact;
        if values.take(path).is_some_and(|value| !is_fact(&value)) {
            values.ignore(path);
        }
    }
    report_remaining(values);
    std::mem::take(&mut values.unsupported)
}

/// Records that the settings that no section has read have no effect.
pub(super) fn report_remaining(values: &mut Reader) {
    let mut leaves = Vec::new();
    collect_leaves(&values.remaining, "", &|_, _| false, &mut leaves);
    leaves.iter().for_each(|path| values.ignore(path));
}

/// Adds the paths below `value` that ask for something, up to [`MAX_FINDINGS`]. A list counts as one leaf. The parsers
/// limit the depth of the recursion.
fn collect_leaves(value: &Value, path: &str, is_honoured: &dyn Fn(&str, &Value) -> bool, paths: &mut Vec<String>) {
    if paths.len() >= MAX_FINDINGS || is_honoured(path, value) {
        return;
    }
    match value {
        Value::Null | Value::Bool(false) => {}
        Value::String(text) if text.is_empty() => {}
        Value::Array(items) if items.is_empty() => {}
        Value::Object(_) if !path.is_empty() && value["enabled"].as_bool() == Some(false) => {}
        Value::Object(fields) => {
            let separator = if path.is_empty() { "" } else { "." };
            for (key, child) in fields {
                collect_leaves(
                    child,
                    &printable(&format!("{path}{separator}{key}")),
                    is_honoured,
                    paths,
                );
            }
        }
        _ => paths.push(path.to_owned()),
    }
}
