//! Deleted tenant clusters, and their restore (docs/design/0039-deletion.md).
//!
//! Deleting a record purges the tenant cluster: the `retention` controller drops every key space that has no record. A
//! restore deletes the record in the transaction that creates the tenant cluster, so only one of them can succeed.

use super::template_admission;
use super::virtual_cluster_instance::VirtualClusterInstances;
use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use crate::request::SpecialRequest;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::deletion::retention;
use hanse_api::kinds::{
    DELETED_VIRTUAL_CLUSTERS, HANSE_GROUP, KindName, RETAINED_STORES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::{DeletedVirtualCluster, DeletedVirtualClusterSpec, Project, TenantStore};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{DeletePlan, Hooks};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, column, wide_column};
use hanse_apiserver::object;
use hanse_apiserver::request_info::RequestInfo;
use hanse_state::objects::{ObjectError, ObjectKey, Op, Stored, retry_on_conflict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const KIND: &KindName = &DELETED_VIRTUAL_CLUSTERS;
const TENANTS: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Name of the subresource that restores a tenant cluster.
const RESTORE: &str = "restore";

pub(super) struct DeletedVirtualClusters;

impl Kind for DeletedVirtualClusters {
    fn names(&self) -> &'static KindName {
        KIND
    }

    fn singular(&self) -> &'static str {
        "deletedvirtualcluster"
    }

    fn description(&self) -> &'static str {
        "A deleted tenant cluster that can be restored with its data and certificates until `spec.expires`. Only the \
         server creates these objects. Deleting one purges the data for good."
    }

    fn short_names(&self) -> &'static [&'static str] {
        &["dvc"]
    }

    fn verbs(&self) -> &'static [&'static str] {
        &["delete", "deletecollection", "get", "list", "watch"]
    }

    fn has_status(&self) -> bool {
        false
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[Subresource {
            name: RESTORE,
            kind: "VirtualClusterRestore",
            verbs: &["create"],
            description: "Restores the tenant cluster, under `spec.name` if that is set. The caller must also be \
                 allowed to create it.",
        }]
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas {
            spec: KindSchemas::of::<DeletedVirtualClusterSpec, ()>().spec,
            ..KindSchemas::default()
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Tenant", "Name of the tenant cluster"),
            column("Owner", "User or team that owned it"),
            column("Expires", "Time at which its data is purged"),
            wide_column("Cluster", "Connected cluster that hosted it"),
            wide_column("Automatic", "Whether it was deleted for inactivity"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let owner = match cell(object, "/spec/owner/team") {
            team if team == "" => cell(object, "/spec/owner/user"),
            team => team,
        };
        vec![
            cell(object, "/spec/name"),
            owner,
            cell(object, "/spec/expires"),
            cell(object, "/spec/cluster"),
            cell(object, "/spec/automatic"),
        ]
    }

    fn validate(&self, _object: &Value) -> Vec<Cause> {
        Vec::new()
    }
}

#[async_trait]
impl KindHooks for DeletedVirtualClusters {
    async fn admit_delete(
        &self,
        _backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        if let Some(authz_context) = authz_context.filter(|_| object["spec"]["orphaned"] == true) {
            admit_orphan(authz_context, object::name(object))?;
        }
        Ok(DeletePlan::default())
    }
}

/// Leaves an orphaned key space to administrators. It may come from an earlier project with the same name.
fn admit_orphan(authz_context: AuthzContext<'_>, id: &str) -> ApiResult<()> {
    if authz_context.is_admin() {
        return Ok(());
    }
    let reason = "its owner is not known; ask an administrator of the installation to restore or purge it";
    Err(Box::new(Status::forbidden(KIND.group, KIND.plural, id, reason)))
}

/// Returns true if the request is for the `restore` subresource.
pub(crate) fn is_restore(info: &RequestInfo) -> bool {
    (info.group.as_str(), info.version.as_str()) == (HANSE_GROUP, "v1")
        && (info.resource.as_str(), info.subresource.as_str()) == (KIND.plural, RESTORE)
}

/// The `spec` of a VirtualClusterRestore.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct RestoreSpec {
    name: String,
}

/// Handles an authorized request to restore a tenant cluster.
pub(crate) async fn restore(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let (info, RestoreSpec { name }) = (request.info, request.spec()?);
    let name = undelete(context, request.principal, &info.namespace, &info.name, &name).await?;
    Ok(request.response("VirtualClusterRestore", json!({ "spec": RestoreSpec { name } })))
}

