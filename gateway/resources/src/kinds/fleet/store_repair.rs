//! The subresources `repairplan` and `repair` of a store group. The servers carry the request out.

use super::residency::bound_projects;
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::repair_choice;
use hanse_api::fleet::store_repair::{RepairPlan, RepairRequest, StoreRepair};
use hanse_api::kinds::STORE_GROUPS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use hanse_state::objects::ObjectError;
use serde_json::{Value, json};

/// Discovery information of the plan.
pub(crate) const REPAIR_PLAN: Subresource = Subresource {
    name: "repairplan",
    kind: "RepairPlan",
    verbs: &["get"],
    description: "How a regional group without a quorum would be repaired: its `source`, its `voters`, the `losses`, \
        and the `code` that confirms them. The parameter `on` names the only voter. For administrators.",
};

/// Discovery information of the request.
pub(crate) const REPAIR: Subresource = Subresource {
    name: "repair",
    kind: "StoreGroup",
    verbs: &["create"],
    description: "Requests the repair whose plan has `spec.code`, with the same `spec.on`. `status.repair` shows its \
        progress, and `spec.abort` ends it. For administrators.",
};

/// Returns true if the request is for one of the subresources.
pub(crate) fn handles(info: &RequestInfo) -> bool {
    let path = [&info.group, &info.version, &info.resource].map(String::as_str);
    path == [STORE_GROUPS.group, STORE_GROUPS.version, STORE_GROUPS.plural]
        && [REPAIR_PLAN.name, REPAIR.name].contains(&info.subresource.as_str())
        && !info.name.is_empty()
}

/// Handles an authorized request for the plan.
pub(crate) async fn get_plan(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    require_admin(request)?;
    let query = Query::parse(request.uri.query().unwrap_or_default())?;
    let group = context.api::<StoreGroup>().get(&request.info.name).await?;

    let plan = plan(context, &group, query.first("on").unwrap_or_default()).await?;
    Ok(request.response(REPAIR_PLAN.kind, plan))
}

/// Handles an authorized request for a repair, or for its end.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    require_admin(request)?;
    let spec = request.spec::<RepairRequest>()?;
    let name = &request.info.name;

    let group = if spec.abort {
        context.api::<StoreGroup>().update_with(name, abort).await?
    } else {
        Box::pin(submit(context, name, &spec)).await?
    };
    Ok(json!(group))
}

fn require_admin(request: &SpecialRequest<'_>) -> ApiResult<()> {
    if is_admin(request.principal) {
        return Ok(());
    }
    Err(Status::new(Reason::Forbidden, "only administrators can repair a store group").into())
}

fn refusal(name: &str, reason: &str) -> Status {
    Status::new(
        Reason::Conflict,
        format!("store group {name:?} cannot be repaired: {reason}"),
    )
}

async fn plan(context: &Context, group: &StoreGroup, on: &str) -> ApiResult<RepairPlan> {
    let offers = context.cluster_status.repair_offers(group).await;
    let offers = offers.map_err(|reason| refusal(group.name(), &reason))?;
    let projects = bound_projects(&context.backend.objects, group.status.id).await?;

    let plan = repair_choice::plan(group, &offers, on, &projects);
    Ok(plan.map_err(|reason| refusal(group.name(), &reason.to_string()))?)
}

/// Records the request in place of any earlier one. Returns the changed group.
async fn submit(context: &Context, name: &str, request: &RepairRequest) -> ApiResult<StoreGroup> {
    let changed = "the plan is not the one that was confirmed; read the plan again, and confirm that";
    let planned = context.api::<StoreGroup>().get(name).await?;
    let plan = plan(context, &planned, &request.on).await?;
    if plan.code != request.code {
        return Err(refusal(name, changed).into());
    }

    let requested_at = context.backend.clock.wall();
    let record = |group: &mut StoreGroup| -> Result<StoreGroup, ObjectError> {
        let is_as_planned = group.status.id == planned.status.id
            && group.status.generation == planned.status.generation
            && group.spec == planned.spec;
        if !is_as_planned {
            return Err(refusal(name, changed).into());
        }

        group.status.request_repair(plan.clone(), &request.on, requested_at);
        Ok(group.clone())
    };
    Ok(context.api::<StoreGroup>().update_with(name, record).await?)
}

fn abort(group: &mut StoreGroup) -> Result<StoreGroup, ObjectError> {
    let repair = group.status.repair.as_deref_mut();
    if let Err(reason) = repair.map_or(Err("none was requested"), StoreRepair::abort) {
        let message = format!(
            "the repair of store group {:?} cannot be aborted: {reason}",
            group.name()
        );
        return Err(Status::new(Reason::Conflict, message).into());
    }
    Ok(group.clone())
}
