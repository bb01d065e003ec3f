//! Admission of the changes that could take a project's data out of its regions (docs/guides/residency.md).

use crate::admission::{AuthzContext, Change, is_stand_in};
use hanse_api::access::Project;
use hanse_api::fleet::residency::Residency;
use hanse_api::fleet::store_group::{StoreGroup, is_open};
use hanse_api::fleet::{Cluster, Region, Server, TenantStore};
use hanse_api::kinds::{PROJECTS, RETAINED_STORES, STORE_GROUPS, TENANT_STORES};
use hanse_api::name::project_namespace;
use hanse_api::status::ApiResult;
use hanse_api::tenants::DeletedProject;
use hanse_apiserver::errors;
use hanse_state::objects::{Objects, Stored};
use std::collections::BTreeMap;

fn allows(residency: &Residency, group: &StoreGroup, servers: &[Stored<Server>]) -> bool {
    let region_of = |name: &str| Some(servers.iter().find(|s| s.name() == name)?.spec.region.as_str());
    residency.allows_group(group, region_of)
}

/// Admits a change of `spec.residency`. Unlike the other fields, no role or access list can allow it.
pub(in crate::kinds) async fn admit_project(authz: AuthzContext<'_>, change: &Change<'_, Project>) -> ApiResult<()> {
    let Change { old, new, written } = *change;
    let is_repair = written.is_update() && is_stand_in(&old.metadata);
    if old.spec.residency == new.spec.residency && !is_repair {
        return Ok(());
    }

    if !authz.is_admin() {
        let reason = "only an administrator of the installation may change spec.residency";
        return Err(errors::forbidden(&PROJECTS, new.name(), reason));
    }
    check_satisfiable(&authz.backend.objects, new).await
}

/// Fails unless the regions of the residency of `new` have a store group and a host for it.
pub(in crate::kinds) async fn check_satisfiable(objects: &Objects, new: &Project) -> ApiResult<()> {
    let residency = &new.spec.residency;
    let Some(first) = residency.regions.first() else {
        return Ok(());
    };

    let regions = objects.api::<Region>().select(|_| true).await?;
    let servers = objects.api::<Server>().local().select(|_| true).await?;
    let groups = objects.api::<StoreGroup>().local().select(is_open).await?;
    let is_host =
        |cluster: &Cluster| new.spec.allows_cluster(cluster.name()) && residency.allows_region(&cluster.spec.region);
    let hosts = objects.api::<Cluster>().local().select(is_host).await?;

    let known = Vec::from_iter(regions.iter().map(|region| region.name()));
    let problem = if let Some(name) = residency.regions.iter().find(|name| !known.contains(&name.as_str())) {
        format!("{name:?}: no such region; choose from: {}", known.join(", "))
    } else if !groups.iter().any(|group| allows(residency, group, &servers)) {
        format!(
            "no regional store group has all of its servers, including its learner, in these regions; create one with \
             `hanse store-group create {first}-local --region {first}`"
        )
    } else if hosts.is_empty() && !new.spec.allowed_clusters.is_empty() {
        "the project allows no connected cluster in these regions; connect one, or change spec.allowedClusters".into()
    } else {
        return Ok(());
    };
    let field = "spec.residency.regions";
    Err(errors::invalid_field(&PROJECTS, new.name(), field, &problem))
}

/// Rejects a new learner that would get a copy of data that is bound to other regions.
pub(in crate::kinds) async fn admit_group(objects: &Objects, old: &StoreGroup, new: &StoreGroup) -> ApiResult<()> {
    if new.spec.learner.is_empty() || new.spec.learner == old.spec.learner {
        return Ok(());
    }

    let servers = objects.api::<Server>().select(|_| true).await?;
    let projects = bound_projects(objects, old.status.id).await?;
    let Some((name, _)) = projects.iter().find(|(_, residency)| !allows(residency, new, &servers)) else {
        return Ok(());
    };

    let problem = format!(
        "the group has data of project {name}, whose spec.residency excludes this server; choose a server in the \
         project's regions, or add the server's region to them"
    );
    Err(errors::invalid_field(
        &STORE_GROUPS,
        new.name(),
        "spec.learner",
        &problem,
    ))
}

/// Returns the projects, also deleted ones, that are bound to regions and have data in the store group with this `id`.
pub(super) async fn bound_projects(objects: &Objects, id: u32) -> ApiResult<BTreeMap<String, Residency>> {
    let mut bound = Vec::new();
    for record in objects.api::<DeletedProject>().select(|_| true).await? {
        if let Ok(project) = record.spec.project() {
            bound.push((record.key.name.clone(), project.spec.residency));
        }
    }
    let is_bound = |project: &Project| project.spec.residency.is_bound();
    for project in objects.api::<Project>().select(is_bound).await? {
        bound.push((project.key.name, project.object.spec.residency));
    }
    bound.retain(|(_, residency)| residency.is_bound());

    let is_here = |store: &TenantStore| store.spec.group_ids().any(|group| group == id);
    let mut projects = BTreeMap::new();
    for (name, residency) in bound {
        let namespace = project_namespace(&name);
        for kind in [&TENANT_STORES, &RETAINED_STORES] {
            let stores = objects.api_of::<TenantStore>(kind).within(&namespace).local();
            if !stores.select(is_here).await?.is_empty() {
                projects.insert(name.clone(), residency.clone());
            }
        }
    }
    Ok(projects)
}
