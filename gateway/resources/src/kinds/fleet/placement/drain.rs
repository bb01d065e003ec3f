//! The admission of a region's drain, and the `drainplan` subresource, which lists what a drain has yet to move.

use super::inventory::{Inventory, drained_regions};
use super::survival::{self, Proposal};
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::Project;
use hanse_api::fleet::placement::{HAS_VOLUMES, PlacementRequest, check_target, choose};
use hanse_api::fleet::placement_status::STANDBY_FAILED;
use hanse_api::fleet::quorum::check_region_loss;
use hanse_api::fleet::region::{DrainPlan, PlannedMove};
use hanse_api::fleet::store_group::{BUILT_IN_ID, BUILT_IN_NAME};
use hanse_api::fleet::{Drill, Region, RegionLease, Routes, Server, StoreGroup, TenantStore};
use hanse_api::kinds::REGIONS;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::loss::WORK_IN_PROGRESS;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use hanse_state::objects::Objects;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Discovery information of the subresource.
pub(crate) const DRAIN_PLAN: Subresource = Subresource {
    name: "drainplan",
    kind: "DrainPlan",
    verbs: &["get"],
    description: "The Raft leaders, coordinator leases, tenant clusters and standbys in the region, and where a drain \
         would move them. A drain is complete when it lists none. For administrators.",
};
/// Suffix of the objects that renew a lease. They are stored with the leases.
const RENEWAL_SUFFIX: &str = ".renewal";

/// Returns true if the request is for the subresource.
pub(crate) fn is_drain_plan(info: &RequestInfo) -> bool {
    let path = [&info.group, &info.version, &info.resource, &info.subresource].map(String::as_str);
    path == [REGIONS.group, REGIONS.version, REGIONS.plural, DRAIN_PLAN.name] && !info.name.is_empty()
}

/// Rejects the start of a drain if the installation could not do without the region.
pub(in crate::kinds) async fn admit(context: &Context, old: &Region, new: &Region) -> ApiResult<()> {
    if !new.spec.drain || old.spec.drain {
        return Ok(());
    }
    let servers = context.cluster_status.servers().await;
    match refusal(&context.backend, new.name(), &servers).await? {
        Some(reason) => Err(errors::invalid_field(
            &REGIONS,
            new.name(),
            "spec.drain",
            &format!("true: {reason}"),
        )),
        None => Ok(()),
    }
}

/// Asks before the start of a drain lowers what tenant clusters survive.
pub(in crate::kinds) async fn confirm(context: &Context, old: Option<&Region>, new: &mut Region) -> ApiResult<()> {
    let code = survival::take_code(&mut new.metadata);
    let Some(old) = old.filter(|old| new.spec.drain && !old.spec.drain) else {
        return Ok(());
    };

    // A question about a drain that is rejected would be pointless.
    admit(context, old, new).await?;
    survival::admit_update(context, "region", &*new, Proposal::Drain(new.name()), &code).await
}

/// Returns the reason why a drain of `region` would put the quorum at risk.
async fn refusal(backend: &Backend, region: &str, servers: &[Server]) -> ApiResult<Option<String>> {
    let mut also_lost = drained_regions(&backend.objects).await?;
    let is_running = |drill: &Drill| !drill.status.phase.is_finished();
    let running = backend.objects.api().select(is_running).await?;
    also_lost.extend(running.into_iter().map(|drill| drill.object.spec.region));
    Ok(check_region_loss(region, servers, &also_lost)
        .err()
        .map(|risk| risk.to_string()))
}

