//! `metav1.Status`, the single error format of the API.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of an API operation.
pub type ApiResult<T> = Result<T, Box<Status>>;

/// Machine-readable class of a failure, with Kubernetes' spelling and HTTP code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// 400
    BadRequest,
    /// 401
    Unauthorized,
    /// 403
    Forbidden,
    /// 404
    NotFound,
    /// 405
    MethodNotAllowed,
    /// 406
    NotAcceptable,
    /// 409, an object of that name exists
    AlreadyExists,
    /// 409, the object was modified concurrently
    Conflict,
    /// 410, the requested revision was compacted
    Expired,
    /// 413
    RequestEntityTooLarge,
    /// 415
    UnsupportedMediaType,
    /// 422
    Invalid,
    /// 429
    TooManyRequests,
    /// 500
    InternalError,
    /// 502, an upstream response must not be forwarded
    BadGateway,
    /// 503
    ServiceUnavailable,
    /// 504
    Timeout,
}

impl Reason {
    /// HTTP status code.
    pub const fn code(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::NotAcceptable => 406,
            Self::AlreadyExists | Self::Conflict => 409,
            Self::Expired => 410,
            Self::RequestEntityTooLarge => 413,
            Self::UnsupportedMediaType => 415,
            Self::Invalid => 422,
            Self::TooManyRequests => 429,
            Self::InternalError => 500,
            Self::BadGateway => 502,
            Self::ServiceUnavailable => 503,
            Self::Timeout => 504,
        }
    }

    /// Returns true if retrying the same request may succeed.
    pub const fn retryable(self) -> bool {
        match self {
            Self::TooManyRequests
            | Self::ServiceUnavailable
            | Self::Timeout
            | Self::InternalError
            | Self::BadGateway => true,
            Self::BadRequest
            | Self::Unauthorized
            | Self::Forbidden
            | Self::NotFound
            | Self::MethodNotAllowed
            | Self::NotAcceptable
            | Self::AlreadyExists
            | Self::Conflict
            | Self::Expired
            | Self::RequestEntityTooLarge
            | Self::UnsupportedMediaType
            | Self::Invalid => false,
        }
    }
}

/// A validation error in one field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// `FieldValueRequired`, `FieldValueInvalid`, `FieldValueNotSupported`, `FieldValueForbidden`, ...
    pub reason: String,
    /// Description of the error and of the allowed values.
    pub message: String,
    /// Path of the field, such as `spec.clusterRef.cluster`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub field: String,
}

impl Cause {
    /// Creates a cause with any `metav1.CauseType`.
    pub fn new(reason: &str, field: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            message: message.into(),
            field: field.into(),
        }
    }

    /// Reports that `field` has an invalid value.
    pub fn invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueInvalid", field, message)
    }

    /// Reports that `field` must not have this value here.
    pub fn forbidden(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueForbidden", field, message)
    }

    /// Reports that `field` is missing.
    pub fn required(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueRequired", field, message)
    }

    /// Reports that `field` has none of the supported values.
    pub fn not_supported(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueNotSupported", field, message)
    }

    /// Reports that `field` refers to something that does not exist.
    pub fn not_found(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueNotFound", field, message)
    }

    /// Reports that `field` exceeds its size limit.
    pub fn too_long(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueTooLong", field, message)
    }

    /// Reports that `field` has too many items.
    pub fn too_many(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueTooMany", field, message)
    }

    /// Reports that `field` has the wrong type.
    pub fn type_invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new("FieldValueTypeInvalid", field, message)
    }
}

/// Details that identify the object of a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Details {
    /// Name of the object.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// API group.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// Resource (plural) or kind.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// Field errors of an invalid object.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    /// Seconds to wait before retrying. Set it only if the request certainly had no effect, because client-go then
    /// retries any verb.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_seconds: Option<u32>,
}

/// `metav1.Status` of a failure. `message` is shown to the caller and must not contain internal details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    kind: String,
    api_version: String,
    metadata: serde_json::Map<String, serde_json::Value>,
    status: String,
    /// What failed, where, and what to do.
    pub message: String,
    /// Class of the failure.
    pub reason: Reason,
    /// The object that the failure concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
    /// HTTP status code.
    pub code: u16,
}

