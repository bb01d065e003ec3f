//! `GET /top`: the load on the tenant clusters that the caller may get, summed over all servers.
//!
//! Nothing here passes through the proxy, so a report wakes no tenant cluster, and is neither activity nor load.

mod pods;
mod workloads;

use crate::flow_control::LIST_COST;
use crate::middleware::{ApiError, Authenticated};
use crate::state::GatewayState;
use axum::extract::State;
use futures::FutureExt as _;
use hanse_api::access::{Action, Principal, Target, decide};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::services::top::{ResourceSize, Resources, SampleQuery, TenantLoad, TopQuery, TopReport, summarize};
use hanse_api::status::{ApiResult, Status, bad_request};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::access;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authz::roles::RoleCache;
use hanse_base::clock::timeout;
use hanse_state::objects::Stored;
use http::{Method, StatusCode, Uri};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time in which the store must report the sizes of the resources.
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles `/top`. Every authenticated caller may read it, within the limits of a list.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    method: Method,
    uri: Uri,
) -> Result<Response, ApiError> {
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }
    let parameters = Query::parse(uri.query().unwrap_or_default())?;
    let query = TopQuery::parse(|name| parameters.non_empty(name)).map_err(bad_request)?;

    let seat = state.acquire_seat(
        &state.management_flow,
        &caller.account.name,
        LIST_COST,
        caller.in_flight,
    );
    let _seat = seat.await?;
    let _list = state.limiter.list_permit(&caller.account, "list").await;

    let report = report(&state, &caller.principal, &query).boxed().await?;
    Ok(response::json(StatusCode::OK, &serde_json::json!(report)))
}

async fn report(state: &GatewayState, principal: &Principal, query: &TopQuery) -> ApiResult<TopReport> {
    let (Some(project), Some(name)) = (&query.project, &query.tenant) else {
        let tenants = visible_tenants(state, principal, query.project.as_deref()).await?;
        return Ok(load(state, query, tenants).await);
    };

    let instance = authorized_tenant(state, principal, project, name).await?;
    let tenants = BTreeMap::from([row(project, &instance)]);
    if !query.contents {
        return Ok(load(state, query, tenants).await);
    }

    let (mut report, resources, workloads) = tokio::join!(
        load(state, query, tenants),
        resources(state, &instance),
        workloads::read(state, principal, project, &instance).boxed(),
    );
    report.resources = Some(resources);
    report.workloads = Some(workloads);
    Ok(report)
}

fn tenant_target<'a>(namespace: &'a str, name: &'a str) -> Target<'a> {
    Target::Resource {
        group: VIRTUAL_CLUSTER_INSTANCES.group,
        resource: VIRTUAL_CLUSTER_INSTANCES.plural,
        subresource: None,
        namespace: Some(namespace),
        name: Some(name),
    }
}

/// Returns the UID of a tenant cluster, and its row without the load.
fn row(project: &str, instance: &VirtualClusterInstance) -> (String, TenantLoad) {
    let row = TenantLoad {
        project: project.to_owned(),
        name: instance.metadata.name.clone(),
        phase: instance.status.phase,
        size: instance.status.store_usage.as_ref().map(|usage| usage.objects),
        ..TenantLoad::default()
    };
    (instance.metadata.uid.clone(), row)
}

/// Returns one tenant cluster, if `principal` may get it. Like all reads here, it needs no quorum.
async fn authorized_tenant(
    state: &GatewayState,
    principal: &Principal,
    project: &str,
    name: &str,
) -> ApiResult<VirtualClusterInstance> {
    let namespace = project_namespace(project);
    let target = tenant_target(&namespace, name);
    state.context.authorizer.authorize(principal, &["get"], &target).await?;

    let instances = state.deps.objects.api::<VirtualClusterInstance>();
    let Some(found) = instances.within(&namespace).local().get_opt(name).await? else {
        let kind = VIRTUAL_CLUSTER_INSTANCES;
        return Err(Box::new(Status::not_found(kind.group, kind.plural, name)));
    };
    Ok(found.object)
}

/// Returns the rows of the tenant clusters that `principal` may get, in one project or in all.
async fn visible_tenants(
    state: &GatewayState,
    principal: &Principal,
    project: Option<&str>,
) -> ApiResult<BTreeMap<String, TenantLoad>> {
    let namespace = project.map(project_namespace);
    let mut instances = state.deps.objects.api::<VirtualClusterInstance>().local();
    if let Some(namespace) = &namespace {
        instances = instances.within(namespace);
    }

    let mut cache = RoleCache::new(&state.context.authorizer, principal);
    let mut visible = Vec::new();
    for Stored { key, object, .. } in instances.select(|_| true).await? {
        let project = project_of_namespace(&key.namespace);
        let mut roles = cache.for_object(project, None).await;
        roles.object = cache.effective_grants(project, access(&object)).await;

        let target = tenant_target(&key.namespace, &key.name);
        if decide(principal, &Action { verb: "get" }, &target, &roles).allowed {
            visible.push(row(project.unwrap_or_default(), &object));
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(BTreeMap::from_iter(visible))
}

/// Asks all servers about `tenants`, and returns the report.
async fn load(state: &GatewayState, query: &TopQuery, tenants: BTreeMap<String, TenantLoad>) -> TopReport {
    let now = state.deps.clock.wall();
    let wanted = SampleQuery::new(query, &tenants, now);
    let (mut samples, own) = tokio::join!(
        state.deps.cluster_status.load_samples(&wanted),
        state.load.sample(&wanted)
    );

    samples.insert(state.deps.server.clone(), Some(own));
    summarize(query, tenants, &samples, now)
}

/// Returns the largest resources of a tenant cluster. They come from the store, so it may be asleep.
async fn resources(state: &GatewayState, instance: &VirtualClusterInstance) -> Resources {
    let unknown = |reason: &str| Resources {
        items: Vec::new(),
        note: Some(format!("The sizes of its resources are unknown, because {reason}.")),
    };
    if instance.status.has_state_in_cluster() {
        return unknown("its objects are not in Hanse's store");
    }

    let uid = &instance.metadata.uid;
    let reading = state.deps.tenants.largest_resources(uid);
    let largest = match timeout(state.deps.clock.as_ref(), SIZES_TIMEOUT, reading).await {
        Ok(Ok(largest)) => largest,
        failure => {
            tracing::debug!(uid, ?failure, "cannot read the sizes of a tenant's resources");
            return unknown("its store cannot be read now; `hanse get` shows its state");
        }
    };

    let items = largest.resources.into_iter().map(|usage| ResourceSize {
        resource: usage.resource,
        objects: usage.keys,
        bytes: usage.bytes,
    });
    Resources {
        items: items.collect(),
        note: None,
    }
}
