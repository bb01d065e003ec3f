//! What is computed for each request: provisioning logs, a project's node types, and the GPU capacity report.

use super::declared_types;
use crate::admission::find;
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::{Action, Principal, Project, Target, decide};
use hanse_api::kinds::{
    KindName, LOFT_GROUP, NODE_CLAIMS, NODE_ENVIRONMENTS, NODE_PROFILES, NODE_TYPES, USAGE_RECORDS,
};
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::nodes::capacity::GpuCapacity;
use hanse_api::nodes::node_type::NodeTypeCapacity;
use hanse_api::nodes::{GpuReservation, NodeClaim, NodeLog, NodeProfile, NodeType};
use hanse_api::requests::ProjectNodeTypes;
use hanse_api::services::price_list::{PRICE_LIST_NAME, PriceList, PriceListSpec};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::response;
use hanse_auth::authz::roles::RoleCache;
use hanse_autoscaler::{allocation, capacity_report};
use hanse_nodes::gpu_activity::Measurements;
use hanse_state::objects::Stored;
use http::StatusCode;
use serde_json::Value;
use std::collections::BTreeSet;

/// Discovery information of the log of a claim or an environment.
pub(super) const LOG: Subresource = Subresource {
    name: "log",
    kind: "NodeLog",
    verbs: &["get"],
    description: "The latest 64 KiB of the provisioning log, as text.",
};

/// Returns true if the request is for a provisioning log.
pub(crate) fn is_log(info: &RequestInfo) -> bool {
    (info.group.as_str(), info.version.as_str(), info.subresource.as_str()) == (LOFT_GROUP, "v1", LOG.name)
        && [NODE_CLAIMS.plural, NODE_ENVIRONMENTS.plural].contains(&info.resource.as_str())
}

/// Handles an authorized request for a provisioning log.
pub(crate) async fn log(backend: &Backend, info: &RequestInfo) -> ApiResult<Response> {
    if info.verb != "get" {
        return Err(method_not_allowed());
    }

    let is_claim = info.resource == NODE_CLAIMS.plural;
    let kind = if is_claim { &NODE_CLAIMS } else { &NODE_ENVIRONMENTS };
    let objects = &backend.objects;
    let namespace = &info.namespace;
    let owner: Stored<Object<Value, Value>> = objects.api_of(kind).within(namespace).get(&info.name).await?;

    let log = find(objects.api::<NodeLog>().within(namespace), &owner.metadata.uid).await?;
    let text = log.map(|log| log.spec.text()).unwrap_or_default();
    Ok(response::text_response(
        StatusCode::OK,
        "text/plain; charset=utf-8",
        text,
    ))
}

/// Returns the node types and profiles that a project allows. This is how its members see them.
pub(crate) async fn project_node_types(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let principal = request.principal;
    let name = &request.info.name;
    let project = context.api::<Project>().get(name).await?.object.spec;

    let is_allowed = |node_type: &NodeType| project.allows_node_type(node_type.name());
    let types = context.api().select(is_allowed).await?;
    let mut types = Vec::from_iter(types.into_iter().map(|node_type| node_type.object));
    for NodeType { status, .. } in &mut types {
        // Members do not learn the names of other projects.
        status.unavailable_until = status.unavailable_for(name);
        status.unavailable_for_projects.clear();
    }

    let mut roles = RoleCache::new(&context.authorizer, principal);
    if !may_list(&mut roles, principal, &NODE_TYPES, None).await {
        let claims = context.api().within(&project_namespace(name)).select(|_| true).await?;
        for node_type in &mut types {
            hide_totals(node_type, &claims);
        }
    }

    let is_allowed = |profile: &NodeProfile| project.allows_node_profile(profile.name());
    let profiles = context.api().select(is_allowed).await?.into_iter();
    // The rest of the metadata names its authors.
    let profiles = profiles.map(|profile| NodeProfile::new(&NODE_PROFILES, "", profile.key.name, profile.object.spec));

    let allowed = ProjectNodeTypes {
        node_types: types,
        node_profiles: profiles.collect(),
        default_node_profile: project.default_node_profile,
    };
    Ok(request.response("ProjectNodeTypes", allowed))
}

/// Makes a node type count only `own` claims. It still shows whether a machine is left, as a new claim would.
fn hide_totals(node_type: &mut NodeType, own: &[Stored<NodeClaim>]) {
    let name = std::mem::take(&mut node_type.metadata.name);
    let machines = own.iter().filter_map(|claim| claim.status.allocation.as_ref());
    let claimed = machines
        .filter(|machine| machine.node_type == name)
        .map(|_| 1_u32)
        .sum();
    node_type.status.capacity = NodeTypeCapacity { total: None, claimed };
    node_type.spec.max_capacity = None;

    // The resource version changes with each claim.
    node_type.metadata = ObjectMeta {
        name,
        ..ObjectMeta::default()
    };
}

