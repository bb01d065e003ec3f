//! Admission of the store group that a new tenant cluster requests, and of a move to another one.

use super::inventory::{Inventory, drained_regions};
use crate::admission::{Change, find};
use crate::context::Context;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::fleet::store_choice::{StoreChoice, StoreRequest};
use hanse_api::fleet::store_status::ABORTED;
use hanse_api::fleet::{Cluster, MigrationPhase, Server, StoreGroup, StoreStatus, TenantStore};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::quantity::format_bytes;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::{definition, template_name};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_state::objects::{ObjectError, Objects};

/// Free space that each server of the target needs, as a multiple of the data: it is in the log and in the store.
const SPACE_FACTOR: u64 = 2;

/// Returns the groups that `project` may use, including those that are still being created.
pub(super) async fn allowed_groups(objects: &Objects, project: &Project) -> Result<Vec<StoreGroup>, ObjectError> {
    let servers = objects.api::<Server>().select(|_| true).await?;
    let region_of = |name: &str| {
        servers
            .iter()
            .find(|s| s.name() == name)
            .map(|s| s.spec.region.as_str())
    };
    let mut groups = objects.api::<StoreGroup>().local().select(|_| true).await?;
    groups.retain(|g| g.metadata.deletion_timestamp.is_none() && project.spec.residency.allows_group(g, region_of));
    Ok(groups.into_iter().map(|group| group.object).collect())
}

/// Rejects a new tenant cluster for which there is no store group. A restored one keeps its group.
pub(in crate::kinds) async fn admit_tenant(
    backend: &Backend,
    change: &Change<'_, VirtualClusterInstance>,
) -> ApiResult<()> {
    let objects = &backend.objects;
    let tenant = change.new;
    let request = StoreRequest::of(&tenant.spec.settings);
    if change.written.is_update() || tenant.status.deletion.restores > 0 {
        return Ok(());
    }

    // The admission of the placement policy has brought the local replica up to date.
    let name = project_of_namespace(tenant.namespace()).unwrap_or_default();
    let project = find(objects.api::<Project>().local(), name).await?;
    let Some(project) = project.filter(|p| p.spec.residency.is_bound() || request != StoreRequest::default()) else {
        return Ok(());
    };

    let host = find(objects.api::<Cluster>().local(), &tenant.spec.cluster_ref.cluster).await?;
    let host = host.as_ref().filter(|host| project.spec.allows_cluster(host.name()));
    let requested = tenant.spec.settings.region.as_deref();
    let region = host.map(|host| host.spec.region.as_str()).or(requested);

    let all = allowed_groups(objects, &project).await?;
    let residency = &project.spec.residency;
    let groups = all.iter().collect();
    let chosen = StoreChoice { residency, groups }.choose(request, region.filter(|region| !region.is_empty()));
    let Err(problem) = chosen else {
        return Ok(());
    };

    let field = if request.group.is_empty() {
        "spec.store"
    } else {
        "spec.storeGroup"
    };
    Err(errors::invalid_field(
        &VIRTUAL_CLUSTER_INSTANCES,
        tenant.name(),
        field,
        &problem,
    ))
}

/// Returns the reason why `tenant`, which has no host, cannot have its data together with a host in `region`.
pub(super) async fn first_host_problem(
    objects: &Objects,
    project: &Project,
    tenant: &VirtualClusterInstance,
    region: &str,
) -> Result<Option<String>, ObjectError> {
    let groups = allowed_groups(objects, project).await?;

    // A restored tenant cluster keeps its group, and so does one whose placement has begun.
    let stores = objects.api::<TenantStore>().within(tenant.namespace());
    let retained = stores.get_opt(tenant.name()).await?.map(|store| store.spec.group_id());
    let kept = groups.iter().find(|group| match retained {
        Some(id) => group.status.id == id,
        None => group.name() == tenant.status.store.group,
    });
    if kept.is_some() || retained.is_some() {
        let elsewhere = kept.filter(|group| group.spec.is_regional() && group.spec.region != region);
        let home = elsewhere.map(|group| &group.spec.region);
        return Ok(home.map(|home| format!("its data is stored only in region {home}; choose a cluster there")));
    }

    let choice = StoreChoice {
        residency: &project.spec.residency,
        groups: groups.iter().collect(),
    };
    Ok(choice
        .choose(StoreRequest::of(&tenant.spec.settings), Some(region))
        .err())
}

