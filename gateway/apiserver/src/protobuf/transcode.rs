//! Protobuf responses for clients that accept nothing else, transcoded from the JSON that the handlers produce. Clients
//! that also accept JSON get JSON.

use super::descriptors::{Message, STATUS};
use super::{MEDIA_TYPE, encode_envelope, encode_list, encode_message, put_bytes};
use crate::body::{self, Response};
use bytes::{Bytes, BytesMut};
use futures::stream;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::Value;
use std::collections::VecDeque;

/// Maximum size in bytes of one watch line, including the event's wrapper.
const MAX_LINE: usize = 4 * 1024 * 1024;

/// If the client accepts only protobuf objects, returns its headers rewritten to accept JSON.
pub(crate) fn json_accept_headers(headers: &HeaderMap) -> Option<HeaderMap> {
    let values = headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok());
    let ranges = values.flat_map(|value| value.split(',')).map(str::trim);
    let ranges: Vec<&str> = ranges.filter(|range| !range.is_empty()).collect();
    if ranges.is_empty() || !ranges.into_iter().all(is_protobuf_object) {
        return None;
    }

    let mut headers = headers.clone();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
    Some(headers)
}

/// Returns true if a media range asks for protobuf, and not for another form such as a table.
fn is_protobuf_object(range: &str) -> bool {
    let mut parts = range.split(';').map(str::trim);
    parts.next() == Some(MEDIA_TYPE) && parts.all(|parameter| !parameter.starts_with("as="))
}

/// Transcodes a JSON response to protobuf. `message` describes the objects in it.
pub(crate) async fn transcode(response: Response, message: &'static Message, is_watch: bool) -> ApiResult<Response> {
    let (mut head, mut body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);

    if is_watch {
        let media = HeaderValue::from_static("application/vnd.kubernetes.protobuf;stream=watch");
        head.headers.insert(CONTENT_TYPE, media);
        let transcoder = EventTranscoder {
            body,
            message,
            buffer: BytesMut::new(),
            ready: VecDeque::new(),
        };
        let frames = stream::try_unfold(transcoder, EventTranscoder::next);
        let body = BodyExt::boxed_unsync(StreamBody::new(frames));
        return Ok(Response::from_parts(head, body));
    }

    let mut text = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| encode_error(&error.to_string()))?;
        if let Ok(data) = frame.into_data() {
            text.extend_from_slice(&data);
        }
    }

    let value: Value = serde_json::from_slice(&text).map_err(|error| encode_error(&error.to_string()))?;
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Ok(Response::from_parts(head, body::full(encode_object(message, &value))))
}

fn encode_error(reason: &str) -> Box<Status> {
    let message = format!("cannot encode the response: {reason}");
    Box::new(Status::new(Reason::InternalError, message))
}

/// Encodes an object, a list or a `Status`.
fn encode_object(message: &Message, value: &Value) -> Vec<u8> {
    let raw = if value["kind"] == "Status" {
        encode_message(&STATUS, value)
    } else if value["items"].is_array() {
        encode_list(message, value)
    } else {
        encode_message(message, value)
    };
    encode_envelope(value, raw)
}

/// Transcoder for a watch stream, whose lines may be split across chunks.
struct EventTranscoder {
    body: body::Body,
    message: &'static Message,
    buffer: BytesMut,
    ready: VecDeque<Bytes>,
}

impl EventTranscoder {
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, BoxError> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(Some((Frame::data(event), self)));
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(None);
            };
            if let Ok(data) = frame?.into_data() {
                self.buffer.extend_from_slice(&data);
                self.drain_lines()?;
            }
        }
    }

    fn drain_lines(&mut self) -> Result<(), BoxError> {
        while let Some(end) = self.buffer.iter().position(|b| *b == b'\n') {
            let line = self.buffer.split_to(end + 1);
            self.ready
                .push_back(encode_event(self.message, &serde_json::from_slice(&line)?)?);
        }
        if self.buffer.len() > MAX_LINE {
            return Err(format!("a watch event exceeds {MAX_LINE} bytes").into());
        }
        Ok(())
    }
}

/// Encodes a watch event with its length prefix.
fn encode_event(message: &Message, value: &Value) -> Result<Bytes, BoxError> {
    let mut raw = Vec::new();
    let mut event = Vec::new();
    put_bytes(&mut raw, 1, &encode_object(message, &value["object"]));
    put_bytes(&mut event, 1, value["type"].as_str().unwrap_or_default().as_bytes());
    put_bytes(&mut event, 2, &raw);
    let mut out = BytesMut::from(&u32::try_from(event.len())?.to_be_bytes()[..]);
    out.extend_from_slice(&event);
    Ok(out.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::descriptors::ACCESS_REVIEW;
    use crate::protobuf::{RawMessage, decode};

    fn accept(text: &'static str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static(text));
        headers
    }

    #[test]
    fn protobuf_is_used_only_if_nothing_else_is_accepted() {
        let json = "application/json";
        assert_eq!(json_accept_headers(&accept(MEDIA_TYPE)).unwrap()[ACCEPT], json);
        assert!(json_accept_headers(&accept("application/vnd.kubernetes.protobuf;stream=watch")).is_some());
        for other in [
            "application/vnd.kubernetes.protobuf,application/json",
            "*/*",
            "",
            "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io",
        ] {
            assert!(json_accept_headers(&accept(other)).is_none(), "{other}");
        }
        assert!(json_accept_headers(&HeaderMap::new()).is_none());
    }

    #[tokio::test]
    async fn events_are_reassembled_from_arbitrary_chunks() {
        let lines = b"{\"type\":\"ADDED\",\"object\":{\"kind\":\"K\",\"spec\":{\"user\":\"ann\"}}}\n{\"type\":\"BOOKMARK\",\"object\":{}}\n";
        for size in [1, 7, lines.len()] {
            let chunks: Vec<_> = lines
                .chunks(size)
                .map(|c| Ok::<_, BoxError>(Frame::data(Bytes::copy_from_slice(c))))
                .collect();
            let body = BodyExt::boxed_unsync(StreamBody::new(stream::iter(chunks)));
            let response = transcode(Response::new(body), &ACCESS_REVIEW, true).await.unwrap();
            let bytes = response.into_body().collect().await.unwrap().to_bytes();
            let length = u32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize;
            let event = RawMessage::parse(&bytes[4..4 + length]).unwrap();
            assert_eq!(event.bytes(1), b"ADDED");
            let object = RawMessage::parse(event.bytes(2)).unwrap().bytes(1);
            assert_eq!(decode(&ACCESS_REVIEW, object).unwrap()["spec"]["user"], "ann");
            let second = &bytes[4 + length..];
            assert_eq!(
                second.len(),
                4 + u32::from_be_bytes(second[..4].try_into().unwrap()) as usize
            );
        }
    }
}