/// Handles `get` and `list` of the GPU capacity report, which has one item per model.
pub(crate) async fn gpu_capacities(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let query = Query::parse(request.uri.query().unwrap_or_default())?;
    let report = visible_capacities(context, request.principal, query.non_empty("project")).await?;
    let report = report.into_iter();
    request.get_or_list("GpuCapacity", report.map(|capacity| (capacity.model.clone(), capacity)))
}

/// Returns the report for the projects whose claims the caller may list, with the models that those may use or hold.
async fn visible_capacities(
    context: &Context,
    principal: &Principal,
    selected: Option<&str>,
) -> ApiResult<Vec<GpuCapacity>> {
    let backend = &context.backend;
    let mut cache = RoleCache::new(&context.authorizer, principal);
    let sees_all = selected.is_none() && may_list(&mut cache, principal, &NODE_CLAIMS, None).await;

    let mut projects = Vec::new();
    let is_selected = |project: &Project| selected.is_none_or(|name| name == project.name());
    for project in context.api().select(is_selected).await? {
        if sees_all || may_list(&mut cache, principal, &NODE_CLAIMS, Some(&project.metadata.name)).await {
            projects.push(project.object);
        }
    }
    if let Some(name) = selected
        && projects.is_empty()
    {
        let message = format!("project {name:?} does not exist, or you may not list its node claims");
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    if projects.is_empty() && !sees_all {
        return Ok(Vec::new());
    }

    let types = declared_types(backend).await?;
    let own = BTreeSet::from_iter(projects.iter().map(Project::name));
    let is_visible = |project: &str| sees_all || own.contains(project);
    let shows_claim = |claim: &NodeClaim| is_visible(project_of_namespace(claim.namespace()).unwrap_or_default());
    let shows_reservation = |reservation: &GpuReservation| is_visible(&reservation.spec.project);
    let claims = context.api().select(shows_claim).await?;
    let reservations = context.api().select(shows_reservation).await?;
    let prices = visible_prices(context, &mut cache, principal, &projects).await?;

    let claims = Vec::from_iter(claims.iter().map(|claim| &claim.object));
    let mut report = capacity_report(
        backend.clock.wall(),
        &Vec::from_iter(&types),
        &claims,
        &Vec::from_iter(reservations.iter().map(|reservation| &reservation.object)),
        &Vec::from_iter(&projects),
    );

    if !sees_all {
        let is_allowed = |node_type: &&NodeType| {
            projects
                .iter()
                .any(|project| project.spec.allows_node_type(&node_type.metadata.name))
        };
        let allowed = types.iter().filter(is_allowed);
        let usable = Vec::from_iter(allowed.map(|node_type| allocation(node_type, "").gpu_model));
        report.retain(|capacity| !capacity.projects.is_empty() || usable.contains(&capacity.model));
        report.iter_mut().for_each(hide_capacity);
    }

    let samples = context.gpu_samples.get();
    let measurements = Measurements::new(&claims, &samples, prices.as_ref());
    report.iter_mut().for_each(|model| measurements.add_to(model));
    Ok(report)
}

/// Removes the capacity of a model. With it, the first claim that is refused would reveal what other projects hold.
fn hide_capacity(model: &mut GpuCapacity) {
    model.own_projects_only = true;
    model.capacity = None;
    model.available = None;

    model.regions.retain(|region| region.allocated > 0);
    for region in &mut model.regions {
        region.capacity = None;
    }
}

/// Returns the prices if the caller may see the cost of all `projects`.
async fn visible_prices(
    context: &Context,
    cache: &mut RoleCache<'_>,
    principal: &Principal,
    projects: &[Project],
) -> ApiResult<Option<PriceListSpec>> {
    if !may_list(cache, principal, &USAGE_RECORDS, None).await {
        for project in projects {
            if !may_list(cache, principal, &USAGE_RECORDS, Some(project.name())).await {
                return Ok(None);
            }
        }
    }
    let list = find(context.api::<PriceList>(), PRICE_LIST_NAME).await?;
    Ok(Some(list.map(|list| list.object.spec).unwrap_or_default()))
}

/// Returns true if the caller may list `kind` in a project, or in all projects.
pub(in crate::kinds) async fn may_list(
    cache: &mut RoleCache<'_>,
    principal: &Principal,
    kind: &KindName,
    project: Option<&str>,
) -> bool {
    let roles = cache.for_object(project, None).await;
    let namespace = project.map(project_namespace);
    let target = Target::Resource {
        group: kind.group,
        resource: kind.plural,
        subresource: None,
        namespace: namespace.as_deref(),
        name: None,
    };
    decide(principal, &Action { verb: "list" }, &target, &roles).allowed
}
