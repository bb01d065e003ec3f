//! The node type of a claim that a user created.

use crate::blocker::{Blocker, clip};
use crate::machine::allocation;
use crate::occupancy::Occupancy;
use hanse_api::access::Project;
use hanse_api::nodes::claim::{Allocation, NodeClaimSpec};
use hanse_api::nodes::gpus::includes_gpu;
use hanse_api::nodes::labels::GPU_MODEL;
use hanse_api::nodes::properties::resolve;
use hanse_api::nodes::scheduling::{Operator, Requirement};
use hanse_api::nodes::{NodeType, amount};

/// Returns the allocation of the cheapest type that meets `spec` and that `project` may claim. A type with GPUs is
/// chosen only if the claim names it, requires a GPU model, or desires a GPU. `region` applies if the type has none.
///
/// # Errors
///
/// Returns the reason why no type can be chosen now.
pub fn choose_type(
    spec: &NodeClaimSpec,
    region: &str,
    project: &Project,
    types: &[&NodeType],
    occupancy: &Occupancy,
) -> Result<Allocation, Blocker> {
    let provider = clip(&spec.provider_ref);
    let types = Vec::from_iter(types.iter().map(|t| resolve(t, &spec.properties, &spec.requirements)));
    let mut candidates: Vec<&NodeType> = types.iter().map(AsRef::as_ref).collect();

    let mut narrow = |reason, problem: &str, keep: &dyn Fn(&NodeType) -> bool| {
        candidates.retain(|node_type| keep(node_type));
        if candidates.is_empty() {
            let message = format!("no node type of provider {provider} {problem}");
            return Err(Blocker::new(reason, message));
        }
        Ok(())
    };

    let problem = "is available; check spec.providerRef and the status of the NodeProvider";
    narrow("NoNodeTypeMatches", problem, &|t| {
        t.spec.provider_ref == spec.provider_ref
    })?;

    let problem = "has the name in spec.typeRef; use the name of a NodeType, such as <provider>.<type>";
    narrow("NoNodeTypeMatches", problem, &|t| {
        spec.type_ref.is_empty() || t.metadata.name == spec.type_ref
    })?;

    let problem = "meets spec.requirements; compare them with the properties of the node types";
    narrow("NoNodeTypeMatches", problem, &|t| {
        spec.requirements.iter().all(|r| r.matches(&t.spec.properties))
    })?;

    let desired = &spec.desired_capacity;
    let problem = "has the resources in spec.desiredCapacity; check their names, or ask for less";
    narrow("NoNodeTypeFits", problem, &|t| {
        desired
            .keys()
            .all(|name| amount(desired, name) <= amount(&t.spec.resources, name))
    })?;

    let requires_model = |r: &Requirement| r.key == GPU_MODEL && matches!(r.operator, Operator::In | Operator::Exists);
    let wants_gpu = !spec.type_ref.is_empty() || includes_gpu(desired) || spec.requirements.iter().any(requires_model);
    let problem = "matches and has no GPUs; request a GPU in spec.desiredCapacity, or set spec.typeRef";
    narrow("GpuNotRequested", problem, &|t| {
        wants_gpu || !includes_gpu(&t.spec.resources)
    })?;

    candidates.sort_by_key(|&t| {
        (
            !project.spec.allows_node_type(&t.metadata.name),
            t.spec.cost,
            &t.metadata.name,
        )
    });

    let permitted = candidates.iter().find(|t| occupancy.check(project, t).is_ok());
    // If none is permitted, the cheapest one explains why. There is one, or `narrow` would have failed.
    let chosen = permitted.unwrap_or(&candidates[0]);
    occupancy.check(project, chosen).map(|()| allocation(chosen, region))
}
