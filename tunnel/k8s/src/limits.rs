//! The only constructor of Kubernetes clients. It bounds every response before any caller decodes it.
//!
//! A tenant's administrator controls the size and number of the objects that are read, also in a host namespace.
//! The operator of an external vCluster controls every byte.
//!
//! - A response, or one event of a watch, that exceeds the [`Limits`] fails with [`TooLarge`].
//! - A list with a `limit` is first repeated with smaller ones, so callers must follow its `continue` token.
//! - A deletion succeeds without the deleted objects, unless they are small.

use bytes::Bytes;
use futures::StreamExt as _;
use hanse_base::BoxError;
use http::request::Parts;
use http::{Method, Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use kube::client::Body;
use kube::{Client, Config};

/// The limits on one response, or on one event of a watch.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub(crate) bytes: usize,
    /// Number of JSON objects and arrays. Two bytes can be decoded into a structure of a kilobyte.
    containers: usize,
    /// The writer of an object can put times and nesting into its `managedFields` that cannot be decoded, and so
    /// break a list or watch that customers share. An update with an empty list keeps the stored entries.
    empties_managed_fields: bool,
}

impl Limits {
    /// For a tenant's API server. An object that exceeds them affects only its own tenant.
    pub const TENANT: Self = Self {
        bytes: 4 << 20,
        containers: 50_000,
        empties_managed_fields: false,
    };
    /// For the connected cluster. Customers share watches there, so every object that it can store must fit. That is
    /// 1.5 MiB, which escapes can make six times as long.
    pub const CONNECTED_CLUSTER: Self = Self::of_size(12 << 20);
    const DELETION: Self = Self::of_size(64 << 10);

    pub(crate) const fn of_size(bytes: usize) -> Self {
        Self {
            bytes,
            containers: usize::MAX,
            empties_managed_fields: true,
        }
    }
}

/// Replaces a large response to a deletion.
const DELETED: &[u8] = br#"{"kind":"Status","apiVersion":"v1","status":"Success","code":200}"#;
const MANAGED_FIELDS: &[u8] = br#""managedFields":["#;
/// Factor by which a page that was too large is reduced.
const PAGE_REDUCTION: usize = 4;

/// The error for a response that exceeds the limits.
#[derive(Debug, thiserror::Error)]
#[error("the API server's response is too large; delete the oversized objects")]
pub(crate) struct TooLarge;

/// Extension of a request whose successful response the caller passes on piece by piece, so that it needs no limit.
#[derive(Clone, Copy)]
pub struct Relayed;

/// Returns a client for `config`.
///
/// # Errors
///
/// Returns an error if the credentials or TLS settings are unusable.
pub fn connect(config: Config, limits: Limits) -> Result<Client, kube::Error> {
    // kube uses the process-wide default provider. Installing it again has no effect.
    let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();
    Ok(bounded(Client::try_from(config)?, limits))
}

/// Applies `limits` to all responses of `inner`.
pub(crate) fn bounded(inner: Client, limits: Limits) -> Client {
    let namespace = inner.default_namespace().to_owned();
    let service = tower::service_fn(move |request| exchange(inner.clone(), request, limits));
    Client::new(service, namespace)
}

type BoundedBody = UnsyncBoxBody<Bytes, kube::Error>;

async fn exchange(inner: Client, request: Request<Body>, limits: Limits) -> Result<Response<BoundedBody>, kube::Error> {
    let (mut head, content) = request.into_parts();
    let content = content.collect_bytes().await?;
    loop {
        let request = Request::from_parts(head.clone(), Body::from(content.clone()));
        let (response, body) = inner.send(request).await?.into_parts();
        let is_success = response.status.is_success();
        let body = if is_success && head.extensions.get::<Relayed>().is_some() {
            body.boxed_unsync()
        } else if is_success && parameter(&head.uri, "watch") == Some("true") {
            events(body, limits)
        } else if is_success && head.method == Method::DELETE {
            whole(read(body, Limits::DELETION).await?.unwrap_or_else(|| DELETED.to_vec()))
        } else if let Some(bytes) = read(body, limits).await? {
            whole(bytes)
        } else {
            head.uri = smaller_page(&head).ok_or_else(too_large)?;
            continue;
        };
        return Ok(Response::from_parts(response, body));
    }
}

