//! Retry policy: decides from the method and the outcome whether a request can be retried.

use super::http::{HttpClient, HttpRequest, HttpResponse, TransportError};
use ::http::{Method, StatusCode};
use hanse_base::backoff::Backoff;
use hanse_base::rng::SystemRng;
use std::time::Duration;

/// Total time spent retrying transient errors. It is longer than a region failover takes.
pub(crate) const RETRY_BUDGET: Duration = Duration::from_secs(8);

/// Returns true if the request should be retried and cannot be applied twice as a result.
pub(crate) fn is_retryable(method: &Method, outcome: &Result<HttpResponse, TransportError>) -> bool {
    // DELETE is idempotent: a retry finds nothing left to delete.
    let idempotent = matches!(*method, Method::GET | Method::HEAD | Method::DELETE);
    match outcome {
        Err(failure) => failure.stage.is_transient() && (idempotent || failure.stage.is_before_request()),
        Ok(reply) => match reply.status {
            StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::GATEWAY_TIMEOUT => idempotent || had_no_effect(reply),
            _ => false,
        },
    }
}

/// Returns true if the response has `retryAfterSeconds`, which the server sets only if the request had no effect.
fn had_no_effect(reply: &HttpResponse) -> bool {
    serde_json::from_slice::<serde_json::Value>(&reply.body)
        .is_ok_and(|status| status.pointer("/details/retryAfterSeconds").is_some())
}

/// Sends a request, and retries while that is safe and [`RETRY_BUDGET`] lasts. The flag is true if it was retried.
pub(crate) async fn send(http: &HttpClient, request: &HttpRequest) -> (Result<HttpResponse, TransportError>, bool) {
    let clock = http.clock();
    let deadline = clock.mono() + RETRY_BUDGET;
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
    loop {
        let outcome = http.send_once(request).await;
        if !is_retryable(&request.method, &outcome) || clock.mono() >= deadline {
            return (outcome, backoff.attempts() > 0);
        }
        clock.sleep(backoff.next(&SystemRng)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::http::FailureStage;
    use super::*;
    use bytes::Bytes;

    #[test]
    fn post_is_retried_only_if_it_had_no_effect() {
        let failure = |stage| {
            Err(TransportError {
                stage,
                reason: String::new(),
            })
        };
        let reply = |status: u16, body: &'static str| {
            Ok(HttpResponse {
                warnings: Vec::new(),
                status: StatusCode::from_u16(status).unwrap(),
                body: Bytes::from_static(body.as_bytes()),
            })
        };
        let no_effect = r#"{"details":{"retryAfterSeconds":1}}"#;
        for (outcome, get, post) in [
            (failure(FailureStage::Refused), false, false),
            (failure(FailureStage::Untrusted), false, false),
            (failure(FailureStage::Connect), true, true),
            (failure(FailureStage::Handshake), true, true),
            (failure(FailureStage::Exchange), true, false),
            (reply(200, ""), false, false),
            (reply(404, ""), false, false),
            (reply(409, ""), false, false),
            (reply(500, ""), false, false),
            (reply(503, ""), true, false),
            (reply(503, no_effect), true, true),
            (reply(429, no_effect), true, true),
        ] {
            assert_eq!(is_retryable(&Method::GET, &outcome), get, "GET {outcome:?}");
            assert_eq!(is_retryable(&Method::DELETE, &outcome), get, "DELETE {outcome:?}");
            assert_eq!(is_retryable(&Method::POST, &outcome), post, "POST {outcome:?}");
        }
    }
}
