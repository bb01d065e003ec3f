//! Read-only resources that describe the installation. Their objects are computed for each request.

mod config;
mod feature;
mod license;

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::status::ApiResult;
use hanse_apiserver::object;
use serde_json::Value;

/// Handles a get or list.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let (kind, items) = match request.info.resource.as_str() {
        "features" => ("Feature", feature::all()),
        "licenses" => ("License", license::all(context).await?),
        "configs" => ("Config", config::all(context)),
        // vCluster Platform fetches them from its vendor. Hanse fetches none.
        _ => ("Announcement", Vec::new()),
    };
    let named = items.into_iter().map(|item| (object::name(&item).to_owned(), item));
    request.get_or_list(kind, named)
}
