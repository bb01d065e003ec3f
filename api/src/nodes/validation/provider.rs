//! Validation of node providers.

use crate::duration::parse_duration;
use crate::name::LABEL_MAX;
use crate::nodes::findings::{Findings, entry};
use crate::nodes::provider::{
    GitSource, KubeVirtProvider, NodeProviderSpec, ProviderClusterRef, ProviderNodeType, SimulatedProvider,
    TerraformProvider, TerraformTemplate,
};
use crate::nodes::{Labels, NodeProvider, amount, labels};
use crate::quantity::Quantity;
use crate::status::Cause;
use serde_json::Value;
use std::time::Duration;

/// Maximum number of node types of one provider.
pub const MAX_NODE_TYPES: usize = 256;
/// Maximum delay of a simulated machine in seconds.
const MAX_SIMULATED_SECONDS: u32 = 600;
/// Maximum time limit of one run of OpenTofu.
const MAX_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Properties that the autoscaler reads, and that therefore must be usable as labels.
const LABEL_PROPERTIES: [&str; 5] = [
    labels::GPU_MODEL,
    labels::INSTANCE_TYPE,
    labels::NVLINK_DOMAIN,
    labels::REGION,
    labels::ZONE,
];

/// Validates a node provider.
pub fn validate_provider(old: Option<&NodeProvider>, new: &NodeProvider) -> Vec<Cause> {
    let mut findings = Findings::default();
    let spec = &new.spec;
    // The name has no dot, so that the name of a node type identifies its provider.
    findings.dns_label("metadata.name", &new.metadata.name);
    findings.text("spec.displayName", &spec.display_name);
    check_properties(&mut findings, "spec.properties", &spec.properties);

    let [kind] = kinds(spec)[..] else {
        findings.required("spec", "set exactly one of simulated, terraform, kubeVirt and metal3");
        return findings.0;
    };
    if let Some(old) = old.map(|old| &old.spec) {
        let problem = "it cannot be changed, because machines would be lost; create another provider";
        if kinds(old) != [kind] {
            findings.forbidden(&format!("spec.{kind}"), problem);
        } else if cluster_ref(old) != cluster_ref(spec) {
            findings.forbidden(&format!("spec.{kind}.clusterRef"), problem);
        }
    }
    if spec.max_quarantined_per_project.is_some() && !["metal3", "simulated"].contains(&kind) {
        let problem = "this kind of provider destroys its machines, and quarantines none; remove the field";
        findings.forbidden("spec.maxQuarantinedPerProject", problem);
    }

    let field = format!("spec.{kind}.nodeTypes");
    let types = spec.node_types();
    if !findings.at_most(&field, types.len(), MAX_NODE_TYPES) {
        return findings.0;
    }
    for (i, declared) in types.iter().enumerate() {
        let field = format!("{field}[{i}]");
        let name = &declared.name;
        check_type_name(&mut findings, &format!("{field}.name"), &new.metadata.name, name);
        if types[..i].iter().any(|other| other.name == *name) {
            findings.invalid(&format!("{field}.name"), name, "another node type has this name");
        }
        check_type(&mut findings, &field, kind, declared);
    }

    if let Some(reference) = cluster_ref(spec) {
        findings.dns_label(&format!("spec.{kind}.clusterRef.cluster"), &reference.cluster);
        findings.dns_label(&format!("spec.{kind}.clusterRef.namespace"), &reference.namespace);
    }
    if let Some(provider) = &spec.simulated {
        check_simulated(&mut findings, provider);
    }
    if let Some(provider) = &spec.terraform {
        check_terraform(&mut findings, provider);
    }
    if let Some(provider) = &spec.kube_virt {
        check_kube_virt(&mut findings, provider);
    }
    findings.0
}

/// Returns the names of the kinds of provider that are set.
fn kinds(spec: &NodeProviderSpec) -> Vec<&'static str> {
    let all = [
        spec.simulated.as_ref().map(|_| "simulated"),
        spec.terraform.as_ref().map(|_| "terraform"),
        spec.kube_virt.as_ref().map(|_| "kubeVirt"),
        spec.metal3.as_ref().map(|_| "metal3"),
        // These are stored and reported, and offer no node types.
        spec.bcm.as_ref().map(|_| "bcm"),
        spec.cluster_api.as_ref().map(|_| "clusterAPI"),
    ];
    all.into_iter().flatten().collect()
}

fn cluster_ref(spec: &NodeProviderSpec) -> Option<&ProviderClusterRef> {
    let of_kube_virt = spec.kube_virt.as_ref().map(|provider| &provider.cluster_ref);
    of_kube_virt.or(spec.metal3.as_ref().map(|provider| &provider.cluster_ref))
}

