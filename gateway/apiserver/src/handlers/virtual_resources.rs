//! Virtual resources: kinds whose objects are computed for each request instead of being stored.

use super::{ResourceRequest, WatchTerminator};
use crate::backend::Backend;
use crate::body::{Body, Response};
use crate::encoding::raw::Item;
use crate::encoding::stream::{self, ListResult};
use crate::encoding::table::ListMeta;
use crate::errors::not_found;
use crate::kind::VirtualStorage;
use crate::options::{ListOptions, ReadVersion};
use crate::{object, response};
use bytes::Bytes;
use futures::future::FutureExt;
use futures::stream::StreamExt;
use hanse_api::status::{ApiResult, Status};
use hanse_base::BoxError;
use hanse_crypto::pki::sha256_hex;
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};
use std::time::Duration;

/// Maximum duration of a watch.
const MAX_WATCH_DURATION: Duration = Duration::from_secs(1800);

/// Handles get, list and watch for a virtual kind.
pub(crate) async fn serve(
    backend: &Backend,
    call: &ResourceRequest<'_>,
    storage: &dyn VirtualStorage,
    terminator: WatchTerminator,
) -> ApiResult<Response> {
    let renderer = call.renderer()?;
    let verb = call.info.verb.as_str();
    let options = call.list_options(verb == "watch")?;

    let revision = storage.revision().unwrap_or_else(|| backend.objects.store().revision());
    let mut objects = storage.list(&backend.objects, call.namespace()).await?;
    for object in &mut objects {
        let identity = format!(
            "{} {}/{}",
            call.kind.names().plural,
            object::meta_str(object, "namespace"),
            object::name(object)
        );
        let meta = object::meta_mut(object);
        meta.insert("resourceVersion".into(), revision.to_string().into());
        meta.insert("uid".into(), uid(&identity).into());
    }

    let now = backend.clock.wall();
    if verb == "get" {
        let found = objects.into_iter().find(|o| object::name(o) == call.name());
        let found = found.ok_or_else(|| not_found(call.kind, call.name()))?;
        return Ok(response::json(StatusCode::OK, &renderer.object(found, now)));
    }

    objects.retain(|object| options.selector.matches(object));
    if verb == "list" {
        let meta = ListMeta {
            revision,
            ..ListMeta::default()
        };
        let items = objects.into_iter().map(Item::Decoded).collect();
        return stream::list_response(renderer, ListResult { items, meta }, now).await;
    }

    let mut lines = Vec::new();
    let is_initial = matches!(options.version, ReadVersion::Latest | ReadVersion::Any);
    if options.initial_events.unwrap_or(is_initial) {
        for (index, object) in objects.into_iter().enumerate() {
            let is_first = index == 0;
            lines.push(event_line("ADDED", renderer.event(object, is_first, now)));
        }
        if options.initial_events == Some(true) {
            lines.push(event_line("BOOKMARK", renderer.bookmark(revision, true)));
        }
    } else if !matches!(options.version, ReadVersion::AtLeast(from) | ReadVersion::Exactly(from) if from == revision) {
        // The revision comes from another version of the binary, so the changes are unknown.
        return Err(Box::new(Status::expired()));
    }

    Ok(static_watch(backend, &options, lines, terminator))
}

/// Encodes a watch event as one line of JSON.
fn event_line(event_type: &str, object: Value) -> Bytes {
    Bytes::from(format!("{}\n", json!({ "type": event_type, "object": object })))
}

/// Returns a watch response that sends `lines` and then stays idle until it ends.
fn static_watch(backend: &Backend, options: &ListOptions, lines: Vec<Bytes>, terminator: WatchTerminator) -> Response {
    let timeout = options.timeout.unwrap_or(MAX_WATCH_DURATION).min(MAX_WATCH_DURATION);
    let deadline = backend.clock.sleep(timeout);
    let terminator = terminator(false);
    let idle = async move {
        tokio::select! {
            () = deadline => {}
            _reason = terminator => {}
        }
    };

    let lines = futures::stream::iter(lines.into_iter().map(|line| Ok::<_, BoxError>(Frame::data(line))));
    let idle = idle.into_stream().filter_map(|()| std::future::ready(None));
    let body: Body = BodyExt::boxed_unsync(StreamBody::new(lines.chain(idle)));

    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Derives a UID from an object's identity, so that all servers return the same one.
fn uid(identity: &str) -> String {
    let hash = sha256_hex(identity.as_bytes());
    let part = |from: usize, to: usize| hash.get(from..to).unwrap_or_default();
    // A name-based UUID with a custom layout (RFC 9562, version 8).
    format!(
        "{}-{}-8{}-a{}-{}",
        part(0, 8),
        part(8, 12),
        part(12, 15),
        part(15, 18),
        part(18, 30)
    )
}