/// Restores the record `id` as `name`, or under its former name if that is empty. Returns the name.
pub(super) async fn undelete(
    context: &Context,
    principal: &Principal,
    namespace: &str,
    id: &str,
    name: &str,
) -> ApiResult<String> {
    let authz = AuthzContext::new(context, principal);
    authz.require("create", TENANTS, None, (namespace, None)).await?;
    Ok(retry_on_conflict(|| Box::pin(try_undelete(context, principal, namespace, id, name))).await?)
}

/// Admits a restore like the creation of the tenant cluster, and commits it.
async fn try_undelete(
    context: &Context,
    principal: &Principal,
    namespace: &str,
    id: &str,
    name: &str,
) -> Result<String, ObjectError> {
    let (backend, objects) = (&context.backend, &context.backend.objects);
    let key = |kind: &KindName, name: &str| ObjectKey::new(kind, namespace, name);
    let record = objects.api::<DeletedVirtualCluster>().within(namespace).get(id).await?;
    let store = objects.api_of(&RETAINED_STORES).within(namespace).get_opt(id).await?;
    let mut store: Stored<TenantStore> = store.ok_or_else(|| Status::not_found(KIND.group, KIND.plural, id))?;
    if record.spec.orphaned {
        admit_orphan(AuthzContext::new(context, principal), id)?;
    }
    check_record(backend, &record, namespace).await?;
    let name = if name.is_empty() { &record.spec.name } else { name };
    let tenant = retention::restored(&record, name, backend.clock.wall()).map_err(|_| {
        let message = format!("the deleted tenant cluster {id:?} cannot be read");
        Status::new(Reason::InternalError, message)
    })?;
    let tenant = json!(tenant);
    let kind = &VirtualClusterInstances;
    let errors = kind.validate(&tenant);
    if !errors.is_empty() {
        return Err(Status::invalid(TENANTS.group, TENANTS.kind, name, errors).into());
    }
    template_admission::admit_restore(context, principal, &tenant).await?;
    Hooks::admit_change(context, kind, principal, None, &tenant).await?;
    let guards = Hooks::admit_create(context, kind, &tenant).await?;
    let (tenant_key, store_key) = (key(TENANTS, name), key(&TENANT_STORES, name));
    for key in [&tenant_key, &store_key] {
        if backend.objects.get(key).await?.is_some() {
            let mut status = Status::already_exists(TENANTS.group, TENANTS.plural, name);
            status.message.push_str("; restore it under another name");
            return Err(status.into());
        }
    }
    store.kind = TENANT_STORES.kind.to_owned();
    store.metadata.name = name.to_owned();
    let ops = vec![
        Op::put(tenant_key, &tenant, None)?,
        Op::put(store_key, &store.object, None)?,
        record.delete(),
        store.delete(),
    ];
    objects.commit([ops, guards].concat()).await?;
    Ok(name.to_owned())
}

/// Fails unless the record is still valid and its tenant cluster's object is gone.
async fn check_record(backend: &Backend, record: &DeletedVirtualCluster, namespace: &str) -> ApiResult<()> {
    let (spec, project) = (&record.spec, project_of_namespace(namespace).unwrap_or_default());
    let project = backend.objects.api::<Project>().get(project).await?;
    let has_expired = spec.expires.is_some_and(|expires| expires <= backend.clock.wall());
    if has_expired || !spec.orphaned && spec.project_uid != project.metadata.uid {
        let mut status = Status::not_found(KIND.group, KIND.plural, &record.metadata.name);
        status.message.push_str(": it has expired");
        return Err(Box::new(status));
    }
    let stored = backend
        .objects
        .get(&ObjectKey::new(TENANTS, namespace, &spec.name))
        .await;
    let original = stored?.and_then(|stored| Backend::parse(&stored).ok());
    // Two objects must not have the same UID.
    match original.filter(|original| object::meta_str(original, "uid") == spec.uid) {
        Some(original) if object::is_terminating(&original) => {
            let finalizers = object::finalizers(&original).join(", ");
            let message = format!(
                "tenant cluster {:?} is still terminating; it can be restored once these finalizers are removed: \
                 {finalizers}",
                spec.name
            );
            Err(Box::new(Status::new(Reason::Conflict, message)))
        }
        // If it is live, a concurrent restore has deleted the record, and the commit fails.
        Some(_) | None => Ok(()),
    }
}
