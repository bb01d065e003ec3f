//! Tests of the whole engine.

mod e2e_fuzz;
mod hostile;
mod injection;
mod oracle;
mod parameters;
mod privileged;
mod trial;
mod versions;

use crate::{TemplateError, render, select, validate};
use hanse_api::tenants::{TemplateSpec, VirtualClusterInstance};
use serde_json::{Value, json};

fn spec(value: Value) -> TemplateSpec {
    serde_json::from_value(value).unwrap()
}

fn tenant(parameters: &str) -> VirtualClusterInstance {
    let tenant = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "VirtualClusterInstance",
        "metadata": { "name": "dev", "namespace": "p-blue" },
        "spec": { "parameters": parameters, "owner": { "user": "ann" }, "clusterRef": { "namespace": "ns" } },
    });
    serde_json::from_value(tenant).unwrap()
}

/// Renders `text` as YAML in a part of a definition that only the `helm` runtime interprets.
fn render_text(definitions: Value, text: &str, parameters: &str) -> Result<String, TemplateError> {
    let template = spec(json!({ "parameters": definitions, "template": { "spaceTemplate": { "objects": text } } }));
    assert_eq!(validate(&template), [], "{text}");
    let definition = render(select(&template, "").unwrap(), &tenant(parameters), None)?;
    Ok(definition.space_template.objects)
}

fn fields(error: &TemplateError) -> Vec<&str> {
    error.causes.iter().map(|cause| cause.field.as_str()).collect()
}
