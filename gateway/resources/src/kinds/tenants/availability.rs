//! The `availability` subresource of a tenant cluster (docs/design/availability.md).

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::availability::{AvailabilityRecord, AvailabilityReport, AvailabilityState, IncidentLog};
use hanse_apiserver::kind::Subresource;
use hanse_state::objects::Stored;
use serde_json::Value;

/// Discovery information of the subresource.
pub(crate) const AVAILABILITY: Subresource = Subresource {
    name: "availability",
    kind: "AvailabilityReport",
    verbs: &["get"],
    description: "Whether its API is available, in `state`, its latest `outages` with their causes, and the totals of \
         its latest `months`. It requires `get` on this tenant cluster.",
};

/// Handles an authorized request for the subresource.
pub(crate) async fn get(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let tenant: Stored<VirtualClusterInstance> = context.api().within(&info.namespace).get(&info.name).await?;
    let report = report(context, &tenant).await?;
    Ok(request.flat_response(AVAILABILITY.kind, report))
}

async fn report(context: &Context, tenant: &VirtualClusterInstance) -> ApiResult<AvailabilityReport> {
    let records = context.api::<AvailabilityRecord>().within(tenant.namespace());
    let record = records.get_opt(tenant.name()).await?;

    // An earlier tenant cluster with this name may have had another owner.
    let Some(record) = record.filter(|record| record.spec.tenant == tenant.metadata.uid) else {
        let state = match tenant.status.store.cut_off_since {
            Some(_) => AvailabilityState::Unobserved,
            None => AvailabilityState::NotStarted,
        };
        return Ok(AvailabilityReport {
            time: context.backend.clock.wall(),
            state,
            ..AvailabilityReport::default()
        });
    };

    let record = record.object.spec;
    let log = context.api::<IncidentLog>().get_opt(&record.situation().log).await?;
    let log = log.map(|log| log.object.spec).unwrap_or_default();
    Ok(record.into_report(&log, context.backend.clock.wall()))
}
