//! RenderVirtualClusterTemplate: renders a text that the caller supplies.
//!
//! Every user may call it. It reads no stored object, so the result depends only on the request.

use hanse_api::kinds::LOFT_GROUP;
use hanse_api::status::{ApiResult, Status};
use hanse_template::{BuiltIns, TemplateError};
use serde_json::{Value, json};

const KIND: &str = "RenderVirtualClusterTemplate";

/// Renders the request. The response does not repeat `spec`, whose parameters may contain passwords.
pub(crate) fn create(request: &Value) -> ApiResult<Value> {
    let rendered = render(&request["spec"]);
    let values = rendered.map_err(|error| Box::new(Status::invalid(LOFT_GROUP, KIND, "", error.causes)))?;
    Ok(json!({
        "kind": KIND, "apiVersion": "management.loft.sh/v1", "metadata": {}, "spec": {}, "status": { "values": values },
    }))
}

fn render(spec: &Value) -> Result<String, TemplateError> {
    let loft = &spec["loft"];
    let built_ins = BuiltIns {
        name: text(&loft["name"]),
        project: text(&loft["project"]),
        cluster: text(&loft["cluster"]),
        namespace: text(&loft["namespace"]),
        user: text(&loft["user"]),
        team: text(&loft["team"]),
        ..BuiltIns::default()
    };
    hanse_template::preview(text(&spec["values"]), text(&spec["parameters"]), built_ins)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
