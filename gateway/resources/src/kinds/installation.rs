//! Read-only resources that describe the installation. Their objects are computed for each request.

mod announcement;
mod config;
mod feature;
mod license;

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::kinds::LOFT_GROUP;
use hanse_api::status::{ApiResult, Status};
use serde_json::{Value, json};

/// Handles a get or list.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let (kind, items) = match info.resource.as_str() {
        "features" => ("Feature", feature::all()),
        "licenses" => ("License", license::all(context).await?),
        "configs" => ("Config", config::all(context)),
        _ => ("Announcement", announcement::all()),
    };
    let version = format!("{LOFT_GROUP}/v1");
    let typed = |mut item: Value| {
        item["apiVersion"] = version.as_str().into();
        item["kind"] = kind.into();
        item
    };
    if info.name.is_empty() {
        let items: Vec<Value> = items.into_iter().map(typed).collect();
        return Ok(json!({
            "kind": format!("{kind}List"), "apiVersion": version, "metadata": {}, "items": items,
        }));
    }
    let found = items
        .into_iter()
        .find(|item| item["metadata"]["name"] == info.name.as_str());
    let missing = || Box::new(Status::not_found(LOFT_GROUP, &info.resource, &info.name));
    found.map(typed).ok_or_else(missing)
}
