//! Admission for the Argo CD integration (docs/design/management-api.md#gitops-and-argo-cd).

use crate::admission::{AuthzContext, Change, is_stand_in};
use hanse_api::access::{Project, Target};
use hanse_api::kinds::{OIDC_CLIENTS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::services::argocd::ArgoCdStatus;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::errors;

/// Validates a change of `spec.argoCD`, and records the caller as the one whose permissions the integration uses.
pub(super) async fn admit_project(authz: AuthzContext<'_>, old: Option<&Project>, new: &mut Project) -> ApiResult<()> {
    if old.is_some_and(|old| !is_stand_in(&old.metadata) && old.spec.argo_cd == new.spec.argo_cd) {
        return Ok(());
    }
    let Some(spec) = new.spec.argo_cd.if_enabled() else {
        new.status.argo_cd = None;
        return Ok(());
    };
    errors::require_valid(&PROJECTS, new.name(), spec.validate())?;

    // The controller checks the caller's permissions, but does not know the scope of this request's key. A key that
    // may write the project has all of its tenant clusters in scope.
    if let target @ Target::Cluster { .. } = spec.target(new.name()) {
        authz.require_use(&target).await?;
    }

    // The address in the settings will receive the ID tokens of users.
    if spec.enabled_sso().is_some() {
        authz.require("create", &OIDC_CLIENTS, None, "", None).await?;
    }

    // The integration acts as this subject, so a team's key must not lend it the rights of the key's creator.
    let enabled_by = authz.authorizer.identify(authz.principal).await?;
    new.status.argo_cd = Some(ArgoCdStatus { enabled_by });
    Ok(())
}

/// Rejects a write of `status.argoCD`, by which the caller could use another user's permissions.
pub(super) fn validate_status(old: &Project, new: &Project) -> Option<Cause> {
    (old.status.argo_cd != new.status.argo_cd).then(|| {
        Cause::forbidden(
            "status.argoCD",
            "Forbidden: the server sets it when spec.argoCD changes",
        )
    })
}

/// Lets only a project's administrators change who may access the tenant cluster that receives its keys. A member could
/// otherwise create one with that name, keep a service account token of it, and hand it over to an administrator.
pub(crate) async fn admit_tenant(
    authz: AuthzContext<'_>,
    change: &Change<'_, VirtualClusterInstance>,
) -> ApiResult<()> {
    let Change { new, written, .. } = *change;
    let namespace = new.namespace();
    if !(written.is_update() && written.changes_grants()) {
        return Ok(());
    }
    let Some(project) = project_of_namespace(namespace) else {
        return Ok(());
    };

    let project = authz.backend.objects.api::<Project>().get_opt(project).await?;
    if project.is_none_or(|project| project.spec.argo_cd.virtual_cluster_instance != new.name()) {
        return Ok(());
    }

    let allowed = authz
        .require("create", &VIRTUAL_CLUSTER_INSTANCES, Some("access"), namespace, None)
        .await;
    let message = "the project's spec.argoCD names this tenant cluster, so only the project's administrators may \
                   change who has access to it";
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}
