//! `GET /region`: whether this server is cut off, and the status of the tenant clusters in its regional registries.

use crate::flow_control::LIST_COST;
use crate::middleware::{ApiError, Authenticated};
use crate::state::GatewayState;
use axum::extract::State;
use hanse_api::access::{Action, Principal, Target};
use hanse_api::fleet::region::{RegionReport, RegionalTenant};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::response;
use hanse_state::objects::{Objects, Stored};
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
