//! Common API errors.

use crate::kind::{Kind, decode_cause};
use hanse_api::json;
use hanse_api::status::{Details, Reason, Status};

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
