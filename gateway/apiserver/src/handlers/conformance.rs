//! The checks that every write passes, whatever its kind and verb: the object has the type of the URL and matches its
//! schema, and what is stored can be read back and deleted.

use super::ResourceRequest;
use crate::backend::Backend;
use crate::kind::type_check::type_errors;
use crate::kind::{api_version, decode_cause, schema};
use crate::{errors, object};
use bytes::Bytes;
use hanse_api::access::limits::MAX_OBJECT_SIZE;
use hanse_api::quantity::format_bytes;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::{json, stored};
use hanse_state::mvcc::MAX_REQUEST_BYTES;
use serde_json::Value;

/// Maximum nesting depth of a written object, including its `managedFields`. Audit events record bodies up to this
/// depth.
const MAX_DEPTH: usize = 64;
/// Maximum stored size of a written object. The rest of a store request is reserved for what the server adds later,
/// such as the status and the deletion timestamp.
const MAX_OBJECT_BYTES: usize = MAX_REQUEST_BYTES - 128 * 1024;

fn rejection(call: &ResourceRequest<'_>, object: &Value, errors: Vec<Cause>) -> Box<Status> {
    let names = call.kind.names();
    let name = Some(call.name()).filter(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| object::name(object));
    errors::invalid(names, name, errors)
}

/// Rejects a body whose type differs from that of the URL.
pub(super) fn check_type(call: &ResourceRequest<'_>, object: &Value) -> ApiResult<()> {
    check_version(call, object)?;
    check_kind(call, object)?;
    check_values(call, object)
}

/// Rejects values of the wrong type in built-in kinds, which Kubernetes would fail to decode.
pub(super) fn check_values(call: &ResourceRequest<'_>, object: &Value) -> ApiResult<()> {
    let Some(native) = call.kind.info().native else {
        return Ok(());
    };
    let Some(error) = native.message.type_errors(object, "").into_iter().next() else {
        return Ok(());
    };

    let names = call.kind.names();
    let message = format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {}: {}",
        error.field,
        error.message,
        kind = names.kind,
        version = names.version
    );
    Err(Box::new(Status::new(Reason::BadRequest, message)))
}

/// Rejects a body whose group or version differs from that of the URL.
pub(super) fn check_version(call: &ResourceRequest<'_>, object: &Value) -> ApiResult<()> {
    let names = call.kind.names();
    let version = api_version(names);
    let actual = object["apiVersion"].as_str().unwrap_or_default();
    if !actual.is_empty() && actual != version {
        let message =
            format!("the API version in the data ({actual}) does not match the expected API version ({version})");
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }
    Ok(())
}

/// Rejects a body whose kind differs from that of the URL. This is a validation error (422), reported after URL
/// mismatches.
pub(super) fn check_kind(call: &ResourceRequest<'_>, object: &Value) -> ApiResult<()> {
    let names = call.kind.names();
    let actual = object["kind"].as_str().unwrap_or_default();
    if !actual.is_empty() && actual != names.kind {
        let message = format!("Invalid value: {actual:?}: must be {}", names.kind);
        let errors = vec![Cause::invalid("kind", message)];
        return Err(Box::new(Status::invalid(
            names.group,
            actual,
            object::name(object),
            errors,
        )));
    }
    Ok(())
}

/// Fails with 422 if the object that a client asks for is nested too deeply or has a field of the wrong type. It must
/// run before defaulting, which overwrites such fields.
pub(super) fn check(call: &ResourceRequest<'_>, object: &Value) -> ApiResult<()> {
    let errors = match json::check_shape(object, MAX_DEPTH) {
        Ok(()) => type_errors(&schema::for_kind(call.kind).json, object),
        Err(error) => vec![decode_cause(error)],
    };
    if errors.is_empty() {
        return Ok(());
    }
    Err(rejection(call, object, errors))
}

/// Encodes the final object for storage, and checks that those bytes can be decoded. `previous_bytes` is the size of
/// the version that it replaces: an object above the size limit may still shrink.
pub(super) fn encode(
    backend: &Backend,
    call: &ResourceRequest<'_>,
    object: &Value,
    previous_bytes: usize,
) -> ApiResult<Bytes> {
    let undecodable = |error| rejection(call, object, vec![decode_cause(error)]);
    json::check_shape(object, MAX_DEPTH).map_err(undecodable)?;

    let bytes = backend.encode(call.kind, object)?;
    if bytes.len() > MAX_OBJECT_BYTES.max(previous_bytes) {
        let message = format!(
            "Request entity too large: the stored object would have {}; no object can exceed {}, and your \
             {} may be lower",
            format_bytes(bytes.len() as u64),
            format_bytes(MAX_OBJECT_BYTES as u64),
            MAX_OBJECT_SIZE.field()
        );
        return Err(Box::new(Status::new(Reason::RequestEntityTooLarge, message)));
    }

    stored::parse(call.kind.stored_as(), &bytes).map_err(undecodable)?;
    Ok(bytes)
}