/// Returns a warning if the request of a tenant cluster changes after it has had its effect.
pub(in crate::kinds) fn warning(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Option<String> {
    let is_late = !old.status.placement.cluster.is_empty()
        && StoreRequest::of(&old.spec.settings) != StoreRequest::of(&new.spec.settings);
    is_late.then(|| "the spec chooses only the first store group; run `hanse move NAME --store-group GROUP`".into())
}

/// Aborts the move in `status`, or returns the reason why that is not possible.
pub(super) fn abort(status: &mut StoreStatus, is_admin: bool, now: Timestamp) -> Option<&'static str> {
    match status
        .migration
        .as_mut()
        .filter(|migration| migration.target != status.group)
    {
        None => {
            return Some(
                "is not moving to another store group; to undo a change of host, run `hanse move NAME --to CLUSTER`",
            );
        }
        Some(migration) if migration.automatic && !is_admin => {
            return Some("is moving automatically, which only an administrator can abort");
        }
        Some(migration) if migration.phase == MigrationPhase::Pending => status.fail(ABORTED, now),
        Some(migration) => (migration.phase, status.error) = (MigrationPhase::Aborting, ABORTED.to_owned()),
    }
    None
}

/// Returns the reason why `tenant` cannot move to another store group at present, with the remedy.
pub(super) fn state_problem(tenant: &VirtualClusterInstance, from: &str, is_admin: bool) -> Option<&'static str> {
    let status = &tenant.status;
    let defined = &definition(tenant).instance_template.spec;
    let is_defined = defined.contains_key("store") || defined.contains_key("storeGroup");
    Some(if tenant.metadata.deletion_timestamp.is_some() {
        "is being deleted, so it cannot be moved"
    } else if status.store.group.is_empty() {
        "has no store group yet; wait until it is placed"
    } else if !from.is_empty() && from != status.store.group {
        "is in another store group; correct or omit `from`"
    } else if status.store.migration.is_some() {
        "is moving to another store group; wait, or run `hanse move NAME --abort`"
    } else if is_defined && template_name(tenant).is_some() && !is_admin {
        "has its store from its template; ask an administrator to move it"
    } else {
        return None;
    })
}

/// Returns the reason why the store group `name` cannot take `tenant`, with the remedy.
pub(super) async fn target_problem(
    context: &Context,
    tenant: &VirtualClusterInstance,
    name: &str,
) -> Result<Option<String>, ObjectError> {
    if name == tenant.status.store.group {
        return Ok(Some(
            "it already stores the tenant cluster; choose another store group".to_owned(),
        ));
    }

    let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
    let objects = &context.backend.objects;
    let project = context.api::<Project>().get(project).await?;
    let all = allowed_groups(objects, &project).await?;
    let groups = all.iter().filter(|group| group.status.established).collect();
    let choice = StoreChoice {
        residency: &project.spec.residency,
        groups,
    };
    let target = match choice.choose(StoreRequest::named(name), None) {
        Ok(target) => target,
        Err(problem) => return Ok(Some(problem)),
    };

    let region = target
        .filter(|group| group.spec.is_regional())
        .map(|group| &group.spec.region);
    if let Some(region) = region
        && *region != tenant.status.store.region
        && drained_regions(objects).await?.contains(region)
    {
        return Ok(Some(format!("region {region} is drained; choose another group")));
    }

    if let Some(region) = region.filter(|region| **region != tenant.status.placement.region) {
        let mut moved = Box::new(tenant.clone());
        moved.status.store.region.clone_from(region);
        let hosts = match Inventory::read(objects).await?.candidates(&project, &moved) {
            Ok(hosts) => hosts,
            Err(problem) => return Ok(Some(problem.0)),
        };
        let can_follow = hosts.iter().any(|host| {
            host.region == *region && host.allowed && host.region_allowed && host.runtime_problem.is_none()
        });
        if !can_follow {
            return Ok(Some(format!(
                "the control plane cannot follow it to region {region}; choose another group"
            )));
        }
    }

    let state = context.inspector.tenants.describe(&tenant.metadata.uid).await?;
    let needed = state.bytes * SPACE_FACTOR;
    let mut servers = context.cluster_status.sampled_servers().await;
    servers.retain(|server| target.is_none_or(|group| group.spec.has_member(server.name())));
    let is_full = servers
        .iter()
        .filter_map(|server| server.status.free_bytes)
        .any(|free| free < needed);
    if !is_full {
        return Ok(None);
    }

    let needed = format_bytes(needed);
    Ok(Some(format!(
        "each of its servers needs {needed} of free space; ask an administrator for more, or choose another"
    )))
}
