//! Common API errors.

use crate::kind::{Kind, decode_cause};
use hanse_api::json;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Cause, Details, Reason, Status};
use hanse_state::objects::ObjectError;

/// Returns the 404 error for an unknown path.
pub fn unknown_path() -> Box<Status> {
    Box::new(Status::new(
        Reason::NotFound,
        "the server could not find the requested resource",
    ))
}

/// Returns the 405 error for an unsupported method.
pub fn method_not_allowed() -> Box<Status> {
    Box::new(Status::new(
        Reason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    ))
}

/// Returns the 404 error for a missing object.
pub(crate) fn not_found(kind: &dyn Kind, name: &str) -> Box<Status> {
    Box::new(Status::not_found(kind.names().group, kind.names().plural, name))
}

/// Returns the 409 error for a concurrently modified object.
pub(crate) fn conflict(kind: &dyn Kind, name: &str) -> Box<Status> {
    Box::new(Status::conflict(kind.names().group, kind.names().plural, name))
}

/// Converts the error of parsing a request body. Invalid syntax is a 400 whose message starts with `prefix`, and valid
/// syntax that no object can have is a 422.
pub(crate) fn body_error(prefix: &str, error: json::Error) -> Box<Status> {
    if error.is_syntax {
        return Box::new(Status::new(Reason::BadRequest, format!("{prefix}: {error}")));
    }
    let message = format!("the body of the request is invalid: {error}");
    let details = Details {
        causes: vec![decode_cause(error)],
        ..Details::default()
    };
    Box::new(Status::new(Reason::Invalid, message).with_details(details))
}

/// Converts the error of a write of the object `name`. A conflict names the object.
pub(crate) fn write_error(kind: &dyn Kind, name: &str, error: ObjectError) -> Box<Status> {
    match error {
        ObjectError::PreconditionFailed { .. } => conflict(kind, name),
        error => error.into(),
    }
}

/// Returns the 403 error for the object `name`.
pub fn forbidden(kind: &KindName, name: &str, reason: &str) -> Box<Status> {
    Box::new(Status::forbidden(kind.group, kind.plural, name, reason))
}

/// Returns the 422 error for the object `name`.
pub fn invalid(kind: &KindName, name: &str, causes: Vec<Cause>) -> Box<Status> {
    Box::new(Status::invalid(kind.group, kind.kind, name, causes))
}

/// Returns the 422 error for one field of the object `name`.
pub fn invalid_field(kind: &KindName, name: &str, field: &str, problem: &str) -> Box<Status> {
    let cause = Cause::invalid(field, format!("Invalid value: {problem}"));
    invalid(kind, name, vec![cause])
}

/// Checks that the validation of the object `name` has found no errors.
///
/// # Errors
///
/// Returns 422 if there are `causes`.
pub fn require_valid(kind: &KindName, name: &str, causes: Vec<Cause>) -> ApiResult<()> {
    if causes.is_empty() {
        return Ok(());
    }
    Err(invalid(kind, name, causes))
}
