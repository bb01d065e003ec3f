//! Server-side apply and `metadata.managedFields`. This module connects [`crate::managed_fields`] to requests.

use super::{ResourceRequest, conformance, field_validation};
use crate::kind::{api_version, schema};
use crate::managed_fields::managers::{Conflict, ManagedFields, Manager, Operation, WriteContext};
use crate::managed_fields::set::FieldSet;
use crate::managed_fields::typed;
use crate::negotiation::decode_as;
use crate::object;
use crate::options::MAX_MANAGER_LEN;
use hanse_api::Timestamp;
use hanse_api::status::{ApiResult, Cause, Details, Reason, Status};
use http::header::USER_AGENT;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Media type of an apply patch.
pub(crate) const MEDIA_TYPE: &str = "application/apply-patch+yaml";
/// Maximum number of conflicts to report.
const MAX_CONFLICTS: usize = 200;

/// A parsed apply request.
#[derive(Debug)]
pub(crate) struct ApplyRequest {
    pub(crate) config: Value,
    force: bool,
    manager: Manager,
}

/// Parses an apply request. Returns it with the warnings for the client.
pub(crate) fn read(call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<(ApplyRequest, Vec<String>)> {
    let (mut config, warnings) = field_validation::check(call, decode_as(MEDIA_TYPE, body)?, Vec::new())?;
    crate::object::drop_nulls(&mut config);

    let bad_request = |message: &str| Err(Box::new(Status::new(Reason::BadRequest, message)));
    if config["apiVersion"].as_str().is_none_or(str::is_empty) || config["kind"].as_str().is_none_or(str::is_empty) {
        return bad_request("apiVersion and kind must be set in an object to be applied");
    }
    conformance::check_type(call, &config)?;

    if config["metadata"].get("managedFields").is_some() {
        return bad_request("metadata.managedFields must be nil");
    }
    conformance::check(call, &config)?;

    let node = &schema::for_kind(call.kind).root;
    if let Some(path) = typed::duplicate_item(node, &config) {
        return bad_request(&format!("duplicate entries for key {path}"));
    }

    let manager = manager(call, Operation::Apply);
    let force = call.query.flag("force");
    Ok((ApplyRequest { config, force, manager }, warnings))
}

/// Returns the field manager: `fieldManager`, or else the product name in `User-Agent`.
fn manager(call: &ResourceRequest<'_>, operation: Operation) -> Manager {
    let given = call.query.first("fieldManager").unwrap_or_default();
    let agent = || {
        let text = call.headers.get(USER_AGENT).and_then(|v| v.to_str().ok());
        let program = text.and_then(|t| t.split('/').next()).unwrap_or_default();
        program.chars().take(MAX_MANAGER_LEN).collect::<String>()
    };
    let name = if given.is_empty() { agent() } else { given.to_owned() };
    Manager {
        operation,
        name: if name.is_empty() { "unknown".into() } else { name },
        version: api_version(call.kind.names()),
        subresource: call.info.subresource.clone(),
    }
}

fn write_context(call: &ResourceRequest<'_>, now: Timestamp) -> WriteContext<'static> {
    let ignored = if call.is_status() {
        // The status subresource cannot change `metadata` or `spec`, so it does not manage them.
        FieldSet::from_paths(&[&["metadata"], &["spec"]])
    } else if call.kind.info().has_status {
        FieldSet::from_paths(&[&["status"]])
    } else {
        FieldSet::default()
    };
    WriteContext {
        node: &schema::for_kind(call.kind).root,
        ignored,
        now,
    }
}

/// Returns a copy of the object without `managedFields`.
fn without_managed_fields(object: &Value) -> Value {
    let mut bare = object.clone();
    if bare.get("metadata").is_some() {
        object::meta_mut(&mut bare).remove("managedFields");
    }
    bare
}

fn entries(object: &Value) -> &Value {
    &object::meta(object)["managedFields"]
}

/// Returns the managed fields that a write starts from: those in the request, or else those of the live object. A
/// single empty entry resets them.
pub(crate) fn base_managed_fields(live: &Value, requested: &Value) -> ManagedFields {
    if *entries(requested) == json!([{}]) {
        return ManagedFields::default();
    }
    let requested = ManagedFields::decode(entries(requested)).filter(|m| !m.is_empty());
    requested
        .or_else(|| ManagedFields::decode(entries(live)))
        .unwrap_or_default()
}

/// Updates the managed fields in `new` after a write other than apply.
pub(crate) fn track_update(
    call: &ResourceRequest<'_>,
    base: ManagedFields,
    live: Option<&Value>,
    new: &mut Value,
    now: Timestamp,
) -> ApiResult<()> {
    let tracked = match live {
        // An object without managed fields stays untracked until its first apply.
        Some(_) if base.is_empty() => base,
        _ => {
            let before = match live {
                Some(live) => without_managed_fields(live),
                None => empty_object(call),
            };
            base.record_update(
                &write_context(call, now),
                &before,
                &without_managed_fields(new),
                &manager(call, Operation::Update),
            )
        }
    };

    set_managed_fields(live, new, &tracked);
    Ok(())
}

/// Returns the object with which a new one is compared, to find the fields that its creator has set.
fn empty_object(call: &ResourceRequest<'_>) -> Value {
    match call.kind.info().native {
        Some(native) => native.message.empty(),
        None => json!({}),
    }
}

/// Writes `managed` into `new`. Keeps the old entries if only their timestamps would change.
pub(crate) fn set_managed_fields(live: Option<&Value>, new: &mut Value, managed: &ManagedFields) {
    let old = live.map(entries).filter(|old| !old.is_null());
    let unchanged = |old: &&Value| {
        live.map(without_managed_fields) == Some(without_managed_fields(new))
            && ManagedFields::decode(old).is_some_and(|previous| previous.same_fields(managed))
    };
    let entries = match old.filter(unchanged) {
        Some(old) => old.clone(),
        None => managed.encode(),
    };
    let meta = object::meta_mut(new);
    if managed.is_empty() {
        meta.remove("managedFields");
    } else {
        meta.insert("managedFields".into(), entries);
    }
}

/// Applies the configuration to `live`. Returns the new object and its managed fields.
pub(crate) fn apply_to(
    call: &ResourceRequest<'_>,
    apply: &ApplyRequest,
    live: &Value,
    now: Timestamp,
) -> ApiResult<(Value, ManagedFields)> {
    let managed = ManagedFields::decode(entries(live)).unwrap_or_default();
    let stripped = without_managed_fields(live);
    let outcome = managed.apply(
        &write_context(call, now),
        &stripped,
        &apply.config,
        &apply.manager,
        apply.force,
    );
    let (new, managed) = outcome.map_err(|conflicts| conflict_error(&conflicts))?;
    Ok((new.unwrap_or(stripped), managed))
}

/// Returns the managed fields of an object that an apply creates.
pub(crate) fn initial_managed_fields(
    call: &ResourceRequest<'_>,
    apply: &ApplyRequest,
    now: Timestamp,
) -> ManagedFields {
    let empty = json!({});
    let outcome =
        ManagedFields::default().apply(&write_context(call, now), &empty, &apply.config, &apply.manager, true);
    outcome.map(|(_, managed)| managed).unwrap_or_default()
}

/// Returns the 409 error for apply conflicts, with Kubernetes' wording.
fn conflict_error(conflicts: &[Conflict]) -> Box<Status> {
    let cause = |conflict: &Conflict| Cause {
        reason: "FieldManagerConflict".into(),
        message: format!("conflict with {}", conflict.manager),
        field: conflict.path.clone(),
    };
    let causes: Vec<Cause> = conflicts.iter().take(MAX_CONFLICTS).map(cause).collect();

    let details = Details {
        causes,
        ..Details::default()
    };
    Box::new(Status::new(Reason::Conflict, conflict_message(conflicts)).with_details(details))
}

/// Describes the conflicts, grouped by manager.
fn conflict_message(conflicts: &[Conflict]) -> String {
    if let [one] = conflicts {
        return format!(
            "Apply failed with 1 conflict: conflict with {}: {}",
            one.manager, one.path
        );
    }

    let mut by_manager: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for conflict in conflicts.iter().take(MAX_CONFLICTS) {
        by_manager
            .entry(conflict.manager.to_string())
            .or_default()
            .push(&conflict.path);
    }

    let lines: Vec<String> = by_manager
        .into_iter()
        .map(|(manager, paths)| format!("conflicts with {manager}:\n- {}", paths.join("\n- ")))
        .collect();
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}
