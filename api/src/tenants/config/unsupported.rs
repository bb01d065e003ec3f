//! Finds the fields that the `process` and `pod` runtimes cannot honour.

use super::MAX_FINDINGS;
use super::reader::{Reader, printable};
use super::{host_content, settings};
use crate::apps::validation::long_timeout;
use crate::compatibility::{Finding, Impact};
use crate::meta::is_default;
use crate::name::project_of_namespace;
use crate::tenants::host_namespace::usual_name;
use crate::tenants::sleep::AutoSleep;
use crate::tenants::virtual_cluster_instance::{definition, definition_path};
use crate::tenants::{Definition, VirtualClusterInstance};
use serde_json::Value;

/// Maximum number of settings that are examined, of which the most serious ones are kept.
const MAX_EXAMINED: usize = 4 * MAX_FINDINGS;
/// Prefixes of the fields of a definition outside the chart, each with what it means that they have no effect.
const DEFINITION_RULES: [(&str, Impact, &str); 3] = [
    (
        "forwardToken",
        Impact::Harmless,
        "the gateway passes on the identity of each user",
    ),
    ("pro.", Impact::Harmless, "Hanse has no licences"),
    (
        "spaceTemplate.",
        Impact::Lost,
        "only the helm runtime gives a tenant cluster a namespace on its host",
    ),
];
/// Fields of a definition that are implemented.
const IMPLEMENTED: [&str; 8] = [
    "access",
    "accessPoint",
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
const VALUES_FACTS: [(&str, &str); 7] = [
    (super::size::REPLICAS, "1"),
    ("controlPlane.distro.k8s.apiServer.enabled", "true"),
    ("controlPlane.distro.k8s.controllerManager.enabled", "true"),
    ("controlPlane.distro.k8s.image.registry", "ghcr.io"),
    ("controlPlane.distro.k8s.image.repository", "loft-sh/kubernetes"),
    ("controlPlane.distro.k8s.scheduler.enabled", "true"),
    ("policies.networkPolicy.workload.publicEgress.enabled", "true"),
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
/// Settings that restrict even a tenant cluster's administrator. The open-source vCluster silently ignores them.
const UNENFORCED: [&str; 3] = [
    "experimental.denyProxyRequests",
    "policies.centralAdmission.mutatingWebhooks",
    "policies.centralAdmission.validatingWebhooks",
];

/// Rejects the restrictions that no runtime enforces.
pub(super) fn reject_unenforced(values: &mut Reader) {
    for path in UNENFORCED {
        if values.take(path).is_some_and(|value| !asks_nothing(&value, path)) {
            let reason = "it would not be enforced; remove it, put a webhook or an admission policy into objects, and \
                          give users a role below cluster-admin";
            values.reject::<()>(path, reason);
        }
    }
}

/// Returns the [`MAX_FINDINGS`] most serious findings.
pub(super) fn most_serious(mut findings: Vec<Finding>) -> Vec<Finding> {
    Finding::sort(&mut findings);
    findings.truncate(MAX_FINDINGS);
    findings
}

/// Returns the unsupported fields of `spec`, outside the definition.
pub(super) fn in_spec(vci: &VirtualClusterInstance) -> Vec<Finding> {
    let mut findings = Vec::new();
    if vci.spec.standalone {
        let reason = "control planes run on connected clusters";
        findings.push(Finding::new("spec.standalone", Impact::Lost, reason));
    }
    if vci.spec.network_peer {
        let reason = "Hanse always connects through the host's agent";
        findings.push(Finding::new("spec.networkPeer", Impact::Harmless, reason));
    }
    if vci.spec.adoption.is_some() && !is_default(&definition(vci).space_template) {
        let reason = "it is not applied in an adopted namespace; apply its content with kubectl";
        findings.push(Finding::new(host_content::FIELD, Impact::Lost, reason).below(definition_path(vci)));
    }

    // Placement fills in this name for the clients that display it. Only the `helm` runtime creates the namespace.
    let project = vci.metadata.namespace.as_deref().and_then(project_of_namespace);
    let generated = usual_name(project.unwrap_or_default(), &vci.metadata.name);
    let namespace = &vci.spec.cluster_ref.namespace;
    let actual = vci.status.helm.as_ref().map_or(&generated, |helm| &helm.namespace);
    if vci.status.runtime.is_some() && !namespace.is_empty() && namespace != actual {
        let (impact, reason) = match vci.status.helm {
            Some(_) => (Impact::Lost, "that name could not be used; see status.helm.namespace"),
            None => (Impact::Harmless, "no workload runs in a namespace of the host"),
        };
        findings.push(Finding::new("spec.clusterRef.namespace", impact, reason));
    }
    findings
}

/// Returns the unsupported fields of a definition, outside `vcluster.yaml`, whose sleep settings are `sleep`.
pub(super) fn in_definition(definition: &Definition, sleep: &AutoSleep) -> Vec<Finding> {
    let mut findings = Vec::new();
    collect_fields(&definition.to_value(), "", &mut findings);
    for (index, chart) in definition.charts.iter().enumerate() {
        findings.extend(long_timeout(format!("charts[{index}].timeout"), &chart.timeout));
    }
    for key in sleep.overridden_annotations(definition) {
        let field = format!("metadata.annotations[{key}]");
        findings.push(Finding::new(field, Impact::Harmless, "vcluster.yaml takes precedence"));
    }
    findings
}

/// Adds the fields below `value` that ask for something. The parsers limit the depth of the recursion.
fn collect_fields(value: &Value, path: &str, findings: &mut Vec<Finding>) {
    let is_fact = value
        .as_str()
        .is_some_and(|text| DEFINITION_FACTS.contains(&(path, text)));
    if findings.len() >= MAX_EXAMINED || IMPLEMENTED.contains(&path) || is_fact || asks_nothing(value, path) {
        return;
    }
    if let Value::Object(fields) = value {
        for (key, child) in fields {
            collect_fields(child, &join(path, key), findings);
        }
        return;
    }
    findings.push(
        match DEFINITION_RULES.iter().find(|(prefix, ..)| path.starts_with(prefix)) {
            Some((_, impact, reason)) => Finding::new(path, *impact, reason),
            None if path.starts_with("helmRelease.chart.") => chart_finding(path),
            None => Finding::new(path, Impact::Unknown, "check its name and indentation"),
        },
    );
}

/// Returns the finding for a `field` of the chart. A template also gets it, although its instances may need the field.
pub(super) fn chart_finding(field: &str) -> Finding {
    Finding {
        field: field.to_owned(),
        impact: Impact::Harmless,
        message: "has an effect only with the helm runtime, because no other installs a chart".to_owned(),
    }
}

/// Returns the unsupported settings, once all sections have read theirs.
pub(super) fn in_values(values: &mut Reader) -> Vec<Finding> {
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
    let remaining = std::mem::take(&mut values.remaining);
    report(values, "", &remaining);
}

/// Returns what would be reported if `value`, the setting at `path`, had no effect.
pub(super) fn findings_of(path: &str, value: &Value) -> Vec<Finding> {
    let mut values = Reader::new(Value::Null);
    report(&mut values, path, value);
    values.unsupported
}

/// Records that `value`, the setting at `path`, has no effect. A list counts as one setting, and so does a section for
/// which there is one explanation.
pub(super) fn report(values: &mut Reader, path: &str, value: &Value) {
    if values.unsupported.len() >= MAX_EXAMINED || asks_nothing(value, path) {
        return;
    }
    let Value::Object(fields) = value else {
        return values.ignore(path);
    };

    let section = values.general_path(path);
    let count = values.unsupported.len();
    let mut has_known_keys_only = true;
    for (key, child) in fields {
        if values.unsupported.len() >= MAX_EXAMINED {
            break;
        }
        match settings::correct(&section, &printable(key)) {
            Some(remedy) => {
                let finding = Finding::new(values.field(&join(path, key)), Impact::Unknown, &remedy);
                values.unsupported.push(finding);
                has_known_keys_only = false;
            }
            None => report(values, &join(path, key), child),
        }
    }

    if has_known_keys_only && !path.is_empty() && values.unsupported.len() > count && settings::is_uniform(&section) {
        values.unsupported.truncate(count);
        values.ignore(path);
    }
}

fn join(path: &str, key: &str) -> String {
    let separator = if path.is_empty() { "" } else { "." };
    printable(&format!("{path}{separator}{}", printable(key)))
}

/// Returns true if the value at `path` is empty or turns its feature off.
fn asks_nothing(value: &Value, path: &str) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) | Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(_) => !path.is_empty() && value["enabled"] == false,
    }
}
