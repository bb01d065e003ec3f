//! Admission of the fields of vCluster Platform that Hanse does not implement.
//!
//! A kind that has conditions accepts such a field and names it in `SpecSupported=False`, so that existing manifests
//! and clients keep working. Other kinds have no place to report it, and reject it.

use super::ResourceRequest;
use super::ignored_fields::{is_unset, spec_field};
use crate::kind::schema;
use crate::{errors, object};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::meta::Condition;
use hanse_api::status::{ApiResult, Cause};
use hanse_api::{Conditions, Timestamp, json};
use serde_json::{Value, json};

const SPEC_SUPPORTED: &str = "SpecSupported";

/// Records the unsupported fields of `new` in its status, or rejects those that differ from `old`.
pub(crate) fn admit(call: &ResourceRequest<'_>, old: &Value, new: &mut Value, now: Timestamp) -> ApiResult<()> {
    let (names, schema) = (call.kind.names(), schema::for_kind(call.kind));
    // What a tenant cluster supports depends on its runtime, so its controller maintains the condition.
    if schema.ignored_fields.is_empty() || *names == VIRTUAL_CLUSTER_INSTANCES {
        return Ok(());
    }
    let mut set: Vec<&str> = schema.ignored_fields.iter().map(String::as_str).collect();
    set.retain(|path| !is_unset(spec_field(new, path)));
    if schema
        .json
        .pointer("/properties/status/properties/conditions")
        .is_some()
    {
        record(new, &set, now);
        return Ok(());
    }
    set.retain(|path| spec_field(new, path) != spec_field(old, path));
    if set.is_empty() {
        return Ok(());
    }
    let message = "Forbidden: not supported in this version; remove the field";
    let errors = set.iter().map(|path| Cause::forbidden(format!("spec.{path}"), message));
    Err(errors::invalid(names, object::name(new), errors.collect()))
}

/// Sets the condition if there are unsupported fields, and removes it otherwise.
fn record(object: &mut Value, paths: &[&str], now: Timestamp) {
    let before: Vec<Condition> = json::decode(&object["status"]["conditions"]).unwrap_or_default();
    let mut conditions = before.clone();
    if paths.is_empty() {
        conditions.unset(SPEC_SUPPORTED);
    } else {
        let paths = Vec::from_iter(paths.iter().map(|path| format!("spec.{path}"))).join(", ");
        let message = format!("these fields have no effect in this version: {paths}; remove them");
        let generation = object::meta(object)["generation"].as_i64().unwrap_or_default();
        conditions.set(
            Condition::no(SPEC_SUPPORTED, "UnsupportedFields", message),
            generation,
            now,
        );
    }
    if conditions != before {
        object::member_mut(object, "status").insert("conditions".into(), json!(conditions));
    }
}
