//! Turns the rejection of a write by a compute quota into the 403 response that a ResourceQuota would cause.
//!
//! The store enforces these quotas, and kube-apiserver reports every error of its store as a 500.

use hanse_api::{ApiResult, Reason, Status};
use hanse_tunnel::{Body, full_body};
use http::header::CONTENT_LENGTH;
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt;

/// Start of the message with which kube-apiserver reports the store's `QuotaDenied` error.
const PREFIX: &str = "rpc error: code = FailedPrecondition desc = hanse quota: ";
/// Maximum size of a response that is inspected. kube-apiserver states the length of a response that is this short.
const MAX_BYTES: u64 = 4096;
/// Key of `Status.message` in protobuf: field 3, length-delimited.
const MESSAGE_KEY: u8 = 0x1a;

/// Returns true if a response must be buffered and passed to [`translate`].
pub(super) fn may_be_denial<B>(method: &Method, response: &Response<B>) -> bool {
    let length = || -> Option<u64> { response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok() };
    response.status() == StatusCode::INTERNAL_SERVER_ERROR
        && [Method::POST, Method::PUT, Method::PATCH].contains(method)
        && length().is_some_and(|length| length <= MAX_BYTES)
}

/// Returns a buffered response unchanged, or the 403 status to send instead.
pub(super) async fn translate(response: Response<Body>) -> ApiResult<Response<Body>> {
    let (parts, body) = response.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    match message(&body)
        .as_deref()
        .and_then(|message| message.strip_prefix(PREFIX))
    {
        Some(reason) => Err(Box::new(Status::new(Reason::Forbidden, reason))),
        None => Ok(Response::from_parts(parts, full_body(body))),
    }
}

/// Returns the message of a `Status` in JSON. In protobuf, it finds only a message that starts with [`PREFIX`].
fn message(body: &[u8]) -> Option<String> {
    if !body.starts_with(b"k8s\0") {
        let status: serde_json::Value = serde_json::from_slice(body).ok()?;
        return status["message"].as_str().map(str::to_owned);
    }
    let start = body.windows(PREFIX.len()).position(|text| text == PREFIX.as_bytes())?;
    let length = match body[..start] {
        [.., MESSAGE_KEY, low, high] if low >= 0x80 => usize::from(low & 0x7f) | (usize::from(high) << 7),
        [.., MESSAGE_KEY, length] => usize::from(length),
        _ => return None,
    };
    String::from_utf8(body.get(start..start + length)?.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_quota_errors_become_403() {
        let reason = format!("pods \"a\" is forbidden: exceeded quota: {}", "x".repeat(100));
        let text = format!("{PREFIX}{reason}");
        let json = |text: &str| {
            serde_json::json!({ "kind": "Status", "message": text })
                .to_string()
                .into_bytes()
        };
        let length = [MESSAGE_KEY, u8::try_from(text.len()).unwrap(), 1];
        let protobuf = [
            &b"k8s\0\x12\x07Failure"[..],
            &length[..],
            text.as_bytes(),
            &b"\x22\x00"[..],
        ]
        .concat();
        for (body, is_denial) in [
            (json(&text), true),
            (protobuf.clone(), true),
            (protobuf[..100].to_vec(), false),
            (json("rpc error: code = FailedPrecondition desc = other"), false),
            (json(&format!("failed calling webhook: {text}")), false),
            (b"not a status".to_vec(), false),
        ] {
            match translate(Response::new(full_body(bytes::Bytes::from(body.clone())))).await {
                Err(status) => assert!(
                    is_denial && status.code == 403 && status.message == reason,
                    "{status:?}"
                ),
                Ok(response) => {
                    assert!(!is_denial, "{body:?}");
                    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), body);
                }
            }
        }
    }
}