fn check_properties(findings: &mut Findings, field: &str, properties: &Labels) {
    findings.provider_properties(field, properties);
    for (key, value) in properties {
        match key.as_str() {
            labels::NODE_TYPE | labels::NODE_POOL | labels::NODE_PROFILE => {
                findings.forbidden(&entry(field, key), "Hanse sets this label; remove it");
            }
            labels::GPU_COUNT if field == "spec.properties" => {
                findings.forbidden(
                    &entry(field, key),
                    "it describes one node type; set it in that type's properties",
                );
            }
            labels::GPU_COUNT if value.starts_with('+') || value.parse::<std::num::NonZeroU16>().is_err() => {
                findings.invalid(&entry(field, key), value, "must be a number from 1 to 65535");
            }
            labels::CAPACITY_TYPE if ![labels::ON_DEMAND, labels::SPOT].contains(&value.as_str()) => {
                findings.invalid(&entry(field, key), value, "must be on-demand or spot");
            }
            key if LABEL_PROPERTIES.contains(&key) && value.is_empty() => {
                findings.required(&entry(field, key), "set a value, or remove the property");
            }
            key if LABEL_PROPERTIES.contains(&key) => findings.label_value(&entry(field, key), value),
            _ => {}
        }
    }
}

fn check_type_name(findings: &mut Findings, field: &str, provider: &str, name: &str) {
    if name.is_empty() {
        return findings.required(field, "name the node type");
    }

    // Nodes get the name of the NodeType, PROVIDER.NAME, as a label.
    let max = LABEL_MAX.saturating_sub(provider.len() + 1);
    if name.len() > max {
        let problem = format!("must be no more than {max} bytes with this provider's name; shorten either");
        return findings.invalid(field, name, &problem);
    }
    findings.reference(field, name);
}

fn check_type(findings: &mut Findings, field: &str, kind: &str, declared: &ProviderNodeType) {
    let resources = &declared.resources;
    let reserved = &declared.overhead.kube_reserved;
    let resources_field = format!("{field}.resources");
    let reserved_field = format!("{field}.overhead.kubeReserved");
    findings.text(&format!("{field}.displayName"), &declared.display_name);
    check_properties(findings, &format!("{field}.properties"), &declared.properties);
    findings.resources(&resources_field, resources);
    findings.resources(&reserved_field, reserved);
    super::devices::check(findings, &format!("{field}.devices"), &declared.devices, resources);

    for name in ["cpu", "memory"] {
        if amount(resources, name) == Quantity::ZERO {
            findings.required(&entry(&resources_field, name), "set the capacity of one machine");
        }
    }
    for (name, text) in reserved {
        if amount(reserved, name) > amount(resources, name) {
            findings.invalid(
                &entry(&reserved_field, name),
                text,
                "must not exceed the type's resources",
            );
        }
    }

    let replaced = &declared.virtual_machine_template;
    let merged = &declared.merge_virtual_machine_template;
    for (name, owner, is_set) in [
        ("nodeTemplate", "terraform", declared.node_template.is_some()),
        ("virtualMachineTemplate", "kubeVirt", replaced.is_some()),
        ("mergeVirtualMachineTemplate", "kubeVirt", merged.is_some()),
        ("bareMetalHosts", "metal3", declared.bare_metal_hosts.is_some()),
    ] {
        if is_set && kind != owner {
            findings.forbidden(&format!("{field}.{name}"), &format!("only a {owner} provider has it"));
        }
    }

    if let Some(hosts) = &declared.bare_metal_hosts {
        let field = format!("{field}.bareMetalHosts.selector.matchLabels");
        findings.match_labels(&field, &hosts.selector.match_labels);
    }
}

fn check_simulated(findings: &mut Findings, provider: &SimulatedProvider) {
    for (field, seconds) in [
        ("spec.simulated.provisioningSeconds", provider.provisioning_seconds),
        ("spec.simulated.gpuStartupSeconds", provider.gpu_startup_seconds),
    ] {
        if seconds > MAX_SIMULATED_SECONDS {
            findings.invalid(
                field,
                &seconds.to_string(),
                &format!("must be at most {MAX_SIMULATED_SECONDS}"),
            );
        }
    }
    let is_unknown = |name: &&String| provider.node_types.iter().all(|declared| declared.name != **name);
    if let Some(name) = provider.exhausted_node_types.iter().find(is_unknown) {
        findings.invalid("spec.simulated.exhaustedNodeTypes", name, "must be a name in nodeTypes");
    }
}

