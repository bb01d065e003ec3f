//! The parts of project quotas that belong to admission and to reads. `hanse-quota` enforces the limits.

use crate::admission::{AuthzContext, Change};
use hanse_api::access::{Owner, ProjectSpec};
use hanse_api::json;
use hanse_api::kinds::PROJECTS;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_apiserver::object;
use hanse_state::objects::Objects;
use serde_json::{Value, json};

/// Adds `status.quotas` to a project that has quotas.
pub(super) async fn add_status(objects: &Objects, project: &mut Value) {
    let ProjectSpec { quotas, .. } = json::decode(object::spec(project)).unwrap_or_default();
    if quotas.is_empty() {
        return;
    }
    let name = object::name(project).to_owned();
    match hanse_quota::project_status(objects, &name, &quotas).await {
        Ok(status) => {
            object::member_mut(project, "status").insert("quotas".into(), json!(status));
        }
        Err(error) => tracing::warn!(project = name, %error, "cannot compute the usage of a project's quotas"),
    }
}

/// Keeps members from escaping their quota by giving a tenant cluster to another owner or to no one. They could keep
/// using it with credentials that it has issued.
pub(crate) async fn admit_owner(authz: AuthzContext<'_>, change: &Change<'_, VirtualClusterInstance>) -> ApiResult<()> {
    let Change { old, new, written } = *change;
    let owner_of = |tenant: &VirtualClusterInstance| tenant.spec.owner.clone().unwrap_or_default();
    let owner = owner_of(new);
    let namespace = new.namespace();
    // Creating a tenant cluster for someone else is reserved for a project's administrators in any case.
    if !written.is_update() || owner_of(old) == owner || owner.is_only(authz.principal) {
        return Ok(());
    }

    let quotas = hanse_quota::project_quotas(&authz.backend.objects, namespace).await?;
    if quotas.user.is_empty() {
        return Ok(());
    }

    let (allowed, problem) = if owner == Owner::default() {
        let project = project_of_namespace(namespace);
        let allowed = authz.require("update", &PROJECTS, Some("quotas"), "", project).await;
        (allowed, "its tenant clusters must keep an owner")
    } else {
        let kind = InstanceKind::of(new).instances();
        let allowed = authz.require("create", kind, Some("access"), namespace, None).await;
        (
            allowed,
            "only its administrators may give a tenant cluster to another owner",
        )
    };

    let message = format!("the project has per-user quotas, so {problem}");
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}
