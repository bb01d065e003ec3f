//! `GET /region`: whether this server is cut off, and the status of the tenant clusters in its regional registries.
//! `POST /region/end-autonomy`: makes the servers of a region that is cut off stop accepting credentials.

use crate::flow_control::LIST_COST;
use crate::middleware::{ApiError, Authenticated};
use crate::state::GatewayState;
use axum::extract::State;
use futures::future::join_all;
use hanse_api::access::{Action, Principal, Target};
use hanse_api::fleet::Server;
use hanse_api::fleet::region::{AutonomyEnd, END_AUTONOMY_PATH, RegionReport, RegionalTenant};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status, bad_request};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authz::{forbidden, is_admin};
use hanse_state::objects::{Objects, Stored};
use http::request::Parts;
use http::{Method, StatusCode};
use std::sync::Arc;

/// Handles `/region`. Every authenticated caller may read it, within the limits of a list.
pub(crate) async fn serve(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    method: Method,
) -> Result<Response, ApiError> {
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }

    let seat = state.acquire_seat(
        &state.management_flow,
        &caller.account.name,
        LIST_COST,
        caller.in_flight,
    );
    let _seat = seat.await?;
    let _list = state.limiter.list_permit(&caller.account, "list").await;

    let freshness = state.context.authenticator.freshness();
    let cut_off_since = freshness.cut_off_since();
    let mut report = RegionReport {
        server: state.deps.server.clone(),
        region: state.deps.region.clone(),
        cut_off_since,
        credentials_expire: cut_off_since.map(|since| since.plus(freshness.regional_max_age())),
        tenants: Vec::new(),
    };

    for (_, registry) in state.deps.registries.all() {
        let visible = Box::pin(tenants(&state, &registry, &caller.principal)).await?;
        report.tenants.extend(visible);
    }
    Ok(response::json(StatusCode::OK, &serde_json::json!(report)))
}

/// Returns the tenant clusters in `registry` that `principal` may get.
async fn tenants(state: &GatewayState, registry: &Objects, principal: &Principal) -> ApiResult<Vec<RegionalTenant>> {
    let all = registry
        .api::<VirtualClusterInstance>()
        .local()
        .select(|_| true)
        .await?;

    let authorizer = &state.context.authorizer;
    let mut visible = Vec::new();
    for Stored { key, object, .. } in all {
        let project = project_of_namespace(&key.namespace).unwrap_or_default();
        let target = Target::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group,
            resource: VIRTUAL_CLUSTER_INSTANCES.plural,
            subresource: None,
            namespace: Some(&key.namespace),
            name: Some(&key.name),
        };
        if let Some(home) = state.delegations().home(project, &key.name).await
            && authorizer
                .decision(principal, &Action { verb: "get" }, &target)
                .await
                .allowed
        {
            visible.push(RegionalTenant {
                project: project.to_owned(),
                name: key.name.clone(),
                phase: object.status.phase,
                message: object.status.message,
                cluster: home.cluster,
                age_seconds: registry.store().staleness().as_secs(),
            });
        }
    }
    Ok(visible)
}

/// Handles [`END_AUTONOMY_PATH`]. Only administrators may call it.
pub(crate) async fn end_autonomy(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    request: Parts,
) -> Result<Response, ApiError> {
    if !is_admin(&caller.principal) {
        return Err(forbidden(&caller.principal, "create", &Target::Path(END_AUTONOMY_PATH)).into());
    }
    if request.method != Method::POST {
        return Err(method_not_allowed().into());
    }
    check_cut_off(&state, &Query::parse(request.uri.query().unwrap_or_default())?)?;

    let deps = &state.deps;
    let servers = deps.objects.api::<Server>().local();
    let others = servers.select(|server| server.spec.region == deps.region && server.name() != deps.server);
    let others = others.await.map_err(Box::<Status>::from)?;
    state.audit_request_start(&caller.audit).await?;

    let mut result = AutonomyEnd::default();
    if let Err(error) = state.context.authenticator.freshness().end_autonomy().await {
        tracing::error!(%error, "cannot save the end of the autonomy");
        result.unconfirmed.push(deps.server.clone());
    }

    let calls = others
        .iter()
        .map(|other| deps.cluster_status.end_autonomy(other.name()));
    for (server, has_ended) in others.iter().zip(join_all(calls).await) {
        if !has_ended {
            result.unconfirmed.push(server.name().to_owned());
        }
    }
    Ok(response::json(StatusCode::OK, &serde_json::json!(result)))
}

/// Checks that this server is in the region that `query` names, and is cut off. A load balancer may have chosen it.
fn check_cut_off(state: &GatewayState, query: &Query) -> ApiResult<()> {
    let Some(region) = query.non_empty("region").filter(|_| query.first("dryRun").is_none()) else {
        return Err(bad_request(
            "the parameter region is required, and dryRun is not supported",
        ));
    };

    let server = &state.deps.server;
    let own_region = &state.deps.region;
    let message = if region != own_region {
        format!("server {server} is in region {own_region}; send this request to a server in region {region}")
    } else if state.context.authenticator.freshness().stale_age().is_none() {
        format!(
            "server {server} is not cut off, so revocations reach it; for later partitions, run \
             `hanse region update {own_region} --autonomy 0`"
        )
    } else {
        return Ok(());
    };
    Err(Box::new(Status::new(Reason::Conflict, message)))
}
