//! Deleted tenant clusters, and their restore (docs/design/tenants.md#deletion).
//!
//! Deleting a record purges the tenant cluster: the `retention` controller drops every key space that has no record. A
//! restore deletes the record in the transaction that creates the tenant cluster, so only one of them can succeed.

use super::template_admission;
use super::virtual_cluster_instance::VirtualClusterInstances;
use crate::adapter::served;
use crate::admission::{AuthzContext, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::context::Context;
use crate::request::SpecialRequest;
use async_trait::async_trait;
use hanse_api::access::{Principal, Project};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::uptime::{Expiry, UPTIME_NAME, Uptime};
use hanse_api::json::encode_over;
use hanse_api::kinds::{
    DELETED_VIRTUAL_CLUSTERS, HANSE_GROUP, KindName, RETAINED_STORES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::DeletedVirtualCluster;
use hanse_api::tenants::config::admission as config_rules;
use hanse_api::tenants::deletion::retention;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{DeletePlan, Hooks};
use hanse_apiserver::kind::{KindInfo, Subresource};
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::{errors, object};
use hanse_state::objects::{ObjectError, ObjectKey, Op, Stored, retry_on_conflict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const KIND: &KindName = &DELETED_VIRTUAL_CLUSTERS;
const TENANTS: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Name of the subresource that restores a tenant cluster.
const RESTORE: &str = "restore";

pub(crate) struct DeletedVirtualClusters;

#[async_trait]
impl TypedKind for DeletedVirtualClusters {
    type Object = DeletedVirtualCluster;

    const INFO: KindInfo = KindInfo {
        description: "A deleted tenant cluster that can be restored with its data and certificates until \
            `spec.expires`. Only the server creates these objects. Deleting one purges the data for good.",
        short_names: &["dvc"],
        verbs: &["delete", "deletecollection", "get", "list", "watch"],
        subresources: &[Subresource {
            name: RESTORE,
            kind: "VirtualClusterRestore",
            verbs: &["create"],
            description: "Restores the tenant cluster, under `spec.name` if that is set. The caller must also be \
                    allowed to create it.",
        }],
        ..KindInfo::of::<Self::Object>(KIND)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Tenant", "Name of the tenant cluster", |record| cell(&record.spec.name)),
        column("Owner", "User or team that owned it", |record| {
            cell(record.spec.owner.as_ref().map(|owner| owner.kind_and_name().1))
        }),
        column("Expires", "Time at which its data is purged", |record| {
            cell(record.spec.expires)
        }),
        wide_column("Cluster", "Connected cluster that hosted it", |record| {
            cell(&record.spec.cluster)
        }),
        wide_column("Automatic", "Whether it was deleted for inactivity", |record| {
            cell(record.spec.automatic)
        }),
    ];

    async fn admit_delete(
        _backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Self::Object,
    ) -> ApiResult<DeletePlan> {
        // A record that cannot be decoded has no name in its spec, and may be an orphan.
        if let Some(authz) = authz.filter(|_| object.spec.orphaned || object.spec.name.is_empty()) {
            admit_orphan(authz, object.name())?;
        }
        Ok(DeletePlan::default())
    }
}

/// Leaves an orphaned key space to administrators. It may come from an earlier project with the same name.
fn admit_orphan(authz: AuthzContext<'_>, id: &str) -> ApiResult<()> {
    if authz.is_admin() {
        return Ok(());
    }
    let reason = "its owner is not known; ask an administrator of the installation to restore or purge it";
    Err(errors::forbidden(KIND, id, reason))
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
    let info = request.info;
    let RestoreSpec { name } = request.spec()?;
    let name = undelete(context, request.principal, &info.namespace, &info.name, &name).await?;
    Ok(request.response("VirtualClusterRestore", json!({ "spec": RestoreSpec { name } })))
}

/// Restores the record `id` as `name`, or under its former name if that is empty. Returns the name.
pub(crate) async fn undelete(
    context: &Context,
    principal: &Principal,
    namespace: &str,
    id: &str,
    name: &str,
) -> ApiResult<String> {
    let authz = AuthzContext::new(context, principal);
    authz.require("create", TENANTS, None, namespace, None).await?;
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
    let backend = &context.backend;
    let objects = &context.backend.objects;
    let record = objects.api::<DeletedVirtualCluster>().within(namespace).get(id).await?;
    let store = objects.api_of(&RETAINED_STORES).within(namespace).get_opt(id).await?;
    let mut store: Stored<TenantStore> = store.ok_or_else(|| Status::not_found(KIND.group, KIND.plural, id))?;
    if record.spec.orphaned {
        admit_orphan(AuthzContext::new(context, principal), id)?;
    }
    check_record(backend, &record, namespace).await?;

    let name = if name.is_empty() { &record.spec.name } else { name };
    let unreadable = |_| {
        let message = format!("the deleted tenant cluster {id:?} cannot be read");
        Status::new(Reason::InternalError, message)
    };
    let tenant = retention::restored(&record, name, backend.clock.wall()).map_err(unreadable)?;

    // A record cannot be edited, so a setting that has become invalid since it was accepted must not block the restore.
    let accepted = config_rules::validate(None, &tenant);
    let mut causes = VirtualClusterInstances::validate(None, &tenant);
    causes.retain(|cause| !accepted.contains(cause));
    errors::require_valid(TENANTS, name, causes)?;

    template_admission::admit_restore(context, principal, &tenant).await?;
    let kind = served::<VirtualClusterInstances>();
    let tenant = encode_over(&record.spec.instance, &tenant).map_err(unreadable)?;
    Hooks::admit_change(context, kind, principal, None, &tenant).await?;
    let guards = Hooks::admit_create(context, kind, &tenant).await?;

    let tenant_key = ObjectKey::new(TENANTS, namespace, name);
    let store_key = ObjectKey::new(&TENANT_STORES, namespace, name);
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

/// Returns the installation's uptime in seconds.
pub(crate) async fn uptime_seconds(backend: &Backend) -> ApiResult<u64> {
    let uptime = backend.objects.api::<Uptime>().get_readable(UPTIME_NAME).await?;
    Ok(uptime.map_or(0, |uptime| uptime.spec.seconds))
}

/// Returns true if an undelete period has passed, both by the clock and in the installation's uptime.
pub(crate) async fn has_passed(backend: &Backend, expiry: Expiry) -> ApiResult<bool> {
    let now = backend.clock.wall();
    Ok(expiry.earliest(now, uptime_seconds(backend).await?) <= now)
}

/// Fails unless the record is still valid and its tenant cluster's object is gone.
async fn check_record(backend: &Backend, record: &DeletedVirtualCluster, namespace: &str) -> ApiResult<()> {
    let spec = &record.spec;
    let project = project_of_namespace(namespace).unwrap_or_default();
    let project = backend.objects.api::<Project>().get(project).await?;
    let has_expired = match spec.expires {
        Some(time) => {
            let uptime_seconds = spec.expires_uptime_seconds;
            has_passed(backend, Expiry { time, uptime_seconds }).await?
        }
        None => false,
    };
    let is_from_earlier_project = !spec.orphaned && spec.project_uid != project.metadata.uid;
    if has_expired || is_from_earlier_project {
        let mut status = Status::not_found(KIND.group, KIND.plural, &record.metadata.name);
        status.message.push_str(": it has expired");
        return Err(Box::new(status));
    }

    let key = ObjectKey::new(TENANTS, namespace, &spec.name);
    let stored = backend.objects.get(&key).await?;
    let original = stored.and_then(|stored| Backend::parse(&stored).ok());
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
