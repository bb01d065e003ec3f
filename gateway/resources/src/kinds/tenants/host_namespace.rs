//! Admission of the host namespace of a tenant cluster or a space (`hanse_api::tenants::host_namespace`).
//!
//! It decides only who may choose a name. Placement and the agent refuse a namespace that is in use.

use crate::admission::{AuthzContext, find};
use hanse_api::access::Project;
use hanse_api::kinds::CLUSTERS;
use hanse_api::name::{check_label, project_of_namespace};
use hanse_api::status::ApiResult;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::host_namespace::{check_name, usual_name};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance, space};
use hanse_apiserver::errors;

const FIELD: &str = "spec.clusterRef.namespace";

/// Gives a new instance the namespace of its project's pattern, and admits a namespace that the caller has chosen.
pub(super) async fn admit(
    authz: AuthzContext<'_>,
    old: Option<&VirtualClusterInstance>,
    new: &mut VirtualClusterInstance,
) -> ApiResult<()> {
    let requested = new.spec.cluster_ref.namespace.clone();
    let is_settled = old.is_some_and(|old| requested.is_empty() || !old.spec.cluster_ref.namespace.is_empty());
    // The namespace of an external tenant cluster only says where to look for it. `adoption` admits an adopted one.
    let kind = InstanceKind::of(new);
    let exists = (kind == InstanceKind::Tenant && is_external(new)) || new.spec.adoption.is_some();
    // Validation rejects an invalid name.
    if is_settled || exists || check_label(new.name()).is_err() {
        return Ok(());
    }

    let project = project_of_namespace(new.namespace()).unwrap_or_default().to_owned();
    let found = find(authz.backend.objects.api::<Project>(), &project).await?;
    let patterns = found
        .and_then(|found| found.object.spec.namespace_pattern)
        .unwrap_or_default();

    let pattern = patterns.of(kind);
    let assigned = match (pattern, kind) {
        ("", InstanceKind::Tenant) => Ok(usual_name(&project, new.name())),
        ("", InstanceKind::Space) => Ok(space::default_namespace(&project, new.name())),
        _ => hanse_template::namespace::render(pattern, new),
    };
    if !requested.is_empty() && assigned.as_ref() != Ok(&requested) {
        return admit_choice(authz, new).await;
    }

    let name = assigned.map_err(|reason| {
        let problem = format!(
            "the namespacePattern of project {project:?} cannot be used: {reason}; change this request, or ask an \
             administrator to change the pattern"
        );
        errors::invalid_field(kind.instances(), new.name(), FIELD, &problem)
    })?;

    // Placement names the namespace of any other tenant cluster, because it may have to add a suffix.
    if kind == InstanceKind::Space || !pattern.is_empty() {
        new.spec.cluster_ref.namespace = name;
    }
    Ok(())
}

/// Reserves the choice of a namespace for those who may update every connected cluster in which it can be created.
async fn admit_choice(authz: AuthzContext<'_>, instance: &VirtualClusterInstance) -> ApiResult<()> {
    let kind = InstanceKind::of(instance).instances();
    let host = &instance.spec.cluster_ref;

    // A space stays in its cluster. A tenant cluster takes its namespace along when it moves or fails over.
    let is_fixed = InstanceKind::of(instance) == InstanceKind::Space && !host.cluster.is_empty();
    let (cluster, scope) = if is_fixed {
        (Some(host.cluster.as_str()), "the connected cluster")
    } else {
        (None, "all connected clusters")
    };

    let allowed = authz.require("update", &CLUSTERS, None, "", cluster).await;
    let reason = format!("{FIELD}: only an administrator of {scope} may set it; omit it");
    allowed.map_err(|_denied| errors::forbidden(kind, instance.name(), &reason))?;

    check_name(&host.namespace).map_err(|reason| {
        let problem = format!("{:?}: {reason}; choose another name", host.namespace);
        errors::invalid_field(kind, instance.name(), FIELD, &problem)
    })
}
