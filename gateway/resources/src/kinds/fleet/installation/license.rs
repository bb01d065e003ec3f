//! The License resource that vCluster Platform clients expect. All features are included, and usage is only shown to
//! operators, never reported.

use super::feature;
use crate::context::Context;
use hanse_api::kinds::{CLUSTERS, KindName, USERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_state::objects::Page;
use serde_json::{Value, json};

/// Kinds whose objects are counted as usage.
const COUNTED_KINDS: [&KindName; 3] = [&CLUSTERS, &USERS, &VIRTUAL_CLUSTER_INSTANCES];

/// Returns the single License object.
pub(crate) async fn all(context: &Context) -> ApiResult<Vec<Value>> {
    let mut usage = json!({});
    for kind in COUNTED_KINDS {
        let page = Page {
            limit: 1,
            local: true,
            ..Page::default()
        };
        let list = context.backend.objects.list(kind, None, page).await?;
        let total = i64::try_from(list.items.len()).unwrap_or_default() + list.remaining;
        usage[kind.plural] = json!({ "total": total });
    }
    let features: Vec<Value> = feature::all().iter().map(|feature| feature["status"].clone()).collect();
    Ok(vec![json!({
        "metadata": { "name": "license" },
        "spec": {},
        "status": {
            "license": {
                "modules": [{ "name": "hanse", "displayName": "Hanse, Apache License 2.0", "features": features }],
                "limits": {},
            },
            "resourceUsage": usage,
        },
    })])
}
