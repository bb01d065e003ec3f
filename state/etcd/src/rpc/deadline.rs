//! Enforces the `grpc-timeout` header ("Requests" in the gRPC over HTTP/2 specification), so that work stops even if
//! the client disappears without resetting the stream.

use hanse_base::clock::{SharedClock, timeout};
use http::HeaderMap;
use std::time::Duration;
use tonic::Status;

const TIMEOUT_HEADER: &str = "grpc-timeout";
const MAX_DIGITS: usize = 8;

/// The timeout that the client set for a call.
pub(super) struct Deadline {
    clock: SharedClock,
    limit: Option<Duration>,
}

impl Deadline {
    /// Reads the timeout from the request headers. A malformed value is rejected with the same message as in grpc-go.
    pub(super) fn from_headers(headers: &HeaderMap, clock: &SharedClock) -> Result<Self, Status> {
        let value = headers.get(TIMEOUT_HEADER);
        let limit = value.map(|value| {
            let limit = value.to_str().ok().and_then(parse_timeout);
            limit.ok_or_else(|| Status::internal(format!("malformed grpc-timeout: {value:?}")))
        });
        Ok(Self {
            clock: SharedClock::clone(clock),
            limit: limit.transpose()?,
        })
    }

    /// Waits for the response headers within the timeout. After that, a stream continues until the client resets it.
    pub(super) async fn wait<T>(&self, response: impl Future<Output = T>) -> Result<T, Status> {
        let Some(limit) = self.limit else {
            return Ok(response.await);
        };
        let response = timeout(self.clock.as_ref(), limit, response).await;
        response.map_err(|_| Status::deadline_exceeded("context deadline exceeded"))
    }
}

/// Parses a timeout: one to eight digits followed by a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > MAX_DIGITS || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let count: u32 = digits.parse().ok()?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_grpc_timeout_values() {
        for (text, expected) in [
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3600))),
            ("2M", Some(Duration::from_secs(120))),
            ("7S", Some(Duration::from_secs(7))),
            ("1500m", Some(Duration::from_millis(1500))),
            ("20u", Some(Duration::from_micros(20))),
            ("0n", Some(Duration::ZERO)),
            ("", None),
            ("S", None),
            ("5", None),
            ("5s", None),
            ("+5S", None),
            ("123456789S", None),
            ("5é", None),
        ] {
            assert_eq!(parse_timeout(text), expected, "{text}");
        }
    }
}