/// Handles an authorized request for the subresource. It names the tenant clusters of all projects.
pub(crate) async fn plan(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let SpecialRequest { info, principal, .. } = *request;
    if !is_admin(principal) {
        let message = format!(
            "only administrators can read a drain plan, and user {:?} is not one",
            principal.user
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    let backend = &context.backend;
    let name = info.name.as_str();
    let region = context.api::<Region>().get(name).await?;
    let mut servers = context.cluster_status.servers().await;
    let refusal = if region.spec.drain {
        None
    } else {
        refusal(backend, name, &servers).await?
    };

    let lowers = if region.spec.drain {
        Vec::new()
    } else {
        survival::removal_warnings(context, Proposal::Drain(name)).await
    };

    servers.retain(|server| server.spec.region == name);
    let is_held_here = |lease: &RegionLease| {
        servers.iter().any(|server| server.name() == lease.spec.holder) && !lease.name().ends_with(RENEWAL_SUFFIX)
    };
    let leases = context.api().select(is_held_here).await?;
    let can_leave = |group: &StoreGroup| group.status.id > BUILT_IN_ID && !group.spec.is_regional();
    let groups = context.api().select(can_leave).await?;

    let plan = DrainPlan {
        refusal: refusal.unwrap_or_default(),
        lowers,
        leaders: leaders(&servers, &groups),
        leases: leases.into_iter().map(|lease| lease.key.name).collect(),
        tenants: plan_tenants(&backend.objects, name).await?,
    };
    Ok(request.flat_response(DRAIN_PLAN.kind, plan))
}

/// Returns the Raft groups that one of `servers` leads.
fn leaders(servers: &[Server], others: &[hanse_state::objects::Stored<StoreGroup>]) -> Vec<String> {
    let is_led = |id: u32| {
        let mut groups = servers.iter().flat_map(|server| &server.status.groups);
        groups.any(|progress| progress.group == id && progress.role == "Leader")
    };
    [(0, "management"), (BUILT_IN_ID, BUILT_IN_NAME)]
        .into_iter()
        .chain(others.iter().map(|group| (group.status.id, group.name())))
        .filter(|(id, _)| is_led(*id))
        .map(|(_, name)| name.to_owned())
        .collect()
}

/// Plans a move for each tenant cluster in `region`, and lists those that have only their second host there. Each move
/// uses up capacity for the later ones.
async fn plan_tenants(objects: &Objects, region: &str) -> ApiResult<Vec<PlannedMove>> {
    let is_live = |tenant: &VirtualClusterInstance| tenant.metadata.deletion_timestamp.is_none();
    let mut tenants = objects.api().select(is_live).await?;
    // A tenant cluster that asks for a host in the region is not there until it has a store.
    let has_host = |store: &TenantStore| !store.spec.cluster.is_empty();
    let stores = objects.api().select(has_host).await?;
    let projects = objects.api::<Project>().select(|_| true).await?;

    let mut inventory = Inventory::read(objects).await?;
    for tenant in &tenants {
        inventory.add(host(tenant), tenant);
        if let Some(second) = second_host(tenant) {
            inventory.add(&second, tenant);
        }
    }

    let projects: BTreeMap<&str, &Project> = projects.iter().map(|p| (p.name(), &p.object)).collect();
    let placed: BTreeSet<_> = stores.iter().map(|store| (store.namespace(), store.name())).collect();

    let hosts = inventory
        .clusters
        .iter()
        .filter(|cluster| cluster.spec.region == region);
    let hosts: BTreeSet<String> = hosts.map(|cluster| cluster.metadata.name.clone()).collect();
    tenants.retain(|tenant| {
        placed.contains(&(tenant.namespace(), tenant.name())) && !hanse_api::tenants::external::is_external(tenant)
    });

    let mut moves = Vec::new();
    for tenant in &tenants {
        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        let mut planned = PlannedMove {
            project: project.to_owned(),
            name: tenant.metadata.name.clone(),
            from: host(tenant).to_owned(),
            asleep: tenant.status.is_asleep(),
            ..PlannedMove::default()
        };

        let second = second_host(tenant);
        if !hosts.contains(host(tenant)) {
            if let Some(second) = second.filter(|second| hosts.contains(second)) {
                planned.from = second;
                planned.standby = true;
                moves.push(planned);
            }
            continue;
        }

        match destination(&inventory, projects.get(project).copied(), tenant, region) {
            Ok(cluster) => {
                if second.as_ref() != Some(&cluster) {
                    inventory.add(&cluster, tenant);
                }
                planned.to = cluster;
            }
            Err(reason) => planned.blocked = reason,
        }
        moves.push(planned);
    }
    Ok(moves)
}

/// Returns the standby or the leaving host of `tenant`.
fn second_host(tenant: &VirtualClusterInstance) -> Option<String> {
    Routes::of(&tenant.status.placement).second
}

/// Returns the connected cluster outside `region` that would take `tenant`, or the reason why none would.
fn destination(
    inventory: &Inventory,
    project: Option<&Project>,
    tenant: &VirtualClusterInstance,
    region: &str,
) -> Result<String, String> {
    let project = project.ok_or("its project does not exist; delete the tenant cluster")?;
    // Only the controller reads the workloads, so this is known once the drain has begun.
    if let Some(refusal) =
        tenant.status.conditions.iter().find(|c| {
            c.kind == "Relocated" && [HAS_VOLUMES, WORK_IN_PROGRESS, STANDBY_FAILED].contains(&c.reason.as_str())
        })
    {
        return Err(refusal.message.clone());
    }
    let mut candidates = inventory.candidates(project, tenant).map_err(|error| error.0)?;
    candidates.retain(|candidate| candidate.region != region);

    if let Some(standby) = &tenant.status.placement.standby
        && check_target(&standby.cluster, &candidates).is_ok()
    {
        return Ok(standby.cluster.clone());
    }
    match choose(&PlacementRequest::default(), &candidates) {
        Ok(chosen) => Ok(chosen.cluster.clone()),
        Err(_) if tenant.status.store.region == region => {
            Err("its data is stored only in this region; run `hanse move NAME --store-group GROUP`".to_owned())
        }
        Err(reason) => Err(format!("{reason}; make a cluster in another region available to it")),
    }
}
