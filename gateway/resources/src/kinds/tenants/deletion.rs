//! Admission of a tenant cluster's deletion, and of the changes that lead to it.

use crate::admission::{AuthzContext, is_stand_in};
use crate::limits;
use hanse_api::access::limits::UNDELETE_SECONDS;
use hanse_api::kinds::PROJECTS;
use hanse_api::name::project_of_namespace;
use hanse_api::status::ApiResult;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::deletion::{auto, retention};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use std::time::Duration;

/// Requires `delete` on a tenant cluster or a space for an update that can make it be deleted sooner.
pub(crate) async fn admit_auto_deletion(
    authz: AuthzContext<'_>,
    old: Option<&VirtualClusterInstance>,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let Some(old) = old else {
        return Ok(());
    };
    let kind = InstanceKind::of(new).instances();
    let allowed = authz.require("delete", kind, None, new.namespace(), Some(new.name()));
    let Err(mut status) = allowed.await else {
        return Ok(());
    };

    let before = TenantConfig::of(old);
    let after = TenantConfig::of(new);
    if !auto::hastens_deletion(&old.metadata, &before, &new.metadata, &after) {
        return Ok(());
    }

    status
        .message
        .push_str("; that is needed because the change can make it be deleted for inactivity sooner");
    Err(status)
}

/// Records the first owner, if an update is the first change of ownership.
pub(crate) fn track_first_owner(old: Option<&VirtualClusterInstance>, new: &mut VirtualClusterInstance) {
    let Some(old) = old.filter(|old| !is_stand_in(&old.metadata)) else {
        return;
    };

    let previous = retention::owner_id(old.spec.owner.as_ref());
    if previous != retention::owner_id(new.spec.owner.as_ref()) {
        new.status.first_owner.get_or_insert(previous);
    }
}

/// Returns the warning that tells the client until when the deletion can be undone, if it can.
pub(crate) async fn undelete_notice(backend: &Backend, vci: &VirtualClusterInstance) -> ApiResult<Option<String>> {
    if !retention::has_run(vci) {
        return Ok(None);
    }
    if hanse_api::tenants::external::is_external(vci) {
        return Ok(Some("it is external, so its vCluster keeps running".to_owned()));
    }
    if hanse_api::tenants::adoption::is_released_by_deletion(vci) {
        return Ok(Some("it was adopted, so its vCluster keeps running".to_owned()));
    }

    let project = project_of_namespace(vci.namespace()).unwrap_or_default();
    let values = limits::load(&backend.objects, &PROJECTS, project).await?;
    let seconds = values.get(&UNDELETE_SECONDS);

    let name = vci.name();
    let until = backend.clock.wall().plus(Duration::from_secs(seconds));
    let notice =
        format!("its API objects are kept until {until}; restore it with `hanse undelete {name} --project {project}`");
    Ok((seconds > 0).then_some(notice))
}
