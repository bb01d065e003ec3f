//! Deleted projects, and their restore (docs/design/tenants.md#deletion).
//!
//! The objects that are kept stay in the project's namespace, so the record reserves the name. Deleting the record
//! purges them. Until then, the project has no members.

use crate::admission::{AuthzContext, TypedKind};
use crate::columns::{Column, cell, column};
use crate::context::Context;
use crate::kinds::tenants::deleted_virtual_cluster;
use crate::request::SpecialRequest;
use crate::request_schemas::Empty;
use async_trait::async_trait;
use hanse_api::fleet::uptime::Expiry;
use hanse_api::kinds::{DELETED_PROJECTS, KindName, PROJECTS};
use hanse_api::name::project_namespace;
use hanse_api::requests::RestoredTenant;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::deletion::project;
use hanse_api::tenants::{DeletedProject, DeletedVirtualCluster};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Subresource};
use hanse_apiserver::request_info::RequestInfo;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::Value;

const KIND: &KindName = &DELETED_PROJECTS;
const RESTORE: Subresource = Subresource {
    name: "restore",
    kind: "ProjectRestore",
    verbs: &["create"],
    description: "Restores the project, and then each tenant cluster that was deleted with it. `status.tenants` has \
         their `id` and `name`, and an `error` for each one that is still deleted. The caller must also be allowed to \
         create them and the project.",
};

pub(crate) struct DeletedProjects;

#[async_trait]
impl TypedKind for DeletedProjects {
    type Object = DeletedProject;

    const INFO: KindInfo = KindInfo {
        description: "A deleted project that can be restored with its members, tenant clusters, secrets and snapshots \
            until `spec.expires`. Only the server creates these objects. Deleting one purges the data, and frees the \
            name.",
        verbs: &["delete", "deletecollection", "get", "list", "watch"],
        subresources: &[RESTORE],
        ..KindInfo::of::<Self::Object>(KIND)
    };
    const COLUMNS: &[Column<Self::Object>] = &[column("Expires", "Time at which its data is purged", |record| {
        cell(record.spec.expires)
    })];

    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &DeletedProject,
    ) -> ApiResult<DeletePlan> {
        let plan = super::project::contents::delete_plan(backend, authz, object.name(), false).await?;
        Ok(DeletePlan {
            warnings: Vec::new(),
            ..plan
        })
    }
}

/// Returns true if the request is for the `restore` subresource.
pub(crate) fn is_restore(info: &RequestInfo) -> bool {
    (info.group.as_str(), info.version.as_str()) == (KIND.group, KIND.version)
        && (info.resource.as_str(), info.subresource.as_str()) == (KIND.plural, RESTORE.name)
}

/// Handles an authorized request to restore a project.
pub(crate) async fn restore(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let backend = &context.backend;
    let name = &request.info.name;
    AuthzContext::new(context, request.principal)
        .require("create", &PROJECTS, None, "", None)
        .await?;
    request.spec::<Empty>()?;

    let record = context.api::<DeletedProject>().get(name).await?;
    let project_key = ObjectKey::new(&PROJECTS, "", name);
    let refuse = |reason: &str| Box::new(Status::new(Reason::Conflict, format!("project {name:?} {reason}")));
    let expiry = Expiry {
        time: record.spec.expires,
        uptime_seconds: record.spec.expires_uptime_seconds,
    };
    if record.metadata.deletion_timestamp.is_some() || deleted_virtual_cluster::has_passed(backend, expiry).await? {
        return Err(refuse("is being purged, and can no longer be restored"));
    }
    if backend.objects.get(&project_key).await?.is_some() {
        return Err(refuse(
            "is still terminating; it can be restored once its finalizers are removed",
        ));
    }
    let restored = project::restored(&record).ok_or_else(|| refuse("cannot be read; restore a backup instead"))?;

    let mut tenants = renew_tenants(backend, &record).await?;
    let ops = vec![Op::put(project_key, &restored, None)?, record.delete()];
    backend.objects.commit(ops).await?;

    // After a dry run, there is no project to admit them to.
    if !backend.objects.is_dry_run() {
        let namespace = project_namespace(name);
        for tenant in &mut tenants {
            let result =
                deleted_virtual_cluster::undelete(context, request.principal, &namespace, &tenant.id, "").await;
            tenant.error = result.err().map(|status| status.message);
        }
    }

    Ok(request.response(RESTORE.kind, serde_json::json!({ "status": { "tenants": tenants } })))
}

/// Starts the retention of the tenant clusters that were deleted with a project again, so that there is time to restore
/// those that fail.
async fn renew_tenants(backend: &Backend, project: &DeletedProject) -> ApiResult<Vec<RestoredTenant>> {
    let name = &project.metadata.name;
    let now = backend.clock.wall();
    let period = project
        .spec
        .expires
        .since(project.metadata.creation_timestamp.unwrap_or(now));
    let uptime_seconds = deleted_virtual_cluster::uptime_seconds(backend).await?;

    let namespace = project_namespace(name);
    let mut tenants = Vec::new();
    let records = backend.objects.api::<DeletedVirtualCluster>().within(&namespace);
    for mut record in records.select(|record| record.spec.with_project).await? {
        record.spec.expires = Some(now.plus(period));
        record.spec.expires_uptime_seconds = uptime_seconds.saturating_add(period.as_secs());
        backend.objects.commit(vec![record.update()?]).await?;
        let id = record.key.name;
        let name = record.object.spec.name;
        tenants.push(RestoredTenant { id, name, error: None });
    }
    Ok(tenants)
}