impl Status {
    /// Creates a failure with a reason and a message for the caller.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            kind: "Status".into(),
            api_version: "v1".into(),
            metadata: serde_json::Map::new(),
            status: "Failure".into(),
            message: message.into(),
            reason,
            details: None,
            code: reason.code(),
        }
    }

    /// Sets the details.
    pub fn with_details(mut self, details: Details) -> Self {
        self.details = Some(details);
        self
    }

    /// Sets the retry delay. Use it only if the request certainly had no effect.
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_seconds = Some(seconds);
        self
    }

    /// Creates Kubernetes' `resource "name" not found` error.
    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        let qualified = qualify(group, resource);
        Self::for_object(
            Reason::NotFound,
            format!("{qualified} {name:?} not found"),
            group,
            resource,
            name,
        )
    }

    /// Creates Kubernetes' `resource "name" already exists` error.
    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        let qualified = qualify(group, resource);
        Self::for_object(
            Reason::AlreadyExists,
            format!("{qualified} {name:?} already exists"),
            group,
            resource,
            name,
        )
    }

    /// Creates Kubernetes' error for an optimistic concurrency conflict.
    pub fn conflict(group: &str, resource: &str, name: &str) -> Self {
        let qualified = qualify(group, resource);
        let message = format!(
            "Operation cannot be fulfilled on {qualified} {name:?}: the object has been modified; please apply your \
             changes to the latest version and try again"
        );
        Self::for_object(Reason::Conflict, message, group, resource, name)
    }

    /// Creates Kubernetes' `resource "name" is forbidden: reason` error.
    pub fn forbidden(group: &str, resource: &str, name: &str, reason: &str) -> Self {
        let qualified = qualify(group, resource);
        let message = format!("{qualified} {name:?} is forbidden: {reason}");
        Self::for_object(Reason::Forbidden, message, group, resource, name)
    }

    /// Creates Kubernetes' error for an invalid object, with one cause per field error.
    pub fn invalid(group: &str, kind: &str, name: &str, causes: Vec<Cause>) -> Self {
        let errors: Vec<String> = causes.iter().map(|c| format!("{}: {}", c.field, c.message)).collect();
        let errors = if let [one] = &errors[..] {
            one.clone()
        } else {
            format!("[{}]", errors.join(", "))
        };
        let message = format!("{} {name:?} is invalid: {errors}", qualify(group, kind));

        let mut status = Self::for_object(Reason::Invalid, message, group, kind, name);
        status.details.get_or_insert_default().causes = causes;
        status
    }

    /// Returns the 410 error for a compacted revision.
    pub fn expired() -> Self {
        Self::new(
            Reason::Expired,
            "The resourceVersion for the provided list or watch is too old.",
        )
    }

    /// Returns the 504 error by which client-go recognizes that it is ahead of the server. The wording must match
    /// Kubernetes.
    pub fn too_large_version(requested: i64, current: i64) -> Self {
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
        Self::new(Reason::Timeout, message).with_details(details)
    }

    fn for_object(reason: Reason, message: String, group: &str, kind: &str, name: &str) -> Self {
        Self::new(reason, message).with_details(Details {
            name: name.into(),
            group: group.into(),
            kind: kind.into(),
            ..Default::default()
        })
    }

    /// Returns true if retrying the same request may succeed.
    pub fn retryable(&self) -> bool {
        self.reason.retryable()
    }
}

fn qualify(group: &str, resource: &str) -> String {
    if group.is_empty() {
        resource.to_owned()
    } else {
        format!("{resource}.{group}")
    }
}

/// Returns the error for a malformed request.
pub fn bad_request(message: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, message))
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serializes_like_kubernetes() {
        let status = Status::not_found("management.loft.sh", "projects", "x");
        let json = serde_json::to_value(&status).unwrap();
        assert_eq!(json["kind"], "Status");
        assert_eq!(json["apiVersion"], "v1");
        assert_eq!(json["status"], "Failure");
        assert_eq!(json["reason"], "NotFound");
        assert_eq!(json["code"], 404);
        assert_eq!(json["message"], "projects.management.loft.sh \"x\" not found");
        assert_eq!(json["details"]["kind"], "projects");
    }

    #[test]
    fn invalid_names_each_field() {
        let cause = |field: &str| Cause {
            reason: "FieldValueRequired".into(),
            message: "Required value".into(),
            field: field.into(),
        };
        let one = Status::invalid("g", "K", "n", vec![cause("spec.a")]);
        assert_eq!(one.message, "K.g \"n\" is invalid: spec.a: Required value");
        let two = Status::invalid("g", "K", "n", vec![cause("spec.a"), cause("spec.b")]);
        assert_eq!(
            two.message,
            "K.g \"n\" is invalid: [spec.a: Required value, spec.b: Required value]"
        );
        assert_eq!(two.details.unwrap().causes.len(), 2);
    }
}
