//! Validation of node providers, profiles, claims and GPU reservations. Each function returns all errors. `old` is the
//! current object of an update.

mod devices;
mod health;
mod provider;
#[cfg(test)]
mod tests;

pub use provider::{MAX_NODE_TYPES, validate_provider};

use super::claim::{NodeClaimSpec, POOL_NAME_SEPARATOR};
use super::{GpuReservation, NodeClaim, NodeProfile};
use crate::nodes::findings::Findings;
use crate::status::Cause;

/// Validates a node profile.
pub fn validate_profile(profile: &NodeProfile) -> Vec<Cause> {
    let mut findings = Findings::default();
    let spec = &profile.spec;
    // Nodes get the name as a label.
    findings.label_value("metadata.name", &profile.metadata.name);
    findings.text("spec.displayName", &spec.display_name);
    findings.text("spec.description", &spec.description);
    findings.node_labels("spec.nodeLabels", &spec.node_labels);
    findings.texts("spec.nodeAnnotations", &spec.node_annotations);
    findings.taints("spec.taints", &spec.taints);
    findings.taints("spec.startupTaints", &spec.startup_taints);
    health::check_profile(&mut findings, spec);
    findings.0
}

/// Validates a node claim.
pub fn validate_claim(old: Option<&NodeClaim>, new: &NodeClaim) -> Vec<Cause> {
    let mut findings = Findings::default();
    findings.text("spec.displayName", &new.spec.display_name);
    health::check_power(&mut findings, old, new);

    let request = |claim: &NodeClaim| NodeClaimSpec {
        display_name: String::new(),
        power: new.spec.power.clone(),
        ..claim.spec.clone()
    };
    match old {
        Some(old) if request(old) != request(new) => {
            findings.forbidden(
                "spec",
                "only displayName and power can be changed; create another claim",
            );
        }
        Some(_) => {}
        None => {
            findings.dns_label("metadata.name", &new.metadata.name);
            if new.metadata.name.contains(POOL_NAME_SEPARATOR) {
                let problem = "two hyphens in a row are reserved for the nodes of pools; choose another name";
                findings.forbidden("metadata.name", problem);
            }
            check_request(&mut findings, &new.spec);
        }
    }
    findings.0
}

fn check_request(findings: &mut Findings, spec: &NodeClaimSpec) {
    findings.reference("spec.providerRef", &spec.provider_ref);
    findings.reference("spec.typeRef", &spec.type_ref);
    findings.reference("spec.vClusterRef", &spec.v_cluster_ref);
    findings.reference("spec.profileRef", &spec.profile_ref);
    findings.requirements("spec.requirements", "key", &spec.requirements);
    findings.resources("spec.desiredCapacity", &spec.desired_capacity);
    super::user_data::check(findings, spec);
    findings.node_labels("spec.nodeLabels", &spec.node_labels);
    findings.taints("spec.taints", &spec.taints);
    findings.taints("spec.startupTaints", &spec.startup_taints);

    let for_provider = [
        ("spec.typeRef", spec.type_ref.is_empty()),
        ("spec.requirements", spec.requirements.is_empty()),
        ("spec.desiredCapacity", spec.desired_capacity.is_empty()),
        ("spec.properties", spec.properties.is_empty()),
    ];
    let for_node = [
        ("spec.profileRef", spec.profile_ref.is_empty()),
        ("spec.nodeLabels", spec.node_labels.is_empty()),
        ("spec.taints", spec.taints.is_empty()),
        ("spec.startupTaints", spec.startup_taints.is_empty()),
    ];
    for (needed, reference, fields) in [
        ("spec.providerRef", &spec.provider_ref, for_provider),
        ("spec.vClusterRef", &spec.v_cluster_ref, for_node),
    ] {
        for (field, is_empty) in fields {
            if reference.is_empty() && !is_empty {
                findings.forbidden(field, &format!("it has no effect without {needed}"));
            }
        }
    }
}

/// Validates a GPU reservation. An update may only shrink it, so that it always fits beside the others.
pub fn validate_reservation(old: Option<&GpuReservation>, new: &GpuReservation) -> Vec<Cause> {
    let mut findings = Findings::default();
    let spec = &new.spec;
    findings.dns_label("spec.project", &spec.project);
    findings.label_value("spec.model", &spec.model);
    if spec.model.is_empty() {
        findings.required("spec.model", "name a GPU model, such as h100");
    }
    if spec.gpus == 0 {
        findings.required("spec.gpus", "reserve at least one GPU");
    }

    let created = new.metadata.creation_timestamp.filter(|_| old.is_none());
    match spec.end {
        None => findings.required("spec.end", "set the end of the window"),
        Some(end) if Some(end) <= spec.start.max(created) => {
            findings.invalid(
                "spec.end",
                &end.to_string(),
                "must be after the start, and in the future",
            );
        }
        Some(_) => {}
    }

    if let Some(old) = old.map(|old| &old.spec) {
        for (field, is_allowed) in [
            ("spec.project", spec.project == old.project),
            ("spec.model", spec.model == old.model),
            ("spec.gpus", spec.gpus <= old.gpus),
            ("spec.start", spec.start >= old.start),
            ("spec.end", spec.end <= old.end),
        ] {
            if !is_allowed {
                findings.forbidden(field, "a reservation can only shrink; create another one for the rest");
            }
        }
    }
    findings.0
}
