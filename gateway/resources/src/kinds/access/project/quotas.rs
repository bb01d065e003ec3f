//! The parts of project quotas that belong to admission and to reads. `hanse-quota` enforces the limits.

use crate::admission::{AuthzContext, Change};
use hanse_api::access::limits::DEFAULT_GPU_QUOTA;
use hanse_api::access::{Owner, Project};
use hanse_api::json;
use hanse_api::kinds::PROJECTS;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_apiserver::object;
use hanse_state::objects::Objects;
use serde_json::{Value, json};

/// Adds `status.quotas` to a project that has quotas.
pub(super) async fn add_status(objects: &Objects, project: &mut Value) {
    let decoded = json::decode::<Project>(project).map(|decoded| decoded.quotas().into_owned());
    let quotas = decoded.unwrap_or_default();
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

/// Gives a project the default GPU quota when it gets a list of node types. Until then it can have no real machine, and
/// a quota would only cost work. The default is not in the spec, where a manifest without it would remove it.
pub(super) async fn set_default(objects: &Objects, old: Option<&Project>, new: &mut Project) -> ApiResult<()> {
    let has_list = |project: &Project| project.spec.allowed_node_types.is_some();
    if has_list(new) && !old.is_some_and(has_list) {
        let limits = crate::limits::of_project(objects, new).await?;
        // `unlimited` is out of range, and so sets no quota.
        new.status.default_gpu_quota = u32::try_from(limits.get(&DEFAULT_GPU_QUOTA)).ok();
    }
    Ok(())
}

/// Rejects a write of `status.defaultGpuQuota`, by which the caller could raise it.
pub(super) fn validate_status(old: &Project, new: &Project) -> Option<Cause> {
    (old.status.default_gpu_quota != new.status.default_gpu_quota).then(|| {
        let reason = "Forbidden: only the server writes it; set a quota with `hanse quota set`";
        Cause::forbidden("status.defaultGpuQuota", reason)
    })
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
