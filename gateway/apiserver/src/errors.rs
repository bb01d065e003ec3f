//! Common API errors, and the conversion of store errors into them.

use crate::kind::{Kind, decode_cause};
use hanse_api::json;
use hanse_api::status::{Cause, Details, Reason, Status};
use hanse_state::StoreError;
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

/// Converts a registry error into an API error.
pub fn registry_error(error: &ObjectError) -> Box<Status> {
    let status = match error {
        ObjectError::PreconditionFailed { .. } => {
            Status::new(Reason::Conflict, "the object has been modified; please try again")
        }
        ObjectError::InvalidKey(_) | ObjectError::MissingRevision(_) => {
            Status::new(Reason::BadRequest, error.to_string())
        }
        ObjectError::Rejected(status) => return status.clone(),
        ObjectError::Store(error) => store_error(error),
    };
    Box::new(status)
}

fn store_error(error: &StoreError) -> Status {
    match error {
        StoreError::Compacted { .. } => expired(),
        StoreError::FutureRevision { current } => *too_large_version(current.saturating_add(1), *current),
        StoreError::TooLarge => Status::new(
            Reason::RequestEntityTooLarge,
            "Request entity too large: the object does not fit the store",
        ),
        StoreError::OverBudget => Status::new(Reason::RequestEntityTooLarge, error.to_string()),
        StoreError::Overloaded => {
            Status::new(Reason::TooManyRequests, "the store is overloaded; try again later").retry_after(1)
        }
        // The request was never proposed, so a retry is safe for every verb.
        StoreError::NoLeader => Status::new(
            Reason::ServiceUnavailable,
            "the control plane has no leader now (no quorum); try again",
        )
        .retry_after(1),
        StoreError::Restoring(_) | StoreError::LevelTooLow { .. } => {
            Status::new(Reason::ServiceUnavailable, error.to_string()).retry_after(5)
        }
        StoreError::LeaderChanged | StoreError::Timeout | StoreError::Stopped => {
            let message = format!(
                "the store did not confirm the request: {error}; check whether it took effect before you retry"
            );
            Status::new(Reason::Timeout, message)
        }
        other => {
            tracing::error!(error = %other, "store request failed");
            Status::new(Reason::InternalError, format!("the store failed: {other}"))
        }
    }
}

/// Returns the 410 error for a compacted revision.
pub(crate) fn expired() -> Status {
    Status::new(
        Reason::Expired,
        "The resourceVersion for the provided list or watch is too old.",
    )
}

/// Returns the 504 error by which client-go recognizes that it is ahead of the server. The wording must match
/// Kubernetes.
pub(crate) fn too_large_version(requested: i64, current: i64) -> Box<Status> {
    let details = Details {
        causes: vec![Cause {
            reason: "ResourceVersionTooLarge".into(),
            message: "Too large resource version".into(),
            field: String::new(),
        }],
        retry_after_seconds: Some(1),
        ..Details::default()
    };
    let message = format!("Timeout: Too large resource version: {requested}, current: {current}");
    Box::new(Status::new(Reason::Timeout, message).with_details(details))
}
