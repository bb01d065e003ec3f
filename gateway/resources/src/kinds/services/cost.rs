//! The price list and cost reports (docs/design/records.md#usage).

use crate::admission::{TypedKind, find};
use crate::columns::{Column, cell, column};
use crate::context::Context;
use crate::kinds::nodes::declared_types;
use crate::kinds::nodes::views::may_list;
use crate::request::SpecialRequest;
use hanse_api::access::{Principal, Project};
use hanse_api::kinds::{COST_REPORTS, PRICE_LISTS, USAGE_RECORDS};
use hanse_api::nodes::gpus::SHARED_MODEL;
use hanse_api::services::cost::CostGrouping;
use hanse_api::services::price_list::{self, PRICE_LIST_NAME, PriceList, PriceListSpec};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_apiserver::query::Query;
use hanse_auth::authz::roles::RoleCache;
use hanse_autoscaler::allocation;
use hanse_state::objects::Stored;
use hanse_usage::{ReportQuery, Visibility};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) struct PriceLists;

impl TypedKind for PriceLists {
    type Object = PriceList;

    const INFO: KindInfo = KindInfo {
        description: "The prices at which usage is recorded. Its name is `default`, and without it the defaults \
            apply. A change affects only later usage.",
        example: || {
            json!({
                "metadata": { "name": PRICE_LIST_NAME },
                "spec": { "controlPlaneHour": "0.25", "gpuHour": { "h100": "0.50" } },
            })
        },
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&PRICE_LISTS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Currency", "Currency of all prices", |prices| {
            cell(&prices.spec.currency)
        }),
        column("Control Plane", "Price of a control plane per hour", |prices| {
            cell(&prices.spec.control_plane_hour)
        }),
        column("CPU", "Price of a requested CPU per hour", |prices| {
            cell(&prices.spec.cpu_hour)
        }),
        column("Memory", "Price of a requested GiB per hour", |prices| {
            cell(&prices.spec.memory_gib_hour)
        }),
    ];

    fn validate(_old: Option<&PriceList>, new: &PriceList) -> Vec<Cause> {
        price_list::validate(new)
    }
}

/// Handles `get` of a cost report, whose name is its grouping.
pub(crate) async fn report(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let name = request.info.name.as_str();
    let backend = &context.backend;
    let group_by: CostGrouping = hanse_api::json::decode(&name.into()).map_err(|_| {
        let message = format!("there is no cost report {name:?}; the reports are tenant, project and owner");
        Status::new(Reason::NotFound, message)
    })?;
    let parameters = Query::parse(request.uri.query().unwrap_or_default())?;
    let query = ReportQuery::parse(group_by, parameters.pairs())?;

    let visibility = visibility(context, request.principal, query.project.as_deref()).await?;
    let mut report = hanse_usage::report(&backend.objects, &query, &visibility, backend.clock.wall()).await?;
    if matches!(visibility, Visibility::All) && !report.prices.gpu_hour.is_empty() {
        report.warnings.extend(unknown_models(context, &report.prices).await?);
    }
    Ok(request.response(COST_REPORTS.kind, report))
}

/// Returns a warning for each GPU price that applies to no node type. Admission accepts those, because a price may have
/// to be set before its provider exists.
async fn unknown_models(context: &Context, prices: &PriceListSpec) -> ApiResult<Vec<String>> {
    let types = declared_types(&context.backend).await?;
    let mut known = Vec::from_iter(types.iter().map(|node_type| allocation(node_type, "").gpu_model));
    known.push(SHARED_MODEL.to_owned());
    let is_unknown = |model: &&String| !known.iter().any(|known| known.eq_ignore_ascii_case(model));
    let warning = |model| format!("no node type has the GPU model {model:?} of the price list; see `hanse gpus`");
    Ok(prices.gpu_hour.keys().filter(is_unknown).map(warning).collect())
}

/// Returns the projects in which the caller may list `usagerecords`. Fails if they do not include the `selected` one.
async fn visibility(context: &Context, principal: &Principal, selected: Option<&str>) -> ApiResult<Visibility> {
    let mut cache = RoleCache::new(&context.authorizer, principal);
    if may_list(&mut cache, principal, &USAGE_RECORDS, None).await {
        return Ok(Visibility::All);
    }

    let projects: Vec<Stored<Project>> = match selected {
        Some(name) => Vec::from_iter(find(context.api(), name).await?),
        None => context.api().select(|_| true).await?,
    };
    let mut visible = BTreeMap::new();
    for project in projects {
        if may_list(&mut cache, principal, &USAGE_RECORDS, Some(project.name())).await {
            visible.insert(project.key.name, project.object.metadata.uid);
        }
    }

    if let Some(name) = selected
        && visible.is_empty()
    {
        let message = format!(
            "user {:?} may not see the usage of project {name:?}; check the name, the project's members, and the \
             scope of the access key",
            principal.user
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    Ok(Visibility::Projects(visible))
}
