//! Admission of a tenant cluster that asks for a standby, and of the deletion of a connected cluster that runs one.

use super::inventory::Inventory;
use super::stores::allowed_groups;
use crate::admission::{Change, find};
use crate::context::Context;
use hanse_api::access::Project;
use hanse_api::fleet::Routes;
use hanse_api::fleet::intent::Runtime;
use hanse_api::fleet::placement::{self, Candidate, PlacementError, PrimaryHost, Rules, check_standby};
use hanse_api::fleet::store_choice::{StoreChoice, StoreRequest};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::{Settings, VirtualClusterInstance};
use hanse_apiserver::errors;
use hanse_state::objects::Objects;

/// Rejects a tenant cluster that begins to ask for a standby, or narrows the regions of one, if no host could run it.
pub(in crate::kinds) async fn admit_tenant(
    context: &Context,
    change: &Change<'_, VirtualClusterInstance>,
) -> ApiResult<()> {
    let Change { old, new, written } = *change;
    let before: &Settings = &old.spec.settings;
    let after: &Settings = &new.spec.settings;
    let is_kept = if written.is_update() {
        before.standby == after.standby && before.placement_policy == after.placement_policy
    } else {
        // A deleted tenant cluster cannot be edited, so it comes back even if it then lacks its standby.
        new.status.deletion.restores > 0
    };
    if is_kept || is_external(new) || after.standby == Some(false) {
        return Ok(());
    }

    // For a create, the admission of the placement policy has brought the local replica up to date.
    let objects = &context.backend.objects;
    if written.is_update() {
        objects.revision().await?;
    }
    let name = project_of_namespace(new.namespace()).unwrap_or_default();
    let Some(project) = find(objects.api::<Project>().local(), name).await? else {
        return Ok(());
    };
    if after.standby.is_none() && after.placement_policy.is_none() && project.spec.placement_policy.is_none() {
        return Ok(());
    }

    let mut inventory = Box::pin(Inventory::read_local(objects)).await?;
    let regions_of_standby = |tenant: &VirtualClusterInstance| {
        // The admission of the placement policy rejects unusable rules.
        let rules = inventory.rules_of(&project, tenant).ok()?;
        rules.standby.then_some(rules.allowed_regions)
    };
    let requested = regions_of_standby(new);
    if requested.is_none() || (written.is_update() && requested == regions_of_standby(old)) {
        return Ok(());
    }

    inventory.set_slots(context.host_loads.get().map(|read| read()).unwrap_or_default());
    let groups = allowed_groups(objects, &project).await?;
    let stores = StoreChoice {
        residency: &project.spec.residency,
        groups: groups.iter().collect(),
    };
    check(&inventory, &project, &stores, new).map_err(|PlacementError(reason)| {
        let source = if after.standby.is_some() {
            "true"
        } else {
            "the placement policy asks for a standby"
        };
        let problem = format!("{source}: {reason}");
        errors::invalid_field(&VIRTUAL_CLUSTER_INSTANCES, new.name(), "spec.standby", &problem)
    })
}

/// Fails if `tenant` could have a standby beside none of the hosts that it has or may get. One that can get no host at
/// all passes, because its status then says why.
fn check(
    inventory: &Inventory,
    project: &Project,
    stores: &StoreChoice<'_>,
    tenant: &VirtualClusterInstance,
) -> Result<(), PlacementError> {
    let config = TenantConfig::of(tenant);
    let mut problem = None;
    for host in possible_hosts(inventory, project, tenant)? {
        let Some(cluster) = inventory.clusters.iter().find(|cluster| cluster.name() == host.cluster) else {
            continue;
        };
        let primary = PrimaryHost {
            cluster: &host.cluster,
            region: &host.region,
            runtime: placement::runtime_on(cluster, tenant, &config),
        };
        let Some(placed) = placed_on(primary, tenant, stores) else {
            continue;
        };

        match check_beside(primary, inventory, project, &placed) {
            Ok(()) => return Ok(()),
            // The reason for any other runtime is the more useful one.
            Err(_) if problem.is_some() && primary.runtime == Runtime::Helm => {}
            Err(error) => problem = Some(error),
        }
    }
    problem.map_or(Ok(()), Err)
}

/// Returns the host of `tenant`, or else those that could take it without a standby once they are up.
fn possible_hosts(
    inventory: &Inventory,
    project: &Project,
    tenant: &VirtualClusterInstance,
) -> Result<Vec<Candidate>, PlacementError> {
    let rules = Rules {
        standby: false,
        ..inventory.rules_of(project, tenant)?
    };
    let mut hosts = inventory.candidates_under(&rules, project, tenant);

    let current = &tenant.status.placement.cluster;
    if !current.is_empty() {
        hosts.retain(|host| host.cluster == *current);
        return Ok(hosts);
    }

    let cluster = &tenant.spec.cluster_ref.cluster;
    let region = tenant.spec.settings.region.as_ref();
    hosts.retain_mut(|host| {
        host.online = true;
        host.draining = false;
        let is_requested =
            (cluster.is_empty() || host.cluster == *cluster) && region.is_none_or(|it| *it == host.region);
        is_requested && host.fits()
    });
    Ok(hosts)
}

/// Returns `tenant` with the runtime and the store that it has on `primary`, or `None` if it gets no store there.
fn placed_on(
    primary: PrimaryHost<'_>,
    tenant: &VirtualClusterInstance,
    stores: &StoreChoice<'_>,
) -> Option<Box<VirtualClusterInstance>> {
    let mut placed = Box::new(tenant.clone());
    placed.status.runtime = Some(primary.runtime);

    if tenant.status.store.group.is_empty() {
        let request = StoreRequest::of(&tenant.spec.settings);
        if let Some(group) = stores.choose(request, Some(primary.region)).ok()? {
            placed.status.store.set_group(group);
        }
    }
    Some(placed)
}

/// Fails unless a connected cluster could run the standby of `placed`, whose host is `primary`.
fn check_beside(
    primary: PrimaryHost<'_>,
    inventory: &Inventory,
    project: &Project,
    placed: &VirtualClusterInstance,
) -> Result<(), PlacementError> {
    let rules = inventory.rules_of(project, placed)?;
    let mut candidates = inventory.candidates_under(&rules, project, placed);

    // The reason names each candidate, and a member must not learn of the other connected clusters.
    let has_hidden = candidates.iter().any(|candidate| !candidate.allowed);
    candidates.retain(|candidate| candidate.allowed);

    check_standby(primary, &rules, &candidates).map_err(|error| {
        if has_hidden && primary.runtime != Runtime::Helm {
            PlacementError(format!("{error} (only the project's spec.allowedClusters count)"))
        } else {
            error
        }
    })
}

/// Fails with 409 if the connected cluster `name` runs a standby, or still finishes requests of a tenant cluster.
pub(in crate::kinds) async fn ensure_none_on(objects: &Objects, name: &str) -> ApiResult<()> {
    let is_here =
        |tenant: &VirtualClusterInstance| Routes::of(&tenant.status.placement).second.as_deref() == Some(name);
    let tenants = objects.api().select(is_here).await?;
    let Some(tenant) = tenants.first() else {
        return Ok(());
    };

    let message = format!(
        "cluster {name:?} still runs a standby ({}/{}); revoke its agent or drain its region, and try again when the \
         standby has left",
        tenant.namespace(),
        tenant.name()
    );
    Err(Box::new(Status::new(Reason::Conflict, message)))
}
