//! What is computed for each request: provisioning logs, a project's node types, and the GPU capacity report.

use super::{declared_types, find, list};
use crate::context::Context;
use hanse_api::access::{Action, Principal, Target, decide};
use hanse_api::kinds::{
    GPU_RESERVATIONS, HANSE_GROUP, KindName, LOFT_GROUP, NODE_CLAIMS, NODE_ENVIRONMENTS, NODE_LOGS, NODE_PROFILES,
    NODE_TYPES, PROJECTS,
};
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::nodes::capacity::GpuCapacity;
use hanse_api::resources::node_type::NodeTypeCapacity;
use hanse_api::resources::{GpuReservation, NodeClaim, NodeLog, NodeProfile, NodeType, Project};
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::response;
use hanse_auth::authz::roles::RoleCache;
use hanse_autoscaler::{allocation, capacity_report};
use http::StatusCode;
use serde_json::{Value, json};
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
    let found = find::<Object<Value, Value>>(backend, kind, &info.namespace, &info.name).await?;
    let (owner, _) = found.ok_or_else(|| Status::not_found(kind.group, kind.plural, &info.name))?;
    let log = find::<NodeLog>(backend, &NODE_LOGS, &info.namespace, &owner.metadata.uid).await?;
    let text = log.map(|(log, _)| log.spec.text()).unwrap_or_default();
    Ok(response::text_response(
        StatusCode::OK,
        "text/plain; charset=utf-8",
        text,
    ))
}

/// Returns the node types and profiles that a project allows. This is how its members see them.
pub(crate) async fn project_node_types(context: &Context, principal: &Principal, name: &str) -> ApiResult<Value> {
    let backend = &context.backend;
    let project: Project = get_typed(backend, &PROJECTS, name).await?;
    let mut types: Vec<NodeType> = list(backend, &NODE_TYPES, None).await?;
    types.retain(|node_type| project.spec.allows_node_type(&node_type.metadata.name));
    for NodeType { status, .. } in &mut types {
        // Members do not learn the names of other projects.
        status.unavailable_until = status.unavailable_for(name);
        status.unavailable_for_projects.clear();
    }
    let mut roles = RoleCache::new(&context.authorizer, principal);
    if !may_list(&mut roles, principal, &NODE_TYPES, None).await {
        let claims: Vec<NodeClaim> = list(backend, &NODE_CLAIMS, Some(&project_namespace(name))).await?;
        types.iter_mut().for_each(|node_type| hide_totals(node_type, &claims));
    }
    let mut profiles: Vec<NodeProfile> = list(backend, &NODE_PROFILES, None).await?;
    profiles.retain(|profile| project.spec.allows_node_profile(&profile.metadata.name));
    for profile in &mut profiles {
        // The rest of the metadata names its authors.
        profile.metadata = ObjectMeta {
            name: std::mem::take(&mut profile.metadata.name),
            ..ObjectMeta::default()
        };
    }
    Ok(json!({
        "kind": "ProjectNodeTypes", "apiVersion": PROJECTS.api_version(), "metadata": { "name": name },
        "nodeTypes": types, "nodeProfiles": profiles, "defaultNodeProfile": project.spec.default_node_profile,
    }))
}

/// Makes a node type count only `own` claims. It still shows whether a machine is left, as a new claim would.
fn hide_totals(node_type: &mut NodeType, own: &[NodeClaim]) {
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
pub(crate) async fn gpu_capacities(context: &Context, principal: &Principal, info: &RequestInfo) -> ApiResult<Value> {
    let api_version = format!("{HANSE_GROUP}/v1");
    let present = |capacity: GpuCapacity| {
        let mut item = json!(capacity);
        item["apiVersion"] = api_version.as_str().into();
        item["kind"] = "GpuCapacity".into();
        item["metadata"] = json!({ "name": capacity.model });
        item
    };
    let mut report = visible_capacities(context, principal).await?.into_iter();
    if info.verb == "get" {
        let found = report.find(|capacity| capacity.model == info.name);
        return found
            .map(present)
            .ok_or_else(|| Box::new(Status::not_found(HANSE_GROUP, &info.resource, &info.name)));
    }
    let items: Vec<Value> = report.map(present).collect();
    Ok(json!({ "kind": "GpuCapacityList", "apiVersion": api_version, "metadata": {}, "items": items }))
}

/// Returns the report for the projects whose claims the caller may list, with the models that those may use or hold.
async fn visible_capacities(context: &Context, principal: &Principal) -> ApiResult<Vec<GpuCapacity>> {
    let backend = &context.backend;
    let mut cache = RoleCache::new(&context.authorizer, principal);
    let sees_all = may_list(&mut cache, principal, &NODE_CLAIMS, None).await;
    let mut projects = Vec::new();
    for project in list::<Project>(backend, &PROJECTS, None).await? {
        if sees_all || may_list(&mut cache, principal, &NODE_CLAIMS, Some(&project.metadata.name)).await {
            projects.push(project);
        }
    }
    if projects.is_empty() && !sees_all {
        return Ok(Vec::new());
    }
    let types = declared_types(backend).await?;
    let mut claims: Vec<NodeClaim> = list(backend, &NODE_CLAIMS, None).await?;
    let mut reservations: Vec<GpuReservation> = list(backend, &GPU_RESERVATIONS, None).await?;
    if !sees_all {
        let own = BTreeSet::from_iter(projects.iter().map(|project| project.metadata.name.as_str()));
        claims.retain(|claim| {
            let project = claim.metadata.namespace.as_deref().and_then(project_of_namespace);
            project.is_some_and(|project| own.contains(project))
        });
        reservations.retain(|reservation| own.contains(reservation.spec.project.as_str()));
    }
    let mut report = capacity_report(
        backend.clock.wall(),
        &Vec::from_iter(&types),
        &Vec::from_iter(&claims),
        &Vec::from_iter(&reservations),
        &Vec::from_iter(&projects),
    );
    let is_allowed = |t: &&NodeType| {
        projects
            .iter()
            .any(|project| project.spec.allows_node_type(&t.metadata.name))
    };
    let usable = Vec::from_iter(types.iter().filter(is_allowed).map(|t| allocation(t, "").gpu_model));
    report.retain(|capacity| sees_all || !capacity.projects.is_empty() || usable.contains(&capacity.model));
    for model in report.iter_mut().filter(|_| !sees_all) {
        // With the capacity, the first claim that is refused would reveal what the others hold.
        (model.own_projects_only, model.capacity, model.available) = (true, None, None);
        model.regions.retain(|region| region.allocated > 0);
        model.regions.iter_mut().for_each(|region| region.capacity = None);
    }
    Ok(report)
}

/// Returns true if the caller may list `kind` in a project, or in all projects.
pub(in crate::kinds) async fn may_list(
    cache: &mut RoleCache<'_>,
    principal: &Principal,
    kind: &KindName,
    project: Option<&str>,
) -> bool {
    let (roles, namespace) = (cache.for_object(project, None).await, project.map(project_namespace));
    let target = Target::Resource {
        group: kind.group,
        resource: kind.plural,
        subresource: None,
        namespace: namespace.as_deref(),
        name: None,
    };
    decide(principal, &Action { verb: "list" }, &target, &roles).allowed
}
