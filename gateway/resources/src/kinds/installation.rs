//! Read-only resources that describe the installation. Their objects are computed for each request.

use super::backend::Backend;
use super::special::SpecialRequest;
use crate::kinds::{announcement, config, feature, license};
use hanse_api::kinds::LOFT_GROUP;
use hanse_api::status::Status;
use serde_json::{Value, json};

/// Handles a get or list.
pub(super) async fn serve(backend: &Backend, request: &SpecialRequest<'_>) -> Result<Value, Box<Status>> {
    let info = request.info;
    let (kind, items) = match info.resource.as_str() {
        "features" => ("Feature", feature::all()),
        "licenses" => ("License", license::all(backend).await?),
        "configs" => ("Config", config::all(backend)),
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
