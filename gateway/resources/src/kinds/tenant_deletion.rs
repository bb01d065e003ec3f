//! Admission of a tenant cluster's deletion, and of the changes that lead to it.

use crate::admission::{AuthzContext, TypedChange};
use crate::limits;
use hanse_api::access::ObjectAccess;
use hanse_api::deletion::{auto, retention};
use hanse_api::kinds::{PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::limits::UNDELETE_SECONDS;
use hanse_api::name::project_of_namespace;
use hanse_api::resources::VirtualClusterInstance;
use hanse_api::resources::deletion::ANNOTATION_FIRST_OWNER;
use hanse_api::status::ApiResult;
use hanse_api::tenant_config::TenantConfig;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::typed;
use hanse_apiserver::object;
use serde_json::Value;
use std::time::Duration;

/// Requires `delete` on a tenant cluster for an update that can make it be deleted sooner.
pub(super) async fn admit_auto_deletion(
    authz_context: AuthzContext<'_>,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    if old.is_none() {
        return Ok(());
    }
    let object = (object::meta_str(new, "namespace"), Some(object::name(new)));
    let Err(mut status) = authz_context
        .require("delete", &VIRTUAL_CLUSTER_INSTANCES, None, object)
        .await
    else {
        return Ok(());
    };
    let TypedChange { old, new } = TypedChange::<VirtualClusterInstance>::decode(old, new)?;
    let (before, after) = (TenantConfig::of(&old), TenantConfig::of(&new));
    if !auto::hastens_deletion((&old.metadata, &before), (&new.metadata, &after)) {
        return Ok(());
    }
    status
        .message
        .push_str("; that is needed because the change can make it be deleted for inactivity sooner");
    Err(status)
}

/// Maintains the annotation that names the first owner, whatever the client sends. `old` is `None` for a create.
pub(super) fn track_first_owner(old: Option<&Value>, new: &mut Value) {
    let first = old.and_then(
        |old| match old["metadata"]["annotations"][ANNOTATION_FIRST_OWNER].as_str() {
            Some(first) => Some(first.to_owned()),
            None => Some(retention::owner_id(Some(&ObjectAccess::from_spec(&old["spec"]).owner)))
                .filter(|owner| *owner != retention::owner_id(Some(&ObjectAccess::from_spec(&new["spec"]).owner))),
        },
    );
    if let Some(first) = first {
        object::member_mut(&mut new["metadata"], "annotations").insert(ANNOTATION_FIRST_OWNER.into(), first.into());
    } else if let Some(annotations) = new.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(ANNOTATION_FIRST_OWNER);
    }
}

/// Returns the warning that tells the client until when the deletion can be undone, if it can.
pub(super) async fn undelete_notice(backend: &Backend, object: &Value) -> ApiResult<Option<String>> {
    let Some(vci) = typed::<VirtualClusterInstance>(object).ok().filter(retention::has_run) else {
        return Ok(None);
    };
    if hanse_api::external::is_external(&vci) {
        return Ok(Some("it is external, so its vCluster keeps running".to_owned()));
    }
    let project = project_of_namespace(object::meta_str(object, "namespace")).unwrap_or_default();
    let values = limits::load(&backend.objects, &PROJECTS, project).await;
    let seconds = values?.get(&UNDELETE_SECONDS);
    let (name, until) = (
        object::name(object),
        backend.clock.wall().plus(Duration::from_secs(seconds)),
    );
    let notice = format!("its data is kept until {until}; restore it with `hanse undelete {name} --project {project}`");
    Ok((seconds > 0).then_some(notice))
}
