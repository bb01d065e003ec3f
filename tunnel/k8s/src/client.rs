//! Requests to an API server. Its administrator can register webhooks and aggregated APIs, and so controls the
//! responses. `limits` bounds their size. This client also bounds their time, reads lists in pages, and decodes only
//! the fields that the caller needs. Unlike [`kube::Api`], it never logs a response, which could contain a secret.

use crate::limits::{Limits, Relayed, TooLarge};
use crate::lines::{LineError, Lines};
use crate::object::{ListMetadata, Metadata, Object, Page, Resource, Selection};
use hanse_api::access::Principal;
use hanse_api::tenants::config::objects::ObjectId;
use hanse_api::tenants::deprecated_apis::DeprecatedApis;
use hanse_base::clock::{SharedClock, timeout};
use http::Method;
use http::header::{ACCEPT, CONTENT_TYPE};
use kube::Client;
use kube::client::Body;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain, */*";
const APPLY_PATCH: &str = "application/apply-patch+yaml";
const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// Maximum length of a line of metrics, in bytes.
const MAX_METRIC_BYTES: usize = 64 << 10;
/// Maximum number of those lines. An API server has some ten thousand.
const MAX_METRIC_LINES: usize = 2_000_000;

/// The media type and the body of a request.
type Content<'a> = (&'a str, &'a Value);

/// The limits of an [`ApiClient`], apart from the size of responses.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Timeout of one request, and of the start of a watch.
    pub timeout: Duration,
    /// Maximum number of objects that are requested for a page of a list.
    pub page_objects: usize,
    /// Maximum number of pages of a list. A longer one fails.
    pub pages: usize,
    /// Maximum number of characters that are kept of the API server's reason for a rejection.
    pub message_chars: usize,
}

const DEFAULT_BOUNDS: Bounds = Bounds {
    timeout: Duration::from_secs(15),
    page_objects: 256,
    pages: 10_000,
    message_chars: 200,
};

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ApiError {
    #[error("{message} (status {code})")]
    Rejected { code: u16, reason: String, message: String },
    #[error("no response from connected cluster {cluster}: {problem}; check that its agent is online")]
    Unreachable { cluster: String, problem: String },
    #[error("there are too many objects")]
    TooManyPages,
    #[error("the connection to the API server failed")]
    Connection,
    #[error("the API server did not respond in time")]
    Timeout,
    #[error("the API server's response is malformed or too large")]
    Malformed,
}

impl From<ApiError> for kube::Error {
    fn from(error: ApiError) -> Self {
        Self::Service(Box::new(error))
    }
}

/// Turns the error for an object that does not exist into `None`.
///
/// # Errors
///
/// Returns any other error.
pub fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(ApiError::Rejected { code: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// The namespace to which a client is limited, and the identity that it impersonates there.
pub struct Confinement {
    /// The namespace.
    pub namespace: String,
    /// The user and groups.
    pub identity: Principal,
}

impl Confinement {
    /// Returns true for a request that is sent with the agent's own identity. Quotas and limit ranges only restrict,
    /// and an identity that could write them could pass that permission on to users with a RoleBinding.
    fn is_exempt(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&format!("/api/v1/namespaces/{}/", self.namespace));
        matches!(
            rest.and_then(|rest| rest.split(['/', '?']).next()),
            Some("resourcequotas" | "limitranges")
        )
    }
}

/// The position in a list.
#[derive(Default)]
pub(crate) struct Cursor {
    pages: usize,
    /// Number of objects in the last page.
    objects: usize,
    pub(crate) last: ListMetadata,
}

/// Client of one API server.
#[derive(Clone)]
pub struct ApiClient {
    client: Client,
    /// Source of time.
    pub clock: SharedClock,
    /// The limits, whose defaults suit a tenant.
    pub bounds: Bounds,
    confinement: Option<Arc<Confinement>>,
}

impl ApiClient {
    /// Wraps a client from [`crate::connect`].
    pub const fn new(client: Client, clock: SharedClock) -> Self {
        Self {
            client,
            clock,
            bounds: DEFAULT_BOUNDS,
            confinement: None,
        }
    }

    /// Returns the client for the objects of a space.
    pub fn confined(self, confinement: Confinement) -> Self {
        Self {
            confinement: Some(Arc::new(confinement)),
            ..self
        }
    }

    /// Returns the namespace to which the client is limited, if any.
    pub fn namespace(&self) -> Option<&str> {
        Some(&self.confinement.as_ref()?.namespace)
    }

    /// Returns the resource for the kind of `id`, or `None` if the API server does not serve it.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn discover(&self, id: &ObjectId) -> Result<Option<Resource>, ApiError> {
        #[derive(Deserialize)]
        struct Entry {
            name: String,
            kind: String,
            namespaced: bool,
        }
        #[derive(Deserialize)]
        struct Version {
            resources: Option<Vec<Entry>>,
        }

        let root = if id.group().is_empty() { "api" } else { "apis" };
        let prefix = format!("/{root}/{}", id.api_version);
        let version: Option<Version> = optional(self.get(&prefix).await)?;

        let mut entries = version.and_then(|version| version.resources).into_iter().flatten();
        // This also leaves out subresources, whose names contain a slash.
        let entry = entries.find(|entry| entry.kind == id.kind && hanse_api::name::check_label(&entry.name).is_ok());
        Ok(entry.map(|entry| Resource {
            prefix,
            plural: entry.name,
            is_namespaced: entry.namespaced,
        }))
    }

    /// Reads what is at `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        self.call(Method::GET, path, JSON, None).await
    }

    /// Reads the plain text at `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn get_text(&self, path: &str) -> Result<String, ApiError> {
        let bytes = self.fetch(Method::GET, path, TEXT, None).await?;
        str::from_utf8(&bytes)
            .map(str::to_owned)
            .map_err(|_invalid| ApiError::Malformed)
    }

    /// Returns the deprecated APIs that the API server has served since it started. Its metrics can exceed the limit on
    /// responses, so they are read line by line.
    ///
    /// # Errors
    ///
    /// Returns an error if the request fails, or the lines are too long or too many.
    pub async fn deprecated_apis(&self) -> Result<DeprecatedApis, ApiError> {
        let mut request = self.request(Method::GET, "/metrics", TEXT, None)?;
        request.extensions_mut().insert(Relayed);

        self.in_time(async {
            let mut lines = Lines::new(self.dispatch(request).await?, MAX_METRIC_BYTES);
            let mut used = DeprecatedApis::default();
            for _ in 0..MAX_METRIC_LINES {
                match lines.next().await {
                    Ok(Some(line)) => used.add_from_metrics(&String::from_utf8_lossy(&line)),
                    Ok(None) => return Ok(used),
                    Err(LineError::TooLong) => return Err(ApiError::Malformed),
                    Err(LineError::Connection) => return Err(ApiError::Connection),
                }
            }
            Err(ApiError::Malformed)
        })
        .await
    }

    /// Reads the metadata of an object.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn get_metadata(&self, path: &str) -> Result<Metadata, ApiError> {
        let object: Object = self.call(Method::GET, path, METADATA, None).await?;
        Ok(object.metadata)
    }

    /// Lists at most `limit` objects at the path `collection`, which may have selectors in a query.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn list(&self, collection: &str, limit: usize) -> Result<Vec<Metadata>, ApiError> {
        let mut found = Vec::new();
        let keep = |object: Object| {
            found.push(object.metadata);
            if found.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        self.for_each(&Selection::metadata(collection), keep).await?;
        Ok(found)
    }

    /// Passes the selected objects to `visit` until it breaks. Only one page is in memory, so the caller must bound
    /// what it keeps.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn for_each<T: DeserializeOwned>(
        &self,
        selection: &Selection<T>,
        mut visit: impl FnMut(T) -> ControlFlow<()>,
    ) -> Result<(), ApiError> {
        let mut cursor = Cursor::default();
        while let Some(items) = self.next_page(selection, &mut cursor).await? {
            if items.into_iter().try_for_each(&mut visit).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the next page of a list, or `None` after the last.
    pub(crate) async fn next_page<T: DeserializeOwned>(
        &self,
        selection: &Selection<T>,
        cursor: &mut Cursor,
    ) -> Result<Option<Vec<T>>, ApiError> {
        let limit = match cursor.pages {
            0 => self.bounds.page_objects,
            _ if cursor.last.next_page.is_empty() => return Ok(None),
            pages if pages >= self.bounds.pages => return Err(ApiError::TooManyPages),
            // After a page that had to be reduced, a full one is unlikely to fit.
            _ => self.bounds.page_objects.min(cursor.objects + cursor.objects / 4 + 1),
        };
        let path = selection
            .with("limit", limit)
            .with("continue", &cursor.last.next_page)
            .path;

        let accept = if selection.is_metadata_only {
            METADATA_LIST
        } else {
            JSON
        };
        let page: Page<T> = self.call(Method::GET, &path, accept, None).await?;

        let items = page.items.unwrap_or_default();
        cursor.pages += 1;
        cursor.objects = items.len();
        cursor.last = page.metadata;
        Ok(Some(items))
    }

    /// Applies an object, and takes over the fields that it sets. Returns the object's metadata.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn apply(&self, path: &str, body: &Value) -> Result<Metadata, ApiError> {
        let path = format!("{path}?fieldManager=hanse&force=true");
        let object: Object = self
            .call(Method::PATCH, &path, METADATA, Some((APPLY_PATCH, body)))
            .await?;
        Ok(object.metadata)
    }

    /// Sends a JSON merge patch (RFC 7386).
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn merge(&self, path: &str, patch: &Value) -> Result<(), ApiError> {
        let patched = self.call(Method::PATCH, path, JSON, Some((MERGE_PATCH, patch))).await;
        patched.map(|_object: IgnoredAny| ())
    }

    /// Sends a strategic merge patch, which keeps the entries of a list that it does not mention.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn merge_lists(&self, path: &str, patch: &Value) -> Result<(), ApiError> {
        let patched = self
            .call(Method::PATCH, path, JSON, Some((STRATEGIC_PATCH, patch)))
            .await;
        patched.map(|_object: IgnoredAny| ())
    }

    /// Reads the object at `path` in the encoding `media_type`, and replaces it if `edit` returns another.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or the object has changed meanwhile.
    pub async fn edit_encoded(
        &self,
        path: &str,
        media_type: &'static str,
        edit: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<(), ApiError> {
        let current = self.fetch(Method::GET, path, media_type, None).await?;
        let Some(edited) = edit(&current) else {
            return Ok(());
        };

        let mut request = self.request(Method::PUT, path, JSON, None)?;
        let content_type = http::HeaderValue::from_static(media_type);
        request.headers_mut().insert(CONTENT_TYPE, content_type);
        *request.body_mut() = Body::from(edited);
        self.in_time(self.dispatch(request)).await.map(drop)
    }

    /// Removes `finalizer` from the object at `path`, if its `metadata` has it. Unlike an update, this does not
    /// conflict with changes of other fields.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or the finalizers have changed since `metadata` was read.
    pub async fn remove_finalizer(&self, path: &str, metadata: &Metadata, finalizer: &str) -> Result<(), ApiError> {
        let Some(index) = metadata.finalizers.iter().position(|name| name == finalizer) else {
            return Ok(());
        };
        let pointer = format!("/metadata/finalizers/{index}");
        let patch = json!([{ "op": "test", "path": pointer, "value": finalizer }, { "op": "remove", "path": pointer }]);
        let patched = self.call(Method::PATCH, path, JSON, Some((JSON_PATCH, &patch))).await;
        optional(patched).map(|_object: Option<IgnoredAny>| ())
    }

    /// Creates an object.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn create(&self, path: &str, object: &Value) -> Result<(), ApiError> {
        let created = self.call(Method::POST, path, JSON, Some((JSON, object))).await;
        created.map(|_object: IgnoredAny| ())
    }

    /// Replaces an object.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or the resource version in `object` is no longer current.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<(), ApiError> {
        let replaced = self.call(Method::PUT, path, JSON, Some((JSON, object))).await;
        replaced.map(|_object: IgnoredAny| ())
    }

    /// Deletes an object, unless it has been replaced by another of the same name.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn delete(&self, path: &str, uid: &str) -> Result<(), ApiError> {
        let options = json!({ "preconditions": { "uid": uid }, "propagationPolicy": "Background" });
        self.delete_with(path, &options).await
    }

    /// Deletes an object with the given `DeleteOptions`, if it exists.
    ///
    /// # Errors
    ///
    /// Returns an error if a request fails, or a response exceeds the limits.
    pub async fn delete_with(&self, path: &str, options: &Value) -> Result<(), ApiError> {
        let deleted: Result<IgnoredAny, ApiError> = self.call(Method::DELETE, path, JSON, Some((JSON, options))).await;
        optional(deleted).map(|_gone| ())
    }

    /// Starts a watch after the resource version `version`.
    pub(crate) async fn start_watch<T>(
        &self,
        selection: &Selection<T>,
        version: &str,
    ) -> Result<Lines<Body>, ApiError> {
        let path = selection.with("watch", true).with("resourceVersion", version).path;
        let accept = if selection.is_metadata_only { METADATA } else { JSON };
        let body = self.in_time(self.send(Method::GET, &path, accept, None)).await?;
        // The client of a tenant has already applied a lower limit.
        Ok(Lines::new(body, Limits::CONNECTED_CLUSTER.bytes))
    }

    async fn in_time<T>(&self, request: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        let result = timeout(&*self.clock, self.bounds.timeout, request).await;
        result.unwrap_or(Err(ApiError::Timeout))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Content<'_>>,
    ) -> Result<T, ApiError> {
        decode(&self.fetch(method, path, accept, body).await?)
    }

    /// Sends a request, and reads the whole body of a successful response.
    async fn fetch(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Content<'_>>,
    ) -> Result<bytes::Bytes, ApiError> {
        let exchange = async { read(self.send(method, path, accept, body).await?).await };
        self.in_time(exchange).await
    }

    /// Sends a request, and returns the body of a successful response.
    async fn send(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Content<'_>>,
    ) -> Result<Body, ApiError> {
        self.dispatch(self.request(method, path, accept, body)?).await
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        body: Option<Content<'_>>,
    ) -> Result<http::Request<Body>, ApiError> {
        let content_type = body.map_or(JSON, |(content_type, _)| content_type);
        let bytes = body.map(|(_, body)| body.to_string().into_bytes()).unwrap_or_default();

        let mut request = http::Request::builder().method(method).uri(path);
        if let Some(Confinement { identity, .. }) = self.confinement.as_deref().filter(|c| !c.is_exempt(path)) {
            request = request.header("impersonate-user", &identity.user);
            for group in &identity.groups {
                request = request.header("impersonate-group", group);
            }
        }

        let request = request
            .header(ACCEPT, accept)
            .header(CONTENT_TYPE, content_type)
            .body(Body::from(bytes));
        request.map_err(|_invalid| ApiError::Malformed)
    }

    async fn dispatch(&self, request: http::Request<Body>) -> Result<Body, ApiError> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Status {
            reason: String,
            message: String,
        }

        let response = self.client.send(request).await.map_err(|error| match error {
            kube::Error::Service(cause) if cause.is::<TooLarge>() => ApiError::Malformed,
            kube::Error::Service(cause) => cause.downcast().map_or(ApiError::Connection, |error| *error),
            _ => ApiError::Connection,
        })?;

        let code = response.status();
        if code.is_success() {
            return Ok(response.into_body());
        }

        let status: Status = serde_json::from_slice(&read(response.into_body()).await?).unwrap_or_default();
        let cut = |text: &str| text.chars().take(self.bounds.message_chars).collect();
        Err(ApiError::Rejected {
            code: code.as_u16(),
            reason: cut(&status.reason),
            message: cut(&status.message),
        })
    }
}

async fn read(body: Body) -> Result<bytes::Bytes, ApiError> {
    body.collect_bytes().await.map_err(|_failed| ApiError::Connection)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    // kube decodes from a string too. With `from_slice`, every Kubernetes type would be compiled for a second reader.
    serde_json::from_str(&String::from_utf8_lossy(bytes)).map_err(|_may_quote_secret| ApiError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::StreamExt as _;
    use hanse_base::clock::testing::ManualClock;
    use http_body_util::StreamBody;
    use std::convert::Infallible;
    use std::sync::Arc;

    /// Returns a client whose responses consist of `chunks` times 64 KiB without a line break, and never end.
    fn hostile(chunks: usize) -> (ApiClient, Arc<ManualClock>) {
        let service = tower::service_fn(move |_request: http::Request<Body>| async move {
            let frame = || Ok::<_, Infallible>(http_body::Frame::data(Bytes::from(vec![b' '; 64 << 10])));
            let frames = futures::stream::repeat_with(frame)
                .take(chunks)
                .chain(futures::stream::pending());
            Ok::<_, Infallible>(http::Response::new(StreamBody::new(frames)))
        });
        let clock = Arc::new(ManualClock::new(hanse_api::Timestamp::default()));
        let client = crate::limits::bounded(Client::new(service, "default"), Limits::TENANT);
        (ApiClient::new(client, clock.clone()), clock)
    }

    #[tokio::test]
    async fn endless_response_is_cut_off() {
        let (api, _clock) = hostile(usize::MAX);
        assert_eq!(api.get_metadata("/api/v1/x").await.err(), Some(ApiError::Malformed));
        assert_eq!(api.get_text("/metrics").await, Err(ApiError::Malformed));
        assert_eq!(api.deprecated_apis().await, Err(ApiError::Malformed));
        let mut changes = api.changes(&Selection::metadata("/api/v1/secrets")).await.unwrap();
        assert!(changes.next().await.is_none());
    }

    #[tokio::test]
    async fn list_of_large_objects_is_complete_up_to_its_limit() {
        let api = ApiClient::new(
            crate::limits::tests::large_objects(30),
            Arc::new(ManualClock::default()),
        );
        for (limit, expected) in [(100, 30), (7, 7)] {
            let found = api.list("/api/v1/pods?labelSelector=a", limit).await.unwrap();
            assert!(
                found
                    .into_iter()
                    .map(|pod| pod.name)
                    .eq((0..expected).map(|n| n.to_string()))
            );
        }
    }

    #[tokio::test]
    async fn stalled_response_times_out() {
        let (api, clock) = hostile(1);
        let mut request = std::pin::pin!(api.get_metadata("/api/v1/x"));
        assert!(futures::poll!(&mut request).is_pending());
        clock.advance(api.bounds.timeout);
        assert_eq!(request.await.err(), Some(ApiError::Timeout));
    }
}
