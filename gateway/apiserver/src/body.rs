//! Request and response bodies.

use bytes::{Bytes, BytesMut};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use http_body::{Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A request or response body. An error aborts the exchange.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
/// An HTTP response.
pub type Response = http::Response<Body>;

/// Returns an empty body.
pub fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns a body with the given bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Returns a body that consists of several chunks.
pub fn chunks(chunks: Vec<Bytes>) -> Body {
    let remaining = chunks.iter().map(|chunk| chunk.len() as u64).sum();
    let chunks = chunks.into();
    ChunkedBody { chunks, remaining }
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// A body of known length, so that the response has a `Content-Length`. Each chunk is freed once it is sent.
struct ChunkedBody {
    chunks: VecDeque<Bytes>,
    remaining: u64,
}

impl http_body::Body for ChunkedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = self.chunks.pop_front();
        self.remaining -= chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.chunks.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}

/// Reads a whole body.
///
/// # Errors
///
/// Returns 413 if the body exceeds `limit` bytes, or 400 if it cannot be read.
pub async fn read(headers: &HeaderMap, mut body: Body, limit: usize) -> ApiResult<Bytes> {
    let content_length = headers
        .get(CONTENT_LENGTH)
        .and_then(|v| v.to_str().ok())
        .and_then(|v| v.parse::<usize>().ok());
    if content_length.is_some_and(|length| length > limit) {
        return Err(too_large(limit));
    }
    let mut buffer = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            let message = format!("the body of the request could not be read: {error}");
            Box::new(Status::new(Reason::BadRequest, message))
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if data.len() > limit - buffer.len() {
            return Err(too_large(limit));
        }
        buffer.extend_from_slice(&data);
    }
    Ok(buffer.freeze())
}

fn too_large(limit: usize) -> Box<Status> {
    let message = format!("Request entity too large: limit is {limit}");
    Box::new(Status::new(Reason::RequestEntityTooLarge, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn chunked_body_reports_exact_length() {
        let mut body = chunks(vec!["ab".into(), "cde".into()]);
        for (remaining, chunk) in [(5, "ab"), (3, "cde")] {
            assert_eq!(http_body::Body::size_hint(&body).exact(), Some(remaining));
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), chunk);
        }
        assert!(http_body::Body::is_end_stream(&body) && body.frame().await.is_none());
    }

    #[tokio::test]
    async fn limit_applies_to_received_bytes_and_content_length() {
        let none = HeaderMap::new();
        assert_eq!(read(&none, full("12345"), 5).await.unwrap(), "12345");
        assert_eq!(read(&none, full("123456"), 5).await.unwrap_err().code, 413);
        let mut content_length = HeaderMap::new();
        content_length.insert(CONTENT_LENGTH, "6".parse().unwrap());
        assert_eq!(read(&content_length, empty(), 5).await.unwrap_err().code, 413);
    }
}
