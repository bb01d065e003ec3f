//! Admission for the Argo CD integration (docs/design/0064-gitops.md).

use crate::admission::AuthzContext;
use hanse_api::access::{Target, changes_grants};
use hanse_api::kinds::{KindName, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::argocd::{ArgoCdSpec, ArgoCdStatus, FIELD};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::object;
use hanse_state::objects::ObjectKey;
use serde_json::{Value, json};

/// Validates a change of `spec.argoCD`, and records the caller as the one whose permissions the integration uses.
pub(super) async fn admit_project(
    authz_context: AuthzContext<'_>,
    old: Option<&Value>,
    new: &mut Value,
) -> ApiResult<()> {
    if old.is_some_and(|old| old["spec"][FIELD] == new["spec"][FIELD]) {
        return Ok(());
    }
    let Some(spec) = hanse_api::json::decode::<ArgoCdSpec>(&new["spec"][FIELD])
        .ok()
        .filter(|spec| spec.enabled)
    else {
        if let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) {
            status.remove(FIELD);
        }
        return Ok(());
    };
    let (project, errors) = (object::name(new), spec.validate());
    if !errors.is_empty() {
        return Err(Box::new(Status::invalid(
            PROJECTS.group,
            PROJECTS.kind,
            project,
            errors,
        )));
    }
    // The controller checks the caller's permissions, but does not know the scope of this request's key. A key that
    // may write the project has all of its tenant clusters in scope.
    if let target @ Target::Cluster { .. } = spec.target(project) {
        authz_context.require_use(&target).await?;
    }
    // The integration acts as this subject, so a team's key must not lend it the rights of the key's creator.
    let enabled_by = authz_context.authorizer.identify(authz_context.principal).await?;
    object::member_mut(new, "status").insert(FIELD.into(), json!(ArgoCdStatus { enabled_by }));
    Ok(())
}

/// Rejects a write of `status.argoCD`, by which the caller could use another user's permissions.
pub(super) fn validate_status(old: &Value, new: &Value) -> Option<Cause> {
    (old["status"][FIELD] != new["status"][FIELD]).then(|| {
        Cause::forbidden(
            "status.argoCD",
            "Forbidden: the server sets it when spec.argoCD changes",
        )
    })
}

/// Lets only a project's administrators change who may access the tenant cluster that receives its keys. A member could
/// otherwise create one with that name, keep a service account token of it, and hand it over to an administrator.
pub(crate) async fn admit_tenant(authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
    let namespace = object::meta_str(new, "namespace");
    let is_change = old.is_some_and(|old| changes_grants(&old["spec"], &new["spec"]));
    let Some(project) = project_of_namespace(namespace).filter(|_| is_change) else {
        return Ok(());
    };
    let project = read(authz_context.backend, &PROJECTS, project).await?;
    if project.unwrap_or_default()["spec"][FIELD]["virtualClusterInstance"] != object::name(new) {
        return Ok(());
    }
    let allowed = authz_context
        .require("create", &VIRTUAL_CLUSTER_INSTANCES, Some("access"), (namespace, None))
        .await;
    let message = "the project's spec.argoCD names this tenant cluster, so only the project's administrators may \
                   change who has access to it";
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}

async fn read(backend: &Backend, kind: &KindName, name: &str) -> ApiResult<Option<Value>> {
    let stored = backend.objects.get(&ObjectKey::new(kind, "", name)).await;
    let stored = stored?;
    stored.as_ref().map(Backend::parse).transpose()
}
