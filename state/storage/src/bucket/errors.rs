//! Converts the errors of `object_store`, whose messages can contain signed URLs and whole responses.

use crate::error::StorageError;
use hanse_net::http_client::TransportError;
use http::StatusCode;
use object_store::RetryError;
use std::error::Error;

/// Maximum length of a service's error code.
const MAX_CODE_BYTES: usize = 64;

pub(super) fn convert(error: &object_store::Error) -> StorageError {
    if let Some(transport) = cause::<TransportError>(error) {
        return StorageError::Unreachable(transport.reason.clone());
    }
    if let Some(response) = cause::<RetryError>(error) {
        return match response.status() {
            Some(status) => from_response(status, response.body().unwrap_or_default()),
            // S3 answers a request for another region's bucket with a redirect that has no location.
            None => StorageError::Invalid("the request was not accepted: check the URL's region and endpoint".into()),
        };
    }
    match error {
        object_store::Error::NotFound { .. } => StorageError::NotFound,
        _ => unexpected_response(),
    }
}

pub(super) fn unexpected_response() -> StorageError {
    StorageError::Failed("unexpected response".into())
}

fn cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    error.downcast_ref().or_else(|| cause(error.source()?))
}

fn from_response(status: StatusCode, body: &str) -> StorageError {
    let code = error_code(body).unwrap_or_default();
    let summary = format!("HTTP {} {code}", status.as_u16()).trim_end().to_owned();
    match (status.as_u16(), code) {
        (507, _) => StorageError::Full(summary),
        _ if code.contains("QuotaExceeded") => StorageError::Full(summary),
        (_, "NoSuchBucket" | "ContainerNotFound") => {
            StorageError::Invalid("the bucket does not exist: create it, or correct the URL".into())
        }
        (_, "RequestTimeTooSkewed") => StorageError::Invalid("the clocks of the server and the storage differ".into()),
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => StorageError::Denied(summary),
        (_, "NoSuchUpload" | "RequestTimeout") => StorageError::Failed(summary),
        (404, _) => StorageError::NotFound,
        (416, _) => StorageError::Damaged("it was truncated".into()),
        (300..=400 | 405, _) => StorageError::Invalid(format!("{summary}: check the URL's region and endpoint")),
        _ => StorageError::Failed(summary),
    }
}

/// Returns the code of an XML error, which is the only part of a response that users see.
fn error_code(body: &str) -> Option<&str> {
    let (code, _) = body.split_once("<Code>")?.1.split_once("</Code>")?;
    (code.len() <= MAX_CODE_BYTES && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(code)
}
