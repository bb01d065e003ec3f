//! RenderVirtualClusterTemplate: renders a text that the caller supplies.
//!
//! Every user may call it. It reads no stored object, so the result depends only on the request.

use crate::request::SpecialRequest;
use hanse_api::kinds::LOFT_GROUP;
use hanse_api::status::{ApiResult, Status};
use hanse_template::BuiltIns;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

const KIND: &str = "RenderVirtualClusterTemplate";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct PreviewSpec {
    values: String,
    parameters: String,
    loft: BuiltInValues,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct BuiltInValues {
    name: String,
    project: String,
    cluster: String,
    namespace: String,
    user: String,
    team: String,
}

/// Renders the request. The response does not repeat `spec`, whose parameters may contain passwords.
pub(crate) fn create(request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let spec: PreviewSpec = request.spec()?;
    let built_ins = BuiltIns {
        name: &spec.loft.name,
        project: &spec.loft.project,
        cluster: &spec.loft.cluster,
        namespace: &spec.loft.namespace,
        user: &spec.loft.user,
        team: &spec.loft.team,
        ..BuiltIns::default()
    };
    let rendered = hanse_template::preview(&spec.values, &spec.parameters, built_ins);
    let values = rendered.map_err(|error| Status::invalid(LOFT_GROUP, KIND, "", error.causes))?;
    Ok(request.response(KIND, json!({ "spec": {}, "status": { "values": values } })))
}