fn check_terraform(findings: &mut Findings, provider: &TerraformProvider) {
    findings.reference("spec.terraform.credentialsSecret", &provider.credentials_secret);
    if let Some(module) = &provider.node_template {
        check_module(findings, "spec.terraform.nodeTemplate", module);
    }
    if let Some(template) = &provider.node_environment_template {
        let field = "spec.terraform.nodeEnvironmentTemplate";
        if let Some(module) = &template.kubernetes {
            check_module(findings, &format!("{field}.kubernetes"), module);
        }
        let has_deprecated = template.deprecated != TerraformTemplate::default();
        match (&template.infrastructure, has_deprecated) {
            (Some(_), true) => findings.forbidden(field, "set inline, git and timeout only below infrastructure"),
            (Some(module), false) => check_module(findings, &format!("{field}.infrastructure"), module),
            (None, true) => check_module(findings, field, &template.deprecated),
            (None, false) => {}
        }
    }

    for (i, declared) in provider.node_types.iter().enumerate() {
        let field = format!("spec.terraform.nodeTypes[{i}].nodeTemplate");
        match (&declared.node_template, &provider.node_template) {
            (Some(module), _) => check_module(findings, &field, module),
            (None, Some(_)) => {}
            (None, None) => findings.required(&field, "set it here, or in spec.terraform.nodeTemplate"),
        }
    }
}

fn check_module(findings: &mut Findings, field: &str, module: &TerraformTemplate) {
    match (&module.git, module.inline.is_empty()) {
        (Some(git), true) => check_git(findings, &format!("{field}.git"), git),
        (None, false) => {}
        (Some(_), false) | (None, true) => findings.required(field, "set exactly one of inline and git"),
    }
    let is_valid = |timeout: Duration| (Duration::from_secs(1)..=MAX_TIMEOUT).contains(&timeout);
    if !module.timeout.is_empty() && !parse_duration(&module.timeout).is_some_and(is_valid) {
        findings.invalid(
            &format!("{field}.timeout"),
            &module.timeout,
            "must be a duration from 1s to 6h",
        );
    }
}

fn check_git(findings: &mut Findings, field: &str, git: &GitSource) {
    let repository = format!("{field}.repository");
    let authority = git
        .repository
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next());
    let user = authority.and_then(|authority| authority.rsplit_once('@'));
    // These errors do not repeat the URL, because it may contain a secret.
    if git.repository.is_empty() || git.repository.starts_with('-') {
        findings.required(&repository, "set the URL of a Git repository");
    } else if user.is_some_and(|(user, _)| user.contains(':') || git.repository.starts_with("http")) {
        findings.forbidden(&repository, "the URL must not contain credentials");
    }

    let revisions = [("branch", &git.branch), ("tag", &git.tag), ("commit", &git.commit)];
    if revisions.iter().filter(|(_, value)| !value.is_empty()).count() > 1 {
        findings.forbidden(field, "set at most one of branch, tag and commit");
    }
    for (name, value) in revisions {
        if value.starts_with('-') || value.contains(|c: char| !c.is_ascii_graphic() || c == ':') {
            findings.invalid(&format!("{field}.{name}"), value, "must be the name of a Git revision");
        }
    }

    if git.sub_path.starts_with('/') || git.sub_path.split('/').any(|part| part == "..") {
        let problem = "must be a relative path within the repository";
        findings.invalid(&format!("{field}.subPath"), &git.sub_path, problem);
    }
}

fn check_kube_virt(findings: &mut Findings, provider: &KubeVirtProvider) {
    let shared = &provider.virtual_machine_template;
    let remedy = "set the spec of a VirtualMachine";
    let lacks_spec = |template: &Value| !template["spec"].is_object();
    if shared.as_ref().is_some_and(lacks_spec) {
        findings.required("spec.kubeVirt.virtualMachineTemplate.spec", remedy);
    }

    for (i, declared) in provider.node_types.iter().enumerate() {
        let field = |name: &str| format!("spec.kubeVirt.nodeTypes[{i}].{name}");
        let replaced = &declared.virtual_machine_template;
        let merged = &declared.merge_virtual_machine_template;
        match (replaced, merged) {
            (Some(_), Some(_)) => {
                findings.forbidden(
                    &field("mergeVirtualMachineTemplate"),
                    "virtualMachineTemplate is also set",
                );
            }
            (Some(own), None) if lacks_spec(own) => findings.required(&field("virtualMachineTemplate.spec"), remedy),
            (None, _) if shared.is_none() => {
                let remedy = "set it here, or in spec.kubeVirt.virtualMachineTemplate";
                findings.required(&field("virtualMachineTemplate"), remedy);
            }
            (None, Some(patch)) if !patch.is_object() => {
                findings.required(&field("mergeVirtualMachineTemplate"), "set a JSON merge patch");
            }
            (Some(_) | None, _) => {}
        }
    }
}