fn too_large() -> kube::Error {
    kube::Error::Service(BoxError::from(TooLarge))
}

fn whole(bytes: Vec<u8>) -> BoundedBody {
    Full::new(Bytes::from(bytes))
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Returns the whole body, or `None` as soon as it exceeds `limits`.
async fn read(body: Body, limits: Limits) -> Result<Option<Vec<u8>>, kube::Error> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut scanner = Scanner::default();
    while let Some(chunk) = chunks.next().await.transpose()? {
        if !scanner.add(&chunk, limits, &mut bytes) {
            return Ok(None);
        }
    }
    Ok(Some(bytes))
}

/// Returns a body that ends with an error at the first line that exceeds `limits`.
fn events(body: Body, limits: Limits) -> BoundedBody {
    let start = (body.into_data_stream(), Scanner::default());
    let frames = futures::stream::try_unfold(start, move |(mut chunks, mut scanner)| async move {
        let Some(chunk) = chunks.next().await.transpose()? else {
            return Ok::<_, kube::Error>(None);
        };
        let mut kept = Vec::new();
        if scanner.add_lines(&chunk, limits, &mut kept) {
            Ok(Some((http_body::Frame::data(Bytes::from(kept)), (chunks, scanner))))
        } else {
            Err(too_large())
        }
    });
    StreamBody::new(frames).boxed_unsync()
}

fn parameter<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    let mut pairs = uri.query()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the URI of the same list with a lower limit, if there is one.
fn smaller_page(head: &Parts) -> Option<Uri> {
    let limit: usize = parameter(&head.uri, "limit")?.parse().ok()?;
    if head.method != Method::GET || limit <= 1 {
        return None;
    }
    let others = head.uri.query()?.split('&').filter(|pair| !pair.starts_with("limit="));
    let others = others.collect::<Vec<_>>().join("&");
    let limit = limit.div_ceil(PAGE_REDUCTION);
    format!("{}?{others}&limit={limit}", head.uri.path()).parse().ok()
}

/// Measures a JSON document as it arrives, and can empty its `managedFields`.
#[derive(Default)]
struct Scanner {
    bytes: usize,
    containers: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// Number of bytes of [`MANAGED_FIELDS`] with which the output ends.
    matched: usize,
    /// Depth within the list that is being emptied, or 0.
    skipped_depth: usize,
}

