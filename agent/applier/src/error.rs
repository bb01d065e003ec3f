//! The failure to bring an object to its goal.

use hanse_api::tenants::config::objects::ObjectId;
use hanse_k8s::ApiError;

/// The reason why an object has not reached its goal.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// A request has failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The object is being deleted, and its finalizers must stay.
    #[error("it is being deleted, and is created again afterwards; if this lasts, check its finalizers")]
    Terminating,
    /// The object has other immutable fields, and its replacement could destroy data.
    #[error("it must be replaced, but may hold data; save the data and delete it, or change its manifest: {0}")]
    HoldsData(ApiError),
}

/// A failed attempt to change or read objects. The caller must try again later.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {object}: {cause}")]
pub struct ApplyError {
    verb: &'static str,
    /// The kind and name, or a description of several objects.
    pub object: String,
    cause: Cause,
}

impl ApplyError {
    /// Returns the error for the object `id`. The reason for the rejection of a Secret could quote a value, and is
    /// dropped.
    pub fn new(verb: &'static str, id: &ObjectId, cause: impl Into<Cause>) -> Self {
        let mut cause = cause.into();
        if id.kind == "Secret"
            && let Cause::Api(error) | Cause::HoldsData(error) = &mut cause
            && let ApiError::Rejected { reason, message, .. } = error
        {
            reason.clear();
            "rejected".clone_into(message);
        }

        Self {
            verb,
            object: id.to_string(),
            cause,
        }
    }

    /// Returns the error for a request that has sent no Secret.
    pub fn named(verb: &'static str, object: impl Into<String>, error: ApiError) -> Self {
        Self {
            verb,
            object: object.into(),
            cause: error.into(),
        }
    }

    /// Returns the status code and the message with which the API server has rejected the request, if it has.
    pub fn rejection(&self) -> Option<(u16, &str)> {
        match &self.cause {
            Cause::Api(ApiError::Rejected { code, message, .. }) => Some((*code, message)),
            _ => None,
        }
    }
}
