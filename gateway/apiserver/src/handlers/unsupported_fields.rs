//! Admission of the fields of vCluster Platform that Hanse does not implement.
//!
//! Such a field gets a warning, and is named in the condition `SpecSupported` if its kind has conditions. It is
//! rejected only if it would be unsafe to ignore it.

use super::ResourceRequest;
use crate::kind::schema;
use crate::server::ApiServer;
use crate::{errors, object};
use hanse_api::compatibility::{self, Finding, SPEC_SUPPORTED, fields};
use hanse_api::meta::Condition;
use hanse_api::status::ApiResult;
use hanse_api::{Conditions, Timestamp, json};
use serde_json::{Value, json};

/// Returns the findings of `new` that `old` does not have.
fn added(call: &ResourceRequest<'_>, old: &Value, new: &Value) -> Vec<Finding> {
    let [known, mut findings] = [old, new].map(|object| fields::findings(call.kind.stored_as(), object));
    findings.retain(|finding| !known.contains(finding));
    findings
}

/// Returns the warnings about a stored change: those for the fields that it adds, and those of its kind.
pub(crate) async fn warnings(server: &ApiServer, call: &ResourceRequest<'_>, old: &Value, new: &Value) -> Vec<String> {
    let of_kind = server.hooks.warnings(call.kind, (!old.is_null()).then_some(old), new);
    [compatibility::warnings(added(call, old, new)), of_kind.await].concat()
}

/// Rejects the unsafe fields that `new` adds, and records the others in its status.
pub(crate) fn admit(call: &ResourceRequest<'_>, old: &Value, new: &mut Value, now: Timestamp) -> ApiResult<()> {
    let before = fields::findings(call.kind.stored_as(), old);
    let findings = fields::findings(call.kind.stored_as(), new);
    // The controller of tenant clusters maintains their condition, because it depends on the runtime.
    if before.is_empty() && findings.is_empty() {
        return Ok(());
    }

    let rejected = added(call, old, new).into_iter().filter_map(Finding::into_error);
    errors::require_valid(call.kind.names(), object::name(new), rejected.collect())?;

    let schema = &schema::for_kind(call.kind).json;
    if schema.pointer("/properties/status/properties/conditions").is_some() {
        record(new, compatibility::condition(findings), now);
    }
    Ok(())
}

/// Sets the condition, or removes it if there is none.
fn record(object: &mut Value, condition: Option<Condition>, now: Timestamp) {
    let before: Vec<Condition> = json::decode(&object["status"]["conditions"]).unwrap_or_default();
    let mut conditions = before.clone();
    let generation = object::meta(object)["generation"].as_i64().unwrap_or_default();
    match condition {
        Some(condition) => conditions.set(condition, generation, now),
        None => conditions.unset(SPEC_SUPPORTED),
    }
    if conditions != before {
        object::member_mut(object, "status").insert("conditions".into(), json!(conditions));
    }
}
