//! Errors of logins and of their configuration.

use crate::pages;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::Response;
use hanse_auth::authn::id_token::ProviderError;
use hanse_state::objects::{Conflict, ObjectError};
use http::StatusCode;
use http::header::RETRY_AFTER;

/// Error from a login step. Its message is shown to the user.
#[derive(Debug)]
pub(crate) enum LoginError {
    /// The login was rejected, or the provider is unreachable.
    Refused(ProviderError),
    /// An API error, usually from the store.
    Status(Box<Status>),
    /// Another write came first.
    Conflict,
}

impl From<Box<Status>> for LoginError {
    fn from(status: Box<Status>) -> Self {
        Self::Status(status)
    }
}

impl From<ObjectError> for LoginError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::PreconditionFailed { .. } => Self::Conflict,
            error => Self::Status(error.into()),
        }
    }
}

impl Conflict for LoginError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict)
    }
}

/// Returns the error for a rejected login. `reason` is shown to the user.
pub(crate) fn rejected(reason: impl Into<String>) -> LoginError {
    LoginError::Refused(ProviderError::Refused(reason.into()))
}

/// Renders an error as an HTML page if `as_html` is set, and returns it as a `Status` otherwise.
pub(crate) fn render_error(error: LoginError, as_html: bool) -> ApiResult<Response> {
    let status = match error {
        LoginError::Status(status) => status,
        LoginError::Conflict => {
            let reason = "the login conflicted with concurrent changes; log in again";
            Box::new(Status::new(Reason::Forbidden, reason))
        }
        LoginError::Refused(ProviderError::Refused(reason)) => Box::new(Status::new(Reason::Forbidden, reason)),
        LoginError::Refused(ProviderError::Unreachable(reason)) => {
            Box::new(Status::new(Reason::ServiceUnavailable, reason).retry_after(5))
        }
    };
    if !as_html {
        return Err(status);
    }

    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut page = pages::error_page(code, &status.message);
    if let Some(seconds) = status.details.as_ref().and_then(|details| details.retry_after_seconds) {
        page.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    Ok(page)
}

pub(crate) fn sealing_failed() -> Box<Status> {
    Box::new(Status::new(
        Reason::InternalError,
        "the server could not seal the login",
    ))
}

/// An error in the configuration of an identity provider.
#[derive(Debug, thiserror::Error)]
#[error("the identity provider {id:?} (section [[oidc]]): {reason}")]
pub struct ProviderConfigError {
    pub(crate) id: String,
    pub(crate) reason: String,
}
