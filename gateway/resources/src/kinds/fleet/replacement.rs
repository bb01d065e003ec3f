//! The `replaceplan` subresource of a region. It changes nothing: the caller takes each step with an ordinary request.

use super::placement::{host_of, second_host_of};
use super::residency::bound_projects;
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::fleet::replacement::{self, FleetSurvey, GroupSurvey, HostSurvey};
use hanse_api::fleet::store_group::live_status;
use hanse_api::fleet::{AgentKey, Cluster, Region, RegionalRegistry, RegistryHeartbeat, Server, StoreGroup};
use hanse_api::kinds::{REGIONS, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use serde_json::Value;
use std::collections::BTreeSet;

/// Discovery information of the subresource.
pub(crate) const REPLACE_PLAN: Subresource = Subresource {
    name: "replaceplan",
    kind: "ReplacementPlan",
    verbs: &["get"],
    description: "The `steps` that remain to give up the servers and hosts of the region that do not respond, their \
        `losses`, and what is `postponed` until a new machine has joined. For administrators.",
};

/// Returns true if the request is for the subresource.
pub(crate) fn handles(info: &RequestInfo) -> bool {
    let path = [&info.group, &info.version, &info.resource, &info.subresource].map(String::as_str);
    path == [REGIONS.group, REGIONS.version, REGIONS.plural, REPLACE_PLAN.name] && !info.name.is_empty()
}

/// Handles an authorized request for the subresource.
pub(crate) async fn get_plan(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    if !is_admin(request.principal) {
        return Err(Status::new(Reason::Forbidden, "only administrators can replace a region").into());
    }

    // This read needs the quorum, and makes the local reads below include the caller's previous step.
    let region = &request.info.name;
    context.api::<Region>().get(region).await?;

    let servers = context.cluster_status.servers().await;
    let groups = Box::pin(survey_groups(context, region, &servers)).await?;
    let hosts = Box::pin(survey_hosts(context, region)).await?;

    let plan = replacement::plan(region, &FleetSurvey { servers, groups, hosts });
    let plan = plan.map_err(|blocked| refusal(region, &blocked.to_string()))?;
    Ok(request.response(REPLACE_PLAN.kind, plan))
}

fn refusal(region: &str, reason: &str) -> Status {
    Status::new(
        Reason::Conflict,
        format!("region {region:?} cannot be replaced: {reason}"),
    )
}

async fn survey_groups(context: &Context, region: &str, servers: &[Server]) -> ApiResult<Vec<GroupSurvey>> {
    let is_regional = |group: &StoreGroup| group.spec.is_regional();
    let mut surveys = Vec::new();
    for stored in context.api::<StoreGroup>().local().select(is_regional).await? {
        let mut group = stored.object;
        group.status = live_status(&group, servers);

        let offers = if replacement::may_need_repair(region, &group) {
            let offers = context.cluster_status.repair_offers(&group).await;
            offers.map_err(|reason| refusal(region, &reason))?
        } else {
            Vec::new()
        };
        let projects = bound_projects(&context.backend.objects, group.status.id).await?;
        let is_written_off = is_written_off(context, group.status.id).await?;

        surveys.push(GroupSurvey {
            group,
            offers,
            projects,
            is_written_off,
        });
    }
    Ok(surveys)
}

/// Returns true if a write-off would change nothing. A recovery voids the registry too, but leaves the moves to the
/// group and its heartbeat.
async fn is_written_off(context: &Context, group: u32) -> ApiResult<bool> {
    let name = group.to_string();
    let Some(registry) = context.api::<RegionalRegistry>().local().get_opt(&name).await? else {
        return Ok(true);
    };

    let heartbeat = context.api::<RegistryHeartbeat>().local().get_opt(&name).await?;
    Ok(registry.spec.is_void() && heartbeat.is_none())
}

async fn survey_hosts(context: &Context, region: &str) -> ApiResult<Vec<HostSurvey>> {
    let mut in_use = BTreeSet::new();
    for kind in [&VIRTUAL_CLUSTER_INSTANCES, &SPACE_INSTANCES] {
        let keep_none = |instance: &Value| {
            in_use.insert(host_of(instance).to_owned());
            in_use.extend(second_host_of(instance).map(str::to_owned));
            false
        };
        context
            .backend
            .objects
            .api_of::<Value>(kind)
            .local()
            .select(keep_none)
            .await?;
    }

    let is_inside = |cluster: &Cluster| cluster.spec.region == region;
    let mut surveys = Vec::new();
    for cluster in context.api::<Cluster>().local().select(is_inside).await? {
        let key = context.api::<AgentKey>().local().get_opt(cluster.name()).await?;
        surveys.push(HostSurvey {
            is_revoked: key.is_none_or(|key| key.spec.is_revoked()),
            is_in_use: in_use.contains(cluster.name()),
            cluster: cluster.object,
        });
    }
    Ok(surveys)
}