impl Scanner {
    /// Appends what remains of `chunk` to `output`, and returns true if the document is still within `limits`.
    fn add(&mut self, chunk: &[u8], limits: Limits, output: &mut Vec<u8>) -> bool {
        self.bytes += chunk.len();
        for &byte in chunk {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' if self.skipped_depth > 0 => self.skipped_depth += 1,
                b'{' | b'[' => self.containers += 1,
                b'}' | b']' => self.skipped_depth = self.skipped_depth.saturating_sub(1),
                _ => {}
            }
            if self.skipped_depth == 0 {
                output.push(byte);
                let continues = limits.empties_managed_fields && MANAGED_FIELDS.get(self.matched) == Some(&byte);
                self.matched = if continues { self.matched + 1 } else { 0 };
                self.skipped_depth = usize::from(self.matched == MANAGED_FIELDS.len());
            } else {
                // Callers measure objects, so the document keeps its size.
                output.push(b' ');
            }
        }
        self.bytes <= limits.bytes && self.containers <= limits.containers
    }

    /// Works like [`Self::add`], but starts a new document after each line.
    fn add_lines(&mut self, chunk: &[u8], limits: Limits, output: &mut Vec<u8>) -> bool {
        chunk.split_inclusive(|byte| *byte == b'\n').all(|part| {
            let fits = self.add(part, limits, output);
            if part.ends_with(b"\n") {
                *self = Self::default();
            }
            fits
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use kube::Api;
    use kube::api::{DeleteParams, ListParams, WatchParams};
    use serde_json::json;

    const SMALL: Limits = Limits {
        bytes: 1000,
        containers: 100,
        ..Limits::CONNECTED_CLUSTER
    };

    pub(crate) fn client(code: u16, respond: impl Fn(&Uri) -> String + Send + 'static) -> Client {
        let service = tower::service_fn(move |request: Request<Body>| {
            let body = Body::from(respond(request.uri()).into_bytes());
            std::future::ready(Response::builder().status(code).body(body))
        });
        bounded(Client::new(service, "default"), SMALL)
    }

    /// Returns a client of a collection of `count` objects, of which only two fit into a response.
    pub(crate) fn large_objects(count: usize) -> Client {
        client(200, move |uri| {
            let number = |name| parameter(uri, name).and_then(|value| value.parse::<usize>().ok());
            let first = number("continue").unwrap_or(0);
            let end = count.min(first + number("limit").unwrap_or(count));
            let object = |n: usize| json!({"metadata": {"name": n.to_string(), "finalizers": ["x".repeat(300)]}});
            let next = if end < count { end.to_string() } else { String::new() };
            json!({"metadata": {"continue": next}, "items": (first..end).map(object).collect::<Vec<_>>()}).to_string()
        })
    }

    fn is_too_large<T>(result: Result<T, kube::Error>) -> bool {
        result.is_err_and(|error| format!("{error:?}").contains("TooLarge"))
    }

    #[tokio::test]
    async fn list_is_paged_or_fails_and_deletion_drops_its_objects() {
        let api = Api::<Pod>::all(large_objects(500));
        let all = ListParams::default();
        assert!(is_too_large(api.list(&all).await));
        let page = api.list(&all.clone().limit(500)).await.unwrap();
        assert_eq!(page.metadata.continue_.as_deref(), Some("2"));
        let deleted = api.delete_collection(&DeleteParams::default(), &all).await;
        assert!(deleted.unwrap().is_right());
    }

    #[tokio::test]
    async fn errors_and_documents_that_expand_when_decoded_are_bounded() {
        let empty_items = json!({"metadata": {}, "items": vec![json!({}); 200]});
        let braces_in_text = json!({"metadata": {"continue": "\"{".repeat(300)}, "items": []});
        for (code, body, fits) in [
            (500, "x\n".repeat(1000), false),
            (200, empty_items.to_string(), false),
            (200, braces_in_text.to_string(), true),
        ] {
            let api = Api::<Pod>::all(client(code, move |_| body.clone()));
            assert_eq!(is_too_large(api.list(&ListParams::default().limit(9)).await), !fits);
        }
    }

    #[tokio::test]
    async fn watch_is_bounded_per_event() {
        for (length, expected) in [(500, vec![false; 9]), (1000, vec![true])] {
            let event = json!({"type": "ADDED", "object": {"metadata": {"name": "x".repeat(length)}}});
            let api = Api::<Pod>::all(client(200, move |_| format!("{event}\n").repeat(9)));
            let events = api.watch(&WatchParams::default(), "0").await.unwrap();
            assert_eq!(events.map(is_too_large).collect::<Vec<_>>().await, expected);
        }
    }

    #[tokio::test]
    async fn undecodable_managed_fields_break_no_list_or_watch() {
        let deep = (0..130).fold(json!({}), |inner, _| json!({"": inner}));
        for entry in [
            json!({"fieldsV1": deep}),
            json!({"manager": "\"]}", "time": "9999-12-31T23:59:59Z"}),
        ] {
            let object = json!({"metadata": {"managedFields": [entry], "name": "a"}});
            let api = Api::<Pod>::all(client(200, move |uri| match parameter(uri, "watch") {
                Some(_) => format!("{}\n", json!({"type": "ADDED", "object": object})),
                None => json!({"metadata": {}, "items": [object]}).to_string(),
            }));
            let list = api.list(&ListParams::default()).await.unwrap();
            assert_eq!(list.items[0].metadata.name.as_deref(), Some("a"));
            let events = api.watch(&WatchParams::default(), "0").await.unwrap();
            assert_eq!(events.map(|event| event.is_ok()).collect::<Vec<_>>().await, [true]);
        }
    }

    #[test]
    fn emptied_managed_fields_keep_their_size() {
        let document = br#"{"managedFields":[{"a":[]}],"name":"a"}"#;
        let mut output = Vec::new();
        assert!(Scanner::default().add(document, SMALL, &mut output));
        assert_eq!(output, br#"{"managedFields":[        ],"name":"a"}"#);
    }
}
